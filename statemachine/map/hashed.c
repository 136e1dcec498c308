/* SPDX-License-Identifier: Apache-2.0 */
/* hashed.c - a hash table whose entries are sorted into runs. See hashed.h.
 *
 * The table uses linear probing, and never frees a slot. Its hash function has a secret seed. A key that would still
 * need too many probes is rejected, so even a client who knows the seed cannot make a search long (MS1).
 *
 * A stray write into a key (MS5) can give two entries the same key, or leave a run unsorted. Everything here must then
 * still terminate. The totals reveal the write at the flush.
 *
 * The first access to a huge page can take milliseconds, and hashed keys would reach all pages of a new table at once.
 * So no table begins with more than one, and the pages of its next size are touched one by one before it grows.
 *
 * Owns: the slots and the runs. The pairs belong to the arena.
 * Source: Knuth, TAOCP volume 3, 5.2.5 (radix sort), 5.4.1 (tournament trees) and 6.4 (linear probing); Fenwick, "A new
 * data structure for cumulative frequency tables" (1994). */
#include "statemachine/map/hashed.h"

#include <assert.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/prefetch.h"
#include "statemachine/map/huge_pages.h"
#include "statemachine/runtime/tree.h"

enum {
    HASHED_ENTRIES_MIN = 20, /* doubles with the slots, of which the entries fill up to five eighths */
    HASHED_SLOTS_MIN = 32,
    HASHED_ENTRIES_MAX = HASHED_RUNS_MAX * HASHED_RUN_KEYS_MAX,
    DROPPED_ENTRY_BYTES = 32,

    ENTRIES_PER_HUGE_PAGE = HUGE_PAGE_BYTES / sizeof(struct hashed_entry) / HASHED_SLOTS_MIN * HASHED_ENTRIES_MIN,
    ENTRIES_PER_TOUCH = 2048,

    SORT_KEY_BYTES = 7,
    INSERTION_SORT_ITEMS_MAX = 32,
    PAIRS_PREFETCHED = 8,
    SLOTS_PREFETCHED = 32,
};

static_assert(HASHED_RUN_KEYS_MAX <= INT16_MAX, "the weights of a run add up in 16 bits");
static_assert(sizeof(struct hashed_entry) == CACHE_LINE_BYTES / 4, "no entry spans two cache lines");

/* A place in the order of a run. */
struct hashed_position {
    uint32_t slot;   /* of the entry */
    int16_t weights; /* a node of the run's Fenwick tree */
};

struct hashed_sort_item {
    uint64_t sort_key;
    const struct pair *pair;
    uint32_t slot;
};

/* --- slots --- */

static uint32_t hashed_key_hash(const struct hashed *hashed, struct lockstep_bytes key)
{
    return (uint32_t)lsm_key_hash(hashed->options.seed, key);
}

static struct hashed_entry *hashed_slot_at(const struct hashed *hashed, uint32_t hash, uint32_t probe)
{
    return &hashed->slots[(hash + probe) & (hashed->slot_count - 1)];
}

static bool hashed_entry_is_sorted(const struct hashed *hashed, const struct hashed_entry *entry)
{
    return entry->run < hashed->run_count;
}

/* Put an entry into the first free slot, and note that in its position. false = that would take more than probes_max. */
static bool hashed_slot_insert(struct hashed *hashed, struct hashed_entry entry, uint32_t probes_max)
{
    const uint32_t first =
        hashed_entry_is_sorted(hashed, &entry) ? hashed->runs[entry.run].first : hashed->sorted_count;

    for (uint32_t probe = 0; probe < probes_max; probe++) {
        struct hashed_entry *slot = hashed_slot_at(hashed, entry.hash, probe);
        if (slot->is_used) continue;

        *slot = entry;
        hashed->positions[first + entry.position].slot = (uint32_t)(slot - hashed->slots);
        hashed->longest_probes = MAX(hashed->longest_probes, probe + 1);
        return true;
    }
    return false;
}

/* The capacity after the next growth, which at least doubles it. */
static uint32_t hashed_next_capacity(const struct hashed *hashed)
{
    const bool is_first = hashed->entry_capacity == 0;
    const uint32_t wanted = is_first ? MIN(hashed->expected_count, ENTRIES_PER_HUGE_PAGE) : hashed->expected_count;

    uint32_t capacity = MAX(2 * hashed->entry_capacity, HASHED_ENTRIES_MIN);
    while (capacity < wanted) capacity *= 2;
    return capacity;
}

static size_t hashed_next_slots_bytes(const struct hashed *hashed)
{
    return (size_t)hashed_next_capacity(hashed) / HASHED_ENTRIES_MIN * HASHED_SLOTS_MIN * sizeof *hashed->slots;
}

static bool hashed_allocate_next_slots(struct hashed *hashed)
{
    if (hashed->next_slots == NULL) hashed->next_slots = huge_pages_allocate(hashed_next_slots_bytes(hashed));
    return hashed->next_slots != NULL;
}

/* Touch one huge page of the next slots, if the table is about to grow. Page 0 comes last. */
static void hashed_prepare_growth(struct hashed *hashed)
{
    const size_t page = (hashed->entry_capacity - hashed->entry_count - 1) / ENTRIES_PER_TOUCH;
    if (page >= hashed_next_slots_bytes(hashed) / HUGE_PAGE_BYTES || !hashed_allocate_next_slots(hashed)) return;

    huge_pages_touch((uint8_t *)hashed->next_slots + page * HUGE_PAGE_BYTES);
}

static bool hashed_grow_slots(struct hashed *hashed)
{
    struct hashed_entry *old_slots = hashed->slots;
    const uint32_t old_count = hashed->slot_count;
    const uint32_t count = (uint32_t)(hashed_next_slots_bytes(hashed) / sizeof *old_slots);
    if (!hashed_allocate_next_slots(hashed)) return false;

    /* If the first access were a read, the kernel would have to provide its huge page of zeros, too. */
    if (old_count == 0 && count * sizeof *old_slots == HUGE_PAGE_BYTES) huge_pages_touch(hashed->next_slots);

    hashed->slots = hashed->next_slots;
    hashed->next_slots = NULL;
    hashed->slot_count = count;
    hashed->longest_probes = 0;
    for (uint32_t i = 0; i < old_count; i++)
        if (old_slots[i].pair != NULL) (void)hashed_slot_insert(hashed, old_slots[i], count);

    huge_pages_free(old_slots, old_count * sizeof *old_slots);
    return true;
}

/* After a failure, some arrays are merely larger than necessary. */
static bool hashed_grow(struct hashed *hashed)
{
    const uint32_t capacity = hashed_next_capacity(hashed);
    hashed->found = NULL;

    struct hashed_position *positions = realloc(hashed->positions, capacity * sizeof *positions);
    if (positions == NULL) return false;
    hashed->positions = positions;

    const size_t item_count = 2 * (size_t)MIN(capacity, hashed->options.run_keys);
    struct hashed_sort_item *items = realloc(hashed->sort_items, item_count * sizeof *items);
    if (items == NULL) return false;
    hashed->sort_items = items;

    if (!hashed_grow_slots(hashed)) return false;
    hashed->entry_capacity = capacity;
    return true;
}

/* --- lookups --- */

static bool hashed_entry_has_key(const struct hashed_entry *entry, struct lockstep_bytes key)
{
    const struct pair *pair = entry->pair;
    return pair != NULL && pair->key_bytes == key.count && memcmp(pair->bytes, key.at, key.count) == 0;
}

bool hashed_has_found(const struct hashed *hashed, struct lockstep_bytes key)
{
    return hashed->found != NULL && hashed_entry_has_key(hashed->found, key);
}

struct hashed_entry *hashed_find(struct hashed *hashed, struct lockstep_bytes key)
{
    if (hashed->entry_count == 0 || key.count > HASHED_KEY_BYTES_MAX) return NULL;

    /* A change looks its key up twice, and often follows a get. */
    if (hashed_has_found(hashed, key)) return hashed->found;
    hashed->found = NULL;

    const uint32_t hash = hashed_key_hash(hashed, key);
    for (uint32_t probe = 0; probe < hashed->longest_probes; probe++) {
        struct hashed_entry *slot = hashed_slot_at(hashed, hash, probe);
        if (!slot->is_used) break;
        if (slot->hash != hash || !hashed_entry_has_key(slot, key)) continue;

        hashed->found = slot;
        break;
    }
    return hashed->found;
}

void hashed_prefetch_slot(const struct hashed *hashed, struct lockstep_bytes key)
{
    if (hashed->entry_count == 0 || key.count > HASHED_KEY_BYTES_MAX) return;

    __builtin_prefetch(hashed_slot_at(hashed, hashed_key_hash(hashed, key), 0));
}

/* The pair of the first entry with this hash, or NULL. Does not read it. */
static const struct pair *hashed_guess(const struct hashed *hashed, uint32_t hash)
{
    for (uint32_t probe = 0; probe < hashed->longest_probes; probe++) {
        const struct hashed_entry *slot = hashed_slot_at(hashed, hash, probe);
        if (!slot->is_used) break;
        if (slot->hash == hash) return slot->pair;
    }
    return NULL;
}

static void hashed_prefetch_pair(const struct pair *pair)
{
    __builtin_prefetch(pair);
    __builtin_prefetch((const void *)((uintptr_t)pair + CACHE_LINE_BYTES));
}

/* A search reads a slot, and then a pair. All searches take each of these steps together. */
void hashed_prefetch(const struct hashed *hashed, const struct lockstep_bytes *keys, size_t count, bool *is_likely)
{
    uint32_t hashes[TREE_PREFETCH_KEYS_MAX];
    lk_assert(count <= TREE_PREFETCH_KEYS_MAX);
    if (hashed->entry_count == 0) return;

    for (size_t i = 0; i < count; i++) hashes[i] = hashed_key_hash(hashed, keys[i]);
    for (size_t i = 0; i < count; i++) __builtin_prefetch(hashed_slot_at(hashed, hashes[i], 0));

    for (size_t i = 0; i < count; i++) {
        const struct pair *pair = hashed_guess(hashed, hashes[i]);
        if (pair == NULL) continue;

        hashed_prefetch_pair(pair);
        is_likely[i] = true;
    }
}

/* --- changes --- */

static uint64_t hashed_vacant_bytes(const struct pair *key)
{
    return key->key_bytes + LOCKSTEP_STATE_OVERHEAD_BYTES;
}

/* Take an entry's record out of the totals, and return its pair. If the entry is vacant, free its key instead. */
static struct pair *hashed_entry_release(struct hashed *hashed, const struct hashed_entry *entry)
{
    if (entry->is_vacant) {
        hashed->idle_bytes -= hashed_vacant_bytes(entry->pair);
        pair_arena_free(hashed->arena, entry->pair);
        return NULL;
    }

    tree_totals_subtract(&hashed->totals[entry->weight - LSM_DELETED], entry->pair);
    return entry->pair;
}

bool hashed_add(struct hashed *hashed, struct pair *pair, int8_t weight)
{
    const uint32_t number = hashed->entry_count;
    if (pair->key_bytes > HASHED_KEY_BYTES_MAX) return false;
    if (hashed->run_count == HASHED_RUNS_MAX || number == HASHED_ENTRIES_MAX) return false;
    if (number == hashed->entry_capacity && !hashed_grow(hashed)) return false;
    if (number % ENTRIES_PER_TOUCH == 0) hashed_prepare_growth(hashed);

    const struct hashed_entry entry = {
        .pair = pair,
        .hash = hashed_key_hash(hashed, pair_key(pair)),
        .position = (uint16_t)(number - hashed->sorted_count),
        .run = hashed->run_count % HASHED_RUNS_MAX,
        .weight = weight,
        .is_used = true,
    };
    if (!hashed_slot_insert(hashed, entry, hashed->options.probes_max)) return false;

    hashed->entry_count++;
    tree_totals_add(&hashed->totals[weight - LSM_DELETED], pair);

    if (hashed->entry_count - hashed->sorted_count == hashed->options.run_keys) hashed_sort(hashed);
    return true;
}

/* Keep the sums of a sorted entry's run up to date. */
static void hashed_entry_add_weight(struct hashed *hashed, const struct hashed_entry *entry, int difference)
{
    const struct hashed_run *run = &hashed->runs[entry->run];
    struct hashed_position *positions = hashed->positions + run->first;

    for (uint32_t i = entry->position; i < run->count; i |= i + 1)
        positions[i].weights = (int16_t)(positions[i].weights + difference);
}

bool hashed_replace(struct hashed *hashed, struct hashed_entry *entry, struct pair *pair, int8_t weight,
                    struct pair **ret_old)
{
    const bool is_vacant = pair == NULL;

    /* The run still needs the key, but the old pair leaves. */
    if (is_vacant) {
        pair = pair_arena_allocate(hashed->arena, entry->pair->key_bytes, 0);
        if (pair == NULL) return false;

        memcpy(pair->bytes, entry->pair->bytes, pair->key_bytes);
        weight = 0;
        hashed->idle_bytes += hashed_vacant_bytes(pair);
    } else {
        tree_totals_add(&hashed->totals[weight - LSM_DELETED], pair);
    }

    const bool is_sorted = hashed_entry_is_sorted(hashed, entry);
    if (is_sorted && weight != entry->weight) hashed_entry_add_weight(hashed, entry, weight - entry->weight);

    *ret_old = hashed_entry_release(hashed, entry);
    entry->pair = pair;
    entry->weight = weight;
    entry->is_vacant = is_vacant;
    return true;
}

/* --- sorting --- */

/* The next SORT_KEY_BYTES of a key, filled up with zeros, and then the number of bytes that were left, up to one more
 * than that. Keys that agree before `offset` compare like these numbers, unless the numbers are equal. */
static uint64_t hashed_sort_key(const struct pair *pair, size_t offset)
{
    const size_t left_bytes = MIN(pair->key_bytes - offset, SORT_KEY_BYTES + 1);
    return (tree_key_head(pair_key(pair), offset) & ~(uint64_t)UINT8_MAX) | left_bytes;
}

static void hashed_insertion_sort(struct hashed_sort_item *items, size_t count)
{
    for (size_t i = 1; i < count; i++) {
        const struct hashed_sort_item item = items[i];
        size_t place = i;
        for (; place > 0 && items[place - 1].sort_key > item.sort_key; place--) items[place] = items[place - 1];
        items[place] = item;
    }
}

/* A stable counting sort by one byte of the sort keys. */
static void hashed_sort_by_byte(const struct hashed_sort_item *from, struct hashed_sort_item *to, size_t count,
                                unsigned shift)
{
    uint32_t next[UINT8_MAX + 1] = {0};
    for (size_t i = 0; i < count; i++) next[(uint8_t)(from[i].sort_key >> shift)]++;

    uint32_t start = 0;
    for (unsigned byte = 0; byte <= UINT8_MAX; byte++) {
        const uint32_t with_byte = next[byte];
        next[byte] = start;
        start += with_byte;
    }

    for (size_t i = 0; i < count; i++) to[next[(uint8_t)(from[i].sort_key >> shift)]++] = from[i];
}

/* Sort by the least significant byte first, and skip the bytes in which all sort keys agree. */
static void hashed_radix_sort(struct hashed_sort_item *items, struct hashed_sort_item *spare, size_t count)
{
    uint64_t differing_bits = 0;
    for (size_t i = 1; i < count; i++) differing_bits |= items[i].sort_key ^ items[0].sort_key;

    struct hashed_sort_item *sorted = items;
    for (unsigned shift = 0; shift < 64; shift += 8) {
        if ((uint8_t)(differing_bits >> shift) == 0) continue;

        struct hashed_sort_item *other = sorted == items ? spare : items;
        hashed_sort_by_byte(sorted, other, count, shift);
        sorted = other;
    }

    if (sorted != items) memcpy(items, sorted, count * sizeof *items);
}

/* Sort items whose keys agree before `offset`. */
static void hashed_sort_items(struct hashed_sort_item *items, struct hashed_sort_item *spare, size_t count,
                              size_t offset)
{
    for (size_t i = 0; i < count; i++) {
        if (i + 2 * PAIRS_PREFETCHED < count) __builtin_prefetch(items[i + 2 * PAIRS_PREFETCHED].pair->bytes + offset);
        items[i].sort_key = hashed_sort_key(items[i].pair, offset);
    }

    if (count <= INSERTION_SORT_ITEMS_MAX)
        hashed_insertion_sort(items, count);
    else
        hashed_radix_sort(items, spare, count);

    /* The following bytes decide among equal sort keys. */
    for (size_t start = 0, end; start < count; start = end) {
        const uint64_t sort_key = items[start].sort_key;
        for (end = start + 1; end < count && items[end].sort_key == sort_key;) end++;

        const bool has_more_bytes = (uint8_t)sort_key > SORT_KEY_BYTES;
        if (end - start > 1 && has_more_bytes)
            hashed_sort_items(items + start, spare, end - start, offset + SORT_KEY_BYTES);
    }
}

void hashed_sort(struct hashed *hashed)
{
    const uint32_t first = hashed->sorted_count;
    const uint32_t count = hashed->entry_count - first;
    if (count == 0) return;
    lk_assert(hashed->run_count < HASHED_RUNS_MAX);

    struct hashed_position *positions = hashed->positions + first;
    struct hashed_sort_item *items = hashed->sort_items;
    for (uint32_t i = 0; i < count; i++) {
        if (i + SLOTS_PREFETCHED < count) __builtin_prefetch(&hashed->slots[positions[i + SLOTS_PREFETCHED].slot]);
        items[i] = (struct hashed_sort_item){.pair = hashed->slots[positions[i].slot].pair, .slot = positions[i].slot};
    }

    hashed_sort_items(items, items + count, count, 0);

    for (uint32_t i = 0; i < count; i++) {
        if (i + SLOTS_PREFETCHED < count) __builtin_prefetch(&hashed->slots[items[i + SLOTS_PREFETCHED].slot], 1);

        struct hashed_entry *entry = &hashed->slots[items[i].slot];
        entry->position = (uint16_t)i;
        positions[i] = (struct hashed_position){items[i].slot, entry->weight};
    }

    /* Build the Fenwick tree in linear time: each node adds itself to its parent. */
    for (uint32_t i = 0; i < count; i++) {
        const uint32_t parent = i | (i + 1);
        if (parent < count) positions[parent].weights = (int16_t)(positions[parent].weights + positions[i].weights);
    }

    hashed->runs[hashed->run_count++] = (struct hashed_run){.first = first, .count = count};
    hashed->sorted_count = hashed->entry_count;
}

/* --- runs --- */

static struct hashed_entry *hashed_run_entry(const struct hashed *hashed, const struct hashed_run *run,
                                             uint32_t position)
{
    return &hashed->slots[hashed->positions[run->first + position].slot];
}

const struct hashed_entry *hashed_run_at(const struct hashed *hashed, unsigned run, uint64_t position)
{
    if (position >= hashed->runs[run].count) return NULL;
    return hashed_run_entry(hashed, &hashed->runs[run], (uint32_t)position);
}

uint32_t hashed_run_seek(struct hashed *hashed, unsigned number, struct lockstep_bytes key)
{
    enum { NEIGHBOURS = 2 };
    struct hashed_run *run = &hashed->runs[number];
    uint32_t low = 0;
    uint32_t high = run->count;

    /* A scan's step passes one entry at most, so try the previous result and its neighbours before bisecting. */
    uint32_t position = MIN(run->last_seek, run->count - 1);
    for (unsigned tries = 0; low < high; tries++) {
        const bool is_before = tree_compare_keys(pair_key(hashed_run_entry(hashed, run, position)->pair), key) < 0;
        if (is_before)
            low = position + 1;
        else
            high = position;

        const uint32_t neighbour = is_before ? low : high - 1;
        position = tries < NEIGHBOURS ? neighbour : (low + high) / 2;
    }

    run->last_seek = low;
    return low;
}

bool hashed_has_prefix(struct hashed *hashed, struct lockstep_bytes prefix)
{
    for (unsigned run = 0; run < hashed->run_count; run++) {
        const struct hashed_entry *entry = hashed_run_at(hashed, run, hashed_run_seek(hashed, run, prefix));
        if (entry == NULL || entry->pair->key_bytes < prefix.count) continue;
        if (memcmp(entry->pair->bytes, prefix.at, prefix.count) == 0) return true;
    }
    return false;
}

int64_t hashed_run_weight(const struct hashed *hashed, unsigned run, uint32_t count)
{
    const struct hashed_position *positions = hashed->positions + hashed->runs[run].first;
    int64_t weight = 0;

    for (; count > 0; count &= count - 1) weight += positions[count - 1].weights;
    return weight;
}

const struct hashed_entry *hashed_last(const struct hashed *hashed)
{
    lk_assert(hashed->sorted_count == hashed->entry_count);
    if (hashed->run_count == 0) return NULL;

    const struct hashed_run *run = &hashed->runs[hashed->run_count - 1];
    return hashed_run_entry(hashed, run, run->count - 1);
}

void hashed_drop_last(struct hashed *hashed)
{
    /* No node of a Fenwick tree depends on a later position, so a run can simply get shorter. */
    struct hashed_run *run = &hashed->runs[hashed->run_count - 1];
    struct hashed_entry *entry = hashed_run_entry(hashed, run, --run->count);
    (void)hashed_entry_release(hashed, entry);
    entry->pair = NULL;
    hashed->idle_bytes += DROPPED_ENTRY_BYTES;

    if (run->count == 0) hashed->run_count--;
    if (hashed->run_count > 0) return;

    /* Start afresh, but keep the totals: what remains in them is the trace of a stray write (MS5). */
    struct hashed empty;
    hashed_open(&empty, hashed->options, hashed->arena, 0);
    memcpy(empty.totals, hashed->totals, sizeof empty.totals);
    hashed_close(hashed);
    *hashed = empty;
}

/* --- merging the runs --- */

static void hashed_cursor_advance(struct hashed_cursor *cursor, unsigned number)
{
    const struct hashed *hashed = cursor->hashed;
    struct hashed_cursor_run *run = &cursor->runs[number];
    const uint32_t position = run->next_position++;

    run->entry = number < hashed->run_count ? hashed_run_at(hashed, number, position) : NULL;
    if (run->entry == NULL) {
        memset(run->heads, UINT8_MAX, sizeof run->heads);
        return;
    }

    const struct lockstep_bytes key = pair_key(run->entry->pair);
    run->heads[0] = tree_key_head(key, 0);
    run->heads[1] = tree_key_head(key, MIN(key.count, sizeof run->heads[0]));

    /* An entry must be in the CPU cache before its pair can be prefetched. */
    const struct hashed_entry *far = hashed_run_at(hashed, number, position + 2 * PAIRS_PREFETCHED);
    const struct hashed_entry *near = hashed_run_at(hashed, number, position + PAIRS_PREFETCHED);
    if (far != NULL) __builtin_prefetch(far);
    if (near != NULL) hashed_prefetch_pair(near->pair);
}

static bool hashed_cursor_run_is_before(const struct hashed_cursor_run *a, const struct hashed_cursor_run *b)
{
    /* The result is unpredictable, so avoid branches unless the heads are equal. */
    const int first = (a->heads[0] > b->heads[0]) - (a->heads[0] < b->heads[0]);
    const int second = (a->heads[1] > b->heads[1]) - (a->heads[1] < b->heads[1]);
    const int order = 2 * first + second;
    if (order != 0) return order < 0;

    if (a->entry == NULL || b->entry == NULL) return a->entry != NULL;
    return tree_compare_keys(pair_key(a->entry->pair), pair_key(b->entry->pair)) < 0;
}

/* Decide which of a node's two children has the lower key. */
static void hashed_cursor_play(struct hashed_cursor *cursor, unsigned node)
{
    const uint8_t *children = &cursor->winners[2 * node];
    const bool second_wins = hashed_cursor_run_is_before(&cursor->runs[children[1]], &cursor->runs[children[0]]);
    cursor->winners[node] = children[second_wins];
}

void hashed_cursor_open(struct hashed_cursor *cursor, const struct hashed *hashed)
{
    lk_assert(hashed->sorted_count == hashed->entry_count);
    *cursor = (struct hashed_cursor){.hashed = hashed, .leaf_count = MAX(hashed->run_count, 1)};

    for (uint8_t number = 0; number < cursor->leaf_count; number++) {
        hashed_cursor_advance(cursor, number);
        cursor->winners[cursor->leaf_count + number] = number;
    }
    for (unsigned node = cursor->leaf_count - 1; node > 0; node--) hashed_cursor_play(cursor, node);
}

const struct hashed_entry *hashed_cursor_next(struct hashed_cursor *cursor)
{
    for (;;) {
        const unsigned winner = cursor->winners[1];
        const struct hashed_entry *entry = cursor->runs[winner].entry;
        if (entry == NULL) return NULL;

        hashed_cursor_advance(cursor, winner);
        for (unsigned node = (cursor->leaf_count + winner) / 2; node > 0; node /= 2) hashed_cursor_play(cursor, node);
        if (!entry->is_vacant) return entry;
    }
}

/* --- open and close --- */

void hashed_open(struct hashed *hashed, struct hashed_options options, struct pair_arena *arena,
                 uint32_t expected_count)
{
    lk_assert(options.run_keys > 0);
    lk_assert(options.run_keys <= HASHED_RUN_KEYS_MAX);

    *hashed = (struct hashed){.options = options, .arena = arena, .expected_count = expected_count};
}

void hashed_close(struct hashed *hashed)
{
    huge_pages_free(hashed->slots, hashed->slot_count * sizeof *hashed->slots);
    huge_pages_free(hashed->next_slots, hashed_next_slots_bytes(hashed));
    free(hashed->positions);
    free(hashed->sort_items);
}
