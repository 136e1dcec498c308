/* SPDX-License-Identifier: Apache-2.0 */
/* reports.h - what the other members say about their machines (D1). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPORTS_H
#define LOCKSTEP_SERVER_NODE_REPORTS_H

#include "server/node/core.h"

void node_report_message(struct node *node, const struct transport_message *message);
/* The last command that this member has reported as applied; 0 = the member has sent no report. */
log_position node_reported_position(const struct node *node, raft_member id);

#endif
