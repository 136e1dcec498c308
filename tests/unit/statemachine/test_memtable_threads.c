/* SPDX-License-Identifier: Apache-2.0 */
/* test_memtable_threads.c - one thread writes and frees sealed memtables while another uses the map. Searches change a
 * sealed hash table's cached positions, which the writer must not read. Meant for TSan. */
#include <pthread.h>

#include "statemachine/map/layers.h"
#include "tests/support/unit.h"

enum { KEYS = 200 };

static struct layers *layers;

static int count_record(void *context, struct lsm_record record, const struct pair *pair)
{
    struct lsm_totals *totals = context;
    tree_totals_add(&totals->spaces[record.space], pair);
    return 0;
}

static void *write_sealed(void *totals)
{
    (void)layers_sealed_each(layers, count_record, totals);
    return NULL;
}

static void *free_garbage(void *garbage)
{
    layers_garbage_free(garbage);
    return NULL;
}

/* Read and overwrite each key, and remove every third. */
static void change_keys(void)
{
    for (uint32_t number = 0; number < KEYS; number++) {
        const struct lockstep_bytes key = {&number, sizeof number};
        const struct pair *found;
        layers_prefetch(layers, 0, &key, 1);
        ck_assert_int_eq(layers_get(layers, 0, key, &found), 0);

        struct layers_change put, removal = {0};
        struct pair *pair = layers_allocate_pair(layers, key.count, 0);
        memcpy(pair->bytes, key.at, key.count);
        ck_assert_int_eq(layers_put(layers, 0, pair, &put), 0);
        if (number % 3 == 0) ck_assert_int_eq(layers_remove(layers, 0, key, &removal), 0);

        ck_assert_int_eq(layers_release(layers, &removal), 0);
        ck_assert_int_eq(layers_release(layers, &put), 0);
    }
}

static void scan_keys(void)
{
    struct lockstep_range range = {0};
    uint64_t count;
    ck_assert_int_eq(layers_count(layers, 0, &range, &count), 0);

    for (const struct pair *pair; count > 0; count--) {
        ck_assert_int_eq(layers_next(layers, 0, &range, &pair), 0);
        ck_assert_ptr_nonnull(pair);
        range.key = pair_key(pair);
    }
}

TEST(a_sealed_memtable_is_written_and_freed_beside_lookups_scans_and_changes)
{
    struct lsm_sums sums;
    pthread_t writer;
    layers = layers_open();
    layers_use_tiny_hash_tables(layers, unit_seed(1));

    /* Leave the first memtable, which has no hash table. */
    ck_assert_int_eq(layers_seal(layers, &sums), 0);
    ck_assert_int_eq(layers_adopt(layers, &(struct lsm_tables){0}, true, NULL), 0);
    change_keys();

    /* The second round follows a dropped flush. */
    for (unsigned round = 0; round < 2; round++) {
        struct lsm_totals written = {0};
        ck_assert_int_eq(layers_seal(layers, &sums), 0);
        ck_assert_int_eq(pthread_create(&writer, NULL, write_sealed, &written), 0);

        change_keys();
        scan_keys();
        ck_assert_int_eq(pthread_join(writer, NULL), 0);
        ck_assert_mem_eq(&written, &sums.totals, sizeof written);
    }

    struct layers_garbage *garbage;
    ck_assert_int_eq(layers_adopt(layers, &(struct lsm_tables){0}, true, &garbage), 0);
    ck_assert_int_eq(pthread_create(&writer, NULL, free_garbage, garbage), 0);

    change_keys();
    ck_assert_int_eq(pthread_join(writer, NULL), 0);
    layers_close(layers);
}
