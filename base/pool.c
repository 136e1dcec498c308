/* SPDX-License-Identifier: Apache-2.0 */
/* pool.c - an allocator with size classes and nested limits.
 *
 * Each allocation, called a block, is charged at up to three levels: to a budget, which typically belongs to one
 * connection; to a part, which is a shared limit for several budgets, such as those of one client; and to the whole
 * pool. Only the whole pool owns memory. A block begins with a 16-byte header that holds its size, so freeing needs
 * no search.
 *
 * Freed blocks are cached in three generations: young, old and stale. pool_age() shifts the generations, and
 * allocation prefers the youngest block. Blocks that the current load does not need thus become stale, and
 * pool_release() frees them. */
#include "base/pool.h"

#include <stdlib.h>
#include <string.h>

#include "base/assert.h"

/* With AddressSanitizer all blocks go back to the heap, so that a use after pool_give() is found. */
#ifndef __has_feature
#define __has_feature(name) 0
#endif
#if defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
static const bool keeps_blocks = false;
#else
static const bool keeps_blocks = true;
#endif

struct pool_block {
    size_t bytes; /* including these 16 bytes */
    union {
        struct pool_block *next;   /* while on a free list */
        struct pool_budget *owner; /* while handed out */
    } as;
};
_Static_assert(sizeof(struct pool_block) == 16, "keeps the memory after the head 16-byte aligned");

/* The free list for this size. List k holds blocks of 64 << k bytes, including the 16 bytes of struct pool_block. */
static size_t pool_class(size_t bytes)
{
    size_t units = (bytes - 1) / POOL_BLOCK_BYTES_MIN;
    return units == 0 ? 0 : 64 - (size_t)__builtin_clzll(units);
}

_Static_assert(((size_t)POOL_BLOCK_BYTES_MIN << (POOL_CLASSES - 1)) == POOL_BLOCK_BYTES_MAX,
               "the last free list must hold the largest blocks");

void pool_open(struct pool *pool, size_t bytes_max)
{
    *pool = (struct pool){.bytes_max = bytes_max};
}

void pool_open_part(struct pool *part, struct pool *whole, size_t bytes_max)
{
    lk_assert(whole->whole == NULL);
    *part = (struct pool){.bytes_max = bytes_max, .whole = whole};
}

void pool_budget_move(struct pool_budget *budget, struct pool *part)
{
    if (budget->pool->whole != NULL) budget->pool->bytes -= budget->bytes;
    budget->pool = part;
    part->bytes += budget->bytes;
}

static void pool_block_free(struct pool *pool, struct pool_block *block)
{
    lk_assert(pool->bytes >= block->bytes);
    pool->bytes -= block->bytes;
    free(block);
}

/* Free blocks of this age, the largest first, until the pool has at most `bytes` or these lists are empty. */
static void pool_shrink(struct pool *pool, size_t age, size_t bytes)
{
    for (size_t i = POOL_CLASSES; i-- > 0;) {
        while (pool->free[age][i] != NULL && pool->bytes > bytes) {
            struct pool_block *block = pool->free[age][i];
            pool->free[age][i] = block->as.next;
            pool_block_free(pool, block);
        }
    }
}

void pool_make_space(struct pool *pool, size_t bytes)
{
    for (size_t age = POOL_AGES; age-- > 0;) pool_shrink(pool, age, bytes);
}

void pool_age(struct pool *pool)
{
    pool->peak_bytes = pool->bytes;
    for (size_t i = 0; i < POOL_CLASSES; i++) {
        if (pool->free[POOL_STALE][i] != NULL) continue; /* pool_release() has not finished */
        pool->free[POOL_STALE][i] = pool->free[POOL_OLD][i];
        pool->free[POOL_OLD][i] = pool->free[POOL_YOUNG][i];
        pool->free[POOL_YOUNG][i] = NULL;
    }
}

void pool_release(struct pool *pool, size_t bytes_max)
{
    pool_shrink(pool, POOL_STALE, pool->bytes > bytes_max ? pool->bytes - bytes_max : 0);
}

void pool_close(struct pool *pool)
{
    pool_make_space(pool, 0);
    lk_assert(pool->bytes == 0);
}

/* The youngest free block of this class, or NULL. */
static struct pool_block *pool_reuse(struct pool *pool, size_t class)
{
    for (size_t age = 0; age < POOL_AGES; age++) {
        struct pool_block *block = pool->free[age][class];
        if (block == NULL) continue;
        pool->free[age][class] = block->as.next;

        /* With many calls in flight, a free block has left the cache by the time that it is taken. */
        __builtin_prefetch(block->as.next, 1);
        return block;
    }
    return NULL;
}

void *pool_take(struct pool_budget *budget, size_t bytes)
{
    struct pool *part = budget->pool;
    struct pool *pool = part->whole != NULL ? part->whole : part;
    if (bytes > budget->bytes_max) return NULL; /* so that the sums below cannot overflow */

    /* Round up to a size class, and charge the real size. POOL_CLASSES marks a large block, which is not recycled. */
    size_t total = bytes + sizeof(struct pool_block);
    size_t class = POOL_CLASSES;
    if (total <= POOL_BLOCK_BYTES_MAX) {
        class = pool_class(total);
        total = (size_t)POOL_BLOCK_BYTES_MIN << class;
    }
    if (total > budget->bytes_max - budget->bytes) return NULL;
    if (part != pool && part->bytes + total > part->bytes_max) return NULL;

    struct pool_block *block = class < POOL_CLASSES ? pool_reuse(pool, class) : NULL;
    if (block == NULL) {
        /* Large blocks must leave the reserve to small ones. At the limit, free cached blocks of other sizes first. */
        const size_t needed = class < POOL_CLASSES ? total : total + pool->reserved_bytes;
        if (needed > pool->bytes_max) return NULL;
        if (needed > pool->bytes_max - pool->bytes) pool_make_space(pool, pool->bytes_max - needed);
        if (needed > pool->bytes_max - pool->bytes) return NULL;

        block = malloc(total);
        if (block == NULL) return NULL;
        pool->bytes += total;
        if (pool->bytes > pool->peak_bytes) pool->peak_bytes = pool->bytes;
        block->bytes = total;
    }

    block->as.owner = budget;
    budget->bytes += total;
    if (part != pool) part->bytes += total;
    return block + 1;
}

void pool_give(struct pool_budget *budget, void *bytes)
{
    if (bytes == NULL) return;

    struct pool *part = budget->pool;
    struct pool *pool = part->whole != NULL ? part->whole : part;
    struct pool_block *block = (struct pool_block *)bytes - 1;
    lk_assert(block->as.owner == budget);
    lk_assert(budget->bytes >= block->bytes);

    budget->bytes -= block->bytes;
    if (part != pool) part->bytes -= block->bytes;
    if (!keeps_blocks || block->bytes > POOL_BLOCK_BYTES_MAX) {
        pool_block_free(pool, block);
        return;
    }

    size_t class = pool_class(block->bytes);
    block->as.next = pool->free[POOL_YOUNG][class];
    pool->free[POOL_YOUNG][class] = block;
}

void *pool_resize(struct pool_budget *budget, void *bytes, size_t count)
{
    if (bytes == NULL) return pool_take(budget, count);

    /* Rounding up to a size class may have left enough space in the block. */
    size_t held = ((struct pool_block *)bytes - 1)->bytes - sizeof(struct pool_block);
    if (count <= held) return bytes;

    void *larger = pool_take(budget, count);
    if (larger == NULL) return NULL;
    memcpy(larger, bytes, held);
    pool_give(budget, bytes);
    return larger;
}
