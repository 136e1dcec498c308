/* SPDX-License-Identifier: Apache-2.0 */
/* dispute.c - rejects calls when the replicas of a managed state differ so much that no majority can agree (D9).
 * Thread: loop. Owns: apply->rejects_calls, apply->has_disputed_snapshot and apply->backup_base_min.
 *
 * Once a second, each member sends the others a report with the hashes of its state, and reports.c compares them.
 *   - If a majority of the voters agrees, a replica that differs has "diverged". It stops, and is repaired with another
 *     member's snapshot. If it diverges again within an hour, it "stays stopped".
 *   - If states differ without a majority, nobody knows which is right. That is a "dispute", and apply->disputed_ns is
 *     not 0 while this replica is a party to it.
 *
 * A voter that is away or behind may still decide a dispute, so calls continue for as long as some state could get a
 * majority. Otherwise the dispute is "hopeless". With three voters, where A, B and C are states:
 *
 *     A  A  B               no dispute: the third replica has diverged
 *     A  B  away            a dispute that the third voter may decide, so calls are served
 *     A  B  C               hopeless
 *     A  B  stays stopped   hopeless
 *
 * A member that finds a dispute hopeless rejects calls, and tells the others with REPORT_NO_MAJORITY. A plain state
 * machine keeps serving, because its hash() may be all that is wrong. A runtime computes the hash from the data, so
 * there the replicas really would answer differently.
 *
 * The operator ends a hopeless dispute by choosing one member's state. That member takes a snapshot and erases its log,
 * because a replay would lead to yet another state. It becomes the leader, and the other members are replaced. So the
 * replicas keep running: upgrades, snapshots, transfers of leadership and changes of members all work. So do ticks,
 * which an upgrade needs, and sessions do not expire. */
#include "server/node/apply/reports.h"

/* --- whether the dispute is hopeless --- */

/* What the voters have reported. In a joint configuration, old and new voters count alike. */
struct dispute_votes {
    unsigned voter_count;
    unsigned lost_count; /* voters that will never have a state again */
    unsigned side_count; /* voters with a state; the others, unless lost, may still end up with any state */
    const struct report *sides[RAFT_MEMBERS_MAX];
};

/* Whether a diverged replica will get another member's state. */
static bool dispute_expects_repair(const struct report *diverged)
{
    return (diverged->flags & REPORT_STAYS_STOPPED) == 0;
}

static struct dispute_votes dispute_collect_votes(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    struct dispute_votes votes = {};

    for (uint32_t i = 0; i < c->member_count; i++) {
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        votes.voter_count++;

        const struct report *report = node_report_of(apply, c->members[i].id);
        if (report == nullptr) continue; /* the voter is away */

        if ((report->flags & REPORT_DIVERGED) == 0)
            votes.sides[votes.side_count++] = report;
        else if (!dispute_expects_repair(report))
            votes.lost_count++;
    }

    lk_assert(votes.side_count + votes.lost_count <= votes.voter_count);
    return votes;
}

/* The voters that are known to have another state. Two reports without a common index contradict nothing. */
static unsigned dispute_count_opponents(const struct dispute_votes *votes, const struct report *side)
{
    unsigned count = 0;
    for (unsigned i = 0; i < votes->side_count; i++)
        if (node_reports_states_differ(side, votes->sides[i])) count++;
    return count;
}

/* Whether some state could still get a majority, if every voter that is neither its opponent nor lost joined it. */
static bool dispute_may_find_majority(const struct apply *apply)
{
    const struct dispute_votes votes = dispute_collect_votes(apply);
    bool has_difference = false;

    for (unsigned i = 0; i < votes.side_count; i++) {
        /* A voter without opponents has not been compared, as when it is behind, and already counts for each side. */
        const unsigned opponent_count = dispute_count_opponents(&votes, votes.sides[i]);
        if (opponent_count == 0) continue;

        const unsigned supporters_max = votes.voter_count - votes.lost_count - opponent_count;
        if (supporters_max > votes.voter_count / 2) return true;
        has_difference = true;
    }

    return !has_difference;
}

/* Whether another member has found the dispute hopeless. It may hear voters that this member does not. */
static bool dispute_is_hopeless_elsewhere(const struct apply *apply)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(apply, c->members[i].id);
        if (c->members[i].id == apply->identity.member_id || report == nullptr) continue;
        if ((report->flags & REPORT_NO_MAJORITY) != 0) return true;
    }
    return false;
}

static bool dispute_must_reject(const struct apply *apply)
{
    const bool has_runtime = node_record(apply)->active.runtime.format != 0 || apply->options.trusts_hash;
    if (!has_runtime) return false;

    /* A replica that stays stopped is in no dispute itself. It judges that of the others. */
    if (apply->stays_stopped) return !dispute_may_find_majority(apply);

    /* A replica that has just started has not been compared yet, so it believes the others until a majority shares its
     * state. Its report does not pass that on, or two members could keep each other rejecting forever. */
    if (apply->disputed_ns == 0) return dispute_is_hopeless_elsewhere(apply) && !node_reports_confirm_state(apply);

    /* The rejection lasts as long as the dispute. Stopping a member, as its replacement requires, settles nothing. */
    return apply->rejects_calls || dispute_is_hopeless_elsewhere(apply) || !dispute_may_find_majority(apply);
}

/* --- the operator's way out --- */

/* A continuous backup restores a snapshot, its "base", and replays the log from there. If a dispute ends with a snapshot
 * that was taken or copied during it, the log does not lead to the surviving state. Which snapshots of the dispute had
 * that state is unknown, so only a later one is a safe base. */
static void dispute_protect_backups(struct apply *apply)
{
    if (node_state_differs(apply)) return; /* a diverged state will not survive */

    /* A replica abstains after it has copied a disputed snapshot, until all members agree. */
    const struct report *own = node_report_of(apply, apply->identity.member_id);
    apply->has_disputed_snapshot |= (own->flags & (REPORT_SNAPSHOT_DISPUTED | REPORT_ABSTAINS)) != 0;

    const bool has_ended = apply->disputed_ns == 0 && node_replay_abstains(apply) == 0;
    if (!apply->has_disputed_snapshot || !has_ended) return;

    apply->has_disputed_snapshot = false;
    apply->backup_base_min = raft_commit_index(apply->raft);
}

bool node_dispute_is_decided_here(const struct apply *apply)
{
    const struct report *own = node_report_of(apply, apply->identity.member_id);
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    /* Members keep their logs during a dispute, so only `member snapshot` erases the log up to the snapshot. */
    const bool has_erased_log = status.base == status.snapshot;
    return own != nullptr && (own->flags & REPORT_SNAPSHOT_DISPUTED) != 0 && has_erased_log;
}

bool node_dispute_would_be_replayed(const struct apply *apply)
{
    struct storage_status status;
    storage_status_read(apply->storage, &status);

    /* The operator first deploys a deterministic version, so the faulty commands are before that upgrade. */
    const bool has_faulty_commands = status.base < node_record(apply)->active_index;
    return apply->rejects_calls && has_faulty_commands;
}

/* --- after each comparison --- */

void node_dispute_check(struct apply *apply)
{
    dispute_protect_backups(apply);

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
