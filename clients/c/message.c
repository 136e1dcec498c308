/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - converts between the structs of client.h and the messages of the data path: proposals, queries and their
 * answers. For speed they use proto/messages.h, which copies and allocates nothing; admin.c has the rare messages.
 * Pure functions. The server's data is input: texts are truncated to the size of their buffers. */
#include <assert.h>
#include <string.h>

#include "base/assert.h"
#include "clients/c/internal.h"
#include "proto/messages.h"
#include "lockstep/wire.h"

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

static struct propose_request request_of(const struct lockstep_proposal *proposal)
{
    return (struct propose_request){
        .command = proposal->command,
        .command_bytes = proposal->command_bytes,
        .session = proposal->session,
        .seq = proposal->seq,
        .kind = proposal->kind,
    };
}

size_t message_proposal_bytes(const struct lockstep_proposal *proposal)
{
    struct propose_request request = request_of(proposal);
    return propose_request_bytes(&request);
}

size_t message_proposal_write(uint8_t *to, const struct lockstep_proposal *proposal)
{
    struct propose_request request = request_of(proposal);
    return (size_t)(propose_request_put(to, &request) - to);
}

size_t message_number_write(uint8_t *to, uint64_t session, uint64_t seq)
{
    lk_assert(session != 0 && seq != 0);
    struct propose_request number = {.session = session, .seq = seq};
    lk_assert(propose_request_bytes(&number) == MESSAGE_NUMBER_BYTES);
    /* protobuf merges two encoded messages that follow each other */
    return (size_t)(propose_request_put(to, &number) - to);
}

static struct propose_request numbered(const struct lockstep_proposal *proposal, uint64_t session, uint64_t seq)
{
    struct propose_request request = request_of(proposal);
    if (session != 0) {
        request.session = session;
        request.seq = seq;
    }
    return request;
}

size_t message_proposals_bytes(const struct lockstep_proposal *proposals, uint32_t count, uint64_t session,
                               uint64_t first_seq)
{
    size_t bytes = 0;
    for (uint32_t i = 0; i < count; i++) {
        struct propose_request request = numbered(&proposals[i], session, first_seq + i);
        bytes += propose_stream_request_item_bytes(&request);
    }
    return bytes;
}

size_t message_proposals_write(uint8_t *to, const struct lockstep_proposal *proposals, uint32_t count, uint64_t session,
                               uint64_t first_seq)
{
    uint8_t *at = to;
    for (uint32_t i = 0; i < count; i++) {
        struct propose_request request = numbered(&proposals[i], session, first_seq + i);
        at = propose_stream_request_item_put(at, &request);
    }
    return (size_t)(at - to);
}

static void applied(const struct propose_response *response, struct lockstep_result *ret)
{
    *ret = (struct lockstep_result){
        .fate = LOCKSTEP_APPLIED,
        .code = response->reply.code,
        .durability = response->durability <= LOCKSTEP_DURABILITY_OS ? (enum lockstep_durability)response->durability
                                                                     : LOCKSTEP_DURABILITY_UNSPECIFIED,
        .index = response->reply.index,
        .position = response->reply.position,
        .cluster_id = response->cluster_id,
        .repeated = response->reply.is_repeated,
        .reply = response->reply.body,
        .reply_bytes = response->reply.body_bytes,
        .endpoint = ret->endpoint,
        .text = "",
    };
}

int message_proposal_read(const uint8_t *bytes, size_t n, struct lockstep_result *ret)
{
    struct propose_response response;
    if (propose_response_read(bytes, n, &response) != 0) return LOCKSTEP_EPROTO;
    applied(&response, ret);
    return 0;
}

/* Why the machine gave no answer to a command. */
static int refusal_of(const struct propose_result *result)
{
    int error = attempt_error((enum grpc_status)result->status);
    if (result->outcome == PROPOSE_REPLY_DROPPED) return LOCKSTEP_EREPLIED;
    if (result->outcome == PROPOSE_SKIPPED) return LOCKSTEP_ESKIPPED;
    if (result->quarantined) return LOCKSTEP_EQUARANTINED;
    if (result->outcome == PROPOSE_NOT_APPENDED) return error != 0 ? error : LOCKSTEP_EUNAVAILABLE;
    return error == LOCKSTEP_ENOTFOUND || error == LOCKSTEP_EWINDOW ? error : LOCKSTEP_EUNKNOWN;
}

static enum lockstep_fate fate_of(const struct propose_result *result)
{
    switch (result->outcome) {
    case PROPOSE_APPLIED:
    case PROPOSE_REPLY_DROPPED: return LOCKSTEP_APPLIED;
    case PROPOSE_NOT_APPENDED: return LOCKSTEP_NOT_APPENDED;
    case PROPOSE_SKIPPED: return LOCKSTEP_SKIPPED;
    default: return LOCKSTEP_UNKNOWN;
    }
}

/* ret  LOCKSTEP_TEXT_BYTES_MAX bytes */
static void result_copy_error(const struct propose_result *result, char *ret)
{
    size_t bytes = result->error_bytes < LOCKSTEP_TEXT_BYTES_MAX ? result->error_bytes : LOCKSTEP_TEXT_BYTES_MAX - 1;
    if (bytes > 0) memcpy(ret, result->error, bytes);
    ret[bytes] = 0;
}

/* The text of a failed command. Commands with the same text share a slot; if no slot is left, the error's general
 * text serves. */
static const char *result_text(struct result_texts *texts, const struct propose_result *result)
{
    char text[LOCKSTEP_TEXT_BYTES_MAX];
    result_copy_error(result, text);
    for (unsigned i = 0; i < texts->count; i++)
        if (strcmp(texts->texts[i], text) == 0) return texts->texts[i];
    if (texts->count == sizeof texts->texts / sizeof texts->texts[0]) return lockstep_error_text(refusal_of(result));
    return strcpy(texts->texts[texts->count++], text);
}

int message_results_read(const uint8_t *bytes, size_t n, struct lockstep_result *ret, uint32_t count,
                         struct result_texts *texts)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, n);
    struct propose_result result;
    uint32_t at = 0;
    texts->count = 0;
    int rc;
    while ((rc = propose_stream_response_next(&wire, &result)) == 1) {
        if (at == count) return LOCKSTEP_EPROTO;
        struct lockstep_result *r = &ret[at++];
        if (result.outcome == PROPOSE_APPLIED) {
            r->endpoint = "";
            applied(&result.response, r);
            if (result.status == 0) continue;
            r->error = LOCKSTEP_ETOOBIG; /* the command was applied; only the reply was left out */
            r->text = "applied; the reply is left out: the answer to the whole message would be over 4 MiB";
            continue;
        }
        *r = (struct lockstep_result){
            .error = refusal_of(&result),
            .fate = fate_of(&result),
            .position = result.response.reply.position,
            .text = result_text(texts, &result),
        };
    }
    return rc == 0 && at == count ? 0 : LOCKSTEP_EPROTO;
}

int message_query_read(const uint8_t *bytes, size_t n, struct lockstep_result *ret)
{
    struct query_response response;
    if (query_response_read(bytes, n, &response) != 0) return LOCKSTEP_EPROTO;
    ret->code = response.reply.code;
    ret->index = response.reply.index;
    ret->cluster_id = response.cluster_id;
    ret->reply = response.reply.body;
    ret->reply_bytes = response.reply.body_bytes;
    return 0;
}

static struct query_request query_request_of(const struct lockstep_query *query)
{
    return (struct query_request){.query = query->query,
                                  .query_bytes = query->query_bytes,
                                  .kind = query->kind,
                                  .consistency = (uint32_t)query->consistency,
                                  .min_index = query->min_index,
                                  .cluster_id = query->cluster_id,
                                  .max_staleness_ms = query->max_staleness_ms};
}

size_t message_query_bytes(const struct lockstep_query *query)
{
    const struct query_request request = query_request_of(query);
    return query_request_bytes(&request);
}

size_t message_query_write(uint8_t *to, const struct lockstep_query *query)
{
    const struct query_request request = query_request_of(query);
    return (size_t)(query_request_put(to, &request) - to);
}

size_t lockstep_ask_write(void *to, size_t capacity, const char *address, const char *message, const char *fields)
{
    static_assert((int)LOCKSTEP_COMMAND_ASK == KIND_ASK && (int)LOCKSTEP_QUERY_AWAIT_REPLY == KIND_AWAIT_REPLY &&
                      (int)LOCKSTEP_QUERY_READ == KIND_READ,
                  "as in the API");
    const struct pb_ask_request request = {word_of(address), word_of(message), word_of(fields), 0};
    const size_t bytes = pb_bytes(&request);
    if (bytes <= capacity) (void)pb_write(to, &request);
    return bytes;
}

int lockstep_answer_read(const struct lockstep_result *result, struct lockstep_answer *ret)
{
    struct pb_ask_response response;
    if (result->error != 0 || result->code != 0) return LOCKSTEP_EINVAL;
    if (!pb_read(result_reply(result), &response)) return LOCKSTEP_EPROTO;
    *ret = (struct lockstep_answer){response.phase.text, response.answer.text, response.phase.bytes,
                                    response.answer.bytes};
    return 0;
}
