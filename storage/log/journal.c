/* SPDX-License-Identifier: Apache-2.0 */
/* journal.c - reads the first page of the journal file, and appends frames to it.
 *
 * The journal is a circular file, and one pass over it is a lap. A frame never wraps around the end of the file.
 * Instead, a new lap begins as soon as a frame of the maximum size would no longer fit. The actual size of the frame
 * plays no part in this, because recovery must locate the next frame before it knows that size.
 *
 * This file does not know which frames are still needed. journal_work.c checks that before each append. */
#include "storage/log/journal.h"

#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/directory/record_file.h"

enum {
    HEADER_MAGIC = 0x4e4a534c, /* "LSJN" */
    FIRST_OFFSET = FRAME_PAGE_BYTES,
};

struct file_header {
    uint32_t magic, crc, version, zero;
    uint64_t journal_id;
    uint8_t zeros[FRAME_PAGE_BYTES - 24];
};
static_assert(sizeof(struct file_header) == FRAME_PAGE_BYTES, "one page");

static uint8_t fill_zeros[JOURNAL_FILL_STEP_BYTES]; /* never written */

static uint64_t page_up(uint64_t bytes)
{
    return (bytes + FRAME_PAGE_BYTES - 1) & ~(uint64_t)(FRAME_PAGE_BYTES - 1);
}

static uint64_t page_down(uint64_t bytes)
{
    return bytes & ~(uint64_t)(FRAME_PAGE_BYTES - 1);
}

struct journal_shape journal_shape(uint64_t bytes, uint32_t entry_bytes_max)
{
    bytes = page_down(bytes);

    /* Up to one maximum frame goes unused at the end of each lap, so keep frames small relative to the file. The
     * largest entry must fit regardless. */
    uint64_t least = page_up(FRAME_HEADER_BYTES_MAX + (uint64_t)entry_bytes_max);
    uint64_t most = MIN(page_down(bytes / 16), (uint64_t)JOURNAL_FRAME_BYTES_MAX);
    return (struct journal_shape){.bytes = bytes, .frame_bytes_max = MAX(most, least)};
}

uint64_t journal_span(const struct journal_shape *shape)
{
    return shape->bytes - FIRST_OFFSET;
}

uint64_t journal_lsn(const struct journal_shape *shape, uint64_t lap, uint64_t offset)
{
    return lap * journal_span(shape) + offset - FIRST_OFFSET;
}

void journal_next(const struct journal_shape *shape, const struct journal_place *last, uint64_t *ret_lap,
                  uint64_t *ret_offset)
{
    bool wraps = last->offset + shape->frame_bytes_max > shape->bytes;
    *ret_lap = wraps ? last->lap + 1 : last->lap;
    *ret_offset = wraps ? FIRST_OFFSET : last->offset;
}

uint64_t journal_bytes_with_spare(const struct journal_shape *shape, uint64_t frame_end)
{
    /* A frame at the very end of a lap needs none, because its successor is at the beginning of the file. */
    return MIN(frame_end + FRAME_PAGE_BYTES, shape->bytes);
}

struct journal_place journal_bootstrap(void)
{
    return (struct journal_place){.lap = 1, .offset = FIRST_OFFSET};
}

int journal_create(const struct disk *disk, const char *directory, uint64_t id)
{
    struct file_header header = {
        .magic = HEADER_MAGIC, .version = FORMAT_WRITTEN(JOURNAL, FORMAT_LEVEL_MIN), .journal_id = id};
    header.crc = storage_record_crc(&header, sizeof header);
    return record_file_replace(disk, directory, "journal", &header, sizeof header, 1);
}

int journal_open(struct journal *journal, const struct disk *disk, const char *directory, bool read_only)
{
    char path[STORAGE_PATH_BYTES_MAX];
    struct file_header header;
    size_t count = 0;
    uint32_t version = 0;

    *journal = (struct journal){.disk = disk};
    int rc = storage_path(path, directory, "journal");
    if (rc != 0) return rc;

    /* Lock the journal, too. A copy of the data directory has a lock of its own, but names the same journal_dir. */
    rc = disk->open(disk->context, path, read_only ? DISK_READ_ONLY : DISK_LOCK, &journal->file);
    if (rc != 0) return rc;

    /* A killed process may have left data only in the page cache, and a failed flush leaves clean pages that never
     * reached the disk. Flush and drop the cache, so that recovery reads only durable data (J3). */
    rc = disk->flush(journal->file, true);
    if (rc != 0) goto fail;
    rc = disk->drop_cache(journal->file);
    if (rc != 0) goto fail;

    rc = disk->size(journal->file, &journal->filled_bytes);
    if (rc != 0) goto fail;
    if (journal_lacks_header(journal)) return 0;

    rc = disk->pread(journal->file, &header, sizeof header, 0, &count);
    if (rc != 0) goto fail;

    rc = LOCKSTEP_ECORRUPT;
    if (count != sizeof header || header.magic != HEADER_MAGIC ||
        header.crc != storage_record_crc(&header, sizeof header))
        goto fail;

    version = header.version;
    rc = LOCKSTEP_EVERSION;
    if (!FORMAT_IS_READ(JOURNAL, version)) goto fail;

    journal->id = header.journal_id;
    journal->version = version;
    return 0;

fail:
    journal_close(journal);
    journal->version = version;
    return rc;
}

bool journal_lacks_header(const struct journal *journal)
{
    return journal->filled_bytes < sizeof(struct file_header);
}

void journal_close(struct journal *journal)
{
    if (journal->file != NULL) journal->disk->close(journal->file);
    *journal = (struct journal){0};
}

void journal_start(struct journal *journal, const struct journal_shape *shape, const struct journal_place *place,
                   uint64_t boot)
{
    journal->shape = *shape;
    journal->last = *place;
    journal->last.boot = boot;
    journal->last_has_group = false;
}

uint64_t journal_end_after(const struct journal *journal, uint64_t bytes)
{
    uint64_t lap, offset;
    journal_next(&journal->shape, &journal->last, &lap, &offset);
    return journal_lsn(&journal->shape, lap, offset + bytes);
}

/* Extend the file with zeros to at least `end`, in whole steps. Frames then overwrite existing blocks, so their
 * flushes need not also store a new file size. */
static int fill_up_to(struct journal *journal, uint64_t end)
{
    uint64_t filled = journal->filled_bytes;
    if (end <= filled) return 0;

    while (filled < end) {
        uint64_t step = MIN(journal->shape.bytes - filled, (uint64_t)JOURNAL_FILL_STEP_BYTES);
        const struct iovec part = {.iov_base = fill_zeros, .iov_len = step};
        int rc = journal->disk->pwritev(journal->file, &part, 1, filled);
        if (rc != 0) return rc;
        filled += step;
    }

    int rc = journal->unflushed ? 0 : journal->disk->flush(journal->file, true); /* with the file's new size */
    if (rc == 0) journal->filled_bytes = filled;
    return rc;
}

int journal_append(struct journal *journal, struct frame_header *header, struct iovec *parts, int part_count)
{
    uint64_t lap, offset;
    journal_next(&journal->shape, &journal->last, &lap, &offset);

    /* Link the frame to its predecessor, so that recovery can tell it from stale frames at the same offset. The
     * predecessor's hard state is repeated, so that one corrupt frame cannot lose a vote (J1). */
    header->journal_id = journal->id;
    header->lap = lap;
    header->boot = journal->last.boot;
    header->seq = journal->last.seq + 1;
    header->flushed_seq = journal->last.seq; /* each frame is flushed before the next */
    header->previous_crc = journal->last.crc;
    header->has_repeat = journal->last_has_group;
    header->repeat = journal->last_group;

    uint64_t bytes = frame_bytes(header);
    lk_assert(part_count <= JOURNAL_PARTS_MAX);
    lk_assert(bytes <= journal->shape.frame_bytes_max);
    lk_assert(offset + bytes <= journal->shape.bytes);

    uint8_t header_bytes[FRAME_HEADER_BYTES_MAX];
    frame_header_write(header, header_bytes);
    parts[0] = (struct iovec){.iov_base = header_bytes, .iov_len = header->header_bytes};

    /* Pad to a whole page, so that the next frame never rewrites a page that holds acknowledged data (J1). */
    uint64_t padding = bytes - header->header_bytes - header->entries_bytes;
    parts[part_count + 1] = (struct iovec){.iov_base = fill_zeros, .iov_len = padding};

    int rc = fill_up_to(journal, journal_bytes_with_spare(&journal->shape, offset + bytes));
    if (rc != 0) return rc;
    rc = journal->disk->pwritev(journal->file, parts, part_count + 2, offset);
    if (rc != 0) return rc;
    if (!journal->unflushed) rc = journal->disk->flush(journal->file, false);
    if (rc != 0) return rc;

    /* Advance only on success: after ENOSPC, the retry must go to the same place. */
    journal->last = (struct journal_place){
        .seq = header->seq, .boot = header->boot, .lap = lap, .offset = offset + bytes, .crc = header->header_crc};
    journal->last_has_group = header->has_group;
    journal->last_group = header->group;
    return 0;
}

int journal_flush(struct journal *journal)
{
    return journal->disk->flush(journal->file, true);
}

bool journal_wants_fill(const struct journal *journal)
{
    return journal->filled_bytes < MIN(journal->last.offset + JOURNAL_FILL_AHEAD_BYTES, journal->shape.bytes);
}

int journal_fill(struct journal *journal)
{
    return fill_up_to(journal, MIN(journal->filled_bytes + JOURNAL_FILL_STEP_BYTES, journal->shape.bytes));
}
