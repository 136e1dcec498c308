/* SPDX-License-Identifier: Apache-2.0 */
/* readers.c - runs long queries beside the commands.
 *
 * Every query starts on the state machine thread. If it polls should_return() after its time slice, it is
 * "interrupted": it returns early, and its result is dropped. The query is then "deferred". It leaves the order of the
 * queries, and runs again from the start in a "reader", which is a copy of the process as it is between two entries.
 *
 *   interrupted ─> waiting ── its caller's turn ─> RUNNING ── the reader has ended ─> ENDED ─> passed to the node
 *                     └── abandoned, or too late ─> rejected
 *
 * A query of a "fragile" method has crashed after an interruption, so the method gets no further one. Its query starts
 * in a reader if the previous one was long, and otherwise runs to its end on the state machine thread.
 *
 * A rehearsal (rehearsal.c) always starts in a reader, of which nothing but the answer is passed on.
 *
 * The pages of an export must show one state. So they carry a "pin", and all go to the reader that was started for the
 * first page. Between two pages that reader is IDLE. A page whose reader is gone runs like any other query, and the
 * client notices the different index.
 *
 * Each reader has a channel of its own, and to that channel this runner is what the node is to the runner. So a reader
 * answers, logs and reports faults with the ordinary code. Whatever it has written is checked before it is passed on,
 * and a wild write fails only its query. The host decides how a reader comes to exist (struct reader_ops).
 *
 * Thread: the state machine thread. Owns: the deferred queries, and the channels of their readers.
 * Rule, defined in ../README.md: H9 interrupted-is-dropped. */
#include <errno.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/text.h"
#include "proto/api/methods.h"
#include "proto/api/pb.h"
#include "statemachine/runner/internal.h"

#define PIN_IDLE_NS UINT64_C(10000000000) /* an export that asks for no page for this long has been abandoned */

enum deferred_state { DEFERRED_RUNNING, DEFERRED_IDLE, DEFERRED_ENDED };

/* The parts of a runner that a reader replaces. */
struct runner_view {
    struct runner_env env;
    struct channel channel;
    struct runner_profile profile;
    struct step_run step;
    struct query_queue backlog;
    struct runner_readers readers;
};

/* A query that has a reader. */
struct deferred_query {
    struct deferred_query *next;
    enum deferred_state state;
    enum reader_use use;
    bool is_quarantined; /* as in struct query_record */
    uint64_t caller;
    uint32_t tag, fragile_method;
    int error;        /* the answer if the reader gives none */
    uint64_t pin;     /* of an export; 0 = the reader answers one query */
    uint64_t idle_ns; /* when the state became IDLE */

    int reader;             /* from reader_ops.start() */
    struct channel channel; /* the reader's; its board is NULL if there is none */
    size_t channel_bytes;
    struct machine_fault fault; /* how the reader has ended */
    struct runner_view outer;   /* only in the reader: for runner_reader_leave() */
};

static void deferred_free(struct deferred_query *query)
{
    if (query->channel.board != NULL) (void)munmap(query->channel.board, query->channel_bytes);
    free(query);
}

/* --- the pages of an export --- */

/* The request in a RECORD_QUERY. It has no pin if the query is of another kind, or the host cannot keep a reader. */
static struct pb_list_rows_request pin_read_request(const struct runner *runner, struct mailbox_record record)
{
    const struct reader_ops *ops = runner->env.readers;
    struct pb_list_rows_request request;
    struct query_record query;
    memcpy(&query, record.bytes, sizeof query);

    const bool may_pin = query.kind == KIND_LIST_ROWS && ops != NULL && ops->on_resume != NULL;
    if (may_pin && pb_read(slice_of_bytes(record.bytes + sizeof query, record.count - sizeof query), &request))
        return request;
    return (struct pb_list_rows_request){0};
}

/* The reader that waits for the next page of this export; NULL = there is none. */
static struct deferred_query *pin_find(const struct runner *runner, uint64_t pin)
{
    for (struct deferred_query *query = runner->readers.queries; query != NULL; query = query->next)
        if (query->state == DEFERRED_IDLE && query->pin == pin && !query->channel.board->is_unpinned) return query;
    return NULL;
}

/* Tell the reader to exit when it has no query. */
static void pin_release(struct deferred_query *query)
{
    query->channel.board->is_unpinned = true;
    park_wake(&query->channel.board->reader_park);
}

/* The pin for which a query needs a reader of its own; 0 = it is not the first page of an export. */
static uint64_t pin_of_first_page(const struct runner *runner, struct mailbox_record record)
{
    const struct pb_list_rows_request request = pin_read_request(runner, record);
    return request.after.size == 0 && !request.unpin ? request.pin : 0;
}

/* Whether the current query is a page that a pinned reader must answer. Also serves a request to unpin. */
static bool pin_takes_page(struct runner *runner)
{
    const struct pb_list_rows_request request = pin_read_request(runner, runner->readers.record);
    if (request.pin == 0) return false;

    struct deferred_query *pinned = pin_find(runner, request.pin);
    if (pinned != NULL && request.unpin) pin_release(pinned);
    return !request.unpin && (pinned != NULL || request.after.size == 0);
}

/* Give the current query to an idle reader, and return the answer for now. */
static struct reply pin_resume(struct runner *runner, struct deferred_query *query, struct mailbox_record record)
{
    const struct reader_ops *ops = runner->env.readers;
    uint8_t *place = mailbox_claim(&query->channel.queries, record.count);
    if (place == NULL) return (struct reply){.error = LOCKSTEP_EFULL};

    /* The reader applies no entries, so the query must not wait for one. */
    memcpy(place, record.bytes, record.count);
    memset(place + offsetof(struct query_record, min_index), 0, sizeof(raft_index));
    mailbox_publish(&query->channel.queries, RECORD_QUERY, record.count);

    query->tag = runner->readers.tag;
    query->state = DEFERRED_RUNNING;
    park_wake(&query->channel.board->reader_park);
    ops->on_resume(ops->context);
    return (struct reply){.is_partial = true};
}

/* --- interrupting a query --- */

int runner_readers_should_return(void *context)
{
    struct runner *runner = context;
    struct runner_readers *readers = &runner->readers;
    const struct reader_ops *ops = runner->env.readers;
    if (runner_in_query != runner || ops == NULL) return false;
    if (readers->is_interrupted) return true;

    if (readers->is_inside && runner->board->abandoned[readers->tag]) ops->exit(ops->context);

    if (readers->fragile_method != 0) {
        board_count(&runner->board->cpu_restarts); /* any other query that polls would move to a reader */
        if (!readers->is_long)
            readers->is_long = ops->should_defer(ops->context, readers->began_ns, ++readers->poll_count);
        return false;
    }
    if (readers->is_inside || !ops->should_defer(ops->context, readers->began_ns, ++readers->poll_count)) return false;

    board_set(&runner->board->interrupted_method, channel_query_method(readers->record));
    readers->is_interrupted = true;
    return true;
}

bool runner_readers_take_query(struct runner *runner)
{
    const struct runner_readers *readers = &runner->readers;
    if (readers->is_inside || runner->env.readers == NULL) return false;

    return pin_takes_page(runner) || (readers->fragile_method != 0 && !readers->was_short[readers->fragile_method]);
}

void runner_readers_end_fragile(struct runner *runner)
{
    struct runner_readers *readers = &runner->readers;
    if (readers->is_inside)
        runner->board->was_long = readers->is_long;
    else
        readers->was_short[readers->fragile_method] = !readers->is_long;
}

/* Have the current query wait for a reader, and return the answer for now. */
static struct reply readers_queue(struct runner *runner, enum reader_use use)
{
    struct runner_readers *readers = &runner->readers;
    if (!query_queue_add(&readers->waiting[use], readers->record, runner_clock_ns(runner)))
        return (struct reply){.error = LOCKSTEP_EFULL};

    readers->count++;
    return (struct reply){.is_partial = true};
}

unsigned runner_readers_count_channels(const struct runner *runner)
{
    unsigned channel_count = runner->fork.channel.board != NULL;
    for (const struct deferred_query *query = runner->readers.queries; query != NULL; query = query->next)
        channel_count += query->channel.board != NULL;
    return channel_count;
}

struct reply runner_readers_queue_rehearsal(struct runner *runner)
{
    const unsigned channel_count = runner_readers_count_channels(runner);
    return runner_may_rehearse(runner, channel_count) ? readers_queue(runner, READER_FOR_REHEARSAL) : (struct reply){0};
}

struct reply runner_readers_defer(struct runner *runner)
{
    struct runner_readers *readers = &runner->readers;
    board_set(&runner->board->interrupted_method, 0);
    runner_profile_drop_call(runner);
    runner_step_drop(&runner->step);

    struct deferred_query *pinned = pin_find(runner, pin_read_request(runner, readers->record).pin);
    if (pinned != NULL) return pin_resume(runner, pinned, readers->record);

    const bool is_export = pin_of_first_page(runner, readers->record) != 0;
    return readers_queue(runner, is_export ? READER_FOR_EXPORT : READER_FOR_QUERY);
}

/* --- in a reader --- */

static void reader_wake_no_node(void *context)
{
    (void)context;
}

static void reader_wake_no_thread(void *context, enum runner_thread thread)
{
    (void)context, (void)thread;
}

void runner_switch_channel(struct runner *runner, struct channel_board *board)
{
    runner->channel = channel_at(board, &board->setup);
    runner->board = runner->channel.board;
    runner->env.wake_node = reader_wake_no_node;
    runner->env.wake = reader_wake_no_thread;

    /* The writer thread may have held the lock at the fork, and does not exist here. */
    pthread_mutex_init(&runner->lines_lock, NULL);

    runner->profile = (struct runner_profile){0};
    runner_profile_open(runner);
}

void runner_reader_enter(struct runner *runner)
{
    struct deferred_query *query = runner->readers.starting;
    query->outer = (struct runner_view){runner->env,  runner->channel, runner->profile,
                                        runner->step, runner->backlog, runner->readers};
    runner->readers.is_inside = true;
    runner->backlog = (struct query_queue){0};
    runner_switch_channel(runner, query->channel.board);

    /* The chunks of another query may be pending. */
    runner->step = (struct step_run){0};
    runner_step_open(&runner->step);
}

void runner_reader_answer(struct runner *runner)
{
    if (runner->readers.starting->use == READER_FOR_REHEARSAL)
        runner_rehearse(runner, runner->readers.starting->is_quarantined);
    else
        while (runner_answer_queries(runner)) continue;
}

bool runner_reader_await_query(struct runner *runner)
{
    if (runner->readers.starting->pin == 0) return false;

    for (;;) {
        /* A query that was queued before the release still gets its answer. */
        struct mailbox_record record;
        const bool is_unpinned = runner->board->is_unpinned;
        if (runner->stopped) return false;
        if (mailbox_peek(&runner->channel.queries, &record)) return true;
        if (is_unpinned) return false;

        park_sleep(&runner->board->reader_park, UINT64_MAX);
    }
}

void runner_reader_leave(struct runner *runner)
{
    const struct runner_view *outer = &runner->readers.starting->outer;
    runner_step_close(&runner->step);

    runner->env = outer->env;
    runner->channel = outer->channel;
    runner->board = outer->channel.board;
    runner->profile = outer->profile;
    runner->step = outer->step;
    runner->backlog = outer->backlog;
    runner->readers = outer->readers;

    /* A fault is on the reader's board, where deferred_end() finds it. */
    runner->stopped = false;
    runner_in_query = NULL;
}

/* --- starting a reader --- */

/* Map the reader's channel, and put the query into it. The queue `answers` has space for the whole answer, so a reader
 * never waits; only the pages that it writes take memory. Returns 0 or a negative errno. */
static int deferred_open_channel(struct runner *runner, struct deferred_query *query, const struct queued_query *queued)
{
    struct query_record record;
    memcpy(&record, queued->record, sizeof record);
    query->fragile_method = record.fragile_method % (CHANNEL_FRAGILE_METHODS_MAX + 1);

    const struct runner_setup setup = {.queries_bytes = runner->setup.queries_bytes,
                                       .replies_bytes = record.kind == COMMAND_CALL ? 2 * LOCKSTEP_STEP_BYTES_MAX
                                                                                    : RUNNER_REPLIES_BYTES_MIN};
    query->channel_bytes = channel_bytes(&setup);

    const int flags = MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE;
    void *memory = mmap(NULL, query->channel_bytes, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (memory == MAP_FAILED) return -errno;

    channel_prepare(memory, &setup);
    query->channel = channel_at(memory, &setup);
    query->channel.board->applied_position = runner->board->applied_position;

    if (query->use == READER_FOR_REHEARSAL) {
        query->is_quarantined = record.is_quarantined;
        runner_rehearsal_prepare(runner, queued_query_record(queued), &query->channel);
        return 0;
    }

    /* The record has come through a mailbox of the same size. */
    const bool fits = mailbox_put(&query->channel.queries, RECORD_QUERY, queued->record, queued->record_bytes);
    lk_assert(fits);
    return 0;
}

static void deferred_fail(struct deferred_query *query, int error)
{
    query->state = DEFERRED_ENDED;
    query->error = error;
}

static void deferred_start(struct runner *runner, struct deferred_query *query, const struct queued_query *queued)
{
    struct runner_readers *readers = &runner->readers;
    const struct reader_ops *ops = runner->env.readers;

    readers->starting = query;
    int rc = deferred_open_channel(runner, query, queued);
    if (rc == 0) rc = ops->start(ops->context, runner);
    readers->starting = NULL;

    if (rc < 0 && !readers->has_failed_start)
        runner_log(runner,
                   "long queries fail, because no reader process can be started: %s; check the free memory, and the "
                   "limits on processes and address space",
                   strerror(-rc));
    readers->has_failed_start = rc < 0;
    if (rc < 0) {
        deferred_fail(query, query->use == READER_FOR_REHEARSAL ? 0 : LOCKSTEP_EFULL);
        readers->was_short[query->fragile_method] = true; /* or else its short queries would fail, too */
        return;
    }

    /* Later readers must not inherit this channel. */
    (void)madvise(query->channel.board, query->channel_bytes, MADV_DONTFORK);
    query->state = DEFERRED_RUNNING;
    query->reader = rc;
}

/* The waiting query that gets the next reader for this use; NULL = none may start. The caller with the fewest readers
 * goes first. A query counts until its answer has been passed on, which bounds the memory of large responses. */
static struct queued_query *readers_choose_query(const struct runner_readers *readers, enum reader_use use)
{
    const struct query_caller *chosen = NULL;
    unsigned fewest = RUNNER_CALLER_READERS_MAX;

    for (const struct query_caller *caller = TAILQ_FIRST(&readers->waiting[use].callers); caller != NULL && fewest > 0;
         caller = TAILQ_NEXT(caller, link)) {
        unsigned all = 0, own = 0;
        for (const struct deferred_query *query = readers->queries; query != NULL; query = query->next) {
            all += query->use == use;
            own += query->use == use && query->caller == caller->id;
        }
        if (all == RUNNER_READERS_MAX) return NULL;
        if (own >= fewest) continue;

        chosen = caller;
        fewest = own;
    }
    return chosen != NULL ? TAILQ_FIRST(&chosen->queries) : NULL;
}

/* Give a reader to a query that waits for this use. Returns whether there was one. */
static bool readers_start_next(struct runner *runner, enum reader_use use)
{
    struct runner_readers *readers = &runner->readers;
    struct queued_query *queued = readers_choose_query(readers, use);
    struct deferred_query *query = queued != NULL ? calloc(1, sizeof *query) : NULL;
    if (query == NULL) return false;

    query->use = use;
    query->caller = queued->caller->id;
    query->tag = queued->tag;
    query->pin = use == READER_FOR_EXPORT ? pin_of_first_page(runner, queued_query_record(queued)) : 0;
    deferred_start(runner, query, queued);
    query_queue_remove(&readers->waiting[use], queued, QUERY_TURN_NS);

    struct deferred_query **end = &readers->queries;
    while (*end != NULL) end = &(*end)->next;
    *end = query;
    return true;
}

/* --- the output of a reader --- */

static void deferred_pass_lines(struct runner *runner, struct deferred_query *query)
{
    if (query->use != READER_FOR_REHEARSAL && runner_pass_lines(runner, &query->channel.lines)) runner->unannounced++;
}

/* The reader has ended. Unless it has answered, the query has failed. */
static void deferred_end(struct runner *runner, struct deferred_query *query)
{
    const struct channel_board *board = query->channel.board;
    deferred_fail(query, LOCKSTEP_EMACHINE);
    if (query->use != READER_FOR_REHEARSAL)
        runner_profile_merge(runner, runner_profile_row_of_reader(runner, &query->channel), &query->channel);

    const bool was_abandoned = board->abandoned[query->tag] && query->fault.cause == CAUSE_EXIT;
    if (was_abandoned) query->error = LOCKSTEP_EUNAVAILABLE;
    if (board->queries_run > 0) runner->readers.was_short[query->fragile_method] = !board->was_long;

    /* Commands read the same files, so the replica needs the repair that the node begins for this fault (DK20). */
    const bool has_failed = (board->flags & RUNNER_FAILED) != 0;
    if (has_failed && board->fault.cause == CAUSE_STATE)
        runner_tables_fail(runner, board->corrupt_table, board->fault.detail);
}

static void deferred_watch(struct runner *runner, struct deferred_query *query)
{
    const struct reader_ops *ops = runner->env.readers;
    if (runner->board->abandoned[query->tag]) {
        query->channel.board->abandoned[query->tag] = true;
        if (query->pin != 0) pin_release(query);
    }

    const bool has_ended = ops->has_ended(ops->context, query->reader, &query->fault);
    deferred_pass_lines(runner, query);
    if (has_ended) deferred_end(runner, query);
}

/* Answer a query whose reader has ended without an answer. false = there is no space yet. */
static bool deferred_pass_crash(struct runner *runner, struct deferred_query *query)
{
    const struct channel_board *board = query->channel.board;
    const bool is_rehearsal = query->use == READER_FOR_REHEARSAL;
    if (is_rehearsal) query->fault.call = CALL_APPLY;
    if (is_rehearsal && query->fault.cause == CAUSE_SIGNAL && query->fault.detail == SIGVTALRM)
        query->fault = (struct machine_fault){CALL_APPLY, CAUSE_CALL_TIMEOUT, (int32_t)runner->table.cpu_limit_ms};
    struct fault_text why = fault_text(query->fault);

    /* SIGKILL most likely comes from the OOM killer. */
    const bool was_killed = query->fault.cause == CAUSE_SIGNAL && query->fault.detail == SIGKILL;

    /* The OOM killer chooses readers first, whoever has used the memory, so that says nothing about a command. */
    if (is_rehearsal && was_killed)
        return runner_answer_deferred(runner, query->tag, &(struct reply){.error = LOCKSTEP_EFULL}, 0);

    if (was_killed || board->out_of_memory) text_append(why.text, sizeof why.text, ", probably for lack of memory");

    const struct reply reply = {
        .error = LOCKSTEP_EMACHINE, .body = (const uint8_t *)why.text, .body_bytes = strlen(why.text)};
    if (!runner_answer_deferred(runner, query->tag, &reply, 0)) return false;

    if (is_rehearsal) text_append(why.text, sizeof why.text, " in a rehearsal");
    const struct backtrace backtrace = channel_backtrace(board, &runner->setup.file, query->fault.cause);
    runner_profile_add_crash(runner, &query->channel, query->use, &backtrace, why.text);
    if (!is_rehearsal) runner_log(runner, "a long query has failed, and commands continue: %s", why.text);
    return true;
}

/* Pass the next record of an ended query's answer to the node. Returns whether there was space, and sets *ret_is_last
 * if so. */
static bool deferred_pass_answer(struct runner *runner, struct deferred_query *query, bool *ret_is_last)
{
    struct runner_answer answer = {.reply.error = query->error};
    const bool had_reader = query->error == LOCKSTEP_EMACHINE;

    if (had_reader && (!channel_peek_answer(&query->channel, &answer) || answer.position != 0)) {
        *ret_is_last = true;
        return deferred_pass_crash(runner, query);
    }

    *ret_is_last = !answer.reply.is_partial;
    if (!runner_answer_deferred(runner, query->tag, &answer.reply, answer.query_ns)) return false;

    if (had_reader) mailbox_pass(&query->channel.answers);
    return true;
}

/* Pass a page to the node, if the pinned reader has finished it and there is space. */
static void pin_pass_page(struct runner *runner, struct deferred_query *query)
{
    struct runner_answer answer;
    if (!channel_peek_answer(&query->channel, &answer) || answer.position != 0 || answer.reply.is_partial) return;
    if (!runner_answer_deferred(runner, query->tag, &answer.reply, answer.query_ns)) return;

    mailbox_pass(&query->channel.answers);
    (void)mailbox_release(&query->channel.answers);
    query->state = DEFERRED_IDLE;
    query->idle_ns = runner_clock_ns(runner);
}

/* Release an idle reader whose export was abandoned. Returns whether the reader has ended. */
static bool pin_is_over(struct runner *runner, struct deferred_query *query)
{
    const struct reader_ops *ops = runner->env.readers;
    if (runner_clock_ns(runner) - query->idle_ns > PIN_IDLE_NS) pin_release(query);
    if (!ops->has_ended(ops->context, query->reader, &query->fault)) return false;

    deferred_end(runner, query);
    return true;
}

/* Pass on what a query has produced. Returns whether it is over, and sets *more if it may have further output now. */
static bool deferred_advance(struct runner *runner, struct deferred_query *query, bool *more)
{
    if (query->state == DEFERRED_IDLE) return pin_is_over(runner, query);

    if (query->state == DEFERRED_RUNNING) deferred_watch(runner, query);
    if (runner->stopped) return false;

    if (query->state == DEFERRED_RUNNING && query->pin != 0) pin_pass_page(runner, query);

    bool is_last = false;
    const bool has_passed = query->state == DEFERRED_ENDED && deferred_pass_answer(runner, query, &is_last);
    *more |= has_passed;
    return has_passed && is_last;
}

bool runner_readers_step(struct runner *runner, bool may_start)
{
    struct runner_readers *readers = &runner->readers;
    bool more = false;

    /* Commands run between two forks. */
    for (enum reader_use use = 0; use < READER_USES; use++) {
        runner_queries_sweep(runner, &readers->waiting[use]);
        if (may_start && !more) more = readers_start_next(runner, use);
    }

    readers->count = 0;
    for (struct deferred_query **link = &readers->queries; *link != NULL;) {
        struct deferred_query *query = *link;
        const bool is_over = deferred_advance(runner, query, &more);
        if (runner->stopped) return false;

        if (is_over) {
            *link = query->next;
            deferred_free(query);
            more = true; /* a query may wait for this reader */
        } else {
            readers->count++;
            link = &query->next;
        }
    }

    for (enum reader_use use = 0; use < READER_USES; use++) readers->count += readers->waiting[use].count;
    return more;
}

bool runner_has_readers(const struct runner *runner)
{
    return runner->readers.count > 0 && !runner->stopped;
}

void runner_readers_close(struct runner *runner)
{
    /* The simulator leaves a query that crashes with longjmp(). */
    if (runner_in_query == runner) runner_in_query = NULL;

    while (runner->readers.queries != NULL) {
        struct deferred_query *query = runner->readers.queries;
        runner->readers.queries = query->next;
        deferred_free(query);
    }
    for (enum reader_use use = 0; use < READER_USES; use++) query_queue_close(&runner->readers.waiting[use]);
}
