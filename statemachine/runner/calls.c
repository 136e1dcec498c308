/* SPDX-License-Identifier: Apache-2.0 */
/* calls.c - serves calls to the gRPC service that a state machine defines.
 *
 * A call of a command method is an ordinary log command, and this file only resolves its method. A call of a query
 * method is served in steps, so that a long-lived stream neither blocks commands nor keeps state in this process:
 *   - A "step" is one invocation of the state machine's serve(). It produces responses, and may leave a "cursor":
 *     opaque bytes that the API server passes to the call's next step. struct step is the request for a step, and
 *     struct step_run is its execution and output.
 *   - A "response" is one gRPC message, with its length prefix.
 *   - A "part" is the share of one response that a step writes, if a unary method has announced the response's size
 *     and spreads the writing over several steps.
 *   - A "chunk" is a slice of a step's buffered output that fits into one answer to the node. Chunks ignore the
 *     boundaries of responses, and are invisible to the state machine (H15).
 *
 * Queries are answered in order, so a step with many chunks would delay all later queries. Output above
 * STEP_LARGE_BYTES therefore moves from runner->step to runner->large_step, where later queries can overtake it.
 *
 * Thread: the state machine thread. Owns: the service table and both steps. The SV rules are defined in
 * statemachine/README.md. */
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/rejection.h"
#include "statemachine/runner/internal.h"

enum { STEP_KEPT_BYTES_MAX = 4 << 20 }; /* a larger buffer is freed after its step */

void runner_step_open(struct step_run *step)
{
    buffer_open(&step->responses, LOCKSTEP_STEP_BYTES_MAX);
    buffer_open(&step->resumption, LOCKSTEP_CURSOR_BYTES_MAX + PREFIX_FILTER_BYTES_MAX + 1);
}

void runner_step_close(struct step_run *step)
{
    buffer_close(&step->responses);
    buffer_close(&step->resumption);
}

void runner_calls_start(struct runner *runner)
{
    char why[CHANNEL_TEXT_BYTES_MAX];
    if (runner->table.service == NULL || runner->stopped) return;

    /* Read back the encoded table, so that the runner and the node work from the same validated data. */
    size_t count = service_table_encode(runner->table.service, runner->channel.service, why, sizeof why);
    int rc = count > 0 ? service_table_read(runner->channel.service, count, &runner->service, why, sizeof why)
                       : LOCKSTEP_EINVAL;
    if (rc != 0) runner_stop(runner, CAUSE_RETURNED, rc, why);

    runner->board->service_bytes = count;
    runner_step_open(&runner->step);
    runner_step_open(&runner->large_step);
}

void runner_calls_close(struct runner *runner)
{
    runner_step_close(&runner->step);
    runner_step_close(&runner->large_step);
    free(runner->service);
}

/* --- commands --- */

bool runner_call_stage(struct runner *runner, struct reply *ret_refusal)
{
    struct run *run = &runner->run;
    const struct call_view view = call_view_of(run->command.payload, run->command.payload_bytes);
    const struct service_method *method =
        service_table_find(runner->service, (struct lockstep_bytes){view.path, view.path_bytes}, false);

    /* The plugin may have been upgraded since the command was proposed, and the new version may lack the method.
     * Every replica applies this position with the same version, so they all reject the command alike. */
    if (method == NULL || method->kind != LOCKSTEP_METHOD_COMMAND) {
        *ret_refusal = (struct reply){
            .code = LOCKSTEP_GRPC_UNIMPLEMENTED, .index = run->command.index, .position = run->command.position};
        return false;
    }

    /* Give the state machine a copy with the method's index and the bare request. The runner still needs the
     * original payload, which includes the path. */
    run->call = run->command;
    run->call.method = (uint64_t)(method - runner->service->methods);
    run->call.payload = view.request;
    run->call.payload_bytes = view.request_bytes;
    runner_profile_begin_method(runner, method);
    return true;
}

/* --- the functions of struct lockstep_call --- */

/* Recover the step from the pointer that the state machine was given, which is the step's first member. */
static struct step_run *step_run_of(struct lockstep_call *call)
{
    return (struct step_run *)(void *)call;
}

/* Copy the result's text into the step, truncating it if necessary. The text is the error message of a failed call,
 * or the common event prefix of a waiting stream. */
static void step_keep_text(struct step_run *step, struct lockstep_bytes text)
{
    step->result.text = (struct lockstep_bytes){step->text, MIN(text.count, LOCKSTEP_EVENT_NAME_BYTES_MAX)};
    if (text.count > 0) memcpy(step->text, text.at, step->result.text.count);
}

/* End the call with an error raised by lockstep, and discard the responses. The first error wins. */
static void step_abort(struct step_run *step, enum lockstep_grpc_status status, const char *why)
{
    if (step->result.status != 0) return;

    step->result.status = (int32_t)status;
    step->complete_bytes = 0;
    step_keep_text(step, lockstep_text(why));
}

/* Only one large step is buffered at a time. The API server will request this step again. */
static void step_postpone(struct step_run *step)
{
    step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE, "another large response is on its way");
    step->result.next = STEP_NEXT_POSTPONED;
}

/* Append bytes to the step's output, or abort the call if they exceed a limit. serve() keeps running after an abort,
 * so its later writes are ignored. */
static void step_append(struct step_run *step, const void *bytes, size_t count)
{
    if (step->result.status != 0 || count == 0) return;

    if (count > LOCKSTEP_STEP_BYTES_MAX - buffer_count(&step->responses))
        step_abort(step, LOCKSTEP_GRPC_INTERNAL,
                   "the state machine's response is over 256 MiB; ask for less at a time");
    else if (!step->may_be_large && buffer_count(&step->responses) + count > STEP_LARGE_BYTES)
        step_postpone(step);
    else if (!buffer_append(&step->responses, bytes, count))
        step_abort(step, LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                   "the response does not fit into runner.memory; ask for less at a time");
}

/* Whether a response is open, either from a write in this step or from an announcement in an earlier one. */
static bool step_has_begun_response(const struct step_run *step)
{
    return buffer_count(&step->responses) > step->complete_bytes || step->announced_bytes > 0;
}

/* Reserve the gRPC length prefix, which step_fix_length() fills in once the size is known. */
static void step_begin_response(struct step_run *step)
{
    if (!step_has_begun_response(step)) step_append(step, (uint8_t[STEP_PREFIX_BYTES]){0}, STEP_PREFIX_BYTES);
}

/* Implements lockstep_call.write: append to the current response, and begin one if necessary. */
static void step_add_bytes(struct lockstep_call *call, const void *bytes, size_t count)
{
    struct step_run *step = step_run_of(call);
    if (count > 0) step_begin_response(step);
    step_append(step, bytes, count);
}

/* Fill in the length prefix of the current response, counting `rest_bytes` that later steps will add. Returns false
 * if the call has failed. */
static bool step_fix_length(struct step_run *step, uint64_t rest_bytes)
{
    const bool has_response = step->complete_bytes > 0 || step->announced_bytes > 0;
    if (!step->streams_responses && has_response)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the state machine sent two responses to a query that has only one");
    step_begin_response(step);
    if (step->result.status != 0) return false;

    uint8_t *prefix = step->responses.memory + step->complete_bytes;
    const size_t count = buffer_count(&step->responses) - step->complete_bytes - STEP_PREFIX_BYTES;
    if (rest_bytes > LOCKSTEP_RESPONSE_BYTES_MAX - count)
        step_abort(step, LOCKSTEP_GRPC_RESOURCE_EXHAUSTED, "the response would exceed 2 GiB; ask for less at a time");

    /* The prefix ends with the length as a big-endian 32-bit number. */
    for (int i = 0; i < 4; i++) prefix[STEP_PREFIX_BYTES - 1 - i] = (uint8_t)((count + rest_bytes) >> 8 * i);
    return step->result.status == 0;
}

/* Implements lockstep_call.send: complete the current response, which may be empty. */
static void step_send(struct lockstep_call *call)
{
    struct step_run *step = step_run_of(call);
    if (step_fix_length(step, 0)) step->complete_bytes = buffer_count(&step->responses);
}

/* Implements lockstep_call.announce: declare that `rest_bytes` more bytes of the response will follow. gRPC puts the
 * length before the message, so the size must be known before the first part can leave. */
static void step_announce(struct lockstep_call *call, uint64_t rest_bytes)
{
    struct step_run *step = step_run_of(call);
    if (step->streams_requests || step->streams_responses)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the state machine announced parts of a response in a stream");
    if (step_fix_length(step, rest_bytes)) step->announced_bytes = buffer_count(&step->responses) + rest_bytes;
}

/* Check a part against the announced size. An invalid part is not sent, so the client never receives a complete
 * message made of wrong parts. */
static void step_complete_part(struct step_run *step)
{
    const size_t count = buffer_count(&step->responses);
    const bool is_last = step->result.next == STEP_NEXT_NONE;
    const bool has_valid_size = is_last ? count == step->announced_bytes : count < step->announced_bytes;
    if (count == 0 || !has_valid_size)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL,
                   "the parts of the state machine's response do not have the announced size");
    if (step->result.status != 0) return;

    step->complete_bytes = count;
    step->result.rest_bytes = (uint32_t)(step->announced_bytes - count);
    if (!is_last) step->result.next = STEP_NEXT_AT_ONCE;
}

/* Keep a rejection's text and its details. Each is truncated separately, so that a long text displaces no detail. */
static void step_keep_rejection(struct step_run *step, struct lockstep_bytes rejection)
{
    const size_t text_bytes = rejection_body_of(rejection).text.count;
    step_keep_text(step, (struct lockstep_bytes){rejection.at, text_bytes});

    const size_t kept_bytes = step->result.text.count;
    const size_t rest_bytes = MIN(rejection.count - text_bytes, sizeof step->text - kept_bytes);
    if (rest_bytes > 0) memcpy(step->text + kept_bytes, (const char *)rejection.at + text_bytes, rest_bytes);
    step->result.text.count += rest_bytes;
}

/* Implements lockstep_call.reject: end the call with a status that the state machine has chosen. Errors that lockstep
 * detects go through step_abort() instead. */
static void step_reject(struct lockstep_call *call, int32_t status, struct lockstep_bytes rejection)
{
    struct step_run *step = step_run_of(call);
    if (status <= 0)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the state machine rejected the call without a status above 0");
    if (step->result.status != 0) return;

    step->result.status = status;
    step->result.is_refusal = true;

    /* A stream still delivers the responses that were sent before the error. */
    if (!step->streams_responses) step->complete_bytes = 0;
    step_keep_rejection(step, rejection);
}

static void step_fail(struct lockstep_call *call, int32_t status, const char *message)
{
    step_reject(call, status, lockstep_text(message != NULL ? message : ""));
}

/* Implements lockstep_call.resume: save the cursor, and decide which event triggers the next step. */
static void step_resume(struct lockstep_call *call, struct lockstep_bytes cursor, const struct lockstep_bytes *prefixes,
                        size_t prefix_count)
{
    struct step_run *step = step_run_of(call);
    const size_t filter_bytes = prefix_filter_bytes(prefix_count);
    uint8_t *to = NULL;
    if (!step->streams_requests && !step->streams_responses && step->announced_bytes == 0)
        step_abort(
            step, LOCKSTEP_GRPC_INTERNAL,
            "the state machine asked for another step of a unary query; write `returns (stream ...)` in the .proto");
    else if (cursor.count > LOCKSTEP_CURSOR_BYTES_MAX)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the state machine's cursor is over 1 MiB");
    else
        to = buffer_claim(&step->resumption, cursor.count + filter_bytes + 1);

    /* This has no effect after one of the errors above, because the first error wins. */
    if (to == NULL)
        step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE, "the state machine has no memory for the stream; try again");

    step->result.cursor = step->result.filter = (struct lockstep_bytes){0};
    if (step->result.status != 0) return;

    if (cursor.count > 0) memcpy(to, cursor.at, cursor.count);
    step->result.cursor = (struct lockstep_bytes){to, cursor.count};
    step->result.filter = (struct lockstep_bytes){to + cursor.count, filter_bytes};

    if (!step->streams_responses)
        step->result.next = STEP_NEXT_WITH_REQUEST;
    else if (prefix_count > 0)
        step->result.next = STEP_NEXT_AFTER_EVENT;
    else
        step->result.next = STEP_NEXT_AT_ONCE;

    /* The common prefix may be truncated here. That is safe, because a shorter prefix matches more events. */
    step_keep_text(step, prefix_count > 0 ? prefix_filter_write(prefixes, prefix_count, to + cursor.count)
                                          : lockstep_text(""));
}

/* --- steps --- */

/* Invoke the state machine's serve() for the requested step, and leave the output in runner->step. */
static void step_serve(struct runner *runner, const struct step *asked, const struct service_method *method,
                       const char *client)
{
    struct step_run *step = &runner->step;
    step->streams_requests = method->streams_requests;
    step->streams_responses = method->streams_responses;
    step->announced_bytes = asked->rest_bytes;
    step->interface = (struct lockstep_call){.size = sizeof step->interface,
                                             .method = (uint32_t)(method - runner->service->methods),
                                             .has_request = asked->has_request,
                                             .request = asked->request,
                                             .cursor = asked->cursor,
                                             .node = asked->node,
                                             .client = client,
                                             .cluster_id = runner->cluster_id,
                                             .age_ns = asked->age_ns,
                                             .write = step_add_bytes,
                                             .send = step_send,
                                             .fail = step_fail,
                                             .resume = step_resume,
                                             .announce = step_announce,
                                             .reject = step_reject};

    runner_profile_begin_method(runner, method);
    runner_enter(runner, CALL_QUERY);
    int rc = runner->table.serve(runner->machine, &step->interface);
    runner_enter(runner, CALL_NONE);
    if (runner->readers.is_interrupted) return;

    if (rc != 0) step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the state machine's serve() returned an error");

    /* The last response is sent implicitly. A method without a response stream always has a response, even an empty
     * one. */
    if (step->announced_bytes > 0)
        step_complete_part(step);
    else if (step_has_begun_response(step) || (!step->streams_responses && step->complete_bytes == 0))
        step_send(&step->interface);

    const struct step_chunk *result = &step->result;
    const bool broke_contract = result->status == LOCKSTEP_GRPC_INTERNAL && !result->is_refusal;
    runner_profile_answer(runner, COMMAND_CALL, broke_contract ? LOCKSTEP_EINVAL : result->status,
                          slice_of_bytes(result->text.at, result->text.count));
}

/* Run one step of a query method. The step is always pending afterwards, because an error also travels to the node
 * as a chunk. */
void runner_step_run(struct runner *runner, const char *client, const uint8_t *query, size_t query_bytes)
{
    struct step_run *step = &runner->step;
    struct step asked;
    const struct service_method *method =
        step_read(query, query_bytes, &asked) ? service_table_find(runner->service, asked.path, false) : NULL;

    /* The origin identifies this plugin file and cluster id. Its low bit is set because 0 in a request means that
     * the call has had no step yet. */
    step->complete_bytes = 0;
    step->result = (struct step_chunk){
        .origin = XXH3_64bits_withSeed(&runner->setup.file, sizeof runner->setup.file, runner->cluster_id) | 1,
        .position = runner->base.index != 0 ? runner->base.next_position - 1 : 0};
    step->index = runner->base.index;
    step->is_pending = true;
    step->may_be_large = !runner->large_step.is_pending || runner->readers.is_inside;

    /* A cursor is only meaningful to the plugin version and the cluster incarnation that created it. After an upgrade
     * or a restore, make the client call again instead of letting serve() misread the cursor (H14). */
    const bool is_served = method != NULL && method->kind != LOCKSTEP_METHOD_COMMAND && runner->table.serve != NULL;
    const bool has_stale_cursor = is_served && asked.origin != 0 && asked.origin != step->result.origin;
    if (!is_served || has_stale_cursor)
        step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE,
                   "the state machine was upgraded or restored during the call; call again");
    else if (asked.is_large && !step->may_be_large)
        step_postpone(step);
    else
        step_serve(runner, &asked, method, client);

    step->result.total_bytes = (uint32_t)step->complete_bytes;
}

bool runner_step_set_aside(struct runner *runner)
{
    /* A reader has only one query, so nothing could overtake it. */
    if (runner->step.result.total_bytes <= STEP_LARGE_BYTES || runner->readers.is_inside) return false;

    /* Swap the two steps, so that the output is not copied and the next query reuses the idle buffers. large_step is
     * idle, or else this step would have been postponed before it grew so large. */
    const struct step_run unused = runner->large_step;
    lk_assert(!unused.is_pending);
    runner->large_step = runner->step;
    runner->large_step.result.text.at = runner->large_step.text; /* the pointer still referred to the copied struct */
    runner->large_step.tag = runner->readers.tag;
    runner->step = unused;
    return true;
}

/* Encode the next chunk of the step's output at `to`, and describe it in *ret. The last chunk clears
 * step->is_pending. */
void runner_step_take_chunk(struct step_run *step, uint8_t *to, struct reply *ret)
{
    struct step_chunk chunk = step->result;
    size_t count = MIN(chunk.total_bytes - chunk.offset, STEP_CHUNK_BYTES_MAX);
    if (count > 0) chunk.responses = (struct lockstep_bytes){buffer_bytes(&step->responses) + chunk.offset, count};

    step->result.offset += (uint32_t)count;
    step->is_pending = step->result.offset < chunk.total_bytes;

    /* Only the last chunk carries the cursor and the filter. */
    if (step->is_pending) chunk.cursor = chunk.filter = (struct lockstep_bytes){0};
    *ret = (struct reply){
        .index = step->index, .body = to, .body_bytes = step_chunk_write(&chunk, to), .is_partial = step->is_pending};
    if (!step->is_pending) runner_step_drop(step);
}

void runner_step_drop(struct step_run *step)
{
    step->is_pending = false;

    /* Keep a small buffer for the next step. Free a large one, which would otherwise count against the state
     * machine's memory limit indefinitely. */
    buffer_clear(&step->responses);
    if (step->responses.capacity_bytes <= STEP_KEPT_BYTES_MAX) return;
    buffer_close(&step->responses);
    buffer_open(&step->responses, LOCKSTEP_STEP_BYTES_MAX);
}
