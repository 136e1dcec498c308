/* SPDX-License-Identifier: Apache-2.0 */
/* cluster_health.c - exchanges the members' health in reports, and concludes whether the cluster works and how
 * many voters may still fail.
 * Owns: the newest report of each member.
 *
 * A "view" is what this node knows about one member. The member is "heard" while its reports arrive, and "silent" once
 * this node has listened for them in vain; just after our own start or pause, it is neither. A member "misses" the
 * members that it does not hear. A voter is "present" if it is heard, keeps up with the log, and is in contact with the
 * other present voters. may_fail is the number of present voters that the cluster can lose without an outage.
 *
 * The two conclusions err in opposite directions. may_fail is a promise, so only voters that are known to work
 * count. Declaring the cluster unavailable removes every node from its load balancer, so that needs an explicit
 * report. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/health/health.h"

#define CLUSTER_HEALTH_SILENCE_NS (2000 * NODE_MS)
#define CLUSTER_HEALTH_WISH_NS    (500 * NODE_MS)     /* for concurrent stop requests to cross */
#define CLUSTER_HEALTH_OUTAGE_MS  10000               /* longer than an election with split votes */
#define CLUSTER_HEALTH_DISPUTE_NS (30000 * NODE_MS)   /* D7: between transfers, which priorities may undo */
#define CLUSTER_HEALTH_AGE_MS_MAX (UINT64_C(1) << 40) /* 35 years; sums of ages cannot overflow */

struct node_cluster_health {
    struct member_view of[RAFT_MEMBERS_MAX]; /* by peer number */
    uint64_t updated_ns;
    uint64_t hand_over_ns; /* D7: no transfer before then */
    uint64_t stop_wish_ns; /* since when this node wants to stop; 0 = it does not */
    bool may_stop;
    bool has_had_three; /* voters, since the wish. The removal of a dead voter must not release a node that waits. */
};

const struct member_view *node_view_of(const struct health *health, unsigned peer)
{
    return &health->cluster_health->of[peer];
}

bool node_view_misses(const struct member_view *view, raft_member id)
{
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++)
        if (view->latest.health.state.misses[i] == id) return true;
    return false;
}

uint64_t node_silence_ns(const struct health *health)
{
    return MAX(health->options.election_timeout_ns, CLUSTER_HEALTH_SILENCE_NS);
}

/* --- reports --- */

static void report_clean_text(char *text, size_t capacity)
{
    text_printable(text, capacity, text, strnlen(text, capacity));
}

static void report_clean_problem(struct reported_problem *problem)
{
    problem->name[sizeof problem->name - 1] = 0;
    problem->name[strspn(problem->name, "abcdefghijklmnopqrstuvwxyz0123456789_")] = 0; /* it becomes a metric's label */
    if (problem->level < LEVEL_INFO || problem->level > LEVEL_BAD) problem->level = LEVEL_WARN;
    problem->age_ms = MIN(problem->age_ms, CLUSTER_HEALTH_AGE_MS_MAX);
    report_clean_text(problem->line, sizeof problem->line);
}

bool report_body_read(const uint8_t *bytes, size_t count, struct report_body *ret)
{
    struct member_health c;
    if (count < sizeof ret->report + sizeof c) return false;
    memcpy(&ret->report, bytes, sizeof ret->report);
    bytes += sizeof ret->report;
    count -= sizeof ret->report;
    memcpy(&c, bytes, sizeof c);

    /* A newer build may send a longer struct, so the problems begin at the size that the sender states. */
    const size_t problem_bytes = sizeof *ret->problems + sizeof *ret->parts;
    if (c.bytes < sizeof c || c.bytes > count || c.problem_count > (count - c.bytes) / problem_bytes) return false;

    const size_t parts_offset = c.bytes + c.problem_count * sizeof *ret->problems;
    const size_t quota_offset = parts_offset + c.problem_count * sizeof *ret->parts;
    ret->quota = (struct quota_lowering){0};
    if (quota_offset + sizeof ret->quota <= count) memcpy(&ret->quota, bytes + quota_offset, sizeof ret->quota);

    /* The report is untrusted: enums index tables, and texts reach terminals and the dashboard. */
    if (c.problem_count > NODE_WARNINGS_MAX) c.problem_count = NODE_WARNINGS_MAX;
    if (c.state.role >= HEALTH_ROLES) c.state.role = ROLE_UNKNOWN;
    if (c.state.phase >= HEALTH_PHASES) c.state.phase = PHASE_RUNS;
    if (c.state.path >= HEALTH_PATHS) c.state.path = PATH_NONE;
    report_clean_text(c.figures.version, sizeof c.figures.version);
    report_clean_text(c.figures.build_commit, sizeof c.figures.build_commit);
    report_clean_text(c.figures.machine_version, sizeof c.figures.machine_version);
    report_clean_text(c.figures.monitor, sizeof c.figures.monitor);
    c.figures.running_ms = MIN(c.figures.running_ms, CLUSTER_HEALTH_AGE_MS_MAX);
    c.figures.leading_ms = MIN(c.figures.leading_ms, CLUSTER_HEALTH_AGE_MS_MAX);

    ret->health = c;
    memcpy(ret->problems, bytes + c.bytes, c.problem_count * sizeof *ret->problems);
    for (uint32_t i = 0; i < c.problem_count; i++) report_clean_problem(&ret->problems[i]);

    /* problem_fields_of() checks the positions when they are used. */
    memset(ret->parts, 0, sizeof ret->parts);
    memcpy(ret->parts, bytes + parts_offset, c.problem_count * sizeof *ret->parts);
    return true;
}

/* The size of the body up to the end of its last problem. */
static size_t report_body_bytes(const struct report_body *body)
{
    lk_assert(body->health.problem_count <= NODE_WARNINGS_MAX);
    return offsetof(struct report_body, problems) + body->health.problem_count * sizeof *body->problems;
}

static struct progress_report report_body_progress(const struct report_body *body)
{
    const struct overview_figures *figures = &body->health.figures;
    return (struct progress_report){.commit = figures->commit,
                                    .durable = figures->durable,
                                    .applied = body->report.applied_index,
                                    .waited_ns = figures->apply_lag_us * 1000,
                                    .is_starting = body->health.state.phase == PHASE_CATCHES_UP};
}

/* The view at this peer number, which is emptied if the number has gone to another member. */
static struct member_view *cluster_health_view(struct health *health, unsigned peer, raft_member id)
{
    struct member_view *view = &health->cluster_health->of[peer];
    if (view->id != id) *view = (struct member_view){.id = id, .heard_ns = health->now_ns};
    return view;
}

static void cluster_health_take(struct health *health, const struct transport_message *message,
                                const struct report_body *body)
{
    struct member_view *view = cluster_health_view(health, message->peer, message->member_id);
    const char *name = health->options.members[message->peer].name;

    if (view->has_reported && body->report.boot != view->latest.report.boot && body->report.boot != 0)
        node_event_log_add(&health->common, LEVEL_INFO, name, "%s has restarted.", name);
    if (!view->is_heard || memcmp(&view->latest.health.state, &body->health.state, sizeof body->health.state) != 0)
        health->changed = true;

    node_backups_hear(&health->requests, body->health.figures.backups);
    memcpy(&view->latest, body, report_body_bytes(body));
    memcpy(view->latest.parts, body->parts, sizeof body->parts);
    view->latest.quota = body->quota;
    view->has_reported = view->is_heard = true;
    view->is_silent = false;
    view->heard_ns = health->now_ns;
    view->listened_ns = 0;
}

static void cluster_health_send(struct health *health, unsigned peer, const struct report *report)
{
    struct report_body *own = &health->cluster_health->of[health->options.self].latest;
    own->report = *report;

    uint8_t tail[sizeof own->parts + sizeof own->quota];
    const size_t parts_bytes = own->health.problem_count * sizeof *own->parts;
    memcpy(tail, own->parts, parts_bytes);
    memcpy(tail + parts_bytes, &own->quota, sizeof own->quota);

    const size_t tail_bytes = parts_bytes + (own->quota.to_bytes != 0 ? sizeof own->quota : 0);
    (void)node_send(&health->replication, peer, MESSAGE_REPORT, own, report_body_bytes(own), tail, tail_bytes);
}

void node_reports_send(struct health *health)
{
    struct report report = *node_report_of(&health->apply, health->identity.member_id);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == health->options.self || node_peer_at(&health->replication, peer)->kind != NODE_PEER_MEMBER)
            continue;
        report.clock = node_clock_report(&health->replication, peer);
        cluster_health_send(health, peer, &report);
    }
}

void node_report_message(struct health *health, const struct transport_message *message)
{
    static const struct report empty;
    struct report_body body;
    if (!report_body_read(message->body, message->body_bytes, &body)) {
        health->counters.frames_refused++;
        return;
    }

    if (node_is_operational(health) && body.health.state.role != ROLE_STARTING) {
        if (!node_report_take(&health->apply, message, &body.report)) return;

        node_progress_take(&health->apply, message->peer, report_body_progress(&body));
        cluster_health_take(health, message, &body);
        return;
    }

    /* One of the two nodes is being repaired. Such a node sends no periodic reports, and answers each report with its
     * health instead. An answer is never answered, or two such nodes would loop. */
    cluster_health_take(health, message, &body);
    if (body.health.state.role != ROLE_STARTING) cluster_health_send(health, message->peer, &empty);
}

/* Decides whether a member is heard, silent or neither. An open connection proves nothing, because a stopped
 * process keeps its connections. A closed connection does prove that no report will arrive. */
static void cluster_health_check_silence(struct health *health, unsigned peer, struct member_view *view)
{
    const struct transport_peer_status link = node_peer_link(&health->replication, peer);
    bool has_hung_up = view->has_reported && !link.connected_in && !link.connected_out;
    uint64_t contact_ns = MAX(view->heard_ns, health->traffic_ns[peer]);
    bool is_late = health->now_ns - contact_ns > node_silence_ns(health);

    /* If this process was paused, it could not read reports. Count such a pause as one short step, so that the node
     * does not blame its peers. */
    view->listened_ns += MIN(health->now_ns - health->cluster_health->updated_ns, CLUSTER_HEALTH_SILENCE_NS / 4);
    if (has_hung_up || is_late) view->is_heard = false;
    if (has_hung_up || (is_late && view->listened_ns > node_silence_ns(health))) view->is_silent = true;
}

static struct member_progress cluster_health_progress(const struct health *health, unsigned peer)
{
    /* A node in repair has no log to measure by, and relies on what the members say about themselves. */
    const struct member_view *view = node_view_of(health, peer);
    if (!node_is_operational(health)) {
        bool runs = view->latest.health.state.phase == PHASE_RUNS && !view->latest.health.state.lags;
        return (struct member_progress){.has_log = runs, .runs = runs, .is_caught_up = runs};
    }

    struct member_progress ret = node_member_progress(&health->apply, view->id);
    unsigned leader = replication_leader(&health->replication);
    if (peer != health->options.self || leader == peer || leader == RAFT_MEMBERS_MAX) return ret;

    /* Over a congested link this node cannot see its own lag, because the leader's commit index is delayed too. */
    uint64_t news_age_ns = node_round_trip_ns(&health->replication, leader);
    if (node_view_of(health, leader)->is_heard && news_age_ns >= node_silence_ns(health)) {
        ret.log_lag_ns = MAX(ret.log_lag_ns, news_age_ns);
        ret.has_log = ret.is_caught_up = false;
    }
    return ret;
}

struct report_body *node_views_update(struct health *health)
{
    struct node_cluster_health *c = health->cluster_health;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == health->options.self) continue;
        const struct node_peer *known = node_peer_at(&health->replication, peer);
        struct member_view *view = cluster_health_view(health, peer, known->kind == NODE_PEER_MEMBER ? known->id : 0);
        if (view->id != 0) cluster_health_check_silence(health, peer, view);
    }

    struct member_view *own = cluster_health_view(health, health->options.self, health->identity.member_id);
    own->has_reported = own->is_heard = true;
    own->heard_ns = c->updated_ns = health->now_ns;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (c->of[peer].id != 0) c->of[peer].progress = cluster_health_progress(health, peer);
    return &own->latest;
}

/* --- who is present. A set of members is a uint32_t with a bit for each peer number. --- */

static bool peer_set_has(uint32_t set, unsigned peer)
{
    return (set & (1u << peer)) != 0;
}

static const struct member_state *cluster_health_state(const struct health *health, unsigned peer)
{
    return &node_view_of(health, peer)->latest.health.state;
}

static bool cluster_health_could_lead(const struct health *health, unsigned peer)
{
    return node_view_of(health, peer)->progress.is_caught_up &&
           (cluster_health_state(health, peer)->effects & PROBLEM_STOPS_MACHINE) == 0;
}

/* How many voters are present beyond a majority; negative if there is no majority. */
static int presence_spare(struct presence presence)
{
    return (int)presence.here - (int)(presence.voters / 2 + 1);
}

/* Counts the voters, and those of them that are in `set`. A joint configuration needs a majority of both the old and
 * the new voters, so the result is for the group with less to spare (R6). */
static struct presence presence_count(const struct node_status *status, uint32_t set)
{
    struct presence before = {.present = set}, after = {.present = set};
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum configuration_role role = status->members[peer].role;
        if (!status->members[peer].voter) continue;
        if (role != CONFIGURATION_INCOMING) {
            before.voters++;
            if (peer_set_has(set, peer)) before.here++;
        }
        if (role == CONFIGURATION_VOTER || role == CONFIGURATION_INCOMING) {
            after.voters++;
            if (peer_set_has(set, peer)) after.here++;
        }
    }

    return presence_spare(before) < presence_spare(after) ? before : after;
}

/* The member of the set with the most broken links inside the set; RAFT_MEMBERS_MAX = all hear each other. */
static unsigned presence_worst_linked(const struct health *health, uint32_t set)
{
    unsigned broken[RAFT_MEMBERS_MAX + 1] = {0}, worst = RAFT_MEMBERS_MAX;
    for (unsigned a = 0; a < RAFT_MEMBERS_MAX; a++) {
        if (!peer_set_has(set, a)) continue;
        for (unsigned b = 0; b < RAFT_MEMBERS_MAX; b++) {
            if (!peer_set_has(set, b)) continue;

            const struct member_view *one = node_view_of(health, a), *other = node_view_of(health, b);
            if (node_view_misses(one, other->id) || node_view_misses(other, one->id)) broken[a]++;
        }
        if (broken[a] > broken[worst]) worst = a;
    }

    return worst;
}

struct presence node_cluster_presence(const struct health *health, const struct node_status *status)
{
    uint32_t present = 0, applying = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_state *state = cluster_health_state(health, peer);
        if (!status->members[peer].voter || !node_view_of(health, peer)->is_heard) continue;
        if (!node_view_of(health, peer)->progress.has_log) continue;
        if ((state->effects & PROBLEM_STOPS_LOG) == 0 && state->phase != PHASE_STOPS) present |= 1u << peer;
        if (cluster_health_could_lead(health, peer)) applying |= 1u << peer;
    }

    /* Any voter may be the next to fail, so all voters that count must be able to elect each other. Drop the
     * worst-connected voter until no broken link is left. */
    for (;;) {
        unsigned worst = presence_worst_linked(health, present);
        if (worst == RAFT_MEMBERS_MAX) break;
        present &= ~(1u << worst);
    }

    struct presence ret = presence_count(status, present);

    /* One working state machine must be left to answer the clients. */
    int spare = MIN(presence_spare(ret), __builtin_popcount(present & applying) - 1);
    ret.may_fail = spare > 0 ? (unsigned)spare : 0;
    return ret;
}

unsigned node_cluster_leader(const struct health *health)
{
    if (node_is_operational(health)) return replication_leader(&health->replication);

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (node_view_of(health, peer)->is_heard && cluster_health_state(health, peer)->role == ROLE_LEADER)
            return peer;
    return RAFT_MEMBERS_MAX;
}

bool node_cluster_leader_refuses(const struct health *health, const struct node_status *status)
{
    if (node_disk_refuses(&health->replication) || health->rejects_calls) return true;
    if (cluster_health_state(health, health->options.self)->effects & PROBLEM_STOPS_MACHINE) return true;

    uint32_t unable = 0, silent = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (node_view_of(health, peer)->is_silent)
            silent |= 1u << peer;
        else if (status->members[peer].voter && (cluster_health_state(health, peer)->effects & PROBLEM_STOPS_LOG))
            unable |= 1u << peer;
    }

    /* Silence alone is left to the core, which gives up leadership without a majority. */
    return unable != 0 && presence_spare(presence_count(status, ~(unable | silent))) < 0;
}

/* --- D7: a dispute that a partitioned voter could decide --- */

/* The number of voters that this member is known not to reach, or not to hear. */
static unsigned dispute_count_unreached(const struct health *health, const struct member_view *view)
{
    const struct configuration *c = &node_configuration_latest(&health->replication)->configuration;
    unsigned count = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *other = node_view_of(health, peer);
        const struct configuration_member *member = configuration_find(c, other->id);
        if (member == NULL || member->role == CONFIGURATION_LEARNER) continue;
        if (node_view_misses(view, other->id) || (other->is_heard && node_view_misses(other, view->id))) count++;
    }
    return count;
}

/* Transfers leadership if that can break a tie between diverged replicas. Suppose that n1 leads and differs from n2,
 * and n3 can reach only n2. Then n3 gets no entries, and cannot say which side is right. With n2 as the leader, it
 * can (D7). */
void node_dispute_hand_over(struct health *health)
{
    const uint64_t disputed_ns = health->apply.disputed_ns;
    if (disputed_ns == 0 || !raft_is_leader(health->raft)) return;

    /* The operator is stopping the other members, and their replacements must get this node's state (D9). */
    if (node_dispute_is_decided_here(&health->apply)) return;

    /* The deciding report may still be on its way, and members notice a silent voter at different times. */
    const uint64_t due_ns = MAX(disputed_ns + 2 * node_silence_ns(health), health->cluster_health->hand_over_ns);
    if (health->now_ns < due_ns) return;

    const struct configuration *c = &node_configuration_latest(&health->replication)->configuration;
    unsigned fewest = dispute_count_unreached(health, node_view_of(health, health->options.self));
    raft_member target = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *view = node_view_of(health, peer);
        const struct configuration_member *member = configuration_find(c, view->id);
        if (member == NULL || member->role != CONFIGURATION_VOTER || !view->is_heard) continue;

        const unsigned unreached = dispute_count_unreached(health, view);
        if (unreached >= fewest || !view->progress.is_caught_up) continue;
        fewest = unreached;
        target = view->id;
    }
    if (target == 0) return;

    node_log(health, NODE_LOG_INFO, "states disagree: handing leadership to a member that reaches more voters");
    health->cluster_health->hand_over_ns = health->now_ns + CLUSTER_HEALTH_DISPUTE_NS;
    node_step(&health->replication, (struct raft_event){.type = RAFT_EVENT_TRANSFER, .as.transfer.target = target});
    node_wake(health, NODE_LOOP);
}

/* --- a stop that waits --- */

static bool stop_finds_outage(const struct overview *o)
{
    for (const struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++)
        if (p->code == PROBLEM_NO_LEADER && p->age_ms >= CLUSTER_HEALTH_OUTAGE_MS) return true;
    return false;
}

/* Whether this node, which wants to stop, should do so now: either the cluster can spare it, or waiting cannot help. */
static bool stop_is_harmless(const struct health *health, const struct node_status *status, const struct overview *o)
{
    struct presence presence = node_cluster_presence(health, status);
    struct node_cluster_health *c = health->cluster_health;

    /* Waiting is pointless if the cluster can never spare a voter, or is already down. */
    c->has_had_three |= presence.voters >= 3;
    if (!status->operational || !c->has_had_three || presence.voters <= 1 || stop_finds_outage(o)) return true;

    /* Another member may have been told to stop at the same moment. Let its report arrive, or each of the two would
     * count on the other. */
    if (health->now_ns - c->stop_wish_ns < CLUSTER_HEALTH_WISH_NS) return false;

    /* Find the voters that will keep the cluster running. Among nodes that want to stop, the lower id goes first. */
    uint32_t staying = 0;
    bool all_wish = true, has_machine = false, is_alone = true;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_state *state = cluster_health_state(health, peer);
        if (peer == health->options.self || !status->members[peer].voter || !node_view_of(health, peer)->is_heard)
            continue;

        bool wishes = state->wishes_to_stop != 0;
        all_wish &= wishes || state->phase == PHASE_STOPS;
        is_alone &= state->phase == PHASE_STOPS || (state->effects & PROBLEM_STOPS_LOG) != 0;

        /* An older report may be that of a node which has frozen since. */
        if (!peer_set_has(presence.present, peer) || node_view_of(health, peer)->heard_ns <= c->stop_wish_ns) continue;

        /* A node without a leader cannot know which entries it lacks. */
        bool has_caught_up = state->phase == PHASE_RUNS && (state->role == ROLE_LEADER || state->path != PATH_NONE);
        bool stops_first = wishes && node_view_of(health, peer)->id < health->identity.member_id;
        if (!has_caught_up || stops_first) continue;

        staying |= 1u << peer;
        has_machine |= cluster_health_could_lead(health, peer);
    }

    /* If the whole cluster is being shut down, the last nodes would otherwise wait forever. */
    if (all_wish && !is_alone) return true;
    return has_machine && presence_spare(presence_count(status, staying)) >= 0;
}

void node_stop_judge(struct health *health, const struct node_status *status, const struct overview *overview)
{
    struct node_cluster_health *c = health->cluster_health;
    c->may_stop = c->stop_wish_ns != 0 && stop_is_harmless(health, status, overview);
}

/* The first call announces that this node wants to stop. Later calls return whether the cluster can spare it. */
bool health_may_stop(struct health *health)
{
    if (health->cluster_health->stop_wish_ns != 0) return health->cluster_health->may_stop;

    health->cluster_health->stop_wish_ns = node_clock_ns(health);
    health->changed = true;
    node_wake(health, NODE_LOOP);
    return false;
}

static void cluster_health_status(const struct health *health, struct node_status *ret)
{
    if (health->cluster_health->stop_wish_ns != 0 && !health->stopping)
        node_warn(ret, PROBLEM_STOP_WAITS, "this node stops when the cluster can spare it");
}

/* --- the headline --- */

static void headline_set(struct overview *o, enum problem_level level, const char *headline, const char *sentence)
{
    o->level = level;
    snprintf(o->headline, sizeof o->headline, "%s", headline);
    snprintf(o->sentence, sizeof o->sentence, "%s", sentence);
}

static unsigned headline_count_unheard(const struct overview *o)
{
    unsigned count = 0;
    for (unsigned i = 0; i < o->node_count; i++)
        if (!o->nodes[i].is_heard) count++;
    return count;
}

static void headline_leaderless(struct overview *o)
{
    headline_set(o, LEVEL_BAD, "No leader", "A leader needs a majority of the voters.");
    if (o->node_count > 2 && headline_count_unheard(o) == o->node_count - 1)
        snprintf(o->sentence, sizeof o->sentence,
                 "%s reaches no other node. If they are running, it is isolated, and they may still work.",
                 o->nodes[o->self].listed.name);
}

static void headline_not_bootstrapped(struct overview *o)
{
    unsigned missing = headline_count_unheard(o);
    headline_set(o, LEVEL_BAD, missing > 0 ? "No cluster yet; waiting for " : "No cluster yet",
                 "Commands are rejected until a cluster is bootstrapped or restored.");

    for (unsigned i = 0; i < o->node_count; i++) {
        if (o->nodes[i].is_heard) continue;
        missing--;
        text_append(o->headline, sizeof o->headline, "%s", o->nodes[i].listed.name);
        if (missing > 0) text_append(o->headline, sizeof o->headline, "%s", missing > 1 ? ", " : " and ");
    }
}

static void headline_working(const struct health *health, struct overview *o)
{
    unsigned count = 0;
    for (unsigned i = 0; i < o->problem_count; i++)
        if (o->problems[i].level > LEVEL_INFO) count++;

    /* Each more specific headline replaces the one before. */
    headline_set(o, count > 0 ? LEVEL_WARN : LEVEL_OK, count > 0 ? "Working, with a problem" : "Working normally", "");
    if (count > 1) snprintf(o->headline, sizeof o->headline, "Working, with %u problems", count);
    for (unsigned i = 0; i < o->problem_count; i++)
        if (o->problems[i].code == PROBLEM_SHARD_FENCED)
            headline_set(o, LEVEL_WARN, "Fenced, and serves no entity", "");
    if (o->nodes[o->leader].is_heard && cluster_health_state(health, node_cluster_leader(health))->lags != 0)
        headline_set(o, LEVEL_WARN, "Commands are delayed", "");

    text_append(o->sentence, sizeof o->sentence, "%s has led for %s. ", o->nodes[o->leader].listed.name,
                text_about_duration(o->leader_ms).text);
    if (o->may_fail > 0)
        text_append(o->sentence, sizeof o->sentence, "Any %u of the %u %s may fail without an outage.", o->may_fail,
                    o->voters, o->voters == o->node_count ? "nodes" : "voters");
    else if (o->voters == 1)
        text_append(o->sentence, sizeof o->sentence, "It is the only voter: if it fails, commands are rejected.");
    else
        text_append(o->sentence, sizeof o->sentence, "If one %s fails, commands are rejected.",
                    o->voters == 2 ? "voter" : "more node");
}

static void headline_refusing(const struct health *health, const struct presence *presence, struct overview *o)
{
    const struct overview_node *leader = &o->nodes[o->leader];
    const char *reason = leader->state;

    /* A dispute rejects calls at once, but is listed only when it has lasted. */
    if (leader->level <= LEVEL_INFO && health->rejects_calls) reason = problem_kinds[PROBLEM_STATES_DISAGREE].cell;

    headline_set(o, LEVEL_BAD, "Commands are rejected", leader->listed.name);
    if (presence_spare(*presence) < 0 && presence->voters > 1)
        text_append(o->sentence, sizeof o->sentence,
                    " leads, but %u of %u voters can store commands, and %u are needed.", presence->here,
                    presence->voters, presence->voters / 2 + 1);
    else
        text_append(o->sentence, sizeof o->sentence, " leads, but cannot serve commands%s%s.",
                    reason[0] != 0 ? ": " : "", reason);
}

void node_cluster_health_describe(const struct health *health, const struct presence *presence, struct overview *o)
{
    if (o->own_problems[PROBLEM_NOT_BOOTSTRAPPED])
        headline_not_bootstrapped(o);
    else if (health->identity.state != IDENTITY_COMPLETE)
        headline_set(o, LEVEL_BAD, "Not a member",
                     "This node rejects commands. Ask a member for the cluster's status.");
    else if (o->own_problems[PROBLEM_MAY_BE_COPY])
        headline_set(o, LEVEL_BAD, "Moved or copied",
                     "This node rejects commands, and knows nothing of the cluster at its old addresses.");
    else if (o->own_problems[PROBLEM_NO_LEADER])
        headline_leaderless(o);
    else if (o->leader == OVERVIEW_NOBODY)
        headline_set(o, LEVEL_WARN, "Electing a leader", "Commands resume when a leader is elected.");
    else if (o->nodes[o->leader].is_heard && cluster_health_state(health, node_cluster_leader(health))->refuses)
        headline_refusing(health, presence, o);
    else
        headline_working(health, o);

    /* Never promise spare voters while the cluster is unavailable. */
    if (o->level == LEVEL_BAD || o->leader == OVERVIEW_NOBODY) o->may_fail = 0;
}

static int cluster_health_open(struct health *health)
{
    /* A node in repair may answer a report before its first update of the overview. */
    health->cluster_health->of[health->options.self].latest.health = (struct member_health){
        .bytes = sizeof(struct member_health), .state = {.role = ROLE_STARTING, .effects = PROBLEM_STOPS_LOG}};
    return 0;
}

const struct health_module node_cluster_health_module = {NODE_STATE(cluster_health), .open = cluster_health_open,
                                                         .status = cluster_health_status};
