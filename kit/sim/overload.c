/* SPDX-License-Identifier: Apache-2.0 */
/* overload.c - a greedy client offers several times what the state machine can apply, beside a polite client. Each node
 * admits their commands through the real pacer, as the API server does. README.md defines the checks:
 *   L18  the cluster keeps answering at nearly its capacity
 *   L19  the polite client is served promptly
 *   L20  no call fails shortly after the burst
 *   L22  no call of a load that the cluster can serve is rejected
 *
 * The first burst has no other fault. During the second, the leader crashes, stops or pauses, and only the recovery is
 * required. Light loads follow. A command is announced to the checks when it is proposed, so they also find a rejected one in the log. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/units.h"
#include "kit/sim/world.h"
#include "server/node/apply/machine.h"
#include "server/node/layers.h"
#include "server/pacer/pacer.h"

#define OVERLOAD_BURST_NS    (6 * NS_PER_SECOND)
#define OVERLOAD_RECOVERY_NS (2 * NS_PER_SECOND)
#define OVERLOAD_CALM_NS     (2 * NS_PER_SECOND) /* watched after the recovery */
#define OVERLOAD_OBSERVE_NS  (50 * NS_PER_MS)    /* the API server's tick */
#define OVERLOAD_CHEAP_NS    (20 * NS_PER_US)

enum { OVERLOAD_GREEDY, OVERLOAD_POLITE, OVERLOAD_CLIENTS };
enum { OVERLOAD_FLOWS = 8, OVERLOAD_CALLS_MAX = 1 << 17, OVERLOAD_GOODPUT_PERCENT = 90 };

struct overload_call {
    struct pacer_waiter waiter; /* first, so that a waiter can be cast to its call */
    struct pacer_group *flow;
    uint64_t began_ns, reject_ns, deadline_ns;
    uint64_t command_hash;
    uint64_t answer_ns; /* when the answer reaches the API server */
    struct pacer_outcome outcome;
    STAILQ_ENTRY(overload_call) answer_link;
    uint8_t client, node;
    bool is_open;
};

/* What a node's API server keeps. It is lost with the process. */
struct overload_port {
    uint64_t starts; /* of the member, when the pacer was opened */
    struct pacer pacer;
    struct pacer_group clients[OVERLOAD_CLIENTS], flows[OVERLOAD_CLIENTS][OVERLOAD_FLOWS];
    struct pacer_cost method;
};

/* A chain of slow timers or queries at one node. The commands that have collected run between two of them. */
struct overload_pauses {
    uint64_t length_ns;   /* 0 = there are none */
    uint64_t end_ns;      /* of the current one; 0 = it has ended */
    raft_index collected; /* the next one follows this entry */
    uint64_t total_ns;
};

struct overload {
    struct world *world;
    struct overload_port ports[SIM_NODES_MAX];
    struct overload_pauses pauses[SIM_NODES_MAX];
    struct overload_call calls[OVERLOAD_CALLS_MAX];
    uint32_t oldest, count; /* no call before `oldest` is open */
    uint64_t due_ns[OVERLOAD_CLIENTS];
    uint64_t timeout_ns;                  /* of the greedy client's calls */
    STAILQ_HEAD(, overload_call) answers; /* the calls that wait for their answer_ns, the earliest first */

    /* Since overload_offer() began. */
    uint64_t offered_since_ns;
    uint64_t answered;      /* calls of any age that succeeded in time */
    uint64_t failed;        /* calls of this period */
    uint64_t polite_ns_max; /* the longest latency of this period; a failure counts as the timeout */
};

/* The time that a command needs even without a backlog: to a follower, to the leader and to a majority, and back. */
static uint64_t overload_path_ns(const struct sim_plan *plan)
{
    return 4 * plan->overload.link_ns;
}

static uint64_t overload_timeout_ns(const struct sim_plan *plan)
{
    return NS_PER_SECOND + 8 * overload_path_ns(plan);
}

static void overload_end_call(struct overload *overload, struct overload_call *call, bool is_answered)
{
    const uint64_t now_ns = overload->world->now_ns;
    const bool has_succeeded = is_answered && now_ns <= call->deadline_ns;
    call->is_open = false;

    if (has_succeeded) overload->answered++;
    if (call->began_ns < overload->offered_since_ns) return;

    if (!has_succeeded) overload->failed++;
    if (call->client == OVERLOAD_POLITE)
        overload->polite_ns_max =
            MAX(overload->polite_ns_max, (has_succeeded ? now_ns : call->deadline_ns) - call->began_ns);
}

/* --- the nodes --- */

static void overload_propose(struct overload *overload, struct overload_call *call)
{
    struct world *world = overload->world;
    struct member *m = &world->members[call->node];
    const uint64_t number = (uint64_t)(call - overload->calls);
    char text[48];
    const int bytes = snprintf(text, sizeof text, "put overload %llu", (unsigned long long)number);

    const struct node_command command = {.payload = (const uint8_t *)text, .payload_bytes = (uint32_t)bytes};
    const int rc = node_propose(m->host.node, &command, true, SIM_OVERLOAD | number);
    sim_host_wake(&m->host, NODE_LOOP);
    if (rc != 0) {
        overload_end_call(overload, call, false);
        return;
    }

    call->command_hash = checks_command_hash(COMMAND_MACHINE, 0, 0, text, command.payload_bytes);
    checks_attempt(world, call->command_hash, 1);
    pacer_begin(&overload->ports[call->node].pacer, call->flow, 0, world->now_ns);
}

/* As turn_ask() in the API server. */
static void overload_ask(struct overload *overload, struct overload_call *call)
{
    struct pacer *pacer = &overload->ports[call->node].pacer;
    const uint64_t left_ns = call->deadline_ns - MIN(call->deadline_ns, overload->world->now_ns);

    if (!pacer_is_in_time(pacer, call->flow, &call->waiter, left_ns))
        overload_end_call(overload, call, false);
    else if (pacer_admits(pacer, call->flow, &call->waiter))
        overload_propose(overload, call);
    else
        pacer_wait(pacer, call->flow, &call->waiter, false);
}

/* As turn_time_out() in the API server. */
static void overload_time_out(struct overload *overload, struct overload_call *call)
{
    struct pacer *pacer = &overload->ports[call->node].pacer;
    const uint64_t now_ns = overload->world->now_ns;
    const uint64_t left_ns = call->deadline_ns - MIN(call->deadline_ns, now_ns);

    if (pacer_drains_in_time(pacer, left_ns, now_ns)) {
        call->reject_ns = now_ns + pacer_wait_ns_max(left_ns);
        return;
    }

    pacer_leave(pacer, &call->waiter);
    overload_end_call(overload, call, false);
}

static void overload_finish(struct overload *overload, struct overload_call *call, bool is_answered)
{
    pacer_finish(&overload->ports[call->node].pacer, call->flow, 0, call->outcome, overload->world->now_ns);
    overload_end_call(overload, call, is_answered);
}

/* A simulated state machine answers first, and spends the command's time afterwards. The answer is held back for that
 * time, as a real one would be. */
static void overload_answered(struct world *world, uint64_t tag, const struct reply *outcome)
{
    struct overload *overload = world->overload;
    struct overload_call *call = &overload->calls[tag & ~SIM_OVERLOAD];

    if (outcome->error != 0) {
        if (outcome->error != LOCKSTEP_EUNKNOWN) checks_attempt(world, call->command_hash, -1);
        overload_finish(overload, call, false);
        return;
    }

    checks_told(world, outcome->position, outcome->index, call->command_hash, outcome->code, outcome->body,
                outcome->body_bytes);
    call->answer_ns = world->now_ns + world->plan.command_ns;
    call->outcome = (struct pacer_outcome){outcome->position, outcome->has_cost, outcome->cost_ms * NS_PER_MS};
    STAILQ_INSERT_TAIL(&overload->answers, call, answer_link);
}

static void overload_deliver_answers(struct overload *overload)
{
    struct overload_call *call;
    while ((call = STAILQ_FIRST(&overload->answers)) != NULL && call->answer_ns <= overload->world->now_ns) {
        STAILQ_REMOVE_HEAD(&overload->answers, answer_link);
        if (call->is_open) overload_finish(overload, call, true); /* otherwise its node has died */
    }
}

static bool overload_port_is_open(const struct overload *overload, unsigned node)
{
    const struct member *m = &overload->world->members[node];
    return m->host.node != NULL && m->starts == overload->ports[node].starts;
}

static bool overload_read_local_cost(const void *node, uint64_t position, uint64_t *ret_ns)
{
    return node_command_cost(node, position, ret_ns);
}

static void overload_open_port(struct overload_port *port, const struct member *m, struct pacer_options options)
{
    *port = (struct overload_port){.starts = m->starts};
    pacer_open(&port->pacer, options);

    for (unsigned c = 0; c < OVERLOAD_CLIENTS; c++) {
        pacer_group_open(&port->pacer, &port->clients[c], &port->pacer.node, UINT64_MAX);
        for (unsigned f = 0; f < OVERLOAD_FLOWS; f++) {
            pacer_group_open(&port->pacer, &port->flows[c][f], &port->clients[c], UINT64_MAX);
            pacer_flow_set_method(&port->flows[c][f], &port->method);
        }
    }
}

/* Keep a member's state machine busy with its chain of pauses. */
static void overload_pause_machine(struct overload_pauses *pauses, struct member *m)
{
    const uint64_t now_ns = m->world->now_ns;
    if (pauses->length_ns == 0 || m->host.node == NULL || now_ns < pauses->end_ns) return;

    if (pauses->end_ns != 0) {
        pauses->end_ns = 0;
        pauses->total_ns += pauses->length_ns;
        pauses->collected = raft_commit_index(m->host.node->raft);
    }
    if (node_machine_status(&m->host.node->apply)->applied_index < pauses->collected) return;

    pauses->end_ns = MAX(now_ns, m->host.blocked_ns[NODE_MACHINE]) + pauses->length_ns;
    sim_host_block(&m->host, NODE_MACHINE, pauses->end_ns - now_ns);
}

static void overload_serve_port(struct overload *overload, const struct member *m)
{
    struct overload_port *port = &overload->ports[m->i];
    if (m->host.node == NULL || world_paused(m)) return;

    const uint64_t now_ns = overload->world->now_ns;
    const struct pacer_options options = {.commit_ns = node_commit_estimate_ns(m->host.node),
                                          .window_min = 1,
                                          .window_max = NODE_FORWARDS_MAX / 2,
                                          .read_local_cost = overload_read_local_cost,
                                          .context = m->host.node};
    if (!overload_port_is_open(overload, m->i)) overload_open_port(port, m, options);

    if (now_ns - port->pacer.observed_ns >= OVERLOAD_OBSERVE_NS) {
        const struct node_machine_time time = node_machine_time(m->host.node);
        const uint64_t pause_ns = time.pause_ns + overload->pauses[m->i].total_ns;

        pacer_configure(&port->pacer, options);
        pacer_observe(&port->pacer, (struct pacer_machine_time){time.command_ns, pause_ns}, now_ns);
    }

    for (struct pacer_waiter *waiter; (waiter = pacer_next(&port->pacer)) != NULL;)
        overload_ask(overload, (struct overload_call *)waiter);
}

/* End the calls that have waited too long, and those whose node has died. */
static void overload_expire(struct overload *overload)
{
    while (overload->oldest < overload->count && !overload->calls[overload->oldest].is_open) overload->oldest++;

    for (uint32_t i = overload->oldest; i < overload->count; i++) {
        struct overload_call *call = &overload->calls[i];
        if (!call->is_open) continue;

        if (!overload_port_is_open(overload, call->node)) {
            overload_end_call(overload, call, false);
        } else if (call->waiter.group != NULL && overload->world->now_ns >= call->reject_ns) {
            overload_time_out(overload, call);
        }
    }
}

/* --- the clients --- */

static void overload_begin_call(struct overload *overload, unsigned client)
{
    struct world *world = overload->world;
    const struct sim_plan *plan = &world->plan;
    const bool is_greedy = client == OVERLOAD_GREEDY;
    const unsigned node = (unsigned)random_below(&world->random, is_greedy ? plan->overload.nodes : plan->nodes);
    const uint64_t flow = is_greedy ? random_below(&world->random, plan->overload.flows) : 0;
    const uint64_t timeout_ns = is_greedy ? overload->timeout_ns : 5 * overload_timeout_ns(plan);

    lk_assert(overload->count < OVERLOAD_CALLS_MAX);
    struct overload_call *call = &overload->calls[overload->count++];
    *call = (struct overload_call){.flow = &overload->ports[node].flows[client][flow],
                                   .began_ns = world->now_ns,
                                   .reject_ns = world->now_ns + pacer_wait_ns_max(timeout_ns),
                                   .deadline_ns = world->now_ns + timeout_ns,
                                   .client = (uint8_t)client,
                                   .node = (uint8_t)node,
                                   .is_open = true};

    if (!overload_port_is_open(overload, node))
        overload_end_call(overload, call, false);
    else if (world_paused(&world->members[node]))
        pacer_wait(&overload->ports[node].pacer, call->flow, &call->waiter, false); /* as in the socket */
    else
        overload_ask(overload, call);
}

/* Let a millisecond pass. */
static void overload_step(struct overload *overload, uint64_t step)
{
    struct world *world = overload->world;
    world_run_until(world, world->now_ns + NS_PER_MS);

    bool has_lost_port = false;
    for (unsigned i = 0; i < world->plan.nodes; i++)
        has_lost_port |= world->members[i].host.node != NULL && !overload_port_is_open(overload, i);
    if (step % 50 == 0 || has_lost_port) overload_expire(overload);
    overload_deliver_answers(overload);

    for (unsigned i = 0; i < world->plan.nodes; i++) {
        overload_pause_machine(&overload->pauses[i], &world->members[i]);
        overload_serve_port(overload, &world->members[i]);
    }
}

static void overload_reset_counts(struct overload *overload)
{
    overload->offered_since_ns = overload->due_ns[OVERLOAD_GREEDY] = overload->world->now_ns;
    overload->answered = overload->failed = overload->polite_ns_max = 0;
}

/* Let the greedy client offer this percentage of the capacity, and the polite client at most 5 %. The counts of the
 * outcomes begin anew. */
static void overload_offer(struct overload *overload, uint64_t percent, uint64_t period_ns)
{
    struct world *world = overload->world;
    const uint64_t command_ns = world->plan.command_ns;
    const uint64_t intervals_ns[OVERLOAD_CLIENTS] = {command_ns * 100 / percent, MAX(20 * command_ns, 200 * NS_PER_MS)};

    overload_reset_counts(overload);
    for (uint64_t step = 0; step < period_ns / NS_PER_MS; step++) {
        overload_step(overload, step);
        for (unsigned c = 0; c < OVERLOAD_CLIENTS; c++)
            for (; overload->due_ns[c] <= world->now_ns; overload->due_ns[c] += intervals_ns[c])
                overload_begin_call(overload, c);
    }
}

/* Run without new calls until every call has ended, and for at least this long. */
static void overload_rest(struct overload *overload, uint64_t period_ns)
{
    for (uint64_t step = 0; step < period_ns / NS_PER_MS || overload->oldest < overload->count; step++)
        overload_step(overload, step);
}

/* --- the checks --- */

static void overload_check_burst(struct overload *overload)
{
    struct world *world = overload->world;
    const struct sim_plan *plan = &world->plan;

    /* The windows open, and the queues fill. */
    overload_offer(overload, plan->overload.percent, overload_timeout_ns(plan));
    overload_offer(overload, plan->overload.percent, OVERLOAD_BURST_NS);

    const uint64_t possible = OVERLOAD_BURST_NS / plan->command_ns;
    if (100 * overload->answered < OVERLOAD_GOODPUT_PERCENT * possible)
        world_violated(world, "L18: %llu calls have succeeded in a burst, where %llu were possible",
                       (unsigned long long)overload->answered, (unsigned long long)possible);

    /* A call may wait for a place in the window, and then for the backlog. Each node adds a few commands to that. */
    const uint64_t bound_ns = 400 * NS_PER_MS + 4 * overload_path_ns(plan) + 4 * plan->command_ns * plan->nodes;
    if (overload->polite_ns_max > bound_ns)
        world_violated(world, "L19: a call of the polite client has taken %llu ms, where %llu are allowed",
                       (unsigned long long)(overload->polite_ns_max / NS_PER_MS),
                       (unsigned long long)(bound_ns / NS_PER_MS));
}

static void overload_check_recovery(struct overload *overload)
{
    const uint64_t timeout_ns = overload_timeout_ns(&overload->world->plan);
    overload_offer(overload, 50, OVERLOAD_RECOVERY_NS);
    overload_offer(overload, 50, OVERLOAD_CALM_NS + timeout_ns);

    if (overload->failed > 0)
        world_violated(overload->world, "L20: %llu calls have failed after the burst was over",
                       (unsigned long long)overload->failed);
}

/* A load that the cluster can serve within its deadlines. */
struct overload_light {
    const char *name;
    uint64_t command_ns, interval_ns, timeout_ns;
    uint32_t calls, bunch; /* so many calls arrive together */
    uint32_t paused_nodes; /* the first ones */
};

static void overload_check_light_load(struct overload *overload, const struct overload_light *load)
{
    struct world *world = overload->world;
    world->plan.command_ns = load->command_ns;
    overload->timeout_ns = load->timeout_ns;

    /* The nodes know nothing about this load. */
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        overload->ports[i].starts = UINT64_MAX;
        overload->pauses[i].length_ns = i < load->paused_nodes ? world->plan.overload.pause_ns : 0;
    }
    overload_rest(overload, 2 * NS_PER_SECOND);

    overload_reset_counts(overload);
    for (uint64_t step = 0, calls = 0; calls < load->calls; step++) {
        for (; calls < load->calls && calls / load->bunch * load->interval_ns <= step * NS_PER_MS; calls++)
            overload_begin_call(overload, OVERLOAD_GREEDY);
        overload_step(overload, step);
    }
    overload_rest(overload, 0);

    if (overload->failed > 0)
        world_violated(world, "L22: %llu of %u calls have failed in %s", (unsigned long long)overload->failed,
                       load->calls, load->name);
}

static void overload_check_light_loads(struct overload *overload)
{
    struct world *world = overload->world;
    const struct sim_plan *plan = &world->plan;

    /* A write may wait for the flush before it. */
    const uint64_t path_ns = overload_path_ns(plan) + 2 * plan->overload.flush_ns;
    const uint64_t patient_ns = 2 * NS_PER_SECOND + 4 * (path_ns + plan->overload.pause_ns);
    const struct overload_light loads[] = {
        {"a burst of cheap commands", OVERLOAD_CHEAP_NS, 0, 200 * NS_PER_MS + 6 * path_ns, 100, 1, 0},
        {"a burst with 0.6 s of work", 8 * NS_PER_MS, 0, NS_PER_SECOND + 6 * path_ns, 75, 1, 0},
        {"a load of 40 % with short deadlines", 50 * NS_PER_MS, 500 * NS_PER_MS, 350 * NS_PER_MS + 6 * path_ns, 40, 4,
         0},
        {"commands that need much of their deadline", 300 * NS_PER_MS, 1500 * NS_PER_MS, 720 * NS_PER_MS + 6 * path_ns,
         8, 2, 0},
        {"cheap commands beside queries", OVERLOAD_CHEAP_NS, 7 * NS_PER_MS, patient_ns, 500, 1, 1},
        {"cheap commands beside timers", OVERLOAD_CHEAP_NS, 7 * NS_PER_MS, patient_ns, 500, 1, plan->nodes},
        {"a load of 40 % beside timers", 4 * NS_PER_MS, 10 * NS_PER_MS, patient_ns, 800, 1, plan->nodes},
    };

    overload_rest(overload, 0);
    for (unsigned i = 0; i < plan->nodes; i++) world->members[i].host.slow.flush_ns = plan->overload.flush_ns;
    for (size_t i = 0; i < sizeof loads / sizeof *loads; i++) overload_check_light_load(overload, &loads[i]);
    for (unsigned i = 0; i < plan->nodes; i++) world->members[i].host.slow.flush_ns = 0;
}

static void overload_harm_leader(struct world *world)
{
    struct member *leader = world->members;
    while (leader + 1 < world->members + world->plan.nodes && world_leader(leader) != leader->i) leader++;

    const uint64_t length_ns = random_between(&world->random, 100 * NS_PER_MS, 2 * NS_PER_SECOND);
    switch (random_below(&world->random, 3)) {
    case 0: world_crash(world, leader->i, false, world->now_ns + length_ns); break;
    case 1: world_pause(world, leader->i, length_ns); break;
    default: leader->stopping = true; node_stop(leader->host.node);
    }
}

void overload_run(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    const struct sim_plan original = *plan;
    struct overload *overload = calloc(1, sizeof *overload);
    lk_assert(overload != NULL);

    overload->world = world;
    STAILQ_INIT(&overload->answers);
    overload->due_ns[OVERLOAD_POLITE] = world->now_ns;
    overload->timeout_ns = overload_timeout_ns(plan);
    world->overload = overload;
    world->overload_answered = overload_answered;
    plan->command_ns = plan->overload.command_ns;
    plan->fault_length_ns_max = NS_PER_SECOND; /* until a stopped node starts again */

    overload_offer(overload, 50, 2 * NS_PER_SECOND);
    overload_check_burst(overload);
    overload_check_recovery(overload);

    /* The burst outlasts the election. */
    overload_offer(overload, plan->overload.percent, NS_PER_SECOND);
    overload_harm_leader(world);
    overload_offer(overload, plan->overload.percent, 2 * NS_PER_SECOND + 10 * plan->election_timeout_ns);
    overload_check_recovery(overload);

    /* This also ends every call, so the nodes have no answer left for the calls that are freed. */
    overload_check_light_loads(overload);

    *plan = original;
    world->overload = NULL;
    free(overload);
}
