/* SPDX-License-Identifier: Apache-2.0 */
/* skip_promises.h - X5: finds out whether anybody can have seen a result of the command at which the leader is halted.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_SKIP_PROMISES_H
#define LOCKSTEP_SERVER_NODE_SKIP_PROMISES_H

#include "server/node/core.h"

/* A member does not apply the log from `at` on. The leader's own promise asks all members for the same promise. */
struct skip_promise {
    raft_term term;
    uint64_t round;      /* rises whenever the leader asks or takes its request back */
    struct log_point at; /* index 0 = nothing is promised */
};

enum skip_safety {
    SKIP_NOT_NEEDED, /* this node does not lead, or is not halted at a command or a new version */
    SKIP_PENDING,    /* some members have yet to fail, or to give their skip promise */
    SKIP_IN_DOUBT,   /* an answer may exist, so only the operator can decide */
    SKIP_SAFE,       /* nobody has seen a result, and nobody will before a machine change is committed */
};

const struct skip_promise *node_skip_promise(const struct node *node);
/* The verdict of this turn. With DOUBT, *ret_why names the members that may have answered. */
enum skip_safety node_skip_safety(const struct node *node, const char **ret_why);
/* A message of this peer has arrived. */
void node_member_heard(struct node *node, unsigned peer);
/* Whether this leader counts the peer as disconnected. The peer must get no log entries until it is heard again. */
bool node_member_is_silent(const struct node *node, unsigned peer);
/* Append the entry that skips the command at which this leader is halted. Errors as node_append_skip(). */
int node_skip_halting_command(struct node *node);

#endif
