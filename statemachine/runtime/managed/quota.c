/* SPDX-License-Identifier: Apache-2.0 */
/* quota.c - the size of the state, and how far a call may let the state grow.
 *
 * Usage is the size of all keys and values plus a fixed overhead per pair. The actual memory depends on the
 * allocator and on the shape of the tree, so a quota on that would make replicas reject different commands.
 *
 * Thread: the state machine thread. */
#include <inttypes.h>

#include "statemachine/runtime/managed/managed_internal.h"

uint64_t managed_usage_bytes(const struct managed *managed)
{
    const struct map_totals *map = managed->call.totals[MANAGED_PAIRS], *rows = managed->call.totals[MANAGED_ROWS];
    return map->bytes + rows->bytes + LOCKSTEP_STATE_OVERHEAD_BYTES * (map->count + rows->count);
}

uint64_t managed_quota_bytes(const struct managed *managed)
{
    return managed->quota_bytes != 0 ? managed->quota_bytes : managed->call.interface.host->first_quota_bytes;
}

bool managed_work_needs_space(const struct managed *managed)
{
    const uint64_t wanted_bytes = managed_usage_bytes(managed) + managed->delayed_bytes;
    return managed->delayed_bytes != 0 && wanted_bytes / 2 > managed_quota_bytes(managed);
}

/* Only the net growth of the whole call counts, so a full state still accepts a command that frees as much as it
 * adds. Timers and answers were accepted earlier and may use up to twice the quota; beyond that they wait. */
void managed_check_quota(struct managed *managed, uint64_t before_bytes, enum managed_growth growth)
{
    const uint64_t bytes = managed_usage_bytes(managed);
    if (managed->call.failure != 0 || bytes <= before_bytes) return;

    const uint64_t quota_bytes = managed_quota_bytes(managed);
    if (growth == GROWTH_OF_COMMAND) managed->refused_bytes = bytes > quota_bytes ? bytes - before_bytes : 0;
    if (growth == GROWTH_OF_PROMISED_WORK) managed->delayed_bytes = bytes / 2 > quota_bytes ? bytes - before_bytes : 0;

    const uint64_t counted_bytes = growth == GROWTH_OF_COMMAND ? bytes : bytes / 2;
    if (counted_bytes > quota_bytes)
        managed_call_refuse(&managed->call, LOCKSTEP_OVER_QUOTA,
                            "the state has %" PRIu64 " bytes, its quota is %" PRIu64
                            ", and this command would add %" PRIu64
                            "; see `lockstep state quota`, and delete data or run `lockstep state quota SIZE`",
                            before_bytes, quota_bytes, bytes - before_bytes);
}
