/* SPDX-License-Identifier: Apache-2.0 */
/* answers.h - queries on their way to the machine, and the machine's answers on their way back. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_ANSWERS_H
#define LOCKSTEP_SERVER_NODE_ANSWERS_H

#include "server/node/apply/layer.h"

/* Run a query as soon as its min_index has been applied; on_query_answered gets the answer with this tag. Queries run
 * in the order of these calls, and outlive the machine's process. The bytes are copied.
 * Errors  EFULL: retry later; ETOOBIG; EMACHINE: a query with these bytes broke the machine within the last minute. */
int node_queries_add(struct apply *apply, uint32_t tag, const struct query_record *record, const uint8_t *bytes,
                     uint32_t count);
/* The machine's process was closed: give the open queries to the next process. */
void node_queries_rewind(struct apply *apply);
/* X8: the machine failed in query(), so the oldest open query fails. false = the machine had no query. */
bool node_queries_blame(struct apply *apply, struct machine_fault fault);
/* Whether the machine has published answers that the next turn will hand out. */
bool node_answers_wait(struct apply *apply);

/* X7: refuse other commands with the bytes of this skipped command, for a minute. */
void node_quarantine_command(struct apply *apply, const struct command_mark *mark);
/* Another version may have repaired the fault, so refuse nothing any more. */
void node_quarantine_lift(struct apply *apply);
bool node_command_is_quarantined(const struct apply *apply, const struct node_command *command);

#endif
