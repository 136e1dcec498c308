/* SPDX-License-Identifier: Apache-2.0 */
/* huge_pages.c - see huge_pages.h.
 *
 * Huge pages make fork() cheaper, because it copies fewer page table entries. Since Linux 5.8, a later write copies
 * only the ordinary page that it touches. */
#include "statemachine/map/huge_pages.h"

#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>

void *huge_pages_allocate(size_t bytes)
{
    if (bytes % HUGE_PAGE_BYTES != 0) return calloc(1, bytes);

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
    else if (memory != NULL)
        (void)munmap(memory, bytes);
}
