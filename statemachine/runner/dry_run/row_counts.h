/* SPDX-License-Identifier: Apache-2.0 */
/* row_counts.h - how many rows a managed state has. A dry run compares that before and after a conversion. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_DRY_RUN_ROW_COUNTS_H
#define LOCKSTEP_STATEMACHINE_RUNNER_DRY_RUN_ROW_COUNTS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { ROW_COUNTS_TABLES_MAX = 2048 };

/* A runner writes this into its channel, so the node must not trust it (X1). */
struct row_counts {
    char failure[256]; /* why the rows could not be counted; "" = they were */
    uint64_t keys, table_count;
    struct table_count {
        char name[256];
        uint64_t rows;
    } tables[ROW_COUNTS_TABLES_MAX];
};

/* Compare the rows of each table, or the keys if `before` has no tables. Neither has a failure.
 * is_rollback  a table that `after` lacks is no loss then, if the map has kept enough keys for its rows
 * ret  the places that have lost rows, such as "orders from 1,000 to 0", or "" if there is none
 * Any thread. Takes linear time if the tables keep their order. */
void row_counts_find_losses(const struct row_counts *before, const struct row_counts *after, bool is_rollback,
                            char *ret, size_t capacity);

#endif
