/* SPDX-License-Identifier: Apache-2.0 */
/* index_plan.h - says which indexes an upgrade builds or deletes, what waits for them, and whether they fit into the
 * quota. Thread: the state machine thread, while no call of the state machine is open. */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_INDEX_PLAN_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_INDEX_PLAN_H

#include "statemachine/comparison/comparison.h"
#include "statemachine/runtime.h"

/* What the new version's runtime knows about its state. */
struct index_outlook {
    uint64_t usage_bytes, quota_bytes;
    bool is_old_runtime;                   /* of 0.6: it has no forecast, and does not enforce an unfinished index */
    const struct index_forecast *forecast; /* NULL = the rows were not checked */
};

/* Whether the new version declares an index that the old one lacks, or makes one unique. Only then is a forecast worth waiting for. */
bool index_plan_adds_index(const struct compared_versions *versions);

void index_plan_report(const struct compared_versions *versions, const struct index_outlook *outlook,
                       struct findings *findings);

#endif
