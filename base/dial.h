/* SPDX-License-Identifier: Apache-2.0 */
/* dial.h - address parsing, and a TCP connect() that never prevents a server on this host from binding its port.
 * Any thread; never allocates. */
#ifndef LOCKSTEP_BASE_DIAL_H
#define LOCKSTEP_BASE_DIAL_H

#include <stdbool.h>
#include <sys/socket.h>

#include "base/slice.h"

/* Take the first address of a list, and advance *list; it becomes NULL after the last one. A comma or white space,
 * such as a line break, separates addresses. A comma too many gives an empty address. */
struct slice dial_list_take(const char **list);

/* Split HOST:PORT or [IPV6]:PORT. False: another form, or a port that is not a decimal number up to 65535. */
bool dial_address_split(const char *address, char host[256], char port[8]);

/* Begin to connect a non-blocking socket. Returns 0, also if the connection is still in progress, or -1 with errno; the
 * caller then closes the socket. A socket that reaches itself gives ECONNREFUSED, because no server listens there. */
int dial_begin(int fd, const struct sockaddr *address, socklen_t bytes);

#endif
