/* SPDX-License-Identifier: Apache-2.0 */
/* tables_state.h - the part of struct storage that concerns SSTables. Private to storage/. */
#ifndef LOCKSTEP_STORAGE_SNAPSHOT_TABLES_STATE_H
#define LOCKSTEP_STORAGE_SNAPSHOT_TABLES_STATE_H

#include "storage/directory/record_file.h"
#include "storage/snapshot/tables.h"

enum table_health {
    TABLE_TRUSTED,
    TABLE_SUSPECT,      /* waits for a check */
    TABLE_INACCESSIBLE, /* missing, or without permission. Counts as corrupt until the operator fixes that */
    TABLE_CORRUPT,      /* for good */
};

struct table_file {
    struct sstable_info info; /* only the id until the file is part of a manifest */
    uint32_t references;      /* 0 = the file is about to be deleted */
    enum table_health health;
    bool awaits_scrub;            /* the periodic check has not read it yet */
    struct lsm_import *abandoned; /* an unfinished import, which deletes the file when it is closed; or NULL */
};

/* A compaction of the tables of `inputs`, which is pinned. Its `state` is that of the manifest that they came from. */
struct table_compaction {
    struct lsm_compaction *work;
    struct manifest inputs;
    bool is_full;
    uint64_t began_ns; /* by the wall clock */
    uint64_t output_id;
    uint64_t total_bytes, due_bytes; /* to read: at most in all, and before the next flush */
    struct lsm_compaction_progress progress;
};

/* No two compactions share a table, and only a full one can have a single input. */
enum { TABLE_COMPACTIONS_MAX = (MANIFEST_TABLES_MAX + 1) / 2 };

struct table_flush {
    struct sstable_writer *writer;
    uint64_t id; /* of the new table; 0 = none so far */
    uint64_t base_generation, generation;
    uint64_t finished_ns; /* by the wall clock */
};

struct table_spills {
    uint64_t generation; /* of the newest spill's manifest; 0 = none so far */
    size_t first;        /* the tables before this one are from before the spill's entry */
};

struct table_check {
    struct sstable *table; /* NULL = no check runs */
    uint64_t position;
    bool is_scrub; /* the file is not suspect */
};

struct table_read_ahead {
    struct manifest manifest; /* as of the beginning of this pass; not pinned */
    uint64_t visit;           /* each table is visited twice: for its hash indexes, and for the rest */
    size_t extent;            /* the next one in this visit */
    struct disk_file *file;
    uint64_t offset, end; /* the rest of the current extent */
    uint64_t read_bytes;
};

/* What the threads share about SSTables. The work on them is in struct storage_snapshot_thread. */
struct storage_tables {
    char directory[STORAGE_PATH_BYTES_MAX + sizeof MANIFEST_DIRECTORY];
    uint64_t seed;
    uint64_t member_id;
    _Atomic uint32_t format_level; /* a copy of boot.format_level, which any thread may read */
    bool is_closing;
    _Atomic uint64_t last_id;   /* of files and generations */
    _Atomic bool is_used;       /* a file has existed since the start; until then, the status needs no lock */
    _Atomic bool is_cache_cold; /* set by any thread, to ask for another pass of read-ahead */

    /* --- under newest_lock. The manifests are pinned. --- */
    struct table_file *files;
    size_t file_count;
    struct manifest newest, incoming, taken;
    struct storage_tables_status counts;     /* only the fields that cannot be derived from the others */
    const struct table_compaction *finished; /* waits for the log thread; NULL = none */
    bool compacts_fully;                     /* one of the compactions is a full one */
    bool flush_lacks_space;                  /* DK35: the last flush was dropped, and waits for a full compaction */
};

/* tables.c */

/* Opener: continue after the highest id in the directory. With a manifest, which must be final, put it in force and
 * remove all other files. EIO, ENOMEM. */
int storage_tables_recover(struct storage *storage, const struct manifest *manifest);
void storage_tables_close(struct storage *storage);

/* As storage_manifest_replace(), for a caller that holds newest_lock. */
void storage_manifest_replace_locked(struct storage *storage, struct manifest *pin, const struct manifest *by);
/* NULL = there is no such file. The caller holds newest_lock. */
struct table_file *storage_table_find(const struct storage *storage, uint64_t id);
void storage_table_set_health(struct storage *storage, uint64_t id, enum table_health health);
void storage_tables_status_read(const struct storage *storage, struct storage_tables_status *ret);

/* The free space of the disk; UINT64_MAX = unknown. */
uint64_t storage_free_bytes(const struct storage *storage);

/* The size of a manifest's files. */
uint64_t storage_manifest_bytes(const struct manifest *manifest);

/* 0 = the storage has no wall clock. */
uint64_t storage_wall_ns(const struct storage *storage);

/* Whether two times lie in different periods of this length, in either order. Each member's periods begin at another
 * offset, so that the members do not all begin periodic work together. Always false for a length of 0. */
bool storage_period_has_changed(const struct storage *storage, uint64_t length_ns, uint64_t then_ns, uint64_t now_ns);

/* Delete one file that has no reference. false = there is none. */
bool storage_tables_delete_step(struct storage *storage);

/* Handle an error in writing a snapshot or an SSTable, and return it. ENOSPC (J8), ENOMEM and EPROTO only fail that
 * file; any other error is final, and becomes EIO (R8). */
int storage_file_error(struct storage *storage, int rc);

/* flush.c */

/* The manifest that comes into force with the snapshot that this node has taken. Log thread. */
struct manifest storage_flush_manifest(const struct storage *storage);
/* That snapshot is in force, or was dropped. */
void storage_flush_end(struct storage *storage);

/* compaction.c */

/* Replace the inputs of a finished compaction by its output. false = the manifest no longer has them. */
bool storage_compaction_apply(const struct table_compaction *compaction, struct manifest *manifest);

/* Whether the tables hold overwritten or deleted data. */
bool storage_manifest_has_garbage(const struct manifest *manifest);

/* Oblige each running compaction to its share of work for a flush.
 * next  the manifest after that flush, whose last table is the new one
 * Thread: the one that takes snapshots. */
void storage_compactions_charge(struct storage *storage, const struct manifest *next);

/* Whether a flush must be dropped, because it has taken the space of a full compaction that was still possible (DK35).
 * next  the manifest after that flush. Its last table is written, but not yet pinned
 * Thread: the one that takes snapshots. */
bool storage_compaction_goes_first(struct storage *storage, const struct manifest *next);

/* Whether a full compaction is under way. Any thread. */
bool storage_compacts_fully(const struct storage *storage);

/* scans.c */

/* Have all tables checked once a week. */
void storage_tables_scrub_if_due(struct storage *storage, uint64_t wall_ns);

/* Each returns false if it has nothing to do. */
bool storage_tables_check_step(struct storage *storage, uint64_t now_ns);
bool storage_tables_read_ahead_step(struct storage *storage, uint64_t cache_bytes);

#endif
