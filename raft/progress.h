/* SPDX-License-Identifier: Apache-2.0 */
/* progress.h - a leader's knowledge of a peer's log, and which entries may be sent next.
 * Thread: the core's. Owns: the window of AppendEntries in flight.
 *
 *   durable on the peer: 1 to match_index | sent: to next_index - 1 | not sent yet: to last_index
 *
 *            the peer has entry next_index - 1 [raft_progress_ack]
 *   PROBE ------------------------------------------> REPLICATE
 *     ^  one entry at a time, then wait                   | many AppendEntries, limited by bytes and count
 *     +---------------------------------------------------+
 *       rejected [progress_rejected], lost [progress_lost], full [progress_full]
 *
 * If next_index is at or below the log's base, the peer needs a snapshot (snapshot.c). The state, PROBE or REPLICATE,
 * counts again when an ack shows that the peer has entries up to the base.
 *
 * Invariants: match_index < next_index. In PROBE, the window is empty. window_bytes is the sum of the window.
 *
 * Lost AppendEntries: if a heartbeat leaves while sent entries are not durable on the peer, the leader notes the last
 * sent entry and the number of the next round (mark_index, mark_round). When the peer answers that round, the marked
 * entry should have arrived. If not, an AppendEntries was lost; if so, only the peer's disk is slow. The leader waits
 * for the next round because a heartbeat may overtake an AppendEntries (T24). After a silence of an election timeout,
 * the first ack is enough, unless it shows that entries are still arriving.
 * Source: etcd raft's tracker; thesis 10.2.1. */
#ifndef LOCKSTEP_RAFT_PROGRESS_H
#define LOCKSTEP_RAFT_PROGRESS_H

#include "raft/flow.h"
#include "raft/log.h"
#include "raft/raft.h"

/* AppendEntries in flight. When a full window has space again, all waiting entries leave together in one
 * AppendEntries. */
enum { PROGRESS_WINDOW_MAX = 256 };

/* Entries that have left the ring must be loaded from disk before they can be sent. ASKED means that the node is
 * reading them, and READY that load_first to load_last are in the peer's load buffer. */
enum progress_load { PROGRESS_LOAD_NONE, PROGRESS_LOAD_ASKED, PROGRESS_LOAD_READY };

struct progress {
    raft_index match_index; /* the paper's matchIndex: the last entry that is durable on the peer */
    raft_index next_index;  /* nextIndex: the first entry that was not sent yet */
    uint64_t heard_ns;
    uint64_t active_since_ns; /* since then, the peer was never silent for an election timeout */
    uint64_t round;           /* the newest round that the peer has answered */
    uint64_t first_round;     /* the round in which the peer joined; 0 = before our leadership (R11) */

    raft_index mark_index; /* the last entry sent before the heartbeat of round mark_round - 1 */
    uint64_t mark_round;   /* 0 = no mark */

    uint64_t pause_until_ns; /* no entries are sent before this time; 0 = no pause */
    uint64_t backoff_ns;

    raft_index load_first, load_last;
    uint64_t load_bytes;
    uint8_t load;  /* enum progress_load */
    uint8_t state; /* PROBE or REPLICATE */
    bool probe_sent;

    uint64_t install_due_ns; /* the next InstallSnapshot is not sent before this time */

    uint32_t window_head, window_count;
    uint64_t window_bytes;
    struct {
        raft_index last_index;
        uint64_t bytes;
    } window[PROGRESS_WINDOW_MAX];

    struct flow flow; /* limits the window further while the peer catches up */
};

/* Starts in PROBE at `next`: a new leader does not know the peer's log. */
void raft_progress_open(struct progress *p, raft_index next, uint64_t now_ns);

/* Whether an AppendEntries may be sent now. raft_progress_budget() limits its size. */
bool raft_progress_may_send(const struct progress *p, uint64_t now_ns);
/* The size limit of the next AppendEntries in bytes. If nothing is in flight, a single larger entry may be sent,
 * too. */
uint64_t raft_progress_budget(const struct progress *p, const struct raft_options *options);
/* An AppendEntries with entries next_index to last_index was sent. */
void raft_progress_sent(struct progress *p, raft_index last_index, uint64_t bytes);
/* A heartbeat of this round was sent. */
void raft_progress_heartbeat(struct progress *p, uint64_t round);

/* Makes the leader send all unacknowledged entries again: an AppendEntries may be lost, and a transfer waits for the
 * peer. */
void raft_progress_resend(struct progress *p);

/* An ack of the current term arrived. */
void raft_progress_ack(struct progress *p, const struct raft_append_entries_response *ack, const struct raft_log *log,
                       const struct raft_options *options, uint64_t now_ns);
/* Entries first..last are in the peer's load buffer, or could not be read (last < first). `first` is load_first. */
void raft_progress_loaded(struct progress *p, raft_index first, raft_index last, uint64_t bytes, uint64_t retry_at_ns);

void raft_progress_check(const struct progress *p, raft_index last_index);

#endif
