/* SPDX-License-Identifier: Apache-2.0 */
/* socket.c - moves records between a socket and the TLS codec, many in each system call. Thread: the owner's.
 * No close_notify is sent: peer messages and HTTP/2 frames have lengths, so a truncated stream is noticed.
 *
 * The functions behave like send() and recv() on a non-blocking socket, with or without TLS, so callers need only
 * one code path. A TLS failure appears as EPROTO, and tls_socket_error() gives the reason. */
#include "proto/tls/socket.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>

#include "lockstep/errors.h"

enum { BATCH_BYTES = 16 * (TLS_RECORD_BYTES + TLS_RECORD_OVERHEAD_BYTES) };

struct tls_socket_buffers {
    uint8_t in[BATCH_BYTES], out[BATCH_BYTES];
};

static int tls_socket_fail(int error)
{
    errno = error;
    return -1;
}

static const char *tls_socket_why(const struct tls_socket *socket)
{
    return socket->tls != NULL ? tls_why(socket->tls) : socket->why;
}

static int tls_socket_open(struct tls_socket *socket, int fd, struct tls_context *context, enum tls_role role,
                           const char *node)
{
    *socket = (struct tls_socket){.fd = fd};
    if (context == NULL) return 0;

    socket->buffers = malloc(sizeof *socket->buffers);
    int rc = socket->buffers != NULL ? tls_open(context, role, node, &socket->tls) : LOCKSTEP_ENOMEM;
    if (rc != 0) tls_socket_close(socket);
    return rc;
}

int tls_socket_dial(struct tls_socket *socket, int fd, struct tls_context *context, enum tls_role role,
                    const char *node)
{
    int rc = tls_socket_open(socket, fd, context, role, node);
    if (rc == 0) (void)tls_socket_flush(socket); /* a broken socket fails again in the next call */
    return rc;
}

int tls_socket_accept(struct tls_socket *socket, int fd, const struct tls_policy *policy)
{
    int rc = tls_socket_open(socket, fd, policy != NULL ? policy->context : NULL, TLS_PEER_PORT, NULL);

    /* Unless TLS is required, the first received byte decides between TLS and plaintext. */
    socket->undecided = policy == NULL || policy->peers != TLS_REQUIRE;
    return rc;
}

void tls_socket_close(struct tls_socket *socket)
{
    tls_close(socket->tls);
    free(socket->buffers);
    *socket = (struct tls_socket){.fd = socket->fd};
}

/* --- sending --- */

/* Fill the empty output buffer. Returns the bytes of plain text that were taken. */
static size_t tls_socket_encrypt(struct tls_socket *socket, const struct iovec *parts, size_t count)
{
    size_t taken;
    socket->out.at = socket->buffers->out;
    socket->out.left = tls_encrypt(socket->tls, parts, count, socket->buffers->out, BATCH_BYTES, &taken);
    return taken;
}

/* Send pending encrypted output until the socket is full. Returns false only if the connection is broken. */
static bool tls_socket_write(struct tls_socket *socket)
{
    while (tls_socket_has_output(socket)) {
        if (socket->out.left == 0) (void)tls_socket_encrypt(socket, NULL, 0); /* fetch handshake messages and alerts */
        ssize_t sent = send(socket->fd, socket->out.at, socket->out.left, MSG_NOSIGNAL);
        if (sent < 0) return errno == EAGAIN || errno == EINTR || errno == ENOBUFS;

        socket->out.at += sent;
        socket->out.left -= (size_t)sent;
        if (socket->out.left > 0) break;
    }
    return true;
}

/* Handle a failed write. If the other end rejected us and closed, the reason is still in the socket, and is more
 * useful than EPIPE. */
static int tls_socket_fail_write(struct tls_socket *socket)
{
    int error = errno;
    uint8_t answer[sizeof TLS_ANSWER_TO_PLAIN];
    bool may_be_refused = !socket->heard && (error == EPIPE || error == ECONNRESET);
    if (may_be_refused && tls_socket_receive(socket, answer, sizeof answer) < 0 && errno == EPROTO) return -1;
    return tls_socket_fail(error);
}

int tls_socket_flush(struct tls_socket *socket)
{
    return tls_socket_write(socket) ? 0 : tls_socket_fail_write(socket);
}

/* Encrypt and send. Returns the plaintext bytes accepted, some of which may still wait in the output buffer, or -1
 * with errno. */
static ssize_t tls_socket_send_records(struct tls_socket *socket, const struct iovec *parts, size_t count)
{
    size_t total = 0, offset = 0; /* offset: bytes of parts[0] that are taken */
    if (tls_socket_flush(socket) != 0) return -1;

    /* Encrypt one buffer at a time, and stop when the socket is full. */
    while (count > 0 && tls_is_ready(socket->tls) && !tls_socket_has_output(socket)) {
        struct iovec rest = *parts;
        if (offset > 0) rest = (struct iovec){(uint8_t *)rest.iov_base + offset, rest.iov_len - offset};
        size_t taken = offset > 0 ? tls_socket_encrypt(socket, &rest, 1) : tls_socket_encrypt(socket, parts, count);
        total += taken;

        offset += taken;
        while (count > 0 && offset >= parts->iov_len) {
            offset -= parts->iov_len;
            parts++;
            count--;
        }

        if (tls_socket_flush(socket) != 0) return -1;
    }

    if (tls_why(socket->tls) != NULL) return tls_socket_fail(EPROTO);
    return total > 0 || count == 0 ? (ssize_t)total : tls_socket_fail(EAGAIN);
}

ssize_t tls_socket_send(struct tls_socket *socket, const struct iovec *parts, size_t count)
{
    if (socket->tls != NULL) return tls_socket_send_records(socket, parts, count);

    const struct msghdr message = {.msg_iov = (struct iovec *)parts, .msg_iovlen = count};
    ssize_t sent = sendmsg(socket->fd, &message, MSG_NOSIGNAL);
    return sent >= 0 ? sent : tls_socket_fail_write(socket);
}

/* --- receiving --- */

/* Choose TLS or plain text by the first byte. Returns 1, or the result for the caller. */
static ssize_t tls_socket_detect_tls(struct tls_socket *socket)
{
    uint8_t first;
    ssize_t got = recv(socket->fd, &first, 1, MSG_PEEK);
    if (got <= 0) return got;

    socket->undecided = false;
    if (first != TLS_FIRST_BYTE) {
        tls_socket_close(socket); /* drops only the codec; the connection continues in plaintext */
    } else if (socket->tls == NULL) {
        (void)send(socket->fd, PLAIN_ANSWER_TO_TLS, sizeof PLAIN_ANSWER_TO_TLS - 1, MSG_NOSIGNAL);
        socket->why = TLS_WHY_TLS_CAME;
        return tls_socket_fail(EPROTO);
    }
    return 1;
}

static ssize_t tls_socket_receive_plain(struct tls_socket *socket, void *to, size_t capacity)
{
    const size_t answer_bytes = sizeof TLS_ANSWER_TO_PLAIN - 1;
    ssize_t got = recv(socket->fd, to, capacity, 0);
    if (socket->heard || got != (ssize_t)answer_bytes || memcmp(to, TLS_ANSWER_TO_PLAIN, answer_bytes) != 0) return got;

    /* The first bytes were exactly the alert that a TLS port sends to a plaintext client. */
    socket->why = "the other end requires TLS, but we sent plain text; connect with the cluster's CA and a certificate";
    return tls_socket_fail(EPROTO);
}

/* Read and decrypt. Input that yields no plaintext, such as a handshake message or part of a record, gives EAGAIN. */
static ssize_t tls_socket_receive_records(struct tls_socket *socket, void *to, size_t capacity)
{
    if (!tls_socket_has_input(socket)) {
        /* Leave space for the record that the previous read began. */
        size_t wanted = MAX(capacity, (size_t)TLS_SOCKET_SPACE_BYTES) - TLS_RECORD_BYTES;
        ssize_t got = recv(socket->fd, socket->buffers->in, MIN(wanted, sizeof socket->buffers->in), 0);
        if (got <= 0) return got;
        socket->in = (struct tls_input){socket->buffers->in, (size_t)got};
    }

    size_t bytes;
    int rc = tls_decrypt(socket->tls, &socket->in, to, capacity, &bytes);
    if (tls_has_output(socket->tls)) (void)tls_socket_write(socket); /* a broken socket fails in the next read */

    if (rc == LOCKSTEP_ECLOSED) return (ssize_t)bytes;
    if (rc != 0) return tls_socket_fail(EPROTO);
    return bytes > 0 ? (ssize_t)bytes : tls_socket_fail(EAGAIN);
}

ssize_t tls_socket_receive(struct tls_socket *socket, void *to, size_t capacity)
{
    if (tls_socket_why(socket) != NULL) return tls_socket_fail(EPROTO);
    ssize_t got = socket->undecided ? tls_socket_detect_tls(socket) : 1;
    if (got <= 0) return got;

    got = socket->tls != NULL ? tls_socket_receive_records(socket, to, capacity)
                              : tls_socket_receive_plain(socket, to, capacity);
    socket->heard |= got > 0;
    return got;
}

/* --- accessors --- */

bool tls_socket_is_ready(const struct tls_socket *socket)
{
    return socket->tls == NULL || tls_is_ready(socket->tls);
}

bool tls_socket_has_input(const struct tls_socket *socket)
{
    return socket->tls != NULL && (socket->in.left > 0 || tls_has_input(socket->tls));
}

bool tls_socket_has_output(const struct tls_socket *socket)
{
    return socket->tls != NULL && (socket->out.left > 0 || tls_has_output(socket->tls));
}

const char *tls_socket_error(const struct tls_socket *socket, int error)
{
    return tls_socket_why(socket) != NULL ? tls_socket_why(socket) : strerror(error);
}
