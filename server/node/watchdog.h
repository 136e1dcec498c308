/* SPDX-License-Identifier: Apache-2.0 */
/* watchdog.h - whether the machine hangs (X9). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_WATCHDOG_H
#define LOCKSTEP_SERVER_NODE_WATCHDOG_H

#include "server/node/core.h"

/* Whether a single call into the machine has lasted 5 s, and has not returned yet. */
bool node_machine_is_slow(const struct node *node);

#endif
