/* SPDX-License-Identifier: Apache-2.0 */
/* resolve.h - looks up host names without blocking the owner's thread.
 * getaddrinfo() may wait for a name server for a long time. Each lookup therefore has a thread of its own, which uses
 * only the data of that lookup. The owner may drop a lookup at any time; the last user frees the memory.
 * Thread: the owner's. Source: libcurl's threaded resolver. */
#ifndef LOCKSTEP_BASE_RESOLVE_H
#define LOCKSTEP_BASE_RESOLVE_H

#include <netdb.h>
#include <stdbool.h>

struct lookup;

/* The address of a numeric host, without a thread. NULL = host is a name. Free the result with freeaddrinfo(). */
struct addrinfo *resolve_numeric(const char *host, const char *port);

/* Start a lookup. Allocates. Returns 0 or an errno. */
int lookup_start(const char *host, const char *port, struct lookup **ret);

/* A descriptor that becomes readable when the lookup is done. It stays open until lookup_drop(). */
int lookup_fd(const struct lookup *lookup);
bool lookup_done(const struct lookup *lookup);

/* After the lookup is done: 0 and the addresses, valid until lookup_drop(); or the error code of getaddrinfo(). */
int lookup_result(const struct lookup *lookup, const struct addrinfo **ret);

void lookup_drop(struct lookup *lookup); /* allowed before the lookup is done; takes NULL */

#endif
