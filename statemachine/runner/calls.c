/* SPDX-License-Identifier: Apache-2.0 */
/* calls.c - calls of the state machine's service: finds their methods, runs steps, and passes responses on in
 * chunks.
 * Thread: the state machine thread. Owns: the table of the service, and the output of two steps.
 * Rules, defined in README.md: SV1 table-from-the-runner; SV2 name-in-the-log; SV8 never-backwards; SV9
 * large-responses; SV21 large-steps-are-overtaken; SV22 responses-in-parts. */
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "statemachine/runner/internal.h"

enum { STEP_KEPT_BYTES_MAX = 4 << 20 }; /* a larger buffer is freed after its step */

static void step_run_open(struct step_run *step)
{
    buffer_open(&step->responses, LOCKSTEP_STEP_BYTES_MAX);
    buffer_open(&step->resumption, LOCKSTEP_CURSOR_BYTES_MAX + PREFIX_FILTER_BYTES_MAX + 1);
}

static void step_run_close(struct step_run *step)
{
    buffer_close(&step->responses);
    buffer_close(&step->resumption);
}

void runner_calls_start(struct runner *runner)
{
    char why[CHANNEL_TEXT_BYTES_MAX];
    if (runner->table.service == NULL || runner->stopped) return;

    /* Read back the encoded table, so that the runner and the node work from the same validated data (SV1). */
    size_t count = service_table_encode(runner->table.service, runner->channel.service, why, sizeof why);
    int rc = count > 0 ? service_table_read(runner->channel.service, count, &runner->service, why, sizeof why)
                       : LOCKSTEP_EINVAL;
    if (rc != 0) runner_stop(runner, CAUSE_RETURNED, rc, why);

    runner->board->service_bytes = count;
    step_run_open(&runner->step);
    step_run_open(&runner->large_step);
}

void runner_calls_close(struct runner *runner)
{
    step_run_close(&runner->step);
    step_run_close(&runner->large_step);
    free(runner->service);
}

/* --- commands --- */

bool runner_call_stage(struct runner *runner, struct reply *ret_refusal)
{
    struct run *run = &runner->run;
    const struct call_view view = call_view_of(run->command.payload, run->command.payload_bytes);
    const struct service_method *method =
        service_table_find(runner->service, (struct lockstep_bytes){view.path, view.path_bytes}, false);
    if (method == NULL || method->kind != LOCKSTEP_METHOD_COMMAND) {
        *ret_refusal = (struct reply){
            .code = LOCKSTEP_GRPC_UNIMPLEMENTED, .index = run->command.index, .position = run->command.position};
        return false;
    }

    run->call = run->command;
    run->call.method = (uint64_t)(method - runner->service->methods);
    run->call.payload = view.request;
    run->call.payload_bytes = view.request_bytes;
    return true;
}

/* --- the functions of struct lockstep_call --- */

static struct step_run *step_run_of(struct lockstep_call *call)
{
    return (struct step_run *)(void *)call;
}

static void step_keep_text(struct step_run *step, struct lockstep_bytes text)
{
    step->result.text = (struct lockstep_bytes){step->text, MIN(text.count, sizeof step->text)};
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

/* Only one large step is buffered at a time. The API server will request this step again (SV21). */
static void step_postpone(struct step_run *step)
{
    step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE, "another large response is on its way");
    step->result.next = STEP_NEXT_POSTPONED;
}

static void step_append(struct step_run *step, const void *bytes, size_t count)
{
    if (step->result.status != 0 || count == 0) return;

    if (count > LOCKSTEP_STEP_BYTES_MAX - buffer_count(&step->responses))
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine's response is over 256 MiB; ask for less at a time");
    else if (!step->may_be_large && buffer_count(&step->responses) + count > STEP_LARGE_BYTES)
        step_postpone(step);
    else if (!buffer_append(&step->responses, bytes, count))
        step_abort(step, LOCKSTEP_GRPC_RESOURCE_EXHAUSTED,
                   "the response does not fit into runner.memory; ask for less at a time");
}

static bool step_has_begun_response(const struct step_run *step)
{
    return buffer_count(&step->responses) > step->complete_bytes || step->announced_bytes > 0;
}

/* Reserve the gRPC length prefix, which step_fix_length() fills in once the size is known. */
static void step_begin_response(struct step_run *step)
{
    if (!step_has_begun_response(step)) step_append(step, (uint8_t[STEP_PREFIX_BYTES]){0}, STEP_PREFIX_BYTES);
}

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
    if (!step->streams_responses && step->complete_bytes + step->announced_bytes > 0)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine sent two responses to a query that has only one");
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

static void step_send(struct lockstep_call *call)
{
    struct step_run *step = step_run_of(call);
    if (step_fix_length(step, 0)) step->complete_bytes = buffer_count(&step->responses);
}

static void step_announce(struct lockstep_call *call, uint64_t rest_bytes)
{
    struct step_run *step = step_run_of(call);
    if (step->streams_requests || step->streams_responses)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine announced parts of a response in a stream");
    if (step_fix_length(step, rest_bytes)) step->announced_bytes = buffer_count(&step->responses) + rest_bytes;
}

/* Check a part against the announced size. An invalid part is not sent, so the client never receives a complete
 * message made of wrong parts (SV22). */
static void step_complete_part(struct step_run *step)
{
    const size_t count = buffer_count(&step->responses);
    const bool is_last = step->result.next == STEP_NEXT_NONE;
    const bool has_valid_size = is_last ? count == step->announced_bytes : count < step->announced_bytes;
    if (count == 0 || !has_valid_size)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the parts of the machine's response do not have the announced size");
    if (step->result.status != 0) return;

    step->complete_bytes = count;
    step->result.rest_bytes = (uint32_t)(step->announced_bytes - count);
    if (!is_last) step->result.next = STEP_NEXT_AT_ONCE;
}

static void step_fail(struct lockstep_call *call, int32_t status, const char *message)
{
    struct step_run *step = step_run_of(call);
    if (status <= 0) step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine refused the call without a status above 0");
    if (step->result.status != 0) return;

    step->result.status = status;
    step->result.is_refusal = true;

    /* A stream still delivers the responses that were sent before the error. */
    if (!step->streams_responses) step->complete_bytes = 0;
    step_keep_text(step, lockstep_text(message != NULL ? message : ""));
}

/* Implements lockstep_call.resume: save the cursor, and decide which event triggers the next step. */
static void step_resume(struct lockstep_call *call, struct lockstep_bytes cursor, const struct lockstep_bytes *prefixes,
                        size_t prefix_count)
{
    struct step_run *step = step_run_of(call);
    const size_t filter_bytes = prefix_filter_bytes(prefix_count);
    uint8_t *to = NULL;
    if (!step->streams_requests && !step->streams_responses && step->announced_bytes == 0)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL,
                   "the machine asked for another step of a unary query; write `returns (stream ...)` in the .proto");
    else if (cursor.count > LOCKSTEP_CURSOR_BYTES_MAX)
        step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine's cursor is over 1 MiB");
    else
        to = buffer_claim(&step->resumption, cursor.count + filter_bytes + 1);

    /* This has no effect after one of the errors above, because the first error wins. */
    if (to == NULL) step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE, "the machine has no memory for the stream; try again");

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

static void step_serve(struct runner *runner, const struct step *asked, const struct service_method *method,
                       const char *client)
{
    struct step_run *step = &runner->step;
    step->streams_requests = method->streams_requests;
    step->streams_responses = method->streams_responses;
    step->announced_bytes = asked->rest_bytes;
    step->face = (struct lockstep_call){.size = sizeof step->face,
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
                                        .announce = step_announce};

    runner_enter(runner, CALL_QUERY);
    int rc = runner->table.serve(runner->machine, &step->face);
    runner_enter(runner, CALL_NONE);
    if (rc != 0) step_abort(step, LOCKSTEP_GRPC_INTERNAL, "the machine's serve() returned an error");

    /* The last response is sent implicitly. A method without a response stream always has a response, even an empty
     * one. */
    if (step->announced_bytes > 0)
        step_complete_part(step);
    else if (step_has_begun_response(step) || (!step->streams_responses && step->complete_bytes == 0))
        step_send(&step->face);
}

void runner_step_run(struct runner *runner, const char *client, const uint8_t *query, size_t query_bytes)
{
    struct step_run *step = &runner->step;
    struct step asked;
    const struct service_method *method =
        step_read(query, query_bytes, &asked) ? service_table_find(runner->service, asked.path, false) : NULL;

    step->complete_bytes = 0;
    step->result = (struct step_chunk){
        .origin = XXH3_64bits_withSeed(&runner->setup.file, sizeof runner->setup.file, runner->cluster_id) | 1,
        .position = runner->base.index != 0 ? runner->base.next_position - 1 : 0};
    step->index = runner->base.index;
    step->is_pending = true;
    step->may_be_large = !runner->large_step.is_pending;

    /* A cursor is only meaningful to the plugin version and the cluster incarnation that created it (SV8). */
    if (method != NULL && asked.origin != 0 && asked.origin != step->result.origin) method = NULL;
    if (method == NULL || method->kind == LOCKSTEP_METHOD_COMMAND || runner->table.serve == NULL)
        step_abort(step, LOCKSTEP_GRPC_UNAVAILABLE, "the machine was upgraded or restored during the call; call again");
    else if (asked.is_large && !step->may_be_large)
        step_postpone(step);
    else
        step_serve(runner, &asked, method, client);

    step->result.total_bytes = (uint32_t)step->complete_bytes;
}

bool runner_step_set_aside(struct runner *runner)
{
    if (runner->step.result.total_bytes <= STEP_LARGE_BYTES) return false;

    const struct step_run unused = runner->large_step;
    lk_assert(!unused.is_pending);
    runner->large_step = runner->step;
    runner->large_step.result.text.at = runner->large_step.text; /* the pointer still referred to the copied struct */
    runner->step = unused;
    return true;
}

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
    if (step->is_pending) return;

    buffer_clear(&step->responses);
    if (step->responses.capacity_bytes <= STEP_KEPT_BYTES_MAX) return;
    buffer_close(&step->responses);
    buffer_open(&step->responses, LOCKSTEP_STEP_BYTES_MAX);
}
