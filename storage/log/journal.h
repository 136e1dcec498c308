/* SPDX-License-Identifier: Apache-2.0 */
/* journal.h - the write-ahead log (WAL): frames in order, in laps over the same file.
 * Thread: the journal thread (at start: the opener). Owns: the file and its place in it.
 *
 *   page 0   {magic u32, crc u32, version u32, zero u32, journal_id u64, zero}; written once, by rename
 *   page 1.. frames; if less than frame_bytes_max is left before the end, the next lap begins at page 1
 *
 * J1, J2: each frame takes fresh pages, chains to the previous frame, and once acknowledged stays until reclaimed.
 * R8, J8: every error is final except ENOSPC, after which the same frame is written again later.
 * The file is filled with zeros in steps ahead of the first lap, because flushing a growing file costs almost twice
 * as much.
 * J15: a frame is written only when the file has a spare page after it, so no crash leaves frames that run into the end
 * of the file. */
#ifndef LOCKSTEP_STORAGE_LOG_JOURNAL_H
#define LOCKSTEP_STORAGE_LOG_JOURNAL_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/formats.h"
#include "storage/disk.h"
#include "storage/log/frame.h"

enum {
    JOURNAL_FRAME_BYTES_MAX = 8 << 20,
    JOURNAL_PARTS_MAX = 256, /* ranges of entries in a frame */
    JOURNAL_FILL_STEP_BYTES = 1 << 20,
    JOURNAL_FILL_AHEAD_BYTES = 8 << 20,
};

/* The place after a frame. The checkpoint is such a place. */
struct journal_place {
    uint64_t seq, boot, lap;
    uint64_t offset; /* of the frame's end */
    uint32_t crc;    /* the frame's header_crc */
};

/* Determines the places of frames. Stored together with the boot that wrote the frames. */
struct journal_shape {
    uint64_t bytes; /* of the whole file, at the end of its first lap */
    uint64_t frame_bytes_max;
};

struct journal {
    const struct disk *disk;
    struct disk_file *file;
    bool unflushed;   /* durability "os": frames are written without a flush; only journal_flush() flushes */
    uint32_t version; /* of page 0; the only field that is set after EVERSION */
    uint64_t id;      /* 0 if journal_lacks_header() */
    struct journal_shape shape;
    struct journal_place last; /* after the last written frame */
    uint64_t filled_bytes;     /* the file is written or filled with zeros up to here */
    bool last_has_group;
    struct frame_group last_group; /* the next frame repeats this record */
};

/* The shape of a journal of this size, with frames that are large enough for an entry of entry_bytes_max. */
struct journal_shape journal_shape(uint64_t bytes, uint32_t entry_bytes_max);
/* journal_span: the bytes of a lap that frames may use. journal_lsn: lap and offset as one log sequence number (LSN),
 * which grows from frame to frame. The difference of two such numbers is the space between them, including the unused
 * end of a lap. */
uint64_t journal_span(const struct journal_shape *shape);
uint64_t journal_lsn(const struct journal_shape *shape, uint64_t lap, uint64_t offset);
/* The place where the frame after `last` begins. */
void journal_next(const struct journal_shape *shape, const struct journal_place *last, uint64_t *ret_lap,
                  uint64_t *ret_offset);
/* The least size of a file with a spare page after a frame that ends at this offset. */
uint64_t journal_bytes_with_spare(const struct journal_shape *shape, uint64_t frame_end);
/* The place before the first frame of a new journal. */
struct journal_place journal_bootstrap(void);

/* Create an empty journal, which replaces an existing journal in the directory. Does not open the file. EIO, ENOSPC,
 * EINVAL. */
int journal_create(const struct disk *disk, const char *directory, uint64_t id);
/* Flush the file, drop its cached pages, then read its first page (J3). read_only: the caller will not write.
 * ENOTFOUND, ECORRUPT (no journal), EVERSION, EIO, ENOMEM. */
int journal_open(struct journal *journal, const struct disk *disk, const char *directory, bool read_only);
/* Whether the open file was truncated within its first page. It can be replayed, but not appended to. */
bool journal_lacks_header(const struct journal *journal);
void journal_close(struct journal *journal); /* takes a zeroed struct, too */
/* Set the place, shape and boot for the next frame. */
void journal_start(struct journal *journal, const struct journal_shape *shape, const struct journal_place *place,
                   uint64_t boot);

/* Write a frame and flush it. The caller sets the header's type, group and counts; this function sets the fields about
 * its place.
 * parts  space for JOURNAL_PARTS_MAX + 2; the entries are in parts[1] and the following, part_count of them
 * The caller has made sure that no needed frame is overwritten. EIO: final.
 * ENOSPC: nothing was appended; when there is space, this frame or a later one is written to the same place. */
int journal_append(struct journal *journal, struct frame_header *header, struct iovec *parts, int part_count);

/* Make all written frames durable. EIO. */
int journal_flush(struct journal *journal);

/* The LSN of the end of a frame of this size, if it were appended now. */
uint64_t journal_end_after(const struct journal *journal, uint64_t frame_bytes);

/* Whether the file should be filled with more zeros, and a step of filling. EIO: final. ENOSPC: not now. */
bool journal_wants_fill(const struct journal *journal);
int journal_fill(struct journal *journal);

#endif
