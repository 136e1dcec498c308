/* SPDX-License-Identifier: Apache-2.0 */
/* prefetch.h - hints for code that goes through a queue one small record at a time, with other work in between. The
 * CPU does not recognise such a stream, so without a hint each record is a cache miss. A hint never faults, even
 * beyond the end of the queue. Thread: any. */
#ifndef LOCKSTEP_BASE_PREFETCH_H
#define LOCKSTEP_BASE_PREFETCH_H

#include <stdint.h>

enum { CACHE_LINE_BYTES = 64, PREFETCH_AHEAD_BYTES = 16 * CACHE_LINE_BYTES };

/* The records after this one will be read soon. */
__attribute__((always_inline)) static inline void prefetch_to_read(const void *record)
{
    __builtin_prefetch((const void *)((uintptr_t)record + PREFETCH_AHEAD_BYTES));
    __builtin_prefetch((const void *)((uintptr_t)record + PREFETCH_AHEAD_BYTES + CACHE_LINE_BYTES));
}

/* The memory after this record will be written soon. */
__attribute__((always_inline)) static inline void prefetch_to_write(const void *record)
{
    __builtin_prefetch((const void *)((uintptr_t)record + PREFETCH_AHEAD_BYTES), 1);
    __builtin_prefetch((const void *)((uintptr_t)record + PREFETCH_AHEAD_BYTES + CACHE_LINE_BYTES), 1);
}

#endif
