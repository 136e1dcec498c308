/* SPDX-License-Identifier: Apache-2.0 */
/* query_queue.c - see query_queue.h. */
#include "statemachine/runner/queries/query_queue.h"

#include <search.h>
#include <stdlib.h>
#include <string.h>

#include "base/units.h"

enum { SWEEP_QUERIES = 100 };
constexpr uint64_t SWEEP_PAUSE_NS = 200 * NS_PER_US; /* after visiting SWEEP_QUERIES queries */

static int query_caller_compare(const void *a, const void *b)
{
    const struct query_caller *left = a, *right = b;
    return (left->id > right->id) - (left->id < right->id);
}

/* Find a caller, or add it at the end of the round. NULL = there is no memory. */
static struct query_caller *query_caller_get(struct query_queue *queue, uint64_t id)
{
    struct query_caller **found =
        (struct query_caller **)tfind(&(struct query_caller){.id = id}, &queue->tree, query_caller_compare);
    if (found != NULL) return *found;

    struct query_caller *caller = malloc(sizeof *caller);
    if (caller == NULL) return NULL;

    *caller = (struct query_caller){.id = id, .credit_ns = QUERY_TURN_NS};
    TAILQ_INIT(&caller->queries);
    if (tsearch(caller, &queue->tree, query_caller_compare) == NULL) {
        free(caller);
        return NULL;
    }

    if (TAILQ_EMPTY(&queue->callers)) TAILQ_INIT(&queue->callers);
    TAILQ_INSERT_TAIL(&queue->callers, caller, link);
    return caller;
}

bool query_queue_add(struct query_queue *queue, struct mailbox_record record, uint64_t now_ns)
{
    struct query_record head;
    memcpy(&head, record.bytes, sizeof head);
    if (queue->bytes + record.count > QUERY_QUEUE_BYTES_MAX) return false;

    struct queued_query *query = malloc(sizeof *query + record.count);
    struct query_caller *caller = query != NULL ? query_caller_get(queue, head.caller) : NULL;
    if (caller == NULL) {
        free(query);
        return false;
    }

    query->caller = caller;
    query->tag = (uint32_t)(head.tag % CHANNEL_TAGS_MAX);
    query->begin_by_ns = head.deadline_ns != 0 ? now_ns / 2 + head.deadline_ns / 2 : UINT64_MAX;
    query->record_bytes = record.count;
    memcpy(query->record, record.bytes, record.count);

    TAILQ_INSERT_TAIL(&caller->queries, query, link);
    queue->count++;
    queue->bytes += record.count;
    return true;
}

static void query_caller_end_turn(struct query_queue *queue, struct query_caller *caller)
{
    caller->credit_ns += QUERY_TURN_NS;
    TAILQ_REMOVE(&queue->callers, caller, link);
    TAILQ_INSERT_TAIL(&queue->callers, caller, link);
}

struct queued_query *query_queue_next(struct query_queue *queue)
{
    lk_assert(queue->count > 0);

    /* A caller whose query has taken several turns sits out as many rounds. */
    while (TAILQ_FIRST(&queue->callers)->credit_ns <= 0) query_caller_end_turn(queue, TAILQ_FIRST(&queue->callers));
    return TAILQ_FIRST(&TAILQ_FIRST(&queue->callers)->queries);
}

void query_queue_remove(struct query_queue *queue, struct queued_query *query, uint64_t spent_ns)
{
    struct query_caller *caller = query->caller;
    TAILQ_REMOVE(&caller->queries, query, link);
    queue->count--;
    queue->bytes -= query->record_bytes;
    free(query);

    caller->credit_ns -= (int64_t)spent_ns;
    if (TAILQ_EMPTY(&caller->queries)) {
        TAILQ_REMOVE(&queue->callers, caller, link);
        (void)tdelete(caller, &queue->tree, query_caller_compare);
        free(caller);
    } else if (spent_ns > 0 && caller->credit_ns <= 0) {
        query_caller_end_turn(queue, caller);
    }
}

void query_queue_sweep(struct query_queue *queue, uint64_t now_ns,
                       bool (*reject)(void *context, const struct queued_query *query, uint64_t now_ns), void *context)
{
    if (now_ns < queue->sweep_ns) return;

    /* Removing a caller's last query frees the caller, so both successors are read first. */
    for (struct query_caller *next_caller, *caller = TAILQ_FIRST(&queue->callers); caller != NULL;
         caller = next_caller) {
        next_caller = TAILQ_NEXT(caller, link);
        for (struct queued_query *next, *query = TAILQ_FIRST(&caller->queries); query != NULL; query = next) {
            next = TAILQ_NEXT(query, link);
            if (reject(context, query, now_ns)) query_queue_remove(queue, query, 0);
        }
    }
    queue->sweep_ns = now_ns + (uint64_t)(queue->count / SWEEP_QUERIES) * SWEEP_PAUSE_NS;
}

static bool query_queue_reject_all(void *context, const struct queued_query *query, uint64_t now_ns)
{
    (void)context, (void)query, (void)now_ns;
    return true;
}

void query_queue_close(struct query_queue *queue)
{
    queue->sweep_ns = 0;
    query_queue_sweep(queue, 0, query_queue_reject_all, NULL);
}
