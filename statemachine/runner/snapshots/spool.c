/* SPDX-License-Identifier: Apache-2.0 */
/* spool.c - see spool.h. */
#include "statemachine/runner/snapshots/spool.h"

#include <pthread.h>
#include <string.h>
#include <sys/mman.h>

struct spool_chunk {
    struct spool_chunk *next;
    size_t count;
    uint8_t bytes[SPOOL_CHUNK_BYTES];
};

/* The chunks of all spools in this process. The lock makes a mapping and its count change together. */
static pthread_mutex_t chunks_lock = PTHREAD_MUTEX_INITIALIZER;
static unsigned chunk_count;

unsigned spools_hold(void)
{
    pthread_mutex_lock(&chunks_lock);
    return chunk_count;
}

void spools_release(void)
{
    pthread_mutex_unlock(&chunks_lock);
}

/* RLIMIT_DATA does not count shared memory, so a spool takes nothing from the memory that the state machine may
 * allocate. */
static bool spool_grow(struct spool *spool)
{
    pthread_mutex_lock(&chunks_lock);
    struct spool_chunk *chunk = mmap(NULL, sizeof *chunk, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    chunk_count += chunk != MAP_FAILED;
    pthread_mutex_unlock(&chunks_lock);
    if (chunk == MAP_FAILED) return false;

    /* A reader must neither write into a snapshot, nor keep its memory (H9). */
    (void)madvise(chunk, sizeof *chunk, MADV_DONTFORK);

    if (spool->last != NULL)
        spool->last->next = chunk;
    else
        spool->first = chunk;
    spool->last = chunk;
    return true;
}

bool spool_add(struct spool *spool, const void *bytes, size_t count)
{
    for (const uint8_t *from = bytes; count > 0;) {
        bool is_full = spool->last == NULL || spool->last->count == SPOOL_CHUNK_BYTES;
        if (is_full && !spool_grow(spool)) return false;

        struct spool_chunk *chunk = spool->last;
        size_t capacity = SPOOL_CHUNK_BYTES - chunk->count;
        size_t copied = count < capacity ? count : capacity;
        memcpy(chunk->bytes + chunk->count, from, copied);
        chunk->count += copied;
        from += copied;
        count -= copied;
    }
    return true;
}

void spool_drain(struct spool *spool, struct lockstep_writer *to)
{
    while (spool->first != NULL) {
        struct spool_chunk *chunk = spool->first;
        if (to != NULL) (void)to->write(to, chunk->bytes, chunk->count);

        spool->first = chunk->next;
        pthread_mutex_lock(&chunks_lock);
        chunk_count -= munmap(chunk, sizeof *chunk) == 0;
        pthread_mutex_unlock(&chunks_lock);
    }
    spool->last = NULL;
}
