/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes and restores the state that is not in the host's map.
 * Thread: the state machine thread; entities_snapshot_write() runs on the writer thread, and reads only its argument.
 *
 *   the types   struct state_head · for each type, a struct stored_type and its nested layouts
 *   the store   struct store_head · for each type, its struct type_state, the number of old layouts, and for each of
 *               those a struct stored_layout, its nested layouts and its list `renamed`
 *
 * A snapshot describes its own types, which migration.c matches with those of the plugin. */
#include <stdlib.h>

#include "lockstep/errors.h"
#include "extensions/entities/runtime/internal.h"

enum { STATE_MAGIC = 0x4e45534c /* "LSEN" */ };
#define STATE_CORRUPT "the state is corrupt"

struct state_head {
    uint32_t magic;
    uint16_t version, type_count;
    uint64_t zero, position, time_ns, resumed_ns, kept_lag_ns;
    struct metadata metadata;
};

struct store_head {
    struct catalog catalog;
    struct row_counts entities, system_rows, kept_rows;
};

struct stored_layout {
    struct timer_changes timers;
    uint32_t nested_count, renamed_bytes;
    struct lockstep_layout record; /* from layout_detach() */
};

static_assert(sizeof(struct state_head) == 440 && sizeof(struct stored_type) == 3672, "no padding is written");
static_assert(sizeof(struct store_head) == 1584 && sizeof(struct type_state) == 1000, "no padding is written");

/* --- writing --- */

/* The bytes of a snapshot. They are few, so they are copied when the snapshot begins. */
struct frozen_state {
    struct lockstep_writer writer; /* must be first */
    struct buffer bytes;
};

static int frozen_state_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    struct frozen_state *frozen = (struct frozen_state *)(void *)writer;
    return buffer_append(&frozen->bytes, bytes, count) ? 0 : LOCKSTEP_ENOMEM;
}

static void frozen_state_add_type(struct buffer *bytes, const struct type *type)
{
    buffer_append(bytes, &type->state, sizeof type->state);
    buffer_append(bytes, &type->old_layouts.count, sizeof type->old_layouts.count);

    for (uint32_t i = 0; i < type->old_layouts.count; i++) {
        const struct old_layout *old = type->old_layouts.items[i];
        struct stored_layout stored = {.timers = old->timers, .record = old->record};
        struct lockstep_layout nested[LOCKSTEP_NESTED_MAX];
        stored.nested_count = (uint32_t)(layout_detach(&stored.record, nested) - nested);
        stored.renamed_bytes = (uint32_t)strlen(old->renamed);

        buffer_append(bytes, &stored, sizeof stored);
        buffer_append(bytes, nested, stored.nested_count * sizeof nested[0]);
        buffer_append(bytes, old->renamed, stored.renamed_bytes);
    }
}

int entities_snapshot_begin(void *machine, void **ret_snapshot)
{
    const struct entities *e = machine;
    struct frozen_state *frozen = calloc(1, sizeof *frozen);
    if (frozen == NULL) return LOCKSTEP_ENOMEM;

    const struct state_head head = {
        .magic = STATE_MAGIC,
        .version = (uint16_t)entities_runtime.version.format,
        .type_count = e->type_count,
        .position = e->position,
        .time_ns = e->time_ns,
        .resumed_ns = e->resumed_ns,
        .kept_lag_ns = e->kept_lag_ns,
        .metadata = e->metadata,
    };
    const struct store_head store = {e->catalog, e->rows->counts, e->system_rows->counts, e->kept_rows->counts};

    frozen->writer.write = frozen_state_write;
    buffer_open(&frozen->bytes, INT32_MAX);
    buffer_append(&frozen->bytes, &head, sizeof head);
    (void)types_write(e, &frozen->writer);
    buffer_append(&frozen->bytes, &store, sizeof store);
    for (uint8_t i = 0; i < e->type_count; i++) frozen_state_add_type(&frozen->bytes, &e->types[i]);

    if (frozen->bytes.incomplete) {
        entities_snapshot_end(machine, frozen);
        return LOCKSTEP_ENOMEM;
    }

    *ret_snapshot = frozen;
    return 0;
}

int entities_snapshot_write(void *machine, void *snapshot, struct lockstep_writer *writer)
{
    const struct frozen_state *frozen = snapshot;
    (void)machine;
    return writer->write(writer, buffer_bytes(&frozen->bytes), buffer_count(&frozen->bytes));
}

void entities_snapshot_end(void *machine, void *snapshot)
{
    struct frozen_state *frozen = snapshot;
    (void)machine;
    buffer_close(&frozen->bytes);
    free(frozen);
}

/* --- restoring: the functions return false with the reason in e->why --- */

struct restoring {
    struct lockstep_reader *reader;
    struct state_head head;
    uint32_t type_count; /* of the initialized types */
    struct restored_type types[LOCKSTEP_TYPES_MAX];
};

static bool restore_bytes(struct entities *e, struct restoring *r, void *to, size_t bytes)
{
    for (size_t done = 0, count; done < bytes; done += count)
        if (r->reader->read(r->reader, (char *)to + done, bytes - done, &count) != 0 || count == 0)
            return reason_format(e->why, "the snapshot is truncated");
    return true;
}

/* Read the nested layouts of a record, and check the whole. */
static bool restore_nested(struct entities *e, struct restoring *r, struct lockstep_layout *record,
                           struct lockstep_layout nested[LOCKSTEP_NESTED_MAX], uint64_t count)
{
    if (count > LOCKSTEP_NESTED_MAX) return reason_format(e->why, STATE_CORRUPT);
    if (!restore_bytes(e, r, nested, count * sizeof nested[0])) return false;

    (void)layout_attach(record, nested, nested + count);
    return layout_check(record, e->why) || reason_format(e->why, STATE_CORRUPT);
}

/* Read the description of the next type. */
static bool restore_type(struct entities *e, struct restoring *r)
{
    struct restored_type *type = &r->types[r->type_count];
    struct stored_type *stored = &type->stored;
    type->layouts.count = 0;
    r->type_count++;

    if (!restore_bytes(e, r, stored, sizeof *stored)) return false;
    if (!name_is_valid(stored->type)) return reason_format(e->why, STATE_CORRUPT);
    for (const struct restored_type *other = r->types; other < type; other++)
        if (strcmp(other->stored.type, stored->type) == 0) return reason_format(e->why, STATE_CORRUPT);

    uint8_t count = 0;
    for (; count < LOCKSTEP_PHASES_MAX && name_is_valid(stored->phases[count]); count++) {
        for (uint8_t other = 0; other < count; other++)
            if (strcmp(stored->phases[other], stored->phases[count]) == 0) return reason_format(e->why, STATE_CORRUPT);
    }
    type->phase_count = count;

    return restore_nested(e, r, &stored->record, type->nested, stored->nested_count);
}

static bool restore_old_layout(struct entities *e, struct restoring *r, struct old_layouts *layouts)
{
    struct stored_layout stored;
    if (!restore_bytes(e, r, &stored, sizeof stored)) return false;

    struct old_layout *old = malloc(sizeof *old + stored.renamed_bytes + 1);
    if (old == NULL) return reason_format(e->why, "out of memory");

    layouts->items[layouts->count++] = old;
    old->timers = stored.timers;
    old->record = stored.record;
    old->renamed[stored.renamed_bytes] = 0;
    return restore_nested(e, r, &old->record, old->nested, stored.nested_count) &&
           restore_bytes(e, r, old->renamed, stored.renamed_bytes);
}

static bool restored_type_is_sound(const struct entities *e, const struct restored_type *type)
{
    const struct type_state *state = &type->state;
    if (state->id >= LOCKSTEP_TYPES_MAX || state->index_count > INDEXES_MAX) return false;

    uint64_t count = 0;
    for (uint32_t i = 0; i < type->phase_count; i++) {
        if (state->phase_ids[i] >= LOCKSTEP_PHASES_MAX) return false;
        count += state->counts.in_phase[state->phase_ids[i]];
    }
    return count == rows_count(e->rows, state->id);
}

static bool restore_type_state(struct entities *e, struct restoring *r, struct restored_type *type)
{
    uint32_t layout_count;
    if (!restore_bytes(e, r, &type->state, sizeof type->state)) return false;
    if (!restore_bytes(e, r, &layout_count, sizeof layout_count)) return false;
    if (layout_count > OLD_LAYOUTS_MAX || !restored_type_is_sound(e, type)) return reason_format(e->why, STATE_CORRUPT);

    while (type->layouts.count < layout_count)
        if (!restore_old_layout(e, r, &type->layouts)) return false;
    return layouts_plan(&type->layouts, &type->stored.record, e->why);
}

static bool restore_store(struct entities *e, const struct store_head *store)
{
    e->catalog = store->catalog;

    const bool matches = rows_restore(e->rows, &store->entities) && rows_restore(e->system_rows, &store->system_rows) &&
                         rows_restore(e->kept_rows, &store->kept_rows);
    return (matches && rewind_restore(e)) || reason_format(e->why, STATE_CORRUPT);
}

static bool restore_on_map(struct entities *e, struct restoring *r)
{
    struct store_head store;
    if (!restore_bytes(e, r, &store, sizeof store) || !restore_store(e, &store)) return false;

    for (uint32_t i = 0; i < r->type_count; i++)
        if (!restore_type_state(e, r, &r->types[i])) return false;

    return migration_run(e, r->types, r->type_count, r->reader);
}

/* Rebuild the shard's caches, and reject a change of layouts while this shard may still have to unpack a bucket.
 * Entities that are packed into chunks are not converted, so they would be misread. A bucket that is still being
 * received is no obstacle, because the shard can decline it (SH7). */
static bool restore_shard(struct entities *e)
{
    if (!shards_restore(e)) return reason_format(e->why, e->has_failed ? "out of memory" : STATE_CORRUPT);

    const uint64_t layouts = types_hash(e);
    for (uint32_t number = 0; e->shards != NULL && number < BUCKETS; number++) {
        const struct bucket *bucket = &e->shards->buckets[number];
        bool is_owned = bucket->state != BUCKET_STATE_AWAY && bucket->state != BUCKET_STATE_RECEIVING;
        if (is_owned && bucket->state != BUCKET_STATE_SERVED && bucket->layouts != layouts)
            return reason_format(
                e->why, "bucket %u is moving, and this version has other records; upgrade after the move", number);
    }
    return true;
}

static bool restore_all(struct entities *e, struct restoring *r)
{
    if (!restore_bytes(e, r, &r->head, sizeof r->head) || r->head.magic != STATE_MAGIC ||
        r->head.type_count > LOCKSTEP_TYPES_MAX)
        return reason_format(e->why, "the snapshot was not written by the entity runtime");
    if (!runtime_reads_format(&entities_runtime.version, r->head.version))
        return reason_format(e->why, RUNTIME_OTHER_FORMAT);
    if (r->head.metadata.limits.turns == 0) return reason_format(e->why, STATE_CORRUPT);

    e->metadata = r->head.metadata;
    e->position = r->head.position;
    e->time_ns = r->head.time_ns;
    e->resumed_ns = r->head.resumed_ns;
    e->kept_lag_ns = r->head.kept_lag_ns;

    while (r->type_count < r->head.type_count)
        if (!restore_type(e, r)) return false;

    return restore_on_map(e, r) && restore_shard(e);
}

int entities_restore(void *machine, struct lockstep_reader *reader)
{
    struct entities *e = machine;
    struct restoring *r = malloc(sizeof *r);
    if (r == NULL) return LOCKSTEP_ENOMEM;

    lk_assert(e->shards == NULL); /* the state machine is new */
    r->reader = reader;
    r->type_count = 0;
    bool is_restored = restore_all(e, r);

    for (uint32_t i = 0; i < r->type_count; i++) layouts_clear(&r->types[i].layouts);
    free(r);

    if (!is_restored) reader->explain(reader, e->why);
    return is_restored ? 0 : LOCKSTEP_EINVAL;
}
