/* SPDX-License-Identifier: Apache-2.0 */
/* flush.c - writes a memtable to an SSTable, as a part of the snapshot that this node is taking (DK4).
 * Thread: the one that owns that snapshot (enum taken).
 *
 * A memtable holds the changes since one particular manifest, its "base". That is usually the manifest in force, but
 * not always: a process may have started just before its predecessor's last flush came into force. A flush therefore
 * builds on its own base, and is correct whatever has happened meanwhile. */
#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/state.h"

void storage_flush_begin(struct storage *s, const struct manifest *base, uint64_t generation)
{
    lk_assert(base->count < MANIFEST_TABLES_MAX);

    s->snapshots.flush = (struct table_flush){.base_generation = base->generation, .generation = generation};
    storage_manifest_replace(s, &s->tables.taken, base);
}

/* Create the file on first use, so that the snapshots of an idle state machine add no tables. */
static int flush_open_writer(struct storage *s)
{
    struct table_flush *flush = &s->snapshots.flush;
    struct sstable_target target;
    if (flush->writer != NULL) return 0;

    int rc = storage_table_new(s, &target);
    if (rc != 0) return rc;

    flush->id = target.id;
    return sstable_writer_open(&target, &flush->writer);
}

/* Close the new table. It is deleted unless a manifest has it. */
static void flush_close_writer(struct storage *s)
{
    struct table_flush *flush = &s->snapshots.flush;
    sstable_writer_close(flush->writer);
    storage_table_release(s, flush->id);

    flush->writer = NULL;
    flush->id = 0;
}

/* Leave the disk space to a full compaction (DK35). */
static void flush_give_way(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    flush_close_writer(s);

    /* A compaction may just have failed because of this flush, so end its back-off. */
    pthread_mutex_lock(&s->shared.newest_lock);
    if (!t->flush_lacks_space) s->snapshots.retry_ns = 0;
    t->flush_lacks_space = true;
    pthread_mutex_unlock(&s->shared.newest_lock);
}

/* Make an error that of the whole snapshot. */
static int flush_note_result(struct storage *s, int rc)
{
    if (rc == LOCKSTEP_ENOSPC) flush_give_way(s);

    s->snapshots.taking.error = storage_file_error(s, rc);
    return s->snapshots.taking.error;
}

int storage_flush_write(struct storage *s, const void *bytes, size_t count)
{
    int rc = s->snapshots.taking.error;
    if (rc == 0) rc = flush_open_writer(s);
    if (rc == 0) rc = sstable_writer_feed(s->snapshots.flush.writer, bytes, count);
    return flush_note_result(s, rc);
}

/* The runner has summed the records as it made them, so a difference shows that its memory was overwritten since. */
static bool flush_adds_up(const struct storage *s, const struct lsm_sums *sums, const struct lsm_totals *state)
{
    static const struct lsm_sums none;
    const struct sstable_writer *writer = s->snapshots.flush.writer;
    const struct lsm_sums *written = writer != NULL ? sstable_writer_sums(writer) : &none;
    if (memcmp(written, sums, sizeof *sums) != 0) return false;

    for (unsigned space = 0; space < LSM_SPACES; space++) {
        const uint64_t count_before = s->tables.taken.state.spaces[space].count;
        if (count_before + (uint64_t)written->weights[space] != state->spaces[space].count) return false;
    }
    return true;
}

int storage_flush_finish(struct storage *s, const struct lsm_sums *sums, const struct lsm_totals *state)
{
    struct storage_tables *t = &s->tables;
    struct manifest next = t->taken;
    const bool is_first = next.count == 0;
    next.generation = s->snapshots.flush.generation;
    next.state = *state;

    s->snapshots.flush.finished_ns = storage_wall_ns(s);
    if (!storage_manifest_has_garbage(&t->taken)) next.garbage_ns = s->snapshots.flush.finished_ns;

    /* The first flush needs a file even without records, because an empty manifest means that there was no flush. */
    int rc = s->snapshots.taking.error;
    if (rc == 0 && is_first) rc = flush_open_writer(s);
    if (rc == 0 && !flush_adds_up(s, sums, state)) rc = LOCKSTEP_EPROTO;
    if (rc == 0 && s->snapshots.flush.writer != NULL)
        rc = sstable_writer_finish(s->snapshots.flush.writer, &next.tables[next.count++]);
    if (rc == 0 && s->snapshots.flush.writer != NULL && storage_compaction_goes_first(s, &next)) rc = LOCKSTEP_ENOSPC;
    if (rc != 0) return flush_note_result(s, rc);

    pthread_mutex_lock(&s->shared.newest_lock);
    t->flush_lacks_space = false;
    storage_manifest_replace_locked(s, &t->taken, &next);
    if (s->snapshots.flush.writer != NULL) {
        t->counts.flushes++;
        t->counts.flushed_bytes += next.tables[next.count - 1].file_bytes;
    }
    pthread_mutex_unlock(&s->shared.newest_lock);

    if (s->snapshots.flush.writer != NULL) storage_compactions_charge(s, &next);
    return 0;
}

struct manifest storage_flush_manifest(const struct storage *s)
{
    const struct table_flush *flush = &s->snapshots.flush;
    const struct manifest *taken = &s->tables.taken;
    struct manifest next = s->log.table.manifest;
    if (flush->base_generation == 0 || next.generation != flush->base_generation) return *taken;

    /* The manifest in force has the pairs of the base, perhaps in fewer files. Keep the work of those compactions. */
    if (!storage_manifest_has_garbage(&next)) next.garbage_ns = flush->finished_ns;
    if (flush->id != 0) next.tables[next.count++] = taken->tables[taken->count - 1];
    next.generation = taken->generation;
    next.state = taken->state;
    return next;
}

void storage_flush_end(struct storage *s)
{
    struct storage_tables *t = &s->tables;
    flush_close_writer(s);
    storage_manifest_replace(s, &t->taken, NULL);
    s->snapshots.flush = (struct table_flush){0};
}
