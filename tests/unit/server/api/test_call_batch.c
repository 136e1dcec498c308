/* SPDX-License-Identifier: Apache-2.0 */
/* test_call_batch.c - the RPC Batch, with a fake node: each call of a batch is served as if it had come alone. */
#include <stdlib.h>
#include <string.h>

#include "base/units.h"
#include "server/api/http/http.h"
#include "statemachine/runner/queries/step.h"
#include "tests/unit/server/api/rig.h"

#define COUNTER "/test.v1.Counter/"
#define XX      slice_of("xx") /* a valid message of any type: a number in the unknown field 15 */

static struct rig rig;
static struct client *client;
static struct service_table *service;

static void begin(void)
{
    char why[256];
    rig_init(&rig);
    rig.node.status.identity.bootstrap.cluster_id = 77;
    rig_open(&rig);
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig.node.status.runner.started = true;
    client = client_open(&rig, 0);
}

static void finish(void)
{
    rig_close(&rig);
    free(service);
}

TEST_FIXTURE(begin, finish);

static struct pb_batch_call query(const char *text, uint32_t timeout_ms)
{
    return (struct pb_batch_call){.method = slice_of(rpc_path(RPC_QUERY)),
                                  .request = rig_wrap(RPC_QUERY, 0, slice_of(text)),
                                  .timeout_ms = timeout_ms};
}

static struct client_call *send_batch(const struct pb_batch_call *calls, size_t count, uint64_t timeout_ns)
{
    static char bytes[16384];
    const struct slice request =
        slice_between(bytes, pb_write(bytes, &(struct pb_batch_request){PB_ITEMS(calls, count)}));
    struct client_call *call = rig_request(client, 0, rpc_path(RPC_BATCH), request, timeout_ns, NULL);
    rig_settle(&rig);
    return call;
}

/* The result of this call, which must be in the last response. */
static struct pb_batch_result result_of(uint32_t number)
{
    struct pb_batch_response response;
    struct pb_batch_result result = {0};
    bool is_found = false;

    ck_assert(pb_read(slice_of_bytes(client->calls[0].last, client->calls[0].last_bytes), &response));
    while (!is_found && pb_next(&response.results, &result)) is_found = result.number == number;
    ck_assert_msg(is_found, "the call %u has no result", number);
    return result;
}

static bool has_trailer(struct pb_batch_result result, const char *name, const char *value)
{
    for (struct pb_trailer trailer; pb_next(&result.trailers, &trailer);)
        if (slice_is(trailer.name, name)) return value == NULL || slice_is(trailer.value, value);
    return false;
}

static void answer(uint32_t count, int error)
{
    fake_answer(&rig.node, count, error);
    rig_settle(&rig);
}

TEST(results_that_are_ready_share_a_response_and_do_not_wait_for_a_slow_call)
{
    const struct pb_batch_call calls[] = {query("slow", 0), query("a", 0), query("b", 0)};
    const struct client_call *batch = send_batch(calls, 3, 0);

    rig.node.answered_count++;
    answer(2, 0);
    struct pb_query_response response;
    ck_assert(batch->messages == 1 && batch->ends == 0);
    ck_assert(pb_read(result_of(1).response, &response) && slice_is(response.reply, "a"));
    ck_assert(pb_read(result_of(2).response, &response) && slice_is(response.reply, "b"));

    rig.node.owner.queried(rig.api, rig.node.asked[0].tag, &(struct reply){.error = LOCKSTEP_EMACHINE});
    rig_settle(&rig);
    ck_assert(result_of(0).status == GRPC_INTERNAL && has_trailer(result_of(0), "lockstep-cause", "machine"));
    ck_assert(batch->ends == 1 && batch->status == GRPC_OK);
}

TEST(each_query_has_its_own_consistency_and_deadline_within_that_of_the_batch)
{
    struct pb_batch_call calls[] = {query("a", 200), query("b", 60000), query("c", 0)};
    calls[1].request = ENCODED((struct pb_query_request){.consistency = CONSISTENCY_LOCAL, .min_index = 9});
    const struct client_call *batch = send_batch(calls, 3, 1000 * NS_PER_MS);
    ck_assert(rig.node.asked[0].query.consistency == NODE_LINEARIZABLE);
    ck_assert(rig.node.asked[1].query.consistency == NODE_LOCAL && rig.node.asked[1].query.min_index == 9);

    rig_wait(&rig, 300);
    ck_assert_int_eq(result_of(0).status, GRPC_DEADLINE_EXCEEDED);
    ck_assert(rig.node.asked[0].cancelled && !rig.node.asked[1].cancelled);

    rig_wait(&rig, 800);
    ck_assert(rig.node.asked[1].cancelled && rig.node.asked[2].cancelled);
    ck_assert(batch->ends == 1 && batch->status == GRPC_OK);
}

TEST(each_query_counts_in_the_quota_and_in_the_metrics)
{
    rig.api->quotas.limits[QUOTA_QUERIES] = 2;
    const struct pb_batch_call calls[] = {query("a", 0), query("b", 0), query("c", 0)};
    send_batch(calls, 3, 0);

    ck_assert_uint_eq(rig.node.asked_count, 2);
    ck_assert_int_eq(result_of(2).status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert(has_trailer(result_of(2), "lockstep-retry-after-ms", NULL));
    ck_assert_uint_eq(rig.api->counters.rejected, 1);
    ck_assert_uint_eq(rig.api->counters.calls, 3);
    answer(2, 0);
}

TEST(each_command_has_its_own_key_and_a_bad_call_fails_alone)
{
    const struct pb_batch_call calls[] = {
        {.method = slice_of(COUNTER "Add"), .request = XX, .idempotency_key = slice_of("one")},
        {.method = slice_of(COUNTER "Add"), .request = slice_of("x")},
        {.method = slice_of(COUNTER "Missing"), .request = XX},
        {.method = slice_of(COUNTER "Follow"), .request = XX},
        {.method = slice_of(rpc_path(RPC_OVERVIEW)), .request = XX},
        {.method = slice_of(rpc_path(RPC_BATCH)), .request = XX},
        {.method = slice_of(rpc_path(RPC_PROPOSE)), .request = XX, .idempotency_key = slice_of("two")},
    };
    const struct client_call *batch = send_batch(calls, 7, 0);
    for (uint32_t i = 1; i < 6; i++)
        ck_assert(result_of(i).status != GRPC_OK && has_trailer(result_of(i), "lockstep-outcome", "not-appended"));

    ck_assert_uint_eq(rig.node.asked_count, 2);
    ck_assert(rig.node.asked[0].command.seq != 0 && rig.node.asked[1].command.seq != 0);
    ck_assert(rig.node.asked[0].command.session != rig.node.asked[1].command.session);

    answer(2, 0);
    ck_assert(result_of(0).status == GRPC_OK && result_of(6).status == GRPC_OK && batch->ends == 1);
    ck_assert(has_trailer(result_of(0), "lockstep-position", "1"));
    ck_assert(has_trailer(result_of(0), "lockstep-cluster-id", "000000000000004d"));
}

/* Answer the first query with a chunk of its only step. */
static void answer_with_chunk(struct step_chunk chunk)
{
    static uint8_t bytes[LOCKSTEP_REPLY_BYTES_MAX];
    chunk.origin = 1;
    const struct reply reply = {.body = bytes,
                                .body_bytes = step_chunk_write(&chunk, bytes),
                                .is_partial = chunk.offset + chunk.responses.count < chunk.total_bytes};

    (reply.is_partial ? rig.node.owner.query_chunk : rig.node.owner.queried)(rig.api, rig.node.asked[0].tag, &reply);
    rig.node.answered_count += !reply.is_partial;
    rig_settle(&rig);
}

TEST_LOOP(a_response_is_complete_whether_it_was_made_in_one_chunk_or_in_two, 0, 2)
{
    static const char message[] = "\0\0\0\0\6abcdef";
    const uint32_t bytes = sizeof message - 1, first_bytes = _i == 0 ? 0 : 8;
    send_batch(&(struct pb_batch_call){.method = slice_of(COUNTER "Get"), .request = XX}, 1, 0);

    if (first_bytes > 0)
        answer_with_chunk((struct step_chunk){.total_bytes = bytes, .responses = {message, first_bytes}});
    answer_with_chunk((struct step_chunk){
        .total_bytes = bytes, .offset = first_bytes, .responses = {message + first_bytes, bytes - first_bytes}});
    ck_assert(result_of(0).status == GRPC_OK && slice_is(result_of(0).response, "abcdef"));
}

TEST(a_cancelled_batch_cancels_its_queries)
{
    const struct pb_batch_call calls[] = {query("a", 0), query("b", 0)};
    grpc_client_cancel(send_batch(calls, 2, 0)->call);
    rig_settle(&rig);

    ck_assert(rig.node.asked[0].cancelled && rig.node.asked[1].cancelled);
    ck_assert_uint_eq(rig.api->call_count, 0);
}

TEST(a_stopping_node_rejects_the_commands_that_wait_for_their_turn)
{
    static struct pb_batch_call calls[256];
    for (size_t i = 0; i < 256; i++)
        calls[i] = (struct pb_batch_call){.method = slice_of(rpc_path(RPC_PROPOSE)), .request = XX};
    pacer_open(&rig.api->pacer, (struct pacer_options){.window_min = 250, .window_max = 250});
    const struct client_call *batch = send_batch(calls, 256, 0);
    ck_assert_uint_eq(rig.node.asked_count, 250);

    api_stop(rig.api);
    rig_settle(&rig);
    ck_assert(result_of(255).status == GRPC_UNAVAILABLE && batch->ends == 0);

    answer(250, 0);
    ck_assert(batch->ends == 1 && batch->status == GRPC_OK);
}

TEST(a_client_that_does_not_read_gets_no_more_replies_than_without_a_batch)
{
    enum { COUNT = 16, REPLY_BYTES = 2 << 20 };
    static const uint8_t reply[REPLY_BYTES];
    struct pb_batch_call calls[COUNT] = {query("a", 0)};
    for (size_t i = 1; i < COUNT; i++) calls[i] = calls[0];
    const struct client_call *batch = send_batch(calls, COUNT, 0);

    rig.node.reply = reply;
    rig.node.reply_bytes = REPLY_BYTES;
    answer(COUNT, 0);
    RIG_IDLE_UNTIL(&rig, batch->ends == 1);

    ck_assert_uint_le(batch->bytes, API_CONN_SEND_BYTES_MAX + 2 * REPLY_BYTES);
    ck_assert(has_trailer(result_of(COUNT - 1), "lockstep-retry-after-ms", NULL));
}

/* The node answers all commands before the client can read anything. */
static const struct client_call *send_commands_with_large_replies(uint32_t count)
{
    static const uint8_t reply[1000000];
    static char keys[256][8];
    static struct pb_batch_call calls[256];
    for (uint32_t i = 0; i < count; i++) {
        snprintf(keys[i], sizeof keys[i], "%u", i);
        calls[i] = (struct pb_batch_call){
            .method = slice_of(COUNTER "Add"), .request = XX, .idempotency_key = slice_of(keys[i])};
    }

    const struct client_call *batch = send_batch(calls, count, 0);
    for (uint32_t i = 0; i < count; i++)
        fake_reply(&rig.node, (struct reply){.position = i + 1, .body = reply, .body_bytes = sizeof reply});
    RIG_IDLE_UNTIL(&rig, batch->ends == 1);
    return batch;
}

TEST(batched_responses_may_use_as_much_memory_as_those_of_lone_calls)
{
    constexpr uint32_t count = API_CONN_ANSWER_BYTES_MAX / 1000000 + 10;
    const struct client_call *batch = send_commands_with_large_replies(count);

    ck_assert_int_eq(batch->status, GRPC_OK);
    ck_assert_uint_eq(batch->long_messages, count);
}

TEST(a_response_without_memory_costs_no_call_its_outcome)
{
    send_batch(nullptr, 0, 0); /* the connection now has its client's quota */
    LIST_FIRST(&rig.api->connections)->quota->memory.bytes_max = 8 << 20;
    const struct client_call *batch = send_commands_with_large_replies(16);
    ck_assert_int_eq(batch->status, GRPC_OK);

    const struct pb_batch_result last = result_of(15);
    ck_assert_int_eq(last.status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert(has_trailer(last, "lockstep-position", "16") && has_trailer(last, "lockstep-retry-after-ms", nullptr));
    ck_assert(!has_trailer(last, "lockstep-outcome", nullptr));
}

TEST(a_lone_command_without_memory_for_its_response_may_be_retried_only_with_a_key)
{
    static const uint8_t reply[2 << 20];
    const struct client_call *keyed = rig_request(client, 0, COUNTER "Add", XX, 0, METADATA("idempotency-key", "k"));
    const struct client_call *plain = rig_request(client, 1, COUNTER "Add", XX, 0, nullptr);
    rig_settle(&rig);

    struct pool *memory = &LIST_FIRST(&rig.api->connections)->quota->memory;
    memory->bytes_max = memory->bytes + sizeof reply / 2;
    for (int i = 0; i < 2; i++) fake_reply(&rig.node, (struct reply){.body = reply, .body_bytes = sizeof reply});
    rig_settle(&rig);

    ck_assert(keyed->status == GRPC_RESOURCE_EXHAUSTED && keyed->retry_after[0] != 0 && keyed->outcome[0] == 0);
    ck_assert(plain->status == GRPC_RESOURCE_EXHAUSTED && plain->retry_after[0] == 0);
}

TEST_LOOP(a_batch_has_1_to_256_calls, 0, 2)
{
    static const struct pb_batch_call calls[257];
    const struct client_call *batch = send_batch(calls, _i == 0 ? 0 : 257, 0);

    ck_assert(batch->ends == 1 && batch->status == GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(batch->outcome, "not-appended");
}
