/* SPDX-License-Identifier: Apache-2.0 */
/* usage.c - the size of the state, its quota, and the other limits that an operator can set.
 * Rule, worded in README.md: Y26 quota. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/param.h>

#include "statemachine/entities/entities_internal.h"

LOCKSTEP_LAYOUT(limits, quota, turns, messages);

enum { BYTES_SMALL = 1 << 20 }; /* every machine has so much to spare, whatever its quota */

uint64_t usage_bytes(const struct entities *e)
{
    return cells_used_bytes(e->cells) + cells_used_bytes(e->system_cells) + cells_used_bytes(e->kept_cells) +
           e->index_bytes;
}

/* A shelf that is full ends the machine. So the quota in force is at most the size at which a store has QUOTA_CELLS cells. */
static uint64_t usage_quota_bytes(const struct entities *e)
{
    enum { QUOTA_CELLS = SHELF_CELLS_MAX / 16 * 7 };
    uint64_t quota = e->ledger.limits.quota != 0 ? e->ledger.limits.quota : e->host->first_quota_bytes;
    uint64_t cells = MAX(cells_total(e->cells), cells_total(e->system_cells) + cells_total(e->kept_cells));
    return cells < QUOTA_CELLS / 2 ? quota : MIN(quota, usage_bytes(e) / cells * QUOTA_CELLS);
}

bool usage_is_above_quota(const struct entities *e)
{
    return usage_bytes(e) > usage_quota_bytes(e);
}

bool usage_is_above_twice(const struct entities *e)
{
    return usage_bytes(e) / 2 > usage_quota_bytes(e);
}

bool usage_keeps_too_much(const struct entities *e)
{
    return cells_used_bytes(e->kept_cells) > usage_quota_bytes(e) / 8;
}

bool usage_would_grow(struct entities *e, void (*work)(struct entities *e, const void *context), const void *context)
{
    struct ledger ledger = e->ledger;
    struct lockstep_replies *events = e->events;
    uint64_t bytes = usage_bytes(e), index_bytes = e->index_bytes, entities = cells_total(e->cells);
    uint64_t kept_bytes = cells_used_bytes(e->kept_cells);
    bool may_keep = !usage_keeps_too_much(e);
    uint32_t turns = e->turns, steps = e->steps;
    size_t queued_count = e->dispatcher.count, queued_bytes = buffer_count(&e->dispatcher.records);
    e->events = NULL;
    e->is_dry_run = true;
    cells_begin_undo(e->cells);
    cells_begin_undo(e->system_cells);
    cells_begin_undo(e->kept_cells);
    work(e, context);
    if (may_keep) bytes += cells_used_bytes(e->kept_cells) - kept_bytes; /* Y33 */
    bool grows = usage_bytes(e) > bytes && cells_total(e->cells) >= entities;
    cells_undo(e->cells);
    cells_undo(e->system_cells);
    cells_undo(e->kept_cells);
    e->is_dry_run = false;
    e->events = events;
    e->ledger = ledger;
    e->index_bytes = index_bytes;
    e->turns = turns;
    e->steps = steps;
    e->dispatcher.count = queued_count;
    buffer_truncate(&e->dispatcher.records, queued_bytes);
    return grows;
}

bool usage_has_budget(const struct entities *e)
{
    uint64_t bytes =
        usage_bytes(e) + (e->is_dry_run ? cells_undo_bytes(e->cells) + cells_undo_bytes(e->system_cells) : 0);
    return bytes < e->begun_bytes + BYTES_SMALL || bytes < e->begun_bytes + BYTES_SMALL + usage_quota_bytes(e) / 8;
}

/* A cascade has several generations of messages at a time, so its breadth gets a margin. */
bool usage_is_too_much_for_one(const struct entities *e, uint64_t bytes, uint64_t breadth)
{
    if (breadth > 1 && __builtin_mul_overflow(bytes, MIN(breadth, UINT32_MAX) * 16, &bytes)) return true;
    return bytes > BYTES_SMALL && bytes > usage_quota_bytes(e) / 2;
}

bool usage_can_take_dead_letters(const struct entities *e)
{
    uint64_t bytes = usage_bytes(e) - MIN(usage_bytes(e), e->ledger.shard.outbox_bytes);
    return bytes < BYTES_SMALL || bytes / 3 < usage_quota_bytes(e);
}

bool usage_can_take(const struct entities *e, uint64_t bytes)
{
    return usage_bytes(e) + bytes <= usage_quota_bytes(e);
}

/* Only other shards can empty the outbox. So it counts against a higher limit, and full shards do not block each other. */
bool usage_holds_deliveries(const struct entities *e)
{
    uint64_t bytes = usage_bytes(e), quota = usage_quota_bytes(e);
    return bytes / 3 > quota || (bytes - MIN(bytes, e->ledger.shard.outbox_bytes)) / 2 > quota;
}

int32_t usage_refuse(struct entities *e)
{
    return REFUSE(e, LOCKSTEP_OVER_QUOTA,
                  "the state has %" PRIu64 " bytes, its quota is %" PRIu64 ", and this command would add more; see "
                  "`lockstep state usage`, and delete data or run `lockstep state quota SIZE`",
                  usage_bytes(e), usage_quota_bytes(e));
}

struct usage usage_read(const struct entities *e)
{
    const struct ledger *ledger = &e->ledger;
    return (struct usage){
        .bytes = usage_bytes(e),
        .index_bytes = e->index_bytes,
        .quota = usage_quota_bytes(e),
        .entities = cells_total(e->cells),
        .jobs = cells_count(e->system_cells, SYSTEM_CELL_JOB) - ledger->failed_jobs,
        .failed_jobs = ledger->failed_jobs,
        .dead_letters = ledger->dead_letter_copies,
        .waiting_messages = cells_count(e->system_cells, SYSTEM_CELL_WAITING),
        .turns = ledger->limits.turns,
        .messages = ledger->limits.messages,
        .caused = ledger->caused,
        .settled = ledger->settled,
        .pending_replies = ledger->pending_replies,
        .kept_replies = cells_total(e->kept_cells),
    };
}

LOCKSTEP_LAYOUT(usage, bytes, index_bytes, quota, entities, jobs, failed_jobs, dead_letters, waiting_messages, turns,
                messages, caused, settled, pending_replies, kept_replies);

int32_t usage_describe(struct entities *e, struct scan *scan)
{
    if (!scan_is_at_end(scan)) return REFUSE(e, LOCKSTEP_MALFORMED, ".usage takes no arguments");
    struct usage usage = usage_read(e);
    e->reply_end = format_record(e->reply_end, &usage_layout, &usage);
    return 0;
}

int32_t usage_set_limits(struct entities *e, struct scan *scan)
{
    struct limits wanted, *limits = &e->ledger.limits;
    if (!scan_record(scan, &limits_layout, &wanted)) return LOCKSTEP_MALFORMED;
    if (wanted.turns > TURNS_MAX) return REFUSE(e, LOCKSTEP_MALFORMED, "`turns` may be %d at most", TURNS_MAX);
    if (wanted.quota != 0) limits->quota = wanted.quota;
    if (wanted.turns != 0) limits->turns = wanted.turns;
    if (wanted.messages != 0) limits->messages = wanted.messages;
    e->ledger.waiting_due_ns = 0; /* a message that was held for the old quota is tried at once */
    return usage_describe(e, scan);
}
