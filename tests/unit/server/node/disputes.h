/* SPDX-License-Identifier: Apache-2.0 */
/* disputes.h - helpers for tests in which all replicas differ, and an operator keeps one state. */
#ifndef LOCKSTEP_TESTS_UNIT_SERVER_NODE_DISPUTES_H
#define LOCKSTEP_TESTS_UNIT_SERVER_NODE_DISPUTES_H

#include "tests/unit/server/node/machines.h"

/* Give each replica a state of its own, as a replay does again. Returns the position of the command that does that. */
static inline log_position make_all_differ(void)
{
    const log_position position = cluster_applied_count(cluster, leader_of(cluster)) + 1;
    cluster_revoke(cluster, position);
    ck_assert_uint_eq(outcome_of(propose_to(CLUSTER_RANDOM)).position, position);
    return position;
}

/* `lockstep member snapshot`. */
static inline int snapshot_at(unsigned i, bool confirmed)
{
    static uint64_t ticket;
    const char name[] = {'n', (char)('1' + i), 0};
    return operate(i, (struct node_machine_request){
                          .action = NODE_MACHINE_SNAPSHOT, .ticket = ++ticket, .member = name, .confirmed = confirmed});
}

static inline void make_leader(unsigned i)
{
    const char name[] = {'n', (char)('1' + i), 0};
    if (leader_of(cluster) == i) return;

    ck_assert_int_eq(cluster_transfer(cluster, leader_of(cluster), name), 0);
    run_until(cluster_transfer_result(cluster) == 0, 5 * SECOND);
}

static inline void replace_member(unsigned i)
{
    cluster_kill(cluster, i);
    cluster_run(cluster, 3 * SECOND);
    cluster_wipe(cluster, i);
    start_node(i);

    const int number = cluster_change_kind(cluster, leader_of(cluster), NODE_CHANGE_REPLACE, i, 20 * SECOND);
    ck_assert_int_eq(cluster_change_wait(cluster, number, 20 * SECOND), 0);
}

/* The first steps of the advice for states_disagree. It remains to replace the other members. */
static inline void choose_state_of(unsigned kept)
{
    expect_done(upgrade(CLUSTER_V2));
    ck_assert(cluster_run_until_level(cluster, 5 * SECOND));
    expect_done(snapshot_at(kept, true));
    make_leader(kept);
}

static inline void keep_state_of(unsigned kept)
{
    choose_state_of(kept);
    for (unsigned i = 0; i < node_count; i++)
        if (i != kept) replace_member(i);
}

#endif
