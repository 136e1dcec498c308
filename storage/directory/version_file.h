/* SPDX-License-Identifier: Apache-2.0 */
/* version_file.h - the stored versions of the state machine in a data directory: plugins/SHA256.so.
 * A file's name is the hash of the content, so a file may come from any member. Each function waits for the disk.
 * Any thread, but only one thread may change the directory. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_VERSION_FILE_H
#define LOCKSTEP_STORAGE_DIRECTORY_VERSION_FILE_H

#include <stddef.h>

#include "storage/configuration.h"
#include "storage/disk.h"

#define VERSION_FOLDER "plugins"
enum { VERSION_FILE_BYTES_MAX = 1 << 30, VERSION_FILES_MAX = 64 };

/* A version's file in memory. */
struct version_file {
    struct version_id id;
    uint8_t *bytes;
    size_t count;
};

struct version_list {
    unsigned count;
    struct version_id ids[VERSION_FILES_MAX];
};

/* The versions that apply the log after a snapshot, each once, in the order of their first use. */
struct version_needs {
    raft_index base;           /* the snapshot's last entry; 0 = no snapshot */
    raft_index outdated;       /* X6: a machine change that affects a command in the snapshot; 0 = none */
    bool has_old_runtime;      /* runtime_is_too_old() for the snapshot's writer, or for a later version */
    bool has_doubtful_runtime; /* likewise runtime_may_be_too_old(), unless a later format level has disproved it */
    unsigned count;
    struct version_need {
        struct log_point from;
        struct machine_version version;
    } of[VERSION_FILES_MAX];
};

/* Take the next configuration into account, beginning with the configuration in force at needs->base. Versions beyond
 * VERSION_FILES_MAX are left out, because no node stores that many. Does not use the disk. */
void version_needs_follow(struct version_needs *needs, const struct storage_configuration *next);

/* Why this release cannot continue a log that needs these versions and ends at this format level, as the end of a
 * sentence with advice after a semicolon (U9). NULL = the log is not too old. */
const char *version_needs_too_old(const struct version_needs *needs, uint32_t format_level);

struct version_id version_id_of(const void *bytes, size_t count);

/* Read and check a file. The caller frees ret->bytes. ENOTFOUND; ECORRUPT: the content has another id; EIO, ENOMEM. */
int version_file_read(const struct disk *disk, const char *directory, const struct version_id *id,
                      struct version_file *ret);

/* An error of version_file_read() as half a sentence, such as "is missing"; a static string. */
const char *version_file_problem(int error);

/* Read up to `capacity` bytes from `offset` on, unchecked. *ret_total is the size of the whole file. ENOTFOUND, EIO. */
int version_file_chunk(const struct disk *disk, const char *directory, const struct version_id *id, uint64_t offset,
                       void *to, size_t capacity, size_t *ret_count, uint64_t *ret_total);

/* Store a file durably. An intact copy stays, so this also works on a full disk; a corrupt copy is replaced.
 * ECORRUPT: the bytes do not have the id; ENOSPC, EIO. */
int version_file_store(const struct disk *disk, const char *directory, const struct version_file *file);

/* Remove a file. Returns 0 if there is none. EIO. */
int version_file_remove(const struct disk *disk, const char *directory, const struct version_id *id);

/* List up to VERSION_FILES_MAX stored files, in any order. Their content is not checked. EIO. */
int version_files_list(const struct disk *disk, const char *directory, struct version_list *ret);

#endif
