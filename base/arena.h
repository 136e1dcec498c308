/* SPDX-License-Identifier: Apache-2.0 */
/* arena.h - a bump allocator: blocks are allocated one by one and freed all together, for example while a message is
 * decoded. The size is fixed at open, so hostile input cannot exhaust memory: arena_allocate() returns NULL instead.
 * Thread: each arena has one owner. Owns: one block of memory, allocated at open. */
#ifndef LOCKSTEP_BASE_ARENA_H
#define LOCKSTEP_BASE_ARENA_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { ARENA_ALIGNMENT = 16 }; /* the alignment that malloc() guarantees */

struct arena {
    uint8_t *memory;
    size_t used_bytes, limit_bytes;
};

/* ret  false: no memory
 * Allocates limit_bytes, rounded up to ARENA_ALIGNMENT. The system provides each page on first use. */
bool arena_open(struct arena *arena, size_t limit_bytes);

/* Also takes a zeroed arena. */
void arena_close(struct arena *arena);

/* ret  memory aligned to ARENA_ALIGNMENT, not cleared, valid until arena_reset() or arena_close(); NULL: the arena is
 *      full. Blocks of 0 bytes have distinct addresses. O(1), never allocates. */
void *arena_allocate(struct arena *arena, size_t bytes);

/* Free every block. */
void arena_reset(struct arena *arena);

#endif
