/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/heap.h"

#include <errno.h>
#include <malloc.h>
#include <stdbool.h>

void *__real_malloc(size_t bytes), *__real_calloc(size_t count, size_t bytes), *__real_realloc(void *old, size_t bytes);
void *__wrap_malloc(size_t bytes), *__wrap_calloc(size_t count, size_t bytes), *__wrap_realloc(void *old, size_t bytes);
void __real_free(void *memory), __wrap_free(void *memory);

_Thread_local int64_t heap_bytes;
_Thread_local unsigned heap_countdown;

static bool heap_fails(void)
{
    if (heap_countdown == 0 || --heap_countdown > 0) return false;

    errno = ENOMEM;
    return true;
}

static int64_t heap_size(void *memory)
{
    return memory != NULL ? (int64_t)malloc_usable_size(memory) : 0;
}

static void *heap_count(void *memory)
{
    heap_bytes += heap_size(memory);
    return memory;
}

void *__wrap_malloc(size_t bytes)
{
    return heap_fails() ? NULL : heap_count(__real_malloc(bytes));
}

void *__wrap_calloc(size_t count, size_t bytes)
{
    return heap_fails() ? NULL : heap_count(__real_calloc(count, bytes));
}

void *__wrap_realloc(void *old, size_t bytes)
{
    if (heap_fails()) return NULL;
    heap_bytes -= heap_size(old);
    return heap_count(__real_realloc(old, bytes));
}

void __wrap_free(void *memory)
{
    heap_bytes -= heap_size(memory);
    __real_free(memory);
}
