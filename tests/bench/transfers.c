/* SPDX-License-Identifier: Apache-2.0 */
/* transfers.c - `bench_transfers ENDPOINTS ACCOUNTS IN_FLIGHT COUNT` makes transfers between random accounts of
 * services/bank.cpp, as an application would: through the public C library, with its generated idempotency keys.
 * It prints the duration and the latencies as JSON, and exits with 1 if a transfer fails. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "base/units.h"
#include "lockstep/client.h"
#include "lockstep/wire.h"

static struct lockstep_client *client;
static uint64_t account_count, transfer_count, started_count;
static uint64_t *times_ns; /* of each transfer: its start, and later its latency */

static uint64_t transfers_now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * NS_PER_SECOND + (uint64_t)now.tv_nsec;
}

[[noreturn]] static void transfers_fail(const char *why)
{
    fprintf(stderr, "bench_transfers: %s\n", why);
    exit(EXIT_FAILURE);
}

static lockstep_unary_callback transfers_ended;

static void transfers_start(void)
{
    if (started_count == transfer_count) return;

    const uint64_t from = (uint64_t)random() % account_count;
    const uint64_t to = (from + 1 + (uint64_t)random() % (account_count - 1)) % account_count;

    /* A TransferRequest. The accounts are numbered from 1. */
    uint8_t message[32];
    uint8_t *end = lockstep_wire_put_uint(message, 1, from + 1);
    end = lockstep_wire_put_uint(end, 2, to + 1);
    end = lockstep_wire_put_uint(end, 3, 1 + (uint64_t)random() % 1000);

    const struct lockstep_unary_request request = {
        .method = "bank.v1.Bank/Transfer", .request = message, .request_bytes = (size_t)(end - message)};
    uint64_t *time_ns = &times_ns[started_count++];
    *time_ns = transfers_now_ns();
    if (lockstep_client_call(client, &request, transfers_ended, time_ns) != 0) transfers_fail("a call did not start");
}

static void transfers_ended(void *context, const struct lockstep_result *result, const struct lockstep_unary_details *)
{
    if (result->error != 0 || result->code != 0) transfers_fail(result->text);

    uint64_t *time_ns = context;
    *time_ns = transfers_now_ns() - *time_ns;
    transfers_start();
}

static int transfers_compare(const void *a, const void *b)
{
    const uint64_t first = *(const uint64_t *)a, second = *(const uint64_t *)b;
    return (first > second) - (first < second);
}

int main(int argc, char **argv)
{
    if (argc != 5) transfers_fail("the arguments are ENDPOINTS ACCOUNTS IN_FLIGHT COUNT");
    account_count = strtoull(argv[2], nullptr, 10);
    const uint64_t in_flight = strtoull(argv[3], nullptr, 10);
    transfer_count = strtoull(argv[4], nullptr, 10);
    if (account_count < 2 || in_flight == 0 || transfer_count == 0) transfers_fail("a number is too small");

    times_ns = calloc(transfer_count, sizeof *times_ns);
    if (times_ns == nullptr) transfers_fail("out of memory");
    srandom((unsigned)getpid());

    char why[LOCKSTEP_TEXT_BYTES_MAX];
    const struct lockstep_client_options options = {.size = sizeof options, .endpoints = argv[1], .deadline_ms = 60000};
    if (lockstep_client_open(&options, &client, why, sizeof why) != 0) transfers_fail(why);

    const uint64_t began_ns = transfers_now_ns();
    for (uint64_t i = 0; i < in_flight; i++) transfers_start();
    while (lockstep_client_running(client) > 0)
        if (lockstep_client_poll(client, -1) != 0) transfers_fail("epoll has failed");
    const uint64_t took_ns = transfers_now_ns() - began_ns;

    qsort(times_ns, transfer_count, sizeof *times_ns, transfers_compare);
    printf("{\"ns\": %" PRIu64 ", \"p50_ns\": %" PRIu64 ", \"p99_ns\": %" PRIu64 "}\n", took_ns,
           times_ns[transfer_count / 2], times_ns[transfer_count * 99 / 100]);

    lockstep_client_close(client);
    free(times_ns);
    return 0;
}
