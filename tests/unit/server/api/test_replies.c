/* SPDX-License-Identifier: Apache-2.0 */
/* test_replies.c - calls that wait for a deferred reply (SV17), with a fake node and a real history. */
#include <stdio.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "tests/support/clock.h"
#include "tests/unit/server/api/rig.h"

#define PENDING_REPLY ((struct pb_pending_reply){slice_of("cart/1"), 7})
#define PENDING_ERROR                                                                                                  \
    ((struct pb_error){.code = LOCKSTEP_PENDING, .message = slice_of("not yet"), .pending = PENDING_REPLY})
#define PENDING       ENCODED(PENDING_ERROR)
#define HOLD          ENCODED((struct pb_ask_request){.address = slice_of("cart/1"), .message = slice_of("hold")})
#define HELD          ENCODED((struct pb_ask_response){.phase = slice_of("held")})
#define REFUSAL(text) ENCODED((struct pb_error){.message = slice_of(text)})

enum { CLUSTER_ID = 77, INDEX = 30, POSITION = 3 };

static struct rig rig;
static struct client *client;
static struct topics *topics;

static void add_event(const char *name)
{
    rig_add_event(&rig, name, slice_of(""));
}

static void begin(void)
{
    rig_init(&rig);
    rig.options.proposals_max = rig.options.queries_max = 4096;
    rig_open(&rig);
    topics = topics_open(1 << 16, NULL);
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
    rig.node.status.identity.bootstrap.cluster_id = CLUSTER_ID;
    rig.node.view = (struct node_watch_view){.topics = topics, .is_current = true};
    rig.api->watchers.is_current = true; /* or the first waiter would ask needlessly */
    while (rig.node.view.last < POSITION) add_event("cart/1");
    client = client_open(&rig, 0);
}

static void finish(void)
{
    rig_close(&rig);
    topics_close(topics);
}

TEST_FIXTURE(begin, finish);

static uint32_t open_count(void)
{
    return rig.node.asked_count - rig.node.answered_count;
}

/* Answer the oldest request. A query has seen all events so far. */
static void answer_only(int32_t code, struct slice body)
{
    struct reply reply = rig_reply(code, body);
    reply.index = fake_oldest(&rig.node)->is_query ? INDEX + 1 : INDEX;
    reply.position = fake_oldest(&rig.node)->is_query ? rig.node.view.last : POSITION;
    fake_reply(&rig.node, reply);
}

static void answer(int32_t code, struct slice body)
{
    answer_only(code, body);
    rig_settle(&rig);
}

static void start(struct client_call *call)
{
    const struct slice request = HOLD;
    ck_assert_int_eq(grpc_client_start(client->grpc, pb_method_of(KIND_ASK)->path, 0, NULL, 0, call, &call->call), 0);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)request.data, request.size), 0);
}

/* Make a call whose first answer is pending. wait  the value of the metadata lockstep-wait */
static struct client_call *defer_at(unsigned index, const char *path, struct slice request, uint64_t timeout_ns,
                                    const char *wait)
{
    struct client_call *call = rig_request(client, index, path, request, timeout_ns, METADATA("lockstep-wait", wait));
    rig_settle(&rig);
    answer(LOCKSTEP_PENDING, PENDING);
    return call;
}

static struct client_call *defer_with(unsigned index, uint64_t timeout_ns, const char *wait)
{
    return defer_at(index, pb_method_of(KIND_ASK)->path, HOLD, timeout_ns, wait);
}

static struct client_call *defer(unsigned index)
{
    return defer_with(index, 0, "yes");
}

/* The reply to a call of Query. */
static struct reply reply_of(const struct client_call *call)
{
    struct pb_query_response response;
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
    ck_assert(pb_read(slice_of_bytes(call->last, call->last_bytes), &response));
    return (struct reply){.code = response.code,
                          .index = response.index,
                          .body = (const uint8_t *)response.reply.data,
                          .body_bytes = response.reply.size};
}

static void expect_held(const struct client_call *call)
{
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
    ck_assert(slice_equals(slice_of_bytes(call->last, call->last_bytes), HELD));
}

static void expect_given_up(const struct client_call *call, enum grpc_status status, const char *words)
{
    rig_expect_error(call, status, "pending", PENDING_ERROR);
    ck_assert_msg(strstr(call->message, words) != NULL, "%s", call->message);
}

TEST(call_sleeps_until_its_own_event_and_reads_after_its_command)
{
    struct client_call *call = defer(0);
    add_event(".reply/70");
    rig_wait(&rig, 3000);
    ck_assert_uint_eq(open_count() + call->ends, 0);
    ck_assert_int_eq(rig_metric(&rig, "client_calls_awaiting_replies"), 1);

    add_event(".reply/7");
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 1);
    const struct fake_asked *asked = fake_oldest(&rig.node);
    ck_assert_uint_eq(asked->query.kind, KIND_AWAIT_REPLY);
    ck_assert(slice_equals(slice_of_bytes(asked->bytes, asked->query.query_bytes), ENCODED(PENDING_REPLY)));
    ck_assert_uint_eq(asked->query.min_index, INDEX);
    ck_assert_uint_eq(asked->query.cluster_id, CLUSTER_ID);
    answer(5, REFUSAL("sold out"));
    rig_expect_error(call, GRPC_FAILED_PRECONDITION, "refused", (struct pb_error){.code = 5});
    ck_assert_str_eq(call->message, "sold out");
    ck_assert_uint_eq(rig.api->methods.count + rig.api->methods.waiting + rig.api->watchers.count, 0);
}

TEST(event_that_came_before_the_pending_answer_is_not_missed)
{
    start(&client->calls[0]);
    rig_settle(&rig);
    add_event(".reply/7");
    add_event("cart/2");
    answer(LOCKSTEP_PENDING, PENDING);
    ck_assert_uint_eq(open_count(), 1);
}

TEST(repeated_command_asks_for_its_reply_before_it_sleeps)
{
    struct reply repeated = rig_reply(LOCKSTEP_PENDING, PENDING);
    repeated.index = INDEX;
    repeated.position = POSITION;
    repeated.is_repeated = true;

    start(&client->calls[0]);
    rig_settle(&rig);
    fake_reply(&rig.node, repeated);
    rig_settle(&rig);
    ck_assert_uint_eq(open_count(), 1);
    ck_assert_uint_eq(fake_oldest(&rig.node)->query.min_index, INDEX);

    answer(LOCKSTEP_PENDING, PENDING);
    ck_assert_uint_eq(open_count(), 0);

    add_event(".reply/7");
    rig_settle(&rig);
    answer(0, HELD);
    expect_held(&client->calls[0]);
}

TEST(query_waits_like_a_command)
{
    const struct slice request = ENCODED(PENDING_REPLY);
    struct client_call *query =
        defer_at(0, rpc_path(RPC_QUERY), rig_wrap(RPC_QUERY, KIND_AWAIT_REPLY, request), 0, "yes");
    struct client_call *method = defer_at(1, pb_method_of(KIND_AWAIT_REPLY)->path, request, 0, "yes");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(0, HELD);
    answer(0, HELD);
    ck_assert(reply_of(query).code == 0 && reply_of(query).body_bytes == HELD.size);
    expect_held(method);
}

TEST(call_asks_again_whenever_its_event_may_be_lost)
{
    struct client_call *call = defer(0);
    topics_rewind(topics, 100); /* a snapshot was installed */
    rig.node.view.last = 99;
    rig_settle(&rig);
    answer(LOCKSTEP_PENDING, PENDING);
    ck_assert_uint_eq(open_count(), 0);

    rig.node.view.is_current = false; /* the machine or the leader has changed */
    rig_settle(&rig);
    rig.node.view.is_current = true;
    rig_settle(&rig);
    answer(LOCKSTEP_PENDING, PENDING);

    RIG_RUN_UNTIL(&rig, open_count() == 1); /* for no reason */
    answer(0, HELD);
    expect_held(call);
}

TEST(pending_answer_is_passed_on_if_the_client_asks_for_that_or_the_machine_is_plain)
{
    struct pb_propose_response response;
    expect_given_up(defer_with(0, 0, "no"), GRPC_DEADLINE_EXCEEDED, "not to wait");
    const struct slice query = rig_wrap(RPC_QUERY, KIND_AWAIT_REPLY, ENCODED(PENDING_REPLY));
    ck_assert_int_eq(reply_of(defer_at(1, rpc_path(RPC_QUERY), query, 0, "no")).code, LOCKSTEP_PENDING);
    const struct client_call *call =
        defer_at(2, rpc_path(RPC_PROPOSE), rig_wrap(RPC_PROPOSE, KIND_ASK, HOLD), 0, "yes");
    ck_assert(pb_read(slice_of_bytes(call->last, call->last_bytes), &response));
    ck_assert(response.code == LOCKSTEP_PENDING && response.index == INDEX && response.position == POSITION);
    rig.node.status.runner.has_entities = false;
    ck_assert_int_eq(
        reply_of(defer_at(3, rpc_path(RPC_QUERY), rig_wrap(RPC_QUERY, KIND_PLAIN, slice_of("x")), 0, "yes")).code,
        LOCKSTEP_PENDING);
}

TEST(call_without_a_deadline_waits_for_ten_minutes)
{
    struct client_call *patient = defer(0), *hasty = defer_with(1, 500 * API_MS, "yes");
    RIG_RUN_UNTIL(&rig, hasty->ends == 1);
    expect_given_up(hasty, GRPC_DEADLINE_EXCEEDED, "deadline");
    clock_advance_ms(API_DEADLINE_MAX_MS - 5000);
    rig_wait(&rig, 200);
    ck_assert_uint_eq(patient->ends, 0);
    RIG_RUN_UNTIL(&rig, patient->ends == 1);
    expect_given_up(patient, GRPC_DEADLINE_EXCEEDED, "deadline");
    ck_assert_uint_eq(rig.api->methods.asking, 0);
}

TEST(call_outlasts_an_election_but_not_an_isolation) /* SV17 */
{
    struct client_call *call = defer(0);
    rig.node.view.is_current = false;
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    rig_wait(&rig, 3000);
    rig.node.refuse = 0;
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    fake_answer(&rig.node, 1, LOCKSTEP_ENOTLEADER);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    answer(LOCKSTEP_PENDING, PENDING);
    ck_assert_uint_eq(call->ends, 0);

    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    RIG_RUN_UNTIL(&rig, call->ends == 1);
    expect_given_up(call, GRPC_UNAVAILABLE, "no leader");
}

TEST(node_that_stops_tells_its_waiting_calls) /* SV17 */
{
    struct client_call *call = defer(0);
    api_stop(rig.api);
    ck_assert(!api_drained(rig.api));
    RIG_IDLE_UNTIL(&rig, call->ends == 1 && api_drained(rig.api));
    expect_given_up(call, GRPC_UNAVAILABLE, "stopping");
}

TEST(call_does_not_go_back_to_sleep_in_a_node_that_stops) /* SV17 */
{
    struct client_call *call = defer(0);
    RIG_RUN_UNTIL(&rig, open_count() == 1);
    api_stop(rig.api);
    answer(LOCKSTEP_PENDING, PENDING);
    expect_given_up(call, GRPC_UNAVAILABLE, "stopping");
}

TEST(fenced_shard_does_not_deny_an_applied_command) /* SV17 */
{
    struct client_call *call = defer(0);
    add_event(".reply/7");
    rig_settle(&rig);
    answer(LOCKSTEP_FENCED, REFUSAL("fenced"));
    expect_given_up(call, GRPC_UNAVAILABLE, "fenced");
}

TEST(restored_cluster_leaves_the_outcome_unknown) /* SV17 */
{
    struct client_call *call = defer(0);
    rig.node.refuse = LOCKSTEP_ENOTFOUND;
    add_event(".reply/7");
    rig_settle(&rig);
    ck_assert(call->ends == 1 && call->status == GRPC_UNAVAILABLE);
    ck_assert_str_eq(call->outcome, "");
}

TEST(call_beyond_the_quota_or_the_watchers_is_told_that_its_command_was_applied) /* SV17 */
{
    rig.api->quotas.limits[QUOTA_STREAMS] = 1;
    struct client_call *first = defer(0);
    expect_given_up(defer(1), GRPC_UNAVAILABLE, "quota");
    ck_assert_uint_eq(first->ends, 0);

    grpc_client_cancel(first->call);
    rig_settle(&rig);
    rig.api->watchers.count = API_WATCHERS_MAX;
    expect_given_up(defer(2), GRPC_UNAVAILABLE, "no space");
    rig.api->watchers.count = 0;
    ck_assert_uint_eq(defer(3)->ends, 0);
}

TEST(many_calls_that_wake_together_leave_the_queries_to_other_clients)
{
    enum { CALLS = 1000 };
    struct client_call *calls = &client->calls[0]; /* counts for all */
    for (unsigned i = 0; i < CALLS; i++) start(calls);
    RIG_IDLE_UNTIL(&rig, open_count() == CALLS);
    while (open_count() > 0) answer_only(LOCKSTEP_PENDING, PENDING);
    rig_wait(&rig, 2000);
    ck_assert_uint_eq(open_count(), 0);

    add_event(".reply/7");
    for (unsigned answered = 0; answered < CALLS;) {
        rig_settle(&rig);
        ck_assert(open_count() > 0 && open_count() <= 256);
        for (; open_count() > 0; answered++) answer_only(0, HELD);
    }
    RIG_IDLE_UNTIL(&rig, calls->ends == CALLS);
    ck_assert_uint_eq(calls->messages, CALLS);
}

/* Make a request by HTTP whose first answer is pending. Returns the socket. */
static int defer_by_http(const char *header)
{
    int fd = rig_connect(&rig);
    dprintf(fd, "POST /v1/entities/cart/1/hold HTTP/1.1\r\nHost: localhost\r\n%s\r\n", header);
    RIG_IDLE_UNTIL(&rig, open_count() == 1);
    answer(LOCKSTEP_PENDING, PENDING);
    return fd;
}

static void expect_status_line(int fd, const char *line)
{
    char response[1024] = "";
    RIG_IDLE_UNTIL(&rig, response[0] != 0 || recv(fd, response, sizeof response - 1, 0) > 0);
    ck_assert_msg(strncmp(response, line, strlen(line)) == 0, "%s", response);
    close(fd);
}

TEST(http_request_waits_until_its_client_leaves)
{
    expect_status_line(defer_by_http("Lockstep-Wait: no\r\n"), "HTTP/1.1 202 Accepted");

    close(defer_by_http(""));
    RIG_IDLE_UNTIL(&rig, rig.api->methods.count == 0);

    int fd = defer_by_http("");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(LOCKSTEP_NO_REPLY, REFUSAL("too late"));
    expect_status_line(fd, "HTTP/1.1 504");
}

TEST(entity_that_ends_without_a_reply_has_not_refused)
{
    int fd = defer_by_http("");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(LOCKSTEP_ENDED, REFUSAL("it has ended"));
    expect_status_line(fd, "HTTP/1.1 410");
}
