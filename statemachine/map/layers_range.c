/* SPDX-License-Identifier: Apache-2.0 */
/* layers_range.c - the runs of a range, and counts in them. See layers.h; layers_cursor.c has the scans.
 *
 * The "rank" of a bound is the sum of the weights before it, over all layers. Two ranks in a keyspace differ by the
 * number of live keys between them. That gives counts, and lets a scan skip any number of tombstones.
 *
 * A "run" is one sorted sequence of records: a tree of a memtable, a run of its hash table, or an SSTable. */
#include <sys/param.h>

#include "lockstep/errors.h"
#include "statemachine/map/layers_internal.h"

/* --- spans and their runs --- */

static struct lsm_key layers_span_key(const struct layers_span *span, struct lockstep_bytes key)
{
    return (struct lsm_key){key.at, (uint32_t)MIN(key.count, sizeof span->low.at), span->space};
}

/* Lower the span's upper bound, if that is earlier. An empty key means no bound. */
static void layers_span_limit(struct layers_span *span, struct lockstep_bytes high)
{
    const struct lsm_key key = layers_span_key(span, high);
    if (key.bytes > 0 && layers_is_before(key, &span->high)) lsm_bound_set(&span->high, key);
}

void layers_span_set(struct layers_span *span, unsigned space, const struct lockstep_range *range)
{
    span->space = space;
    span->reverse = range->reverse;

    /* The keys with a prefix end before the next prefix: that of "ab\xff" is "ac". */
    struct lsm_bound *high = &span->high;
    lsm_bound_set(high, layers_span_key(span, range->prefix));
    while (high->bytes > 0 && ++high->at[high->bytes - 1] == 0) high->bytes--;
    if (high->bytes == 0) high->space++;
    layers_span_limit(span, range->to);
    if (range->reverse) layers_span_limit(span, range->key);

    const bool starts_at_prefix = range->from.count == 0 || tree_compare_keys(range->prefix, range->from) > 0;
    const struct lsm_key low = layers_span_key(span, starts_at_prefix ? range->prefix : range->from);

    /* Resume after the key that the iteration returned last. */
    const struct lsm_key last = layers_span_key(span, range->key);
    if (!range->reverse && last.bytes > 0 && lsm_key_compare(last, low) >= 0)
        lsm_bound_set_after(&span->low, last);
    else
        lsm_bound_set(&span->low, low);
}

static void layers_scan_add_memtable(struct layers_scan *scan, struct memtable *memtable, bool is_hashed)
{
    for (int8_t weight = LSM_DELETED; weight <= LSM_ADDED; weight++) {
        const struct tree *tree = memtable_tree(memtable, scan->span.space, weight);
        if (tree_totals(tree)->count > 0)
            scan->runs[scan->run_count++] = (struct layers_run){.tree = tree, .weight = weight};
    }

    struct hashed *hashed = &memtable->hashed[scan->span.space];
    for (unsigned i = 0; is_hashed && i < hashed->run_count; i++)
        scan->runs[scan->run_count++] = (struct layers_run){.hashed = hashed, .hashed_run = i};
}

void layers_scan_list_runs(struct layers_scan *scan, struct layers *layers, struct lockstep_bytes prefix,
                           bool is_hashed)
{
    scan->layers = layers;
    scan->run_count = layers->table_count;
    for (size_t i = 0; i < layers->table_count; i++) scan->runs[i] = (struct layers_run){.table = layers->tables[i]};

    if (layers->sealed != NULL) {
        const struct scanned_family *family = scanned_find(&layers->sealed->scanned, scan->span.space, prefix);
        layers_scan_add_memtable(scan, layers->sealed, family == NULL || family->is_hashed);
    }

    scan->lower_run_count = scan->run_count;
    layers_scan_add_memtable(scan, layers->active, is_hashed);
}

/* --- ranks --- */

/* The number of entries before a bound in a run of a hash table. */
static uint32_t layers_hashed_seek(const struct layers_scan *scan, const struct layers_run *run,
                                   const struct lsm_bound *bound)
{
    if (bound->space != scan->span.space) return run->hashed->runs[run->hashed_run].count;
    return hashed_run_seek(run->hashed, run->hashed_run, (struct lockstep_bytes){bound->at, bound->bytes});
}

static int layers_run_rank(const struct layers_scan *scan, const struct layers_run *run, const struct lsm_bound *bound,
                           struct sstable_rank *ret)
{
    if (run->table != NULL)
        return layers_table_result(scan->layers, run->table, sstable_seek(run->table, lsm_bound_key(bound), ret));

    if (run->hashed != NULL) {
        const uint32_t count = layers_hashed_seek(scan, run, bound);
        *ret = (struct sstable_rank){count, hashed_run_weight(run->hashed, run->hashed_run, count)};
        return 0;
    }

    /* To a tree, an empty key means the end, which is right for the start of the next keyspace. */
    const bool is_start = bound->bytes == 0 && bound->space == scan->span.space;
    ret->count = is_start ? 0 : tree_count(run->tree, &(struct lockstep_range){.to = {bound->at, bound->bytes}});
    ret->weight = run->weight * (int64_t)ret->count;
    return 0;
}

static int layers_rank(const struct layers_scan *scan, const struct lsm_bound *bound, int64_t *ret)
{
    *ret = 0;
    for (size_t i = 0; i < scan->run_count; i++) {
        struct sstable_rank rank;
        int rc = layers_run_rank(scan, &scan->runs[i], bound, &rank);
        if (rc != 0) return rc;
        *ret += rank.weight;
    }
    return 0;
}

int layers_count(struct layers *layers, unsigned space, const struct lockstep_range *range, uint64_t *ret)
{
    struct layers_scan scan;
    layers_span_set(&scan.span, space, range);
    *ret = 0;
    if (layers_span_is_empty(&scan.span)) return 0;

    const struct lockstep_bytes prefix = scanned_prefix_of(range);
    const bool is_hashed = memtable_order(layers->active, space, prefix);
    layers_scan_list_runs(&scan, layers, prefix, is_hashed);
    layers->leaf_reader = NULL;

    int64_t low, high;
    int rc = layers_rank(&scan, &scan.span.low, &low);
    if (rc == 0) rc = layers_rank(&scan, &scan.span.high, &high);
    if (rc == 0) *ret = (uint64_t)(high - low);
    return rc;
}

/* --- stepping from record to record --- */

int layers_run_seek(struct layers_scan *scan, const struct layers_run *run, uint64_t *ret)
{
    const struct lsm_bound *front = layers_span_front(&scan->span);
    if (run->hashed != NULL) {
        *ret = layers_hashed_seek(scan, run, front);
        return 0;
    }

    struct sstable_rank rank;
    const int rc = layers_run_rank(scan, run, front, &rank);
    *ret = rank.count;
    return rc;
}

int layers_run_at(const struct layers_scan *scan, const struct layers_run *run, uint64_t count_before,
                  uint64_t distance, struct layers_record *ret)
{
    *ret = (struct layers_record){0};
    if (scan->span.reverse && distance >= count_before) return 0;

    const uint64_t index = scan->span.reverse ? count_before - 1 - distance : count_before + distance;
    if (run->tree != NULL) {
        *ret = (struct layers_record){.pair = tree_at(run->tree, index), .weight = run->weight};
        return 0;
    }

    if (run->hashed != NULL) {
        const struct hashed_entry *found = hashed_run_at(run->hashed, run->hashed_run, index);
        if (found == NULL) return 0;

        const int8_t weight = (int8_t)(found->is_vacant ? LSM_DELETED : found->weight);
        *ret = (struct layers_record){.pair = found->pair, .weight = weight, .is_vacant = found->is_vacant};
        return 0;
    }

    struct sstable_entry entry;
    int rc = sstable_at(run->table, index, &entry);
    if (rc == 0) *ret = layers_table_record(run->table, entry);
    return layers_table_result(scan->layers, run->table, rc);
}

/* --- skipping tombstones --- */

/* Move the scan's front past a record, unless that would pass a live key. */
static int layers_scan_try_skip(struct layers_scan *scan, const struct layers_record *record, int64_t front_rank,
                                bool *ret_has_skipped)
{
    *ret_has_skipped = false;
    if (record->pair == NULL || !layers_span_contains(&scan->span, layers_record_key(scan, record))) return 0;

    struct lsm_bound past;
    int64_t rank;
    layers_bound_beside(&past, layers_record_key(scan, record), !scan->span.reverse);
    int rc = layers_rank(scan, &past, &rank);
    if (rc != 0 || rank != front_rank) return rc;

    lsm_bound_set(layers_span_front(&scan->span), lsm_bound_key(&past));
    *ret_has_skipped = true;
    return 0;
}

/* Skip all records of a run that come before the first live key. The stride doubles until it overshoots, and then
 * halves, so the cost is logarithmic in the number of skipped records. */
static int layers_scan_skip_run(struct layers_scan *scan, const struct layers_run *run, int64_t front_rank)
{
    struct sstable_rank start;
    int rc = layers_run_rank(scan, run, layers_span_front(&scan->span), &start);

    uint64_t skipped = 0;
    bool has_overshot = false;
    for (uint64_t stride = 1; rc == 0 && stride > 0; stride = has_overshot ? stride / 2 : stride * 2) {
        struct layers_record record;
        bool has_skipped = false;
        rc = layers_run_at(scan, run, start.count, skipped + stride - 1, &record);
        if (rc == 0) rc = layers_scan_try_skip(scan, &record, front_rank, &has_skipped);

        if (has_skipped)
            skipped += stride;
        else
            has_overshot = true;
    }
    return rc;
}

int layers_scan_skip_tombstones(struct layers_scan *scan)
{
    int64_t front_rank;
    int rc = layers_rank(scan, layers_span_front(&scan->span), &front_rank);

    for (size_t i = 0; rc == 0 && i < scan->run_count; i++) rc = layers_scan_skip_run(scan, &scan->runs[i], front_rank);
    return rc;
}
