/* SPDX-License-Identifier: Apache-2.0 */
/* test_sessions.c - exactly-once over whole nodes: clients that send again across leaders that die, sessions that
 * end by log time (E10; T29, T59, T60, T64; Raft thesis 6.3). That no command is applied twice, and that every
 * acknowledged one is where its answer said, is checked by cluster_check() after every step. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "tests/unit/server/node/nodes.h"

static struct cluster *start_with(unsigned nodes, uint64_t seed, uint64_t expiry_ns, uint64_t snapshot_after_bytes)
{
    struct cluster_options options = {.nodes = nodes,
                                      .seed = seed,
                                      .sessions = cluster_session_limits(),
                                      .payload_bytes = 64,
                                      .snapshot_after_bytes = snapshot_after_bytes};
    options.sessions.expiry_ns = expiry_ns;
    options.sessions.replies_bytes = 1 << 16;
    return nodes_start(&options);
}

static struct cluster *start(unsigned nodes, uint64_t seed, uint64_t expiry_ns)
{
    return start_with(nodes, unit_seed(seed), expiry_ns, 0);
}

static const struct cluster_proposal *ended(struct cluster *cluster, uint32_t number)
{
    for (unsigned i = 0; i < 2000 && cluster_proposal(cluster, number)->state == PROPOSAL_WAITING; i++)
        cluster_run(cluster, CLUSTER_MS);
    ck_assert_int_ne(cluster_proposal(cluster, number)->state, PROPOSAL_WAITING);
    return cluster_proposal(cluster, number);
}

static uint64_t open_session(struct cluster *cluster)
{
    for (unsigned i = 0; i < 100; i++) {
        const struct cluster_proposal *p =
            ended(cluster, cluster_propose_kind(cluster, leader_of(cluster), COMMAND_SESSION_OPEN, 0));
        if (p->state == PROPOSAL_APPLIED) return p->command.session;
    }
    ck_abort_msg("no session");
    return 0;
}

static struct runner_status runner_of(struct cluster *cluster, unsigned i)
{
    static struct node_status status;
    node_status_read(cluster_node(cluster, i), &status);
    return status.runner;
}

/* Partition or heal the link in both directions. */
static void partition(struct cluster *cluster, unsigned a, unsigned b, bool is_partitioned)
{
    sim_net_partition(cluster_net(cluster), a, b, is_partitioned);
    sim_net_partition(cluster_net(cluster), b, a, is_partitioned);
}

TEST(a_session_is_opened_by_a_command_and_known_to_every_replica)
{
    struct cluster *cluster = start(3, 1, 60 * SECOND);
    uint64_t a = open_session(cluster), b = open_session(cluster);
    ck_assert_uint_ne(a, b);
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, b, 1))->error, 0);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(runner_of(cluster, i).sessions, 2);
    ended(cluster, cluster_propose_kind(cluster, leader_of(cluster), COMMAND_SESSION_CLOSE, a));
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(runner_of(cluster, i).sessions, 1);
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, a, 1))->error,
                     LOCKSTEP_ENOTFOUND);
    cluster_close(cluster);
}

static const struct cluster_proposal *open_as(struct cluster *cluster, unsigned i, const char *client, uint64_t limit)
{
    struct node_command command = {.kind = COMMAND_SESSION_OPEN, .seq = limit, .client = client};
    return ended(cluster, cluster_propose_as(cluster, i, command));
}

TEST(a_clients_sessions_count_over_all_members_and_restarts) /* E9 */
{
    struct cluster *cluster = start_with(3, unit_seed(1), 60 * SECOND, 4096);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    uint64_t first = open_as(cluster, 0, "greedy", 2)->command.session;
    ck_assert_int_eq(open_as(cluster, 1, "greedy", 2)->error, 0);
    for (unsigned i = 0; i < 100; i++) ended(cluster, cluster_propose(cluster, 0, true)); /* enough for a snapshot */
    for (unsigned i = 0; i < 3; i++) {
        cluster_kill(cluster, i);
        ck_assert(cluster_start(cluster, i));
    }
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_int_eq(open_as(cluster, i, "greedy", 2)->error, LOCKSTEP_EFULL);
    ck_assert_int_eq(open_as(cluster, 0, "honest", 2)->error, 0);
    const struct node_command close = {.kind = COMMAND_SESSION_CLOSE, .session = first, .client = "greedy"};
    ended(cluster, cluster_propose_as(cluster, 0, close));
    ck_assert_int_eq(open_as(cluster, 2, "greedy", 2)->error, 0);
    cluster_close(cluster);
}

TEST(names_and_owners_reach_every_replica) /* E8 */
{
    static const char *const names[] = {"a", "billing", "shipping"};
    struct cluster *cluster =
        nodes_start(&(struct cluster_options){.nodes = 3, .seed = unit_seed(1), .payload_bytes = 61});
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    for (unsigned asked = 0; asked < 3; asked++) {
        ended(cluster, cluster_propose_as(cluster, asked, (struct node_command){.client = names[asked]}));
        ck_assert_int_eq(open_as(cluster, asked, "greedy", 1)->error, asked > 0 ? LOCKSTEP_EFULL : 0);
        cluster_kill(cluster, asked); /* this replica replays the command */
        ck_assert(cluster_start(cluster, asked));
        ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
        for (unsigned i = 0; i < 3; i++) ck_assert_str_eq(cluster_client(cluster, i), names[asked]);
    }
    cluster_close(cluster);
}

TEST(no_member_lets_a_client_use_the_session_of_another) /* E8 */
{
    static const char *const thieves[] = {NULL, "bill", "billing2"};
    struct cluster *cluster = start(3, 1, 60 * SECOND);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    uint64_t session = open_as(cluster, 0, "billing", 0)->command.session;
    for (unsigned i = 0; i < 3; i++) {
        for (uint16_t kind = COMMAND_MACHINE; kind <= COMMAND_SESSION_CLOSE; kind++) {
            struct node_command stolen = {.kind = kind, .session = session, .seq = i + 1, .client = thieves[i]};
            if (kind != COMMAND_SESSION_OPEN)
                ck_assert_int_eq(ended(cluster, cluster_propose_as(cluster, i, stolen))->error, LOCKSTEP_ENOTFOUND);
        }
        struct node_command own = {.session = session, .seq = i + 1, .client = "billing"};
        ck_assert_int_eq(ended(cluster, cluster_propose_as(cluster, i, own))->error, 0);
    }
    cluster_close(cluster);
}

TEST(a_query_brings_the_name_of_its_client_to_the_machine)
{
    struct cluster *cluster = start(3, 1, 60 * SECOND);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3;
    const struct node_query queries[] = {{.client = "forwarded"},
                                         {.client = NULL},
                                         {.client = "follower", .consistency = NODE_FOLLOWER},
                                         {.client = "local", .consistency = NODE_LOCAL}};
    for (const struct node_query *query = queries; query < queries + 4; query++) {
        uint32_t number = cluster_query_with(cluster, follower, query, true);
        while (!cluster_query_result(cluster, number)->done) cluster_run(cluster, CLUSTER_MS);
        ck_assert_str_eq(cluster_client(cluster, query->consistency == NODE_LINEARIZABLE ? leader : follower),
                         query->client != NULL ? query->client : "");
    }
    cluster_close(cluster);
}

TEST(a_command_that_is_in_flight_twice_is_applied_once) /* T59 */
{
    struct cluster *cluster = start(3, 2, 60 * SECOND);
    uint64_t session = open_session(cluster);
    unsigned leader = leader_of(cluster), follower = (leader + 1) % 3;
    uint32_t first = cluster_propose_in(cluster, leader, false, session, 1);
    uint32_t again = cluster_propose_again(cluster, first, leader, false);
    uint32_t forwarded = cluster_propose_again(cluster, first, follower, true);
    const struct cluster_proposal *p = ended(cluster, first);
    ck_assert_int_eq(p->error, 0);
    log_position position = p->position;
    ck_assert_uint_eq(ended(cluster, again)->position, position);
    ck_assert_uint_eq(ended(cluster, forwarded)->position, position);
    ck_assert_uint_eq(runner_of(cluster, leader).repeated, 2);
    cluster_close(cluster);
}

TEST(a_session_without_a_seq_and_a_seq_without_a_session_are_refused)
{
    struct cluster *cluster = start(3, 8, 60 * SECOND);
    uint64_t session = open_session(cluster);
    const struct cluster_proposal *p =
        ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, session, 0));
    ck_assert(p->state == PROPOSAL_NOT_APPENDED && p->error == LOCKSTEP_EINVAL);
    p = ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, 0, 1));
    ck_assert(p->state == PROPOSAL_NOT_APPENDED && p->error == LOCKSTEP_EINVAL);
    cluster_close(cluster);
}

TEST(an_idle_session_ends_though_nobody_proposes_anything) /* R9: an entry must advance log time */
{
    struct cluster *cluster = start(3, 4, 5 * SECOND);
    uint64_t kept = open_session(cluster), idle = open_session(cluster);
    for (unsigned i = 0; i < 3; i++) {
        cluster_run(cluster, 2 * SECOND);
        ck_assert_int_eq(
            ended(cluster, cluster_propose_kind(cluster, leader_of(cluster), COMMAND_SESSION_KEEP, kept))->error, 0);
    }
    ck_assert_uint_eq(runner_of(cluster, leader_of(cluster)).sessions, 1);
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, idle, 1))->error,
                     LOCKSTEP_ENOTFOUND);
    struct node_status before, after;
    node_status_read(cluster_node(cluster, leader_of(cluster)), &before);
    cluster_run(cluster, 4 * SECOND);
    ck_assert_uint_eq(runner_of(cluster, leader_of(cluster)).sessions, 1);
    cluster_run(cluster, 60 * SECOND);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(runner_of(cluster, i).sessions, 0);
    node_status_read(cluster_node(cluster, leader_of(cluster)), &after);
    ck_assert_uint_eq(after.raft.last_index, before.raft.last_index + 1); /* the expiry takes exactly one entry */
    cluster_close(cluster);
}

TEST(a_new_leader_gives_every_session_its_whole_time) /* T64 */
{
    struct cluster *cluster = start(3, 5, 3 * SECOND);
    uint64_t session = open_session(cluster);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    unsigned leader = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++) cluster_pause(cluster, i, true);
    cluster_run(cluster, 3600 * SECOND); /* there is no leader to take keep-alives */
    cluster_crash(cluster, leader);
    for (unsigned i = 0; i < 3; i++)
        if (i != leader) cluster_pause(cluster, i, false);
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, session, 1))->error, 0);
    cluster_run(cluster, 4 * SECOND);
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader_of(cluster), false, session, 2))->error,
                     LOCKSTEP_ENOTFOUND);
    cluster_close(cluster);
}

/* Returns whether the session still accepts command `seq`. The command is resent until its outcome is known. */
static bool session_is_open(struct cluster *cluster, uint64_t session, uint64_t seq)
{
    uint32_t first = cluster_propose_in(cluster, leader_of(cluster), false, session, seq), last = first;
    for (;;) {
        const struct cluster_proposal *p = ended(cluster, last);
        if (p->error == 0 || p->error == LOCKSTEP_ENOTFOUND) return p->error == 0;
        last = cluster_propose_again(cluster, first, leader_of(cluster), false);
    }
}

/* How far log time is behind the right wall clock, in ms, as the machine of the leader sees it. */
static int64_t log_time_late_ms(struct cluster *cluster)
{
    unsigned leader = leader_of(cluster);
    ck_assert_int_eq(ended(cluster, cluster_propose(cluster, leader, false))->error, 0);
    return ((int64_t)cluster_wall_ns(cluster) - (int64_t)cluster_log_time_ns(cluster, leader)) / (int64_t)CLUSTER_MS;
}

TEST(no_session_ends_while_all_nodes_are_paused) /* M8: also where the old leader goes on */
{
    for (unsigned nodes = 1; nodes <= 3; nodes += 2) {
        struct cluster *cluster = start(nodes, 11, 3 * SECOND);
        uint64_t session = open_session(cluster);
        for (unsigned k = 0; k < 4; k++) {
            for (unsigned i = 0; i < nodes; i++) cluster_pause(cluster, i, true);
            cluster_run(cluster, 3600 * SECOND);
            for (unsigned i = 0; i < nodes; i++) cluster_pause(cluster, i, false);
            ck_assert(session_is_open(cluster, session, k + 1));
            ck_assert_int_lt(log_time_late_ms(cluster), 1100);
        }
        cluster_run(cluster, 4 * SECOND); /* the cluster works, and the client is silent */
        ck_assert(!session_is_open(cluster, session, 5));
        cluster_close(cluster);
    }
}

TEST_LOOP(silent_session_ends_although_every_commit_is_slow, 0, 4)
{
    const uint64_t flush_ns = _i < 2 ? 400 * CLUSTER_MS : SECOND;
    const unsigned rounds_per_keep_alive = _i % 2 == 0 ? 1 : 30;
    struct cluster *cluster = start(3, 21, 8 * SECOND);
    uint64_t silent = open_session(cluster), kept = open_session(cluster);
    unsigned leader = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++) cluster_flush_time(cluster, i, flush_ns);

    for (unsigned round = 0; round < 300; round++) {
        if (round % rounds_per_keep_alive == 0) cluster_propose_kind(cluster, leader, COMMAND_SESSION_KEEP, kept);
        cluster_run(cluster, SECOND / 10);
    }

    for (unsigned i = 0; i < 3; i++) cluster_flush_time(cluster, i, CLUSTER_MS);
    ck_assert(!session_is_open(cluster, silent, 1));
    ck_assert(session_is_open(cluster, kept, 1));
    cluster_close(cluster);
}

TEST(kept_session_survives_commits_that_take_longer_than_its_lifetime)
{
    struct cluster *cluster = start(3, 22, 3 * SECOND / 2);
    uint64_t session = open_session(cluster);
    unsigned leader = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++) cluster_flush_time(cluster, i, 2 * SECOND);

    for (unsigned round = 0; round < 300; round++) {
        cluster_propose_kind(cluster, leader, COMMAND_SESSION_KEEP, session);
        cluster_run(cluster, SECOND / 10);
    }

    ck_assert_uint_eq(runner_of(cluster, leader).sessions, 1);
    cluster_close(cluster);
}

TEST(no_session_ends_while_the_disk_is_full) /* M8: keep-alives are refused */
{
    struct cluster_options options = {.nodes = 1,
                                      .seed = unit_seed(12),
                                      .ring_bytes = 1 << 20,
                                      .payload_bytes = 8000,
                                      .sessions = cluster_session_limits()};
    options.sessions.expiry_ns = 3 * SECOND;
    struct cluster *cluster = nodes_start(&options);
    uint64_t session = open_session(cluster);
    cluster_log_full(cluster, 0, true);
    unsigned refused = 0;
    for (unsigned k = 0; k < 20000; k++) {
        uint32_t p = cluster_propose(cluster, 0, false);
        cluster_run(cluster, CLUSTER_MS);
        if (k % 500 != 0) continue;
        p = cluster_propose_kind(cluster, 0, COMMAND_SESSION_KEEP, session);
        refused += cluster_proposal(cluster, p)->error == LOCKSTEP_EFULL;
    }
    ck_assert_uint_gt(refused, 30);
    cluster_log_full(cluster, 0, false);
    cluster_run(cluster, SECOND);
    ck_assert(session_is_open(cluster, session, 1));
    ck_assert_int_lt(log_time_late_ms(cluster), 1100);
    cluster_run(cluster, 4 * SECOND);
    ck_assert(!session_is_open(cluster, session, 2));
    cluster_close(cluster);
}

TEST(no_session_ends_while_leadership_is_handed_over_in_vain) /* M8: keep-alives are refused */
{
    struct cluster *cluster = start(3, 13, 3 * SECOND);
    uint64_t session = open_session(cluster);
    unsigned leader = leader_of(cluster), target = (leader + 1) % 3;
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    char name[8];
    snprintf(name, sizeof name, "n%u", target + 1);
    for (unsigned k = 0; k < 25; k++) {
        while (cluster_transfer(cluster, leader, name) != 0) cluster_run(cluster, CLUSTER_MS); /* await the target */
        sim_net_partition(cluster_net(cluster), leader, target, true);
        cluster_run(cluster, 10 * CLUSTER_MS);
        const struct cluster_proposal *p =
            ended(cluster, cluster_propose_kind(cluster, leader, COMMAND_SESSION_KEEP, session));
        ck_assert_int_eq(p->error, LOCKSTEP_EUNAVAILABLE);
        while (cluster_transfer_result(cluster) == 1) cluster_run(cluster, CLUSTER_MS);
        sim_net_partition(cluster_net(cluster), leader, target, false);
        ck_assert_uint_eq(leader_of(cluster), leader);
    }
    ck_assert(session_is_open(cluster, session, 1));
    cluster_close(cluster);
}

TEST(no_session_ends_while_its_leader_is_stopping) /* M8: keep-alives are refused */
{
    struct cluster *cluster = start(3, 16, SECOND);
    uint64_t session = open_session(cluster);
    unsigned leader = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++) cluster_disk_delay(cluster, i, 2500 * CLUSTER_MS);
    cluster_propose(cluster, leader, false); /* the stop waits until this command is durable */
    node_stop(cluster_node(cluster, leader));
    for (unsigned k = 0; k < 20; k++) {
        cluster_run(cluster, 100 * CLUSTER_MS);
        const struct cluster_proposal *p =
            ended(cluster, cluster_propose_kind(cluster, leader, COMMAND_SESSION_KEEP, session));
        ck_assert_int_eq(p->error, LOCKSTEP_EUNAVAILABLE);
    }
    for (unsigned i = 0; i < 3; i++) cluster_disk_delay(cluster, i, CLUSTER_MS);
    while (!node_drained(cluster_node(cluster, leader))) cluster_run(cluster, CLUSTER_MS);
    cluster_crash(cluster, leader);
    ck_assert(session_is_open(cluster, session, 1));
    cluster_close(cluster);
}

TEST(wall_clocks_that_are_years_ahead_end_no_session) /* M8: log time leaps, and does not go back by itself */
{
    const int64_t year_ms = INT64_C(365) * 24 * 3600 * 1000;
    struct cluster *cluster = start(3, 14, 10 * SECOND);
    uint64_t session = open_session(cluster);
    ck_assert_int_lt(llabs(log_time_late_ms(cluster)), 1100);
    for (unsigned i = 0; i < 3; i++) cluster_wall_clock(cluster, i, 3 * year_ms * (int64_t)CLUSTER_MS);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(session_is_open(cluster, session, 1));
    ck_assert_int_lt(log_time_late_ms(cluster), -2 * year_ms);
    for (unsigned i = 0; i < 3; i++) cluster_wall_clock(cluster, i, 0);
    cluster_crash(cluster, leader_of(cluster));
    ck_assert(session_is_open(cluster, session, 2));
    ck_assert_int_lt(log_time_late_ms(cluster), -2 * year_ms);
    cluster_run(cluster, 12 * SECOND); /* expiry takes a tenth longer while log time is ahead */
    ck_assert(!session_is_open(cluster, session, 3));
    cluster_close(cluster);
}

TEST(log_time_that_is_ahead_is_caught_up_with) /* M8: a clock that was wrong by seconds is forgotten */
{
    struct cluster *cluster = start(1, 15, 3 * SECOND);
    cluster_wall_clock(cluster, 0, 5 * (int64_t)SECOND);
    cluster_run(cluster, SECOND);
    ck_assert_int_lt(log_time_late_ms(cluster), -3500);
    cluster_wall_clock(cluster, 0, 0);
    cluster_run(cluster, 60 * SECOND);
    ck_assert_int_lt(llabs(log_time_late_ms(cluster)), 100);
    cluster_close(cluster);
}

TEST(a_session_opened_by_a_leader_that_is_isolated_never_was) /* T29 */
{
    struct cluster *cluster = start(3, 6, 60 * SECOND);
    open_session(cluster);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    unsigned old = leader_of(cluster);
    for (unsigned i = 0; i < 3; i++)
        if (i != old) partition(cluster, old, i, true);
    uint32_t lost = cluster_propose_kind(cluster, old, COMMAND_SESSION_OPEN, 0);
    cluster_run(cluster, 5 * SECOND); /* the other nodes elect a leader */
    ck_assert_int_eq(ended(cluster, lost)->state, PROPOSAL_UNKNOWN);
    unsigned leader = leader_of(cluster);
    ck_assert_uint_ne(leader, old);
    uint64_t session = open_session(cluster); /* at the same position as the lost session */
    ck_assert_int_eq(ended(cluster, cluster_propose_in(cluster, leader, false, session, 1))->error, 0);
    for (unsigned i = 0; i < 3; i++)
        if (i != old) partition(cluster, old, i, false);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(runner_of(cluster, i).sessions, 2);
    struct runner_status a = runner_of(cluster, old), b = runner_of(cluster, leader);
    ck_assert_uint_eq(a.hash_index, b.hash_index);
    ck_assert_mem_eq(&a.reply_hash, &b.reply_hash, sizeof a.reply_hash);
    cluster_close(cluster);
}
