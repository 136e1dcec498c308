/* SPDX-License-Identifier: Apache-2.0 */
/* hash_table.h - finds the place of a cell by the hash of its address, and lists places in the order of hashes.
 * The hash table is not state: a restore builds it from the cells. Thread: the machine's.
 *
 * The first 9 bits of a hash choose one of 512 shards. Each shard grows and shrinks alone, so no turn waits for more than
 * a 512th of the hash table. More shards waste memory: their freed tables leave holes between the pages.
 * A shard is a table with linear probing whose entries are sorted by hash.
 * Source: Amble and Knuth, "Ordered hash tables" (1974). */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_HASH_TABLE_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_HASH_TABLE_H

#include <stdbool.h>
#include <stdint.h>

enum {
    HASH_TABLE_HASH_BITS = 37,
    HASH_TABLE_PLACE_BITS = 36, /* a place is never 0 */
    HASH_TABLE_TAG_BITS = 64 - HASH_TABLE_PLACE_BITS,
    HASH_TABLE_SHARDS = 1 << (HASH_TABLE_HASH_BITS - HASH_TABLE_TAG_BITS),
};

/* All zero = empty. */
struct hash_table {
    struct shard {
        uint64_t
            *entries;   /* the tag (the rest of the hash), then the place; 0 = free. The last entry is always free. */
        uint32_t homes; /* a search begins at one of so many entries */
        uint32_t capacity, count;
    } shards[HASH_TABLE_SHARDS];
};

void hash_table_close(struct hash_table *table);

/* The place of the nth cell with this hash, counted from 0; 0 = there are no more. */
uint64_t hash_table_place(const struct hash_table *table, uint64_t hash, uint32_t nth);
/* Raise *hash to the lowest hash in the hash table that is not below it. false = there is none. */
bool hash_table_seek(const struct hash_table *table, uint64_t *hash);
void hash_table_prefetch(const struct hash_table *table, uint64_t hash);

/* false = out of memory. */
bool hash_table_add(struct hash_table *table, uint64_t hash, uint64_t place);
/* Both need an entry with this hash and this place. */
void hash_table_move(struct hash_table *table, uint64_t hash, uint64_t place, uint64_t new_place);
void hash_table_remove(struct hash_table *table, uint64_t hash, uint64_t place);

#endif
