/* SPDX-License-Identifier: Apache-2.0 */
/* metrics.c - the body of /metrics, in Prometheus' text format. Thread: loop.
 * Values have base units, and counters end in _total. Labels are limited by the number of members, by METRICS_MAX,
 * by API_COUNTED_METHODS_MAX and by struct application. */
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

static void line_of_seconds(struct buffer *to, const char *type, const char *name, const char *help, uint64_t ns)
{
    metric_head(to, type, name, help);
    buffer_print(to, "lockstep_%s %.3f\n", name, (double)ns / 1e9);
}

/* A value under a metric_head(). `key` is the label's value, and needs no escaping. */
static void labelled(struct buffer *to, const char *name, const char *label, const char *key, double value)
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
    gauge(to, "is_leader", "1 while this node leads.", s->raft.role == RAFT_LEADER);
    gauge(to, "ready", "1 while commands and queries can be served from here.", s->ready);
    gauge(to, "term", "Current term.", s->raft.term);
    gauge(to, "last_index", "Last entry in this node's log.", s->raft.last_index);
    gauge(to, "commit_index", "Last committed log entry.", s->raft.commit);
    gauge(to, "durable_index", "Last log entry that is durable here.", s->raft.durable_index);
    gauge(to, "stored_index", "Last log entry in LMDB.", s->storage.stored);
    gauge(to, "base_index", "The log begins after this entry.", s->raft.base_index);
    gauge(to, "snapshot_index", "Last log entry in the newest snapshot; 0: none.", s->storage.snapshot);
    gauge(to, "applied_index", "Last log entry that the machine has applied.", s->runner.applied_index);
    gauge(to, "applied_position", "Last command that the machine has applied.", s->runner.applied_position);
    gauge(to, "machine_stopped", "1 while no machine runs.", !s->runner.started);
    gauge(to, "machine_stalled", "1 while a call into the machine has lasted 5 s or more.", s->machine_is_slow);
    counter(to, "state_diverged_total",
            "Alarms because this node's hashes differ from another member's, or in a replay.",
            s->counters.state_differs);
    gauge(to, "journal_bytes", "Size of the journal.", s->storage.journal_bytes);
    gauge(to, "journal_used_bytes", "Bytes of the journal that cannot be reused yet.", s->storage.journal_used_bytes);
    gauge(to, "snapshot_bytes", "Size of the newest snapshot on the disk; 0 = none.", s->storage.snapshot_bytes);
    line_of_seconds(to, "gauge", "snapshot_timestamp_seconds", "Log time of the state in that snapshot; 0 = none.",
                    s->storage.snapshot_ns);
    counter(to, "commands_appended_total", "Commands that this node appended as leader.",
            s->counters.commands_appended);
    counter(to, "entries_appended_total", "Log entries that this node appended as leader.",
            s->counters.entries_appended);
    counter(to, "appended_bytes_total", "Bytes of those entries.", s->counters.bytes_appended);
    counter(to, "append_entries_sent_total", "AppendEntries messages sent to peers.", s->counters.append_entries_sent);
    counter(to, "elections_total", "Elections that this node started.", s->counters.elections);
    counter(to, "rejected_full_total", "Commands and queries refused for lack of space.", s->counters.rejected_full);
    counter(to, "frames_refused_total", "Corrupt or malformed frames of peers.", s->counters.frames_refused);
    counter(to, "terms_refused_total", "Messages of peers whose term was too far above this node's.",
            s->counters.terms_refused);
    counter(to, "flushes_total", "Flushes of the journal.", s->storage.flushes);
    counter(to, "journal_written_bytes_total", "Bytes written to the journal.", s->storage.bytes);
    counter(to, "lmdb_transactions_total", "Transactions of LMDB.", s->storage.transactions);
    counter(to, "commands_applied_total", "Commands that the machine applied, without replays.",
            s->counters.commands_applied);
    counter(to, "commands_repeated_total", "Commands dropped because they had been applied before.",
            s->runner.repeated);
    metric_head(to, "counter", "commands_traced_total",
                "Commands whose leader was lost, by what this node's log has shown.");
    labelled(to, "commands_traced_total", "outcome", "answered", (double)s->counters.doubts_answered);
    labelled(to, "commands_traced_total", "outcome", "not_appended", (double)s->counters.doubts_not_appended);
    gauge(to, "sessions", "Open sessions.", s->runner.sessions);
    gauge(to, "idempotency_keys", "Remembered idempotency keys; at most 1,048,576.", s->runner.keys);
    counter(to, "queries_total", "Queries that the machine answered.", s->runner.queries);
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
        ret.text[at++] = *name; /* printable: storage/configuration.c, service_table.c */
    }
    return ret;
}

static void backup_metrics(struct backup_ages ages, struct buffer *to)
{
    uint64_t now_s = (uint64_t)time(NULL), age_s = ages.newest_ms / 1000;
    gauge(to, "backup_timestamp_seconds", "When the newest backup of the cluster began; 0 = none is known.",
          ages.newest_ms != 0 && age_s < now_s ? now_s - age_s : 0);
}

/* Prometheus refuses a series that comes twice. */
static void problem_metrics(const struct overview *o, struct buffer *to)
{
    metric_head(to, "gauge", "problem",
                "Each problem that `lockstep status` shows here. The subject is a node, or the cluster.");
    for (const struct overview_problem *p = o->problems; p < o->problems + o->problem_count; p++) {
        char line[512] = "";
        text_append(line, sizeof line, "lockstep_problem{code=\"%s\",level=\"%s\",subject=\"%s\"} 1\n", p->name,
                    problem_level_names[p->level],
                    label_of(p->node < o->node_count ? o->nodes[p->node].listed.name : "cluster").text);
        if (memmem(buffer_bytes(to), buffer_count(to), line, strlen(line)) == NULL) buffer_print(to, "%s", line);
    }
}

static void overview_metrics(const struct overview *o, struct buffer *to)
{
    gauge(to, "cluster_works", "0 while the cluster refuses commands, as this node sees it.",
          o->level == LEVEL_OK || o->level == LEVEL_WARN);
    gauge(to, "voters", "Members that vote.", o->voters);
    gauge(to, "nodes_may_fail", "Voters that may fail before commands are refused.", o->may_fail);
    counter(to, "leader_changes_total", "Changes of leader that this node has seen.", o->leader_changes);
    line_of_seconds(to, "gauge", "apply_lag_seconds",
                    "How long the oldest log entry that is not applied has waited here.",
                    o->self < o->node_count ? o->nodes[o->self].figures.apply_lag_us * 1000 : 0);
    problem_metrics(o, to);
    metric_head(to, "gauge", "peer_heard", "1 while the member's reports arrive here.");
    for (unsigned i = 0; i < o->node_count; i++)
        if (i != o->self && o->nodes[i].member != 0)
            labelled(to, "peer_heard", "peer", label_of(o->nodes[i].listed.name).text, o->nodes[i].is_heard);
}

static void machine_metrics(const struct api *api, struct buffer *to)
{
    const struct node_status *s = &api->status;
    metric_head(to, "gauge", "machine_info", "The version of the machine that runs here.");
    buffer_print(to, "lockstep_machine_info{name=\"%s\",version=\"%s\",sha256=\"%s\"} 1\n",
                 label_of(node_options_of(api->node)->plugin->name).text, label_of(s->version.text).text,
                 version_hex(&s->version.id).text);
    counter(to, "commands_skipped_total", "Commands skipped since the cluster was bootstrapped.", s->commands_skipped);
    counter(to, "machine_faults_total", "Times that the machine's process ended for a fault.",
            s->counters.machine_faults);
    counter(to, "machine_starts_total", "Processes started for the machine, also for dry runs.",
            s->counters.machine_starts);
    counter(to, "snapshots_verified_total", "Own snapshots that a second process began to restore.",
            s->counters.snapshots_restored);
    counter(to, "snapshots_rejected_total", "Own snapshots that the second process could not restore.",
            s->counters.snapshots_rejected);
    counter(to, "state_transfers_total",
            "State transfers: times that another member's state replaced this node's state.",
            s->counters.state_transfers);
    gauge(to, "format_level", "Level of the formats that the cluster writes.", s->format_level);
}

static void app_metric_head(struct buffer *to, const char *name)
{
    const char *last_word = strrchr(name, '_');
    buffer_print(to, "# HELP lockstep_app_%s Set by the machine.\n# TYPE lockstep_app_%s %s\n", name, name,
                 last_word != NULL && strcmp(last_word, "_total") == 0 ? "counter" : "gauge");
}

/* The numbers that the machine has set with host->metric. */
static void app_metrics(const struct api *api, struct buffer *to)
{
    struct metric metrics[METRICS_MAX];
    size_t count = node_machine_metrics(api->node, metrics);
    for (size_t i = 0; i < count; i++) {
        const struct metric_key *key = &metrics[i].key;
        if (i == 0 || strcmp(key->name, metrics[i - 1].key.name) != 0) app_metric_head(to, key->name);
        buffer_print(to, "lockstep_app_%s", key->name);
        if (key->type[0] != 0) buffer_print(to, "{type=\"%s\"}", key->type);
        buffer_print(to, " %" PRIu64 "\n", metrics[i].value);
    }
}

static void entity_metrics(const struct application *figures, struct buffer *to)
{
    const struct application_type *type, *end = figures->types + figures->totals.type_count;
    metric_head(to, "gauge", "app_entities", "Entities of a type in a phase.");
    for (type = figures->types; type < end; type++)
        for (size_t i = 0; i < type->phase_count; i++)
            buffer_print(to, "lockstep_app_entities{type=\"%s\",phase=\"%s\"} %" PRIu64 "\n", type->name,
                         type->phases[i].name, type->phases[i].entities);
    metric_head(to, "gauge", "app_stopped_entities", "Entities that are stopped after a fault.");
    for (type = figures->types; type < end; type++)
        labelled(to, "app_stopped_entities", "type", type->name, (double)type->stopped);
    metric_head(to, "counter", "app_faults_total", "Faults of handlers since the machine's process started.");
    for (type = figures->types; type < end; type++)
        labelled(to, "app_faults_total", "type", type->name, (double)type->faults);
}

static void job_queue_metrics(const struct overview_application *application, struct buffer *to)
{
    static const char *const columns[][2] = {
        {"queue_jobs", "Open jobs."},
        {"queue_waiting_jobs", "Open jobs that a worker could take now."},
        {"queue_failed_jobs", "Jobs that have used up their attempts."},
        {"queue_oldest_job_seconds", "How long the oldest open job has been open; 0 = none is."},
        {"queue_stuck", "1 while that job is older than runner.stuck_after."},
    };
    for (size_t column = 0; column < sizeof columns / sizeof *columns; column++) {
        metric_head(to, "gauge", columns[column][0], columns[column][1]);
        for (size_t i = 0; i < application->figures->totals.queue_count; i++) {
            const struct application_queue *queue = &application->figures->queues[i];
            const double values[] = {(double)queue->jobs, (double)queue->waiting, (double)queue->failed,
                                     (double)application->queues[i].age_ms / 1000, application->queues[i].is_stuck};
            static_assert(sizeof values / sizeof *values == sizeof columns / sizeof *columns,
                          "a value for each column");
            labelled(to, columns[column][0], "queue", queue->name, values[column]);
        }
    }
}

static void shard_metrics(const struct overview_application *application, struct buffer *to)
{
    const struct application_shard *shard = &application->figures->totals.shard;
    if (shard->number == 0) return;
    metric_head(to, "gauge", "shard_info",
                "The number of this shard, and an id that all shards of an application have.");
    buffer_print(to, "lockstep_shard_info{application_id=\"%016" PRIx64 "\",shard=\"%" PRIu64 "\"} 1\n",
                 application->figures->totals.group, shard->number);
    gauge(to, "shard_known_shards", "Shards that this shard knows.", shard->shards);
    gauge(to, "shard_buckets", "Buckets that this shard serves, of 1,024; 0 while it is fenced.",
          shard->mode == SHARD_MODE_FENCED ? 0 : shard->buckets);
    gauge(to, "shard_rejoining", "1 while a rejoin holds the messages between shards.",
          shard->mode == SHARD_MODE_REJOINING);
    gauge(to, "shard_fenced", "1 while this shard waits for a rejoin.", shard->mode == SHARD_MODE_FENCED);
    gauge(to, "shard_moves", "Buckets that are leaving this shard, or arriving.", shard->moves);
    line_of_seconds(to, "gauge", "shard_move_seconds",
                    "How long the oldest of those moves has waited; 0 = there is none.",
                    application->move.age_ms * API_MS);
    gauge(to, "shard_outbox_messages", "Messages that other shards have not confirmed.", shard->outbox_messages);
    gauge(to, "shard_outbox_bytes", "Bytes of those messages.", shard->outbox_bytes);
    line_of_seconds(to, "gauge", "shard_outbox_stalled_seconds",
                    "For how long some bucket has confirmed none of its messages; 0 = no message waits.",
                    application->outbox.age_ms * API_MS);
}

/* O8: the figures of a runtime. Only entities get names that begin with app_. They never call host->metric, so no name occurs twice. */
static void application_metrics(const struct overview_application *application, struct buffer *to)
{
    if (application->figures == NULL) return;
    const struct application_totals *totals = &application->figures->totals;
    gauge(to, "state_bytes", "Bytes of the state that count for the quota.", totals->bytes);
    gauge(to, "state_quota_bytes", "Above this size of the state, commands that add data are refused.",
          totals->quota_bytes);
    gauge(to, "jobs", "Open jobs of all queues.", totals->jobs);
    gauge(to, "failed_jobs", "Failed jobs of all queues.", totals->failed_jobs);
    gauge(to, "dead_letters", "Messages, timers and answers that are dead letters.", totals->dead_letters);
    gauge(to, "queues_left_out", "Queues that have no metrics of their own, because there are too many.",
          totals->queues_left_out);
    job_queue_metrics(application, to);
    if (totals->is_managed) {
        gauge(to, "state_keys", "Keys in the state of a managed machine.", totals->keys);
        return;
    }
    gauge(to, "app_waiting_messages", "Messages between entities that wait for a tick.", totals->waiting_messages);
    line_of_seconds(to, "gauge", "app_oldest_message_seconds",
                    "How long the first of those messages has waited; 0 = none does.",
                    application->messages.age_ms * API_MS);
    gauge(to, "app_pending_replies", "Replies that entities have deferred and not given yet.", totals->pending_replies);
    shard_metrics(application, to);
    entity_metrics(application->figures, to);
}

static void name_metrics(const struct node_options *options, struct buffer *to)
{
    metric_head(to, "gauge", "node_info", "The names of this node and its cluster.");
    buffer_print(to, "lockstep_node_info{cluster=\"%s\",node=\"%s\"} 1\n", label_of(options->cluster).text,
                 label_of(options->members[options->self].name).text);
}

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
    gauge(to, "ring_size_bytes", "Size of the ring.", s->ring.bytes);
    gauge(to, "ring_bytes", "Bytes in the ring that are not flushed and in LMDB yet.", s->ring.live_bytes);
    gauge(to, "ring_dead_bytes", "Bytes of truncated log entries that are still in the ring.", s->ring.dead_bytes);
    metric_head(to, "gauge", "ring_held_bytes", "Bytes from the oldest entry that is held to the newest.");
    for (unsigned i = 0; i < NODE_HOLDERS; i++)
        labelled(to, "ring_held_bytes", "by", holders[i], (double)s->holds[i].bytes);
    metric_head(to, "gauge", "ring_held_seconds", "How long the oldest held entry has been the oldest.");
    for (unsigned i = 0; i < NODE_HOLDERS; i++)
        labelled(to, "ring_held_seconds", "by", holders[i], (double)s->holds[i].held_ns / 1e9);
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
    peer_metric(api, to, "gauge", "peer_connected", "1 while the peer is connected.", connected);
    peer_metric(api, to, "gauge", "peer_shared_memory", "1 while one of the two reads the other's ring.", shared);
    peer_metric(api, to, "gauge", "peer_lag_bytes", "Bytes of the ring that its reader has not read.", lag);
    peer_metric(api, to, "counter", "peer_lapped_total", "Times that the reader came too late for the ring.", lapped);
    peer_metric(api, to, "counter", "peer_doorbells_total", "Doorbells rung, to wake the peer.", doorbells);
    peer_metric(api, to, "counter", "peer_doorbells_spared_total",
                "Doorbells not rung: the peer was awake, or was rung already.", spared);
}

static void observer_metrics(const struct api *api, struct buffer *to)
{
    const struct transport_observers *o = &api->status.observers;
    gauge(to, "observers", "Processes of this host that follow what is committed.", o->count);
    gauge(to, "observer_lag_bytes", "Bytes of the ring that the last of them has not read.", o->lag_bytes);
    counter(to, "observer_lapped_total", "Times that observers came too late for the ring.", o->lapped);
    counter(to, "observer_entries_total", "Entries read from the log for observers.",
            api->status.counters.observer_entries);
    counter(to, "observer_doorbells_total", "Doorbells rung, to wake observers.", o->doorbells);
    counter(to, "observer_doorbells_spared_total", "Doorbells not rung: the observer was awake, or was rung already.",
            o->doorbells_spared);
}

static void client_metrics(struct api *api, struct buffer *to)
{
    const struct api_counters *c = &api->counters;
    gauge(to, "client_unidentified_connections", "Connections that are not yet known to belong to a client.",
          api->unidentified.count);
    gauge(to, "client_connections", "Open client connections.", api->connection_count);
    gauge(to, "client_calls", "Open gRPC calls.", api->call_count);
    gauge(to, "client_calls_awaiting_replies", "Open calls that wait for a deferred reply, or for a job.",
          api->methods.waiting);
    counter(to, "client_requests_forwarded_total", "Requests that this node has passed on to shards.", c->forwarded);
    gauge(to, "client_memory_bytes", "Memory that clients hold.", api->pool.bytes);
    counter(to, "client_connections_total", "Client connections accepted.", c->accepted);
    counter(to, "client_connections_refused_total", "Client connections over the limit.", c->refused);
    counter(to, "client_connections_replaced_total", "Idle client connections closed to make space.", c->replaced);
    counter(to, "client_over_quota_total", "Calls and connections refused because their client was at its quota.",
            c->over_quota);
    counter(to, "client_protocol_errors_total", "Client connections closed for what they sent.", c->protocol_errors);
    counter(to, "client_silent_closed_total", "Client connections closed because nothing was asked.", c->closed_silent);
    counter(to, "client_idle_closed_total", "Client connections closed after a long time without calls.",
            c->closed_idle);
    counter(to, "client_deaf_closed_total", "Client connections closed because they did not read.", c->closed_deaf);
    counter(to, "client_calls_total", "gRPC calls.", c->calls);
    counter(to, "client_http_requests_total", "HTTP/1.1 requests.", c->http_requests);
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
        plain += c->kind == CONNECTION_GRPC && c->tls == NULL;
    gauge(to, "certificate_expiry_seconds", "Time until this node's certificate expires.",
          seconds_until(tls->expires_s));
    gauge(to, "ca_expiry_seconds", "Time until the CA of that certificate expires.", seconds_until(tls->ca_expires_s));
    metric_head(to, "gauge", "certificate_expiry_timestamp_seconds", "When the certificate expires.");
    labelled(to, "certificate_expiry_timestamp_seconds", "role", "node", (double)tls->expires_s);
    labelled(to, "certificate_expiry_timestamp_seconds", "role", "ca", (double)tls->ca_expires_s);
    gauge(to, "client_plain_connections", "Open gRPC connections without TLS.", plain);
    gauge(to, "client_handshakes_running", "TLS handshakes with clients that run now.", api->admission.handshakes);
    counter(to, "client_handshakes_total", "Completed TLS handshakes with clients.", api->counters.handshakes);
    counter(to, "client_handshakes_failed_total", "Failed TLS handshakes with clients.",
            api->counters.handshakes_failed);
    counter(to, "client_denied_total", "Requests refused for a missing permission.", api->counters.denied);
}

/* label  such as `until="sealed"`, or "" */
static void histogram_lines(struct buffer *to, const char *name, const char *label, const struct histogram *durations)
{
    static const uint64_t limits_us[] = {50,    100,   250,    500,    1000,    2500,    5000,
                                         10000, 25000, 100000, 250000, 1000000, 2500000, 10000000};
    const char *comma = label[0] != 0 ? "," : "";
    const char *open = label[0] != 0 ? "{" : "", *close = label[0] != 0 ? "}" : "";
    for (size_t i = 0; i < sizeof limits_us / sizeof limits_us[0]; i++)
        buffer_print(to, "lockstep_%s_bucket{%s%sle=\"%g\"} %" PRIu64 "\n", name, label, comma,
                     (double)limits_us[i] / 1e6, histogram_up_to(durations, limits_us[i] * 1000));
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
    metric_head(to, "histogram", "commit_seconds", "Time since this leader accepted a command.");
    for (unsigned i = 0; i < NODE_STAGES; i++) histogram_lines(to, "commit_seconds", stages[i], &durations->commit[i]);
    histogram(to, "journal_flush_seconds", "Time to write and flush a frame of the journal.", &durations->flush);
    histogram(to, "snapshot_seconds", "Time to write a snapshot.", &durations->snapshot);
    histogram(to, "query_seconds", "Time of a query in the machine's process.", &durations->query);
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
    metric_head(to, "counter", "method_calls_total", "Calls of a method of the machine's service that began here.");
    method_metric(api, to, method_calls_line);
    metric_head(to, "counter", "method_errors_total", "Such calls that ended with another status than OK.");
    method_metric(api, to, method_errors_lines);
    metric_head(to, "histogram", "method_seconds", "Time from a request's arrival until its answer is ready to send.");
    method_metric(api, to, method_seconds_lines);
}

static void queue_metrics(const struct api *api, struct buffer *to)
{
    struct node_gauges gauges = node_gauges_read(api->node);
    metric_head(to, "gauge", "queue_used_ratio", "The part of a limit that is in use.");
    for (unsigned i = 0; i < NODE_QUEUES; i++)
        labelled(to, "queue_used_ratio", "queue", node_queue_names[i], gauges.queues[i].ratio);
    line_of_seconds(to, "gauge", "machine_call_seconds",
                    "How long the present call into the machine has run; 0 = none.", gauges.machine_call_ns);
}

static void disk_metrics(const struct node_host *host, struct buffer *to)
{
    bool has_data = host->data.size_bytes != 0, has_journal = host->journal.size_bytes != 0;
    metric_head(to, "gauge", "disk_free_bytes", "Free space on the file system of the directory.");
    if (has_data) labelled(to, "disk_free_bytes", "use", "data", (double)host->data.free_bytes);
    if (has_journal) labelled(to, "disk_free_bytes", "use", "journal", (double)host->journal.free_bytes);
    metric_head(to, "gauge", "disk_size_bytes", "Size of that file system.");
    if (has_data) labelled(to, "disk_size_bytes", "use", "data", (double)host->data.size_bytes);
    if (has_journal) labelled(to, "disk_size_bytes", "use", "journal", (double)host->journal.size_bytes);
}

/* These names are the same in all programs, so they have no prefix. */
static void process_line(struct buffer *to, const char *type, const char *name, const char *help, double value)
{
    buffer_print(to, "# HELP process_%s %s\n# TYPE process_%s %s\nprocess_%s %.15g\n", name, help, name, type, name,
                 value);
}

static void process_metrics(const struct node_host *host, const struct node_build *build, struct buffer *to)
{
    metric_head(to, "gauge", "build_info", "The build of lockstep that runs here.");
    buffer_print(to, "lockstep_build_info{version=\"%s\",commit=\"%s\"} 1\n", build->version, build->commit);
    counter(to, "log_lines_dropped_total", "Log lines dropped because stderr did not take them.",
            host->log_lines_dropped);
    line_of_seconds(to, "counter", "machine_seconds_total", "Processor time of the machine's processes.",
                    host->machine_cpu_ns);
    gauge(to, "machine_memory_bytes", "Private resident memory of the machine's process.", host->machine_memory_bytes);
    process_line(to, "counter", "cpu_seconds_total", "Processor time, without the machine.",
                 (double)host->cpu_ns / 1e9);
    process_line(to, "gauge", "resident_memory_bytes", "Resident memory, without the machine.",
                 (double)host->memory_bytes);
    process_line(to, "gauge", "open_fds", "Open file descriptors.", host->descriptors);
    process_line(to, "gauge", "max_fds", "Limit of open file descriptors.", host->descriptors_max);
    process_line(to, "gauge", "start_time_seconds", "When the process started.", (double)host->started_ns / 1e9);
}

void api_metrics_write(struct api *api, struct buffer *to)
{
    node_status_read(api->node, &api->status);
    const struct overview *overview = node_overview(api->node);
    overview_metrics(overview, to);
    backup_metrics(overview->backups, to);
    node_metrics(api, to);
    machine_metrics(api, to);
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
    service_metrics(api, to);
}
