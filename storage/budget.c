/* SPDX-License-Identifier: Apache-2.0 */
/* budget.c - the sums of the disk budget. budget.h has the picture. */
#include "storage/budget.h"

#include <sys/param.h>

enum {
    MIB = 1 << 20,
    STATE_SHARES = 3, /* that the log never takes */
    /* An entry can occupy twice its size in LMDB's pages, and the log keeps growing while a snapshot is written. */
    FILE_PER_LOG = 3,
    LOG_BYTES_MIN = 4 * MIB, /* a single transaction can add this much */
    LOG_FILE_BYTES_MIN = FILE_PER_LOG * LOG_BYTES_MIN,
};

uint64_t budget_space_bytes(const struct budget_usage *usage)
{
    uint64_t for_state_bytes = usage->free_bytes + usage->state_bytes + usage->unfinished_bytes;
    return for_state_bytes +
           MIN(usage->log_file_bytes, for_state_bytes / STATE_SHARES * (BUDGET_SHARES - STATE_SHARES));
}

uint64_t budget_quota_bytes(uint64_t space_bytes)
{
    return MAX(space_bytes / BUDGET_SHARES / MIB, 1) * MIB;
}

uint64_t budget_minimum_bytes(uint64_t sstable_bytes)
{
    return 2 * MIN(sstable_bytes, UINT64_MAX / 4) + LOG_FILE_BYTES_MIN;
}

uint64_t budget_log_bytes(uint64_t space_bytes)
{
    uint64_t file_bytes = space_bytes / BUDGET_SHARES * (BUDGET_SHARES - STATE_SHARES);
    return MAX(file_bytes / FILE_PER_LOG, LOG_BYTES_MIN);
}

static uint64_t budget_subtract(uint64_t from_bytes, uint64_t bytes)
{
    return from_bytes - MIN(bytes, from_bytes);
}

/* data.mdb shrinks only at a restart. So the size of the file decides here, however few entries it holds. */
uint64_t budget_reserve_bytes(const struct budget_usage *usage, uint64_t copy_bytes)
{
    /* Leave the state its shares. A state that has outgrown them still needs a margin, because the commands in the log
     * can make the next copy larger than the last. */
    uint64_t shares_bytes = budget_space_bytes(usage) / BUDGET_SHARES * STATE_SHARES;
    uint64_t margin_bytes = MIN(copy_bytes / 2, usage->log_file_bytes);
    uint64_t bytes = MAX(budget_subtract(shares_bytes, usage->state_bytes), copy_bytes + margin_bytes);
    bytes = budget_subtract(bytes, usage->unfinished_bytes);

    /* On a tiny disk, the log needs more than its shares to work at all. */
    uint64_t missing_bytes = budget_subtract(LOG_FILE_BYTES_MIN, usage->log_file_bytes);
    bytes = MIN(bytes, budget_subtract(usage->free_bytes, missing_bytes));

    /* Without space for a snapshot, the log could never be compacted. */
    return MAX(bytes, copy_bytes);
}

uint64_t budget_ballast_bytes(uint64_t log_bytes, uint64_t copy_bytes)
{
    /* The log grows with every transaction. Rounding it up saves each of them an allocation on the disk. */
    uint64_t rounded_bytes = LOG_BYTES_MIN;
    while (rounded_bytes < log_bytes) rounded_bytes *= 2;

    /* Three copies are the shares after the state's own. What the log adds to the state is stored, and copied once. */
    return STATE_SHARES * copy_bytes + 2 * rounded_bytes;
}
