/* SPDX-License-Identifier: Apache-2.0 */
/* manifests.c - tells each child process which SSTables lie under its memtable, and keeps those files (DK4).
 * Thread: loop. Owns: struct child_tables.
 *
 * A child's pairs must never change behind its back. So it gets another manifest in only two cases: a compaction has
 * put the same pairs into other files, or the child's own flush or spill is stored. The node "offers" one manifest at
 * a time on the board, and the previous one stays pinned until the runner has taken the offer.
 * statemachine/README.md describes this handshake. */
#include "base/crc32c.h"
#include "server/node/apply/children.h"

static void manifest_offer(struct child *child, enum flush_result result)
{
    struct channel_board *board = child->channel.board;
    board->manifest = child->tables.manifest;
    board->manifest_crc = crc32c(&child->tables.manifest, sizeof child->tables.manifest);
    board->flush_result = result;
    board->manifest_offered = ++child->tables.offers;

    child->process->wake(child->process, RUNNER_MACHINE);
}

void child_tables_start(struct child *child)
{
    if (child->tables.manifest.count != 0) manifest_offer(child, FLUSH_NONE);
}

void child_tables_release(struct apply *apply, struct child *child)
{
    storage_manifest_replace(apply->storage, &child->tables.manifest, NULL);
    storage_manifest_replace(apply->storage, &child->tables.previous, NULL);
}

enum flush_result child_tables_step(struct apply *apply, struct child *child, bool is_flush_over,
                                    const struct manifest *spilled)
{
    struct child_tables *t = &child->tables;
    if (!child->status.started) return FLUSH_NONE;

    if (child->channel.board->manifest_taken != t->offers) return FLUSH_NONE;
    if (t->previous.count != 0) storage_manifest_replace(apply->storage, &t->previous, NULL);

    struct storage_status status;
    storage_status_read(apply->storage, &status);
    if (!is_flush_over && status.tables.changes == t->changes) return FLUSH_NONE;
    t->changes = status.tables.changes;

    struct manifest newest;
    storage_manifest_newest(apply->storage, &newest);
    if (spilled != NULL) storage_manifest_replace(apply->storage, &newest, spilled);

    enum flush_result result = FLUSH_NONE;
    if (is_flush_over) {
        result = newest.generation == t->flush_generation ? FLUSH_STORED : FLUSH_DROPPED;
        t->flush_generation = 0;
        t->dropped_ns = result == FLUSH_DROPPED ? apply->now_ns : 0;
    }

    const bool follows = result == FLUSH_STORED || newest.generation == t->manifest.generation;
    const bool is_new = follows && memcmp(&newest, &t->manifest, sizeof newest) != 0;
    t->is_superseded = !follows;
    if (is_new) {
        storage_manifest_replace(apply->storage, &t->previous, &t->manifest);
        storage_manifest_replace(apply->storage, &t->manifest, &newest);
    }
    storage_manifest_replace(apply->storage, &newest, NULL);

    if (is_new || is_flush_over) manifest_offer(child, result);
    return result;
}
