/* SPDX-License-Identifier: Apache-2.0 */
/* entries.c - computes the index entries of a row, and compares them with the stored ones.
 *
 * An entry is a pair among the system rows, so the author's scans and the dry run's key count do not see it:
 *
 *   key: MANAGED_ROW_ENTRY, TABLE.INDEX, 0, the index key, 0, the row's id       value: the id's size, in two bytes
 *
 * No part of an index key begins with 0, so entries are ordered by key and then by id. The value is too short to be
 * taken for a system row, so the rewind of any runtime leaves it alone.
 *
 * Thread: the state machine thread. */
#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/copy.h"
#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

#define CHANGED_ADVICE "if its function has changed, add the index under a new name"

/* A key or an id in a reason. */
struct shown_bytes {
    char text[80];
};

static struct shown_bytes bytes_show(struct lockstep_bytes bytes)
{
    struct shown_bytes shown;
    text_printable(shown.text, sizeof shown.text, bytes.at, bytes.count);
    return shown;
}

bool key_is_tuple(struct lockstep_bytes key)
{
    const uint8_t *bytes = key.at;
    size_t at = 0;

    while (at < key.count) {
        const uint8_t *text_end = bytes[at] == 's' ? memchr(bytes + at, 0, key.count - at) : NULL;
        if (text_end != NULL)
            at = (size_t)(text_end + 1 - bytes);
        else if (bytes[at] == 'm' || bytes[at] == 'n')
            at += LOCKSTEP_KEY_NUMBER_BYTES;
        else
            return false;
    }
    return at == key.count;
}

/* --- rows --- */

void row_decode(struct managed *managed, const struct lockstep_table_spec *table, struct lockstep_range pair,
                const void *decoded, struct decoded_row *ret)
{
    *ret = (struct decoded_row){.table = table,
                                .key = pair.key,
                                .id = bytes_after(pair.key, strlen(table->name) + 1),
                                .bytes = pair.value,
                                .decoded = decoded};
    if (table->decode == NULL) ret->decoded = &ret->bytes;
    if (ret->decoded != NULL) return;

    errno = 0;
    ret->owned = table->decode(table, pair.value);
    ret->decoded = ret->owned;
    if (ret->owned == NULL && errno == ENOMEM) managed_call_fail_no_memory(&managed->call);
}

void row_release(struct decoded_row *row)
{
    if (row->owned != NULL && row->table->release != NULL) row->table->release(row->table, row->owned);
}

bool row_is_valid(const struct decoded_row *row, char why[WHY_BYTES])
{
    if (row->decoded != NULL) return true;

    const struct lockstep_bytes type = table_type(row->table);
    return reason_format(why, "%s is not a valid %s", bytes_show(row->key).text,
                         type.count > 0 ? bytes_show(type).text : "row");
}

/* --- computing entries --- */

struct entry_collector {
    struct lockstep_index_keys interface; /* must be first: the author gets a pointer to this member */
    const struct index *index;
    struct lockstep_bytes id;
    struct entry_list *list;
    bool has_long_key, has_malformed_key, lacks_memory;
};

static void entries_add(struct lockstep_index_keys *interface, struct lockstep_bytes key)
{
    struct entry_collector *collector = (struct entry_collector *)(void *)interface;
    struct entry_list *list = collector->list;
    const struct index *index = collector->index;

    collector->has_long_key |= key.count + collector->id.count > LOCKSTEP_ENTRY_BYTES_MAX;
    if (collector->has_long_key) return;
    collector->has_malformed_key |= !key_is_tuple(key);

    /* The buffer may still move, so the addresses are filled in at the end. */
    const struct lockstep_bytes item = {NULL, index->prefix_bytes + key.count + 1 + collector->id.count};
    uint8_t *entry = buffer_claim(&list->bytes, item.count);
    if (entry == NULL || !buffer_append(&list->items, &item, sizeof item)) {
        collector->lacks_memory = true;
        return;
    }

    uint8_t *to = copy_bytes(entry, index->prefix, index->prefix_bytes);
    to = copy_bytes(to, key.at, key.count);
    *to++ = 0;
    to = copy_bytes(to, collector->id.at, collector->id.count);
    lk_assert(to == entry + item.count);
    buffer_commit(&list->bytes, item.count);
}

int entries_compare(const void *first, const void *second)
{
    const struct lockstep_bytes *a = first;
    const struct lockstep_bytes *b = second;
    const size_t common = MIN(a->count, b->count);
    const int order = common > 0 ? memcmp(a->at, b->at, common) : 0;
    return order != 0 ? order : (a->count > b->count) - (a->count < b->count);
}

static void entries_sort(struct entry_list *list)
{
    struct lockstep_bytes *entries = (struct lockstep_bytes *)(void *)list->items.memory;
    const size_t count = buffer_count(&list->items) / sizeof *entries;

    const uint8_t *at = buffer_bytes(&list->bytes);
    for (size_t i = 0; i < count; i++) {
        entries[i].at = at;
        at += entries[i].count;
    }
    if (count > 1) qsort(entries, count, sizeof *entries, entries_compare);

    list->entries = entries;
    for (size_t i = 0; i < count; i++)
        if (i == 0 || entries_compare(&entries[list->count - 1], &entries[i]) != 0) entries[list->count++] = entries[i];
}

int entries_compute(struct managed *managed, const struct index *index, const struct decoded_row *row,
                    struct entry_list *list, char why[WHY_BYTES])
{
    lk_assert(index->spec != NULL);
    lk_assert(row->table == index->table);

    buffer_clear(&list->bytes);
    buffer_clear(&list->items);
    list->count = 0;
    if (!row_is_valid(row, why)) return LOCKSTEP_FAULTED;

    struct entry_collector collector = {.interface = {index->spec, managed->call.interface.host, entries_add},
                                        .index = index,
                                        .id = row->id,
                                        .list = list};
    const bool has_succeeded = index->spec->keys(&collector.interface, row->decoded);
    if (collector.lacks_memory) managed_call_fail_no_memory(&managed->call);

    if (collector.has_long_key) {
        reason_format(why, "the id and the key of %s in the index %s have more than %d bytes",
                      bytes_show(row->key).text, index_name(index), LOCKSTEP_ENTRY_BYTES_MAX);
        return LOCKSTEP_BAD_SIZE;
    }
    if (!has_succeeded || collector.has_malformed_key) {
        reason_format(why, "the function of the index %s %s for %s", index_name(index),
                      has_succeeded ? "adds a key that is no struct lockstep_key" : "fails", bytes_show(row->key).text);
        return LOCKSTEP_FAULTED;
    }

    entries_sort(list);
    return 0;
}

/* --- stored entries --- */

struct lockstep_bytes entry_id(const struct lockstep_range *pair)
{
    uint16_t id_bytes = 0;
    if (pair->value.count == sizeof id_bytes) memcpy(&id_bytes, pair->value.at, sizeof id_bytes);
    return bytes_after(pair->key, pair->key.count - MIN(id_bytes, pair->key.count));
}

void entry_put(struct managed *managed, struct lockstep_bytes entry, const struct decoded_row *row)
{
    lk_assert(entry.count > row->id.count);
    lk_assert(entry.count <= LOCKSTEP_STATE_KEY_BYTES_MAX);

    const uint16_t id_bytes = (uint16_t)row->id.count;
    managed_call_put(&managed->call, MANAGED_ROWS, entry, (struct lockstep_bytes){&id_bytes, sizeof id_bytes});
}

bool entry_is_stale(struct managed *managed, const struct index *index, const struct lockstep_range *pair)
{
    lk_assert(index->table != NULL);

    struct entry_list *list = &managed->tables.probe;
    list->count = 0;

    char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX];
    struct lockstep_range stored = {.key = table_key(index->table, entry_id(pair), buffer)};
    if (stored.key.count > 0) stored.value = managed->call.map->get(managed->call.map, MANAGED_PAIRS, stored.key);
    if (stored.value.at == NULL) return true;

    char why[WHY_BYTES];
    struct decoded_row row;
    row_decode(managed, index->table, stored, NULL, &row);
    const bool is_valid = entries_compute(managed, index, &row, list, why) == 0;
    row_release(&row);

    if (!is_valid || list->count == 0) return is_valid;
    return bsearch(&pair->key, list->entries, list->count, sizeof *list->entries, entries_compare) == NULL;
}

void entries_describe_duplicate(const struct index *index, struct lockstep_bytes id, struct lockstep_bytes other_id,
                                char why[WHY_BYTES])
{
    const char *table = index->table->name;
    reason_format(why, "%s/%s and %s/%s have the same key in the unique index %s", table, bytes_show(id).text, table,
                  bytes_show(other_id).text, index_name(index));
}

bool entry_has_duplicate(struct managed *managed, const struct index *index, struct lockstep_bytes entry,
                         const struct decoded_row *row, char why[WHY_BYTES])
{
    lk_assert(entry.count > row->id.count);

    struct lockstep_map *map = managed->call.map;
    struct lockstep_range equals = {.prefix = {entry.at, entry.count - row->id.count}};

    while (index->spec->is_unique && map->next(map, MANAGED_ROWS, &equals)) {
        if (entries_compare(&equals.key, &entry) == 0 || entry_is_stale(managed, index, &equals)) continue;

        entries_describe_duplicate(index, entry_id(&equals), row->id, why);
        return true;
    }
    return false;
}

enum entries_result entries_verify(struct managed *managed, const struct index *index, const struct decoded_row *row,
                                   uint64_t *count, char why[WHY_BYTES])
{
    struct lockstep_map *map = managed->call.map;
    struct entry_list *list = &managed->tables.after;
    if (entries_compute(managed, index, row, list, why) != 0) return ENTRIES_UNKNOWN;

    for (size_t i = 0; i < list->count; i++) {
        if (map->get(map, MANAGED_ROWS, list->entries[i]).at == NULL) {
            reason_format(why, "the index %s does not match %s; " CHANGED_ADVICE, index_name(index),
                          bytes_show(row->key).text);
            return ENTRIES_MISSING;
        }
    }

    *count += list->count;
    for (size_t i = 0; i < list->count; i++)
        if (entry_has_duplicate(managed, index, list->entries[i], row, why)) return ENTRIES_DUPLICATE;
    return ENTRIES_CORRECT;
}

bool entries_verify_count(const struct managed *managed, const struct index *index, uint64_t count, char why[WHY_BYTES])
{
    const struct lockstep_range entries = index_entries(index);
    return managed->call.map->count(managed->call.map, MANAGED_ROWS, &entries) == count ||
           reason_format(why, "the index %s has entries that match no row; " CHANGED_ADVICE, index_name(index));
}
