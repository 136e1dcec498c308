/* SPDX-License-Identifier: Apache-2.0 */
/* corruption.c - corrupts bytes of a member's files (J7, T54). Only one member at a time is affected, so a minority.
 * Usually the member is down. The next start finds all data, fetches missing data from peers, or rejects. If no peer
 * can help, the simulator restores the bytes from a copy. Snapshots and log entries are also corrupted while the member
 * runs; the member continues and replaces those that it finds corrupt. A corrupt snapshot is no reason to exit or to
 * reject a start, unless the member is alone. A corrupt SSTable never is: the replica gets a state transfer.
 * The journal's newest frames are spared. Corruption counts as a torn tail unless a later frame records the corrupt
 * frame as flushed (J2), and a power cut may remove the newest frame.
 *
 * The corruption is silent, and hits data that was already durable. corruption_inject() changes the bytes and keeps the
 * originals. The episode ends when the node has repaired the data, or when corruption_undo() puts the originals back.
 * A stopped member's files are truncated first (truncation.c). Plans and traces print this fault as "rot". */
#include <stdio.h>
#include <string.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "storage/log/frame.h"
#include "storage/snapshot/file.h"
#include "storage/log/table.h"
#include "kit/sim/world.h"

enum { TRIES = 20, SECTOR_BYTES = 512 };

static void note_snapshot(void *context, const char *name)
{
    raft_index *newest = context, index;
    if (snapshot_file_index(name, &index) && index > *newest) *newest = index;
}

static raft_index newest_snapshot(const struct member *m)
{
    const struct disk *disk = sim_disk(m->host.disk);
    raft_index newest = 0;
    char directory[8];
    snprintf(directory, sizeof directory, "n%u", m->i + 1);
    (void)disk->list(disk->context, directory, note_snapshot, &newest);
    return newest;
}

static void note_table(void *context, const char *name)
{
    uint64_t *oldest = context, id;
    if (sstable_name_id(name, &id) && (*oldest == 0 || id < *oldest)) *oldest = id;
}

/* 0 = the member has no SSTable. */
static uint64_t oldest_table(const struct member *m)
{
    const struct disk *disk = sim_disk(m->host.disk);
    uint64_t oldest = 0;
    char directory[32];
    snprintf(directory, sizeof directory, "n%u/" MANIFEST_DIRECTORY, m->i + 1);
    (void)disk->list(disk->context, directory, note_table, &oldest);
    return oldest;
}

/* Pick a frame that a later frame of the same boot records as flushed, even if a power cut removes the newest. */
static bool pick_frame(struct world *world, const uint8_t *journal, size_t bytes, size_t *ret_at, size_t *ret_bytes)
{
    struct frame_header newest, frame;
    uint64_t count = 0;
    bool late = random_chance(&world->random, 1, 2); /* late frames hold data that is stored nowhere else */

    (void)corruption_newest_frame(journal, bytes, &newest);
    for (size_t at = FRAME_PAGE_BYTES; at < bytes; at += FRAME_PAGE_BYTES) {
        if (frame_header_read(journal + at, bytes - at, &frame) != 0) continue;
        if (frame.boot != newest.boot || frame.seq >= newest.flushed_seq) continue;
        bool last = late && frame.seq + 1 == newest.flushed_seq;
        if (!random_chance(&world->random, 1, ++count) && !last) continue; /* a uniform choice */
        *ret_at = at;
        *ret_bytes = (size_t)frame_bytes(&frame);
        if (last) break;
    }
    return count > 0;
}

/* Choose the place, offset and count of the corruption. Returns false if there is nothing to corrupt. */
static bool corruption_choose_target(struct world *world, struct member *m)
{
    struct corruption *corruption = &world->corruption;
    size_t from = 0, bytes = 0, all = 0;
    const raft_index stored = corruption->runs ? storage_stored(m->host.node->storage) : m->died_durable;
    const raft_index snapshot = newest_snapshot(m);
    const uint64_t table = oldest_table(m);

    const uint64_t kind = random_below(&world->random, 20);
    if (kind < 10)
        corruption->where = CORRUPTION_JOURNAL;
    else if (kind < 18)
        corruption->where = CORRUPTION_ENTRY;
    else if (kind < 19)
        corruption->where = CORRUPTION_STATE;
    else
        corruption->where = CORRUPTION_SMALL_FILE;
    if (corruption->runs) corruption->where = CORRUPTION_ENTRY;
    if (snapshot != 0 && random_chance(&world->random, 2, 3)) corruption->where = CORRUPTION_SNAPSHOT;
    if (table != 0 && random_chance(&world->random, 1, 2)) corruption->where = CORRUPTION_TABLE;

    switch (corruption->where) {
    case CORRUPTION_STATE: corruption->number = 1; break;
    case CORRUPTION_SMALL_FILE: corruption->number = random_below(&world->random, 2); break;
    case CORRUPTION_SNAPSHOT: corruption->number = snapshot; break;
    case CORRUPTION_TABLE: corruption->number = table; break;
    default: corruption->number = 0;
    }

    /* Old entries may be compacted, so try a few. */
    for (int tries = 0; corruption->where == CORRUPTION_ENTRY && tries < TRIES && all == 0; tries++) {
        corruption->number = 1 + random_below(&world->random, stored + 1);
        if (corruption_target_bytes(world, &all) == NULL) all = 0;
    }

    const uint8_t *at = corruption_target_bytes(world, &all);
    if (at == NULL || all == 0) return false;
    bytes = all;
    if (corruption->where == CORRUPTION_JOURNAL && !pick_frame(world, at, all, &from, &bytes)) return false;

    /* Corrupt a single bit, or a whole sector. */
    corruption->offset = from + random_below(&world->random, bytes);
    corruption->count = 1;
    if (random_chance(&world->random, 1, 3)) {
        corruption->offset -= corruption->offset % SECTOR_BYTES;
        corruption->count = SECTOR_BYTES;
    }
    if (corruption->offset + corruption->count > all) corruption->count = (uint32_t)(all - corruption->offset);
    return true;
}

/* Change the bytes of a target, and keep the originals. Returns false if there is nothing to corrupt. */
static bool corruption_change_bytes(struct world *world, struct member *m)
{
    struct corruption *corruption = &world->corruption;
    if (!corruption_choose_target(world, m)) return false;

    size_t all = 0;
    uint8_t *at = corruption_target_bytes(world, &all) + corruption->offset;
    memcpy(corruption->was, at, corruption->count);
    for (uint32_t k = 0; k < corruption->count; k++) {
        const uint64_t mask =
            corruption->count == 1 ? 1u << random_below(&world->random, 8) : random_below(&world->random, 256);
        at[k] = (uint8_t)(at[k] ^ mask);
    }
    memcpy(corruption->is, at, corruption->count);

    trace_event(&world->trace, world->now_ns, m->i, TRACE_CORRUPTION, corruption->where, corruption->number,
                corruption->offset, corruption->count);
    return true;
}

void corruption_inject(struct world *world, struct member *m, uint64_t until_ns)
{
    struct corruption *corruption = &world->corruption;
    if (corruption->on || m->id == 0 || !m->was_member || m->stopping) return;

    corruption->runs = m->host.node != NULL && m->seen.operational && random_chance(&world->random, 1, 2);
    if (m->host.node != NULL && !corruption->runs)
        world_crash(world, m->i, random_chance(&world->random, 1, 2), until_ns);
    corruption->i = m->i;
    corruption->starts = m->starts;
    if (m->died_term == 0 && !corruption->runs) return;

    corruption->on = !corruption->runs && truncation_inject(world, m);
    if (!corruption->on) corruption->on = corruption_change_bytes(world, m);
    if (!corruption->on) return;

    m->had_table_corruption |= corruption->where == CORRUPTION_TABLE;
    corruption->undo_ns = world->now_ns + random_between(&world->random, SIM_S, 20 * SIM_S);
}

bool corruption_explains_error(const struct member *m, int error)
{
    const struct corruption *corruption = &m->world->corruption;
    bool alone = m->died_configuration.count < 2 || m->died_alone_on_disk;
    return corruption->on && corruption->i == m->i && (error == LOCKSTEP_ECORRUPT || error == LOCKSTEP_EVERSION) &&
           corruption->where != CORRUPTION_TABLE && (corruption->where != CORRUPTION_SNAPSHOT || alone);
}

void corruption_undo(struct world *world)
{
    struct corruption *corruption = &world->corruption;
    /* Keep bytes that were repaired or rewritten since the corruption. */
    if (corruption_is_unrepaired(world)) corruption_target_restore(world);
    trace_event(&world->trace, world->now_ns, corruption->i, TRACE_CORRUPTION_UNDONE, corruption->where);
    corruption->on = false;
}

void corruption_work(struct world *world)
{
    struct corruption *corruption = &world->corruption;
    if (!corruption->on || corruption->undo_ns > world->now_ns) return;

    struct member *m = &world->members[corruption->i];
    corruption->undo_ns = world->now_ns + SIM_S;
    if (m->host.node == NULL) return; /* the node has not seen the corruption yet */

    if (corruption->runs && corruption->starts == m->starts && !corruption_is_unrepaired(world)) {
        corruption->on = false;
        world->healed++;
        return;
    }

    /* The node has not repaired the corruption in time. Like an operator, stop the node and restore the bytes. */
    world_crash(world, m->i, false, world->now_ns + random_between(&world->random, SIM_MS, 500 * SIM_MS));
    corruption_undo(world);
}

void corruption_end(struct world *world)
{
    struct corruption *corruption = &world->corruption;
    if (!corruption->on) return;
    if (world->members[corruption->i].host.node != NULL)
        world_crash(world, corruption->i, false, world->now_ns + SIM_MS);
    corruption_undo(world);
}
