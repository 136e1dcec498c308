/* SPDX-License-Identifier: Apache-2.0 */
/* hash_table.h - finds the place of a row by the hash of its address, and lists places in the order of hashes. The
 * hash table is not state: a restore builds it from the rows. Thread: the state machine thread.
 *
 * The first bits of a hash choose a subtable: one for each bucket, and as many for the rows of no bucket. Each
 * subtable grows and shrinks alone, so no turn waits for more than one bucket. A subtable uses linear probing, and
 * its entries are sorted by hash.
 * Source: Amble and Knuth, "Ordered hash tables" (1974). */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_HASH_TABLE_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_HASH_TABLE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/bucket.h"

enum {
    HASH_TABLE_PLACE_BITS = 36, /* a place is never 0 */
    HASH_TABLE_TAG_BITS = 64 - HASH_TABLE_PLACE_BITS,
    HASH_TABLE_HASH_BITS = 1 + BUCKET_BITS + HASH_TABLE_TAG_BITS,
    HASH_TABLE_SUBTABLES = 2 * BUCKETS,
};

/* All zero = empty. */
struct hash_table {
    struct subtable {
        /* Each entry is the tag (the rest of the hash), then the place; 0 = free. The last entry is always free. */
        uint64_t *entries;
        uint32_t homes; /* how many entries can be a hash's home, where a search starts */
        uint32_t capacity, count;
    } subtables[HASH_TABLE_SUBTABLES];
};

void hash_table_close(struct hash_table *table);

/* The place of the nth row with this hash, counted from 0; 0 = there are no more. */
uint64_t hash_table_place(const struct hash_table *table, uint64_t hash, uint32_t nth);

/* Raise *hash to the lowest hash in the hash table that is not below it. false = there is none. */
bool hash_table_seek(const struct hash_table *table, uint64_t *hash);

/* Visit the places of about `count` entries of a subtable, or of all its entries. The entries are spread evenly, so
 * that removing them leaves no crowded part. They depend only on the hashes: entries with equal hashes are visited
 * all, or none. */
void hash_table_sample(const struct hash_table *table, uint32_t subtable, uint32_t count,
                       void (*visit)(void *context, uint64_t place), void *context);
void hash_table_prefetch(const struct hash_table *table, uint64_t hash);

/* false = out of memory. */
bool hash_table_add(struct hash_table *table, uint64_t hash, uint64_t place);

/* Both need an entry with this hash and this place. */
void hash_table_move(struct hash_table *table, uint64_t hash, uint64_t place, uint64_t new_place);
void hash_table_remove(struct hash_table *table, uint64_t hash, uint64_t place);

#endif
