/* SPDX-License-Identifier: Apache-2.0 */
/* feed_plan.h - says which tables stop or begin to emit their changes in another version.
 * Thread: the state machine thread, while no call of the state machine is open. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_FEED_PLAN_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_FEED_PLAN_H

#include "statemachine/comparison/declarations.h"
#include "statemachine/comparison/findings.h"

/* Add a finding of this level for each feed that stops. This needs no state. */
void feed_plan_report_stops(const struct declarations *old, const struct declarations *new, enum finding_level level,
                            struct findings *findings);

/* Add a note for each feed that begins while its table has rows. */
void feed_plan_report_starts(const struct declarations *old, const struct declarations *new, struct lockstep_map *map,
                             struct findings *findings);

#endif
