/* SPDX-License-Identifier: Apache-2.0 */
/* delay.c - a network with a fixed delay each way, for any server and without privileges.
 *
 *   bench_delay MICROSECONDS PORT...
 *
 * Relays each connection to 127.0.0.2:PORT to 127.0.0.1:PORT, with a thread for each direction. Prints a line when it listens. */
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/queue.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/clock.h"

struct chunk {
    STAILQ_ENTRY(chunk) link;
    uint64_t due_ns;
    size_t count;
    char bytes[];
};

struct direction {
    int from, to;
    char received[256 << 10];
};

static uint64_t delay_ns;

static void thread_detach(void *(*body)(void *), void *context)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, body, context) != 0 || pthread_detach(thread) != 0) abort();
}

static void *direction_relay(void *context)
{
    struct direction *d = context;
    STAILQ_HEAD(, chunk) chunks = STAILQ_HEAD_INITIALIZER(chunks);
    struct pollfd input = {d->from, POLLIN, 0};
    for (struct chunk *chunk; (chunk = STAILQ_FIRST(&chunks)) != NULL || input.fd >= 0;) {
        const long wait_ns = chunk != NULL ? (long)(chunk->due_ns - clock_read_ns(CLOCK_MONOTONIC)) : 999999999;
        if (wait_ns <= 0) {
            (void)send(d->to, chunk->bytes, chunk->count, MSG_NOSIGNAL);
            STAILQ_REMOVE_HEAD(&chunks, link);
            free(chunk);
        } else if (ppoll(&input, 1, &(struct timespec){0, wait_ns}, NULL) > 0) {
            const ssize_t count = read(d->from, d->received, sizeof d->received);
            if (count <= 0) input.fd = -1;
            if (count <= 0) continue;
            chunk = malloc(sizeof *chunk + (size_t)count);
            lk_assert(chunk != NULL);
            *chunk = (struct chunk){.due_ns = clock_read_ns(CLOCK_MONOTONIC) + delay_ns, .count = (size_t)count};
            memcpy(chunk->bytes, d->received, chunk->count);
            STAILQ_INSERT_TAIL(&chunks, chunk, link);
        }
    }
    shutdown(d->to, SHUT_RDWR);
    close(d->from);
    close(d->to);
    free(d);
    return NULL;
}

static void direction_start(int from, int to)
{
    struct direction *d = malloc(sizeof *d);
    lk_assert(d != NULL);
    (void)setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    d->from = dup(from);
    d->to = dup(to);
    thread_detach(direction_relay, d);
}

static void *port_serve(void *context)
{
    const int listener = (int)(intptr_t)context;
    struct sockaddr_in address;
    (void)getsockname(listener, (struct sockaddr *)&address, &(socklen_t){sizeof address});
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    for (int client; (client = accept(listener, NULL, NULL)) >= 0; close(client)) {
        const int server = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(server, (struct sockaddr *)&address, sizeof address) == 0) {
            direction_start(client, server);
            direction_start(server, client);
        }
        close(server);
    }
    abort();
}

int main(int argc, char **argv)
{
    if (argc < 3) return fputs("usage: bench_delay MICROSECONDS PORT...\n", stderr), 2;
    delay_ns = 1000 * strtoull(argv[1], NULL, 10);
    (void)prctl(PR_SET_TIMERSLACK, 1);
    for (int i = 2; i < argc; i++) {
        const struct sockaddr_in address = {AF_INET, htons((uint16_t)atoi(argv[i])), {htonl(INADDR_LOOPBACK + 1)}, {0}};
        const int listener = socket(AF_INET, SOCK_STREAM, 0);
        (void)setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &(int){1}, sizeof(int));
        if (bind(listener, (const struct sockaddr *)&address, sizeof address) != 0 || listen(listener, 64) != 0)
            return perror(argv[i]), 1;
        thread_detach(port_serve, (void *)(intptr_t)listener);
    }
    puts("listening");
    fflush(stdout);
    return pause();
}
