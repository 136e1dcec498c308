/* SPDX-License-Identifier: Apache-2.0 */
/* requests.h - random requests for bank.cpp and tpcc.cpp, which load.c sends. They come from random(3).
 * workloads.py gives pgbench the same distributions, so change both together. */
#ifndef TESTS_BENCH_SERVICES_REQUESTS_H
#define TESTS_BENCH_SERVICES_REQUESTS_H

#include <stddef.h>
#include <stdint.h>

constexpr size_t BENCH_REQUEST_BYTES_MAX = 256;

struct bench_request {
    const char *path;
    bool adds_record; /* an order or a payment, which tpcc.v1.Tpcc/Check counts */
    bool rolls_back;  /* it names an unknown item, and must fail with NOT_FOUND */
    size_t size;
    uint8_t bytes[BENCH_REQUEST_BYTES_MAX];
};

/* A transfer between two of the accounts 1 to 100,000. With `is_contended` they follow Zipf's law with the exponent
 * 1.5, so that three transfers in five touch account 1. */
void bench_request_transfer(struct bench_request *ret, bool is_contended);

/* One of the five transactions of TPC-C, in its mix, for two warehouses. */
void bench_request_tpcc(struct bench_request *ret);

#endif
