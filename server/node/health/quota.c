/* SPDX-License-Identifier: Apache-2.0 */
/* quota.c - keeps the state's quota within the members' disks (J11). Thread: loop.
 *
 * A state that leaves no space for its own snapshot stops the log, and with it the commands that would delete data. The
 * first quota prevents that. But an operator can raise it, a backup can be restored to smaller disks, and other files
 * can take the space. So each member warns if the quota is too high for its disk, and the leader lowers the quota once
 * the stored state comes near what the disks of a majority sustain. */
#include <sys/param.h>

#include "base/text.h"
#include "proto/api/methods.h"
#include "server/node/health/health.h"
#include "storage/budget.h"

enum { QUOTA_PER_STEP_MIN = 16 }; /* the estimates are too noisy for smaller changes */

struct node_quota {
    raft_index checked; /* the snapshot that was last compared with the disks */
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

/* The usage at which the stored state will reach sustained_bytes, if it compresses as well as now. Never less than the
 * present usage, so that the state only stops growing. */
static uint64_t quota_usage_bytes(const struct application_totals *totals, uint64_t stored_bytes,
                                  uint64_t sustained_bytes)
{
    double growth = MAX((double)sustained_bytes / (double)stored_bytes, 1.0); /* below 2 */
    double usage_bytes = (double)MIN(totals->bytes, UINT64_MAX / 4);
    return MAX(sustained_bytes, (uint64_t)(usage_bytes * growth));
}

/* Proposes the command of `lockstep state quota`. If it is lost, the next snapshot repeats it. */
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

void node_quota_check(struct health *health, const struct node_status *status, const struct application_totals *totals)
{
    if (status->raft.role != RAFT_LEADER || totals->quota_bytes == 0) return;
    if (status->storage.snapshot == health->quota->checked) return;

    /* An SSTable needs at most a little more for a pair than the quota counts. */
    uint64_t stored_bytes = status->storage.snapshot_bytes + MIN(status->storage.tables.bytes, totals->bytes);

    /* Act at half of the limit, because the state can grow a lot before the next snapshot is complete. */
    uint64_t sustained_bytes = quota_outgrown_bytes(health, status, 2 * stored_bytes);
    uint64_t bytes = sustained_bytes != 0 ? quota_usage_bytes(totals, stored_bytes, sustained_bytes) : UINT64_MAX;
    if (bytes < totals->quota_bytes - totals->quota_bytes / QUOTA_PER_STEP_MIN) {
        if (quota_propose(health, bytes) != 0) return;

        node_wake(health, NODE_LOOP);
        node_log(health, NODE_LOG_WARN,
                 "the state would outgrow the disks of most voters, so its quota is lowered from %s to %s; enlarge the "
                 "disks, and then run `lockstep state quota SIZE`",
                 text_about_bytes(totals->quota_bytes).text, text_about_bytes(bytes).text);
    }

    health->quota->checked = status->storage.snapshot;
}

void node_quota_warn(const struct health *health, const struct application_totals *totals, struct node_status *ret)
{
    if (health->host.data.size_bytes == 0) return; /* not measured */

    uint64_t sustained_bytes = budget_quota_bytes(quota_disk_bytes(health, health->host.data.size_bytes));
    if (totals->quota_bytes > sustained_bytes)
        node_warn_advising(ret, PROBLEM_DISK_LOW, "enlarge the disk, or lower the quota",
                           "this node has disk space for a state of %s, and the quota is %s",
                           text_about_bytes(sustained_bytes).text, text_about_bytes(totals->quota_bytes).text);
}

const struct health_module node_quota_module = {NODE_STATE(quota)};
