/* SPDX-License-Identifier: Apache-2.0 */
/* durations.h - counts the durations of a running server. A duration is rounded up to two decimal digits, so a round
 * limit such as 250 ms is exactly the end of a bucket. histogram.h is finer and ten times as large, for benchmarks.
 * Thread: one thread adds, and any thread reads. All zero = empty. */
#ifndef LOCKSTEP_BASE_DURATIONS_H
#define LOCKSTEP_BASE_DURATIONS_H

#include <stdatomic.h>
#include <stdint.h>

/* Steps of 100 ns up to 10 us, then 90 steps for each power of ten up to 1,000 s. */
enum { DURATIONS_BUCKETS = 101 + 8 * 90 };
#define DURATIONS_NS_MAX UINT64_C(1000000000000)

struct durations {
    _Atomic double sum_s; /* a sum of nanoseconds could overflow within days */
    _Atomic uint64_t buckets[DURATIONS_BUCKETS];
};

/* Count a duration `times` times. A duration above DURATIONS_NS_MAX counts as that. */
void durations_add(struct durations *durations, uint64_t ns, uint64_t times);
/* How many durations were at most so long. */
uint64_t durations_up_to(const struct durations *durations, uint64_t ns);

/* The counts that one reader has seen. */
struct durations_seen {
    uint64_t buckets[DURATIONS_BUCKETS];
};

struct durations_summary {
    uint64_t count, p50_ns, p99_ns; /* all 0 without a duration */
};

/* Summarise the durations that were added since the previous call with `seen`. */
struct durations_summary durations_since(const struct durations *durations, struct durations_seen *seen);

#endif
