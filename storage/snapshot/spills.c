/* SPDX-License-Identifier: Apache-2.0 */
/* spills.c - merges the SSTables that were spilled within one log entry.
 * Thread: the one that takes snapshots.
 *
 * Compaction sees only the manifest in force, and spills come into force after their entry. Unmerged, they would fill
 * the manifest, and the rest of the entry would have to fit in memory. Nothing here changes what a restart finds. */
#include "lockstep/errors.h"
#include "storage/state.h"

enum { SPILL_TABLES_MAX = MANIFEST_TABLES_MAX - 2 }; /* leaves places for another spill, and for the final flush */

/* The oldest table to merge with all newer ones. Each remaining spill is much larger than the next, so their number is
 * logarithmic. Commands wait meanwhile, so tables from before the entry are taken only if the manifest is full. */
static size_t spills_choose(const struct manifest *m, size_t first_spill)
{
    size_t from = m->count - 1;
    uint64_t bytes = m->tables[from].file_bytes;

    for (; from > 0; from--) {
        const uint64_t older_bytes = m->tables[from - 1].file_bytes;
        const bool is_due = from > first_spill && older_bytes <= bytes + bytes / 2;
        if (!is_due && from < SPILL_TABLES_MAX) break;

        bytes += older_bytes;
    }
    return from;
}

/* Replace the tables from this one on by a single table. After an error, the manifest is unchanged. */
static int spills_merge_from(struct storage *s, struct manifest *pin, size_t from, storage_pause *pause, void *context)
{
    const struct lsm_tables inputs = {s->disk, s->tables.directory, &pin->tables[from], pin->count - from};
    struct sstable_target output;
    int rc = storage_table_new(s, &output);
    if (rc != 0) return rc;

    struct lsm_compaction *work = NULL;
    struct lsm_compaction_progress progress = {0};
    rc = lsm_compaction_open(&inputs, &output, NULL, &work);
    while (rc == 0 && !progress.is_done)
        rc = pause(context, 0) ? lsm_compaction_step(work, s->chunk_bytes, &progress) : LOCKSTEP_ECLOSED;
    lsm_compaction_close(work);

    if (rc == 0) {
        struct manifest merged = *pin;
        merged.tables[from] = progress.output;
        merged.count = from + 1;
        storage_manifest_replace(s, pin, &merged);
    }

    storage_table_release(s, output.id);
    return rc;
}

void storage_spills_merge(struct storage *s, struct manifest *pin, storage_pause *pause, void *context)
{
    struct table_spills *spills = &s->snapshots.spills;
    const bool follows_spill = spills->generation != 0 && spills->generation == s->snapshots.flush.base_generation;
    if (!follows_spill) spills->first = pin->count - 1;
    spills->generation = pin->generation;

    const size_t from = spills_choose(pin, spills->first);
    if (from == pin->count - 1) return;

    /* The unmerged tables stay valid, and the next spill tries again. Their readers find any corruption. */
    const int rc = spills_merge_from(s, pin, from, pause, context);
    if (rc == LOCKSTEP_EIO) (void)storage_file_error(s, rc);
}
