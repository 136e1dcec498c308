/* SPDX-License-Identifier: Apache-2.0 */
/* dial.c - see dial.h. While a server is away, the kernel may give its port to an outgoing connection.
 * 1  If that connection is meant for the server, TCP connects the socket to itself (RFC 9293, 3.5: simultaneous open).
 * 2  A connection to any other address holds the port too. The server can bind it only if both have SO_REUSEADDR. */
#include "base/dial.h"

#include <errno.h>
#include <string.h>

int dial_begin(int fd, const struct sockaddr *address, socklen_t bytes)
{
    struct sockaddr_storage own, other;
    socklen_t own_bytes = sizeof own, other_bytes = sizeof other;
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (connect(fd, address, bytes) != 0 && errno != EINPROGRESS) return -1;
    if (getsockname(fd, (struct sockaddr *)&own, &own_bytes) != 0) return -1;
    /* The kernel's form of the address is better: it has replaced 0.0.0.0. But it is known only once connected. */
    if (getpeername(fd, (struct sockaddr *)&other, &other_bytes) == 0) address = (struct sockaddr *)&other;
    if (own_bytes != bytes || memcmp(&own, address, bytes) != 0) return 0;
    (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger)); /* no TIME_WAIT */
    errno = ECONNREFUSED;
    return -1;
}
