/* SPDX-License-Identifier: Apache-2.0 */
/* quota.c - keeps the state's quota within the members' disks (J11). Thread: loop.
 *
 * A state that leaves no space for its own snapshot stops the log, and with it the commands that would delete data. The
 * first quota prevents that. But an operator can raise it, a backup can be restored to smaller disks, and other files
 * can take the space. So each member warns if the quota is too high for its disk, and the leader lowers the quota once
 * the stored state comes near what the disks of a majority sustain. It restores the quota when they have space
 * again. */
#include <sys/param.h>

#include "base/text.h"
#include "proto/api/methods.h"
#include "server/node/apply/machine.h"
#include "server/node/health/health.h"
#include "storage/budget.h"

#define QUOTA_RETRY_NS (1000 * NODE_MS) /* time for a proposed quota to be applied */

enum { QUOTA_PER_STEP_MIN = 16 }; /* the estimates are too noisy for smaller changes */

struct node_quota {
    uint64_t due_ns;
    uint64_t logged_bytes;          /* the proposed quota that the last log line has named; 0 once it is applied */
    raft_index snapshot;            /* the newest, */
    uint64_t snapshot_usage_bytes;  /* and the usage when it came into force */
    struct quota_lowering lowering; /* that has set the present quota */
    struct quota_lowering proposed; /* by this node, and not applied yet */
};

/* The most space that a disk of this size can give to a node with this node's journal. */
static uint64_t quota_disk_bytes(const struct health *health, uint64_t size_bytes)
{
    const struct node_options *o = &health->options;
    uint64_t journal_bytes = o->journal_directory[0] == 0 ? o->journal_bytes : 0;
    return size_bytes - MIN(journal_bytes, size_bytes);
}

/* The state that a member's disk sustains. Members do not report the size of their own files, so assume that each has
 * at least this node's space, unless its whole disk is smaller. UINT64_MAX = not known. */
static uint64_t quota_member_bytes(const struct health *health, const struct node_status *status, unsigned peer)
{
    const struct member_view *view = node_view_of(health, peer);
    const struct overview_figures *figures = &view->latest.health.figures;
    if (!view->has_reported || figures->disk_total_bytes == 0) return UINT64_MAX;

    /* The measured space misses files that are just being written or deleted, which can take about one share. */
    uint64_t own_bytes = MIN(status->storage.space_bytes, UINT64_MAX / 2) / (BUDGET_SHARES - 1) * BUDGET_SHARES;
    uint64_t space_bytes = MAX(own_bytes, figures->disk_free_bytes);
    return budget_quota_bytes(MIN(space_bytes, quota_disk_bytes(health, figures->disk_total_bytes)));
}

/* If this much state is too large for a majority of the voters, returns what the best of those sustains; else 0. */
static uint64_t quota_outgrown_bytes(const struct health *health, const struct node_status *status,
                                     uint64_t state_bytes)
{
    unsigned voters = 0, outgrown = 0;
    uint64_t best_bytes = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (!status->members[peer].voter) continue;
        voters++;

        uint64_t bytes = quota_member_bytes(health, status, peer);
        if (bytes >= state_bytes) continue;
        outgrown++;
        best_bytes = MAX(best_bytes, bytes);
    }

    return outgrown > voters / 2 ? best_bytes : 0;
}

static bool quota_is_overdrawn(const struct application_totals *totals)
{
    return totals->bytes - totals->bytes / QUOTA_PER_STEP_MIN > totals->quota_bytes;
}

/* Estimates the size of the state on disk. wanted_bytes: the quota before any lowering. */
static uint64_t quota_stored_bytes(const struct health *health, const struct node_status *status,
                                   const struct application_totals *totals, uint64_t wanted_bytes)
{
    const struct node_quota *q = health->quota;

    /* Snapshots are compressed, but SSTables are not. So the size of a snapshot says nothing about a state that may
     * still grow to its first flush. */
    const uint64_t memtable_bytes = node_memtable_bytes(&health->apply);
    const bool may_flush = status->runner.uses_map && memtable_bytes != 0 && memtable_bytes < wanted_bytes;
    const bool awaits_first_flush = may_flush && status->storage.tables.count == 0;

    uint64_t bytes = status->storage.snapshot_bytes + status->storage.tables.bytes;

    /* The next snapshot may come too late to show the growth, so assume that new data does not compress.
     * A node that keeps its whole log plans no snapshot, so only runaway timers count there. */
    const uint64_t measured_usage_bytes = awaits_first_flush ? 0 : MIN(q->snapshot_usage_bytes, totals->bytes);
    if (!status->storage.keeps_whole_log || quota_is_overdrawn(totals)) bytes += totals->bytes - measured_usage_bytes;

    /* The files need at most a little more than the quota counts. Any more is data that has been deleted since. */
    return MIN(bytes, totals->bytes);
}

/* The quota at which the stored state stops at sustained_bytes, if it compresses as well as now. A larger state only
 * stops growing. */
static uint64_t quota_usage_bytes(const struct application_totals *totals, uint64_t stored_bytes,
                                  uint64_t sustained_bytes)
{
    /* Timers and workers' answers stop only at twice the quota. If they have taken the state beyond what the disks
     * sustain, make that the present usage. */
    if (quota_is_overdrawn(totals) && stored_bytes > sustained_bytes) return totals->bytes / 2;

    double growth = MAX((double)sustained_bytes / (double)stored_bytes, 1.0); /* below 2 */
    double usage_bytes = (double)MIN(totals->bytes, UINT64_MAX / 4);
    return MAX(sustained_bytes, (uint64_t)(usage_bytes * growth));
}

/* Proposes the command of `lockstep state quota`. If it is lost, a later check repeats it. */
static int quota_propose(struct health *health, uint64_t bytes)
{
    const struct pb_limits limits = {.quota = bytes};
    uint8_t payload[16];
    lk_assert(pb_bytes(&limits) <= sizeof payload);
    (void)pb_write(payload, &limits);

    const struct node_command command = {
        .kind = KIND_SET_LIMITS, .payload = payload, .payload_bytes = (uint32_t)pb_bytes(&limits), .waits = true};
    return node_propose_from(&health->requests, &command, NODE_ORIGIN_NOBODY, 0);
}

struct quota_lowering node_quota_lowering(const struct health *health)
{
    return health->quota->lowering;
}

/* Finds the lowering that has set this quota. All members report it, so that it outlives the leader that made it. */
static struct quota_lowering quota_find_lowering(const struct health *health, uint64_t quota_bytes)
{
    const struct node_quota *q = health->quota;
    if (q->proposed.to_bytes == quota_bytes) return q->proposed;
    if (q->lowering.to_bytes == quota_bytes) return q->lowering;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *view = node_view_of(health, peer);
        if (view->is_heard && view->latest.quota.to_bytes == quota_bytes) return view->latest.quota;
    }
    return (struct quota_lowering){0};
}

/* The quota that should be in force. wanted_bytes: the quota before any lowering. */
static uint64_t quota_choose_bytes(const struct health *health, const struct node_status *status,
                                   const struct application_totals *totals, uint64_t wanted_bytes)
{
    uint64_t stored_bytes = quota_stored_bytes(health, status, totals, wanted_bytes);

    /* Act at half of the limit, because the state can grow a lot before the next snapshot is complete. */
    uint64_t sustained_bytes = quota_outgrown_bytes(health, status, 2 * stored_bytes);
    if (sustained_bytes == 0 || sustained_bytes >= MAX(wanted_bytes, stored_bytes)) return wanted_bytes;

    uint64_t step_bytes = totals->quota_bytes / QUOTA_PER_STEP_MIN;
    uint64_t bytes = quota_usage_bytes(totals, stored_bytes, sustained_bytes);
    if (bytes < totals->quota_bytes - step_bytes) return bytes;

    /* The files lag behind the usage, so raise the quota only to what fits without compression. */
    bool has_space = sustained_bytes > MAX(totals->quota_bytes + step_bytes, stored_bytes);
    return has_space ? sustained_bytes : totals->quota_bytes;
}

void node_quota_check(struct health *health, const struct node_status *status, const struct application_totals *totals)
{
    struct node_quota *q = health->quota;
    if (totals->quota_bytes == 0) return;

    if (q->snapshot != status->storage.snapshot) q->snapshot_usage_bytes = totals->bytes;
    q->snapshot = status->storage.snapshot;

    q->lowering = quota_find_lowering(health, totals->quota_bytes);
    if (q->proposed.to_bytes == totals->quota_bytes) q->proposed = (struct quota_lowering){0};
    if (q->logged_bytes == totals->quota_bytes) q->logged_bytes = 0;

    /* A replica that replays the log shows quotas of the past. */
    if (status->raft.role != RAFT_LEADER || node_machine_is_starting(&health->apply)) return;
    if (health->now_ns < q->due_ns) return;

    uint64_t wanted_bytes = MAX(q->lowering.from_bytes, totals->quota_bytes);
    uint64_t bytes = quota_choose_bytes(health, status, totals, wanted_bytes);
    if (bytes == totals->quota_bytes || quota_propose(health, bytes) != 0) return;

    if (bytes < wanted_bytes) q->proposed = (struct quota_lowering){.from_bytes = wanted_bytes, .to_bytes = bytes};
    q->due_ns = health->now_ns + QUOTA_RETRY_NS;
    node_wake(health, NODE_LOOP);

    /* While the replica applies nothing, the proposal is repeated, but one log line is enough. */
    if (bytes == q->logged_bytes) return;
    q->logged_bytes = bytes;

    if (bytes < totals->quota_bytes)
        node_log(health, NODE_LOG_WARN,
                 "the state would outgrow the disks of most voters, so its quota is lowered from %s to %s; free some "
                 "space or delete data, and the quota returns automatically",
                 text_about_bytes(totals->quota_bytes).text, text_about_bytes(bytes).text);
    else
        node_log(health, NODE_LOG_INFO, "the disks have more space, so the state's quota is raised to %s",
                 text_about_bytes(bytes).text);
}

/* Only a plain state machine itself knows which commands add data, so a node can do no more than warn in time. */
static void quota_warn_without_quota(struct node_status *ret)
{
    uint64_t sustained_bytes = budget_quota_bytes(ret->storage.space_bytes);
    if (ret->storage.snapshot_bytes <= sustained_bytes) return;

    node_warn_advising(ret, PROBLEM_DISK_LOW, "delete data or enlarge the disk, before snapshots no longer fit",
                       "this node has disk space for a state of %s, and the state has %s and no quota",
                       text_about_bytes(sustained_bytes).text, text_about_bytes(ret->storage.snapshot_bytes).text);
}

void node_quota_warn(const struct health *health, const struct application_totals *totals, struct node_status *ret)
{
    if (health->host.data.size_bytes == 0) return; /* not measured */

    uint64_t sustained_bytes = budget_quota_bytes(quota_disk_bytes(health, health->host.data.size_bytes));
    const struct quota_lowering *lowering = &health->quota->lowering;
    if (lowering->to_bytes != 0 && ret->raft.role == RAFT_LEADER)
        node_warn_advising(ret, PROBLEM_DISK_LOW, "free some space or delete data, and the quota returns automatically",
                           "most voters lack disk space, so the quota is lowered from %s to %s",
                           text_about_bytes(lowering->from_bytes).text, text_about_bytes(lowering->to_bytes).text);
    else if (totals->quota_bytes == 0)
        quota_warn_without_quota(ret);
    else if (totals->quota_bytes > sustained_bytes)
        node_warn_advising(ret, PROBLEM_DISK_LOW, "enlarge the disk, or lower the quota",
                           "this node has disk space for a state of %s, and the quota is %s",
                           text_about_bytes(sustained_bytes).text, text_about_bytes(totals->quota_bytes).text);
}

const struct health_module node_quota_module = {NODE_STATE(quota)};
