/* SPDX-License-Identifier: Apache-2.0 */
/* upgrade.h - the leader makes another version the active version. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_UPGRADE_H
#define LOCKSTEP_SERVER_NODE_UPGRADE_H

#include "server/node/requests/layer.h"

void node_upgrade_request(struct requests *requests, struct node_machine_request request,
                          struct node_machine_result *ret);
/* U6: whether an upgrade is on its way to a machine change. No other machine change may come first. */
bool node_upgrade_has_priority(const struct requests *requests);

/* Make the next configuration: the same members, and a new machine change. */
int node_machine_change_begin(struct requests *requests, enum machine_change_kind kind, struct log_point at,
                              struct configuration *ret);
/* Append a machine-change entry, as the leader.
 * at    index 0 = the machine change counts from its own entry on
 * from  the first command of the version; ignored if at.index is 0
 * Returns 0, or EUNAVAILABLE, EFULL or ENOMEM: not now. */
int node_append_version_change(struct requests *requests, enum machine_change_kind kind, struct machine_version version,
                               struct log_point at, log_position from);

#endif
