/* SPDX-License-Identifier: Apache-2.0 */
/* member_reload.h - gives a running node the [node.NAME] tables of its configuration file whenever that file changes.
 * So the node knows a member that was added or moved, and its status describes the file as it is. Thread: loop. */
#ifndef LOCKSTEP_SERVER_CONFIG_MEMBER_RELOAD_H
#define LOCKSTEP_SERVER_CONFIG_MEMBER_RELOAD_H

#include "server/config/file_stamp.h"
#include "server/node/node.h"

/* Starts as all zeros. */
struct member_reload {
    struct file_stamp stamp;
    uint64_t poll_at_ns;
};

/* Call once per iteration. A file with an error changes nothing. Returns the time of the next check. */
uint64_t member_reload_poll(struct member_reload *reload, const char *config_path, struct node *node, uint64_t now_ns);

#endif
