/* SPDX-License-Identifier: Apache-2.0 */
/* members.h - set-up and helpers for tests of membership changes. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_MEMBERS_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_MEMBERS_H

#include <stdio.h>
#include <string.h>

#include "tests/unit/server/node/nodes.h"

/* The first `listed` nodes bootstrap a cluster and elect a leader. The other nodes wait to be added. */
static inline struct cluster *start_compacting(unsigned nodes, unsigned listed, uint64_t seed,
                                               uint64_t snapshot_after_bytes)
{
    struct cluster_options options = {.nodes = nodes,
                                      .listed = listed,
                                      .seed = unit_seed(seed),
                                      .payload_bytes = 100,
                                      .snapshot_after_bytes = snapshot_after_bytes};
    struct cluster *cluster = nodes_start(&options);
    ck_assert_int_ge(cluster_run_until_writable(cluster, 5 * SECOND), 0);
    return cluster;
}

static inline struct cluster *start(unsigned nodes, unsigned listed, uint64_t seed)
{
    return start_compacting(nodes, listed, seed, 0); /* the whole log is kept */
}

static inline void propose_some(struct cluster *cluster, unsigned count)
{
    for (unsigned k = 0; k < count; k++) {
        cluster_propose(cluster, leader_of(cluster), false);
        cluster_run(cluster, CLUSTER_MS);
    }
}

/* Ask the current leader for a change, and retry as a client would. */
static inline int change(struct cluster *cluster, enum node_change_kind kind, unsigned member)
{
    int rc = LOCKSTEP_EUNAVAILABLE;
    for (unsigned attempt = 0; attempt < 50; attempt++) {
        rc = cluster_change_kind(cluster, leader_of(cluster), kind, member, 20 * SECOND);
        rc = cluster_change_wait(cluster, rc, 30 * SECOND);
        if (rc != LOCKSTEP_EUNAVAILABLE && rc != LOCKSTEP_ENOTLEADER && rc != LOCKSTEP_EUNKNOWN &&
            rc != LOCKSTEP_EUNREACHABLE)
            break;
        cluster_run(cluster, 50 * CLUSTER_MS);
    }
    return kind == NODE_CHANGE_REMOVE && rc == LOCKSTEP_ENOTFOUND ? 0 : rc; /* an earlier attempt succeeded */
}

/* Returns the role of node i in the leader's configuration; 0 = not a member. */
static inline uint8_t role_of(struct cluster *cluster, unsigned i)
{
    unsigned leader = leader_of(cluster);
    const struct node_options *options = node_options_of(cluster_node(cluster, leader));
    struct node_status status = status_of(cluster, leader);
    char name[16];
    snprintf(name, sizeof name, "n%u", i + 1);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (strcmp(options->members[peer].name, name) == 0 && status.members[peer].role != 0)
            return status.members[peer].role;
    return 0;
}

static inline const char *why_of(struct cluster *cluster, int number)
{
    return cluster_change_result(cluster, number)->result.why;
}

/* --- a stranger on the network --- */

static inline void stranger_wake(void *context)
{
    (void)context;
}

static inline struct ring *stranger_ring(void *context)
{
    (void)context;
    return NULL;
}

static inline int stranger_check(void *context, unsigned *peer, const struct transport_handshake *handshake,
                                 char reason[TRANSPORT_REASON_BYTES_MAX])
{
    (void)context;
    (void)handshake;
    (void)reason;
    if (*peer == RAFT_MEMBERS_MAX) *peer = 0;
    return 0;
}

static inline struct transport *stranger_attach(struct cluster *cluster, unsigned end,
                                                const struct transport_handshake *handshake)
{
    static const struct transport_owner owner = {
        .wake = stranger_wake, .ring = stranger_ring, .handshake_check = stranger_check};
    return sim_net_attach(cluster_net(cluster), end, &owner, handshake);
}

static inline int greet(struct cluster *cluster, unsigned i, const struct transport_handshake *handshake, char *reason)
{
    unsigned peer = RAFT_MEMBERS_MAX;
    struct transport_owner owner = node_transport_owner(cluster_node(cluster, i));
    return owner.handshake_check(owner.context, &peer, handshake, reason);
}

#endif
