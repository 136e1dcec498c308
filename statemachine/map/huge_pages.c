/* SPDX-License-Identifier: Apache-2.0 */
/* huge_pages.c - see huge_pages.h.
 *
 * Huge pages make fork() cheaper, because it copies fewer page table entries. Since Linux 5.8, a later write copies
 * only the ordinary page that it touches.
 *
 * Owns: the spares, which all maps of the process share. */
#include "statemachine/map/huge_pages.h"

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/poison.h"

/* The start of a freed allocation that is kept for reuse. The rest is zero. */
struct huge_spare {
    struct huge_spare *next;
    size_t bytes;
};

static struct {
    pthread_mutex_t lock; /* never held during a system call */
    struct huge_spare *first;
    size_t bytes, bytes_max;
} huge_spares = {.lock = PTHREAD_MUTEX_INITIALIZER};

static void huge_spares_lock(void)
{
    pthread_mutex_lock(&huge_spares.lock);
}

static void huge_spares_unlock(void)
{
    pthread_mutex_unlock(&huge_spares.lock);
}

/* A rehearsal allocates in a fork, which lacks the thread that may have held the lock. */
__attribute__((constructor)) static void huge_spares_prepare_forks(void)
{
    (void)pthread_atfork(huge_spares_lock, huge_spares_unlock, huge_spares_unlock);
}

/* NULL = no spare has this size. */
static void *huge_spare_take(size_t bytes)
{
    huge_spares_lock();
    struct huge_spare **link = &huge_spares.first;
    while (*link != NULL && (*link)->bytes != bytes) link = &(*link)->next;

    struct huge_spare *spare = *link;
    if (spare != NULL) {
        *link = spare->next;
        huge_spares.bytes -= bytes;
    }
    huge_spares_unlock();
    if (spare == NULL) return NULL;

    ASAN_UNPOISON_MEMORY_REGION(spare, bytes);
    return memset(spare, 0, sizeof *spare);
}

/* false = the spares would exceed their limit. */
static bool huge_spare_add(struct huge_spare *spare, size_t bytes)
{
    huge_spares_lock();
    const bool fits = huge_spares.bytes + bytes <= huge_spares.bytes_max;
    if (fits) huge_spares.bytes += bytes;
    huge_spares_unlock();
    if (!fits) return false;

    memset(spare, 0, bytes);
    ASAN_POISON_MEMORY_REGION(spare + 1, bytes - sizeof *spare);

    huge_spares_lock();
    *spare = (struct huge_spare){huge_spares.first, bytes};
    huge_spares.first = spare;
    huge_spares_unlock();
    return true;
}

size_t huge_pages_spare_bytes(void)
{
    huge_spares_lock();
    const size_t bytes = huge_spares.bytes;
    huge_spares_unlock();
    return bytes;
}

void huge_pages_reset_spares(size_t bytes_max)
{
    huge_spares_lock();
    struct huge_spare *spare = huge_spares.first;
    for (const struct huge_spare *each = spare; each != NULL; each = each->next) huge_spares.bytes -= each->bytes;
    huge_spares.first = NULL;
    huge_spares.bytes_max = bytes_max;
    huge_spares_unlock();

    for (struct huge_spare *next; spare != NULL; spare = next) {
        next = spare->next;
        ASAN_UNPOISON_MEMORY_REGION(spare, spare->bytes);
        (void)munmap(spare, spare->bytes);
    }
}

void *huge_pages_allocate(size_t bytes)
{
    if (bytes % HUGE_PAGE_BYTES != 0) return calloc(1, bytes);

    void *spare = huge_spare_take(bytes);
    if (spare != NULL) return spare;

    /* A huge page must be aligned, so map more than is needed. */
    uint8_t *mapping = mmap(NULL, bytes + HUGE_PAGE_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (mapping == MAP_FAILED) return NULL;

    /* Keep the highest aligned part. It usually adjoins the previous allocation, and the kernel then merges the two
     * mappings, whose number is limited. */
    const size_t after_bytes = (uintptr_t)mapping % HUGE_PAGE_BYTES;
    const size_t before_bytes = HUGE_PAGE_BYTES - after_bytes;
    uint8_t *memory = mapping + before_bytes;
    (void)munmap(mapping, before_bytes);
    if (after_bytes > 0) (void)munmap(memory + bytes, after_bytes);

    (void)madvise(memory, bytes, MADV_HUGEPAGE);
    return memory;
}

void huge_pages_touch(void *page)
{
    enum { SMALLEST_PAGE_BYTES = 4096 };
    volatile uint8_t *bytes = page;

    for (size_t at = 0; at < HUGE_PAGE_BYTES; at += SMALLEST_PAGE_BYTES) bytes[at] = 0;
}

void huge_pages_free(void *memory, size_t bytes)
{
    if (bytes % HUGE_PAGE_BYTES != 0)
        free(memory);
    else if (memory != NULL && !huge_spare_add(memory, bytes))
        (void)munmap(memory, bytes);
}
