/* SPDX-License-Identifier: Apache-2.0 */
/* query_waits.c - reports a node on which commands mostly wait for queries, and names the method. Thread: loop.
 *
 * A query that never polls keeps the state machine thread until it returns (H9). If each one is shorter than the limits
 * of the watchdog and the apply lag, nothing else shows that the cluster hardly writes.
 *
 * The node takes samples, so the runner pays nothing, and no plugin has to cooperate. If a query is running while
 * committed entries wait, the time until the next sample counts for that query's method. The answer to a query wakes
 * the loop, so that time ends soon after the query. */
#include <string.h>
#include <sys/param.h>

#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"

#define QUERY_WAITS_PERIOD_NS     (10000 * NODE_MS)
#define QUERY_WAITS_PROBLEM_NS    (2000 * NODE_MS) /* within a period */
#define QUERY_WAITS_SAMPLE_NS_MAX (500 * NODE_MS)  /* a longer gap means that the host was paused */

struct node_query_waits {
    /* The last sample. */
    uint64_t sampled_ns; /* 0 = no command was waiting for a query */
    uint32_t row;        /* of the query's method, in the child's profile */

    /* The current period, which begins with a wait. */
    uint64_t period_end_ns;
    uint64_t apply_ns; /* the runner's total at its beginning */
    uint64_t waited_ns, waited_by_row_ns[PROFILE_METHODS_MAX];
    uint32_t worst_row;

    uint64_t problem_end_ns;
    struct profile_key method; /* valid until then */
};

static bool query_waits_is_learner(const struct apply *apply)
{
    const struct configuration_member *self = node_configurations_find(&apply->replication, apply->identity.member_id);
    return self != NULL && self->role == CONFIGURATION_LEARNER;
}

static void query_waits_raise_problem(struct apply *apply)
{
    struct node_query_waits *w = apply->query_waits;
    const struct child *child = apply->machine->child;

    /* No client waits for a learner's commands, so long queries belong there. */
    if (!child_runs(child) || query_waits_is_learner(apply)) return;

    /* The child is untrusted, so check a copy of the name (X1). */
    w->method = child->channel.profile->rows[w->worst_row].key;
    if (!profile_key_is_valid(&w->method)) w->method = profile_fixed_keys[PROFILE_ROW_OTHER + PROFILE_QUERY];

    apply->changed |= apply->now_ns >= w->problem_end_ns;
    w->problem_end_ns = apply->now_ns + QUERY_WAITS_PERIOD_NS;
}

/* Count the time since the last sample, at which commands were waiting. */
static void query_waits_count(struct apply *apply)
{
    struct node_query_waits *w = apply->query_waits;
    const uint64_t apply_ns = node_machine_status(apply)->apply_ns;

    /* A new child counts from 0, and has other rows. */
    if (apply->now_ns >= w->period_end_ns || apply_ns < w->apply_ns) {
        w->period_end_ns = apply->now_ns + QUERY_WAITS_PERIOD_NS;
        w->apply_ns = apply_ns;
        w->waited_ns = 0;
        memset(w->waited_by_row_ns, 0, sizeof w->waited_by_row_ns);
    }

    const uint64_t waited_ns = MIN(apply->now_ns - w->sampled_ns, QUERY_WAITS_SAMPLE_NS_MAX);
    w->waited_ns += waited_ns;
    w->waited_by_row_ns[w->row] += waited_ns;
    if (w->waited_by_row_ns[w->row] > w->waited_by_row_ns[w->worst_row]) w->worst_row = w->row;

    const bool waits_mostly = w->waited_ns > apply_ns - w->apply_ns;
    if (waits_mostly && w->waited_ns >= QUERY_WAITS_PROBLEM_NS) query_waits_raise_problem(apply);
    w->sampled_ns = 0;
}

void node_query_waits_step(struct apply *apply)
{
    struct node_query_waits *w = apply->query_waits;
    if (w->sampled_ns != 0) query_waits_count(apply);

    const struct runner_status *status = node_machine_status(apply);
    if (status->call.kind != CALL_QUERY || status->applied_index >= apply->effects.commit) return;

    const uint32_t row = apply->machine->child->channel.profile->running;
    w->row = row != 0 && row < PROFILE_METHODS_MAX ? row : PROFILE_ROW_UNNAMED + PROFILE_QUERY;
    w->sampled_ns = apply->now_ns;
}

static void query_waits_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_query_waits *w = apply->query_waits;
    if (apply->now_ns >= w->problem_end_ns) return;

    node_warn(ret, PROBLEM_QUERIES_DELAY_COMMANDS,
              "commands on this node mostly wait for queries, above all for the method `%s`", w->method.name);
}

const struct apply_module node_query_waits_module = {NODE_STATE(query_waits), .status = query_waits_status};
