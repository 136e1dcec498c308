/* SPDX-License-Identifier: Apache-2.0 */
/* hash_table.c - an open-addressing hash table whose entries stay sorted by hash. See hash_table.h for the
 * interface.
 *
 * An entry is one word: the "tag", which is the part of the hash that did not select the subtable, followed by the
 * "place" of the row in memory. A tag's "home" is the slot at which its search starts. An entry lies at its home or
 * after it, with no free slot in between. Probing never wraps around; spare slots follow the last home instead.
 *
 * Sorted order is what lets a paged listing resume from a hash, even if the table was resized in between or another
 * replica serves the next page. */
#include "statemachine/runtime/entities/store/hash_table.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"

#define PLACE_MASK ((UINT64_C(1) << HASH_TABLE_PLACE_BITS) - 1)
enum { SPARE_ENTRIES = 8 };

/* Scale the tag to a home. Unlike a modulo, scaling preserves order, which keeps the whole subtable sorted. */
static uint32_t subtable_home(uint32_t homes, uint64_t entry)
{
    return (uint32_t)((entry >> HASH_TABLE_PLACE_BITS) * homes >> HASH_TABLE_TAG_BITS);
}

/* The first entry with this hash, or the entry at which the hash would be inserted. */
static uint64_t *subtable_search(const struct subtable *subtable, uint64_t hash)
{
    uint64_t lowest = hash << HASH_TABLE_PLACE_BITS;
    uint64_t *at = &subtable->entries[subtable_home(subtable->homes, lowest)];

    while (*at != 0 && *at < lowest) at++;
    return at;
}

/* Return the entry for the row at `place`. The entry must exist. */
static uint64_t *subtable_entry(const struct subtable *subtable, uint64_t hash, uint64_t place)
{
    uint64_t *at = subtable_search(subtable, hash);
    for (; (*at & PLACE_MASK) != place; at++) lk_assert(*at != 0);
    return at;
}

/* Copy the entries into a table with `homes` homes, and return the capacity that they need. If `to` is NULL, only
 * measure. */
static uint32_t subtable_spread(const struct subtable *subtable, uint32_t homes, uint64_t *to)
{
    uint32_t end = 0;
    for (uint32_t i = 0; i < subtable->capacity; i++) {
        const uint64_t entry = subtable->entries[i];
        const uint32_t home = subtable_home(homes, entry);
        end = home > end ? home : end;
        if (to != NULL) to[end] = entry; /* a free entry is copied onto a free one, which is cheaper than a branch */
        end += entry != 0;
    }
    return end > homes ? end : homes;
}

/* Grow or shrink the subtable to a load of about three fifths. Returns false, and changes nothing, if memory runs
 * out. */
static bool subtable_resize(struct subtable *subtable)
{
    uint32_t homes = subtable->count / 3 * 5 + SPARE_ENTRIES;
    uint32_t capacity = subtable_spread(subtable, homes, NULL) + SPARE_ENTRIES;
    uint64_t *entries = calloc(capacity, sizeof *entries);
    if (entries == NULL) return false;

    (void)subtable_spread(subtable, homes, entries);
    free(subtable->entries);
    *subtable = (struct subtable){entries, homes, capacity, subtable->count};
    return true;
}

uint64_t hash_table_place(const struct hash_table *table, uint64_t hash, uint32_t nth)
{
    const struct subtable *subtable = &table->subtables[hash >> HASH_TABLE_TAG_BITS];
    uint64_t entry = subtable->count != 0 ? subtable_search(subtable, hash)[nth] : 0;
    return (entry & ~PLACE_MASK) == hash << HASH_TABLE_PLACE_BITS ? entry & PLACE_MASK : 0;
}

bool hash_table_seek(const struct hash_table *table, uint64_t *hash)
{
    for (uint64_t from = *hash, i = from >> HASH_TABLE_TAG_BITS; i < HASH_TABLE_SUBTABLES; i++, from = 0) {
        const struct subtable *subtable = &table->subtables[i];
        if (subtable->count == 0) continue;

        for (const uint64_t *at = subtable_search(subtable, from); at < subtable->entries + subtable->capacity; at++) {
            if (*at == 0) continue;
            *hash = i << HASH_TABLE_TAG_BITS | *at >> HASH_TABLE_PLACE_BITS;
            return true;
        }
    }
    return false;
}

void hash_table_sample(const struct hash_table *table, uint32_t number, uint32_t count,
                       void (*visit)(void *context, uint64_t place), void *context)
{
    const struct subtable *subtable = &table->subtables[number];
    const uint32_t stride = (subtable->count + count - 1) / count;
    uint64_t taken_tag = UINT64_MAX, previous_tag = UINT64_MAX;

    for (uint32_t i = 0, nth = 0, next = 0; i < subtable->capacity; i++) {
        uint64_t entry = subtable->entries[i];
        uint64_t tag = entry >> HASH_TABLE_PLACE_BITS;
        if (entry == 0) continue;

        /* The order among equal tags differs between replicas, so only start at the first entry of a tag. */
        if (nth >= next && tag != previous_tag) {
            taken_tag = tag;
            next += stride;
        }
        if (tag == taken_tag) visit(context, entry & PLACE_MASK);
        previous_tag = tag;
        nth++;
    }
}

void hash_table_prefetch(const struct hash_table *table, uint64_t hash)
{
    const struct subtable *subtable = &table->subtables[hash >> HASH_TABLE_TAG_BITS];
    if (subtable->count == 0) return;

    const uint64_t *home = &subtable->entries[subtable_home(subtable->homes, hash << HASH_TABLE_PLACE_BITS)];
    __builtin_prefetch(home);
    __builtin_prefetch(home + SPARE_ENTRIES - 1);
}

bool hash_table_add(struct hash_table *table, uint64_t hash, uint64_t place)
{
    struct subtable *subtable = &table->subtables[hash >> HASH_TABLE_TAG_BITS];

    /* Grow at a load of five sixths, or when the insert could fill the last entry, which terminates every search. */
    bool is_full =
        subtable->count >= subtable->homes - subtable->homes / 6 || subtable->entries[subtable->capacity - 2] != 0;
    if (is_full && !subtable_resize(subtable)) return false;

    /* Shift the following entries up to the next free one, to keep the order. */
    uint64_t *at = subtable_search(subtable, hash);
    uint64_t *end = at;
    while (*end != 0) end++;
    memmove(at + 1, at, (size_t)(end - at) * sizeof *at);
    *at = hash << HASH_TABLE_PLACE_BITS | place;
    subtable->count++;
    return true;
}

void hash_table_move(struct hash_table *table, uint64_t hash, uint64_t place, uint64_t new_place)
{
    *subtable_entry(&table->subtables[hash >> HASH_TABLE_TAG_BITS], hash, place) =
        hash << HASH_TABLE_PLACE_BITS | new_place;
}

void hash_table_remove(struct hash_table *table, uint64_t hash, uint64_t place)
{
    struct subtable *subtable = &table->subtables[hash >> HASH_TABLE_TAG_BITS];
    uint64_t *at = subtable_entry(subtable, hash, place);

    /* Close the gap by moving displaced entries back towards their homes, so that no tombstones are needed. */
    for (; at[1] != 0 && subtable_home(subtable->homes, at[1]) <= at - subtable->entries; at++) at[0] = at[1];
    *at = 0;
    subtable->count--;

    /* Failing to shrink is harmless. */
    if (subtable->count + SPARE_ENTRIES < subtable->homes / 4) (void)subtable_resize(subtable);
}

void hash_table_close(struct hash_table *table)
{
    for (unsigned i = 0; i < HASH_TABLE_SUBTABLES; i++) free(table->subtables[i].entries);
}
