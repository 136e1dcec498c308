/* SPDX-License-Identifier: Apache-2.0 */
/* admission.c - see admission.h. Thread: loop. Owns: the TLS codecs of the connections.
 * No connection remembers its permissions: each call looks them up when it opens, so a reloaded [access] counts at once
 * for new calls. admission_review() brings the open calls up to date. */
#include "server/api/admission.h"

#include <stdio.h>
#include <sys/param.h>
#include <time.h>

#include "base/text.h"
#include "server/api/internal.h"
#include "statemachine/entities/records/scope.h"
#include "server/watch/history.h"

enum {
    ADMISSION_QUIET_MS = 10000,
    ADMISSION_RENEW_S = API_DEADLINE_MAX_MS / 1000, /* enough for any unary call to finish */
    ADMISSION_GRACE_S = 3,
};

/* --- TLS handshakes --- */

static void admission_move_on(struct connection *connection, enum connection_kind next)
{
    struct admission *admission = &connection->api->admission;
    if (connection->kind == CONNECTION_HANDSHAKE) admission->handshakes--;
    if (next == CONNECTION_HANDSHAKE) admission->handshakes++;
    connection->kind = next;
    connection->active_ns = api_now_ns(connection->api);
    connection_touch(connection);
}

void admission_begin(struct connection *connection)
{
    admission_move_on(connection, CONNECTION_HANDSHAKE);
    if (tls_open(connection->api->options.tls->context, TLS_CLIENT_PORT, NULL, &connection->tls) != 0)
        admission_refuse(connection, "this node is out of memory");
}

bool admission_welcome(struct connection *connection)
{
    const struct holder *holder = tls_other(connection->tls);
    int64_t expires_s = tls_expires_s(connection->tls);
    admission_move_on(connection, CONNECTION_SNIFFING);
    connection->api->counters.handshakes++;
    /* F6: a client that returns with the same certificate is asked again after half of the remaining time. */
    connection->pass.renew_s = expires_s - MIN(ADMISSION_RENEW_S, (expires_s - time(NULL)) / 2);
    return holder->kind != HOLDER_CLIENT || connection_admit(connection, holder->name);
}

void admission_refuse(struct connection *connection, const char *why)
{
    struct api *api = connection->api;
    char text[TLS_WHY_BYTES_MAX + 128];
    admission_move_on(connection, CONNECTION_REFUSED);
    api->counters.handshakes_failed++;
    audit_refusal(connection, "handshake", GRPC_UNAUTHENTICATED, why);
    if (api_now_ns(api) < api->admission.quiet_until_ns) return;
    api->admission.quiet_until_ns = api_now_ns(api) + (uint64_t)ADMISSION_QUIET_MS * API_MS;
    snprintf(text, sizeof text, "no TLS handshake with the client at %s: %s", connection->address, why);
    api->options.log(api->options.log_context, NODE_LOG_WARN, "tls", text);
}

void admission_leave(struct connection *connection)
{
    if (connection->kind == CONNECTION_WAITING && connection->unidentified.speaks_tls)
        admission_refuse(connection, "the handshake could not begin, because too many others were running");
    else if (connection->kind == CONNECTION_HANDSHAKE)
        admission_refuse(connection,
                         "the connection ended during the handshake; check the client's CA file, and that our "
                         "certificate names the host that the client dials");
    tls_close(connection->tls);
    connection->tls = NULL;
}

/* --- permissions --- */

unsigned admission_unlimited_permissions(const struct connection *connection)
{
    const struct api_options *options = &connection->api->options;
    if (connection->port == PORT_MONITOR) return PERMISSION_MONITOR; /* O6 */
    if (connection->port == PORT_OWN) return PERMISSIONS_ALL;        /* U8 */
    if (connection->tls != NULL) return access_permissions(options->access, tls_other(connection->tls));
    return options->tls != NULL && options->tls->clients == TLS_REQUIRE ? 0
                                                                        : PERMISSIONS_ALL & ~PERMISSION_DEPLOY; /* F4 */
}

unsigned admission_permissions(const struct connection *connection)
{
    if (connection->port == PORT_MONITOR || connection->tls == NULL) return admission_unlimited_permissions(connection);
    const struct access_row *row = access_row_of(connection->api->options.access, tls_other(connection->tls));
    return row->permissions | row->limited_permissions;
}

/* reason  "", or a clause that follows the permission's name */
static struct admission_denial admission_deny_named(struct connection *connection, const char *path, const char *word,
                                                    const char *reason)
{
    const struct holder *holder = connection->tls != NULL ? tls_other(connection->tls) : NULL;
    struct admission_denial denial = {.status = holder != NULL ? GRPC_PERMISSION_DENIED : GRPC_UNAUTHENTICATED};
    if (holder == NULL)
        snprintf(denial.text, sizeof denial.text,
                 "this node requires TLS, but the request came in plain text; connect with the cluster's CA and a "
                 "certificate");
    else if (holder->kind == HOLDER_CLIENT)
        snprintf(denial.text, sizeof denial.text,
                 "client %s lacks the permission \"%s\"%s; grant it under [access] in the nodes' configuration",
                 holder->name, word, reason);
    else if (holder->kind == HOLDER_NODE)
        snprintf(denial.text, sizeof denial.text,
                 "node %s is no client and lacks the permission \"%s\"; use a certificate from 'lockstep cert client'",
                 holder->name, word);
    else if (tls_expires_s(connection->tls) != INT64_MAX)
        snprintf(
            denial.text, sizeof denial.text,
            "this certificate no longer names a client, and lacks the permission \"%s\"; see certificate_name in the "
            "nodes' configuration",
            word);
    else
        snprintf(denial.text, sizeof denial.text,
                 "a client without a certificate lacks the permission \"%s\"; make one with 'lockstep cert client'",
                 word);
    connection->api->counters.denied++;
    audit_refusal(connection, path, denial.status, denial.text);
    return denial;
}

struct admission_denial admission_deny(struct connection *connection, const char *path, enum permission permission)
{
    char others[64] = "";
    for (unsigned rest = permission & (permission - 1); rest != 0; rest &= rest - 1)
        text_append(others, sizeof others, " or \"%s\"", access_permission_name(rest));
    return admission_deny_named(connection, path, access_permission_name(permission), others);
}

/* A stream tells its refusal only after its earlier commands are answered, so the call keeps the text. */
static int admission_denial_keep(struct call *call, struct admission_denial denial)
{
    if (call->denial == NULL) call->denial = pool_take(&call->connection->budget, sizeof denial);
    if (call->denial != NULL) *call->denial = denial;
    return LOCKSTEP_EDENIED;
}

static int admission_deny_request(struct call *call, const char *word, const char *reason)
{
    return admission_denial_keep(call, admission_deny_named(call->connection, call->path, word, reason));
}

/* F10, for a client that does not have this permission without a limit. */
static int admission_check_scope(struct call *call, enum permission permission, struct entities_scope scope)
{
    const struct connection *connection = call->connection;
    const char *word = access_permission_name(permission);
    if ((admission_unlimited_permissions(connection) & permission) != 0)
        return 0; /* granted after the call had opened */
    if ((admission_permissions(connection) & permission) == 0) return admission_deny_request(call, word, "");
    enum node_machine_kind kind = node_machine_kind_of(connection->api->node);
    if (kind == NODE_MACHINE_NOT_STARTED) return LOCKSTEP_EUNAVAILABLE;
    if (kind == NODE_MACHINE_PLAIN)
        return admission_deny_request(call, word, ", and this machine has no entity types or queues");
    if (scope.reach == REACH_ALL)
        return admission_deny_request(call, word, ", and the request is not limited to one TYPE/ or queue");
    if (scope.reach == REACH_NOTHING) return 0;
    if (scope.reach != REACH_TYPE) word = "work";
    if (access_row_has(access_row_of(connection->api->options.access, tls_other(connection->tls)), word, scope.name))
        return 0;
    char limited[ACCESS_LIMITED_BYTES];
    snprintf(limited, sizeof limited, "%s:%s", word, scope.name);
    return admission_deny_request(call, limited, "");
}

int admission_grant_operate(struct call *call, const char *noun, const uint8_t *request, size_t bytes)
{
    if ((admission_permissions(call->connection) & PERMISSION_OPERATE) == 0)
        return admission_deny_request(call, access_permission_name(PERMISSION_OPERATE), "");
    static const struct admission_denial too_long = {
        GRPC_PERMISSION_DENIED, "this operator's request is too long for the audit log; send at most 256 KiB"};
    int rc = call->asks_again ? 0 : audit_operation(call, noun, request, bytes);
    return rc == LOCKSTEP_ETOOBIG ? admission_denial_keep(call, too_long) : rc;
}

static int admission_check_entity(struct call *call, uint64_t entity)
{
    if (entity == ENTITY_CALL) return LOCKSTEP_EINVAL; /* or a client could forge a cursor */
    if (entity == LOCKSTEP_ENTITY_RELAY && (admission_permissions(call->connection) & PERMISSION_SHARD) == 0)
        return admission_deny_request(call, access_permission_name(PERMISSION_SHARD), "");
    return 0;
}

int admission_check_reply(struct call *call, const uint8_t *text, size_t bytes)
{
    const struct connection *connection = call->connection;
    const struct api *api = connection->api;
    const struct entities_scope scope = entities_query_scope(text, bytes);
    const enum node_machine_kind kind = node_machine_kind_of(api->node);
    if ((call->unlimited_permissions & PERMISSION_READ) != 0) return 0;
    if (kind == NODE_MACHINE_NOT_STARTED) return LOCKSTEP_EUNAVAILABLE;
    bool may_write =
        (call->unlimited_permissions & PERMISSION_WRITE) != 0 ||
        (connection->tls != NULL && scope.reach == REACH_TYPE &&
         access_row_has(access_row_of(api->options.access, tls_other(connection->tls)), "write", scope.name));
    return may_write && kind == NODE_MACHINE_ENTITIES ? 0 : admission_check_scope(call, PERMISSION_READ, scope);
}

int admission_check_query(struct call *call, const struct query_request *request)
{
    int rc = request->entity == LOCKSTEP_ENTITY_OPERATOR
                 ? admission_grant_operate(call, "query", request->query, request->query_bytes)
                 : admission_check_entity(call, request->entity);
    if (rc != 0) return rc;
    if (reply_is_asked_by(request->query, request->query_bytes))
        return admission_check_reply(call, request->query, request->query_bytes);
    call->permission = PERMISSION_READ; /* for F5 */
    if ((call->unlimited_permissions & PERMISSION_READ) != 0) return 0;
    return admission_check_scope(call, PERMISSION_READ, entities_query_scope(request->query, request->query_bytes));
}

int admission_check_command(struct call *call, const struct propose_request *request)
{
    if (session_is_key(request->session)) return LOCKSTEP_EINVAL; /* or a client could get another client's reply */
    int rc = request->entity == LOCKSTEP_ENTITY_OPERATOR
                 ? admission_grant_operate(call, "command", request->command, request->command_bytes)
                 : admission_check_entity(call, request->entity);
    if (rc != 0 || (call->unlimited_permissions & PERMISSION_WRITE) != 0) return rc;
    return admission_check_scope(call, PERMISSION_WRITE,
                                 entities_command_scope(request->command, request->command_bytes));
}

int admission_check_method(struct call *call)
{
    if ((call->unlimited_permissions & call->permission) != 0) return 0;
    if (call->permission == service_call_permission(NULL)) return 0; /* checked again when the method is known */
    const struct connection *connection = call->connection;
    const char *word = access_permission_name(call->permission);
    if ((admission_unlimited_permissions(connection) & call->permission) != 0) return 0; /* granted meanwhile */
    if ((admission_permissions(connection) & call->permission) == 0) return admission_deny_request(call, word, "");
    if (access_row_has_method(access_row_of(connection->api->options.access, tls_other(connection->tls)),
                              call->permission, call->path))
        return 0;
    char limited[ACCESS_LIMITED_BYTES];
    snprintf(limited, sizeof limited, "%s:%s", word, call->path);
    return admission_deny_request(call, limited, "");
}

int admission_check_watch(struct call *call, const struct history_cursor *cursor)
{
    if ((call->unlimited_permissions & (cursor->commands ? PERMISSION_TAIL : PERMISSION_READ)) != 0) return 0;
    if (cursor->commands) return admission_deny_request(call, access_permission_name(PERMISSION_TAIL), "");
    return admission_check_scope(call, PERMISSION_READ,
                                 entities_events_scope(cursor->prefix.bytes, cursor->prefix.count, cursor->exact));
}

/* --- open connections --- */

/* F5: end an open call whose permission is gone. The call's commands may be in the log, so no trailer denies that. */
static void admission_call_review(struct call *call)
{
    struct connection *connection = call->connection;
    call->unlimited_permissions = admission_unlimited_permissions(connection);
    if (admission_permissions(connection) & call->permission) {
        if (call->method->review != NULL) call->method->review(call);
        return;
    }
    const struct admission_denial denial = admission_deny(connection, call->path, call->permission);
    call_finish(call, denial.status, denial.text);
}

static void admission_grpc_review(void *context, struct grpc_call *grpc)
{
    (void)context;
    admission_call_review(grpc_call_user(grpc));
}

/* UNAVAILABLE makes a client connect again, perhaps with a new certificate. */
static void admission_call_dismiss(void *why, struct grpc_call *grpc)
{
    call_finish(grpc_call_user(grpc), GRPC_UNAVAILABLE, why);
}

static void admission_dismiss(struct connection *connection, char *why)
{
    audit_refusal(connection, "connection", GRPC_UNAUTHENTICATED, why);
    if (connection->grpc != NULL) {
        grpc_conn_visit(connection->grpc, admission_call_dismiss, why);
        grpc_conn_drain(connection->grpc);
    }
    if (connection->running_call != NULL) call_finish(connection->running_call, GRPC_UNAVAILABLE, why);
    connection->last_answer = true;
    connection_touch(connection);
}

/* Returns false if the client has had a second to read why it is dismissed. */
static bool admission_certificate_review(struct connection *connection)
{
    struct admission_state *pass = &connection->pass;
    char why[TLS_WHY_BYTES_MAX];
    int64_t now_s = time(NULL);
    bool is_valid = tls_is_valid(connection->tls, connection->api->options.tls->context, now_s, why);
    if (connection->grpc != NULL && pass->renew_s != INT64_MAX && (!is_valid || now_s >= pass->renew_s)) {
        pass->renew_s = INT64_MAX;
        grpc_conn_announce_end(connection->grpc); /* F6: calls that are on their way are still served */
        connection_touch(connection);
    }
    pass->invalid_seconds = is_valid ? 0 : pass->invalid_seconds + 1;
    if (pass->invalid_seconds == ADMISSION_GRACE_S + 1) admission_dismiss(connection, why);
    return pass->invalid_seconds <= ADMISSION_GRACE_S + 1;
}

bool admission_review(struct connection *connection)
{
    const struct api_options *options = &connection->api->options;
    if (connection->kind == CONNECTION_HANDSHAKE &&
        api_now_ns(connection->api) - connection->active_ns > options->handshake_ns_max)
        admission_refuse(connection, "the other end did not finish the handshake in time");
    if (connection->tls == NULL || !tls_is_ready(connection->tls)) return true;
    if (connection->pass.generation != options->access->generation) {
        connection->pass.generation = options->access->generation;
        if (connection->grpc != NULL) grpc_conn_visit(connection->grpc, admission_grpc_review, NULL);
        if (connection->running_call != NULL) admission_call_review(connection->running_call);
    }
    return admission_certificate_review(connection);
}

/* --- warnings --- */

/* Returns false if the date is still far away. */
static bool admission_expiry_warning(const char *what, int64_t warn_s, int64_t expires_s, const char *advice,
                                     struct node_owner_warning *ret)
{
    int64_t left_s = expires_s - time(NULL);
    if (time(NULL) < warn_s) return false;
    ret->code = PROBLEM_CERTIFICATE_EXPIRING;
    snprintf(ret->line, sizeof ret->line, "%s %s on %s; %s", what, left_s > 0 ? "expires" : "expired",
             certificate_date(expires_s).text, advice);
    return true;
}

size_t admission_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX])
{
    const struct api *api = context;
    const struct tls_policy *tls = api->options.tls;
    size_t count = 0;
    if (tls == NULL) return 0;
    count += admission_expiry_warning("this node's certificate", tls->warn_s, tls->expires_s,
                                      "renew it with 'lockstep cert node', or see why its issuer has not", &ret[count]);
    count += admission_expiry_warning("the CA", tls->ca_warn_s, tls->ca_expires_s,
                                      "replace it with 'lockstep cert ca --rotate'", &ret[count]);
    if (tls->relay_expires_s != 0 && node_shards(api->node) != 0)
        count += admission_expiry_warning(
            "the certificate of this node's relay", tls->relay_warn_s, tls->relay_expires_s,
            "renew it with 'lockstep cert client', or see why its issuer has not", &ret[count]);
    if (time(NULL) >= tls_context_revocations(tls->context)->outdated_s) /* TL6 */
        ret[count++] = (struct node_owner_warning){
            PROBLEM_CRL_OUTDATED, "this node's revocation list is outdated; get the current list from the CA"};
    if (tls->clients != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){
            PROBLEM_TLS_OPTIONAL, "clients without TLS have all permissions; set tls.clients = \"require\" when all "
                                  "clients have certificates"};
    if (tls->peers != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){
            PROBLEM_TLS_OPTIONAL, "anybody can act as a node without TLS; set tls.peers = \"require\" when all "
                                  "nodes run with \"prefer\""};
    return count;
}

void admission_warn(struct api *api)
{
    struct node_owner_warning warnings[NODE_OWNER_WARNINGS_MAX];
    size_t count = admission_warnings(api, warnings);
    if (count > 0 && time(NULL) - api->admission.warned_s < CERTIFICATE_DAY_S) return;
    api->admission.warned_s = count > 0 ? time(NULL) : 0;
    for (size_t i = 0; i < count; i++)
        api->options.log(api->options.log_context, NODE_LOG_WARN, "tls", warnings[i].line);
}
