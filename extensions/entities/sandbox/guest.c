/* SPDX-License-Identifier: Apache-2.0 */
/* guest.c - lockstep's part of the guest, compiled to WebAssembly with the author's sources. This file replaces those
 * functions of the C and C++ libraries that keep static variables, print, or would be slow. bridge.c has the imported
 * functions. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/entity.h"

static_assert(sizeof(struct lockstep_turn) == 88 && sizeof(struct lockstep_rule) == 40 &&
                  sizeof(struct lockstep_behaviour) == 56 && sizeof(struct lockstep_entities) == 16 &&
                  sizeof(struct lockstep_turn_calls) == 56 && sizeof(struct lockstep_layout) == 1480 &&
                  sizeof(struct lockstep_view) == 32 && sizeof(struct lockstep_entity) == 224,
              "bridge.c and lockstep.rs repeat these structs");

/* clang-format off */
#define IMPORT(name) __attribute__((import_module("lockstep"), import_name(#name)))
#define CALLS(X)     X(tell) X(job) X(answer) X(explain) X(become) X(timer_at) X(end) X(decide) \
                     X(defer) X(answer_deferred) X(refuse_deferred) X(log_line)
#define DECLARE(name) IMPORT(name) __typeof__(*(struct lockstep_turn_calls){0}.name) lockstep_host_##name;
#define MEMBER(name) .name = lockstep_host_##name,

CALLS(DECLARE)
IMPORT(find) __typeof__(*(struct lockstep_view_calls){0}.find) lockstep_host_find;
IMPORT(next) __typeof__(*(struct lockstep_view_calls){0}.next) lockstep_host_next;
IMPORT(allocate) void *lockstep_host_allocate(uint64_t bytes);
IMPORT(fault) _Noreturn void lockstep_host_fault(const char *why);

const struct lockstep_turn_calls lockstep_guest_calls = {.size = sizeof lockstep_guest_calls, CALLS(MEMBER)};
/* clang-format on */

/* The host can call only exported functions, so it reaches a handler through this one. */
int lockstep_guest_turn(lockstep_handler *handler, struct lockstep_turn *turn, void *record, const void *message)
{
    return handler(turn, record, message);
}

int lockstep_guest_invariant(const struct lockstep_behaviour *behaviour, bool is_quiet, bool is_partial, char *reason,
                             uint64_t time_ns)
{
    static const struct lockstep_view_calls calls = {
        .size = sizeof calls, .find = lockstep_host_find, .next = lockstep_host_next};
    struct lockstep_view view = {sizeof view, is_quiet, is_partial, &calls, behaviour, reason, time_ns};
    return behaviour->invariant(&view);
}

/* --- copies: in this file each is a single instruction, with a single check --- */

void *memmove(void *to, const void *from, size_t bytes)
{
    return __builtin_memmove(to, from, bytes);
}

void *memcpy(void *to, const void *from, size_t bytes)
{
    return __builtin_memmove(to, from, bytes);
}

void *memset(void *to, int value, size_t bytes)
{
    return __builtin_memset(to, value, bytes);
}

/* --- the heap: new memory is zero, and all memory is freed at the end of the turn --- */

enum { ALIGNMENT = 16 };

/* A block's size lies before the block, for realloc(). */
static inline __attribute__((always_inline)) void *guest_allocate(size_t alignment, uint64_t bytes)
{
    if (alignment < ALIGNMENT) alignment = ALIGNMENT;

    /* Skip 1 to `alignment` bytes to align the block. The host aligns to 16, so the gap always has space for the
     * size. */
    char *place = lockstep_host_allocate(alignment + bytes);
    size_t *block = (size_t *)(place + alignment - (uintptr_t)place % alignment);
    block[-1] = (size_t)bytes;
    return block;
}

void *malloc(size_t bytes)
{
    return guest_allocate(ALIGNMENT, bytes);
}

void *calloc(size_t count, size_t bytes)
{
    return guest_allocate(ALIGNMENT, (uint64_t)count * bytes);
}

void *aligned_alloc(size_t alignment, size_t bytes)
{
    return guest_allocate(alignment, bytes);
}

int posix_memalign(void **ret, size_t alignment, size_t bytes)
{
    *ret = guest_allocate(alignment, bytes);
    return 0;
}

void *realloc(void *old, size_t bytes)
{
    if (old == NULL) return malloc(bytes);

    size_t old_bytes = ((size_t *)old)[-1];
    return bytes <= old_bytes ? old : memcpy(malloc(bytes), old, old_bytes);
}

void free(void *block)
{
}

/* The C library's own names for these functions. */
void *__libc_malloc(size_t bytes) __attribute__((alias("malloc")));
void *__libc_calloc(size_t count, size_t bytes) __attribute__((alias("calloc")));
void __libc_free(void *block) __attribute__((alias("free")));

/* --- faults --- */

void __assert_fail(const char *condition, const char *file, int line, const char *function)
{
    char why[160] = "a failed assertion: ";
    lockstep_host_fault(strncat(why, condition, sizeof why - strlen(why) - 1));
}

/* The C++ library calls this function, for example from std::terminate(). */
__attribute__((weak)) void abort_message(const char *format, ...)
{
    lockstep_host_fault(format);
}

/* std::__libcpp_verbose_abort(), which a newer C++ library calls in place of throwing. The library's own version
 * prints. */
__attribute__((weak)) void _ZNSt3__222__libcpp_verbose_abortEPKcz(const char *format, ...)
{
    abort();
}

/* The checks that build.sh asks clang for. Without them the optimiser may turn these mistakes into arbitrary
 * results. */
void __ubsan_handle_divrem_overflow_minimal_abort(void)
{
    lockstep_host_fault("a division by zero");
}

void __ubsan_handle_out_of_bounds_minimal_abort(void)
{
    lockstep_host_fault("an index outside its array");
}
