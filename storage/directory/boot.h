/* SPDX-License-Identifier: Apache-2.0 */
/* boot.h - the file `boot`: it lists the starts of this directory, and says which data.mdb and journal belong to them.
 * J3: a start writes this file first.
 * J14: data.mdb must name the start in `boot` or `stored`, and each frame a start that this file knows.
 * Thread: the opener's, or the inspector's. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_BOOT_H
#define LOCKSTEP_STORAGE_DIRECTORY_BOOT_H

#include <stdbool.h>
#include <stdint.h>

#include "base/formats.h"
#include "base/ids.h"
#include "storage/configuration.h"
#include "storage/disk.h"

enum { BOOT_EARLIER_MAX = 1005 /* so the record fits a page */ };

/* The struct has no padding, and is stored byte for byte. */
struct boot {
    uint32_t magic, crc, version, bytes; /* set by boot_write(); after EVERSION, only `version` is valid */
    uint64_t boot;                       /* the newest start (boot_counter(), base/ids.h); 0 = never started */
    /* The start that data.mdb named when `boot` began; equal to `boot` once that start has finished opening. 0 = there
     * was no data.mdb. Then the node has promised nothing yet, and the directory's other files may be missing. */
    uint64_t stored;
    uint64_t journal_id; /* of the journal that belongs to this directory */
    raft_member member_id;
    uint64_t host_boot;  /* boot id of the host (disk.h) at this write; 0 = unknown, or a failed flush lost promises */
    uint64_t promise_ns; /* R5: how long a leader may rely on the last answer from this directory; 0 = no leases */
    uint32_t clean;      /* 1: the process flushed everything before its end, or had nothing to flush */
    uint16_t outdated;   /* 1: this directory is an older copy: other members know newer promises of this node */
    uint16_t truncated;  /* 1: an unfinished `recover` has found the journal truncated, and may have extended it */
    uint32_t format_level;              /* U9: the level in force, so that `config check` need not read the log */
    uint32_t earlier[BOOT_EARLIER_MAX]; /* random bits of the starts before `boot`, newest first */
};

/* Set `boot` to the next start. */
void boot_advance(struct boot *boot, uint32_t random);

/* Whether `start` belongs to this directory. True also for starts that are too old to be in the list. */
bool boot_knows(const struct boot *boot, uint64_t start);

/* Whether the directory may have lost promises, because they were only in the host's memory when the host went down. */
bool boot_counts_as_wiped(const struct boot *boot, enum durability_level level, uint64_t host_boot);

/* ENOTFOUND: the directory was never started; ECORRUPT; EVERSION: a newer or older format; EIO; EINVAL. */
int boot_read(const struct disk *disk, const char *directory, struct boot *ret);
/* The record is durable when this returns 0. EIO, ENOSPC, EINVAL. */
int boot_write(const struct disk *disk, const char *directory, const struct boot *boot);

#endif
