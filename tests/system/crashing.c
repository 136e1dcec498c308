/* SPDX-License-Identifier: Apache-2.0 */
/* crashing.c - a managed machine that crashes in the way that a command or a query names. It is also valid C++.
 * test_backtraces.py finds a line by its text. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/state.h"

static volatile int zero;
static const char *volatile no_text;
static int (*volatile no_function)(void);

static inline int second_letter(const volatile char *text)
{
    return text[1];
}

__attribute__((noinline)) static int share_of_each(int people)
{
    return 100 / people;
}

static int descend(int depth)
{
    volatile int here = depth;
    return zero == 0 ? descend(depth + 1) + here : 0;
}

__attribute__((noinline)) static int crash(const char *way)
{
    if (strcmp(way, "divide") == 0) return share_of_each(zero) + 1;
    if (strcmp(way, "read") == 0) return second_letter(no_text);
    if (strcmp(way, "libc") == 0) return (int)strlen(no_text);
    if (strcmp(way, "call") == 0) return no_function() + 1;
    if (strcmp(way, "overflow") == 0) return descend(0) + 1;
    if (strcmp(way, "abort") == 0) abort();
    if (strcmp(way, "exit") == 0) exit(3);
    while (strcmp(way, "hang") == 0) zero = 0;
    assert(strcmp(way, "assert") != 0);
    return 0;
}

static int serve(struct lockstep_state *state, struct lockstep_bytes request)
{
    char way[16] = "";
    memcpy(way, request.at, request.count < sizeof way ? request.count : sizeof way - 1);
    lockstep_printf(state, "%d", crash(way));
    return 0;
}

LOCKSTEP_MANAGED("crashing", "1", .apply = serve, .query = serve);
