/* SPDX-License-Identifier: Apache-2.0 */
/* test_shards.c - two API servers with TLS and fake nodes, as two shards (SH14, SV18, F12). The client talks to the *near* shard, and
 * the *owner* has all buckets. The fake nodes answer requests for the map and for sessions by themselves. */
#include <stdio.h>

#include "server/api/http/http.h"
#include "tests/support/certificates.h"
#include "tests/support/clock.h"
#include "tests/unit/server/api/rig.h"

#define PLACE  ENCODED((struct pb_ask_request){.address = slice_of("order/1"), .message = slice_of("place")})
#define PLACED ENCODED((struct pb_ask_response){.phase = slice_of("placed")})
#define TAKE   ENCODED((struct pb_take_request){.queue = slice_of("pay")})
#define JOBS   ENCODED((struct pb_take_response){PB_ITEMS(&(struct pb_job){.id = slice_of("1-2-3")}, 1)})
#define PENDING                                                                                                        \
    ((struct pb_error){.code = LOCKSTEP_PENDING, .message = slice_of("not yet"), .pending = {slice_of("order/1"), 7}})
#define MOVED                                                                                                          \
    ((struct pb_error){                                                                                                \
        .code = LOCKSTEP_MOVED, .message = slice_of("moved"), .moved = {.shard = 2, .bucket = 1, .epoch = 1}})
#define ASK_PATH "/lockstep.v1.Entities/Ask"
#define NEAR_ID  "00000000000000a1"
#define OWNER_ID "00000000000000b2"

enum { NEAR, OWNER, SHARDS };
enum { ANN, RELAY, ROWS };

static struct rig rigs[SHARDS], *const near = &rigs[NEAR], *const owner = &rigs[OWNER];
static struct certificates certificates;
static struct tls_policy policy;
static struct tls_context *contexts[ROWS];
static struct access_row rows[SHARDS][ROWS];
static struct access tables[SHARDS];
static uint64_t waiting_jobs[SHARDS];
static log_position
    removed_at; /* not 0: the map says that the near shard has all buckets, and that the owner was removed here */
static bool has_relay_certificate, is_owner_frozen;
static struct client *client;

static void relay_files(void *context, struct lockstep_client_options *ret)
{
    (void)context;
    const struct tls_files files = has_relay_certificate ? certificates_files(&certificates, HOLDER_CLIENT, "relay")
                                                         : (struct tls_files){"", "", "", "", false};
    ret->ca = files.ca;
    ret->certificate = files.certificate;
    ret->key = files.key;
    ret->crl = "";
}

static void begin(void)
{
    certificates_open(&certificates, "demo");
    policy =
        (struct tls_policy){.context = certificates_context(&certificates, HOLDER_NODE, "n1"), .clients = TLS_REQUIRE};
    contexts[ANN] = certificates_context(&certificates, HOLDER_CLIENT, "ann");
    contexts[RELAY] = certificates_context(&certificates, HOLDER_CLIENT, "relay");
    has_relay_certificate = true;
    is_owner_frozen = false;
    removed_at = 0;
    for (unsigned i = 0; i < SHARDS; i++) {
        struct rig *rig = &rigs[i];
        rows[i][ANN] = (struct access_row){.name = "ann", .permissions = PERMISSIONS_ALL & ~PERMISSION_SHARD};
        rows[i][RELAY] = (struct access_row){.name = "relay", .permissions = PERMISSIONS_ALL};
        tables[i] = (struct access){.rows = rows[i], .count = ROWS};
        waiting_jobs[i] = 0;
        rig_init(rig);
        rig->tls = contexts[ANN];
        rig->options.tls = &policy;
        rig->options.access = &tables[i];
        rig->options.relay_files = relay_files;
        rig->node.options.member_count = 1;
        strcpy(rig->node.options.members[0].client, rig->address);
        rig->node.status.runner.started = rig->node.status.runner.has_entities = true;
        rig->node.status.runner.shards = SHARDS;
        rig->node.status.identity.bootstrap.cluster_id = i == NEAR ? 0xa1 : 0xb2;
        rig->node.served_epoch = i == OWNER;
        rig->node.view = (struct node_watch_view){.topics = topics_open(16 << 20, NULL), .is_current = true};
        rig_open(rig);
    }
    client = client_open(near, 0);
}

static void finish(void)
{
    for (struct rig *rig = rigs; rig < rigs + SHARDS; rig++) {
        rig_close(rig);
        topics_close(rig->node.view.topics);
    }
    for (unsigned i = 0; i < ROWS; i++) tls_context_close(contexts[i]);
    tls_context_close(policy.context);
    certificates_close(&certificates);
}

TEST_FIXTURE(begin, finish);

static uint32_t kind_of(const struct fake_asked *asked)
{
    return asked->is_query ? asked->query.kind : asked->command.kind;
}

/* Returns false if the test must answer the shard's oldest request. */
static bool answer_routine(unsigned shard)
{
    struct node *node = &rigs[shard].node;
    const struct pb_shard_record shards[] = {{1, SHARD_STATUS_ACTIVE, 1, 0xa1, slice_of(near->address), 0, 0},
                                             {2, removed_at != 0 ? SHARD_STATUS_REMOVED : SHARD_STATUS_ACTIVE, 1, 0xb2,
                                              slice_of(owner->address), removed_at, 0}};
    const struct pb_owned_range all = {.count = BUCKETS, .shard = removed_at != 0 ? 1 : 2, .epoch = removed_at != 0};
    struct slice response = slice_of("");
    switch (fake_oldest(node)->cancelled ? KIND_KEEP_SESSION : kind_of(fake_oldest(node))) {
    case KIND_GET_MAP:
        response = ENCODED((struct pb_shard_map){
            .self = shard + 1, .application = 0xa1, .shards = PB_ITEMS(shards, 2), .ranges = PB_ITEMS(&all, 1)});
        break;
    case KIND_GET_QUEUE: response = ENCODED((struct pb_queue){.waiting = waiting_jobs[shard]}); break;
    case KIND_OPEN_SESSION: response = slice_of("session1"); break;
    case KIND_KEEP_SESSION: break;
    default: return false;
    }
    fake_reply(node, rig_reply(0, response));
    return true;
}

static void run_for_a_moment(void)
{
    clock_advance_ms(5);
    for (unsigned shard = 0; shard < (is_owner_frozen ? OWNER : SHARDS); shard++) {
        rig_settle(&rigs[shard]);
        while (fake_open_count(&rigs[shard].node) > 0 && answer_routine(shard)) {
        }
    }
}

/* Up to 5 s pass on the test's clock. */
#define RUN_UNTIL(condition)                                                                                           \
    for (int waits = 0; !(condition); run_for_a_moment()) ck_assert_msg(waits++ < 1000, "never true: %s", #condition)

static void run_for(unsigned ms)
{
    for (const uint64_t end_ms = clock_now_ms() + ms; clock_now_ms() < end_ms;) run_for_a_moment();
}

/* The shard's next request that is not routine, which must be of this kind and of the client ann. */
static const struct fake_asked *await_request(struct rig *rig, enum pb_kind kind)
{
    RUN_UNTIL(fake_open_count(&rig->node) > 0);
    const struct fake_asked *asked = fake_oldest(&rig->node);
    ck_assert_uint_eq(kind_of(asked), kind);
    ck_assert_pstr_eq(asked->is_query ? asked->query.client : asked->command.client, "ann");
    return asked;
}

static void answer(struct rig *rig, enum pb_kind kind, int32_t code, struct slice body)
{
    struct reply reply = rig_reply(code, body);
    (void)await_request(rig, kind);
    reply.position = rig->node.view.last;
    fake_reply(&rig->node, reply);
}

static const struct client_call *start(const char *path, struct slice request, uint64_t timeout_ms,
                                       const char *const *metadata)
{
    return rig_request(client, 0, path, request, timeout_ms * API_MS, metadata);
}

static void expect_response(const struct client_call *call, struct slice response)
{
    char bytes[64];
    response.data = memcpy(bytes, response.data, response.size);
    RUN_UNTIL(call->ends == 1);
    ck_assert_msg(call->status == GRPC_OK, "%s", call->message);
    ck_assert(slice_equals(slice_of_bytes(call->last, call->last_bytes), response));
}

static void expect_failure(const struct client_call *call, enum grpc_status status, const char *outcome,
                           const char *words)
{
    RUN_UNTIL(call->ends == 1);
    ck_assert_msg(call->status == (int)status && strstr(call->message, words) != NULL, "%d: %s", call->status,
                  call->message);
    ck_assert_str_eq(call->outcome, outcome);
}

/* --- the cluster id --- */

TEST(call_that_names_another_cluster_is_refused) /* SH14 */
{
    const struct slice query = slice_of("\x10\x31"); /* GetUsage */
    const struct client_call *call = start(rpc_path(RPC_QUERY), query, 0, METADATA("lockstep-cluster-id", NEAR_ID));
    answer(near, KIND_GET_USAGE, 0, slice_of(""));
    RUN_UNTIL(call->ends == 1 && call->status == GRPC_OK);
    const char *const paths[] = {ASK_PATH, rpc_path(RPC_QUERY), rpc_path(RPC_PROPOSE_STREAM), rpc_path(RPC_WATCH),
                                 rpc_path(RPC_OPEN_SESSION)};
    for (unsigned i = 0; i < sizeof paths / sizeof *paths; i++) {
        expect_failure(start(paths[i], slice_of(""), 0, METADATA("lockstep-cluster-id", OWNER_ID)), GRPC_UNAVAILABLE,
                       "not-appended", "not a member");
        ck_assert_str_eq(call->cause, "cluster");
    }

    near->node.status.runner.shards = 0; /* the state machine has not started, so the node cannot route */
    near->node.status.runner.started = false;
    expect_failure(start(ASK_PATH, PLACE, 0, METADATA("lockstep-cluster-id", NEAR_ID)), GRPC_UNAVAILABLE,
                   "not-appended", "not a member");
    ck_assert_str_eq(call->cluster_id, NEAR_ID);
}

TEST(node_forwards_nothing_to_another_cluster_at_the_owners_address) /* SH14 */
{
    owner->node.status.identity.bootstrap.cluster_id++;
    expect_failure(start(ASK_PATH, PLACE, 1000, NULL), GRPC_UNAVAILABLE, "not-appended", "does not answer");
    ck_assert_uint_eq(fake_open_count(&owner->node), 0);
}

/* --- forwarding --- */

TEST(owner_gets_a_call_with_the_name_and_the_key_of_its_client) /* SV18, F12 */
{
    const struct key_id key = key_id_of("ann", "k", 1);
    const struct client_call *call =
        start(ASK_PATH, PLACE, 0, METADATA("idempotency-key", "k", "lockstep-key-minutes", "1"));
    const struct fake_asked *asked = await_request(owner, KIND_ASK);
    ck_assert(asked->command.session == (key.session | LOCKSTEP_KEY_IS_BRIEF) && asked->command.seq == key.seq);
    ck_assert(slice_equals(slice_of_bytes(asked->bytes, asked->command.payload_bytes), PLACE));
    ck_assert_uint_eq(fake_open_count(&near->node), 0);
    struct reply reply = rig_reply(7, ENCODED((struct pb_error){.message = slice_of("why")}));
    reply.is_repeated = true;
    fake_reply(&owner->node, reply);
    expect_failure(call, GRPC_FAILED_PRECONDITION, "refused", "why");
    ck_assert_str_eq(call->message, "why"); /* the caller has invented a brief key, and needs no advice about keys */
    ck_assert(strcmp(call->code, "7") == 0 && strcmp(call->repeated, "yes") == 0);
}

TEST(owner_gets_the_date_of_a_key_and_the_client_gets_the_owners_window) /* E12 */
{
    const uint64_t window_ns = LOCKSTEP_MINUTES(1);
    const struct client_call *call = start(ASK_PATH, PLACE, 0, METADATA("idempotency-key", "lockstep-1700000000000-a"));
    const struct fake_asked *asked = await_request(owner, KIND_ASK);
    struct pb_ask_request ask;
    ck_assert(pb_read(slice_of_bytes(asked->bytes, asked->command.payload_bytes), &ask));
    ck_assert_uint_eq(ask.key_date_ms, UINT64_C(1700000000000));

    fake_reply(&owner->node, sessions_key_rejection(KEY_TOO_OLD, &window_ns));
    expect_failure(call, GRPC_OUT_OF_RANGE, "", "too old");
    ck_assert_str_eq(call->key_window, "60000");
    ck_assert_str_eq(call->time, "1800000000000");
}

TEST(call_without_a_key_is_repeated_in_a_session_and_its_answer_is_not_marked) /* SV18 */
{
    const struct client_call *call = start(ASK_PATH, PLACE, 0, NULL);
    const struct node_command first = await_request(owner, KIND_ASK)->command;
    fake_answer(&owner->node, 1, LOCKSTEP_EUNKNOWN);
    const struct node_command second = await_request(owner, KIND_ASK)->command;
    ck_assert(first.seq != 0 && second.session == first.session && second.seq == first.seq);
    struct reply reply = rig_reply(0, PLACED);
    reply.is_repeated = true;
    fake_reply(&owner->node, reply);
    expect_response(call, PLACED);
    ck_assert_str_eq(call->repeated, "");
}

TEST(node_forwards_after_its_own_redirect_and_without_a_leader) /* SV18 */
{
    near->node.served_epoch = 1;
    const struct client_call *call = start(ASK_PATH, PLACE, 0, NULL);
    answer(near, KIND_ASK, LOCKSTEP_MOVED, ENCODED(MOVED));
    answer(owner, KIND_ASK, 0, PLACED);
    expect_response(call, PLACED);

    near->node.served_epoch = 0;
    near->node.refuse = LOCKSTEP_EUNAVAILABLE;
    start(pb_method_of(KIND_READ)->path, PLACE, 0, NULL);
    answer(owner, KIND_READ, 0, PLACED);
    expect_response(call, PLACED);
}

TEST(ask_that_names_an_epoch_is_refused_before_any_log)
{
    const struct slice ask = ENCODED((struct pb_ask_request){.address = slice_of("order/1"), .below_epoch = 1});
    expect_failure(start(ASK_PATH, ask, 0, NULL), GRPC_INVALID_ARGUMENT, "not-appended", "malformed");
}

TEST(client_may_leave_while_its_call_is_at_the_owner)
{
    start(ASK_PATH, PLACE, 0, NULL);
    (void)await_request(owner, KIND_ASK);
    client_close(client);
    RUN_UNTIL(near->api->methods.count == 0);
    answer(owner, KIND_ASK, 0, PLACED);
    run_for(20);
}

/* _i: 0 = the owner answers; 1 = it freezes */
TEST_LOOP(slow_read_runs_once_for_as_long_as_its_owner_is_serving, 0, 2)
{
    owner->node.status.ready = true;
    const struct client_call *call = start(pb_method_of(KIND_READ)->path, PLACE, 60000, NULL);
    (void)await_request(owner, KIND_READ);

    for (const uint64_t end_ms = clock_now_ms() + 12000; clock_now_ms() < end_ms; run_for_a_moment())
        clock_advance_ms(20);
    ck_assert_uint_eq(call->ends, 0);
    ck_assert_uint_eq(fake_open_count(&owner->node), 1);
    ck_assert_uint_gt(fake_oldest(&owner->node)->query.timeout_ns, 59000 * (uint64_t)API_MS); /* the first copy */

    if (_i == 0) {
        answer(owner, KIND_READ, 0, PLACED);
        expect_response(call, PLACED);
    } else {
        is_owner_frozen = true;
        RUN_UNTIL(call->ends == 1);
        ck_assert_int_ne(call->status, GRPC_OK);
    }
}

/* Make a call that waits for its reply at the owner. */
static const struct client_call *defer(uint64_t timeout_ms)
{
    const struct client_call *call = start(ASK_PATH, PLACE, timeout_ms, NULL);
    answer(owner, KIND_ASK, LOCKSTEP_PENDING, ENCODED(PENDING));
    while (owner->api->methods.waiting == 0) answer(owner, KIND_AWAIT_REPLY, LOCKSTEP_PENDING, ENCODED(PENDING));
    owner->api->watchers.is_current = true; /* or the call would ask needlessly */
    return call;
}

TEST(deferred_reply_waits_at_the_owner) /* SV18 */
{
    const struct client_call *call = defer(0);
    run_for(200);
    ck_assert_uint_eq(call->ends + fake_open_count(&owner->node), 0);
    rig_add_event(owner, ".reply/7", slice_of(""));
    answer(owner, KIND_AWAIT_REPLY, 0, PLACED);
    expect_response(call, PLACED);
}

TEST(deadline_leaves_a_forwarded_command_applied) /* SV17 */
{
    const struct client_call *call = defer(500);
    RUN_UNTIL(call->ends == 1);
    rig_expect_error(call, GRPC_DEADLINE_EXCEEDED, "pending", PENDING);
}

TEST(node_that_stops_does_not_wait_for_a_reply_at_another_shard) /* SV17 */
{
    const struct client_call *call = defer(0);
    api_stop(near->api);
    RIG_IDLE_UNTIL(near, call->ends == 1 && api_drained(near->api));
    rig_expect_error(call, GRPC_UNAVAILABLE, "pending", PENDING);
}

TEST(forwarded_request_counts_as_memory_of_the_node_after_its_call_has_ended) /* SV18 */
{
    static char fields[200000];
    const struct pb_ask_request ask = {
        slice_of("order/1"), slice_of("place"), {memset(fields, ' ', sizeof fields), sizeof fields}, 0, 0};
    static char bytes[sizeof fields + 64];
    struct grpc_client_call *call;
    client->calls[0] = (struct client_call){0};
    ck_assert_int_eq(grpc_client_start(client->grpc, ASK_PATH, 0, NULL, 0, &client->calls[0], &call), 0);
    ck_assert_int_eq(grpc_client_message(call, (uint8_t *)bytes, (size_t)(pb_write(bytes, &ask) - bytes)), 0);
    grpc_client_half_close(call);
    (void)await_request(owner, KIND_ASK);
    grpc_client_cancel(call);
    RUN_UNTIL(near->api->methods.count == 0);
    const size_t held = near->api->pool.bytes;
    answer(owner, KIND_ASK, 0, PLACED);
    RUN_UNTIL(near->api->pool.bytes + sizeof fields <= held);
}

/* --- jobs --- */

TEST_LOOP(take_finds_the_job_of_any_shard_and_waits_for_one, 0, SHARDS) /* SV18 */
{
    const char *path = pb_method_of(KIND_TAKE)->path;
    expect_response(start(path, TAKE, 0, METADATA("lockstep-wait", "no")), slice_of(""));
    const struct client_call *call = start(path, TAKE, 0, NULL);
    RUN_UNTIL(near->api->watchers.count + owner->api->watchers.count == SHARDS);
    run_for(100);
    ck_assert_uint_eq(call->ends, 0);
    const uint64_t begin_ms = clock_now_ms();
    waiting_jobs[_i] = 1;
    rig_add_event(&rigs[_i], ".queue/pay", slice_of(""));
    answer(&rigs[_i], KIND_TAKE, 0, JOBS);
    expect_response(call, JOBS);
    ck_assert_uint_lt(clock_now_ms() - begin_ms, 300); /* by the event, and not by the next round */
}

TEST(shard_that_does_not_answer_holds_up_no_job_of_another_shard) /* SV18 */
{
    owner->node.refuse = LOCKSTEP_EUNAVAILABLE;
    waiting_jobs[NEAR] = 1;
    for (unsigned i = 0; i < 4; i++) {
        const struct client_call *call = start(pb_method_of(KIND_TAKE)->path, TAKE, 0, NULL);
        answer(near, KIND_TAKE, 0, JOBS);
        expect_response(call, JOBS);
    }
}

TEST(takes_with_short_deadlines_learn_to_leave_out_a_frozen_shard) /* SV18 */
{
    const char *path = pb_method_of(KIND_TAKE)->path;
    expect_response(start(path, TAKE, 0, METADATA("lockstep-wait", "no")), slice_of("")); /* connects to both shards */
    is_owner_frozen = true;
    for (unsigned i = 0; i < 6; i++) {
        const struct client_call *call = start(path, TAKE, 300, NULL);
        RUN_UNTIL(call->ends == 1);
    }
    waiting_jobs[NEAR] = 1;
    for (unsigned i = 0; i < 2 * SHARDS; i++) {
        const struct client_call *call = start(path, TAKE, 300, NULL);
        answer(near, KIND_TAKE, 0, JOBS);
        expect_response(call, JOBS);
    }
}

TEST(take_that_is_too_large_keeps_no_other_take_from_a_shard) /* SV18 */
{
    const char *path = pb_method_of(KIND_TAKE)->path;
    waiting_jobs[OWNER] = 1;
    const struct client_call *call = start(path, TAKE, 0, NULL);
    (void)await_request(owner, KIND_TAKE);
    fake_answer(&owner->node, 1, LOCKSTEP_ETOOBIG);
    expect_failure(call, GRPC_INVALID_ARGUMENT, "not-appended", "limit");
    start(path, TAKE, 0, METADATA("lockstep-wait", "no"));
    answer(owner, KIND_TAKE, 0, JOBS);
    expect_response(call, JOBS);
}

/* --- watches --- */

static struct pb_watch_entities_response last_response(const struct client_call *call)
{
    struct pb_watch_entities_response response;
    ck_assert_msg(call->ends == 0 && pb_read(slice_of_bytes(call->last, call->last_bytes), &response), "%s",
                  call->message);
    return response;
}

static const struct client_call *watch(const char *address, const char *bookmark)
{
    const struct pb_show_response shown = {.entity = {.address = slice_of("order/1"), .phase = slice_of("new")},
                                           .position = owner->node.view.last};
    const struct client_call *call =
        start(rpc_path(RPC_ENTITY_WATCH),
              ENCODED((struct pb_watch_entities_request){slice_of(address), slice_of(bookmark)}), 0, NULL);
    (void)await_request(owner, KIND_SHOW);
    answer(owner, KIND_SHOW, 0, ENCODED(shown));
    RUN_UNTIL(call->messages + call->ends > 0);
    return call;
}

static void change(struct rig *rig, const struct client_call *call, const char *phase)
{
    rig_add_event(rig, "order/1", ENCODED((struct pb_entity){.phase = slice_of(phase)}));
    RUN_UNTIL(slice_is(last_response(call).entity.phase, phase));
}

TEST(watch_of_a_type_has_the_changes_of_all_shards_and_resumes_at_each) /* SV18 */
{
    char bookmark[128];
    const struct client_call *call = watch("order", "");
    change(near, call, "a");
    change(owner, call, "b");
    snprintf(bookmark, sizeof bookmark, "%.*s", SLICE_WHOLE(last_response(call).bookmark));
    ck_assert_msg(strstr(bookmark, NEAR_ID) != NULL && strstr(bookmark, OWNER_ID) != NULL, "%s", bookmark);
    grpc_client_cancel(call->call);
    RUN_UNTIL(near->api->watchers.count + owner->api->watchers.count == 0);

    rig_add_event(owner, "order/1", ENCODED((struct pb_entity){.phase = slice_of("missed")}));
    watch("order", bookmark);
    RUN_UNTIL(slice_is(last_response(call).entity.phase, "missed"));
}

TEST(busy_watch_of_a_type_spreads_when_its_cluster_becomes_a_shard) /* SV18 */
{
    near->node.status.runner.shards = 0;
    const struct client_call *call = start(
        rpc_path(RPC_ENTITY_WATCH), ENCODED((struct pb_watch_entities_request){.address = slice_of("order")}), 0, NULL);
    answer(near, KIND_SHOW, 0, slice_of(""));
    change(near, call, "a");
    near->node.status.runner.shards = SHARDS;
    for (unsigned i = 0; i < 100 && fake_open_count(&owner->node) == 0; i++) {
        rig_add_event(near, "order/2", slice_of(""));
        run_for_a_moment();
    }
    ck_assert_uint_eq(fake_open_count(&owner->node), 1);
    answer(owner, KIND_SHOW, 0, slice_of(""));
    change(owner, call, "b");
}

TEST_LOOP(move_tells_that_an_entity_is_absent_only_if_it_has_existed, 0, 2) /* SV19 */
{
    const char *bookmark = _i ? NEAR_ID "-1-0" : "x" NEAR_ID "-1-0";
    const struct client_call *call =
        start(rpc_path(RPC_ENTITY_WATCH),
              ENCODED((struct pb_watch_entities_request){slice_of("order/1"), slice_of(bookmark)}), 0, NULL);
    answer(owner, KIND_SHOW, 0, slice_of(""));
    RUN_UNTIL(call->messages + call->ends > 0);
    ck_assert_int_eq(last_response(call).absent, _i);
    ck_assert(slice_is(last_response(call).bookmark, "x" OWNER_ID "-1-0"));
    change(owner, call, "placed");
    ck_assert_int_ne(last_response(call).bookmark.data[0], 'x');
}

TEST(watch_of_an_entity_follows_it_at_its_owner_until_the_node_stops) /* SV18, SV19 */
{
    const struct client_call *call = watch("order/1", "");
    ck_assert(slice_is(last_response(call).entity.phase, "new") &&
              slice_is(last_response(call).bookmark, OWNER_ID "-1-0"));
    change(owner, call, "placed");
    ck_assert_uint_eq(near->api->watchers.count, 0);
    api_stop(near->api);
    RIG_IDLE_UNTIL(near, call->ends == 1 && api_drained(near->api));
    expect_failure(call, GRPC_UNAVAILABLE, "not-appended", "stopping");
}

TEST(watch_goes_on_with_the_present_state_when_its_entity_has_moved) /* SV19 */
{
    struct pb_show_response shown = {.entity = {.address = slice_of("order/1"), .phase = slice_of("new")}};
    near->node.served_epoch = 1;
    const struct client_call *call =
        start(rpc_path(RPC_ENTITY_WATCH), ENCODED((struct pb_watch_entities_request){.address = shown.entity.address}),
              0, NULL);
    answer(near, KIND_SHOW, 0, ENCODED(shown));
    near->node.served_epoch = 0;
    RUN_UNTIL(fake_open_count(&owner->node) > 0);
    shown.entity.phase = slice_of("moved");
    shown.epoch = 1;
    answer(owner, KIND_SHOW, 0, ENCODED(shown));
    RUN_UNTIL(slice_is(last_response(call).entity.phase, "moved"));
    change(owner, call, "paid");
    ck_assert(slice_is(slice_before(last_response(call).bookmark, '-'), "00000000000000b3")); /* with the epoch */
}

TEST(watch_of_an_entity_asks_again_when_its_shard_is_silent) /* SV19 */
{
    const struct client_call *call = watch("order/1", "");
    change(owner, call, "placed");
    api_stop(owner->api);
    near->node.served_epoch = 2;
    (void)await_request(near, KIND_SHOW);
    answer(near, KIND_SHOW, 0,
           ENCODED((struct pb_show_response){.entity = {.address = slice_of("order/1"), .phase = slice_of("moved")},
                                             .epoch = 1}));
    RUN_UNTIL(slice_is(slice_before(last_response(call).bookmark, '-'), "00000000000000a2")); /* with the epoch */
    change(near, call, "paid");
}

TEST_LOOP(watch_of_a_type_ends_if_it_lacks_events_of_a_shard_that_is_gone, 0, 2) /* SH15 */
{
    removed_at = 5;
    near->node.served_epoch = 2;
    api_stop(owner->api);
    const char *bookmark = _i == 0 ? NEAR_ID "-1-0," OWNER_ID "-5-0" : NEAR_ID "-1-0," OWNER_ID "-6-0";
    const struct client_call *call =
        start(rpc_path(RPC_ENTITY_WATCH),
              ENCODED((struct pb_watch_entities_request){slice_of("order"), slice_of(bookmark)}), 0, NULL);
    answer(near, KIND_SHOW, 0, slice_of(""));
    run_for(2000);
    if (_i == 0)
        expect_failure(call, GRPC_OUT_OF_RANGE, "not-appended", "removed");
    else
        change(near, call, "a");
}

TEST(watch_whose_client_does_not_read_is_closed_upstream_and_misses_nothing) /* SV18 */
{
    static char record[7000];
    const struct client_call *call = watch("order/1", "");
    size_t count = 0;
    RUN_UNTIL(owner->api->watchers.count == 1);
    client->deaf = true;
    for (; owner->api->watchers.count > 0; run_for_a_moment()) {
        ck_assert_uint_lt(count, 1000);
        for (unsigned i = 0; i < 20; i++, count++)
            rig_add_event(owner, "order/1", ENCODED((struct pb_entity){.record = {record, sizeof record}}));
    }
    client->deaf = false;
    change(owner, call, "last");
    ck_assert_uint_eq(call->long_messages, count);
}

/* --- works-for --- */

/* Connect to the owner with this certificate and this first line. */
static void connect_to_owner(unsigned holder, const char *line)
{
    client_close(&owner->clients[0]);
    owner->tls = contexts[holder];
    owner->preamble = line;
    client = client_open(owner, 0);
}

TEST(owner_checks_its_own_access_list) /* F12 */
{
    rows[OWNER][ANN] = (struct access_row){.name = "ann",
                                           .limited_permissions = PERMISSION_READ | PERMISSION_WRITE,
                                           .limited_count = 1,
                                           .limited = {"write:user"}};
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_PERMISSION_DENIED, "not-appended",
                   "client ann lacks the permission \"write:order\"");
    rows[OWNER][ANN].permissions = PERMISSIONS_ALL;
    rows[NEAR][ANN].permissions = PERMISSION_READ;
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_PERMISSION_DENIED, "not-appended",
                   "client ann lacks the permission \"write\"");
}

TEST(only_a_client_with_the_permission_shard_works_for_another) /* F12 */
{
    connect_to_owner(RELAY, RPC_WORKS_FOR "ann\n");
    const struct client_call *call = start(ASK_PATH, PLACE, 0, NULL);
    answer(owner, KIND_ASK, 0, PLACED);
    expect_response(call, PLACED);
    const unsigned needed[] = {PERMISSION_READ, PERMISSION_WRITE, PERMISSION_SHARD};
    for (unsigned i = 0; i < sizeof needed / sizeof *needed; i++) {
        rows[OWNER][RELAY].permissions = PERMISSIONS_ALL & ~needed[i];
        expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_UNAVAILABLE, "not-appended", "the relay relay needs");
    }

    const uint64_t denied = owner->api->counters.denied;
    connect_to_owner(ANN, RPC_WORKS_FOR "relay\n");
    RUN_UNTIL(client->closed);
    ck_assert_uint_eq(owner->api->counters.denied, denied + 1);
    ck_assert_uint_eq(owner->api->call_count, 0);
}

TEST(relay_that_works_for_a_client_can_only_read_and_write_entities_and_jobs) /* F12 */
{
    const char *const paths[] = {rpc_path(RPC_TRANSFER),
                                 rpc_path(RPC_BACKUP),
                                 rpc_path(RPC_OVERVIEW),
                                 rpc_path(RPC_CHANGE_MACHINE),
                                 pb_method_of(KIND_SET_LIMITS)->path,
                                 pb_method_of(KIND_DELIVER)->path};
    rows[OWNER][ANN].permissions = PERMISSIONS_ALL;
    connect_to_owner(RELAY, RPC_WORKS_FOR "ann\n");
    for (unsigned i = 0; i < sizeof paths / sizeof *paths; i++)
        expect_failure(start(paths[i], slice_of(""), 0, NULL), GRPC_PERMISSION_DENIED, "not-appended",
                       "client ann lacks");
    expect_failure(start(rpc_path(RPC_WATCH), slice_of("\x18\x01"), 0, NULL), GRPC_PERMISSION_DENIED, "not-appended",
                   "\"tail\"");
    owner->node.status.runner.shards = 0; /* so the machine may have no entities */
    expect_failure(start(rpc_path(RPC_PROPOSE), slice_of(""), 0, NULL), GRPC_PERMISSION_DENIED, "not-appended",
                   "\"write\"");
}

TEST(relay_gives_an_unknown_or_nameless_client_none_of_its_own_permissions) /* F12 */
{
    connect_to_owner(RELAY, RPC_WORKS_FOR "bob\n");
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_PERMISSION_DENIED, "not-appended", "client bob lacks");
    connect_to_owner(RELAY, RPC_WORKS_FOR "\n");
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_UNAUTHENTICATED, "not-appended", "requires TLS");
    connect_to_owner(RELAY, RPC_WORKS_FOR "ann\x01\n");
    RUN_UNTIL(client->closed);
    connect_to_owner(RELAY, RPC_WORKS_FOR "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa\n");
    RUN_UNTIL(client->closed);
}

TEST(node_whose_relay_has_no_certificate_does_not_forward_a_named_client_without_its_name) /* F12 */
{
    has_relay_certificate = false;
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_UNAVAILABLE, "not-appended", "relay has no certificate");
}

TEST(node_takes_no_more_descriptors_for_other_shards_than_it_was_given)
{
    near->api->options.forward_files = 2 + SHARDS * RAFT_MEMBERS_MAX - 1;
    expect_failure(start(ASK_PATH, PLACE, 0, NULL), GRPC_UNAVAILABLE, "not-appended", "limit of open files");
    ck_assert(LIST_EMPTY(&near->api->forwarders));

    near->api->options.forward_files++;
    const struct client_call *call = start(ASK_PATH, PLACE, 0, NULL);
    answer(owner, KIND_ASK, 0, PLACED);
    RUN_UNTIL(call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_OK);
}

TEST(forwarded_request_is_never_forwarded_again) /* SV18 */
{
    owner->node.served_epoch = 0;
    connect_to_owner(RELAY, RPC_WORKS_FOR "ann\n");
    const struct client_call *call = start(ASK_PATH, PLACE, 0, NULL);
    answer(owner, KIND_ASK, LOCKSTEP_MOVED, ENCODED(MOVED));
    RUN_UNTIL(call->ends == 1);
    rig_expect_error(call, GRPC_FAILED_PRECONDITION, "refused", MOVED);

    start(rpc_path(RPC_ENTITY_WATCH), ENCODED((struct pb_watch_entities_request){.address = slice_of("order")}), 0,
          NULL);
    RUN_UNTIL(call->ends == 1);
    ck_assert_int_eq(call->status, GRPC_PERMISSION_DENIED);

    connect_to_owner(ANN, NULL); /* the C client, also that of a node, sends Propose and Query */
    start(rpc_path(RPC_PROPOSE), rig_wrap(RPC_PROPOSE, KIND_ASK, PLACE), 0, NULL);
    answer(owner, KIND_ASK, LOCKSTEP_MOVED, ENCODED(MOVED));
    RUN_UNTIL(call->ends == 1);
    ck_assert(call->status == GRPC_OK && LIST_EMPTY(&owner->api->forwarders));
}
