/* SPDX-License-Identifier: Apache-2.0 */
/* socket.h - recv() and sendmsg() on a connected, non-blocking socket, with TLS or in plain text. For the few busy
 * connections of peers and of the C client. Thread: the owner's. Owns: the codec and two buffers, but not the
 * descriptor.
 *
 * TLS adds three duties for the caller:
 * 1  tls_socket_receive() drives the handshake. Until tls_socket_is_ready(), sending gives EAGAIN: wait for input.
 * 2  While tls_socket_has_output(), wait until the socket is writable and call tls_socket_flush().
 * 3  While tls_socket_has_input(), receive without waiting. A caller that always offers TLS_SOCKET_SPACE_BYTES of space
 *    leaves no input behind. */
#ifndef LOCKSTEP_PROTO_TLS_SOCKET_H
#define LOCKSTEP_PROTO_TLS_SOCKET_H

#include <sys/types.h>

#include "proto/tls/tls.h"

enum { TLS_SOCKET_SPACE_BYTES = 2 * TLS_RECORD_BYTES };

/* The caller may read `fd` and `tls`. */
struct tls_socket {
    int fd;
    struct tls *tls; /* NULL = plain text */
    struct tls_socket_buffers *buffers;
    struct tls_input in, out; /* records that are not yet decrypted, and not yet sent */
    bool undecided;           /* accepted: the first byte will tell whether the other end speaks TLS */
    bool heard;               /* the caller has received bytes */
    const char *why;          /* a failure outside the codec */
};

/* Begin on a socket whose connect() has finished, and send the first message of the handshake.
 * context  NULL = plain text
 * role, node  as for tls_open()
 * Returns 0 or LOCKSTEP_ENOMEM. */
int tls_socket_dial(struct tls_socket *socket, int fd, struct tls_context *context, enum tls_role role,
                    const char *node);

/* Begin on an accepted socket of the peer port. policy  NULL = plain text only. Returns 0 or LOCKSTEP_ENOMEM. */
int tls_socket_accept(struct tls_socket *socket, int fd, const struct tls_policy *policy);

/* Drops unsent output. Takes a zeroed or closed struct. */
void tls_socket_close(struct tls_socket *socket);

/* Like recv(), with one read from the socket. errno EPROTO: TLS failed, see tls_socket_error(). */
ssize_t tls_socket_receive(struct tls_socket *socket, void *to, size_t capacity);

/* Like sendmsg() with MSG_NOSIGNAL. The bytes that count as sent are copied. A short count means a full socket. */
ssize_t tls_socket_send(struct tls_socket *socket, const struct iovec *parts, size_t count);

/* Send waiting output. Returns 0, also if the socket is full, or -1 with errno. */
int tls_socket_flush(struct tls_socket *socket);

bool tls_socket_is_ready(const struct tls_socket *socket);
bool tls_socket_has_input(const struct tls_socket *socket);
bool tls_socket_has_output(const struct tls_socket *socket);

/* Like strerror(), but returns the TLS error message if TLS failed. Valid until tls_socket_close(). */
const char *tls_socket_error(const struct tls_socket *socket, int error);

#endif
