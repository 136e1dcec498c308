/* SPDX-License-Identifier: Apache-2.0 */
/* stream.c - ProposeStream. Each message carries many commands, and gets one response, in order.
 * Thread: loop. Owns: the batches. A batch is a message that has not been answered yet.
 *
 * Ordering. Commands are proposed in order, and the node answers them in order. Once a command is not appended, no
 * later one is proposed, so the commands applied in a term have no gaps. The remaining commands are reported as
 * NOT_APPENDED, and the call ends when the earlier ones are answered. A skipped or quarantined command fails alone
 * (X7), and so does one that the session table rejects.
 *
 * Flow control. Commands wait for their turn (turns.c). They also wait if the node is full or is transferring
 * leadership, and are then retried in every iteration. A message's credit is returned only when all its commands are
 * proposed, so further messages stay with the client. With the metadata `lockstep-wait: no`, a full node rejects the
 * remaining commands instead, and they wait only briefly for a turn.
 *
 * With the metadata `lockstep-split: yes`, a message with large replies gets several responses.
 * With the metadata `lockstep-forward: yes`, a follower forwards the commands one at a time. */
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "lockstep/machine.h"
#include "server/api/grpc/handlers.h"

enum {
    STREAM_BATCHES_MAX = 64,    /* unanswered messages per stream */
    STREAM_BYTES_MAX = 2 << 20, /* bytes in the node per stream; a single message always fits */
    RESULTS_BYTES_MIN = 448,    /* initial capacity of a response */
    REFUSED_TEXT_BYTES = 128,   /* error messages are truncated to this */
    MESSAGE_COMMANDS_MAX = 16384,
    ANSWER_BYTES_MAX = 4 << 20,  /* the default receive limit of gRPC clients */
    BARE_RESULT_BYTES_MAX = 192, /* size of a result without a reply */
    SPLIT_BYTES_MIN = 256 << 10, /* results that are worth a response of their own */
};
static_assert(REFUSED_TEXT_BYTES + 64 <= BARE_RESULT_BYTES_MAX, "a text, five numbers, a code and three heads");
static_assert(MESSAGE_COMMANDS_MAX * BARE_RESULT_BYTES_MAX <= ANSWER_BYTES_MAX, "all outcomes fit");
static_assert(MESSAGE_COMMANDS_MAX / 2 * BARE_RESULT_BYTES_MAX + LOCKSTEP_REPLY_BYTES_MAX <= ANSWER_BYTES_MAX,
              "one reply of any size fits, if the message has at most half as many commands");

struct propose_stream {
    struct batch *first, *last; /* in the order sent, which is also the order of the answers */
    struct batch *unproposed;   /* the first batch with commands that wait for space in the node */
    uint32_t proposed_count;    /* number of batches before `unproposed` */
    size_t proposed_bytes;      /* size of their messages */
    uint32_t outstanding;       /* commands of all batches that are in the node */
    bool too_many;              /* a message had too many commands, which ended the call */
    /* 0, or the error that ends this call: nothing more is proposed, and the call ends when the node has answered */
    int ending;
};

struct batch {
    struct batch *next;
    struct call *call;      /* NULL: the call has ended */
    uint32_t work;          /* the tag of all its commands; WORK_NONE: no command was proposed yet */
    uint32_t outstanding;   /* commands that are in the node */
    uint32_t results_left;  /* commands of the message that have no result yet */
    bool complete;          /* every command was proposed or rejected */
    bool waits_for_answers; /* see stream_waits_for_answers() */
    uint32_t refused_count; /* commands at the message's end that were not appended */
    int refused_error;
    uint8_t *copy;             /* of the commands that were not proposed when the batch first had to wait */
    struct lockstep_wire rest; /* the part of the copy that still waits */
    size_t message_bytes;      /* credit to return when complete */
    uint8_t *results;          /* the answer so far */
    size_t results_bytes, results_capacity;
};

static void batch_free(struct api *api, struct batch *batch)
{
    lk_assert(batch->outstanding == 0);

    /* A batch can outlive the call. The batch's work then still knows the connection. */
    struct connection *connection = batch->call != NULL ? batch->call->connection : api->works[batch->work].connection;

    if (batch->work != WORK_NONE) work_free(api, batch->work);
    pool_give(&connection->held, batch->copy);
    pool_give(&connection->answers, batch->results);
    pool_give(&connection->budget, batch);
}

/* Append a result to the batch's response. Returns false if out of memory. */
static bool batch_add_result(struct batch *batch, struct pb_propose_result *result)
{
    static const char left_out[] =
        "applied, but the reply is left out because the response would exceed 4 MiB: send fewer commands per message";
    const struct pb_propose_stream_response item = {PB_ITEMS(result, 1)};

    result->error.size = text_utf8_truncate(result->error.data, result->error.size, REFUSED_TEXT_BYTES);
    size_t needed = batch->results_bytes + pb_bytes(&item);
    lk_assert(batch->results_left > 0);
    batch->results_left--;

    /* Every command must get an outcome, so reserve space for the remaining results, and drop this reply if
     * necessary. */
    if (needed + (size_t)batch->results_left * BARE_RESULT_BYTES_MAX > ANSWER_BYTES_MAX) {
        static_assert(sizeof left_out - 1 <= REFUSED_TEXT_BYTES, "as any other text");
        result->response.reply.size = 0;
        result->error = slice_of(left_out);
        result->status = GRPC_RESOURCE_EXHAUSTED;
        needed = batch->results_bytes + pb_bytes(&item);
    }

    if (needed > batch->results_capacity) {
        size_t capacity = 2 * needed < RESULTS_BYTES_MIN ? RESULTS_BYTES_MIN : 2 * needed;
        uint8_t *results = pool_resize(&batch->call->connection->answers, batch->results, capacity);
        if (results == NULL) return false;
        batch->results = results;
        batch->results_capacity = capacity;
    }

    (void)pb_write(batch->results + batch->results_bytes, &item);
    batch->results_bytes = needed;
    return true;
}

/* Send the results so far if they are large, so that the next reply fits. They are buffered like unary responses. If
 * that buffer is full, they stay in the batch. */
static void batch_split_response(struct batch *batch)
{
    struct call *call = batch->call;
    if (batch->results_bytes < SPLIT_BYTES_MIN || !call->may_split || batch != call->stream->first) return;

    if (call_reply(call, slice_of_bytes(batch->results, batch->results_bytes))) batch->results_bytes = 0;
}

/* Add the result for a command's outcome. Returns false if out of memory. */
static bool batch_add_outcome(struct batch *batch, const struct reply *outcome)
{
    char scratch[API_ERROR_TEXT_BYTES_MAX];
    struct pb_propose_result result = outcome_result(call_api(batch->call), outcome, scratch);

    failures_judge_commands(batch->call, outcome->error, 1);
    batch_split_response(batch);
    return batch_add_result(batch, &result);
}

/* Reject the stream's commands from here on. Their results follow after those of the appended commands. */
static void batch_reject_remaining(struct batch *batch, struct pb_list commands, int error)
{
    struct pb_propose_request request;
    if (batch->call->stream->ending == 0) batch->call->stream->ending = error;
    batch->refused_error = error;
    while (pb_next(&commands, &request)) batch->refused_count++;
}

/* Add the results of the rejected commands. Returns false if out of memory. */
static bool batch_add_rejections(struct api *api, struct batch *batch)
{
    char scratch[API_ERROR_TEXT_BYTES_MAX];
    if (batch->refused_count == 0) return true;

    struct pb_propose_result result = outcome_result(api, &(struct reply){.error = batch->refused_error}, scratch);
    result.outcome = OUTCOME_NOT_APPENDED;
    if (batch->refused_error == LOCKSTEP_EDENIED && batch->call->denial != NULL)
        result.error = slice_of(batch->call->denial->text);
    if (batch->refused_error == LOCKSTEP_EFULL && batch->call->is_overloaded)
        result.error = slice_of(failures_untimely_text(api));

    failures_judge_commands(batch->call, batch->refused_error, batch->refused_count);
    for (; batch->refused_count > 0; batch->refused_count--)
        if (!batch_add_result(batch, &result)) return false;
    return true;
}

/* Whether the stream may have another message of n bytes in the node. */
static bool stream_has_space(const struct call *call, size_t n)
{
    if (call->stream->proposed_count == 0) return true;
    return call->stream->proposed_count < STREAM_BATCHES_MAX && call->stream->proposed_bytes + n <= STREAM_BYTES_MAX;
}

/* Whether the stream has a forwarded command in flight. A follower forwards only one command at a time: with two, the
 * first could be lost on the way to the leader and the second applied, leaving a gap. */
static bool stream_awaits_forward(const struct call *call)
{
    const struct node *node = call->connection->api->node;
    return call->may_forward && call->stream->outstanding > 0 && node_leader(node) != node_options_of(node)->self;
}

/* Propose the batch's next command. Returns 0, TURN_LATER or EFULL if the command has to wait, or
 * the reason for a rejection. */
static int batch_propose_command(struct batch *batch, const struct pb_propose_request *request)
{
    struct api *api = call_api(batch->call);
    int rc = admission_check_command(batch->call, request);
    if (rc != 0) return rc;

    /* If the command has to wait, the retry must not be audited again. */
    batch->call->asks_again = true;
    if (stream_awaits_forward(batch->call)) return LOCKSTEP_EFULL;

    struct node_command command = {.session = request->session,
                                   .seq = request->seq,
                                   .kind = (uint16_t)request->kind,
                                   .client = quota_name(batch->call->connection->quota),
                                   .payload = (const uint8_t *)request->command.data,
                                   .payload_bytes = (uint32_t)request->command.size,
                                   .waits = batch->call->may_wait};

    rc = turn_ask(batch->call, batch->work != WORK_NONE);
    if (rc == 0) rc = rehearsal_ask(batch->call, &command, batch->call->stream->outstanding > 0);
    if (rc != 0) return rc;

    /* All commands of a batch share one work, and so one tag. */
    if (batch->work == WORK_NONE) {
        batch->work = work_take(api, WORK_BATCH, batch->call);
        if (batch->work == WORK_NONE) return LOCKSTEP_EFULL;
        api->works[batch->work].batch = batch;
        api->works[batch->work].flow = batch->call->flow;
    }

    rc = node_propose(api->node, &command, batch->call->may_forward, batch->work);

    if (rc == 0) {
        batch->outstanding++;
        batch->call->stream->outstanding++;
        batch->call->connection->asked++;
        pacer_begin(&api->pacer, batch->call->flow, command.payload_bytes, api_now_ns(api));
        api->works[batch->work].bytes += command.payload_bytes;
    }
    return rc;
}

/* Record that every command of the batch was proposed or rejected, and return the flow-control credit so that the
 * client can send more. */
static void batch_complete(struct batch *batch)
{
    struct call *call = batch->call;
    batch->complete = true;
    call->stream->proposed_count++;
    call->stream->proposed_bytes += batch->message_bytes;
    call->stream->unproposed = batch->next;

    grpc_call_consumed(call->grpc, batch->message_bytes);
    pool_give(&call->connection->held, batch->copy);
    batch->copy = NULL;

    /* The stream's next message has no precedence over those of other streams. */
    pacer_leave(&call_api(call)->pacer, &call->waiter);
    call_set_timer(call, call->deadline_ns);
}

/* Whether to retry a rejected command once the earlier commands are answered. */
static bool stream_waits_for_answers(const struct batch *batch, int error)
{
    const struct call *call = batch->call;

    /* Results are appended in order, so this one must wait for those before it. */
    if (error == LOCKSTEP_EQUARANTINED) return batch->outstanding > 0;

    /* The node rejects commands while the state machine is halted. Results are sent in order, so the rejection would
     * have to wait for the earlier commands' answers anyway. Once those arrive, the state machine is running again,
     * and the command can be proposed instead of ending the stream. */
    return error == LOCKSTEP_EUNAVAILABLE && call->stream->ending == 0 && call->stream->outstanding > 0 &&
           node_machine_refuses(call_api(call)->node);
}

/* Keep a copy of the batch's commands that are not proposed yet, and queue the stream; first come, first served.
 * ret  0 or LOCKSTEP_ENOMEM */
static int batch_postpone(struct batch *batch, struct lockstep_wire rest)
{
    if (batch->copy == NULL) {
        const size_t bytes = (size_t)(rest.end - rest.at);
        batch->copy = pool_take(&batch->call->connection->held, bytes);
        if (batch->copy == NULL) return LOCKSTEP_ENOMEM;

        if (bytes > 0) memcpy(batch->copy, rest.at, bytes);
        rest = (struct lockstep_wire){.at = batch->copy, .end = batch->copy + bytes};
    }

    batch->rest = rest;
    if (batch->call->queue == NULL) call_enqueue(batch->call, &call_api(batch->call)->waiting);
    return 0;
}

/* Propose as many commands of a batch as the node has space for.
 * ret  0: the batch is complete, or its other commands wait; LOCKSTEP_ENOMEM: the call cannot continue */
static int stream_propose_batch(struct batch *batch, struct pb_list commands)
{
    struct call *call = batch->call;
    struct pb_propose_request request;

    /* stream_message() has validated the encoding, so pb_next() fails only at the end. `rest` includes the current
     * command. */
    for (struct pb_list rest = commands; pb_next(&commands, &request); rest = commands) {
        int rc = call->stream->ending != 0 ? call->stream->ending : batch_propose_command(batch, &request);
        batch->waits_for_answers = stream_waits_for_answers(batch, rc);
        const bool waits_for_space =
            rc == LOCKSTEP_EFULL && !call->is_overloaded && (call->may_wait || stream_awaits_forward(call));
        if (rc == TURN_LATER || waits_for_space || batch->waits_for_answers) return batch_postpone(batch, rest.rest);
        if (rc == LOCKSTEP_EUNAVAILABLE && node_hands_over(call_api(call)->node))
            return batch_postpone(batch, rest.rest);

        call->asks_again = false;
        if (rc == LOCKSTEP_EQUARANTINED) {
            const struct reply rejection = rehearsal_rejection(call);
            if (!batch_add_outcome(batch, &rejection)) return LOCKSTEP_ENOMEM;
        } else if (rc != 0) {
            batch_reject_remaining(batch, rest, rc);
            break;
        }
    }

    batch_complete(batch);
    return 0;
}

static void stream_fail_memory(struct call *call)
{
    call_finish(call, GRPC_RESOURCE_EXHAUSTED, "too much data is pending on this connection; send less at a time");
}

/* The error that ends the call. A new leader may be known by now, so that the answer can name it. */
static int stream_final_error(const struct call *call)
{
    const struct node *node = call->connection->api->node;
    if (call->stream->ending != LOCKSTEP_ENOTLEADER && call->stream->ending != LOCKSTEP_EUNAVAILABLE)
        return call->stream->ending;

    unsigned leader = node_leader(node);
    return leader < RAFT_MEMBERS_MAX && leader != node_options_of(node)->self ? LOCKSTEP_ENOTLEADER
                                                                              : LOCKSTEP_EUNAVAILABLE;
}

/* Send the completed responses, oldest first. May end the call, which invalidates the pointer. */
static void stream_answer_due(struct call *call)
{
    struct api *api = call_api(call);
    while (call->stream->first != NULL) {
        struct batch *batch = call->stream->first;
        if (!batch->complete || batch->outstanding > 0) break;

        int rc = batch_add_rejections(api, batch) ? 0 : LOCKSTEP_ENOMEM;
        if (rc == 0) rc = grpc_call_reply(call->grpc, batch->results, batch->results_bytes);
        if (rc == LOCKSTEP_EFULL) return; /* this runs again when the call is writable */
        if (rc != 0) {
            stream_fail_memory(call);
            return;
        }
        connection_touch(call->connection);

        call->stream->first = batch->next;
        if (call->stream->first == NULL) call->stream->last = NULL;
        call->stream->proposed_count--;
        call->stream->proposed_bytes -= batch->message_bytes;
        batch_free(api, batch);
    }

    /* End the call only after every batch is answered, so that the client learns the outcome of each appended
     * command. */
    if (call->stream->first != NULL) return;
    if (call->stream->ending != 0)
        call_fail(call, stream_final_error(call),
                  call->stream->too_many ? "a message of more than 16384 commands" : "the command");
    else if (call->half_closed)
        call_finish(call, GRPC_OK, "");
}

/* Turn a new message into a batch, and propose as many of the commands as possible. */
static void stream_message(struct call *call, const uint8_t *bytes, size_t n)
{
    if (call->stream->ending != 0) return; /* the error that ends the call also covers this message */

    struct pb_propose_stream_request request;
    const bool read = pb_read(slice_of_bytes(bytes, n), &request);
    const uint32_t count = (uint32_t)request.commands.count;
    call->stream->too_many = read && count > MESSAGE_COMMANDS_MAX;
    if (!read || call->stream->too_many) {
        call->stream->ending = LOCKSTEP_EINVAL;
        stream_answer_due(call);
        return;
    }

    struct batch *batch = pool_take(&call->connection->budget, sizeof *batch);
    if (batch == NULL) {
        stream_fail_memory(call);
        return;
    }
    *batch = (struct batch){.call = call, .work = WORK_NONE, .results_left = count, .message_bytes = n};

    /* A new message must not overtake commands that are still waiting. */
    bool must_wait = call->stream->unproposed != NULL || !stream_has_space(call, n);
    if (call->stream->last != NULL)
        call->stream->last->next = batch;
    else
        call->stream->first = batch;
    call->stream->last = batch;
    if (call->stream->unproposed == NULL) call->stream->unproposed = batch;

    int rc = must_wait ? batch_postpone(batch, request.commands.rest) : stream_propose_batch(batch, request.commands);
    if (rc != 0)
        stream_fail_memory(call);
    else
        stream_answer_due(call); /* an empty or fully rejected message is answered immediately */
}

static void stream_end(struct call *call)
{
    struct api *api = call_api(call);
    while (call->stream->first != NULL) {
        struct batch *batch = call->stream->first;
        call->stream->first = batch->next;
        if (batch->outstanding == 0) {
            batch_free(api, batch);
            continue;
        }

        /* The node still holds this batch's tag, so stream_answered() frees the batch after the last answer. */
        pool_give(&call->connection->held, batch->copy);
        pool_give(&call->connection->answers, batch->results);
        batch->copy = batch->results = NULL;
        work_abandon(api, batch->work);
        batch->call = NULL;
    }
}

/* A command of a batch has left the node. The size of a single command is not kept, so the client's quota gets the
 * bytes back when the batch has no command in the node. */
static void batch_count_answer(struct api *api, struct work *work, const struct reply *outcome)
{
    lk_assert(work->batch->outstanding > 0);
    work->connection->asked--;
    work->batch->outstanding--;

    const size_t freed_bytes = work->batch->outstanding == 0 ? work->bytes : 0;
    work->bytes -= freed_bytes;
    turn_finish(api, work->flow, freed_bytes, outcome);
}

/* Record the outcome of one command. The node answers in order, so the outcome belongs to the batch's oldest
 * unanswered command. */
void stream_answered(struct api *api, uint32_t work, const struct reply *outcome)
{
    struct batch *batch = api->works[work].batch;
    struct call *call = batch->call;
    batch_count_answer(api, &api->works[work], outcome);

    if (call == NULL) {
        struct connection *connection = api->works[work].connection;
        if (batch->outstanding == 0) batch_free(api, batch);
        connection_answered(connection);
        return;
    }

    call->stream->outstanding--;

    /* If this command was not appended, or may not have been, stop proposing. Otherwise the client's later commands
     * could be applied without this one. */
    bool is_lost = error_is_not_appended(outcome->error) || outcome->error == LOCKSTEP_EUNKNOWN;
    if (is_lost && outcome->error != LOCKSTEP_EQUARANTINED && call->stream->ending == 0)
        call->stream->ending = LOCKSTEP_EUNAVAILABLE;

    if (!batch_add_outcome(batch, outcome)) {
        stream_fail_memory(call);
        return;
    }
    if (batch->complete && batch->outstanding == 0 && batch == call->stream->first) stream_answer_due(call);
}

/* Propose a stream's waiting messages. Returns false if the node is full, so that later streams need not try. */
static bool stream_propose_postponed(struct call *call)
{
    while (call->stream->unproposed != NULL) {
        struct batch *batch = call->stream->unproposed;
        if (call->stream->ending == 0 && !stream_has_space(call, batch->message_bytes)) return true;
        if (stream_propose_batch(batch, PB_ITEMS_IN(batch->rest.at, (size_t)(batch->rest.end - batch->rest.at))) != 0) {
            stream_fail_memory(call);
            return true;
        }

        /* Only a limit of this stream or client leaves capacity for other streams. */
        if (!batch->complete)
            return batch->waits_for_answers || stream_awaits_forward(call) || turn_is_awaited(call) ||
                   call->rehearsal.is_needed;
    }

    call_enqueue(call, NULL);
    stream_answer_due(call);
    return true;
}

static void stream_resume(struct call *call)
{
    (void)stream_propose_postponed(call);
}

void stream_propose_waiting(struct api *api)
{
    /* A stream that has reached its own limit waits without stopping the streams that are queued after it. */
    struct call *last = TAILQ_LAST(&api->waiting, call_queue), *call = TAILQ_FIRST(&api->waiting);
    while (call != NULL) {
        struct call *next = call == last ? NULL : TAILQ_NEXT(call, queue_link);
        const bool sleeps = turn_is_awaited(call) && call->stream->ending == 0;
        if (!sleeps && !stream_propose_postponed(call)) return;
        call = next;
    }
}

void stream_forget(struct api *api)
{
    for (uint32_t i = 0; i < api->work_count; i++) {
        if (api->works[i].kind != WORK_BATCH) continue;
        struct batch *batch = api->works[i].batch;
        lk_assert(batch->call == NULL);
        batch->outstanding = 0;
        batch_free(api, batch);
    }
}

const struct method method_propose_stream = {
    .message = stream_message,
    .half_close = stream_answer_due,
    .resume = stream_resume,
    .writable = stream_answer_due,
    .end = stream_end,
    .state_bytes = sizeof(struct propose_stream),
    .is_plain_command = true,
};
