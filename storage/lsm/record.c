/* SPDX-License-Identifier: Apache-2.0 */
/* record.c - the hashes of pairs and keys. See record.h and format.h. */
#include "storage/lsm/record.h"

#define XXH_INLINE_ALL
#include <xxhash.h>

#include "storage/lsm/format.h"

struct tree_totals lsm_pair_totals(const struct pair *pair)
{
    return (struct tree_totals){1, (uint64_t)pair->key_bytes + pair->value_bytes, XXH3_64bits(pair, pair_bytes(pair))};
}

__attribute__((flatten)) uint64_t lsm_key_hash(uint64_t seed, struct lockstep_bytes key)
{
    return XXH3_64bits_withSeed(key.at, key.count, seed);
}

__attribute__((flatten)) struct sstable_hash sstable_key_hash(uint64_t seed, struct lsm_key key)
{
    const uint64_t hash = XXH3_64bits_withSeed(key.at, key.bytes, seed + key.space);
    const uint16_t tag = (uint16_t)hash;

    return (struct sstable_hash){.line = (uint32_t)(hash >> 32), .tag = tag != 0 ? tag : 1};
}
