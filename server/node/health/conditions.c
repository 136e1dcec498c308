/* SPDX-License-Identifier: Apache-2.0 */
/* conditions.c - see conditions.h. Owns: the newest condition of each member.
 * Conditions are only shown. Neither consensus nor a decision about the machine may depend on a condition. */
#include "server/node/health/conditions.h"

#include <string.h>

#include "base/text.h"
#include "server/node/requests/backups.h"
#include "server/node/health/chronicle.h"
#include "server/node/replication/configurations.h"
#include "server/node/health/health.h"
#include "server/node/health/measures.h"
#include "server/node/replication/peers.h"
#include "server/node/health/verdict.h"

#define CONDITION_SILENCE_NS (2000 * NODE_MS)
#define CONDITION_AGE_MS_MAX (UINT64_C(1) << 40) /* 35 years; sums of ages cannot overflow */

struct node_conditions {
    struct member_news of[RAFT_MEMBERS_MAX]; /* by peer number */
    uint64_t since_ns[PROBLEM_CODES];        /* when this node's problems began */
    uint64_t looked_ns;
    uint64_t resumed_ns; /* when this process last went on after a pause, in which it could hear nobody */
};

const struct member_news *node_news_of(const struct node *node, unsigned peer)
{
    return &node->conditions->of[peer];
}

bool node_news_misses(const struct member_news *news, raft_member id)
{
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (news->said.condition.news.misses[i] == id) return true;
    return false;
}

uint64_t node_silence_ns(const struct node *node)
{
    uint64_t timeout_ns = node->options.election_timeout_ns;
    return timeout_ns > CONDITION_SILENCE_NS ? timeout_ns : CONDITION_SILENCE_NS;
}

/* --- the conditions of other members --- */

static void condition_clean_text(char *text, size_t room)
{
    text_printable(text, room, text, strnlen(text, room));
}

static void condition_clean_age(uint64_t *age_ms)
{
    if (*age_ms > CONDITION_AGE_MS_MAX) *age_ms = CONDITION_AGE_MS_MAX;
}

static void condition_clean_problem(struct condition_problem *problem)
{
    if (problem->code >= PROBLEM_CODES) problem->code = PROBLEM_UNKNOWN;
    if (problem->level < LEVEL_INFO || problem->level > LEVEL_BAD) problem->level = LEVEL_WARN;
    condition_clean_age(&problem->age_ms);
    condition_clean_text(problem->line, sizeof problem->line);
}

bool condition_read(const uint8_t *bytes, size_t count, struct report_body *ret)
{
    struct condition c;
    if (count < sizeof ret->report + sizeof c) return false;
    memcpy(&ret->report, bytes, sizeof ret->report);
    bytes += sizeof ret->report;
    count -= sizeof ret->report;
    memcpy(&c, bytes, sizeof c);
    if (c.bytes < sizeof c || c.bytes > count || c.problem_count > (count - c.bytes) / sizeof *ret->problems)
        return false;
    if (c.problem_count > NODE_WARNINGS_MAX) c.problem_count = NODE_WARNINGS_MAX;
    if (c.news.role >= CONDITION_ROLES) c.news.role = ROLE_UNKNOWN;
    if (c.news.phase >= CONDITION_PHASES) c.news.phase = PHASE_RUNS;
    if (c.news.path >= CONDITION_PATHS) c.news.path = PATH_NONE;
    condition_clean_text(c.figures.version, sizeof c.figures.version);
    condition_clean_text(c.figures.machine_version, sizeof c.figures.machine_version);
    condition_clean_text(c.figures.queue, sizeof c.figures.queue);
    condition_clean_text(c.figures.monitor, sizeof c.figures.monitor);
    condition_clean_age(&c.figures.running_ms);
    condition_clean_age(&c.figures.leading_ms);
    ret->condition = c;
    memcpy(ret->problems, bytes + c.bytes, c.problem_count * sizeof *ret->problems);
    for (uint32_t i = 0; i < c.problem_count; i++) condition_clean_problem(&ret->problems[i]);
    return true;
}

static size_t condition_body_bytes(const struct report_body *body)
{
    return offsetof(struct report_body, problems) + body->condition.problem_count * sizeof *body->problems;
}

/* The news at this peer number, which is emptied if the number has gone to another member. */
static struct member_news *conditions_place(struct node *node, unsigned peer, raft_member id)
{
    struct member_news *news = &node->conditions->of[peer];
    if (news->id != id) *news = (struct member_news){.id = id, .heard_ns = node->now_ns};
    return news;
}

void node_condition_take(struct node *node, const struct transport_message *message, const struct report_body *body)
{
    struct member_news *news = conditions_place(node, message->peer, message->member_id);
    const char *name = node->options.members[message->peer].name;
    if (news->has_reported && body->report.boot != news->said.report.boot && body->report.boot != 0)
        node_chronicle_add(node, LEVEL_INFO, name, "%s has started again.", name);
    if (!news->is_heard || memcmp(&news->said.condition.news, &body->condition.news, sizeof body->condition.news) != 0)
        node->changed = true;
    node_backups_hear(node, body->condition.figures.backups);
    memcpy(&news->said, body, condition_body_bytes(body));
    news->has_reported = news->is_heard = true;
    news->is_silent = false;
    news->heard_ns = node->now_ns;
}

/* O2: an open connection proves nothing, because a stopped process keeps it. But no report comes without one. */
static void conditions_listen(struct node *node, unsigned peer, struct member_news *news)
{
    struct transport_peer_status link;
    node->transport->ops->peer_status(node->transport, peer, &link);
    bool has_hung_up = news->has_reported && !link.connected_in && !link.connected_out;
    bool is_late = node->now_ns - news->heard_ns > node_silence_ns(node);
    bool has_excuse = node->now_ns - node->conditions->resumed_ns <= node_silence_ns(node);
    if (has_hung_up || is_late) news->is_heard = false;
    if (has_hung_up || (is_late && !has_excuse)) news->is_silent = true;
}

/* --- this node's condition --- */

static enum condition_role condition_role_of(const struct node_status *status)
{
    if (!status->born) return ROLE_UNBORN;
    if (status->raft.role == RAFT_LEADER) return ROLE_LEADER;
    return status->raft.role == RAFT_FOLLOWER ? ROLE_FOLLOWER : ROLE_CANDIDATE;
}

/* A warning about another member is not reported: every node finds that out for itself. */
static void conditions_list_problems(struct node *node, const struct node_status *status, uint64_t old_codes,
                                     struct report_body *own)
{
    uint64_t *since_ns = node->conditions->since_ns;
    for (uint32_t i = 0; i < status->warning_count; i++) {
        enum problem_code code = status->warned[i].code;
        if (status->warned[i].peer != NODE_WARNING_OWN) continue;
        if ((old_codes >> code & 1) == 0) since_ns[code] = node->now_ns;
        own->condition.news.codes |= UINT64_C(1) << code;
        own->condition.news.effects |= (uint8_t)problem_kinds[code].effects;
        struct condition_problem *problem = &own->problems[own->condition.problem_count++];
        *problem = (struct condition_problem){
            .code = code, .level = problem_kinds[code].level, .age_ms = (node->now_ns - since_ns[code]) / NODE_MS};
        text_printable(problem->line, sizeof problem->line, status->warnings[i], strlen(status->warnings[i]));
    }
}

static void conditions_describe_self(struct node *node, const struct node_status *status, struct report_body *own)
{
    const struct condition_news before = own->condition.news;
    struct condition_news *news = &own->condition.news;
    own->condition = (struct condition){.bytes = sizeof own->condition, .figures = node_health_figures(node, status)};
    own->condition.settings = node_host_of(node)->settings;
    own->condition.figures.backups = node_backups_own(node);
    news->role = (uint8_t)condition_role_of(status);
    if (node->stopping || node_removal_is_known(node))
        news->phase = PHASE_STOPS;
    else if (status->born && node->leader != 0 && node_health_catches_up(node, status))
        news->phase = PHASE_CATCHES_UP;
    if (news->role == ROLE_FOLLOWER && status->leader_peer < RAFT_MEMBERS_MAX)
        news->path = status->members[status->leader_peer].shared_memory ? PATH_MEMORY : PATH_TCP;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (!node_news_of(node, peer)->is_heard) news->misses[peer] = node_news_of(node, peer)->id;
    conditions_list_problems(node, status, before.codes, own);
    news->refuses = news->role == ROLE_LEADER && node_verdict_leader_refuses(node, status);
    if (memcmp(&before, news, sizeof before) == 0 || !status->born) return;
    node->changed = true;
    node_reports_soon(node);
}

void node_conditions_look(struct node *node, const struct node_status *status)
{
    struct node_conditions *c = node->conditions;
    if (node->now_ns - c->looked_ns > CONDITION_SILENCE_NS / 4) c->resumed_ns = node->now_ns;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == node->options.self) continue;
        const struct node_peer *known = node_peer_at(node, peer);
        struct member_news *news = conditions_place(node, peer, known->kind == NODE_PEER_MEMBER ? known->id : 0);
        if (news->id != 0) conditions_listen(node, peer, news);
    }
    struct member_news *own = conditions_place(node, node->options.self, node->identity.member_id);
    own->has_reported = own->is_heard = true;
    own->heard_ns = c->looked_ns = node->now_ns;
    conditions_describe_self(node, status, &own->said);
}

void node_condition_send(struct node *node, unsigned peer, const struct report *report)
{
    struct report_body *own = &node->conditions->of[node->options.self].said;
    own->report = *report;
    (void)node_send(node, peer, MESSAGE_REPORT, own, condition_body_bytes(own), NULL, 0);
}

static int conditions_open(struct node *node)
{
    /* A node in repair may answer a report before its first look. */
    node->conditions->of[node->options.self].said.condition = (struct condition){
        .bytes = sizeof(struct condition), .news = {.role = ROLE_UNBORN, .effects = PROBLEM_STOPS_LOG}};
    return 0;
}

const struct node_part node_conditions_part = {.state = NODE_STATE(conditions), .open = conditions_open};
