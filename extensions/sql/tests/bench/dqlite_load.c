/* SPDX-License-Identifier: Apache-2.0 */
/* dqlite_load.c - sends the statements of sql_workload.h to dqlite, and prints how many succeeded per second.
 *
 *   bench_dqlite_load put|get MILLISECONDS DESCRIPTOR...
 *
 * Each descriptor is a connection with an open database, and has one statement in flight. A statement that finds the
 * database locked is repeated. Source: https://dqlite.io/docs/reference/wire-protocol */
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

#include "base/assert.h"
#include "tests/bench/sql_workload.h"

enum { CONNECTIONS_MAX = 256, WORD_BYTES = 8, FAILURE = 0, EXEC_SQL = 8, QUERY_SQL = 9, CODE_BUSY = 5 };

struct message {
    uint32_t body_words, type;
    uint64_t number; /* the database of a request, or the code of a failure */
    char text[1024];
};

static double now_ms(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (double)now.tv_sec * 1e3 + (double)now.tv_nsec / 1e6;
}

static void send_statement(int fd, enum workload_statement statement)
{
    static uint64_t number;
    struct message request = {.type = statement == WORKLOAD_SELECT ? QUERY_SQL : EXEC_SQL};
    request.body_words = 2 + (uint32_t)workload_write(request.text, statement, number++) / WORD_BYTES;

    const size_t bytes = WORD_BYTES * (1 + (size_t)request.body_words);
    lk_assert(send(fd, &request, bytes, 0) == (ssize_t)bytes);
}

/* Returns 1 for a success, and 0 for a locked database. */
static int receive_response(int fd)
{
    struct message response;
    ssize_t bytes = 0;
    do {
        const ssize_t more = recv(fd, (char *)&response + bytes, sizeof response - (size_t)bytes, 0);
        lk_assert(more > 0);
        bytes += more;
    } while (bytes < WORD_BYTES || bytes < WORD_BYTES * (1 + (ssize_t)response.body_words));

    const int has_succeeded = (uint8_t)response.type != FAILURE;
    lk_assert(has_succeeded || (uint8_t)response.number == CODE_BUSY);
    return has_succeeded;
}

int main(int argc, char **argv)
{
    const int count = argc - 3;
    lk_assert(count > 0 && count <= CONNECTIONS_MAX);
    const enum workload_statement statement = strcmp(argv[1], "put") == 0 ? WORKLOAD_INSERT : WORKLOAD_SELECT;
    const double began_ms = now_ms(), end_ms = began_ms + atof(argv[2]);

    struct pollfd connections[CONNECTIONS_MAX];
    for (int i = 0; i < count; i++) {
        connections[i] = (struct pollfd){.fd = atoi(argv[3 + i]), .events = POLLIN};
        send_statement(connections[i].fd, statement);
    }

    int successes = 0;
    for (int in_flight = count; in_flight > 0;) {
        lk_assert(poll(connections, (nfds_t)count, 60000) > 0);
        for (int i = 0; i < count; i++) {
            if (connections[i].revents == 0) continue;

            successes += receive_response(connections[i].fd);
            if (now_ms() < end_ms)
                send_statement(connections[i].fd, statement);
            else
                in_flight--;
        }
    }

    printf("%.1f\n", 1000.0 * successes / (now_ms() - began_ms));
    return 0;
}
