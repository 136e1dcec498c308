/* SPDX-License-Identifier: Apache-2.0 */
/* test_client_sessions.c - tests the client's sessions against fake_cluster.py, which has a window of 8. A command of
 * unknown fate is sent again with the same seq and applied once (E10). C2, C3 and C5 are client.h's rules. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "clients/c/internal.h"
#include "tests/support/unit.h"
#include "tests/unit/client/fake.h"

enum { WINDOW = 8 };

static struct lockstep_client *client;

static void set_up(void)
{
    client = client_with(fake.all, true);
}

static void tear_down(void)
{
    lockstep_client_close(client);
    client_clock_silence(NULL);
    clock_set_wall_speed(0);
    tell("map none");
    tell("sessions 1000");
    tell("refusals 1000000");
    callbacks_were_right();
}

TEST_FIXTURE(set_up, tear_down);

static void sessions_are(int *opened, int *kept, int *closed)
{
    char text[64];
    ask("totals", text, sizeof text);
    ck_assert_int_eq(sscanf(text, "%d opened %d kept %d closed", opened, kept, closed), 3);
}

TEST(a_session_is_opened_for_the_first_proposal_and_serves_all)
{
    int before, after, kept, closed;
    sessions_are(&before, &kept, &closed);
    check_reply(query(client, "hello", LOCKSTEP_LOCAL), "local"); /* a query needs no session */
    sessions_are(&after, &kept, &closed);
    ck_assert_int_eq(after, before);
    for (uint64_t i = 1; i <= 20; i++) { /* more than the window */
        struct lockstep_result result = propose(client, "echo a", 0);
        check_reply(result, "a");
        ck_assert_uint_ne(result.session, 0);
        ck_assert_uint_eq(result.seq, i);
    }
    sessions_are(&after, &kept, &closed);
    ck_assert_int_eq(after, before + 1);
}

TEST(what_is_unknown_is_sent_again_and_applied_once) /* C2, T59 */
{
    check_reply(propose(client, "lost1 x", 0), "once");
    ck_assert_int_eq(seen("lost1 x"), 2);
    ck_assert_int_eq(applied("lost1 x"), 1);
    check_reply(propose(client, "gone1 x", 0), "x");
    ck_assert_int_eq(seen("gone1 x"), 2);
    ck_assert_int_eq(applied("gone1 x"), 1);
}

TEST(a_node_that_hangs_is_left_for_another_try) /* before the proposal's deadline */
{
    uint64_t begin_ms = clock_now_ms();
    expect_hang("hang1 x");
    check_reply(propose(client, "hang1 x", 0), "once");
    ck_assert_int_eq(applied("hang1 x"), 1);
    ck_assert_uint_ge(clock_now_ms() - begin_ms, 900);
}

TEST(unknown_is_left_for_the_deadline) /* C2 */
{
    check_reply(propose(client, "echo a", 0), "a");
    struct lockstep_result result = propose(client, "lost", 700);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    ck_assert_int_eq(result.error, LOCKSTEP_ETIMEDOUT);
    ck_assert_str_ne(result.text, "");
    ck_assert_int_gt(seen("lost"), 2);
}

TEST(a_connection_that_breaks_loses_nothing)
{
    check_reply(propose(client, "echo warm", 0), "warm");
    struct lockstep_proposal proposal = {.command = "hang1 break", .command_bytes = 11};
    struct lockstep_result result = {0};
    tell("leader 1");
    check_reply(propose(client, "echo moved", 0), "moved"); /* the client is connected to node 1 now */
    tell("leader 0");
    tell("stop 1");
    expect_hang("hang1 break");
    ck_assert_int_eq(lockstep_propose_wait(client, &proposal, &result), 0);
    ck_assert_int_eq(applied("hang1 break"), 1);
    tell("start 1");
}

TEST(a_proposal_with_an_idempotency_key_is_repeated_without_a_session)
{
    struct lockstep_proposal proposal = {.command = "lost1 key", .command_bytes = 9, .idempotency_key = "k-1"};
    struct lockstep_result result;
    for (int i = 0; i < 2; i++) {
        lockstep_propose_wait(client, &proposal, &result);
        check_reply(result, "once");
    }
    ck_assert(result.session == 0 && seen("lost1 key") == 3 && applied("lost1 key") == 1);
    static const char *const wrong[] = {"", "a b", "a\r\n", "\xc3\xa4"};
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++) {
        proposal.idempotency_key = wrong[i];
        ck_assert_int_eq(lockstep_propose_wait(client, &proposal, &result), LOCKSTEP_EINVAL);
    }
}

TEST(an_unknown_proposal_is_not_repeated_once_its_key_may_be_forgotten) /* C2 */
{
    struct lockstep_proposal proposal = {
        .command = "lost key", .command_bytes = 8, .idempotency_key = "k-2", .deadline_ms = 120000};
    struct lockstep_result result;
    clock_set_wall_speed(1);
    uint64_t begin_ms = clock_now_ms();
    ck_assert_int_eq(lockstep_propose_wait(client, &proposal, &result), LOCKSTEP_EUNKNOWN);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    ck_assert_ptr_nonnull(strstr(result.text, "may forget its key"));
    ck_assert_uint_ge(clock_now_ms() - begin_ms, 30000);
    ck_assert_uint_lt(clock_now_ms() - begin_ms, 60000);
}

TEST(a_key_ages_while_the_host_is_suspended) /* C2 */
{
    struct lockstep_proposal proposal = {
        .command = "lost nap", .command_bytes = 8, .idempotency_key = "k-3", .deadline_ms = 20000};
    struct lockstep_result result;
    clock_set_wall_speed(10000);

    ck_assert_int_eq(lockstep_propose_wait(client, &proposal, &result), LOCKSTEP_EUNKNOWN);
    ck_assert_ptr_nonnull(strstr(result.text, "may forget its key"));
}

/* A message with a deferred reply; valid until the next call. */
static struct lockstep_proposal deferred(const char *address)
{
    static char bytes[64];
    return (struct lockstep_proposal){.command = bytes,
                                      .command_bytes = lockstep_ask_write(bytes, sizeof bytes, address, "defer", ""),
                                      .kind = LOCKSTEP_COMMAND_ASK};
}

static struct lockstep_result defer(const char *address)
{
    const struct lockstep_proposal proposal = deferred(address);
    struct lockstep_result result;
    (void)lockstep_propose_wait(client, &proposal, &result);
    return result;
}

static void count_reply(void *count, const struct lockstep_result *result)
{
    expect(result->error == 0 && result->code == 0, "a deferred reply", result->code, result->text);
    ++*(int *)count;
}

TEST(proposals_that_wait_for_replies_hold_neither_the_window_nor_the_connection) /* C7 */
{
    struct lockstep_proposal proposal = deferred("t/many");
    int ended = 0;
    proposal.deadline_ms = 3600000;
    check_reply(propose(client, "echo warm", 0), "warm");
    struct endpoint *leader = &client->endpoints[client->current];
    leader->awaiting = CLIENT_AWAITING_MAX - WINDOW - 1;
    for (int i = 0; i < 2 * WINDOW; i++) ck_assert_int_eq(lockstep_propose(client, &proposal, count_reply, &ended), 0);
    POLL_UNTIL(client, seen("reply many") >= 2 * WINDOW);
    check_reply(propose(client, "echo next", 0), "next");
    ck_assert_uint_eq(leader->awaiting, CLIENT_AWAITING_MAX);
    ck_assert_int_eq(ended, 0);
    leader->awaiting = WINDOW + 1;
    tell("reply many");
    POLL_UNTIL(client, ended == 2 * WINDOW);
}

TEST(the_query_for_a_reply_is_repeated_and_its_command_is_not) /* C7 */
{
    tell("reply restless");
    check_reply(defer("t/restless"), "at node 0");
    tell("reply shaky");
    struct lockstep_result result = defer("t/shaky");
    ck_assert(result.error == 0 && result.code == 0);
    ck_assert_uint_eq(result.index, result.position + 100); /* the command's, as the fake cluster counts */
    ck_assert(seen("defer shaky") == 1 && seen("reply shaky") == 5);
}

static bool awaits_reply(const struct lockstep_client *waiting)
{
    return waiting->heap_count > 0 && waiting->heap[0]->is_pending;
}

TEST(a_reply_that_is_too_late_leaves_the_command_applied_and_can_be_asked_for) /* C7 */
{
    uint64_t begin_ms = clock_now_ms();
    client->options.reply_deadline_ms = 2 * LOCKSTEP_DEADLINE_MS_DEFAULT;
    client_clock_silence(awaits_reply);
    struct lockstep_result result = defer("t/late");
    ck_assert_uint_ge(clock_now_ms() - begin_ms, 2 * LOCKSTEP_DEADLINE_MS_DEFAULT);
    client_clock_silence(NULL);
    ck_assert(result.error == LOCKSTEP_ETIMEDOUT && result.fate == LOCKSTEP_APPLIED && result.code == LOCKSTEP_PENDING);
    char bytes[64];
    const struct pb_pending_reply pending = pb_error_of(result.code, result_reply(&result)).pending;
    ck_assert(slice_is(pending.address, "t/late") && pending.number == 7);
    const struct method_request request = {.kind = KIND_AWAIT_REPLY,
                                           .bytes = slice_between(bytes, pb_write(bytes, &pending))};
    tell("reply late");
    ck_assert_int_eq(client_request_wait(client, &request, &result), 0);
    ck_assert_int_eq(result.code, 0);
}

static void keep_result(void *kept, const struct lockstep_result *result)
{
    *(struct lockstep_result *)kept = *result;
}

TEST(a_restore_makes_the_fate_of_a_pending_command_unknown) /* C7 */
{
    const struct lockstep_proposal proposal = deferred("t/restored");
    struct lockstep_result result = {0};
    ck_assert_int_eq(lockstep_propose(client, &proposal, keep_result, &result), 0);
    POLL_UNTIL(client, seen("reply restored") > 0);
    tell("again");
    tell("stop 0");
    POLL_UNTIL(client, result.fate != 0);
    tell("start 0");
    ck_assert(result.error == LOCKSTEP_ENOTFOUND && result.fate == LOCKSTEP_UNKNOWN);
    ck_assert_int_eq(seen("defer restored"), 1);
}

static struct lockstep_result read_entity(void)
{
    char bytes[64];
    const struct lockstep_query query = {.query = bytes,
                                         .query_bytes = lockstep_ask_write(bytes, sizeof bytes, "t/1", "total", ""),
                                         .kind = LOCKSTEP_QUERY_READ};
    struct lockstep_result result;
    (void)lockstep_query_wait(client, &query, &result);
    return result;
}

TEST(a_routed_call_names_its_shard_and_a_refusal_brings_a_newer_map) /* SH14 */
{
    for (unsigned incarnation = 0; incarnation < 2; incarnation++) {
        char reply[64];
        tell("again");
        tell("map serving 1");
        snprintf(reply, sizeof reply, "at node 1 of %016" PRIx64, query(client, "x", LOCKSTEP_LOCAL).cluster_id);
        check_reply(read_entity(), reply);
    }
}

TEST(the_map_of_a_fenced_shard_leads_nowhere) /* SH14 */
{
    struct lockstep_result result;
    const int reads = seen("read at 1");
    lockstep_client_close(client);
    client = client_of_node(0);
    tell("map fenced 1");
    result = read_entity();
    ck_assert(result.error == LOCKSTEP_EUNAVAILABLE && result.fate == LOCKSTEP_NOT_APPENDED);
    ck_assert_int_eq(seen("read at 1"), reads);
    ck_assert_int_eq(lockstep_client_shards_wait(client, &result), 0);
    ck_assert_ptr_eq(lockstep_client_shard(client, 0, NULL), client);
    ck_assert_ptr_null(client->next_shard);
}

static int read_after(uint64_t index, uint64_t cluster_id)
{
    const struct lockstep_query query = {
        .query = "x", .query_bytes = 1, .consistency = LOCKSTEP_LOCAL, .min_index = index, .cluster_id = cluster_id};
    struct lockstep_result result;
    return lockstep_query_wait(client, &query, &result);
}

TEST(an_index_from_an_earlier_incarnation_is_refused)
{
    struct lockstep_result old = propose(client, "echo a", 0);
    ck_assert_uint_ne(old.cluster_id, 0);
    ck_assert_int_eq(read_after(old.index, old.cluster_id), 0);
    ck_assert_int_eq(read_after(old.index, 0), LOCKSTEP_EINVAL);
    tell("again");
    ck_assert_int_eq(read_after(old.index, old.cluster_id), LOCKSTEP_ENOTFOUND);
    struct lockstep_result new = propose(client, "echo b", 0); /* in a session of the new incarnation */
    check_reply(new, "b");
    ck_assert_uint_ne(new.cluster_id, old.cluster_id);
    ck_assert_int_eq(read_after(new.index, new.cluster_id), 0);
    ck_assert_int_eq(read_after(old.index, old.cluster_id), LOCKSTEP_ENOTFOUND);
}

TEST(a_session_that_ended_is_replaced_for_what_surely_was_not_applied) /* C5 */
{
    struct lockstep_result first = propose(client, "echo a", 0), second;
    uint64_t session = first.session;
    second = propose(client, "expire x", 0); /* the session ends before this command arrives */
    check_reply(second, "x");
    ck_assert_uint_ne(second.session, session);
    ck_assert_uint_eq(second.seq, 1);
    ck_assert_int_eq(seen("expire x"), 2);
    ck_assert_int_eq(applied("expire x"), 1);
}

TEST(a_session_that_ended_is_told_to_what_may_have_been_applied) /* C5: the session is not replaced silently */
{
    struct lockstep_result result = propose(client, "expire1 x", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_ENOTFOUND);
    ck_assert_int_eq(result.fate, LOCKSTEP_UNKNOWN);
    ck_assert_int_eq(applied("expire1 x"), 1);
    check_reply(propose(client, "echo after", 0), "after");
}

TEST(an_idle_session_is_kept) /* a keep-alive is sent after a third of the 600 ms expiry */
{
    int opened, before, after, closed;
    tell("expiry 600");
    struct lockstep_result result = propose(client, "echo a", 0);
    tell("expiry 60000");
    uint64_t session = result.session;
    sessions_are(&opened, &before, &closed);
    uint64_t begin_ms = clock_now_ms();
    POLL_UNTIL(client, (sessions_are(&opened, &after, &closed), after >= before + 3));
    ck_assert_uint_eq(clock_now_ms() - begin_ms, 600);
    ck_assert_uint_eq(lockstep_client_running(client), 0); /* keep-alives do not count */
    ck_assert_uint_eq(propose(client, "echo b", 0).session, session);
}

static void expect_no_session(void)
{
    struct lockstep_result result = propose(client, "echo a", 300);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_int_eq(result.error, LOCKSTEP_EFULL);
}

TEST(no_more_sessions_is_waited_for_and_told_at_the_deadline)
{
    tell("sessions 0");
    expect_no_session();
    tell("sessions 1000");
    check_reply(propose(client, "echo a", 0), "a");
}

TEST(no_more_sessions_is_told_even_while_it_is_asked_again) /* the error is not a timeout */
{
    tell("sessions 0");
    tell("refusals 1"); /* after one refusal, requests for a session get no answer */
    expect_hang("unanswered OpenSession");
    expect_no_session();
}

struct window_test {
    int out, most, ended;
};

static void window_ended(void *context, const struct lockstep_result *result)
{
    struct window_test *t = context;
    expect(result->error == 0, "an error", result->error, result->text);
    t->ended++;
}

TEST(no_more_commands_run_than_the_window_holds) /* E10: seq s only when all at or below s - W are answered */
{
    struct window_test t = {0};
    struct lockstep_proposal proposal = {.command = "echo w", .command_bytes = 6};
    for (int i = 0; i < 100; i++) ck_assert_int_eq(lockstep_propose(client, &proposal, window_ended, &t), 0);
    proposal = (struct lockstep_proposal){.command = "lost1 w", .command_bytes = 7};
    ck_assert_int_eq(lockstep_propose(client, &proposal, window_ended, &t), 0);
    POLL_UNTIL(client, t.ended == 101);
    ck_assert_int_eq(applied("echo w"), 100);
    ck_assert_int_eq(applied("lost1 w"), 1);
}

TEST(an_applications_own_numbers_are_repeated_as_well)
{
    struct lockstep_client *bare = client_with(fake.all, false);
    struct lockstep_result first = propose(client, "echo a", 0), result;
    struct lockstep_proposal proposal = {
        .command = "lost1 own", .command_bytes = 9, .session = first.session, .seq = first.seq + 1};
    ck_assert_int_eq(lockstep_propose_wait(bare, &proposal, &result), 0);
    ck_assert_int_eq(seen("lost1 own"), 2);
    ck_assert_int_eq(applied("lost1 own"), 1);
    lockstep_client_close(bare);
}

/* --- streams --- */

struct stream_test {
    struct lockstep_stream *stream;
    uint64_t next_tag, last_position, last_seq;
    int applied, unknown, not_appended, losses, last_error, last_loss;
};

static void stream_answered(void *context, uint64_t tag, const struct lockstep_result *results, uint32_t count)
{
    struct stream_test *t = context;
    expect(tag == t->next_tag, "not the next message", (int64_t)tag, "");
    t->next_tag++;
    for (uint32_t i = 0; i < count; i++) {
        if (results[i].fate == LOCKSTEP_APPLIED) t->applied++;
        if (results[i].fate == LOCKSTEP_UNKNOWN) t->unknown++;
        if (results[i].fate == LOCKSTEP_NOT_APPENDED) t->not_appended++;
        if (results[i].error != 0) t->last_error = results[i].error;
        if (results[i].error != 0) continue;
        expect(results[i].position > t->last_position, "a position not after the last", (int64_t)results[i].position,
               "");
        t->last_position = results[i].position;
        t->last_seq = results[i].seq;
    }
}

static void stream_was_lost(void *context, int error, const char *text)
{
    struct stream_test *t = context;
    expect(text[0] != 0, "lost without a word", error, text);
    t->losses++;
    t->last_loss = error;
}

static void stream_open(struct stream_test *t, uint32_t deadline_ms)
{
    *t = (struct stream_test){0};
    struct lockstep_stream_options options = {.size = sizeof options,
                                              .messages_max = 4,
                                              .commands_max = 2,
                                              .context = t,
                                              .deadline_ms = deadline_ms,
                                              .answered = stream_answered,
                                              .lost = stream_was_lost};
    ck_assert_int_eq(lockstep_stream_open(client, &options, &t->stream), 0);
}

static void send_two(struct stream_test *t, uint64_t tag, const char *first, const char *second)
{
    struct lockstep_proposal proposals[2] = {{.command = first, .command_bytes = strlen(first)},
                                             {.command = second, .command_bytes = strlen(second)}};
    POLL_UNTIL(client, lockstep_stream_capacity(t->stream) > 0);
    ck_assert_int_eq(lockstep_stream_send(t->stream, proposals, 2, tag), 0);
}

TEST(a_stream_sends_again_what_was_unanswered_when_it_lost_its_server) /* C3 */
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "echo s1", "echo s2");
    send_two(&t, 1, "end1 s3", "echo s4"); /* the call ends here: s3 is in the log, s4 is not */
    send_two(&t, 2, "echo s5", "echo s6");
    send_two(&t, 3, "echo s7", "lost1 s8");
    POLL_UNTIL(client, t.next_tag == 4);
    ck_assert_int_eq(t.applied, 8);
    ck_assert_int_ge(t.losses, 1);
    static const char *const commands[] = {"echo s1", "echo s2", "end1 s3", "echo s4",
                                           "echo s5", "echo s6", "echo s7", "lost1 s8"};
    for (int i = 0; i < 8; i++) ck_assert_msg(applied(commands[i]) == 1, "%s", commands[i]);
    ck_assert_uint_eq(t.last_seq, 8);
    lockstep_stream_close(t.stream);
}

TEST(a_stream_survives_the_death_of_its_node_with_every_command_applied_once) /* C3, T59 */
{
    struct stream_test t;
    char command[32];
    stream_open(&t, 0);
    int dead = -1;
    for (uint64_t tag = 0; tag < 60; tag++) {
        if (tag % 20 == 10) { /* the leader stops, and the next node takes over */
            int leader = (int)(tag / 20) % NODES;
            tell("leader %d", (leader + 1) % NODES);
            tell("stop %d", leader);
            if (dead >= 0) tell("start %d", dead);
            dead = leader;
        }
        snprintf(command, sizeof command, "echo d%d", (int)tag);
        send_two(&t, tag, command, "echo d");
    }
    POLL_UNTIL(client, t.next_tag == 60);
    ck_assert_int_eq(t.applied, 120);
    ck_assert_int_eq(t.unknown, 0);
    lockstep_stream_close(t.stream);
    tell("start %d", dead);
    tell("leader 0");
    for (int tag = 0; tag < 60; tag++) {
        snprintf(command, sizeof command, "echo d%d", tag);
        ck_assert_int_eq(applied(command), 1);
    }
    ck_assert_int_eq(applied("echo d"), 60);
}

TEST(a_streams_message_that_is_late_is_unknown_and_the_others_go_on)
{
    struct stream_test t;
    stream_open(&t, 1200);
    expect_hang("hang");
    send_two(&t, 0, "hang", "echo l1"); /* every copy of this message hangs */
    POLL_UNTIL(client, t.losses == 1);
    expect_hang("hang");
    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_int_eq(t.unknown, 2);
    send_two(&t, 1, "echo l2", "echo l3");
    POLL_UNTIL(client, t.next_tag == 2);
    ck_assert_int_eq(t.applied, 2);
    lockstep_stream_close(t.stream);
}

static void keep_error(void *context, const struct lockstep_result *result)
{
    *(int *)context = result->error;
}

/* Node 0 leads, and gets a command that it does not answer. *ret is 1 until the proposal ends. */
static void propose_to_silence(const char *command, int *ret)
{
    struct lockstep_proposal proposal = {.command = command, .command_bytes = strlen(command)};
    tell("leader 0");
    *ret = 1;
    ck_assert_int_eq(lockstep_propose(client, &proposal, keep_error, ret), 0);
    POLL_UNTIL(client, seen(command) == 1);
}

static bool is_searching(void)
{
    for (uint32_t i = 0; i < client->endpoint_count; i++)
        if (client->endpoints[i].locate != LOCATE_NONE) return true;
    return search_deadline_ns(client) <= client_now_ns();
}

/* Less than CLIENT_QUIET_MS pass, and every question of the search is answered. */
static void stay_silent(void)
{
    for (int ms = 0; ms < 900; ms += 10) {
        clock_advance_ms(10);
        POLL_UNTIL(client, !is_searching());
    }
}

TEST(calls_and_streams_leave_a_silent_leader_as_soon_as_another_node_leads)
{
    struct stream_test t;
    int error;
    tell("leader 0");
    stream_open(&t, 0);
    send_two(&t, 0, "hang1 f1", "echo f2");
    POLL_UNTIL(client, applied("hang1 f1") == 1);
    propose_to_silence("hang1 f3", &error);
    tell("leader 2");
    stay_silent();
    POLL_UNTIL(client, error != 1 && t.next_tag == 1);
    ck_assert_int_eq(error, 0);
    ck_assert_int_eq(t.applied, 2);
    ck_assert_int_eq(applied("hang1 f1") + applied("echo f2") + applied("hang1 f3"), 3);
    lockstep_stream_close(t.stream);
    tell("leader 0");
}

TEST(a_slow_leader_is_not_left_and_the_others_are_seldom_asked)
{
    static int error;
    int before = seen("Locate");
    propose_to_silence("hang slow", &error);
    stay_silent();
    ck_assert_int_eq(client->heap[0]->attempts, 1);
    ck_assert_int_gt(seen("Locate") - before, 0);
    ck_assert_int_le(seen("Locate") - before, 13);
}

/* Let time pass in steps of step_ms, and wait for the answer to each ping. */
static void pass_with_pings(unsigned total_ms, unsigned step_ms)
{
    for (unsigned ms = 0; ms < total_ms; ms += step_ms) {
        clock_advance_ms(step_ms);
        ck_assert_int_eq(lockstep_client_poll(client, 0), 0);
        POLL_UNTIL(client, !client->endpoints[0].ping.is_running);
    }
}

TEST(slow_calls_and_streams_stay_at_a_node_for_as_long_as_it_is_serving)
{
    static struct stream_test t;
    static int error;
    tell("leader 0");
    tell("serving yes");
    stream_open(&t, 0);
    send_two(&t, 0, "hang1 ping1", "echo ping2");
    POLL_UNTIL(client, applied("hang1 ping1") == 1);
    propose_to_silence("hang1 ping3", &error);

    pass_with_pings(1500, 100);
    pass_with_pings(1500, 1500); /* the application does not poll */
    tell("serving no");
    ck_assert_int_eq(seen("hang1 ping1") + seen("hang1 ping3"), 2);
    ck_assert_int_eq(t.losses, 0);

    pass_with_pings(1200, 100);
    POLL_UNTIL(client, error != 1 && t.next_tag == 1);
    ck_assert_int_eq(error, 0);
    lockstep_stream_close(t.stream);
}

TEST(a_slow_leader_with_two_addresses_gets_one_more_copy_at_most)
{
    static int error;
    tell("hint 127.1:%d", fake.ports[0]);
    propose_to_silence("hang twice", &error);
    stay_silent();
    tell("hint ");
    ck_assert_int_le(client->heap[0]->attempts, 2);
}

TEST(a_command_without_a_session_is_not_sent_to_the_new_leader) /* C2 */
{
    static int error;
    lockstep_client_close(client);
    client = client_of(fake.all);
    propose_to_silence("hang alone", &error);
    tell("leader 2");
    stay_silent();
    tell("leader 0");
    ck_assert_int_eq(client->current, 2);
    ck_assert_int_eq(client->heap[0]->attempts, 1);
}

TEST(a_stream_whose_session_ended_says_so_and_goes_on_in_another) /* C5 */
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "echo e1", "expire e2");
    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_int_eq(t.applied, 1);
    ck_assert_int_eq(t.not_appended, 1);
    ck_assert_int_eq(t.last_error, LOCKSTEP_ENOTFOUND);
    send_two(&t, 1, "echo e3", "echo e4");
    POLL_UNTIL(client, t.next_tag == 2);
    ck_assert_int_eq(t.applied, 3);
    ck_assert_uint_eq(t.last_seq, 2); /* counted in the new session */
    lockstep_stream_close(t.stream);
}

TEST(a_stream_that_is_refused_a_session_says_so_and_goes_on_when_it_gets_one)
{
    struct stream_test t;
    tell("sessions -1");
    stream_open(&t, 0);
    POLL_UNTIL(client, t.losses >= 2 && t.last_loss == LOCKSTEP_EINVAL);
    ck_assert_uint_eq(lockstep_stream_capacity(t.stream), 0);
    tell("sessions 1000");
    send_two(&t, 0, "echo r1", "echo r2");
    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_int_eq(t.applied, 2);
    lockstep_stream_close(t.stream);
}

TEST(a_closed_stream_says_goodbye)
{
    int opened, kept, before, after = 0;
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "echo g1", "echo g2");
    POLL_UNTIL(client, t.next_tag == 1);
    sessions_are(&opened, &kept, &before);
    lockstep_stream_close(t.stream);
    POLL_UNTIL(client, (sessions_are(&opened, &kept, &after), after > before));
    ck_assert_int_eq(after, before + 1);
}

TEST(a_stream_keeps_to_its_sessions_window)
{
    struct stream_test t;
    stream_open(&t, 0);
    POLL_UNTIL(client, lockstep_stream_capacity(t.stream) > 0);
    ck_assert_uint_eq(lockstep_stream_capacity(t.stream), WINDOW / 2);
    struct lockstep_proposal own = {.command = "echo o", .command_bytes = 6, .session = 5, .seq = 1};
    ck_assert_int_eq(lockstep_stream_send(t.stream, &own, 1, 0), LOCKSTEP_EINVAL);
    send_two(&t, 0, "echo o1", "echo o2");
    ck_assert_uint_eq(lockstep_stream_capacity(t.stream), WINDOW / 2 - 1);
    POLL_UNTIL(client, t.next_tag == 1);
    lockstep_stream_close(t.stream);
}

TEST(requests_that_break_the_machine_are_not_repeated_and_free_the_window) /* X7 */
{
    struct lockstep_result result = propose(client, "skipped", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_ESKIPPED);
    ck_assert_int_eq(result.fate, LOCKSTEP_SKIPPED);
    ck_assert_uint_eq(result.position, 5000000000);
    ck_assert_str_eq(result.text, "a crash");
    ck_assert_int_eq(seen("skipped"), 2);
    for (int i = 0; i <= WINDOW; i++) result = propose(client, "quarantined", 0);
    ck_assert_int_eq(result.error, LOCKSTEP_EQUARANTINED);
    ck_assert_int_eq(result.fate, LOCKSTEP_NOT_APPENDED);
    ck_assert_int_eq(seen("quarantined"), WINDOW + 1);
    ck_assert_int_eq(query(client, "fault", LOCKSTEP_LOCAL).error, LOCKSTEP_EMACHINE);
    ck_assert_int_eq(seen("fault"), 1);
}

TEST(a_streams_quarantined_command_is_not_appended_unless_it_was_sent_before) /* C1 */
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "echo b1", "quarantined b2");
    send_two(&t, 1, "lost1 b3", "quarantined b4");
    POLL_UNTIL(client, t.next_tag == 2);
    ck_assert_int_eq(t.applied, 2);
    ck_assert_int_eq(t.not_appended, 1);
    ck_assert_int_eq(t.last_error, LOCKSTEP_EQUARANTINED);
    lockstep_stream_close(t.stream);
}

TEST(a_rejection_of_a_resent_message_leaves_its_outcome_unknown) /* C1 */
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "lost1 c1", "denied c2");
    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_int_eq(t.unknown, 1);
    ck_assert_int_eq(t.not_appended, 0);
    lockstep_stream_close(t.stream);
}

TEST(a_stream_that_is_denied_while_it_looks_for_the_leader_leaves_its_messages_unknown) /* C1 */
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "revoke d1", "echo d2");
    POLL_UNTIL(client, t.next_tag == 1);
    tell("grant");
    ck_assert_int_eq(applied("revoke d1"), 1);
    ck_assert_int_eq(t.last_error, LOCKSTEP_EDENIED);
    ck_assert_int_eq(t.unknown, 2);
    lockstep_stream_close(t.stream);
}

TEST(an_answer_renews_the_deadlines_of_a_bulk_loads_later_messages)
{
    struct stream_test t;
    stream_open(&t, 60000);
    stream_renew_deadlines_on_progress(t.stream);
    send_two(&t, 0, "echo f1", "full 2"); /* the back-off makes time pass */
    send_two(&t, 1, "echo f2", "hang f3");
    const struct stream_message *later = &t.stream->messages[1];
    const uint64_t first_deadline_ns = later->deadline_ns;

    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_uint_gt(later->deadline_ns, first_deadline_ns);
    lockstep_stream_close(t.stream);
}

TEST(a_stream_backs_off_while_the_node_is_busy)
{
    struct stream_test t;
    stream_open(&t, 0);
    send_two(&t, 0, "echo e1", "full 6");
    const uint64_t began_ns = client_now_ns();
    POLL_UNTIL(client, t.next_tag == 1);
    ck_assert_int_eq(t.applied, 2);
    ck_assert_uint_ge((client_now_ns() - began_ns) / 1000000, 10 + 20 + 40 + 80 + 160 + 320);
    lockstep_stream_close(t.stream);
}

int main(int argc, char **argv)
{
    if (argc != 3) {
        fprintf(stderr, "use: test_client_sessions fake_cluster.py PROTO_DIR\n");
        return 2;
    }
    fake_start(argv[1], argv[2]);
    int rc = unit_run();
    fake_stop();
    return rc;
}
