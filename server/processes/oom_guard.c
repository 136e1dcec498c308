/* SPDX-License-Identifier: Apache-2.0 */
/* oom_guard.c - see oom_guard.h.
 *
 * A node relies on outliving a state machine that exhausts the memory: only then can it name the command and skip it.
 * With memory.oom.group, which Kubernetes sets since 1.28, the kernel kills all processes of the cgroup instead. So the
 * node watches the cgroup's memory, and does what the kernel's OOM killer does elsewhere. The rest of the node sees only
 * a SIGKILL, and treats both alike (X11).
 *
 * Forks, dry runs and verifiers go first. The active state machine is killed only if its current call has taken much of
 * the memory. Otherwise a large state that still fits would be halted early. */
#include "server/processes/oom_guard.h"

#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/park.h"
#include "base/text.h"
#include "base/units.h"
#include "lockstep/errors.h"

enum {
    OOM_PROCESSES_MAX = 32,    /* more than a node has children */
    OOM_LIMIT_PER_RUNAWAY = 8, /* a call that takes this fraction of the limit is a "runaway" */

    /* The guard acts when less than the "margin" is free: this fraction of the limit, within these bounds. */
    OOM_LIMIT_PER_MARGIN = 16,
    OOM_MARGIN_BYTES_MIN = 32 << 20,
    OOM_MARGIN_BYTES_MAX = 256 << 20,

    /* The next check comes before a process that fills memory at this rate reaches the margin. */
    OOM_BYTES_PER_NS = 4,
};

constexpr uint64_t OOM_CHECK_NS_MIN = 2 * NS_PER_MS;
constexpr uint64_t OOM_CHECK_NS_MAX = 100 * NS_PER_MS;
constexpr uint64_t OOM_RELEASE_NS = 100 * NS_PER_MS; /* by then, a killed process has begun to release its memory */

/* Tells the calls of a state machine apart. */
struct oom_call {
    uint64_t kind, position, query_number;
};

struct oom_watch {
    pid_t pid;                         /* 0 = the slot is free */
    const struct channel_board *board; /* NULL = not the active state machine */
};

/* What the guard's thread knows about the watch with the same index. */
struct oom_process {
    pid_t pid; /* 0 = none */
    bool is_active;
    uint64_t bytes;             /* at the last check */
    struct oom_call call;       /* likewise */
    uint64_t before_call_bytes; /* at the last check before that call */
    bool is_in_same_call;       /* the last two checks have seen that call */
};

struct oom_victim {
    pid_t pid; /* 0 = there is none */
    uint64_t bytes;
    const char *role;
};

struct oom_guard {
    char cgroup[PATH_MAX];
    struct diagnostics *log;
    uint64_t used_bytes;       /* at the last check */
    uint64_t release_until_ns; /* the last victim may still be releasing its memory */
    struct oom_process processes[OOM_PROCESSES_MAX];

    pthread_mutex_t lock; /* for `watches`; the loop takes it, so no file is read meanwhile */
    struct oom_watch watches[OOM_PROCESSES_MAX];

    pthread_t thread;
    struct park park;
    bool has_thread;
    _Atomic bool is_closing;
};

/* --- measuring --- */

static FILE *oom_file_open(const char *directory, const char *name)
{
    char path[PATH_MAX] = "";
    text_append(path, sizeof path, "%s/%s", directory, name);
    return fopen(path, "re");
}

/* Add up the numbers that follow these keys at the start of a line. A file that cannot be read gives 0.
 * keys  ends with NULL */
static uint64_t oom_file_sum(const char *directory, const char *name, const char *const *keys)
{
    FILE *file = oom_file_open(directory, name);
    if (file == NULL) return 0;

    uint64_t sum = 0;
    char line[256];
    while (fgets(line, sizeof line, file) != NULL)
        for (const char *const *key = keys; *key != NULL; key++)
            if (strncmp(line, *key, strlen(*key)) == 0) sum += strtoull(line + strlen(*key), NULL, 10);

    (void)fclose(file);
    return sum;
}

/* The memory of a process that no file backs. For a fork, this includes the pages that it shares with its parent. */
static uint64_t oom_process_bytes(pid_t pid)
{
    static const char *const keys[] = {"RssAnon:", "RssShmem:", NULL};
    char directory[32];

    (void)snprintf(directory, sizeof directory, "/proc/%d", (int)pid);
    return oom_file_sum(directory, "status", keys) << 10;
}

/* The memory that the kernel cannot reclaim. memory.current would include the page cache, which is usually full. */
static uint64_t oom_cgroup_used_bytes(const struct oom_guard *guard)
{
    static const char *const keys[] = {"anon ",         "shmem ", "pagetables ", "slab_unreclaimable ",
                                       "kernel_stack ", "sock ",  NULL};
    return oom_file_sum(guard->cgroup, "memory.stat", keys);
}

/* 0 = there is no limit. A pod can be resized while it runs, so each check reads this again. */
static uint64_t oom_cgroup_limit_bytes(const struct oom_guard *guard)
{
    static const char *const keys[] = {"", NULL};
    return oom_file_sum(guard->cgroup, "memory.max", keys);
}

/* Note the current call of a process. The board is untrusted, but can only get its own process killed. */
static void oom_process_follow(struct oom_process *process, const struct oom_watch *watch)
{
    const struct channel_board *board = watch->board;
    if (process->pid != watch->pid) *process = (struct oom_process){.pid = watch->pid, .is_active = board != NULL};
    if (board == NULL) return;

    /* One call of apply() takes many commands, and a snapshot counts as a new call whenever it makes progress. */
    const uint64_t kind = board->call;
    const struct oom_call call = {kind, board->call_position, kind == CALL_QUERY ? board->call_number : 0};

    process->is_in_same_call = memcmp(&call, &process->call, sizeof call) == 0;
    if (!process->is_in_same_call) process->before_call_bytes = process->bytes;
    process->call = call;
}

/* --- choosing a victim --- */

/* open() and restore() are no runaways, because they allocate the whole state. */
static bool oom_process_is_runaway(const struct oom_process *process, uint64_t limit_bytes)
{
    const uint64_t kind = process->call.kind;
    const bool is_at_work = kind == CALL_APPLY || kind == CALL_QUERY || kind == CALL_SNAPSHOT;

    return is_at_work && process->is_in_same_call &&
           process->bytes >= process->before_call_bytes + limit_bytes / OOM_LIMIT_PER_RUNAWAY;
}

static void oom_victim_consider(struct oom_victim *largest, struct oom_victim other)
{
    if (other.bytes > largest->bytes) *largest = other;
}

/* Readers and snapshots are forked by the main thread. */
static void oom_victim_consider_forks(struct oom_victim *largest, pid_t parent)
{
    char directory[64], word[16];
    (void)snprintf(directory, sizeof directory, "/proc/%d/task/%d", (int)parent, (int)parent);
    FILE *file = oom_file_open(directory, "children");
    if (file == NULL) return;

    while (fscanf(file, "%15s", word) == 1) {
        const pid_t pid = (pid_t)strtol(word, NULL, 10);
        oom_victim_consider(largest, (struct oom_victim){pid, oom_process_bytes(pid), "a fork of the state machine"});
    }
    (void)fclose(file);
}

/* A process that is already exiting has a size of 0, and so is not chosen again. */
static struct oom_victim oom_guard_choose(const struct oom_guard *guard, uint64_t limit_bytes)
{
    struct oom_victim expendable = {0}, runaway = {0};

    for (size_t i = 0; i < OOM_PROCESSES_MAX; i++) {
        const struct oom_process *process = &guard->processes[i];
        if (process->pid == 0) continue;

        oom_victim_consider_forks(&expendable, process->pid);
        if (!process->is_active)
            oom_victim_consider(&expendable,
                                (struct oom_victim){process->pid, process->bytes, "a dry run or a snapshot verifier"});
        else if (oom_process_is_runaway(process, limit_bytes))
            oom_victim_consider(&runaway, (struct oom_victim){process->pid, process->bytes, "the state machine"});
    }

    return expendable.pid != 0 ? expendable : runaway;
}

static void oom_guard_kill(struct oom_guard *guard, uint64_t limit_bytes, uint64_t now_ns)
{
    const struct oom_victim victim = oom_guard_choose(guard, limit_bytes);
    if (victim.pid == 0 || kill(victim.pid, SIGKILL) != 0) return;

    guard->release_until_ns = now_ns + OOM_RELEASE_NS;
    diagnostics_format(guard->log, NODE_LOG_WARN, "server",
                       "memory is nearly exhausted, so this node has killed %s before the kernel kills all its "
                       "processes: pid=%d size=%" PRIu64 "MiB used=%" PRIu64 "MiB limit=%" PRIu64 "MiB",
                       victim.role, (int)victim.pid, victim.bytes >> 20, guard->used_bytes >> 20, limit_bytes >> 20);
}

/* Measure all processes, and return the memory in use. The kernel updates memory.stat in batches, so the sizes of the
 * processes can be more recent. */
static uint64_t oom_guard_measure(struct oom_guard *guard)
{
    pthread_mutex_lock(&guard->lock);
    for (size_t i = 0; i < OOM_PROCESSES_MAX; i++) oom_process_follow(&guard->processes[i], &guard->watches[i]);
    pthread_mutex_unlock(&guard->lock);

    uint64_t processes_bytes = oom_process_bytes(getpid());
    for (size_t i = 0; i < OOM_PROCESSES_MAX; i++) {
        struct oom_process *process = &guard->processes[i];
        if (process->pid == 0) continue;

        process->bytes = oom_process_bytes(process->pid);
        processes_bytes += process->bytes;
    }

    const uint64_t cgroup_bytes = oom_cgroup_used_bytes(guard);
    return MAX(cgroup_bytes, processes_bytes);
}

uint64_t oom_guard_step(struct oom_guard *guard, uint64_t now_ns)
{
    const uint64_t limit_bytes = oom_cgroup_limit_bytes(guard);
    if (limit_bytes == 0) return OOM_CHECK_NS_MAX;

    const uint64_t used_bytes = oom_guard_measure(guard);
    const uint64_t free_bytes = limit_bytes - MIN(limit_bytes, used_bytes);
    const uint64_t margin_bytes =
        MIN(MAX(limit_bytes / OOM_LIMIT_PER_MARGIN, (uint64_t)OOM_MARGIN_BYTES_MIN), (uint64_t)OOM_MARGIN_BYTES_MAX);

    /* Give the last victim time to release its memory, unless another process uses up the margin meanwhile. */
    const bool is_releasing = now_ns < guard->release_until_ns;
    const bool is_growing = used_bytes > guard->used_bytes;
    if (is_releasing && used_bytes < guard->used_bytes) guard->release_until_ns = now_ns + OOM_RELEASE_NS;
    guard->used_bytes = used_bytes;

    const bool must_kill = is_releasing ? is_growing && free_bytes < margin_bytes / 2 : free_bytes < margin_bytes;
    if (must_kill) oom_guard_kill(guard, limit_bytes, now_ns);

    const uint64_t safe_ns = (free_bytes - MIN(free_bytes, margin_bytes)) / OOM_BYTES_PER_NS;
    return MIN(MAX(safe_ns, OOM_CHECK_NS_MIN), OOM_CHECK_NS_MAX);
}

/* --- the loop's side --- */

/* Replace the watch with this pid; 0 = fill a free slot. */
static void oom_guard_replace(struct oom_guard *guard, pid_t pid, struct oom_watch watch)
{
    if (guard == NULL) return;

    pthread_mutex_lock(&guard->lock);
    size_t i = 0;
    while (i < OOM_PROCESSES_MAX && guard->watches[i].pid != pid) i++;
    if (i < OOM_PROCESSES_MAX) guard->watches[i] = watch;
    pthread_mutex_unlock(&guard->lock);
}

void oom_guard_watch(struct oom_guard *guard, pid_t pid, const struct channel_board *board)
{
    oom_guard_replace(guard, 0, (struct oom_watch){pid, board});
}

void oom_guard_forget(struct oom_guard *guard, pid_t pid)
{
    oom_guard_replace(guard, pid, (struct oom_watch){0});
}

static void *oom_guard_run(void *context)
{
    struct oom_guard *guard = context;
    while (!guard->is_closing) park_sleep(&guard->park, oom_guard_step(guard, clock_read_ns(CLOCK_MONOTONIC)));
    return NULL;
}

int oom_guard_open(const char *cgroup, struct diagnostics *log, struct oom_guard **ret)
{
    struct oom_guard *guard = calloc(1, sizeof *guard);
    if (guard == NULL) return LOCKSTEP_ENOMEM;

    text_append(guard->cgroup, sizeof guard->cgroup, "%s", cgroup);
    guard->log = log;
    pthread_mutex_init(&guard->lock, NULL);
    *ret = guard;
    return 0;
}

int oom_guard_start(struct oom_guard *guard)
{
    guard->has_thread = park_thread_start(&guard->thread, "ls-oom-guard", oom_guard_run, guard) == 0;
    return guard->has_thread ? 0 : LOCKSTEP_ENOMEM;
}

void oom_guard_close(struct oom_guard *guard)
{
    if (guard == NULL) return;

    guard->is_closing = true;
    park_wake(&guard->park);
    if (guard->has_thread) (void)pthread_join(guard->thread, NULL);

    pthread_mutex_destroy(&guard->lock);
    free(guard);
}
