/* SPDX-License-Identifier: Apache-2.0 */
/* stale_copy.c - puts back an older copy of a member's data directory, or of one file (I1, J14).
 * The copy is made while the member runs. Later the process dies, and a node starts on the copy. That node gets no
 * iteration, and the usual checks do not see it. The copy must be rejected:
 *   one file    by the start, if another start has completed since the copy. A journal with a corrupt frame is
 *               exempt: that frame may be the newest, so an older journal looks the same as a corrupt journal.
 *   all files   by a peer's answer to the handshake, if the peer has seen a newer start or an ack of an entry that
 *               the copy lacks. If the node reaches no such peer, the copy cannot be detected and need not be.
 * Then the newest files are put back, and the member continues.
 *
 * This models an operator who restores a disk image or a VM snapshot. Such a node has forgotten votes and
 * acknowledgements, and could make the cluster lose committed entries if it were allowed to rejoin. */
#include <stdio.h>

#include "base/ids.h"
#include "lockstep/errors.h"
#include "server/node/layers.h"
#include "storage/directory/boot.h"
#include "storage/log/frame.h"
#include "kit/sim/world.h"

enum { JOURNAL = 1, DATA, ALL_FILES };

static const char *const files[ALL_FILES] = {"boot", [JOURNAL] = "journal", [DATA] = "data.mdb"};

/* Return the start counter in a directory's boot file, or 0 if the file is unreadable. *ret_complete says whether
 * that start finished. */
static uint64_t newest_start(struct sim_disk *disk, unsigned i, bool *ret_complete)
{
    struct boot boot;
    char directory[8];
    snprintf(directory, sizeof directory, "n%u", i + 1);
    if (boot_read(sim_disk(disk), directory, &boot) != 0) return 0;
    *ret_complete = boot.stored == boot.boot;
    return boot_counter(boot.boot);
}

static uint64_t restart_soon_ns(struct world *world)
{
    return world->now_ns + random_between(&world->random, SIM_MS, SIM_S);
}

void stale_copy_forget(struct world *world)
{
    sim_kv_close(world->stale_copy.kv);
    sim_disk_close(world->stale_copy.disk);
    world->stale_copy = (struct stale_copy){0};
}

/* Copy the member's directory. Usually restart the member too, so that the copy is not from the newest start. */
static void stale_copy_make(struct world *world, struct member *m)
{
    bool complete = false;
    if (m->host.node == NULL || !m->seen.operational || !m->was_member) return;

    struct stale_copy *copy = &world->stale_copy;
    *copy = (struct stale_copy){
        .i = m->i, .id = m->id, .incarnations = world->incarnations, .disk = sim_disk_copy(m->host.disk)};
    copy->kv = sim_kv_copy(m->host.kv, copy->disk);
    copy->start = newest_start(copy->disk, m->i, &complete);
    copy->last = raft_last_index(m->host.node->raft);
    if (!complete) stale_copy_forget(world);

    if (random_chance(&world->random, 2, 3)) world_crash(world, m->i, false, restart_soon_ns(world));
}

/* Put back the file with the given index in files[], or all files for ALL_FILES. */
static void stale_copy_put_back(struct member *m, const struct sim_disk *disk, const struct sim_kv *kv, unsigned what)
{
    char path[32];
    if (what == ALL_FILES) {
        sim_disk_put_back(m->host.disk, disk, NULL);
    } else if (what != DATA) {
        snprintf(path, sizeof path, "n%u/%s", m->i + 1, files[what]);
        sim_disk_put_back(m->host.disk, disk, path);
    }
    if (what == ALL_FILES || what == DATA) sim_kv_put_back(m->host.kv, kv);
}

/* Whether the header of a frame in this member's journal is corrupt. */
static bool has_corrupt_frame(struct member *m)
{
    char path[32];
    uint64_t bytes = 0;
    struct boot boot;
    struct frame_header header;
    snprintf(path, sizeof path, "n%u", m->i + 1);
    if (boot_read(sim_disk(m->host.disk), path, &boot) != 0) return false;

    snprintf(path, sizeof path, "n%u/journal", m->i + 1);
    const uint8_t *journal = sim_disk_bytes(m->host.disk, path, &bytes);
    for (uint64_t at = FRAME_PAGE_BYTES; at + FRAME_PAGE_BYTES <= bytes; at += FRAME_PAGE_BYTES)
        if (frame_header_read(journal + at, FRAME_PAGE_BYTES, &header) == LOCKSTEP_ECORRUPT &&
            frame_names_journal(journal + at, FRAME_PAGE_BYTES, boot.journal_id))
            return true;
    return false;
}

/* Start the node with one old file among the current ones, and check that the node reports corruption. */
static void stale_copy_try_one_file(struct world *world, struct member *m, unsigned what)
{
    char why[NODE_WHY_BYTES_MAX] = "";
    stale_copy_put_back(m, world->stale_copy.disk, world->stale_copy.kv, what);
    bool excused = what == JOURNAL && has_corrupt_frame(m);
    int rc = world_try(world, m->i, why);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_STALE_COPY, what, (uint64_t)(int64_t)rc);

    if (rc != LOCKSTEP_ECORRUPT && !excused)
        world_violated(world, "J14: n%u starts with the file %s of an earlier start: error %d: %s", m->i + 1,
                       files[what], rc, why);
    world->put_back++;
}

/* How often the copied member has greeted node i. Returns 0 unless node i knows of state that the copy lacks. */
static uint64_t stale_copy_count_handshakes(const struct world *world, unsigned i)
{
    const struct stale_copy *copy = &world->stale_copy;
    const struct member *peer = &world->members[i];
    if (i == copy->i || peer->host.node == NULL || !peer->seen.operational) return 0;

    unsigned number = node_peer_of(&peer->host.node->replication, copy->id);
    if (number == RAFT_MEMBERS_MAX) return 0;
    const struct node_peer *known = node_peer_at(&peer->host.node->replication, number);
    bool knows = boot_counter(known->boot_seen) > copy->start || known->acked > copy->last;
    return knows ? known->handshake_number : 0;
}

/* Start the node on the whole old directory. The copy is consistent in itself, so a rejection is required only if
 * the node reached a peer that knows better. */
static void stale_copy_try_all_files(struct world *world, struct member *m)
{
    uint64_t before[SIM_NODES_MAX];
    char why[NODE_WHY_BYTES_MAX] = "";
    for (unsigned i = 0; i < world->plan.nodes; i++) before[i] = stale_copy_count_handshakes(world, i);

    stale_copy_put_back(m, world->stale_copy.disk, world->stale_copy.kv, ALL_FILES);
    int rc = world_try(world, m->i, why);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_STALE_COPY, ALL_FILES, (uint64_t)(int64_t)rc);

    if (rc != 0 && rc != LOCKSTEP_ECORRUPT)
        world_violated(world, "n%u cannot be started on a copy: error %d: %s", m->i + 1, rc, why);
    for (unsigned i = 0; i < world->plan.nodes; i++)
        if (rc == 0 && stale_copy_count_handshakes(world, i) > before[i])
            world_violated(world, "I1: n%u continues in an older copy of its directory, though n%u knows what it lacks",
                           m->i + 1, i + 1);
    if (rc != 0) world->put_back++;
}

void stale_copy_inject(struct world *world, struct member *m)
{
    struct stale_copy *copy = &world->stale_copy;
    if (copy->disk != NULL && (world->members[copy->i].id != copy->id || copy->incarnations != world->incarnations))
        stale_copy_forget(world); /* the copied member is gone */
    if (copy->disk != NULL) m = &world->members[copy->i];
    if (m == world->survivor.m || m->full_until_ns != 0 || (world->corruption.on && world->corruption.i == m->i))
        return;
    if (checks_role(world, m->i) == 0) return;

    if (copy->disk == NULL) {
        stale_copy_make(world, m);
        return;
    }

    bool power = random_chance(&world->random, 1, 2); /* drawn first: compilers differ in argument order */
    if (m->host.node != NULL) world_crash(world, m->i, power, restart_soon_ns(world));

    /* Save the current files, to put them back after each experiment. */
    uint64_t restart_ns = m->restart_ns;
    struct sim_disk *disk = sim_disk_copy(m->host.disk);
    struct sim_kv *kv = sim_kv_copy(m->host.kv, disk);
    world_disarm(m);

    /* A single old file is detectable only if another start has completed since the copy. */
    bool complete = false;
    const bool started = newest_start(disk, m->i, &complete) > copy->start;
    for (unsigned what = started && complete ? 0 : ALL_FILES; what <= ALL_FILES; what++) {
        if (what == ALL_FILES)
            stale_copy_try_all_files(world, m);
        else
            stale_copy_try_one_file(world, m, what);
        stale_copy_put_back(m, disk, kv, ALL_FILES);
    }

    sim_kv_close(kv);
    sim_disk_close(disk);
    m->restart_ns = restart_ns;
    stale_copy_forget(world);
}
