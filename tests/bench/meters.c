/* SPDX-License-Identifier: Apache-2.0 */
/* meters.c - entities for the benchmark: `meter` has a record of 24 bytes, `panel` of 64 bytes.
 * The other types are meters with one index or none. */
#include "lockstep/entity.h"

/* clang-format off */
struct meter { uint64_t sum, low, high; };             LOCKSTEP_LAYOUT(meter, sum, low, high);
struct panel { uint64_t sum, a, b, c, d, e, f, last; }; LOCKSTEP_LAYOUT(panel, sum, a, b, c, d, e, f, last);
struct add { uint64_t n; };                            LOCKSTEP_LAYOUT(add, n);
struct pass { uint64_t to; };                          LOCKSTEP_LAYOUT(pass, to);
struct spin { uint64_t rounds; };                      LOCKSTEP_LAYOUT(spin, rounds);
LOCKSTEP_LAYOUT_EMPTY(arm);
LOCKSTEP_LAYOUT_EMPTY(gauge);
LOCKSTEP_LAYOUT_EMPTY(crash);
/* clang-format on */

enum { IDLE, ARMED };
static const char *const phases[] = {"idle", "armed", NULL};

static int meter_add(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(uint64_t *)record += ((const struct add *)message)->n;
    return 0;
}

static int meter_pass(struct lockstep_turn *turn, void *record, const void *message)
{
    *(uint64_t *)record += 1;
    LOCKSTEP_TELL(turn, "meter", ((const struct pass *)message)->to, add, .n = 1);
    return 0;
}

static int meter_gauge(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    LOCKSTEP_JOB(turn, "gauges", add, .n = ++*(uint64_t *)record);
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
    LOCKSTEP_ON(IDLE, pass, meter_pass, IDLE),
    LOCKSTEP_ON(IDLE, gauge, meter_gauge, IDLE),
    LOCKSTEP_ON(IDLE, spin, meter_spin, IDLE),
    LOCKSTEP_ON(IDLE, crash, meter_crash, IDLE),
    LOCKSTEP_ON(IDLE, arm, NULL, ARMED),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(15), ARMED, NULL, IDLE),
    {0},
};
static const struct lockstep_behaviour meter = {
    .size = sizeof meter, .type = "meter", .record = &meter_layout, .phases = phases, .rules = rules};
static const struct lockstep_behaviour panel = {
    .size = sizeof panel, .type = "panel", .record = &panel_layout, .phases = phases, .rules = rules};
#define INDEXED(name, list)                                                                                            \
    static const struct lockstep_behaviour name = {.size = sizeof name,                                                \
                                                   .type = #name,                                                      \
                                                   .record = &meter_layout,                                            \
                                                   .phases = phases,                                                   \
                                                   .rules = rules,                                                     \
                                                   .indexes = list}
INDEXED(by_none, NULL);
INDEXED(by_key, "key");
INDEXED(by_phase, "phase");
INDEXED(by_sum, "sum");
LOCKSTEP_ENTITIES("meters", "1", &meter, &panel, &by_none, &by_key, &by_phase, &by_sum);
