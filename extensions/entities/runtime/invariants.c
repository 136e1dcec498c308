/* SPDX-License-Identifier: Apache-2.0 */
/* invariants.c - calls the invariants of the behaviours, and lets them read copies of entities. Nothing here changes
 * the state.
 *
 * An invariant is a function of the plugin that checks a condition across entities, such as that all balances add
 * up. It gets copies, so that a mistake in the check cannot corrupt the rows. */
#include "base/text.h"
#include "extensions/entities/runtime/internal.h"

struct inspection {
    struct lockstep_view interface; /* must be first: the invariant gets a pointer to this member */
    struct entities *e;
    char mistake[WHY_BYTES]; /* the first wrong argument; "" = there was none */

    /* The entity that inspection_next() has returned last. */
    struct inspected {
        uint8_t type;
        uint32_t rank; /* among the type's entities in its bucket, from 1 */
        struct row_cursor cursor;
    } last;
};

static struct inspection *inspection_of(struct lockstep_view *view)
{
    return (struct inspection *)(void *)view;
}

/* Resolve a type's name, and check the size of the caller's buffer. Returns TYPE_UNKNOWN after any invalid argument.
 * The mistake is remembered, because an invariant with a misspelled type would otherwise find no entities and pass. */
static uint8_t inspection_type(struct inspection *inspection, const char *name, const void *record, size_t record_bytes)
{
    const struct slice word = slice_of(name != NULL ? name : "");
    const uint8_t type = types_find(inspection->e, word);
    if (inspection->mistake[0] != 0) return TYPE_UNKNOWN;

    if (type == TYPE_UNKNOWN)
        (void)reason_format(inspection->mistake, "there is no type `%.*s`", SLICE_SHOWN(word));
    else if (record != NULL && record_bytes != inspection->e->types[type].behaviour->record->bytes)
        (void)reason_format(inspection->mistake, "the record of %s is a struct %s, which does not have %zu bytes", name,
                            inspection->e->types[type].behaviour->record->name, record_bytes);
    return inspection->mistake[0] == 0 ? type : TYPE_UNKNOWN;
}

/* Copy an entity to the invariant's buffers. Returns false if `row` is NULL. */
static bool inspection_copy(const struct row *row, struct lockstep_entity *ret, void *ret_record, size_t record_bytes)
{
    if (row == NULL) return false;

    memcpy(ret->key, row_key(row), row->key_bytes);
    ret->key[row->key_bytes] = 0;
    ret->number = slice_to_number((struct slice){row_key(row), row->key_bytes});
    ret->phase = row->phase;
    ret->is_stopped = row->condition != CONDITION_RUNNING;

    if (ret_record != NULL) {
        memset(ret_record, 0, record_bytes);
        memcpy(ret_record, row_record(row), row->record_bytes);
    }
    return true;
}

static bool inspection_find(struct lockstep_view *view, const struct lockstep_address *address,
                            struct lockstep_entity *ret, void *ret_record, size_t record_bytes)
{
    struct inspection *inspection = inspection_of(view);
    const uint8_t type = inspection_type(inspection, address->type, ret_record, record_bytes);
    char digits[20];
    const struct slice key =
        address->text != NULL ? slice_of(address->text) : slice_between(digits, format_number(digits, address->number));
    if (type == TYPE_UNKNOWN || key_flaw(key) != NULL) return false;

    const struct row *row = entity_find_key(inspection->e, type, key).row;
    return inspection_copy(row, ret, ret_record, record_bytes);
}

static const struct row *inspection_advance(struct inspection *inspection)
{
    struct inspected *last = &inspection->last;
    const uint32_t bucket = last->cursor.bucket;
    struct slot slot;
    if (!entity_next(inspection->e, last->type, &last->cursor, BUCKETS, &slot)) return NULL;

    last->rank = slot.bucket == bucket ? last->rank + 1 : 1;
    return slot.row;
}

/* The invariant's cursor has no space for a key, so it holds a bucket and a rank. */
static bool inspection_next(struct lockstep_view *view, const char *name, struct lockstep_entity *entity,
                            void *ret_record, size_t record_bytes)
{
    struct inspection *inspection = inspection_of(view);
    const uint8_t type = inspection_type(inspection, name, ret_record, record_bytes);
    if (type == TYPE_UNKNOWN) return false;

    /* After a nested loop, find the place again from the start of its bucket. */
    struct inspected *last = &inspection->last;
    const uint32_t bucket = (uint32_t)(entity->cursor >> 32), rank = (uint32_t)entity->cursor;
    if (last->type != type || last->cursor.bucket != bucket || last->rank != rank) {
        *last = (struct inspected){.type = type, .cursor.bucket = bucket};
        for (uint32_t i = 0; i < rank; i++)
            if (inspection_advance(inspection) == NULL) return false;
    }

    const struct row *row = inspection_advance(inspection);
    entity->cursor = (uint64_t)last->cursor.bucket << 32 | last->rank;
    return inspection_copy(row, entity, ret_record, record_bytes);
}

int entities_invariant(void *machine, char *why, size_t why_capacity)
{
    static const struct lockstep_view_calls calls = {
        .size = sizeof calls, .find = inspection_find, .next = inspection_next};
    struct entities *e = machine;

    /* An invariant across entities may only hold when all entities are here and no message is in flight. Tell the
     * author whether that is so. */
    bool is_partial = false;
    for (uint32_t bucket = 0; e->shards != NULL && bucket < BUCKETS; bucket++)
        is_partial |= !bucket_is_served(e, bucket);
    const bool is_quiet =
        !is_partial && e->metadata.waiting.count == 0 && rows_count(e->system_rows, SYSTEM_ROW_OUTBOX) == 0;

    for (uint8_t type = 0; type < e->type_count; type++) {
        const struct lockstep_behaviour *behaviour = e->types[type].behaviour;
        char reason[LOCKSTEP_REASON_BYTES] = "";
        struct inspection inspection = {
            .interface = {sizeof inspection.interface, is_quiet, is_partial, &calls, behaviour, reason, e->time_ns},
            .e = e};

        const int result = behaviour->invariant != NULL ? behaviour->invariant(&inspection.interface) : 0;
        if (inspection.mistake[0] != 0)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "the invariant of %s has a wrong argument: %s",
                             behaviour->type, inspection.mistake);
        if (result == 0) continue;

        if (reason[0] == 0) snprintf(reason, sizeof reason, "the invariant of %s returned %d", behaviour->type, result);
        return text_fail(result, why, why_capacity, "%.*s%s", (int)sizeof reason, reason,
                         is_partial ? "; this shard has only a part of the entities" : "");
    }
    return 0;
}
