/* SPDX-License-Identifier: Apache-2.0 */
/* in_flight.c - `in_flight ENDPOINTS [CA CERTIFICATE KEY]` keeps up to 64 commands in flight: 32 calls, and 32 messages
 * of a stream. Prints "ready" when answers come. At the end of standard input it waits for all answers, and prints how
 * many commands were applied and the longest wait in ms. Any failure ends the program with exit code 1. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#include "cli/local/generator.h"

enum { HALF = 32, ROUND_MS = 5, DEADLINE_MS = 240000 };

static uint64_t applied, longest_ns;

static size_t add_write(void *context, uint32_t connection, uint64_t number, char *to)
{
    (void)context, (void)connection, (void)number;
    return (size_t)sprintf(to, "add");
}

static void add_answered(void *context, uint32_t connection, uint64_t number, const struct lockstep_result *result,
                         uint64_t took_ns)
{
    (void)context, (void)connection, (void)number;
    if (result->error != 0) {
        printf("%s: %s\n", lockstep_error_text(result->error), result->text);
        exit(1);
    }
    if (longest_ns < took_ns) longest_ns = took_ns;
    if (++applied == 4 * HALF) puts("ready");
}

int main(int argc, char **argv)
{
    struct generator *calls, *stream;
    struct generator_options options = {.client = {.endpoints = argv[1], .deadline_ms = DEADLINE_MS},
                                        .connections = 1,
                                        .inflight = HALF,
                                        .batch = 1,
                                        .bytes = sizeof "add",
                                        .write = add_write,
                                        .answered = add_answered};
    if (argc == 5) options.client.ca = argv[2], options.client.certificate = argv[3], options.client.key = argv[4];
    setlinebuf(stdout);
    if (argc < 2 || generator_open(&options, &calls, NULL, 0) != 0) return 2;
    options.stream = true;
    if (generator_open(&options, &stream, NULL, 0) != 0) return 2;
    /* The pause between rounds leaves processor time to other tests. */
    for (bool is_sending = true;
         is_sending || generator_state(calls)->in_flight + generator_state(stream)->in_flight;) {
        is_sending = is_sending && poll(&(struct pollfd){.fd = 0, .events = POLLIN}, 1, ROUND_MS) == 0;
        if (generator_step(calls, is_sending, !is_sending) != 0 || generator_step(stream, is_sending, 0) != 0) return 2;
    }
    generator_close(calls);
    generator_close(stream);
    printf("%" PRIu64 " %" PRIu64 "\n", applied, longest_ns / 1000000);
    return 0;
}
