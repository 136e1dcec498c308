/* SPDX-License-Identifier: Apache-2.0 */
/* map_store.c - see map_store.h. */
#include "tests/support/map_store.h"

#include "base/assert.h"
#include "base/formats.h"

struct map_store_output {
    struct lockstep_writer interface; /* must be first */
    struct sstable_writer *writer;
};

static int map_store_feed(struct lockstep_writer *interface, const void *bytes, size_t count)
{
    return sstable_writer_feed(((struct map_store_output *)interface)->writer, bytes, count);
}

static struct sstable_target map_store_new_target(struct map_store *store)
{
    store->last_id++;
    return (struct sstable_target){.disk = store->disk,
                                   .directory = store->directory,
                                   .id = store->last_id,
                                   .seed = store->last_id,
                                   .is_temporary = true,
                                   .is_tiny = store->is_tiny,
                                   .format_level = FORMAT_LEVEL};
}

void map_store_write(struct map_store *store, struct map *map)
{
    const struct sstable_target target = map_store_new_target(store);
    struct map_store_output output = {.interface = {.size = sizeof output.interface, .write = map_store_feed}};
    lk_assert(store->count < LSM_TABLES_MAX);

    lk_assert(sstable_writer_open(&target, &output.writer) == 0);
    lk_assert(map_write(map, &output.interface) == 0);
    lk_assert(sstable_writer_finish(output.writer, &store->infos[store->count]) == 0);
    sstable_writer_close(output.writer);

    store->count++;
    map_thaw(map);
}

void map_store_compact(struct map_store *store, size_t first)
{
    if (first >= store->count) return;

    const struct lsm_tables inputs = {store->disk, store->directory, store->infos + first, store->count - first};
    const struct sstable_target target = map_store_new_target(store);
    struct lsm_compaction *compaction = nullptr;
    struct lsm_compaction_progress progress = {};

    lk_assert(lsm_compaction_open(&inputs, &target, nullptr, &compaction) == 0);
    while (!progress.is_done) lk_assert(lsm_compaction_step(compaction, 1 << 20, &progress) == 0);
    lsm_compaction_close(compaction);

    map_store_remove(store, first);
    store->infos[store->count++] = progress.output;
}

void map_store_offer(const struct map_store *store, struct map *map, const struct lsm_totals *totals,
                     enum flush_result result)
{
    const struct lsm_tables tables = {store->disk, store->directory, store->infos, store->count};
    map_set_tables(map, &tables, totals, result);
    map_collect(map);
}

void map_store_remove(struct map_store *store, size_t first)
{
    for (; store->count > first; store->count--)
        lk_assert(sstable_remove(store->disk, store->directory, store->infos[store->count - 1].id) == 0);
}
