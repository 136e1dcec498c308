/* SPDX-License-Identifier: Apache-2.0 */
/* proposals.h - the leader's way into the log. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_PROPOSALS_H
#define LOCKSTEP_SERVER_NODE_PROPOSALS_H

#include "server/node/requests/layer.h"

/* The header of a command, for the log or for the leader. */
struct command_header node_command_header(const struct node_command *command);
/* As node_propose(), but never forwards. origin: the peer that gets the outcome, or a NODE_ORIGIN_. */
int node_propose_from(struct requests *requests, const struct node_command *command, uint8_t origin, uint64_t tag);
/* Seal the open entry, so that a configuration can be planned and appended. Returns EFULL or EUNAVAILABLE if that is
 * not possible in this turn. */
int node_proposals_clear(struct requests *requests);
/* As node_proposals_clear(), and copy the newest configuration for a change that keeps the members. */
int node_configuration_prepare(struct requests *requests, struct configuration *ret);
/* Append a configuration as an entry of its own. No entry may be open. After an error nothing has changed: EFULL,
 * ENOMEM, or EUNAVAILABLE while leadership is handed over. */
int node_propose_configuration(struct requests *requests, const struct configuration *configuration);
/* N1: append a marker for a snapshot, as soon as there is space. */
void node_propose_snapshot(struct requests *requests);
/* X5: append the log entry that names a silent member. Returns false if that is not possible in this turn. */
bool node_propose_silence(struct requests *requests, raft_member id);
/* The log was opened, or replaced by a snapshot. The next command has this position. */
void node_proposals_begin_at(struct requests *requests, log_position next);
void node_proposals_lead(struct requests *requests); /* leadership has begun */
/* Leadership has ended: report an outcome for every waiting proposal. */
void node_proposals_lose(struct requests *requests);
/* The machine has applied a command: report the outcome. */
void node_proposals_answer(struct requests *requests, log_position position, const struct reply *reply);
/* The position of the oldest proposal that waits for its outcome, or of the next proposal. */
log_position node_proposals_unanswered(const struct requests *requests);
/* The machine will not answer the committed proposals before this position: their outcome is unknown. */
void node_proposals_give_up(struct requests *requests, log_position position);
/* M8: a leader's log time. No later entry has an earlier time, unless it rewinds (M12). */
uint64_t node_proposals_log_ns(const struct requests *requests);
/* How many accepted proposals wait for their outcome. */
uint64_t node_proposals_waiting(const struct requests *requests);

#endif
