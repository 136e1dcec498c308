/* SPDX-License-Identifier: Apache-2.0 */
/* meters.c - entities with a record of 24 bytes, for `./dev bench pauses` and `./dev bench shards`. */
#include "lockstep/entity.h"

/* clang-format off */
struct meter { uint64_t sum, low, high; };             LOCKSTEP_LAYOUT(meter, sum, low, high);
struct add { uint64_t n; };                            LOCKSTEP_LAYOUT(add, n);
struct forward { uint64_t to; };                       LOCKSTEP_LAYOUT(forward, to);
struct spin { uint64_t rounds; };                      LOCKSTEP_LAYOUT(spin, rounds);
LOCKSTEP_LAYOUT_EMPTY(crash);
/* clang-format on */

enum { IDLE };
static const char *const phases[] = {"idle", NULL};

static int meter_add(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(uint64_t *)record += ((const struct add *)message)->n;
    return 0;
}

static int meter_forward(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct forward *forward = message;
    *(uint64_t *)record += 1;

    LOCKSTEP_TELL(turn, "meter", forward->to, add, .n = 1);
    return 0;
}

/* Much work in few bytes. */
static int meter_spin(struct lockstep_turn *turn, void *record, const void *message)
{
    uint64_t *sum = record;
    (void)turn;
    for (uint64_t left = ((const struct spin *)message)->rounds; left > 0; left--) *sum = (*sum ^ *sum >> 29) * 31 + 1;
    return 0;
}

static int meter_crash(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    (void)record;
    (void)message;
    __builtin_trap();
}

static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON(IDLE, add, meter_add, IDLE),
    LOCKSTEP_ON(IDLE, forward, meter_forward, IDLE),
    LOCKSTEP_ON(IDLE, spin, meter_spin, IDLE),
    LOCKSTEP_ON(IDLE, crash, meter_crash, IDLE),
    {0},
};
static const struct lockstep_behaviour meter = {
    .size = sizeof meter, .type = "meter", .record = &meter_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("meters", "1", &meter);
