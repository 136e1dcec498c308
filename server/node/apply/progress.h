/* SPDX-License-Identifier: Apache-2.0 */
/* progress.h - measurements of how far each member is, and of how slow this node is.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_APPLY_PROGRESS_H
#define LOCKSTEP_SERVER_NODE_APPLY_PROGRESS_H

#include "server/node/apply/apply.h"

/* --- progress.c: the one measure of how far a member is. */
struct member_progress {
    /* For how long the oldest entry that the member has not stored, or has not applied, has been committed. */
    uint64_t log_lag_ns, apply_lag_ns;
    bool has_log;      /* the log lag is below node_behind_ns(), so a commit that needs this member does not stall */
    bool runs;         /* the replica has started, and the member could serve commands as the leader */
    bool is_caught_up; /* both of these, and the replica has applied the log */
    bool is_stuck;     /* of another member: its replica lags, and has applied nothing between its last two reports */
};

/* What a member's report says about its progress. */
struct progress_report {
    raft_index commit, durable, applied;
    uint64_t waited_ns; /* the apply lag by the member's own clock */
    bool is_starting;   /* the member has not caught up since its start, so that clock has missed most of the wait */
};

/* The progress of a member, which may be this node. All zero if the member has not reported recently. The node must be
 * operational. */
struct member_progress node_member_progress(const struct apply *apply, raft_member id);
/* Call this for each report that node_report_take() has accepted. */
void node_progress_take(struct apply *apply, unsigned peer, struct progress_report report);
/* From this lag on, a member is behind. */
uint64_t node_behind_ns(const struct apply *apply);
/* For how long this node's journal has lacked a committed entry. Unlike log_lag_ns, this leaves out the time in which
 * a slow leader has not told this node of the commit. */
uint64_t node_journal_lag_ns(const struct apply *apply);

/* --- delay.c: measures how slow this node is, and why. */
enum node_worker {
    NODE_WORKER_LOOP,
    NODE_WORKER_JOURNAL,
    NODE_WORKER_LOG,
    NODE_WORKER_READS, /* the threads NODE_CONTROL and NODE_MACHINE */
    NODE_WORKER_MACHINE,
    NODE_WORKERS,
};

/* Records this iteration's waits. Returns true every 100 ms or so, and node_delay_end_window() must then follow, with
 * this node's own progress. */
bool node_delay_step(struct apply *apply);
void node_delay_end_window(struct apply *apply, const struct member_progress *own);

#define DELAY_CANNOT_SERVE UINT64_MAX
/* About how long a command would take if this node led. That is the recent average of the longest wait for any
 * worker, plus the round trip to a majority. */
uint64_t node_delay_ns(const struct apply *apply);
/* The largest part of that delay, as a constant text for people, such as "disk reads". */
const char *node_delay_cause(const struct apply *apply);
/* The worker that is that cause; NODE_WORKERS = it is the network. */
enum node_worker node_slowest_worker(const struct apply *apply);
/* How long due work has waited for this worker, on average over two seconds. A wait that harms nobody counts as 0. */
uint64_t node_worker_wait_ns(const struct apply *apply, enum node_worker worker);
/* For this long, this node reports at least its present delay. node_delay_remembered_ns() is 0 afterwards. */
void node_delay_remember(struct apply *apply, uint64_t for_ns);
uint64_t node_delay_remembered_ns(const struct apply *apply);

/* --- query_waits.c: reports commands that mostly wait for queries. */
extern const struct apply_module node_query_waits_module;

/* Take a sample. Call this after node_children_step(), as a slow step. */
void node_query_waits_step(struct apply *apply);

#endif
