/* SPDX-License-Identifier: Apache-2.0 */
/* backups.h - gives the parts of a backup to clients (node_backup()), and knows how old the newest backup is.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_BACKUPS_H
#define LOCKSTEP_SERVER_NODE_BACKUPS_H

#include "server/node/common/telemetry.h"
#include "server/node/requests/layer.h"

/* The answer to a question for the leader's index. */
void node_backups_index(struct requests *requests, uint64_t tag, const struct reply *answer);
/* Whether a backup needs the newest snapshot, which a newer snapshot would replace. */
bool node_backups_hold_snapshot(const struct requests *requests);
/* BK6: how many more bytes of the log this node keeps for backups. */
uint64_t node_backups_keep_bytes(const struct requests *requests);

/* BK5: the backups that clients have reported to this node, and those that any member knows of. */
struct backup_ages node_backups_own(const struct requests *requests);
struct backup_ages node_backups_known(const struct requests *requests);
/* Another member has reported its own backups. */
void node_backups_hear(struct requests *requests, struct backup_ages ages);

#endif
