/* SPDX-License-Identifier: Apache-2.0 */
/* test_layers.c - fuzzes the layered map and the LSM tree below it against plain trees. A memtable of a few KiB is
 * flushed to tiny SSTables, across rollbacks, dropped flushes, compactions, transfers, restarts and flipped bits.
 * Scans come in phases, so that keys move between the hash tables and the trees of a memtable. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/formats.h"
#include "base/random.h"
#include "kit/sim/host/sim_disk.h"
#include "lockstep/errors.h"
#include "statemachine/map/layers.h"
#include "storage/lsm/batch.h"
#include "tests/support/heap.h"
#include "tests/support/unit.h"

#define OK(call) ck_assert_int_eq((call), 0)

enum { KEYS = 400, CHANGES_MAX = 1024, MEMTABLE_BYTES = 6000, PREFETCHED_KEYS = 8 };

static const unsigned spaces[] = {0, 0, 0, 1, LSM_SPACES - 1};

/* A scan that continues between other reads and changes, and across calls and flushes. */
struct open_scan {
    unsigned space;
    bool reverse;
    struct lsm_bound prefix, from, to, last;
};

static struct world {
    struct random random;
    struct sim_disk *disk;
    struct layers *layers;
    struct tree *model[LSM_SPACES];

    struct layers_change changes[CHANGES_MAX];
    struct pair *model_old[CHANGES_MAX], *model_new[CHANGES_MAX];
    size_t change_count;

    struct sstable_info infos[LSM_TABLES_MAX];
    size_t table_count;
    uint64_t last_id;
    struct lsm_totals stored;

    unsigned flushes, compactions;

    bool is_sealed;
    struct lsm_sums sealed_sums;
    struct lsm_totals sealed_state;

    bool has_tiny_hash_tables;
    uint64_t nominal_memtable_bytes; /* for the caches */
    bool skips_scans;                /* so that keys collect in the hash tables */

    unsigned read_space, read_number; /* of the last get */
    struct open_scan scans[3];
    unsigned current_scan;
} w;

static uint64_t record_reads, table_seeks;

int __real_sstable_seek(struct sstable *table, struct lsm_key bound, struct sstable_rank *ret);
int __wrap_sstable_seek(struct sstable *table, struct lsm_key bound, struct sstable_rank *ret);
int __wrap_sstable_seek(struct sstable *table, struct lsm_key bound, struct sstable_rank *ret)
{
    table_seeks++;
    return __real_sstable_seek(table, bound, ret);
}

int __real_sstable_at(struct sstable *table, uint64_t index, struct sstable_entry *ret);
int __wrap_sstable_at(struct sstable *table, uint64_t index, struct sstable_entry *ret);
int __wrap_sstable_at(struct sstable *table, uint64_t index, struct sstable_entry *ret)
{
    record_reads++;
    return __real_sstable_at(table, index, ret);
}

static void setup(void)
{
    w = (struct world){.disk = sim_disk_open(1), .layers = layers_open()};
    random_seed(&w.random, 1);
    for (unsigned space = 0; space < LSM_SPACES; space++) w.model[space] = tree_open();
}

static void teardown(void)
{
    for (unsigned space = 0; space < LSM_SPACES; space++) tree_close(w.model[space]);
    layers_close(w.layers);
    sim_disk_close(w.disk);
    w = (struct world){0};
}

TEST_FIXTURE(setup, teardown);

static unsigned below(uint64_t limit)
{
    return (unsigned)random_below(&w.random, limit);
}

/* Keys ascend with their numbers. Each odd key extends its predecessor by zeros, some up to the longest key. */
static struct lockstep_bytes key_of(unsigned number)
{
    static uint8_t keys[8][LOCKSTEP_STATE_KEY_BYTES_MAX + 8];
    static unsigned turn;
    uint8_t *key = keys[turn++ % 8];

    key[0] = (uint8_t)(number / 128);
    key[1] = (uint8_t)(0xc0 + number % 128 / 2);
    return (struct lockstep_bytes){key, number % 194 == 1 ? LOCKSTEP_STATE_KEY_BYTES_MAX : 2 + number % 2};
}

static unsigned key_number_of(const struct pair *pair)
{
    return 128u * pair->bytes[0] + 2u * (pair->bytes[1] - 0xc0u) + (pair->key_bytes > 2);
}

static unsigned random_space(void)
{
    return spaces[below(sizeof spaces / sizeof *spaces)];
}

/* --- changes --- */

static void change(unsigned space, unsigned number, bool is_put)
{
    const struct lockstep_bytes key = key_of(number);
    const size_t i = w.change_count++;
    struct pair *pair = pair_allocate(key.count, below(40) == 0 ? 1020 + below(10) : below(12));
    memcpy(pair->bytes, key.at, key.count);
    random_fill(&w.random, pair->bytes + key.count, pair->value_bytes);

    w.model_new[i] = is_put ? pair : NULL;
    if (is_put) {
        struct pair *copy = layers_allocate_pair(w.layers, key.count, pair->value_bytes);
        memcpy(copy, pair, pair_bytes(pair));
        OK(layers_put(w.layers, space, copy, &w.changes[i]));
        ck_assert(tree_put(w.model[space], pair, &w.model_old[i]));
    } else {
        free(pair);
        OK(layers_remove(w.layers, space, key, &w.changes[i]));
        ck_assert(tree_remove(w.model[space], key, &w.model_old[i]));
    }
    ck_assert(w.changes[i].existed == (w.model_old[i] != NULL));
}

static void roll_back(void)
{
    for (size_t i = w.change_count; i-- > 0;) {
        struct tree *model = w.model[w.changes[i].space];
        OK(layers_undo(w.layers, &w.changes[i]));
        if (w.model_old[i] != NULL)
            ck_assert(tree_put(model, w.model_old[i], &w.model_old[i]));
        else if (w.model_new[i] != NULL)
            ck_assert(tree_remove(model, pair_key(w.model_new[i]), &w.model_old[i]));
    }
}

static void end_call(void)
{
    for (size_t i = 0; i < w.change_count; i++) {
        OK(layers_release(w.layers, &w.changes[i]));
        free(w.model_old[i]);
    }
    w.change_count = 0;

    for (unsigned space = 0; space < LSM_SPACES; space++) {
        const struct tree_totals totals = layers_totals(w.layers, space);
        ck_assert(memcmp(&totals, tree_totals(w.model[space]), sizeof totals) == 0);
    }
}

/* --- reads, which fail or give the model's answer --- */

static void expect_pair(const struct pair *pair, const struct pair *expected)
{
    ck_assert((pair == NULL) == (expected == NULL));
    if (pair == NULL) return;

    ck_assert_uint_eq(pair_bytes(pair), pair_bytes(expected));
    ck_assert(memcmp(pair, expected, pair_bytes(pair)) == 0);
}

static int compare_get(unsigned space, struct lockstep_bytes key)
{
    const struct pair *pair;
    int rc = layers_get(w.layers, space, key, &pair);
    if (rc == 0) expect_pair(pair, tree_find(w.model[space], key));
    return rc;
}

/* Announce consecutive keys, which must change no answer. */
static void prefetch_from(unsigned space, unsigned first)
{
    struct lockstep_bytes keys[PREFETCHED_KEYS];
    for (unsigned i = 0; i < PREFETCHED_KEYS; i++) keys[i] = key_of((first + i) % KEYS);
    layers_prefetch(w.layers, space, keys, below(PREFETCHED_KEYS + 1));
}

static int compare_range(unsigned space, struct lockstep_range range, unsigned steps)
{
    uint64_t count;
    int rc = layers_count(w.layers, space, &range, &count);
    if (rc != 0) return rc;
    ck_assert_uint_eq(count, tree_count(w.model[space], &range));

    for (unsigned step = 0; step < steps; step++) {
        const struct pair *pair;
        rc = layers_next(w.layers, space, &range, &pair);
        if (rc != 0) return rc;

        expect_pair(pair, tree_next(w.model[space], &range));
        if (pair == NULL) break;
        range.key = pair_key(pair);
    }
    return 0;
}

static struct lockstep_bytes random_bound(void)
{
    struct lockstep_bytes key = key_of(below(KEYS));
    if (below(3) == 0) key.count = 1;
    if (below(20) == 0) key.count = LOCKSTEP_STATE_KEY_BYTES_MAX + below(3);

    return below(4) == 0 ? key : (struct lockstep_bytes){0};
}

static void random_reads(unsigned space)
{
    struct lockstep_range range = {.reverse = below(2)};
    range.prefix = random_bound();
    range.from = random_bound();
    range.to = random_bound();
    range.key = random_bound();

    if (!w.skips_scans) OK(compare_range(space, range, below(20) == 0 ? KEYS : 3));
    OK(compare_get(space, key_of(below(KEYS))));
    OK(compare_get(space, random_bound()));
}

static struct lockstep_bytes kept_bytes(const struct lsm_bound *bound)
{
    return (struct lockstep_bytes){bound->at, bound->bytes};
}

static void keep_bytes(struct lsm_bound *bound, struct lockstep_bytes bytes)
{
    lsm_bound_set(bound, (struct lsm_key){bytes.at, (uint32_t)bytes.count, 0});
}

static struct lockstep_range range_of(const struct open_scan *scan)
{
    return (struct lockstep_range){.prefix = kept_bytes(&scan->prefix),
                                   .from = kept_bytes(&scan->from),
                                   .to = kept_bytes(&scan->to),
                                   .key = kept_bytes(&scan->last),
                                   .reverse = scan->reverse};
}

static void random_scan_range(struct open_scan *scan)
{
    keep_bytes(&scan->prefix, (struct lockstep_bytes){key_of(below(KEYS)).at, below(3) > 0});
    keep_bytes(&scan->from, below(2) ? random_bound() : kept_bytes(&scan->prefix));
    keep_bytes(&scan->to, below(2) ? random_bound() : (struct lockstep_bytes){0});
    if (below(4) == 0) scan->reverse = !scan->reverse;
    if (below(4) == 0) scan->space = random_space();
}

/* Take a step, and then do what loops do: advance or ask again, and write behind, at or ahead of the position. */
static void random_scan_step(struct open_scan *scan, bool is_queue)
{
    const struct lockstep_range range = range_of(scan);
    const struct pair *pair;
    OK(layers_next(w.layers, scan->space, &range, &pair));
    expect_pair(pair, tree_next(w.model[scan->space], &range));

    if (pair == NULL) {
        if (below(2)) change(scan->space, below(KEYS), true);
        if (below(2)) scan->last.bytes = 0;
        if (below(3) == 0) random_scan_range(scan);
        return;
    }

    const unsigned number = key_number_of(pair);
    if (!is_queue && below(8) > 0) keep_bytes(&scan->last, pair_key(pair));
    if (below(12) == 0) OK(compare_range(random_space(), (struct lockstep_range){.from = key_of(below(KEYS))}, 0));
    if (below(4) < (is_queue ? 3 : 1)) change(scan->space, number, !is_queue && below(2));
    if (below(4) == 0) change(scan->space, (number + KEYS - 4 + below(9)) % KEYS, below(3) > 0);
    if (below(8) == 0) change(random_space(), below(KEYS), below(2));
}

static void random_open_scans(void)
{
    const bool is_queue = below(3) == 0;
    for (unsigned left = below(16); !w.skips_scans && left > 0; left--) {
        if (below(8) == 0) w.current_scan = below(sizeof w.scans / sizeof *w.scans);

        struct open_scan *scan = &w.scans[w.current_scan];
        if (below(30) == 0) random_scan_range(scan);
        random_scan_step(scan, is_queue);
    }
}

/* For a forked process, which cannot use the assertions of check. */
static bool rest_of_scan_is_right(const struct open_scan *scan)
{
    for (struct lockstep_range range = range_of(scan);;) {
        const struct pair *expected = tree_next(w.model[scan->space], &range);
        const struct pair *pair;
        if (layers_next(w.layers, scan->space, &range, &pair) != 0) return false;
        if (pair == NULL || expected == NULL) return pair == expected;
        if (pair_bytes(pair) != pair_bytes(expected) || memcmp(pair, expected, pair_bytes(pair)) != 0) return false;
        range.key = pair_key(pair);
    }
}

/* A reader inherits the cursors and the gaps. */
static void finish_scan_in_a_forked_reader(void)
{
    const pid_t pid = fork();
    if (pid == 0) _exit(rest_of_scan_is_right(&w.scans[w.current_scan]) ? 0 : 1);
    ck_assert_int_gt(pid, 0);

    int status;
    ck_assert_int_eq(waitpid(pid, &status, 0), pid);
    ck_assert_int_eq(status, 0);
}

/* A change resumes the search of a get, which a rollback, a flush or a compaction in between must prevent. */
static void random_call(void)
{
    if (below(10) == 0) w.skips_scans = !w.skips_scans;
    if (below(2)) OK(compare_get(w.read_space, key_of(w.read_number)));
    change(w.read_space, w.read_number, below(2));
    random_open_scans();

    const unsigned space = random_space();

    for (unsigned left = 1 + below(4); left > 0; left--) {
        const unsigned first = below(KEYS);
        const unsigned count = below(10) == 0 ? below(KEYS / 2) : 1;
        const bool is_put = below(2);
        if (below(2)) prefetch_from(space, first);
        for (unsigned i = 0; i < count; i++) change(space, (first + i) % KEYS, is_put);
        random_reads(space);
        w.read_number = below(2) ? first : below(KEYS);
    }

    random_open_scans();
    w.read_space = space;
    OK(compare_get(space, key_of(w.read_number)));
    if (below(2)) prefetch_from(space, w.read_number);

    if (below(4) == 0) roll_back();
    end_call();
}

/* --- the node's work --- */

static struct lsm_tables tables_from(size_t first)
{
    return (struct lsm_tables){sim_disk(w.disk), "state", w.infos + first, w.table_count - first};
}

static struct sstable_target new_target(void)
{
    const uint64_t seed = random_u64(&w.random);
    const bool is_tiny = below(4) > 0;
    const uint32_t level = below(4) > 0 ? FORMAT_LEVEL : FORMAT_LEVEL_OLDEST; /* with or without Bloom filters */

    return (struct sstable_target){sim_disk(w.disk),     "state", ++w.last_id, seed, .is_tiny = is_tiny,
                                   .format_level = level};
}

/* Replace the tables from `first` on. */
static void publish(size_t first, struct sstable_info info, bool covers_sealed)
{
    for (size_t i = first; i < w.table_count; i++) OK(sstable_remove(sim_disk(w.disk), "state", w.infos[i].id));
    w.infos[first] = info;
    w.table_count = first + 1;

    const struct lsm_tables tables = tables_from(0);
    OK(layers_adopt(w.layers, &tables, covers_sealed, NULL));
}

static void seal(void)
{
    OK(layers_seal(w.layers, &w.sealed_sums));
    for (unsigned space = 0; space < LSM_SPACES; space++) w.sealed_state.spaces[space] = *tree_totals(w.model[space]);
    w.is_sealed = true;
}

static int feed_record(void *writer, struct lsm_record record, const struct pair *pair)
{
    const size_t bytes = pair_bytes(pair);
    const size_t split = below(bytes);

    OK(sstable_writer_feed(writer, &record, sizeof record));
    OK(sstable_writer_feed(writer, pair, split));
    OK(sstable_writer_feed(writer, (const char *)pair + split, bytes - split));
    return sstable_writer_feed(writer, "\0\0\0", lsm_padded(bytes) - bytes);
}

/* false = the records do not have the sums that were promised. */
static bool flush_sealed(void)
{
    const struct sstable_target target = new_target();
    struct sstable_writer *writer;
    struct sstable_info info;

    OK(sstable_writer_open(&target, &writer));
    OK(layers_sealed_each(w.layers, feed_record, writer));
    OK(sstable_writer_finish(writer, &info));
    const bool is_intact = memcmp(sstable_writer_sums(writer), &w.sealed_sums, sizeof w.sealed_sums) == 0;
    sstable_writer_close(writer);

    publish(w.table_count, info, true);
    w.stored = w.sealed_state;
    w.flushes++;
    w.is_sealed = false;
    return is_intact;
}

static void flush_all(void)
{
    seal();
    ck_assert(flush_sealed());
}

static int compact(size_t first, struct sstable_info *ret)
{
    const struct lsm_tables inputs = tables_from(first);
    const struct sstable_target target = new_target();
    struct lsm_compaction *compaction = NULL;
    struct lsm_compaction_progress progress = {0};

    int rc = lsm_compaction_open(&inputs, &target, first == 0 ? &w.stored : NULL, &compaction);
    while (rc == 0 && !progress.is_done) rc = lsm_compaction_step(compaction, below(500), &progress);
    lsm_compaction_close(compaction);

    *ret = progress.output;
    return rc;
}

static void transfer(void)
{
    const struct lsm_tables tables = tables_from(0);
    const struct sstable_target target = new_target();
    struct lsm_export *export;
    struct lsm_import *import;
    OK(lsm_export_open(&tables, &export));
    OK(lsm_import_open(&(struct lsm_import_options){.expected = w.stored, .target = &target}, &import));

    const struct lsm_import_progress *progress = lsm_import_progress(import);
    while (!progress->is_done) {
        struct lockstep_bytes batch;
        OK(lsm_export_batch(export, progress->cursor, below(1000), &batch));
        if (below(5) == 0) continue; /* lost */

        OK(lsm_import_batch(import, batch));
        ck_assert_int_eq(lsm_import_batch(import, batch), LOCKSTEP_EGONE);
    }

    publish(0, progress->output, false);
    lsm_import_close(import);
    lsm_export_close(export);
}

static int restart(void)
{
    const struct lsm_tables tables = tables_from(0);
    layers_close(w.layers);
    w.layers = layers_open();
    layers_size_caches(w.layers, w.nominal_memtable_bytes);
    if (w.has_tiny_hash_tables) layers_use_tiny_hash_tables(w.layers, random_u64(&w.random));
    return layers_restore(w.layers, &tables, &w.stored);
}

static int check_table(const struct sstable_info *info)
{
    struct sstable *table = NULL;
    int rc = sstable_open(sim_disk(w.disk), "state", info, SSTABLE_BUFFERED, &table);
    for (uint64_t position = 0; rc == 0 && position != SSTABLE_CHECKED;) rc = sstable_check(table, &position, 300);

    sstable_close(table);
    return rc;
}

static int compare_everything(void)
{
    int rc = 0;
    for (unsigned space = 0; rc == 0 && space < LSM_SPACES; space++) {
        if (tree_totals(w.model[space])->count == 0) continue;

        for (unsigned number = 0; rc == 0 && number < KEYS; number++) {
            if (number % PREFETCHED_KEYS == 0) prefetch_from(space, number);
            rc = compare_get(space, key_of(number));
        }
        if (rc == 0) rc = compare_range(space, (struct lockstep_range){.reverse = below(2)}, KEYS + 1);
    }
    return rc;
}

/* Returns whether a read has noticed the flipped bit. The node's own check must then find it, too. */
static bool read_with_a_flipped_bit(void)
{
    const struct sstable_info *info = &w.infos[below(w.table_count)];
    char path[64] = "state/";
    uint64_t bytes;
    sstable_name(path + strlen(path), info->id);
    uint8_t *byte = sim_disk_bytes(w.disk, path, &bytes) + below(info->file_bytes);
    const uint8_t bit = (uint8_t)(1 << below(8));

    *byte ^= bit;
    int rc = restart();
    if (rc == 0) rc = compare_everything();
    if (rc != 0) {
        ck_assert_int_eq(rc, LOCKSTEP_ECORRUPT);
        ck_assert_uint_eq(layers_failed_table(w.layers), info->id);
        ck_assert_int_eq(check_table(info), LOCKSTEP_ECORRUPT);
    }

    struct sstable_info output;
    const int compacted = compact(0, &output);
    ck_assert(compacted == 0 || compacted == LOCKSTEP_ECORRUPT);

    *byte ^= bit;
    OK(check_table(info));
    return rc != 0;
}

static void random_history(unsigned calls)
{
    for (unsigned call = 0; call < calls; call++) {
        random_call();

        /* Sealing twice in a row is what follows a dropped flush. */
        if (layers_memtable_bytes(w.layers) >= MEMTABLE_BYTES) seal();
        if (w.is_sealed && below(4) == 0) ck_assert(flush_sealed());

        struct sstable_info output;
        size_t first = below(3);
        if (first != 0 || !lsm_is_half_garbage(w.infos, w.table_count, lsm_totals_sum(&w.stored)))
            first = lsm_compaction_choose(w.infos, first, w.table_count, LSM_TABLES_MAX, UINT64_MAX);
        if (first < w.table_count && below(20) == 0) {
            OK(compact(first, &output));
            publish(first, output, false);
            w.compactions++;
        }

        if (below(150) == 0) finish_scan_in_a_forked_reader();
        if (below(150) == 0) transfer();
        if (below(150) == 0) {
            flush_all();
            sim_disk_power_cut(w.disk);
            sim_disk_power_on(w.disk);
            OK(restart());
        }
    }
}

TEST_LOOP(every_answer_count_and_hash_equals_that_of_a_plain_tree, 0, 4)
{
    random_seed(&w.random, unit_seed(1) * 4 + (uint64_t)_i);
    w.nominal_memtable_bytes = (uint64_t[]){0, 0, 4 << 10, 256 << 10}[_i];
    layers_size_caches(w.layers, w.nominal_memtable_bytes);
    w.has_tiny_hash_tables = _i > 0;
    if (w.has_tiny_hash_tables) layers_use_tiny_hash_tables(w.layers, random_u64(&w.random));
    random_history((unsigned)unit_rounds(1000));

    /* A shortened history may not have come to a compaction yet. */
    for (unsigned extra = 0; w.compactions == 0 && extra < 10; extra++) random_history(100);
    OK(compare_everything());

    printf("%u flushes, %u compactions\n", w.flushes, w.compactions);
    ck_assert_uint_gt(w.flushes, 0);
    ck_assert_uint_gt(w.compactions, 0);
}

TEST(a_flipped_bit_never_gives_a_wrong_answer)
{
    unsigned noticed = 0;
    random_seed(&w.random, unit_seed(1));

    for (uint64_t round = 0; round < unit_rounds(10); round++) {
        random_history(30);
        flush_all();
        for (unsigned flip = 0; flip < 20; flip++) noticed += read_with_a_flipped_bit();
        OK(restart());
    }
    ck_assert_uint_gt(noticed, 0);
}

TEST_LOOP(a_long_run_of_tombstones_is_skipped_and_then_remembered, 0, 2)
{
    enum { COUNT = 8000 };
    const struct lockstep_range range = {.reverse = _i};
    const unsigned survivor = range.reverse ? 0 : COUNT - 1;

    for (unsigned i = 0; i < 2 * COUNT; i++) {
        if (i != COUNT + survivor) change(0, i % COUNT, i < COUNT);
        if (i % 1000 == 999) end_call();
        if (i % COUNT == COUNT - 1) flush_all();
    }

    record_reads = 0;
    OK(compare_range(0, range, 1));
    ck_assert_uint_lt(record_reads, 300);

    record_reads = 0;
    OK(compare_range(0, range, 1));
    ck_assert_uint_le(record_reads, 2);
}

/* Put or delete the keys from `first` to before `end`, and flush them. */
static void flush_keys(unsigned first, unsigned end, unsigned stride, bool is_put)
{
    for (unsigned number = first; number < end; number += stride) {
        change(0, number, is_put);
        end_call();
    }
    flush_all();
}

TEST(the_deleted_keys_of_hundreds_of_queues_are_all_remembered)
{
    enum { QUEUES = 300, QUEUE_KEYS = 16, DELETED_KEYS = 12 };
    flush_keys(0, QUEUES * QUEUE_KEYS, 1, true);
    for (unsigned queue = 0; queue < QUEUES; queue++) {
        for (unsigned i = 0; i < DELETED_KEYS; i++) change(0, queue * QUEUE_KEYS + i, false);
        end_call();
    }
    flush_all();

    for (unsigned round = 0; round < 2; round++) {
        record_reads = 0;
        for (unsigned queue = QUEUES; queue-- > 0;)
            OK(compare_range(0, (struct lockstep_range){.from = key_of(queue * QUEUE_KEYS)}, 1));
    }

    /* One record of each table for each queue. The round's first scan also tries the cursor of the previous round. */
    ck_assert_uint_le(record_reads, (QUEUES + 2) * w.table_count);
}

TEST_LOOP(a_scan_reads_each_record_once_however_many_tables_there_are, 0, 2)
{
    enum { TABLES = 5 };
    for (unsigned table = 0; table < TABLES; table++) flush_keys(table, KEYS, TABLES, true);

    record_reads = 0;
    OK(compare_range(0, (struct lockstep_range){.reverse = _i}, KEYS + 1));
    ck_assert_uint_le(record_reads, KEYS + TABLES);
}

TEST_LOOP(a_loop_that_writes_just_ahead_of_itself_seeks_only_once_in_each_table, 0, 2)
{
    enum { TABLES = 5 };
    for (unsigned table = 0; table < TABLES; table++) flush_keys(table, KEYS, TABLES, true);

    struct open_scan scan = {.reverse = _i};
    table_seeks = 0;
    for (unsigned step = 1; step < KEYS; step++) {
        const struct lockstep_range range = range_of(&scan);
        const struct pair *pair;
        OK(layers_next(w.layers, 0, &range, &pair));
        expect_pair(pair, tree_next(w.model[0], &range));

        keep_bytes(&scan.last, pair_key(pair));
        change(0, scan.reverse ? KEYS - 1 - step : step, true);
        end_call();
    }
    ck_assert_uint_eq(table_seeks, TABLES);
}

static void count_from_each_key(unsigned key_count)
{
    for (unsigned number = 0; number < key_count; number++) {
        uint64_t count;
        const int rc = layers_count(w.layers, 0, &(struct lockstep_range){.from = key_of(number)}, &count);
        if (rc != 0 || count != key_count - number) ck_abort_msg("wrong count from key %u", number);
    }
}

TEST(the_block_caches_of_all_tables_together_take_an_eighth_of_the_memtable_size)
{
    enum { TABLES = 3, COUNT = 24000, SHARE_BYTES = 32 << 10 };
    layers_size_caches(w.layers, 8 * SHARE_BYTES);
    for (unsigned table = 0; table < TABLES; table++) flush_keys(table, COUNT, TABLES, true);

    const int64_t before_bytes = heap_bytes;
    count_from_each_key(COUNT);
    ck_assert_int_le(heap_bytes - before_bytes, SHARE_BYTES);
    ck_assert_int_gt(heap_bytes - before_bytes, SHARE_BYTES / 4);
}

TEST_LOOP(a_block_cache_that_gets_no_memory_leaves_no_error_behind, 1, 3)
{
    flush_keys(0, KEYS, 1, true);

    errno = 0;
    heap_countdown = (unsigned)_i;
    count_from_each_key(KEYS);
    const int error = errno;

    ck_assert_uint_eq(heap_countdown, 0);
    ck_assert_int_eq(error, 0);
}

TEST_LOOP(a_stray_write_into_the_memtable_is_not_flushed_unnoticed, 0, 8)
{
    enum { FIRST_MEMTABLE, HASH_TABLE, TREE, MOVED_TO_TREE };
    const int place = _i / 2;
    const bool follows_dropped_flush = _i % 2;

    if (place != FIRST_MEMTABLE) flush_all();
    if (follows_dropped_flush) seal();
    if (place == TREE) OK(compare_range(0, (struct lockstep_range){0}, 0));

    change(0, 2, true);
    struct pair *pair = w.changes[0].added;
    end_call();
    pair->bytes[pair->key_bytes + pair->value_bytes - 1] ^= 1;
    if (place == MOVED_TO_TREE) OK(compare_range(0, (struct lockstep_range){0}, 0));

    seal();
    ck_assert(!flush_sealed());
}
