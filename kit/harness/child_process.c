/* SPDX-License-Identifier: Apache-2.0 */
/* child_process.c - see child_process.h.
 *
 * Data travels through the *mailboxes* of the runner's channel, which are queues in shared memory. A socket only
 * passes control: the kit writes a request byte, and the child answers with a byte when finished or blocked. The kit
 * then drains the mailboxes, and repeats the request if the child was blocked. Results accumulate in child->output,
 * and become child->answer when the request is complete.
 *
 * Every failure kills the child and sets child->pid to 0. Later calls then do nothing, so a caller can make several
 * calls and check once at the end. */
#include "kit/harness/child_process.h"

#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/text.h"
#include "kit/harness/debugger.h"
#include "lockstep/errors.h"
#include "statemachine/runner/faults/crash.h"
#include "statemachine/runner/loader/elf_file.h"
#include "statemachine/runner/queries/step.h"

#define CALL_TIMEOUT_NS_DEFAULT LOCKSTEP_SECONDS(5)  /* a longer call makes a node unready */
#define CALL_TIMEOUT_NS_START   LOCKSTEP_SECONDS(10) /* added while the state machine starts */
enum { CHILD_QUEUE_BYTES = 16 << 20, CHILD_TAIL_BYTES = 2, CHILD_POLL_MS = 20 };

/* --- failures --- */

/* Returns the status of waitpid(). A process that is already dying keeps its own status. */
static int child_process_kill(struct child_process *child)
{
    int status = 0;
    if (child->pid == 0) return 0;

    debugger_on_end(child);
    (void)kill(child->pid, SIGKILL);
    (void)kill(-child->pid, SIGKILL); /* its forks */
    while (waitpid(child->pid, &status, 0) < 0 && errno == EINTR) continue;
    (void)close(child->socket);
    child->pid = 0;
    return status;
}

void child_process_stop(struct child_process *child)
{
    struct buffer *buffers[] = {&child->entry,    &child->events,    &child->output,
                                &child->finished, &child->responses, &child->cursor};

    (void)child_process_kill(child);
    if (child->page != NULL) (void)munmap(child->page, child->memory_bytes);
    for (size_t i = 0; i < sizeof buffers / sizeof buffers[0]; i++) buffer_close(buffers[i]);
    *child = (struct child_process){0};
}

/* Record a failure and kill the child. The first failure wins. Always returns false. */
static bool child_process_fail(struct child_process *child, const char *text)
{
    if (child->pid != 0) text_printable(child->failure, sizeof child->failure, text, strlen(text));
    (void)child_process_kill(child);
    return false;
}

/* The runner knows only the runtime's entry points, such as apply(). For a managed state machine, rewrite the
 * failure to name the user's handler. */
static void child_process_blame_handler(struct child_process *child, struct machine_fault fault, const char *why)
{
    char function[sizeof child->page->report.function], text[sizeof child->failure - sizeof function];
    const char *call = machine_call_text(fault.call), *name = child->page->report.function;
    text_printable(function, sizeof function, name, strnlen(name, sizeof function));
    if (function[0] == 0 || fault.call == CALL_SNAPSHOT || strncmp(child->failure, call, strlen(call)) != 0) return;

    text_printable(text, sizeof text, child->failure + strlen(call), strlen(child->failure + strlen(call)));
    if (fault.cause == CAUSE_RETURNED)
        snprintf(child->failure, sizeof child->failure, "%s", why);
    else if (fault.cause == CAUSE_FATAL)
        snprintf(child->failure, sizeof child->failure, "%s has a fault: %s", function, why);
    else
        snprintf(child->failure, sizeof child->failure, "%s%s", function, text);
}

/* Ask a hung child to record its backtrace. The wait is bounded, because the plugin may have blocked the signal. */
static void child_process_ask_backtrace(const struct child_process *child)
{
    const uint64_t deadline_ns = clock_read_ns(CLOCK_MONOTONIC) + CALL_TIMEOUT_NS_DEFAULT;
    (void)kill(child->pid, CRASH_SIGNAL_HANG);

    while (!channel_shows_hang(child->channel.board) && clock_read_ns(CLOCK_MONOTONIC) < deadline_ns) {
        const bool has_answered_or_died = poll(&(struct pollfd){child->socket, POLLIN, 0}, 1, 1) > 0;
        if (has_answered_or_died) break;
    }
}

/* Kill a child that has crashed, hung or reported a fault, and describe the fault in child->failure in the same
 * words as a node would. Always returns false. */
static bool child_process_report_fault(struct child_process *child, enum child_request request, bool has_timed_out)
{
    const struct channel_board *board = child->channel.board;
    if (has_timed_out) child_process_ask_backtrace(child);
    int status = child_process_kill(child);

    /* Start from the exit status. A fault that the child recorded is more precise, and replaces that guess. */
    struct machine_fault fault = {(uint16_t)child->status.call.kind, CAUSE_SIGNAL, WTERMSIG(status)};
    char why[CHANNEL_TEXT_BYTES_MAX];
    if (request == CHILD_WRITE) fault.call = CALL_SNAPSHOT;
    if (WIFEXITED(status)) fault = (struct machine_fault){fault.call, CAUSE_EXIT, WEXITSTATUS(status)};
    if (child->status.failed) fault = board->fault;

    child->backtrace =
        channel_backtrace(board, &child->machine->file.id, has_timed_out ? CAUSE_CALL_TIMEOUT : fault.cause);
    text_printable(why, sizeof why, board->why, strnlen(board->why, sizeof why));

    child->has_hung = has_timed_out;
    if (has_timed_out)
        snprintf(child->failure, sizeof child->failure, "%s hangs", machine_call_text(fault.call));
    else if (fault.cause == CAUSE_FILE)
        snprintf(child->failure, sizeof child->failure, "%s", why);
    else if (fault.cause == CAUSE_STATE && fault.detail == LOCKSTEP_ECORRUPT)
        snprintf(child->failure, sizeof child->failure, "the snapshot cannot be restored: %s", why);
    else
        snprintf(child->failure, sizeof child->failure, "%s%s%s", fault_text(fault).text, why[0] != 0 ? ": " : "", why);

    child_process_blame_handler(child, fault, why);

    const struct guard_report *report = &child->page->report;
    child->has_used_late = report->mistake == MISTAKE_LATE_USE;
    if (child->has_used_late)
        text_printable(child->failure, sizeof child->failure, report->text, strnlen(report->text, sizeof report->text));
    return false;
}

bool child_state_keeps_invariant(const struct child_state *state, char *text, size_t capacity)
{
    if (state->broken.position != 0) text_append(text, capacity, "the invariant is broken: %s", state->broken.why);
    return state->broken.position == 0;
}

const char *child_process_explain(const struct child_process *child)
{
    static char text[sizeof child->failure + FRAMES_TEXT_BYTES];
    struct frames frames;
    strcpy(text, child->failure);
    machine_under_test_resolve(child->machine, &child->backtrace, &frames);
    frames_append(&frames, FRAMES_INDENTED, text, sizeof text);
    return text;
}

/* --- running the process --- */

/* Wait until the child answers or dies. Returns false if the child made no progress within the call timeout. */
static bool child_process_wait(struct child_process *child)
{
    const struct channel_board *board = child->channel.board;
    uint64_t call_timeout_ns = child->machine->call_timeout_ns + (child->status.started ? 0 : CALL_TIMEOUT_NS_START);

    uint64_t seen = UINT64_MAX;
    uint64_t since_ns = 0;
    while (poll(&(struct pollfd){child->socket, POLLIN, 0}, 1, CHILD_POLL_MS) <= 0) {
        /* The timeout applies to a single command, not to the whole request, and is suspended under a debugger. */
        uint64_t progress = board->call_number + board->call_progress + board->commands;
        if (progress != seen || debugger_holds(child->pid)) since_ns = clock_read_ns(CLOCK_MONOTONIC);
        if (clock_read_ns(CLOCK_MONOTONIC) - since_ns >= call_timeout_ns) return false;
        seen = progress;
    }
    return true;
}

/* Store an event, tagged with its command's position, until the answer to that command arrives. A malformed record
 * is ignored. */
static void child_process_take_event(struct child_process *child, struct mailbox_record record)
{
    struct event_record head;
    if (record.type != RECORD_EVENT || record.count < sizeof head) return;
    memcpy(&head, record.bytes, sizeof head);

    struct slice all = {(const char *)record.bytes + sizeof head, record.count - sizeof head};
    if (head.name_bytes <= all.size)
        kit_message_put(&child->events, (int32_t)head.position, (struct slice){all.data, head.name_bytes},
                        (struct slice){all.data + head.name_bytes, all.size - head.name_bytes});
}

void child_step_split(struct slice responses, struct buffer *to)
{
    for (struct slice rest = responses; rest.size >= STEP_PREFIX_BYTES;) {
        /* The gRPC prefix is a flag byte and a big-endian length. */
        size_t count = 0;
        for (int i = 1; i < STEP_PREFIX_BYTES; i++) count = count << 8 | (uint8_t)rest.data[i];

        const struct slice response = {rest.data + STEP_PREFIX_BYTES, MIN(count, rest.size - STEP_PREFIX_BYTES)};
        kit_message_put(to, CHILD_STEP_RESPONSE, NO_BYTES, response);
        rest = (struct slice){response.data + response.size, rest.size - STEP_PREFIX_BYTES - response.size};
    }
}

/* Collect a chunk of a service query's step, and emit the result after the last chunk. The result omits the cursor:
 * no other replica sees a cursor, so cursors may differ between runs. */
static void child_process_take_chunk(struct child_process *child, const struct reply *reply)
{
    struct step_chunk chunk = {.status = LOCKSTEP_GRPC_INTERNAL, .text = lockstep_text("the step has no result")};
    struct buffer parts = {0};
    if (reply->error == 0) (void)step_chunk_read(reply->body, reply->body_bytes, &chunk);
    kit_append(&child->responses, (struct slice){chunk.responses.at, chunk.responses.count});
    if (reply->is_partial) return;

    /* A response that comes in parts is delivered whole or not at all. */
    if (chunk.status != 0 && child->rest_bytes > 0) buffer_clear(&child->responses);
    child->rest_bytes = chunk.rest_bytes;
    if (chunk.rest_bytes > 0) {
        buffer_clear(&child->cursor);
        kit_append(&child->cursor, (struct slice){chunk.cursor.at, chunk.cursor.count});
        return;
    }

    child_step_split(slice_of_buffer(&child->responses), &parts);
    const struct slice text = {chunk.text.at, chunk.text.count};
    if (chunk.status == 0 && chunk.next != STEP_NEXT_NONE && chunk.next != STEP_NEXT_WITH_REQUEST)
        kit_message_put(&parts, chunk.next == STEP_NEXT_AT_ONCE ? CHILD_STEP_CONTINUES : CHILD_STEP_WAITS, text,
                        NO_BYTES);
    kit_message_put(&child->output, chunk.status == 0 || chunk.is_refusal ? chunk.status : CHILD_UNANSWERED,
                    chunk.status != 0 ? text : NO_BYTES, slice_of_buffer(&parts));

    buffer_close(&parts);
    buffer_clear(&child->responses);
    child->awaits_step = false;
}

/* Emit a command's result. The runner publishes all events of a command before the answer (H7), so those events are
 * at the front of child->events. */
static void child_process_take_answer(struct child_process *child, const struct runner_answer *answer)
{
    struct slice events = slice_of_buffer(&child->events), later = events;
    while (kit_message_first(later).number == (int32_t)answer->position &&
           kit_message_take(&later, &(struct kit_message){0}))
        continue;
    events.size -= later.size;

    kit_message_put(&child->output, answer->reply.error != 0 ? CHILD_UNANSWERED : answer->reply.code,
                    (struct slice){(const char *)answer->reply.body, answer->reply.body_bytes}, events);
    if (events.size > 0) buffer_consume(&child->events, events.size);
}

/* Handle a record of the snapshot mailbox. During an upgrade the bytes go straight to the next version's process, so
 * the kit never holds a whole production snapshot in memory. */
static void child_process_take_state(struct child_process *child, struct mailbox_record record)
{
    if (record.type == RECORD_STATE_ABORT) {
        char reason[CHANNEL_TEXT_BYTES_MAX];
        text_printable(reason, sizeof reason, record.bytes, record.count);
        (void)child_process_fail(child, reason);
    } else if (child->on_state != NULL) {
        child->on_state(child->on_state_context, record);
    } else if (record.type == RECORD_STATE && child->successor != NULL) {
        (void)child_process_put_state(child->successor, record.bytes, record.count);
    } else if (record.type == RECORD_STATE) {
        kit_append(&child->output, (struct slice){(const char *)record.bytes, record.count});
    }
}

static void child_process_drain_mailboxes(struct child_process *child)
{
    struct channel *c = &child->channel;
    struct mailbox *boxes[] = {&c->lines, &c->events, &c->answers, &c->state};
    struct mailbox_record record;
    struct runner_answer answer;

    for (; mailbox_peek(&c->lines, &record); mailbox_pass(&c->lines))
        if (child->machine->shows_output && !child->hides_log)
            fprintf(stderr, "  log: %.*s\n", (int)record.count, (const char *)record.bytes);

    /* Take events before answers, because an answer collects its events. */
    for (; mailbox_peek(&c->events, &record); mailbox_pass(&c->events)) child_process_take_event(child, record);
    for (; channel_peek_answer(c, &answer); mailbox_pass(&c->answers)) {
        if (answer.reply.is_partial && answer.reply.body_bytes == 0) continue; /* the query was interrupted */

        if (child->awaits_step && answer.position == 0)
            child_process_take_chunk(child, &answer.reply);
        else
            child_process_take_answer(child, &answer);
    }

    if (child->on_results != NULL && buffer_count(&child->output) > 0) {
        child->on_results(child->on_results_context, slice_of_buffer(&child->output));
        buffer_clear(&child->output);
    }

    for (; mailbox_peek(&c->state, &record); mailbox_pass(&c->state)) child_process_take_state(child, record);

    /* Releasing space may unblock the child, which then needs another turn. */
    for (size_t i = 0; i < sizeof boxes / sizeof boxes[0]; i++) {
        child->has_more |= mailbox_release(boxes[i]);
        if (boxes[i]->broken)
            (void)child_process_fail(child, fault_text((struct machine_fault){.cause = CAUSE_GARBAGE}).text);
    }
}

/* Let the process run until it is done or has to wait. */
static bool child_process_step(struct child_process *child, enum child_request request)
{
    uint8_t byte = (uint8_t)request;
    if (child->pid == 0) return false;

    (void)send(child->socket, &byte, 1, MSG_NOSIGNAL);
    const bool has_timed_out = !child_process_wait(child);
    const bool is_alive = !has_timed_out && recv(child->socket, &byte, 1, 0) == 1;

    /* Drain the mailboxes even after a crash. A replay needs the results of the commands before the failing one. */
    child->has_more = byte != 0;
    channel_status_read(&child->channel, &child->status);
    child_process_drain_mailboxes(child);

    if (child->pid != 0 && (!is_alive || child->status.failed))
        return child_process_report_fault(child, request, has_timed_out);
    if (child->status.parked) return child_process_fail(child, "a log entry has a type that this build does not know");
    return child->pid != 0;
}

/* Repeat a request until the child is no longer blocked. Returns false if the child has failed. */
static bool child_process_run(struct child_process *child, enum child_request request)
{
    while (child_process_step(child, request) && child->has_more) continue;
    return child->pid != 0;
}

/* Keep the backtrace of the last exception or panic, and show it after the text that the state machine has logged. */
static void child_process_take_exceptions(struct child_process *child)
{
    struct backtrace *exception = &child->state.exception;
    struct mailbox *calls = &child->channel.calls;
    struct profile_record call;

    for (struct mailbox_record record; mailbox_peek(calls, &record); mailbox_pass(calls)) {
        if (record.type != RECORD_FAULTED_CALL || record.count < sizeof call) continue;

        memcpy(&call, record.bytes, sizeof call);
        exception->file = child->machine->file.id;
        memcpy(exception->offsets, call.backtrace, sizeof exception->offsets);
    }
    (void)mailbox_release(calls);
    if (exception->offsets[0] == 0 || !child->machine->shows_output || child->hides_log) return;

    char text[FRAMES_TEXT_BYTES] = "";
    struct frames frames;
    machine_under_test_resolve(child->machine, exception, &frames);
    frames_append(&frames, FRAMES_INDENTED, text, sizeof text);
    fprintf(stderr, "%s\n", text + strspn(text, "\n"));
}

/* Run a request to completion, and publish the outcome in child->answer and child->state. */
static bool child_process_finish(struct child_process *child, enum child_request request)
{
    static struct application figures;
    if (child->pid != 0) child->channel.board->application_step = APPLICATION_WANTED;
    if (!child_process_run(child, request)) return false;

    buffer_close(&child->finished);
    child->finished = child->output;
    child->output = (struct buffer){0};
    child->answer = slice_of_buffer(&child->finished);

    /* The plugin can write to the shared page, so copy the reports, and then terminate and bound the copies. */
    struct broken_invariant *broken = &child->page->broken;
    child->state = (struct child_state){
        .hash = child->status.state_hash,
        .due_ns = child->status.tick_due_ns,
        .report = child->page->report,
        .broken.position = broken->position,
    };
    text_printable(child->state.broken.why, sizeof broken->why, broken->why, strnlen(broken->why, sizeof broken->why));
    *broken = (struct broken_invariant){0};
    child->state.report.text[sizeof child->state.report.text - 1] = 0;
    child->state.report.puts_bytes = MIN(child->state.report.puts_bytes, sizeof child->state.report.puts);
    if (child->advice[0] == 0) memcpy(child->advice, child->page->report.advice, sizeof child->advice - 1);
    child->page->report = (struct guard_report){0};
    child_process_take_exceptions(child);

    /* A fault in an entity's handler does not stop the runner, so look for one in the runtime's statistics. */
    if (child->channel.board->application_step != APPLICATION_READY) return true;
    channel_application_take(&child->channel, &figures);
    for (size_t i = figures.totals.type_count; i-- > 0;)
        if (figures.types[i].faults > 0) strcpy(child->state.faulty_type, figures.types[i].name);
    return true;
}

bool child_process_work(struct child_process *child)
{
    return child_process_finish(child, CHILD_WORK);
}

/* Put a record into the child's inbox. While the inbox is full, let the child run to make space. */
static bool child_process_put_record(struct child_process *child, enum record_type type, const void *bytes,
                                     size_t count)
{
    while (child->pid != 0 && !mailbox_put(&child->channel.inbox, type, bytes, count))
        child_process_step(child, CHILD_WORK);
    return child->pid != 0;
}

bool child_process_put_state(struct child_process *child, const void *bytes, size_t count)
{
    for (size_t at = 0, now; at < count; at += now) {
        now = MIN(count - at, CHANNEL_STATE_BYTES_MAX);
        if (!child_process_put_record(child, RECORD_STATE, (const uint8_t *)bytes + at, now)) return false;
    }
    return true;
}

bool child_process_end_state(struct child_process *child)
{
    return child_process_put_record(child, RECORD_STATE_END, NULL, 0) && child_process_work(child);
}

bool child_process_put_entry(struct child_process *child, const uint8_t *entry, const struct entry_header *header,
                             const struct skipped_command *skips, size_t skip_count)
{
    while (child->pid != 0 && !channel_put_entry(&child->channel, entry, header, skips, skip_count))
        child_process_step(child, CHILD_WORK);
    return child->pid != 0;
}

bool child_process_freeze(struct child_process *child)
{
    child->channel.board->snapshot_wanted = STATE_FOR_SUCCESSOR;
    return child_process_work(child);
}

bool child_process_write(struct child_process *child, struct child_process *successor)
{
    child->successor = successor;
    return child_process_finish(child, CHILD_WRITE);
}

bool child_process_write_to(struct child_process *child, void (*on_state)(void *context, struct mailbox_record record),
                            void *context)
{
    child->on_state = on_state;
    child->on_state_context = context;
    const bool is_alive = child_process_finish(child, CHILD_WRITE);

    child->on_state = NULL;
    return is_alive;
}

/* --- starting --- */

/* Reset the channel for a new runner. A script needs the reply to every command; a replay asks for replies only
 * through its orders. */
static void child_process_prepare(struct child_process *child, struct runner_setup setup)
{
    setup.replies_bytes = setup.queries_bytes = CHILD_QUEUE_BYTES;
    setup.reader_timeout_ns = child->machine->call_timeout_ns / 2; /* a fork must time out before its parent */
    channel_prepare((uint8_t *)child->page + CHILD_PAGE_BYTES, &setup);
    child->channel = channel_at((uint8_t *)child->page + CHILD_PAGE_BYTES, &setup);
    child->channel.board->state_ready = true;
    child->channel.board->answer_from = setup.keeps_events ? 1 : UINT64_MAX;
    child->status = (struct runner_status){.started = false};
}

bool child_process_open(struct child_process *child, struct runner_setup setup)
{
    if (child->pid == 0 || (child->status.started && !child_process_run(child, CHILD_CLOSE))) return false;
    child_process_prepare(child, setup);
    return true;
}

/* A sanitizer's runtime must be in the process from its start. The options turn a finding into a crash, which the kit
 * reports with a backtrace. Variables that the user has set take precedence. */
static void child_process_preload_sanitizer(const struct version_file *file)
{
    struct elf_name runtime;
    if (!elf_needs_preload(file, &runtime)) return;

    (void)setenv("LD_PRELOAD", runtime.text, 0);
    (void)setenv("ASAN_OPTIONS", "abort_on_error=1", 0);
    (void)setenv("TSAN_OPTIONS", "halt_on_error=1", 0);
}

/* Runs in the forked child: set up the descriptors and the environment, and execute this binary again. A fork alone
 * would give every child the same addresses, and so hide a state machine that depends on them. */
_Noreturn static void child_process_execute(int socket, int memory, const struct machine_under_test *machine,
                                            bool is_poisoned)
{
    char number[16];
    snprintf(number, sizeof number, "%d", dup(memory)); /* the copy survives the exec */

    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    (void)prctl(PR_SET_PTRACER, getppid()); /* Yama then lets a gdb attach that the kit has started */
    (void)setsid();                         /* Ctrl-C is for the kit or for gdb */

    (void)dup2(socket, STDIN_FILENO);
    if (!machine->shows_output) (void)dup2(open("/dev/null", O_WRONLY | O_CLOEXEC), STDERR_FILENO);
    (void)dup2(STDERR_FILENO, STDOUT_FILENO);

    /* Make malloc() and free() fill their blocks. Blocks in the thread cache are not filled, so disable that cache. */
    if (is_poisoned) (void)setenv("GLIBC_TUNABLES", "glibc.malloc.perturb=165:glibc.malloc.tcache_count=0", 1);
    child_process_preload_sanitizer(&machine->file);

    (void)execl("/proc/self/exe", "lockstep", CHILD_MAIN_FLAG, number, (char *)NULL);
    _exit(127);
}

bool child_process_load(struct child_process *child, const struct machine_under_test *machine, struct child_setup setup)
{
    const struct runner_setup sizes = {.replies_bytes = CHILD_QUEUE_BYTES, .queries_bytes = CHILD_QUEUE_BYTES};
    const size_t file_at = CHILD_PAGE_BYTES + channel_bytes(&sizes);
    const size_t bytes = file_at + machine->file.count;
    int ends[2] = {-1, -1};
    int memory = memfd_create("lockstep-kit", MFD_CLOEXEC);
    struct child_page *page = MAP_FAILED;

    child_process_stop(child);
    setup.checks_invariant &= machine->info.has_invariant;

    if (memory >= 0 && ftruncate(memory, (off_t)bytes) == 0)
        page = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED, memory, 0);

    pid_t pid = -1;
    if (page != MAP_FAILED && socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0)
        pid = setup.only_describes ? debugger_fork_unseen() : fork();
    if (pid == 0) child_process_execute(ends[1], memory, machine, setup.poison_seed != 0);
    if (pid < 0) {
        /* Exit instead of returning false, which callers would report as a fault of the state machine. */
        fprintf(stderr, "lockstep: cannot start a process: %s" TEXT_ADVICE_BREAK "raise the limits of this user\n",
                strerror(errno));
        exit(EXIT_FAILURE);
    }

    (void)close(ends[1]);
    (void)close(memory);
    *child =
        (struct child_process){.machine = machine, .pid = pid, .socket = ends[0], .page = page, .memory_bytes = bytes};

    *page = (struct child_page){.setup = setup, .file_at = file_at, .file_bytes = machine->file.count};
    memcpy(page->path, machine->path, sizeof page->path);
    if (setup.state_directory != NULL)
        text_append(page->state_directory, sizeof page->state_directory, "%s", setup.state_directory);
    memcpy((uint8_t *)page + file_at, machine->file.bytes, machine->file.count);

    child_process_prepare(child, sizes);
    if (child_process_run(child, CHILD_LOAD)) debugger_on_load(child);
    return child->pid != 0;
}

/* --- a log that the kit generates --- */

static const struct runner_setup test_setup = {
    .sessions = {1, 1, SESSIONS_REPLIES_BYTES_MIN, 1, 0},
    .constants = {LOCKSTEP_QUOTA_BYTES_DEFAULT, "the same in every test", CHILD_BOOTSTRAP_S},
    .shows_faults = true,
    .format_level = FORMAT_LEVEL,
    .keeps_events = true};

/* A payload is not NUL-terminated. Different bytes after the payload expose a state machine that reads past the end. */
static void child_process_mark_end(const struct child_process *child, uint8_t *at)
{
    memcpy(at, child->page->setup.poison_seed != 0 ? "7" : "\0", CHILD_TAIL_BYTES);
}

/* Complete the log entry that child_process_add_command() has been filling, and put the entry into the inbox. The
 * entry may be empty. The end marker may overwrite the padding, which the runner does not check. */
static bool child_process_seal_entry(struct child_process *child)
{
    struct entry_header *header = &child->header;
    if (header->count == 0 && header->flags == 0)
        *header = (struct entry_header){.time_ns = child->base.time_ns, .first_position = child->base.next_position};

    size_t count = buffer_count(&child->entry);
    uint8_t *place = NULL;
    header->type = ENTRY_COMMANDS;
    header->bytes = (uint32_t)(ENTRY_HEADER_BYTES + ((count + 7) & ~(size_t)7));
    header->index = child->base.index + 1;
    header->term = 1;

    for (;;) {
        if (child->pid == 0) return false;
        place = mailbox_claim(&child->channel.inbox, header->bytes + CHILD_TAIL_BYTES);
        if (place != NULL) break;
        child_process_step(child, CHILD_WORK);
    }

    if (count > 0) memcpy(place + ENTRY_HEADER_BYTES, buffer_bytes(&child->entry), count);
    child_process_mark_end(child, place + ENTRY_HEADER_BYTES + count);
    entry_seal(place, header);
    mailbox_publish(&child->channel.inbox, RECORD_ENTRY, header->bytes + CHILD_TAIL_BYTES);

    child->base = entry_base_after(header);
    header->count = header->flags = 0;
    buffer_clear(&child->entry);
    return true;
}

bool child_process_add_command(struct child_process *child, enum pb_kind kind, const char *client,
                               struct child_stamp stamp, struct slice payload)
{
    const struct command_header command = {.bytes = (uint32_t)payload.size,
                                           .kind = (uint16_t)kind,
                                           .client_bytes = (uint8_t)(client[0] != 0 ? strlen(client) + 1 : 0)};
    size_t bytes = ENTRY_HEADER_BYTES + command_bytes(payload.size + command.client_bytes);
    if (bytes > ENTRY_BYTES_MAX) return child_process_fail(child, "the command is too long for a log entry");
    if (child->pid == 0) return false;

    /* A generated command ends the replay of a real log. */
    child->page->orders.pause_position = 0;
    child->page->orders.answers = true;

    /* The commands of one entry share a timestamp, and have consecutive positions. */
    struct entry_header *header = &child->header;
    bool fits = stamp.time_ns == header->time_ns && stamp.position == header->first_position + header->count &&
                buffer_count(&child->entry) + bytes <= ENTRY_BYTES_MAX;
    if (header->count > 0 && !fits && !child_process_seal_entry(child)) return false;

    /* An outage has ended since the last entry. As in a real log, a flagged entry records that. */
    if (header->count == 0 && stamp.resumed_ns > child->base.time_ns) {
        *header = (struct entry_header){
            .flags = ENTRY_RESUMES, .time_ns = stamp.resumed_ns, .first_position = child->base.next_position};
        if (!child_process_seal_entry(child)) return false;
    }

    if (header->count == 0) *header = (struct entry_header){.time_ns = stamp.time_ns, .first_position = stamp.position};

    /* Pad before a command instead of after, so that the end marker can directly follow the last payload. */
    const size_t padding_bytes = (8 - buffer_count(&child->entry) % 8) % 8;
    kit_append(&child->entry, (struct slice){"\0\0\0\0\0\0\0", padding_bytes});
    kit_append(&child->entry, BYTES_OF(command));
    kit_append(&child->entry, payload);
    kit_append(&child->entry, (struct slice){client, command.client_bytes});
    header->count++;
    return true;
}

bool child_process_apply(struct child_process *child)
{
    return child_process_seal_entry(child) && child_process_work(child);
}

/* Send a query and wait for the answer, which may be only the first part of a large response. */
static bool child_process_query_once(struct child_process *child, enum pb_kind kind, const char *client,
                                     struct slice query)
{
    size_t bytes = sizeof(struct query_record) + query.size;
    if (bytes > ENTRY_BYTES_MAX) return child_process_fail(child, "the query is too long");
    if (child->pid == 0) return false;

    /* Only one query is ever outstanding, so a full mailbox means that the plugin has corrupted the channel. */
    uint8_t *place = mailbox_claim(&child->channel.queries, bytes + CHILD_TAIL_BYTES);
    if (place == NULL)
        return child_process_fail(child, fault_text((struct machine_fault){.cause = CAUSE_GARBAGE}).text);

    memset(place, 0, sizeof(struct query_record));
    memcpy(place + offsetof(struct query_record, kind), &(uint64_t){kind}, sizeof(uint64_t));
    strcpy((char *)place + offsetof(struct query_record, client), client);
    if (query.size > 0) memcpy(place + sizeof(struct query_record), query.data, query.size);
    child_process_mark_end(child, place + bytes);
    mailbox_publish(&child->channel.queries, RECORD_QUERY, bytes);
    child->awaits_step = kind == KIND_CALL;

    /* An empty entry makes the runner call hash() again, which exposes a query that changes the state. A real
     * log must not get additional entries. */
    if (child->page->orders.pause_position != 0) return child_process_work(child);
    return child_process_run(child, CHILD_WORK) && child_process_apply(child);
}

bool child_process_query(struct child_process *child, enum pb_kind kind, const char *client, struct slice query)
{
    struct buffer next;
    buffer_open(&next, ENTRY_BYTES_MAX);
    bool is_alive = child_process_query_once(child, kind, client, query);

    /* A large response comes in parts. Ask for each part, as the API server would. */
    while (is_alive && child->rest_bytes > 0) {
        const struct step step = {.path = {query.data, strnlen(query.data, query.size)},
                                  .cursor = {buffer_bytes(&child->cursor), buffer_count(&child->cursor)},
                                  .rest_bytes = child->rest_bytes};
        buffer_clear(&next);
        if (!step_write(&step, &next)) kit_out_of_memory();
        child->page->report = child->state.report; /* the parts have one report */
        is_alive = child_process_query_once(child, kind, client, slice_of_buffer(&next));
    }

    buffer_close(&next);
    return is_alive;
}

bool child_process_call(struct child_process *child, enum pb_kind kind, const void *request, void *ret)
{
    const struct pb_method *method = pb_method_of(kind);
    struct buffer bytes = {0};
    const bool is_alive = child_process_query(child, kind, "", kit_encode_as(method->request, &bytes, request));

    const struct kit_message result = kit_message_first(is_alive ? child->answer : NO_BYTES);
    if (result.number != 0 || !pb_read_as(method->response, result.head, ret))
        (void)pb_read_as(method->response, NO_BYTES, ret);
    buffer_close(&bytes);
    return is_alive;
}

struct pb_usage child_process_usage(struct child_process *child)
{
    struct pb_usage usage;
    (void)child_process_call(child, KIND_GET_USAGE, &(struct pb_empty){0}, &usage);
    return usage;
}

/* The log begins with an empty entry, because a snapshot needs an entry. */
bool child_process_start(struct child_process *child, const struct machine_under_test *machine,
                         struct child_setup setup)
{
    if (!child_process_load(child, machine, setup)) return false;
    child->base.next_position = 1;
    return child_process_open(child, test_setup) && child_process_apply(child);
}

bool child_process_restore(struct child_process *child, const struct machine_under_test *writer, struct slice snapshot)
{
    static struct runner_configuration none;
    struct runner_setup setup = test_setup;
    setup.restores = true;
    setup.converts = writer != child->machine;
    setup.checks_work = setup.converts;
    setup.is_rollback = true; /* --from may name the newer version, so only what even a rollback asks about is a risk */
    memcpy(setup.written_by, writer->info.version, sizeof setup.written_by);

    /* Take the log position from the snapshot, so that the next generated entry directly follows the restored state. */
    (void)runner_snapshot_peek((const uint8_t *)snapshot.data, snapshot.size, writer->info.name, &child->base, &none);
    if (!child_process_open(child, setup)) return false;

    if (setup.converts && child->page->setup.compares_versions && writer->declarations != NULL) {
        declarations_copy(child->channel.declarations, writer->declarations);
        child->channel.board->has_predecessor = true;
    }
    return child_process_put_state(child, snapshot.data, snapshot.size) && child_process_end_state(child);
}

/* --- the state machine under test --- */

static bool machine_under_test_read(struct machine_under_test *machine, const char *name, char *why,
                                    size_t why_capacity)
{
    snprintf(machine->path, sizeof machine->path, "%s", name);

    const bool is_built_in = strpbrk(name, "./") == NULL;
    if (is_built_in && plugin_find(name, ".", machine->path, sizeof machine->path, why, why_capacity) != 0)
        return false;
    return plugin_read(machine->path, &machine->file, why, why_capacity) == 0;
}

/* Restore the pointers to nested layouts, in the order in which child_main_describe_type() detached them. */
static void machine_under_test_attach_layouts(struct machine_under_test *machine)
{
    if (buffer_count(&machine->layouts) == 0) return;

    struct lockstep_layout *next = ITEMS(struct lockstep_layout, machine->layouts);
    const struct lockstep_layout *end = next + ITEM_COUNT(struct lockstep_layout, machine->layouts);
    for (uint32_t type = 0, i = 0; type < machine->info.type_count; type++) {
        struct rule_info *rules = ITEMS(struct rule_info, machine->rules);
        next = layout_attach(&machine->info.types[type].record, next, end);
        for (; i < ITEM_COUNT(struct rule_info, machine->rules) && rules[i].type == type; i++)
            next = layout_attach(&rules[i].message, next, end);
    }
}

/* Parse the answer to CHILD_DESCRIBE. Plugin code has run in the child, so every size is clamped. */
static bool machine_under_test_parse(struct machine_under_test *machine, struct slice description, char *why,
                                     size_t why_capacity)
{
    if (description.size < sizeof machine->info) return false;
    memcpy(&machine->info, description.data, sizeof machine->info);
    machine->info.type_count = MIN(machine->info.type_count, LOCKSTEP_TYPES_MAX);
    machine->info.name[sizeof machine->info.name - 1] = 0;
    machine->info.version[sizeof machine->info.version - 1] = 0;
    linkage_terminate(&machine->info.linkage);

    const char *service = description.data + sizeof machine->info, *end = description.data + description.size;
    size_t service_bytes = MIN(machine->info.service_bytes, (size_t)(end - service));
    const char *layouts = service + service_bytes;
    const char *rules = layouts + MIN(machine->info.layouts_bytes, (size_t)(end - layouts));
    kit_append(&machine->layouts, slice_between(layouts, rules));
    kit_append(&machine->rules, slice_between(rules, end));

    machine->info.has_only_service &= service_bytes != 0;
    if (service_bytes == 0) return true;
    if (service_table_read((const uint8_t *)service, service_bytes, &machine->service, why, why_capacity) != 0)
        return false;

    /* A failure here is not fatal: commands that need no JSON work without the transcoder. */
    const struct lockstep_bytes descriptors = machine->service->descriptors;
    (void)json_process_module.open((struct slice){descriptors.at, descriptors.count}, &machine->transcoder,
                                   machine->transcoder_failure);
    return true;
}

bool machine_under_test_describe(struct machine_under_test *machine, char *why, size_t why_capacity)
{
    struct child_process child = {0};
    const bool is_known = child_process_load(&child, machine, (struct child_setup){.only_describes = true}) &&
                          child_process_finish(&child, CHILD_DESCRIBE) &&
                          machine_under_test_parse(machine, child.answer, child.failure, sizeof child.failure);
    if (!is_known) snprintf(why, why_capacity, "%s", child.failure);

    if (is_known && machine->info.is_managed) {
        machine->declarations = malloc(sizeof *machine->declarations);
        if (machine->declarations == NULL) kit_out_of_memory();
        declarations_copy(machine->declarations, child.channel.declarations);
    }

    child_process_stop(&child);
    return is_known;
}

bool machine_under_test_load(struct machine_under_test *machine, const char *name, char *why, size_t why_capacity)
{
    *machine = (struct machine_under_test){.call_timeout_ns = CALL_TIMEOUT_NS_DEFAULT};
    if (!machine_under_test_read(machine, name, why, why_capacity)) return false;
    if (!machine_under_test_describe(machine, why, why_capacity)) return false;

    machine_under_test_attach_layouts(machine);
    return true;
}

void machine_under_test_resolve(const struct machine_under_test *machine, const struct backtrace *backtrace,
                                struct frames *ret)
{
    ret->count = 0;
    if (backtrace->offsets[0] == 0) return;

    /* Resolve against the bytes that actually ran. The file on disk may have been rebuilt since, and a plugin from a
     * backup has no file at all. */
    const int file = memfd_create("lockstep-machine", 0), output = memfd_create("lockstep-backtrace", 0);
    const pid_t pid = write(file, machine->file.bytes, machine->file.count) > 0 ? fork() : -1;
    if (pid == 0) backtrace_resolve(backtrace, file, output);
    while (pid > 0 && waitpid(pid, NULL, 0) < 0 && errno == EINTR) continue;

    backtrace_read(backtrace, output, ret);
    (void)close(output);
    (void)close(file);
}

void machine_under_test_close(struct machine_under_test *machine)
{
    json_process_module.close(machine->transcoder);
    free(machine->service);
    free(machine->declarations);
    free(machine->file.bytes);
    buffer_close(&machine->rules);
    buffer_close(&machine->layouts);
}
