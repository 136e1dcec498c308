/* SPDX-License-Identifier: Apache-2.0 */
/* test_membership.c - tests changes of members. Core 1 leads unless said otherwise. Cores outside the bootstrap
 * configuration run and wait to be added. cores.c checks R6 and the durability of commits at every step. */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;
static struct cores_core *lead;

static void open_started(uint32_t members, uint32_t waiting)
{
    c = cores_open(members + waiting, 0, 11);
    if (waiting > 0) cores_leave_out(c, waiting);
    cores_start_all(c);
    lead = cores_core(c, 1);
}

static void open_led(uint32_t members, uint32_t waiting)
{
    open_started(members, waiting);
    cores_elect(c, 1);
    cores_pass(c, 61 * MS, true);
}

static uint8_t role(raft_member at, raft_member of)
{
    struct raft_configuration configuration;
    raft_configuration_read(cores_core(c, at)->raft, false, &configuration);
    for (uint32_t i = 0; i < configuration.count; i++)
        if (configuration.members[i].id == of) return configuration.members[i].role;
    return 0;
}

static bool is_committed(raft_member at)
{
    struct raft_status status = cores_status(c, at);
    return status.configuration_index <= status.commit;
}

/* Settles the cluster, then lets enough heartbeats pass for members to count as caught up. */
static void rest(void)
{
    cores_settle(c);
    cores_pass(c, 180 * MS, true);
}

static void add_learner(raft_member id)
{
    ck_assert_int_eq(cores_change_role(lead, id, RAFT_LEARNER), RAFT_CHANGE_MAY);
    rest();
    ck_assert_uint_eq(role(id, id), RAFT_LEARNER);
}

static void set_up(raft_member id, bool up)
{
    for (uint32_t i = 0; i < c->count; i++) c->partitioned[i][id - 1] = c->partitioned[id - 1][i] = !up;
}

/* Completes all pending persists of one core. */
static void flush(raft_member id)
{
    while (cores_core(c, id)->pending_count > 0) cores_disk_done(cores_core(c, id), false);
}

TEST(a_configuration_is_in_force_where_it_is_appended_and_not_when_committed) /* R6; T31: etcd 7625 */
{
    open_led(3, 1);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    ck_assert_uint_eq(role(1, 4), RAFT_LEARNER);
    ck_assert(!is_committed(1));
    ck_assert_ptr_nonnull(cores_sent(c, 1, 4, RAFT_APPEND_ENTRIES)); /* at once */
    cores_deliver_to(c, 2);
    ck_assert_uint_eq(role(2, 4), RAFT_LEARNER); /* the entry is not yet durable on core 2 */
    ck_assert_uint_eq(role(3, 4), 0);
    struct raft_configuration committed;
    raft_configuration_read(cores_core(c, 2)->raft, true, &committed);
    ck_assert_uint_eq(committed.count, 3);
    cores_settle(c);
    ck_assert(is_committed(1));
    raft_configuration_read(lead->raft, true, &committed);
    ck_assert_uint_eq(committed.count, 4);
    cores_close(c);
}

TEST(the_effects_say_that_the_configuration_changed_once)
{
    open_led(3, 1);
    ck_assert(!lead->effects->configuration_changed);
    cores_change_role(lead, 4, RAFT_LEARNER);
    ck_assert(lead->effects->configuration_changed);
    cores_take(lead);
    ck_assert(!lead->effects->configuration_changed);
    cores_close(c);
}

/* Core 1 is isolated and proposes to add learner 4. Then the other cores elect core 2. */
static void open_with_lost_change(void)
{
    open_led(3, 1);
    set_up(1, false);
    cores_drop_all(c);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    flush(1);
    cores_drop_all(c);
    c->now_ns += 700 * MS;
    cores_elect(c, 2);
}

TEST(a_truncation_brings_the_configuration_before_back) /* R6; T31, T32 */
{
    open_with_lost_change();
    ck_assert_uint_eq(role(1, 4), RAFT_LEARNER);
    set_up(1, true);
    cores_pass(c, 400 * MS, true);
    ck_assert_uint_eq(role(1, 4), 0);
    ck_assert_uint_eq(cores_status(c, 1).configuration_index, 0);
    cores_close(c);
}

TEST(a_truncation_goes_back_to_a_configuration_whose_entry_is_compacted) /* T32: canonical 250, 323 */
{
    open_led(3, 2);
    add_learner(5);
    raft_index before = cores_status(c, 1).configuration_index;
    cores_propose(lead, 64, false);
    cores_settle(c);
    set_up(1, false);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    flush(1);
    cores_drop_all(c);
    cores_compact(lead, lead->commit);
    ck_assert_uint_gt(lead->base, before);
    cores_crash(c, 1, 0); /* the configuration survives a restart */
    cores_start(c, 1);
    ck_assert_uint_eq(role(1, 4), RAFT_LEARNER);
    c->now_ns += 700 * MS;
    cores_elect(c, 2);
    set_up(1, true);
    cores_pass(c, 400 * MS, true);
    ck_assert_uint_eq(role(1, 4), 0);
    ck_assert_uint_eq(role(1, 5), RAFT_LEARNER);
    ck_assert_uint_eq(cores_status(c, 1).configuration_index, before);
    cores_close(c);
}

TEST(a_new_leader_counts_by_the_configuration_that_it_found_uncommitted) /* T31: NuRaft 67 */
{
    open_led(3, 2);
    add_learner(4);
    add_learner(5);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_VOTER), RAFT_CHANGE_MAY);
    cores_deliver_to(c, 2); /* core 2 holds the uncommitted change */
    flush(2);
    set_up(1, false);
    cores_drop_all(c);
    c->now_ns += 700 * MS;
    cores_time(cores_core(c, 2));
    ck_assert_ptr_nonnull(cores_sent(c, 2, 4, RAFT_PRE_VOTE)); /* core 2 already counts core 4 as a voter */
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 2);
    ck_assert(is_committed(2));
    ck_assert_uint_eq(role(2, 4), RAFT_VOTER); /* T36: the joint configuration has ended */
    cores_close(c);
}

TEST(no_change_before_an_entry_of_the_own_term_is_committed) /* T30: the bug of 2015 */
{
    open_started(4, 1);
    c->propose_at_once = false;
    c->now_ns += 600 * MS;
    cores_time(lead);
    cores_settle(c);
    ck_assert(raft_is_leader(lead->raft));
    ck_assert_int_eq(cores_change_role(lead, 5, RAFT_LEARNER), RAFT_CHANGE_NOT_YET);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEAVING), RAFT_CHANGE_NOT_YET);
    cores_propose(lead, 64, false);
    ck_assert_int_eq(cores_change_role(lead, 5, RAFT_LEARNER), RAFT_CHANGE_NOT_YET);
    cores_settle(c);
    cores_pass(c, 61 * MS, true);
    ck_assert_int_eq(cores_change_role(lead, 5, RAFT_LEARNER), RAFT_CHANGE_MAY);
    cores_close(c);
}

TEST(one_change_at_a_time_also_of_priorities) /* T30; T31: NuRaft 651 allowed two changes at once */
{
    open_led(3, 2);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    ck_assert_int_eq(cores_change_role(lead, 5, RAFT_LEARNER), RAFT_CHANGE_RUNS);
    struct raft_configuration target;
    raft_configuration_read(lead->raft, false, &target);
    target.members[0].priority = 9;
    ck_assert_int_eq(cores_change(lead, &target, true), RAFT_CHANGE_RUNS); /* forced or not */
    cores_settle(c);
    ck_assert_int_eq(cores_change(lead, &target, false), RAFT_CHANGE_MAY);
    cores_close(c);
}

TEST(removals_at_two_leaders_at_once_never_make_two_majorities) /* T30: hydro 3192 */
{
    open_led(4, 0);
    rest();
    set_up(1, false); /* core 1 is isolated but still has the leader's role */
    ck_assert_int_eq(cores_change_role(lead, 2, RAFT_LEAVING), RAFT_CHANGE_MAY);
    flush(1);
    cores_drop_all(c);
    c->now_ns += 700 * MS;
    cores_elect(c, 2);
    cores_pass(c, 100 * MS, true);
    struct cores_core *second = cores_core(c, 2);
    set_up(1, true);
    set_up(2, false);
    ck_assert_int_eq(cores_change_role(second, 1, RAFT_LEAVING), RAFT_CHANGE_MAY);
    flush(2);
    cores_drop_all(c);
    set_up(2, true); /* cores.c checks safety at every step */
    cores_pass(c, 3000 * MS, true);
    raft_member leader = cores_leader(c);
    ck_assert_uint_ne(leader, 0);
    ck_assert(is_committed(leader));
    cores_close(c);
}

/* Core 1 leads and stays in a committed joint configuration. The old voters are 1 2 3, the new voters 1 4 5. */
static void open_joint(void)
{
    open_led(3, 2);
    add_learner(4);
    add_learner(5);
    c->leave_at_once = false;
    struct raft_configuration target = {.count = 3,
                                        .members = {{1, RAFT_VOTER, 0}, {4, RAFT_VOTER, 0}, {5, RAFT_VOTER, 0}}};
    ck_assert_int_eq(cores_change(lead, &target, false), RAFT_CHANGE_MAY);
    rest();
    ck_assert(is_committed(1) && cores_status(c, 1).joint);
}

TEST(while_joint_a_leader_that_misses_one_majority_steps_down) /* T17: leases need both majorities */
{
    for (raft_member down = 2; down <= 4; down += 2) {
        open_joint();
        set_up(down, false);
        set_up(down + 1, false);
        cores_pass(c, 700 * MS, true);
        ck_assert(!raft_is_leader(lead->raft));
        cores_close(c);
    }
}

TEST(while_joint_a_read_needs_both_majorities) /* R5 */
{
    for (raft_member down = 2; down <= 4; down += 2) {
        open_joint();
        set_up(down, false);
        set_up(down + 1, false);
        uint64_t ticket;
        ck_assert_int_eq(cores_read(lead, &ticket), 0);
        cores_settle(c);
        ck_assert_uint_lt(lead->reads_ready, ticket);
        set_up(down, true);
        cores_pass(c, 100 * MS, true);
        ck_assert_uint_ge(lead->reads_ready, ticket);
        cores_close(c);
    }
}

TEST(who_was_no_member_is_a_learner_first) /* T36: the phantom voter */
{
    open_led(3, 1);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_VOTER), RAFT_CHANGE_NO_LEARNER);
    ck_assert_uint_eq(cores_status(c, 1).configuration_index, 0);
    cores_close(c);
}

TEST(who_lags_or_is_silent_is_not_promoted_unless_forced) /* T36; thesis 4.2.1 */
{
    open_led(3, 1);
    set_up(4, false);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    rest();
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_VOTER), RAFT_CHANGE_LAGS); /* core 4 has never answered */
    set_up(4, true);
    cores_core(c, 4)->space_bytes = 0; /* core 4 answers but accepts no entries */
    cores_pass(c, 200 * MS, true);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_VOTER), RAFT_CHANGE_LAGS);
    cores_core(c, 4)->space_bytes = UINT64_MAX;
    cores_pass(c, 700 * MS, true);
    for (uint32_t i = 0; i < 20; i++) cores_propose(lead, 64, false); /* a learner may lack the newest entries */
    struct raft_configuration next, target;
    raft_member about;
    raft_configuration_read(lead->raft, false, &target);
    target.members[3].role = RAFT_VOTER;
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_pass(c, 200 * MS, true);
    set_up(4, false); /* core 4 has all entries but is isolated */
    cores_pass(c, 400 * MS, true);
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_LAGS);
    ck_assert_uint_eq(about, 4);
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, true, &next, &about), RAFT_CHANGE_MAY);
    cores_close(c);
}

TEST(a_change_that_would_lose_the_quorum_is_refused_unless_forced)
{
    open_led(3, 0);
    set_up(3, false);
    cores_pass(c, 400 * MS, true);
    struct raft_configuration target = {.count = 2, .members = {{1, RAFT_VOTER, 0}, {3, RAFT_VOTER, 0}}}, next;
    raft_member about = 0;
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_LOSES_QUORUM);
    ck_assert_uint_eq(about, 3);
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, true, &next, &about), RAFT_CHANGE_MAY);
    ck_assert_int_eq(cores_change_role(lead, 3, RAFT_LEAVING), RAFT_CHANGE_MAY); /* the silent voter can be removed */
    cores_settle(c);
    ck_assert(is_committed(1) && !cores_status(c, 1).joint);
    cores_close(c);
}

TEST(what_cannot_be_a_target_is_refused)
{
    open_led(3, 4);
    struct raft_configuration target, next;
    raft_member about;
    raft_configuration_read(lead->raft, false, &target);
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_SAME);
    target.members[2].role = RAFT_OUTGOING;
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_INVALID);
    target.members[2].role = RAFT_VOTER;
    target.members[2].id = 2;
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, false, &next, &about), RAFT_CHANGE_INVALID);
    target = (struct raft_configuration){.count = RAFT_MEMBERS_MAX, .members = {{1, RAFT_VOTER, 0}}};
    for (uint32_t i = 1; i < RAFT_MEMBERS_MAX; i++) {
        target.members[i].id = 50 + i;
        target.members[i].role = RAFT_LEARNER;
    }
    ck_assert_int_eq(raft_change_plan(lead->raft, &target, true, &next, &about),
                     RAFT_CHANGE_INVALID); /* the joint configuration has no space for members 2 and 3 */
    ck_assert_int_eq(cores_change_role(cores_core(c, 2), 4, RAFT_LEARNER), RAFT_CHANGE_NOT_LEADER);
    cores_transfer(lead, 2);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_NOT_YET); /* T15 */
    cores_close(c);
}

TEST(a_smaller_quorum_commits_what_waited_for_the_larger) /* T28: NuRaft 488 */
{
    open_led(3, 0);
    rest();
    c->leave_at_once = false;
    struct raft_configuration target = {.count = 1, .members = {{1, RAFT_VOTER, 0}}};
    ck_assert_int_eq(cores_change(lead, &target, false), RAFT_CHANGE_MAY);
    cores_settle(c);
    set_up(2, false);
    set_up(3, false);
    cores_propose(lead, 64, false);
    cores_settle(c);
    raft_index waits = lead->last;
    ck_assert_uint_eq(lead->commit, waits - 1);
    cores_leave_joint(lead); /* R6: from now on, core 1 alone is a majority */
    ck_assert_uint_eq(lead->commit, waits);
    cores_settle(c);
    ck_assert_uint_eq(lead->commit, waits + 1); /* the configuration's entry commits once durable */
    cores_propose(lead, 64, false);
    ck_assert_uint_eq(lead->commit, waits + 1);
    flush(1);
    ck_assert_uint_eq(lead->commit, waits + 2);
    cores_close(c);
}

TEST(a_smaller_quorum_answers_reads_that_waited_for_the_larger) /* T28, R5 */
{
    open_led(3, 0);
    rest();
    c->leave_at_once = false;
    struct raft_configuration target = {.count = 1, .members = {{1, RAFT_VOTER, 0}}};
    ck_assert_int_eq(cores_change(lead, &target, false), RAFT_CHANGE_MAY);
    cores_settle(c);
    set_up(2, false);
    set_up(3, false);
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    ck_assert_uint_lt(lead->reads_ready, ticket);
    cores_leave_joint(lead);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    cores_close(c);
}

TEST(a_removed_leader_that_nobody_can_follow_stops_all_the_same) /* T35 */
{
    open_led(2, 0);
    rest();
    ck_assert_int_eq(cores_change_role(lead, 1, RAFT_LEAVING), RAFT_CHANGE_MAY);
    for (uint32_t i = 0; i < 100 && (role(1, 1) != 0 || !is_committed(1)); i++) {
        flush(1);
        flush(2);
        cores_deliver_to(c, 2);
        flush(2);
        cores_deliver_to(c, 1);
    }
    ck_assert(is_committed(1));
    ck_assert_uint_eq(role(1, 1), 0);
    cores_crash(c, 2, 0);
    cores_pass(c, 1 * MS, true);
    ck_assert_int_eq(cores_propose(lead, 64, false), LOCKSTEP_EUNAVAILABLE); /* T15: a transfer is running */
    cores_pass(c, 400 * MS, true);
    ck_assert(!raft_is_leader(lead->raft));
    cores_pass(c, 3000 * MS, true);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER); /* core 1 does not campaign again */
    cores_close(c);
}

TEST(a_removed_leader_whose_removal_is_not_committed_goes_on) /* T35: canonical 235 */
{
    open_led(3, 0);
    rest();
    c->leave_at_once = false;
    ck_assert_int_eq(cores_change_role(lead, 1, RAFT_LEAVING), RAFT_CHANGE_MAY);
    cores_settle(c);
    set_up(3, false);
    cores_leave_joint(lead);
    cores_settle(c); /* the commit needs both core 2 and core 3 */
    ck_assert(!is_committed(1));
    cores_pass(c, 100 * MS, true);
    ck_assert(cores_status(c, 1).writable);
    set_up(3, true);
    cores_pass(c, 200 * MS, true);
    ck_assert(!raft_is_leader(lead->raft));
    cores_close(c);
}

TEST(a_removed_leader_tries_to_hand_over_once) /* T35: then the other cores can elect a leader */
{
    open_led(3, 0);
    rest();
    ck_assert_int_eq(cores_change_role(lead, 1, RAFT_LEAVING), RAFT_CHANGE_MAY);
    cores_settle(c);
    uint64_t until = c->now_ns + 400 * MS;
    while (c->now_ns < until) {
        cores_pass(c, 10 * MS, false);
        for (uint32_t i = 0; i < c->message_count;) /* only TimeoutNow messages are lost */
            if (c->messages[i]->message.type == RAFT_TIMEOUT_NOW)
                cores_drop(c, i);
            else
                i++;
        cores_settle(c);
    }
    ck_assert(!raft_is_leader(lead->raft));
    cores_pass(c, 2000 * MS, true);
    ck_assert_uint_ne(cores_leader(c), 0);
    cores_close(c);
}

TEST(a_leader_that_becomes_a_learner_stops_too) /* T35: etcd-io/raft 1ebcc2d */
{
    open_led(3, 0);
    rest();
    ck_assert_int_eq(cores_change_role(lead, 1, RAFT_LEARNER), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_pass(c, 400 * MS, true);
    raft_member leader = cores_leader(c);
    ck_assert(leader == 2 || leader == 3);
    ck_assert_uint_eq(role(leader, 1), RAFT_LEARNER);
    cores_propose(cores_core(c, leader), 64, false);
    cores_settle(c);
    ck_assert_uint_eq(lead->last, cores_core(c, leader)->last);
    cores_close(c);
}

TEST(who_leaves_may_be_the_only_one_that_can_lead) /* thesis 4.2.2: only core 1 holds the entry */
{
    open_led(2, 0);
    rest();
    c->leave_at_once = false;
    ck_assert_int_eq(cores_change_role(lead, 1, RAFT_LEAVING), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_leave_joint(lead);
    flush(1);
    cores_drop_all(c);
    cores_crash(c, 1, 0);
    cores_start(c, 1);
    ck_assert_uint_eq(role(1, 1), 0);
    ck_assert(!is_committed(1));
    cores_pass(c, 3000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2); /* core 1 led, committed the change and handed over */
    ck_assert_uint_eq(role(2, 1), 0);
    ck_assert(is_committed(2));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    cores_close(c);
}

TEST(who_knows_that_it_was_removed_never_campaigns) /* T12 */
{
    open_led(3, 0);
    rest();
    cores_change_role(lead, 1, RAFT_LEAVING);
    cores_settle(c);
    cores_pass(c, 400 * MS, true);
    ck_assert(is_committed(1));
    cores_drop_all(c);
    for (uint32_t i = 0; i < 20; i++) {
        c->now_ns += 600 * MS;
        cores_time(lead);
    }
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_PRE_VOTE), 0);
    cores_close(c);
}

TEST(nothing_from_a_removed_member_counts) /* T12, T25, R11 */
{
    open_led(3, 0);
    rest();
    cores_change_role(lead, 3, RAFT_LEAVING);
    cores_settle(c);
    set_up(2, false);
    cores_propose(lead, 64, false);
    flush(1);
    cores_drop_all(c);
    raft_index last = lead->last;
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES_RESPONSE,
                             .from = 3,
                             .to = 1,
                             .term = cores_status(c, 1).term,
                             .as.ack = {.durable_index = last, .validated_index = last, .round = 1}};
    ck_assert_int_eq(cores_inject(lead, &m, NULL, 0), 0);
    ck_assert_uint_lt(lead->commit, last);
    cores_close(c);
}

TEST(a_change_during_a_partition_loses_nothing) /* T37: redisraft 17, 28, 44 */
{
    open_led(5, 0);
    rest();
    set_up(4, false);
    set_up(5, false);
    cores_propose(lead, 64, false);
    cores_settle(c);
    ck_assert_int_eq(cores_change_role(lead, 5, RAFT_LEAVING), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_pass(c, 400 * MS, true);
    struct raft_configuration two = {.count = 2, .members = {{1, RAFT_VOTER, 0}, {4, RAFT_VOTER, 0}}};
    ck_assert_int_eq(cores_change(lead, &two, false), RAFT_CHANGE_LOSES_QUORUM);
    cores_propose(lead, 64, false);
    cores_settle(c);
    raft_index last = lead->commit;
    ck_assert_uint_eq(last, lead->last);
    set_up(1, false);
    set_up(4, true);
    set_up(5, true); /* 2 3 4 and the removed 5 see each other */
    c->partitioned[0][3] = c->partitioned[3][0] = c->partitioned[0][4] = c->partitioned[4][0] = true;
    cores_pass(c, 4000 * MS, true);
    raft_member leader = cores_leader(c);
    ck_assert(leader == 2 || leader == 3); /* core 4 lacks committed entries */
    ck_assert_uint_ge(cores_core(c, leader)->commit, last);
    cores_close(c);
}

TEST(who_joins_after_a_compacted_log_gets_a_snapshot)
{
    open_led(3, 1);
    for (uint32_t i = 0; i < 10; i++) cores_propose(lead, 64, false);
    cores_settle(c);
    cores_compact(lead, lead->commit);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    cores_pass(c, 3000 * MS, true);
    ck_assert_uint_eq(cores_core(c, 4)->installs, 1);
    ck_assert_uint_eq(role(4, 4), RAFT_LEARNER);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_VOTER), RAFT_CHANGE_MAY);
    cores_settle(c);
    ck_assert_uint_eq(role(4, 4), RAFT_VOTER);
    cores_close(c);
}

TEST(a_load_that_was_asked_for_a_removed_member_is_dropped)
{
    open_led(3, 1);
    add_learner(4);
    set_up(4, false);
    for (uint32_t i = 0; i < 5; i++) cores_propose(lead, 64, false);
    cores_settle(c);
    lead->ring_first = lead->commit + 1;
    set_up(4, true);
    for (uint32_t i = 0; i < 100 && lead->loads[3].peer == 0; i++) {
        c->now_ns += 10 * MS;
        cores_time(lead);
        cores_deliver_to(c, 4);
        flush(4);
        cores_deliver_to(c, 1);
    }
    ck_assert_uint_eq(lead->loads[3].peer, 4);
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEAVING), RAFT_CHANGE_MAY);
    ck_assert(cores_load_done(lead, true, false));
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_RUNS);
    cores_settle(c);
    cores_close(c);
}

TEST(a_configuration_passes_where_uncommitted_bytes_are_at_their_bound) /* R10: the reserve */
{
    c = cores_open(4, 0, 11);
    cores_leave_out(c, 1);
    c->options.uncommitted_bytes_max = 1000;
    cores_start_all(c);
    lead = cores_core(c, 1);
    cores_elect(c, 1);
    cores_pass(c, 61 * MS, true);
    while (cores_propose(lead, 100, false) == 0) {
    }
    ck_assert_int_eq(cores_change_role(lead, 4, RAFT_LEARNER), RAFT_CHANGE_MAY);
    cores_settle(c);
    ck_assert(is_committed(1));
    cores_close(c);
}

TEST(a_leader_that_skips_the_joint_configuration_is_reported) /* T34: historical configurations, {n3} alone */
{
    open_started(3, 0);
    struct raft_configuration alone = {.count = 1, .members = {{3, RAFT_VOTER, 0}}};
    struct raft_entry entry = {.index = 1, .term = 1, .bytes = 64, .configuration = &alone};
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES,
                             .from = 3,
                             .to = 1,
                             .term = 1,
                             .as.append = {.prev_log_index = 0, .last_index = 1}};
    ck_assert_int_eq(cores_inject(lead, &m, &entry, 1), LOCKSTEP_EPROTO);
    ck_assert_uint_eq(lead->last, 0);
    ck_assert_uint_eq(role(1, 2), RAFT_VOTER);
    alone.members[0].id = 0; /* an invalid configuration */
    ck_assert_int_eq(cores_inject(lead, &m, &entry, 1), LOCKSTEP_EINVAL);
    cores_close(c);
}

TEST(a_truncation_below_a_replaced_configuration_is_reported) /* T30, T14: such a configuration is committed */
{
    open_started(3, 0);
    struct raft_configuration first = c->configuration, second = c->configuration;
    first.members[0].priority = 1;
    second.members[0].priority = 2;
    struct raft_entry entries[] = {{1, 1, 64, &first}, {2, 1, 64, &second}};
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES,
                             .from = 3,
                             .to = 1,
                             .term = 1,
                             .as.append = {.prev_log_index = 0, .last_index = 2}};
    ck_assert_int_eq(cores_inject(lead, &m, entries, 2), 0);
    flush(1);
    struct raft_entry other = {.index = 1, .term = 2, .bytes = 64};
    m.from = 2;
    m.term = 2;
    m.as.append.last_index = 1;
    ck_assert_int_eq(cores_inject(lead, &m, &other, 1), LOCKSTEP_EPROTO);
    ck_assert_uint_eq(lead->last, 2);
    other.index = 2; /* the newest configuration may be truncated */
    m.as.append = (struct raft_append_entries){.prev_log_index = 1, .prev_log_term = 1, .last_index = 2};
    ck_assert_int_eq(cores_inject(lead, &m, &other, 1), 0);
    struct raft_configuration now;
    raft_configuration_read(lead->raft, false, &now);
    ck_assert_uint_eq(now.members[0].priority, 1);
    raft_configuration_read(lead->raft, true, &now); /* a configuration that was once replaced is committed */
    ck_assert_uint_eq(now.count, 3);
    ck_assert_uint_eq(now.members[0].priority, 1);
    flush(1);
    other = (struct raft_entry){.index = 1, .term = 3, .bytes = 64}; /* a second truncation must not remove entry 1 */
    m.term = 3;
    m.as.append = (struct raft_append_entries){.prev_log_index = 0, .last_index = 1};
    ck_assert_int_eq(cores_inject(lead, &m, &other, 1), LOCKSTEP_EPROTO);
    cores_close(c);
}

TEST(who_leaves_is_no_target_of_a_transfer) /* T15: a demoted target */
{
    open_joint();
    ck_assert_int_eq(cores_transfer(lead, 2), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(cores_transfer(lead, 4), 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 4);
    cores_close(c);
}
