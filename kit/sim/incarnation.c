/* SPDX-License-Identifier: Apache-2.0 */
/* incarnation.c - a majority is lost permanently, and a survivor begins a new incarnation of the cluster
 * (storage/directory/incarnation.h).
 *   majority_lost     the survivor stops, and falls behind while the other nodes continue
 *   incarnation_work  the other nodes lose their directories. The survivor runs `recover` until an attempt succeeds;
 *                     the power may fail at any disk operation
 *   then              the survivor starts, and members.c admits the emptied nodes
 * An interrupted attempt has either begun the new incarnation completely or changed nothing.
 * Clients and observers keep running. Half of the clients with sessions restart when the survivor stops, and the rest
 * when the new incarnation begins. So both incarnations open sessions at the same positions. */
#include <stdio.h>
#include <string.h>

#include "lockstep/errors.h"
#include "storage/backup/restore.h"
#include "storage/directory/inspect.h"
#include "kit/sim/world.h"

enum { OPERATIONS_MAX = 40 };

/* Read the state of the member's directory, as `lockstep inspect` would show it. */
static void survivor_inspect(struct member *m, struct inspect_view *ret)
{
    char directory[8], why[1024];
    struct inspection *inspection;
    size_t count;
    snprintf(directory, sizeof directory, "n%u", m->i + 1);
    const struct inspect_options options = {
        .directory = directory, .disk = sim_disk(m->host.disk), .kv = sim_kv(m->host.kv)};

    sim_disk_full_at(m->host.disk, SIM_DISK_FULL_NOWHERE); /* an operator would retry after ENOSPC */
    int rc = inspect_open(&options, &inspection, why, sizeof why);
    if (rc != 0) world_violated(m->world, "n%u cannot be inspected: error %d: %s", m->i + 1, rc, why);

    const struct inspect_issue *issues = inspect_issues(inspection, &count);
    if (count != 0)
        world_violated(m->world, "n%u is corrupt after its process died: %s: %s", m->i + 1, issues[0].file,
                       issues[0].text);

    *ret = *inspect_view(inspection);
    inspect_close(inspection);
}

int incarnation_recover_host(const struct member *m, struct sim_host *host, struct random *random,
                             char why[NODE_WHY_BYTES_MAX])
{
    const struct sim_plan *plan = &m->world->plan;
    struct restore_result result;
    struct node_member_options own;
    world_describe(m->i, m->ports, &own);

    const uint64_t cluster_id = random_u64(random);
    const uint64_t random_id = random_u64(random);
    const struct restore_options options = {.storage = {.directory = own.name,
                                                        .ring_bytes = world_growth(m->world) * plan->ring_bytes,
                                                        .journal_bytes = world_growth(m->world) * plan->journal_bytes,
                                                        .map_bytes = 1 << 30,
                                                        .entry_bytes_max = ENTRY_BYTES_MAX,
                                                        .keep_bytes = UINT64_MAX,
                                                        .disk = sim_disk(host->disk),
                                                        .kv = sim_kv(host->kv)},
                                            .cluster = "sim",
                                            .node = own.name,
                                            .client = own.client,
                                            .peer = own.peer,
                                            .cluster_id = cluster_id,
                                            .random_id = random_id,
                                            .time_ns = sim_host_wall_ns(host)};
    return restore_from_survivor(&options, &result, why, NODE_WHY_BYTES_MAX);
}

int incarnation_recover(struct member *m)
{
    char why[NODE_WHY_BYTES_MAX];
    int rc = incarnation_recover_host(m, &m->host, &m->world->random, why);
    bool full = rc == LOCKSTEP_ENOSPC && m->full_until_ns != 0; /* the operator frees space and tries again */
    if (rc != 0 && !full && sim_disk_powered(m->host.disk))
        world_violated(m->world, "n%u cannot continue alone: error %d: %s", m->i + 1, rc, why);
    return rc;
}

/* Make one attempt to recover. Returns true if the new incarnation has begun. */
static bool incarnation_try_begin(struct member *m)
{
    static struct inspect_view before, after;
    struct world *world = m->world;
    world_disarm(m);
    survivor_inspect(m, &before);

    if (random_chance(&world->random, 3, 4))
        sim_disk_power_cut_after(m->host.disk, random_below(&world->random, OPERATIONS_MAX));
    int rc = incarnation_recover(m);
    bool power_cut = !sim_disk_powered(m->host.disk);
    if (power_cut) sim_disk_power_on(m->host.disk);

    world_disarm(m);
    survivor_inspect(m, &after);
    bool begun = after.configuration.configuration.incarnation > before.configuration.configuration.incarnation;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_INCARNATION, begun, power_cut, after.last,
                after.hard_state.term);

    if (rc == 0 && !begun) world_violated(world, "n%u is told that it continues alone, and does not", m->i + 1);
    if (after.identity.bootstrap.cluster_id != before.identity.bootstrap.cluster_id)
        world_violated(world, "n%u has another bootstrap record after a recovery", m->i + 1);

    /* Recovery must be atomic: the directory is either unchanged, or completely that of the new incarnation. */
    if (!begun && (after.last != before.last || after.commit != before.commit ||
                   after.hard_state.term != before.hard_state.term || after.hard_state.vote != before.hard_state.vote))
        world_violated(world, "n%u is changed by a recovery that was interrupted", m->i + 1);
    if (begun && (after.commit != after.last || after.configuration.configuration.member_count != 1 ||
                  after.last <= before.last || after.hard_state.term != after.last_term))
        world_violated(world, "n%u has begun half of a new incarnation", m->i + 1);
    return begun;
}

void majority_lost(struct world *world, struct member *m)
{
    struct survivor *survivor = &world->survivor;
    /* The survivor must be a listed node. Otherwise the emptied nodes would bootstrap a cluster of their own. */
    if (survivor->m != NULL || m->i >= world->plan.listed || !m->was_member || m->id == 0) return;
    if (world->corruption.on || m->full_until_ns != 0) return;

    if (m->host.node != NULL) world_crash(world, m->i, random_chance(&world->random, 1, 2), SIM_NEVER);
    if (m->died_term == 0) return; /* the node never reached a term */

    m->restart_ns = SIM_NEVER;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_MAJORITY_LOST, m->died_term, m->died_durable);
    *survivor = (struct survivor){.m = m, .due_ns = world->now_ns + random_below(&world->random, 10 * SIM_S)};
    clients_start_anew(world, 0);
}

/* Wipe every node except the survivor. The nodes restart empty, and wait to be added again. */
static void incarnation_wipe_others(struct world *world)
{
    for (unsigned i = 0; i < world->plan.nodes; i++) {
        if (i == world->survivor.m->i) continue;
        if (world->members[i].host.node != NULL) world_crash(world, i, false, SIM_NEVER);
        world_wipe(world, i);
        world->members[i].restart_ns = world->now_ns + random_between(&world->random, SIM_MS, 5 * SIM_S);
    }

    world->lost = 0;
    world->changes = 0;
    world->survivor.is_alone = true;
    world->survivor.due_ns = world->now_ns + random_between(&world->random, SIM_MS, 2 * SIM_S);
}

void incarnation_work(struct world *world)
{
    struct survivor *survivor = &world->survivor;
    struct member *m = survivor->m;
    if (m == NULL || survivor->due_ns > world->now_ns) return;

    survivor->due_ns = world->now_ns + random_between(&world->random, SIM_MS, SIM_S);
    if (!survivor->is_alone) {
        if (!world->corruption.on) incarnation_wipe_others(world);
        return;
    }

    if (!incarnation_try_begin(m)) return;
    survivor->m = NULL;
    checks_new_incarnation(m);
    clients_new_incarnation(world);
    clients_start_anew(world, 1);
    m->restart_ns = survivor->due_ns;
}

void incarnation_end(struct world *world)
{
    while (world->survivor.m != NULL) {
        world->survivor.due_ns = world->now_ns;
        incarnation_work(world);
    }
}
