/* SPDX-License-Identifier: Apache-2.0 */
/* runners.c - entities for tests of shards: `runner/1 pass to=2` sends a baton to runner/2, which counts its batons. */
#include "lockstep/entity.h"

/* clang-format off */
struct runner { uint64_t batons; }; LOCKSTEP_LAYOUT(runner, batons);
struct pass { uint64_t to; };       LOCKSTEP_LAYOUT(pass, to);
struct baton { uint64_t count; };   LOCKSTEP_LAYOUT(baton, count);
/* clang-format on */

static int runner_pass_baton(struct lockstep_turn *turn, void *record, const void *message)
{
    LOCKSTEP_TELL(turn, "runner", ((const struct pass *)message)->to, baton, .count = 1);
    return 0;
}

static int runner_take_baton(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct runner *)record)->batons += ((const struct baton *)message)->count;
    return 0;
}

static const char *const phases[] = {"running", NULL};
static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON(0, pass, runner_pass_baton, 0),
    LOCKSTEP_ON(0, baton, runner_take_baton, 0),
    {0},
};
static const struct lockstep_behaviour runner = {
    .size = sizeof runner, .type = "runner", .record = &runner_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("runners", "1", &runner);
