/* SPDX-License-Identifier: Apache-2.0 */
/* test_threads.c - parking, the node's threads, the loop's iterations, and the diagnostics.
 * No wake-up is lost, and no thread waits for a slow thread. */
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#include "server/log/diagnostics.h"
#include "server/loop/loop.h"
#include "base/park.h"
#include "server/loop/threads.h"
#include "tests/support/unit.h"

static uint64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000 + (uint64_t)now.tv_nsec;
}

static _Thread_local uint64_t slept_ns; /* the sum of the sleeps that this thread has asked for */

int __real_nanosleep(const struct timespec *span, struct timespec *left);
int __wrap_nanosleep(const struct timespec *span, struct timespec *left);

int __wrap_nanosleep(const struct timespec *span, struct timespec *left)
{
    slept_ns += (uint64_t)span->tv_sec * 1000000000 + (uint64_t)span->tv_nsec;
    return __real_nanosleep(span, left);
}

static void sleep_ms(long ms)
{
    nanosleep(&(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000}, NULL);
}

/* --- park --- */

TEST(wake_before_sleep_makes_it_return_at_once)
{
    struct park park = {0};
    park_wake(&park);
    park_sleep(&park, UINT64_MAX); /* a lost wake-up hangs here */
}

TEST(sleep_ends_when_its_time_has_come)
{
    struct park park = {0};
    uint64_t from = now_ns();
    park_sleep(&park, 20000000);
    ck_assert_uint_ge(now_ns() - from, 19000000);
}

struct ping {
    struct park here, there;
    _Atomic uint64_t asked, answered;
    uint64_t rounds;
};

static void *answer(void *context)
{
    struct ping *ping = context;
    while (atomic_load(&ping->answered) < ping->rounds) {
        if (atomic_load(&ping->asked) == atomic_load(&ping->answered)) {
            park_sleep(&ping->there, UINT64_MAX);
            continue;
        }
        atomic_fetch_add(&ping->answered, 1);
        park_wake(&ping->here);
    }
    return NULL;
}

TEST(no_wake_up_is_lost_between_two_threads)
{
    static struct ping ping;
    pthread_t thread;
    ping.rounds = unit_rounds(20000);
    ck_assert_int_eq(park_thread_start(&thread, "test", answer, &ping), 0);
    for (uint64_t i = 1; i <= ping.rounds; i++) {
        atomic_store(&ping.asked, i);
        park_wake(&ping.there);
        while (atomic_load(&ping.answered) < i) park_sleep(&ping.here, UINT64_MAX); /* a lost wake-up hangs here */
    }
    pthread_join(thread, NULL);
}

/* --- threads --- */

struct workers {
    _Atomic uint64_t calls[NODE_THREADS];
    _Atomic uint64_t again_ns; /* the work function's return value */
};

static uint64_t count_calls(void *context, enum node_thread thread)
{
    struct workers *workers = context;
    atomic_fetch_add(&workers->calls[thread], 1);
    return atomic_load(&workers->again_ns);
}

TEST(each_thread_runs_once_at_start_and_once_a_wake)
{
    static struct workers workers;
    struct threads *threads;
    atomic_store(&workers.again_ns, UINT64_MAX);
    ck_assert_int_eq(threads_open(count_calls, &workers, &threads), 0);
    for (enum node_thread thread = NODE_JOURNAL; thread < NODE_THREADS; thread++) {
        while (atomic_load(&workers.calls[thread]) == 0) sleep_ms(1);
        sleep_ms(5);
        ck_assert_uint_eq(atomic_load(&workers.calls[thread]), 1);
        threads_wake(threads, thread);
        while (atomic_load(&workers.calls[thread]) == 1) sleep_ms(1);
        sleep_ms(5);
        ck_assert_uint_eq(atomic_load(&workers.calls[thread]), 2);
    }
    ck_assert_uint_eq(atomic_load(&workers.calls[NODE_LOOP]), 0);
    threads_close(threads);
}

TEST(thread_runs_again_after_the_time_it_asked_for)
{
    static struct workers workers;
    struct threads *threads;
    atomic_store(&workers.again_ns, 1000000);
    uint64_t from_ns = now_ns();
    ck_assert_int_eq(threads_open(count_calls, &workers, &threads), 0);
    while (atomic_load(&workers.calls[NODE_JOURNAL]) < 10) sleep_ms(1);
    threads_close(threads);
    uint64_t elapsed_ms = (now_ns() - from_ns) / 1000000;
    ck_assert_uint_ge(elapsed_ms, 9);
    ck_assert_uint_le(atomic_load(&workers.calls[NODE_JOURNAL]), elapsed_ms + 2);
}

/* --- loop --- */

struct iterations {
    struct loop *loop;
    const struct node_env *env;
    uint64_t iterations, end_at;
    uint64_t deadline_ns; /* after the iteration; 0 = none */
    unsigned stops;
    uint64_t wakes_left;
};

static uint64_t run_iteration(void *context)
{
    struct iterations *t = context;
    if (++t->iterations >= t->end_at) loop_end(t->loop);
    if (t->wakes_left > 0) {
        t->wakes_left--;
        t->env->wake(t->env->context, NODE_LOOP);
    }
    return t->deadline_ns == 0 ? UINT64_MAX : t->env->now_ns(t->env->context) + t->deadline_ns;
}

static void take_stop(void *context, int number)
{
    struct iterations *t = context;
    t->stops += number == SIGTERM || number == SIGINT;
    t->end_at = 0;
}

static struct diagnostics *quiet_log(void)
{
    struct diagnostics *log;
    ck_assert_int_eq(diagnostics_open("n1", open("/dev/null", O_WRONLY | O_CLOEXEC), 0, &log), 0);
    return log;
}

static struct iterations iterations_open(struct diagnostics *log)
{
    struct iterations t = {.end_at = UINT64_MAX};
    ck_assert_int_eq(loop_open(log, &t.loop), 0);
    t.env = loop_env(t.loop);
    return t;
}

static void iterations_run(struct iterations *t)
{
    loop_run(t->loop, &(struct loop_owner){.context = t, .iterate = run_iteration, .stop = take_stop});
}

TEST(iteration_comes_at_its_deadline)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    t.deadline_ns = 5000000;
    t.end_at = 11;
    uint64_t from = now_ns();
    iterations_run(&t);
    ck_assert_uint_ge(now_ns() - from, 10 * UINT64_C(4000000));
    loop_close(t.loop);
    diagnostics_close(log);
}

TEST(wake_within_an_iteration_makes_another_iteration)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    t.wakes_left = 1000;
    t.end_at = 1001; /* without deadline: only wakes make iterations */
    iterations_run(&t);
    ck_assert_uint_eq(t.iterations, 1001);
    loop_close(t.loop);
    diagnostics_close(log);
}

struct asker {
    struct iterations *iterations;
    uv_async_t reader; /* stands for a socket: called back in the middle of the loop's sleep */
    uint64_t asked;
};

static void send_request(uv_timer_t *timer)
{
    struct asker *a = timer->data;
    (void)uv_async_send(&a->reader);
}

static void ask(uv_async_t *reader)
{
    struct asker *a = reader->data;
    a->asked++;
    a->iterations->env->wake(a->iterations->env->context, NODE_LOOP);
    if (a->asked == 20) loop_end(a->iterations->loop);
}

TEST(what_a_callback_asks_for_costs_one_iteration)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    struct asker a = {.iterations = &t};
    uv_timer_t timer;
    ck_assert_int_eq(uv_async_init(loop_uv(t.loop), &a.reader, ask), 0);
    ck_assert_int_eq(uv_timer_init(loop_uv(t.loop), &timer), 0);
    a.reader.data = timer.data = &a;
    ck_assert_int_eq(uv_timer_start(&timer, send_request, 5, 5), 0);
    iterations_run(&t);
    ck_assert_uint_eq(a.asked, 20);
    ck_assert_uint_le(t.iterations, 2 * a.asked + 2); /* one iteration before each request and one to serve it */
    uv_close((uv_handle_t *)&a.reader, NULL);
    uv_close((uv_handle_t *)&timer, NULL);
    loop_close(t.loop);
    diagnostics_close(log);
}

struct knocker {
    const struct node_env *env;
    const uint64_t rounds;
    _Atomic uint64_t knocks;
    uint64_t seen;
    struct loop *loop;
};

static void *knock(void *context)
{
    struct knocker *k = context;
    for (uint64_t i = 1; i <= k->rounds; i++) {
        atomic_fetch_add(&k->knocks, 1);
        k->env->wake(k->env->context, NODE_LOOP);
        if (i % 64 == 0) sleep_ms(1); /* let the loop fall asleep now and then */
    }
    return NULL;
}

static uint64_t hear(void *context)
{
    struct knocker *k = context;
    k->seen = atomic_load(&k->knocks);
    if (k->seen == k->rounds) loop_end(k->loop); /* a lost wake-up makes the test time out */
    return UINT64_MAX;
}

static void no_stop(void *context, int number)
{
    (void)context;
    (void)number;
}

TEST(no_wake_up_of_the_loop_is_lost)
{
    struct diagnostics *log = quiet_log();
    struct knocker k = {.rounds = unit_rounds(20000)};
    pthread_t thread;
    ck_assert_int_eq(loop_open(log, &k.loop), 0);
    k.env = loop_env(k.loop);
    ck_assert_int_eq(park_thread_start(&thread, "test", knock, &k), 0);
    loop_run(k.loop, &(struct loop_owner){.context = &k, .iterate = hear, .stop = no_stop});
    ck_assert_uint_eq(k.seen, k.rounds);
    pthread_join(thread, NULL);
    loop_close(k.loop);
    diagnostics_close(log);
}

static void *send_sigterm(void *context)
{
    struct sigaction action;
    (void)context;
    do sleep_ms(20);
    while (sigaction(SIGTERM, NULL, &action) == 0 && action.sa_handler == SIG_DFL); /* until the loop runs */
    kill(getpid(), SIGTERM);
    return NULL;
}

TEST(sigterm_is_told_and_ends_nothing_by_itself)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    pthread_t thread;
    ck_assert_int_eq(park_thread_start(&thread, "test", send_sigterm, NULL), 0);
    iterations_run(&t);
    ck_assert_uint_eq(t.stops, 1);
    pthread_join(thread, NULL);
    loop_close(t.loop);
    diagnostics_close(log);
}

struct pauses {
    const struct node_env *env;
    _Atomic uint64_t count;
    uint64_t shortest_ns;
    bool ended;
};

static uint64_t pause_until_the_end(void *context, enum node_thread thread)
{
    struct pauses *p = context;
    if (thread != NODE_SNAPSHOTS) return UINT64_MAX;
    while (!p->ended) {
        uint64_t from = now_ns();
        p->ended = !p->env->pause(p->env->context, 2000000);
        if (now_ns() - from < p->shortest_ns) p->shortest_ns = now_ns() - from;
        atomic_fetch_add(&p->count, 1);
    }
    return UINT64_MAX;
}

TEST(a_pause_takes_its_time_and_says_when_the_threads_end)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    static struct pauses p = {.shortest_ns = UINT64_MAX};
    p.env = t.env;
    ck_assert_int_eq(loop_threads_open(t.loop, pause_until_the_end, &p), 0);
    while (atomic_load(&p.count) < 3) sleep_ms(1);
    loop_threads_close(t.loop);
    ck_assert(p.ended);
    ck_assert_uint_ge(p.shortest_ns, 2000000);
    loop_close(t.loop);
    diagnostics_close(log);
}

/* A node that has something for the journal in every iteration. */
struct writes {
    struct loop *loop;
    pthread_t first_thread;
    bool is_quick;
    uint64_t end_at;
    _Atomic bool hangs; /* a write by the first thread does not return */
    _Atomic uint64_t asked, written, by_loop;
    uint64_t stood_in, stops; /* not atomic: only one thread at a time may be the loop */
};

static bool writes_are_quick(void *context)
{
    return ((struct writes *)context)->is_quick;
}

static uint64_t writes_work(void *context, enum node_thread thread)
{
    struct writes *w = context;
    const struct node_env *env = loop_env(w->loop);
    sigset_t all, before;
    if (thread != NODE_JOURNAL) return UINT64_MAX;
    if (pthread_equal(pthread_self(), w->first_thread)) {
        w->by_loop++;
        sigfillset(&all);
        pthread_sigmask(SIG_SETMASK, &all, &before); /* like a thread that waits for a disk */
        while (w->hangs) sleep_ms(1);
        pthread_sigmask(SIG_SETMASK, &before, NULL);
    }
    w->written = w->asked;
    env->wake(env->context, NODE_LOOP);
    return UINT64_MAX;
}

static uint64_t writes_iterate(void *context)
{
    struct writes *w = context;
    const struct node_env *env = loop_env(w->loop);
    bool is_stand_in = !pthread_equal(pthread_self(), w->first_thread);
    if (is_stand_in && w->hangs && ++w->stood_in == 3) kill(getpid(), SIGTERM);
    if (w->written < w->asked) return w->hangs ? env->now_ns(env->context) + 1000000 : UINT64_MAX;
    if (w->asked >= w->end_at && !w->hangs && !is_stand_in) loop_end(w->loop);
    w->asked++;
    env->wake(env->context, NODE_JOURNAL); /* if this wake-up is lost, the test times out */
    return UINT64_MAX;
}

static void writes_stop(void *context, int number)
{
    struct writes *w = context;
    w->stops += number == SIGTERM || number == SIGINT;
    w->hangs = false;
}

static void writes_run(struct writes *w)
{
    struct diagnostics *log = quiet_log();
    w->first_thread = pthread_self();
    w->end_at = unit_rounds(2000);
    ck_assert_int_eq(loop_open(log, &w->loop), 0);
    ck_assert_int_eq(loop_threads_open(w->loop, writes_work, w), 0);
    loop_run(w->loop,
             &(struct loop_owner){
                 .context = w, .iterate = writes_iterate, .stop = writes_stop, .journal_is_quick = writes_are_quick});
    loop_threads_close(w->loop);
    loop_close(w->loop);
    diagnostics_close(log);
}

TEST(the_loop_writes_the_journal_itself_only_if_the_disk_is_quick)
{
    struct writes quick = {.is_quick = true}, slow = {.is_quick = false};
    writes_run(&quick);
    writes_run(&slow);
    ck_assert_uint_gt(quick.by_loop, 0);
    ck_assert_uint_eq(slow.by_loop, 0);
}

TEST(iterations_and_signals_go_on_while_the_loops_own_write_hangs)
{
    struct writes w = {.is_quick = true, .hangs = true};
    writes_run(&w);
    ck_assert_uint_ge(w.stood_in, 3);
    ck_assert_uint_eq(w.stops, 1);
}

static void *open_when_told(void *context)
{
    _Atomic int *fd = context;
    while (atomic_load_explicit(fd, memory_order_relaxed) == 0) {
    }
    *fd = open("/dev/null", O_RDONLY | O_CLOEXEC);
    return NULL;
}

/* Only the kernel orders the two threads. ThreadSanitizer reports a race unless tsan_close.c tells it of the close. */
TEST(another_thread_may_reuse_a_pipe_descriptor_that_libuv_has_closed)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    _Atomic int reused = 0;
    pthread_t thread;
    uv_pipe_t reader;
    int ends[2];
    ck_assert_int_eq(park_thread_start(&thread, "test", open_when_told, &reused), 0);
    ck_assert_int_eq(pipe(ends), 0);
    close(ends[1]);
    ck_assert_int_eq(uv_pipe_init(loop_uv(t.loop), &reader, 0), 0);
    ck_assert_int_eq(uv_pipe_open(&reader, ends[0]), 0);
    uv_close((uv_handle_t *)&reader, NULL);
    atomic_store_explicit(&reused, -1, memory_order_relaxed);
    pthread_join(thread, NULL);
    ck_assert_int_eq(reused, ends[0]);
    close(reused);
    loop_close(t.loop);
    diagnostics_close(log);
}

TEST(clocks_and_randomness_are_real)
{
    struct diagnostics *log = quiet_log();
    struct iterations t = iterations_open(log);
    uint64_t before = t.env->now_ns(t.env->context);
    sleep_ms(2);
    ck_assert_uint_ge(t.env->now_ns(t.env->context), before + 1000000);
    ck_assert_uint_ge(t.env->wall_ns(t.env->context), UINT64_C(1600000000000000000));
    ck_assert_uint_ne(t.env->random(t.env->context), t.env->random(t.env->context));
    loop_close(t.loop);
    diagnostics_close(log);
}

/* --- log --- */

/* Read until `words` have come. diagnostics_close() would not wait for a slow writer. */
static void read_until(int fd, char *text, size_t capacity, const char *words)
{
    text[0] = 0;
    for (size_t at = 0; strstr(text, words) == NULL; text[at] = 0) {
        ssize_t n = read(fd, text + at, capacity - 1 - at);
        ck_assert_int_gt(n, 0);
        at += (size_t)n;
    }
}

TEST(line_has_time_level_node_module_and_text)
{
    int ends[2];
    char text[4096];
    struct diagnostics *log;
    ck_assert_int_eq(pipe(ends), 0);
    ck_assert_int_eq(diagnostics_open("n2", ends[1], 0, &log), 0);
    diagnostics_line(log, NODE_LOG_DEBUG, "node", "not shown");
    diagnostics_format(log, NODE_LOG_INFO, "node", "elected: term=%d", 7);
    diagnostics_line(log, NODE_LOG_ERROR, "journal", "a\nb\x1b[31m");
    read_until(ends[0], text, sizeof text, "[31m");
    diagnostics_close(log);
    close(ends[1]);
    close(ends[0]);
    int year, month, day, hour, minute, second, ms, used = 0;
    ck_assert_int_eq(
        sscanf(text, "%4d-%2d-%2dT%2d:%2d:%2d.%3dZ%n", &year, &month, &day, &hour, &minute, &second, &ms, &used), 7);
    ck_assert_int_eq(strncmp(text + used, " info n2 node: elected: term=7\n", 31), 0);
    ck_assert_ptr_nonnull(strstr(text, " error n2 journal: a b [31m\n"));
}

TEST(long_line_is_truncated_and_stays_one_line)
{
    int ends[2];
    char text[8192], line[3000];
    struct diagnostics *log;
    memset(line, 'x', sizeof line - 1);
    line[sizeof line - 1] = 0;
    ck_assert_int_eq(pipe(ends), 0);
    ck_assert_int_eq(diagnostics_open("n2", ends[1], 0, &log), 0);
    diagnostics_line(log, NODE_LOG_INFO, "node", line);
    read_until(ends[0], text, sizeof text, "\n");
    diagnostics_close(log);
    close(ends[1]);
    ck_assert_uint_eq(strlen(text), DIAGNOSTICS_LINE_BYTES_MAX + 1);
    ck_assert_ptr_eq(strchr(text, '\n'), text + DIAGNOSTICS_LINE_BYTES_MAX);
    close(ends[0]);
}

TEST(the_last_lines_are_kept_but_none_of_the_machine)
{
    int ends[2];
    char text[256];
    struct diagnostics *log;
    struct buffer kept;
    ck_assert_int_eq(pipe(ends), 0);
    ck_assert_int_eq(diagnostics_open("n2", ends[1], 0, &log), 0);
    for (int i = 0; i < DIAGNOSTICS_LINES_KEPT + 6; i++) {
        diagnostics_format(log, NODE_LOG_INFO, i == 77 ? NODE_MODULE_MACHINE : "node", "number %d", i);
        ck_assert_int_gt(read(ends[0], text, sizeof text), 0);
    }
    buffer_open(&kept, 1 << 20);
    ck_assert(diagnostics_copy_kept(log, &kept) && buffer_append(&kept, "", 1));
    const char *lines = (const char *)buffer_bytes(&kept);
    ck_assert_ptr_eq(strstr(lines, "number"), strstr(lines, "number 5\n"));
    ck_assert_ptr_null(strstr(lines, "number 77\n"));
    ck_assert_str_eq(strrchr(lines, ' '), " 2005\n");
    buffer_close(&kept);
    diagnostics_close(log);
    close(ends[0]);
    close(ends[1]);
}

/* How often this thread has waited for anything. Unlike a duration, the count does not grow on a slow host. */
static long waits_so_far(void)
{
    struct rusage usage;
    ck_assert_int_eq(getrusage(RUSAGE_THREAD, &usage), 0);
    return usage.ru_nvcsw;
}

TEST(blocked_stderr_drops_lines_counts_them_and_stalls_nobody)
{
    int ends[2];
    char *text = calloc(1, 4 << 20);
    struct diagnostics *log;
    ck_assert_int_eq(pipe(ends), 0);
    ck_assert_int_eq(diagnostics_open("n2", ends[1], 0, &log), 0);
    long waits = waits_so_far();
    for (unsigned i = 0; i < 5000; i++) diagnostics_format(log, NODE_LOG_INFO, "node", "line %u %0500d", i, 0);
    ck_assert_int_lt(waits_so_far() - waits, 1000);
    ck_assert_uint_gt(diagnostics_dropped(log), 1000);

    /* Once the pipe is read again, the buffered lines arrive with the count of dropped lines. */
    char total[64];
    snprintf(total, sizeof total, " total=%llu\n", (unsigned long long)diagnostics_dropped(log));
    read_until(ends[0], text, 4 << 20, total);
    ck_assert_ptr_nonnull(strstr(text, "node: line 0 "));
    ck_assert_ptr_nonnull(strstr(text, " warn n2 log: lines dropped: count="));
    diagnostics_close(log);
    close(ends[0]);
    close(ends[1]);
    free(text);
}

TEST(closing_a_log_that_nobody_reads_does_not_hang)
{
    int ends[2];
    struct diagnostics *log;
    ck_assert_int_eq(pipe(ends), 0);
    ck_assert_int_eq(diagnostics_open("n2", ends[1], 0, &log), 0);
    for (unsigned i = 0; i < 500; i++) diagnostics_format(log, NODE_LOG_INFO, "node", "%0500d", i);
    slept_ns = 0;
    diagnostics_close(log);
    ck_assert_uint_lt(slept_ns, UINT64_C(3000000000));
    static char text[1 << 20];
    read_until(ends[0], text, sizeof text, "0499\n"); /* let the writer thread end, so that nothing is leaked */
    close(ends[0]);
    close(ends[1]);
}
