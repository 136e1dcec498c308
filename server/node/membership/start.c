/* SPDX-License-Identifier: Apache-2.0 */
/* start.c - takes a node from its data directory to being operational: checks the identity, then opens storage and
 * Raft core. The first iteration starts the machine.
 * Thread: loop. These functions block on the disk.
 *
 *   no complete bootstrap record ──> bootstrap.c ────────────────────┐
 *   corrupt entries or snapshot ──> repair.c ────────────────────────┴──> node_become_operational() */
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/machine.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/snapshots.h"
#include "server/node/apply/versions.h"
#include "server/node/common/hashes_file.h"
#include "server/node/membership/membership.h"

static void storage_wake(void *context, enum storage_thread thread)
{
    static const enum node_thread threads[] = {[STORAGE_LOOP] = NODE_LOOP,
                                               [STORAGE_JOURNAL] = NODE_JOURNAL,
                                               [STORAGE_LOG] = NODE_LOG,
                                               [STORAGE_SNAPSHOTS] = NODE_SNAPSHOTS};
    const struct common *common = context;
    common->env.wake(common->env.context, threads[thread]);
}

static uint64_t storage_clock_ns(void *context)
{
    const struct common *common = context;
    return node_clock_ns(common);
}

static uint64_t storage_wall_clock_ns(void *context)
{
    const struct common *common = context;
    return common->env.wall_ns(common->env.context);
}

static uint64_t batch_from_ring(void *context, raft_index first, raft_index last, uint64_t budget_bytes,
                                raft_index *ret_last)
{
    struct membership *membership = context;
    return ring_batch(membership->ring, first, last, budget_bytes, ret_last);
}

/* Creates the Raft core from the state that the storage has recovered. Returns 0 or ENOMEM. */
static int core_open(struct membership *membership, const struct storage_recovered *recovered)
{
    const struct node_options *o = &membership->options;
    struct raft_options options = {
        .self = membership->identity.member_id,
        .election_timeout_ns_min = o->election_timeout_ns,
        .heartbeat_ns = o->heartbeat_ns,
        .append_bytes_max = TRANSPORT_APPEND_BYTES_MAX,
        .append_inflight_bytes_max = o->append_inflight_bytes_max,
        .uncommitted_bytes_max =
            node_configuration_latest(&membership->replication)->configuration.uncommitted_bytes_max,
        /* If the leader's clock is 5 % slow and a voter's clock is 5 % fast, the lease still ends before the
         * promise. */
        .lease_ns = o->lease_reads ? o->election_timeout_ns - o->election_timeout_ns / 10 : 0,
        .random_seed = membership->env.random(membership->env.context),
        .entries_batch = batch_from_ring,
        .entries_context = membership,
    };

    struct raft_start start = {
        .hard_state = {.term = recovered->hard_state.term, .vote = recovered->hard_state.vote},
        .base_index = recovered->base.index,
        .base_term = recovered->base.term,
        .last_index = recovered->last.index,
        .commit = recovered->commit,
        .run_count = recovered->run_count,
        .promise_ns = node_promise_inherit(&membership->replication, recovered->promise_ns),
        .campaigns_at_once = o->self == 0 && node_bootstrap_order(membership) == NODE_INIT_AT_ONCE,
    };

    const struct storage_configuration *newest = node_configuration_latest(&membership->replication);
    node_configuration_to_raft(&newest->configuration, &start.configuration);
    start.configuration_index = newest->index;

    /* An uncommitted configuration may still be truncated, and the core then needs its predecessor (R6). */
    if (newest != node_configuration_committed(&membership->replication)) {
        node_configuration_to_raft(&newest[-1].configuration, &start.configuration_before);
        start.configuration_before_index = newest[-1].index;
    }

    struct raft_term_run *runs = calloc(recovered->run_count + 1, sizeof *runs);
    membership->raft_memory = aligned_alloc(64, (raft_bytes() + 63) & ~(size_t)63);
    if (runs == NULL || membership->raft_memory == NULL) {
        free(runs);
        return LOCKSTEP_ENOMEM;
    }

    for (uint32_t i = 0; i < recovered->run_count; i++)
        runs[i] = (struct raft_term_run){recovered->runs[i].first_index, recovered->runs[i].term};
    start.runs = runs;

    membership->raft = raft_open(membership->raft_memory, &options, &start, membership->now_ns);
    free(runs);
    return 0;
}

void node_storage_options(struct membership *membership, struct storage_options *ret)
{
    const struct node_options *o = &membership->options;
    const struct bootstrap_record *bootstrap = &membership->identity.bootstrap;
    const struct storage_configuration *joined = &membership->identity.joined;
    *ret = (struct storage_options){
        .directory = o->data_directory,
        .journal_directory = o->journal_directory[0] != 0 ? o->journal_directory : NULL,
        .ring_bytes = o->ring_bytes,
        .journal_bytes = o->journal_bytes,
        .map_bytes = o->map_bytes,
        .entry_bytes_max = ENTRY_BYTES_MAX,
        .uncommitted_bytes_max =
            (joined->index != 0 ? &joined->configuration : &bootstrap->configuration)->uncommitted_bytes_max,
        .format_level = identity_format_level(&membership->identity),
        .format_levels = o->build.levels,
        .bootstrap_runtime = bootstrap->configuration.machine.active.runtime,
        .member_id = membership->identity.member_id,
        .random_id = membership->env.random(membership->env.context),
        .start_random = (uint32_t)membership->env.random(membership->env.context),
        .level = (enum durability_level)bootstrap->configuration.level,
        .promise_ns = node_promise_ns(&membership->replication),
        .bootstrap = bootstrap_record_base(bootstrap),
        .disk = o->disk,
        .kv = o->kv,
        .chunk_bytes = o->chunk_bytes,
        .keep_bytes = membership->options.snapshot_after_bytes / 4,
        .keep_ns = o->snapshot_age_ns,
        .keep_more_bytes_at_open = node_backups_keep_bytes_max(o),
        .wake = storage_wake,
        .wake_context = &membership->common,
        .flush_times = &membership->durations.flush,
        .clock_ns = storage_clock_ns,
        .wall_ns = storage_wall_clock_ns,
    };
    node_repair_options(membership, ret);
}

/* Opens a storage reader for each thread, peer and child process. A reader is never shared. */
static int start_open_readers(struct membership *membership)
{
    int rc = storage_reader_open(membership->storage, &membership->control_reader);
    if (rc == 0) rc = storage_reader_open(membership->storage, &membership->snapshot_reader);
    if (rc == 0) rc = storage_reader_open(membership->storage, &membership->machine_reader);
    if (rc == 0) rc = storage_reader_open(membership->storage, &membership->loop_reader);

    for (unsigned i = 0; rc == 0 && i < RAFT_MEMBERS_MAX; i++)
        rc = storage_reader_open(membership->storage, &membership->peer_readers[i]);
    for (unsigned i = 0; rc == 0 && i < NODE_CHILDREN_MAX; i++)
        rc = storage_reader_open(membership->storage, &membership->child_readers[i]);

    return rc;
}

/* Opens the storage and the Raft core, and lets the worker threads begin. EUNAVAILABLE means that the storage is
 * corrupt and a repair has begun; repair.c then calls this function again. */
int node_become_operational(struct membership *membership, char *why, size_t why_capacity)
{
    lk_assert(membership->identity.state == IDENTITY_COMPLETE);
    lk_assert(!node_is_operational(membership));

    const struct node_options *o = &membership->options;
    const struct bootstrap_record *bootstrap = &membership->identity.bootstrap;
    if (membership->identity.joined.index == 0 &&
        configuration_find(&bootstrap->configuration, membership->identity.member_id) == NULL)
        return text_fail(
            LOCKSTEP_EFOREIGN, why, why_capacity,
            "%s: the cluster's bootstrap record does not know %s by this directory; start it with its own name",
            o->data_directory, o->members[o->self].name);

    struct storage_options storage_options;
    node_storage_options(membership, &storage_options);
    struct storage_recovered recovered;
    int rc = storage_open(&storage_options, &membership->storage, &recovered, why, why_capacity);
    if (rc == LOCKSTEP_ECORRUPT) rc = node_repair_begin(membership, &recovered, why);
    if (rc != 0) return rc;
    if (recovered.dropped_entry != 0)
        node_log(
            membership, NODE_LOG_WARN,
            "entry %llu in %s/data.mdb is corrupt, but the snapshot contains it, so nothing is lost; check the disk",
            (unsigned long long)recovered.dropped_entry, o->data_directory);

    membership->ring = storage_ring(membership->storage);
    membership->boot = recovered.boot;

    /* The core needs the configurations, and the state machine needs its versions and skips, so recover those first. */
    rc = start_open_readers(membership);
    if (rc == 0) rc = node_configurations_recover(&membership->replication, &recovered);
    if (rc == 0) rc = node_machine_changes_recover(&membership->apply, recovered.snapshot.base.index);
    if (rc != 0)
        return text_fail(rc, why, why_capacity, "%s: the log cannot be read: %s; check the disk and its permissions",
                         o->data_directory, lockstep_error_text(rc));

    rc = node_incarnations_start(&membership->replication, why, why_capacity);
    if (rc == 0) rc = node_versions_start(&membership->apply, why, why_capacity);
    if (rc != 0) return rc;
    node_snapshots_start(&membership->apply, &recovered);

    /* A child can get access only to a directory that exists at its start. On a full disk, the first flush creates the
     * directory, and the child is restarted when it fails to read there. */
    if (o->memtable_bytes != 0) (void)storage_tables_make_directory(membership->storage);

    rc = core_open(membership, &recovered);
    if (rc != 0) return text_fail(rc, why, why_capacity, "not enough memory for the core: %zu bytes", raft_bytes());

    node_proposals_begin_at(&membership->requests, recovered.last.next_position);
    node_machine_start(&membership->apply, recovered.commit);
    node_divergence_start(&membership->apply);

    /* Publish the recovered state now. From here on, the core's effects keep it current. */
    storage_commit(membership->storage, recovered.commit);
    ring_commit(membership->ring, recovered.commit);
    node_ring_follow_raft(&membership->replication, 0);
    ring_cluster_set(membership->ring, replication_cluster_id(&membership->replication));
    membership->changed = true;

    node_log(
        membership, NODE_LOG_INFO,
        "operational: member=%016llx start=%llu term=%llu base=%llu snapshot=%llu last=%llu commit=%llu stored=%llu",
        (unsigned long long)membership->identity.member_id, (unsigned long long)boot_counter(recovered.boot),
        (unsigned long long)recovered.hard_state.term, (unsigned long long)recovered.base.index,
        (unsigned long long)recovered.snapshot.base.index, (unsigned long long)recovered.last.index,
        (unsigned long long)recovered.commit, (unsigned long long)recovered.stored);

    /* release: pairs with the acquire load in node_work(); the storage must be visible before the flag */
    atomic_store_explicit(&membership->operational, true, memory_order_release);
    for (enum node_thread thread = NODE_JOURNAL; thread < NODE_THREADS; thread++) node_wake(membership, thread);
    return 0;
}

static const char *level_name(uint32_t level)
{
    switch (level) {
    case DURABILITY_LEVEL_FSYNC: return "fsync";
    case DURABILITY_LEVEL_OS: return "os";
    default: return "a newer one";
    }
}

int node_check_bootstrap(const struct node_options *options, const struct bootstrap_record *bootstrap, char *why,
                         size_t why_capacity)
{
    if (strcmp(bootstrap->cluster, options->cluster) != 0)
        return text_fail(LOCKSTEP_EFOREIGN, why, why_capacity,
                         "%s: belongs to cluster \"%s\", the configuration says \"%s\"; give it its own configuration",
                         options->data_directory, bootstrap->cluster, options->cluster);

    if (strcmp(bootstrap->machine, options->plugin->name) != 0)
        return text_fail(LOCKSTEP_EFOREIGN, why, why_capacity,
                         "%s: its log is for machine \"%s\", the configuration names \"%s\"; name the same one",
                         options->data_directory, bootstrap->machine, options->plugin->name);

    if (bootstrap->configuration.level != (uint32_t)options->level)
        return text_fail(
            LOCKSTEP_EFOREIGN, why, why_capacity,
            "%s: bootstrapped with durability \"%s\", the configuration says \"%s\"; restore the original setting",
            options->data_directory, level_name(bootstrap->configuration.level), level_name(options->level));
    return 0;
}

int node_start(struct membership *membership, char *why, size_t why_capacity)
{
    const struct node_options *options = &membership->options;
    int rc = identity_open(options->disk, options->data_directory, options->members[options->self].name,
                           membership->env.random(membership->env.context), &membership->directory,
                           &membership->identity, why, why_capacity);
    if (rc != 0) return rc;

    /* Read the clock only after taking the directory lock. The previous process held that lock until it exited, so
     * all its lease promises began before this time (R5). */
    membership->now_ns = node_clock_ns(membership);
    if (membership->identity.state != IDENTITY_COMPLETE) {
        /* An existing journal belongs to another node, or is all that is left of this one. Never overwrite it. */
        const char *journal = options->journal_directory[0] != 0 ? options->journal_directory : NULL;
        rc = storage_journal_absent(options->disk, options->data_directory, journal, why, why_capacity);
        if (rc == 0) node_bootstrap_begin(membership);
        return rc;
    }

    rc = node_check_bootstrap(options, &membership->identity.bootstrap, why, why_capacity);
    if (rc == 0) rc = node_hashes_file_check(options->disk, options->data_directory, why, why_capacity);
    if (rc == 0) rc = node_become_operational(membership, why, why_capacity);

    /* EUNAVAILABLE means that a repair has begun, which continues in the loop. */
    return rc == LOCKSTEP_EUNAVAILABLE ? 0 : rc;
}
