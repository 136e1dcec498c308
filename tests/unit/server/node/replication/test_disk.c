/* SPDX-License-Identifier: Apache-2.0 */
/* test_disk.c - whole nodes on disks that are full or do not return (J8, T55, T57). */
#include <stdio.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

static struct cluster *start(unsigned nodes, uint64_t seed)
{
    return nodes_start(&(struct cluster_options){
        .nodes = nodes, .takes_ticks = true, .seed = unit_seed(seed), .ring_bytes = 1 << 20, .payload_bytes = 8000});
}

static const char *not_ready(struct cluster *cluster, unsigned i)
{
    static struct node_status status;
    node_status_read(cluster_node(cluster, i), &status);
    return status.not_ready == NULL ? "" : status.not_ready;
}

static bool leads(struct cluster *cluster, unsigned i)
{
    struct node_status status;
    node_status_read(cluster_node(cluster, i), &status);
    return status.raft.role == RAFT_LEADER;
}

/* Propose `count` commands at the leader. Returns how many were applied. */
static unsigned propose(struct cluster *cluster, unsigned count)
{
    unsigned leader = leader_of(cluster), applied = 0;
    uint32_t first = cluster_proposal_count(cluster);
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, leader, false);
        cluster_run(cluster, CLUSTER_MS);
    }
    cluster_run(cluster, 500 * CLUSTER_MS);
    for (uint32_t p = first; p < cluster_proposal_count(cluster); p++)
        applied += cluster_proposal(cluster, p)->state == PROPOSAL_APPLIED;
    return applied;
}

/* Let one more flush return. The flush after that takes `ns`. */
static void disk_stops(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster_disk_delay(cluster, i, ns);
    cluster_propose(cluster, i, false);
    cluster_run(cluster, 10 * CLUSTER_MS);
    cluster_disk_delay(cluster, i, 100000);
}

TEST(leader_whose_flush_does_not_return_gives_leadership_up_and_comes_back) /* J8 */
{
    struct cluster *cluster = start(3, 31);
    unsigned old = leader_of(cluster);
    ck_assert_uint_eq(propose(cluster, 20), 20);
    disk_stops(cluster, old, 60 * SECOND);
    uint32_t p = cluster_propose(cluster, old, false); /* the followers commit without the leader's disk */
    cluster_run(cluster, SECOND);
    ck_assert_int_eq(cluster_proposal(cluster, p)->state, PROPOSAL_APPLIED);
    ck_assert(leads(cluster, old)); /* not yet */
    ck_assert_str_eq(not_ready(cluster, old), "");
    cluster_run(cluster, 9 * SECOND);
    ck_assert(!leads(cluster, old));
    ck_assert_msg(strstr(not_ready(cluster, old), "journal") != NULL, "%s", not_ready(cluster, old));
    ck_assert_uint_ne(leader_of(cluster), old);
    ck_assert_uint_eq(propose(cluster, 20), 20);
    cluster_run(cluster, 70 * SECOND);
    ck_assert_str_eq(not_ready(cluster, old), "");
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    cluster_check(cluster);
    cluster_close(cluster);
}

TEST(leader_that_nobody_can_replace_stops_all_the_same) /* J8: no command could be committed */
{
    struct cluster *cluster = start(1, 32);
    ck_assert_uint_eq(propose(cluster, 5), 5);
    disk_stops(cluster, 0, 30 * SECOND);
    uint32_t p = cluster_propose(cluster, 0, false);
    cluster_run(cluster, 15 * SECOND);
    ck_assert(!leads(cluster, 0));
    ck_assert_int_eq(cluster_proposal(cluster, p)->state, PROPOSAL_UNKNOWN);
    cluster_run(cluster, 30 * SECOND);
    ck_assert_uint_eq(propose(cluster, 5), 5);
    ck_assert_uint_eq(cluster_applied_count(cluster, 0), 12);
    cluster_close(cluster);
}

TEST(a_command_during_a_handover_is_refused_as_such_and_counts_as_none_that_found_no_space)
{
    struct cluster *cluster = start(3, 36);
    unsigned leader = leader_of(cluster);
    struct node_status status;
    ck_assert_uint_eq(propose(cluster, 20), 20);
    cluster_log_full(cluster, leader, true); /* J8: the leader starts a transfer without a request */
    for (unsigned k = 0; k < 100000; k++) {
        if (k % 1000 == 0) cluster_propose(cluster, leader, false);
        cluster_run(cluster, CLUSTER_MS / 20);
        node_status_read(cluster_node(cluster, leader), &status);
        if (status.raft.transferring) break;
    }
    ck_assert(status.raft.transferring);
    ck_assert(node_hands_over(cluster_node(cluster, leader)));
    uint32_t p = cluster_propose(cluster, leader, false);
    ck_assert_int_eq(cluster_proposal(cluster, p)->error, LOCKSTEP_EUNAVAILABLE);
    node_status_read(cluster_node(cluster, leader), &status);
    ck_assert_uint_eq(status.counters.rejected_full, 0);
    cluster_close(cluster);
}

TEST(leader_with_a_full_disk_hands_over_to_who_has_space) /* J8, T55 */
{
    struct cluster *cluster = start(3, 33);
    unsigned old = leader_of(cluster), other = (old + 1) % 3;
    ck_assert_uint_eq(propose(cluster, 20), 20);
    cluster_log_full(cluster, old, true);
    cluster_log_full(cluster, other, true);
    for (int i = 0; i < 40 && leader_of(cluster) != 3 - old - other; i++) {
        propose(cluster, 1);
        cluster_run(cluster, SECOND);
    }
    ck_assert_uint_eq(leader_of(cluster), 3 - old - other);
    ck_assert_msg(strstr(not_ready(cluster, old), "full") != NULL, "%s", not_ready(cluster, old));
    cluster_log_full(cluster, other, false);
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_eq(propose(cluster, 1000), 1000); /* too much for the full node: two of three go on */
    ck_assert(cluster_runs(cluster, old));
    cluster_log_full(cluster, old, false);
    ck_assert(cluster_run_until_level(cluster, 20 * SECOND));
    cluster_run(cluster, 3 * SECOND);
    ck_assert_str_eq(not_ready(cluster, old), "");
    cluster_check(cluster);
    cluster_close(cluster);
}

TEST(full_disk_that_has_a_little_space_now_and_then_counts_as_full) /* J8: nothing flaps under load */
{
    struct cluster *cluster = start(1, 37);
    ck_assert_uint_eq(propose(cluster, 20), 20);
    cluster_log_full(cluster, 0, true);
    for (int i = 0; i < 100 && not_ready(cluster, 0)[0] == 0; i++) propose(cluster, 20);
    for (int i = 0; i < 2000; i++) {
        if (i % 100 == 0) cluster_log_full(cluster, 0, i % 200 == 0); /* a second of space, a second without any */
        cluster_propose(cluster, 0, false);
        cluster_run(cluster, 10 * CLUSTER_MS);
        ck_assert_msg(strstr(not_ready(cluster, 0), "full") != NULL, "after %d: %s", i, not_ready(cluster, 0));
    }
    cluster_log_full(cluster, 0, false);
    cluster_run(cluster, 5 * SECOND);
    ck_assert_str_eq(not_ready(cluster, 0), "");
    cluster_close(cluster);
}

TEST(snapshots_keep_commands_going_while_even_an_empty_log_takes_no_entry) /* J8: LMDB's free pages may be of no use */
{
    struct cluster *cluster = nodes_start(&(struct cluster_options){
        .nodes = 1, .seed = unit_seed(38), .payload_bytes = 8000, .snapshot_after_bytes = 1 << 20});
    ck_assert_uint_eq(propose(cluster, 200), 200);
    cluster_log_full(cluster, 0, true);
    for (int i = 0; i < 20; i++, cluster_run(cluster, SECOND)) ck_assert_uint_eq(propose(cluster, 20), 20);
    ck_assert_uint_eq(status_of(cluster, 0).storage.log_bytes, 0);
    cluster_check(cluster);
    cluster_close(cluster);
}

static bool loop_was_woken;

static void wake_note(void *context, enum node_thread thread)
{
    (void)context;
    loop_was_woken |= thread == NODE_LOOP;
}

/* A stream repeats its command after every iteration. If the refusal asked for an iteration, the loop would never
 * sleep. */
TEST(command_that_a_full_disk_refuses_lets_the_loop_sleep)
{
    static const uint8_t payload[8000];
    const struct node_command command = {.payload = payload, .payload_bytes = sizeof payload, .waits = true};
    struct cluster *cluster = start(1, 35);
    cluster_log_full(cluster, leader_of(cluster), true);
    for (int i = 0; i < 100 && propose(cluster, 20) > 0; i++) continue;
    struct node *node = cluster_node(cluster, 0);
    const struct node_env env = node->env;
    node->env.wake = wake_note;
    ck_assert_int_eq(node_propose(node, &command, false, 0), LOCKSTEP_EFULL);
    ck_assert(!loop_was_woken);
    node->env = env;
    cluster_close(cluster);
}

TEST_LOOP(command_that_a_busy_leader_or_follower_refuses_lets_the_loop_sleep, 0, 2)
{
    const struct node_command command = {.payload = (const uint8_t *)"12345678", .payload_bytes = 8, .waits = true};
    struct cluster *cluster = start(3, 35);
    ck_assert_uint_eq(propose(cluster, 1), 1);
    struct node *node = cluster_node(cluster, (leader_of(cluster) + (unsigned)_i) % 3);
    while (node_propose(node, &command, true, 0) == 0) continue;
    const struct node_env env = node->env;
    node->env.wake = wake_note;
    ck_assert_int_eq(node_propose(node, &command, true, 0), LOCKSTEP_EFULL);
    ck_assert(!loop_was_woken);
    node->env = env;
    cluster_close(cluster);
}

TEST(all_disks_full_refuse_commands_answer_queries_elect_and_go_on_with_space) /* J8, T55 */
{
    struct cluster *cluster = start(3, 34);
    ck_assert_uint_eq(propose(cluster, 20), 20);
    for (unsigned i = 0; i < 3; i++) cluster_log_full(cluster, i, true);
    unsigned applied = 0, refused = 0;
    for (int i = 0; i < 100 && refused < 5; i++) { /* the leader may change between rounds */
        unsigned more = propose(cluster, 20);
        refused = more == 0 ? refused + 1 : 0;
        applied += more;
    }
    ck_assert_uint_eq(refused, 5);
    ck_assert_int_eq(cluster_proposal(cluster, cluster_proposal_count(cluster) - 1)->error, LOCKSTEP_EFULL);
    unsigned leader = leader_of(cluster);
    uint32_t q = cluster_query(cluster, leader, NODE_LINEARIZABLE, false);
    cluster_run(cluster, SECOND);
    ck_assert(cluster_query_result(cluster, q)->done);
    ck_assert_int_eq(cluster_query_result(cluster, q)->error, 0);
    ck_assert_uint_eq(cluster_query_result(cluster, q)->applied_count, 20 + applied);
    cluster_crash(cluster, leader); /* the others can still elect */
    cluster_run(cluster, 10 * SECOND);
    ck_assert(leads(cluster, (leader + 1) % 3) || leads(cluster, (leader + 2) % 3));
    ck_assert_msg(cluster_start(cluster, leader), "%s", cluster_why(cluster)); /* and a start needs no space */
    for (unsigned i = 0; i < 3; i++) cluster_log_full(cluster, i, false);
    ck_assert(cluster_run_until_level(cluster, 60 * SECOND));
    cluster_run(cluster, 3 * SECOND);
    ck_assert_uint_eq(propose(cluster, 20), 20);
    for (unsigned i = 0; i < 3; i++) ck_assert_str_eq(not_ready(cluster, i), "");
    cluster_check(cluster);
    cluster_close(cluster);
}
