/* SPDX-License-Identifier: Apache-2.0 */
/* retention.c - keeps the snapshots and the log that lagging members, transfers and backups still need.
 * Thread: the pins belong to the control thread, and the rest to the loop.
 *
 * Under load, this node may take several snapshots while a follower fetches one. If the log were compacted each time,
 * the follower would finish its transfer only to need another snapshot, and never catch up. So "readers" hold back
 * compaction. A "pin" keeps a snapshot readable after a newer one has replaced it.
 *
 *   a transfer or a backup  pins its snapshot, and also the log after that snapshot
 *   a follower              needs the log after its match index
 *   any member              with SSTables, needs the log after its applied index, even while it is down
 *                           if that log is gone, needs the log after the snapshot of whichever member is its donor
 *
 * Snapshots are taken as usual meanwhile; only compaction waits. A reader loses its claim without progress,
 * or when compaction passes that reader because the log has outgrown its budget. */
#include <sys/param.h>

#include "server/node/replication/replication.h"
#include "storage/snapshot/transfer.h"

enum {
    PINS_MAX = 4,         /* each pin can keep a replaced snapshot on the disk */
    BUDGET_INTERVALS = 4, /* a snapshot interval grows with the state, and so does the budget */
};
#define STALLED_NS (30000 * NODE_MS) /* without progress */

struct retention_pin {
    struct storage_pin pin; /* file NULL = the slot is free */
    uint64_t progress_ns;
    uint32_t readers;  /* a bit for each peer number, and for PIN_READER_BACKUP */
    uint64_t installs; /* the storage's count when the pin was opened */
};

struct retention_follower {
    raft_index match;
    uint64_t progress_ns;
    bool needs_snapshot;
    raft_member id;     /* to which `applied` belongs */
    raft_index applied; /* the highest that it has reported */
};

struct node_retention {
    struct retention_pin pins[PINS_MAX];
    _Atomic raft_index pinned;  /* the entry of the oldest pinned snapshot that has its log; UINT64_MAX = none */
    _Atomic bool has_pins;      /* as of the last pins_review() */
    _Atomic uint32_t installed; /* the readers that have installed their snapshot since the last pins_review() */

    struct retention_follower followers[RAFT_MEMBERS_MAX];
    raft_index pinned_seen;
    uint64_t due_ns;
};

/* --- pins: thread control --------------------------------------------------------------------------------------- */

/* Close the pins that are no longer useful, and tell the loop about the others. */
static void pins_review(struct replication *replication)
{
    struct node_retention *retention = replication->retention;
    struct storage_status status;
    storage_status_read(replication->storage, &status);

    uint32_t installed = atomic_exchange(&retention->installed, 0);
    raft_index oldest = UINT64_MAX;
    bool has_pins = false;
    for (struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++) {
        if (at->pin.file == NULL) continue;

        at->readers &= ~installed;
        raft_index index = at->pin.is.base.index;

        /* A transfer is useless without the log after its snapshot. A backup can end at the snapshot, and must do so
         * if every flush discards the log for lack of space. */
        bool has_log = index >= status.base;
        if (!has_log) at->readers &= at->pin.manifest.count != 0 ? 1u << PIN_READER_BACKUP : 0;

        bool is_stalled = node_clock_ns(replication) - at->progress_ns >= STALLED_NS;
        bool costs_space = index != status.snapshot && storage_needs_pinned_space(replication->storage);
        bool may_be_wrong = at->installs != status.installs; /* another member's state has replaced ours */
        if (at->readers == 0 || is_stalled || costs_space || may_be_wrong)
            storage_pin_close(&at->pin);
        else if (has_log)
            oldest = MIN(oldest, index);
        has_pins |= at->pin.file != NULL;
    }
    retention->has_pins = has_pins;
    retention->pinned = oldest;
}

const struct storage_pin *node_pin_find(struct replication *replication, unsigned reader, raft_index index,
                                        uint32_t checksum, bool is_progress)
{
    struct node_retention *retention = replication->retention;
    for (struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++) {
        if (at->pin.file == NULL || at->pin.is.base.index != index || at->pin.is.checksum != checksum) continue;

        at->readers |= 1u << reader;
        if (is_progress) at->progress_ns = node_clock_ns(replication);
        return &at->pin;
    }
    return NULL;
}

int node_pin_newest(struct replication *replication, unsigned reader, const struct storage_pin **ret)
{
    lk_assert(reader <= PIN_READER_BACKUP);

    struct node_retention *retention = replication->retention;
    struct storage_status status;
    struct storage_pin pin;
    storage_status_read(replication->storage, &status);
    int rc = storage_pin_open(replication->control_reader, &pin);
    if (rc != 0) return rc;

    /* Take the slot of the same snapshot, or a free one, or the one that was idle for longest. */
    struct retention_pin *slot = retention->pins;
    for (struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++) {
        bool is_same = at->pin.file != NULL && snapshot_same(&at->pin.is, &pin.is);
        bool is_better = slot->pin.file != NULL && (at->pin.file == NULL || at->progress_ns < slot->progress_ns);
        if (is_same || is_better) slot = at;
        if (is_same) break;
    }

    /* A peer reads one snapshot at a time, but there may be many backups. */
    uint32_t readers = 1u << reader;
    for (unsigned i = 0; i < PINS_MAX && reader != PIN_READER_BACKUP; i++) retention->pins[i].readers &= ~readers;
    if (slot->pin.file != NULL && snapshot_same(&slot->pin.is, &pin.is)) readers |= slot->readers;

    storage_pin_close(&slot->pin);
    *slot = (struct retention_pin){
        .pin = pin, .progress_ns = node_clock_ns(replication), .readers = readers, .installs = status.installs};
    if (pin.is.base.index < retention->pinned) retention->pinned = pin.is.base.index;
    *ret = &slot->pin;
    return 0;
}

bool node_pin_is_held(const struct replication *replication, unsigned reader, const struct storage_snapshot *snapshot)
{
    const struct node_retention *retention = replication->retention;
    for (const struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++)
        if (at->pin.file != NULL && snapshot_same(&at->pin.is, snapshot)) return (at->readers & (1u << reader)) != 0;
    return false;
}

void node_pin_drop(struct replication *replication, const struct storage_pin *pin)
{
    struct node_retention *retention = replication->retention;
    for (struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++)
        if (&at->pin == pin) storage_pin_close(&at->pin);
}

int node_pin_read(struct replication *replication, const struct storage_pin *pin, uint64_t offset, void *to,
                  size_t *ret_count)
{
    int rc = storage_pin_read(replication->storage, pin, offset, to, ret_count);
    if (rc != 0 && rc != LOCKSTEP_ENOTFOUND) node_pin_drop(replication, pin);
    return rc;
}

void node_pin_renew(struct replication *replication, raft_index index)
{
    struct node_retention *retention = replication->retention;
    struct retention_pin *nearest = NULL;
    for (struct retention_pin *at = retention->pins; at < retention->pins + PINS_MAX; at++) {
        if (at->pin.file == NULL || at->pin.is.base.index >= index) continue;
        if ((at->readers & (1u << PIN_READER_BACKUP)) == 0) continue;
        if (nearest == NULL || at->pin.is.base.index > nearest->pin.is.base.index) nearest = at;
    }

    if (nearest != NULL) nearest->progress_ns = node_clock_ns(replication);
}

/* --- the log: thread loop --------------------------------------------------------------------------------------- */

/* The lowest match index of the followers that make progress in this leader's log; UINT64_MAX = there is none. */
static raft_index retention_followers_match(struct replication *replication, raft_index base)
{
    struct raft_status raft;
    raft_status_read(replication->raft, &raft);

    raft_index lowest = UINT64_MAX;
    for (uint32_t i = 0; i < raft.peer_count; i++) {
        unsigned peer = node_peer_of(replication, raft.peers[i].id);
        if (peer == RAFT_MEMBERS_MAX) continue;

        struct retention_follower *follower = &replication->retention->followers[peer];
        raft_index match = raft.peers[i].match;

        /* A follower that has the whole log cannot advance, and must not count as stalled. */
        if (match != follower->match || match == raft.last_index) follower->progress_ns = replication->now_ns;
        follower->match = match;

        /* From now on the match index keeps the log, and the pin is not needed. */
        bool needs_snapshot = raft.peers[i].state == RAFT_PROGRESS_SNAPSHOT;
        if (follower->needs_snapshot && match >= base) replication->retention->installed |= 1u << peer;
        follower->needs_snapshot = needs_snapshot;

        bool is_stalled = replication->now_ns - follower->progress_ns >= STALLED_NS;

        /* A follower below the log's base needs a snapshot anyway, so keeping entries for it would not help. */
        if (!is_stalled && match >= base && node_peer_link(replication, peer).connected_in) lowest = MIN(lowest, match);
    }
    return lowest;
}

/* The index after which the other members need this log, connected or not. With SSTables, snapshots come every few
 * seconds, and even a short absence would cost a transfer of the whole state. Any member may be the leader by then, so
 * all of them keep the log. */
static raft_index retention_members_need(struct replication *replication, raft_index base)
{
    raft_index lowest = UINT64_MAX;
    raft_index oldest_snapshot = UINT64_MAX;
    bool awaits_transfer = false;
    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        const struct node_peer *member = node_peer_at(replication, peer);
        struct retention_follower *follower = &replication->retention->followers[peer];
        if (member->kind != NODE_PEER_MEMBER || peer == replication->options.self) continue;

        /* A member that has not reported yet may need the whole log. */
        if (follower->id != member->id) follower->applied = base;
        follower->id = member->id;

        /* A restarted member reports a lower index while it replays its own log. */
        const struct member_indexes reported = replication->member_indexes(replication->listener, member->id);
        follower->applied = MAX(follower->applied, reported.applied);

        if (follower->applied >= base) {
            lowest = MIN(lowest, follower->applied);
            if (reported.snapshot != 0) oldest_snapshot = MIN(oldest_snapshot, MAX(reported.snapshot, base));
        } else if (reported.is_heard) {
            /* The member is receiving a state, and only its donor knows of which entry. If this node becomes the
             * leader without the log after that entry, the transfer starts over. */
            lowest = base;
        } else {
            awaits_transfer = true;
        }
    }

    /* Members flush at different entries, so a transfer may begin with a snapshot that is older than ours. */
    return awaits_transfer ? MIN(lowest, oldest_snapshot) : lowest;
}

/* How much log may be kept for readers. The storage also applies the disk budget (J11). */
static uint64_t retention_budget_bytes(const struct replication *replication, const struct storage_status *status,
                                       uint64_t interval_bytes)
{
    if (status->log_stalled || status->snapshot_failed) return 0;

    /* A log that is larger than the state takes longer to send than the state. */
    interval_bytes = MAX(interval_bytes, status->tables.state_bytes / BUDGET_INTERVALS);
    return BUDGET_INTERVALS * MIN(interval_bytes, replication->options.map_bytes / NODE_MAP_PER_LOG);
}

void node_retention_step(struct replication *replication, uint64_t interval_bytes)
{
    struct node_retention *retention = replication->retention;
    raft_index pinned = retention->pinned;

    /* Run once per heartbeat interval, but pass a new pin on immediately, before compaction overtakes it. */
    if (replication->now_ns < retention->due_ns && pinned == retention->pinned_seen) return;
    retention->due_ns = replication->now_ns + replication->options.heartbeat_ns;
    retention->pinned_seen = pinned;

    struct storage_status status;
    storage_status_read(replication->storage, &status);
    raft_index match = retention_followers_match(replication, status.base);
    if (status.tables.count != 0) {
        raft_index needed = retention_members_need(replication, status.base);
        match = MIN(match, needed);
    }

    storage_retain(replication->storage, MIN(pinned, match),
                   retention_budget_bytes(replication, &status, interval_bytes));

    if (pinned != UINT64_MAX || retention->has_pins) node_wake(replication, NODE_CONTROL); /* for pins_review() */
}

static int retention_open(struct replication *replication)
{
    replication->retention->pinned = UINT64_MAX;
    return 0;
}

static void retention_close(struct replication *replication)
{
    for (unsigned i = 0; i < PINS_MAX; i++) storage_pin_close(&replication->retention->pins[i].pin);
}

const struct replication_module node_retention_module = {NODE_STATE(retention), .open = retention_open,
                                                         .close = retention_close, .control_work = pins_review};
