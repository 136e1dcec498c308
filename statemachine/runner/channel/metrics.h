/* SPDX-License-Identifier: Apache-2.0 */
/* metrics.h - the numbers that a state machine sets with host->metric, on their way through the channel to the node.
 * The table is not part of the state: each process of the state machine begins with an empty table. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_METRICS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_CHANNEL_METRICS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { METRICS_MAX = 256, METRIC_WORD_BYTES = 32, METRIC_LABEL_BYTES = 256 };

struct metric_key {
    char name[METRIC_WORD_BYTES];
    char type[METRIC_LABEL_BYTES]; /* any UTF-8 */
};

/* Rows are only added, and a row's key never changes. */
struct metric_table {
    _Atomic uint64_t count;
    struct metric_key keys[METRICS_MAX];
    _Atomic uint64_t values[METRICS_MAX];
};

struct metric {
    struct metric_key key;
    uint64_t value;
};

/* Set a metric. false: the name or the type is not allowed, or the table is full.
 * Thread: the state machine thread. Linear in the number of metrics. */
bool metrics_set(struct metric_table *table, const char *name, const char *type, uint64_t value);

/* Copy the metrics, sorted by name and type, and return their number. The state machine may have overwritten the
 * table (X1), so rows with a wrong or a repeated key are left out. Any thread. */
size_t metrics_read(const struct metric_table *table, struct metric ret[METRICS_MAX]);

#endif
