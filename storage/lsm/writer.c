/* SPDX-License-Identifier: Apache-2.0 */
/* writer.c - names, writes and removes SSTables. See sstable.h and format.h.
 *
 * The file is written from front to back, and the B+tree is built from the bottom up. Each level collects a group of
 * blocks. Offsets are known only when a group is written, so that is when its blocks get their checksums and enter the
 * level above, and when the cells of leaves enter the hash index.
 *
 * The first error stays in writer->error, and stops all further writes. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "lockstep/errors.h"
#include "storage/lsm/format.h"

enum {
    UNFLUSHED_BYTES_MAX = 1 << 20,
    SLOTS_USED = 7, /* of a line, on average */
    PREFETCH_DISTANCE = 16,
};

struct writer_limits {
    size_t block_bytes, group_bytes;
    size_t index_cells; /* bounds the writer's memory, and the time that one record can take */
};

static const struct writer_limits normal_limits = {SSTABLE_BLOCK_BYTES, SSTABLE_GROUP_BYTES, 1 << 18};
static const struct writer_limits tiny_limits = {64, 512, 32};

struct writer_level {
    struct buffer group;       /* the closed blocks, and then the open one */
    struct buffer closed;      /* a struct sstable_child for each closed block, with its offset in the group */
    struct sstable_child open; /* likewise */
    size_t open_cells;
    uint64_t block_count; /* in all groups */
};

struct writer_slot {
    struct sstable_hash hash;
    uint32_t place;
};

struct sstable_writer {
    struct sstable_target target;
    char directory[PATH_MAX];
    struct writer_limits limits;
    struct disk_file *file;
    int error;
    bool is_finished;

    struct buffer output; /* joins small writes */
    uint64_t end;         /* of the file, including `output` */
    uint64_t flushed_end;

    struct buffer input; /* the part of a stream that is not added yet */
    struct lsm_bound last_key;
    struct lsm_sums sums;
    struct sstable_rank rank; /* of all records */
    struct sstable_footer footer;
    struct writer_level levels[SSTABLE_HEIGHT_MAX];

    /* The open hash index, and the list of the finished ones. */
    struct buffer slots; /* of struct writer_slot */
    struct lsm_bound index_key;
    uint64_t index_base;
    struct buffer list;
};

/* --- files --- */

void sstable_name(char to[SSTABLE_NAME_BYTES], uint64_t id)
{
    snprintf(to, SSTABLE_NAME_BYTES, "%016" PRIx64 ".sst", id);
}

bool sstable_name_id(const char *name, uint64_t *ret)
{
    const uint64_t id = strtoull(name, NULL, 16);
    char expected[SSTABLE_NAME_BYTES];
    sstable_name(expected, id);
    if (strcmp(name, expected) != 0) return false;

    *ret = id;
    return true;
}

int sstable_path(char to[PATH_MAX], const char *directory, uint64_t id)
{
    char name[SSTABLE_NAME_BYTES];
    sstable_name(name, id);
    return snprintf(to, PATH_MAX, "%s/%s", directory, name) < PATH_MAX ? 0 : LOCKSTEP_EINVAL;
}

int sstable_remove(const struct disk *disk, const char *directory, uint64_t id)
{
    char path[PATH_MAX];
    int rc = sstable_path(path, directory, id);
    if (rc == 0) rc = disk->unlink(disk->context, path);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

uint64_t sstable_estimate_bytes(struct tree_totals records)
{
    enum { BYTES_PER_RECORD = 32, BYTES_PER_FILE = 4096 };

    /* The eighth is for the upper levels of the tree. */
    return records.bytes + records.bytes / 8 + records.count * BYTES_PER_RECORD + BYTES_PER_FILE;
}

/* --- output --- */

static int writer_fail(struct sstable_writer *writer, int error)
{
    if (writer->error == 0) writer->error = error;
    return writer->error;
}

/* Add bytes to a buffer, for the caller to fill. NULL = the writer has failed. */
static void *writer_extend(struct sstable_writer *writer, struct buffer *buffer, size_t bytes)
{
    uint8_t *added = writer->error == 0 ? buffer_claim(buffer, bytes) : NULL;
    if (added != NULL)
        buffer_commit(buffer, bytes);
    else
        writer_fail(writer, LOCKSTEP_ENOMEM);
    return added;
}

/* Write the collected output, followed by these bytes. */
static void writer_drain(struct sstable_writer *writer, const void *bytes, size_t count)
{
    const struct disk *disk = writer->target.disk;
    const struct iovec parts[] = {{writer->output.memory, buffer_count(&writer->output)},
                                  {(void *)(uintptr_t)bytes, count}};

    if (writer->error == 0) writer->error = disk->pwritev(writer->file, parts, 2, writer->end - parts[0].iov_len);
    buffer_clear(&writer->output);
    writer->end += count;

    if (writer->target.is_temporary || writer->end - writer->flushed_end < UNFLUSHED_BYTES_MAX) return;
    if (writer->error == 0) writer->error = disk->flush(writer->file, false);
    writer->flushed_end = writer->end;
}

static void writer_output(struct sstable_writer *writer, const void *bytes, size_t count)
{
    if (buffer_count(&writer->output) + count >= writer->limits.group_bytes)
        writer_drain(writer, bytes, count);
    else if (buffer_append(&writer->output, bytes, count))
        writer->end += count;
    else
        writer_fail(writer, LOCKSTEP_ENOMEM);
}

static void writer_align(struct sstable_writer *writer, size_t alignment)
{
    static const uint8_t zeros[sizeof(struct sstable_line)];
    const size_t excess = writer->end % alignment;

    if (excess > 0) writer_output(writer, zeros, alignment - excess);
}

static void writer_set_crc(const struct sstable_writer *writer, uint64_t offset, void *part, size_t bytes)
{
    little_put32(part, sstable_crc(&writer->footer, offset, part, bytes));
}

/* The content of a cell. For a large value, `value` points to the stub. */
struct writer_cell {
    struct lsm_key key;
    int8_t weight;
    uint32_t value_bytes;
    const void *value;
};

static void writer_append_cell(struct sstable_writer *writer, struct buffer *block, const struct writer_cell *cell)
{
    const struct lsm_record record = {.space = (uint8_t)cell->key.space, .weight = cell->weight};
    const struct pair sizes = {cell->key.bytes, cell->value_bytes};
    const size_t bytes = sstable_cell_bytes(&sizes);
    uint8_t *to = writer_extend(writer, block, bytes);
    if (to == NULL) return;

    little_put32(to, 0);
    little_put32(to + bytes - sizeof(uint32_t), 0); /* the padding */

    to = mempcpy(to + SSTABLE_CRC_BYTES, &record, sizeof record);
    to = mempcpy(to, &sizes, sizeof sizes);
    to = mempcpy(to, cell->key.at, cell->key.bytes);
    memcpy(to, cell->value, sstable_stored_value_bytes(&sizes));
}

/* --- hash indexes --- */

static size_t writer_slot_count(const struct sstable_writer *writer)
{
    return buffer_count(&writer->slots) / sizeof(struct writer_slot);
}

static void writer_fill_lines(const struct sstable_writer *writer, struct sstable_line *lines, size_t line_count)
{
    const struct writer_slot *slots = (const void *)writer->slots.memory;
    const size_t count = writer_slot_count(writer);

    for (size_t i = 0; i < count; i++) {
        if (i + PREFETCH_DISTANCE < count)
            __builtin_prefetch(&lines[sstable_home_line(slots[i + PREFETCH_DISTANCE].hash, line_count)], 1);

        uint64_t number = sstable_home_line(slots[i].hash, line_count);
        while (lines[number].tags[SSTABLE_LINE_SLOTS - 1] != 0) number = (number + 1) % line_count;

        /* Until the line is complete, its crc counts the used slots. */
        struct sstable_line *line = &lines[number];
        line->tags[line->crc] = slots[i].hash.tag;
        line->places[line->crc] = slots[i].place;
        line->crc++;
    }
}

/* Write the Bloom filter of the open hash index. */
static void writer_write_filter(struct sstable_writer *writer, size_t line_count)
{
    const struct writer_slot *slots = (const void *)writer->slots.memory;
    const size_t count = writer_slot_count(writer);
    if (line_count == 0) return;

    struct sstable_filter_line *lines = calloc(line_count, sizeof *lines);
    if (lines == NULL) {
        writer_fail(writer, LOCKSTEP_ENOMEM);
        return;
    }

    for (size_t i = 0; i < count; i++) {
        struct sstable_filter_line *line = &lines[sstable_home_line(slots[i].hash, line_count)];
#pragma GCC unroll 8
        for (unsigned number = 0; number < SSTABLE_FILTER_BITS_PER_KEY; number++) {
            const unsigned bit = sstable_filter_bit(slots[i].hash, number);
            line->bits[bit / 8] |= (uint8_t)(1u << bit % 8);
        }
    }

    for (size_t i = 0; i < line_count; i++) {
        writer_set_crc(writer, writer->end, &lines[i], sizeof *lines);
        writer_output(writer, &lines[i], sizeof *lines);
    }
    free(lines);
}

static void writer_close_index(struct sstable_writer *writer)
{
    if (writer->error != 0 || writer_slot_count(writer) == 0) return;

    const size_t line_count = writer_slot_count(writer) / SLOTS_USED + 1;
    struct sstable_line *lines = calloc(line_count, sizeof *lines);
    if (lines == NULL) {
        writer_fail(writer, LOCKSTEP_ENOMEM);
        return;
    }

    writer_fill_lines(writer, lines, line_count);

    writer_align(writer, sizeof *lines);
    const struct sstable_index index = {writer->end, line_count, writer->index_base};
    for (size_t i = 0; i < line_count; i++) {
        writer_set_crc(writer, writer->end, &lines[i], sizeof *lines);
        writer_output(writer, &lines[i], sizeof *lines);
    }
    free(lines);

    writer_write_filter(writer, sstable_filter_line_count(&writer->footer, line_count));
    buffer_clear(&writer->slots);

    const struct writer_cell cell = {lsm_bound_key(&writer->index_key), LSM_CHANGED, sizeof index, &index};
    writer_append_cell(writer, &writer->list, &cell);
    writer->footer.index_count++;
}

/* Give the cells of a leaf their checksums, and their slots in the open hash index. */
static void writer_index_leaf(struct sstable_writer *writer, uint8_t *leaf, const struct sstable_child *place)
{
    for (size_t at = SSTABLE_CRC_BYTES; at < place->bytes;) {
        const struct lsm_record *record = sstable_cell_record(leaf + at);
        const size_t bytes = sstable_cell_bytes(lsm_record_pair(record));
        const uint64_t offset = place->offset + at;

        if (writer_slot_count(writer) == 0) {
            lsm_bound_set(&writer->index_key, lsm_record_key(record));
            writer->index_base = offset;
        }

        struct writer_slot *slot = writer_extend(writer, &writer->slots, sizeof *slot);
        if (slot == NULL) return;
        slot->hash = sstable_key_hash(writer->footer.seed, lsm_record_key(record));
        slot->place = (uint32_t)(offset - writer->index_base);

        writer_set_crc(writer, offset, leaf + at, bytes);
        at += bytes;
    }
}

/* --- the B+tree --- */

static void writer_add_cell(struct sstable_writer *writer, unsigned height, const struct writer_cell *cell,
                            struct sstable_rank before);

static void writer_close_block(struct sstable_writer *writer, struct writer_level *level)
{
    struct sstable_child *closed = writer_extend(writer, &level->closed, sizeof *closed);
    if (closed != NULL) *closed = level->open;

    level->open_cells = 0;
    level->block_count++;
}

static void writer_write_group(struct sstable_writer *writer, unsigned height)
{
    struct writer_level *level = &writer->levels[height];
    struct sstable_child *blocks = (void *)level->closed.memory;
    const size_t count = buffer_count(&level->closed) / sizeof *blocks;
    const size_t bytes = buffer_count(&level->group);

    /* Large values can put gigabytes between two groups, and a place has only 32 bits. */
    const bool is_out_of_reach = writer->end + bytes - writer->index_base > UINT32_MAX;
    if (is_out_of_reach || writer_slot_count(writer) >= writer->limits.index_cells) writer_close_index(writer);
    if (writer->error != 0 || count == 0) return;

    const uint64_t base = writer->end;
    for (size_t i = 0; i < count; i++) {
        uint8_t *block = level->group.memory + blocks[i].offset;
        blocks[i].offset += base;
        if (height == 0) writer_index_leaf(writer, block, &blocks[i]);
        writer_set_crc(writer, blocks[i].offset, block, blocks[i].bytes);
    }
    writer_output(writer, level->group.memory, bytes);
    writer->footer.root = blocks[count - 1]; /* the root is the last block to be written */

    for (size_t i = 0; i < count; i++) {
        const uint8_t *first_cell = level->group.memory + (blocks[i].offset - base) + SSTABLE_CRC_BYTES;
        const struct lsm_key key = lsm_record_key(sstable_cell_record(first_cell));
        const struct writer_cell cell = {key, LSM_CHANGED, sizeof blocks[i], &blocks[i]};
        writer_add_cell(writer, height + 1, &cell, blocks[i].before);
    }

    buffer_clear(&level->group);
    buffer_clear(&level->closed);
}

static void writer_add_cell(struct sstable_writer *writer, unsigned height, const struct writer_cell *cell,
                            struct sstable_rank before)
{
    lk_assert(height < SSTABLE_HEIGHT_MAX);
    struct writer_level *level = &writer->levels[height];

    if (level->open_cells == 0) {
        level->open = (struct sstable_child){.offset = buffer_count(&level->group), .before = before};
        writer_extend(writer, &level->group, SSTABLE_CRC_BYTES);
    }

    writer_append_cell(writer, &level->group, cell);
    level->open.bytes = buffer_count(&level->group) - level->open.offset;
    level->open_cells++;
    if (level->open.bytes < writer->limits.block_bytes || level->open_cells < SSTABLE_BLOCK_CELLS_MIN) return;

    writer_close_block(writer, level);
    if (buffer_count(&level->group) >= writer->limits.group_bytes) writer_write_group(writer, height);
}

/* Write what the levels still hold, up to the first level that has a single block. */
static void writer_close_tree(struct sstable_writer *writer)
{
    for (unsigned height = 0; writer->error == 0 && writer->footer.height == 0; height++) {
        struct writer_level *level = &writer->levels[height];
        if (level->open_cells > 0) writer_close_block(writer, level);

        writer_write_group(writer, height);
        if (level->block_count == 1) writer->footer.height = height + 1;
    }
}

/* --- records --- */

int sstable_writer_add(struct sstable_writer *writer, struct lsm_record record, const struct pair *pair)
{
    const struct lsm_key key = lsm_pair_key(record.space, pair);
    if (!lsm_record_is_valid(record, pair) || lsm_key_compare(lsm_bound_key(&writer->last_key), key) >= 0)
        return writer_fail(writer, LOCKSTEP_EPROTO);

    const struct tree_totals totals = lsm_pair_totals(pair);
    const struct sstable_stub stub = {writer->end, totals.hash};
    struct writer_cell cell = {key, record.weight, pair->value_bytes, pair_value(pair).at};
    if (sstable_is_large(pair)) {
        writer_output(writer, pair, pair_bytes(pair));
        writer_align(writer, _Alignof(struct pair));
        cell.value = &stub;
    }
    writer_add_cell(writer, 0, &cell, writer->rank);

    lsm_bound_set(&writer->last_key, key);
    lsm_totals_add(&writer->sums.totals.spaces[record.space], totals);
    writer->sums.weights[record.space] += record.weight;
    writer->rank.weight += record.weight;
    writer->rank.count++;
    return writer->error;
}

int sstable_writer_feed(struct sstable_writer *writer, const void *bytes, size_t count)
{
    struct buffer *input = &writer->input;
    if (count > 0 && !buffer_append(input, bytes, count)) return writer_fail(writer, LOCKSTEP_ENOMEM);

    /* Only whole records are consumed, so the next one is always aligned. */
    while (writer->error == 0 && buffer_count(input) >= LSM_RECORD_HEAD_BYTES) {
        const struct lsm_record *record = (const void *)buffer_bytes(input);
        const struct pair *pair = lsm_record_pair(record);
        if (!lsm_record_is_valid(*record, pair)) return writer_fail(writer, LOCKSTEP_EPROTO);
        if (buffer_count(input) < lsm_record_bytes(pair)) break;

        sstable_writer_add(writer, *record, pair);
        buffer_consume(input, lsm_record_bytes(pair));
    }
    return writer->error;
}

const struct lsm_sums *sstable_writer_sums(const struct sstable_writer *writer)
{
    return &writer->sums;
}

uint64_t sstable_writer_bytes(const struct sstable_writer *writer)
{
    return writer->end;
}

/* --- open, finish and close --- */

static void writer_each_buffer(struct sstable_writer *writer, void (*each)(struct buffer *buffer))
{
    each(&writer->output);
    each(&writer->input);
    each(&writer->slots);
    each(&writer->list);

    for (unsigned height = 0; height < SSTABLE_HEIGHT_MAX; height++) {
        each(&writer->levels[height].group);
        each(&writer->levels[height].closed);
    }
}

static void writer_open_buffer(struct buffer *buffer)
{
    buffer_open(buffer, INT32_MAX);
}

int sstable_writer_open(const struct sstable_target *target, struct sstable_writer **ret)
{
    const struct disk *disk = target->disk;
    char path[PATH_MAX];
    int rc = sstable_path(path, target->directory, target->id);
    if (rc != 0) return rc;

    struct sstable_writer *writer = calloc(1, sizeof *writer);
    if (writer == NULL) return LOCKSTEP_ENOMEM;

    writer->target = *target;
    writer->target.directory = strcpy(writer->directory, target->directory);
    writer->limits = target->is_tiny ? tiny_limits : normal_limits;
    writer->footer = (struct sstable_footer){.info.id = target->id,
                                             .seed = target->seed,
                                             .version = FORMAT_WRITTEN(SSTABLE, target->format_level),
                                             .magic = SSTABLE_MAGIC};
    writer_each_buffer(writer, writer_open_buffer);
    writer_extend(writer, &writer->list, SSTABLE_CRC_BYTES);

    rc = writer->error;
    if (rc == 0) rc = sstable_remove(disk, target->directory, target->id);
    if (rc == 0) rc = disk->open(disk->context, path, DISK_CREATE | DISK_EXCLUSIVE, &writer->file);
    if (rc != 0) {
        sstable_writer_close(writer);
        return rc;
    }

    *ret = writer;
    return 0;
}

int sstable_writer_finish(struct sstable_writer *writer, struct sstable_info *ret)
{
    const struct disk *disk = writer->target.disk;
    struct sstable_footer *footer = &writer->footer;
    lk_assert(!writer->is_finished);
    if (buffer_count(&writer->input) > 0) return writer_fail(writer, LOCKSTEP_EPROTO);

    if (writer->rank.count > 0) writer_close_tree(writer);
    writer_close_index(writer);

    footer->list_offset = writer->end;
    writer_set_crc(writer, writer->end, writer->list.memory, buffer_count(&writer->list));
    writer_output(writer, writer->list.memory, buffer_count(&writer->list));

    footer->info.file_bytes = writer->end + sizeof *footer;
    footer->info.records = lsm_totals_sum(&writer->sums.totals);
    writer_set_crc(writer, writer->end, footer, sizeof *footer);
    writer_drain(writer, footer, sizeof *footer);

    if (!writer->target.is_temporary) {
        if (writer->error == 0) writer->error = disk->flush(writer->file, true);
        if (writer->error == 0) writer->error = disk->flush_directory(disk->context, writer->directory);
    }
    if (writer->error != 0) return writer->error;

    writer->is_finished = true;
    *ret = footer->info;
    return 0;
}

void sstable_writer_close(struct sstable_writer *writer)
{
    if (writer == NULL) return;

    const struct sstable_target *target = &writer->target;
    const bool is_abandoned = writer->file != NULL && !writer->is_finished;
    target->disk->close(writer->file);
    if (is_abandoned) (void)sstable_remove(target->disk, target->directory, target->id);

    writer_each_buffer(writer, buffer_close);
    free(writer);
}
