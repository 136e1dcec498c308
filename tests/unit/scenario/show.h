/* SPDX-License-Identifier: Apache-2.0 */
/* show.h - prints a core's visible behaviour as lines of text, for transcripts and the exploration's paths. */
#ifndef LOCKSTEP_TESTS_UNIT_SCENARIO_SHOW_H
#define LOCKSTEP_TESTS_UNIT_SCENARIO_SHOW_H

#include <stdio.h>

#include "raft/raft.h"

/* The state that was last shown of a core. A step shows only the differences. */
struct show_before {
    raft_index commit;
    uint64_t ready, failed;
};

/* Return names like "AppendEntries" and "leader", or "?" for an unknown number. */
const char *show_type(uint8_t type);
const char *show_role(enum raft_role role);

/* Prints a line like "RequestVote term 2, for 2, last 3/1". */
void show_message(FILE *out, const struct raft_message *m);

/* Prints text like "1 voter, 2 voter, 4 learner", without a line end. */
void show_configuration(FILE *out, const struct raft_configuration *configuration);

/* Prints everything that a step and the take after it have made visible.
 * out  NULL: prints nothing, only updates `before` */
void show_step(FILE *out, raft_member id, const struct raft *raft, const struct raft_result *result,
               const struct raft_effects *fx, struct show_before *before);

#endif
