/* SPDX-License-Identifier: Apache-2.0 */
/* errors.c - maps the node's errors to a gRPC status, a message and trailers. Thread: loop.
 *
 * After a failure, a client must know whether sending the command again is safe. The gRPC status cannot tell,
 * because UNAVAILABLE may occur both before and after the command reaches the log. Only the trailer
 * `lockstep-outcome: not-appended` proves that an attempt has had no effect, and never will. Other trailers name the
 * leader or suggest a back-off. The message is for people, and no client should parse the wording. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/api/calls/calls.h"

bool error_is_not_appended(int error)
{
    switch (error) {
    case LOCKSTEP_ENOTLEADER:
    case LOCKSTEP_EFULL:
    case LOCKSTEP_EUNAVAILABLE:
    case LOCKSTEP_ETOOBIG:
    case LOCKSTEP_EQUARANTINED:
    case LOCKSTEP_EDENIED:
    case LOCKSTEP_EINVAL: return true;
    default: return false;
    }
}

/* Classify the fate of a command. Any error that does not prove the fate counts as unknown, the safe default. */
static enum pb_outcome error_outcome(int error)
{
    switch (error) {
    case 0: return OUTCOME_APPLIED;
    case LOCKSTEP_EREPLIED: return OUTCOME_REPLY_DROPPED;
    case LOCKSTEP_ESKIPPED: return OUTCOME_SKIPPED;
    default: return error_is_not_appended(error) ? OUTCOME_NOT_APPENDED : OUTCOME_UNKNOWN;
    }
}

/* The leader's member options; NULL while no leader is known. */
static const struct node_member_options *leader_of(const struct api *api)
{
    unsigned peer = node_leader(api->node);
    const struct node_options *options = node_options_of(api->node);
    return peer < options->member_count ? &options->members[peer] : NULL;
}

/* Write the message for an oversized request. The effective limit may be another member's setting, so the message
 * says where the limit comes from. */
static const char *error_too_big_text(struct api *api, const char *what, char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    const struct node_options *options = node_options_of(api->node);
    const struct node_member_options *leader = leader_of(api);
    const uint32_t bytes_max = node_command_bytes_max(api->node);
    char why[TRANSPORT_REASON_BYTES_MAX];

    if (node_limits_why(api->node, why))
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s is over the limit of %u bytes: %s; send a smaller one", what,
                 bytes_max, why);
    else if (leader != NULL && leader != &options->members[options->self])
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX,
                 "%s is over the limit of %u bytes here, or over that of %s, which leads; send a smaller one", what,
                 bytes_max, leader->name);
    else
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s is over the limit of %u bytes; send a smaller one", what,
                 bytes_max);
    return scratch;
}

#define QUARANTINED_TEXT                                                                                               \
    "the command has crashed or hung the state machine, in a rehearsal or when this client sent it in the last minute"

/* For a fault whose cause this node does not know. A handler that is merely slow looks like one that hangs. */
#define CPU_LIMIT_ADVICE                                                                                               \
    ". If it has reached its CPU limit, its handler must call lockstep_allow() before the slow work"

/* The message for an error. Returns a constant, or `scratch`. */
static const char *error_text(struct api *api, int error, const char *what, char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    const struct node_member_options *leader;

    switch (error) {
    case LOCKSTEP_ENOTLEADER:
        leader = leader_of(api);
        if (leader == NULL) return "this node is not the leader and knows none; ask another node";
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "this node is not the leader; ask %s at %s", leader->name,
                 leader->client);
        return scratch;
    case LOCKSTEP_EFULL: return "the node is full; back off and try again";
    case LOCKSTEP_EUNAVAILABLE:
        if (api->stopping) return "this node is stopping; ask another node";
        if (node_may_be_copy(api->node))
            return "this node's addresses differ from those in its log, so it may be a copy; see `lockstep status`";
        if (node_options_of(api->node)->is_read_only && node_is_leading(api->node))
            return "this node is read-only; start it without read_only";
        if (node_lacks_majority(api->node)) return NODE_NO_MAJORITY_TEXT;
        if (node_machine_refuses(api->node))
            return "this node's state machine has failed and has not recovered yet; try again, and check `lockstep "
                   "status` if this persists";
        return node_leader(api->node) < RAFT_MEMBERS_MAX ? "not ready to serve this yet; try again"
                                                         : "no leader is known; try again";
    case LOCKSTEP_ETOOBIG: return error_too_big_text(api, what, scratch);
    case LOCKSTEP_EINVAL:
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s was rejected as malformed", what);
        return scratch;
    case LOCKSTEP_EUNKNOWN:
        return "the command was appended and its outcome is unknown; retry only with the same session and seq, or "
               "the same idempotency-key";
    case LOCKSTEP_ENOTFOUND:
        return "this client has no such session, or it has ended; the outcome of its unanswered commands is not known";
    case LOCKSTEP_EWINDOW:
        return "the seq is below the session's window: the client had already confirmed this command's reply";
    case LOCKSTEP_EDENIED: return "the client lacks a permission for this request; the node's refusals.log names it";
    case LOCKSTEP_EREPLIED: return CALL_REPLY_EVICTED;
    case LOCKSTEP_EQUARANTINED:
        return QUARANTINED_TEXT "; an operator can see why with `lockstep machine calls`" CPU_LIMIT_ADVICE;
    case LOCKSTEP_EMACHINE:
        return "the state machine failed on this query, now or less than a minute ago; an operator can see why with "
               "`lockstep machine calls`" CPU_LIMIT_ADVICE;
    default:
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "%s failed: %s", what, lockstep_error_text(error));
        return scratch;
    }
}

/* Return the reply to report to the client, which is normally `reply` itself.
 *
 * The exception is EREPLIED on a shard. That error means that an earlier copy of the command was applied, and that
 * the reply has since been discarded. The discarded reply may have been a redirect to another shard, in which case
 * the command had no effect. Neither "applied" nor "try again" would be safe, so the outcome is reported as unknown
 * (SH8). */
static const struct reply *reply_for_client(const struct api *api, const struct reply *reply)
{
    static const struct reply unknown = {.error = LOCKSTEP_EWINDOW, .code = LOCKSTEP_MOVED};
    if (reply->error != LOCKSTEP_EREPLIED || node_shards(api->node) == 0) return reply;
    return reply->position == 0 || reply->code >= LOCKSTEP_MOVED ? &unknown : reply;
}

bool call_recall_rejection(const struct call *call, const struct reply *reply, struct reply *ret)
{
    if (reply->error != LOCKSTEP_EREPLIED || reply->code == 0 || call->key.seq == 0) return false;
    if (reply_for_client(call_api(call), reply) != reply) return false;

    /* This code of entities is no rejection, and a client cannot act on it without the reply. */
    if (reply->code == LOCKSTEP_PENDING) return false;

    *ret = (struct reply){
        .code = reply->code, .position = reply->position, .body = (const uint8_t *)"", .is_repeated = true};
    return true;
}

/* Like error_text(), but uses the reply's code and body for more detail. */
static const char *reply_error_text(struct api *api, const struct reply *reply, const char *what,
                                    char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    struct fault_text why;

    if (reply->error == LOCKSTEP_EINVAL && reply->code == SESSIONS_CODE_KEY)
        return "this idempotency-key was used for another request; repeat that request, or use a new key for a new "
               "request";
    if (reply_rejects_key(reply)) return key_error_text(api, reply->error, scratch);
    if (reply->error == LOCKSTEP_EFULL && reply->code == QUERY_CODE_LATE)
        return "the query has waited behind other queries for half of its time; send fewer, or allow more time";
    if (reply->error == LOCKSTEP_EWINDOW && reply->code == LOCKSTEP_MOVED)
        return "the outcome is unknown: the reply is no longer kept, and may have been a redirect to another shard";
    if (reply->error == LOCKSTEP_EREPLIED && reply->code != 0) {
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX,
                 "the state machine rejected the command with code %" PRId32 "; its reply is no longer kept",
                 reply->code);
        return scratch;
    }

    /* Only these errors carry a description of a fault in the body. */
    const bool is_fault =
        reply->error == LOCKSTEP_ESKIPPED || reply->error == LOCKSTEP_EQUARANTINED || reply->error == LOCKSTEP_EMACHINE;
    if (reply->body_bytes == 0 || !is_fault) return error_text(api, reply->error, what, scratch);

    /* The body of a forwarded reply came over the network, so sanitize the text. */
    text_printable(why.text, sizeof why.text, reply->body, reply->body_bytes);
    if (reply->error == LOCKSTEP_ESKIPPED)
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "command %" PRIu64 " was skipped: %s", reply->position, why.text);
    else if (reply->error == LOCKSTEP_EQUARANTINED)
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, QUARANTINED_TEXT "; the last fault of this method: %s", why.text);
    else
        snprintf(scratch, API_ERROR_TEXT_BYTES_MAX, "the state machine failed on this query: %s", why.text);
    return scratch;
}

static enum grpc_status error_status(const struct api *api, int error)
{
    /* A redirect is useless without a leader to redirect to. */
    if (error == LOCKSTEP_ENOTLEADER && leader_of(api) == NULL) error = LOCKSTEP_EUNAVAILABLE;
    switch (error) {
#define STATUS(name, value, grpc_status, exit_code, text)                                                              \
    case name: return GRPC_##grpc_status;
        LOCKSTEP_ERRORS(STATUS)
#undef STATUS
    default: return GRPC_INTERNAL;
    }
}

struct pb_propose_result outcome_result(struct api *api, const struct reply *outcome,
                                        char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    outcome = reply_for_client(api, outcome);
    struct pb_propose_result result = {.outcome = error_outcome(outcome->error)};

    /* A skipped command has a position in the log like an applied one, but no reply. */
    if (outcome->error == 0 || outcome->error == LOCKSTEP_ESKIPPED)
        result.response =
            (struct pb_propose_response){.reply = outcome->error == 0 ? reply_body(outcome) : slice_of(""),
                                         .code = outcome->code,
                                         .index = outcome->index,
                                         .position = outcome->position,
                                         .durability = api_durability(api),
                                         .cluster_id = node_cluster_id(api->node),
                                         .is_repeated = outcome->is_repeated};
    if (outcome->error == 0) return result;

    result.error = slice_of(reply_error_text(api, outcome, "the command", scratch));
    result.status = (int32_t)error_status(api, outcome->error);
    result.quarantined = outcome->error == LOCKSTEP_EQUARANTINED;
    return result;
}

void call_fail(struct call *call, int error, const char *what)
{
    call_fail_reply(call, &(struct reply){.error = error}, what);
}

void call_fail_reply(struct call *call, const struct reply *reply, const char *what)
{
    struct api *api = call->connection->api;
    reply = reply_for_client(api, reply);
    int error = reply->error;
    if (reply_rejects_key(reply)) {
        call_fail_for_key(call, reply);
        return;
    }

    struct reply rejection;
    if (error == LOCKSTEP_EQUARANTINED) {
        rejection = rehearsal_rejection(call);
        reply = &rejection;
    }

    char text[API_ERROR_TEXT_BYTES_MAX], retry[16], position[24], cluster[17];
    struct grpc_pair pairs[3];
    size_t count = 0;

    /* Clients act on the trailers. The message is only for people. */
    const struct node_member_options *leader = leader_of(api);
    if (error == LOCKSTEP_ENOTLEADER && leader != NULL) {
        snprintf(cluster, sizeof cluster, "%016" PRIx64, node_cluster_id(api->node));
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-leader"), slice_of(leader->client)};
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-referrer"), slice_of(cluster)};
    }
    const bool is_overloaded = error == LOCKSTEP_EFULL && call->is_overloaded;
    if (error == LOCKSTEP_EFULL) {
        const bool has_waited = is_overloaded || reply->code == QUERY_CODE_LATE;
        snprintf(retry, sizeof retry, "%u", has_waited ? PACER_RETRY_AFTER_MS : node_retry_after_ms(api->node));
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-retry-after-ms"), slice_of(retry)};
    }
    if (error_is_not_appended(error)) pairs[count++] = call_not_appended;
    if (error == LOCKSTEP_EQUARANTINED || error == LOCKSTEP_EMACHINE)
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-cause"), slice_of("machine")};
    if (error == LOCKSTEP_ESKIPPED) {
        snprintf(position, sizeof position, "%" PRIu64, reply->position);
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-outcome"), slice_of("skipped")};
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-position"), slice_of(position)};
    }

    const char *message = error == LOCKSTEP_EDENIED && call->denial != NULL ? call->denial->text
                                                                            : reply_error_text(api, reply, what, text);
    if (is_overloaded) message = failures_untimely_text(api);

    /* These errors are transient, but generated stubs and HTTP clients retry only after UNAVAILABLE. */
    bool is_transient = (call_is_http(call) || call->method->is_for_stubs) &&
                        (error == LOCKSTEP_EUNKNOWN || error == LOCKSTEP_ENOTLEADER);
    call_finish_with(call, is_transient ? GRPC_UNAVAILABLE : error_status(api, error), message, pairs, count);
}

bool forward_error_is_final(int error, bool is_watch)
{
    return error == LOCKSTEP_EDENIED || error == LOCKSTEP_ESKIPPED || error == LOCKSTEP_EQUARANTINED ||
           error == LOCKSTEP_EMACHINE || error == LOCKSTEP_EREPLIED || error == LOCKSTEP_ETOOBIG ||
           error == LOCKSTEP_EINVAL || (is_watch && (error == LOCKSTEP_EGONE || error == LOCKSTEP_ENOTFOUND));
}

bool forward_met_outage(const struct lockstep_result *result)
{
    return result->error != 0 ? !forward_error_is_final(result->error, false) : result->code == LOCKSTEP_FENCED;
}

void call_fail_forwarded(struct call *call, const struct lockstep_result *result)
{
    const int error = result->error;
    if (error == LOCKSTEP_EWINDOW && call->key_window_ms != 0) {
        call_fail_for_key_date(call, call->key_window_ms);
        return;
    }

    const bool is_final =
        forward_error_is_final(error, !call->unary) || (error == LOCKSTEP_EWINDOW && call->key_date_ms != 0);

    /* Reconstruct the trailers that the owning shard sent. */
    struct grpc_pair pairs[2] = {0};
    size_t count = 0;
    if (error == LOCKSTEP_EQUARANTINED || error == LOCKSTEP_EMACHINE)
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-cause"), slice_of("machine")};
    if (result->fate == LOCKSTEP_SKIPPED)
        pairs[count++] = (struct grpc_pair){slice_of("lockstep-outcome"), slice_of("skipped")};
    else if (result->fate == LOCKSTEP_NOT_APPENDED)
        pairs[count++] = call_not_appended;

    enum grpc_status status = GRPC_UNAVAILABLE;
    if (error == LOCKSTEP_EGONE)
        status = GRPC_OUT_OF_RANGE;
    else if (is_final)
        status = error_status(call->connection->api, error);

    char text[API_ERROR_TEXT_BYTES_MAX];
    text_format(text, sizeof text, "%s%s", is_final ? "" : "the shard of this request does not answer: ", result->text);
    call_finish_with(call, status, text, pairs, count);
}

void call_fail_full(struct call *call, const char *message)
{
    const struct grpc_pair pairs[] = {{slice_of("lockstep-retry-after-ms"), slice_of("1000")}, call_not_appended};
    call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, message, pairs, 2);
}

void call_fail_provisionally(struct call *call, const struct reply *reply)
{
    /* Each attempt goes through the log, and a build takes seconds, so the pause is not short. */
    const struct grpc_pair pairs[] = {{slice_of("lockstep-retry-after-ms"), slice_of("500")}, call_not_appended};
    char why[API_ERROR_TEXT_BYTES_MAX / 2], text[API_ERROR_TEXT_BYTES_MAX];
    text_printable(why, sizeof why, reply->body, reply->body_bytes);

    /* The reason is the runtime's, which knows only of this copy. Its advice follows a semicolon. */
    text_format(text, sizeof text, "%.*s; %s", (int)strcspn(why, ";"), why,
                call->may_be_applied ? "an earlier attempt may still be applied, so try again with the same "
                                       "idempotency-key"
                                     : "try again");

    call->has_counted_failure = true; /* as the state machine's rejection */
    call_finish_with(call, GRPC_UNAVAILABLE, text, pairs, 2);
}

void call_fail_quota(struct call *call, enum quota_kind kind)
{
    call_fail_quota_of(call, call->connection->quota, kind);
}

void call_fail_quota_of(struct call *call, const struct quota *quota, enum quota_kind kind)
{
    char retry[16];

    /* Streams and sessions are long-lived, so an immediate retry would only hit the same limit again. */
    bool empties_slowly = kind == QUOTA_STREAMS || kind == QUOTA_SESSIONS;
    snprintf(retry, sizeof retry, "%u", empties_slowly ? 1000 : node_retry_after_ms(call->connection->api->node));
    const struct grpc_pair pairs[] = {{slice_of("lockstep-retry-after-ms"), slice_of(retry)}, call_not_appended};
    call_finish_with(call, GRPC_RESOURCE_EXHAUSTED, quota_refusal(call_api(call), quota, kind).text, pairs, 2);
}

const struct grpc_pair call_not_appended = {{"lockstep-outcome", 16}, {"not-appended", 12}};
const struct grpc_pair call_repeated = {{"lockstep-repeated", 17}, {"yes", 3}};
const struct grpc_pair call_retry_unread = {{"lockstep-retry-after-ms", 23}, {"100", 3}};

void call_fail_key(struct call *call)
{
    call_finish_with(call, GRPC_INVALID_ARGUMENT,
                     "send one idempotency-key of 1 to 128 bytes, and none with a stream of commands or with a session",
                     &call_not_appended, 1);
}

const char *call_unserved_text(const struct api *api, struct slice path)
{
    const char *advice =
        service_table_find_advice(node_service(api->node), (struct lockstep_bytes){path.data, path.size});
    return advice != NULL ? advice : "there is no such method";
}
