/* SPDX-License-Identifier: Apache-2.0 */
/* test_local_users.c - the user at the other end of a real loopback connection. */
#include <arpa/inet.h>
#include <string.h>
#include <sys/resource.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "base/users/local_users.h"
#include "tests/support/unit.h"

struct pair {
    int client, server;
};

/* Connect to a listener on 127.0.0.1. An IPv6 client uses a mapped address, as Java does. */
static struct pair pair_open(int client_family)
{
    struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    const int listener = socket(AF_INET, SOCK_STREAM, 0);
    ck_assert_int_ge(listener, 0);
    ck_assert_int_eq(bind(listener, (struct sockaddr *)&v4, sizeof v4), 0);
    ck_assert_int_eq(listen(listener, 1), 0);
    ck_assert_int_eq(getsockname(listener, (struct sockaddr *)&v4, &(socklen_t){sizeof v4}), 0);

    struct sockaddr_in6 v6 = {.sin6_family = AF_INET6, .sin6_port = v4.sin_port};
    ck_assert_int_eq(inet_pton(AF_INET6, "::ffff:127.0.0.1", &v6.sin6_addr), 1);

    struct pair pair = {.client = socket(client_family, SOCK_STREAM, 0)};
    ck_assert_int_ge(pair.client, 0);
    if (client_family == AF_INET)
        ck_assert_int_eq(connect(pair.client, (struct sockaddr *)&v4, sizeof v4), 0);
    else
        ck_assert_int_eq(connect(pair.client, (struct sockaddr *)&v6, sizeof v6), 0);

    pair.server = accept(listener, NULL, NULL);
    ck_assert_int_ge(pair.server, 0);
    close(listener);
    return pair;
}

static struct local_users default_users(void)
{
    struct local_users users;
    char why[512];
    ck_assert_int_eq(local_users_read("", &users, why, sizeof why), 0);
    ck_assert_msg(local_users_probe(&users, why, sizeof why) == 0, "%s", why);
    return users;
}

TEST_LOOP(only_a_listed_user_is_admitted_also_after_it_has_stopped_sending, 0, 2) /* TL5 */
{
    const struct local_users users = default_users();
    const struct pair pair = pair_open(_i == 0 ? AF_INET : AF_INET6);
    ck_assert_int_eq(local_users_check(&users, pair.server).kind, LOCAL_USER_ADMITTED);

    ck_assert_int_eq(shutdown(pair.client, SHUT_WR), 0);
    ck_assert_int_eq(local_users_check(&users, pair.server).kind, LOCAL_USER_ADMITTED);

    const struct local_users others = {.count = 1, .ids = {geteuid() + 1}};
    const struct local_user user = local_users_check(&others, pair.server);
    ck_assert_int_eq(user.kind, LOCAL_USER_UNLISTED);
    ck_assert_uint_eq(user.id, geteuid());
    close(pair.client);
    close(pair.server);
}

TEST_LOOP(a_client_that_has_closed_or_reset_its_connection_does_not_count_as_root, 0, 2) /* TL5 */
{
    const struct local_users users = default_users();
    const struct pair pair = pair_open(AF_INET);
    const struct linger linger = {.l_onoff = _i};
    ck_assert_int_eq(setsockopt(pair.client, SOL_SOCKET, SO_LINGER, &linger, sizeof linger), 0);
    close(pair.client);

    ck_assert_int_eq(local_users_check(&users, pair.server).kind, LOCAL_USER_GONE);
    close(pair.server);
}

TEST(if_the_kernel_cannot_be_asked_only_the_wildcard_admits_anybody) /* TL5 */
{
    struct local_users users = default_users();
    const struct pair pair = pair_open(AF_INET);
    char why[512];
    struct rlimit before;
    ck_assert_int_eq(getrlimit(RLIMIT_NOFILE, &before), 0);

    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &(struct rlimit){0, before.rlim_max}), 0);
    const struct local_user without_wildcard = local_users_check(&users, pair.server);
    const int probed = local_users_probe(&users, why, sizeof why);
    users.admits_all = true;
    const struct local_user with_wildcard = local_users_check(&users, pair.server);
    ck_assert_int_eq(setrlimit(RLIMIT_NOFILE, &before), 0);

    ck_assert_int_eq(without_wildcard.kind, LOCAL_USER_UNKNOWN);
    ck_assert_int_eq(probed, LOCKSTEP_EINVAL);
    ck_assert_ptr_nonnull(strstr(why, "AF_NETLINK"));
    ck_assert_int_eq(with_wildcard.kind, LOCAL_USER_ADMITTED);
    close(pair.client);
    close(pair.server);
}
