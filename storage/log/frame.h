/* SPDX-License-Identifier: Apache-2.0 */
/* frame.h - the bytes of a frame. A frame is the part of the journal that one flush makes durable. Codec only. Any
 * thread.
 *
 *    0 magic u32          4 header_crc u32 (bytes 8..header_bytes, so without the entries)
 *    8 version u16       10 type u16          12 header_bytes u16     14 groups u8    15 repeats u8
 *   16 journal_id u64    24 lap u64           32 boot u64             40 seq u64      48 flushed_seq u64
 *   56 entries_bytes u32 60 entry_count u32   64 previous_crc u32 (header_crc of the previous frame)   68 zero u32
 *   72 groups, then repeats, 40 bytes each:
 *        0 group u32   4 last_crc u32   8 term u64   16 vote u64   24 last_index u64   32 commit u64
 *   header_bytes: entries_bytes bytes of whole entries; then zeros up to the next page
 *
 * A frame starts on a page of 4 KiB, and its header fits a sector of 512 bytes, so a crash never leaves half a header.
 * A group's record is the group's state after the frame. A repeat is the record of the previous frame: if that frame is
 * corrupt, no vote is lost, and its last entry is known (J1).
 * Little-endian, like the host; entry.c asserts this. */
#ifndef LOCKSTEP_STORAGE_LOG_FRAME_H
#define LOCKSTEP_STORAGE_LOG_FRAME_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"

enum {
    FRAME_PAGE_BYTES = 4096,
    FRAME_MAGIC = 0x4d46534c, /* "LSFM" */
    FRAME_FIXED_BYTES = 72,
    FRAME_GROUP_BYTES = 40,
    FRAME_HEADER_BYTES_MAX = FRAME_FIXED_BYTES + 2 * FRAME_GROUP_BYTES, /* only one group exists so far */
};

enum frame_type {
    FRAME_RECORDS = 1,    /* new entries and hard state; each entry truncates the tail at its index */
    FRAME_MARKER = 2,     /* a flush marker: no entries; stores flushed_seq when the journal is idle, and the repeats */
    FRAME_RELOCATION = 3, /* copies of live entries: at a start, or to free the journal's old frames */
    FRAME_INSTALL = 4,    /* a durable snapshot replaced the log, which is now empty after the group's last_index */
};

/* A group's state after a frame. */
struct frame_group {
    uint32_t group;
    uint32_t last_crc; /* header_crc of entry last_index */
    raft_term term;
    raft_member vote;
    raft_index last_index;
    raft_index commit; /* at most the last entry that was durable when the frame was made */
};

struct frame_header {
    uint16_t version; /* as read; the only field that is set after EVERSION */
    uint16_t type;
    bool has_group, has_repeat;
    uint64_t journal_id, lap, boot, seq, flushed_seq;
    uint32_t entries_bytes, entry_count, previous_crc;
    struct frame_group group, repeat;
    uint32_t header_bytes, header_crc; /* set by frame_header_write() and frame_header_read() */
};

/* The size of this header, and the size of the whole frame on the disk. */
uint32_t frame_header_bytes(const struct frame_header *header);
uint64_t frame_bytes(const struct frame_header *header);

/* Writes header->header_bytes bytes; sets header_bytes and header_crc. */
void frame_header_write(struct frame_header *header, uint8_t to[FRAME_HEADER_BYTES_MAX]);

/* Read and check a header. capacity: bytes readable at `at`. The caller checks whether the frame belongs at this place.
 * ECORRUPT: no frame, or corrupt; EVERSION: a newer format. */
int frame_header_read(const uint8_t *at, size_t capacity, struct frame_header *ret);
/* Whether a corrupt header still contains the id of this journal. The id is random, so no client's payload can imitate
 * a header. */
bool frame_names_journal(const uint8_t *at, size_t capacity, uint64_t journal_id);

#endif
