/* SPDX-License-Identifier: Apache-2.0 */
/* test_priority.c - priorities are hints: they delay an election by at most one timeout and never prevent it. */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;

/* Starts `count` cores. Cores 1 and 2 have the priorities `first` and `second`; all other cores have 0. */
static void open_started(uint32_t count, uint8_t first, uint8_t second)
{
    c = cores_open(count, 0, 5);
    c->configuration.members[0].priority = first;
    if (count > 1) c->configuration.members[1].priority = second;
    cores_start_all(c);
}

static void set_up(raft_member id, bool up)
{
    for (uint32_t i = 0; i < c->count; i++) c->partitioned[i][id - 1] = c->partitioned[id - 1][i] = !up;
}

TEST(the_highest_priority_campaigns_before_all_others)
{
    for (uint64_t seed = 1; seed <= 50; seed++) {
        c = cores_open(5, 0, seed);
        raft_member preferred = seed % 5 + 1;
        c->configuration.members[preferred - 1].priority = 1;
        cores_start_all(c);
        for (raft_member id = 1; id <= 5; id++) {
            uint64_t wait = cores_core(c, id)->deadline_ns - c->now_ns;
            ck_assert_uint_ge(wait, id == preferred ? 300 * MS : 600 * MS);
            ck_assert_uint_lt(wait, id == preferred ? 600 * MS : 900 * MS);
        }
        cores_pass(c, 1000 * MS, true);
        ck_assert_uint_eq(cores_leader(c), preferred);
        cores_close(c);
    }
}

TEST(a_dead_preferred_member_costs_one_timeout_at_most)
{
    open_started(5, 9, 3);
    cores_crash(c, 1, 0);
    cores_crash(c, 2, 0);
    cores_pass(c, 1000 * MS, true); /* three election timeouts, and some time for the vote */
    ck_assert_uint_ge(cores_leader(c), 3);
    cores_close(c);
}

TEST(a_learner_of_high_priority_delays_nobody)
{
    c = cores_open(3, 1, 5);
    c->configuration.members[2].priority = 9;
    cores_start_all(c);
    ck_assert_uint_lt(cores_core(c, 1)->deadline_ns, c->now_ns + 600 * MS);
    cores_elect(c, 1);
    cores_pass(c, 10000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    cores_close(c);
}

TEST(the_preferred_successor_is_never_spared)
{
    open_started(3, 9, 5);
    cores_elect(c, 1);
    cores_pass(c, 61 * MS, true);
    const struct raft *leader = cores_core(c, 1)->raft;
    ck_assert(!raft_has_quorum_without(leader, 2, (raft_member[]){3}, 1));
    ck_assert(raft_has_quorum_without(leader, 3, (raft_member[]){2}, 1));
    ck_assert_int_eq(cores_transfer(cores_core(c, 1), 3), 0);
    ck_assert(!raft_has_quorum_without(leader, 3, (raft_member[]){2}, 1));
    cores_close(c);
}

TEST(followers_of_a_dead_leader_ask_by_priority)
{
    open_started(5, 0, 0);
    struct raft_configuration target = c->configuration;
    cores_elect(c, 1);
    cores_pass(c, 61 * MS, true);
    target.members[3].priority = 2;
    ck_assert_int_eq(cores_change(cores_core(c, 1), &target, false), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_crash(c, 1, 0);
    for (raft_member id = 2; id <= 5; id++) {
        struct raft_event event = {.type = RAFT_EVENT_HANGUP, .as.hangup = {.from = 1}};
        cores_step(cores_core(c, id), &event, false);
    }
    for (raft_member id = 2; id <= 5; id++)
        if (id != 4) ck_assert_uint_gt(cores_core(c, id)->deadline_ns, cores_core(c, 4)->deadline_ns);
    cores_pass(c, 10 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 4);
    cores_close(c);
}

TEST(a_leader_chooses_no_member_that_it_is_told_to_avoid)
{
    const raft_member avoided[RAFT_MEMBERS_MAX] = {2};
    open_started(3, 0, 5);
    cores_elect(c, 1);
    cores_step(cores_core(c, 1), &(struct raft_event){.type = RAFT_EVENT_AVOID, .as.avoid.members = avoided}, false);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    ck_assert_int_eq(cores_transfer(cores_core(c, 1), 0), 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 3);
    cores_close(c);
}

TEST(a_leader_hands_over_to_a_voter_of_higher_priority_after_a_while)
{
    open_started(3, 0, 5);
    cores_elect(c, 1);
    cores_pass(c, 2900 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1); /* no transfer before ten election timeouts */
    cores_pass(c, 300 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    raft_term term = cores_status(c, 2).term;
    cores_pass(c, 20000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    ck_assert_uint_eq(cores_status(c, 2).term, term);
    cores_close(c);
}

TEST(a_preferred_member_that_comes_and_goes_is_not_handed_to)
{
    open_started(3, 0, 5);
    cores_elect(c, 1);
    for (uint32_t i = 0; i < 10; i++) {
        set_up(2, i % 2 == 1);
        cores_pass(c, i % 2 == 1 ? 2000 * MS : 400 * MS, true);
        ck_assert_uint_eq(cores_leader(c), 1);
    }
    set_up(2, true);
    cores_pass(c, 4000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    cores_close(c);
}

TEST(a_preferred_member_that_lags_is_not_handed_to)
{
    open_started(3, 0, 5);
    cores_elect(c, 1);
    cores_core(c, 2)->space_bytes = 0;
    for (uint32_t i = 0; i < 100; i++) {
        ck_assert_int_eq(cores_propose(cores_core(c, 1), 64, false), 0); /* no transfer blocks proposals */
        cores_pass(c, 100 * MS, true);
    }
    ck_assert_uint_eq(cores_leader(c), 1);
    cores_core(c, 2)->space_bytes = UINT64_MAX;
    cores_pass(c, 4000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    cores_close(c);
}

TEST(hand_overs_that_fail_are_tried_ever_more_rarely)
{
    open_started(3, 0, 5);
    cores_elect(c, 1);
    struct cores_core *lead = cores_core(c, 1);
    uint32_t tries = 0;
    bool before = false;
    for (uint64_t ms = 0; ms < 100000; ms += 20) {
        cores_pass(c, 20 * MS, false);
        for (uint32_t i = 0; i < c->message_count;) /* only TimeoutNow messages are lost */
            if (c->messages[i]->message.type == RAFT_TIMEOUT_NOW)
                cores_drop(c, i);
            else
                i++;
        cores_settle(c);
        bool transferring = cores_status(c, 1).transferring;
        tries += transferring && !before;
        before = transferring;
    }
    ck_assert(raft_is_leader(lead->raft));
    ck_assert_uint_ge(tries, 3);
    ck_assert_uint_le(tries, 6); /* at 3, 6, 12, 24, 48, 96 s */
    cores_close(c);
}

TEST(nobody_hands_over_while_a_change_of_members_runs)
{
    c = cores_open(4, 1, 5);
    c->configuration.members[1].priority = 5;
    cores_start_all(c);
    cores_elect(c, 1);
    cores_pass(c, 200 * MS, true);
    c->leave_at_once = false;
    ck_assert_int_eq(cores_change_role(cores_core(c, 1), 4, RAFT_VOTER), RAFT_CHANGE_MAY);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    cores_leave_joint(cores_core(c, 1));
    cores_pass(c, 500 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    cores_close(c);
}

TEST(among_equals_the_one_of_higher_priority_is_the_target_of_a_transfer)
{
    c = cores_open(4, 0, 5);
    c->configuration.members[2].priority = 5;
    cores_start_all(c);
    cores_elect(c, 1);
    cores_pass(c, 61 * MS, true);
    ck_assert_int_eq(cores_transfer(cores_core(c, 1), 0), 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 3);
    cores_close(c);
}
