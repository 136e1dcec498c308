/* SPDX-License-Identifier: Apache-2.0 */
/* counted.h - makes the C code after it count its own steps (TS2). Include it last. Thread: the state machine's.
 *
 * Every loop in C uses `for`, `while` or `goto`, so this header redefines those keywords. QuickJS dispatches with
 * `goto`, which makes each bytecode instruction a step too. The C library's loops are charged by the byte.
 *
 * Any step may end the call with longjmp(). Counted code must therefore own nothing outside the engine's heap. */
#ifndef LOCKSTEP_EXTENSIONS_COMMON_COUNTED_H
#define LOCKSTEP_EXTENSIONS_COMMON_COUNTED_H
#pragma GCC diagnostic ignored "-Wdangling-else"
#pragma GCC system_header

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "extensions/common/steps.h"

/* The condition lets the compiler remove the charge for a small, constant size. */
__attribute__((always_inline)) static inline size_t counted_bytes(size_t bytes)
{
    if (bytes >= BYTES_PER_STEP) engine_charge(bytes / BYTES_PER_STEP);
    return bytes;
}

/* A search is charged afterwards, for the distance that it has covered. */
static inline void *counted_memchr(const void *bytes, int byte, size_t count)
{
    const char *found = memchr(bytes, byte, count);
    (void)counted_bytes(found != NULL ? (size_t)(found - (const char *)bytes) : count);
    return (void *)found;
}

static inline const char *counted_string(const char *text)
{
    (void)counted_bytes(strlen(text));
    return text;
}

/* Formatting and parsing are much slower than copying. */
static inline int counted_conversion(int bytes)
{
    engine_charge(STEPS_OF_A_CONVERSION + (uint64_t)(bytes > 0 ? bytes : 0));
    return bytes;
}

static inline double counted_strtod(const char *text, char **ret_end)
{
    char *end;
    const double number = strtod(text, &end);
    (void)counted_conversion((int)(end - text));
    if (ret_end != NULL) *ret_end = end;
    return number;
}

/* The C library may define these as macros. */
#undef memchr
#undef snprintf
#undef strchr
#undef strrchr

#define memchr(...)              counted_memchr(__VA_ARGS__)
#define memcmp(a, b, bytes)      memcmp(a, b, counted_bytes(bytes))
#define memcpy(to, from, bytes)  memcpy(to, from, counted_bytes(bytes))
#define memmove(to, from, bytes) memmove(to, from, counted_bytes(bytes))
#define memset(to, byte, bytes)  memset(to, byte, counted_bytes(bytes))
#define snprintf(...)            counted_conversion(snprintf(__VA_ARGS__))
#define strchr(text, byte)       strchr(counted_string(text), byte)
#define strcmp(a, b)             strcmp(counted_string(a), b)
#define strlen(text)             counted_bytes(strlen(text))
#define strrchr(text, byte)      strrchr(counted_string(text), byte)
#define strtod(...)              counted_strtod(__VA_ARGS__)
#define vsnprintf(...)           counted_conversion(vsnprintf(__VA_ARGS__))

/* The empty branch keeps a following `else` with its own `if`. The idiom `do ... while (0)` costs nothing. */
/* clang-format off */
#define for(...)   for (__VA_ARGS__) if (engine_charge(1), 0) {} else
#define while(...) while ((__VA_ARGS__) && (engine_charge(1), 1))
#define goto       if (engine_charge(1), 0) {} else goto
/* clang-format on */

#endif
