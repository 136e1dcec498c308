/* SPDX-License-Identifier: Apache-2.0 */
/* reports.c - D1: the members tell each other their hashes once a second, and raise an alarm if the hashes differ.
 * Thread: loop. Owns: the newest report of each member.
 *   - Hashes can be compared only at the same index. Replicas at rest have the same newest index. Busy replicas share
 *     their checkpoints (H3), so a report also carries the last few of those.
 *   - Every member judges for itself. That needs no leader, and the leader may be the replica that differs.
 *   - A replica reports no hash from before the newest machine change that it knows. So equal indexes mean equal
 *     versions and equal skipped commands (U3, X6).
 *   - A replay reports no hash until it has been compared with the first run (D5).
 *   - A report says how things are, not what has changed. A lost report only delays. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/apply.h"

#define REPORT_NS        (1000 * NODE_MS)
#define REPORT_URGENT_NS (100 * NODE_MS) /* while a machine is halted, or hashes differ */
#define REPORT_VALID_NS  (3000 * NODE_MS)

/* D2: on which side of a difference a majority of the voters is. With several differences, the highest value counts. */
enum majority { MAJORITY_NOWHERE, MAJORITY_HERE, MAJORITY_ELSEWHERE };

struct report_peer {
    raft_member from;
    struct report report;
    uint64_t heard_ns;
    uint64_t boot_seen; /* the member's start by its handshake, when the report came */
    raft_index known_since;
    raft_index
        first_applied; /* in the first report of the member's process. An agreement before that entry is stale. */
    /* The newest comparison with this member. A difference stays until a comparison at the same or a later index. */
    struct runner_hashes ours, theirs;
    enum majority majority;
    bool agreed; /* D5: at the last comparison before this node's replay differed */
};

struct node_reports {
    struct report own;
    struct report_peer peers[RAFT_MEMBERS_MAX]; /* by peer number */
    uint64_t due_ns;                            /* when to report and compare again */
    uint64_t forgot_ns; /* the time of the last node_reports_forget(), and the commit index then */
    raft_index forgot_commit;
    unsigned named;     /* node_member_past() begins after this peer */
                        /* The alarm. */
    uint32_t differing; /* a bit for each peer that differs from this node; 0 = no alarm */
    enum majority majority;
    char why[NODE_WHY_BYTES_MAX];
};

/* Whether this node's machine is behind all checkpoints of the new report, and has yet to pass those of the old report.
 * Then the old hashes must stay, or a replica that always lags would never be compared. A machine that has just started
 * has no checkpoint, and gets none in an idle cluster, so its newest hashes count, too. */
static bool report_comes_too_early(const struct apply *apply, const struct report *old, const struct report *newer)
{
    const struct runner_hashes *own = apply->reports->own.hashes;
    raft_index reached = own[0].index > own[1].index ? own[0].index : own[1].index;
    return newer->boot == old->boot && newer->change_index == old->change_index &&
           reached < newer->hashes[REPORT_HASHES - 1].index && reached < old->hashes[1].index;
}

bool node_report_take(struct apply *apply, const struct transport_message *message, const struct report *received)
{
    struct report report = *received;
    struct report_peer *peer = &apply->reports->peers[message->peer];
    if (peer->from != message->member_id) *peer = (struct report_peer){.from = message->member_id};
    if (report.boot == peer->report.boot && report.number < peer->report.number) return false;
    const bool is_new_process = report.boot != peer->report.boot;
    if (node_clock_take(&apply->replication, message, &report.clock, is_new_process)) node_reports_soon(apply);
    if (is_new_process) peer->known_since = raft_last_index(apply->raft);
    if (is_new_process) peer->first_applied = report.applied_index;
    /* A new process has heard nothing yet, and a halted member needs to know how far this node is. */
    if (is_new_process || log_point_compare(report.halted_at, peer->report.halted_at) != 0) node_reports_soon(apply);
    /* D2: this node's next hashes may decide a difference between two other members. */
    if ((report.flags & REPORT_ALARM) != 0 && apply->reports->due_ns > apply->now_ns + REPORT_URGENT_NS)
        apply->reports->due_ns = apply->now_ns + REPORT_URGENT_NS;
    text_printable(report.dry_run.why, sizeof report.dry_run.why, report.dry_run.why,
                   strnlen(report.dry_run.why, sizeof report.dry_run.why));
    if (report_comes_too_early(apply, &peer->report, &report))
        memcpy(report.hashes, peer->report.hashes, sizeof report.hashes);
    apply->was_watched |= (report.flags & REPORT_WAS_WATCHED) != 0;
    peer->report = report;
    peer->heard_ns = apply->now_ns;
    peer->boot_seen = node_peer_at(&apply->replication, message->peer)->boot_seen;
    return true;
}

bool node_report_is_due(const struct apply *apply)
{
    return node_is_operational(apply) && apply->now_ns >= apply->reports->due_ns;
}

void node_reports_soon(struct apply *apply)
{
    apply->reports->due_ns = 0;
    node_wake(apply, NODE_LOOP);
}

void node_reports_drop_hashes(struct apply *apply)
{
    memset(apply->reports->own.hashes, 0, sizeof apply->reports->own.hashes);
}

void node_reports_forget(struct apply *apply)
{
    struct node_reports *r = apply->reports;
    node_reports_drop_hashes(apply);
    node_reports_soon(apply);
    r->forgot_ns = apply->now_ns;
    r->forgot_commit = raft_commit_index(apply->raft);
    r->differing = 0;
    r->majority = MAJORITY_NOWHERE;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        r->peers[peer].ours = r->peers[peer].theirs = (struct runner_hashes){.index = 0};
}

/* This member's newest report; an empty report if the member has sent none. */
static const struct report *report_of(const struct apply *apply, raft_member id)
{
    static const struct report none;
    if (id == apply->identity.member_id) return &apply->reports->own;
    unsigned peer = node_peer_of(&apply->replication, id);
    if (peer == RAFT_MEMBERS_MAX || apply->reports->peers[peer].from != id) return &none;
    return &apply->reports->peers[peer].report;
}

const struct report *node_report_of(const struct apply *apply, raft_member id)
{
    const struct report *report = report_of(apply, id);
    if (report->format_level == 0) return NULL;
    if (id == apply->identity.member_id) return report;
    return apply->now_ns - apply->reports->peers[node_peer_of(&apply->replication, id)].heard_ns < REPORT_VALID_NS
               ? report
               : NULL;
}

bool node_report_is_awaited(const struct apply *apply, raft_member id)
{
    unsigned peer = node_peer_of(&apply->replication, id);
    if (peer == RAFT_MEMBERS_MAX || peer == apply->options.self || node_peer_at(&apply->replication, peer)->lost)
        return false;
    return node_report_of(apply, id) == NULL ||
           apply->reports->peers[peer].boot_seen != node_peer_at(&apply->replication, peer)->boot_seen;
}

raft_index node_report_known_since(const struct apply *apply, unsigned peer)
{
    return apply->reports->peers[peer].known_since;
}

bool node_reports_majority(const struct apply *apply, bool (*holds)(const void *context, const struct report *report),
                           const void *context)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    unsigned voters = 0, holding = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(apply, c->members[i].id);
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        voters++;
        holding += report != NULL && holds(context, report);
    }
    return holding > voters / 2;
}

/* D2: the member may not have noticed yet that it is in the minority. A halted node cannot compare again, so the
 * difference counts only while the member still reports those hashes. */
static bool report_is_outvoted(const struct report_peer *peer)
{
    if (!runner_hashes_differ(&peer->ours, &peer->theirs) || peer->majority != MAJORITY_HERE) return false;
    for (unsigned i = 0; i < REPORT_HASHES; i++)
        if (memcmp(&peer->report.hashes[i], &peer->theirs, sizeof peer->theirs) == 0) return true;
    return false;
}

raft_member node_member_past(struct apply *apply, struct log_point point, bool to_lead)
{
    struct node_reports *r = apply->reports;
    for (unsigned k = 1; k <= RAFT_MEMBERS_MAX; k++) {
        unsigned number = (r->named + k) % RAFT_MEMBERS_MAX;
        const struct report_peer *peer = &r->peers[number];
        const struct configuration_member *member =
            configuration_find(&node_configuration(&apply->replication)->configuration, peer->from);
        if (member == NULL || (to_lead && member->role != CONFIGURATION_VOTER) ||
            node_report_of(apply, member->id) != &peer->report)
            continue;
        if ((peer->report.flags & REPORT_HEALTHY) == 0 || peer->report.change_index < node_machine_change_index(apply))
            continue;
        if (report_is_outvoted(peer) || !node_clock_is_echoed(&apply->replication, number)) continue;
        if (node_state_differs(apply) && (r->own.flags & peer->report.flags & REPORT_REPLAY_DIFFERS) != 0) continue;
        if (to_lead && !node_lag_is_worse(apply, node_lag_as_leader_ns(apply), peer->report.lag_ns)) continue;
        if (!log_point_is_passed(point, peer->report.applied_index, peer->report.applied_position)) continue;
        r->named = number;
        return member->id;
    }
    return 0;
}

/* The hashes of `a` at the newest index that `b` has, too; NULL = the reports have no index in common. */
static const struct runner_hashes *report_common(const struct report *a, const struct report *b)
{
    const struct runner_hashes *newest = NULL;
    /* A report is input, so its hashes may be in any order. */
    for (const struct runner_hashes *x = a->hashes; x < a->hashes + REPORT_HASHES; x++)
        for (unsigned k = 0; k < REPORT_HASHES && x->index > (newest != NULL ? newest->index : 0); k++)
            if (x->index == b->hashes[k].index) newest = x;
    return newest;
}

/* The oldest index at which the two reports have different hashes; UINT64_MAX = there is none. */
static raft_index report_first_difference(const struct report *a, const struct report *b)
{
    raft_index first = UINT64_MAX;
    for (const struct runner_hashes *x = a->hashes; x < a->hashes + REPORT_HASHES; x++)
        for (const struct runner_hashes *y = b->hashes; y < b->hashes + REPORT_HASHES; y++)
            if (x->index != 0 && x->index == y->index && x->index < first && runner_hashes_differ(x, y))
                first = x->index;
    return first;
}

/* Whether most voters agree with this report at the index `from` or later. A member that agreed before a difference
 * began proves nothing. In a joint configuration, old and new voters count alike. */
static bool report_has_majority(const struct apply *apply, const struct report *report, raft_index from)
{
    const struct configuration *c = &node_configuration(&apply->replication)->configuration;
    unsigned voters = 0, agreeing = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        voters++;
        const struct report *other = report_of(apply, c->members[i].id);
        const struct runner_hashes *common = report_common(report, other);
        /* A member without a state hash contradicts nobody, but cannot vouch for a state either. */
        agreeing += common != NULL && common->index >= from && (other->flags & REPORT_ABSTAINS) == 0 &&
                    memcmp(common, report_common(other, report), sizeof *common) == 0;
    }
    return agreeing > voters / 2;
}

/* Whether this node must give in if its hashes differ from those of the member.
 * D5: after a replay that differed, a single member suffices. That member must still run, and must have passed the command
 * that may have crashed this node's machine. If its hash() has never agreed, its state may be the same. */
static bool report_prevails(const struct apply *apply, const struct report_peer *peer, raft_index from)
{
    const struct node_reports *r = apply->reports;
    if (node_replay_differs(apply) == 0) return report_has_majority(apply, &peer->report, from);
    if (peer->heard_ns <= r->forgot_ns || peer->report.applied_index < r->forgot_commit ||
        (peer->report.flags & REPORT_REPLAY_DIFFERS) != 0)
        return false;
    return peer->agreed || memcmp(&peer->ours.replies, &peer->theirs.replies, sizeof peer->ours.replies) != 0 ||
           report_has_majority(apply, &peer->report, from);
}

static void report_compare(const struct apply *apply, struct report_peer *peer)
{
    const struct report *own = &apply->reports->own;
    const struct runner_hashes *ours = report_common(own, &peer->report);
    /* A replica that differs stops, so its last comparison may come before the reports that make a majority. */
    if (peer->majority == MAJORITY_NOWHERE && report_has_majority(apply, own, peer->ours.index))
        peer->majority = MAJORITY_HERE;
    if (ours == NULL || ours->index < peer->ours.index) return;
    peer->ours = *ours;
    peer->theirs = *report_common(&peer->report, own);
    raft_index from = report_first_difference(own, &peer->report);
    if (node_replay_differs(apply) == 0) peer->agreed = !runner_hashes_differ(&peer->ours, &peer->theirs);
    if (report_prevails(apply, peer, from))
        peer->majority = MAJORITY_ELSEWHERE;
    else
        peer->majority = report_has_majority(apply, own, from) ? MAJORITY_HERE : MAJORITY_NOWHERE;
}

/* Log the evidence: the hashes that `name` reported at the index in question. */
static void report_log(struct apply *apply, const char *name, const struct runner_hashes *h,
                       char evidence[DIVERGENCE_TEXT_BYTES])
{
    char line[256];
    snprintf(line, sizeof line,
             "member=%s index=%" PRIu64 " state=%016" PRIx64 "%016" PRIx64 " replies=%016" PRIx64 "%016" PRIx64, name,
             h->index, h->state.high, h->state.low, h->replies.high, h->replies.low);
    node_log(apply, NODE_LOG_WARN, "hashes: %s", line);
    text_append(evidence, DIVERGENCE_TEXT_BYTES, "%s\n", line);
}

static void reports_alarm(struct apply *apply, struct difference *ret)
{
    static const char *const advice[] = {
        [MAJORITY_NOWHERE] = "no majority agrees; check that the machine and its hash() are deterministic",
        [MAJORITY_HERE] = "a majority agrees with this node; check that the machine is deterministic",
        [MAJORITY_ELSEWHERE] = "this node is in the minority",
    };
    struct node_reports *r = apply->reports;
    *ret = (struct difference){.index = 0};
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        if ((r->differing >> number & 1) == 0) continue;
        const struct report_peer *peer = &r->peers[number];
        const char *name = apply->options.members[number].name;
        if (peer->ours.index != ret->index) report_log(apply, apply->identity.name, &peer->ours, ret->hashes);
        report_log(apply, name, &peer->theirs, ret->hashes);
        ret->index = peer->ours.index;
        /* D3: ask the majority first. A member without a state hash may have the same wrong state as this node. */
        if (peer->majority == MAJORITY_ELSEWHERE) r->named = number + RAFT_MEMBERS_MAX - 1;
        text_append(ret->names, sizeof ret->names, "%s%s", ret->names[0] != 0 ? ", " : "", name);
    }
    if (node_replay_differs(apply) != 0)
        r->named = replication_leader(&apply->replication) + RAFT_MEMBERS_MAX - 1; /* it gave the answers */
    snprintf(r->why, sizeof r->why, "state or replies differ from those of %.512s at log entry %" PRIu64 ": %s%s",
             ret->names, ret->index,
             node_replay_differs(apply) != 0 ? "this node's replay differs from its first run" : advice[r->majority],
             node_build_suspicion(apply));
    node_log(apply, NODE_LOG_ERROR, "%s", r->why);
}

bool node_reports_judge(struct apply *apply, struct difference *ret)
{
    struct node_reports *r = apply->reports;
    uint32_t differing = 0, agreeing = 1;
    enum majority majority = MAJORITY_NOWHERE;
    const uint32_t members = node_configuration(&apply->replication)->configuration.member_count;
    bool has_agreed = members == 1; /* U14 */
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        struct report_peer *peer = &r->peers[number];
        if (peer->from == 0 || peer->from != node_peer_at(&apply->replication, number)->id) continue;
        report_compare(apply, peer);
        /* D5: a member without a state hash cannot vouch for a state. */
        agreeing += peer->ours.index >= node_replay_abstains(apply) &&
                    memcmp(&peer->ours, &peer->theirs, sizeof peer->ours) == 0;
        has_agreed |= peer->ours.index != 0 && peer->ours.index >= peer->first_applied &&
                      !runner_hashes_differ(&peer->ours, &peer->theirs);
        if (!runner_hashes_differ(&peer->ours, &peer->theirs)) continue;
        differing |= 1u << number;
        if (peer->majority > majority) majority = peer->majority;
    }
    if (differing == 0 && agreeing >= members) node_replay_settle(apply, true);
    if (has_agreed && (differing == 0 || majority == MAJORITY_HERE)) node_build_compared(apply, true);
    if (differing == r->differing && majority == r->majority) return false;
    if (r->differing == 0) apply->counters.state_differs++;
    r->differing = differing;
    r->majority = majority;
    apply->changed = true;
    if (differing != 0)
        reports_alarm(apply, ret);
    else
        node_log(apply, NODE_LOG_INFO, "no member's report differs from this node's any more");
    return majority == MAJORITY_ELSEWHERE;
}

/* An old report counts, too. After a stall of this node all reports are old, although the members run. */
bool node_reports_await_agreement(const struct apply *apply)
{
    for (unsigned peer = 0; node_build_is_new(apply) && peer < RAFT_MEMBERS_MAX; peer++) {
        const struct report *report = report_of(apply, node_peer_at(&apply->replication, peer)->id);
        if (peer != apply->options.self && (report->flags & (REPORT_HEALTHY | REPORT_NEW_BUILD)) == REPORT_HEALTHY)
            return true;
    }
    return false;
}

static void report_fill(struct apply *apply, struct report *own)
{
    const struct runner_status *runner = node_machine_status(apply);
    /* A replica that differs keeps showing the hashes by which the others can name it. */
    if (runner->started && !node_state_differs(apply))
        own->hashes[0] = (struct runner_hashes){runner->hash_index, runner->state_hash, runner->reply_hash};
    own->change_index = node_machine_change_index(apply);
    for (unsigned i = 0; i < REPORT_HASHES; i++)
        if (own->hashes[i].index < own->change_index || node_replay_goal(apply) != 0)
            own->hashes[i] = (struct runner_hashes){.index = 0};
    own->applied_position = runner->applied_position;
    own->applied_index = runner->applied_index;
    own->format_level = apply->options.build.levels.max;
    own->flags = (runner->started && !apply_machine_refuses(apply) ? REPORT_HEALTHY : 0u) |
                 (node_replay_differs(apply) != 0 ? REPORT_REPLAY_DIFFERS : 0u) |
                 (node_replay_abstains(apply) != 0 ? REPORT_ABSTAINS : 0u) |
                 (node_machine_lacks_memory(apply) ? REPORT_LACKS_MEMORY : 0u) |
                 (apply->reports->differing != 0 ? REPORT_ALARM : 0u) | (apply->was_watched ? REPORT_WAS_WATCHED : 0u) |
                 (node_build_is_new(apply) ? REPORT_NEW_BUILD : 0u) |
                 (apply->options.allows_shards ? REPORT_ALLOWS_SHARDS : 0u) |
                 (node_version_is_stored(apply, &node_record(apply)->active.id) ? REPORT_HAS_ACTIVE : 0u);
    own->flags |= (uint32_t)apply->options.confinement << REPORT_CONFINEMENT_SHIFT;
    own->lag_ns = node_lag_as_leader_ns(apply);
    own->boot = apply->boot;
    own->number++;
    own->reached = apply->machine->reached;
    own->halted_at = apply->machine->halt.at;
    own->skip_promise = apply->skip_promise;
    own->configured = apply->options.plugin->file.id;
}

bool node_report_make(struct apply *apply, const struct snapshot_report *snapshot, const struct dry_run_report *dry_run)
{
    struct node_reports *r = apply->reports;
    struct runner_hashes *hashes = r->own.hashes, checkpoint = node_machine_status(apply)->checkpoint;
    if (checkpoint.index > hashes[1].index) {
        memmove(&hashes[2], &hashes[1], (REPORT_HASHES - 2) * sizeof *hashes);
        hashes[1] = checkpoint;
    }
    if (!node_report_is_due(apply)) return false; /* peers.c asks for several iterations a second */
    report_fill(apply, &r->own);
    r->own.snapshot = *snapshot;
    r->own.dry_run = *dry_run;
    r->due_ns = apply->now_ns + (r->own.halted_at.index != 0 || r->differing != 0 ? REPORT_URGENT_NS : REPORT_NS);
    return true;
}

static void reports_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_reports *r = apply->reports;
    uint32_t differing = node_state_differs(apply) ? 0 : r->differing;
    if (differing != 0 && r->majority != MAJORITY_HERE) node_warn(ret, PROBLEM_STATES_DISAGREE, "%s", r->why);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX && r->majority == MAJORITY_HERE; peer++) {
        if ((differing >> peer & 1) == 0) continue;
        /* D2: a replica stops only when it has the majority's reports itself. */
        const struct report *report = node_report_of(apply, r->peers[peer].from);
        const bool answers = report != NULL && (report->flags & REPORT_HEALTHY) != 0;
        node_warn_about(ret, peer, answers ? PROBLEM_STATES_DISAGREE : PROBLEM_STATE_DIVERGED,
                        "%s's state or replies differ at log entry %" PRIu64 ": a majority agrees with this node%s",
                        apply->options.members[peer].name, r->peers[peer].ours.index,
                        answers ? ", but that replica has not heard the majority, and still answers" : "");
    }
    /* U9: an older build refuses the handshake of a raised cluster, but it may have connected just before the raise. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct report *report = node_report_of(apply, node_peer_at(&apply->replication, peer)->id);
        if (report == NULL || report->format_level >= node_format_level(&apply->replication)) continue;
        node_warn_about(
            ret, peer, PROBLEM_BUILD_TOO_OLD,
            "%s runs a build that cannot read format level %u, so it cannot follow the log; restart it with this build",
            apply->options.members[peer].name, node_format_level(&apply->replication));
    }
}

const struct apply_module node_reports_module = {NODE_STATE(reports), .status = reports_status};
