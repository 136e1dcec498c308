/* SPDX-License-Identifier: Apache-2.0 */
/* own_socket.h - the Unix socket on which a node serves its own user (U8), with the client protocol in plaintext.
 * The abstract socket name is derived from the client port's address, so clients need no file or setting. Anyone can
 * bind or dial such a name, so each end checks the other's user id. Any thread; never blocks. */
#ifndef LOCKSTEP_BASE_USERS_OWN_SOCKET_H
#define LOCKSTEP_BASE_USERS_OWN_SOCKET_H

#include <stdint.h>
#include <sys/socket.h>

/* Make the socket that belongs to this bound TCP socket. The caller listens on it.
 * Returns the descriptor, non-blocking and close-on-exec; or -1 with errno. */
int own_socket_bind(int tcp_socket);

/* As `user`: the user who listens on the TCP port, or the caller's user if the kernel does not tell. */
#define OWN_SOCKET_PORT_OWNER ((uid_t)UINT32_MAX)

/* Connect to the node that a TCP connection to this address would reach, if that node runs in this network namespace
 * as `user`. Returns the connected descriptor, non-blocking and close-on-exec; -1: there is no such node. */
int own_socket_dial(const struct sockaddr *address, socklen_t address_bytes, uid_t user);

#endif
