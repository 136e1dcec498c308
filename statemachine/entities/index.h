/* SPDX-License-Identifier: Apache-2.0 */
/* index.h - finds the place of a cell by the hash of its address, and lists places in the order of hashes.
 * The index is not state: a restore builds it from the cells. Thread: the machine's.
 *
 * The first 9 bits of a hash choose one of 512 shards. Each shard grows and shrinks alone, so no turn waits for more than
 * a 512th of the index. More shards waste memory: their freed tables leave holes between the pages.
 * A shard is a table with linear probing whose entries are sorted by hash.
 * Source: Amble and Knuth, "Ordered hash tables" (1974). */
#ifndef LOCKSTEP_STATEMACHINE_ENTITIES_INDEX_H
#define LOCKSTEP_STATEMACHINE_ENTITIES_INDEX_H

#include <stdbool.h>
#include <stdint.h>

enum {
    INDEX_HASH_BITS = 37,
    INDEX_PLACE_BITS = 36, /* a place is never 0 */
    INDEX_TAG_BITS = 64 - INDEX_PLACE_BITS,
    INDEX_SHARDS = 1 << (INDEX_HASH_BITS - INDEX_TAG_BITS),
};

/* All zero = empty. */
struct index {
    struct shard {
        uint64_t
            *entries;   /* the tag (the rest of the hash), then the place; 0 = free. The last entry is always free. */
        uint32_t homes; /* a search begins at one of so many entries */
        uint32_t capacity, count;
    } shards[INDEX_SHARDS];
};

void index_close(struct index *index);

/* The place of the nth cell with this hash, counted from 0; 0 = there are no more. */
uint64_t index_place(const struct index *index, uint64_t hash, uint32_t nth);
/* Raise *hash to the lowest hash in the index that is not below it. false = there is none. */
bool index_seek(const struct index *index, uint64_t *hash);
void index_prefetch(const struct index *index, uint64_t hash);

/* false = out of memory. */
bool index_add(struct index *index, uint64_t hash, uint64_t place);
/* Both need an entry with this hash and this place. */
void index_move(struct index *index, uint64_t hash, uint64_t place, uint64_t new_place);
void index_remove(struct index *index, uint64_t hash, uint64_t place);

#endif
