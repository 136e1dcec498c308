/* SPDX-License-Identifier: Apache-2.0 */
/* watchers.c - a client for tests/bench/watchers: bench_watchers ENDPOINTS FIRST_KEY COUNT.
 * Watches COUNT meters, each with its own watch. Prints a line when all watches have begun. When standard input ends, it
 * prints the number of events. It fails if a watch ends. */
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/assert.h"
#include "lockstep/client.h"

enum { WATCHERS_MAX = 16384, WATCHING_CLIENTS_MAX = WATCHERS_MAX / LOCKSTEP_WATCHES_MAX + 1 };

static bool has_begun[WATCHERS_MAX];
static uint64_t begun_count, event_count, watcher_count;

static void meter_event_came(void *context, const struct lockstep_event *event)
{
    (void)context;
    (void)event;
    event_count++;
}

static void meter_watch_progressed(void *context, const struct lockstep_bookmark *next)
{
    bool *begun = context;
    (void)next;
    if (!*begun && ++begun_count == watcher_count) puts("watching");
    *begun = true;
}

static void meter_watch_ended(void *context, const struct lockstep_result *result)
{
    (void)context;
    fprintf(stderr, "a watch has ended: %s\n", result->text);
    exit(1);
}

static void meter_watch_open(struct lockstep_client *client, uint64_t key, bool *begun)
{
    char name[32];
    struct lockstep_watch *watch;
    const struct lockstep_watch_options options = {.size = sizeof options,
                                                   .prefix = name,
                                                   .prefix_bytes = (size_t)sprintf(name, "meter/%" PRIu64, key),
                                                   .exact = true,
                                                   .context = begun,
                                                   .event = meter_event_came,
                                                   .progress = meter_watch_progressed,
                                                   .ended = meter_watch_ended};
    int rc = lockstep_watch_open(client, &options, &watch);
    lk_assert(rc == 0);
}

int main(int argc, char **argv)
{
    struct lockstep_client *clients[WATCHING_CLIENTS_MAX];
    struct pollfd fds[1 + WATCHING_CLIENTS_MAX] = {{.fd = 0, .events = POLLIN}};
    nfds_t count = 0;
    if (argc != 4 || (watcher_count = strtoull(argv[3], NULL, 10)) > WATCHERS_MAX) return 2;
    setlinebuf(stdout);
    for (uint64_t i = 0; i < watcher_count; i++) {
        if (i % LOCKSTEP_WATCHES_MAX == 0) {
            const struct lockstep_client_options options = {.size = sizeof options, .endpoints = argv[1]};
            if (lockstep_client_open(&options, &clients[count], NULL, 0) != 0) return 2;
            fds[1 + count] = (struct pollfd){.fd = lockstep_client_fd(clients[count]), .events = POLLIN};
            count++;
        }
        meter_watch_open(clients[count - 1], strtoull(argv[2], NULL, 10) + i, &has_begun[i]);
    }
    /* These clients would run on other hosts. They read in batches, to leave the processors to the cluster. */
    while (poll(fds, 1, 20) == 0) {
        (void)poll(fds + 1, count, 0);
        for (nfds_t i = 0; i < count; i++)
            if (fds[1 + i].revents != 0 || begun_count < watcher_count) (void)lockstep_client_poll(clients[i], 0);
    }
    printf("%" PRIu64 "\n", event_count);
    while (count > 0) lockstep_client_close(clients[--count]);
    return 0;
}
