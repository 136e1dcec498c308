/* SPDX-License-Identifier: Apache-2.0 */
/* inspect.h - examine a data directory while no node runs: read its content and find corruption.
 *   - Nothing is written or repaired. The result is the state that the next start would find.
 *   - The directory stays locked, so no node can start there, unless the caller supplies the identity.
 *   - Corruption is not an error: each corrupt place becomes an issue, and the intact parts are still read.
 * Thread: the caller's; one at a time. Owns: the lock and the open files. Allocates. */
#ifndef LOCKSTEP_STORAGE_DIRECTORY_INSPECT_H
#define LOCKSTEP_STORAGE_DIRECTORY_INSPECT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "proto/log/entry.h"
#include "storage/directory/boot.h"
#include "storage/configuration.h"
#include "storage/disk.h"
#include "storage/directory/identity.h"
#include "storage/log/journal.h"
#include "storage/log/kv.h"
#include "storage/lsm/merge.h"
#include "storage/snapshot/snapshot.h"
#include "storage/log/table.h"
#include "storage/directory/version_file.h"

struct inspection;

struct inspect_options {
    const char *directory;
    const char *journal_directory; /* NULL = directory */
    const struct disk *disk;
    const struct kv *kv;
    /* From identity_peek(), to take no lock. If a node then writes to the directory, the result is meaningless, and
     * LMDB may crash. NULL = lock the directory and read its identity. */
    const struct identity *identity;
};

/* What an issue that inspect_open() finds means for the use of the directory. */
enum inspect_effect {
    INSPECT_UNUSABLE,
    INSPECT_REPAIRABLE, /* a start tries to fetch the data from other members */
    INSPECT_TAIL_LOST,  /* a start is rejected, but a new incarnation or a stale backup can use what remains */
};

/* A problem in the directory. */
struct inspect_issue {
    int error; /* ECORRUPT: corruption; EVERSION: a newer format; EIO: unreadable; EFOREIGN: another directory's file */
    const char *file; /* name within the directory */
    uint64_t offset;  /* within the file; UINT64_MAX = unknown, or the whole file */
    raft_index index; /* of the corrupt entry; 0 = none, or unknown */
    char text[512];   /* the problem and the next step */
    enum inspect_effect effect;
};

/* The content of the directory. A part is set only if its has_ flag is; otherwise an issue says why, or the node never
 * wrote that part. */
struct inspect_view {
    bool has_identity, has_boot, has_table;
    /* The journal was replayed: hard_state and last are as the next start will find them. The commit index also covers
     * the entries for which this node is the only voter. Later entries may have been acknowledged, too. */
    bool has_tail;
    /* The host went down with durability "os"; also an issue. The other fields are as a new incarnation
     * would find them. */
    bool power_lost;
    bool truncated;   /* the journal was truncated; otherwise like power_lost */
    bool has_yielded; /* to another incarnation, so a start is rejected; no issue, because the data is intact */
    struct identity identity;
    struct boot boot;
    struct table_state table;
    struct journal_shape journal; /* as last written */
    uint64_t journal_end_seq;     /* the newest good frame */
    uint64_t data_bytes;          /* of data.mdb */
    struct storage_hard_state hard_state;
    raft_index first, stored, last, commit;     /* the log is first..last; data.mdb holds the entries up to `stored` */
    raft_term last_term;                        /* of entry `last` */
    uint64_t tail_bytes;                        /* of entries that only the journal holds */
    struct storage_configuration configuration; /* the newest, committed or not; index 0 = the bootstrap record's */
    struct storage_configuration committed;     /* the newest that is known to be committed */
    struct version_needs versions;              /* for the committed entries after the snapshot */
};

/* ELOCKED, ENOTFOUND (no data directory), EINVAL, ENOMEM; why: a message for the user. */
int inspect_open(const struct inspect_options *options, struct inspection **ret, char *why, size_t why_capacity);
void inspect_close(struct inspection *inspection); /* takes NULL */

/* Both results are valid until inspect_close(). inspect_verify() may add issues. */
const struct inspect_view *inspect_view(const struct inspection *inspection);
const struct inspect_issue *inspect_issues(const struct inspection *inspection, size_t *ret_count);
/* Whether there is no issue, or only the loss of the journal's tail. */
bool inspect_is_salvageable(const struct inspection *inspection);

/* Read and check all data that is still in use: each entry of the log and its link to the previous entry, term runs,
 * configurations, the snapshot and its SSTables. O(bytes). ENOMEM. */
int inspect_verify(struct inspection *inspection);
/* Check only the SSTables. ENOMEM. */
int inspect_verify_tables(struct inspection *inspection);
/* Check the files of view->versions. inspect_verify() leaves them out, because a node starts without them. */
void inspect_verify_versions(struct inspection *inspection);
/* Read and check a version's file, as version_file_read() does. */
int inspect_version(struct inspection *inspection, const struct version_id *id, struct version_file *ret);

/* Read and check an entry; valid until the next call. ret_file, ret_offset: where the entry was found; may be NULL.
 * ENOTFOUND: not in first..last; ECORRUPT: corrupt or missing; EVERSION; EIO. */
int inspect_entry(struct inspection *inspection, raft_index index, const uint8_t **ret_entry,
                  struct entry_header *ret_header, const char **ret_file, uint64_t *ret_offset);

/* The committed configuration in force at entry `at`, which data.mdb holds or has compacted; index 0 = the bootstrap
 * record's. */
void inspect_configuration(struct inspection *inspection, raft_index at, struct storage_configuration *ret);

/* The snapshot that is arriving from a leader, and how many of its bytes are here; index 0 = none. */
void inspect_incoming(struct inspection *inspection, struct storage_snapshot *ret, uint64_t *ret_held_bytes);
/* Read the newest snapshot and call `chunk` for each chunk, in order. Each chunk is checked before the call; the
 * checksum of the whole snapshot is checked at the end.
 * chunk  an error from this function ends the reading and is returned. NULL: the file is only checked
 * ENOTFOUND: no snapshot, or its file is gone; ECORRUPT: *ret_offset is the corrupt chunk's place; EIO. */
int inspect_snapshot_read(struct inspection *inspection,
                          int (*chunk)(void *context, const uint8_t *bytes, size_t count), void *context,
                          uint64_t *ret_offset);

/* The SSTables of the newest snapshot. Valid until inspect_close(). */
struct lsm_tables inspect_tables(struct inspection *inspection);

#endif
