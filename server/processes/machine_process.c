/* SPDX-License-Identifier: Apache-2.0 */
/* machine_process.c - the main function of the child process that runs a state machine. Threads: the state machine,
 * and the snapshot writer.
 *
 * The state machine is the user's code, and may crash, hang or leak. In a separate process, it cannot take the node
 * down (X1 in server/node/apply/README.md). The process maps the shared memory, enters the sandbox, loads the plugin,
 * and then lets the runner apply commands until the node kills the process or dies.
 *
 * The shared memory begins with the page, which holds the wake-up flags. The channel follows, with the queues to and
 * from the node, and with the board, which holds the setup and the runner's status. Besides these, the process has
 * only read-only mappings of the log and the SSTables, and none of the node's other files or sockets. */
#include "server/processes/machine_process.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/random.h>
#include <sys/resource.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/text.h"
#include "lockstep/errors.h"
#include "server/processes/processes.h"
#include "server/host/system.h"
#include "statemachine/runner/loader/confinement.h"
#include "statemachine/runner/faults/crash.h"
#include "statemachine/runner/queries/disk_reads.h"
#include "statemachine/runner/queries/reader_process.h"

static struct machine_page *page;
static char state_directory[PATH_MAX];
static struct reader_processes readers;
static struct {
    uint8_t *at;
    size_t bytes;
    bool was_read; /* since the pages were last unmapped */
} log_mapping;

/* Wake the node's loop. The system call is needed only if the loop is asleep and nobody has woken it yet; see
 * loop.c. */
static void page_wake_node(void *context)
{
    (void)context;
    if (!atomic_exchange(&page->loop_woken, true) && page->loop_asleep) (void)eventfd_write(MACHINE_FD_DOORBELL, 1);
}

static void page_wake(void *context, enum runner_thread thread)
{
    (void)context;
    park_wake(&page->parks[thread]);
}

static void page_wait(void *context, enum runner_thread thread)
{
    (void)context;
    if (thread == RUNNER_WRITER) reader_processes_allow_forks(&readers);
    park_sleep(&page->parks[thread], UINT64_MAX);
    if (thread == RUNNER_WRITER) reader_processes_hold_forks(&readers);
}

/* Poll for a wake-up for as long as the node's loop polls (busy_poll.h). This happens outside runner_work(), so the time
 * counts neither as a call nor as time spent applying commands. */
static void page_poll(void)
{
    const uint64_t until_ns = page->poll_until_ns;

    while (!park_is_woken(&page->parks[RUNNER_MACHINE]) && clock_read_ns(CLOCK_BOOTTIME) < until_ns)
        (void)sched_yield();
}

static uint64_t page_now_ns(void *context)
{
    (void)context;
    return clock_read_ns(CLOCK_BOOTTIME); /* the node's clock, because queries carry deadlines */
}

static uint64_t page_coarse_ms(void *context)
{
    (void)context;
    return clock_read_ns(CLOCK_MONOTONIC_COARSE) / 1000000;
}

static struct channel_board *page_board(void)
{
    return (struct channel_board *)(void *)((uint8_t *)page + MACHINE_PAGE_BYTES);
}

static void *writer_run(void *runner)
{
    crash_watch_writer();
    reader_processes_hold_forks(&readers);
    for (;;) {
        runner_write(runner);
        page_wait(NULL, RUNNER_WRITER);
    }
    return NULL;
}

/* Leave the reason for a failed start on the board, where the node reads it, and exit. */
_Noreturn static void machine_process_fail(struct channel_board *board, enum fault_cause cause, int error,
                                           const char *why)
{
    channel_fail(board, cause, error, why);
    _exit(1);
}

/* Tie this process's lifetime to the node's, and close the descriptors inherited by accident. */
static void machine_process_isolate(pid_t node)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != node) _exit(1); /* the node died before the line above */

    /* The node kills this group, with the readers and anything else that the plugin has forked (X12). A group in the
     * background must still be able to write to a terminal. */
    if (setpgid(0, 0) != 0) _exit(1);
    (void)signal(SIGTTOU, SIG_IGN);

    closefrom(MACHINE_FDS);
    (void)setvbuf(stdout, NULL, _IOLBF, 0); /* the process is always killed, so no exit() would flush a full buffer */

    /* Terminals and systemd signal all of a node's processes, but a draining node still needs the state machine. */
    (void)signal(SIGINT, SIG_IGN);
    (void)signal(SIGTERM, SIG_IGN);
    (void)signal(SIGHUP, SIG_IGN);
    (void)signal(SIGPIPE, SIG_IGN);
}

/* Make the OOM killer choose a dry run or a reader first, then the active state machine, and the node last. */
static void machine_process_set_oom_score(bool is_dry_run)
{
    enum { SCORE_MAX = 1000 };
    int node_score = 0;
    FILE *score = fopen("/proc/self/oom_score_adj", "r+e");
    if (score == NULL) return;

    (void)!fscanf(score, "%d", &node_score);
    rewind(score);
    (void)fprintf(score, "%d", is_dry_run ? SCORE_MAX : (node_score + SCORE_MAX) / 2);
    (void)fclose(score);
}

/* Read the stored plugin, enter the sandbox, and load the plugin. Exits the process on failure. */
static void machine_process_load(struct channel_board *board, const char *directory, struct runner_env *env,
                                 struct plugin *ret)
{
    const struct runner_setup *setup = &board->setup;
    static char path[PATH_MAX];
    struct version_file file;
    char name[16], why[CHANNEL_TEXT_BYTES_MAX] = "";

    snprintf(name, sizeof name, "%.12s", version_hex(&setup->file).text);
    int rc = version_file_read(disk_posix(), directory, &setup->file, &file);
    if (rc != 0) machine_process_fail(board, CAUSE_FILE, rc, name);
    if (realpath(directory, path) != NULL)
        text_append(path, sizeof path, "/" VERSION_FOLDER "/%s.so", version_hex(&setup->file).text);

    env->drops_nested_fields = setup->is_examined && declarations_file_drops_fields(file.bytes, file.count);

    /* The order matters. The file was read above because the sandbox forbids opening files. The sandbox is entered
     * before plugin_load(), because loading already runs the plugin's constructors. */
    if (!setup->is_unconfined) {
        confinement_guard_pipes();
        rc = confinement_enter_forking(&file, state_directory, why, sizeof why);
        if (rc != 0) machine_process_fail(board, CAUSE_PROCESS, rc, why);
    }

    crash_watch(board, ret, path);
    rc = plugin_load(&file, name, setup->machine, ret, why, sizeof why);
    free(file.bytes);
    if (rc != 0) machine_process_fail(board, CAUSE_FILE, rc, why);

    /* By default the code stays in memory, where a slow or corrupt disk cannot affect it. */
    if (setup->is_unconfined) plugin_map_code(ret, path);

    if (setup->is_dry_run) {
        const struct linkage linkage = plugin_linkage(ret);
        (void)linkage_describe(&linkage, board->linkage_warning, sizeof board->linkage_warning);
    }
}

/* Map the log, so that the node need not copy entries to this process. The file is opened read-only, so
 * mprotect() cannot make the mapping writable. */
static bool log_mapping_open(const char *directory, uint64_t bytes)
{
    char path[PATH_MAX];
    struct rlimit space;

    /* If address space is limited, leave that space to the state machine. */
    if (bytes == 0 || getrlimit(RLIMIT_AS, &space) != 0 || space.rlim_cur != RLIM_INFINITY) return false;

    snprintf(path, sizeof path, "%s/data.mdb", directory);
    const int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;

    log_mapping.bytes = bytes;
    log_mapping.at = mmap(NULL, bytes, PROT_READ, MAP_SHARED, fd, 0);
    (void)close(fd);
    return log_mapping.at != MAP_FAILED && madvise(log_mapping.at, bytes, MADV_DONTDUMP) == 0;
}

static const uint8_t *log_mapping_at(void *context, uint64_t offset)
{
    (void)context;
    log_mapping.was_read = true;
    return log_mapping.at + offset;
}

/* Keep the log out of this process's resident size. The pages stay in the page cache, and pointers stay valid. */
static void log_mapping_drop_pages(void)
{
    if (log_mapping.was_read) (void)madvise(log_mapping.at, log_mapping.bytes, MADV_DONTNEED);
    log_mapping.was_read = false;
}

struct memory_limit {
    struct rlimit inherited;
    uint64_t runner_bytes;    /* in use before the state machine was opened */
    uint64_t machine_bytes;   /* 0 = no limit */
    uint64_t entry_bytes_max; /* at which this process stops in a leaking entry; 0 = not known yet */
    bool has_reserve;         /* the state machine may use a quarter more than its limit */
};

/* The limit at which malloc() fails, in quarters of runner.memory. A leaking state machine needs a reserve to
 * reach a snapshot, and more to take the snapshot. Startup gets the most, so that any state that once ran can be
 * restored. */
enum { QUARTERS_RUNNING = 4, QUARTERS_RESERVE = 5, QUARTERS_SNAPSHOT = 6, QUARTERS_START = 8 };

/* Set RLIMIT_DATA. The runner's memory and a snapshot's copy of the sessions do not count against the state machine. */
static void machine_process_limit(const struct memory_limit *memory, unsigned quarters, uint64_t sessions_bytes)
{
    struct rlimit limit = memory->inherited;
    rlim_t wanted = memory->runner_bytes + sessions_bytes + memory->machine_bytes / 4 * quarters;
    if (wanted < limit.rlim_cur) limit.rlim_cur = wanted;
    if (memory->machine_bytes != 0) (void)setrlimit(RLIMIT_DATA, &limit);
}

/* Raise the memory limit when a snapshot begins, and lower the limit afterwards. */
static void machine_process_snapshotting(void *context, bool active, uint64_t sessions_bytes)
{
    struct memory_limit *memory = context;

    /* A state that has outgrown the limit, here or in an earlier process, keeps the reserve. */
    if (!active)
        memory->has_reserve |= process_memory_read(getpid()).data_bytes > memory->runner_bytes + memory->machine_bytes;

    unsigned quarters = memory->has_reserve ? QUARTERS_RESERVE : QUARTERS_RUNNING;

    /* While commands are paused, the state cannot grow. Such a snapshot gets the highest limit, because the state
     * may have to be copied while a leak fills the reserve. */
    const bool commands_pause = page_board()->paused_index != 0 || (page_board()->flags & RUNNER_AT_END) != 0;
    if (active) quarters = commands_pause ? QUARTERS_START : QUARTERS_SNAPSHOT;
    machine_process_limit(memory, quarters, sessions_bytes);
}

/* A start and a snapshot have higher limits, but a heap that grew into those would not fit afterwards. */
static uint64_t machine_process_memory_left(void *context)
{
    const struct memory_limit *memory = context;
    const uint64_t used_bytes = process_memory_read(getpid()).data_bytes;
    if (memory->machine_bytes == 0 || used_bytes == 0) return UINT64_MAX;

    const uint64_t limit_bytes = MIN(memory->inherited.rlim_cur, memory->runner_bytes + memory->machine_bytes);
    return limit_bytes - MIN(limit_bytes, used_bytes);
}

/* Whether plenty of memory is available: twice the state, which is enough for a table to double. */
static bool machine_process_has_memory(void *context)
{
    enum { SPARE_BYTES = 8 << 20 };
    const struct memory_limit *memory = context;
    const struct process_memory used = process_memory_read(getpid());

    /* With overcommit, a probe would succeed even if the host lacks the memory. Zero means that /proc was
     * unreadable. */
    if (used.data_bytes == 0 || used.resident_bytes > system_memory_bytes() / 4) return false;

    /* Probe with mmap(), because the kernel knows every limit that can make malloc() fail. */
    const uint64_t state_bytes = used.data_bytes - MIN(memory->runner_bytes, used.data_bytes);
    const size_t bytes = SPARE_BYTES + 2 * state_bytes;
    void *probe = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);

    /* A failed probe must not make the command's crash look like a lack of memory. */
    errno = 0;
    return probe != MAP_FAILED && munmap(probe, bytes) == 0;
}

/* Whether the process has grown by half of the reserve since the first call. The other half is left for a command
 * that would fit beside the state without any reserve. */
static bool machine_process_has_grown(void *context)
{
    struct memory_limit *memory = context;
    const uint64_t bytes = process_memory_read(getpid()).data_bytes;

    /* By default, runner.memory is far more than the host has. */
    if (memory->entry_bytes_max == 0) {
        uint64_t limit_bytes = system_memory_bytes();
        if (memory->machine_bytes != 0) limit_bytes = MIN(limit_bytes, memory->machine_bytes);
        memory->entry_bytes_max = bytes + limit_bytes / 8;
    }

    return bytes > memory->entry_bytes_max;
}

static uint64_t machine_process_random(void *context)
{
    (void)context;
    uint64_t value;
    const ssize_t got = getrandom(&value, sizeof value, 0);
    lk_assert(got == (ssize_t)sizeof value); /* the kernel never returns less for up to 256 bytes */
    return value;
}

static void machine_process_exit(void *context)
{
    (void)context;
    _exit(1);
}

void machine_process_main(int argc, char **argv)
{
    struct memory_limit limit = {0};
    struct runner_env env = {.context = &limit,
                             .wake_node = page_wake_node,
                             .wake = page_wake,
                             .wait = page_wait,
                             .snapshotting = machine_process_snapshotting,
                             .now_ns = page_now_ns,
                             .coarse_ms = page_coarse_ms,
                             .random = machine_process_random,
                             .read_stack = crash_read_stack,
                             .record_crash = crash_record_explanation,
                             .memory_left = machine_process_memory_left,
                             .has_memory = machine_process_has_memory,
                             .has_grown = machine_process_has_grown,
                             .disk = disk_posix(),
                             .state_directory = state_directory,
                             .disk_read_bytes = disk_reads_bytes,
                             .exit = machine_process_exit,
                             .rests = true,
                             .readers = &readers.ops,
                             .snapshot_forks = &readers.ops};
    struct stat memory;
    static struct plugin plugin;
    struct runner *runner = NULL;
    pthread_t writer;

    if (argc != 4 || strcmp(argv[1], MACHINE_PROCESS_FLAG) != 0 || fstat(MACHINE_FD_MEMORY, &memory) != 0) return;
    machine_process_isolate((pid_t)strtol(argv[3], NULL, 10));

    page = mmap(NULL, (size_t)memory.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, MACHINE_FD_MEMORY, 0);
    if (page == MAP_FAILED) _exit(1);
    (void)close(MACHINE_FD_MEMORY);
    struct channel_board *board = page_board();

    /* A wild write in a reader must not reach the node. */
    if (madvise(page, (size_t)memory.st_size, MADV_DONTFORK) != 0) _exit(1);

    machine_process_set_oom_score(board->setup.is_dry_run);
    reader_processes_open(&readers, board->setup.reader_timeout_ns);
    (void)prctl(PR_SET_NAME, board->setup.verifies ? "ls-verifier" : "ls-machine");

    /* Verifying a snapshot is background work, and must not slow down the active state machine. */
    if (board->setup.verifies) (void)!nice(10);
    channel_protect(board);
    if (page->dumps_no_core) (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});

    /* Map the log before machine_process_load() enters the sandbox. */
    if (log_mapping_open(argv[2], board->setup.map_bytes)) env.log_at = log_mapping_at;
    snprintf(state_directory, sizeof state_directory, "%s/" MANIFEST_DIRECTORY, argv[2]);
    machine_process_load(board, argv[2], &env, &plugin);

    int rc = runner_open(board, &plugin.machine, &env, &runner);
    if (rc == 0 && park_thread_start(&writer, "ls-writer", writer_run, runner) != 0) rc = LOCKSTEP_ENOMEM;
    if (rc != 0) machine_process_fail(board, CAUSE_PROCESS, rc, "");
    crash_watch_runner(runner);
    runner_tune_malloc(runner);

    /* Everything allocated so far belongs to the runner, and is the baseline for the memory limit. */
    page->runner_bytes = limit.runner_bytes = process_memory_read(getpid()).data_bytes;
    if (getrlimit(RLIMIT_DATA, &limit.inherited) == 0) limit.machine_bytes = board->setup.memory_bytes;
    limit.has_reserve = board->setup.has_reserve;

    /* The sessions are restored into a buffer that grows by doubling, and are then unpacked into another. */
    const uint64_t sessions_bytes = board->setup.restores ? 3 * sessions_state_bytes_max(&board->setup.sessions) : 0;
    machine_process_limit(&limit, QUARTERS_START, sessions_bytes);

    for (;;) {
        while (runner_work(runner)) continue;
        log_mapping_drop_pages();

        const uint64_t readers_ns = runner_has_readers(runner) ? reader_processes_poll_ns(&readers) : UINT64_MAX;
        const uint64_t rest_ns = runner_rest_ns(runner);
        const uint64_t sleep_ns = MIN(readers_ns, rest_ns);
        if (page->poll_until_ns != 0 && sleep_ns == UINT64_MAX) page_poll(); /* no wake-up tells of a reader's end */
        park_sleep(&page->parks[RUNNER_MACHINE], sleep_ns);
    }
}
