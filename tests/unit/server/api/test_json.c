/* SPDX-License-Identifier: Apache-2.0 */
/* test_json.c - the life of calls by HTTP/1.1 (SV14), over real sockets, with a fake node. */
#include <errno.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "server/transcoder/json_process.h"
#include "statemachine/runner/queries/step.h"
#include "tests/support/clock.h"
#include "tests/unit/server/api/rig.h"

#define POST(path, headers) "POST " path " HTTP/1.1\r\nHost: a\r\n" headers "Content-Length: 12\r\n\r\n{\"number\":7}"
#define ADD                 POST("/add", "")
#define FOLLOW              POST("/test.v1.Counter/Follow", "")

static struct rig rig;
static struct service_table *table;
static char answer[8192];
static bool is_closed;

/* The transcoder is linked in, and the test can hold the thread inside a job. */
static _Atomic bool is_held, is_large_held, is_inside;
static _Atomic unsigned slow_jobs,
    slow_jobs_before; /* a request with a blank is slow; those before the last other one */

static int held_to_protobuf(struct transcoder *transcoder, struct slice type, struct slice json, struct slice *ret,
                            char why[TRANSCODE_WHY_BYTES])
{
    for (is_inside = true; is_held || (is_large_held && json.size > JSON_SMALL_JOB_BYTES);) usleep(100);
    if (memchr(json.data, ' ', json.size) != NULL) {
        clock_advance_ms(10);
        usleep(1000);
        slow_jobs++;
    } else {
        slow_jobs_before = slow_jobs;
    }
    return transcode_module_1.to_protobuf(transcoder, type, json, ret, why);
}

static int held_to_json(struct transcoder *transcoder, struct slice type, struct slice message, size_t json_bytes_max,
                        struct slice *ret, char why[TRANSCODE_WHY_BYTES])
{
    while (is_held) usleep(100);
    return transcode_module_1.to_json(transcoder, type, message, json_bytes_max, ret, why);
}

static int linked_open(struct slice descriptors, struct transcoder **ret, char why[TRANSCODE_WHY_BYTES])
{
    return transcode_module_1.open(descriptors, ret, why);
}

static void linked_close(struct transcoder *transcoder)
{
    transcode_module_1.close(transcoder);
}

const struct transcode_module json_process_module = {linked_open, linked_close, held_to_protobuf, held_to_json};

void json_process_prefetch(struct transcoder *transcoder, struct slice type, struct slice message)
{
    (void)transcoder, (void)type, (void)message;
}

static void table_make(void)
{
    char why[256];
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &table, why, sizeof why), 0);
    rig.node.service = table;
    rig.node.status.runner.started = true;
}

static void set_up(void)
{
    rig_init(&rig);
    table_make();
    rig.node.reply = (const uint8_t *)"\x10\x09";
    rig.node.reply_bytes = 2;
    is_held = is_large_held = is_inside = is_closed = false;
    answer[0] = 0;
    rig_open(&rig);
}

static void tear_down(void)
{
    rig_close(&rig);
    free(table);
}

TEST_FIXTURE(set_up, tear_down);

static void put(int fd, const char *text)
{
    ck_assert_int_eq(send(fd, text, strlen(text), MSG_NOSIGNAL), (ssize_t)strlen(text));
    rig_settle(&rig);
}

static int begin(const char *request)
{
    int fd = rig_connect(&rig);
    put(fd, request);
    return fd;
}

/* Read on, and tell whether the answers so far have this text. */
static bool has_come(int fd, const char *text)
{
    size_t used = strlen(answer);
    ssize_t n = recv(fd, answer + used, sizeof answer - 1 - used, 0);
    if (n > 0) answer[used + (size_t)n] = 0;
    is_closed = n == 0 || (n < 0 && errno != EAGAIN);
    return strstr(answer, text) != NULL;
}

static void await_asked(uint32_t count)
{
    RIG_IDLE_UNTIL(&rig, rig.node.asked_count - rig.node.answered_count == count);
}

static void answer_next(void)
{
    await_asked(1);
    fake_answer(&rig.node, 1, 0);
}

TEST(pipelined_calls_are_answered_in_order_even_after_a_half_close)
{
    int fd = begin(ADD POST("/v1/propose", "") "GET /livez HTTP/1.1\r\nHost: a\r\n\r\n");
    shutdown(fd, SHUT_WR);
    answer_next();
    ck_assert_mem_eq(rig.node.asked[0].bytes, "/test.v1.Counter/Add\0\x10\x07", 23);
    answer_next();
    ck_assert_mem_eq(rig.node.asked[0].bytes, "{\"number\":7}", 12);
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\r\n\r\nok\n") && is_closed);
    ck_assert(has_come(fd, "\r\n\r\n{\"number\":\"9\"}\nHTTP/1.1 200") && has_come(fd, "\r\n\r\n\x10\x09HTTP/1.1 200"));
    close(fd);
}

#define CLUSTER_HEADER "lockstep-cluster-id: 00000000c0ffee01\r\n"

TEST_LOOP(answer_to_a_command_names_its_cluster_and_its_position, 0, 2) /* SV27 */
{
    rig.node.status.identity.bootstrap.cluster_id = 0xc0ffee01;
    rig.node.position = 40;

    int fd = begin(_i == 0 ? POST("/add", CLUSTER_HEADER) : POST("/v1/propose", CLUSTER_HEADER));
    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\r\n\r\n"));

    ck_assert(has_come(fd, "HTTP/1.1 200") && has_come(fd, CLUSTER_HEADER));
    ck_assert(has_come(fd, "lockstep-position: 41\r\nlockstep-durability: fsync\r\n"));
    close(fd);
}

TEST_LOOP(error_names_the_cluster_except_to_a_web_page, 0, 2) /* SV27 */
{
    const bool is_web_page = _i == 1;
    rig.node.status.identity.bootstrap.cluster_id = 0xc0ffee01;

    int fd = begin(is_web_page ? POST("/add", "Origin: null\r\n")
                               : POST("/add", "Lockstep-Cluster-Id: 00000000c0ffee02\r\n"));
    RIG_IDLE_UNTIL(&rig, has_come(fd, "not-appended"));

    ck_assert(has_come(fd, CLUSTER_HEADER) != is_web_page);
    ck_assert_uint_eq(rig.node.asked_count, 0);
    close(fd);
}

TEST(unknown_outcome_does_not_look_like_a_refusal)
{
    int fd = begin(POST("/v1/propose", ""));
    await_asked(1);
    fake_answer(&rig.node, 1, LOCKSTEP_EUNKNOWN);
    RIG_IDLE_UNTIL(&rig, has_come(fd, "outcome is unknown"));
    ck_assert(has_come(fd, "HTTP/1.1 503") && !has_come(fd, "lockstep-outcome"));
    close(fd);
}

TEST(change_of_leader_has_a_status_that_clients_repeat)
{
    int fd = begin(POST("/v1/propose", ""));
    await_asked(1);
    fake_answer(&rig.node, 1, LOCKSTEP_ENOTLEADER);
    rig.node.refuse = LOCKSTEP_ENOTLEADER; /* until the node stops retrying */
    RIG_RUN_UNTIL(&rig, has_come(fd, "not-appended"));
    ck_assert(has_come(fd, "HTTP/1.1 503"));
    close(fd);
}

TEST(each_request_is_asked_for_its_body_once)
{
    int fd = rig_connect(&rig);
    for (int i = 0; i < 2; i++) {
        answer[0] = 0;
        put(fd, "POST /add HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n");
        RIG_IDLE_UNTIL(&rig, has_come(fd, HTTP1_CONTINUE));
        put(fd, "{");
        put(fd, "}");
        answer_next();
        RIG_IDLE_UNTIL(&rig, has_come(fd, "\"9\""));
        ck_assert_ptr_eq(strstr(answer, HTTP1_CONTINUE "HTTP/1.1 200"), answer);
    }
    close(fd);
}

/* Send a request with a body of 512 KiB, in chunks. */
static int begin_long(void)
{
    static char chunk[6 + 4096 + 3] = "1000\r\n";
    int fd = begin("POST /add HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n");
    strcpy((char *)memset(chunk + 6, '\t', 4096) + 4096, "\r\n");
    for (int i = 0; i < 128; i++) put(fd, chunk);
    ck_assert_uint_ge(api_connection_count(rig.api), 1);
    put(fd, "2\r\n{}\r\n0\r\n\r\n");
    return fd;
}

TEST(a_long_body_counts_for_its_client) /* F11 */
{
    int fd = begin_long();
    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\"9\""));
    LIST_FIRST(&rig.api->connections)->quota->memory.bytes_max = 400000;
    int second = begin_long();
    RIG_IDLE_UNTIL(&rig, has_come(second, "HTTP/1.1 429"));
    ck_assert_uint_eq(rig.api->call_count, 0);
    close(second);
    close(fd);
}

TEST(a_small_request_does_not_wait_for_a_large_one) /* SV14 */
{
    is_large_held = true;
    int large = begin_long();
    RIG_IDLE_UNTIL(&rig, is_inside);
    int small = begin(ADD);
    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(small, "\"9\""));
    is_large_held = false;
    close(small);
    close(large);
}

static bool status_names_transcoder(void)
{
    static struct node_status status;
    node_status_read(&rig.node, &status);
    return status.warning_count == 1 && strstr(status.warnings[0], "transcoder") != NULL;
}

TEST(the_status_names_a_transcoder_that_hangs) /* SV14 */
{
    is_held = true;
    int fd = begin(ADD);
    RIG_IDLE_UNTIL(&rig, is_inside);
    ck_assert(!status_names_transcoder());

    rig_wait(&rig, 3000);
    const bool was_named = status_names_transcoder();
    is_held = false;
    ck_assert(was_named);

    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\"9\""));
    ck_assert(!status_names_transcoder());
    close(fd);
}

TEST(a_waiting_call_is_neither_silent_nor_idle_and_ends_at_its_deadline)
{
    int fd = begin(POST("/add", "Grpc-Timeout: 15S\r\n") "GET");
    await_asked(1);
    rig_wait(&rig, 14000);
    ck_assert(!has_come(fd, "HTTP") && !is_closed && TAILQ_EMPTY(&rig.api->quotas.idle));
    RIG_RUN_UNTIL(&rig, has_come(fd, "HTTP/1.1 504"));
    close(fd);
}

TEST(a_stream_counts_for_its_client_until_the_client_leaves)
{
    rig.api->quotas.limits[QUOTA_STREAMS] = 1;
    int fd = begin(FOLLOW), second = begin(FOLLOW);
    RIG_IDLE_UNTIL(&rig, has_come(second, "HTTP/1.1 429"));
    await_asked(1);
    close(fd);
    RIG_IDLE_UNTIL(&rig, rig.api->call_count == 0);
    ck_assert(rig.node.asked[0].cancelled);
    close(second);
}

/* Answer the stream's step with these responses, and ask for another step. */
static void step_answer(const void *responses, uint32_t n)
{
    static uint8_t body[LOCKSTEP_REPLY_BYTES_MAX];
    const struct step_chunk chunk = {
        .total_bytes = n, .responses = {responses, n}, .next = STEP_NEXT_AT_ONCE, .origin = 1};
    rig.node.owner.queried(rig.node.owner.context, rig.node.asked[rig.node.answered_count++].tag,
                           &(struct reply){.body = body, .body_bytes = step_chunk_write(&chunk, body)});
    rig_settle(&rig);
}

TEST(each_response_is_a_chunk_and_a_corrupt_length_ends_the_stream)
{
    int fd = begin(FOLLOW);
    await_asked(1);
    step_answer("\0\0\0\0\0"
                "\0\0\0\0\2\x10\x09"
                "\0\0\0\0\1",
                17);
    RIG_IDLE_UNTIL(&rig, has_come(fd, "}}\n\r\n0\r\n\r\n"));
    ck_assert(has_come(fd, "\r\n\r\ne\r\n{\"result\":{}}\n\r\n1a\r\n{\"result\":{\"number\":\"9\"}}\n\r\n") &&
              has_come(fd, "corrupt"));
    close(fd);
}

TEST(a_stream_that_is_not_read_gets_no_steps_and_is_closed)
{
    static uint8_t response[9 + (1 << 19)] = "\0\0\x08\0\4\x0a\x80\x80\x20";
    memset(response + 9, 'a', 1 << 19);
    rig.api->options.stall_ns_max = 1000 * (uint64_t)API_MS;
    int fd = begin(FOLLOW);
    await_asked(1);
    const struct connection *connection = LIST_FIRST(&rig.api->connections);
    while (rig.node.asked_count > rig.node.answered_count) {
        step_answer(response, sizeof response);
        ck_assert_uint_lt(connection->budget.bytes, 3 * sizeof response);
        RIG_IDLE_UNTIL(&rig, rig.node.asked_count > rig.node.answered_count || connection->writing);
    }
    RIG_RUN_UNTIL(&rig, rig.api->counters.closed_deaf == 1);
    close(fd);
}

TEST(a_caller_may_be_idle_for_long_but_not_slow)
{
    int fd = begin(ADD);
    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\"9\""));
    rig_wait(&rig, 12000);
    put(fd, "POST");
    rig_wait(&rig, 5000);
    ck_assert_uint_eq(rig.api->counters.closed_silent, 0);
    RIG_RUN_UNTIL(&rig, rig.api->counters.closed_silent == 1);
    close(fd);
}

TEST(a_slow_body_is_no_activity)
{
    int fd = begin(ADD);
    answer_next();
    RIG_IDLE_UNTIL(&rig, has_come(fd, "\"9\""));
    put(fd, "POST /add HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\n");
    rig_wait(&rig, 7000);
    put(fd, "{");
    rig_wait(&rig, 7000);
    ck_assert_uint_eq(rig.api->counters.closed_silent, 1);
    close(fd);
}

TEST(a_stream_whose_client_fills_the_input_is_closed)
{
    static char flood[API_HTTP_IN_BYTES_MAX + 1];
    int fd = begin(FOLLOW);
    await_asked(1);
    put(fd, memset(flood, 'x', sizeof flood - 1));
    RIG_RUN_UNTIL(&rig, rig.api->call_count == 0);
    close(fd);
}

TEST(jobs_outlive_their_table_and_their_connections)
{
    is_held = true;
    int running = begin(ADD);
    RIG_IDLE_UNTIL(&rig, is_inside);
    int waiting = begin(ADD), staying = begin(ADD);
    RIG_IDLE_UNTIL(&rig, rig.api->call_count == 3);
    for (int i = 0; i < 2; i++) {
        setsockopt(i == 0 ? running : waiting, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger));
        close(i == 0 ? running : waiting);
    }
    RIG_IDLE_UNTIL(&rig, rig.api->call_count == 1);

    /* The next version has another name for the field. */
    struct service_table *former = table;
    table_make();
    memset((void *)(uintptr_t)former->descriptors.at, 0, former->descriptors.count);
    free(former);
    memcpy(memmem(table->descriptors.at, table->descriptors.count, "number", 6), "amount", 6);
    table->hash++;
    int later = begin(ADD);
    is_held = false;
    await_asked(2);
    fake_answer(&rig.node, 2, 0);
    RIG_IDLE_UNTIL(&rig, has_come(staying, "{\"number\":\"9\"}") && has_come(later, "{\"amount\":\"9\"}"));
    close(staying);
    close(later);
}

TEST(large_responses_of_many_connections_all_arrive)
{
    static uint8_t reply[60005] = "\x0a\xe0\xd4\x03"; /* a text of 60,000 bytes, each of which needs six in JSON */
    int fds[24];
    memset(reply + 4, 1, 60000);
    rig.node.reply = reply;
    rig.node.reply_bytes = 60004;
    rig.api->options.http_body_bytes_max = 400000; /* so that the thread returns batches unfinished */
    for (int i = 0; i < 24; i++) fds[i] = begin(ADD);
    await_asked(24);
    fake_answer(&rig.node, 24, 0);
    for (int i = 0; i < 24; i++) {
        answer[0] = 0;
        RIG_IDLE_UNTIL(&rig, has_come(fds[i], "Content-Length: 360012\r\n"));
        close(fds[i]);
    }
}

TEST(a_client_with_many_slow_requests_does_not_make_another_client_wait_for_all) /* SV14 */
{
    int slow[12];
    is_held = true;
    slow_jobs = 0;
    for (int i = 0; i < 12; i++) slow[i] = begin("POST /add HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{ ");
    rig.host = 1;
    int other = begin(ADD);
    RIG_IDLE_UNTIL(&rig, rig.api->call_count == 13);
    is_held = false;
    await_asked(1);
    ck_assert_uint_le(slow_jobs_before, 2);
    fake_answer(&rig.node, 1, 0);
    RIG_IDLE_UNTIL(&rig, has_come(other, "{\"number\":\"9\"}"));
    for (int i = 0; i < 12; i++) close(slow[i]);
    close(other);
}

TEST(unusable_descriptors_cost_an_error)
{
    memcpy(memmem(table->descriptors.at, table->descriptors.count, "proto3", 6), "proto9", 6);
    int fd = begin(ADD);
    RIG_IDLE_UNTIL(&rig, has_come(fd, "cannot serve JSON") && has_come(fd, "proto9"));
    ck_assert(has_come(fd, "HTTP/1.1 500") && has_come(fd, "\r\nlockstep-outcome: not-appended\r\n"));
    close(fd);
}

TEST(a_request_waits_for_a_machine_that_starts) /* SV4 */
{
    rig.node.service = NULL;
    rig.node.status.runner.started = false;
    int fd = begin(ADD);
    RIG_RUN_UNTIL(&rig, has_come(fd, "HTTP/1.1 503"));
    put(fd, ADD);
    rig.node.service = table;
    rig.node.status.runner.started = true;
    rig_wait(&rig, 1100);
    await_asked(1);
    close(fd);
}

TEST(a_stop_waits_for_the_answer)
{
    int fd = begin(ADD);
    await_asked(1);
    is_held = true;
    api_stop(rig.api);
    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    bool is_drained_early = api_drained(rig.api);
    is_held = false;
    ck_assert(!is_drained_early);
    RIG_IDLE_UNTIL(&rig, api_drained(rig.api));
    ck_assert(has_come(fd, "Connection: close\r\n\r\n{\"number\":\"9\"}"));
    close(fd);
}
