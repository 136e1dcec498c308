/* SPDX-License-Identifier: Apache-2.0 */
/* verdict.c - see verdict.h. Owns nothing. A set of members is a uint32_t with a bit for each peer number.
 * The two answers err in opposite directions. may_fail is a promise, so only voters that are known to work count.
 * "Commands are refused" takes every node out of its load balancer, so that needs a member that says so. */
#include "server/node/health/verdict.h"

#include <stdio.h>

#include "base/text.h"
#include "server/node/health/conditions.h"
#include "server/node/replication/disk.h"

static const struct condition_news *verdict_news(const struct node *node, unsigned peer)
{
    return &node_news_of(node, peer)->said.condition.news;
}

static int verdict_spare(struct presence presence)
{
    return (int)presence.here - (int)(presence.voters / 2 + 1);
}

/* R6: a joint configuration needs a majority of the old voters and a majority of the new voters. */
static struct presence verdict_count(const struct node_status *status, uint32_t set)
{
    struct presence before = {.present = set}, after = {.present = set};
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum configuration_role role = status->members[peer].role;
        if (!status->members[peer].voter) continue;
        if (role != CONFIGURATION_INCOMING) {
            before.voters++;
            before.here += set >> peer & 1;
        }
        if (role == CONFIGURATION_VOTER || role == CONFIGURATION_INCOMING) {
            after.voters++;
            after.here += set >> peer & 1;
        }
    }
    return verdict_spare(before) < verdict_spare(after) ? before : after;
}

/* The member of the set with the most broken links inside the set; RAFT_MEMBERS_MAX = all hear each other. */
static unsigned verdict_worst_linked(const struct node *node, uint32_t set)
{
    unsigned broken[RAFT_MEMBERS_MAX + 1] = {0}, worst = RAFT_MEMBERS_MAX;
    for (unsigned a = 0; a < RAFT_MEMBERS_MAX; a++) {
        if ((set >> a & 1) == 0) continue;
        for (unsigned b = 0; b < RAFT_MEMBERS_MAX; b++) {
            const struct member_news *one = node_news_of(node, a), *other = node_news_of(node, b);
            if (set >> b & 1) broken[a] += node_news_misses(one, other->id) || node_news_misses(other, one->id);
        }
        if (broken[a] > broken[worst]) worst = a;
    }
    return worst;
}

struct presence node_verdict_presence(const struct node *node, const struct node_status *status)
{
    uint32_t present = 0, applying = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct condition_news *news = verdict_news(node, peer);
        if (!status->members[peer].voter || !node_news_of(node, peer)->is_heard) continue;
        if ((news->effects & PROBLEM_STOPS_LOG) == 0 && news->phase != PHASE_STOPS) present |= 1u << peer;
        if ((news->effects & PROBLEM_STOPS_MACHINE) == 0) applying |= 1u << peer;
    }
    /* Any voter may be the next to fail, so all voters that count must be able to elect each other. */
    for (unsigned worst; (worst = verdict_worst_linked(node, present)) < RAFT_MEMBERS_MAX;) present &= ~(1u << worst);
    struct presence ret = verdict_count(status, present);
    /* One working machine must be left to answer the clients. */
    int spare = verdict_spare(ret), spare_machines = __builtin_popcount(present & applying) - 1;
    if (spare_machines < spare) spare = spare_machines;
    ret.may_fail = spare > 0 ? (unsigned)spare : 0;
    return ret;
}

unsigned node_verdict_leader(const struct node *node)
{
    if (node_is_alive(node)) return node_leader(node);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (node_news_of(node, peer)->is_heard && verdict_news(node, peer)->role == ROLE_LEADER) return peer;
    return RAFT_MEMBERS_MAX;
}

bool node_verdict_leader_refuses(const struct node *node, const struct node_status *status)
{
    if (node_disk_refuses(node) || (verdict_news(node, node->options.self)->effects & PROBLEM_STOPS_MACHINE))
        return true;
    uint32_t unable = 0, silent = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (node_news_of(node, peer)->is_silent)
            silent |= 1u << peer;
        else if (status->members[peer].voter && (verdict_news(node, peer)->effects & PROBLEM_STOPS_LOG))
            unable |= 1u << peer;
    }
    /* Silence alone is left to the core, which gives up leadership without a majority. */
    return unable != 0 && verdict_spare(verdict_count(status, ~(unable | silent))) < 0;
}

/* --- in words --- */

static void verdict_set(struct overview *o, enum problem_level level, const char *headline, const char *sentence)
{
    o->level = level;
    snprintf(o->headline, sizeof o->headline, "%s", headline);
    snprintf(o->sentence, sizeof o->sentence, "%s", sentence);
}

static unsigned verdict_unheard(const struct overview *o)
{
    unsigned count = 0;
    for (unsigned i = 0; i < o->node_count; i++) count += !o->nodes[i].is_heard;
    return count;
}

static void verdict_say_leaderless(struct overview *o)
{
    verdict_set(o, LEVEL_BAD, "No leader", "A leader needs a majority of the voters.");
    if (o->node_count > 2 && verdict_unheard(o) == o->node_count - 1)
        snprintf(o->sentence, sizeof o->sentence,
                 "%s hears no other node. If they run, it is cut off, and they may still work.",
                 o->nodes[o->self].listed.name);
}

static void verdict_say_unfounded(struct overview *o)
{
    unsigned missing = verdict_unheard(o);
    verdict_set(o, LEVEL_INFO, missing > 0 ? "Waiting for " : "Not founded yet",
                "Commands are refused until the cluster is founded.");
    for (unsigned i = 0; i < o->node_count; i++) {
        if (o->nodes[i].is_heard) continue;
        missing--;
        text_append(o->headline, sizeof o->headline, "%s%s", o->nodes[i].listed.name,
                    missing > 1    ? ", "
                    : missing == 1 ? " and "
                                   : "");
    }
}

static void verdict_say_working(const struct node *node, struct overview *o)
{
    unsigned count = 0;
    for (unsigned i = 0; i < o->problem_count; i++) count += o->problems[i].level > LEVEL_INFO;
    verdict_set(o, count > 0 ? LEVEL_WARN : LEVEL_OK, count > 0 ? "Working, with a problem" : "Working normally", "");
    if (count > 1) snprintf(o->headline, sizeof o->headline, "Working, with %u problems", count);
    if (o->nodes[o->leader].is_heard && (verdict_news(node, node_verdict_leader(node))->codes >> PROBLEM_BEHIND & 1))
        verdict_set(o, LEVEL_WARN, "Commands wait", "");
    text_append(o->sentence, sizeof o->sentence, "%s has led for %s. ", o->nodes[o->leader].listed.name,
                text_about_duration(o->leader_ms).text);
    if (o->may_fail > 0)
        text_append(o->sentence, sizeof o->sentence, "Any %u of the %u %s may fail, and commands go on.", o->may_fail,
                    o->voters, o->voters == o->node_count ? "nodes" : "voters");
    else if (o->voters == 1)
        text_append(o->sentence, sizeof o->sentence, "It is the only voter: if it fails, commands are refused.");
    else
        text_append(o->sentence, sizeof o->sentence, "If one %s fails, commands are refused.",
                    o->voters == 2 ? "voter" : "more node");
}

static void verdict_say_refusing(const struct presence *presence, struct overview *o)
{
    const struct overview_node *leader = &o->nodes[o->leader];
    verdict_set(o, LEVEL_BAD, "Commands are refused", leader->listed.name);
    if (verdict_spare(*presence) < 0 && presence->voters > 1)
        text_append(o->sentence, sizeof o->sentence,
                    " leads, but %u of %u voters can store commands, and %u are needed.", presence->here,
                    presence->voters, presence->voters / 2 + 1);
    else
        text_append(o->sentence, sizeof o->sentence, " leads, but cannot serve commands: %s.", leader->state);
}

void node_verdict_say(const struct node *node, const struct presence *presence, struct overview *o)
{
    if (o->own_problems >> PROBLEM_NOT_FOUNDED & 1)
        verdict_say_unfounded(o);
    else if (node->identity.state != IDENTITY_COMPLETE)
        verdict_set(o, LEVEL_BAD, "Not a member", "This node refuses commands. Ask a member how the cluster is.");
    else if (o->own_problems >> PROBLEM_NO_LEADER & 1)
        verdict_say_leaderless(o);
    else if (o->leader == OVERVIEW_NOBODY)
        verdict_set(o, LEVEL_WARN, "Electing a leader", "Commands go on when a leader is known.");
    else if (o->nodes[o->leader].is_heard && verdict_news(node, node_verdict_leader(node))->refuses)
        verdict_say_refusing(presence, o);
    else
        verdict_say_working(node, o);
    if (o->level == LEVEL_BAD || o->leader == OVERVIEW_NOBODY) o->may_fail = 0;
}
