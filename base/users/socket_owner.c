/* SPDX-License-Identifier: Apache-2.0 */
/* socket_owner.c - looks up one TCP socket by its addresses, through netlink. */
#include "base/users/socket_owner.h"

#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdbool.h>
#include <string.h>
#include <unistd.h>

/* These must follow the C library's headers, which define the same types. */
#include <linux/netfilter_ipv4.h>

#include "lockstep/errors.h"

enum { LOOPBACK_INTERFACE = 1 }; /* in every network namespace */

/* Copy the host of an IPv4 or IPv6 address in the kernel's form, and return the port in network byte order. */
static uint16_t socket_end_copy(const void *address, uint32_t ret_host[4])
{
    const struct sockaddr_in *v4 = address;
    if (v4->sin_family == AF_INET) {
        ret_host[0] = v4->sin_addr.s_addr;
        return v4->sin_port;
    }

    const struct sockaddr_in6 *v6 = address;
    memcpy(ret_host, &v6->sin6_addr, sizeof v6->sin6_addr);
    return v6->sin6_port;
}

/* Describe the socket at `source` that is connected to `destination`, or else the listener at `source`.
 * destination  may be NULL */
static int socket_describe(const struct sockaddr *source, const struct sockaddr *destination, struct inet_diag_msg *ret)
{
    struct {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } request = {.head = {.nlmsg_len = sizeof request, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST},
                 .body = {.sdiag_family = (uint8_t)source->sa_family, .sdiag_protocol = IPPROTO_TCP}};
    struct {
        struct nlmsghdr head;
        struct inet_diag_msg body;
    } answer;

    struct inet_diag_sockid *id = &request.body.id;
    id->idiag_cookie[0] = id->idiag_cookie[1] = INET_DIAG_NOCOOKIE;
    id->idiag_if = LOOPBACK_INTERFACE; /* also matches a socket that is bound to no interface */
    id->idiag_sport = socket_end_copy(source, id->idiag_src);
    if (destination != NULL) id->idiag_dport = socket_end_copy(destination, id->idiag_dst);

    const int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    if (fd < 0) return LOCKSTEP_EIO;

    /* The kernel answers within send(). */
    const bool is_sent = send(fd, &request, sizeof request, 0) == sizeof request;
    const ssize_t bytes = is_sent ? recv(fd, &answer, sizeof answer, 0) : -1;
    (void)close(fd); /* succeeds, and so keeps errno */

    if (bytes < 0) return LOCKSTEP_EIO;
    if (bytes != sizeof answer || answer.head.nlmsg_type != SOCK_DIAG_BY_FAMILY) return LOCKSTEP_ENOTFOUND;

    *ret = answer.body;
    return 0;
}

int socket_owner_of_listener(const struct sockaddr *address, uid_t *ret)
{
    struct inet_diag_msg found;
    const int rc = socket_describe(address, NULL, &found);
    if (rc == 0) *ret = found.idiag_uid;
    return rc;
}

/* The owner of the open socket at `source` that is connected to `destination`. */
static int socket_owner_of_connection(const struct sockaddr_storage *source, const struct sockaddr_storage *destination,
                                      uid_t *ret)
{
    struct inet_diag_msg found;
    const int rc = socket_describe((const struct sockaddr *)source, (const struct sockaddr *)destination, &found);
    if (rc != 0) return rc;

    /* A closed socket has no inode, and the kernel may report it as root's. */
    if (found.idiag_inode == 0) return LOCKSTEP_ENOTFOUND;

    /* The other end is gone, and an unrelated socket uses its port. */
    if (found.idiag_state == TCP_LISTEN || found.idiag_state == TCP_SYN_SENT) return LOCKSTEP_ENOTFOUND;

    *ret = found.idiag_uid;
    return 0;
}

int socket_owner_of_peer(int fd, uid_t *ret)
{
    struct sockaddr_storage ours = {0};
    struct sockaddr_storage theirs = {0};
    if (getsockname(fd, (struct sockaddr *)&ours, &(socklen_t){sizeof ours}) != 0) return LOCKSTEP_EIO;
    if (getpeername(fd, (struct sockaddr *)&theirs, &(socklen_t){sizeof theirs}) != 0) return LOCKSTEP_ENOTFOUND;

    const int rc = socket_owner_of_connection(&theirs, &ours, ret);
    if (rc != LOCKSTEP_ENOTFOUND) return rc;

    /* If the firewall has redirected the connection, the other end is connected to the address that it has dialled.
     * The option has the same number for IPv6. */
    struct sockaddr_storage dialled = {0};
    const int level = ours.ss_family == AF_INET ? IPPROTO_IP : IPPROTO_IPV6;
    if (getsockopt(fd, level, SO_ORIGINAL_DST, &dialled, &(socklen_t){sizeof dialled}) != 0) return LOCKSTEP_ENOTFOUND;
    return socket_owner_of_connection(&theirs, &dialled, ret);
}
