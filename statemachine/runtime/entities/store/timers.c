/* SPDX-License-Identifier: Apache-2.0 */
/* timers.c - a tournament tree: the times are the leaves, and each inner node holds the minimum of its two children.
 * The earliest time is therefore at the root, and a change costs O(log n). See timers.h. */
#include "statemachine/runtime/entities/store/timers.h"

#include <stdlib.h>

static uint64_t timers_min_of_children(const uint64_t *tree, uint32_t i)
{
    return tree[2 * i] < tree[2 * i + 1] ? tree[2 * i] : tree[2 * i + 1];
}

bool timers_grow(struct timers *timers, uint32_t capacity)
{
    uint64_t *tree = malloc(2 * sizeof *tree * capacity);
    if (tree == NULL) return false;

    for (uint32_t i = 0; i < capacity; i++) tree[capacity + i] = i < timers->capacity ? timers_get(timers, i) : NEVER;
    for (uint32_t i = capacity - 1; i > 0; i--) tree[i] = timers_min_of_children(tree, i);

    free(timers->tree);
    *timers = (struct timers){tree, capacity};
    return true;
}

void timers_set(struct timers *timers, uint32_t number, uint64_t due_ns)
{
    uint64_t *tree = timers->tree;
    tree[timers->capacity + number] = due_ns;

    /* Propagate upwards until a minimum stays the same. */
    for (uint32_t i = (timers->capacity + number) / 2; i > 0 && tree[i] != timers_min_of_children(tree, i); i /= 2)
        tree[i] = timers_min_of_children(tree, i);
}

uint32_t timers_winner(const struct timers *timers)
{
    uint32_t i = 1;

    /* Follow the minimum down, and go left on a tie. All replicas then fire equal timers in the same order. */
    while (i < timers->capacity) i = timers->tree[2 * i] == timers->tree[i] ? 2 * i : 2 * i + 1;
    return i - timers->capacity;
}
