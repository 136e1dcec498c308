/* SPDX-License-Identifier: Apache-2.0 */
/* test_tls_socket.c - the socket layer of TLS, on a pair of sockets. */
#include <errno.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/random.h"
#include "proto/tls/socket.h"
#include "tests/support/certificates.h"
#include "tests/support/unit.h"

static struct tls_context *node, *client;
static struct tls_socket dialler, port;
static uint8_t sent[4 << 20], received[sizeof sent];

static void set_up(void)
{
    struct certificates made;
    certificates_open(&made, "demo");
    node = certificates_context(&made, HOLDER_NODE, "n1");
    client = certificates_context(&made, HOLDER_CLIENT, "billing");
    certificates_close(&made);
}

static void tear_down(void)
{
    tls_socket_close(&dialler);
    tls_socket_close(&port);
    close(dialler.fd);
    close(port.fd);
    tls_context_close(node);
    tls_context_close(client);
}

TEST_FIXTURE(set_up, tear_down);

static void pair_open(struct tls_context *dials, enum tls_mode mode)
{
    int fds[2];
    const struct tls_policy policy = {.context = node, .peers = mode};
    ck_assert_int_eq(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    ck_assert_int_eq(tls_socket_dial(&dialler, fds[0], dials, TLS_PEER_DIALS, "n1"), 0);
    ck_assert_int_eq(tls_socket_accept(&port, fds[1], mode == TLS_OFF ? NULL : &policy), 0);
}

static size_t moved(ssize_t result)
{
    ck_assert(result > 0 || (result < 0 && errno == EAGAIN));
    return result > 0 ? (size_t)result : 0;
}

static void assert_fails(const struct tls_socket *socket, ssize_t result, const char *words)
{
    ck_assert(result == -1 && errno == EPROTO);
    ck_assert_msg(strstr(tls_socket_error(socket, EPROTO), words) != NULL, "%s", tls_socket_error(socket, EPROTO));
}

static size_t any_size(struct random *random, size_t max)
{
    size_t limit = random_chance(random, 1, 2) ? 100 : 400000;
    return random_between(random, 1, MIN(max, limit));
}

TEST_LOOP(bytes_arrive_in_order_through_full_sockets_and_small_buffers, 0, 3)
{
    struct random random;
    random_seed(&random, unit_seed(1));
    random_fill(&random, sent + 1, sizeof sent - 1);
    memset(received, 0, sizeof received);
    pair_open(_i == 0 ? NULL : node, _i == 2 ? TLS_REQUIRE : TLS_ACCEPT);
    for (size_t out = 0, in = 0; in < sizeof sent;) {
        struct iovec parts[4];
        size_t count = 0;
        for (size_t at = out; count < 4 && at < sizeof sent; at += parts[count++].iov_len)
            parts[count] = (struct iovec){sent + at, any_size(&random, sizeof sent - at)};
        if (!tls_socket_is_ready(&dialler)) moved(tls_socket_receive(&dialler, received, 1));
        if (count > 0) out += moved(tls_socket_send(&dialler, parts, count));
        ck_assert_int_eq(tls_socket_flush(&dialler), 0);
        size_t capacity = any_size(&random, sizeof sent - in);
        in += moved(tls_socket_receive(&port, received + in, capacity));
        if (capacity >= TLS_SOCKET_SPACE_BYTES) ck_assert(!tls_socket_has_input(&port));
    }
    ck_assert(memcmp(sent, received, sizeof sent) == 0);
    ck_assert((port.tls == NULL) == (_i == 0));
    shutdown(dialler.fd, SHUT_WR);
    ck_assert_int_eq(tls_socket_receive(&port, received, 1), 0);
}

TEST(plain_text_to_a_tls_port_is_explained_at_both_ends)
{
    pair_open(NULL, TLS_REQUIRE);
    moved(tls_socket_send(&dialler, &(struct iovec){sent, 10}, 1));
    assert_fails(&port, tls_socket_receive(&port, received, 100), "the other end sent plain text");
    assert_fails(&dialler, tls_socket_receive(&dialler, received, 100), "the other end requires TLS");
}

TEST(tls_to_a_plain_port_is_explained_at_both_ends)
{
    pair_open(node, TLS_OFF);
    assert_fails(&port, tls_socket_receive(&port, received, 100), "has no [tls]");
    assert_fails(&dialler, tls_socket_receive(&dialler, received, 100), "answered TLS with plain text");
    ck_assert(tls_peer_is_plaintext(dialler.tls));
}

TEST(a_write_after_a_refusal_reports_the_refusal)
{
    pair_open(client, TLS_REQUIRE);
    moved(tls_socket_receive(&port, received, 100));
    moved(tls_socket_receive(&dialler, received, 100));
    assert_fails(&port, tls_socket_receive(&port, received, 100), "not a node");
    shutdown(port.fd, SHUT_RDWR);
    assert_fails(&dialler, tls_socket_send(&dialler, &(struct iovec){sent, 10}, 1), "rejected our certificate");
}
