/* SPDX-License-Identifier: Apache-2.0 */
/* follow.c - the common loop of `lockstep tail` and `lockstep watch`, which print records until something stops
 * them.
 *
 * The loop ends at --count, at --timeout, on a signal, or when the reader of standard output goes away. A signal
 * only sets a flag, so that a script never receives half a record. During an outage the loop keeps waiting, and
 * reports the cause on standard error. */
#include "cli/client/follow.h"

#include <errno.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/output.h"
#include "clients/c/call.h"

#define FOLLOW_QUIET_NS UINT64_C(1500000000) /* a watch says why it waits after so long without a response */

enum { LOOK_AGAIN_S = 1 };

static volatile sig_atomic_t ended;

static volatile sig_atomic_t exit_if_blocked;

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
    if (poll(fds, 2, 0) < 2) _exit(exit_if_blocked);
    (void)alarm(LOOK_AGAIN_S); /* the output is not blocked, only slow: look again later */
    errno = error;
}

/* With SA_RESTART an interrupted write resumes, so no record is cut short. ppoll() still returns early. */
void follow_take_signals(const struct follow *follow)
{
    const struct sigaction end = {.sa_handler = on_end, .sa_flags = SA_RESTART};
    const struct sigaction look = {.sa_handler = on_alarm, .sa_flags = SA_RESTART};
    exit_if_blocked = follow->exit_if_blocked;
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

/* Parse POSITION or POSITION.NUMBER. A bookmark's number -1 stands before the first event, so it is the same as none. */
static bool follow_read_start(const char *text, struct lockstep_bookmark *ret)
{
    char position[32];
    uint64_t number = 0;
    int digits = (int)strcspn(text, ".");
    snprintf(position, sizeof position, "%.*s", digits, text);

    const bool has_number = text[digits] == '.' && strcmp(text + digits, ".-1") != 0;
    if (has_number && (!text_parse_u64(text + digits + 1, &number) || number > UINT32_MAX)) return false;
    ret->number = (uint32_t)number;
    return text_parse_u64(position, &ret->position) && ret->position > 0;
}

int follow_begin(const struct cli *cli, const char *things, struct follow *ret)
{
    const char *from = cli->values[FOLLOW_FROM];
    *ret = (struct follow){.cli = cli,
                           .things = things,
                           .left = UINT64_MAX,
                           .end_ns =
                               cli->timeout_ms == 0 ? UINT64_MAX : cli_now_ns() + (uint64_t)cli->timeout_ms * 1000000};

    if (from != NULL && !follow_read_start(from, &ret->start))
        return cli_fail(cli, EXIT_USAGE, "--from", "positions start at 1", "'%.60s' is not a position", from);
    int rc = cli_id(cli, FOLLOW_CLUSTER_ID, &ret->start.cluster_id);
    if (rc == EXIT_OK) rc = cli_number(cli, FOLLOW_COUNT, 1, UINT64_MAX, &ret->left);
    if (rc != EXIT_OK) return rc;

    if (ret->start.position > 1 && ret->start.cluster_id == 0)
        return cli_fail(
            cli, EXIT_USAGE, "--from",
            "give the id that was printed with this position; 'lockstep status --wide' shows the current id",
            "a position after 1 needs --cluster-id, because a restore would reuse it for another command");
    return EXIT_OK;
}

bool follow_should_continue(const struct follow *follow)
{
    return follow->left > 0 && !ended;
}

void follow_count(struct follow *follow)
{
    if (follow->left == 1) (void)fflush(stdout); /* at the exit, a closed pipe would count as an error */
    follow->left = output_is_read(false) ? follow->left - 1 : 0;
    follow->said[0] = 0;
}

void follow_wait(struct follow *follow, const char *trouble, int fd, int timeout_ms)
{
    (void)fflush(stdout);
    if (!output_is_read(false)) {
        follow->left = 0;
        return;
    }

    if (trouble[0] != 0 && strncmp(trouble, follow->said, sizeof follow->said - 1) != 0) {
        snprintf(follow->said, sizeof follow->said, "%s", trouble);
        fprintf(stderr, "lockstep: %s: still trying: %s\n", follow->cli->command->name, trouble);
    }

    /* Poll standard output too, to notice a closed pipe even while there is nothing to print. */
    struct pollfd fds[] = {{.fd = fd, .events = POLLIN}, {.fd = STDOUT_FILENO}};
    uint64_t now_ns = cli_now_ns();
    uint64_t wait_ns = follow->end_ns > now_ns ? follow->end_ns - now_ns : 0;
    if (timeout_ms >= 0 && wait_ns > (uint64_t)timeout_ms * 1000000) wait_ns = (uint64_t)timeout_ms * 1000000;
    const struct timespec timeout = {.tv_sec = (time_t)(wait_ns / 1000000000), .tv_nsec = (long)(wait_ns % 1000000000)};

    (void)wait_unless_ended(fds, 2, &timeout);
    if (!output_is_read((fds[1].revents & (POLLERR | POLLHUP)) != 0)) follow->left = 0;
}

int follow_timeout(const struct follow *follow)
{
    const struct cli *cli = follow->cli;
    if (cli->values[FOLLOW_COUNT] == NULL) return EXIT_OK;
    return cli_fail(cli, EXIT_NOT_READY, cli->command->name, "", "timed out, and %" PRIu64 " of %s %s did not arrive",
                    follow->left, cli->values[FOLLOW_COUNT], follow->things);
}

/* --- by the RPC Watch --- */

/* Note that a member serves the watch. Clearing `said` lets the next outage be reported, even if it has the same
 * cause. */
static void follow_progressed(void *context, const struct lockstep_bookmark *next)
{
    struct follow *follow = context;
    follow->next = *next;
    follow->heard_ns = cli_now_ns();
    follow->is_running = true;
    follow->said[0] = 0;
}

/* Keep a copy of the error that has ended the watch, because the result expires with this callback. */
static void follow_failed(void *context, const struct lockstep_result *result)
{
    struct follow *follow = context;
    if (result->error == LOCKSTEP_EGONE) follow->is_running = true;

    snprintf(follow->failure_text, sizeof follow->failure_text, "%s", result->text);
    follow->failure = (struct lockstep_result){.error = result->error,
                                               .fate = LOCKSTEP_NOT_APPENDED,
                                               .position = result->position,
                                               .endpoint = "",
                                               .text = follow->failure_text};
}

/* Until the first response, leave the timeout to the client library, because its error includes the cause. */
static bool follow_watch_is_over(const struct follow *follow)
{
    return !follow_should_continue(follow) || follow->failure.error != 0 ||
           (follow->is_running && cli_now_ns() >= follow->end_ns);
}

void follow_watch(struct follow *follow, struct lockstep_client *client, struct lockstep_watch_options options)
{
    struct lockstep_watch *watch = NULL;
    const uint64_t begun_ns = cli_now_ns();
    options.size = sizeof options;

    /* Pass on the remaining time plus 1 ms, because a deadline of 0 means "not set". */
    if (follow->cli->timeout_ms != 0)
        options.deadline_ms = 1 + (follow->end_ns > begun_ns ? (uint32_t)((follow->end_ns - begun_ns) / 1000000) : 0);
    options.start = follow->start;
    options.context = follow;
    options.progress = follow_progressed;
    options.ended = follow_failed;

    follow->failure.error = 0;
    follow->heard_ns = 0;
    follow->next = follow->start;
    follow_take_signals(follow);

    int rc = lockstep_watch_open(client, &options, &watch);
    if (rc == 0 && follow->is_running) watch_wait_through_outages(watch);

    while (rc == 0 && !follow_watch_is_over(follow)) {
        bool is_quiet = cli_now_ns() - (follow->heard_ns != 0 ? follow->heard_ns : begun_ns) > FOLLOW_QUIET_NS;
        const char *trouble = is_quiet && follow->said[0] == 0 ? lockstep_client_trouble(client) : "";
        follow_wait(follow, trouble, lockstep_client_fd(client), lockstep_client_timeout_ms(client));

        bool was_heard = follow->heard_ns != 0;
        rc = lockstep_client_poll(client, 0);
        if (follow->polled != NULL) follow->polled(follow);
        if (!was_heard && follow->heard_ns != 0 && follow->begun != NULL) follow->begun(follow);
    }

    if (rc != 0) follow_failed(follow, &(struct lockstep_result){.error = rc, .text = lockstep_error_text(rc)});
    lockstep_watch_close(watch);
}

int follow_watch_exit(const struct follow *follow)
{
    if (!follow_should_continue(follow)) return EXIT_OK;
    if (follow->failure.error == 0) return follow_timeout(follow);
    return cli_fail_result(follow->cli, follow->cli->command->name, &follow->failure);
}
