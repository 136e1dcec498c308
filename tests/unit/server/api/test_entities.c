/* SPDX-License-Identifier: Apache-2.0 */
/* test_entities.c - entities by HTTP/1.1 (HE1 to HE3): the translation, and HTTP calls with a fake node and a real history. */
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http_calls.h"
#include "tests/unit/server/api/rig.h"

#define REQUEST(line, headers) line " HTTP/1.1\r\nHost: a\r\n" headers "\r\n"
#define PLACE(headers)         REQUEST("POST /v1/entities/order/42/place", headers)
#define KEY                    "Idempotency-Key: k\r\n"
#define ID(place)              "000000000000004d-" place
#define RESUME(place)          REQUEST("GET /v1/events/order/42", "Last-Event-ID: " ID(place) "\r\n")
#define ORDER(key, phase)      "{\"type\":\"order\",\"key\":\"" key "\",\"phase\":\"" phase "\",\"stopped\":false,"

/* --- the translation --- */

static const struct {
    const char *line;
    int status;
    const char *text; /* for the machine, or a part of the reason */
} requests[] = {
    {"POST /v1/entities/order/42/place", 0, "order/42 place "},
    {"POST /v1/entities/order/a%2Fb+%20.take{%7b%25%0A/place", 0, "order/a/b+%20.take%7B%7B%25%0A place "},
    {"GET /v1/entities/order/..", 0, "order/.."},
    {"GET /v1/entities/order/%2541", 0, "order/%2541"},
    {"GET /v1/entities/order/1/total?a=x+%22,%22b%22:%5C&&c", 0,
     "order/1 total {\"a\":\"x \\\",\\\"b\\\":\\\\\",\"c\":\"\"}"},
    {"GET /v1/entities/order?by=cents&prefix=a+{&count=2", 0, ".list order/a%20%7B {\"by\":\"cents\",\"count\":\"2\"}"},
    {"GET /v1/events/order/42", 0, ".show order/42"},
    {"GET /v1/openapi.json?type=order", 0, ".schema order"},
    {"POST /v1/entities/.take/payments/x", 404, "no type"},
    {"GET /v1/entities/.jobs%20payments", 404, "no type"},
    {"GET /v1/entities/order%2F1", 404, "no type"},
    {"GET /v1/entities/", 404, "no type"},
    {"GET /v1/events/.queue/payments", 404, "no type"},
    {"GET /v1/openapi.json?type=a%20b", 404, "no type"},
    {"POST /v1/entities/order/1/.end", 404, "no message"},
    {"POST /v1/entities/order/1/place%7B%7D", 404, "no message"},
    {"POST /v1/entities/order/1/", 404, "no message"},
    {"POST /v1/entities/order/a/b/place", 404, "%2F"},
    {"GET /v1/events/order/a/b", 404, "%2F"},
    {"GET /v1/entities/order/a%00b", 400, "%00"},
    {"GET /v1/entities/order/50%", 400, "%25"},
    {"GET /v1/entities/order/1/total?a%22:1,%22b=1", 400, "no parameter"},
    {"GET /v1/entities/order/1/total?a=%0", 400, "escape"},
    {"GET /v1/entities/order/1?a=1", 400, "no parameter `a`"},
    {"POST /v1/entities/order/1/place?cents=1", 400, "no parameter `cents`"},
    {"GET /v1/entities/order?prefix=a&prefix=b", 400, "twice"},
    {"GET /v1/events/order?from=1", 400, "it has after"},
    {"GET /v1/events/order?after=" ID("0-0"), 400, "not the id"},
    {"GET /v1/events/order?after=" ID("1-4294967296"), 400, "not the id"},
    {"POST /v1/entities/order/1", 405, "use GET"},
    {"HEAD /v1/events/order", 405, "use GET"},
};

static const char *text_of(struct buffer *buffer)
{
    ck_assert(buffer_append(buffer, "", 1));
    return (const char *)buffer_bytes(buffer);
}

TEST_LOOP(no_part_of_a_url_becomes_another_verb_type_or_field, 0, sizeof requests / sizeof *requests) /* HE1 */
{
    char bytes[256], why[WHY_BYTES];
    struct http1_request request;
    struct buffer text;
    int count = snprintf(bytes, sizeof bytes, REQUEST("%s", ""), requests[_i].line);
    ck_assert_int_eq(http1_parse((uint8_t *)bytes, (size_t)count, &request, &(size_t){0}), 200);
    buffer_open(&text, 4096);
    ck_assert_int_eq(resource_read(&request, &(struct resource){0}, &text, why), requests[_i].status);
    if (requests[_i].status == 0)
        ck_assert_str_eq(text_of(&text), requests[_i].text);
    else
        ck_assert_msg(strstr(why, requests[_i].text) != NULL, "%s", why);
    buffer_close(&text);
}

static const struct {
    enum resource_kind kind;
    const char *reply, *json;
} replies[] = {
    {RESOURCE_MESSAGE, "placed", "{\"phase\":\"placed\"}\n"},
    {RESOURCE_MESSAGE, "a {\"n\":[9007199254740991,9007199254740992,-9007199254740992],\"m\":18446744073709551615}",
     "{\"phase\":\"a\",\"answer\":{\"n\":[9007199254740991,\"9007199254740992\",\"-9007199254740992\"],"
     "\"m\":\"18446744073709551615\"}}\n"},
    {RESOURCE_QUERY,
     "a {\"t\":\"\\\\\",\"u\":\"\\\",9007199254740992,\",\"d\":[0.90071992547409921,9007199254740992.0]}",
     "{\"phase\":\"a\",\"answer\":{\"t\":\"\\\\\",\"u\":\"\\\",9007199254740992,\","
     "\"d\":[0.90071992547409921,9007199254740992.0]}}\n"},
    {RESOURCE_ENTITY, "order/a%20\"/b placed running 1798193510000000907 {}",
     ORDER("a \\\"/b", "placed") "\"timer\":\"2026-12-25T10:11:50.000000907Z\",\"record\":{}}\n"},
    {RESOURCE_LIST, "order/1 a running 0 {}\norder/2 b running 0 {}\n{\"next\":\"0a\"}",
     "{\"entities\":[" ORDER("1", "a") "\"timer\":null,\"record\":{}}," ORDER("2",
                                                                              "b") "\"timer\":null,\"record\":{}}],"
                                                                                   "\"next\":\"0a\"}\n"},
    {RESOURCE_LIST, "{\"next\":\"\"}", "{\"entities\":[],\"next\":null}\n"},
};

TEST_LOOP(reply_becomes_json_in_which_no_number_is_rounded, 0, sizeof replies / sizeof *replies)
{
    struct buffer text;
    buffer_open(&text, 4096);
    ck_assert(resource_write_reply(&(struct resource){.kind = replies[_i].kind}, word_of(replies[_i].reply), &text));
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

static void answer_next(int error, const char *reply)
{
    RIG_RUN_UNTIL(&rig, rig.node.asked_count > rig.node.answered_count);
    rig.node.reply = (const uint8_t *)reply;
    rig.node.reply_bytes = (uint32_t)strlen(reply);
    fake_answer(&rig.node, 1, error);
}

/* Add a command with a single event. */
static void add_event(const char *name, const char *content)
{
    static char bytes[8192];
    const struct event_record head = {++rig.node.view.last, 0, (uint32_t)strlen(name)};
    char *end = format_word(format_word(mempcpy(bytes, &head, sizeof head), name), content);
    const struct mailbox_record record = {RECORD_EVENT, (uint32_t)(end - bytes), (uint8_t *)bytes};
    ck_assert(topics_add(rig.node.view.topics, &record, &(size_t){0}));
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
    answer_next(LOCKSTEP_ENOTLEADER, "");
    answer_next(0, "placed");
    EXPECT("\r\n\r\n{\"phase\":\"placed\"}\n");
}

TEST(message_that_finds_no_leader_surely_did_nothing) /* HE2 */
{
    rig.node.refuse = LOCKSTEP_ENOTLEADER;
    put(PLACE(""));
    EXPECT("\"outcome\":\"not-appended\"");
    ck_assert(has_come("HTTP/1.1 503"));
}

TEST(message_with_an_unknown_outcome_is_repeated_only_with_a_key) /* SV11 */
{
    put(PLACE(KEY));
    answer_next(LOCKSTEP_EUNKNOWN, "");
    uint64_t seq = rig.node.asked[0].command.seq;
    answer_next(0, "placed");
    ck_assert_uint_eq(rig.node.asked[rig.node.asked_count - 1].command.seq, seq);
    EXPECT("HTTP/1.1 200");
    put(PLACE(""));
    answer_next(LOCKSTEP_EUNKNOWN, "");
    EXPECT("\"outcome\":\"unknown\"");
    ck_assert(has_come("HTTP/1.1 504") && rig.node.asked_count == rig.node.answered_count);
}

TEST(refused_repetition_leaves_the_outcome_unknown) /* HE2 */
{
    put(PLACE(KEY));
    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    answer_next(LOCKSTEP_EUNKNOWN, "");
    EXPECT("\"outcome\":");
    ck_assert_msg(has_come("HTTP/1.1 504") && has_come("\"unknown\"") && !has_come("not-appended"), "%s", answer);
}

TEST(stream_of_an_entity_has_its_state_and_then_each_later_change) /* HE3 */
{
    add_event("order/42", "new running 0 {}");
    put(REQUEST("GET /v1/events/order/42", ""));
    add_event("order/42", "placed running 0 {}");
    add_event("order/42", "paid running 0 {}");
    add_event("order/420", "other running 0 {}");
    rig.node.position = 2;
    answer_next(0, "order/42 placed running 0 {}\n{\"position\":2}");
    add_event("order/42", "shipped ended 0 {}");
    EXPECT("\"ended\":true");
    ck_assert(has_come("text/event-stream") && has_come("id: " ID("3-0") "\ndata: " ORDER("42", "placed")));
    ck_assert(has_come("id: " ID("3-1") "\ndata: " ORDER("42", "paid")));
    ck_assert(!has_come("\"new\"") && !has_come("other") && !has_come(ID("2-1")));
    add_event("order/7", "other running 0 {}");
    EXPECT(":\nid: " ID("7-0") "\n\n");
    EXPECT("\r\n:\n\n\r\n");
}

TEST(stream_begins_although_the_last_change_is_older_than_the_history)
{
    put(REQUEST("GET /v1/events/order/42", ""));
    topics_rewind(rig.node.view.topics, 10); /* the node has installed a snapshot to answer the query */
    rig.node.view.last = rig.node.position = 9;
    answer_next(0, "{\"position\":2}");
    add_event("order/42", "placed running 0 {}");
    EXPECT(ORDER("42", "placed"));
    ck_assert(has_come("event: absent\ndata: {\"type\":\"order\",\"key\":\"42\"}\n\n"));
}

TEST(stream_of_a_type_resumes_after_its_id)
{
    add_event("order/1", "seen running 0 {}");
    add_event("orders/1", "other running 0 {}");
    add_event("order/2", "missed running 0 {}");
    put("GET /v1/events/order?after=" ID("1-1") " HTTP/1.0\r\n\r\n");
    answer_next(0, "{\"position\":3}");
    EXPECT("\r\n\r\nid: " ID("3-1") "\ndata: " ORDER("2", "missed"));
}

TEST(gap_is_told_but_a_passing_error_lets_an_event_source_try_again) /* W1 */
{
    topics_rewind(rig.node.view.topics, 10);
    rig.node.view.last = 9;
    put(RESUME("2-0"));
    answer_next(0, "{\"position\":9}");
    EXPECT("no longer kept");
    ck_assert(has_come("HTTP/1.1 410"));

    rig.node.refuse = LOCKSTEP_EUNAVAILABLE;
    put(RESUME("10-0"));
    EXPECT("\"status\":503}\n\n\r\n0\r\n\r\n");
    ck_assert(has_come("HTTP/1.1 200") && has_come("event: error\ndata: {"));
}

TEST(event_source_tries_again_at_a_node_whose_machine_has_not_started) /* HE3 */
{
    rig.node.status.runner.started = false;
    put(RESUME("10-0"));
    EXPECT("is not ready");
    ck_assert_msg(has_come("HTTP/1.1 200") && has_come("event: error\ndata: {"), "%s", answer);
    EXPECT("\"status\":503}\n\n\r\n0\r\n\r\n");
}

/* A client can delay the sending of the state. A certificate that expires meanwhile must find a call to end. */
TEST(stream_has_a_call_while_its_state_is_unsent) /* F6 */
{
    put(REQUEST("GET /v1/events/order/42", ""));
    answer_next(0, "{\"position\":0}");
    const struct connection *connection = LIST_FIRST(&rig.api->connections);
    ck_assert(connection->http.bytes != NULL && connection->running_call != NULL);
}

static void forget_all_but_the_end(void)
{
    size_t bytes = strlen(answer);
    if (bytes > 100) memmove(answer, answer + bytes - 100, 101);
    rig_step(&rig);
}

TEST(client_that_does_not_read_holds_one_batch_and_is_told_of_its_gap) /* W5 */
{
    static char content[4000];
    memset(format_word(content, "placed running 0 "), '1', sizeof content - 32);
    put(REQUEST("GET /v1/events/order", ""));
    answer_next(0, "{\"position\":0}");
    for (unsigned i = 0; i < 12000; i++) { /* more than the history, the topic and the kernel hold */
        add_event("order/1", content);
        if (i % 16 == 0) rig_step(&rig);
    }
    ck_assert_uint_lt(LIST_FIRST(&rig.api->connections)->budget.bytes, 512 << 10);
    UNIT_WAIT_UNTIL(has_come("\"status\":410"), forget_all_but_the_end());
}
