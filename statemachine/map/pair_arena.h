/* SPDX-License-Identifier: Apache-2.0 */
/* pair_arena.h - allocates the pairs of one memtable, and frees them all at once after its flush.
 * Thread: one at a time. Any thread may read the pairs. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_PAIR_ARENA_H
#define LOCKSTEP_STATEMACHINE_MAP_PAIR_ARENA_H

#include "base/pair.h"

struct pair_arena;

struct pair_arena *pair_arena_open(void); /* NULL = out of memory */

/* Free the arena with all its pairs. Accepts NULL. */
void pair_arena_close(struct pair_arena *arena);

/* A pair whose bytes the caller fills. The sizes must be within the limits of state.h. NULL = out of memory. */
struct pair *pair_arena_allocate(struct pair_arena *arena, size_t key_bytes, size_t value_bytes);

/* Free one pair. Accepts NULL. */
void pair_arena_free(struct pair_arena *arena, struct pair *pair);

/* The memory of freed pairs that only new pairs of similar sizes can reuse. */
uint64_t pair_arena_idle_bytes(const struct pair_arena *arena);

#endif
