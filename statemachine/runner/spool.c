/* SPDX-License-Identifier: Apache-2.0 */
/* spool.c - see spool.h. */
#include "statemachine/runner/spool.h"

#include <string.h>
#include <sys/mman.h>

struct spool_chunk {
    struct spool_chunk *next;
    size_t count;
    uint8_t bytes[SPOOL_CHUNK_BYTES];
};

/* RLIMIT_DATA does not count shared memory, so a spool takes nothing from the memory that the machine may allocate. */
static bool spool_grow(struct spool *spool)
{
    struct spool_chunk *chunk = mmap(NULL, sizeof *chunk, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (chunk == MAP_FAILED) return false;
    *(spool->last != NULL ? &spool->last->next : &spool->first) = chunk;
    spool->last = chunk;
    return true;
}

bool spool_add(struct spool *spool, const void *bytes, size_t count)
{
    for (const uint8_t *from = bytes; count > 0;) {
        if ((spool->last == NULL || spool->last->count == SPOOL_CHUNK_BYTES) && !spool_grow(spool)) return false;
        struct spool_chunk *chunk = spool->last;
        size_t capacity = SPOOL_CHUNK_BYTES - chunk->count, now = count < capacity ? count : capacity;
        memcpy(chunk->bytes + chunk->count, from, now);
        chunk->count += now;
        from += now;
        count -= now;
    }
    return true;
}

void spool_drain(struct spool *spool, struct lockstep_writer *to)
{
    for (struct spool_chunk *chunk; (chunk = spool->first) != NULL; (void)munmap(chunk, sizeof *chunk)) {
        if (to != NULL) (void)to->write(to, chunk->bytes, chunk->count);
        spool->first = chunk->next;
    }
    spool->last = NULL;
}
