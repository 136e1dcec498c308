/* SPDX-License-Identifier: Apache-2.0 */
/* test_addresses.c - a cluster that has served with changed addresses continues after any restart, and its copies and
 * leftovers still wait (I6). */
#include <stdio.h>

#include "kit/sim/host/sim_host.h"
#include "tests/unit/server/node/membership/moves.h"

enum { NEW_PORT = 9, COPY_PORT = 8, NEW_CLIENT_PORT = 5 };

static void expect_serving(struct cluster *cluster)
{
    ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
    propose_some(cluster, 5);
    ck_assert(cluster_run_until_level(cluster, 10 * SECOND));
}

static void power_cut(struct cluster *cluster, unsigned count)
{
    for (unsigned i = 0; i < count; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < count; i++) ck_assert(cluster_start(cluster, i));
}

static bool has_record(struct cluster *cluster, unsigned i)
{
    uint64_t bytes = 0;
    return cluster_file(cluster, i, "addresses", &bytes) != NULL;
}

/* Node i restarts at a new peer port. The running nodes get the new file, and nobody runs `member move`. */
static void change_peer_port(struct cluster *cluster, unsigned i)
{
    cluster_crash(cluster, i);
    cluster_port(cluster, i, NEW_PORT, true);
    for (unsigned k = 0; k < 3; k++)
        if (k != i) cluster_reload(cluster, k);
    ck_assert(cluster_start(cluster, i));
}

static void change_client_port(struct cluster *cluster, unsigned i)
{
    cluster_crash(cluster, i);
    cluster_client_port(cluster, i, NEW_CLIENT_PORT);
    ck_assert(cluster_start(cluster, i));
}

/* Three nodes, each of which has changed its address in a rolling restart. */
static struct cluster *start_displaced(uint64_t seed, void (*change_port)(struct cluster *, unsigned))
{
    struct cluster *cluster = start(3, 3, seed);
    for (unsigned i = 0; i < 3; i++) {
        change_port(cluster, i);
        expect_serving(cluster);
    }
    return cluster;
}

static int move_to_port(struct cluster *cluster, unsigned i, unsigned port)
{
    struct node_change_request move = {.kind = NODE_CHANGE_MOVE, .timeout_ns = 5 * SECOND};
    snprintf(move.name, sizeof move.name, "n%u", i + 1);
    snprintf(move.peer, sizeof move.peer, "%u:%u", i, port);
    return cluster_change_wait(cluster, cluster_change(cluster, leader_of(cluster), &move), 10 * SECOND);
}

TEST_LOOP(any_two_nodes_serve_after_a_rolling_change_and_a_power_cut, 0, 2)
{
    struct cluster *cluster = start_displaced(70, _i == 0 ? change_client_port : change_peer_port);

    for (unsigned absent = 0; absent < 3; absent++) {
        power_cut(cluster, 3);
        cluster_crash(cluster, absent);
        ck_assert_int_ge(cluster_run_until_writable(cluster, 10 * SECOND), 0);
        ck_assert(cluster_start(cluster, absent));
    }

    expect_serving(cluster);
    cluster_close(cluster);
}

TEST(members_find_each_other_after_a_power_cut_although_no_file_has_the_others_addresses)
{
    struct cluster *cluster = start_displaced(71, change_peer_port);
    for (unsigned i = 0; i < 3; i++) cluster_port(cluster, i, NEW_PORT, false);

    power_cut(cluster, 3);

    expect_serving(cluster);
    cluster_close(cluster);
}

TEST(copy_of_a_displaced_cluster_waits_and_a_start_with_the_wrong_file_loses_nothing)
{
    struct cluster *cluster = start_displaced(72, change_peer_port);

    restart_all_at(cluster, 3, COPY_PORT);
    for (unsigned i = 0; i < 3; i++) expect_inert(cluster, i);

    restart_all_at(cluster, 3, NEW_PORT);
    expect_serving(cluster);
    cluster_close(cluster);
}

TEST(lone_node_restarts_after_the_log_got_another_client_address_for_it)
{
    struct cluster *cluster = start(1, 1, 73);
    const struct node_change_request move = {
        .kind = NODE_CHANGE_MOVE, .name = "n1", .client = "n1:5", .timeout_ns = 5 * SECOND};
    ck_assert_int_eq(cluster_change_wait(cluster, cluster_change(cluster, 0, &move), 10 * SECOND), 0);

    power_cut(cluster, 1);

    expect_serving(cluster);
    cluster_close(cluster);
}

TEST(confirmed_node_restarts_without_its_token_and_drops_the_record_after_its_move)
{
    struct cluster *cluster = start(1, 1, 74);
    ck_assert(!has_record(cluster, 0));
    restart_at(cluster, 0, NEW_PORT);
    restart_confirmed(cluster, 0);
    expect_serving(cluster);

    cluster_forget_confirmation(cluster, 0);
    power_cut(cluster, 1);
    expect_serving(cluster);

    ck_assert_int_eq(move_to_port(cluster, 0, NEW_PORT), 0);
    cluster_run(cluster, SECOND);
    ck_assert(!has_record(cluster, 0));
    cluster_close(cluster);
}

/* _i: 0 = the leftover has run at its logged addresses; 1 = it has a record of other ones */
TEST_LOOP(leftover_that_learns_of_its_move_waits_immediately_and_after_a_restart, 0, 2)
{
    struct cluster *cluster = start(3, 3, 75);
    const unsigned leftover = (leader_of(cluster) + 1) % 3;
    if (_i == 1) change_client_port(cluster, leftover);
    expect_serving(cluster);

    cluster_crash(cluster, leftover);
    ck_assert_int_eq(move_to_port(cluster, leftover, NEW_PORT), 0);
    ck_assert(cluster_start(cluster, leftover));

    /* The others still have the old address in their files, and so deliver the entry of the move. They take turns with
     * the leftover, because their next message would count as a new dial. */
    for (unsigned turn = 0; turn < 5000 && !node_may_be_copy(cluster_node(cluster, leftover)); turn++) {
        for (unsigned k = 0; k < 3; k++) cluster_pause(cluster, k, (k == leftover) == (turn % 2 == 0));
        cluster_run(cluster, CLUSTER_MS);
    }
    ck_assert(node_may_be_copy(cluster_node(cluster, leftover)));

    for (unsigned k = 0; k < 3; k++)
        if (k != leftover) cluster_crash(cluster, k);
    expect_inert(cluster, leftover);

    cluster_crash(cluster, leftover);
    ck_assert(cluster_start(cluster, leftover));
    expect_inert(cluster, leftover);
    cluster_close(cluster);
}

TEST(node_with_a_full_disk_serves_once_dialled_and_stores_its_record_later)
{
    struct cluster *cluster = start(3, 3, 76);
    const unsigned follower = (leader_of(cluster) + 1) % 3;
    change_client_port(cluster, follower);
    cluster_files_full(cluster, follower, true);

    cluster_run(cluster, 2 * SECOND);
    ck_assert(cluster_runs(cluster, follower) && !node_may_be_copy(cluster_node(cluster, follower)));
    ck_assert(!has_record(cluster, follower));

    cluster_files_full(cluster, follower, false);
    cluster_run(cluster, SECOND);
    ck_assert(has_record(cluster, follower));
    cluster_close(cluster);
}

TEST(node_with_a_corrupt_record_waits_to_be_dialled_and_replaces_the_record)
{
    struct cluster *cluster = start_displaced(77, change_client_port);
    for (unsigned i = 0; i < 3; i++) cluster_crash(cluster, i);
    uint64_t bytes = 0;
    uint8_t *record = cluster_file(cluster, 0, "addresses", &bytes);
    record[1000] ^= 1;
    record[bytes / 2 + 1000] ^= 1;

    ck_assert(cluster_start(cluster, 0));
    expect_inert(cluster, 0);

    for (unsigned i = 1; i < 3; i++) ck_assert(cluster_start(cluster, i));
    expect_serving(cluster);
    power_cut(cluster, 3);
    ck_assert(!node_may_be_copy(cluster_node(cluster, 0)));
    cluster_close(cluster);
}

/* _i: 0 = the members are at their logged addresses; 1 = they are displaced, and take no address from their logs */
TEST_LOOP(moved_member_that_answers_late_rejoins_and_is_not_advised_to_move_back, 0, 2)
{
    struct cluster *cluster = _i == 0 ? start(3, 3, 78) : start_displaced(78, change_client_port);
    const unsigned moved = (leader_of(cluster) + 1) % 3;
    cluster_run(cluster, SECOND);
    cluster_crash(cluster, moved);

    ck_assert_int_eq(move_to_port(cluster, moved, NEW_PORT), 0);
    cluster_run(cluster, 3 * SECOND);
    char advice[32];
    snprintf(advice, sizeof advice, "member move n%u", moved + 1);
    for (unsigned i = 0; i < 3; i++) ck_assert(i == moved || !warns(cluster, i, advice));

    restart_at(cluster, moved, NEW_PORT);
    expect_serving(cluster);
    cluster_close(cluster);
}

TEST(status_describes_the_file_as_it_is_now)
{
    struct cluster *cluster = start(4, 3, 79);
    ck_assert_int_eq(change(cluster, NODE_CHANGE_ADD, 3), 0);
    ck_assert(warns(cluster, 0, "member n4 is not in the configuration file"));

    cluster_list(cluster, 4);
    cluster_reload(cluster, 0);

    ck_assert_uint_eq(status_of(cluster, 0).warning_count, 0);
    cluster_close(cluster);
}

TEST(running_node_ignores_a_file_that_gives_it_other_addresses)
{
    struct cluster *cluster = start(3, 3, 80);
    for (unsigned i = 0; i < 3; i++) cluster_port(cluster, i, COPY_PORT, true);
    for (unsigned i = 0; i < 3; i++) cluster_reload(cluster, i);

    restart_at(cluster, 2, COPY_PORT);

    expect_inert(cluster, 2);
    cluster_close(cluster);
}
