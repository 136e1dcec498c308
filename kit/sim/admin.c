/* SPDX-License-Identifier: Apache-2.0 */
/* admin.c - an operator who looks after the state machine: raises the format level, stores and upgrades
 * versions, and helps a halted leader. Like the command line, the operator repeats one request until it ends.
 * The operator confirms a machine change only if the simulator knows that no replica can ever pass the place.
 *
 * A replica *halts* when its state machine keeps failing at one place in the log. A *machine change* is a log entry
 * that gets the cluster past that place, by skipping the command or by switching versions. If the leader cannot
 * prove that no client has seen a result of that command, the change needs the operator's confirmation. A wrong
 * confirmation would break a check through no fault of the node. */
#include <string.h>

#include "server/node/layers.h"
#include "storage/directory/record_file.h"
#include "kit/sim/world.h"

enum { CHUNK_BYTES = 5 }; /* so a version's file has two chunks */

/* The serving leader with the highest term, or NULL. */
static struct member *admin_leader(struct world *world)
{
    struct member *leader = NULL;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (world_serves(m) && raft_is_leader(m->host.node->raft) &&
            (leader == NULL || m->seen.term > leader->seen.term))
            leader = m;
    return leader;
}

/* Whether no replica can ever pass the place at which this member is halted. Only then is a forced change safe. */
static bool admin_may_confirm(const struct member *m)
{
    const struct machine_halt *halt = &m->host.node->machine->halt;
    const struct machine_record *record = node_record(&m->host.node->apply);
    if (halt->at.index == 0) return false;

    if (halt->fault.call == CALL_APPLY) return defects_stop_everybody(m->world, halt->at.position);
    return version_same(&record->active.id, &m->world->files[SIM_VERSION_PASSES_DRY_RUNS].file.id) &&
           node_upgrade_begins_at(&m->host.node->apply, halt->at);
}

static void admin_send_request(struct member *m, const struct node_machine_request *request, unsigned version,
                               struct node_machine_result *ret)
{
    node_machine_request(m->host.node, request, ret);
    trace_event(&m->world->trace, m->world->now_ns, m->i, TRACE_REQUEST, request->action, version + 1,
                request->confirmed, ret->done, (uint64_t)(int64_t)ret->error);
    if (ret->text[0] != 0) sim_host_log(&m->host, "operator", ret->text);
}

/* Upload the file of a version to one member, in chunks. */
static void admin_store(struct member *m, unsigned version)
{
    const struct version_file *file = &m->world->files[version].file;
    struct node_machine_request request = {.action = NODE_MACHINE_STORE, .id = file->id, .total_bytes = file->count};
    struct node_machine_result result;

    for (; request.offset < file->count; request.offset += CHUNK_BYTES) {
        request.chunk = file->bytes + request.offset;
        request.chunk_bytes = file->count - request.offset < CHUNK_BYTES ? file->count - request.offset : CHUNK_BYTES;
        admin_send_request(m, &request, version, &result);
    }
}

/* Prepare a request, which admin_work() then repeats until the request ends or five seconds have passed. */
static void admin_begin(struct world *world, enum node_machine_action action, unsigned version)
{
    struct admin *admin = &world->admin;
    admin->request = (struct node_machine_request){
        .action = action, .id = world->files[version].file.id, .ticket = random_u64(&world->random) | 1};
    admin->is_busy = true;
    admin->give_up_ns = world->now_ns + 5 * SIM_S;
}

/* Send the pending request again, to the current leader. */
static void admin_poll_request(struct world *world)
{
    struct admin *admin = &world->admin;
    struct member *m = admin_leader(world);
    struct node_machine_result result;
    if (world->now_ns >= admin->give_up_ns) admin->is_busy = false;
    if (m == NULL || !world_serves(m)) return;

    unsigned version = world_version_number(world, &admin->request.id);
    admin->request.position = m->host.node->machine->halt.at.position;
    admin->request.confirmed = admin_may_confirm(m);
    admin_send_request(m, &admin->request, version, &result);

    if (result.error == LOCKSTEP_ENOTFOUND) admin_store(m, version);
    if (result.done || result.error == LOCKSTEP_EINVAL) admin->is_busy = false;
}

static void admin_restart(struct member *m)
{
    world_crash(m->world, m->i, false, m->world->now_ns + 10 * SIM_MS);
}

/* The members follow one by one (admin_restart_next). The other nodes are restarted at once, so that no old build
 * joins. */
static void admin_install_build(struct world *world)
{
    world->admin.has_new_build = true;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if (m->host.node != NULL && !world_serves(m)) admin_restart(m);
}

void admin_happen(struct world *world)
{
    unsigned version = (unsigned)random_below(&world->random, SIM_VERSIONS);
    uint64_t pick = random_below(&world->random, 8);

    if (world->plan.gets_new_build && !world->admin.has_new_build && admin_leader(world) != NULL)
        admin_install_build(world);
    else if (world->admin.has_new_build && !world->admin.is_raised && pick < 6)
        admin_begin(world, NODE_MACHINE_FINALIZE_UPGRADE, 0);
    else if (pick == 0)
        world->admin.configured = version;
    else if (pick == 2 && world->admin.configured != machine_changes_version(world, UINT64_MAX))
        admin_begin(world, NODE_MACHINE_CONFIGURED, world->admin.configured);
    else
        admin_begin(world, NODE_MACHINE_UPGRADE, version);
}

/* Restart the next member with the newly configured file, or with the new build. */
static void admin_restart_next(struct world *world)
{
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++) {
        if (!world_serves(m)) continue;
        bool is_old = world->admin.has_new_build && m->host.node->options.build.levels.max == world->plan.format_level;
        if (m->configured == world->admin.configured && !is_old) continue;

        m->configured = world->admin.configured;
        admin_restart(m);
        return;
    }
}

/* Get a halted leader past its fault, with a skip or an upgrade. The leader needs this help if it cannot prove that
 * a skip is safe, or is configured not to skip automatically (X5). */
static void admin_help_leader(struct world *world)
{
    struct member *m = admin_leader(world);
    const char *why;
    if (m == NULL || node_skip_safety(&m->host.node->requests, &why) < SKIP_IN_DOUBT) return;

    bool skips = m->host.node->machine->halt.fault.call == CALL_APPLY &&
                 (!world->faults_on || random_chance(&world->random, 2, 3));
    unsigned other = machine_changes_version(world, UINT64_MAX) + 1 + (unsigned)random_below(&world->random, 2);
    admin_begin(world, skips ? NODE_MACHINE_SKIP : NODE_MACHINE_UPGRADE, other % SIM_VERSIONS_SOUND);
}

/* Restart the diverged members if they may form the majority and the plan has no snapshots. The other members could
 * not copy the majority's state then, so the replicas would never agree again. */
static void admin_restart_diverged(struct world *world)
{
    if (world->plan.snapshot_after_bytes != 0 || (checks_voters(world) > 1 && !world->has_diverged_replay)) return;
    for (struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if ((world->diverged >> m->i & 1) != 0 && world_serves(m)) admin_restart(m);
}

/* Let a diverged replica use its own snapshot after the next restart (D8). */
static void admin_accept_state(const struct node *node)
{
    const struct disk *disk = node->options.disk;
    char path[STORAGE_PATH_BYTES_MAX];
    if (storage_path(path, node->options.data_directory, "hashes") == 0) (void)disk->unlink(disk->context, path);
}

/* After the faults, do for a member what the cluster cannot do: bring files that no member has, and restart a node
 * that has given up snapshots or hangs in one, or that differs and can get no state (D8). */
static void admin_help_member(struct member *m)
{
    struct world *world = m->world;
    struct node *node = m->host.node;
    const struct child *child = node->machine->child;

    /* Find out which version files still exist on some member, and how many members could supply their state. */
    unsigned files = 0, donors = 0;
    for (const struct member *other = world->members; other < world->members + world->plan.nodes; other++) {
        if (other->given_up || checks_role(world, other->i) == 0) continue;
        donors += !world_serves(other) || !node_machine_refuses(other->host.node);
        for (unsigned v = 0; v < SIM_VERSIONS; v++) files |= (unsigned)defects_file_is_intact(other, v) << v;
    }

    for (unsigned v = 0; v < SIM_VERSIONS; v++)
        if ((files >> v & 1) == 0 && !node_version_is_stored(&node->apply, &world->files[v].file.id)) admin_store(m, v);

    /* A replica whose replay has differed gives up waiting without help (D5). */
    const bool lacks_donor =
        child == NULL && node_state_differs(&node->apply) && donors == 0 && node_replay_differs(&node->apply) == 0;
    if (lacks_donor) admin_accept_state(node);

    bool needs_restart;
    if (child != NULL)
        needs_restart =
            node_child_fails_snapshots(&node->apply, child) || node_child_writes_slowly(&node->apply, child);
    else
        needs_restart = node_state_differs(&node->apply) && (lacks_donor || !node_divergence_wants_state(&node->apply));
    if (needs_restart) {
        admin_restart(m);
        admin_restart_diverged(world);
    }
}

void admin_work(struct world *world)
{
    struct admin *admin = &world->admin;
    if (admin->due_ns > world->now_ns) return;

    if (world->faults_on) admin_restart_next(world);
    if (!world->faults_on) defects_end(world);
    for (unsigned i = 0; i < world->plan.nodes && !world->faults_on; i++)
        if (world_serves(&world->members[i])) admin_help_member(&world->members[i]);

    if (!admin->is_busy) admin_help_leader(world);
    if (admin->is_busy) admin_poll_request(world);

    admin->due_ns = world->now_ns + random_between(&world->random, SIM_MS, admin->is_busy ? 200 * SIM_MS : SIM_S);
}

/* --- a bad release under load --- */

/* Repeat one request for an upgrade until the upgrade is done. While one leader has the request, it may skip
 * nothing. */
static void admin_upgrade_now(struct world *world, unsigned version, uint64_t bound_ns)
{
    struct node_machine_request request = {
        .action = NODE_MACHINE_UPGRADE, .id = world->files[version].file.id, .ticket = random_u64(&world->random) | 1};
    struct node_machine_result result = {.error = LOCKSTEP_EUNAVAILABLE};
    uint64_t end_ns = world->now_ns + bound_ns, skips = 0;
    raft_term term = 0; /* in which the leader has taken the request */

    while (!result.done) {
        uint64_t again_ns = world->now_ns + random_between(&world->random, SIM_MS, 50 * SIM_MS);
        world_run_until(world, again_ns);
        if (world->now_ns >= end_ns)
            world_violated(world, "L9: the upgrade to version %u is not done in time: %s", version + 1, result.text);

        struct member *m = admin_leader(world);
        if (m == NULL) continue;
        if (term == 0 && node_upgrade_has_priority(&m->host.node->requests))
            continue; /* an upgrade of an earlier phase */

        uint64_t appended = node_configuration_latest(&m->host.node->replication)->configuration.machine.skipped_count;
        if (m->seen.term == term && appended != skips)
            world_violated(world, "L9: n%u skips a command while an upgrade waits", m->i + 1);

        request.confirmed = admin_may_confirm(m);
        admin_send_request(m, &request, version, &result);
        if (result.error == LOCKSTEP_ENOTFOUND) admin_store(m, version);
        if (result.error == LOCKSTEP_EINVAL && !result.needs_confirmation)
            world_violated(world, "L9: the upgrade to version %u is rejected: %s", version + 1, result.text);

        if (result.needs_confirmation) request.ticket += 2; /* a new request; odd, and therefore never 0 */
        term = result.error == 0 ? m->seen.term : 0;
        skips = appended;
    }
}

void admin_roll_back(struct world *world, uint64_t bound_ns)
{
    const unsigned good = machine_changes_version(world, UINT64_MAX) % SIM_VERSIONS_SOUND;
    const unsigned bad = (good + 1) % SIM_VERSIONS_SOUND;

    /* Suspend the regular operator, who would skip the failing commands. */
    world->admin.is_busy = false;
    world->admin.due_ns = SIM_NEVER;
    memset(world->defects, 0, sizeof world->defects);

    admin_upgrade_now(world, bad, bound_ns);
    defects_break_release(world, SIM_NEVER);
    uint64_t noticed_ns = world->now_ns + random_below(&world->random, 500 * SIM_MS);
    world_run_until(world, noticed_ns);

    admin_upgrade_now(world, good, bound_ns);
    world->counts[COUNT_ROLLBACKS]++;
    world->admin.due_ns = world->now_ns;
}
