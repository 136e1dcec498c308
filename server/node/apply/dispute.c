/* SPDX-License-Identifier: Apache-2.0 */
/* dispute.c - rejects calls when the replicas of a managed state differ so much that no majority can agree (D9).
 * Thread: loop. Owns: apply->rejects_calls and apply->backup_base_min.
 *
 * A plain state machine keeps serving in a dispute, because its hash() may be all that is wrong. A runtime computes
 * the hash from the data, so there the replicas really would answer differently.
 *
 * The replicas keep running, because the operator's way out needs one of their states: upgrades, snapshots, transfers
 * of leadership and changes of members all work. So do ticks, which an upgrade needs, and sessions do not expire. */
#include "server/node/apply/reports.h"

constexpr uint32_t STAYS_STOPPED_FORMAT_LEVEL = 700; /* an older build does not report whether it will be repaired */

static bool dispute_stops_calls(const struct apply *apply)
{
    return node_record(apply)->active.runtime.format != 0 || apply->options.trusts_hash;
}

/* The report by which a voter takes a side; NULL = it may still end up with any state. */
static const struct report *dispute_side_of(const struct apply *apply, raft_member id)
{
    const struct report *report = node_report_of(apply, id);
    return report != NULL && (report->flags & REPORT_DIVERGED) == 0 ? report : NULL;
}

/* Whether this voter will never have a state again. If its build cannot tell, that is the safe assumption. */
static bool dispute_voter_is_lost(const struct apply *apply, raft_member id)
{
    const struct report *report = node_report_of(apply, id);
    if (report == NULL || (report->flags & REPORT_DIVERGED) == 0) return false;
    return (report->flags & REPORT_STAYS_STOPPED) != 0 || report->format_level < STAYS_STOPPED_FORMAT_LEVEL;
}

/* Whether some state could still get a majority. A voter that is away, behind or being repaired counts for every state,
 * and one that stays stopped for none. In a joint configuration, old and new voters count alike. */
static bool dispute_may_find_majority(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    const struct report *sides[RAFT_MEMBERS_MAX];
    unsigned voters = 0, lost = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        sides[voters++] = dispute_side_of(apply, c->members[i].id);
        if (dispute_voter_is_lost(apply, c->members[i].id)) lost++;
    }

    bool has_difference = false;
    for (unsigned i = 0; i < voters; i++) {
        unsigned opponents = 0;
        for (unsigned k = 0; k < voters; k++)
            if (sides[i] != NULL && sides[k] != NULL && node_reports_states_differ(sides[i], sides[k])) opponents++;

        /* A voter without opponents has not been compared, and is already counted on each side. */
        if (opponents == 0) continue;
        if (voters - lost - opponents > voters / 2) return true;
        has_difference = true;
    }
    return !has_difference;
}

static bool dispute_is_hopeless_elsewhere(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(apply, c->members[i].id);
        if (c->members[i].id == apply->identity.member_id || report == NULL) continue;
        if ((report->flags & REPORT_NO_MAJORITY) != 0) return true;
    }
    return false;
}

static bool dispute_must_reject(const struct apply *apply)
{
    if (!dispute_stops_calls(apply)) return false;

    /* A replica that stays stopped is in no dispute itself. It judges that of the others, because an older build would
     * keep waiting for its vote, but believes its verdict. */
    if (apply->stays_stopped) return !dispute_may_find_majority(apply);

    /* A replica that has just started has not been compared yet, so it believes the others. It does not pass that on,
     * or two members could keep each other rejecting forever. */
    if (apply->disputed_ns == 0) return dispute_is_hopeless_elsewhere(apply) && !node_reports_confirm_state(apply);

    /* The rejection lasts as long as the dispute. Stopping a member, as its replacement requires, settles nothing. */
    return apply->rejects_calls || dispute_is_hopeless_elsewhere(apply) || !dispute_may_find_majority(apply);
}

/* If a dispute ends with a snapshot that was taken or copied during it, the log does not lead to the surviving state.
 * Which snapshots of the dispute had that state is unknown, so only a later one is a safe base for a backup. */
static void dispute_note_kept_state(struct apply *apply)
{
    const struct report *own = node_report_of(apply, apply->identity.member_id);
    if (node_state_differs(apply)) return;

    apply->has_disputed_snapshot |= (own->flags & (REPORT_SNAPSHOT_DISPUTED | REPORT_ABSTAINS)) != 0;
    if (!apply->has_disputed_snapshot || apply->disputed_ns != 0 || node_replay_abstains(apply) != 0) return;

    apply->has_disputed_snapshot = false;
    apply->backup_base_min = raft_commit_index(apply->raft);
}

bool node_dispute_is_decided_here(const struct apply *apply)
{
    const struct report *own = node_report_of(apply, apply->identity.member_id);
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    return own != NULL && (own->flags & REPORT_SNAPSHOT_DISPUTED) != 0 && status.base == status.snapshot;
}

bool node_dispute_would_be_replayed(const struct apply *apply)
{
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    return apply->rejects_calls && status.base < node_record(apply)->active_index;
}

void node_dispute_check(struct apply *apply)
{
    dispute_note_kept_state(apply);

    const bool rejects = dispute_must_reject(apply);
    if (rejects == apply->rejects_calls) return;

    apply->rejects_calls = rejects;
    apply->changed = true;
    node_reports_soon(apply);
    if (rejects)
        node_log(apply, NODE_LOG_ERROR, "%s", NODE_NO_MAJORITY_TEXT);
    else
        node_log(apply, NODE_LOG_INFO, "calls are no longer rejected for differing states");
}
