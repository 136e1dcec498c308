/* SPDX-License-Identifier: Apache-2.0 */
/* reports.c - the members tell each other their hashes once a second, and raise an alarm if the hashes differ.
 * Thread: loop. Owns: the newest report of each member.
 *
 * Raft guarantees equal logs, but a nondeterministic state machine or faulty memory can still make replicas diverge.
 * So each replica has two hashes: one of its state, and a running hash, or "chain", of its replies. Each member sends
 * both in its periodic "report" (D1). Other modules use the same report for halts, skip promises and dry runs.
 *
 * A difference does not show which side is wrong. Hashes are "confirmed" if a majority of the voters shares them, and a
 * replica that contradicts confirmed hashes is "outvoted"; divergence.c then stops it. A difference in state without a
 * majority is a "dispute", which stops no replica, although dispute.c may reject calls. A replica "abstains" if its
 * state is not an independent opinion, for example because it was copied from a party to the dispute.
 *
 *   - Hashes can be compared only at the same index. Replicas at rest have the same newest index. Busy replicas share
 *     their checkpoints, so a report also carries the last few of those.
 *   - Every member judges for itself. That needs no leader, and the leader may be the replica that differs.
 *   - A report says which of its hashes a majority shares. So a replica learns from any one member that it is outvoted.
 *   - All reply hashes of a report are of one chain, so an agreement also covers the report's older hashes.
 *   - A replica reports no hash from before the newest machine change that it knows. So equal indexes mean equal
 *     versions and equal skipped commands (X6).
 *   - A replay reports no hash until it has been compared with the first run (D5).
 *   - A report carries state rather than changes, so losing one only causes a delay. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"

#define REPORT_NS        (1000 * NODE_MS)
#define REPORT_URGENT_NS (100 * NODE_MS) /* while a machine is halted, or hashes differ */
#define REPORT_VALID_NS  (3000 * NODE_MS)
#define REPLY_RESET_NS   (10000 * NODE_MS) /* time for a majority to form, and for the alert to be seen */

/* Which hashes a comparison covers. The state has a scope of its own, so that a majority can still outvote a wrong
 * state when a nondeterministic reply has made all reply hashes differ. */
enum scope { SCOPE_STATE, SCOPE_STATE_AND_REPLIES, SCOPES };

/* On which side of a difference a majority of the voters is. With several differences, the highest value counts (D2),
 * except that a decided difference does not hide a dispute. */
enum majority { MAJORITY_NOWHERE, MAJORITY_HERE, MAJORITY_ELSEWHERE };

struct report_peer {
    raft_member from;
    struct report report;
    uint64_t heard_ns;
    uint64_t boot_seen;       /* the member's start by its handshake, when the report came */
    raft_index known_since;   /* our last log index when the member's present process first reported */
    raft_index first_applied; /* in the first report of the member's process; earlier agreements are stale */

    /* The newest comparison with this member. A difference stays until a comparison at the same or a later index. */
    struct runner_hashes ours, theirs;
    enum majority majority;
    bool agreed;                   /* D5: at the last comparison before this node's replay differed */
    raft_index confirmed[SCOPES];  /* the member knows that a majority shares report.hashes up to this entry */
    raft_index state_agreed_index; /* the newest entry at which the two state hashes were equal */
    /* The replies were equal up to the first of these commands, and differed by the second. */
    log_position agreed_position, differed_position;
};

struct node_reports {
    struct report own;
    log_position positions[REPORT_HASHES];      /* the last command that each of own.hashes covers; 0 = unknown */
    raft_index confirmed[SCOPES];               /* as in struct report_peer */
    struct report_peer peers[RAFT_MEMBERS_MAX]; /* by peer number */
    uint64_t due_ns;                            /* when to report and compare again */
    uint64_t forgot_ns; /* the time of the last node_reports_forget(), and the commit index then */
    raft_index forgot_commit;
    unsigned named;     /* node_member_past() begins after this peer */
                        /* The alarm. */
    uint32_t differing; /* a bit for each peer that differs from this node; 0 = no alarm */
    enum majority majority;
    struct problem_text why;

    /* The peers that differ only in their replies, with no majority on either side. They are not in `differing`. */
    uint32_t replies_differing;
    bool has_copied_replies; /* since node_reports_forget(), until all members agree or the hash is reset */
    uint64_t reply_reset_ns; /* when the leader resets the reply hash */
    struct problem_text replies_why;
};

/* A hash of zero is missing. It contradicts nothing. */
static bool report_hash_is_known(struct lockstep_hash hash)
{
    return (hash.low | hash.high) != 0;
}

static bool report_hash_differs(struct lockstep_hash a, struct lockstep_hash b)
{
    return report_hash_is_known(a) && report_hash_is_known(b) && memcmp(&a, &b, sizeof a) != 0;
}

static bool report_hashes_differ(const struct runner_hashes *a, const struct runner_hashes *b, enum scope scope)
{
    return report_hash_differs(a->state, b->state) ||
           (scope != SCOPE_STATE && report_hash_differs(a->replies, b->replies));
}

/* A member without a state hash contradicts nobody, but cannot vouch for a state either. */
static bool report_hashes_match(const struct runner_hashes *a, const struct runner_hashes *b, enum scope scope)
{
    return memcmp(&a->state, &b->state, sizeof a->state) == 0 &&
           (scope == SCOPE_STATE || memcmp(&a->replies, &b->replies, sizeof a->replies) == 0);
}

static bool report_peer_differs(const struct report_peer *peer)
{
    return report_hashes_differ(&peer->ours, &peer->theirs, SCOPE_STATE_AND_REPLIES);
}

/* The scope in which a majority must agree to decide the difference with this member. */
static enum scope report_peer_scope(const struct report_peer *peer)
{
    return report_hashes_differ(&peer->ours, &peer->theirs, SCOPE_STATE) ? SCOPE_STATE : SCOPE_STATE_AND_REPLIES;
}

static unsigned report_confirmed_shift(enum scope scope)
{
    return REPORT_CONFIRMED_SHIFT + REPORT_CONFIRMED_BITS * (unsigned)scope;
}

static void report_read_confirmed(const struct report *report, raft_index ret[SCOPES])
{
    for (enum scope scope = 0; scope < SCOPES; scope++) {
        const uint32_t field = (report->flags >> report_confirmed_shift(scope)) % (1u << REPORT_CONFIRMED_BITS);
        ret[scope] = field >= 1 && field <= REPORT_HASHES ? report->hashes[field - 1].index : 0;
    }
}

/* Whether to keep the hashes of a member's old report instead of those of the newer one.
 *
 * Suppose that our replica is at entry 100, the old report covers entries 90 to 170, and the new one 180 to 260. If
 * we always took the newest hashes, a replica that keeps lagging would never share an index with the member, and
 * never be compared. So the old hashes stay until we have passed them. */
static bool report_comes_too_early(const struct apply *apply, const struct report *old, const struct report *newer)
{
    const struct runner_hashes *own = apply->reports->own.hashes;

    /* A replica that stays stopped passes nothing, and needs the newest hashes to compare the others (D9). */
    if (apply->stays_stopped) return false;

    /* A state machine that has just started has no checkpoint, and gets none in an idle cluster, so its newest
     * hashes count, too. */
    raft_index reached = own[0].index > own[1].index ? own[0].index : own[1].index;
    if (newer->boot != old->boot || newer->change_index != old->change_index) return false;

    return reached < newer->hashes[REPORT_HASHES - 1].index && reached < old->hashes[1].index;
}

bool node_report_take(struct apply *apply, const struct transport_message *message, const struct report *received)
{
    struct report report = *received;
    struct report_peer *peer = &apply->reports->peers[message->peer];
    if (peer->from != message->member_id) *peer = (struct report_peer){.from = message->member_id};
    if (report.boot == peer->report.boot && report.number < peer->report.number) return false;

    const bool is_new_process = report.boot != peer->report.boot;
    if (node_clock_take(&apply->replication, message, &report.clock, is_new_process)) node_reports_soon(apply);
    if (is_new_process) {
        peer->known_since = raft_last_index(apply->raft);
        peer->first_applied = report.applied_index;
    }

    /* A new process has heard nothing yet, and a halted member needs to know how far this node is. */
    if (is_new_process || log_point_compare(report.halted_at, peer->report.halted_at) != 0) node_reports_soon(apply);

    /* The member differs from somebody. Report sooner, because our hashes may supply the deciding vote (D2). */
    if ((report.flags & REPORT_ALARM) != 0 && apply->reports->due_ns > apply->now_ns + REPORT_URGENT_NS)
        apply->reports->due_ns = apply->now_ns + REPORT_URGENT_NS;

    text_printable(report.dry_run.why, sizeof report.dry_run.why, report.dry_run.why,
                   strnlen(report.dry_run.why, sizeof report.dry_run.why));
    if (report_comes_too_early(apply, &peer->report, &report))
        memcpy(report.hashes, peer->report.hashes, sizeof report.hashes);
    else
        report_read_confirmed(&report, peer->confirmed);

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
    r->differing = r->replies_differing = 0;
    r->has_copied_replies = true;
    apply->disputed_ns = 0;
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
    if (report->format_level == 0) return NULL; /* the empty report */
    if (id == apply->identity.member_id) return report;

    uint64_t heard_ns = apply->reports->peers[node_peer_of(&apply->replication, id)].heard_ns;
    return apply->now_ns - heard_ns < REPORT_VALID_NS ? report : NULL;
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
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    unsigned voters = 0, holding = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct report *report = node_report_of(apply, c->members[i].id);
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        voters++;
        if (report != NULL && holds(context, report)) holding++;
    }

    return holding > voters / 2;
}

/* Whether a majority has contradicted this member, which may not have noticed yet (D2). If our replica is halted, we
 * cannot compare again and would miss the member's repair. So the result counts only while the member still reports
 * the offending hashes. */
static bool report_is_outvoted(const struct report_peer *peer)
{
    if (!report_peer_differs(peer) || peer->majority != MAJORITY_HERE) return false;

    for (unsigned i = 0; i < REPORT_HASHES; i++)
        if (memcmp(&peer->report.hashes[i], &peer->theirs, sizeof peer->theirs) == 0) return true;
    return false;
}

bool node_member_is_outvoted(const struct apply *apply, raft_member id)
{
    const struct node_reports *r = apply->reports;
    if (r->differing == 0) return false;

    const unsigned number = node_peer_of(&apply->replication, id);
    return number < RAFT_MEMBERS_MAX && r->peers[number].from == id && report_is_outvoted(&r->peers[number]);
}

bool node_member_has_passed(const struct apply *apply, raft_member id, struct log_point point)
{
    const struct report *report = node_report_of(apply, id);
    if (report == NULL || id == apply->identity.member_id) return false;

    unsigned peer = node_peer_of(&apply->replication, id);
    if ((report->flags & REPORT_HEALTHY) == 0 || report->change_index < node_machine_change_index(apply)) return false;
    if (report_is_outvoted(&apply->reports->peers[peer]) || !node_clock_is_echoed(&apply->replication, peer))
        return false;

    /* If both replays have diverged, that member's state is no better than ours (D5). */
    if (node_state_differs(apply) && (apply->reports->own.flags & report->flags & REPORT_REPLAY_DIFFERS) != 0)
        return false;

    return log_point_is_passed(point, report->applied_index, report->applied_position);
}

raft_member node_member_past(struct apply *apply, struct log_point point)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    struct node_reports *r = apply->reports;

    for (unsigned k = 1; k <= RAFT_MEMBERS_MAX; k++) {
        unsigned number = (r->named + k) % RAFT_MEMBERS_MAX;
        raft_member id = r->peers[number].from;
        if (configuration_find(c, id) == NULL || !node_member_has_passed(apply, id, point)) continue;
        r->named = number;
        return id;
    }
    return 0;
}

/* The hashes of `a` at the newest index that `b` has, too; NULL = the reports have no index in common. */
static const struct runner_hashes *report_common(const struct report *a, const struct report *b)
{
    const struct runner_hashes *newest = NULL;
    raft_index newest_index = 0;

    /* A report is untrusted, so its hashes may be in any order. */
    for (const struct runner_hashes *x = a->hashes; x < a->hashes + REPORT_HASHES; x++) {
        for (unsigned k = 0; k < REPORT_HASHES && x->index > newest_index; k++) {
            if (x->index != b->hashes[k].index) continue;
            newest = x;
            newest_index = x->index;
        }
    }

    return newest;
}

bool node_reports_states_differ(const struct report *a, const struct report *b)
{
    const struct runner_hashes *common = report_common(a, b);
    return common != NULL && report_hashes_differ(common, report_common(b, a), SCOPE_STATE);
}

bool node_reports_confirm_state(const struct apply *apply)
{
    return apply->reports->confirmed[SCOPE_STATE] != 0;
}

/* The oldest hashes of `a` that differ from those of `b` at the same index; NULL = there are none. */
static const struct runner_hashes *report_first_difference(const struct report *a, const struct report *b,
                                                           enum scope scope)
{
    const struct runner_hashes *first = NULL;
    for (const struct runner_hashes *x = a->hashes; x < a->hashes + REPORT_HASHES; x++) {
        if (x->index == 0 || (first != NULL && x->index >= first->index)) continue;
        for (const struct runner_hashes *y = b->hashes; y < b->hashes + REPORT_HASHES; y++)
            if (x->index == y->index && report_hashes_differ(x, y, scope)) first = x;
    }
    return first;
}

/* The newest index that both reports have, if they agree there; otherwise 0. */
static raft_index report_agreed_index(const struct report *a, const struct report *b, enum scope scope)
{
    const struct runner_hashes *common = report_common(a, b);
    return common != NULL && report_hashes_match(common, report_common(b, a), scope) ? common->index : 0;
}

/* The newest index up to which most voters agree with this report, by their own reports; 0 = none. In a joint
 * configuration, old and new voters count alike. */
static raft_index report_majority_index(const struct apply *apply, const struct report *report, enum scope scope)
{
    const struct configuration *c = &node_configuration_latest(&apply->replication)->configuration;
    const uint32_t abstains = REPORT_ABSTAINS | (scope != SCOPE_STATE ? REPORT_REPLIES_COPIED : 0u);
    raft_index agreed[RAFT_MEMBERS_MAX];
    unsigned voters = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        const struct report *other = report_of(apply, c->members[i].id);
        agreed[voters++] = (other->flags & abstains) == 0 ? report_agreed_index(report, other, scope) : 0;
    }

    /* Agreement at an index implies agreement before it. So find the highest index that a majority has reached. */
    raft_index newest = 0;
    for (unsigned i = 0; i < voters; i++) {
        unsigned agreeing = 0;
        for (unsigned k = 0; k < voters; k++)
            if (agreed[k] >= agreed[i]) agreeing++;
        if (agreeing > voters / 2) newest = MAX(newest, agreed[i]);
    }
    return newest;
}

/* The index up to which this member says that a majority agrees with it. Only a running, healthy replica is
 * believed. */
static raft_index report_relayed_index(const struct apply *apply, const struct report_peer *peer, enum scope scope)
{
    if ((peer->report.flags & REPORT_HEALTHY) == 0 || node_report_of(apply, peer->from) != &peer->report) return 0;
    return peer->confirmed[scope];
}

/* Notes in our report up to which entry a majority agrees with this node. If a member agrees with us, its majority
 * is also ours. The result therefore spreads to members that cannot hear a majority directly (D2). */
static void report_confirm(struct apply *apply)
{
    struct node_reports *r = apply->reports;
    for (enum scope scope = 0; scope < SCOPES; scope++) {
        raft_index confirmed = report_majority_index(apply, &r->own, scope);
        for (const struct report_peer *peer = r->peers; peer < r->peers + RAFT_MEMBERS_MAX; peer++) {
            const raft_index relayed = report_relayed_index(apply, peer, scope);
            if (relayed <= confirmed) continue;
            const raft_index agreed = report_agreed_index(&r->own, &peer->report, scope);
            confirmed = MAX(confirmed, MIN(relayed, agreed));
        }
        r->confirmed[scope] = confirmed;

        /* Encode the newest confirmed hash in the flags; see REPORT_CONFIRMED_SHIFT. */
        for (uint32_t i = 0; i < REPORT_HASHES; i++) {
            if (r->own.hashes[i].index == 0 || r->own.hashes[i].index > confirmed) continue;
            r->own.flags |= (i + 1) << report_confirmed_shift(scope);
            break;
        }
    }
}

/* Whether a majority sides with this member in a difference that shows from the index `from` on. A voter that agreed
 * before then proves nothing. */
static bool report_has_majority(const struct apply *apply, const struct report_peer *peer, raft_index from)
{
    const enum scope scope = report_peer_scope(peer);
    if (report_majority_index(apply, &peer->report, scope) >= from) return true;

    /* A relayed majority may be outdated. If it could overrule this node's own majority, all replicas might stop. */
    return report_relayed_index(apply, peer, scope) >= from && apply->reports->confirmed[scope] < from;
}

/* Whether this node must yield if its hashes differ from the member's. Normally that takes a majority. */
static bool report_prevails(const struct apply *apply, const struct report_peer *peer, raft_index from)
{
    const struct node_reports *r = apply->reports;
    if (node_replay_differs(apply) == 0) return report_has_majority(apply, peer, from);

    /* Our replay has diverged, so a single member is enough (D5). That member must still be running, and must have
     * passed the command that may have crashed our state machine. */
    if (peer->heard_ns <= r->forgot_ns || peer->report.applied_index < r->forgot_commit) return false;
    if ((peer->report.flags & REPORT_REPLAY_DIFFERS) != 0) return false;

    /* If the member's hash() has never agreed with ours, only the hash may differ, and not the state. */
    return peer->agreed || report_hash_differs(peer->ours.replies, peer->theirs.replies) ||
           report_has_majority(apply, peer, from);
}

/* Review the last comparison with a member that may have stopped since, and then shares no newer index. */
static void report_review(const struct apply *apply, struct report_peer *peer)
{
    if (peer->majority != MAJORITY_NOWHERE) return;

    /* The reply hash has been reset since that comparison, so no future report can decide about those replies.
     * Forget them, or the alert would never end. */
    if (peer->ours.index < node_machine_status(apply)->reply_reset_index)
        peer->ours.replies = peer->theirs.replies = (struct lockstep_hash){0, 0};

    /* The reports that make a majority may have come later. */
    if (report_peer_differs(peer) && apply->reports->confirmed[report_peer_scope(peer)] >= peer->ours.index)
        peer->majority = MAJORITY_HERE;
}

/* Compares our hashes with the member's at the newest common index, and finds out on which side the majority is. */
static void report_compare(const struct apply *apply, struct report_peer *peer)
{
    const struct node_reports *r = apply->reports;
    const struct runner_hashes *ours = report_common(&r->own, &peer->report);
    if (ours == NULL || ours->index < peer->ours.index) return;

    peer->ours = *ours;
    peer->theirs = *report_common(&peer->report, &r->own);
    peer->majority = MAJORITY_NOWHERE;
    if (node_replay_differs(apply) == 0) peer->agreed = !report_peer_differs(peer);
    if (report_hashes_match(ours, &peer->theirs, SCOPE_STATE)) peer->state_agreed_index = ours->index;
    if (!report_peer_differs(peer)) {
        peer->agreed_position = MAX(peer->agreed_position, r->positions[ours - r->own.hashes]);
        return;
    }

    const enum scope scope = report_peer_scope(peer);
    const struct runner_hashes *first = report_first_difference(&r->own, &peer->report, scope);
    const log_position position = r->positions[first - r->own.hashes];
    peer->differed_position = position != 0 ? position : r->own.applied_position;

    if (report_prevails(apply, peer, first->index))
        peer->majority = MAJORITY_ELSEWHERE;
    else if (r->confirmed[scope] >= first->index)
        peer->majority = MAJORITY_HERE;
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

/* Whether a differing member before this one has the same name, as a member and its replacement do. */
static bool reports_name_repeats(const struct apply *apply, unsigned number)
{
    for (unsigned earlier = 0; earlier < number; earlier++)
        if ((apply->reports->differing & (1u << earlier)) != 0 &&
            strcmp(apply->options.members[earlier].name, apply->options.members[number].name) == 0)
            return true;
    return false;
}

/* Logs a divergence with its evidence, and chooses the member to ask first for a state transfer. */
static void reports_alarm(struct apply *apply, struct difference *ret)
{
    static const struct {
        const char *result, *advice;
    } texts[] = {
        [MAJORITY_NOWHERE] = {"no majority agrees", NULL},
        [MAJORITY_HERE] = {"a majority agrees with this node", "check that the state machine is deterministic"},
        [MAJORITY_ELSEWHERE] = {"this node is in the minority", NULL},
    };
    struct node_reports *r = apply->reports;
    *ret = (struct difference){.index = 0};
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        if ((r->differing & (1u << number)) == 0) continue;

        const struct report_peer *peer = &r->peers[number];
        const char *name = apply->options.members[number].name;
        if (peer->ours.index != ret->index) report_log(apply, apply->identity.name, &peer->ours, ret->hashes);
        report_log(apply, name, &peer->theirs, ret->hashes);
        ret->index = peer->ours.index;

        /* Make node_member_past() begin with a member of the majority, by naming the peer number before it. A member
         * without a state hash looks healthy, but may have the same wrong state as this node. */
        if (peer->majority == MAJORITY_ELSEWHERE) r->named = number + RAFT_MEMBERS_MAX - 1;
        if (!reports_name_repeats(apply, number))
            text_append(ret->names, sizeof ret->names, "%s%s", ret->names[0] != 0 ? ", " : "", name);
    }

    /* After a diverged replay, prefer the leader: clients have received its answers. */
    if (node_replay_differs(apply) != 0) r->named = replication_leader(&apply->replication) + RAFT_MEMBERS_MAX - 1;

    bool is_replay = node_replay_differs(apply) != 0;
    const char *result = is_replay ? "this node's replay differs from its first run" : texts[r->majority].result;
    r->why = problem_fact("state or replies differ from those of %.512s at log entry %" PRIu64 ": %s", ret->names,
                          ret->index, result);
    if (!is_replay && texts[r->majority].advice != NULL) problem_advise(&r->why, "%s", texts[r->majority].advice);
    node_build_advise(apply, &r->why);
    node_log(apply, NODE_LOG_ERROR, "%s", r->why.line);
}

static bool reports_have_alarm(const struct node_reports *r)
{
    return r->differing != 0 || r->replies_differing != 0;
}

/* Records the set of peers that differ from this node only in their replies. When the first one appears, logs the
 * range of commands in which the difference began, and schedules a reset of the reply hash. */
static void reports_set_replies_differing(struct apply *apply, uint32_t peers)
{
    struct node_reports *r = apply->reports;
    const bool begins = r->replies_differing == 0 && peers != 0;
    apply->changed |= r->replies_differing != peers;
    r->replies_differing = peers;
    if (!begins) return;

    const struct report_peer *peer = &r->peers[__builtin_ctz(peers)];
    const log_position last = peer->differed_position;
    const log_position first = MIN(peer->agreed_position + 1, last);
    r->replies_why = problem_fact("this node's replies to commands %" PRIu64 " to %" PRIu64
                                  " differ from those of other members, and no majority agrees",
                                  first, last);
    node_build_advise(apply, &r->replies_why);
    node_log(apply, NODE_LOG_WARN, "%s", r->replies_why.line);
    r->reply_reset_ns = apply->now_ns + REPLY_RESET_NS;
}

bool node_reports_plan_reply_reset(struct apply *apply)
{
    struct node_reports *r = apply->reports;
    if (r->replies_differing == 0 || apply->now_ns < r->reply_reset_ns) return false;
    if (!raft_is_leader(apply->raft) || apply_machine_refuses(apply)) return false;

    r->reply_reset_ns = apply->now_ns + REPLY_RESET_NS;
    return true;
}

/* Whether this member has agreed with our replica since the entry at which we began to abstain. If the reply hash
 * has been reset since then, only the states need to agree (D5). */
static bool report_ends_abstention(const struct apply *apply, const struct report_peer *peer)
{
    const raft_index index = node_replay_abstains(apply);
    const enum scope scope =
        node_machine_status(apply)->reply_reset_index > index ? SCOPE_STATE : SCOPE_STATE_AND_REPLIES;
    return peer->ours.index >= MAX(index, 1) && report_hashes_match(&peer->ours, &peer->theirs, scope);
}

/* Whether the comparison with this member shows that our new build of lockstep computes the same results (U14). */
static bool report_approves_build(const struct apply *apply, const struct report_peer *peer)
{
    const struct node_reports *r = apply->reports;
    if (peer->ours.index == 0 || peer->ours.index < peer->first_applied) return false;
    if (!report_peer_differs(peer)) return true;
    if (!report_hashes_match(&peer->ours, &peer->theirs, SCOPE_STATE)) return false;

    /* Only the replies differ. Do not blame our build if the other members disagree among themselves, too. Otherwise
     * a single nondeterministic reply could block a rolling upgrade. */
    for (const struct report_peer *other = r->peers; other < r->peers + RAFT_MEMBERS_MAX; other++)
        if (other->theirs.index == peer->theirs.index &&
            report_hash_differs(other->theirs.replies, peer->theirs.replies))
            return true;
    return false;
}

bool node_reports_judge(struct apply *apply, struct difference *ret)
{
    struct node_reports *r = apply->reports;
    uint32_t differing = 0, replies_differing = 0; /* sets of peer numbers */
    uint32_t agreeing = 1;                         /* a count, which includes this node */
    enum majority majority = MAJORITY_NOWHERE;
    bool has_dispute = false;
    const uint32_t members = node_configuration_latest(&apply->replication)->configuration.member_count;
    bool has_agreed = members == 1; /* a single node has nobody to confirm a new build (U14) */

    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        struct report_peer *peer = &r->peers[number];
        if (peer->from == 0 || peer->from != node_peer_at(&apply->replication, number)->id) continue;

        report_review(apply, peer);
        report_compare(apply, peer);
        if (report_ends_abstention(apply, peer)) agreeing++;
        has_agreed |= report_approves_build(apply, peer);
        if (!report_peer_differs(peer)) continue;

        if (peer->majority == MAJORITY_NOWHERE && report_peer_scope(peer) != SCOPE_STATE)
            replies_differing |= 1u << number;
        else
            differing |= 1u << number;
        majority = MAX(majority, peer->majority);
        has_dispute |= peer->majority == MAJORITY_NOWHERE && report_peer_scope(peer) == SCOPE_STATE;
    }

    /* The majority that has once outvoted a replica may have fallen apart since. */
    if (has_dispute && majority == MAJORITY_HERE) majority = MAJORITY_NOWHERE;

    /* A replica with a copied state or reply hash counts for majorities again once all members agree (D5, D7). */
    if (differing == 0 && agreeing >= members) node_replay_settle(apply, true);
    const bool is_unanimous = replies_differing == 0 && agreeing >= members;
    if (is_unanimous || node_machine_status(apply)->reply_reset_index > r->forgot_commit) r->has_copied_replies = false;
    if (has_agreed && (differing == 0 || majority == MAJORITY_HERE)) node_build_compared(apply, true);

    if (!reports_have_alarm(r) && (differing | replies_differing) != 0) {
        apply->counters.state_differs++;
        node_reports_soon(apply); /* a wrong replica answers until the members have exchanged their results */
    }
    reports_set_replies_differing(apply, replies_differing);

    /* Log and act only when the result has changed. */
    if (differing == r->differing && majority == r->majority) return false;

    r->differing = differing;
    r->majority = majority;
    apply->disputed_ns = differing != 0 && majority == MAJORITY_NOWHERE ? apply->now_ns : 0;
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

/* The last command up to this entry; 0 = the entry has left the ring. */
static log_position report_position_at(const struct apply *apply, raft_index index)
{
    struct entry_header header;
    struct ring_slot slot;
    if (index == 0 || ring_find(apply->ring, index, &slot) != 0) return 0;

    memcpy(&header, ring_at(apply->ring, slot.pos), sizeof header);
    return entry_base_after(&header).next_position - 1;
}

/* D7: whether the newest snapshot was taken after the last agreement with a member that now has another state. */
static bool report_snapshot_is_disputed(const struct apply *apply)
{
    const struct node_reports *r = apply->reports;
    if (node_state_differs(apply)) return true;
    if (apply->disputed_ns == 0) return false;

    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++)
        if ((r->differing & (1u << number)) != 0 && r->peers[number].state_agreed_index < node_snapshot_index(apply))
            return true;
    return false;
}

static uint32_t report_flags(const struct apply *apply)
{
    uint32_t flags = (uint32_t)apply->options.confinement << REPORT_CONFINEMENT_SHIFT;

    if (node_machine_status(apply)->started && !apply_machine_refuses(apply)) flags |= REPORT_HEALTHY;
    if (node_version_is_stored(apply, &node_record(apply)->active.id)) flags |= REPORT_HAS_ACTIVE;
    if (node_machine_lacks_memory(apply)) flags |= REPORT_LACKS_MEMORY;
    if (apply->options.allows_shards) flags |= REPORT_ALLOWS_SHARDS;
    if (apply->was_watched) flags |= REPORT_WAS_WATCHED;
    if (node_build_is_new(apply)) flags |= REPORT_NEW_BUILD;
    if (node_delay_remembered_ns(apply) != 0) flags |= REPORT_LED_SLOWLY;
    if (apply->now_ns < apply->stall_remembered_until_ns) flags |= REPORT_HAS_STALLED;

    /* How far the other members can trust our hashes. */
    if (node_replay_differs(apply) != 0) flags |= REPORT_REPLAY_DIFFERS;
    if (node_replay_abstains(apply) != 0) flags |= REPORT_ABSTAINS;
    if (reports_have_alarm(apply->reports)) flags |= REPORT_ALARM;
    if (apply->reports->has_copied_replies) flags |= REPORT_REPLIES_COPIED;
    if (node_state_differs(apply)) flags |= REPORT_DIVERGED;
    if (report_snapshot_is_disputed(apply)) flags |= REPORT_SNAPSHOT_DISPUTED;
    if (apply->stays_stopped) flags |= REPORT_STAYS_STOPPED;
    if (apply->rejects_calls && (apply->disputed_ns != 0 || apply->stays_stopped)) flags |= REPORT_NO_MAJORITY;

    return flags;
}

static void report_fill(struct apply *apply, struct report *own)
{
    const struct runner_status *runner = node_machine_status(apply);

    /* A diverged replica keeps reporting the hashes by which the others have identified it. */
    if (runner->started && !node_state_differs(apply))
        own->hashes[0] = (struct runner_hashes){runner->hash_index, runner->state_hash, runner->reply_hash};

    /* Withhold hashes that are not comparable: those from before the newest state machine change (X6), those of
     * an unchecked replay (D5), and reply hashes from before a reset. */
    own->change_index = node_machine_change_index(apply);
    for (unsigned i = 0; i < REPORT_HASHES; i++)
        if (own->hashes[i].index < own->change_index || node_replay_goal(apply) != 0)
            own->hashes[i] = (struct runner_hashes){.index = 0};
    for (unsigned i = 0; i < REPORT_HASHES; i++)
        if (own->hashes[i].index < runner->reply_reset_index) own->hashes[i].replies = (struct lockstep_hash){0, 0};
    apply->reports->positions[0] = report_position_at(apply, own->hashes[0].index);

    own->applied_position = runner->applied_position;
    own->applied_index = runner->applied_index;
    own->format_level = apply->options.build.levels.max;
    own->flags = report_flags(apply);

    own->delay_ns = MAX(node_delay_ns(apply), node_delay_remembered_ns(apply));
    own->boot = apply->boot;
    own->number++;
    own->reached = apply->machine->reached;
    own->halted_at = apply->machine->halt.at;
    own->skip_promise = apply->skip_promise;
    own->configured = apply->options.plugin->file.id;
}

/* Whether this node is a learner that has applied the newest configuration since its last report. Its promotion
 * waits for that news. */
static bool report_allows_promotion(const struct apply *apply)
{
    const struct storage_configuration *newest = node_configuration_latest(&apply->replication);
    if (apply->reports->own.applied_index >= newest->index) return false;
    if (node_machine_status(apply)->applied_index < newest->index) return false;

    const struct configuration_member *self = configuration_find(&newest->configuration, apply->identity.member_id);
    return self != NULL && self->role == CONFIGURATION_LEARNER;
}

bool node_report_make(struct apply *apply, const struct snapshot_report *snapshot, const struct dry_run_report *dry_run)
{
    struct node_reports *r = apply->reports;

    /* Collect checkpoints in every iteration, because the board shows only the newest one. */
    struct runner_hashes *hashes = r->own.hashes;
    const struct runner_hashes checkpoint = node_machine_status(apply)->checkpoint;
    if (checkpoint.index > hashes[1].index) {
        memmove(&hashes[2], &hashes[1], (REPORT_HASHES - 2) * sizeof *hashes);
        hashes[1] = checkpoint;
        memmove(&r->positions[2], &r->positions[1], (REPORT_HASHES - 2) * sizeof *r->positions);
        r->positions[1] = report_position_at(apply, checkpoint.index);
    }

    if (!node_report_is_due(apply)) { /* peers.c asks for several iterations a second */
        if (report_allows_promotion(apply)) node_reports_soon(apply);
        return false;
    }

    report_fill(apply, &r->own);
    report_confirm(apply);
    r->own.snapshot = *snapshot;
    r->own.dry_run = *dry_run;

    bool is_urgent = r->own.halted_at.index != 0 || reports_have_alarm(r);
    r->due_ns = apply->now_ns + (is_urgent ? REPORT_URGENT_NS : REPORT_NS);
    return true;
}

static void reports_status(const struct apply *apply, struct node_status *ret)
{
    const struct node_reports *r = apply->reports;
    uint32_t differing = node_state_differs(apply) ? 0 : r->differing;
    if (differing != 0 && r->majority != MAJORITY_HERE)
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_STATES_DISAGREE, &r->why);
    if (r->replies_differing != 0 && !node_state_differs(apply))
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_REPLIES_DISAGREE, &r->replies_why);

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX && r->majority == MAJORITY_HERE; peer++) {
        if ((differing & (1u << peer)) == 0) continue;
        /* D2: a replica stops only when a report has told it of the majority. */
        const struct report *report = node_report_of(apply, r->peers[peer].from);
        const bool answers = report != NULL && (report->flags & REPORT_HEALTHY) != 0;
        struct problem_text text =
            problem_fact("%s's state or replies differ at log entry %" PRIu64 ": a majority agrees with this node%s",
                         apply->options.members[peer].name, r->peers[peer].ours.index,
                         answers ? ", but that replica has not heard the majority, and still answers" : "");
        if (answers) problem_advise(&text, "stop that node until the network from the other members to it works");
        node_warn_about(ret, peer, answers ? PROBLEM_STATES_DISAGREE : PROBLEM_STATE_DIVERGED, &text);
    }

    /* An older build rejects the handshake of a finalized cluster, but may have connected just before (U9). */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct report *report = node_report_of(apply, node_peer_at(&apply->replication, peer)->id);
        if (report == NULL || report->format_level >= node_format_level(&apply->replication)) continue;

        struct problem_text text =
            problem_fact("%s runs a build that cannot read format level %u, so it cannot follow the log",
                         apply->options.members[peer].name, node_format_level(&apply->replication));
        problem_advise(&text, "restart it with this build");
        node_warn_about(ret, peer, PROBLEM_BUILD_TOO_OLD, &text);
    }
}

const struct apply_module node_reports_module = {NODE_STATE(reports), .status = reports_status};
