/* SPDX-License-Identifier: Apache-2.0 */
/* stream.c - sends batches of commands on one long ProposeStream call, which avoids the cost of a call per command.
 *
 * A *message* is one batch. The server answers messages in order, so an answer always belongs to the oldest message,
 * and that message also has the earliest deadline. A corrupt answer, or one with the wrong number of results, ends
 * the call.
 *
 * A stream outlives its calls. It starts in state SEEKING, asks a node for the leader (ASKING), and opens the call
 * there (OPEN). When the call is lost, the stream returns to SEEKING. If this client cannot reach the leader, a
 * follower forwards the stream, one command at a time. In a sharded cluster, stream_shards.c takes over (ROUTED).
 *
 * In a session, every message is kept until it is answered or its deadline has passed. After a lost call, the kept
 * messages are sent again, in order and before any new message, and the cluster deduplicates their commands. Without
 * a session nothing is sent twice, so the outcome of the unanswered messages is unknown (C3 in clients/c/README.md).
 *
 * Thread: the owner's. Owns: the ring of unanswered messages, and space for the results of a message. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/text.h"
#include "clients/c/internal.h"

static call_answer_handler stream_answer;
static call_end_handler stream_call_end;
static void stream_refused(struct lockstep_stream *stream, int error, const char *text);

int lockstep_stream_open(struct lockstep_client *client, const struct lockstep_stream_options *options,
                         struct lockstep_stream **ret)
{
    if (client->closing) return LOCKSTEP_ECLOSED;
    struct lockstep_stream *stream = calloc(1, sizeof *stream);
    if (stream == NULL) return LOCKSTEP_ENOMEM;

    struct lockstep_stream_options *o = &stream->options;
    memcpy(o, options, options->size < sizeof *o ? options->size : sizeof *o);
    if (o->messages_max == 0) o->messages_max = 16;
    if (o->commands_max == 0) o->commands_max = 256;
    if (o->deadline_ms == 0) o->deadline_ms = client->options.deadline_ms;

    /* In a session, a message must fit into the window, or it could never be sent. */
    int rc = LOCKSTEP_EINVAL;
    stream->in_session = !client->options.no_session;
    uint32_t commands_max = stream->in_session ? CLIENT_WINDOW_MAX : CLIENT_STREAM_COMMANDS_MAX;
    if (o->answered == NULL || o->messages_max > CLIENT_STREAM_MESSAGES_MAX || o->commands_max > commands_max)
        goto fail;

    rc = LOCKSTEP_ENOMEM;
    stream->messages = calloc(o->messages_max, sizeof stream->messages[0]);
    stream->results = calloc(o->commands_max, sizeof stream->results[0]);
    if (stream->messages == NULL || stream->results == NULL) goto fail;

    stream->owner = (struct call_owner){stream_answer, stream_call_end};
    stream->refused = stream_refused;
    stream->client = client;
    session_init(&stream->session, client, stream);
    stream->quiet_ms = client->quiet_ms;
    stream->state = STREAM_SEEKING;
    LIST_INSERT_HEAD(&client->streams, stream, link);
    *ret = stream;
    return 0;

fail:
    free(stream->messages);
    free(stream->results);
    free(stream);
    return rc;
}

void stream_renew_deadlines_on_progress(struct lockstep_stream *stream)
{
    stream->renews_deadlines = true;
}

/* Return the nth unanswered message, where 0 is the oldest. */
static struct stream_message *message_at(struct lockstep_stream *stream, uint32_t nth)
{
    return &stream->messages[(stream->message_first + nth) % stream->options.messages_max];
}

/* Remove the oldest message and pass stream->results to the application. */
static void end_message(struct lockstep_stream *stream)
{
    /* Take a copy, because the callback may send a new message into this slot. */
    struct stream_message message = *message_at(stream, 0);
    stream->message_first = (stream->message_first + 1) % stream->options.messages_max;
    stream->message_count--;
    stream->command_count -= message.count;
    if (stream->sent_count > 0) {
        stream->sent_count--;
        endpoint_count_answers(stream->at, 1);
    }

    for (uint32_t i = 0; i < message.count; i++) {
        stream->results[i].session = message.session;
        stream->results[i].seq = message.session != 0 ? message.first_seq + i : 0;
    }

    /* On shards, the routed stream takes the message over and resends the commands that were redirected. */
    bool is_adopted = stream->routed != NULL && routed_adopt(stream->routed, &message, stream->results);
    pool_give(&stream->client->requests, message.bytes);
    stream->client->told = true;
    if (!is_adopted) stream->options.answered(stream->options.context, message.tag, stream->results, message.count);
}

/* End the oldest message with the same error for all its commands. The stream must not be open, so that the callback
 * cannot send new messages. */
static void fail_message(struct lockstep_stream *stream, int error, enum lockstep_fate fate, const char *text)
{
    const char *endpoint = stream->at != NULL ? stream->at->address : "";
    for (uint32_t i = 0; i < message_at(stream, 0)->count; i++)
        stream->results[i] = (struct lockstep_result){.error = error, .fate = fate, .endpoint = endpoint, .text = text};
    end_message(stream);
}

/* The call was lost: go back to SEEKING. Without a session, all unanswered messages end; in a session, only the
 * messages that are past their deadline. A missing permission is final, and ends all messages. */
static void stream_lose_call(struct lockstep_stream *stream, int error, enum lockstep_fate fate, const char *text,
                             bool immediately)
{
    uint64_t now_ns = client_now_ns();
    stream->pause_ms = immediately ? 0 : client_next_pause_ms(stream->pause_ms);
    stream->seek_ns = now_ns + stream->pause_ms * CLIENT_MS_NS;

    if (stream->state == STREAM_OPEN) endpoint_count_answers(stream->at, stream->sent_count);
    stream->sent_count = 0;
    stream->state = error == LOCKSTEP_EDENIED ? STREAM_DENIED : STREAM_SEEKING;
    stream->call = NULL;

    /* In a session, the messages that remain were sent on an earlier call, which may have appended them (C1). */
    if (stream->in_session) fate = LOCKSTEP_UNKNOWN;

    bool repeats = stream->in_session && stream->state != STREAM_DENIED;
    while (stream->message_count > 0 && (!repeats || message_at(stream, 0)->deadline_ns <= now_ns))
        fail_message(stream, error, fate, text);

    stream->client->told = true;
    if (stream->options.lost != NULL) stream->options.lost(stream->options.context, error, text);
}

void lockstep_stream_close(struct lockstep_stream *stream)
{
    if (stream == NULL) return;
    if (stream->state == STREAM_ASKING) operation_drop(stream->asking);
    if (stream->state == STREAM_OPEN) {
        grpc_client_cancel(stream->call);
        endpoint_count_answers(stream->at, stream->sent_count);
    }

    /* Leave state OPEN before running the callbacks, so that they cannot add messages to the ring that is being
     * emptied. */
    stream->sent_count = 0;
    stream->state = STREAM_SEEKING;
    stream->seek_ns = UINT64_MAX;
    while (stream->message_count > 0) fail_message(stream, LOCKSTEP_ECLOSED, LOCKSTEP_UNKNOWN, "the stream was closed");

    routed_close(stream->routed);
    session_close(&stream->session);
    LIST_REMOVE(stream, link);
    free(stream->messages);
    free(stream->results);
    free(stream);
}

/* --- shards --- */

/* The cluster has turned out to be sharded. New messages go through stream_shards.c from now on. */
static void stream_notice_shards(struct lockstep_stream *stream)
{
    if (stream->routed != NULL || stream->client->root != NULL) return;
    stream->routed = routed_open(stream);
    shards_want_map(stream->client);
    stream->client->fresh = true;
}

/* Hand over to the routed stream. The stream's own call must have no message left, or newer commands could overtake
 * older ones (C10). */
static void stream_begin_routing(struct lockstep_stream *stream)
{
    if (stream->state == STREAM_ASKING) operation_drop(stream->asking);
    if (stream->state == STREAM_OPEN) grpc_client_cancel(stream->call);
    session_close(&stream->session);
    stream->state = STREAM_ROUTED;
    stream->client->told = true;
    routed_start(stream->routed);
}

/* --- finding the leader --- */

/* Start the ProposeStream call at this endpoint. If the node is not the leader, ask it to forward the commands. */
static void open_call(struct lockstep_stream *stream, struct endpoint *endpoint, bool leads)
{
    const struct grpc_pair forward = {{"lockstep-forward", 16}, {"yes", 3}};
    struct grpc_client_call *call;
    size_t pair_count = leads ? 0 : 1; /* a follower forwards a stream only on request */

    int rc = LOCKSTEP_ECLOSED;
    if (endpoint->state == ENDPOINT_READY && !endpoint->draining)
        rc = endpoint_start_call(endpoint, rpc_path(RPC_PROPOSE_STREAM), 0, &forward, pair_count, stream, &call);
    if (rc != 0) {
        stream_lose_call(stream, LOCKSTEP_EUNAVAILABLE, LOCKSTEP_NOT_APPENDED, lockstep_error_text(rc), false);
        return;
    }

    endpoint->cause[0] = 0;
    stream->state = STREAM_OPEN;
    stream->pause_ms = 0;
    stream->call = call;
    stream->at = endpoint;
    endpoint_presume_leader(endpoint);
    client_follow_members(stream->client);
}

/* Send the messages that the current call does not have yet, in order, as many as the call accepts. */
static void send_again(struct lockstep_stream *stream, uint64_t now_ns)
{
    while (stream->state == STREAM_OPEN && stream->sent_count < stream->message_count) {
        struct stream_message *message = message_at(stream, stream->sent_count);
        if (grpc_client_message(stream->call, message->bytes, message->bytes_count) != 0) return;
        message->attempts++;
        stream->sent_count++;
        endpoint_expect_answer(stream->at, now_ns);
    }
}

/* The Locate call has completed. Open the stream at that node, or continue to look for the leader. */
static void stream_located(void *context, const struct lockstep_result *result, const struct lockstep_status *status)
{
    struct lockstep_stream *stream = context;
    struct endpoint *endpoint = stream->asking->at; /* NULL = the status request was never sent */
    stream->state = STREAM_SEEKING;
    stream->asking = NULL;
    if (stream->client->closing) return;
    if (result->error != 0) {
        stream_lose_call(stream, result->error, LOCKSTEP_NOT_APPENDED, result->text, false);
        return;
    }

    if (status->shards != 0) stream_notice_shards(stream);
    if (strcmp(status->role, "leader") == 0) {
        open_call(stream, endpoint, true);
        return;
    }

    /* Follow the first redirect immediately. More redirects mean that the nodes disagree, so give them time to
     * agree. */
    bool immediately = status->leader_client[0] != 0 && stream->pause_ms == 0;
    if (status->leader_client[0] == 0) {
        snprintf(endpoint->cause, sizeof endpoint->cause, "no leader is known (%s)", status->role);
        endpoint->cause_owner = CAUSE_OF_NODE;
    }
    (void)endpoint_learn(stream->client, status->leader_client, status->cluster_id);
    endpoint_redirect(endpoint, slice_of(status->leader_client));
    /* client_may_be_forwarded() looks at the leader that endpoint_redirect() has just stored */
    if (status->leader_client[0] != 0 && client_may_be_forwarded(stream->client)) {
        open_call(stream, endpoint, false);
        return;
    }

    stream->pause_ms = client_next_pause_ms(stream->pause_ms);
    stream->seek_ns = immediately ? 0 : client_now_ns() + stream->pause_ms * CLIENT_MS_NS;
}

/* Abandon the call if the oldest message is past its deadline or the connection is silent. Returns true in that
 * case. */
static bool stream_give_up(struct lockstep_stream *stream, uint64_t now_ns)
{
    char text[LOCKSTEP_TEXT_BYTES_MAX];
    if (stream->message_count == 0) return false;
    bool late = now_ns >= message_at(stream, 0)->deadline_ns;
    bool open = stream->state == STREAM_OPEN;
    bool quiet = open && stream->in_session && endpoint_is_quiet(stream->at, now_ns, stream->quiet_ms);
    if (!late && !quiet) return false;

    if (late)
        snprintf(text, sizeof text, "no answer within %" PRIu32 " ms", stream->options.deadline_ms);
    else
        snprintf(text, sizeof text, "nothing was heard for %" PRIu32 " ms", stream->quiet_ms);
    if (!open) { /* in a session, while the stream looks for the leader */
        while (stream->message_count > 0 && now_ns >= message_at(stream, 0)->deadline_ns)
            fail_message(stream, LOCKSTEP_ETIMEDOUT, LOCKSTEP_UNKNOWN, text);
        return false;
    }

    endpoint_note_cause(stream->at, CAUSE_OF_STREAM, text);
    grpc_client_cancel(stream->call);
    endpoint_redirect(stream->at, (struct slice){NULL, 0});
    stream_lose_call(stream, late ? LOCKSTEP_ETIMEDOUT : LOCKSTEP_EUNKNOWN, LOCKSTEP_UNKNOWN, text, false);
    stream->quiet_ms *= 2; /* for the next call: do not send the same messages to a slow cluster again and again */
    return true;
}

void stream_leader_found(struct lockstep_stream *stream, const struct endpoint *leader)
{
    if (stream->state == STREAM_SEEKING) stream->seek_ns = 0;
    if (stream->state != STREAM_OPEN || stream->at == leader) return;

    /* Without a session nothing can be resent, so only the old node can still report the outcomes. */
    if (!stream->in_session && stream->message_count > 0) return;
    grpc_client_cancel(stream->call);
    stream_lose_call(stream, LOCKSTEP_EUNKNOWN, LOCKSTEP_UNKNOWN, "nothing was heard, and another node leads", true);
}

/* Leave a connection that received GOAWAY once all answers are in. The endpoint cannot reconnect before that. */
static void stream_leave_draining(struct lockstep_stream *stream)
{
    if (stream->state != STREAM_OPEN || !stream->at->draining || stream->sent_count > 0) return;
    grpc_client_cancel(stream->call);
    stream->call = NULL;
    stream->state = STREAM_SEEKING;
}

void stream_step(struct lockstep_stream *stream, uint64_t now_ns)
{
    bool can_hand_over = stream->routed != NULL && stream->message_count == 0 && stream->state < STREAM_DENIED;
    if (can_hand_over && !shards_await_map(stream->client)) stream_begin_routing(stream);
    if (stream->routed != NULL) routed_step(stream->routed);
    if (stream->state >= STREAM_DENIED) return;

    if (stream->in_session) session_step(&stream->session, true, now_ns);
    if (stream_give_up(stream, now_ns)) return;
    stream_leave_draining(stream);
    send_again(stream, now_ns);

    if (stream->state != STREAM_SEEKING || now_ns < stream->seek_ns) return;
    if (operation_locate(stream->client, stream->options.deadline_ms, stream_located, stream, &stream->asking) != 0) {
        stream->seek_ns = now_ns + CLIENT_RETRY_MS_MIN * CLIENT_MS_NS; /* out of memory */
        return;
    }
    stream->asking->is_for_leader = true;
    stream->state = STREAM_ASKING;
}

uint64_t stream_deadline_ns(const struct lockstep_stream *stream)
{
    if (stream->routed != NULL && (stream->state == STREAM_ROUTED || routed_deadline_ns(stream->routed) == 0))
        return routed_deadline_ns(stream->routed);
    if (stream->state >= STREAM_DENIED) return UINT64_MAX;

    uint64_t deadline_ns = stream->state == STREAM_SEEKING ? stream->seek_ns : UINT64_MAX;
    if (stream->in_session) deadline_ns = MIN(deadline_ns, session_deadline_ns(&stream->session, true));
    if (stream->message_count == 0) return deadline_ns;
    deadline_ns = MIN(deadline_ns, stream->messages[stream->message_first].deadline_ns);

    if (stream->state != STREAM_OPEN || !stream->in_session || stream->at->owed == 0) return deadline_ns;
    return MIN(deadline_ns, endpoint_alive_ns(stream->at) + (stream->quiet_ms + 1) * CLIENT_MS_NS);
}

/* --- messages --- */

/* Whether a message of `count` commands may be sent now. */
static bool stream_accepts(const struct lockstep_stream *stream, uint32_t count)
{
    /* Messages that await resending go first, to preserve the order (C3). */
    if (stream->state != STREAM_OPEN || stream->sent_count < stream->message_count) return false;
    if (stream->at->draining || stream->message_count == stream->options.messages_max) return false;
    if (!stream->in_session) return true;
    return stream->session.state == SESSION_OPEN && stream->command_count + count <= stream->session.window;
}

uint32_t lockstep_stream_capacity(const struct lockstep_stream *stream)
{
    if (stream->routed != NULL) return routed_capacity(stream->routed, stream->options.commands_max);
    if (!stream_accepts(stream, stream->options.commands_max)) return 0;
    uint32_t capacity = stream->options.messages_max - stream->message_count;
    if (!stream->in_session) return capacity;
    return MIN(capacity, (stream->session.window - stream->command_count) / stream->options.commands_max);
}

const char *lockstep_stream_endpoint(const struct lockstep_stream *stream)
{
    if (stream->state == STREAM_ROUTED) return stream->client->endpoints[stream->client->current].address;
    return stream->state == STREAM_OPEN ? stream->at->address : "";
}

int lockstep_stream_send(struct lockstep_stream *stream, const struct lockstep_proposal *proposals, uint32_t count,
                         uint64_t tag)
{
    if (count == 0 || count > stream->options.commands_max) return LOCKSTEP_EINVAL;
    uint64_t session = stream->in_session ? stream->session.id : 0;
    uint64_t first_seq = stream->session.next_seq;
    for (uint32_t i = 0; i < count; i++)
        if ((stream->in_session && proposals[i].session != 0) || proposals[i].idempotency_key != NULL)
            return LOCKSTEP_EINVAL;

    if (stream->routed != NULL) return routed_send(stream->routed, proposals, count, tag);
    if (!stream_accepts(stream, count)) return LOCKSTEP_EFULL;

    size_t bytes = message_proposals_write(NULL, proposals, count, session, first_seq);
    if (bytes > LOCKSTEP_MESSAGE_BYTES_MAX) return LOCKSTEP_ETOOBIG;

    /* Reserve the copy for retries and the send buffer before changing any state, so that EFULL has no effect. */
    uint8_t *kept = NULL;
    uint8_t *to;
    if (!client_has_memory(stream->client)) return LOCKSTEP_EFULL;
    if (stream->in_session) {
        kept = pool_take(&stream->client->requests, bytes + 1);
        if (kept == NULL) return LOCKSTEP_EFULL;
    }
    if (grpc_client_claim(stream->call, bytes, &to) != 0) {
        pool_give(&stream->client->requests, kept);
        return LOCKSTEP_EFULL;
    }

    message_proposals_write(to, proposals, count, session, first_seq);
    if (kept != NULL) memcpy(kept, to, bytes);
    grpc_client_commit(stream->call, bytes);

    uint64_t now_ns = client_now_ns();
    *message_at(stream, stream->message_count) = (struct stream_message){
        .tag = tag,
        .count = count,
        .deadline_ns = now_ns + stream->options.deadline_ms * CLIENT_MS_NS,
        .attempts = 1,
        .session = session,
        .first_seq = first_seq,
        .bytes = kept,
        .bytes_count = bytes,
    };
    stream->message_count++;
    stream->sent_count++;
    stream->command_count += count;
    if (stream->in_session) stream->session.next_seq += count;
    endpoint_expect_answer(stream->at, now_ns);
    return 0;
}

/* Whether the command's outcome is still open, so that it must be sent again. */
static bool result_needs_retry(const struct lockstep_result *result)
{
    switch (result->error) {
    case LOCKSTEP_EUNKNOWN:
    case LOCKSTEP_EUNAVAILABLE:
    case LOCKSTEP_ENOTLEADER:
    case LOCKSTEP_EFULL: return true;
    default: return false;
    }
}

/* The session has ended. Commands of a message that was sent only once are certainly not applied; others may be. */
static void session_gone(struct lockstep_stream *stream, const struct stream_message *message)
{
    session_ended(&stream->session, message->session);
    if (message->attempts > 1) return;
    for (uint32_t i = 0; i < message->count; i++)
        if (stream->results[i].error == LOCKSTEP_ENOTFOUND) stream->results[i].fate = LOCKSTEP_NOT_APPENDED;
}

/* Handle the answer to the oldest message. The application gets the results, unless one of the commands needs a
 * retry. */
static void stream_answer(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n)
{
    struct lockstep_stream *stream = owner;
    (void)from;
    lk_assert(stream->state == STREAM_OPEN);

    struct stream_message message = {0};
    if (stream->sent_count > 0) message = *message_at(stream, 0);
    struct result_texts texts;
    if (stream->sent_count == 0 || message_results_read(bytes, n, stream->results, message.count, &texts) != 0) {
        grpc_client_cancel(stream->call);
        stream_lose_call(stream, LOCKSTEP_EPROTO, LOCKSTEP_UNKNOWN, "the answer is not a valid lockstep.v1 message",
                         false);
        return;
    }

    stream->quiet_ms = stream->client->quiet_ms;
    const struct lockstep_result *open = NULL;
    bool gone = false;
    for (uint32_t i = 0; i < message.count; i++) {
        struct lockstep_result *result = &stream->results[i];
        result->endpoint = stream->at->address;

        /* A rejection describes this copy only. The cluster may have applied an earlier one (C1). */
        if (result->fate == LOCKSTEP_NOT_APPENDED && message.attempts > 1) result->fate = LOCKSTEP_UNKNOWN;

        if (result->code == LOCKSTEP_MOVED && pb_error_of(result->code, result_reply(result)).moved.shard != 0)
            stream_notice_shards(stream);
        if (open == NULL && result_needs_retry(result)) open = result;
        if (result->error == LOCKSTEP_ENOTFOUND) gone = true;
    }

    /* Resend the whole message on a new call. The session deduplicates the commands that were applied. */
    if (stream->in_session && open != NULL) {
        const bool is_busy = open->error == LOCKSTEP_EFULL;
        grpc_client_cancel(stream->call);
        if (!is_busy) endpoint_redirect(stream->at, (struct slice){NULL, 0});
        stream_lose_call(stream, LOCKSTEP_EUNKNOWN, LOCKSTEP_UNKNOWN, open->text, false);
        if (is_busy) stream->seek_ns = client_retry_due_ns(&stream->backoff_ms, CLIENT_RETRY_MS_MIN, client_now_ns());
        return;
    }

    stream->backoff_ms = 0;
    if (stream->renews_deadlines) {
        const uint64_t deadline_ns = client_now_ns() + stream->options.deadline_ms * CLIENT_MS_NS;
        for (uint32_t i = 0; i < stream->message_count; i++) message_at(stream, i)->deadline_ns = deadline_ns;
    }

    if (stream->in_session && gone)
        session_gone(stream, &message);
    else if (stream->in_session)
        session_touched(&stream->session, message.session);
    end_message(stream);
}

/* Report that the stream's session could not be opened. A missing permission is final. After any other error,
 * session_step() tries again. */
static void stream_refused(struct lockstep_stream *stream, int error, const char *text)
{
    if (stream->state != STREAM_OPEN) return; /* without a call, the search for the leader reports the problem */
    if (error == LOCKSTEP_EDENIED) {
        grpc_client_cancel(stream->call);
        stream_lose_call(stream, error, LOCKSTEP_UNKNOWN, text, false);
    } else if (stream->options.lost != NULL) {
        stream->options.lost(stream->options.context, error, text);
    }
}

/* Handle the end of the ProposeStream call. The client never half-closes that call, so even the status OK counts as
 * a failure. */
static void stream_call_end(void *owner, struct endpoint *from, const struct grpc_client_result *result)
{
    struct lockstep_stream *stream = owner;
    (void)from;
    struct attempt attempt;
    attempt_read(result, &attempt);
    if (attempt.error == 0) { /* the server ended the stream although we had not */
        attempt.error = LOCKSTEP_EUNAVAILABLE;
        snprintf(attempt.text, sizeof attempt.text, "the node ended the stream");
    }

    if (result->from_server) {
        endpoint_note_cause(stream->at, CAUSE_OF_STREAM, attempt.text);
        endpoint_redirect(stream->at, attempt.leader);
    }

    enum lockstep_fate fate = attempt.not_appended ? LOCKSTEP_NOT_APPENDED : LOCKSTEP_UNKNOWN;
    bool transient = attempt.error == LOCKSTEP_ENOTLEADER || attempt.error == LOCKSTEP_EUNAVAILABLE;
    if (transient && !attempt.not_appended && stream->message_count > 0) attempt.error = LOCKSTEP_EUNKNOWN;
    stream_lose_call(stream, attempt.error, fate, attempt.text, attempt.leader.size > 0);
    if (attempt.error == LOCKSTEP_EFULL)
        stream->seek_ns = client_retry_due_ns(&stream->backoff_ms, attempt.retry_after_ms, client_now_ns());
}
