/* SPDX-License-Identifier: Apache-2.0 */
/* rot.c - corrupts bytes of a member's files (J7, T54). Only one member at a time is affected, so only a minority.
 * Usually the member is down. The next start finds all data, fetches missing data from peers, or rejects. If no peer
 * can help, the simulator restores the bytes from a copy. Snapshots and log entries also rot while the member runs; the
 * member continues and replaces those that it finds corrupt. A corrupt snapshot is no reason to exit or to reject a
 * start, unless the member is alone. A corrupt SSTable never is: the replica gets a state transfer.
 * The journal's newest frames never rot. Corruption counts as a torn tail unless a later frame records the corrupt
 * frame as flushed (J2), and a power cut may remove the newest frame.
 *
 * *Rot* is silent corruption of data that was already durable. rot_happen() changes the bytes and keeps the
 * originals. The episode ends when the node has repaired the damage, or when rot_undo() puts the originals back. */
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
    struct frame_header newest = {0}, frame;
    uint64_t count = 0;
    bool late = random_chance(&world->random, 1, 2); /* late frames hold data that is stored nowhere else */

    for (size_t at = FRAME_PAGE_BYTES; at < bytes; at += FRAME_PAGE_BYTES) {
        if (frame_header_read(journal + at, bytes - at, &frame) != 0) continue;
        if (frame.boot > newest.boot || (frame.boot == newest.boot && frame.seq > newest.seq)) newest = frame;
    }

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
static bool rot_choose_target(struct world *world, struct member *m)
{
    struct rot *rot = &world->rot;
    size_t from = 0, bytes = 0, all = 0;
    const raft_index stored = rot->runs ? storage_stored(m->host.node->storage) : m->died_durable;
    const raft_index snapshot = newest_snapshot(m);
    const uint64_t table = oldest_table(m);

    const uint64_t kind = random_below(&world->random, 20);
    if (kind < 10)
        rot->where = ROT_JOURNAL;
    else if (kind < 18)
        rot->where = ROT_ENTRY;
    else if (kind < 19)
        rot->where = ROT_STATE;
    else
        rot->where = ROT_SMALL_FILE;
    if (rot->runs) rot->where = ROT_ENTRY;
    if (snapshot != 0 && random_chance(&world->random, 2, 3)) rot->where = ROT_SNAPSHOT;
    if (table != 0 && random_chance(&world->random, 1, 2)) rot->where = ROT_TABLE;

    switch (rot->where) {
    case ROT_STATE: rot->number = 1; break;
    case ROT_SMALL_FILE: rot->number = random_below(&world->random, 2); break;
    case ROT_SNAPSHOT: rot->number = snapshot; break;
    case ROT_TABLE: rot->number = table; break;
    default: rot->number = 0;
    }

    /* Old entries may be compacted, so try a few. */
    for (int tries = 0; rot->where == ROT_ENTRY && tries < TRIES && all == 0; tries++) {
        rot->number = 1 + random_below(&world->random, stored + 1);
        if (rot_target_bytes(world, &all) == NULL) all = 0;
    }

    const uint8_t *at = rot_target_bytes(world, &all);
    if (at == NULL || all == 0) return false;
    bytes = all;
    if (rot->where == ROT_JOURNAL && !pick_frame(world, at, all, &from, &bytes)) return false;

    /* Corrupt a single bit, or a whole sector. */
    rot->offset = from + random_below(&world->random, bytes);
    rot->count = 1;
    if (random_chance(&world->random, 1, 3)) {
        rot->offset -= rot->offset % SECTOR_BYTES;
        rot->count = SECTOR_BYTES;
    }
    if (rot->offset + rot->count > all) rot->count = (uint32_t)(all - rot->offset);
    return true;
}

void rot_happen(struct world *world, struct member *m, uint64_t until_ns)
{
    struct rot *rot = &world->rot;
    if (rot->on || m->id == 0 || !m->was_member || m->stopping) return;

    rot->runs = m->host.node != NULL && m->seen.operational && random_chance(&world->random, 1, 2);
    if (m->host.node != NULL && !rot->runs) world_crash(world, m->i, random_chance(&world->random, 1, 2), until_ns);
    rot->i = m->i;
    rot->starts = m->starts;
    if ((m->died_term == 0 && !rot->runs) || !rot_choose_target(world, m)) return;

    size_t all = 0;
    uint8_t *at = rot_target_bytes(world, &all) + rot->offset;
    memcpy(rot->was, at, rot->count);
    for (uint32_t k = 0; k < rot->count; k++)
        at[k] ^= rot->count == 1 ? (uint8_t)(1u << random_below(&world->random, 8))
                                 : (uint8_t)random_below(&world->random, 256);
    memcpy(rot->is, at, rot->count);

    rot->on = true;
    m->had_table_rot |= rot->where == ROT_TABLE;
    rot->undo_ns = world->now_ns + random_between(&world->random, SIM_S, 20 * SIM_S);
    trace_event(&world->trace, world->now_ns, m->i, TRACE_ROT, rot->where, rot->number, rot->offset, rot->count);
}

bool rot_excuses(const struct member *m, int error)
{
    const struct rot *rot = &m->world->rot;
    bool alone = m->died_configuration.count < 2 || m->died_alone_on_disk;
    return rot->on && rot->i == m->i && (error == LOCKSTEP_ECORRUPT || error == LOCKSTEP_EVERSION) &&
           rot->where != ROT_TABLE && (rot->where != ROT_SNAPSHOT || alone);
}

void rot_undo(struct world *world)
{
    struct rot *rot = &world->rot;
    size_t all = 0;
    /* Keep bytes that were repaired or rewritten since the corruption. */
    if (rot_is_unrepaired(world)) memcpy(rot_target_bytes(world, &all) + rot->offset, rot->was, rot->count);
    trace_event(&world->trace, world->now_ns, rot->i, TRACE_ROT_UNDONE, rot->where);
    rot->on = false;
}

void rot_work(struct world *world)
{
    struct rot *rot = &world->rot;
    if (!rot->on || rot->undo_ns > world->now_ns) return;

    struct member *m = &world->members[rot->i];
    rot->undo_ns = world->now_ns + SIM_S;
    if (m->host.node == NULL) return; /* the node has not seen the corruption yet */

    if (rot->runs && rot->starts == m->starts && !rot_is_unrepaired(world)) {
        rot->on = false;
        world->healed++;
        return;
    }

    /* The node has not repaired the corruption in time. Like an operator, stop the node and restore the bytes. */
    world_crash(world, m->i, false, world->now_ns + random_between(&world->random, SIM_MS, 500 * SIM_MS));
    rot_undo(world);
}

void rot_end(struct world *world)
{
    struct rot *rot = &world->rot;
    if (!rot->on) return;
    if (world->members[rot->i].host.node != NULL) world_crash(world, rot->i, false, world->now_ns + SIM_MS);
    rot_undo(world);
}
