/* SPDX-License-Identifier: Apache-2.0 */
/* test_read_transfer.c - tests linearizable reads and leadership transfers. Core 1 leads unless said otherwise. cores.c
 * checks every answered read (R5). */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;
static struct cores_core *lead;

static void open_led(uint32_t count)
{
    c = cores_open_led(count);
    lead = cores_core(c, 1);
}

/* Core 1 of three leads term 2 and its first entry is on its way; entry 1 of term 1 is on all disks. */
static void open_leading_uncommitted(void)
{
    c = cores_open(3, 0, 1);
    cores_lead_uncommitted(c);
    lead = cores_core(c, 1);
}

TEST(a_read_needs_a_majority_and_a_repeated_answer_is_one) /* T47: RedisLabs/raft 34 */
{
    open_led(5);
    uint64_t ticket;
    cores_read(lead, &ticket);
    cores_deliver_to(c, 2);
    for (uint32_t i = 0; i < 3; i++)
        for (uint32_t k = 0; k < c->message_count; k++)
            if (c->messages[k]->message.to == 1) cores_deliver(c, k, true, false);
    ck_assert_uint_lt(lead->reads_ready, ticket);
    cores_deliver_to(c, 3);
    cores_deliver_to(c, 1);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    cores_close(c);
}

TEST(a_read_does_not_wait_for_a_running_round_whose_answer_cannot_confirm_it) /* R5 */
{
    uint64_t first, second;
    open_led(3);
    cores_read(lead, &first);
    cores_deliver_to(c, 2);
    const uint32_t messages = c->message_count;
    cores_read(lead, &second);
    ck_assert_uint_eq(c->message_count, messages);
    ck_assert_uint_le(lead->deadline_ns, c->now_ns + MS);
    c->now_ns = lead->deadline_ns;
    cores_time(lead);
    ck_assert_uint_eq(c->message_count, messages + 2);

    cores_deliver_to(c, 1);
    ck_assert_uint_eq(lead->reads_ready, first);
    cores_deliver_to(c, 2);
    cores_deliver_to(c, 1);
    ck_assert_uint_eq(lead->reads_ready, second);
    cores_close(c);
}

TEST(learners_confirm_no_read) /* T17 */
{
    c = cores_open(4, 2, 1);
    cores_start_all(c);
    cores_elect(c, 1);
    lead = cores_core(c, 1);
    cores_crash(c, 2, 0);
    uint64_t ticket;
    cores_read(lead, &ticket);
    cores_settle(c);
    ck_assert_uint_lt(lead->reads_ready, ticket);
    cores_close(c);
}

TEST(no_read_before_an_entry_of_the_own_term_is_committed) /* R5; T46 */
{
    open_leading_uncommitted();
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    cores_pass(c, 200 * MS, true);
    ck_assert_uint_lt(lead->reads_ready, ticket); /* although every heartbeat was answered */
    cores_propose(lead, 64, false);
    cores_settle(c);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    ck_assert_uint_eq(lead->effects->reads_index, 2);
    cores_close(c);
}

TEST(a_read_takes_the_commit_of_when_its_round_left) /* the read does not wait for later entries */
{
    open_led(3);
    uint64_t ticket;
    cores_read(lead, &ticket);
    raft_index commit = cores_status(c, 1).commit;
    cores_propose(lead, 100, false);
    for (uint32_t i = 0; i < 40 && lead->reads_ready < ticket; i++) {
        for (raft_member id = 1; id <= 3; id++)
            if (cores_core(c, id)->pending_count > 0) cores_disk_done(cores_core(c, id), false);
        if (c->message_count > 0) cores_deliver(c, 0, false, false);
    }
    ck_assert_uint_eq(lead->effects->reads_index, commit);
    cores_close(c);
}

TEST(a_lost_round_is_made_good_by_the_next_heartbeat)
{
    open_led(3);
    uint64_t ticket;
    cores_read(lead, &ticket);
    cores_drop_all(c);
    cores_pass(c, 60 * MS, true);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    cores_close(c);
}

TEST(a_deposed_leader_answers_no_read) /* T26, T47 */
{
    open_led(3);
    /* Cores 2 and 3 elect a new leader while core 1 receives nothing. */
    c->now_ns += 299 * MS;
    cores_drop_all(c);
    cores_core(c, 1)->deadline_ns = UINT64_MAX;
    struct cores_core *two = cores_core(c, 2);
    c->now_ns = two->deadline_ns > cores_core(c, 3)->deadline_ns ? two->deadline_ns : cores_core(c, 3)->deadline_ns;
    cores_time(two);
    while (cores_status(c, 2).role != RAFT_LEADER || c->committed_last < 2) {
        for (uint32_t i = 0; i < c->message_count; i++)
            if (c->messages[i]->message.to == 1) cores_drop(c, i--);
        for (raft_member id = 2; id <= 3; id++)
            if (cores_core(c, id)->pending_count > 0) cores_disk_done(cores_core(c, id), false);
        if (c->message_count > 0) cores_deliver(c, 0, false, false);
    }
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER); /* core 1 has not seen the new term */
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    cores_settle(c);
    ck_assert_uint_lt(lead->reads_ready, ticket);
    ck_assert_uint_eq(lead->reads_failed, ticket);
    cores_close(c);
}

TEST(a_single_voter_reads_at_once)
{
    open_led(1);
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    cores_close(c);
}

TEST(the_ids_of_rounds_grow_also_from_term_to_term) /* R5, T47 */
{
    open_led(3);
    cores_read(lead, NULL);
    uint64_t before = cores_sent(c, 1, 2, RAFT_HEARTBEAT)->as.heartbeat.round;
    cores_settle(c);
    ck_assert_int_eq(cores_transfer(lead, 2), 0);
    cores_settle(c);
    ck_assert_int_eq(cores_transfer(cores_core(c, 2), 1), 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 1);
    cores_read(lead, NULL);
    ck_assert_uint_gt(cores_sent(c, 1, 2, RAFT_HEARTBEAT)->as.heartbeat.round, before);
    cores_close(c);
}

TEST(leadership_goes_to_the_target_at_once_though_all_hear_the_old_leader) /* thesis 3.10; T15 */
{
    open_led(3);
    raft_term term = cores_status(c, 1).term;
    ck_assert_int_eq(cores_transfer(lead, 3), 0);
    cores_settle(c); /* no time passes */
    ck_assert_uint_eq(cores_leader(c), 3);
    ck_assert_uint_eq(cores_status(c, 3).term, term + 1);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    cores_close(c);
}

static int seen_done;
static void watch_done(struct cores_core *core, const struct raft_result *result, const struct raft_effects *effects)
{
    (void)core;
    (void)result;
    if (effects->transfer_done != 0) seen_done = effects->transfer_done;
}

TEST(a_transfer_says_how_it_ended)
{
    open_led(3);
    c->watch = watch_done;
    seen_done = 0;
    cores_transfer(lead, 2);
    cores_settle(c);
    ck_assert_int_eq(seen_done, 1);
    lead = cores_core(c, 2);
    seen_done = 0;
    cores_crash(c, 3, 0);
    cores_transfer(lead, 3);
    for (uint32_t i = 0; i < 40; i++) cores_pass(c, 10 * MS, true);
    ck_assert_int_eq(seen_done, -1);
    cores_close(c);
}

TEST(nothing_is_proposed_while_leadership_is_handed_over) /* T15: hashicorp 581 */
{
    open_led(3);
    cores_drop_all(c);
    cores_transfer(lead, 2);
    ck_assert(!raft_may_propose(lead->raft, 1));
    ck_assert(!cores_status(c, 1).writable);
    struct raft_event event = {
        .type = RAFT_EVENT_PROPOSE, .now_ns = c->now_ns, .as.propose = {.index = lead->last + 1, .bytes = 64}};
    struct raft_result result;
    raft_step(lead->raft, &event, &result);
    ck_assert_int_eq(result.error, LOCKSTEP_EUNAVAILABLE);
    cores_close(c);
}

TEST(leadership_is_not_handed_on_before_its_first_entry_is_committed)
{
    open_leading_uncommitted();
    ck_assert_int_eq(cores_transfer(lead, 2), LOCKSTEP_EUNAVAILABLE);
    ck_assert_int_eq(cores_propose(lead, 64, false), 0); /* the term's first entry is still accepted */
    ck_assert_int_eq(cores_transfer(lead, 2), LOCKSTEP_EUNAVAILABLE);
    cores_settle(c);
    ck_assert_int_eq(cores_transfer(lead, 2), 0);
    cores_close(c);
}

TEST(a_dead_target_wedges_nothing) /* T16 */
{
    open_led(3);
    cores_crash(c, 3, 0);
    ck_assert_int_eq(cores_transfer(lead, 3), 0); /* core 3 was heard recently */
    ck_assert(!raft_may_propose(lead->raft, 1));
    for (uint32_t i = 0; i < 35; i++) cores_pass(c, 10 * MS, true); /* one election timeout and a little */
    ck_assert_uint_eq(cores_leader(c), 1);
    ck_assert(raft_may_propose(lead->raft, 1));
    ck_assert_int_eq(cores_transfer(lead, 3), LOCKSTEP_EUNAVAILABLE); /* core 3 now counts as silent */
    ck_assert_int_eq(cores_transfer(lead, 0), 0);                     /* the leader picks another target */
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 2);
    cores_close(c);
}

TEST(without_a_target_the_most_caught_up_voter_is_taken)
{
    open_led(3);
    cores_propose(lead, 100, false);
    for (uint32_t i = 0; i < c->message_count; i++)
        if (c->messages[i]->message.to == 2) cores_drop(c, i--);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 2).last_index, 1);
    cores_transfer(lead, 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_leader(c), 3);
    cores_close(c);
}

TEST(only_another_voter_can_be_a_target_and_one_transfer_runs_at_a_time) /* T15: demoted target */
{
    c = cores_open(3, 1, 1);
    cores_start_all(c);
    cores_elect(c, 1);
    lead = cores_core(c, 1);
    ck_assert_int_eq(cores_transfer(lead, 3), LOCKSTEP_ENOTFOUND); /* a learner */
    ck_assert_int_eq(cores_transfer(lead, 1), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(cores_transfer(lead, 99), LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(cores_transfer(cores_core(c, 2), 1), LOCKSTEP_ENOTLEADER);
    ck_assert_int_eq(cores_transfer(lead, 2), 0);
    ck_assert_int_eq(cores_transfer(lead, 2), LOCKSTEP_EUNAVAILABLE);
    cores_close(c);
}

TEST(a_transfer_to_anybody_finds_nobody_where_no_other_one_votes)
{
    c = cores_open(2, 1, 1); /* one voter and one learner */
    cores_start_all(c);
    cores_elect(c, 1);
    ck_assert_int_eq(cores_transfer(cores_core(c, 1), 0), LOCKSTEP_ENOTFOUND);
    cores_close(c);
}

TEST(only_the_leader_can_ask_for_an_election) /* T11 */
{
    open_led(3);
    struct raft_message m = {.type = RAFT_TIMEOUT_NOW, .from = 3, .to = 2, .term = cores_status(c, 1).term};
    cores_inject(cores_core(c, 2), &m, NULL, 0);
    ck_assert_int_eq(cores_status(c, 2).role, RAFT_FOLLOWER);
    m.from = 1;
    m.term--;
    cores_inject(cores_core(c, 2), &m, NULL, 0);
    ck_assert_int_eq(cores_status(c, 2).role, RAFT_FOLLOWER);
    cores_close(c);
}

TEST(reads_go_on_while_leadership_is_handed_over) /* T16: by rounds, never by a lease */
{
    open_led(3);
    cores_crash(c, 3, 0);
    cores_transfer(lead, 3);
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    cores_settle(c);
    ck_assert_uint_eq(lead->reads_ready, ticket);
    cores_close(c);
}
