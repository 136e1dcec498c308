/* SPDX-License-Identifier: Apache-2.0 */
/* pair_arena.c - see pair_arena.h.
 *
 * Small pairs are placed one after the other in blocks. A freed pair enters the free list of its size class, so
 * overwrites, deletions and rollbacks need no new memory. Nothing merges free neighbours: the memtable counts the free
 * lists in its size instead, so a flush comes before they can grow large.
 *
 * Large pairs come from malloc(), whose cost is small beside that of copying and hashing them.
 *
 * Owns: the blocks and the large pairs. */
#include "statemachine/map/pair_arena.h"

#include <stdlib.h>
#include <sys/param.h>
#include <sys/queue.h>

#include "base/poison.h"
#include "base/prefetch.h"
#include "statemachine/map/huge_pages.h"
#include "statemachine/runtime/tree.h"

enum {
    SIZE_CLASS_BYTES = 16,
    SMALL_PAIR_BYTES_MAX = 1024,

    /* Blocks grow with the arena, so that the unused rest of the last one stays small in proportion. */
    BLOCK_BYTES_MIN = 4 << 10,
    HEAP_BLOCK_BYTES_MAX = 256 << 10,
    HUGE_PAGES_AFTER_BYTES = 4 * HUGE_PAGE_BYTES,
};

/* The header of a block. */
struct pair_block {
    struct pair_block *older;
    size_t bytes;
};

/* The header of a large pair. */
struct large_pair {
    LIST_ENTRY(large_pair) link;
};

/* Takes the place of a small pair that was freed. */
struct free_pair {
    struct free_pair *next;
};

struct pair_arena {
    uint8_t *unused; /* the rest of the newest block */
    size_t unused_bytes;
    struct pair_block *newest;
    uint64_t blocks_bytes, idle_bytes;
    struct free_pair *free_lists[SMALL_PAIR_BYTES_MAX / SIZE_CLASS_BYTES + 1];
    LIST_HEAD(, large_pair) large_pairs;
};

static bool pair_arena_add_block(struct pair_arena *arena)
{
    const size_t heap_bytes = MIN(MAX(arena->blocks_bytes, BLOCK_BYTES_MIN), HEAP_BLOCK_BYTES_MAX);
    const size_t bytes = arena->blocks_bytes < HUGE_PAGES_AFTER_BYTES ? heap_bytes : HUGE_PAGE_BYTES;
    struct pair_block *block = huge_pages_allocate(bytes);
    if (block == NULL) return false;

    *block = (struct pair_block){arena->newest, bytes};
    arena->newest = block;
    arena->blocks_bytes += bytes;

    arena->unused = (uint8_t *)(block + 1);
    arena->unused_bytes = bytes - sizeof *block;
    ASAN_POISON_MEMORY_REGION(arena->unused, arena->unused_bytes);
    return true;
}

static void *pair_arena_allocate_small(struct pair_arena *arena, size_t bytes)
{
    const size_t class_bytes = roundup(bytes, (size_t)SIZE_CLASS_BYTES);
    struct free_pair **list = &arena->free_lists[class_bytes / SIZE_CLASS_BYTES];

    struct free_pair *reused = *list;
    if (reused != NULL) {
        ASAN_UNPOISON_MEMORY_REGION(reused, bytes);
        *list = reused->next;
        arena->idle_bytes -= class_bytes;

        /* After a large call, the list is long and no longer in the CPU cache. */
        __builtin_prefetch(*list, 1);
        return reused;
    }

    if (arena->unused_bytes < class_bytes && !pair_arena_add_block(arena)) return NULL;

    void *memory = arena->unused;
    arena->unused += class_bytes;
    arena->unused_bytes -= class_bytes;
    prefetch_to_write(memory);
    ASAN_UNPOISON_MEMORY_REGION(memory, bytes);
    return memory;
}

static void *pair_arena_allocate_large(struct pair_arena *arena, size_t bytes)
{
    struct large_pair *header = malloc(sizeof *header + pair_capacity(bytes));
    if (header == NULL) return NULL;

    LIST_INSERT_HEAD(&arena->large_pairs, header, link);
    return header + 1;
}

struct pair *pair_arena_allocate(struct pair_arena *arena, size_t key_bytes, size_t value_bytes)
{
    const size_t bytes = sizeof(struct pair) + key_bytes + value_bytes;
    struct pair *pair = bytes <= SMALL_PAIR_BYTES_MAX ? pair_arena_allocate_small(arena, bytes)
                                                      : pair_arena_allocate_large(arena, bytes);

    if (pair != NULL) *pair = (struct pair){(uint32_t)key_bytes, (uint32_t)value_bytes};
    return pair;
}

void pair_arena_free(struct pair_arena *arena, struct pair *pair)
{
    if (pair == NULL) return;

    if (pair_bytes(pair) > SMALL_PAIR_BYTES_MAX) {
        struct large_pair *header = (struct large_pair *)(void *)pair - 1;
        LIST_REMOVE(header, link);
        free(header);
        return;
    }

    const size_t class_bytes = roundup(pair_bytes(pair), (size_t)SIZE_CLASS_BYTES);
    struct free_pair **list = &arena->free_lists[class_bytes / SIZE_CLASS_BYTES];
    struct free_pair *freed = (void *)pair;
    freed->next = *list;
    *list = freed;
    arena->idle_bytes += class_bytes;
    ASAN_POISON_MEMORY_REGION(freed, class_bytes);
}

uint64_t pair_arena_idle_bytes(const struct pair_arena *arena)
{
    return arena->idle_bytes;
}

struct pair_arena *pair_arena_open(void)
{
    return calloc(1, sizeof(struct pair_arena));
}

void pair_arena_close(struct pair_arena *arena)
{
    if (arena == NULL) return;

    for (struct large_pair *header = LIST_FIRST(&arena->large_pairs), *next; header != NULL; header = next) {
        next = LIST_NEXT(header, link);
        free(header);
    }

    for (struct pair_block *block = arena->newest, *older; block != NULL; block = older) {
        older = block->older;
        ASAN_UNPOISON_MEMORY_REGION(block, block->bytes);
        huge_pages_free(block, block->bytes);
    }
    free(arena);
}
