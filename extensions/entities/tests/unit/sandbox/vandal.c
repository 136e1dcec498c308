/* SPDX-License-Identifier: Apache-2.0 */
/* vandal.c - an entity that misbehaves as its message says. The record counts the turns that were done. */
#include <assert.h>
#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/entity.h"

/* clang-format off */
struct vandal { uint32_t turns; };             LOCKSTEP_LAYOUT(vandal, turns);
struct act { uint32_t at, n; char as[16]; };   LOCKSTEP_LAYOUT(act, at, n, as);
struct seen { uint64_t n; };                   LOCKSTEP_LAYOUT(seen, n);
/* clang-format on */

#define APART    __attribute__((noinline)) static
#define AS(name) (strcmp(act->as, name) == 0)

typedef uint64_t number_function(void);

static volatile uint32_t counter;
static char *volatile from_constructor;

__attribute__((constructor)) static void prepare(void)
{
    from_constructor = strdup("A");
}

APART uint64_t descend(uint32_t depth, bool twice)
{
    volatile uint64_t one = 1;
    return depth == 0 ? one : descend(depth - 1, twice) + (twice ? descend(depth - 1, twice) : 0) + one;
}

APART uint64_t pile(uint32_t depth)
{
    volatile uint8_t bytes[100000];
    bytes[depth] = 1;
    return (depth == 0 ? 0 : pile(depth - 1)) + bytes[depth];
}

/* A hash of all static data, the stack, the arguments and some new memory. */
APART uint64_t spy(void)
{
    uint64_t hash = 0;
    const char *end = (char *)malloc(4096) + 4096;
    for (volatile uint64_t *at = (uint64_t *)(64 << 10); (char *)at < end; at++) hash = hash * 1000003 + *at;
    return hash;
}

/* A hash of the results of each kind of store and load. The bytes need escapes in WebAssembly's text format and in C. */
APART uint64_t widths(uint32_t narrow)
{
    static const volatile char text[] = "\"\\a\0f\377\n0\?\?/%s));;";
    uint64_t hash = 0, wide = narrow * 0x100000001;
#define MIX(as, stored, given)                                                                                         \
    {                                                                                                                  \
        volatile stored cells[3] = {1, 2, 3};                                                                          \
        cells[1] = (stored)given;                                                                                      \
        volatile as results[2] = {cells[1], cells[2]};                                                                 \
        hash = hash * 1000003 + (uint64_t)results[0] + (uint64_t)results[1];                                           \
    }
    /* clang-format off */
    MIX(uint32_t, int8_t, narrow) MIX(uint32_t, uint8_t, narrow) MIX(uint32_t, int16_t, narrow) MIX(uint32_t, uint16_t, narrow)
    MIX(uint64_t, int8_t, wide)   MIX(uint64_t, uint8_t, wide)   MIX(uint64_t, int16_t, wide)   MIX(uint64_t, uint16_t, wide)
    MIX(uint64_t, int32_t, wide)  MIX(uint64_t, uint32_t, wide)  MIX(float, float, narrow)      MIX(double, double, narrow)
    for (size_t i = 0; i < sizeof text; i++) hash = hash * 1000003 + (uint8_t)text[i];
    /* clang-format on */
    return hash;
}

APART uint64_t with_memory(const struct act *act, void *record)
{
    void *volatile at = (void *)(uintptr_t)act->at;
    if (AS("where")) return (uintptr_t)record;
    if (AS("spy")) return spy();
    if (AS("widths")) return widths(act->n);
    if (AS("read")) return *(volatile uint64_t *)at;
    if (AS("write")) *(volatile uint64_t *)at = UINT64_MAX;
    if (AS("fill")) memset(at, 7, act->n);
    if (AS("copy")) memmove(at, at, act->n);
    if (AS("overrun")) memset(record, 7, act->n);
    if (AS("index")) return (uint8_t)act->as[act->n];
    if (AS("static")) counter++;
    if (AS("random")) return (uint64_t)rand();
    if (AS("constructed")) return act->n == 0 ? *from_constructor : ++*from_constructor;
    if (AS("errno")) return act->n != 0 && strtoul("99999999999", NULL, 10) == 0 ? 0 : errno == ERANGE;
    if (AS("allocate")) at = memset(malloc(act->n), 7, act->n);
    if (AS("calloc")) at = calloc(act->n, act->n);
    if (AS("realloc")) return strlen(realloc(strdup(act->as), act->n));
    if (AS("stack")) return pile(act->n);
    return 0;
}

APART uint64_t with_control(const struct act *act)
{
    if (AS("loop"))
        for (uint32_t i = 0; i != act->n;) i += 2;
    if (AS("scrub"))
        for (char *volatile capacity = malloc(1 << 20);;) memset(capacity, 7, 1 << 20);
    if (AS("recurse") || AS("branch")) return descend(act->n, AS("branch"));
    if (AS("divide")) return (uint64_t)((int32_t)act->at / (int32_t)act->n);
    if (AS("call")) return ((number_function *)(uintptr_t)act->at)();
    if (AS("abort")) abort();
    if (AS("assert")) assert(act->n > 0);
    return 0;
}

APART void with_lockstep(struct lockstep_turn *turn, const struct act *act)
{
    const void *at = (void *)(uintptr_t)act->at;
    if (AS("address")) turn->calls->tell(turn, at, &act_layout, act);
    if (AS("key")) LOCKSTEP_TELL(turn, "vandal", (const char *)at, act, 0);
    if (AS("queue")) LOCKSTEP_JOB(turn, at, seen, 0);
    if (AS("layout")) lockstep_answer(turn, at, act);
    if (AS("message")) lockstep_answer(turn, &act_layout, at);
    if (AS("reason")) (void)lockstep_fail(turn, at);
    if (AS("decide")) lockstep_decide(turn, at, LOCKSTEP_RESUME);
    if (AS("unended")) (void)lockstep_fail(turn, memset(malloc(16), 'x', 16));
    if (AS("local")) lockstep_answer(turn, &(struct lockstep_layout){.name = "local"}, NULL);
    if (AS("incite")) LOCKSTEP_TELL(turn, "vandal", 2, act, .as = "static");
    for (uint32_t i = 0; AS("riot") && i <= act->n; i++)
        LOCKSTEP_TELL(turn, "vandal", 3, act, .as = "loop", .n = i < act->n); /* only the last loop ends */
    for (uint32_t i = 0; AS("plot") && i < act->n; i++) LOCKSTEP_TELL(turn, "vandal", i, act, .as = "lurk");
    if (AS("lurk")) lockstep_timer_at(turn, turn->time_ns);
    while (AS("chatter")) LOCKSTEP_TELL(turn, "vandal", 2, act, 0);
}

static int misbehave(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct vandal *)record)->turns++;
    LOCKSTEP_ANSWER(turn, seen, with_memory(message, record) + with_control(message));
    with_lockstep(turn, message);
    return 0;
}

static int spin(struct lockstep_turn *turn, void *record, const void *message)
{
    for (;;) continue;
}

static const char *const phases[] = {"alive", NULL};
static const struct lockstep_rule rules[] = {LOCKSTEP_ON(0, act, misbehave, 0), LOCKSTEP_AFTER(0, 0, spin, 0), {0}};
static const struct lockstep_behaviour vandal = {
    .size = sizeof vandal, .type = "vandal", .record = &vandal_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("vandals", "1", &vandal);
