/* SPDX-License-Identifier: Apache-2.0 */
/* keyed_load.c - sends unary commands with dated idempotency keys as fast as it can, like a bulk load through a stub.
 *
 *   keyed_load ENDPOINTS COUNT COMMAND
 *
 * Exits with 0 when all commands are applied, and with 1 at the first that fails. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lockstep/client.h"

enum { LOAD_WIDTH = 256, LOAD_DEADLINE_MS = 30000 };

struct keyed_load {
    uint64_t sent, applied;
    int has_failed;
};

static void keyed_load_ended(void *context, const struct lockstep_result *result)
{
    struct keyed_load *load = context;
    if (result->error == 0 && result->code == 0) {
        load->applied++;
        return;
    }

    if (!load->has_failed) (void)fprintf(stderr, "after %" PRIu64 " commands: %s\n", load->applied, result->text);
    load->has_failed = 1;
}

static void keyed_load_send(struct keyed_load *load, struct lockstep_client *client, const char *command)
{
    struct timespec now;
    char key[64];
    clock_gettime(CLOCK_REALTIME, &now);
    (void)snprintf(key, sizeof key, "lockstep-%013" PRId64 "-%" PRIu64,
                   (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000, load->sent++);

    const struct lockstep_proposal proposal = {
        .command = command, .command_bytes = strlen(command), .idempotency_key = key};
    if (lockstep_propose(client, &proposal, keyed_load_ended, load) != 0) load->has_failed = 1;
}

int main(int argc, char **argv)
{
    if (argc != 4) return 2;

    const struct lockstep_client_options options = {
        .size = sizeof options, .endpoints = argv[1], .deadline_ms = LOAD_DEADLINE_MS};
    struct lockstep_client *client = NULL;
    char why[256];
    if (lockstep_client_open(&options, &client, why, sizeof why) != 0) {
        (void)fprintf(stderr, "%s\n", why);
        return 2;
    }

    const uint64_t count = strtoull(argv[2], NULL, 10);
    struct keyed_load load = {0};
    while (load.applied < count && !load.has_failed) {
        while (load.sent < count && load.sent - load.applied < LOAD_WIDTH) keyed_load_send(&load, client, argv[3]);
        (void)lockstep_client_poll(client, 100);
    }

    lockstep_client_close(client);
    return load.has_failed;
}
