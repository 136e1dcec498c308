/* SPDX-License-Identifier: Apache-2.0 */
/* test_tcp_tls.c - the P rules of transport/README.md, between two transports over loopback. */
#include "tests/unit/transport/ends.h"

#include <fcntl.h>
#include <netinet/tcp.h>
#include <string.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "tests/support/certificates.h"
#include "tests/support/unit.h"
#include "transport/tcp/internal.h"

static struct ends ends;
static struct end *const n1 = &ends.end[0], *const n2 = &ends.end[1];
static struct certificates certificates;

/* Give the end the present files of this node, as a reload does. */
static void load(struct end *end, const char *name)
{
    tls_context_close(end->tls.context);
    end->tls.context = name != NULL ? certificates_context(&certificates, HOLDER_NODE, name) : NULL;
}

static void set_up(void)
{
    ends_open(&ends, 2);
    certificates_open(&certificates, "demo");
    n1->tls.peers = n2->tls.peers = TLS_REQUIRE;
    load(n1, "n1");
    load(n2, "n2");
}

static void tear_down(void)
{
    ends_close(&ends);
    certificates_close(&certificates);
}

TEST_FIXTURE(set_up, tear_down);

#define RUN_UNTIL(condition) UNIT_WAIT_UNTIL(condition, ends_run_ms(&ends, 0))

static struct tcp *inside(struct end *end)
{
    return (struct tcp *)end->transport;
}

static struct peer *other(struct end *end)
{
    return &inside(end)->peers[1 - end->peer];
}

static bool says(struct end *end, const char *reason)
{
    return strstr(other(end)->status.reason, reason) != NULL;
}

static bool is_renewed(struct end *end)
{
    const struct peer *peer = other(end);
    ck_assert(peer->in != NULL && peer->out != NULL);
    return peer->retired == NULL && !tls_is_old(peer->in->socket.tls, end->tls.context) &&
           !tls_is_old(peer->out->socket.tls, end->tls.context);
}

TEST(certificate_of_another_member_is_refused_in_both_directions) /* P1 */
{
    load(n1, "n3");
    end_open(n1);
    end_open(n2);
    RUN_UNTIL(says(n2, "node n3 of cluster demo, not node n1"));
    RUN_UNTIL(says(n1, "the handshake names n1, but the certificate belongs to node n3") || n2->connections[0] > 0);
    ck_assert_uint_eq(n1->connections[1] + n2->connections[0], 0);
    RUN_UNTIL(inside(n2)->refused >= 3);
    const char *line = strstr(n2->log, "from 127.0.0.1 failed: the handshake names");
    ck_assert_ptr_nonnull(line);
    ck_assert_ptr_null(strstr(strchr(line, '\n'), "the handshake names"));
}

TEST_LOOP(neighbouring_modes_connect, 0, 16) /* P2 */
{
    enum outcome { PLAIN, SECURE, REFUSED };
    static const enum outcome outcomes[4][4] = {
        /* dialler: acceptor off, accept, prefer, require */
        [TLS_OFF] = {PLAIN, PLAIN, PLAIN, REFUSED},
        [TLS_ACCEPT] = {PLAIN, PLAIN, PLAIN, REFUSED},
        [TLS_PREFER] = {PLAIN, SECURE, SECURE, SECURE},
        [TLS_REQUIRE] = {REFUSED, SECURE, SECURE, SECURE},
    };
    n1->tls.peers = (enum tls_mode)(_i / 4);
    n2->tls.peers = (enum tls_mode)(_i % 4);
    for (struct end *end = n1; end <= n2; end++) {
        if (end->tls.peers == TLS_OFF) load(end, NULL);
        end_open(end);
    }
    const struct peer *peer = other(n1);
    RUN_UNTIL(peer->out != NULL || peer->status.refuses == LOCKSTEP_EHANDSHAKE);
    enum outcome outcome = peer->out == NULL ? REFUSED : peer->out->socket.tls != NULL ? SECURE : PLAIN;
    ck_assert_int_eq(outcome, outcomes[n1->tls.peers][n2->tls.peers]);
    ck_assert(says(n1, "plain text") == (outcome == REFUSED));
}

TEST(bad_certificate_does_not_lead_to_plain_text) /* P2 */
{
    n1->tls.peers = n2->tls.peers = TLS_PREFER;
    load(n2, "n3");
    end_open(n1);
    end_open(n2);
    RUN_UNTIL(inside(n2)->refused >= 3 || other(n1)->out != NULL);
    ck_assert_ptr_null(other(n1)->out);
}

/* Connect to n2 from 127.0.0.HOST. */
static int dial_from(unsigned host)
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK - 1 + host)};
    ck_assert_int_eq(bind(fd, (struct sockaddr *)&at, sizeof at), 0);
    at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    at.sin_port = htons((uint16_t)n2->port);
    ck_assert_int_eq(connect(fd, (struct sockaddr *)&at, sizeof at), 0);
    ck_assert_int_eq(fcntl(fd, F_SETFL, O_NONBLOCK), 0);
    return fd;
}

/* Send the first message of a TLS handshake, and nothing more. */
static void tls_begin(int fd)
{
    struct tls_socket socket;
    ck_assert_int_eq(tls_socket_dial(&socket, fd, n1->tls.context, TLS_PEER_DIALS, NULL), 0);
    tls_socket_close(&socket);
}

static bool is_answered(int fd)
{
    uint8_t byte;
    return recv(fd, &byte, 1, MSG_PEEK) == 1;
}

/* Accept a connection at n2. No time passes. */
static int unidentified_from(unsigned host)
{
    struct tcp *tcp = inside(n2);
    uint64_t before = tcp->unidentified_count + tcp->refused;
    int fd = dial_from(host);
    while (tcp->unidentified_count + tcp->refused == before) uv_run(&ends.loop, UV_RUN_NOWAIT);
    return fd;
}

TEST_LOOP(flood_does_not_displace_the_tls_handshake_of_a_member, 0, 3) /* P3 */
{
    static const struct {
        unsigned member_host, first_host, hosts;
        bool speaks;
    } floods[] = {{1, 1, 1, false}, {2, 3, 1, true}, {1, 2, 100, true}};
    int flood[UNIDENTIFIED_MAX + 8];
    end_open(n2);
    ends_run_ms(&ends, 1); /* n2 dials n1, and so learns the member's host */
    int member = unidentified_from(floods[_i].member_host);
    const struct connection *connection = inside(n2)->unidentified[0];
    tls_begin(member);
    RUN_UNTIL(is_answered(member));
    for (unsigned i = 0; i < sizeof flood / sizeof *flood; i++) {
        flood[i] = unidentified_from(floods[_i].first_host + i % floods[_i].hosts);
        if (floods[_i].speaks) tls_begin(flood[i]);
        ck_assert_ptr_eq(inside(n2)->unidentified[0], connection);
    }
    for (unsigned i = 0; i < sizeof flood / sizeof *flood; i++) close(flood[i]);
    close(member);
}

TEST(flood_from_a_members_own_address_does_not_keep_the_member_out) /* P3 */
{
    int flood[3 * UNIDENTIFIED_MAX];
    struct tls_context *outsider = certificates_context(&certificates, HOLDER_NODE, "n9");
    tls_context_use_secret(outsider, "guess", 5);
    n1->secret = n2->secret = "secret";
    end_open(n2);
    inside(n2)->unidentified_rest_until_ms = UINT64_MAX; /* the flood has used up the time for TLS handshakes */
    end_open(n1);
    RUN_UNTIL(inside(n2)->unidentified_count == 1 && inside(n2)->unidentified[0]->stage == UNIDENTIFIED_HEARD);
    const struct connection *member = inside(n2)->unidentified[0];
    for (unsigned i = 0; i < sizeof flood / sizeof *flood; i++) {
        struct tls_socket socket;
        flood[i] = unidentified_from(1);
        ck_assert_int_eq(tls_socket_dial(&socket, flood[i], outsider, TLS_PEER_DIALS, NULL), 0);
        tls_socket_close(&socket);
        ck_assert_ptr_eq(inside(n2)->unidentified[0], member);
    }
    inside(n2)->unidentified_rest_until_ms = 0;
    tcp_unidentified_tick(inside(n2));
    RUN_UNTIL(ends_connected(&ends, NULL));
    for (unsigned i = 0; i < sizeof flood / sizeof *flood; i++) close(flood[i]);
    tls_context_close(outsider);
}

TEST(the_kernel_is_asked_to_keep_silent_connections) /* P3 */
{
    int seconds = 0;
    ends_defer_accept = true;
    ends_connect(&ends);
    ck_assert_int_eq(
        getsockopt(inside(n2)->listen_fd, IPPROTO_TCP, TCP_DEFER_ACCEPT, &seconds, &(socklen_t){sizeof seconds}), 0);
    ck_assert_int_gt(seconds, 0);
}

TEST(tls_handshakes_are_spread_over_iterations_and_a_member_comes_first) /* P3 */
{
    enum { MEMBER = UNIDENTIFIED_MAX - 1 };
    int fds[UNIDENTIFIED_MAX];
    end_open(n2);
    for (unsigned i = 0; i < UNIDENTIFIED_MAX; i++) fds[i] = unidentified_from(i == MEMBER ? 1 : 2);
    inside(n2)->unidentified_rest_until_ms = UINT64_MAX;
    for (unsigned i = 0; i < UNIDENTIFIED_MAX; i++) tls_begin(fds[i]);
    for (unsigned i = 0; i < UNIDENTIFIED_MAX; i++)
        RUN_UNTIL(inside(n2)->unidentified[i]->stage != UNIDENTIFIED_SILENT);
    inside(n2)->unidentified_rest_until_ms = 0;
    clock_charge_readings(500000); /* the cost of a TLS handshake */
    tcp_unidentified_tick(inside(n2));
    clock_charge_readings(0);
    ck_assert_int_eq(inside(n2)->unidentified[MEMBER]->stage, UNIDENTIFIED_SERVED);
    ck_assert_int_eq(inside(n2)->unidentified[MEMBER - 1]->stage, UNIDENTIFIED_HEARD);
    RUN_UNTIL(is_answered(fds[MEMBER - 1]));
    for (unsigned i = 0; i < UNIDENTIFIED_MAX; i++) close(fds[i]);
}

TEST(failed_renewal_keeps_the_connection_until_the_certificate_is_distrusted) /* P4 */
{
    char why[TLS_WHY_BYTES_MAX];
    ends_connect(&ends);
    certificates_add(&certificates,
                     (struct certificate_request){.kind = HOLDER_CA, .cluster = "demo", .new_key = true});
    certificates_add(&certificates, (struct certificate_request){.kind = HOLDER_NODE, .name = "n1"});
    load(n1, "n1"); /* n2 does not know the new CA */
    RUN_UNTIL(says(n1, "old certificates stay in use: the other end does not trust CA"));
    ck_assert_int_eq(end_send_body(n1, 1, MESSAGE_FORWARD, "put a 1", 7), 0);
    RUN_UNTIL(n2->message_count > 0);
    ck_assert_uint_eq(n2->messages[0].type, MESSAGE_FORWARD);

    ck_assert_int_eq(certificate_retire(certificates.folder, why), 0);
    load(n1, "n1");
    RUN_UNTIL(other(n1)->in == NULL && other(n1)->out == NULL);
    ck_assert_ptr_nonnull(strstr(n1->log, "n2 is disconnected: the certificate of node n2"));
}

static void forget_partial_messages(struct end *end)
{
    unsigned kept = 0;
    for (unsigned i = 0; i < end->message_count; i++)
        if (!end->messages[i].partial) end->messages[kept++] = end->messages[i];
    end->message_count = kept;
}

TEST_LOOP(renewal_loses_no_message_and_the_node_notices_nothing, 0, 2)
{
    static uint8_t body[100001];
    struct end *reloaded = _i == 0 ? n1 : n2;
    unsigned sent = 0;
    ends_connect(&ends);
    const unsigned connections = n1->connections[1] + n2->connections[0];
    tcp_connection_poll(other(n2)->in, 0); /* the old connection is slower than the new connection */
    load(reloaded, _i == 0 ? "n1" : "n2");
    for (; sent < 60; sent++) { /* more than the socket takes */
        memset(body, (int)sent, sizeof body);
        ck_assert_int_eq(end_send_body(n1, 1, MESSAGE_FORWARD, body, sizeof body), 0);
    }
    n1->transport->ops->flush(n1->transport);
    RUN_UNTIL(other(n1)->retired != NULL || is_renewed(reloaded));
    ends_run_ms(&ends, 10);
    ck_assert(ends_connected(&ends, NULL));
    tcp_connection_poll(other(n2)->in, UV_READABLE);
    RUN_UNTIL(is_renewed(reloaded) && end_whole_messages(n2) >= sent);
    forget_partial_messages(n2);
    for (unsigned i = 0; i < sent; i++) {
        ck_assert_uint_eq(n2->messages[i].body_bytes, sizeof body);
        ck_assert_uint_eq(n2->messages[i].body[0], i);
    }
    ck_assert_uint_eq(n1->message_count + n2->message_count, sent); /* no hang-up */
    ck_assert_uint_eq(n1->connections[1] + n2->connections[0], connections);
}

TEST(input_that_waits_inside_tls_is_read_without_new_bytes)
{
    static uint8_t body[RECEIVE_BYTES / 8]; /* the last message ends just after a full buffer */
    ends_connect(&ends);
    n2->deaf = true;
    for (unsigned i = 0; i < 8; i++) RUN_UNTIL(end_send_body(n1, 1, MESSAGE_FORWARD, body, sizeof body) == 0);
    RUN_UNTIL(other(n2)->receive.tail == RECEIVE_BYTES);
    n2->deaf = false;
    RUN_UNTIL(end_whole_messages(n2) == 8);
    ck_assert_uint_gt(n2->message_count, 8); /* the last request was announced before it was complete */
    forget_partial_messages(n2);
    ck_assert_uint_eq(n2->messages[7].body_bytes, sizeof body);
}
