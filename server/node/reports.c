/* SPDX-License-Identifier: Apache-2.0 */
/* reports.c - D1: the members tell each other their hashes once a second, and raise an alarm if the hashes differ.
 * Thread: loop. Owns: the newest report of each member.
 *   - Hashes can be compared only at the same index. Replicas at rest have the same newest index. Busy replicas share
 *     their checkpoints (H3), so a report also carries the last few of those.
 *   - Every member judges for itself. That needs no leader, and the leader may be the replica that differs.
 *   - Reports decide nothing about the log or the state. A lost report only delays the alarm. */
#include "server/node/reports.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/node/configurations.h"
#include "server/node/peers.h"

#define REPORT_NS (1000 * NODE_MS)
enum { REPORT_HASHES = 9 };

/* The body of MESSAGE_REPORT. A newer version may add fields at the end. */
struct report {
    log_position applied_position;
    struct runner_hashes hashes[REPORT_HASHES]; /* the newest hashes, then checkpoints, newest first; index 0 = none */
};
static_assert(sizeof(struct report) == 8 + REPORT_HASHES * 40, "no padding on the wire");

/* D2: on which side of a difference a majority of the voters is. With several differences, the highest value counts. */
enum majority { MAJORITY_NOWHERE, MAJORITY_HERE, MAJORITY_ELSEWHERE };

struct report_peer {
    raft_member from;
    struct report report;
    /* The newest comparison with this member. A difference stays until a comparison at the same or a later index. */
    struct runner_hashes ours, theirs;
    enum majority majority;
};

struct node_reports {
    struct report own;
    struct report_peer peers[RAFT_MEMBERS_MAX]; /* by peer number */
    uint64_t due_ns;                            /* when to report and compare again */
    /* The alarm. */
    uint32_t differing; /* a bit for each peer that differs from this node; 0 = no alarm */
    enum majority majority;
    char why[NODE_WHY_BYTES_MAX];
};

void node_report_message(struct node *node, const struct transport_message *message)
{
    if (message->body_bytes < sizeof(struct report)) {
        node->counters.frames_refused++;
        return;
    }
    struct report_peer *peer = &node->reports->peers[message->peer];
    if (peer->from != message->member_id) *peer = (struct report_peer){.from = message->member_id};
    memcpy(&peer->report, message->body, sizeof(struct report));
}

/* This member's newest report; an empty report if the member has sent none. */
static const struct report *report_of(const struct node *node, raft_member id)
{
    static const struct report none;
    if (id == node->identity.member_id) return &node->reports->own;
    unsigned peer = node_peer_of(node, id);
    if (peer == RAFT_MEMBERS_MAX || node->reports->peers[peer].from != id) return &none;
    return &node->reports->peers[peer].report;
}

log_position node_reported_position(const struct node *node, raft_member id)
{
    return report_of(node, id)->applied_position;
}

static bool hashes_differ(const struct runner_hashes *a, const struct runner_hashes *b)
{
    return memcmp(a, b, sizeof *a) != 0;
}

/* The hashes of `a` at the newest index that `b` has, too; NULL = the reports have no index in common. */
static const struct runner_hashes *report_common(const struct report *a, const struct report *b)
{
    for (unsigned i = 0; i < REPORT_HASHES; i++)
        for (unsigned k = 0; k < REPORT_HASHES; k++)
            if (a->hashes[i].index != 0 && a->hashes[i].index == b->hashes[k].index) return &a->hashes[i];
    return NULL;
}

/* The oldest index at which the two reports have different hashes; UINT64_MAX = there is none. */
static raft_index report_first_difference(const struct report *a, const struct report *b)
{
    raft_index first = UINT64_MAX;
    for (const struct runner_hashes *x = a->hashes; x < a->hashes + REPORT_HASHES; x++)
        for (const struct runner_hashes *y = b->hashes; y < b->hashes + REPORT_HASHES; y++)
            if (x->index != 0 && x->index == y->index && x->index < first && hashes_differ(x, y)) first = x->index;
    return first;
}

/* Whether most voters agree with this report at the index `from` or later. A member that agreed before a difference
 * began proves nothing. In a joint configuration, old and new voters count alike. */
static bool report_has_majority(const struct node *node, const struct report *report, raft_index from)
{
    const struct configuration *c = &node_configuration(node)->configuration;
    unsigned voters = 0, agreeing = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        if (c->members[i].role == CONFIGURATION_LEARNER) continue;
        voters++;
        const struct report *other = report_of(node, c->members[i].id);
        const struct runner_hashes *common = report_common(report, other);
        agreeing += common != NULL && common->index >= from && !hashes_differ(common, report_common(other, report));
    }
    return agreeing > voters / 2;
}

static void report_compare(const struct node *node, struct report_peer *peer)
{
    const struct report *own = &node->reports->own;
    const struct runner_hashes *ours = report_common(own, &peer->report);
    if (ours == NULL || ours->index < peer->ours.index) return;
    peer->ours = *ours;
    peer->theirs = *report_common(&peer->report, own);
    raft_index from = report_first_difference(own, &peer->report);
    if (report_has_majority(node, &peer->report, from))
        peer->majority = MAJORITY_ELSEWHERE;
    else
        peer->majority = report_has_majority(node, own, from) ? MAJORITY_HERE : MAJORITY_NOWHERE;
}

/* Log the evidence: the hashes that `name` reported at the index in question. */
static void report_log(struct node *node, const char *name, const struct runner_hashes *h)
{
    node_log(node, NODE_LOG_WARN,
             "hashes: member=%s index=%" PRIu64 " state=%016" PRIx64 "%016" PRIx64 " replies=%016" PRIx64 "%016" PRIx64,
             name, h->index, h->state.high, h->state.low, h->replies.high, h->replies.low);
}

static void reports_alarm(struct node *node)
{
    static const char *const advice[] = {
        [MAJORITY_NOWHERE] = "no majority agrees; check that the machine and its hash() are deterministic",
        [MAJORITY_HERE] = "a majority agrees with this node; check that the machine is deterministic",
        [MAJORITY_ELSEWHERE] = ("this node is in the minority and may answer wrongly; stop it, keep its directory as "
                                "evidence, and run member replace with an empty directory"),
    };
    struct node_reports *r = node->reports;
    char names[RAFT_MEMBERS_MAX * (IDENTITY_NAME_BYTES_MAX + 2)] = "";
    raft_index index = 0;
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        if ((r->differing >> number & 1) == 0) continue;
        const struct report_peer *peer = &r->peers[number];
        const char *name = node->options.members[number].name;
        if (peer->ours.index != index) report_log(node, node->identity.name, &peer->ours);
        report_log(node, name, &peer->theirs);
        index = peer->ours.index;
        size_t used = strlen(names);
        snprintf(names + used, sizeof names - used, "%s%s", used > 0 ? ", " : "", name);
    }
    snprintf(r->why, sizeof r->why, "state or replies differ from those of %.512s at block %" PRIu64 ": %s", names,
             index, advice[r->majority]);
    node_log(node, NODE_LOG_ERROR, "%s", r->why);
}

static void reports_judge(struct node *node)
{
    struct node_reports *r = node->reports;
    uint32_t differing = 0;
    enum majority majority = MAJORITY_NOWHERE;
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        struct report_peer *peer = &r->peers[number];
        if (peer->from == 0 || peer->from != node_peer_at(node, number)->id) continue;
        report_compare(node, peer);
        if (!hashes_differ(&peer->ours, &peer->theirs)) continue;
        differing |= 1u << number;
        if (peer->majority > majority) majority = peer->majority;
    }
    if (differing == r->differing && majority == r->majority) return;
    if (r->differing == 0) node->counters.state_differs++;
    r->differing = differing;
    r->majority = majority;
    node->changed = true;
    if (differing != 0)
        reports_alarm(node);
    else
        node_log(node, NODE_LOG_INFO, "no member's report differs from this node's any more");
}

static void reports_turn(struct node *node)
{
    struct node_reports *r = node->reports;
    struct runner_hashes *hashes = r->own.hashes, checkpoint = runner_checkpoint(node->runner);
    if (checkpoint.index != hashes[1].index) {
        memmove(&hashes[2], &hashes[1], (REPORT_HASHES - 2) * sizeof *hashes);
        hashes[1] = checkpoint;
    }
    if (node->now_ns < r->due_ns) return; /* peers.c asks for several turns a second */
    r->due_ns = node->now_ns + REPORT_NS;
    struct runner_status runner;
    runner_status_read(node->runner, &runner);
    r->own.applied_position = runner.applied_position;
    hashes[0] = (struct runner_hashes){runner.hash_index, runner.state_hash, runner.reply_hash};
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == node->options.self || node_peer_at(node, peer)->kind != NODE_PEER_MEMBER) continue;
        const struct transport_send send = {
            .peer = peer, .type = MESSAGE_REPORT, .body = &r->own, .body_bytes = sizeof r->own};
        (void)node->transport->ops->send(node->transport, &send);
    }
    reports_judge(node);
}

static void reports_status(const struct node *node, struct node_status *ret)
{
    const struct node_reports *r = node->reports;
    if (r->differing == 0) return;
    node_warn(ret, "%s", r->why);
    if (r->majority == MAJORITY_ELSEWHERE) ret->not_ready = r->why;
}

static int reports_open(struct node *node)
{
    node->reports = node_alloc(node, sizeof *node->reports);
    return node->reports != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_reports_part = {.open = reports_open, .turn = reports_turn, .status = reports_status};
