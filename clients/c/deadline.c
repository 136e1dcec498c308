/* SPDX-License-Identifier: Apache-2.0 */
/* deadline.c - handles the timers of operations: the end of a pause, a silent node, and the deadline.
 *
 * An operation that reaches its deadline ends with an error that says what it was waiting for. Thread: the owner's. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "base/assert.h"
#include "clients/c/operation.h"

void check_silence_later(struct operation *operation, uint64_t since_ns)
{
    operation_schedule(operation, since_ns + (operation->quiet_ms + 1) * CLIENT_MS_NS);
}

/* The attempt has had no answer for quiet_ms. Abandon it, unless the node has shown signs of life in the meantime. */
static void attempt_check_silence(struct operation *operation, uint64_t now_ns)
{
    if (!operation->awaits && !endpoint_is_quiet(operation->at, now_ns, operation->quiet_ms)) {
        check_silence_later(operation, endpoint_alive_ns(operation->at));
        return;
    }

    struct attempt failed = {.error = LOCKSTEP_EUNKNOWN};
    snprintf(failed.text, sizeof failed.text, "nothing was heard for %" PRIu32 " ms", operation->quiet_ms);

    /* The cluster may only be slow, so the next attempt accepts twice as much silence. */
    if (operation->quiet_ms <= UINT32_MAX / 2) operation->quiet_ms *= 2;

    endpoint_note_cause(operation->at, CAUSE_OF_NODE, failed.text);
    attempt_cancel(operation);
    endpoint_redirect(operation->at, (struct slice){NULL, 0});
    attempt_failed(operation, &failed, false);
}

/* Postpone an expired deadline if the caller allows that and a node is still working on the request. */
static void operation_extend_deadline(struct operation *operation, uint64_t now_ns)
{
    if (now_ns < operation->deadline_ns || now_ns >= operation->deadline_ns_max) return;
    if (operation->state != OPERATION_SENT || operation->is_pending || !operation_minds_silence(operation)) return;

    /* Use the client's fixed silence limit. The operation's own limit doubles with each silence, so attempts at a
     * frozen node would keep extending the deadline. */
    const uint32_t quiet_ms = operation->client->quiet_ms;
    if (endpoint_is_quiet(operation->at, now_ns, quiet_ms)) return;

    operation->deadline_ns = MIN(now_ns + quiet_ms * CLIENT_MS_NS, operation->deadline_ns_max);
    operation->deadline_ms = (uint32_t)((operation->deadline_ns - operation->started_ns) / CLIENT_MS_NS);
}

/* The error for a proposal that reached its deadline without getting a seq. 0 = the session does not explain why. */
static int unnumbered_error(const struct client_session *session)
{
    if (session->state == SESSION_OPEN) return LOCKSTEP_EFULL; /* the session's window is full */

    const struct operation *asking = session->asking;
    int error = asking != NULL && asking->last_error != 0 ? asking->last_error : session->error;
    if (error == 0 && asking != NULL && asking->state == OPERATION_SENT) return LOCKSTEP_ETIMEDOUT;

    /* Only the outcome of OpenSession is unknown. The command itself was never sent. */
    return error == LOCKSTEP_EUNKNOWN ? LOCKSTEP_EUNAVAILABLE : error;
}

/* Whether the operation was never sent, because the session's window or the connection is full of earlier calls. */
static bool operation_is_held_back(const struct operation *operation)
{
    const struct lockstep_client *client = operation->client;
    if (operation->state == OPERATION_UNNUMBERED) return client->session.state == SESSION_OPEN;

    return operation->service.is_unary && operation->attempts == 0 &&
           client->endpoints[client->current].service_calls == CLIENT_SERVICE_CALLS_MAX;
}

/* End the operation with an error that names the thing it was waiting for. */
static void operation_deadline_passed(struct operation *operation)
{
    struct lockstep_client *client = operation->client;
    char text[LOCKSTEP_TEXT_BYTES_MAX];

    if (operation->is_pending) {
        snprintf(text, sizeof text, "the command was applied, but its reply has not come within %" PRIu32 " ms",
                 operation->deadline_ms);
        operation_fail(operation, LOCKSTEP_ETIMEDOUT, true, text);
        return;
    }

    if (operation->state == OPERATION_SENT) {
        snprintf(text, sizeof text, "no answer within %" PRIu32 " ms", operation->deadline_ms);
        endpoint_note_cause(operation->at, operation_cause_owner(operation), text);
        operation_fail(operation, LOCKSTEP_ETIMEDOUT, true, text);
        return;
    }

    /* The operation was waiting for the shard map, so the cause is whatever kept the map from arriving. */
    if (operation->awaits_map && operation->hops == 0 && !operation->may_be_applied) {
        const char *trouble = endpoint_causes_of(operation);
        operation_fail(operation, client->has_met ? LOCKSTEP_EUNAVAILABLE : endpoint_all_failed_error(client), false,
                       trouble[0] != 0 ? trouble : "no node has answered in time");
        return;
    }

    /* The operation was redirected, and has not been sent to the new shard yet. */
    if (operation->state == OPERATION_SLEEPING && operation->hops > 0 && operation->attempts == 0) {
        snprintf(text, sizeof text, "the entity is moving between shards, and has not arrived within %" PRIu32 " ms",
                 operation->deadline_ms);
        operation_fail(operation, LOCKSTEP_EUNAVAILABLE, false, text);
        return;
    }

    /* Report why the last attempt failed, unless any attempt may have been applied. In that case an error such as
     * ENOTLEADER would wrongly suggest that nothing has happened. */
    int error = operation->last_error;
    if (operation->state == OPERATION_UNNUMBERED) error = unnumbered_error(&client->session);
    if (operation->may_be_applied) error = LOCKSTEP_ETIMEDOUT;
    const bool is_held_back = operation_is_held_back(operation);
    if (error == 0 && !is_held_back && endpoint_any_in_wrong_cluster(client)) error = LOCKSTEP_EUNAVAILABLE;
    if (error == 0) error = is_held_back ? LOCKSTEP_EFULL : endpoint_all_failed_error(client);

    /* A proposal that waits for a session has made no attempt, so it reports those of OpenSession. */
    const struct operation *opening = client->session.state != SESSION_OPEN ? client->session.asking : NULL;
    const bool awaits_session = operation->state == OPERATION_UNNUMBERED && opening != NULL;
    const char *trouble = endpoint_causes_of(awaits_session ? opening : operation);

    if (trouble[0] == 0 && is_held_back) {
        snprintf(text, sizeof text, "not sent within %" PRIu32 " ms, because too many earlier calls were running",
                 operation->deadline_ms);
        trouble = text;
    } else if (trouble[0] == 0) {
        snprintf(text, sizeof text, "no %s within %" PRIu32 " ms",
                 operation->may_be_applied ? "answer" : "connection was ready", operation->deadline_ms);
        trouble = text;
    }
    operation_fail(operation, error, false, trouble);
}

void client_give_up_when(struct lockstep_client *client, bool (*is_interrupted)(void))
{
    client->is_interrupted = is_interrupted;
}

/* If the process was told to stop, move the deadlines of the operations that no node is working on to the present. */
static void operations_give_up(struct lockstep_client *client, uint64_t now_ns)
{
    bool (*is_interrupted)(void) = client_root(client)->is_interrupted;
    if (is_interrupted == NULL || now_ns < client->give_up_check_ns) return;

    client->give_up_check_ns = now_ns + CLIENT_GIVE_UP_CHECK_MS * CLIENT_MS_NS;
    if (!is_interrupted()) return;

    /* An operation only moves towards the top of the heap, so the loop visits each one. */
    for (uint32_t i = 0; i < client->heap_count; i++) {
        struct operation *operation = client->heap[i];
        const bool is_new = now_ns < operation->started_ns + CLIENT_GIVE_UP_MS * CLIENT_MS_NS;
        const bool is_served =
            operation->state == OPERATION_SENT && !endpoint_is_quiet(operation->at, now_ns, client->quiet_ms);
        if (is_new || is_served) continue;

        operation->deadline_ns = operation->deadline_ns_max = now_ns;
        operation->deadline_ms = (uint32_t)((now_ns - operation->started_ns) / CLIENT_MS_NS);
        operation_schedule(operation, operation->due_ns);
    }
}

void operation_step(struct lockstep_client *client, uint64_t now_ns)
{
    operations_give_up(client, now_ns);
    session_step(&client->session, !TAILQ_EMPTY(&client->unnumbered), now_ns);

    while (client->heap_count > 0 && client->heap[0]->due_ns <= now_ns) {
        struct operation *operation = client->heap[0];
        operation_extend_deadline(operation, now_ns);
        if (now_ns >= operation->deadline_ns) {
            operation_deadline_passed(operation);
        } else if (operation->state == OPERATION_SLEEPING) {
            operation_schedule(operation, UINT64_MAX);
            bool needs_number = operation->numbers_itself && operation->seq == 0; /* it comes from another shard */
            if (needs_number) {
                wait_for_session(client, operation);
                operation_number(client);
            } else {
                wait_for_connection(client, operation);
            }
        } else {
            lk_assert(operation->state == OPERATION_SENT);
            attempt_check_silence(operation, now_ns);
        }
    }
}
