/* SPDX-License-Identifier: Apache-2.0 */
/* admission.c - see admission.h. Thread: loop. Owns: the TLS codecs of the connections.
 * No connection remembers its rights: each call looks them up when it opens, so a reloaded [access] counts at once for
 * new calls. gate_review() brings the open calls up to date. */
#include "server/api/admission.h"

#include <stdio.h>
#include <sys/param.h>
#include <time.h>

#include "base/text.h"
#include "server/api/internal.h"
#include "statemachine/entities/entities.h"
#include "statemachine/history.h"

enum {
    GATE_QUIET_MS = 10000,
    GATE_RENEW_S = FRONT_DEADLINE_MAX_MS / 1000, /* enough for any unary call to finish */
    GATE_GRACE_S = 3,
};

/* --- handshakes --- */

static void gate_move_on(struct connection *connection, enum connection_kind next)
{
    struct gate *gate = &connection->front->gate;
    if (connection->kind == CONNECTION_HANDSHAKE) gate->handshakes--;
    if (next == CONNECTION_HANDSHAKE) gate->handshakes++;
    connection->kind = next;
    connection->active_ns = front_now_ns(connection->front);
    connection_touch(connection);
}

void gate_begin(struct connection *connection)
{
    gate_move_on(connection, CONNECTION_HANDSHAKE);
    if (tls_open(connection->front->options.tls->context, TLS_CLIENT_PORT, NULL, &connection->tls) != 0)
        gate_refuse(connection, "this node is out of memory");
}

bool gate_welcome(struct connection *connection)
{
    const struct holder *holder = tls_other(connection->tls);
    int64_t expires_s = tls_expires_s(connection->tls);
    gate_move_on(connection, CONNECTION_SNIFFING);
    connection->front->counters.handshakes++;
    /* F6: a client that returns with the same certificate is asked again after half of the remaining time. */
    connection->pass.renew_s = expires_s - MIN(GATE_RENEW_S, (expires_s - time(NULL)) / 2);
    return holder->kind != HOLDER_CLIENT || connection_admit(connection, holder->name);
}

void gate_refuse(struct connection *connection, const char *why)
{
    struct front *front = connection->front;
    char text[TLS_WHY_BYTES_MAX + 128];
    gate_move_on(connection, CONNECTION_REFUSED);
    front->counters.handshakes_failed++;
    audit_refusal(connection, "handshake", GRPC_UNAUTHENTICATED, why);
    if (front_now_ns(front) < front->gate.quiet_until_ns) return;
    front->gate.quiet_until_ns = front_now_ns(front) + (uint64_t)GATE_QUIET_MS * FRONT_MS;
    snprintf(text, sizeof text, "no handshake with the client at %s: %s", connection->address, why);
    front->options.log(front->options.log_context, NODE_LOG_WARN, "tls", text);
}

void gate_leave(struct connection *connection)
{
    if (connection->kind == CONNECTION_WAITING && connection->stranger.speaks_tls)
        gate_refuse(connection, "the handshake could not begin, because too many others were running");
    else if (connection->kind == CONNECTION_HANDSHAKE)
        gate_refuse(connection, "the connection ended during the handshake; check the client's CA file, and that our "
                                "certificate names the host that the client dials");
    tls_close(connection->tls);
    connection->tls = NULL;
}

/* --- rights --- */

unsigned gate_unlimited_rights(const struct connection *connection)
{
    const struct front_options *options = &connection->front->options;
    if (connection->port == PORT_MONITOR) return RIGHT_MONITOR; /* O6 */
    if (connection->port == PORT_OWN) return RIGHTS_ALL;        /* U8 */
    if (connection->tls != NULL) return access_rights(options->access, tls_other(connection->tls));
    return options->tls != NULL && options->tls->clients == TLS_REQUIRE ? 0 : RIGHTS_ALL & ~RIGHT_DEPLOY; /* F4 */
}

unsigned gate_rights(const struct connection *connection)
{
    if (connection->port == PORT_MONITOR || connection->tls == NULL) return gate_unlimited_rights(connection);
    const struct access_row *row = access_row_of(connection->front->options.access, tls_other(connection->tls));
    return row->rights | row->limited_rights;
}

/* reason  "", or a clause that follows the permission's name */
static struct gate_denial gate_deny_named(struct connection *connection, const char *path, const char *word,
                                          const char *reason)
{
    const struct holder *holder = connection->tls != NULL ? tls_other(connection->tls) : NULL;
    struct gate_denial denial = {.status = holder != NULL ? GRPC_PERMISSION_DENIED : GRPC_UNAUTHENTICATED};
    if (holder == NULL)
        snprintf(denial.text, sizeof denial.text,
                 "this node requires TLS, but the request came in plain text; connect with the cluster's CA and a "
                 "certificate");
    else if (holder->kind == HOLDER_CLIENT)
        snprintf(denial.text, sizeof denial.text,
                 "client %s lacks the right \"%s\"%s; grant it under [access] in the nodes' configuration",
                 holder->name, word, reason);
    else if (holder->kind == HOLDER_NODE)
        snprintf(denial.text, sizeof denial.text,
                 "node %s is no client and lacks the right \"%s\"; use a certificate from 'lockstep cert client'",
                 holder->name, word);
    else if (tls_expires_s(connection->tls) != INT64_MAX)
        snprintf(denial.text, sizeof denial.text,
                 "this certificate no longer names a client, and lacks the right \"%s\"; see certificate_name in the "
                 "nodes' configuration",
                 word);
    else
        snprintf(denial.text, sizeof denial.text,
                 "a client without a certificate lacks the right \"%s\"; make one with 'lockstep cert client'", word);
    connection->front->counters.denied++;
    audit_refusal(connection, path, denial.status, denial.text);
    return denial;
}

struct gate_denial gate_deny(struct connection *connection, const char *path, enum right right)
{
    char others[64] = "";
    for (unsigned rest = right & (right - 1); rest != 0; rest &= rest - 1)
        text_append(others, sizeof others, " or \"%s\"", access_right_name(rest));
    return gate_deny_named(connection, path, access_right_name(right), others);
}

/* A stream tells its refusal only after its earlier commands are answered, so the call keeps the text. */
static int gate_deny_request(struct call *call, const char *word, const char *reason)
{
    const struct gate_denial denial = gate_deny_named(call->connection, rpc_path(call->rpc), word, reason);
    if (call->denial == NULL) call->denial = pool_take(&call->connection->budget, sizeof denial);
    if (call->denial != NULL) *call->denial = denial;
    return LOCKSTEP_EDENIED;
}

/* F10, for a client that does not have this right without a limit. */
static int gate_check_scope(struct call *call, enum right right, struct entities_scope scope)
{
    const struct connection *connection = call->connection;
    const char *word = access_right_name(right);
    if ((gate_unlimited_rights(connection) & right) != 0) return 0; /* granted after the call had opened */
    if ((gate_rights(connection) & right) == 0) return gate_deny_request(call, word, "");
    enum node_machine_kind kind = node_machine_kind_of(connection->front->node);
    if (kind == NODE_MACHINE_NOT_STARTED) return LOCKSTEP_EUNAVAILABLE;
    if (kind == NODE_MACHINE_PLAIN)
        return gate_deny_request(call, word, ", and this machine has no entity types or queues");
    if (scope.reach == REACH_ALL)
        return gate_deny_request(call, word, ", and the request is not limited to one TYPE/ or queue");
    if (scope.reach == REACH_NOTHING) return 0;
    if (scope.reach != REACH_TYPE) word = "work";
    if (access_row_has(access_row_of(connection->front->options.access, tls_other(connection->tls)), word, scope.name))
        return 0;
    char permission[ACCESS_LIMITED_BYTES];
    snprintf(permission, sizeof permission, "%s:%s", word, scope.name);
    return gate_deny_request(call, permission, "");
}

int gate_check_request(struct call *call, uint64_t entity, const uint8_t *text, size_t bytes)
{
    enum right right = rpc_right(call->rpc);
    if (entity == LOCKSTEP_ENTITY_OPERATOR && (gate_rights(call->connection) & RIGHT_OPERATE) == 0)
        return gate_deny_request(call, access_right_name(RIGHT_OPERATE), "");
    if ((call->unlimited_rights & right) != 0) return 0;
    return gate_check_scope(
        call, right, right == RIGHT_WRITE ? entities_command_scope(text, bytes) : entities_query_scope(text, bytes));
}

int gate_check_watch(struct call *call, const struct history_cursor *cursor)
{
    if ((call->unlimited_rights & (cursor->commands ? RIGHT_TAIL : RIGHT_READ)) != 0) return 0;
    if (cursor->commands) return gate_deny_request(call, access_right_name(RIGHT_TAIL), "");
    return gate_check_scope(call, RIGHT_READ,
                            entities_events_scope(cursor->prefix.bytes, cursor->prefix.count, cursor->exact));
}

/* --- open connections --- */

/* F5: end an open call whose right is gone. The call's commands may be in the log, so no trailer denies that. */
static void gate_call_review(void *connection, struct grpc_call *grpc)
{
    struct call *call = grpc_call_user(grpc);
    call->unlimited_rights = gate_unlimited_rights(connection);
    if (gate_rights(connection) & rpc_right(call->rpc)) {
        if (call->method->review != NULL) call->method->review(call);
        return;
    }
    const struct gate_denial denial = gate_deny(connection, rpc_path(call->rpc), rpc_right(call->rpc));
    call_finish(call, denial.status, denial.text);
}

/* UNAVAILABLE makes a client connect again, perhaps with a new certificate. */
static void gate_call_dismiss(void *why, struct grpc_call *grpc)
{
    call_finish(grpc_call_user(grpc), GRPC_UNAVAILABLE, why);
}

static void gate_dismiss(struct connection *connection, char *why)
{
    audit_refusal(connection, "connection", GRPC_UNAUTHENTICATED, why);
    if (connection->grpc != NULL) {
        grpc_conn_visit(connection->grpc, gate_call_dismiss, why);
        grpc_conn_drain(connection->grpc);
    }
    connection->last_answer = true;
    connection_touch(connection);
}

static void gate_certificate_review(struct connection *connection)
{
    struct gate_pass *pass = &connection->pass;
    char why[TLS_WHY_BYTES_MAX];
    int64_t now_s = time(NULL);
    bool is_valid = tls_is_valid(connection->tls, connection->front->options.tls->context, now_s, why);
    if (connection->grpc != NULL && pass->renew_s != INT64_MAX && (!is_valid || now_s >= pass->renew_s)) {
        pass->renew_s = INT64_MAX;
        grpc_conn_announce_end(connection->grpc); /* F6: calls that are on their way are still served */
        connection_touch(connection);
    }
    pass->invalid_seconds = is_valid ? 0 : pass->invalid_seconds + 1;
    if (pass->invalid_seconds > GATE_GRACE_S) gate_dismiss(connection, why);
}

void gate_review(struct connection *connection)
{
    const struct front_options *options = &connection->front->options;
    if (connection->kind == CONNECTION_HANDSHAKE &&
        front_now_ns(connection->front) - connection->active_ns > options->handshake_ns_max)
        gate_refuse(connection, "the other end did not finish the handshake in time");
    if (connection->tls == NULL || !tls_is_ready(connection->tls) || connection->last_answer) return;
    if (connection->grpc != NULL && connection->pass.generation != options->access->generation) {
        connection->pass.generation = options->access->generation;
        grpc_conn_visit(connection->grpc, gate_call_review, connection);
    }
    gate_certificate_review(connection);
}

/* --- warnings --- */

/* Returns false if the date is still far away. */
static bool gate_expiry_warning(const char *what, int64_t warn_s, int64_t expires_s, const char *advice,
                                struct node_owner_warning *ret)
{
    int64_t left_s = expires_s - time(NULL);
    if (time(NULL) < warn_s) return false;
    ret->code = PROBLEM_CERTIFICATE_ENDS;
    snprintf(ret->line, sizeof ret->line, "%s %s on %s; %s", what, left_s > 0 ? "expires" : "expired",
             certificate_date(expires_s).text, advice);
    return true;
}

size_t gate_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX])
{
    const struct front *front = context;
    const struct tls_policy *tls = front->options.tls;
    size_t count = 0;
    if (tls == NULL) return 0;
    count += gate_expiry_warning("this node's certificate", tls->warn_s, tls->expires_s,
                                 "renew it with 'lockstep cert node', or see why its issuer has not", &ret[count]);
    count += gate_expiry_warning("the CA", tls->ca_warn_s, tls->ca_expires_s,
                                 "replace it with 'lockstep cert ca --rotate'", &ret[count]);
    if (time(NULL) >= tls_context_revocations(tls->context)->outdated_s) /* TL6 */
        ret[count++] = (struct node_owner_warning){
            PROBLEM_CRL_OUTDATED, "this node's revocation list is outdated; get the current list from the CA"};
    if (tls->clients != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){
            PROBLEM_TLS_OPTIONAL, "clients without TLS have all rights; set tls.clients = \"require\" when all "
                                  "clients have certificates"};
    if (tls->peers != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){
            PROBLEM_TLS_OPTIONAL, "anybody can act as a node without TLS; set tls.peers = \"require\" when all "
                                  "nodes run with \"prefer\""};
    return count;
}

void gate_warn(struct front *front)
{
    struct node_owner_warning warnings[NODE_OWNER_WARNINGS_MAX];
    size_t count = gate_warnings(front, warnings);
    if (count > 0 && time(NULL) - front->gate.warned_s < CERTIFICATE_DAY_S) return;
    front->gate.warned_s = count > 0 ? time(NULL) : 0;
    for (size_t i = 0; i < count; i++)
        front->options.log(front->options.log_context, NODE_LOG_WARN, "tls", warnings[i].line);
}
