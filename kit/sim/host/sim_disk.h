/* SPDX-License-Identifier: Apache-2.0 */
/* sim_disk.h - an in-memory disk behind storage/disk.h that can lose power at any operation.
 * Unflushed writes are kept apart, in sectors of 512 bytes. At a power cut the seed decides which sectors reached the
 * medium, so writes are dropped, kept, reordered and torn. Changes of names (create, rename, unlink) are durable once
 * their directory is flushed. The seed chooses a prefix of the unflushed changes that survives too. One thread. */
#ifndef LOCKSTEP_KIT_SIM_HOST_SIM_DISK_H
#define LOCKSTEP_KIT_SIM_HOST_SIM_DISK_H

#include <stdbool.h>
#include <stdint.h>

#include "storage/disk.h"

struct sim_disk;

struct sim_disk *sim_disk_open(uint64_t seed);
void sim_disk_close(struct sim_disk *sim); /* takes NULL */
const struct disk *sim_disk(struct sim_disk *sim);

/* Cut the power now. Every later call fails with EIO, and closing a file changes nothing. */
void sim_disk_power_cut(struct sim_disk *sim);
/* Kill the process that uses the disk, while the host stays up. Calls fail as after a power cut, but
 * sim_disk_power_on() finds all writes, still unflushed. */
void sim_disk_kill(struct sim_disk *sim);
/* Cut the power at the n-th changing operation from now; 0 = the next. That operation may or may not take effect.
 * Changing operations are write, flush, rename, unlink, create, and a commit of the map on this disk. */
void sim_disk_power_cut_after(struct sim_disk *sim, uint64_t operations);
/* Restore the power; the disk shows the contents of the medium. All files must have been closed. */
void sim_disk_power_on(struct sim_disk *sim);
bool sim_disk_powered(const struct sim_disk *sim);
/* Changing operations since sim_disk_open. */
uint64_t sim_disk_operations(const struct sim_disk *sim);
/* Changing operations other than flushes of a file or a directory. */
uint64_t sim_disk_writes(const struct sim_disk *sim);
/* Count a changing operation of a module that shares this disk's power. Returns false if the power is off or failed at
 * this operation. Then *ret_happened says whether the operation still reached the medium. */
bool sim_disk_operation(struct sim_disk *sim, bool *ret_happened);

/* The work that the disk has done. The map adds its share, and the host turns the work into time (sim_host.h). */
struct sim_disk_usage {
    uint64_t flushes, read_bytes, written_bytes;
};
struct sim_disk_usage *sim_disk_usage(struct sim_disk *sim);

/* Make the n-th flush from now, and all later flushes, fail with EIO. UINT64_MAX = none. A failed flush loses part of
 * its data, although reads show the data until the cache is dropped. */
void sim_disk_fail_flush_after(struct sim_disk *sim, uint64_t flushes);
/* Make flushes of files report success and do nothing. No storage survives this, so the checks must then fail. */
void sim_disk_lie(struct sim_disk *sim, bool lies);
/* No file may grow the disk beyond this: ENOSPC. UINT64_MAX = no limit. */
void sim_disk_capacity(struct sim_disk *sim, uint64_t bytes);
/* Make the next operation of this kind fail once with ENOSPC, as on a file system that allocates space late. Such a
 * flush loses part of its data, like a flush that fails with EIO. */
enum sim_disk_full_at {
    SIM_DISK_FULL_NOWHERE,
    SIM_DISK_FULL_AT_FLUSH,
    SIM_DISK_FULL_AT_RENAME,
    SIM_DISK_FULL_AT_NAMES
};
void sim_disk_full_at(struct sim_disk *sim, enum sim_disk_full_at at); /* NAMES: the flush of a directory */
/* From now on the disk cannot reserve space ahead of writes. */
void sim_disk_cannot_reserve(struct sim_disk *sim);

enum sim_disk_operation_kind { SIM_DISK_WRITE = 1, SIM_DISK_FLUSH, SIM_DISK_FLUSH_FAILED };
/* Callbacks for file operations and power cuts. They run in the middle of the disk's call. */
struct sim_disk_watch {
    void *context;
    void (*operation)(void *context, enum sim_disk_operation_kind kind, uint64_t offset, uint64_t bytes);
    void (*power_cut)(void *context);
};
void sim_disk_watch_set(struct sim_disk *sim, const struct sim_disk_watch *watch);

/* A file's current bytes, for tests that corrupt them; NULL = no such file. Valid until the file changes. */
uint8_t *sim_disk_bytes(struct sim_disk *sim, const char *path, uint64_t *ret_bytes);

/* Shorten an existing file durably, as the repair of a file system can. The file must not be open. */
void sim_disk_truncate(struct sim_disk *sim, const char *path, uint64_t bytes);

/* Make a new disk with this disk's current files, as `cp` would read them. The disk may be in use. */
struct sim_disk *sim_disk_copy(const struct sim_disk *sim);
/* Replace the file `path` with the copy's version, flushed. With path = NULL the disk gets exactly the copy's files. No
 * file of the disk may be open. */
void sim_disk_put_back(struct sim_disk *sim, const struct sim_disk *copy, const char *path);

#endif
