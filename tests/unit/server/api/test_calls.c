/* SPDX-License-Identifier: Apache-2.0 */
/* test_calls.c - the life of a call of the machine's service, between a client and a fake node. */
#include <stdlib.h>

#include "base/text.h"
#include "proto/descriptors.h"
#include "server/api/http/http.h"
#include "statemachine/runner/queries/step.h"
#include "tests/unit/server/api/rig.h"

#define COUNTER "/test.v1.Counter/"

static struct rig rig;
static struct client *client;
static struct service_table *service;
static struct topics *topics;

static void begin(void)
{
    char why[256];
    rig_init(&rig);
    rig_open(&rig);
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    topics = topics_open(1 << 16, NULL);
    rig.node.service = service;
    rig.node.status.runner.started = true;
    rig.node.view = (struct node_watch_view){.topics = topics, .is_current = true};
    rig.api->watchers.is_current = true; /* or the first stream would get a needless step */
    client = client_open(&rig, 0);
}

static void finish(void)
{
    rig_close(&rig);
    topics_close(topics);
    free(service);
}

TEST_FIXTURE(begin, finish);

/* The request "xx" has a number in the unknown field 15. */
static struct client_call *start(unsigned index, const char *path, bool more)
{
    rig_call(client, index, path, "xx", 2, more);
    rig_settle(&rig);
    return &client->calls[index];
}

static uint32_t open_count(void)
{
    return rig.node.asked_count - rig.node.answered_count;
}

static const struct fake_asked *newest(void)
{
    return &rig.node.asked[rig.node.asked_count - 1];
}

/* Answer the newest step with a chunk. */
static void give(struct step_chunk chunk)
{
    static uint8_t bytes[LOCKSTEP_REPLY_BYTES_MAX];
    chunk.origin = 1;
    const struct reply answer = {.index = 9,
                                 .body = bytes,
                                 .body_bytes = step_chunk_write(&chunk, bytes),
                                 .is_partial = chunk.offset + chunk.responses.count < chunk.total_bytes};
    rig.node.draining = true;
    (answer.is_partial ? rig.node.owner.query_chunk : rig.node.owner.queried)(rig.node.owner.context, newest()->tag,
                                                                              &answer);
    rig.node.draining = false;
    rig.node.answered_count += !answer.is_partial;
    rig_settle(&rig);
}

TEST_LOOP(request_that_surely_did_nothing_waits_and_is_sent_again, 0, 3) /* SV4 */
{
    static const int errors[] = {LOCKSTEP_EUNAVAILABLE, LOCKSTEP_ENOTLEADER, LOCKSTEP_EFULL};
    rig.node.refuse = errors[_i];
    struct client_call *call = start(0, COUNTER "Add", false);
    rig_wait(&rig, 1000);
    rig.node.refuse = 0;
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    fake_answer(&rig.node, 1, errors[_i]);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    ck_assert(newest()->may_forward);
    ck_assert(newest()->command.is_traced);
    ck_assert_uint_eq(newest()->command.kind, COMMAND_CALL);
    ck_assert_mem_eq(newest()->bytes, COUNTER "Add\0xx", newest()->command.payload_bytes);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert(call->ends == 1 && call->status == GRPC_OK && call->messages == 1);
}

TEST(waiting_ends_with_a_status_that_clients_know) /* SV4 */
{
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    struct client_call *call = start(0, COUNTER "Add", false);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "not-appended");

    rig.node.refuse = LOCKSTEP_EFULL;
    struct client_call *unary = start(1, COUNTER "Get", false), *stream = start(2, COUNTER "Follow", false);
    RIG_RUN_UNTIL(&rig, unary->ends + stream->ends == 2);
    ck_assert_int_eq(unary->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert_int_eq(stream->status, GRPC_UNAVAILABLE);
}

TEST(command_with_an_unknown_outcome_is_not_sent_again)
{
    struct client_call *call = start(0, COUNTER "Add", false);
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    rig_wait(&rig, 200);
    ck_assert_uint_eq(open_count(), 0);
    ck_assert_int_eq(call->status, GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "");
}

/* Start a call with `count` copies of the metadata idempotency-key. */
static struct client_call *start_with_key(unsigned index, const char *path, const char *key, size_t count,
                                          const char *request)
{
    const struct grpc_pair pair = {slice_of("idempotency-key"), slice_of(key)}, pairs[] = {pair, pair};
    struct client_call *call = &client->calls[index];
    ck_assert_int_eq(grpc_client_start(client->grpc, path, 0, pairs, count, call, &call->call), 0);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)request, strlen(request)), 0);
    grpc_client_half_close(call->call);
    rig_settle(&rig);
    return call;
}

static void expect_key(const char *key)
{
    const struct key_id id = key_id_of(NULL, key, strlen(key));
    ck_assert(newest()->command.session == id.session && newest()->command.seq == id.seq &&
              !newest()->command.is_traced);
}

TEST_LOOP(command_with_a_key_is_sent_again_after_an_unknown_outcome, 0, 2) /* E11 */
{
    struct client_call *call = start_with_key(0, COUNTER "Add", "7f3a", 1, "xx");
    expect_key("7f3a");
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    expect_key("7f3a");
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    fake_answer(&rig.node, 1, _i == 0 ? 0 : LOCKSTEP_ENOTLEADER);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, _i == 0 ? GRPC_OK : GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, ""); /* never not-appended */
}

TEST(command_is_not_sent_again_when_its_key_may_be_forgotten) /* E11 */
{
    struct client_call *call = &client->calls[0];
    const struct grpc_pair key = {slice_of("idempotency-key"), slice_of("7f3a")};
    uint64_t expiry_ns = node_sessions(&rig.node)->expiry_ns;
    ck_assert_int_eq(grpc_client_start(client->grpc, COUNTER "Add", 2 * expiry_ns, &key, 1, call, &call->call), 0);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"xx", 2), 0);
    rig_settle(&rig);
    rig_wait(&rig, (unsigned)(expiry_ns / 2 / API_MS));
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    RIG_RUN_UNTIL(&rig, call->ends + open_count() > 0);
    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
}

static const struct {
    struct reply reply;
    enum grpc_status status;
    const char *words, *outcome;
} key_answers[] = {
    {{.error = LOCKSTEP_EINVAL, .code = SESSIONS_CODE_KEY}, GRPC_INVALID_ARGUMENT, "another request", "not-appended"},
    {{.error = LOCKSTEP_EFULL, .code = SESSIONS_CODE_KEY}, GRPC_RESOURCE_EXHAUSTED, "idempotency keys", "not-appended"},
    {{.error = LOCKSTEP_EREPLIED}, GRPC_ALREADY_EXISTS, "was applied, once", ""},
    {{.error = LOCKSTEP_EREPLIED, .code = GRPC_NOT_FOUND}, GRPC_NOT_FOUND, "no longer kept", "refused"},
};

/* E11 */
TEST_LOOP(answer_of_the_table_of_keys_says_what_became_of_the_command, 0, sizeof key_answers / sizeof *key_answers)
{
    struct client_call *call = start_with_key(0, COUNTER "Add", "7f3a", 1, "xx");
    rig.node.answered_count++;
    rig.node.owner.proposed(rig.node.owner.context, newest()->tag, &key_answers[_i].reply);
    rig_settle(&rig);
    ck_assert_uint_eq(call->ends, 1);
    ck_assert_int_eq(call->status, key_answers[_i].status);
    ck_assert_ptr_nonnull(strstr(call->message, key_answers[_i].words));
    ck_assert_str_eq(call->outcome, key_answers[_i].outcome);
}

TEST_LOOP(client_of_a_dated_key_is_told_the_time_if_its_date_is_wrong, 0, 2)
{
    struct client_call *call =
        start_with_key(0, COUNTER "Add", _i == 0 ? "lockstep-1800000000000-a" : "lockstep-1800000060000-a", 1, "xx");
    ck_assert_uint_eq(newest()->command.key_date_ms, UINT64_C(1800000000000) + 60000 * (unsigned)_i);
    fake_answer(&rig.node, 1, 0);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_OK);
    ck_assert_str_eq(call->time, _i == 0 ? "" : "1800000000000");
}

TEST(key_that_is_too_old_has_an_unknown_outcome_and_learns_the_window) /* E12 */
{
    const uint64_t window_ns = LOCKSTEP_SECONDS(8);
    struct client_call *call = start_with_key(0, COUNTER "Add", "lockstep-1800000000000-a", 1, "xx");
    fake_reply(&rig.node, sessions_key_rejection(KEY_TOO_OLD, &window_ns));
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_OUT_OF_RANGE);
    ck_assert_str_eq(call->outcome, "");
    ck_assert_str_eq(call->time, "1800000000000");
    ck_assert_str_eq(call->key_window, "8000");
}

TEST_LOOP(repeated_answer_is_marked_and_a_repeated_refusal_asks_for_a_new_key, 0, 4) /* E11 */
{
    struct client_call *call = start_with_key(0, COUNTER "Add", "7f3a", 1, "xx");
    struct reply reply = rig_reply(_i < 2 ? 0 : LOCKSTEP_OVER_QUOTA, slice_of("over the quota"));
    reply.is_repeated = _i % 2 == 1;
    fake_reply(&rig.node, reply);
    rig_settle(&rig);
    ck_assert(call->ends == 1 && call->status == (_i < 2 ? GRPC_OK : GRPC_RESOURCE_EXHAUSTED));
    ck_assert_str_eq(call->repeated, reply.is_repeated ? "yes" : "");
    ck_assert_str_eq(call->message, _i < 2 ? "" : _i == 2 ? "over the quota" : CALL_REPEATED_REFUSAL "over the quota");
}

static void reject_for_index(bool is_provisional)
{
    struct reply reply = rig_reply(LOCKSTEP_NOT_YET, slice_of("the index is incomplete; nothing was done"));
    reply.is_provisional = is_provisional;
    fake_reply(&rig.node, reply);
    rig_settle(&rig);
}

/* _i: 0 = a call without a key; 1 = with a key; 2 = Propose with a key */
TEST_LOOP(provisional_rejection_asks_the_client_to_try_again, 0, 3) /* E11 */
{
    struct client_call *call =
        _i < 2 ? start_with_key(0, COUNTER "Add", "7f3a", (size_t)_i, "xx")
               : rig_request(client, 0, "/lockstep.v1.Lockstep/Propose", rig_wrap(RPC_PROPOSE, 0, slice_of("xx")), 0,
                             METADATA("idempotency-key", "7f3a"));
    rig_settle(&rig);
    reject_for_index(true);

    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->message, "the index is incomplete; try again");
    ck_assert_str_eq(call->outcome, "not-appended");
    ck_assert_str_eq(call->retry_after, "500");
    ck_assert_str_eq(call->position, "");
}

TEST(provisional_rejection_does_not_settle_an_earlier_copy) /* SV28 */
{
    struct client_call *call = start_with_key(0, COUNTER "Add", "7f3a", 1, "xx");
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    reject_for_index(true);

    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
    ck_assert_ptr_nonnull(strstr(call->message, "an earlier attempt may still be applied"));
    ck_assert_str_eq(call->outcome, "");
    ck_assert_str_eq(call->retry_after, "500");
}

/* _i: 0 = the key has remembered the rejection; 1 = a stream, which must keep its order */
TEST_LOOP(incomplete_index_is_otherwise_an_ordinary_rejection, 0, 2)
{
    struct client_call *call =
        _i == 0 ? start_with_key(0, COUNTER "Add", "7f3a", 1, "xx") : start(0, COUNTER "AddEach", true);
    reject_for_index(_i == 1);

    ck_assert(call->ends == 1 && call->status == GRPC_FAILED_PRECONDITION);
    ck_assert_str_eq(call->outcome, "refused");
    ck_assert_str_eq(call->retry_after, "");
}

#define CLUSTER_ID "00000000c0ffee01"

static void join_cluster(void)
{
    rig.node.status.identity.bootstrap.cluster_id = 0xc0ffee01;
}

static const struct {
    struct reply reply;
    enum grpc_status status;
    const char *position, *durability;
} placed_answers[] = {
    {{.position = 41}, GRPC_OK, "41", "os"},
    {{.position = 41, .is_repeated = true}, GRPC_OK, "41", "os"},
    {{.position = 41, .code = GRPC_NOT_FOUND}, GRPC_NOT_FOUND, "41", "os"},
    {{.position = 41, .error = LOCKSTEP_EREPLIED}, GRPC_ALREADY_EXISTS, "41", "os"},
    {{.position = 41, .error = LOCKSTEP_ESKIPPED}, GRPC_ABORTED, "41", ""},
    {{.position = 41, .error = LOCKSTEP_EUNKNOWN}, GRPC_UNAVAILABLE, "", ""},
};

/* SV27 */
TEST_LOOP(answer_to_a_command_names_its_cluster_and_its_position, 0, sizeof placed_answers / sizeof *placed_answers)
{
    rig.node.options.level = DURABILITY_LEVEL_OS;
    rig.node.status.identity.bootstrap.cluster_id = 0;
    const struct client_call *call = start(0, COUNTER "Add", false);

    join_cluster(); /* while the call is open */
    fake_reply(&rig.node, placed_answers[_i].reply);
    rig_settle(&rig);

    ck_assert_uint_eq(call->ends, 1);
    ck_assert_int_eq(call->status, placed_answers[_i].status);
    ck_assert_str_eq(call->cluster_id, CLUSTER_ID);
    ck_assert_str_eq(call->position, placed_answers[_i].position);
    ck_assert_str_eq(call->durability, placed_answers[_i].durability);
}

TEST_LOOP(stream_of_commands_has_a_position_only_if_its_last_command_was_answered, 0, 2) /* SV27 */
{
    const bool is_lost = _i == 1;
    const struct client_call *call = start(0, COUNTER "AddEach", true);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"xy", 2), 0);
    grpc_client_half_close(call->call);

    fake_reply(&rig.node, (struct reply){.position = 41});
    rig_settle(&rig);
    fake_reply(&rig.node, (struct reply){.position = 45, .error = is_lost ? LOCKSTEP_EUNKNOWN : 0});
    rig_settle(&rig);

    ck_assert_uint_eq(call->ends, 1);
    ck_assert_str_eq(call->position, is_lost ? "" : "45");
}

TEST(query_and_unknown_method_name_the_cluster_but_no_position) /* SV27 */
{
    join_cluster();
    const struct client_call *query = start(0, COUNTER "Get", false);
    give((struct step_chunk){.status = GRPC_NOT_FOUND, .is_refusal = true, .position = 41});
    const struct client_call *unknown = start(1, COUNTER "Nothing", false);

    ck_assert_str_eq(query->outcome, "refused");
    ck_assert_str_eq(query->cluster_id, CLUSTER_ID);
    ck_assert_str_eq(query->position, "");
    ck_assert_int_eq(unknown->status, GRPC_UNIMPLEMENTED);
    ck_assert_str_eq(unknown->cluster_id, CLUSTER_ID);
}

static const struct {
    const char *cluster_id;
    enum grpc_status status;
} preconditions[] = {
    {CLUSTER_ID, GRPC_OK},
    {"00000000C0FFEE01", GRPC_OK},
    {"00000000c0ffee02", GRPC_UNAVAILABLE},
    {"0000000000000000", GRPC_UNAVAILABLE},
    {"c0ffee01", GRPC_INVALID_ARGUMENT},
    {"0000000xc0ffee01", GRPC_INVALID_ARGUMENT},
    {"", GRPC_INVALID_ARGUMENT},
};

/* SV27 */
TEST_LOOP(command_runs_only_in_the_cluster_that_it_names, 0, sizeof preconditions / sizeof *preconditions)
{
    join_cluster();
    const char *const *metadata = METADATA("lockstep-cluster-id", preconditions[_i].cluster_id);
    const struct client_call *call = rig_request(client, 0, COUNTER "Add", slice_of("xx"), 0, metadata);
    const struct client_call *propose = rig_request(client, 1, rpc_path(RPC_PROPOSE), slice_of(""), 0, metadata);
    rig_settle(&rig);

    const bool is_met = preconditions[_i].status == GRPC_OK;
    ck_assert_uint_eq(open_count(), is_met ? 2 : 0);
    fake_answer(&rig.node, open_count(), 0);
    rig_settle(&rig);

    ck_assert_int_eq(call->status, preconditions[_i].status);
    ck_assert_int_eq(propose->status, preconditions[_i].status);
    ck_assert_str_eq(call->outcome, is_met ? "" : "not-appended");
    ck_assert_str_eq(call->cause, preconditions[_i].status == GRPC_UNAVAILABLE ? "cluster" : "");
    ck_assert_str_eq(call->cluster_id, CLUSTER_ID);
}

/* SV27 */
TEST_LOOP(probe_succeeds_only_in_the_cluster_that_it_names, 0, sizeof preconditions / sizeof *preconditions)
{
    join_cluster();
    rig.node.status.ready = true;
    const char *const *metadata = METADATA("lockstep-cluster-id", preconditions[_i].cluster_id);
    const struct client_call *check = rig_request(client, 0, rpc_path(RPC_HEALTH_CHECK), slice_of(""), 0, metadata);
    rig_settle(&rig);
    ck_assert_int_eq(check->status, preconditions[_i].status);

    static const char *const paths[] = {"/readyz", "/livez", "/metrics"};
    for (size_t i = 0; i < sizeof paths / sizeof *paths; i++) {
        char request[128];
        snprintf(request, sizeof request, "HEAD %s HTTP/1.1\r\nHost: a\r\nLockstep-Cluster-Id: %s\r\n\r\n", paths[i],
                 preconditions[_i].cluster_id);
        const long status = strtol(rig_http(&rig, request, nullptr) + strlen("HTTP/1.1 "), nullptr, 10);
        ck_assert_int_eq(status, grpc_status_to_http(preconditions[_i].status));
    }
}

TEST(node_whose_state_machine_has_not_started_can_be_inspected_with_its_cluster_id)
{
    join_cluster();
    rig.node.status.runner.started = false;

    const char *const *metadata = METADATA("lockstep-cluster-id", CLUSTER_ID);
    const struct client_call *locate = rig_request(client, 0, rpc_path(RPC_LOCATE), slice_of(""), 0, metadata);
    const struct client_call *check = rig_request(client, 1, rpc_path(RPC_HEALTH_CHECK), slice_of(""), 0, metadata);
    rig_settle(&rig);

    ck_assert(locate->ends == 1 && locate->status == GRPC_OK);
    ck_assert(check->ends == 1 && check->status == GRPC_OK);
}

TEST(precondition_that_does_not_fit_into_the_metadata_is_not_ignored) /* SV27 */
{
    char filler[820] = "";
    memset(filler, 'f', sizeof filler - 1);
    const char *const *metadata = METADATA("lockstep-f", filler, "lockstep-cluster-id", "00000000c0ffee02");

    const struct client_call *call = rig_request(client, 0, COUNTER "Add", slice_of("xx"), 0, metadata);
    rig_settle(&rig);

    ck_assert_uint_eq(open_count(), 0);
    ck_assert_int_eq(call->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert_str_eq(call->outcome, "not-appended");
}

TEST(key_that_cannot_count_is_refused) /* E11 */
{
    static const char session_1[] = "\x11\1\1\1\1\1\1\1\1\x19\1\1\1\1\1\1\1\1",
                      session_of_a_key[] = "\x11\1\1\1\1\1\1\1\x80\x19\1\1\1\1\1\1\1\1";
    char key[KEY_TEXT_BYTES_MAX + 2] = "", batch[32];
    memset(key, 'k', KEY_TEXT_BYTES_MAX + 1);
    snprintf(batch, sizeof batch, "\n%c%s", (int)strlen(session_of_a_key), session_of_a_key);
    start_with_key(0, COUNTER "Add", key, 1, "xx");
    start_with_key(1, COUNTER "Add", "", 1, "xx");
    start_with_key(2, COUNTER "Add", "twice", 2, "xx");
    start_with_key(3, COUNTER "AddEach", "stream", 1, "xx");
    start_with_key(4, rpc_path(RPC_PROPOSE_STREAM), "stream", 1, "");
    start_with_key(5, rpc_path(RPC_PROPOSE), "session", 1, session_1);
    start_with_key(6, rpc_path(RPC_PROPOSE), "", 0, session_of_a_key);
    start_with_key(7, rpc_path(RPC_PROPOSE_STREAM), "", 0, batch);
    for (unsigned i = 0; i <= 7; i++) ck_assert_int_eq(client->calls[i].status, GRPC_INVALID_ARGUMENT);
    ck_assert_uint_eq(rig.node.asked_count, 0);
    start_with_key(8, COUNTER "Add", key + 1, 1, "xx");
    expect_key(key + 1);
    start_with_key(9, rpc_path(RPC_PROPOSE), "plain", 1, "");
    expect_key("plain");
    start_with_key(10, rpc_path(RPC_PROPOSE), "", 0, session_1);
    ck_assert_uint_eq(rig.node.asked_count, 3);
    fake_answer(&rig.node, 3, 0);
}

/* The router asks the service first, so a path that a service could declare would be shadowed. */
TEST(no_service_may_declare_a_path_that_lockstep_serves)
{
#define PATH(name, handler, path, permission, flags) path,
    static const char *const paths[] = {RPCS(PATH)};
#undef PATH

    for (size_t i = 0; i < sizeof paths / sizeof *paths; i++)
        ck_assert_msg(service_path_is_reserved(lockstep_text(paths[i])), "%s", paths[i]);

    for (uint32_t kind = 0; kind <= UINT16_MAX; kind++) {
        const struct pb_method *method = pb_method_of(kind);
        if (method == NULL || method->path == NULL) continue;
        ck_assert_msg(service_path_is_reserved(lockstep_text(method->path)), "%s", method->path);
    }
}

TEST(path_is_unknown_only_when_the_machine_has_started) /* SV4 */
{
    rig.node.service = NULL;
    rig.node.status.runner.started = false;
    struct client_call *early = start(0, COUNTER "Add", false);
    RIG_RUN_UNTIL(&rig, early->ends == 1);
    ck_assert_int_eq(early->status, GRPC_UNAVAILABLE);
    struct client_call *known = start(1, COUNTER "Add", false), *unknown = start(2, COUNTER "Unserved", false);
    rig.node.service = service;
    rig.node.status.runner.started = rig.node.auto_answer = true;
    RIG_RUN_UNTIL(&rig, known->ends + unknown->ends == 2);
    ck_assert_int_eq(known->status, GRPC_OK);
    ck_assert_int_eq(unknown->status, GRPC_UNIMPLEMENTED);
}

TEST_LOOP(refusal_ends_a_call_with_the_status_and_text_of_the_machine, 0, 2) /* SV10 */
{
    struct client_call *call = start(0, _i == 0 ? COUNTER "AddEach" : COUNTER "Talk", true);
    const struct reply refusal = {.code = GRPC_NOT_FOUND, .body = (const uint8_t *)"no", .body_bytes = 2};
    if (_i == 0)
        rig.node.owner.proposed(rig.node.owner.context, rig.node.asked[rig.node.answered_count++].tag, &refusal);
    if (_i == 1) give((struct step_chunk){.status = GRPC_NOT_FOUND, .is_refusal = true, .text = {"no", 2}});
    rig_settle(&rig);
    ck_assert(call->ends == 1 && call->status == GRPC_NOT_FOUND && call->messages == 0);
    ck_assert_str_eq(call->message, "no");
    ck_assert_str_eq(call->outcome, "refused");
}

static void expect_metric(const char *line)
{
    const char *text = rig_http(&rig, "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n", NULL);
    ck_assert_msg(strstr(text, line) != NULL, "no line %s", line);
    ck_assert_ptr_null(strstr(text, "Unserved"));
}

TEST(each_method_has_its_calls_errors_and_latency_also_across_an_upgrade)
{
    char why[256];
    start(0, COUNTER "Unserved", false);
    start(1, COUNTER "Add", false);
    free(service);
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig_wait(&rig, 1100);
    fake_answer(&rig.node, 1, 0);
    start(2, COUNTER "Add", false);
    fake_reply(&rig.node, rig_reply(GRPC_NOT_FOUND, slice_of("no")));
    struct client_call *stream = start(3, COUNTER "AddEach", true);
    ck_assert_int_eq(grpc_client_message(stream->call, (const uint8_t *)"xy", 2), 0);
    rig.node.auto_answer = true;
    RIG_RUN_UNTIL(&rig, stream->messages == 2);
    grpc_client_cancel(stream->call);
    rig_settle(&rig);
    expect_metric("\nlockstep_method_calls_total{method=\"" COUNTER "Add\"} 2\n");
    expect_metric("\nlockstep_method_errors_total{method=\"" COUNTER "Add\",code=\"NOT_FOUND\"} 1\n");
    expect_metric("\nlockstep_method_seconds_bucket{method=\"" COUNTER "Add\",le=\"1\"} 1\n");
    expect_metric("\nlockstep_method_seconds_count{method=\"" COUNTER "Add\"} 2\n");
    expect_metric("\nlockstep_method_calls_total{method=\"" COUNTER "AddEach\"} 1\n");
    expect_metric("\nlockstep_method_errors_total{method=\"" COUNTER "AddEach\",code=\"CANCELLED\"} 1\n");
    expect_metric("\nlockstep_method_seconds_count{method=\"" COUNTER "AddEach\"} 2\n");
}

TEST_LOOP(client_cannot_write_a_call_itself_nor_any_other_kind_without_a_method, 0, 3)
{
    static const enum rpc rpcs[] = {RPC_QUERY, RPC_PROPOSE, RPC_PROPOSE_STREAM};
    const uint32_t kinds[] = {KIND_CALL,    KIND_OPEN_SESSION,   KIND_TICK,
                              KIND_ASK - 1, KIND_CALL + 0x10000, _i == 0 ? KIND_ASK : KIND_READ};
    for (unsigned i = 0; i < sizeof kinds / sizeof *kinds; i++) {
        const struct client_call *call =
            rig_request(client, i, rpc_path(rpcs[_i]), rig_wrap(rpcs[_i], kinds[i], slice_of("")), 0, NULL);
        rig_settle(&rig);
        ck_assert_int_eq(call->status, GRPC_INVALID_ARGUMENT);
        ck_assert_uint_eq(rig.node.asked_count, 0);
    }
}

TEST(stream_of_commands_has_one_command_in_the_node) /* SV10 */
{
    struct client_call *call = start(0, COUNTER "AddEach", true);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"xy", 2), 0);
    grpc_client_half_close(call->call);
    for (unsigned done = 1; done <= 2; done++) {
        rig_settle(&rig);
        ck_assert_uint_eq(open_count(), 1);
        fake_answer(&rig.node, 1, 0);
    }
    rig_settle(&rig);
    ck_assert(call->messages == 2 && call->ends == 1 && call->status == GRPC_OK);
}

TEST(stream_with_one_response_does_not_deny_its_earlier_commands) /* SV10 */
{
    struct client_call *call = start(0, COUNTER "AddAll", true);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"y", 1), 0);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert(call->messages == 0 && call->status == GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(call->outcome, "");
}

/* Start a pipelined stream with `count` messages. */
static struct client_call *start_pipeline(unsigned count)
{
    service->methods[1].is_pipelined = true;
    struct client_call *call = start(0, COUNTER "AddEach", true);
    while (--count > 0) ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"xy", 2), 0);
    grpc_client_half_close(call->call);
    rig_settle(&rig);
    return call;
}

TEST(pipelined_stream_has_many_commands_in_the_node) /* SV10 */
{
    const struct client_call *call = start_pipeline(300);
    const uint32_t count = open_count();
    ck_assert(count > 2 && count <= 256);
    fake_answer(&rig.node, 2, 0);
    rig_settle(&rig);
    ck_assert(call->messages == 2 && open_count() == count);
    rig.node.auto_answer = true;
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert(call->messages == 300 && call->status == GRPC_OK);
}

TEST_LOOP(pipelined_stream_ends_rather_than_change_its_order, 0, 2) /* SV10 */
{
    const struct client_call *call = start_pipeline(3);
    struct fake_asked *asked = &rig.node.asked[rig.node.answered_count];
    const uint64_t first_tag = asked[0].tag;
    if (_i == 1) {
        asked[0].tag = asked[1].tag;
        asked[1].tag = first_tag;
    }
    fake_answer(&rig.node, 1, _i == 0 ? LOCKSTEP_EFULL : 0);
    rig_settle(&rig);
    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE && call->messages == 0);
    ck_assert_str_eq(call->outcome, "");
    ck_assert_uint_eq(rig.api->works_waiting, 0);
    fake_answer(&rig.node, 2, 0);
}

TEST_LOOP(malformed_request_does_not_reach_the_node, 0, 2) /* SV25 */
{
    rig_call(client, 0, _i == 0 ? COUNTER "Add" : COUNTER "Get", "\n\1\xff", 3, false);
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 0);
    ck_assert_int_eq(client->calls[0].status, GRPC_INVALID_ARGUMENT);
    ck_assert_str_eq(client->calls[0].outcome, "not-appended");
    ck_assert_ptr_nonnull(strstr(client->calls[0].message, "the request's field text is not UTF-8"));
}

TEST_LOOP(malformed_message_ends_a_stream_after_the_earlier_answers, 0, 2) /* SV25 */
{
    service->methods[1].is_pipelined = _i == 1;
    struct client_call *call = start(0, COUNTER "AddEach", true);
    const char *const messages[] = {"xy", "\n\1", "xy"};
    for (size_t i = 0; i < 3; i++)
        ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)messages[i], 2), 0);
    for (unsigned done = 0; done < 2; done++) {
        rig_settle(&rig);
        ck_assert_uint_eq(open_count(), _i == 1 ? 2 - done : 1);
        fake_answer(&rig.node, 1, 0);
    }
    rig_settle(&rig);
    ck_assert(call->messages == 2 && open_count() == 0 && call->ends == 1 && call->status == GRPC_INVALID_ARGUMENT);
}

TEST_LOOP(stream_that_exceeds_its_clients_memory_does_not_deny_a_command_in_the_node, 0, 2) /* SV10 */
{
    const bool is_answered = _i == 1;
    struct client_call *call = start(0, COUNTER "AddEach", true);
    fake_answer(&rig.node, is_answered, 0);
    rig_settle(&rig);
    struct pool *memory = &LIST_FIRST(&rig.api->connections)->quota->memory;
    memory->bytes_max = memory->bytes / 7 * 8;
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"xy", 2), 0);
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    ck_assert_int_eq(call->status, is_answered ? GRPC_RESOURCE_EXHAUSTED : GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, is_answered ? "not-appended" : "");
    fake_answer(&rig.node, !is_answered, 0);
}

TEST(large_response_does_not_stop_the_streams_of_its_connection)
{
    static uint8_t part[STEP_CHUNK_BYTES_MAX];
    enum { TOTAL_BYTES = 2 * API_CONN_SEND_BYTES_MAX };
    struct client_call *stream = start(0, COUNTER "AddEach", true);
    ck_assert_int_eq(grpc_client_message(stream->call, (const uint8_t *)"xy", 2), 0);
    start(1, COUNTER "Get", false);
    struct fake_asked *asked = &rig.node.asked[rig.node.answered_count];
    const uint64_t command_tag = asked[0].tag;
    client->deaf = true;
    for (uint32_t offset = 0; offset < TOTAL_BYTES; offset += sizeof part)
        give((struct step_chunk){.offset = offset, .total_bytes = TOTAL_BYTES, .responses = {part, sizeof part}});
    asked[1] = asked[0]; /* give() has counted the command as answered */
    ck_assert_uint_eq(newest()->tag, command_tag);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 1);
}

TEST(stream_gets_a_step_for_its_events_and_once_a_second) /* H14 */
{
    struct step_chunk asleep = {
        .next = STEP_NEXT_AFTER_EVENT, .cursor = {"cursor", 6}, .text = {"a", 1}, .position = 1};
    rig_add_event(&rig, "a1", slice_of(""));
    start(0, COUNTER "Follow", false);
    ck_assert_int_eq(newest()->query.consistency, NODE_FOLLOWER);
    give(asleep);
    rig_add_event(&rig, "b", slice_of(""));
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 0);
    rig_add_event(&rig, "a2", slice_of(""));
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 1);
    ck_assert_int_eq(newest()->query.consistency, NODE_BOUNDED_STALE);
    ck_assert_uint_eq(newest()->query.min_index, 9);
    struct step step;
    ck_assert(step_read(newest()->bytes, newest()->query.query_bytes, &step));
    ck_assert(!step.has_request && step.origin == 1 && step.cursor.count == 6);

    asleep.position = rig.node.view.last;
    rig_add_event(&rig, "a3", slice_of("")); /* while the answer is on its way */
    give(asleep);
    ck_assert_uint_eq(open_count(), 1);
    asleep.position = rig.node.view.last;
    give(asleep);
    ck_assert_uint_eq(open_count(), 0);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
}

TEST(stream_that_waits_for_many_prefixes_gets_no_step_for_other_events)
{
    enum { PREFIXES = 5000 };
    static char names[2 * PREFIXES][16];
    static struct lockstep_bytes prefixes[PREFIXES];
    static uint8_t filter[PREFIX_FILTER_BYTES_MAX];
    for (int i = 0; i < 2 * PREFIXES; i++) snprintf(names[i], sizeof names[i], "pods/%d/", i);
    for (int i = 0; i < PREFIXES; i++) prefixes[i] = lockstep_text(names[2 * i]);
    const struct step_chunk asleep = {.next = STEP_NEXT_AFTER_EVENT,
                                      .text = prefix_filter_write(prefixes, PREFIXES, filter),
                                      .filter = {filter, prefix_filter_bytes(PREFIXES)}};
    ck_assert_uint_eq(asleep.text.count, strlen("pods/"));
    unsigned needless = 0;
    for (int i = 0; i < 2 * PREFIXES; i++) {
        const bool passes = prefix_filter_passes(asleep.filter, lockstep_text(names[i]));
        ck_assert(passes || i % 2 == 1);
        needless += passes && i % 2 == 1;
    }
    ck_assert_uint_lt(needless, PREFIXES / 200);

    start(0, COUNTER "Follow", false);
    give(asleep);
    rig_add_event(&rig, "pods/1/a", slice_of(""));
    rig_add_event(&rig, "pods/2", slice_of(""));
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 0);
    rig_add_event(&rig, "pods/3/a", slice_of(""));
    rig_add_event(&rig, "pods/2/a", slice_of(""));
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 1);
}

TEST(stream_whose_client_does_not_read_gets_no_step)
{
    static uint8_t response[STEP_CHUNK_BYTES_MAX] = {0, 0, 0x07, 0xff, 0xfb};
    struct client_call *call = start(0, COUNTER "Follow", false);
    client->deaf = true;
    unsigned steps = 0;
    while (open_count() > 0) {
        ck_assert_uint_lt(steps++, 64);
        give((struct step_chunk){
            .total_bytes = sizeof response, .responses = {response, sizeof response}, .next = STEP_NEXT_AT_ONCE});
    }
    client->deaf = false;
    RIG_IDLE_UNTIL(&rig, call->messages == steps && open_count() == 1);
}

TEST(parts_of_a_response_are_made_as_the_client_reads_and_need_no_leader)
{
    static uint8_t part[STEP_CHUNK_BYTES_MAX] = {0, 0x01, 0xff, 0xff, 0xfb};
    struct step_chunk chunk = {.total_bytes = sizeof part,
                               .rest_bytes = 63 * sizeof part,
                               .responses = {part, sizeof part},
                               .next = STEP_NEXT_AT_ONCE,
                               .cursor = {"c", 1}};
    struct client_call *call = start(0, COUNTER "Get", false);
    struct step step;
    client->deaf = true;
    give(chunk);
    ck_assert(open_count() == 1 && step_read(newest()->bytes, newest()->query.query_bytes, &step));
    ck_assert(!step.has_request && step.cursor.count == 1 && step.rest_bytes == chunk.rest_bytes);
    ck_assert(newest()->query.consistency == NODE_LOCAL && newest()->query.min_index == 9);
    ck_assert_uint_gt(newest()->query.timeout_ns, (uint64_t)API_DEADLINE_DEFAULT_MS * API_MS);
    while (open_count() > 0) {
        chunk.rest_bytes -= STEP_CHUNK_BYTES_MAX;
        ck_assert_uint_gt(chunk.rest_bytes, 0);
        give(chunk);
    }
    ck_assert_uint_eq(call->ends, 0);
}

TEST(node_that_stops_completes_a_response_in_parts)
{
    struct client_call *call = start(0, COUNTER "Get", false);
    api_stop(rig.api);
    give((struct step_chunk){
        .total_bytes = 6, .rest_bytes = 2, .responses = {"\0\0\0\0\3a", 6}, .next = STEP_NEXT_AT_ONCE});
    ck_assert(!api_drained(rig.api));
    give((struct step_chunk){.total_bytes = 2, .responses = {"ll", 2}});
    ck_assert(call->status == GRPC_OK && call->messages == 1);
    ck_assert_mem_eq(call->last, "all", 3);
}

TEST_LOOP(part_without_a_next_step_or_in_a_stream_is_corrupt, 0, 2)
{
    struct client_call *call = start(0, _i == 0 ? COUNTER "Get" : COUNTER "Follow", false);
    give((struct step_chunk){.rest_bytes = 2, .next = _i == 0 ? STEP_NEXT_NONE : STEP_NEXT_AT_ONCE});
    ck_assert_int_eq(call->status, GRPC_INTERNAL);
}

TEST(chunks_of_a_machine_that_starts_again_are_replaced) /* H15 */
{
    struct client_call *call = start(0, COUNTER "Get", false);
    give((struct step_chunk){.total_bytes = 9, .responses = {"\0\0\0\0\4ol", 7}});
    give((struct step_chunk){.total_bytes = 8, .responses = {"\0\0\0\0\3n", 6}});
    ck_assert_uint_eq(call->bytes, 0);
    give((struct step_chunk){.offset = 6, .total_bytes = 8, .responses = {"ew", 2}});
    ck_assert(call->status == GRPC_OK && call->messages == 1);
    ck_assert_mem_eq(call->last, "new", 3);

    call = start(1, COUNTER "Get", false);
    give((struct step_chunk){.offset = 6, .total_bytes = 8, .responses = {"ew", 2}});
    ck_assert_int_eq(call->status, GRPC_INTERNAL);
}

TEST(postponed_step_is_asked_for_again_without_a_limit_of_time)
{
    struct client_call *call = start(0, COUNTER "Get", false);
    struct step step;
    for (unsigned i = 0; i < 5; i++) {
        rig_wait(&rig, 1000);
        ck_assert(open_count() == 1 && step_read(newest()->bytes, newest()->query.query_bytes, &step));
        ck_assert(step.is_large == (i > 0) && step.has_request);
        if (i < 4) give((struct step_chunk){.status = GRPC_UNAVAILABLE, .next = STEP_NEXT_POSTPONED});
    }
    give((struct step_chunk){.total_bytes = 5, .responses = {"\0\0\0\0\0", 5}});
    ck_assert(call->ends == 1 && call->status == GRPC_OK && call->messages == 1);
}

TEST(response_beyond_the_memory_of_its_client_costs_one_error) /* H15 */
{
    enum { TOTAL_BYTES = 8 << 20 };
    struct client_call *call = start(0, COUNTER "Get", false);
    LIST_FIRST(&rig.api->connections)->quota->memory.bytes_max = TOTAL_BYTES;
    give((struct step_chunk){.total_bytes = TOTAL_BYTES, .responses = {"\0", 1}});
    give((struct step_chunk){.offset = TOTAL_BYTES - 1, .total_bytes = TOTAL_BYTES, .responses = {"\0", 1}});
    ck_assert_int_eq(call->status, GRPC_RESOURCE_EXHAUSTED);
    ck_assert(!client->closed);
}

TEST_LOOP(stop_ends_a_stream_that_sleeps_or_is_about_to, 0, 2)
{
    const struct step_chunk sleep = {.next = STEP_NEXT_AFTER_EVENT};
    struct client_call *stream = start(0, COUNTER "Follow", false);
    if (_i == 0) give(sleep);
    api_stop(rig.api);
    rig_settle(&rig);
    if (_i == 1) give(sleep);
    ck_assert(stream->status == GRPC_UNAVAILABLE && stream->from_server);
}

TEST(stop_answers_more_waiting_calls_than_an_iteration_takes)
{
    enum { CALLS = 32 };
    static uint8_t request[64 << 10];
    memset(request, 'x', sizeof request);
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    for (unsigned i = 0; i < CALLS; i++) rig_call(client, i, COUNTER "Add", request, sizeof request, false);
    struct client_call *last = start(CALLS, COUNTER "Unknown", false);
    RIG_IDLE_UNTIL(&rig, last->ends == 1 && api_drained(rig.api));
    api_stop(rig.api);
    do api_flush(rig.api);
    while (!api_drained(rig.api));
    ck_assert_uint_eq(rig.api->call_count, 0);
    RIG_IDLE_UNTIL(&rig, client->calls[CALLS - 1].ends == 1);
    ck_assert_str_eq(client->calls[CALLS - 1].outcome, "not-appended");
}

/* --- reflection and health --- */

/* Append a file to a set. start  the file's first fields; imports  names of a single letter */
static uint8_t *file_put(uint8_t *to, struct slice start, const char *name, const char *imports)
{
    uint8_t file[2048], *end = file + start.size;
    if (start.size > 0) memcpy(file, start.data, start.size);
    end = lockstep_wire_put_bytes(end, DESCRIPTOR_NAME, name, strlen(name));
    for (; *imports != 0; imports++) end = lockstep_wire_put_bytes(end, DESCRIPTOR_FILE_IMPORT, imports, 1);
    return lockstep_wire_put_bytes(to, DESCRIPTOR_SET_FILE, file, (size_t)(end - file));
}

/* Ask reflection. Returns the names of the answer's files or services, each followed by a space. */
static const char *reflected(uint32_t ask, const char *what)
{
    static char names[512];
    uint8_t request[128];
    size_t count = (size_t)(lockstep_wire_put_head(request, ask, strlen(what)) - request);
    memcpy(request + count, what, strlen(what));
    rig_call(client, 0, rpc_path(RPC_REFLECTION), request, count + strlen(what), false);
    rig_settle(&rig);
    const struct client_call *call = &client->calls[0];
    struct slice list = descriptor_field(slice_of_bytes(call->last, call->last_bytes), ask == 7 ? 6 : 4), item;
    names[0] = 0;
    for (struct lockstep_wire wire = lockstep_wire_of(list.data, list.size); descriptor_next(&wire, 1, &item);) {
        item = descriptor_field(item, DESCRIPTOR_NAME);
        text_append(names, sizeof names, "%.*s ", SLICE_WHOLE(item));
    }
    return names;
}

TEST(reflection_gives_the_machines_files_with_their_imports)
{
    enum { FILE_NAMED = 3, SYMBOL = 4, SERVICES = 7 };
    static const uint8_t unserved[] = "\x32\x08\n\x06Unused";
    const struct slice none = {NULL, 0}, before = {service->descriptors.at, service->descriptors.count};
    uint8_t set[4096], *end = file_put(set, descriptor_field(before, DESCRIPTOR_SET_FILE), "", "abz");
    end = file_put(end, none, "a", "bc");
    end = file_put(end, slice_of_bytes(unserved, sizeof unserved - 1), "b", "");
    end = file_put(end, none, "c", "a");
    end = file_put(end, none, "d", "");
    service->descriptors = (struct lockstep_bytes){set, (size_t)(end - set)};
    ck_assert_str_eq(
        reflected(SERVICES, ""),
        "grpc.reflection.v1alpha.ServerReflection lockstep.v1.Lockstep lockstep.v1.Admin lockstep.v1.Entities "
        "lockstep.v1.State lockstep.v1.Jobs lockstep.v1.Shards grpc.health.v1.Health "
        "grpc.reflection.v1.ServerReflection test.v1.Counter ");
    ck_assert_str_eq(reflected(SYMBOL, "lockstep.v1.Lockstep"), "lockstep/v1/lockstep.proto ");
    ck_assert_str_eq(reflected(SYMBOL, "lockstep.v1.Jobs"), "lockstep/v1/jobs.proto lockstep/v1/entities.proto ");
    ck_assert_str_eq(reflected(SYMBOL, "test.v1.Counter.Add"), "service_machine.proto a b c ");
    ck_assert_str_eq(reflected(FILE_NAMED, "c"), "c a b ");
    ck_assert_str_eq(reflected(SYMBOL, "Unused"), "b ");
    ck_assert_str_eq(reflected(SYMBOL, "grpc.health.v1.Health"), "grpc/health/v1/health.proto ");

    end = file_put(end, none, "grpc/health/v1/health.proto", "d");
    service->descriptors.count = (size_t)(end - set);
    ck_assert_str_eq(reflected(FILE_NAMED, "grpc/health/v1/health.proto"), "grpc/health/v1/health.proto d ");
    ck_assert_str_eq(reflected(SYMBOL, "grpc.health.v1.Health"), "");
    ck_assert_ptr_null(strstr(reflected(SERVICES, ""), "Health"));
}

/* A plugin may embed an older lockstep.proto, with a service that is now in another file. */
TEST(reflection_never_defines_a_moved_symbol_twice)
{
    enum { SYMBOL = 4 };
    const struct slice package_and_service = slice_of("\022\013lockstep.v1\062\007\012\005Admin");
    uint8_t set[256];

    uint8_t *end = file_put(set, package_and_service, "lockstep/v1/lockstep.proto", "");
    service->descriptors = (struct lockstep_bytes){set, (size_t)(end - set)};

    ck_assert_str_eq(reflected(SYMBOL, "lockstep.v1.Admin"), "lockstep/v1/lockstep.proto ");
}

TEST(health_follows_the_services_of_the_active_version)
{
    enum { SERVING = 1, NOT_SERVING = 2, SERVICE_UNKNOWN = 3 };
    static const char counter[] = "\n\x0ftest.v1.Counter", other[] = "\n\x0etest.v1.Counte";
    const struct client_call *watch = &client->calls[0];
    rig_call(client, 0, rpc_path(RPC_HEALTH_WATCH), counter, strlen(counter), false);
    rig_call(client, 1, rpc_path(RPC_HEALTH_CHECK), counter, strlen(counter), false);
    rig_call(client, 2, rpc_path(RPC_HEALTH_CHECK), other, strlen(other), false);
    rig_wait(&rig, 2 * API_TICK_MS);
    ck_assert(watch->last[1] == SERVING && client->calls[1].last[1] == SERVING);
    ck_assert_int_eq(client->calls[2].status, GRPC_NOT_FOUND);
    rig.node.status.ready = false;
    RIG_RUN_UNTIL(&rig, watch->last[1] == NOT_SERVING);
    rig.node.service = NULL;
    RIG_RUN_UNTIL(&rig, watch->last[1] == SERVICE_UNKNOWN);
}
