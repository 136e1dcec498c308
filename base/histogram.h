/* SPDX-License-Identifier: Apache-2.0 */
/* histogram.h - counts durations in a fixed amount of memory. A duration is rounded up to two decimal digits, so a
 * round limit such as 250 ms is exactly the end of a bucket.
 * Thread: one thread adds, and any thread reads. All zero = empty. */
#ifndef LOCKSTEP_BASE_HISTOGRAM_H
#define LOCKSTEP_BASE_HISTOGRAM_H

#include <stdatomic.h>
#include <stdint.h>

/* Steps of 100 ns up to 10 us, then 90 steps for each power of ten up to 1,000 s. */
enum { HISTOGRAM_BUCKETS = 101 + 8 * 90 };
#define HISTOGRAM_NS_MAX UINT64_C(1000000000000)

struct histogram {
    _Atomic double sum_s; /* a sum of nanoseconds could overflow within days */
    _Atomic uint64_t max_ns;
    _Atomic uint64_t buckets[HISTOGRAM_BUCKETS];
};

/* Count a duration `times` times. A duration above HISTOGRAM_NS_MAX counts as that. */
void histogram_add(struct histogram *histogram, uint64_t ns, uint64_t times);
/* How many durations were at most `ns`. */
uint64_t histogram_up_to(const struct histogram *histogram, uint64_t ns);
/* The quantile numerator/denominator; (999, 1000) is p99.9. Interpolates within a bucket, as Prometheus does, and
 * returns at most max_ns; 0 = the histogram is empty. No thread may add meanwhile. */
uint64_t histogram_quantile(const struct histogram *histogram, uint64_t numerator, uint64_t denominator);

/* The counts that one reader has seen. */
struct histogram_seen {
    uint64_t buckets[HISTOGRAM_BUCKETS];
};

struct histogram_summary {
    uint64_t count, p50_ns, p99_ns; /* each is the end of its bucket; all 0 if the histogram is empty */
};

/* Summarise the durations that were added since the previous call with `seen`. */
struct histogram_summary histogram_since(const struct histogram *histogram, struct histogram_seen *seen);

#endif
