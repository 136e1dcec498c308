/* SPDX-License-Identifier: Apache-2.0 */
/* test_transfer.c - state transfers between members with SSTables (DK10). The test machine checks all of its
 * pairs whenever it restores a snapshot. */
#include <stdio.h>

#include "server/node/layers.h"
#include "storage/snapshot/transfer.h"
#include "storage/state.h"
#include "tests/support/cluster_internal.h"
#include "tests/unit/server/node/nodes.h"

enum { ROUND_TRIP_MS = 100, SHORT_ABSENCE = 100, LONG_ABSENCE = 900 /* commands */ };

static struct cluster *cluster;
static unsigned leader, far;

static void set_up(void)
{
    cluster = nodes_start(&(struct cluster_options){.nodes = 3,
                                                    .seed = unit_seed(0x7a5f),
                                                    .payload_bytes = 100,
                                                    .snapshot_after_bytes = 4096,
                                                    .memtable_bytes = 8192});
    leader = leader_of(cluster);
    far = (leader + 1) % 3;

    propose_many(cluster, leader, 2 * CLUSTER_PAIRS, 10);
    cluster_run(cluster, SECOND);
    ck_assert_uint_gt(status_of(cluster, leader).storage.tables.count, 0);
}

static void tear_down(void)
{
    cluster_close(cluster);
}

TEST_FIXTURE(set_up, tear_down);

static void miss_commands(unsigned count)
{
    cluster_kill(cluster, far);
    propose_many(cluster, leader, count, 10);
    cluster_run(cluster, SECOND);
}

static void return_over_a_link(uint64_t bytes_per_second)
{
    const struct sim_net_shape shape = {ROUND_TRIP_MS * CLUSTER_MS / 2, bytes_per_second};
    for (unsigned i = 0; i < 3; i++) {
        sim_net_shape(cluster_net(cluster), i, far, shape);
        sim_net_shape(cluster_net(cluster), far, i, shape);
    }
    ck_assert(cluster_start(cluster, far));
}

static void run_until_midway(void)
{
    struct storage_incoming held = {0};
    for (unsigned ms = 0; ms < 20000 && held.pairs.bytes == 0; ms++) {
        cluster_run(cluster, CLUSTER_MS);
        (void)storage_incoming(cluster_node(cluster, far)->storage, &held);
    }

    ck_assert_uint_gt(held.pairs.bytes, 0);
    ck_assert(!held.pairs.complete);
}

static void run_until_status_says(const char *words)
{
    for (unsigned step = 0; step < 2000; step++) {
        const struct node_status status = status_of(cluster, far);
        for (uint32_t i = 0; i < status.warning_count; i++)
            if (strstr(status.warnings[i], words) != NULL) return;
        cluster_run(cluster, 10 * CLUSTER_MS);
    }
    ck_abort_msg("the status never says '%s'", words);
}

static void count_table(void *context, const char *name)
{
    uint64_t id;
    *(unsigned *)context += sstable_name_id(name, &id);
}

static unsigned table_files_of(unsigned i)
{
    const struct node_options *options = &cluster_node(cluster, i)->apply.options;
    char directory[256];
    unsigned count = 0;
    snprintf(directory, sizeof directory, "%.200s/" MANIFEST_DIRECTORY, options->data_directory);
    ck_assert_int_eq(options->disk->list(options->disk->context, directory, count_table, &count), 0);
    return count;
}

/* Also checks that the new state survives a power cut, and that no member keeps a file that it does not need. */
static void expect_caught_up(uint64_t installs)
{
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    ck_assert_uint_eq(status_of(cluster, far).storage.installs, installs);

    cluster_crash(cluster, far);
    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 35 * SECOND);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    ck_assert_uint_eq(status_of(cluster, far).storage.installs, 0);

    for (unsigned i = 0; i < 3; i++) {
        const struct storage_tables_status tables = status_of(cluster, i).storage.tables;
        ck_assert_uint_gt(tables.count, 0);
        ck_assert_uint_eq(tables.disk_bytes, tables.bytes);
    }
    cluster_check(cluster);
}

TEST(the_donor_flushes_and_compacts_while_a_member_receives_its_pairs) /* DK10 */
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(100000);
    run_until_midway();
    run_until_status_says("% has arrived");
    const raft_index pinned = status_of(cluster, leader).storage.snapshot;
    const uint64_t compactions = status_of(cluster, leader).storage.tables.compactions;

    cluster_pause(cluster, far, true);
    for (int i = 0; i < 12; i++) {
        propose_many(cluster, leader, 5, 5);
        (void)node_snapshot_want(&cluster_node(cluster, leader)->apply);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    ck_assert_uint_gt(status_of(cluster, leader).storage.tables.compactions, compactions);
    cluster_pause(cluster, far, false);

    expect_caught_up(1);
    ck_assert_uint_eq(node_fetch_progress(&cluster_node(cluster, leader)->replication, far)->index, pinned);
}

static unsigned hand_over(unsigned from)
{
    const unsigned to = 3 - from - far;
    ck_assert_int_eq(cluster_transfer(cluster, from, cluster_node(cluster, to)->apply.identity.name), 0);
    for (unsigned ms = 0; ms < 5000 && cluster_transfer_result(cluster) == 1; ms++) cluster_run(cluster, CLUSTER_MS);

    ck_assert_uint_eq(leader_of(cluster), to);
    return to;
}

static void flush_on(unsigned i)
{
    propose_many(cluster, leader, 15, 5);
    cluster_run(cluster, 100 * CLUSTER_MS);
    (void)node_snapshot_want(&cluster_node(cluster, i)->apply);
    cluster_run(cluster, 100 * CLUSTER_MS);
}

static void expect_one_transfer(unsigned donor, raft_index pinned)
{
    expect_caught_up(1);
    ck_assert_uint_eq(node_fetch_progress(&cluster_node(cluster, donor)->replication, far)->index, pinned);
    ck_assert_uint_eq(node_fetch_progress(&cluster_node(cluster, 3 - donor - far)->replication, far)->index, 0);
}

/* _i: 0 = the cluster is idle; 1 = the next leader flushes during the transfer */
TEST_LOOP(a_transfer_keeps_its_donor_across_a_change_of_leader, 0, 2) /* DK10 */
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(20000);
    run_until_midway();
    const raft_index pinned = node_fetch_progress(&cluster_node(cluster, leader)->replication, far)->index;

    cluster_pause(cluster, far, true);
    for (int i = 0; i < 3 * _i; i++) flush_on(3 - leader - far);
    cluster_pause(cluster, far, false);

    (void)hand_over(leader);
    cluster_run(cluster, 500 * CLUSTER_MS);
    ck_assert_uint_eq(status_of(cluster, far).storage.installs, 0);

    expect_one_transfer(leader, pinned);
}

TEST(a_donor_that_reports_but_sends_nothing_is_given_up_after_ten_seconds) /* DK10 */
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(20000);
    run_until_midway();

    const unsigned next = hand_over(leader);
    const struct fetch_progress *from_next = node_fetch_progress(&cluster_node(cluster, next)->replication, far);
    sim_host_block(&cluster->members[leader].host, NODE_CONTROL, 3600 * SECOND);

    cluster_run(cluster, 9 * SECOND);
    ck_assert_uint_eq(from_next->index, 0);

    cluster_run(cluster, 4 * SECOND);
    ck_assert_uint_ne(from_next->index, 0);
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
}

TEST(a_member_whose_own_disk_is_busy_keeps_its_donor) /* DK10 */
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(20000);
    run_until_midway();
    const raft_index pinned = node_fetch_progress(&cluster_node(cluster, leader)->replication, far)->index;

    (void)hand_over(leader);
    sim_host_block(&cluster->members[far].host, NODE_LOG, 15 * SECOND);
    sim_host_block(&cluster->members[far].host, NODE_SNAPSHOTS, 15 * SECOND);
    cluster_run(cluster, 14 * SECOND);
    ck_assert_uint_eq(status_of(cluster, far).storage.installs, 0);

    expect_one_transfer(leader, pinned);
}

TEST(members_keep_the_log_after_each_others_snapshots_for_a_later_transfer)
{
    const unsigned other = 3 - leader - far;
    miss_commands(LONG_ABSENCE);
    flush_on(leader);
    cluster_run(cluster, 2 * SECOND);

    flush_on(other);
    cluster_run(cluster, 2 * SECOND);

    const raft_index offered = status_of(cluster, leader).storage.snapshot;
    ck_assert_uint_gt(status_of(cluster, other).storage.snapshot, offered);
    ck_assert_uint_le(status_of(cluster, other).storage.base, offered);
}

TEST(a_corrupt_entry_in_the_kept_log_costs_the_absent_member_a_transfer) /* J7 */
{
    const raft_index corrupt = status_of(cluster, far).raft.last_index + 2;
    miss_commands(SHORT_ABSENCE);
    flush_on(leader);
    flush_on(3 - leader - far);

    for (unsigned i = 0; i < 3; i++) {
        if (i == far) continue;
        cluster_crash(cluster, i);
        cluster_corrupt(cluster, i, corrupt);
        ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
        ck_assert_uint_gt(status_of(cluster, i).storage.snapshot, corrupt);
        ck_assert_uint_lt(status_of(cluster, i).storage.base, corrupt);
    }
    leader = leader_of(cluster);
    ck_assert(cluster_start(cluster, far));

    expect_caught_up(1);
    ck_assert_uint_ge(status_of(cluster, leader).storage.base, corrupt);
}

static int report_little_space(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    (void)context, (void)path;
    *ret_free_bytes = 1;
    *ret_size_bytes = UINT64_C(1) << 30;
    return 0;
}

TEST(a_donor_without_space_for_a_compaction_keeps_its_pin_and_its_log) /* DK10 */
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(100000);
    run_until_midway();
    const raft_index pinned = status_of(cluster, leader).storage.snapshot;

    static struct disk tight;
    struct storage *storage = cluster_node(cluster, leader)->storage;
    tight = *storage->disk;
    tight.space = report_little_space;
    storage->disk = &tight;

    cluster_pause(cluster, far, true);
    for (int i = 0; i < 12; i++) {
        propose_many(cluster, leader, 5, 5);
        (void)node_snapshot_want(&cluster_node(cluster, leader)->apply);
        cluster_run(cluster, 100 * CLUSTER_MS);
    }
    ck_assert(status_of(cluster, leader).storage.tables.compaction_full);
    cluster_pause(cluster, far, false);

    expect_caught_up(1);
    ck_assert_uint_eq(node_fetch_progress(&cluster_node(cluster, leader)->replication, far)->index, pinned);
}

TEST(the_log_thread_leaves_an_abandoned_sstable_to_the_background)
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(100000);
    run_until_midway();
    const unsigned files = table_files_of(far);

    sim_host_block(&cluster->members[far].host, NODE_SNAPSHOTS, 20 * SECOND);
    cluster_crash(cluster, leader);
    run_until_status_says("its sender was lost");
    cluster_run(cluster, 5 * SECOND);
    ck_assert_uint_eq(table_files_of(far), files + 1);

    ck_assert(cluster_start(cluster, leader));
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(table_files_of(far), status_of(cluster, far).storage.tables.count);
    expect_caught_up(1);
}

enum { RECEIVER_CRASHES, DONOR_CRASHES, LINK_BREAKS, LOG_OUTGROWS, PIN_EXPIRES, DISK_FILLS, BYTES_FLIP, SETBACKS };

static void flip_pairs(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    (void)context, (void)from, (void)to;
    if (send->type == MESSAGE_FETCH_REPLY && send->more_bytes > 0)
        memset((void *)(uintptr_t)send->more, 1, send->more_bytes);
}

TEST_LOOP(an_interrupted_transfer_completes_and_the_status_says_why_it_began_again, 0, SETBACKS)
{
    miss_commands(LONG_ABSENCE);
    return_over_a_link(100000);
    run_until_midway();

    switch (_i) {
    case RECEIVER_CRASHES:
        cluster_crash(cluster, far);
        ck_assert(cluster_start(cluster, far));
        break;
    case DONOR_CRASHES:
        cluster_crash(cluster, leader);
        run_until_status_says("its sender was lost");
        ck_assert(cluster_start(cluster, leader));
        break;
    case LINK_BREAKS:
        sim_net_partition(cluster_net(cluster), leader, far, true);
        cluster_run(cluster, SECOND);
        sim_net_partition(cluster_net(cluster), leader, far, false);
        break;
    case LOG_OUTGROWS:
    case PIN_EXPIRES:
        cluster_pause(cluster, far, true);
        if (_i == LOG_OUTGROWS) propose_many(cluster, leader, 2 * LONG_ABSENCE, 10);
        cluster_run(cluster, _i == PIN_EXPIRES ? 35 * SECOND : SECOND);
        cluster_pause(cluster, far, false);
        run_until_status_says("could not keep");
        break;
    case DISK_FILLS:
        cluster_files_full(cluster, far, true);
        run_until_status_says("does not fit");
        cluster_files_full(cluster, far, false);
        break;
    case BYTES_FLIP:
        sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){.sent = flip_pairs});
        run_until_status_says("was corrupt");
        sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){0});
        break;
    }

    expect_caught_up(1);
}

static void corrupt_oldest_table(unsigned i)
{
    struct storage *storage = cluster_node(cluster, i)->storage;
    struct manifest manifest;
    char name[64] = MANIFEST_DIRECTORY "/";
    storage_manifest_newest(storage, &manifest);
    sstable_name(name + strlen(name), manifest.tables[0].id);
    storage_manifest_replace(storage, &manifest, NULL);

    uint64_t count;
    uint8_t *bytes = cluster_file(cluster, i, name, &count);
    memset(bytes, 0xee, count / 2);
}

TEST(a_donor_with_a_corrupt_sstable_gives_no_state_and_is_repaired_itself)
{
    miss_commands(LONG_ABSENCE);
    corrupt_oldest_table(leader);

    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 20 * SECOND);

    ck_assert_uint_eq(status_of(cluster, leader).storage.installs, 1);
    expect_caught_up(1);
}

TEST(a_donor_whose_sstables_have_wrong_weights_is_repaired_itself)
{
    miss_commands(LONG_ABSENCE);

    /* Name the oldest table twice. All checksums are right, but each key is added although it exists. */
    struct storage *storage = cluster_node(cluster, leader)->storage;
    struct manifest wrong = storage->tables.newest;
    wrong.count = 2;
    wrong.tables[1] = wrong.tables[0];

    struct storage_export *export;
    uint8_t bytes[4096];
    size_t count;
    ck_assert_int_eq(storage_export_open(storage, &wrong, &export), 0);
    ck_assert_int_eq(storage_export_read(export, 0, bytes, sizeof bytes, &count), LOCKSTEP_EMACHINE);
    storage_export_close(export);

    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).storage.installs, 1);
    expect_caught_up(1);
}

TEST_LOOP(a_donor_whose_sstables_have_wrong_totals_is_repaired_itself, 0, 2) /* DK30 */
{
    miss_commands(LONG_ABSENCE);

    struct tree_totals *totals = &cluster_node(cluster, leader)->storage->tables.newest.state.spaces[0];
    if (_i == 0) totals->hash++;
    if (_i == 1) totals->bytes -= totals->bytes / 10;
    cluster_run(cluster, 2 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).storage.installs, 0);

    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 20 * SECOND);
    ck_assert_uint_eq(status_of(cluster, leader).storage.installs, 1);
    expect_caught_up(1);
}

static void return_with_a_corrupt_snapshot(void)
{
    char name[SNAPSHOT_NAME_BYTES];
    uint64_t count;
    snapshot_file_name(name, status_of(cluster, far).storage.snapshot);
    miss_commands(SHORT_ABSENCE);
    uint8_t *bytes = cluster_file(cluster, far, name, &count);
    bytes[count - 1] ^= 1;

    return_over_a_link(100000);
    ck_assert(!status_of(cluster, far).operational);
}

TEST(kills_during_a_repair_leave_no_partial_sstables) /* J7 */
{
    const unsigned in_force = table_files_of(far);
    return_with_a_corrupt_snapshot();

    for (int kills = 0; kills < 3; kills++) {
        run_until_status_says("has sent the state");
        ck_assert_uint_eq(table_files_of(far), in_force);

        for (unsigned ms = 0; ms < 20000 && table_files_of(far) == in_force; ms++) cluster_run(cluster, CLUSTER_MS);
        ck_assert_uint_eq(table_files_of(far), in_force + 1);
        cluster_kill(cluster, far);
        ck_assert(cluster_start(cluster, far));
    }

    cluster_run(cluster, 15 * SECOND);
    expect_caught_up(0);
}

/* _i: 0 = no other fault; otherwise node _i - 1 is killed during the transfer */
TEST_LOOP(a_corrupt_snapshot_is_replaced_together_with_its_pairs_at_a_start, 0, 4) /* J7 */
{
    return_with_a_corrupt_snapshot();
    if (_i > 0) {
        run_until_status_says("has sent the state");
        const unsigned victim = (unsigned)_i - 1;
        cluster_kill(cluster, victim);
        cluster_run(cluster, 15 * SECOND);
        ck_assert(cluster_start(cluster, victim));
    }
    cluster_run(cluster, 15 * SECOND);

    expect_caught_up(0);
}

TEST(the_log_that_is_kept_for_an_absent_member_survives_restarts)
{
    miss_commands(SHORT_ABSENCE);
    for (unsigned i = 0; i < 3; i++) {
        if (i == far) continue;
        cluster_kill(cluster, i);
        ck_assert(cluster_start(cluster, i));
    }
    cluster_run(cluster, 5 * SECOND);

    ck_assert(cluster_start(cluster, far));
    expect_caught_up(0);
}

TEST(every_member_keeps_the_log_for_one_that_is_down)
{
    const unsigned third = (far + 1) % 3;
    const uint64_t snapshots = status_of(cluster, third).storage.snapshots;
    miss_commands(SHORT_ABSENCE);
    cluster_run(cluster, 35 * SECOND);
    ck_assert_uint_gt(status_of(cluster, third).storage.snapshots, snapshots);

    cluster_kill(cluster, leader);
    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 5 * SECOND);
    ck_assert(cluster_start(cluster, leader));

    expect_caught_up(0);
    ck_assert_uint_lt(status_of(cluster, third).storage.log_bytes, 12000);
}
