/* SPDX-License-Identifier: Apache-2.0 */
/* test_limits.c - R10: nodes with rings of different sizes take no entry that one of them cannot hold. On whole nodes,
 * over a simulated network, disk and clock, from a seed. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/node/layers.h"
#include "tests/unit/server/node/nodes.h"

/* A large command is a quarter of a small ring, so with its header it exceeds that ring's limit.
 * A small command opens a session. */
enum { SMALL_RING = 256 << 10, LARGE_RING = 1 << 20, LARGE_BYTES = 64 << 10 };
enum size { SMALL, LARGE };

static uint64_t rings[CLUSTER_NODES_MAX]; /* each node's ring size at its next start */

/* `large`: bit i is set where node i has a large ring. */
static struct cluster *start(unsigned nodes, unsigned listed, unsigned large, uint64_t seed)
{
    struct cluster_options options = {
        .nodes = nodes, .listed = listed, .seed = unit_seed(seed), .payload_bytes = LARGE_BYTES, .rings = rings};
    struct cluster *cluster = cluster_open(&options);
    for (unsigned i = 0; i < nodes; i++) {
        rings[i] = (large >> i & 1) != 0 ? LARGE_RING : SMALL_RING;
        ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    }
    cluster_run(cluster, 2 * SECOND);
    return cluster;
}

/* Propose a command of this size. Returns the proposal's error code. */
static int propose(struct cluster *cluster, enum size size)
{
    unsigned leader = leader_of(cluster);
    uint32_t number = size == LARGE ? cluster_propose(cluster, leader, false)
                                    : cluster_propose_kind(cluster, leader, COMMAND_SESSION_OPEN, 0);
    cluster_run(cluster, SECOND);
    const struct cluster_proposal *p = cluster_proposal(cluster, number);
    ck_assert_uint_ne(p->state, PROPOSAL_WAITING);
    return p->error;
}

/* Check that a command of this size is accepted and reaches every node. */
static void check_takes(struct cluster *cluster, enum size size)
{
    ck_assert_int_eq(propose(cluster, size), 0);
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
}

static void restart(struct cluster *cluster, unsigned i, uint64_t ring_bytes)
{
    cluster_kill(cluster, i);
    rings[i] = ring_bytes;
    ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    cluster_run(cluster, 2 * SECOND);
}

TEST(larger_commands_are_taken_after_the_last_restart_of_a_rolling_one)
{
    struct cluster *cluster = start(3, 3, 0, 1);
    for (unsigned i = 0; i < 3; i++) {
        ck_assert_int_eq(propose(cluster, LARGE), LOCKSTEP_ETOOBIG);
        check_takes(cluster, SMALL);
        restart(cluster, i, LARGE_RING);
    }
    check_takes(cluster, LARGE);
    for (unsigned i = 0; i < 3; i++) ck_assert_uint_eq(status_of(cluster, i).warning_count, 0);
    cluster_close(cluster);
}

TEST(cluster_is_bootstrapped_with_what_its_smallest_ring_holds)
{
    for (unsigned small = 0; small < 3; small++) {
        struct cluster *cluster = start(3, 3, 7 & ~(1u << small), 2);
        ck_assert_int_eq(propose(cluster, LARGE), LOCKSTEP_ETOOBIG);
        check_takes(cluster, SMALL);
        char words[64];
        snprintf(words, sizeof words, "n%u has 256KiB, this node 1MiB", small + 1);
        for (unsigned i = 0; i < 3; i++) { /* nodes with a large ring warn about the node with the small ring */
            struct node_status status = status_of(cluster, i);
            ck_assert_uint_eq(status.warning_count, i != small);
            if (i != small) ck_assert_msg(strstr(status.warnings[0], words) != NULL, "%s", status.warnings[0]);
        }
        cluster_kill(cluster, small);
        cluster_run(cluster, SECOND);
        ck_assert_int_eq(propose(cluster, LARGE), LOCKSTEP_ETOOBIG); /* the node may return with its small ring */
        struct node_status status = status_of(cluster, leader_of(cluster));
        ck_assert_msg(strstr(status.warnings[0], "is not connected") != NULL, "%s", status.warnings[0]);
        cluster_close(cluster);
    }
}

TEST(node_whose_ring_became_too_small_does_not_start_and_changes_nothing)
{
    for (int grown = 0; grown < 2; grown++) { /* the size is agreed at bootstrap, or later and only in the log */
        struct cluster *cluster = start(3, 3, grown ? 0 : 7, 3);
        for (unsigned i = 0; grown && i < 3; i++) restart(cluster, i, LARGE_RING);
        check_takes(cluster, LARGE);
        cluster_kill(cluster, 1);
        uint64_t bytes, bytes_after;
        uint8_t *boot = cluster_file(cluster, 1, "boot", &bytes), *before = malloc(bytes);
        memcpy(before, boot, bytes);
        rings[1] = SMALL_RING;
        ck_assert(!cluster_start(cluster, 1));
        ck_assert_msg(strstr(cluster_why(cluster), "at least 1MiB, and limits.ring is 256KiB; set it to 1MiB") != NULL,
                      "%s", cluster_why(cluster));
        boot = cluster_file(cluster, 1, "boot", &bytes_after);
        ck_assert_uint_eq(bytes_after, bytes);
        ck_assert_mem_eq(boot, before, bytes);
        free(before);
        rings[1] = LARGE_RING;
        ck_assert_msg(cluster_start(cluster, 1), "%s", cluster_why(cluster));
        check_takes(cluster, LARGE);
        cluster_close(cluster);
    }
}

TEST(node_with_too_small_a_ring_is_not_admitted)
{
    struct cluster *cluster = start(4, 3, 7, 4);
    raft_index index = status_of(cluster, leader_of(cluster)).configuration_index;
    int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, 3, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), LOCKSTEP_EINVAL);
    const char *why = cluster_change_result(cluster, number)->result.why;
    ck_assert_msg(strstr(why, "n4 has limits.ring = 256KiB") != NULL && strstr(why, "1MiB at least") != NULL, "%s",
                  why);
    ck_assert_uint_eq(status_of(cluster, leader_of(cluster)).configuration_index, index); /* nothing was appended */
    restart(cluster, 3, LARGE_RING);
    number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_ADD, 3, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
    check_takes(cluster, LARGE);
    cluster_close(cluster);
}

/* The leader relies on an outdated ring size, as if the member had just restarted with a smaller ring. */
TEST(member_that_cannot_hold_what_was_agreed_ends_with_words)
{
    struct cluster *cluster = start(3, 3, 0, 5);
    const unsigned small = 2;
    restart(cluster, 0, LARGE_RING);
    restart(cluster, 1, LARGE_RING);
    if (leader_of(cluster) == small) ck_assert_int_eq(cluster_transfer(cluster, small, "n1"), 0);
    ck_assert_uint_ne(leader_of(cluster), small);
    struct transport_handshake handshake;
    struct node *node = cluster_node(cluster, small);
    node_transport_handshake(node, &handshake);
    handshake.ring_bytes = LARGE_RING;
    node->transport->ops->handshake_set(node->transport, &handshake);
    cluster_run(cluster, SECOND);
    ck_assert(!cluster_runs(cluster, small));
    ck_assert_msg(strstr(cluster_why(cluster), "at least 1MiB, and limits.ring is 256KiB") != NULL, "%s",
                  cluster_why(cluster));
    rings[small] = LARGE_RING;
    ck_assert_msg(cluster_start(cluster, small), "%s", cluster_why(cluster));
    check_takes(cluster, LARGE);
    cluster_close(cluster);
}
