/* SPDX-License-Identifier: Apache-2.0 */
/* access.h - the table [access] of the configuration file: the permissions of each client name, and the names
 * in certificates that stand for clients and nodes. Thread: loop. */
#ifndef LOCKSTEP_SERVER_API_PORT_ACCESS_H
#define LOCKSTEP_SERVER_API_PORT_ACCESS_H

#include "base/config.h"
#include "lockstep/service.h"
#include "proto/tls/certificate_map.h"
#include "proto/rpc.h"

enum {
    ACCESS_LIMITED_MAX = 64,
    ACCESS_LIMITED_BYTES = sizeof "write:" + LOCKSTEP_METHOD_PATH_BYTES_MAX,
};

#define ACCESS_PROXY "proxy" /* the word for access_row.is_proxy */

struct access_row {
    char name[CERTIFICATE_NAME_BYTES_MAX];
    unsigned permissions; /* a set of enum permission */
    bool is_proxy;        /* the client names a caller for each call, and has only permissions for methods (F19) */

    /* Limited permissions (F10), such as "write:order" or "write:/bank.v1.Bank/Deposit", sorted and unique. */
    unsigned limited_permissions; /* the set of permissions that they grant in part */
    unsigned limited_count;
    char limited[ACCESS_LIMITED_MAX][ACCESS_LIMITED_BYTES];
};

/* A zeroed table gives no permissions. */
struct access {
    struct access_row *rows; /* sorted by name */
    size_t count;
    struct certificate_map map; /* the certificate_name of clients, and also of nodes */
    uint64_t generation;        /* incremented by access_read(), so that open calls are checked again */
};

/* Replace the table by the file's. A file without [access] gives no permissions.
 * Errors  EINVAL, ENOMEM: `error` is filled, and the table is unchanged */
int access_read(struct access *access, const struct config *config, struct config_error *error);
void access_close(struct access *access);

/* The holder's row; a row without permissions if the holder has none, or is not a client. Valid until the next
 * access_read(). O(log count). */
const struct access_row *access_row_of(const struct access *access, const struct holder *holder);

/* Whether the row has the limited permission `word:name`. */
bool access_row_has(const struct access_row *row, const char *word, const char *name);

/* Whether the row has this permission, limited to the method with this path or to the method's service. */
bool access_row_has_method(const struct access_row *row, enum permission permission, const char *path);

/* The word for one permission, as in the file. */
const char *access_permission_name(enum permission permission);

#endif
