/* SPDX-License-Identifier: Apache-2.0 */
/* tail.c - `lockstep tail`: prints the commands that a node on this host commits, a line each. */
#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "cli/cli.h"
#include "cli/output.h"

enum { FROM, CLUSTER_ID, COUNT };
static const struct cli_flag flags[] = {
    [FROM] = {"from", "POSITION",
              "begin with this command of the log, from 1; else with what is committed from now on"},
    [CLUSTER_ID] = {"cluster-id", "ID",
                    "the cluster_id that -o json showed beside that position; needed with one above 1"},
    [COUNT] = {"count", "N", "end after so many commands"},
    {NULL, NULL, NULL},
};

enum { LOOK_AGAIN_S = 1 };

static volatile sig_atomic_t ended;

/* SIGINT or SIGTERM: finish printing the current record, then end. on_alarm() ends the process if the output is
 * blocked. */
static void on_end(int number)
{
    (void)number;
    if (!ended) (void)alarm(LOOK_AGAIN_S);
    ended = 1;
}

/* The process has not ended in time. End it here if a write is blocked because nobody reads the output: stdio would
 * restart the interrupted write and wait again. No clean-up is needed, since the node notices that this process is
 * gone. */
static void on_alarm(int number)
{
    (void)number;
    const int error = errno;
    struct pollfd fds[] = {{.fd = STDOUT_FILENO, .events = POLLOUT}, {.fd = STDERR_FILENO, .events = POLLOUT}};
    if (poll(fds, 2, 0) < 2) _exit(EXIT_OK);
    (void)alarm(LOOK_AGAIN_S); /* the output is not blocked, only slow: look again later */
    errno = error;
}

/* SA_RESTART: interrupted calls go on, except those that wait. */
static void signals_take(void)
{
    const struct sigaction end = {.sa_handler = on_end, .sa_flags = SA_RESTART};
    const struct sigaction look = {.sa_handler = on_alarm, .sa_flags = SA_RESTART};
    (void)sigaction(SIGALRM, &look, NULL);
    (void)sigaction(SIGINT, &end, NULL);
    (void)sigaction(SIGTERM, &end, NULL);
}

/* Wait, unless a signal has set `ended`. The signals are blocked between reading `ended` and waiting, so none is
 * missed. */
static int wait_unless_ended(struct pollfd *fds, nfds_t count, const struct timespec *timeout)
{
    sigset_t held, before;
    sigemptyset(&held);
    sigaddset(&held, SIGINT);
    sigaddset(&held, SIGTERM);
    (void)sigprocmask(SIG_BLOCK, &held, &before);
    int ready = ended ? 0 : ppoll(fds, count, timeout, &before);
    (void)sigprocmask(SIG_SETMASK, &before, NULL);
    return ready;
}

/* Print a payload on a single line: newlines and bytes that are not text are escaped. */
static void payload_show(const struct lockstep_tail_record *record)
{
    const uint8_t *at = record->payload, *end = at + record->payload_bytes;
    while (at < end) {
        const uint8_t *newline = memchr(at, '\n', (size_t)(end - at));
        size_t bytes = (size_t)((newline != NULL ? newline : end) - at);
        show_reply(stdout, true, at, bytes);
        at += bytes;
        if (newline == NULL) break;
        fputs("\\x0a", stdout);
        at++;
    }
}

static void record_show(const struct cli *cli, const struct lockstep_tail *tail,
                        const struct lockstep_tail_record *record)
{
    if (cli->json) {
        struct lockstep_tail_status status;
        lockstep_tail_status(tail, &status);
        struct json json = json_to(stdout);
        json_object(&json, NULL);
        json_number(&json, "position", record->position);
        json_id(&json, "cluster_id", status.cluster_id);
        json_number(&json, "index", record->index);
        json_number(&json, "term", record->term);
        json_number(&json, "time_ns", record->time_ns);
        json_text(&json, "kind", show_command_kind(record->kind));
        json_id(&json, "session", record->session);
        json_number(&json, "seq", record->seq);
        json_number(&json, "entity", record->entity);
        json_bytes(&json, "payload", record->payload, record->payload_bytes);
        json_end(&json);
        return;
    }
    printf("%12" PRIu64 "  %s index=%" PRIu64, record->position, show_command_kind(record->kind), record->index);
    if (record->session != 0) printf(" session=%016" PRIx64, record->session);
    if (record->seq != 0) printf(" seq=%" PRIu64, record->seq);
    if (record->entity != 0) printf(" entity=%" PRIu64, record->entity);
    printf(" bytes=%" PRIu32, record->payload_bytes);
    if (record->payload_bytes > 0) fputs("  ", stdout);
    payload_show(record);
    putchar('\n');
}

/* Whether the output may still have a reader. A reader that has left is no error, as in `lockstep tail | head`. */
static bool is_read(bool left)
{
    if (!left && !ferror(stdout)) return true;
    left = left || errno == EPIPE;
    /* Drop the unwritten output; otherwise the end of the program would report an error. */
    if (left && freopen("/dev/null", "w", stdout) == NULL) clearerr(stdout);
    return false;
}

/* No record is available: flush the output and wait, at most until end_ns. ret  false: the reader has left */
static bool wait_more(struct lockstep_tail *tail, uint64_t end_ns)
{
    errno = 0;
    if (fflush(stdout) != 0) return is_read(false);
    struct pollfd fds[] = {{.fd = lockstep_tail_fd(tail), .events = POLLIN}, {.fd = STDOUT_FILENO}};
    int ms = lockstep_tail_timeout_ms(tail); /* read this last, directly before waiting */
    uint64_t now_ns = cli_now_ns(), wait_ns = end_ns > now_ns ? end_ns - now_ns : 0;
    if (ms >= 0 && wait_ns > (uint64_t)ms * 1000000) wait_ns = (uint64_t)ms * 1000000;
    const struct timespec timeout = {.tv_sec = (time_t)(wait_ns / 1000000000), .tv_nsec = (long)(wait_ns % 1000000000)};
    if (wait_unless_ended(fds, 2, &timeout) <= 0) return true;
    return is_read((fds[1].revents & (POLLERR | POLLHUP)) != 0);
}

/* --timeout has passed and `left` commands did not come. That is an error only if --count was given. */
static int timeout_end(const struct cli *cli, uint64_t left)
{
    if (cli->values[COUNT] == NULL) return EXIT_OK;
    return cli_fail(cli, EXIT_NOT_READY, "tail", "", "the time is over, and %" PRIu64 " of %s commands did not come",
                    left, cli->values[COUNT]);
}

static int tail_print(const struct cli *cli, struct lockstep_tail *tail, uint64_t count)
{
    struct lockstep_tail_record record;
    char said[512] = "";
    uint64_t end_ns = cli->timeout_ms == 0 ? UINT64_MAX : cli_now_ns() + (uint64_t)cli->timeout_ms * 1000000;
    signals_take();
    while (count > 0 && !ended) {
        /* Read before the library looks for the node, so that its last error is known when the time is over. */
        bool is_over = cli_now_ns() >= end_ns;
        int rc = lockstep_tail_next(tail, &record, 0);
        if (rc == 0) {
            errno = 0;
            said[0] = 0; /* forget the last printed reason for waiting */
            record_show(cli, tail, &record);
            if (!is_read(false)) break;
            count--;
            if (is_over && count > 0) return timeout_end(cli, count);
            continue;
        }
        const char *text = lockstep_tail_text(tail);
        if (rc != LOCKSTEP_EUNAVAILABLE) return cli_fail(cli, cli_error_exit(rc), "tail", "", "%s", text);
        if (is_over) return timeout_end(cli, count);
        if (text[0] != 0 && strcmp(text, said) != 0) { /* the library waits for the node */
            snprintf(said, sizeof said, "%s", text);
            fprintf(stderr, "lockstep: tail: still trying: %s\n", text);
        }
        if (!wait_more(tail, end_ns)) break;
    }
    return EXIT_OK;
}

static int tail_run(struct cli *cli)
{
    uint64_t count = UINT64_MAX;
    char why[512];
    struct lockstep_tail *tail;
    struct lockstep_tail_options options = {
        .size = sizeof options, .endpoint = cli->to, .deadline_ms = cli->timeout_ms};
    int rc = cli_number(cli, FROM, 1, UINT64_MAX, &options.from_position);
    if (rc == EXIT_OK) rc = cli_id(cli, CLUSTER_ID, &options.cluster_id);
    if (rc == EXIT_OK) rc = cli_number(cli, COUNT, 1, UINT64_MAX, &count);
    if (rc != EXIT_OK) return rc;
    if (options.from_position > 1 && options.cluster_id == 0)
        return cli_fail(cli, EXIT_USAGE, "--from", "",
                        "a restored or recovered cluster has other commands at its positions; add --cluster-id with "
                        "the id that was shown beside this one ('lockstep status' has that of today's cluster)");
    rc = lockstep_tail_open(&options, &tail, why, sizeof why);
    if (rc == LOCKSTEP_EINVAL)
        return cli_fail(cli, EXIT_USAGE, cli->to != NULL ? "--to" : "LOCKSTEP_ENDPOINTS", "", "%s", why);
    if (rc != 0) return cli_fail(cli, EXIT_FAILED, "tail", "", "%s", why);
    rc = tail_print(cli, tail, count);
    lockstep_tail_close(tail);
    return rc;
}

const struct command command_tail = {
    .name = "tail",
    .words = "",
    .text = "print the commands of a node on this host as they are committed",
    .details =
        "Reads the memory of one node of this host and user, and the node's log for what is older; all that the\n"
        "node does for it is to wake it. Each committed command comes once, in order, also when the node is started "
        "again.\n"
        "  lockstep tail --to 127.0.0.1:7402 --from 1 --count 10\n"
        "To go on later, keep the position and the cluster_id that -o json shows: a cluster that was restored or\n"
        "recovered has another id, and other commands at the old positions.\n"
        "  lockstep tail --from 4711 --cluster-id 8ad31085d77dff74\n"
        "--to names one node. Exit: 0 after --count, --timeout, SIGINT or SIGTERM, or when nobody reads any more;\n"
        "3 fewer than --count came within --timeout; 4 the node is not there or not on this host; 5 the position is\n"
        "compacted away, or belongs to another cluster_id: the message says where to begin.\n",
    .talks = true,
    .timeout = "no limit",
    .flags = flags,
    .run = tail_run,
};
