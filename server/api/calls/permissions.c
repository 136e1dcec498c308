/* SPDX-License-Identifier: Apache-2.0 */
/* permissions.c - checks each request against the permissions of its client. Thread: loop.
 *
 * The router makes a coarse check when a call opens, before any message is read. This file makes the second check,
 * once the request is known (F3). An unlimited permission such as "write" covers every request. A limited permission
 * such as "write:order" covers only one entity type, job queue or service method, so the request's target has to be
 * decoded and compared (F10).
 *
 * Administrative requests need a further permission, and are recorded in the audit log before they run (F7). The
 * rules are in server/api/README.md. */
#include <stdio.h>

#include "base/text.h"
#include "server/api/calls/calls.h"
#include "server/watch/history.h"
#include "statemachine/records/pb_json.h"

/* Store the reason in the call, because a stream reports a denial only after answering the earlier commands. */
static int admission_denial_keep(struct call *call, struct admission_denial denial)
{
    if (call->denial == NULL) call->denial = pool_take(&call->connection->budget, sizeof denial);
    if (call->denial != NULL) *call->denial = denial;
    return LOCKSTEP_EDENIED;
}

/* Record that the client lacks the permission named `word`. Always returns EDENIED. */
static int admission_deny_request(struct call *call, const char *word, const char *reason)
{
    return admission_denial_keep(call,
                                 admission_deny_named(call->connection, call_quota(call), call->path, word, reason));
}

/* Check the request's target against the client's limited permissions, such as "write:order" (F10). */
static int admission_check_scope(struct call *call, enum permission permission, struct target target)
{
    const struct connection *connection = call->connection;
    const char *word = access_permission_name(permission);

    if ((admission_unlimited_permissions(connection) & permission) != 0)
        return 0; /* granted after the call had opened */
    if ((admission_permissions(connection) & permission) == 0) return admission_deny_request(call, word, "");

    /* Types and queues have a meaning only for entity and managed state machines. */
    enum node_machine_kind kind = node_machine_kind_of(connection->api->node);
    if (kind == NODE_MACHINE_NOT_STARTED) return LOCKSTEP_EUNAVAILABLE;
    if (kind == NODE_MACHINE_PLAIN)
        return admission_deny_request(call, word, ", and this state machine has no entity types or queues");
    if (target.kind == TARGET_NOTHING) return 0;
    if (kind == NODE_MACHINE_MANAGED && target.kind != TARGET_QUEUE && target.kind != TARGET_JOB)
        return admission_deny_request(call, word, ", and the request is not limited to one queue");

    /* The name comes from the client. A name that was truncated here must not match a shorter permission. */
    char name[LOCKSTEP_WORD_BYTES + 1], limited[ACCESS_LIMITED_BYTES];
    text_printable(name, sizeof name, target.name.data, target.name.size);
    if (target.kind == TARGET_STATE || !name_is_valid(name) || strlen(name) != target.name.size)
        return admission_deny_request(call, word, ", and the request is not limited to one TYPE/ or queue");

    /* Reading and writing a queue are both covered by one permission, "work:QUEUE". */
    if (target.kind == TARGET_QUEUE || target.kind == TARGET_JOB) word = "work";
    if (access_row_has(admission_row(connection), word, name)) return 0;
    snprintf(limited, sizeof limited, "%s:%s", word, name);
    return admission_deny_request(call, limited, "");
}

static int admission_require_permission(struct call *call, enum permission permission)
{
    if ((admission_permissions(call->connection) & permission) != 0) return 0;
    return admission_deny_request(call, access_permission_name(permission), "");
}

int admission_grant_audited(struct call *call, enum permission permission, const char *noun, struct slice request)
{
    static const struct admission_denial too_long = {
        GRPC_PERMISSION_DENIED, "this operator's request is too long for the audit log; send at most 256 KiB"};

    /* A server-side retry passes through here again, but the audit log already has the first attempt. */
    if (call->asks_again) return admission_require_permission(call, permission);

    int rc = admission_use_permission(call->connection, permission, call->path, noun, request);
    if (rc == LOCKSTEP_EDENIED) return admission_deny_request(call, access_permission_name(permission), "");
    return rc == LOCKSTEP_ETOOBIG ? admission_denial_keep(call, too_long) : rc;
}

/* Check a method's additional permission, and record the request as JSON in the audit log (F7). */
static int admission_grant_method(struct call *call, const struct pb_method *method, enum permission permission,
                                  struct slice request)
{
    struct buffer *text = &call->connection->api->methods.scratch;
    struct json json = json_to_buffer(text);
    union pb_any message;

    /* A relay's requests are routine and not audited, except for Fence, which takes a shard out of service. */
    if (permission == PERMISSION_SHARD && pb_method_kind(method) != KIND_FENCE)
        return admission_require_permission(call, PERMISSION_SHARD);

    if (!pb_read_as(method->request, request, &message)) return LOCKSTEP_EINVAL;

    /* An imported database does not belong in the audit log. */
    if (pb_method_kind(method) == KIND_IMPORT_SQL) {
        message.import_sql_request.schema = slice_of("");
        message.import_sql_request.pages = slice_of("");
    }

    buffer_clear(text);
    buffer_print(text, "%s ", method->path);
    if (call->connection->api->options.audit_folder != NULL) pb_json_write(&json, NULL, method->request, &message);
    if (text->incomplete) return LOCKSTEP_EFULL;

    const char *noun = method->is_query ? "query" : "command";
    return admission_grant_audited(call, permission, noun, slice_of_bytes(buffer_bytes(text), buffer_count(text) - 1));
}

/* Two queries need no `read`: a writer may await a deferred reply, and every client needs the shard map. */
static bool admission_lets_writer_read(const struct call *call, uint32_t kind, struct target target)
{
    char type[LOCKSTEP_WORD_BYTES + 1];
    text_printable(type, sizeof type, target.name.data, target.name.size);

    if (kind == KIND_GET_MAP) return true;
    if (kind != KIND_AWAIT_REPLY) return false;
    return (call->unlimited_permissions & PERMISSION_WRITE) != 0 ||
           access_row_has(admission_row(call->connection), "write", type);
}

/* A queue's jobs are shown to operators, and to clients that could take them anyway (F13). */
static int admission_check_job_contents(struct call *call, struct slice request)
{
    const unsigned permissions = admission_permissions(call->connection);
    if ((permissions & PERMISSION_OPERATE) != 0)
        return admission_grant_method(call, pb_method_of(KIND_LIST_JOBS), PERMISSION_OPERATE, request);
    if ((permissions & PERMISSION_WRITE) != 0)
        return admission_check_scope(call, PERMISSION_WRITE, target_of_request(KIND_LIST_JOBS, request));

    return admission_deny_request(call, access_permission_name(PERMISSION_OPERATE), ", and is no worker of this queue");
}

/* Check the request of a client that has `read` or `write` only in a limited form, or not at all (F10). */
static int admission_check_limited(struct call *call, uint32_t kind, struct slice request, enum permission permission)
{
    const struct pb_method *method = pb_method_of(kind);

    /* Administrative methods affect the whole state, so no limited permission covers them. */
    struct target target = target_of_request(kind, request);
    if (method != NULL && method->permission != 0) {
        /* If the client also lacks the method's own permission, the denial names that one. */
        if (admission_require_permission(call, method->permission) != 0) return LOCKSTEP_EDENIED;
        target.kind = TARGET_STATE;
    }
    return admission_lets_writer_read(call, kind, target) ? 0 : admission_check_scope(call, permission, target);
}

int admission_check_request(struct call *call, uint32_t kind, struct slice request, bool is_query)
{
    const struct pb_method *method = pb_method_of(kind);
    const enum permission permission = is_query ? PERMISSION_READ : PERMISSION_WRITE;

    /* Accept only public kinds. With an internal kind, a client could forge the cursor of a service query. */
    if (kind != KIND_PLAIN && (method == NULL || method->is_query != is_query)) return LOCKSTEP_EINVAL;

    if (method != NULL && method->permission == PERMISSION_BACKUP) {
        call->audit.is_written = true; /* not audited: backup marks arrive every second, and read no data */
        return admission_require_permission(call, PERMISSION_BACKUP);
    }

    /* Remember which permission the call relies on, for the recheck after a reload (F5). */
    if (kind != KIND_AWAIT_REPLY && kind != KIND_GET_MAP) call->permission = permission;

    const bool is_unlimited = (call->unlimited_permissions & permission) != 0;
    int rc = is_unlimited ? 0 : admission_check_limited(call, kind, request, permission);
    if (rc != 0 || method == NULL) return rc;

    /* The additional permission comes last, so that the audit log never shows a denied request as if it had run. */
    if (kind == KIND_LIST_JOBS) return admission_check_job_contents(call, request);
    return method->permission != 0 ? admission_grant_method(call, method, method->permission, request) : 0;
}

int admission_check_command(struct call *call, const struct pb_propose_request *request)
{
    /* These session ids are derived from idempotency keys. Choosing one could reveal another client's reply. */
    if (session_is_key(request->session)) return LOCKSTEP_EINVAL;
    return admission_check_request(call, request->kind, request->command, false);
}

int admission_check_method(struct call *call)
{
    if ((call->unlimited_permissions & call->permission) != 0) return 0;
    if (call->permission == (PERMISSION_READ | PERMISSION_WRITE)) return 0; /* checked again when the method is known */

    const struct connection *connection = call->connection;
    const char *word = access_permission_name(call->permission);
    if ((admission_unlimited_permissions(connection) & call->permission) != 0) return 0; /* granted meanwhile */
    if ((admission_permissions(connection) & call->permission) == 0) return admission_deny_request(call, word, "");

    if (access_row_has_method(admission_row(connection), call->permission, call->path)) return 0;
    char limited[ACCESS_LIMITED_BYTES];
    snprintf(limited, sizeof limited, "%s:%s", word, call->path);
    return admission_deny_request(call, limited, "");
}

/* A plain state machine has no dead letters and no tables, and may use any name for its own events. */
static bool admission_machine_reserves_events(const struct call *call)
{
    return node_machine_kind_of(call->connection->api->node) != NODE_MACHINE_PLAIN;
}

bool admission_hides_event(const struct call *call, struct slice name)
{
    if (event_is_row_change(name) && !call->watches_rows) return admission_machine_reserves_events(call);
    return slice_is(name, EVENT_DEAD_LETTER) && !call->watches_dead_letters && admission_machine_reserves_events(call);
}

/* Let a watch include the changes of tables if its prefix matches them, and its client has `tail` (F13). */
static int admission_grant_rows(struct call *call, struct slice prefix, bool is_exact)
{
    const struct slice name = slice_of(EVENT_ROW);
    const bool is_by_prefix = !is_exact && prefix.size < name.size && memcmp(prefix.data, name.data, prefix.size) == 0;
    const bool lacks_only_slash = is_by_prefix && prefix.size == name.size - 1;
    const bool is_by_name = event_is_row_change(prefix) || lacks_only_slash;
    if (!(is_by_name || is_by_prefix) || !admission_machine_reserves_events(call)) return 0;

    if ((call->unlimited_permissions & PERMISSION_TAIL) != 0) {
        call->watches_rows = true;
        return 0;
    }

    /* Other clients get the remaining events. But a watch by name would wait in vain, and one that has lost the
     * permission would have a silent gap. */
    if (!is_by_name && !call->watches_rows) return 0;
    return admission_deny_request(call, access_permission_name(PERMISSION_TAIL), "");
}

/* Let an operator's watch include dead letters if its prefix matches them, and record that once (F7, F13). */
static int admission_grant_dead_letters(struct call *call, struct slice prefix, bool is_exact)
{
    const struct slice name = slice_of(EVENT_DEAD_LETTER);
    const bool is_by_name = slice_equals(prefix, name);
    const bool is_by_prefix = !is_exact && prefix.size < name.size && memcmp(prefix.data, name.data, prefix.size) == 0;
    if (!(is_by_name || is_by_prefix) || !admission_machine_reserves_events(call)) return 0;

    /* Other clients get the remaining events, with the same exceptions as for the changes of tables. */
    if (call->watches_dead_letters) return admission_require_permission(call, PERMISSION_OPERATE);
    if (!is_by_name && (admission_permissions(call->connection) & PERMISSION_OPERATE) == 0) return 0;

    int rc = admission_grant_audited(call, PERMISSION_OPERATE, "query", slice_of("watch " EVENT_DEAD_LETTER));
    call->watches_dead_letters = rc == 0;
    return rc;
}

int admission_check_watch(struct call *call, const struct history_cursor *cursor)
{
    if (cursor->commands) {
        if ((call->unlimited_permissions & PERMISSION_TAIL) != 0) return 0;
        return admission_deny_request(call, access_permission_name(PERMISSION_TAIL), "");
    }

    const struct slice prefix = slice_of_bytes(cursor->prefix.bytes, cursor->prefix.count);
    const bool is_unlimited = (call->unlimited_permissions & PERMISSION_READ) != 0;
    int rc = is_unlimited ? 0 : admission_check_scope(call, PERMISSION_READ, target_of_events(prefix, cursor->exact));
    if (rc == 0) rc = admission_grant_rows(call, prefix, cursor->exact);
    return rc != 0 ? rc : admission_grant_dead_letters(call, prefix, cursor->exact);
}

/* End an open call that has lost its permission (F5). Commands may already be in the log, so no "not-appended"
 * trailer is sent. */
void admission_call_review(struct call *call, void *unused)
{
    (void)unused;
    struct connection *connection = call->connection;
    if (call->caller != nullptr && !admission_row(connection)->is_proxy) {
        const struct admission_denial denial =
            admission_deny_named(connection, call->caller, call->path, ACCESS_PROXY, "");
        call_finish(call, denial.status, denial.text);
        return;
    }

    call->unlimited_permissions = admission_unlimited_permissions(connection);
    if (admission_permissions(connection) & call->permission) {
        if (call->method->review != NULL) call->method->review(call);
        return;
    }

    const struct admission_denial denial = admission_deny(connection, call_quota(call), call->path, call->permission);
    call_finish(call, denial.status, denial.text);
}

/* UNAVAILABLE makes a client connect again, perhaps with a new certificate. */
void admission_call_dismiss(struct call *call, void *why)
{
    call_finish(call, GRPC_UNAVAILABLE, why);
}
