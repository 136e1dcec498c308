/* SPDX-License-Identifier: Apache-2.0 */
/* hash_table.c - see hash_table.h. An entry lies at its home or after it, with no free entry in between. Nothing wraps around. */
#include "statemachine/entities/hash_table.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"

#define PLACE_MASK ((UINT64_C(1) << HASH_TABLE_PLACE_BITS) - 1)
enum { SPARE_ENTRIES = 8 };

static uint32_t shard_home(uint32_t homes, uint64_t entry)
{
    return (uint32_t)((entry >> HASH_TABLE_PLACE_BITS) * homes >> HASH_TABLE_TAG_BITS);
}

/* The first entry with this hash, or the entry at which the hash would be inserted. */
static uint64_t *shard_search(const struct shard *shard, uint64_t hash)
{
    uint64_t lowest = hash << HASH_TABLE_PLACE_BITS, *at = &shard->entries[shard_home(shard->homes, lowest)];
    while (*at != 0 && *at < lowest) at++;
    return at;
}

static uint64_t *shard_entry(const struct shard *shard, uint64_t hash, uint64_t place)
{
    uint64_t *at = shard_search(shard, hash);
    for (; (*at & PLACE_MASK) != place; at++) lk_assert(*at != 0);
    return at;
}

/* Copy the entries into a table with so many homes, and return the space that they need. to: NULL = only count. */
static uint32_t shard_spread(const struct shard *shard, uint32_t homes, uint64_t *to)
{
    uint32_t end = 0;
    for (uint32_t i = 0; i < shard->capacity; i++) {
        if (shard->entries[i] == 0) continue;
        uint32_t home = shard_home(homes, shard->entries[i]);
        end = (home > end ? home : end) + 1;
        if (to != NULL) to[end - 1] = shard->entries[i];
    }
    return end > homes ? end : homes;
}

/* Afterwards three fifths of the homes are in use. */
static bool shard_resize(struct shard *shard)
{
    uint32_t homes = shard->count / 3 * 5 + SPARE_ENTRIES, capacity = shard_spread(shard, homes, NULL) + SPARE_ENTRIES;
    uint64_t *entries = calloc(capacity, sizeof *entries);
    if (entries == NULL) return false;
    (void)shard_spread(shard, homes, entries);
    free(shard->entries);
    *shard = (struct shard){entries, homes, capacity, shard->count};
    return true;
}

uint64_t hash_table_place(const struct hash_table *table, uint64_t hash, uint32_t nth)
{
    const struct shard *shard = &table->shards[hash >> HASH_TABLE_TAG_BITS];
    uint64_t entry = shard->count != 0 ? shard_search(shard, hash)[nth] : 0;
    return (entry & ~PLACE_MASK) == hash << HASH_TABLE_PLACE_BITS ? entry & PLACE_MASK : 0;
}

bool hash_table_seek(const struct hash_table *table, uint64_t *hash)
{
    for (uint64_t from = *hash, i = from >> HASH_TABLE_TAG_BITS; i < HASH_TABLE_SHARDS; i++, from = 0) {
        const struct shard *shard = &table->shards[i];
        if (shard->count == 0) continue;
        for (const uint64_t *at = shard_search(shard, from); at < shard->entries + shard->capacity; at++) {
            if (*at == 0) continue;
            *hash = i << HASH_TABLE_TAG_BITS | *at >> HASH_TABLE_PLACE_BITS;
            return true;
        }
    }
    return false;
}

void hash_table_prefetch(const struct hash_table *table, uint64_t hash)
{
    const struct shard *shard = &table->shards[hash >> HASH_TABLE_TAG_BITS];
    if (shard->count != 0) __builtin_prefetch(&shard->entries[shard_home(shard->homes, hash << HASH_TABLE_PLACE_BITS)]);
}

bool hash_table_add(struct hash_table *table, uint64_t hash, uint64_t place)
{
    struct shard *shard = &table->shards[hash >> HASH_TABLE_TAG_BITS];
    bool is_full = shard->count >= shard->homes - shard->homes / 6 || shard->entries[shard->capacity - 2] != 0;
    if (is_full && !shard_resize(shard)) return false;
    uint64_t *at = shard_search(shard, hash), *end = at;
    while (*end != 0) end++;
    memmove(at + 1, at, (size_t)(end - at) * sizeof *at);
    *at = hash << HASH_TABLE_PLACE_BITS | place;
    shard->count++;
    return true;
}

void hash_table_move(struct hash_table *table, uint64_t hash, uint64_t place, uint64_t new_place)
{
    *shard_entry(&table->shards[hash >> HASH_TABLE_TAG_BITS], hash, place) = hash << HASH_TABLE_PLACE_BITS | new_place;
}

void hash_table_remove(struct hash_table *table, uint64_t hash, uint64_t place)
{
    struct shard *shard = &table->shards[hash >> HASH_TABLE_TAG_BITS];
    uint64_t *at = shard_entry(shard, hash, place);
    for (; at[1] != 0 && shard_home(shard->homes, at[1]) <= at - shard->entries; at++) at[0] = at[1];
    *at = 0;
    shard->count--;
    if (shard->count + SPARE_ENTRIES < shard->homes / 4) (void)shard_resize(shard); /* the large table works, too */
}

void hash_table_close(struct hash_table *table)
{
    for (unsigned i = 0; i < HASH_TABLE_SHARDS; i++) free(table->shards[i].entries);
}
