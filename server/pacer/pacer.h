/* SPDX-License-Identifier: Apache-2.0 */
/* pacer.h - admission control: decides when a command may enter the log. README.md explains the rule.
 *
 * A command that is in the log must be applied, even if its caller has given up. So the pacer keeps the log's backlog
 * short in time. Other commands wait outside the log, where they take turns and can still be rejected.
 *
 * Commands are counted in a tree of groups, each with a window and a queue:
 *
 *   node ──> clients ──> flows ──> waiters        A flow is the calls of one method on one connection.
 *
 * This is a pure computation, without a clock or allocation, so the API server and the simulator run the same code.
 * The caller owns all structs. Thread: the caller's. Every function takes constant time. */
#ifndef LOCKSTEP_SERVER_PACER_PACER_H
#define LOCKSTEP_SERVER_PACER_PACER_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>

enum { PACER_RETRY_AFTER_MS = 250 }; /* how long a rejected client should back off */

/* A place in a group's queue. Starts zeroed. */
struct pacer_waiter {
    TAILQ_ENTRY(pacer_waiter) link;
    struct pacer_group *group; /* in whose queue this is; NULL = none */
};

/* The node, a client or a flow. A group may be freed or reopened while pacer_group_is_idle(). */
struct pacer_group {
    struct pacer_waiter place;  /* in the parent's queue, while this group has waiters and its window has space */
    struct pacer_group *parent; /* NULL for the node */
    TAILQ_HEAD(, pacer_waiter) queue;
    uint32_t queue_length;
    uint32_t turn_left; /* commands that the group may begin before it moves to the end of the parent's queue */

    /* A command is pending from pacer_begin() to pacer_finish(). */
    uint32_t pending, window;
    uint64_t pending_bytes, bytes_max;

    /* The recent past. These four fade together, so only their ratios have a meaning. */
    uint64_t answers;    /* in fractions of an answer */
    uint64_t busy_ns;    /* time with a pending command */
    uint64_t pending_ns; /* the same, summed over the pending commands */
    uint64_t cost_ns;    /* time for which the group's commands were the node's oldest */
    uint64_t counted_ns; /* when busy_ns was last brought up to date */

    /* The answers at counted_ns, and the busy time between them and the previous ones. */
    uint64_t latest_answers, latest_ns;

    uint32_t peak; /* the most commands that were recently pending at an answer */
    uint64_t peak_ns;
};

struct pacer_options {
    uint64_t commit_ns;  /* how long a command takes without any backlog, apart from the state machine's work */
    uint32_t window_min; /* of every group; at least 1 */
    uint32_t window_max; /* of the node; takes precedence over window_min */
};

struct pacer {
    struct pacer_group node;
    struct pacer_options options;
    uint64_t horizon_ns;             /* the intended backlog */
    const struct pacer_waiter *turn; /* the last result of pacer_next(), until its turn ends */
};

void pacer_open(struct pacer *pacer, struct pacer_options options);

/* Replace the options, for example because commits have become slower. */
void pacer_configure(struct pacer *pacer, struct pacer_options options);

/* Open a client, whose parent is &pacer->node, or a flow, whose parent is a client. The group's commands wait while it
 * has bytes_max or more pending. */
void pacer_group_open(const struct pacer *pacer, struct pacer_group *group, struct pacer_group *parent,
                      uint64_t bytes_max);

static inline bool pacer_group_is_idle(const struct pacer_group *group)
{
    return group->pending == 0 && group->queue_length == 0;
}

/* Whether this caller may begin a command now. If not, it should call pacer_wait(). */
bool pacer_admits(const struct pacer *pacer, const struct pacer_group *flow, const struct pacer_waiter *waiter);

/* Whether a command that begins now can be expected to be answered within left_ns. If not, the caller should reject
 * the command, because it would take the place of one that can still succeed. */
bool pacer_is_in_time(const struct pacer *pacer, const struct pacer_waiter *waiter, uint64_t left_ns);

/* The node has accepted a command. */
void pacer_begin(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, uint64_t now_ns);

/* A command has left the node. is_answered is false if the state machine did not get to it, as after a lost leader. */
void pacer_finish(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, bool is_answered, uint64_t now_ns);

/* Queue a waiter that is in no queue. With is_first, it goes before the flow's other waiters. */
void pacer_wait(struct pacer_group *flow, struct pacer_waiter *waiter, bool is_first);

/* How long a call with left_ns until its deadline may wait. After that, the caller should reject the call. */
uint64_t pacer_wait_ns_max(uint64_t left_ns);

/* Remove a waiter from its queue, if it is in one, and end its turn, if it has the turn. */
void pacer_leave(struct pacer *pacer, struct pacer_waiter *waiter);

/* Dequeue the waiter whose turn it is. pacer_admits() then allows it at least one command. Returns NULL if nobody
 * waits, or if the windows are full. After commands have finished, call this until it returns NULL. */
struct pacer_waiter *pacer_next(struct pacer *pacer);

#endif
