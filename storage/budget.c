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
};

uint64_t budget_space_bytes(uint64_t free_bytes, uint64_t log_file_bytes, uint64_t state_bytes)
{
    uint64_t for_state_bytes = free_bytes + state_bytes;
    return for_state_bytes + MIN(log_file_bytes, for_state_bytes / STATE_SHARES * (BUDGET_SHARES - STATE_SHARES));
}

uint64_t budget_quota_bytes(uint64_t space_bytes)
{
    return MAX(space_bytes / BUDGET_SHARES / MIB, 1) * MIB;
}

uint64_t budget_log_bytes(uint64_t space_bytes)
{
    uint64_t file_bytes = space_bytes / BUDGET_SHARES * (BUDGET_SHARES - STATE_SHARES);
    return MAX(file_bytes / FILE_PER_LOG, LOG_BYTES_MIN);
}

uint64_t budget_reserve_bytes(uint64_t space_bytes, uint64_t log_bytes, uint64_t state_bytes, uint64_t copy_bytes)
{
    /* Without space for a snapshot, the log could never be compacted. */
    if (log_bytes <= budget_log_bytes(space_bytes)) return copy_bytes;

    /* data.mdb shrinks only at a restart. So a log that is over its budget must also leave the space that the state
     * needs to reach its quota. */
    uint64_t shares_bytes = space_bytes / BUDGET_SHARES * STATE_SHARES;
    return MAX(copy_bytes, shares_bytes - MIN(state_bytes, shares_bytes));
}

uint64_t budget_ballast_bytes(uint64_t log_bytes, uint64_t copy_bytes)
{
    /* The log grows with every transaction. Rounding it up saves each of them an allocation on the disk. */
    uint64_t rounded_bytes = LOG_BYTES_MIN;
    while (rounded_bytes < log_bytes) rounded_bytes *= 2;

    /* The state may have grown by all that is in the log. Its files occupy one of its shares already. */
    return (STATE_SHARES - 1) * (copy_bytes + rounded_bytes);
}
