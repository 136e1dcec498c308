/* SPDX-License-Identifier: Apache-2.0 */
/* crash.c - records where and why the state machine's process dies or hangs.
 *
 * The node only learns an exit status from the kernel. To tell the user more, the handlers here walk the stack and
 * write each frame's offset within the plugin to the board, which is shared memory and outlives the process.
 * backtrace.c later turns the offsets into function names and lines.
 *
 * The handlers are async-signal-safe: since glibc 2.35 and gcc 12, the unwinder neither locks nor allocates. */
#include "statemachine/runner/faults/crash.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/time.h>
#include <unwind.h>

#include "statemachine/runner/internal.h"

enum { SIGNAL_STACK_BYTES = 64 << 10, UNWOUND_FRAMES_MAX = 1 << 20 /* a corrupt stack may have a cycle */ };

static struct {
    struct channel_board *board;
    const struct plugin *plugin;
    struct runner *runner;
    char *path;
    bool has_backtrace; /* the plugin has given it, and knows better than the unwinder */
    struct sigaction inherited[NSIG];
} watched;
static _Thread_local bool is_writer;

struct stack_walk {
    _Atomic uint32_t *offsets;
    unsigned frames_left;
};

/* Add a frame to a backtrace. Returns false if that is full. */
static bool crash_add_frame(_Atomic uint32_t *offsets, uintptr_t address)
{
    const uint32_t offset = (uint32_t)plugin_offset_of(watched.plugin, address);

    /* Find this offset or the first free slot. A repeated offset is only flagged, so that a stack overflow does not
     * fill the table. */
    size_t i = 0;
    while (i < BACKTRACE_CALLS_MAX && offsets[i] != 0 && offsets[i] % BACKTRACE_RECURSIVE != offset) i++;
    if (i == BACKTRACE_CALLS_MAX) return false;

    offsets[i] = offsets[i] == 0 ? offset : offset | BACKTRACE_RECURSIVE;
    return true;
}

/* Each offset goes to the board immediately, because a corrupt stack can crash the unwinder. */
static _Unwind_Reason_Code crash_record_frame(struct _Unwind_Context *frame, void *context)
{
    struct stack_walk *walk = context;
    int is_interrupted;
    uintptr_t address = _Unwind_GetIPInfo(frame, &is_interrupted);
    if (--walk->frames_left == 0) return _URC_END_OF_STACK;

    /* A return address lies after its call, and may belong to the next line. */
    return crash_add_frame(walk->offsets, is_interrupted ? address : address - 1) ? _URC_NO_REASON : _URC_END_OF_STACK;
}

void crash_record_explanation(const char *cause, const uintptr_t *addresses, size_t address_count)
{
    struct channel_board *board = watched.board;
    if ((board->flags & RUNNER_FAILED) != 0) return;

    const size_t cause_bytes = strnlen(cause, sizeof board->why - 1);
    memcpy(board->why, cause, cause_bytes);
    board->why[cause_bytes] = 0;

    for (size_t i = 0; i < BACKTRACE_CALLS_MAX; i++) board->backtrace[i] = 0;
    for (size_t i = 0; i < address_count; i++) (void)crash_add_frame(board->backtrace, addresses[i] - 1);
    watched.has_backtrace = address_count > 0;
}

static void crash_record_backtrace(void)
{
    if (watched.has_backtrace) return;

    for (size_t i = 0; i < BACKTRACE_CALLS_MAX; i++) watched.board->backtrace[i] = 0;
    (void)_Unwind_Backtrace(crash_record_frame, &(struct stack_walk){watched.board->backtrace, UNWOUND_FRAMES_MAX});
}

void crash_read_stack(uint32_t ret_offsets[BACKTRACE_CALLS_MAX])
{
    _Atomic uint32_t offsets[BACKTRACE_CALLS_MAX] = {0};
    (void)_Unwind_Backtrace(crash_record_frame, &(struct stack_walk){offsets, UNWOUND_FRAMES_MAX});

    for (size_t i = 0; i < BACKTRACE_CALLS_MAX; i++) ret_offsets[i] = offsets[i];
}

/* Record on the board why the process is about to die: whether the snapshot writer failed, and whether an
 * allocation had just failed, which often precedes a crash, abort() or exit() (X11). */
static void crash_record_cause(void)
{
    if (is_writer) watched.board->writer_failed = true;
    if (errno == ENOMEM) watched.board->out_of_memory = true;
    crash_record_backtrace();
}

/* A call through a NULL pointer leaves the unwinder without a code address. Rewind the registers to the call
 * instruction. */
static void crash_undo_null_call(mcontext_t *registers)
{
#ifdef __x86_64__
    if (registers->gregs[REG_RIP] != 0) return;
    registers->gregs[REG_RIP] = *(greg_t *)registers->gregs[REG_RSP] - 1;
    registers->gregs[REG_RSP] += (greg_t)sizeof(greg_t);
#elif defined(__aarch64__)
    enum { LINK_REGISTER = 30, INSTRUCTION_BYTES = 4 };
    if (registers->pc == 0) registers->pc = registers->regs[LINK_REGISTER] - INSTRUCTION_BYTES;
#else
    (void)registers;
#endif
}

/* Handle a fatal signal: record the cause and the backtrace, then let the signal take its normal course. The
 * registers are adjusted only while the stack is unwound. */
static void crash_on_crash(int number, siginfo_t *about, void *context)
{
    mcontext_t *registers = &((ucontext_t *)context)->uc_mcontext;
    mcontext_t at_crash = *registers;

    /* A failed read of a mapped file raises SIGBUS, possibly in the state machine's own code. */
    if (number == SIGBUS && watched.runner != NULL && !is_writer) runner_on_bus_error(watched.runner, about->si_addr);

    plugin_rename(watched.plugin, watched.path);
    crash_undo_null_call(registers);
    crash_record_cause();
    *registers = at_crash;

    /* Re-raise the signal with the previous handler. Delivery waits until this handler returns, so a core dump shows
     * the original crash site. */
    (void)sigaction(number, &watched.inherited[number], NULL);
    (void)raise(number);
}

/* Handle the SIGSYS that abort() causes in a confined fork. The signal is blocked here, so the second one is fatal. */
static void crash_on_confined_abort(int number)
{
    (void)number;
    crash_record_cause();
    (void)raise(SIGABRT);
}

/* Handle CRASH_SIGNAL_HANG, which the node sends to find out where a call is stuck. hung_call is stored last,
 * because it tells the node that the backtrace is complete. */
static void crash_on_hang(int number)
{
    (void)number;
    crash_record_backtrace();

    const bool is_in_runner = watched.runner != NULL && !is_writer;
    if (is_in_runner) runner_on_hang(watched.runner);

    const bool is_reading = is_in_runner && runner_on_timeout(watched.runner);
    if (!is_reading) watched.board->hung_call = watched.board->call_number + 1;
}

/* The handlers need a stack of their own when the thread's stack has overflowed. */
static void crash_give_stack(void)
{
    static uint8_t stacks[2][SIGNAL_STACK_BYTES];
    (void)sigaltstack(&(stack_t){.ss_sp = stacks[is_writer], .ss_size = SIGNAL_STACK_BYTES}, NULL);
}

void crash_watch(struct channel_board *board, const struct plugin *plugin, char *path)
{
    static const int numbers[] = {SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGABRT, SIGTRAP};
    struct sigaction on_crash = {.sa_sigaction = crash_on_crash, .sa_flags = SA_ONSTACK | SA_SIGINFO};
    const struct sigaction on_hang = {.sa_handler = crash_on_hang, .sa_flags = SA_ONSTACK | SA_RESTART};

    watched.board = board;
    watched.plugin = plugin;
    watched.path = path;

    /* The unwinder initializes on first use, which must not happen inside a signal handler. */
    crash_record_backtrace();
    crash_give_stack();

    (void)sigfillset(&on_crash.sa_mask);
    for (size_t i = 0; i < sizeof numbers / sizeof numbers[0]; i++)
        (void)sigaction(numbers[i], &on_crash, &watched.inherited[numbers[i]]);
    (void)sigaction(CRASH_SIGNAL_HANG, &on_hang, NULL);
    (void)atexit(crash_record_cause);
}

void crash_watch_runner(struct runner *runner)
{
    watched.runner = runner;
}

/* Handle the end of an interval of user CPU time in a rehearsal. */
static void crash_on_cpu_interval(int number)
{
    static uint64_t signs_of_life;
    const struct channel_board *board = watched.board;
    const uint64_t before = signs_of_life;
    signs_of_life = board->call_progress + board->cpu_restarts;

    const bool has_own_limit = board->own_cpu_limit_call == channel_call_id(board);
    if (signs_of_life != before || (has_own_limit && board->own_cpu_limit_ms != board->cpu_limit_ms)) return;

    /* A confined process cannot send itself a signal, so the timer ends it. */
    if (watched.plugin != NULL) crash_on_hang(number);
    (void)sigaction(SIGVTALRM, &(struct sigaction){.sa_handler = SIG_DFL}, NULL);
    (void)setitimer(ITIMER_VIRTUAL, &(struct itimerval){.it_value.tv_usec = 1}, NULL);
}

void crash_limit_reader_cpu(uint64_t ms)
{
    const struct sigaction on_interval = {.sa_handler = crash_on_cpu_interval, .sa_flags = SA_ONSTACK | SA_RESTART};
    const struct timeval interval = {(time_t)(ms / 1000), (suseconds_t)(ms % 1000 * 1000)};

    (void)sigaction(SIGVTALRM, &on_interval, NULL);
    (void)setitimer(ITIMER_VIRTUAL, &(struct itimerval){interval, interval}, NULL);
}

void crash_watch_reader(struct channel_board *board)
{
    const struct sigaction on_alarm = {.sa_handler = watched.plugin != NULL ? crash_on_hang : SIG_DFL,
                                       .sa_flags = (int)(SA_ONSTACK | SA_RESTART | SA_RESETHAND | SA_NODEFER)};
    watched.board = board;
    (void)sigaction(SIGALRM, &on_alarm, NULL);

    const struct sigaction on_abort = {.sa_handler = crash_on_confined_abort, .sa_flags = SA_ONSTACK};
    if (watched.plugin != NULL) (void)sigaction(SIGSYS, &on_abort, NULL);

    /* The plugin may have blocked the signal. */
    sigset_t alarm_signal;
    (void)sigemptyset(&alarm_signal);
    (void)sigaddset(&alarm_signal, SIGALRM);
    (void)sigprocmask(SIG_UNBLOCK, &alarm_signal, NULL);
}

void crash_watch_writer(void)
{
    is_writer = true;
    crash_give_stack();
}
