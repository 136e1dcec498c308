/* SPDX-License-Identifier: Apache-2.0 */
/* moves.h - helpers for tests in which members change their addresses. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_MEMBERSHIP_MOVES_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_MEMBERSHIP_MOVES_H

#include <string.h>

#include "tests/unit/server/node/members.h"

/* Node i ends, and comes back with its directory at another port. */
static inline void restart_at(struct cluster *cluster, unsigned i, unsigned port)
{
    if (cluster_runs(cluster, i)) cluster_crash(cluster, i);
    cluster_port(cluster, i, port, false);
    ck_assert(cluster_start(cluster, i));
}

/* The first `count` nodes end, and come back at this port, which all files name. */
static inline void restart_all_at(struct cluster *cluster, unsigned count, unsigned port)
{
    for (unsigned i = 0; i < count; i++) cluster_crash(cluster, i);
    for (unsigned i = 0; i < count; i++) cluster_port(cluster, i, port, true);
    for (unsigned i = 0; i < count; i++) ck_assert(cluster_start(cluster, i));
}

static inline void restart_confirmed(struct cluster *cluster, unsigned i)
{
    cluster_confirm_move(cluster, i);
    cluster_kill(cluster, i);
    ck_assert(cluster_start(cluster, i));
}

static inline bool warns(struct cluster *cluster, unsigned i, const char *text)
{
    struct node_status status = status_of(cluster, i);
    for (uint32_t k = 0; k < status.warning_count; k++)
        if (strstr(status.warnings[k], text) != NULL) return true;
    return false;
}

static inline void count_sent(void *context, unsigned from, unsigned to, const struct transport_send *send)
{
    unsigned *counts = context;
    (void)to, (void)send;
    counts[from]++;
}

/* Check that node i sends nothing, serves nothing, and knows no address but its own. */
static inline void expect_inert(struct cluster *cluster, unsigned i)
{
    unsigned sent[CLUSTER_NODES_MAX] = {0};
    sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){.context = sent, .sent = count_sent});
    cluster_run(cluster, 3 * SECOND);
    const uint32_t proposal = cluster_propose(cluster, i, true);
    const uint32_t query = cluster_query(cluster, i, NODE_LOCAL, true);
    cluster_run(cluster, SECOND);
    sim_net_watch_set(cluster_net(cluster), &(struct sim_net_watch){0});

    ck_assert_uint_eq(sent[i], 0);
    ck_assert_int_eq(cluster_proposal(cluster, proposal)->state, PROPOSAL_NOT_APPENDED);
    ck_assert_int_eq(cluster_query_result(cluster, query)->error, LOCKSTEP_EUNAVAILABLE);
    ck_assert(warns(cluster, i, "it may be a copy"));

    const struct node_options *options = node_options_of(cluster_node(cluster, i));
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == options->self) continue;
        ck_assert_str_eq(options->members[peer].client, "");
        ck_assert_str_eq(options->members[peer].peer, "");
    }
}

static inline bool is_connected(struct cluster *cluster, unsigned i, unsigned other)
{
    const struct node_member_options *members = node_options_of(cluster_node(cluster, i))->members;
    const struct node_options *theirs = node_options_of(cluster_node(cluster, other));
    unsigned peer = 0;
    while (strcmp(members[peer].name, theirs->members[theirs->self].name) != 0) peer++;
    return status_of(cluster, i).members[peer].connected;
}

#endif
