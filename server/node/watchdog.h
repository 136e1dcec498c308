/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.h - keeps leadership away from a node whose machine is in trouble. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_WATCHDOG_H
#define LOCKSTEP_SERVER_NODE_WATCHDOG_H

#include "server/node/core.h"

/* Whether the machine has been starting, or has been in one call, for longer than an election timeout. */
bool node_machine_is_late(const struct node *node);
/* Whether this node declines to lead because of its machine (M5, X4, X9). */
bool node_machine_stands_back(const struct node *node);

#endif
