/* SPDX-License-Identifier: Apache-2.0 */
/* test_flushes.c - state on disk in whole nodes: flushes, compaction, write stalls, and what failures do to them.
 * The test machine checks its pairs at each command and after each restore, and aborts at a wrong answer. */
#include "server/node/layers.h"
#include "storage/state.h"
#include "tests/support/cluster_internal.h"
#include "tests/unit/server/node/machines.h"

enum { MEMTABLE_BYTES = 4096 };

TEST_FIXTURE(NULL, finish);

static struct storage_tables_status tables_of(unsigned i)
{
    return status_of(cluster, i).storage.tables;
}

static struct sim_host *host_of(unsigned i)
{
    return &cluster->members[i].host;
}

static struct manifest *manifest_of(unsigned i)
{
    return &cluster_node(cluster, i)->storage->tables.newest;
}

static void count_file(void *context, const char *name)
{
    uint64_t id;
    *(uint64_t *)context += sstable_name_id(name, &id);
}

static uint64_t files_of(unsigned i)
{
    const struct lsm_tables tables = storage_tables_of(cluster_node(cluster, i)->storage, manifest_of(i));
    uint64_t count = 0;
    (void)tables.disk->list(tables.disk->context, tables.directory, count_file, &count);
    return count;
}

static void write_some(unsigned count)
{
    for (unsigned k = 0; k < count; k += 5) {
        propose_many(cluster, leader_of(cluster), 5, 5);
        cluster_run(cluster, 30 * CLUSTER_MS);
    }
    cluster_run(cluster, 500 * CLUSTER_MS);
}

/* Start a cluster in which only a full memtable causes a snapshot, and write until it has SSTables. */
static void begin_on_disk(unsigned nodes)
{
    begin_with(
        (struct cluster_options){.nodes = nodes, .memtable_bytes = MEMTABLE_BYTES, .snapshot_after_bytes = 64 << 20});
    write_some(CLUSTER_PAIRS);
    ck_assert_uint_gt(tables_of(leader).count, 0);
}

static void flush_now(unsigned i)
{
    const raft_index applied = status_of(cluster, i).runner.applied_index;
    ck_assert(node_snapshot_want(&cluster_node(cluster, i)->apply));
    run_until(status_of(cluster, i).storage.snapshot >= applied, 5 * SECOND);
}

/* Flush a few deletions, and let no compaction erase them yet. */
static void flush_garbage(void)
{
    for (unsigned round = 0; round == 0 || !storage_manifest_has_garbage(manifest_of(leader)); round++) {
        ck_assert_uint_lt(round, 3);
        write_some(5);
        flush_now(leader);
        cluster_run(cluster, SECOND);
    }
}

/* Make a full compaction due, until the next manifest comes into force. There must be garbage. */
static void make_erasure_due(unsigned i)
{
    ck_assert(storage_manifest_has_garbage(manifest_of(i)));
    manifest_of(i)->garbage_ns = 0;
    cluster_node(cluster, i)->storage->keep_ns = HOUR;
}

/* Invert the first half of the oldest SSTable, which has the pairs that the next commands read. */
static void corrupt_table(unsigned i)
{
    char name[SSTABLE_NAME_BYTES], path[64];
    uint64_t bytes;
    sstable_name(name, manifest_of(i)->tables[0].id);
    snprintf(path, sizeof path, "state/%s", name);

    uint8_t *file = cluster_file(cluster, i, path, &bytes);
    for (uint64_t at = 0; at < bytes / 2; at++) file[at] ^= 0xff;
}

/* --- flushes and compaction --- */

TEST(a_state_below_the_memtable_size_has_no_sstable)
{
    begin_with((struct cluster_options){.nodes = 1, .memtable_bytes = 1 << 20});
    write_some(200);

    ck_assert_uint_gt(status_of(cluster, 0).storage.snapshot, 0);
    ck_assert_uint_eq(files_of(0), 0);
}

TEST(a_flush_rests_three_times_as_long_as_it_works)
{
    begin_on_disk(3);
    write_some(5);

    /* Every rest of the slow node has the maximum length, so its total counts the steps of the flush. */
    const unsigned slow = (leader + 1) % 3;
    const uint64_t rest_ns_max = 100 * CLUSTER_MS;
    cluster_writer_works(cluster, leader, CLUSTER_MS, false);
    cluster_writer_works(cluster, slow, SECOND, false);
    flush_now(leader);
    flush_now(slow);

    const uint64_t steps = cluster_writer_rested_ns(cluster, slow) / rest_ns_max;
    ck_assert_uint_gt(steps, 0);
    ck_assert_uint_eq(cluster_writer_rested_ns(cluster, leader), 3 * steps * CLUSTER_MS);
}

TEST(compaction_bounds_the_files_and_deletes_its_inputs) /* DK4, DK8 */
{
    begin_on_disk(1);
    write_some(1000);

    ck_assert_uint_gt(tables_of(0).flushes, MANIFEST_TABLES_MAX);
    ck_assert_uint_lt(tables_of(0).count, 8);
    ck_assert_uint_eq(files_of(0), tables_of(0).count);
    ck_assert_uint_lt(status_of(cluster, 0).memtable_bytes, MEMTABLE_BYTES);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_starts, 1);
}

TEST(a_pin_keeps_its_files_until_it_is_released) /* DK4 */
{
    begin_on_disk(1);
    struct manifest pin;
    storage_manifest_newest(cluster_node(cluster, 0)->storage, &pin);

    write_some(600);
    ck_assert_uint_eq(files_of(0), tables_of(0).count + pin.count);

    storage_manifest_replace(cluster_node(cluster, 0)->storage, &pin, NULL);
    run_until(files_of(0) == tables_of(0).count, SECOND);
}

TEST(a_state_without_garbage_is_not_rewritten) /* DK8 */
{
    begin_with((struct cluster_options){.nodes = 1, .memtable_bytes = MEMTABLE_BYTES});
    write_some(CLUSTER_PAIRS / 2);
    cluster_node(cluster, 0)->storage->keep_ns = HOUR;
    const uint64_t oldest_id = manifest_of(0)->tables[0].id;

    sleep_through(2 * HOUR);
    write_some(5);
    flush_now(0);
    sleep_through(2 * HOUR);

    ck_assert_uint_gt(files_of(0), 1);
    ck_assert_uint_eq(manifest_of(0)->tables[0].id, oldest_id);
}

TEST(deleted_data_leaves_the_disk_within_the_snapshot_age_despite_restarts) /* DK8 */
{
    enum { RESTARTS = 6 };
    begin_on_disk(1);
    flush_garbage();

    for (unsigned i = 0; i < RESTARTS; i++) {
        restart_with(0, CLUSTER_V1, false);
        cluster_node(cluster, 0)->storage->keep_ns = HOUR;
        sleep_through(HOUR / RESTARTS);
    }

    ck_assert_uint_eq(files_of(0), 1);
    ck_assert_uint_eq(manifest_of(0)->tables[0].records.count, CLUSTER_PAIRS);
}

TEST(the_members_erase_the_same_deletion_at_different_times) /* DK8 */
{
    enum { NODES = 3, STEPS = 10 };
    begin_with((struct cluster_options){.nodes = NODES, .memtable_bytes = 1 << 20, .snapshot_after_bytes = 64 << 20});
    write_some(CLUSTER_PAIRS - 5);

    /* Each member gets one table. It has no garbage for several periods, and then all flush the same deletions. */
    for (unsigned i = 0; i < NODES; i++) {
        struct node *node = cluster_node(cluster, i);
        node->options.memtable_bytes = MEMTABLE_BYTES;
        node->storage->keep_ns = HOUR;
        node->storage->tables.member_id = i + 1;
        cluster_machine_kill(cluster, i);
    }
    run_until(files_of(0) == 1 && files_of(1) == 1 && files_of(2) == 1, 10 * SECOND);
    sleep_through(3 * HOUR);
    write_some(10);
    for (unsigned i = 0; i < NODES; i++) flush_now(i);

    unsigned erased_count = 0;
    for (unsigned step = 0; step < STEPS; step++) {
        sleep_through(HOUR / STEPS);

        const unsigned before = erased_count;
        erased_count = 0;
        for (unsigned i = 0; i < NODES; i++) erased_count += !storage_manifest_has_garbage(manifest_of(i));
        ck_assert_uint_le(erased_count, before + 1);
    }
    ck_assert_uint_eq(erased_count, NODES);
}

static bool has_only_live_data(unsigned i)
{
    const struct node_status status = status_of(cluster, i);
    return status.storage.base == status.raft.last_index && !storage_manifest_has_garbage(manifest_of(i));
}

/* Give all members a snapshot age, without the runner's share of the rule, which needs new entries. */
static void set_snapshot_age(uint64_t age_ns)
{
    for (unsigned i = 0; i < node_count; i++) {
        cluster_node(cluster, i)->options.snapshot_age_ns = age_ns;
        cluster_node(cluster, i)->storage->keep_ns = age_ns;
    }
}

TEST_LOOP(an_idle_cluster_erases_its_last_deletions_and_then_rests, 0, 2) /* DK8 */
{
    const uint64_t age_ns = 5 * SECOND;
    const bool has_tables = _i;
    begin_with((struct cluster_options){.memtable_bytes = has_tables ? MEMTABLE_BYTES : 1 << 20,
                                        .snapshot_after_bytes = 64 << 20});
    write_some(CLUSTER_PAIRS + 10);
    ck_assert_int_eq(tables_of(leader).count != 0, has_tables);
    const raft_index last = status_of(cluster, leader).raft.last_index;

    set_snapshot_age(age_ns);
    run_until(has_only_live_data(0) && has_only_live_data(1) && has_only_live_data(2), 2 * age_ns + 2 * SECOND);

    const struct storage_status before = status_of(cluster, follower).storage;
    cluster_run(cluster, 3 * age_ns);
    ck_assert_uint_eq(status_of(cluster, leader).raft.last_index, last);
    ck_assert_uint_eq(status_of(cluster, follower).storage.transactions, before.transactions);

    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST(one_clock_that_is_far_ahead_erases_no_log)
{
    begin_on_disk(3);
    set_snapshot_age(HOUR);
    cluster_wall_clock(cluster, follower, (int64_t)(48 * HOUR));
    cluster_run(cluster, 5 * SECOND);

    ck_assert_uint_eq(status_of(cluster, follower).storage.base, 0);
}

TEST_LOOP(the_pairs_survive_a_crash_at_any_moment, 0, 3)
{
    begin_on_disk(1);

    for (unsigned round = 0; round < 8; round++) {
        propose_many(cluster, leader_of(cluster), 40, 40);
        cluster_run(cluster, round * 20 * CLUSTER_MS);
        if (_i == 0) cluster_machine_kill(cluster, 0);
        if (_i == 1) restart_with(0, CLUSTER_V1, false);
        if (_i == 2) power_cut_everywhere();
        expect_healthy(CLUSTER_V1);
    }

    run_until(files_of(0) == tables_of(0).count, SECOND);
    cluster_check(cluster);
}

TEST(a_process_that_was_overtaken_by_a_flush_builds_on_its_own_tables) /* DK4 */
{
    begin_on_disk(1);
    sim_host_block(host_of(0), NODE_LOG, 2500 * CLUSTER_MS);
    write_some(30);
    cluster_machine_kill(cluster, 0);
    cluster_run(cluster, 100 * CLUSTER_MS);
    struct child *const *child = &cluster_node(cluster, 0)->machine->child;
    run_until(child_runs(*child), 5 * SECOND);
    ck_assert(storage_snapshot_busy(cluster_node(cluster, 0)->storage));

    write_some(300);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST(a_crashed_state_machine_replays_only_the_log_after_the_last_flush)
{
    begin_on_disk(1);
    ck_assert_uint_eq(status_of(cluster, 0).storage.base, 0);

    cluster_machine_kill(cluster, 0);
    cluster_run(cluster, SECOND);
    ck_assert_uint_lt(status_of(cluster, 0).runner.commands, CLUSTER_PAIRS / 4);
    expect_healthy(CLUSTER_V1);
}

/* --- write stalls and full disks --- */

TEST(commands_wait_for_a_slow_flush_without_a_call_timeout)
{
    begin_on_disk(1);
    sim_host_block(host_of(0), NODE_SNAPSHOTS, MINUTE);
    write_some(200);
    cluster_run(cluster, 50 * SECOND);

    ck_assert_uint_lt(status_of(cluster, 0).memtable_bytes, 3 * MEMTABLE_BYTES);
    ck_assert_uint_gt(status_of(cluster, 0).counters.write_stall_ns, 49 * SECOND);

    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 0);
}

TEST(a_leader_without_space_for_a_flush_keeps_its_memtable_and_hands_over)
{
    begin_on_disk(3);
    cluster_files_full(cluster, leader, true);
    write_some(150);

    run_until(leader_of(cluster) != leader, 30 * SECOND);
    expect_words(warnings_of(leader), "no disk space to flush");
    ck_assert_uint_lt(status_of(cluster, leader).memtable_bytes, 4 * MEMTABLE_BYTES);

    cluster_files_full(cluster, leader, false);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_eq(status_of(cluster, leader).counters.machine_faults, 0);
}

TEST(a_leader_that_alone_stalls_for_its_disk_says_so_and_hands_over)
{
    begin_on_disk(3);
    host_of(leader)->slow.table_bytes_per_second = 2 * MEMTABLE_BYTES;

    bool has_warned = false;
    for (unsigned round = 0; round < 30 && leader_of(cluster) == leader; round++) {
        write_some(50);
        has_warned |= strstr(warnings_of(leader), "flushes and compaction cannot keep up") != NULL;
    }

    ck_assert(has_warned);
    ck_assert_uint_ne(leader_of(cluster), leader);
}

/* Under a sustained load, the members' compactions are in different phases, so they stall at different times. */
TEST(a_leader_that_stalls_stays_if_its_followers_have_stalled_lately)
{
    begin_on_disk(3);
    for (unsigned i = 0; i < node_count; i++) sim_host_block(host_of(i), NODE_SNAPSHOTS, 2 * SECOND);
    write_some(150);
    expect_healthy(CLUSTER_V1);

    host_of(leader)->slow.table_bytes_per_second = 2 * MEMTABLE_BYTES;
    for (unsigned round = 0; round < 30; round++) {
        write_some(50);
        ck_assert_uint_eq(leader_of(cluster), leader);
    }
    expect_words(warnings_of(leader), "flushes and compaction cannot keep up");
}

TEST_LOOP(a_leader_whose_flush_never_ends_hands_over_to_a_follower_that_has_stalled, 0, 2)
{
    begin_on_disk(3);
    for (unsigned i = 0; i < node_count; i++) sim_host_block(host_of(i), NODE_SNAPSHOTS, 2 * SECOND);
    write_some(150);
    expect_healthy(CLUSTER_V1);
    ck_assert_uint_ne(cluster_node(cluster, follower)->stall_remembered_until_ns, 0);
    ck_assert_uint_ne(cluster_node(cluster, other)->stall_remembered_until_ns, 0);

    if (_i == 0) sim_host_block(host_of(leader), NODE_SNAPSHOTS, HOUR);
    if (_i == 1) cluster_files_full(cluster, leader, true);
    write_some(150);

    run_until(leader_of(cluster) != leader, 30 * SECOND);
    expect_words(warnings_of(leader), "write stall");
}

TEST(write_stalls_on_all_members_do_not_excuse_a_leader_whose_reads_hang)
{
    begin_on_disk(3);
    sim_host_block(host_of(leader), NODE_CONTROL, HOUR);
    node_wake(cluster_node(cluster, leader), NODE_CONTROL);

    for (unsigned round = 0; leader_of(cluster) == leader; round++) {
        ck_assert_uint_lt(round, 20);
        for (unsigned i = 0; i < node_count; i++) sim_host_block(host_of(i), NODE_SNAPSHOTS, 600 * CLUSTER_MS);
        write_some(60);
    }
    ck_assert_uint_ne(cluster_node(cluster, leader)->stall_remembered_until_ns, 0);
}

TEST(a_compaction_that_runs_out_of_space_is_dropped_and_repeated)
{
    begin_on_disk(1);
    const struct storage_snapshot_thread *snapshots = &cluster_node(cluster, 0)->storage->snapshots;
    cluster_thread_late(cluster, NODE_SNAPSHOTS, CLUSTER_MS);
    host_of(0)->slow.cpu_ns = CLUSTER_MS;
    propose_many(cluster, 0, 300, 5);
    for (unsigned ms = 0; ms < 5000 && snapshots->compaction_count == 0; ms++) cluster_run(cluster, CLUSTER_MS);
    ck_assert_uint_gt(snapshots->compaction_count, 0);

    cluster_files_full(cluster, 0, true);
    run_until(tables_of(0).compaction_full, 5 * SECOND);
    expect_words(warnings_of(0), "no disk space to");
    run_until(files_of(0) == tables_of(0).count, SECOND);

    cluster_files_full(cluster, 0, false);
    run_until(!tables_of(0).compaction_full, 20 * SECOND);
    expect_healthy(CLUSTER_V1);
}

TEST(a_member_without_space_for_a_flush_still_votes)
{
    begin_on_disk(3);
    cluster_files_full(cluster, follower, true);
    write_some(150);
    expect_words(warnings_of(follower), "no disk space to flush");

    cluster_kill(cluster, leader);
    cluster_run(cluster, 30 * SECOND);
    leader = leader_of(cluster);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
}

TEST(a_compaction_outlives_the_state_machines_process)
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    flush_garbage();
    sim_host_block(host_of(0), NODE_SNAPSHOTS, 3 * SECOND);
    make_erasure_due(0);
    ck_assert_uint_eq(storage_tables_work(storage, 0, 0), 0);
    ck_assert_uint_eq(storage->snapshots.compaction_count, 1);
    const uint64_t output_id = storage->snapshots.compactions[0].output_id;

    cluster_machine_kill(cluster, 0);
    run_until(manifest_of(0)->tables[0].id == output_id, 10 * SECOND);
    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 1);
    expect_healthy(CLUSTER_V1);
}

static uint64_t reserved_bytes;

static int note_reserve(struct kv_map *map, uint64_t bytes, uint64_t left_bytes)
{
    (void)map, (void)bytes;
    reserved_bytes = left_bytes;
    return 0;
}

enum { SMALL_LOG_BYTES = 100 };

static uint64_t small_log_bytes(struct kv_map *map)
{
    (void)map;
    return SMALL_LOG_BYTES;
}

static const struct disk *large_disk;

static int report_tiny_disk(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    int rc = large_disk->space(context, path, ret_free_bytes, ret_size_bytes);
    if (rc == 0 && *ret_free_bytes > 1 << 20) *ret_free_bytes = 1 << 20;
    return rc;
}

/* The free space that the log would leave if it grew now, on a disk so small that it leaves only the minimum. */
static uint64_t reserve_of(struct storage *storage)
{
    large_disk = storage->disk;
    struct disk tiny_disk = *large_disk;
    tiny_disk.space = report_tiny_disk;
    storage->disk = &tiny_disk;

    const struct kv *kv = storage->kv;
    storage->kv = &(struct kv){.grow = note_reserve, .grown_bytes = small_log_bytes};
    storage_space_measure(storage);
    (void)storage_grow(storage, 1);

    storage->kv = kv;
    storage->disk = large_disk;
    return reserved_bytes;
}

TEST(a_log_with_a_reader_reserves_no_space_for_a_compaction_that_cannot_fit) /* J11 */
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    const uint64_t whole_bytes = reserve_of(storage);

    cluster_files_full(cluster, 0, true);
    ck_assert_uint_eq(reserve_of(storage), whole_bytes);

    storage_retain(storage, storage->log.table.base.index, 1 << 20);
    ck_assert_uint_eq(reserve_of(storage), storage->log.table.snapshot.bytes + SMALL_LOG_BYTES);

    cluster_files_full(cluster, 0, false);
    ck_assert_uint_eq(reserve_of(storage), whole_bytes);
}

TEST(a_pin_ends_if_a_compaction_would_fit_into_its_space) /* J11 */
{
    begin_on_disk(1);
    struct replication *replication = &cluster_node(cluster, 0)->replication;
    struct storage *storage = cluster_node(cluster, 0)->storage;
    const struct storage_pin *pin;
    ck_assert_int_eq(node_pin_newest(replication, PIN_READER_BACKUP, &pin), 0);
    write_some(3 * CLUSTER_PAIRS);
    flush_garbage();

    /* Make a full compaction due, on a full disk on which the pin has a large replaced file. */
    ck_assert_ptr_nonnull(pin->file);
    ck_assert_uint_ne(pin->manifest.tables[0].id, manifest_of(0)->tables[0].id);
    storage_table_find(storage, pin->manifest.tables[0].id)->info.file_bytes = 1 << 20;
    make_erasure_due(0);
    cluster_files_full(cluster, 0, true);

    run_until(pin->file == NULL, 5 * SECOND);
    ck_assert(!status_of(cluster, 0).storage.snapshot_failed);
    cluster_files_full(cluster, 0, false);
}

static int report_tight_disk(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    (void)context, (void)path;
    *ret_free_bytes = 4 * lsm_totals_sum(&manifest_of(leader)->state).bytes;
    *ret_size_bytes = UINT64_C(1) << 30;
    return 0;
}

TEST_LOOP(the_evidence_of_a_divergence_has_the_pairs_of_the_sstables_if_there_is_space, 0, 2) /* D2 */
{
    static struct disk disk;
    const bool has_space = _i;
    begin_on_disk(3);
    write_some(5);
    flush_now(follower);
    cluster_run(cluster, 3 * SECOND);

    disk = *cluster_node(cluster, follower)->options.disk;
    if (!has_space) disk.space = report_tight_disk;
    cluster_node(cluster, follower)->options.disk = &disk;

    char name[64];
    snprintf(name, sizeof name, "divergence-%" PRIu64 "/pairs", status_of(cluster, leader).raft.last_index + 1);
    const struct lsm_totals flushed = manifest_of(follower)->state;
    cluster_machine_skew(cluster, follower, 1);
    propose_to(0);
    run_until(status_of(cluster, follower).counters.state_transfers == 1, 10 * SECOND);
    run_until(files_of(follower) == tables_of(follower).count, SECOND);
    expect_healthy(CLUSTER_V1);

    char path[128];
    uint64_t bytes;
    snprintf(path, sizeof path, "%.60s/%s", cluster_node(cluster, follower)->options.data_directory, name);
    const uint8_t *records = sim_disk_bytes(host_of(follower)->disk, path, &bytes);
    ck_assert_int_eq(records != NULL, has_space);
    if (records == NULL) return;

    struct lsm_totals found = {0};
    for (uint64_t at = 0; at < bytes;) {
        const struct lsm_record *record = (const void *)(records + at);
        lsm_totals_add(&found.spaces[record->space], lsm_pair_totals(lsm_record_pair(record)));
        at += lsm_record_bytes(lsm_record_pair(record));
    }
    ck_assert_mem_eq(&found, &flushed, sizeof found);
}

TEST(the_log_reserves_no_space_for_what_a_compaction_has_already_written) /* J11 */
{
    enum { WRITTEN_BYTES = 1000 };
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    const uint64_t before_bytes = reserve_of(storage);

    struct sstable_target output;
    ck_assert_int_eq(storage_table_new(storage, &output), 0);
    storage_table_find(storage, output.id)->info.file_bytes = WRITTEN_BYTES;

    ck_assert_uint_eq(reserve_of(storage), before_bytes - WRITTEN_BYTES);
    storage_table_release(storage, output.id);
}

static uint64_t reported_free_bytes;

static int report_free_bytes(void *context, const char *path, uint64_t *ret_free_bytes, uint64_t *ret_size_bytes)
{
    (void)context, (void)path;
    *ret_free_bytes = reported_free_bytes;
    *ret_size_bytes = UINT64_C(1) << 30;
    return 0;
}

static uint64_t capacity_bytes;

/* A disk that holds only the SSTables, including the one that is being flushed. */
static int report_space_beside_tables(void *context, const char *path, uint64_t *ret_free_bytes,
                                      uint64_t *ret_size_bytes)
{
    const struct storage *storage = cluster_node(cluster, 0)->storage;
    const struct storage_tables *tables = &storage->tables;
    const struct sstable_writer *writer = storage->snapshots.flush.writer;
    uint64_t used_bytes = writer != NULL ? sstable_writer_bytes(writer) : 0;
    for (size_t i = 0; i < tables->file_count; i++) used_bytes += tables->files[i].info.file_bytes;

    reported_free_bytes = capacity_bytes - MIN(used_bytes, capacity_bytes);
    return report_free_bytes(context, path, ret_free_bytes, ret_size_bytes);
}

TEST(a_flush_leaves_the_space_for_a_full_compaction_that_is_backing_off) /* DK35 */
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    storage->snapshots.output_bytes_max = 0;
    storage->snapshots.retry_ns = UINT64_MAX;
    write_some(2 * CLUSTER_PAIRS);
    const uint64_t before_bytes = tables_of(0).bytes;

    /* The compaction just fits. */
    static struct disk tight_disk; /* outlives a failed assertion */
    large_disk = storage->disk;
    tight_disk = *large_disk;
    tight_disk.space = report_space_beside_tables;
    storage->disk = &tight_disk;
    capacity_bytes = before_bytes + sstable_estimate_bytes(lsm_totals_sum(&manifest_of(0)->state));

    const uint64_t flushes = tables_of(0).flushes;
    write_some(CLUSTER_PAIRS / 2);
    run_until(tables_of(0).flushes > flushes, 5 * SECOND);
    ck_assert_uint_lt(tables_of(0).bytes, before_bytes);

    storage->disk = large_disk;
    expect_healthy(CLUSTER_V1);
}

TEST(a_small_compaction_gives_way_before_flushes_take_the_space_for_a_full_one) /* J11 */
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    struct storage_snapshot_thread *snapshots = &storage->snapshots;
    snapshots->output_bytes_max = 0;
    snapshots->retry_ns = UINT64_MAX;
    write_some(1000);

    const struct disk *disk = storage->disk;
    static struct disk tight_disk; /* outlives a failed assertion */
    tight_disk = *disk;
    tight_disk.space = report_free_bytes;
    storage->disk = &tight_disk;
    const uint32_t chunk_bytes = storage->chunk_bytes;
    storage->chunk_bytes = 1; /* so that a compaction takes many steps */
    snapshots->retry_ns = 0;

    /* Only a small compaction fits. */
    reported_free_bytes = sstable_estimate_bytes(lsm_totals_sum(&manifest_of(0)->state)) - 1;
    (void)storage_tables_work(storage, 0, 0);
    ck_assert_uint_eq(snapshots->compaction_count, 1);
    ck_assert(!storage_compacts_fully(storage));

    /* It takes a step each to drop it, to delete its output, and to begin the full one. */
    reported_free_bytes++;
    for (int i = 0; i < 3; i++) (void)storage_tables_work(storage, 0, 0);
    ck_assert(storage_compacts_fully(storage));

    storage->disk = disk;
    storage->chunk_bytes = chunk_bytes;
    expect_healthy(CLUSTER_V1);
}

TEST(flushes_wait_while_the_manifest_is_full)
{
    begin_on_disk(1);
    struct storage_snapshot_thread *snapshots = &cluster_node(cluster, 0)->storage->snapshots;
    snapshots->output_bytes_max = 0;
    snapshots->retry_ns = UINT64_MAX;

    write_some(1000);
    ck_assert_uint_eq(files_of(0), MANIFEST_TABLES_MAX);
    ck_assert(child_is_stalled(cluster_node(cluster, 0)->machine->child));

    snapshots->retry_ns = 0;
    expect_healthy(CLUSTER_V1);
}

TEST(a_full_manifest_gets_free_slots_before_a_full_compaction_begins)
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    storage->snapshots.output_bytes_max = 0;
    storage->snapshots.retry_ns = UINT64_MAX;
    write_some(1000);
    ck_assert(lsm_is_half_garbage(manifest_of(0)->tables, MANIFEST_TABLES_MAX, lsm_totals_sum(&manifest_of(0)->state)));

    host_of(0)->slow.table_bytes_per_second = 10 * MEMTABLE_BYTES;
    storage->snapshots.retry_ns = 0;
    run_until(storage_compacts_fully(storage), MINUTE);

    for (unsigned i = 0; i < storage->snapshots.compaction_count; i++)
        ck_assert_uint_le(storage->snapshots.compactions[i].inputs.count, MANIFEST_TABLES_MAX / 2);
}

TEST_LOOP(a_flush_waits_for_more_of_a_compaction_if_slots_or_space_are_scarce, 0, 4)
{
    static const struct {
        uint64_t tables, spare_percent, due_percent; /* percent of the compaction's input, of which 1 is flushed */
    } cases[] = {{16, 1000, 4}, {28, 1000, 16}, {16, 10, 40}, {16, 0, 100}};

    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    flush_garbage();
    make_erasure_due(0);
    ck_assert_uint_eq(storage_tables_work(storage, 0, 0), 0);
    const struct table_compaction *c = &storage->snapshots.compactions[0];
    const uint64_t percent_bytes = storage_manifest_bytes(&c->inputs) / 100;

    const struct disk *disk = storage->disk;
    struct disk tight_disk = *disk;
    tight_disk.space = report_free_bytes;
    reported_free_bytes = sstable_estimate_bytes(lsm_totals_sum(&c->inputs.state)) - c->progress.written_bytes;
    reported_free_bytes += cases[_i].spare_percent * percent_bytes;

    struct manifest next = {.count = cases[_i].tables};
    next.tables[next.count - 1].file_bytes = percent_bytes;
    storage->disk = &tight_disk;
    storage_compactions_charge(storage, &next);
    storage->disk = disk;

    ck_assert_uint_eq((100 * c->due_bytes + c->total_bytes / 2) / c->total_bytes, cases[_i].due_percent);
    ck_assert(tables_of(0).delays_flushes);
    run_until(!tables_of(0).delays_flushes, 5 * SECOND);
}

/* --- spills --- */

static bool pause_continues(void *context, uint64_t ns)
{
    (void)ns;
    return *(const bool *)context;
}

/* Spill one new key above the pinned manifest. Without may_merge, each merge is abandoned. */
static void spill_key(struct storage *storage, struct manifest *pin, uint32_t key, bool may_merge)
{
    enum { SPACE = LSM_SPACES - 1 };
    uint32_t words[LSM_RECORD_HEAD_BYTES / sizeof key + 1];
    struct pair *pair = (struct pair *)(words + 1);
    memcpy(words, &(struct lsm_record){.space = SPACE, .weight = LSM_ADDED}, sizeof(struct lsm_record));
    *pair = (struct pair){.key_bytes = sizeof key};
    memcpy(pair->bytes, &key, sizeof key);

    const struct lsm_sums sums = {.totals.spaces[SPACE] = lsm_pair_totals(pair), .weights[SPACE] = 1};
    struct lsm_totals state = pin->state;
    lsm_totals_add(&state.spaces[SPACE], lsm_pair_totals(pair));

    ck_assert_int_eq(storage_snapshot_begin(storage, &storage->shared.newest.base), 0);
    storage_flush_begin(storage, pin, storage_generation_new(storage));
    ck_assert_int_eq(storage_flush_write(storage, words, sizeof words), 0);
    ck_assert_int_eq(storage_flush_finish(storage, &sums, &state), 0);

    storage_manifest_replace(storage, pin, &storage->tables.taken);
    storage_spills_merge(storage, pin, pause_continues, &may_merge);
    ck_assert_int_eq(storage_snapshot_end(storage, false), 0);
}

TEST_LOOP(any_number_of_spills_fits_in_a_manifest, 0, 2)
{
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    struct manifest pin;
    storage_manifest_newest(storage, &pin);
    const struct manifest before = pin;

    /* In the second run, the entry begins with a nearly full manifest. */
    uint32_t keys = 0;
    while (_i == 1 && pin.count < MANIFEST_TABLES_MAX - 2) spill_key(storage, &pin, keys++, false);
    pin.generation = storage_generation_new(storage);

    while (keys < 3 * MANIFEST_TABLES_MAX) {
        spill_key(storage, &pin, keys++, true);
        ck_assert_uint_le(pin.count, _i == 1 ? MANIFEST_TABLES_MAX - 2 : before.count + 8);
    }

    struct tree_totals spilled = {0};
    for (size_t i = before.count; i < pin.count; i++) lsm_totals_add(&spilled, pin.tables[i].records);
    ck_assert_mem_eq(&spilled, &pin.state.spaces[LSM_SPACES - 1], sizeof spilled);
    ck_assert_mem_eq(pin.tables, before.tables, before.count * sizeof *pin.tables);

    storage_manifest_replace(storage, &pin, NULL);
    run_until(files_of(0) == tables_of(0).count, 5 * SECOND);
}

/* --- upgrades and skips --- */

TEST(an_upgrade_passes_on_only_the_memtable)
{
    begin_on_disk(3);
    propose_many(cluster, leader, 30, 5);
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);

    ck_assert_uint_lt(cluster_node(cluster, leader)->machine->child->state_bytes, tables_of(leader).state_bytes / 2);
    write_some(100);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V2);
}

TEST(a_replica_flushes_while_it_catches_up_with_an_upgrade)
{
    begin_on_disk(3);
    cluster_kill(cluster, follower);
    write_some(400);
    expect_done(upgrade(CLUSTER_V2));

    cluster->options.command_ns = CLUSTER_MS; /* keeps the runs short */
    start_node(follower);
    expect_healthy(CLUSTER_V2);
    ck_assert_uint_gt(tables_of(follower).flushes, 4);
}

TEST(the_memtable_grows_between_a_command_and_its_skip) /* X6 */
{
    begin_on_disk(1);
    fault_everywhere(apply_crashes);
    sim_host_block(host_of(0), NODE_MACHINE, SECOND);
    const uint32_t faulty = propose_to(CLUSTER_FAULTY);
    propose_many(cluster, 0, 150, 5);

    ck_assert_int_eq(outcome_of(faulty).state, PROPOSAL_SKIPPED);
    expect_healthy(CLUSTER_V1);
    run_until(status_of(cluster, 0).memtable_bytes < MEMTABLE_BYTES, 5 * SECOND);
}

/* --- corruption --- */

TEST(a_flush_of_an_overwritten_memtable_is_rejected) /* DK4 */
{
    begin_on_disk(1);
    write_some(5);
    flush_now(0);
    const log_position position = outcome_of(propose_to(0)).position;

    /* The runner checks its memtable too, so change the newest value after that, on its way to the node. */
    ck_assert(node_snapshot_want(&cluster_node(cluster, 0)->apply));
    sim_host_block(host_of(0), NODE_LOOP, 10 * CLUSTER_MS);
    cluster_run(cluster, 5 * CLUSTER_MS);

    const struct mailbox *state = &cluster_node(cluster, 0)->machine->child->channel.state;
    const uint64_t pair[16] = {position, cluster->members[0].replica->numbers[position - 1]};
    uint8_t *sent = memmem(state->bytes, state->capacity, pair, sizeof pair);
    ck_assert_ptr_nonnull(sent);
    sent[sizeof position] ^= 1;
    write_some(50);

    ck_assert_uint_eq(status_of(cluster, 0).counters.machine_faults, 1);
    power_cut_everywhere();
    expect_healthy(CLUSTER_V1);
}

TEST(a_single_node_with_a_corrupt_table_skips_nothing_and_asks_for_a_backup) /* DK30 */
{
    begin_on_disk(1);
    corrupt_table(0);
    propose_many(cluster, 0, 20, 20);
    cluster_run(cluster, 10 * SECOND);

    ck_assert(is_halted(0));
    ck_assert_uint_eq(cluster_node(cluster, 0)->machine->suspect_index, 0);
    ck_assert_uint_eq(status_of(cluster, 0).commands_skipped, 0);
    expect_words(warnings_of(0), ".sst is corrupt");
    expect_words(warnings_of(0), "restore a backup");
}

TEST(a_member_with_a_corrupt_table_does_not_prevent_the_upgrade_of_a_halted_cluster)
{
    begin_on_disk(3);
    for (unsigned i = 0; i < 3; i++) cluster_node(cluster, i)->options.stops_on_fault = true;
    isolate(other, true);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    propose_to(CLUSTER_FAULTY);
    run_until(is_halted(leader) && is_halted(follower), 5 * SECOND);

    const struct storage *storage = cluster_node(cluster, other)->storage;
    ck_assert_int_eq(sstable_remove(storage->disk, storage->tables.directory, manifest_of(other)->tables[0].id), 0);
    cluster_machine_kill(cluster, other);
    cluster_run(cluster, 5 * SECOND);
    isolate(other, false);
    cluster_run(cluster, 2 * SECOND);
    ck_assert(is_halted(other));

    struct node_machine_request request = request_for(leader, NODE_MACHINE_UPGRADE, CLUSTER_V2);
    request.confirmed = true;
    expect_done(operate(leader, request));
    expect_healthy(CLUSTER_V2);
}

TEST(a_read_that_outlasts_the_call_timeout_skips_no_command) /* DK30 */
{
    begin_on_disk(1);
    cluster_node(cluster, 0)->options.call_timeout_ns = SECOND;
    host_of(0)->has_cold_cache = true;
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    const uint32_t reader = propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 6 * SECOND);
    ck_assert(is_halted(0));

    fault_everywhere(no_fault);
    ck_assert_int_eq(outcome_of(reader).state, PROPOSAL_APPLIED);
}

TEST(a_table_that_passes_its_check_stays_in_use) /* DK30 */
{
    begin_on_disk(3);
    storage_tables_suspect(cluster_node(cluster, leader)->storage, 0);
    write_some(400);

    ck_assert_str_eq(warnings_of(leader), "");
    ck_assert_uint_lt(tables_of(leader).count, 8);
}

TEST(a_cluster_without_writes_finds_a_corrupt_table_within_a_week)
{
    begin_on_disk(1);
    corrupt_table(0);

    sleep_through(7 * 24 * HOUR);
    run_until(tables_of(0).corrupt_id != 0, 5 * SECOND);
}

static const struct disk *real_disk;
static unsigned cached_opens, uncached_opens;

static int counting_open(void *context, const char *path, int flags, struct disk_file **ret)
{
    if (strstr(path, ".sst") != NULL) *((flags & DISK_UNCACHED) != 0 ? &uncached_opens : &cached_opens) += 1;
    return real_disk->open(context, path, flags, ret);
}

TEST(each_table_is_checked_once_a_week_past_the_page_cache_despite_restarts)
{
    static struct disk counting_disk;
    begin_on_disk(1);
    cached_opens = uncached_opens = 0;

    for (unsigned day = 0; day < 7; day++) {
        restart_with(0, CLUSTER_V1, false);
        struct storage *storage = cluster_node(cluster, 0)->storage;
        real_disk = storage->disk;
        counting_disk = *real_disk;
        counting_disk.open = counting_open;

        storage->disk = &counting_disk;
        sleep_through(24 * HOUR - 5 * SECOND); /* the restart and the wake-up take the rest of the day */
        storage->disk = real_disk;
    }

    ck_assert_uint_eq(uncached_opens, tables_of(0).count);
    ck_assert_uint_eq(cached_opens, 0);
}

/* The simulated disk has no permissions, so a missing file stands for one that may not be read. */
static int forbidding_open(void *context, const char *path, int flags, struct disk_file **ret)
{
    int rc = real_disk->open(context, path, flags, ret);
    return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_EINVAL : rc;
}

enum { TABLE_IS_MISSING, TABLE_IS_FORBIDDEN, INACCESSIBLE_KINDS };

TEST_LOOP(an_inaccessible_table_is_used_again_when_it_is_back, 0, INACCESSIBLE_KINDS) /* DK30 */
{
    static struct disk forbidding_disk;
    begin_on_disk(1);
    struct storage *storage = cluster_node(cluster, 0)->storage;
    const struct disk *disk = real_disk = storage->disk;
    forbidding_disk = *disk;
    forbidding_disk.open = forbidding_open;
    if (_i == TABLE_IS_FORBIDDEN) storage->disk = &forbidding_disk;

    char name[SSTABLE_NAME_BYTES], path[STORAGE_PATH_BYTES_MAX], aside[STORAGE_PATH_BYTES_MAX];
    sstable_name(name, manifest_of(0)->tables[0].id);
    ck_assert_int_eq(storage_path(path, storage->tables.directory, name), 0);
    ck_assert_int_eq(storage_path(aside, storage->tables.directory, "aside"), 0);

    ck_assert_int_eq(disk->rename(disk->context, path, aside), 0);
    cluster_machine_kill(cluster, 0);
    cluster_run(cluster, 5 * SECOND);
    expect_words(warnings_of(0), "is missing or cannot be opened");

    storage->disk = disk;
    ck_assert_int_eq(disk->rename(disk->context, aside, path), 0);
    run_until(tables_of(0).corrupt_id == 0, 5 * SECOND);
    expect_healthy(CLUSTER_V1);
    expect_words(warnings_of(0), "is back");
}

enum { FOUND_BY_COMMAND, FOUND_AT_START, FILE_IS_MISSING, TOTALS_ARE_WRONG, CORRUPTIONS };

TEST_LOOP(a_state_transfer_replaces_a_corrupt_table, 0, CORRUPTIONS) /* DK30 */
{
    begin_on_disk(3);
    struct storage *storage = cluster_node(cluster, leader)->storage;

    if (_i == TOTALS_ARE_WRONG) {
        flush_garbage();
        manifest_of(leader)->state.spaces[0].hash ^= 1;
        make_erasure_due(leader);
    } else if (_i == FILE_IS_MISSING) {
        ck_assert_int_eq(sstable_remove(storage->disk, storage->tables.directory, manifest_of(leader)->tables[0].id),
                         0);
    } else {
        corrupt_table(leader);
    }
    if (_i == FOUND_BY_COMMAND) propose_many(cluster, leader, 20, 20);
    if (_i == FOUND_AT_START || _i == FILE_IS_MISSING) restart_with(leader, CLUSTER_V1, false);

    run_until(status_of(cluster, leader).counters.state_transfers == 1, 20 * SECOND);
    expect_healthy(CLUSTER_V1);
    expect_words(warnings_of(leader), "has been replaced");
    ck_assert_uint_eq(status_of(cluster, leader).commands_skipped, 0);
    ck_assert_uint_eq(files_of(leader), tables_of(leader).count);
}

/* --- a cold page cache --- */

TEST_LOOP(a_start_reads_the_tables_ahead_up_to_half_of_the_memory, 0, 2)
{
    begin_on_disk(1);
    restart_with(0, CLUSTER_V1, false);
    node_host_set(cluster_node(cluster, 0), &(struct node_host){.memory_bytes_max = _i == 0 ? 1 << 30 : 512});
    cluster_run(cluster, 3 * SECOND);

    const uint64_t read_bytes = cluster_node(cluster, 0)->storage->snapshots.ahead.read_bytes;
    ck_assert_uint_gt(read_bytes, 0);
    ck_assert_int_eq(read_bytes >= tables_of(0).bytes, _i == 0);
}

TEST_LOOP(evicted_tables_are_read_ahead_again_if_they_all_fit, 0, 2)
{
    begin_on_disk(1);
    node_host_set(cluster_node(cluster, 0), &(struct node_host){.memory_bytes_max = _i == 0 ? 1 << 30 : 512});
    cluster_run(cluster, 3 * SECOND);
    const struct table_read_ahead *ahead = &cluster_node(cluster, 0)->storage->snapshots.ahead;
    ck_assert_uint_eq(ahead->read_bytes, 0);

    /* No sample finds the state machine waiting for the disk, as on a busy host. */
    host_of(0)->major_faults = 1000;
    cluster_run(cluster, 3 * SECOND);

    if (_i == 0)
        ck_assert_uint_ge(ahead->read_bytes, tables_of(0).bytes);
    else
        ck_assert_uint_eq(ahead->read_bytes, 0);
}

TEST(tables_are_read_ahead_again_only_after_new_page_faults_and_not_continuously)
{
    begin_on_disk(1);
    node_host_set(cluster_node(cluster, 0), &(struct node_host){.memory_bytes_max = 1 << 30});
    struct table_read_ahead *ahead = &cluster_node(cluster, 0)->storage->snapshots.ahead;
    host_of(0)->major_faults = 1000;
    cluster_run(cluster, 2 * SECOND);

    ahead->read_bytes = 0;
    host_of(0)->major_faults += 1000;
    cluster_run(cluster, 2 * SECOND);
    ck_assert_uint_eq(ahead->read_bytes, 0);
    run_until(ahead->read_bytes >= tables_of(0).bytes, 10 * SECOND);

    cluster_run(cluster, SECOND);
    ahead->read_bytes = 0;
    cluster_run(cluster, 12 * SECOND);
    ck_assert_uint_eq(ahead->read_bytes, 0);
}

TEST(the_status_says_when_the_state_machine_mostly_waits_for_the_disk)
{
    begin_on_disk(1);
    host_of(0)->has_cold_cache = true;
    run_until(strstr(warnings_of(0), "mostly waits for the disk") != NULL, 20 * SECOND);

    host_of(0)->has_cold_cache = false;
    run_until(warnings_of(0)[0] == 0, 20 * SECOND);
}
