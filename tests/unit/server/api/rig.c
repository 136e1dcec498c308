/* SPDX-License-Identifier: Apache-2.0 */
/* rig.c - see rig.h. */
#include "tests/unit/server/api/rig.h"

#include <arpa/inet.h>
#include <check.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/text.h"
#include "proto/api/pb.h"
#include "base/users/own_socket.h"
#include "tests/support/clock.h"
#include "tests/support/unit.h"

static void before_sleep(uv_prepare_t *prepare)
{
    struct rig *rig = prepare->data;
    fake_drain(&rig->node);
    api_flush(rig->api);
}

static void log_nothing(void *context, enum node_log_level level, const char *module, const char *text)
{
    (void)context;
    (void)level;
    (void)module;
    (void)text;
}

void rig_init(struct rig *rig)
{
    memset(rig, 0, sizeof *rig);
    clock_charge_readings(1000);
    for (int i = 0; i < 4; i++) rig->clients[i].fd = -1;
    ck_assert_int_eq(uv_loop_init(&rig->loop), 0);
    uv_prepare_init(&rig->loop, &rig->prepare);
    rig->prepare.data = rig;
    rig->port = unit_free_port();
    snprintf(rig->address, sizeof rig->address, "127.0.0.1:%d", rig->port);
    rig->options = (struct api_options){.loop = &rig->loop,
                                        .listen = rig->address,
                                        .connections_max = 2000,
                                        .forward_files = 2000,
                                        .grpc_message_bytes_max = 4 << 20,
                                        .proposals_max = 1024,
                                        .queries_max = 64,
                                        .window_min = FAKE_ASKED_MAX, /* the fake node answers when it is told to */
                                        .log = log_nothing};
    pool_open(&rig->pool, 256 << 20);
    fake_node_init(&rig->node);
}

void rig_open(struct rig *rig)
{
    char why[256];
    ck_assert_int_eq(api_open(&rig->options, &rig->api, why, sizeof why), 0);
    rig->node.owner = api_node_owner(rig->api);
    api_attach(rig->api, &rig->node);
    uv_prepare_start(&rig->prepare, before_sleep);
}

void rig_close(struct rig *rig)
{
    for (int i = 0; i < 4; i++) client_close(&rig->clients[i]);
    uv_close((uv_handle_t *)&rig->prepare, NULL);
    api_close(rig->api);
    uv_run(&rig->loop, UV_RUN_DEFAULT);
    ck_assert_int_eq(uv_loop_close(&rig->loop), 0);
    pool_close(&rig->pool);
}

bool client_pump(struct client *client)
{
    static uint8_t bytes[65536];
    bool moved = false;
    if (client->fd < 0 || client->grpc == NULL) return false;
    if (client->preamble != NULL && tls_socket_is_ready(&client->socket)) {
        const struct iovec preamble = {strcpy((char *)bytes, client->preamble), strlen(client->preamble)};
        ck_assert_int_eq(tls_socket_send(&client->socket, &preamble, 1), (ssize_t)preamble.iov_len);
        client->preamble = NULL;
    }
    for (size_t n;
         tls_socket_is_ready(&client->socket) && (n = grpc_client_send(client->grpc, bytes, sizeof bytes)) > 0;
         moved = true)
        for (size_t at = 0; at < n;) {
            ssize_t sent = tls_socket_send(&client->socket, &(struct iovec){bytes + at, n - at}, 1);
            if (sent < 0) { /* the socket is closed, or a test has filled it on purpose */
                client->closed |= errno != EAGAIN;
                return moved;
            }
            at += (size_t)sent;
        }
    while (!client->deaf && !client->closed) {
        ssize_t n = tls_socket_receive(&client->socket, bytes, sizeof bytes);
        if (n < 0 && errno == EAGAIN) break;
        client->closed = n <= 0;
        if (n > 0) grpc_client_receive(client->grpc, bytes, (size_t)n);
        moved = true;
    }
    return moved;
}

void rig_step(struct rig *rig)
{
    unit_loopback_flush();
    uv_run(&rig->loop, UV_RUN_NOWAIT);
    unit_loopback_flush();
}

void rig_settle(struct rig *rig)
{
    for (int quiet = 0; quiet < 8; quiet++) {
        rig_step(rig);
        for (int i = 0; i < 4; i++)
            if (client_pump(&rig->clients[i])) quiet = 0;
    }
}

void rig_wait(struct rig *rig, unsigned ms)
{
    rig_settle(rig);
    for (unsigned passed = 0; passed < ms; passed += 10) {
        clock_advance_ms(ms - passed < 10 ? ms - passed : 10);
        rig_settle(rig);
    }
}

void rig_idle(struct rig *rig)
{
    usleep(1000);
    rig_settle(rig);
}

int rig_connect(struct rig *rig)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons((uint16_t)rig->port)};
    int fd = rig->by_own_socket ? own_socket_dial((struct sockaddr *)&address, sizeof address, getuid())
                                : socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_ge(fd, 0);
    if (rig->by_own_socket) return fd;
    struct sockaddr_in from = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK + rig->host)};
    if (rig->host != 0) ck_assert_int_eq(bind(fd, (struct sockaddr *)&from, sizeof from), 0);
    /* libFuzzer's timer sends signals. */
    ck_assert_int_eq(TEMP_FAILURE_RETRY(connect(fd, (struct sockaddr *)&address, sizeof address)), 0);
    ck_assert_int_eq(fcntl(fd, F_SETFL, O_NONBLOCK), 0);
    const int on = 1;
    ck_assert_int_eq(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), 0);
    return fd;
}

static void text_copy(char *to, size_t capacity, struct slice text)
{
    snprintf(to, capacity, "%.*s", (int)text.size, text.data != NULL ? text.data : "");
}

static void on_message(void *owner, struct grpc_client_call *call, const uint8_t *bytes, size_t n)
{
    (void)owner;
    struct client_call *seen = grpc_client_user(call);
    if (seen->messages++ == 0)
        memcpy(seen->first, bytes, seen->first_bytes = n < sizeof seen->first ? n : sizeof seen->first);
    seen->long_messages += n > sizeof seen->first;
    seen->bytes += n;
    seen->last_bytes = n;
    if (n >= sizeof seen->tail) memcpy(seen->tail, bytes + n - sizeof seen->tail, sizeof seen->tail);
    memcpy(seen->last, bytes, n < sizeof seen->last ? n : sizeof seen->last);
    grpc_client_consumed(call, n);
}

static void on_end(void *owner, struct grpc_client_call *call, const struct grpc_client_result *result)
{
    (void)owner;
    struct client_call *seen = grpc_client_user(call);
    seen->call = NULL;
    seen->ends++;
    seen->status = result->status;
    seen->from_server = result->from_server;
    text_copy(seen->message, sizeof seen->message, result->message);
    for (size_t i = 0; i < result->pair_count; i++) {
        struct grpc_pair pair = result->pairs[i];
        if (slice_is(pair.name, "lockstep-leader")) text_copy(seen->leader, sizeof seen->leader, pair.value);
        if (slice_is(pair.name, "lockstep-outcome")) text_copy(seen->outcome, sizeof seen->outcome, pair.value);
        if (slice_is(pair.name, "lockstep-cause")) text_copy(seen->cause, sizeof seen->cause, pair.value);
        if (slice_is(pair.name, "lockstep-code")) text_copy(seen->code, sizeof seen->code, pair.value);
        if (slice_is(pair.name, "lockstep-error-bin")) text_copy(seen->error, sizeof seen->error, pair.value);
        if (slice_is(pair.name, "lockstep-cluster-id"))
            text_copy(seen->cluster_id, sizeof seen->cluster_id, pair.value);
        if (slice_is(pair.name, "lockstep-position")) text_copy(seen->position, sizeof seen->position, pair.value);
        if (slice_is(pair.name, "lockstep-durability"))
            text_copy(seen->durability, sizeof seen->durability, pair.value);
        if (slice_is(pair.name, "lockstep-time")) text_copy(seen->time, sizeof seen->time, pair.value);
        if (slice_is(pair.name, "lockstep-key-window-ms"))
            text_copy(seen->key_window, sizeof seen->key_window, pair.value);
        if (slice_is(pair.name, "lockstep-repeated")) text_copy(seen->repeated, sizeof seen->repeated, pair.value);
        if (slice_is(pair.name, "lockstep-retry-after-ms"))
            text_copy(seen->retry_after, sizeof seen->retry_after, pair.value);
    }
}

static void on_draining(void *owner)
{
    struct client *client = owner;
    client->drains++;
}

struct client *client_open(struct rig *rig, unsigned index)
{
    static const struct grpc_client_ops ops = {.call_message = on_message, .call_end = on_end, .draining = on_draining};
    const struct grpc_client_limits limits = {.message_bytes_max = 8 << 20,
                                              .call_window_bytes = 1 << 20,
                                              .call_send_bytes_max = 8 << 20,
                                              .messages_bytes_max = 64 << 20};
    struct client *client = &rig->clients[index];
    client->fd = rig_connect(rig);
    client->preamble = rig->preamble;
    ck_assert_int_eq(tls_socket_dial(&client->socket, client->fd, rig->tls, TLS_CLIENT_DIALS, NULL), 0);
    ck_assert_int_eq(grpc_client_open(&rig->pool, &limits, &ops, client, rig->address, &client->grpc), 0);
    rig_settle(rig);
    return client;
}

void client_close(struct client *client)
{
    if (client->fd < 0) return;
    grpc_client_close(client->grpc);
    client->grpc = NULL;
    tls_socket_close(&client->socket);
    close(client->fd);
    client->fd = -1;
}

struct grpc_client_call *client_call_with(struct client *client, unsigned index, const char *path, const void *bytes,
                                          size_t n, uint64_t timeout_ns, bool no_forward)
{
    const struct grpc_pair pair = {slice_of("lockstep-forward"), slice_of("no")};
    struct client_call *seen = &client->calls[index];
    memset(seen, 0, sizeof *seen);
    ck_assert_int_eq(grpc_client_start(client->grpc, path, timeout_ns, &pair, no_forward ? 1 : 0, seen, &seen->call),
                     0);
    ck_assert_int_eq(grpc_client_message(seen->call, bytes, n), 0);
    return seen->call;
}

struct grpc_client_call *rig_call(struct client *client, unsigned index, const char *path, const void *bytes, size_t n,
                                  bool more)
{
    struct grpc_client_call *call = client_call_with(client, index, path, bytes, n, 0, false);
    if (!more) grpc_client_half_close(call);
    return call;
}

struct client_call *rig_request(struct client *client, unsigned index, const char *path, struct slice request,
                                uint64_t timeout_ns, const char *const *metadata)
{
    struct grpc_pair pairs[GRPC_PAIRS_MAX] = {0};
    struct client_call *seen = &client->calls[index];
    size_t count = 0;
    for (; metadata != NULL && metadata[0] != NULL; metadata += 2)
        pairs[count++] = (struct grpc_pair){slice_of(metadata[0]), slice_of(metadata[1])};
    memset(seen, 0, sizeof *seen);
    ck_assert_int_eq(grpc_client_start(client->grpc, path, timeout_ns, pairs, count, seen, &seen->call), 0);
    ck_assert_int_eq(grpc_client_message(seen->call, (const uint8_t *)request.data, request.size), 0);
    grpc_client_half_close(seen->call);
    return seen;
}

static char *rig_memory(size_t bytes)
{
    static char memory[16][300 << 10];
    static unsigned uses;
    ck_assert_uint_le(bytes, sizeof *memory);
    return memory[uses++ % 16];
}

struct slice rig_encode(const struct pb_type *type, const void *message)
{
    char *to = rig_memory(pb_bytes_as(type, message));
    return slice_between(to, pb_write_as(type, to, message));
}

struct slice rig_wrap(enum rpc rpc, uint32_t kind, struct slice request)
{
    const struct pb_propose_request command = {.command = request, .kind = kind};
    char *to = rig_memory(request.size + 64);
    if (rpc == RPC_PROPOSE) return slice_between(to, pb_write(to, &command));
    if (rpc == RPC_QUERY)
        return slice_between(to, pb_write(to, &(struct pb_query_request){.query = request, .kind = kind}));
    return slice_between(to, pb_write(to, &(struct pb_propose_stream_request){PB_ITEMS(&command, 1)}));
}

struct reply rig_reply(int32_t code, struct slice body)
{
    return (struct reply){.code = code, .body = (const uint8_t *)body.data, .body_bytes = body.size};
}

void rig_expect_error(const struct client_call *call, enum grpc_status status, const char *outcome,
                      struct pb_error error)
{
    char encoded[sizeof call->error];
    error.message = slice_of("");
    const struct slice bytes = ENCODED(error);
    *text_write_base64(encoded, bytes.data, bytes.size) = 0;
    ck_assert_uint_eq(call->ends, 1);
    ck_assert_msg(call->status == (int)status, "status %d: %s", call->status, call->message);
    ck_assert_str_eq(call->outcome, outcome);
    ck_assert_uint_eq(slice_to_number(slice_of(call->code)), error.code);
    ck_assert_str_eq(call->error, encoded);
}

void rig_add_event(struct rig *rig, const char *name, struct slice data)
{
    static uint8_t bytes[8192];
    const struct event_record head = {++rig->node.view.last, 0, (uint32_t)strlen(name)};
    uint8_t *end = mempcpy(mempcpy(mempcpy(bytes, &head, sizeof head), name, head.name_bytes), data.data, data.size);
    ck_assert(topics_add(rig->node.view.topics, &(struct mailbox_record){RECORD_EVENT, (uint32_t)(end - bytes), bytes},
                         &(size_t){0}));
}

const char *rig_http(struct rig *rig, const char *request, bool *ret_closed)
{
    static char answer[1 << 20]; /* for several copies of the dashboard */
    size_t used = 0;
    int fd = rig_connect(rig);
    ck_assert_int_eq(send(fd, request, strlen(request), MSG_NOSIGNAL), (ssize_t)strlen(request));
    rig_settle(rig);
    bool closed = false;
    for (int i = 0; i < 20 && !closed; i++) {
        ssize_t n = recv(fd, answer + used, sizeof answer - 1 - used, 0);
        if (n > 0)
            used += (size_t)n;
        else
            closed = n == 0 || errno != EAGAIN;
        rig_step(rig);
    }
    answer[used] = 0;
    if (ret_closed != NULL) *ret_closed = closed;
    close(fd);
    rig_settle(rig);
    return answer;
}

long rig_metric(struct rig *rig, const char *name)
{
    char line[128];
    const char *text = rig_http(rig, "GET /metrics HTTP/1.1\r\nHost: a\r\n\r\n", NULL);
    snprintf(line, sizeof line, "\nlockstep_%s ", name);
    const char *at = strstr(text, line);
    ck_assert_msg(at != NULL, "%s", name);
    return strtol(at + strlen(line), NULL, 10);
}
