/* SPDX-License-Identifier: Apache-2.0 */
/* backups.h - gives the parts of a backup to clients (node_backup()), and knows how old the newest backup is.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_BACKUPS_H
#define LOCKSTEP_SERVER_NODE_BACKUPS_H

#include "server/node/common/telemetry.h"
#include "server/node/core.h"

/* The answer to a question for the leader's index. */
void node_backups_index(struct node *node, uint64_t tag, const struct reply *answer);
/* Whether a backup needs the newest snapshot, which a newer snapshot would replace. */
bool node_backups_hold_snapshot(const struct node *node);
/* BK6: how many more bytes of the log this node keeps for backups. */
uint64_t node_backups_keep_bytes(const struct node *node);

/* BK5: the backups that clients have reported to this node, and those that any member knows of. */
struct backup_ages node_backups_own(const struct node *node);
struct backup_ages node_backups_known(const struct node *node);
/* Another member has reported its own backups. */
void node_backups_hear(struct node *node, struct backup_ages ages);

#endif
