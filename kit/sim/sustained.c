/* SPDX-License-Identifier: Apache-2.0 */
/* sustained.c - clients fill and then overwrite a state of hundreds of memtables, as fast as the nodes allow. Flushes
 * and compaction have little disk bandwidth, and are the bottleneck throughout. README.md defines the checks:
 *   L14  the leader stays, because all members are alike
 *   L16  writes slow down evenly, nothing collapses, and the status says why commands are slow
 *
 * The bounds are amounts of work, so they hold at any bandwidth. */
#include <sys/param.h>

#include "kit/sim/world.h"
#include "server/node/layers.h"

#define SUSTAINED_CHECK_INTERVAL_NS (20 * SIM_MS)
#define SUSTAINED_STATUS_NS         (10 * SIM_S) /* between two looks at the status */

enum {
    SUSTAINED_OVERWRITES = 2,        /* of each key; enough for a full compaction under load */
    SUSTAINED_AMPLIFICATION_MAX = 8, /* bytes written to SSTables for each byte flushed */
    SUSTAINED_STALL_MEMTABLES_MAX = 8,
    SUSTAINED_STATES_MAX = 4, /* the size of all SSTables, as a multiple of the state (J11) */
};

/* What a member had done when its state machine last applied a command. */
struct sustained_progress {
    log_position applied;
    uint64_t written_bytes, at_ns;
};

static struct storage_tables_status sustained_tables(const struct member *m)
{
    struct storage_status status;
    storage_status_read(m->host.node->storage, &status);
    return status.tables;
}

static void sustained_check_stall(const struct member *m, struct sustained_progress *last)
{
    struct world *world = m->world;
    const struct storage_tables_status tables = sustained_tables(m);
    const struct sustained_progress now = {.applied = node_machine_status(&m->host.node->apply)->applied_position,
                                           .written_bytes = tables.flushed_bytes + tables.compacted_bytes,
                                           .at_ns = world->now_ns};

    if (now.applied != last->applied || !child_is_stalled(m->host.node->machine->child)) *last = now;

    const uint64_t memtables = (now.written_bytes - last->written_bytes) / world->plan.memtable_bytes[m->i];
    if (memtables > SUSTAINED_STALL_MEMTABLES_MAX)
        world_violated(world, "L16: the commands of n%u have waited while it wrote %llu memtables", m->i + 1,
                       (unsigned long long)memtables);
    if (world->now_ns - last->at_ns > SUSTAINED_STATUS_NS)
        world_violated(world, "L16: the commands of n%u wait, and it writes nothing", m->i + 1);
}

static void sustained_check_tables(const struct member *m)
{
    struct world *world = m->world;
    const struct storage_tables_status tables = sustained_tables(m);
    const struct plan_sustained *load = &world->plan.sustained;
    const struct tree_totals state = {.count = load->keys, .bytes = (uint64_t)load->keys * load->value_bytes};
    const uint64_t state_bytes = sstable_estimate_bytes(state);

    if (tables.count == MANIFEST_TABLES_MAX) world_violated(world, "L16: n%u has no slot for a flush", m->i + 1);
    if (tables.compacted_bytes > (SUSTAINED_AMPLIFICATION_MAX - 1) * tables.flushed_bytes)
        world_violated(world, "L16: n%u has flushed %llu KiB, and compacted %llu KiB", m->i + 1,
                       (unsigned long long)(tables.flushed_bytes >> 10),
                       (unsigned long long)(tables.compacted_bytes >> 10));
    if (tables.disk_bytes > SUSTAINED_STATES_MAX * state_bytes)
        world_violated(world, "L16: the SSTables of n%u take %llu KiB, for a state of %llu KiB", m->i + 1,
                       (unsigned long long)(tables.disk_bytes >> 10), (unsigned long long)(state_bytes >> 10));
}

/* A member whose commands have waited for nearly all of the last period must show a problem. */
static void sustained_check_status(const struct member *m, uint64_t *stalled_before_ns)
{
    struct node_status status;
    node_status_read(m->host.node, &status);

    const uint64_t stalled_ns = status.counters.write_stall_ns - *stalled_before_ns;
    *stalled_before_ns = status.counters.write_stall_ns;
    if (stalled_ns < SUSTAINED_STATUS_NS / 10 * 8) return;

    for (uint32_t i = 0; i < status.warning_count; i++)
        if (status.warned[i].code == PROBLEM_DISK_SLOW) return;
    world_violated(m->world, "L16: the commands of n%u mostly wait for flushes, and it does not say so", m->i + 1);
}

void sustained_run(struct world *world)
{
    struct sim_plan *plan = &world->plan;
    const struct sim_plan original = *plan;
    const struct member *const end = world->members + plan->nodes;

    plan->loads_in_bulk = true;
    plan->think_ns_max = 10 * SIM_US;
    for (unsigned i = 0; i < plan->nodes; i++)
        world->members[i].host.slow.table_bytes_per_second = plan->sustained.bytes_per_second;

    struct sustained_progress progress = {0};
    uint64_t stalled_ns[SIM_NODES_MAX] = {0};
    uint64_t status_due_ns = world->now_ns + SUSTAINED_STATUS_NS;
    const raft_term term = world->members[0].seen.term;
    const log_position goal = checks_applied_last(world) + (1 + SUSTAINED_OVERWRITES) * plan->sustained.keys;

    while (checks_applied_last(world) < goal) {
        world_run_until(world, world->now_ns + SUSTAINED_CHECK_INTERVAL_NS);
        const bool checks_status = world->now_ns >= status_due_ns;
        if (checks_status) status_due_ns += SUSTAINED_STATUS_NS;

        for (const struct member *m = world->members; m < end; m++) {
            /* A follower that lags applies many of these tiny memtables in one run, and then stalls for all of them. */
            if (raft_is_leader(m->host.node->raft)) sustained_check_stall(m, &progress);
            sustained_check_tables(m);
            if (checks_status) sustained_check_status(m, &stalled_ns[m->i]);
            if (m->seen.term != term) world_violated(world, "L14: the leader has changed, although all are alike");
        }
    }

    for (unsigned i = 0; i < plan->nodes; i++) world->members[i].host.slow = (struct sim_slowness){0};
    *plan = original;
}
