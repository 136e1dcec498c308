/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/exerciser_tables.h"

#include "base/assert.h"
#include "base/crc32c.h"

enum { KEYS = 24, VALUE_BYTES = 399, RECORD_WORDS = (LSM_RECORD_HEAD_BYTES + 1 + VALUE_BYTES) / 4 };

static bool has_tables(uint32_t crc)
{
    return crc % 16 != 0;
}

/* The byte that fills the key's value in this snapshot; 0 = the key is absent. */
static uint8_t value_in(uint32_t crc, uint8_t key)
{
    return has_tables(crc) ? (uint8_t)(crc32c_extend(crc, &key, 1) % 5) : 0;
}

/* The record that changes a key's value. Valid until the next call. */
static const struct lsm_record *record_for(uint8_t key, uint8_t before, uint8_t after)
{
    static uint32_t words[RECORD_WORDS];
    const struct lsm_record head = {.weight = (int8_t)((after != 0) - (before != 0))};
    memset(words, after, sizeof words);
    memcpy(words, &head, sizeof head);

    struct pair *pair = (struct pair *)(words + 1);
    *pair = (struct pair){.key_bytes = 1, .value_bytes = after != 0 ? VALUE_BYTES : 0};
    pair->bytes[0] = key;
    return (const struct lsm_record *)(const void *)words;
}

static struct lsm_totals totals_in(uint32_t crc)
{
    struct lsm_totals totals = {0};
    for (uint8_t key = 0; key < KEYS; key++) {
        const struct pair *pair = lsm_record_pair(record_for(key, 0, value_in(crc, key)));
        if (pair->value_bytes != 0) lsm_totals_add(&totals.spaces[0], lsm_pair_totals(pair));
    }
    return totals;
}

/* All zero if there is no snapshot, or the disk has failed. */
static struct storage_pin pin_newest(struct store *store)
{
    struct storage_pin pin = {0};
    struct storage_reader *reader = NULL;
    if (storage_reader_open(store->storage, &reader) == 0) (void)storage_pin_open(reader, &pin);
    storage_reader_close(reader);
    return pin;
}

void exerciser_tables_flush(struct store *store, uint32_t crc)
{
    if (!has_tables(crc)) return;

    struct storage_pin base = pin_newest(store);
    storage_flush_begin(store->storage, &base.manifest, storage_generation_new(store->storage));
    storage_pin_close(&base);

    struct lsm_sums sums = {0};
    for (uint8_t key = 0; key < KEYS; key++) {
        const uint8_t before = value_in(base.is.base.crc, key), after = value_in(crc, key);
        if (before == after) continue;

        const struct lsm_record *record = record_for(key, before, after);
        lsm_totals_add(&sums.totals.spaces[0], lsm_pair_totals(lsm_record_pair(record)));
        sums.weights[0] += record->weight;
        (void)storage_flush_write(store->storage, record, lsm_record_bytes(lsm_record_pair(record)));
    }

    const struct lsm_totals state = totals_in(crc);
    int rc = storage_flush_finish(store->storage, &sums, &state);
    lk_assert(rc != LOCKSTEP_EPROTO);
}

int exerciser_tables_receive(struct store *store, uint32_t crc)
{
    if (!has_tables(crc)) return 0;

    struct manifest manifest = {.count = 1, .state = totals_in(crc)};
    struct sstable_target target = {0};
    struct sstable_writer *writer = NULL;
    int rc = storage_table_new(store->storage, &target);
    if (rc == 0) rc = sstable_writer_open(&target, &writer);

    for (uint8_t key = 0; rc == 0 && key < KEYS; key++) {
        const struct lsm_record *record = record_for(key, 0, value_in(crc, key));
        if (record->weight == LSM_ADDED) rc = sstable_writer_add(writer, *record, lsm_record_pair(record));
    }
    if (rc == 0) rc = sstable_writer_finish(writer, &manifest.tables[0]);
    sstable_writer_close(writer);

    if (rc == 0)
        storage_incoming_manifest_set(store->storage, &manifest);
    else
        storage_table_release(store->storage, target.id);
    return rc;
}

void exerciser_tables_work(struct store *store, unsigned steps)
{
    while (steps > 0 && storage_tables_work(store->storage, 0, store->now_ns) == 0) steps--;
}

static int totals_read(const struct lsm_tables *tables, struct lsm_totals *ret)
{
    struct lsm_merge *merge = NULL;
    struct lsm_merged next;
    int rc = lsm_merge_open(tables, &merge);
    while (rc == 0 && (rc = lsm_merge_next(merge, &next)) == 0 && next.key.bytes != 0)
        if (next.weight == LSM_ADDED) lsm_totals_add(&ret->spaces[0], lsm_pair_totals(next.pair));

    lsm_merge_close(merge);
    return rc;
}

static void count_file(void *context, const char *name)
{
    uint64_t id;
    *(size_t *)context += sstable_name_id(name, &id);
}

const char *exerciser_tables_check(struct store *store)
{
    struct storage_pin pin = pin_newest(store);
    const struct lsm_tables tables = storage_tables_of(store->storage, &pin.manifest);
    const struct lsm_totals expected = totals_in(pin.is.base.crc);

    struct lsm_totals found = {0};
    size_t file_count = 0;
    int rc = totals_read(&tables, &found);
    (void)tables.disk->list(tables.disk->context, tables.directory, count_file, &file_count);
    storage_pin_close(&pin);

    if (rc != 0) return "an SSTable in force cannot be read";
    if (memcmp(&found, &expected, sizeof found) != 0) return "the SSTables do not hold the snapshot's pairs";
    return file_count != tables.count ? "an SSTable that is not in force was left" : NULL;
}
