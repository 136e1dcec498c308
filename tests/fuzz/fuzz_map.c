/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_map.c - plays the input on a map with SSTables and on an array, which must give the same answers.
 * A step is a letter of STEPS with its arguments; any other byte stands for one of these letters. Scans stay open
 * across all steps, so that the map's cursors and gaps meet every kind of change. */
#include <stdlib.h>

#include "kit/sim/host/sim_disk.h"
#include "statemachine/map/map_internal.h"
#include "tests/fuzz/input.h"
#include "tests/support/map_store.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

/* Within a call: put, delete, put many, delete many, get, choose a scan, set its range, advance it, count, commit, roll
 * back. Between calls: begin or end a flush, take a snapshot without a flush, compact, restart. */
static const char STEPS[] = "pdPDgsrnc.!fzmx";

enum { SPACES = 3, FAMILIES = 4, FAMILY_KEYS = 64, KEYS = FAMILIES * FAMILY_KEYS, SCANS = 3, STEPS_MAX = 100 };

static struct key {
    uint8_t bytes[4];
    size_t count;
} keys[KEYS];

/* The value of each key; 0 = it is absent. */
static struct model {
    uint8_t values[SPACES][KEYS];
} model, committed;

static struct scan {
    unsigned space;
    struct lockstep_range range;
} scans[SCANS], *scan;

static struct input input;
static struct map *map;
static struct lockstep_map *interface;
static struct map_store store;

static void families_make(void)
{
    static const struct key prefixes[FAMILIES] = {{"", 1}, {"a/", 2}, {"ab/", 3}, {"\xff", 1}};

    for (size_t i = 0; i < KEYS; i++) {
        keys[i] = prefixes[i / FAMILY_KEYS];
        keys[i].bytes[keys[i].count++] = (uint8_t)(UINT8_MAX - FAMILY_KEYS + 1 + i % FAMILY_KEYS);
    }
}

static struct lockstep_bytes family_key(size_t number)
{
    return (struct lockstep_bytes){keys[number % KEYS].bytes, keys[number % KEYS].count};
}

static bool scan_has(size_t number)
{
    const struct lockstep_range *range = &scan->range;
    const struct lockstep_bytes key = family_key(number);
    const struct lockstep_bytes start = {key.at, range->prefix.count < key.count ? range->prefix.count : key.count};
    if (model.values[scan->space][number] == 0 || tree_compare_keys(start, range->prefix) != 0) return false;
    if (tree_compare_keys(key, range->from) < 0) return false;
    if (range->to.count > 0 && tree_compare_keys(key, range->to) >= 0) return false;

    const int order = tree_compare_keys(key, range->key);
    return range->key.count == 0 || (range->reverse ? order < 0 : order > 0);
}

static void value_check(struct lockstep_bytes value, uint8_t expected)
{
    lk_assert((value.at != nullptr) == (expected != 0));
    if (value.at == nullptr) return;

    lk_assert(value.count == 1);
    lk_assert(*(const uint8_t *)value.at == expected);
}

/* --- within a call. All steps use the keyspace of the current scan. --- */

static void play_one_key(size_t number, bool is_put)
{
    uint8_t *value = &model.values[scan->space][number % KEYS];
    if (is_put) {
        *value = (uint8_t)(*value % UINT8_MAX + 1);
        lk_assert(interface->put(interface, scan->space, family_key(number), (struct lockstep_bytes){value, 1}) == 0);
    } else {
        lk_assert(interface->remove(interface, scan->space, family_key(number)) ==
                  (*value != 0 ? 1 : LOCKSTEP_ENOTFOUND));
        *value = 0;
    }
}

static void play_many_keys(bool is_put)
{
    const size_t first = input_byte(&input);
    const size_t count = input_byte(&input);
    for (size_t i = 0; i < count; i++) play_one_key(first + i, is_put);
}

static void play_get(size_t number)
{
    value_check(interface->get(interface, scan->space, family_key(number)), model.values[scan->space][number]);
}

/* Two bits of `shape` say how much of a key is cut off. The highest number leaves nothing. */
static struct lockstep_bytes input_shaped_bound(unsigned shape)
{
    struct lockstep_bytes key = family_key(input_byte(&input));
    key.count = shape % 4 == 3 ? 0 : key.count - shape % 4;
    return key;
}

static void play_new_range(void)
{
    const unsigned shape = input_byte(&input);
    scan->space = (shape >> 7) + (unsigned)(scan - scans) % 2;
    scan->range = (struct lockstep_range){.reverse = (shape & 64) != 0};
    scan->range.prefix = input_shaped_bound(shape);
    scan->range.from = input_shaped_bound(shape >> 2);
    scan->range.to = input_shaped_bound(shape >> 4);
}

/* Returns the number of the key, or KEYS. */
static size_t scan_check_next(void)
{
    struct lockstep_range found = scan->range;
    const bool exists = interface->next(interface, scan->space, &found);

    for (size_t i = 0; i < KEYS; i++) {
        const size_t number = scan->range.reverse ? KEYS - 1 - i : i;
        if (!scan_has(number)) continue;

        lk_assert(exists);
        lk_assert(tree_compare_keys(found.key, family_key(number)) == 0);
        value_check(found.value, model.values[scan->space][number]);
        return number;
    }
    lk_assert(!exists);
    return KEYS;
}

/* A loop that advances or asks for the first key again, and may put or delete the key or one of its neighbours. */
static void play_loop(void)
{
    const unsigned how = input_byte(&input);
    const bool advances = (how & 1) != 0;
    const bool changes = (how & 2) != 0;
    const bool is_put = (how & 4) != 0;

    for (unsigned left = 1 + input_byte(&input) % 16U; left > 0; left--) {
        const size_t number = scan_check_next();
        if (number == KEYS) {
            scan->range.key = (struct lockstep_bytes){};
            return;
        }

        if (advances) scan->range.key = family_key(number);
        if (changes) play_one_key(number + KEYS + (how >> 3) % 5 - 2, is_put);
    }
}

static void play_count(void)
{
    uint64_t count = 0;
    for (size_t number = 0; number < KEYS; number++) count += scan_has(number) ? 1 : 0;
    lk_assert(interface->count(interface, scan->space, &scan->range) == count);
}

static void play_commit(void)
{
    lk_assert(interface->commit(interface) == 0);
    committed = model;
}

static void play_rollback(void)
{
    lk_assert(interface->rollback(interface) == 0);
    model = committed;
}

/* --- between calls --- */

static void host_ignore(void *)
{
}

static void host_on_failure(void *, uint64_t, int)
{
    abort();
}

static void host_open_map(void)
{
    static const struct lockstep_host host = {.progress = host_ignore};
    const struct map_env env = {.host = &host, .on_failure = host_on_failure, .on_reads = host_ignore};

    lk_assert(map_open(&env, &map) == 0);
    layers_use_tiny_hash_tables(map->layers, 1);
    interface = map_interface(map);
}

static void play_flush_step(void)
{
    play_commit();
    if (!map->is_flushing) {
        lk_assert(map_freeze(map, true) == 0);
        return;
    }

    map_store_write(&store, map);
    map_store_offer(&store, map, nullptr, FLUSH_STORED);
}

/* Seal the memtable without storing it, or drop the running flush. */
static void play_snapshot(void)
{
    play_commit();
    if (!map->is_flushing) lk_assert(map_freeze(map, false) == 0);

    map_thaw(map);
    if (map->is_flushing) map_store_offer(&store, map, nullptr, FLUSH_DROPPED);
}

static void play_compaction(void)
{
    play_commit();
    map_store_compact(&store, input_byte(&input) % 4);
    map_store_offer(&store, map, nullptr, FLUSH_NONE);
}

static void play_restart(void)
{
    if (store.count > LSM_TABLES_MAX / 8) map_store_compact(&store, 0);
    if (map->is_flushing) play_flush_step();
    play_flush_step();
    play_flush_step();

    const struct lsm_totals totals = map_all_totals(map);
    map_close(map);
    host_open_map();
    map_store_offer(&store, map, &totals, FLUSH_NONE);
}

static void play_letter(uint8_t byte)
{
    switch (byte != 0 && strchr(STEPS, byte) != nullptr ? (char)byte : STEPS[byte % strlen(STEPS)]) {
    case 'p': play_one_key(input_byte(&input), true); break;
    case 'd': play_one_key(input_byte(&input), false); break;
    case 'P': play_many_keys(true); break;
    case 'D': play_many_keys(false); break;
    case 'g': play_get(input_byte(&input)); break;
    case 's': scan = &scans[input_byte(&input) % SCANS]; break;
    case 'r': play_new_range(); break;
    case 'n': play_loop(); break;
    case 'c': play_count(); break;
    case '.': play_commit(); break;
    case '!': play_rollback(); break;
    case 'f': play_flush_step(); break;
    case 'z': play_snapshot(); break;
    case 'm': play_compaction(); break;
    default: play_restart(); break;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    struct sim_disk *disk = sim_disk_open(1);
    store = (struct map_store){.disk = sim_disk(disk), .directory = "state", .is_tiny = true};
    input = (struct input){bytes, count};
    model = (struct model){};
    committed = model;
    memset(scans, 0, sizeof scans);
    scan = scans;
    families_make();
    host_open_map();

    for (unsigned step = 0; step < STEPS_MAX && input.left > 0; step++) play_letter(input_byte(&input));
    for (scan = scans; scan < scans + SCANS; scan++) (void)scan_check_next();

    map_close(map);
    sim_disk_close(disk);
    return 0;
}
