/* SPDX-License-Identifier: Apache-2.0 */
/* test_callers.c - the callers that a proxy names: their names, permissions, quotas and turns, with a fake node. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "server/api/http/http.h"
#include "statemachine/runner/sessions/key_id.h"
#include "tests/support/certificates.h"
#include "tests/unit/server/api/rig.h"

#define COUNTER "/test.v1.Counter/"
#define AS(who) METADATA(RPC_CALLER, who)
#define XX      slice_of("xx") /* a valid message of any type: a number in the unknown field 15 */

static struct rig rig;
static struct certificates certificates;
static struct tls_policy policy;
static struct access_row gw;
static struct access table = {.rows = &gw, .count = 1};
static struct service_table *service;
static struct client *const proxy = &rig.clients[0];

static void set_up(void)
{
    certificates_open(&certificates, "demo");
    policy =
        (struct tls_policy){.context = certificates_context(&certificates, HOLDER_NODE, "n1"), .clients = TLS_ACCEPT};
    gw = (struct access_row){.name = "gw",
                             .is_proxy = true,
                             .limited_permissions = PERMISSION_READ | PERMISSION_WRITE,
                             .limited_count = 2,
                             .limited = {"read:" COUNTER "*", "write:" COUNTER "*"}};
    rig_init(&rig);
    rig.tls = certificates_context(&certificates, HOLDER_CLIENT, "gw");
    rig.options.tls = &policy;
    rig.options.access = &table;
    rig.options.audit_folder = certificates.folder;
    rig.options.handshake_ns_max = rig.options.silence_ns_max = UINT64_MAX;
    rig.options.window_min = 0;
    rig.node.options.ring_bytes = 64 << 20;
    rig_open(&rig);

    char why[256];
    ck_assert_int_eq(service_table_make(lockstep_machine.service, &service, why, sizeof why), 0);
    rig.node.service = service;
    rig.node.cost_ms = 50;
    rig.node.status.runner.started = true;
    rig.node.status.format_level = FORMAT_LEVEL;

    client_open(&rig, 0);
    RIG_RUN_UNTIL(&rig, tls_socket_is_ready(&proxy->socket));
}

static void tear_down(void)
{
    rig_close(&rig);
    free(service);
    tls_context_close(rig.tls);
    tls_context_close(policy.context);
    certificates_close(&certificates);
}

TEST_FIXTURE(set_up, tear_down);

static const struct client_call *start(struct client *client, unsigned index, const char *path,
                                       const char *const *metadata)
{
    const struct client_call *call = rig_request(client, index, path, XX, 0, metadata);
    rig_settle(&rig);
    return call;
}

static struct client *plain_client_open(void)
{
    struct tls_context *tls = rig.tls;
    rig.tls = nullptr;
    struct client *client = client_open(&rig, 1);
    rig.tls = tls;
    return client;
}

static void expect_rejection(const struct client_call *call, enum grpc_status status, const char *words)
{
    RIG_RUN_UNTIL(&rig, call->ends > 0);
    ck_assert_int_eq(call->status, status);
    ck_assert_msg(strstr(call->message, words) != nullptr, "%s", call->message);
    ck_assert_str_eq(call->outcome, "not-appended");
}

static unsigned refusals_with(const char *words)
{
    char path[256], line[1024];
    RIG_IDLE_UNTIL(&rig, buffer_count(&rig.api->audit.refusals.writing) == 0);
    snprintf(path, sizeof path, "%s/refusals.log", certificates.folder);
    FILE *file = fopen(path, "r");
    ck_assert_ptr_nonnull(file);

    unsigned count = 0;
    while (fgets(line, sizeof line, file) != nullptr) count += strstr(line, words) != nullptr;
    fclose(file);
    return count;
}

static size_t quota_count(void)
{
    struct quota_use uses[8];
    return quotas_largest(&rig.api->quotas, uses, 8);
}

/* --- names and permissions --- */

TEST(commands_queries_and_keys_have_the_name_of_the_caller) /* F19 */
{
    static const char key[] = "lockstep-1799150941000-0123456789abcdef0123456789abcdef";
    start(proxy, 0, COUNTER "Add", METADATA(RPC_CALLER, "ada", "idempotency-key", key));
    start(proxy, 1, COUNTER "Get", AS("admin"));
    start(proxy, 2, COUNTER "Get", AS("bob"));
    ck_assert_uint_eq(rig.node.asked_count, 3);

    const struct fake_asked *asked = rig.node.asked;
    ck_assert_str_eq(asked[0].command.client, "gw/ada");
    ck_assert_uint_eq(asked[0].command.session, key_id_of("gw/ada", key, strlen(key)).session);
    ck_assert_uint_eq(asked[0].command.shared_key.session, key_id_of(NULL, key, strlen(key)).session);
    ck_assert_str_eq(asked[1].query.client, "gw/admin");
    ck_assert_uint_ne(asked[1].query.caller, asked[2].query.caller);
}

TEST(a_proxy_must_name_exactly_one_valid_caller) /* F19 */
{
    char longest[61] = {}, too_long[62] = {};
    memset(longest, 'a', sizeof longest - 1);
    memset(too_long, 'a', sizeof too_long - 1);

    const char *const *const wrong[] = {
        nullptr,
        AS(""),
        AS("a b"),
        AS("ada/x"),
        AS("\xc3\xa4"),
        AS(too_long),
        METADATA(RPC_CALLER, "ada", RPC_CALLER, "bob"),
    };
    for (size_t i = 0; i < sizeof wrong / sizeof *wrong; i++)
        expect_rejection(start(proxy, 0, COUNTER "Add", wrong[i]), GRPC_UNAUTHENTICATED, "one lockstep-caller");
    ck_assert_uint_eq(rig.node.asked_count, 0);

    const struct client_call *call = start(proxy, 0, COUNTER "Add", AS(longest));
    ck_assert_msg(rig.node.asked_count == 1, "%s", call->message);
    ck_assert_uint_eq(strlen(rig.node.asked[0].command.client), 63);
}

TEST(a_proxy_names_no_caller_while_the_cluster_can_be_downgraded)
{
    rig.node.status.format_level = 600;
    expect_rejection(start(proxy, 0, COUNTER "Add", AS("ada")), GRPC_FAILED_PRECONDITION, "cluster finalize-upgrade");
    expect_rejection(start(proxy, 0, COUNTER "Get", AS("ada")), GRPC_FAILED_PRECONDITION, "cluster finalize-upgrade");
    expect_rejection(start(proxy, 0, COUNTER "Add", nullptr), GRPC_FAILED_PRECONDITION, "cluster finalize-upgrade");
    ck_assert_int_eq(start(proxy, 0, rpc_path(RPC_HEALTH_CHECK), nullptr)->status, GRPC_OK);

    rig.node.status.runner.started = false;
    expect_rejection(start(proxy, 0, COUNTER "Add", AS("ada")), GRPC_UNAVAILABLE, "is starting");
    ck_assert_uint_eq(rig.node.asked_count, 0);
}

TEST(no_other_client_may_name_a_caller) /* F19 */
{
    gw.is_proxy = false;
    expect_rejection(start(proxy, 0, COUNTER "Add", AS("ada")), GRPC_PERMISSION_DENIED, "\"proxy\"");
    gw.permissions = PERMISSIONS_ALL;
    expect_rejection(start(proxy, 0, COUNTER "Get", AS("ada")), GRPC_PERMISSION_DENIED, "\"proxy\"");
    expect_rejection(start(plain_client_open(), 0, COUNTER "Add", AS("ada")), GRPC_PERMISSION_DENIED, "\"proxy\"");

    const char *response = rig_http(
        &rig, "POST /v1/propose HTTP/1.1\r\nHost: localhost\r\nLockstep-Caller: ada\r\nContent-Length: 0\r\n\r\n",
        &(bool){false});
    ck_assert_ptr_nonnull(strstr(response, " 403 "));
    ck_assert_uint_eq(rig.node.asked_count, 0);
}

TEST(a_caller_gets_only_the_methods_of_its_proxy_and_is_named_in_a_denial) /* F19 */
{
    static const enum rpc others[] = {RPC_LOCATE,  RPC_OPEN_SESSION, RPC_CLOSE_SESSION,
                                      RPC_PROPOSE, RPC_WATCH,        RPC_TRANSFER};
    for (size_t i = 0; i < sizeof others / sizeof *others; i++)
        expect_rejection(start(proxy, 0, rpc_path(others[i]), AS("ada")), GRPC_PERMISSION_DENIED,
                         "only the state machine's");
    ck_assert_uint_eq(refusals_with("\"name\":\"gw/ada\""), 6);

    strcpy(gw.limited[1], "write:" COUNTER "AddOnce");
    expect_rejection(start(proxy, 0, COUNTER "Add", AS("bob")), GRPC_PERMISSION_DENIED, "write:" COUNTER "Add");
    ck_assert_uint_eq(refusals_with("\"name\":\"gw/bob\""), 1);
    ck_assert_uint_eq(rig.node.asked_count, 0);
    ck_assert_uint_eq(quota_count(), 1);

    /* The proxy checks the node's health with or without a caller. */
    ck_assert_int_eq(start(proxy, 0, rpc_path(RPC_HEALTH_CHECK), AS("ada"))->status, GRPC_OK);
    ck_assert_int_eq(start(proxy, 0, rpc_path(RPC_HEALTH_CHECK), nullptr)->status, GRPC_OK);
}

TEST(each_call_of_a_batch_has_its_caller) /* F19 */
{
    const struct pb_batch_call calls[] = {{.method = slice_of(COUNTER "Add")}, {.method = slice_of(COUNTER "Get")}};
    const struct slice request = ENCODED((struct pb_batch_request){PB_ITEMS(calls, 2)});

    const struct client_call *nameless = rig_request(proxy, 0, rpc_path(RPC_BATCH), request, 0, nullptr);
    RIG_IDLE_UNTIL(&rig, nameless->ends > 0);
    ck_assert_uint_eq(refusals_with("UNAUTHENTICATED"), 2);

    rig_request(proxy, 1, rpc_path(RPC_BATCH), request, 0, AS("ada"));
    rig_settle(&rig);
    ck_assert_uint_eq(rig.node.asked_count, 2);
    ck_assert_str_eq(rig.node.asked[0].command.client, "gw/ada");
    ck_assert_str_eq(rig.node.asked[1].query.client, "gw/ada");
}

TEST(open_calls_of_callers_end_when_the_client_is_no_longer_a_proxy) /* F5 */
{
    const struct client_call *call = start(proxy, 0, COUNTER "Follow", AS("ada"));
    gw.is_proxy = false;
    table.generation++;

    RIG_RUN_UNTIL(&rig, call->ends > 0);
    ck_assert_int_eq(call->status, GRPC_PERMISSION_DENIED);
}

/* --- quotas and turns --- */

TEST(callers_have_limits_even_if_the_proxy_has_the_whole_node)
{
    const struct quotas *quotas = &rig.api->quotas;
    ck_assert_uint_eq(quotas->limits[QUOTA_STREAMS], UINT64_MAX);
    ck_assert_uint_eq(quotas->caller_limits[QUOTA_STREAMS], API_WATCHERS_MAX / 2);
    ck_assert_uint_lt(quotas->caller_limits[QUOTA_QUERIES], rig.options.queries_max / API_CONN_SHARE);
}

static const struct {
    enum quota_kind kind;
    uint64_t limit; /* for two calls */
    const char *path, *words;
} limits[] = {
    {QUOTA_STREAMS, 2, COUNTER "Follow", "client gw/ada has reached its quota of 2 streams"},
    {QUOTA_QUERIES, 2, COUNTER "Get", "client gw/ada has reached its quota of 2 waiting queries"},
    {QUOTA_MEMORY, 10000, COUNTER "Get", "client gw/ada has reached its quota of 10000 bytes of memory"},
};

TEST_LOOP(a_caller_at_its_limit_is_rejected_by_name_and_others_are_served, 0, 3)
{
    rig.api->quotas.caller_limits[limits[_i].kind] = limits[_i].limit;
    for (unsigned i = 0; i < 2; i++) start(proxy, i, limits[_i].path, AS("ada"));
    expect_rejection(start(proxy, 2, limits[_i].path, AS("ada")), GRPC_RESOURCE_EXHAUSTED, limits[_i].words);

    start(proxy, 3, limits[_i].path, AS("bob"));
    ck_assert_uint_eq(rig.node.asked_count, 3);

    fake_answer(&rig.node, 1, LOCKSTEP_EMACHINE);
    rig_settle(&rig);
    start(proxy, 4, limits[_i].path, AS("ada"));
    ck_assert_uint_eq(rig.node.asked_count, 4);
}

TEST(a_caller_is_forgotten_when_the_node_has_answered_its_last_request)
{
    start(proxy, 0, COUNTER "Add", AS("ada"));
    client_close(proxy);
    RIG_IDLE_UNTIL(&rig, rig.api->call_count == 0);
    ck_assert_uint_eq(quota_count(), 2);

    fake_answer(&rig.node, 1, 0);
    rig_settle(&rig);
    ck_assert_uint_eq(quota_count(), 0);
}

/* Answer one slow command at a time, and return how many that took until this call had ended. */
static unsigned answers_until_end(const struct client_call *call)
{
    unsigned count = 0;
    for (; call->ends == 0; count++) {
        rig_wait(&rig, 50);
        fake_answer(&rig.node, 1, 0);
        rig_settle(&rig);
    }

    ck_assert_int_eq(call->status, GRPC_OK);
    return count;
}

TEST(callers_on_one_connection_take_turns_and_the_busiest_is_named)
{
    for (unsigned i = 0; i < 60; i++) start(proxy, i, COUNTER "Add", AS("ada"));
    const struct client_call *call = start(proxy, 60, COUNTER "Add", AS("bob"));

    ck_assert_str_eq(quotas_busiest(&rig.api->quotas)->client, "gw/ada");
    ck_assert_uint_le(answers_until_end(call), 12);
}

TEST(all_callers_of_a_proxy_have_one_turn_against_another_client)
{
    for (unsigned i = 0; i < 60; i++) {
        char name[16];
        snprintf(name, sizeof name, "caller-%u", i);
        start(proxy, i, COUNTER "Add", AS(name));
    }
    const struct client_call *call = start(plain_client_open(), 0, COUNTER "Add", nullptr);

    ck_assert_str_eq(quotas_busiest(&rig.api->quotas)->client, "gw");
    ck_assert_uint_le(answers_until_end(call), 12);
}
