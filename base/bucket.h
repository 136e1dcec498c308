/* SPDX-License-Identifier: Apache-2.0 */
/* bucket.h - the bucket of an entity: one of 1,024 partitions of all entities, which moves between shards as a whole.
 * State machines and clients in all languages must compute the same number. Pure functions; any thread.
 * Source: Couchbase's vBuckets; draft-eastlake-fnv, sections 2 and 3 (FNV-1a, and xor-folding). */
#ifndef LOCKSTEP_BASE_BUCKET_H
#define LOCKSTEP_BASE_BUCKET_H

#include <stddef.h>
#include <stdint.h>

enum { BUCKET_BITS = 10, BUCKETS = 1 << BUCKET_BITS, BUCKET_NONE = BUCKETS };

/* key  plain, not percent-encoded. Only its partition key counts: the bytes before the first '/'. */
static inline uint32_t bucket_of_key(const char *key, size_t bytes)
{
    const uint32_t fnv_offset_basis = 2166136261u;
    const uint32_t fnv_prime = 16777619u;

    uint32_t hash = fnv_offset_basis;
    for (size_t i = 0; i < bytes && key[i] != '/'; i++) hash = (hash ^ (uint8_t)key[i]) * fnv_prime;

    /* FNV mixes the low bits poorly, so fold higher bits into them. */
    return ((hash >> BUCKET_BITS) ^ hash) % BUCKETS;
}

#endif
