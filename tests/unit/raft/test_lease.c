/* SPDX-License-Identifier: Apache-2.0 */
/* test_lease.c - tests when a lease read needs no round, and that no other leader is elected during a lease. Core 1
 * leads. The lease is 270 ms and the election timeout is 300 ms. cores.c checks every answered read (R5). */
#include "lockstep/errors.h"
#include "tests/support/unit.h"
#include "tests/unit/raft/cores.h"

static const uint64_t MS = 1000000;
static struct cores *c;
static struct cores_core *lead;

static void open_led_beating(uint32_t count, uint32_t learners, uint64_t heartbeat_ns)
{
    c = cores_open(count, learners, 3);
    c->options.lease_ns = 270 * MS;
    c->options.heartbeat_ns = heartbeat_ns;
    cores_start_all(c);
    c->now_ns += 600 * MS; /* a core grants no vote for this long after starting */
    cores_elect(c, 1);
    lead = cores_core(c, 1);
    cores_pass(c, 61 * MS, true);
}

static void open_led(uint32_t count, uint32_t learners)
{
    open_led_beating(count, learners, 60 * MS);
}

static bool is_read_at_once(void)
{
    uint64_t ticket;
    ck_assert_int_eq(cores_read(lead, &ticket), 0);
    return lead->reads_ready >= ticket;
}

static void isolate(raft_member id, bool partitioned)
{
    for (uint32_t k = 0; k < c->count; k++) c->partitioned[id - 1][k] = c->partitioned[k][id - 1] = partitioned;
}

TEST(a_lease_counts_from_the_begin_of_the_round_and_ends)
{
    open_led(3, 0);
    cores_pass(c, 61 * MS, false); /* a round leaves now */
    uint64_t begun_ns = c->now_ns;
    c->now_ns += 100 * MS;
    cores_deliver_to(c, 2);
    cores_deliver_to(c, 1); /* the round is answered late */
    isolate(1, true);
    c->now_ns = begun_ns + 200 * MS;
    ck_assert(is_read_at_once());
    c->now_ns = begun_ns + 270 * MS;
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(a_lease_of_a_round_whose_time_is_forgotten_is_none)
{
    open_led_beating(3, 0, 3 * MS); /* more than 64 rounds begin within a lease */
    ck_assert(is_read_at_once());
    isolate(1, true);
    cores_pass(c, 280 * MS, true);
    ck_assert(raft_is_leader(lead->raft));
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(reads_that_wait_for_a_round_are_answered_by_a_lease_that_comes)
{
    open_led(3, 0);
    c->now_ns += 290 * MS;
    ck_assert(!is_read_at_once());
    cores_settle(c);
    ck_assert(is_read_at_once());
    ck_assert_uint_eq(c->reads_answered, 2);
    cores_close(c);
}

TEST(learners_give_no_lease) /* T17 */
{
    open_led(5, 2);
    isolate(2, true);
    isolate(3, true);
    cores_pass(c, 280 * MS, true); /* both learners answer all the time */
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(a_lease_in_a_joint_configuration_needs_both_majorities) /* T17 */
{
    open_led(5, 2);
    /* The voters change from 1, 2, 3 to 1, 4, 5. The test stays in the joint configuration. */
    struct raft_configuration target = c->configuration;
    for (uint32_t i = 0; i < 5; i++) target.members[i].role = i == 0 || i >= 3 ? RAFT_VOTER : RAFT_LEARNER;
    c->leave_at_once = false;
    ck_assert_int_eq(cores_change(lead, &target, false), RAFT_CHANGE_MAY);
    cores_settle(c);
    cores_pass(c, 61 * MS, true);
    ck_assert(is_read_at_once());
    isolate(4, true);
    isolate(5, true);
    cores_pass(c, 275 * MS, true); /* only the old majority answers */
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(no_lease_before_an_entry_of_the_own_term_is_committed) /* T46 */
{
    c = cores_open(3, 0, 3);
    c->options.lease_ns = 270 * MS;
    cores_lead_uncommitted(c);
    lead = cores_core(c, 1);
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(no_lease_read_once_a_successor_was_asked_for_in_this_term) /* T16 */
{
    open_led(3, 0);
    ck_assert(is_read_at_once());
    ck_assert_int_eq(cores_transfer(lead, 2), 0);
    ck_assert(!is_read_at_once());
    cores_drop_all(c); /* the transfer request is lost */
    cores_pass(c, 400 * MS, true);
    ck_assert(!cores_status(c, 1).transferring);
    ck_assert(raft_is_leader(lead->raft));
    ck_assert(!is_read_at_once()); /* the request might still be on its way */
    cores_settle(c);
    ck_assert_uint_eq(c->reads_refused, 0);
    cores_close(c);
}

TEST(no_lease_read_while_the_target_catches_up) /* T16 */
{
    open_led(3, 0);
    c->partitioned[0][1] = true;
    cores_propose(lead, 100, false);
    cores_settle(c);
    ck_assert_int_eq(cores_transfer(lead, 2), 0);
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_TIMEOUT_NOW));
    ck_assert(!is_read_at_once());
    cores_close(c);
}

TEST(a_hangup_makes_no_candidate_of_who_has_promised)
{
    open_led(3, 0);
    c->partitioned[0][2] = c->partitioned[2][0] = true; /* core 3 is isolated, so the lease depends on core 2 alone */
    cores_pass(c, 700 * MS, true);
    ck_assert(is_read_at_once());
    isolate(1, true);
    struct raft_event hangup = {.type = RAFT_EVENT_HANGUP, .as.hangup.from = 1};
    cores_step(cores_core(c, 2), &hangup, false);
    cores_pass(c, 200 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    ck_assert(is_read_at_once());
    cores_pass(c, 2000 * MS, true);
    ck_assert_uint_ne(cores_leader(c), 1);
    cores_close(c);
}

TEST(who_hears_a_leader_votes_for_nobody_else_in_its_time) /* leases depend on this promise */
{
    open_led(3, 0);
    cores_pass(c, 61 * MS, true);
    isolate(1, true);
    /* The promise holds when the connection to the leader ends. */
    struct raft_event hangup = {.type = RAFT_EVENT_HANGUP, .as.hangup.from = 1};
    cores_step(cores_core(c, 2), &hangup, false);
    cores_step(cores_core(c, 3), &hangup, false);
    cores_pass(c, 200 * MS, true);
    ck_assert_uint_eq(cores_leader(c), 1);
    ck_assert(is_read_at_once());
    /* The promise also holds when the voter's term rises above the leader's. */
    const struct raft_message reply = {
        .type = RAFT_REQUEST_VOTE_RESPONSE, .from = 3, .to = 2, .term = 9, .as.vote_response.campaign_term = 9};
    const struct raft_message vote = {.type = RAFT_REQUEST_VOTE,
                                      .from = 3,
                                      .to = 2,
                                      .term = 9,
                                      .as.vote = {.campaign_term = 9, .last_index = 99, .last_term = 8}};
    cores_inject(cores_core(c, 2), &reply, NULL, 0);
    ck_assert_uint_eq(cores_status(c, 2).term, 9);
    cores_inject(cores_core(c, 2), &vote, NULL, 0);
    ck_assert_uint_eq(cores_status(c, 2).vote, 0);
    c->now_ns += 300 * MS;
    cores_inject(cores_core(c, 2), &vote, NULL, 0);
    ck_assert_uint_eq(cores_status(c, 2).vote, 3);
    cores_close(c);
}

TEST(who_starts_grants_nothing_for_a_longest_election_timeout) /* an earlier promise may still hold */
{
    open_led(3, 0);
    cores_crash(c, 2, RAFT_PERSISTS_MAX);
    isolate(1, true);
    cores_start(c, 2);
    const struct raft_message ask = {.type = RAFT_PRE_VOTE,
                                     .from = 3,
                                     .to = 2,
                                     .term = 1,
                                     .as.vote = {.campaign_term = 9, .last_index = 99, .last_term = 8}};
    cores_inject(cores_core(c, 2), &ask, NULL, 0);
    ck_assert(!cores_sent(c, 2, 3, RAFT_PRE_VOTE_RESPONSE)->as.vote_response.granted);
    cores_drop_all(c);
    c->now_ns += 599 * MS;
    cores_inject(cores_core(c, 2), &ask, NULL, 0);
    ck_assert(!cores_sent(c, 2, 3, RAFT_PRE_VOTE_RESPONSE)->as.vote_response.granted);
    cores_drop_all(c);
    c->now_ns += 2 * MS;
    cores_inject(cores_core(c, 2), &ask, NULL, 0);
    ck_assert(cores_sent(c, 2, 3, RAFT_PRE_VOTE_RESPONSE)->as.vote_response.granted);
    cores_close(c);
}

/* Cores 2 and 3 restart with a shorter timeout. Their earlier promises to core 1 keep the original length. */
TEST(who_starts_keeps_the_promise_of_the_process_before_it_whatever_the_setting_is_now)
{
    for (int leases = 0; leases < 2; leases++) {
        open_led(3, 0);
        isolate(1, true);
        c->options.lease_ns = leases ? 270 * MS : 0;
        c->promise_ns = 5000 * MS;
        for (raft_member id = 2; id <= 3; id++) {
            cores_crash(c, id, RAFT_PERSISTS_MAX);
            cores_start(c, id);
        }
        for (unsigned ms = 0; ms < 4990; ms += 10) {
            cores_pass(c, 10 * MS, true);
            ck_assert(!raft_is_leader(cores_core(c, 2)->raft) && !raft_is_leader(cores_core(c, 3)->raft));
        }
        cores_pass(c, 3000 * MS, true);
        ck_assert(raft_is_leader(cores_core(c, 2)->raft) || raft_is_leader(cores_core(c, 3)->raft));
        cores_close(c);
    }
}
