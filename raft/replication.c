/* SPDX-License-Identifier: Apache-2.0 */
/* replication.c - log replication on the leader: proposals, sending AppendEntries, acks, the commit rule.
 * Thread: the core's. Owns: every member's progress, the leader's commit index, the number of uncommitted bytes.
 *
 * The core never holds the contents of an entry. The caller keeps recent entries in its ring, and the core only decides
 * which range of indexes goes to which peer. For older entries, the core first asks the caller to "load" them from the
 * disk. Events only update the state; all messages are produced when the caller takes the effects, in
 * raft_lead_take(). Several proposals can therefore share one AppendEntries.
 *
 * An "ack" is an AppendEntriesResponse. It carries two indexes: the follower's log matches ours up to validated_index,
 * and has reached its disk up to durable_index. The first tells us what to send next, and only the second counts
 * towards a commit (R4). progress.c keeps this state for each peer.
 *
 * Heartbeats are separate messages, so they leave on time even if a peer's window is full (T24). Each broadcast of
 * heartbeats begins a numbered "round". Acks echo the newest round that the follower has seen, which proves that the
 * follower accepted this leader after the round began. Linearizable reads rely on that (read.c). */
#include "raft/internal.h"

/* Returns the total size of the entries first to last. Counting stops at the first entry that is not in the ring. */
uint64_t raft_lead_bytes_of(const struct raft *r, raft_index first, raft_index last)
{
    uint64_t sum = 0;
    while (first <= last) {
        raft_index batch_last = 0;
        uint64_t bytes = r->options.entries_batch(r->options.entries_context, first, last, UINT64_MAX, &batch_last);
        if (bytes == 0) break;
        lk_assert(batch_last >= first && batch_last <= last);

        sum += bytes;
        first = batch_last + 1;
    }

    return sum;
}

static bool is_self(const struct raft *r, uint32_t i)
{
    return r->configuration.members[i].id == r->options.self;
}

/* Initializes the leader's state after an election was won. */
void raft_lead_start(struct raft *r)
{
    r->term_first_index = r->log.last_index + 1;
    r->heartbeat_due_ns = r->now_ns; /* announce the new leader immediately */
    r->recent_index = r->recent_next_index = r->log.last_index;
    r->recent_due_ns = r->now_ns + r->options.heartbeat_ns;

    raft_transfer_lead_start(r);
    r->reads.lease_over = false;
    r->commit_timing = (struct commit_timing){0};

    /* The uncommitted entries of earlier leaders occupy the ring too, so they count against the limit. */
    r->uncommitted_bytes = raft_lead_bytes_of(r, r->commit_index + 1, r->log.last_index);

    /* Assume that every peer has our whole log. The first probe corrects that. */
    for (uint32_t i = 0; i < r->configuration.count; i++)
        raft_progress_open(&r->members[i].progress, r->log.last_index + 1, r->now_ns);
}

void raft_lead_add_member(struct raft *r, uint32_t i, raft_index index)
{
    raft_progress_open(&r->members[i].progress, index, r->now_ns);

    /* All messages to the new member carry at least this round, which tells its acks from any delayed acks of an
     * earlier membership (R11). */
    raft_read_round_begin(r);
    r->members[i].progress.first_round = r->round;
}

bool raft_lead_is_silent(const struct raft *r, const struct progress *p)
{
    return r->now_ns - p->heard_ns >= r->options.election_timeout_ns_min;
}

bool raft_lead_hears(const struct raft *r, raft_member id)
{
    uint32_t i = raft_configuration_find(&r->configuration, id);
    if (i == r->configuration.count) return false;

    /* heard_ns starts at the time of the election, so only an answered round proves that the member is alive. */
    const struct progress *p = &r->members[i].progress;
    return p->round > 0 && !raft_lead_is_silent(r, p);
}

bool raft_lead_is_caught_up(const struct raft *r, uint32_t i)
{
    return r->members[i].progress.match_index >= r->recent_index;
}

/* Samples the last index once per heartbeat interval. Under load no peer ever has the very last entry, so "caught
 * up" is measured against the older of two samples. */
static void note_recent(struct raft *r)
{
    if (r->now_ns < r->recent_due_ns) return;

    r->recent_index = r->recent_next_index;
    r->recent_next_index = r->log.last_index;
    r->recent_due_ns = r->now_ns + r->options.heartbeat_ns;
}

/* Whether this leader has committed an entry of its own term. Until then, its commit index may be lower than that of
 * its predecessor, so the leader cannot serve reads or change the configuration. */
bool raft_lead_established(const struct raft *r)
{
    return r->role == RAFT_LEADER && r->commit_index >= r->term_first_index;
}

bool raft_may_propose(const struct raft *r, uint32_t bytes)
{
    if (r->role != RAFT_LEADER || r->transfer.target != 0) return false;

    /* Two entries bypass the limit, or the log could be stuck forever: the first of the term, without which nothing
     * can be committed, and an entry that is larger than the whole limit (R10). */
    if (r->log.last_index < r->term_first_index || r->uncommitted_bytes == 0) return true;

    return r->uncommitted_bytes + bytes <= r->options.uncommitted_bytes_max;
}

void raft_uncommitted_max_set(struct raft *r, uint64_t bytes)
{
    r->options.uncommitted_bytes_max = bytes;
}

int raft_lead_propose(struct raft *r, raft_index index, uint32_t bytes, const struct raft_configuration *configuration)
{
    if (r->role != RAFT_LEADER) return LOCKSTEP_ENOTLEADER;
    if (r->transfer.target != 0) return LOCKSTEP_EUNAVAILABLE;
    if (configuration == NULL && !raft_may_propose(r, bytes)) return LOCKSTEP_EFULL;

    lk_assert(index == r->log.last_index + 1);

    /* Only one configuration may be uncommitted, and raft_change_plan() has checked that (T30). */
    if (configuration != NULL) lk_assert(raft_membership_is_committed(r) && raft_lead_established(r));

    raft_log_append(&r->log, r->hard_state.term);
    r->uncommitted_bytes += bytes;

    /* Measure the commit latency of one entry at a time. Timeouts use the result to adapt to slow disks and links. */
    if (r->commit_timing.index == 0) {
        r->commit_timing.index = index;
        r->commit_timing.proposed_ns = r->now_ns;
    }
    if (configuration == NULL) return 0;

    /* The configuration takes effect now (R6). Its majority may be smaller, so the acks that we already have may
     * commit entries or confirm reads (T28). */
    raft_membership_append(r, index, configuration);
    raft_advance_commit_index(r);
    raft_read_confirm(r);
    return 0;
}

/* The commit rule (paper 5.3, 5.4.2 and figure 8; thesis 3.6.2): the commit index, the paper's commitIndex, advances to
 * the last entry that is durable on a majority, but only if that entry is of the leader's own term. */
void raft_advance_commit_index(struct raft *r)
{
    /* The leader writes to its disk in parallel with replication, so it counts only its durable entries (T28). */
    uint64_t match[RAFT_MEMBERS_MAX];
    for (uint32_t i = 0; i < r->configuration.count; i++)
        match[i] = is_self(r, i) ? r->persists.durable_index : r->members[i].progress.match_index;
    raft_index reached = raft_quorum_reached(&r->configuration, match);

    /* An entry of an earlier term can be overwritten even after a majority has stored it (paper, figure 8). It is
     * only committed together with a later entry of our term (R4). */
    if (reached <= r->commit_index || reached < r->term_first_index) return;

    uint64_t bytes = raft_lead_bytes_of(r, r->commit_index + 1, reached);
    r->uncommitted_bytes -= bytes < r->uncommitted_bytes ? bytes : r->uncommitted_bytes;

    lk_assert(reached <= r->log.last_index && raft_log_term_at(&r->log, reached) == r->hard_state.term);
    r->commit_index = reached;

    struct commit_timing *timing = &r->commit_timing;
    if (timing->index != 0 && timing->index <= reached) {
        uint64_t latency_ns = r->now_ns - timing->proposed_ns;

        /* Keep the lesser of the last two samples too, so that a single outage does not pass for a slow cluster. */
        uint64_t lasting_ns = latency_ns < timing->latency_ns ? latency_ns : timing->latency_ns;
        *timing = (struct commit_timing){.latency_ns = latency_ns, .lasting_ns = lasting_ns};
    }
}

uint64_t raft_commit_latency_ns(const struct raft *r)
{
    return r->commit_timing.lasting_ns;
}

/* A follower's acks wait behind a large request that it forwards, so the bytes of that request count for CheckQuorum.
 * They confirm no round, and therefore no read and no lease. Only an ack ends a silence. */
void raft_lead_contact(struct raft *r, raft_member from, raft_term term)
{
    if (r->role != RAFT_LEADER || term != r->hard_state.term || !raft_lead_hears(r, from)) return;

    uint32_t i = raft_configuration_find(&r->configuration, from);
    r->members[i].progress.heard_ns = r->now_ns;
}

/* Whether this leader and `others` can commit without the member `id`, so that the caller may delay that member's
 * entries. */
bool raft_has_quorum_without(const struct raft *r, raft_member id, const raft_member *others, uint32_t count)
{
    const struct raft_configuration *c = &r->configuration;
    uint32_t spared = raft_configuration_find(c, id);
    uint64_t answers[RAFT_MEMBERS_MAX];
    if (r->role != RAFT_LEADER || r->transfer.target != 0 || spared == c->count) return false;

    /* The leader counts only if its own disk keeps up. Another member counts only if its priority is at least that
     * of the spared member. */
    for (uint32_t i = 0; i < c->count; i++) answers[i] = is_self(r, i) && r->persists.durable_index >= r->commit_index;
    for (uint32_t k = 0; k < count; k++) {
        uint32_t i = raft_configuration_find(c, others[k]);
        if (i < c->count && c->members[i].priority >= c->members[spared].priority) answers[i] = 1;
    }

    return raft_quorum_reached(c, answers) != 0;
}

/* Handles AppendEntriesResponse (paper 5.3; thesis 3.5): updates the peer's match index and next index, and then the
 * commit index. */
int raft_handle_append_entries_response(struct raft *r, const struct raft_message *m)
{
    const struct raft_append_entries_response *ack = &m->as.ack;
    uint32_t i = raft_configuration_find(&r->configuration, m->from);
    if (i == r->configuration.count) return 0; /* not a member (T12, T25) */

    /* The peer cannot have seen entries or rounds that this leader has not produced. */
    if (ack->durable_index > ack->validated_index || ack->validated_index > r->log.last_index || ack->round > r->round)
        return LOCKSTEP_EINVAL;

    struct progress *p = &r->members[i].progress;
    if (ack->round < p->first_round) return 0; /* R11: the ack is from an earlier membership (T25) */

    raft_index match = p->match_index;
    uint64_t round = p->round;
    if (raft_lead_is_silent(r, p)) p->active_since_ns = r->now_ns;
    raft_progress_ack(p, ack, &r->log, &r->options, r->now_ns);

    if (p->match_index > match) {
        raft_advance_commit_index(r);
        raft_transfer_acked(r);
    }
    if (p->round > round) raft_read_confirm(r);
    return 0;
}

void raft_lead_loaded(struct raft *r, const struct raft_event *event)
{
    uint32_t i = raft_configuration_find(&r->configuration, event->as.loaded.peer);
    if (i == r->configuration.count) return; /* the peer was removed since */

    struct progress *p = &r->members[i].progress;
    if (p->load != PROGRESS_LOAD_ASKED) return; /* requested in an earlier membership */

    /* Treat the answer to an older request as a failed load, so that the entries are requested again. */
    bool is_current = p->load_first == event->as.loaded.first;
    raft_index last = is_current ? event->as.loaded.last : p->load_first - 1;
    uint64_t retry_at_ns = r->now_ns + r->options.heartbeat_ns;
    raft_progress_loaded(p, p->load_first, last, event->as.loaded.bytes, retry_at_ns);
}

/* A peer that lacks committed entries is catching up, and gets them at the pace of its link. Other entries leave
 * immediately, because clients wait for them. */
static bool is_catching_up(const struct raft *r, const struct progress *p)
{
    return p->next_index <= r->commit_index && p->state == RAFT_PROGRESS_REPLICATE;
}

/* Each AppendEntries may cost a read and a flush, so it is not made as small as the flow control would allow. */
static uint64_t catch_up_budget(const struct progress *p, uint64_t budget)
{
    uint64_t bytes = raft_flow_budget(&p->flow, p->window_bytes);
    if (bytes != 0 && bytes < FLOW_WINDOW_BYTES_MIN / 2) bytes = FLOW_WINDOW_BYTES_MIN / 2;
    return bytes < budget ? bytes : budget;
}

/* Sends AppendEntries with the entries from the peer's next index to `last`. */
static void send_append_entries(struct raft *r, uint32_t i, raft_index last, uint64_t bytes, bool loaded,
                                struct raft_effects *fx)
{
    struct progress *p = &r->members[i].progress;

    lk_assert(fx->send_count < RAFT_SENDS_MAX);
    struct raft_send *s = &fx->sends[fx->send_count++];
    s->message = raft_message_to(r, r->configuration.members[i].id, RAFT_APPEND_ENTRIES);
    s->message.as.append = (struct raft_append_entries){
        .prev_log_index = p->next_index - 1,
        .prev_log_term = raft_log_term_at(&r->log, p->next_index - 1),
        .last_index = last,
        .commit = r->commit_index,
        .round = r->round,
    };
    s->first = p->next_index;
    s->last = last;
    s->loaded = loaded;

    if (is_catching_up(r, p)) raft_flow_sent(&p->flow, last, bytes, p->window_bytes + bytes, r->now_ns);
    raft_progress_sent(p, last, bytes);
    if (r->append_entries_inflight_max < p->window_count) r->append_entries_inflight_max = p->window_count;
}

/* Asks the caller to read entries that have left the ring from the disk. The peer gets no entries meanwhile. */
static void request_load(struct raft *r, uint32_t i, uint64_t bytes_max, struct raft_effects *fx)
{
    struct progress *p = &r->members[i].progress;
    lk_assert(p->next_index <= r->commit_index); /* only committed entries leave the ring */

    p->load = PROGRESS_LOAD_ASKED;
    p->load_first = p->next_index;
    p->load_last = r->commit_index;
    fx->loads[fx->load_count++] = (struct raft_load){
        .peer = r->configuration.members[i].id,
        .first = p->next_index,
        .last = r->commit_index,
        .bytes_max = bytes_max,
    };
}

/* Sends members[i] as many of its missing entries as its window allows. */
static void send_entries(struct raft *r, uint32_t i, struct raft_effects *fx)
{
    struct progress *p = &r->members[i].progress;
    if (raft_install_needed(r, p)) {
        raft_send_install_snapshot(r, i, fx);
        return;
    }

    /* Loaded entries are valid for this take only. Drop them if an ack has moved next_index during the load. */
    if (p->load == PROGRESS_LOAD_READY) {
        p->load = PROGRESS_LOAD_NONE;
        if (p->load_first == p->next_index && raft_progress_may_send(p, r->now_ns))
            send_append_entries(r, i, p->load_last, p->load_bytes, true, fx);
    }

    /* One of the peer's messages per take is reserved for the loaded entries above. */
    for (uint32_t sent = 0; sent < RAFT_APPENDS_PER_PEER_MAX - 1 && p->next_index <= r->log.last_index; sent++) {
        if (!raft_progress_may_send(p, r->now_ns)) return;

        uint64_t budget = raft_progress_budget(p, &r->options);
        uint64_t paced = is_catching_up(r, p) ? catch_up_budget(p, budget) : budget;
        if (paced == 0) return;

        raft_index last = 0;
        uint64_t bytes =
            r->options.entries_batch(r->options.entries_context, p->next_index, r->log.last_index, paced, &last);
        if (bytes == 0) {
            /* The next entry has left the ring. */
            request_load(r, i, paced, fx);
            return;
        }

        lk_assert(last >= p->next_index && last <= r->log.last_index);
        if (bytes > budget && p->window_count > 0) return; /* a large entry waits until nothing is in flight */
        send_append_entries(r, i, last, bytes, false, fx);
    }
}

/* Begins a new round, and sends a heartbeat to every other member. */
static void send_heartbeats(struct raft *r, struct raft_effects *fx)
{
    raft_read_round_begin(r);
    for (uint32_t i = 0; i < r->configuration.count; i++) {
        if (is_self(r, i)) continue;

        struct progress *p = &r->members[i].progress;

        /* A heartbeat names an entry that the peer is known to have, so it is never rejected. Terms below the base
         * are unknown, but index 0 matches every log. */
        raft_index match = p->match_index >= r->log.base_index ? p->match_index : 0;
        struct raft_message m = raft_message_to(r, r->configuration.members[i].id, RAFT_HEARTBEAT);
        m.as.heartbeat = (struct raft_heartbeat){
            .match_index = match,
            .match_term = raft_log_term_at(&r->log, match),
            .commit = r->commit_index,
            .round = r->round,
        };
        raft_emit(fx, &m);
        raft_progress_heartbeat(p, r->round);
    }

    r->heartbeat_due_ns = r->now_ns + r->options.heartbeat_ns;
    raft_read_round_sent(r);
    raft_read_confirm(r); /* a single voter needs no answers */
}

void raft_lead_take(struct raft *r, struct raft_effects *fx)
{
    note_recent(r);
    if (r->now_ns >= r->heartbeat_due_ns || r->now_ns >= raft_read_round_due_ns(r)) send_heartbeats(r, fx);

    /* A probe needs an entry, so wait until the caller has proposed the first entry of the term. */
    if (r->log.last_index < r->term_first_index) return;
    for (uint32_t i = 0; i < r->configuration.count; i++)
        if (!is_self(r, i)) send_entries(r, i, fx);
}

/* Returns the earliest time at which the leader has work to do, even if no message arrives. */
uint64_t raft_lead_deadline(const struct raft *r)
{
    /* A leader that must step down starts its transfer at the next RAFT_EVENT_TIME. */
    if (raft_transfer_is_retired(r) && r->transfer.target == 0) return r->now_ns;

    uint64_t deadline = raft_read_round_due_ns(r);
    if (r->heartbeat_due_ns < deadline) deadline = r->heartbeat_due_ns;
    if (r->transfer.target != 0 && r->transfer.deadline_ns < deadline) deadline = r->transfer.deadline_ns;

    for (uint32_t i = 0; i < r->configuration.count; i++) {
        uint64_t pause = r->members[i].progress.pause_until_ns;
        if (pause > r->now_ns && pause < deadline) deadline = pause;
    }
    return deadline;
}
