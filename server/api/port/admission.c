/* SPDX-License-Identifier: Apache-2.0 */
/* admission.c - determines who the client of a connection is, and which permissions apply. Thread: loop. Owns: the
 * connections' TLS state.
 *
 * The client is normally the holder of the certificate presented in the TLS handshake. A node of another shard
 * connects with the relay's certificate, and may then send one line that names the client on whose behalf the
 * requests are forwarded. Such a connection "works for" that client (F12 in server/api/README.md).
 *
 * Without TLS, the client is a user of this host, and has only `monitor` unless the node admits that user (TL5).
 *
 * Connections do not cache permissions. Each call looks them up when opening, so a reloaded [access] applies to new
 * calls immediately. Once per second, admission_review() rechecks the open calls and the certificate. */
#include "server/api/port/admission.h"

#include <stdio.h>
#include <sys/param.h>
#include <time.h>

#include "base/text.h"
#include "server/api/port/port.h"

enum {
    ADMISSION_QUIET_MS = 10000,
    ADMISSION_RENEW_S = API_DEADLINE_MAX_MS / 1000, /* enough for any unary call to finish */
    ADMISSION_GRACE_S = 3,
};

/* Anyone can cause failed handshakes and denials, so rate-limit them in the server log. */
static bool admission_may_log(struct api *api)
{
    if (api_now_ns(api) < api->admission.quiet_until_ns) return false;
    api->admission.quiet_until_ns = api_now_ns(api) + (uint64_t)ADMISSION_QUIET_MS * API_MS;
    return true;
}

/* --- TLS handshakes --- */

/* Move the connection to the next stage, restart the timeout, and keep the count of running handshakes up to date. */
static void admission_set_kind(struct connection *connection, enum connection_kind next)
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
    admission_set_kind(connection, CONNECTION_HANDSHAKE);
    if (tls_open(connection->api->options.tls->context, TLS_CLIENT_PORT, NULL, &connection->tls) != 0)
        admission_refuse(connection, "this node is out of memory");
}

bool admission_welcome(struct connection *connection)
{
    const struct holder *holder = tls_peer_holder(connection->tls);
    int64_t expires_s = tls_expires_s(connection->tls);

    admission_set_kind(connection, CONNECTION_SNIFFING);
    connection->api->counters.handshakes++;

    /* Ask the client to reconnect before the certificate expires. Halving the remaining time avoids a reconnect
     * loop if the client returns with the same certificate. */
    connection->pass.renew_s = expires_s - MIN(ADMISSION_RENEW_S, (expires_s - time(NULL)) / 2);

    /* Without a client certificate, the connection stays unidentified. A relay is admitted later, once its first line
     * has shown which client's quota applies. */
    connection->pass.may_work_for = (admission_permissions(connection) & PERMISSION_SHARD) != 0;
    if (holder->kind != HOLDER_CLIENT || connection->pass.may_work_for) return true;
    return connection_admit(connection, holder->name);
}

int admission_read_client(struct connection *connection, struct slice input)
{
    struct admission_state *pass = &connection->pass;
    struct slice rest = input, name = slice_of("");
    const bool has_line = slice_take(&rest, RPC_WORKS_FOR);

    if (!pass->may_work_for) {
        if (!has_line) return 0;
        (void)admission_deny(connection, connection->quota, "working for a client", PERMISSION_SHARD);
        return LOCKSTEP_EPROTO;
    }

    /* The line may be split across reads: wait for the newline, or for the rest of the keyword. */
    if (has_line) {
        name = slice_before(rest, '\n');
        if (name.size >= COMMAND_CLIENT_BYTES_MAX) return LOCKSTEP_EPROTO;
        if (name.size == rest.size) return LOCKSTEP_EUNAVAILABLE;
    } else if (memcmp(input.data, RPC_WORKS_FOR, MIN(input.size, strlen(RPC_WORKS_FOR))) == 0) {
        return LOCKSTEP_EUNAVAILABLE;
    }

    /* Without the line, the relay acts under its own name. */
    pass->may_work_for = false;
    pass->works_for = has_line;
    pass->client = has_line ? (struct holder){.kind = HOLDER_CLIENT} : *tls_peer_holder(connection->tls);
    memcpy(pass->client.name, name.data, name.size);
    if (name.size > 0 && !command_client_is_valid(pass->client.name, name.size + 1)) return LOCKSTEP_EPROTO;

    if (!connection_admit(connection, pass->client.name[0] != 0 ? pass->client.name : NULL)) return LOCKSTEP_EFULL;
    return has_line ? (int)(name.data + name.size + 1 - input.data) : 0;
}

void admission_refuse(struct connection *connection, const char *why)
{
    struct api *api = connection->api;
    char text[TLS_WHY_BYTES_MAX + 128];

    admission_set_kind(connection, CONNECTION_REFUSED);
    api->counters.handshakes_failed++;
    audit_refusal(connection, "handshake", GRPC_UNAUTHENTICATED, why);

    if (!admission_may_log(api)) return;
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

/* The client that permissions are looked up for, or NULL for a plaintext client. */
static const struct holder *admission_holder(const struct connection *connection)
{
    if (connection->pass.works_for) return connection->pass.client.name[0] != 0 ? &connection->pass.client : NULL;
    return connection->tls != NULL ? tls_peer_holder(connection->tls) : NULL;
}

const struct access_row *admission_row(const struct connection *connection)
{
    static const struct holder nobody;
    const struct holder *holder = admission_holder(connection);

    return access_row_of(connection->api->options.access, holder != NULL ? holder : &nobody);
}

/* Whether the connection forwards for a client without having all the permissions that a relay needs (F12). */
static bool admission_relay_is_unauthorized(const struct connection *connection)
{
    const unsigned needed = PERMISSION_READ | PERMISSION_WRITE | PERMISSION_SHARD;
    return connection->pass.works_for &&
           (access_row_of(connection->api->options.access, tls_peer_holder(connection->tls))->permissions & needed) !=
               needed;
}

/* The upper bound on a connection's permissions. A relay must not gain privileges by naming an operator (F12). */
static unsigned admission_ceiling(const struct connection *connection)
{
    if (!connection->pass.works_for) return PERMISSIONS_ALL;
    if (admission_relay_is_unauthorized(connection) || node_shards(connection->api->node) == 0) return 0;
    return PERMISSION_READ | PERMISSION_WRITE;
}

unsigned admission_unlimited_permissions(const struct connection *connection)
{
    const struct api_options *options = &connection->api->options;

    /* The monitor port is unauthenticated and read-only. The Unix socket accepts only the node's own user and
     * root, which control the node anyway (U8). */
    if (connection->port != PORT_CLIENT) return connection->port == PORT_OWN ? PERMISSIONS_ALL : PERMISSION_MONITOR;

    /* Without TLS, a user of this host whom the node does not admit (TL5). */
    if (connection->pass.user.kind != LOCAL_USER_ADMITTED) return PERMISSION_MONITOR;

    if (admission_holder(connection) != NULL)
        return admission_row(connection)->permissions & admission_ceiling(connection);

    /* Where plaintext is allowed at all, it may do everything except deploy code (F4). */
    if (options->tls != NULL && options->tls->clients == TLS_REQUIRE) return 0;
    return admission_ceiling(connection) & ~(unsigned)PERMISSION_DEPLOY;
}

unsigned admission_permissions(const struct connection *connection)
{
    const unsigned unlimited = admission_unlimited_permissions(connection);
    if (connection->port == PORT_MONITOR || admission_holder(connection) == NULL) return unlimited;

    return unlimited | (admission_row(connection)->limited_permissions & admission_ceiling(connection));
}

int admission_use_permission(const struct connection *connection, enum permission permission, const char *path,
                             const char *noun, struct slice request)
{
    if ((admission_unlimited_permissions(connection) & permission) == 0) return LOCKSTEP_EDENIED;
    return audit_operation(connection, path, noun, (const uint8_t *)request.data, request.size);
}

/* Deny a user that the node does not admit. Without TLS there is no refusals.log, so the server log gets the line. */
static struct admission_denial admission_deny_user(const struct connection *connection)
{
    struct api *api = connection->api;
    struct admission_denial denial = {.status = GRPC_PERMISSION_DENIED};
    text_append(denial.text, sizeof denial.text, "%s", local_user_explain(connection->pass.user).text);
    api->counters.denied++;

    if (admission_may_log(api)) {
        char line[sizeof denial.text + 128];
        snprintf(line, sizeof line, "the client at %s is denied: %s", connection->address, denial.text);
        api->options.log(api->options.log_context, NODE_LOG_WARN, "api", line);
    }
    return denial;
}

struct admission_denial admission_deny_named(struct connection *connection, const struct quota *who, const char *path,
                                             const char *word, const char *reason)
{
    if (connection->pass.user.kind != LOCAL_USER_ADMITTED) return admission_deny_user(connection);

    const struct holder *holder = admission_holder(connection);
    struct admission_denial denial = {.status = holder != NULL ? GRPC_PERMISSION_DENIED : GRPC_UNAUTHENTICATED};
    if (admission_relay_is_unauthorized(connection)) denial.status = GRPC_UNAVAILABLE; /* the client is not at fault */

    if (admission_relay_is_unauthorized(connection))
        snprintf(denial.text, sizeof denial.text,
                 "the relay %s needs the permissions read, write and shard at this shard; grant them under [access]",
                 tls_peer_holder(connection->tls)->name);
    else if (holder == NULL)
        snprintf(denial.text, sizeof denial.text,
                 "this node requires TLS, but the request came in plain text; connect with the cluster's CA and a "
                 "certificate");
    else if (holder->kind == HOLDER_CLIENT)
        snprintf(denial.text, sizeof denial.text,
                 "client %s lacks the permission \"%s\"%s; grant it under [access] in the nodes' configuration",
                 holder->name, word, reason);
    else if (holder->kind == HOLDER_NODE)
        snprintf(
            denial.text, sizeof denial.text,
            "node %s is not a client and lacks the permission \"%s\"; use a certificate from 'lockstep cert client'",
            holder->name, word);
    else if (tls_expires_s(connection->tls) != INT64_MAX)
        snprintf(
            denial.text, sizeof denial.text,
            "this certificate no longer names a client, and lacks the permission \"%s\"; see certificate_name in the "
            "nodes' configuration",
            word);
    else
        snprintf(denial.text, sizeof denial.text,
                 "a client without a certificate lacks the permission \"%s\"; create one with 'lockstep cert client'",
                 word);

    connection->api->counters.denied++;
    audit_refusal_of(connection, who, path, denial.status, denial.text);
    return denial;
}

struct admission_denial admission_deny(struct connection *connection, const struct quota *who, const char *path,
                                       enum permission permission)
{
    /* `permission` may be a set of alternatives. access_permission_name() names the lowest bit; list the other bits
     * here. */
    char others[64] = "";
    for (unsigned rest = permission & (permission - 1); rest != 0; rest &= rest - 1)
        text_append(others, sizeof others, " or \"%s\"", access_permission_name(rest));
    return admission_deny_named(connection, who, path, access_permission_name(permission), others);
}

/* --- open connections --- */

/* End all calls on a connection because the certificate is no longer valid, and accept no further calls. */
static void admission_dismiss(struct connection *connection, char *why)
{
    audit_refusal(connection, "connection", GRPC_UNAUTHENTICATED, why);
    connection_visit_calls(connection, connection->api->owner->call_dismiss, why);
    if (connection->grpc != NULL) grpc_conn_drain(connection->grpc);
    connection->last_answer = true;
    connection_touch(connection);
}

/* Retire a connection in stages when the certificate is no longer valid: GOAWAY, then the calls, then the socket
 * (F5). Returns false for the last stage, after the client has had one second to read the reason. */
static bool admission_certificate_review(struct connection *connection)
{
    struct admission_state *pass = &connection->pass;
    char why[TLS_WHY_BYTES_MAX];
    int64_t now_s = time(NULL);
    bool is_valid = tls_is_valid(connection->tls, connection->api->options.tls->context, now_s, why);

    if (connection->grpc != NULL && pass->renew_s != INT64_MAX && (!is_valid || now_s >= pass->renew_s)) {
        pass->renew_s = INT64_MAX;
        grpc_conn_announce_end(connection->grpc); /* calls already in flight are still served */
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

    /* If [access] was reloaded, long-lived calls such as watches may have lost their permission (F5). */
    if (connection->pass.generation != options->access->generation) {
        connection->pass.generation = options->access->generation;
        connection_visit_calls(connection, connection->api->owner->call_review, NULL);
    }
    return admission_certificate_review(connection);
}

/* --- warnings --- */

/* Fill in a warning about an expiring certificate. Returns false, leaving *ret unchanged, before the time warn_s. */
static bool admission_expiry_warning(const char *what, int64_t warn_s, int64_t expires_s, const char *advice,
                                     struct node_owner_warning *ret)
{
    int64_t left_s = expires_s - time(NULL);
    if (time(NULL) < warn_s) return false;
    ret->code = PROBLEM_CERTIFICATE_EXPIRING;
    ret->advice = advice;
    snprintf(ret->fact, sizeof ret->fact, "%s %s on %s", what, left_s > 0 ? "expires" : "expired",
             certificate_date(expires_s).text);
    return true;
}

size_t admission_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX])
{
    const struct api *api = context;
    const struct tls_policy *tls = api->options.tls;
    size_t count = 0;
    if (tls == NULL) return 0;

    if (admission_expiry_warning("this node's certificate", tls->warn_s, tls->expires_s,
                                 "renew it with 'lockstep cert node', or see why its issuer has not", &ret[count]))
        count++;
    if (admission_expiry_warning("the CA", tls->ca_warn_s, tls->ca_expires_s,
                                 "replace it with 'lockstep cert ca --rotate'", &ret[count]))
        count++;

    const bool uses_relay = tls->relay_expires_s != 0 && node_shards(api->node) != 0;
    if (uses_relay &&
        admission_expiry_warning("the certificate of this node's relay", tls->relay_warn_s, tls->relay_expires_s,
                                 "renew it with 'lockstep cert client', or see why its issuer has not", &ret[count]))
        count++;

    /* An outdated revocation list stays in effect, and only causes a warning (TL6). */
    if (time(NULL) >= tls_context_revocations(tls->context)->outdated_s)
        ret[count++] = (struct node_owner_warning){PROBLEM_CRL_OUTDATED, "this node's revocation list is outdated",
                                                   "get the current list from the CA"};

    if (tls->clients != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){PROBLEM_TLS_OPTIONAL, "clients without TLS have all permissions",
                                                   "set tls.clients = \"require\" when all clients have certificates"};
    if (tls->peers != TLS_REQUIRE)
        ret[count++] = (struct node_owner_warning){PROBLEM_TLS_OPTIONAL, "anybody can act as a node without TLS",
                                                   "set tls.peers = \"require\" when all nodes run with \"prefer\""};
    return count;
}

void admission_warn(struct api *api)
{
    struct node_owner_warning warnings[NODE_OWNER_WARNINGS_MAX];
    size_t count = admission_warnings(api, warnings);

    /* Repeat the warnings daily. The time is reset while all is well, so that the next problem is logged
     * immediately. */
    if (count > 0 && time(NULL) - api->admission.warned_s < CERTIFICATE_DAY_S) return;
    api->admission.warned_s = count > 0 ? time(NULL) : 0;
    for (size_t i = 0; i < count; i++) {
        char line[PROBLEM_LINE_BYTES] = "";
        text_append(line, sizeof line, "%s; %s", warnings[i].fact, warnings[i].advice);
        api->options.log(api->options.log_context, NODE_LOG_WARN, "tls", line);
    }
}
