/* SPDX-License-Identifier: Apache-2.0 */
/* huge_pages.h - memory for large structures with random access. On ordinary pages, nearly every access to them would
 * miss the TLB. Thread: any. */
#ifndef LOCKSTEP_STATEMACHINE_MAP_HUGE_PAGES_H
#define LOCKSTEP_STATEMACHINE_MAP_HUGE_PAGES_H

#include <stddef.h>

enum { HUGE_PAGE_BYTES = 2 << 20 };

/* Allocate zeroed memory, which counts against runner.memory. A multiple of HUGE_PAGE_BYTES gets transparent huge pages
 * if the kernel provides them, and any other size comes from the heap. NULL = out of memory. */
void *huge_pages_allocate(size_t bytes);

/* Make the kernel provide HUGE_PAGE_BYTES of unused memory now, in pages of whatever size. */
void huge_pages_touch(void *page);

/* Takes the size of the allocation. Accepts NULL. */
void huge_pages_free(void *memory, size_t bytes);

/* Return the spare memory to the system. From now on, up to bytes_max of the huge pages that are freed stay as spares,
 * which serve later allocations of the same size without a page fault. The initial limit is 0. */
void huge_pages_reset_spares(size_t bytes_max);

size_t huge_pages_spare_bytes(void);

#endif
