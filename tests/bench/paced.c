/* SPDX-License-Identifier: Apache-2.0 */
/* paced.c - a client for tests/bench/actors: bench_paced ENDPOINTS FIRST_KEY COMMANDS_PER_SECOND SECONDS.
 * Sends `serve` to 100 players in turn, at a fixed rate, and prints each latency in ns. A latency begins when its command was
 * due, so a stall counts for every command that it delays. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>

#include "base/assert.h"
#include "lockstep/client.h"

enum { PLAYERS_EACH = 100, SECOND_NS = 1000000000 };

static uint64_t clock_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * SECOND_NS + (uint64_t)now.tv_nsec;
}

/* Turn the command's due time into its latency. */
static void serve_answered(void *context, const struct lockstep_result *result)
{
    uint64_t *ns = context;
    *ns = clock_ns() - *ns;
    if (result->error == 0 && result->code == 0) return;
    fprintf(stderr, "a command failed with code %" PRId32 ": %s\n", result->code, result->text);
    exit(1);
}

static void serve_send(struct lockstep_client *client, uint64_t key, uint64_t *due_ns)
{
    char text[48];
    struct lockstep_proposal proposal = {.command = text,
                                         .command_bytes = (size_t)sprintf(text, "player/%" PRIu64 " serve", key)};
    int rc;
    while ((rc = lockstep_propose(client, &proposal, serve_answered, due_ns)) == LOCKSTEP_EFULL)
        (void)lockstep_client_poll(client, 1);
    lk_assert(rc == 0);
}

static void client_run_until(struct lockstep_client *client, uint64_t due_ns)
{
    struct pollfd fd = {.fd = lockstep_client_fd(client), .events = POLLIN};
    for (uint64_t now_ns; (now_ns = clock_ns()) < due_ns; (void)lockstep_client_poll(client, 0))
        if (lockstep_client_timeout_ms(client) != 0)
            (void)ppoll(&fd, 1, &(struct timespec){.tv_nsec = (long)(due_ns - now_ns)}, NULL);
}

static void client_drain(struct lockstep_client *client)
{
    while (lockstep_client_running(client) > 0) (void)lockstep_client_poll(client, -1);
}

int main(int argc, char **argv)
{
    struct lockstep_client *client;
    struct lockstep_client_options options = {.size = sizeof options, .endpoints = argv[1]};
    if (argc != 5 || lockstep_client_open(&options, &client, NULL, 0) != 0) return 2;
    uint64_t first = strtoull(argv[2], NULL, 10), rate = strtoull(argv[3], NULL, 10),
             count = rate * strtoull(argv[4], NULL, 10);
    uint64_t *ns = calloc(count + 1, sizeof *ns);
    lk_assert(ns != NULL);
    (void)prctl(PR_SET_TIMERSLACK, 1);
    serve_send(client, first, &ns[count]); /* finds the leader and opens the session; not measured */
    client_drain(client);
    for (uint64_t i = 0, begin_ns = clock_ns(); i < count; i++) {
        ns[i] = begin_ns + i * SECOND_NS / rate;
        client_run_until(client, ns[i]);
        serve_send(client, first + i % PLAYERS_EACH, &ns[i]);
    }
    client_drain(client);
    for (uint64_t i = 0; i < count; i++) printf("%" PRIu64 "\n", ns[i]);
    lockstep_client_close(client);
    free(ns);
    return 0;
}
