/* SPDX-License-Identifier: Apache-2.0 */
/* durations.c - see durations.h. All accesses are relaxed: each word has one writer and announces no other memory. */
#include "base/durations.h"

enum { UNIT_NS = 100, DIGITS_MAX = 100, DECADE_BUCKETS = 90 };

static unsigned durations_bucket_of(uint64_t ns)
{
    if (ns >= DURATIONS_NS_MAX) return DURATIONS_BUCKETS - 1;
    uint64_t digits = (ns + UNIT_NS - 1) / UNIT_NS;
    unsigned below = 0;
    for (; digits > DIGITS_MAX; digits = (digits + 9) / 10) below += DECADE_BUCKETS;
    return below + (unsigned)digits;
}

static uint64_t durations_bucket_end_ns(unsigned bucket)
{
    uint64_t unit_ns = UNIT_NS;
    for (; bucket > DIGITS_MAX; bucket -= DECADE_BUCKETS) unit_ns *= 10;
    return bucket * unit_ns;
}

static uint64_t durations_in(const struct durations *durations, unsigned bucket)
{
    return atomic_load_explicit(&durations->buckets[bucket], memory_order_relaxed);
}

void durations_add(struct durations *durations, uint64_t ns, uint64_t times)
{
    if (ns > DURATIONS_NS_MAX) ns = DURATIONS_NS_MAX;
    unsigned bucket = durations_bucket_of(ns);
    double sum_s = atomic_load_explicit(&durations->sum_s, memory_order_relaxed) + (double)ns * 1e-9 * (double)times;
    atomic_store_explicit(&durations->buckets[bucket], durations_in(durations, bucket) + times, memory_order_relaxed);
    atomic_store_explicit(&durations->sum_s, sum_s, memory_order_relaxed);
}

uint64_t durations_up_to(const struct durations *durations, uint64_t ns)
{
    uint64_t count = 0;
    for (unsigned i = 0, last = durations_bucket_of(ns); i <= last; i++) count += durations_in(durations, i);
    return count;
}

/* The duration that has this place, from 1, in ascending order. */
static uint64_t durations_at_rank_ns(const uint64_t buckets[DURATIONS_BUCKETS], uint64_t rank)
{
    unsigned bucket = 0;
    while (rank > buckets[bucket]) rank -= buckets[bucket++];
    return durations_bucket_end_ns(bucket);
}

struct durations_summary durations_since(const struct durations *durations, struct durations_seen *seen)
{
    uint64_t added[DURATIONS_BUCKETS], count = 0;
    for (unsigned i = 0; i < DURATIONS_BUCKETS; i++) {
        added[i] = durations_in(durations, i) - seen->buckets[i];
        seen->buckets[i] += added[i];
        count += added[i];
    }
    return (struct durations_summary){.count = count,
                                      .p50_ns = durations_at_rank_ns(added, count - count / 2),
                                      .p99_ns = durations_at_rank_ns(added, count - count / 100)};
}
