/* SPDX-License-Identifier: Apache-2.0 */
/* alerts.c - collects the problems of all members, and logs an event when each begins and ends.
 * A problem has one of four sources, and the first source that names it wins:
 *   1. The member's own report.
 *   2. This node's warnings about another member.
 *   3. Facts that no member can see alone: silence, network partitions, different builds or settings, the lack of a
 *      leader.
 *   4. The figures of the application, which are the same on all members. */
#include <ctype.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "proto/api/shard_map.h"
#include "base/text.h"
#include "server/node/health/health.h"

#define ALERTS_VERSIONS_NS (3600000 * NODE_MS) /* the time that a rolling upgrade may take */

/* The time that a rollout may take. Kubernetes needs up to two minutes to bring a file to all pods. */
enum { SETTINGS_RELOAD_MS = 3 * 60000, SETTINGS_RESTART_MS = 60 * 60000 };

/* A member, or the whole cluster. */
struct alert_target {
    raft_member id;
    struct {
        bool holds[PROBLEM_ROWS]; /* the condition is true */
        bool shown[PROBLEM_ROWS]; /* and has been true for long enough */
    } now, before;                /* in this update and in the previous update */
    uint64_t age_ms[PROBLEM_ROWS];
};

struct node_alerts {
    struct alert_target targets[OVERVIEW_NOBODY + 1]; /* by peer number */
    uint64_t updated_ms, passed_ms; /* the time of this update, and the time since the previous update */
    struct overview *overview;      /* of this update */
    bool differed[EQUAL_SETTINGS];  /* in the previous update */
    uint64_t differing_ms[EQUAL_SETTINGS];
};

static const char *alerts_name(const struct health *health, unsigned peer)
{
    return peer != OVERVIEW_NOBODY ? health->options.members[peer].name : "";
}

/* --- from a reported problem to the sentences that users see --- */

static bool alerts_has_name_first(const char *text, const char *name)
{
    size_t bytes = strlen(name);
    return bytes == 0 || (strncmp(text, name, bytes) == 0 && (text[bytes] == ' ' || text[bytes] == '\''));
}

/* Whether a suggested command is free of shell syntax. Operators paste such commands into a shell, and the text may
 * come from another host. */
static bool alerts_is_plain_command(const char *command)
{
    for (; *command != 0; command++)
        if (!isalnum((unsigned char)*command) && strchr(" _-.:[]", *command) == NULL) return false;
    return true;
}

/* Fills in the problem's text, advice and command. The table of problems supplies the defaults. */
static void alerts_format(const struct health *health, const char *line, struct problem_parts parts, unsigned reporter,
                          struct overview_problem *p)
{
    const struct problem_kind *kind = &problem_kinds[p->code];
    const struct problem_fields fields = problem_fields_of(line, parts);
    const char *name = alerts_name(health, p->node);
    const char *reporter_name = alerts_name(health, reporter);

    if (!alerts_has_name_first(fields.fact, name)) text_append(p->text, sizeof p->text, "%s: ", reporter_name);
    text_append(p->text, sizeof p->text, "%s.", fields.fact);

    if (fields.advice[0] != 0) {
        text_append(p->advice, sizeof p->advice, "%s.", fields.advice);
        if (!alerts_has_name_first(p->advice, reporter_name)) p->advice[0] = (char)toupper(p->advice[0]);
    } else {
        problem_expand(p->advice, sizeof p->advice, kind->advice, "NODE", name);
    }

    /* The table's command could contradict more specific advice. */
    bool is_bare_fact = parts.advice.bytes == 0 && parts.command.bytes == 0;
    if (is_bare_fact && alerts_is_plain_command(name))
        problem_expand(p->command, sizeof p->command, kind->command, "NODE", name);
    else if (alerts_is_plain_command(fields.command))
        text_append(p->command, sizeof p->command, "%s", fields.command);
}

/* --- the list --- */

/* Whether a problem is worth an event. Every new cluster starts out not bootstrapped, so that problem is not. */
static bool alerts_is_event(enum problem_code code)
{
    return problem_kinds[code].level > LEVEL_INFO && code != PROBLEM_NOT_BOOTSTRAPPED;
}

static bool alerts_comes_before(const struct overview_problem *a, const struct overview_problem *b)
{
    return a->level != b->level ? a->level > b->level : a->code < b->code;
}

/* Inserts in order of severity. If the list is full, the least severe problem is dropped. */
static void alerts_insert(struct overview *o, const struct overview_problem *problem)
{
    unsigned at = o->problem_count;
    while (at > 0 && alerts_comes_before(problem, &o->problems[at - 1])) at--;
    if (at == OVERVIEW_PROBLEMS_MAX) return;

    if (o->problem_count < OVERVIEW_PROBLEMS_MAX) o->problem_count++;
    memmove(&o->problems[at + 1], &o->problems[at], (o->problem_count - 1 - at) * sizeof *problem);
    o->problems[at] = *problem;
}

/* List a problem of `peer`, in the words of `reporter`. */
static void alerts_show(struct health *health, unsigned peer, unsigned reporter,
                        const struct reported_problem *reported, struct problem_parts parts)
{
    struct alert_target *target = &health->alerts->targets[peer];
    const enum problem_level level = (enum problem_level)reported->level;
    struct overview_problem p = {
        .code = problem_find(reported->name, level), .level = level, .node = peer, .age_ms = reported->age_ms};

    /* Most divergences begin like this: two members have compared, and the deciding report is still in flight. */
    const bool is_undecided = p.code == PROBLEM_STATES_DISAGREE || p.code == PROBLEM_REPLIES_DISAGREE;
    if (is_undecided && p.age_ms < node_silence_ns(health) / NODE_MS) return;

    memcpy(p.name, reported->name, sizeof p.name);
    alerts_format(health, reported->line, parts, reporter, &p);

    /* Complete the suggested command with arguments that the table of problems cannot know. */
    log_position halted_at = peer != OVERVIEW_NOBODY ? node_view_of(health, peer)->latest.report.halted_at.position : 0;
    if (p.code == PROBLEM_MACHINE_HALTED && halted_at != 0)
        snprintf(p.command, sizeof p.command, "lockstep machine skip %" PRIu64, halted_at);
    const bool asks_member =
        p.code == PROBLEM_CLIENT_LIMIT_NEAR || p.code == PROBLEM_CALLS_FAULTING || p.code == PROBLEM_CALLS_REJECTED;
    if (asks_member && peer != OVERVIEW_NOBODY && p.command[0] != 0 &&
        alerts_is_plain_command(health->options.members[peer].client))
        text_append(p.command, sizeof p.command, " --to %s", health->options.members[peer].client);

    alerts_insert(health->alerts->overview, &p);
    if (!target->before.shown[p.code] && !target->now.shown[p.code] && alerts_is_event(p.code))
        node_event_log_add(&health->common, p.level, alerts_name(health, peer), "%s", p.text);
    target->now.holds[p.code] = target->now.shown[p.code] = true;
    target->age_ms[p.code] = p.age_ms;
}

/* This node sees that a problem's condition is true. The problem is listed when that has lasted for `after_ns`. */
static void alerts_raise_text(struct health *health, unsigned peer, enum problem_code code, uint64_t after_ns,
                              const struct problem_text *text)
{
    struct alert_target *target = &health->alerts->targets[peer];
    if (target->now.holds[code]) return;

    target->now.holds[code] = true;
    target->age_ms[code] = target->before.holds[code] ? target->age_ms[code] + health->alerts->passed_ms : 0;
    if (target->age_ms[code] < after_ns / NODE_MS) return;

    struct reported_problem reported = {.level = problem_kinds[code].level, .age_ms = target->age_ms[code]};
    text_append(reported.name, sizeof reported.name, "%s", problem_kinds[code].code);

    const unsigned self = health->options.self;
    const struct problem_text named = problem_with_name(text->line, text->parts, alerts_name(health, self));
    text_append(reported.line, sizeof reported.line, "%s", named.line);
    alerts_show(health, peer, self, &reported, named.parts);
}

/* The same for a bare fact, which gets its advice and command from the table of problems. */
__attribute__((format(printf, 5, 6))) static void
alerts_raise(struct health *health, unsigned peer, enum problem_code code, uint64_t after_ns, const char *format, ...)
{
    char fact[NODE_WARNING_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(fact, sizeof fact, format, args);
    va_end(args);

    const struct problem_text text = problem_fact("%s", fact);
    alerts_raise_text(health, peer, code, after_ns, &text);
}

/* --- the sources --- */

/* Lists the problems from a member's own report, with their ages brought up to date. */
static void alerts_reported(struct health *health, unsigned peer)
{
    const struct member_view *view = node_view_of(health, peer);
    for (uint32_t i = 0; i < view->latest.health.problem_count; i++) {
        struct reported_problem reported = view->latest.problems[i];
        reported.age_ms += (health->now_ns - view->heard_ns) / NODE_MS;
        alerts_show(health, peer, peer, &reported, view->latest.parts[i]);
    }
}

/* A member that hears `silent` although this node has not for a long time; RAFT_MEMBERS_MAX = none. */
static unsigned alerts_witness(const struct health *health, const struct member_view *silent)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *view = node_view_of(health, peer);

        /* A member needs time to notice a silence. Only a much later report shows that it really still hears
         * `silent`. */
        bool reported_later = view->is_heard && view->heard_ns > silent->heard_ns + 2 * node_silence_ns(health);
        if (reported_later && !node_view_misses(view, silent->id)) return peer;
    }

    return RAFT_MEMBERS_MAX;
}

/* Explains a member's silence as precisely as the connection and the other members' reports allow. */
static void alerts_silent(struct health *health, unsigned peer)
{
    if (replication_may_be_copy(&health->replication)) return; /* this node has not tried to reach the member */

    const struct member_view *view = node_view_of(health, peer);
    const char *name = alerts_name(health, peer);
    unsigned witness = alerts_witness(health, view);

    const struct transport_peer_status link = node_peer_link(&health->replication, peer);
    const char *why = link.reason[0] != 0 ? link.reason : "there is no connection";
    if (link.connected_out) why = "it is connected, but sends nothing";

    /* A node answers at the member's address, but with another id and without a cluster. */
    bool was_wiped = link.connected_out && link.member_id != view->id &&
                     node_peer_at(&health->replication, peer)->handshake_cluster_id == 0;
    if (was_wiped) {
        alerts_raise(health, peer, PROBLEM_NOT_ADMITTED, 0, "%s has an empty directory and does not vote", name);
    } else if (witness < RAFT_MEMBERS_MAX) {
        struct problem_text text =
            problem_fact("%s reaches %s, but not this node: %s", name, alerts_name(health, witness), why);
        problem_advise(&text, "check the network between %s and this node", name);
        alerts_raise_text(health, peer, PROBLEM_MEMBER_UNREACHABLE, 0, &text);
    } else {
        alerts_raise(health, peer, PROBLEM_MEMBER_UNREACHABLE, 0, "%s does not answer: %s", name, why);
    }
}

/* Reports a partition between running members. Members notice at different times that another member has left or
 * returned, so the partition is only shown once it has lasted. */
static void alerts_links(struct health *health, unsigned peer)
{
    const struct member_view *view = node_view_of(health, peer);
    char names[OVERVIEW_TEXT_BYTES] = "";
    if (view->latest.health.state.effects & PROBLEM_STOPS_LOG) return; /* such a member may read no messages */

    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        if (node_view_of(health, other)->is_heard && node_view_misses(view, node_view_of(health, other)->id))
            text_append(names, sizeof names, "%s%s", names[0] != 0 ? ", " : "", alerts_name(health, other));

    if (names[0] != 0)
        alerts_raise(health, peer, PROBLEM_NETWORK_PARTITION, node_silence_ns(health), "%s receives nothing from %s",
                     alerts_name(health, peer), names);
}

/* Reports a member that lacks log entries, unless another problem explains that. Such a member lowers may_fail, and
 * the operator needs to see why. */
static void alerts_behind(struct health *health, unsigned peer)
{
    const struct member_view *view = node_view_of(health, peer);
    const struct member_state *state = &view->latest.health.state;
    if (view->progress.has_log || state->phase == PHASE_STOPS || (state->effects & PROBLEM_STOPS_LOG) != 0) return;

    /* A member that has been quiet for most of its lag is not slow, but will soon be reported as unreachable. */
    uint64_t quiet_ns = health->now_ns - MAX(view->heard_ns, health->traffic_ns[peer]);
    if (quiet_ns >= view->progress.log_lag_ns / 2) return;

    /* A member that has just started or returned gets a moment to catch up. */
    bool knows_leader = state->role == ROLE_LEADER || state->path != PATH_NONE;
    uint64_t after_ns = state->phase == PHASE_RUNS && knows_leader ? 0 : node_silence_ns(health);

    alerts_raise(health, peer, PROBLEM_APPLY_LAG_HIGH, after_ns,
                 "%s is %s behind: it receives or stores log entries slowly", alerts_name(health, peer),
                 text_about_duration(view->progress.log_lag_ns / NODE_MS).text);
}

/* Reports a member that runs another build than this node, once that has lasted longer than a rolling upgrade
 * should. */
static void alerts_build(struct health *health, unsigned peer)
{
    const struct overview_figures *own = &node_view_of(health, health->options.self)->latest.health.figures;
    const struct overview_figures *other = &node_view_of(health, peer)->latest.health.figures;

    if (strcmp(own->version, other->version) == 0 && strcmp(own->build_commit, other->build_commit) == 0) return;

    struct problem_text text =
        problem_fact("this node runs %s (%s), and %s runs %s (%s)", own->version, own->build_commit,
                     alerts_name(health, peer), other->version, other->build_commit);
    problem_advise(&text, "restart the nodes with the same build, one at a time");
    alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_UPGRADE_OPEN, ALERTS_VERSIONS_NS, &text);
}

/* Write the members in groups of equal digests: "n1, n2 vs. n3". Returns the number of groups. */
static unsigned alerts_group_members(const struct health *health, enum equal_setting setting, bool with_silent,
                                     char ret[NODE_WARNING_BYTES])
{
    uint64_t digests[RAFT_MEMBERS_MAX];
    unsigned groups = 0;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *view = node_view_of(health, peer);
        digests[peer] = view->is_heard || with_silent ? view->latest.health.settings.of[setting] : 0;
    }

    ret[0] = 0;
    for (unsigned first = 0; first < RAFT_MEMBERS_MAX; first++) {
        if (digests[first] == 0) continue;

        text_append(ret, NODE_WARNING_BYTES, "%s%s", groups > 0 ? " vs. " : "", health->options.members[first].name);
        groups++;
        for (unsigned peer = first + 1; peer < RAFT_MEMBERS_MAX; peer++) {
            if (digests[peer] != digests[first]) continue;
            text_append(ret, NODE_WARNING_BYTES, ", %s", health->options.members[peer].name);
            digests[peer] = 0; /* already listed */
        }
    }

    return groups;
}

/* Reports settings that differ between members. Nodes reload a shared file within a second or two, so such
 * short differences are not shown. */
static void alerts_settings(struct health *health)
{
    struct node_alerts *a = health->alerts;
    char recent[NODE_WARNING_BYTES] = ""; /* differences that a running rollout explains */
    char lasting[NODE_WARNING_BYTES] = "";

    for (enum equal_setting setting = 0; setting < EQUAL_SETTINGS; setting++) {
        const struct equal_setting_kind *kind = &equal_setting_kinds[setting];
        char members[NODE_WARNING_BYTES];

        /* A member's silence hides a difference, but does not end it. */
        if (alerts_group_members(health, setting, true, members) <= 1) a->differing_ms[setting] = 0;

        bool differs = alerts_group_members(health, setting, false, members) > 1;
        if (differs && a->differed[setting]) a->differing_ms[setting] += a->passed_ms;
        a->differed[setting] = differs;
        if (!differs) continue;

        bool lasts = a->differing_ms[setting] >= (kind->is_reloaded ? SETTINGS_RELOAD_MS : SETTINGS_RESTART_MS);
        char *list = lasts ? lasting : recent;
        text_append(list, NODE_WARNING_BYTES, "%s%s (%s)", list[0] != 0 ? ", and in " : "",
                    kind->title != NULL ? kind->title : kind->keys, members);
    }

    if (recent[0] != 0)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_SETTINGS_CHANGING, 2 * node_silence_ns(health),
                     "The nodes differ in %s", recent);
    if (lasting[0] != 0)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_SETTINGS_DIFFER, 0, "The nodes still differ in %s", lasting);
}

static void alerts_no_leader(struct health *health, const struct presence *presence)
{
    /* The advice for a lost quorum would mislead: the cluster may be working normally elsewhere. */
    if (replication_may_be_copy(&health->replication)) return;

    /* A node in repair learns of the leader only by a report. */
    uint64_t after_ns = node_is_operational(health) ? 2 * health->options.election_timeout_ns : node_silence_ns(health);
    unsigned needed = presence->voters / 2 + 1;

    if (presence->here < needed) {
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_NO_LEADER, after_ns,
                     "Commands are rejected: %u of %u voters %s available, %u %s needed", presence->here,
                     presence->voters, presence->here == 1 ? "is" : "are", needed, needed == 1 ? "is" : "are");
        return;
    }

    const char *wait = node_incarnations_wait_text(&health->replication);
    struct problem_text text =
        problem_fact("Commands are rejected: %s", wait != NULL ? wait : "this node reaches no leader");
    problem_advise(&text, "if that persists, check the network between the nodes, and their disks");
    alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_NO_LEADER, after_ns, &text);
}

/* --- work that is stuck. A problem names the worst queue or type. --- */

struct amount {
    char text[64];
};

/* Such as "1 job has" or "1,200 jobs have". */
static struct amount alerts_amount(uint64_t count, const char *one, const char *several)
{
    struct amount ret = {""};
    text_append(ret.text, sizeof ret.text, "%s %s", text_write_count(count).text, count == 1 ? one : several);
    return ret;
}

static void alerts_failed_jobs(struct health *health, const struct application *figures)
{
    const struct application_queue *worst = figures->queues;
    for (size_t i = 0; i < figures->totals.queue_count; i++)
        if (figures->queues[i].failed > worst->failed) worst = &figures->queues[i];

    if (figures->totals.failed_jobs == 0) return;
    if (figures->totals.queue_count == 0 ||
        worst->failed == 0) { /* the queue is not among those that the state machine reports */
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_JOBS_FAILED, 0, "%s",
                     alerts_amount(figures->totals.failed_jobs, "job has failed", "jobs have failed").text);
        return;
    }

    char others[96] = "";
    if (figures->totals.failed_jobs > worst->failed)
        text_append(others, sizeof others, ", and %s in other queues",
                    text_write_count(figures->totals.failed_jobs - worst->failed).text);

    struct problem_text text = problem_fact("Queue %s has %s%s", worst->name,
                                            alerts_amount(worst->failed, "failed job", "failed jobs").text, others);
    problem_advise(&text, "fix the cause, then run `lockstep jobs --retry %s`, or discard the jobs with --drop",
                   worst->name);
    problem_suggest(&text, "lockstep jobs %s --failed", worst->name);
    alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_JOBS_FAILED, 0, &text);
}

static void alerts_old_jobs(struct health *health, const struct overview_application *application)
{
    const struct application_queue *queues = application->figures->queues;
    size_t oldest = 0, stuck = 0;
    for (size_t i = 0; i < application->figures->totals.queue_count; i++) {
        if (!application->queues[i].is_stuck) continue;
        if (stuck == 0 || queues[i].oldest_ns < queues[oldest].oldest_ns) oldest = i;
        stuck++;
    }
    if (stuck == 0) return;

    const struct application_queue *queue = &queues[oldest];
    char others[96] = "";
    if (stuck > 1)
        text_append(others, sizeof others, ". %s%s old jobs, too",
                    application->figures->totals.queues_left_out > 0 ? "At least " : "",
                    alerts_amount(stuck - 1, "other queue has", "other queues have").text);

    struct problem_text text = problem_fact("Queue %s has %s, the oldest for %s%s", queue->name,
                                            alerts_amount(queue->jobs, "open job", "open jobs").text,
                                            text_about_duration(application->queues[oldest].age_ms).text, others);
    problem_advise(&text,
                   "start a worker, such as `lockstep work %s --exec PROGRAM`, or see why the jobs do not finish",
                   queue->name);
    problem_suggest(&text, "lockstep jobs %s", queue->name);
    alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_JOBS_STUCK, 0, &text);
}

static void alerts_stopped_entities(struct health *health, const struct application *figures)
{
    const struct application_type *worst = figures->types;
    uint64_t stopped = 0;
    for (size_t i = 0; i < figures->totals.type_count; i++) {
        const struct application_type *type = &figures->types[i];
        stopped += type->stopped;
        if (type->stopped > worst->stopped) worst = type;
    }
    if (stopped == 0) return;

    char others[96] = "";
    if (stopped > worst->stopped)
        text_append(others, sizeof others, ", and %s of other types", text_write_count(stopped - worst->stopped).text);

    struct problem_text text =
        problem_fact("A fault has stopped %s of type %s%s", alerts_amount(worst->stopped, "entity", "entities").text,
                     worst->name, others);
    problem_suggest(&text, "lockstep list %s --stopped", worst->name);
    alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_ENTITIES_STOPPED, 0, &text);
}

/* Adds hysteresis: under load a full state hovers around its limit, so a problem lasts until the state is 1 % below. */
static bool alerts_is_above(const struct health *health, enum problem_code code, uint64_t bytes, uint64_t limit_bytes)
{
    bool was_above = health->alerts->targets[OVERVIEW_NOBODY].before.holds[code];
    return bytes > limit_bytes - (was_above ? limit_bytes / 100 : 0);
}

static const char *alerts_quota_effect(const struct application_totals *totals)
{
    if (totals->bytes / 2 > totals->quota_bytes)
        return "Above twice the quota, timers and messages wait, and commands that add data are rejected";
    if (totals->is_managed) return "Commands whose data does not fit are rejected";
    return "Above the quota, commands that add data are rejected";
}

static void alerts_quota(struct health *health, const struct application_totals *totals)
{
    const struct text_bytes used = text_about_bytes(totals->bytes), quota = text_about_bytes(totals->quota_bytes);
    const uint64_t near_bytes = totals->quota_bytes - totals->quota_bytes / 5; /* 80 % */

    if (alerts_is_above(health, PROBLEM_QUOTA_REACHED, totals->bytes + totals->margin_bytes, totals->quota_bytes))
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_QUOTA_REACHED, 0, "The state uses %s, and its quota is %s. %s",
                     used.text, quota.text, alerts_quota_effect(totals));
    else if (alerts_is_above(health, PROBLEM_QUOTA_NEAR, totals->bytes, near_bytes - 1))
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_QUOTA_NEAR, 0, "The state uses %s, and its quota is %s",
                     used.text, quota.text);
}

static void alerts_shard(struct health *health, const struct overview_application *application)
{
    const struct application_shard *shard = &application->figures->totals.shard;
    if (shard->mode == SHARD_MODE_FENCED)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_SHARD_FENCED, 0,
                     "This shard was restored, recovered or left out of a rejoin, and serves no entity");
    if (shard->mode == SHARD_MODE_REJOINING)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_SHARD_REJOINING, 0,
                     "A rejoin has not ended, and %s for other shards",
                     alerts_amount(shard->outbox_messages, "message waits", "messages wait").text);
    if (shard->mode != SHARD_MODE_SERVING) return;

    char facts[OVERVIEW_TEXT_BYTES] = "";
    if (application->outbox.is_stuck)
        text_append(facts, sizeof facts, "%s for other shards, some for %s",
                    alerts_amount(shard->outbox_messages, "message waits", "messages wait").text,
                    text_about_duration(application->outbox.age_ms).text);
    if (application->move.is_stuck)
        text_append(facts, sizeof facts, "%sA bucket has been moving for %s", facts[0] != 0 ? ". " : "",
                    text_about_duration(application->move.age_ms).text);
    if (facts[0] != 0) alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_SHARD_STUCK, 0, "%s", facts);
}

/* Only its client can complete an import, and the node cannot tell whether that client still runs. */
static void alerts_import(struct health *health, const struct application *figures)
{
    const struct application_backfill *import = application_import(figures);
    if (import == NULL) return;

    const double share = (double)MIN(import->done, import->total) / (double)MAX(import->total, 1);
    alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_IMPORT_OPEN, 0,
                 "A database import is at %d%%, and all other SQL is rejected", (int)(100 * share));
}

/* An import, a full state and a dead letter each have a problem of their own, which names the cause. Indexes are
 * built one at a time, so a backfill is not stuck while another advances. */
static void alerts_backfills(struct health *health, const struct overview_application *application)
{
    const struct application *figures = application->figures;
    if (application_import(figures) != NULL) return;

    for (size_t i = 0; i < figures->backfill_count; i++)
        if (!application->backfills[i].is_stuck && figures->backfills[i].is_stopped == 0) return;

    for (size_t i = 0; i < figures->backfill_count; i++) {
        const struct application_backfill *backfill = &figures->backfills[i];
        const bool is_dead_letter = backfill->is_stopped == BACKFILL_FAILED && figures->totals.dead_letters > 0;
        if (!application->backfills[i].is_stuck || is_dead_letter || backfill->is_stopped == BACKFILL_NEEDS_SPACE)
            continue;

        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_BACKFILL_STUCK, 0,
                     "The backfill of %s has not advanced for %s, and is at %s of %s rows", backfill->name,
                     text_about_duration(application->backfills[i].age_ms).text, text_write_count(backfill->done).text,
                     text_write_count(backfill->total).text);
        return;
    }
}

static void alerts_dead_letters(struct health *health, const struct application *figures)
{
    const struct application_totals *totals = &figures->totals;
    if (totals->dead_letters == 0) return;

    for (size_t i = 0; i < figures->backfill_count; i++) {
        if (figures->backfills[i].is_stopped != BACKFILL_FAILED) continue;

        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_DEAD_LETTERS, 0, "The backfill of %s has stopped, and %s",
                     figures->backfills[i].name,
                     alerts_amount(totals->dead_letters, "dead letter waits", "dead letters wait").text);
        return;
    }

    const char *one = totals->is_managed ? "dead letter waits" : "message is a dead letter";
    const char *several = totals->is_managed ? "dead letters wait" : "messages are dead letters";
    alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_DEAD_LETTERS, 0, "%s",
                 alerts_amount(totals->dead_letters, one, several).text);
}

static void alerts_application(struct health *health, const struct overview_application *application)
{
    if (application->figures == NULL) return;

    const struct application_totals *totals = &application->figures->totals;
    alerts_quota(health, totals);
    alerts_import(health, application->figures);
    alerts_shard(health, application);
    alerts_failed_jobs(health, application->figures);
    alerts_old_jobs(health, application);
    alerts_stopped_entities(health, application->figures);
    alerts_dead_letters(health, application->figures);
    alerts_backfills(health, application);

    if (application->timers.is_stuck)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_TIMERS_LATE, 0, "Timers fire %s late",
                     text_about_duration(application->timers.age_ms).text);
    if (application->messages.is_stuck)
        alerts_raise(health, OVERVIEW_NOBODY, PROBLEM_MESSAGES_STUCK, 0, "%s, the oldest for %s",
                     alerts_amount(totals->waiting_messages, "message waits", "messages wait").text,
                     text_about_duration(application->messages.age_ms).text);
}

/* Every replica meets the same faults and costs in commands and timers, so they are a problem of the cluster. */
static void alerts_faults(struct health *health)
{
    struct problem_text text;
    if (node_commands_keep_faulting(health, &text))
        alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_CALLS_FAULTING, 0, &text);
    if (node_budget_is_near(health, &text)) alerts_raise_text(health, OVERVIEW_NOBODY, PROBLEM_BUDGET_NEAR, 0, &text);
}

/* --- an update --- */

/* Whether a problem is now listed at a higher level, which is another row with the same name. */
static bool alerts_has_worsened(const struct alert_target *target, enum problem_code code)
{
    const struct problem_kind *kind = &problem_kinds[code];
    for (enum problem_code other = 0; other < PROBLEM_ROWS; other++) {
        const bool is_worse = target->now.shown[other] && problem_kinds[other].level > kind->level;
        if (is_worse && strcmp(problem_kinds[other].code, kind->code) == 0) return true;
    }
    return false;
}

/* Logs an event for each problem of a member, or of the whole cluster, that has ended. */
static void alerts_note_ends(struct health *health, unsigned peer)
{
    const struct alert_target *target = &health->alerts->targets[peer];
    const char *name = alerts_name(health, peer);

    /* The problems of a silent member have not ended; they are merely unknown. */
    if (peer != OVERVIEW_NOBODY && !node_view_of(health, peer)->is_heard) return;

    for (enum problem_code code = 0; code < PROBLEM_ROWS; code++) {
        if (!target->before.shown[code] || target->now.shown[code] || !alerts_is_event(code)) continue;
        if (alerts_has_worsened(target, code)) continue;

        const struct text_bytes age = text_about_duration(target->age_ms[code] + health->alerts->passed_ms);
        if (code == PROBLEM_MEMBER_UNREACHABLE)
            node_event_log_add(&health->common, LEVEL_OK, name, "%s answers again, after %s.", name, age.text);
        else
            node_event_log_add(&health->common, LEVEL_OK, name, "%s: \"%s\" has ended, after %s.",
                               peer != OVERVIEW_NOBODY ? name : "The cluster", problem_kinds[code].cell, age.text);
    }
}

/* Starts an update. The list is rebuilt from scratch each time, and compared with the previous one for events. */
static void alerts_begin(struct health *health, struct overview *overview)
{
    struct node_alerts *a = health->alerts;
    a->overview = overview;
    a->passed_ms = health->now_ns / NODE_MS - a->updated_ms;
    a->updated_ms += a->passed_ms;
    overview->problem_count = 0;

    for (unsigned peer = 0; peer <= OVERVIEW_NOBODY; peer++) {
        struct alert_target *target = &a->targets[peer];
        raft_member id = peer != OVERVIEW_NOBODY ? node_view_of(health, peer)->id : 0;
        if (target->id != id) *target = (struct alert_target){.id = id}; /* the peer number was reused */
        target->before = target->now;
        memset(&target->now, 0, sizeof target->now);
    }
}

void node_alerts_collect(struct health *health, const struct node_status *status, const struct presence *presence,
                         struct overview *ret)
{
    const struct alert_target *targets = health->alerts->targets;
    alerts_begin(health, ret);

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (node_view_of(health, peer)->is_silent)
            alerts_silent(health, peer);
        else if (node_view_of(health, peer)->has_reported)
            alerts_build(health, peer);

        if (!node_view_of(health, peer)->is_heard) continue;
        alerts_reported(health, peer);
        alerts_behind(health, peer);
        alerts_links(health, peer);
    }

    for (uint32_t i = 0; i < status->warning_count; i++) {
        const struct node_warned *warned = &status->warned[i];
        if (warned->peer == NODE_WARNING_OWN) continue;

        struct problem_text text = {.parts = warned->parts};
        text_append(text.line, sizeof text.line, "%s", status->warnings[i]);
        alerts_raise_text(health, warned->peer, warned->code, 0, &text);
    }

    if (health->identity.state == IDENTITY_COMPLETE && node_cluster_leader(health) == RAFT_MEMBERS_MAX)
        alerts_no_leader(health, presence);
    alerts_settings(health);
    alerts_application(health, &ret->application);
    alerts_faults(health);

    for (unsigned peer = 0; peer <= OVERVIEW_NOBODY; peer++) alerts_note_ends(health, peer);
    for (enum problem_code code = 0; code < PROBLEM_ROWS; code++)
        ret->own_problems[code] =
            targets[health->options.self].now.shown[code] || targets[OVERVIEW_NOBODY].now.shown[code];
}

const struct health_module node_alerts_module = {NODE_STATE(alerts)};
