/* SPDX-License-Identifier: Apache-2.0 */
/* slow_flush.c - runs a server as if its disk were network storage: every fsync() and fdatasync() takes longer.
 *
 *   bench_slow_flush MICROSECONDS PROGRAM [ARGUMENT...]
 *
 * etcd is written in Go and bypasses libc, so a preloaded library cannot delay it. Instead, a seccomp filter hands each
 * flush to a supervisor process, which lets the call continue after the delay. Concurrent flushes overlap, as they do on
 * a real device. The program keeps this process's pid. Needs Linux 5.19, and no privileges. */
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#ifndef SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
#define SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV (1UL << 5)
#endif

enum { CONCURRENT_FLUSHES_MAX = 8 };

static int listener_fd;
static useconds_t delay_us;

/* Returns the descriptor on which the flushes of this process and its descendants arrive. */
static int flushes_intercept(void)
{
    struct sock_filter instructions[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog filter = {.len = sizeof instructions / sizeof *instructions, .filter = instructions};

    /* Go's preemption signals must not restart a delay, and the filter must not turn on slow Spectre mitigations. */
    const unsigned long flags =
        SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | SECCOMP_FILTER_FLAG_SPEC_ALLOW;

    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) err(1, "prctl");
    long fd = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (fd < 0) err(1, "cannot intercept flushes, which needs Linux 5.19 or later");
    return (int)fd;
}

static void *flushes_delay(void *unused)
{
    for (;;) {
        struct seccomp_notif flush = {0};
        if (ioctl(listener_fd, SECCOMP_IOCTL_NOTIF_RECV, &flush) != 0) {
            if (errno == EINTR || errno == ENOENT) continue; /* a signal came first */
            err(1, "cannot receive a flush");
        }

        (void)usleep(delay_us);

        /* This fails only if the caller has been killed meanwhile. */
        struct seccomp_notif_resp response = {.id = flush.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
        (void)ioctl(listener_fd, SECCOMP_IOCTL_NOTIF_SEND, &response);
    }
    return unused;
}

/* Runs until the program exits. */
static void flushes_supervise(pid_t program)
{
    (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
    if (getppid() != program) return;

    /* A disk is punctual and does not wait for a CPU. The threads inherit both settings; the second needs root. */
    const struct sched_param lowest = {.sched_priority = 1};
    (void)prctl(PR_SET_TIMERSLACK, 1);
    (void)sched_setscheduler(0, SCHED_FIFO, &lowest);

    for (int i = 0; i < CONCURRENT_FLUSHES_MAX; i++) {
        pthread_t thread;
        if (pthread_create(&thread, NULL, flushes_delay, NULL) != 0) errx(1, "cannot start a thread");
    }
    for (;;) pause();
}

int main(int argc, char **argv)
{
    if (argc < 3) errx(2, "usage: MICROSECONDS PROGRAM [ARGUMENT...]");
    delay_us = (useconds_t)strtoul(argv[1], NULL, 10);
    listener_fd = flushes_intercept();

    const pid_t program = getpid();
    const pid_t supervisor = fork();
    if (supervisor < 0) err(1, "fork");
    if (supervisor == 0) {
        flushes_supervise(program);
        return 0;
    }

    execvp(argv[2], &argv[2]);
    err(1, "%s", argv[2]);
}
