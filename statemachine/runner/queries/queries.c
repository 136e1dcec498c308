/* SPDX-License-Identifier: Apache-2.0 */
/* queries.c - runs the queries that the node has queued, and publishes their answers.
 *
 * Queries run between two runs of commands, and never within an entry (H1). A plain query is answered here, and calls.c
 * runs the call of a service.
 *
 * While the thread keeps up, queries run in place, in the order of the mailbox `queries`. Once it has been busy with
 * them for RUN_NS, they move to the "backlog" until that is empty again. There callers take turns, and a query that
 * cannot begin in time is rejected.
 *
 * The node expects answers in order, except those of "deferred" queries: the ones in the backlog, those that continue
 * in a reader (readers.c), and those whose response is large.
 *
 * Thread: the state machine thread. Owns: the runner's end of the mailbox `queries`, and the backlog. */
#include <string.h>

#include "proto/api/methods.h"
#include "statemachine/runner/answers.h"

/* Implements lockstep_replies.answer during a query. A query changes no state, so an invalid answer fails only the
 * query. */
static void query_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                         const void *bytes, size_t bytes_count)
{
    struct query_run *query = (struct query_run *)(void *)replies;
    if (query->answered || (outcome != LOCKSTEP_OK && outcome != LOCKSTEP_REJECT) ||
        answer_fault(outcome, code, bytes, bytes_count) != NULL) {
        query->failed = true;
        return;
    }

    query->answered = true;
    query->code = code;
    query->reply_bytes = bytes_count;
    if (bytes_count > 0) memcpy(query->answer + sizeof(struct answer_record), bytes, bytes_count);
}

/* Replace the position in a ShowResponse, and return the new size. A runtime never sees session commands, so its own
 * position may be older than the retained event history (SV19). */
static size_t show_response_set_position(uint8_t *response, size_t bytes, log_position position)
{
    enum { POSITION_FIELD = 2 };
    const struct pb_show_response part = {.position = position};
    struct lockstep_wire wire = lockstep_wire_of(response, bytes);
    struct lockstep_wire_field field;
    uint8_t *end = response;
    if (bytes + pb_bytes(&part) > LOCKSTEP_REPLY_BYTES_MAX) return bytes;

    /* Remove the old position by moving the other fields together, then append the new one. */
    for (const uint8_t *at = wire.at; lockstep_wire_next(&wire, &field) == 1; at = wire.at) {
        if (field.number == POSITION_FIELD) continue;

        const size_t field_bytes = (size_t)(wire.at - at);
        memmove(end, at, field_bytes);
        end += field_bytes;
    }

    return (size_t)(pb_write((char *)end, &part) - (char *)response);
}

/* A runtime of 0.6.0 skips the fields of a request that it does not know, and so would answer a selection with all
 * rows. Replace such a response by a rejection. */
static void rows_response_check(struct query_run *query, struct slice request_bytes)
{
    uint8_t *reply = query->answer + sizeof(struct answer_record);
    struct pb_list_rows_request request;
    struct pb_list_rows_response response;
    if (!pb_read(request_bytes, &request) || !pb_list_rows_has_options(&request)) return;
    if (pb_read(slice_of_bytes(reply, query->reply_bytes), &response) && response.knows_options) return;

    const struct pb_error error = {.code = LOCKSTEP_MALFORMED,
                                   .message = slice_of(PB_LIST_ROWS_OLD_PLUGIN "; " PB_LIST_ROWS_OLD_PLUGIN_ADVICE)};
    query->code = LOCKSTEP_MALFORMED;
    query->reply_bytes = (size_t)(pb_write((char *)reply, &error) - (char *)reply);
}

/* Tell an export to a directory where the feed continues. As for a ShowResponse, the runtime does not know that. */
static void rows_response_add_position(struct query_run *query, struct slice request_bytes, log_position last)
{
    char *reply = (char *)query->answer + sizeof(struct answer_record);
    const struct pb_list_rows_response part = {.next_position = last + 1};
    struct pb_list_rows_request request;
    if (!pb_read(request_bytes, &request) || request.pin == 0 || !request.flat) return;

    if (query->reply_bytes + pb_bytes(&part) <= LOCKSTEP_REPLY_BYTES_MAX)
        query->reply_bytes = (size_t)(pb_write(reply + query->reply_bytes, &part) - reply);
}

/* Run a query. The state machine's reply is written directly to its place in the queue. */
static void run_query(struct runner *runner, const struct query_record *record, const uint8_t *bytes, size_t count,
                      uint8_t *place, struct reply *ret)
{
    struct query_run *query = &runner->query;
    *query = (struct query_run){
        .interface = {.size = sizeof query->interface, .answer = query_answer, .client = record->client},
        .answer = place};
    ret->error = LOCKSTEP_EINVAL;
    if (!runner_supports_kind(runner, record->kind, ret)) {
        ret->body = memcpy(place + sizeof(struct answer_record), ret->body, ret->body_bytes);
        return;
    }

    if (runner->table.query == NULL) return;
    runner_enter(runner, CALL_QUERY);
    int rc = record->kind == COMMAND_MACHINE
                 ? runner->table.query(runner->machine, bytes, count, &query->interface)
                 : runner->runtime->answer(runner->machine, (uint32_t)record->kind, bytes, count, &query->interface);
    runner_enter(runner, CALL_NONE);
    if (runner->readers.is_interrupted) return;

    board_count(&runner->board->queries_run);
    if (rc != 0 || !query->answered || query->failed) {
        runner_profile_answer(runner, (uint32_t)record->kind, ret->error,
                              slice_of("query() has failed, or has given no valid answer"));
        return;
    }

    if (record->kind == KIND_LIST_ROWS && query->code == 0) rows_response_check(query, slice_of_bytes(bytes, count));

    ret->position = runner->base.index != 0 ? runner->base.next_position - 1 : 0;
    if (record->kind == KIND_LIST_ROWS && query->code == 0)
        rows_response_add_position(query, slice_of_bytes(bytes, count), ret->position);

    ret->error = 0;
    ret->code = query->code;
    ret->body = place + sizeof(struct answer_record);
    ret->body_bytes = query->reply_bytes;
    runner_profile_answer(runner, (uint32_t)record->kind, ret->code, slice_of_bytes(ret->body, ret->body_bytes));

    if (record->kind == KIND_SHOW && ret->code == 0)
        ret->body_bytes =
            show_response_set_position(place + sizeof(struct answer_record), ret->body_bytes, ret->position);
}

/* Append the duration of a query to its answer, which has the size `bytes`. Returns the new size. */
static size_t answer_add_duration(uint8_t *place, size_t bytes, uint64_t query_ns)
{
    const uint8_t added = sizeof query_ns;
    memcpy(place + offsetof(struct answer_record, duration_bytes), &added, sizeof added);
    memcpy(place + bytes, &query_ns, added);
    return bytes + added;
}

static uint32_t deferred_record_type(uint32_t tag, const struct reply *reply)
{
    return (reply->is_partial ? RECORD_DEFERRED_CHUNK : RECORD_DEFERRED_END) | tag << RECORD_TAG_SHIFT;
}

/* Whether a query need not wait for further entries. A parked runner will never reach min_index, so the query fails
 * instead of blocking the queue. */
static bool query_is_due(const struct runner *runner, const struct query_record *query)
{
    return query->min_index <= runner->base.index || runner->parked;
}

/* Run the query in readers.record, whose head is `query`. A plain query leaves its result in *ret, and its reply at
 * `place`. A service call leaves its output in runner->step instead, for the caller to send in chunks. */
static void query_execute(struct runner *runner, const struct query_record *query, uint8_t *place, struct reply *ret)
{
    struct runner_readers *readers = &runner->readers;
    const uint8_t *bytes = readers->record.bytes + sizeof *query;
    const size_t count = readers->record.count - sizeof *query;

    readers->began_ns = runner->profile.span_ns; /* the end of the previous query, which saves reading the clock */
    readers->tag = query->tag % CHANNEL_TAGS_MAX;
    readers->fragile_method = query->fragile_method % (CHANNEL_FRAGILE_METHODS_MAX + 1);
    readers->poll_count = 0;
    readers->is_interrupted = readers->is_long = false;

    /* Do not spend time on a query that the client has already abandoned. */
    if (query->min_index > runner->base.index || runner->board->abandoned[readers->tag]) {
        ret->error = LOCKSTEP_EUNAVAILABLE;
        return;
    }

    if (query->is_rehearsal) {
        *ret = runner_readers_queue_rehearsal(runner);
        return;
    }

    runner_in_query = runner;
    if ((query->kind == KIND_LIST_ROWS || readers->fragile_method != 0) && runner_readers_take_query(runner))
        readers->is_interrupted = true;
    else if (query->kind == COMMAND_CALL)
        runner_step_run(runner, query->client, bytes, count);
    else
        run_query(runner, query, bytes, count, place, ret);
    runner_in_query = NULL;

    if (readers->is_interrupted)
        *ret = runner_readers_defer(runner);
    else if (readers->fragile_method != 0)
        runner_readers_end_fragile(runner);
}

/* --- the backlog --- */

/* Move the queries that are due from the mailbox to the backlog. An empty chunk tells the node of each. */
static void backlog_fill(struct runner *runner, uint64_t now_ns)
{
    struct mailbox *queries = &runner->channel.queries;
    for (struct mailbox_record record; mailbox_peek(queries, &record); mailbox_pass(queries)) {
        struct query_record query;
        memcpy(&query, record.bytes, sizeof query);
        if (!query_is_due(runner, &query)) break;

        uint8_t *place = mailbox_claim(&runner->channel.answers, sizeof(struct answer_record));
        if (place == NULL) break;

        const bool is_added = query_queue_add(&runner->backlog, record, now_ns);
        const struct reply reply = {.error = is_added ? 0 : LOCKSTEP_EFULL, .is_partial = is_added};
        push_answer(runner, deferred_record_type(query.tag % CHANNEL_TAGS_MAX, &reply),
                    answer_write(place, &reply, NULL));
    }

    if (mailbox_release(queries)) runner->unannounced++;
}

/* Run the query of the caller whose turn it is. */
static void backlog_run_next(struct runner *runner, uint8_t *place, struct reply *ret)
{
    struct queued_query *queued = query_queue_next(&runner->backlog);
    const uint64_t began_ns = runner->profile.span_ns;
    struct query_record query;
    memcpy(&query, queued->record, sizeof query);
    runner->readers.record = queued_query_record(queued);

    /* The node has released the query's bytes, and does not know the order here. */
    board_set(&runner->board->backlog_hash, channel_query_hash(runner->readers.record));
    board_set(&runner->board->backlog_tag, 1 + (uint64_t)queued->tag);
    query_execute(runner, &query, place, ret);
    board_set(&runner->board->backlog_tag, 0);

    query_queue_remove(&runner->backlog, queued, runner_clock_ns(runner) - began_ns);
}

/* Answer a waiting query that is no longer worth running. Returns whether it was answered. */
static bool queued_query_reject(void *context, const struct queued_query *query, uint64_t now_ns)
{
    static const struct reply abandoned = {.error = LOCKSTEP_EUNAVAILABLE};
    static const struct reply late = {.error = LOCKSTEP_EFULL, .code = QUERY_CODE_LATE};
    struct runner *runner = context;

    if (runner->board->abandoned[query->tag]) return runner_answer_deferred(runner, query->tag, &abandoned, 0);
    return now_ns > query->begin_by_ns && runner_answer_deferred(runner, query->tag, &late, 0);
}

void runner_queries_sweep(struct runner *runner, struct query_queue *queue)
{
    if (queue->count > 0) query_queue_sweep(queue, runner_clock_ns(runner), queued_query_reject, runner);
}

/* --- answering --- */

/* Run the next query: of the backlog if there is one, and otherwise of the mailbox. Returns false if there is none, or
 * if it must wait for more entries to be applied or for space in `answers`.
 * *ret_place is the space that was claimed for the answer. */
static bool query_take_next(struct runner *runner, uint8_t **ret_place, struct reply *ret)
{
    struct runner_readers *readers = &runner->readers;
    struct query_record query;

    readers->is_from_backlog = runner->backlog.count > 0;
    if (!readers->is_from_backlog) {
        if (!mailbox_peek(&runner->channel.queries, &readers->record)) return false;
        memcpy(&query, readers->record.bytes, sizeof query);
        if (!query_is_due(runner, &query)) return false;
    }

    if (is_within_entry(runner)) return false;
    *ret_place = mailbox_claim(&runner->channel.answers, ANSWER_BYTES_MAX);
    if (*ret_place == NULL) return false;

    if (readers->is_from_backlog) {
        backlog_run_next(runner, *ret_place, ret);
    } else {
        query_execute(runner, &query, *ret_place, ret);
        mailbox_pass(&runner->channel.queries);
        (void)mailbox_release(&runner->channel.queries); /* the answer wakes the node anyway */
    }
    return true;
}

/* Publish one record in `answers`: the next chunk of a pending service call, or else the answer to the next query.
 * Returns false if nothing can be published now. */
static bool query_publish_next(struct runner *runner)
{
    struct reply reply = {.index = runner->base.index};
    uint64_t began_ns = 0;
    uint8_t *place = NULL;
    if (runner->board->paused_index != 0) return false;

    if (runner->step.is_pending)
        place = mailbox_claim(&runner->channel.answers, ANSWER_BYTES_MAX);
    else if (query_take_next(runner, &place, &reply))
        began_ns = runner->readers.began_ns;
    else
        return false;

    /* A query that has met an unreadable SSTable has a wrong result. */
    if (place == NULL || runner->stopped) return false;

    bool is_deferred = runner->readers.is_from_backlog;
    if (runner->step.is_pending) {
        runner_step_take_chunk(&runner->step, place + sizeof(struct answer_record), &reply);
        board_count(&runner->board->queries_run);
        if (reply.is_partial) is_deferred |= runner_step_set_aside(runner);
    } else if (reply.is_partial) { /* the query waits for a reader, which will report the duration */
        is_deferred = true;
        began_ns = 0;
    }

    uint32_t type = reply.is_partial ? RECORD_CHUNK : RECORD_QUERIED;
    if (is_deferred) type = deferred_record_type(runner->readers.tag, &reply);

    size_t bytes = answer_write(place, &reply, NULL);
    const uint64_t now_ns = runner_clock_ns(runner);
    runner_profile_end_span(runner, now_ns);
    if (began_ns != 0) bytes = answer_add_duration(place, bytes, now_ns - began_ns);
    push_answer(runner, type, bytes);
    return true;
}

/* Claim space for the answer to a deferred query; NULL = not now. A chunk gets space only while `answers` is nearly
 * empty, so that small answers never queue up after many megabytes of chunks. */
static uint8_t *deferred_claim_answer(struct runner *runner, bool is_chunk)
{
    struct mailbox *answers = &runner->channel.answers;
    if (runner->board->paused_index != 0) return NULL;
    if (is_chunk && !mailbox_holds_at_most(answers, 2 * STEP_CHUNK_BYTES_MAX)) return NULL;

    return mailbox_claim(answers, ANSWER_BYTES_MAX);
}

bool runner_answer_deferred(struct runner *runner, uint32_t tag, const struct reply *reply, uint64_t query_ns)
{
    uint8_t *place = deferred_claim_answer(runner, reply->is_partial);
    if (place == NULL) return false;

    size_t bytes = answer_write(place, reply, NULL);
    if (query_ns != 0) bytes = answer_add_duration(place, bytes, query_ns);
    push_answer(runner, deferred_record_type(tag, reply), bytes);

    if (!reply->is_partial) board_count(&runner->board->queries_run);
    return true;
}

bool large_step_pass_chunk(struct runner *runner)
{
    struct reply reply;
    uint8_t *place = deferred_claim_answer(runner, true);
    if (place == NULL) return false;

    runner_step_take_chunk(&runner->large_step, place + sizeof(struct answer_record), &reply);
    push_answer(runner, deferred_record_type(runner->large_step.tag, &reply), answer_write(place, &reply, NULL));
    return true;
}

/* Prepare the backlog for a step that begins now. A pending step may be the node's oldest open query, which no later one
 * may overtake. */
static void backlog_prepare(struct runner *runner, uint64_t now_ns)
{
    if (runner->step.is_pending || runner->board->paused_index != 0 || runner->readers.is_inside) return;

    backlog_fill(runner, now_ns);
    runner_queries_sweep(runner, &runner->backlog);
}

/* Queries and commands share this thread, so without the limits a stream of slow queries would starve commands. */
bool runner_answer_queries(struct runner *runner)
{
    const uint64_t began_ns = runner_clock_ns(runner);
    runner_profile_resume(runner, true, began_ns);
    if (runner->queries_busy_ns >= RUN_NS || runner->backlog.count > 0) backlog_prepare(runner, began_ns);

    for (unsigned count = 1; query_publish_next(runner); count++) {
        const uint64_t spent_ns = runner->profile.span_ns - began_ns;
        if (runner->readers.is_interrupted || runner->step.is_pending || count == QUERIES_A_STEP_MAX ||
            spent_ns >= RUN_NS) {
            runner->queries_busy_ns += spent_ns;
            if (spent_ns >= RUN_NS) runner->board->costs.pause_ms += spent_ns / LOCKSTEP_MILLISECONDS(1);
            return true;
        }
    }

    runner->queries_busy_ns = 0;
    return false;
}

bool deferred_serve_some(struct runner *runner)
{
    if (runner->unannounced > 0) runner_wake_node(runner);

    const bool may_start = !is_within_entry(runner) && runner->board->paused_index == 0;
    return runner_readers_step(runner, may_start);
}

/* --- for a debugger --- */

struct reply runner_ask(struct runner *runner, const struct query_record *query, const uint8_t *bytes, size_t count)
{
    static uint8_t place[ANSWER_BYTES_MAX];
    struct step_run *step = &runner->step;
    struct reply reply = {0};

    if (query->kind != COMMAND_CALL) {
        run_query(runner, query, bytes, count, place, &reply);
        if (query->kind == KIND_SHOW && reply.error == 0 && reply.code == 0)
            reply.body_bytes = show_response_set_position(place + sizeof(struct answer_record), reply.body_bytes, 0);
        return reply;
    }

    runner_step_run(runner, query->client, bytes, count);
    step->is_pending = false;

    const struct lockstep_bytes body =
        step->result.status != 0 ? step->result.text
                                 : (struct lockstep_bytes){buffer_bytes(&step->responses), step->complete_bytes};
    buffer_clear(&step->responses); /* the bytes stay until the next step */
    return (struct reply){.code = step->result.status, .body = body.at, .body_bytes = body.count};
}
