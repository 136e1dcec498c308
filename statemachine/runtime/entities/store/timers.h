/* SPDX-License-Identifier: Apache-2.0 */
/* timers.h - an array of times that tracks its minimum in a tournament tree. Among equal times the lowest index
 * wins, so the winner does not depend on the order of changes. Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_TIMERS_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_ENTITIES_STORE_TIMERS_H

#include <stdbool.h>
#include <stdint.h>

#include "statemachine/runtime/background/background.h"

/* All zero = nothing is allocated yet. */
struct timers {
    uint64_t *tree; /* tree[i] is the minimum of tree[2i] and tree[2i + 1]; the array begins at tree[capacity] */
    uint32_t capacity;
};

/* Grow to `capacity` times, a power of two. The new times are NEVER. false = out of memory. The owner frees `tree`. */
bool timers_grow(struct timers *timers, uint32_t capacity);
void timers_set(struct timers *timers, uint32_t number, uint64_t due_ns);

/* The number of the earliest time. */
uint32_t timers_winner(const struct timers *timers);

static inline uint64_t timers_get(const struct timers *timers, uint32_t number)
{
    return timers->tree[timers->capacity + number];
}

static inline uint64_t timers_earliest_ns(const struct timers *timers)
{
    return timers->tree[1];
}

#endif
