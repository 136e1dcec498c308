/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.h - the leader makes another version the active version. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_UPGRADE_H
#define LOCKSTEP_SERVER_NODE_UPGRADE_H

#include "server/node/core.h"

void node_upgrade_request(struct node *node, struct node_machine_request request, struct node_machine_result *ret);
/* U6: whether new commands must wait until both versions have answered the whole log. */
bool node_upgrade_holds_commands(const struct node *node);
/* U6: whether an upgrade is on its way to a machine change. No other machine change may come first. */
bool node_upgrade_has_priority(const struct node *node);

#endif
