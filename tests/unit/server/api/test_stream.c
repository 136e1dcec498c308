/* SPDX-License-Identifier: Apache-2.0 */
/* test_stream.c - ProposeStream over real sockets, with a fake node: order, back-pressure and the final status. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/machine.h"
#include "proto/api/pb.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

static struct rig rig;
static struct client *client;
static struct grpc_client_call *call;

#define STREAM "/lockstep.v1.Lockstep/ProposeStream"

enum { MESSAGE_BYTES_MAX = 1 << 16 };

/* A message of `count` commands "c<first>", "c<first + 1>", ... */
static size_t message_of(uint8_t *to, unsigned first, unsigned count)
{
    uint8_t *at = to;
    for (unsigned i = first; i < first + count; i++) {
        char text[16];
        int n = snprintf(text, sizeof text, "c%u", i);
        struct pb_propose_request request = {.command = {text, (size_t)n}, .seq = i};
        at = (uint8_t *)pb_write(at, &(struct pb_propose_stream_request){PB_ITEMS(&request, 1)});
    }
    return (size_t)(at - to);
}

static void send_commands(unsigned first, unsigned count)
{
    static uint8_t bytes[MESSAGE_BYTES_MAX];
    ck_assert_int_eq(grpc_client_message(call, bytes, message_of(bytes, first, count)), 0);
}

static void set_up_with(const struct grpc_pair *metadata, size_t count)
{
    rig_init(&rig);
    rig_open(&rig);
    client = client_open(&rig, 0);
    client->calls[0] = (struct client_call){0};
    ck_assert_int_eq(grpc_client_start(client->grpc, STREAM, 0, metadata, count, &client->calls[0], &call), 0);
    client->calls[0].call = call;
}

static void set_up(void)
{
    set_up_with(NULL, 0);
}

static const struct client_call *seen(void)
{
    return &client->calls[0];
}

/* The nth result of the last answer. */
static struct pb_propose_result result_of(unsigned nth)
{
    struct pb_list items = PB_ITEMS_IN(seen()->last, seen()->last_bytes);
    struct pb_propose_result result;
    for (unsigned i = 0; i <= nth; i++) ck_assert(pb_next(&items, &result));
    return result;
}

static unsigned result_count(void)
{
    struct pb_list items = PB_ITEMS_IN(seen()->last, seen()->last_bytes);
    struct pb_propose_result result;
    unsigned count = 0;
    while (pb_next(&items, &result)) count++;
    return count;
}

TEST(messages_are_answered_in_the_order_sent_when_all_their_outcomes_are_known)
{
    set_up();
    send_commands(1, 3);
    send_commands(4, 2);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 5);
    ck_assert(!rig.node.asked[0].may_forward); /* the leader alone serves streams */
    for (unsigned i = 0; i < 5; i++) ck_assert_uint_eq(rig.node.asked[i].command.seq, i + 1);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 0);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_eq(result_count(), 3);
    ck_assert_uint_eq(result_of(0).outcome, OUTCOME_APPLIED);
    ck_assert_uint_eq(result_of(2).response.position, 3);
    ck_assert_mem_eq(result_of(2).response.reply.data, "c3", 2);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(result_of(1).response.position, 5);
    ck_assert_uint_eq(seen()->ends, 0);
    grpc_client_half_close(call);
    rig_settle(&rig);
    ck_assert_int_eq(seen()->status, GRPC_OK);
    rig_close(&rig);
}

TEST(a_half_closed_stream_ends_after_its_last_answer)
{
    set_up();
    send_commands(1, 3);
    grpc_client_half_close(call);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->ends, 0);
    fake_answer(&rig.node, 3, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_int_eq(seen()->status, GRPC_OK);
    rig_close(&rig);
}

TEST(an_empty_message_has_an_empty_answer)
{
    set_up();
    ck_assert_int_eq(grpc_client_message(call, NULL, 0), 0);
    ck_assert_int_eq(grpc_client_message(call, (const uint8_t *)"\x98\x06\x01", 3), 0); /* an unknown field alone */
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(seen()->last_bytes, 0);
    rig_close(&rig);
}

TEST(a_full_node_rejects_the_remaining_commands_of_a_stream_that_asks_not_to_wait)
{
    const struct grpc_pair no_waiting = {slice_of("lockstep-wait"), slice_of("no")};
    set_up_with(&no_waiting, 1);
    rig.node.capacity = 2;

    send_commands(1, 3);
    rig_settle(&rig);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);

    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_eq(result_of(1).outcome, OUTCOME_APPLIED);
    ck_assert_uint_eq(result_of(2).outcome, OUTCOME_NOT_APPENDED);
    ck_assert_int_eq(seen()->status, GRPC_RESOURCE_EXHAUSTED);
    rig_close(&rig);
}

/* A full node does not fail a stream: the commands wait in order, and so does the client. */
TEST(commands_wait_for_space_and_keep_their_order)
{
    set_up();
    rig.node.capacity = 4;
    send_commands(1, 6);
    send_commands(7, 3);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 4);
    ck_assert(rig.node.asked[0].command.waits);
    fake_answer(&rig.node, 4, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 0);
    rig.node.capacity = 1; /* the fake node's counts restart, because all requests were answered */
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 1);
    ck_assert_uint_eq(rig.node.asked[0].command.seq, 5);
    rig.node.capacity = UINT32_MAX;
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 5);
    for (unsigned i = 0; i < 5; i++) ck_assert_uint_eq(rig.node.asked[i].command.seq, 5 + i);
    ck_assert_mem_eq(rig.node.asked[4].bytes, "c9", 2);
    fake_answer(&rig.node, 5, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(result_count(), 3);
    rig_close(&rig);
}

TEST(commands_wait_while_leadership_is_handed_over)
{
    set_up();
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    rig.node.hands_over = true;
    send_commands(1, 3);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->ends, 0);
    rig.node.refuse = 0; /* the transfer failed */
    rig.node.hands_over = false;
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 3);
    fake_answer(&rig.node, 3, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(result_count(), 3);
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    rig.node.hands_over = true;
    send_commands(4, 1);
    rig_settle(&rig);
    rig.node.refuse = LOCKSTEP_ENOTLEADER; /* the transfer succeeded */
    rig.node.hands_over = false;
    rig.node.leader = 1;
    rig_settle(&rig);
    ck_assert_int_eq(seen()->status, GRPC_FAILED_PRECONDITION);
    ck_assert_str_eq(seen()->leader, "127.0.0.1:7402");
    rig_close(&rig);
}

TEST(streams_that_wait_are_served_first_come_first_served)
{
    set_up();
    struct client *other = client_open(&rig, 1);
    struct grpc_client_call *second;
    uint8_t bytes[256];
    other->calls[0] = (struct client_call){0};
    ck_assert_int_eq(grpc_client_start(other->grpc, STREAM, 0, NULL, 0, &other->calls[0], &second), 0);
    other->calls[0].call = second;
    rig.node.capacity = 0;
    send_commands(1, 2);
    rig_settle(&rig);
    ck_assert_int_eq(grpc_client_message(second, bytes, message_of(bytes, 101, 2)), 0);
    rig_settle(&rig);
    rig.node.capacity = 3;
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 3);
    ck_assert_uint_eq(rig.node.asked[0].command.seq, 1);
    ck_assert_uint_eq(rig.node.asked[1].command.seq, 2);
    ck_assert_uint_eq(rig.node.asked[2].command.seq, 101);
    rig_close(&rig);
}

TEST(a_client_that_sends_more_than_there_is_space_for_is_stopped_by_flow_control)
{
    static uint8_t bytes[MESSAGE_BYTES_MAX];
    set_up();
    rig.node.capacity = 0;
    size_t n = message_of(bytes, 1, 1000), sent = 0;
    while (sent < 4 << 20 && grpc_client_message(call, bytes, n) == 0) sent += n;
    rig_settle(&rig);
    long held = rig_metric(&rig, "client_memory_bytes");
    ck_assert_int_lt(held, 4 << 20); /* the window, in blocks of the pool: the rest stays at the client */
    ck_assert_int_gt(held, 512 << 10);
    rig_close(&rig);
}

TEST(at_a_follower_a_stream_names_the_leader)
{
    set_up();
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    rig.node.leader = 2;
    send_commands(1, 2);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_eq(result_count(), 2);
    ck_assert_uint_eq(result_of(1).outcome, OUTCOME_NOT_APPENDED);
    ck_assert_int_eq(seen()->status, GRPC_FAILED_PRECONDITION);
    ck_assert_str_eq(seen()->leader, "127.0.0.1:7403");
    ck_assert_str_eq(seen()->outcome, "not-appended");
    rig_close(&rig);
}

/* A command must not overtake an earlier forwarded command, or arrive when that command was lost. */
TEST(a_stream_that_may_be_forwarded_has_one_command_out_at_a_time)
{
    const struct grpc_pair forward = {slice_of("lockstep-forward"), slice_of("yes")};
    set_up();
    client->calls[0] = (struct client_call){0};
    ck_assert_int_eq(grpc_client_start(client->grpc, STREAM, 0, &forward, 1, &client->calls[0], &call), 0);
    client->calls[0].call = call;
    rig.node.leader = 1;
    send_commands(1, 2);
    send_commands(3, 1);
    for (uint32_t i = 0; i < 3; i++) {
        rig_settle(&rig);
        ck_assert_uint_eq(rig.node.asked_count, 1);
        ck_assert(rig.node.asked[0].may_forward);
        ck_assert_uint_eq(rig.node.asked[0].command.seq, i + 1);
        fake_answer(&rig.node, 1, 0);
    }
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    rig_close(&rig);
}

/* Sealed commands have an unknown outcome; the rest are not appended. The stream ends after reporting both kinds. */
TEST(a_lost_leadership_ends_the_stream_after_every_outcome)
{
    set_up();
    send_commands(1, 3);
    rig_settle(&rig);
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    rig.node.leader = 1;
    send_commands(4, 1);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 0);
    fake_answer(&rig.node, 1, 0);
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    fake_answer(&rig.node, 1, LOCKSTEP_ENOTLEADER);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(result_of(0).outcome, OUTCOME_NOT_APPENDED); /* of the last message */
    ck_assert_int_eq(seen()->status, GRPC_FAILED_PRECONDITION);
    ck_assert_str_eq(seen()->leader, "127.0.0.1:7402");
    rig_close(&rig);
}

TEST(each_outcome_of_a_message_is_told)
{
    set_up();
    send_commands(1, 3);
    rig_settle(&rig);
    fake_answer(&rig.node, 1, 0);
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    fake_answer(&rig.node, 1, LOCKSTEP_ENOTLEADER);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_eq(result_of(0).outcome, OUTCOME_APPLIED);
    ck_assert_uint_eq(result_of(1).outcome, OUTCOME_UNKNOWN);
    ck_assert_int_eq(result_of(1).status, GRPC_ABORTED);
    ck_assert_uint_gt(result_of(1).error.size, 10);
    ck_assert_uint_eq(result_of(2).outcome, OUTCOME_NOT_APPENDED);
    ck_assert_int_eq(seen()->status, GRPC_UNAVAILABLE);
    rig_close(&rig);
}

TEST(what_a_session_answers_is_a_result_and_the_stream_goes_on) /* E10 */
{
    set_up();
    send_commands(1, 4);
    rig_settle(&rig);
    fake_answer(&rig.node, 1, LOCKSTEP_ENOTFOUND);
    fake_answer(&rig.node, 1, LOCKSTEP_EWINDOW);
    fake_answer(&rig.node, 1, LOCKSTEP_EREPLIED);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_eq(result_of(0).outcome, OUTCOME_UNKNOWN); /* an earlier copy may have been applied */
    ck_assert_int_eq(result_of(0).status, GRPC_NOT_FOUND);
    ck_assert_uint_eq(result_of(1).outcome, OUTCOME_UNKNOWN);
    ck_assert_int_eq(result_of(1).status, GRPC_OUT_OF_RANGE);
    ck_assert_uint_eq(result_of(2).outcome, OUTCOME_REPLY_DROPPED);
    ck_assert_int_eq(result_of(2).status, GRPC_ALREADY_EXISTS);
    ck_assert_uint_gt(result_of(2).error.size, 10);
    ck_assert_uint_eq(result_of(3).outcome, OUTCOME_APPLIED);
    send_commands(5, 1);
    rig_settle(&rig);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(seen()->ends, 0);
    rig_close(&rig);
}

TEST(an_answer_stays_below_what_clients_take_and_says_which_replies_are_left_out)
{
    set_up();
    uint8_t *reply = calloc(1, LOCKSTEP_REPLY_BYTES_MAX);
    ck_assert_ptr_nonnull(reply);
    rig.node.reply = reply;
    rig.node.reply_bytes = LOCKSTEP_REPLY_BYTES_MAX;
    send_commands(1, 6);
    rig_settle(&rig);
    fake_answer(&rig.node, 6, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_uint_gt(seen()->bytes, LOCKSTEP_REPLY_BYTES_MAX);
    ck_assert_uint_le(seen()->bytes, 4 << 20);
    ck_assert_ptr_nonnull(memmem(seen()->tail, sizeof seen()->tail, "left out", 8));
    free(reply);
    rig_close(&rig);
}

TEST(a_message_of_too_many_commands_is_refused_whole)
{
    set_up();
    enum { COUNT = 16385 };
    uint8_t *bytes = calloc(COUNT, 2), *at = bytes; /* empty commands: tag, length 0 */
    ck_assert_ptr_nonnull(bytes);
    for (unsigned i = 0; i < COUNT; i++)
        at = (uint8_t *)pb_write(
            at, &(struct pb_propose_stream_request){PB_ITEMS(&(struct pb_propose_request){.seq = 0}, 1)});
    ck_assert_int_eq(grpc_client_message(call, bytes, (size_t)(at - bytes)), 0);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 0);
    ck_assert_int_eq(seen()->status, GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(seen()->outcome, "not-appended");
    ck_assert_ptr_nonnull(strstr(seen()->message, "more than 16384 commands"));
    free(bytes);
    rig_close(&rig);
}

TEST(nothing_after_a_refused_command_is_proposed)
{
    set_up();
    rig.node.options.command_bytes_max = 2;
    uint8_t bytes[256];
    size_t n = message_of(bytes, 8, 4); /* c8, c9, c10, c11: the third is too long */
    ck_assert_int_eq(grpc_client_message(call, bytes, n), 0);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 2);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(result_count(), 4);
    ck_assert_uint_eq(result_of(1).outcome, OUTCOME_APPLIED);
    ck_assert_uint_eq(result_of(2).outcome, OUTCOME_NOT_APPENDED);
    ck_assert_int_eq(result_of(2).status, GRPC_INVALID_ARGUMENT); /* the same status as for a single Propose */
    ck_assert_uint_eq(result_of(3).outcome, OUTCOME_NOT_APPENDED);
    ck_assert_int_eq(seen()->status, GRPC_INVALID_ARGUMENT);
    rig_close(&rig);
}

TEST(a_malformed_message_appends_nothing_and_ends_the_stream_after_the_others)
{
    set_up();
    send_commands(1, 2);
    uint8_t bytes[64];
    size_t n = message_of(bytes, 3, 1);
    memcpy(bytes + n, "\x0a\x05", 2);
    ck_assert_int_eq(grpc_client_message(call, bytes, n + 2), 0);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 2);
    ck_assert_uint_eq(seen()->ends, 0);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 1);
    ck_assert_int_eq(seen()->status, GRPC_INVALID_ARGUMENT);
    rig_close(&rig);
}

TEST(a_cancelled_stream_leaves_its_commands)
{
    set_up();
    rig.node.capacity = 2;
    send_commands(1, 3); /* the third command waits */
    send_commands(4, 3);
    rig_settle(&rig);
    grpc_client_cancel(call);
    rig_settle(&rig);
    rig.node.capacity = UINT32_MAX;
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 2); /* the waiting commands are no longer proposed */
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert(api_drained(rig.api));
    rig_close(&rig);
}

TEST(a_connection_that_closes_with_commands_out_leaves_nothing_behind)
{
    set_up();
    send_commands(1, 3);
    rig_settle(&rig);
    rig_close(&rig); /* the pool asserts that all memory came back */
}

TEST(a_busy_stream_stays_in_order)
{
    static uint8_t bytes[MESSAGE_BYTES_MAX];
    set_up();
    rig.node.auto_answer = true;
    unsigned sent = 0;
    for (unsigned round = 0; round < 200; round++) {
        for (unsigned i = 0; i < 4; i++, sent += 64)
            ck_assert_int_eq(grpc_client_message(call, bytes, message_of(bytes, sent + 1, 64)), 0);
        rig_settle(&rig);
        ck_assert_uint_eq(seen()->messages, 4 * (round + 1));
        ck_assert_uint_eq(result_of(63).response.position, sent);
    }
    rig_close(&rig);
}

TEST(a_skipped_or_quarantined_command_fails_alone_and_in_its_place) /* X7 */
{
    static const uint32_t outcomes[] = {OUTCOME_SKIPPED, OUTCOME_NOT_APPENDED, OUTCOME_NOT_APPENDED, OUTCOME_APPLIED};
    set_up();
    rig.node.quarantined_seq = 2;
    send_commands(1, 4);
    rig_settle(&rig);

    /* After the skip, each command has a rehearsal first. The third is rejected like a forwarded command. */
    static const int answers[] = {LOCKSTEP_ESKIPPED, 0, 0, LOCKSTEP_EQUARANTINED, 0, 0};
    for (size_t i = 0; i < sizeof answers / sizeof *answers; i++) {
        fake_answer(&rig.node, 1, answers[i]);
        rig_settle(&rig);
    }

    for (unsigned i = 0; i < 4; i++) {
        ck_assert_uint_eq(result_of(i).outcome, outcomes[i]);
        ck_assert_int_eq(result_of(i).quarantined, outcomes[i] == OUTCOME_NOT_APPENDED);
    }
    ck_assert_uint_eq(result_of(0).response.position, 1);
    ck_assert_mem_eq(result_of(3).response.reply.data, "c4", 2);
    ck_assert_uint_eq(seen()->ends, 0);
    rig_close(&rig);
}

TEST(at_a_halted_leader_commands_wait_only_behind_unanswered_commands) /* X4 */
{
    set_up();
    send_commands(1, 1);
    rig_settle(&rig);
    rig.node.status.machine_halted = true;
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    send_commands(2, 1);
    rig_settle(&rig);
    rig.node.refuse = 0;
    rig.node.auto_answer = true;
    rig_settle(&rig);
    ck_assert_uint_eq(seen()->messages, 2);
    ck_assert_uint_eq(result_of(0).outcome, OUTCOME_APPLIED);
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    send_commands(3, 1);
    rig_settle(&rig);
    ck_assert_int_eq(seen()->status, GRPC_UNAVAILABLE);
    ck_assert_ptr_nonnull(strstr(seen()->message, "machine has failed"));
    rig_close(&rig);
}
