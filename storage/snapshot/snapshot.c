/* SPDX-License-Identifier: Apache-2.0 */
/* snapshot.c - writes and installs snapshots, and compacts the log that they make unnecessary.
 *
 * A snapshot is either "taken" from the local state machine, or "incoming" from another member. Both kinds are first
 * written to a temporary file. A snapshot is "in force", and is called the newest, once the state record in data.mdb
 * names it. Compaction then erases old entries and advances the base, which is the last entry that the log has dropped.
 *
 * Each section of this file names its thread. The other threads hand their work to the log thread:
 *
 *   taking   snapshot.taken: chunks, flushes, header, flush ── TAKEN_COMPLETE ──> log thread: rename, state record
 *   loop     one command at a time: a chunk, drop, install ──> log thread ── incoming_shown ──> loop
 *
 * The log thread handles one batch of chunks, or one transaction of at most STORAGE_TRANSACTION_BYTES_MAX, at a time,
 * so entries never wait for long.
 * - Only the log thread renames and removes files. First the file gets its name, durably; then a transaction stores the
 *   name; then the older file is removed. After a crash at any point, the state record names a complete file, and the
 *   next start removes the others.
 * - A snapshot is in force only once data.mdb holds its entry, so the log always reaches its base. If data.mdb has no
 *   space for this entry, the log restarts after the snapshot (J8).
 * - Compaction erases a bounded number of entries in a transaction, which also moves the base. The base never passes
 *   the newest snapshot. `keep_bytes` of entries before the snapshot stay, for peers that are slightly behind, but none
 *   that is older than the snapshot by more than `keep_ns` of log time, or that has expired. Readers can delay
 *   compaction.
 * - An install moves the base forward in one step; the entries below are erased later.
 * - base_index is stored before the transaction commits, so a reader that misses an entry can see why.
 * - While the newest snapshot is corrupt, no entry is removed. The next snapshot replaces it, even one of the same
 *   entry. Corrupt entries are removed once a snapshot covers them (J7 in storage/README.md).
 * - A full disk makes only the snapshot fail (J8), but an I/O error is fatal for the node (R8). */
#include "storage/snapshot/snapshot.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "base/crc32c.h"
#include "lockstep/errors.h"
#include "storage/state.h"

enum {
    COMPACT_ENTRIES_MAX = 1024, /* in a transaction */
};

static void taking_free(struct storage_snapshot_thread *snapshots)
{
    snapshot_file_close(snapshots->taking.file);
    compress_close(snapshots->taking.stream);
    free(snapshots->taking.chunk);
    snapshots->taking.file = NULL;
    snapshots->taking.stream = NULL;
    snapshots->taking.chunk = NULL;
}

void storage_snapshot_close(struct storage *s)
{
    snapshot_file_close(s->log.incoming.file);
    taking_free(&s->snapshots);
    storage_import_close(s);
}

static int file_remove(struct storage *s, const char *name)
{
    return storage_file_error(s, snapshot_file_remove(s->disk, s->directory, name));
}

/* --- taking: one thread ------------------------------------------------------------------------------------------- */

int storage_snapshot_begin(struct storage *s, const struct entry_base *base)
{
    /* acquire: pairs with the release by which the log thread finishes the previous snapshot and frees the file's
     * name. */
    if (atomic_load_explicit(&s->shared.taken, memory_order_acquire) != TAKEN_NONE) return LOCKSTEP_EFULL;

    s->snapshots.taking.chunk = malloc(s->chunk_bytes);
    int rc = s->snapshots.taking.chunk != NULL ? compress_open(&s->snapshots.taking.stream) : LOCKSTEP_ENOMEM;
    if (rc == 0) rc = snapshot_file_create(s->disk, s->directory, SNAPSHOT_NAME_TAKEN, &s->snapshots.taking.file);
    if (rc != 0) {
        taking_free(&s->snapshots);
        atomic_store_explicit(&s->shared.snapshot_failed, true, memory_order_relaxed);
        return storage_file_error(s, rc);
    }

    s->snapshots.taking.number = s->snapshots.taking.count = 0;
    s->snapshots.taking.error = 0;
    s->snapshots.taking.is = (struct storage_snapshot){.base = *base};
    atomic_store_explicit(&s->shared.snapshot_failed, false, memory_order_relaxed);
    atomic_store_explicit(&s->shared.taken, TAKEN_WRITING, memory_order_relaxed);
    return 0;
}

/* Write the buffered chunk. Flushing each chunk keeps dirty pages from piling up and delaying the journal's flushes. */
static int taken_chunk_write(struct storage *s)
{
    int rc = snapshot_file_write(s->snapshots.taking.file, s->chunk_bytes, s->snapshots.taking.number++,
                                 s->snapshots.taking.chunk, s->snapshots.taking.count);
    s->snapshots.taking.is.checksum =
        crc32c_extend(s->snapshots.taking.is.checksum, s->snapshots.taking.chunk, s->snapshots.taking.count);
    s->snapshots.taking.is.bytes += s->snapshots.taking.count;
    s->snapshots.taking.count = 0;
    s->shared.taken_bytes = s->snapshots.taking.is.bytes;
    return rc == 0 ? snapshot_file_flush(s->snapshots.taking.file) : rc;
}

/* Compress the state machine's next bytes into chunks. end: these are the last bytes. */
static int taken_compress(struct storage *s, const void *bytes, size_t count, bool end)
{
    struct compress_in in = {.bytes = bytes, .count = count};
    bool ended = false;
    int rc = 0;

    while (rc == 0 && (end ? !ended : in.done < in.count)) {
        struct compress_out out = {
            .bytes = s->snapshots.taking.chunk, .capacity = s->chunk_bytes, .done = s->snapshots.taking.count};
        rc = compress_work(s->snapshots.taking.stream, &in, &out, end, &ended);
        s->snapshots.taking.count = (uint32_t)out.done;

        bool chunk_complete = out.done == out.capacity || (ended && out.done > 0);
        if (rc == 0 && chunk_complete) rc = taken_chunk_write(s);
    }

    return storage_file_error(s, rc);
}

int storage_snapshot_write(struct storage *s, const void *bytes, size_t count)
{
    if (s->snapshots.taking.error == 0) s->snapshots.taking.error = taken_compress(s, bytes, count, false);
    return s->snapshots.taking.error;
}

/* Write the last chunk and the header, and flush the file. */
static int taken_finish(struct storage *s)
{
    const struct storage_snapshot *is = &s->snapshots.taking.is;
    int rc = taken_compress(s, NULL, 0, true);
    if (rc != 0) return rc;

    /* The header comes last, because the size and the checksum are known only now. */
    struct snapshot_file_header header = {
        .version = FORMAT_WRITTEN(SNAPSHOT_FILE, FORMAT_LEVEL_MIN), .group = s->group, .is = *is};
    header.chunk_bytes = is->bytes < s->chunk_bytes ? (uint32_t)is->bytes : s->chunk_bytes;

    rc = snapshot_file_write_header(s->snapshots.taking.file, &header);
    if (rc == 0) rc = snapshot_file_flush(s->snapshots.taking.file);
    return storage_file_error(s, rc);
}

int storage_snapshot_finish(struct storage *s, struct storage_snapshot *ret)
{
    if (s->snapshots.taking.file != NULL && s->snapshots.taking.error == 0) s->snapshots.taking.error = taken_finish(s);
    taking_free(&s->snapshots);
    *ret = s->snapshots.taking.is;
    return s->snapshots.taking.error;
}

int storage_snapshot_end(struct storage *s, bool keep)
{
    struct storage_snapshot is;
    int rc = keep ? storage_snapshot_finish(s, &is) : s->snapshots.taking.error;
    bool complete = keep && rc == 0;

    taking_free(&s->snapshots);
    if (!complete) {
        s->shared.taken_bytes = 0;
        (void)file_remove(s, SNAPSHOT_NAME_TAKEN);
        storage_flush_end(s);
    }
    atomic_store_explicit(&s->shared.snapshot_failed, rc != 0 && rc != LOCKSTEP_EPROTO, memory_order_relaxed);

    /* release: pairs with the acquire in taken_activate(), and in storage_snapshot_begin(). */
    atomic_store_explicit(&s->shared.taken, complete ? TAKEN_COMPLETE : TAKEN_NONE, memory_order_release);
    s->wake(s->wake_context, complete ? STORAGE_LOG : STORAGE_LOOP);
    return rc;
}

bool storage_snapshot_busy(const struct storage *s)
{
    return atomic_load_explicit(&s->shared.taken, memory_order_acquire) != TAKEN_NONE;
}

void storage_keep_more(struct storage *s, uint64_t bytes)
{
    s->shared.keep_more_bytes = bytes;
}

void storage_retain(struct storage *s, raft_index index, uint64_t budget_bytes)
{
    raft_index index_before = atomic_exchange(&s->shared.retain_index, index);
    uint64_t bytes_before = atomic_exchange(&s->shared.retain_bytes, budget_bytes);

    /* Wake the log thread only if compaction had reached the old limit, and the new one is less strict. */
    bool may_have_stopped = index_before <= s->from_log.base_index;
    if (may_have_stopped && (index > index_before || budget_bytes < bytes_before))
        s->wake(s->wake_context, STORAGE_LOG);
}

void storage_expire(struct storage *s, uint64_t before_ns)
{
    s->shared.expired_ns = before_ns;
    s->wake(s->wake_context, STORAGE_LOG);
}

void storage_compact_through(struct storage *s, raft_index index)
{
    s->shared.compact_through = index;
    s->wake(s->wake_context, STORAGE_LOG);
}

bool storage_compaction_is_owed(const struct storage *s)
{
    return s->shared.compact_through != 0;
}

/* --- installing: loop -------------------------------------------------------------------------------------------- */

/* Whether the log thread has yet to finish the last command. Until then, the loop must not touch the command's
 * arguments in s->install, or read incoming_shown. */
static bool install_command_is_pending(const struct storage *s)
{
    /* acquire: pairs with the release by which the log thread finishes a command; incoming_shown is then complete. */
    return atomic_load_explicit(&s->install.command, memory_order_acquire) != INSTALL_NONE;
}

/* Hand a command to the log thread. The caller has stored the arguments in s->install. */
static void install_command_submit(struct storage *s, enum install_command command)
{
    atomic_store_explicit(&s->install.command, command, memory_order_release);
    s->wake(s->wake_context, STORAGE_LOG);
}

int storage_install_chunk(struct storage *s, const struct storage_snapshot *snapshot, uint64_t offset,
                          const uint8_t *bytes, size_t count)
{
    if (install_command_is_pending(s)) return LOCKSTEP_EFULL;

    /* Accept only the bytes that continue the file. A different snapshot must begin at offset 0, and replaces the
     * file. */
    const struct storage_incoming *held = &s->install.incoming_shown;
    bool same = snapshot_same(&held->snapshot, snapshot);
    uint64_t held_offset = same ? held->offset : 0;
    if (offset != held_offset || count == 0) return LOCKSTEP_EEXIST;

    /* The sizes come from a peer. Only the last chunk may be short, and chunk numbers must fit in 32 bits. */
    uint64_t left = snapshot->bytes - offset;
    uint64_t chunk_bytes = offset == 0 ? count : s->install.chunk_bytes;
    if (chunk_bytes > SNAPSHOT_CHUNK_BYTES_MAX || count > SNAPSHOT_INSTALL_BYTES_MAX) return LOCKSTEP_EINVAL;
    if (count > left || (count < left && count % chunk_bytes != 0)) return LOCKSTEP_EINVAL;
    if (snapshot->base.index == 0 || (snapshot->bytes - 1) / chunk_bytes > UINT32_MAX) return LOCKSTEP_EINVAL;

    s->install.chunk_bytes = (uint32_t)chunk_bytes;
    s->install.snapshot = *snapshot;
    s->install.offset = offset;
    s->install.count = count;
    memcpy(s->install.bytes, bytes, count);
    install_command_submit(s, INSTALL_CHUNK);
    return 0;
}

void storage_install_pairs(struct storage *s, const uint8_t *bytes, size_t count)
{
    lk_assert(!install_command_is_pending(s));
    lk_assert(s->install.incoming_shown.complete && s->install.incoming_shown.pairs.error == 0);
    lk_assert(count > 0 && count <= SNAPSHOT_INSTALL_BYTES_MAX);

    s->install.count = count;
    memcpy(s->install.bytes, bytes, count);
    install_command_submit(s, INSTALL_PAIRS);
}

bool storage_incoming(const struct storage *s, struct storage_incoming *ret)
{
    if (install_command_is_pending(s)) return false;
    *ret = s->install.incoming_shown;
    return true;
}

void storage_install_drop(struct storage *s)
{
    lk_assert(!install_command_is_pending(s));
    if (s->install.incoming_shown.snapshot.base.index != 0) install_command_submit(s, INSTALL_DROP);
}

void storage_install(struct storage *s, const struct storage_install_configuration *configuration)
{
    lk_assert(!install_command_is_pending(s) && !s->install.begun);
    lk_assert(s->install.incoming_shown.complete);
    lk_assert(s->install.incoming_shown.snapshot.base.index >
              atomic_load_explicit(&s->from_loop.commit, memory_order_relaxed));

    s->install.configuration = *configuration;
    s->install.begun = true;
    s->install.base = s->install.incoming_shown.snapshot.base;
    install_command_submit(s, INSTALL_ALL);
}

void storage_install_beside(struct storage *s)
{
    lk_assert(!install_command_is_pending(s) && !s->install.begun);
    lk_assert(s->install.incoming_shown.complete);
    lk_assert(s->install.incoming_shown.snapshot.base.index <= storage_stored(s));

    install_command_submit(s, INSTALL_BESIDE);
}

bool storage_installing(const struct storage *s)
{
    return s->install.begun;
}

bool storage_install_done(struct storage *s, struct entry_base *ret)
{
    if (!s->install.begun || install_command_is_pending(s)) return false;
    if (atomic_load_explicit(&s->shared.failed, memory_order_acquire) != 0) return false;

    /* The log thread has replaced the log in data.mdb. Now restart the ring and the loop's counters at the same
     * entry. */
    *ret = s->install.base;
    s->install.begun = false;
    ring_restart(s->ring, ret);

    struct ring_status ring;
    ring_status_read(s->ring, &ring);
    s->loop.submitted_pos = ring.tail;
    s->loop.submitted_last = ret->index;
    s->loop.submitted_crc = ret->crc;
    atomic_store(&s->from_loop.commit, ret->index);

    /* The install's record must enter the journal before any entry of the new log: a replay skips all earlier
     * entries. */
    storage_submit_install(s, ret);
    return true;
}

/* --- the log thread ----------------------------------------------------------------------------------------------- */

/* Adds the changes of a transaction. next: the state record after the transaction. */
typedef int transaction_fill(struct storage *s, struct kv_txn *txn, struct table_state *next, void *context);

/* Handle an error of a transaction. Every error is final but ENOSPC, which changes nothing. */
static int transact_failed(struct storage *s, int rc)
{
    if (rc == LOCKSTEP_ENOSPC)
        s->log.snapshot_stalled = true;
    else
        storage_transaction_failed(s, rc);
    return rc;
}

/* Run a transaction with the changes that `fill` makes. `fill` works on a copy of the state record, which is adopted
 * only after the commit, so a transaction that found no space can simply be repeated. */
static int transact(struct storage *s, uint64_t bytes, transaction_fill *fill, void *context)
{
    struct table_state next = s->log.table;
    struct kv_txn *txn = NULL;
    next.hard_state = s->log.hard_state_durable;
    next.flushed_seq = s->log.frames_seen;

    int rc = storage_grow(s, bytes);
    if (rc == 0) rc = s->kv->begin_write(s->map, &txn);
    if (rc == 0) rc = fill(s, txn, &next, context);
    if (rc == 0) rc = table_state_write(s->kv, txn, &next);
    rc = table_finish(s->kv, txn, rc);
    if (rc != 0) return transact_failed(s, rc);

    s->log.table = next;
    atomic_fetch_add_explicit(&s->counters.transactions, 1, memory_order_relaxed);
    return 0;
}

/* Publish the base and the snapshot of the state record to the other threads. */
static void show_snapshot(struct storage *s)
{
    atomic_store_explicit(&s->from_log.base_index, s->log.table.base.index, memory_order_release);
    atomic_store_explicit(&s->from_log.snapshot_bytes, s->log.table.snapshot.bytes, memory_order_relaxed);
    atomic_store_explicit(&s->from_log.snapshot_ns, s->log.table.snapshot.base.time_ns, memory_order_relaxed);
    atomic_store_explicit(&s->from_log.snapshot_index, s->log.table.snapshot.base.index, memory_order_relaxed);
    atomic_store_explicit(&s->from_log.entries_bytes, s->log.table.entries_bytes, memory_order_relaxed);
    s->wake(s->wake_context, STORAGE_LOOP);
}

/* Point readers to the new snapshot. Call this before removing the previous file, or readers would take the missing
 * file for corruption. */
static void newest_show(struct storage *s)
{
    pthread_mutex_lock(&s->shared.newest_lock);
    s->shared.newest = s->log.table.snapshot;
    storage_manifest_replace_locked(s, &s->tables.newest, &s->log.table.manifest);
    s->tables.counts.changes++;
    pthread_mutex_unlock(&s->shared.newest_lock);

    if (s->tables.is_used) s->wake(s->wake_context, STORAGE_SNAPSHOTS); /* a compaction may be due */
}

/* Remove the file of a replaced snapshot, unless the new snapshot is of the same entry and so has the same file
 * name. */
static void replaced_file_remove(struct storage *s, const struct storage_snapshot *snapshot)
{
    char name[SNAPSHOT_NAME_BYTES];
    if (snapshot->base.index == 0 || snapshot->base.index == s->log.table.snapshot.base.index) return;

    snapshot_file_name(name, snapshot->base.index);
    (void)file_remove(s, name);
}

struct stored_state {
    const struct storage_snapshot *snapshot;
    const struct manifest *manifest;
};

static int fill_snapshot(struct storage *s, struct kv_txn *txn, struct table_state *next, void *context)
{
    (void)s;
    (void)txn;

    const struct stored_state *state = context;
    next->snapshot = *state->snapshot;
    next->manifest = *state->manifest;
    return 0;
}

/* Work out how much of the log to compact. compaction_step() does the work. */
static void compact_begin(struct storage *s, uint64_t keep_more_bytes)
{
    const struct table_state *table = &s->log.table;
    uint64_t keep_bytes = s->keep_bytes;
    if (keep_bytes != UINT64_MAX) keep_bytes += keep_more_bytes;
    keep_bytes = MIN(keep_bytes, budget_log_bytes(s->from_log.space_bytes) / 2); /* the rest is for the next interval */
    atomic_store_explicit(&s->from_log.log_over_budget, false, memory_order_relaxed);

    s->log.compact_bytes_due = table->entries_bytes > keep_bytes ? table->entries_bytes - keep_bytes : 0;
    s->log.compact_due =
        table->base.index < table->snapshot.base.index && (s->log.compact_bytes_due > 0 || s->keep_ns != 0);
}

/* Restart the log after the snapshot, skipping the entries that the disk had no space for (J8). Otherwise the
 * snapshot would wait for those entries, and the entries for the space that the snapshot frees. */
static int log_replace(struct storage *s, const struct storage_snapshot *is, const struct manifest *manifest)
{
    raft_index base_before = atomic_load_explicit(&s->from_log.base_index, memory_order_relaxed);
    atomic_store_explicit(&s->from_log.base_index, is->base.index, memory_order_release);
    int rc = storage_grow(s, 0);
    if (rc == 0) rc = storage_transaction(s, is->base.index, is, manifest);
    if (rc != 0) {
        atomic_store_explicit(&s->from_log.base_index, base_before, memory_order_release);
        return transact_failed(s, rc);
    }

    s->log.dead_entries_due = true;
    atomic_store_explicit(&s->from_log.log_stalled, false,
                          memory_order_relaxed); /* erasing the old entries will free space */
    if (atomic_exchange(&s->from_journal.journal_waits, false)) s->wake(s->wake_context, STORAGE_JOURNAL);
    return 0;
}

/* Put the complete snapshot in the temporary file `name` into force, and schedule compaction. The caller has made
 * sure that data.mdb either holds the snapshot's last entry or has no space for that entry.
 *
 * Returns false if the disk is full, in which case the new snapshot is discarded, or after a fatal error. */
static bool newest_replace(struct storage *s, const char *name, const struct storage_snapshot *is,
                           const struct manifest *manifest)
{
    struct storage_snapshot before = s->log.table.snapshot, next = *is;

    if (storage_file_error(s, snapshot_file_publish(s->disk, s->directory, name, is->base.index)) != 0) {
        (void)file_remove(s, name);
        return false;
    }

    struct stored_state state = {&next, manifest};
    int rc = next.base.index > s->log.table.last_index ? log_replace(s, &next, manifest)
                                                       : transact(s, 0, fill_snapshot, &state);

    /* Only ENOSPC guarantees that the transaction changed nothing. After another error, the state record on disk may
     * name the new file, so both files stay. */
    if (rc == LOCKSTEP_ENOSPC) replaced_file_remove(s, &next);
    if (rc != 0) return false;

    newest_show(s);
    replaced_file_remove(s, &before);
    atomic_store_explicit(&s->shared.corrupt_snapshot, 0, memory_order_relaxed);
    storage_space_measure(s);
    compact_begin(s, s->shared.keep_more_bytes);
    show_snapshot(s);
    return true;
}

/* Whether the snapshot that this node took can come into force. The state machine applies entries from the ring, so
 * a snapshot can be ahead of data.mdb, and normally waits for data.mdb to catch up. On a full disk that would never
 * happen, so it is then enough that the journal has flushed the entry (J8). */
static bool taken_may_activate(struct storage *s, raft_index index)
{
    if (index <= s->log.table.last_index) return true;
    return atomic_load_explicit(&s->from_log.log_stalled, memory_order_relaxed) && !install_command_is_pending(s) &&
           storage_has_flushed(s, index);
}

/* Put a snapshot that this node has finished writing into force, or discard it. Returns false if there is no such
 * snapshot, or if it has to wait. */
static bool taken_activate(struct storage *s)
{
    /* acquire: pairs with the release in storage_snapshot_end(). */
    if (atomic_load_explicit(&s->shared.taken, memory_order_acquire) != TAKEN_COMPLETE) return false;

    const struct storage_snapshot *is = &s->snapshots.taking.is;
    raft_index newest = s->log.table.snapshot.base.index;
    bool heals = is->base.index == newest && storage_snapshot_is_corrupt(s, newest);
    if (!taken_may_activate(s, is->base.index)) return false;
    s->shared.taken_bytes = 0;

    /* A newer snapshot from the leader may have been installed while this one was being written. Going back to the
     * older snapshot would leave a gap before the log (T41). */
    const struct manifest manifest = storage_flush_manifest(s);
    if (is->base.index <= newest && !heals)
        (void)file_remove(s, SNAPSHOT_NAME_TAKEN);
    else if (newest_replace(s, SNAPSHOT_NAME_TAKEN, is, &manifest))
        atomic_fetch_add_explicit(&s->counters.snapshots, 1, memory_order_relaxed);
    else
        atomic_store_explicit(&s->shared.snapshot_failed, true, memory_order_relaxed);

    storage_flush_end(s);
    atomic_store_explicit(&s->shared.taken, TAKEN_NONE, memory_order_release);
    s->wake(s->wake_context, STORAGE_LOOP);
    return true;
}

/* Put the output of a finished compaction of SSTables into force. Returns false if there is none, or if it has to
 * wait. */
static bool compacted_activate(struct storage *s)
{
    if (!s->tables.is_used) return false;

    pthread_mutex_lock(&s->shared.newest_lock);
    const struct table_compaction *finished = s->tables.finished;
    pthread_mutex_unlock(&s->shared.newest_lock);
    if (finished == NULL) return false;

    struct manifest manifest = s->log.table.manifest;
    if (storage_compaction_apply(finished, &manifest)) {
        struct stored_state state = {&s->log.table.snapshot, &manifest};
        if (transact(s, 0, fill_snapshot, &state) != 0) return false;
        newest_show(s);
    }

    pthread_mutex_lock(&s->shared.newest_lock);
    s->tables.finished = NULL;
    s->tables.counts.compactions++;
    pthread_mutex_unlock(&s->shared.newest_lock);
    s->wake(s->wake_context, STORAGE_SNAPSHOTS);
    return true;
}

/* The manifest that comes into force with the incoming snapshot. */
static struct manifest incoming_manifest(struct storage *s)
{
    struct manifest manifest;
    if (storage_incoming_manifest(s, &manifest)) manifest.garbage_ns = s->log.incoming.header.is.base.time_ns;
    return manifest;
}

/* Copy the progress of the incoming snapshot to where the loop reads it. No lock is needed, because this runs only
 * during a command or at startup. */
static void storage_incoming_show(struct storage *s)
{
    const struct incoming *in = &s->log.incoming;
    s->install.incoming_shown.snapshot = in->file != NULL ? in->header.is : (struct storage_snapshot){0};
    s->install.incoming_shown.offset = in->offset;
    s->install.incoming_shown.pairs = s->log.pairs.progress;
    s->install.incoming_shown.complete = in->file != NULL && in->offset == in->header.is.bytes;
}

static int incoming_drop(struct storage *s)
{
    snapshot_file_close(s->log.incoming.file);
    s->log.incoming = (struct incoming){0};
    storage_manifest_replace(s, &s->tables.incoming, NULL);
    storage_import_reset(s);
    return file_remove(s, SNAPSHOT_NAME_INCOMING);
}

/* Start the file for a new incoming snapshot, discarding any partly received one. The header is written first, so
 * that the transfer can resume after a restart. */
static int incoming_begin(struct storage *s)
{
    struct incoming *in = &s->log.incoming;
    struct snapshot_file_header header = {.version = FORMAT_WRITTEN(SNAPSHOT_FILE, FORMAT_LEVEL_MIN),
                                          .group = s->group,
                                          .chunk_bytes = s->install.chunk_bytes,
                                          .is = s->install.snapshot};

    int rc = incoming_drop(s);
    if (rc == 0) rc = snapshot_file_create(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, &in->file);
    if (rc == 0) rc = snapshot_file_write_header(in->file, &header);
    if (rc == 0) rc = s->disk->flush_directory(s->disk->context, s->directory);
    if (rc == 0) in->header = header;
    return rc;
}

/* Flush the chunks just written, and advance the offset. After a failed flush the file is discarded (R8). */
static int incoming_flush(struct storage *s)
{
    struct incoming *in = &s->log.incoming;
    uint64_t offset = in->offset + s->install.count;
    uint32_t checksum = crc32c_extend(in->checksum, s->install.bytes, s->install.count);
    bool complete = offset == in->header.is.bytes;

    /* The chunks' own checksums were computed here, so only the sender's checksum verifies the transfer. */
    if (complete && checksum != in->header.is.checksum) {
        s->install.incoming_shown.discarded++;
        return incoming_drop(s);
    }

    int rc = snapshot_file_flush(in->file);
    if (rc != 0) {
        (void)incoming_drop(s);
        return rc;
    }

    in->offset = offset;
    in->checksum = checksum;
    return 0;
}

/* Write the next chunks. Without space they are dropped, and fetched again. */
static void command_chunk(struct storage *s)
{
    struct incoming *in = &s->log.incoming;
    bool is_new = in->file == NULL || !snapshot_same(&in->header.is, &s->install.snapshot);
    int rc = is_new ? incoming_begin(s) : 0;

    uint32_t chunk_bytes = in->header.chunk_bytes;
    for (size_t at = 0; rc == 0 && at < s->install.count; at += chunk_bytes) {
        uint32_t number = (uint32_t)((in->offset + at) / chunk_bytes);
        uint32_t count = (uint32_t)MIN(chunk_bytes, s->install.count - at);
        rc = snapshot_file_write(in->file, chunk_bytes, number, s->install.bytes + at, count);
    }

    /* After a failed write, chunks from earlier calls remain valid. A new file has none, and may lack its header. */
    if (rc == 0)
        rc = incoming_flush(s);
    else if (is_new)
        (void)incoming_drop(s);

    rc = storage_file_error(s, rc);
    atomic_store_explicit(&s->from_log.install_full, rc == LOCKSTEP_ENOSPC, memory_order_relaxed);
}

/* Make the state record describe an empty log that follows the incoming snapshot. The old entries stay in the table,
 * below the new base, and fill_dead_entries() erases them later in small transactions. */
static int fill_install(struct storage *s, struct kv_txn *txn, struct table_state *next, void *context)
{
    const struct storage_install_configuration *configuration = &s->install.configuration;
    (void)context;

    next->snapshot = s->log.incoming.header.is;
    next->manifest = incoming_manifest(s);
    next->base = next->snapshot.base;
    next->last_index = next->base.index;
    next->last_crc = next->base.crc;
    next->entries_bytes = 0;
    next->install_index = next->base.index;
    next->configuration_index = configuration->index;

    int rc = table_runs_trim(s->kv, txn, next, true);
    if (rc == 0 && configuration->index != 0)
        rc = s->kv->put(txn, TABLE_CONFIGURATIONS, configuration->index, configuration->bytes, configuration->count);
    return rc;
}

/* Replace the log with the received snapshot. An install frees space, and so may use the reserved space. Returns
 * false if there is no space and the command must be retried; true after success or a final error. */
static bool command_install(struct storage *s)
{
    struct incoming *in = &s->log.incoming;
    struct storage_snapshot before = s->log.table.snapshot;

    /* An earlier attempt may have renamed the file, and then found no space for the transaction. */
    if (!in->published) {
        int rc = snapshot_file_publish(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, in->header.is.base.index);
        if (storage_file_error(s, rc) == LOCKSTEP_EIO) return true;
        s->log.snapshot_stalled = rc != 0;
        if (rc != 0) return false;
        in->published = true;
    }

    /* Raise base_index before the commit, so that a reader does not take a missing entry for corruption. */
    raft_index base_before = atomic_load_explicit(&s->from_log.base_index, memory_order_relaxed);
    atomic_store_explicit(&s->from_log.base_index, in->header.is.base.index, memory_order_release);
    int rc = transact(s, 0, fill_install, NULL);
    if (rc != 0) {
        atomic_store_explicit(&s->from_log.base_index, base_before, memory_order_release);
        return rc != LOCKSTEP_ENOSPC;
    }

    snapshot_file_close(in->file);
    *in = (struct incoming){0};
    storage_import_reset(s);
    newest_show(s);
    storage_manifest_replace(s, &s->tables.incoming, NULL);
    replaced_file_remove(s, &before);

    s->log.install_seq = 0;
    s->log.stored_base = s->log.table.base;
    s->log.dead_entries_due = true;
    s->log.compact_due = false;

    atomic_store_explicit(&s->from_log.stored, s->log.table.last_index, memory_order_release);
    atomic_fetch_add_explicit(&s->counters.installs, 1, memory_order_relaxed);
    show_snapshot(s);
    return true;
}

/* Replace the newest snapshot with the incoming one, but keep the log, which already contains the snapshot's entry
 * (J7). */
static void command_beside(struct storage *s)
{
    const struct manifest manifest = incoming_manifest(s);
    struct incoming in = s->log.incoming;
    snapshot_file_close(in.file);
    s->log.incoming = (struct incoming){0};
    storage_import_reset(s);
    if (newest_replace(s, SNAPSHOT_NAME_INCOMING, &in.header.is, &manifest))
        atomic_fetch_add_explicit(&s->counters.installs, 1, memory_order_relaxed);
    storage_manifest_replace(s, &s->tables.incoming, NULL);
}

/* Run the loop's pending command. Returns whether a command was completed. */
static bool run_command(struct storage *s)
{
    /* acquire: pairs with the release in install_command_submit(). */
    int command = atomic_load_explicit(&s->install.command, memory_order_acquire);
    if (command == INSTALL_NONE) return false;

    if (command == INSTALL_CHUNK) command_chunk(s);
    if (command == INSTALL_PAIRS) storage_import_add(s, s->install.bytes, s->install.count);
    if (command == INSTALL_DROP) (void)incoming_drop(s);
    if (command == INSTALL_BESIDE) command_beside(s);
    if (command == INSTALL_ALL) {
        bool done = command_install(s);
        atomic_store_explicit(&s->from_log.install_full, !done, memory_order_relaxed);
        if (!done) return false;
    }

    storage_incoming_show(s);
    atomic_store_explicit(&s->install.command, INSTALL_NONE, memory_order_release);
    s->wake(s->wake_context, STORAGE_LOOP);
    return true;
}

/* Erase a batch of the entries that were left below the base when the base jumped forward. */
static int fill_dead_entries(struct storage *s, struct kv_txn *txn, struct table_state *next, void *context)
{
    uint32_t *erased = context;
    uint64_t key = 0;
    int rc = 0;
    while (*erased < COMPACT_ENTRIES_MAX) {
        rc = s->kv->first(txn, TABLE_ENTRIES, &key);
        if (rc != 0 || key > next->base.index) break;

        rc = s->kv->erase(txn, TABLE_ENTRIES, key);
        if (rc != 0) return rc;
        ++*erased;
    }
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

/* The progress of a compaction. */
struct compaction {
    bool due;            /* another transaction is needed */
    uint64_t bytes_due;  /* bytes to erase until the log has shrunk to the size that is kept */
    raft_index forced;   /* remove all entries up to this index, regardless of keep_bytes and readers; 0 = none */
    bool leaves_entries; /* the base has jumped over entries that are not erased yet */
};

/* Whether a reader still needs the first entry of the log, and the log is within the budget for readers. */
static bool compaction_must_wait(const struct storage *s, const struct table_state *table)
{
    uint64_t budget_bytes = s->shared.retain_bytes;
    if (budget_bytes == 0 || atomic_load_explicit(&s->from_log.log_stalled, memory_order_relaxed)) return false;
    if (table->entries_bytes > budget_log_bytes(s->from_log.space_bytes)) return false;
    return table->base.index >= s->shared.retain_index &&
           table->entries_bytes <= budget_bytes + s->shared.keep_more_bytes;
}

/* Set entries_bytes to the size of the log after the snapshot. The size of a missing entry cannot be subtracted. */
static int compaction_count_after_snapshot(struct storage *s, struct kv_txn *txn, struct table_state *next)
{
    next->entries_bytes = 0;
    for (raft_index index = next->snapshot.base.index + 1; index <= next->last_index; index++) {
        const void *value = NULL;
        size_t count = 0;
        int rc = s->kv->get(txn, TABLE_ENTRIES, index, &value, &count);
        if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) return rc;
        if (rc == 0) next->entries_bytes += count;
    }
    return 0;
}

/* Erase a batch of entries that the snapshot covers, and advance the base. The new base is taken from the header of
 * the last erased entry. If that header is corrupt, compaction continues to the next intact entry, or to the
 * snapshot's own entry. If an entry is missing, the base jumps to the snapshot (J7). */
static int fill_compact(struct storage *s, struct kv_txn *txn, struct table_state *next, void *context)
{
    struct compaction *progress = context;
    const struct entry_base *snapshot = &next->snapshot.base;
    raft_index erased = next->base.index;
    raft_index enough = erased + COMPACT_ENTRIES_MAX;

    /* `erased` runs ahead of the base while entries are corrupt. The transaction must not end in that state. */
    while (erased < snapshot->index && (erased < enough || erased != next->base.index)) {
        const void *value = NULL;
        size_t count = 0;
        struct entry_header header;

        int rc = s->kv->get(txn, TABLE_ENTRIES, erased + 1, &value, &count);
        if (rc == LOCKSTEP_ENOTFOUND) {
            rc = compaction_count_after_snapshot(s, txn, next);
            if (rc != 0) return rc;

            progress->leaves_entries = true;
            erased = snapshot->index;
            break;
        }
        if (rc != 0) return rc == LOCKSTEP_EIO ? rc : LOCKSTEP_ECORRUPT;

        bool follows = erased == next->base.index;
        bool intact = entry_header_read(value, count, &header) == 0 && header.index == erased + 1;
        if (intact && follows) intact = entry_chain_check(&next->base, &header) == 0;

        /* Entries older than keep_ns are erased regardless of size. If log time was rewound, an entry can have a
         * later time than the snapshot. The unsigned difference then wraps, and the entry deliberately counts as
         * old. */
        bool is_old = intact && s->keep_ns != 0 && snapshot->time_ns - header.time_ns >= s->keep_ns;
        is_old |= intact && header.time_ns < s->log.compact_expired_ns;
        bool may_stop = intact && follows && erased >= progress->forced;
        if (may_stop && !is_old && count > progress->bytes_due) {
            progress->due = false;
            break;
        }
        if (may_stop && compaction_must_wait(s, next)) break;

        progress->bytes_due -= MIN(count, progress->bytes_due);
        next->entries_bytes -= MIN(count, next->entries_bytes); /* the size may be corrupt, too */
        erased++;
        rc = s->kv->erase(txn, TABLE_ENTRIES, erased);
        if (rc != 0) return rc;
        if (intact) next->base = entry_base_after(&header);
    }

    if (erased == snapshot->index) {
        next->base = *snapshot;
        progress->due = false;
    }

    /* Publish the base before the commit, so that a reader that misses an entry sees that the entry was compacted. */
    atomic_store_explicit(&s->from_log.base_index, next->base.index, memory_order_release);
    return table_runs_trim(s->kv, txn, next, false);
}

/* Run one transaction that erases old entries. Returns whether there was progress. */
static bool compaction_step(struct storage *s)
{
    uint32_t erased = 0;
    if (s->log.dead_entries_due) {
        if (transact(s, 0, fill_dead_entries, &erased) != 0) return false;
        s->log.dead_entries_due = erased > 0;
        return true;
    }

    if (s->log.compact_expired_ns != s->shared.expired_ns) {
        s->log.compact_expired_ns = s->shared.expired_ns;
        s->log.compact_due = s->log.table.base.index < s->log.table.snapshot.base.index;
    }

    /* A corrupt entry forces a compaction, but only once the snapshot covers the entry. */
    struct compaction progress = {.due = true, .bytes_due = s->log.compact_bytes_due};
    progress.forced = atomic_load_explicit(&s->shared.corrupt_entry, memory_order_relaxed);
    if (progress.forced <= s->log.table.base.index || progress.forced > s->log.table.snapshot.base.index)
        progress.forced = 0;

    /* So does an operator. If the loop has replaced that request meanwhile, the exchange leaves the new one. */
    raft_index through = s->shared.compact_through;
    if (through > s->log.table.base.index)
        progress.forced = MAX(progress.forced, through);
    else if (through != 0)
        (void)atomic_compare_exchange_strong(&s->shared.compact_through, &through, 0);
    if (!s->log.compact_due && progress.forced == 0) return false;

    /* A corrupt snapshot is no substitute for the entries (J7). */
    if (storage_snapshot_is_corrupt(s, s->log.table.snapshot.base.index)) return false;
    if (progress.forced == 0 && compaction_must_wait(s, &s->log.table)) return false;

    if (transact(s, 0, fill_compact, &progress) != 0) {
        show_snapshot(s); /* restores base_index */
        return false;
    }

    s->log.dead_entries_due = progress.leaves_entries;
    s->log.compact_due = progress.due;
    s->log.compact_bytes_due = progress.bytes_due;
    show_snapshot(s);
    return true;
}

/* --- receiving without threads ------------------------------------------------------------------------------------ */

int storage_receive_drop(struct storage *s)
{
    storage_install_drop(s);
    (void)run_command(s);
    while (storage_tables_delete_step(s)) continue;
    return storage_failed(s, NULL);
}

int storage_receive(struct storage *s, const struct storage_snapshot *snapshot, uint64_t offset, const uint8_t *bytes,
                    size_t count)
{
    uint32_t discarded = s->install.incoming_shown.discarded;
    if (storage_install_chunk(s, snapshot, offset, bytes, count) != 0)
        return storage_receive_drop(s) != 0 ? LOCKSTEP_EIO : LOCKSTEP_ECORRUPT;

    (void)run_command(s);
    while (storage_tables_delete_step(s)) continue;
    if (storage_failed(s, NULL) != 0) return LOCKSTEP_EIO;
    if (s->install.incoming_shown.discarded != discarded) return LOCKSTEP_ECORRUPT;
    return atomic_load_explicit(&s->from_log.install_full, memory_order_relaxed) ? LOCKSTEP_ENOSPC : 0;
}

int storage_receive_pairs(struct storage *s, const uint8_t *bytes, size_t count)
{
    storage_install_pairs(s, bytes, count);
    (void)run_command(s);
    return s->install.incoming_shown.pairs.error;
}

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Read all chunks of the newest snapshot, and check that they match its record. */
static int newest_read(struct storage *s, const char *name, uint32_t *ret_version)
{
    struct snapshot_file *file = NULL;
    struct snapshot_file_header header = {0};
    uint64_t offset = 0;
    uint32_t checksum = 0;

    int rc = snapshot_file_open(s->disk, s->directory, name, false, &file, &header);
    if (rc == 0 && (header.group != s->group || !snapshot_same(&header.is, &s->log.table.snapshot)))
        rc = LOCKSTEP_ECORRUPT;
    if (rc == 0) rc = snapshot_file_scan(file, &header, s->install.bytes, &offset, &checksum);
    if (rc == 0 && (offset != header.is.bytes || checksum != header.is.checksum)) rc = LOCKSTEP_ECORRUPT;

    snapshot_file_close(file);
    *ret_version = header.version;
    return rc == LOCKSTEP_ENOTFOUND ? LOCKSTEP_ECORRUPT : rc;
}

int storage_snapshot_check(struct storage *s, bool without, char name[SNAPSHOT_NAME_BYTES], uint32_t *ret_version)
{
    struct snapshot_file *file = NULL;
    struct snapshot_file_header header = {0};
    raft_index newest = s->log.table.snapshot.base.index;
    int rc = 0;

    snapshot_file_name(name, newest);
    if (newest != 0 && !without) rc = newest_read(s, name, ret_version);
    if (rc != 0) return rc;

    /* The incoming snapshot prevents a start only if it has a format that this build cannot read. */
    rc = snapshot_file_open(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, false, &file, &header);
    snapshot_file_close(file);
    if (rc != LOCKSTEP_EVERSION) return 0; /* the leader can send the snapshot again */

    snprintf(name, SNAPSHOT_NAME_BYTES, "%s", SNAPSHOT_NAME_INCOMING);
    *ret_version = header.version;
    return rc;
}

struct leftovers {
    raft_index named;     /* the snapshot in force */
    raft_index index[64]; /* any further files are removed by the next start */
    unsigned count;
};

static void note_leftover(void *context, const char *name)
{
    struct leftovers *left = context;
    raft_index index;
    if (!snapshot_file_index(name, &index) || index == left->named) return;
    if (left->count < sizeof left->index / sizeof left->index[0]) left->index[left->count++] = index;
}

/* Remove the snapshot files that a crash left behind. Collect them first: a directory must not change while being
 * listed. */
static int files_clean(struct storage *s)
{
    char name[SNAPSHOT_NAME_BYTES];
    struct leftovers left = {.named = s->log.table.snapshot.base.index};
    int rc = snapshot_file_remove(s->disk, s->directory, SNAPSHOT_NAME_TAKEN);
    if (rc == 0) rc = s->disk->list(s->disk->context, s->directory, note_leftover, &left);
    for (unsigned i = 0; i < left.count && rc == 0; i++) {
        snapshot_file_name(name, left.index[i]);
        rc = snapshot_file_remove(s->disk, s->directory, name);
    }
    return rc;
}

/* Continue a partly received snapshot after its last intact chunk. */
static int incoming_recover(struct storage *s)
{
    struct incoming *in = &s->log.incoming;
    int rc = snapshot_file_open(s->disk, s->directory, SNAPSHOT_NAME_INCOMING, true, &in->file, &in->header);

    /* The previous process may have left chunks only in the page cache. Flush them and drop the cache, so that the
     * scan counts only chunks that are really on the disk (J3). */
    if (rc == 0) rc = snapshot_file_flush(in->file);
    if (rc == 0) rc = snapshot_file_uncache(in->file);
    if (rc == 0) rc = snapshot_file_scan(in->file, &in->header, s->install.bytes, &in->offset, &in->checksum);

    /* Start over if there is no intact chunk to resume from, or if a complete file fails the sender's checksum. */
    bool usable = rc == 0 && in->offset > 0 && in->header.group == s->group &&
                  (in->offset < in->header.is.bytes || in->checksum == in->header.is.checksum);
    if (rc == LOCKSTEP_ENOTFOUND) return 0;
    if (rc == LOCKSTEP_ECORRUPT || (rc == 0 && !usable)) return incoming_drop(s);
    s->install.chunk_bytes = in->header.chunk_bytes;
    return rc;
}

int storage_incoming_recover(struct storage *s)
{
    int rc = incoming_recover(s);
    storage_incoming_show(s);
    return rc;
}

int storage_snapshot_recover(struct storage *s)
{
    const struct table_state *table = &s->log.table;
    struct kv_txn *txn = NULL;
    uint64_t key = 0;

    int rc = files_clean(s);
    if (rc == 0) rc = storage_tables_recover(s, &table->manifest);
    if (rc == 0) rc = storage_incoming_recover(s);
    if (rc == 0) rc = s->kv->begin_read(s->map, &txn);
    if (rc != 0) return rc;

    /* Resume the erasing that the previous process did not finish. */
    rc = s->kv->first(txn, TABLE_ENTRIES, &key);
    s->kv->abort(txn);
    s->log.dead_entries_due = rc == 0 && key <= table->base.index;

    /* Only now, because an unfinished snapshot of the previous process may have filled the disk. */
    const uint64_t free_bytes = storage_free_bytes(s);
    s->log.start = (struct storage_start){.space_bytes = MIN(free_bytes, UINT64_MAX / 2) + table->snapshot.bytes,
                                          .stored = table->last_index,
                                          .last = ring_last(s->ring).index};

    compact_begin(s, s->keep_more_bytes_at_open);
    newest_show(s);
    return rc == LOCKSTEP_ENOTFOUND ? 0 : rc;
}

bool storage_snapshot_work(struct storage *s)
{
    if (run_command(s) || taken_activate(s) || compacted_activate(s) || compaction_step(s)) return true;

    bool is_over = s->log.table.entries_bytes > budget_log_bytes(s->from_log.space_bytes);
    bool was_over = atomic_exchange_explicit(&s->from_log.log_over_budget, is_over, memory_order_relaxed);
    if (is_over && !was_over) s->wake(s->wake_context, STORAGE_LOOP);
    return false;
}
