/* SPDX-License-Identifier: Apache-2.0 */
/* quota.c - keeps the state's quota within the members' disks (J11). Thread: loop.
 *
 * A state that leaves no space for its own snapshot stops the log, and with it the commands that would delete data. The
 * first quota prevents that. But an operator can raise it, a backup can be restored to smaller disks, and other files
 * can take the space. So each member warns if the quota is too high for its disk, and the leader lowers the quota once
 * the stored state comes near what the disks of a majority sustain. It restores the quota when they have space
 * again.
 *
 * The state has only the quota in force. The quota to restore is in the configuration (struct quota_record), and so in
 * every snapshot and backup. Below format level 600, the members can only remember it, and tell it to each other. */
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "proto/api/methods.h"
#include "server/node/apply/machine.h"
#include "server/node/health/health.h"
#include "storage/budget.h"

#define QUOTA_PAUSE_NS (1000 * NODE_MS) /* between two changes of the quota */

enum { QUOTA_PER_STEP_MIN = 16 }; /* the estimates are too noisy for smaller changes */

struct node_quota {
    uint64_t due_ns;
    raft_index snapshot;            /* the newest, */
    uint64_t snapshot_usage_bytes;  /* and the usage when it came into force */
    struct quota_lowering lowering; /* that has set the present quota */
    /* Only while the configuration has no record: */
    struct quota_lowering remembered; /* that has set the present quota */
    struct quota_lowering proposed;   /* by this node, and not applied yet */
};

/* The most space that a disk of this size can give to a node with this node's journal. */
static uint64_t quota_disk_bytes(const struct health *health, uint64_t size_bytes)
{
    const struct node_options *o = &health->options;
    uint64_t journal_bytes = o->journal_directory[0] == 0 ? o->journal_bytes : 0;
    return size_bytes - MIN(journal_bytes, size_bytes);
}

/* The state that a member's disk sustains. Members do not report the size of their own files, so assume that each has
 * at least this node's space, unless its whole disk is smaller. Returns unknown_bytes if it has not reported. */
static uint64_t quota_member_bytes(const struct health *health, const struct node_status *status, unsigned peer,
                                   uint64_t unknown_bytes)
{
    const struct member_view *view = node_view_of(health, peer);
    const struct overview_figures *figures = &view->latest.health.figures;
    if (!view->has_reported || figures->disk_total_bytes == 0) return unknown_bytes;

    /* The measured space misses files that are just being written or deleted, which can take about one share. */
    uint64_t own_bytes = MIN(status->storage.space_bytes, UINT64_MAX / 2) / (BUDGET_SHARES - 1) * BUDGET_SHARES;
    uint64_t space_bytes = MAX(own_bytes, figures->disk_free_bytes);
    return budget_quota_bytes(MIN(space_bytes, quota_disk_bytes(health, figures->disk_total_bytes)));
}

/* If this much state is too large for a majority of the voters, returns what the best of those sustains; else 0. */
static uint64_t quota_outgrown_bytes(const struct health *health, const struct node_status *status,
                                     uint64_t state_bytes, uint64_t unknown_bytes)
{
    unsigned voters = 0, outgrown = 0;
    uint64_t best_bytes = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (!status->members[peer].voter) continue;
        voters++;

        uint64_t bytes = quota_member_bytes(health, status, peer, unknown_bytes);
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

/* Proposes the command of `lockstep state quota`. If it is lost with this leadership, the next leader decides again. */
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

/* Makes the configuration hold this record, if its format level can. */
static int quota_record_propose(struct health *health, struct quota_record record)
{
    struct configuration next;
    const struct configuration *now = &node_configuration_latest(&health->replication)->configuration;
    if (!configuration_can_record_quota(now) || memcmp(&now->quota, &record, sizeof record) == 0) return 0;

    node_wake(health, NODE_LOOP);
    int rc = node_configuration_prepare(&health->requests, &next);
    if (rc != 0) return rc;

    next.quota = record;
    return node_propose_configuration(&health->requests, &next);
}

struct quota_lowering node_quota_lowering(const struct health *health)
{
    return health->quota->remembered;
}

/* Finds the lowering that has set this quota in the members' memory. All report it, so that it outlives a leader. */
static struct quota_lowering quota_recall_lowering(const struct health *health, uint64_t quota_bytes)
{
    const struct node_quota *q = health->quota;
    if (q->proposed.to_bytes == quota_bytes) return q->proposed;
    if (q->remembered.to_bytes == quota_bytes) return q->remembered;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *view = node_view_of(health, peer);
        if (view->is_heard && view->latest.quota.to_bytes == quota_bytes) return view->latest.quota;
    }
    return (struct quota_lowering){0};
}

/* Finds out whether a leader has lowered the quota to this value, and from which. */
static void quota_update_lowering(struct health *health, uint64_t quota_bytes)
{
    struct node_quota *q = health->quota;
    const struct quota_record *record = &node_configuration_latest(&health->replication)->configuration.quota;
    const bool is_recorded = quota_bytes == record->before_bytes || quota_bytes == record->after_bytes;

    /* An operator who sets the lowered quota again wants to keep it. */
    const bool is_operators =
        raft_is_leader(health->raft) && node_proposals_quota_command(&health->requests).operator_bytes == quota_bytes;
    const bool needs_memory = record->wanted_bytes == 0 && !is_operators;

    q->remembered = needs_memory ? quota_recall_lowering(health, quota_bytes) : (struct quota_lowering){0};
    if (!needs_memory || q->proposed.to_bytes == quota_bytes) q->proposed = (struct quota_lowering){0};

    q->lowering = q->remembered;
    if (is_recorded && !is_operators && quota_bytes < record->wanted_bytes)
        q->lowering = (struct quota_lowering){.from_bytes = record->wanted_bytes, .to_bytes = quota_bytes};
}

/* The quota that should be in force. wanted_bytes: the quota before any lowering. */
static uint64_t quota_choose_bytes(const struct health *health, const struct node_status *status,
                                   const struct application_totals *totals, uint64_t wanted_bytes,
                                   uint64_t unknown_bytes)
{
    uint64_t stored_bytes = quota_stored_bytes(health, status, totals, wanted_bytes);

    /* Act at half of the limit, because the state can grow a lot before the next snapshot is complete. */
    uint64_t sustained_bytes = quota_outgrown_bytes(health, status, 2 * stored_bytes, unknown_bytes);
    if (sustained_bytes == 0 || sustained_bytes >= MAX(wanted_bytes, stored_bytes)) return wanted_bytes;

    uint64_t step_bytes = totals->quota_bytes / QUOTA_PER_STEP_MIN;
    uint64_t bytes = quota_usage_bytes(totals, stored_bytes, sustained_bytes);
    if (bytes < totals->quota_bytes - step_bytes) return bytes;

    /* The files lag behind the usage, so raise the quota only to what fits without compression. */
    bool has_space = sustained_bytes > MAX(totals->quota_bytes + step_bytes, stored_bytes);
    return has_space ? sustained_bytes : totals->quota_bytes;
}

/* What an operator can do about a lowered quota. */
static const char *quota_advice(const struct health *health)
{
    if (configuration_can_record_quota(&node_configuration_latest(&health->replication)->configuration))
        return "free some space or delete data, and the quota returns automatically";

    return "free some space or delete data, and the quota returns automatically; if all nodes were down before "
           "`lockstep cluster finalize-upgrade`, run `lockstep state quota SIZE`";
}

/* Whether this node leads, and these figures show the newest quota of its log. An older one would undo a command. */
static bool quota_may_change(const struct health *health, const struct application *figures)
{
    if (!raft_is_leader(health->raft) || health->stopping || health->options.is_read_only) return false;
    if (node_machine_is_starting(&health->apply) || health->now_ns < health->quota->due_ns) return false;
    return figures->index >= node_proposals_quota_command(&health->requests).index;
}

void node_quota_check(struct health *health, const struct node_status *status, const struct application *figures)
{
    struct node_quota *q = health->quota;
    const struct application_totals *totals = &figures->totals;
    if (totals->quota_bytes == 0 || !node_is_operational(health)) return;

    if (q->snapshot != status->storage.snapshot) q->snapshot_usage_bytes = totals->bytes;
    q->snapshot = status->storage.snapshot;

    quota_update_lowering(health, totals->quota_bytes);
    if (!quota_may_change(health, figures)) return;

    /* A member that has not reported, as after a restart, is no reason to lower the quota, and none to raise it. */
    uint64_t wanted_bytes = MAX(q->lowering.from_bytes, totals->quota_bytes);
    uint64_t bytes = quota_choose_bytes(health, status, totals, wanted_bytes, UINT64_MAX);
    if (bytes > totals->quota_bytes)
        bytes = MAX(quota_choose_bytes(health, status, totals, wanted_bytes, 1), totals->quota_bytes);

    /* The record comes first, so that no log has the command without it. */
    struct quota_record record = {0};
    if (MIN(bytes, totals->quota_bytes) < wanted_bytes)
        record = (struct quota_record){
            .wanted_bytes = wanted_bytes, .before_bytes = totals->quota_bytes, .after_bytes = bytes};
    if (quota_record_propose(health, record) != 0) return;
    if (bytes == totals->quota_bytes || quota_propose(health, bytes) != 0) return;

    if (bytes < wanted_bytes) q->proposed = (struct quota_lowering){.from_bytes = wanted_bytes, .to_bytes = bytes};
    q->due_ns = health->now_ns + QUOTA_PAUSE_NS;
    node_wake(health, NODE_LOOP);

    if (bytes < totals->quota_bytes)
        node_log(health, NODE_LOG_WARN,
                 "the state would outgrow the disks of most voters, so its quota is lowered from %s to %s; %s",
                 text_about_bytes(totals->quota_bytes).text, text_about_bytes(bytes).text, quota_advice(health));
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
    if (lowering->to_bytes != 0 && lowering->to_bytes == totals->quota_bytes && ret->raft.role == RAFT_LEADER)
        node_warn_advising(ret, PROBLEM_DISK_LOW, quota_advice(health),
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
