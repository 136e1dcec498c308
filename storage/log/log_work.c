/* SPDX-License-Identifier: Apache-2.0 */
/* log_work.c - the log thread: moves committed, durable entries from the ring to LMDB; then the checkpoint advances,
 * and the journal has free space.
 * Thread: log. Owns: LMDB's write transactions, and live_last of the summaries in frames[].
 * J4  A transaction stores entries, the newest durable hard state, and the checkpoint. In all frames up to the
 *     checkpoint, every entry is in data.mdb or dead.
 * J5  If committed entries cannot move the checkpoint, this thread asks for a relocation: copies of the live entries at
 *     the journal's end.
 * J6  Transactions have at most 4 MiB. Small amounts wait a short time for more entries.
 * An entry is moved only after the journal has flushed this very version; its ring position shows that. So data.mdb
 * never holds an entry that the journal does not know, and replay finds no contradiction.
 *
 * Dead entries: when a flushed frame begins with entry c, all entries from c on in earlier frames are dead. live_last
 * is a running maximum, so it never decreases from frame to frame, and a truncation goes back only over the frames
 * whose live_last it lowers. */
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "storage/advice.h"
#include "storage/state.h"

static const uint64_t LINGER_NS = 100 * 1000000ull; /* how long a small amount waits for more entries */

static struct frame_summary *frame_summary_of(struct storage *s, uint64_t seq)
{
    return &s->frames[seq % s->frame_capacity];
}

/* Mark entries from `truncate_from` on as dead in all frames before `seq`. */
static void frames_truncate(struct storage *s, uint64_t seq, raft_index truncate_from)
{
    for (uint64_t i = seq - 1; i > s->table.checkpoint.seq && frame_summary_of(s, i)->live_last >= truncate_from; i--) {
        frame_summary_of(s, i)->live_last = truncate_from - 1;
    }
}

void storage_frames_look(struct storage *s)
{
    /* acquire: pairs with the release store in frame_publish(). */
    uint64_t flushed = atomic_load_explicit(&s->frames_flushed, memory_order_acquire);
    while (s->frames_seen < flushed) {
        uint64_t seq = s->frames_seen + 1;
        struct frame_summary *summary = frame_summary_of(s, seq);
        lk_assert(summary->place.seq == seq);

        /* Older frames lose entries in two ways: a conflicting entry truncates them, or a completed relocation
         * supersedes them. The relocation's own frames stay live. */
        if (summary->truncated_from != UINT64_MAX) frames_truncate(s, seq, summary->truncated_from);
        if (summary->relocation_from_seq != 0)
            frames_truncate(s, summary->relocation_from_seq, summary->relocation_first);

        /* Summaries up to the checkpoint may have been reused by the journal thread, and hold nothing live. */
        raft_index before =
            s->frames_seen > s->table.checkpoint.seq ? frame_summary_of(s, s->frames_seen)->live_last : 0;
        summary->live_last = MAX(summary->last, before);

        s->hard_state_durable = summary->hard_state;
        if (summary->install_index != 0 && summary->install_index == s->table.install_index) s->install_seq = seq;
        s->frames_seen = seq;
    }
}

/* The newest frame that the checkpoint may name once entries up to `stored` are in data.mdb. */
static struct journal_place checkpoint_after(struct storage *s, raft_index stored)
{
    struct journal_place checkpoint = s->table.checkpoint;
    while (checkpoint.seq < s->frames_seen && frame_summary_of(s, checkpoint.seq + 1)->live_last <= stored)
        checkpoint = frame_summary_of(s, checkpoint.seq + 1)->place;
    return checkpoint;
}

static uint64_t place_lsn(const struct storage *s, const struct journal_place *place)
{
    return journal_lsn(&s->shape, place->lap, place->offset);
}

/* Find the entries that can be moved: committed, flushed by the journal (ring position below `durable`), and together
 * at most bytes_max, but at least one entry. Returns their bytes; 0 = none. */
static uint64_t movable(struct storage *s, raft_index commit, ring_pos durable, uint64_t bytes_max,
                        raft_index *ret_last)
{
    uint64_t bytes = 0;
    raft_index stored = s->table.last_index;
    for (raft_index i = stored + 1; i <= commit; i++) {
        const struct ring_slot slot = ring_held(s->ring, i); /* the entry is committed and not released */
        if (slot.pos + slot.bytes > durable) break;
        if (bytes != 0 && bytes + slot.bytes > bytes_max) break;

        bytes += slot.bytes;
        *ret_last = i;
    }
    return bytes;
}

/* Copy the entries up to `last` from the ring into the transaction, and advance *next and *base. compacted: a
 * snapshot contains these entries, so only their configurations are stored. */
static int put_entries(struct storage *s, struct kv_txn *txn, raft_index last, bool compacted, struct table_state *next,
                       struct entry_base *base)
{
    for (raft_index i = s->table.last_index + 1; i <= last; i++) {
        struct entry_header header;
        const uint8_t *entry = ring_at(s->ring, ring_held(s->ring, i).pos);
        memcpy(&header, entry, sizeof header);
        lk_assert(entry_chain_check(base, &header) == 0);

        if (!compacted) {
            int rc = s->kv->put(txn, TABLE_ENTRIES, i, entry, header.bytes);
            if (rc != 0) return rc;
            next->entries_bytes += header.bytes;
        }

        if (!compacted && (header.term != base->term || next->run_count == 0)) {
            const struct storage_term_run run = {.first_index = i, .term = header.term};
            int rc = table_run_put(s->kv, txn, &run);
            if (rc != 0) return rc;
            next->run_count++;
        }

        /* Configurations get a row of their own, which outlives compaction of the entry (R6). */
        if (header.type == ENTRY_CONFIGURATION) {
            int rc =
                s->kv->put(txn, TABLE_CONFIGURATIONS, i, entry + ENTRY_HEADER_BYTES, header.bytes - ENTRY_HEADER_BYTES);
            if (rc != 0) return rc;
            next->configuration_index = i;
        }

        *base = entry_base_after(&header);
    }

    next->last_index = base->index;
    next->last_crc = base->crc;
    return 0;
}

int storage_transaction(struct storage *s, raft_index last, const struct storage_snapshot *snapshot)
{
    struct table_state next = s->table;
    struct entry_base base = s->stored_base;
    struct kv_txn *txn = NULL;

    next.hard_state = s->hard_state_durable;
    next.checkpoint = checkpoint_after(s, last);
    next.flushed_seq = s->frames_seen;

    /* install_index tells a replay that the frames before the install's record belong to the replaced log. Once the
     * checkpoint has passed that record, no replay reads them. */
    bool install_passed = s->install_seq != 0 && next.checkpoint.seq >= s->install_seq;
    if (install_passed) next.install_index = 0;

    int rc = s->kv->begin_write(s->map, &txn);
    if (rc != 0) return rc;
    rc = put_entries(s, txn, last, snapshot != NULL, &next, &base);
    if (rc == 0 && snapshot != NULL) {
        next.snapshot = *snapshot;
        next.base = snapshot->base;
        next.entries_bytes = 0;
        rc = table_runs_trim(s->kv, txn, &next, true);
    }
    if (rc == 0) rc = table_state_write(s->kv, txn, &next);
    rc = table_finish(s->kv, txn, rc);
    if (rc != 0) return rc;

    /* Publish only after the commit: `stored` lets the loop reuse the ring, and `reclaimed` lets the journal thread
     * overwrite frames. */
    s->table = next;
    s->stored_base = base;
    atomic_fetch_add_explicit(&s->transactions, 1, memory_order_relaxed);
    atomic_store_explicit(&s->entries_bytes, next.entries_bytes, memory_order_relaxed);
    atomic_store_explicit(&s->stored, last, memory_order_release);
    /* seq_cst: pairs with journal_has_space(), which sets its flag and then loads `reclaimed` again. */
    atomic_store(&s->reclaimed, place_lsn(s, &next.checkpoint));
    return 0;
}

/* The most file space that a transaction needs: values fill whole pages, and changed pages of the tree are copied. */
static uint64_t transaction_space_bytes(uint64_t bytes)
{
    return 2 * bytes + STORAGE_GROW_SLACK_BYTES;
}

/* J8: how much of the disk the log must leave free for the next snapshot. That holds for a short log, too, because
 * data.mdb never shrinks. The first snapshot may be as large as all entries. */
static uint64_t next_snapshot_bytes(const struct storage *s)
{
    const struct storage_snapshot *newest = &s->table.snapshot;
    if (s->keep_bytes == UINT64_MAX) return 0; /* no snapshot will shorten this log */
    if (newest->base.index == 0) return s->table.entries_bytes;
    return newest->bytes + newest->bytes / 4; /* allow for a growing state */
}

int storage_grow(struct storage *s, uint64_t bytes)
{
    uint64_t need = transaction_space_bytes(bytes);
    if (bytes == 0) return s->kv->grow(s->map, need, 0);

    int rc = s->kv->grow(s->map, need + STORAGE_KEPT_BACK_BYTES, next_snapshot_bytes(s));
    if (rc != LOCKSTEP_ENOSPC) return rc;

    /* Compaction may have freed enough pages in the file. They may be fragmented; then the transaction may use the
     * reserved space, too. */
    uint64_t tail_bytes = 0, free_bytes = 0;
    rc = s->kv->space(s->map, &tail_bytes, &free_bytes);
    if (rc != 0) return rc;
    bool fits = free_bytes >= 2 * need && tail_bytes >= need + STORAGE_GROW_SLACK_BYTES;
    return fits ? 0 : LOCKSTEP_ENOSPC;
}

bool storage_has_flushed(struct storage *s, raft_index index)
{
    /* acquire, and before the frames are read, as in entries_work() */
    ring_pos durable = atomic_load_explicit(&s->durable_pos, memory_order_acquire);
    storage_frames_look(s);
    const struct ring_slot slot = ring_held(s->ring, index); /* the entry is applied and not released */
    return slot.pos + slot.bytes <= durable;
}

void storage_transaction_failed(struct storage *s, int error)
{
    const char *why = "data.mdb could not be written or flushed: the log is not safe on this disk; replace the disk, "
                      "then start again";
    if (error == LOCKSTEP_ENOTFOUND) error = LOCKSTEP_ECORRUPT; /* a key that was there a moment ago */
    if (error == LOCKSTEP_EFULL)
        why = "the disk became full in the middle of a commit to data.mdb, and nothing is lost; free some space, then "
              "start again";
    else if (error == LOCKSTEP_ECORRUPT)
        why = "data.mdb is corrupt; " ADVICE_CORRUPT;
    storage_fail(s, error, why);
    s->wake(s->wake_context, STORAGE_LOOP);
}

/* Run a transaction with the entries up to `last`. If there is no space for a large transaction, switch to small
 * ones. Returns false if the caller must wait before trying again. */
static bool log_move_entries(struct storage *s, raft_index last, uint64_t bytes, uint64_t now_ns)
{
    if (last > s->table.last_index) {
        int held = ring_pin(s->ring, RING_PIN_LOG, ring_held(s->ring, s->table.last_index + 1).pos);
        lk_assert(held == 0); /* entries are released only after this thread has stored them */
    }

    int rc = storage_grow(s, bytes);
    if (rc == 0) rc = storage_transaction(s, last, NULL);
    ring_unpin(s->ring, RING_PIN_LOG);

    if (rc == LOCKSTEP_ENOSPC && bytes != 0 && !s->transactions_small) {
        s->transactions_small = true; /* the caller tries again immediately */
        return true;
    }

    if (rc == LOCKSTEP_ENOSPC) {
        /* Nothing is lost: entries stay in ring and journal until there is space. When ring and journal are full,
         * appends are rejected. */
        atomic_store_explicit(&s->log_stalled, true, memory_order_relaxed);
        s->stalled_until_ns = now_ns + STORAGE_STALL_RETRY_NS;
        return false;
    }

    if (rc != 0) {
        storage_transaction_failed(s, rc);
        return false;
    }

    /* A transaction that only moves the checkpoint uses reserved space, and does not show that entries fit again. */
    if (bytes != 0) atomic_store_explicit(&s->log_stalled, false, memory_order_relaxed);

    atomic_store(&s->space_wanted, false);
    s->wake(s->wake_context, STORAGE_LOOP);
    if (atomic_exchange(&s->journal_waits, false)) s->wake(s->wake_context, STORAGE_JOURNAL);
    return true;
}

static uint64_t journal_used(const struct storage *s)
{
    return atomic_load_explicit(&s->journal_end, memory_order_acquire) -
           atomic_load_explicit(&s->reclaimed, memory_order_relaxed);
}

/* Free journal space when no entries can be moved: advance only the checkpoint, or request a relocation. Returns
 * true if a transaction ran. */
static bool relieve_journal(struct storage *s, uint64_t now_ns)
{
    uint64_t span = journal_span(&s->shape), used = journal_used(s);
    bool waits = atomic_load(&s->journal_waits) || atomic_load(&s->space_wanted);
    if (used < span / 4 && !waits) return false;

    /* A transaction costs a flush, so a small gain is worthwhile only if another thread is waiting for space. */
    struct journal_place checkpoint = checkpoint_after(s, s->table.last_index);
    uint64_t gain = place_lsn(s, &checkpoint) - atomic_load_explicit(&s->reclaimed, memory_order_relaxed);
    if (gain >= span / 16 || (waits && gain > 0)) return log_move_entries(s, s->table.last_index, 0, now_ns);

    /* Live entries in old frames hold the checkpoint back. Only the loop can submit copies of them. */
    if ((used >= span / 2 || waits) && !atomic_exchange(&s->relocation_wanted, true))
        s->wake(s->wake_context, STORAGE_LOOP);
    return false;
}

/* Run a transaction if there are enough entries, or if they have waited long enough. Returns the ns until the next
 * call is due. */
static uint64_t entries_work(struct storage *s, uint64_t now_ns)
{
    /* There is no space for entries, but the node must still be able to vote, so keep freeing the journal. */
    if (now_ns < s->stalled_until_ns) {
        storage_frames_look(s);
        return relieve_journal(s, now_ns) ? 0 : s->stalled_until_ns - now_ns;
    }
    s->stalled_until_ns = 0;

    /* seq_cst: set the flag, then load commit; storage_commit() stores commit, then loads the flag. */
    atomic_store(&s->log_idle, true);
    raft_index commit = atomic_load(&s->commit);

    /* acquire, and before the frames are read: then this thread knows the frames that made these bytes durable, and
     * which older entries those frames truncate. So the checkpoint can pass the dead entries. */
    ring_pos durable = atomic_load_explicit(&s->durable_pos, memory_order_acquire);
    storage_frames_look(s);

    raft_index last = 0;
    uint64_t bytes_max = s->transactions_small ? STORAGE_TRANSACTION_BYTES_FULL : STORAGE_TRANSACTION_BYTES_MAX;
    uint64_t bytes = movable(s, commit, durable, bytes_max, &last);
    if (bytes == 0) {
        s->pending = s->transactions_small = false;
        if (relieve_journal(s, now_ns)) return 0;
        if (s->stalled_until_ns != 0) return STORAGE_STALL_RETRY_NS;
        if (commit == s->table.last_index) return UINT64_MAX;
        return LINGER_NS; /* other members have committed these entries; this node has not flushed them yet */
    }

    atomic_store(&s->log_idle, false);
    if (!s->pending) s->pending_since_ns = now_ns;
    s->pending = true;

    /* The entries are already durable, so there is no hurry. Linger to spread the cost of a commit over more
     * entries, unless the ring or the journal needs the space. */
    struct journal_place checkpoint = checkpoint_after(s, last);
    bool filling = journal_used(s) >= journal_span(&s->shape) / 4 && checkpoint.seq > s->table.checkpoint.seq;
    uint64_t due_ns = s->pending_since_ns + LINGER_NS;

    /* With large entries, `bytes` can stay below the threshold however many are waiting, so measure the whole
     * backlog. */
    const struct ring_slot newest = ring_held(s->ring, commit);
    const uint64_t waiting_bytes = newest.pos + newest.bytes - ring_held(s->ring, s->table.last_index + 1).pos;
    if (waiting_bytes < storage_enough_bytes(s) && !filling && now_ns < due_ns) return due_ns - now_ns;

    if (!log_move_entries(s, last, bytes, now_ns))
        return s->stalled_until_ns != 0 ? STORAGE_STALL_RETRY_NS : UINT64_MAX;
    s->pending = false;
    return 0;
}

void storage_finish(struct storage *s, uint64_t now_ns)
{
    do {
        s->pending = true; /* no more entries will come, so the wait for them is over */
        s->pending_since_ns = now_ns - LINGER_NS;
    } while (storage_failed(s, NULL) == 0 && storage_stored(s) < s->commit && entries_work(s, now_ns) == 0);
}

uint64_t storage_log_work(struct storage *s, uint64_t now_ns)
{
    if (atomic_load_explicit(&s->failed, memory_order_acquire) != 0) return UINT64_MAX;
    uint64_t wait_ns = entries_work(s, now_ns);
    if (atomic_load_explicit(&s->failed, memory_order_acquire) != 0) return UINT64_MAX;

    s->snapshot_stalled = false;
    if (storage_snapshot_work(s)) return 0;
    return s->snapshot_stalled && wait_ns > STORAGE_STALL_RETRY_NS ? STORAGE_STALL_RETRY_NS : wait_ns;
}
