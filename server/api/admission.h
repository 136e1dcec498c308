/* SPDX-License-Identifier: Apache-2.0 */
/* admission.h - admission control on the client port: TLS handshakes, and what a connection may do, for how long.
 * Thread: loop. api.c does the reading and writing. The rules F1 to F11 are worded in README.md. */
#ifndef LOCKSTEP_SERVER_API_ADMISSION_H
#define LOCKSTEP_SERVER_API_ADMISSION_H

#include "proto/grpc/grpc.h"
#include "proto/rpc.h"
#include "proto/tls/tls.h"
#include "server/node/node.h"

struct call;
struct connection;
struct api;
struct history_cursor;
struct propose_request;
struct query_request;

struct admission {
    uint32_t handshakes;     /* running */
    uint64_t quiet_until_ns; /* no failed handshake is logged before this time */
    int64_t warned_s;        /* when the warnings were logged; 0 = there are none */
};

/* Admission control's part of a connection. */
struct admission_state {
    uint64_t generation;      /* of the [access] that the open calls were checked against */
    int64_t renew_s;          /* when to ask the client for a new connection; INT64_MAX = never, or done */
    unsigned invalid_seconds; /* how long the certificate has been expired or untrusted */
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

/* The connection's present set of permissions, including those that are limited to types, queues or methods. */
unsigned admission_permissions(const struct connection *connection);
/* Record that the connection lacks the permission for this path, and return the answer for the client. */
struct admission_denial admission_deny(struct connection *connection, const char *path, enum permission permission);
/* The connection's permissions that have no limit. */
unsigned admission_unlimited_permissions(const struct connection *connection);
/* F3, F10: check a query, a command, or the request of a Watch. Returns 0; EDENIED, which
 * is recorded, and which call_fail() explains; or EUNAVAILABLE: the kind of the machine is not known yet. */
int admission_check_query(struct call *call, const struct query_request *request);
int admission_check_command(struct call *call, const struct propose_request *request);
int admission_check_watch(struct call *call, const struct history_cursor *cursor);
/* The same for the query of a deferred reply, which `write` allows as well as `read`. */
int admission_check_reply(struct call *call, const uint8_t *text, size_t bytes);
/* The same for a call of the machine's service. */
int admission_check_method(struct call *call);
/* F7: the same for the permission `operate`, which some requests need besides `read` or `write`. Granting it writes the
 * line of the audit log, so the arguments are those of audit_operation(), and EFULL is possible. The checks above call this function. */
int admission_grant_operate(struct call *call, const char *noun, const uint8_t *request, size_t bytes);

/* --- time --- */

/* End a late TLS handshake, and the calls that a client may no longer make. Call once a second, in every state of the
 * connection. Returns false if the connection must be closed. */
bool admission_review(struct connection *connection);
/* `warnings` of struct node_owner: the problems of this node's use of TLS. The context is the API server. */
size_t admission_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX]);
/* Log these warnings once a day. */
void admission_warn(struct api *api);

#endif
