/* SPDX-License-Identifier: Apache-2.0 */
/* progress.c - the leader's record of one follower's log, and of the AppendEntries that are in flight to that
 * follower.
 *
 * In state PROBE, the leader does not know where the two logs match. It sends one entry at a time, and moves
 * next_index back after each rejection. In state REPLICATE, the leader sends without waiting, and the "window" lists
 * the messages that are not yet durable on the follower. Any rejection or loss leads back to PROBE.
 *
 * Acks may be late or repeated, so match_index never decreases, and rejections of outdated messages are ignored.
 * progress.h defines the fields. */
#include "raft/progress.h"

#include "base/assert.h"

/* The first pause after a peer reports a full ring is this fraction of a heartbeat interval. */
enum { FIRST_BACKOFFS_PER_HEARTBEAT = 16 };

static raft_index index_max(raft_index a, raft_index b)
{
    return a > b ? a : b;
}

/* Stops pipelining, and forgets the messages in flight. Never goes back to entries that the peer has acknowledged. */
static void to_probe(struct progress *p, raft_index next)
{
    p->state = RAFT_PROGRESS_PROBE;
    p->next_index = index_max(next, p->match_index + 1);
    p->probe_sent = false;
    p->mark_round = 0;
    p->window_head = p->window_count = 0;
    p->window_bytes = 0;
}

void raft_progress_open(struct progress *p, raft_index next, uint64_t now_ns)
{
    p->match_index = 0;
    p->heard_ns = p->active_since_ns = now_ns;
    p->round = p->first_round = 0;
    p->pause_until_ns = p->backoff_ns = p->install_due_ns = 0;
    p->flow = (struct flow){0};

    /* Keep PROGRESS_LOAD_ASKED: a load from an earlier term is still running, and owns the peer's load buffer. */
    if (p->load == PROGRESS_LOAD_READY) p->load = PROGRESS_LOAD_NONE;

    to_probe(p, next);
}

bool raft_progress_may_send(const struct progress *p, uint64_t now_ns)
{
    if (now_ns < p->pause_until_ns || p->load != PROGRESS_LOAD_NONE) return false;
    return p->state == RAFT_PROGRESS_PROBE ? !p->probe_sent : p->window_count < PROGRESS_WINDOW_MAX;
}

uint64_t raft_progress_budget(const struct progress *p, const struct raft_options *options)
{
    if (p->state == RAFT_PROGRESS_PROBE) return 1; /* a single entry, because the peer may reject it */
    if (p->window_bytes >= options->append_inflight_bytes_max) return 0;

    uint64_t left = options->append_inflight_bytes_max - p->window_bytes;
    return left < options->append_bytes_max ? left : options->append_bytes_max;
}

void raft_progress_sent(struct progress *p, raft_index last_index, uint64_t bytes)
{
    lk_assert(last_index >= p->next_index);

    if (p->state == RAFT_PROGRESS_PROBE) {
        p->probe_sent = true; /* next_index stays until the peer answers */
        return;
    }

    /* Pipelining: assume that the message arrives, and advance next_index without waiting for the ack. */
    lk_assert(p->window_count < PROGRESS_WINDOW_MAX);
    uint32_t at = (p->window_head + p->window_count++) % PROGRESS_WINDOW_MAX;
    p->window[at].last_index = last_index;
    p->window[at].bytes = bytes;
    p->window_bytes += bytes;
    p->next_index = last_index + 1;
}

/* Sets the mark that detects a lost AppendEntries; see progress.h. An existing mark stays until it is answered. */
void raft_progress_heartbeat(struct progress *p, uint64_t round)
{
    bool outstanding = p->state == RAFT_PROGRESS_PROBE ? p->probe_sent : p->next_index - 1 > p->match_index;
    if (!outstanding || p->mark_round != 0) return;

    p->mark_index = p->next_index - 1;
    p->mark_round = round + 1;
}

/* Removes the messages that are now durable on the peer from the window. */
static void window_release(struct progress *p)
{
    while (p->window_count > 0 && p->window[p->window_head].last_index <= p->match_index) {
        p->window_bytes -= p->window[p->window_head].bytes;
        p->window_head = (p->window_head + 1) % PROGRESS_WINDOW_MAX;
        p->window_count--;
    }
}

/* The peer's ring was full, so the peer dropped the entries. Probes again, each time after a longer pause. */
static void progress_full(struct progress *p, const struct raft_append_entries_response *ack,
                          const struct raft_options *options, uint64_t now_ns)
{
    if (now_ns < p->pause_until_ns) return; /* an AppendEntries that was sent before the pause began */

    p->backoff_ns = p->backoff_ns == 0 ? options->heartbeat_ns / FIRST_BACKOFFS_PER_HEARTBEAT + 1 : p->backoff_ns * 2;
    if (p->backoff_ns > options->election_timeout_ns_min) p->backoff_ns = options->election_timeout_ns_min;

    p->pause_until_ns = now_ns + p->backoff_ns;
    to_probe(p, ack->validated_index + 1);
}

/* The peer's log does not match at rejected_index. Probes at the last entry that can still match. */
static void progress_rejected(struct progress *p, const struct raft_append_entries_response *ack,
                              const struct raft_log *log)
{
    if (ack->rejected_index <= p->match_index) return; /* an old ack: the peer has this entry by now */
    if (p->state == RAFT_PROGRESS_PROBE && ack->rejected_index != p->next_index - 1)
        return;                                       /* an answer to an older probe */
    if (ack->rejected_index >= p->next_index) return; /* an answer to an older AppendEntries */

    /* The follower has skipped its entries with terms that are too high. Do the same in our log: entries with a term
     * above hint_term cannot match either (T27). */
    raft_index fits = ack->hint_index < ack->rejected_index ? ack->hint_index : ack->rejected_index - 1;
    fits = raft_log_last_at_or_below(log, fits, ack->hint_term);
    to_probe(p, index_max(fits, ack->validated_index) + 1);
}

/* An AppendEntries did not arrive. Arranges for everything after the peer's validated entries to be sent again. */
static void progress_lost(struct progress *p, const struct raft_append_entries_response *ack)
{
    if (p->state == RAFT_PROGRESS_PROBE)
        p->probe_sent = false; /* repeat the probe */
    else
        to_probe(p, ack->validated_index + 1);
}

/* Sends the unacknowledged entries again, without waiting for evidence that they were lost. */
void raft_progress_resend(struct progress *p)
{
    if (p->state == RAFT_PROGRESS_PROBE)
        p->probe_sent = false; /* keep next_index: match_index may still be 0 after an election */
    else
        to_probe(p, p->match_index + 1);
}

/* Starts pipelining if the ack shows where the logs match. */
static void progress_probe_acked(struct progress *p, const struct raft_append_entries_response *ack)
{
    bool probe_accepted = ack->validated_index >= p->next_index;
    if (probe_accepted) p->backoff_ns = p->pause_until_ns = 0;

    /* A match just before the probe is enough, unless the probe is in flight or the peer's ring was full. */
    bool logs_match = ack->validated_index >= p->next_index - 1;
    bool is_waiting = p->probe_sent || p->pause_until_ns != 0;
    if (probe_accepted || (logs_match && !is_waiting)) {
        p->state = RAFT_PROGRESS_REPLICATE;
        p->mark_round = 0;
    }
}

/* Updates the progress from an ack that the caller has validated. First records how far the peer has got, and then
 * decides whether anything must be sent again. */
void raft_progress_ack(struct progress *p, const struct raft_append_entries_response *ack, const struct raft_log *log,
                       const struct raft_options *options, uint64_t now_ns)
{
    /* Silence alone does not mean that the peer was away: on a slow link, a single large entry can take longer than an
     * election timeout. The ack then shows progress. */
    bool was_silent = now_ns - p->heard_ns >= options->election_timeout_ns_min;
    bool was_away = was_silent && ack->validated_index <= p->match_index;

    lk_assert(p->match_index < p->next_index);
    lk_assert(ack->durable_index <= ack->validated_index && ack->validated_index <= log->last_index);

    p->heard_ns = now_ns;
    if (p->round < ack->round) p->round = ack->round;
    if (p->match_index < ack->durable_index) p->match_index = ack->durable_index; /* old and repeated acks are normal */
    window_release(p);

    /* After an absence, the measurements of the link are outdated. Start again with the smallest window. */
    if (was_away) p->flow = (struct flow){0};
    if (p->flow.timed_end != 0) {
        /* An ack waits for one flush or for two, so the round trip can double without any queue. */
        const struct flow_limits limits = {
            .window_bytes_max = options->append_inflight_bytes_max,
            .heartbeat_ns = options->heartbeat_ns,
            .queue_percent = 100,
        };
        raft_flow_arrived(&p->flow, p->match_index, limits, now_ns);
    }

    if (p->state == RAFT_PROGRESS_PROBE) progress_probe_acked(p, ack);

    /* Do not send entries that the peer already has, even if they are not durable there yet. */
    p->next_index = index_max(p->next_index, index_max(p->match_index, ack->validated_index) + 1);

    if (ack->full) {
        progress_full(p, ack, options, now_ns);
    } else if (ack->rejected) {
        progress_rejected(p, ack, log);
    } else if (was_away && (p->state == RAFT_PROGRESS_PROBE || ack->validated_index < p->next_index - 1)) {
        /* The entries that were sent while the peer was away are lost. */
        progress_lost(p, ack);
    } else if (p->mark_round != 0 && ack->round >= p->mark_round) {
        /* The marked entry should have arrived by now. If it has, only the peer's disk is slow, and sending the entries
         * again would not help. */
        p->mark_round = 0;
        if (p->state == RAFT_PROGRESS_PROBE || ack->validated_index < p->mark_index) progress_lost(p, ack);
    }

    lk_assert(p->match_index < p->next_index);
}

void raft_progress_loaded(struct progress *p, raft_index first, raft_index last, uint64_t bytes, uint64_t retry_at_ns)
{
    lk_assert(p->load == PROGRESS_LOAD_ASKED && p->load_first == first);

    /* The load failed, or does not answer this request. Pause, so that a failing read is not retried in a busy loop. */
    if (last < first || last > p->load_last) {
        p->load = PROGRESS_LOAD_NONE;
        p->pause_until_ns = retry_at_ns;
        return;
    }

    p->load = PROGRESS_LOAD_READY;
    p->load_last = last;
    p->load_bytes = bytes;
}

void raft_progress_check(const struct progress *p, raft_index last_index)
{
    lk_assert(p->match_index < p->next_index);
    lk_assert(p->next_index <= last_index + 1);
    lk_assert(p->state == RAFT_PROGRESS_PROBE || p->state == RAFT_PROGRESS_REPLICATE);
    if (p->state == RAFT_PROGRESS_PROBE) lk_assert(p->window_count == 0);

    uint64_t bytes = 0;
    raft_index before = p->match_index;
    for (uint32_t i = 0; i < p->window_count; i++) {
        uint32_t at = (p->window_head + i) % PROGRESS_WINDOW_MAX;
        lk_assert(p->window[at].last_index > before);
        before = p->window[at].last_index;
        bytes += p->window[at].bytes;
    }

    lk_assert(before < p->next_index);
    lk_assert(bytes == p->window_bytes);
}
