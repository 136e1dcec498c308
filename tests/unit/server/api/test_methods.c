/* SPDX-License-Identifier: Apache-2.0 */
/* test_methods.c - the calls of Entities and Jobs by gRPC, in a cluster that is no shard, with a fake node and a real history. */
#include "server/api/http/http.h"
#include "tests/unit/server/api/rig.h"

#define PLACE ENCODED((struct pb_ask_request){.address = slice_of("order/1"), .message = slice_of("place")})
#define TAKE  ENCODED((struct pb_take_request){.queue = slice_of("pay")})
#define JOBS  ENCODED((struct pb_take_response){PB_ITEMS(&(struct pb_job){.id = slice_of("1-2-3")}, 1)})
#define KEY   "idempotency-key", "k"

static struct rig rig;
static struct client *client;

static void begin(void)
{
    rig_init(&rig);
    rig_open(&rig);
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
    rig.node.status.identity.bootstrap.cluster_id = 0x4d;
    rig.node.view = (struct node_watch_view){.topics = topics_open(1 << 16, NULL), .is_current = true};
    rig.api->watchers.is_current = true; /* or the first waiting call would ask needlessly */
    client = client_open(&rig, 0);
}

static void finish(void)
{
    rig_close(&rig);
    topics_close(rig.node.view.topics);
}

TEST_FIXTURE(begin, finish);

static const struct client_call *start(enum pb_kind kind, struct slice request, uint64_t timeout_ms,
                                       const char *const *metadata)
{
    const char *path = kind != KIND_PLAIN ? pb_method_of(kind)->path : rpc_path(RPC_ENTITY_WATCH);
    const struct client_call *call = rig_request(client, 0, path, request, timeout_ms * API_MS, metadata);
    rig_settle(&rig);
    return call;
}

/* The node has a single request, which is of this kind. Give that request this answer. */
static void reply_to(enum pb_kind kind, struct reply reply)
{
    ck_assert_uint_eq(fake_open_count(&rig.node), 1);
    const struct fake_asked *asked = fake_oldest(&rig.node);
    ck_assert(asked->is_query == pb_method_of(kind)->is_query);
    ck_assert_uint_eq(asked->is_query ? asked->query.kind : asked->command.kind, kind);
    reply.position = rig.node.view.last;
    fake_reply(&rig.node, reply);
    rig_settle(&rig);
}

static void answer(enum pb_kind kind, struct slice response)
{
    reply_to(kind, rig_reply(0, response));
}

static void expect_response(const struct client_call *call, struct slice response)
{
    ck_assert_msg(call->ends == 1 && call->status == GRPC_OK && call->messages == 1, "%s", call->message);
    ck_assert(slice_equals(slice_of_bytes(call->last, call->last_bytes), response));
}

/* --- calls with one response --- */

TEST(each_method_reaches_the_node_with_its_kind_and_its_reply_is_the_response)
{
    for (enum pb_kind kind = KIND_ASK; kind <= KIND_PUBLISH; kind++) {
        if (pb_method_of(kind) == NULL) continue;
        const struct slice request = slice_of("\xa0\x06\x01"), response = slice_of("\xa8\x06\x02"); /* unknown fields */
        const struct client_call *call = start(kind, request, 0, METADATA("lockstep-wait", "no"));
        const struct fake_asked *asked = fake_oldest(&rig.node);
        ck_assert(slice_equals(slice_of_bytes(asked->bytes, asked->command.payload_bytes + asked->query.query_bytes),
                               request));
        ck_assert(asked->may_forward && (!asked->is_query || asked->query.consistency == NODE_FOLLOWER));
        answer(kind, response);
        expect_response(call, response);
        ck_assert_str_eq(call->repeated, "");
    }
    ck_assert_uint_eq(rig.api->methods.count, 0);
}

static const struct {
    uint32_t code;
    enum grpc_status status;
    const char *outcome;
} refusals[] = {
    {7, GRPC_FAILED_PRECONDITION, "refused"},       {LOCKSTEP_MALFORMED, GRPC_INVALID_ARGUMENT, "refused"},
    {LOCKSTEP_ABSENT, GRPC_NOT_FOUND, "refused"},   {LOCKSTEP_OVER_QUOTA, GRPC_RESOURCE_EXHAUSTED, "refused"},
    {LOCKSTEP_FENCED, GRPC_UNAVAILABLE, "refused"}, {LOCKSTEP_NO_METHOD, GRPC_UNIMPLEMENTED, "refused"},
    {LOCKSTEP_NO_REPLY, GRPC_UNKNOWN, ""},          {LOCKSTEP_ENDED, GRPC_ABORTED, ""},
};

TEST_LOOP(refusal_has_a_status_a_code_and_its_error, 0, sizeof refusals / sizeof *refusals)
{
    const struct pb_error error = {.code = refusals[_i].code, .message = slice_of("why")};
    const struct client_call *call = start(KIND_ASK, PLACE, 0, NULL);
    reply_to(KIND_ASK, rig_reply((int32_t)error.code, ENCODED(error)));
    rig_expect_error(call, refusals[_i].status, refusals[_i].outcome, error);
    ck_assert_str_eq(call->message, "why");
    ck_assert_str_eq(call->repeated, "");
}

TEST(pending_reply_of_the_longest_address_fits_into_the_trailers) /* SV17 */
{
    char address[LOCKSTEP_WORD_BYTES + LOCKSTEP_KEY_BYTES_MAX];
    const struct pb_error error = {.code = LOCKSTEP_PENDING,
                                   .message = slice_of("not yet"),
                                   .pending = {{memset(address, 'a', sizeof address), sizeof address}, UINT64_MAX}};
    struct reply reply = rig_reply(LOCKSTEP_PENDING, ENCODED(error));
    const struct client_call *call = start(KIND_ASK, PLACE, 0, METADATA(KEY, "lockstep-wait", "no"));
    reply_to(KIND_ASK, reply);
    rig_expect_error(call, GRPC_DEADLINE_EXCEEDED, "pending", error);
}

TEST_LOOP(repeated_answer_is_marked_and_a_repeated_refusal_asks_for_a_new_key, 0, 2) /* E11 */
{
    struct reply reply =
        _i == 0 ? rig_reply(0, slice_of("")) : rig_reply(7, ENCODED((struct pb_error){.message = slice_of("why")}));
    const struct client_call *call = start(KIND_ASK, PLACE, 0, METADATA(KEY));
    reply.is_repeated = true;
    reply_to(KIND_ASK, reply);
    ck_assert_str_eq(call->repeated, "yes");
    ck_assert_str_eq(call->message, _i == 0 ? "" : CALL_REPEATED_REFUSAL "why");
}

TEST(ask_has_the_date_of_its_key_in_the_request_and_keeps_the_id) /* E12 */
{
    static const char key[] = "lockstep-1800000000000-a";
    start(KIND_ASK, PLACE, 0, METADATA("idempotency-key", key));

    const struct node_command *command = &fake_oldest(&rig.node)->command;
    struct pb_ask_request ask;
    ck_assert(pb_read(slice_of_bytes(command->payload, command->payload_bytes), &ask));
    ck_assert_uint_eq(ask.key_date_ms, UINT64_C(1800000000000));
    ck_assert_uint_eq(command->key_date_ms, 0);
    ck_assert_uint_eq(command->seq, key_id_of(NULL, key, strlen(key)).seq);
    answer(KIND_ASK, slice_of(""));
}

TEST(key_of_an_ask_may_be_brief_and_the_calls_of_a_worker_have_none) /* E11 */
{
    const struct key_id id = key_id_of(NULL, "k", 1);
    for (unsigned is_brief = 0; is_brief < 2; is_brief++) {
        start(KIND_ASK, PLACE, 0, METADATA(KEY, "lockstep-key-minutes", is_brief ? "1" : "60"));
        ck_assert_uint_eq(fake_oldest(&rig.node)->command.session, id.session | (is_brief ? LOCKSTEP_KEY_IS_BRIEF : 0));
        ck_assert_uint_eq(fake_oldest(&rig.node)->command.seq, id.seq);
        answer(KIND_ASK, slice_of(""));
    }
    for (enum pb_kind kind = KIND_TAKE; kind <= KIND_FAIL; kind++) {
        start(kind, TAKE, 0, METADATA(KEY, "lockstep-wait", "no"));
        ck_assert_uint_eq(fake_oldest(&rig.node)->command.session | fake_oldest(&rig.node)->command.seq, 0);
        answer(kind, slice_of(""));
    }
}

TEST(errors_of_the_node_have_statuses_that_any_client_repeats) /* SV4 */
{
    const struct client_call *call = start(KIND_ASK, PLACE, 0, NULL);
    reply_to(KIND_ASK, (struct reply){.error = LOCKSTEP_EUNKNOWN});
    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "");

    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    start(KIND_ASK, PLACE, 500, NULL);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "not-appended");
}

/* --- Take --- */

static void answer_look(uint64_t waiting)
{
    answer(KIND_GET_QUEUE, ENCODED((struct pb_queue){.waiting = waiting}));
}

TEST(take_that_may_not_wait_is_a_single_command)
{
    const struct client_call *call = start(KIND_TAKE, TAKE, 0, METADATA("lockstep-wait", "no"));
    answer(KIND_TAKE, slice_of(""));
    expect_response(call, slice_of(""));
}

TEST(take_waits_without_commands_until_its_queue_has_a_job)
{
    const struct client_call *call = start(KIND_TAKE, TAKE, 0, NULL);
    answer_look(0);
    rig_add_event(&rig, ".queue/payments", slice_of(""));
    rig_wait(&rig, 2000);
    ck_assert_uint_eq(fake_open_count(&rig.node) + call->ends, 0);

    rig_add_event(&rig, ".queue/pay", slice_of(""));
    rig_settle(&rig);
    answer_look(1);
    reply_to(KIND_TAKE, (struct reply){.index = 30}); /* another worker was faster */
    ck_assert_uint_eq(fake_oldest(&rig.node)->query.min_index, 30);
    answer_look(0);

    rig_add_event(&rig, ".queue/pay", slice_of(""));
    rig_settle(&rig);
    answer_look(1);
    answer(KIND_TAKE, JOBS);
    expect_response(call, JOBS);
    ck_assert_uint_eq(rig.api->methods.waiting + rig.api->methods.asking + rig.api->watchers.count, 0);
}

TEST(take_without_a_job_is_answered_shortly_before_its_deadline)
{
    const struct client_call *call = start(KIND_TAKE, TAKE, 2000, NULL);
    answer_look(0);
    rig_wait(&rig, 1400);
    ck_assert_uint_eq(call->ends, 0);
    rig_wait(&rig, 300);
    expect_response(call, slice_of(""));
}

TEST(take_whose_command_is_in_the_node_waits_for_its_jobs_until_the_deadline)
{
    const struct client_call *call = start(KIND_TAKE, TAKE, 2000, NULL);
    answer_look(1);
    rig_wait(&rig, 1800);
    answer(KIND_TAKE, JOBS);
    expect_response(call, JOBS);
}

TEST(take_whose_request_never_comes_ends_at_its_deadline)
{
    struct client_call *call = &client->calls[0];
    ck_assert_int_eq(
        grpc_client_start(client->grpc, pb_method_of(KIND_TAKE)->path, 200 * API_MS, NULL, 0, call, &call->call), 0);
    rig_wait(&rig, 300);
    ck_assert(call->ends == 1 && call->from_server && call->status == GRPC_DEADLINE_EXCEEDED);
}

TEST(node_that_stops_sends_its_workers_to_another_node)
{
    const struct client_call *call = start(KIND_TAKE, TAKE, 0, NULL);
    answer_look(0);
    api_stop(rig.api);
    RIG_IDLE_UNTIL(&rig, call->ends == 1 && api_drained(rig.api));
    ck_assert_int_eq(call->status, GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "not-appended");
}

/* --- Watch --- */

static void expect_event(const uint8_t *bytes, size_t count, const char *phase, const char *bookmark)
{
    struct pb_watch_entities_response response;
    ck_assert(pb_read(slice_of_bytes(bytes, count), &response));
    ck_assert(slice_is(response.entity.address, "order/1") && slice_is(response.entity.phase, phase));
    ck_assert_msg(slice_is(response.bookmark, bookmark), "%.*s", SLICE_WHOLE(response.bookmark));
}

TEST(watch_of_an_entity_has_its_state_and_then_its_changes_and_resumes_without_the_state) /* SV19 */
{
    struct pb_watch_entities_request request = {.address = slice_of("order/1")};
    const struct pb_show_response shown = {.entity = {.address = request.address, .phase = slice_of("new")}};
    const struct client_call *call = start(KIND_PLAIN, ENCODED(request), 0, NULL);
    answer(KIND_SHOW, ENCODED(shown));
    expect_event(call->first, call->first_bytes, "new", "000000000000004d-1-0");
    rig_add_event(&rig, "order/1", ENCODED((struct pb_entity){.phase = slice_of("placed")}));
    rig_settle(&rig);
    expect_event(call->last, call->last_bytes, "placed", "000000000000004d-1-1");
    grpc_client_cancel(call->call);

    rig_add_event(&rig, "order/1", ENCODED((struct pb_entity){.phase = slice_of("paid")}));
    request.bookmark = slice_of("000000000000004d-1-1");
    start(KIND_PLAIN, ENCODED(request), 0, NULL);
    answer(KIND_SHOW, ENCODED(shown));
    expect_event(call->first, call->first_bytes, "paid", "000000000000004d-2-1");
}

TEST(watch_refuses_an_unknown_type_a_foreign_bookmark_and_an_endless_bookmark)
{
    static char endless[4000 * 22];
    const struct client_call *call =
        start(KIND_PLAIN, ENCODED((struct pb_watch_entities_request){.address = slice_of("oder")}), 0, NULL);
    reply_to(KIND_SHOW,
             rig_reply(LOCKSTEP_NO_SUCH_NAME, ENCODED((struct pb_error){.message = slice_of("no such type")})));
    rig_expect_error(call, GRPC_NOT_FOUND, "refused", (struct pb_error){.code = LOCKSTEP_NO_SUCH_NAME});

    start(KIND_PLAIN, ENCODED((struct pb_watch_entities_request){slice_of("order"), slice_of("000000000000004e-1-0")}),
          0, NULL);
    answer(KIND_SHOW, slice_of(""));
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert(call->status == GRPC_NOT_FOUND && call->messages == 0);

    for (char *at = endless; at < endless + sizeof endless; at += 22) memcpy(at, "000000000000004d-10-0,", 22);
    start(KIND_PLAIN, ENCODED((struct pb_watch_entities_request){slice_of("order"), {endless, sizeof endless}}), 0,
          NULL);
    RIG_IDLE_UNTIL(&rig, call->ends + fake_open_count(&rig.node) > 0);
    ck_assert(call->ends == 1 && call->status == GRPC_INVALID_ARGUMENT);
}
