/* SPDX-License-Identifier: Apache-2.0 */
/* local_dial.h - connects to a node of this host, for followers and observers: the first two packets of
 * local_packet.h.
 * Any thread; owns nothing. Never blocks. */
#ifndef LOCKSTEP_PROTO_PEER_LOCAL_DIAL_H
#define LOCKSTEP_PROTO_PEER_LOCAL_DIAL_H

#include "proto/peer/local_packet.h"

/* Connect to the member handshake->wanted_id and send the handshake.
 * ret_socket  owned by the caller: SOCK_SEQPACKET, close-on-exec, non-blocking. Read the reply with local_greeted().
 * EUNREACHABLE: no process of this host and network namespace has the member's name, or the process is busy;
 * EFOREIGN: the process runs as another user; ECLOSED: the process closed the connection; ENOMEM: no socket
 * available, see errno. */
int local_dial(const struct local_handshake *handshake, int *ret_socket);

/* Read the node's reply. 0: *ret holds a valid reply. If ret->error is 0, the reply brought the ring and the page:
 * ret_fds  owned by the caller, close-on-exec; unchanged if ret->error is not 0
 * EUNAVAILABLE: no reply yet; ECLOSED: the node closed the connection without a reply; EVERSION, EPROTO: as
 * local_reply_read(), or wrong descriptors; ENOMEM: this process has no free descriptors. Close the socket after any
 * error except EUNAVAILABLE. */
int local_greeted(int socket, struct local_reply *ret, int ret_fds[LOCAL_FDS]);

#endif
