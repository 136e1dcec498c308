/* SPDX-License-Identifier: Apache-2.0 */
/* health.c - see health.h. */
#include "server/node/health/health.h"

#include <inttypes.h>
#include <string.h>

#include "base/text.h"
#include "server/node/health/conditions.h"
#include "server/node/replication/configurations.h"
#include "server/node/replication/leadership.h"
#include "server/node/apply/machine.h"
#include "server/node/health/measures.h"
#include "server/node/replication/peers.h"
#include "server/node/requests/upgrade.h"

#define HEALTH_SECOND_NS     (1000 * NODE_MS)
#define HEALTH_SLOW_FLUSH_NS (100 * NODE_MS)
#define HEALTH_MARK_NS       (100 * NODE_MS)  /* between two marks; the apply lag is too low by this much at most */
#define HEALTH_BEHIND_NS     (2000 * NODE_MS) /* such an apply lag is a problem */
#define HEALTH_NOT_READY_NS  (5000 * NODE_MS)

enum {
    HEALTH_SLOW_S = 60, /* flushes that are slow for so long are a problem */
    HEALTH_IDLE_S = 10, /* a disk without a flush for so long no longer counts as slow */
    HEALTH_MARKS = 1024,
};

struct node_health {
    uint64_t opened_ns;
    raft_index goal; /* covers all that was committed before this process started; 0 = not known yet */
    bool was_linked; /* health_is_linked() has been true since this process started */
    /* O7. A mark says that the entries up to `index` were waiting at `ns`, by a clock that stops with the host. */
    struct health_mark {
        raft_index index;
        uint64_t ns;
    } marks[HEALTH_MARKS]; /* a circle, from marks_first to before marks_next */
    uint64_t marks_first, marks_next, clock_ns, lag_ns;
    /* The fields below change once a second. */
    uint64_t second; /* since opened_ns */
    struct node_interval interval;
    uint64_t flush_ns;       /* p99 of the last second that had a flush */
    uint64_t slow_s, idle_s; /* for how long each has been true */
    char not_ready[NODE_WARNING_BYTES];
};

/* The newest report of the leader, which may be this node; NULL = there is none. */
static const struct report_body *health_leader_said(const struct node *node)
{
    unsigned peer = node_leader(node);
    return peer < RAFT_MEMBERS_MAX && node_news_of(node, peer)->is_heard ? &node_news_of(node, peer)->said : NULL;
}

/* O7: the last entry that waits for this node's machine. A leader's clients also wait for the entries that are not
 * committed, and for the next entry while an upgrade holds commands back. */
static raft_index health_last_waiting(const struct node *node)
{
    if (raft_is_leader(node->raft)) return raft_last_index(node->raft) + node_upgrade_holds_commands(node);
    const struct report *leader = node->leader != 0 ? node_report_of(node, node->leader) : NULL;
    raft_index commit = raft_commit_index(node->raft);
    return leader != NULL && leader->applied_index > commit ? leader->applied_index : commit;
}

static void health_measure_lag(struct node *node)
{
    struct node_health *h = node->health;
    const struct child *child = node_machine_child(node);
    raft_index applied = node_machine_status(node)->applied_index, last = health_last_waiting(node);
    bool was_late = node_machine_is_late(node);
    h->clock_ns += node->passed_ns;

    while (h->marks_first < h->marks_next &&
           (applied >= last || applied >= h->marks[h->marks_first % HEALTH_MARKS].index))
        h->marks_first++;
    uint64_t count = h->marks_next - h->marks_first;
    const struct health_mark *newest = &h->marks[(h->marks_next - 1) % HEALTH_MARKS];
    bool is_due = count == 0 || (last > newest->index && h->clock_ns - newest->ns >= HEALTH_MARK_NS);
    if (applied < last && is_due && count < HEALTH_MARKS)
        h->marks[h->marks_next++ % HEALTH_MARKS] = (struct health_mark){last, h->clock_ns};

    h->lag_ns = applied < last ? h->clock_ns - h->marks[h->marks_first % HEALTH_MARKS].ns : 0;
    if (child != NULL && child->stuck_ns > h->lag_ns) h->lag_ns = child->stuck_ns;
    if (node_machine_is_late(node) != was_late) node_reports_soon(node);
}

uint64_t node_apply_lag_ns(const struct node *node)
{
    return node->health->lag_ns;
}

/* A follower's commit index ends with its own log, so the leader's report must tell how far the cluster is. A new leader
 * knows that only when a block of its own term is committed. */
static void health_find_goal(struct node *node)
{
    const struct report_body *leader = health_leader_said(node);
    raft_index goal = raft_commit_index(node->raft);
    if (leader == NULL || raft_term_at(node->raft, goal) != raft_current_term(node->raft)) return;
    if (leader->condition.figures.commit > goal) goal = leader->condition.figures.commit;
    /* Any such index will do, so the lowest is kept: one false report does not last. */
    if (node->health->goal == 0 || goal < node->health->goal) node->health->goal = goal;
}

static bool health_votes(const struct node *node, raft_member id)
{
    const struct configuration_member *member = configuration_find(&node_configuration(node)->configuration, id);
    return member != NULL && member->role != CONFIGURATION_LEARNER;
}

/* Whether this voter and each voter that the leader hears also hear each other. Otherwise the two could not elect each
 * other, and a rolling restart must not go on. The leader must be known. */
static bool health_is_linked(const struct node *node)
{
    const struct member_news *own = node_news_of(node, node->options.self);
    const struct member_news *leader = node_news_of(node, node_leader(node));
    if (leader == own || !health_votes(node, own->id)) return true;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        const struct member_news *other = node_news_of(node, peer);
        if (other == own || !health_votes(node, other->id) || node_news_misses(leader, other->id)) continue;
        bool reads_messages = (other->said.condition.news.effects & PROBLEM_STOPS_LOG) == 0;
        if (!other->is_heard || (reads_messages && node_news_misses(other, own->id))) return false;
    }
    return true;
}

static void health_turn(struct node *node)
{
    struct node_health *h = node->health;
    if (node_is_alive(node)) health_measure_lag(node);
    if (node_is_alive(node) && (h->goal == 0 || h->goal > raft_commit_index(node->raft))) health_find_goal(node);
    if (!h->was_linked && h->goal != 0 && health_leader_said(node) != NULL) h->was_linked = health_is_linked(node);
    if (node->now_ns < h->opened_ns + (h->second + 1) * HEALTH_SECOND_NS) return;
    h->second = (node->now_ns - h->opened_ns) / HEALTH_SECOND_NS;

    h->interval = node_interval_take(node);
    h->idle_s = h->interval.flush.count == 0 ? h->idle_s + 1 : 0;
    if (h->idle_s == 0) h->flush_ns = h->interval.flush.p99_ns;
    h->slow_s = h->flush_ns > HEALTH_SLOW_FLUSH_NS && h->idle_s < HEALTH_IDLE_S ? h->slow_s + 1 : 0;
}

struct overview_figures node_health_figures(const struct node *node, const struct node_status *status)
{
    const struct node_health *h = node->health;
    const struct node_host *host = node_host_of(node);
    const struct node_gauges gauges = node_gauges_read(node);
    struct overview_figures ret = {
        .running_ms = node->now_ns > h->opened_ns ? (node->now_ns - h->opened_ns) / NODE_MS : 0,
        .leading_ms = status->raft.role == RAFT_LEADER ? node_leader_age_ns(node) / NODE_MS : 0,
        .term = status->raft.term,
        .commit = status->raft.commit,
        .durable = status->raft.durable_index,
        .apply_lag_us = h->lag_ns / 1000,
        .disk_free_bytes = host->data.free_bytes,
        .disk_total_bytes = host->data.size_bytes,
        .memory_bytes = host->memory_bytes + host->machine_memory_bytes,
        .commands_per_second = (uint32_t)h->interval.commands_per_s,
        .commit_p50_us = (uint32_t)((h->interval.commit.p50_ns + 999) / 1000),
        .commit_p99_us = (uint32_t)((h->interval.commit.p99_ns + 999) / 1000),
        .flush_p99_us = (uint32_t)((h->interval.flush.p99_ns + 999) / 1000),
        .processor_percent = (host->cpu_permille + 5) / 10,
        .queue_percent = (uint32_t)(gauges.queues[gauges.fullest].ratio * 100),
    };
    const char *queue = node_queue_names[gauges.fullest];
    text_printable(ret.version, sizeof ret.version, host->version, strlen(host->version));
    text_printable(ret.machine_version, sizeof ret.machine_version, status->version.text, strlen(status->version.text));
    text_printable(ret.queue, sizeof ret.queue, queue, strlen(queue));
    text_printable(ret.monitor, sizeof ret.monitor, host->monitor, strlen(host->monitor));
    return ret;
}

bool node_machine_has_caught_up(const struct node *node)
{
    return node->health->goal != 0 && node_machine_reached(node).index >= node->health->goal;
}

bool node_health_catches_up(const struct node *node, const struct node_status *status)
{
    const struct node_health *h = node->health;
    return h->goal == 0 || status->runner.applied_index < h->goal || status->raft.durable_index < h->goal ||
           h->lag_ns >= HEALTH_NOT_READY_NS;
}

/* The last warning of a problem that stops this node's log or machine; NULL = there is none. */
static const char *health_stopped_by(const struct node_status *status)
{
    for (uint32_t i = status->warning_count; i-- > 0;)
        if (status->warned[i].peer == NODE_WARNING_OWN && problem_kinds[status->warned[i].code].effects != 0)
            return status->warnings[i];
    return NULL;
}

const char *node_health_not_ready(struct node *node, const struct node_status *status)
{
    const char *problem = health_stopped_by(status);
    const struct report_body *leader = health_leader_said(node);
    if (node->failed != 0) return node->failed_why;
    if (problem != NULL) return memcpy(node->health->not_ready, problem, NODE_WARNING_BYTES);
    if (node_removal_is_known(node)) return "no member of the cluster any more: it was removed";
    if (node->stopping) return "draining";
    if (node->leader == 0)
        return node_peers_move_advice(node) != NULL ? node_peers_move_advice(node) : "no leader is known";
    if (!status->runner.started) return "the machine is starting";
    if (node_health_catches_up(node, status)) return "catching up";
    /* Only once after a start: a link that breaks later must not take two working nodes from their clients. */
    if (!node->health->was_linked)
        return "this node and another running voter do not hear each other yet; see `lockstep status`";
    if (leader == NULL) return NULL;
    if (node_news_misses(node_news_of(node, node_leader(node)), node->identity.member_id))
        return "the leader does not hear this node; check the network to the leader's peer address";
    return leader->condition.news.refuses ? "the leader cannot serve commands; see `lockstep status`" : NULL;
}

static void health_check_space(struct node_status *ret, struct disk_space space, uint64_t needed_bytes,
                               const char *directory)
{
    if (space.size_bytes == 0 || (space.free_bytes >= space.size_bytes / 10 && space.free_bytes >= needed_bytes))
        return;
    node_warn(ret, PROBLEM_DISK_LOW, "this node has %s of disk left in %s%s", text_about_bytes(space.free_bytes).text,
              directory, space.free_bytes < needed_bytes ? ", less than a snapshot needs" : "");
}

static const char *health_lag_cause(const struct node *node, const struct node_status *status)
{
    if (status->runner.at_end) return "its machine changes to another version";
    if (node_machine_is_starting(node)) return "its machine has started again and replays the log";
    if (status->runner.applied_index < status->raft.commit || status->runner.call.kind != CALL_NONE)
        return "its machine has not finished the committed commands";
    if (status->raft.role != RAFT_LEADER) return "it lacks log entries that the leader has applied";
    return node_upgrade_holds_commands(node) ? "an upgrade holds commands back" : "no majority has stored the commands";
}

static void health_status(const struct node *node, struct node_status *ret)
{
    static const enum node_queue limits[] = {NODE_QUEUE_CONNECTIONS, NODE_QUEUE_DESCRIPTORS, NODE_QUEUE_SESSIONS};
    const struct node_health *h = node->health;
    const struct node_gauges gauges = node_gauges_read(node);
    struct node_owner_warning owners[NODE_OWNER_WARNINGS_MAX];
    size_t count = node->owner.warnings != NULL ? node->owner.warnings(node->owner.context, owners) : 0;
    for (size_t i = 0; i < count; i++) node_warn(ret, owners[i].code, "%s", owners[i].line);
    for (size_t i = 0; i < sizeof limits / sizeof limits[0]; i++) {
        const struct queue_use *use = &gauges.queues[limits[i]];
        if (use->ratio > 0.9)
            node_warn(ret, PROBLEM_CLIENTS_FULL, "this node has %s of %s %s", text_write_count(use->used).text,
                      text_write_count(use->limit).text, node_queue_names[limits[i]]);
    }
    if (health_stopped_by(ret) != NULL) return; /* the problems below would only repeat that problem */
    uint64_t used_bytes = node_host_of(node)->machine_allocated_bytes, limit_bytes = node->options.memory_bytes;
    if (limit_bytes != 0 && used_bytes > limit_bytes / 10 * 9)
        node_warn(ret, PROBLEM_MEMORY_LOW, "the machine uses %s, and runner.memory is %s",
                  text_about_bytes(used_bytes).text, text_about_bytes(limit_bytes).text);
    health_check_space(ret, node_host_of(node)->data, ret->storage.snapshot_bytes, node->options.data_directory);
    health_check_space(ret, node_host_of(node)->journal, 0, node->options.journal_directory);
    if (h->slow_s >= HEALTH_SLOW_S)
        node_warn(ret, PROBLEM_DISK_SLOW, "this node needs %" PRIu64 " ms to flush", h->flush_ns / NODE_MS);
    if (h->lag_ns >= HEALTH_BEHIND_NS)
        node_warn(ret, PROBLEM_BEHIND, "this node is %s behind: %s", text_about_duration(h->lag_ns / NODE_MS).text,
                  health_lag_cause(node, ret));
}

static int health_open(struct node *node)
{
    node->health->opened_ns = node_clock_ns(node);
    return 0;
}

const struct node_part node_health_part = {
    .state = NODE_STATE(health), .open = health_open, .turn = health_turn, .status = health_status};
