/* SPDX-License-Identifier: Apache-2.0 */
/* program.c - runs a state machine on simulated clusters, one seed after another.
 * Seeds run in worker processes, so a failed assertion fails only that seed.
 * A canary runs first, on disks that ignore flushes. If the checks miss that fault, their results mean nothing.
 *
 * Workers take seeds from a counter in shared memory, and add their statistics there. A failed check aborts the
 * worker, whose signal handler prints the end of the trace and the command that replays the seed. At the end, the
 * statistics serve as a coverage check: a run fails if enough seeds have passed without ever reaching a case that
 * they are meant to test.
 *
 * Workers are forked. If the plugin cannot survive that, they then execute this program again, with the same arguments
 * and with their task in WORKER_VARIABLE. */
#include "kit/sim/program.h"

#include <errno.h>
#include <getopt.h>
#include <inttypes.h>
#include <malloc.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/text.h"
#include "kit/sim/workload.h"
#include "kit/sim/world.h"

#define WORKER_VARIABLE "LOCKSTEP_SIM_WORKER"

enum { JOBS_MAX = 64, CANARY_SEEDS = 40, SHARING_SEEDS_MIN = 10 };

/* A seed only computes, so it is limited by CPU time, however busy the host is. The wall-clock limit is for a state
 * machine that blocks. */
enum { SEED_CPU_SECONDS_MAX = 300, SEED_WALL_SECONDS_MAX = 3600 };

struct options {
    const char *machine, *second, *commands, *queries;
    uint64_t first_seed, seeds, minutes;
    bool one_seed, only_slow, only_sustained, only_overload, trace, verbose, brief, keep_going;
    unsigned jobs;
};

/* What a worker does. */
struct worker_task {
    unsigned job;
    uint64_t canary_seed; /* 0 = run ordinary seeds */
};

/* Shared with the workers. */
struct shared {
    uint64_t end_us;               /* no seed begins later */
    _Atomic uint64_t next;         /* the next seed, counted from the first */
    _Atomic uint64_t done, failed; /* seeds that passed, and seeds that failed */
    _Atomic uint64_t undecided;    /* histories that were too hard to check */
    _Atomic uint64_t repaired;     /* entries and snapshots that peers supplied */
    _Atomic uint64_t healed;       /* entries and snapshots that a running node replaced automatically */
    _Atomic uint64_t put_back;     /* stale copies of files or directories that a node rejected */
    _Atomic uint64_t operations, committed, starts, steps, incarnations;
    _Atomic uint64_t simulated_us, cpu_us, recovery_us_max;

    _Atomic uint64_t sharing;                  /* seeds in which nodes share memory */
    _Atomic uint64_t pulled, beats, page_acks; /* entries, heartbeats and acks sent through shared memory */
    _Atomic uint64_t lapped;                   /* times that the writer of a ring overtook a reader */
    _Atomic uint64_t falls;                    /* times that a reader fell back to TCP */

    _Atomic uint64_t observing;      /* seeds with observers */
    _Atomic uint64_t observed;       /* commands delivered to observers */
    _Atomic uint64_t observers_told; /* answers read from the log on disk */
    _Atomic uint64_t observers_lapped;

    _Atomic bool has_fault[FAULTS], has_succeeded[LOCKSTEP_METHODS_MAX]; /* as in struct coverage */
    _Atomic uint64_t answers, rejections;

    _Atomic uint64_t counts[COUNTS_WITH_HOOKS];
    _Atomic uint64_t hash; /* a sum over the seeds, so their order does not matter */
    _Atomic uint64_t running[JOBS_MAX];
};

static struct options options;
static char **arguments;
static struct shared *shared;
static int shared_fd;
static struct copies *copies; /* separately loaded copies of the plugin; never freed */
static struct workload *workload;
static const struct sim_hooks *hooks; /* for this state machine; NULL = none */
static uint64_t seed_now;

static void usage(FILE *to)
{
    fputs("usage: lockstep-sim --machine FILE.so [OPTIONS]\n"
          "  runs a state machine on simulated clusters, and injects disk, network and process faults\n"
          "  --seed N           run this seed only, and print its plan\n"
          "  --seeds N          the number of seeds to run (default 100)\n"
          "  --first-seed S     the seed to start with (default 1)\n"
          "  --minutes M        start no new seed after this many minutes\n"
          "  --second FILE.so   another version, to upgrade to and back from; each must restore the other's state\n"
          "  --commands FILE    commands to send, one per line; {1..9} becomes a number, {id} a unique one\n"
          "                     for entities, use the syntax of `lockstep propose`; prefix operator commands with \"! "
          "\"\n"
          "  --queries FILE     the same for queries\n"
          "  --slow             with kv: no faults, but slow disks, CPUs or links in every seed\n"
          "  --sustained        with kv: no faults, but a bulk load on disks with little bandwidth\n"
          "  --overload         with kv: more commands than the cluster can apply, also while the leader fails\n"
          "  --jobs N           the number of worker processes (default: the number of CPUs)\n"
          "  --keep-going       continue after a failed seed\n"
          "  --trace            print every event\n"
          "  --verbose          print a line for each seed\n"
          "  --brief            print a short summary instead of the statistics, unless a seed fails\n"
          "Exit: 0 all checks passed, 1 a check failed (the replay command is printed), 2 invalid usage or plugin.\n"
          "With --seed, a failed check aborts the process instead, so that a debugger stops there.\n",
          to);
}

static uint64_t now_us(clockid_t clock)
{
    struct timespec t;
    clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

/* --- one seed, in a worker ------------------------------------------------------------------------------------ */

static const char *death_reason(int signal_number)
{
    switch (signal_number) {
    case SIGPROF:
    case SIGXCPU: return "timeout: the simulation exceeded its limit of CPU time\n";
    case SIGALRM: return "timeout: the simulation is blocked\n";
    case SIGABRT: return ""; /* the failed check has printed its own reason */
    default: return "the simulation crashed\n";
    }
}

static const char *sim_mode_option(void)
{
    if (options.only_sustained) return " --sustained";
    if (options.only_overload) return " --overload";
    return options.only_slow ? " --slow" : "";
}

/* The last events and the counts of cases are for lockstep's developers. They would bury a user's result. */
static bool sim_runs_users_lines(void)
{
    return options.commands != NULL || options.queries != NULL;
}

static void sim_append_path(char *text, size_t capacity, const char *flag, const char *path)
{
    if (path != NULL) text_append(text, capacity, " %s %s", flag, text_shell_word(path).text);
}

/* On a fatal signal, print the last events and the seed. */
static void sim_on_fatal_signal(int number)
{
    char text[4096];
    signal(number, SIG_DFL);
    if (!sim_runs_users_lines()) trace_tail(&run_world()->trace, STDERR_FILENO);
    witness_print_recent(run_world(), STDERR_FILENO);

    text_format(text, sizeof text, "%sseed 0x%" PRIx64 " failed. To replay it: %s", death_reason(number), seed_now,
                hooks != NULL ? hooks->program : "lockstep-sim");
    sim_append_path(text, sizeof text, "--machine", options.machine);
    sim_append_path(text, sizeof text, "--second", options.second);
    sim_append_path(text, sizeof text, "--commands", options.commands);
    sim_append_path(text, sizeof text, "--queries", options.queries);
    text_append(text, sizeof text, "%s --seed 0x%" PRIx64 " --trace\n", sim_mode_option(), seed_now);

    ssize_t written = write(STDERR_FILENO, text, strlen(text));
    (void)written;
    raise(number);
}

static void sim_catch_signals(void)
{
    static const int numbers[] = {SIGABRT, SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGALRM, SIGPROF, SIGXCPU};
    for (size_t i = 0; i < sizeof numbers / sizeof numbers[0]; i++) signal(numbers[i], sim_on_fatal_signal);
}

/* Zero removes a limit. */
static void seed_limit_time(time_t cpu_seconds, unsigned wall_seconds)
{
    const struct itimerval timer = {.it_value.tv_sec = cpu_seconds};
    (void)setitimer(ITIMER_PROF, &timer, NULL);
    (void)alarm(wall_seconds);
}

static void seed_add_coverage(const struct coverage *coverage)
{
    shared->answers += coverage->answers;
    shared->rejections += coverage->rejections;

    for (unsigned i = 0; i < FAULTS; i++)
        if (coverage->has_fault[i]) shared->has_fault[i] = true;
    for (unsigned i = 0; i < LOCKSTEP_METHODS_MAX; i++)
        if (coverage->has_succeeded[i]) shared->has_succeeded[i] = true;
}

/* Call only between seeds, because the lookup resets the plugin's first copy. */
static const char *sim_machine_name(void)
{
    return copies_fresh(copies, 0)->name;
}

static bool runs_machine(const char *name)
{
    return strcmp(sim_machine_name(), name) == 0;
}

/* Run one seed, and add its statistics to the shared totals. Does not return if a check fails. */
static void seed_run_and_count(uint64_t seed)
{
    struct sim_plan plan;
    struct run_result result;
    plan_of_seed(&plan, seed);
    if (workload_calls(workload) != NULL) plan_use_own_service(&plan);
    if (hooks != NULL && hooks->adjust_plan != NULL) hooks->adjust_plan(&plan);
    if (options.only_slow) plan_only_slow(&plan);
    if (options.only_sustained) plan_only_sustained(&plan);
    if (options.only_overload) plan_only_overload(&plan);

    seed_now = seed;
    if (options.one_seed || options.trace) {
        plan_print(&plan, stdout);
        fflush(stdout);
    }

    seed_limit_time(SEED_CPU_SECONDS_MAX, SEED_WALL_SECONDS_MAX);
    uint64_t begin_us = now_us(CLOCK_PROCESS_CPUTIME_ID);
    run_seed(&plan, copies, workload, options.trace, &result);
    uint64_t cpu_us = now_us(CLOCK_PROCESS_CPUTIME_ID) - begin_us;
    seed_limit_time(0, 0);

    if (options.one_seed || options.verbose)
        printf("seed 0x%" PRIx64 ": hash %016" PRIx64 " %" PRIu64 " s in %" PRIu64 " ms; %u nodes, %" PRIu64
               " starts, %" PRIu64 " steps, %" PRIu64 " entries committed, %" PRIu64 " operations, recovery %" PRIu64
               " ms, %" PRIu64 " entries pulled%s\n",
               seed, result.hash, result.simulated_ns / SIM_S, cpu_us / 1000, plan.nodes, result.starts, result.steps,
               result.committed, result.operations, result.recovery_ns / SIM_MS, result.memory.entries,
               result.undecided > 0 ? ", a history too hard to judge" : "");

    uint64_t pair[2] = {seed, result.hash};
    shared->hash += trace_hash(0, pair, sizeof pair);
    shared->undecided += result.undecided;
    shared->repaired += result.repaired;
    shared->incarnations += result.incarnations;
    shared->healed += result.healed;
    shared->put_back += result.put_back;
    shared->operations += result.operations;
    shared->committed += result.committed;
    shared->starts += result.starts;
    shared->steps += result.steps;
    shared->simulated_us += result.simulated_ns / 1000;
    shared->cpu_us += cpu_us;

    shared->sharing += plan.shares_memory;
    shared->pulled += result.memory.entries;
    shared->beats += result.memory.beats;
    shared->page_acks += result.memory.acks;
    shared->lapped += result.memory.lapped;
    shared->falls += result.memory.falls;
    if (plan.observers > 0) shared->observing++;
    shared->observed += result.memory.observed;
    shared->observers_told += result.memory.observers_told;
    shared->observers_lapped += result.memory.observers_lapped;
    for (unsigned i = 0; i < COUNTS_WITH_HOOKS; i++) shared->counts[i] += result.counts[i];
    seed_add_coverage(&result.coverage);

    uint64_t recovery_us = result.recovery_ns / 1000, most = shared->recovery_us_max;
    while (recovery_us > most && !atomic_compare_exchange_weak(&shared->recovery_us_max, &most, recovery_us)) continue;
    shared->done++;
}

static _Noreturn void sim_run_seeds(unsigned job)
{
    for (;;) {
        if (shared->failed > 0 && !options.keep_going) break;
        if (now_us(CLOCK_MONOTONIC) >= shared->end_us) break;

        uint64_t i = shared->next++;
        if (i >= options.seeds) break;
        shared->running[job] = options.first_seed + i;
        seed_run_and_count(options.first_seed + i);
    }
    exit(0);
}

/* --- the canary ----------------------------------------------------------------------------------------------- */

/* Flushes do nothing and the power fails often, so a check must fail. */
static void canary_plan(struct sim_plan *plan, uint64_t seed)
{
    plan_of_seed(plan, seed);
    if (workload_calls(workload) != NULL) plan_use_own_service(plan);
    plan_spare_machine(plan); /* inject no faults into the state machine */
    plan->nodes = 3;
    plan->lying_disk = true;
    plan->faults_from_bootstrap = false;
    plan->fault_ns[FAULT_POWER_CUT] = 2 * SIM_S;
    plan->fault_ns[FAULT_ALL_DOWN] = 5 * SIM_S;
}

static _Noreturn void canary_run(uint64_t seed)
{
    struct sim_plan plan;
    struct run_result result;
    if (freopen("/dev/null", "w", stderr) == NULL) _exit(0);

    canary_plan(&plan, seed);
    seed_limit_time(SEED_CPU_SECONDS_MAX, SEED_WALL_SECONDS_MAX);
    run_seed(&plan, copies, workload, false, &result);
    _exit(0);
}

/* --- workers -------------------------------------------------------------------------------------------------- */

static _Noreturn void sim_worker_run(struct worker_task task)
{
    if (task.canary_seed != 0) canary_run(task.canary_seed);
    sim_run_seeds(task.job);
}

/* Returns the worker's pid, or -1 after printing the error. */
static pid_t sim_worker_spawn(struct worker_task task)
{
    const bool executes = !copies_survive_fork(copies);
    if (executes) {
        char text[64];
        text_format(text, sizeof text, "%d %u %" PRIu64, shared_fd, task.job, task.canary_seed);
        const int rc = setenv(WORKER_VARIABLE, text, 1);
        lk_assert(rc == 0);
    }

    fflush(stdout);
    const pid_t child = fork();
    if (child < 0) perror("lockstep-sim: fork");
    if (child != 0) return child;

    if (executes) {
        execv("/proc/self/exe", arguments);
        perror("lockstep-sim: exec");
        _exit(1);
    }

    if (task.canary_seed == 0) sim_catch_signals();
    sim_worker_run(task);
}

/* Whether this process is a worker that was executed. If so, set shared_fd. */
static bool sim_worker_read_task(struct worker_task *ret)
{
    const char *text = getenv(WORKER_VARIABLE);
    return text != NULL && sscanf(text, "%d %u %" SCNu64, &shared_fd, &ret->job, &ret->canary_seed) == 3;
}

/* --- all seeds ------------------------------------------------------------------------------------------------ */

/* Returns the first canary seed that failed a check; 0 = none did. Exits if a seed cannot be run. */
static uint64_t canary(void)
{
    for (uint64_t seed = 1; seed <= CANARY_SEEDS; seed++) {
        const pid_t child = sim_worker_spawn((struct worker_task){.canary_seed = seed});
        int status = 0;
        if (child < 0 || waitpid(child, &status, 0) != child) {
            perror("lockstep-sim: cannot run the canary");
            exit(1);
        }

        /* A failed check aborts. Any other way of dying proves nothing. */
        if (WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT) return seed;
        if (WIFSIGNALED(status)) fprintf(stderr, "canary seed %" PRIu64 ": %s", seed, death_reason(WTERMSIG(status)));
    }
    return 0;
}

/* Run the workers until all have exited. With --keep-going, a worker that dies is replaced. */
static void run_all(void)
{
    pid_t jobs[JOBS_MAX];
    unsigned alive = 0;
    for (unsigned job = 0; job < options.jobs; job++) {
        jobs[job] = sim_worker_spawn((struct worker_task){.job = job});
        if (jobs[job] > 0) alive++;
    }
    if (alive == 0) shared->failed++;

    while (alive > 0) {
        int status;
        pid_t child = waitpid(-1, &status, 0);
        if (child < 0) break;
        for (unsigned job = 0; job < options.jobs; job++) {
            if (jobs[job] != child) continue;
            alive--;
            if (WIFEXITED(status) && WEXITSTATUS(status) == 0) break;

            shared->failed++;
            printf("failed: seed 0x%" PRIx64 "\n", (uint64_t)shared->running[job]);
            if (!options.keep_going) break;
            jobs[job] = sim_worker_spawn((struct worker_task){.job = job});
            if (jobs[job] > 0) alive++;
            break;
        }
    }
}

static void summary_print(uint64_t real_us)
{
    uint64_t simulated_s = shared->simulated_us / 1000000;
    printf("%" PRIu64 " seeds, %" PRIu64 " failed; %" PRIu64 " simulated s in %" PRIu64 ".%" PRIu64 " s, %" PRIu64
           " per CPU second; %" PRIu64 " starts, %" PRIu64 " entries, %" PRIu64 " repaired, %" PRIu64
           " healed, %" PRIu64 " earlier files refused, %" PRIu64 " new incarnations, %" PRIu64
           " operations; slowest recovery %" PRIu64 " ms; %" PRIu64 " histories undecided; hash %016" PRIx64 "\n",
           shared->done + shared->failed, (uint64_t)shared->failed, simulated_s, real_us / 1000000,
           real_us / 100000 % 10, shared->cpu_us > 0 ? shared->simulated_us / shared->cpu_us : 0,
           (uint64_t)shared->starts, (uint64_t)shared->committed, (uint64_t)shared->repaired, (uint64_t)shared->healed,
           (uint64_t)shared->put_back, (uint64_t)shared->incarnations, (uint64_t)shared->operations,
           shared->recovery_us_max / 1000, (uint64_t)shared->undecided, (uint64_t)shared->hash);

    if (workload_calls(workload) != NULL)
        printf("%" PRIu64 " calls of the service were answered, %" PRIu64 " after a retry with an idempotency key\n",
               (uint64_t)shared->counts[COUNT_CALLS], (uint64_t)shared->counts[COUNT_REPEATED_KEYS]);
    if (sim_runs_users_lines()) return;

    printf("shared memory: %" PRIu64 " seeds; %" PRIu64 " entries pulled, %" PRIu64 " heartbeats, %" PRIu64
           " acks by slot; lapped %" PRIu64 " times, fell to TCP %" PRIu64 " times\n",
           (uint64_t)shared->sharing, (uint64_t)shared->pulled, (uint64_t)shared->beats, (uint64_t)shared->page_acks,
           (uint64_t)shared->lapped, (uint64_t)shared->falls);
    printf("observers: %" PRIu64 " seeds; %" PRIu64 " commands handed out, lapped %" PRIu64 " times, %" PRIu64
           " answers out of the log\n",
           (uint64_t)shared->observing, (uint64_t)shared->observed, (uint64_t)shared->observers_lapped,
           (uint64_t)shared->observers_told);

    static const char *const names[] = {
        [COUNT_FAILURES] = "failed calls",
        [COUNT_INTERRUPTED] = "interrupted queries",
        [COUNT_FORMAT_RAISES] = "format raises",
        [COUNT_UPGRADES] = "upgrades",
        [COUNT_REPAIRS] = "upgrades at a halt",
        [COUNT_VERSION_ROLLBACKS] = "version rollbacks",
        [COUNT_ROLLBACKS] = "rollbacks",
        [COUNT_SKIPS] = "skips",
        [COUNT_DIVERGENCES] = "differing replicas",
        [COUNT_WRONG_SNAPSHOTS] = "wrong snapshots",
        [COUNT_DIVERGED_REPLAYS] = "differing replays",
        [COUNT_STATE_TRANSFERS] = "state transfers",
        [COUNT_FLUSHES] = "memtable flushes",
        [COUNT_COMPACTIONS] = "compactions",
        [COUNT_COMPACTING_SEEDS] = "seeds with a compaction",
        [COUNT_WRITE_STALLS] = "write stalls",
        [COUNT_TABLE_FAULTS] = "reads of a corrupt SSTable",
        [COUNT_CONVERSIONS] = "converted states",
        [COUNT_TICKS] = "ticks",
        [COUNT_TICKS_AFTER_SKIP] = "ticks after a skip",
        [COUNT_LAGS] = "transfers past a slow replica",
        [COUNT_SLOW_ELECTIONS] = "elections on slow hardware",
        [COUNT_SLOW_RETURNS] = "slow followers caught up",
        [COUNT_SLOW_HANDOVERS] = "handovers by a slow leader",
        [COUNT_SLOW_BACKLOGS] = "tests of may_fail with a backlog",
        [COUNT_WATCHED] = "items watched",
        [COUNT_CALLS] = "calls",
        [COUNT_KEYS] = "keys",
        [COUNT_REPEATED_KEYS] = "answers after a repetition with a key",
        [COUNT_STUB_REPEATS] = "copies of stubs recognized",
        [COUNT_STUB_LATE_COPIES] = "rejected as too old",
        [COUNT_STUB_OTHER_NAMES] = "recognized under another name",
        [COUNT_STUB_DENIALS] = "calls of stubs not applied",
        [COUNT_TRACED_ANSWERED] = "traced commands answered from the log",
        [COUNT_TRACED_NOT_APPENDED] = "traced commands found not appended",
        [COUNT_STEPS] = "steps of streams",
        [COUNT_LARGE_STEPS] = "large steps",
        [COUNT_REPEATED_STEPS] = "steps repeated after a chunk",
        [COUNT_PROMISES] = "tests of may_fail",
        [COUNT_MOVES] = "changes of address",
        [COUNT_CLONES] = "cloned nodes",
        [COUNT_CLONE_LEADERS] = "leaders after a confirmed move",
        [COUNT_OLD_NODES_YIELDED] = "replaced nodes stopped",
        [COUNT_COPIES_YIELDED] = "mistaken recoveries stopped",
        [COUNT_OVER_QUOTA] = "refusals for the quota",
        [COUNT_RECALLED_KEYS] = "repetitions known by the entities' keys",
        [COUNT_AFTER_NOT_YET] = "commands applied after being told to try again",
    };
    static_assert(sizeof names / sizeof names[0] == COUNTS, "every count needs a name");

    for (unsigned i = 0; i < COUNTS; i++)
        printf("%s %" PRIu64 " %s", i == 0 ? "machines:" : ",", (uint64_t)shared->counts[i], names[i]);
    if (hooks != NULL) hooks->print_counts(sim_machine_name(), shared->counts);
    printf("\n");
}

/* Name the kinds of faults that a user knows from production. */
static void summary_print_faults(void)
{
    const _Atomic bool *has = shared->has_fault;
    const struct {
        const char *name;
        bool has_happened;
    } kinds[] = {
        {"crashes", has[FAULT_KILL] || has[FAULT_CHILDREN] || has[FAULT_CALL] || has[FAULT_COMMAND]},
        {"power failures", has[FAULT_POWER_CUT] || has[FAULT_ALL_DOWN]},
        {"network partitions", has[FAULT_ISOLATE] || has[FAULT_SPLIT] || has[FAULT_LINK]},
        {"disk faults", has[FAULT_FLUSH] || has[FAULT_FULL] || has[FAULT_ALL_FULL] || has[FAULT_CORRUPTION]},
        {"pauses", has[FAULT_PAUSE] || has[FAULT_ASLEEP] || has[FAULT_SLOW_DISK] || has[FAULT_SLOW_THREAD]},
        {"clock jumps", has[FAULT_WALL_CLOCK]},
    };

    unsigned count = 0;
    for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++)
        if (kinds[i].has_happened) printf("%s%s", count++ == 0 ? "faults: " : ", ", kinds[i].name);
    if (count > 0) printf("\n");
}

static void summary_print_brief(void)
{
    printf("simulated %" PRIu64 " cluster%s for %" PRIu64 " s in total: %" PRIu64 " calls were answered, %" PRIu64
           " of them with a rejection\n",
           (uint64_t)shared->done, shared->done == 1 ? "" : "s", shared->simulated_us / 1000000,
           (uint64_t)shared->answers, (uint64_t)shared->rejections);
    summary_print_faults();
}

/* A pass says nothing about a method that the clusters have always rejected, or that no client has reached. */
static void summary_warn_of_methods(void)
{
    bool is_named[LOCKSTEP_METHODS_MAX] = {0};

    for (const struct call_line *call = workload_calls(workload); call != NULL; call = call->next) {
        if (shared->has_succeeded[call->method] || is_named[call->method]) continue;

        is_named[call->method] = true;
        printf("warning: no simulated call of %s succeeded; simulate more clusters, or check the lines that it needs\n",
               strrchr(call->path, '/') + 1);
    }
}

/* Whether enough seeds had shared memory or observers, but no traffic took that path. The path is then untested. */
static bool memory_is_untested(void)
{
    bool is_untested =
        (shared->sharing >= SHARING_SEEDS_MIN && (shared->pulled == 0 || shared->page_acks == 0)) ||
        (shared->observing >= SHARING_SEEDS_MIN && (shared->observed == 0 || shared->observers_told == 0));
    if (is_untested) printf("no traffic went through shared memory, so that path is untested\n");
    return is_untested;
}

static bool hooked_cases_are_untested(void)
{
    return hooks != NULL &&
           hooks->is_untested(sim_machine_name(), shared->counts, shared->done, options.second != NULL);
}

/* Whether a run of kv has missed a kind of call to the simulated service (service.c). */
static bool service_is_untested(void)
{
    enum { SEEDS_MIN = 48 };
    bool is_untested = false;
    if (!runs_machine("kv") || shared->done < SEEDS_MIN) return false;
    for (unsigned i = COUNT_CALLS; i <= COUNT_REPEATED_STEPS; i++) is_untested |= shared->counts[i] == 0;
    if (is_untested) printf("a count of the service is 0: that case is untested\n");
    return is_untested;
}

/* Whether most seeds of a run of kv have kept their state in memory. */
static bool sstables_are_untested(void)
{
    enum { SEEDS_MIN = 48 };
    if (!runs_machine("kv") || shared->done < SEEDS_MIN) return false;

    bool is_untested = 2 * shared->counts[COUNT_COMPACTING_SEEDS] < shared->done;
    if (is_untested) printf("most seeds have compacted no SSTables: state on disk is untested\n");
    return is_untested;
}

/* Whether one of the checks of the slow phase has never run. */
static bool slowness_is_untested(void)
{
    enum { SEEDS_MIN = 48 };
    bool is_untested = false;
    if (shared->done < SEEDS_MIN) return false;
    for (unsigned i = COUNT_SLOW_ELECTIONS; i <= COUNT_SLOW_BACKLOGS; i++) is_untested |= shared->counts[i] == 0;
    if (is_untested) printf("a count of the slow phase is 0: that case is untested\n");
    return is_untested;
}

static bool sim_parse_number(const char *text, uint64_t *ret)
{
    char *end;
    errno = 0;
    *ret = strtoull(text, &end, 0);
    return errno == 0 && end != text && *end == 0 && text[0] != '-';
}

static bool sim_read_options(int argc, char **argv)
{
    static const struct option longs[] = {
        {"machine", required_argument, NULL, 'm'},
        {"second", required_argument, NULL, '2'},
        {"seed", required_argument, NULL, 's'},
        {"seeds", required_argument, NULL, 'n'},
        {"first-seed", required_argument, NULL, 'f'},
        {"minutes", required_argument, NULL, 't'},
        {"commands", required_argument, NULL, 'c'},
        {"queries", required_argument, NULL, 'q'},
        {"jobs", required_argument, NULL, 'j'},
        {"keep-going", no_argument, NULL, 'k'},
        {"slow", no_argument, NULL, 'S'},
        {"sustained", no_argument, NULL, 'U'},
        {"overload", no_argument, NULL, 'O'},
        {"trace", no_argument, NULL, 'T'},
        {"verbose", no_argument, NULL, 'v'},
        {"brief", no_argument, NULL, 'b'},
        {"help", no_argument, NULL, 'h'},
        {NULL, 0, NULL, 0},
    };

    long processors = sysconf(_SC_NPROCESSORS_ONLN);
    uint64_t jobs = processors > 0 ? (uint64_t)processors : 1;
    options = (struct options){.first_seed = 1, .seeds = 100};

    int option;
    bool good = true;
    while (good && (option = getopt_long(argc, argv, "", longs, NULL)) != -1) {
        switch (option) {
        case 'm': options.machine = optarg; break;
        case '2': options.second = optarg; break;
        case 's':
            good = sim_parse_number(optarg, &options.first_seed);
            options.one_seed = true;
            break;
        case 'n': good = sim_parse_number(optarg, &options.seeds); break;
        case 'f': good = sim_parse_number(optarg, &options.first_seed); break;
        case 't': good = sim_parse_number(optarg, &options.minutes); break;
        case 'c': options.commands = optarg; break;
        case 'q': options.queries = optarg; break;
        case 'j': good = sim_parse_number(optarg, &jobs); break;
        case 'k': options.keep_going = true; break;
        case 'S': options.only_slow = true; break;
        case 'O': options.only_overload = true; break;
        case 'U': options.only_sustained = true; break;
        case 'T':
            options.trace = true;
            setvbuf(stdout, NULL, _IOLBF, 0); /* keep the last lines even after a crash */
            break;
        case 'v': options.verbose = true; break;
        case 'b': options.brief = true; break;
        case 'h': usage(stdout); exit(0);
        default: good = false;
        }
        if (!good && option != '?') fprintf(stderr, "lockstep-sim: '%s' is not a number\n", optarg);
    }

    if (options.one_seed) options.seeds = 1;
    if (jobs > options.seeds) jobs = options.seeds;
    if (jobs > JOBS_MAX) jobs = JOBS_MAX;
    options.jobs = jobs > 0 ? (unsigned)jobs : 1;

    if (good && optind < argc) fprintf(stderr, "lockstep-sim: %s: unexpected argument\n", argv[optind]);
    if (good && options.machine == NULL) fprintf(stderr, "lockstep-sim: --machine FILE.so is missing\n");
    return good && optind == argc && options.machine != NULL;
}

int sim_program_run(int argc, char **argv, const struct sim_hooks *(*find_hooks)(const char *machine))
{
    char why[2048] = "";
    if (!sim_read_options(argc, argv)) {
        usage(stderr);
        return 2;
    }

    /* Go turns a nil dereference into a panic, and passes other signals on to the handlers that it finds at load time.
     * So these must be installed first. */
    struct worker_task task = {0};
    const bool is_worker = sim_worker_read_task(&task);
    if (options.one_seed || (is_worker && task.canary_seed == 0)) sim_catch_signals();
    arguments = argv;

    if (copies_open(options.machine, SIM_COPIES, &copies, why, sizeof why) != 0 ||
        (options.second != NULL && copies_open_second(copies, options.second, why, sizeof why) != 0)) {
        fprintf(stderr, "lockstep-sim: %s\n", why);
        return 2;
    }
    if (sim_mode_option()[0] != 0 && (!runs_machine("kv") || options.commands != NULL)) {
        fprintf(stderr, "lockstep-sim:%s sets the load itself, so it needs --machine kv.so and no --commands\n",
                sim_mode_option());
        return 2;
    }

    if (find_hooks != NULL) hooks = find_hooks(sim_machine_name());
    workload = workload_open(copies_fresh(copies, 0), hooks, options.commands, options.queries, why, sizeof why);
    if (workload == NULL) {
        fprintf(stderr, "lockstep-sim: %s\n", why);
        return 2;
    }

    /* Keep freed memory, so that the next world needs no fresh pages from the kernel. */
    mallopt(M_MMAP_THRESHOLD, 1 << 30);
    mallopt(M_TRIM_THRESHOLD, 1 << 30);

    if (!is_worker) shared_fd = memfd_create("lockstep-sim", 0);
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, shared_fd, 0);
    if (shared == MAP_FAILED || ftruncate(shared_fd, sizeof *shared) != 0) {
        perror("lockstep-sim: shared memory");
        return 2;
    }
    if (is_worker) sim_worker_run(task);

    uint64_t begin_us = now_us(CLOCK_MONOTONIC);
    shared->end_us = options.minutes > 0 ? begin_us + options.minutes * 60000000 : UINT64_MAX;

    /* A single seed runs in this process, so that gdb works. */
    if (options.one_seed) {
        seed_run_and_count(options.first_seed);
        return 0;
    }

    uint64_t found = canary();
    if (found == 0) {
        printf("the canary was not found: no check failed in %d seeds on disks that ignore flushes\n", CANARY_SEEDS);
        return 1;
    }
    if (!options.brief)
        printf("machine %s %s; the canary (disks that lie) was found at its seed %" PRIu64 "\n",
               copies_fresh(copies, 0)->name, copies_fresh(copies, 0)->version, found);

    run_all();
    if (options.brief && shared->failed == 0)
        summary_print_brief();
    else
        summary_print(now_us(CLOCK_MONOTONIC) - begin_us);
    if (shared->failed == 0) summary_warn_of_methods();

    if (options.only_sustained || options.only_overload) return shared->failed == 0 ? 0 : 1;
    if (options.only_slow) return shared->failed == 0 && !slowness_is_untested() ? 0 : 1;
    if (shared->failed != 0) return 1;

    const bool is_untested =
        memory_is_untested() || hooked_cases_are_untested() || service_is_untested() || sstables_are_untested();
    return is_untested ? 1 : 0;
}
