/* SPDX-License-Identifier: Apache-2.0 */
/* member_health.c - the health of this member: its statistics, the problems that they reveal, and its readiness. The
 * member's report carries all of this to the other members. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "server/node/apply/children.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/health/health.h"

#define HEALTH_SECOND_NS     (1000 * NODE_MS)
#define HEALTH_SLOW_FLUSH_NS (100 * NODE_MS)
#define HEALTH_LATE_LOOP_NS  (50 * NODE_MS)
#define HEALTH_HUNG_READ_NS  (1000 * NODE_MS) /* beyond the wait that delay.c allows */
#define HEALTH_BEHIND_NS     (2000 * NODE_MS) /* such an apply lag is a problem */
#define HEALTH_NOT_READY_NS  (5000 * NODE_MS)

enum {
    HEALTH_SLOW_S = 60, /* flushes that are slow for this long are a problem */
    HEALTH_LATE_S = 20, /* the same for a late loop; a leader has handed over by then, if that helps */
    HEALTH_IDLE_S = 10, /* a disk without a flush for this long no longer counts as slow */
};

struct node_member_health {
    uint64_t opened_ns;
    raft_index goal;                  /* covers all that was committed before this process started; 0 = not known yet */
    bool was_linked;                  /* health_is_linked() has been true since this process started */
    log_position uncounted;           /* the first command that is new to this node; 0 = not known yet */
    bool has[PROBLEM_CODES];          /* the problems of this node's last report */
    uint64_t since_ns[PROBLEM_CODES]; /* when they began */
    /* The fields below change once a second. */
    uint64_t second; /* since opened_ns */
    uint64_t sampled_ns, sampled_commands, commands_per_s;
    struct histogram_seen commits_seen, flushes_seen;
    struct histogram_summary commits, flushes; /* of the last second; only a leader has commits */
    uint64_t flush_ns;                         /* p99 of the last second that had a flush */
    uint64_t slow_s, idle_s, late_s;           /* for how long each has been true */
    char not_ready[NODE_WARNING_BYTES];
};

/* --- how far this node has caught up --- */

/* The newest report of the leader, which may be this node; NULL = there is none. */
static const struct report_body *health_leader_report(const struct health *health)
{
    unsigned peer = replication_leader(&health->replication);
    return peer < RAFT_MEMBERS_MAX && node_view_of(health, peer)->is_heard ? &node_view_of(health, peer)->latest : NULL;
}

/* Finds the index that this node must reach to be ready. A follower's commit index is limited by its own log, so the
 * leader's report must tell how far the cluster is. A new leader only knows that once an entry of its term is
 * committed. */
static void health_find_goal(struct health *health)
{
    const struct report_body *leader = health_leader_report(health);
    raft_index goal = raft_commit_index(health->raft);
    if (leader == NULL || raft_term_at(health->raft, goal) != raft_current_term(health->raft)) return;
    if (leader->health.figures.commit > goal) goal = leader->health.figures.commit;

    /* Any such index is sufficient. Keep the lowest, so that one false report cannot keep the node unready. */
    if (health->member_health->goal == 0 || goal < health->member_health->goal) health->member_health->goal = goal;
}

static bool health_votes(const struct health *health, raft_member id)
{
    const struct configuration_member *member =
        configuration_find(&node_configuration_latest(&health->replication)->configuration, id);
    return member != NULL && member->role != CONFIGURATION_LEARNER;
}

/* Whether this voter and each voter that the leader hears also hear each other. Otherwise the two could not elect each
 * other, and a rolling restart must not continue. The leader must be known. */
static bool health_is_linked(const struct health *health)
{
    const struct member_view *own = node_view_of(health, health->options.self);
    const struct member_view *leader = node_view_of(health, replication_leader(&health->replication));
    if (leader == own || !health_votes(health, own->id)) return true;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_view *other = node_view_of(health, peer);
        if (other == own || !health_votes(health, other->id) || node_view_misses(leader, other->id)) continue;

        bool reads_messages = (other->latest.health.state.effects & PROBLEM_STOPS_LOG) == 0;
        if (!other->is_heard || (reads_messages && node_view_misses(other, own->id))) return false;
    }

    return true;
}

/* --- figures --- */

const char *const node_queue_names[NODE_QUEUES] = {
    [NODE_QUEUE_RING] = "ring",
    [NODE_QUEUE_JOURNAL] = "journal",
    [NODE_QUEUE_PROPOSALS] = "proposals",
    [NODE_QUEUE_QUERIES] = "queries",
    [NODE_QUEUE_REPLIES] = "replies",
    [NODE_QUEUE_SESSIONS] = "sessions",
    [NODE_QUEUE_CONNECTIONS] = "connections",
    [NODE_QUEUE_DESCRIPTORS] = "descriptors",
};

/* Sets a gauge, capped at its limit. `used` may come from the state machine's memory, and can then be any number
 * (X1). */
static void gauges_set(struct node_gauges *gauges, enum node_queue queue, uint64_t used, uint64_t limit)
{
    if (used > limit) used = limit;
    gauges->queues[queue] = (struct queue_use){used, limit, limit > 0 ? (double)used / (double)limit : 0};
}

struct node_gauges health_gauges_read(const struct health *health)
{
    const struct node_host *host = &health->host;
    struct node_gauges ret = {0};
    gauges_set(&ret, NODE_QUEUE_CONNECTIONS, host->connections, host->connections_max);
    gauges_set(&ret, NODE_QUEUE_DESCRIPTORS, host->descriptors, host->descriptors_max);
    if (!node_is_operational(health)) return ret;

    struct ring_status ring;
    struct storage_status storage;
    ring_status_read(health->ring, &ring);
    storage_status_read(health->storage, &storage);
    gauges_set(&ret, NODE_QUEUE_RING, ring.live_bytes, ring.bytes);
    gauges_set(&ret, NODE_QUEUE_JOURNAL, storage.journal_used_bytes, storage.journal_bytes);
    gauges_set(&ret, NODE_QUEUE_PROPOSALS, node_proposals_waiting(&health->requests), health->options.proposals_max);
    gauges_set(&ret, NODE_QUEUE_QUERIES, node_reads_waiting(&health->requests), health->options.queries_max);
    gauges_set(&ret, NODE_QUEUE_SESSIONS, node_machine_status(&health->apply)->sessions,
               apply_sessions(&health->apply)->sessions_max);

    const struct child *child = health->machine->child;
    if (child == NULL || child->process == NULL || child_has_ended(child)) return ret;
    gauges_set(&ret, NODE_QUEUE_REPLIES, mailbox_unread_bytes(&child->channel.answers),
               child->channel.answers.capacity);
    if (child->status.call.kind != CALL_NONE) ret.machine_call_ns = child->stuck_ns;
    return ret;
}

/* Counts newly applied commands, for the throughput. Commands do not count if they were in the log at startup,
 * arrived in a snapshot, or are replayed. */
static void health_count_applied(struct health *health)
{
    struct node_member_health *h = health->member_health;
    const struct child *child = health->machine->child;
    if (h->uncounted == 0) h->uncounted = ring_last(health->ring).next_position;
    if (!child_runs(child)) return;

    h->uncounted = MAX(h->uncounted, child->base.next_position);
    uint64_t next = MAX(h->uncounted, child->status.applied_position + 1);
    health->counters.commands_applied += next - h->uncounted;
    h->uncounted = next;
}

void node_progress_step(struct health *health)
{
    health_count_applied(health);

    const struct stage_progress progress = {
        .durable = raft_durable_index(health->raft),
        .committed = raft_commit_index(health->raft),
        .applied = node_machine_status(&health->apply)->applied_position,
        .unanswered = node_proposals_unanswered(&health->requests),
    };
    node_stages_advance(&health->common, progress);
}

void node_health_step(struct health *health)
{
    struct node_member_health *h = health->member_health;
    if (node_is_operational(health) && (h->goal == 0 || h->goal > raft_commit_index(health->raft)))
        health_find_goal(health);
    if (!h->was_linked && h->goal != 0 && health_leader_report(health) != NULL)
        h->was_linked = health_is_linked(health);

    /* The rest runs once per second. */
    if (health->now_ns < h->opened_ns + (h->second + 1) * HEALTH_SECOND_NS) return;
    h->second = (health->now_ns - h->opened_ns) / HEALTH_SECOND_NS;

    struct node_durations *durations = &health->durations;
    h->commits = histogram_since(&durations->commit[NODE_STAGE_ANSWERED], &h->commits_seen);
    h->flushes = histogram_since(&durations->flush, &h->flushes_seen);

    uint64_t commands = health->counters.commands_applied - h->sampled_commands;
    uint64_t passed_ms = (health->now_ns - h->sampled_ns) / NODE_MS;
    h->commands_per_s = passed_ms > 0 ? (commands * 1000 + passed_ms / 2) / passed_ms : 0;
    h->sampled_ns = health->now_ns;
    h->sampled_commands += commands;

    /* A very slow disk completes no flush in some seconds. Keep the last measurement across such gaps. */
    h->idle_s = h->flushes.count == 0 ? h->idle_s + 1 : 0;
    if (h->idle_s == 0) h->flush_ns = h->flushes.p99_ns;
    bool is_slow = h->flush_ns > HEALTH_SLOW_FLUSH_NS && h->idle_s < HEALTH_IDLE_S;
    h->slow_s = is_slow ? h->slow_s + 1 : 0;

    const bool is_late = node_worker_wait_ns(&health->apply, NODE_WORKER_LOOP) >= HEALTH_LATE_LOOP_NS;
    h->late_s = is_late ? h->late_s + 1 : 0;
}

/* Rounds up, because 0 means that nothing was measured. */
static uint32_t health_microseconds(uint64_t ns)
{
    return (uint32_t)((ns + 999) / 1000);
}

static struct overview_figures health_figures(const struct health *health, const struct node_status *status)
{
    const struct node_member_health *h = health->member_health;
    const struct node_host *host = &health->host;
    const struct node_build *build = &health->options.build;
    struct overview_figures ret = {
        .running_ms = health->now_ns > h->opened_ns ? (health->now_ns - h->opened_ns) / NODE_MS : 0,
        .leading_ms = status->raft.role == RAFT_LEADER ? node_leader_age_ns(&health->replication) / NODE_MS : 0,
        .term = status->raft.term,
        .commit = status->raft.commit,
        .durable = status->raft.durable_index,
        .apply_lag_us = health->lag_ns / 1000,
        .disk_free_bytes = host->data.free_bytes,
        .disk_total_bytes = host->data.size_bytes,
        .memory_bytes = host->memory_bytes + host->machine_memory_bytes,
        .commands_per_second = (uint32_t)h->commands_per_s,
        .commit_p50_us = health_microseconds(h->commits.p50_ns),
        .commit_p99_us = health_microseconds(h->commits.p99_ns),
        .flush_p99_us = health_microseconds(h->flushes.p99_ns),
    };

    text_printable(ret.version, sizeof ret.version, build->version, strlen(build->version));
    text_printable(ret.build_commit, sizeof ret.build_commit, build->commit, strlen(build->commit));
    text_printable(ret.machine_version, sizeof ret.machine_version, status->version.text, strlen(status->version.text));
    text_printable(ret.monitor, sizeof ret.monitor, host->monitor, strlen(host->monitor));
    return ret;
}

/* --- readiness and problems --- */

bool health_machine_has_caught_up(const struct health *health)
{
    return health->member_health->goal != 0 && health->machine->reached.index >= health->member_health->goal;
}

/* Whether the node lacks entries that were committed before its start, or has fallen far behind since. */
static bool health_catches_up(const struct health *health, const struct node_status *status)
{
    const struct node_member_health *h = health->member_health;
    if (h->goal == 0 || status->runner.applied_index < h->goal || status->raft.durable_index < h->goal) return true;
    if (health->lag_ns < HEALTH_NOT_READY_NS) return false;

    /* A replica that replays the log has lost a state that clients have seen. */
    if (status->runner.applied_index < health->machine->reached.index) return true;

    /* If all voters lag alike, as in a pause, clients would find no better node. */
    return !node_member_progress(&health->apply, health->identity.member_id).is_caught_up;
}

/* The last warning of a problem that stops this node's log or machine; NULL = there is none. */
static const char *health_stopped_by(const struct node_status *status)
{
    for (uint32_t i = status->warning_count; i-- > 0;)
        if (status->warned[i].peer == NODE_WARNING_OWN && problem_kinds[status->warned[i].code].effects != 0)
            return status->warnings[i];
    return NULL;
}

/* Returns the most fundamental reason why this node is not ready, or NULL if there is none. A later call may
 * overwrite the text. */
const char *node_health_own_trouble(struct health *health, const struct node_status *status)
{
    const char *problem = health_stopped_by(status);
    const struct report_body *leader = health_leader_report(health);
    if (health->failed != 0) return health->failed_why;

    /* If there is no leader because the peers' builds are incompatible, name that cause (U9, U13). */
    for (unsigned peer = 0; health->leader == 0 && peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == health->options.self) continue;
        const struct transport_peer_status link = node_peer_link(&health->replication, peer);
        if (link.refused == LOCKSTEP_EVERSION)
            return memcpy(health->member_health->not_ready, link.reason, sizeof link.reason);
    }

    if (problem != NULL) return memcpy(health->member_health->not_ready, problem, NODE_WARNING_BYTES);
    if (node_removal_is_known(&health->replication)) return "no longer a member of the cluster: it was removed";
    if (health->stopping) return "draining";
    if (health->leader == 0) {
        const char *advice = node_peers_move_advice(&health->replication);
        if (advice == NULL) advice = node_incarnations_wait_text(&health->replication);
        return advice != NULL ? advice : "no leader is known";
    }

    if (health->rejects_calls) return NODE_NO_MAJORITY_TEXT;
    if (!status->runner.started) return "the state machine is starting";
    if (health_catches_up(health, status)) return "catching up";

    /* Only once after a start: a link that breaks later must not take two working nodes from their clients. */
    if (!health->member_health->was_linked)
        return "this node and another running voter have not reached each other yet; see `lockstep status`";
    if (node_reports_await_agreement(&health->apply))
        return "this build is new here, and its replica has not agreed with another member; see `lockstep status`";

    if (leader == NULL) return NULL;
    if (node_view_misses(node_view_of(health, replication_leader(&health->replication)), health->identity.member_id))
        return "the leader receives nothing from this node; check the network to the leader's peer address";
    return NULL;
}

const char *node_health_not_ready(struct health *health, const struct node_status *status)
{
    const char *trouble = node_health_own_trouble(health, status);
    const struct report_body *leader = health_leader_report(health);
    if (trouble != NULL || leader == NULL) return trouble;
    return leader->health.state.refuses ? "the leader cannot serve commands; see `lockstep status`" : NULL;
}

bool node_health_serves_only_queries(const struct health *health, const struct node_status *status)
{
    if (health->failed != 0 || health->stopping || health->leader == 0 || health->rejects_calls) return false;
    if (!status->runner.started || health_catches_up(health, status)) return false;

    /* A query writes nothing, so a full disk is the only problem of its own that this node may have. */
    for (uint32_t i = 0; i < status->warning_count; i++) {
        const enum problem_code code = status->warned[i].code;
        const bool is_own = status->warned[i].peer == NODE_WARNING_OWN;
        if (is_own && problem_kinds[code].effects != 0 && code != PROBLEM_DISK_FULL) return false;
    }

    if (status->raft.role == RAFT_LEADER) return node_cluster_leader_refuses(health, status);
    const struct report_body *leader = health_leader_report(health);
    return leader != NULL && leader->health.state.refuses;
}

static void health_check_space(struct node_status *ret, struct disk_space space, uint64_t needed_bytes,
                               const char *directory)
{
    if (space.size_bytes == 0) return; /* not measured */
    if (space.free_bytes >= space.size_bytes / 10 && space.free_bytes >= needed_bytes) return;

    node_warn(ret, PROBLEM_DISK_LOW, "this node has %s of disk left in %s%s", text_about_bytes(space.free_bytes).text,
              directory, space.free_bytes < needed_bytes ? ", less than a snapshot needs" : "");
}

/* Why entries wait, and the remedy. advice: NULL = that of the table of problems. */
struct lag_cause {
    const char *fact, *advice;
};

static struct lag_cause health_snapshot_cause(const struct health *health, const struct node_status *status)
{
    const char *fact = "its state machine has paused for a snapshot";
    if (status->runner.forks) return (struct lag_cause){fact, "the log says why that snapshot was not taken in a fork"};
    if (status->runner.spools)
        return (struct lag_cause){fact, "set `.snapshot_in_fork = 1` in its table, so that commands continue during "
                                        "a snapshot"};
    if (node_verification_needs_pause(&health->apply))
        return (struct lag_cause){fact, "implement hash(), and make snapshot_begin() freeze the whole state"};
    return (struct lag_cause){fact, "if that recurs, make snapshot_begin() faster"};
}

static struct lag_cause health_lag_cause(const struct health *health, const struct node_status *status)
{
    if (health->pause == PAUSE_SNAPSHOT) return health_snapshot_cause(health, status);

    if (health->pause == PAUSE_SUCCESSOR && health->machine->leaky_index > status->runner.applied_index)
        return (struct lag_cause){"its state machine has run out of memory, and is moving its state to a new process",
                                  "fix the memory leak, or raise runner.memory"};
    if (health->pause == PAUSE_SUCCESSOR)
        return (struct lag_cause){"its state machine is being upgraded",
                                  "wait until the new version has restored and migrated the state"};

    if (health->pause == PAUSE_WRITE_STALL)
        return (struct lag_cause){"commands wait in a write stall, until flushes and compactions have caught up",
                                  "if that persists, write less, or use a faster disk or a larger memtable"};

    if (!status->runner.started)
        return (struct lag_cause){"its state machine is starting from a snapshot", "wait until it has caught up"};
    if (node_machine_is_starting(&health->apply))
        return (struct lag_cause){"its state machine has restarted and is replaying the log",
                                  "wait until it has caught up"};

    if (health->skip_promise.at.index != 0)
        return (struct lag_cause){"it holds back a command at which the leader's state machine has failed",
                                  "it continues when that command has been skipped or applied"};

    if (status->runner.applied_index < status->raft.commit || status->runner.call.kind != CALL_NONE)
        return (struct lag_cause){"its state machine has not finished the committed commands", NULL};
    if (status->raft.role != RAFT_LEADER)
        return (struct lag_cause){"it lacks log entries that the leader has applied", NULL};
    return (struct lag_cause){"no majority has stored the commands", NULL};
}

/* Warns if this node is slow, and says why. */
static void health_check_speed(const struct health *health, struct node_status *ret)
{
    const struct node_member_health *h = health->member_health;

    if (node_worker_wait_ns(&health->apply, NODE_WORKER_READS) >= HEALTH_HUNG_READ_NS)
        node_warn_advising(ret, PROBLEM_DISK_SLOW, "check the kernel log, and the I/O limits of this node",
                           "this node's disk reads hang or take seconds, which holds up replays, backups and members "
                           "that catch up");
    else if (h->slow_s >= HEALTH_SLOW_S)
        node_warn(ret, PROBLEM_DISK_SLOW, "this node needs %" PRIu64 " ms to flush", h->flush_ns / NODE_MS);

    /* A halted or diverged replica has a problem of its own, and neither waiting nor less load would help. */
    if (health->lag_ns >= HEALTH_BEHIND_NS && !apply_machine_refuses(&health->apply)) {
        const struct lag_cause cause = health_lag_cause(health, ret);
        node_warn_advising(ret, PROBLEM_APPLY_LAG_HIGH, cause.advice, "this node is %s behind: %s",
                           text_about_duration(health->lag_ns / NODE_MS).text, cause.fact);
    } else if (h->late_s >= HEALTH_LATE_S) {
        node_warn_advising(ret, PROBLEM_APPLY_LAG_HIGH,
                           "raise this node's CPU limit, and check that its host is neither overloaded nor swapping",
                           "this node's process keeps waiting %" PRIu64 " ms for the CPU or for memory",
                           node_worker_wait_ns(&health->apply, NODE_WORKER_LOOP) / NODE_MS);
    }
}

static void health_status(const struct health *health, struct node_status *ret)
{
    static const enum node_queue limits[] = {NODE_QUEUE_CONNECTIONS, NODE_QUEUE_DESCRIPTORS, NODE_QUEUE_SESSIONS};
    const struct node_gauges gauges = health_gauges_read(health);

    struct node_owner_warning owners[NODE_OWNER_WARNINGS_MAX];
    size_t count = health->owner.warnings != NULL ? health->owner.warnings(health->owner.context, owners) : 0;
    for (size_t i = 0; i < count; i++) node_warn_advising(ret, owners[i].code, owners[i].advice, "%s", owners[i].fact);

    for (size_t i = 0; i < sizeof limits / sizeof limits[0]; i++) {
        const struct queue_use *use = &gauges.queues[limits[i]];
        if (use->ratio > 0.9)
            node_warn(ret, PROBLEM_CLIENT_LIMIT_NEAR, "this node has %s of %s %s", text_write_count(use->used).text,
                      text_write_count(use->limit).text, node_queue_names[limits[i]]);
    }

    if (health_stopped_by(ret) != NULL) return; /* the problems below would only repeat that problem */
    uint64_t used_bytes = health->host.machine_allocated_bytes, limit_bytes = health->options.memory_bytes;
    if (limit_bytes != 0 && used_bytes > limit_bytes / 10 * 9)
        node_warn(ret, PROBLEM_MEMORY_LOW, "the state machine uses %s, and runner.memory is %s",
                  text_about_bytes(used_bytes).text, text_about_bytes(limit_bytes).text);

    health_check_space(ret, health->host.data, ret->storage.snapshot_bytes, health->options.data_directory);
    health_check_space(ret, health->host.journal, 0, health->options.journal_directory);
    health_check_speed(health, ret);
}

/* --- this node's report --- */

static enum health_role health_role_of(const struct node_status *status)
{
    if (!status->operational) return ROLE_STARTING;
    if (status->raft.role == RAFT_LEADER) return ROLE_LEADER;
    return status->raft.role == RAFT_FOLLOWER ? ROLE_FOLLOWER : ROLE_CANDIDATE;
}

/* Copies this node's own problems into its report, with their ages. Warnings about other members are left out,
 * because every node finds those for itself. */
static void health_list_problems(struct health *health, const struct node_status *status, struct report_body *own)
{
    struct node_member_health *h = health->member_health;
    bool has[PROBLEM_CODES] = {false};
    for (uint32_t i = 0; i < status->warning_count; i++) {
        const enum problem_code code = status->warned[i].code;
        const struct problem_kind *kind = &problem_kinds[code];
        if (status->warned[i].peer != NODE_WARNING_OWN) continue;

        /* A pause is often over before anybody looks at the status, so the log keeps it. */
        const bool is_pause = health->pause == PAUSE_SNAPSHOT || health->pause == PAUSE_WRITE_STALL;
        if (!h->has[code] && code == PROBLEM_APPLY_LAG_HIGH && is_pause)
            node_log(health, NODE_LOG_WARN, "%s", status->warnings[i]);

        if (!h->has[code]) h->since_ns[code] = health->now_ns;
        has[code] = true;
        own->health.state.effects |= (uint8_t)kind->effects;

        const char *name = health->options.members[health->options.self].name;
        const struct problem_text text = problem_with_name(status->warnings[i], status->warned[i].parts, name);
        own->parts[own->health.problem_count] = text.parts;

        struct reported_problem *problem = &own->problems[own->health.problem_count++];
        *problem =
            (struct reported_problem){.level = kind->level, .age_ms = (health->now_ns - h->since_ns[code]) / NODE_MS};
        text_printable(problem->name, sizeof problem->name, kind->code, strlen(kind->code));
        text_printable(problem->line, sizeof problem->line, text.line, strlen(text.line));
    }

    memcpy(h->has, has, sizeof has);
    own->health.state.wishes_to_stop = has[PROBLEM_STOP_WAITS];
    own->health.state.lags = has[PROBLEM_APPLY_LAG_HIGH];
    own->health.state.problems_digest = own->health.problem_count != 0 ? crc32c(has, sizeof has) : 0;
}

void node_health_describe(struct health *health, const struct node_status *status, struct report_body *own)
{
    const struct member_state before = own->health.state;
    struct member_state *state = &own->health.state;
    own->health = (struct member_health){.bytes = sizeof own->health, .figures = health_figures(health, status)};
    own->health.settings = health->host.settings;
    own->quota = node_quota_lowering(health);
    own->health.figures.backups = node_backups_to_report(&health->requests);

    state->role = (uint8_t)health_role_of(status);
    if (health->stopping || node_removal_is_known(&health->replication))
        state->phase = PHASE_STOPS;
    else if (status->operational && health->leader != 0 && health_catches_up(health, status))
        state->phase = PHASE_CATCHES_UP;
    if (state->role == ROLE_FOLLOWER && status->leader_peer < RAFT_MEMBERS_MAX)
        state->path = status->members[status->leader_peer].shared_memory ? PATH_MEMORY : PATH_TCP;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (!node_view_of(health, peer)->is_heard) state->misses[peer] = node_view_of(health, peer)->id;
    health_list_problems(health, status, own);
    state->refuses = state->role == ROLE_LEADER && node_cluster_leader_refuses(health, status);

    /* Tell the other members about a change now, instead of with the next periodic report. */
    if (memcmp(&before, state, sizeof before) == 0 || !status->operational) return;
    health->changed = true;
    node_reports_soon(&health->apply);
}

static int health_open(struct health *health)
{
    health->member_health->opened_ns = node_clock_ns(health);
    return 0;
}

const struct health_module node_member_health_module = {NODE_STATE(member_health), .open = health_open,
                                                        .status = health_status};
