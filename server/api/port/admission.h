/* SPDX-License-Identifier: Apache-2.0 */
/* admission.h - admission control on the client port: TLS handshakes, and what a connection may do, for how long.
 * Thread: loop. connection.c does the reading and writing. The F rules are stated in ../README.md. */
#ifndef LOCKSTEP_SERVER_API_PORT_ADMISSION_H
#define LOCKSTEP_SERVER_API_PORT_ADMISSION_H

#include "base/slice.h"
#include "proto/grpc/grpc.h"
#include "base/users/local_users.h"
#include "proto/rpc.h"
#include "proto/tls/tls.h"
#include "server/node/node.h"

struct connection;
struct api;
struct quota;

struct admission {
    uint32_t handshakes;     /* running */
    uint64_t quiet_until_ns; /* no failed handshake or denied user is logged before this time */
    int64_t warned_s;        /* when the warnings were logged; 0 = there are none */
};

/* Admission control's part of a connection. */
struct admission_state {
    uint64_t generation;      /* of the [access] that the open calls were checked against */
    int64_t renew_s;          /* when to ask the client for a new connection; INT64_MAX = never, or done */
    unsigned invalid_seconds; /* how long the certificate has been expired or untrusted */
    struct local_user user;   /* found once, when the client port accepts the connection (TL5) */

    /* A relay may begin with a line that names the client for which the relay forwards requests (F12). */
    bool may_work_for;    /* that line may still arrive */
    bool works_for;       /* the line has named `client` */
    struct holder client; /* an empty name is a plaintext client */
};

struct admission_denial {
    enum grpc_status status;
    char text[320];
};

/* --- TLS handshakes --- */

/* Begin the TLS handshake of an unidentified connection that has got a slot. */
void admission_begin(struct connection *connection);

/* The handshake is complete: count the connection for its client. Returns false if the connection must be closed. */
bool admission_welcome(struct connection *connection);

/* The handshake has failed: record the reason, and make the connection CONNECTION_REFUSED. */
void admission_refuse(struct connection *connection, const char *why);

/* End a running handshake, and free the connection's codec. */
void admission_leave(struct connection *connection);

/* --- permissions --- */

/* The connection's current set of permissions, including those that are limited to types, queues or methods. */
unsigned admission_permissions(const struct connection *connection);

/* Check a permission such as `operate`, which some requests need in addition to `read` or `write`, and record its use
 * (F7). Call this after all other checks, because the record says that the request was allowed to run.
 * Returns 0; EDENIED, which is not recorded; or an error of audit_operation(), which takes the other arguments. */
int admission_use_permission(const struct connection *connection, enum permission permission, const char *path,
                             const char *noun, struct slice request);

/* Record that the connection lacks the permission for this path, and return the answer for the client.
 * `who` is the connection's quota, or that of the call's caller. */
struct admission_denial admission_deny(struct connection *connection, const struct quota *who, const char *path,
                                       enum permission permission);

/* The same for the permission named `word`. `reason` is "", or a clause to append to that name. */
struct admission_denial admission_deny_named(struct connection *connection, const struct quota *who, const char *path,
                                             const char *word, const char *reason);

/* The row of [access] for the connection's client; an empty row for plain text. */
const struct access_row *admission_row(const struct connection *connection);

/* The connection's permissions that have no limit. */
unsigned admission_unlimited_permissions(const struct connection *connection);

/* Parse a relay's optional first line, and admit the connection if admission_welcome() has deferred that (F12).
 * Returns the number of bytes consumed, or EUNAVAILABLE if more are needed. On any other error, close the
 * connection. */
int admission_read_client(struct connection *connection, struct slice input);

/* --- time --- */

/* Time out a TLS handshake, and end calls that are no longer permitted. Call once per second, in every connection
 * state. Returns false if the connection must be closed. */
bool admission_review(struct connection *connection);

/* For `warnings` of struct node_owner: the problems of this node's use of TLS. The context is the API server. */
size_t admission_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX]);

/* Log these warnings once a day. */
void admission_warn(struct api *api);

#endif
