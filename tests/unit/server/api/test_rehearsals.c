/* SPDX-License-Identifier: Apache-2.0 */
/* test_rehearsals.c - which commands are rehearsed after a crash, and what follows from the result. */
#include <stdlib.h>

#include "proto/api/pb.h"
#include "server/api/port/port.h"
#include "statemachine/runner/channel/channel.h"
#include "statemachine/runner/loader/service_table.h"
#include "tests/support/clock.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

#define COUNTER "/test.v1.Counter/"

static struct rig rig;
static struct client *client;
static struct service_table *service;
static unsigned call_count;

static void begin(void)
{
    char why[256];
    rig_init(&rig);
    rig_open(&rig);
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig.node.status.runner.started = true;
    client = client_open(&rig, 0);
    call_count = 0;
}

static void finish(void)
{
    rig_close(&rig);
    free(service);
}

TEST_FIXTURE(begin, finish);

static const char *const paths[] = {"/lockstep.v1.Lockstep/Propose", COUNTER "Add"};

/* The request "xx" has a number in the unknown field 15. */
static struct client_call *send_command(const char *path)
{
    const struct slice request = path == paths[0] ? rig_wrap(RPC_PROPOSE, 0, slice_of("xx")) : slice_of("xx");
    struct client_call *call = rig_request(client, call_count++, path, request, 0, NULL);
    rig_settle(&rig);
    return call;
}

/* Answer the only open request, which must be a rehearsal or else a command. */
static void answer(bool is_rehearsal, int error)
{
    ck_assert_uint_eq(fake_open_count(&rig.node), 1);
    ck_assert_int_eq(fake_oldest(&rig.node)->is_query, is_rehearsal);
    ck_assert_int_eq(fake_oldest(&rig.node)->query.is_rehearsal, is_rehearsal);

    fake_reply(&rig.node, (struct reply){.error = error});
    rig_settle(&rig);
}

static void answer_rehearsal(int error)
{
    answer(true, error);
}

static void answer_command(int error)
{
    answer(false, error);
}

static void pass_ms(unsigned ms)
{
    clock_advance_ms(ms);
    rig_settle(&rig);
}

static void crash(const char *path)
{
    send_command(path);
    answer_command(LOCKSTEP_ESKIPPED);
}

TEST_LOOP(after_a_skip_a_command_is_appended_only_if_its_rehearsal_survives, 0, 2)
{
    crash(paths[_i]);

    const struct client_call *bad = send_command(paths[_i]);
    answer_rehearsal(LOCKSTEP_EMACHINE);
    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
    ck_assert_int_eq(bad->status, GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(bad->outcome, "not-appended");

    const struct client_call *good = send_command(paths[_i]);
    answer_rehearsal(0);
    answer_command(0);
    ck_assert(good->ends == 1 && good->status == GRPC_OK);

    send_command(paths[1 - _i]);
    answer_command(0);
}

TEST_LOOP(a_rejected_command_names_the_fault_or_else_the_cure_for_a_cpu_limit, 0, 2)
{
    const struct fault_text why = fault_text((struct machine_fault){CALL_APPLY, CAUSE_CALL_TIMEOUT, 2000});

    /* Another node has received the command that was skipped. */
    const struct client_call *repeated = send_command(paths[_i]);
    answer_command(LOCKSTEP_EQUARANTINED);
    ck_assert_ptr_nonnull(strstr(repeated->message, "If it has reached its CPU limit, its handler must call"));

    crash(paths[_i]);
    const struct client_call *slow = send_command(paths[_i]);
    fake_reply(
        &rig.node,
        (struct reply){.error = LOCKSTEP_EMACHINE, .body = (const uint8_t *)why.text, .body_bytes = strlen(why.text)});
    rig_settle(&rig);
    ck_assert_ptr_nonnull(strstr(slow->message, "reached its CPU limit of 2 s, which lockstep_allow()"));
}

TEST(another_client_is_not_rehearsed)
{
    crash(paths[0]);
    LIST_FIRST(&rig.api->connections)->quota->caller++;

    send_command(paths[0]);
    answer_command(0);
}

TEST(rehearsals_end_a_minute_after_the_last_crash)
{
    crash(paths[0]);
    pass_ms(50000);
    send_command(paths[0]);
    answer_rehearsal(LOCKSTEP_EMACHINE);

    pass_ms(50000);
    send_command(paths[0]);
    answer_rehearsal(0);
    answer_command(0);

    pass_ms(11000);
    send_command(paths[0]);
    answer_command(0);
}

static void survive(unsigned count)
{
    for (unsigned i = 0; i < count; i++) {
        call_count = 0;
        send_command(paths[0]);
        answer_rehearsal(0);
        answer_command(0);
    }
}

TEST(rehearsals_end_after_a_hundred_survivals_in_a_row_and_a_further_skip_needs_ten_times_as_many)
{
    crash(paths[0]);
    survive(99);
    send_command(paths[0]);
    answer_rehearsal(LOCKSTEP_EMACHINE);
    survive(100);

    crash(paths[0]);
    survive(1000);
    send_command(paths[0]);
    answer_command(0);
}

TEST(a_command_that_fails_its_rehearsal_enters_the_quarantine)
{
    crash(paths[0]);
    send_command(paths[0]);
    answer_rehearsal(LOCKSTEP_EMACHINE);
    ck_assert_uint_eq(rig.node.failed_hash, channel_request_hash(COMMAND_MACHINE, "", (const uint8_t *)"xx", 2));
}

TEST_LOOP(a_quarantined_command_gets_no_rehearsal_until_it_is_released_and_then_needs_one, 0, 2)
{
    crash(paths[0]);
    survive(100);
    pass_ms(50000);

    rig.node.quarantine = _i == 0 ? NODE_QUARANTINE_SKIPPED : NODE_QUARANTINE_REHEARSED;
    const struct client_call *call = send_command(paths[0]);
    ck_assert_uint_eq(fake_open_count(&rig.node), 0);
    ck_assert_int_eq(call->status, GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(call->outcome, "not-appended");

    pass_ms(50000);
    rig.node.quarantine = NODE_QUARANTINE_RELEASED;
    send_command(paths[0]);
    answer_rehearsal(LOCKSTEP_EMACHINE);
}

TEST(a_released_command_that_survives_is_rehearsed_no_more)
{
    crash(paths[0]);
    survive(100);

    rig.node.quarantine = NODE_QUARANTINE_RELEASED;
    survive(1);

    send_command(paths[0]);
    answer_command(0);
}

TEST_LOOP(a_quarantined_command_of_a_session_is_proposed_only_if_it_is_a_retry, 0, 2)
{
    const bool is_retry = _i == 0;
    const struct slice request = ENCODED((struct pb_propose_request){.session = 5, .seq = 1});
    crash(paths[0]);
    rig.node.quarantine = NODE_QUARANTINE_REHEARSED;
    const struct client_call *call = rig_request(client, call_count, paths[0], request, 0, NULL);
    rig_settle(&rig);

    ck_assert(fake_oldest(&rig.node)->query.is_quarantined);
    answer_rehearsal(is_retry ? 0 : LOCKSTEP_EQUARANTINED);
    if (is_retry) answer_command(0);
    ck_assert(call->ends == 1 && call->status == (is_retry ? GRPC_OK : GRPC_INVALID_ARGUMENT));
    ck_assert_uint_eq(rig.node.failed_hash, 0);
}

TEST_LOOP(a_command_that_may_be_hanging_in_one_copy_does_not_get_the_other, 0, 2)
{
    crash(paths[0]);
    rig.node.queries_run = true;
    send_command(paths[0]);

    if (_i == 0)
        rig.node.quarantine = NODE_QUARANTINE_RELEASED;
    else
        pass_ms(API_DEADLINE_DEFAULT_MS + API_TICK_MS);

    send_command(paths[0]);
    answer_rehearsal(LOCKSTEP_EMACHINE);
}

TEST(equal_commands_are_rehearsed_side_by_side)
{
    crash(paths[0]);
    send_command(paths[0]);
    send_command(paths[0]);
    ck_assert_uint_eq(fake_open_count(&rig.node), 2);
}

TEST(a_rehearsal_that_a_restart_has_ended_is_repeated)
{
    crash(paths[1]);
    const struct client_call *call = send_command(paths[1]);
    answer_rehearsal(LOCKSTEP_EUNAVAILABLE);

    RIG_RUN_UNTIL(&rig, fake_open_count(&rig.node) == 1);
    answer_rehearsal(0);
    answer_command(0);
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
}

TEST(a_call_that_ends_cancels_its_rehearsal)
{
    crash(paths[0]);
    const struct client_call *call = send_command(paths[0]);
    pass_ms(API_DEADLINE_DEFAULT_MS + API_TICK_MS);
    ck_assert_uint_eq(call->ends, 1);
    ck_assert(rig.node.asked[0].cancelled && rig.node.asked_count == 1);
}

TEST(a_stream_rehearses_each_command_after_the_previous_outcome_and_survives_a_crash)
{
    struct pb_propose_request requests[3] = {{.seq = 1}, {.seq = 2}, {.seq = 3}};
    const struct slice message = ENCODED((struct pb_propose_stream_request){PB_ITEMS(requests, 3)});
    crash(paths[0]);
    const struct client_call *call = rig_request(client, call_count, rpc_path(RPC_PROPOSE_STREAM), message, 0, NULL);
    rig_settle(&rig);

    for (uint64_t seq = 1; seq <= 3; seq++) {
        ck_assert_uint_eq(fake_oldest(&rig.node)->query.seq, seq);
        answer_rehearsal(seq == 2 ? LOCKSTEP_EMACHINE : 0);
        if (seq != 2) answer_command(0);
    }

    struct pb_list results = PB_ITEMS_IN(call->last, call->last_bytes);
    for (uint64_t seq = 1; seq <= 3; seq++) {
        struct pb_propose_result result;
        ck_assert(pb_next(&results, &result));
        ck_assert_int_eq(result.outcome, seq == 2 ? OUTCOME_NOT_APPENDED : OUTCOME_APPLIED);
    }
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
}

TEST(a_pipelined_method_proposes_nothing_ahead_of_a_rehearsal)
{
    service->methods[1].is_pipelined = true;
    crash(COUNTER "AddEach");
    struct grpc_client_call *call = rig_call(client, call_count, COUNTER "AddEach", "xx", 2, true);
    ck_assert_int_eq(grpc_client_message(call, (const uint8_t *)"xy", 2), 0);
    rig_settle(&rig);

    for (int i = 0; i < 2; i++) {
        answer_rehearsal(0);
        answer_command(0);
    }
}
