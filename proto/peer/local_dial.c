/* SPDX-License-Identifier: Apache-2.0 */
/* local_dial.c - the reader's side of the shared-memory handshake. The reader connects to the node's Unix socket and
 * sends one packet. The node replies with a rejection, or with the file descriptors of the shared memory. */
#include "proto/peer/local_dial.h"

#include <errno.h>
#include <unistd.h>

#include "base/fds.h"
#include "lockstep/errors.h"

int local_dial(const struct local_handshake *handshake, int *ret_socket)
{
    struct sockaddr_un address;
    uint8_t packet[LOCAL_HANDSHAKE_BYTES];
    socklen_t bytes = local_address(handshake->cluster_id, handshake->wanted_id, &address);
    int rc, fd = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return LOCKSTEP_ENOMEM;

    /* A Unix socket connects immediately or fails. EAGAIN means that the backlog is full. */
    rc = connect(fd, (const struct sockaddr *)&address, bytes) == 0 ? 0 : LOCKSTEP_EUNREACHABLE;

    /* Any user can bind an abstract name, so check the listener before sending anything. */
    if (rc == 0 && !fds_is_same_user(fd)) rc = LOCKSTEP_EFOREIGN;
    local_handshake_write(handshake, packet);
    if (rc == 0 && fds_send(fd, packet, sizeof packet, NULL, 0) != 0) rc = LOCKSTEP_ECLOSED;
    if (rc != 0) {
        close(fd);
        return rc;
    }

    *ret_socket = fd;
    return 0;
}

int local_greeted(int socket, struct local_reply *ret, int ret_fds[LOCAL_FDS])
{
    uint8_t packet[LOCAL_REPLY_BYTES];
    struct local_reply reply;

    /* A rejection brings no descriptors, so the packet must be examined before the descriptors are received. */
    ssize_t peeked_bytes = recv(socket, packet, sizeof packet, MSG_PEEK | MSG_DONTWAIT);
    if (peeked_bytes < 0 && (errno == EAGAIN || errno == EINTR)) return LOCKSTEP_EUNAVAILABLE;
    if (peeked_bytes <= 0) return LOCKSTEP_ECLOSED;
    int rc = local_reply_read(packet, (size_t)peeked_bytes, &reply);
    if (rc != 0) return rc;

    ssize_t got = fds_receive(socket, packet, sizeof packet, ret_fds, reply.error == 0 ? LOCAL_FDS : 0);
    if (got < 0) return got == LOCKSTEP_ENOMEM ? LOCKSTEP_ENOMEM : LOCKSTEP_EPROTO;
    *ret = reply;
    return 0;
}
