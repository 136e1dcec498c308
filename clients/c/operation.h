/* SPDX-License-Identifier: Apache-2.0 */
/* operation.h - declarations for the files that carry an operation to its result. operation.c describes the states, and
 * internal.h has what the rest of the library uses. Thread: the owner's. */
#ifndef LOCKSTEP_CLIENTS_C_OPERATION_H
#define LOCKSTEP_CLIENTS_C_OPERATION_H

#include "clients/c/internal.h"

enum {
    DETOURS_MAX = 3, /* how often an operation may wait for a new shard map after its shard has failed */
    PENDING_ERROR_BYTES_MAX = 512,
};

static inline bool operation_appends(const struct operation *operation)
{
    return operation->rpc == RPC_PROPOSE;
}

/* Whether the request may be sent again although an earlier copy may have been handled: yes if the request appends
 * nothing, or if the cluster recognises a copy by its seq or its key. */
static inline bool operation_is_repeatable(const struct operation *operation)
{
    if (operation_appends(operation))
        return operation->key_bytes > 0 || (operation->session != 0 && operation->seq != 0);
    return rpc_is(operation->rpc, RPC_IDEMPOTENT);
}

/* Whether an attempt ends when its node falls silent. A request that cannot be retried gains nothing by that, and waits
 * until its deadline, but a stream of responses has no deadline. */
static inline bool operation_minds_silence(const struct operation *operation)
{
    return operation_is_repeatable(operation) || operation->service.respond != NULL;
}

/* Whom a failure of the operation concerns. Other operations wait for the library's own requests, such as OpenSession,
 * so they may report those failures as their own. */
static inline uint64_t operation_cause_owner(const struct operation *operation)
{
    return operation->internal && !operation_appends(operation) ? CAUSE_OF_NODE : operation->id;
}

/* --- operation.c --- */

/* Queue the operation, so that the next operation_place() sends it. */
void wait_for_connection(struct lockstep_client *client, struct operation *operation);

/* Queue a proposal until the session is open and its window has a free seq. */
void wait_for_session(struct lockstep_client *client, struct operation *operation);

/* Let operation_step() look at the operation at this time, or at its deadline if that comes first. */
void operation_schedule(struct operation *operation, uint64_t due_ns);

/* Pause until due_ns. No attempt begins shortly before the deadline: if it were still running at the deadline, the
 * outcome would be unknown, while now the command is certainly not appended. */
void sleep_until(struct operation *operation, uint64_t due_ns);

/* Remove a finished or cancelled attempt from its endpoint's counts. The caller sets the operation's next state. */
void attempt_close(struct operation *operation);

/* Stop waiting for the attempt's answer, unless the attempt has ended. */
void attempt_cancel(struct operation *operation);

/* Release the proposal's seq, which may advance the session's window and let waiting proposals start. A second call
 * does nothing. */
void operation_leave_window(struct operation *operation);

void drop_answer(struct operation *operation);

/* A deferred reply arrives as the answer to a query. Report the log position of the original command instead (C7). */
void result_take_first(struct lockstep_result *result, const struct operation *operation);

/* Return the command or query inside the encoded request. Decoding cannot fail, because the library has encoded the
 * request. */
struct slice operation_payload(const struct operation *operation);

/* Start a proposal on this client without routing it, and reserve space for a session and a seq. */
int operation_propose(struct lockstep_client *client, struct pb_propose_request proposal, uint32_t deadline_ms,
                      bool internal, struct operation **ret);

/* Suspend an operation that is not in flight, and request the shard map. operations_reroute() wakes the operation
 * when that request has completed. */
void operation_await_map(struct operation *operation);

/* Whether the operation may go to another shard: the old shard has not applied the command, or a copy does no harm. */
bool operation_may_move(const struct operation *operation);

/* End the operation with an error. may_be_appended describes the last attempt only; earlier attempts can also make
 * the outcome unknown. */
void operation_fail(struct operation *operation, int error, bool may_be_appended, const char *text);

/* --- answer.c: the struct call_owner of an operation --- */

/* Keep a copy of the response until the trailers arrive, because only they say whether the call succeeded. */
void operation_answer(void *owner, struct endpoint *from, const uint8_t *bytes, size_t n);

/* The call has ended: retry, follow a redirect, wait for a deferred reply, or deliver the result. */
void operation_call_end(void *owner, struct endpoint *from, const struct grpc_client_result *call_result);

/* --- deadline.c --- */

/* Look at the operation again when the connection may have been silent for quiet_ms. */
void check_silence_later(struct operation *operation, uint64_t since_ns);

/* --- reroute.c --- */

/* Adapt a query to the shard that will receive it. A min_index from another shard is meaningless there, so the query
 * becomes a linearizable read, which is at least as fresh. */
struct pb_query_request query_for_shard(struct lockstep_client *to, struct pb_query_request query);

/* A shard has redirected the request, or is fenced. The old session would answer a retry with the same rejection, so
 * the request always continues as a new operation, even at the same shard. */
void operation_leave_shard(struct operation *operation, const struct lockstep_result *result);

#endif
