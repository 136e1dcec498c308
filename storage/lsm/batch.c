/* SPDX-License-Identifier: Apache-2.0 */
/* batch.c - see batch.h. */
#include "storage/lsm/batch.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "base/crc32c.h"
#include "base/little.h"
#include "lockstep/errors.h"
#include "storage/snapshot/compress.h"

enum { RECORDS_BYTES_MAX = LSM_RECORD_BYTES_MAX };

struct batch_header {
    uint32_t crc, asked_crc, records_bytes, cursor_bytes;
};

static uint32_t lsm_batch_crc(const uint8_t *batch, size_t bytes)
{
    return crc32c(batch + sizeof(uint32_t), bytes - sizeof(uint32_t));
}

static struct lsm_key lsm_cursor_key(struct lockstep_bytes cursor)
{
    const uint8_t *bytes = cursor.at;
    if (cursor.count == 0) return (struct lsm_key){0};

    return (struct lsm_key){bytes + 1, (uint32_t)cursor.count - 1, bytes[0]};
}

/* --- export --- */

struct lsm_export {
    struct lsm_merge *merge;
    struct buffer records, batch;
    struct lsm_key last_key;      /* in `records` */
    struct lsm_bound asked, next; /* the keys of the newest batch's cursors */
};

int lsm_export_open(const struct lsm_tables *tables, struct lsm_export **ret)
{
    struct lsm_export *export = calloc(1, sizeof *export);
    if (export == NULL) return LOCKSTEP_ENOMEM;

    buffer_open(&export->records, RECORDS_BYTES_MAX);
    buffer_open(&export->batch, LSM_BATCH_BYTES_MAX);
    int rc = lsm_merge_open(tables, &export->merge);
    if (rc != 0) {
        lsm_export_close(export);
        return rc;
    }

    *ret = export;
    return 0;
}

void lsm_export_close(struct lsm_export *export)
{
    if (export == NULL) return;

    lsm_merge_close(export->merge);
    buffer_close(&export->records);
    buffer_close(&export->batch);
    free(export);
}

static int lsm_export_append(struct lsm_export *export, const struct lsm_merged *merged)
{
    if (merged->weight != LSM_ADDED) return LOCKSTEP_EMACHINE; /* nothing lies below the oldest table */

    const struct lsm_record record = {.space = (uint8_t)merged->key.space, .weight = LSM_ADDED};
    const size_t bytes = lsm_record_bytes(merged->pair);
    uint8_t *to = buffer_claim(&export->records, bytes);
    if (to == NULL) return LOCKSTEP_ENOMEM;

    little_put32(to + bytes - sizeof(uint32_t), 0); /* the padding */
    memcpy(to, &record, sizeof record);
    memcpy(to + sizeof record, merged->pair, pair_bytes(merged->pair));
    buffer_commit(&export->records, bytes);
    export->last_key = lsm_record_key((const void *)to);
    return 0;
}

/* Make a batch of the collected records. last_key is empty for the last batch. */
static int lsm_export_pack(struct lsm_export *export, uint32_t asked_crc, struct lsm_key last_key,
                           struct lockstep_bytes *ret)
{
    struct compress_in in = {buffer_bytes(&export->records), buffer_count(&export->records), 0};
    const struct batch_header header = {.asked_crc = asked_crc,
                                        .records_bytes = (uint32_t)in.count,
                                        .cursor_bytes = last_key.bytes > 0 ? 1 + last_key.bytes : 0};
    const size_t capacity = in.count + (LSM_BATCH_BYTES_MAX - RECORDS_BYTES_MAX);
    uint8_t *batch = buffer_claim(&export->batch, capacity);
    if (batch == NULL) return LOCKSTEP_ENOMEM;

    uint8_t *cursor = mempcpy(batch, &header, sizeof header);
    if (header.cursor_bytes > 0) {
        cursor[0] = (uint8_t)last_key.space;
        memcpy(cursor + 1, last_key.at, last_key.bytes);
    }

    struct compress_out out = {batch, capacity, sizeof header + header.cursor_bytes};
    int rc = compress_whole(&in, &out);
    if (rc != 0) return rc;

    little_put32(batch, lsm_batch_crc(batch, out.done));
    *ret = (struct lockstep_bytes){batch, out.done};
    return 0;
}

int lsm_export_batch(struct lsm_export *export, struct lockstep_bytes cursor, size_t budget_bytes,
                     struct lockstep_bytes *ret)
{
    if (cursor.count > LSM_CURSOR_BYTES_MAX || lsm_cursor_key(cursor).space >= LSM_SPACES) return LOCKSTEP_EINVAL;

    struct lsm_bound start;
    lsm_bound_set(&start, lsm_cursor_key(cursor));
    if (start.bytes > 0) lsm_bound_set_after(&start, lsm_cursor_key(cursor));
    int rc = lsm_merge_seek(export->merge, lsm_bound_key(&start));
    if (rc != 0) return rc;

    const uint64_t end_bytes = lsm_merge_read_bytes(export->merge) + MIN(budget_bytes, LSM_BATCH_BUDGET_BYTES_MAX);
    struct lsm_merged merged;
    buffer_clear(&export->records);
    do {
        rc = lsm_merge_next(export->merge, &merged);
        if (rc != 0) return rc;
        if (merged.pair == NULL) continue;

        /* A very large pair waits for the next batch, so that every batch fits into a message. */
        if (buffer_count(&export->records) + lsm_record_bytes(merged.pair) > RECORDS_BYTES_MAX) {
            merged.key = export->last_key;
            break;
        }

        rc = lsm_export_append(export, &merged);
        if (rc != 0) return rc;
    } while (merged.key.bytes > 0 && lsm_merge_read_bytes(export->merge) < end_bytes);

    lsm_bound_set(&export->asked, lsm_cursor_key(cursor));
    lsm_bound_set(&export->next, merged.key);
    return lsm_export_pack(export, crc32c(cursor.at, cursor.count), merged.key, ret);
}

int lsm_export_verify(const struct lsm_export *export, const struct lsm_totals *expected,
                      struct lsm_export_tally *tally)
{
    const struct lsm_key asked = lsm_bound_key(&export->asked);
    if (asked.space == 0 && asked.bytes == 0) *tally = (struct lsm_export_tally){.expected = *expected};

    const bool is_same_state = memcmp(&tally->expected, expected, sizeof *expected) == 0;
    if (!is_same_state || lsm_key_compare(asked, lsm_bound_key(&tally->next)) != 0) return 0;

    for (size_t at = 0; at < buffer_count(&export->records);) {
        const struct lsm_record *record = (const void *)(buffer_bytes(&export->records) + at);
        lsm_totals_add(&tally->found.spaces[record->space], lsm_pair_totals(lsm_record_pair(record)));
        at += lsm_record_bytes(lsm_record_pair(record));
    }
    tally->next = export->next;

    /* A receiver gives up as soon as it has too many bytes, and then never asks for the last batch. */
    if (lsm_totals_sum(&tally->found).bytes > lsm_totals_sum(expected).bytes) return LOCKSTEP_EMACHINE;

    const bool is_last = export->next.bytes == 0;
    return is_last && memcmp(&tally->found, expected, sizeof *expected) != 0 ? LOCKSTEP_EMACHINE : 0;
}

struct lockstep_bytes lsm_batch_next_cursor(struct lockstep_bytes batch)
{
    struct batch_header header;
    memcpy(&header, batch.at, sizeof header);
    return (struct lockstep_bytes){(const uint8_t *)batch.at + sizeof header, header.cursor_bytes};
}

/* --- import --- */

struct lsm_import {
    struct lsm_import_options options;
    struct sstable_writer *writer; /* or NULL */
    struct lsm_totals totals;      /* only without a writer, which keeps its own */
    struct buffer records;
    struct lsm_import_progress progress;
    uint8_t cursor[LSM_CURSOR_BYTES_MAX];
};

int lsm_import_open(const struct lsm_import_options *options, struct lsm_import **ret)
{
    struct lsm_import *import = calloc(1, sizeof *import);
    if (import == NULL) return LOCKSTEP_ENOMEM;

    import->options = *options;
    import->progress.cursor.at = import->cursor;
    import->progress.total_bytes = lsm_totals_sum(&options->expected).bytes;
    buffer_open(&import->records, RECORDS_BYTES_MAX);

    int rc = options->target != NULL ? sstable_writer_open(options->target, &import->writer) : 0;
    if (rc != 0) {
        lsm_import_close(import);
        return rc;
    }

    *ret = import;
    return 0;
}

void lsm_import_close(struct lsm_import *import)
{
    if (import == NULL) return;

    sstable_writer_close(import->writer);
    buffer_close(&import->records);
    free(import);
}

static int lsm_import_record(struct lsm_import *import, const struct lsm_record *record)
{
    const struct lsm_import_options *options = &import->options;
    const struct pair *pair = lsm_record_pair(record);

    /* Do not wait for the last batch to find out: a faulty sender could fill the disk. */
    import->progress.bytes += pair->key_bytes + pair->value_bytes;
    if (import->progress.bytes > import->progress.total_bytes) return LOCKSTEP_ECORRUPT;

    int rc = options->visit != NULL ? options->visit(options->context, record->space, pair) : 0;
    if (rc != 0) return rc;
    if (import->writer != NULL) return sstable_writer_add(import->writer, *record, pair);

    lsm_totals_add(&import->totals.spaces[record->space], lsm_pair_totals(pair));
    return 0;
}

/* The keys must ascend from the current cursor up to the next one. */
static int lsm_import_records(struct lsm_import *import, const uint8_t *records, size_t bytes,
                              struct lockstep_bytes next_cursor)
{
    struct lsm_key last_key = lsm_cursor_key(import->progress.cursor);

    for (size_t at = 0; at < bytes;) {
        if (bytes - at < LSM_RECORD_HEAD_BYTES) return LOCKSTEP_ECORRUPT;

        const struct lsm_record *record = (const void *)(records + at);
        const struct pair *pair = lsm_record_pair(record);
        at += lsm_record_bytes(pair);
        if (!lsm_record_is_valid(*record, pair) || record->weight != LSM_ADDED || at > bytes) return LOCKSTEP_ECORRUPT;
        if (lsm_key_compare(last_key, lsm_record_key(record)) >= 0) return LOCKSTEP_ECORRUPT;

        int rc = lsm_import_record(import, record);
        if (rc != 0) return rc;
        last_key = lsm_record_key(record);
    }
    if (next_cursor.count == 0) return 0;

    const int order = lsm_key_compare(last_key, lsm_cursor_key(next_cursor));
    const bool advances = order < 0 || (order == 0 && bytes > 0);
    return advances ? 0 : LOCKSTEP_ECORRUPT;
}

static int lsm_import_finish(struct lsm_import *import)
{
    struct sstable_writer *writer = import->writer;
    const struct lsm_totals *totals = writer != NULL ? &sstable_writer_sums(writer)->totals : &import->totals;
    if (memcmp(totals, &import->options.expected, sizeof *totals) != 0) return LOCKSTEP_ECORRUPT;

    int rc = writer != NULL ? sstable_writer_finish(writer, &import->progress.output) : 0;
    import->progress.is_done = rc == 0;
    return rc;
}

int lsm_import_batch(struct lsm_import *import, struct lockstep_bytes batch)
{
    struct lsm_import_progress *progress = &import->progress;
    struct batch_header header;
    if (batch.count < sizeof header) return LOCKSTEP_ECORRUPT;

    memcpy(&header, batch.at, sizeof header);
    if (header.crc != lsm_batch_crc(batch.at, batch.count) || header.records_bytes > RECORDS_BYTES_MAX ||
        header.cursor_bytes > MIN(LSM_CURSOR_BYTES_MAX, batch.count - sizeof header))
        return LOCKSTEP_ECORRUPT;
    if (progress->is_done || header.asked_crc != crc32c(import->cursor, progress->cursor.count)) return LOCKSTEP_EGONE;

    uint8_t *records = buffer_claim(&import->records, MAX(header.records_bytes, 1));
    if (records == NULL) return LOCKSTEP_ENOMEM;

    const struct lockstep_bytes next_cursor = {(const uint8_t *)batch.at + sizeof header, header.cursor_bytes};
    struct compress_in in = {batch.at, batch.count, sizeof header + header.cursor_bytes};
    struct compress_out out = {records, header.records_bytes, 0};
    int rc = expand_whole(&in, &out);
    if (rc == 0) rc = lsm_import_records(import, records, out.done, next_cursor);
    if (rc != 0) return rc;
    if (next_cursor.count == 0) return lsm_import_finish(import);

    memcpy(import->cursor, next_cursor.at, next_cursor.count);
    progress->cursor.count = next_cursor.count;
    return 0;
}

const struct lsm_import_progress *lsm_import_progress(const struct lsm_import *import)
{
    return &import->progress;
}
