/* SPDX-License-Identifier: Apache-2.0 */
/* points.h - the restore points in the backup of an application with shards (SH10):
 *
 *   DIR/CLUSTERID/                         the archives (archive.h) of shard 1, continuing those from before sharding
 *   DIR/shard-N/CLUSTERID/                 those of each further shard
 *   DIR/points/BLOCK-COUNT-SECONDS-WRITER  COUNT restore points, the newest first; SECONDS is the time of the newest
 *
 *   a file   0 magic u32  4 crc u32 (bytes 8..)  8 version u32  12 zero u32  16 the points, each up to its last shard
 *
 * Each point gets a new file, which repeats the earlier points of its block, so a file never changes (BK2). The files
 * with fewer points stay until the next block has ended, so that a copy in progress still finds them.
 * Each host counts its own blocks, so BLOCK does not order the points of a directory that several hosts have written.
 * Thread: the caller's. Waits for the disk; allocates. All files are untrusted input. `why` is a message for the
 * user. */
#ifndef LOCKSTEP_STORAGE_BACKUP_POINTS_H
#define LOCKSTEP_STORAGE_BACKUP_POINTS_H

#include "storage/backup/archive.h"

enum { POINT_SHARDS_MAX = 1000 };

struct restore_point {
    uint64_t time_ns;     /* no command of the point has a later log time */
    uint64_t application; /* as in the map of shards */
    uint64_t count;       /* 0 = the cluster has gone back to before its first `shard add` */
    struct point_shard {
        uint32_t number;
        uint32_t unused; /* release 0.4 stored the number of a directory here */
        uint64_t cluster_id;
        log_position position;
        char version[32]; /* of the state machine, for display */
    } shards[POINT_SHARDS_MAX];
};

/* The directory with the archives of a shard. */
struct archive_path points_shard_folder(const char *directory, uint32_t shard);

/* Whether `one` is later than `other`: by the position of a shard's incarnation that both have, or else by time. */
bool points_is_later(const struct restore_point *one, const struct restore_point *other);

/* Call `visit` for each point until it returns false. Each host's points come newest first. With a NULL `visit`, only
 * check the files.
 * ECORRUPT: a corrupt file was skipped, and the other points were visited. ENOTFOUND: not a backup of shards.
 * EVERSION, EIO, ENOMEM. */
int points_read(const struct disk *disk, const char *directory,
                bool (*visit)(void *context, const struct restore_point *point), void *context, char *why,
                size_t why_capacity);

/* Set the first four members, and zero the others. The caller closes `points`. */
struct points_writer {
    const struct disk *disk;
    const char *directory;
    uint64_t keep_ns;
    uint64_t writer; /* as follow_options.new_writer() returns it */
    uint64_t block, count;
    struct buffer points;
};

/* Mark the directory as the backup of a sharded application. EINVAL, EIO, ENOSPC. */
int points_begin(const struct points_writer *writer, char *why, size_t why_capacity);
/* Store a point durably, and remove the blocks that are older than keep_ns both by the point's time and by wall_ns
 * (BK3). EINVAL, EIO, ENOSPC, ENOMEM. */
int points_add(struct points_writer *writer, const struct restore_point *point, uint64_t wall_ns, char *why,
               size_t why_capacity);

#endif
