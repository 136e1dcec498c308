/* SPDX-License-Identifier: Apache-2.0 */
/* reader.c - reads an SSTable. See sstable.h and format.h.
 *
 * A reader keeps its last path through the B+tree, and a mapped table also caches inner blocks. Those are private
 * copies, which are checked once. The kernel may evict a mapped page and read it again, so bytes in the mapping are
 * checked each time they are returned.
 * No size or offset from the file is trusted, even under a valid checksum. */
#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "base/prefetch.h"
#include "lockstep/errors.h"
#include "storage/lsm/format.h"

enum {
    PAGE_BYTES = 4096,
    SCAN_READS_MIN = 16, /* so many adjacent leaves or large pairs in a row are taken for a scan */
    CELL_PREFETCH_BYTES = 3 * CACHE_LINE_BYTES,

    CACHE_SETS_MAX = 256, /* a table's cache takes up to 2 MiB */
    CACHE_WAYS = 4,
    CACHED_BLOCK_BYTES_MAX = 2 * SSTABLE_BLOCK_BYTES - 256,
};

struct reader_block {
    struct sstable_child place;
    unsigned count;                          /* 0 = no block is loaded */
    uint16_t cells[SSTABLE_BLOCK_CELLS_MAX]; /* their offsets in `bytes` */
    _Alignas(struct pair) uint8_t bytes[];
};
static_assert(SSTABLE_BLOCK_BYTES_MAX <= UINT16_MAX, "an offset in a block has 16 bits");

/* The cached blocks whose offsets have the same hash, the most recently used first. */
struct reader_cache_set {
    struct reader_cache_way {
        uint64_t offset;
        struct reader_block *block; /* or NULL */
    } ways[CACHE_WAYS];
};

struct reader_index {
    struct lsm_key first_key;
    struct sstable_index place;
};

/* Where the lookup of a key begins. */
struct reader_probe {
    const struct sstable_index *index; /* NULL = the key comes before all records */
    uint32_t line;
    struct sstable_hash hash;
    const struct sstable_filter_line *filter; /* NULL = the file has no filters */
};

/* Bytes of a buffered table. */
struct reader_window {
    struct buffer bytes;
    uint64_t offset;
};

/* The latest reads of one kind from a mapped table. */
struct reader_scan {
    uint64_t start, end; /* of the last one */
    unsigned adjacent_count;
    uint64_t ahead_group; /* around which the last read-ahead was */
};

struct sstable {
    const struct disk *disk;
    struct sstable_footer footer;

    const uint8_t *mapping; /* NULL = the table is buffered */
    struct disk_file *file;
    struct reader_window leaves, others;

    uint8_t *list; /* holds the keys of `indexes` */
    struct reader_index *indexes;

    struct reader_probe probe; /* from sstable_find_begin() */

    struct reader_block *path[SSTABLE_HEIGHT_MAX]; /* the leaf first, the root last */
    struct reader_cache_set *cache;                /* NULL until the first search */
    size_t cache_set_count;                        /* 0 = nothing is cached */
    struct reader_scan leaf_scan, pair_scan;
};

/* --- bytes --- */

static bool reader_has_range(const struct sstable *table, uint64_t offset, uint64_t bytes)
{
    const uint64_t file_bytes = table->footer.info.file_bytes;
    return offset % _Alignof(struct pair) == 0 && offset <= file_bytes && bytes <= file_bytes - offset;
}

static int reader_fill_window(struct sstable *table, struct reader_window *window, uint64_t offset, size_t bytes)
{
    buffer_clear(&window->bytes);
    uint8_t *to = buffer_claim(&window->bytes, bytes);
    if (to == NULL) return LOCKSTEP_ENOMEM;

    size_t read_bytes;
    int rc = table->disk->pread(table->file, to, bytes, offset, &read_bytes);
    if (rc != 0) return rc == LOCKSTEP_EIO ? LOCKSTEP_ECORRUPT : rc;
    if (read_bytes != bytes) return LOCKSTEP_ECORRUPT;

    buffer_commit(&window->bytes, bytes);
    window->offset = offset;
    return 0;
}

/* Get unchecked bytes. Those of a buffered table stay valid until the window is used again. */
static int reader_view(struct sstable *table, struct reader_window *window, uint64_t offset, uint64_t bytes,
                       const uint8_t **ret)
{
    if (!reader_has_range(table, offset, bytes)) return LOCKSTEP_ECORRUPT;
    if (table->mapping != NULL) {
        *ret = table->mapping + offset;
        return 0;
    }

    const uint64_t window_end = window->offset + buffer_count(&window->bytes);
    if (offset < window->offset || offset + bytes > window_end) {
        /* Read ahead only if this read continues the last one. */
        const bool is_sequential = offset >= window->offset && offset <= lsm_padded(window_end);
        const uint64_t ahead = is_sequential ? MIN(SSTABLE_GROUP_BYTES / 2, table->footer.info.file_bytes - offset) : 0;
        int rc = reader_fill_window(table, window, offset, MAX(bytes, ahead));
        if (rc != 0) return rc;
    }

    *ret = buffer_bytes(&window->bytes) + (offset - window->offset);
    return 0;
}

static bool reader_is_intact(const struct sstable *table, uint64_t offset, const void *part, size_t bytes)
{
    return little_get32(part) == sstable_crc(&table->footer, offset, part, bytes);
}

/* Copy a part that begins with its crc, and check the copy. */
static int reader_copy(struct sstable *table, struct reader_window *window, uint64_t offset, size_t bytes, void *to)
{
    const uint8_t *from;
    int rc = reader_view(table, window, offset, bytes, &from);
    if (rc != 0) return rc;

    memcpy(to, from, bytes);
    return reader_is_intact(table, offset, to, bytes) ? 0 : LOCKSTEP_ECORRUPT;
}

/* The size of the cell at the start of these bytes; 0 = there is no valid cell. */
static size_t reader_measure_cell(const uint8_t *cell, uint64_t available_bytes)
{
    if (available_bytes < SSTABLE_CELL_HEAD_BYTES) return 0;

    const struct lsm_record *record = sstable_cell_record(cell);
    const struct pair *pair = lsm_record_pair(record);
    const size_t bytes = sstable_cell_bytes(pair);
    return lsm_record_is_valid(*record, pair) && bytes <= available_bytes ? bytes : 0;
}

/* Check a leaf's cell in the mapping. */
static int reader_mapped_cell(const struct sstable *table, uint64_t offset, const struct lsm_record **ret)
{
    if (!reader_has_range(table, offset, SSTABLE_CELL_HEAD_BYTES)) return LOCKSTEP_ECORRUPT;

    const uint8_t *cell = table->mapping + offset;
    __builtin_prefetch(cell + CACHE_LINE_BYTES);
    const size_t bytes = reader_measure_cell(cell, table->footer.info.file_bytes - offset);
    if (bytes == 0 || !reader_is_intact(table, offset, cell, bytes)) return LOCKSTEP_ECORRUPT;

    *ret = sstable_cell_record(cell);
    return 0;
}

/* Values are not aligned, so a struct in a value must be copied out. */
static void reader_unpack(const struct lsm_record *record, void *to, size_t bytes)
{
    memcpy(to, pair_value(lsm_record_pair(record)).at, bytes);
}

/* --- hash indexes --- */

static uint64_t reader_line_offset(const struct sstable_index *index, uint64_t number)
{
    return index->offset + number * sizeof(struct sstable_line);
}

static const struct sstable_line *reader_line(const struct sstable *table, const struct sstable_index *index,
                                              uint64_t number)
{
    return (const void *)(table->mapping + reader_line_offset(index, number));
}

static inline struct reader_probe reader_probe_of(const struct sstable *table, struct lsm_key key)
{
    lk_assert(table->mapping != NULL);

    size_t low = 0;
    size_t high = table->footer.index_count;
    while (low < high) {
        const size_t middle = (low + high) / 2;
        if (lsm_key_compare(table->indexes[middle].first_key, key) <= 0)
            low = middle + 1;
        else
            high = middle;
    }

    if (low == 0) return (struct reader_probe){0};

    const struct sstable_index *index = &table->indexes[low - 1].place;
    const struct sstable_hash hash = sstable_key_hash(table->footer.seed, key);
    struct reader_probe probe = {index, (uint32_t)sstable_home_line(hash, index->line_count), hash, NULL};

    const uint64_t filter_line_count = sstable_filter_line_count(&table->footer, index->line_count);
    const uint64_t filter_line = index->line_count + sstable_home_line(hash, filter_line_count);
    if (filter_line_count > 0) probe.filter = (const void *)reader_line(table, index, filter_line);
    return probe;
}

/* The lines of a hash index and of its filter. */
static uint64_t reader_all_line_count(const struct sstable *table, const struct sstable_index *index)
{
    return index->line_count + sstable_filter_line_count(&table->footer, index->line_count);
}

/* The first address that a lookup reads. */
static const void *reader_probe_start(const struct sstable *table, const struct reader_probe *probe)
{
    if (probe->filter != NULL) return probe->filter;
    return reader_line(table, probe->index, probe->line);
}

/* Returns ENOTFOUND if the filter proves that the table lacks the key, ECORRUPT, or 0. */
static int reader_ask_filter(const struct sstable *table, const struct reader_probe *probe)
{
    const struct sstable_filter_line *line = probe->filter;
    if (line == NULL) return 0;

    unsigned has_all_bits = 1;
#pragma GCC unroll 8
    for (unsigned number = 0; number < SSTABLE_FILTER_BITS_PER_KEY; number++) {
        const unsigned bit = sstable_filter_bit(probe->hash, number);
        has_all_bits &= (unsigned)line->bits[bit / 8] >> bit % 8;
    }

    /* A wrong "maybe" only costs time, so only a "no" needs the checksum. */
    if (has_all_bits) return 0;

    const uint64_t offset = (uint64_t)((const uint8_t *)line - table->mapping);
    return reader_is_intact(table, offset, line, sizeof *line) ? LOCKSTEP_ENOTFOUND : LOCKSTEP_ECORRUPT;
}

const void *sstable_find_begin(struct sstable *table, struct lsm_key key)
{
    table->probe = reader_probe_of(table, key);
    if (table->probe.index == NULL) return table;

    return reader_probe_start(table, &table->probe);
}

int sstable_find(struct sstable *table, struct lsm_key key, struct sstable_entry *ret)
{
    const struct sstable_index *index = table->probe.index;
    *ret = (struct sstable_entry){0};
    if (index == NULL) return 0;

    const int filtered = reader_ask_filter(table, &table->probe);
    if (filtered != 0) return filtered == LOCKSTEP_ENOTFOUND ? 0 : filtered;

    uint64_t number = table->probe.line;
    for (uint64_t probes = 0; probes < index->line_count; probes++) {
        const uint64_t line_offset = reader_line_offset(index, number);
        const struct sstable_line *line = (const void *)(table->mapping + line_offset);
        if (!reader_is_intact(table, line_offset, line, sizeof *line)) return LOCKSTEP_ECORRUPT;

        for (unsigned slot = 0; slot < SSTABLE_LINE_SLOTS; slot++) {
            if (line->tags[slot] != table->probe.hash.tag) continue;

            struct sstable_entry entry = {.offset = index->base + line->places[slot]};
            int rc = reader_mapped_cell(table, entry.offset, &entry.record);
            if (rc != 0) return rc;
            if (lsm_key_compare(lsm_record_key(entry.record), key) != 0) continue;

            *ret = entry;
            return 0;
        }

        if (line->tags[SSTABLE_LINE_SLOTS - 1] == 0) return 0;
        number = (number + 1) % index->line_count;
    }
    return LOCKSTEP_ECORRUPT; /* a writer always leaves free slots */
}

/* Prefetch the first cell with the probe's tag. Returns false if the index proves that there is none. */
static bool reader_prefetch_cell(const struct sstable *table, struct reader_probe probe)
{
    for (uint64_t number = probe.line; number < probe.index->line_count; number++) {
        const struct sstable_line *line = reader_line(table, probe.index, number);

        for (unsigned slot = 0; slot < SSTABLE_LINE_SLOTS; slot++) {
            if (line->tags[slot] != probe.hash.tag) continue;

            /* The place is unchecked, but a prefetch never faults. */
            const uintptr_t cell = (uintptr_t)table->mapping + probe.index->base + line->places[slot];
            for (size_t at = 0; at < CELL_PREFETCH_BYTES; at += CACHE_LINE_BYTES)
                __builtin_prefetch((const void *)(cell + at));
            return true;
        }

        if (!reader_is_intact(table, reader_line_offset(probe.index, number), line, sizeof *line)) return true;
        if (line->tags[SSTABLE_LINE_SLOTS - 1] == 0) return false;
    }
    return true;
}

void sstable_prefetch(const struct sstable *table, const struct lsm_key *keys, size_t count, bool *is_likely)
{
    struct reader_probe probes[SSTABLE_PREFETCH_KEYS_MAX];
    lk_assert(count <= SSTABLE_PREFETCH_KEYS_MAX);

    for (size_t i = 0; i < count; i++)
        probes[i] = is_likely[i] ? (struct reader_probe){0} : reader_probe_of(table, keys[i]);

    for (size_t i = 0; i < count; i++)
        if (probes[i].filter != NULL) __builtin_prefetch(probes[i].filter);

    for (size_t i = 0; i < count; i++) {
        const int filtered = reader_ask_filter(table, &probes[i]);
        if (filtered != 0) probes[i].index = NULL;
        if (filtered == LOCKSTEP_ECORRUPT) is_likely[i] = true;
    }

    for (size_t i = 0; i < count; i++)
        if (probes[i].index != NULL) __builtin_prefetch(reader_line(table, probes[i].index, probes[i].line));

    for (size_t i = 0; i < count; i++)
        if (probes[i].index != NULL) is_likely[i] = reader_prefetch_cell(table, probes[i]);
}

bool sstable_index_extent(const struct sstable *table, size_t number, uint64_t *ret_offset, uint64_t *ret_bytes)
{
    if (number >= table->footer.index_count) return false;

    *ret_offset = table->indexes[number].place.offset;
    *ret_bytes = reader_all_line_count(table, &table->indexes[number].place) * sizeof(struct sstable_line);
    return true;
}

/* --- the B+tree --- */

/* A page fault reads only its own page. So a scan, in either direction, asks for the groups around its position. */
static void reader_read_ahead(struct sstable *table, struct reader_scan *scan, uint64_t offset, size_t bytes)
{
    const uint64_t end = roundup(offset + bytes, _Alignof(struct pair));
    const bool is_adjacent = offset == scan->end || end == scan->start;
    scan->adjacent_count = is_adjacent ? scan->adjacent_count + 1 : 0;
    scan->start = offset;
    scan->end = end;

    const uint64_t group = offset / SSTABLE_GROUP_BYTES;
    if (scan->adjacent_count < SCAN_READS_MIN || group == scan->ahead_group) return;

    const uint64_t from = (MAX(group, 1) - 1) * SSTABLE_GROUP_BYTES;
    const uint64_t to = MIN((group + 2) * SSTABLE_GROUP_BYTES, table->footer.info.file_bytes);
    table->disk->read_ahead(table->mapping + from, to - from);
    scan->ahead_group = group;
}

static const struct lsm_record *reader_record(const struct reader_block *block, size_t slot)
{
    return sstable_cell_record(block->bytes + block->cells[slot]);
}

static struct reader_block *reader_allocate_block(size_t capacity_bytes)
{
    struct reader_block *block = malloc(sizeof *block + capacity_bytes);
    if (block != NULL) *block = (struct reader_block){0};
    return block;
}

static void reader_free_cache(struct sstable *table)
{
    for (size_t set = 0; table->cache != NULL && set < table->cache_set_count; set++)
        for (size_t way = 0; way < CACHE_WAYS; way++) free(table->cache[set].ways[way].block);
    free(table->cache);
    table->cache = NULL;
}

void sstable_limit_cache(struct sstable *table, uint64_t bytes_max)
{
    const size_t block_bytes = sizeof(struct reader_block) + CACHED_BLOCK_BYTES_MAX;
    const size_t set_bytes = sizeof(struct reader_cache_set) + CACHE_WAYS * block_bytes;
    const size_t set_count = MIN(bytes_max / set_bytes, CACHE_SETS_MAX);
    if (table->mapping == NULL || set_count == table->cache_set_count) return;

    reader_free_cache(table);
    table->cache_set_count = set_count;
}

/* Zeroed memory, or NULL. The runner would take errno ENOMEM for a fault of the state machine. */
static void *reader_allocate_for_cache(size_t bytes)
{
    const volatile int saved_errno = errno; /* Clang assumes that calloc() leaves errno alone */
    void *memory = calloc(1, bytes);
    errno = saved_errno;
    return memory;
}

/* The memory for an inner block, which may hold it already. Scans that take turns between many ranges would otherwise
 * copy and check a whole path each time. */
static struct reader_block *reader_inner_block(struct sstable *table, unsigned height,
                                               const struct sstable_child *place)
{
    if (table->cache_set_count == 0 || place->bytes > CACHED_BLOCK_BYTES_MAX) return table->path[height];

    if (table->cache == NULL) table->cache = reader_allocate_for_cache(table->cache_set_count * sizeof *table->cache);
    if (table->cache == NULL) return table->path[height];

    const uint64_t golden_ratio = 0x9e3779b97f4a7c15;
    const uint64_t hash = place->offset * golden_ratio >> 32;
    struct reader_cache_way *ways = table->cache[hash * table->cache_set_count >> 32].ways;
    size_t number = 0;
    while (number < CACHE_WAYS - 1 && ways[number].offset != place->offset) number++;

    struct reader_block *block = ways[number].block;
    if (block == NULL) block = reader_allocate_for_cache(sizeof *block + CACHED_BLOCK_BYTES_MAX);
    if (block == NULL) return table->path[height];

    for (; number > 0; number--) ways[number] = ways[number - 1];
    ways[0] = (struct reader_cache_way){place->offset, block};

    /* A binary search would wait for one cache line after the other. */
    for (size_t at = 0; at < sizeof *block + place->bytes; at += CACHE_LINE_BYTES)
        __builtin_prefetch((const uint8_t *)block + at);
    return block;
}

static int reader_load_block(struct sstable *table, struct reader_block *block, const struct sstable_child *place,
                             bool is_leaf)
{
    if (block->count > 0 && block->place.offset == place->offset) return 0;

    block->count = 0;
    if (place->bytes <= SSTABLE_CRC_BYTES || place->bytes > SSTABLE_BLOCK_BYTES_MAX) return LOCKSTEP_ECORRUPT;
    int rc = reader_copy(table, is_leaf ? &table->leaves : &table->others, place->offset, place->bytes, block->bytes);
    if (rc != 0) return rc;
    if (is_leaf && table->mapping != NULL) reader_read_ahead(table, &table->leaf_scan, place->offset, place->bytes);

    unsigned count = 0;
    for (size_t at = SSTABLE_CRC_BYTES; at < place->bytes;) {
        const size_t bytes = reader_measure_cell(block->bytes + at, place->bytes - at);
        if (bytes == 0 || count == SSTABLE_BLOCK_CELLS_MAX) return LOCKSTEP_ECORRUPT;

        const struct lsm_record *record = sstable_cell_record(block->bytes + at);
        if (!is_leaf && lsm_record_pair(record)->value_bytes != sizeof *place) return LOCKSTEP_ECORRUPT;
        block->cells[count++] = (uint16_t)at;
        at += bytes;
    }

    block->place = *place;
    block->count = count;
    return 0;
}

static struct sstable_child reader_child(const struct reader_block *block, unsigned slot)
{
    struct sstable_child child;
    reader_unpack(reader_record(block, slot), &child, sizeof child);
    return child;
}

/* What a search looks for: a bound or, without one, the record with this index. */
struct reader_goal {
    const struct lsm_key *bound;
    uint64_t index;
};

/* The number of cells before the bound, or of children that begin at or before the index. */
static unsigned reader_search_block(const struct reader_block *block, struct reader_goal goal)
{
    unsigned low = 0;
    unsigned high = block->count;
    while (low < high) {
        const unsigned middle = (low + high) / 2;
        const bool is_before = goal.bound != NULL
                                   ? lsm_key_compare(lsm_record_key(reader_record(block, middle)), *goal.bound) < 0
                                   : reader_child(block, middle).before.count <= goal.index;
        if (is_before)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static int reader_descend(struct sstable *table, struct reader_goal goal)
{
    struct sstable_child place = table->footer.root;
    for (unsigned height = table->footer.height - 1; height > 0; height--) {
        struct reader_block *block = reader_inner_block(table, height, &place);
        int rc = reader_load_block(table, block, &place, false);
        if (rc != 0) return rc;

        const unsigned before = reader_search_block(block, goal);
        place = reader_child(block, MAX(before, 1) - 1);
    }
    return reader_load_block(table, table->path[0], &place, true);
}

int sstable_seek(struct sstable *table, struct lsm_key bound, struct sstable_rank *ret)
{
    const struct reader_goal goal = {.bound = &bound};
    const struct reader_block *leaf = table->path[0];
    *ret = (struct sstable_rank){0};
    if (table->footer.height == 0) return 0;

    /* The loaded leaf is enough if, on each side of the bound, it has a record or the table ends. */
    unsigned before = reader_search_block(leaf, goal);
    const bool may_be_earlier = before == 0 && leaf->place.before.count > 0;
    const bool may_be_later =
        before == leaf->count && leaf->place.before.count + before != table->footer.info.records.count;
    if (leaf->count == 0 || may_be_earlier || may_be_later) {
        int rc = reader_descend(table, goal);
        if (rc != 0) return rc;
        before = reader_search_block(leaf, goal);
    }

    *ret = leaf->place.before;
    ret->count += before;
    for (unsigned i = 0; i < before; i++) ret->weight += reader_record(leaf, i)->weight;
    return 0;
}

static bool reader_leaf_has(const struct reader_block *leaf, uint64_t index)
{
    return index >= leaf->place.before.count && index - leaf->place.before.count < leaf->count;
}

int sstable_at(struct sstable *table, uint64_t index, struct sstable_entry *ret)
{
    const struct reader_block *leaf = table->path[0];
    *ret = (struct sstable_entry){0};
    if (index >= table->footer.info.records.count) return 0;

    if (!reader_leaf_has(leaf, index)) {
        int rc = reader_descend(table, (struct reader_goal){.index = index});
        if (rc != 0) return rc;
        if (!reader_leaf_has(leaf, index)) return LOCKSTEP_ECORRUPT;
    }

    ret->record = reader_record(leaf, index - leaf->place.before.count);
    const uint8_t *cell = (const uint8_t *)ret->record - SSTABLE_CRC_BYTES;
    ret->offset = leaf->place.offset + (uint64_t)(cell - leaf->bytes);
    return 0;
}

/* --- entries --- */

struct tree_totals sstable_entry_totals(struct sstable_entry entry)
{
    const struct pair *pair = lsm_record_pair(entry.record);
    if (!sstable_is_large(pair)) return lsm_pair_totals(pair);

    struct sstable_stub stub;
    reader_unpack(entry.record, &stub, sizeof stub);
    return (struct tree_totals){1, (uint64_t)pair->key_bytes + pair->value_bytes, stub.hash};
}

static int reader_large_pair(struct sstable *table, const struct lsm_record *record, const struct pair **ret)
{
    const struct pair *sizes = lsm_record_pair(record);
    const size_t bytes = pair_bytes(sizes);
    struct sstable_stub stub;
    reader_unpack(record, &stub, sizeof stub);

    const uint8_t *view;
    int rc = reader_view(table, &table->others, stub.offset, bytes, &view);
    if (rc != 0) return rc;

    /* One read from the disk, instead of a page fault with a read for every page. */
    if (table->mapping != NULL && bytes > PAGE_BYTES) table->disk->read_ahead(view, bytes);
    if (table->mapping != NULL) reader_read_ahead(table, &table->pair_scan, stub.offset, bytes);

    const struct pair *pair = (const void *)view;
    if (memcmp(pair, sizes, sizeof *sizes) != 0 || lsm_pair_totals(pair).hash != stub.hash) return LOCKSTEP_ECORRUPT;

    *ret = pair;
    return 0;
}

int sstable_entry_pair(struct sstable *table, struct sstable_entry entry, const struct pair **ret)
{
    const struct lsm_record *record = entry.record;
    if (sstable_is_large(lsm_record_pair(record))) return reader_large_pair(table, record, ret);

    /* The copy of a leaf does not live long enough. */
    if (table->mapping != NULL && !sstable_contains(table, record)) {
        int rc = reader_mapped_cell(table, entry.offset, &record);
        if (rc != 0) return rc;
    }

    *ret = lsm_record_pair(record);
    return 0;
}

/* --- checking --- */

static int reader_check_record(struct sstable *table, uint64_t index, uint64_t *checked_bytes)
{
    struct sstable_entry entry;
    const struct pair *pair;

    int rc = sstable_at(table, index, &entry);
    if (rc == 0) rc = sstable_entry_pair(table, entry, &pair);
    if (rc == 0) *checked_bytes += pair_bytes(pair);
    return rc;
}

static int reader_check_index(struct sstable *table, const struct sstable_index *index, uint64_t *checked_bytes)
{
    const uint64_t line_count = reader_all_line_count(table, index);
    struct sstable_line line;
    int rc = 0;

    for (uint64_t number = 0; rc == 0 && number < line_count; number++)
        rc = reader_copy(table, &table->others, reader_line_offset(index, number), sizeof line, &line);
    *checked_bytes += line_count * sizeof line;
    return rc;
}

/* The position counts the records, and then the hash indexes. */
int sstable_check(struct sstable *table, uint64_t *position, size_t budget_bytes)
{
    const uint64_t record_count = table->footer.info.records.count;

    for (uint64_t bytes = 0; *position < record_count + table->footer.index_count; ++*position) {
        if (bytes > budget_bytes) return 0;

        int rc = *position < record_count
                     ? reader_check_record(table, *position, &bytes)
                     : reader_check_index(table, &table->indexes[*position - record_count].place, &bytes);
        if (rc != 0) return rc;
    }

    *position = SSTABLE_CHECKED;
    return 0;
}

/* --- open and close --- */

static int reader_load_footer(struct sstable *table, const struct sstable_info *info)
{
    struct sstable_footer *footer = &table->footer;
    uint64_t file_bytes;
    int rc = table->disk->size(table->file, &file_bytes);
    if (rc != 0) return rc;
    if (file_bytes != info->file_bytes || file_bytes < sizeof *footer) return LOCKSTEP_ECORRUPT;

    footer->info = *info;
    rc = reader_copy(table, &table->others, file_bytes - sizeof *footer, sizeof *footer, footer);
    if (rc != 0) return rc;
    if (footer->magic != SSTABLE_MAGIC || memcmp(&footer->info, info, sizeof *info) != 0) return LOCKSTEP_ECORRUPT;
    if (!FORMAT_IS_READ(SSTABLE, footer->version)) return LOCKSTEP_EVERSION;

    const bool is_empty = info->records.count == 0;
    if (footer->height > SSTABLE_HEIGHT_MAX || (footer->height == 0) != is_empty) return LOCKSTEP_ECORRUPT;

    for (unsigned height = 0; height < footer->height; height++) {
        table->path[height] = reader_allocate_block(SSTABLE_BLOCK_BYTES_MAX);
        if (table->path[height] == NULL) return LOCKSTEP_ENOMEM;
    }
    return 0;
}

static int reader_load_list(struct sstable *table)
{
    const struct sstable_footer *footer = &table->footer;
    if (!reader_has_range(table, footer->list_offset, SSTABLE_CRC_BYTES + sizeof *footer)) return LOCKSTEP_ECORRUPT;

    const size_t list_bytes = footer->info.file_bytes - sizeof *footer - footer->list_offset;
    if (footer->index_count > list_bytes / SSTABLE_CELL_HEAD_BYTES) return LOCKSTEP_ECORRUPT;

    table->list = malloc(list_bytes);
    table->indexes = calloc(MAX(footer->index_count, 1), sizeof *table->indexes);
    if (table->list == NULL || table->indexes == NULL) return LOCKSTEP_ENOMEM;

    int rc = reader_copy(table, &table->others, footer->list_offset, list_bytes, table->list);
    if (rc != 0) return rc;

    size_t at = SSTABLE_CRC_BYTES;
    for (size_t i = 0; i < footer->index_count; i++) {
        struct sstable_index *index = &table->indexes[i].place;
        const size_t bytes = reader_measure_cell(table->list + at, list_bytes - at);
        if (bytes == 0) return LOCKSTEP_ECORRUPT;

        const struct lsm_record *record = sstable_cell_record(table->list + at);
        if (lsm_record_pair(record)->value_bytes != sizeof *index) return LOCKSTEP_ECORRUPT;
        table->indexes[i].first_key = lsm_record_key(record);
        reader_unpack(record, index, sizeof *index);

        const uint64_t index_bytes = reader_all_line_count(table, index) * sizeof(struct sstable_line);
        if (index->line_count > UINT32_MAX || !reader_has_range(table, index->offset, index_bytes))
            return LOCKSTEP_ECORRUPT;
        at += bytes;
    }
    return 0;
}

static int reader_map_file(struct sstable *table)
{
    const void *mapping;
    int rc = table->disk->map(table->file, table->footer.info.file_bytes, &mapping);
    if (rc != 0) return rc;

    table->mapping = mapping;
    table->leaf_scan.ahead_group = UINT64_MAX;
    table->pair_scan.ahead_group = UINT64_MAX;
    table->disk->close(table->file);
    table->file = NULL;
    return 0;
}

int sstable_open(const struct disk *disk, const char *directory, const struct sstable_info *info,
                 enum sstable_access access, struct sstable **ret)
{
    struct sstable *table = calloc(1, sizeof *table);
    if (table == NULL) return LOCKSTEP_ENOMEM;

    table->disk = disk;
    buffer_open(&table->leaves.bytes, INT32_MAX);
    buffer_open(&table->others.bytes, INT32_MAX);

    /* Map the file last, so that opening it never raises SIGBUS. */
    char path[PATH_MAX];
    int rc = sstable_path(path, directory, info->id);
    const int flags = DISK_READ_ONLY | (access == SSTABLE_UNCACHED ? DISK_UNCACHED : 0);
    if (rc == 0) rc = disk->open(disk->context, path, flags, &table->file);
    if (rc == 0) rc = reader_load_footer(table, info);
    if (rc == 0) rc = reader_load_list(table);
    if (rc == 0 && access == SSTABLE_MAPPED) rc = reader_map_file(table);
    if (rc != 0) {
        sstable_close(table);
        return rc == LOCKSTEP_EIO ? LOCKSTEP_ECORRUPT : rc;
    }

    *ret = table;
    return 0;
}

void sstable_close(struct sstable *table)
{
    if (table == NULL) return;

    if (table->mapping != NULL) table->disk->unmap(table->mapping, table->footer.info.file_bytes);
    table->disk->close(table->file);
    buffer_close(&table->leaves.bytes);
    buffer_close(&table->others.bytes);
    free(table->indexes);
    free(table->list);
    for (size_t i = 0; i < SSTABLE_HEIGHT_MAX; i++) free(table->path[i]);
    reader_free_cache(table);
    free(table);
}

const struct sstable_info *sstable_about(const struct sstable *table)
{
    return &table->footer.info;
}

bool sstable_contains(const struct sstable *table, const void *address)
{
    return table->mapping != NULL && (uintptr_t)address - (uintptr_t)table->mapping < table->footer.info.file_bytes;
}
