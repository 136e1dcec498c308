/* SPDX-License-Identifier: Apache-2.0 */
/* sim_process.c - see sim_process.h.
 *
 * A real node runs each state machine in a child process. Here a process is a struct with a runner and its channel.
 * To crash or hang, the state machine jumps out of its call with longjmp(). The channel is left as a real failure
 * would leave it, so the node's own code has to diagnose the failure. A hung thread is simply never scheduled again.
 *
 * A reader does not fork. It runs its whole query when it starts, which is the state that a fork would preserve, and
 * only its end is delayed. Its crash or hang jumps no further than its start. */
#include "kit/sim/host/sim_process.h"

#include <setjmp.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "base/assert.h"
#include "kit/sim/host/sim_host.h"

struct sim_process {
    struct node_process interface; /* first */
    struct sim_host *host;
    struct sim_process *next;
    const char *directory;
    char state_directory[64];
    struct runner *runner;
    bool hangs[RUNNER_THREADS];
    uint64_t hung_ns;          /* when the state machine's thread began to hang */
    enum runner_thread thread; /* the thread that works */
    uint64_t spent_ns;         /* in calls of the state machine's thread */
    jmp_buf failure_jump;      /* a simulated crash or hang jumps out of the state machine's call */

    struct reader_ops reader_ops;
    struct sim_reader {
        uint64_t end_ns; /* 0 = the slot is free */
        struct machine_fault fault;
    } readers[RUNNER_READERS_MAX];
    struct sim_reader *reading; /* the reader whose query runs now; NULL = none */
    jmp_buf reader_jump;
};

static _Thread_local struct sim_process *working;

struct plugin_file sim_plugin_file(const char *content, const struct lockstep_machine *table)
{
    struct plugin_file ret = {
        .file = {version_id_of(content, strlen(content)), (uint8_t *)(uintptr_t)content, strlen(content)},
        .runtime = runtime_of(table)->version,
        .queries_see_time = runtime_queries_see_time(table)};
    snprintf(ret.name, sizeof ret.name, "%s", table->name);
    snprintf(ret.version, sizeof ret.version, "%s", table->version);
    return ret;
}

static void process_end(struct sim_process *process, int signal)
{
    process->interface.ended = CAUSE_SIGNAL;
    process->interface.detail = signal;
    sim_host_wake(process->host, NODE_LOOP);
}

struct runner *sim_process_runner(void)
{
    return working->runner;
}

const struct node_process *sim_process_self(void)
{
    return working != NULL ? &working->interface : NULL;
}

/* If a reader runs the current call, end only that reader, after this time. */
static void sim_reader_fail(enum fault_cause cause, int detail, uint64_t after_ns)
{
    if (working->reading == NULL) return;

    working->reading->fault = (struct machine_fault){CALL_QUERY, (uint16_t)cause, detail};
    working->reading->end_ns = *working->host->site->now_ns + after_ns;
    longjmp(working->reader_jump, 1);
}

_Noreturn void sim_process_crash(void)
{
    /* This reader ends immediately. If its map has failed, no command may use that map any more. */
    sim_reader_fail(CAUSE_SIGNAL, SIGSEGV, 0);

    ((struct channel_board *)working->interface.memory)->writer_failed = working->thread == RUNNER_WRITER;
    process_end(working, SIGSEGV);
    longjmp(working->failure_jump, 1);
}

_Noreturn void sim_process_hang(void)
{
    sim_reader_fail(CAUSE_CALL_TIMEOUT, 0,
                    ((struct channel_board *)working->interface.memory)->setup.reader_timeout_ns);

    if (working->thread == RUNNER_MACHINE) {
        working->hung_ns = *working->host->site->now_ns;
        runner_on_hang(working->runner);
    }

    working->hangs[working->thread] = true;
    longjmp(working->failure_jump, 1);
}

void sim_process_spend(uint64_t ns)
{
    if (working->reading != NULL) {
        working->reading->end_ns += ns;
        return;
    }

    if (working->thread == RUNNER_MACHINE) working->spent_ns += ns;
    working->host->blocked_ns[working->thread == RUNNER_MACHINE ? NODE_MACHINE : NODE_SNAPSHOTS] += ns;
}

void sim_processes_kill(struct sim_host *host)
{
    for (struct sim_process *process = host->processes; process != NULL; process = process->next)
        process_end(process, SIGKILL);
}

static void env_wake_node(void *context)
{
    sim_host_wake(((struct sim_process *)context)->host, NODE_LOOP);
}

static void sim_env_wake(void *context, enum runner_thread thread)
{
    sim_host_wake(((struct sim_process *)context)->host, thread == RUNNER_MACHINE ? NODE_MACHINE : NODE_SNAPSHOTS);
}

/* A single thread cannot wait for the node to empty a mailbox. */
static void env_wait(void *context, enum runner_thread thread)
{
    (void)context;
    (void)thread;
    fprintf(stderr,
            "a snapshot of the state machine is larger than 1 MiB, which cannot be simulated; use a smaller state\n");
    abort();
}

static uint64_t env_spent_ns(void *context)
{
    return ((struct sim_process *)context)->spent_ns;
}

/* In steps of 4 ms, as on most hosts. */
static uint64_t env_spent_coarse_ms(void *context)
{
    return env_spent_ns(context) / 4000000 * 4;
}

static const uint8_t *env_log_at(void *context, uint64_t offset)
{
    (void)context;
    return (const uint8_t *)(uintptr_t)offset; /* see kv_offset_of() */
}

static void env_map_failed(void *context)
{
    ((struct sim_process *)context)->host->map_faults += working->reading == NULL;
    sim_process_crash();
}

static bool sim_reader_should_defer(void *context, uint64_t began_ns, uint64_t poll_number)
{
    struct sim_process *process = context;
    const struct sim_host *host = process->host;
    (void)began_ns, (void)poll_number;
    if (host->interrupts_per_1000 == 0 || !random_chance(host->site->random, host->interrupts_per_1000, 1000))
        return false;

    /* To the runner, the query has taken so long that later ones move to its backlog. */
    process->spent_ns += 20000000;
    return true;
}

static void sim_reader_run(struct sim_process *process, struct runner *runner)
{
    runner_reader_enter(runner);
    if (setjmp(process->reader_jump) == 0) runner_reader_answer(runner);
    runner_reader_leave(runner);
}

static int sim_reader_start(void *context, struct runner *runner)
{
    struct sim_process *process = context;
    const struct sim_host *host = process->host;

    int slot = 0;
    while (slot < RUNNER_READERS_MAX && process->readers[slot].end_ns != 0) slot++;
    lk_assert(slot < RUNNER_READERS_MAX);

    const uint64_t duration_ns = random_between(host->site->random, host->reader_ns_min, host->reader_ns_max);
    process->readers[slot] = (struct sim_reader){*host->site->now_ns + duration_ns, {CALL_QUERY, CAUSE_EXIT, 0}};

    process->reading = &process->readers[slot];
    sim_reader_run(process, runner);
    process->reading = NULL;
    return slot + 1;
}

static bool sim_reader_has_ended(void *context, int number, struct machine_fault *ret_fault)
{
    struct sim_process *process = context;
    struct sim_host *host = process->host;
    struct sim_reader *reader = &process->readers[number - 1];

    /* A real process polls. Here the thread works again exactly at the end. */
    if (*host->site->now_ns < reader->end_ns) {
        if (host->due_ns[NODE_MACHINE] > reader->end_ns) host->due_ns[NODE_MACHINE] = reader->end_ns;
        return false;
    }

    *ret_fault = reader->fault;
    reader->end_ns = 0;
    return true;
}

static void process_load(struct sim_process *process)
{
    process->reader_ops = (struct reader_ops){.context = process,
                                              .should_defer = sim_reader_should_defer,
                                              .start = sim_reader_start,
                                              .has_ended = sim_reader_has_ended};
    snprintf(process->state_directory, sizeof process->state_directory, "%s/" MANIFEST_DIRECTORY, process->directory);
    const struct runner_env env = {.context = process,
                                   .wake_node = env_wake_node,
                                   .wake = sim_env_wake,
                                   .wait = env_wait,
                                   .now_ns = env_spent_ns,
                                   .coarse_ms = env_spent_coarse_ms,
                                   .disk = sim_disk(process->host->disk),
                                   .state_directory = process->state_directory,
                                   .exit = env_map_failed,
                                   .readers = &process->reader_ops,
                                   .log_at = process->host->cannot_map_log ? NULL : env_log_at};

    /* Read the file even though the code is already loaded, so that a missing or corrupt plugin fails the start. */
    struct channel_board *board = process->interface.memory;
    struct version_file file = {.bytes = NULL};
    int rc = version_file_read(sim_disk(process->host->disk), process->directory, &board->setup.file, &file);
    free(file.bytes);
    if (rc == 0) rc = runner_open(board, process->host->load(process->host, &file.id), &env, &process->runner);
    if (rc == 0) return;

    channel_fail(board, CAUSE_FILE, rc, "");
    process_end(process, SIGKILL);
}

/* Run one thread of a process once. Returns whether that thread has more work immediately. */
static bool process_work(struct sim_process *process)
{
    if (setjmp(process->failure_jump) != 0) return false;

    if (process->runner == NULL && process->thread == RUNNER_MACHINE) process_load(process);
    if (process->runner == NULL) return false;
    if (process->thread == RUNNER_MACHINE) return runner_work(process->runner);
    runner_write(process->runner);
    return false;
}

bool sim_processes_work(struct sim_host *host, enum runner_thread thread)
{
    bool more = false;
    for (working = host->processes; working != NULL; working = working->next) {
        working->thread = thread;
        if (working->interface.ended == CAUSE_NONE && !working->hangs[thread]) more |= process_work(working);
    }
    return more;
}

bool sim_processes_hang(const struct sim_host *host)
{
    for (const struct sim_process *process = host->processes; process != NULL; process = process->next)
        if (process->interface.ended == CAUSE_NONE && (process->hangs[RUNNER_MACHINE] || process->hangs[RUNNER_WRITER]))
            return true;
    return false;
}

static void sim_process_on_wake(struct node_process *interface, enum runner_thread thread)
{
    sim_env_wake(interface, thread);
}

static uint64_t sim_process_resident_bytes(struct node_process *interface)
{
    (void)interface;
    return 0;
}

static bool sim_process_waits_for_disk(struct node_process *interface)
{
    return ((struct sim_process *)interface)->host->has_cold_cache;
}

static uint64_t sim_process_major_faults(struct node_process *interface)
{
    return ((struct sim_process *)interface)->host->major_faults;
}

/* Only a hang uses CPU time, unless it waits for the disk. */
static uint64_t sim_process_cpu_ns(struct node_process *interface)
{
    const struct sim_process *process = (struct sim_process *)interface;
    const bool spins = process->hangs[RUNNER_MACHINE] && !process->host->has_cold_cache;
    return spins ? *process->host->site->now_ns - process->hung_ns : 0;
}

static void sim_process_on_close(struct node_process *interface)
{
    struct sim_process *process = (struct sim_process *)interface, **link = &process->host->processes;
    while (*link != process) link = &(*link)->next;
    *link = process->next;

    runner_close(process->runner);
    munmap(interface->memory, channel_bytes(&((struct channel_board *)interface->memory)->setup));
    free(process);
}

int sim_process_start(void *context, const char *directory, const struct runner_setup *setup, struct node_process **ret)
{
    struct sim_host *host = context;
    struct sim_process *process = malloc(sizeof *process);
    /* Mapped like a real channel: a checking malloc() would touch all of its many megabytes. */
    void *memory = mmap(NULL, channel_bytes(setup), PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    lk_assert(process != NULL && memory != MAP_FAILED);

    *process = (struct sim_process){
        .interface = {.memory = memory,
                      .wake = sim_process_on_wake,
                      .resident_bytes = sim_process_resident_bytes,
                      .allocated_bytes = sim_process_resident_bytes,
                      .waits_for_disk = sim_process_waits_for_disk,
                      .major_faults = sim_process_major_faults,
                      .cpu_ns = sim_process_cpu_ns,
                      .close = sim_process_on_close},
        .host = host,
        .next = host->processes,
        .directory = directory,
    };

    channel_prepare(memory, setup);
    host->processes = process;
    sim_host_wake(host, NODE_MACHINE);
    *ret = &process->interface;
    return 0;
}
