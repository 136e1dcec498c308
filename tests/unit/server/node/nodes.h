/* SPDX-License-Identifier: Apache-2.0 */
/* nodes.h - set-up and helpers for tests of whole nodes (tests/support/cluster.h). */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_NODES_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_NODES_H

#include <inttypes.h>
#include <stdio.h>

#include "tests/support/cluster.h"
#include "tests/support/unit.h"

#define SECOND (1000 * CLUSTER_MS)

/* Start all nodes, and run through the time in which they listen before bootstrapping a cluster (I2). */
static inline struct cluster *nodes_start(const struct cluster_options *options)
{
    struct cluster *cluster = cluster_open(options);
    for (unsigned i = 0; i < options->nodes; i++) ck_assert_msg(cluster_start(cluster, i), "%s", cluster_why(cluster));
    cluster_run(cluster, 2 * SECOND);
    return cluster;
}

/* Wait until a leader accepts proposals, and return that node. */
static inline unsigned leader_of(struct cluster *cluster)
{
    int leader = cluster_run_until_writable(cluster, 20 * SECOND);
    ck_assert_int_ge(leader, 0);
    return (unsigned)leader;
}

static inline struct node_status status_of(struct cluster *cluster, unsigned i)
{
    static struct node_status status; /* large */
    node_status_read(cluster_node(cluster, i), &status);
    return status;
}

/* Flip one bit in the middle of a snapshot of node i. The node need not be running. */
static inline void corrupt_snapshot_of(struct cluster *cluster, unsigned i, raft_index index)
{
    char name[32];
    uint64_t bytes;
    snprintf(name, sizeof name, "snapshot-%" PRIu64, index);
    uint8_t *file = cluster_file(cluster, i, name, &bytes);
    ck_assert_ptr_nonnull(file);
    file[bytes / 2] ^= 0x10;
}

/* Corrupt the newest snapshot of node i. Returns the snapshot's index. */
static inline raft_index corrupt_snapshot(struct cluster *cluster, unsigned i)
{
    raft_index index = status_of(cluster, i).storage.snapshot;
    corrupt_snapshot_of(cluster, i, index);
    return index;
}

/* Propose `count` commands, `at_a_time` per millisecond. */
static inline void propose_many(struct cluster *cluster, unsigned node, unsigned count, unsigned at_a_time)
{
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, node, false);
        if (k % at_a_time == at_a_time - 1) cluster_run(cluster, CLUSTER_MS);
    }
}

#endif
