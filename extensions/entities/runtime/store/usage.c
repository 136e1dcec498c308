/* SPDX-License-Identifier: Apache-2.0 */
/* usage.c - the size of the state, its quota, and the other limits that an operator can set.
 *
 * "Usage" is a byte count that is computed from the rows and the indexes. It is not the memory of the process,
 * because all replicas must reject the same commands.
 *
 * Growth stops in three stages, so that accepted work can finish after new work is rejected. Above the quota,
 * commands of clients may no longer grow the state. Above twice the quota, timers and waiting messages are held
 * back. Above three times the quota, messages from other shards may no longer grow the state. */
#include <inttypes.h>
#include <sys/param.h>

#include "extensions/entities/runtime/store/store.h"

enum { BYTES_SMALL = 1 << 20 }; /* every state machine has this much to spare, whatever its quota */

uint64_t usage_bytes(const struct entities *e)
{
    return rows_used_bytes(e->rows) + rows_used_bytes(e->system_rows) + rows_used_bytes(e->kept_rows) +
           indexes_used_bytes(e);
}

uint64_t usage_quota_bytes(const struct entities *e)
{
    return e->metadata.limits.quota != 0 ? e->metadata.limits.quota : e->host->first_quota_bytes;
}

bool usage_is_above_quota(const struct entities *e)
{
    return usage_bytes(e) > usage_quota_bytes(e);
}

bool usage_is_above_twice(const struct entities *e)
{
    return usage_bytes(e) / 2 > usage_quota_bytes(e);
}

bool usage_is_crowded_by_replies(const struct entities *e)
{
    return rows_used_bytes(e->kept_rows) > usage_quota_bytes(e) / 8;
}

/* A cascade has several generations of messages at a time, so its fan-out gets a margin. */
bool usage_is_too_much_for_one(const struct entities *e, uint64_t bytes, uint64_t fan_out)
{
    if (fan_out > 1 && __builtin_mul_overflow(bytes, MIN(fan_out, UINT32_MAX) * 16, &bytes)) return true;
    return bytes > BYTES_SMALL && bytes > usage_quota_bytes(e) / 2;
}

bool usage_can_take_dead_letters(const struct entities *e)
{
    uint64_t bytes = usage_bytes(e) - MIN(usage_bytes(e), e->metadata.shard.outbox_bytes);
    return bytes < BYTES_SMALL || bytes / 3 < usage_quota_bytes(e);
}

bool usage_can_take(const struct entities *e, uint64_t bytes)
{
    return usage_bytes(e) + bytes <= usage_quota_bytes(e);
}

bool usage_is_above_three_times(const struct entities *e)
{
    return usage_bytes(e) / 3 > usage_quota_bytes(e);
}

int32_t usage_refuse(struct entities *e)
{
    return REFUSE(e, LOCKSTEP_OVER_QUOTA,
                  "the state has %" PRIu64 " bytes, its quota is %" PRIu64 ", and this command would add more; see "
                  "`lockstep state quota`, and delete data or run `lockstep state quota SIZE`",
                  usage_bytes(e), usage_quota_bytes(e));
}

struct pb_usage usage_read(const struct entities *e)
{
    const struct metadata *metadata = &e->metadata;
    return (struct pb_usage){
        .bytes = usage_bytes(e),
        .index_bytes = indexes_used_bytes(e),
        .quota = usage_quota_bytes(e),
        .entities = rows_total(e->rows),
        .jobs = metadata->background.jobs - metadata->background.failed_jobs,
        .failed_jobs = metadata->background.failed_jobs,
        .dead_letters = metadata->background.dead_letter_copies,
        .waiting_messages = rows_count(e->system_rows, SYSTEM_ROW_WAITING),
        .turns = metadata->limits.turns,
        .messages = metadata->limits.messages,
        .caused = metadata->caused,
        .settled = metadata->settled,
        .pending_replies = metadata->pending_replies,
        .kept_replies = rows_total(e->kept_rows),
    };
}

int32_t usage_describe(struct entities *e)
{
    const struct pb_usage usage = usage_read(e);
    return REPLY(e, &usage);
}

int32_t usage_set_limits(struct entities *e, const struct pb_limits *wanted)
{
    struct limits *limits = &e->metadata.limits;
    if (wanted->turns > TURNS_MAX) return REFUSE(e, LOCKSTEP_MALFORMED, "`turns` may be %d at most", TURNS_MAX);

    /* A limit of 0 stays unchanged. */
    if (wanted->quota != 0) limits->quota = wanted->quota;
    if (wanted->turns != 0) limits->turns = wanted->turns;
    if (wanted->messages != 0) limits->messages = wanted->messages;

    e->metadata.waiting_due_ns = 0; /* a message that was held for the old quota is tried immediately */
    return usage_describe(e);
}
