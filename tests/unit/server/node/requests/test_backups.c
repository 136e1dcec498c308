/* SPDX-License-Identifier: Apache-2.0 */
/* test_backups.c - single backups of a running cluster, and restores to an earlier position. */
#include "tests/unit/server/node/requests/backups.h"

TEST_FIXTURE(set_up, tear_down);

/* --- a single backup --- */

TEST(a_backup_has_every_acknowledged_command_even_from_a_member_that_lags)
{
    begin();
    fill_log();
    isolate(follower, true);
    log_position last = outcome_of(propose_to(0)).position;
    asked[0] = follower;
    expect_ok(create("f/stale", true));
    expect_ok(create("f/fresh", false));
    isolate(follower, false);
    expect_restored("f/stale", the_end, last - 1);
    expect_restored("f/fresh", the_end, last);
}

static void load_during_backup(const struct backup_request *request, bool for_bases)
{
    (void)for_bases;
    if (request->part == BACKUP_SNAPSHOT) propose_many(cluster, leader_of(cluster), 300, 10);
    if (request->part == BACKUP_SNAPSHOT) cluster_run(cluster, SECOND);
    events[FOLLOW_BEGINS] += request->part == BACKUP_HEAD;
}

TEST(a_member_keeps_its_snapshot_and_its_log_for_a_backup)
{
    begin();
    fill_log();
    log_position last = last_position();
    before_request = load_during_backup;
    expect_ok(create("f/one", false));
    ck_assert_uint_eq(events[FOLLOW_BEGINS], 1);
    expect_restored("f/one", the_end, last);
}

static void replace_snapshot_once(const struct backup_request *request, bool for_bases)
{
    (void)for_bases;
    if (request->part != BACKUP_SNAPSHOT) return;
    before_request = NULL;
    fill_log(); /* more than a member keeps for a backup */
}

TEST(a_backup_that_is_too_slow_begins_again_and_does_not_fill_the_disk)
{
    begin();
    fill_log();
    before_request = replace_snapshot_once;
    expect_ok(create("f/one", false));
    expect_restored("f/one", the_end, last_position());
    ck_assert_uint_lt(status_of(cluster, 0).storage.log_bytes, 8 * (64 << 10));
}

TEST(every_member_knows_the_age_of_the_newest_backup)
{
    begin();
    ck_assert_uint_eq(node_overview(cluster_node(cluster, other))->backups.newest_ms, 0);
    asked[0] = follower;
    expect_ok(create("f/one", false));
    cluster_run(cluster, 10 * SECOND);
    for (unsigned i = 0; i < node_count; i++) {
        struct backup_ages ages = node_overview(cluster_node(cluster, i))->backups;
        ck_assert_uint_ge(ages.newest_ms, 9500);
        ck_assert_uint_le(ages.newest_ms, 10500);
        ck_assert_uint_eq(ages.continuous_ms, 0);
    }
    expect_ok(backup_follow_open(&options, &follow, why, sizeof why));
    expect_ok(backup_follow_log(follow, why, sizeof why)); /* without a base, there is nothing to report */
    ck_assert_uint_eq(node_overview(cluster_node(cluster, follower))->backups.continuous_ms, 0);
    expect_ok(follow_round());
    run_until(node_overview(cluster_node(cluster, other))->backups.continuous_ms != 0, 3 * SECOND);
}

/* A node that stops does not wait for a thread that has only been woken. */
TEST(a_backup_is_marked_in_the_data_directory_before_it_ends)
{
    uint64_t bytes = UINT64_MAX;
    begin();
    cluster_thread_late(cluster, NODE_CONTROL, 20 * CLUSTER_MS);
    expect_ok(create("f/one", false));
    (void)cluster_file(cluster, asked[0], BACKUP_MARK, &bytes);
    ck_assert_uint_eq(bytes, 0);
}

/* --- a state on disk. The test machine checks its pairs after each restore. --- */

enum { MEMTABLE_BYTES = 4096 };

static void write_pairs(unsigned count)
{
    for (unsigned k = 0; k < count; k += 5) {
        propose_many(cluster, leader_of(cluster), 5, 5);
        cluster_run(cluster, 30 * CLUSTER_MS);
    }
    cluster_run(cluster, 500 * CLUSTER_MS);
}

static void begin_on_disk(void)
{
    begin_with((struct cluster_options){.memtable_bytes = MEMTABLE_BYTES, .snapshot_after_bytes = 1 << 20});
    write_pairs(CLUSTER_PAIRS);
}

static void expect_restored_on_disk(const char *path, log_position last)
{
    expect_ok(plan_for(path, the_end));
    ck_assert(plan.summary.head.has_pairs);

    struct cluster *again = cluster_open(&(struct cluster_options){.nodes = 1,
                                                                   .seed = last,
                                                                   .ring_bytes = 1 << 19,
                                                                   .payload_bytes = 500,
                                                                   .memtable_bytes = MEMTABLE_BYTES,
                                                                   .snapshot_after_bytes = 1 << 22});
    cluster_inherit(again, cluster);
    ck_assert_msg(cluster_restore(again, 0, &plan) == 0, "%s", cluster_why(again));
    cluster_bootstrap(again, false);
    ck_assert_msg(cluster_start(again, 0), "%s", cluster_why(again));

    ck_assert(cluster_run_until_level(again, 20 * SECOND));
    ck_assert_uint_eq(status_of(again, 0).runner.applied_position, last);
    ck_assert_uint_gt(status_of(again, 0).storage.tables.count, 0);
    cluster_close(again);
}

TEST(a_member_with_wrong_totals_is_repaired_after_it_has_spoiled_one_backup) /* DK30 */
{
    begin_on_disk();
    const unsigned donor = asked[0];
    cluster_node(cluster, donor)->storage->tables.newest.state.spaces[0].hash++;

    ck_assert_int_ne(create("f/one", false), 0);
    run_until(status_of(cluster, donor).counters.state_transfers == 1, 20 * SECOND);

    asked[0] = donor;
    expect_ok(create("f/one", false));
    expect_restored_on_disk("f/one", last_position());
}

TEST(a_member_without_space_for_a_flush_still_gives_a_backup)
{
    begin_on_disk();
    for (unsigned i = 0; i < 3; i++) cluster_files_full(cluster, i, true);
    write_pairs(25);
    ck_assert(status_of(cluster, asked[0]).storage.snapshot_failed);

    expect_ok(create("f/one", false));
    expect_restored_on_disk("f/one", last_position());
}

static void compact_during_backup(const struct backup_request *request, bool for_bases)
{
    (void)for_bases;
    events[FOLLOW_BEGINS] += request->part == BACKUP_HEAD;
    if (request->part == BACKUP_PAIRS) write_pairs(300);
}

TEST(a_member_flushes_and_compacts_while_a_backup_reads_its_older_pairs)
{
    begin_on_disk();
    const log_position last = last_position();
    const uint64_t compactions = status_of(cluster, 0).storage.tables.compactions;

    before_request = compact_during_backup;
    expect_ok(create("f/one", false));

    ck_assert_uint_eq(events[FOLLOW_BEGINS], 1);
    ck_assert_uint_gt(status_of(cluster, 0).storage.tables.compactions, compactions);
    expect_restored_on_disk("f/one", last);
}

/* Each attempt begins with entries after the snapshot, and loses them while it reads the pairs. */
static void lose_log_during_backup(const struct backup_request *request, bool for_bases)
{
    (void)for_bases;
    events[FOLLOW_BEGINS] += request->part == BACKUP_HEAD;
    if (request->part != BACKUP_PAIRS) return;

    for (unsigned i = 0; i < node_count; i++) cluster_log_full(cluster, i, true);
    write_pairs(100);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_gt(status_of(cluster, 0).storage.base, request->index);

    for (unsigned i = 0; i < node_count; i++) cluster_log_full(cluster, i, false);
    write_pairs(5);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_int_eq(outcome_of(propose_to(0)).state, PROPOSAL_APPLIED);
}

TEST(a_backup_completes_under_writes_although_no_member_has_space_for_its_log) /* DK10 */
{
    begin_on_disk();
    const log_position last = last_position();

    before_request = lose_log_during_backup;
    expect_ok(create("f/one", false));
    ck_assert_uint_le(events[FOLLOW_BEGINS], 2);

    expect_ok(plan_for("f/one", the_end));
    ck_assert_uint_gt(plan.summary.base.next_position, last);
    expect_restored_on_disk("f/one", plan.summary.base.next_position - 1);
}

static struct {
    uint64_t reports, done, total;
} log_progress;

static void note_log_progress(const char *stage, uint64_t done, uint64_t total)
{
    if (stage == NULL || strcmp(stage, "log") != 0) return;

    log_progress.reports++;
    log_progress.done = done;
    log_progress.total = total;
}

/* _i: 0 = to the end; 1 = to a position */
TEST_LOOP(progress_covers_the_log_files_of_a_continuous_backup, 0, 2)
{
    begin();
    for (int round = 0; round < 3; round++) {
        write_pairs(5);
        expect_ok(follow_round());
    }
    expect_ok(plan_for("b", _i == 0 ? the_end : position(last_position() - 1)));

    log_progress.reports = 0;
    plan.progress = note_log_progress;
    expect_ok(backup_plan_read(&plan, &(struct backup_sink){0}, why, sizeof why));

    ck_assert_uint_gt(log_progress.reports, 1);
    ck_assert_uint_gt(log_progress.total, 0);
    ck_assert_uint_eq(log_progress.done, log_progress.total);
}

TEST(a_continuous_backup_spans_many_flushes_and_counts_the_pairs_of_its_base)
{
    begin_on_disk();
    expect_ok(follow_round());
    write_pairs(200);
    expect_ok(follow_round());

    ck_assert_uint_eq(range_count(NULL), 1);
    expect_restored_on_disk("b", last_position());
    ck_assert_uint_gt(archive_bases(&plan.archive)[0].snapshot_bytes, plan.summary.head.snapshot.bytes);
}

TEST(a_member_announces_the_size_that_a_base_of_its_state_has) /* BK3 */
{
    begin_on_disk();
    struct backup_fetch fetch = {.client = &clients[0], .why = why, .why_capacity = sizeof why};
    struct backup_head head;
    expect_ok(backup_fetch_newest(&fetch, false));
    expect_ok(backup_fetch_head(&fetch, 0, &head));

    ck_assert_uint_eq(fetch.state_bytes, head.snapshot.bytes + backup_head_pairs_bytes(&head));
}

TEST(a_backup_whose_pairs_have_other_totals_is_corrupt)
{
    begin_on_disk();
    expect_ok(create("f/one", false));

    uint64_t bytes;
    struct backup_head head;
    uint8_t *file = sim_disk_bytes(disk, "f/one", &bytes);
    ck_assert_int_eq(backup_head_read(file, bytes, &head), 0);
    head.pairs.spaces[0].hash++;
    backup_head_write(&head, file);

    ck_assert_int_eq(plan_for("f/one", the_end), LOCKSTEP_ECORRUPT);
    expect_words(why, "the pairs do not match");
}

TEST(a_backup_leaves_a_member_whose_sstable_is_corrupt)
{
    begin_on_disk();
    const log_position last = last_position();
    char path[64] = "state/";
    uint64_t bytes;
    sstable_name(path + strlen(path), cluster_node(cluster, follower)->storage->tables.newest.tables[0].id);
    uint8_t *file = cluster_file(cluster, follower, path, &bytes);
    memset(file, 0, bytes / 2);

    asked[0] = follower;
    expect_ok(create("f/one", false));
    expect_restored_on_disk("f/one", last);
}

/* --- going back --- */

TEST(a_restore_ends_at_any_position_and_a_skipped_command_stays_skipped)
{
    begin();
    expect_ok(follow_round());
    log_position skipped = skip_some();
    write_and_follow();
    expect_ok(create("f/one", false));
    for (log_position p = 0; p <= skipped + 5; p++) expect_restored("b", position(p), p);
    expect_ok(plan_for("b", position(skipped)));
    ck_assert_uint_eq(plan.summary.configuration.configuration.machine.skipped[0].last, skipped);
    expect_restored("f/one", position(last_position() - 3), last_position() - 3);
    ck_assert_int_eq(plan_for("f/one", position(1)), LOCKSTEP_EGONE);
    expect_words(why, "before the beginning");
    ck_assert_int_eq(plan_for("b", position(last_position() + 1)), LOCKSTEP_EGONE);
    expect_words(why, "the log ends");
}

/* The second failing command comes after the backup's read index, but before the first skip. */
static void fail_again(const struct backup_request *request, bool for_bases)
{
    (void)for_bases;
    if (backup_is_first_request(request)) return;

    before_request = NULL;
    propose_to(CLUSTER_FAULTY);
}

TEST_LOOP(a_backup_does_not_end_between_a_failing_command_and_its_skip, 0, 2) /* BK9 */
{
    const bool is_continuous = _i == 1;
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    expect_ok(follow_round());
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    propose_to(CLUSTER_FAULTY);
    cluster_run(cluster, 100 * CLUSTER_MS);

    before_request = fail_again;
    expect_ok(is_continuous ? follow_round() : create("f/one", false));

    expect_ok(plan_for(is_continuous ? "b" : "f/one", the_end));
    ck_assert_uint_eq(plan.summary.configuration.configuration.machine.skipped_count, 2);
    expect_restored(is_continuous ? "b" : "f/one", the_end, 3);
}

TEST(a_backup_waits_for_a_replica_that_lags) /* BK9 */
{
    begin();
    cluster_machine_slow(cluster, follower, 300 * CLUSTER_MS);
    for (unsigned i = 0; i < 20; i++) (void)outcome_of(propose_to(0));

    asked[0] = follower;
    expect_ok(create("f/one", false));
    ck_assert_uint_eq(asked[0], follower);
    ck_assert_uint_eq(status_of(cluster, follower).runner.applied_position, 21);
}

TEST(a_restore_to_the_last_command_before_an_upgrade_has_the_old_version)
{
    options.base_every_ns = SECOND;
    begin();
    write_and_follow();
    log_position before = last_position();
    expect_done(upgrade(CLUSTER_V2));
    let_hold_end();
    expect_ok(follow_round()); /* the new base has the same commands, and the new version */
    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    write_and_follow();
    expect_ok(plan_for("b", position(before)));
    ck_assert(version_same(&plan.summary.configuration.configuration.machine.active.id,
                           &cluster_version_file(cluster, CLUSTER_V1)->id));
    expect_restored("b", position(before + 1), before + 1);
}

TEST(a_repaired_version_that_took_over_at_a_command_applies_it_again)
{
    begin_with((struct cluster_options){.stops_on_fault = true});
    expect_ok(follow_round());
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    propose_to(CLUSTER_FAULTY);
    propose_to(0);
    run_until(is_halted(leader), 10 * SECOND);
    expect_done(upgrade(CLUSTER_V2));
    expect_healthy(CLUSTER_V2);
    expect_ok(follow_round());
    ck_assert_int_eq(cluster_applied_by(cluster, leader_of(cluster), 2), CLUSTER_V2);
    for (log_position p = 1; p <= 3; p++) expect_restored("b", position(p), p);
}

TEST(a_time_leads_to_the_last_command_that_is_not_later)
{
    uint64_t times_ns[4];
    log_position positions[4];
    options.base_every_ns = SECOND;
    begin();
    fill_log();
    uint64_t too_early_ns = cluster_wall_ns(cluster) - 3 * SECOND;
    for (int i = 0; i < 4; i++) {
        write_and_follow();
        positions[i] = last_position();
        times_ns[i] = cluster_log_time_ns(cluster, leader_of(cluster));
        if (i % 2 == 0) let_hold_end();
    }
    for (int i = 0; i < 4; i++) {
        expect_restored("b", (struct backup_until){BACKUP_UNTIL_TIME, times_ns[i]}, positions[i]);
        expect_ok(plan_for("b", (struct backup_until){BACKUP_UNTIL_TIME, times_ns[i] - 1}));
        ck_assert_uint_lt(plan.summary.base.next_position - 1, positions[i]);
    }
    ck_assert_int_eq(plan_for("b", (struct backup_until){BACKUP_UNTIL_TIME, too_early_ns}), LOCKSTEP_EGONE);
}
