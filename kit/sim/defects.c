/* SPDX-License-Identifier: Apache-2.0 */
/* defects.c - decides which calls of the state machine fail. witness.c asks before each call, and carries the
 * failure out.
 * Most defects end with the faults. Two kinds last, because the cluster must get past them:
 *   - a command that no replica can apply, until it is skipped or a fixed version applies it;
 *   - a command that one replica cannot apply, as long as another member can give its state.
 *
 * A *defect* models a bug in the state machine: a kind of call, the nodes and versions on which the call fails, and
 * optionally a log position. A real bug fails again when the command is replayed, so defects are stored, instead of
 * being drawn anew for each call. */
#include <stdio.h>

#include "server/node/layers.h"
#include "kit/sim/world.h"

enum { EVERY = 0xff }; /* as a set of nodes or of versions */

/* Choose how the defect fails, and store the defect in an expired slot. Does nothing if all slots are in use. */
static void defect_add(struct world *world, struct defect defect)
{
    defect.failure = FAILURE_CRASH;
    if (random_chance(&world->random, 1, 2))
        defect.failure = (enum failure)random_between(&world->random, FAILURE_HANG, FAILURES - 1);

    for (struct defect *place = world->defects; place < world->defects + SIM_DEFECTS_MAX; place++) {
        if (place->until_ns > world->now_ns) continue;
        *place = defect;
        return;
    }
}

void defects_break_call(struct member *m, uint64_t until_ns)
{
    struct random *r = &m->world->random;
    struct defect defect = {.versions = EVERY};
    defect.call = (enum machine_call)random_between(r, CALL_OPEN, CALL_SNAPSHOT);
    defect.nodes = random_chance(r, 1, 4) ? EVERY : 1u << m->i;
    defect.once = random_chance(r, 1, 2);
    defect.at_replay = defect.call == CALL_APPLY && random_chance(r, 1, 2);
    defect.until_ns = defect.once ? until_ns + 10 * SIM_S : until_ns;

    if (defect.call <= CALL_RESTORE && random_chance(r, 1, 2)) { /* the next version will not start */
        defect.versions &= ~(1u << machine_changes_version(m->world, UINT64_MAX));
        defect.spares_dry_runs = true;
        defect.until_ns += 5 * SIM_S;
    }
    defect_add(m->world, defect);
}

void defects_break_release(struct world *world, uint64_t until_ns)
{
    defect_add(world, (struct defect){.until_ns = until_ns,
                                      .call = CALL_APPLY,
                                      .nodes = EVERY,
                                      .versions = 1u << machine_changes_version(world, UINT64_MAX),
                                      .position = world->given_last + 1,
                                      .every = (unsigned)random_between(&world->random, 1, 8)});
}

static bool defect_matches_position(const struct defect *d, log_position position)
{
    return d->every != 0 ? position >= d->position && position % d->every == 0 : position == d->position;
}

void defects_break_command(struct member *m, uint64_t until_ns)
{
    struct world *world = m->world;
    struct defect defect = {
        .call = CALL_APPLY, .awaits_command = true, .nodes = EVERY, .versions = EVERY, .until_ns = SIM_NEVER};

    /* At most one defect waits for a command at a time. */
    for (unsigned i = 0; i < SIM_DEFECTS_MAX; i++)
        if (world->defects[i].awaits_command && world->defects[i].until_ns > world->now_ns) return;

    defect.awaits_tick = world->tables[0].due_ns != NULL && random_chance(&world->random, 1, 2);
    switch (random_below(&world->random, 8)) {
    case 0: defect.nodes = 1u << m->i; break;     /* only this replica fails */
    case 1: defect.nodes &= ~(1u << m->i); break; /* only this replica survives */
    case 2:
        defect.versions = 1u << machine_changes_version(world, UINT64_MAX);
        /* Without snapshots this version may come back and meet the command again, after it was answered. */
        break;
    case 3: defect.until_ns = until_ns + SIM_S; break; /* a transient failure */
    case 4:
        defect.at_replay = true;
        defect.until_ns = until_ns + 5 * SIM_S;
        break;
    case 5: defects_break_release(world, until_ns + SIM_S); return;
    default: break;
    }
    defect_add(world, defect);
}

struct plugin_path {
    char text[128];
};

static struct plugin_path defects_version_path(const struct member *m, unsigned version)
{
    struct plugin_path path;
    snprintf(path.text, sizeof path.text, "n%u/" VERSION_FOLDER "/%s.so", m->i + 1,
             version_hex(&m->world->files[version].file.id).text);
    return path;
}

static uint8_t *defects_version_bytes(const struct member *m, unsigned version, uint64_t *ret_count)
{
    return sim_disk_bytes(m->host.disk, defects_version_path(m, version).text, ret_count);
}

bool defects_file_is_intact(const struct member *m, unsigned version)
{
    uint64_t count = 0;
    const uint8_t *bytes = defects_version_bytes(m, version, &count);
    return bytes != NULL && count == m->world->files[version].file.count && bytes[0] != 0;
}

void defects_break_file(struct member *m)
{
    struct world *world = m->world;
    unsigned version = machine_changes_version(world, UINT64_MAX);
    uint64_t count;
    char directory[16];
    if (random_chance(&world->random, 1, 3)) version = (unsigned)random_below(&world->random, SIM_VERSIONS);
    if (!defects_file_is_intact(m, version) || m->flush_failed_ns != 0) return;

    bool lost = random_chance(&world->random, 1, 2);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_VERSION_FILE, version + 1, lost);

    /* defects_file_is_intact() recognises the corruption by the file's size, or by a zero in its first byte. The time
     * chooses between the two, and the offset. */
    uint8_t *bytes = defects_version_bytes(m, version, &count);
    const uint64_t offset = world->now_ns % (2 * count);
    if (offset < count)
        sim_disk_truncate(m->host.disk, defects_version_path(m, version).text, offset);
    else
        bytes[0] = 0;
    if (!lost) return;

    world_disarm(m);
    snprintf(directory, sizeof directory, "n%u", m->i + 1);
    (void)version_file_remove(sim_disk(m->host.disk), directory, &world->files[version].file.id);
}

enum failure defects_failure(const struct member *m, unsigned version, bool is_dry_run, enum machine_call call,
                             const struct lockstep_command *command)
{
    log_position position = command != NULL ? command->position : 0;
    struct world *world = m->world;
    if (version == SIM_VERSION_BROKEN || (version == SIM_VERSION_PASSES_DRY_RUNS && !is_dry_run)) return FAILURE_CRASH;

    enum failure failure = FAILURE_NONE;
    bool is_new = position > world->given_last;
    if (is_new) world->given_last = position;
    if (world->faults_on && position > world->ticks.may_crash_last) world->ticks.may_crash_last = position;

    for (struct defect *d = world->defects; d < world->defects + SIM_DEFECTS_MAX; d++) {
        if (d->call != call || d->until_ns <= world->now_ns || (d->awaits_command && !is_new)) continue;
        if (d->awaits_tick && !command_is_tick(command->kind)) continue;

        /* Bind a waiting defect to this position, so that the other replicas and all replays meet the same one. */
        if (d->awaits_command) d->position = position;
        d->awaits_command = false;

        if ((d->nodes >> m->i & 1) == 0 || (d->versions >> version & 1) == 0 || (is_dry_run && d->spares_dry_runs))
            continue;
        if ((d->position != 0 && !defect_matches_position(d, position)) || (d->at_replay && position > m->applied_last))
            continue;

        /* A snapshot has three calls, and each of them must get its turn. */
        if (call == CALL_SNAPSHOT && random_chance(&world->random, 1, 2)) continue;
        if (d->once || d->failure == FAILURE_SLOW) d->until_ns = 0;
        failure = d->failure;
        if (failure != FAILURE_SLOW) break; /* a slow call works, so it must not hide another defect */
    }

    world->ticks.has_failure |=
        failure != FAILURE_NONE && failure != FAILURE_SLOW && command != NULL && command_is_tick(command->kind);
    return failure;
}

bool defects_stop_everybody(const struct world *world, log_position position)
{
    for (const struct defect *d = world->defects; d < world->defects + SIM_DEFECTS_MAX; d++)
        if (defect_matches_position(d, position) && d->until_ns == SIM_NEVER && d->failure != FAILURE_SLOW &&
            d->nodes == EVERY && (d->versions >> machine_changes_version(world, position) & 1) != 0)
            return true;
    return position == world->ticks.crashed;
}

/* Whether a member without this defect can give a state that contains the command. */
static bool defect_has_donor(const struct world *world, const struct defect *d)
{
    for (const struct member *m = world->members; m < world->members + world->plan.nodes; m++)
        if ((d->nodes >> m->i & 1) == 0 && world_serves(m) && world->plan.snapshot_after_bytes != 0 &&
            node_machine_status(&m->host.node->apply)->applied_position >= d->position)
            return true;
    return false;
}

void defects_end(struct world *world)
{
    for (struct defect *d = world->defects; d < world->defects + SIM_DEFECTS_MAX; d++) {
        bool lasts =
            d->until_ns == SIM_NEVER && !d->awaits_command && (d->nodes == EVERY || defect_has_donor(world, d));
        if (!lasts) d->until_ns = 0;
    }
}
