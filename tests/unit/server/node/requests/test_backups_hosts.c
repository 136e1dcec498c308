/* SPDX-License-Identifier: Apache-2.0 */
/* test_backups_hosts.c - several hosts that copy their continuous backups into one bucket (BK2, BK10). */
#include "tests/unit/server/node/requests/backups.h"

TEST_FIXTURE(set_up, tear_down);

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
