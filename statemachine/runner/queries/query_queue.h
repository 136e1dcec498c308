/* SPDX-License-Identifier: Apache-2.0 */
/* query_queue.h - a queue of queries in which callers take turns. One caller's queries keep their order.
 * Thread: the state machine thread. Owns: copies of the queries, until they are removed.
 * Source: deficit round robin (Shreedhar and Varghese, SIGCOMM 1995). */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_QUERY_QUEUE_H
#define LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_QUERY_QUEUE_H

#include <sys/queue.h>

#include "base/units.h"
#include "statemachine/runner/channel/channel.h"

enum {
    QUERY_QUEUE_BYTES_MAX = 16 << 20, /* several times a client's quota, so that one client cannot fill a queue */
    QUERY_TURN_NS = 2 * NS_PER_MS,
};

struct queued_query {
    TAILQ_ENTRY(queued_query) link;
    struct query_caller *caller;
    uint32_t tag;
    uint64_t begin_by_ns; /* a query that has not begun by then is rejected; UINT64_MAX = never */
    uint32_t record_bytes;
    uint8_t record[]; /* the RECORD_QUERY */
};

/* Exists while the caller has a query in the queue. */
struct query_caller {
    uint64_t id; /* as in struct query_record */
    TAILQ_ENTRY(query_caller) link;
    TAILQ_HEAD(, queued_query) queries;
    int64_t credit_ns; /* what is left of its turn */
};

/* All zero = empty. */
struct query_queue {
    TAILQ_HEAD(, query_caller) callers; /* the first has the turn */
    void *tree;                         /* of tsearch(), with the same callers */
    uint32_t count;
    size_t bytes;
    uint64_t sweep_ns; /* when query_queue_sweep() next looks at the queries */
};

static inline struct mailbox_record queued_query_record(const struct queued_query *query)
{
    return (struct mailbox_record){.type = RECORD_QUERY, .count = query->record_bytes, .bytes = query->record};
}

/* Add a copy of a RECORD_QUERY, which may wait for half of the time that is left until its deadline. The other half is
 * for running it: if queries began just before their deadlines, an overloaded node would answer none in time.
 * false = the queue is full, or there is no memory. */
bool query_queue_add(struct query_queue *queue, struct mailbox_record record, uint64_t now_ns);

/* The oldest query of the caller whose turn it is. The queue must not be empty. */
struct queued_query *query_queue_next(struct query_queue *queue);

/* Free a query, and charge its caller for the time that the query has taken. QUERY_TURN_NS ends the caller's turn. */
void query_queue_remove(struct query_queue *queue, struct queued_query *query, uint64_t spent_ns);

/* Remove each query for which `reject` returns true. A long queue is visited at most about 1 % of the time, so this may
 * be called in every step. */
void query_queue_sweep(struct query_queue *queue, uint64_t now_ns,
                       bool (*reject)(void *context, const struct queued_query *query, uint64_t now_ns), void *context);

void query_queue_close(struct query_queue *queue);

#endif
