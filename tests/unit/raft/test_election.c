/* SPDX-License-Identifier: Apache-2.0 */
/* test_election.c - tests elections and the durability of votes. Most tests observe core 1. The other cores either run
 * too, or the test injects their messages. */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;

static void open_started(uint32_t count, uint32_t started)
{
    c = cores_open(count, 0, 7);
    for (raft_member id = 1; id <= started; id++) cores_start(c, id);
}

static struct raft_message vote(raft_member from, raft_term term, raft_index last, raft_term last_term)
{
    return (struct raft_message){
        .type = RAFT_REQUEST_VOTE,
        .from = from,
        .to = 1,
        .term = term,
        .as.vote = {.campaign_term = term, .last_index = last, .last_term = last_term},
    };
}

static struct raft_message prevote(raft_member from, raft_term term, raft_index last, raft_term last_term)
{
    struct raft_message m = vote(from, term, last, last_term);
    m.type = RAFT_PRE_VOTE;
    m.as.vote.campaign_term = term + 1;
    return m;
}

static struct raft_message heartbeat(raft_member from, raft_term term)
{
    return (struct raft_message){.type = RAFT_HEARTBEAT, .from = from, .to = 1, .term = term};
}

static struct raft_message answer(enum raft_message_type type, raft_member from, raft_term term,
                                  raft_term campaign_term, bool granted)
{
    return (struct raft_message){
        .type = (uint8_t)type,
        .from = from,
        .to = 1,
        .term = term,
        .as.vote_response = {.campaign_term = campaign_term, .granted = granted},
    };
}

static int inject(struct raft_message m)
{
    return cores_inject(cores_core(c, 1), &m, NULL, 0);
}

static void flush(void)
{
    while (cores_core(c, 1)->pending_count > 0) cores_disk_done(cores_core(c, 1), false);
}

/* Core 1's timer runs out. */
static void time_out(void)
{
    c->now_ns += 600 * MS;
    cores_time(cores_core(c, 1));
}

static bool granted(raft_member to)
{
    const struct raft_message *m = cores_sent(c, 1, to, RAFT_REQUEST_VOTE_RESPONSE);
    return m != NULL && m->as.vote_response.granted;
}

static bool pre_vote_granted(raft_member to)
{
    const struct raft_message *m = cores_sent(c, 1, to, RAFT_PRE_VOTE_RESPONSE);
    ck_assert_ptr_nonnull(m);
    return m->as.vote_response.granted;
}

TEST(timeouts_are_drawn_from_one_to_two_times_the_shortest_and_differ) /* thesis 3.4 */
{
    uint64_t least = UINT64_MAX, most = 0;
    for (uint64_t seed = 0; seed < 200; seed++) {
        c = cores_open(3, 0, seed);
        cores_start(c, 1);
        uint64_t timeout = cores_core(c, 1)->deadline_ns - c->now_ns;
        ck_assert_uint_ge(timeout, 300 * MS);
        ck_assert_uint_lt(timeout, 600 * MS);
        if (timeout < least) least = timeout;
        if (timeout > most) most = timeout;
        cores_close(c);
    }
    ck_assert_uint_lt(least, 320 * MS);
    ck_assert_uint_gt(most, 580 * MS);
}

TEST(a_grant_leaves_after_the_disk_and_survives_a_crash) /* R7, T7: votes persisted lazily */
{
    open_started(3, 1);
    inject(vote(2, 5, 0, 0));
    ck_assert(!granted(2));
    cores_crash(c, 1, 0); /* before the write: the vote was never given */
    cores_start(c, 1);
    inject(vote(3, 5, 0, 0));
    ck_assert(!granted(3));
    flush();
    ck_assert(granted(3));
    cores_crash(c, 1, 0);
    cores_start(c, 1);
    inject(vote(2, 5, 0, 0));
    flush();
    ck_assert(!granted(2));
    cores_close(c);
}

TEST(one_vote_a_term_and_the_same_candidate_is_answered_again) /* T10 */
{
    open_started(3, 1);
    inject(vote(2, 5, 0, 0));
    flush();
    ck_assert(granted(2));
    cores_drop_all(c);
    inject(vote(3, 5, 0, 0));
    flush();
    ck_assert(!granted(3));
    inject(vote(2, 5, 0, 0));
    ck_assert(granted(2));
    ck_assert_uint_eq(cores_core(c, 1)->pending_count, 0); /* nothing new to write */
    cores_close(c);
}

TEST(a_vote_outlives_the_pre_vote_of_the_same_term) /* T1 */
{
    open_started(3, 1);
    inject(vote(2, 5, 0, 0));
    flush();
    time_out();
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_PRECANDIDATE);
    ck_assert_uint_eq(cores_status(c, 1).vote, 2);
    inject(vote(3, 5, 0, 0));
    flush();
    ck_assert(!granted(3));
    cores_close(c);
}

TEST(a_vote_outlives_stepping_down_in_the_same_term) /* T1 */
{
    open_started(3, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    flush();
    inject(heartbeat(3, 1)); /* somebody else won term 1 */
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(cores_status(c, 1).vote, 1);
    inject(vote(2, 1, 0, 0));
    flush();
    ck_assert(!granted(2));
    cores_close(c);
}

TEST(entries_in_flight_to_the_disk_count_in_the_vote_check) /* R7 */
{
    open_started(3, 1);
    struct raft_message append = {
        .type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 1, .as.append = {.last_index = 2}};
    struct raft_entry entries[] = {{1, 1, 100, NULL}, {2, 1, 100, NULL}};
    ck_assert_int_eq(cores_inject(cores_core(c, 1), &append, entries, 2), 0);
    c->now_ns += 700 * MS; /* the leader is silent; nothing was flushed */
    inject(vote(3, 2, 1, 1));
    flush();
    ck_assert(!granted(3));
    cores_close(c);
}

TEST(a_pre_vote_changes_nothing_where_it_is_asked) /* T6; T4: a granted pre-vote is no contact */
{
    open_started(3, 1);
    uint64_t deadline = cores_core(c, 1)->deadline_ns;
    struct raft_status before = cores_status(c, 1);
    c->now_ns += 100 * MS;
    inject(prevote(2, 40, 0, 0));
    ck_assert(pre_vote_granted(2));
    struct raft_status after = cores_status(c, 1);
    ck_assert_uint_eq(after.term, before.term);
    ck_assert_uint_eq(after.vote, before.vote);
    ck_assert_int_eq(after.role, before.role);
    ck_assert_uint_eq(cores_core(c, 1)->deadline_ns, deadline);
    ck_assert_uint_eq(cores_core(c, 1)->pending_count, 0);
    cores_close(c);
}

TEST(the_frame_header_of_a_large_append_counts_as_contact) /* R10 */
{
    open_started(3, 1);
    inject(heartbeat(2, 1));
    flush();
    c->now_ns += 250 * MS;
    struct raft_event contact = {.type = RAFT_EVENT_CONTACT, .as.contact = {.from = 2, .term = 1}};
    cores_step(cores_core(c, 1), &contact, false);
    ck_assert_uint_ge(cores_core(c, 1)->deadline_ns, c->now_ns + 300 * MS);
    c->now_ns += 250 * MS;
    inject(prevote(3, 1, 9, 1));
    ck_assert(!pre_vote_granted(3));
    uint64_t deadline = cores_core(c, 1)->deadline_ns;
    contact.as.contact.from = 3; /* not our leader */
    cores_step(cores_core(c, 1), &contact, false);
    ck_assert_uint_eq(cores_core(c, 1)->deadline_ns, deadline);
    contact = (struct raft_event){.type = RAFT_EVENT_CONTACT, .as.contact = {.from = 2, .term = 0}};
    cores_step(cores_core(c, 1), &contact, false); /* of an old term */
    ck_assert_uint_eq(cores_core(c, 1)->deadline_ns, deadline);
    cores_close(c);
}

static void hang_up(raft_member at, raft_member from)
{
    struct raft_event event = {.type = RAFT_EVENT_HANGUP, .as.hangup = {.from = from}};
    cores_step(cores_core(c, at), &event, false);
}

TEST(who_was_hung_up_on_by_its_leader_refuses_no_longer_and_asks_soon) /* thesis 4.2.3, 9.6 */
{
    open_started(3, 1);
    inject(heartbeat(3, 1));
    flush();
    cores_drop_all(c);
    hang_up(1, 2); /* not our leader */
    inject(prevote(2, 1, 9, 1));
    ck_assert(!pre_vote_granted(2));
    hang_up(1, 3);
    inject(prevote(2, 1, 9, 1));
    ck_assert(pre_vote_granted(2));
    ck_assert_uint_eq(cores_status(c, 1).leader, 3); /* the leader may be heard again */
    inject(heartbeat(3, 1));
    hang_up(1, 3); /* this time, no other voter asks first */
    ck_assert_uint_le(cores_core(c, 1)->deadline_ns, c->now_ns + 30 * MS);
    c->now_ns = cores_core(c, 1)->deadline_ns;
    cores_time(cores_core(c, 1));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_PRECANDIDATE);
    ck_assert_uint_eq(cores_status(c, 1).term, 1); /* a pre-vote does not raise the term */
    ck_assert_ptr_nonnull(cores_sent(c, 1, 2, RAFT_PRE_VOTE));
    ck_assert_ptr_nonnull(cores_sent(c, 1, 3, RAFT_PRE_VOTE));
    cores_close(c);
}

TEST(followers_of_a_dead_leader_ask_in_turn_and_do_not_split_their_votes) /* thesis 3.4 */
{
    for (raft_member dead = 1; dead <= 5; dead++) {
        open_started(5, 5);
        cores_elect(c, dead);
        cores_pass(c, 100 * MS, true);
        raft_term term = cores_status(c, dead).term;
        cores_crash(c, dead, 0);
        for (raft_member id = 1; id <= 5; id++)
            if (id != dead) hang_up(id, dead);
        cores_pass(c, 10 * MS, true);
        ck_assert_uint_eq(cores_leader(c), dead % 5 + 1); /* the next in order */
        ck_assert_uint_eq(cores_status(c, cores_leader(c)).term, term + 1);
        cores_close(c);
    }
}

TEST(a_silent_leader_is_replaced_after_the_shortest_timeout_and_no_earlier)
{
    for (raft_member dead = 1; dead <= 5; dead++) {
        raft_member next = dead % 5 + 1;
        open_started(5, 5);
        cores_elect(c, dead);
        raft_term term = cores_status(c, dead).term;
        cores_crash(c, dead, 0);
        cores_pass(c, 299 * MS, true);
        ck_assert_uint_eq(cores_status(c, next).leader, dead);
        cores_pass(c, 2 * MS, true);
        ck_assert_uint_eq(cores_leader(c), next);
        ck_assert_uint_eq(cores_status(c, next).term, term + 1);
        cores_close(c);
    }
}

TEST(repeated_pre_votes_postpone_a_turn_by_one_timeout_in_all)
{
    open_started(5, 1);
    inject(heartbeat(3, 1));
    flush();
    uint64_t failover_ns = c->now_ns + 300 * MS;
    for (c->now_ns = failover_ns; c->now_ns < failover_ns + 300 * MS; c->now_ns += 4 * MS) {
        inject(prevote(4, 1, 0, 0));
        ck_assert(pre_vote_granted(4));
        ck_assert_uint_ge(cores_core(c, 1)->deadline_ns, failover_ns + 300 * MS);
        ck_assert_uint_lt(cores_core(c, 1)->deadline_ns, failover_ns + 600 * MS);
    }
    cores_close(c);
}

TEST(a_candidate_waits_for_the_vote_of_a_lost_leader_that_is_back)
{
    open_started(3, 1);
    inject(heartbeat(3, 1));
    flush();
    cores_pass(c, 301 * MS, true);
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 3, 1, 2, true));
    flush();
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 2, 2, 2, false));
    cores_pass(c, 40 * MS, true);
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 3, 2, 2, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(when_the_first_follower_in_turn_cannot_win_the_next_one_does)
{
    open_started(5, 5);
    cores_elect(c, 5);
    cores_crash(c, 1, 0); /* core 1 would campaign first after core 5 */
    cores_propose(cores_core(c, 5), 100, false);
    cores_settle(c);
    cores_start(c, 1); /* core 1 knows no leader and has an older log */
    cores_crash(c, 5, 0);
    for (raft_member id = 1; id <= 4; id++) hang_up(id, 5);
    cores_pass(c, 25 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 2);
    cores_close(c);
}

TEST(a_hang_up_makes_no_learner_and_no_leader_campaign) /* T11 */
{
    c = cores_open(4, 1, 1);
    cores_start_all(c);
    cores_elect(c, 1);
    uint64_t deadline = cores_core(c, 4)->deadline_ns;
    hang_up(4, 1);
    ck_assert_uint_eq(cores_core(c, 4)->deadline_ns, deadline);
    for (raft_member id = 2; id <= 4; id++) hang_up(1, id);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(a_leader_that_asks_for_a_pre_vote_leads_no_more) /* T4: otherwise the followers would refuse */
{
    open_started(3, 1);
    inject(heartbeat(2, 1));
    flush();
    inject(prevote(2, 1, 0, 0));
    ck_assert(pre_vote_granted(2));
    inject(prevote(3, 1, 0, 0));
    ck_assert(!pre_vote_granted(3));
    cores_close(c);
}

TEST(a_request_from_a_member_not_known_yet_is_judged_by_its_log) /* T11, T12 */
{
    open_started(3, 1);
    inject(vote(99, 1, 0, 0));
    flush();
    ck_assert(granted(99));
    cores_close(c);
}

TEST(answers_from_outside_the_configuration_do_not_count) /* T12, I1 */
{
    open_started(3, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 99, 0, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_PRECANDIDATE);
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    flush();
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 99, 1, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_CANDIDATE);
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 3, 1, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(nobody_leads_before_its_own_vote_is_durable) /* R7; found by fuzz_raft */
{
    open_started(3, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 2, 1, 1, true)); /* the vote request has not been sent yet */
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 3, 1, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_CANDIDATE);
    flush();
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 3, 1, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(one_voter_answering_twice_is_one_vote)
{
    open_started(5, 1);
    time_out();
    for (uint32_t i = 0; i < 3; i++) inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_PRECANDIDATE);
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 3, 0, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_CANDIDATE);
    flush();
    for (uint32_t i = 0; i < 3; i++) inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 2, 1, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_CANDIDATE);
    cores_close(c);
}

/* Nothing but time passes until core 1 asks again. */
static void ask_again(void)
{
    cores_drop_all(c);
    ck_assert_uint_eq(cores_core(c, 1)->deadline_ns, c->now_ns + 60 * MS);
    c->now_ns += 60 * MS;
    cores_time(cores_core(c, 1));
}

TEST(unanswered_requests_are_repeated_and_refused_votes_are_not)
{
    open_started(5, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    ask_again();
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_PRE_VOTE));
    ck_assert_ptr_nonnull(cores_sent(c, 1, 3, RAFT_PRE_VOTE));
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 3, 0, 1, true));
    flush();
    inject(answer(RAFT_REQUEST_VOTE_RESPONSE, 2, 1, 1, false));
    ask_again();
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_REQUEST_VOTE));
    ck_assert_ptr_nonnull(cores_sent(c, 1, 3, RAFT_REQUEST_VOTE));
    cores_close(c);
}

TEST(a_refused_pre_vote_is_asked_for_again_soon) /* the peer may notice the leader's loss later */
{
    open_started(3, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, false));
    ask_again();
    ck_assert_ptr_nonnull(cores_sent(c, 1, 2, RAFT_PRE_VOTE));
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_CANDIDATE);
    cores_close(c);
}

TEST(a_candidate_whose_vote_times_out_asks_again_before_the_next_term) /* T10 */
{
    open_started(3, 1);
    time_out();
    inject(answer(RAFT_PRE_VOTE_RESPONSE, 2, 0, 1, true));
    flush();
    time_out();
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_PRECANDIDATE);
    ck_assert_uint_eq(cores_status(c, 1).term, 1);
    cores_close(c);
}

TEST(a_leader_of_the_past_hears_of_the_newer_term) /* T3: otherwise both cores would wait forever */
{
    c = cores_open(3, 0, 1);
    cores_lay_log(c, 1, NULL, 0, 0, (struct raft_hard_state){.term = 9});
    cores_start(c, 1);
    inject(heartbeat(2, 4));
    const struct raft_message *m = cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES_RESPONSE);
    ck_assert_ptr_nonnull(m);
    ck_assert_uint_eq(m->term, 9);
    ck_assert_uint_eq(m->as.ack.durable_index, 0);
    ck_assert_uint_eq(cores_status(c, 1).leader, 0);
    cores_close(c);
}

TEST(a_learner_never_campaigns_but_votes_when_asked) /* T11 */
{
    c = cores_open(3, 1, 1);
    cores_start(c, 3);
    for (uint32_t i = 0; i < 20; i++) {
        c->now_ns += 600 * MS;
        cores_time(cores_core(c, 3));
    }
    ck_assert_int_eq(cores_status(c, 3).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(c->message_count, 0);
    struct raft_message m = vote(2, 1, 0, 0);
    m.to = 3;
    cores_inject(cores_core(c, 3), &m, NULL, 0);
    cores_disk_done(cores_core(c, 3), false);
    ck_assert(cores_sent(c, 3, 2, RAFT_REQUEST_VOTE_RESPONSE)->as.vote_response.granted);
    m = (struct raft_message){.type = RAFT_HEARTBEAT, .from = 2, .to = 3, .term = 1};
    cores_inject(cores_core(c, 3), &m, NULL, 0);
    m.type = RAFT_TIMEOUT_NOW;
    cores_inject(cores_core(c, 3), &m, NULL, 0);
    ck_assert_int_eq(cores_status(c, 3).role, RAFT_FOLLOWER);
    cores_close(c);
}

TEST(a_learner_names_no_leader_that_it_does_not_hear)
{
    c = cores_open(3, 1, 1);
    cores_start_all(c);
    cores_elect(c, 1);
    cores_pass(c, 2000 * MS, true);
    ck_assert_uint_eq(cores_status(c, 3).leader, 1);
    cores_crash(c, 1, 0);
    cores_crash(c, 2, 0);
    cores_pass(c, 600 * MS, true);
    ck_assert_uint_eq(cores_status(c, 3).leader, 0);
    ck_assert_int_eq(cores_status(c, 3).role, RAFT_FOLLOWER);
    cores_close(c);
}

TEST(a_node_without_a_configuration_never_campaigns) /* before its bootstrap record is complete */
{
    c = cores_open(1, 0, 1);
    c->configuration.count = 0;
    cores_start(c, 1);
    for (uint32_t i = 0; i < 5; i++) time_out();
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    cores_close(c);
}

TEST(learners_do_not_keep_a_leader_in_office) /* T17 */
{
    c = cores_open(5, 2, 1);
    cores_start_all(c);
    cores_elect(c, 1);
    cores_crash(c, 2, 0);
    cores_crash(c, 3, 0);
    cores_pass(c, 500 * MS, true);
    ck_assert_int_ne(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(a_leader_that_hears_another_of_its_own_term_reports_it) /* T14 */
{
    open_started(3, 3);
    cores_elect(c, 1);
    ck_assert_int_eq(inject(heartbeat(2, 1)), LOCKSTEP_EPROTO);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_LEADER);
    cores_close(c);
}

TEST(nothing_is_promised_once_the_disk_has_failed) /* R8 */
{
    open_started(3, 3);
    cores_elect(c, 1);
    struct cores_core *core = cores_core(c, 1);
    ck_assert_int_eq(cores_read(core, NULL), 0);
    cores_drop_all(c);
    struct raft_event failed = {.type = RAFT_EVENT_DISK_FAILED};
    cores_step(core, &failed, false);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(core->reads_failed, 1);
    ck_assert_int_eq(inject(vote(2, 9, 99, 9)), LOCKSTEP_EIO);
    ck_assert_int_eq(inject(heartbeat(2, 10)), LOCKSTEP_EIO);
    c->now_ns += 5000 * MS;
    ck_assert_int_eq(cores_time(core), LOCKSTEP_EIO);
    ck_assert_uint_eq(c->message_count, 0);
    ck_assert_uint_eq(core->pending_count, 0);
    ck_assert_uint_eq(core->deadline_ns, UINT64_MAX);
    cores_close(c);
}

TEST(a_disk_that_fails_under_a_grant_keeps_it_for_ever) /* R8, R7 */
{
    open_started(3, 1);
    inject(vote(2, 5, 0, 0));
    struct raft_event failed = {.type = RAFT_EVENT_DISK_FAILED};
    cores_step(cores_core(c, 1), &failed, false);
    cores_disk_done(cores_core(c, 1), false); /* "success" after a failure proves nothing */
    ck_assert(!granted(2));
    cores_close(c);
}

static void abstain(struct cores_core *core, bool abstains)
{
    struct raft_event event = {.type = RAFT_EVENT_ABSTAIN, .as.abstain.abstains = abstains};
    cores_step(core, &event, false);
}

TEST(who_abstains_stops_leading_and_the_others_elect_another) /* J7, J8 */
{
    open_started(3, 3);
    cores_elect(c, 1);
    struct cores_core *core = cores_core(c, 1);
    abstain(core, true);
    ck_assert_int_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(cores_status(c, 1).term, 1); /* stepping down does not raise the term */
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_ne(cores_leader(c), 0);
    ck_assert_uint_ne(cores_leader(c), 1);
    raft_index last = cores_status(c, cores_leader(c)).last_index;
    ck_assert_int_eq(cores_propose(cores_core(c, cores_leader(c)), 100, false), 0);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).durable_index, last + 1); /* core 1 still accepts entries */
    cores_crash(c, cores_leader(c), 0);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 0); /* the remaining core needs core 1's vote */
    abstain(core, false);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_ne(cores_leader(c), 0);
    cores_close(c);
}

TEST(who_abstains_grants_nothing_not_even_what_is_on_its_way_to_the_disk) /* J7 */
{
    open_started(3, 1);
    inject(vote(2, 5, 0, 0));
    abstain(cores_core(c, 1), true);
    cores_disk_done(cores_core(c, 1), false);
    ck_assert(!granted(2));
    cores_drop_all(c);
    inject(vote(2, 6, 99, 5));
    cores_disk_done(cores_core(c, 1), false);
    ck_assert(!granted(2));
    abstain(cores_core(c, 1), false);
    inject(vote(2, 6, 99, 5)); /* core 1 has not voted in term 6, so the repeated request succeeds */
    while (cores_core(c, 1)->pending_count > 0) cores_disk_done(cores_core(c, 1), false);
    ck_assert(granted(2));
    cores_close(c);
}

static void decline_leadership(struct cores_core *core, bool declines_leadership)
{
    struct raft_event event = {.type = RAFT_EVENT_DECLINE_LEADERSHIP,
                               .as.decline_leadership.declines_leadership = declines_leadership};
    cores_step(core, &event, false);
}

TEST(a_leader_that_declines_leadership_steps_down_even_without_a_successor) /* M5 */
{
    open_started(3, 3);
    cores_elect(c, 1);
    cores_pass(c, 100 * MS, true);
    for (raft_member id = 1; id <= 3; id++) decline_leadership(cores_core(c, id), true);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 0);
    decline_leadership(cores_core(c, 1), false);
    cores_pass(c, 5000 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    cores_close(c);
}

TEST(no_election_begins_above_the_highest_term)
{
    const raft_term highest = UINT64_MAX / 4, log[] = {1};
    c = cores_open(1, 0, 7);
    cores_lay_log(c, 1, log, 1, 0, (struct raft_hard_state){.term = highest - 1});
    cores_start(c, 1);
    cores_elect(c, 1);
    ck_assert_uint_eq(cores_status(c, 1).term, highest);
    cores_crash(c, 1, 0);
    cores_start(c, 1);
    time_out();
    ck_assert_uint_eq(cores_status(c, 1).role, RAFT_FOLLOWER);
    ck_assert_uint_eq(cores_status(c, 1).term, highest);
    cores_close(c);
}

TEST(malformed_messages_are_refused_and_change_nothing)
{
    open_started(3, 1);
    struct raft_message bad[] = {
        {.type = 0, .from = 2, .to = 1, .term = 1},
        {.type = RAFT_MESSAGE_TYPES, .from = 2, .to = 1, .term = 1},
        {.type = 255, .from = 2, .to = 1, .term = 1},
        {.type = RAFT_HEARTBEAT, .from = 1, .to = 1, .term = 1},
        {.type = RAFT_HEARTBEAT, .from = 0, .to = 1, .term = 1},
        {.type = RAFT_HEARTBEAT, .from = 2, .to = 3, .term = 1},
        {.type = RAFT_HEARTBEAT, .from = 2, .to = 1, .term = UINT64_MAX},
        {.type = RAFT_HEARTBEAT, .from = 2, .to = 1, .term = 1, .as.heartbeat = {.match_term = 2}},
        {.type = RAFT_REQUEST_VOTE, .from = 2, .to = 1, .term = 1, .as.vote = {.campaign_term = 2}},
        {.type = RAFT_REQUEST_VOTE, .from = 2, .to = 1, .term = 1, .as.vote = {.campaign_term = 1, .last_term = 1}},
        {.type = RAFT_PRE_VOTE, .from = 2, .to = 1, .term = 1, .as.vote = {.campaign_term = 1}},
        {.type = RAFT_PRE_VOTE, .from = 2, .to = 1, .term = 1, .as.vote = {.campaign_term = UINT64_MAX}},
        {.type = RAFT_APPEND_ENTRIES,
         .from = 2,
         .to = 1,
         .term = 1,
         .as.append = {.prev_log_index = 5, .last_index = 4}},
        {.type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 1, .as.append = {.prev_log_term = 2}},
        {.type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 1, .as.append = {.last_index = UINT64_MAX}},
        {.type = RAFT_APPEND_ENTRIES, .from = 2, .to = 1, .term = 1, .as.append = {.prev_log_term = 1}},
        {.type = RAFT_HEARTBEAT, .from = 2, .to = 1, .term = 1, .as.heartbeat = {.match_term = 1}},
        {.type = RAFT_HEARTBEAT, .from = 2, .to = 1, .term = 1, .as.heartbeat = {.match_index = 1}},
    };
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        ck_assert_int_eq(inject(bad[i]), LOCKSTEP_EINVAL);
        ck_assert_uint_eq(cores_status(c, 1).term, 0);
        ck_assert_uint_eq(c->message_count, 0);
    }
    cores_close(c);
}

TEST(cores_partitioned_in_one_direction_do_not_disturb_the_others) /* T5: the partial partition */
{
    open_started(5, 5);
    cores_elect(c, 1);
    raft_term term = cores_status(c, 1).term;
    /* Core 5 receives nothing, but can still send. */
    for (uint32_t i = 0; i < 400; i++) {
        cores_pass(c, 10 * MS, false);
        for (uint32_t k = 0; k < c->message_count;)
            if (c->messages[k]->message.to == 5)
                cores_drop(c, k);
            else
                k++;
        cores_settle(c);
    }
    ck_assert_uint_eq(cores_leader(c), 1);
    ck_assert_uint_eq(cores_status(c, 1).term, term);
    ck_assert_int_eq(cores_status(c, 5).role, RAFT_PRECANDIDATE);
    cores_close(c);
}
