/* SPDX-License-Identifier: Apache-2.0 */
/* test_catch_up.c - a follower catches up over a long or thin link, from a snapshot or from the log. Times are
 * simulated. */
#include <sys/param.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

enum { KB = 1000, ELECTION_TIMEOUT_MS = 300 };

static const struct link {
    uint64_t round_trip_ms, bytes_per_second, flush_ms;
    uint32_t bytes; /* of the snapshot. The log has twice as many, so that it begins before the ring. */
} links[] = {
    {100, 700 * KB, 0, 900 * KB},
    {2, 50 * KB, 0, 500 * KB},
    {600, 100 * KB, 0, 900 * KB},
    {20, 300 * KB, 200, 900 * KB},
};
enum { LINKS = sizeof links / sizeof links[0] };

static struct cluster *cluster;
static unsigned leader, far;

static struct traffic {
    uint64_t bytes; /* of entries and snapshots, to the far node */
    uint64_t first_ns;
    uint64_t ack_ns, silence_ns; /* the far node's last ack, and its longest pause between two */
} traffic;

static void on_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    (void)context;
    uint64_t now_ns = cluster_wall_ns(cluster);
    uint64_t bytes =
        send->ring_bytes + send->entries_bytes + (send->type == MESSAGE_FETCH_REPLY ? send->more_bytes : 0);
    if (to == far && traffic.bytes == 0) traffic.first_ns = now_ns;
    if (to == far) traffic.bytes += bytes;

    if (from != far || send->type != MESSAGE_RAFT || send->raft->type != RAFT_APPEND_ENTRIES_RESPONSE) return;
    if (traffic.ack_ns != 0) traffic.silence_ns = MAX(traffic.silence_ns, now_ns - traffic.ack_ns);
    traffic.ack_ns = now_ns;
}

/* Start three nodes, and let one of them miss these commands. */
static void fall_behind(struct cluster_options options, unsigned commands)
{
    options.nodes = 3;
    options.seed = unit_seed(0xca7c);
    options.chunk_bytes = SNAPSHOT_CHUNK_BYTES;
    cluster = cluster_open(&options);
    for (unsigned i = 0; i < 3; i++) ck_assert(cluster_start(cluster, i));

    leader = leader_of(cluster);
    far = (leader + 1) % 3;
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
    cluster_kill(cluster, far);
    propose_many(cluster, leader, commands, 1);
    cluster_run(cluster, 2 * SECOND);
}

static void fall_behind_snapshot(uint32_t bytes)
{
    /* With this ring, the buffer of fetch.c wraps around. */
    const struct cluster_options options = {
        .ring_bytes = 512 << 10, .snapshot_after_bytes = 20 * KB, .payload_bytes = KB, .snapshot_padding_bytes = bytes};
    fall_behind(options, 22);
    ck_assert_uint_gt(status_of(cluster, leader).storage.snapshot_bytes, bytes);
}

static void return_over(const struct link *link)
{
    const struct sim_net_shape shape = {link->round_trip_ms * CLUSTER_MS / 2, link->bytes_per_second};
    for (unsigned i = 0; i < 3; i++) {
        sim_net_shape(cluster_net(cluster), i, far, shape);
        sim_net_shape(cluster_net(cluster), far, i, shape);
    }

    traffic = (struct traffic){0};
    sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){.sent = on_sent});
    ck_assert(cluster_start(cluster, far));
    cluster_flush_time(cluster, far, link->flush_ms * CLUSTER_MS);
}

static void expect_caught_up(uint64_t installs)
{
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    ck_assert_uint_eq(status_of(cluster, far).storage.installs, installs);
    cluster_check(cluster);
    cluster_close(cluster);
}

static void expect_link_well_used(const struct link *link, uint64_t bytes)
{
    uint64_t took_ns = cluster_wall_ns(cluster) - traffic.first_ns;
    uint64_t percent = 100 * (bytes * SECOND / took_ns) / link->bytes_per_second;
    printf("%" PRIu64 " ms, %" PRIu64 " kB/s: %" PRIu64 " %% of the bandwidth\n", link->round_trip_ms,
           link->bytes_per_second / KB, percent);

    ck_assert_uint_ge(percent, 70);
    ck_assert_uint_le(traffic.bytes, bytes + bytes / 10);
    ck_assert_uint_lt(traffic.silence_ns, ELECTION_TIMEOUT_MS * CLUSTER_MS);
}

static bool has_whole_snapshot(void)
{
    struct storage_incoming held;
    return storage_incoming(cluster_node(cluster, far)->storage, &held) && held.complete;
}

TEST_LOOP(a_snapshot_fills_the_link_and_lets_heartbeats_pass, 0, LINKS)
{
    fall_behind_snapshot(links[_i].bytes);

    return_over(&links[_i]);
    for (unsigned ms = 0; ms < 60000 && !has_whole_snapshot(); ms++) cluster_run(cluster, CLUSTER_MS);

    expect_link_well_used(&links[_i], links[_i].bytes);
    expect_caught_up(1);
}

TEST(a_donor_with_slow_reads_still_fills_the_link)
{
    const struct link link = {2, 300 * KB, 0, 900 * KB};
    fall_behind_snapshot(link.bytes);
    cluster_thread_late(cluster, NODE_CONTROL, 80 * CLUSTER_MS);

    return_over(&link);
    for (unsigned ms = 0; ms < 60000 && !has_whole_snapshot(); ms++) cluster_run(cluster, CLUSTER_MS);

    expect_link_well_used(&link, link.bytes);
    expect_caught_up(1);
}

static void catch_up_from_log(const struct link *link, uint32_t entry_bytes)
{
    unsigned commands = 2 * link->bytes / entry_bytes;
    fall_behind((struct cluster_options){.ring_bytes = 1 << 20, .payload_bytes = entry_bytes}, commands);

    return_over(link);
    for (unsigned ms = 0; ms < 60000 && cluster_applied_count(cluster, far) < commands; ms++)
        cluster_run(cluster, CLUSTER_MS);
}

TEST_LOOP(the_log_fills_the_link_and_lets_heartbeats_pass, 0, LINKS)
{
    catch_up_from_log(&links[_i], 10 * KB);

    expect_link_well_used(&links[_i], 2 * links[_i].bytes);
    expect_caught_up(0);
}

TEST(entries_that_take_longer_than_an_election_timeout_are_sent_once)
{
    const struct link link = {2, 50 * KB, 0, 600 * KB};
    catch_up_from_log(&link, 60 * KB);

    expect_link_well_used(&link, 2 * link.bytes);
    expect_caught_up(0);
}

TEST(a_follower_that_catches_up_has_less_than_a_second_of_entries_queued)
{
    fall_behind((struct cluster_options){.ring_bytes = 1 << 20, .payload_bytes = 2 * KB}, 400);
    const struct link link = {2, 100 * KB, 0, 0};

    return_over(&link);
    cluster_run(cluster, 3 * SECOND);

    ck_assert_uint_lt(traffic.bytes, 4 * link.bytes_per_second);
    expect_caught_up(0);
}

TEST(a_transfer_continues_after_its_whole_window_was_lost)
{
    const struct link link = {100, 200 * KB, 0, 900 * KB};
    fall_behind_snapshot(link.bytes);
    return_over(&link);
    cluster_run(cluster, 3 * SECOND);

    sim_net_partition(cluster_net(cluster), leader, far, true);
    cluster_run(cluster, SECOND);
    sim_net_partition(cluster_net(cluster), leader, far, false);

    ck_assert(cluster_run_until_level(cluster, 6 * SECOND));
    ck_assert_uint_le(traffic.bytes, link.bytes + link.bytes / 4);
    expect_caught_up(1);
}

/* Write 50 kB/s, and let the leader take a snapshot each second. */
static void write_and_take_snapshots(unsigned seconds)
{
    for (unsigned k = 0; k < 50 * seconds; k++) {
        cluster_propose(cluster, leader, false);
        if (k % 50 == 0) ck_assert(node_snapshot_want(&cluster_node(cluster, leader)->apply));
        cluster_run(cluster, 20 * CLUSTER_MS);
    }
}

TEST(the_log_is_kept_for_a_follower_that_makes_progress_while_snapshots_continue)
{
    const struct link link = {100, 150 * KB, 0, 900 * KB};
    fall_behind_snapshot(link.bytes);

    return_over(&link);
    write_and_take_snapshots(16);

    ck_assert_uint_gt(status_of(cluster, leader).storage.snapshots, 15);
    ck_assert_uint_lt(status_of(cluster, leader).storage.log_bytes, 200 * KB);
    expect_caught_up(1);
}

/* _i: 0 = the reader stops; 1 = the log outgrows its budget; 2 = the disk is full */
TEST_LOOP(the_log_is_not_kept_without_limit, 0, 3)
{
    const struct link link = {2, 20 * KB, 0, 200 * KB};
    fall_behind_snapshot(link.bytes);
    raft_index pinned = status_of(cluster, leader).storage.snapshot;
    return_over(&link);
    cluster_run(cluster, SECOND);
    write_and_take_snapshots(3);
    ck_assert_uint_eq(status_of(cluster, leader).storage.base, pinned);

    if (_i == 0) {
        cluster_pause(cluster, far, true);
        cluster_run(cluster, 31 * SECOND);
    } else if (_i == 1) {
        uint64_t interval_bytes = status_of(cluster, leader).runner.snapshot_interval;
        propose_many(cluster, leader, (unsigned)(5 * interval_bytes / KB), 10);
    } else {
        cluster_log_full(cluster, leader, true);
        cluster_propose(cluster, leader, false);
        cluster_run(cluster, SECOND);
        cluster_log_full(cluster, leader, false);
    }
    cluster_run(cluster, 2 * SECOND);

    ck_assert_uint_gt(status_of(cluster, leader).storage.base, pinned);
    cluster_close(cluster);
}

TEST(a_run_of_corrupt_entries_is_repaired_in_few_round_trips) /* J7 */
{
    fall_behind((struct cluster_options){.payload_bytes = KB}, 200);
    ck_assert(cluster_start(cluster, far));
    cluster_run(cluster, 2 * SECOND);
    cluster_kill(cluster, far);
    for (raft_index index = 20; index < 180; index++) cluster_corrupt(cluster, far, index);

    return_over(&links[0]);
    cluster_run(cluster, 2 * SECOND);

    ck_assert(status_of(cluster, far).operational);
    expect_caught_up(0);
}
