/* SPDX-License-Identifier: Apache-2.0 */
/* findings.h - O3: collects the problems of all members, and notes when each begins and ends. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_FINDINGS_H
#define LOCKSTEP_SERVER_NODE_FINDINGS_H

#include "server/node/health/verdict.h"

/* Set the overview's problems and own_problems. A problem's `node` is a peer number; OVERVIEW_NOBODY = the cluster. */
void node_findings_collect(struct node *node, const struct node_status *status, const struct presence *presence,
                           struct overview *ret);

#endif
