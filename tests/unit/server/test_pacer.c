/* SPDX-License-Identifier: Apache-2.0 */
/* test_pacer.c - admission control in front of a model of the cluster: a command is committed after a fixed time, and
 * then applied in order. The simulator adds deadlines, real nodes and faults. */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/units.h"
#include "server/pacer/pacer.h"
#include "tests/support/unit.h"

enum { NODES = 2, LOADS = 3, LOG_MAX = 1 << 16 };

/* How a node learns the costs. */
enum costs { IN_ANSWERS, FROM_ITS_MACHINE, FROM_A_LATE_MACHINE, WAYS };

/* A client with one flow, which sends like a stream. */
struct load {
    struct pacer_waiter waiter;
    struct pacer *pacer;
    struct pacer_group client, flow;
    uint64_t cost_ns;
    uint64_t unsent, in_flight_max;
    uint64_t left_ns; /* the deadline of each command; 0 = none */
    uint64_t answered, rejected;
    uint64_t late; /* commands that were admitted, but missed their deadline */
};

static struct model {
    uint64_t now_ns, commit_ns;
    struct pacer pacers[NODES];
    struct pacer_cost methods[NODES]; /* all loads call the same method */
    struct load loads[LOADS];
    struct {
        struct load *load;
        uint64_t cost_ns, applied_ns;
    } log[LOG_MAX];
    uint64_t first, end;
    uint64_t idle_ns;        /* when the state machine will have applied the whole log */
    uint64_t backlog_ns_max; /* the longest time from a proposal to its answer */

    enum costs costs;
    uint64_t lag; /* by how many commands a late machine is behind */
    struct pacer_machine_time time;
    uint64_t timer_ns, timer_end_ns; /* of each timer in a chain; 0 = there is none */
} model;

static bool read_model_cost(const void *context, uint64_t position, uint64_t *ret_ns)
{
    (void)context;
    const bool is_applied = position + (model.costs == FROM_A_LATE_MACHINE ? model.lag : 0) <= model.first;

    *ret_ns = is_applied ? model.log[(position - 1) % LOG_MAX].cost_ns : model.time.command_ns / model.first;
    return is_applied;
}

static void open_model(uint64_t commit_ns)
{
    memset(&model, 0, sizeof model);
    model.now_ns = 10000 * NS_PER_MS;
    model.commit_ns = commit_ns;
    model.lag = 1;

    const struct pacer_options options = {commit_ns, .window_min = 1, .window_max = LOG_MAX / NODES / 2,
                                          .read_local_cost = read_model_cost};
    for (unsigned i = 0; i < NODES; i++) pacer_open(&model.pacers[i], options);
}

static struct load *open_load(unsigned index, unsigned node, uint64_t cost_ns, uint64_t count)
{
    struct load *load = &model.loads[index];
    *load = (struct load){.pacer = &model.pacers[node], .cost_ns = cost_ns, .unsent = count, .in_flight_max = LOG_MAX};
    pacer_group_open(load->pacer, &load->client, &load->pacer->node, UINT64_MAX);
    pacer_group_open(load->pacer, &load->flow, &load->client, UINT64_MAX);
    pacer_flow_set_method(&load->flow, &model.methods[node]);
    return load;
}

static void send_commands(struct load *load)
{
    while (load->unsent > 0 && load->flow.pending < load->in_flight_max && load->waiter.group == NULL) {
        if (load->left_ns != 0 && !pacer_is_in_time(load->pacer, &load->flow, &load->waiter, load->left_ns)) {
            load->unsent--;
            load->rejected++;
            continue;
        }

        if (!pacer_admits(load->pacer, &load->flow, &load->waiter)) {
            pacer_wait(load->pacer, &load->flow, &load->waiter, false);
            return;
        }

        pacer_begin(load->pacer, &load->flow, 0, model.now_ns);
        load->unsent--;
        model.idle_ns = MAX(model.idle_ns, model.now_ns + model.commit_ns) + load->cost_ns;
        model.backlog_ns_max = MAX(model.backlog_ns_max, model.idle_ns - model.now_ns);
        if (load->left_ns != 0 && model.idle_ns - model.now_ns > load->left_ns) load->late++;
        model.log[model.end % LOG_MAX].load = load;
        model.log[model.end % LOG_MAX].cost_ns = load->cost_ns;
        model.log[model.end++ % LOG_MAX].applied_ns = model.idle_ns;
    }
}

static void answer_commands(void)
{
    while (model.first < model.end && model.log[model.first % LOG_MAX].applied_ns <= model.now_ns) {
        struct load *load = model.log[model.first % LOG_MAX].load;
        const uint64_t cost_ns = model.log[model.first++ % LOG_MAX].cost_ns;
        model.time.command_ns += cost_ns;

        struct pacer_outcome outcome = {.position = model.first, .has_cost = model.costs == IN_ANSWERS};
        if (outcome.has_cost) outcome.cost_ns = cost_ns;
        pacer_finish(load->pacer, &load->flow, 0, outcome, model.now_ns);
        load->answered++;
    }
}

/* Each timer enters the log when the one before it has ended. */
static void fire_timer(void)
{
    if (model.timer_ns == 0 || model.now_ns < model.timer_end_ns) return;

    if (model.timer_end_ns != 0) model.time.pause_ns += model.timer_ns;
    model.idle_ns = model.timer_end_ns = MAX(model.idle_ns, model.now_ns) + model.timer_ns;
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

        model.now_ns += NS_PER_MS;
        answer_commands();
        fire_timer();
        for (unsigned i = 0; i < NODES && model.now_ns % (50 * NS_PER_MS) == 0; i++)
            pacer_observe(&model.pacers[i], model.time, model.now_ns);
    }
}

/* Send this many commands per second, whether or not earlier ones are answered. Returns the most that had to wait. */
static uint64_t offer_for(struct load *load, uint64_t per_second, unsigned ms)
{
    uint64_t unsent_max = 0;
    for (unsigned step = 0; step < ms; step++) {
        load->unsent += (step + 1) * per_second / 1000 - step * per_second / 1000;
        run_for(1);
        unsent_max = MAX(unsent_max, load->unsent);
    }
    return unsent_max;
}

static bool is_in_time(const struct load *load, uint64_t left_ns)
{
    return pacer_is_in_time(load->pacer, &load->flow, &(struct pacer_waiter){0}, left_ns);
}

TEST_LOOP(loader_keeps_the_machine_busy_with_a_short_backlog, 0, 9 * WAYS)
{
    static const uint64_t costs_ns[] = {50 * NS_PER_US, 10 * NS_PER_MS, 100 * NS_PER_MS},
                          commits_ns[] = {0, 20 * NS_PER_MS, 300 * NS_PER_MS};
    const uint64_t cost_ns = costs_ns[_i % 3], commit_ns = commits_ns[_i / 3 % 3];
    open_model(commit_ns);
    model.costs = (enum costs)(_i / 9);
    const struct load *loader = open_load(0, 0, cost_ns, UINT64_MAX);

    run_for(7000);
    run_for(5000);
    ck_assert_uint_ge(loader->answered * cost_ns, 4900 * NS_PER_MS);
    ck_assert_uint_le(model.backlog_ns_max, 110 * NS_PER_MS + 2 * commit_ns + 2 * cost_ns);
}

TEST_LOOP(machine_that_is_far_behind_still_gives_an_estimate_that_rejects_nothing, 0, 2)
{
    const uint64_t cost_ns = _i == 0 ? 100 * NS_PER_US : 10 * NS_PER_MS;
    open_model(20 * NS_PER_MS);
    model.costs = FROM_A_LATE_MACHINE;
    model.lag = UINT32_MAX;
    const struct load *loader = open_load(0, 0, cost_ns, UINT64_MAX);

    run_for(1000);
    run_for(2000);
    ck_assert_uint_ge(loader->answered * cost_ns, 1900 * NS_PER_MS);
    ck_assert_uint_le(model.backlog_ns_max, 200 * NS_PER_MS);
    ck_assert(is_in_time(loader, NS_PER_MS));
}

TEST(first_burst_of_a_hundred_commands_takes_two_round_trips_on_a_long_link)
{
    open_model(100 * NS_PER_MS);
    struct load *load = open_load(0, 0, 0, 100);
    load->left_ns = 300 * NS_PER_MS;
    run_for(2 * 100);
    ck_assert_uint_eq(load->answered, 100);

    load->unsent = 100;
    run_for(100);
    ck_assert_uint_eq(load->answered, 100);
}

TEST(new_flow_is_expected_to_be_like_its_method)
{
    open_model(100 * NS_PER_MS);
    open_load(0, 0, 0, 1);
    run_for(100);

    const struct load *load = open_load(1, 0, 0, 50);
    run_for(100);
    ck_assert_uint_eq(load->answered, 50);
}

TEST(flow_with_several_methods_keeps_their_costs_apart)
{
    struct pacer_cost expensive = {.average_ns = 50 * NS_PER_MS, .samples = 8};
    open_model(100 * NS_PER_MS);
    struct load *load = open_load(0, 0, 0, 1);
    run_for(100);

    pacer_flow_set_method(&load->flow, &expensive);
    load->cost_ns = 50 * NS_PER_MS;
    load->unsent = 50;
    send_commands(load);
    ck_assert_uint_eq(load->flow.pending, 6);

    pacer_flow_set_method(&load->flow, &model.methods[0]);
    run_for(1000);
    ck_assert_uint_eq(model.methods[0].average_ns, 0);
}

TEST_LOOP(commands_that_collect_during_a_timer_all_follow_it, 0, 4)
{
    static const uint64_t timers_ms[] = {200, 700}, costs_ns[] = {10 * NS_PER_US, 4 * NS_PER_MS};
    open_model(NS_PER_MS);
    model.timer_ns = timers_ms[_i % 2] * NS_PER_MS;
    struct load *load = open_load(0, 0, costs_ns[_i / 2], 0);

    offer_for(load, 100, 30000);
    ck_assert_uint_le(offer_for(load, 100, 10000), timers_ms[_i % 2] / 10);
}

TEST(backlog_is_short_again_after_the_timers)
{
    open_model(NS_PER_MS);
    model.timer_ns = 700 * NS_PER_MS;
    open_load(0, 0, 10 * NS_PER_MS, UINT64_MAX);
    run_for(5000);

    model.timer_ns = 0;
    run_for(4000);
    run_for(1000);
    ck_assert_uint_le(model.backlog_ns_max, 130 * NS_PER_MS);
}

TEST_LOOP(cheap_commands_leave_no_large_window_to_expensive_ones, 0, 3)
{
    enum { AFTER_A_TRICKLE, AFTER_A_REST, IN_ANOTHER_FLOW };
    open_model(NS_PER_MS);
    struct load *load = open_load(0, 0, 10 * NS_PER_US, UINT64_MAX);
    load->in_flight_max = _i == AFTER_A_TRICKLE ? 1 : 1000;
    run_for(1000);

    if (_i == AFTER_A_REST) {
        load->unsent = 0;
        run_for(3000);
    }
    if (_i == IN_ANOTHER_FLOW) load = open_load(1, 0, 0, 0);

    load->cost_ns = 10 * NS_PER_MS;
    load->unsent = load->in_flight_max = 1000;
    run_for(3000);
    ck_assert_uint_le(model.backlog_ns_max, 300 * NS_PER_MS);
}

TEST_LOOP(clients_share_time_rather_than_commands, 0, WAYS)
{
    open_model(NS_PER_MS);
    model.costs = (enum costs)_i;
    const struct load *cheap = open_load(0, 0, 200 * NS_PER_US, UINT64_MAX),
                      *expensive = open_load(1, 0, 10 * NS_PER_MS, UINT64_MAX);

    run_for(5000);
    run_for(10000);
    ck_assert_uint_ge(cheap->answered * cheap->cost_ns, 3500 * NS_PER_MS);
    ck_assert_uint_ge(expensive->answered * expensive->cost_ns, 3500 * NS_PER_MS);
    ck_assert_uint_le(model.backlog_ns_max, 400 * NS_PER_MS);
}

TEST_LOOP(late_client_gets_its_share_at_the_same_or_another_node, 0, NODES)
{
    open_model(NS_PER_MS);
    open_load(0, 0, 10 * NS_PER_MS, UINT64_MAX);
    run_for(3000);
    const struct load *late = open_load(1, (unsigned)_i, 10 * NS_PER_MS, UINT64_MAX);

    run_for(3000);
    run_for(5000);
    ck_assert_uint_ge(late->answered, 150);
    ck_assert_uint_le(late->answered, 350);
}

TEST(command_is_too_late_only_behind_a_backlog)
{
    open_model(NS_PER_MS);
    struct load *loader = open_load(0, 0, 10 * NS_PER_MS, UINT64_MAX);
    run_for(2000);
    ck_assert(is_in_time(loader, 300 * NS_PER_MS));
    ck_assert(!is_in_time(loader, 150 * NS_PER_MS));

    loader->unsent = 0;
    run_for(500);
    ck_assert(is_in_time(loader, NS_PER_MS));
}

TEST_LOOP(burst_with_short_deadlines_after_a_light_load_is_served, 0, 2)
{
    enum { DURING_THE_LOAD, AFTER_A_REST };
    open_model(5 * NS_PER_MS);
    struct load *load = open_load(0, 0, 10 * NS_PER_US, 100);
    load->in_flight_max = 1;
    load->left_ns = 50 * NS_PER_MS;
    run_for(_i == DURING_THE_LOAD ? 500 : 5000);

    load->unsent = load->in_flight_max = 60;
    run_for(25);
    ck_assert_uint_eq(load->rejected, 0);
    ck_assert_uint_ge(load->answered, 60);
}

TEST_LOOP(command_that_needs_much_of_its_deadline_is_served_under_a_light_load, 0, 4)
{
    const uint64_t cost_ns = _i % 2 == 0 ? 100 * NS_PER_MS : 300 * NS_PER_MS, other_per_second = _i < 2 ? 0 : 15;
    open_model(2 * NS_PER_MS);
    open_load(0, 0, 0, UINT64_MAX)->in_flight_max = 1;
    struct load *load = open_load(1, 0, cost_ns, 0), *other = open_load(2, 1, 20 * NS_PER_MS, 0);
    load->left_ns = 500 * NS_PER_MS;

    for (unsigned i = 0; i < 10; i++) {
        load->unsent++;
        offer_for(other, other_per_second, 1000);
    }
    ck_assert_uint_eq(load->rejected + load->late + load->unsent, 0);
}

TEST(random_arrivals_with_short_deadlines_at_several_nodes_are_served)
{
    unsigned short seed[3] = {1};
    open_model(2 * NS_PER_MS);
    for (unsigned i = 0; i < NODES; i++) open_load(i, i, 50 * NS_PER_MS, 0)->left_ns = 400 * NS_PER_MS;

    /* Eight commands per second need 40 % of the time. */
    for (unsigned step = 0; step < 60000; step++) {
        if (erand48(seed) < 0.008) model.loads[nrand48(seed) % NODES].unsent++;
        run_for(1);
    }
    for (unsigned i = 0; i < NODES; i++) ck_assert_uint_eq(model.loads[i].rejected + model.loads[i].late, 0);
}

TEST(node_leaves_the_others_only_the_time_that_they_use)
{
    open_model(2 * NS_PER_MS);
    struct load *other = open_load(0, 1, 10 * NS_PER_MS, 0);
    offer_for(other, 30, 3000);
    ck_assert_uint_ge(model.pacers[0].share_percent, 70);

    other->unsent = UINT64_MAX;
    run_for(500);
    ck_assert_uint_eq(model.pacers[0].share_percent, 25);
}

TEST(long_queue_shows_an_overload_before_it_is_applied)
{
    open_model(100 * NS_PER_MS);
    struct load *load = open_load(0, 0, 10 * NS_PER_MS, 0), *other = open_load(1, 1, 10 * NS_PER_MS, 0);
    load->unsent = 1;
    offer_for(other, 30, 3000);
    ck_assert_uint_ge(load->pacer->share_percent, 70);

    load->unsent = 50;
    run_for(50);
    ck_assert_uint_eq(load->answered, 0);
    ck_assert_uint_le(load->pacer->share_percent, 40);
}

TEST_LOOP(overload_with_short_deadlines_soon_admits_only_commands_that_are_in_time, 0, NODES)
{
    const unsigned nodes = (unsigned)_i + 1;
    open_model(2 * NS_PER_MS);
    for (unsigned i = 0; i < nodes; i++) open_load(i, i, 10 * NS_PER_MS, 0)->left_ns = 80 * NS_PER_MS;

    for (unsigned step = 0; step < 1000; step++) {
        if (step == 100) model.loads[0].late = model.loads[1].late = 0;
        for (unsigned i = 0; i < nodes; i++) model.loads[i].unsent++;
        run_for(5);
    }
    ck_assert_uint_eq(model.loads[0].late + model.loads[1].late, 0);
    ck_assert_uint_ge(model.time.command_ns, 4900 * NS_PER_MS);
}

TEST(one_long_command_does_not_make_cheap_ones_too_late)
{
    open_model(70 * NS_PER_MS);
    struct load *load = open_load(0, 0, 0, 10);
    run_for(500);

    load->cost_ns = 3000 * NS_PER_MS;
    load->unsent = 1;
    run_for(3100);

    load->cost_ns = 0;
    load->unsent = 50;
    load->left_ns = 900 * NS_PER_MS;
    run_for(500);
    ck_assert_uint_eq(load->answered, 50);
}

TEST(old_cost_does_not_keep_a_flow_out_of_a_node_that_is_never_idle)
{
    open_model(5 * NS_PER_MS);
    const struct load *once_expensive = open_load(0, 0, 400 * NS_PER_MS, 3);
    run_for(1500);

    open_load(1, 0, 0, 1)->in_flight_max = 1;
    send_commands(&model.loads[1]);
    ck_assert(!is_in_time(once_expensive, 500 * NS_PER_MS));

    model.loads[1].unsent = UINT64_MAX;
    run_for(2100);
    send_commands(&model.loads[1]);
    ck_assert(is_in_time(once_expensive, 500 * NS_PER_MS));
}

TEST(queue_drains_in_time_only_if_it_is_short_and_moves)
{
    static struct pacer_waiter waiters[40];
    memset(waiters, 0, sizeof waiters);
    open_model(NS_PER_MS);
    struct load *load = open_load(0, 0, 10 * NS_PER_MS, UINT64_MAX);
    run_for(2000);
    while (pacer_next(load->pacer) != NULL) send_commands(load);

    for (unsigned i = 0; i < 20; i++) pacer_wait(load->pacer, &load->flow, &waiters[i], false);
    ck_assert(pacer_drains_in_time(load->pacer, 500 * NS_PER_MS, model.now_ns));
    ck_assert(!pacer_drains_in_time(load->pacer, 500 * NS_PER_MS, model.now_ns + 200 * NS_PER_MS));

    for (unsigned i = 20; i < 40; i++) pacer_wait(load->pacer, &load->flow, &waiters[i], false);
    ck_assert(!pacer_drains_in_time(load->pacer, 500 * NS_PER_MS, model.now_ns));
}

TEST(short_queue_under_a_light_load_drains_at_full_speed)
{
    open_model(NS_PER_MS);
    struct load *load = open_load(0, 0, 50 * NS_PER_MS, 1), *other = open_load(1, 1, 50 * NS_PER_MS, 0);
    offer_for(other, 8, 2000);
    other->unsent += 4;
    run_for(300);
    ck_assert_uint_le(load->pacer->share_percent, 50);

    load->unsent = 3;
    run_for(60);
    ck_assert(pacer_drains_in_time(load->pacer, 250 * NS_PER_MS, model.now_ns));
}
