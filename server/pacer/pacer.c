/* SPDX-License-Identifier: Apache-2.0 */
/* pacer.c - the windows and the turns of admission control. See pacer.h.
 *
 * Windows change only when a command finishes or the options change. So a group is in its parent's queue exactly when
 * it could begin a command, and finding the next waiter needs no search. */
#include "server/pacer/pacer.h"

#include <stddef.h>
#include <sys/param.h>

#include "base/assert.h"

#define PACER_MS UINT64_C(1000000)

#define PACER_BACKLOG_NS (100 * PACER_MS)  /* the horizon of a cluster whose commits take no time */
#define PACER_PEAK_NS    (2000 * PACER_MS) /* how long a group keeps a window that it does not use */
#define PACER_RESERVE_NS (1000 * PACER_MS) /* a call with this much time left is never rejected */

#define PACER_COMMIT_NS_MAX (10000 * PACER_MS) /* a longer commit is an outage */

enum {
    PACER_ANSWER = 256, /* one answer, in the unit of pacer_group.answers */
    PACER_GROWTH = 4,   /* a window is at most this many times the peak */
    PACER_ROUNDS = 4,   /* how often the groups of a queue should all get a turn within a horizon */
};

static_assert(offsetof(struct pacer_group, place) == 0, "a place in a queue of groups can be cast to its group");

/* --- queues --- */

static bool pacer_group_has_space(const struct pacer_group *group)
{
    return group->pending < group->window && group->pending_bytes < group->bytes_max;
}

static void pacer_queue_add(struct pacer_group *group, struct pacer_waiter *waiter, bool is_first)
{
    lk_assert(waiter->group == NULL);

    if (is_first)
        TAILQ_INSERT_HEAD(&group->queue, waiter, link);
    else
        TAILQ_INSERT_TAIL(&group->queue, waiter, link);
    group->queue_length++;
    waiter->group = group;
}

static void pacer_queue_remove(struct pacer_waiter *waiter)
{
    TAILQ_REMOVE(&waiter->group->queue, waiter, link);
    waiter->group->queue_length--;
    waiter->group = NULL;
}

/* Put a flow and its client into their parents' queues, or take them out, after any change to them. A group that was
 * interrupted in its turn returns to the head. */
static inline void pacer_requeue(struct pacer_group *flow)
{
    if (flow->queue_length == 0 && flow->parent->queue_length == 0) return;

    for (struct pacer_group *group = flow; group->parent != NULL; group = group->parent) {
        const bool is_ready = group->queue_length > 0 && pacer_group_has_space(group);
        const bool is_queued = group->place.group != NULL;

        if (is_ready && !is_queued) pacer_queue_add(group->parent, &group->place, group->turn_left > 0);
        if (!is_ready && is_queued) pacer_queue_remove(&group->place);
    }
}

/* --- windows --- */

/* How many commands are answered within period_ns, if these answers took took_ns. The clock may count only
 * milliseconds, so one is added. */
static uint64_t pacer_extrapolate(uint64_t answers, uint64_t took_ns, uint64_t period_ns)
{
    return (answers * period_ns / (took_ns + PACER_MS) + PACER_ANSWER / 2) / PACER_ANSWER;
}

static void pacer_resize_window(const struct pacer *pacer, struct pacer_group *group)
{
    /* Only the node's window should limit a steady load, because turns share it fairly. The windows of clients and
     * flows are wider. They keep expensive commands from filling a window that cheap commands have opened. */
    const uint64_t period_ns = group->parent == NULL ? pacer->horizon_ns : 2 * pacer->horizon_ns;

    /* Several nodes feed one log. The extra command makes their shares converge, like TCP's additive increase. */
    uint64_t window = pacer_extrapolate(group->answers, group->busy_ns, period_ns) + 1;

    /* A few cheap commands prove little about a large burst (RFC 7661). And while the average still remembers cheap
     * commands, expensive ones must not widen the window. */
    window = MIN(window, (uint64_t)PACER_GROWTH * group->peak);
    if (window > group->window) {
        const uint64_t latest = pacer_extrapolate(group->latest_answers, group->latest_ns, period_ns) + 1;
        window = MAX(group->window, MIN(window, latest));
    }

    window = MAX(window, pacer->options.window_min);
    group->window = (uint32_t)MIN(window, pacer->options.window_max);
}

/* Add the time since the last answer, and keep only about one horizon of the past before that. An old peak is
 * forgotten. */
static void pacer_count_time(const struct pacer *pacer, struct pacer_group *group, uint64_t now_ns)
{
    if (group->busy_ns > pacer->horizon_ns) {
        group->answers = group->answers * pacer->horizon_ns / group->busy_ns;
        group->cost_ns = group->cost_ns / (group->busy_ns / 1024) * (pacer->horizon_ns / 1024);
        group->pending_ns = group->pending_ns / (group->busy_ns / 1024) * (pacer->horizon_ns / 1024);
        group->busy_ns = pacer->horizon_ns;
    }

    if (now_ns - group->peak_ns > PACER_PEAK_NS) group->peak = 0;

    group->latest_answers = 0;
    group->latest_ns = now_ns - group->counted_ns;
    group->busy_ns += group->latest_ns;
    group->pending_ns += group->latest_ns * group->pending;
    group->counted_ns = now_ns;
}

void pacer_configure(struct pacer *pacer, struct pacer_options options)
{
    lk_assert(options.window_min > 0);

    /* A command takes commit_ns even without a backlog. A horizon below that would shrink the windows to nothing. */
    pacer->horizon_ns = PACER_BACKLOG_NS + 2 * MIN(options.commit_ns, PACER_COMMIT_NS_MAX);
    pacer->options = options;
    pacer_resize_window(pacer, &pacer->node);
}

void pacer_group_open(const struct pacer *pacer, struct pacer_group *group, struct pacer_group *parent,
                      uint64_t bytes_max)
{
    /* A fraction of an answer in no time allows the first window, and the first real answer outweighs it. */
    *group = (struct pacer_group){
        .parent = parent, .bytes_max = bytes_max, .window = PACER_GROWTH, .answers = PACER_ANSWER / 16, .peak = 1};
    TAILQ_INIT(&group->queue);
    pacer_resize_window(pacer, group);
}

void pacer_open(struct pacer *pacer, struct pacer_options options)
{
    *pacer = (struct pacer){.options = options, .horizon_ns = PACER_BACKLOG_NS};
    pacer_group_open(pacer, &pacer->node, NULL, UINT64_MAX);
    pacer_configure(pacer, options);
}

/* --- commands --- */

bool pacer_admits(const struct pacer *pacer, const struct pacer_group *flow, const struct pacer_waiter *waiter)
{
    const bool has_turn = pacer->turn == waiter;

    for (const struct pacer_group *group = flow; group != NULL; group = group->parent) {
        if (!pacer_group_has_space(group)) return false;

        const bool must_yield = has_turn ? group->turn_left == 0 && group->parent != NULL : group->queue_length > 0;
        if (must_yield) return false;
    }
    return true;
}

bool pacer_is_in_time(const struct pacer *pacer, const struct pacer_waiter *waiter, uint64_t left_ns)
{
    const struct pacer_group *node = &pacer->node;
    if (left_ns >= PACER_RESERVE_NS) return true;

    /* An idle node tries any new command, or an old estimate could reject all commands forever. */
    if (node->pending == 0 && pacer->turn != waiter) return true;

    /* The rate under a light load says nothing about a burst, whose commands share their commits. So it counts only once
     * the average command takes a quarter of this one's time. */
    if (node->answers * (left_ns / 4 / PACER_ANSWER) > node->pending_ns) return true;

    /* The command is answered after those that are pending. Half of the time is kept as a margin. */
    return pacer_extrapolate(node->answers, node->busy_ns, left_ns / 2) > node->pending;
}

void pacer_begin(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, uint64_t now_ns)
{
    lk_assert(flow->parent != NULL);

    for (struct pacer_group *group = flow; group != NULL; group = group->parent) {
        /* Idle time is not counted, but after a long rest the window has to grow again. */
        if (group->pending == 0) {
            group->counted_ns = now_ns;
            if (now_ns - group->peak_ns > PACER_PEAK_NS) {
                group->peak = 1;
                pacer_resize_window(pacer, group);
            }
        }

        group->pending++;
        group->pending_bytes += bytes;
        if (group->turn_left == 0) continue;

        /* At the end of its turn the group leaves the queue, and pacer_requeue() adds it to the tail. */
        group->turn_left--;
        if (group->turn_left == 0 && group->place.group != NULL) pacer_queue_remove(&group->place);
    }

    pacer_requeue(flow);
}

void pacer_finish(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, bool is_answered, uint64_t now_ns)
{
    lk_assert(flow->pending > 0);

    /* Commands are applied in order, so the time since the node's previous answer was spent on this one. */
    const uint64_t cost_ns = now_ns - pacer->node.counted_ns;
    const uint64_t answer = is_answered ? PACER_ANSWER : 0;

    for (struct pacer_group *group = flow; group != NULL; group = group->parent) {
        const bool is_later = now_ns != group->counted_ns;
        if (is_later) pacer_count_time(pacer, group, now_ns);
        group->cost_ns += cost_ns;
        group->answers += answer;
        group->latest_answers += answer;

        if (group->pending >= group->peak) {
            group->peak = group->pending;
            group->peak_ns = now_ns;
        }

        group->pending--;
        group->pending_bytes -= bytes;

        /* Further answers at the same time can only widen the window, so most of them need no division. */
        if (is_later || group->window < PACER_GROWTH * group->peak) pacer_resize_window(pacer, group);
    }

    pacer_requeue(flow);
}

/* --- turns --- */

void pacer_wait(struct pacer_group *flow, struct pacer_waiter *waiter, bool is_first)
{
    pacer_queue_add(flow, waiter, is_first);
    pacer_requeue(flow);
}

uint64_t pacer_wait_ns_max(uint64_t left_ns)
{
    return left_ns - MIN(left_ns / 2, PACER_RESERVE_NS);
}

void pacer_leave(struct pacer *pacer, struct pacer_waiter *waiter)
{
    struct pacer_group *flow = waiter->group;
    if (pacer->turn == waiter) pacer->turn = NULL;
    if (flow == NULL) return;

    pacer_queue_remove(waiter);
    pacer_requeue(flow);
}

/* The group at the head of this group's queue. If its turn begins now, the turn gets its length. */
static struct pacer_group *pacer_first_group(const struct pacer *pacer, struct pacer_group *parent)
{
    struct pacer_group *group = (struct pacer_group *)TAILQ_FIRST(&parent->queue);
    if (group->turn_left > 0) return group;

    /* Turns have equal time. With equal counts, cheap commands would be as slow as a neighbour's expensive ones. */
    const uint64_t turn_ns = pacer->horizon_ns / PACER_ROUNDS / parent->queue_length;
    const uint64_t commands = pacer_extrapolate(group->answers, group->cost_ns, turn_ns);

    group->turn_left = (uint32_t)MAX(1, MIN(commands, group->window));
    return group;
}

struct pacer_waiter *pacer_next(struct pacer *pacer)
{
    pacer->turn = NULL;
    if (pacer->node.queue_length == 0 || !pacer_group_has_space(&pacer->node)) return NULL;

    struct pacer_group *client = pacer_first_group(pacer, &pacer->node);
    struct pacer_group *flow = pacer_first_group(pacer, client);
    struct pacer_waiter *waiter = TAILQ_FIRST(&flow->queue);

    pacer_leave(pacer, waiter);
    pacer->turn = waiter;
    return waiter;
}
