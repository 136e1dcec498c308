/* SPDX-License-Identifier: Apache-2.0 */
/* log_capture.c - see log_capture.h. Thread: the capture thread, which owns the reading ends of the pipes.
 *
 * The thread writes to the log directly, and not through the queue in diagnostics.c. A state machine that prints too
 * much therefore blocks, as it does with the text log, and cannot displace the node's lines.
 *
 * The reader is a thread because a helper process would lose a node's last lines: systemd and container runtimes kill
 * the remaining processes as soon as the node has exited. The thread allocates nothing, so it still works while another
 * thread aborts with a corrupt heap. */
#include "server/log/log_capture.h"

#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <sys/eventfd.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/park.h"
#include "lockstep/errors.h"
#include "server/log/diagnostics.h"

enum { CAPTURE_STOP_MS = 500 };
enum { CAPTURE_STDERR, CAPTURE_MACHINE, CAPTURE_STREAMS };

struct capture_stream {
    int fd; /* the reading end of the pipe */
    enum node_log_level level;
    const char *module;

    /* The unfinished line. This holds more than a JSON line does, so that a long line is split between characters. */
    char text[2 * PIPE_BUF];
    size_t bytes;
};

static struct {
    _Atomic pid_t pid; /* of the process that has the thread; 0 = no capture */
    int log_fd;
    int stop_fd; /* an eventfd */
    atomic_bool has_stopped;
    char node[64];
    struct capture_stream streams[CAPTURE_STREAMS];
} log_capture;

static struct diagnostics_record capture_record(const struct capture_stream *stream, const char *text, size_t bytes)
{
    return (struct diagnostics_record){.time_ns = clock_read_ns(CLOCK_REALTIME),
                                       .level = stream->level,
                                       .node = log_capture.node,
                                       .module = stream->module,
                                       .message = text,
                                       .message_bytes = bytes};
}

/* Write the complete lines, and keep the rest. */
static void capture_write_lines(struct capture_stream *stream)
{
    const char *at = stream->text, *end = stream->text + stream->bytes;

    for (const char *newline; (newline = memchr(at, '\n', (size_t)(end - at))) != NULL; at = newline + 1)
        diagnostics_write_json(log_capture.log_fd, capture_record(stream, at, (size_t)(newline - at)));

    if ((size_t)(end - at) == sizeof stream->text)
        at += diagnostics_write_json_part(log_capture.log_fd, capture_record(stream, at, sizeof stream->text));

    stream->bytes = (size_t)(end - at);
    memmove(stream->text, at, stream->bytes);
}

/* Read only what the pipe holds now, so that a state machine that prints without end cannot keep the thread here. */
static void capture_read(struct capture_stream *stream)
{
    int waiting_bytes = 0;
    (void)ioctl(stream->fd, FIONREAD, &waiting_bytes);

    while (waiting_bytes > 0) {
        const ssize_t bytes = read(stream->fd, stream->text + stream->bytes, sizeof stream->text - stream->bytes);
        if (bytes <= 0) return;

        waiting_bytes -= (int)bytes;
        stream->bytes += (size_t)bytes;
        capture_write_lines(stream);
    }
}

static void *capture_thread_run(void *context)
{
    (void)context;
    struct pollfd fds[CAPTURE_STREAMS + 1] = {[CAPTURE_STREAMS] = {.fd = log_capture.stop_fd, .events = POLLIN}};
    for (int i = 0; i < CAPTURE_STREAMS; i++)
        fds[i] = (struct pollfd){.fd = log_capture.streams[i].fd, .events = POLLIN};

    for (bool stops = false; !stops;) {
        (void)poll(fds, CAPTURE_STREAMS + 1, -1);
        stops = fds[CAPTURE_STREAMS].revents != 0;

        for (int i = 0; i < CAPTURE_STREAMS; i++) {
            struct capture_stream *stream = &log_capture.streams[i];
            capture_read(stream);
            if (stops && stream->bytes > 0)
                diagnostics_write_json(log_capture.log_fd, capture_record(stream, stream->text, stream->bytes));
        }
    }

    log_capture.has_stopped = true;
    return NULL;
}

/* Returns the writing end of the new pipe, or -1. Only that end blocks. */
static int capture_stream_open(struct capture_stream *stream, enum node_log_level level, const char *module)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) return -1;
    (void)fcntl(ends[0], F_SETFL, O_NONBLOCK);

    stream->fd = ends[0];
    stream->level = level;
    stream->module = module;
    return ends[1];
}

/* A failure closes nothing, because the process then exits. */
int log_capture_start(const char *node, int *ret_fd)
{
    const int errors = capture_stream_open(&log_capture.streams[CAPTURE_STDERR], NODE_LOG_ERROR, "stderr");
    const int output = capture_stream_open(&log_capture.streams[CAPTURE_MACHINE], NODE_LOG_INFO, "output");
    log_capture.log_fd = fcntl(STDERR_FILENO, F_DUPFD_CLOEXEC, 0);
    log_capture.stop_fd = eventfd(0, EFD_CLOEXEC);
    if (errors < 0 || output < 0 || log_capture.log_fd < 0 || log_capture.stop_fd < 0) return LOCKSTEP_EIO;

    pthread_t thread;
    (void)snprintf(log_capture.node, sizeof log_capture.node, "%s", node);
    if (park_thread_start(&thread, "ls-capture", capture_thread_run, NULL) != 0) return LOCKSTEP_ENOMEM;
    (void)pthread_detach(thread);

    /* The original writing ends stay open, so the thread never sees the end of a pipe. */
    (void)dup2(errors, STDERR_FILENO);
    (void)dup2(output, STDOUT_FILENO);
    log_capture.pid = getpid();
    *ret_fd = log_capture.log_fd;
    return 0;
}

int log_capture_machine_fd(void)
{
    return log_capture.pid != 0 ? STDOUT_FILENO : STDERR_FILENO;
}

void log_capture_stop(void)
{
    if (log_capture.pid != getpid()) return;

    /* Later output, such as a sanitizer's report, is not JSON, but is not lost either. */
    (void)dup2(log_capture.log_fd, STDERR_FILENO);
    (void)eventfd_write(log_capture.stop_fd, 1);

    for (int ms = 0; ms < CAPTURE_STOP_MS && !log_capture.has_stopped; ms++)
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
}
