/* SPDX-License-Identifier: Apache-2.0 */
/* test_events.c - events for watchers (W1 to W3) on whole simulated nodes. Each node has a watcher of the events from position 1. */
#include "tests/unit/server/node/machines.h"

static struct watcher {
    struct history_cursor cursor;
    int error;
    bool is_current;
    size_t count;
    char seen[4096]; /* for each command, the digit of the version that applied it, and a dot for its second event */
} watchers[3];

static void watcher_read(unsigned i)
{
    struct watcher *w = &watchers[i];
    const struct node_watch_view view = node_watch_view(cluster_node(cluster, i));
    struct history_item item;
    int64_t budget = INT64_MAX;
    while ((w->error = history_next(topics_history(view.topics), &w->cursor, view.last, &budget, &item)) == 1)
        w->seen[w->count++] = (char)(item.record.head.number == 0 ? '0' + item.content.bytes[0] : '.');
    w->is_current = view.is_current;
}

static void watch_for(uint64_t ns)
{
    for (uint64_t step_ns = CLUSTER_MS, passed_ns = 0; passed_ns < ns; passed_ns += step_ns) {
        cluster_run(cluster, step_ns);
        for (unsigned i = 0; i < node_count; i++)
            if (cluster_runs(cluster, i)) watcher_read(i);
    }
}

static void begin_watching(struct cluster_options options)
{
    options.events_bytes = 64 << 20;
    begin_with(options);
    for (unsigned i = 0; i < node_count; i++) watchers[i] = (struct watcher){.cursor.position = 1};
    watch_for(50 * CLUSTER_MS);
}

#define expect_seen(text)                                                                                              \
    for (unsigned at = 0; at < node_count; at++) ck_assert_str_eq(watchers[at].seen, text)

/* The error with which node i has recorded the command. */
static int recorded_error(unsigned i, log_position position)
{
    const struct node_watch_view view = node_watch_view(cluster_node(cluster, i));
    struct history_cursor cursor = {.commands = true, .position = position};
    struct history_item item;
    ck_assert_int_eq(history_next(topics_history(view.topics), &cursor, view.last, &(int64_t){INT64_MAX}, &item), 1);
    ck_assert_uint_eq(item.record.head.position, position);
    ck_assert(item.record.error == 0 || item.record.code == 0); /* only the machine's codes are shown */
    return item.record.error;
}

/* Read node i's commands from position 1 on. Returns their number, or an error. */
static int commands_read(unsigned i)
{
    const struct node_watch_view view = node_watch_view(cluster_node(cluster, i));
    struct history_cursor cursor = {.commands = true, .position = 1};
    struct history_item item;
    int rc, count = 0;
    while ((rc = history_next(topics_history(view.topics), &cursor, view.last, &(int64_t){INT64_MAX}, &item)) == 1)
        count += item.name.count == 500;
    return rc < 0 ? rc : count;
}

TEST_FIXTURE(NULL, finish);

TEST(command_is_kept_only_in_the_log)
{
    /* The history holds about 190 whole commands, or 1,250 outcomes. The ring holds about 950 commands, and LMDB fewer. */
    begin_with((struct cluster_options){.nodes = 1, .events_bytes = 128 << 10});
    watchers[0] = (struct watcher){.cursor.position = 1};
    propose_many(cluster, 0, 500, 10);
    watch_for(SECOND / 5);
    ck_assert_int_eq(commands_read(0), 501);
    propose_many(cluster, 0, 600, 10);
    watch_for(SECOND / 5);
    ck_assert_int_eq(commands_read(0), LOCKSTEP_EGONE);
    const struct history *history = topics_history(node_watch_view(cluster_node(cluster, 0)).topics);
    ck_assert_uint_eq(history_oldest(history, false), 1);
    ck_assert_int_eq(recorded_error(0, history_oldest(history, true)), 0);
}

TEST_LOOP(command_that_has_left_the_ring_comes_from_lmdb_also_after_a_replay, 0, 2)
{
    begin_watching((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    propose_many(cluster, 0, 1100, 10);
    watch_for(SECOND / 5);
    if (_i == 1) restart_with(0, CLUSTER_V1, false);
    watch_for(SECOND);
    ck_assert_int_eq(commands_read(0), 1101);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(cluster_log_readers(cluster, 0), 0);
}

TEST(watcher_pays_for_each_entry_from_lmdb_but_the_first_even_if_it_wants_no_command)
{
    enum { ENTRY_COMMANDS_COUNT = 100 };
    begin_watching((struct cluster_options){.nodes = 1, .snapshot_after_bytes = KEEPS_LOG});
    for (int i = 0; i < 15; i++, watch_for(SECOND / 5))
        propose_many(cluster, 0, ENTRY_COMMANDS_COUNT, ENTRY_COMMANDS_COUNT);
    ck_assert_int_eq(commands_read(0), 1 + 15 * ENTRY_COMMANDS_COUNT);
    watch_for(SECOND / 5);
    const struct node_watch_view view = node_watch_view(cluster_node(cluster, 0));
    struct history_cursor cursor = {.commands = true, .exact = true, .position = 2};
    struct history_item item;
    int64_t budget = ENTRY_COMMANDS_COUNT * 650; /* less than an entry and the looks at the records of another */
    ck_assert_int_eq(history_next(topics_history(view.topics), &cursor, view.last, &budget, &item), 0);
    ck_assert_uint_eq(cursor.position, 2 + ENTRY_COMMANDS_COUNT);
}

TEST_LOOP(history_is_small_until_any_member_has_had_a_watcher, 0, 2)
{
    enum { EVENT_BYTES = 64 << 10, COMMANDS = 2 * TOPICS_UNWATCHED_BYTES / EVENT_BYTES };
    begin_with((struct cluster_options){.events_bytes = 16 << 20, .event_padding_bytes = EVENT_BYTES});
    if (_i == 1) (void)node_watch_view(cluster_node(cluster, follower));
    restart_with(other, CLUSTER_V1, false);
    propose_many(cluster, leader, COMMANDS, 10);
    cluster_run(cluster, SECOND);
    const struct history *history = topics_history(node_watch_view(cluster_node(cluster, other)).topics);
    cluster_run(cluster, SECOND);
    ck_assert_uint_eq(history_oldest(history, false), _i == 1 ? 1 : 3 + COMMANDS / 2);
}

TEST(repeated_command_has_no_events) /* W1 */
{
    begin_watching((struct cluster_options){.nodes = 3});
    cluster_propose_again(cluster, cluster_propose_to(cluster, leader, 0, session_open(), 1), leader, false);
    watch_for(SECOND);
    expect_seen("1.1.");
    ck_assert_int_eq(recorded_error(follower, 3), 0);
    ck_assert_int_eq(recorded_error(follower, 4), LOCKSTEP_EREPLIED);
}

TEST(follower_shows_an_event_without_waiting_for_a_heartbeat)
{
    begin_watching((struct cluster_options){.nodes = 3});
    const uint64_t heartbeat_ns = node_options_of(cluster_node(cluster, leader))->heartbeat_ns;
    for (int i = 0; i < 8; i++) {
        const size_t before = watchers[leader].count;
        cluster_propose_to(cluster, leader, 0, 0, 0);
        while (watchers[leader].count == before) watch_for(CLUSTER_MS);
        watch_for(heartbeat_ns / 4);
        ck_assert_uint_eq(watchers[follower].count, before + 2);
    }
}

TEST(refusal_by_a_key_is_not_shown_as_the_machines) /* E11 */
{
    const struct key_id key = key_id_of("", "7f3a", 4);
    begin_watching((struct cluster_options){.nodes = 3});
    for (int i = 0; i < 2; i++) cluster_propose_to(cluster, leader, 0, key.session, key.seq); /* with different bytes */
    watch_for(SECOND);
    ck_assert_int_eq(recorded_error(follower, 2), 0);
    ck_assert_int_eq(recorded_error(follower, 3), LOCKSTEP_EINVAL);
}

TEST(event_of_a_command_that_hangs_is_not_seen) /* W2 */
{
    begin_watching((struct cluster_options){.nodes = 3});
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .how = CLUSTER_LOOPS});
    propose_to(0);
    propose_to(CLUSTER_FAULTY);
    watch_for(3 * SECOND);
    expect_seen("1.1.");
    ck_assert(!watchers[leader].is_current);
}

TEST(skipped_command_has_no_events) /* W2 */
{
    begin_watching((struct cluster_options){.nodes = 3});
    fault_everywhere(apply_crashes);
    propose_to(0);
    propose_to(CLUSTER_FAULTY);
    propose_to(0);
    watch_for(2 * SECOND);
    expect_seen("1.1.1.");
    ck_assert_int_eq(recorded_error(follower, 3), LOCKSTEP_ESKIPPED);
}

/* Many entries lie between the command and its machine change, so the returning member applies the command (X6). */
TEST_LOOP(member_that_missed_a_skip_shows_no_event_of_that_command, 0, 2) /* W3 */
{
    begin_watching((struct cluster_options){.snapshot_after_bytes = KEEPS_LOG});
    isolate(other, true);
    if (_i == 0) sim_net_disconnect(cluster_net(cluster), leader, other);
    watch_for(_i == 0 ? SECOND / 5 : 3 * SECOND); /* either the connection is new, or the read index is old */
    const struct cluster_fault hangs = {.call = CALL_APPLY, .how = CLUSTER_LOOPS};
    cluster_machine_fault(cluster, leader, hangs);
    cluster_machine_fault(cluster, follower, hangs);
    cluster_revoke(cluster, 2);
    propose_to(CLUSTER_FAULTY);
    propose_many(cluster, leader, 900, 5);
    for (unsigned i = 0; i < 3; i++) {
        if (i == other) continue;
        cluster_machine_fault(cluster, i, apply_crashes);
        cluster_machine_kill(cluster, i);
    }
    watch_for(SECOND / 5);
    expect_done(skip(2, true));
    cluster_disk_delay(cluster, other, 5 * CLUSTER_MS);
    isolate(other, false);
    watch_for(3 * SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(watchers[i].count, 2 * 901);
}

TEST(history_outlives_the_process_of_the_machine)
{
    begin_watching((struct cluster_options){.nodes = 3});
    fill_log();
    ck_assert_uint_gt(status_of(cluster, follower).storage.snapshot, 0);
    watch_for(SECOND);
    watchers[follower] = (struct watcher){.cursor.position = 1};
    for (unsigned i = 0; i < 3; i++) cluster_machine_kill(cluster, i);
    propose_to(0);
    cluster_run(cluster, SECOND);
    watch_for(SECOND);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(watchers[i].count, 2 * 1502);
}

TEST(upgrade_leaves_no_gap)
{
    begin_watching((struct cluster_options){.nodes = 3});
    propose_to(0);
    expect_done(upgrade(CLUSTER_V2));
    propose_to(0);
    watch_for(SECOND);
    expect_seen("1.1.2.");
}

TEST(version_that_takes_over_within_an_entry_leaves_no_gap)
{
    begin_watching((struct cluster_options){.stops_on_fault = true});
    fault_everywhere((struct cluster_fault){.call = CALL_APPLY, .version = CLUSTER_V1});
    for (unsigned k = 0; k < 3; k++) cluster_propose_to(cluster, leader, k == 1 ? CLUSTER_FAULTY : 0, 0, 0);
    watch_for(SECOND);
    expect_done(upgrade(CLUSTER_V2));
    watch_for(SECOND);
    expect_seen("1.1.2.2.");
}

TEST(installed_snapshot_is_a_gap_that_another_member_fills) /* W1 */
{
    begin_watching((struct cluster_options){.nodes = 3});
    isolate(other, true);
    fill_log();
    watch_for(2 * SECOND);
    ck_assert(watchers[follower].is_current && !watchers[other].is_current);
    propose_many(cluster, leader_of(cluster), 400, 10);
    isolate(other, false);
    watch_for(3 * SECOND);
    ck_assert_int_eq(watchers[other].error, LOCKSTEP_EGONE);
    ck_assert_str_eq(watchers[other].seen, "1.");

    watchers[follower] = (struct watcher){.cursor.position = watchers[other].cursor.position};
    watcher_read(follower);
    ck_assert_uint_eq(watchers[follower].count, 2 * 1900);
}

TEST(replica_that_differed_forgets_its_events)
{
    begin_watching((struct cluster_options){.nodes = 3});
    cluster_machine_skew(cluster, other, 1);
    propose_to(0);
    run_until(status_of(cluster, other).counters.state_transfers == 1, MINUTE);
    watchers[other] = (struct watcher){.cursor.position = 2};
    watch_for(SECOND);
    ck_assert_int_eq(watchers[other].error, LOCKSTEP_EGONE);
}

TEST(entry_with_more_events_than_the_mailbox_holds_loses_none)
{
    begin_watching((struct cluster_options){.nodes = 1, .event_padding_bytes = 128 << 10});
    propose_many(cluster, 0, 200, 200);
    watch_for(SECOND);
    ck_assert_uint_eq(watchers[0].count, 2 * 201);
}
