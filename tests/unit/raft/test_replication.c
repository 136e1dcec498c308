/* SPDX-License-Identifier: Apache-2.0 */
/* test_replication.c - a leader's entries reach the others and commit. Core 1 leads unless said otherwise. */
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

static void propose(uint32_t count, uint32_t bytes)
{
    for (uint32_t i = 0; i < count; i++) ck_assert_int_eq(cores_propose(lead, bytes, true), 0);
    cores_take(lead);
}

static int peer_of(const struct raft_status *status, raft_member id)
{
    for (uint32_t i = 0; i < status->peer_count; i++)
        if (status->peers[i].id == id) return (int)i;
    return -1;
}

static void drop_to(raft_member to, enum raft_message_type type)
{
    for (uint32_t i = 0; i < c->message_count;)
        if (c->messages[i]->message.to == to && c->messages[i]->message.type == type)
            cores_drop(c, i);
        else
            i++;
}

TEST(nothing_but_heartbeats_leaves_before_the_terms_first_entry) /* T24; one round trip saved */
{
    c = cores_open(3, 0, 1);
    c->propose_at_once = false;
    cores_start_all(c);
    c->now_ns += 600 * MS;
    cores_time(cores_core(c, 1));
    while (cores_status(c, 1).role != RAFT_LEADER) {
        if (c->message_count > 0) cores_deliver(c, 0, false, false);
        for (raft_member id = 1; id <= 3; id++)
            if (cores_core(c, id)->pending_count > 0) cores_disk_done(cores_core(c, id), false);
    }
    ck_assert_ptr_nonnull(cores_sent(c, 1, 2, RAFT_HEARTBEAT));
    ck_assert_ptr_null(cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES));
    ck_assert(raft_may_propose(cores_core(c, 1)->raft, 64));
    cores_propose(cores_core(c, 1), 64, false);
    ck_assert_ptr_nonnull(cores_sent(c, 1, 2, RAFT_APPEND_ENTRIES));
    ck_assert_ptr_nonnull(cores_sent(c, 1, 3, RAFT_APPEND_ENTRIES));
    cores_close(c);
}

TEST(a_leaders_own_entry_counts_once_durable) /* T28 */
{
    open_led(3);
    propose(1, 100);
    drop_to(3, RAFT_APPEND_ENTRIES);
    cores_deliver_to(c, 2);
    cores_disk_done(cores_core(c, 2), false);
    cores_deliver_to(c, 1);
    ck_assert_uint_eq(cores_status(c, 1).commit, 1); /* one disk of three */
    cores_disk_done(lead, false);
    ck_assert_uint_eq(cores_status(c, 1).commit, 2);
    cores_close(c);
}

TEST(appends_are_pipelined_and_carry_what_fits) /* thesis 10.2.1 */
{
    open_led(3);
    propose(40, 1000); /* four fit into one AppendEntries of 4,096 bytes */
    ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_APPEND_ENTRIES), 10);
    ck_assert_uint_eq(cores_status(c, 1).append_entries_inflight_max, 10);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).commit, 41);
    cores_close(c);
}

TEST(one_take_sends_a_bounded_number_of_appends)
{
    open_led(3);
    propose(30, 3000);
    ck_assert_uint_le(cores_sent_count(c, 1, 2, RAFT_APPEND_ENTRIES), RAFT_APPENDS_PER_PEER_MAX);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).commit, 31);
    cores_close(c);
}

TEST(bytes_in_flight_are_bounded_per_peer_and_one_large_entry_always_passes)
{
    c = cores_open(3, 0, 3);
    c->options.append_inflight_bytes_max = 5000;
    cores_start_all(c);
    cores_elect(c, 1);
    lead = cores_core(c, 1);
    propose(10, 1500);
    struct raft_status status = cores_status(c, 1);
    ck_assert_uint_le(status.peers[peer_of(&status, 2)].inflight_bytes, 5000);
    ck_assert_uint_ge(status.peers[peer_of(&status, 2)].inflight_bytes, 3500);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).commit, 11);
    propose(2, 9000);
    status = cores_status(c, 1);
    ck_assert_uint_eq(status.peers[peer_of(&status, 2)].inflight_appends, 1);
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).commit, 13);
    cores_close(c);
}

TEST(uncommitted_bytes_are_bounded_but_a_term_always_gets_its_first_entry) /* R10 */
{
    c = cores_open(3, 0, 3);
    c->options.uncommitted_bytes_max = 1000;
    cores_start_all(c);
    cores_elect(c, 1);
    lead = cores_core(c, 1);
    ck_assert_int_eq(cores_propose(lead, 5000, false), 0); /* a single entry may exceed the limit */
    ck_assert(!raft_may_propose(lead->raft, 1));
    struct raft_event event = {
        .type = RAFT_EVENT_PROPOSE, .now_ns = c->now_ns, .as.propose = {.index = lead->last + 1, .bytes = 1}};
    struct raft_result result;
    raft_step(lead->raft, &event, &result);
    ck_assert_int_eq(result.error, LOCKSTEP_EFULL);
    for (uint32_t i = 0; i < c->message_count; i++)
        if (c->messages[i]->message.to != 2) cores_drop(c, i--);
    cores_deliver_to(c, 2);
    cores_crash(c, 2, 9); /* 2 has the entry on disk, uncommitted, and will lead */
    cores_crash(c, 1, 9);
    cores_start(c, 2);
    c->now_ns += 600 * MS;
    cores_time(cores_core(c, 2));
    cores_drop_all(c);
    cores_elect(c, 2);
    ck_assert_uint_eq(cores_status(c, 2).commit, 3);
    ck_assert(raft_may_propose(cores_core(c, 2)->raft, 900)); /* the commit reduced the uncommitted bytes */
    cores_close(c);
}

TEST(a_new_leader_counts_what_it_inherited_as_uncommitted) /* R10 */
{
    c = cores_open(3, 0, 1);
    c->options.uncommitted_bytes_max = 1000;
    raft_term terms[10];
    for (uint32_t i = 0; i < 10; i++) terms[i] = 1;
    cores_lay_log(c, 1, terms, 10, 1, (struct raft_hard_state){.term = 1}); /* 900 bytes not known committed */
    c->committed[1] = cores_core(c, 1)->disk[1];
    c->committed_last = 1;
    cores_lay_log(c, 2, terms, 1, 1, (struct raft_hard_state){.term = 1});
    cores_start(c, 1);
    cores_start(c, 2);
    c->now_ns += 600 * MS;
    cores_time(cores_core(c, 1));
    while (cores_status(c, 1).role != RAFT_LEADER) {
        for (raft_member id = 1; id <= 2; id++)
            if (cores_core(c, id)->pending_count > 0) cores_disk_done(cores_core(c, id), false);
        if (c->message_count > 0) cores_deliver(c, 0, false, false);
    }
    ck_assert_uint_eq(cores_status(c, 1).last_index, 11); /* the term's first entry was accepted */
    ck_assert(!raft_may_propose(cores_core(c, 1)->raft, 100));
    ck_assert(raft_may_propose(cores_core(c, 1)->raft, 30));
    cores_settle(c);
    ck_assert_uint_eq(cores_status(c, 1).commit, 11);
    ck_assert(raft_may_propose(cores_core(c, 1)->raft, 1000));
    cores_close(c);
}

TEST(heartbeats_leave_on_time_whatever_is_stuck) /* T24: redpanda 20801 */
{
    open_led(3);
    propose(30, 4000);
    cores_drop_all(c);
    for (uint32_t i = 0; i < 4; i++) {
        cores_pass(c, 60 * MS, false);
        ck_assert_uint_eq(cores_sent_count(c, 1, 2, RAFT_HEARTBEAT), 1);
        cores_drop_all(c);
    }
    cores_close(c);
}

TEST(a_load_that_fails_is_asked_again_later)
{
    open_led(3);
    cores_crash(c, 3, 0);
    propose(20, 100);
    cores_settle(c);
    lead->ring_first = 10;
    cores_start(c, 3);
    while (!cores_load_done(lead, false, false)) {
        if (c->message_count > 0)
            cores_deliver(c, 0, false, false);
        else
            cores_pass(c, 10 * MS, false);
    }
    ck_assert(!cores_load_done(lead, false, false)); /* the load is not retried at once */
    cores_pass(c, 300 * MS, true);
    ck_assert_uint_eq(cores_status(c, 3).last_index, 21);
    cores_close(c);
}

TEST(a_load_that_outlives_the_leadership_is_dropped)
{
    open_led(3);
    cores_crash(c, 3, 0);
    propose(20, 100);
    cores_settle(c);
    lead->ring_first = 10;
    cores_start(c, 3);
    while (lead->loads[2].peer == 0) {
        if (c->message_count > 0)
            cores_deliver(c, 0, false, false);
        else
            cores_pass(c, 10 * MS, false);
    }
    struct raft_message newer = {.type = RAFT_HEARTBEAT, .from = 2, .to = 1, .term = 9};
    cores_drop_all(c);
    cores_inject(lead, &newer, NULL, 0);
    cores_drop_all(c);
    ck_assert(cores_load_done(lead, true, false));
    ck_assert_ptr_null(cores_sent(c, 1, 3, RAFT_APPEND_ENTRIES));
    cores_close(c);
}

TEST(a_peer_that_needs_compacted_entries_is_told_to_fetch_a_snapshot) /* T27 */
{
    static char memory[4 << 20] __attribute__((aligned(16)));
    static struct raft_effects fx;
    c = cores_open(3, 0, 1);
    struct raft_options options = c->options;
    options.self = 1;
    options.entries_context = cores_core(c, 1);
    cores_core(c, 1)->last = 12;
    for (raft_index i = 11; i <= 13; i++) cores_core(c, 1)->log[i].bytes = 64;
    struct raft_term_run run = {11, 1};
    struct raft_start start = {.hard_state = {.term = 1},
                               .base_index = 10,
                               .base_term = 1,
                               .last_index = 12,
                               .commit = 10,
                               .runs = &run,
                               .run_count = 1,
                               .configuration = c->configuration};
    struct raft *r = raft_open(memory, &options, &start, 0);
    struct raft_result result;
    struct raft_message m = {
        .type = RAFT_PRE_VOTE_RESPONSE, .from = 2, .to = 1, .term = 1, .as.vote_response = {2, true}};
    struct raft_event event = {.type = RAFT_EVENT_TIME, .now_ns = 600 * MS};
    raft_step(r, &event, &result);
    raft_take(r, 600 * MS, &fx);
    event.type = RAFT_EVENT_MESSAGE;
    event.as.message.message = &m;
    raft_step(r, &event, &result);
    raft_take(r, 600 * MS, &fx);
    raft_step(r, &(struct raft_event){.type = RAFT_EVENT_PERSISTED, .as.persisted = {fx.persist_seq}}, &result);
    m.type = RAFT_REQUEST_VOTE_RESPONSE;
    m.term = 2;
    raft_step(r, &event, &result);
    raft_take(r, 600 * MS, &fx);
    ck_assert_int_eq(fx.role, RAFT_LEADER);
    cores_core(c, 1)->last = 13;
    raft_step(r, &(struct raft_event){.type = RAFT_EVENT_PROPOSE, .as.propose = {.index = 13, .bytes = 64}}, &result);
    raft_take(r, 600 * MS, &fx);
    m = (struct raft_message){.type = RAFT_APPEND_ENTRIES_RESPONSE,
                              .from = 3,
                              .to = 1,
                              .term = 2,
                              .as.ack = {.rejected = true, .rejected_index = 12, .hint_index = 4, .hint_term = 1}};
    raft_step(r, &event, &result);
    raft_take(r, 600 * MS, &fx);
    raft_check(r);
    ck_assert_uint_eq(fx.send_count, 1);
    ck_assert_int_eq(fx.sends[0].message.type, RAFT_INSTALL_SNAPSHOT);
    ck_assert_uint_eq(fx.sends[0].message.as.install.index, 10);
    ck_assert_uint_eq(fx.load_count, 0);
    struct raft_status status;
    raft_status_read(r, &status);
    ck_assert_int_eq(status.peers[peer_of(&status, 3)].state, RAFT_PROGRESS_SNAPSHOT);
    ck_assert_int_eq(status.peers[peer_of(&status, 2)].state, RAFT_PROGRESS_PROBE);
    cores_core(c, 1)->last = 0;
    cores_close(c);
}

TEST(acks_from_strangers_and_impossible_acks_commit_nothing) /* T12, T21, T25, I1 */
{
    open_led(3);
    propose(1, 100);
    cores_disk_done(lead, false); /* one more ack would make a majority */
    struct raft_message m = {.type = RAFT_APPEND_ENTRIES_RESPONSE,
                             .from = 99,
                             .to = 1,
                             .term = 1,
                             .as.ack = {2, 2, 0, 0, 0, 0, false, false}};
    ck_assert_int_eq(cores_inject(lead, &m, NULL, 0), 0);
    m.from = 2;
    m.as.ack.durable_index = m.as.ack.validated_index = 3; /* entry 3 was never sent */
    ck_assert_int_eq(cores_inject(lead, &m, NULL, 0), LOCKSTEP_EINVAL);
    m.as.ack.validated_index = 1;
    m.as.ack.durable_index = 2;
    ck_assert_int_eq(cores_inject(lead, &m, NULL, 0), LOCKSTEP_EINVAL);
    m.as.ack.validated_index = 2;
    m.as.ack.round = 1u << 30; /* this round was never started */
    ck_assert_int_eq(cores_inject(lead, &m, NULL, 0), LOCKSTEP_EINVAL);
    ck_assert_uint_eq(cores_status(c, 1).commit, 1);
    cores_close(c);
}

TEST(replies_to_many_strangers_close_the_iteration_before_they_overflow)
{
    open_led(3);
    struct raft_message m = {.type = RAFT_PRE_VOTE, .to = 1, .term = 5, .as.vote = {.campaign_term = 6}};
    for (raft_member from = 100; from < 200; from++) {
        m.from = from;
        struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .now_ns = c->now_ns, .as.message = {.message = &m}};
        cores_step(lead, &event, true);
    }
    cores_take(lead);
    uint32_t replies = 0;
    for (raft_member from = 100; from < 200; from++) replies += cores_sent_count(c, 1, from, RAFT_PRE_VOTE_RESPONSE);
    ck_assert_uint_eq(replies, 100);
    cores_close(c);
}
