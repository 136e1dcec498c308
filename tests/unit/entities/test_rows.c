/* SPDX-License-Identifier: Apache-2.0 */
/* test_rows.c - rows against a plain array, while another thread writes snapshots. */
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "base/buffer.h"
#include "base/random.h"
#include "lockstep/errors.h"
#include "statemachine/runtime/entities/store/rows.h"
#include "statemachine/runtime/entities/store/hash_table.h"
#include "tests/support/unit.h"

enum { KEYS = 3000 };

static struct rows *rows;
static struct random source;
static struct model {
    bool exists, was_absent;
    unsigned visits;
    uint32_t offset; /* of the record in `noise` */
    struct row head;
} models[KEYS];
static char noise[8192];
static const uint8_t secret[LOCKSTEP_SECRET_BYTES] = "one", other_secret[LOCKSTEP_SECRET_BYTES] = "one\0 and another";

static struct slot find(const struct rows *in, uint64_t number)
{
    static char key[24];
    return rows_find(in, number % 2, key, (size_t)sprintf(key, "%u", (unsigned)number / 2));
}

static void setup(void)
{
    rows = rows_open(secret, NULL);
    for (unsigned type = 0; type < ROW_TYPES; type++) rows_name_type(rows, (uint8_t)type, ""); /* Y1: equal hashes */
    memset(models, 0, sizeof models);
    random_seed(&source, unit_seed(1));
    random_fill(&source, noise, sizeof noise);
}

static void teardown(void)
{
    rows_close(rows);
}

TEST_FIXTURE(setup, teardown);

/* Both types have the same seed, so each hash belongs to two rows. twin: gets the same changes; may be NULL. */
static void change(struct rows *twin, unsigned count, uint64_t percent_removed)
{
    for (unsigned i = 0; i < count; i++) {
        uint64_t number = random_below(&source, KEYS);
        struct model *m = &models[number];
        m->exists = !random_chance(&source, percent_removed, 100);
        m->was_absent |= !m->exists;
        m->offset = (uint32_t)random_below(&source, 4096);
        m->head.record_bytes = (uint32_t)random_below(&source, random_chance(&source, 1, 20) ? 4096 : 20);
        m->head.due_ns = random_chance(&source, 1, 2) ? NEVER : random_below(&source, 500);
        struct rows *both[] = {rows, twin, NULL};
        for (struct rows **in = both; *in != NULL; in++) {
            struct slot slot = find(*in, number);
            if (m->exists)
                rows_put(*in, &slot, m->head, noise + m->offset);
            else
                rows_remove(*in, &slot);
        }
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
        change(NULL, 5000, random_below(&source, 101));
        for (unsigned i = 0; i < KEYS; i++) {
            const struct row *row = find(rows, i).row;
            lk_assert((row != NULL) == models[i].exists);
            if (row == NULL) continue;
            lk_assert(row->record_bytes == models[i].head.record_bytes && row->due_ns == models[i].head.due_ns);
            lk_assert(memcmp(row_record(row), noise + models[i].offset, row->record_bytes) == 0);
            timers += row->due_ns != NEVER;
        }
        for (uint64_t last_ns = 0; rows_due_ns(rows) != NEVER; timers--) {
            unsigned number = number_of(rows_earliest(rows));
            struct slot slot = find(rows, number);
            lk_assert(slot.row->due_ns == rows_due_ns(rows) && slot.row->due_ns >= last_ns);
            last_ns = slot.row->due_ns;
            rows_remove(rows, &slot);
            models[number].exists = false;
        }
        ck_assert_uint_eq(timers, 0);
    }
    change(NULL, 30 * KEYS, 100);
    ck_assert(rows_hash(rows).low == 0 && rows_hash(rows).high == 0 && rows_count(rows, 0) == 0);
}

struct sink {
    struct lockstep_writer face;
    struct rows *rows;
    struct buffer bytes;
};

static int sink_write(struct lockstep_writer *writer, const void *bytes, size_t count)
{
    return buffer_append(&((struct sink *)(void *)writer)->bytes, bytes, count) ? 0 : -1;
}

static struct sink freeze(struct rows *frozen, size_t limit_bytes)
{
    struct sink sink = {.face.write = sink_write, .rows = frozen};
    buffer_open(&sink.bytes, limit_bytes);
    (void)rows_freeze(frozen);
    return sink;
}

static void *write_all(void *argument)
{
    struct sink *sink = argument;
    return rows_write(sink->rows, &sink->face) == 0 ? sink : NULL;
}

static struct rows *restore(const struct buffer *bytes)
{
    struct rows *restored = rows_open(other_secret, NULL);
    for (size_t at = 0; at < buffer_count(bytes);) {
        const struct row *row = (const void *)(buffer_bytes(bytes) + at);
        struct slot slot = find(restored, number_of(row));
        rows_put(restored, &slot, *row, row_record(row));
        at += row_bytes(row);
    }
    return restored;
}

/* Y22, Y23. The twin is restored in each round, and is written at rest. */
TEST(snapshot_beside_changes_equals_that_of_a_restored_twin)
{
    struct rows *twin = rows_open(secret, NULL);
    change(twin, 100, 0);
    for (uint64_t round = 0; round < unit_rounds(100); round++) {
        bool fails = round % 5 == 4;
        struct sink busy = freeze(rows, fails ? 1 : INT32_MAX), quiet = freeze(twin, INT32_MAX);
        pthread_t writer;
        void *written;
        ck_assert_ptr_nonnull(write_all(&quiet));
        rows_close(twin);
        twin = restore(&quiet.bytes);
        change(twin, (unsigned)random_below(&source, 30), 50);
        ck_assert_int_eq(pthread_create(&writer, NULL, write_all, &busy), 0);
        change(twin, 2000, random_below(&source, 90));
        pthread_join(writer, &written);
        rows_thaw(rows);
        ck_assert((written == NULL) == fails);
        ck_assert(fails ||
                  (buffer_count(&busy.bytes) == buffer_count(&quiet.bytes) &&
                   memcmp(buffer_bytes(&busy.bytes), buffer_bytes(&quiet.bytes), buffer_count(&busy.bytes)) == 0));
        ck_assert_uint_eq(number_of(rows_earliest(rows)), number_of(rows_earliest(twin)));
        buffer_close(&busy.bytes);
        buffer_close(&quiet.bytes);
    }
    rows_close(twin);
}

/* N5: any byte of a head, or of a key */
TEST_LOOP(snapshot_of_overwritten_memory_is_refused, 0, sizeof(struct row) + 1)
{
    change(NULL, 1000, 0);
    ((uint8_t *)(uintptr_t)rows_earliest(rows))[_i] ^= 0x10;
    struct sink sink = freeze(rows, INT32_MAX);
    ck_assert_int_eq(rows_write(rows, &sink.face), LOCKSTEP_ECORRUPT);
    buffer_close(&sink.bytes);
}

static bool visit(void *context, const struct row *row)
{
    (void)context;
    models[number_of(row)].visits++;
    return random_chance(&source, 9, 10);
}

TEST(walk_between_changes_visits_each_lasting_row_once)
{
    change(NULL, 30 * KEYS, 0);
    for (uint64_t next = 0; (next = rows_walk(rows, next, BUCKETS, visit, NULL)) != 0;) change(NULL, 10, 50);
    for (unsigned i = 0; i < KEYS; i++)
        lk_assert(models[i].visits == 1 || (models[i].visits == 0 && models[i].was_absent));
}

/* The key's home in a subtable with 512 homes. */
static uint64_t home_of(const struct rows *in, const char *key, size_t key_bytes)
{
    return (rows_address_hash(in, 0, key, key_bytes) >> (HASH_TABLE_TAG_BITS - 9)) % 512;
}

TEST_LOOP(keys_that_collide_under_one_secret_spread_under_another, 0, 5) /* M10 */
{
    struct rows *other = rows_open(other_secret, NULL);
    char key[UINT8_MAX] = "";
    const size_t key_bytes = (size_t[]){4, 12, 23, 200, UINT8_MAX}[_i]; /* XXH3 has other code for each */
    unsigned shared = 0;
    uint64_t first = 0;
    for (uint32_t number = 0, found = 0; found < 65; number++) {
        memcpy(key, &number, sizeof number);
        if (home_of(rows, key, key_bytes) != 0) continue;
        uint64_t place = home_of(other, key, key_bytes);
        if (found++ == 0)
            first = place;
        else
            shared += place == first;
    }
    ck_assert_uint_le(shared, 3);
    rows_close(other);
}

static bool visit_one(void *context, const struct row *row)
{
    (void)context, (void)row;
    return false;
}

TEST(cursors_do_not_show_the_hashes) /* M10: the hashes rise, and the cursors do so only by chance */
{
    unsigned pages = 0, rises = 0;
    change(NULL, 30 * KEYS, 0);
    for (uint64_t from = 0, next; (next = rows_walk(rows, from, BUCKETS, visit_one, NULL)) != 0; from = next, pages++)
        rises += next > from;
    ck_assert_uint_gt(rises, pages / 3);
    ck_assert_uint_lt(rises, pages / 3 * 2);
    ck_assert_uint_eq(rows_walk(rows, UINT64_MAX, BUCKETS, visit_one, NULL), 0);
}

/* All hashes fall into the last subtable: spread over that subtable, or crowded at its very end. */
TEST_LOOP(subtable_grows_and_shrinks_whatever_its_hashes_are, 0, 2)
{
    static uint64_t hashes[KEYS];
    struct hash_table *table = calloc(1, sizeof *table);
    for (unsigned i = 0; i < KEYS; i++) {
        hashes[i] = (UINT64_C(1) << HASH_TABLE_HASH_BITS) - 1 -
                    random_below(&source, _i == 0 ? 1 << HASH_TABLE_TAG_BITS : 5000);
        lk_assert(hash_table_add(table, hashes[i], i + 1));
    }
    for (unsigned i = 0; i < KEYS; i++) {
        uint64_t place;
        for (uint32_t nth = 0; (place = hash_table_place(table, hashes[i], nth)) != i + 1; nth++)
            lk_assert(place > i && hashes[place - 1] == hashes[i]);
        hash_table_remove(table, hashes[i], place);
    }
    ck_assert(!hash_table_seek(table, &(uint64_t){0}));
    ck_assert_uint_lt(table->subtables[HASH_TABLE_SUBTABLES - 1].capacity, 100);
    hash_table_close(table);
    free(table);
}
