/* SPDX-License-Identifier: Apache-2.0 */
/* histogram.c - a latency histogram with decimal buckets.
 *
 * Buckets 0 to 100 end at multiples of 100 ns, up to 10 us. Each further power of ten has 90 buckets: 11 us, 12 us
 * and so on up to 100 us, then 110 us, 120 us and so on.
 *
 * All atomic accesses are relaxed, because each word has a single writer and guards no other memory. */
#include "base/histogram.h"

enum { UNIT_NS = 100, DIGITS_MAX = 100, DECADE_BUCKETS = 90 };

static unsigned histogram_bucket_of(uint64_t ns)
{
    if (ns >= HISTOGRAM_NS_MAX) return HISTOGRAM_BUCKETS - 1;

    /* Round up to two significant digits. Each dropped digit skips the 90 buckets (11..100) of one decade. */
    uint64_t digits = (ns + UNIT_NS - 1) / UNIT_NS;
    unsigned below = 0;
    while (digits > DIGITS_MAX) {
        digits = (digits + 9) / 10;
        below += DECADE_BUCKETS;
    }
    return below + (unsigned)digits;
}

/* The longest duration that falls into this bucket. */
static uint64_t histogram_bucket_end_ns(unsigned bucket)
{
    uint64_t unit_ns = UNIT_NS;
    for (; bucket > DIGITS_MAX; bucket -= DECADE_BUCKETS) unit_ns *= 10;
    return bucket * unit_ns;
}

static uint64_t histogram_in(const struct histogram *histogram, unsigned bucket)
{
    return atomic_load_explicit(&histogram->buckets[bucket], memory_order_relaxed);
}

void histogram_add(struct histogram *histogram, uint64_t ns, uint64_t times)
{
    if (ns > HISTOGRAM_NS_MAX) ns = HISTOGRAM_NS_MAX;
    unsigned bucket = histogram_bucket_of(ns);

    /* With a single writer, a load and a store are enough, and cheaper than an atomic addition. */
    double sum_s = atomic_load_explicit(&histogram->sum_s, memory_order_relaxed) + (double)ns * 1e-9 * (double)times;
    atomic_store_explicit(&histogram->buckets[bucket], histogram_in(histogram, bucket) + times, memory_order_relaxed);
    atomic_store_explicit(&histogram->sum_s, sum_s, memory_order_relaxed);
    if (ns > atomic_load_explicit(&histogram->max_ns, memory_order_relaxed))
        atomic_store_explicit(&histogram->max_ns, ns, memory_order_relaxed);
}

uint64_t histogram_up_to(const struct histogram *histogram, uint64_t ns)
{
    uint64_t count = 0;
    for (unsigned i = 0, last = histogram_bucket_of(ns); i <= last; i++) count += histogram_in(histogram, i);
    return count;
}

uint64_t histogram_quantile(const struct histogram *histogram, uint64_t numerator, uint64_t denominator)
{
    uint64_t total = histogram_up_to(histogram, UINT64_MAX);
    uint64_t rank = (total * numerator + denominator - 1) / denominator;

    unsigned bucket = 0;
    while (rank > histogram_in(histogram, bucket)) {
        rank -= histogram_in(histogram, bucket);
        bucket++;
    }
    if (bucket == 0) return 0;

    /* `rank` is now relative to the bucket. Assume that the durations are spread evenly within the bucket. */
    uint64_t from_ns = histogram_bucket_end_ns(bucket - 1);
    uint64_t to_ns = histogram_bucket_end_ns(bucket);
    if (to_ns > histogram->max_ns) to_ns = histogram->max_ns;
    return from_ns + (uint64_t)((double)(to_ns - from_ns) * (double)rank / (double)histogram_in(histogram, bucket));
}

/* The duration with this rank, counted from 1 in ascending order. */
static uint64_t histogram_at_rank_ns(const uint64_t buckets[HISTOGRAM_BUCKETS], uint64_t rank)
{
    unsigned bucket = 0;
    while (rank > buckets[bucket]) rank -= buckets[bucket++];
    return histogram_bucket_end_ns(bucket);
}

struct histogram_summary histogram_since(const struct histogram *histogram, struct histogram_seen *seen)
{
    /* Read each bucket only once, because the writer may be adding concurrently. */
    uint64_t added[HISTOGRAM_BUCKETS], count = 0;
    for (unsigned i = 0; i < HISTOGRAM_BUCKETS; i++) {
        added[i] = histogram_in(histogram, i) - seen->buckets[i];
        seen->buckets[i] += added[i];
        count += added[i];
    }

    return (struct histogram_summary){.count = count,
                                      .p50_ns = histogram_at_rank_ns(added, count - count / 2),
                                      .p99_ns = histogram_at_rank_ns(added, count - count / 100)};
}
