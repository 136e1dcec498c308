/* SPDX-License-Identifier: Apache-2.0 */
/* overview.c - see overview.h. A look judges the cluster anew. A node looks four times a second, after a change, before
 * each report, and when a client asks.
 *
 *   the parts' warnings ─┐                  ┌─> verdict.c: who is present ─┐
 *   health.c: figures ───┼─> conditions.c ──┤                              ├─> the overview ─> chronicle.c
 *   the others' reports ─┘                  └─> findings.c: the problems ──┘ */
#include "server/node/health/overview.h"

#include <string.h>

#include "base/text.h"
#include "server/node/health/application.h"
#include "server/node/requests/backups.h"
#include "server/node/health/chronicle.h"
#include "server/node/health/conditions.h"
#include "server/node/health/findings.h"
#include "server/node/replication/leadership.h"
#include "server/node/replication/peers.h"

#define OVERVIEW_LOOK_NS (240 * NODE_MS) /* peers.c asks for a turn every 250 ms */

struct node_overview {
    struct node_status status;
    struct overview view;
    uint64_t due_ns;
};

static void overview_describe(const struct node *node, const struct node_status *status, unsigned peer,
                              struct overview_node *ret)
{
    static const char *const roles[CONDITION_ROLES] = {"", "unborn", "follower", "candidate", "leader"};
    static const char *const phases[CONDITION_PHASES] = {"", "catching up", "stopping"};
    static const char *const paths[CONDITION_PATHS] = {"", "tcp", "memory"};
    const struct member_news *news = node_news_of(node, peer);
    const struct condition *condition = &news->said.condition;
    *ret = (struct overview_node){
        .listed = node->options.members[peer],
        .id = status->members[peer].id,
        .member = status->members[peer].role,
        .priority = status->members[peer].priority,
        .is_heard = news->is_heard,
        .heard_ms = news->has_reported ? (node->now_ns - news->heard_ns) / NODE_MS : UINT64_MAX,
        .state = news->is_heard ? phases[condition->news.phase] : "not heard yet",
        .role = roles[condition->news.role],
        .path = paths[condition->news.path],
        .applied = news->said.report.applied_index,
        .hashes = news->said.report.hashes[0],
        .is_same = true,
        .confinement = peer == node->options.self
                           ? node->options.confinement
                           : (enum confinement)(news->said.report.flags >> REPORT_CONFINEMENT_SHIFT),
        .figures = condition->figures,
    };
    text_printable(ret->note, sizeof ret->note, status->members[peer].note, strlen(status->members[peer].note));
    if (news->has_reported) ret->figures.running_ms += ret->heard_ms;
    if (peer == node->options.self && status->runner.started) { /* newer than this node's last report */
        ret->applied = status->runner.applied_index;
        ret->hashes =
            (struct runner_hashes){status->runner.hash_index, status->runner.state_hash, status->runner.reply_hash};
    }
    /* A node without a cluster gets no reports, and knows only its connections. */
    if (node->identity.state != IDENTITY_COMPLETE && status->members[peer].connected) {
        ret->is_heard = true;
        ret->state = "connected";
    }
    ret->level = ret->state[0] != 0 ? LEVEL_INFO : LEVEL_OK;
}

/* Show a problem in its member's row. The worst problem comes first. */
static void overview_mark(struct overview_node *row, const struct overview_problem *problem)
{
    if (problem->code == PROBLEM_STATE_DIFFERS || problem->code == PROBLEM_STATES_DISAGREE) row->is_same = false;
    if (row->level > LEVEL_INFO || (problem->level == LEVEL_INFO && problem_kinds[problem->code].effects == 0)) return;
    row->state = problem_kinds[problem->code].cell;
    row->level = problem->level;
}

/* List the members without gaps, and turn peer numbers into places in that list. */
static void overview_list(const struct node *node, const struct node_status *status, uint32_t present,
                          struct overview *o)
{
    unsigned places[OVERVIEW_NOBODY + 1] = {[OVERVIEW_NOBODY] = OVERVIEW_NOBODY}, leader = node_verdict_leader(node);
    o->node_count = o->voters = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum node_peer_kind kind = node_peer_at(node, peer)->kind;
        bool is_listed =
            kind == NODE_PEER_MEMBER || kind == NODE_PEER_LISTED || peer == node->options.self || peer == leader;
        places[peer] = is_listed ? o->node_count++ : OVERVIEW_NOBODY;
        if (!is_listed) continue;
        overview_describe(node, status, peer, &o->nodes[places[peer]]);
        o->nodes[places[peer]].is_present = present >> peer & 1;
        o->voters += status->members[peer].voter;
    }
    o->self = places[node->options.self];
    o->leader = places[leader];
    for (struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++) {
        p->node = places[p->node];
        if (p->node != OVERVIEW_NOBODY) overview_mark(&o->nodes[p->node], p);
    }
}

/* The leader may have led since before this node started. */
static uint64_t overview_leader_ms(const struct node *node, const struct overview *o)
{
    if (o->leader == OVERVIEW_NOBODY) return 0;
    const struct overview_node *leader = &o->nodes[o->leader];
    return leader->figures.leading_ms != 0 ? leader->figures.leading_ms + leader->heard_ms
                                           : node_leader_age_ns(node) / NODE_MS;
}

static void overview_look(struct node *node)
{
    struct node_status *status = &node->overview->status;
    struct overview *o = &node->overview->view;
    bool was_ready = status->ready;
    node_status_read(node, status);
    if (status->ready != was_ready) node->changed = true;
    node_conditions_look(node, status);
    const struct presence presence = node_verdict_presence(node, status);
    node_application_look(node, &o->application);
    node_findings_collect(node, status, &presence, o);
    overview_list(node, status, presence.present, o);
    o->backups = node_backups_known(node);
    o->may_fail = presence.may_fail;
    o->leader_ms = overview_leader_ms(node, o);
    o->leader_changes = node_leader_changes(node);
    node_verdict_say(node, &presence, o);
}

const struct overview *node_overview(struct node *node)
{
    overview_look(node);
    node_chronicle_read(node, &node->overview->view);
    return &node->overview->view;
}

static void overview_turn(struct node *node)
{
    if (node->now_ns < node->overview->due_ns && !node->changed && !node_report_is_due(node)) return;
    node->overview->due_ns = node->now_ns + OVERVIEW_LOOK_NS;
    overview_look(node);
    node_chronicle_sample(node, &node->overview->view);
}

const struct node_part node_overview_part = {.state = NODE_STATE(overview), .turn = overview_turn};
