/* SPDX-License-Identifier: Apache-2.0 */
/* test_http.c - the limits of HTTP answers, and the monitor port, over real sockets, with a fake node. */
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/api/http/http.h"
#include "tests/support/unit.h"
#include "tests/unit/server/api/rig.h"

#define GET(path) "GET " path " HTTP/1.1\r\nHost: localhost\r\n\r\n"

static struct rig rig;
static int client_port, monitor_port;

/* An API server with space for a single client. New connections go to its monitor port. */
static void ports_set_up(void)
{
    static char address[32];
    rig_init(&rig);
    client_port = rig.port;
    do monitor_port = unit_free_port();
    while (monitor_port == client_port);
    snprintf(address, sizeof address, "127.0.0.1:%d", monitor_port);
    rig.options.listen_monitor = address;
    rig.options.connections_max = 1;
    rig_open(&rig);
    rig.port = monitor_port;
}

static void answer_has(const char *request, const char *part)
{
    const char *answer = rig_http(&rig, request, NULL);
    ck_assert_msg(strstr(answer, part) != NULL, "no \"%s\" in: %.900s", part, answer);
}

static struct client *only_client_open(void)
{
    rig.port = client_port;
    struct client *client = client_open(&rig, 0);
    rig_settle(&rig);
    rig.port = monitor_port;
    return client;
}

TEST(an_answer_of_several_writes_is_complete_before_the_next_begins_or_the_connection_ends)
{
    bool closed;
    ports_set_up();
    const char *answers = rig_http(&rig, GET("/") "GET / HTTP/1.0\r\n\r\n", &closed);
    ck_assert_ptr_nonnull(strstr(answers, "</html>\nHTTP/1.1 200 OK\r\n"));
    ck_assert_str_eq(strrchr(answers, '<'), "</html>\n");
    ck_assert(closed);
    rig_close(&rig);
}

TEST(the_page_comes_with_its_policy) /* F17 */
{
    ports_set_up();
    answer_has(GET("/"), "\r\nContent-Security-Policy: default-src 'none'; connect-src 'self'; ");
    answer_has(GET("/"), "; script-src 'sha256-");
    answer_has(GET("/"), "; frame-ancestors 'none'\r\n");
    rig_close(&rig);
}

TEST(an_answer_without_space_is_an_error_and_never_truncated)
{
    ports_set_up();
    rig.api->quotas.monitor.memory.bytes_max = 4096;
    answer_has(GET("/metrics"), "HTTP/1.1 503");
    rig.api->options.http_body_bytes_max = 1000;
    answer_has(GET("/metrics"), "HTTP/1.1 500");
    answer_has(GET("/livez"), "HTTP/1.1 200");
    rig_close(&rig);
}

TEST(history_wraps_around_and_an_unknown_since_gets_all_rows)
{
    static const struct overview_row rows[OVERVIEW_ROWS_MAX] = {
        {.commands = 3}, [598] = {.commands = 1}, {.commands = 2}};
    ports_set_up();
    rig.api->node->overview = (struct overview){.rows = rows, .rows_first = 598, .rows_next = 601};
    rig.api->history_base = 1000;
    answer_has(GET("/status.json?since=1599"), "\"first\":1599,\"next\":1601,\"commands\":[2,3],");
    answer_has(GET("/status.json?since=1601"), "\"first\":1601,\"next\":1601,\"commands\":[],");
    answer_has(GET("/status.json?since=1597"), "\"first\":1598,\"next\":1601,\"commands\":[1,2,3],");
    answer_has(GET("/status.json?since=1602"), "\"first\":1598,\"next\":1601,\"commands\":[1,2,3],");
    rig_close(&rig);
}

TEST(a_link_to_the_dashboard_may_have_a_query_string)
{
    ports_set_up();
    answer_has(GET("/?utm=1"), "HTTP/1.1 200");
    rig_close(&rig);
}

TEST(a_parameter_a_body_or_a_method_that_is_not_served_is_refused)
{
    static const char *const requests[] = {
        GET("/metrics?name=a"),     GET("/status.json?since=0&a"), GET("/status.json?ever_since=1"),
        GET("/status.json?since="), GET("/status.json?since=-1"),  "GET /livez HTTP/1.0\r\nContent-Length: 1\r\n\r\na"};
    ports_set_up();
    for (size_t i = 0; i < sizeof requests / sizeof *requests; i++) answer_has(requests[i], "HTTP/1.1 400");
    answer_has("DELETE /livez HTTP/1.0\r\n\r\n", "HTTP/1.1 405");
    answer_has("GET /livez HTTP/1.0\r\nContent-Length: 20000\r\n\r\n", "HTTP/1.1 413");
    rig_close(&rig);
}

TEST_LOOP(a_loopback_port_tells_a_public_name_nothing, 0, 2) /* F17 */
{
    ports_set_up();
    rig.port = _i == 0 ? client_port : monitor_port;
    answer_has("GET /metrics HTTP/1.1\r\nHost: evil.example:7401\r\n\r\n", "HTTP/1.1 403");
    answer_has("GET /livez HTTP/1.1\r\nHost: evil.example:7401\r\n\r\n", "HTTP/1.1 200");
    rig_close(&rig);
}

static void host_gets(const char *host, const char *request_line, const char *part)
{
    char request[1024];
    snprintf(request, sizeof request, "%s HTTP/1.1\r\nHost: %s\r\n\r\n", request_line, host);
    answer_has(request, part);
}

TEST_LOOP(a_port_on_any_address_answers_only_known_names_except_for_metrics_and_probes, 0, 2) /* F17 */
{
    static const char *const known[] = {"db.example", "DB.example.:80", "a.b.svc:1", "n1.example", "peer.example"};
    static const char *const foreign[] = {"evil.example", "db.example.evil.example", "adb.example", "a.b.svc.example"};
    ports_set_up();
    rig.port = _i == 0 ? client_port : monitor_port;
    rig.api->ports[PORT_CLIENT].is_loopback = rig.api->ports[PORT_MONITOR].is_loopback = false;
    rig.api->options.allowed_hosts = "db.example,*.svc";
    rig.node.options.member_count = 2;
    strcpy(rig.node.options.members[0].client, "n1.example:7401");
    strcpy(rig.node.options.members[1].peer, "peer.example:7501");

    for (size_t i = 0; i < sizeof known / sizeof *known; i++) host_gets(known[i], "HEAD /", "HTTP/1.1 200");
    for (size_t i = 0; i < sizeof foreign / sizeof *foreign; i++) {
        host_gets(foreign[i], "GET /status.json", "allow_hosts");
        if (_i == 0) host_gets(foreign[i], "POST /v1/query", "allow_hosts");
        host_gets(foreign[i], "HEAD /metrics", "HTTP/1.1 200");
        host_gets(foreign[i], "GET /livez", "HTTP/1.1 200");
    }
    rig_close(&rig);
}

TEST(a_user_who_is_not_admitted_may_only_monitor) /* TL5 */
{
    struct local_users users = {0};
    ports_set_up();
    rig.port = client_port;
    rig.api->options.users = &users;

    host_gets("localhost", "HEAD /metrics", "HTTP/1.1 200");
    host_gets("localhost", "POST /v1/query", "allow_users");

    /* The user is checked once, so the open connection keeps its permissions. */
    struct client *client = client_open(&rig, 0);
    rig_settle(&rig);
    users.admits_all = true;
    for (enum rpc rpc = 0; rpc <= RPC_BACKUP; rpc++) {
        if ((rpc_permission(rpc) & PERMISSION_MONITOR) != 0) continue;
        const struct client_call *call = rig_request(client, rpc, rpc_path(rpc), slice_of(""), 0, NULL);
        RIG_RUN_UNTIL(&rig, call->ends > 0);
        ck_assert_int_eq(call->status, GRPC_PERMISSION_DENIED);
    }
    ck_assert_uint_eq(rig.node.asked_count, 0);
    rig_close(&rig);
}

TEST(the_monitor_port_speaks_neither_grpc_nor_tls)
{
    ports_set_up();
    answer_has("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/1.1 505");
    answer_has("\x16\x03\x01", "HTTP/1.1 400");
    rig_close(&rig);
}

TEST(probes_are_answered_when_clients_have_all_connections_and_memory)
{
    ports_set_up();
    const struct client *client = only_client_open();
    rig.api->pool.bytes_max = rig.api->pool.bytes;
    answer_has(GET("/metrics"), "\nlockstep_client_connections 1\n");
    ck_assert(!client->closed);
    rig_close(&rig);
}

TEST(unidentified_connections_on_the_monitor_port_keep_neither_probes_nor_clients_out)
{
    int fds[2 * API_MONITOR_CONNECTIONS_MAX];
    ports_set_up();
    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++) {
        fds[i] = rig_connect(&rig);
        ck_assert_int_eq(send(fds[i], "GET /", 5, MSG_NOSIGNAL), 5);
        rig_settle(&rig);
    }
    ck_assert_uint_eq(rig.api->quotas.monitor.used[QUOTA_CONNECTIONS], API_MONITOR_CONNECTIONS_MAX);
    ck_assert_uint_eq(rig.api->pool.bytes, 0);
    ck_assert(TAILQ_EMPTY(&rig.api->quotas.idle));
    ck_assert(!only_client_open()->closed);
    answer_has(GET("/livez"), "HTTP/1.1 200");
    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++) close(fds[i]);
    rig_close(&rig);
}

TEST(a_flood_from_another_host_does_not_disconnect_a_slow_probe)
{
    int fds[2 * API_MONITOR_CONNECTIONS_MAX];
    char answer[16] = "";
    ports_set_up();
    int probe = rig_connect(&rig);
    ck_assert_int_eq(send(probe, "GET /", 5, MSG_NOSIGNAL), 5);
    rig.host = 1;
    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++) {
        rig_settle(&rig);
        fds[i] = rig_connect(&rig);
        ck_assert_int_eq(send(fds[i], "G", 1, MSG_NOSIGNAL), 1);
    }
    ck_assert_int_eq(send(probe, "livez HTTP/1.0\r\n\r\n", 18, MSG_NOSIGNAL), 18);
    RIG_IDLE_UNTIL(&rig, recv(probe, answer, 12, 0) >= 0);
    ck_assert_str_eq(answer, "HTTP/1.1 200");
    for (size_t i = 0; i < sizeof fds / sizeof *fds; i++) close(fds[i]);
    close(probe);
    rig_close(&rig);
}

TEST(a_probe_on_a_full_client_port_is_answered_and_displaces_no_client) /* F11 */
{
    ports_set_up();
    struct client *client = only_client_open();
    rig.port = client_port;
    answer_has(GET("/livez"), "HTTP/1.1 200");
    ck_assert(!client->closed);
    rig_call(client, 0, rpc_path(RPC_HEALTH_WATCH), "", 0, false);
    rig_settle(&rig);
    answer_has(GET("/livez"), "HTTP/1.1 200");
    answer_has(GET("/metrics"), "all connections are in use");
    rig_close(&rig);
}

TEST(a_copy_of_a_shard_does_not_reveal_the_original_shards) /* SH14 */
{
    static struct application figures = {
        .totals = {.shard = {.number = 1, .shards = 2, .mode = SHARD_MODE_SERVING}, .map_row_count = 2},
        .map_rows = {{.number = 1, .endpoints = "a:1,b:10"}, {.number = 2, .endpoints = "c:1"}}};
    ports_set_up();
    rig.node.overview.application.figures = &figures;
    strcpy(rig.node.options.members[0].client, "b:10");
    answer_has(GET("/status.json"), "\"endpoints\":\"c:1\"");

    rig.node.may_be_copy = true;
    answer_has(GET("/status.json"), "\"map\":[]");

    /* The copy was recovered, but its state machine has not come that far. */
    rig.node.may_be_copy = false;
    strcpy(rig.node.options.members[0].client, "b:1");
    answer_has(GET("/status.json"), "\"map\":[]");

    figures.totals.shard.mode = SHARD_MODE_FENCED;
    answer_has(GET("/status.json"), "\"endpoints\":\"c:1\"");
    rig_close(&rig);
}

TEST(a_link_leads_to_the_monitor_port_if_others_can_reach_it)
{
    static const struct {
        const char *client, *monitor, *page;
    } links[] = {
        {"a:1", "", "\"http://a:1/\""},
        {"a:1", "127.0.0.1:2", "\"http://a:1/\""},
        {"a:1", "0.0.0.0:2", "\"http://a:2/\""},
        {"a:1", "10.0.0.1:2", "\"http://10.0.0.1:2/\""},
        {"[fd00::1]:1", "[::]:2", "\"http://[fd00::1]:2/\""},
        {"localhost:1", "127.0.0.1:2", "\"http://127.0.0.1:2/\""},
    };
    ports_set_up();
    rig.node.overview = (struct overview){.node_count = 1, .nodes = {{.state = "", .role = "", .path = ""}}};
    for (size_t i = 0; i < sizeof links / sizeof *links; i++) {
        strcpy(rig.node.overview.nodes[0].listed.client, links[i].client);
        strcpy(rig.node.overview.nodes[0].figures.monitor, links[i].monitor);
        answer_has(GET("/status.json"), links[i].page);
    }
    rig_close(&rig);
}
