/* SPDX-License-Identifier: Apache-2.0 */
/* pool.h - memory for client connections: size-class free lists, a global limit, and a budget per connection.
 * Thread: the owner's (the loop, or the caller of the client library). Owns: all allocated blocks.
 *
 * The pool never takes more than bytes_max from the heap. Allocation fails beyond that limit or beyond a
 * connection's budget, so neither one hostile connection nor many can exhaust memory.
 *
 * nghttp2 allocates a dozen small blocks per request. Blocks up to POOL_BLOCK_BYTES_MAX are therefore recycled
 * through free lists, and steady traffic never calls malloc(). pool_age() and pool_release() return unused blocks to
 * the heap. */
#ifndef LOCKSTEP_BASE_POOL_H
#define LOCKSTEP_BASE_POOL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { POOL_YOUNG, POOL_OLD, POOL_STALE, POOL_AGES };
enum { POOL_CLASSES = 11, POOL_BLOCK_BYTES_MIN = 64, POOL_BLOCK_BYTES_MAX = 65536 };

struct pool_block;

struct pool {
    size_t bytes_max;
    size_t reserved_bytes; /* of bytes_max, which blocks above POOL_BLOCK_BYTES_MAX must leave free; set by the owner */
    size_t bytes;          /* taken from the heap, including the free lists */
    size_t peak_bytes;     /* the most `bytes` since pool_age() */
    /* Blocks that were given back since pool_age(), before that, and before the previous pool_age(). */
    struct pool_block *free[POOL_AGES][POOL_CLASSES];
    struct pool *whole; /* not NULL: this pool is a part of that pool, and only counts the blocks in use */
};

/* The memory that a connection may take from a pool. */
struct pool_budget {
    struct pool *pool;
    size_t bytes_max;
    size_t bytes;
};

void pool_open(struct pool *pool, size_t bytes_max);

/* Open a pool that takes up to bytes_max from another pool: a common limit for several budgets. */
void pool_open_part(struct pool *part, struct pool *whole, size_t bytes_max);

/* Count a budget and its blocks for another part of the same pool, even beyond that part's limit. */
void pool_budget_move(struct pool_budget *budget, struct pool *part);

/* All blocks must have been given back. */
void pool_close(struct pool *pool);

/* Mark the free blocks that nobody has taken since the previous call as stale. O(1).
 * Source: the victim cache of Go's sync.Pool. */
void pool_age(struct pool *pool);

/* Free stale blocks, stopping once bytes_max have been released. */
void pool_release(struct pool *pool, size_t bytes_max);

/* Give free blocks back to the heap, the oldest first, until the pool has at most `bytes` or no free block is left. */
void pool_make_space(struct pool *pool, size_t bytes);

/* Returns NULL if the budget, the pool or the host has no memory. The memory is 16-byte aligned and not cleared. */
void *pool_take(struct pool_budget *budget, size_t bytes);

/* Accepts NULL. */
void pool_give(struct pool_budget *budget, void *block);

/* Like realloc(): if the result is NULL, the old block is unchanged. */
void *pool_resize(struct pool_budget *budget, void *block, size_t bytes);

#endif
