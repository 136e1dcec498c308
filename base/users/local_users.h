/* SPDX-License-Identifier: Apache-2.0 */
/* local_users.h - the users of this host that a node without TLS admits on its loopback ports (TL5).
 * Any thread; owns nothing. */
#ifndef LOCKSTEP_BASE_USERS_LOCAL_USERS_H
#define LOCKSTEP_BASE_USERS_LOCAL_USERS_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

enum { LOCAL_USERS_LISTED_MAX = 64, LOCAL_USER_TEXT_BYTES = 256 };

struct local_users {
    bool admits_all;
    unsigned count;
    uid_t ids[2 + LOCAL_USERS_LISTED_MAX]; /* root, the node's user, and those of allow_users */
};

enum local_user_kind {
    LOCAL_USER_ADMITTED,
    LOCAL_USER_UNLISTED,
    LOCAL_USER_UNMAPPED, /* outside the node's user namespace, where all users have the same id */
    LOCAL_USER_GONE,     /* the other end is closed, or is in another network namespace */
    LOCAL_USER_UNKNOWN,  /* the kernel could not be asked, for lack of descriptors or memory */
};

/* The user at the other end of a connection. Zero means admitted. */
struct local_user {
    enum local_user_kind kind;
    uid_t id; /* of an unlisted or unmapped user */
};

/* Admit root, this process's user, and the users of a list. May block in the name service.
 * list  names and numeric ids, separated by commas; "*" stands for every user
 * Returns 0, or EINVAL with the reason in `why`. */
int local_users_read(const char *list, struct local_users *ret, char *why, size_t why_capacity);

/* Make sure that the kernel can tell this process's connections from those of other users.
 * Returns 0, or EINVAL with the reason in `why`. */
int local_users_probe(const struct local_users *users, char *why, size_t why_capacity);

/* Identify the other end of a TCP connection. This takes several system calls, so call it once per connection.
 * users  NULL = admit everybody */
struct local_user local_users_check(const struct local_users *users, int fd);

/* Why a user is not admitted, and how to change that. */
struct local_user_text {
    char text[LOCAL_USER_TEXT_BYTES];
};
struct local_user_text local_user_explain(struct local_user user);

#endif
