/* SPDX-License-Identifier: Apache-2.0 */
/* overview.c - assembles the overview, this node's picture of the whole cluster (overview.h).
 * Owns: the overview, a checked copy of the application's figures, and ten minutes of history.
 *
 * The overview is computed from the reports that have already arrived, so it is available without a leader or a
 * quorum. It is updated four times per second, after a change, before each report, and when a client asks. The
 * "application's figures" are statistics that the state machine computes on request, such as its size and its job
 * queues. */
#include "server/node/health/overview.h"

#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/health/health.h"

#define OVERVIEW_UPDATE_NS       (240 * NODE_MS) /* peers.c asks for an iteration every 250 ms */
#define APPLICATION_PAUSE_NS_MIN (100 * NODE_MS)
#define APPLICATION_PAUSE_NS_MAX (10000 * NODE_MS)
enum { SHARD_STUCK_MS = 10000 };            /* a message or a move takes milliseconds, and an election a second */
enum { APPLICATION_PAUSE_PER_SPENT = 100 }; /* so a machine with very many queues spends 1 % of its time on figures */

/* The node asks only after the state machine has applied something, so an idle machine is never woken. */
struct application_cache {
    raft_index asked_index; /* the machine's applied index at the last request */
    uint64_t resume_ns;     /* no request before then */
    uint64_t moved_ns;      /* when the figures last had a new log time */
    struct application figures;

    /* For how long each of figures.backfills has not advanced, although the cluster could have run it. */
    uint64_t stalled_ns[APPLICATION_BACKFILLS_MAX];
};

struct node_overview {
    struct overview view;
    uint64_t due_ns;
    bool was_ready;
    struct application_cache application;
    struct overview_row rows[OVERVIEW_ROWS_MAX]; /* a circular buffer */
    uint64_t row_count;
    struct overview_row totals; /* this node's counters at the newest row */
};

/* --- the application's figures: quota, keys, entities, queues and dead letters --- */

/* The state machine that could be asked now; NULL = none. A replay would show work that was finished long ago. */
static struct child *application_child(const struct health *health)
{
    return node_machine_is_starting(&health->apply) ? NULL : health->machine->child;
}

/* A new member starts with an empty log, and replays the cluster's past at least up to its own admission. After a
 * recovery, the log may end before that entry. */
static bool application_is_before_admission(const struct health *health, const struct child *child)
{
    const raft_index known_index = node_configuration_committed_or_joined(&health->replication)->index;
    return child->status.applied_index < MIN(health->identity.joined.index, known_index);
}

/* Whether to request new figures from the state machine. */
static bool application_is_outdated(const struct health *health, const struct child *child)
{
    const struct application_cache *a = &health->overview->application;
    uint32_t step = child->channel.board->application_step;
    if (step == APPLICATION_WANTED || step == APPLICATION_READY) return false; /* a request is pending */
    if (step != APPLICATION_TAKEN) return true;                                /* this process has never been asked */

    bool has_figures = a->figures.totals.quota_bytes != 0;
    return has_figures && a->asked_index != child->status.applied_index;
}

/* Writes move both numbers. A backfill that deletes its rows reduces only the rest, and one that is outrun by inserts
 * raises only `done`. */
static bool backfill_has_advanced(const struct application_backfill *before, const struct application_backfill *now)
{
    return now->done > before->done || now->total - now->done < before->total - before->done;
}

/* Copies the figures that the state machine has prepared. A backfill keeps its stalled time if it has not advanced. */
static void application_take(struct application_cache *a, struct child *child)
{
    struct application_backfill before[APPLICATION_BACKFILLS_MAX];
    uint64_t before_ns[APPLICATION_BACKFILLS_MAX];
    const size_t before_count = a->figures.backfill_count;
    memcpy(before, a->figures.backfills, sizeof before);
    memcpy(before_ns, a->stalled_ns, sizeof before_ns);

    channel_application_take(&child->channel, &a->figures);
    memset(a->stalled_ns, 0, sizeof a->stalled_ns);

    /* Long names are truncated and may then be equal, so each earlier backfill is matched only once. */
    bool is_matched[APPLICATION_BACKFILLS_MAX] = {};
    for (size_t i = 0; i < a->figures.backfill_count; i++) {
        const struct application_backfill *now = &a->figures.backfills[i];
        size_t k = 0;
        while (k < before_count && (is_matched[k] || strcmp(before[k].name, now->name) != 0)) k++;
        if (k == before_count) continue;

        is_matched[k] = true;
        if (now->is_stopped == before[k].is_stopped && !backfill_has_advanced(&before[k], now))
            a->stalled_ns[i] = before_ns[k];
    }
}

const struct application_totals *node_application_totals(const struct health *health)
{
    return &health->overview->application.figures.totals;
}

/* Collects the figures that the state machine has prepared, and requests new ones when due. The exchange goes
 * through board->application_step: the node sets WANTED, the child sets READY, and the node sets TAKEN. */
void node_application_step(struct health *health)
{
    struct application_cache *a = &health->overview->application;
    struct child *child = application_child(health);
    if (child == NULL) return;

    /* A backfill cannot advance without a leader, and a state machine that owes figures may have advanced it. */
    const bool has_leader = node_cluster_leader(health) != RAFT_MEMBERS_MAX;
    if (has_leader && child->channel.board->application_step == APPLICATION_TAKEN)
        for (size_t i = 0; i < a->figures.backfill_count; i++) a->stalled_ns[i] += health->passed_ns;

    if (child->channel.board->application_step == APPLICATION_READY) {
        uint64_t before_ns = a->figures.totals.time_ns;
        application_take(a, child);
        if (a->figures.totals.time_ns != before_ns) a->moved_ns = health->now_ns;

        /* Pause in proportion to the cost of the figures, which are computed on the thread that applies commands. */
        uint64_t spent_ns = MIN(a->figures.totals.spent_ns, APPLICATION_PAUSE_NS_MAX / APPLICATION_PAUSE_PER_SPENT);
        a->resume_ns = health->now_ns + MAX(APPLICATION_PAUSE_NS_MIN, spent_ns * APPLICATION_PAUSE_PER_SPENT);
    }

    if (health->now_ns < a->resume_ns || !application_is_outdated(health, child)) return;
    if (application_is_before_admission(health, child)) return;

    a->asked_index = child->status.applied_index;
    child->channel.board->application_step = APPLICATION_WANTED;
    child->process->wake(child->process, RUNNER_MACHINE);
}

static uint64_t application_deadline_ns(const struct health *health)
{
    const struct child *child = application_child(health);
    uint64_t resume_ns = health->overview->application.resume_ns;
    bool is_waiting = child != NULL && resume_ns > health->now_ns && application_is_outdated(health, child);
    return is_waiting ? resume_ns : UINT64_MAX;
}

/* Estimates the log time that the figures describe. An idle cluster appends no entries, so the newest entry may be
 * hours old. */
static uint64_t application_now_ns(const struct health *health)
{
    const struct application_cache *a = &health->overview->application;
    uint64_t log_ns = a->figures.totals.time_ns + (health->now_ns - a->moved_ns);
    uint64_t majority_ns = node_is_operational(health) ? node_majority_time(&health->replication).reached_ns : 0;
    uint64_t now_ns = MAX(log_ns, majority_ns);

    /* A lagging replica shows the past. Its work would look stuck if it were measured against the present. */
    return now_ns - MIN(now_ns, health->lag_ns);
}

static struct overview_wait application_wait(const struct health *health, uint64_t now_ns, uint64_t since_ns)
{
    uint64_t age_ns = since_ns != 0 && since_ns < now_ns ? now_ns - since_ns : 0;
    return (struct overview_wait){age_ns / NODE_MS, age_ns >= health->options.stuck_after_ns};
}

/* Computes how long work has waited. The previous figures remain while the state machine restarts. */
static void application_describe(const struct health *health, struct overview_application *ret)
{
    const struct application *figures = &health->overview->application.figures;
    ret->figures = figures->totals.quota_bytes != 0 ? figures : NULL;
    if (ret->figures == NULL) return;

    uint64_t now_ns = application_now_ns(health);
    ret->timers = application_wait(health, now_ns, figures->totals.timer_ns);
    ret->messages = application_wait(health, now_ns, figures->totals.oldest_message_ns);
    ret->outbox = application_wait(health, now_ns, figures->totals.shard.outbox_ns);
    ret->move = application_wait(health, now_ns, figures->totals.shard.move_ns);
    ret->outbox.is_stuck |= ret->outbox.age_ms >= SHARD_STUCK_MS;
    ret->move.is_stuck |= ret->move.age_ms >= SHARD_STUCK_MS;

    for (size_t i = 0; i < figures->totals.queue_count; i++)
        ret->queues[i] = application_wait(health, now_ns, figures->queues[i].oldest_ns);

    for (size_t i = 0; i < figures->backfill_count; i++) {
        const uint64_t stalled_ns = health->overview->application.stalled_ns[i];
        ret->backfills[i] = (struct overview_wait){stalled_ns / NODE_MS, stalled_ns >= health->options.stuck_after_ns};
    }
}

/* Warns if the memory is less than twice the state's quota. A snapshot may double the memory that a state needs, and
 * the timers and messages of entities may double the state itself. */
static void application_status(const struct health *health, struct node_status *ret)
{
    const struct application_totals *totals = &health->overview->application.figures.totals;
    uint64_t host_bytes = health->host.memory_bytes_max, bytes = health->options.memory_bytes;
    bool is_host = host_bytes != 0 && (bytes == 0 || host_bytes < bytes);
    if (is_host) bytes = host_bytes;

    /* A state in SSTables needs disk space instead. */
    uint64_t memtable_bytes = health->options.memtable_bytes;
    bool is_on_disk = ret->runner.uses_map && memtable_bytes != 0 && memtable_bytes < totals->quota_bytes;
    if (!is_on_disk && bytes != 0 && totals->quota_bytes > bytes / 2)
        node_warn(ret, PROBLEM_MEMORY_LOW, "this node has %s %s, and the state may %s twice its quota of %s",
                  text_about_bytes(bytes).text, is_host ? "of memory" : "as runner.memory",
                  totals->is_managed ? "need" : "grow to", text_about_bytes(totals->quota_bytes).text);

    node_quota_warn(health, totals, ret);
}

/* --- the history --- */

static struct overview_row history_row(const struct overview *overview)
{
    struct overview_row row = {
        .leader = overview->leader != OVERVIEW_NOBODY ? overview->nodes[overview->self].figures.term : 0};
    for (unsigned i = 0; i < overview->node_count; i++) {
        const struct overview_figures *figures = &overview->nodes[i].figures;
        if (!overview->nodes[i].is_heard) continue;
        if (figures->flush_p99_us > row.flush_p99_us) row.flush_p99_us = figures->flush_p99_us;
        if (figures->apply_lag_us > row.apply_lag_us) row.apply_lag_us = figures->apply_lag_us;

        if (i != overview->leader) continue;
        row.commands = figures->commands_per_second;
        row.commit_p50_us = figures->commit_p50_us;
        row.commit_p99_us = figures->commit_p99_us;
    }

    return row;
}

/* Return by how much a counter has risen since the previous row. A repair resets the counters of the storage. */
static uint64_t history_increase(uint64_t total, uint64_t *previous)
{
    const uint64_t increase = total - MIN(total, *previous);
    *previous = total;
    return increase;
}

static void history_add_own(struct node_overview *o, const struct node_status *status, struct overview_row *row)
{
    const struct call_profile *calls = o->view.calls;
    row->queries = history_increase(calls->queries, &o->totals.queries);
    row->rejections = history_increase(calls->rejections + calls->unserved[UNSERVED_REJECTED], &o->totals.rejections);
    row->expirations = history_increase(calls->unserved[UNSERVED_EXPIRED], &o->totals.expirations);
    row->faults = history_increase(calls->faults, &o->totals.faults);

    const struct storage_tables_status *tables = &status->storage.tables;
    row->flushed_bytes = history_increase(tables->flushed_bytes, &o->totals.flushed_bytes);
    row->compacted_bytes = history_increase(tables->compacted_bytes, &o->totals.compacted_bytes);
    row->stalled_us = history_increase(status->counters.write_stall_ns / 1000, &o->totals.stalled_us);
    row->sstables = tables->count;
}

/* Add a row, if a new second has begun. */
static void history_sample(struct node_overview *o, const struct node_status *status)
{
    const struct overview *overview = &o->view;
    uint64_t seconds = overview->nodes[overview->self].figures.running_ms / 1000;
    if (seconds <= o->row_count) return;

    struct overview_row row = history_row(overview);
    history_add_own(o, status, &row);

    /* The seconds in which this process was stopped get empty rows, so that a row's number tells its time. */
    if (seconds - o->row_count > OVERVIEW_ROWS_MAX) o->row_count = seconds - OVERVIEW_ROWS_MAX;
    const struct overview_row empty = {.leader = row.leader, .sstables = row.sstables};
    for (; o->row_count < seconds; o->row_count++)
        o->rows[o->row_count % OVERVIEW_ROWS_MAX] = o->row_count + 1 == seconds ? row : empty;
}

/* --- the overview --- */

static void overview_describe(const struct health *health, const struct node_status *status, unsigned peer,
                              struct overview_node *ret)
{
    static const char *const roles[HEALTH_ROLES] = {"", "starting", "follower", "candidate", "leader"};
    static const char *const phases[HEALTH_PHASES] = {"", "catching up", "stopping"};
    static const char *const paths[HEALTH_PATHS] = {"", "tcp", "memory"};
    const struct member_view *view = node_view_of(health, peer);
    const struct member_health *reported = &view->latest.health;

    *ret = (struct overview_node){
        .listed = health->options.members[peer],
        .id = status->members[peer].id,
        .member = status->members[peer].role,
        .priority = status->members[peer].priority,
        .is_heard = view->is_heard,
        .heard_ms = view->has_reported ? (health->now_ns - view->heard_ns) / NODE_MS : UINT64_MAX,
        .state = view->is_heard ? phases[reported->state.phase] : "no report yet",
        .role = roles[reported->state.role],
        .path = paths[reported->state.path],
        .applied = view->latest.report.applied_index,
        .hashes = view->latest.report.hashes[0],
        .is_same = true,
        .confinement = (enum confinement)(view->latest.report.flags >> REPORT_CONFINEMENT_SHIFT),
        .allows_shards = (view->latest.report.flags & REPORT_ALLOWS_SHARDS) != 0,
        .figures = reported->figures,
    };

    text_printable(ret->note, sizeof ret->note, status->members[peer].note, strlen(status->members[peer].note));
    if (!view->progress.has_log) /* the member itself may not know how much it lacks */
        ret->figures.apply_lag_us = MAX(ret->figures.apply_lag_us, view->progress.log_lag_ns / 1000);
    if (view->has_reported) ret->figures.running_ms += ret->heard_ms;

    /* For this node, use the current values rather than its last report. */
    if (peer == health->options.self) {
        ret->confinement = health->options.confinement;
        ret->allows_shards = health->options.allows_shards;
    }
    if (peer == health->options.self && status->runner.started) {
        ret->applied = status->runner.applied_index;
        ret->hashes =
            (struct runner_hashes){status->runner.hash_index, status->runner.state_hash, status->runner.reply_hash};
    }

    /* A node without a cluster gets no reports, and knows only its connections. */
    if (health->identity.state != IDENTITY_COMPLETE && status->members[peer].connected) {
        ret->is_heard = true;
        ret->state = "connected";
    }

    ret->level = ret->state[0] != 0 ? LEVEL_INFO : LEVEL_OK;
}

/* Show a problem in its member's row. The worst problem comes first. */
static void overview_mark(struct overview_node *row, const struct overview_problem *problem)
{
    if (problem->code == PROBLEM_STATE_DIVERGED || problem->code == PROBLEM_STATES_DISAGREE) row->is_same = false;

    bool is_harmless = problem->level == LEVEL_INFO && problem_kinds[problem->code].effects == 0;
    if (row->level > LEVEL_INFO || is_harmless) return;

    row->state = problem_kinds[problem->code].cell;
    row->level = problem->level;
}

/* List the members without gaps, and turn peer numbers into indexes into that list. */
static void overview_list(const struct health *health, const struct node_status *status, uint32_t present,
                          struct overview *o)
{
    unsigned places[OVERVIEW_NOBODY + 1] = {[OVERVIEW_NOBODY] = OVERVIEW_NOBODY};
    unsigned leader = node_cluster_leader(health);
    o->node_count = o->voters = 0;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum node_peer_kind kind = node_peer_at(&health->replication, peer)->kind;
        bool is_listed =
            kind == NODE_PEER_MEMBER || kind == NODE_PEER_LISTED || peer == health->options.self || peer == leader;
        places[peer] = is_listed ? o->node_count++ : OVERVIEW_NOBODY;
        if (!is_listed) continue;

        overview_describe(health, status, peer, &o->nodes[places[peer]]);
        o->nodes[places[peer]].is_present = (present & (1u << peer)) != 0;
        if (status->members[peer].voter) o->voters++;
    }

    o->self = places[health->options.self];
    lk_assert(o->self < o->node_count);
    o->leader = places[leader];
    for (struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++) {
        p->node = places[p->node];
        if (p->node != OVERVIEW_NOBODY) overview_mark(&o->nodes[p->node], p);
    }
}

/* Returns for how long the leader has led. Its own report is preferred, because it may have led since before this
 * node started. */
static uint64_t overview_leader_ms(const struct health *health, const struct overview *o)
{
    if (o->leader == OVERVIEW_NOBODY) return 0;
    const struct overview_node *leader = &o->nodes[o->leader];
    return leader->figures.leading_ms != 0 ? leader->figures.leading_ms + leader->heard_ms
                                           : node_leader_age_ns(&health->replication) / NODE_MS;
}

static void overview_update(struct health *health, const struct node_status *status)
{
    struct overview *o = &health->overview->view;
    if (status->ready != health->overview->was_ready) health->changed = true;
    health->overview->was_ready = status->ready;

    /* Each stage uses the results of the previous ones: health of members, presence, problems, rows, headline. */
    node_health_describe(health, status, node_views_update(health));
    const struct presence presence = node_cluster_presence(health, status);
    application_describe(health, &o->application);
    o->calls = node_profile_collect(health);
    node_alerts_collect(health, status, &presence, o);
    overview_list(health, status, presence.present, o);

    o->backups = node_backups_known(&health->requests);
    o->may_fail = presence.may_fail;
    o->leader_ms = overview_leader_ms(health, o);
    o->leader_changes = node_leader_changes(&health->replication);
    node_cluster_health_describe(health, &presence, o);
    node_stop_judge(health, status, o);
}

const struct overview *node_overview_read(struct health *health, const struct node_status *status)
{
    struct node_overview *o = health->overview;
    overview_update(health, status);

    o->view.event_count = node_event_log_read(&health->common, o->view.events);
    o->view.rows = o->rows;
    o->view.rows_first = o->row_count - MIN(o->row_count, OVERVIEW_ROWS_MAX);
    o->view.rows_next = o->row_count;
    return &o->view;
}

bool node_overview_is_due(const struct health *health)
{
    return health->now_ns >= health->overview->due_ns || health->changed || node_report_is_due(&health->apply);
}

void node_overview_refresh(struct health *health, const struct node_status *status)
{
    health->overview->due_ns = health->now_ns + OVERVIEW_UPDATE_NS;
    overview_update(health, status);
    history_sample(health->overview, status);
    node_quota_check(health, status, &health->overview->application.figures);
}

const struct health_module node_overview_module = {NODE_STATE(overview), .deadline_ns = application_deadline_ns,
                                                   .status = application_status};
