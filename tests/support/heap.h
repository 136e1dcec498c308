/* SPDX-License-Identifier: Apache-2.0 */
/* heap.h - counts the memory that a test program allocates, and lets an allocation fail. dep_heap wraps malloc() and its kin at
 * the link, so the allocations within shared libraries are not seen. Each thread has its own variables. */
#ifndef LOCKSTEP_TESTS_SUPPORT_HEAP_H
#define LOCKSTEP_TESTS_SUPPORT_HEAP_H

#include <stdint.h>

/* Bytes allocated minus bytes freed. Only the difference between two readings has a meaning. */
extern _Thread_local int64_t heap_bytes;
/* Each allocation counts this down, and the allocation that reaches 0 fails. 0 = none will fail. */
extern _Thread_local unsigned heap_countdown;

#endif
