/* SPDX-License-Identifier: Apache-2.0 */
/* session.c - opens sessions, keeps them alive, closes them, and numbers the proposals that are not in a stream.
 *
 * A *session* makes retries safe. Each command carries the session's id and a sequence number (*seq*), and the
 * cluster answers a repeated seq with the stored result instead of applying the command again. A seq is never reused
 * for another command.
 *
 * The cluster remembers only a limited range of seqs, which is the *window*. The client therefore sends seq s only
 * after all commands up to s - window have ended. Otherwise a retry of an old command could no longer be answered.
 *
 * A session is opened when a proposal or a stream first needs it. If OpenSession is retried, the unused session
 * simply expires. A KeepAlive is sent when the cluster has answered nothing in the session for a third of its
 * lifetime. If the session ends nevertheless, only commands that certainly were not applied continue in a new
 * session.
 *
 * Thread: the owner's. Owns: nothing; sessions are members of the client and of streams. */
#include <string.h>

#include "clients/c/internal.h"

/* The owner of a CloseSession call, which ignores the response. */
static struct call_owner nobody;

void session_init(struct client_session *session, struct lockstep_client *client, struct lockstep_stream *stream)
{
    *session = (struct client_session){.client = client, .stream = stream, .state = SESSION_NONE};
}

/* Back off before the next OpenSession or KeepAlive. */
static void pause_session(struct client_session *session)
{
    session->pause_ms = client_next_pause_ms(session->pause_ms);
    session->retry_ns = client_now_ns() + session->pause_ms * CLIENT_MS_NS;
}

/* Handle the result of OpenSession. On success the waiting proposals get their seqs. A failure is reported to the
 * stream or to the proposals that wanted the session. */
static void session_open_completed(void *context, const struct lockstep_result *result)
{
    struct client_session *session = context;
    struct lockstep_client *client = session->client;
    uint64_t asked_ns = session->asking->started_ns;
    const char *text = result->text;
    struct pb_open_session_response response = {0};

    session->asking = NULL;
    session->error = result->error;
    if (client->closing) return;

    bool is_valid = result->error == 0 && pb_read(result_reply(result), &response) && response.session != 0 &&
                    response.window != 0 && response.expiry_ms != 0;
    if (result->error == 0 && !is_valid) {
        session->error = LOCKSTEP_EPROTO;
        text = "the answer to OpenSession is not a valid lockstep.v1 message";
    }

    if (session->error != 0) {
        pause_session(session);
        if (session->stream == NULL)
            operation_fail_unnumbered(client, asked_ns, session->error, text);
        else
            session->stream->refused(session->stream, session->error, text);
        return;
    }

    session->state = SESSION_OPEN;
    session->id = response.session;
    session->window = MIN(response.window, CLIENT_WINDOW_MAX);
    session->expiry_ns = response.expiry_ms * CLIENT_MS_NS;
    session->touched_ns = client_now_ns();
    session->pause_ms = 0;
    session->next_seq = session->lowest = 1;
    memset(session->runs, 0, sizeof session->runs);

    if (session->stream == NULL) operation_number(client);
}

/* Handle the result of KeepAlive. A transient failure keeps the session, because the cluster may still know it. */
static void session_keep_alive_completed(void *context, const struct lockstep_result *result)
{
    struct client_session *session = context;
    session->asking = NULL;
    if (result->error == 0) {
        session->touched_ns = client_now_ns();
        session->pause_ms = 0;
    } else if (result->error == LOCKSTEP_ENOTFOUND || result->error == LOCKSTEP_EDENIED) {
        session_ended(session, session->id);
    } else {
        pause_session(session);
    }
}

uint64_t session_deadline_ns(const struct client_session *session, bool wanted)
{
    if (session->asking != NULL) return UINT64_MAX;
    if (session->state == SESSION_OPEN) return MAX(session->touched_ns + session->expiry_ns / 3, session->retry_ns);
    return wanted ? session->retry_ns : UINT64_MAX;
}

void session_step(struct client_session *session, bool wanted, uint64_t now_ns)
{
    if (now_ns < session_deadline_ns(session, wanted)) return;

    /* A KeepAlive gets at most a third of the session's lifetime, which leaves time for a second one. */
    bool keeps = session->state == SESSION_OPEN;
    uint64_t keep_ms = session->expiry_ns / 3 / CLIENT_MS_NS + 1;
    uint32_t deadline_ms = keeps && keep_ms < session->client->options.deadline_ms ? (uint32_t)keep_ms : 0;

    /* With session 0 the request encodes to no bytes, which is also a valid OpenSessionRequest. */
    const struct pb_keep_alive_request request = {keeps ? session->id : 0};
    struct operation *operation;
    int rc = operation_start(session->client, keeps ? RPC_KEEP_ALIVE : RPC_OPEN_SESSION, pb_bytes(&request),
                             deadline_ms, true, &operation);
    if (rc != 0) {
        pause_session(session);
        return;
    }

    (void)pb_write(operation->request, &request);
    operation->raw = true; /* session_open_completed() decodes the response */
    operation->callback.result = keeps ? session_keep_alive_completed : session_open_completed;
    operation->context = session;
    session->asking = operation;
}

void session_touched(struct client_session *session, uint64_t id)
{
    if (session->state == SESSION_OPEN && session->id == id) session->touched_ns = client_now_ns();
}

void session_ended(struct client_session *session, uint64_t id)
{
    /* A late answer may concern an earlier session. */
    if (session->state != SESSION_OPEN || session->id != id) return;

    if (session->asking != NULL) operation_drop(session->asking);
    session->asking = NULL;
    session->state = SESSION_NONE;
    session->error = 0; /* nothing is known yet about the next session */
}

void session_close(struct client_session *session)
{
    if (session->asking != NULL) operation_drop(session->asking);
    session->asking = NULL;

    if (session->state != SESSION_OPEN) return;
    session->state = SESSION_NONE;
    struct lockstep_client *client = session->client;
    char bytes[16]; /* CloseSessionRequest has the form of KeepAliveRequest */
    const struct slice request = slice_between(bytes, pb_write(bytes, &(struct pb_keep_alive_request){session->id}));

    /* Best effort: use an existing connection, and never dial. */
    for (uint32_t i = 0; i < client->endpoint_count; i++) {
        struct endpoint *endpoint = &client->endpoints[(client->current + i) % client->endpoint_count];
        if (endpoint->state != ENDPOINT_READY || endpoint->draining) continue;
        if (endpoint_start_unary(endpoint, rpc_path(RPC_CLOSE_SESSION), CLIENT_GOODBYE_MS * CLIENT_MS_NS, NULL, 0,
                                 request, &nobody, &(struct grpc_client_call *){0}) == 0)
            return;
    }
}

/* --- seqs of proposals --- */

bool session_next_seq(struct client_session *session, uint64_t *ret)
{
    if (session->state != SESSION_OPEN || session->next_seq - session->lowest >= session->window) return false;
    *ret = session->next_seq++;
    session->runs[*ret % CLIENT_WINDOW_MAX] = true;
    return true;
}

void session_seq_ended(struct client_session *session, uint64_t id, uint64_t seq)
{
    if (session->state != SESSION_OPEN || session->id != id) return;

    /* Commands complete in any order, but the window only advances over a contiguous run of completed commands. */
    session->runs[seq % CLIENT_WINDOW_MAX] = false;
    while (session->lowest < session->next_seq && !session->runs[session->lowest % CLIENT_WINDOW_MAX])
        session->lowest++;
}
