/* SPDX-License-Identifier: Apache-2.0 */
/* storage.c - the part of the storage that runs on the event loop, and the readers of stored entries and snapshots.
 *
 * The loop publishes new entries in the ring, and then calls storage_persist(). A persist is one write that Raft
 * asks for: a hard state (term and vote), a range of entries, or both. This file splits the persist into requests
 * that each fit a journal frame, numbers the requests with tickets, and queues them for the journal thread. That
 * thread publishes the newest ticket that it has flushed, and storage_persisted() translates the ticket back to a
 * persist.
 *
 * Requests carry ring positions rather than copies of the entries. The loop therefore holds a pin, which keeps the
 * ring from reusing those bytes, until the requests are durable.
 *
 * An entry is live until the log thread has stored it in data.mdb. A live entry in an old frame keeps the circular
 * journal from being reused, so the loop sometimes performs a relocation: it submits all live entries again.
 * storage_persist_fits() rejects new entries early enough that these copies always fit (J5).
 *
 * Thread: the loop, unless the header says otherwise. The numbered rules are in storage/README.md. */
#include "storage/storage.h"

#include <stdlib.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/state.h"

enum { JOURNAL_OVERHEAD_BYTES = FRAME_HEADER_BYTES_MAX + FRAME_PAGE_BYTES }; /* a frame's header and padding */

struct ring *storage_ring(struct storage *s)
{
    return s->ring;
}

/* --- persist ---------------------------------------------------------------------------------------------------- */

static uint64_t entries_in_frame_max(const struct storage *s)
{
    return s->shape.frame_bytes_max - FRAME_HEADER_BYTES_MAX;
}

/* Return an upper bound on the journal space that entries of this total size take. A new frame is begun only when
 * the next entry does not fit, so two consecutive frames together hold more than one full frame. That bounds the
 * number of frames, and with it the overhead for headers and padding. */
static uint64_t journal_space_bytes(const struct storage *s, uint64_t entries_bytes)
{
    uint64_t frames = 2 * (entries_bytes / entries_in_frame_max(s)) + 1;
    return entries_bytes + frames * JOURNAL_OVERHEAD_BYTES;
}

/* Journal space for one copy of the live entries, including the unused end of a lap. Callers reserve two copies
 * (J5): one for a relocation, and one for the restart if the node crashes before the checkpoint has passed the
 * frames that the relocation replaced. */
static uint64_t relocation_capacity_bytes(const struct storage *s, uint64_t live_bytes)
{
    return journal_space_bytes(s, live_bytes) + s->shape.frame_bytes_max;
}

bool storage_persist_fits(struct storage *s, uint64_t entry_bytes)
{
    /* The request queue must have capacity as well as the journal. */
    uint64_t outstanding = s->loop.ticket - atomic_load_explicit(&s->from_journal.durable_ticket, memory_order_acquire);
    uint64_t parts = entry_bytes / entries_in_frame_max(s) + 2;
    if (outstanding + parts > STORAGE_REQUESTS_BUSY) return false;

    /* Space is used by frames that are written (up to `end`) and by requests that are still queued (submitted but
     * not `taken`). Load `taken` first: if the journal thread completes a frame between the two loads, the frame is
     * counted twice, which is safe. In the other order, the frame would not be counted at all. */
    uint64_t taken = atomic_load_explicit(&s->from_journal.taken_space_bytes, memory_order_acquire);
    uint64_t end = atomic_load_explicit(&s->from_journal.journal_end, memory_order_acquire);
    uint64_t span = journal_span(&s->shape);
    uint64_t used = end - atomic_load_explicit(&s->from_log.reclaimed, memory_order_relaxed) +
                    s->loop.submitted_space_bytes - taken;

    /* Entries that were published but not yet submitted will need space too. */
    struct ring_status ring;
    ring_status_read(s->ring, &ring);
    uint64_t unsubmitted = ring.tail - s->loop.submitted_pos; /* published in this iteration */
    used += journal_space_bytes(s, unsubmitted) + journal_space_bytes(s, entry_bytes);

    /* After these entries, there must still be space for two copies of all live entries, and for hard states.
     * Otherwise a full journal could prevent a restart or a vote. */
    uint64_t needed = relocation_capacity_bytes(s, ring.live_bytes + entry_bytes);
    if (used + 2 * needed + storage_hard_state_space_bytes(s) <= span) return true;

    /* Ask the log thread to free journal space. Normally new frames and commits wake that thread, but after this
     * rejection there may be neither. A new leader would then wait forever to append its first entry. */
    if (!atomic_exchange(&s->from_loop.space_wanted, true)) s->wake(s->wake_context, STORAGE_LOG);
    return false;
}

/* Give the request the next ticket and queue it for the journal thread. The caller then updates the pin and wakes
 * that thread. */
static void request_submit(struct storage *s, struct request *request)
{
    request->ticket = ++s->loop.ticket;

    struct ring_status ring;
    ring_status_read(s->ring, &ring);

    /* Only the loop knows how many bytes are live, so the request carries the reserve to the journal thread. A
     * relocation is one of the two reserved copies, and need only leave space for the other. */
    request->space_bytes = request->bytes + JOURNAL_OVERHEAD_BYTES;
    uint64_t reserved_copies = request->relocation ? 1 : 2;
    request->reserve_bytes = reserved_copies * relocation_capacity_bytes(s, ring.live_bytes);
    s->loop.submitted_space_bytes += request->space_bytes;

    /* move_pin() relies on ticket positions ascending. A relocation goes back to older positions, and so is pinned
     * separately, through relocation_pos. */
    bool has_new_entries = request->count != 0 && !request->relocation;
    s->loop.tickets[s->loop.ticket % STORAGE_REQUESTS_MAX] =
        (struct ticket){.persist_seq = s->loop.persist_seq, .pos = has_new_entries ? request->pos : UINT64_MAX};

    bool pushed = mpsc_try_push(&s->from_loop.requests, request);
    lk_assert(pushed); /* the caller has asked storage_persist_fits() */
}

/* Submit the entries first..last, split into requests that are contiguous in the ring and fit one frame. *request is
 * the template for all of them, and describes the last request on return.
 *
 * Returns the number of requests. With count_only, nothing is submitted. */
static uint32_t submit_ranges(struct storage *s, struct request *request, raft_index first, raft_index last,
                              bool count_only, uint64_t last_persist_seq)
{
    uint32_t parts = 0;
    while (first <= last) {
        raft_index range_last = 0;
        uint64_t bytes = ring_batch(s->ring, first, last, entries_in_frame_max(s), &range_last);
        lk_assert(bytes != 0 && bytes <= entries_in_frame_max(s));
        parts++;

        if (!count_only) {
            const struct ring_slot slot = ring_held(s->ring, first);
            request->first = first;
            request->last = range_last;
            request->last_crc = ring_held(s->ring, range_last).header_crc;
            request->pos = slot.pos;
            request->bytes = (uint32_t)bytes;
            request->count = (uint32_t)(range_last - first + 1);

            /* The persist is durable only when the last of the requests is. Earlier requests keep the previous seq. */
            if (range_last == last) s->loop.persist_seq = last_persist_seq;
            request->relocation_last = request->relocation && range_last == last;
            request_submit(s, request);

            if (slot.pos + bytes > s->loop.submitted_pos) s->loop.submitted_pos = slot.pos + bytes;
            request->has_hard_state = false; /* the first request has carried the hard state */
        }
        first = range_last + 1;
    }
    return parts;
}

/* Move the journal's pin to the oldest ring position that an unflushed request refers to, or release the pin if
 * there is no such request. Without the pin, the ring could reuse the bytes of a truncated entry while the journal
 * thread is still writing them. */
static void move_pin(struct storage *s)
{
    uint64_t durable = atomic_load_explicit(&s->from_journal.durable_ticket, memory_order_acquire);
    if (s->loop.relocation_ticket != 0 && durable >= s->loop.relocation_ticket) {
        s->loop.relocation_ticket = 0;
        atomic_store_explicit(&s->from_loop.relocation_queued, false, memory_order_release);
    }

    ring_pos pos = s->loop.relocation_ticket != 0 ? s->loop.relocation_pos : UINT64_MAX;
    for (uint64_t t = durable + 1; t <= s->loop.ticket; t++) {
        ring_pos low = s->loop.tickets[t % STORAGE_REQUESTS_MAX].pos;
        if (low == UINT64_MAX) continue;
        if (low < pos) pos = low;
        break; /* later requests have higher positions */
    }

    if (pos == UINT64_MAX) {
        ring_unpin(s->ring, RING_PIN_JOURNAL);
        return;
    }

    int rc = ring_pin(s->ring, RING_PIN_JOURNAL, pos);
    lk_assert(rc == 0); /* these bytes have been pinned since they were submitted */
}

void storage_submit_install(struct storage *s, const struct entry_base *base)
{
    struct request request = {.install = true, .last = base->index, .last_crc = base->crc, .commit = base->index};
    request_submit(s, &request);
    move_pin(s);
    s->wake(s->wake_context, STORAGE_JOURNAL);
}

void storage_persist(struct storage *s, const struct storage_persist *persist)
{
    lk_assert(persist->seq > s->loop.persist_seq);
    lk_assert(persist->has_hard_state || persist->first != 0);

    struct request request = {
        .has_hard_state = persist->has_hard_state, .hard_state = persist->hard_state, .commit = persist->commit};
    if (persist->has_hard_state) s->loop.hard_state = persist->hard_state;

    if (persist->first == 0) {
        s->loop.persist_seq = persist->seq;
        request_submit(s, &request);
    } else {
        lk_assert(persist->first <= persist->last);

        /* The range may overlap earlier persists, which truncates the log, but must not leave a gap. */
        lk_assert(persist->first <= s->loop.submitted_last + 1);
        submit_ranges(s, &request, persist->first, persist->last, false, persist->seq);
        s->loop.submitted_last = persist->last;
        s->loop.submitted_crc = request.last_crc;
    }

    move_pin(s);
    s->wake(s->wake_context, STORAGE_JOURNAL);
}

uint64_t storage_persisted(const struct storage *s)
{
    /* acquire: pairs with the release store after the flush. */
    uint64_t durable = atomic_load_explicit(&s->from_journal.durable_ticket, memory_order_acquire);
    return s->loop.tickets[durable % STORAGE_REQUESTS_MAX].persist_seq;
}

/* --- commit and reclaim ----------------------------------------------------------------------------------------- */

void storage_commit(struct storage *s, raft_index commit)
{
    if (commit <= atomic_load_explicit(&s->from_loop.commit, memory_order_relaxed)) return;

    ring_commit(s->ring, commit);
    const struct ring_slot slot = ring_held(s->ring, commit);

    /* Store commit, then read log_idle; entries_work() does the reverse. With seq_cst on both sides, at least one
     * thread sees the other's store, so no wake-up is lost. */
    atomic_store(&s->from_loop.commit, commit);

    /* The log thread is either idle, and sleeps until woken, or is waiting with a timeout for more entries to batch.
     * In the second case, wake the thread early only when a large batch is ready, which saves a wake-up for every
     * commit. */
    bool enough = slot.pos + slot.bytes - s->loop.log_woken_pos >= storage_enough_bytes(s);
    if (!atomic_exchange(&s->from_log.log_idle, false) && !enough) return;

    s->loop.log_woken_pos = slot.pos + slot.bytes;
    s->wake(s->wake_context, STORAGE_LOG);
}

raft_index storage_stored(const struct storage *s)
{
    return atomic_load_explicit(&s->from_log.stored, memory_order_acquire);
}

/* How many journal bytes a relocation would free. */
static uint64_t relocation_frees(const struct storage *s)
{
    struct ring_status ring;
    ring_status_read(s->ring, &ring);
    uint64_t used = atomic_load_explicit(&s->from_journal.journal_end, memory_order_acquire) -
                    atomic_load_explicit(&s->from_log.reclaimed, memory_order_relaxed);
    uint64_t needed = relocation_capacity_bytes(s, ring.live_bytes);
    return used > needed ? used - needed : 0;
}

/* Submit all live entries again, so that the checkpoint can pass the frames with their old copies (J5).
 *
 * The log thread asks for this when it cannot free the journal by storing entries. For example, a node without a
 * quorum may hold one uncommitted entry in an old frame, while hard states slowly fill the rest of the journal. If
 * the relocation cannot begin yet, relocation_wanted stays set and the next loop iteration tries again. */
static void storage_relocate(struct storage *s)
{
    if (s->loop.relocation_ticket != 0 || s->install.begun) return;

    raft_index stored = storage_stored(s);
    struct request request = {.has_hard_state = true,
                              .hard_state = s->loop.hard_state,
                              .commit = atomic_load_explicit(&s->from_loop.commit, memory_order_relaxed),
                              .relocation = true};

    /* The copies come from the ring, so the ring must match the submitted log. If this loop iteration has published
     * entries without submitting them yet, retry in the next one. */
    struct entry_base last = ring_last(s->ring);
    if (last.index != s->loop.submitted_last || last.crc != s->loop.submitted_crc) return;
    if (stored >= last.index) { /* no live entries: the checkpoint can move without a relocation */
        atomic_store_explicit(&s->from_log.relocation_wanted, false, memory_order_relaxed);
        return;
    }

    /* A relocation is queued as a whole, so count its requests first and check that the queue can take them. */
    const struct ring_slot slot = ring_held(s->ring, stored + 1);
    uint64_t outstanding = s->loop.ticket - atomic_load_explicit(&s->from_journal.durable_ticket, memory_order_acquire);
    uint32_t parts = submit_ranges(s, &request, stored + 1, s->loop.submitted_last, true, s->loop.persist_seq);
    if (outstanding + parts > STORAGE_REQUESTS_BUSY) return; /* try again when requests complete */

    /* If nearly everything in the journal is live, copying frees too little to be worthwhile, unless the journal
     * thread is blocked. */
    atomic_store_explicit(&s->from_log.relocation_wanted, false, memory_order_relaxed);
    bool journal_waits = atomic_load(&s->from_journal.journal_waits);
    if (!journal_waits && relocation_frees(s) < journal_span(&s->shape) / 16) return;

    s->loop.relocation_pos = slot.pos;
    s->loop.relocation_ticket = s->loop.ticket + parts;
    atomic_fetch_add_explicit(&s->counters.relocations, 1, memory_order_relaxed);
    submit_ranges(s, &request, stored + 1, s->loop.submitted_last, false, s->loop.persist_seq);

    atomic_store_explicit(&s->from_loop.relocation_queued, true, memory_order_release);
    s->wake(s->wake_context, STORAGE_JOURNAL);
}

void storage_reclaim(struct storage *s)
{
    move_pin(s);
    if (atomic_load_explicit(&s->from_log.relocation_wanted, memory_order_acquire)) {
        storage_relocate(s);
        move_pin(s); /* the relocation reads entries that may be older than the pin */
    }

    /* Let the ring reuse the entries that data.mdb has. Skip this during a snapshot install: the stored index jumps
     * to the snapshot before the loop restarts the ring, and would name entries that the ring never held. */
    if (!s->install.begun) ring_release(s->ring, storage_stored(s));
}

int storage_failed(const struct storage *s, const char **why)
{
    int error = atomic_load_explicit(&s->shared.failed, memory_order_acquire);
    if (error != 0 && why != NULL) *why = atomic_load_explicit(&s->shared.failed_why, memory_order_relaxed);
    return error;
}

void storage_status_read(const struct storage *s, struct storage_status *ret)
{
    *ret = (struct storage_status){
        .stored = storage_stored(s),
        .flushes = atomic_load_explicit(&s->counters.flushes, memory_order_relaxed),
        .entries = atomic_load_explicit(&s->counters.entry_count, memory_order_relaxed),
        .bytes = atomic_load_explicit(&s->counters.entry_bytes, memory_order_relaxed),
        .transactions = atomic_load_explicit(&s->counters.transactions, memory_order_relaxed),
        .relocations = atomic_load_explicit(&s->counters.relocations, memory_order_relaxed),
        .base = atomic_load_explicit(&s->from_log.base_index, memory_order_relaxed),
        .snapshot = atomic_load_explicit(&s->from_log.snapshot_index, memory_order_relaxed),
        .snapshot_bytes = atomic_load_explicit(&s->from_log.snapshot_bytes, memory_order_relaxed),
        .snapshot_ns = atomic_load_explicit(&s->from_log.snapshot_ns, memory_order_relaxed),
        .log_bytes = atomic_load_explicit(&s->from_log.entries_bytes, memory_order_relaxed),
        .snapshots = atomic_load_explicit(&s->counters.snapshots, memory_order_relaxed),
        .installs = atomic_load_explicit(&s->counters.installs, memory_order_relaxed),
        .install_full = atomic_load_explicit(&s->from_log.install_full, memory_order_relaxed),
        .snapshot_failed = atomic_load_explicit(&s->shared.snapshot_failed, memory_order_relaxed),
        .journal_bytes = s->shape.bytes,
        .journal_used_bytes = atomic_load_explicit(&s->from_journal.journal_end, memory_order_relaxed) -
                              atomic_load_explicit(&s->from_log.reclaimed, memory_order_relaxed),
        .journal_full = atomic_load_explicit(&s->from_journal.journal_full, memory_order_relaxed),
        .log_stalled = atomic_load_explicit(&s->from_log.log_stalled, memory_order_relaxed),
        .space_bytes = atomic_load_explicit(&s->from_log.space_bytes, memory_order_relaxed),
        .log_over_budget = atomic_load_explicit(&s->from_log.log_over_budget, memory_order_relaxed),
        .keeps_whole_log = atomic_load_explicit(&s->from_log.keeps_whole_log, memory_order_relaxed),
    };

    /* A corruption mark can outlive the data. Report the mark only until a newer snapshot has replaced that data. */
    raft_index entry = atomic_load_explicit(&s->shared.corrupt_entry, memory_order_relaxed);
    if (storage_snapshot_is_corrupt(s, ret->snapshot)) ret->corrupt_snapshot = ret->snapshot;
    if (entry > ret->base) ret->corrupt_entry = entry;

    if (s->tables.is_used) storage_tables_status_read(s, &ret->tables);
}

/* --- the reader --------------------------------------------------------------------------------------------------- */

/* A reader keeps one LMDB read transaction, which is reset between uses because that is cheaper than a new one. */
struct storage_reader {
    struct storage *storage;
    struct kv_txn *txn;
    bool active;       /* txn is open, and entries that were returned from it are still valid */
    raft_index stored; /* the active transaction sees the entries up to this index */
};

int storage_reader_open(struct storage *s, struct storage_reader **ret)
{
    struct storage_reader *reader = calloc(1, sizeof *reader);
    if (reader == NULL) return LOCKSTEP_ENOMEM;
    reader->storage = s;

    int rc = s->map != NULL ? s->kv->begin_read(s->map, &reader->txn) : 0; /* a receiver has no map */
    if (rc != 0) {
        free(reader);
        return rc;
    }

    /* An idle reader must not keep LMDB from reusing pages. */
    if (reader->txn != NULL) s->kv->reset(reader->txn);

    *ret = reader;
    return 0;
}

void storage_reader_close(struct storage_reader *reader)
{
    if (reader == NULL) return;
    reader->storage->kv->abort(reader->txn);
    free(reader);
}

void storage_read_end(struct storage_reader *reader)
{
    if (reader->active) reader->storage->kv->reset(reader->txn);
    reader->active = false;
}

bool storage_snapshot_is_corrupt(const struct storage *s, raft_index index)
{
    return index != 0 && atomic_load_explicit(&s->shared.corrupt_snapshot, memory_order_relaxed) == index;
}

/* Record that a reader found the snapshot or entry `index` corrupt or unreadable. The loop then requests a new
 * snapshot, after which the log thread removes the corrupt data (J7). */
static void corruption_note(struct storage *s, _Atomic uint64_t *highest, raft_index index)
{
    uint64_t held = atomic_load_explicit(highest, memory_order_relaxed);
    do {
        if (held >= index) return;
    } while (!atomic_compare_exchange_weak_explicit(highest, &held, index, memory_order_relaxed, memory_order_relaxed));

    s->wake(s->wake_context, STORAGE_LOG);
    s->wake(s->wake_context, STORAGE_LOOP);
}

/* Handle an error in a part of data.mdb that a new snapshot cannot repair. Such corruption is fatal. */
static int reader_error(struct storage *s, int rc)
{
    if (rc == LOCKSTEP_ECORRUPT) storage_transaction_failed(s, rc);
    return rc;
}

/* Whether the entry has been compacted, or a transaction in progress is compacting it. */
static bool is_gone(const struct storage *s, raft_index index)
{
    /* acquire: pairs with the release before the transaction that erases it. */
    return index <= atomic_load_explicit(&s->from_log.base_index, memory_order_acquire);
}

/* Read and verify an entry. The start has not followed the chain of checksums before the snapshot, so such an entry
 * must also be the one that its successor names (J7). A corrupt successor is reported when it is read itself. */
static int reader_entry_read(struct storage_reader *reader, raft_index index, const uint8_t **ret_entry,
                             struct entry_header *ret_header)
{
    const struct storage *s = reader->storage;
    int rc = table_entry_read(s->kv, reader->txn, index, ret_entry, ret_header);
    if (index >= atomic_load_explicit(&s->from_log.snapshot_index, memory_order_relaxed)) return rc;
    if (rc != 0) return rc == LOCKSTEP_EVERSION ? LOCKSTEP_ECORRUPT : rc;

    const void *value = NULL;
    size_t count = 0;
    struct entry_header next;
    if (s->kv->get(reader->txn, TABLE_ENTRIES, index + 1, &value, &count) != 0) return 0;
    if (entry_header_read(value, count, &next) != 0 || next.index != index + 1) return 0;

    return next.previous_crc == ret_header->header_crc ? 0 : LOCKSTEP_ECORRUPT;
}

int storage_read(struct storage_reader *reader, raft_index index, const uint8_t **ret_entry,
                 struct entry_header *ret_header)
{
    struct storage *s = reader->storage;

    /* Load `stored` before the transaction begins. The transaction then sees all entries up to `stored`. */
    raft_index stored = storage_stored(s);
    if (index > stored) return LOCKSTEP_ENOTFOUND;
    if (is_gone(s, index)) return LOCKSTEP_EGONE;

    /* Reuse the transaction if possible: renewing invalidates the entries that earlier calls returned. */
    if (!reader->active || index > reader->stored) {
        storage_read_end(reader);
        int rc = s->kv->renew(reader->txn);
        if (rc != 0) return reader_error(s, rc);
        reader->active = true;
        reader->stored = stored;
    }

    /* The log thread may have compacted the entry since the check above. That thread raises base_index before it
     * commits, so a second check distinguishes compaction from an entry that the disk has lost. */
    int rc = reader_entry_read(reader, index, ret_entry, ret_header);
    if (rc == LOCKSTEP_ENOTFOUND && is_gone(s, index)) return LOCKSTEP_EGONE; /* compacted in the meantime */
    if (rc == LOCKSTEP_ENOTFOUND) rc = LOCKSTEP_ECORRUPT;                     /* a gap is corruption, not the end */
    if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO) corruption_note(s, &s->shared.corrupt_entry, index);
    return rc;
}

int storage_read_range(struct storage_reader *reader, raft_index first, raft_index last, uint64_t bytes_max,
                       struct storage_range *ret)
{
    const uint8_t *entry;
    struct entry_header header;
    ret->bytes = ret->count = 0;
    storage_read_end(reader);

    int rc = storage_read(reader, first, &entry, &header);
    if (rc != 0) {
        storage_read_end(reader);
        return rc;
    }

    for (;;) {
        ret->entries[ret->count++] = (struct iovec){(void *)(uintptr_t)entry, header.bytes};
        ret->bytes += header.bytes;

        /* Stay within this transaction, which keeps the earlier entries valid. An unreadable entry only ends the
         * range; the error is reported when a later range begins there. */
        raft_index next = first + ret->count;
        if (ret->count == STORAGE_RANGE_ENTRIES_MAX || next > last) break;
        if (reader_entry_read(reader, next, &entry, &header) != 0) break;
        if (ret->bytes + header.bytes > bytes_max) break;
    }

    return 0;
}

uint64_t storage_entry_offset(const struct storage_reader *reader, const void *entry)
{
    return reader->storage->kv->offset_of(reader->txn, entry);
}

int storage_configuration_at(struct storage_reader *reader, raft_index at, struct storage_configuration *ret)
{
    const struct kv *kv = reader->storage->kv;
    storage_read_end(reader);
    int rc = kv->renew(reader->txn);
    if (rc != 0) return reader_error(reader->storage, rc);

    /* If the newest configuration is the one in force at `at`, look it up by the index in the checksummed state
     * record. A search by key is less safe, because no checksum covers keys: a corrupt key could silently select an
     * older configuration, and the mismatch would be blamed on the state machine's snapshot (X1). */
    struct table_state state;
    if (table_state_read(kv, reader->txn, &state) != 0 || state.configuration_index > at) {
        rc = table_configuration_at(kv, reader->txn, at, ret);
    } else if (state.configuration_index != 0) {
        rc = table_configuration_read(kv, reader->txn, state.configuration_index, &ret->configuration);
        ret->index = state.configuration_index;
    }

    kv->reset(reader->txn);
    return reader_error(reader->storage, rc == LOCKSTEP_EVERSION ? LOCKSTEP_ECORRUPT : rc);
}

/* Copy the description of the newest snapshot. Returns ENOTFOUND if there is none. */
static int snapshot_newest(struct storage_reader *reader, struct storage_snapshot *ret)
{
    struct storage *s = reader->storage;
    pthread_mutex_lock(&s->shared.newest_lock);
    *ret = s->shared.newest;
    pthread_mutex_unlock(&s->shared.newest_lock);
    return ret->base.index != 0 ? 0 : LOCKSTEP_ENOTFOUND;
}

/* Open the file of the newest snapshot. The log thread can activate a newer snapshot and remove this file between
 * the lookup and the open, so a missing file causes another lookup. The result is ECORRUPT only if that lookup names
 * the same snapshot again. */
static int newest_open(struct storage_reader *reader, struct snapshot_file **ret, struct snapshot_file_header *ret_head)
{
    const struct storage *s = reader->storage;
    struct storage_snapshot newest, before = {0};
    char name[SNAPSHOT_NAME_BYTES];

    for (;;) {
        int rc = snapshot_newest(reader, &newest);
        if (rc != 0) return rc;
        if (snapshot_same(&newest, &before)) return LOCKSTEP_ECORRUPT; /* still the newest, so the file is lost */

        snapshot_file_name(name, newest.base.index);
        rc = snapshot_file_open(s->disk, s->directory, name, false, ret, ret_head);
        if (rc == 0 && !snapshot_same(&ret_head->is, &newest)) {
            snapshot_file_close(*ret);
            return LOCKSTEP_ECORRUPT;
        }
        if (rc != LOCKSTEP_ENOTFOUND) return rc;
        before = newest;
    }
}

int storage_chunk_read(struct storage_reader *reader, enum storage_which which, uint64_t offset,
                       struct storage_snapshot *ret_snapshot, void *to, size_t *ret_count)
{
    struct storage *s = reader->storage;
    struct snapshot_file *file = NULL;
    struct snapshot_file_header header;
    bool newest = which == STORAGE_SNAPSHOT_NEWEST;
    raft_index index = atomic_load_explicit(&s->from_log.snapshot_index, memory_order_relaxed); /* or a newer one */
    if (newest && storage_snapshot_is_corrupt(s, index)) return LOCKSTEP_ECORRUPT;

    const char *name = which == STORAGE_SNAPSHOT_WRITTEN ? SNAPSHOT_NAME_TAKEN : SNAPSHOT_NAME_INCOMING;
    int rc = newest ? newest_open(reader, &file, &header)
                    : snapshot_file_open(s->disk, s->directory, name, false, &file, &header);
    if (rc == 0) {
        rc = snapshot_file_read(file, &header, offset, to, ret_count);
        snapshot_file_close(file);
        *ret_snapshot = header.is;
    }

    if (newest && (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO))
        corruption_note(s, &s->shared.corrupt_snapshot, index);
    return rc;
}

int storage_pin_open(struct storage_reader *reader, struct storage_pin *ret)
{
    struct storage *s = reader->storage;
    raft_index index = atomic_load_explicit(&s->from_log.snapshot_index, memory_order_relaxed); /* or a newer one */
    if (storage_snapshot_is_corrupt(s, index)) return LOCKSTEP_ECORRUPT;

    struct snapshot_file *file = NULL;
    struct snapshot_file_header header;
    struct manifest manifest;
    int rc;

    /* A newer snapshot may come into force between the two steps. */
    do {
        snapshot_file_close(file);
        rc = newest_open(reader, &file, &header);
    } while (rc == 0 && storage_manifest_of(s, STORAGE_SNAPSHOT_NEWEST, &header.is, &manifest) != 0);

    if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO) corruption_note(s, &s->shared.corrupt_snapshot, index);
    if (rc == 0) *ret = (struct storage_pin){file, header.is, header.chunk_bytes, manifest, s};
    return rc;
}

int storage_pin_read(struct storage *s, const struct storage_pin *pin, uint64_t offset, void *to, size_t *ret_count)
{
    if (storage_snapshot_is_corrupt(s, pin->is.base.index)) return LOCKSTEP_ECORRUPT;

    const struct snapshot_file_header header = {.is = pin->is, .chunk_bytes = pin->chunk_bytes};
    int rc = snapshot_file_read(pin->file, &header, offset, to, ret_count);
    if (rc == LOCKSTEP_ECORRUPT || rc == LOCKSTEP_EIO)
        corruption_note(s, &s->shared.corrupt_snapshot, pin->is.base.index);
    return rc;
}

void storage_pin_close(struct storage_pin *pin)
{
    if (pin->file == NULL) return;

    storage_manifest_replace(pin->storage, &pin->manifest, NULL);
    snapshot_file_close(pin->file);
    pin->file = NULL;
}

void storage_snapshot_uncache(struct storage_reader *reader)
{
    struct snapshot_file *file = NULL;
    struct snapshot_file_header header;
    if (newest_open(reader, &file, &header) != 0) return;

    (void)snapshot_file_uncache(file);
    snapshot_file_close(file);
}
