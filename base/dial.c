/* SPDX-License-Identifier: Apache-2.0 */
/* dial.c - see dial.h. While a server is down, the kernel may give its port to an outgoing connection.
 * 1  If that connection is meant for the server, TCP connects the socket to itself (RFC 9293, 3.5: simultaneous open).
 * 2  A connection to any other address holds the port too. The server can bind it only if both have SO_REUSEADDR. */
#include "base/dial.h"

#include <errno.h>
#include <stdlib.h>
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

    /* The socket is connected to itself. Make close() reset the connection, because TIME_WAIT would keep the port
     * busy. */
    (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger));
    errno = ECONNREFUSED;
    return -1;
}

bool dial_address_split(const char *address, char host[256], char port[8])
{
    const char *colon = strrchr(address, ':');
    if (colon == NULL) return false;

    const char *from = address;
    size_t length = (size_t)(colon - address);
    if (*from == '[') {
        if (length < 3 || colon[-1] != ']') return false;
        from++;
        length -= 2;
    } else if (memchr(from, ':', length) != NULL) {
        return false; /* an IPv6 address without brackets is ambiguous */
    }

    size_t digits = strlen(colon + 1);
    if (length == 0 || length > 255 || digits == 0 || digits > 5) return false;
    if (strspn(colon + 1, "0123456789") != digits) return false;
    if (strtoul(colon + 1, NULL, 10) > 65535) return false;

    memcpy(host, from, length);
    host[length] = 0;
    memcpy(port, colon + 1, digits + 1);
    return true;
}
