/* SPDX-License-Identifier: Apache-2.0 */
/* local_users.c - reads the setting allow_users, and checks connections against it.
 *
 * The list never contains the overflow id of a user namespace, which stands for all users outside it. A check can
 * therefore simply compare ids. */
#include "base/users/local_users.h"

#include <errno.h>
#include <netinet/in.h>
#include <pwd.h>
#include <string.h>
#include <unistd.h>

#include "base/fds.h"
#include "base/slice.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "base/users/socket_owner.h"

#define ADMIT_ALL_ADVICE "write allow_users = [\"*\"] to admit every user of this host"

/* Find the id of a user who is given by name or by number. */
static bool local_user_find(const char *name, uid_t *ret)
{
    uint64_t number = 0;
    if (text_parse_u64(name, &number) && number < UINT32_MAX) {
        *ret = (uid_t)number;
        return true;
    }

    struct passwd entry;
    struct passwd *found = NULL;
    char strings[16384];
    if (getpwnam_r(name, &entry, strings, sizeof strings, &found) != 0 || found == NULL) return false;

    *ret = entry.pw_uid;
    return true;
}

int local_users_read(const char *list, struct local_users *ret, char *why, size_t why_capacity)
{
    struct local_users users = {.count = 2, .ids = {0, geteuid()}};

    for (struct slice rest = slice_of(list); rest.size > 0;) {
        const struct slice item = slice_split(&rest, ',');
        if (slice_is(item, "*")) {
            users.admits_all = true;
            continue;
        }

        char name[256] = "";
        uid_t id = 0;
        text_append(name, sizeof name, "%.*s", SLICE_WHOLE(item));
        if (!local_user_find(name, &id))
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                             "allow_users has \"%s\", which is not a user of this host; write a user's name or id",
                             name);
        if (!fds_user_is_known(id))
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                             "allow_users has \"%s\", whose id stands for all users outside this user namespace; "
                             "remove it, or " ADMIT_ALL_ADVICE,
                             name);
        if (users.count == sizeof users.ids / sizeof *users.ids)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "allow_users has more than %d users; use [tls]",
                             LOCAL_USERS_LISTED_MAX);

        users.ids[users.count++] = id;
    }

    *ret = users;
    return 0;
}

/* Ask for the owner of a socket of our own. Returns NULL if the answer is right, and otherwise what is wrong. */
static const char *local_users_probe_kernel(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    struct sockaddr *generic = (struct sockaddr *)&address;
    const int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) return strerror(errno);

    uid_t owner = 0;
    const bool listens = bind(fd, generic, sizeof address) == 0 && listen(fd, 1) == 0 &&
                         getsockname(fd, generic, &(socklen_t){sizeof address}) == 0;
    const int rc = listens ? socket_owner_of_listener(generic, &owner) : LOCKSTEP_EIO;
    (void)close(fd); /* succeeds, and so keeps errno */

    if (rc == LOCKSTEP_EIO) return strerror(errno);
    if (rc != 0 || owner != geteuid()) return "it lacks sock_diag for TCP";
    return NULL;
}

int local_users_probe(const struct local_users *users, char *why, size_t why_capacity)
{
    if (users->admits_all) return 0;

    if (!fds_user_is_known(geteuid()))
        return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                         "the node runs as user %u, whose id also stands for all users outside its user namespace; run "
                         "it as another user, add [tls], or " ADMIT_ALL_ADVICE,
                         geteuid());

    const char *problem = local_users_probe_kernel();
    if (problem == NULL) return 0;
    return text_fail(
        LOCKSTEP_EINVAL, why, why_capacity,
        "the kernel does not tell which user owns a connection (%s), so other users could not be kept "
        "out; add AF_NETLINK to RestrictAddressFamilies of a systemd unit, add [tls], or " ADMIT_ALL_ADVICE,
        problem);
}

struct local_user local_users_check(const struct local_users *users, int fd)
{
    if (users == NULL || users->admits_all) return (struct local_user){.kind = LOCAL_USER_ADMITTED};

    uid_t id = 0;
    const int rc = socket_owner_of_peer(fd, &id);
    if (rc != 0) return (struct local_user){.kind = rc == LOCKSTEP_ENOTFOUND ? LOCAL_USER_GONE : LOCAL_USER_UNKNOWN};

    for (unsigned i = 0; i < users->count; i++)
        if (users->ids[i] == id) return (struct local_user){.kind = LOCAL_USER_ADMITTED};
    return (struct local_user){.kind = fds_user_is_known(id) ? LOCAL_USER_UNLISTED : LOCAL_USER_UNMAPPED, .id = id};
}

struct local_user_text local_user_explain(struct local_user user)
{
    struct local_user_text ret = {""};

    switch (user.kind) {
    case LOCAL_USER_ADMITTED: break;
    case LOCAL_USER_UNLISTED:
        text_append(ret.text, sizeof ret.text,
                    "user %u is neither root nor the node's user; add \"%u\" to allow_users in the nodes' "
                    "configuration, and restart them",
                    user.id, user.id);
        break;
    case LOCAL_USER_UNMAPPED:
        text_append(ret.text, sizeof ret.text,
                    "user %u stands for everybody outside the node's user namespace, including root; run inside that "
                    "namespace, or " ADMIT_ALL_ADVICE,
                    user.id);
        break;
    case LOCAL_USER_GONE:
        text_append(ret.text, sizeof ret.text,
                    "the connection has no user, because it is already closed or comes from another network "
                    "namespace; wait for the response, or " ADMIT_ALL_ADVICE);
        break;
    case LOCAL_USER_UNKNOWN:
        text_append(ret.text, sizeof ret.text, "the node lacks the descriptors or the memory to identify the user");
        break;
    }
    return ret;
}
