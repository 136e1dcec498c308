/* SPDX-License-Identifier: Apache-2.0 */
/* bucket.h - the bucket of an entity: one of 1,024 parts of all entities, which moves between shards as a whole.
 * Machines and clients of all languages must compute the same number. Pure functions; any thread.
 * Source: Couchbase's vBuckets; draft-eastlake-fnv, sections 2 and 3 (FNV-1a, and xor-folding). */
#ifndef LOCKSTEP_BASE_BUCKET_H
#define LOCKSTEP_BASE_BUCKET_H

#include <stddef.h>
#include <stdint.h>

enum { BUCKET_BITS = 10, BUCKETS = 1 << BUCKET_BITS, BUCKET_NONE = BUCKETS };

/* key  plain, not percent-encoded. Only its partition key counts: the bytes before the first '/'. */
static inline uint32_t bucket_of_key(const char *key, size_t bytes)
{
    uint32_t hash = 2166136261u;
    for (size_t i = 0; i < bytes && key[i] != '/'; i++) hash = (hash ^ (uint8_t)key[i]) * 16777619u;
    return (hash >> BUCKET_BITS ^ hash) % BUCKETS;
}

#endif
