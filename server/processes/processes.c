/* SPDX-License-Identifier: Apache-2.0 */
/* processes.c - the node's side of state machine processes. Thread: loop.
 *
 * Several such processes can run at once: the active state machine, a dry run, and a snapshot verifier. Each gets
 * its own shared memory, in a memfd. All share one doorbell, an eventfd that wakes the node's loop.
 *
 * The node may close a process that is still running, or keep reading the shared memory of one that has exited. The
 * struct and the mapping are therefore reference-counted, with one reference for the node and one for each of its libuv
 * handles. */
#include "server/processes/processes.h"

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/queue.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "lockstep/errors.h"
#include "server/processes/crashes.h"
#include "server/log/log_capture.h"
#include "server/processes/machine_process.h"
#include "server/processes/oom_guard.h"
#include "server/host/system.h"
#include "statemachine/runner/faults/crash.h"

enum { REAP_INTERVAL_MS = 10 };

struct process {
    struct node_process base; /* must be first: the node gets a pointer to this member */
    uv_process_t handle;
    uv_timer_t reaper; /* open from the exit until no orphan is left */
    struct machine_page *page;
    size_t bytes;           /* size of the shared mapping at `page` */
    struct version_id file; /* the version of the plugin */
    bool may_dump_core;
    bool may_poll;         /* no client waits for a dry run or a verifier */
    uint64_t cpu_ns;       /* counted so far */
    unsigned owners;       /* the node and each libuv handle; the last of them frees the struct */
    struct processes *all; /* NULL: the process is no longer in the list */
    LIST_ENTRY(process) link;
};

struct processes {
    uv_poll_t poll;
    int doorbell;
    struct diagnostics *log;
    struct oom_guard *oom_guard; /* NULL = the kernel kills only one process if memory runs out */
    LIST_HEAD(, process) list;
    struct version_id crashed; /* the version of the newest crash */
};

struct process_memory process_memory_read(pid_t pid)
{
    char path[32];
    uint64_t resident = 0, shared = 0, data = 0, page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);

    snprintf(path, sizeof path, "/proc/%d/statm", (int)pid);
    FILE *file = fopen(path, "re");
    if (file == NULL) return (struct process_memory){0, 0};

    (void)!fscanf(file, "%*u %" SCNu64 " %" SCNu64 " %*u %*u %" SCNu64, &resident, &shared, &data);
    (void)fclose(file);
    return (struct process_memory){(resident - shared) * page_bytes, data * page_bytes};
}

static void process_release(struct process *process)
{
    if (--process->owners > 0) return;
    if (process->page != NULL) (void)munmap(process->page, process->bytes);
    free(process);
}

static void process_handle_closed(uv_handle_t *handle)
{
    process_release(handle->data);
}

/* Kill the readers, and any process that the plugin has forked (X12). The kernel does not reuse the id of a group
 * while that has members, so this is also safe right after the leader has been reaped. */
static void process_kill_group(const struct process *process)
{
    (void)kill(-process->handle.pid, SIGKILL);
}

/* As the first process of a container, the node inherits the members of a killed group, and libuv reaps only what it
 * has spawned. A large reader takes a while to exit, so this must not wait for it. */
static void process_reap_orphans(uv_timer_t *reaper)
{
    const struct process *process = reaper->data;

    pid_t orphan;
    while ((orphan = waitpid(-process->handle.pid, NULL, WNOHANG)) > 0) continue;
    if (orphan < 0) uv_close((uv_handle_t *)reaper, process_handle_closed);
}

static void process_start_reaper(struct process *process)
{
    (void)uv_timer_init(process->handle.loop, &process->reaper);
    process->reaper.data = process;
    process->owners++;

    (void)uv_timer_start(&process->reaper, process_reap_orphans, REAP_INTERVAL_MS, REAP_INTERVAL_MS);
    process_reap_orphans(&process->reaper);
}

/* Record how the process ended. The node needs no wake-up, because an iteration follows every libuv callback. */
static void process_exited(uv_process_t *handle, int64_t status, int signal)
{
    struct process *process = handle->data;
    process->base.ended = signal != 0 ? CAUSE_SIGNAL : CAUSE_EXIT;
    process->base.detail = signal != 0 ? signal : (int)status;
    if (process->all != NULL) oom_guard_forget(process->all->oom_guard, handle->pid);
    process_kill_group(process);
    process_start_reaper(process);

    /* SIGKILL comes from outside, for example from the OOM killer, and leaves no core dump. */
    if (signal != 0 && signal != SIGKILL && process->all != NULL) {
        process->all->crashed = process->file;
        if (process->may_dump_core) crashes_log_dump(process->all->log, handle->pid);
    }

    uv_close((uv_handle_t *)handle, process_handle_closed);
}

/* Remove the process from the list, and kill it unless it has already exited. A second call does nothing. */
static void process_kill(struct process *process)
{
    if (process->all == NULL) return;
    if (process->base.ended == CAUSE_NONE) oom_guard_forget(process->all->oom_guard, process->handle.pid);
    LIST_REMOVE(process, link);
    process->all = NULL;
    if (process->base.ended != CAUSE_NONE) return;

    /* A process that has just started may have no group yet. */
    (void)uv_process_kill(&process->handle, SIGKILL);
    process_kill_group(process);
}

static void process_close(struct node_process *base)
{
    process_kill((struct process *)base);
    process_release((struct process *)base);
}

static void process_wake(struct node_process *base, enum runner_thread thread)
{
    park_wake(&((struct process *)base)->page->parks[thread]);
}

/* Signal a hung state machine to record a backtrace. */
static void process_ask_backtrace(struct node_process *base)
{
    if (base->ended == CAUSE_NONE) (void)uv_process_kill(&((struct process *)base)->handle, CRASH_SIGNAL_HANG);
}

static uint64_t process_resident_bytes(struct node_process *base)
{
    return base->ended == CAUSE_NONE ? process_memory_read(((struct process *)base)->handle.pid).resident_bytes : 0;
}

/* The memory that the state machine has allocated beyond the runner's baseline, or 0 if that is not known. */
static uint64_t process_allocated_bytes(struct node_process *base)
{
    struct process *process = (struct process *)base;
    uint64_t runner_bytes = process->page->runner_bytes;
    if (base->ended != CAUSE_NONE || runner_bytes == 0) return 0;

    uint64_t data_bytes = process_memory_read(process->handle.pid).data_bytes;
    return data_bytes > runner_bytes ? data_bytes - runner_bytes : 0;
}

struct process_stat {
    char state;
    uint64_t major_faults, user_ticks;
};

enum process_scope { OF_PROCESS, OF_MAIN_THREAD };

/* Read fields 3, 12 and 14 of /proc/PID/stat. All zero if the process has ended. */
static struct process_stat process_stat_read(struct node_process *base, enum process_scope scope)
{
    struct process_stat stat = {0};
    char path[48], line[256] = "";
    const int pid = (int)((struct process *)base)->handle.pid;
    if (scope == OF_PROCESS)
        snprintf(path, sizeof path, "/proc/%d/stat", pid);
    else
        snprintf(path, sizeof path, "/proc/%d/task/%d/stat", pid, pid);

    FILE *file = base->ended == CAUSE_NONE ? fopen(path, "re") : NULL;
    if (file == NULL) return stat;

    (void)!fread(line, 1, sizeof line - 1, file);
    (void)fclose(file);

    const char *name_end = strrchr(line, ')');
    if (name_end != NULL)
        (void)sscanf(name_end, ") %c %*s %*s %*s %*s %*s %*s %*s %*s %" SCNu64 " %*s %" SCNu64, &stat.state,
                     &stat.major_faults, &stat.user_ticks);
    return stat;
}

/* The state machine runs on the main thread, which is in state D while it waits for a page of a file. */
static bool process_waits_for_disk(struct node_process *base)
{
    return process_stat_read(base, OF_MAIN_THREAD).state == 'D';
}

static uint64_t process_major_faults(struct node_process *base)
{
    return process_stat_read(base, OF_PROCESS).major_faults;
}

/* Time in the kernel is left out, because page faults and reclaim depend on the host more than on the call. */
static uint64_t process_cpu_ns(struct node_process *base)
{
    const uint64_t tick_ns = UINT64_C(1000000000) / (uint64_t)sysconf(_SC_CLK_TCK);
    return process_stat_read(base, OF_MAIN_THREAD).user_ticks * tick_ns;
}

/* Map the shared memory. The seal prevents the state machine from shrinking the file, which would kill the node with
 * SIGBUS. */
static bool process_map(struct process *process, int fd, const struct runner_setup *setup)
{
    process->bytes = MACHINE_PAGE_BYTES + channel_bytes(setup);
    if (fd < 0 || ftruncate(fd, (off_t)process->bytes) != 0 || fcntl(fd, F_ADD_SEALS, F_SEAL_SHRINK) != 0) return false;

    void *memory = mmap(NULL, process->bytes, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (memory == MAP_FAILED) return false;

    process->page = memory;
    process->base.memory = (uint8_t *)memory + MACHINE_PAGE_BYTES;
    channel_prepare(process->base.memory, setup);
    return true;
}

/* Return the environment of a state machine, in one allocation; NULL = out of memory.
 *
 * A handler frees dozens of equal blocks whenever a protobuf message goes out of scope, and by default glibc caches
 * only 7 of each size for a thread. Only this variable can change that. A later value in it wins, so the operator's
 * own settings follow ours. A full cache holds about 4 MiB. */
static char **process_make_environment(void)
{
    static const char name[] = "GLIBC_TUNABLES=", ours[] = "glibc.malloc.tcache_count=128";
    const char *operators = getenv("GLIBC_TUNABLES");
    if (operators == nullptr) operators = "";

    size_t count = 0;
    while (environ[count] != nullptr) count++;

    const size_t text_bytes = sizeof name + sizeof ours + strlen(operators);
    char **variables = calloc(1, (count + 2) * sizeof *variables + text_bytes);
    if (variables == nullptr) return nullptr;

    variables[0] = (char *)(variables + count + 2);
    snprintf(variables[0], text_bytes, "%s%s%s%s", name, ours, operators[0] != 0 ? ":" : "", operators);

    char **to = variables + 1;
    for (size_t i = 0; i < count; i++)
        if (strncmp(environ[i], name, strlen(name)) != 0) *to++ = environ[i];
    return variables;
}

/* Spawn from /proc/self/exe, which is this build even if an upgrade has replaced the binary. */
static bool process_spawn(struct processes *all, struct process *process, int memory, const char *directory)
{
    char **environment = process_make_environment();
    if (environment == nullptr) return false;

    char name[] = "lockstep", flag[] = MACHINE_PROCESS_FLAG, pid[16];
    char *arguments[] = {name, flag, (char *)(uintptr_t)directory, pid, NULL};
    uv_stdio_container_t descriptors[MACHINE_FDS] = {
        [STDIN_FILENO] = {.flags = UV_IGNORE},
        [STDOUT_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = log_capture_machine_fd()},
        [STDERR_FILENO] = {.flags = UV_INHERIT_FD, .data.fd = log_capture_machine_fd()},
        [MACHINE_FD_MEMORY] = {.flags = UV_INHERIT_FD, .data.fd = memory},
        [MACHINE_FD_DOORBELL] = {.flags = UV_INHERIT_FD, .data.fd = all->doorbell},
    };
    const uv_process_options_t options = {.exit_cb = process_exited,
                                          .file = "/proc/self/exe",
                                          .args = arguments,
                                          .env = environment,
                                          .stdio_count = MACHINE_FDS,
                                          .stdio = descriptors};
    snprintf(pid, sizeof pid, "%d", (int)getpid());

    /* Dump core only for the first crash of a version, so that a crash loop cannot fill the disk. */
    struct rlimit core = {0, 0};
    (void)getrlimit(RLIMIT_CORE, &core);
    process->may_dump_core = core.rlim_cur > 0 && !version_same(&process->file, &all->crashed);
    process->page->dumps_no_core = !process->may_dump_core;

    /* libuv holds a reference until the handle is closed, even if the spawn fails. */
    process->handle.data = process;
    process->owners++;
    const bool runs = uv_spawn(all->poll.loop, &process->handle, &options) == 0;
    if (!runs) uv_close((uv_handle_t *)&process->handle, process_handle_closed);

    free(environment);
    return runs;
}

int processes_start(struct processes *all, const char *directory, const struct runner_setup *setup,
                    struct node_process **ret)
{
    struct process *process = malloc(sizeof *process);
    if (process == NULL) return LOCKSTEP_ENOMEM;
    *process = (struct process){.base = {.wake = process_wake,
                                         .resident_bytes = process_resident_bytes,
                                         .allocated_bytes = process_allocated_bytes,
                                         .waits_for_disk = process_waits_for_disk,
                                         .cpu_ns = process_cpu_ns,
                                         .major_faults = process_major_faults,
                                         .ask_backtrace = process_ask_backtrace,
                                         .close = process_close},
                                .file = setup->file,
                                .may_poll = !setup->is_dry_run && !setup->verifies,
                                .owners = 1};

    int memory = memfd_create("lockstep-channel", MFD_CLOEXEC | MFD_ALLOW_SEALING);
    bool runs = process_map(process, memory, setup) && process_spawn(all, process, memory, directory);
    if (memory >= 0) (void)close(memory);
    if (!runs) {
        process_release(process);
        return LOCKSTEP_ENOMEM;
    }

    const bool is_active = !setup->is_dry_run && !setup->verifies;
    oom_guard_watch(all->oom_guard, process->handle.pid, is_active ? process->base.memory : NULL);
    process->all = all;
    LIST_INSERT_HEAD(&all->list, process, link);
    *ret = &process->base;
    return 0;
}

void processes_awake(struct processes *all)
{
    for (struct process *process = LIST_FIRST(&all->list); process != NULL; process = LIST_NEXT(process, link)) {
        process->page->loop_asleep = false;
        (void)atomic_exchange(&process->page->loop_woken, false);
    }
}

bool processes_let_sleep(struct processes *all)
{
    for (struct process *process = LIST_FIRST(&all->list); process != NULL; process = LIST_NEXT(process, link)) {
        /* Set loop_asleep before reading loop_woken. page_wake_node() does the reverse, so no wake-up is lost. */
        process->page->loop_asleep = true;
        if (process->page->loop_woken) return false;
    }
    return true;
}

void processes_poll_until(struct processes *all, uint64_t until_ns)
{
    for (struct process *process = LIST_FIRST(&all->list); process != NULL; process = LIST_NEXT(process, link))
        if (process->may_poll) process->page->poll_until_ns = until_ns;
}

bool processes_have_news(const struct processes *all)
{
    for (const struct process *process = LIST_FIRST(&all->list); process != NULL; process = LIST_NEXT(process, link))
        if (process->page->loop_woken) return true;
    return false;
}

uint64_t processes_spent_ns(struct processes *all)
{
    uint64_t spent_ns = 0;
    for (struct process *process = LIST_FIRST(&all->list); process != NULL; process = LIST_NEXT(process, link)) {
        clockid_t clock;
        struct timespec used;
        if (process->base.ended != CAUSE_NONE) continue; /* another process may have the pid by now */
        if (clock_getcpuclockid(process->handle.pid, &clock) != 0 || clock_gettime(clock, &used) != 0) continue;

        uint64_t cpu_ns = (uint64_t)used.tv_sec * 1000000000 + (uint64_t)used.tv_nsec;
        spent_ns += cpu_ns - process->cpu_ns;
        process->cpu_ns = cpu_ns;
    }
    return spent_ns;
}

/* Reset the eventfd. Waking libuv was the only purpose; the next iteration finds the work. */
static void processes_drain_doorbell(uv_poll_t *poll, int status, int events)
{
    eventfd_t count;
    (void)status;
    (void)events;
    (void)eventfd_read(((struct processes *)poll->data)->doorbell, &count);
}

/* Start the guard if this node's cgroup needs one. */
static int processes_guard_memory(struct processes *all)
{
    char cgroup[PATH_MAX];
    if (!system_cgroup_kills_group("/proc/self/cgroup", "/sys/fs/cgroup", cgroup, sizeof cgroup)) return 0;

    const int rc = oom_guard_open(cgroup, all->log, &all->oom_guard);
    return rc == 0 ? oom_guard_start(all->oom_guard) : rc;
}

int processes_open(uv_loop_t *loop, struct diagnostics *log, struct processes **ret)
{
    struct processes *all = calloc(1, sizeof *all);
    if (all == NULL) return LOCKSTEP_ENOMEM;

    all->doorbell = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (all->doorbell < 0 || uv_poll_init(loop, &all->poll, all->doorbell) != 0) {
        if (all->doorbell >= 0) (void)close(all->doorbell);
        free(all);
        return LOCKSTEP_EIO;
    }

    all->poll.data = all;
    all->log = log;
    (void)uv_poll_start(&all->poll, UV_READABLE, processes_drain_doorbell);

    const int rc = processes_guard_memory(all);
    if (rc == 0)
        *ret = all;
    else
        processes_close(all);
    return rc;
}

static void processes_closed(uv_handle_t *handle)
{
    struct processes *all = handle->data;
    (void)close(all->doorbell);
    free(all);
}

void processes_close(struct processes *all)
{
    if (all == NULL) return;
    while (!LIST_EMPTY(&all->list)) process_kill(LIST_FIRST(&all->list));
    oom_guard_close(all->oom_guard);
    uv_close((uv_handle_t *)&all->poll, processes_closed);
}
