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

/* What the state machine has recently spent on each command of a flow, a client or a method. Starts zeroed. */
struct pacer_cost {
    uint64_t average_ns, latest_ns;
    uint32_t samples;     /* how many the average stands for; 0 = the cost is unknown */
    bool is_guessed;      /* without samples: the average is that of all commands */
    uint64_t measured_ns; /* when the latest was added */
    uint64_t awaited;     /* the position of a command whose cost the local state machine will tell; 0 = none */
};

/* Sums of expected costs. */
struct pacer_work {
    uint64_t pending_ns; /* of the pending commands */
    uint64_t known_ns;   /* the same without those of unknown cost, because a guess must reject nothing */
    uint64_t full_ns;    /* as known_ns, but a long command counts with its whole cost */
    uint64_t waiting_ns; /* of one command for each waiter */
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
    uint64_t window_ns; /* when the group last needed its window */

    struct pacer_cost cost; /* of a client or a flow */

    /* Only of a flow. */
    struct pacer_cost *method; /* see pacer_flow_set_method(); NULL = none */
    struct pacer_work work;    /* the flow's part of the pacer's sums */
};

struct pacer_options {
    uint64_t commit_ns;  /* how long a command takes without any backlog, apart from the state machine's work */
    uint32_t window_min; /* of every group; at least 1 */
    uint32_t window_max; /* of the node; takes precedence over window_min */

    /* For answers without a cost: what the command at this position has cost the local state machine. Returns false,
     * with the average of all commands, if it has not applied that command yet. */
    bool (*read_local_cost)(const void *context, uint64_t position, uint64_t *ret_ns);
    const void *context;
};

/* The time that the local state machine has spent since its start. */
struct pacer_machine_time {
    uint64_t command_ns; /* on the commands of all nodes */
    uint64_t pause_ns;   /* on timers and queries */
};

/* What has become of a command. */
struct pacer_outcome {
    uint64_t position; /* in the log; 0 = unknown */
    bool has_cost;     /* without a cost and a position, the state machine did not get to the command */
    uint64_t cost_ns;
};

struct pacer {
    struct pacer_group node;
    struct pacer_options options;
    uint64_t horizon_ns;             /* the intended backlog of all nodes together */
    uint64_t share_percent;          /* this node's part of that */
    struct pacer_work work;          /* of all flows */
    uint64_t answered_ns;            /* when the last command was answered */
    const struct pacer_waiter *turn; /* the last result of pacer_next(), until its turn ends */

    /* See pacer_observe(). */
    uint64_t observed_ns;
    struct pacer_machine_time observed;
    uint64_t unobserved_ns;       /* the cost of this node's commands since then */
    uint64_t total_ns, own_ns;    /* the cost of all nodes' commands, and of this node's; both fade within a second */
    uint64_t strain_ns;           /* the backlog that a somewhat slower state machine would have */
    uint64_t pause_ns, paused_ns; /* the longest recent pause for timers and queries, and when it was seen */
};

void pacer_open(struct pacer *pacer, struct pacer_options options);

/* Replace the options, for example because commits have become slower. */
void pacer_configure(struct pacer *pacer, struct pacer_options options);

/* Update the node's share and budget. Call this about twice per horizon. */
void pacer_observe(struct pacer *pacer, struct pacer_machine_time time, uint64_t now_ns);

/* Open a client, whose parent is &pacer->node, or a flow, whose parent is a client. The group's commands wait while it
 * has bytes_max or more pending. */
void pacer_group_open(const struct pacer *pacer, struct pacer_group *group, struct pacer_group *parent,
                      uint64_t bytes_max);

static inline bool pacer_group_is_idle(const struct pacer_group *group)
{
    return group->pending == 0 && group->queue_length == 0;
}

/* Name the method of a flow's next command. The method's cost stands in for the flow's own until that is known, and
 * must outlive the flow. */
void pacer_flow_set_method(struct pacer_group *flow, struct pacer_cost *method);

/* Whether this caller may begin a command now. If not, it should call pacer_wait(). */
bool pacer_admits(const struct pacer *pacer, const struct pacer_group *flow, const struct pacer_waiter *waiter);

/* Whether a command that begins now can be expected to be answered within left_ns. If not, the caller should reject
 * the command, because it would take the place of one that can still succeed. */
bool pacer_is_in_time(const struct pacer *pacer, const struct pacer_group *flow, const struct pacer_waiter *waiter,
                      uint64_t left_ns);

/* The node has accepted a command. */
void pacer_begin(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, uint64_t now_ns);

/* A command has left the node. */
void pacer_finish(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, struct pacer_outcome outcome,
                  uint64_t now_ns);

/* Queue a waiter that is in no queue. With is_first, it goes before the flow's other waiters. */
void pacer_wait(struct pacer *pacer, struct pacer_group *flow, struct pacer_waiter *waiter, bool is_first);

/* How long a call with left_ns until its deadline may wait. After that, the caller should reject the call, unless
 * pacer_drains_in_time() lets it wait again. */
uint64_t pacer_wait_ns_max(uint64_t left_ns);

/* Whether all commands, including those that wait, can be expected to be answered well within left_ns. */
bool pacer_drains_in_time(const struct pacer *pacer, uint64_t left_ns, uint64_t now_ns);

/* Remove a waiter from its queue, if it is in one, and end its turn, if it has the turn. */
void pacer_leave(struct pacer *pacer, struct pacer_waiter *waiter);

/* Dequeue the waiter whose turn it is. pacer_admits() then allows it at least one command. Returns NULL if nobody
 * waits, or if the node can take no further command. After commands have finished, call this until it returns NULL. */
struct pacer_waiter *pacer_next(struct pacer *pacer);

#endif
