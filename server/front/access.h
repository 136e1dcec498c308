/* SPDX-License-Identifier: Apache-2.0 */
/* access.h - the table [access] of the configuration file: the rights of each client name. Thread: loop. */
#ifndef LOCKSTEP_SERVER_FRONT_ACCESS_H
#define LOCKSTEP_SERVER_FRONT_ACCESS_H

#include "base/config.h"
#include "proto/certificate.h"
#include "proto/rpc.h"

struct access_row {
    char name[CERTIFICATE_NAME_BYTES_MAX];
    unsigned rights; /* a set of enum right */
};

/* A zeroed table gives no rights. */
struct access {
    struct access_row *rows; /* sorted by name */
    size_t count;
    uint64_t generation; /* rises with each access_read(), which tells when open calls need another check */
};

/* Replace the table by the file's. A file without [access] gives no rights.
 * Errors  EINVAL, ENOMEM: `error` is filled, and the table is unchanged */
int access_read(struct access *access, const struct config *config, struct config_error *error);
void access_close(struct access *access);

/* The holder's set of rights. Only clients have rights. O(log count). */
unsigned access_rights(const struct access *access, const struct holder *holder);
/* The word for one right, as in the file. */
const char *access_right_name(enum right right);

#endif
