/* SPDX-License-Identifier: Apache-2.0 */
/* skip_promises.h - X5: finds out whether anybody can have seen a result of the command at which the leader is halted.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_SKIP_PROMISES_H
#define LOCKSTEP_SERVER_NODE_SKIP_PROMISES_H

#include "server/node/requests/layer.h"

enum skip_safety {
    SKIP_NOT_NEEDED, /* this node does not lead, or is not halted at a command or a new version */
    SKIP_PENDING,    /* some members have yet to fail, or to give their skip promise */
    SKIP_IN_DOUBT,   /* an answer may exist, so only the operator can decide */
    SKIP_SAFE,       /* nobody has seen a result, and nobody will before a machine change is committed */
};

/* The verdict of this turn. With DOUBT, *ret_why names the members that may have answered. */
enum skip_safety node_skip_safety(const struct requests *requests, const char **ret_why);
/* A message of this peer has arrived. */
void node_member_heard(struct requests *requests, unsigned peer);
/* Append the entry that skips the command at which this leader is halted. Errors as node_append_version_change(). */
int node_skip_halting_command(struct requests *requests);

#endif
