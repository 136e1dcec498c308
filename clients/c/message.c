/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - converts between the structs of client.h and the messages of proposals and their answers.
 * Pure functions. The server's data is input: texts are truncated to the size of their buffers. */
#include <assert.h>
#include <stdio.h>

#include "base/text.h"
#include "clients/c/internal.h"

int attempt_error(enum grpc_status status)
{
    switch (status) {
    case GRPC_OK: return 0;
    case GRPC_UNAVAILABLE: return LOCKSTEP_EUNAVAILABLE;
    case GRPC_FAILED_PRECONDITION: return LOCKSTEP_ENOTLEADER;
    case GRPC_RESOURCE_EXHAUSTED: return LOCKSTEP_EFULL;
    case GRPC_DEADLINE_EXCEEDED: return LOCKSTEP_ETIMEDOUT;
    case GRPC_ABORTED:
    case GRPC_CANCELLED: return LOCKSTEP_EUNKNOWN;
    case GRPC_UNAUTHENTICATED: return LOCKSTEP_EHANDSHAKE; /* we sent plain text */
    case GRPC_PERMISSION_DENIED: return LOCKSTEP_EDENIED;
    case GRPC_UNIMPLEMENTED:
    case GRPC_INVALID_ARGUMENT: return LOCKSTEP_EINVAL;
    case GRPC_OUT_OF_RANGE: return LOCKSTEP_EWINDOW;
    case GRPC_NOT_FOUND: return LOCKSTEP_ENOTFOUND;
    case GRPC_ALREADY_EXISTS: return LOCKSTEP_EEXIST;
    case GRPC_DATA_LOSS: return LOCKSTEP_ECORRUPT;
    default: return LOCKSTEP_EPROTO;
    }
}

struct slice attempt_trailer(const struct grpc_client_result *end, const char *name)
{
    const struct slice wanted = slice_of(name);
    for (size_t i = 0; i < end->pair_count; i++)
        if (slice_equals(end->pairs[i].name, wanted)) return end->pairs[i].value;
    return slice_of("");
}

struct pb_propose_request message_of_proposal(const struct lockstep_proposal *proposal)
{
    return (struct pb_propose_request){slice_of_bytes(proposal->command, proposal->command_bytes), proposal->session,
                                       proposal->session != 0 ? proposal->seq : 0, proposal->kind};
}

size_t message_proposals_write(uint8_t *to, const struct lockstep_proposal *proposals, uint32_t count, uint64_t session,
                               uint64_t first_seq)
{
    size_t bytes = 0;
    for (uint32_t i = 0; i < count; i++) {
        struct pb_propose_request request = message_of_proposal(&proposals[i]);
        const struct pb_propose_stream_request item = {PB_ITEMS(&request, 1)};
        if (session != 0) {
            request.session = session;
            request.seq = first_seq + i;
        }

        /* Concatenated messages with one item each decode as a single message with all items. */
        if (to != NULL)
            bytes = (size_t)(pb_write(to + bytes, &item) - (char *)to);
        else
            bytes += pb_bytes(&item);
    }
    return bytes;
}

struct lockstep_result result_of_response(const struct pb_propose_response *response, const char *endpoint)
{
    return (struct lockstep_result){
        .fate = LOCKSTEP_APPLIED,
        .code = response->code,
        .durability = response->durability <= DURABILITY_OS ? (enum lockstep_durability)response->durability
                                                            : LOCKSTEP_DURABILITY_UNSPECIFIED,
        .index = response->index,
        .position = response->position,
        .cluster_id = response->cluster_id,
        .repeated = response->is_repeated,
        .reply = (const uint8_t *)response->reply.data,
        .reply_bytes = response->reply.size,
        .endpoint = endpoint,
        .text = "",
    };
}

/* Return the error for a command that has no reply from the state machine. The explicit outcome takes precedence
 * over the gRPC status, because a status such as UNAVAILABLE does not say whether the command was appended. */
static int refusal_of(const struct pb_propose_result *result)
{
    int error = attempt_error((enum grpc_status)result->status);
    if (result->outcome == OUTCOME_REPLY_DROPPED) return LOCKSTEP_EREPLIED;
    if (result->outcome == OUTCOME_SKIPPED) return LOCKSTEP_ESKIPPED;
    if (result->quarantined) return LOCKSTEP_EQUARANTINED;
    if (result->outcome == OUTCOME_NOT_APPENDED) return error != 0 ? error : LOCKSTEP_EUNAVAILABLE;
    return error == LOCKSTEP_ENOTFOUND || error == LOCKSTEP_EWINDOW ? error : LOCKSTEP_EUNKNOWN;
}

/* Translate the server's outcome. A value that this version does not know becomes UNKNOWN, which promises nothing. */
static enum lockstep_fate fate_of(const struct pb_propose_result *result)
{
    switch (result->outcome) {
    case OUTCOME_APPLIED:
    case OUTCOME_REPLY_DROPPED: return LOCKSTEP_APPLIED;
    case OUTCOME_NOT_APPENDED: return LOCKSTEP_NOT_APPENDED;
    case OUTCOME_SKIPPED: return LOCKSTEP_SKIPPED;
    default: return LOCKSTEP_UNKNOWN;
    }
}

/* The text of a failed command. Commands with the same text share a slot; if no slot is left, the error's general
 * text serves. */
static const char *result_text(struct result_texts *texts, const struct pb_propose_result *result)
{
    char text[LOCKSTEP_TEXT_BYTES_MAX];
    text_format(text, sizeof text, "%.*s", SLICE_WHOLE(result->error));
    for (unsigned i = 0; i < texts->count; i++)
        if (strcmp(texts->texts[i], text) == 0) return texts->texts[i];

    if (texts->count == sizeof texts->texts / sizeof texts->texts[0]) return lockstep_error_text(refusal_of(result));
    return strcpy(texts->texts[texts->count++], text);
}

int message_results_read(const uint8_t *bytes, size_t n, struct lockstep_result *ret, uint32_t count,
                         struct result_texts *texts)
{
    struct pb_list results = PB_ITEMS_IN(bytes, n);
    struct pb_propose_result result;
    texts->count = 0;

    for (struct lockstep_result *r = ret; r < ret + count; r++) {
        if (!pb_next(&results, &result)) return LOCKSTEP_EPROTO;
        if (result.outcome == OUTCOME_APPLIED) {
            *r = result_of_response(&result.response, "");
            if (result.status == 0) continue;
            r->error = LOCKSTEP_ETOOBIG; /* the command was applied; only the reply was left out */
            r->text = "applied; the reply is left out: the answer to the whole message would be over 4 MiB";
            continue;
        }

        *r = (struct lockstep_result){
            .error = refusal_of(&result),
            .fate = fate_of(&result),
            .position = result.response.position,
            .text = result_text(texts, &result),
        };
    }

    /* Surplus results would mean that the answer belongs to a different message. */
    struct pb_propose_stream_response rest;
    const struct slice unread = slice_of_bytes(results.rest.at, (size_t)(results.rest.end - results.rest.at));
    if (!pb_read(unread, &rest) || rest.results.count != 0) return LOCKSTEP_EPROTO;
    return 0;
}

size_t lockstep_ask_write(void *to, size_t capacity, const char *address, const char *message, const char *fields)
{
    static_assert((int)LOCKSTEP_COMMAND_ASK == KIND_ASK && (int)LOCKSTEP_QUERY_AWAIT_REPLY == KIND_AWAIT_REPLY &&
                      (int)LOCKSTEP_QUERY_READ == KIND_READ,
                  "as in the API");

    const struct pb_ask_request request = {
        .address = slice_of(address), .message = slice_of(message), .fields = slice_of(fields)};
    const size_t bytes = pb_bytes(&request);
    if (bytes <= capacity) (void)pb_write(to, &request);
    return bytes;
}

int lockstep_answer_read(const struct lockstep_result *result, struct lockstep_answer *ret)
{
    struct pb_ask_response response;
    if (result->error != 0 || result->code != 0) return LOCKSTEP_EINVAL;
    if (!pb_read(result_reply(result), &response)) return LOCKSTEP_EPROTO;

    *ret =
        (struct lockstep_answer){response.phase.data, response.answer.data, response.phase.size, response.answer.size};
    return 0;
}
