/* SPDX-License-Identifier: Apache-2.0 */
/* state.h - the state of a storage, divided by the thread that owns it. Private to storage/.
 *
 *   loop --requests--> journal thread --frames[]--> log thread --stored, reclaimed--> loop and journal thread
 *
 * Each of the four threads has a struct of its own: `loop`, `journal`, `log` and `snapshots`. A thread publishes to the
 * others through its `from_` struct, and they write there only to acknowledge or take what was published.
 * While the storage opens or closes, one thread uses everything.
 *
 * All numbers only grow: tickets count requests, seqs count frames, LSNs count the journal's bytes.
 * Threads exchange data only through atomic counters, and through records that such a counter hands over
 * (release/acquire). */
#ifndef LOCKSTEP_STORAGE_STATE_H
#define LOCKSTEP_STORAGE_STATE_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/param.h>

#include "base/buffer.h"
#include "base/queue.h"
#include "storage/budget.h"
#include "storage/directory/boot.h"
#include "storage/snapshot/compress.h"
#include "storage/log/journal.h"
#include "storage/directory/record_file.h"
#include "storage/snapshot/file.h"
#include "storage/snapshot/tables_state.h"
#include "storage/storage.h"
#include "storage/log/table.h"

enum {
    /* Up to 1,024 persists may be outstanding. When the queue is half full, persists with entries are rejected. The
     * other half stays free for the requests of large persists, for a relocation, and for all hard states. */
    STORAGE_REQUESTS_MAX = 4096,
    STORAGE_REQUESTS_BUSY = STORAGE_REQUESTS_MAX / 2,
    STORAGE_ENOUGH_BYTES_MAX = 3 << 20, /* see storage_enough_bytes() */
    STORAGE_TRANSACTION_BYTES_MAX = 4 << 20,
    STORAGE_HARD_STATE_SPACE_BYTES = 4 << 20, /* J5: kept free for hard state and installs */
    STORAGE_GROW_SLACK_BYTES = 1 << 20,
    STORAGE_TRANSACTION_BYTES_FULL = 1 << 20, /* if there is no space for a large transaction */
    /* J8: reserved in data.mdb for transactions that only move the checkpoint and hard state, or compact. On a full
     * disk also for a transaction that stores entries in free pages, because these may be fragmented. */
    STORAGE_KEPT_BACK_BYTES = 2 * (STORAGE_TRANSACTION_BYTES_FULL + STORAGE_GROW_SLACK_BYTES),
};

#define STORAGE_SLOW_FRAME_NS  2000000ull    /* caps each sample, so that one very slow flush barely moves the mean */
#define STORAGE_STALL_RETRY_NS 1000000000ull /* after ENOSPC, try again this much later */

/* Loop to journal thread. A part of a persist or of a relocation: a contiguous range of the ring, small enough for a
 * frame. */
struct request {
    uint64_t ticket; /* numbers the requests consecutively, from 1 */
    bool has_hard_state;
    bool relocation;      /* the entries are copies of entries that the journal already has */
    bool relocation_last; /* this request completes the relocation */
    bool install;         /* the record of an install, in a frame of its own: the log is empty after entry `last` */
    struct storage_hard_state hard_state;
    raft_index first, last; /* 0, 0 = no entries */
    uint32_t last_crc;      /* header checksum of entry `last` */
    ring_pos pos;           /* where entry `first` begins in the ring */
    uint32_t bytes, count;
    raft_index commit;      /* the commit index when the request was made */
    uint64_t space_bytes;   /* most bytes that this request can take in the journal */
    uint64_t reserve_bytes; /* J5: bytes that must stay free after this request, to copy the live entries */
};

/* Journal thread to log thread: a flushed frame. Only the log thread uses live_last. */
struct frame_summary {
    struct journal_place place;
    struct storage_hard_state hard_state; /* after the frame */
    raft_index truncated_from;            /* lowest index that the frame's entries truncate; UINT64_MAX = none */
    raft_index last;                      /* highest entry in the frame, 0 = none */
    uint64_t relocation_from_seq; /* in the last frame of a relocation: seq of the relocation's first frame; else 0 */
    raft_index relocation_first;  /* the first entry that this relocation copied */
    raft_index install_index;     /* the frame is the record of this install; 0 = it is not */
    raft_index live_last;         /* highest live entry in this frame and all earlier frames */
};

/* Loop to log thread; only one command at a time. */
enum install_command {
    INSTALL_NONE,   /* no command is pending */
    INSTALL_CHUNK,  /* append chunks to the incoming snapshot */
    INSTALL_PAIRS,  /* add pairs to the complete incoming snapshot */
    INSTALL_DROP,   /* discard the incoming snapshot */
    INSTALL_ALL,    /* replace the newest snapshot and the whole log with the incoming snapshot */
    INSTALL_BESIDE, /* replace only the newest snapshot, and keep the log */
};

/* A snapshot that this node takes. The snapshot's thread owns it while WRITING, the log thread once COMPLETE. */
enum taken { TAKEN_NONE, TAKEN_WRITING, TAKEN_COMPLETE };

/* The received part of a leader's snapshot. Log thread. */
struct incoming {
    struct snapshot_file *file; /* NULL = none */
    struct snapshot_file_header header;
    uint64_t offset;   /* bytes that are written and flushed */
    uint32_t checksum; /* of the bytes up to offset */
    bool published;    /* the file has its final name, but no transaction has named the snapshot yet */
};

/* The pairs of that snapshot, if its donor has them in SSTables. Log thread. */
struct incoming_pairs {
    struct storage_incoming_pairs progress;
    struct buffer received;    /* the beginning of the next frame */
    struct lsm_import *import; /* NULL = the totals have not arrived */
    struct lsm_totals totals;
    uint64_t table_id; /* a reference to the unfinished SSTable; 0 = none */
};

/* The loop's record of a request. */
struct ticket {
    uint64_t persist_seq; /* durable when the request is */
    ring_pos pos;         /* where the request's new entries begin; UINT64_MAX = none */
};

/* Only the loop uses these. */
struct storage_loop {
    uint64_t ticket;                      /* of the newest request */
    uint64_t persist_seq;                 /* the newest persist that is completely queued */
    ring_pos submitted_pos;               /* end of the newest submitted range */
    uint64_t submitted_space_bytes;       /* sum of space_bytes over all requests so far */
    uint64_t relocation_ticket;           /* last request of the relocation in progress; 0 = none */
    ring_pos relocation_pos;              /* where that relocation's entries begin in the ring */
    struct storage_hard_state hard_state; /* newest submitted */
    raft_index submitted_last;            /* with its crc, this identifies the whole submitted log */
    uint32_t submitted_crc;
    ring_pos log_woken_pos; /* end of the committed entries when the log thread was last woken */
    struct ticket tickets[STORAGE_REQUESTS_MAX];
};

/* What the loop publishes to the other threads. */
struct storage_from_loop {
    struct mpsc requests;
    _Atomic uint64_t commit;        /* the log thread may store entries up to this index */
    _Atomic bool relocation_queued; /* hard states queued before the relocation may use up their reserve */
    _Atomic bool space_wanted;      /* entries were rejected because the journal is full */
};

/* The next chunk or command for a leader's snapshot, and the result of the last one. Owned by the loop while the
 * command is INSTALL_NONE, else by the log thread. */
struct storage_install_handover {
    _Atomic int command;
    uint32_t chunk_bytes;
    struct storage_snapshot snapshot;
    uint64_t offset;
    size_t count;
    uint8_t *bytes; /* SNAPSHOT_INSTALL_BYTES_MAX */
    struct storage_install_configuration configuration;
    bool begun; /* loop only: true from storage_install to storage_install_done */
    struct entry_base base;
    struct storage_incoming incoming_shown;
};

/* Only the thread that takes snapshots uses these, except that TAKEN_COMPLETE hands `taking.is` and `flush` over to
 * the log thread. */
struct storage_snapshot_thread {
    struct {
        struct snapshot_file *file;
        struct compress *stream;
        uint8_t *chunk;
        uint32_t number, count; /* the number of the buffered chunk, and its bytes so far */
        int error;
        struct storage_snapshot is;
    } taking;
    struct table_flush flush;
    struct table_spills spills;

    struct table_compaction compactions[TABLE_COMPACTIONS_MAX]; /* in no order */
    unsigned compaction_count;
    uint64_t backlog_bytes_max;          /* the backlog of all compactions just after the last flush */
    uint64_t output_bytes_max, retry_ns; /* after a failure, compactions must be smaller until this time */

    struct table_check check;
    uint64_t reopened_id; /* the inaccessible file that was tried last; 0 = begin a new round */
    uint64_t reopen_ns;   /* when the next round is due */
    uint64_t scrub_ns;    /* the wall clock at the start, or when the last periodic check began; 0 = not read yet */
    struct table_read_ahead ahead;
};

/* Only the journal thread uses these. */
struct storage_journal_thread {
    struct journal file;
    struct request batch[JOURNAL_PARTS_MAX]; /* taken from the queue, for the next frame */
    uint32_t batch_count;
    uint64_t batch_bytes;
    bool has_next; /* `next` is taken from the queue, too, but belongs to the frame after the next */
    struct request next;
    struct frame_group group_now; /* state after the last frame */
    uint64_t relocation_from_seq; /* first frame of the relocation being written; 0 = none */
    raft_index relocation_first;
    uint64_t last_frame_ns;
    uint64_t full_until_ns;      /* after ENOSPC: when to try again */
    bool marker_due;             /* no frame records yet that the last frame was flushed */
    uint64_t last_reserve_bytes; /* a marker must leave these bytes free, too */
};

/* What the journal thread publishes to the other threads. */
struct storage_from_journal {
    _Atomic uint64_t durable_ticket;    /* all requests up to this ticket are flushed */
    _Atomic uint64_t durable_pos;       /* all ring bytes below are in flushed frames, or dead */
    _Atomic uint64_t frames_flushed;    /* seq of the newest summary in frames[] */
    _Atomic uint64_t journal_end;       /* the LSN of the end of the newest frame */
    _Atomic uint64_t taken_space_bytes; /* part of submitted_space_bytes that journal_end already includes */
    _Atomic uint64_t frame_mean_ns;     /* how long the newest frames took to write and flush */
    _Atomic bool journal_waits;         /* the journal thread is blocked until `reclaimed` grows */
    _Atomic bool journal_full;          /* the disk had no space for the last frame */
    struct frame_summary *frames;       /* the summary of frame seq is at seq % frame_capacity */
    uint64_t frame_capacity;
};

/* Only the log thread uses these. */
struct storage_log_thread {
    struct table_state table;      /* as last committed */
    struct entry_base stored_base; /* the last entry in data.mdb, which the next one must follow */
    uint64_t frames_seen;          /* seq of the newest summary that this thread has read */
    struct storage_hard_state hard_state_durable;
    uint64_t pending_since_ns;
    bool pending;                  /* entries are waiting for a transaction since pending_since_ns */
    uint64_t stalled_until_ns;     /* after ENOSPC: when to try again */
    bool transactions_small;       /* no space for large transactions; until no entries wait */
    uint64_t ballast_transactions; /* `transactions` when the ballast was last resized */
    struct budget_usage usage;     /* from which space_bytes was computed */
    uint64_t measure_ns;           /* when to measure space_bytes again */
    struct storage_start {         /* as of the opening of the storage */
        uint64_t space_bytes;      /* the free space and the newest snapshot together */
        raft_index stored, last;   /* the last entry of data.mdb, and of the whole log */
    } start;
    struct incoming incoming;
    struct incoming_pairs pairs;
    uint64_t install_seq; /* of the newest install's frame, 0 = not flushed yet */
    bool compact_due;
    uint64_t compact_expired_ns; /* the value of expired_ns that compaction works with */
    uint64_t compact_bytes_due;  /* of entries at or below the snapshot */
    bool dead_entries_due;       /* data.mdb still has entries at or below the base to erase */
    bool snapshot_stalled;       /* after ENOSPC: try again later */
};

/* What the log thread publishes to the other threads. */
struct storage_from_log {
    _Atomic uint64_t stored;                       /* the index of the last entry in data.mdb */
    _Atomic uint64_t reclaimed;                    /* the LSN of the checkpoint */
    _Atomic bool log_idle;                         /* the log thread sleeps until woken */
    _Atomic bool relocation_wanted;                /* asks the loop to submit a relocation */
    _Atomic bool log_stalled;                      /* data.mdb has no space for more entries */
    _Atomic uint64_t space_bytes;                  /* that the budget divides (J11); UINT64_MAX = there is no budget */
    _Atomic bool log_over_budget, keeps_whole_log; /* see struct storage_status */
    _Atomic uint64_t base_index;                   /* entries at or below are removed, or are being removed */
    _Atomic uint64_t snapshot_index, snapshot_bytes, snapshot_ns, entries_bytes;
    _Atomic bool install_full; /* no space for the newest chunk or install of a leader's snapshot */
};

/* What has no single writer. Each member is atomic, or has a lock. */
struct storage_shared {
    pthread_mutex_t boot_lock; /* protects `boot` and its file, which the loop and the control thread write */
    struct boot boot;          /* as stored; all zero until the storage is open */

    pthread_mutex_t newest_lock;    /* protects `newest`, and most of struct storage_tables */
    struct storage_snapshot newest; /* as in the state record, so that readers do not depend on data.mdb */

    _Atomic int taken;            /* enum taken */
    _Atomic uint64_t taken_bytes; /* written so far, for the disk budget */
    _Atomic bool snapshot_failed; /* no space for the newest snapshot that this node tried to take */

    _Atomic uint64_t keep_more_bytes;            /* in addition to keep_bytes */
    _Atomic uint64_t retain_index, retain_bytes; /* storage_retain(); retain_bytes 0 = nothing is retained */
    _Atomic raft_index compact_through;          /* storage_compact_through(); 0 = nothing is owed */
    _Atomic uint64_t expired_ns;                 /* storage_expire(); 0 = it was not called */

    /* Corruption that a reader found on this disk: the highest corrupt snapshot, and the highest corrupt entry. They
     * matter only while the state record names that snapshot, or the log still contains that entry. */
    _Atomic uint64_t corrupt_snapshot, corrupt_entry;
    _Atomic int failed;
    _Atomic(const char *) failed_why;
};

/* Totals for struct storage_status. Any thread. */
struct storage_counters {
    _Atomic uint64_t flushes, entry_count, entry_bytes, transactions, relocations, snapshots, installs;
};

struct storage {
    /* Constant once the storage is open, so any thread may read these. */
    struct ring *ring;
    const struct kv *kv;
    struct kv_map *map;
    struct journal_shape shape;
    uint64_t promise_ns; /* how long the leases that this process grants last */
    const struct disk *disk;
    char directory[STORAGE_PATH_BYTES_MAX];
    uint64_t ring_bytes;
    uint32_t group;
    uint32_t chunk_bytes; /* of snapshots that this node takes */
    uint64_t keep_bytes;  /* of entries to keep before a snapshot */
    uint64_t keep_ns;     /* limits the age of kept entries, in log time before the snapshot; 0 = no limit */
    uint64_t keep_more_bytes_at_open; /* see struct storage_options */
    void (*wake)(void *context, enum storage_thread thread);
    void *wake_context;
    struct histogram *flush_times;
    uint64_t (*clock_ns)(void *wake_context);
    uint64_t (*wall_ns)(void *wake_context);
    struct storage_term_run *runs; /* from recovery, for the caller; until close */
    struct storage_configuration *configurations;
    uint32_t configuration_count;

    struct storage_loop loop;
    struct storage_from_loop from_loop;
    struct storage_install_handover install;
    struct storage_snapshot_thread snapshots;
    struct storage_journal_thread journal;
    struct storage_from_journal from_journal;
    struct storage_log_thread log;
    struct storage_from_log from_log;

    struct storage_shared shared;
    struct storage_counters counters;
    struct storage_tables tables;
};

/* J5: bytes of the journal that are reserved for hard state and installs. */
static inline uint64_t storage_hard_state_space_bytes(const struct storage *storage)
{
    return MIN(journal_span(&storage->shape) / 8, (uint64_t)STORAGE_HARD_STATE_SPACE_BYTES);
}

/* Once this many bytes of committed entries are waiting, the log thread stores them without lingering for more. */
static inline uint64_t storage_enough_bytes(const struct storage *storage)
{
    return MIN(storage->ring_bytes / 8, (uint64_t)STORAGE_ENOUGH_BYTES_MAX);
}

/* Set the final error; only the first call counts (R8). why: a static string. */
void storage_fail(struct storage *storage, int error, const char *why);

/* snapshot.c */
void storage_snapshot_close(struct storage *storage);

/* Read and check the newest snapshot. without: the snapshot is being replaced, so skip it. Opener.
 * ECORRUPT, EVERSION, EIO, EINVAL, ENOMEM: `name` is the file; after EVERSION, *ret_version is its version. */
int storage_snapshot_check(struct storage *storage, bool without, char name[SNAPSHOT_NAME_BYTES],
                           uint32_t *ret_version);

/* Continue or remove the snapshot files that an earlier process left unfinished. Opener, after all checks.
 * EIO, EINVAL. */
int storage_snapshot_recover(struct storage *storage);
/* Like storage_snapshot_recover(), for the incoming snapshot only. */
int storage_incoming_recover(struct storage *storage);

/* Whether a reader found the snapshot of this entry corrupt. Any thread. */
bool storage_snapshot_is_corrupt(const struct storage *storage, raft_index index);

/* Do a bounded amount of work for snapshots or compaction. False: nothing to do. Log thread. */
bool storage_snapshot_work(struct storage *storage);

/* transfer.c, on the log thread. Add the next bytes of the stream of pairs, and update pairs.progress. */
void storage_import_add(struct storage *storage, const uint8_t *bytes, size_t count);
/* Forget the stream, and remove an unfinished SSTable. The second function is for storage_close(). */
void storage_import_reset(struct storage *storage);
void storage_import_close(struct storage *storage);

/* storage.c: send the record of an install to the journal. Loop. */
void storage_submit_install(struct storage *storage, const struct entry_base *base);

/* Write the batch as a frame. Journal thread, and the opener. EIO: final. ENOSPC: the batch must be written again
 * later. */
int storage_frame_write(struct storage *storage);
/* Add a request to the batch. False: the request does not fit the batch's frame. */
bool storage_batch_add(struct storage *storage, const struct request *request);

/* Read the summaries of newly flushed frames. Log thread, and the opener. */
void storage_frames_poll(struct storage *storage);

/* Measure space_bytes. Log thread, and the opener. */
void storage_space_measure(struct storage *storage);

/* Provide space for a transaction that stores this many bytes of values. 0: a transaction that only moves the
 * checkpoint, or frees space; only such a transaction may use the reserved space. Log thread. ENOSPC: not now. */
int storage_grow(struct storage *storage, uint64_t bytes);

/* In a single transaction, store entries up to `last` (in the ring, pinned), the newest durable hard state, and the
 * checkpoint. Log thread.
 * snapshot  of entry `last`: replaces the whole log, and these entries are not stored. NULL: store the entries
 * manifest  of that snapshot
 * Every error is final but ENOSPC, which changes nothing. */
int storage_transaction(struct storage *storage, raft_index last, const struct storage_snapshot *snapshot,
                        const struct manifest *manifest);

/* Make the error of a transaction final, with a sentence that fits the error, and wake the loop. Any thread. */
void storage_transaction_failed(struct storage *storage, int error);

/* Whether the journal has flushed this version of an applied entry that data.mdb does not have yet. Log thread. */
bool storage_has_flushed(struct storage *storage, raft_index index);

#endif
