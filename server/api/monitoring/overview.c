/* SPDX-License-Identifier: Apache-2.0 */
/* overview.c - the Overview RPC and GET /status.json. Thread: loop.
 * This file only converts the node's overview; the node evaluates health. The message lives on the stack and points
 * into the node's memory, so it must be serialized before the next call into the node.
 *
 * protobuf-c messages consist of pointers, and a repeated field is an array of pointers. A struct view provides the
 * storage for all of them, so that building the response allocates nothing. Each view_ function fills one section,
 * and the same message is then encoded for gRPC or written as JSON. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/clock.h"
#include "proto/api/shard_map.h"
#include "base/text.h"
#include "proto/json.h"
#include "proto/admin.pb-c.h"
#include "server/api/monitoring/monitoring.h"
#include "server/node/health/overview.h"
#include "transport/tcp/tcp.h"

enum {
    VIEW_FORMAT = 1,
    VIEW_CLIENTS_MAX = 30,
    VIEW_NOTES_MAX = RAFT_MEMBERS_MAX + CONFINEMENTS + 3,
    VIEW_HEX_BYTES = 33
};
enum { VIEW_URL_BYTES = NODE_ADDRESS_BYTES_MAX + 16 };

enum { VIEW_PHASES_MAX = LOCKSTEP_TYPES_MAX * LOCKSTEP_PHASES_MAX };

struct view_application {
    Lockstep__V1__Application message;
    Lockstep__V1__Shard shard;
    Lockstep__V1__Backfill backfills[APPLICATION_BACKFILLS_MAX], *backfill_list[APPLICATION_BACKFILLS_MAX];
    Lockstep__V1__MappedShard map[APPLICATION_SHARDS_MAX], *map_list[APPLICATION_SHARDS_MAX];
    Lockstep__V1__JobQueue queues[APPLICATION_QUEUES_MAX], *queue_list[APPLICATION_QUEUES_MAX];
    Lockstep__V1__EntityType types[LOCKSTEP_TYPES_MAX], *type_list[LOCKSTEP_TYPES_MAX];
    Lockstep__V1__EntityPhase phases[VIEW_PHASES_MAX], *phase_list[VIEW_PHASES_MAX];
};

struct view_call_list {
    Lockstep__V1__ListedCall calls[LISTED_CALLS_MAX], *list[LISTED_CALLS_MAX];
};

struct view_calls {
    Lockstep__V1__Calls message;
    Lockstep__V1__MethodCalls methods[PROFILE_METHODS_MAX], *method_list[PROFILE_METHODS_MAX];
    struct view_call_list faults, slow;
};

struct view_metrics {
    struct metric values[METRICS_MAX];
    Lockstep__V1__MachineMetric messages[METRICS_MAX], *list[METRICS_MAX];
};

/* A response, and all that it points to. */
struct view {
    struct api *api;
    const struct overview *overview;
    Lockstep__V1__OverviewResponse response;
    Lockstep__V1__ClusterHealth health;
    Lockstep__V1__ClusterView cluster;
    char machine_sha256[sizeof(struct version_hex)];
    Lockstep__V1__Problem problems[OVERVIEW_PROBLEMS_MAX], *problem_list[OVERVIEW_PROBLEMS_MAX];
    Lockstep__V1__NodeView nodes[RAFT_MEMBERS_MAX], *node_list[RAFT_MEMBERS_MAX];
    Lockstep__V1__ClusterEvent events[EVENT_LOG_MAX], *event_list[EVENT_LOG_MAX];
    Lockstep__V1__ClientView clients[VIEW_CLIENTS_MAX], *client_list[VIEW_CLIENTS_MAX];
    Lockstep__V1__History history;
    uint64_t columns[14][OVERVIEW_ROWS_MAX];
    char notes[VIEW_NOTES_MAX][192], *note_list[VIEW_NOTES_MAX];
    char pages[RAFT_MEMBERS_MAX][VIEW_URL_BYTES];
    char client_names[VIEW_CLIENTS_MAX][QUOTA_CLIENT_BYTES];
    char hex[1 + 3 * RAFT_MEMBERS_MAX][VIEW_HEX_BYTES]; /* the cluster's id; each node's id and two hashes */
    unsigned hex_count;
    struct view_calls calls;

    /* These must be last: they are large, so view_fill() does not zero them. */
    struct view_application application;
    struct view_metrics metrics;
};

/* --- values --- */

const char *member_role_text(unsigned role)
{
    switch (role) {
    case CONFIGURATION_VOTER: return "voter";
    case CONFIGURATION_LEARNER: return "learner";
    case CONFIGURATION_INCOMING: return "joining";
    case CONFIGURATION_OUTGOING: return "demoted";
    case CONFIGURATION_LEAVING: return "leaving";
    default: return "";
    }
}

/* Format an id in the view's next free text buffer. The id 0, meaning unknown, gives an empty string. */
static char *view_id(struct view *view, uint64_t id)
{
    char *text = view->hex[view->hex_count++];
    if (id != 0) snprintf(text, VIEW_HEX_BYTES, "%016" PRIx64, id);
    return text;
}

static char *view_hash(struct view *view, struct lockstep_hash hash)
{
    char *text = view->hex[view->hex_count++];
    if ((hash.high | hash.low) != 0) snprintf(text, VIEW_HEX_BYTES, "%016" PRIx64 "%016" PRIx64, hash.high, hash.low);
    return text;
}

/* The node reports ages. Convert one to a wall-clock time on this host. */
static uint64_t view_time_ms(const struct view *view, uint64_t age_ms)
{
    return view->response.time_ms - MIN(age_ms, view->response.time_ms);
}

static char *view_name(const struct view *view, unsigned node)
{
    return response_text(node != OVERVIEW_NOBODY ? view->overview->nodes[node].listed.name : "");
}

static char *view_level(enum problem_level level)
{
    return response_text(problem_level_names[level]);
}

/* --- parts --- */

static void view_health(struct view *view)
{
    Lockstep__V1__ClusterHealth *to = &view->health;
    view->response.health = to;
    lockstep__v1__cluster_health__init(to);
    to->level = view_level(view->overview->level);
    to->text = response_text(view->overview->headline);
    to->sentence = response_text(view->overview->sentence);
}

static void view_cluster(struct view *view)
{
    static const char *const durabilities[] = {"", "fsync", "os"};
    const struct overview *from = view->overview;
    const struct node_options *options = node_options_of(view->api->node);
    struct node_status *status = &view->api->status;

    Lockstep__V1__ClusterView *to = &view->cluster;
    view->response.cluster = to;
    lockstep__v1__cluster_view__init(to);
    to->name = response_text(options->cluster);
    to->id = view_id(view, node_cluster_id(view->api->node));
    to->machine = response_text(options->plugin->name);
    to->machine_version = status->version.text;
    to->machine_runtime = status->version.runtime.text;
    to->machine_sha256 = strcpy(view->machine_sha256, version_hex(&status->version.id).text);

    if (from->backups.newest_ms != 0) to->backup_ms = view_time_ms(view, from->backups.newest_ms);
    to->backup_is_continuous =
        from->backups.continuous_ms != 0 && from->backups.continuous_ms == from->backups.newest_ms;
    to->durability = response_text(durabilities[api_durability(view->api)]);
    to->version = response_text(options->build.version);
    to->build_commit = response_text(options->build.commit);
    to->format_level = status->format_level;

    to->term = status->raft.term;
    to->leader = view_name(view, from->leader);
    if (from->leader != OVERVIEW_NOBODY) to->leader_since_ms = view_time_ms(view, from->leader_ms);
    to->voters = from->voters;
    to->may_fail = from->may_fail;
    to->configuration = status->configuration_index;
    to->joint = status->joint;
    to->change = status->change;
}

static void view_problems(struct view *view)
{
    view->response.problems = view->problem_list;
    view->response.n_problems = view->overview->problem_count;
    for (size_t i = 0; i < view->response.n_problems; i++) {
        const struct overview_problem *from = &view->overview->problems[i];
        Lockstep__V1__Problem *to = &view->problems[i];
        view->problem_list[i] = to;
        lockstep__v1__problem__init(to);
        to->code = response_text(from->name);
        to->level = view_level(from->level);
        to->node = view_name(view, from->node);
        to->since_ms = view_time_ms(view, from->age_ms);
        to->text = response_text(from->text);
        to->advice = response_text(from->advice);
        to->command = response_text(from->command);
    }
}

/* Add an empty note to the response, and return the buffer for the text. */
static char *view_note(struct view *view)
{
    size_t i = view->response.n_notes++;
    view->note_list[i] = view->notes[i];
    return view->notes[i];
}

/* List the nodes that lack full confinement (X12). This is a note and not a problem, because it is permanent, and
 * follows from the operator's choice of setting or kernel. */
static void view_note_confinement(struct view *view, enum confinement confinement)
{
    const struct overview *o = view->overview;
    char *note = NULL;

    for (const struct overview_node *node = o->nodes; node < o->nodes + o->node_count; node++) {
        if (node->confinement != confinement) continue;
        if (note == NULL) {
            note = view_note(view);
            snprintf(note, sizeof *view->notes, "%s on", confinement_gap(confinement));
        } else {
            text_append(note, sizeof *view->notes, ",");
        }
        text_append(note, sizeof *view->notes, " %s", node->listed.name);
    }
    if (note != NULL) text_append(note, sizeof *view->notes, ".");
}

static void view_notes(struct view *view)
{
    enum { NOTED_LAG_BYTES = 1 << 20 };
    const struct node_status *status = &view->api->status;
    const struct node_options *options = node_options_of(view->api->node);
    const struct transport_observers *observers = &status->observers;

    view->response.notes = view->note_list;
    for (enum confinement gap = CONFINEMENT_OFF; gap < CONFINEMENTS; gap++) view_note_confinement(view, gap);

    /* Only a note, because the configured file may well be older than the active version (U1). */
    if (status->may_upgrade) {
        snprintf(view_note(view), sizeof *view->notes,
                 "The members' configured file, version %s (%.12s), is not active. If that file is the newer one, run:",
                 options->plugin->version, version_hex(&options->plugin->file.id).text);
        snprintf(view_note(view), sizeof *view->notes, "$ lockstep machine upgrade --configured");
    }

    for (unsigned peer = 0; peer < options->member_count; peer++) {
        if (status->members[peer].lag_bytes < NOTED_LAG_BYTES && status->members[peer].lapped == 0) continue;

        /* On the link to the leader, this node is the one that reads the ring. */
        const char *reader = peer == status->leader_peer ? view->response.node : options->members[peer].name;
        snprintf(view_note(view), sizeof *view->notes,
                 "%s: %" PRIu64 " bytes behind in shared memory, lapped %" PRIu64 " times", reader,
                 status->members[peer].lag_bytes, status->members[peer].lapped);
    }

    if (observers->count == 0) return;
    snprintf(view_note(view), sizeof *view->notes,
             "%s: %" PRIu32 " %s, at most %" PRIu64 " bytes behind, lapped %" PRIu64 " times", view->response.node,
             observers->count, observers->count == 1 ? "observer" : "observers", observers->lag_bytes,
             observers->lapped);
}

static void view_figures(const struct view *view, const struct overview_figures *from, Lockstep__V1__NodeView *to)
{
    to->version = response_text(from->version);
    to->build_commit = response_text(from->build_commit);
    to->machine_version = response_text(from->machine_version);
    if (from->running_ms != 0) to->started_ms = view_time_ms(view, from->running_ms);
    to->term = from->term;
    to->commit = from->commit;
    to->durable = from->durable;
    to->apply_lag_us = from->apply_lag_us;
    to->disk_free_bytes = from->disk_free_bytes;
    to->disk_total_bytes = from->disk_total_bytes;
    to->memory_bytes = from->memory_bytes;
    to->flush_p99_us = from->flush_p99_us;
}

/* The URL of a node's dashboard. Prefer the monitor port, unless that port is on another host's loopback. */
static char *view_page(const struct view *view, const struct overview_node *node, char url[VIEW_URL_BYTES])
{
    const struct tls_policy *tls = view->api->options.tls;
    const char *monitor = node->figures.monitor, *monitor_port = strrchr(monitor, ':');
    const char *client = node->listed.client, *client_port = strrchr(client, ':');
    if (client_port == NULL) return url;

    /* A monitor port on a wildcard address is reachable at the host of the client address. */
    if (monitor_port == NULL || (tcp_address_is_loopback(monitor) && !tcp_address_is_loopback(client)))
        text_append(url, VIEW_URL_BYTES, "%s://%s/", tls != NULL && tls->clients == TLS_REQUIRE ? "https" : "http",
                    client);
    else if (tcp_address_is_any(monitor))
        text_append(url, VIEW_URL_BYTES, "http://%.*s%s/", (int)(client_port - client), client, monitor_port);
    else
        text_append(url, VIEW_URL_BYTES, "http://%s/", monitor);
    return url;
}

static void view_nodes(struct view *view)
{
    view->response.nodes = view->node_list;
    view->response.n_nodes = view->overview->node_count;
    for (size_t i = 0; i < view->response.n_nodes; i++) {
        const struct overview_node *from = &view->overview->nodes[i];
        Lockstep__V1__NodeView *to = &view->nodes[i];
        view->node_list[i] = to;
        lockstep__v1__node_view__init(to);

        to->name = response_text(from->listed.name);
        to->id = view_id(view, from->id);
        to->client = response_text(from->listed.client);
        to->peer = response_text(from->listed.peer);
        to->page = view_page(view, from, view->pages[i]);
        to->member = response_text(member_role_text(from->member));
        to->priority = from->priority;

        to->state = response_text(from->state);
        to->level = view_level(from->level);
        to->note = response_text(from->note);
        to->reachable = from->is_heard;
        to->heard_ms = view_time_ms(view, from->heard_ms);
        to->role = response_text(from->role);
        to->path = response_text(from->path);

        to->applied = from->applied;
        to->state_hash = view_hash(view, from->hashes.state);
        to->reply_hash = view_hash(view, from->hashes.replies);
        to->hash_index = from->hashes.index;
        to->same = from->is_same;
        to->allows_shards = from->allows_shards;
        view_figures(view, &from->figures, to);
    }
}

static void view_events(struct view *view)
{
    view->response.events = view->event_list;
    view->response.n_events = view->overview->event_count;
    for (size_t i = 0; i < view->response.n_events; i++) {
        const struct logged_event *from = &view->overview->events[i];
        Lockstep__V1__ClusterEvent *to = &view->events[i];
        view->event_list[i] = to;
        lockstep__v1__cluster_event__init(to);
        to->seq = from->seq;
        to->time_ms = view_time_ms(view, from->age_ms);
        to->level = view_level(from->level);
        to->node = response_text(from->node);
        to->text = response_text(from->text);
    }
}

/* Add the rows of the dashboard's charts, starting at row number `since`.
 *
 * The node counts rows from 0 at every start. After a restart, an open dashboard's `since` would name an unrelated
 * row, so clients see row numbers with a per-process base added. The base is a timestamp in microseconds, which
 * JavaScript can still represent exactly. */
static void view_history(struct view *view, uint64_t since)
{
    const struct overview *from = view->overview;
    uint64_t *base = &view->api->history_base;
    if (*base == 0) *base = view->response.time_ms * 1000;

    /* If `since` is too old or from another process, return all rows. */
    uint64_t first = since - *base;
    if (first < from->rows_first || first > from->rows_next) first = from->rows_first;
    size_t count = from->rows_next - first;

    Lockstep__V1__History *to = &view->history;
    view->response.history = to;
    lockstep__v1__history__init(to);
    to->first = *base + first;
    to->next = to->first + count;

#define COLUMN(number, name)                                                                                           \
    for (to->name = view->columns[number]; to->n_##name < count; to->n_##name++)                                       \
    to->name[to->n_##name] = from->rows[(first + to->n_##name) % OVERVIEW_ROWS_MAX].name
    COLUMN(0, commands);
    COLUMN(1, commit_p50_us);
    COLUMN(2, commit_p99_us);
    COLUMN(3, flush_p99_us);
    COLUMN(4, apply_lag_us);
    COLUMN(5, leader);
    COLUMN(6, queries);
    COLUMN(7, rejections);
    COLUMN(8, faults);
    COLUMN(9, flushed_bytes);
    COLUMN(10, compacted_bytes);
    COLUMN(11, stalled_us);
    COLUMN(12, sstables);
    COLUMN(13, expirations);
#undef COLUMN
}

static void view_clients(struct view *view)
{
    struct quota_use largest[VIEW_CLIENTS_MAX];
    view->response.clients = view->client_list;
    view->response.n_clients = quotas_largest(&view->api->quotas, largest, VIEW_CLIENTS_MAX);
    for (size_t i = 0; i < view->response.n_clients; i++) {
        const struct quota *from = largest[i].quota;
        Lockstep__V1__ClientView *to = &view->clients[i];
        view->client_list[i] = to;
        lockstep__v1__client_view__init(to);
        to->name = view->client_names[i];
        text_printable(to->name, QUOTA_CLIENT_BYTES, from->client, strlen(from->client));
        to->connections = from->used[QUOTA_CONNECTIONS];
        to->streams = from->used[QUOTA_STREAMS];
        to->commands = from->commands.pending;
        to->queries = from->used[QUOTA_QUERIES];
        to->memory_bytes = from->memory.bytes + from->held_bytes;
        to->quota = response_text(largest[i].limit);
        to->quota_percent = largest[i].percent;
    }
}

static void view_types(struct view_application *view, const struct application *figures)
{
    size_t phase_count = 0;
    view->message.types = view->type_list;
    view->message.n_types = figures->totals.type_count;
    for (size_t i = 0; i < view->message.n_types; i++) {
        const struct application_type *from = &figures->types[i];
        Lockstep__V1__EntityType *to = &view->types[i];
        view->type_list[i] = to;
        lockstep__v1__entity_type__init(to);
        to->name = response_text(from->name);
        to->entities = from->entities;
        to->stopped = from->stopped;

        to->phases = &view->phase_list[phase_count];
        for (; to->n_phases < from->phase_count; to->n_phases++) {
            Lockstep__V1__EntityPhase *phase = &view->phases[phase_count++];
            to->phases[to->n_phases] = phase;
            lockstep__v1__entity_phase__init(phase);
            phase->name = response_text(from->phases[to->n_phases].name);
            phase->entities = from->phases[to->n_phases].entities;
        }
    }
}

/* Add the queues that have a problem, or the other queues. */
static void view_queues(struct view *view, bool with_problem)
{
    const struct overview_application *application = &view->overview->application;
    Lockstep__V1__Application *message = &view->application.message;
    for (size_t i = 0; i < application->figures->totals.queue_count; i++) {
        const struct application_queue *from = &application->figures->queues[i];
        if ((from->failed > 0 || application->queues[i].is_stuck) != with_problem) continue;

        Lockstep__V1__JobQueue *to = &view->application.queues[i];
        message->queues[message->n_queues++] = to;
        lockstep__v1__job_queue__init(to);
        to->name = response_text(from->name);
        to->jobs = from->jobs;
        to->waiting = from->waiting;
        to->failed = from->failed;
        if (from->jobs > 0) to->oldest_ms = view_time_ms(view, application->queues[i].age_ms);
        to->stuck = application->queues[i].is_stuck;
    }
}

/* Whether a comma-separated list has the client address of a member of this cluster. */
static bool view_names_a_member(const struct view *view, const char *endpoints)
{
    const struct node_member_options *members = node_options_of(view->api->node)->members;
    for (const char *at = endpoints; *at != 0; at += strspn(at, ",")) {
        const size_t length = strcspn(at, ",");
        for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
            if (strlen(members[peer].client) == length && strncmp(at, members[peer].client, length) == 0) return true;
        at += length;
    }
    return false;
}

/* Whether the shard map may be that of the application from which this node was copied. The command line would follow
 * it to the original shards (SH14). A recovered copy is fenced only once its state machine has reached the recovery,
 * and a halted one never does. Until then, its map has other addresses for this shard. */
static bool view_map_may_be_foreign(const struct view *view, const struct application *figures)
{
    if (node_may_be_copy(view->api->node)) return true;

    for (size_t i = 0; i < figures->totals.map_row_count; i++) {
        const struct application_map_row *row = &figures->map_rows[i];
        if (row->number == figures->totals.shard.number) return !view_names_a_member(view, row->endpoints);
    }
    return false;
}

static void view_shard(struct view *view, const struct application *figures)
{
    const struct tls_policy *tls = view->api->options.tls;
    const struct application_shard *from = &figures->totals.shard;

    /* These values come from the state machine process, so keep them within the tables of names. */
    const uint64_t mode = from->mode % pb_shard_mode.count;
    const uint64_t status = figures->totals.shard_status % pb_shard_status.count;

    Lockstep__V1__Shard *to = &view->application.shard;
    view->application.message.shard = to;
    lockstep__v1__shard__init(to);
    to->number = (uint32_t)from->number;
    to->shards = (uint32_t)from->shards;
    to->mode = response_text(mode == SHARD_MODE_SERVING && status > SHARD_STATUS_ACTIVE ? pb_shard_status.names[status]
                                                                                        : pb_shard_mode.names[mode]);
    to->buckets = (uint32_t)from->buckets;
    to->moves = (uint32_t)from->moves;
    to->outbox_messages = from->outbox_messages;
    to->outbox_bytes = from->outbox_bytes;
    to->tls_required = tls != NULL && tls->clients == TLS_REQUIRE;

    /* Nobody routes by the map of a fenced shard, and its operator needs to see the old addresses. */
    if (mode != SHARD_MODE_FENCED && view_map_may_be_foreign(view, figures)) return;

    for (to->map = view->application.map_list; to->n_map < figures->totals.map_row_count; to->n_map++) {
        const struct application_map_row *row = &figures->map_rows[to->n_map];
        Lockstep__V1__MappedShard *shard = &view->application.map[to->n_map];
        to->map[to->n_map] = shard;
        lockstep__v1__mapped_shard__init(shard);
        shard->number = row->number;
        shard->buckets = row->buckets;
        shard->endpoints = response_text(row->endpoints);
    }
}

static void view_backfills(struct view_application *view, const struct application *figures)
{
    if (application_import(figures) != NULL) return; /* it is among the problems */

    view->message.backfills = view->backfill_list;
    view->message.n_backfills = figures->backfill_count;

    for (size_t i = 0; i < figures->backfill_count; i++) {
        const struct application_backfill *from = &figures->backfills[i];
        Lockstep__V1__Backfill *to = &view->backfills[i];
        view->backfill_list[i] = to;

        lockstep__v1__backfill__init(to);
        to->name = response_text(from->name);
        to->done = from->done;
        to->total = from->total;
        to->stopped = from->is_stopped == BACKFILL_FAILED;
        to->needs_space = from->is_stopped == BACKFILL_NEEDS_SPACE;
    }
}

static void view_application(struct view *view)
{
    const struct overview_application *from = &view->overview->application;
    if (from->figures == NULL) return;

    const struct application_totals *totals = &from->figures->totals;
    Lockstep__V1__Application *to = &view->application.message;
    view->response.application = to;
    lockstep__v1__application__init(to);
    to->index = from->figures->index;
    to->bytes = totals->bytes;
    to->quota_bytes = totals->quota_bytes;
    to->managed = totals->is_managed != 0;
    to->keys = totals->keys;
    to->jobs = totals->jobs;
    to->failed_jobs = totals->failed_jobs;
    to->dead_letters = totals->dead_letters;
    to->waiting_messages = totals->waiting_messages;
    if (totals->waiting_messages > 0) to->oldest_message_ms = view_time_ms(view, from->messages.age_ms);
    if (totals->shard.number != 0) view_shard(view, from->figures);

    to->queues = view->application.queue_list;
    to->queues_left_out = totals->queues_left_out;

    /* List the queues that have a problem first. */
    view_queues(view, true);
    view_queues(view, false);
    view_types(&view->application, from->figures);
    view_backfills(&view->application, from->figures);
}

static int view_compare_methods(const void *left, const void *right)
{
    const Lockstep__V1__MethodCalls *a = *(Lockstep__V1__MethodCalls *const *)left;
    const Lockstep__V1__MethodCalls *b = *(Lockstep__V1__MethodCalls *const *)right;

    if ((a->faulted > 0) != (b->faulted > 0)) return a->faulted > 0 ? -1 : 1;
    if (a->spent_us != b->spent_us) return a->spent_us > b->spent_us ? -1 : 1;
    return strcmp(a->name, b->name);
}

static void view_methods(struct view_calls *view, const struct call_profile *profile)
{
    view->message.methods = view->method_list;
    for (size_t i = 0; i < profile->method_count; i++) {
        const struct profiled_method *from = &profile->methods[i];
        const bool has_unserved = (from->unserved[UNSERVED_REJECTED] | from->unserved[UNSERVED_EXPIRED]) != 0;
        if (!method_was_called(from) && !has_unserved) continue;

        Lockstep__V1__MethodCalls *to = &view->methods[i];
        view->method_list[view->message.n_methods++] = to;
        lockstep__v1__method_calls__init(to);
        to->name = response_text(from->key.name);
        to->kind = response_text(profile_kind_names[from->key.kind]);
        to->ok = from->totals.calls[PROFILE_OK];
        to->rejected_by_node = from->unserved[UNSERVED_REJECTED];
        to->rejected = from->totals.calls[PROFILE_REJECTED] + to->rejected_by_node;
        to->expired = from->unserved[UNSERVED_EXPIRED];
        to->faulted = from->totals.calls[PROFILE_FAULTED];
        to->spent_us = from->totals.spent_ns / 1000;
    }

    qsort(view->method_list, view->message.n_methods, sizeof *view->method_list, view_compare_methods);
}

static Lockstep__V1__ListedCall **view_listed_calls(const struct view *view, const struct latest_calls *list,
                                                    struct view_call_list *ret)
{
    for (size_t i = 0; i < list->count; i++) {
        const struct listed_call *from = &list->of[i];
        Lockstep__V1__ListedCall *to = &ret->calls[i];
        ret->list[i] = to;
        lockstep__v1__listed_call__init(to);
        to->method = response_text(from->method->key.name);
        to->kind = response_text(profile_kind_names[from->method->key.kind]);
        to->position = from->record.position;
        to->last_position = from->record.last_position;
        to->count = from->count;
        to->spent_us = from->record.spent_ns / 1000;
        to->replayable = from->record.index > view->overview->calls->snapshot_index;
        if (listed_call_is_local(from)) to->node = from->node[0] != 0 ? response_text(from->node) : view->response.node;
        if (view->calls.message.has_texts) to->text = response_text(from->text);

        /* Prefer the log time, because a replica that catches up runs commands long after their clients. */
        const uint64_t age_ms = (view->overview->calls->collected_ns - from->seen_ns) / API_MS;
        to->time_ms = from->record.time_ns != 0 ? from->record.time_ns / API_MS : view_time_ms(view, age_ms);
    }

    return ret->list;
}

/* The text of a fault may quote a command or the state, so it has the permissions and the audit of raw state (F13).
 * The dashboard polls, so only a connection's first read is recorded. */
static bool view_grant_fault_texts(struct connection *reader, const struct latest_calls *faults)
{
    const unsigned needed = PERMISSION_READ | PERMISSION_OPERATE;
    if ((admission_unlimited_permissions(reader) & needed) != needed) return false;
    if (faults->count == 0 || reader->has_read_faults) return true;

    const int rc =
        admission_use_permission(reader, PERMISSION_OPERATE, rpc_path(RPC_OVERVIEW), "query", slice_of("fault texts"));
    reader->has_read_faults = rc == 0;
    return reader->has_read_faults;
}

static void view_profile(struct view *view, struct connection *reader)
{
    const struct call_profile *profile = view->overview->calls;
    Lockstep__V1__Calls *to = &view->calls.message;
    view->response.calls = to;
    lockstep__v1__calls__init(to);
    to->has_texts = reader != NULL && view_grant_fault_texts(reader, &profile->faulted);

    to->resolving = profile->is_resolving;

    view_methods(&view->calls, profile);
    to->n_faults = profile->faulted.count;
    to->faults = view_listed_calls(view, &profile->faulted, &view->calls.faults);
    to->n_slow = profile->slow.count;
    to->slow = view_listed_calls(view, &profile->slow, &view->calls.slow);
}

static void view_machine_metrics(struct view *view)
{
    struct view_metrics *metrics = &view->metrics;
    view->response.machine_metrics = metrics->list;
    view->response.n_machine_metrics = node_machine_metrics(view->api->node, metrics->values);

    for (size_t i = 0; i < view->response.n_machine_metrics; i++) {
        Lockstep__V1__MachineMetric *to = &metrics->messages[i];
        metrics->list[i] = to;
        lockstep__v1__machine_metric__init(to);
        to->name = metrics->values[i].key.name;
        to->type = metrics->values[i].key.type;
        to->value = metrics->values[i].value;
    }
}

/* Build the whole response in *ret. The history, the clients and the calls are included only on request. Without a
 * reader, faults have no texts. */
static void view_fill(struct api *api, const Lockstep__V1__OverviewRequest *request, struct connection *reader,
                      struct view *ret)
{
    node_status_read(api->node, &api->status);
    memset(ret, 0, offsetof(struct view, application));
    ret->api = api;
    ret->overview = node_overview(api->node);

    lockstep__v1__overview_response__init(&ret->response);
    ret->response.format = VIEW_FORMAT;
    ret->response.time_ms = clock_read_ns(CLOCK_REALTIME) / API_MS;
    ret->response.node = view_name(ret, ret->overview->self);

    view_health(ret);
    view_cluster(ret);
    view_problems(ret);
    view_notes(ret);
    view_nodes(ret);
    view_events(ret);
    view_application(ret);
    if (request->history) view_history(ret, request->since);
    if (request->clients) view_clients(ret);
    if (request->calls) view_profile(ret, reader);
    if (request->calls) view_machine_metrics(ret);
}

/* --- entry points --- */

static void overview_message(struct call *call, const uint8_t *bytes, size_t n)
{
    const Lockstep__V1__OverviewRequest *request =
        call_request(call, &lockstep__v1__overview_request__descriptor, bytes, n);
    if (request == NULL) return;
    struct view view;
    view_fill(call->connection->api, request, call->connection, &view);
    call_respond(call, &view.response.base);
}

const struct method method_overview = {.message = overview_message};

int http_status_json(struct connection *connection, const struct http1_request *http, struct buffer *body)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    request.since = UINT64_MAX; /* no parameter: omit the history */

    struct slice since = {http->query, http->query_bytes};
    if (since.size > 0) {
        const bool has_key = slice_take(&since, "since=");
        request.since = slice_to_number(since);

        /* slice_to_number() also returns 0 for malformed text. */
        if (!has_key || (request.since == 0 && !slice_is(since, "0"))) {
            buffer_print(body, "the only parameter is since, which is 0, or history.next of the previous answer\n");
            return 400;
        }
    }
    request.history = request.calls = request.since != UINT64_MAX;

    struct view view;
    view_fill(connection->api, &request, connection, &view);
    struct json json = json_to_buffer(body);
    json_message(&json, NULL, &view.response.base);
    return body->incomplete ? 500 : 200;
}

void overview_write_whole(struct api *api, struct buffer *to)
{
    Lockstep__V1__OverviewRequest request = LOCKSTEP__V1__OVERVIEW_REQUEST__INIT;
    struct view view;
    request.history = request.clients = request.calls = true;
    view_fill(api, &request, NULL, &view);
    struct json json = json_to_buffer(to);
    json_message(&json, NULL, &view.response.base);
}
