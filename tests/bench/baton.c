/* SPDX-License-Identifier: Apache-2.0 */
/* baton.c - preloaded into the real nodes, their machines and their client (LD_PRELOAD), so that a run repeats exactly.
 * tests/bench/cost counts the work of such a run.
 *
 * Of all threads of all these processes, only the thread that has the baton runs. A thread that would sleep hands the
 * baton to the next thread, in a fixed circle, and goes on when it has the baton again and its reason to sleep has ended.
 * The clock depends only on that order, so no result depends on the host's speed or load.
 * callgrind counts instructions and system calls, and this file adds up the bytes that memcpy() and its kin copy.
 * A thread that sleeps in a call which this file does not replace keeps the baton, and the run hangs. */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>
#include <valgrind/callgrind.h>

/* The function of the C library that this file replaces. */
#define REAL(name)                                                                                                     \
    __extension__({                                                                                                    \
        static __typeof__(name) *real;                                                                                 \
        real != NULL ? real : (real = (__typeof__(name) *)dlsym(RTLD_NEXT, #name));                                    \
    })

#define MARK "ZZZZZZZZ"

enum { PLACES_MAX = 256, SECOND_NS = 1000000000 };
/* The clock advances with each look at it, with each turn in which a thread works, and with each circle without work. */
enum { LOOK_NS = 100, TURN_NS = 10000, IDLE_CIRCLE_NS = 1000000 };

/* In the file that BATON names. The driver also writes the first three fields, and gives each program its BATON_PLACE. */
struct circle {
    uint32_t place_count;
    uint32_t phase; /* callgrind writes a file at the end of each phase but the first */
    uint64_t now_ns;
    uint64_t marked_bytes[4]; /* by BATON_COUNTER: the bytes of those copies that contain MARK */
    _Atomic uint32_t holder;
    uint32_t idle_turns;
    _Atomic uint32_t turns[PLACES_MAX]; /* how often each place has got the baton; a futex */
};

static struct circle *circle;
static _Thread_local uint32_t place;
static uint32_t phase;
static uint64_t copied_bytes, *marked_bytes;

/* --- the circle --- */

static void baton_take(void)
{
    for (uint32_t turns; turns = circle->turns[place], circle->holder != place;)
        (void)REAL(syscall)(SYS_futex, &circle->turns[place], FUTEX_WAIT, turns, NULL);
    if (phase == circle->phase) return;
    char label[32];
    snprintf(label, sizeof label, "%llu", (unsigned long long)copied_bytes);
    if (phase == 0) CALLGRIND_START_INSTRUMENTATION;
    CALLGRIND_DUMP_STATS_AT(label);
    phase = circle->phase;
    copied_bytes = 0;
}

/* Let all other threads have a turn, and return whether the descriptor is readable then.
 * The driver finds this function by its name, and subtracts its cost. */
__attribute__((noipa)) static bool baton_pass(int fd)
{
    uint32_t next = (place + 1) % circle->place_count;
    if (++circle->idle_turns % circle->place_count == 0) circle->now_ns += IDLE_CIRCLE_NS;
    circle->holder = next;
    circle->turns[next]++;
    (void)REAL(syscall)(SYS_futex, &circle->turns[next], FUTEX_WAKE, 1);
    baton_take();
    return fd >= 0 && poll(&(struct pollfd){fd, POLLIN, 0}, 1, 0) > 0;
}

/* Wait until the descriptor is readable, the word differs from `value`, or the time has passed. The caller then makes
 * its system call without a timeout, so that the call is counted once. */
static void baton_wait(int fd, const _Atomic uint32_t *word, uint32_t value, uint64_t ns)
{
    uint64_t began_ns = circle->now_ns;
    while (!baton_pass(fd) && (word == NULL || *word == value) && circle->now_ns - began_ns < ns) continue;
    circle->idle_turns = 0;
    circle->now_ns += TURN_NS;
}

__attribute__((constructor)) static void baton_join(void)
{
    int fd = open(getenv("BATON"), O_RDWR);
    circle = mmap(NULL, sizeof *circle, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (circle == MAP_FAILED) abort();
    (void)close(fd);
    place = (uint32_t)atoi(getenv("BATON_PLACE"));
    if (getenv("BATON_COUNTER") != NULL) marked_bytes = &circle->marked_bytes[atoi(getenv("BATON_COUNTER"))];
    baton_take();
}

struct thread_start {
    void *(*body)(void *context), *context;
    uint32_t place;
};

static void *baton_thread_run(void *context)
{
    const struct thread_start *start = context;
    place = start->place;
    baton_take();
    return start->body(start->context);
}

int pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*body)(void *), void *context)
{
    static struct thread_start starts[PLACES_MAX];
    uint32_t new_place = circle->place_count++;
    starts[new_place] = (struct thread_start){body, context, new_place};
    return REAL(pthread_create)(thread, attributes, baton_thread_run, &starts[new_place]);
}

/* A node starts its machine from /proc/self/exe, which would be valgrind. Only readlink() gives the node's program. */
int execvp(const char *file, char *const arguments[])
{
    char program[4096], new_place[16];
    if (strcmp(file, "/proc/self/exe") != 0) return REAL(execvp)(file, arguments);
    snprintf(new_place, sizeof new_place, "%u", circle->place_count++);
    ssize_t bytes = readlink(file, program, sizeof program - 1);
    if (bytes < 0 || setenv("BATON_PLACE", new_place, 1) != 0) abort();
    program[bytes] = 0;
    return REAL(execvp)(program, arguments);
}

/* libuv's pool of threads sleeps in calls that cannot be replaced. Only the audit log uses it. */
int uv_queue_work(void *loop, void *request, void (*work)(void *), void (*after_work)(void *, int));
int uv_queue_work(void *loop, void *request, void (*work)(void *), void (*after_work)(void *, int))
{
    (void)loop;
    work(request);
    after_work(request, 0);
    return 0;
}

/* --- sleeping --- */

static uint64_t baton_ns(const struct timespec *time)
{
    return time == NULL ? UINT64_MAX : (uint64_t)time->tv_sec * SECOND_NS + (uint64_t)time->tv_nsec;
}

int epoll_pwait(int fd, struct epoll_event *events, int capacity, int ms, const sigset_t *mask)
{
    baton_wait(fd, NULL, 0, ms < 0 ? UINT64_MAX : (uint64_t)ms * 1000000);
    return REAL(epoll_pwait)(fd, events, capacity, 0, mask);
}

int epoll_wait(int fd, struct epoll_event *events, int capacity, int ms)
{
    return epoll_pwait(fd, events, capacity, ms, NULL);
}

int nanosleep(const struct timespec *time, struct timespec *left)
{
    baton_wait(-1, NULL, 0, baton_ns(time));
    return REAL(nanosleep)(&(struct timespec){0, 0}, left);
}

long syscall(long number, ...)
{
    va_list list;
    long words[6];
    va_start(list, number);
    for (int i = 0; i < 6; i++) words[i] = va_arg(list, long);
    va_end(list);
    if (number == SYS_io_uring_setup) { /* only some versions of libuv try it, and only some kernels allow it */
        errno = ENOSYS;
        return -1;
    }
    if (number == SYS_futex && (words[1] & FUTEX_CMD_MASK) == FUTEX_WAIT) {
        baton_wait(-1, (const _Atomic uint32_t *)words[0], (uint32_t)words[2], baton_ns((struct timespec *)words[3]));
        words[3] = (long)&(const struct timespec){0, 0};
        return REAL(syscall)(number, words[0], words[1], words[2], words[3]);
    }
    return REAL(syscall)(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}

/* --- time and copies --- */

int clock_gettime(clockid_t clock, struct timespec *ret)
{
    time_t start_s = clock == CLOCK_REALTIME ? 1700000000 : 1000;
    circle->now_ns += LOOK_NS;
    *ret = (struct timespec){start_s + (time_t)(circle->now_ns / SECOND_NS), (long)(circle->now_ns % SECOND_NS)};
    return 0;
}

/* O_DIRECT seems to work on every file system, so that the journal's copy is counted on every host. */
int fcntl(int fd, int command, ...)
{
    va_list arguments;
    va_start(arguments, command);
    long word = va_arg(arguments, long);
    va_end(arguments);
    return (int)REAL(syscall)(SYS_fcntl, fd, command, command == F_SETFL ? word & ~O_DIRECT : word);
}

static void *baton_copy_marked(void *to, const void *from, size_t bytes)
{
    if (memmem(from, bytes, MARK, strlen(MARK)) != NULL) *marked_bytes += bytes;
    return REAL(memmove)(to, from, bytes);
}

void *memcpy(void *to, const void *from, size_t bytes)
{
    copied_bytes += bytes;
    return (marked_bytes != NULL ? baton_copy_marked : REAL(memmove))(to, from, bytes);
}

void *memmove(void *to, const void *from, size_t bytes) __attribute__((alias("memcpy")));

void *mempcpy(void *to, const void *from, size_t bytes)
{
    copied_bytes += bytes;
    return (char *)(marked_bytes != NULL ? baton_copy_marked : REAL(memmove))(to, from, bytes) + bytes;
}
