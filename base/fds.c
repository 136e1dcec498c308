/* SPDX-License-Identifier: Apache-2.0 */
/* fds.c - passes file descriptors over Unix sockets (SCM_RIGHTS), and identifies the user at the other end.
 *
 * The kernel installs received descriptors in this process before the packet can be examined. Every path that
 * rejects a packet must therefore close them. */
#include "base/fds.h"

#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "base/assert.h"
#include "lockstep/errors.h"

/* Larger than FDS_MAX, so that surplus descriptors normally arrive too. Such a packet can then be distinguished from
 * one that was truncated because this process has reached its descriptor limit. */
enum { RECEIVED_MAX = 16 };

static int error_of(int error)
{
    switch (error) {
    case EAGAIN: return LOCKSTEP_EFULL; /* when sending; fds_receive() reports an empty socket itself */
    case EPIPE:
    case ECONNRESET:
    case ENOTCONN: return LOCKSTEP_ECLOSED;
    case EMSGSIZE: return LOCKSTEP_ETOOBIG;
    default: return LOCKSTEP_EIO;
    }
}

int fds_send(int socket, const void *bytes, size_t count, const int *fds, unsigned fd_count)
{
    union {
        struct cmsghdr header; /* gives the buffer the alignment of a cmsghdr */
        char bytes[CMSG_SPACE(FDS_MAX * sizeof(int))];
    } control;

    /* iov_base is not const, but sendmsg() only reads */
    struct iovec iov = {.iov_base = (void *)(size_t)bytes, .iov_len = count};
    struct msghdr message = {.msg_iov = &iov, .msg_iovlen = 1};

    lk_assert(fd_count <= FDS_MAX);
    lk_assert(count > 0);

    if (fd_count > 0) {
        memset(&control, 0, sizeof control);
        message.msg_control = control.bytes;
        message.msg_controllen = CMSG_SPACE(fd_count * sizeof(int));
        struct cmsghdr *header = CMSG_FIRSTHDR(&message);
        header->cmsg_level = SOL_SOCKET;
        header->cmsg_type = SCM_RIGHTS;
        header->cmsg_len = CMSG_LEN(fd_count * sizeof(int));
        memcpy(CMSG_DATA(header), fds, fd_count * sizeof(int));
    }

    ssize_t sent;
    do {
        sent = sendmsg(socket, &message, MSG_DONTWAIT | MSG_NOSIGNAL);
    } while (sent < 0 && errno == EINTR);

    if (sent < 0) return error_of(errno);
    return (size_t)sent == count ? 0 : LOCKSTEP_EIO;
}

/* Collect the descriptors of all control messages. Returns their number. */
static unsigned received_fds(struct msghdr *message, int ret[RECEIVED_MAX])
{
    unsigned count = 0;
    for (struct cmsghdr *c = CMSG_FIRSTHDR(message); c != NULL; c = CMSG_NXTHDR(message, c)) {
        if (c->cmsg_level != SOL_SOCKET || c->cmsg_type != SCM_RIGHTS) continue;
        size_t bytes = c->cmsg_len - CMSG_LEN(0);
        for (size_t at = 0; at + sizeof(int) <= bytes && count < RECEIVED_MAX; at += sizeof(int))
            memcpy(&ret[count++], CMSG_DATA(c) + at, sizeof(int));
    }
    return count;
}

ssize_t fds_receive(int socket, void *to, size_t capacity, int *ret_fds, unsigned fd_count)
{
    union {
        struct cmsghdr header;
        char bytes[CMSG_SPACE(RECEIVED_MAX * sizeof(int))];
    } control;
    int fds[RECEIVED_MAX];
    struct iovec iov = {.iov_base = to, .iov_len = capacity};
    struct msghdr message = {.msg_iov = &iov, .msg_iovlen = 1};

    if (fd_count > 0) { /* without a control buffer, the kernel itself drops all descriptors */
        message.msg_control = control.bytes;
        message.msg_controllen = sizeof control.bytes;
    }
    lk_assert(fd_count <= FDS_MAX);

    ssize_t got;
    do {
        got = recvmsg(socket, &message, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    } while (got < 0 && errno == EINTR);
    if (got < 0) return errno == EAGAIN ? LOCKSTEP_EUNAVAILABLE : error_of(errno);

    unsigned count = received_fds(&message, fds);
    /* The packet is unusable if either its bytes or its descriptors were cut off. */
    bool truncated = (message.msg_flags & (MSG_TRUNC | MSG_CTRUNC)) != 0;
    /* The kernel dropped descriptors although the buffer had space: this process may not open more. */
    bool is_at_fd_limit = fd_count > 0 && (message.msg_flags & MSG_CTRUNC) != 0 && count < RECEIVED_MAX;

    /* The packet must carry exactly the expected number of descriptors. */
    if (got > 0 && !truncated && count == fd_count) {
        if (fd_count > 0) memcpy(ret_fds, fds, fd_count * sizeof(int));
        return got;
    }

    /* The descriptors of a rejected packet are already installed, and would leak. */
    for (unsigned i = 0; i < count; i++) close(fds[i]);
    if (got == 0) return LOCKSTEP_ECLOSED;
    return is_at_fd_limit ? LOCKSTEP_ENOMEM : LOCKSTEP_EPROTO;
}

/* Read a number from a small file, after skipping `skipped` numbers. Returns `otherwise` if the file cannot be read. */
static unsigned long file_number_read(const char *path, unsigned skipped, unsigned long otherwise)
{
    char text[64] = "", *at = text;
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return otherwise;
    ssize_t got = read(fd, text, sizeof text - 1);
    (void)close(fd);

    for (; skipped > 0; skipped--) (void)strtoul(at, &at, 10);
    return got > 0 ? strtoul(at, NULL, 10) : otherwise;
}

bool fds_user_is_known(uid_t user)
{
    enum { OVERFLOW_UID_DEFAULT = 65534 };
    if (user != file_number_read("/proc/sys/kernel/overflowuid", 0, OVERFLOW_UID_DEFAULT)) return true;

    /* In a user namespace, all unmapped users appear with the overflow id. That id identifies one user only if
     * nobody is unmapped: the third number in uid_map, the length of the first range, must then cover all ids. */
    return file_number_read("/proc/self/uid_map", 2, 0) == UINT32_MAX;
}

bool fds_peer_read(int socket, struct ucred *ret)
{
    socklen_t bytes = sizeof *ret;
    return getsockopt(socket, SOL_SOCKET, SO_PEERCRED, ret, &bytes) == 0 && fds_user_is_known(ret->uid);
}

bool fds_is_same_user(int socket)
{
    struct ucred peer;
    return fds_peer_read(socket, &peer) && peer.uid == geteuid();
}
