/* SPDX-License-Identifier: Apache-2.0 */
/* socket_owner.h - asks the kernel which user owns a TCP socket in this network namespace. Any thread; owns nothing.
 * No function blocks, and none takes longer with more sockets. Each opens one descriptor for a moment.
 * A user that our user namespace does not map is reported with the overflow id: see fds_user_is_known().
 * Source: sock_diag(7). */
#ifndef LOCKSTEP_BASE_USERS_SOCKET_OWNER_H
#define LOCKSTEP_BASE_USERS_SOCKET_OWNER_H

#include <sys/socket.h>
#include <sys/types.h>

/* The owner of the listening socket that a connection to this local address would reach.
 * Errors  ENOTFOUND: there is no such socket, or the kernel lacks sock_diag for TCP
 *         EIO: the kernel could not be asked, see errno */
int socket_owner_of_listener(const struct sockaddr *address, uid_t *ret);

/* The owner of the other end of a connected socket. Errors are as above. An end that is closed, or is not accepted
 * yet, has no owner. An accepted connection may have come through a port that the firewall redirects. */
int socket_owner_of_peer(int fd, uid_t *ret);

#endif
