/* SPDX-License-Identifier: Apache-2.0 */
/* layers_range.c - counts and scans of the layered map. See layers.h.
 *
 * The "rank" of a bound is the sum of the weights before it, over all layers. Two ranks in a keyspace differ by the
 * number of live keys between them. That gives counts, and lets a scan skip any number of tombstones.
 *
 * A "run" is one sorted sequence of records: a tree of a memtable, a run of its hash table, or an SSTable. */
#include <sys/param.h>

#include "lockstep/errors.h"
#include "statemachine/map/layers_internal.h"

enum {
    TOMBSTONES_REMEMBERED = 4, /* so many in a row become a gap */
    TOMBSTONES_STEPPED = 32,   /* after so many, a search by rank is cheaper than more steps */
    MEMTABLE_RUNS_MAX = 2 * (LAYERS_WEIGHTS + HASHED_RUNS_MAX),
};

/* Exactly one of `tree`, `hashed` and `table` is set. */
struct layers_run {
    const struct tree *tree;
    int8_t weight; /* of all records of the tree */
    struct sstable *table;
    struct hashed *hashed;
    unsigned hashed_run;
};

/* The part of a range that remains to be searched: from `low` up to, but not including, `high`. */
struct layers_scan {
    struct layers *layers;
    unsigned space;
    bool reverse;
    struct layers_run runs[LSM_TABLES_MAX + MEMTABLE_RUNS_MAX]; /* the oldest first, so the tables keep their indexes */
    size_t run_count;
    struct lsm_bound low, high;
};

/* --- bounds --- */

static struct lsm_key layers_scan_key(const struct layers_scan *scan, struct lockstep_bytes key)
{
    return (struct lsm_key){key.at, (uint32_t)MIN(key.count, sizeof scan->low.at), scan->space};
}

static bool layers_is_before(struct lsm_key key, const struct lsm_bound *bound)
{
    return lsm_key_compare(key, lsm_bound_key(bound)) < 0;
}

/* The bound at which the scan continues. */
static struct lsm_bound *layers_scan_front(struct layers_scan *scan)
{
    return scan->reverse ? &scan->high : &scan->low;
}

static bool layers_scan_is_empty(const struct layers_scan *scan)
{
    return !layers_is_before(lsm_bound_key(&scan->low), &scan->high);
}

static bool layers_scan_contains(const struct layers_scan *scan, struct lsm_key key)
{
    return !layers_is_before(key, &scan->low) && layers_is_before(key, &scan->high);
}

static void layers_bound_beside(struct lsm_bound *bound, struct lsm_key key, bool is_after)
{
    if (is_after)
        lsm_bound_set_after(bound, key);
    else
        lsm_bound_set(bound, key);
}

/* Lower the scan's end, if that is earlier. An empty key means no end. */
static void layers_scan_limit(struct layers_scan *scan, struct lockstep_bytes high)
{
    const struct lsm_key key = layers_scan_key(scan, high);
    if (key.bytes > 0 && layers_is_before(key, &scan->high)) lsm_bound_set(&scan->high, key);
}

static void layers_scan_add_memtable(struct layers_scan *scan, struct memtable *memtable)
{
    for (int8_t weight = LSM_DELETED; weight <= LSM_ADDED; weight++) {
        const struct tree *tree = memtable_tree(memtable, scan->space, weight);
        if (tree_totals(tree)->count > 0)
            scan->runs[scan->run_count++] = (struct layers_run){.tree = tree, .weight = weight};
    }

    struct hashed *hashed = &memtable->hashed[scan->space];
    for (unsigned i = 0; i < hashed->run_count; i++)
        scan->runs[scan->run_count++] = (struct layers_run){.hashed = hashed, .hashed_run = i};
}

static void layers_scan_begin(struct layers_scan *scan, struct layers *layers, unsigned space,
                              const struct lockstep_range *range)
{
    scan->layers = layers;
    scan->space = space;
    scan->reverse = range->reverse;

    scan->run_count = layers->table_count;
    for (size_t i = 0; i < layers->table_count; i++) scan->runs[i] = (struct layers_run){.table = layers->tables[i]};
    if (layers->sealed != NULL) layers_scan_add_memtable(scan, layers->sealed);
    memtable_order(layers->active, space);
    layers_scan_add_memtable(scan, layers->active);

    /* The keys with a prefix end before the next prefix: that of "ab\xff" is "ac". */
    struct lsm_bound *high = &scan->high;
    lsm_bound_set(high, layers_scan_key(scan, range->prefix));
    while (high->bytes > 0 && ++high->at[high->bytes - 1] == 0) high->bytes--;
    if (high->bytes == 0) high->space++;
    layers_scan_limit(scan, range->to);

    const bool starts_at_prefix = tree_compare_keys(range->prefix, range->from) > 0;
    lsm_bound_set(&scan->low, layers_scan_key(scan, starts_at_prefix ? range->prefix : range->from));

    /* Resume after the key that the iteration returned last. */
    const struct lsm_key last = layers_scan_key(scan, range->key);
    if (range->reverse)
        layers_scan_limit(scan, range->key);
    else if (last.bytes > 0 && !layers_is_before(last, &scan->low))
        lsm_bound_set_after(&scan->low, last);
}

/* --- ranks --- */

/* The number of entries before a bound in a run of a hash table. */
static uint32_t layers_hashed_seek(const struct layers_scan *scan, const struct layers_run *run,
                                   const struct lsm_bound *bound)
{
    if (bound->space != scan->space) return run->hashed->runs[run->hashed_run].count;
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
    const bool is_start = bound->bytes == 0 && bound->space == scan->space;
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
    layers_scan_begin(&scan, layers, space, range);
    *ret = 0;
    if (layers_scan_is_empty(&scan)) return 0;

    int64_t low, high;
    int rc = layers_rank(&scan, &scan.low, &low);
    if (rc == 0) rc = layers_rank(&scan, &scan.high, &high);
    if (rc == 0) *ret = (uint64_t)(high - low);
    return rc;
}

/* --- stepping from record to record --- */

static struct lsm_key layers_record_key(const struct layers_scan *scan, const struct layers_record *record)
{
    return lsm_pair_key(record->table != NULL ? record->entry.record->space : scan->space, record->pair);
}

/* The record at a distance from a place in a run, in the scan's direction; none if the run ends earlier. */
static int layers_run_at(const struct layers_scan *scan, const struct layers_run *run, uint64_t count_before,
                         uint64_t distance, struct layers_record *ret)
{
    *ret = (struct layers_record){0};
    if (scan->reverse && distance >= count_before) return 0;

    const uint64_t index = scan->reverse ? count_before - 1 - distance : count_before + distance;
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

/* The record of a table that is nearest to the scan's front.
 * continues  the front has not moved backwards since the last step. Then it has usually passed one record at most. */
static int layers_table_step(struct layers_scan *scan, size_t number, bool continues, struct layers_record *ret)
{
    const struct layers_run *run = &scan->runs[number];
    const struct lsm_bound *front = layers_scan_front(scan);
    uint64_t *count_before = &scan->layers->counts_before[number];

    for (unsigned passed = 0; continues && passed <= 1; passed++) {
        int rc = layers_run_at(scan, run, *count_before, 0, ret);
        if (rc != 0 || ret->pair == NULL) return rc;
        if (layers_is_before(layers_record_key(scan, ret), front) == scan->reverse) return 0;

        *count_before = scan->reverse ? *count_before - 1 : *count_before + 1;
    }

    struct sstable_rank rank;
    int rc = layers_run_rank(scan, run, front, &rank);
    if (rc != 0) return rc;

    *count_before = rank.count;
    return layers_run_at(scan, run, rank.count, 0, ret);
}

static struct layers_record layers_tree_step(const struct layers_scan *scan, const struct layers_run *run)
{
    const struct lockstep_range range = {
        .from = {scan->low.at, scan->low.bytes}, .to = {scan->high.at, scan->high.bytes}, .reverse = scan->reverse};

    return (struct layers_record){.pair = tree_next(run->tree, &range), .weight = run->weight};
}

/* Below 0 = the scan meets a first. */
static int layers_scan_compare(const struct layers_scan *scan, struct lsm_key a, struct lsm_key b)
{
    return scan->reverse ? lsm_key_compare(b, a) : lsm_key_compare(a, b);
}

/* Find the newest record of the scan's first key, which may be a tombstone. */
static int layers_scan_step(struct layers_scan *scan, struct layers_record *ret)
{
    struct layers *layers = scan->layers;
    *ret = (struct layers_record){0};
    if (layers_scan_is_empty(scan)) return 0;

    const struct lsm_key front = lsm_bound_key(layers_scan_front(scan));
    const bool continues =
        layers->has_position && layers_scan_compare(scan, lsm_bound_key(&layers->position), front) <= 0;
    lsm_bound_set(&layers->position, front);
    layers->has_position = true;

    struct layers_record nearest = {0};
    struct lsm_key nearest_key = {0};
    for (size_t i = 0; i < scan->run_count; i++) {
        struct layers_record record;
        if (scan->runs[i].tree != NULL) {
            record = layers_tree_step(scan, &scan->runs[i]);
        } else if (scan->runs[i].hashed != NULL) {
            const uint32_t count_before = layers_hashed_seek(scan, &scan->runs[i], layers_scan_front(scan));
            (void)layers_run_at(scan, &scan->runs[i], count_before, 0, &record);
        } else {
            int rc = layers_table_step(scan, i, continues, &record);
            if (rc != 0) return rc;
        }
        if (record.pair == NULL) continue;

        const struct lsm_key key = layers_record_key(scan, &record);
        if (nearest.pair != NULL && layers_scan_compare(scan, key, nearest_key) > 0) continue;
        if (record.is_vacant && nearest.pair != NULL && lsm_key_compare(key, nearest_key) == 0) continue;
        nearest = record;
        nearest_key = key;
    }

    if (nearest.pair != NULL && layers_scan_contains(scan, nearest_key)) *ret = nearest;
    return 0;
}

/* --- skipping tombstones --- */

/* Move the scan's front past a record, unless that would pass a live key. */
static int layers_scan_try_skip(struct layers_scan *scan, const struct layers_record *record, int64_t front_rank,
                                bool *ret_has_skipped)
{
    *ret_has_skipped = false;
    if (record->pair == NULL || !layers_scan_contains(scan, layers_record_key(scan, record))) return 0;

    struct lsm_bound past;
    int64_t rank;
    layers_bound_beside(&past, layers_record_key(scan, record), !scan->reverse);
    int rc = layers_rank(scan, &past, &rank);
    if (rc != 0 || rank != front_rank) return rc;

    lsm_bound_set(layers_scan_front(scan), lsm_bound_key(&past));
    *ret_has_skipped = true;
    return 0;
}

/* Skip all records of a run that come before the first live key. The stride doubles until it overshoots, and then
 * halves, so the cost is logarithmic in the number of skipped records. */
static int layers_scan_skip_run(struct layers_scan *scan, const struct layers_run *run, int64_t front_rank)
{
    struct sstable_rank start;
    int rc = layers_run_rank(scan, run, layers_scan_front(scan), &start);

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

static int layers_scan_skip_tombstones(struct layers_scan *scan)
{
    int64_t front_rank;
    int rc = layers_rank(scan, layers_scan_front(scan), &front_rank);

    for (size_t i = 0; rc == 0 && i < scan->run_count; i++) rc = layers_scan_skip_run(scan, &scan->runs[i], front_rank);
    return rc;
}

/* --- gaps. Timers and queues ask again and again for the first key after the same deleted keys. --- */

/* The bound up to which a scan may jump. */
static struct lsm_bound *layers_gap_far_end(struct layers_gap *gap)
{
    return gap->reverse ? &gap->low : &gap->high;
}

/* The gap in which the scan begins, or NULL. */
static struct layers_gap *layers_gap_find(struct layers_scan *scan)
{
    struct layers *layers = scan->layers;
    const struct lsm_key front = lsm_bound_key(layers_scan_front(scan));

    for (size_t i = 0; i < MIN(layers->gap_count, LAYERS_GAPS); i++) {
        struct layers_gap *gap = &layers->gaps[i];
        if (gap->reverse != scan->reverse || gap->low.space != scan->space) continue;
        if (!layers_is_before(front, &gap->low) && lsm_key_compare(front, lsm_bound_key(&gap->high)) <= 0) return gap;
    }
    return NULL;
}

static struct layers_gap *layers_gap_add(struct layers *layers, struct lsm_key start, bool reverse)
{
    struct layers_gap *gap = &layers->gaps[layers->gap_count++ % LAYERS_GAPS];

    gap->reverse = reverse;
    lsm_bound_set(&gap->low, start);
    lsm_bound_set(&gap->high, start);
    return gap;
}

void layers_gaps_exclude(struct layers *layers, struct lsm_key key)
{
    for (size_t i = 0; i < MIN(layers->gap_count, LAYERS_GAPS); i++) {
        struct layers_gap *gap = &layers->gaps[i];
        if (!layers_is_before(key, &gap->low) && layers_is_before(key, &gap->high))
            layers_bound_beside(layers_gap_far_end(gap), key, gap->reverse);
    }
}

/* --- the next pair --- */

int layers_next(struct layers *layers, unsigned space, const struct lockstep_range *range, const struct pair **ret)
{
    struct layers_scan scan;
    layers_scan_begin(&scan, layers, space, range);
    *ret = NULL;

    struct lsm_bound *front = layers_scan_front(&scan);
    struct lsm_bound start;
    lsm_bound_set(&start, lsm_bound_key(front));

    struct layers_gap *gap = layers_gap_find(&scan);
    if (gap != NULL) lsm_bound_set(front, lsm_bound_key(layers_gap_far_end(gap)));

    struct layers_record record;
    uint64_t tombstones = 0;
    int rc = layers_scan_step(&scan, &record);
    while (rc == 0 && record.pair != NULL && record.weight == LSM_DELETED) {
        layers_bound_beside(front, layers_record_key(&scan, &record), !scan.reverse);
        if (++tombstones == TOMBSTONES_STEPPED) rc = layers_scan_skip_tombstones(&scan);
        if (rc == 0) rc = layers_scan_step(&scan, &record);
    }
    if (rc != 0) return rc;

    if (gap == NULL && tombstones >= TOMBSTONES_REMEMBERED)
        gap = layers_gap_add(layers, lsm_bound_key(&start), scan.reverse);
    if (gap != NULL) lsm_bound_set(layers_gap_far_end(gap), lsm_bound_key(front));

    return layers_record_read(layers, &record, ret);
}
