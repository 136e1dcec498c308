/* SPDX-License-Identifier: Apache-2.0 */
/* test_access.c - handshakes, permissions and the audit log of the client port, with a fake node. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "proto/admin.pb-c.h"
#include "server/api/http/http.h"
#include "tests/support/certificates.h"
#include "tests/support/clock.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

static struct rig rig;
static struct certificates certificates;
static struct tls_policy policy;
static struct access_row ann;
static struct access table = {.rows = &ann, .count = 1};
static struct topics *topics;
static unsigned lines_logged;
static struct {
    int fds[64];
    unsigned count;
} crowd;

static void log_count(void *context, enum node_log_level level, const char *module, const char *text)
{
    (void)context, (void)level;
    lines_logged += strcmp(module, "audit") == 0 && strstr(text, "not written") == text;
}

static void set_up(void)
{
    certificates_open(&certificates, "demo");
    policy =
        (struct tls_policy){.context = certificates_context(&certificates, HOLDER_NODE, "n1"), .clients = TLS_REQUIRE};
    ann = (struct access_row){.name = "ann", .permissions = PERMISSIONS_ALL};
    lines_logged = 0;
    crowd.count = 0;
    rig_init(&rig);
    rig.tls = certificates_context(&certificates, HOLDER_CLIENT, "ann");
    rig.options.tls = &policy;
    rig.options.access = &table;
    rig.options.audit_folder = certificates.folder;
    rig.options.log = log_count;
    rig.options.handshake_ns_max = rig.options.silence_ns_max = UINT64_MAX;
    topics = topics_open(1 << 20, NULL);
    rig.node.status.identity.bootstrap.cluster_id = 77;
    rig.node.view = (struct node_watch_view){.topics = topics, .is_current = true};
    rig_open(&rig);
}

static void tear_down(void)
{
    rig_close(&rig);
    topics_close(topics);
    tls_context_close(rig.tls);
    tls_context_close(policy.context);
    certificates_close(&certificates);
}

TEST_FIXTURE(set_up, tear_down);

/* Make a unary call and wait for its end. request  NULL = empty */
static const struct client_call *ask(struct client *client, enum rpc rpc, const ProtobufCMessage *request)
{
    uint8_t bytes[4096] = {0};
    rig_call(client, 0, rpc_path(rpc), bytes, request != NULL ? protobuf_c_message_pack(request, bytes) : 0, false);
    rig_settle(&rig);
    RIG_IDLE_UNTIL(&rig, client->calls[0].ends > 0);
    return &client->calls[0];
}

static const char *path_of(const char *name)
{
    static char path[128];
    snprintf(path, sizeof path, "%s/%s", certificates.folder, name);
    return path;
}

static unsigned lines_with(const char *name, const char *words)
{
    char line[8192];
    unsigned count = 0;
    RIG_IDLE_UNTIL(&rig,
                   buffer_count(&rig.api->audit.calls.writing) + buffer_count(&rig.api->audit.refusals.writing) == 0);
    FILE *file = fopen(path_of(name), "r");
    if (file == NULL) return 0;
    while (fgets(line, sizeof line, file) != NULL) count += strstr(line, words) != NULL;
    fclose(file);
    return count;
}

/* --- TLS handshakes --- */

/* The ways to hold a connection without a certificate. */
enum stall { STALL_SILENT, STALL_BYTE, STALL_HALF_HELLO, STALL_HELLO, STALL_HTTP, STALL_PREFACE, STALLS };

/* The same ClientHello at every call, as an attacker would replay it. */
static struct iovec client_hello(void)
{
    static uint8_t bytes[TLS_ENCRYPTED_BYTES(0)];
    static size_t count;
    struct tls *tls;
    if (count > 0) return (struct iovec){bytes, count};
    ck_assert_int_eq(tls_open(rig.tls, TLS_CLIENT_DIALS, NULL, &tls), 0);
    count = tls_encrypt(tls, NULL, 0, bytes, sizeof bytes, &(size_t){0});
    tls_close(tls);
    return (struct iovec){bytes, count};
}

static int crowd_add(enum stall stall, unsigned host)
{
    static const char *const texts[] = {"", "\x16", NULL, NULL, "GET /", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"};
    const struct iovec hello = client_hello();
    size_t bytes = texts[stall] != NULL ? strlen(texts[stall]) : hello.iov_len / (stall == STALL_HELLO ? 1 : 2);
    rig.host = host;
    int fd = crowd.fds[crowd.count++] = rig_connect(&rig);
    ck_assert_int_eq(send(fd, texts[stall] != NULL ? texts[stall] : hello.iov_base, bytes, 0), (ssize_t)bytes);
    rig.host = 0;
    rig_settle(&rig);
    return fd;
}

static void crowd_leave(void)
{
    while (crowd.count > 0) close(crowd.fds[--crowd.count]);
    RIG_RUN_UNTIL(&rig, rig.api->unidentified.count == 0);
    ck_assert_uint_eq(rig.api->unidentified.slots_used + rig.api->admission.handshakes, 0);
}

static bool was_closed(int fd)
{
    char bytes[4096];
    ssize_t n;
    while ((n = recv(fd, bytes, sizeof bytes, 0)) > 0) continue;
    return n == 0 || errno != EAGAIN;
}

static struct client *served_client_open(unsigned index)
{
    struct client *client = client_open(&rig, index);
    RIG_RUN_UNTIL(&rig, tls_socket_is_ready(&client->socket));
    ck_assert_int_eq(ask(client, RPC_DESCRIBE_MACHINE, NULL)->status, GRPC_OK);
    return client;
}

TEST_LOOP(unidentified_connections_at_a_clients_address_neither_keep_it_out_nor_displace_it, 0, STALLS) /* F2, F11 */
{
    rig.api->options.connections_max = 2;
    rig.api->quotas.limits[QUOTA_CONNECTIONS] = 2;
    rig.api->unidentified.slots = 4;
    const struct client *idle = served_client_open(0);
    for (int i = 0; i < 30; i++) crowd_add((enum stall)_i, 0);
    ck_assert_uint_eq(rig.api->unidentified.count, 1 + API_SPARE(2));
    ck_assert_uint_eq(rig.api->unidentified.slots_used > 0, _i >= STALL_HELLO);
    ck_assert_uint_le(rig.api->unidentified.slots_used, 4);
    served_client_open(1);
    ck_assert(!idle->closed);
    crowd_leave();
}

TEST(a_slot_is_given_for_a_whole_client_hello_and_taken_from_the_stalest_after_its_grace) /* F2 */
{
    const struct iovec hello = client_hello();
    const size_t half = hello.iov_len / 2;
    rig.api->unidentified.slots = 2;
    int slow = crowd_add(STALL_HALF_HELLO, 0), stalest = crowd_add(STALL_HELLO, 0);
    ck_assert_uint_eq(rig.api->admission.handshakes, 1);
    ck_assert_int_gt(send(slow, (char *)hello.iov_base + half, hello.iov_len - half, 0), 0);
    RIG_IDLE_UNTIL(&rig, rig.api->admission.handshakes == 2);
    crowd_add(STALL_HELLO, 0);
    rig_wait(&rig, UNIDENTIFIED_GRACE_MS / 2);
    ck_assert(!was_closed(stalest));
    ck_assert_int_eq(send(stalest, "\x17", 1, 0), 1); /* buys no time */
    RIG_RUN_UNTIL(&rig, was_closed(stalest));
    ck_assert(!was_closed(slow));
    ck_assert_uint_eq(lines_with("refusals.log", "while other callers waited"), 1);
    crowd_leave();
}

TEST(a_client_hello_that_is_completed_later_buys_no_time) /* F2 */
{
    const struct iovec hello = client_hello();
    const uint8_t *bytes = hello.iov_base;
    const size_t rest = hello.iov_len - 6;
    rig.api->unidentified.slots = 2;
    int split = crowd_add(STALL_SILENT, 0);
    ck_assert_int_eq(send(split, (uint8_t[]){0x16, 3, 1, 0, 1, bytes[5]}, 6, 0), 6);
    RIG_IDLE_UNTIL(&rig, rig.api->admission.handshakes == 1);
    rig_settle(&rig);
    int later = crowd_add(STALL_HELLO, 0);
    RIG_IDLE_UNTIL(&rig, recv(later, &(char){0}, 1, 0) == 1);
    ck_assert_int_eq(send(split, (uint8_t[]){0x16, 3, 1, (uint8_t)(rest >> 8), (uint8_t)rest}, 5, 0), 5);
    ck_assert_int_eq(send(split, bytes + 6, rest, 0), (ssize_t)rest);
    RIG_IDLE_UNTIL(&rig, recv(split, &(char){0}, 1, 0) == 1);
    crowd_add(STALL_HELLO, 0);
    RIG_RUN_UNTIL(&rig, was_closed(split) || was_closed(later));
    ck_assert(!was_closed(later));
    crowd_leave();
}

TEST(a_crowd_at_one_address_neither_closes_nor_delays_a_caller_at_another) /* F2, F11 */
{
    rig.api->options.connections_max = 10;
    rig.api->unidentified.slots = 1;
    int slow = crowd_add(STALL_SILENT, 2);
    for (int i = 0; i < 40; i++) crowd_add(STALL_HELLO, 1);
    ck_assert(!was_closed(slow));
    served_client_open(0);
    ck_assert_uint_gt(rig.api->unidentified.count, 10); /* most of the crowd came earlier, and still waits */
    crowd_leave();
}

TEST(a_late_handshake_is_ended) /* F2 */
{
    rig.api->options.handshake_ns_max = 1;
    int fd = crowd_add(STALL_HELLO, 0);
    RIG_RUN_UNTIL(&rig, was_closed(fd));
    ck_assert_uint_eq(lines_with("refusals.log", "did not finish the handshake in time"), 1);
    crowd_leave();
}

TEST(an_unidentified_connection_that_opens_calls_without_end_is_closed_at_its_limit_of_memory) /* F2 */
{
    static uint8_t frames[9 + API_CALLS_MAX * 15] = {0, 0, 0, 4}; /* SETTINGS, then the HEADERS of each call */
    for (unsigned i = 0, stream = 1; i < API_CALLS_MAX; i++, stream += 2)
        memcpy(frames + 9 + 15 * i,
               (uint8_t[]){0, 0, 6, 1, 4, 0, 0, (uint8_t)(stream >> 8), (uint8_t)stream, 0x83, 0x86, 0x84, 1, 1, 'x'},
               15);
    int fd = crowd_add(STALL_PREFACE, 0);
    rig.api->options.iteration_ns_max = UINT64_MAX; /* no call is answered before all are read */
    ck_assert_int_eq(send(fd, frames, sizeof frames, 0), sizeof frames);
    RIG_RUN_UNTIL(&rig, was_closed(fd));
    ck_assert_uint_le(rig.api->pool.peak_bytes, 2 * UNIDENTIFIED_BYTES_MAX);
    crowd_leave();
}

/* --- permissions --- */

TEST_LOOP(each_rpc_needs_exactly_its_permission_before_any_message, 0, __builtin_popcount(PERMISSIONS_ALL)) /* F3 */
{
    static const char *const needs[] = {[RPC_PROPOSE] = "write",
                                        [RPC_PROPOSE_STREAM] = "write",
                                        [RPC_OPEN_SESSION] = "write",
                                        [RPC_KEEP_ALIVE] = "write",
                                        [RPC_CLOSE_SESSION] = "write",
                                        [RPC_QUERY] = "read or write",
                                        [RPC_BATCH] = "read or write",
                                        [RPC_WATCH] = "read or tail",
                                        [RPC_ENTITY_WATCH] = "read",
                                        [RPC_LOCATE] = "monitor or read or write or tail",
                                        [RPC_PING] = "monitor read write operate deploy backup",
                                        [RPC_TRANSFER] = "operate",
                                        [RPC_REWIND_TIME] = "operate",
                                        [RPC_CHANGE_MEMBER] = "operate",
                                        [RPC_CHANGE_MACHINE] = "operate or deploy",
                                        [RPC_SUPPORT] = "operate",
                                        [RPC_INIT_CLUSTER] = "operate",
                                        [RPC_BACKUP] = "backup",
                                        [RPC_DESCRIBE_MACHINE] = "monitor",
                                        [RPC_OVERVIEW] = "monitor",
                                        [RPC_HEALTH_CHECK] = "monitor read write operate deploy backup",
                                        [RPC_HEALTH_WATCH] = "monitor read write operate deploy backup",
                                        [RPC_REFLECTION] = "monitor read write",
                                        [RPC_REFLECTION_ALPHA] = "monitor read write"};
    const char *granted = access_permission_name(ann.permissions = 1u << _i);
    struct client *client = client_open(&rig, 0);
    for (enum rpc rpc = 0; rpc < sizeof needs / sizeof *needs; rpc++) {
        ck_assert_msg(needs[rpc] != NULL, "add %s to this test", rpc_path(rpc));
        char sentence[64];
        struct client_call *call = &client->calls[rpc];
        uint32_t open = rig.api->call_count;
        ck_assert_int_eq(grpc_client_start(client->grpc, rpc_path(rpc), 0, NULL, 0, call, &call->call), 0);
        RIG_RUN_UNTIL(&rig, call->ends > 0 || rig.api->call_count > open);
        ck_assert_msg((call->ends == 0) == (strstr(needs[rpc], granted) != NULL), "%s with %s", rpc_path(rpc), granted);
        if (call->ends == 0) continue;
        snprintf(sentence, sizeof sentence, "client ann lacks the permission \"%.*s\"", (int)strcspn(needs[rpc], " "),
                 needs[rpc]);
        ck_assert_int_eq(call->status, GRPC_PERMISSION_DENIED);
        ck_assert_ptr_nonnull(strstr(call->message, sentence));
        ck_assert(rpc != RPC_WATCH || strstr(call->message, "\"read\" or \"tail\"") != NULL);
        ck_assert_str_eq(call->outcome, "not-appended");
    }
}

#define PLAIN_Y  "\x0a\x03\x0a\x01y"
#define LIMITS_7 "\x0a\x02\x08\x07\x20\x32" /* SetLimits with the quota 7 */

TEST_LOOP(an_operators_method_needs_operate_on_every_way_in, 0, 5) /* F3, F7, MS8 */
{
    static const struct {
        const char *path, *request;
        unsigned allowed, all; /* commands or queries that reach the node, without and with the permission */
        const char *line;      /* a part of the audit log's line */
    } ways[] = {
#define SET_LIMITS "\"command\":\"/lockstep.v1.State/SetLimits {\\\"quota\\\":7,"
#define LIST_KEYS  "\"query\":\"/lockstep.v1.State/ListKeys {\\\"prefix\\\":\\\"x\\\","
        {"/lockstep.v1.Lockstep/Propose", LIMITS_7, 0, 1, SET_LIMITS},
        {"/lockstep.v1.Lockstep/Query", "\x0a\x03\x0a\x01x\x10\x33", 0, 1, LIST_KEYS},
        {"/lockstep.v1.Lockstep/ProposeStream", PLAIN_Y "\x0a\x06" LIMITS_7 PLAIN_Y, 1, 3, SET_LIMITS},
        {"/lockstep.v1.State/SetLimits", "\x08\x07", 0, 1, SET_LIMITS},
        {"/lockstep.v1.State/ListKeys", "\x0a\x01x", 0, 1, LIST_KEYS},
    };
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSIONS_ALL & ~PERMISSION_OPERATE;
    rig_call(client, 0, ways[_i].path, ways[_i].request, strlen(ways[_i].request), false);
    RIG_RUN_UNTIL(&rig, client->calls[0].ends + rig.node.asked_count > 0);
    ck_assert_uint_eq(rig.node.asked_count, ways[_i].allowed);
    fake_answer(&rig.node, ways[_i].allowed, 0);
    RIG_RUN_UNTIL(&rig, client->calls[0].ends > 0);
    ck_assert_int_eq(client->calls[0].status, GRPC_PERMISSION_DENIED);
    ck_assert_ptr_nonnull(strstr(client->calls[0].message, "\"operate\""));
    ck_assert_str_eq(client->calls[0].outcome, "not-appended");
    ck_assert_uint_eq(lines_with("refusals.log", "operate"), 1);

    ann.permissions = PERMISSIONS_ALL;
    rig_call(client, 1, ways[_i].path, ways[_i].request, strlen(ways[_i].request), false);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count - rig.node.answered_count == ways[_i].all);
    fake_answer(&rig.node, ways[_i].all, 0);
    RIG_RUN_UNTIL(&rig, client->calls[1].ends > 0);
    ck_assert_int_eq(client->calls[1].status, GRPC_OK);
    ck_assert_uint_eq(lines_with("audit.log", ways[_i].line), 1);
}

TEST(a_quarantined_command_does_not_hide_the_next_command_of_its_stream) /* F7 */
{
    static const char batch[] = "\x0a\x15\x0a\x01y\x11sessionA\x19\x07\0\0\0\0\0\0\0\x0a\x06" LIMITS_7;
    rig.node.quarantined_seq = 7;
    rig_call(client_open(&rig, 0), 0, rpc_path(RPC_PROPOSE_STREAM), batch, sizeof batch - 1, false);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    ck_assert_uint_eq(lines_with("audit.log", SET_LIMITS), 1);
    fake_answer(&rig.node, 1, 0);
}

TEST(neither_padding_nor_length_hides_an_operators_command) /* F7 */
{
    static char text[AUDIT_REQUEST_BYTES_MAX + 1];
    const char *path = pb_method_of(KIND_ASK_AS_OPERATOR)->path;
    struct pb_ask_request request = {.fields = {text, 4007}};
    struct client *client = client_open(&rig, 0);
    memcpy((char *)memset(text, ' ', sizeof text) + 4000, ".drop\xc3\xa9", 7);
    rig_request(client, 0, path, ENCODED(request), 0, NULL);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    ck_assert_uint_eq(lines_with("audit.log", " .drop\xc3\xa9\\\","), 1);
    fake_answer(&rig.node, 1, 0);
    request.fields.size = sizeof text;
    rig_request(client, 1, path, ENCODED(request), 0, NULL);
    RIG_RUN_UNTIL(&rig, client->calls[1].ends > 0);
    ck_assert_ptr_nonnull(strstr(client->calls[1].message, "too long for the audit log"));
}

TEST(traffic_between_shards_needs_the_permission_shard) /* F3 */
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSIONS_ALL & ~PERMISSION_SHARD;
    rig_request(client, 0, pb_method_of(KIND_DELIVER)->path, slice_of(""), 0, NULL);
    rig_request(client, 1, rpc_path(RPC_QUERY), rig_wrap(RPC_QUERY, KIND_READ_CHUNK, slice_of("")), 0, NULL);
    RIG_RUN_UNTIL(&rig, client->calls[0].ends + client->calls[1].ends + rig.node.asked_count == 2);
    for (unsigned i = 0; i < 2; i++)
        ck_assert_ptr_nonnull(strstr(client->calls[i].message, "lacks the permission \"shard\""));
}

TEST(every_request_reaches_the_node_with_the_name_of_its_client) /* F14, E8 */
{
    static const enum rpc rpcs[] = {RPC_QUERY, RPC_OPEN_SESSION, RPC_KEEP_ALIVE, RPC_CLOSE_SESSION};
    uint8_t request[32];
    Lockstep__V1__KeepAliveRequest session = LOCKSTEP__V1__KEEP_ALIVE_REQUEST__INIT;
    session.session = 1;
    struct client *client = client_open(&rig, 0);
    for (unsigned i = 0; i < sizeof rpcs / sizeof *rpcs; i++) {
        size_t bytes = rpcs[i] != RPC_QUERY ? protobuf_c_message_pack(&session.base, request) : 0;
        rig_call(client, i, rpc_path(rpcs[i]), request, bytes, false);
        RIG_RUN_UNTIL(&rig, rig.node.asked_count == i + 1);
        const struct fake_asked *asked = &rig.node.asked[i];
        ck_assert_pstr_eq(asked->is_query ? asked->query.client : asked->command.client, "ann");
    }
    fake_answer(&rig.node, rig.node.asked_count, 0);
}

static void limit_ann(void)
{
    ann = (struct access_row){.name = "ann",
                              .limited_permissions = PERMISSION_READ | PERMISSION_WRITE,
                              .limited_count = 4,
                              .limited = {"read:order", "read:stock", "work:pay", "write:order"}};
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
}

/* Make a call, and let the node give an empty answer. */
static const struct client_call *call_and_answer(struct client *client, unsigned number, const char *path,
                                                 struct slice request)
{
    const struct client_call *call = rig_request(client, number, path, request, 0, METADATA("lockstep-wait", "no"));
    const uint32_t open = fake_open_count(&rig.node);
    RIG_RUN_UNTIL(&rig, call->ends + call->messages > 0 || fake_open_count(&rig.node) > open);
    if (fake_open_count(&rig.node) > open) fake_reply(&rig.node, (struct reply){0});
    RIG_RUN_UNTIL(&rig, call->ends > 0 || (call->messages > 0 && strstr(path, "/Watch") != NULL));
    return call;
}

/* A request with this text in its first field. more  further fields */
static struct slice request_with_text(struct slice text, const char *more)
{
    static char request[128];
    char *end = mempcpy(request + sprintf(request, "\n%c", (int)text.size), text.data, text.size);
    return slice_between(request, stpcpy(end, more));
}

static const struct client_call *call_with_text(struct client *client, unsigned number, enum rpc rpc, const char *text,
                                                const char *more)
{
    return call_and_answer(client, number, rpc_path(rpc), request_with_text(slice_of(text), more));
}

/* The same for Propose or Query with a request of this kind. */
static const struct client_call *call_with_kind(struct client *client, unsigned number, enum rpc rpc, enum pb_kind kind,
                                                const char *text)
{
    return call_and_answer(client, number, rpc_path(rpc), rig_wrap(rpc, kind, request_with_text(slice_of(text), "")));
}

/* clang-format off */
#define TEXT(text) {text, sizeof text - 1}
/* clang-format on */
#define JOB_ID                                                                                                         \
    "\x12\x05"                                                                                                         \
    "1-2-3"
static const struct limited_request {
    enum pb_kind kind;
    struct slice text;
    const char *more;
    const char *lacks; /* NULL = allowed */
} limited_requests[] = {
    {KIND_ASK, TEXT("order/1"), "", NULL},
    {KIND_ASK, TEXT("order/stock/1"), "", NULL},
    {KIND_ASK, TEXT("stock/1"), "", "write:stock"},
    {KIND_ASK, TEXT("stock/order/1"), "", "write:stock"},
    {KIND_ASK, TEXT("orders/1"), "", "write:orders"},
    {KIND_ASK, TEXT("orde/1"), "", "write:orde"},
    {KIND_ASK, TEXT("pay/1"), "", "write:pay"},
    {KIND_ASK, TEXT("order_of_more_than_thirty_one_bytes/1"), "", "write"},
    {KIND_ASK, TEXT(" order/1"), "", "write"},
    {KIND_ASK, TEXT("%6Frder/1"), "", "write"},
    {KIND_ASK, TEXT("order\0s/1"), "", "write"},
    {KIND_ASK, TEXT(""), "", "write"},
    {KIND_ASK, TEXT("order/1"), "\n\x07stock/1", "write"},
    {KIND_ASK, TEXT("stock/1"), "\n\x07order/1", "write"},
    {KIND_ASK, TEXT("order/1"), "\x12", "write"},
    {KIND_ASK_AS_OPERATOR, TEXT("order/1"), "", "write"},
    {KIND_TAKE, TEXT("pay"), "", NULL},
    {KIND_TAKE, TEXT("order"), "", "work:order"},
    {KIND_FINISH, TEXT("pay"), JOB_ID, NULL},
    {KIND_FINISH, TEXT("pay/x"), JOB_ID, "write"},
    {KIND_FINISH, TEXT("p%61y"), JOB_ID, "write"},
    {KIND_FINISH, TEXT("mail"), "\x12\x05pay/1", "work:mail"},
    {KIND_RENEW, TEXT("mail"), JOB_ID, "work:mail"},
    {KIND_FAIL, TEXT(""), JOB_ID, "write"},
    {KIND_DISCARD, TEXT("pay"), "", "write"},
    {KIND_SHOW, TEXT("stock/1"), "", NULL},
    {KIND_SHOW, TEXT("user/1"), "", "read:user"},
    {KIND_READ, TEXT("user/1"), "", "read:user"},
    {KIND_LIST, TEXT("order"), "", NULL},
    {KIND_LIST, TEXT(""), "\x12\x05order", "read"},
    {KIND_LIST, TEXT("/order"), "", "read"},
    {KIND_LIST_TYPES, TEXT("order"), "", NULL},
    {KIND_LIST_TYPES, TEXT(""), "", "read"},
    {KIND_GET_QUEUE, TEXT("pay"), "", NULL},
    {KIND_LIST_JOBS, TEXT("order"), "", "work:order"},
    {KIND_LIST_QUEUES, TEXT("pay"), "", "read"},
    {KIND_GET_MAP, TEXT(""), "", NULL},
};

#define WATCH_COMMANDS "\x18\x01"
#define WATCH_EXACT    "\x20\x01"
static const struct limited_call {
    enum rpc rpc;
    const char *text, *more;
    const char *lacks; /* NULL = allowed */
} limited_calls[] = {
    {RPC_PROPOSE, "order/1 place", "", "write"},
    {RPC_QUERY, "order/1", "", "read"},
    {RPC_WATCH, "order/", "", NULL},
    {RPC_WATCH, "order", "", "read"},
    {RPC_WATCH, "", "", "read"},
    {RPC_WATCH, "user/1", WATCH_EXACT, "read:user"},
    {RPC_WATCH, ".dead-letter", WATCH_EXACT, "read"},
    {RPC_WATCH, ".queue/pay", WATCH_EXACT, NULL},
    {RPC_WATCH, ".queue/pay", "", "read"},
    {RPC_WATCH, "order/", WATCH_COMMANDS, "tail"},
    {RPC_ENTITY_WATCH, "order", "", NULL},
    {RPC_ENTITY_WATCH, "order/1", "", NULL},
    {RPC_ENTITY_WATCH, "orders", "", "read:orders"},
    {RPC_ENTITY_WATCH, "user/order/1", "", "read:user"},
    {RPC_ENTITY_WATCH, "", "", "read"},
};

static void expect_lack(const struct client_call *call, const char *permission)
{
    char words[128];
    snprintf(words, sizeof words, "client ann lacks the permission \"%s\"", permission);
    ck_assert_msg(call->ends > 0 && call->status == GRPC_PERMISSION_DENIED, "no refusal: %s", words);
    ck_assert_msg(strstr(call->message, words) != NULL, "%s", call->message);
}

static void expect_lack_or_response(const struct client_call *call, const char *lacks)
{
    if (lacks != NULL)
        expect_lack(call, lacks);
    else
        ck_assert_msg(call->messages > 0, "%s", call->message);
}

TEST(a_limited_permission_allows_only_its_type_or_queue) /* F10 */
{
    struct client *client = client_open(&rig, 0);
    limit_ann();
    ann.permissions = PERMISSION_OPERATE;
    for (size_t i = 0; i < sizeof limited_requests / sizeof *limited_requests; i++) {
        const struct limited_request *limited = &limited_requests[i];
        const struct pb_method *method = pb_method_of(limited->kind);
        const struct slice request = request_with_text(limited->text, limited->more);
        expect_lack_or_response(call_and_answer(client, 0, method->path, request), limited->lacks);
        for (enum rpc rpc = RPC_PROPOSE; rpc <= RPC_QUERY; rpc++)
            if (method->is_query == (rpc == RPC_QUERY))
                expect_lack_or_response(
                    call_and_answer(client, 0, rpc_path(rpc), rig_wrap(rpc, limited->kind, request)), limited->lacks);
    }
    for (unsigned i = 0; i < sizeof limited_calls / sizeof *limited_calls; i++) {
        const struct limited_call *limited = &limited_calls[i];
        expect_lack_or_response(call_with_text(client, i, limited->rpc, limited->text, limited->more), limited->lacks);
    }
}

TEST(a_limited_permission_needs_a_machine_of_entities) /* F10 */
{
    limit_ann();
    struct client *client = client_open(&rig, 0);
    rig.node.status.runner.has_entities = false;
    const struct client_call *call = call_with_kind(client, 0, RPC_PROPOSE, KIND_ASK, "order/1");
    expect_lack(call, "write");
    ck_assert_ptr_nonnull(strstr(call->message, "no entity types"));
    rig.node.status.runner.has_runtime = true; /* a managed machine has queues, but no types */
    ck_assert_ptr_nonnull(strstr(call_with_kind(client, 2, RPC_PROPOSE, KIND_ASK, "order/1")->message, "one queue"));
    rig.node.status.runner.started = false;
    ck_assert_int_eq(call_with_kind(client, 1, RPC_QUERY, KIND_SHOW, "order/1")->status, GRPC_UNAVAILABLE);
}

TEST(write_allows_the_query_of_a_deferred_reply_and_no_other)
{
    struct client *client = client_open(&rig, 0);
    limit_ann();
    strcpy(ann.limited[0], "read:other"); /* in place of read:order */
    ck_assert_uint_eq(call_with_kind(client, 3, RPC_QUERY, KIND_AWAIT_REPLY, "order/1")->messages, 1);
    expect_lack(call_with_kind(client, 4, RPC_QUERY, KIND_AWAIT_REPLY, "user/1"), "read:user");
    ann.permissions = PERMISSION_WRITE;
    ck_assert_uint_eq(call_with_kind(client, 0, RPC_QUERY, KIND_AWAIT_REPLY, "user/1")->messages, 1);
    expect_lack(call_with_kind(client, 1, RPC_QUERY, KIND_SHOW, "user/1"), "read:user");
    rig.node.status.runner.has_entities = false;
    expect_lack(call_with_kind(client, 2, RPC_QUERY, KIND_PLAIN, "user/1"), "read");
}

TEST(a_narrowed_permission_reaches_a_call_that_waits_for_its_reply) /* F5, SV17 */
{
    const struct pb_error pending = {.message = slice_of("not yet"), .pending = {slice_of("user/1"), 7}};
    struct client *client = client_open(&rig, 0);
    rig.node.status.runner.started = rig.node.status.runner.has_entities = true;
    rig_request(client, 0, pb_method_of(KIND_ASK)->path, request_with_text(slice_of("user/1"), ""), 0, NULL);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    fake_reply(&rig.node, rig_reply(LOCKSTEP_PENDING, ENCODED(pending)));
    limit_ann();
    table.generation++;
    RIG_RUN_UNTIL(&rig, client->calls[0].ends > 0);
    expect_lack(&client->calls[0], "read:user");
    ck_assert_str_eq(client->calls[0].outcome, "");
}

TEST(read_alone_lists_no_raw_state_jobs_or_dead_letters) /* F13 */
{
    static const enum pb_kind kinds[] = {KIND_LIST_KEYS, KIND_LIST_TABLES,  KIND_LIST_ROWS,
                                         KIND_LIST_JOBS, KIND_LIST_WAITING, KIND_LIST_DEAD_LETTERS};
    struct client *client = client_open(&rig, 0);

    for (size_t i = 0; i < sizeof kinds / sizeof *kinds; i++) {
        const char *path = pb_method_of(kinds[i])->path;
        const struct slice empty = slice_of("");
        ann = (struct access_row){.name = "ann", .permissions = PERMISSION_READ | PERMISSION_MONITOR};
        expect_lack(call_and_answer(client, 0, path, empty), "operate");
        expect_lack(call_and_answer(client, 0, rpc_path(RPC_QUERY), rig_wrap(RPC_QUERY, kinds[i], empty)), "operate");

        ann.permissions = PERMISSION_READ | PERMISSION_OPERATE;
        expect_lack_or_response(call_and_answer(client, 0, path, empty), NULL);

        limit_ann();
        ann.permissions = PERMISSION_OPERATE;
        expect_lack(call_and_answer(client, 0, path, empty), "read");
    }
}

TEST(an_import_needs_operate_and_write_and_is_audited_without_its_pages) /* F3, F7 */
{
    static char pages[AUDIT_REQUEST_BYTES_MAX + 1];
    const struct pb_import_sql_request request = {.offset = 77, .pages = {pages, sizeof pages}};
    const char *path = pb_method_of(KIND_IMPORT_SQL)->path;
    struct client *client = client_open(&rig, 0);

    ann.permissions = PERMISSION_WRITE;
    expect_lack(call_and_answer(client, 0, path, slice_of("")), "operate");

    ann.permissions = PERMISSION_WRITE | PERMISSION_OPERATE;
    expect_lack_or_response(call_and_answer(client, 0, path, ENCODED(request)), NULL);
    ck_assert_uint_eq(lines_with("audit.log", "\\\"offset\\\":77,"), 1);

    limit_ann();
    ann.permissions = PERMISSION_OPERATE;
    expect_lack(call_and_answer(client, 0, path, slice_of("")), "write");
}

TEST(a_reader_lists_only_the_jobs_that_it_may_take) /* F13 */
{
    struct client *client = client_open(&rig, 0);
    limit_ann();
    ann.permissions = PERMISSION_READ;

    expect_lack_or_response(call_with_kind(client, 0, RPC_QUERY, KIND_LIST_JOBS, "pay"), NULL);
    expect_lack(call_with_kind(client, 0, RPC_QUERY, KIND_LIST_JOBS, "order"), "work:order");
}

TEST_LOOP(only_an_operator_receives_dead_letters_as_events, 0, 2) /* F13 */
{
    const bool is_operator = _i == 1;
    struct client *client = client_open(&rig, 0);
    ann.permissions = is_operator ? PERMISSION_READ | PERMISSION_OPERATE : PERMISSION_READ;
    rig_add_event(&rig, EVENT_DEAD_LETTER, slice_of("secret"));

    const struct slice from_start = ENCODED((struct pb_watch_request){.start.position = 1});
    const struct client_call *all = call_and_answer(client, 0, rpc_path(RPC_WATCH), from_start);
    ck_assert_uint_gt(all->messages, 0);
    ck_assert_int_eq(memmem(all->last, all->last_bytes, "secret", strlen("secret")) != NULL, is_operator);

    expect_lack_or_response(call_with_text(client, 1, RPC_WATCH, EVENT_DEAD_LETTER, ""),
                            is_operator ? NULL : "operate");
}

TEST_LOOP(only_a_client_with_tail_receives_the_changes_of_a_table, 0, 2) /* F13 */
{
    const bool has_tail = _i == 1;
    struct client *client = client_open(&rig, 0);
    ann.permissions = has_tail ? PERMISSION_READ | PERMISSION_TAIL : PERMISSIONS_ALL & ~PERMISSION_TAIL;
    rig_add_event(&rig, EVENT_ROW "user", slice_of("secret"));

    const struct slice from_start = ENCODED((struct pb_watch_request){.start.position = 1});
    const struct client_call *all = call_and_answer(client, 0, rpc_path(RPC_WATCH), from_start);
    ck_assert_uint_gt(all->messages, 0);
    ck_assert_int_eq(memmem(all->last, all->last_bytes, "secret", strlen("secret")) != NULL, has_tail);

    expect_lack_or_response(call_with_text(client, 1, RPC_WATCH, EVENT_ROW, ""), has_tail ? NULL : "tail");
    expect_lack_or_response(call_with_text(client, 2, RPC_WATCH, EVENT_ROW "user", WATCH_EXACT),
                            has_tail ? NULL : "tail");
    expect_lack_or_response(call_with_text(client, 3, RPC_WATCH, ".row", ""), has_tail ? NULL : "tail");
    expect_lack_or_response(call_with_text(client, 4, RPC_WATCH, ".", ""), NULL);
}

static const struct {
    const char *prefix, *word;
    enum permission permission;
} revocations[] = {
    {EVENT_ROW, "tail", PERMISSION_TAIL}, {".row", "tail", PERMISSION_TAIL},
    {"", "tail", PERMISSION_TAIL},        {EVENT_DEAD_LETTER, "operate", PERMISSION_OPERATE},
    {"", "operate", PERMISSION_OPERATE},
};

TEST_LOOP(a_watch_ends_instead_of_skipping_events_when_their_permission_is_revoked, 0, 5) /* F5 */
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSION_READ | revocations[_i].permission;
    const struct client_call *affected = call_with_text(client, 0, RPC_WATCH, revocations[_i].prefix, "");
    const struct client_call *other = call_with_text(client, 1, RPC_WATCH, "order/", "");
    ck_assert_uint_eq(affected->ends, 0);

    ann.permissions = PERMISSION_READ;
    table.generation++;
    const struct client_call *later = call_with_text(client, 2, RPC_WATCH, "", "");
    rig_wait(&rig, 1500);
    expect_lack(affected, revocations[_i].word);
    ck_assert_uint_eq(other->ends, 0);
    ck_assert_uint_eq(later->ends, 0);
}

TEST(an_operators_listing_of_jobs_is_recorded_and_a_workers_is_not) /* F7 */
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSION_READ | PERMISSION_WRITE;
    expect_lack_or_response(call_with_kind(client, 0, RPC_QUERY, KIND_LIST_JOBS, "pay"), NULL);
    ck_assert_uint_eq(lines_with("audit.log", "ListJobs"), 0);

    ann.permissions = PERMISSION_READ | PERMISSION_OPERATE;
    expect_lack_or_response(call_with_kind(client, 0, RPC_QUERY, KIND_LIST_JOBS, "pay"), NULL);
    ck_assert_uint_eq(lines_with("audit.log", "ListJobs {\\\"queue\\\":\\\"pay\\\""), 1);
}

TEST(a_watch_that_includes_dead_letters_is_recorded_once) /* F7 */
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSION_READ;
    const struct client_call *promoted = call_with_text(client, 0, RPC_WATCH, "", "");
    ann.permissions = PERMISSION_READ | PERMISSION_OPERATE;
    call_with_text(client, 1, RPC_WATCH, "order/", "");
    ck_assert_uint_eq(lines_with("audit.log", "watch " EVENT_DEAD_LETTER), 0);

    call_with_text(client, 2, RPC_WATCH, EVENT_DEAD_LETTER, "");
    call_with_text(client, 3, RPC_WATCH, ".", "");
    ck_assert_uint_eq(lines_with("audit.log", "watch " EVENT_DEAD_LETTER), 2);

    table.generation++;
    rig_wait(&rig, 1500);
    ck_assert_uint_eq(lines_with("audit.log", "watch " EVENT_DEAD_LETTER), 3);
    ck_assert_uint_eq(promoted->ends, 0);
}

TEST(a_denied_operators_request_is_recorded_only_as_a_denial) /* F7 */
{
    struct client *client = client_open(&rig, 0);
    limit_ann();
    ann.permissions = PERMISSION_OPERATE;

    expect_lack(call_and_answer(client, 0, pb_method_of(KIND_SET_LIMITS)->path, slice_of("")), "write");
    expect_lack(call_and_answer(client, 0, pb_method_of(KIND_LIST_KEYS)->path, slice_of("")), "read");
    expect_lack(call_with_kind(client, 0, RPC_QUERY, KIND_LIST_JOBS, "other"), "work:other");
    expect_lack(call_with_text(client, 1, RPC_WATCH, EVENT_DEAD_LETTER, ""), "read");
    ck_assert_uint_eq(lines_with("refusals.log", "PERMISSION_DENIED"), 4);
    ck_assert_uint_eq(lines_with("audit.log", "ann"), 0);
}

TEST(watching_commands_and_watching_events_are_two_permissions) /* F3 */
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSIONS_ALL & ~PERMISSION_TAIL;
    expect_lack(call_with_text(client, 0, RPC_WATCH, "", WATCH_COMMANDS), "tail");
    ann.permissions = PERMISSION_TAIL;
    expect_lack(call_with_text(client, 1, RPC_WATCH, "", ""), "read");
    ck_assert_uint_eq(call_with_text(client, 2, RPC_WATCH, "", WATCH_COMMANDS)->ends, 0);
}

TEST(a_narrowed_permission_reaches_open_watches_and_streams) /* F5, F10 */
{
    static const uint8_t command[] = "\n\x0c\n\x08\n\x06user/1\x20\x10"; /* Ask */
    struct client *client = client_open(&rig, 0);
    const struct client_call *entities = call_with_text(client, 4, RPC_ENTITY_WATCH, "user", "");
    const struct client_call *kept = call_with_text(client, 0, RPC_WATCH, "order/", "");
    const struct client_call *events = call_with_text(client, 1, RPC_WATCH, "user/", "");
    const struct client_call *commands = call_with_text(client, 2, RPC_WATCH, "order/", WATCH_COMMANDS);
    rig_call(client, 3, rpc_path(RPC_PROPOSE_STREAM), command, sizeof command - 1, true);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    fake_answer(&rig.node, 1, 0);
    limit_ann();
    table.generation++;
    RIG_RUN_UNTIL(&rig, events->ends + commands->ends + entities->ends == 3);
    expect_lack(entities, "read:user");
    expect_lack(events, "read:user");
    expect_lack(commands, "tail");
    ck_assert_uint_eq(kept->ends + client->calls[3].ends, 0);
    ck_assert_int_eq(grpc_client_message(client->calls[3].call, command, sizeof command - 1), 0);
    RIG_RUN_UNTIL(&rig, client->calls[3].ends > 0 || rig.node.asked_count > 1);
    expect_lack(&client->calls[3], "write:user");
}

#define COUNTER "/test.v1.Counter/"

/* Give the node the test machine's service. The caller frees the table. */
static struct service_table *serve_counter(void)
{
    struct service_table *service;
    char why[256];
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig.node.status.runner.started = true;
    return service;
}

static void limit_ann_to(const char *write, const char *read)
{
    ann = (struct access_row){
        .name = "ann", .limited_permissions = PERMISSION_READ | PERMISSION_WRITE, .limited_count = 2};
    snprintf(ann.limited[0], sizeof *ann.limited, "read:%s", read);
    snprintf(ann.limited[1], sizeof *ann.limited, "write:%s", write);
    table.generation++;
}

static const struct {
    const char *write, *read, *path;
    const char *lacks; /* NULL = allowed */
} method_requests[] = {
    {COUNTER "Add", COUNTER "Get", COUNTER "Add", NULL},
    {COUNTER "Add", COUNTER "Get", COUNTER "Get", NULL},
    {COUNTER "Add", COUNTER "Get", COUNTER "AddEach", "write:" COUNTER "AddEach"},
    {COUNTER "Get", COUNTER "*", COUNTER "Add", "write:" COUNTER "Add"},
    {COUNTER "Add", COUNTER "*", COUNTER "Follow", NULL},
    {COUNTER "*", "/test.v1.Count/*", COUNTER "Node", "read:" COUNTER "Node"},
    {"order", "order", COUNTER "Add", "write:" COUNTER "Add"},
    {COUNTER "*", COUNTER "*", "/lockstep.v1.Lockstep/Propose", "write"},
    {COUNTER "*", COUNTER "*", "/lockstep.v1.Lockstep/Watch", "read"},
    {COUNTER "*", "/lockstep.v1.Lockstep/*", "/lockstep.v1.Lockstep/Query", "read"},
};

TEST_LOOP(a_permission_for_methods_allows_only_those, 0, 2 * sizeof method_requests / sizeof *method_requests) /* F10 */
{
    limit_ann_to(method_requests[_i / 2].write, method_requests[_i / 2].read);
    const char *path = method_requests[_i / 2].path, *lacks = method_requests[_i / 2].lacks;
    struct client *client = client_open(&rig, 0);
    const struct client_call *call = &client->calls[0];
    struct service_table *service = serve_counter();
    bool is_early = _i % 2 == 1 && strstr(path, COUNTER) != NULL; /* the call comes before the machine has started */
    rig.node.service = is_early ? NULL : service;
    rig.node.status.runner.started = !is_early;
    rig_call(client, 0, path, "", 0, false);
    RIG_IDLE_UNTIL(&rig, call->ends + rig.api->call_count > 0);
    rig.node.service = service;
    rig.node.status.runner.started = true;
    RIG_RUN_UNTIL(&rig, call->ends + rig.node.asked_count > 0);
    ck_assert_uint_eq(rig.node.asked_count, lacks == NULL);
    if (lacks != NULL) expect_lack(call, lacks);
    ck_assert_uint_eq(lines_with("refusals.log", path), lacks != NULL);
    fake_answer(&rig.node, rig.node.asked_count, LOCKSTEP_EMACHINE);
    rig.node.service = NULL;
    free(service);
}

TEST(each_call_of_a_batch_needs_its_own_permission_until_it_ends) /* F5, F10 */
{
    struct service_table *service = serve_counter();
    limit_ann_to(COUNTER "Add", COUNTER "Get");
    const struct pb_batch_call calls[] = {{.method = slice_of(rpc_path(RPC_PROPOSE))},
                                          {.method = slice_of(COUNTER "Add")},
                                          {.method = slice_of(COUNTER "Get")}};
    const struct client_call *batch = rig_request(client_open(&rig, 0), 0, rpc_path(RPC_BATCH),
                                                  ENCODED((struct pb_batch_request){PB_ITEMS(calls, 3)}), 0, NULL);
    RIG_RUN_UNTIL(&rig, batch->messages == 1);
    ck_assert_uint_eq(rig.node.asked_count, 2);
    ck_assert_uint_eq(lines_with("refusals.log", rpc_path(RPC_PROPOSE)), 1);

    limit_ann_to(COUNTER "Add", COUNTER "Node");
    RIG_RUN_UNTIL(&rig, batch->messages == 2);
    ck_assert_uint_eq(lines_with("refusals.log", COUNTER "Get"), 1);
    ck_assert(rig.node.asked[1].cancelled && batch->ends == 0);

    fake_answer(&rig.node, 1, 0);
    rig.node.service = NULL;
    free(service);
}

TEST(a_stream_ends_when_its_method_is_taken_away) /* F5, F10 */
{
    struct service_table *service = serve_counter();
    struct client *client = client_open(&rig, 0);
    rig_call(client, 0, COUNTER "Follow", "", 0, false);
    rig_call(client, 1, COUNTER "Talk", "", 0, true);
    rig_call(client, 2, COUNTER "AddEach", "", 0, true);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 3);
    limit_ann_to(COUNTER "Add", COUNTER "Follow");
    RIG_RUN_UNTIL(&rig, client->calls[1].ends + client->calls[2].ends == 2);
    expect_lack(&client->calls[1], "read:" COUNTER "Talk");
    expect_lack(&client->calls[2], "write:" COUNTER "AddEach");
    ck_assert_str_eq(client->calls[2].outcome, "");
    ck_assert_uint_eq(client->calls[0].ends, 0);
    limit_ann_to(COUNTER "Add", COUNTER "Get");
    RIG_RUN_UNTIL(&rig, client->calls[0].ends == 1);
    fake_answer(&rig.node, rig.node.asked_count - rig.node.answered_count, LOCKSTEP_EMACHINE);
    rig.node.service = NULL;
    free(service);
}

TEST(an_open_stream_needs_operate_once_an_upgrade_asks_for_that) /* F7 */
{
    struct service_table *service = serve_counter();
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSION_WRITE;
    rig.node.auto_answer = true;
    rig_call(client, 0, COUNTER "AddEach", "", 0, true);
    RIG_RUN_UNTIL(&rig, client->calls[0].messages == 1);
    service->methods[1].needs_operate = true;
    ck_assert_int_eq(grpc_client_message(client->calls[0].call, (const uint8_t *)"xy", 2), 0);
    RIG_RUN_UNTIL(&rig, client->calls[0].ends + client->calls[0].messages == 2);
    expect_lack(&client->calls[0], "operate");
    rig.node.service = NULL;
    free(service);
}

TEST(plain_text_has_permissions_only_while_it_is_accepted) /* F4 */
{
    struct client *named = client_open(&rig, 0);
    tls_context_close(rig.tls);
    rig.tls = NULL;
    struct client *plain = client_open(&rig, 1);
    ck_assert_int_eq(ask(plain, RPC_DESCRIBE_MACHINE, NULL)->status, GRPC_UNAUTHENTICATED);
    policy.clients = TLS_ACCEPT;
    ann.permissions = 0;
    ck_assert_int_eq(ask(plain, RPC_LOCATE, NULL)->status, GRPC_OK);
    char warnings[NODE_WARNINGS_MAX * NODE_WARNING_BYTES] = "";
    for (uint32_t i = 0; i < rig.api->status.warning_count; i++) strcat(warnings, rig.api->status.warnings[i]);
    ck_assert_ptr_nonnull(strstr(warnings, "have all permissions"));
    ck_assert_int_eq(ask(named, RPC_DESCRIBE_MACHINE, NULL)->status, GRPC_PERMISSION_DENIED);
    ck_assert_int_eq(rig_metric(&rig, "client_plain_connections"), 1);
    rig.api->options.silence_ns_max = 1;
    RIG_RUN_UNTIL(&rig, named->closed); /* a client without permissions may not stay */
    ck_assert(!plain->closed);
}

TEST(a_lost_permission_ends_only_the_open_calls_that_need_it) /* F5 */
{
    static const uint8_t one_command[] = {0x0a, 3, 0x0a, 1, 'x'};
    struct client *client = client_open(&rig, 0);
    rig_call(client, 0, rpc_path(RPC_HEALTH_WATCH), "", 0, false);
    rig_call(client, 1, rpc_path(RPC_WATCH), "", 0, false);
    rig_call(client, 2, rpc_path(RPC_PROPOSE_STREAM), one_command, sizeof one_command, true);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    ann.permissions = PERMISSION_MONITOR;
    table.generation++;
    RIG_RUN_UNTIL(&rig, client->calls[1].ends + client->calls[2].ends == 2);
    ck_assert_uint_eq(client->calls[0].ends, 0);
    ck_assert_int_eq(client->calls[1].status, GRPC_PERMISSION_DENIED);
    ck_assert_int_eq(client->calls[2].status, GRPC_PERMISSION_DENIED);
    ck_assert_str_eq(client->calls[2].outcome, "");
    fake_answer(&rig.node, 1, 0);
}

static void retire_ca(void)
{
    struct certificates next;
    certificates_open(&next, "demo");
    tls_context_close(policy.context);
    policy.context = certificates_context(&next, HOLDER_NODE, "n1");
    certificates_close(&next);
}

/* The states in which a client can keep a connection. In each of them, output waits for the client. */
enum client_state { STATE_WATCHING, STATE_FAILED, STATE_DRAINED, STATE_IN_HEADERS, STATE_HTTP_CLOSING, STATES };

TEST_LOOP(a_client_whose_certificate_is_no_longer_valid_is_closed_in_every_state, 0, STATES) /* F5 */
{
    static const uint8_t headers[9] = {0, 0, 0, 1, 0, 0, 0, 0, 99}, continuation[9] = {0, 0, 0, 9, 0, 0, 0, 0, 99};
    rig.api->options.stall_ns_max = UINT64_MAX; /* as for a client that reads slowly */
    struct client *client = served_client_open(0);
    struct connection *connection = LIST_FIRST(&rig.api->connections);
    rig_call(client, 1, rpc_path(RPC_HEALTH_WATCH), "", 0, false);
    RIG_RUN_UNTIL(&rig, client->calls[1].messages == 1);
    client->deaf = true;
    connection->writing = true; /* the socket takes no more */
    if (_i == STATE_FAILED || _i == STATE_IN_HEADERS) (void)grpc_conn_receive(connection->grpc, headers, 9);
    for (int i = 0; _i == STATE_FAILED && i < 20; i++)
        connection->last_answer |= grpc_conn_receive(connection->grpc, continuation, 9) != 0;
    if (_i == STATE_DRAINED) grpc_conn_drain(connection->grpc);
    if (_i == STATE_HTTP_CLOSING) connection->last_answer = connection->half_closed = connection->lingers = true;
    ck_assert_uint_eq(rig.api->call_count, _i != STATE_FAILED);
    retire_ca();
    RIG_RUN_UNTIL(&rig, LIST_EMPTY(&rig.api->connections));
}

TEST(a_client_of_a_retired_ca_is_asked_to_leave_and_then_closed) /* F5 */
{
    struct client *client = client_open(&rig, 0);
    rig_call(client, 1, rpc_path(RPC_HEALTH_WATCH), "", 0, false);
    RIG_RUN_UNTIL(&rig, client->calls[1].messages == 1);
    retire_ca();
    client->deaf = true; /* so that the next call crosses the GOAWAY */
    RIG_RUN_UNTIL(&rig, LIST_FIRST(&rig.api->connections)->pass.invalid_seconds > 0);
    client->deaf = false;
    ck_assert_int_eq(ask(client, RPC_DESCRIBE_MACHINE, NULL)->status, GRPC_OK);
    ck_assert_uint_eq(client->drains, 1);
    RIG_RUN_UNTIL(&rig, client->closed);
    ck_assert_int_eq(client->calls[1].status, GRPC_UNAVAILABLE);
    ck_assert_ptr_nonnull(strstr(client->calls[1].message, "no longer in our CA file"));
}

TEST(a_client_is_asked_to_leave_before_its_certificate_expires)
{
    const int64_t expires_s = time(NULL) + 3600;
    certificates_add(&certificates,
                     (struct certificate_request){.kind = HOLDER_CLIENT, .name = "ann", .expires_s = expires_s});
    tls_context_close(rig.tls);
    rig.tls = certificates_context(&certificates, HOLDER_CLIENT, "ann");
    struct client *client = client_open(&rig, 0);
    ask(client, RPC_DESCRIBE_MACHINE, NULL);
    ck_assert_int_eq(LIST_FIRST(&rig.api->connections)->pass.renew_s, expires_s - 600);
    LIST_FIRST(&rig.api->connections)->pass.renew_s -= 3000;
    RIG_RUN_UNTIL(&rig, client->drains == 1);
}

/* --- audit --- */

TEST(a_flood_of_refusals_is_counted_and_costs_no_line_of_an_operator)
{
    struct client *client = client_open(&rig, 0);
    ann.permissions = PERMISSION_OPERATE;
    for (int i = 0; i < 4 * AUDIT_REFUSALS_BURST; i++)
        ck_assert_int_eq(ask(client, RPC_BACKUP, NULL)->status, GRPC_PERMISSION_DENIED);
    ask(client, RPC_REWIND_TIME, NULL);
    RIG_RUN_UNTIL(&rig, lines_with("refusals.log", "\"omitted\":") > 0);
    ck_assert_uint_lt(lines_with("refusals.log", "PERMISSION_DENIED"), 2 * AUDIT_REFUSALS_BURST);
    ck_assert_uint_eq(lines_with("audit.log", ""), 1);
    ck_assert_uint_eq(lines_with("audit.log", "RewindTime"), 1);
}

TEST(an_operator_who_hangs_up_is_recorded) /* F7 */
{
    rig_call(client_open(&rig, 0), 0, rpc_path(RPC_TRANSFER), "\n\003\xff\"\n", 5, false);
    RIG_RUN_UNTIL(&rig, rig.node.asked_count == 1);
    client_close(&rig.clients[0]);
    RIG_RUN_UNTIL(&rig, rig.api->call_count == 0);
    ck_assert_uint_eq(lines_with("audit.log", "{\"target\":\"\xef\xbf\xbd\\\"\\n\"},\"outcome\":\"CANCELLED\""), 1);
}

TEST(a_polled_action_gets_a_first_and_a_last_line_and_a_full_file_is_rotated) /* F7 */
{
    Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
    request.action = LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_SKIP;
    request.position = 7;
    struct client *client = client_open(&rig, 0);
    for (int i = 0; i < 5; i++) ask(client, RPC_CHANGE_MACHINE, &request.base);
    ck_assert_uint_eq(lines_with("audit.log", "{\"action\":\"MACHINE_ACTION_SKIP\","), 1);
    ck_assert_uint_eq(lines_with("audit.log", "\"position\":7,"), 1);
    ck_assert_int_eq(truncate(path_of("audit.log"), AUDIT_FILE_BYTES_MAX), 0);
    rig.node.machine_result.done = true;
    ask(client, RPC_CHANGE_MACHINE, &request.base);
    ck_assert_uint_eq(lines_with("audit.log", "\"result\":{\"done\":true,"), 1);
    ck_assert_uint_eq(lines_with("audit.log.1", "SKIP"), 1);
}

/* Send ten chunks of the file whose SHA-256 consists of this byte. The node gives `last` as its answer to the last. */
static void upload(struct client *client, uint8_t file, struct node_machine_result last)
{
    uint8_t sha256[32];
    Lockstep__V1__ChangeMachineRequest request = LOCKSTEP__V1__CHANGE_MACHINE_REQUEST__INIT;
    request.action = LOCKSTEP__V1__MACHINE_ACTION__MACHINE_ACTION_STORE;
    request.sha256 = (ProtobufCBinaryData){sizeof sha256, memset(sha256, file, sizeof sha256)};

    for (request.offset = 0; request.offset < 10; request.offset++) {
        const struct node_machine_result accepted = {.offset = request.offset + 1};
        rig.node.machine_result = request.offset < 9 ? accepted : last;
        ck_assert_int_eq(ask(client, RPC_CHANGE_MACHINE, &request.base)->status, GRPC_OK);
    }
}

TEST(a_finished_or_rejected_upload_is_one_line) /* F7 */
{
    struct client *client = client_open(&rig, 0);

    upload(client, 0xaa, (struct node_machine_result){.done = true});
    upload(client, 0xbb, (struct node_machine_result){.error = LOCKSTEP_EINVAL});
    audit_stop(&rig.api->audit);

    ck_assert_uint_eq(lines_with("audit.log", ""), 2);
    ck_assert_uint_eq(lines_with("audit.log", "\"done\":true"), 1);
    ck_assert_uint_eq(lines_with("audit.log", "\"failed\":true"), 1);
}

TEST(an_abandoned_upload_is_recorded_at_the_next_upload_after_a_silence_or_at_a_stop) /* F7 */
{
    const struct node_machine_result unfinished = {.offset = 10};
    struct client *client = client_open(&rig, 0);

    upload(client, 0xaa, unfinished);
    upload(client, 0xbb, unfinished);
    ck_assert_uint_eq(lines_with("audit.log", "\"sha256\":\"aaaa"), 1);

    for (int i = 0; i <= AUDIT_UPLOAD_SILENCE_S; i++) audit_tick(&rig.api->audit);
    ck_assert_uint_eq(lines_with("audit.log", "\"sha256\":\"bbbb"), 1);

    upload(client, 0xcc, unfinished);
    audit_stop(&rig.api->audit);
    ck_assert_uint_eq(lines_with("audit.log", "\"outcome\":\"CANCELLED\""), 3);
    ck_assert_uint_eq(lines_with("audit.log", ""), 3);
}

TEST(an_invalid_chunk_does_not_pass_for_the_outcome_of_an_upload_that_continues) /* F7 */
{
    upload(client_open(&rig, 0), 0xaa, (struct node_machine_result){.error = LOCKSTEP_EINVAL, .offset = 9});
    audit_stop(&rig.api->audit);

    ck_assert_uint_eq(lines_with("audit.log", "\"failed\":true"), 1);
    ck_assert_uint_eq(lines_with("audit.log", "\"outcome\":\"CANCELLED\""), 1);
}

TEST(an_upload_that_never_ends_or_pauses_gets_a_line_every_minute) /* F7 */
{
    struct client *client = client_open(&rig, 0);

    for (int second = 0; second <= AUDIT_UPLOAD_HELD_S; second++) {
        if (second % AUDIT_UPLOAD_SILENCE_S == 0) upload(client, 0xaa, (struct node_machine_result){.offset = 10});
        audit_tick(&rig.api->audit);
    }

    ck_assert_uint_eq(lines_with("audit.log", "\"sha256\":\"aaaa"), 1);
    ck_assert_uint_eq(lines_with("audit.log", "CANCELLED"), 0);
}

TEST(a_hanging_audit_file_stops_only_operators_and_loses_no_line) /* F7 */
{
    char name[2000] = "";
    unsigned served = 0;
    Lockstep__V1__RewindTimeRequest request = LOCKSTEP__V1__REWIND_TIME_REQUEST__INIT;
    request.cluster = memset(name, 'n', sizeof name - 1);
    ck_assert_int_eq(mkfifo(path_of("audit.log"), 0600), 0); /* blocks the writer, and cannot be flushed */
    struct client *client = client_open(&rig, 0);
    while (ask(client, RPC_REWIND_TIME, &request.base)->status != GRPC_RESOURCE_EXHAUSTED)
        ck_assert_uint_lt(served++, 2000);
    ck_assert_int_eq(ask(client, RPC_DESCRIBE_MACHINE, NULL)->status, GRPC_OK);
    int reader = open(path_of("audit.log"), O_RDWR);
    ck_assert_int_eq(unlink(path_of("audit.log")), 0);
    unsigned written = lines_with("audit.log", "nnn...\""); /* the long name is truncated */
    ck_assert_uint_eq(written + lines_logged, served);
    close(reader);
}
