/* SPDX-License-Identifier: Apache-2.0 */
/* in_flight.c - `in_flight ENDPOINTS [CA CERTIFICATE KEY]` keeps 64 commands in flight through the client library: 32
 * calls, and 32 messages of a stream. Prints "ready" when answers come. At the end of standard input it waits for all
 * answers, and prints how many commands were applied and the longest wait in ms. Any failure ends the program with exit
 * code 1. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "lockstep/client.h"

enum { HALF = 32, ROUND_MS = 5, DEADLINE_MS = 240000 };

static uint64_t sent, applied, longest_ms;

static uint64_t clock_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000 + (uint64_t)now.tv_nsec / 1000000;
}

static void command_answered(uint64_t sent_ms, const struct lockstep_result *result)
{
    if (result->error != 0) {
        printf("%s: %s\n", lockstep_error_text(result->error), result->text);
        exit(1);
    }
    uint64_t waited_ms = clock_ms() - sent_ms;
    if (longest_ms < waited_ms) longest_ms = waited_ms;
    if (++applied == 4 * HALF) puts("ready");
}

static void call_answered(void *context, const struct lockstep_result *result)
{
    uint64_t *sent_ms = context;
    command_answered(*sent_ms, result);
    *sent_ms = 0;
}

static void message_answered(void *context, uint64_t sent_ms, const struct lockstep_result *results, uint32_t count)
{
    (void)context;
    (void)count;
    command_answered(sent_ms, results);
}

int main(int argc, char **argv)
{
    static uint64_t calls_sent_ms[HALF]; /* 0 = this call is free */
    const struct lockstep_proposal add = {.command = "add", .command_bytes = 3};
    struct lockstep_client_options options = {.size = sizeof options, .endpoints = argv[1], .deadline_ms = DEADLINE_MS};
    struct lockstep_stream_options messages = {
        .size = sizeof messages, .messages_max = HALF, .commands_max = 1, .answered = message_answered};
    struct lockstep_client *client;
    struct lockstep_stream *stream;
    setlinebuf(stdout);
    if (argc == 5) {
        options.ca = argv[2];
        options.certificate = argv[3];
        options.key = argv[4];
    }
    if (argc < 2 || lockstep_client_open(&options, &client, NULL, 0) != 0) return 2;
    if (lockstep_stream_open(client, &messages, &stream) != 0) return 2;
    /* The pause between rounds leaves processor time to other tests. */
    while (poll(&(struct pollfd){.fd = 0, .events = POLLIN}, 1, ROUND_MS) == 0) {
        for (uint64_t *call = calls_sent_ms; call < calls_sent_ms + HALF; call++) {
            if (*call != 0 || lockstep_propose(client, &add, call_answered, call) != 0) continue;
            *call = clock_ms();
            sent++;
        }
        while (lockstep_stream_send(stream, &add, 1, clock_ms()) == 0) sent++;
        (void)lockstep_client_poll(client, 100);
    }
    while (applied < sent) (void)lockstep_client_poll(client, 100);
    lockstep_client_close(client);
    printf("%" PRIu64 " %" PRIu64 "\n", applied, longest_ms);
    return 0;
}
