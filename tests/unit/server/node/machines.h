/* SPDX-License-Identifier: Apache-2.0 */
/* machines.h - set-up and helpers for tests of a machine's versions and faults. Each test has one cluster. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_MACHINES_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_MACHINES_H

#include <string.h>

#include "base/text.h"
#include "tests/unit/server/node/nodes.h"

#define MINUTE      (60 * SECOND)
#define HOUR        (60 * MINUTE)
#define ROWS(table) ((int)(sizeof(table) / sizeof(table)[0]))
#define KEEPS_LOG   UINT64_MAX /* as snapshot_after_bytes: the nodes store no snapshots */

static struct cluster *cluster;
static unsigned node_count;
static bool takes_ticks;
static unsigned leader, follower, other;  /* the roles at the cluster's beginning */
static struct node_machine_result result; /* of the operator's newest request */

/* Macros, so that a failure names the line of the test. Small steps find a condition that holds only briefly. */
#define run_until(condition, ns)                                                                                       \
    for (uint64_t passed_ns = 0, step_ns; !(condition); passed_ns += step_ns) {                                        \
        if (passed_ns >= (ns)) ck_abort_msg("not in time: %s", #condition);                                            \
        step_ns = passed_ns < 2 * CLUSTER_MS ? 2000 : passed_ns / 100;                                                 \
        cluster_run(cluster, step_ns);                                                                                 \
    }
#define expect_words(text, words) ck_assert_msg(strstr(text, words) != NULL, "no \"%s\" in \"%s\"", words, text)
#define expect_done(error)        ck_assert_msg((error) == 0, "%s", result.text)
#define expect_refusal(error, words)                                                                                   \
    do {                                                                                                               \
        ck_assert_int_eq(error, LOCKSTEP_EINVAL);                                                                      \
        expect_words(result.text, words);                                                                              \
    } while (0)
#define expect_healthy(version) ck_assert_pstr_eq(trouble_with(version), NULL)

/* All warnings of node i, in one text that is valid until the next call. */
static inline const char *warnings_of(unsigned i)
{
    struct node_status status = status_of(cluster, i);
    static char text[sizeof status.warnings + 1];
    text[0] = 0;
    for (unsigned k = 0; k < status.warning_count; k++) text_append(text, sizeof text, "%s\n", status.warnings[k]);
    return text;
}

static inline bool is_halted(unsigned i)
{
    return status_of(cluster, i).machine_halted;
}

/* Wait for the outcome of a proposal, or for the error of a query. */
static inline struct cluster_proposal outcome_of(uint32_t number)
{
    for (unsigned ms = 0; ms < 10000 && cluster_proposal(cluster, number)->state == PROPOSAL_WAITING; ms++)
        cluster_run(cluster, CLUSTER_MS);
    return *cluster_proposal(cluster, number);
}

static inline int answer_of(uint32_t query)
{
    run_until(cluster_query_result(cluster, query)->done, 15 * SECOND);
    return cluster_query_result(cluster, query)->error;
}

static inline uint32_t propose_to(uint32_t meaning)
{
    return cluster_propose_to(cluster, leader_of(cluster), meaning, 0, 0);
}

static inline uint64_t session_open(void)
{
    return outcome_of(cluster_propose_kind(cluster, leader_of(cluster), COMMAND_SESSION_OPEN, 0)).command.session;
}

/* NULL = all nodes run and are ready, and apply a new command by these rules and with equal hashes. */
static inline const char *trouble_with(enum cluster_version rules)
{
    for (unsigned i = 0; i < node_count; i++)
        if (!cluster_runs(cluster, i)) return cluster_why(cluster);
    if (!cluster_run_until_level(cluster, 20 * SECOND)) return "the replicas do not become level";
    cluster_run(cluster, 300 * CLUSTER_MS);
    struct cluster_proposal command = outcome_of(propose_to(0));
    if (command.state != PROPOSAL_APPLIED || !cluster_run_until_level(cluster, SECOND))
        return "a command is not applied";
    for (unsigned i = 0; i < node_count; i++) {
        struct node_status status = status_of(cluster, i), first = status_of(cluster, 0);
        if (!status.ready) return status.not_ready;
        if (cluster_applied_by(cluster, i, command.position) != rules) return "another version applies commands";
        if (status.runner.reply_hash.low != first.runner.reply_hash.low) return "the replies differ";
    }
    return NULL;
}

/* Start a cluster, of three nodes by default, and apply the command at position 1. */
static inline void begin_with(struct cluster_options options)
{
    static uint64_t seed;
    if (seed == 0) seed = unit_seed(1);
    node_count = options.nodes = options.nodes != 0 ? options.nodes : 3;
    options.seed = seed;
    options.takes_ticks = takes_ticks;
    options.ring_bytes = 1 << 19;
    options.payload_bytes = 500;
    if (options.snapshot_after_bytes == 0) options.snapshot_after_bytes = 64 << 10;
    if (options.snapshot_after_bytes == KEEPS_LOG) options.snapshot_after_bytes = 0;
    options.sessions = (struct session_limits){
        .window = 64, .sessions_max = 16, .replies_bytes = 4 << 20, .expiry_ns = 10 * SECOND, .keys_max = 16};
    cluster = nodes_start(&options);
    leader = leader_of(cluster);
    follower = (leader + 1) % node_count;
    other = (leader + 2) % node_count;
    ck_assert_uint_eq(outcome_of(propose_to(0)).position, 1);
    cluster_run(cluster, SECOND);
}

static inline void begin(void)
{
    begin_with((struct cluster_options){.nodes = 3});
}

/* The set-up of tests that use cluster_timer(). */
static inline void enable_ticks(void)
{
    takes_ticks = true;
}

/* The teardown of each test. */
static inline void finish(void)
{
    cluster_close(cluster);
    cluster = NULL;
}

static inline void start_node(unsigned i)
{
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
}

static inline void restart_with(unsigned i, enum cluster_version version, bool substitutes)
{
    cluster_kill(cluster, i);
    cluster_machine_configure(cluster, i, version, substitutes);
    start_node(i);
    cluster_run(cluster, 2 * SECOND);
}

static inline void power_cut_everywhere(void)
{
    for (unsigned i = 0; i < node_count; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < node_count; i++) start_node(i);
}

static inline void isolate(unsigned i, bool partitioned)
{
    for (unsigned k = 0; k < node_count; k++) {
        if (k == i) continue;
        sim_net_partition(cluster_net(cluster), i, k, partitioned);
        sim_net_partition(cluster_net(cluster), k, i, partitioned);
    }
}

/* Let a long time pass cheaply: all hosts are paused meanwhile. */
static inline void sleep_through(uint64_t ns)
{
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, true);
    cluster_run(cluster, ns);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, false);
    cluster_run(cluster, 3 * SECOND);
}

/* Propose enough for several snapshots, and for more than one lap of the ring. */
static inline void fill_log(void)
{
    propose_many(cluster, leader_of(cluster), 1500, 10);
    cluster_run(cluster, SECOND);
}

static const struct cluster_fault no_fault, apply_crashes = {.call = CALL_APPLY};

static inline void fault_everywhere(struct cluster_fault fault)
{
    for (unsigned i = 0; i < node_count; i++) cluster_machine_fault(cluster, i, fault);
}

/* --- the operator --- */

/* Repeat a request at node i until it ends. Returns its error, or ETIMEDOUT. */
static inline int operate(unsigned i, struct node_machine_request request)
{
    for (unsigned round = 0; round < 500; round++) {
        node_machine_request(cluster_node(cluster, i), &request, &result);
        if (result.done || result.error != 0) return result.error;
        cluster_run(cluster, 20 * CLUSTER_MS);
    }
    return LOCKSTEP_ETIMEDOUT;
}

static inline int store(unsigned i, enum cluster_version version)
{
    const struct version_file *file = cluster_version_file(cluster, version);
    return operate(i, (struct node_machine_request){.action = NODE_MACHINE_STORE,
                                                    .id = file->id,
                                                    .chunk = file->bytes,
                                                    .chunk_bytes = file->count,
                                                    .total_bytes = file->count});
}

/* Store the version at node i, and make a new request about it. */
static inline struct node_machine_request request_for(unsigned i, enum node_machine_action action,
                                                      enum cluster_version version)
{
    static uint64_t ticket;
    expect_done(store(i, version));
    return (struct node_machine_request){
        .action = action, .id = cluster_version_file(cluster, version)->id, .ticket = ++ticket};
}

/* Ask the leader for an upgrade, and do not wait. Returns the request. */
static inline struct node_machine_request upgrade_ask(enum cluster_version version)
{
    unsigned i = leader_of(cluster);
    struct node_machine_request request = request_for(i, NODE_MACHINE_UPGRADE, version);
    node_machine_request(cluster_node(cluster, i), &request, &result);
    return request;
}

static inline int upgrade(enum cluster_version version)
{
    struct node_machine_request request = upgrade_ask(version);
    return operate(leader_of(cluster), request);
}

static inline int skip(log_position position, bool confirmed)
{
    return operate(leader_of(cluster), (struct node_machine_request){
                                           .action = NODE_MACHINE_SKIP, .position = position, .confirmed = confirmed});
}

static inline int raise_level(void)
{
    return operate(leader_of(cluster), (struct node_machine_request){.action = NODE_MACHINE_FINALIZE_UPGRADE});
}

#endif
