/* SPDX-License-Identifier: Apache-2.0 */
/* metrics.c - the body of /metrics, in the Prometheus text format. Thread: loop.
 * Values use base units, and counters end in _total. Help texts also appear in the reference manual, so each must
 * make sense on its own. Label cardinality is bounded by the number of members, METRICS_MAX, API_COUNTED_METHODS_MAX,
 * PROFILE_METHODS_MAX and struct application.
 *
 * Nothing is cached: each scrape reads the current values, and api_metrics_write() calls one function per group of
 * metrics. To add a metric, add a counter() or gauge() line to the matching group. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

#include "proto/api/shard_map.h"
#include "base/text.h"
#include "server/api/monitoring/monitoring.h"
#include "server/node/common/telemetry.h"
#include "server/node/health/overview.h"

static void metric_head(struct buffer *to, const char *type, const char *name, const char *help)
{
    buffer_print(to, "# HELP lockstep_%s %s\n# TYPE lockstep_%s %s\n", name, help, name, type);
}

static void line(struct buffer *to, const char *type, const char *name, const char *help, uint64_t value)
{
    metric_head(to, type, name, help);
    buffer_print(to, "lockstep_%s %" PRIu64 "\n", name, value);
}

static void metric_seconds(struct buffer *to, const char *type, const char *name, const char *help, uint64_t ns)
{
    metric_head(to, type, name, help);
    buffer_print(to, "lockstep_%s %.3f\n", name, (double)ns / 1e9);
}

/* A value under a metric_head(). `key` is the label's value, and needs no escaping. */
static void metric_labelled(struct buffer *to, const char *name, const char *label, const char *key, double value)
{
    buffer_print(to, "lockstep_%s{%s=\"%s\"} %.15g\n", name, label, key, value);
}

static void counter(struct buffer *to, const char *name, const char *help, uint64_t value)
{
    line(to, "counter", name, help, value);
}

static void gauge(struct buffer *to, const char *name, const char *help, uint64_t value)
{
    line(to, "gauge", name, help, value);
}

static void node_metrics(struct api *api, struct buffer *to)
{
    const struct node_status *s = &api->status;

    gauge(to, "is_leader", "1 if this node is the leader, otherwise 0.", s->raft.role == RAFT_LEADER);
    gauge(to, "ready", "1 if this node can serve commands and queries, otherwise 0.", s->ready);
    gauge(to, "term", "The current Raft term.", s->raft.term);

    gauge(to, "last_index", "Index of the last entry in this node's log.", s->raft.last_index);
    gauge(to, "commit_index", "Index of the last log entry that this node knows to be committed.", s->raft.commit);
    gauge(to, "durable_index", "Index of the last log entry that is durable on this node.", s->raft.durable_index);
    gauge(to, "stored_index", "Index of the last log entry stored in LMDB.", s->storage.stored);
    gauge(to, "base_index", "Index up to which the log has been compacted.", s->raft.base_index);
    gauge(to, "snapshot_index", "Index of the last log entry in the latest snapshot, or 0 if there is none.",
          s->storage.snapshot);
    gauge(to, "applied_index", "Index of the last log entry applied to the state machine.", s->runner.applied_index);
    gauge(to, "applied_position", "Position of the last command applied to the state machine.",
          s->runner.applied_position);

    gauge(to, "machine_stopped", "1 if the state machine is not running, otherwise 0.", !s->runner.started);
    gauge(to, "machine_stalled",
          "1 if a call into the state machine, other than a snapshot, has been running for 5 seconds or more, "
          "otherwise 0.",
          s->machine_is_slow);
    counter(to, "state_diverged_total",
            "Divergence alarms: this node's hashes differed from another member's, or differed in a replay.",
            s->counters.state_differs);

    gauge(to, "journal_bytes", "Size of the journal (the write-ahead log) on disk.", s->storage.journal_bytes);
    gauge(to, "journal_used_bytes", "Bytes of the journal that cannot be reused yet.", s->storage.journal_used_bytes);
    gauge(to, "snapshot_bytes", "Size of the latest snapshot on disk, or 0 if there is none.",
          s->storage.snapshot_bytes);
    metric_seconds(to, "gauge", "snapshot_timestamp_seconds",
                   "Log time of the latest snapshot as a Unix timestamp, or 0 if there is none.",
                   s->storage.snapshot_ns);

    counter(to, "commands_appended_total", "Commands that this node appended as leader.",
            s->counters.commands_appended);
    counter(to, "entries_appended_total", "Log entries that this node appended as leader.",
            s->counters.entries_appended);
    counter(to, "appended_bytes_total", "Bytes of log entries that this node appended as leader.",
            s->counters.bytes_appended);
    counter(to, "append_entries_sent_total", "AppendEntries messages sent to peers.", s->counters.append_entries_sent);
    counter(to, "elections_total", "Elections that this node started.", s->counters.elections);
    counter(to, "rejected_full_total", "Commands and queries rejected because the node was at capacity.",
            s->counters.rejected_full);
    counter(to, "frames_refused_total", "Frames from peers that were rejected as corrupt or malformed.",
            s->counters.frames_refused);
    counter(to, "terms_refused_total",
            "Messages from peers that were rejected because their term was implausibly high.",
            s->counters.terms_refused);

    counter(to, "flushes_total", "Journal flushes.", s->storage.flushes);
    counter(to, "journal_written_bytes_total", "Bytes written to the journal.", s->storage.bytes);
    counter(to, "lmdb_transactions_total", "LMDB transactions of the log store.", s->storage.transactions);

    counter(to, "commands_applied_total", "Commands applied to the state machine, excluding replays.",
            s->counters.commands_applied);
    counter(to, "commands_repeated_total", "Duplicate commands that were not applied again.", s->runner.repeated);
    metric_head(to, "counter", "commands_traced_total",
                "Commands in flight when a leader was lost, by the outcome that this node found in its log.");
    metric_labelled(to, "commands_traced_total", "outcome", "answered", (double)s->counters.traced_answered);
    metric_labelled(to, "commands_traced_total", "outcome", "not_appended", (double)s->counters.traced_not_appended);

    gauge(to, "sessions", "Open client sessions.", s->runner.sessions);
    gauge(to, "idempotency_keys", "Idempotency keys currently remembered, both dated and ordinary.", s->runner.keys);
    counter(to, "queries_total", "Queries answered by the state machine.", s->runner.queries);
}

struct label {
    char text[2 * LOCKSTEP_METHOD_PATH_BYTES_MAX + 2];
};

/* A label's value, escaped for Prometheus' text format: a quote in a name would make all metrics unreadable. */
static struct label label_of(const char *name)
{
    struct label ret = {0};
    for (size_t at = 0; *name != 0 && at + 2 < sizeof ret.text; name++) {
        if (*name == '"' || *name == '\\') ret.text[at++] = '\\';
        ret.text[at++] = *name; /* no newlines: storage/configuration.c and service_table.c check names */
    }
    return ret;
}

static void backup_metrics(struct backup_ages ages, struct buffer *to)
{
    uint64_t now_s = (uint64_t)time(NULL), age_s = ages.newest_ms / 1000;
    gauge(to, "backup_timestamp_seconds",
          "Unix time at which the cluster's latest backup began, or 0 if none is known.",
          ages.newest_ms != 0 && age_s < now_s ? now_s - age_s : 0);
}

static void problem_metrics(const struct overview *o, struct buffer *to)
{
    metric_head(
        to, "gauge", "problem",
        "1 for each problem that `lockstep status` reports on this node. The subject is a node or the cluster.");
    for (const struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++) {
        char line[512] = "";
        text_append(line, sizeof line, "lockstep_problem{code=\"%s\",level=\"%s\",subject=\"%s\"} 1\n", p->name,
                    problem_level_names[p->level],
                    label_of(p->node < o->node_count ? o->nodes[p->node].listed.name : "cluster").text);

        /* Several problems can have the same labels, and Prometheus rejects duplicate series. */
        if (memmem(buffer_bytes(to), buffer_count(to), line, strlen(line)) == NULL) buffer_print(to, "%s", line);
    }
}

static void overview_metrics(const struct overview *o, struct buffer *to)
{
    gauge(to, "cluster_works", "1 if the cluster accepts commands, as seen from this node, otherwise 0.",
          o->level == LEVEL_OK || o->level == LEVEL_WARN);
    gauge(to, "voters", "Number of voting members.", o->voters);
    gauge(to, "nodes_may_fail", "Number of additional voter failures that the cluster can tolerate.", o->may_fail);
    counter(to, "leader_changes_total", "Leader changes seen by this node.", o->leader_changes);
    metric_seconds(to, "gauge", "apply_lag_seconds",
                   "How long the oldest unapplied log entry has been waiting on this node.",
                   o->self < o->node_count ? o->nodes[o->self].figures.apply_lag_us * 1000 : 0);

    problem_metrics(o, to);
    metric_head(to, "gauge", "peer_heard", "1 if this node is receiving the peer's status reports, otherwise 0.");
    for (unsigned i = 0; i < o->node_count; i++)
        if (i != o->self && o->nodes[i].member != 0)
            metric_labelled(to, "peer_heard", "peer", label_of(o->nodes[i].listed.name).text, o->nodes[i].is_heard);
}

static void machine_metrics(const struct api *api, struct buffer *to)
{
    const struct node_status *s = &api->status;
    metric_head(to, "gauge", "machine_info",
                "Always 1. The labels identify the state machine version running on this node.");
    buffer_print(to, "lockstep_machine_info{name=\"%s\",version=\"%s\",sha256=\"%s\"} 1\n",
                 label_of(node_options_of(api->node)->plugin->name).text, label_of(s->version.text).text,
                 version_hex(&s->version.id).text);

    counter(to, "commands_skipped_total", "Commands skipped since the cluster was bootstrapped.", s->commands_skipped);
    counter(to, "machine_faults_total", "Times that a fault terminated the state machine process.",
            s->counters.machine_faults);
    counter(to, "machine_starts_total", "State machine processes started, including those for dry runs.",
            s->counters.machine_starts);
    counter(to, "snapshots_verified_total",
            "Snapshot verifications started. A separate process verifies a snapshot by restoring it.",
            s->counters.snapshots_restored);
    counter(to, "snapshots_rejected_total", "Snapshots of this node that failed verification.",
            s->counters.snapshots_rejected);
    counter(to, "state_transfers_total", "Times that this node's state was replaced by another member's.",
            s->counters.state_transfers);
    gauge(to, "format_level", "The format level that the cluster currently writes.", s->format_level);
}

static void sstable_metrics(const struct node_status *s, struct buffer *to)
{
    const struct storage_tables_status *tables = &s->storage.tables;
    gauge(to, "memtable_bytes", "Memory of the changes that the next flush will write to an SSTable.",
          s->memtable_bytes);
    gauge(to, "sstables", "SSTables that hold the latest snapshot's state. At most 32.", tables->count);
    gauge(to, "sstable_bytes", "Size of all complete SSTables on disk, including those kept for transfers and backups.",
          tables->disk_bytes);

    counter(to, "memtable_flushes_total", "Memtables written to SSTables.", tables->flushes);
    counter(to, "memtable_flushed_bytes_total", "Bytes of SSTables written by flushes.", tables->flushed_bytes);
    counter(to, "compactions_total", "Compactions of SSTables completed.", tables->compactions);
    counter(to, "compacted_bytes_total", "Bytes of SSTables written by compactions.", tables->compacted_bytes);

    counter(to, "write_stalls_total", "Times that commands had to wait for a memtable flush.",
            s->counters.write_stalls);
    metric_seconds(to, "counter", "write_stall_seconds_total", "Time for which commands waited for memtable flushes.",
                   s->counters.write_stall_ns);
}

/* Write the HELP and TYPE lines of an application metric. By Prometheus convention, a name that ends in _total is a
 * counter. */
static void app_metric_head(struct buffer *to, const char *name)
{
    const char *last_word = strrchr(name, '_');
    buffer_print(to,
                 "# HELP lockstep_app_%s Application metric, set by the state machine.\n# TYPE lockstep_app_%s %s\n",
                 name, name, last_word != NULL && strcmp(last_word, "_total") == 0 ? "counter" : "gauge");
}

/* Source: Prometheus's text format, which escapes three characters in the value of a label. */
static void app_metric_label(struct buffer *to, const char *value)
{
    buffer_print(to, "{type=\"");
    for (const char *at = value; *at != 0; at++) {
        if (*at == '\n')
            buffer_print(to, "\\n");
        else
            buffer_print(to, "%s%c", *at == '"' || *at == '\\' ? "\\" : "", *at);
    }
    buffer_print(to, "\"}");
}

/* The metrics that the state machine has set with host->metric. */
static void app_metrics(const struct api *api, struct buffer *to)
{
    struct metric metrics[METRICS_MAX];
    size_t count = node_machine_metrics(api->node, metrics);
    for (size_t i = 0; i < count; i++) {
        const struct metric_key *key = &metrics[i].key;

        /* Series with the same name are adjacent, and must share one header. */
        if (i == 0 || strcmp(key->name, metrics[i - 1].key.name) != 0) app_metric_head(to, key->name);
        buffer_print(to, "lockstep_app_%s", key->name);
        if (key->type[0] != 0) app_metric_label(to, key->type);
        buffer_print(to, " %" PRIu64 "\n", metrics[i].value);
    }
}

static void entity_metrics(const struct application *figures, struct buffer *to)
{
    const struct application_type *type, *end = figures->types + figures->totals.type_count;
    metric_head(to, "gauge", "app_entities", "Number of entities, by type and phase.");
    for (type = figures->types; type < end; type++)
        for (size_t i = 0; i < type->phase_count; i++)
            buffer_print(to, "lockstep_app_entities{type=\"%s\",phase=\"%s\"} %" PRIu64 "\n", type->name,
                         type->phases[i].name, type->phases[i].entities);
    metric_head(to, "gauge", "app_stopped_entities", "Entities that are stopped after a fault.");
    for (type = figures->types; type < end; type++)
        metric_labelled(to, "app_stopped_entities", "type", type->name, (double)type->stopped);
    metric_head(to, "counter", "app_faults_total",
                "Faults in entity handlers since the state machine process started.");
    for (type = figures->types; type < end; type++)
        metric_labelled(to, "app_faults_total", "type", type->name, (double)type->faults);
}

static void job_queue_metrics(const struct overview_application *application, struct buffer *to)
{
    static const char *const columns[][2] = {
        {"queue_jobs", "Unfinished jobs in the queue."},
        {"queue_waiting_jobs", "Jobs in the queue that are available to workers now."},
        {"queue_failed_jobs", "Jobs in the queue that have exhausted their attempts."},
        {"queue_oldest_job_seconds", "Age of the oldest unfinished job in the queue, or 0 if there is none."},
        {"queue_stuck", "1 if the queue's oldest unfinished job is older than runner.stuck_after, otherwise 0."},
    };

    /* Prometheus requires all series of a metric to be adjacent, so the outer loop is over the metrics. */
    for (size_t column = 0; column < sizeof columns / sizeof *columns; column++) {
        metric_head(to, "gauge", columns[column][0], columns[column][1]);
        for (size_t i = 0; i < application->figures->totals.queue_count; i++) {
            const struct application_queue *queue = &application->figures->queues[i];
            const double values[] = {(double)queue->jobs, (double)queue->waiting, (double)queue->failed,
                                     (double)application->queues[i].age_ms / 1000, application->queues[i].is_stuck};
            static_assert(sizeof values / sizeof *values == sizeof columns / sizeof *columns,
                          "a value for each column");
            metric_labelled(to, columns[column][0], "queue", queue->name, values[column]);
        }
    }
}

static void shard_metrics(const struct overview_application *application, struct buffer *to)
{
    const struct application_shard *shard = &application->figures->totals.shard;
    if (shard->number == 0) return;

    metric_head(to, "gauge", "shard_info",
                "Always 1. The labels give this shard's number, and an id common to all shards of the application.");
    buffer_print(to, "lockstep_shard_info{application_id=\"%016" PRIx64 "\",shard=\"%" PRIu64 "\"} 1\n",
                 application->figures->totals.group, shard->number);
    gauge(to, "shard_known_shards", "Number of shards in this shard's map.", shard->shards);
    gauge(to, "shard_buckets", "Buckets served by this shard, out of 1,024, or 0 while it is fenced.",
          shard->mode == SHARD_MODE_FENCED ? 0 : shard->buckets);
    gauge(to, "shard_rejoining", "1 if a rejoin is holding back messages between shards, otherwise 0.",
          shard->mode == SHARD_MODE_REJOINING);
    gauge(to, "shard_fenced", "1 if this shard is fenced and waiting for a rejoin, otherwise 0.",
          shard->mode == SHARD_MODE_FENCED);

    gauge(to, "shard_moves", "Buckets being moved to or from this shard.", shard->moves);
    metric_seconds(to, "gauge", "shard_move_seconds",
                   "How long the oldest bucket move has been waiting, or 0 if there is none.",
                   application->move.age_ms * API_MS);

    gauge(to, "shard_outbox_messages", "Messages to other shards that are not yet acknowledged.",
          shard->outbox_messages);
    gauge(to, "shard_outbox_bytes", "Size of the messages to other shards that are not yet acknowledged.",
          shard->outbox_bytes);
    metric_seconds(to, "gauge", "shard_outbox_stalled_seconds",
                   "Longest time for which a destination bucket has acknowledged no message, or 0 if none is pending.",
                   application->outbox.age_ms * API_MS);
}

/* The metrics of the entity and managed runtimes. Only entities use the prefix app_ here. Entities never call
 * host->metric, so names cannot collide. */
static void application_metrics(const struct overview_application *application, struct buffer *to)
{
    if (application->figures == NULL) return;

    const struct application_totals *totals = &application->figures->totals;
    gauge(to, "state_bytes", "Size of the state, as counted against the state quota.", totals->bytes);
    gauge(to, "state_quota_bytes", "The state quota. Above this size, commands that add data are rejected.",
          totals->quota_bytes);
    gauge(to, "jobs", "Unfinished jobs in all queues.", totals->jobs);
    gauge(to, "failed_jobs", "Jobs in all queues that have exhausted their attempts.", totals->failed_jobs);
    gauge(to, "dead_letters", "Number of dead letters: messages, timers and answers that could not be processed.",
          totals->dead_letters);
    gauge(to, "queues_left_out", "Job queues omitted from the per-queue metrics because there are too many.",
          totals->queues_left_out);
    job_queue_metrics(application, to);
    if (totals->is_managed) {
        gauge(to, "state_keys", "Number of keys in a managed state machine.", totals->keys);
        return;
    }

    gauge(to, "app_waiting_messages", "Messages between entities that are waiting for delivery at the next tick.",
          totals->waiting_messages);
    metric_seconds(to, "gauge", "app_oldest_message_seconds",
                   "Age of the oldest undelivered message between entities, or 0 if there is none.",
                   application->messages.age_ms * API_MS);
    gauge(to, "app_pending_replies", "Deferred replies that entities have not sent yet.", totals->pending_replies);
    shard_metrics(application, to);
    entity_metrics(application->figures, to);
}

static void name_metrics(const struct node_options *options, struct buffer *to)
{
    metric_head(to, "gauge", "node_info", "Always 1. The labels give the names of this node and its cluster.");
    buffer_print(to, "lockstep_node_info{cluster=\"%s\",node=\"%s\"} 1\n", label_of(options->cluster).text,
                 label_of(options->members[options->self].name).text);
}

/* Write one series for each other member. `values` is indexed by peer number. */
static void peer_metric(struct api *api, struct buffer *to, const char *type, const char *name, const char *help,
                        const uint64_t values[RAFT_MEMBERS_MAX])
{
    const struct node_options *options = node_options_of(api->node);
    metric_head(to, type, name, help);
    for (unsigned peer = 0; peer < options->member_count; peer++)
        if (peer != options->self && options->members[peer].name[0] != 0)
            buffer_print(to, "lockstep_%s{peer=\"%s\"} %" PRIu64 "\n", name, label_of(options->members[peer].name).text,
                         values[peer]);
}

static void ring_metrics(struct api *api, struct buffer *to)
{
    static const char *const holders[NODE_HOLDERS] = {
        [NODE_HOLDER_JOURNAL] = "journal", [NODE_HOLDER_LOG] = "log", [NODE_HOLDER_PEERS] = "peers"};
    const struct node_status *s = &api->status;
    gauge(to, "ring_size_bytes", "Capacity of the in-memory ring buffer for log entries (limits.ring).", s->ring.bytes);
    gauge(to, "ring_bytes", "Bytes in the ring that are not yet both flushed and stored in LMDB.", s->ring.live_bytes);
    gauge(to, "ring_dead_bytes", "Bytes of truncated log entries that are still in the ring.", s->ring.dead_bytes);

    metric_head(to, "gauge", "ring_held_bytes",
                "Bytes of the ring that cannot be reused, by the component that still needs them.");
    for (unsigned i = 0; i < NODE_HOLDERS; i++)
        metric_labelled(to, "ring_held_bytes", "by", holders[i], (double)s->holds[i].bytes);
    metric_head(to, "gauge", "ring_held_seconds",
                "How long a component has been holding the same oldest entry in the ring.");
    for (unsigned i = 0; i < NODE_HOLDERS; i++)
        metric_labelled(to, "ring_held_seconds", "by", holders[i], (double)s->holds[i].held_ns / 1e9);
}

static void link_metrics(struct api *api, struct buffer *to)
{
    uint64_t connected[RAFT_MEMBERS_MAX], shared[RAFT_MEMBERS_MAX], lag[RAFT_MEMBERS_MAX];
    uint64_t lapped[RAFT_MEMBERS_MAX], doorbells[RAFT_MEMBERS_MAX], spared[RAFT_MEMBERS_MAX];
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        connected[peer] = api->status.members[peer].connected;
        shared[peer] = api->status.members[peer].shared_memory;
        lag[peer] = api->status.members[peer].lag_bytes;
        lapped[peer] = api->status.members[peer].lapped;
        doorbells[peer] = api->status.members[peer].doorbells;
        spared[peer] = api->status.members[peer].doorbells_spared;
    }

    peer_metric(api, to, "gauge", "peer_connected", "1 if the peer is connected, otherwise 0.", connected);
    peer_metric(api, to, "gauge", "peer_shared_memory",
                "1 if replication with the peer uses shared memory, otherwise 0.", shared);
    peer_metric(api, to, "gauge", "peer_lag_bytes", "Unread bytes in the ring on the shared-memory link with the peer.",
                lag);
    peer_metric(api, to, "counter", "peer_lapped_total",
                "Times that the ring was overwritten before it was read on the shared-memory link with the peer.",
                lapped);
    peer_metric(api, to, "counter", "peer_doorbells_total", "Wake-ups sent to a shared-memory peer.", doorbells);
    peer_metric(api, to, "counter", "peer_doorbells_spared_total",
                "Wake-ups skipped because the shared-memory peer was awake or already signalled.", spared);
}

static void observer_metrics(const struct api *api, struct buffer *to)
{
    const struct transport_observers *o = &api->status.observers;
    gauge(to, "observers", "Local processes that follow the committed log through shared memory.", o->count);
    gauge(to, "observer_lag_bytes", "Bytes in the ring that the slowest observer has not read.", o->lag_bytes);
    counter(to, "observer_lapped_total", "Times that the ring was overwritten before an observer had read it.",
            o->lapped);
    counter(to, "observer_entries_total", "Entries read from the log for observers.",
            api->status.counters.observer_entries);
    counter(to, "observer_doorbells_total", "Wake-ups sent to observers.", o->doorbells);
    counter(to, "observer_doorbells_spared_total",
            "Wake-ups skipped because the observer was awake or already signalled.", o->doorbells_spared);
}

static void client_metrics(struct api *api, struct buffer *to)
{
    const struct api_counters *c = &api->counters;

    gauge(to, "client_unidentified_connections", "Open connections that have not yet been identified as a client's.",
          api->unidentified.count);
    gauge(to, "client_connections", "Open client connections.", api->connection_count);
    gauge(to, "client_calls", "Calls in progress, over gRPC or HTTP.", api->call_count);
    gauge(to, "client_calls_awaiting_replies", "Open calls that wait for a deferred reply, or for a job.",
          api->methods.waiting);
    counter(to, "client_requests_forwarded_total", "Requests that this node forwarded to other shards.", c->forwarded);
    gauge(to, "client_memory_bytes", "Memory allocated for client requests, responses and connections.",
          api->pool.bytes);

    counter(to, "client_connections_total", "Client connections accepted.", c->accepted);
    counter(to, "client_connections_refused_total",
            "Client connections rejected because of limits.connections or a client quota.", c->refused);
    counter(to, "client_connections_replaced_total", "Idle or unidentified connections closed to admit new ones.",
            c->replaced);
    counter(to, "client_over_quota_total", "Calls and connections rejected because the client had reached its quota.",
            c->over_quota);

    counter(to, "client_protocol_errors_total", "Client connections closed because of a protocol error.",
            c->protocol_errors);
    counter(to, "client_silent_closed_total", "Client connections closed because no complete request arrived in time.",
            c->closed_silent);
    counter(to, "client_idle_closed_total", "Idle gRPC connections closed after a timeout.", c->closed_idle);
    counter(to, "client_deaf_closed_total",
            "Stalled client connections closed, with unread responses or an unfinished request.", c->closed_deaf);
    counter(to, "client_calls_total", "Calls received, over gRPC or HTTP. Each call of a batch counts.", c->calls);
    counter(to, "client_calls_rejected_total", "Calls that one of lockstep's own limits rejected.", c->rejected);
    counter(to, "client_calls_expired_total", "Calls whose deadline passed before they were answered.", c->expired);
    counter(to, "client_http_requests_total", "HTTP/1.1 requests received, including those for monitoring.",
            c->http_requests);
}

static uint64_t seconds_until(int64_t time_s)
{
    int64_t left_s = time_s - time(NULL);
    return left_s > 0 ? (uint64_t)left_s : 0;
}

static void tls_metrics(const struct api *api, struct buffer *to)
{
    const struct tls_policy *tls = api->options.tls;
    uint32_t plain = 0;
    if (tls == NULL) return;

    for (const struct connection *c = LIST_FIRST(&api->connections); c != NULL; c = LIST_NEXT(c, link))
        if (c->kind == CONNECTION_GRPC && c->tls == NULL) plain++;

    gauge(to, "certificate_expiry_seconds", "Time until this node's certificate expires.",
          seconds_until(tls->expires_s));
    gauge(to, "ca_expiry_seconds", "Time until the CA of this node's certificate expires.",
          seconds_until(tls->ca_expires_s));
    metric_head(to, "gauge", "certificate_expiry_timestamp_seconds",
                "Unix time at which this node's certificate or its CA expires.");
    metric_labelled(to, "certificate_expiry_timestamp_seconds", "role", "node", (double)tls->expires_s);
    metric_labelled(to, "certificate_expiry_timestamp_seconds", "role", "ca", (double)tls->ca_expires_s);

    gauge(to, "client_plain_connections", "Open gRPC connections without TLS.", plain);
    gauge(to, "client_handshakes_running", "TLS handshakes with clients in progress.", api->admission.handshakes);
    counter(to, "client_handshakes_total", "Completed TLS handshakes with clients.", api->counters.handshakes);
    counter(to, "client_handshakes_failed_total", "Failed TLS handshakes with clients.",
            api->counters.handshakes_failed);
    counter(to, "client_denied_total", "Requests denied because of a missing permission.", api->counters.denied);
}

/* Write the buckets, sum and count of a histogram. `label` is an additional label such as `until="sealed"`, or "". */
static void histogram_lines(struct buffer *to, const char *name, const char *label, const struct histogram *durations)
{
    static const uint64_t limits_us[] = {50,    100,   250,    500,    1000,    2500,    5000,
                                         10000, 25000, 100000, 250000, 1000000, 2500000, 10000000};
    const char *comma = label[0] != 0 ? "," : "";
    const char *open = label[0] != 0 ? "{" : "", *close = label[0] != 0 ? "}" : "";

    for (size_t i = 0; i < sizeof limits_us / sizeof limits_us[0]; i++)
        buffer_print(to, "lockstep_%s_bucket{%s%sle=\"%g\"} %" PRIu64 "\n", name, label, comma,
                     (double)limits_us[i] / 1e6, histogram_up_to(durations, limits_us[i] * 1000));

    /* Read the count once and last, so that it matches the +Inf bucket while other threads add samples. */
    uint64_t count = histogram_up_to(durations, UINT64_MAX);
    buffer_print(to, "lockstep_%s_bucket{%s%sle=\"+Inf\"} %" PRIu64 "\n", name, label, comma, count);
    buffer_print(to, "lockstep_%s_sum%s%s%s %.9f\n", name, open, label, close, atomic_load(&durations->sum_s));
    buffer_print(to, "lockstep_%s_count%s%s%s %" PRIu64 "\n", name, open, label, close, count);
}

static void histogram(struct buffer *to, const char *name, const char *help, const struct histogram *durations)
{
    metric_head(to, "histogram", name, help);
    histogram_lines(to, name, "", durations);
}

static void duration_metrics(const struct node_durations *durations, struct buffer *to)
{
    static const char *const stages[] = {
        [NODE_STAGE_SEALED] = "until=\"sealed\"",       [NODE_STAGE_DURABLE] = "until=\"durable\"",
        [NODE_STAGE_COMMITTED] = "until=\"committed\"", [NODE_STAGE_APPLIED] = "until=\"applied\"",
        [NODE_STAGE_ANSWERED] = "until=\"answered\"",
    };
    static_assert(sizeof stages / sizeof stages[0] == NODE_STAGES, "every stage has a label");

    metric_head(to, "histogram", "commit_seconds",
                "Command latency on the leader, from acceptance until the stage named by the label.");
    for (unsigned i = 0; i < NODE_STAGES; i++) histogram_lines(to, "commit_seconds", stages[i], &durations->commit[i]);
    histogram(to, "journal_flush_seconds", "Latency of writing and flushing a journal frame.", &durations->flush);
    histogram(to, "snapshot_seconds", "Time taken to write a snapshot.", &durations->snapshot);
    histogram(to, "query_seconds", "Execution time of queries in the state machine process.", &durations->query);
}

static void method_calls_line(struct buffer *to, const char *label, const struct method_counts *counts)
{
    buffer_print(to, "lockstep_method_calls_total{%s} %" PRIu64 "\n", label, counts->calls);
}

static void method_errors_lines(struct buffer *to, const char *label, const struct method_counts *counts)
{
    for (int status = GRPC_OK + 1; status <= GRPC_UNAUTHENTICATED; status++)
        if (counts->ends[status] != 0)
            buffer_print(to, "lockstep_method_errors_total{%s,code=\"%s\"} %" PRIu64 "\n", label,
                         grpc_status_name(status), counts->ends[status]);
}

static void method_seconds_lines(struct buffer *to, const char *label, const struct method_counts *counts)
{
    histogram_lines(to, "method_seconds", label, &counts->durations);
}

/* Write the lines of one metric for each method that has been called. */
static void method_metric(const struct api *api, struct buffer *to,
                          void (*write)(struct buffer *to, const char *label, const struct method_counts *counts))
{
    for (size_t i = 0; i < API_COUNTED_METHODS_MAX; i++) {
        char label[sizeof "method=\"\"" + sizeof(struct label)];
        if (api->method_counts[i] == NULL) continue;
        (void)snprintf(label, sizeof label, "method=\"%s\"", label_of(api->method_counts[i]->path).text);
        write(to, label, api->method_counts[i]);
    }
}

static void service_metrics(const struct api *api, struct buffer *to)
{
    metric_head(to, "counter", "method_calls_total",
                "Calls to the state machine's gRPC methods received by this node.");
    method_metric(api, to, method_calls_line);
    metric_head(to, "counter", "method_errors_total",
                "Calls to the state machine's gRPC methods that failed, by status code.");
    method_metric(api, to, method_errors_lines);
    metric_head(to, "histogram", "method_seconds",
                "Latency of the state machine's gRPC methods, from a request's arrival until its response is ready.");
    method_metric(api, to, method_seconds_lines);
}

/* A method has a series for every outcome from its first call on, so that increase() sees its first fault. */
static void profile_metrics(const struct call_profile *profile, struct buffer *to)
{
    const struct profiled_method *method, *end = profile->methods + profile->method_count;

    metric_head(to, "counter", "calls_total",
                "Calls that this node's state machine has run, by kind, method and outcome, excluding replays.");
    for (method = profile->methods; method < end; method++) {
        if (!method_was_called(method)) continue;
        for (enum profile_outcome outcome = 0; outcome < PROFILE_OUTCOMES; outcome++)
            buffer_print(to, "lockstep_calls_total{kind=\"%s\",method=\"%s\",outcome=\"%s\"} %" PRIu64 "\n",
                         profile_kind_names[method->key.kind], method->key.name, profile_outcome_names[outcome],
                         method->totals.calls[outcome]);
    }

    metric_head(to, "counter", "call_seconds_total", "Time that this node's state machine has spent in each method.");
    for (method = profile->methods; method < end; method++) {
        if (!method_was_called(method)) continue;
        buffer_print(to, "lockstep_call_seconds_total{kind=\"%s\",method=\"%s\"} %.9f\n",
                     profile_kind_names[method->key.kind], method->key.name, (double)method->totals.spent_ns / 1e9);
    }
}

static void queue_metrics(const struct api *api, struct buffer *to)
{
    struct node_gauges gauges = node_gauges_read(api->node);
    metric_head(to, "gauge", "queue_used_ratio",
                "Utilization of each of the node's internal queues, as a fraction of its limit.");
    for (unsigned i = 0; i < NODE_QUEUES; i++)
        metric_labelled(to, "queue_used_ratio", "queue", node_queue_names[i], gauges.queues[i].ratio);
    metric_seconds(to, "gauge", "machine_call_seconds",
                   "How long the current call into the state machine has been running, or 0 if there is none.",
                   gauges.machine_call_ns);
}

static void disk_metrics(const struct node_host *host, struct buffer *to)
{
    bool has_data = host->data.size_bytes != 0, has_journal = host->journal.size_bytes != 0;
    metric_head(to, "gauge", "disk_free_bytes", "Free space on the file system of the data or journal directory.");
    if (has_data) metric_labelled(to, "disk_free_bytes", "use", "data", (double)host->data.free_bytes);
    if (has_journal) metric_labelled(to, "disk_free_bytes", "use", "journal", (double)host->journal.free_bytes);

    metric_head(to, "gauge", "disk_size_bytes", "Total size of the file system of the data or journal directory.");
    if (has_data) metric_labelled(to, "disk_size_bytes", "use", "data", (double)host->data.size_bytes);
    if (has_journal) metric_labelled(to, "disk_size_bytes", "use", "journal", (double)host->journal.size_bytes);
}

/* The standard Prometheus process metrics have no lockstep_ prefix. */
static void process_line(struct buffer *to, const char *type, const char *name, const char *help, double value)
{
    buffer_print(to, "# HELP process_%s %s\n# TYPE process_%s %s\nprocess_%s %.15g\n", name, help, name, type, name,
                 value);
}

static void process_metrics(const struct node_host *host, const struct node_build *build, struct buffer *to)
{
    metric_head(to, "gauge", "build_info", "Always 1. The labels give the lockstep version and commit.");
    buffer_print(to, "lockstep_build_info{version=\"%s\",commit=\"%s\"} 1\n", build->version, build->commit);
    counter(to, "log_lines_dropped_total", "Log lines dropped because stderr was too slow or blocked.",
            host->log_lines_dropped);
    metric_seconds(to, "counter", "machine_seconds_total", "CPU time used by state machine processes.",
                   host->machine_cpu_ns);
    gauge(to, "machine_memory_bytes", "Private resident memory of the state machine process.",
          host->machine_memory_bytes);

    process_line(to, "counter", "cpu_seconds_total", "CPU time used by the node process, excluding the state machine.",
                 (double)host->cpu_ns / 1e9);
    process_line(to, "gauge", "resident_memory_bytes",
                 "Resident memory of the node process, excluding the state machine.", (double)host->memory_bytes);
    process_line(to, "gauge", "open_fds", "Open file descriptors.", host->descriptors);
    process_line(to, "gauge", "max_fds", "Maximum number of open file descriptors.", host->descriptors_max);
    process_line(to, "gauge", "start_time_seconds", "Unix time at which the node process started.",
                 (double)host->started_ns / 1e9);
}

void api_metrics_write(struct api *api, struct buffer *to)
{
    node_status_read(api->node, &api->status);
    const struct overview *overview = node_overview(api->node);

    overview_metrics(overview, to);
    backup_metrics(overview->backups, to);
    node_metrics(api, to);
    machine_metrics(api, to);
    sstable_metrics(&api->status, to);
    app_metrics(api, to);
    name_metrics(node_options_of(api->node), to);
    ring_metrics(api, to);
    link_metrics(api, to);
    observer_metrics(api, to);
    client_metrics(api, to);
    tls_metrics(api, to);
    duration_metrics(node_durations_of(api->node), to);
    queue_metrics(api, to);
    disk_metrics(node_host_of(api->node), to);
    process_metrics(node_host_of(api->node), &node_options_of(api->node)->build, to);

    /* These come last, because a support bundle truncates a long text. */
    application_metrics(&overview->application, to);
    profile_metrics(overview->calls, to);
    service_metrics(api, to);
}
