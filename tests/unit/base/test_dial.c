/* SPDX-License-Identifier: Apache-2.0 */
/* test_dial.c - an outgoing connection that has got the port of an absent server. bind() plays the kernel's choice. */
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <unistd.h>

#include "base/dial.h"
#include "tests/support/unit.h"

/* A socket at this address. Port 0 is replaced by a free port. */
static int socket_at(struct sockaddr_in *at, bool listens)
{
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    at->sin_family = AF_INET;
    at->sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    ck_assert_int_eq(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){listens}, sizeof(int)), 0);
    ck_assert_int_eq(bind(fd, (struct sockaddr *)at, sizeof *at), 0);
    ck_assert_int_eq(getsockname(fd, (struct sockaddr *)at, &(socklen_t){sizeof *at}), 0);
    if (listens) ck_assert_int_eq(listen(fd, 1), 0);
    return fd;
}

TEST(a_socket_that_reaches_itself_is_refused)
{
    struct sockaddr_in absent = {0};
    int fd = socket_at(&absent, false);
    ck_assert_int_eq(dial_begin(fd, (struct sockaddr *)&absent, sizeof absent), -1);
    ck_assert_int_eq(errno, ECONNREFUSED);
    close(fd);
}

TEST(a_server_listens_beside_a_connection_that_has_its_port)
{
    struct sockaddr_in absent = {0}, other = {0};
    int listener = socket_at(&other, true), fd = socket_at(&absent, false);
    ck_assert_int_eq(dial_begin(fd, (struct sockaddr *)&other, sizeof other), 0);
    close(socket_at(&absent, true));
    close(fd);
    close(listener);
}
