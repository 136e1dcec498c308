/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.h - U6: tries another version beside the running machine. No client sees the trial's state or answers.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_DRY_RUN_H
#define LOCKSTEP_SERVER_NODE_DRY_RUN_H

#include "server/node/core.h"

enum trial_state { TRIAL_RUNS, TRIAL_PASSED, TRIAL_FAILED };

/* The trial for an upgrade, as a part of a report. The leader's own trial asks all members for the same trial. */
struct trial_report {
    uint64_t number; /* random; 0 = no trial */
    struct version_id id;
    uint64_t state; /* enum trial_state. PASSED: the file is stored, and the version has started */
    uint64_t start_ns, resident_bytes, state_bytes;
    char why[256]; /* FAILED: the reason */
};

const struct trial_report *node_trial_report(const struct node *node);
/* Begin the leader's trial, in place of any other trial.
 * compares  both versions also apply the log up to `end` (index 0 = no end), and a different answer fails the trial */
void node_trial_begin(struct node *node, const struct version_id *id, bool compares, struct log_point end);
void node_trial_end(struct node *node);
/* The version on trial. Its text is known when the trial has passed. */
struct machine_version node_trial_version(const struct node *node);
/* The last entry up to which all answers have been compared; UINT64_MAX = up to the trial's end. */
raft_index node_trial_compared(const struct node *node);

void node_trial_request(struct node *node, const struct node_machine_request *request, struct node_machine_result *ret);

#endif
