/* SPDX-License-Identifier: Apache-2.0 */
/* test_runner_readers.c - long queries in forked readers (H9). The test plays the node.
 *
 * The state is a static counter of commands. A query is a word; see counter_query(). Unless a test uses the real time
 * slice, each query is interrupted at its first poll. */
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "proto/api/pb.h"
#include "statemachine/runner/internal.h"
#include "statemachine/runner/queries/reader_process.h"
#include "statemachine/runner/snapshots/shared_mappings.h"
#include "tests/support/unit.h"
#include "tests/unit/statemachine/runner_rig.h"

enum { LARGE_BYTES = STEP_LARGE_BYTES + STEP_CHUNK_BYTES_MAX };

static struct runner_rig rig;
static struct reader_processes processes;
static struct reader_ops ops;
static struct runner_answer answer;

/* Shared with the readers. */
struct reader_flags {
    _Atomic unsigned started; /* readers whose query has got past its first poll */
    _Atomic bool may_answer;
};
static struct reader_flags *shared;

/* --- the state machine --- */

static const struct lockstep_host *host;
static unsigned command_count, interrupted_elsewhere;
static uint64_t test_clock_ns;

static bool is_interrupted(void)
{
    return host->should_return(host->context) != 0;
}

static void *poll_from_thread(void *unused)
{
    interrupted_elsewhere += is_interrupted();
    return unused;
}

static int counter_open(const struct lockstep_host *its_host, void **ret_machine)
{
    host = its_host;
    command_count = interrupted_elsewhere = 0;
    *ret_machine = NULL;
    return 0;
}

static void counter_close(void *machine)
{
    (void)machine;
}

/* Let the reader's timeout, if it has one, run out now. A short one could end a slow reader before it gets here. */
_Noreturn static void counter_hang(void)
{
    struct itimerval alarm;
    if (getitimer(ITIMER_REAL, &alarm) == 0 && timerisset(&alarm.it_value)) {
        alarm.it_value = (struct timeval){.tv_usec = 1000};
        (void)setitimer(ITIMER_REAL, &alarm, NULL);
    }

    for (;;) pause();
}

static void counter_misbehave(const char *word)
{
    if (strcmp(word, "crash") == 0) raise(SIGKILL);
    if (strcmp(word, "exit") == 0) _exit(0);
    if (strcmp(word, "hang") == 0) counter_hang();
    if (strcmp(word, "scribble") != 0) return;

    struct mailbox *answers = &runner_channel(rig.runner)->answers;
    memset(answers->bytes, 0x5b, 64);
    answers->counters->tail = 64;
    _exit(0);
}

static int counter_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    (void)machine;
    for (const struct lockstep_command *command; (command = batch->next(batch)) != NULL; command_count++) {
        char word[16];
        snprintf(word, sizeof word, "%.*s", (int)command->payload_bytes, (const char *)command->payload);
        interrupted_elsewhere += is_interrupted();

        if (strcmp(word, "loud") == 0) host->log(host->context, "applied");
        if (strcmp(word, "fatal") == 0) replies->answer(replies, LOCKSTEP_FATAL, 0, NULL, 0);
        if (strcmp(word, "first") == 0 && command_count > 0) _exit(1);
        counter_misbehave(word);
    }
    return 0;
}

static int counter_query(void *machine, const uint8_t *query, size_t query_bytes, struct lockstep_replies *replies)
{
    char word[16], reply[16];
    (void)machine;
    snprintf(word, sizeof word, "%.*s", (int)query_bytes, (const char *)query);
    host->name_call(host->context, "", "report");

    if (strcmp(word, "thread") == 0) {
        pthread_t thread;
        lk_assert(pthread_create(&thread, NULL, poll_from_thread, NULL) == 0);
        lk_assert(pthread_join(thread, NULL) == 0);
    } else if (strcmp(word, "abandoned") == 0) {
        const volatile uint8_t *abandoned = host->abandoned(host->context);
        lk_assert(*abandoned == 0);
        rig.channel.board->abandoned[7] = true;
        command_count = *abandoned;
    } else if (strcmp(word, "costly") == 0) {
        test_clock_ns += RUN_NS;
    } else if (strcmp(word, "median") == 0) {
        if (is_interrupted()) host->end_call(host->context, LOCKSTEP_FAULTED, "", 0);
    } else if (strcmp(word, "short") != 0) {
        shared->started += !is_interrupted();
        while (!shared->may_answer && !is_interrupted()) usleep(100);

        host->log(host->context, "counted");
        if (!is_interrupted()) counter_misbehave(word);
    }

    const bool is_partial = rig.runner->readers.is_interrupted;
    const int bytes = is_partial ? sprintf(reply, "partial") : sprintf(reply, "%u", command_count);
    replies->answer(replies, LOCKSTEP_OK, 0, reply, (size_t)bytes);
    return 0;
}

/* The request "long" polls, and has a large response. Any other one has a response of two chunks. */
static int counter_serve(void *machine, struct lockstep_call *call)
{
    static const uint8_t zeros[LARGE_BYTES];
    (void)machine;

    call->write(call, zeros, STEP_CHUNK_BYTES_MAX);
    if (call->request.count > 0 && !is_interrupted()) call->write(call, zeros, LARGE_BYTES - STEP_CHUNK_BYTES_MAX);
    return 0;
}

/* --- the node --- */

static bool defer_always(void *context, uint64_t began_ns, uint64_t poll_number)
{
    (void)context, (void)began_ns, (void)poll_number;
    return true;
}

static uint64_t read_test_clock(void *context)
{
    (void)context;
    return test_clock_ns;
}

static void setup(void)
{
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    ck_assert(shared != MAP_FAILED);

    reader_processes_open(&processes, 0);
    ops = processes.ops;
    ops.should_defer = defer_always;

    rig_open(&rig);
    rig.machine.open = counter_open;
    rig.machine.close = counter_close;
    rig.machine.apply = counter_apply;
    rig.machine.query = counter_query;
    rig.machine.hash = NULL;
    rig.machine.service = lockstep_machine.service;
    rig.machine.serve = counter_serve;
    rig.readers = &ops;
    rig_start(&rig);

    rig.runner->env.now_ns = read_test_clock;
    test_clock_ns = 0;
}

static void teardown(void)
{
    ck_assert_int_eq(waitpid(-1, NULL, WNOHANG), -1); /* every reader was reaped */
    rig_close(&rig);
    close(processes.oom_score_fd);
    munmap(shared, sizeof *shared);
}

TEST_FIXTURE(setup, teardown);

static void work(void)
{
    rig_run(&rig);
    usleep(100);
}

static void apply_command(void)
{
    entry(&rig, "add");
    rig_commit(&rig);
    rig_run(&rig);
}

static void next_answer(void)
{
    UNIT_WAIT_UNTIL(rig_answer(&rig, &answer), work());
}

static void ask_as(struct query_record query, const char *word)
{
    ck_assert(rig_ask(&rig, query, word));
    next_answer();
}

static void ask(uint64_t tag, const char *word)
{
    ask_as((struct query_record){.tag = tag}, word);
}

static void ask_deferred(uint64_t tag, const char *word)
{
    ask(tag, word);
    ck_assert(answer.is_deferred && answer.tag == tag && answer.reply.is_partial && answer.reply.body_bytes == 0);
}

static const char *answer_text(void)
{
    static char text[256];
    snprintf(text, sizeof text, "%.*s", (int)answer.reply.body_bytes, (const char *)answer.reply.body);
    return text;
}

static void expect_end(uint64_t tag, int error, const char *text)
{
    next_answer();
    ck_assert(answer.is_deferred && !answer.reply.is_partial);
    ck_assert_uint_eq(answer.tag, tag);
    ck_assert_int_eq(answer.reply.error, error);
    ck_assert_str_eq(answer_text(), text);
}

static const struct profile_row *report_row(void)
{
    const struct profile_row *row = &rig.channel.profile->rows[PROFILE_FIXED_ROWS];
    ck_assert_str_eq(row->key.name, "report");
    return row;
}

/* --- tests --- */

TEST(a_reader_keeps_the_state_of_its_start_while_commands_and_other_queries_continue)
{
    apply_command();
    ask_deferred(7, "long");
    UNIT_WAIT_UNTIL(shared->started == 1, work());

    apply_command();
    ask(8, "short");
    ck_assert(!answer.is_deferred);
    ck_assert_str_eq(answer_text(), "2");

    shared->may_answer = true;
    expect_end(7, 0, "1");
    ck_assert(answer.reply.index == 1 && answer.reply.position == 1);
    ck_assert(!runner_has_readers(rig.runner));
}

TEST(neither_a_command_nor_another_thread_is_told_to_return)
{
    shared->may_answer = true;
    ask_deferred(1, "long");
    apply_command();
    expect_end(1, 0, "0");

    ask(2, "thread");
    ck_assert(!answer.is_deferred);
    ck_assert_uint_eq(interrupted_elsewhere, 0);
}

TEST(a_query_is_logged_and_counted_once_although_it_runs_twice)
{
    shared->may_answer = true;
    ask_deferred(1, "long");
    expect_end(1, 0, "0");

    ck_assert_str_eq(rig_line(&rig), "counted");
    ck_assert_str_eq(rig_line(&rig), "");
    ck_assert(report_row()->calls[PROFILE_OK] == 1 && report_row()->calls[PROFILE_FAULTED] == 0);
    ck_assert_uint_eq(rig_status(&rig).queries, 1);
}

/* The snapshot writer may be logging at the moment of the fork. */
static int start_while_logging(void *context, struct runner *runner)
{
    pthread_mutex_lock(&runner->lines_lock);
    const int reader = processes.ops.start(context, runner);
    pthread_mutex_unlock(&runner->lines_lock);
    return reader;
}

TEST(a_reader_does_not_wait_for_a_lock_that_it_has_inherited)
{
    ops.start = start_while_logging;
    shared->may_answer = true;
    ask_deferred(1, "long");
    expect_end(1, 0, "0");
}

static const struct {
    const char *word, *why;
} failures[] = {
    {"crash", "query() ended with signal 9 (Killed), probably for lack of memory"},
    {"exit", "query() ended with exit status 0"},
    {"scribble", "query() ended with exit status 0"},
    {"hang", "query() did not return within runner.call_timeout"},
};

TEST_LOOP(a_reader_that_fails_costs_only_its_query, 0, sizeof failures / sizeof *failures)
{
    if (strcmp(failures[_i].word, "hang") == 0) processes.timeout_ns = LOCKSTEP_SECONDS(UNIT_WAIT_SECONDS);
    shared->may_answer = true;
    ask_deferred(1, failures[_i].word);
    expect_end(1, LOCKSTEP_EMACHINE, failures[_i].why);
    ck_assert_uint_eq(report_row()->calls[PROFILE_FAULTED], 1);

    processes.timeout_ns = 0;
    apply_command();
    ask_deferred(1, "long");
    expect_end(1, 0, "1");
    ck_assert(!rig_status(&rig).failed);
}

TEST(an_abandoned_query_ends_its_reader_or_gets_none_and_has_no_partial_answer)
{
    for (uint64_t tag = 0; tag <= RUNNER_CALLER_READERS_MAX; tag++) ask_deferred(tag, "long");
    UNIT_WAIT_UNTIL(shared->started == RUNNER_CALLER_READERS_MAX, work());

    for (int tag = RUNNER_CALLER_READERS_MAX; tag >= 0; tag--) {
        rig.channel.board->abandoned[tag] = true;
        expect_end((uint64_t)tag, LOCKSTEP_EUNAVAILABLE, "");
    }
    ck_assert_uint_eq(shared->started, RUNNER_CALLER_READERS_MAX);
    ck_assert_str_eq(rig_line(&rig), "");
}

TEST(a_query_that_does_not_poll_can_see_that_it_is_abandoned)
{
    ask(7, "abandoned");
    ck_assert_uint_eq(command_count, 1);
    ck_assert(host->abandoned(host->context) == NULL);
}

static void abandon_all(unsigned count)
{
    for (unsigned tag = 0; tag < CHANNEL_TAGS_MAX; tag++) rig.channel.board->abandoned[tag] = true;
    for (unsigned i = 0; i < count; i++) {
        next_answer();
        ck_assert_int_eq(answer.reply.error, LOCKSTEP_EUNAVAILABLE);
    }
}

TEST(a_caller_has_two_readers_however_many_queries_it_has_and_another_caller_gets_its_own)
{
    enum { GREEDY_QUERIES = 200 };
    for (uint64_t tag = 0; tag < GREEDY_QUERIES; tag++) ask_deferred(tag, "long");
    UNIT_WAIT_UNTIL(shared->started >= RUNNER_CALLER_READERS_MAX, work());

    ask_as((struct query_record){.tag = GREEDY_QUERIES, .caller = 1}, "median");
    expect_end(GREEDY_QUERIES, 0, "0");
    ck_assert_uint_eq(shared->started, RUNNER_CALLER_READERS_MAX);
    abandon_all(GREEDY_QUERIES);
}

TEST(when_all_readers_are_taken_the_caller_with_the_fewest_is_next)
{
    enum { GREEDY_CALLERS = RUNNER_READERS_MAX / RUNNER_CALLER_READERS_MAX, GREEDY_QUERIES = 2 * RUNNER_READERS_MAX };
    for (uint64_t tag = 0; tag < GREEDY_QUERIES; tag++)
        ask_as((struct query_record){.tag = tag, .caller = tag % GREEDY_CALLERS}, "long");
    ask_as((struct query_record){.tag = GREEDY_QUERIES, .caller = GREEDY_CALLERS}, "median");
    UNIT_WAIT_UNTIL(shared->started == RUNNER_READERS_MAX, work());
    ck_assert_uint_eq(rig.runner->readers.waiting[READER_FOR_QUERY].count, GREEDY_QUERIES - RUNNER_READERS_MAX + 1);

    rig.channel.board->abandoned[0] = true;
    expect_end(0, LOCKSTEP_EUNAVAILABLE, "");
    expect_end(GREEDY_QUERIES, 0, "0");
    abandon_all(GREEDY_QUERIES - 1);
}

TEST(a_query_waits_for_a_reader_for_half_of_its_time)
{
    for (uint64_t tag = 0; tag < RUNNER_CALLER_READERS_MAX; tag++) ask_deferred(tag, "long");
    ask_as((struct query_record){.tag = 9, .deadline_ns = 1000}, "long");

    test_clock_ns = 500;
    work();
    ck_assert(!rig_answer(&rig, &answer));

    test_clock_ns++;
    expect_end(9, LOCKSTEP_EFULL, "");
    ck_assert_int_eq(answer.reply.code, QUERY_CODE_LATE);
    abandon_all(RUNNER_CALLER_READERS_MAX);
}

/* --- the backlog --- */

/* Take the next answer that is not an empty chunk. */
static void next_end(void)
{
    do next_answer();
    while (answer.reply.is_partial);
}

TEST(a_caller_does_not_wait_for_the_backlog_of_another)
{
    enum { GREEDY_QUERIES = 10, POLITE_QUERIES = 5 };
    for (uint64_t tag = 0; tag < GREEDY_QUERIES; tag++)
        ck_assert(rig_ask(&rig, (struct query_record){.tag = tag}, "costly"));
    for (uint64_t i = 0; i < POLITE_QUERIES; i++)
        ck_assert(rig_ask(&rig, (struct query_record){.tag = GREEDY_QUERIES + i, .caller = 1}, "short"));

    next_end();
    ck_assert(!answer.is_deferred);

    /* Turns are measured in time, so all cheap queries fit into one. */
    const uint16_t tags[] = {1, 10, 11, 12, 13, 14, 2, 3, 4, 5, 6, 7, 8, 9};
    for (size_t i = 0; i < sizeof tags / sizeof *tags; i++) {
        next_end();
        ck_assert(answer.is_deferred && answer.reply.error == 0);
        ck_assert_uint_eq(answer.tag, tags[i]);
    }

    ask(0, "short");
    ck_assert(!answer.is_deferred);
}

TEST(at_twice_the_capacity_every_query_that_runs_is_in_time_and_the_others_are_rejected)
{
    enum { STEPS = 100, TIMEOUT_NS = 20 * RUN_NS };
    uint64_t deadlines_ns[2 * STEPS];
    unsigned asked = 0, answered = 0, rejected = 0;

    for (unsigned step = 0; step < STEPS; step++) {
        for (unsigned i = 0; i < 2; i++, asked++) {
            deadlines_ns[asked] = test_clock_ns + TIMEOUT_NS;
            ck_assert(rig_ask(&rig, (struct query_record){.tag = asked, .deadline_ns = deadlines_ns[asked]}, "costly"));
        }

        (void)runner_work(rig.runner);
        while (rig_answer(&rig, &answer)) {
            if (answer.reply.is_partial) continue;

            ck_assert_uint_lt(test_clock_ns, deadlines_ns[answer.tag]);
            answered += answer.reply.error == 0;
            rejected += answer.reply.error == LOCKSTEP_EFULL && answer.reply.code == QUERY_CODE_LATE;
        }
    }
    ck_assert_uint_eq(answered, STEPS);
    ck_assert_uint_eq(answered + rejected + rig.runner->backlog.count, asked);
    ck_assert_uint_le(rig.runner->backlog.count, TIMEOUT_NS / RUN_NS + 2);
}

/* --- fragile methods --- */

TEST(a_fault_after_an_interruption_is_dropped_with_the_result)
{
    ask_deferred(1, "median");
    expect_end(1, 0, "0");
    ck_assert(report_row()->calls[PROFILE_OK] == 1 && report_row()->calls[PROFILE_FAULTED] == 0);
}

TEST(a_query_of_a_fragile_method_starts_in_a_reader_if_the_previous_one_was_long)
{
    const struct {
        const char *word;
        bool has_reader;
    } steps[] = {{"median", true}, {"short", true}, {"short", false}, {"median", false}, {"median", true}};

    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        ck_assert(rig_ask(&rig, (struct query_record){.tag = 1, .fragile_method = 1}, steps[i].word));
        next_end();
        ck_assert_int_eq(answer.is_deferred, steps[i].has_reader);
        ck_assert_str_eq(answer_text(), "0");
    }
    ck_assert(report_row()->calls[PROFILE_OK] == 5 && report_row()->calls[PROFILE_FAULTED] == 0);
}

/* --- starting a reader --- */

static int start_never(void *context, struct runner *runner)
{
    (void)context, (void)runner;
    return -EAGAIN;
}

TEST(a_failed_fork_is_retryable_and_is_explained_once)
{
    ops.start = start_never;
    for (int i = 0; i < 2; i++) {
        ask_deferred(1, "long");
        expect_end(1, LOCKSTEP_EFULL, "");
    }
    ck_assert_ptr_nonnull(strstr(rig_line(&rig), "no reader process can be started"));
    ck_assert_str_eq(rig_line(&rig), "");

    ops.start = processes.ops.start;
    shared->may_answer = true;
    ask_deferred(1, "long");
    expect_end(1, 0, "0");
}

TEST(no_reader_starts_within_an_entry) /* H1 */
{
    shared->may_answer = true;
    ck_assert(rig_ask(&rig, (struct query_record){.tag = 1}, "long"));
    ck_assert(runner_work(rig.runner));
    ck_assert(rig_answer(&rig, &answer) && answer.reply.is_partial);

    rig.channel.board->end_index = entry(&rig, "add", "add");
    rig.channel.board->end_position = 2;
    rig_commit(&rig);
    ops.start = start_never;
    rig_run(&rig);

    ck_assert_uint_eq(command_count, 1);
    ck_assert(!rig_answer(&rig, &answer));
}

static void ask_step(uint64_t tag, const char *request)
{
    const struct query_record record = {.kind = COMMAND_CALL, .tag = tag};
    const struct step step = {
        .path = lockstep_text("/test.v1.Counter/Get"), .request = lockstep_text(request), .has_request = true};
    struct buffer query;
    buffer_open(&query, 1024);

    ck_assert(buffer_append(&query, &record, sizeof record) && step_write(&step, &query));
    ck_assert(mailbox_put(&rig.channel.queries, RECORD_QUERY, buffer_bytes(&query), buffer_count(&query)));
    buffer_close(&query);
}

TEST(a_reader_has_a_large_response_of_its_own_while_another_step_is_pending) /* H15 */
{
    /* Hold the reader back until the first chunk of the second step has been sent. */
    ask_step(1, "long");
    ask_step(2, "");
    ck_assert(runner_answer_queries(rig.runner));
    ck_assert(runner_answer_queries(rig.runner));
    ck_assert(rig.runner->step.is_pending);

    size_t bytes[2] = {0, 0}; /* by whether the query was deferred */
    for (unsigned ended = 0; ended < 2; ended += !answer.reply.is_partial) {
        struct step_chunk chunk;
        next_answer();
        if (answer.reply.is_partial && answer.reply.body_bytes == 0) continue;

        ck_assert(step_chunk_read(answer.reply.body, answer.reply.body_bytes, &chunk));
        ck_assert_uint_eq(chunk.offset, bytes[answer.is_deferred]);
        bytes[answer.is_deferred] += chunk.responses.count;
    }

    ck_assert_uint_eq(bytes[false], STEP_PREFIX_BYTES + STEP_CHUNK_BYTES_MAX);
    ck_assert_uint_eq(bytes[true], STEP_PREFIX_BYTES + LARGE_BYTES);
}

TEST_LOOP(the_slice_is_used_up_by_computing_or_by_blocking, 0, 2)
{
    const bool blocks = _i == 1;
    const uint64_t began_ns = clock_read_ns(CLOCK_BOOTTIME);
    uint64_t polls = 0;
    for (; !processes.ops.should_defer(&processes, began_ns, polls + 1); polls++)
        if (blocks) usleep(READER_SLICE_NS_MIN / 1000);

    ck_assert_uint_ge(clock_read_ns(CLOCK_BOOTTIME) - began_ns, READER_SLICE_NS_MIN);
    if (blocks) ck_assert_uint_le(polls, 2);
}

TEST(time_in_which_a_query_did_not_run_is_not_counted)
{
    const uint64_t long_ago_ns = clock_read_ns(CLOCK_BOOTTIME) - 1000 * (uint64_t)READER_SLICE_NS_MIN;

    /* A page fault between the two polls may block, and so count the whole time. */
    UNIT_WAIT_UNTIL(!processes.ops.should_defer(&processes, long_ago_ns, 1) &&
                        !processes.ops.should_defer(&processes, long_ago_ns, 2),
                    (void)0);
}

/* --- exports --- */

/* The table of a page is the word of a query. */
static int counter_list_rows(void *machine, uint32_t kind, const uint8_t *bytes, size_t count,
                             struct lockstep_replies *replies)
{
    struct pb_list_rows_request request;
    lk_assert(kind == KIND_LIST_ROWS && pb_read(slice_of_bytes(bytes, count), &request));
    return counter_query(machine, (const uint8_t *)request.table.data, request.table.size, replies);
}

static void enable_exports(void)
{
    static const struct lockstep_runtime runtime = {.size = sizeof runtime, .answer = counter_list_rows};
    rig.runner->runtime = &runtime;
}

/* Like a linearizable query, the page waits for the newest entry. */
static void ask_page(uint64_t tag, const char *table, struct pb_list_rows_request request)
{
    char bytes[64] = "";
    request.table = slice_of(table);
    pb_write(bytes, &request);

    const struct query_record query = {.kind = KIND_LIST_ROWS, .min_index = rig.runner->base.index, .tag = tag};
    ck_assert(rig_ask(&rig, query, bytes));
    next_answer();
}

#define FIRST_PAGE(number) ((struct pb_list_rows_request){.pin = number})
#define NEXT_PAGE(number)  ((struct pb_list_rows_request){.pin = number, .after = slice_of("id")})
#define UNPIN(number)      ((struct pb_list_rows_request){.pin = number, .unpin = true})

static void expect_readers_to_end(void)
{
    UNIT_WAIT_UNTIL(!runner_has_readers(rig.runner), work());
    ck_assert_str_eq(rig_line(&rig), "");
}

/* _i: 0 = the client unpins; 1 = it has left */
TEST_LOOP(the_pages_of_an_export_show_one_state_until_its_reader_is_freed, 0, 2)
{
    enable_exports();
    apply_command();
    for (uint64_t tag = 1; tag <= 3; tag++) {
        ask_page(tag, "short", tag == 1 ? FIRST_PAGE(9) : NEXT_PAGE(9));
        expect_end(tag, 0, "1");
        ck_assert_uint_eq(answer.reply.index, 1);

        apply_command();
        test_clock_ns += UINT64_C(9000000000);
        work();
    }

    if (_i == 0) ask_page(4, "short", UNPIN(9));
    if (_i == 1) test_clock_ns += UINT64_C(2000000000);
    expect_readers_to_end();

    ask_page(5, "short", NEXT_PAGE(9));
    ck_assert(!answer.is_deferred && answer.reply.index == 4);
}

/* Like a runtime of 0.6.0, the counter ignores the options. */
TEST(a_page_that_ignores_a_selection_is_replaced_by_a_rejection)
{
    const struct slice a = slice_of("a");
    const struct pb_list_rows_request requests[] = {{}, {.prefix = a}, {.index = a}, {.flat = true}};
    enable_exports();

    for (size_t i = 0; i < sizeof requests / sizeof *requests; i++) {
        ask_page(i + 1, "short", requests[i]);
        ck_assert_int_eq(answer.reply.code, i == 0 ? 0 : LOCKSTEP_MALFORMED);
    }

    struct pb_error error;
    ck_assert(pb_read(slice_of_bytes(answer.reply.body, answer.reply.body_bytes), &error));
    ck_assert(slice_take(&error.message, "a plugin that was built with lockstep 0.6.0"));
}

TEST(exports_wait_for_each_other_but_delay_no_long_query)
{
    enable_exports();
    for (uint64_t pin = 1; pin <= RUNNER_CALLER_READERS_MAX; pin++) {
        ask_page(pin, "short", FIRST_PAGE(pin));
        expect_end(pin, 0, "0");
    }
    ask_page(7, "short", FIRST_PAGE(7));

    shared->may_answer = true;
    apply_command();
    ask_deferred(8, "long");
    expect_end(8, 0, "1");
    ck_assert_str_eq(rig_line(&rig), "counted");

    ask_page(9, "short", UNPIN(1));
    expect_end(7, 0, "1");
    test_clock_ns += UINT64_C(11000000000);
    expect_readers_to_end();
}

TEST(an_abandoned_page_frees_its_reader)
{
    enable_exports();
    ask_page(1, "short", FIRST_PAGE(9));
    expect_end(1, 0, "0");

    ask_page(2, "long", NEXT_PAGE(9));
    rig.channel.board->abandoned[2] = true;
    expect_end(2, LOCKSTEP_EUNAVAILABLE, "");
    expect_readers_to_end();
}

TEST(a_crash_in_a_page_fails_only_that_page)
{
    enable_exports();
    shared->may_answer = true;
    ask_page(1, "short", FIRST_PAGE(9));
    expect_end(1, 0, "0");

    ask_page(2, "exit", NEXT_PAGE(9));
    expect_end(2, LOCKSTEP_EMACHINE, "query() ended with exit status 0");
    ck_assert(!runner_has_readers(rig.runner) && !rig_status(&rig).failed);
}

/* --- rehearsals --- */

static bool is_always_isolated(void *context, unsigned channel_count)
{
    (void)context, (void)channel_count;
    return true;
}

/* Returns the error of the answer. */
static int rehearse(struct query_record query, const char *word)
{
    query.is_rehearsal = true;
    ck_assert(rig_ask(&rig, query, word));
    next_end();
    return answer.reply.error;
}

static const struct {
    const char *word;
    int error;
} rehearsals[] = {
    {"loud", 0},
    {"exit", LOCKSTEP_EMACHINE},
    {"fatal", LOCKSTEP_EMACHINE},
    {"hang", LOCKSTEP_EMACHINE},
    {"crash", LOCKSTEP_EFULL}, /* as if by the OOM killer */
};

TEST_LOOP(a_rehearsal_tells_whether_a_command_fails_and_has_no_effects, 0, sizeof rehearsals / sizeof *rehearsals)
{
    ops.is_isolated = is_always_isolated;
    if (strcmp(rehearsals[_i].word, "hang") == 0) processes.timeout_ns = LOCKSTEP_SECONDS(UNIT_WAIT_SECONDS);
    apply_command();

    ck_assert_int_eq(rehearse((struct query_record){0}, rehearsals[_i].word), rehearsals[_i].error);
    ck_assert(answer.is_deferred);

    const struct profile_row *row = &rig.channel.profile->rows[PROFILE_ROW_UNNAMED + PROFILE_COMMAND];
    ck_assert_uint_eq(row->calls[PROFILE_OK], 1);
    ck_assert_uint_eq(row->calls[PROFILE_FAULTED], rehearsals[_i].error == LOCKSTEP_EMACHINE);
    ck_assert(command_count == 1 && !rig_status(&rig).failed);
    ck_assert_str_eq(rig_line(&rig), "");
}

TEST_LOOP(a_retry_survives_its_rehearsal_even_if_the_command_would_now_crash, 0, 2)
{
    const struct key_id key = key_id_of("", "a", 1), other = key_id_of("", "b", 1);
    if (_i == 1) rig.shared_key = key_id_of("", "shared", 6);
    ops.is_isolated = is_always_isolated;
    rig.session = key.session;
    rig.seq = key.seq;
    entry(&rig, "first");
    rig_commit(&rig);
    rig_run(&rig);

    const struct query_record retry = {
        .rehearsal = {.session = key.session, .seq = key.seq, .shared_key = rig.shared_key}};
    ck_assert_int_eq(rehearse(retry, "first"), 0);
    ck_assert_int_eq(
        rehearse((struct query_record){.rehearsal = {.session = other.session, .seq = other.seq}}, "first"),
        LOCKSTEP_EMACHINE);
}

TEST(a_quarantined_command_never_reaches_the_state_machine_and_passes_only_as_a_retry)
{
    const struct key_id key = key_id_of("", "a", 1), other = key_id_of("", "b", 1);
    ops.is_isolated = is_always_isolated;
    rig.session = key.session;
    rig.seq = key.seq;
    entry(&rig, "first");
    rig_commit(&rig);
    rig_run(&rig);

    struct query_record query = {.is_quarantined = true, .rehearsal = {.session = key.session, .seq = key.seq}};
    ck_assert_int_eq(rehearse(query, "first"), 0);

    query.rehearsal.session = other.session;
    query.rehearsal.seq = other.seq;
    ck_assert_int_eq(rehearse(query, "first"), LOCKSTEP_EQUARANTINED);
}

TEST(a_command_passes_where_no_fork_is_possible_or_a_fork_could_have_effects) /* H16 */
{
    /* The test's flags are in a shared mapping, like the state of some plugins. */
    ck_assert_int_eq(rehearse((struct query_record){0}, "exit"), 0);

    ops.is_isolated = is_always_isolated;
    rig.runner->setup.is_unconfined = true;
    ck_assert_int_eq(rehearse((struct query_record){0}, "exit"), 0);

    rig.runner->setup.is_unconfined = false;
    ops.start = start_never;
    ck_assert_int_eq(rehearse((struct query_record){0}, "exit"), 0);
}

static void *wait_at_barrier(void *barrier)
{
    (void)pthread_barrier_wait(barrier);
    return NULL;
}

TEST(a_spooled_snapshot_neither_ends_isolation_nor_hides_shared_memory) /* H16 */
{
    unsigned mapping_count = 0;
    while (!ops.is_isolated(ops.context, mapping_count)) ck_assert_uint_lt(mapping_count++, 16);

    struct spool spool = {0};
    ck_assert(spool_add(&spool, "state", strlen("state")));
    ck_assert(ops.is_isolated(ops.context, mapping_count));
    ck_assert(!ops.is_isolated(ops.context, mapping_count - 1));

    spool_drain(&spool, NULL);
    ck_assert(ops.is_isolated(ops.context, mapping_count));
}

TEST(shared_memory_is_found_even_while_it_is_read_only)
{
    struct mapping_name name;
    unsigned mapping_count = 0;
    while (shared_mappings_find(mapping_count, &name)) ck_assert_uint_lt(mapping_count++, 16);

    void *arena = mmap(NULL, 1, PROT_READ, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    ck_assert(shared_mappings_find(mapping_count, &name));
    ck_assert_int_eq(munmap(arena, 1), 0);

    const int memory = memfd_create("arena", MFD_CLOEXEC);
    arena = mmap(NULL, 64 << 10, PROT_NONE, MAP_SHARED, memory, 0);
    ck_assert_int_eq(close(memory), 0);
    ck_assert(shared_mappings_find(mapping_count, &name));
    ck_assert_str_eq(name.text, "64 KiB of /memfd:arena (deleted)");
    ck_assert_int_eq(munmap(arena, 64 << 10), 0);

    /* No command can change a file that was opened for reading, such as the log. */
    const int file = open("/proc/self/exe", O_RDONLY | O_CLOEXEC);
    arena = mmap(NULL, 1, PROT_READ, MAP_SHARED, file, 0);
    ck_assert_int_eq(close(file), 0);
    ck_assert(!shared_mappings_find(mapping_count, &name));
    ck_assert_int_eq(munmap(arena, 1), 0);
}

TEST(a_process_with_further_threads_is_not_isolated) /* H16 */
{
    unsigned mapping_count = 0;
    while (!ops.is_isolated(ops.context, mapping_count)) ck_assert_uint_lt(mapping_count++, 16);

    pthread_t threads[RUNNER_THREADS];
    pthread_barrier_t barrier;
    ck_assert_int_eq(pthread_barrier_init(&barrier, NULL, RUNNER_THREADS + 1), 0);
    for (int i = 0; i < RUNNER_THREADS; i++)
        ck_assert_int_eq(pthread_create(&threads[i], NULL, wait_at_barrier, &barrier), 0);
    ck_assert(!ops.is_isolated(ops.context, mapping_count));

    (void)pthread_barrier_wait(&barrier);
    for (int i = 0; i < RUNNER_THREADS; i++) ck_assert_int_eq(pthread_join(threads[i], NULL), 0);
}
