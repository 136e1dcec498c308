/* SPDX-License-Identifier: Apache-2.0 */
/* record.h - the records of the LSM tree: their order, their totals, and their form in a stream. Pure; any thread.
 *
 *   a record in a stream   struct lsm_record, struct pair with key and value, zeros up to a multiple of 4 bytes
 *
 * Records are ordered by keyspace, and then by key. */
#ifndef LOCKSTEP_STORAGE_LSM_RECORD_H
#define LOCKSTEP_STORAGE_LSM_RECORD_H

#include <string.h>

#include "base/pair.h"

enum {
    LSM_SPACES = 16,
    LSM_TABLES_MAX = 64, /* that are read or merged together */
};

/* What a record does to the number of keys. A tombstone has an empty value. */
enum lsm_weight { LSM_DELETED = -1, LSM_CHANGED = 0, LSM_ADDED = 1 };

/* The header of a record. A struct pair follows. */
struct lsm_record {
    _Alignas(struct pair) uint8_t space;
    int8_t weight;
    uint16_t zero;
};

enum {
    LSM_RECORD_HEAD_BYTES = sizeof(struct lsm_record) + sizeof(struct pair),
    LSM_RECORD_BYTES_MAX = LSM_RECORD_HEAD_BYTES + LOCKSTEP_STATE_KEY_BYTES_MAX + LOCKSTEP_STATE_VALUE_BYTES_MAX,
};

static inline const struct pair *lsm_record_pair(const struct lsm_record *record)
{
    return (const struct pair *)(record + 1);
}

static inline size_t lsm_padded(size_t bytes)
{
    return (bytes + 3) & ~(size_t)3;
}

/* The size of a pair's record in a stream. */
static inline size_t lsm_record_bytes(const struct pair *pair)
{
    return sizeof(struct lsm_record) + lsm_padded(pair_bytes(pair));
}

/* An upper bound on the size of a stream of records with these totals. */
static inline uint64_t lsm_stream_bytes_max(struct tree_totals records)
{
    return records.bytes + records.count * (LSM_RECORD_HEAD_BYTES + lsm_padded(1) - 1);
}

/* Whether keyspace, weight and sizes are within their limits. Reads neither key nor value. */
static inline bool lsm_record_is_valid(struct lsm_record record, const struct pair *pair)
{
    const uint32_t value_bytes_max = record.weight == LSM_DELETED ? 0 : LOCKSTEP_STATE_VALUE_BYTES_MAX;
    return record.space < LSM_SPACES && record.weight >= LSM_DELETED && record.weight <= LSM_ADDED &&
           record.zero == 0 && pair->key_bytes > 0 && pair->key_bytes <= LOCKSTEP_STATE_KEY_BYTES_MAX &&
           pair->value_bytes <= value_bytes_max;
}

/* A key, or the bound just before that key. No record has an empty key, so the empty key is the start of its keyspace
 * and the end of the previous one. */
struct lsm_key {
    const uint8_t *at;
    uint32_t bytes, space;
};

static inline struct lsm_key lsm_pair_key(unsigned space, const struct pair *pair)
{
    return (struct lsm_key){pair->bytes, pair->key_bytes, space};
}

static inline struct lsm_key lsm_record_key(const struct lsm_record *record)
{
    return lsm_pair_key(record->space, lsm_record_pair(record));
}

/* Below 0 = a comes first; 0 = equal. */
static inline int lsm_key_compare(struct lsm_key a, struct lsm_key b)
{
    if (a.space != b.space) return a.space < b.space ? -1 : 1;

    const uint32_t shared = a.bytes < b.bytes ? a.bytes : b.bytes;
    const int order = shared > 0 ? memcmp(a.at, b.at, shared) : 0;
    return order != 0 ? order : (a.bytes > b.bytes) - (a.bytes < b.bytes);
}

/* For hash tables in memory. */
uint64_t lsm_key_hash(uint64_t seed, struct lockstep_bytes key);

/* A copy of a key or a bound. When zeroed, it comes before all keys. */
struct lsm_bound {
    uint32_t bytes, space;
    uint8_t at[LOCKSTEP_STATE_KEY_BYTES_MAX + 1];
};

static inline struct lsm_key lsm_bound_key(const struct lsm_bound *bound)
{
    return (struct lsm_key){bound->at, bound->bytes, bound->space};
}

/* A key that does not fit is truncated, which keeps its order relative to every valid key. */
static inline void lsm_bound_set(struct lsm_bound *bound, struct lsm_key key)
{
    bound->space = key.space;
    bound->bytes = key.bytes < sizeof bound->at ? key.bytes : (uint32_t)sizeof bound->at;
    if (key.bytes > 0) memmove(bound->at, key.at, bound->bytes);
}

/* Set the bound just after a key: the next possible key is one zero byte longer. */
static inline void lsm_bound_set_after(struct lsm_bound *bound, struct lsm_key key)
{
    lsm_bound_set(bound, key);
    if (bound->bytes < sizeof bound->at) bound->at[bound->bytes++] = 0;
}

/* The totals of each keyspace. Compare them with memcmp(). */
struct lsm_totals {
    struct tree_totals spaces[LSM_SPACES];
};

/* Sums over records. Every record counts in `totals`, a tombstone as a pair with an empty value. */
struct lsm_sums {
    struct lsm_totals totals;
    int64_t weights[LSM_SPACES];
};

static inline void lsm_totals_add(struct tree_totals *to, struct tree_totals more)
{
    to->count += more.count;
    to->bytes += more.bytes;
    to->hash += more.hash;
}

/* The totals of all keyspaces together. */
static inline struct tree_totals lsm_totals_sum(const struct lsm_totals *totals)
{
    struct tree_totals sum = {0};
    for (unsigned space = 0; space < LSM_SPACES; space++) lsm_totals_add(&sum, totals->spaces[space]);
    return sum;
}

/* The totals of one pair, with the same hash as in a tree. */
struct tree_totals lsm_pair_totals(const struct pair *pair);

#endif
