/* SPDX-License-Identifier: Apache-2.0 */
/* dial.c - outgoing TCP connections that cannot keep a local server from restarting.
 *
 * While a server is down, the kernel may pick its port as the source port of an outgoing connection. The server can
 * then bind the port again only if both sockets have SO_REUSEADDR, so dial_begin() sets that option.
 *
 * If the connection is meant for that very server, source and destination are equal, and TCP connects the socket to
 * itself (RFC 9293, 3.5: simultaneous open). dial_begin() detects this and reports a refused connection. */
#include "base/dial.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"

#define DIAL_BLANKS " \t\r\n"

int dial_begin(int fd, const struct sockaddr *address, socklen_t bytes)
{
    struct sockaddr_storage own, other;
    socklen_t own_bytes = sizeof own, other_bytes = sizeof other;

    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
    if (connect(fd, address, bytes) != 0 && errno != EINPROGRESS) return -1;

    if (getsockname(fd, (struct sockaddr *)&own, &own_bytes) != 0) return -1;
    /* Prefer the kernel's view of the destination, in which 0.0.0.0 has been replaced by a real address. It is
     * available only if the connection is already established. */
    if (getpeername(fd, (struct sockaddr *)&other, &other_bytes) == 0) address = (struct sockaddr *)&other;
    if (own_bytes != bytes || memcmp(&own, address, bytes) != 0) return 0;

    /* The socket is connected to itself. Make close() reset the connection, because TIME_WAIT would keep the port
     * busy. */
    (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &(struct linger){1, 0}, sizeof(struct linger));
    errno = ECONNREFUSED;
    return -1;
}

struct slice dial_list_take(const char **list)
{
    const char *at = *list + text_mark_bytes(*list, strlen(*list));
    at += strspn(at, DIAL_BLANKS);
    const struct slice address = {at, strcspn(at, "," DIAL_BLANKS)};

    at += address.size + strspn(at + address.size, DIAL_BLANKS);
    *list = *at == ',' ? at + 1 : at;
    if (*at == 0) *list = NULL;
    return address;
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
