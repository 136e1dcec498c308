/* SPDX-License-Identifier: Apache-2.0 */
/* pacer.c - the costs, the windows and the turns of admission control. See pacer.h.
 *
 * The window of a client or a flow changes only when one of its commands begins or finishes. So a group is in its
 * parent's queue exactly when it could begin a command, and finding the next waiter needs no search. */
#include "server/pacer/pacer.h"

#include <stddef.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/units.h"

#define PACER_BACKLOG_NS (100 * NS_PER_MS)   /* the horizon of a cluster whose commits take no time */
#define PACER_PEAK_NS    (2 * NS_PER_SECOND) /* how long an unused window, a past pause or an old cost counts */
#define PACER_START_NS   (2 * NS_PER_MS)     /* the first window allows a command for each such part of a commit */
#define PACER_SHARE_NS   NS_PER_SECOND       /* the nodes' shares are averaged over this time */
#define PACER_RESERVE_NS NS_PER_SECOND       /* a call with this much time left is never rejected */

#define PACER_COMMIT_NS_MAX (10 * NS_PER_SECOND) /* a longer commit is an outage */
#define PACER_PAUSE_NS_MAX  NS_PER_SECOND        /* a longer pause widens the budget no further */
#define PACER_STRAIN_NS_MAX NS_PER_SECOND        /* half of this is an overload, whatever a call's deadline */

enum {
    PACER_SHARE_PERCENT_MIN = 25,
    PACER_YIELD_PERCENT = 90, /* of the other nodes' recent use, a node leaves them this much */
    PACER_LIGHT_PERCENT = 75, /* a load is light if it needs less of the state machine's time */
    PACER_UNKNOWN_MAX = 4,    /* so many commands of unknown cost fill a horizon */
    PACER_SAMPLES_MIN = 8,    /* a cost is the average of at least this many commands, if they fit into a horizon */
    PACER_GROWTH = 4,         /* a window is at most this many times the peak */
    PACER_ROUNDS = 4,         /* how often the groups of a queue should all get a turn within a horizon */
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
    lk_assert((group->queue_length == 0) == TAILQ_EMPTY(&group->queue));

    if (is_first)
        TAILQ_INSERT_HEAD(&group->queue, waiter, link);
    else
        TAILQ_INSERT_TAIL(&group->queue, waiter, link);
    group->queue_length++;
    waiter->group = group;
}

static void pacer_queue_remove(struct pacer_waiter *waiter)
{
    lk_assert(waiter->group != NULL);
    lk_assert(waiter->group->queue_length > 0);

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

/* --- costs --- */

/* The average covers as many commands as are pending, so a slow command raises the expected work by just its own time.
 * It covers no more than a horizon of work, and one long command alone counts as a horizon. So cheap commands that
 * follow long ones are soon known to be cheap. */
static void pacer_cost_add(const struct pacer *pacer, struct pacer_cost *cost, uint64_t cost_ns, uint32_t pending)
{
    const uint64_t believed_ns = MIN(cost_ns, MAX(cost->latest_ns, pacer->horizon_ns));
    cost->latest_ns = cost_ns;
    cost->measured_ns = pacer->observed_ns;

    cost->samples = MIN(cost->samples + 1, MAX(pending, PACER_SAMPLES_MIN));
    if (cost->average_ns * (cost->samples - 1) > pacer->horizon_ns)
        cost->samples = (uint32_t)(pacer->horizon_ns / cost->average_ns) + 1;
    cost->average_ns = (cost->average_ns * (cost->samples - 1) + believed_ns) / cost->samples;
}

/* An answer without a cost is measured by the local state machine, which applies the same commands. That one is often a
 * little behind the leader's, so the command is remembered, and looked up again at the next answer. */
static void pacer_cost_add_local(const struct pacer *pacer, struct pacer_cost *cost, uint64_t position,
                                 uint32_t pending)
{
    const bool is_first_look = cost->awaited == 0;
    if (is_first_look) cost->awaited = position;

    uint64_t cost_ns;
    const bool is_applied = pacer->options.read_local_cost(pacer->options.context, cost->awaited, &cost_ns);

    if (is_applied) {
        cost->awaited = is_first_look ? 0 : position;
        pacer_cost_add(pacer, cost, cost_ns, pending);
    } else if (cost->samples == 0 && !is_first_look) {
        /* The state machine may be far behind. Until it has caught up, its average is better than no estimate. */
        cost->average_ns = cost_ns;
        cost->is_guessed = true;
    }
}

static void pacer_cost_learn(const struct pacer *pacer, struct pacer_cost *cost, struct pacer_outcome outcome,
                             uint32_t pending)
{
    if (outcome.has_cost)
        pacer_cost_add(pacer, cost, outcome.cost_ns, pending);
    else
        pacer_cost_add_local(pacer, cost, outcome.position, pending);
}

void pacer_flow_set_method(struct pacer_group *flow, struct pacer_cost *method)
{
    if (flow->method == method) return;

    /* While a flow mixes methods, its answers say nothing about any one of them. */
    if (!pacer_group_is_idle(flow)) {
        flow->method = NULL;
        return;
    }

    flow->method = method;
    flow->cost = (struct pacer_cost){0};
}

/* A new flow is expected to be like its method. */
static const struct pacer_cost *pacer_cost_of(const struct pacer_group *group)
{
    return group->cost.samples > 0 || group->method == NULL ? &group->cost : group->method;
}

/* How much of the budget a command takes. A single long command must neither keep all others out, nor leave the state
 * machine idle after it, so it takes two to fill the budget. Commands of unknown cost are tried a few at a time. */
static uint64_t pacer_weight_ns(const struct pacer *pacer, const struct pacer_cost *cost)
{
    if (cost->samples == 0 && !cost->is_guessed) return pacer->horizon_ns / PACER_UNKNOWN_MAX + 1;
    return MIN(cost->average_ns, pacer->horizon_ns / 8 * 5);
}

/* Bring the pacer's sums up to date, after any change to a flow. */
static void pacer_count_work(struct pacer *pacer, struct pacer_group *flow)
{
    lk_assert(pacer->work.pending_ns >= flow->work.pending_ns);
    lk_assert(pacer->work.known_ns >= flow->work.known_ns);

    const struct pacer_cost *cost = pacer_cost_of(flow);
    const uint64_t weight_ns = pacer_weight_ns(pacer, cost);
    const uint64_t known = cost->samples > 0 ? flow->pending : 0;
    const struct pacer_work work = {.pending_ns = flow->pending * weight_ns,
                                    .known_ns = known * weight_ns,
                                    .full_ns = known * cost->average_ns,
                                    .waiting_ns = flow->queue_length * MAX(cost->average_ns, weight_ns)};

    pacer->work.pending_ns += work.pending_ns - flow->work.pending_ns;
    pacer->work.known_ns += work.known_ns - flow->work.known_ns;
    pacer->work.full_ns += work.full_ns - flow->work.full_ns;
    pacer->work.waiting_ns += work.waiting_ns - flow->work.waiting_ns;
    flow->work = work;

    lk_assert(pacer->work.known_ns <= pacer->work.pending_ns);
}

/* --- the budget --- */

/* The work that all nodes together may have pending. Commands that collect during a timer or a query may all follow it.
 * Otherwise they would get only one horizon between two timers, however long those take. */
static uint64_t pacer_budget_ns(const struct pacer *pacer)
{
    return pacer->horizon_ns + pacer->pause_ns;
}

static bool pacer_has_budget(const struct pacer *pacer)
{
    return 100 * pacer->work.pending_ns < pacer->share_percent * pacer_budget_ns(pacer) ||
           pacer->node.pending < pacer->options.window_min;
}

void pacer_configure(struct pacer *pacer, struct pacer_options options)
{
    lk_assert(options.window_min > 0);

    /* The state machine needs work for as long as the next commands are on their way. */
    options.commit_ns = MIN(options.commit_ns, PACER_COMMIT_NS_MAX);
    pacer->horizon_ns = PACER_BACKLOG_NS + 2 * options.commit_ns;
    pacer->options = options;
    pacer->node.window = MIN(pacer->node.window, options.window_max);
}

/* The increase of a total that returns to zero when the state machine restarts. */
static uint64_t pacer_increase_ns(uint64_t before_ns, uint64_t after_ns)
{
    return after_ns - MIN(after_ns, before_ns);
}

/* The strain is the backlog that a somewhat slower state machine would have. Under a light load it keeps returning to
 * zero, and under an overload it grows steadily. */
static void pacer_update_strain(struct pacer *pacer, uint64_t busy_ns, uint64_t passed_ns)
{
    const uint64_t strain_ns = pacer->strain_ns + busy_ns;
    const uint64_t relief_ns = passed_ns / 100 * PACER_LIGHT_PERCENT;

    pacer->strain_ns = MIN(strain_ns - MIN(relief_ns, strain_ns), PACER_STRAIN_NS_MAX);
}

/* A long queue at this node shows an overload before the state machine has worked on it. */
static uint64_t pacer_strain_ns(const struct pacer *pacer)
{
    const uint64_t queued_ns = pacer->work.known_ns + pacer->work.waiting_ns;
    return pacer->strain_ns + queued_ns - MIN(queued_ns, PACER_BACKLOG_NS);
}

/* Whether the state machine has time to spare, as seen by a call with left_ns until its deadline. */
static bool pacer_load_is_light(const struct pacer *pacer, uint64_t left_ns)
{
    return pacer_strain_ns(pacer) < MIN(left_ns, PACER_STRAIN_NS_MAX / 2);
}

/* All nodes feed one log, so each leaves the others nearly the part of the time that they have recently used. Taking
 * a little more makes the shares of busy nodes converge. */
static void pacer_update_share(struct pacer *pacer, uint64_t command_ns, uint64_t passed_ns)
{
    const uint64_t period_ms = PACER_SHARE_NS / NS_PER_MS;
    const uint64_t kept_ms = period_ms - MIN(passed_ns / NS_PER_MS, period_ms);

    pacer->total_ns = pacer->total_ns / period_ms * kept_ms + command_ns;
    pacer->own_ns = pacer->own_ns / period_ms * kept_ms + pacer->unobserved_ns;
    pacer->unobserved_ns = 0;

    /* Idle time is free for any node to use. Under strain there is none, even if most of the last second was idle. */
    const uint64_t calm_ns = PACER_BACKLOG_NS - MIN(pacer_strain_ns(pacer), PACER_BACKLOG_NS);
    const uint64_t period_ns = MAX(calm_ns * (PACER_SHARE_NS / PACER_BACKLOG_NS), pacer->horizon_ns);

    const uint64_t foreign_ns = pacer->total_ns - MIN(pacer->own_ns, pacer->total_ns);
    const uint64_t foreign_percent = PACER_YIELD_PERCENT * foreign_ns / MAX(pacer->total_ns, period_ns);
    pacer->share_percent = MAX(100 - foreign_percent, PACER_SHARE_PERCENT_MIN);
}

void pacer_observe(struct pacer *pacer, struct pacer_machine_time time, uint64_t now_ns)
{
    if (pacer->observed_ns == 0) pacer->observed = time;

    const uint64_t command_ns = pacer_increase_ns(pacer->observed.command_ns, time.command_ns);
    const uint64_t paused_ns = pacer_increase_ns(pacer->observed.pause_ns, time.pause_ns);
    pacer_update_strain(pacer, command_ns + paused_ns, now_ns - pacer->observed_ns);
    pacer_update_share(pacer, command_ns, now_ns - pacer->observed_ns);

    /* A pause is added to the total at its end, so one observation sees all of it. */
    const uint64_t pause_ns = MIN(paused_ns, PACER_PAUSE_NS_MAX);
    if (pause_ns >= pacer->pause_ns || now_ns - pacer->paused_ns > PACER_PEAK_NS) {
        pacer->pause_ns = pause_ns;
        pacer->paused_ns = now_ns;
    }

    pacer->observed = time;
    pacer->observed_ns = now_ns;
}

/* --- windows --- */

/* The first window is larger where each step of growth takes longer. */
static uint32_t pacer_first_window(const struct pacer *pacer)
{
    return PACER_GROWTH + (uint32_t)(pacer->options.commit_ns / PACER_START_NS);
}

/* A few cheap commands prove little about a large burst (RFC 7661). So a window grows only as far as it is used, and
 * shrinks when it is not. */
static void pacer_resize_window(const struct pacer *pacer, struct pacer_group *group, uint32_t used, uint64_t now_ns)
{
    uint64_t window = MAX(pacer_first_window(pacer), (uint64_t)PACER_GROWTH * used);
    if (window < group->window && now_ns - group->window_ns <= PACER_PEAK_NS) return;

    window = MAX(window, pacer->options.window_min);
    group->window = (uint32_t)MIN(window, pacer->options.window_max);
    group->window_ns = now_ns;
}

void pacer_group_open(const struct pacer *pacer, struct pacer_group *group, struct pacer_group *parent,
                      uint64_t bytes_max)
{
    *group = (struct pacer_group){.parent = parent, .bytes_max = bytes_max};
    TAILQ_INIT(&group->queue);
    pacer_resize_window(pacer, group, 0, 0);
}

void pacer_open(struct pacer *pacer, struct pacer_options options)
{
    *pacer = (struct pacer){.share_percent = 100};
    pacer_configure(pacer, options);
    pacer_group_open(pacer, &pacer->node, NULL, UINT64_MAX);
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
    return pacer_has_budget(pacer);
}

bool pacer_is_in_time(const struct pacer *pacer, const struct pacer_group *flow, const struct pacer_waiter *waiter,
                      uint64_t left_ns)
{
    if (left_ns >= PACER_RESERVE_NS) return true;

    /* Only an admitted command can correct an estimate. So an idle node tries any new command, and an idle flow is not
     * judged by an old cost. */
    if (pacer->node.pending == 0 && pacer->turn != waiter) return true;

    const struct pacer_cost *cost = pacer_cost_of(flow);
    const bool is_old = flow->pending == 0 && pacer->observed_ns - cost->measured_ns > PACER_PEAK_NS;
    const uint64_t own_ns = cost->samples == 0 || is_old ? 0 : cost->average_ns;

    /* Under a light load, the command takes nobody's place, and only has to fit. The weight of those before it is
     * added as a margin, because an overload may be beginning. */
    const uint64_t answer_ns = pacer->options.commit_ns + pacer->work.full_ns + own_ns;
    if (pacer_load_is_light(pacer, left_ns) && answer_ns + pacer->work.known_ns <= left_ns) return true;

    /* The log also holds the other nodes' commands. Half of the time is kept as a margin. */
    return 100 * (pacer->work.known_ns + own_ns) <= pacer->share_percent * (left_ns / 2);
}

void pacer_begin(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, uint64_t now_ns)
{
    lk_assert(flow->parent != NULL);
    lk_assert(flow->parent->parent == &pacer->node);

    for (struct pacer_group *group = flow; group != NULL; group = group->parent) {
        /* After a long rest, the window has to grow again. */
        if (group->pending == 0) pacer_resize_window(pacer, group, 0, now_ns);

        group->pending++;
        group->pending_bytes += bytes;
        if (group->turn_left == 0) continue;

        /* At the end of its turn the group leaves the queue, and pacer_requeue() adds it to the tail. */
        group->turn_left--;
        if (group->turn_left == 0 && group->place.group != NULL) pacer_queue_remove(&group->place);
    }

    pacer_count_work(pacer, flow);
    pacer_requeue(flow);
}

static void pacer_count_answer(struct pacer *pacer, struct pacer_group *flow, struct pacer_outcome outcome,
                               uint64_t now_ns)
{
    /* A burst that had to wait for its first cost must not also lose a step of growth. */
    const bool has_waited_for_cost = flow->queue_length > 0 && pacer_cost_of(flow)->samples == 0;
    const uint32_t used_min = has_waited_for_cost ? pacer_first_window(pacer) : 0;

    if (flow->method != NULL) pacer_cost_learn(pacer, flow->method, outcome, pacer->node.pending);
    pacer_cost_learn(pacer, &flow->parent->cost, outcome, flow->parent->pending);
    pacer_cost_learn(pacer, &flow->cost, outcome, flow->pending);

    /* While the average still remembers cheap commands, expensive ones must not widen the flow's window. */
    const bool is_wide_enough = flow->window * flow->cost.latest_ns >= pacer_budget_ns(pacer);

    for (struct pacer_group *group = flow; group != NULL; group = group->parent) {
        uint32_t used = MAX(group->pending, used_min);
        if (group == flow && is_wide_enough) used = MIN(used, flow->window / PACER_GROWTH);
        pacer_resize_window(pacer, group, used, now_ns);
    }

    pacer->unobserved_ns += outcome.has_cost ? outcome.cost_ns : pacer_cost_of(flow)->average_ns;
    pacer->answered_ns = now_ns;
}

void pacer_finish(struct pacer *pacer, struct pacer_group *flow, uint64_t bytes, struct pacer_outcome outcome,
                  uint64_t now_ns)
{
    lk_assert(flow->pending > 0);

    if (outcome.has_cost || outcome.position != 0) pacer_count_answer(pacer, flow, outcome, now_ns);

    for (struct pacer_group *group = flow; group != NULL; group = group->parent) {
        lk_assert(group->pending > 0);
        lk_assert(group->pending_bytes >= bytes);
        group->pending--;
        group->pending_bytes -= bytes;
    }

    pacer_count_work(pacer, flow);
    pacer_requeue(flow);

    /* Whatever outlived the last command would count against all later ones. */
    if (flow->pending == 0) lk_assert(flow->pending_bytes == 0);
    if (pacer->node.pending == 0) lk_assert(pacer->work.pending_ns == 0);
}

/* --- turns --- */

void pacer_wait(struct pacer *pacer, struct pacer_group *flow, struct pacer_waiter *waiter, bool is_first)
{
    lk_assert(flow->parent != NULL);
    lk_assert(flow->parent->parent == &pacer->node);

    pacer_queue_add(flow, waiter, is_first);
    pacer_count_work(pacer, flow);
    pacer_requeue(flow);
}

uint64_t pacer_wait_ns_max(uint64_t left_ns)
{
    return left_ns - MIN(left_ns / 2, PACER_RESERVE_NS);
}

bool pacer_drains_in_time(const struct pacer *pacer, uint64_t left_ns, uint64_t now_ns)
{
    /* Costs predict nothing if commands wait for something other than the budget. */
    if (pacer_has_budget(pacer)) return false;

    const uint64_t share_percent = pacer_load_is_light(pacer, left_ns) ? 100 : pacer->share_percent;
    const uint64_t work_ns = 100 * (pacer->work.pending_ns + pacer->work.waiting_ns) / share_percent;

    /* A state machine that has stopped answering may stay silent for as long again. */
    return work_ns + (now_ns - pacer->answered_ns) <= left_ns / 4 * 3;
}

void pacer_leave(struct pacer *pacer, struct pacer_waiter *waiter)
{
    struct pacer_group *flow = waiter->group;
    if (pacer->turn == waiter) pacer->turn = NULL;
    if (flow == NULL) return;

    pacer_queue_remove(waiter);
    pacer_count_work(pacer, flow);
    pacer_requeue(flow);
}

/* The group at the head of this group's queue. If its turn begins now, the turn gets its length. */
static struct pacer_group *pacer_first_group(const struct pacer *pacer, struct pacer_group *parent)
{
    struct pacer_group *group = (struct pacer_group *)TAILQ_FIRST(&parent->queue);
    lk_assert(group != NULL);
    lk_assert(group->parent == parent);

    /* Only a group that can begin a command is queued. */
    lk_assert(group->queue_length > 0);
    lk_assert(pacer_group_has_space(group));
    if (group->turn_left > 0) return group;

    /* Turns have equal time. With equal counts, cheap commands would be as slow as a neighbour's expensive ones. */
    const uint64_t turn_ns = pacer->horizon_ns / PACER_ROUNDS / parent->queue_length;
    const uint64_t commands = turn_ns / (pacer_weight_ns(pacer, pacer_cost_of(group)) + 1);

    group->turn_left = (uint32_t)MAX(1, MIN(commands, group->window));
    return group;
}

struct pacer_waiter *pacer_next(struct pacer *pacer)
{
    pacer->turn = NULL;
    if (pacer->node.queue_length == 0 || !pacer_group_has_space(&pacer->node) || !pacer_has_budget(pacer)) return NULL;

    struct pacer_group *client = pacer_first_group(pacer, &pacer->node);
    struct pacer_group *flow = pacer_first_group(pacer, client);
    struct pacer_waiter *waiter = TAILQ_FIRST(&flow->queue);
    lk_assert(waiter->group == flow);

    pacer_leave(pacer, waiter);
    pacer->turn = waiter;
    return waiter;
}
