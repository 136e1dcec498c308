/* SPDX-License-Identifier: Apache-2.0 */
/* fake_node.c - see fake_node.h. */
#include "tests/unit/server/api/fake_node.h"

#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/common/telemetry.h"

void fake_node_init(struct node *node)
{
    memset(node, 0, sizeof *node);
    node->options.member_count = 3;
    node->options.level = DURABILITY_LEVEL_FSYNC;
    node->options.command_bytes_max = 1 << 20;
    snprintf(node->options.cluster, sizeof node->options.cluster, "demo");
    for (int i = 0; i < 3; i++) {
        struct node_member_options *member = &node->options.members[i];
        snprintf(member->name, sizeof member->name, "n%d", i + 1);
        snprintf(member->client, sizeof member->client, "127.0.0.1:%d", 7401 + i);
        snprintf(member->peer, sizeof member->peer, "127.0.0.1:%d", 7501 + i);
    }
    snprintf(node->plugin.name, sizeof node->plugin.name, "kv");
    snprintf(node->status.version.text, sizeof node->status.version.text, "1");
    node->options.plugin = &node->plugin;
    node->capacity = UINT32_MAX;
    node->status.operational = true;
    node->status.ready = true;
    node->status.raft.role = RAFT_LEADER;
    node->status.raft.writable = true;
    node->status.raft.term = 7;
    node->status.raft.commit = 42;
    node->status.runner.has_state_hash = true;
    node->status.runner.applied_position = 41;
    node->status.runner.state_hash = (struct lockstep_hash){.low = 2, .high = 1};
}

static int ask(struct node *node, uint64_t tag, struct fake_asked **ret)
{
    lk_assert(!node->draining);
    if (node->refuse != 0) return node->refuse;
    lk_assert(node->asked_count < FAKE_ASKED_MAX);
    *ret = &node->asked[node->asked_count++];
    **ret = (struct fake_asked){.tag = tag};
    return 0;
}

static void keep(struct fake_asked *asked, const uint8_t *bytes, uint32_t n)
{
    if (n > 0) memcpy(asked->bytes, bytes, n < sizeof asked->bytes ? n : sizeof asked->bytes);
}

int node_propose(struct node *node, const struct node_command *command, bool may_forward, uint64_t tag)
{
    struct fake_asked *asked;
    if (command->payload_bytes > node->options.command_bytes_max) return LOCKSTEP_ETOOBIG;
    if (node->quarantined_seq != 0 && command->seq == node->quarantined_seq) return LOCKSTEP_EQUARANTINED;
    if (node->refuse == 0 && node->capacity == 0) return LOCKSTEP_EFULL;
    int rc = ask(node, tag, &asked);
    if (rc != 0) return rc;
    if (node->capacity != UINT32_MAX) node->capacity--;
    asked->command = *command;
    asked->may_forward = may_forward;
    keep(asked, command->payload, command->payload_bytes);
    return 0;
}

int node_query(struct node *node, const struct node_query *query, bool may_forward, uint64_t tag)
{
    struct fake_asked *asked;
    int rc = ask(node, tag, &asked);
    if (rc != 0) return rc;
    asked->is_query = true;
    asked->query = *query;
    asked->may_forward = may_forward;
    keep(asked, query->query, query->query_bytes);
    if (query->ret_place != NULL) *query->ret_place = node->asked_count - 1;
    return 0;
}

enum node_quarantine node_quarantine_of(const struct node *node, struct command_mark command)
{
    (void)command;
    return node->quarantine;
}

void node_note_failed_rehearsal(struct node *node, uint64_t hash)
{
    node->failed_hash = hash;
}

void node_note_survived_rehearsal(struct node *node, uint64_t hash)
{
    (void)hash;
    if (node->quarantine == NODE_QUARANTINE_RELEASED) node->quarantine = NODE_QUARANTINE_NONE;
}

bool node_query_cancel(struct node *node, uint32_t place, uint64_t tag)
{
    lk_assert(node->asked[place].tag == tag);
    lk_assert(!node->draining);
    lk_assert(node->asked[place].is_query && !node->asked[place].cancelled);
    node->asked[place].cancelled = !node->queries_run;
    return !node->queries_run;
}

int node_backup(struct node *node, const struct backup_request *request, uint64_t tag)
{
    (void)node, (void)request, (void)tag;
    return LOCKSTEP_EUNAVAILABLE;
}

bool node_is_leading(const struct node *node)
{
    (void)node;
    return true;
}

int node_cluster_init(struct node *node, enum node_init init)
{
    (void)node, (void)init;
    return 0;
}

int node_transfer(struct node *node, const char *target, uint64_t tag)
{
    struct fake_asked *asked;
    int rc = ask(node, tag, &asked);
    if (rc != 0) return rc;
    asked->is_transfer = true;
    snprintf(asked->target, sizeof asked->target, "%s", target);
    return 0;
}

int node_change_members(struct node *node, const struct node_change_request *request, uint64_t tag)
{
    struct fake_asked *asked;
    int rc = ask(node, tag, &asked);
    if (rc != 0) return rc;
    asked->is_change = true;
    asked->change = *request;
    return 0;
}

void node_machine_request(struct node *node, const struct node_machine_request *request,
                          struct node_machine_result *ret)
{
    node->machine_request = *request;
    *ret = node->machine_result;
}

int node_machine_overview(const struct node *node, struct node_machine_overview *ret)
{
    *ret = (struct node_machine_overview){.record.active = node->status.version};
    return node->refuse;
}

uint32_t node_bucket_served_epoch(const struct node *node, uint32_t bucket)
{
    (void)bucket;
    return node->served_epoch;
}

uint32_t node_shards(const struct node *node)
{
    return node->status.runner.shards;
}

bool node_may_be_copy(const struct node *node)
{
    return node->may_be_copy;
}

enum node_machine_kind node_machine_kind_of(const struct node *node)
{
    if (!node->status.runner.started) return NODE_MACHINE_NOT_STARTED;
    if (node->status.runner.has_entities) return NODE_MACHINE_ENTITIES;
    return node->status.runner.has_runtime ? NODE_MACHINE_MANAGED : NODE_MACHINE_PLAIN;
}

const struct service_table *node_service(const struct node *node)
{
    return node->service;
}

bool node_machine_has_caught_up(const struct node *node)
{
    return node->status.runner.started;
}

const char *node_commands_obstacle(const struct node *node)
{
    return node->obstacle;
}

bool node_lacks_majority(const struct node *node)
{
    (void)node;
    return false;
}

bool node_machine_refuses(const struct node *node)
{
    return node->status.machine_halted;
}

const char *const node_queue_names[NODE_QUEUES] = {"a", "b", "c", "d", "e", "f", "g", "h"};

const struct node_host *node_host_of(const struct node *node)
{
    static const struct node_host host;
    (void)node;
    return &host;
}

struct node_durations *node_durations_of(struct node *node)
{
    static struct node_durations durations;
    (void)node;
    return &durations;
}

struct node_gauges node_gauges_read(const struct node *node)
{
    (void)node;
    return (struct node_gauges){0};
}

size_t node_machine_metrics(const struct node *node, struct metric ret[METRICS_MAX])
{
    (void)node;
    (void)ret;
    return 0;
}

void node_count_unserved(struct node *node, const struct profile_key *method, enum unserved_cause cause, uint64_t calls)
{
    node->unserved.key = *method;
    node->unserved.unserved[cause] += calls;
}

bool node_is_serving(struct node *node, const struct node_status *status)
{
    (void)node;
    return status->ready;
}

bool node_hands_over(const struct node *node)
{
    return node->hands_over;
}

unsigned node_leader(const struct node *node)
{
    return node->leader;
}

struct node_watch_view node_watch_view(struct node *node)
{
    return node->view;
}

uint64_t node_cluster_id(const struct node *node)
{
    return node->status.identity.bootstrap.cluster_id;
}

uint32_t node_cluster_format_level(const struct node *node)
{
    return node->status.format_level;
}

uint32_t node_command_bytes_max(const struct node *node)
{
    return node->options.command_bytes_max;
}

bool node_limits_why(const struct node *node, char ret[TRANSPORT_REASON_BYTES_MAX])
{
    (void)node;
    (void)ret;
    return false;
}

uint64_t node_commit_estimate_ns(const struct node *node)
{
    (void)node;
    return 0;
}

struct node_machine_time node_machine_time(const struct node *node)
{
    (void)node;
    return (struct node_machine_time){0};
}

bool node_command_cost(const struct node *node, log_position position, uint64_t *ret_ns)
{
    (void)node;
    (void)position;
    *ret_ns = 0;
    return true;
}

uint32_t node_retry_after_ms(const struct node *node)
{
    (void)node;
    return 25;
}

void node_status_read(struct node *node, struct node_status *ret)
{
    *ret = node->status;
    ret->leader_peer = node->leader;
    struct node_owner_warning owners[NODE_OWNER_WARNINGS_MAX];
    size_t count = node->owner.warnings != NULL ? node->owner.warnings(node->owner.context, owners) : 0;
    for (size_t i = 0; i < count; i++)
        snprintf(ret->warnings[ret->warning_count++], NODE_WARNING_BYTES, "%.255s; %.250s", owners[i].fact,
                 owners[i].advice);
}

const struct overview *node_overview(struct node *node)
{
    static const struct call_profile no_calls;
    node->overview.calls = &no_calls;
    return &node->overview;
}

const struct node_options *node_options_of(const struct node *node)
{
    return &node->options;
}

uint64_t node_key_retention_ns(const struct node *node)
{
    (void)node;
    return LOCKSTEP_MINUTES(10);
}

uint64_t node_key_time_ms(const struct node *node, uint64_t date_ms, bool always)
{
    (void)node;
    return always || date_ms != UINT64_C(1800000000000) ? UINT64_C(1800000000000) : 0;
}

const struct session_limits *node_sessions(const struct node *node)
{
    static const struct session_limits limits = {
        .window = 64, .sessions_max = 1600, .expiry_ns = UINT64_C(30000000000)};
    (void)node;
    return &limits;
}

static void answer_one(struct node *node, int error)
{
    struct fake_asked *asked = &node->asked[node->answered_count++];
    if (asked->cancelled) return;
    if (asked->is_change) {
        struct node_change_result result = {.error = error, .id = 77, .index = 9};
        snprintf(result.why, sizeof result.why, "%s", error == 0 ? "" : "because of this and that");
        node->owner.member_changed(node->owner.context, asked->tag, &result);
    } else if (asked->is_transfer) {
        node->owner.transferred(node->owner.context, asked->tag, error);
    } else if (asked->is_query) {
        uint32_t n = asked->query.query_bytes;
        struct reply answer = {.error = error, .index = 5, .position = node->position};
        if (error == 0) answer.body = asked->bytes, answer.body_bytes = n < 64 ? n : 64;
        if (error == 0 && node->reply != NULL) answer.body = node->reply, answer.body_bytes = node->reply_bytes;
        node->owner.queried(node->owner.context, asked->tag, &answer);
    } else {
        uint32_t n = asked->command.payload_bytes;
        struct reply outcome = {.error = error};
        if (error == 0 || error == LOCKSTEP_ESKIPPED) {
            outcome.body = asked->bytes;
            outcome.body_bytes = n < 64 ? n : 64;
            if (node->reply != NULL) outcome.body = node->reply, outcome.body_bytes = node->reply_bytes;
            outcome.position = ++node->position;
            outcome.index = 100 + node->position;
            outcome.has_cost = true;
            outcome.cost_ms = node->cost_ms;
        }
        node->owner.proposed(node->owner.context, asked->tag, &outcome);
    }
}

void fake_answer(struct node *node, uint32_t count, int error)
{
    node->draining = true;
    while (count-- > 0) {
        lk_assert(node->answered_count < node->asked_count);
        answer_one(node, error);
    }
    node->draining = false;
}

uint32_t fake_open_count(const struct node *node)
{
    return node->asked_count - node->answered_count;
}

const struct fake_asked *fake_oldest(const struct node *node)
{
    lk_assert(fake_open_count(node) > 0);
    return &node->asked[node->answered_count];
}

void fake_reply(struct node *node, struct reply reply)
{
    const struct fake_asked *asked = fake_oldest(node);
    node->answered_count++;
    node->draining = true;
    if (!asked->cancelled)
        (asked->is_query ? node->owner.queried : node->owner.proposed)(node->owner.context, asked->tag, &reply);
    node->draining = false;
}

void fake_drain(struct node *node)
{
    if (node->auto_answer) fake_answer(node, node->asked_count - node->answered_count, 0);
    if (node->answered_count == node->asked_count) node->answered_count = node->asked_count = 0;
}
