/* SPDX-License-Identifier: Apache-2.0 */
/* storage.h - the node's log. It is stored in three places, and this is their common interface.
 *   ring     (memory)   every live entry, by position
 *   journal  (WAL)      all promises of this node, in order, a flush for each frame:  storage_journal_work
 *   log      (LMDB)     committed entries only, in large transactions:                storage_log_work
 * Threads: the loop calls every function that names no other thread. The two work functions run on their own threads
 * (or inline) and never wait for more work. Requests and completions are records, passed by value in bounded queues.
 * Any error from journal or LMDB is final (R8): storage_failed() returns that error, and the process must exit. */
#ifndef LOCKSTEP_STORAGE_STORAGE_H
#define LOCKSTEP_STORAGE_STORAGE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/histogram.h"
#include "base/ids.h"
#include "proto/log/entry.h"
#include "storage/configuration.h"
#include "storage/disk.h"
#include "storage/directory/identity.h"
#include "storage/log/kv.h"
#include "storage/directory/incarnation.h"
#include "storage/log/log.h"
#include "storage/log/ring.h"
#include "storage/snapshot/snapshot.h"
#include "storage/snapshot/tables.h"

enum storage_thread { STORAGE_LOOP, STORAGE_JOURNAL, STORAGE_LOG, STORAGE_SNAPSHOTS };

/* J7: an entry that is corrupt or missing here, to be fetched from any node that has it. header_crc identifies the
 * entry. All entries from `first` on may be supplied together, because each entry names its predecessor. */
struct storage_missing {
    raft_index index, first;
    uint32_t crc;
};

/* A whole, checked entry that replaces a missing entry. */
struct storage_patch {
    raft_index index;
    uint32_t crc, bytes;
    const uint8_t *entry;
};

enum { STORAGE_MISSING_MAX = 16 /* reported at a time */ };

/* Another member's snapshot, which storage_receive() has stored completely. */
struct storage_replacement {
    struct storage_snapshot snapshot;
    struct storage_install_configuration configuration;
    struct manifest manifest; /* from storage_incoming_manifest() */
};

struct storage_options {
    const char *directory;         /* locked by identity_open */
    const char *journal_directory; /* NULL = directory */
    uint64_t ring_bytes;
    uint64_t journal_bytes; /* at least 4 rings */
    uint64_t map_bytes;
    uint32_t entry_bytes_max; /* largest accepted, ENTRY_BYTES_MAX */

    /* From the bootstrap record, or from the configuration that admitted this member. Before writing anything,
     * storage_open() rejects a ring that is too small for this limit or for the one in the log's newest
     * configuration (R10). */
    uint64_t uncommitted_bytes_max;
    /* The cluster's format level, from the same records, and the levels that the caller supports. Other levels are
     * rejected before anything is written (U9). All zero = every level that this build reads. */
    uint32_t format_level;
    struct format_levels format_levels;
    struct runtime_version bootstrap_runtime; /* of the state machine in the bootstrap record */

    uint32_t chunk_bytes; /* of snapshots taken here; 0 = SNAPSHOT_CHUNK_BYTES; at most SNAPSHOT_CHUNK_BYTES_MAX */
    uint64_t keep_bytes;  /* keep this many bytes of entries before a snapshot, for peers that are slightly behind */
    uint64_t keep_ns;     /* but no entry that is older than the snapshot by more log time; 0 = no limit */
    /* In place of storage_keep_more(), until the first new snapshot. A node that is only starting cannot tell yet whether
     * a backup needs the log that the previous process has kept. */
    uint64_t keep_more_bytes_at_open;

    uint32_t group;
    raft_member member_id;
    uint64_t random_id; /* for a new journal's id. Because the id is random, no client's payload can imitate a frame */
    uint32_t start_random; /* distinguishes this start from starts of copies of the directory */
    enum durability_level level;
    uint64_t promise_ns;         /* R5: how long a leader may rely on an answer of this process; 0 = no leases */
    struct entry_base bootstrap; /* base at index 0, from the bootstrap record */

    const struct disk *disk;
    const struct kv *kv;
    /* Wakes a thread: LOOP has a completion, or another thread has new work. Called from any thread. */
    void (*wake)(void *context, enum storage_thread thread);
    void *wake_context;

    /* The journal's thread adds how long each frame took to write and flush, by this clock. NULL = not measured. */
    struct histogram *flush_times;
    uint64_t (*clock_ns)(void *wake_context);

    /* By this clock, deleted data is erased from the SSTables once in each `keep_ns`, and they are checked once a week.
     * NULL = neither happens. */
    uint64_t (*wall_ns)(void *wake_context);

    const struct storage_patch *patches; /* entries from other nodes that replace corrupt entries */
    uint32_t patch_count;
    /* Begin the cluster's next incarnation, with this member alone; all entries here then count as committed. NULL = no
     * new incarnation. This also works in a directory that counts as wiped, or whose journal was truncated: its log
     * ends at the first unreadable frame. */
    const struct incarnation *new_incarnation;
    /* J7: put this snapshot in force, in place of the newest one and of all entries up to its own, corrupt or not. The
     * votes stay, and so do later entries that can still be committed. ECORRUPT: the snapshot is older than the log, or
     * contradicts a committed entry. NULL = none. */
    const struct storage_replacement *replacement;
};

struct storage_hard_state {
    raft_term term;
    raft_member vote;
};

struct storage_term_run {
    raft_index first_index;
    raft_term term;
};

/* The recovered state. All of it is durable when storage_open() returns (J3). */
struct storage_recovered {
    struct storage_hard_state hard_state;
    struct entry_base base;           /* last compacted entry, or the bootstrap record's base */
    struct storage_snapshot snapshot; /* at or above the base; the state machine starts from here; index 0 = none */
    struct entry_base last;           /* last live entry */
    raft_index commit;                /* highest index known to be committed, from data.mdb or the newest frame */
    raft_index stored;                /* last entry in data.mdb; also after ECORRUPT */
    uint64_t boot;                    /* number of this start, stored durably */
    uint64_t promise_ns;              /* longest lease promise that may still last, earlier processes included */

    const struct storage_term_run *runs; /* of entries base+1..last; owned by storage, valid until storage_close */
    uint32_t run_count;
    /* R6: all configurations to which a truncation can return, ascending: the newest in data.mdb, and those of later
     * entries. Below them is the bootstrap record's. Owned by storage, valid until storage_close. */
    const struct storage_configuration *configurations;
    uint32_t configuration_count;
    raft_index dropped_entry; /* J7: was corrupt, so the log now begins after the snapshot; 0 = none */

    /* After ECORRUPT only: entries that would repair the log, if given as patches at the next attempt; none = no entry
     * helps. Then `boot` is the newest stored start. This start was not stored, so its number must not be sent to other
     * nodes. */
    struct storage_missing missing[STORAGE_MISSING_MAX];
    uint32_t missing_count;
    /* After ECORRUPT: only the newest snapshot is corrupt. A snapshot of entry `base` or a later entry can replace
     * it. */
    bool snapshot_corrupt;
    /* After ECORRUPT: the newest readable configuration. Its members may have the missing data. Index 0 = the bootstrap
     * record's. */
    struct storage_configuration members;
};

/* Open the storage, recover the log, and make the result durable. Entries after `stored` are published in the ring.
 * why: on error, a message for the user. ECORRUPT (names the corrupt entry), EVERSION, EFOREIGN, EIO, ENOSPC, EINVAL
 * (journal smaller than 4 rings; live tail larger than the ring: both sizes are named), ENOMEM. Blocks; before the
 * loop. */
int storage_open(const struct storage_options *options, struct storage **ret, struct storage_recovered *ret_recovered,
                 char *why, size_t why_capacity);

/* J7: open only the incoming snapshot of a directory that storage_open() finds corrupt. The result serves
 * storage_receive(), storage_receive_drop(), storage_incoming(), readers of STORAGE_SNAPSHOT_INCOMING, and
 * storage_close(). It needs no threads. ENOMEM, EIO, ENOSPC, EVERSION. */
int storage_receiver_open(const struct storage_options *options, struct storage **ret);

/* As storage_install_chunk(), but waits for the disk. ECORRUPT: the chunks do not fit those that are stored, or the
 * snapshot's checksum; all chunks are dropped. ENOSPC: try again. EIO is final. */
int storage_receive(struct storage *storage, const struct storage_snapshot *snapshot, uint64_t offset,
                    const uint8_t *bytes, size_t count);
int storage_receive_drop(struct storage *storage);

/* As storage_install_pairs(), but waits for the disk, and returns the error of the pairs. */
int storage_receive_pairs(struct storage *storage, const uint8_t *bytes, size_t count);

/* Check that the node's journal directory holds no journal. A node without a log must not overwrite such a journal: it
 * belongs to another node, or is all that is left of this node. journal_directory: NULL = none configured. EEXIST, EIO,
 * with `why`. */
int storage_journal_absent(const struct disk *disk, const char *directory, const char *journal_directory, char *why,
                           size_t why_capacity);

/* Record that the lease promises of earlier processes have expired, so that the next start need not wait for them.
 * Durable when this returns 0; after an error, the next start only waits longer than necessary. Blocks. Any thread but
 * the loop, once. */
int storage_promise_over(struct storage *storage);

/* Record the format level now in force in the file `boot`, which an older build reads first (U9). Waits for the disk
 * only if the level rises. Loop. */
void storage_format_level_raise(struct storage *storage, uint32_t level);

/* Whether this number (base/ids.h) is of this start or an earlier start of the directory. Loop. */
bool storage_knows_start(const struct storage *storage, uint64_t start);

/* I1: the directory is an older copy, and other members know newer promises of this node. From now on nothing becomes
 * durable, and storage_failed() returns the reason. for_good: later starts of the directory are rejected, too. Waits
 * for the disk. Loop. */
void storage_fail_as_stale_copy(struct storage *storage, bool for_good);

void storage_close(struct storage *storage); /* after the threads have exited; takes NULL */

struct storage_persist {
    uint64_t seq; /* ascending */
    bool has_hard_state;
    struct storage_hard_state hard_state;
    raft_index first, last; /* published entries, pinned until they are flushed; 0, 0 = none */
    raft_index commit;      /* commit index at this moment */
};

/* Whether another persist with this many bytes of entries fits the queue and the journal (J5's reserve included). If
 * the journal is full, the log thread is asked to free space, and then wakes STORAGE_LOOP. */
bool storage_persist_fits(struct storage *storage, uint64_t entry_bytes);

/* Queue a persist. With entries, the caller must have asked storage_persist_fits() before it made them. A hard state
 * alone always fits while fewer than STORAGE_PERSISTS_MAX persists are outstanding. */
enum { STORAGE_PERSISTS_MAX = 1024 };
void storage_persist(struct storage *storage, const struct storage_persist *persist);

/* The newest seq that is durable. */
uint64_t storage_persisted(const struct storage *storage);

/* Entries up to `commit` are committed: they may go to data.mdb. Also tells the ring. */
void storage_commit(struct storage *storage, raft_index commit);

/* Call once in each iteration of the loop: lets the ring reuse the bytes of stored and flushed entries. */
void storage_reclaim(struct storage *storage);

/* 0, or the final error; why (may be NULL) is set to a static sentence. Any thread. */
int storage_failed(const struct storage *storage, const char **why);

/* The work of the two threads: handle all queued requests, then return the ns after which to call again without a
 * wake-up (for example for the flush marker after 5 ms idle). UINT64_MAX = only after a wake-up. */
uint64_t storage_journal_work(struct storage *storage, uint64_t now_ns);

uint64_t storage_log_work(struct storage *storage, uint64_t now_ns);

/* A moving average of the time to write and flush a frame, over about eight frames, each capped at 2 ms. The average
 * starts at 2 ms, and stays there unless the option flush_times is set. Any thread. */
uint64_t storage_frame_mean_ns(const struct storage *storage);

/* Move the committed entries to data.mdb, as far as there is space. The journal does not record that the newest
 * entries are committed, so a backup would otherwise omit them. Call after the threads have exited, and not during
 * an install. Waits for the disk. storage_failed() reports a failure; the entries then stay in the journal. */
void storage_finish(struct storage *storage, uint64_t now_ns);

struct storage_status {
    raft_index stored;
    uint64_t flushes, entries, bytes;     /* journal, since start */
    uint64_t transactions;                /* LMDB, since start */
    raft_index base, snapshot;            /* last compacted entry; entry of the newest snapshot, 0 = none */
    uint64_t snapshot_bytes, snapshot_ns; /* its size on the disk; the log time of its entry */
    uint64_t log_bytes;                   /* of entries in LMDB */
    uint64_t snapshots, installs;         /* since start */
    bool snapshot_failed;                 /* no space for the newest snapshot that this node tried to take */
    bool install_full; /* no space for the newest chunk of a leader's snapshot, or to install the snapshot */
    /* J7: corruption that a reader found on this disk: the newest snapshot, and the highest entry of the log; 0 = none.
     * The next snapshot at or above these indexes replaces both. */
    raft_index corrupt_snapshot, corrupt_entry;
    uint64_t relocations; /* how often live entries were copied to free space in the journal */
    uint64_t journal_bytes, journal_used_bytes;
    bool journal_full; /* no space for the journal's next frame: nothing becomes durable until there is */
    /* data.mdb has no space to grow: entries stay in ring and journal, and appends fail when those are full. */
    bool log_stalled;
    struct storage_tables_status tables;
    uint64_t space_bytes; /* that the budget divides (budget.h); UINT64_MAX = there is no budget */
    bool log_over_budget; /* J11: the log is too long for this disk, and only a new snapshot can shorten it */
    bool keeps_whole_log; /* keep_bytes is far larger than the disk, which turns the budget off */
};
void storage_status_read(const struct storage *storage, struct storage_status *ret);

#endif
