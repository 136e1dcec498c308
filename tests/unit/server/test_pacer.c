/* SPDX-License-Identifier: Apache-2.0 */
/* test_pacer.c - admission control in front of a model of the cluster: a command is committed after a fixed time, and
 * then applied in order. The simulator adds deadlines, real nodes and faults. */
#include <string.h>
#include <sys/param.h>

#include "server/pacer/pacer.h"
#include "tests/support/unit.h"

#define US UINT64_C(1000)
#define MS (1000 * US)

enum { NODES = 2, LOADS = 3, LOG_MAX = 1 << 16 };

/* A client with one flow, which sends like a stream. */
struct load {
    struct pacer_waiter waiter;
    struct pacer *pacer;
    struct pacer_group client, flow;
    uint64_t cost_ns;
    uint64_t unsent, in_flight_max;
    uint64_t left_ns; /* the deadline of each command; 0 = none */
    uint64_t answered, rejected;
};

static struct model {
    uint64_t now_ns, commit_ns;
    struct pacer pacers[NODES];
    struct load loads[LOADS];
    struct {
        struct load *load;
        uint64_t applied_ns;
    } log[LOG_MAX];
    uint64_t first, end;
    uint64_t idle_ns;        /* when the state machine will have applied the whole log */
    uint64_t backlog_ns_max; /* the longest time from a proposal to its answer */
} model;

static void open_model(uint64_t commit_ns)
{
    memset(&model, 0, sizeof model);
    model.now_ns = 10000 * MS;
    model.commit_ns = commit_ns;
    for (unsigned i = 0; i < NODES; i++)
        pacer_open(&model.pacers[i], (struct pacer_options){commit_ns, .window_min = 1, .window_max = LOG_MAX / NODES});
}

static struct load *open_load(unsigned index, unsigned node, uint64_t cost_ns, uint64_t count)
{
    struct load *load = &model.loads[index];
    *load = (struct load){.pacer = &model.pacers[node], .cost_ns = cost_ns, .unsent = count, .in_flight_max = LOG_MAX};
    pacer_group_open(load->pacer, &load->client, &load->pacer->node, UINT64_MAX);
    pacer_group_open(load->pacer, &load->flow, &load->client, UINT64_MAX);
    return load;
}

static void send_commands(struct load *load)
{
    while (load->unsent > 0 && load->flow.pending < load->in_flight_max && load->waiter.group == NULL) {
        if (load->left_ns != 0 && !pacer_is_in_time(load->pacer, &load->waiter, load->left_ns)) {
            load->unsent--;
            load->rejected++;
            continue;
        }

        if (!pacer_admits(load->pacer, &load->flow, &load->waiter)) {
            pacer_wait(&load->flow, &load->waiter, false);
            return;
        }

        pacer_begin(load->pacer, &load->flow, 0, model.now_ns);
        load->unsent--;
        model.idle_ns = MAX(model.idle_ns, model.now_ns + model.commit_ns) + load->cost_ns;
        model.backlog_ns_max = MAX(model.backlog_ns_max, model.idle_ns - model.now_ns);
        model.log[model.end % LOG_MAX].load = load;
        model.log[model.end++ % LOG_MAX].applied_ns = model.idle_ns;
    }
}

/* Run in steps of a millisecond, like the API server's clock. The counts begin anew. */
static void run_for(unsigned ms)
{
    model.backlog_ns_max = 0;
    for (unsigned i = 0; i < LOADS; i++) model.loads[i].answered = 0;

    for (unsigned step = 0; step < ms; step++) {
        for (unsigned i = 0; i < LOADS; i++) send_commands(&model.loads[i]);
        for (unsigned i = 0; i < NODES; i++)
            for (struct pacer_waiter *waiter; (waiter = pacer_next(&model.pacers[i])) != NULL;)
                send_commands((struct load *)waiter);

        model.now_ns += MS;
        while (model.first < model.end && model.log[model.first % LOG_MAX].applied_ns <= model.now_ns) {
            struct load *load = model.log[model.first++ % LOG_MAX].load;
            pacer_finish(load->pacer, &load->flow, 0, true, model.now_ns);
            load->answered++;
        }
    }
}

TEST_LOOP(loader_keeps_the_machine_busy_with_a_short_backlog, 0, 9)
{
    static const uint64_t costs_ns[] = {50 * US, 10 * MS, 100 * MS}, commits_ns[] = {0, 20 * MS, 300 * MS};
    const uint64_t cost_ns = costs_ns[_i % 3], commit_ns = commits_ns[_i / 3];
    open_model(commit_ns);
    const struct load *loader = open_load(0, 0, cost_ns, UINT64_MAX);

    run_for(7000);
    run_for(5000);
    ck_assert_uint_ge(loader->answered * cost_ns, 4900 * MS);
    ck_assert_uint_le(model.backlog_ns_max, 110 * MS + 2 * commit_ns + 2 * cost_ns);
}

TEST(first_burst_of_a_hundred_commands_takes_four_round_trips)
{
    open_model(20 * MS);
    const struct load *load = open_load(0, 0, 0, 100);
    run_for(4 * 20);
    ck_assert_uint_eq(load->answered, 100);

    model.loads[0].unsent = 100;
    run_for(20);
    ck_assert_uint_eq(load->answered, 100);
}

TEST_LOOP(cheap_commands_leave_no_large_window_to_expensive_ones, 0, 3)
{
    enum { AFTER_A_TRICKLE, AFTER_A_REST, IN_ANOTHER_FLOW };
    open_model(MS);
    struct load *load = open_load(0, 0, 10 * US, UINT64_MAX);
    load->in_flight_max = _i == AFTER_A_TRICKLE ? 1 : 1000;
    run_for(1000);

    if (_i == AFTER_A_REST) {
        load->unsent = 0;
        run_for(3000);
    }
    if (_i == IN_ANOTHER_FLOW) load = open_load(1, 0, 0, 0);

    load->cost_ns = 10 * MS;
    load->unsent = load->in_flight_max = 1000;
    run_for(3000);
    ck_assert_uint_le(model.backlog_ns_max, 300 * MS);
}

TEST(clients_share_time_rather_than_commands)
{
    open_model(MS);
    const struct load *cheap = open_load(0, 0, 200 * US, UINT64_MAX), *expensive = open_load(1, 0, 10 * MS, UINT64_MAX);

    run_for(5000);
    run_for(10000);
    ck_assert_uint_ge(cheap->answered * cheap->cost_ns, 3500 * MS);
    ck_assert_uint_ge(expensive->answered * expensive->cost_ns, 3500 * MS);
    ck_assert_uint_le(model.backlog_ns_max, 400 * MS);
}

TEST_LOOP(late_client_gets_its_share_at_the_same_or_another_node, 0, NODES)
{
    open_model(MS);
    open_load(0, 0, 10 * MS, UINT64_MAX);
    run_for(3000);
    const struct load *late = open_load(1, (unsigned)_i, 10 * MS, UINT64_MAX);

    run_for(3000);
    run_for(5000);
    ck_assert_uint_ge(late->answered, 150);
    ck_assert_uint_le(late->answered, 350);
}

TEST(command_is_too_late_only_behind_a_backlog)
{
    open_model(MS);
    struct load *loader = open_load(0, 0, 10 * MS, UINT64_MAX);
    const struct pacer_waiter caller = {0};
    run_for(2000);
    ck_assert(pacer_is_in_time(loader->pacer, &caller, 300 * MS));
    ck_assert(!pacer_is_in_time(loader->pacer, &caller, 150 * MS));

    loader->unsent = 0;
    run_for(500);
    ck_assert(pacer_is_in_time(loader->pacer, &caller, MS));
}

TEST_LOOP(burst_with_short_deadlines_after_a_light_load_is_served, 0, 2)
{
    enum { DURING_THE_LOAD, AFTER_A_REST };
    open_model(5 * MS);
    struct load *load = open_load(0, 0, 10 * US, 100);
    load->in_flight_max = 1;
    load->left_ns = 50 * MS;
    run_for(_i == DURING_THE_LOAD ? 500 : 5000);

    load->unsent = load->in_flight_max = 60;
    run_for(25);
    ck_assert_uint_eq(load->rejected, 0);
    ck_assert_uint_ge(load->answered, 60);
}
