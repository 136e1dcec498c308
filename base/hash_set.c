/* SPDX-License-Identifier: Apache-2.0 */
/* hash_set.c - open addressing with linear probing; see hash_set.h. */
#include "base/hash_set.h"

#include <stdlib.h>

constexpr size_t HASH_SET_FIRST_CAPACITY = 64;

/* The slot that has this hash, or else the free one where it belongs. */
static uint64_t *hash_set_find_slot(uint64_t *slots, size_t capacity, uint64_t hash)
{
    size_t at = hash & (capacity - 1);
    while (slots[at] != 0 && slots[at] != hash) at = (at + 1) & (capacity - 1);
    return &slots[at];
}

static bool hash_set_grow(struct hash_set *set)
{
    const size_t capacity = set->capacity > 0 ? 2 * set->capacity : HASH_SET_FIRST_CAPACITY;
    uint64_t *slots = calloc(capacity, sizeof *slots);
    if (slots == nullptr) return false;

    for (size_t i = 0; i < set->capacity; i++)
        if (set->slots[i] != 0) *hash_set_find_slot(slots, capacity, set->slots[i]) = set->slots[i];

    free(set->slots);
    set->slots = slots;
    set->capacity = capacity;
    return true;
}

bool hash_set_contains(const struct hash_set *set, uint64_t hash)
{
    if (hash == 0) return set->has_zero;
    return set->capacity > 0 && *hash_set_find_slot(set->slots, set->capacity, hash) == hash;
}

bool hash_set_add(struct hash_set *set, uint64_t hash)
{
    if (hash_set_contains(set, hash)) return false;

    const bool is_full = set->count >= set->capacity / 4 * 3;
    if (hash == 0) {
        set->has_zero = true;
    } else if (!is_full || (!set->is_incomplete && hash_set_grow(set))) {
        *hash_set_find_slot(set->slots, set->capacity, hash) = hash;
        set->count++;
    } else {
        set->is_incomplete = true;
    }
    return true;
}

void hash_set_close(struct hash_set *set)
{
    free(set->slots);
    *set = (struct hash_set){0};
}
