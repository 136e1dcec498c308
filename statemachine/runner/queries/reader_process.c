/* SPDX-License-Identifier: Apache-2.0 */
/* reader_process.c - see reader_process.h.
 *
 * fork() gives a reader the memtable, the mapped SSTables and the plugin's static variables as they are between two
 * entries. The kernel copies a page when either process changes it, and keeps a deleted SSTable while it is mapped.
 *
 * A confined runner cannot signal another process. So a reader ends itself: after its last query, when the caller
 * has left, at its alarm, or with its parent. The node kills whatever is left of the process group (X12). */
#include "statemachine/runner/queries/reader_process.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/clock.h"
#include "statemachine/runner/faults/crash.h"
#include "statemachine/runner/snapshots/shared_mappings.h"

enum {
    UNMEASURED_NS = 1000000, /* most queries end within this time, and so cause no system call */
    BACKTRACE_US = 100000,   /* between the alarm that records a backtrace and the one that ends the reader */
    OOM_SCORE_MAX = 1000,

    /* The thread looks for a reader's answer after this fraction of the newest query's age, within these limits. */
    POLL_DIVISOR = 16,
    POLL_NS_MIN = 100000,
    POLL_NS_MAX = 50000000,
};

/* Defined by every sanitizer that replaces malloc(), also if it is preloaded for a plugin. */
extern size_t __sanitizer_get_allocated_size(const volatile void *memory) __attribute__((weak));

/* --- the time slice --- */

static struct thread_usage thread_usage_read(void)
{
    struct rusage usage = {0};
    (void)getrusage(RUSAGE_THREAD, &usage);
    return (struct thread_usage){clock_read_ns(CLOCK_THREAD_CPUTIME_ID), (uint64_t)usage.ru_nvcsw};
}

static bool reader_process_should_defer(void *context, uint64_t began_ns, uint64_t poll_number)
{
    struct reader_processes *readers = context;
    if (poll_number == 1) {
        readers->check_ns = began_ns + UNMEASURED_NS;
        readers->has_baseline = false;
    }

    const uint64_t now_ns = clock_read_ns(CLOCK_BOOTTIME);
    if (now_ns < readers->check_ns) return false;

    const struct thread_usage usage = thread_usage_read();
    if (!readers->has_baseline) {
        readers->baseline = usage;
        readers->has_baseline = true;
        readers->check_ns = began_ns + readers->slice_ns;
        return false;
    }

    /* Time in which the thread was only preempted does not count, because a fork would add to the host's load. */
    const bool has_blocked = usage.sleeps != readers->baseline.sleeps;
    const uint64_t used_ns = has_blocked ? now_ns - began_ns : UNMEASURED_NS + usage.cpu_ns - readers->baseline.cpu_ns;
    if (used_ns >= readers->slice_ns) return true;

    readers->check_ns = now_ns + readers->slice_ns - used_ns;
    return false;
}

/* --- in the reader --- */

static void reader_process_set_alarm(uint64_t timeout_ns)
{
    const struct itimerval alarm = {
        .it_value = {(time_t)(timeout_ns / 1000000000), (suseconds_t)(timeout_ns % 1000000000 / 1000)},
        .it_interval = {0, BACKTRACE_US}};
    (void)setitimer(ITIMER_REAL, &alarm, NULL);
}

/* Exit without the hooks that sanitizers attach to _exit(), which wait for threads that do not exist here. */
_Noreturn static void reader_process_exit(int status)
{
    for (;;) (void)syscall(SYS_exit_group, status);
}

static void reader_process_abandon(void *context)
{
    (void)context;
    reader_process_exit(0);
}

/* The first steps of every fork. */
static void reader_process_begin(const struct reader_processes *readers, pid_t parent, const char *name)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0);
    if (getppid() != parent) reader_process_exit(1); /* the runner died before the line above */

    (void)prctl(PR_SET_NAME, name);
    if (readers->oom_score_fd >= 0) (void)close(readers->oom_score_fd);

    /* A client can repeat a query that crashes, and must not fill the disk that way. */
    (void)setrlimit(RLIMIT_CORE, &(struct rlimit){0, 0});
}

_Noreturn static void reader_process_main(const struct reader_processes *readers, struct runner *runner)
{
    runner_reader_enter(runner);
    struct channel_board *board = runner_channel(runner)->board;
    crash_watch_reader(board);
    if (board->cpu_limit_ms != 0) crash_limit_reader_cpu(board->cpu_limit_ms);

    do {
        reader_process_set_alarm(readers->timeout_ns);
        runner_reader_answer(runner);
        reader_process_set_alarm(0);
    } while (runner_reader_await_query(runner));
    reader_process_exit(0);
}

/* --- in the runner --- */

static void reader_processes_set_oom_score(const struct reader_processes *readers, int score)
{
    char text[16];
    const int bytes = snprintf(text, sizeof text, "%d", score);
    if (readers->oom_score_fd >= 0) (void)!write(readers->oom_score_fd, text, (size_t)bytes);
}

/* Returns the pid or a negative errno, and 0 in the fork. */
static int reader_process_fork(struct reader_processes *readers, const char *name)
{
    const pid_t parent = getpid();

    /* The OOM killer must choose a reader before the runner. A confined reader cannot open the file with its score, so
     * it inherits the score instead. */
    reader_processes_hold_forks(readers);
    reader_processes_set_oom_score(readers, OOM_SCORE_MAX);

    const uint64_t before_ns = clock_read_ns(CLOCK_THREAD_CPUTIME_ID);
    const pid_t pid = fork();
    if (pid == 0) {
        reader_process_begin(readers, parent, name);
        return 0;
    }
    const int result = pid > 0 ? pid : -errno;

    reader_processes_set_oom_score(readers, readers->oom_score);
    reader_processes_allow_forks(readers);

    /* A fork takes longer the more memory there is. It is only worthwhile for a query that takes longer still. */
    const uint64_t fork_ns = clock_read_ns(CLOCK_THREAD_CPUTIME_ID) - before_ns;
    readers->slice_ns = MAX(READER_SLICE_NS_MIN, 2 * fork_ns);
    return result;
}

static int reader_process_start(void *context, struct runner *runner)
{
    struct reader_processes *readers = context;
    const int result = reader_process_fork(readers, "ls-reader");
    if (result == 0) reader_process_main(readers, runner);

    readers->queried_ns = clock_read_ns(CLOCK_BOOTTIME);
    return result;
}

static int reader_process_fork_snapshot(void *context, struct channel_board *board)
{
    const int result = reader_process_fork(context, "ls-snapshot");
    if (result == 0) crash_watch_reader(board);
    return result;
}

static bool reader_process_has_ended(void *context, int reader, struct machine_fault *ret_fault)
{
    (void)context;

    /* If the plugin ignores SIGCHLD or reaps children itself, this fails once the reader is gone. */
    int status = 0;
    if (waitpid(reader, &status, WNOHANG) == 0) return false;

    if (!WIFSIGNALED(status))
        *ret_fault = (struct machine_fault){CALL_QUERY, CAUSE_EXIT, WEXITSTATUS(status)};
    else if (WTERMSIG(status) == SIGALRM)
        *ret_fault = (struct machine_fault){CALL_QUERY, CAUSE_CALL_TIMEOUT, 0};
    else if (WTERMSIG(status) == SIGSYS) /* abort() under confinement */
        *ret_fault = (struct machine_fault){CALL_QUERY, CAUSE_SIGNAL, SIGABRT};
    else
        *ret_fault = (struct machine_fault){CALL_QUERY, CAUSE_SIGNAL, WTERMSIG(status)};
    return true;
}

static void reader_process_on_resume(void *context)
{
    struct reader_processes *readers = context;
    readers->queried_ns = clock_read_ns(CLOCK_BOOTTIME);
}

/* How many lines of a file match; -1 = it cannot be read. */
static long process_file_count_lines(const char *path, bool (*matches)(const char *line))
{
    FILE *file = fopen(path, "re");
    if (file == NULL) return -1;

    long count = 0;
    char *line = NULL;
    size_t capacity = 0;
    while (getline(&line, &capacity, file) > 0) count += matches(line);
    if (!feof(file)) count = -1;

    free(line);
    (void)fclose(file);
    return count;
}

/* For /proc/self/status. */
static bool process_line_shows_own_threads(const char *line)
{
    static const char label[] = "Threads:";
    return strncmp(line, label, strlen(label)) == 0 && strtol(line + strlen(label), NULL, 10) <= RUNNER_THREADS;
}

/* A fork lacks the plugin's other threads, for which a command might wait. And what it writes into the plugin's shared
 * mappings would change the real state. */
static bool reader_process_is_isolated(void *context, unsigned channel_count)
{
    (void)context;
    if (shared_mappings_find(channel_count, &(struct mapping_name){})) return false;
    return process_file_count_lines("/proc/self/status", process_line_shows_own_threads) == 1;
}

uint64_t reader_processes_poll_ns(const struct reader_processes *readers)
{
    const uint64_t age_ns = clock_read_ns(CLOCK_BOOTTIME) - readers->queried_ns;
    return MIN(MAX(age_ns / POLL_DIVISOR, POLL_NS_MIN), POLL_NS_MAX);
}

void reader_processes_hold_forks(struct reader_processes *readers)
{
    if (__sanitizer_get_allocated_size != NULL) pthread_mutex_lock(&readers->fork_lock);
}

void reader_processes_allow_forks(struct reader_processes *readers)
{
    if (__sanitizer_get_allocated_size != NULL) pthread_mutex_unlock(&readers->fork_lock);
}

void reader_processes_open(struct reader_processes *readers, uint64_t timeout_ns)
{
    *readers = (struct reader_processes){
        .ops = {readers, reader_process_should_defer, reader_process_start, reader_process_has_ended,
                reader_process_on_resume, reader_process_abandon, reader_process_is_isolated,
                .fork_snapshot = reader_process_fork_snapshot, .set_alarm = reader_process_set_alarm},
        .timeout_ns = timeout_ns,
        .slice_ns = READER_SLICE_NS_MIN,
        .oom_score_fd = open("/proc/self/oom_score_adj", O_RDWR | O_CLOEXEC),
    };
    pthread_mutex_init(&readers->fork_lock, NULL);

    char score[16] = "";
    if (readers->oom_score_fd >= 0) (void)!read(readers->oom_score_fd, score, sizeof score - 1);
    readers->oom_score = (int)strtol(score, NULL, 10);
}
