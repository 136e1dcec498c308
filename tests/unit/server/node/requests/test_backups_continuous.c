/* SPDX-License-Identifier: Apache-2.0 */
/* test_backups_continuous.c - the continuous backup: its files, their expiry, and faults. */
#include "storage/backup/retention.h"
#include "storage/backup/time_file.h"
#include "tests/unit/server/node/disputes.h"
#include "tests/unit/server/node/requests/backups.h"

TEST_FIXTURE(set_up, tear_down);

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

TEST(the_directory_remembers_its_retention_period_and_the_longest_of_several_counts)
{
    const struct disk *d = sim_disk(disk);
    struct disk_file *copied;
    begin_with((struct cluster_options){.nodes = 1});
    ck_assert_uint_eq(retention_read(d, "b", 0), RETENTION_DEFAULT_NS);

    write_and_follow();
    expect_ok(retention_store(d, "b", 90 * NS_PER_DAY, why, sizeof why));
    expect_ok(d->open(d->context, "b/keep-60", DISK_CREATE, &copied));
    d->close(copied);
    ck_assert_uint_eq(retention_read(d, "b", 0), 90 * NS_PER_DAY);

    expect_ok(retention_store(d, "b", 8 * NS_PER_DAY + 1, why, sizeof why));
    ck_assert_uint_eq(retention_read(d, "b", 0), 8 * NS_PER_DAY + SECOND);

    expect_ok(retention_store(d, "b", SECOND, why, sizeof why));
    ck_assert_uint_eq(retention_read(d, "b", 0), RETENTION_DEFAULT_NS);
    expect_ok(plan_for("b", the_end));
}

TEST(a_directory_without_a_record_has_the_default_period_only_if_its_history_fits_that)
{
    options.base_every_ns = SECOND;
    begin_with((struct cluster_options){.nodes = 1});
    const uint64_t month_later_ns = cluster_wall_ns(cluster) + 30 * NS_PER_DAY;
    write_and_follow();
    ck_assert_uint_eq(retention_read(sim_disk(disk), "b", month_later_ns), RETENTION_DEFAULT_NS);

    let_hold_end();
    write_and_follow();
    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    ck_assert_uint_eq(retention_read(sim_disk(disk), "b", cluster_wall_ns(cluster)), RETENTION_DEFAULT_NS);
    ck_assert_uint_eq(retention_read(sim_disk(disk), "b", month_later_ns), RETENTION_UNKNOWN);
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

static enum { AGE_RUNTIME, AGE_LEVEL } aged;

/* Rewrite the head at the beginning of these bytes, as if an old runtime or an old release had written the snapshot. */
static void age_head(uint8_t *bytes, size_t count)
{
    struct backup_head head;
    expect_ok(backup_head_read(bytes, count, &head));

    const bool is_first = head.configuration.index == 0;
    struct configuration *c = is_first ? &head.bootstrap.configuration : &head.configuration.configuration;
    if (aged == AGE_RUNTIME)
        c->machine.active.runtime = (struct runtime_version){"managed 0.3.0", 1, 1};
    else
        c->format_level = FORMAT_LEVEL_FIRST;
    (void)backup_head_write(&head, bytes);
}

static void age_base(struct archive_path path)
{
    uint64_t bytes;
    uint8_t *file = sim_disk_bytes(disk, path.text, &bytes);
    age_head(file, bytes);
}

static int old_cluster_ask(void *context, const struct backup_request *request, struct backup_answer *ret, char *text,
                           size_t capacity)
{
    static uint8_t head[BACKUP_HEAD_BYTES_MAX];
    const int rc = client_ask(context, request, ret, text, capacity);
    if (rc != 0 || request->part != BACKUP_HEAD) return rc;

    memcpy(head, ret->bytes, ret->count);
    age_head(head, ret->count);
    ret->bytes = head;
    ret->count = sizeof head;
    return 0;
}

static const struct backup_client old_cluster = {&asked[0], old_cluster_ask, client_now_ns, client_wall_ns, NULL};

TEST_LOOP(a_cluster_that_this_release_could_not_restore_gets_no_backup, AGE_RUNTIME, AGE_LEVEL + 1) /* U9 */
{
    static struct backup_summary summary;
    struct backup_fetch fetch = {.client = &old_cluster, .why = why, .why_capacity = sizeof why};
    const struct backup_target target = {sim_disk(disk), "b/file", NULL};
    aged = _i == AGE_RUNTIME ? AGE_RUNTIME : AGE_LEVEL;
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow();

    ck_assert_int_eq(backup_fetch_create(&fetch, false, &target, &summary), LOCKSTEP_EVERSION);
    ck_assert_int_eq(storage_file_absent(sim_disk(disk), "b", "file"), 0);
}

TEST(an_old_archive_is_not_continued_while_its_cluster_is_too_old) /* U9 */
{
    aged = AGE_RUNTIME;
    begin_with((struct cluster_options){.nodes = 1});
    write_and_follow();
    follow_stop();
    expect_ok(plan_for("b", the_end));
    age_base(plan.base);

    options.for_log = options.for_bases = &old_cluster;
    ck_assert_int_eq(follow_round(), LOCKSTEP_EVERSION);
    ck_assert_uint_eq(events[FOLLOW_BEGINS], 1);
    ck_assert_uint_eq(range_count(NULL), 0);
}

enum { FAULT_OLD_BASE, FAULT_CORRUPT_LOG, FAULT_MISSING_PLUGIN, FAULT_KINDS };

TEST_LOOP(a_backup_that_a_restore_would_reject_gets_a_new_base_immediately, 0, FAULT_KINDS)
{
    aged = AGE_RUNTIME;
    begin_with((struct cluster_options){.nodes = 1, .snapshot_after_bytes = 1 << 22});
    write_and_follow();
    expect_done(upgrade(CLUSTER_V2));
    write_and_follow();
    write_and_follow();
    follow_stop();

    const struct archive *a = archive_now();
    const struct version_id *active = &plan.summary.configuration.configuration.machine.active.id;
    if (_i == FAULT_OLD_BASE) age_base(plan.base);
    if (_i == FAULT_CORRUPT_LOG) corrupt(archive_log_path(a, archive_logs(a)), 2);
    if (_i == FAULT_MISSING_PLUGIN) expect_ok(version_file_remove(sim_disk(disk), a->folder.text, active));
    ck_assert_int_eq(plan_for("b", the_end), _i == FAULT_OLD_BASE ? LOCKSTEP_EVERSION : LOCKSTEP_ECORRUPT);

    /* The first round may have to ask the member for a snapshot. */
    (void)follow_round();
    cluster_run(cluster, SECOND);
    expect_ok(follow_round());

    ck_assert_uint_eq(events[FOLLOW_BASE], 2);
    expect_ok(plan_for("b", the_end));
    ck_assert_uint_eq(plan.summary.base.next_position - 1, last_position());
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
        (void)backup_follow_maintain(follow, why, sizeof why);
    }
    ck_assert_uint_eq(events[FOLLOW_GAP], 1);
    ck_assert_uint_eq(ARCHIVE_COUNT(struct archive_base, archive_now()->bases), 1);
}

TEST_LOOP(files_expire_while_the_disk_is_full_also_if_a_new_incarnation_has_begun, 0, 2) /* BK3 */
{
    options.base_every_ns = SECOND;
    options.keep_ns = 110 * SECOND;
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
        (void)backup_follow_maintain(follow, why, sizeof why);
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
        (void)backup_follow_maintain(follow, why, sizeof why);
        cluster_run(cluster, SECOND / 4);
    }
    for (int i = 0; i < 6; i++) {
        cluster_run(cluster, options.keep_ns / 2);
        (void)backup_follow_log(follow, why, sizeof why);
        (void)backup_follow_maintain(follow, why, sizeof why);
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
    ck_assert_int_eq(backup_follow_maintain(follow, why, sizeof why), LOCKSTEP_ENOSPC);
    ck_assert_msg(strstr(why, "a second base needs about") != NULL, "%s", why);

    /* The disk fills up, and the members compact the log that the backup lacks. */
    const log_position copied = last_position();
    sim_disk_capacity(disk, 1);
    for (int i = 0; i < 4; i++) {
        let_hold_end();
        fill_log();
        ck_assert_int_eq(follow_round(), LOCKSTEP_ENOSPC);
        ck_assert_int_eq(backup_follow_maintain(follow, why, sizeof why), LOCKSTEP_ENOSPC);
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

/* --- faults --- */

static void advance_before_request(const struct backup_request *request, bool for_bases)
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
        before_request = advance_before_request;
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

/* --- the log that members keep while the backup is down --- */

static void begin_and_stop_following(void)
{
    begin();
    for (int i = 0; i < 2; i++) write_and_follow();
    follow_stop();
    let_hold_end();
}

/* Two snapshots' worth, which only fits into the log that is kept for a backup. */
static void write_beyond_snapshots(void)
{
    propose_many(cluster, leader_of(cluster), 300, 10);
    cluster_run(cluster, SECOND);
}

static void expect_no_gap(void)
{
    expect_ok(follow_round());
    ck_assert_uint_eq(events[FOLLOW_GAP], 0);
    ck_assert_uint_eq(range_count(NULL), 1);
}

static bool keeps_log_for_backup(unsigned i)
{
    return node_backups_keep_bytes(&cluster_node(cluster, i)->requests) != 0;
}

TEST(the_log_is_kept_for_the_snapshot_age_after_the_last_report)
{
    begin_and_stop_following();
    for (unsigned i = 0; i < node_count; i++) cluster_node(cluster, i)->options.snapshot_age_ns = 24 * HOUR;
    sleep_through(23 * HOUR);
    write_beyond_snapshots();
    expect_no_gap();

    sleep_through(25 * HOUR);
    for (unsigned i = 0; i < node_count; i++) ck_assert(!keeps_log_for_backup(i));
}

TEST_LOOP(the_log_is_kept_through_a_power_cut_without_the_member_that_got_the_reports, 0, 2)
{
    const bool writes_first = _i == 0;
    begin_and_stop_following();
    const unsigned lost = asked[0];
    if (writes_first) write_beyond_snapshots();

    for (unsigned i = 0; i < node_count; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < node_count; i++)
        if (i != lost) start_node(i);
    cluster_run(cluster, 3 * SECOND);
    if (!writes_first) write_beyond_snapshots();

    expect_no_gap();
}

TEST(a_recovered_cluster_knows_of_no_backup)
{
    begin_with((struct cluster_options){.nodes = 1});
    for (int i = 0; i < 2; i++) expect_ok(follow_round());
    cluster_kill(cluster, 0);

    ck_assert_int_eq(cluster_recover(cluster, 0), 0);
    start_node(0);
    cluster_run(cluster, SECOND);

    ck_assert_uint_eq(node_backups_known(&cluster_node(cluster, 0)->requests).newest_ms, 0);
}

TEST(a_report_is_durable_once_it_is_answered_and_a_single_backup_does_not_replace_it)
{
    begin_with((struct cluster_options){.nodes = 1});
    for (int i = 0; i < 2; i++) expect_ok(follow_round());
    power_cut_everywhere();
    cluster_run(cluster, 3 * SECOND);
    ck_assert(keeps_log_for_backup(0));

    expect_ok(create("f/one", false));
    power_cut_everywhere();
    cluster_run(cluster, 3 * SECOND);
    ck_assert(keeps_log_for_backup(0));
}

TEST(new_members_learn_of_a_backup_that_is_down_and_it_never_looks_younger)
{
    begin_and_stop_following();
    const uint64_t stopped_ns = cluster_wall_ns(cluster);
    for (unsigned i = 0; i < node_count; i++) {
        replace_member((asked[0] + i) % node_count);
        cluster_run(cluster, 3 * SECOND);
    }

    for (unsigned i = 0; i < node_count; i++) {
        const uint64_t age_ms = node_backups_known(&cluster_node(cluster, i)->requests).continuous_ms;
        ck_assert_uint_ge(age_ms, 30000 + (cluster_wall_ns(cluster) - stopped_ns) / CLUSTER_MS);
    }

    power_cut_everywhere();
    cluster_run(cluster, 3 * SECOND);
    write_beyond_snapshots();
    expect_no_gap();
}

TEST(reports_that_have_waited_for_a_suspended_member_do_not_make_the_backup_younger)
{
    begin_and_stop_following();
    cluster_pause(cluster, other, true);
    cluster_run(cluster, SECOND);
    sleep_through(HOUR);

    for (unsigned i = 0; i < node_count; i++)
        ck_assert_uint_ge(node_backups_known(&cluster_node(cluster, i)->requests).continuous_ms, HOUR / CLUSTER_MS);
}

TEST_LOOP(a_member_that_cannot_tell_the_age_of_the_backup_keeps_the_log, 0, 2)
{
    begin_with((struct cluster_options){.nodes = 1});
    ck_assert(!keeps_log_for_backup(0));
    for (int i = 0; i < 2; i++) expect_ok(follow_round());
    cluster_kill(cluster, 0);

    uint64_t bytes = 0;
    uint8_t *file = cluster_file(cluster, 0, BACKUP_TIME_FILE_NAME, &bytes);
    ck_assert_ptr_nonnull(file);
    if (_i == 0) memset(file, 0xff, bytes);
    if (_i == 1) cluster_wall_clock(cluster, 0, -(int64_t)HOUR);

    start_node(0);
    cluster_run(cluster, 3 * SECOND);
    ck_assert(keeps_log_for_backup(0));
    ck_assert_uint_eq(node_backups_known(&cluster_node(cluster, 0)->requests).continuous_ms, 0);
}

TEST(a_member_records_the_backup_once_its_disk_has_space)
{
    begin();
    const unsigned full = (asked[0] + 1) % node_count;
    uint64_t bytes = 0;
    cluster_files_full(cluster, full, true);
    for (int i = 0; i < 2; i++) expect_ok(follow_round());
    cluster_run(cluster, 3 * SECOND);
    ck_assert_ptr_null(cluster_file(cluster, full, BACKUP_TIME_FILE_NAME, &bytes));

    cluster_files_full(cluster, full, false);
    run_until(cluster_file(cluster, full, BACKUP_TIME_FILE_NAME, &bytes) != NULL, 10 * SECOND);
}
