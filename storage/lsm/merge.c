/* SPDX-License-Identifier: Apache-2.0 */
/* merge.c - see merge.h. Compaction is size-tiered, with a limit on space amplification.
 * Source: O'Neil et al., "The log-structured merge-tree" (1996); RocksDB's universal compaction. */
#include "storage/lsm/merge.h"

#include <stdlib.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"

/* --- merging --- */

struct merge_input {
    struct sstable *table;
    uint64_t index; /* of the head */
    struct sstable_entry head;
};

struct lsm_merge {
    struct merge_input inputs[LSM_TABLES_MAX]; /* the oldest first */
    size_t input_count;

    /* The inputs that have records left, by their heads' keys, and the oldest first among equal keys. The first
     * `stale_count` must still load their head. That waits for the next call, to keep the last result valid. */
    struct merge_input *order[LSM_TABLES_MAX];
    size_t order_count, stale_count;

    uint64_t read_bytes;
    struct tree_totals dropped; /* of the records that were passed, but not returned */
};

static void merge_reset_order(struct lsm_merge *merge)
{
    for (size_t i = 0; i < merge->input_count; i++) merge->order[i] = &merge->inputs[i];
    merge->order_count = merge->input_count;
    merge->stale_count = merge->input_count;
}

int lsm_merge_open(const struct lsm_tables *tables, struct lsm_merge **ret)
{
    lk_assert(tables->count <= LSM_TABLES_MAX);
    struct lsm_merge *merge = calloc(1, sizeof *merge);
    if (merge == NULL) return LOCKSTEP_ENOMEM;

    int rc = 0;
    merge->input_count = tables->count;
    for (size_t i = 0; rc == 0 && i < tables->count; i++)
        rc =
            sstable_open(tables->disk, tables->directory, &tables->infos[i], SSTABLE_BUFFERED, &merge->inputs[i].table);
    if (rc != 0) {
        lsm_merge_close(merge);
        return rc;
    }

    merge_reset_order(merge);
    *ret = merge;
    return 0;
}

void lsm_merge_close(struct lsm_merge *merge)
{
    if (merge == NULL) return;

    for (size_t i = 0; i < merge->input_count; i++) sstable_close(merge->inputs[i].table);
    free(merge);
}

int lsm_merge_seek(struct lsm_merge *merge, struct lsm_key bound)
{
    merge_reset_order(merge);

    for (size_t i = 0; i < merge->input_count; i++) {
        struct sstable_rank rank;
        int rc = sstable_seek(merge->inputs[i].table, bound, &rank);
        if (rc != 0) return rc;
        merge->inputs[i].index = rank.count;
    }
    return 0;
}

static int merge_compare_heads(const struct merge_input *a, const struct merge_input *b)
{
    return lsm_key_compare(lsm_record_key(a->head.record), lsm_record_key(b->head.record));
}

/* Load the stale heads, and sort them in. One input is usually much larger than the rest and stays in front, so
 * insertion takes fewer comparisons than a heap. */
static int merge_load_heads(struct lsm_merge *merge)
{
    while (merge->stale_count > 0) {
        size_t slot = --merge->stale_count;
        struct merge_input *input = merge->order[slot];
        int rc = sstable_at(input->table, input->index, &input->head);
        if (rc != 0) return rc;

        const bool has_ended = input->head.record == NULL;
        for (; slot + 1 < merge->order_count; slot++) {
            struct merge_input *other = merge->order[slot + 1];
            const int order = has_ended ? 1 : merge_compare_heads(input, other);
            if (order < 0 || (order == 0 && input < other)) break;
            merge->order[slot] = other;
        }

        merge->order[slot] = input;
        if (has_ended) merge->order_count--;
    }
    return 0;
}

int lsm_merge_next(struct lsm_merge *merge, struct lsm_merged *ret)
{
    *ret = (struct lsm_merged){0};
    int rc = merge_load_heads(merge);
    if (rc != 0 || merge->order_count == 0) return rc;

    /* Follow the key's history. It is added exactly when it does not exist. */
    struct merge_input *newest = merge->order[0];
    const bool existed = newest->head.record->weight != LSM_ADDED;
    bool exists = existed;
    for (;;) {
        const struct lsm_record *record = newest->head.record;
        if (exists == (record->weight == LSM_ADDED)) return LOCKSTEP_EMACHINE;
        exists = record->weight != LSM_DELETED;

        merge->read_bytes += lsm_record_bytes(lsm_record_pair(record));
        newest->index++;
        const size_t next = ++merge->stale_count;
        if (next == merge->order_count || merge_compare_heads(newest, merge->order[next]) != 0) break;

        lsm_totals_add(&merge->dropped, sstable_entry_totals(newest->head));
        newest = merge->order[next];
    }

    ret->key = lsm_record_key(newest->head.record);
    ret->weight = (int8_t)(exists - existed);
    if (existed || exists) return sstable_entry_pair(newest->table, newest->head, &ret->pair);

    lsm_totals_add(&merge->dropped, sstable_entry_totals(newest->head));
    return 0;
}

uint64_t lsm_merge_read_bytes(const struct lsm_merge *merge)
{
    return merge->read_bytes;
}

/* --- choosing a compaction --- */

enum {
    FAN_IN = 4,
    SCARCE_SLOTS = 12, /* with fewer slots than this after a table, that table is compacted sooner */
};

bool lsm_is_half_garbage(const struct sstable_info *infos, size_t count, struct tree_totals state)
{
    struct tree_totals stored = {0};
    for (size_t i = 0; i < count; i++) lsm_totals_add(&stored, infos[i].records);

    /* Estimate both sides alike. Otherwise a file with much overhead would be due again right after its compaction. */
    return count > 1 && sstable_estimate_bytes(stored) >= 2 * sstable_estimate_bytes(state);
}

/* Whether a table is worth rewriting together with its successors.
 * later_slots  how many tables may follow its immediate successor */
static bool table_is_outweighed(uint64_t bytes, size_t newer_count, uint64_t newer_bytes, size_t later_slots)
{
    /* Three successors of equal size would weigh three times as much; two and a half leaves a margin. So each rewrite
     * puts a record into a table several times as large. */
    if (later_slots >= SCARCE_SLOTS) return newer_count >= FAN_IN - 1 && 2 * newer_bytes >= 5 * bytes;

    /* The required weight falls to zero at the last slot. A fixed threshold would instead rewrite the same table after
     * every flush, however large that table has become. */
    return newer_count > 0 && 2 * newer_bytes * SCARCE_SLOTS >= 5 * bytes * later_slots;
}

size_t lsm_compaction_choose(const struct sstable_info *infos, size_t first, size_t end, size_t slots,
                             uint64_t free_bytes)
{
    size_t chosen = end;
    uint64_t newer_bytes = 0;

    for (size_t newer_count = 0; first + newer_count < end; newer_count++) {
        const size_t oldest = end - 1 - newer_count;
        const uint64_t bytes = infos[oldest].file_bytes;
        const size_t later_slots = slots - MIN(oldest + 2, slots);
        if (newer_bytes + bytes > free_bytes) break;

        if (table_is_outweighed(bytes, newer_count, newer_bytes, later_slots)) chosen = oldest;
        newer_bytes += bytes;
    }
    return chosen;
}

/* --- compacting --- */

struct lsm_compaction {
    struct lsm_merge *merge;
    struct sstable_writer *writer;
    struct tree_totals input; /* of all records */
    bool is_full;
    struct lsm_totals state;
};

int lsm_compaction_open(const struct lsm_tables *inputs, const struct sstable_target *output,
                        const struct lsm_totals *state, struct lsm_compaction **ret)
{
    struct lsm_compaction *compaction = calloc(1, sizeof *compaction);
    if (compaction == NULL) return LOCKSTEP_ENOMEM;

    for (size_t i = 0; i < inputs->count; i++) lsm_totals_add(&compaction->input, inputs->infos[i].records);
    compaction->is_full = state != NULL;
    if (state != NULL) compaction->state = *state;

    int rc = lsm_merge_open(inputs, &compaction->merge);
    if (rc == 0) rc = sstable_writer_open(output, &compaction->writer);
    if (rc != 0) {
        lsm_compaction_close(compaction);
        return rc;
    }

    *ret = compaction;
    return 0;
}

/* The output replaces the only copy on this node. So first prove that every input record was either written unchanged
 * or dropped on purpose, and that a full compaction has produced the replicated state (DK8). */
static int lsm_compaction_finish(struct lsm_compaction *compaction, struct sstable_info *ret)
{
    const struct lsm_totals *written = &sstable_writer_sums(compaction->writer)->totals;
    struct tree_totals seen = lsm_totals_sum(written);
    lsm_totals_add(&seen, compaction->merge->dropped);

    if (memcmp(&seen, &compaction->input, sizeof seen) != 0) return LOCKSTEP_EMACHINE;
    if (compaction->is_full && memcmp(written, &compaction->state, sizeof *written) != 0) return LOCKSTEP_EMACHINE;
    return sstable_writer_finish(compaction->writer, ret);
}

static int lsm_compaction_write(struct lsm_compaction *compaction, const struct lsm_merged *merged)
{
    if (merged->pair == NULL) return 0;
    if (compaction->is_full && merged->weight != LSM_ADDED) return LOCKSTEP_EMACHINE;

    const struct lsm_record record = {.space = (uint8_t)merged->key.space, .weight = merged->weight};
    int rc = sstable_writer_add(compaction->writer, record, merged->pair);
    return rc == LOCKSTEP_EPROTO ? LOCKSTEP_ECORRUPT : rc; /* an input is not sorted */
}

int lsm_compaction_step(struct lsm_compaction *compaction, size_t budget_bytes, struct lsm_compaction_progress *ret)
{
    struct lsm_merge *merge = compaction->merge;
    const uint64_t start_bytes = merge->read_bytes;
    struct lsm_compaction_progress progress = {0};

    do {
        struct lsm_merged merged;
        int rc = lsm_merge_next(merge, &merged);
        if (rc != 0) return rc;

        progress.is_done = merged.key.bytes == 0;
        rc = progress.is_done ? lsm_compaction_finish(compaction, &progress.output)
                              : lsm_compaction_write(compaction, &merged);
        if (rc != 0) return rc;
    } while (!progress.is_done && merge->read_bytes - start_bytes < budget_bytes);

    progress.read_bytes = merge->read_bytes;
    progress.written_bytes = sstable_writer_bytes(compaction->writer);
    *ret = progress;
    return 0;
}

void lsm_compaction_close(struct lsm_compaction *compaction)
{
    if (compaction == NULL) return;

    sstable_writer_close(compaction->writer);
    lsm_merge_close(compaction->merge);
    free(compaction);
}
