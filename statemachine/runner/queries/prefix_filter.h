/* SPDX-License-Identifier: Apache-2.0 */
/* prefix_filter.h - a Bloom filter of the prefixes for which a stream waits. The runner writes the filter, and the
 * API server tests the names of events. Pure; any thread.
 * A false positive only costs the stream a step. A false negative would lose a wake-up. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_PREFIX_FILTER_H
#define LOCKSTEP_STATEMACHINE_RUNNER_QUERIES_PREFIX_FILTER_H

#include "lockstep/state.h"

enum { PREFIX_FILTER_BYTES_MAX = 128 << 10 };

/* The size of the filter of this many prefixes: 4 bytes for each, up to PREFIX_FILTER_BYTES_MAX. A single prefix
 * needs no filter. */
size_t prefix_filter_bytes(size_t count);

/* Write the filter of at least one prefix to `to`, which has prefix_filter_bytes(count) bytes. Returns the longest
 * beginning that all the prefixes share; the result points into the first prefix. */
struct lockstep_bytes prefix_filter_write(const struct lockstep_bytes *prefixes, size_t count, uint8_t *to);

/* true if the name begins with one of the prefixes, and for about one in 3,000 other names and each length that the
 * prefixes have. `filter` may be any bytes; an empty filter passes every name. */
bool prefix_filter_passes(struct lockstep_bytes filter, struct lockstep_bytes name);

#endif
