/* SPDX-License-Identifier: Apache-2.0 */
/* test_progress.c - members that are slow or halted, on whole simulated nodes. */
#include "server/node/layers.h"
#include "tests/support/cluster_internal.h"
#include "tests/unit/server/node/overviews.h"

static const char *name_of(unsigned i)
{
    static const char *const names[] = {"n1", "n2", "n3", "n4", "n5"};
    return names[i];
}

static raft_term term(void)
{
    return status_of(cluster, leader_of(cluster)).raft.term;
}

static void shape_links(unsigned i, struct sim_net_shape shape)
{
    for (unsigned k = 0; k < node_count; k++) {
        if (k == i) continue;
        sim_net_shape(cluster_net(cluster), i, k, shape);
        sim_net_shape(cluster_net(cluster), k, i, shape);
    }
}

/* About 22 kB per second, to whichever node leads. */
static void load(unsigned seconds)
{
    for (unsigned round = 0; round < 5 * seconds; round++) {
        for (unsigned i = 0; i < node_count; i++)
            for (unsigned k = 0; k < 8 && raft_is_leader(cluster_node(cluster, i)->raft); k++)
                cluster_propose(cluster, i, false);
        cluster_run(cluster, SECOND / 5);
    }
}

static int change(enum node_change_kind kind, unsigned member, const char **ret_why)
{
    int number = cluster_change_kind(cluster, leader_of(cluster), kind, member, 5 * SECOND);
    int error = cluster_change_wait(cluster, number, 6 * SECOND);
    *ret_why = cluster_change_result(cluster, number)->result.why;
    return error;
}

TEST_FIXTURE(NULL, finish);

/* --- the measure --- */

/* The follower needs about 15 s for a burst, and the leader's reports queue behind it. */
static void begin_with_backlog(void)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    shape_links(follower, (struct sim_net_shape){.bytes_per_second = 20000});
    propose_many(cluster, leader, 500, 2);
    cluster_run(cluster, 4 * SECOND);
}

TEST(every_node_shows_a_follower_on_a_slow_link_as_behind)
{
    begin_with_backlog();

    for (unsigned round = 0; round < 16; round++) {
        for (unsigned i = 0; i < node_count; i++) {
            const struct overview *o = view(i);
            ck_assert_uint_eq(o->may_fail, 0);
            ck_assert_uint_ge(o->nodes[follower].figures.apply_lag_us, 1000000);
            ck_assert_uint_eq(o->problem_count, 1);
            ck_assert(o->problems[0].code == PROBLEM_APPLY_LAG_HIGH && o->problems[0].node == follower);
        }
        cluster_run(cluster, SECOND / 2);
    }

    for (unsigned i = 0; i < node_count; i++) run_until(view(i)->may_fail == 1 && view(i)->level == LEVEL_OK, MINUTE);
}

TEST(follower_that_missed_only_the_last_commit_index_is_not_behind_without_a_leader)
{
    begin_with((struct cluster_options){.nodes = 5});
    const struct raft *uninformed = cluster_node(cluster, follower)->raft;
    const raft_index index = raft_last_index(cluster_node(cluster, leader)->raft) + 1;
    for (unsigned i = 0; i < node_count; i++)
        if (i != follower) cluster_disk_delay(cluster, i, SECOND / 5);

    cluster_propose(cluster, leader, false);
    run_until(raft_durable_index(uninformed) >= index, SECOND);
    sim_net_shape(cluster_net(cluster), leader, follower, (struct sim_net_shape){.bytes_per_second = 1});
    run_until(raft_commit_index(cluster_node(cluster, other)->raft) >= index, MINUTE);

    for (unsigned i = 0; i < node_count; i++)
        if (i != follower && i != other) cluster_crash(cluster, i);
    cluster_run(cluster, 10 * SECOND);

    ck_assert_uint_lt(raft_commit_index(uninformed), index);
    ck_assert(view(other)->nodes[follower].is_present);
}

/* Otherwise all followers of a leader that keeps freezing look slow, and none takes over. */
TEST(follower_is_not_slow_while_it_waits_for_the_commit_index)
{
    begin_with((struct cluster_options){.nodes = 3});
    struct apply *apply = &cluster_node(cluster, follower)->apply;
    const raft_index index = raft_last_index(cluster_node(cluster, leader)->raft) + 1;
    cluster_disk_delay(cluster, leader, SECOND / 10);
    cluster_disk_delay(cluster, other, SECOND / 10);
    cluster_propose(cluster, leader, false);
    run_until(raft_durable_index(apply->raft) >= index, SECOND);

    /* The leader freezes between its report and the AppendEntries that has the same commit index. */
    cluster_pause(cluster, leader, true);
    const struct progress_report report = {.durable = index, .commit = index, .applied = index};
    node_progress_take(apply, replication_leader(&apply->replication), report);
    cluster_run(cluster, 2 * SECOND / 5);

    ck_assert_uint_lt(raft_commit_index(apply->raft), index);
    ck_assert_uint_lt(node_worker_wait_ns(apply, NODE_WORKER_JOURNAL), SECOND / 100);
}

TEST(restart_removal_and_transfer_wait_for_a_follower_on_a_slow_link)
{
    const char *why;
    begin_with_backlog();
    (void)node_may_stop(cluster_node(cluster, other));

    ck_assert_int_eq(cluster_transfer(cluster, leader, name_of(follower)), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(change(NODE_CHANGE_REMOVE, other, &why), LOCKSTEP_ETIMEDOUT);
    expect_words(why, "is catching up");
    ck_assert(!node_may_stop(cluster_node(cluster, other)));

    run_until(node_may_stop(cluster_node(cluster, other)), MINUTE);
    ck_assert_uint_eq(cluster_applied_count(cluster, follower), cluster_applied_count(cluster, leader));
}

TEST(large_forwarded_command_on_a_thin_link_deposes_no_leader)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG, .payload_bytes = 8000});
    cluster_crash(cluster, other);
    shape_links(follower, (struct sim_net_shape){.bytes_per_second = 8000});
    raft_term before = term();

    uint32_t proposal = cluster_propose(cluster, follower, true);
    run_until(cluster_proposal(cluster, proposal)->state != PROPOSAL_WAITING, MINUTE);

    ck_assert_int_eq(cluster_proposal(cluster, proposal)->state, PROPOSAL_APPLIED);
    ck_assert_uint_eq(term(), before);
}

TEST(large_forwarded_reply_on_a_thin_link_deposes_no_leader)
{
    const struct node_query longest = {CLUSTER_LONGEST_QUERY, .timeout_ns = MINUTE};
    begin();
    cluster_crash(cluster, other);
    shape_links(follower, (struct sim_net_shape){.bytes_per_second = 500000});
    raft_term before = term();

    uint32_t query = cluster_query_with(cluster, follower, &longest, true);
    run_until(cluster_query_result(cluster, query)->done, MINUTE);

    ck_assert_int_eq(cluster_query_result(cluster, query)->error, 0);
    ck_assert_uint_eq(term(), before);
}

TEST(follower_on_a_slow_link_can_be_removed)
{
    const char *why;
    begin_with_backlog();
    ck_assert_int_eq(change(NODE_CHANGE_REMOVE, follower, &why), 0);
}

TEST(only_replica_that_runs_is_not_removed)
{
    const char *why;
    begin();
    for (unsigned k = 1; k < node_count; k++) {
        cluster_machine_delay(cluster, (leader + k) % node_count, HOUR);
        restart_with((leader + k) % node_count, CLUSTER_V1, false);
    }

    ck_assert_int_eq(change(NODE_CHANGE_REMOVE, leader, &why), LOCKSTEP_ETIMEDOUT);
    expect_words(why, "is not running");
}

TEST(starting_replica_of_a_new_node_is_not_reported_as_a_failure)
{
    const char *why;
    begin_with((struct cluster_options){.nodes = 4, .listed = 3});
    cluster_machine_delay(cluster, 3, HOUR);
    restart_with(3, CLUSTER_V1, false);

    ck_assert_int_eq(change(NODE_CHANGE_ADD, 3, &why), LOCKSTEP_ETIMEDOUT);
    expect_words(why, "waiting for the replica of n4 to become ready");
}

TEST(new_node_becomes_a_voter_only_when_it_has_the_plugin)
{
    const char *why;
    begin_with(
        (struct cluster_options){.nodes = 4, .listed = 3, .files_stay = true, .snapshot_after_bytes = KEEPS_LOG});
    for (unsigned i = 0; i < 3; i++) expect_done(store(i, CLUSTER_V2));
    expect_done(upgrade(CLUSTER_V2));

    ck_assert_int_eq(change(NODE_CHANGE_ADD, 3, &why), LOCKSTEP_ETIMEDOUT);
    expect_words(why, "n4 lacks the plugin: run `lockstep machine store FILE`");
    ck_assert_uint_eq(view(leader)->voters, 3);

    expect_done(store(3, CLUSTER_V2));
    ck_assert_int_eq(change(NODE_CHANGE_ADD, 3, &why), 0);
    expect_healthy(CLUSTER_V2);
}

/* --- the handover --- */

enum { SLOW_FLUSH, THROTTLED_DISK, SLOW_CPU, CPU_LIMIT, SLOW_MACHINE, FAR_AWAY, NARROW_LINKS, CAUSES };

static void make_slow(unsigned i, int cause)
{
    struct sim_slowness *slow = &cluster->members[i].host.slow;
    if (cause == SLOW_FLUSH) slow->flush_ns = 100 * CLUSTER_MS;
    if (cause == THROTTLED_DISK) slow->disk_bytes_per_second = 20000;
    if (cause == SLOW_CPU) slow->cpu_ns = 40 * CLUSTER_MS;
    if (cause == CPU_LIMIT) *slow = (struct sim_slowness){.freeze_ns = 137 * CLUSTER_MS, .thaw_ns = 3 * CLUSTER_MS};
    if (cause == SLOW_MACHINE) cluster_machine_slow(cluster, i, 300 * CLUSTER_MS);
    if (cause == FAR_AWAY) shape_links(i, (struct sim_net_shape){.delay_ns = 30 * CLUSTER_MS});
    if (cause == NARROW_LINKS) shape_links(i, (struct sim_net_shape){.bytes_per_second = 20000});
}

TEST_LOOP(slow_leader_hands_over_once, 0, CAUSES)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    raft_term before = term();

    make_slow(leader, _i);
    load(30);
    ck_assert_uint_ne(leader_of(cluster), leader);

    load(30);
    ck_assert_uint_eq(term(), before + 1);
}

TEST(leader_with_a_slow_disk_hands_over_under_a_light_load)
{
    begin();
    cluster->members[leader].host.slow.flush_ns = 150 * CLUSTER_MS;

    for (unsigned second = 0; leader_of(cluster) == leader; second++) {
        ck_assert_uint_lt(second, 30);
        trickle(1);
    }
}

TEST(process_that_keeps_waiting_for_the_cpu_is_named)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    for (unsigned i = 0; i < node_count; i++) make_slow(i, CPU_LIMIT);

    load(15);
    ck_assert_str_eq(view(follower)->headline, "Working normally");
    load(10);
    ck_assert_str_eq(view(follower)->headline, "Commands are delayed");
    expect_words(warnings_of(leader), "ms for the CPU or for memory; raise this node's CPU limit");
    ck_assert(status_of(cluster, leader).ready);

    for (unsigned i = 0; i < node_count; i++) cluster->members[i].host.slow.freeze_ns = 0;
    run_until(view(follower)->level == LEVEL_OK, 10 * SECOND);
}

TEST(leader_whose_reads_hang_is_named_and_hands_over)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    cluster_kill(cluster, follower);
    propose_many(cluster, leader, 1200, 8); /* more than the ring holds */

    sim_host_block(&cluster->members[leader].host, NODE_CONTROL, HOUR);
    ck_assert(cluster_start(cluster, follower));
    run_until(status_of(cluster, follower).ready, 20 * SECOND);

    ck_assert_uint_eq(leader_of(cluster), other);
    ck_assert_uint_eq(shown(other, PROBLEM_DISK_SLOW)->node, leader);
    expect_words(shown(other, PROBLEM_DISK_SLOW)->text, "disk reads hang");
}

TEST(leader_stays_while_its_reads_are_busy_but_finish)
{
    begin();
    raft_term before = term();

    for (unsigned round = 0; round < 30; round++) {
        sim_host_block(&cluster->members[leader].host, NODE_CONTROL, SECOND - CLUSTER_MS);
        node_wake(cluster_node(cluster, leader), NODE_CONTROL);
        trickle(1);
    }
    ck_assert_uint_eq(term(), before);
    ck_assert_str_eq(view(leader)->headline, "Working normally");
}

TEST(commands_are_not_held_for_a_target_that_has_crashed)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    const struct apply *apply = &cluster_node(cluster, leader)->apply;
    shape_links(leader, (struct sim_net_shape){.bytes_per_second = 12000});
    make_slow(3 - leader - follower, SLOW_FLUSH); /* so `follower` is the target */

    for (unsigned round = 0; !apply->holds_commands; round++) {
        ck_assert_uint_lt(round, 1500);
        cluster_propose(cluster, leader, false);
        cluster_run(cluster, 20 * CLUSTER_MS);
    }

    cluster_kill(cluster, follower);
    run_until(!apply->holds_commands, 2 * SECOND);
}

TEST_LOOP(leadership_stays_where_all_are_slow, 0, CAUSES)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    raft_term before = term();

    for (unsigned i = 0; i < node_count; i++) make_slow(i, _i);
    load(90);

    /* Only the leader's links are saturated, so it takes one handover to learn that the others are no better. */
    ck_assert_uint_eq(term(), before + (_i == NARROW_LINKS));
}

/* A write takes one flush, or two behind a flush marker. A new leader waits for both while its followers look idle. */
TEST(leadership_settles_under_a_light_load_where_all_flushes_take_seconds)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    for (unsigned i = 0; i < node_count; i++) cluster->members[i].host.slow.flush_ns = 2 * SECOND;
    load(5);
    cluster_run(cluster, 20 * SECOND);

    raft_term before = term();
    unsigned old = leader_of(cluster);
    cluster_propose(cluster, old, false);
    cluster_run(cluster, SECOND);
    cluster_kill(cluster, old);
    cluster_run(cluster, 20 * SECOND);

    for (unsigned round = 0; round < 20; round++) {
        for (unsigned i = 0; i < node_count; i++) /* flushes vary a little */
            cluster->members[i].host.slow.flush_ns = 2 * SECOND + round % 2 * SECOND / 2;
        cluster_propose(cluster, leader_of(cluster), false);
        cluster_run(cluster, round % 2 == 0 ? 2 * SECOND + SECOND / 5 : 10 * SECOND);
    }
    ck_assert_uint_eq(term(), before + 1);
}

TEST(one_long_freeze_of_all_nodes_is_no_slowness)
{
    begin();
    raft_term before = term();
    trickle(1);

    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, true);
    cluster_run(cluster, 10 * MINUTE);
    for (unsigned i = 0; i < node_count; i++) cluster_pause(cluster, i, false);

    cluster_run(cluster, 10 * SECOND);
    ck_assert_uint_le(term(), before + 1); /* the election timeouts have expired */
    for (unsigned i = 0; i < node_count; i++) {
        ck_assert_uint_lt(node_delay_ns(&cluster_node(cluster, i)->apply), 30 * CLUSTER_MS);
        ck_assert_uint_eq(node_delay_remembered_ns(&cluster_node(cluster, i)->apply), 0);
    }
}

TEST(short_stalls_of_the_leader_do_not_add_up)
{
    begin();
    raft_term before = term();

    for (unsigned round = 0; round < 8; round++) {
        cluster->members[leader].host.slow.flush_ns = SECOND;
        load(1);
        cluster->members[leader].host.slow.flush_ns = 0;
        load(7);
    }
    ck_assert_uint_eq(term(), before);
}

/* Three voters, of which the leader has the highest priority. */
static void begin_with_preferred_leader(void)
{
    const struct node_change_request add = {
        .kind = NODE_CHANGE_ADD, .name = "n3", .client = "n3:1", .peer = "2:2", .priority = 9, .timeout_ns = MINUTE};
    begin_with((struct cluster_options){.listed = 2, .snapshot_after_bytes = KEEPS_LOG});
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, leader, &add), MINUTE), 0);

    leader = 2;
    run_until(leader_of(cluster) == leader, MINUTE);
}

TEST(priority_does_not_return_leadership_to_a_slow_leader_for_five_minutes)
{
    begin_with_preferred_leader();
    raft_term before = term();

    /* As a follower, a node with a slow uplink looks healthy. */
    for (unsigned i = 0; i < 2; i++)
        sim_net_shape(cluster_net(cluster), leader, i, (struct sim_net_shape){.bytes_per_second = 20000});
    load(60);
    ck_assert_uint_eq(term(), before + 1);

    cluster_run(cluster, 3 * MINUTE);
    ck_assert_uint_eq(term(), before + 1);
    run_until(leader_of(cluster) == leader, 2 * MINUTE);
}

TEST(priority_outweighs_distance)
{
    begin_with_preferred_leader();
    raft_term before = term();

    make_slow(leader, FAR_AWAY);
    load(30);
    ck_assert_uint_eq(term(), before);
}
