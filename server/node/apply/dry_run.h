/* SPDX-License-Identifier: Apache-2.0 */
/* dry_run.h - U6: tries another version beside the running machine. No client sees the dry run's state or answers.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_DRY_RUN_H
#define LOCKSTEP_SERVER_NODE_DRY_RUN_H

#include "server/node/apply/layer.h"

enum dry_run_state { DRY_RUN_RUNS, DRY_RUN_PASSED, DRY_RUN_FAILED };

/* The dry run for an upgrade, as a part of a report. The leader's own dry run asks all members for the same dry run. */
struct dry_run_report {
    uint64_t number; /* random; 0 = no dry run */
    struct version_id id;
    uint64_t state; /* enum dry_run_state. PASSED: the file is stored, and the version has started */
    uint64_t start_ns, resident_bytes, state_bytes;
    char why[256]; /* FAILED: the reason */
};

const struct dry_run_report *node_dry_run_report(const struct apply *apply);
/* Begin the leader's dry run, in place of any other dry run.
 * compares  both versions also apply the log up to `end` (index 0 = no end), and a different answer fails the dry run */
void node_dry_run_begin(struct apply *apply, const struct version_id *id, bool compares, struct log_point end);
void node_dry_run_end(struct apply *apply);
/* The version that the dry run tests. Its text is known when the dry run has passed. */
struct machine_version node_dry_run_version(const struct apply *apply);
/* The last entry up to which all answers have been compared; UINT64_MAX = up to the dry run's end. */
raft_index node_dry_run_compared(const struct apply *apply);

void node_dry_run_request(struct apply *apply, const struct node_machine_request *request,
                          struct node_machine_result *ret);

#endif
