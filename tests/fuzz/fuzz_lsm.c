/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_lsm.c - the readers of SSTables and batches stay within their memory, even if every checksum is forged.
 * The input is a list of patches to a valid file and a valid batch: a 16-bit offset and a byte each. */
#include <stdlib.h>

#include "base/assert.h"
#include "base/formats.h"
#include "kit/sim/host/sim_disk.h"
#include "storage/lsm/batch.h"

enum { KEYS = 48, LARGE_BYTES = 1025 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);
uint32_t __wrap_crc32c_extend(uint32_t crc, const void *bytes, size_t count);
uint32_t __wrap_crc32c(const void *bytes, size_t count);

uint32_t __wrap_crc32c_extend(uint32_t crc, const void *bytes, size_t count)
{
    (void)crc;
    return __wrap_crc32c(bytes, count);
}

uint32_t __wrap_crc32c(const void *bytes, size_t count)
{
    (void)bytes;
    (void)count;
    return 0;
}

static void patch(uint8_t *bytes, size_t count, const uint8_t *data, size_t size)
{
    for (size_t at = 0; at + 3 <= size; at += 3) bytes[(data[at] * 251u + data[at + 1]) % count] = data[at + 2];
}

static struct sstable_info write_table(const struct disk *disk)
{
    const struct sstable_target target = {
        .disk = disk, .directory = "state", .id = 1, .is_tiny = true, .format_level = FORMAT_LEVEL};
    struct pair *pair = calloc(1, sizeof *pair + 1 + LARGE_BYTES);
    struct sstable_writer *writer;
    struct sstable_info info;

    lk_assert(sstable_writer_open(&target, &writer) == 0);
    for (uint8_t key = 0; key < KEYS; key++) {
        *pair = (struct pair){1, key == 5 ? LARGE_BYTES : 2};
        pair->bytes[0] = key;
        lk_assert(sstable_writer_add(writer, (struct lsm_record){.weight = LSM_ADDED}, pair) == 0);
    }
    lk_assert(sstable_writer_finish(writer, &info) == 0);

    sstable_writer_close(writer);
    free(pair);
    return info;
}

static void search_table(const struct lsm_tables *tables)
{
    struct sstable *table;
    if (sstable_open(tables->disk, tables->directory, tables->infos, SSTABLE_MAPPED, &table) != 0) return;
    sstable_limit_cache(table, 16 << 10);

    for (uint8_t byte = 0; byte <= KEYS; byte++) {
        const struct lsm_key key = {&byte, 1, 0};
        struct sstable_entry entry;
        struct sstable_rank rank;
        const struct pair *pair;

        sstable_find_begin(table, key);
        if (sstable_find(table, key, &entry) == 0 && entry.record != NULL) sstable_entry_pair(table, entry, &pair);
        if (sstable_seek(table, key, &rank) == 0) sstable_at(table, rank.count, &entry);
    }

    sstable_check(table, &(uint64_t){0}, SIZE_MAX);
    sstable_close(table);
}

static void transfer(const struct lsm_tables *tables, const uint8_t *data, size_t size)
{
    struct lsm_export *export = NULL;
    struct lsm_import *import;
    struct lockstep_bytes batch;
    lk_assert(lsm_import_open(&(struct lsm_import_options){.expected.spaces[0] = tables->infos->records}, &import) ==
              0);

    if (lsm_export_open(tables, &export) == 0 &&
        lsm_export_batch(export, (struct lockstep_bytes){0}, 1500, &batch) == 0) {
        uint8_t *copy = memcpy(malloc(batch.count), batch.at, batch.count);
        patch(copy, batch.count, data, size);
        lsm_import_batch(import, (struct lockstep_bytes){copy, batch.count});
        free(copy);
    }

    lsm_export_close(export);
    lsm_import_close(import);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct sim_disk *sim = sim_disk_open(1);
    const struct sstable_info info = write_table(sim_disk(sim));
    const struct lsm_tables tables = {sim_disk(sim), "state", &info, 1};

    patch(sim_disk_bytes(sim, "state/0000000000000001.sst", &(uint64_t){0}), info.file_bytes, data, size);
    search_table(&tables);
    transfer(&tables, data, size);

    sim_disk_close(sim);
    return 0;
}
