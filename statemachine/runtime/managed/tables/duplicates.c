/* SPDX-License-Identifier: Apache-2.0 */
/* duplicates.c - finds the rows that share a key of a unique index, in a dry run and without building that index.
 *
 * The pass over a table keeps only the hashes of the keys. If one repeats, a second pass looks for the earlier row, so
 * that the operator learns both names. Thread: the state machine thread. */
#include <xxhash.h>

#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

/* The part of an entry that two rows may share. */
static struct lockstep_bytes entry_without_id(struct lockstep_bytes entry, const struct decoded_row *row)
{
    lk_assert(entry.count > row->id.count);

    return (struct lockstep_bytes){entry.at, entry.count - row->id.count};
}

void duplicates_add(struct duplicate_search *search, size_t index_number, const struct decoded_row *row,
                    const struct entry_list *list)
{
    lk_assert(index_number < LOCKSTEP_INDEXES_MAX);

    for (size_t i = 0; i < list->count; i++) {
        const struct lockstep_bytes key = entry_without_id(list->entries[i], row);
        if (hash_set_add(&search->hashes, XXH3_64bits(key.at, key.count)) || search->count++ > 0) continue;

        lk_assert(list->entries[i].count <= sizeof search->entry);
        search->index_number = index_number;
        search->key_bytes = key.count;
        search->id_bytes = row->id.count;
        memcpy(search->entry, list->entries[i].at, list->entries[i].count);
    }
}

bool duplicates_name_pair(struct duplicate_search *search, const struct index *index, const struct decoded_row *row,
                          const struct entry_list *list)
{
    lk_assert(search->count > 0);

    const struct lockstep_bytes key = {search->entry, search->key_bytes};
    const struct lockstep_bytes later_id = {search->entry + search->key_bytes, search->id_bytes};

    /* Only two hashes were equal. If real duplicates follow, the verification after the build reports them. */
    if (entries_compare(&row->id, &later_id) == 0) return true;

    for (size_t i = 0; i < list->count; i++) {
        const struct lockstep_bytes other = entry_without_id(list->entries[i], row);
        if (entries_compare(&other, &key) != 0) continue;

        entries_describe_duplicate(index, row->id, later_id, search->why);
        if (search->count > 1)
            text_append(search->why, sizeof search->why, ", and the table has %s more %s",
                        text_write_count(search->count - 1).text, search->count == 2 ? "duplicate" : "duplicates");
        return true;
    }
    return false;
}

void duplicates_end_table(struct duplicate_search *search)
{
    search->is_incomplete |= search->hashes.is_incomplete;
    hash_set_close(&search->hashes);
    search->count = 0;
}
