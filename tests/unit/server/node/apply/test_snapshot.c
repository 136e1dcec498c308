/* SPDX-License-Identifier: Apache-2.0 */
/* test_snapshot.c - whole nodes with compacted logs, from a seed. A member that was down catches up by an install
 * while commands go on. Crashes, partitions and leader changes interrupt the install. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

enum { AFTER_BYTES = 20000 };

static struct cluster *start(unsigned nodes, uint64_t seed)
{
    return nodes_start(&(struct cluster_options){
        .nodes = nodes, .seed = unit_seed(seed), .snapshot_after_bytes = AFTER_BYTES, .payload_bytes = 100});
}

/* Run until node i has installed a snapshot, or time is up. */
static bool run_until_installed(struct cluster *cluster, unsigned i, uint64_t ns)
{
    for (uint64_t end = 0; end < ns; end += CLUSTER_MS) {
        if (cluster_runs(cluster, i) && status_of(cluster, i).storage.installs > 0) return true;
        cluster_run(cluster, CLUSTER_MS);
    }
    return false;
}

static void check_level(struct cluster *cluster)
{
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    cluster_check(cluster);
}

TEST(logs_are_compacted_after_snapshots_and_restarts_start_from_them) /* J5, T48, T51 */
{
    struct cluster *cluster = start(3, 0x51);
    unsigned leader = leader_of(cluster);
    propose_many(cluster, leader, 1500, 4);
    check_level(cluster);
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++) {
        struct node_status status = status_of(cluster, i);
        ck_assert_uint_gt(status.storage.snapshot, 100);
        ck_assert_uint_gt(status.storage.base, 100);
        ck_assert_uint_eq(status.raft.base_index, status.storage.base);
        ck_assert_uint_lt(status.storage.log_bytes, 4 * AFTER_BYTES);
    }
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 3; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    leader = leader_of(cluster);
    propose_many(cluster, leader, 100, 4);
    check_level(cluster);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_ge(cluster_applied_count(cluster, i), 1500);
    cluster_close(cluster);
}

TEST(a_follower_behind_a_dropped_log_comes_back_by_an_install_while_commands_go_on) /* T27, T39 */
{
    struct cluster *cluster = start(3, 0x52);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    propose_many(cluster, leader, 50, 4);
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 1500, 4);
    ck_assert_uint_gt(status_of(cluster, leader).raft.base_index, 100);
    ck_assert(cluster_start(cluster, away));
    propose_many(cluster, leader, 400, 4);
    ck_assert(run_until_installed(cluster, away, 5 * SECOND));
    propose_many(cluster, leader, 100, 4);
    check_level(cluster);
    struct node_status status = status_of(cluster, away), other = status_of(cluster, leader);
    ck_assert_uint_eq(status.storage.installs, 1);
    ck_assert_uint_eq(status.runner.hash_index, other.runner.hash_index);
    ck_assert_uint_eq(status.runner.state_hash.high, other.runner.state_hash.high);
    ck_assert_uint_eq(status.runner.reply_hash.low, other.runner.reply_hash.low);
    cluster_crash(cluster, away);
    ck_assert_msg(cluster_start(cluster, away), "%s", cluster_why(cluster));
    check_level(cluster);
    cluster_close(cluster);
}

TEST(a_snapshots_writer_rests_as_long_as_it_works)
{
    struct cluster *cluster = start(3, 0x61);
    unsigned leader = leader_of(cluster);
    cluster_writer_works(cluster, leader, CLUSTER_MS, false);
    cluster_writer_works(cluster, (leader + 1) % 3, CLUSTER_MS / 1000, false);
    cluster_writer_works(cluster, (leader + 2) % 3, 3600 * SECOND, false);
    propose_many(cluster, leader, 300, 4);
    check_level(cluster);
    uint64_t normal_ns = cluster_writer_rested_ns(cluster, leader);
    uint64_t long_ns = cluster_writer_rested_ns(cluster, (leader + 2) % 3), rest_max_ns = 100 * CLUSTER_MS;
    ck_assert_uint_eq(normal_ns % CLUSTER_MS, 0);
    ck_assert_uint_ge(normal_ns / CLUSTER_MS, 10); /* one rest after the header, each section header and each run */
    ck_assert_uint_eq(cluster_writer_rested_ns(cluster, (leader + 1) % 3), 0); /* finished before a rest was due */
    ck_assert_uint_eq(long_ns % rest_max_ns, 0);
    ck_assert_uint_ge(long_ns / rest_max_ns, 10);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_gt(status_of(cluster, i).storage.snapshot, 0);
    cluster_close(cluster);
}

TEST(a_snapshot_that_comes_while_the_last_one_is_stored_is_dropped_without_a_warning)
{
    struct cluster *cluster = start(3, 0x5d);
    unsigned leader = leader_of(cluster), slow = (leader + 1) % 3;
    cluster_disk_delay(cluster, slow, 20 * CLUSTER_MS);
    propose_many(cluster, leader, 4, 4);
    check_level(cluster);
    uint64_t warning_count = cluster_warning_count(cluster, slow);
    for (int round = 0; round < 200; round++) {
        (void)cluster_propose(cluster, leader, false);
        child_want_state(cluster_node(cluster, slow)->apply.machine->child, STATE_FOR_STORAGE);
        cluster_run(cluster, CLUSTER_MS);
    }
    check_level(cluster);
    ck_assert_uint_gt(status_of(cluster, slow).storage.snapshot, 0);
    ck_assert_uint_eq(cluster_warning_count(cluster, slow), warning_count);
    cluster_close(cluster);
}

TEST(a_node_that_ends_gives_its_snapshot_up_and_takes_one_when_it_runs_again)
{
    struct cluster *cluster = start(3, 0x62);
    unsigned leader = leader_of(cluster), ends = (leader + 1) % 3;
    cluster_writer_works(cluster, ends, CLUSTER_MS, true);
    propose_many(cluster, leader, 300, 4);
    check_level(cluster);
    ck_assert_uint_gt(status_of(cluster, leader).storage.snapshot, 0);
    ck_assert_uint_eq(status_of(cluster, ends).storage.snapshot, 0);
    ck_assert_uint_eq(cluster_writer_rested_ns(cluster, ends) % CLUSTER_MS, 0);
    cluster_crash(cluster, ends);
    cluster_writer_works(cluster, ends, 0, false);
    ck_assert_msg(cluster_start(cluster, ends), "%s", cluster_why(cluster));
    propose_many(cluster, leader, 300, 4);
    check_level(cluster);
    ck_assert_uint_gt(status_of(cluster, ends).storage.snapshot, 0);
    cluster_close(cluster);
}

/* Run until the leader knows that this peer holds more than `held` bytes of the snapshot.
 * Returns the bytes held, or 0 if the peer caught up first. */
static uint64_t run_until_more_is_held(struct cluster *cluster, unsigned leader, unsigned peer, uint64_t held)
{
    for (unsigned step = 0;
         step < 50000 && cluster_applied_count(cluster, peer) < cluster_applied_count(cluster, leader); step++) {
        uint64_t offset = node_fetch_progress(&cluster_node(cluster, leader)->replication, peer)->offset;
        if (offset > held) return offset;
        cluster_run(cluster, CLUSTER_MS / 10);
    }
    return 0;
}

TEST(an_install_goes_on_where_it_was_after_the_follower_crashed) /* resume; T40 */
{
    uint64_t resumed = 0;
    for (uint64_t round = 0; round < unit_rounds(4); round++) {
        struct cluster *cluster = start(3, 0x53 + round);
        unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
        cluster_crash(cluster, away);
        propose_many(cluster, leader, 2000, 4); /* a snapshot of some 3,000 bytes: 12 chunks */
        ck_assert(cluster_start(cluster, away));
        uint64_t held = 0;
        while ((held = run_until_more_is_held(cluster, leader, away, held)) > 0) {
            cluster_run(cluster, random_below(cluster_random(cluster), CLUSTER_MS));
            cluster_crash(cluster, away);
            resumed++;
            ck_assert_msg(cluster_start(cluster, away), "%s", cluster_why(cluster));
        }
        check_level(cluster);
        cluster_close(cluster);
    }
    printf("crashes with part of a snapshot held: %" PRIu64 "\n", resumed);
    ck_assert_uint_gt(resumed, 0);
}

TEST(the_chunks_of_a_snapshot_keep_coming_from_the_previous_leader) /* DK10 */
{
    struct cluster *cluster = start(3, 0x531);
    const unsigned leader = leader_of(cluster), away = (leader + 1) % 3, next = (leader + 2) % 3;
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 2000, 4);
    cluster_run(cluster, SECOND);

    /* The next leader must have the log after this snapshot. */
    (void)node_snapshot_want(&cluster_node(cluster, leader)->apply);
    cluster_run(cluster, SECOND);
    ck_assert_uint_ge(status_of(cluster, leader).storage.snapshot, status_of(cluster, next).storage.base);

    sim_net_shape(cluster_net(cluster), leader, away, (struct sim_net_shape){100 * CLUSTER_MS, 20000});
    ck_assert(cluster_start(cluster, away));
    ck_assert_uint_gt(run_until_more_is_held(cluster, leader, away, 0), 0);

    ck_assert_int_eq(cluster_transfer(cluster, leader, cluster_node(cluster, next)->apply.identity.name), 0);
    ck_assert(run_until_installed(cluster, away, 20 * SECOND));

    ck_assert_uint_eq(leader_of(cluster), next);
    ck_assert_uint_eq(node_fetch_progress(&cluster_node(cluster, next)->replication, away)->index, 0);
    check_level(cluster);
    cluster_close(cluster);
}

TEST(another_leader_in_the_middle_takes_the_install_over) /* T39, T63 */
{
    for (uint64_t round = 0; round < unit_rounds(4); round++) {
        struct cluster *cluster = start(5, 0x530 + round);
        unsigned leader = leader_of(cluster), away = (leader + 1) % 5;
        cluster_crash(cluster, away);
        propose_many(cluster, leader, 1500, 4);
        ck_assert(cluster_start(cluster, away));
        uint64_t held = random_below(cluster_random(cluster), 2000); /* of some 2,500 bytes */
        ck_assert_uint_gt(run_until_more_is_held(cluster, leader, away, held), 0);
        cluster_crash(cluster, leader);
        unsigned next = leader_of(cluster);
        propose_many(cluster, next, 200, 4);
        ck_assert(cluster_start(cluster, leader));
        check_level(cluster);
        ck_assert(cluster_runs(cluster, away));
        cluster_close(cluster);
    }
}

/* _i: the follower 0 = is isolated in the middle of the chunks; 1 = restores for a long time */
TEST_LOOP(the_leader_keeps_its_snapshot_for_a_follower_until_that_has_installed_it, 0, 2) /* T63 */
{
    struct cluster *cluster = start(3, 0x54);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 2000, 4);
    cluster_run(cluster, SECOND);
    raft_index kept = status_of(cluster, leader).storage.snapshot;
    if (_i == 1)
        cluster_machine_fault(cluster, away, (struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_LOOPS});
    ck_assert(cluster_start(cluster, away));
    ck_assert_uint_gt(run_until_more_is_held(cluster, leader, away, 0), 0);
    cluster_pause(cluster, away, _i == 0);
    cluster_run(cluster, _i == 0 ? 3 * SECOND : 12 * SECOND);
    propose_many(cluster, leader, 300, 4); /* a snapshot is due */
    cluster_run(cluster, SECOND);
    ck_assert_uint_gt(status_of(cluster, leader).storage.snapshot, kept);
    ck_assert_uint_eq(status_of(cluster, leader).storage.base, kept);

    cluster_pause(cluster, away, false);
    cluster_machine_fault(cluster, away, (struct cluster_fault){0});
    cluster_machine_kill(cluster, away);
    check_level(cluster);
    ck_assert_uint_eq(status_of(cluster, away).storage.installs, 1);
    propose_many(cluster, leader, 2000, 4);
    ck_assert_uint_gt(status_of(cluster, leader).storage.base, kept);
    cluster_close(cluster);
}

TEST(the_leader_keeps_no_snapshot_for_a_follower_that_fails_to_install_it)
{
    struct cluster *cluster = start(3, 0x55);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 2000, 4);
    cluster_run(cluster, SECOND);
    raft_index refused = status_of(cluster, leader).storage.snapshot;
    cluster_machine_fault(cluster, away, (struct cluster_fault){.call = CALL_RESTORE, .how = CLUSTER_FAILS});
    ck_assert(cluster_start(cluster, away));
    cluster_run(cluster, 3 * SECOND);
    propose_many(cluster, leader, 300, 4); /* a snapshot is due */
    cluster_run(cluster, SECOND);
    ck_assert_uint_gt(status_of(cluster, leader).storage.snapshot, refused);

    cluster_machine_fault(cluster, away, (struct cluster_fault){0});
    check_level(cluster);
    cluster_close(cluster);
}

TEST(installs_survive_loss_partitions_and_crashes_on_every_side)
{
    uint64_t installs = 0;
    for (uint64_t round = 0; round < unit_rounds(6); round++) {
        struct cluster *cluster = start(3, 0x5300 + round);
        struct random *dice = cluster_random(cluster);
        sim_net_faults_set(cluster_net(cluster), &(struct sim_net_faults){.delay_ns_min = 20000,
                                                                          .delay_ns_max = 3 * CLUSTER_MS,
                                                                          .loss_per_1000 = 30,
                                                                          .duplicate_per_1000 = 30});
        for (unsigned act = 0; act < 60; act++) {
            int leader = cluster_run_until_writable(cluster, 100 * CLUSTER_MS);
            if (leader >= 0) propose_many(cluster, (unsigned)leader, (unsigned)random_below(dice, 120), 4);
            unsigned i = (unsigned)random_below(dice, 3);
            uint64_t interface = random_below(dice, 10);
            if (interface < 4 && cluster_runs(cluster, i)) {
                installs += status_of(cluster, i).storage.installs;
                cluster_crash(cluster, i);
            } else if (interface < 8 && !cluster_runs(cluster, i)) {
                ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
            } else {
                sim_net_partition(cluster_net(cluster), i, (i + 1) % 3, random_chance(dice, 1, 2));
            }
            cluster_run(cluster, random_below(dice, 60 * CLUSTER_MS));
        }
        sim_net_faults_set(cluster_net(cluster),
                           &(struct sim_net_faults){.delay_ns_min = 20000, .delay_ns_max = 200000});
        for (unsigned i = 0; i < 3; i++) {
            sim_net_partition(cluster_net(cluster), i, (i + 1) % 3, false);
            if (!cluster_runs(cluster, i)) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        }
        check_level(cluster);
        for (unsigned i = 0; i < 3; i++) installs += status_of(cluster, i).storage.installs;
        cluster_close(cluster);
    }
    printf("installs: %" PRIu64 "\n", installs);
    ck_assert_uint_gt(installs, 0);
}

/* Run until a new snapshot has replaced the corrupt data of node i, and check that the status reports the repair. */
static void run_until_healed(struct cluster *cluster, unsigned i, const char *what)
{
    struct node_status status = status_of(cluster, i);
    uint64_t before = status.storage.snapshots;
    for (unsigned ms = 0; ms < 10000 && status.storage.snapshots == before; ms++) {
        cluster_run(cluster, CLUSTER_MS);
        ck_assert_msg(cluster_runs(cluster, i), "%s", cluster_why(cluster));
        status = status_of(cluster, i);
    }
    ck_assert_uint_eq(status.storage.snapshots, before + 1);
    cluster_run(cluster, 10 * CLUSTER_MS); /* corrupt entries are deleted in a separate transaction */
    status = status_of(cluster, i);
    ck_assert_uint_ge(status.warning_count, 1);
    ck_assert_msg(strstr(status.warnings[0], what) != NULL, "%s", status.warnings[0]);
    ck_assert_ptr_nonnull(strstr(status.warnings[0], "has taken its place"));
    ck_assert_uint_eq(status.storage.corrupt_snapshot, 0);
    ck_assert_uint_eq(status.storage.corrupt_entry, 0);
}

TEST(a_leader_whose_snapshot_is_corrupt_takes_a_new_one_and_leads_on) /* J7 */
{
    struct cluster *cluster = start(3, 0x70);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    propose_many(cluster, leader, 50, 4);
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 1500, 4);
    cluster_run(cluster, SECOND);
    raft_index corrupt = corrupt_snapshot(cluster, leader);
    ck_assert(cluster_start(cluster, away));
    run_until_healed(cluster, leader, "the snapshot of entry");
    ck_assert_uint_ge(status_of(cluster, leader).storage.snapshot, corrupt);
    ck_assert(run_until_installed(cluster, away, 10 * SECOND)); /* the new snapshot */
    ck_assert_uint_eq(leader_of(cluster), leader);
    check_level(cluster);
    cluster_crash(cluster, leader);
    ck_assert_msg(cluster_start(cluster, leader), "%s", cluster_why(cluster));
    check_level(cluster);
    cluster_close(cluster);
}

TEST(a_corrupt_snapshot_is_found_before_anybody_needs_it) /* also if the new snapshot has the same index */
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){.nodes = 1,
                                                                    .seed = unit_seed(0x71),
                                                                    .snapshot_after_bytes = AFTER_BYTES,
                                                                    .snapshot_look_ns = SECOND,
                                                                    .payload_bytes = 100});
    unsigned leader = leader_of(cluster);
    propose_many(cluster, leader, 1500, 4);
    cluster_run(cluster, 2 * SECOND);
    for (unsigned round = 0; round < 2; round++) {
        corrupt_snapshot(cluster, leader);
        run_until_healed(cluster, leader, "the snapshot of entry");
        ck_assert_uint_eq(status_of(cluster, leader).storage.snapshot, status_of(cluster, leader).raft.last_index);
    }
    cluster_crash(cluster, leader);
    ck_assert_msg(cluster_start(cluster, leader), "%s", cluster_why(cluster)); /* alone, and nothing is lost */
    check_level(cluster);
    ck_assert_uint_eq(cluster_applied_count(cluster, leader), 1500);
    cluster_close(cluster);
}

TEST(a_node_that_stops_leaves_a_snapshot_that_is_whole) /* J7 */
{
    struct cluster *cluster = start(3, 0x72);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 1500, 4);
    cluster_run(cluster, SECOND);
    corrupt_snapshot(cluster, leader);
    ck_assert(cluster_start(cluster, away));
    for (unsigned ms = 0; ms < 5000 && status_of(cluster, leader).storage.corrupt_snapshot == 0; ms++)
        cluster_run(cluster, CLUSTER_MS / 10);
    node_stop(cluster_node(cluster, leader));
    ck_assert(!node_drained(cluster_node(cluster, leader)));
    for (unsigned ms = 0; ms < 5000 && !node_drained(cluster_node(cluster, leader)); ms++)
        cluster_run(cluster, CLUSTER_MS);
    ck_assert_uint_eq(status_of(cluster, leader).storage.corrupt_snapshot, 0);
    cluster_close(cluster);
}

TEST(a_corrupt_entry_of_the_log_is_compacted_by_a_new_snapshot) /* J7: the leader has its state, and leads on */
{
    struct cluster *cluster = start(3, 0x73);
    unsigned leader = leader_of(cluster), away = (leader + 1) % 3;
    propose_many(cluster, leader, 1500, 4);
    check_level(cluster);
    cluster_run(cluster, SECOND);
    raft_index last = status_of(cluster, away).raft.last_index, corrupt = last + 2;
    cluster_crash(cluster, away);
    propose_many(cluster, leader, 20, 1); /* no snapshot is due */
    cluster_run(cluster, SECOND);
    for (unsigned i = 0; i < 3; i++)
        if (i != away) cluster_crash(cluster, i);
    for (unsigned i = 0; i < 3; i++) /* with empty rings */
        if (i != away) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    leader = leader_of(cluster);
    ck_assert_uint_lt(status_of(cluster, leader).storage.snapshot, corrupt);
    cluster_corrupt(cluster, leader, corrupt);
    ck_assert(cluster_start(cluster, away));
    char what[64];
    snprintf(what, sizeof what, "entry %" PRIu64 " of the log", corrupt);
    run_until_healed(cluster, leader, what);
    ck_assert_uint_ge(status_of(cluster, leader).storage.base, corrupt);
    ck_assert_uint_eq(leader_of(cluster), leader);
    check_level(cluster);
    ck_assert_uint_eq(cluster_applied_count(cluster, away), 1520);
    cluster_close(cluster);
}
