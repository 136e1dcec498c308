/* SPDX-License-Identifier: Apache-2.0 */
/* gates.c - entities for test_replies.py. A gate lets one visitor wait, until a guard or an operator opens it. */
#include "lockstep/entity.h"

/* clang-format off */
enum { SHUT, ASKED };
static const char *const phases[] = {"shut", "asked", NULL};
struct gate { uint64_t reply, visitors; };             LOCKSTEP_LAYOUT(gate, reply, visitors);
struct enter { uint32_t seconds; };                    LOCKSTEP_LAYOUT(enter, seconds);
struct pass { uint64_t visitor; };                     LOCKSTEP_LAYOUT(pass, visitor);
struct count { uint32_t plus; };                       LOCKSTEP_LAYOUT(count, plus);
LOCKSTEP_LAYOUT_EMPTY(unlock);
LOCKSTEP_LAYOUT_EMPTY(deny);
LOCKSTEP_LAYOUT_EMPTY(demolish);
LOCKSTEP_LAYOUT_EMPTY(knock);
/* clang-format on */

static int gate_enter(struct lockstep_turn *turn, void *record, const void *message)
{
    uint32_t seconds = ((const struct enter *)message)->seconds % 3600;
    ((struct gate *)record)->reply = lockstep_defer(turn, LOCKSTEP_SECONDS(seconds != 0 ? seconds : 3600));
    lockstep_turn_job(turn, "guards", &enter_layout, message);
    return 0;
}

static int gate_unlock(struct lockstep_turn *turn, void *record, const void *message)
{
    struct gate *gate = record;
    LOCKSTEP_ANSWER_DEFERRED(turn, gate->reply, pass, .visitor = ++gate->visitors);
    return 0;
}

static int gate_deny(struct lockstep_turn *turn, void *record, const void *message)
{
    lockstep_refuse_deferred(turn, ((struct gate *)record)->reply, 7, "not today");
    return 0;
}

static int gate_demolish(struct lockstep_turn *turn, void *record, const void *message)
{
    lockstep_end(turn);
    return 0;
}

static int gate_knock(struct lockstep_turn *turn, void *record, const void *message)
{
    LOCKSTEP_ANSWER(turn, pass, .visitor = 0);
    return 0;
}

static int gate_count(struct lockstep_turn *turn, void *record, const void *message)
{
    LOCKSTEP_ANSWER(turn, pass, .visitor = ((struct gate *)record)->visitors + ((const struct count *)message)->plus);
    return 0;
}

static const struct lockstep_rule rules[] = {
    LOCKSTEP_ON_REQUEST(SHUT, enter, gate_enter, ASKED, pass),
    LOCKSTEP_ON(SHUT, knock, gate_knock, SHUT),
    LOCKSTEP_ON_WORKER(ASKED, unlock, gate_unlock, SHUT),
    LOCKSTEP_ON(ASKED, deny, gate_deny, SHUT),
    LOCKSTEP_ON(ASKED, demolish, gate_demolish, SHUT),
    LOCKSTEP_ON_QUERY(LOCKSTEP_ANY, count, gate_count, pass),
    {0},
};
static const struct lockstep_behaviour gate = {
    .size = sizeof gate, .type = "gate", .record = &gate_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("gates", "1", &gate);
