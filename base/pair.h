/* SPDX-License-Identifier: Apache-2.0 */
/* pair.h - a key with its value, in the form that trees, snapshots and SSTables share. Pure; any thread. */
#ifndef LOCKSTEP_BASE_PAIR_H
#define LOCKSTEP_BASE_PAIR_H

#include "lockstep/state.h"

/* A key with its value. A pair never changes after it was put into a tree. Its bytes are also its form in a
 * snapshot. */
struct pair {
    uint32_t key_bytes, value_bytes;
    uint8_t bytes[]; /* the key, then the value */
};

static inline struct lockstep_bytes pair_key(const struct pair *pair)
{
    return (struct lockstep_bytes){pair->bytes, pair->key_bytes};
}

static inline struct lockstep_bytes pair_value(const struct pair *pair)
{
    return (struct lockstep_bytes){pair->bytes + pair->key_bytes, pair->value_bytes};
}

static inline size_t pair_bytes(const struct pair *pair)
{
    return sizeof *pair + pair->key_bytes + pair->value_bytes;
}

/* Sums over a set of pairs. They do not depend on the order of the pairs, nor on the shape of a tree. */
struct tree_totals {
    uint64_t count;
    uint64_t bytes; /* of keys and values */
    uint64_t hash;
};

#endif
