/* SPDX-License-Identifier: Apache-2.0 */
/* truncation.c - truncates a file of a stopped member at any offset, as the repair of a file system can (J15).
 *   journal, boot, identity  the start may be rejected, and then the file is put back. If the node starts, the usual
 *                            checks require all its promises. `recover` must accept a journal that a start rejects.
 *   a snapshot, an SSTable   like other corruption of them (corruption.c): the node gets the state from its peers
 *   any other file           the node must start as usual
 * defects.c truncates plugins. The simulated data.mdb is not a file, so tests/model/powercut truncates the real one. */
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "lockstep/errors.h"
#include "storage/directory/inspect.h"
#include "storage/log/frame.h"
#include "kit/sim/world.h"

enum { TRUNCATIONS_MAX = 6, FRAMES_CUT_MAX = 4, OPERATIONS_STEP_MAX = 3 };

/* A uniform choice among the files that are not empty. */
struct file_choice {
    struct member *m;
    const char *directory; /* that is being listed */
    uint64_t count;
    char path[128];
    uint64_t bytes;
};

static void truncation_consider(void *context, const char *name)
{
    struct file_choice *choice = context;
    struct world *world = choice->m->world;
    char path[sizeof choice->path];
    uint64_t bytes = 0;
    snprintf(path, sizeof path, "%s/%s", choice->directory, name);
    if (sim_disk_bytes(choice->m->host.disk, path, &bytes) == NULL || bytes == 0) return;

    /* Without this file a replica forgets that it has diverged, until it is compared again. */
    if (strcmp(name, "hashes") == 0 && world->plan.troubles_machine) return;
    if (!random_chance(&world->random, 1, ++choice->count)) return;

    memcpy(choice->path, path, sizeof path);
    choice->bytes = bytes;
}

/* Choose the journal half of the time, because only it can lose promises unnoticed. */
static struct file_choice truncation_choose_file(struct member *m, const char *directory)
{
    const struct disk *disk = sim_disk(m->host.disk);
    struct file_choice choice = {.m = m, .directory = directory};
    if (random_chance(&m->world->random, 1, 2)) {
        truncation_consider(&choice, "journal");
        return choice;
    }

    char tables[32];
    snprintf(tables, sizeof tables, "%s/" MANIFEST_DIRECTORY, directory);
    (void)disk->list(disk->context, directory, truncation_consider, &choice);
    choice.directory = tables;
    (void)disk->list(disk->context, tables, truncation_consider, &choice);
    choice.directory = NULL;
    return choice;
}

/* Prefer the offsets around the end of the frames, where data.mdb knows nothing that would reveal the loss. */
static uint64_t truncation_journal_offset(struct member *m, const char *path)
{
    struct random *random = &m->world->random;
    uint64_t bytes = 0;
    const uint8_t *journal = sim_disk_bytes(m->host.disk, path, &bytes);
    struct frame_header newest;
    const uint64_t end = corruption_newest_frame(journal, bytes, &newest) + frame_bytes(&newest);

    uint64_t offset = end - MIN(end, random_between(random, 1, FRAMES_CUT_MAX) * FRAME_PAGE_BYTES);
    switch (random_below(random, 5)) {
    case 0: offset = random_below(random, bytes); break;
    case 1: offset = end + FRAME_PAGE_BYTES; break; /* as after a crash just before the file grows */
    case 2: offset += random_below(random, FRAME_PAGE_BYTES); break;
    default: break;
    }
    return MIN(offset, bytes - 1);
}

static void truncation_inspect(struct member *m, const char *directory, struct inspect_view *ret)
{
    const struct inspect_options options = {
        .directory = directory, .disk = sim_disk(m->host.disk), .kv = sim_kv(m->host.kv)};
    struct inspection *inspection = NULL;
    char why[1024];
    if (inspect_open(&options, &inspection, why, sizeof why) != 0)
        world_violated(m->world, "n%u cannot be inspected: %s", m->i + 1, why);

    *ret = *inspect_view(inspection);
    inspect_close(inspection);
}

/* Run `recover` on a truncated journal, with ever later power cuts, until it succeeds. The truncation must stay known
 * up to then. */
static void truncation_recover(struct member *m, const char *directory)
{
    static struct inspect_view view;
    struct world *world = m->world;
    truncation_inspect(m, directory, &view);
    const uint64_t cluster_id = view.configuration.configuration.cluster_id;

    uint64_t operations = 0;
    while (view.configuration.configuration.cluster_id == cluster_id || view.truncated) {
        if (!view.truncated)
            world_violated(world, "J15: the truncated journal of n%u looks intact in the old cluster", m->i + 1);

        operations += random_between(&world->random, 1, OPERATIONS_STEP_MAX);
        sim_disk_power_cut_after(m->host.disk, operations);
        (void)incarnation_recover(m);
        if (!sim_disk_powered(m->host.disk)) sim_disk_power_on(m->host.disk);

        world_disarm(m);
        truncation_inspect(m, directory, &view);
    }
}

/* Start the node and kill it immediately. If the start is rejected, put the whole files back and return false. */
static bool truncation_try_start(struct member *m, const char *directory, bool is_journal, bool may_be_rejected)
{
    struct world *world = m->world;
    const uint64_t restart_ns = m->restart_ns;
    char why[NODE_WHY_BYTES_MAX] = "";
    const int rc = world_try(world, m->i, why);
    m->restart_ns = restart_ns;

    /* After any other result, the regular start shows whether the node has kept its promises. */
    if (rc != LOCKSTEP_ECORRUPT || !may_be_rejected) return true;

    struct sim_kv *kv = sim_kv_copy(m->host.kv, world->corruption.whole);
    if (is_journal) truncation_recover(m, directory);
    sim_disk_put_back(m->host.disk, world->corruption.whole, NULL);
    sim_kv_put_back(m->host.kv, kv);
    sim_kv_close(kv);
    return false;
}

enum truncation_result { TRUNCATION_UNDONE, TRUNCATION_ACCEPTED, TRUNCATION_NEEDS_REPAIR };

static enum truncation_result truncation_cut_one_file(struct world *world, struct member *m)
{
    struct corruption *corruption = &world->corruption;
    char directory[8];
    snprintf(directory, sizeof directory, "n%u", m->i + 1);
    const struct file_choice file = truncation_choose_file(m, directory);
    if (file.count == 0) return TRUNCATION_UNDONE;

    const char *name = strrchr(file.path, '/') + 1;
    const bool is_journal = strcmp(name, "journal") == 0;
    const bool is_record = strcmp(name, "boot") == 0 || strcmp(name, "identity") == 0;
    corruption->offset =
        is_journal ? truncation_journal_offset(m, file.path) : random_below(&world->random, file.bytes);
    corruption->count = 0;
    corruption->number = 0;

    corruption->where = is_journal ? CORRUPTION_JOURNAL : CORRUPTION_SMALL_FILE;
    if (snapshot_file_index(name, &corruption->number)) corruption->where = CORRUPTION_SNAPSHOT;
    if (sstable_name_id(name, &corruption->number)) corruption->where = CORRUPTION_TABLE;
    trace_event(&world->trace, world->now_ns, m->i, TRACE_TRUNCATION, corruption->where, corruption->number,
                corruption->offset, file.bytes);

    sim_disk_close(corruption->whole);
    corruption->whole = sim_disk_copy(m->host.disk);
    sim_disk_truncate(m->host.disk, file.path, corruption->offset);

    const bool has_first_copy = corruption->offset >= file.bytes / 2;
    if (strcmp(name, "addresses") == 0 && !has_first_copy) m->place.has_served = false; /* it must be dialled (A42) */
    if (is_journal || is_record)
        return truncation_try_start(m, directory, is_journal, is_journal || !has_first_copy) ? TRUNCATION_ACCEPTED
                                                                                             : TRUNCATION_UNDONE;
    return corruption->where == CORRUPTION_SMALL_FILE ? TRUNCATION_ACCEPTED : TRUNCATION_NEEDS_REPAIR;
}

bool truncation_inject(struct world *world, struct member *m)
{
    if (m == world->survivor.m || m->full_until_ns != 0 || world_was_removed(m)) return false;
    world_disarm(m);
    sim_disk_full_at(m->host.disk, SIM_DISK_FULL_NOWHERE);

    enum truncation_result result = TRUNCATION_UNDONE;
    for (int tries = 0; tries < TRUNCATIONS_MAX && result == TRUNCATION_UNDONE; tries++)
        result = truncation_cut_one_file(world, m);
    return result == TRUNCATION_NEEDS_REPAIR;
}
