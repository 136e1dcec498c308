/* SPDX-License-Identifier: Apache-2.0 */
/* indexes.c - secondary indexes, which let clients list entities in the order of a key, a phase or a field.
 *
 * A type declares its indexes as a text such as "key, phase+total". An index has one entry per entity of that type:
 * a pair without a value, whose key is the index's id followed by the bytes of index_entry.h. indexes_update() replaces
 * the entries whenever an entity changes (Y37).
 *
 * After an upgrade, the backfill fills new indexes, and deletes the entries of those that were dropped. */
#include <endian.h>

#include "base/text.h"
#include "extensions/entities/runtime/store/store.h"
#include "extensions/entities/runtime/store/index_entry.h"

/* --- declarations --- */

static bool index_refuse_field(const struct lockstep_layout *layout, char *why)
{
    reason_format(why, "%s has no such field; write key, phase, FIELD or phase+FIELD; the fields are", layout->name);
    for (uint32_t i = 0; i < layout->field_count; i++)
        text_append(why, WHY_BYTES, "%s %s", i > 0 ? "," : "", layout->fields[i].name);
    return false;
}

/* Follow a path such as address.town. The offset in *ret counts from the beginning of this layout. */
static bool index_find_field(const struct lockstep_layout *layout, struct slice path, struct lockstep_field *ret,
                             char *why)
{
    struct slice name = slice_split(&path, '.');
    const struct lockstep_field *field = layout->fields, *end = field + layout->field_count;
    while (field < end && !slice_is(name, field->name)) field++;
    if (field == end) return index_refuse_field(layout, why);
    if (field->items_max != 0)
        return reason_format(why, "%s is a list, and an index needs a single value", field->name);

    if (field->kind == LOCKSTEP_STRUCT) {
        if (path.size == 0)
            return reason_format(why, "%s is a struct; name a field of it, as in %s.FIELD", field->name, field->name);
        if (!index_find_field(field->layout, path, ret, why)) return false;
        ret->offset += field->offset;
        return true;
    }

    if (name.data[name.size] == '.') return reason_format(why, "%s is not a struct", field->name);
    if (field->bytes > INDEX_TEXT_BYTES_MAX)
        return reason_format(why, "an indexed text may have %d bytes, and %s has %u", INDEX_TEXT_BYTES_MAX, field->name,
                             field->bytes);

    *ret = *field;
    return true;
}

/* Parse one index declaration: "key", "phase", FIELD or "phase+FIELD". Returns false, with the reason in `why`, if
 * it is invalid. */
static bool index_read(const struct lockstep_layout *layout, struct slice item, struct index *ret, char *why)
{
    struct slice first = slice_before(item, '+'), by = item;
    *ret = (struct index){.has_phase = slice_is(first, "phase")};

    /* "phase" alone is short for "phase+key". */
    if (ret->has_phase)
        by = first.size < item.size ? slice_between(first.data + first.size + 1, item.data + item.size)
                                    : slice_of("key");

    if (by.size >= sizeof ret->by) return reason_format(why, "its name may have %zu bytes", sizeof ret->by - 1);
    memcpy(ret->by, by.data, by.size);
    return slice_is(by, "key") || index_find_field(layout, slice_of(ret->by), &ret->field, why);
}

bool indexes_read(const struct lockstep_behaviour *behaviour, struct index ret[INDEXES_MAX], uint32_t *ret_count,
                  char *why)
{
    uint32_t count = 0;
    for (const char *at = behaviour->indexes; at != NULL; count++) {
        at += strspn(at, ", ");
        if (*at == 0) break;

        struct slice item = {at, strcspn(at, ", ")};
        at += item.size;

        if (count == INDEXES_MAX) return reason_format(why, "it has more than %d indexes", INDEXES_MAX);
        if (!index_read(behaviour->record, item, &ret[count], why))
            return reason_format(why, "index `%.*s`: %s", SLICE_SHOWN(item), why);

        for (const struct index *other = ret; other < ret + count; other++)
            if (other->has_phase == ret[count].has_phase && strcmp(other->by, ret[count].by) == 0)
                return reason_format(why, "index `%.*s`: an earlier index is the same", SLICE_SHOWN(item));
    }

    *ret_count = count;
    return true;
}

struct stored_index index_describe(const struct index *index, uint32_t id, bool is_complete)
{
    return (struct stored_index){id, index->field.kind, index->field.offset, index->has_phase, is_complete};
}

/* --- entries --- */

struct index_entry {
    size_t bytes;
    uint8_t at[INDEX_ID_BYTES + INDEX_ENTRY_BYTES_MAX];
};

/* Write the indexed field. `bytes` is the stored size of the record, in which a final text lacks its terminator. */
static uint8_t *index_write_value(uint8_t *to, const struct lockstep_field *field, const char *record, size_t bytes)
{
    lk_assert(field->offset + (field->kind != LOCKSTEP_TEXT ? field->bytes : 0) <= bytes);
    const char *text = record + field->offset;

    if (field->kind == LOCKSTEP_TEXT)
        return index_entry_write_text(to, (struct slice){text, strnlen(text, bytes - field->offset)});
    if (field->kind == LOCKSTEP_DOUBLE) return index_entry_write_double(to, field_double(field, record, 0));

    uint64_t number = field_item(field, record, 0);
    return index_entry_write_number(to, number, field->kind == LOCKSTEP_SIGNED && number > INT64_MAX);
}

uint8_t *index_write_head(uint8_t *to, const struct type *type, const struct index *index, uint32_t phase)
{
    const uint32_t id = htobe32(type->state.indexes[index - type->indexes].id);

    to = mempcpy(to, &id, sizeof id);
    if (index->has_phase) *to++ = type->state.phase_ids[phase];
    return to;
}

/* Write an entry up to its key. head: NULL = there is no entity. */
static void index_begin_entry(const struct type *type, const struct index *index, const struct row *head,
                              const void *record, struct index_entry *ret)
{
    uint8_t *to = ret->at;
    if (head != NULL) to = index_write_head(to, type, index, head->phase);
    if (head != NULL && index->field.kind != 0) to = index_write_value(to, &index->field, record, head->record_bytes);
    ret->bytes = (size_t)(to - ret->at);
}

static void index_end_entry(struct index_entry *entry, struct slice key)
{
    entry->bytes = (size_t)(index_entry_write_key(entry->at + entry->bytes, key) - entry->at);
}

static uint32_t index_entry_usage(const struct index_entry *entry)
{
    return (uint32_t)entry->bytes - INDEX_ID_BYTES + INDEX_ENTRY_OVERHEAD_BYTES;
}

static void index_end_change(struct entities *e, int rc)
{
    e->has_failed |= rc == LOCKSTEP_ENOMEM;
    if (!e->is_dry_run) e->has_failed |= e->map->commit(e->map) != 0;
}

static void index_add(struct entities *e, const struct index_entry *entry)
{
    const struct lockstep_bytes key = {entry->at, entry->bytes};
    index_end_change(e, e->map->put(e->map, KEYSPACE_INDEXES, key, lockstep_text("")));
}

static void index_remove(struct entities *e, const struct stored_index *index, const struct index_entry *entry)
{
    const int rc = e->map->remove(e->map, KEYSPACE_INDEXES, (struct lockstep_bytes){entry->at, entry->bytes});
    index_end_change(e, rc);
    if (rc != LOCKSTEP_ENOTFOUND) return;

    /* The backfill has not reached this entity yet. */
    lk_assert(!index->is_complete);
    e->migrated_bytes += index_entry_usage(entry);
}

void indexes_update(struct entities *e, const struct slot *slot, const struct row *head, const void *record)
{
    const struct type *type = &e->types[slot->type];
    const struct slice key = {slot->key, slot->key_bytes};
    for (uint32_t i = 0; i < type->index_count && !entities_have_failed(e); i++) {
        const struct index *index = &type->indexes[i];
        struct index_entry before, after;
        index_begin_entry(type, index, slot->row, slot->row != NULL ? row_record(slot->row) : NULL, &before);
        index_begin_entry(type, index, head, record, &after);

        /* The key never changes, so an unchanged phase and value mean an unchanged entry. */
        if (slot->row != NULL && head != NULL && before.bytes == after.bytes &&
            memcmp(before.at, after.at, before.bytes) == 0)
            continue;

        index_end_entry(&before, key);
        index_end_entry(&after, key);
        if (slot->row != NULL) index_remove(e, &type->state.indexes[i], &before);
        if (head != NULL) index_add(e, &after);
    }
}

/* --- after an upgrade --- */

void indexes_fill(struct entities *e, const struct slot *slot)
{
    const struct type *type = &e->types[slot->type];

    for (uint32_t i = 0; i < type->index_count; i++) {
        if (type->state.indexes[i].is_complete) continue;

        struct index_entry entry;
        index_begin_entry(type, &type->indexes[i], slot->row, row_record(slot->row), &entry);
        index_end_entry(&entry, (struct slice){slot->key, slot->key_bytes});
        index_add(e, &entry);
    }
}

uint32_t indexes_missing_bytes(const struct entities *e, const struct slot *slot)
{
    const struct type *type = &e->types[slot->type];
    uint32_t bytes = 0;

    for (uint32_t i = 0; i < type->index_count; i++) {
        if (type->state.indexes[i].is_complete) continue;

        struct index_entry entry;
        index_begin_entry(type, &type->indexes[i], slot->row, row_record(slot->row), &entry);
        index_end_entry(&entry, (struct slice){slot->key, slot->key_bytes});

        const struct lockstep_bytes key = {entry.at, entry.bytes};
        if (e->map->get(e->map, KEYSPACE_INDEXES, key).at == NULL) bytes += index_entry_usage(&entry);
    }
    return bytes;
}

void indexes_complete(struct type *type)
{
    for (uint32_t i = 0; i < type->index_count; i++) type->state.indexes[i].is_complete = true;
}

void indexes_drop(struct entities *e, uint32_t id)
{
    const uint32_t prefix = htobe32(id);
    const struct lockstep_range entries = {.prefix = {&prefix, sizeof prefix}};
    const uint64_t count = e->map->count(e->map, KEYSPACE_INDEXES, &entries);

    e->catalog.dropped_entries += count;
    e->catalog.dropped_total += count;
}

static bool indexes_include(const struct entities *e, uint32_t id)
{
    for (const struct type *type = e->types; type < e->types + e->type_count; type++)
        for (uint32_t i = 0; i < type->index_count; i++)
            if (type->state.indexes[i].id == id) return true;
    return false;
}

void indexes_delete_dropped(struct entities *e, uint64_t count)
{
    struct index_entry last = {0};

    while (count > 0 && e->catalog.dropped_entries > 0 && !entities_have_failed(e)) {
        struct lockstep_range rest = {.key = {last.at, last.bytes}};
        const bool is_found = e->map->next(e->map, KEYSPACE_INDEXES, &rest);
        lk_assert(is_found);
        lk_assert(rest.key.count <= sizeof last.at);

        uint32_t prefix;
        last.bytes = rest.key.count;
        memcpy(last.at, rest.key.at, last.bytes);
        memcpy(&prefix, last.at, sizeof prefix);

        /* Jump over an index that is in use. */
        if (indexes_include(e, be32toh(prefix))) {
            prefix = htobe32(be32toh(prefix) + 1);
            last.bytes = sizeof prefix;
            memcpy(last.at, &prefix, sizeof prefix);
            continue;
        }

        index_end_change(e, e->map->remove(e->map, KEYSPACE_INDEXES, (struct lockstep_bytes){last.at, last.bytes}));
        e->catalog.dropped_entries--;
        count--;
    }

    if (e->catalog.dropped_entries == 0) e->catalog.dropped_total = 0;
}
