/* SPDX-License-Identifier: Apache-2.0 */
/* interface.c - the functions of the public headers that pass a call on to a layer, or read a layer's state. The layers
 * do not know struct node, so they cannot define these functions themselves. Thread: loop. */
#include <sys/param.h>

#include "server/node/layers.h"

int node_propose(struct node *node, const struct node_command *command, bool may_forward, uint64_t tag)
{
    lk_assert(!node->in_iteration);

    struct node_command dated;
    if (command->key_date_ms != 0 && node_keys_are_dated(&node->replication)) {
        dated = *command;
        dated.seq = key_seq_with_date(command->seq, command->key_date_ms);
        command = &dated;
    }

    const uint64_t sealed = node->counters.entries_appended;
    const uint8_t origin = command->is_traced ? NODE_ORIGIN_TRACED : NODE_ORIGIN_HERE;
    int rc = node_propose_from(&node->requests, command, origin, tag);
    if (rc == LOCKSTEP_ENOTLEADER && may_forward) {
        bool is_too_big = command->payload_bytes > node->options.command_bytes_max;
        rc = is_too_big ? LOCKSTEP_ETOOBIG : node_forward_command(&node->requests, command, tag);
    }

    /* A stream retries a rejected command after every iteration, so waking the loop for each EFULL would spin. An
     * entry that was sealed by the attempt still needs an iteration. */
    if (rc != LOCKSTEP_EFULL || node->counters.entries_appended != sealed) node_wake(node, NODE_LOOP);
    return rc;
}

int node_query(struct node *node, const struct node_query *query, bool may_forward, uint64_t tag)
{
    lk_assert(!node->in_iteration);
    node_wake(node, NODE_LOOP);

    int rc = node_query_from(&node->requests, query, NODE_ORIGIN_HERE, tag);
    if (rc != LOCKSTEP_ENOTLEADER || !may_forward) return rc;
    return node_forward_query(&node->requests, query, tag);
}

bool node_query_cancel(struct node *node, uint32_t place, uint64_t tag)
{
    lk_assert(!node->in_iteration);
    node_wake(node, NODE_LOOP);

    /* The slots of forwarded queries are numbered after those of local queries. */
    if (place >= node->options.queries_max)
        return node_forward_cancel(&node->requests, place - node->options.queries_max);
    return node_reads_cancel(&node->requests, place, NODE_ORIGIN_HERE, tag);
}

bool node_hands_over(const struct node *node)
{
    return node_is_operational(node) && !node->stopping && (node->holds_commands || raft_is_transferring(node->raft));
}

bool node_is_serving(struct node *node, const struct node_status *status)
{
    if (!node_is_operational(node)) return false;

    /* A slow query makes this replica lag, but would do the same to the next replica. */
    const struct child *child = node->machine->child;
    uint64_t stuck_ns = child_runs(child) ? child->stuck_ns : 0;
    if (status->runner.call.kind == CALL_QUERY && stuck_ns > 0) return true;

    /* A process that makes no progress outside any call is stopped or starved. Another node would do better. */
    bool is_frozen = status->runner.call.kind == CALL_NONE && stuck_ns > node->options.election_timeout_ns;
    const struct report *leader = node->leader != 0 ? node_report_of(&node->apply, node->leader) : NULL;
    bool is_behind = leader != NULL && leader->applied_index > status->runner.applied_index;
    if (is_frozen || (is_behind && node_machine_is_late(&node->apply))) return false;

    /* A slow command makes all nodes unready, so no other node would answer sooner. */
    if (status->machine_is_slow && status->runner.call.kind == CALL_APPLY) return node->leader != 0;
    return node_health_own_trouble(&node->health, status) == NULL;
}

void node_host_set(struct node *node, const struct node_host *host)
{
    node->host = *host;
}

const struct node_host *node_host_of(const struct node *node)
{
    return &node->host;
}

struct node_durations *node_durations_of(struct node *node)
{
    return &node->durations;
}

bool node_may_be_copy(const struct node *node)
{
    return replication_may_be_copy(&node->replication);
}

void node_listed_set(struct node *node, const struct node_member_options *members, uint32_t count)
{
    replication_listed_set(&node->replication, members, count);
}

enum node_machine_kind node_machine_kind_of(const struct node *node)
{
    return node->machine->kind;
}

uint32_t node_shards(const struct node *node)
{
    return node_machine_status(&node->apply)->shards;
}

uint32_t node_bucket_served_epoch(const struct node *node, uint32_t bucket)
{
    const struct child *child = node->machine->child;
    return child_runs(child) ? child->channel.board->served_epochs[bucket] : 0;
}

bool node_is_leading(const struct node *node)
{
    return node_is_operational(node) && raft_is_leader(node->raft);
}

const struct service_table *node_service(const struct node *node)
{
    return node->machine->service;
}

uint64_t node_machine_resident_bytes(const struct node *node)
{
    const struct child *child = node->machine->child;
    return child != NULL && child->process != NULL ? child->process->resident_bytes(child->process) : 0;
}

uint64_t node_machine_allocated_bytes(const struct node *node)
{
    const struct child *child = node->machine->child;
    return child != NULL && child->process != NULL ? child->process->allocated_bytes(child->process) : 0;
}

size_t node_machine_metrics(const struct node *node, struct metric ret[METRICS_MAX])
{
    const struct child *child = node->machine->child;
    return child_runs(child) ? metrics_read(child->channel.metrics, ret) : 0;
}

void node_count_unserved(struct node *node, const struct profile_key *method, enum unserved_cause cause, uint64_t calls)
{
    health_count_unserved(&node->health, method, cause, calls);
}

int node_cluster_init(struct node *node, enum node_init init)
{
    return membership_cluster_init(&node->membership, init);
}

bool node_may_stop(struct node *node)
{
    return health_may_stop(&node->health);
}

void node_machine_request(struct node *node, const struct node_machine_request *request,
                          struct node_machine_result *ret)
{
    requests_machine_request(&node->requests, request, node_change_runs(&node->membership), ret);
}

int node_machine_overview(const struct node *node, struct node_machine_overview *ret)
{
    if (!node_is_operational(node)) return LOCKSTEP_EUNAVAILABLE;

    *ret = (struct node_machine_overview){.format_level = node_format_level(&node->replication),
                                          .record = *node_record(&node->apply),
                                          .stored = *node_versions_stored(&node->apply)};
    ret->commands_skipped = node_machine_skipped(&node->apply);

    for (unsigned i = 0; i < machine_record_skipped(&ret->record) && node->env.backtrace_find != NULL; i++) {
        const struct backtrace *backtrace = &ret->record.skipped[i].backtrace;
        if (backtrace->offsets[0] != 0)
            ret->backtraces[i] = node->env.backtrace_find(node->env.context, node->options.data_directory, backtrace);
    }

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        raft_member id =
            peer == node->options.self ? node->identity.member_id : node_peer_at(&node->replication, peer)->id;
        const struct report *report = node_report_of(&node->apply, id);
        if (report == NULL) continue;

        ret->members[peer].is_heard = true;
        ret->members[peer].has_active = (report->flags & REPORT_HAS_ACTIVE) != 0;
        ret->members[peer].format_level = report->format_level;
        ret->members[peer].configured = report->configured;
    }

    return 0;
}

void node_finish(struct node *node)
{
    if (node != NULL && node_is_operational(node) && !storage_installing(node->storage))
        storage_finish(node->storage, node_clock_ns(node));
}

uint64_t node_commit_estimate_ns(const struct node *node)
{
    if (!node_is_operational(node)) return 0;

    const uint64_t round_trip_ns = node_majority_round_trip_ns(&node->replication);
    const uint64_t commit_ns = round_trip_ns + node_worker_wait_ns(&node->apply, NODE_WORKER_JOURNAL);

    /* Only the leader sees the other members' disks. A follower's commands first travel to the leader. */
    if (raft_is_leader(node->raft)) return MAX(commit_ns, raft_commit_latency_ns(node->raft));

    const unsigned leader = node_leader(node);
    return commit_ns + (leader < RAFT_MEMBERS_MAX ? node_round_trip_ns(&node->replication, leader) / 2 : 0);
}

/* NULL = the state machine is not running. */
static const struct channel_board *node_machine_board(const struct node *node)
{
    const bool runs = node_is_operational(node) && child_runs(node->apply.machine->child);
    return runs ? node->apply.machine->child->channel.board : NULL;
}

struct node_machine_time node_machine_time(const struct node *node)
{
    const struct channel_board *board = node_machine_board(node);
    if (board == NULL) return (struct node_machine_time){0};

    return (struct node_machine_time){.command_ns = board->costs.command_ms * NODE_MS,
                                      .pause_ns = board->costs.pause_ms * NODE_MS};
}

bool node_command_cost(const struct node *node, log_position position, uint64_t *ret_ns)
{
    const struct channel_board *board = node_machine_board(node);
    *ret_ns = 0;
    if (board == NULL) return false;

    if (position <= board->applied_position) {
        *ret_ns = costs_find_ms(&board->costs, position) * NODE_MS;
        return true;
    }

    /* The child is untrusted, so read the divisor only once. */
    const uint64_t commands = board->commands;
    if (commands > 0) *ret_ns = board->costs.command_ms * NODE_MS / commands;
    return false;
}

uint32_t node_retry_after_ms(const struct node *node)
{
    (void)node;
    return 20; /* the time of a few flushes, after which there is usually space again */
}

int node_failed(const struct node *node, const char **why)
{
    if (node->failed != 0 && why != NULL) *why = node->failed_why;
    return node->failed;
}

const struct node_options *node_options_of(const struct node *node)
{
    return &node->options;
}

const struct overview *node_overview(struct node *node)
{
    struct node_status status;
    node_status_read(node, &status);
    return node_overview_read(&node->health, &status);
}

/* These functions only pass the call on. */
/* clang-format off */
void node_transport_handshake(const struct node *node, struct transport_handshake *ret)
    { replication_transport_handshake(&node->replication, ret); }
int node_transfer(struct node *node, const char *target, uint64_t tag)
    { return replication_transfer(&node->replication, target, tag); }
unsigned node_leader(const struct node *node) { return replication_leader(&node->replication); }
uint64_t node_cluster_id(const struct node *node) { return replication_cluster_id(&node->replication); }
uint32_t node_cluster_format_level(const struct node *node) { return node_format_level(&node->replication); }
uint32_t node_command_bytes_max(const struct node *node) { return replication_command_bytes_max(&node->replication); }
bool node_removed(const struct node *node) { return replication_removed(&node->replication); }
bool node_machine_refuses(const struct node *node) { return apply_machine_refuses(&node->apply); }
enum node_quarantine node_quarantine_of(const struct node *node, struct command_mark command) { return node_quarantine_find(&node->apply, command); }
void node_note_failed_rehearsal(struct node *node, uint64_t hash) { node_quarantine_rehearsal(&node->apply, hash); }
void node_note_survived_rehearsal(struct node *node, uint64_t hash) { node_quarantine_forget(&node->apply, hash); }
const char *node_commands_obstacle(const struct node *node) { return node_lag_obstacle(&node->apply); }
uint64_t node_key_retention_ns(const struct node *node) { return node_keys_retention_ns(&node->requests); }
uint64_t node_key_time_ms(const struct node *node, uint64_t date_ms, bool always) { return node_keys_time_ms(&node->requests, date_ms, always); }
bool node_lacks_majority(const struct node *node) { return node->rejects_calls; }
const struct session_limits *node_sessions(const struct node *node) { return apply_sessions(&node->apply); }
struct node_watch_view node_watch_view(struct node *node) { return requests_watch_view(&node->requests); }
int node_backup(struct node *node, const struct backup_request *request, uint64_t tag)
    { return requests_backup(&node->requests, request, tag); }
int node_change_members(struct node *node, const struct node_change_request *request, uint64_t tag)
    { return membership_change_members(&node->membership, request, tag); }
bool node_limits_why(const struct node *node, char ret[TRANSPORT_REASON_BYTES_MAX])
    { return membership_limits_why(&node->membership, ret); }
void node_stop(struct node *node) { membership_stop(&node->membership); }
bool node_drained(const struct node *node) { return membership_drained(&node->membership); }
bool node_machine_has_caught_up(const struct node *node) { return health_machine_has_caught_up(&node->health); }
struct node_gauges node_gauges_read(const struct node *node) { return health_gauges_read(&node->health); }
/* clang-format on */
