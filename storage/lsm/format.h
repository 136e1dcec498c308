/* SPDX-License-Identifier: Apache-2.0 */
/* format.h - the file format of an SSTable, shared by its writer and its reader. Numbers are little-endian.
 *
 *   file         blocks, large pairs and hash indexes, in the order in which they were completed; the list of the
 *                hash indexes; struct sstable_footer
 *   cell         crc u32, then a record as in record.h. A struct sstable_stub stands in for a large value
 *   block        crc u32, then cells. Blocks form a B+tree. Above the leaves, a cell has the first key of a child,
 *                and a struct sstable_child as its value
 *   large pair   a struct pair, checked by the hash in its stub
 *   hash index   an array of struct sstable_line, for the cells of consecutive leaves. From version 500, a Bloom
 *                filter for the same cells follows, as an array of struct sstable_filter_line
 *   their list   a block with a cell for each: its first key, and a struct sstable_index
 *
 * Only the cells of leaves use their crc, because only those are read without their block. */
#ifndef LOCKSTEP_STORAGE_LSM_FORMAT_H
#define LOCKSTEP_STORAGE_LSM_FORMAT_H

#include <limits.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "base/little.h"
#include "storage/lsm/sstable.h"

enum {
    SSTABLE_MAGIC = 0x5453534c, /* "LSST" */
    SSTABLE_CRC_BYTES = 4,
    SSTABLE_INLINE_BYTES_MAX = 1024, /* a longer value is large */
    SSTABLE_CELL_HEAD_BYTES = SSTABLE_CRC_BYTES + LSM_RECORD_HEAD_BYTES,
    SSTABLE_CELL_BYTES_MAX = SSTABLE_CELL_HEAD_BYTES + LOCKSTEP_STATE_KEY_BYTES_MAX + SSTABLE_INLINE_BYTES_MAX,

    /* A block is closed when it has both of these. The minimum of cells keeps a tree of long keys low. */
    SSTABLE_BLOCK_BYTES = 1024,
    SSTABLE_BLOCK_CELLS_MIN = 4,
    SSTABLE_BLOCK_CELLS_MAX = SSTABLE_BLOCK_BYTES / SSTABLE_CELL_HEAD_BYTES,
    SSTABLE_BLOCK_BYTES_MAX = SSTABLE_CRC_BYTES + SSTABLE_BLOCK_CELLS_MIN * SSTABLE_CELL_BYTES_MAX,
    SSTABLE_HEIGHT_MAX = 24,

    /* Blocks of one level are written in groups, so that the upper levels take few pages of the cache. */
    SSTABLE_GROUP_BYTES = 128 << 10,
    SSTABLE_LINE_SLOTS = 10,

    /* A filter has 11 bits for each key, and lets less than 1 % of the absent keys pass. */
    SSTABLE_LINES_PER_FILTER_LINE = 6,
    SSTABLE_FILTER_BITS_PER_KEY = 6,
    SSTABLE_FILTER_VERSION = 500, /* the first with filters */
};

struct sstable_stub {
    uint64_t offset, hash; /* of the pair */
};

struct sstable_child {
    uint64_t offset, bytes;
    struct sstable_rank before; /* all records of the file before the child's first */
};

struct sstable_index {
    uint64_t offset, line_count;
    uint64_t base; /* the offset to which the places are relative */
};

/* One CPU cache line. Slots fill from the first, and a full line overflows into the next. */
struct sstable_line {
    uint32_t crc;
    uint16_t tags[SSTABLE_LINE_SLOTS]; /* 0 = free */
    uint32_t places[SSTABLE_LINE_SLOTS];
};
static_assert(sizeof(struct sstable_line) == 64, "a cache line");

/* One CPU cache line, which has all bits of its keys.
 * Source: Putze et al., "Cache-, hash- and space-efficient Bloom filters" (2007). */
struct sstable_filter_line {
    uint32_t crc;
    uint8_t bits[60];
};
static_assert(sizeof(struct sstable_filter_line) == sizeof(struct sstable_line), "both are checked and read alike");

struct sstable_footer {
    uint32_t crc;
    uint32_t height; /* 0 = no records */
    struct sstable_info info;
    uint64_t seed;
    struct sstable_child root;
    uint64_t list_offset, index_count;
    uint32_t version, magic;
};
static_assert(sizeof(struct sstable_footer) == 112, "no padding is written");

struct sstable_hash {
    uint32_t line; /* as a fraction of 2^32 */
    uint16_t tag;
};

struct sstable_hash sstable_key_hash(uint64_t seed, struct lsm_key key);

static inline uint64_t sstable_home_line(struct sstable_hash hash, uint64_t line_count)
{
    return hash.line * line_count >> 32;
}

/* The size of the filter that follows a hash index with this many lines; 0 = there is none. */
static inline uint64_t sstable_filter_line_count(const struct sstable_footer *file, uint64_t line_count)
{
    return file->version >= SSTABLE_FILTER_VERSION ? line_count / SSTABLE_LINES_PER_FILTER_LINE + 1 : 0;
}

/* One of the bits that a key sets in its line of the filter. number < SSTABLE_FILTER_BITS_PER_KEY */
static inline unsigned sstable_filter_bit(struct sstable_hash hash, unsigned number)
{
    enum { FRACTION_BITS = 10, LINE_BITS = 8 * sizeof((struct sstable_filter_line){0}.bits) };

    /* The keys of one line have similar hashes, so mix them again. */
    const uint64_t golden_ratio = 0x9e3779b97f4a7c15;
    const uint64_t mixed = ((uint64_t)hash.line << 16 | hash.tag) * golden_ratio;
    const uint64_t fraction = mixed << number * FRACTION_BITS >> (64 - FRACTION_BITS);

    return (unsigned)(fraction * LINE_BITS >> FRACTION_BITS);
}

/* The checksum of a cell, block, line or footer, each of which begins with its crc. It depends on the file and the
 * offset, so that intact bytes in the wrong place are detected, too. */
static inline uint32_t sstable_crc(const struct sstable_footer *file, uint64_t offset, const void *part, size_t bytes)
{
    const uint64_t golden_ratio = 0x9e3779b97f4a7c15;
    const uint64_t salt = (file->info.id * golden_ratio + file->seed + offset) * golden_ratio;

    return crc32c_extend((uint32_t)(salt >> 32), (const uint8_t *)part + SSTABLE_CRC_BYTES, bytes - SSTABLE_CRC_BYTES);
}

static inline bool sstable_is_large(const struct pair *pair)
{
    return pair->value_bytes > SSTABLE_INLINE_BYTES_MAX;
}

static inline size_t sstable_stored_value_bytes(const struct pair *pair)
{
    return sstable_is_large(pair) ? sizeof(struct sstable_stub) : pair->value_bytes;
}

static inline size_t sstable_cell_bytes(const struct pair *pair)
{
    return SSTABLE_CELL_HEAD_BYTES + lsm_padded(pair->key_bytes + sstable_stored_value_bytes(pair));
}

static inline const struct lsm_record *sstable_cell_record(const uint8_t *cell)
{
    return (const void *)(cell + SSTABLE_CRC_BYTES);
}

/* EINVAL: too long. */
int sstable_path(char to[PATH_MAX], const char *directory, uint64_t id);

#endif
