/* SPDX-License-Identifier: Apache-2.0 */
/* fds.h - sends and receives packets with file descriptors over a connected Unix socket (SOCK_SEQPACKET).
 * Any thread; owns nothing. Never blocks, whatever flags the socket has: MSG_DONTWAIT applies to the call, while
 * O_NONBLOCK would also change the socket for the other process.
 * A packet with too many or too few descriptors is rejected, and the descriptors are closed. Otherwise another process
 * could fill this process's descriptor table.
 * Source: unix(7), recv(2), cmsg(3). */
#ifndef LOCKSTEP_BASE_FDS_H
#define LOCKSTEP_BASE_FDS_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

enum { FDS_MAX = 4 }; /* descriptors in one packet */

/* Send a packet with fd_count descriptors (0..FDS_MAX). The other process receives copies; the caller
 * keeps the originals.
 * ret  0: the whole packet is in the socket. EFULL: the socket accepts no packet now; ECLOSED: the other process is
 *      gone; ETOOBIG; EIO: any other error. */
int fds_send(int socket, const void *bytes, size_t count, const int *fds, unsigned fd_count);

/* Receive a packet of at most `capacity` bytes, with exactly fd_count descriptors (0..FDS_MAX).
 * ret_fds  the descriptors, close-on-exec, owned by the caller; unchanged if the packet is rejected
 * ret      the packet's size, at least 1, or an error:
 *          EUNAVAILABLE  there is no packet now
 *          ECLOSED       the other process is gone, or sent an empty packet
 *          EPROTO        the packet has more than `capacity` bytes, or a different number of descriptors
 *          ENOMEM        this process may not open more descriptors (RLIMIT_NOFILE); the packet is lost, and its
 *                        descriptors are closed
 *          EIO           any other error */
ssize_t fds_receive(int socket, void *to, size_t capacity, int *ret_fds, unsigned fd_count);

/* Whether this id, as the kernel reports it, names one user. In a user namespace, all unmapped users have the same id,
 * usually 65534. Reads /proc. Source: user_namespaces(7). */
bool fds_user_is_known(uid_t user);

/* The process at the other end (SO_PEERCRED). false: its user is not known. */
struct ucred;
bool fds_peer_read(int socket, struct ucred *ret);

/* Whether the process at the other end runs as the same effective user as this process (SO_PEERCRED). Only such a
 * process may read the log, or is trusted to provide a log. */
bool fds_is_same_user(int socket);

#endif
