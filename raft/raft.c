/* SPDX-License-Identifier: Apache-2.0 */
/* raft.c - the public functions of the core: open, step, take, status and checks.
 * Thread: the core's. Owns: struct raft, in the caller's memory.
 *
 * The core does no I/O and reads no clock, so the same events always give the same results. The caller reports what has
 * happened with raft_step(): a message, a completed write, the passage of time. It then calls raft_take() for the
 * "effects": messages to send, entries to write, and the commit index. One take can cover many steps, which is how
 * messages and writes are batched. This file only dispatches; the algorithm is in the other files. */
#include <string.h>

#include "raft/internal.h"

static_assert(RAFT_SENDS_MAX >= REPLIES_MAX + 1 + (RAFT_MEMBERS_MAX - 1) * (RAFT_APPENDS_PER_PEER_MAX + 1),
              "one take: replies, one TimeoutNow, and AppendEntries and a heartbeat to each peer");

size_t raft_bytes(void)
{
    return sizeof(struct raft);
}

struct raft *raft_open(void *memory, const struct raft_options *options, const struct raft_start *start,
                       uint64_t now_ns)
{
    lk_assert(options->self != 0);
    lk_assert(options->election_timeout_ns_min > options->heartbeat_ns && options->heartbeat_ns > 0);
    lk_assert(options->append_bytes_max > 0 && options->append_inflight_bytes_max > 0);
    lk_assert(options->entries_batch != NULL);
    lk_assert(start->configuration.count <= RAFT_MEMBERS_MAX);
    lk_assert(start->configuration_index <= start->last_index);
    lk_assert(start->base_index <= start->commit && start->commit <= start->last_index);

    struct raft *r = memory;

    /* Clear everything except the 1 MiB of term runs. raft_log_open() sets all runs that are ever read. */
    size_t runs_at = offsetof(struct raft, log.runs);
    size_t runs_end = runs_at + sizeof r->log.runs;
    memset(r, 0, runs_at);
    memset((uint8_t *)memory + runs_end, 0, sizeof *r - runs_end);

    r->options = *options;
    r->now_ns = now_ns;
    r->role = RAFT_FOLLOWER;
    r->hard_state = start->hard_state;

    raft_log_open(&r->log, start);
    lk_assert(raft_log_last_term(&r->log) <= start->hard_state.term);
    raft_persists_open(&r->persists, start);
    r->commit_index = r->commit_floor = start->commit;

    r->configuration = start->configuration;
    r->configuration_index = start->configuration_index;
    r->configuration_before = start->configuration_before;
    r->configuration_before_index = start->configuration_before_index;

    raft_election_open(r, start->promise_ns);
    if (start->campaigns_at_once && r->hard_state.term == 0) r->election_deadline_ns = r->now_ns;

    r->shown.role = r->role;
    r->shown.term = r->hard_state.term;
    return r;
}

/* Tells a leader of an older term our durable term. That node then stops leading and joins the newer term (T3). */
static void answer_old_leader(struct raft *r, const struct raft_message *m)
{
    if (r->persists.durable.term <= m->term) return;

    struct raft_message out = raft_message_to(r, m->from, RAFT_APPEND_ENTRIES_RESPONSE);
    out.term = r->persists.durable.term;
    raft_reply(r, &out);
}

/* The checks that do not depend on our log or term. Messages are untrusted input, and the handlers rely on these
 * bounds. */
static bool is_sane(const struct raft *r, const struct raft_message *m)
{
    if (m->from == 0 || m->from == r->options.self || m->to != r->options.self) return false;
    if (m->term > RAFT_NUMBER_MAX) return false;

    switch (m->type) {
    case RAFT_PRE_VOTE: return m->as.vote.campaign_term > m->term && m->as.vote.campaign_term <= RAFT_NUMBER_MAX;
    case RAFT_REQUEST_VOTE: return m->as.vote.campaign_term == m->term && m->as.vote.last_term < m->term;
    case RAFT_APPEND_ENTRIES:
        return m->as.append.last_index <= RAFT_NUMBER_MAX &&
               (m->as.append.prev_log_index == 0) == (m->as.append.prev_log_term == 0);
    case RAFT_INSTALL_SNAPSHOT: {
        const struct raft_install_snapshot *s = &m->as.install;
        bool index_is_sane = s->index > 0 && s->index <= s->commit && s->commit <= RAFT_NUMBER_MAX;
        return index_is_sane && s->term > 0 && s->term <= m->term;
    }
    case RAFT_HEARTBEAT: return (m->as.heartbeat.match_index == 0) == (m->as.heartbeat.match_term == 0);
    default: return true;
    }
}

/* Validates a message, and passes it to its handler. A higher term is not adopted here for all types, as it is in
 * the paper, because a pre-vote or an ignored vote request must leave our term unchanged. */
static int step_message(struct raft *r, const struct raft_event *event, struct raft_result *ret)
{
    const struct raft_message *m = event->as.message.message;
    if (!is_sane(r, m)) return LOCKSTEP_EINVAL;

    /* Terms never decrease, so one forged or corrupt message with a huge term could use them all up (R12). */
    if (m->term > r->hard_state.term + RAFT_TERM_RISE_MAX) {
        raft_election_far_term(r, m->from);
        ret->far_term = true;
        return LOCKSTEP_EINVAL;
    }

    switch ((enum raft_message_type)m->type) {
    case RAFT_PRE_VOTE: raft_handle_pre_vote(r, m); return 0;
    case RAFT_REQUEST_VOTE: raft_handle_request_vote(r, m); return 0;
    case RAFT_PRE_VOTE_RESPONSE:
    case RAFT_REQUEST_VOTE_RESPONSE: raft_handle_vote_response(r, m); return 0;
    case RAFT_APPEND_ENTRIES:
    case RAFT_HEARTBEAT:
    case RAFT_INSTALL_SNAPSHOT:
        if (m->term < r->hard_state.term) {
            answer_old_leader(r, m);
            return 0;
        }
        if (m->type == RAFT_INSTALL_SNAPSHOT) return raft_handle_install_snapshot(r, m, ret);
        return m->type == RAFT_APPEND_ENTRIES ? raft_handle_append_entries(r, event, ret) : raft_handle_heartbeat(r, m);
    case RAFT_APPEND_ENTRIES_RESPONSE:
        if (m->term > r->hard_state.term) raft_become_follower(r, m->term, 0);
        if (m->term < r->hard_state.term || r->role != RAFT_LEADER) return 0;
        return raft_handle_append_entries_response(r, m);
    case RAFT_TIMEOUT_NOW: raft_handle_timeout_now(r, m); return 0;
    case RAFT_MESSAGE_TYPES: break;
    }
    return LOCKSTEP_EINVAL;
}

/* A disk write has completed. Releases the votes, acks and commits that were waiting for it. */
static void step_persisted(struct raft *r, uint64_t seq)
{
    raft_index durable_before = r->persists.durable_index;
    bool hard_state_was_durable = raft_hard_state_is_durable(r);
    raft_persists_done(&r->persists, seq);

    if (!hard_state_was_durable && raft_hard_state_is_durable(r)) raft_election_persisted(r);
    raft_follow_persisted(r, durable_before);
    if (r->role == RAFT_LEADER) raft_advance_commit_index(r);
}

/* Stops the core after a disk error. Pending votes and acks are dropped, because they promise data that the disk may
 * have lost. The caller terminates the process (R8). */
static void step_disk_failed(struct raft *r)
{
    r->disk_failed = true;
    raft_become_follower(r, r->hard_state.term, 0);

    r->grant_to = 0;
    r->ack.due = false;
    r->reply_count = 0;
}

/* Starts or ends an abstention. A node that cannot rely on its log or disk must neither lead nor vote (J7, J8). A
 * vote that still waits for the disk is withdrawn, which is always safe. */
static void step_abstain(struct raft *r, bool abstains)
{
    r->abstains = abstains;
    if (!abstains) return;

    if (r->role != RAFT_FOLLOWER) raft_become_follower(r, r->hard_state.term, 0);
    r->grant_to = 0;
}

/* Records whether this node declines to lead, for example because it cannot apply more entries (M5). The node still
 * votes. A candidate gives up now, and a leader hands over at the next RAFT_EVENT_TIME. */
static void step_decline_leadership(struct raft *r, bool declines_leadership)
{
    r->declines_leadership = declines_leadership;
    if (declines_leadership && r->role != RAFT_LEADER) raft_become_follower(r, r->hard_state.term, r->leader);
}

void raft_step(struct raft *r, const struct raft_event *event, struct raft_result *ret)
{
    lk_assert(!r->must_take);

    *ret = (struct raft_result){0};
    if (r->now_ns < event->now_ns) r->now_ns = event->now_ns;

    if (r->disk_failed) {
        ret->error = LOCKSTEP_EIO;
        return;
    }

    switch ((enum raft_event_type)event->type) {
    case RAFT_EVENT_TIME:
        raft_election_time(r);
        if (r->role == RAFT_LEADER) raft_transfer_time(r);
        break;
    case RAFT_EVENT_MESSAGE: ret->error = step_message(r, event, ret); break;
    case RAFT_EVENT_PROPOSE:
        ret->error =
            raft_lead_propose(r, event->as.propose.index, event->as.propose.bytes, event->as.propose.configuration);
        break;
    case RAFT_EVENT_PERSISTED: step_persisted(r, event->as.persisted.seq); break;
    case RAFT_EVENT_LOADED: raft_lead_loaded(r, event); break;
    case RAFT_EVENT_CONTACT:
        raft_follow_contact(r, event->as.contact.from, event->as.contact.term);
        raft_lead_contact(r, event->as.contact.from, event->as.contact.term);
        break;
    case RAFT_EVENT_COMMITTED:
        if (r->role == RAFT_FOLLOWER && event->as.committed.term == r->hard_state.term)
            raft_follow_commit(r, event->as.committed.index);
        break;
    case RAFT_EVENT_HANGUP: raft_election_hangup(r, event->as.hangup.from); break;
    case RAFT_EVENT_READ:
        if (r->role == RAFT_LEADER)
            ret->read_ticket = raft_read_ask(r);
        else
            ret->error = LOCKSTEP_ENOTLEADER;
        break;
    case RAFT_EVENT_TRANSFER: ret->error = raft_transfer_start(r, event->as.transfer.target); break;
    case RAFT_EVENT_DRAIN: raft_transfer_drain(r, event->as.drain.is_draining); break;
    case RAFT_EVENT_COMPACTED: raft_log_compact(&r->log, event->as.compacted.index); break;
    case RAFT_EVENT_INSTALL: ret->error = raft_install_begin(r, event); break;
    case RAFT_EVENT_INSTALLED: raft_install_end(r, event); break;
    case RAFT_EVENT_ABSTAIN: step_abstain(r, event->as.abstain.abstains); break;
    case RAFT_EVENT_DECLINE_LEADERSHIP:
        step_decline_leadership(r, event->as.decline_leadership.declines_leadership);
        break;
    case RAFT_EVENT_AVOID: memcpy(r->avoided, event->as.avoid.members, sizeof r->avoided); break;
    case RAFT_EVENT_DISK_FAILED: step_disk_failed(r); break;
    default: lk_unreachable();
    }
}

bool raft_must_take(const struct raft *r)
{
    return r->must_take || r->reply_count + REPLIES_PER_STEP_MAX > REPLIES_MAX;
}

static uint64_t core_deadline_ns(const struct raft *r)
{
    if (r->disk_failed) return UINT64_MAX;

    uint64_t election = raft_election_deadline(r);
    if (r->role != RAFT_LEADER) return election;

    uint64_t lead = raft_lead_deadline(r);
    return lead < election ? lead : election;
}

/* Checks every outgoing message against the rules that a message could break. */
static void check_sends(const struct raft *r, const struct raft_effects *fx)
{
    const struct raft_hard_state *durable = &r->persists.durable;
    for (uint32_t i = 0; i < fx->send_count; i++) {
        const struct raft_message *m = &fx->sends[i].message;
        lk_assert(m->term <= durable->term); /* a restart must not forget a term that we have sent (R1) */

        switch ((enum raft_message_type)m->type) {
        case RAFT_REQUEST_VOTE:
            /* Votes, including a candidate's own, are durable before anybody learns of them (R7). */
            lk_assert(m->term == durable->term && durable->vote == r->options.self);
            break;
        case RAFT_REQUEST_VOTE_RESPONSE:
            if (m->as.vote_response.granted) lk_assert(durable->term > m->term || durable->vote == m->to);
            break;
        case RAFT_APPEND_ENTRIES_RESPONSE:
            /* An ack promises only durable, validated entries (R2). */
            lk_assert(m->as.ack.durable_index <= r->persists.durable_index);
            lk_assert(m->as.ack.durable_index <= m->as.ack.validated_index);
            break;
        case RAFT_APPEND_ENTRIES:
        case RAFT_HEARTBEAT:
        case RAFT_INSTALL_SNAPSHOT:
        case RAFT_TIMEOUT_NOW: lk_assert(r->role == RAFT_LEADER && m->term == r->hard_state.term); break;
        default: break;
        }
    }
}

void raft_take(struct raft *r, uint64_t now_ns, struct raft_effects *ret)
{
    if (r->now_ns < now_ns) r->now_ns = now_ns;

    /* The effects are too large to clear on every take, so each field is reset individually. */
    ret->send_count = ret->load_count = 0;
    ret->transfer_done = r->transfer.done;
    r->transfer.done = 0;

    for (uint32_t i = 0; i < r->reply_count; i++) raft_emit(ret, &r->replies[i]);
    r->reply_count = 0;

    ret->persist_seq = 0;
    if (!r->disk_failed) {
        if (r->role == RAFT_LEADER) {
            raft_transfer_take(r, ret);
            raft_lead_take(r, ret);
        }
        raft_election_take(r, ret);
        raft_follow_take(r, ret);
        raft_persists_take(&r->persists, &r->hard_state, r->log.last_index, ret);
    }
    check_sends(r, ret);

    ret->commit = r->commit_index;
    ret->reads_ready = r->reads.ready;
    ret->reads_failed = r->reads.failed;
    ret->reads_index = r->reads.ready_index;
    ret->configuration_changed = r->configuration_changed;
    r->configuration_changed = false;
    ret->leave_joint = raft_membership_leaves_joint(r);

    ret->role_changed = r->shown.role != r->role || r->shown.term != r->hard_state.term || r->shown.leader != r->leader;
    ret->role = r->shown.role = r->role;
    ret->term = r->shown.term = r->hard_state.term;
    ret->leader = r->shown.leader = r->leader;

    ret->deadline_ns = core_deadline_ns(r);
    r->must_take = false;
}

uint32_t raft_persist_capacity(const struct raft *r)
{
    return raft_persists_capacity(&r->persists);
}

bool raft_is_leader(const struct raft *r)
{
    return r->role == RAFT_LEADER;
}

bool raft_is_transferring(const struct raft *r)
{
    return r->role == RAFT_LEADER && r->transfer.target != 0;
}

raft_term raft_current_term(const struct raft *r)
{
    return r->hard_state.term;
}

raft_index raft_last_index(const struct raft *r)
{
    return r->log.last_index;
}

raft_index raft_commit_index(const struct raft *r)
{
    return r->commit_index;
}

raft_term raft_term_at(const struct raft *r, raft_index index)
{
    return raft_log_term_at(&r->log, index);
}

raft_index raft_durable_index(const struct raft *r)
{
    return r->persists.durable_index;
}

raft_index raft_acked_index(const struct raft *r, raft_member id)
{
    lk_assert(r->role == RAFT_LEADER);

    uint32_t i = raft_configuration_find(&r->configuration, id);
    if (i == r->configuration.count) return 0;

    /* Count only committed entries. A later leader may legitimately remove the others from the member's log. */
    raft_index match = r->members[i].progress.match_index;
    return match < r->commit_index ? match : r->commit_index;
}

void raft_status_read(const struct raft *r, struct raft_status *ret)
{
    *ret = (struct raft_status){
        .role = r->role,
        .term = r->hard_state.term,
        .vote = r->hard_state.vote,
        .leader = r->leader,
        .base_index = r->log.base_index,
        .last_index = r->log.last_index,
        .commit = r->commit_index,
        .durable_index = r->persists.durable_index,
        .validated_index = r->validated,
        .writable = raft_lead_established(r) && r->transfer.target == 0,
        .transferring = r->transfer.target != 0,
        .abstains = r->abstains,
        .installing = r->installing != 0,
        .configuration_index = r->configuration_index,
        .joint = raft_configuration_is_joint(&r->configuration),
        .append_entries_inflight_max = r->append_entries_inflight_max,
    };
    if (r->role != RAFT_LEADER) return;

    for (uint32_t i = 0; i < r->configuration.count; i++) {
        const struct progress *p = &r->members[i].progress;
        if (r->configuration.members[i].id == r->options.self) continue;

        uint32_t at = ret->peer_count++;
        ret->peers[at].id = r->configuration.members[i].id;
        ret->peers[at].role = r->configuration.members[i].role;
        ret->peers[at].priority = r->configuration.members[i].priority;
        ret->peers[at].caught_up = raft_lead_is_caught_up(r, i);
        ret->peers[at].match = p->match_index;
        ret->peers[at].next = p->next_index;
        ret->peers[at].inflight_appends = p->window_count;
        ret->peers[at].inflight_bytes = p->window_bytes;
        ret->peers[at].recently_active = !raft_lead_is_silent(r, p);
        ret->peers[at].heard = raft_lead_hears(r, ret->peers[at].id);
        ret->peers[at].state = raft_install_needed(r, p) ? RAFT_PROGRESS_SNAPSHOT : p->state;
    }
}

static void check_read_tickets(const struct raft *r)
{
    const struct reads *reads = &r->reads;
    lk_assert(reads->joined <= reads->newest);
    lk_assert(reads->ready <= reads->joined && reads->failed <= reads->joined);

    if (reads->running_count == 0) {
        lk_assert(reads->joined == reads->ready || reads->joined == reads->failed);
        return;
    }

    /* Reads join a round only after an entry of the leader's term is committed (R5). */
    lk_assert(raft_lead_established(r));
    lk_assert(reads->running[reads->running_count - 1].number <= r->round);
    lk_assert(reads->running[0].index >= r->term_first_index);
}

/* Checks that the queued replies reveal only a durable term (R1) and a durable vote (R7). */
static void check_replies(const struct raft *r)
{
    const struct raft_hard_state *durable = &r->persists.durable;
    for (uint32_t i = 0; i < r->reply_count; i++) {
        const struct raft_message *m = &r->replies[i];
        lk_assert(m->term <= durable->term);
        if (m->type != RAFT_REQUEST_VOTE_RESPONSE || !m->as.vote_response.granted) continue;
        lk_assert(durable->term > m->term || durable->vote == m->to);
    }
}

static void check_leader_state(const struct raft *r)
{
    /* The leader's vote for itself is durable (R7). */
    lk_assert(r->persists.durable.term == r->hard_state.term && r->persists.durable.vote == r->options.self);
    lk_assert(r->validated == 0);

    /* The leader has moved the commit index only to entries of its own term (R4). */
    lk_assert(r->commit_index == r->commit_floor || raft_log_term_at(&r->log, r->commit_index) == r->hard_state.term);
    lk_assert(r->uncommitted_bytes == raft_lead_bytes_of(r, r->commit_index + 1, r->log.last_index));

    for (uint32_t i = 0; i < r->configuration.count; i++) {
        const struct progress *p = &r->members[i].progress;
        if (r->configuration.members[i].id == r->options.self) continue;

        raft_progress_check(p, r->log.last_index);
        lk_assert(p->first_round <= r->round && p->round <= r->round);

        /* Only acks from the peer's current membership have been counted (R11). */
        if (p->round != 0 || p->match_index != 0) lk_assert(p->round >= p->first_round);
    }

    /* Only a voter can take over (T15). */
    if (r->transfer.target != 0)
        lk_assert(raft_configuration_votes_in(&r->configuration, r->transfer.target, RAFT_NEW));
}

void raft_check(const struct raft *r)
{
    raft_log_check(&r->log);
    raft_persists_check(&r->persists, r->log.last_index);
    check_read_tickets(r);
    check_replies(r);
    raft_membership_check(r);

    lk_assert(r->hard_state.term >= r->persists.handed.term);
    lk_assert(raft_log_last_term(&r->log) <= r->hard_state.term);
    lk_assert(r->log.base_index <= r->commit_index && r->commit_index <= r->log.last_index);
    lk_assert(r->commit_floor <= r->commit_index);
    lk_assert(r->validated <= r->log.last_index);

    if (r->installing != 0) lk_assert(r->role == RAFT_FOLLOWER && r->installing > r->commit_index);
    lk_assert((r->role == RAFT_LEADER) == (r->leader == r->options.self));
    if (r->grant_to != 0) lk_assert(r->hard_state.vote == r->grant_to);

    /* A node with an unreliable disk neither leads nor votes (J7, R8). A node that declines leadership never
     * campaigns, but may still be handing over (M5). */
    if (r->abstains) lk_assert(r->role == RAFT_FOLLOWER && r->grant_to == 0);
    if (r->declines_leadership) lk_assert(r->role == RAFT_FOLLOWER || r->role == RAFT_LEADER);
    if (r->disk_failed) lk_assert(r->role == RAFT_FOLLOWER && r->grant_to == 0 && r->reply_count == 0);

    switch (r->role) {
    case RAFT_FOLLOWER: break;
    case RAFT_PRECANDIDATE: lk_assert(r->leader == 0); break;
    case RAFT_CANDIDATE: lk_assert(r->leader == 0 && r->hard_state.vote == r->options.self); break;
    case RAFT_LEADER: check_leader_state(r); break;
    }

    if (r->role == RAFT_LEADER) return;

    /* Within this term, a follower has committed only validated entries (R3). */
    lk_assert(r->commit_index <= r->commit_floor || r->commit_index <= r->validated);
    lk_assert(r->transfer.target == 0 && r->reads.joined == r->reads.newest);
}
