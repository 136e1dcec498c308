/* SPDX-License-Identifier: Apache-2.0 */
/* child_main.c - the child's side of child_process.h: loads the plugin, and calls the runner at the kit's request.
 * Thread: one, which also does the work of the runner's snapshot writer. The kit kills the process when done.
 *
 * The *runner* is the same code that drives a state machine in a node. This file gives the runner a copy of the
 * plugin's function table, with wrappers that check the invariant and *poison* memory. Poisoning fills unused stack
 * and heap with bytes that differ from those of an ordinary child. A state machine that reads uninitialised memory
 * then produces different results in the two, instead of passing by luck.
 *
 * The child has two modes. For a script, the kit generates the commands, and all wrappers are active. For a *real
 * log*, which comes from a backup (setup.is_unwrapped), only the invariant check remains, and struct child_orders
 * says where to pause and which value to watch.
 *
 * Two structs in shared memory connect the processes: the *board* has the runner's status, as in a node, and the
 * *page* has everything that is specific to the kit. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "base/random.h"
#include "kit/harness/child_process.h"
#include "server/processes/processes.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/faults/crash.h"
#include "statemachine/runner/queries/disk_reads.h"
#include "statemachine/runner/queries/reader_process.h"

#define CHILD_MEMORY_BYTES (2ull << 30)

/* In a real log, the invariant is checked after every command until that has taken CHECKS_FREE_NS. Later checks take
 * about CHECK_NS_PER_COMMAND for each command. */
enum { CHECKS_FREE_NS = 200000000, CHECK_NS_PER_COMMAND = 300 };

/* In a script, tables are compared with their indexes after each of the first commands. The distance then grows with
 * the position, because each comparison reads all rows. This does not apply if the author has an invariant. */
enum { TABLE_CHECKS_FREE = 1024, TABLE_CHECKS_PER_DOUBLING = 16 };

static struct {
    int socket;
    struct child_page *page;
    struct channel_board *board;
    struct plugin plugin;
    struct lockstep_machine wrapped; /* the plugin's table, with the functions below in between */
    struct runner *runner;
    struct reader_processes forks;  /* only with setup.forks_snapshots */
    struct lockstep_batch *batch;   /* the runner's, during a call */
    struct lockstep_reader *reader; /* the runner's, during restore() */
    void *machine;                  /* the instance that the plugin's open() created */
    uint64_t position;              /* of the command that the state machine has taken; 0 = none */
    log_position check_position;    /* in a real log: where the next check of the invariant is due; 0 = none was made */
    bool drops_nested_fields;       /* as in struct runner_env */
    struct buffer watched;          /* in a real log: the code and the reply that were sent last */
} self;

static const struct lockstep_machine *const unwrapped = &self.plugin.machine;

/* --- poisoning: differences between processes that a correct state machine cannot observe --- */

/* Fill the unused stack, so that an uninitialised variable differs between a plain and a poisoned process. */
__attribute__((noinline)) static void poison_fill_stack(void)
{
    char below[96 << 10]; /* the runner has a buffer of 64 KiB on the stack when it calls snapshot_write() */
    memset(below, self.page->setup.poison_seed != 0 ? 0x5a : 0, sizeof below);
    __asm__ volatile("" : : "r"(below) : "memory"); /* the compiler must not drop the filling */
}

/* Leave holes in the heap, so that the plugin's allocations get their addresses in a different order. */
static void poison_scatter_heap(void)
{
    enum { BLOCKS = 512 };
    static void *blocks[BLOCKS];
    struct random random;
    random_seed(&random, self.page->setup.poison_seed);
    srand((unsigned)random_u64(&random));

    for (unsigned i = 0; i < 4 * BLOCKS; i++) {
        void **block = &blocks[random_below(&random, BLOCKS)];
        free(*block);
        *block = i < 3 * BLOCKS ? malloc(random_between(&random, 1, 512)) : NULL;
    }
}

/* Two processes often read the same second, and nearly always the same day. This clock differs in each unit up to the
 * year, and gains a second at each reading. It matters most for Rust, whose symbols cannot show the use of a clock. */
static int poison_read_clock(clockid_t clock, struct timespec *ret)
{
    static _Atomic time_t ahead_s = ((400 * 24 + 1) * 60 + 1) * 60 + 1;
    int rc = clock_gettime(clock, ret);
    if (rc == 0) ret->tv_sec += ahead_s++;
    return rc;
}

/* --- wrappers between the runner and the state machine --- */

/* Check the invariant after the command at this position. Only the first violation is kept. */
static void wrap_check_invariant(log_position position)
{
    struct child_page *page = self.page;
    char caller[sizeof page->report.function], why[sizeof page->broken.why] = "";
    if (unwrapped->invariant == NULL || !page->setup.checks_invariant) return;
    if (page->broken.position != 0 || (self.board->flags & RUNNER_FAILED) != 0) return;

    /* The runner believes that apply() is running. Name the invariant, so that a crash is attributed correctly. */
    memcpy(caller, page->report.function, sizeof caller);
    strcpy(page->report.function, "invariant()");
    int result = unwrapped->invariant(self.machine, why, sizeof why);
    memcpy(page->report.function, caller, sizeof caller);

    if (result == 0) return;
    if (why[0] == 0) snprintf(why, sizeof why, "invariant() returned %d", result);
    memcpy(page->broken.why, why, sizeof why);
    page->broken.position = position;
}

/* Check the invariant after a command of a real log, and choose the place of the next check. */
static void wrap_check_and_schedule(log_position position)
{
    struct child_checks *checks = &self.page->checks;
    if (unwrapped->invariant == NULL || !self.page->setup.checks_invariant || self.page->broken.position != 0) return;

    const uint64_t began_ns = clock_read_ns(CLOCK_MONOTONIC);
    wrap_check_invariant(position);
    checks->last_ns = clock_read_ns(CLOCK_MONOTONIC) - began_ns;
    checks->total_ns += checks->last_ns;
    if (self.page->broken.position == 0) checks->held = position;

    /* An invariant may scan the whole state. Once the free budget is spent, spread each check over enough commands. */
    const uint64_t affordable = checks->total_ns < CHECKS_FREE_NS ? 1 : 1 + checks->last_ns / CHECK_NS_PER_COMMAND;
    self.check_position =
        position + (self.page->orders.check_distance != 0 ? self.page->orders.check_distance : affordable);
}

/* Depends only on the position, so that every run of a script has the same result. */
static bool wrap_script_check_is_due(log_position position)
{
    const struct lockstep_managed *managed = runtime_definition(unwrapped, RUNTIME_MANAGED);
    if (managed == NULL || LOCKSTEP_HAS(managed, invariant) || position <= TABLE_CHECKS_FREE) return true;

    log_position power = TABLE_CHECKS_FREE;
    while (power <= position / 2) power *= 2;
    return position % (power / TABLE_CHECKS_PER_DOUBLING) == 0;
}

/* Run the invariant check for the command that has just completed. If the check is not due yet in a real log, record
 * the omission, so that seek.c knows that the interval has to be narrowed down. */
static void wrap_end_command(void)
{
    if (!self.page->setup.is_unwrapped) {
        if (wrap_script_check_is_due(self.position)) wrap_check_invariant(self.position);
    } else if (self.position >= self.check_position) {
        wrap_check_and_schedule(self.position);
    } else if (self.page->broken.position == 0) {
        self.page->checks.left_out = self.position;
    }
}

/* A runtime passes its own copies to the user's code, so only a plain state machine can keep a payload. */
static const uint8_t *wrap_lend(const char *function, const void *bytes, size_t count)
{
    if (unwrapped->runtime != NULL) return bytes;
    return guard_lend_payload(function, (struct lockstep_bytes){bytes, count}).at;
}

static int wrap_expire(int returned)
{
    guard_expire();
    return returned;
}

/* Returns the next command of the batch. */
static const struct lockstep_command *wrap_next(struct lockstep_batch *batch)
{
    static struct lockstep_command command;
    (void)batch;

    /* Asking for the next command is the only sign that the previous one is complete. */
    if (self.position != 0) wrap_end_command();
    const struct lockstep_command *next = self.batch->next(self.batch);
    self.position = next != NULL ? next->position : 0;
    if (next == NULL || self.page->setup.is_unwrapped) return next;

    /* Probes split the same commands into different entries. Use the position as the index, so that results which
     * depend on the index stay comparable. */
    command = *next;
    command.index = command.position;
    command.payload = wrap_lend("apply", command.payload, command.payload_bytes);

    poison_fill_stack();
    return &command;
}

static size_t wrap_peek(struct lockstep_batch *batch, struct lockstep_payload *ret, size_t capacity)
{
    (void)batch;
    return self.batch->peek(self.batch, ret, capacity);
}

/* Call the plugin's apply() with a batch that goes through wrap_next(), which sees the boundaries between commands. */
static int wrap_apply(void *machine, struct lockstep_batch *batch, struct lockstep_replies *replies)
{
    self.batch = batch;
    self.machine = machine;
    if (runtime_of(unwrapped)->shuffle != NULL)
        runtime_of(unwrapped)->shuffle(machine, self.page->setup.mix_seed, self.page->setup.delays_messages);

    if (!self.page->setup.is_unwrapped) poison_fill_stack();
    struct lockstep_batch wrapped = {batch->size, 0, wrap_next, wrap_peek};
    return wrap_expire(unwrapped->apply(machine, &wrapped, replies));
}

static int wrap_query(void *machine, const uint8_t *bytes, size_t count, struct lockstep_replies *replies)
{
    const uint8_t *query = wrap_lend("query", bytes, count);
    poison_fill_stack();
    return wrap_expire(unwrapped->query(machine, query, count, replies));
}

static int wrap_serve(void *machine, struct lockstep_call *call)
{
    call->request.at = wrap_lend("serve", call->request.at, call->request.count);
    poison_fill_stack();
    return wrap_expire(unwrapped->serve(machine, call));
}

/* Short reads expose a restore() that assumes every read fills the buffer. */
static int wrap_read(struct lockstep_reader *reader, void *to, size_t capacity, size_t *ret_count)
{
    size_t most = self.page->setup.read_bytes_max;
    (void)reader;
    return self.reader->read(self.reader, to, most != 0 && most < capacity ? most : capacity, ret_count);
}

static void wrap_explain(struct lockstep_reader *reader, const char *why)
{
    (void)reader;
    self.reader->explain(self.reader, why);
}

/* Pending work without a handler is no defect of the new version, because an operator can let that work finish. */
static int wrap_restore(void *machine, struct lockstep_reader *reader)
{
    self.reader = reader;
    poison_fill_stack();
    return unwrapped->restore(machine,
                              &(struct lockstep_reader){reader->size, 0, wrap_read, reader->version, wrap_explain,
                                                        reader->tries_upgrade, .checks_pending_work = false});
}

/* --- readers. An interrupted query runs again in this process, so whatever it has left behind shows in its reply. --- */

static bool child_reader_should_defer(void *context, uint64_t began_ns, uint64_t poll_number)
{
    (void)context, (void)began_ns;
    return poll_number == self.page->setup.interrupted_poll;
}

static int child_reader_start(void *context, struct runner *runner)
{
    (void)context;

    /* The kit sees only the runner's board, and must blame the query for a crash. */
    self.board->call = CALL_QUERY;
    runner_reader_enter(runner);
    runner_reader_answer(runner);
    runner_reader_leave(runner);
    self.board->call = CALL_NONE;
    return 1;
}

static bool child_reader_has_ended(void *context, int reader, struct machine_fault *ret_fault)
{
    (void)context, (void)reader;
    *ret_fault = (struct machine_fault){CALL_QUERY, CAUSE_EXIT, 0};
    return true;
}

static const struct reader_ops child_reader_ops = {
    .should_defer = child_reader_should_defer, .start = child_reader_start, .has_ended = child_reader_has_ended};

/* --- the kit's requests --- */

/* Tell the kit whether the request is unfinished, and wait for the next request. */
static enum child_request child_main_yield(bool has_more)
{
    uint8_t byte = has_more;
    if (write(self.socket, &byte, 1) != 1 || read(self.socket, &byte, 1) != 1) _exit(0);
    return byte;
}

/* The runner is blocked on a mailbox. Only the kit can fill or drain a mailbox, so hand control back. */
static void child_main_on_wait(void *context, enum runner_thread thread)
{
    (void)context, (void)thread;
    (void)child_main_yield(true);
}

/* Nobody needs waking: the two processes take turns. */
static void child_main_on_wake(void *context, enum runner_thread thread)
{
    (void)context, (void)thread;
}

static void child_main_on_wake_node(void *context)
{
    (void)context;
}

static void child_main_on_exit(void *context)
{
    (void)context;
    _exit(1);
}

/* gdb shows this name when it stops at an exception or a panic. */
static void child_main_on_exception(uint32_t ret_offsets[BACKTRACE_CALLS_MAX])
{
    crash_read_stack(ret_offsets);
}

static uint64_t child_main_memory_left(void *context)
{
    (void)context;
    struct rlimit limit;
    if (getrlimit(RLIMIT_DATA, &limit) != 0 || limit.rlim_cur == RLIM_INFINITY) return UINT64_MAX;

    const uint64_t used_bytes = process_memory_read(getpid()).data_bytes;
    return limit.rlim_cur > used_bytes ? limit.rlim_cur - used_bytes : 0;
}

_Noreturn static void child_main_fail(enum fault_cause cause, int error, const char *why)
{
    channel_fail(self.board, cause, error, why);
    _exit(1);
}

/* Add a function to the page's list of handlers, without duplicates. */
static void child_main_note_handler(uintptr_t address)
{
    const uint32_t offset = (uint32_t)plugin_offset_of(&self.plugin, address);
    uint32_t *handler = self.page->handlers, *last = &self.page->handlers[CHILD_HANDLERS_MAX - 1];
    while (handler < last && *handler != 0 && *handler != offset) handler++;
    if (handler < last) *handler = offset;
}

/* Collect the user's handlers, for gdb's breakpoints. */
static void child_main_note_handlers(void)
{
    const struct lockstep_entities *entities = runtime_definition(unwrapped, RUNTIME_ENTITIES);
    const struct lockstep_managed *managed = runtime_definition(unwrapped, RUNTIME_MANAGED);
    if (entities == NULL && managed == NULL) child_main_note_handler((uintptr_t)unwrapped->apply);

    for (size_t i = 0; entities != NULL && entities->behaviours[i] != NULL; i++)
        for (const struct lockstep_rule *rule = entities->behaviours[i]->rules; rule->kind != 0; rule++)
            child_main_note_handler((uintptr_t)rule->handler);

    /* The handlers lie between `apply` and `handles`. No command calls the later members. */
    for (size_t at = offsetof(struct lockstep_managed, apply); managed != NULL && at < managed->size;
         at += sizeof(uintptr_t)) {
        uintptr_t member;
        memcpy(&member, (const char *)managed + at, sizeof member);
        if (at != offsetof(struct lockstep_managed, service) && at != offsetof(struct lockstep_managed, invariant) &&
            at < offsetof(struct lockstep_managed, handles))
            child_main_note_handler(member);
    }

    for (size_t i = 0; managed != NULL && unwrapped->service != NULL && i < unwrapped->service->method_count; i++)
        child_main_note_handler((uintptr_t)unwrapped->service->methods[i].handler);
}

/* Only a child that tests forked snapshots may fork. Returns like confinement_enter(). */
static int child_main_confine(const struct version_file *file, const char *readable, char *why, size_t why_capacity)
{
    const bool forks = self.page->setup.forks_snapshots;
    if (forks) reader_processes_open(&self.forks, 0);
    if (!confinement_is_wanted()) return 0;

    return forks ? confinement_enter_forking(file, readable, why, why_capacity)
                 : confinement_enter_reading(file, readable, why, why_capacity);
}

/* Handle CHILD_LOAD: load the plugin from shared memory, and build the table of wrappers. A failure exits the
 * process. */
static void child_main_do_load(uint8_t *memory)
{
    char why[CHANNEL_TEXT_BYTES_MAX];
    const struct version_file file = {.bytes = memory + self.page->file_at, .count = self.page->file_bytes};

    /* Confine the process before loading, because a plugin's constructors already run user code. */
    const char *readable = self.page->state_directory[0] != 0 ? self.page->state_directory : NULL;
    channel_protect(self.board);
    if (child_main_confine(&file, readable, why, sizeof why) != 0) child_main_fail(CAUSE_FILE, LOCKSTEP_EIO, why);
    crash_watch(self.board, &self.plugin, self.page->path);
    int rc = plugin_load(&file, self.page->path, NULL, &self.plugin, why, sizeof why);
    if (rc != 0) child_main_fail(CAUSE_FILE, rc, why);

    if (self.page->setup.compares_versions || self.page->setup.only_describes)
        self.drops_nested_fields = declarations_file_drops_fields(file.bytes, file.count);

    self.page->on_exception = (uintptr_t)child_main_on_exception;
    self.wrapped = *unwrapped;
    if (unwrapped->invariant != NULL) self.wrapped.apply = wrap_apply;

    /* A real log must be applied exactly as in a node, so nothing is poisoned or guarded. */
    if (self.page->setup.is_unwrapped) {
        child_main_note_handlers();
        return;
    }

    if (self.page->setup.has_wrong_clock)
        plugin_redirect(&self.plugin, "clock_gettime", (void (*)(void))poison_read_clock);
    self.wrapped.apply = wrap_apply;
    if (unwrapped->query != NULL) self.wrapped.query = wrap_query;
    if (unwrapped->serve != NULL) self.wrapped.serve = wrap_serve;
    self.wrapped.restore = wrap_restore;

    guard_open(&self.page->report, self.page->setup.poison_seed != 0, self.page->setup.shifts_positions);
    if (runtime_definition(unwrapped, RUNTIME_MANAGED) != NULL)
        self.wrapped.definition = guard_wrap(runtime_definition(unwrapped, RUNTIME_MANAGED));

    /* A state machine that allocates without bound must not exhaust the user's computer. */
    rlim_t bytes = process_memory_read(getpid()).data_bytes + CHILD_MEMORY_BYTES;
    (void)setrlimit(RLIMIT_DATA, &(struct rlimit){bytes, bytes});
}

/* Add bytes to the answer of the kit's request. */
static void child_main_send(struct mailbox *state, const void *bytes, size_t count)
{
    for (size_t at = 0, now; at < count; at += now) {
        now = MIN(count - at, CHANNEL_STATE_BYTES_MAX);
        while (!mailbox_put(state, RECORD_STATE, (const uint8_t *)bytes + at, now)) (void)child_main_yield(true);
    }
}

/* Send the watched value or answer, unless it is the same as before. */
static void child_main_watch(void)
{
    const struct child_orders *orders = &self.page->orders;
    const struct child_change change = {self.board->applied_position, buffer_count(&self.watched) == 0};
    struct lockstep_bytes body = {"", 0};
    int32_t code = 0;

    if (orders->watches == CHILD_WATCHES_QUERY) {
        const struct reply reply =
            runner_ask(self.runner, &orders->query, (const uint8_t *)orders->watched, orders->watched_bytes);
        code = reply.error != 0 ? CHILD_UNANSWERED : reply.code;
        body = (struct lockstep_bytes){reply.body, reply.body_bytes};
    } else if (!runtime_of(unwrapped)->find(self.machine,
                                            (struct lockstep_bytes){orders->watched, orders->watched_bytes}, &body)) {
        code = CHILD_UNANSWERED;
    }

    const struct kit_message before = kit_message_first(slice_of_buffer(&self.watched));
    if (!change.is_first && before.number == code && slice_equals(before.head, slice_of_bytes(body.at, body.count)))
        return;

    buffer_clear(&self.watched);
    kit_message_put(&self.watched, code, slice_of_bytes(body.at, body.count), BYTES_OF(change));
    child_main_send(&runner_channel(self.runner)->state, buffer_bytes(&self.watched), buffer_count(&self.watched));
}

/* Apply a real log up to the pause position. */
static void child_main_replay(void)
{
    const struct child_orders *orders = &self.page->orders;
    const struct channel_board *board = self.board;
    self.machine = runner_machine(self.runner);
    if (self.check_position == 0) wrap_check_and_schedule(board->applied_position);

    /* A query cannot run inside a batch, so a watch advances one command at a time. */
    log_position watched = UINT64_MAX;
    while (orders->watches != CHILD_WATCHES_NOTHING) {
        const bool has_advanced = watched != board->applied_position;
        if (!has_advanced || (board->flags & RUNNER_FAILED) != 0) break;

        watched = board->applied_position;
        child_main_watch();

        /* The runner pauses before the given position, so this applies exactly command watched + 1. */
        runner_pause_at(self.runner, MIN(watched + 2, orders->pause_position), false);
        while (runner_work(self.runner)) continue;
    }

    runner_pause_at(self.runner, orders->pause_position, orders->answers);
    while (runner_work(self.runner)) continue;

    /* Always check the final state, even if the check was not due yet. */
    const bool has_arrived =
        board->applied_position + 1 == orders->pause_position || (board->flags & RUNNER_AT_END) != 0;
    if (has_arrived && self.page->checks.left_out > self.page->checks.held)
        wrap_check_and_schedule(self.page->checks.left_out);
}

/* Handle CHILD_WORK: open the runner if necessary, and run until no work remains. */
static void child_main_do_work(void)
{
    if (self.runner == NULL) {
        const struct runner_env env = {.wake_node = child_main_on_wake_node,
                                       .wake = child_main_on_wake,
                                       .wait = child_main_on_wait,
                                       .disk = disk_posix(),
                                       .state_directory = self.page->state_directory,
                                       .disk_read_bytes = disk_reads_bytes,
                                       .exit = child_main_on_exit,
                                       .read_stack = child_main_on_exception,
                                       .record_crash = crash_record_explanation,
                                       .memory_left = child_main_memory_left,
                                       .drops_nested_fields = self.drops_nested_fields,
                                       .readers = &child_reader_ops,
                                       .snapshot_forks = self.page->setup.forks_snapshots ? &self.forks.ops : NULL};
        int rc = runner_open(self.board, &self.wrapped, &env, &self.runner);
        if (rc != 0) child_main_fail(CAUSE_PROCESS, rc, "");
        runner_tune_malloc(self.runner);
        if (self.page->state_directory[0] != 0) crash_watch_runner(self.runner);
        if (self.page->setup.poison_seed != 0) poison_scatter_heap();
    }

    if (self.page->setup.is_unwrapped && (self.board->flags & (RUNNER_STARTED | RUNNER_FAILED)) == RUNNER_STARTED) {
        child_main_replay();
        return;
    }

    do {
        poison_fill_stack();
        /* The kit needs the figures after the last step. */
        if (self.board->application_step == APPLICATION_READY) self.board->application_step = APPLICATION_WANTED;
    } while (runner_work(self.runner));
}

/* Copy a layout without its pointers, which mean nothing in the kit's process. Nested layouts go to `layouts`. */
static struct lockstep_layout child_main_describe_layout(const struct lockstep_layout *layout, struct buffer *layouts)
{
    struct lockstep_layout copy = *layout, nested[LOCKSTEP_NESTED_MAX];
    kit_append(layouts, slice_between((char *)nested, (char *)layout_detach(&copy, nested)));
    return copy;
}

/* Add an entity type to `info`, and append its rules and nested layouts to the buffers. */
static void child_main_describe_type(const struct lockstep_behaviour *behaviour, struct machine_info *info,
                                     struct buffer *rules, struct buffer *layouts)
{
    struct type_info *type = &info->types[info->type_count];
    strcpy(type->name, behaviour->type);
    type->record = child_main_describe_layout(behaviour->record, layouts);

    for (const char *const *phase = behaviour->phases; *phase != NULL; phase++)
        strcpy(type->phases[type->phase_count++], *phase);

    for (const struct lockstep_rule *rule = behaviour->rules; rule->kind != 0; rule++) {
        struct rule_info flat = {
            .type = info->type_count, .kind = rule->kind, .phase = rule->phase, .access = rule->access};
        if (rule->message != NULL) flat.message = child_main_describe_layout(rule->message, layouts);
        kit_append(rules, BYTES_OF(flat));
    }
    info->type_count++;
}

/* Handle CHILD_DESCRIBE. The kit never loads a plugin itself, so everything that the kit needs to parse or generate
 * lines is copied out here. machine_under_test_parse() reads the result. */
static void child_main_do_describe(void)
{
    static uint8_t service[SERVICE_TABLE_BYTES_MAX];
    char why[CHANNEL_TEXT_BYTES_MAX];
    const struct lockstep_entities *entities = runtime_definition(unwrapped, RUNTIME_ENTITIES);
    const struct lockstep_managed *managed = runtime_definition(unwrapped, RUNTIME_MANAGED);
    struct machine_info info = {.linkage = plugin_linkage(&self.plugin),
                                .queries_see_time = runtime_queries_see_time(unwrapped),
                                .has_query = unwrapped->query != NULL,
                                .has_invariant = unwrapped->invariant != NULL,
                                .forks_snapshots = unwrapped->snapshot_in_fork != 0,
                                .finds_keys = LOCKSTEP_HAS(runtime_of(unwrapped), find),
                                .is_managed = managed != NULL,
                                .has_convert = managed != NULL && managed->convert != NULL,
                                .has_on_timer = managed != NULL && managed->on_timer != NULL,
                                .has_on_answer = managed != NULL && managed->on_answer != NULL,
                                .has_only_service =
                                    managed != NULL && managed->apply == NULL && managed->query == NULL};
    struct buffer rules = {0}, layouts = {0};
    const struct channel channel = channel_at(self.board, &self.board->setup);
    struct mailbox state = channel.state;
    if (managed != NULL) declarations_describe(managed, self.drops_nested_fields, channel.declarations);

    strcpy(info.name, unwrapped->name);
    strcpy(info.version, unwrapped->version);
    for (size_t i = 0; entities != NULL && entities->behaviours[i] != NULL; i++)
        child_main_describe_type(entities->behaviours[i], &info, &rules, &layouts);
    info.layouts_bytes = buffer_count(&layouts);
    if (unwrapped->service != NULL)
        info.service_bytes = service_table_encode(unwrapped->service, service, why, sizeof why);

    child_main_send(&state, &info, sizeof info);
    child_main_send(&state, service, info.service_bytes);
    child_main_send(&state, buffer_bytes(&layouts), info.layouts_bytes);
    child_main_send(&state, buffer_bytes(&rules), buffer_count(&rules));

    buffer_close(&rules);
    buffer_close(&layouts);
}

void child_main(int argc, char **argv)
{
    struct stat about;
    uint8_t first;
    if (argc != 3 || strcmp(argv[1], CHILD_MAIN_FLAG) != 0) return;

    int fd = (int)strtol(argv[2], NULL, 10);
    if (fstat(fd, &about) != 0) _exit(1);
    uint8_t *memory = mmap(NULL, (size_t)about.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (memory == MAP_FAILED) _exit(1);

    /* The kit fills the shared memory after the fork. The first request says that the contents are ready. */
    if (read(STDIN_FILENO, &first, 1) != 1) _exit(1);

    self.page = (void *)memory;
    self.board = (void *)(memory + CHILD_PAGE_BYTES);

    /* Move the socket away from standard input, where a plugin could consume the kit's requests. */
    self.socket = dup2(STDIN_FILENO, STDERR_FILENO + 1);
    closefrom(self.socket + 1);
    (void)!freopen("/dev/null", "r", stdin);
    (void)setvbuf(stdout, NULL, _IONBF, 0);
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0}); /* shrinking repeats a crash many times */

    for (enum child_request request = first;; request = child_main_yield(false)) {
        poison_fill_stack();
        switch (request) {
        case CHILD_LOAD: child_main_do_load(memory); break;
        case CHILD_DESCRIBE: child_main_do_describe(); break;
        case CHILD_WORK: child_main_do_work(); break;
        case CHILD_WRITE:
            runner_write(self.runner);
            child_main_do_work();
            break;
        case CHILD_CLOSE:
            runner_close(self.runner);
            self.runner = NULL;
            break;
        }
    }
}
