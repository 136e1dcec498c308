/* SPDX-License-Identifier: Apache-2.0 */
/* arena.c - see arena.h. AddressSanitizer reports any use of memory that is not handed out. */
#include "base/arena.h"

#include "base/assert.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/poison.h"

bool arena_open(struct arena *arena, size_t limit_bytes)
{
    lk_assert(limit_bytes > 0);
    lk_assert(limit_bytes <= SIZE_MAX / 2);

    limit_bytes = roundup(limit_bytes, (size_t)ARENA_ALIGNMENT);
    *arena = (struct arena){.memory = aligned_alloc(ARENA_ALIGNMENT, limit_bytes)};
    if (arena->memory == NULL) return false;

    arena->limit_bytes = limit_bytes;
    ASAN_POISON_MEMORY_REGION(arena->memory, arena->limit_bytes);
    return true;
}

void arena_close(struct arena *arena)
{
    if (arena->memory != NULL) ASAN_UNPOISON_MEMORY_REGION(arena->memory, arena->limit_bytes);
    free(arena->memory);
    memset(arena, 0, sizeof *arena);
}

void *arena_allocate(struct arena *arena, size_t bytes)
{
    size_t capacity = arena->limit_bytes - arena->used_bytes;
    if (bytes == 0) bytes = 1;         /* so that every block has a distinct address */
    if (bytes > capacity) return NULL; /* checked before the size is rounded up, which could overflow */

    uint8_t *block = arena->memory + arena->used_bytes;
    arena->used_bytes += roundup(bytes, (size_t)ARENA_ALIGNMENT);
    /* capacity is a multiple of ARENA_ALIGNMENT, so the rounded size fits too */
    lk_assert(arena->used_bytes <= arena->limit_bytes);

    ASAN_UNPOISON_MEMORY_REGION(block, bytes);
    return block;
}

void arena_reset(struct arena *arena)
{
    arena->used_bytes = 0;
    ASAN_POISON_MEMORY_REGION(arena->memory, arena->limit_bytes);
}
