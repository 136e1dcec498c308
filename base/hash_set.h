/* SPDX-License-Identifier: Apache-2.0 */
/* hash_set.h - a set of 64-bit hashes, which takes 11 to 22 bytes for each. The hashes must be uniformly distributed.
 * Thread: each set has one owner. */
#ifndef LOCKSTEP_BASE_HASH_SET_H
#define LOCKSTEP_BASE_HASH_SET_H

#include <stddef.h>
#include <stdint.h>

/* All zero is an empty set. */
struct hash_set {
    uint64_t *slots; /* 0 = free */
    size_t capacity, count;
    bool has_zero;
    bool is_incomplete; /* memory has run out, so some hashes are missing */
};

/* Add a hash. Returns false if the set had it already. Amortized O(1); may allocate. */
bool hash_set_add(struct hash_set *set, uint64_t hash);
bool hash_set_contains(const struct hash_set *set, uint64_t hash);

/* Leaves an empty set. */
void hash_set_close(struct hash_set *set);

#endif
