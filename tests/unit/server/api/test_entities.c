/* SPDX-License-Identifier: Apache-2.0 */
/* test_entities.c - entities and jobs by HTTP/1.1 (F16, SV28): the translation, and HTTP calls with a fake node and a real history. */
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http/http_calls.h"
#include "statemachine/records/json.h"
#include "tests/unit/server/api/rig.h"

#define REQUEST(line, headers) line " HTTP/1.1\r\nHost: a\r\n" headers "\r\n"
#define PLACE(headers)         REQUEST("POST /v1/entities/order/42/place", headers)
#define KEY                    "Idempotency-Key: k\r\n"
#define ID(place)              "000000000000004d-" place
#define RESUME(place)          REQUEST("GET /v1/events/order/42", "Last-Event-ID: " ID(place) "\r\n")
#define ORDER(key, phase)      "{\"type\":\"order\",\"key\":\"" key "\",\"phase\":\"" phase "\",\"stopped\":false,"

/* clang-format off */
#define W(text) {text, sizeof text - 1}
#define ENTITY(key, phase_) {.address = W("order/" key), .phase = W(phase_), .record = W("{}")}
/* clang-format on */
#define PLACED ENCODED((struct pb_ask_response){.phase = W("placed")})

/* --- the translation --- */

#define ASK(...)                                                                                                       \
    &(const struct pb_ask_request)                                                                                     \
    {                                                                                                                  \
        __VA_ARGS__                                                                                                    \
    }
static const struct {
    const char *line, *body;
    enum pb_kind kind;
    const void *message;
} requests[] = {
    {"POST /v1/entities/order/42/place", "{\"n\":1}", KIND_ASK,
     ASK(.address = W("order/42"), .message = W("place"), .fields = W("{\"n\":1}"))},
    {"POST /v1/entities/order/a%2Fb+%20.take{%7b%25%0A/place", "", KIND_ASK,
     ASK(.address = W("order/a/b+ .take{{%\n"), .message = W("place"))},
    {"GET /v1/entities/order/..", "", KIND_SHOW, &(const struct pb_show_request){.address = W("order/..")}},
    {"GET /v1/entities/order/%2541", "", KIND_SHOW, &(const struct pb_show_request){.address = W("order/%41")}},
    {"GET /v1/entities/order/1/total?a=x+%22,%22b%22:%5C&&c", "", KIND_READ,
     ASK(.address = W("order/1"), .message = W("total"), .fields = W("{\"a\":\"x \\\",\\\"b\\\":\\\\\",\"c\":\"\"}"))},
    {"GET /v1/entities/order?prefix=a+{&by=cents&count=2", "", KIND_LIST,
     &(const struct pb_list_request){.type = W("order"), .prefix = W("a {"), .by = W("cents"), .count = 2}},
    {"GET /v1/events/order/42?after=b", "", KIND_PLAIN,
     &(const struct pb_watch_entities_request){W("order/42"), W("b")}},
    {"GET /v1/openapi.json?type=order", "", KIND_GET_SCHEMA, &(const struct pb_type_request){W("order")}},
    {"GET /v1/openapi.json?type=a%20b", "", KIND_GET_SCHEMA, &(const struct pb_type_request){W("a b")}},
    {"POST /v1/jobs/pay/take", "", KIND_TAKE, &(const struct pb_take_request){.queue = W("pay")}},
    {"POST /v1/jobs/pay/take", "{\"count\":2,\"lease_ms\":\"500\"}", KIND_TAKE,
     &(const struct pb_take_request){W("pay"), 2, 500}},
    {"POST /v1/jobs/pay/take", "\xef\xbb\xbf{\r\n\t\"count\": 2\r\n}\r\n", KIND_TAKE,
     &(const struct pb_take_request){W("pay"), 2, 0}},
    {"POST /v1/jobs/pay/1-2-3/renew", "{\"attempt\":4}", KIND_RENEW,
     &(const struct pb_renew_request){W("pay"), W("1-2-3"), 4, 0}},
    {"POST /v1/jobs/pay/take/finish", "{\"message\":\"paid\",\"fields\":{\"n\":1}}", KIND_FINISH,
     &(const struct pb_finish_request){
         .queue = W("pay"), .id = W("take"), .message = W("paid"), .fields = W("{\"n\":1}")}},
    {"POST /v1/jobs/pay/1-2-3/fail", "{\"attempt\":4,\"why\":\"no\\n\"}", KIND_FAIL,
     &(const struct pb_fail_request){W("pay"), W("1-2-3"), 4, W("no\n")}},
};

static const struct {
    const char *line, *body;
    int status;
    const char *why; /* a part of the reason */
} refusals[] = {
    {"POST /v1/entities/.take/payments/x", "", 404, "no type"},
    {"GET /v1/entities/.jobs%20payments", "", 404, "no type"},
    {"GET /v1/entities/order%2F1", "", 404, "no type"},
    {"GET /v1/entities/", "", 404, "no type"},
    {"GET /v1/events/.queue/payments", "", 404, "no type"},
    {"POST /v1/entities/order/1/.end", "", 404, "no message"},
    {"POST /v1/entities/order/1/place%7B%7D", "", 404, "no message"},
    {"POST /v1/entities/order/1/", "", 404, "no message"},
    {"POST /v1/entities/order/a/b/place", "", 404, "%2F"},
    {"GET /v1/events/order/a/b", "", 404, "%2F"},
    {"GET /v1/entities/order/a%00b", "", 400, "%00"},
    {"GET /v1/entities/order/50%", "", 400, "%25"},
    {"GET /v1/entities/order/1/total?a%22:1,%22b=1", "", 400, "no parameter"},
    {"GET /v1/entities/order/1/total?a=%0", "", 400, "escape"},
    {"GET /v1/entities/order/1?a=1", "", 400, "no parameter `a`"},
    {"POST /v1/entities/order/1/place?cents=1", "", 400, "no parameter `cents`"},
    {"GET /v1/entities/order?prefix=a&prefix=b", "", 400, "twice"},
    {"GET /v1/entities/order?type=user", "", 400, "twice"},
    {"GET /v1/entities/order?page_size=5", "", 400, "no `page_size`"},
    {"GET /v1/entities/order/1", "{}", 400, "no body"},
    {"GET /v1/events/order?from=1", "", 400, "it has after"},
    {"POST /v1/entities/order/1", "", 405, "use GET"},
    {"HEAD /v1/events/order", "", 405, "use GET"},
    {"GET /v1/jobs/pay/take", "", 405, "use POST"},
    {"POST /v1/entities/order/7/pay", "\xff\xfe{", 400, "UTF-16"},
    {"POST /v1/jobs/pay", "", 404, "QUEUE/take"},
    {"POST /v1/jobs/pay/finish", "", 404, "QUEUE/take"},
    {"POST /v1/jobs/pay/1-2-3/retry", "", 404, "QUEUE/take"},
    {"POST /v1/jobs/pay%2Fx/take", "", 404, "no queue"},
    {"DELETE /v1/entities/order/1", "", 405, "use GET"},
    {"PUT /v1/jobs/pay/take", "", 405, "use POST"},
    {"POST /v1/jobs/pay/take?count=2", "", 400, "no parameter `count`"},
    {"POST /v1/jobs/pay/take", "{\"queue\":\"mail\"}", 400, "twice"},
    {"POST /v1/jobs/pay/1-2-3/finish", "{\"id\":\"4-5-6\"}", 400, "twice"},
    {"POST /v1/jobs/pay/take", "{\"cuont\":2}", 400, "no `cuont`"},
    {"POST /v1/jobs/pay/take", "{\"count\":4294967296}", 400, "below 2^32"},
    {"POST /v1/jobs/pay/take", "[]", 400, "JSON object"},
};

static const char *text_of(struct buffer *buffer)
{
    ck_assert(buffer_append(buffer, "", 1));
    return (const char *)buffer_bytes(buffer);
}

static int translate(const char *line, const char *body, struct resource *ret, struct buffer *to, char *why)
{
    char bytes[512];
    struct http1_request request;
    int count = snprintf(bytes, sizeof bytes, REQUEST("%s", "Content-Length: %zu\r\n") "%s", line, strlen(body), body);
    struct pool pool;
    struct http1_reader reader = {.budget = &(struct pool_budget){.pool = &pool, .bytes_max = 65536},
                                  .body_bytes_max = 512};
    pool_open(&pool, 65536);
    ck_assert_int_eq(http1_read(&reader, (uint8_t *)bytes, (size_t)count, &request, &(size_t){0}), 200);
    buffer_open(to, 4096);
    int status = resource_read(&request, ret, to, why);
    http1_reader_reset(&reader);
    pool_close(&pool);
    return status;
}

TEST_LOOP(no_part_of_a_url_becomes_another_verb_type_or_field, 0, sizeof requests / sizeof *requests) /* F16 */
{
    char why[WHY_BYTES] = "";
    struct resource resource;
    struct buffer bytes;
    ck_assert_msg(translate(requests[_i].line, requests[_i].body, &resource, &bytes, why) == 0, "%s", why);
    ck_assert_uint_eq(resource.kind, requests[_i].kind);
    const struct pb_type *type =
        resource.kind != KIND_PLAIN ? pb_method_of(resource.kind)->request : &pb_watch_entities_request;
    ck_assert(slice_equals(slice_of_buffer(&bytes), rig_encode(type, requests[_i].message)));
    buffer_close(&bytes);
}

TEST_LOOP(part_of_a_request_that_cannot_be_served_is_refused, 0, sizeof refusals / sizeof *refusals) /* F16 */
{
    char why[WHY_BYTES];
    struct buffer bytes;
    ck_assert_int_eq(translate(refusals[_i].line, refusals[_i].body, &(struct resource){0}, &bytes, why),
                     refusals[_i].status);
    ck_assert_msg(strstr(why, refusals[_i].why) != NULL, "%s", why);
    buffer_close(&bytes);
}

#define ANSWER(phase, answer)                                                                                          \
    &(const struct pb_ask_response)                                                                                    \
    {                                                                                                                  \
        W(phase), W(answer)                                                                                            \
    }
static const struct pb_entity two_orders[] = {ENTITY("1", "a"), ENTITY("2", "b")};
static const struct pb_job job = {W("1-2-3"), 4, W("order/1"), W("charge"), W("{\"n\":9007199254740992}"), W("")};
static const struct {
    enum pb_kind kind;
    const void *response;
    const char *json;
} replies[] = {
    {KIND_ASK, ANSWER("placed", ""), "{\"phase\":\"placed\"}\n"},
    {KIND_ASK, ANSWER("a", "{\"n\":[9007199254740991,9007199254740992,-9007199254740992],\"m\":18446744073709551615}"),
     "{\"phase\":\"a\",\"answer\":{\"n\":[9007199254740991,\"9007199254740992\",\"-9007199254740992\"],"
     "\"m\":\"18446744073709551615\"}}\n"},
    {KIND_READ,
     ANSWER("a", "{\"t\":\"\\\\\",\"u\":\"\\\",9007199254740992,\",\"d\":[0.90071992547409921,9007199254740992.0]}"),
     "{\"phase\":\"a\",\"answer\":{\"t\":\"\\\\\",\"u\":\"\\\",9007199254740992,\","
     "\"d\":[0.90071992547409921,9007199254740992.0]}}\n"},
    {KIND_SHOW,
     &(const struct pb_show_response){.entity = {.address = W("order/a \"/b"),
                                                 .phase = W("placed"),
                                                 .timer_ns = 1798193510000000907,
                                                 .record = W("{}")}},
     ORDER("a \\\"/b", "placed") "\"timer\":\"2026-12-25T10:11:50.000000907Z\",\"record\":{}}\n"},
    {KIND_LIST, &(const struct pb_list_response){{.count = 2, .items = two_orders}, W("0a")},
     "{\"entities\":[" ORDER("1", "a") "\"timer\":null,\"record\":{}}," ORDER(
         "2", "b") "\"timer\":null,\"record\":{}}],\"next\":\"0a\"}\n"},
    {KIND_LIST, &(const struct pb_list_response){.next = W("")}, "{\"entities\":[],\"next\":null}\n"},
    {KIND_TAKE, &(const struct pb_take_response){{.count = 1, .items = &job}},
     "{\"jobs\":[{\"id\":\"1-2-3\",\"attempt\":4,\"origin\":\"order/"
     "1\",\"message\":\"charge\",\"fields\":{\"n\":\"9007199254740992\"}}]}\n"},
    {KIND_FINISH, &(const struct pb_finish_response){W("why")}, "{\"dead_letter\":\"why\"}\n"},
    {KIND_FAIL, &(const struct pb_fail_response){1000}, "{\"again_ms\":1000}\n"},
};

TEST_LOOP(reply_becomes_json_in_which_no_number_is_rounded, 0, sizeof replies / sizeof *replies)
{
    struct buffer text;
    buffer_open(&text, 4096);
    ck_assert(resource_write(&(struct resource){.kind = replies[_i].kind},
                             rig_encode(pb_method_of(replies[_i].kind)->response, replies[_i].response), &text));
    ck_assert_str_eq(text_of(&text), replies[_i].json);
    buffer_close(&text);
}

/* --- HTTP calls --- */

static struct rig rig;
static int fd;
static char answer[1 << 18];

static void set_up(void)
{
    rig_init(&rig);
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
    rig.node.status.identity.bootstrap.cluster_id = 0x4d;
    rig.node.view = (struct node_watch_view){.topics = topics_open(16 << 20, NULL), .is_current = true};
    rig_open(&rig);
    fd = rig_connect(&rig);
}

static void tear_down(void)
{
    close(fd);
    rig_close(&rig);
    topics_close(rig.node.view.topics);
}

TEST_FIXTURE(set_up, tear_down);

static void put(const char *text)
{
    answer[0] = 0;
    ck_assert_int_eq(send(fd, text, strlen(text), MSG_NOSIGNAL), (ssize_t)strlen(text));
    rig_settle(&rig);
}

/* Read on, and tell whether the answer so far has this text. */
static bool has_come(const char *text)
{
    size_t used = strlen(answer);
    ssize_t n = recv(fd, answer + used, sizeof answer - 1 - used, 0);
    if (n > 0) answer[used + (size_t)n] = 0;
    return strstr(answer, text) != NULL;
}

#define EXPECT(text) RIG_RUN_UNTIL(&rig, has_come(text))

static void reply_next(struct reply reply)
{
    RIG_RUN_UNTIL(&rig, fake_open_count(&rig.node) > 0);
    fake_reply(&rig.node, reply);
}

static void fail_next(int error)
{
    reply_next((struct reply){.error = error});
}

static void answer_next(struct slice response)
{
    reply_next(rig_reply(0, response));
}

/* Answer Show. phase  of order/42; NULL = that entity does not exist */
static void show_next(const char *phase, log_position position)
{
    struct pb_show_response response = {.position = position};
    if (phase != NULL)
        response.entity = (struct pb_entity){.address = W("order/42"), .phase = slice_of(phase), .record = W("{}")};
    answer_next(ENCODED(response));
}

static void add_event(const char *address, const char *phase)
{
    rig_add_event(&rig, address,
                  ENCODED((struct pb_entity){
                      .phase = slice_of(phase), .ended = strcmp(phase, "shipped") == 0, .record = W("{}")}));
}

TEST(machine_without_entities_has_no_such_paths)
{
    rig.node.status.runner.has_entities = false;
    put(REQUEST("GET /v1/openapi.json", ""));
    EXPECT("has no entities");
    ck_assert(has_come("HTTP/1.1 404") && rig.node.asked_count == 0);
}

TEST_LOOP(request_waits_for_a_leader, 0, 2) /* SV4 */
{
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    put(_i == 0 ? PLACE("") : REQUEST("GET /v1/entities/order/42/total", ""));
    rig_wait(&rig, 1000);
    rig.node.refuse = 0;
    fail_next(LOCKSTEP_ENOTLEADER);
    answer_next(PLACED);
    EXPECT("\r\n\r\n{\"phase\":\"placed\"}\n");
}

TEST(message_that_finds_no_leader_surely_did_nothing) /* SV28 */
{
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    put(PLACE(""));
    EXPECT("\"outcome\":\"not-appended\"");
    ck_assert(has_come("HTTP/1.1 503"));
}

TEST(message_with_an_unknown_outcome_is_repeated_only_with_a_key) /* E11 */
{
    put(PLACE(KEY));
    fail_next(LOCKSTEP_EUNKNOWN);
    uint64_t seq = rig.node.asked[0].command.seq;
    answer_next(PLACED);
    ck_assert_uint_eq(rig.node.asked[rig.node.asked_count - 1].command.seq, seq);
    EXPECT("HTTP/1.1 200");
    put(PLACE(""));
    fail_next(LOCKSTEP_EUNKNOWN);
    EXPECT("\"outcome\":\"unknown\"");
    ck_assert(has_come("HTTP/1.1 504") && rig.node.asked_count == rig.node.answered_count);
}

TEST(refusal_has_its_code_and_a_repetition_is_marked) /* SV28, E11 */
{
    struct reply reply = rig_reply(LOCKSTEP_OVER_QUOTA, ENCODED((struct pb_error){.message = W("too much")}));
    reply.is_repeated = true;
    put(PLACE(KEY));
    reply_next(reply);
    EXPECT("needs a new key: too much\",\"outcome\":\"refused\",\"code\":");
    ck_assert(has_come("HTTP/1.1 507") && has_come("lockstep-repeated: yes\r\n") && !has_come("error-bin"));
    put(PLACE(KEY));
    reply = rig_reply(0, PLACED);
    reply.is_repeated = true;
    reply_next(reply);
    EXPECT("placed");
    ck_assert(has_come("HTTP/1.1 200") && has_come("lockstep-repeated: yes\r\n"));
}

TEST(worker_waits_for_a_job_and_renews_it)
{
    put(REQUEST("POST /v1/jobs/pay/take", "Lockstep-Wait: no\r\n"));
    answer_next(slice_of(""));
    EXPECT("\r\n\r\n{\"jobs\":[]}\n");

    put(REQUEST("POST /v1/jobs/pay/take", ""));
    answer_next(ENCODED((struct pb_queue){.waiting = 0}));
    rig_add_event(&rig, ".queue/pay", slice_of(""));
    answer_next(ENCODED((struct pb_queue){.waiting = 1}));
    answer_next(ENCODED((struct pb_take_response){PB_ITEMS(&job, 1)}));
    EXPECT("\r\n\r\n{\"jobs\":[{\"id\":\"1-2-3\",");

    put(REQUEST("POST /v1/jobs/pay/1-2-3/renew", ""));
    ck_assert_uint_eq(fake_oldest(&rig.node)->command.kind, KIND_RENEW);
    answer_next(slice_of(""));
    EXPECT("\r\n\r\n{}\n");
    ck_assert(has_come("HTTP/1.1 200"));
}

TEST(refused_repetition_leaves_the_outcome_unknown) /* SV28 */
{
    put(PLACE(KEY));
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    fail_next(LOCKSTEP_EUNKNOWN);
    EXPECT("\"outcome\":");
    ck_assert_msg(has_come("HTTP/1.1 504") && has_come("\"unknown\"") && !has_come("not-appended"), "%s", answer);
}

TEST(stream_of_an_entity_has_its_state_and_then_each_later_change) /* SV19 */
{
    add_event("order/42", "new");
    put(REQUEST("GET /v1/events/order/42", ""));
    add_event("order/42", "placed");
    add_event("order/42", "paid");
    add_event("order/420", "other");
    show_next("placed", 2);
    add_event("order/42", "shipped");
    EXPECT("\"ended\":true");
    ck_assert(has_come("text/event-stream") && has_come("id: " ID("3-0") "\ndata: " ORDER("42", "placed")));
    ck_assert(has_come("id: " ID("3-1") "\ndata: " ORDER("42", "paid")));
    ck_assert(!has_come("\"new\"") && !has_come("other") && !has_come(ID("2-1")));
    add_event("order/7", "other");
    EXPECT(":\nid: x" ID("7-0") "\n\n");
    answer[0] = 0;
    EXPECT("\r\n:\nid: x" ID("7-0") "\n\n\r\n"); /* also without any news */
}

TEST(stream_begins_although_the_last_change_is_older_than_the_history)
{
    put(REQUEST("GET /v1/events/order/42", ""));
    topics_rewind(rig.node.view.topics, 10); /* the node has installed a snapshot to answer the query */
    rig.node.view.last = 9;
    show_next(NULL, 9);
    add_event("order/42", "placed");
    EXPECT(ORDER("42", "placed"));
    ck_assert(has_come("event: absent\ndata: {\"type\":\"order\",\"key\":\"42\"}\n\n"));
}

TEST(stream_of_a_type_resumes_after_its_id)
{
    add_event("order/1", "seen");
    add_event("orders/1", "other");
    add_event("order/2", "missed");
    put("GET /v1/events/order?after=" ID("1-1") " HTTP/1.0\r\n\r\n");
    show_next(NULL, 3);
    EXPECT("\r\n\r\nid: " ID("3-1") "\ndata: " ORDER("2", "missed"));
}

TEST_LOOP(id_that_no_event_had_is_refused, 0, 2)
{
    put(_i == 0 ? REQUEST("GET /v1/events/order?after=" ID("0-0"), "") : RESUME("1-4294967296"));
    EXPECT("the bookmark is invalid");
    ck_assert(has_come("HTTP/1.1 400") && rig.node.asked_count == 0);
}

TEST(newer_id_of_an_event_source_replaces_that_of_its_url)
{
    add_event("order/1", "seen");
    add_event("order/2", "missed");
    put(REQUEST("GET /v1/events/order?after=" ID("1-0"), "Last-Event-ID: " ID("1-1") "\r\n"));
    show_next(NULL, 2);
    EXPECT("missed");
    ck_assert(!has_come("seen"));
}

TEST(gap_is_told_but_a_passing_error_lets_an_event_source_try_again) /* W1 */
{
    topics_rewind(rig.node.view.topics, 10);
    rig.node.view.last = 9;
    put(RESUME("2-0"));
    show_next(NULL, 9);
    EXPECT("no longer kept");
    ck_assert(has_come("HTTP/1.1 410"));

    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    put(RESUME("10-0"));
    EXPECT("\"status\":503}\n\n\r\n0\r\n\r\n");
    ck_assert(has_come("HTTP/1.1 200") && has_come("event: error\ndata: {"));
}

TEST(event_source_tries_again_at_a_node_whose_machine_has_not_started)
{
    rig.node.status.runner.started = false;
    put(RESUME("10-0"));
    EXPECT("is not ready");
    ck_assert_msg(has_come("HTTP/1.1 200") && has_come("event: error\ndata: {"), "%s", answer);
    EXPECT("\"status\":503}\n\n\r\n0\r\n\r\n");
}

/* A client can delay the sending of the state. A certificate that expires meanwhile must find a call to end. */
TEST(stream_has_a_call_while_its_state_is_unsent)
{
    put(REQUEST("GET /v1/events/order/42", ""));
    show_next(NULL, 0);
    const struct connection *connection = LIST_FIRST(&rig.api->connections);
    ck_assert(connection->http_call->responses.bytes > 0 && connection->running_call != NULL);
}

static void forget_all_but_the_end(void)
{
    size_t bytes = strlen(answer);
    if (bytes > 100) memmove(answer, answer + bytes - 100, 101);
    rig_step(&rig);
}

TEST(client_that_does_not_read_holds_one_batch_and_is_told_of_its_gap)
{
    static char content[4000];
    memset(content, '1', sizeof content);
    const struct slice entity = ENCODED((struct pb_entity){.phase = W("placed"), .record = {content, sizeof content}});
    put(REQUEST("GET /v1/events/order", ""));
    show_next(NULL, 0);
    for (unsigned i = 0; i < 12000; i++) { /* more than the history, the topic and the kernel hold */
        rig_add_event(&rig, "order/1", entity);
        if (i % 16 == 0) rig_step(&rig);
    }
    const struct connection *connection = LIST_FIRST(&rig.api->connections);
    ck_assert_uint_lt(connection->budget.bytes + connection->answers.bytes, 512 << 10);
    UNIT_WAIT_UNTIL(has_come("\"status\":410"), forget_all_but_the_end());
}
