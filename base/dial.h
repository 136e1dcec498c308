/* SPDX-License-Identifier: Apache-2.0 */
/* dial.h - connect() for TCP that never keeps a server of this host from its port. Any thread; never allocates. */
#ifndef LOCKSTEP_BASE_DIAL_H
#define LOCKSTEP_BASE_DIAL_H

#include <sys/socket.h>

/* Begin to connect a non-blocking socket. Returns 0, also if the connection is still in progress, or -1 with errno; the
 * caller then closes the socket. A socket that reaches itself gives ECONNREFUSED, because no server listens there. */
int dial_begin(int fd, const struct sockaddr *address, socklen_t bytes);

#endif
