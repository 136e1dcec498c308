/* SPDX-License-Identifier: Apache-2.0 */
/* pumps.c - entities for test_entities.py. A pump does as its messages say, and its station supervises the pump.
 * VERSION 2 is repaired, and has other fields and another order of phases. VERSION 3 would lose data. */
#include <signal.h>
#include <string.h>

#include "lockstep/entity.h"

/* clang-format off */
#if VERSION == 2
enum { IDLE, DONE, RUNNING };
static const char *const phases[] = {"idle", "done", "running", NULL};
struct pump { uint64_t added, runs; int64_t level; };          LOCKSTEP_LAYOUT(pump, added, runs, level);
#else
enum { IDLE, RUNNING, DONE };
static const char *const phases[] = {"idle", "running", "done", NULL};
#if VERSION == 3
struct pump { int16_t level; uint16_t dropped; uint32_t runs; };
#else
struct pump { int32_t level; uint32_t dropped, runs; };
#endif
LOCKSTEP_LAYOUT(pump, level, dropped, runs);
#endif
struct set { int32_t level; };                                 LOCKSTEP_LAYOUT(set, level);
struct run { uint32_t ms; };                                   LOCKSTEP_LAYOUT(run, ms);
struct service { LOCKSTEP_LIST(uint64_t, 3) parts; char note[40]; };
LOCKSTEP_LAYOUT(service, LIST(parts), note);
struct station { uint32_t strategy; };                         LOCKSTEP_LAYOUT(station, strategy);
/* clang-format on */

enum { LEVEL_REFUSED = -1, LEVEL_FAULT = -2, LEVEL_CRASH = -3, LEVEL_TIMER_CRASH = -4 };

static int pump_set(struct lockstep_turn *turn, void *record, const void *message)
{
    struct pump *pump = record;
    pump->level = ((const struct set *)message)->level;
    if (VERSION == 2) return 0;
    if (pump->level == LEVEL_CRASH) raise(SIGSEGV);
    if (pump->level == LEVEL_FAULT) return lockstep_fail(turn, "it leaks");
    return pump->level == LEVEL_REFUSED ? lockstep_refuse(turn, 7, "too low") : 0;
}

static int pump_run(struct lockstep_turn *turn, void *record, const void *message)
{
    lockstep_timer_at(turn, turn->time_ns + LOCKSTEP_MILLISECONDS(((const struct run *)message)->ms));
    return 0;
}

static int pump_finish(struct lockstep_turn *turn, void *record, const void *message)
{
    struct pump *pump = record;
    if (VERSION != 2 && pump->level == LEVEL_TIMER_CRASH) raise(SIGSEGV);
    pump->runs++;
    return 0;
}

/* The queue has the name of the pump's key, up to a '/'. */
static int pump_service(struct lockstep_turn *turn, void *record, const void *message)
{
    char queue[LOCKSTEP_KEY_BYTES_MAX + 1] = "";
    memcpy(queue, turn->self.text, strcspn(turn->self.text, "/"));
    lockstep_turn_job(turn, queue, &service_layout, message);
    lockstep_answer(turn, &service_layout, message);
    return 0;
}

static int station_configure(struct lockstep_turn *turn, void *record, const void *message)
{
    *(struct station *)record = *(const struct station *)message;
    return 0;
}

static int station_set(struct lockstep_turn *turn, void *record, const void *message)
{
    lockstep_tell(turn, LOCKSTEP_ADDRESS("pump", turn->self.text), &set_layout, message);
    return 0;
}

static int station_decide(struct lockstep_turn *turn, void *record, const void *message)
{
    lockstep_decide(turn, "pump", ((struct station *)record)->strategy);
    return 0;
}

static const struct lockstep_rule pump_rules[] = {
    LOCKSTEP_ON(LOCKSTEP_ANY, set, pump_set, LOCKSTEP_SAME),
    LOCKSTEP_ON(IDLE, service, pump_service, IDLE),
    LOCKSTEP_ON(IDLE, run, pump_run, RUNNING),
    LOCKSTEP_AFTER(0, RUNNING, pump_finish, DONE),
    {0},
};
static const struct lockstep_rule station_rules[] = {
    LOCKSTEP_ON(IDLE, station, station_configure, IDLE),
    LOCKSTEP_ON(IDLE, set, station_set, IDLE),
    LOCKSTEP_ON_FAULT(IDLE, station_decide, IDLE),
    {0},
};
static const struct lockstep_behaviour pump = {.size = sizeof pump,
                                               .type = "pump",
                                               .record = &pump_layout,
                                               .phases = phases,
                                               .rules = pump_rules,
                                               .on_fault = LOCKSTEP_ESCALATE,
                                               .supervisor = "station"};
static const struct lockstep_behaviour station = {
    .size = sizeof station, .type = "station", .record = &station_layout, .phases = phases, .rules = station_rules};
LOCKSTEP_ENTITIES("pumps", VERSION == 1 ? "1" : VERSION == 2 ? "2" : "3", &pump, &station);
