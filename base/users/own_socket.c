/* SPDX-License-Identifier: Apache-2.0 */
/* own_socket.c - binds and dials the Unix socket that accompanies a node's client port.
 *
 * Unlike TCP, a Unix socket tells each end the user id of the other, so a node can trust its own user without
 * certificates. The socket has the abstract name "lockstep/client/HOST:PORT". Abstract names have no file
 * permissions, so another user could bind the name first. A client therefore checks that the listener is the
 * expected user, which can be the owner of the TCP port.
 * Source: unix(7): abstract names, SO_PEERCRED. */
#include "base/users/own_socket.h"

#include <netdb.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/fds.h"
#include "base/users/socket_owner.h"

struct numeric_address {
    char host[64], port[8];
};

static bool numeric_address_of(const struct sockaddr *address, socklen_t bytes, struct numeric_address *ret)
{
    return getnameinfo(address, bytes, ret->host, sizeof ret->host, ret->port, sizeof ret->port,
                       NI_NUMERICHOST | NI_NUMERICSERV) == 0;
}

/* Make a socket, and bind it to the name of this address or connect it to that name. */
static int own_socket_open(const char *host, const char *port, bool binds)
{
    struct sockaddr_un name = {.sun_family = AF_UNIX}; /* sun_path[0] stays 0: the name is abstract */
    int length = snprintf(name.sun_path + 1, sizeof name.sun_path - 1, "lockstep/client/%s:%s", host, port);
    socklen_t bytes = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + (size_t)length);

    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) return -1;
    int rc = binds ? bind(fd, (struct sockaddr *)&name, bytes) : connect(fd, (struct sockaddr *)&name, bytes);
    if (rc == 0) return fd;

    (void)close(fd); /* succeeds, and so keeps errno */
    return -1;
}

int own_socket_bind(int tcp_socket)
{
    struct sockaddr_storage address;
    struct numeric_address text;
    socklen_t bytes = sizeof address;
    if (getsockname(tcp_socket, (struct sockaddr *)&address, &bytes) != 0) return -1;
    if (!numeric_address_of((struct sockaddr *)&address, bytes, &text)) return -1;
    return own_socket_open(text.host, text.port, true);
}

/* Whether the address belongs to this host. For a local destination, the kernel chooses the same address as the
 * source. Connecting a datagram socket reveals that choice without sending anything. */
static bool address_is_of_this_host(const struct sockaddr *address, socklen_t address_bytes, const char *host)
{
    struct sockaddr_storage source;
    struct numeric_address text;
    socklen_t bytes = sizeof source;
    if (strncmp(host, "127.", 4) == 0) return true;

    int fd = socket(address->sa_family, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return false;
    bool is_known = connect(fd, address, address_bytes) == 0 &&
                    getsockname(fd, (struct sockaddr *)&source, &bytes) == 0 &&
                    numeric_address_of((struct sockaddr *)&source, bytes, &text);
    (void)close(fd);
    return is_known && strcmp(text.host, host) == 0;
}

/* Connect, and check the listener's user, because another user may have taken the name. */
static int own_socket_dial_name(const char *host, const char *port, uid_t user)
{
    struct ucred other;
    int fd = own_socket_open(host, port, false);
    if (fd < 0 || (fds_peer_read(fd, &other) && other.uid == user)) return fd;
    (void)close(fd);
    return -1;
}

int own_socket_dial(const struct sockaddr *address, socklen_t address_bytes, uid_t user)
{
    struct numeric_address text;
    if (!numeric_address_of(address, address_bytes, &text)) return -1;

    bool is_here = address_is_of_this_host(address, address_bytes, text.host);

    /* If the port's owner cannot be determined, trust only our own user. */
    if (user == OWN_SOCKET_PORT_OWNER && !(is_here && socket_owner_of_listener(address, &user) == 0)) user = geteuid();

    int fd = own_socket_dial_name(text.host, text.port, user);
    if (fd >= 0 || !is_here) return fd;

    /* The node may be listening on a wildcard address. */
    if (address->sa_family == AF_INET) fd = own_socket_dial_name("0.0.0.0", text.port, user);
    return fd >= 0 ? fd : own_socket_dial_name("::", text.port, user);
}
