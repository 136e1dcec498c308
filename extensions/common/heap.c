/* SPDX-License-Identifier: Apache-2.0 */
/* heap.c - all memory of QuickJS or SQLite, in one array that is restored after each call (TS1).
 *
 * The allocator's own state is in the array too, so the same call always gets the same chunks, and runs out of
 * memory at the same step.
 *
 * A call writes to few of the saved pages, and the next call mostly to the same ones. The pages are therefore
 * read-only until their first write in a round of calls, and only written pages are copied back. Code that a call
 * does not use costs nothing. */
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "extensions/common/shared.h"

enum {
    KEPT_BYTES = 4 << 20,         /* of a call's pages; the others go back to the system */
    SMALL_HEAP_BYTES = 128 << 10, /* copying all of such a heap is cheaper than watching its pages */
    PAGE_BYTES_MIN = 4 << 10,
    PAGE_BYTES_MAX = 64 << 10,
    CALLS_OF_A_ROUND = 1024,
    SIZE_CLASSES = 96
};

struct chunk {
    uint32_t bytes, size_class;
    struct chunk *next_free; /* or the first bytes of the content */
};
enum { CHUNK_HEAD_BYTES = offsetof(struct chunk, next_free) };

static _Alignas(PAGE_BYTES_MAX) union {
    struct {
        size_t used_bytes, peak_bytes;
        struct chunk *free[SIZE_CLASSES];
    } head;
    char bytes[HEAP_BYTES];
} heap;

static struct {
    char *bytes;
    size_t used_bytes;
    size_t page_bytes, page_count; /* of the watched pages */
    bool is_written[HEAP_BYTES / PAGE_BYTES_MIN];
    uint64_t call_count;
    bool has_handler;
    struct sigaction previous;
} saved;

static void (*stop_when_full)(const char *why);

static struct chunk *heap_chunk_of(const void *content)
{
    return (struct chunk *)((uintptr_t)content - CHUNK_HEAD_BYTES);
}

size_t heap_usable_bytes(const void *content)
{
    return content != NULL ? heap_chunk_of(content)->bytes : 0;
}

/* Sizes are multiples of 8 up to 64, and then each doubling has four sizes. */
static struct chunk heap_round_up(size_t bytes)
{
    const uint32_t last = bytes > 0 ? (uint32_t)MIN(bytes, HEAP_BYTES) - 1 : 0;

    /* Keep the three most significant bits: the leading 1, and two bits that select among the four sizes. */
    const uint32_t shift = last < 64 ? 3 : 29 - (uint32_t)__builtin_clz(last);
    return (struct chunk){.bytes = ((last >> shift) + 1) << shift, .size_class = 4 * (shift - 3) + (last >> shift)};
}

/* Use more of the heap's end. Running out of memory stops the call, so a script cannot catch the failure. */
static void *heap_extend(size_t bytes)
{
    if (bytes > HEAP_BYTES - heap.head.used_bytes) stop_when_full("the call needs more than 64 MiB of memory");

    void *start = heap.bytes + heap.head.used_bytes;
    heap.head.used_bytes += bytes;
    heap.head.peak_bytes = MAX(heap.head.peak_bytes, heap.head.used_bytes);
    return start;
}

/* An uninitialised read must not see the bytes of an earlier call. */
static void *heap_clear(void *start, size_t bytes)
{
    engine_charge(bytes / BYTES_PER_STEP);
    return memset(start, 0, bytes);
}

static bool heap_is_last(const void *content)
{
    return (const char *)content + heap_usable_bytes(content) == heap.bytes + heap.head.used_bytes;
}

/* Take a chunk from the free list of its size class, or from the unused end of the heap. Never returns NULL. */
void *heap_allocate(void *unused, size_t bytes)
{
    const struct chunk wanted = heap_round_up(bytes);
    struct chunk *chunk = heap.head.free[wanted.size_class];
    (void)unused;

    if (chunk == NULL) {
        chunk = heap_extend(CHUNK_HEAD_BYTES + wanted.bytes);
        *chunk = wanted;
    }

    heap.head.free[wanted.size_class] = chunk->next_free;
    return heap_clear((char *)chunk + CHUNK_HEAD_BYTES, chunk->bytes);
}

void *heap_allocate_array(void *unused, size_t count, size_t bytes)
{
    return heap_allocate(unused, count * bytes);
}

void heap_free(void *unused, void *content)
{
    (void)unused;
    if (content == NULL) return;

    struct chunk *chunk = heap_chunk_of(content);
    if (heap_is_last(content)) {
        heap.head.used_bytes -= CHUNK_HEAD_BYTES + chunk->bytes;
        return;
    }

    chunk->next_free = heap.head.free[chunk->size_class];
    heap.head.free[chunk->size_class] = chunk;
}

void *heap_resize(void *unused, void *old, size_t bytes)
{
    if (bytes > 0 && bytes <= heap_usable_bytes(old)) return old;

    /* Grow in place if possible. Otherwise a large buffer, such as the stack of a regular expression, would leave a
     * chunk of each smaller size behind. */
    const struct chunk wanted = heap_round_up(bytes);
    if (bytes > 0 && old != NULL && heap_is_last(old) && heap.head.free[wanted.size_class] == NULL) {
        const size_t more_bytes = wanted.bytes - heap_usable_bytes(old);
        (void)heap_clear(heap_extend(more_bytes), more_bytes);
        memcpy(heap_chunk_of(old), &wanted, CHUNK_HEAD_BYTES);
        return old;
    }

    void *content = bytes > 0 ? heap_allocate(unused, bytes) : NULL;
    if (content != NULL && old != NULL) memcpy(content, old, heap_usable_bytes(old));
    heap_free(unused, old);
    return content;
}

/* Return the pages after the first `kept_bytes` to the system. */
static void heap_trim(size_t kept_bytes)
{
    if (heap.head.peak_bytes > kept_bytes)
        (void)madvise(heap.bytes + kept_bytes, heap.head.peak_bytes - kept_bytes, MADV_DONTNEED);
}

void heap_reset(void (*stop)(const char *why))
{
    stop_when_full = stop;

    if (saved.page_count > 0) (void)mprotect(heap.bytes, saved.used_bytes, PROT_READ | PROT_WRITE);
    free(saved.bytes);
    saved.bytes = NULL;
    saved.page_count = 0;
    saved.call_count = 0;

    heap_trim(SMALL_HEAP_BYTES);
    memset(&heap.head, 0, sizeof heap.head);
    heap.head.used_bytes = sizeof heap.head;
}

size_t heap_used_bytes(void)
{
    return heap.head.used_bytes;
}

/* --- restoring the heap --- */

/* The SIGSEGV handler: record the first write to a saved page, and let the write proceed. */
static void heap_on_write(int number, siginfo_t *about, void *context)
{
    const size_t page = ((uintptr_t)about->si_addr - (uintptr_t)heap.bytes) / saved.page_bytes;
    if (page < saved.page_count) {
        saved.is_written[page] = true;
        if (mprotect(heap.bytes + page * saved.page_bytes, saved.page_bytes, PROT_READ | PROT_WRITE) == 0) return;
    }

    /* A real crash goes to the previous handler. */
    if ((saved.previous.sa_flags & SA_SIGINFO) != 0)
        saved.previous.sa_sigaction(number, about, context);
    else
        (void)sigaction(number, &saved.previous, NULL); /* the instruction fails again */
}

/* Start a round. The process installs its crash handler after loading the plugin, so our handler is installed only
 * after the first call. */
static void heap_watch_writes(void)
{
    const struct sigaction action = {.sa_sigaction = heap_on_write, .sa_flags = SA_SIGINFO | SA_ONSTACK};
    if (!saved.has_handler) (void)sigaction(SIGSEGV, &action, &saved.previous);
    saved.has_handler = true;

    /* If the pages cannot be protected, treat all of them as written. */
    const bool is_protected = mprotect(heap.bytes, saved.page_count * saved.page_bytes, PROT_READ) == 0;
    memset(saved.is_written, !is_protected, saved.page_count);
}

bool heap_save(void)
{
    /* Drop the free lists. Their chunks are spread over all pages, so reusing them would dirty many pages. */
    memset(heap.head.free, 0, sizeof heap.head.free);

    const bool is_watched = heap.head.used_bytes > SMALL_HEAP_BYTES;
    if (is_watched) heap.head.used_bytes = roundup(heap.head.used_bytes, (size_t)PAGE_BYTES_MAX);
    heap.head.peak_bytes = heap.head.used_bytes;

    saved.used_bytes = heap.head.used_bytes;
    saved.page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    saved.page_count = is_watched ? saved.used_bytes / saved.page_bytes : 0;
    memset(saved.is_written, true, saved.page_count);

    saved.bytes = malloc(heap.head.used_bytes);
    if (saved.bytes != NULL) memcpy(saved.bytes, heap.bytes, heap.head.used_bytes);
    return saved.bytes != NULL;
}

void heap_restore(void)
{
    heap_trim(saved.page_count * saved.page_bytes + KEPT_BYTES);
    if (saved.page_count == 0) {
        memcpy(heap.bytes, saved.bytes, saved.used_bytes);
        return;
    }

    for (size_t page = 0, at = 0; page < saved.page_count; page++, at += saved.page_bytes)
        if (saved.is_written[page]) memcpy(heap.bytes + at, saved.bytes + at, saved.page_bytes);

    /* Protect all pages again from time to time, so that a rarely written page is not copied forever. */
    if (saved.call_count % CALLS_OF_A_ROUND == 0) heap_watch_writes();
    saved.call_count++;
}
