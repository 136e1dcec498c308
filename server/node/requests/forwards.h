/* SPDX-License-Identifier: Apache-2.0 */
/* forwards.h - requests that a follower sends to the leader, and their answers. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_FORWARDS_H
#define LOCKSTEP_SERVER_NODE_FORWARDS_H

#include "server/node/requests/layer.h"

/* Send a request to the leader. Returns 0: exactly one answer will be reported with this tag or ticket. Otherwise
 * EUNAVAILABLE (no leader is known), ENOTLEADER (the leader is not connected) or EFULL. */
int node_forward_command(struct requests *requests, const struct node_command *command, uint64_t tag);
int node_forward_query(struct requests *requests, const struct node_query *query, uint64_t tag);
int node_forward_index(struct requests *requests, uint64_t ticket);
/* Cancel a query of this node that was forwarded. place: its slot in the table. Returns false if the leader cannot
 * be told now. */
bool node_forward_cancel(struct requests *requests, uint32_t place);
/* Whether no request waits for the leader. */
bool node_forwards_idle(const struct requests *requests);
/* End all requests that wait for the previous leader. */
void node_forwards_leader_changed(struct requests *requests);
/* The connection has ended, so no answer will come from this peer. */
void node_forwards_hangup(struct requests *requests, unsigned number);

void node_forward_request_message(struct requests *requests, const struct transport_message *message);
void node_forward_reply_message(struct requests *requests, const struct transport_message *message);
/* At the leader: answer the request `id` of the peer `origin`. */
void node_forward_answer(struct requests *requests, uint8_t origin, uint64_t id, const struct reply *answer);

#endif
