/* SPDX-License-Identifier: Apache-2.0 */
/* test_rows.c - rows against a plain array. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/random.h"
#include "statemachine/map/map.h"
#include "extensions/entities/runtime/store/rows.h"
#include "tests/support/unit.h"

enum { KEYS = 3000 };

static struct map *map;
static struct rows *rows;
static struct random source;
static struct model {
    bool exists, was_absent;
    unsigned visits;
    uint32_t offset; /* of the record in `noise` */
    struct row head;
} models[KEYS];
static char noise[8192];

static struct slot find(uint64_t number)
{
    static char key[24];
    return rows_find(rows, number % 2, key, (size_t)sprintf(key, "%u", (unsigned)number / 2));
}

static void ignore_progress(void *context)
{
    (void)context;
}

static void setup(void)
{
    static const struct lockstep_host host = {.progress = ignore_progress};
    ck_assert_int_eq(map_open(&(struct map_env){.host = &host}, &map), 0);
    rows = rows_open(map_interface(map), KEYSPACE_ENTITIES, NULL);

    memset(models, 0, sizeof models);
    random_seed(&source, unit_seed(1));
    random_fill(&source, noise, sizeof noise);
}

static void teardown(void)
{
    free(rows);
    map_close(map);
}

TEST_FIXTURE(setup, teardown);

static void change(unsigned count, uint64_t percent_removed)
{
    for (unsigned i = 0; i < count; i++) {
        uint64_t number = random_below(&source, KEYS);
        struct model *m = &models[number];
        m->exists = !random_chance(&source, percent_removed, 100);
        m->was_absent |= !m->exists;
        m->offset = (uint32_t)random_below(&source, 4096);
        m->head.record_bytes = (uint32_t)random_below(&source, random_chance(&source, 1, 20) ? 4096 : 20);
        m->head.due_ns = random_chance(&source, 1, 2) ? NEVER : random_below(&source, 500);

        const struct slot slot = find(number);
        if (m->exists)
            rows_put(rows, &slot, m->head, 0, noise + m->offset);
        else
            rows_remove(rows, &slot);
    }
}

static unsigned number_of(const struct row *row)
{
    char key[24] = "";
    return 2 * (unsigned)atoi(memcpy(key, row_key(row), row->key_bytes)) + row->type;
}

TEST(rows_keep_their_records_and_give_up_their_timers_in_order)
{
    for (uint64_t round = 0; round < unit_rounds(50); round++) {
        unsigned timers = 0;
        change(5000, random_below(&source, 101));
        for (unsigned i = 0; i < KEYS; i++) {
            const struct row *row = find(i).row;
            lk_assert((row != NULL) == models[i].exists);
            if (row == NULL) continue;
            lk_assert(row->record_bytes == models[i].head.record_bytes && row->due_ns == models[i].head.due_ns);
            lk_assert(memcmp(row_record(row), noise + models[i].offset, row->record_bytes) == 0);
            timers += row->due_ns != NEVER;
        }
        for (uint64_t last_ns = 0; rows_due_ns(rows) != NEVER; timers--) {
            unsigned number = number_of(rows_earliest(rows));
            struct slot slot = find(number);
            lk_assert(slot.row->due_ns == rows_due_ns(rows) && slot.row->due_ns >= last_ns);
            last_ns = slot.row->due_ns;
            rows_remove(rows, &slot);
            models[number].exists = false;
        }
        ck_assert_uint_eq(timers, 0);
    }
    change(30 * KEYS, 100);
    ck_assert(map_memtable_bytes(map) == 0 && rows_used_bytes(rows) == 0 && rows_count(rows, 0) == 0);
}

TEST(an_undo_restores_pairs_counts_and_the_earliest_timer)
{
    change(20, 0);
    const struct lsm_totals totals = map_all_totals(map);
    const uint64_t due_ns = rows_due_ns(rows), used_bytes = rows_used_bytes(rows);

    rows_begin_undo(rows);
    change(KEYS, 30);
    (void)rows_due_ns(rows);
    rows_undo(rows);

    const struct lsm_totals after = map_all_totals(map);
    ck_assert_mem_eq(&after, &totals, sizeof totals);
    ck_assert_uint_eq(rows_due_ns(rows), due_ns);
    ck_assert_uint_eq(rows_used_bytes(rows), used_bytes);
}

TEST(walk_between_changes_visits_each_lasting_row_once)
{
    change(30 * KEYS, 0);
    for (uint8_t type = 0; type < 2; type++) {
        struct row_cursor cursor = {0};
        for (struct slot slot; rows_next(rows, type, &cursor, BUCKETS, &slot); change(1, 50))
            models[number_of(slot.row)].visits++;
    }

    for (unsigned i = 0; i < KEYS; i++)
        lk_assert(models[i].visits == 1 || (models[i].visits == 0 && models[i].was_absent));
}
