/* SPDX-License-Identifier: Apache-2.0 */
/* reads.h - queries that wait until the state is fresh enough. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_READS_H
#define LOCKSTEP_SERVER_NODE_READS_H

#include "server/node/requests/layer.h"

/* As node_query(), but never forwards. origin: the peer that gets the answer, or NODE_ORIGIN_HERE. */
int node_query_from(struct requests *requests, const struct node_query *query, uint8_t origin, uint64_t tag);
/* A follower, events.c or backups.c asks for the index that the leader has committed. The answer's index is the result. */
int node_index_from(struct requests *requests, uint8_t origin, uint64_t tag);
/* The leader's answer to the request with this ticket, or an error. term: the leader's term when it answered. */
void node_reads_index(struct requests *requests, uint64_t ticket, int error, raft_index index, raft_term term);
/* The core has confirmed the rounds up to ready_ticket with this index, and given up those up to failed_ticket. */
void node_reads_release(struct requests *requests, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);
/* Cancel a query that still waits. Returns false if it no longer waits, or if another query has its place by now. */
bool node_reads_cancel(struct requests *requests, uint32_t place, uint8_t origin, uint64_t tag);
/* How many of the queries_max places are taken. */
uint32_t node_reads_waiting(const struct requests *requests);
/* The machine has answered a query. */
void node_reads_answer(struct requests *requests, uint32_t tag, const struct reply *answer);

#endif
