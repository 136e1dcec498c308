/* SPDX-License-Identifier: Apache-2.0 */
/* test_backups.c - backups of a running cluster (BK1 to BK10): whole nodes on simulated hosts, and a simulated disk for
 * the backup. A restored node must apply each position as the cluster did. */
#include <stdlib.h>
#include <sys/param.h>

#include "base/random.h"
#include "base/text.h"
#include "server/node/health/overview.h"
#include "server/node/layers.h"
#include "storage/backup/follow.h"
#include "storage/backup/order.h"
#include "storage/backup/plan.h"
#include "storage/backup/points.h"
#include "storage/state.h"
#include "kit/sim/host/sim_disk.h"
#include "tests/unit/server/node/machines.h"

static struct sim_disk *disk;
static struct backup_follow *follow;
static struct follow_options options;
static struct backup_plan plan;
static char why[2048];
static unsigned asked[2];                   /* the member of each client */
static unsigned events[FOLLOW_EXPIRED + 1]; /* how often each has happened */
static int64_t wall_offset_ns;              /* of the backup's host */
static void (*before_request)(const struct backup_request *request, bool for_bases);

#define expect_ok(call) ck_assert_msg((call) == 0, "%s", why)

/* --- the backup's host --- */

static int client_ask(void *context, const struct backup_request *request, struct backup_answer *ret, char *text,
                      size_t capacity)
{
    unsigned *at = context, gone = 0;
    if (before_request != NULL) before_request(request, at == &asked[1]);
    for (unsigned attempt = 0; attempt < 300; attempt++) {
        int rc = cluster_backup(cluster, *at, request, ret);
        if (rc == 0) return 0;
        if (rc == LOCKSTEP_EGONE && ++gone == node_count) return rc;
        if (rc != LOCKSTEP_EFULL) *at = (*at + 1) % node_count;
        if (rc != LOCKSTEP_EGONE) cluster_run(cluster, 10 * CLUSTER_MS);
    }
    return text_fail(LOCKSTEP_EUNAVAILABLE, text, capacity, "no member answers");
}

static uint64_t client_now_ns(void)
{
    return cluster_wall_ns(cluster);
}

static uint64_t client_wall_ns(void)
{
    return client_now_ns() + (uint64_t)wall_offset_ns;
}

static const struct backup_client clients[] = {{&asked[0], client_ask, client_now_ns, client_wall_ns, NULL},
                                               {&asked[1], client_ask, client_now_ns, client_wall_ns, NULL}};

static void on_event(void *context, enum follow_event event, const char *text)
{
    (void)context, (void)text;
    events[event]++;
}

static uint64_t new_writer(void)
{
    static uint64_t last;
    return ++last;
}

static void set_up(void)
{
    disk = sim_disk_open(unit_seed(1));
    options = (struct follow_options){sim_disk(disk),
                                      "b",
                                      &clients[0],
                                      &clients[1],
                                      .base_every_ns = HOUR,
                                      .keep_ns = 100 * HOUR,
                                      .base_after_bytes = 1 << 30,
                                      .tell = on_event,
                                      .new_writer = new_writer};
    memset(events, 0, sizeof events);
    asked[0] = asked[1] = 0;
    wall_offset_ns = 0;
    before_request = NULL;
}

static void follow_stop(void)
{
    backup_follow_close(follow);
    follow = NULL;
}

static void tear_down(void)
{
    follow_stop();
    backup_plan_close(&plan);
    sim_disk_close(disk);
    finish();
}

TEST_FIXTURE(set_up, tear_down);

static int follow_round(void)
{
    int rc = follow != NULL ? 0 : backup_follow_open(&options, &follow, why, sizeof why);
    if (rc == 0) rc = backup_follow_log(follow, why, sizeof why);
    return rc == 0 ? backup_follow_tend(follow, why, sizeof why) : rc;
}

static int create(const char *path, bool is_stale)
{
    static struct backup_summary summary;
    struct backup_fetch fetch = {.client = &clients[0], .why = why, .why_capacity = sizeof why};
    expect_ok(sim_disk(disk)->make_directory(sim_disk(disk)->context, "f"));
    return backup_fetch_create(&fetch, is_stale, &(struct backup_target){sim_disk(disk), path, NULL}, &summary);
}

/* --- restoring --- */

static const struct backup_until the_end = {BACKUP_UNTIL_END, 0};

static struct backup_until position(log_position value)
{
    return (struct backup_until){BACKUP_UNTIL_POSITION, value};
}

static int plan_for(const char *path, struct backup_until until)
{
    backup_plan_close(&plan);
    return backup_plan_open(&plan, sim_disk(disk), path, until, NULL, why, sizeof why);
}

static log_position last_position(void)
{
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    return status_of(cluster, leader_of(cluster)).runner.applied_position;
}

static uint32_t applied_at(const struct cluster *of, unsigned i, log_position p)
{
    return p <= cluster_applied_count(of, i) ? cluster_applied(of, i, p) : CLUSTER_NOTHING;
}

/* Restore a cluster whose machine has no faults, and add a member, which takes the log from the first node. */
static void expect_restored(const char *path, struct backup_until until, log_position last)
{
    unsigned witness = leader_of(cluster);
    ck_assert_uint_ge(last_position(), last);
    expect_ok(plan_for(path, until));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, last);
    struct cluster *again = cluster_open(&(struct cluster_options){.nodes = 2,
                                                                   .listed = 1,
                                                                   .seed = last,
                                                                   .ring_bytes = 1 << 19,
                                                                   .payload_bytes = 500,
                                                                   .snapshot_after_bytes = 1 << 22});
    cluster_inherit(again, cluster);
    ck_assert_msg(cluster_restore(again, 0, &plan) == 0, "%s", cluster_why(again));
    cluster_bootstrap(again, false);
    for (unsigned i = 0; i < 2; i++) ck_assert_msg(cluster_start(again, i), "%s", cluster_why(again));
    int change = cluster_change_kind(again, leader_of(again), NODE_CHANGE_ADD, 1, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(again, change, 20 * SECOND), 0);
    ck_assert(cluster_run_until_level(again, 20 * SECOND));
    for (unsigned i = 0; i < 2; i++) {
        ck_assert_uint_eq(status_of(again, i).runner.applied_position, last);
        for (log_position p = 1; p <= last; p++) {
            ck_assert_msg(applied_at(again, i, p) == applied_at(cluster, witness, p), "%" PRIu64 " of %" PRIu64, p,
                          last);
            if (applied_at(again, i, p) != CLUSTER_NOTHING)
                ck_assert_int_eq(cluster_applied_by(again, i, p), cluster_applied_by(cluster, witness, p));
        }
    }
    cluster_close(again);
}

/* The archive of the newest incarnation. */
static struct archive *archive_now(void)
{
    (void)plan_for("b", the_end);
    return &plan.archive;
}

static size_t range_count(struct archive_range *ret_first)
{
    struct buffer ranges;
    expect_ok(archive_ranges(archive_now(), &ranges, why, sizeof why));
    size_t count = ARCHIVE_COUNT(struct archive_range, ranges);
    if (count > 0 && ret_first != NULL) *ret_first = *ARCHIVE_ITEMS(struct archive_range, ranges);
    buffer_close(&ranges);
    return count;
}

/* About 100 KiB, so that a snapshot is due. */
static void write_and_follow(void)
{
    propose_many(cluster, leader_of(cluster), 200, 10);
    cluster_run(cluster, SECOND);
    expect_ok(follow_round());
}

/* Let the snapshots go on, which a backup holds up for half a minute. */
static void let_hold_end(void)
{
    sleep_through(30 * SECOND);
}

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

TEST(a_continuous_backup_spans_many_flushes_and_counts_the_pairs_of_its_base) /* DK12 */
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

TEST(a_backup_whose_pairs_have_other_totals_is_corrupt) /* DK12 */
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

/* All in one log entry: three commands that break the machine, two of them equal, among good commands. */
static log_position skip_some(void)
{
    fault_everywhere(apply_crashes);
    cluster_propose(cluster, leader_of(cluster), false);
    uint32_t first = propose_to(CLUSTER_FAULTY);
    cluster_propose(cluster, leader_of(cluster), false);
    cluster_propose_again(cluster, first, leader_of(cluster), false);
    propose_to(CLUSTER_FAULTY);
    ck_assert_int_eq(outcome_of(cluster_propose(cluster, leader_of(cluster), false)).state, PROPOSAL_APPLIED);
    ck_assert_int_eq(cluster_proposal(cluster, first)->state, PROPOSAL_SKIPPED);
    return last_position() - 4;
}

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

/* --- the continuous backup --- */

TEST(all_members_keep_more_log_for_a_continuous_backup_and_a_gap_is_told)
{
    begin();
    for (int i = 0; i < 2; i++) write_and_follow();
    let_hold_end();
    follow_stop();
    unsigned first_asked = asked[0];
    propose_many(cluster, leader_of(cluster), 300, 10); /* two snapshots */
    cluster_run(cluster, SECOND);
    cluster_kill(cluster, first_asked);
    expect_ok(follow_round());
    start_node(first_asked);
    ck_assert_uint_eq(events[FOLLOW_GAP], 0);
    log_position before = last_position();

    fill_log();
    uint64_t within_ns = cluster_log_time_ns(cluster, leader_of(cluster));
    fill_log();
    expect_ok(backup_follow_log(follow, why, sizeof why));
    ck_assert_uint_eq(events[FOLLOW_GAP], 1);
    propose_to(0);
    (void)last_position();
    expect_ok(backup_follow_log(follow, why, sizeof why));
    ck_assert_int_eq(plan_for("b", the_end),
                     LOCKSTEP_EGONE); /* no base yet: the old end must not pass for the newest */
    follow_stop();
    expect_ok(follow_round());
    ck_assert_uint_eq(range_count(NULL), 2);
    expect_restored("b", position(before), before);
    expect_restored("b", the_end, last_position());
    ck_assert_int_eq(plan_for("b", position(before + 1)), LOCKSTEP_EGONE);
    ck_assert_int_eq(plan_for("b", (struct backup_until){BACKUP_UNTIL_TIME, within_ns}), LOCKSTEP_EGONE);
    expect_words(why, "in a gap");
}

TEST(files_expire_by_both_clocks_and_the_kept_time_stays_whole)
{
    struct archive_range range;
    options.base_every_ns = SECOND;
    options.keep_ns = 100 * SECOND;
    begin();
    write_and_follow();
    let_hold_end();
    write_and_follow();
    wall_offset_ns = (int64_t)(1000 * HOUR);
    expect_ok(follow_round());
    wall_offset_ns = 0;
    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    ck_assert_uint_eq(events[FOLLOW_EXPIRED], 0);
    for (int i = 0; i < 6; i++) {
        let_hold_end();
        write_and_follow();
    }
    ck_assert_uint_gt(events[FOLLOW_EXPIRED], 0);
    ck_assert_uint_eq(range_count(&range), 1);
    ck_assert_uint_le(range.from.time_ns, cluster_wall_ns(cluster) - options.keep_ns);
    ck_assert_uint_eq(range.logs, ARCHIVE_COUNT(struct archive_log, plan.archive.logs));
    ck_assert_uint_lt(range.bases, events[FOLLOW_BASE]);
    expect_restored("b", position(range.from.next_position), range.from.next_position);
}

TEST(the_newest_restore_point_outlasts_the_kept_time) /* BK8 */
{
    options.base_every_ns = options.keep_ns = SECOND;
    begin();
    write_and_follow();
    expect_ok(plan_for("b", the_end));
    const struct follow_point point = {plan.summary.head.bootstrap.cluster_id, plan.summary.base.next_position - 1,
                                       true};
    ck_assert(backup_follow_has(follow, point.cluster_id, point.position));
    ck_assert(!backup_follow_has(follow, point.cluster_id, point.position + 1));
    backup_follow_set_point(follow, point);
    for (int i = 0; i < 3; i++) {
        let_hold_end();
        write_and_follow();
    }
    expect_ok(plan_for("b", position(point.position)));
    backup_follow_set_point(follow, (struct follow_point){0});
    expect_ok(follow_round());
    ck_assert_int_eq(plan_for("b", position(point.position)), LOCKSTEP_EGONE);
}

struct points_seen {
    uint64_t newest_s, oldest_s;
};

static bool expect_earlier_point(void *context, const struct restore_point *point)
{
    struct points_seen *seen = context;
    const uint64_t time_s = point->time_ns / SECOND;
    ck_assert(seen->newest_s == 0 || time_s == seen->oldest_s - 1);
    ck_assert(point->count == 2 && point->shards[1].position == time_s);
    *seen = (struct points_seen){seen->newest_s != 0 ? seen->newest_s : time_s, time_s};
    return true;
}

static void count_point_file(void *count, const char *name)
{
    (void)name;
    ++*(unsigned *)count;
}

TEST(restore_points_are_merged_and_expire_and_a_corrupt_file_gives_way) /* BK8 */
{
    static struct restore_point point = {.count = 2, .shards = {{.number = 1}, {.number = 2}}};
    const struct disk *d = sim_disk(disk);
    struct points_writer writer = {.disk = d, .directory = "b", .keep_ns = 400 * SECOND};
    struct points_seen seen = {0};
    struct disk_file *file;
    unsigned files = 0;
    begin();
    expect_ok(d->make_directory(d->context, "b"));
    expect_ok(points_begin(&writer, why, sizeof why));
    for (uint64_t time_s = 1; time_s <= 770; time_s++) {
        point.time_ns = time_s * SECOND;
        point.shards[1].position = time_s;
        expect_ok(points_add(&writer, &point, 1000 * SECOND, why, sizeof why));
    }
    buffer_close(&writer.points);
    expect_ok(d->list(d->context, "b/points", count_point_file, &files));
    ck_assert_uint_eq(files, 1 + 256 + 2);
    expect_ok(d->open(d->context, "b/points/00000004-002-770", 0, &file));
    expect_ok(d->pwritev(file, &(struct iovec){&files, 1}, 1, 17));
    d->close(file);
    ck_assert_int_eq(points_read(d, "b", expect_earlier_point, &seen, why, sizeof why), LOCKSTEP_ECORRUPT);
    ck_assert(seen.newest_s == 769 && seen.oldest_s == 257);

    writer.count = 0; /* a restart, and a shard whose clocks are far ahead */
    point.time_ns = 1000 * HOUR;
    expect_ok(points_add(&writer, &point, 771 * SECOND, why, sizeof why));
    buffer_close(&writer.points);
    files = 0;
    expect_ok(d->list(d->context, "b/points", count_point_file, &files));
    ck_assert_uint_eq(files, 1 + 1 + 2 + 1);
}

static bool keep_later_point(void *context, const struct restore_point *point)
{
    if (points_is_later(point, context)) *(struct restore_point *)context = *point;
    return true;
}

TEST(the_latest_restore_point_of_two_hosts_is_found_despite_counters_and_clocks) /* BK10 */
{
    static struct restore_point point = {.count = 1, .shards = {{.number = 1, .cluster_id = 7}}}, latest;
    const struct disk *d = sim_disk(disk);
    begin();
    expect_ok(d->make_directory(d->context, "b"));

    /* Each host has only its own files, and so begins with block 1. */
    for (uint64_t host = 1; host <= 2; host++) {
        struct points_writer writer = {d, "b", .keep_ns = HOUR, .writer = 3 - host, .block = 1, .count = 1};
        buffer_open(&writer.points, 1 << 20);
        ck_assert(buffer_append(&writer.points, &point, offsetof(struct restore_point, shards) + sizeof *point.shards));

        point.time_ns = 10 * SECOND - host;
        point.shards[0].position = host;
        expect_ok(points_begin(&writer, why, sizeof why));
        expect_ok(points_add(&writer, &point, point.time_ns, why, sizeof why));
        buffer_close(&writer.points);
    }

    expect_ok(points_read(d, "b", keep_later_point, &latest, why, sizeof why));
    ck_assert_uint_eq(latest.shards[0].position, 2);
}

static size_t incarnation_count(struct archive_path *ret_first)
{
    struct buffer folders;
    expect_ok(backup_order_list(sim_disk(disk), "b", ORDER_NEWEST, &folders, why, sizeof why));
    size_t count = ARCHIVE_COUNT(struct order_item, folders);
    *ret_first = ARCHIVE_ITEMS(struct order_item, folders)->folder.path;
    buffer_close(&folders);
    return count;
}

TEST(each_incarnation_has_its_folder_and_another_cluster_is_refused)
{
    struct archive_path first;
    options.keep_ns = 20 * SECOND;
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow();
    log_position before = last_position();
    cluster_kill(cluster, 0);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    start_node(0);
    write_and_follow();
    ck_assert_uint_eq(incarnation_count(&first), 2);
    expect_restored(first.text, the_end, before);
    expect_restored("b", the_end, last_position());
    let_hold_end();
    write_and_follow();
    ck_assert_int_eq(plan_for(first.text, the_end), LOCKSTEP_ENOTFOUND);

    struct cluster *old = cluster;
    cluster = nodes_start(&(struct cluster_options){.nodes = 1, .seed = unit_seed(1) + 1});
    ck_assert_int_eq(follow_round(), LOCKSTEP_EEXIST);
    finish();
    cluster = old;
    expect_restored("b", the_end, last_position());
}

TEST(a_time_selects_the_incarnation_that_ran_then)
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow();
    const log_position early = last_position();
    write_and_follow();
    const log_position late = last_position();
    const struct backup_until then = {BACKUP_UNTIL_TIME, cluster_wall_ns(cluster)};
    cluster_run(cluster, 5 * SECOND);
    cluster_kill(cluster, 0);
    cluster_wipe(cluster, 0);
    expect_ok(plan_for("b", position(early)));
    ck_assert_int_eq(cluster_restore(cluster, 0, &plan), 0);
    start_node(0);
    propose_many(cluster, leader_of(cluster), 5, 5);
    const log_position newest = last_position();
    const struct backup_until now = {BACKUP_UNTIL_TIME, cluster_wall_ns(cluster)};
    cluster_run(cluster, 5 * SECOND);
    expect_ok(follow_round());
    expect_ok(plan_for("b", then));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, late);
    expect_ok(plan_for("b", now));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, newest);
}

TEST(a_time_at_which_no_backup_ran_is_refused_also_between_two_incarnations)
{
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow();
    follow_stop();
    cluster_kill(cluster, 0);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    start_node(0);
    propose_many(cluster, leader_of(cluster), 5, 5);
    const struct backup_until missed = {BACKUP_UNTIL_TIME, cluster_wall_ns(cluster)};
    let_hold_end();
    fill_log();
    write_and_follow();
    ck_assert_int_eq(plan_for("b", missed), LOCKSTEP_EGONE);
}

static void count_name(void *context, const char *name)
{
    *(size_t *)context += strncmp(name, "log-", 4) == 0;
}

static size_t log_file_count(void)
{
    size_t count = 0;
    expect_ok(sim_disk(disk)->list(sim_disk(disk)->context, archive_now()->folder.text, count_name, &count));
    return count;
}

static void follow_for_minutes(unsigned minutes)
{
    for (unsigned i = 0; i < 2 * minutes; i++) {
        (void)outcome_of(propose_to(0));
        expect_ok(follow_round());
        sleep_through(30 * SECOND);
    }
}

TEST(log_files_are_merged_under_the_eyes_of_a_restore_and_of_a_check) /* BK7 */
{
    struct backup_plan reading;
    struct archive checked;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    follow_for_minutes(2);
    expect_done(upgrade(CLUSTER_V2));
    follow_for_minutes(2);
    expect_ok(backup_plan_open(&reading, sim_disk(disk), "b", the_end, NULL, why, sizeof why));
    const raft_index end = reading.summary.base.index;
    expect_ok(archive_load(&checked, sim_disk(disk), reading.archive.folder.text, why, sizeof why));
    follow_for_minutes(18);
    follow_stop();
    follow_for_minutes(18);
    ck_assert_uint_le(log_file_count(),
                      9 + 2 * 10); /* of 80: one for each period, and two periods as they were written */
    ck_assert_uint_gt(buffer_count(&plan.archive.merged), 0);
    expect_ok(backup_plan_read(&reading, &(struct backup_sink){.context = NULL}, why, sizeof why));
    ck_assert_uint_eq(reading.summary.base.index, end);
    expect_ok(archive_verify(&checked, why, sizeof why));
    backup_plan_close(&reading);
    archive_close(&checked);
    expect_restored("b", the_end, last_position());
    expect_restored("b", position(3), 3);
}

static void corrupt(struct archive_path path, uint64_t quarters)
{
    uint64_t bytes;
    uint8_t *file = sim_disk_bytes(disk, path.text, &bytes);
    file[bytes * quarters / 4] ^= 0x10;
}

TEST(a_corrupt_base_gives_way_and_a_corrupt_log_file_is_named)
{
    options.base_every_ns = SECOND;
    begin();
    for (int i = 0; i < 3; i++) {
        write_and_follow();
        let_hold_end();
    }
    write_and_follow();
    struct archive *a = archive_now();
    expect_ok(archive_verify(a, why, sizeof why));
    const struct archive_log last =
        ARCHIVE_ITEMS(struct archive_log, a->logs)[ARCHIVE_COUNT(struct archive_log, a->logs) - 1];
    const struct archive_path last_path = archive_log_path(a, &last);
    corrupt(plan.base, 3);
    expect_restored("b", the_end, last_position());
    expect_words(plan.avoided, "base-");
    ck_assert_int_eq(archive_verify(a, why, sizeof why), LOCKSTEP_ECORRUPT);
    corrupt(last_path, 2);
    ck_assert_int_eq(plan_for("b", the_end), LOCKSTEP_ECORRUPT);
    expect_words(why, last_path.text);
    ck_assert_uint_eq(range_count(NULL), 2);
    follow_stop();
    expect_ok(follow_round());
    ck_assert_uint_eq(events[FOLLOW_CORRUPT], 2);
    expect_restored("b", the_end, last_position());
}

TEST(a_corrupt_file_that_a_restore_leaves_out_is_not_passed_over_in_silence)
{
    begin();
    expect_ok(follow_round());
    expect_ok(follow_round());
    expect_done(upgrade(CLUSTER_V2));
    expect_ok(follow_round());
    struct archive *a = archive_now();
    corrupt(archive_log_path(a, archive_log_find(a, plan.end.index)), 2);
    expect_ok(plan_for("b", position(1)));
    expect_words(plan.doubts, "a later log file with a skip or an upgrade is corrupt");

    for (int i = 0; i < 2; i++) fill_log();
    let_hold_end();
    fill_log();
    expect_ok(follow_round()); /* a gap, and a new base */
    a = archive_now();
    const struct archive_path base = plan.base;
    const struct archive_log *after = archive_log_find(a, plan.summary.head.snapshot.base.index + 1);
    if (after != NULL)
        ck_assert_int_eq(sim_disk(disk)->unlink(sim_disk(disk)->context, archive_log_path(a, after).text), 0);
    corrupt(base, 0);
    ck_assert_int_ne(plan_for("b", the_end), 0);
}

TEST(a_full_disk_gets_space_from_expired_files_also_after_a_gap)
{
    options.base_every_ns = SECOND;
    begin();
    for (int i = 0; i < 4; i++) {
        write_and_follow();
        let_hold_end();
    }
    follow_stop();
    fill_log();
    options.keep_ns = SECOND;
    sim_disk_capacity(disk, 1);
    for (int i = 0; i < 2; i++) {
        ck_assert_int_eq(follow_round(), LOCKSTEP_ENOSPC);
        (void)backup_follow_tend(follow, why, sizeof why);
    }
    ck_assert_uint_eq(events[FOLLOW_GAP], 1);
    ck_assert_uint_eq(ARCHIVE_COUNT(struct archive_base, archive_now()->bases), 1);
}

TEST_LOOP(files_expire_while_the_disk_is_full_also_if_a_new_incarnation_has_begun, 0, 2) /* BK3 */
{
    options.base_every_ns = SECOND;
    options.keep_ns = 100 * SECOND;
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow();
    let_hold_end();
    write_and_follow();
    sim_disk_capacity(disk, 1);
    if (_i == 1) {
        cluster_kill(cluster, 0);
        ck_assert_int_eq(cluster_recover(cluster, 0), 0);
        start_node(0);
    }
    (void)outcome_of(propose_to(0));
    for (int i = 0; i < 5; i++) {
        ck_assert_uint_eq(events[FOLLOW_EXPIRED], 0);
        if (i > 0) let_hold_end();
        ck_assert_int_eq(follow_round(), LOCKSTEP_ENOSPC);
        (void)backup_follow_tend(follow, why, sizeof why);
    }
    ck_assert_uint_eq(events[FOLLOW_EXPIRED], 1);
}

TEST(a_backup_with_a_single_base_gets_over_a_full_disk) /* BK3 */
{
    options.keep_ns = 20 * SECOND;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = 1 << 30});
    write_and_follow();
    sim_disk_capacity(disk, 64 << 10);

    for (unsigned failures = 0; failures < 20;) {
        (void)outcome_of(propose_to(0));
        if (backup_follow_log(follow, why, sizeof why) == 0) continue;

        failures++;
        (void)backup_follow_tend(follow, why, sizeof why);
        cluster_run(cluster, SECOND / 4);
    }
    for (int i = 0; i < 6; i++) {
        cluster_run(cluster, options.keep_ns / 2);
        (void)backup_follow_log(follow, why, sizeof why);
        (void)backup_follow_tend(follow, why, sizeof why);
    }

    expect_ok(follow_round());
    expect_restored("b", the_end, last_position());
}

TEST(a_backup_without_space_for_a_second_base_warns_follows_and_resumes) /* BK3 */
{
    const struct disk *d = sim_disk(disk);
    uint64_t free_bytes, size_bytes;
    options.base_every_ns = options.keep_ns = SECOND;
    begin_with((struct cluster_options){.nodes = 1});
    for (int i = 0; i < 4; i++) fill_log();
    write_and_follow();

    sim_disk_capacity(disk, 1 << 30);
    expect_ok(d->space(d->context, "b", &free_bytes, &size_bytes));
    sim_disk_capacity(disk, size_bytes - free_bytes + archive_bases(archive_now())->snapshot_bytes);
    (void)outcome_of(propose_to(0));
    expect_ok(backup_follow_log(follow, why, sizeof why));
    ck_assert_int_eq(backup_follow_tend(follow, why, sizeof why), LOCKSTEP_ENOSPC);
    ck_assert_msg(strstr(why, "a second base needs about") != NULL, "%s", why);

    /* The disk fills up, and the members compact the log that the backup lacks. */
    const log_position copied = last_position();
    sim_disk_capacity(disk, 1);
    for (int i = 0; i < 4; i++) {
        let_hold_end();
        fill_log();
        ck_assert_int_eq(follow_round(), LOCKSTEP_ENOSPC);
        ck_assert_int_eq(backup_follow_tend(follow, why, sizeof why), LOCKSTEP_ENOSPC);
    }
    expect_restored("b", the_end, copied);

    sim_disk_capacity(disk, UINT64_MAX);
    expect_ok(follow_round());
    expect_restored("b", the_end, last_position());
}

TEST(no_base_expires_for_a_corrupt_one)
{
    options.base_every_ns = SECOND;
    options.keep_ns = 50 * SECOND;
    begin();
    write_and_follow();
    let_hold_end();
    write_and_follow();
    ck_assert_uint_eq(ARCHIVE_COUNT(struct archive_base, archive_now()->bases), 2);
    corrupt(plan.base, 3);
    for (int i = 0; i < 2; i++) {
        let_hold_end();
        (void)outcome_of(propose_to(0));
        expect_ok(follow_round());
    }
    ck_assert_uint_eq(events[FOLLOW_CORRUPT], 1);
    ck_assert_uint_eq(events[FOLLOW_EXPIRED], 0);
    expect_restored("b", the_end, last_position());
}

static void remove_file(struct archive_path path)
{
    ck_assert_int_eq(sim_disk(disk)->unlink(sim_disk(disk)->context, path.text), 0);
}

TEST(files_that_were_lost_are_fetched_again)
{
    begin_with((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < 4; i++) write_and_follow();
    (void)archive_now();
    remove_file(plan.base);
    expect_ok(follow_round());
    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    follow_stop();
    struct archive *a = archive_now();
    for (int i = 0; i <= 2; i += 2) remove_file(archive_log_path(a, &ARCHIVE_ITEMS(struct archive_log, a->logs)[i]));
    corrupt(plan.base, 3);
    expect_ok(follow_round());
    ck_assert(backup_follow_is_whole(follow));
    expect_restored("b", the_end, last_position());
}

/* --- several hosts that copy their backups into one bucket --- */

static void note_name(void *names, const char *name)
{
    ck_assert(buffer_append(names, name, strlen(name) + 1));
}

static void copy_file(const char *from, const char *to)
{
    const struct disk *d = sim_disk(disk);
    struct disk_file *file;
    uint64_t bytes, present_bytes;
    const uint8_t *content = sim_disk_bytes(disk, from, &bytes);
    const uint8_t *present = sim_disk_bytes(disk, to, &present_bytes);
    if (present != NULL) {
        ck_assert_msg(present_bytes == bytes && memcmp(present, content, bytes) == 0, "%s has other contents", to);
        return;
    }

    ck_assert_int_eq(d->open(d->context, to, DISK_CREATE, &file), 0);
    ck_assert_int_eq(d->pwritev(file, &(struct iovec){(void *)(uintptr_t)content, bytes}, 1, 0), 0);
    d->close(file);
}

/* Like `rclone copy --immutable`, for the names that do not begin with `left_out`. */
static void copy_tree(const char *from, const char *to, const char *left_out)
{
    const struct disk *d = sim_disk(disk);
    struct buffer names;
    buffer_open(&names, 1 << 20);
    if (d->list(d->context, from, note_name, &names) == 0)
        ck_assert_int_eq(d->make_directory(d->context, to), 0);
    else
        copy_file(from, to);

    while (buffer_count(&names) > 0) {
        const char *name = (const char *)buffer_bytes(&names);
        char source[STORAGE_PATH_BYTES_MAX], target[STORAGE_PATH_BYTES_MAX];
        ck_assert(storage_path(source, from, name) == 0 && storage_path(target, to, name) == 0);
        if (strcmp(name, "lock") != 0 && strncmp(name, left_out, strlen(left_out)) != 0)
            copy_tree(source, target, left_out);
        buffer_consume(&names, strlen(name) + 1);
    }
    buffer_close(&names);
}

static void upload(const char *host)
{
    copy_tree(host, "bucket", "nothing");
}

/* Write a few commands, and let this host back them up. Returns the directory of the incarnation. */
static struct archive_path write_and_follow_on(const char *host)
{
    follow_stop();
    options.directory = host;
    propose_many(cluster, leader_of(cluster), 5, 5);
    cluster_run(cluster, SECOND);
    expect_ok(follow_round());
    return archive_folder_of(host, node_cluster_id(cluster_node(cluster, 0))).path;
}

static void recover_alone(void)
{
    cluster_kill(cluster, 0);
    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    start_node(0);
}

/* Continue with a cluster at another site, whose clock shows this time. Returns the present one, which keeps running.
 * backup  the backup from which the other cluster is restored; NULL = it is bootstrapped */
static struct cluster *move_to_site(const char *backup, uint64_t wall_ns)
{
    struct cluster *present = cluster;
    cluster = cluster_open(
        &(struct cluster_options){.nodes = 1, .seed = unit_seed(1) + 1, .ring_bytes = 1 << 19, .payload_bytes = 500});
    cluster_run(cluster, wall_ns - MIN(wall_ns, cluster_wall_ns(cluster)));

    if (backup != NULL) {
        expect_ok(plan_for(backup, the_end));
        cluster_inherit(cluster, present);
        ck_assert_msg(cluster_restore(cluster, 0, &plan) == 0, "%s", cluster_why(cluster));
        cluster_bootstrap(cluster, false);
    }
    start_node(0);
    return present;
}

/* Close the present cluster, and continue with this one at the same time of day. */
static void return_to_site(struct cluster *site)
{
    const uint64_t wall_ns = cluster_wall_ns(cluster);
    cluster_close(cluster);
    cluster = site;
    cluster_run(cluster, wall_ns - MIN(wall_ns, cluster_wall_ns(cluster)));
}

static void expect_end(const char *path, struct backup_until until, log_position last)
{
    expect_ok(plan_for(path, until));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, last);
}

static void expect_ambiguous(struct backup_until until, const char *words)
{
    ck_assert_int_eq(plan_for("bucket", until), LOCKSTEP_EEXIST);
    expect_words(why, words);
}

static struct backup_until the_present(void)
{
    return (struct backup_until){BACKUP_UNTIL_TIME, cluster_wall_ns(cluster)};
}

TEST(a_replaced_host_adds_to_the_bucket_and_the_newest_data_is_restored) /* BK2, BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < 3; i++) {
        if (i > 0) recover_alone();
        write_and_follow_on("old");
    }
    write_and_follow_on("new");

    upload("old");
    upload("new");
    expect_restored("bucket", the_end, last_position());
}

/* A shard's last restore point may be from before its recovery. The clocks are not to blame for that. */
TEST(a_choice_that_has_a_successor_is_rejected_with_that_reason) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("b");
    const uint64_t first_id = node_cluster_id(cluster_node(cluster, 0));
    recover_alone();
    write_and_follow_on("b");

    const int rc = backup_order_check(sim_disk(disk), "b", ORDER_NEWEST, first_id, false, why, sizeof why);

    ck_assert_int_eq(rc, LOCKSTEP_EEXIST);
    expect_words(why, "began after the first had ended");
}

TEST(the_overlapping_files_of_two_followers_form_one_log) /* BK2 */
{
    struct archive_range range;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < 6; i++) {
        if (i == 3) expect_done(upgrade(CLUSTER_V2));
        write_and_follow_on(i % 2 == 0 ? "one" : "two");
    }
    copy_tree("one", "b", "nothing");
    copy_tree("two", "b", "nothing");

    ck_assert_uint_eq(range_count(&range), 1);
    ck_assert_uint_eq(range.bases, 2);
    ck_assert_uint_eq(ARCHIVE_COUNT(struct archive_change, plan.archive.changes), 1);
    expect_ok(archive_verify(&plan.archive, why, sizeof why));
    expect_restored("b", the_end, last_position());

    /* A new host can also start with a copy of the bucket. */
    write_and_follow_on("b");
    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    expect_restored("b", the_end, last_position());
}

TEST(a_base_that_is_fetched_again_gets_another_name) /* BK2 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("b");
    upload("b");

    (void)archive_now();
    remove_file(plan.base);
    cluster_run(cluster, SECOND);
    expect_ok(follow_round());

    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    upload("b");
}

TEST(an_old_cluster_that_returns_makes_the_choice_ambiguous) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("old");

    struct cluster *old = move_to_site("old", cluster_wall_ns(cluster));
    write_and_follow_on("new");
    const struct backup_until before_return = the_present();
    const log_position recovered = last_position();
    const struct archive_folder successor = archive_folder_of("bucket", node_cluster_id(cluster_node(cluster, 0)));

    return_to_site(old);
    for (int i = 0; i < 2; i++) write_and_follow_on("old");
    upload("old");
    upload("new");

    expect_ambiguous(the_end, "still running");
    expect_ambiguous(the_present(), "still running");
    expect_end("bucket", before_return, recovered);
    expect_end(successor.path.text, the_end, recovered);
}

TEST(an_old_cluster_that_returns_does_not_expire_its_successor_early) /* BK3 */
{
    options.keep_ns = 100 * SECOND;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("b");
    sleep_through(options.keep_ns);

    struct cluster *old = move_to_site("b", cluster_wall_ns(cluster));
    const struct archive_path successor = write_and_follow_on("b");
    return_to_site(old);
    write_and_follow_on("b");
    expect_ok(plan_for(successor.text, the_end));

    sleep_through(options.keep_ns);
    expect_ok(follow_round());
    ck_assert_int_eq(plan_for(successor.text, the_end), LOCKSTEP_ENOTFOUND);
}

TEST(a_successor_whose_clock_is_behind_does_not_lose_to_its_predecessor) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("old");
    copy_tree("old", "early", "nothing");
    sleep_through(100 * SECOND);
    write_and_follow_on("old");

    cluster_close(move_to_site("early", 0));
    write_and_follow_on("new");
    upload("old");
    upload("new");

    expect_ambiguous(the_end, "clocks were wrong");
}

TEST(of_two_clusters_with_one_predecessor_only_a_time_chooses) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("b");
    expect_ok(plan_for("b", the_end));
    for (int i = 0; i < 2; i++) {
        cluster_kill(cluster, 0);
        cluster_wipe(cluster, 0);
        ck_assert_int_eq(cluster_restore(cluster, 0, &plan), 0);
        start_node(0);
        for (int k = 0; k <= i; k++) write_and_follow_on("new");
    }
    upload("new");

    expect_ambiguous(the_end, "not restored or recovered from");
    expect_end("bucket", the_present(), last_position());
}

TEST(a_cluster_that_was_bootstrapped_again_does_not_hide_the_old_one) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow_on("old");

    cluster_close(move_to_site(NULL, cluster_wall_ns(cluster)));
    (void)leader_of(cluster);
    recover_alone();
    write_and_follow_on("new");
    upload("old");
    upload("new");

    expect_ambiguous(the_end, "different clusters");
}

TEST(a_cluster_and_its_clone_make_the_choice_ambiguous) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("original");
    finish();

    /* The same seed gives the same cluster id. */
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    cluster_run(cluster, SECOND);
    propose_many(cluster, leader_of(cluster), 50, 5);
    write_and_follow_on("clone");
    upload("original");
    upload("clone");

    expect_ambiguous(the_end, "different logs");
}

/* _i: 0 = the newest incarnation lacks its base; 1 = it lacks its log */
TEST_LOOP(a_half_copied_incarnation_is_not_passed_over, 0, 2) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("old");
    recover_alone();
    write_and_follow_on("new");

    upload("old");
    copy_tree("new", "bucket", _i == 0 ? "base-" : "log-");
    ck_assert_int_eq(plan_for("bucket", the_end), _i == 0 ? LOCKSTEP_EGONE : LOCKSTEP_EEXIST);
}

TEST(an_incarnation_whose_bases_have_expired_in_the_bucket_is_harmless) /* BK10 */
{
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    write_and_follow_on("old");
    recover_alone();
    write_and_follow_on("new");

    copy_tree("old", "bucket", "base-");
    upload("new");
    expect_end("bucket", the_end, last_position());
}

static uint64_t no_writer(void)
{
    return 0;
}

/* Write and follow as release 0.4 did, into the directory with this number in "b". */
static struct archive_path write_and_follow_numbered(const char *host, unsigned number)
{
    struct archive_path path = {""};
    options.new_writer = no_writer;
    const struct archive_path written = write_and_follow_on(host);
    options.new_writer = new_writer;

    text_append(path.text, sizeof path.text, "b/%04u-%s", number, strrchr(written.text, '/') + 1);
    ck_assert_int_eq(sim_disk(disk)->make_directory(sim_disk(disk)->context, "b"), 0);
    copy_tree(written.text, path.text, "nothing");
    return path;
}

TEST(numbered_directories_are_ordered_by_their_logs_and_continued) /* BK10 */
{
    options.keep_ns = 100 * SECOND;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    const struct archive_path first = write_and_follow_numbered("one", 3);
    recover_alone();
    write_and_follow_numbered("two", 4);
    expect_done(upgrade(CLUSTER_V2));
    const struct archive_path last = write_and_follow_numbered("three", 1);
    expect_restored("b", the_end, last_position());

    write_and_follow_on("b");
    ck_assert_uint_eq(events[FOLLOW_BASE], 3);
    expect_restored("b", the_end, last_position());
    expect_end(last.text, the_end, last_position());

    char mark[STORAGE_PATH_BYTES_MAX];
    ck_assert_int_eq(storage_path(mark, first.text, ARCHIVE_CONTINUED_NAME), 0);
    ck_assert_ptr_nonnull(sim_disk_bytes(disk, mark, &(uint64_t){0}));

    sleep_through(options.keep_ns);
    expect_ok(follow_round());
    ck_assert_uint_eq(incarnation_count(&(struct archive_path){""}), 1);
}

/* --- faults --- */

static void go_on_meanwhile(const struct backup_request *request, bool for_bases)
{
    struct random *random = cluster_random(cluster);
    unsigned victim = (unsigned)random_below(random, 12 * node_count);
    char other_why[sizeof why];
    (void)request;
    if (victim < node_count) {
        (random_below(random, 2) == 0 ? cluster_kill : cluster_crash)(cluster, victim);
        start_node(victim);
    }
    propose_many(cluster, leader_of(cluster), (unsigned)random_below(random, 12), 5);
    if (for_bases && random_below(random, 2) == 0) (void)backup_follow_log(follow, other_why, sizeof other_why);
}

TEST(what_a_round_has_stored_survives_faults_of_members_and_of_the_backup_host)
{
    options.base_every_ns = SECOND;
    begin_with((struct cluster_options){.snapshot_after_bytes = 128 << 10});
    struct random *random = cluster_random(cluster);
    for (int i = 0; i < 2; i++) expect_ok(follow_round());
    for (uint64_t round = 0, rounds = unit_rounds(200); round < rounds; round++) {
        log_position acknowledged = outcome_of(propose_to(0)).position;
        if (round == rounds / 2) (void)upgrade(CLUSTER_V2);
        if (round % 50 == 10 && cluster_run_until_level(cluster, 20 * SECOND))
            cluster_run(cluster, 3 * SECOND), (void)skip_some();
        if (round % 10 == 5) let_hold_end();
        if (random_below(random, 3) == 0) sim_disk_power_cut_after(disk, random_below(random, 12));
        sim_disk_full_at(disk, (enum sim_disk_full_at)(random_below(random, 8) == 0 ? random_below(random, 4) : 0));
        before_request = go_on_meanwhile;
        int rc = follow_round();
        before_request = NULL;
        ck_assert_msg(rc != LOCKSTEP_ECORRUPT && rc != LOCKSTEP_EEXIST, "%s", why);
        if (sim_disk_powered(disk) && random_below(random, 4) != 0) continue;
        if (sim_disk_powered(disk)) (rc == 0 ? sim_disk_power_cut : sim_disk_kill)(disk);
        follow_stop();
        sim_disk_power_on(disk);
        if (rc == 0) expect_ok(plan_for("b", position(acknowledged)));
    }
    sim_disk_power_cut(disk);
    follow_stop();
    sim_disk_power_on(disk);
    sim_disk_full_at(disk, SIM_DISK_FULL_NOWHERE);
    log_position last = last_position();
    expect_ok(follow_round());
    let_hold_end();
    expect_ok(follow_round());
    expect_ok(archive_verify(archive_now(), why, sizeof why));
    ck_assert_uint_eq(events[FOLLOW_GAP] + events[FOLLOW_CORRUPT], 0);
    expect_restored("b", the_end, last);
    for (int i = 0; i < 5; i++) {
        log_position p = 1 + random_below(random, last);
        expect_restored("b", position(p), p);
    }
}
