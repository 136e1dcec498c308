/* SPDX-License-Identifier: Apache-2.0 */
/* transfer.c - makes the stream of a snapshot's pairs at the donor, and turns it into one SSTable at the receiver.
 * Neither side survives a restart: the transfer then begins again. */
#include "storage/snapshot/transfer.h"

#include <stdlib.h>

#include "base/buffer.h"
#include "lockstep/errors.h"
#include "storage/lsm/batch.h"
#include "storage/state.h"

enum {
    BATCH_CHUNKS = 4, /* of input */
    /* Deleted keys and very repetitive values give almost no output. Padding bounds the work that a range of the
     * stream can cause on both sides, so that it neither blocks a thread nor looks like a stalled transfer. */
    INPUT_PER_OUTPUT_MAX = 32,
    PADDING_BYTES_MAX = LSM_BATCH_BYTES_MAX / INPUT_PER_OUTPUT_MAX,
};

struct transfer_frame {
    uint32_t bytes, padding_bytes;
};

/* --- the donor --- */

struct storage_export {
    struct storage *storage;
    struct manifest manifest;
    struct lsm_export_tally tally;
    struct lsm_export *batches; /* NULL = the last batch has been made */
    struct buffer cursor;       /* of the next batch */
    struct buffer pending;      /* the stream from `end` on, as far as it is made */
    uint64_t end;               /* of the furthest read */
    size_t window_bytes;
    uint8_t window[]; /* circular; the bytes before `end`, for requests that are repeated */
};

bool storage_needs_pinned_space(struct storage *s)
{
    struct storage_tables_status tables;
    storage_tables_status_read(s, &tables);
    if (s->shared.snapshot_failed) return true;
    if (tables.count == 0) return s->from_log.log_stalled;

    const uint64_t replaced_bytes = tables.disk_bytes - tables.bytes;
    if (!tables.compaction_full || replaced_bytes == 0) return false;
    if (tables.count == MANIFEST_TABLES_MAX) return true; /* flushes wait for any compaction */

    pthread_mutex_lock(&s->shared.newest_lock);
    const uint64_t output_bytes = sstable_estimate_bytes(lsm_totals_sum(&s->tables.newest.state));
    pthread_mutex_unlock(&s->shared.newest_lock);

    /* A full compaction that could fit must not wait, or flushes would take its space for good (J11). */
    const uint64_t free_bytes = storage_free_bytes(s);
    return free_bytes < output_bytes && output_bytes <= free_bytes + replaced_bytes;
}

int storage_export_failed(struct storage *s, const struct manifest *manifest, int rc)
{
    /* With wrong weights or totals, all checksums are right, so the files would pass a check. */
    if (rc == LOCKSTEP_EMACHINE)
        for (size_t i = 0; i < manifest->count; i++) storage_table_set_health(s, manifest->tables[i].id, TABLE_CORRUPT);
    else if (rc != LOCKSTEP_ENOMEM)
        storage_tables_suspect(s, 0);

    return rc;
}

static int export_frame_add(struct storage_export *export, struct lockstep_bytes content, size_t bytes_min)
{
    const size_t padded_bytes = MAX(content.count, bytes_min);
    const struct transfer_frame frame = {(uint32_t)content.count, (uint32_t)(padded_bytes - content.count)};
    uint8_t *to = buffer_claim(&export->pending, sizeof frame + padded_bytes);
    if (to == NULL) return LOCKSTEP_ENOMEM;

    to = mempcpy(to, &frame, sizeof frame);
    to = mempcpy(to, content.at, content.count);
    memset(to, 0, frame.padding_bytes);
    buffer_commit(&export->pending, sizeof frame + padded_bytes);
    return 0;
}

int storage_export_open(struct storage *s, const struct manifest *manifest, struct storage_export **ret)
{
    const size_t window_bytes = MAX((size_t)TRANSFER_WINDOW_CHUNKS * s->chunk_bytes, SNAPSHOT_CHUNK_BYTES);
    struct storage_export *export = malloc(sizeof *export + window_bytes);
    if (export == NULL) return LOCKSTEP_ENOMEM;

    *export = (struct storage_export){.storage = s, .manifest = *manifest, .window_bytes = window_bytes};
    buffer_open(&export->cursor, LSM_CURSOR_BYTES_MAX);
    buffer_open(&export->pending, sizeof(struct transfer_frame) + LSM_BATCH_BYTES_MAX);

    const struct lsm_tables tables = storage_tables_of(s, manifest);
    int rc = lsm_export_open(&tables, &export->batches);
    if (rc == 0) rc = export_frame_add(export, (struct lockstep_bytes){&manifest->state, sizeof manifest->state}, 0);
    if (rc != 0) {
        storage_export_close(export);
        return storage_export_failed(s, manifest, rc);
    }

    *ret = export;
    return 0;
}

void storage_export_close(struct storage_export *export)
{
    if (export == NULL) return;

    lsm_export_close(export->batches);
    buffer_close(&export->cursor);
    buffer_close(&export->pending);
    free(export);
}

static int export_batch_add(struct storage_export *export)
{
    const size_t input_bytes = MIN(BATCH_CHUNKS * export->storage->chunk_bytes, LSM_BATCH_BUDGET_BYTES_MAX);
    const struct lockstep_bytes cursor = {buffer_bytes(&export->cursor), buffer_count(&export->cursor)};
    struct lockstep_bytes batch;

    int rc = lsm_export_batch(export->batches, cursor, input_bytes, &batch);
    if (rc == 0) rc = lsm_export_verify(export->batches, &export->manifest.state, &export->tally);
    if (rc == 0) rc = export_frame_add(export, batch, input_bytes / INPUT_PER_OUTPUT_MAX);
    if (rc != 0) return rc;

    const struct lockstep_bytes next = lsm_batch_next_cursor(batch);
    buffer_clear(&export->cursor);
    if (next.count > 0) return buffer_append(&export->cursor, next.at, next.count) ? 0 : LOCKSTEP_ENOMEM;

    lsm_export_close(export->batches);
    export->batches = NULL;
    return 0;
}

/* Move the window forward until it reaches `end`, or the end of the stream. */
static int export_advance(struct storage_export *export, uint64_t end)
{
    while (export->end < MIN(end, storage_export_bytes(export))) {
        int rc = buffer_count(&export->pending) == 0 ? export_batch_add(export) : 0;
        if (rc != 0) return storage_export_failed(export->storage, &export->manifest, rc);

        const size_t at = export->end % export->window_bytes;
        const size_t count = MIN(MIN(end - export->end, export->window_bytes - at), buffer_count(&export->pending));
        memcpy(export->window + at, buffer_bytes(&export->pending), count);
        buffer_consume(&export->pending, count);
        export->end += count;
    }
    return 0;
}

bool storage_export_reaches(const struct storage_export *export, uint64_t offset)
{
    return MAX(offset, export->end) - MIN(offset, export->end) <= export->window_bytes;
}

int storage_export_read(struct storage_export *export, uint64_t offset, void *to, size_t capacity, size_t *ret_count)
{
    lk_assert(storage_export_reaches(export, offset));
    lk_assert(capacity <= export->window_bytes);

    int rc = export_advance(export, offset + capacity);
    if (rc != 0) return rc;

    const size_t count = MIN(capacity, export->end - MIN(offset, export->end));
    const size_t at = offset % export->window_bytes;
    const size_t before_wrap = MIN(count, export->window_bytes - at);
    to = mempcpy(to, export->window + at, before_wrap);
    memcpy(to, export->window, count - before_wrap);

    *ret_count = count;
    return 0;
}

uint64_t storage_export_bytes(const struct storage_export *export)
{
    return export->batches != NULL ? TRANSFER_SIZE_UNKNOWN : export->end + buffer_count(&export->pending);
}

/* --- the receiver: log thread --- */

/* Create the SSTable for pairs with these totals. */
static int import_table_begin(struct storage *s, struct lockstep_bytes totals)
{
    struct incoming_pairs *in = &s->log.pairs;
    if (totals.count != sizeof in->totals) return LOCKSTEP_ECORRUPT;
    memcpy(&in->totals, totals.at, sizeof in->totals);
    in->progress.total_bytes = lsm_totals_sum(&in->totals).bytes;

    /* Do not fill the disk for a transfer that cannot succeed. */
    if (storage_free_bytes(s) < in->progress.total_bytes) return LOCKSTEP_ENOSPC;

    struct sstable_target target;
    int rc = storage_table_new(s, &target);
    if (rc != 0) return rc;

    in->table_id = target.id;
    return lsm_import_open(&(struct lsm_import_options){.expected = in->totals, .target = &target}, &in->import);
}

static int import_batch_add(struct storage *s, struct lockstep_bytes batch)
{
    struct incoming_pairs *in = &s->log.pairs;
    int rc = lsm_import_batch(in->import, batch);
    if (rc != 0) return rc == LOCKSTEP_EGONE || rc == LOCKSTEP_EPROTO ? LOCKSTEP_ECORRUPT : rc;

    const struct lsm_import_progress *progress = lsm_import_progress(in->import);
    in->progress.bytes = progress->bytes;
    in->progress.complete = progress->is_done;
    if (!progress->is_done) return 0;

    storage_incoming_manifest_set(s, &(struct manifest){.count = 1, .state = in->totals, .tables = {progress->output}});
    in->table_id = 0;
    return 0;
}

/* Import the frames that have arrived completely. */
static int import_frames(struct storage *s)
{
    struct incoming_pairs *in = &s->log.pairs;
    struct transfer_frame frame;

    while (!in->progress.complete && buffer_count(&in->received) >= sizeof frame) {
        memcpy(&frame, buffer_bytes(&in->received), sizeof frame);
        if (frame.bytes > LSM_BATCH_BYTES_MAX || frame.padding_bytes > PADDING_BYTES_MAX) return LOCKSTEP_ECORRUPT;

        const size_t frame_bytes = sizeof frame + frame.bytes + frame.padding_bytes;
        if (buffer_count(&in->received) < frame_bytes) break;

        const struct lockstep_bytes content = {buffer_bytes(&in->received) + sizeof frame, frame.bytes};
        int rc = in->import == NULL ? import_table_begin(s, content) : import_batch_add(s, content);
        if (rc != 0) return rc;
        buffer_consume(&in->received, frame_bytes);
    }
    return 0;
}

void storage_import_add(struct storage *s, const uint8_t *bytes, size_t count)
{
    struct incoming_pairs *in = &s->log.pairs;
    if (in->progress.offset == 0) buffer_open(&in->received, SIZE_MAX / 4); /* import_frames() bounds it */
    in->progress.offset += count;

    int rc = buffer_append(&in->received, bytes, count) ? import_frames(s) : LOCKSTEP_ENOMEM;
    in->progress.error = rc == LOCKSTEP_ECORRUPT ? rc : storage_file_error(s, rc);
    atomic_store_explicit(&s->from_log.install_full, rc == LOCKSTEP_ENOSPC, memory_order_relaxed);
}

void storage_import_close(struct storage *s)
{
    lsm_import_close(s->log.pairs.import);
    buffer_close(&s->log.pairs.received);
}

void storage_import_reset(struct storage *s)
{
    /* Closing an unfinished import deletes its file, which takes too long for the log thread. */
    if (s->log.pairs.table_id != 0) {
        pthread_mutex_lock(&s->shared.newest_lock);
        storage_table_find(s, s->log.pairs.table_id)->abandoned = s->log.pairs.import;
        pthread_mutex_unlock(&s->shared.newest_lock);
        s->log.pairs.import = NULL;
    }

    storage_import_close(s);
    storage_table_release(s, s->log.pairs.table_id);
    s->log.pairs = (struct incoming_pairs){0};
}
