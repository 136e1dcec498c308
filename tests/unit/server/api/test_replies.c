/* SPDX-License-Identifier: Apache-2.0 */
/* test_replies.c - calls that wait for a deferred reply (SV16, SV17), with a fake node and a real history. */
#include <stdio.h>
#include <unistd.h>

#include "server/api/internal.h"
#include "tests/support/clock.h"
#include "tests/unit/server/api/rig.h"

#define PENDING ".reply cart/1 7"

enum { CLUSTER_ID = 77, INDEX = 30, POSITION = 3 };

static struct rig rig;
static struct client *client;
static struct topics *topics;

static void add_event(const char *name)
{
    uint8_t bytes[64];
    const struct event_record head = {++rig.node.view.last, 0, (uint32_t)strlen(name)};
    memcpy(bytes, &head, sizeof head);
    memcpy(bytes + sizeof head, name, head.name_bytes);
    ck_assert(topics_add(topics, &(struct mailbox_record){RECORD_EVENT, (uint32_t)sizeof head + head.name_bytes, bytes},
                         &(size_t){0}));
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
static void answer_only(int32_t code, const char *text)
{
    ck_assert_uint_gt(open_count(), 0);
    const struct fake_asked *asked = &rig.node.asked[rig.node.answered_count++];
    const struct reply reply = {.code = code,
                                .index = asked->is_query ? INDEX + 1 : INDEX,
                                .position = asked->is_query ? rig.node.view.last : POSITION,
                                .body = (const uint8_t *)text,
                                .body_bytes = strlen(text)};
    rig.node.draining = true;
    (asked->is_query ? rig.node.owner.queried : rig.node.owner.proposed)(rig.node.owner.context, asked->tag, &reply);
    rig.node.draining = false;
}

static void answer(int32_t code, const char *text)
{
    answer_only(code, text);
    rig_settle(&rig);
}

/* wait  the value of the metadata lockstep-wait */
static void start(struct client_call *call, enum rpc rpc, uint64_t timeout_ns, const char *wait)
{
    const struct grpc_pair pair = {grpc_text("lockstep-wait"), grpc_text(wait)};
    ck_assert_int_eq(grpc_client_start(client->grpc, rpc_path(rpc), timeout_ns, &pair, 1, call, &call->call), 0);
    ck_assert_int_eq(grpc_client_message(call->call, (const uint8_t *)"\n\x01x", 3), 0);
}

/* Make a call whose first answer is pending. */
static struct client_call *defer_with(unsigned index, enum rpc rpc, uint64_t timeout_ns, const char *wait)
{
    start(&client->calls[index], rpc, timeout_ns, wait);
    rig_settle(&rig);
    answer(LOCKSTEP_PENDING, PENDING);
    return &client->calls[index];
}

static struct client_call *defer(unsigned index)
{
    return defer_with(index, RPC_PROPOSE, 0, "yes");
}

static struct reply reply_of(const struct client_call *call)
{
    struct propose_response response;
    ck_assert(call->ends == 1 && call->status == GRPC_OK);
    ck_assert_int_eq(propose_response_read(call->last, call->last_bytes, &response), 0);
    return response.reply;
}

static void expect_given_up(const struct client_call *call, enum grpc_status status, const char *words)
{
    ck_assert_uint_eq(call->ends, 1);
    ck_assert_int_eq(call->status, status);
    ck_assert_str_eq(call->outcome, "pending");
    ck_assert_msg(strstr(call->message, words) != NULL && strstr(call->message, "`" PENDING "`") != NULL, "%s",
                  call->message);
}

TEST(call_sleeps_until_its_own_event_and_answers_with_the_place_of_its_command) /* SV16 */
{
    struct client_call *call = defer(0);
    add_event(".reply/70");
    rig_wait(&rig, 3000);
    ck_assert_uint_eq(open_count() + call->ends, 0);
    ck_assert_int_eq(rig_metric(&rig, "client_calls_awaiting_replies"), 1);

    add_event(".reply/7");
    rig_settle(&rig);
    const struct fake_asked *asked = &rig.node.asked[rig.node.answered_count];
    ck_assert_uint_eq(open_count(), 1);
    ck_assert_str_eq((const char *)asked->bytes, PENDING);
    ck_assert_uint_eq(asked->query.min_index, INDEX);
    ck_assert_uint_eq(asked->query.cluster_id, CLUSTER_ID);
    answer(5, "sold out");
    const struct reply reply = reply_of(call);
    ck_assert(reply.code == 5 && reply.index == INDEX && reply.position == POSITION);
    ck_assert_mem_eq(reply.body, "sold out", reply.body_bytes);
    ck_assert_uint_eq(rig.api->waiters.count + rig.api->watchers.count, 0);
}

TEST(event_that_came_before_the_pending_answer_is_not_missed) /* SV7 */
{
    start(&client->calls[0], RPC_PROPOSE, 0, "yes");
    rig_settle(&rig);
    add_event(".reply/7");
    add_event("cart/2");
    answer(LOCKSTEP_PENDING, PENDING);
    ck_assert_uint_eq(open_count(), 1);
}

TEST(query_waits_like_a_command)
{
    struct query_response response;
    struct client_call *call = defer_with(0, RPC_QUERY, 0, "yes");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(0, "held");
    ck_assert_int_eq(query_response_read(call->last, call->last_bytes, &response), 0);
    ck_assert(response.reply.code == 0 && response.reply.body_bytes == 4);
}

TEST(call_asks_again_whenever_its_event_may_be_lost) /* SV7 */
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
    answer(0, "held");
    ck_assert_int_eq(reply_of(call).code, 0);
}

TEST(pending_answer_is_passed_on_if_the_client_asks_for_that_or_the_machine_is_plain)
{
    ck_assert_int_eq(reply_of(defer_with(0, RPC_PROPOSE, 0, "no")).code, LOCKSTEP_PENDING);
    rig.node.status.runner.has_entities = false;
    ck_assert_int_eq(reply_of(defer(1)).code, LOCKSTEP_PENDING);
}

TEST(call_without_a_deadline_waits_for_ten_minutes)
{
    struct client_call *patient = defer(0), *hasty = defer_with(1, RPC_PROPOSE, 500 * API_MS, "yes");
    RIG_RUN_UNTIL(&rig, hasty->ends == 1);
    expect_given_up(hasty, GRPC_DEADLINE_EXCEEDED, "deadline");
    clock_advance_ms(API_DEADLINE_MAX_MS - 5000);
    rig_wait(&rig, 200);
    ck_assert_uint_eq(patient->ends, 0);
    RIG_RUN_UNTIL(&rig, patient->ends == 1);
    expect_given_up(patient, GRPC_DEADLINE_EXCEEDED, "deadline");
    ck_assert_uint_eq(rig.api->waiters.asking, 0);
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

TEST(many_calls_that_wake_together_leave_the_queries_to_other_clients) /* SV16 */
{
    enum { CALLS = 1000 };
    struct client_call *calls = &client->calls[0]; /* counts for all */
    for (unsigned i = 0; i < CALLS; i++) start(calls, RPC_PROPOSE, 0, "yes");
    RIG_IDLE_UNTIL(&rig, open_count() == CALLS);
    while (open_count() > 0) answer_only(LOCKSTEP_PENDING, PENDING);
    rig_wait(&rig, 2000);
    ck_assert_uint_eq(open_count(), 0);

    add_event(".reply/7");
    for (unsigned answered = 0; answered < CALLS;) {
        rig_settle(&rig);
        ck_assert(open_count() > 0 && open_count() <= 256);
        for (; open_count() > 0; answered++) answer_only(0, "held");
    }
    RIG_IDLE_UNTIL(&rig, calls->ends == CALLS);
    ck_assert_uint_eq(calls->messages, CALLS);
}

/* Make a request by HTTP whose first answer is pending. Returns the socket. */
static int defer_by_http(const char *header)
{
    int fd = rig_connect(&rig);
    dprintf(fd, "POST /v1/propose HTTP/1.1\r\nHost: localhost\r\n%sContent-Length: 1\r\n\r\nx", header);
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
    RIG_IDLE_UNTIL(&rig, rig.api->waiters.count == 0);

    int fd = defer_by_http("");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(LOCKSTEP_NO_REPLY, "too late");
    expect_status_line(fd, "HTTP/1.1 504");
}

TEST(entity_that_ends_without_a_reply_has_not_refused)
{
    int fd = defer_by_http("");
    add_event(".reply/7");
    rig_settle(&rig);
    answer(LOCKSTEP_ENDED, "it has ended");
    expect_status_line(fd, "HTTP/1.1 410");
}
