/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/cluster.h"

#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "storage/backup/restore.h"
#include "storage/log/table.h"
#include "tests/support/cluster_internal.h"

enum { BUSY_STEPS_MAX = 100000 };

static _Noreturn void violated(const struct cluster *cluster, const char *what)
{
    fprintf(stderr, "seed 0x%" PRIx64 " at %" PRIu64 " ms: %s\n", cluster->options.seed, cluster->now_ns / CLUSTER_MS,
            what);
    abort();
}

/* The SIGABRT handler prints the seed, because assertions in the code under test do not. */
static uint64_t running_seed;

static void print_seed(int number)
{
    (void)number;
    dprintf(STDERR_FILENO, "seed 0x%" PRIx64 "\n", running_seed);
}

/* The replica of member i; empty if the member has never run. */
static const struct replica *replica_of(const struct cluster *cluster, unsigned i)
{
    static const struct replica none;
    return cluster->members[i].replica != NULL ? cluster->members[i].replica : &none;
}

/* --- clocks: each node's own; time is cluster->now_ns -------------------------------------------------------------- */

void cluster_clock_drift(struct cluster *cluster, unsigned i, int64_t ppm)
{
    struct sim_host *host = &cluster->members[i].host;
    host->clock_ns = sim_host_clock_ns(host);
    host->clock_at_ns = cluster->now_ns;
    host->drift_ppm = ppm;
    sim_host_wake(host, NODE_LOOP); /* the node's deadline has moved */
}

void cluster_iterations_late(struct cluster *cluster, unsigned i, uint64_t ns)
{
    lk_assert(ns < cluster->now_ns);
    cluster->members[i].iteration_late_ns = ns;
}

/* --- the node's callbacks ------------------------------------------------------------------------------------- */

/* The host's clock, except that the writer of a snapshot sees the time that its work takes. */
static uint64_t env_now(void *context)
{
    struct member *m = context;
    uint64_t now_ns = sim_host_env(&m->host).now_ns(&m->host);
    m->clock_read_at_ns = m->cluster->now_ns;
    if (!m->writes) return now_ns;
    m->writer_ns += m->writer_works_ns;
    return now_ns + m->writer_ns;
}

static bool env_pause(void *context, uint64_t ns)
{
    struct member *m = context;
    lk_assert(m->writes);
    m->writer_rested_ns += ns;
    return !m->writer_ends;
}

void cluster_writer_works(struct cluster *cluster, unsigned i, uint64_t ns, bool ends)
{
    cluster->members[i].writer_works_ns = ns;
    cluster->members[i].writer_ends = ends;
}

uint64_t cluster_writer_rested_ns(const struct cluster *cluster, unsigned i)
{
    return cluster->members[i].writer_rested_ns;
}

uint64_t cluster_wall_ns(const struct cluster *cluster)
{
    return SIM_WALL_NS_AT_ZERO + cluster->now_ns;
}

void cluster_wall_clock(struct cluster *cluster, unsigned i, int64_t offset_ns)
{
    cluster->members[i].host.wall_offset_ns = offset_ns;
}

static void reason_keep(struct cluster *cluster, const struct reply *reply)
{
    if ((reply->error != LOCKSTEP_ESKIPPED && reply->error != LOCKSTEP_EMACHINE) || reply->body_bytes == 0) return;
    snprintf(cluster->reason.text, sizeof cluster->reason.text, "%.*s", (int)reply->body_bytes,
             (const char *)reply->body);
}

static void owner_proposed(void *context, uint64_t tag, const struct reply *outcome)
{
    struct member *m = context;
    struct cluster_proposal *p = &m->cluster->proposals[tag];
    if (p->state != PROPOSAL_WAITING) violated(m->cluster, "a proposal was answered twice");
    reason_keep(m->cluster, outcome);
    p->error = outcome->error;
    p->code = outcome->code;
    p->position = outcome->position;
    p->has_cost = outcome->has_cost;
    p->cost_ms = outcome->cost_ms;
    if (outcome->error == 0 && p->command.kind == COMMAND_MACHINE) {
        uint64_t number;
        if (outcome->body_bytes != sizeof number) violated(m->cluster, "a reply is not the machine's");
        memcpy(&number, outcome->body, sizeof number);
        if (number != p->number) violated(m->cluster, "a reply belongs to another proposal");
    }
    if (outcome->error == 0 && p->command.kind == COMMAND_SESSION_OPEN) {
        if (outcome->body_bytes != sizeof p->command.session) violated(m->cluster, "no session's id was answered");
        memcpy(&p->command.session, outcome->body, sizeof p->command.session);
    }
    switch (outcome->error) {
    case 0: p->state = PROPOSAL_APPLIED; break;
    case LOCKSTEP_ESKIPPED: p->state = PROPOSAL_SKIPPED; break;
    case LOCKSTEP_EUNKNOWN:
    case LOCKSTEP_ENOTFOUND: /* session errors: an earlier copy of the command may have been applied */
    case LOCKSTEP_EWINDOW:
    case LOCKSTEP_EREPLIED: p->state = PROPOSAL_UNKNOWN; break;
    default: p->state = PROPOSAL_NOT_APPENDED; break;
    }
}

static void owner_queried(void *context, uint64_t tag, const struct reply *answer)
{
    struct member *m = context;
    struct cluster_query *q = &m->cluster->queries[tag];
    if (q->done) violated(m->cluster, "a query was answered twice");
    if (answer->is_partial) return;
    reason_keep(m->cluster, answer);
    q->done = true;
    q->error = answer->error;
    q->index = answer->index;
    q->iteration = m->iterations;
    if (answer->error == 0) memcpy(&q->applied_count, answer->body, sizeof q->applied_count);
}

static void owner_transferred(void *context, uint64_t tag, int error)
{
    struct member *m = context;
    (void)tag;
    m->cluster->transfer_result = error;
}

static void owner_backup_answered(void *context, uint64_t tag, int error, const struct backup_answer *answer)
{
    struct cluster *cluster = ((struct member *)context)->cluster;
    if (tag != cluster->backup_tag) return;
    if (cluster->backup_error != 1) violated(cluster, "a request for a backup was answered twice");
    cluster->backup_error = error;
    cluster->backup_answer = *answer;
    buffer_clear(&cluster->backup_bytes);
    if (error == 0) buffer_append(&cluster->backup_bytes, answer->bytes, answer->count);
    cluster->backup_answer.bytes = buffer_bytes(&cluster->backup_bytes);
}

int cluster_backup(struct cluster *cluster, unsigned i, const struct backup_request *request, struct backup_answer *ret)
{
    if (!cluster_runs(cluster, i)) return LOCKSTEP_EUNREACHABLE;
    int rc = node_backup(cluster_node(cluster, i), request, ++cluster->backup_tag);
    if (rc != 0) return rc;
    cluster->backup_error = 1;
    for (unsigned step = 0; cluster->backup_error == 1 && step < 5000; step++) cluster_run(cluster, CLUSTER_MS / 2);
    *ret = cluster->backup_answer;
    return cluster->backup_error == 1 ? LOCKSTEP_ETIMEDOUT : cluster->backup_error;
}

static void owner_member_changed(void *context, uint64_t tag, const struct node_change_result *result)
{
    struct member *m = context;
    struct cluster_change *change = &m->cluster->changes[tag];
    if (change->done) violated(m->cluster, "a change of members was answered twice");
    change->done = true;
    change->result = *result;
}

static size_t owner_warnings(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX])
{
    const struct member *m = context;
    if (m->warning != NULL) ret[0] = *m->warning;
    return m->warning != NULL;
}

static void owner_changed(void *context)
{
    (void)context;
}

/* --- lifecycle ------------------------------------------------------------------------------------------------ */

struct cluster *cluster_open(const struct cluster_options *options)
{
    struct cluster *cluster = calloc(1, sizeof *cluster);
    running_seed = options->seed;
    signal(SIGABRT, print_seed); /* and the abort goes on */
    lk_assert(cluster != NULL && options->nodes >= 1 && options->nodes <= CLUSTER_NODES_MAX);
    cluster->options = *options;
    if (cluster->options.listed == 0) cluster->options.listed = options->nodes;
    if (cluster->options.ring_bytes == 0) cluster->options.ring_bytes = 1 << 20;
    if (cluster->options.payload_bytes < 8) cluster->options.payload_bytes = 8;
    random_seed(&cluster->random, options->seed);
    cluster->now_ns = 1000 * CLUSTER_MS;
    cluster->bootstrap = true;
    buffer_open(&cluster->backup_bytes, 4 << 20);
    cluster->net = sim_net_open(&cluster->random, &cluster->now_ns);
    sim_net_faults_set(cluster->net, &(struct sim_net_faults){.delay_ns_min = 20000, .delay_ns_max = 200000});
    for (unsigned thread = 0; thread < NODE_THREADS; thread++) cluster->wake_ns_max[thread] = CLUSTER_WAKE_NS_MAX;
    cluster->site = (struct sim_site){.now_ns = &cluster->now_ns,
                                      .random = &cluster->random,
                                      .net = cluster->net,
                                      .wake_ns_min = cluster->wake_ns_min,
                                      .wake_ns_max = cluster->wake_ns_max,
                                      .print = getenv("LOCKSTEP_SIM_LOG") != NULL};
    cluster_versions_make(cluster);
    for (unsigned i = 0; i < options->nodes; i++) {
        struct member *m = &cluster->members[i];
        m->cluster = cluster;
        m->host = (struct sim_host){.site = &cluster->site, .end = i, .load = cluster_machine_load};
        m->configured = options->version != 0 ? options->version : CLUSTER_V1;
        m->port = SIM_PEER_PORT;
        m->flush_ns = 100000;
        sem_init(&m->hung_stopped, 0, 0);
        sem_init(&m->hung_goes_on, 0, 0);
        sim_host_wipe(&m->host);
    }
    return cluster;
}

static void copy_close(struct member *m)
{
    sim_kv_close(m->copied_kv);
    sim_disk_close(m->copied_disk);
}

void cluster_close(struct cluster *cluster)
{
    if (cluster == NULL) return;
    for (unsigned i = 0; i < cluster->options.nodes; i++) {
        struct member *m = &cluster->members[i];
        cluster_machine_hang(cluster, i, false);
        sim_host_close(&m->host);
        copy_close(m);
        cluster_replica_free(m->replica);
    }
    sim_net_close(cluster->net);
    buffer_close(&cluster->backup_bytes);
    free(cluster->proposals);
    free(cluster->queries);
    free(cluster->leader_of_term);
    free(cluster);
}

void cluster_election_timeout(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster->members[i].election_timeout_ns = ns;
}

void cluster_list(struct cluster *cluster, unsigned listed)
{
    cluster->options.listed = listed;
}

void cluster_trust(struct cluster *cluster, unsigned i, const char *names)
{
    cluster->members[i].trusted_peers = names;
}

void cluster_port(struct cluster *cluster, unsigned i, unsigned port, bool listed)
{
    cluster->members[i].port = port;
    cluster->members[i].port_listed = listed;
}

void cluster_client_port(struct cluster *cluster, unsigned i, unsigned port)
{
    cluster->members[i].client_port = port;
}

/* Put the changed ports into the file of node i. */
static void cluster_ports_apply(const struct cluster *cluster, unsigned i, struct node_options *options)
{
    const struct member *m = &cluster->members[i];
    for (unsigned k = 0; k < cluster->options.listed; k++)
        if (cluster->members[k].port_listed) sim_host_describe(k, cluster->members[k].port, &options->members[k]);

    sim_host_describe(i, m->port, &options->members[options->self]);
    if (m->client_port != 0)
        snprintf(options->members[options->self].client, NODE_ADDRESS_BYTES_MAX, "n%u:%u", i + 1, m->client_port);
}

void cluster_reload(struct cluster *cluster, unsigned i)
{
    struct sim_host *host = &cluster->members[i].host;
    struct node_options options = {0};
    sim_host_configure(host, cluster->options.listed, &options);
    cluster_ports_apply(cluster, i, &options);

    node_listed_set(host->node, options.members, options.member_count);
    sim_host_wake(host, NODE_LOOP);
}

void cluster_confirm_move(struct cluster *cluster, unsigned i)
{
    struct member *m = &cluster->members[i];
    const struct move_token token = node_peers_move_token(&m->host.node->replication);
    memcpy(m->confirm_move, token.text, sizeof token.text);
}

void cluster_forget_confirmation(struct cluster *cluster, unsigned i)
{
    cluster->members[i].confirm_move[0] = 0;
}

void cluster_bootstrap(struct cluster *cluster, bool given)
{
    cluster->bootstrap = given;
}

void cluster_read_only(struct cluster *cluster, bool is_read_only)
{
    cluster->is_read_only = is_read_only;
}

bool cluster_start(struct cluster *cluster, unsigned i)
{
    struct member *m = &cluster->members[i];
    lk_assert(m->host.node == NULL);
    uint64_t ring_bytes = cluster->options.rings != NULL ? cluster->options.rings[i] : cluster->options.ring_bytes;
    struct node_options options = {
        .cluster = "test",
        .election_timeout_ns = m->election_timeout_ns != 0
                                   ? m->election_timeout_ns
                                   : ((cluster->options.longer_timeouts >> i & 1) != 0 ? 500 : 300) * CLUSTER_MS,
        .heartbeat_ns = 60 * CLUSTER_MS,
        .init = !cluster->bootstrap                   ? NODE_INIT_NONE
                : cluster->options.bootstraps_at_once ? NODE_INIT_AT_ONCE
                                                      : NODE_INIT_ORDERED,
        .is_read_only = cluster->is_read_only,
        .lease_reads = (cluster->options.lease_reads >> i & 1) != 0,
        .command_bytes_max = 64 << 10,
        .entry_bytes_max = 128 << 10,
        .ring_bytes = ring_bytes,
        .journal_bytes = 4 * ring_bytes,
        .map_bytes = 1 << 30,
        .memtable_bytes = cluster->options.memtable_bytes,
        .snapshot_work_ns = cluster->options.snapshot_work_ns,
        .snapshot_after_bytes = cluster->options.snapshot_after_bytes,
        .snapshot_look_ns = cluster->options.snapshot_look_ns,
        .chunk_bytes = cluster->options.chunk_bytes != 0 ? cluster->options.chunk_bytes : 256,
        .append_inflight_bytes_max = ring_bytes / 4,
        .proposals_max = 65536,
        .queries_max = 1024,
        .events_bytes = cluster->options.events_bytes != 0 ? cluster->options.events_bytes : 64 << 10,
        .level = cluster->options.level != 0 ? cluster->options.level : DURABILITY_LEVEL_FSYNC,
        .sessions = cluster->options.sessions.window != 0 ? cluster->options.sessions : cluster_session_limits(),
        .call_timeout_ns = 30000 * CLUSTER_MS,
        .stuck_after_ns = 300000 * CLUSTER_MS,
        .plugin = &cluster->files[m->configured],
        .machine_delay_ns = m->machine_delay_ns,
        .build = m->build,
        .trusts_hash = cluster->options.trusts_hash,
        .stops_on_fault = cluster->options.stops_on_fault,
        .memory_bytes = 1 << 30, /* only for the warning: a simulated process has no limit */
    };
    if (cluster->options.format_level != 0)
        options.build.levels = (struct format_levels){FORMAT_LEVEL_OLDEST, cluster->options.format_level};
    sim_host_configure(&m->host, cluster->options.listed, &options);
    const char *default_peers = cluster->options.trusts_file_only ? "" : "n1,n2,n3,n4,n5,n6,n7,n8";
    snprintf(options.trusted_peers, sizeof options.trusted_peers, "%s",
             m->trusted_peers != NULL ? m->trusted_peers : default_peers);
    if (m->substitutes) memcpy(options.substitute_for, version_hex(&cluster->files[CLUSTER_V1].file.id).text, 12);
    options.files_travel = !cluster->options.files_stay;
    cluster_ports_apply(cluster, i, &options);
    memcpy(options.confirm_move, m->confirm_move, sizeof m->confirm_move);
    struct node_env env = sim_host_env(&m->host);
    env.now_ns = env_now;
    env.pause = env_pause;
    struct node_owner owner = {.context = m,
                               .proposed = owner_proposed,
                               .queried = owner_queried,
                               .transferred = owner_transferred,
                               .member_changed = owner_member_changed,
                               .backup_answered = owner_backup_answered,
                               .changed = owner_changed,
                               .warnings = owner_warnings};
    m->paused = false;
    if (sim_host_start(&m->host, &options, &env, &owner, cluster->why) != 0) return false;
    node_attach(m->host.node, m->host.transport);
    return true;
}

static void forget(struct cluster *cluster, unsigned i)
{
    for (uint32_t c = 0; c < cluster->change_count; c++) {
        if (cluster->changes[c].done || cluster->changes[c].node != i) continue;
        cluster->changes[c].done = true;
        cluster->changes[c].result.error = LOCKSTEP_EUNKNOWN;
    }
    for (uint32_t p = 0; p < cluster->proposal_count; p++)
        if (cluster->proposals[p].state == PROPOSAL_WAITING && cluster->proposals[p].node == i) {
            cluster->proposals[p].state = PROPOSAL_UNKNOWN;
            cluster->proposals[p].error = LOCKSTEP_EUNKNOWN;
        }
    for (uint32_t q = 0; q < cluster->query_count; q++) cluster->queries[q].done = true;
}

static void end_process(struct cluster *cluster, unsigned i, bool power_cut)
{
    cluster_machine_hang(cluster, i, false);
    sim_host_crash(&cluster->members[i].host, power_cut);
    forget(cluster, i);
}

void cluster_crash(struct cluster *cluster, unsigned i)
{
    end_process(cluster, i, true);
}

void cluster_kill(struct cluster *cluster, unsigned i)
{
    end_process(cluster, i, false);
}

struct identity cluster_identity(struct cluster *cluster, unsigned i)
{
    const struct member *m = &cluster->members[i];
    struct identity_directory *directory;
    struct identity identity;
    char path[8];
    lk_assert(m->host.node == NULL);
    snprintf(path, sizeof path, "n%u", i + 1);
    int rc = identity_look(sim_disk(m->host.disk), path, &directory, &identity, cluster->why, sizeof cluster->why);
    lk_assert(rc == 0);
    identity_close(directory);
    return identity;
}

void cluster_wipe(struct cluster *cluster, unsigned i)
{
    sim_host_wipe(&cluster->members[i].host);
}

/* Forget the recorded leaders, because a new cluster or a new incarnation reuses terms. */
static void leaders_forget(struct cluster *cluster)
{
    if (cluster->terms_capacity > 0)
        memset(cluster->leader_of_term, 0, cluster->terms_capacity * sizeof *cluster->leader_of_term);
    cluster->cluster_id = 0;
}

void cluster_inherit(struct cluster *cluster, const struct cluster *from)
{
    lk_assert(cluster->proposals == NULL && from->proposal_count > 0);
    cluster->proposal_capacity = cluster->proposal_count = from->proposal_count;
    cluster->revoked = from->revoked;
    cluster->proposals = malloc(from->proposal_count * sizeof *from->proposals);
    lk_assert(cluster->proposals != NULL);
    memcpy(cluster->proposals, from->proposals, from->proposal_count * sizeof *from->proposals);
}

int cluster_recover(struct cluster *cluster, unsigned i)
{
    return cluster_restore(cluster, i, NULL);
}

int cluster_restore(struct cluster *cluster, unsigned i, struct backup_plan *backup)
{
    struct member *m = &cluster->members[i];
    struct node_member_options self;
    struct restore_result result;
    lk_assert(m->host.node == NULL);
    sim_host_describe(i, cluster->members[i].port, &self);
    const struct restore_options options = {.storage = {.directory = self.name,
                                                        .ring_bytes = cluster->options.ring_bytes,
                                                        .journal_bytes = 4 * cluster->options.ring_bytes,
                                                        .map_bytes = 1 << 30,
                                                        .entry_bytes_max = ENTRY_BYTES_MAX,
                                                        .keep_bytes = UINT64_MAX,
                                                        .disk = sim_disk(m->host.disk),
                                                        .kv = sim_kv(m->host.kv)},
                                            .cluster = "test",
                                            .node = self.name,
                                            .client = self.client,
                                            .peer = self.peer,
                                            .cluster_id = random_u64(&cluster->random),
                                            .random_id = random_u64(&cluster->random),
                                            .time_ns = sim_host_wall_ns(&m->host)};
    int rc = backup != NULL ? restore_from_backup(&options, backup, &result, cluster->why, sizeof cluster->why)
                            : restore_from_survivor(&options, &result, cluster->why, sizeof cluster->why);
    if (rc == 0) leaders_forget(cluster);
    for (unsigned k = 0; rc == 0 && k < cluster->options.nodes; k++) {
        if (cluster_runs(cluster, k)) continue;
        cluster_replica_free(cluster->members[k].replica);
        cluster->members[k].replica = NULL;
    }
    for (uint32_t p = 0; rc == 0 && p < cluster->proposal_count; p++)
        if (cluster->proposals[p].state == PROPOSAL_APPLIED) cluster->proposals[p].state = PROPOSAL_UNKNOWN;
    return rc;
}

void cluster_copy(struct cluster *cluster, unsigned i)
{
    struct member *m = &cluster->members[i];
    copy_close(m);
    m->copied_disk = sim_disk_copy(m->host.disk);
    m->copied_kv = sim_kv_copy(m->host.kv, m->copied_disk);
}

void cluster_put_back(struct cluster *cluster, unsigned i)
{
    struct member *m = &cluster->members[i];
    lk_assert(m->host.node == NULL);
    sim_disk_put_back(m->host.disk, m->copied_disk, NULL);
    sim_kv_put_back(m->host.kv, m->copied_kv);
}

const char *cluster_why(const struct cluster *cluster)
{
    return cluster->why;
}

bool cluster_runs(const struct cluster *cluster, unsigned i)
{
    return cluster->members[i].host.node != NULL;
}

void cluster_pause(struct cluster *cluster, unsigned i, bool paused)
{
    cluster->members[i].paused = paused;
}

struct node *cluster_node(struct cluster *cluster, unsigned i)
{
    return cluster->members[i].host.node;
}

struct sim_net *cluster_net(struct cluster *cluster)
{
    return cluster->net;
}

struct random *cluster_random(struct cluster *cluster)
{
    return &cluster->random;
}

void cluster_corrupt(struct cluster *cluster, unsigned i, raft_index index)
{
    size_t bytes;
    uint8_t *entry = sim_kv_value(cluster->members[i].host.kv, TABLE_ENTRIES, index, &bytes);
    lk_assert(entry != NULL);
    entry[bytes - 1] ^= 0x10;
}

uint8_t *cluster_file(struct cluster *cluster, unsigned i, const char *name, uint64_t *ret_bytes)
{
    char path[128];
    snprintf(path, sizeof path, "n%u/%s", i + 1, name);
    return sim_disk_bytes(cluster->members[i].host.disk, path, ret_bytes);
}

uint32_t cluster_log_readers(const struct cluster *cluster, unsigned i)
{
    return sim_kv_active_readers(cluster->members[i].host.kv);
}

void cluster_readers_left(struct cluster *cluster, unsigned i, uint32_t count)
{
    sim_kv_readers_left(cluster->members[i].host.kv, count);
}

void cluster_log_full(struct cluster *cluster, unsigned i, bool full)
{
    enum { SPACE_TO_START = 1 << 20 }; /* enough for a start, but less than the log's reserve */
    sim_kv_capacity(cluster->members[i].host.kv,
                    full ? sim_kv_bytes(cluster->members[i].host.kv) + SPACE_TO_START : UINT64_MAX);
}

void cluster_files_full(struct cluster *cluster, unsigned i, bool full)
{
    sim_disk_capacity(cluster->members[i].host.disk, full ? 0 : UINT64_MAX);
}

void cluster_machine_delay(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster->members[i].machine_delay_ns = ns;
}

void cluster_owner_warns(struct cluster *cluster, unsigned i, const struct node_owner_warning *warning)
{
    cluster->members[i].warning = warning;
}

uint64_t cluster_warning_count(const struct cluster *cluster, unsigned i)
{
    return cluster->members[i].host.warning_count;
}

void cluster_disk_delay(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster->members[i].flush_ns = ns;
}

void cluster_disk_break(struct cluster *cluster, unsigned i)
{
    sim_disk_fail_flush_after(cluster->members[i].host.disk, 0);
}

void cluster_flush_time(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster->members[i].host.slow.flush_ns = ns;
}

void cluster_thread_late(struct cluster *cluster, enum node_thread thread, uint64_t ns)
{
    cluster->wake_ns_min[thread] = cluster->wake_ns_max[thread] = ns;
}

void cluster_machine_slow(struct cluster *cluster, unsigned i, uint64_t ns)
{
    cluster->members[i].batch_ns = ns;
}

void cluster_machine_without_mapping(struct cluster *cluster, unsigned i)
{
    cluster->members[i].host.cannot_map_log = true;
}

void cluster_clock_set(struct cluster *cluster, uint32_t number, bool in_replies)
{
    cluster->clock_number = number;
    cluster->clock_in_replies = in_replies;
}

void cluster_machine_skew(struct cluster *cluster, unsigned i, uint64_t skew)
{
    cluster->members[i].replica->hash_skew = skew;
}

void cluster_reply_skew(struct cluster *cluster, unsigned i, uint32_t skew)
{
    cluster->members[i].replica->reply_skew = skew;
}

void cluster_machine_fault(struct cluster *cluster, unsigned i, struct cluster_fault fault)
{
    cluster->members[i].fault = fault;
}

void cluster_machine_kill(struct cluster *cluster, unsigned i)
{
    sim_processes_kill(&cluster->members[i].host);
}

void cluster_build_install(struct cluster *cluster, unsigned i, struct node_build build)
{
    cluster->members[i].build = build;
}

void cluster_machine_configure(struct cluster *cluster, unsigned i, enum cluster_version version, bool substitutes)
{
    cluster->members[i].configured = version;
    cluster->members[i].substitutes = substitutes;
}

const struct version_file *cluster_version_file(const struct cluster *cluster, enum cluster_version version)
{
    return &cluster->files[version].file;
}

const char *cluster_reason(const struct cluster *cluster)
{
    return cluster->reason.text;
}

void cluster_revoke(struct cluster *cluster, log_position position)
{
    cluster->revoked = position;
}

static void *hanging_work(void *argument)
{
    struct member *m = argument;
    sim_host_work(&m->host, NODE_MACHINE);
    sem_post(&m->hung_stopped);
    return NULL;
}

/* Run one step of the machine in a separate thread. Returns when the step hangs in apply or ends. */
static void machine_work_or_hang(struct member *m)
{
    int rc = pthread_create(&m->hung_thread, NULL, hanging_work, m);
    lk_assert(rc == 0);
    sem_wait(&m->hung_stopped);
    if (!m->hangs) pthread_join(m->hung_thread, NULL);
}

void cluster_machine_hang(struct cluster *cluster, unsigned i, bool hangs)
{
    struct member *m = &cluster->members[i];
    m->hang_wanted = hangs;
    if (hangs || !m->hangs) return;
    sem_post(&m->hung_goes_on);
    pthread_join(m->hung_thread, NULL);
    sem_wait(&m->hung_stopped);
    m->hangs = false;
    sim_host_wake(&m->host, NODE_MACHINE);
}

/* --- time ----------------------------------------------------------------------------------------------------- */

static void member_iterate(struct member *m)
{
    struct cluster *cluster = m->cluster;
    uint64_t began_ns = cluster->now_ns - m->iteration_late_ns;
    const char *why;
    m->host.iteration_began_ns = began_ns > m->clock_read_at_ns ? began_ns : m->clock_read_at_ns;
    m->iterations++;
    sim_host_work(&m->host, NODE_LOOP);
    if (node_failed(m->host.node, &why) != 0) {
        snprintf(cluster->why, sizeof cluster->why, "%s", why);
        cluster_crash(cluster, m->host.end);
    } else if (node_removed(m->host.node)) {
        snprintf(cluster->why, sizeof cluster->why, "n%u was removed", m->host.end + 1);
        cluster_crash(cluster, m->host.end);
    }
}

static void member_work(struct member *m, enum node_thread thread)
{
    m->writes = thread == NODE_SNAPSHOTS;
    if (thread == NODE_LOOP)
        member_iterate(m);
    else if (thread == NODE_MACHINE && m->hang_wanted)
        machine_work_or_hang(m);
    else
        sim_host_work(&m->host, thread);
    m->writes = false;
    cluster_replica_follow(m);
    /* A flush takes time; the writes that are submitted meanwhile share the next flush. */
    if (thread == NODE_JOURNAL) sim_host_block(&m->host, NODE_JOURNAL, m->flush_ns);
}

/* Let the thread work that is due first. Returns false if none is due by end_ns. */
static bool cluster_step(struct cluster *cluster, uint64_t end_ns)
{
    struct member *first = NULL;
    enum node_thread first_thread = NODE_LOOP;
    uint64_t first_ns = end_ns + 1;
    for (struct member *m = cluster->members; m < cluster->members + cluster->options.nodes; m++) {
        if (m->host.node == NULL || m->paused) continue;
        for (enum node_thread thread = NODE_LOOP; thread < NODE_THREADS; thread++) {
            uint64_t due_ns = sim_host_due_ns(&m->host, thread);
            if (due_ns >= first_ns || (thread == NODE_MACHINE && m->hangs)) continue;
            first = m;
            first_thread = thread;
            first_ns = due_ns;
        }
    }
    if (first == NULL) return false;
    cluster->busy_steps = first_ns <= cluster->now_ns + CLUSTER_WAKE_NS_MAX ? cluster->busy_steps + 1 : 0;
    if (cluster->busy_steps > BUSY_STEPS_MAX) violated(cluster, "nodes work without end and never sleep");
    if (first_ns > cluster->now_ns) cluster->now_ns = first_ns;
    member_work(first, first_thread);
    return true;
}

void cluster_run(struct cluster *cluster, uint64_t ns)
{
    uint64_t end_ns = cluster->now_ns + ns;
    while (cluster_step(cluster, end_ns)) continue;
    cluster->now_ns = end_ns;
    cluster_check(cluster);
}

/* Whether a running node leads. Called after each step, for which node_status_read() would be too costly. */
static bool member_leads(const struct member *m, struct raft_status *ret)
{
    if (m->host.node == NULL || !node_is_operational(m->host.node)) return false;
    raft_status_read(m->host.node->raft, ret);
    return ret->role == RAFT_LEADER;
}

static int writable(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->options.nodes; i++) {
        struct raft_status status;
        if (!cluster->members[i].paused && member_leads(&cluster->members[i], &status) && status.writable)
            return (int)i;
    }
    return -1;
}

int cluster_run_until_writable(struct cluster *cluster, uint64_t ns)
{
    uint64_t end = cluster->now_ns + ns;
    int leader;
    while ((leader = writable(cluster)) < 0 && cluster->now_ns < end) cluster_run(cluster, CLUSTER_MS);
    return leader;
}

static bool level(struct cluster *cluster)
{
    int leader = writable(cluster);
    if (leader < 0) return false;
    struct node_status status;
    node_status_read(cluster->members[leader].host.node, &status);
    raft_index last = status.raft.last_index;
    for (unsigned i = 0; i < cluster->options.nodes; i++) {
        if (cluster->members[i].host.node == NULL) continue;
        node_status_read(cluster->members[i].host.node, &status);
        if (!status.operational && strstr(status.not_ready, "lockstep member") != NULL)
            continue; /* waits to be admitted */
        if (!status.operational || status.runner.applied_index != last) return false;
    }
    return true;
}

bool cluster_run_until_level(struct cluster *cluster, uint64_t ns)
{
    uint64_t end = cluster->now_ns + ns;
    while (!level(cluster) && cluster->now_ns < end) cluster_run(cluster, 5 * CLUSTER_MS);
    return level(cluster);
}

/* --- members -------------------------------------------------------------------------------------------------- */

int cluster_transfer(struct cluster *cluster, unsigned i, const char *target)
{
    struct member *m = &cluster->members[i];
    cluster->transfer_result = 1;
    return node_transfer(m->host.node, target, 0);
}

int cluster_transfer_result(const struct cluster *cluster)
{
    return cluster->transfer_result;
}

int cluster_change(struct cluster *cluster, unsigned i, const struct node_change_request *request)
{
    struct member *m = &cluster->members[i];
    lk_assert(cluster->change_count < CHANGES_MAX);
    int number = (int)cluster->change_count;
    cluster->changes[number] = (struct cluster_change){.node = i};
    if (m->host.node == NULL) return LOCKSTEP_EUNREACHABLE;
    int rc = node_change_members(m->host.node, request, (uint64_t)number);
    if (rc != 0) return rc;
    cluster->change_count++;
    return number;
}

int cluster_change_kind(struct cluster *cluster, unsigned i, enum node_change_kind kind, unsigned member, uint64_t ns)
{
    struct node_change_request request = {.kind = kind, .timeout_ns = ns};
    struct node_member_options options;
    sim_host_describe(member, cluster->members[member].port, &options);
    memcpy(request.name, options.name, sizeof request.name);
    if (kind == NODE_CHANGE_REPLACE) memcpy(request.old_name, options.name, sizeof request.old_name);
    memcpy(request.client, options.client, sizeof request.client);
    memcpy(request.peer, options.peer, sizeof request.peer);
    return cluster_change(cluster, i, &request);
}

const struct cluster_change *cluster_change_result(const struct cluster *cluster, int number)
{
    return &cluster->changes[number];
}

int cluster_change_wait(struct cluster *cluster, int number, uint64_t ns)
{
    uint64_t end = cluster->now_ns + ns;
    if (number < 0) return number;
    while (!cluster->changes[number].done && cluster->now_ns < end) cluster_run(cluster, CLUSTER_MS);
    return cluster->changes[number].done ? cluster->changes[number].result.error : LOCKSTEP_ETIMEDOUT;
}

/* --- load ----------------------------------------------------------------------------------------------------- */

static struct cluster_proposal *proposal_add(struct cluster *cluster)
{
    if (cluster->proposal_count == cluster->proposal_capacity) {
        cluster->proposal_capacity = cluster->proposal_capacity == 0 ? 1024 : 2 * cluster->proposal_capacity;
        cluster->proposals = realloc(cluster->proposals, cluster->proposal_capacity * sizeof *cluster->proposals);
        lk_assert(cluster->proposals != NULL);
    }
    struct cluster_proposal *p = &cluster->proposals[cluster->proposal_count];
    *p = (struct cluster_proposal){.number = cluster->proposal_count++};
    return p;
}

static uint32_t propose(struct cluster *cluster, struct cluster_proposal *p, unsigned i, bool may_forward)
{
    uint32_t tag = (uint32_t)(p - cluster->proposals);
    struct node_command command = p->command;
    uint64_t wide = p->number | (uint64_t)p->meaning << 32;
    uint8_t *payload = calloc(1, cluster->options.payload_bytes);
    lk_assert(payload != NULL);
    memcpy(payload, &wide, sizeof wide);
    if (command.payload == NULL) {
        command.payload = payload;
        command.payload_bytes = command.kind == COMMAND_MACHINE ? cluster->options.payload_bytes : 0;
    }
    p->state = PROPOSAL_WAITING;
    p->node = (uint8_t)i;
    int rc = LOCKSTEP_EUNAVAILABLE;
    struct member *m = &cluster->members[i];
    if (m->host.node != NULL && !m->paused) {
        rc = node_propose(m->host.node, &command, may_forward, tag);
    }
    if (rc != 0) {
        p->state = PROPOSAL_NOT_APPENDED;
        p->error = rc;
    }
    free(payload);
    return tag;
}

uint32_t cluster_propose(struct cluster *cluster, unsigned i, bool may_forward)
{
    return propose(cluster, proposal_add(cluster), i, may_forward);
}

uint32_t cluster_propose_in(struct cluster *cluster, unsigned i, bool may_forward, uint64_t session, uint64_t seq)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->command.session = session;
    p->command.seq = seq;
    return propose(cluster, p, i, may_forward);
}

uint32_t cluster_propose_to(struct cluster *cluster, unsigned i, uint32_t meaning, uint64_t session, uint64_t seq)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->meaning = meaning;
    p->command = (struct node_command){.session = session, .seq = seq};
    return propose(cluster, p, i, true);
}

uint32_t cluster_propose_by(struct cluster *cluster, unsigned i, uint32_t meaning, const char *client)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->meaning = meaning;
    p->command.client = client;
    return propose(cluster, p, i, true);
}

uint32_t cluster_propose_kind(struct cluster *cluster, unsigned i, enum command_kind kind, uint64_t session)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->command.kind = (uint16_t)kind;
    p->command.session = session;
    return propose(cluster, p, i, false);
}

uint32_t cluster_propose_as(struct cluster *cluster, unsigned i, struct node_command command)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->command = command;
    return propose(cluster, p, i, true);
}

uint32_t cluster_propose_again(struct cluster *cluster, uint32_t number, unsigned i, bool may_forward)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->command = cluster->proposals[number].command;
    p->number = cluster->proposals[number].number;
    p->meaning = cluster->proposals[number].meaning;
    return propose(cluster, p, i, may_forward);
}

uint32_t cluster_propose_again_as(struct cluster *cluster, uint32_t number, unsigned i, const char *client)
{
    struct cluster_proposal *p = proposal_add(cluster);
    p->command = cluster->proposals[number].command;
    p->command.client = client;
    p->number = cluster->proposals[number].number;
    p->meaning = cluster->proposals[number].meaning;
    return propose(cluster, p, i, true);
}

uint32_t cluster_proposal_count(const struct cluster *cluster)
{
    return cluster->proposal_count;
}

const struct cluster_proposal *cluster_proposal(const struct cluster *cluster, uint32_t number)
{
    lk_assert(number < cluster->proposal_count);
    return &cluster->proposals[number];
}

static uint32_t ask(struct cluster *cluster, unsigned i, const struct node_query *query, bool may_forward)
{
    if (cluster->query_count == cluster->query_capacity) {
        cluster->query_capacity = cluster->query_capacity == 0 ? 1024 : 2 * cluster->query_capacity;
        cluster->queries = realloc(cluster->queries, cluster->query_capacity * sizeof *cluster->queries);
        lk_assert(cluster->queries != NULL);
    }
    uint32_t number = cluster->query_count++;
    cluster->queries[number] = (struct cluster_query){0};
    struct member *m = &cluster->members[i];
    int rc = m->host.node != NULL ? node_query(m->host.node, query, may_forward, number) : LOCKSTEP_EUNAVAILABLE;
    if (rc != 0) cluster->queries[number] = (struct cluster_query){.done = true, .error = rc};
    return number;
}

uint32_t cluster_query(struct cluster *cluster, unsigned i, enum node_consistency consistency, bool may_forward)
{
    return ask(cluster, i, &(struct node_query){.consistency = consistency}, may_forward);
}

uint32_t cluster_query_with(struct cluster *cluster, unsigned i, const struct node_query *query, bool may_forward)
{
    return ask(cluster, i, query, may_forward);
}

const struct cluster_query *cluster_query_result(const struct cluster *cluster, uint32_t query)
{
    lk_assert(query < cluster->query_count);
    return &cluster->queries[query];
}

uint64_t cluster_applied_count(const struct cluster *cluster, unsigned i)
{
    return replica_of(cluster, i)->count;
}

const char *cluster_client(const struct cluster *cluster, unsigned i)
{
    return replica_of(cluster, i)->client;
}

uint64_t cluster_log_time_ns(const struct cluster *cluster, unsigned i)
{
    return replica_of(cluster, i)->time_ns;
}

static uint32_t replica_number(const struct replica *replica, log_position position)
{
    lk_assert(position >= 1 && position <= replica->count);
    uint32_t number = replica->numbers[position - 1];
    return number == CLUSTER_NOTHING ? number : number & NUMBER_MASK;
}

uint32_t cluster_applied(const struct cluster *cluster, unsigned i, log_position position)
{
    return replica_number(replica_of(cluster, i), position);
}

enum cluster_version cluster_applied_by(const struct cluster *cluster, unsigned i, log_position position)
{
    lk_assert(cluster_applied(cluster, i, position) != CLUSTER_NOTHING);
    return (enum cluster_version)(replica_of(cluster, i)->numbers[position - 1] >> RULES_SHIFT);
}

/* --- invariants ----------------------------------------------------------------------------------------------- */

static void check_leaders(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->options.nodes; i++) {
        struct raft_status status;
        if (!member_leads(&cluster->members[i], &status)) continue;
        raft_term term = status.term;
        const struct node *node = cluster->members[i].host.node;
        uint64_t cluster_id = node_cluster_id(node);
        if (cluster->cluster_id != 0 && cluster->first_cluster_id != node->identity.bootstrap.cluster_id)
            violated(cluster, "a second cluster was bootstrapped");
        if (cluster->cluster_id != 0 && cluster->cluster_id != cluster_id)
            continue; /* an incarnation has its own terms */
        cluster->first_cluster_id = node->identity.bootstrap.cluster_id;
        cluster->cluster_id = cluster_id;
        cluster->bootstrap = false;
        if (term >= cluster->terms_capacity) {
            uint64_t capacity = 2 * term + 16;
            cluster->leader_of_term = realloc(cluster->leader_of_term, capacity * sizeof *cluster->leader_of_term);
            lk_assert(cluster->leader_of_term != NULL);
            memset(cluster->leader_of_term + cluster->terms_capacity, 0,
                   (capacity - cluster->terms_capacity) * sizeof *cluster->leader_of_term);
            cluster->terms_capacity = capacity;
        }
        uint64_t id = cluster->members[i].host.node->identity.member_id;
        if (cluster->leader_of_term[term] != 0 && cluster->leader_of_term[term] != id)
            violated(cluster, "two leaders in one term");
        cluster->leader_of_term[term] = id;
    }
}

void cluster_check(struct cluster *cluster)
{
    const struct replica *longest = replica_of(cluster, 0);
    check_leaders(cluster);
    for (unsigned i = 1; i < cluster->options.nodes; i++)
        if (replica_of(cluster, i)->count > longest->count) longest = replica_of(cluster, i);
    for (unsigned i = 0; i < cluster->options.nodes; i++) {
        const struct replica *replica = replica_of(cluster, i);
        if (replica->count == 0 ||
            memcmp(replica->numbers, longest->numbers, replica->count * sizeof *replica->numbers) == 0)
            continue;
        for (uint64_t k = 0; k < replica->count; k++)
            if (replica->numbers[k] != longest->numbers[k] && k + 1 != cluster->revoked)
                violated(cluster, "two replicas applied different commands or rules at one position");
    }
    /* By command, since proposals can repeat a command: whether it was applied, and whether that was allowed. */
    uint8_t *seen = calloc(cluster->proposal_count + 1, 1), *may = calloc(cluster->proposal_count + 1, 1);
    lk_assert(seen != NULL && may != NULL);
    for (uint32_t i = 0; i < cluster->proposal_count; i++)
        if (cluster->proposals[i].state != PROPOSAL_NOT_APPENDED && cluster->proposals[i].state != PROPOSAL_SKIPPED)
            may[cluster->proposals[i].number] = 1;
    for (uint64_t k = 0; k < longest->count; k++) {
        uint32_t number = replica_number(longest, k + 1);
        if (number == CLUSTER_NOTHING || k + 1 == cluster->revoked) continue;
        if (number >= cluster->proposal_count || seen[number])
            violated(cluster, "a command was applied twice, or made up");
        seen[number] = 1;
        if (!may[number]) violated(cluster, "a command was applied that was said to be skipped or not appended");
    }
    for (uint32_t i = 0; i < cluster->proposal_count; i++) {
        const struct cluster_proposal *p = &cluster->proposals[i];
        if (p->state != PROPOSAL_APPLIED || p->command.kind != COMMAND_MACHINE || p->position == cluster->revoked)
            continue;
        /* Restarted replicas may still be replaying. A position beyond the longest replica is checked later. */
        if (p->position <= longest->count && replica_number(longest, p->position) != p->number)
            violated(cluster, "an acknowledged command is not at its position");
    }
    free(may);
    free(seen);
}
