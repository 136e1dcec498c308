/* SPDX-License-Identifier: Apache-2.0 */
/* machine.h - keeps the user's machine running. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_MACHINE_H
#define LOCKSTEP_SERVER_NODE_MACHINE_H

#include "server/node/apply/replica.h"

/* The node is about to be operational, with entries up to `commit` to apply. */
void node_machine_start(struct apply *apply, raft_index commit);

/* End the machine's process. Unless the machine is halted or differs, the next turn starts the machine again. */
void node_machine_end(struct apply *apply);
/* The snapshot from which this child has started is the newest snapshot now: the child replaces the machine. */
void node_machine_adopt(struct apply *apply, struct child **child);
/* This leader waits for the answers from the position *unanswered on, which rises as they come; NULL = for none. */
void node_machine_answer_from(struct apply *apply, const log_position *unanswered);

#endif
