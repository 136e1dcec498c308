/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot_fork.c - see snapshot_fork.h.
 *
 * The fork is made like a reader (reader_process.c), so commands wait only while the kernel copies the page tables.
 *
 *   the fork: snapshot_write() ── pipe ──> the writer thread ── mailbox `state` ──> the node
 *
 * Like a reader, the fork has a channel of its own for its log lines, its metrics and its result. The pipe carries only
 * the bytes. It makes the fork wait for a slow disk, and its end tells the writer thread that the fork is gone.
 *
 * A fork that fails costs only its snapshot. The cause may recur, so the next snapshot is spooled. So is every snapshot
 * of a state machine that has shared memory, which later commands would change under the fork. */
#include "statemachine/runner/snapshots/snapshot_fork.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/copy.h"
#include "base/text.h"
#include "base/units.h"
#include "statemachine/runner/internal.h"
#include "statemachine/runner/snapshots/shared_mappings.h"

enum {
    FORK_CHUNK_BYTES = 64 << 10, /* the capacity of a pipe */
    FORK_GRACE_MS = 1000,        /* added to the time after which a silent fork should have ended itself */
};

static const struct runner_setup fork_channel_setup = {.queries_bytes = RUNNER_REPLIES_BYTES_MIN,
                                                       .replies_bytes = RUNNER_REPLIES_BYTES_MIN};

/* --- in the fork --- */

struct fork_writer {
    struct lockstep_writer interface; /* must be first: the state machine gets a pointer to this member */
    struct runner *runner;
    int pipe;
    size_t held;
    uint8_t bytes[FORK_CHUNK_BYTES];
};

/* Waiting for the pipe does not count against the state machine, and each chunk restarts its timeout. */
static void fork_writer_flush(struct fork_writer *writer)
{
    const struct reader_ops *ops = writer->runner->env.snapshot_forks;
    ops->set_alarm(0);

    for (size_t at = 0; at < writer->held;) {
        const ssize_t count = write(writer->pipe, writer->bytes + at, writer->held - at);
        if (count < 0 && errno != EINTR) ops->exit(ops->context); /* the runner has given the snapshot up */
        if (count > 0) at += (size_t)count;
    }

    writer->held = 0;
    ops->set_alarm(writer->runner->setup.reader_timeout_ns);
}

/* Implements lockstep_writer.write. */
static int fork_writer_write(struct lockstep_writer *interface, const void *bytes, size_t count)
{
    struct fork_writer *writer = (struct fork_writer *)(void *)interface;

    for (const uint8_t *from = bytes; count > 0;) {
        const size_t copied = MIN(count, sizeof writer->bytes - writer->held);
        copy_bytes(writer->bytes + writer->held, from, copied);
        writer->held += copied;
        from += copied;
        count -= copied;

        if (writer->held == sizeof writer->bytes) fork_writer_flush(writer);
    }
    return 0;
}

/* Never returns. */
static void snapshot_fork_main(struct runner *runner, struct channel_board *board, int pipe)
{
    const struct reader_ops *ops = runner->env.snapshot_forks;
    struct fork_writer writer = {
        .interface = {.size = sizeof writer.interface, .write = fork_writer_write}, .runner = runner, .pipe = pipe};
    runner_switch_channel(runner, board);

    /* The kit applies commands before it asks for the bytes, so a state that is not frozen always shows them. */
    while (!board->state_ready) park_sleep(&board->reader_park, UINT64_MAX);

    ops->set_alarm(runner->setup.reader_timeout_ns);
    runner_enter(runner, CALL_SNAPSHOT);
    const int rc = runner->table.snapshot_write(runner->machine, NULL, &writer.interface);

    if (rc == 0) fork_writer_flush(&writer);
    board->flags |= rc == 0 ? RUNNER_AT_END : RUNNER_FAILED;
    ops->exit(ops->context);
}

/* --- in the runner --- */

static bool snapshot_fork_is_used(const struct runner *runner)
{
    /* No client waits for a dry run, and its spool measures the pause of the upgrade. */
    return runner->table.snapshot_in_fork != 0 && runner->env.snapshot_forks != NULL && !runner->setup.is_dry_run;
}

/* Whether the state machine has shared memory now. The node learns the answer, and the mapping's name. */
static bool snapshot_fork_check_sharing(struct runner *runner)
{
    struct channel_board *board = runner->board;
    struct mapping_name name;
    if (!shared_mappings_find(runner_readers_count_channels(runner), &name)) {
        board->flags &= ~(uint32_t)RUNNER_SHARES_MEMORY;
        return false;
    }

    text_format(board->shared_mapping, sizeof board->shared_mapping, "%s", name.text);
    board->flags |= RUNNER_SHARES_MEMORY | RUNNER_SPOOLS;
    return true;
}

unsigned snapshot_fork_flags(struct runner *runner)
{
    if (!snapshot_fork_is_used(runner)) return RUNNER_SPOOLS;
    return snapshot_fork_check_sharing(runner) ? RUNNER_FORKS | RUNNER_SPOOLS : RUNNER_FORKS;
}

/* Show the node why the last fork has failed. The text stays until a fork succeeds.
 * cause  RUNNER_FORK_KILLED, or 0 */
static const char *snapshot_fork_fail(struct runner *runner, const char *why, uint32_t cause)
{
    struct snapshot_fork *fork = &runner->fork;
    text_format(fork->failure, sizeof fork->failure, "the fork for a snapshot has failed: %s", why);
    runner_log(runner, "%s; commands wait for the next snapshot", fork->failure);

    text_format(runner->board->fork_failure, sizeof runner->board->fork_failure, "%s", why);
    runner->board->flags &= ~(uint32_t)RUNNER_FORK_KILLED;
    runner->board->flags |= RUNNER_FORK_FAILED | RUNNER_SPOOLS | cause;
    return fork->failure;
}

/* Whether the fork has ended; if this call finds that out, *ret_fault says how. */
static bool snapshot_fork_reap(struct runner *runner, struct machine_fault *ret_fault)
{
    const struct reader_ops *ops = runner->env.snapshot_forks;
    struct snapshot_fork *fork = &runner->fork;

    if (fork->process != 0 && ops->has_ended(ops->context, fork->process, ret_fault)) fork->process = 0;
    return fork->process == 0;
}

/* Fork with this memory for the channel. Returns 0 or a negative errno. */
static int snapshot_fork_spawn(struct runner *runner, void *memory)
{
    const struct reader_ops *ops = runner->env.snapshot_forks;
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) return -errno;

    channel_prepare(memory, &fork_channel_setup);
    const int process = ops->fork_snapshot(ops->context, memory);
    if (process == 0) {
        (void)close(ends[0]);
        snapshot_fork_main(runner, memory, ends[1]);
    }

    (void)close(ends[1]);
    if (process < 0) {
        (void)close(ends[0]);
        return process;
    }

    /* Readers must not inherit this channel. */
    (void)madvise(memory, channel_bytes(&fork_channel_setup), MADV_DONTFORK);
    runner->fork.channel = channel_at(memory, &fork_channel_setup);
    runner->fork.pipe = ends[0];
    runner->fork.process = process;
    return 0;
}

bool snapshot_fork_start(struct runner *runner)
{
    struct snapshot_fork *fork = &runner->fork;
    if (!snapshot_fork_is_used(runner)) return false;

    if (snapshot_fork_check_sharing(runner)) {
        runner_log(runner, "commands wait for this snapshot, because a fork does not freeze MAP_SHARED memory: %s",
                   runner->board->shared_mapping);
        return false;
    }

    const bool follows_failure = fork->has_failed;
    fork->has_failed = false;
    runner->board->flags &= ~(uint32_t)RUNNER_SPOOLS;

    /* A fork gains nothing if commands wait anyway. And one that ignores its alarm must not get company. */
    const bool commands_wait = runner->board->paused_index != 0 || runner->at_end;
    if (follows_failure || commands_wait || !snapshot_fork_reap(runner, &(struct machine_fault){0})) return false;

    runner->env.wake_node(runner->env.context); /* the answers of the last run need not wait */
    const size_t bytes = channel_bytes(&fork_channel_setup);
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    const int rc = memory != MAP_FAILED ? snapshot_fork_spawn(runner, memory) : -errno;
    if (rc == 0) return true;

    if (memory != MAP_FAILED) (void)munmap(memory, bytes);
    (void)snapshot_fork_fail(runner, strerror(-rc), 0);
    return false;
}

static void snapshot_fork_resume(struct snapshot_fork *fork)
{
    fork->channel.board->state_ready = true;
    park_wake(&fork->channel.board->reader_park);
}

/* Read the next bytes from the fork. Returns their number; 0 = the fork is exiting; -1 = it has outlived its alarm. */
static ssize_t snapshot_fork_read(struct runner *runner, uint8_t to[FORK_CHUNK_BYTES])
{
    const uint64_t timeout_ns = runner->setup.reader_timeout_ns;
    const uint64_t timeout_ms = MIN(2 * (timeout_ns / NS_PER_MS) + FORK_GRACE_MS, (uint64_t)INT_MAX);
    struct pollfd input = {.fd = runner->fork.pipe, .events = POLLIN};
    int ready = 0;

    /* writer_steps is even during the wait, so that the node does not blame this process for the fork's silence. */
    runner->board->writer_steps++;
    do {
        ready = poll(&input, 1, timeout_ns != 0 ? (int)timeout_ms : -1);
    } while (ready < 0 && errno == EINTR);
    runner->board->writer_steps++;

    return ready > 0 ? read(input.fd, to, FORK_CHUNK_BYTES) : -1;
}

/* Wait for a fork that has closed the pipe, and return how it has ended. */
static struct machine_fault snapshot_fork_await_exit(struct runner *runner)
{
    struct machine_fault fault = {CALL_SNAPSHOT, CAUSE_CALL_TIMEOUT, 0};
    for (unsigned ms = 0; ms < FORK_GRACE_MS && !snapshot_fork_reap(runner, &fault); ms++) (void)poll(NULL, 0, 1);

    fault.call = CALL_SNAPSHOT;
    return fault;
}

const char *snapshot_fork_drain(struct runner *runner, struct lockstep_writer *to)
{
    struct snapshot_fork *fork = &runner->fork;
    const struct channel_board *board = fork->channel.board;
    uint8_t bytes[FORK_CHUNK_BYTES];
    ssize_t count = 0;
    snapshot_fork_resume(fork);

    do {
        count = snapshot_fork_read(runner, bytes);
        if (runner_pass_lines(runner, &fork->channel.lines)) runner->env.wake_node(runner->env.context);
        if (count > 0) (void)to->write(to, bytes, (size_t)count);
    } while (count > 0);

    const struct machine_fault fault = snapshot_fork_await_exit(runner);
    if (count == 0 && (board->flags & RUNNER_AT_END) != 0) {
        runner->board->flags &= ~(uint32_t)RUNNER_FORK_FAILED;
        return NULL;
    }

    fork->has_failed = true;
    if ((board->flags & RUNNER_FAILED) != 0) return snapshot_fork_fail(runner, SNAPSHOT_WRITE_FAILED, 0);

    /* The sender is unknown: an operator's signal looks like that of the OOM killer. */
    struct fault_text why = fault_text(fault);
    if (fault.cause == CAUSE_SIGNAL && (fault.detail == SIGKILL || fault.detail == SIGTERM)) {
        text_format(why.text, sizeof why.text, "it was killed from outside, with signal %d", (int)fault.detail);
        return snapshot_fork_fail(runner, why.text, RUNNER_FORK_KILLED);
    }

    if (board->out_of_memory) text_append(why.text, sizeof why.text, ", probably for lack of memory");
    return snapshot_fork_fail(runner, why.text, 0);
}

void snapshot_fork_release(struct runner *runner)
{
    struct snapshot_fork *fork = &runner->fork;
    if (fork->channel.board == NULL) return;

    /* A fork that was not drained exits at its first write. The next snapshot reaps it. */
    (void)close(fork->pipe);
    snapshot_fork_resume(fork);
    (void)munmap(fork->channel.board, channel_bytes(&fork_channel_setup));
    fork->channel.board = NULL;
}
