/* SPDX-License-Identifier: Apache-2.0 */
/* shared.h - the step counter and the restorable heap. The TypeScript engine and the SQL runtime use them.
 * Each plugin has one of each. Thread: the state machine's. */
#ifndef LOCKSTEP_EXTENSIONS_COMMON_SHARED_H
#define LOCKSTEP_EXTENSIONS_COMMON_SHARED_H

#include <stdbool.h>
#include <stddef.h>

#include "extensions/common/steps.h"

enum { HEAP_BYTES = 64 << 20 };

/* --- steps.c --- */

/* Set the function that ends a call at its step limit. It must not return. */
void steps_set_stop(void (*stop)(const char *why));

/* --- heap.c --- */

/* Discard the whole heap, and its saved copy.
 * stop  ends the call when the heap is full, and must not return */
void heap_reset(void (*stop)(const char *why));

/* Like malloc(), calloc(), realloc(), free() and malloc_usable_size(). New memory is zeroed, and costs steps. The first
 * argument exists for QuickJS, which also checks that a product does not overflow. */
void *heap_allocate(void *unused, size_t bytes);
void *heap_allocate_array(void *unused, size_t count, size_t bytes);
void *heap_resize(void *unused, void *old, size_t bytes);
void heap_free(void *unused, void *content);
size_t heap_usable_bytes(const void *content);

size_t heap_used_bytes(void);

/* Keep the current heap as the one with which every call begins. Returns false if the process lacks memory. */
bool heap_save(void);

/* Undo all changes to the heap since heap_save(). */
void heap_restore(void);

#endif
