/* SPDX-License-Identifier: Apache-2.0 */
/* timers.c - see timers.h. */
#include "statemachine/entities/timers.h"

#include <stdlib.h>

static uint64_t timers_match(const uint64_t *tree, uint32_t i)
{
    return tree[2 * i] < tree[2 * i + 1] ? tree[2 * i] : tree[2 * i + 1];
}

bool timers_grow(struct timers *timers, uint32_t room)
{
    uint64_t *tree = malloc(2 * sizeof *tree * room);
    if (tree == NULL) return false;
    for (uint32_t i = 0; i < room; i++) tree[room + i] = i < timers->room ? timers_get(timers, i) : NEVER;
    for (uint32_t i = room - 1; i > 0; i--) tree[i] = timers_match(tree, i);
    free(timers->tree);
    *timers = (struct timers){tree, room};
    return true;
}

void timers_set(struct timers *timers, uint32_t number, uint64_t due_ns)
{
    uint64_t *tree = timers->tree;
    tree[timers->room + number] = due_ns;
    for (uint32_t i = (timers->room + number) / 2; i > 0 && tree[i] != timers_match(tree, i); i /= 2)
        tree[i] = timers_match(tree, i);
}

uint32_t timers_winner(const struct timers *timers)
{
    uint32_t i = 1;
    while (i < timers->room) i = timers->tree[2 * i] == timers->tree[i] ? 2 * i : 2 * i + 1;
    return i - timers->room;
}
