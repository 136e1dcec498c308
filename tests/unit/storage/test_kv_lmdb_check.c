/* SPDX-License-Identifier: Apache-2.0 */
/* test_kv_lmdb_check.c - corrupt pages of data.mdb are reported before LMDB uses them; an intact file passes. */
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/random.h"
#include "lockstep/errors.h"
#include "storage/log/kv.h"
#include "tests/support/unit.h"

enum { TABLES = 3, MAP_BYTES = 64 << 20, FILE_BYTES_MAX = 1 << 20, VALUE_BYTES_MAX = 40000 };
enum { TRANSACTION_AT = 144 };      /* in a meta page */
enum { PAGE_BYTES_MAX = 32 << 10 }; /* LMDB uses the page size of the kernel, up to this limit */

static char directory[64], path[128], why[512];
static uint8_t value_bytes[VALUE_BYTES_MAX];
static size_t page_bytes;

static void setup(void)
{
    page_bytes = MIN((size_t)sysconf(_SC_PAGESIZE), PAGE_BYTES_MAX);

    /* Prefer a folder in memory: the test commits thousands of times and cuts no power. */
    snprintf(directory, sizeof directory, "%s/lockstep-check-XXXXXX",
             access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp");
    ck_assert_ptr_nonnull(mkdtemp(directory));
    snprintf(path, sizeof path, "%s/data.mdb", directory);
}

static void teardown(void)
{
    unit_folder_remove(directory);
}

TEST_FIXTURE(setup, teardown);

static int open_map(struct kv_map **ret)
{
    why[0] = 0;
    return kv_lmdb()->open(NULL, directory, KV_CREATE, MAP_BYTES, TABLES, ret, why, sizeof why);
}

/* Put, overwrite and erase keys in one transaction. Some values fit a leaf page, and some are larger. */
static void random_transaction(struct kv_map *map, struct random *dice, uint64_t keys, uint32_t bytes_max,
                               unsigned count)
{
    const struct kv *kv = kv_lmdb();
    struct kv_txn *txn = NULL;
    ck_assert_int_eq(kv->grow(map, (uint64_t)count * bytes_max, 0), 0);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    for (unsigned i = 0; i < count; i++) {
        uint32_t table = (uint32_t)random_below(dice, TABLES);
        uint64_t key = random_below(dice, keys);
        size_t bytes = 1 + random_below(dice, random_chance(dice, 1, 8) ? bytes_max : 100);
        int rc = random_chance(dice, 1, 3) ? kv->erase(txn, table, key) : kv->put(txn, table, key, value_bytes, bytes);
        ck_assert(rc == 0 || rc == LOCKSTEP_ENOTFOUND);
    }
    ck_assert_int_eq(kv->commit(txn), 0);
}

TEST(whole_map_is_taken_whatever_was_done_to_it)
{
    uint64_t seed = unit_seed(0x1a9b), rounds = unit_rounds(60);
    struct random dice;
    struct kv_map *map = NULL;
    for (uint64_t round = 0; round < rounds; round++) {
        random_seed(&dice, seed + round);
        uint64_t keys = UINT64_C(1) << (4 + random_below(&dice, 10));
        for (int opens = 0; opens < 3; opens++) {
            ck_assert_msg(open_map(&map) == 0, "round %lu: %s", (unsigned long)round, why);
            for (uint64_t n = random_below(&dice, 8); n > 0; n--)
                random_transaction(map, &dice, keys, VALUE_BYTES_MAX, 1 + (unsigned)random_below(&dice, 300));
            kv_lmdb()->close(map);
        }
        ck_assert_msg(open_map(&map) == 0, "round %lu: %s", (unsigned long)round, why);
        kv_lmdb()->close(map);
        unlink(path);
    }
}

/* _i: 0 = the size in a meta page; 1 = the free space of every other page, where LMDB would write its next node */
TEST_LOOP(page_that_goes_bad_in_an_open_map_fails_the_next_write, 0, 2)
{
    enum { LAST_PAGE_AT = 136, UPPER_AT = 14 };
    const struct kv *kv = kv_lmdb();
    struct kv_map *map = NULL;
    struct random dice;
    random_seed(&dice, 1);
    ck_assert_int_eq(open_map(&map), 0);
    random_transaction(map, &dice, 100, 100, 100);

    int fd = open(path, O_WRONLY);
    for (size_t page = _i == 0 ? 0 : 2; page < (_i == 0 ? 2 : 16); page++)
        ck_assert_int_eq(pwrite(fd, "\xf0\xff", 2, (off_t)(page * page_bytes + (_i == 0 ? LAST_PAGE_AT : UPPER_AT))),
                         2);
    close(fd);

    struct kv_txn *txn = NULL;
    int rc = kv->grow(map, page_bytes, 0);
    if (rc == 0) rc = kv->begin_write(map, &txn);
    if (rc == 0) rc = kv->put(txn, 1, 1000, value_bytes, 100);
    ck_assert_int_eq(rc, LOCKSTEP_ECORRUPT);
    kv->abort(txn);
    kv->close(map);
}

/* How much of data.mdb is resident in this process. */
static unsigned long resident_kib(void)
{
    char line[512];
    unsigned long kib = ULONG_MAX;
    FILE *maps = fopen("/proc/self/smaps", "r");
    while (fgets(line, sizeof line, maps) != NULL && strstr(line, "/data.mdb\n") == NULL) continue;
    while (fgets(line, sizeof line, maps) != NULL && sscanf(line, "Rss: %lu", &kib) != 1) continue;
    fclose(maps);
    return kib;
}

TEST(erased_values_do_not_stay_resident)
{
    const struct kv *kv = kv_lmdb();
    struct kv_map *map = NULL;
    struct kv_txn *txn = NULL;
    ck_assert_int_eq(open_map(&map), 0);
    ck_assert_int_eq(kv->grow(map, MAP_BYTES / 8, 0), 0);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    for (uint64_t key = 0; key < 100; key++) ck_assert_int_eq(kv->put(txn, 1, key, value_bytes, VALUE_BYTES_MAX), 0);
    ck_assert_int_eq(kv->commit(txn), 0);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    for (uint64_t key = 0; key < 100; key++) ck_assert_int_eq(kv->erase(txn, 1, key), 0);
    ck_assert_int_eq(kv->commit(txn), 0);
    ck_assert_uint_eq(resident_kib(), 0);
    kv->close(map);
}

TEST(deep_map_is_taken)
{
    const struct kv *kv = kv_lmdb();
    struct kv_map *map = NULL;
    struct kv_txn *txn = NULL;
    ck_assert_int_eq(open_map(&map), 0);
    ck_assert_int_eq(kv->grow(map, MAP_BYTES / 2, 0), 0);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    for (uint64_t key = 0; key < 40000; key++) ck_assert_int_eq(kv->put(txn, 1, key * 3, value_bytes, 300), 0);
    ck_assert_int_eq(kv->commit(txn), 0); /* 3,000 leaves: three levels */
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    for (uint64_t key = 0; key < 39000; key++) ck_assert_int_eq(kv->erase(txn, 1, key * 3), 0);
    ck_assert_int_eq(kv->commit(txn), 0); /* one list of free pages, over several pages */
    kv->close(map);
    ck_assert_msg(open_map(&map) == 0, "%s", why);
    kv->close(map);
}

/* --- corruption --- */

static uint8_t whole[FILE_BYTES_MAX];
static size_t whole_bytes; /* the length of the written part */
static int fd;

struct content {
    uint64_t keys, sum;
};

static struct content read_all(struct kv_map *map)
{
    const struct kv *kv = kv_lmdb();
    struct kv_txn *txn = NULL;
    struct content content = {0};
    ck_assert_int_eq(kv->begin_read(map, &txn), 0);
    for (uint32_t table = 0; table < TABLES; table++) {
        uint64_t key;
        int rc = kv->first(txn, table, &key);
        while (rc == 0) {
            const void *value;
            size_t bytes;
            ck_assert_int_eq(kv->get(txn, table, key, &value, &bytes), 0);
            for (size_t i = 0; i < bytes; i++) content.sum += ((const uint8_t *)value)[i];
            content.sum += bytes * 1000003;
            content.sum += (key + 1) * (table + 1);
            content.keys++;
            rc = key == UINT64_MAX ? LOCKSTEP_ENOTFOUND : kv->seek(txn, table, key + 1, &key);
        }
        ck_assert_int_eq(rc, LOCKSTEP_ENOTFOUND);
    }
    kv->abort(txn);
    return content;
}

static struct content older; /* of the small map, before its last transaction */

/* Make a small map with a branch, leaves, a large value, names, and free pages of several transactions. */
static void small_map(void)
{
    struct random dice;
    struct kv_map *map = NULL;
    struct kv_txn *txn = NULL;
    const struct kv *kv = kv_lmdb();
    random_seed(&dice, 7);
    for (size_t i = 0; i < sizeof value_bytes; i++) value_bytes[i] = (uint8_t)(i * 7);
    ck_assert_int_eq(open_map(&map), 0);
    for (int n = 0; n < 4; n++) random_transaction(map, &dice, 60, 300, 50);
    older = read_all(map);
    ck_assert_int_eq(kv->begin_write(map, &txn), 0);
    ck_assert_int_eq(kv->put(txn, 2, 1000, value_bytes, 5000), 0);
    ck_assert_int_eq(kv->commit(txn), 0);
    kv->close(map);
    fd = open(path, O_RDWR | O_CLOEXEC);
    ssize_t n = pread(fd, whole, sizeof whole, 0);
    ck_assert_int_gt(n, 8 * (ssize_t)page_bytes);
    whole_bytes = (size_t)n;
    while (whole[whole_bytes - 1] == 0) whole_bytes--;
    whole_bytes = (whole_bytes + page_bytes - 1) / page_bytes * page_bytes;
}

static void restore(void)
{
    ck_assert_int_eq(pwrite(fd, whole, whole_bytes, 0), (ssize_t)whole_bytes);
    ck_assert_int_eq(ftruncate(fd, (off_t)whole_bytes), 0);
}

/* Open a corrupt map. Returns false if the corruption is reported; else the map must survive reads and writes. */
static bool open_corrupt(struct content *ret)
{
    struct kv_map *map = NULL;
    struct random dice;
    int rc = open_map(&map);
    if (rc != 0) {
        ck_assert_msg(rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EVERSION, "%d %s", rc, why);
        ck_assert_ptr_nonnull(strstr(why, path));
        return false;
    }
    *ret = read_all(map);
    random_seed(&dice, 11);
    for (int n = 0; n < 2; n++) random_transaction(map, &dice, 100, 6000, 40);
    kv_lmdb()->close(map);
    ck_assert_msg(open_map(&map) == 0, "%s", why);
    kv_lmdb()->close(map);
    return true;
}

enum flip { FLIP_NAMED, FLIP_HARMLESS, FLIP_IN_CONTENT, FLIP_OLDER_MAP, FLIP_KINDS };

/* The transaction numbers of the two meta pages decide which page is in force. */
static bool is_in_transaction_number(uint64_t bit)
{
    return bit / 8 < 2 * page_bytes && bit / 8 % page_bytes / sizeof(uint64_t) == TRANSACTION_AT / sizeof(uint64_t);
}

static enum flip bit_flip(uint64_t bit, struct content good)
{
    struct content now;
    uint8_t byte = (uint8_t)(whole[bit / 8] ^ (1u << bit % 8));
    ck_assert_int_eq(pwrite(fd, &byte, 1, (off_t)(bit / 8)), 1);
    if (!open_corrupt(&now)) {
        ck_assert_int_eq(pwrite(fd, &whole[bit / 8], 1, (off_t)(bit / 8)), 1);
        return FLIP_NAMED;
    }
    restore();
    /* J3: the journal still has what the last transaction added, see test_storage.c. */
    if (is_in_transaction_number(bit) && now.keys == older.keys && now.sum == older.sum) return FLIP_OLDER_MAP;
    /* Count and order of the keys are intact. The map's user checks the contents of keys and values. */
    ck_assert_msg(now.keys == good.keys, "bit %lu of page %lu", (unsigned long)(bit % (page_bytes * 8)),
                  (unsigned long)(bit / (page_bytes * 8)));
    return now.sum == good.sum ? FLIP_HARMLESS : FLIP_IN_CONTENT;
}

TEST(no_flipped_bit_sends_a_reader_or_a_writer_astray) /* T54 */
{
    small_map();
    struct content good;
    ck_assert(open_corrupt(&good));
    restore();
    bool full = getenv("LOCKSTEP_FULL") != NULL;
    unsigned long flips[FLIP_KINDS] = {0};
    uint64_t step = full ? 1 : 331;
    if (!full && getenv("LOCKSTEP_SHORT") != NULL) step = 3307;
    uint64_t first = unit_seed(0) % step;
    for (uint64_t bit = 0; bit < whole_bytes * 8; bit++)
        if (bit % step == first || is_in_transaction_number(bit)) flips[bit_flip(bit, good)]++;
    printf("%zu pages: %lu flipped bits named, %lu in keys and values, %lu harmless, %lu gave the older map\n",
           whole_bytes / page_bytes, flips[FLIP_NAMED], flips[FLIP_IN_CONTENT], flips[FLIP_HARMLESS],
           flips[FLIP_OLDER_MAP]);
    ck_assert_uint_gt(flips[FLIP_NAMED], 0);
    ck_assert_uint_gt(flips[FLIP_IN_CONTENT], 0);
    ck_assert_uint_eq(flips[FLIP_OLDER_MAP], 2); /* one bit in each meta page */
    close(fd);
}

TEST(no_corruption_sends_a_reader_or_a_writer_astray) /* T54 */
{
    small_map();
    uint64_t seed = unit_seed(0xdead), named = 0, rounds = unit_rounds(400);
    struct content now;
    for (uint64_t round = 0; round < rounds; round++) {
        struct random dice;
        random_seed(&dice, seed + round);
        uint8_t noise[PAGE_BYTES_MAX];
        for (size_t i = 0; i < page_bytes; i++) noise[i] = (uint8_t)random_below(&dice, 256);
        for (uint64_t n = 1 + random_below(&dice, 3); n > 0; n--) {
            uint64_t page = random_below(&dice, whole_bytes / page_bytes),
                     other = random_below(&dice, whole_bytes / page_bytes);
            switch (random_below(&dice, 4)) {
            case 0: /* some bytes of a page's header or pointers */
                ck_assert_int_gt(pwrite(fd, noise, 1 + random_below(&dice, 16),
                                        (off_t)(page * page_bytes + random_below(&dice, 200))),
                                 0);
                break;
            case 1: /* a sector */
                ck_assert_int_eq(pwrite(fd, noise, 512, (off_t)(page * page_bytes + 512 * random_below(&dice, 8))),
                                 512);
                break;
            case 2: /* a misplaced page with the right page number, as a stale page would have */
                memcpy(noise, whole + other * page_bytes, page_bytes);
                memcpy(noise, &page, sizeof page);
                ck_assert_int_eq(pwrite(fd, noise, page_bytes, (off_t)(page * page_bytes)), (ssize_t)page_bytes);
                break;
            default: /* a truncated file */
                ck_assert_int_eq(ftruncate(fd, (off_t)(page * page_bytes + random_below(&dice, page_bytes))), 0);
            }
        }
        named += !open_corrupt(&now);
        restore();
    }
    printf("%lu of %lu corruptions named\n", (unsigned long)named, (unsigned long)rounds);
    ck_assert_uint_gt(named, 0);
    close(fd);
}
