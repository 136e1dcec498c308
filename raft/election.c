/* SPDX-License-Identifier: Apache-2.0 */
/* election.c - leader election, roles and terms: PreVote, RequestVote, CheckQuorum.
 * Thread: the core's. Owns: role, hard state, leader, election timers.
 *
 * An election has two rounds. A "precandidate" first asks whether the voters would vote for it, without changing any
 * term. Only with a majority does it become a candidate, raise its term and ask for real votes. A node that cannot win
 * therefore disturbs nobody. The term and the vote together are the "hard state". r->hard_state is the current value,
 * and r->persists.durable is the value on disk, which lags behind because writes are asynchronous.
 *
 *   FOLLOWER, PRECANDIDATE, CANDIDATE -> PRECANDIDATE: a voter heard no leader for a timeout, or its leader hung up and
 *                                                      sent nothing more [pre_vote_start]
 *   PRECANDIDATE -> CANDIDATE: a majority would vote for this node [raft_campaign]
 *   PRECANDIDATE -> FOLLOWER: in a failover, a voter with an earlier turn asks [give_up_turn]
 *   FOLLOWER -> CANDIDATE: the leader hands over [raft_campaign, transfer]
 *   CANDIDATE -> LEADER: a majority has voted for this node, and its own vote is durable [become_leader]
 *   LEADER -> FOLLOWER: no majority heard for a timeout [check_quorum]
 *   any -> FOLLOWER: a higher term, or a message from this term's leader [raft_become_follower]
 *
 * - A node votes once per term, and keeps that vote when its role changes or a pre-vote starts (T1). A vote is sent or
 *   counted only when it is durable, so that a restart cannot lead to a second vote (R7).
 * - A pre-vote changes neither the term nor the vote of the receiver, and outside a failover no timer (T6). It compares
 *   logs like a real vote (T8, T9). Pre-vote messages carry the durable term, so they never wait for the disk.
 * - A leader rejects candidates, and so does a node that has heard a leader within the minimum election timeout. A node
 *   that returns from a partition therefore cannot depose a working leader (thesis 4.2.3; T5, T12). The exceptions are
 *   a request from that leader itself (T4), and from the target of a transfer.
 * - With lease reads, the leader relies on these rejections: they are a promise that lasts for the minimum election
 *   timeout by our clock, even if the connection closes.
 * - A failover begins when the leader hangs up, or has been silent for the minimum election timeout. It ends when a
 *   leader is heard, or after another such timeout. During a failover, the voters campaign in a fixed order ("turns")
 *   instead of after random timeouts. If only this node has lost the leader, the other nodes still reject it.
 * - An election takes two disk writes and a round trip, which may exceed the configured timeout. So the timeout doubles
 *   with each campaign that times out, and excludes the node's own write (R13).
 * - Requests are answered even if the sender is not a known voter, because it may have joined without our knowledge
 *   (T11). Responses count only from the voters of our configuration (T12).
 * Source: thesis 3.4, 4.2.3, 9.6; etcd raft. */
#include "raft/internal.h"

enum { TURNS_PER_HEARTBEAT = 16 };

/* The election restriction (paper 5.4.1; thesis 3.6.1): whether the candidate's log is at least as up-to-date as
 * ours. */
static bool is_up_to_date(const struct raft *r, const struct raft_request_vote *vote)
{
    raft_term ours = raft_log_last_term(&r->log);
    if (vote->last_term != ours) return vote->last_term > ours;
    return vote->last_index >= r->log.last_index;
}

/* Whether a promise for lease reads forbids a vote for `asker`. Only time ends a promise. */
static bool has_promised_others(const struct raft *r, raft_member asker)
{
    return r->now_ns < r->promise_ns && asker != r->last_leader;
}

/* Whether a failover is in progress. r->failover_ns is the time at which it begins; each message from the leader
 * pushes that time into the future. */
static bool is_failover(const struct raft *r)
{
    return r->failover_ns != 0 && r->now_ns >= r->failover_ns &&
           r->now_ns - r->failover_ns < r->options.election_timeout_ns_min;
}

/* Whether this node is still loyal to a leader other than `asker`, and must therefore reject the asker's campaign. */
static bool has_leader_apart_from(const struct raft *r, raft_member asker)
{
    if (r->role == RAFT_LEADER || has_promised_others(r, asker)) return true;
    if (r->leader == 0 || r->leader == asker) return false;
    return r->now_ns < r->failover_ns;
}

static uint8_t priority_of(const struct raft *r, raft_member id)
{
    uint32_t i = raft_configuration_find(&r->configuration, id);
    return i < r->configuration.count ? r->configuration.members[i].priority : 0;
}

/* Whether any voter has a higher priority than this node. */
static bool is_outranked(const struct raft *r)
{
    uint8_t ours = priority_of(r, r->options.self);
    for (uint32_t i = 0; i < r->configuration.count; i++)
        if (r->configuration.members[i].role != RAFT_LEARNER && r->configuration.members[i].priority > ours)
            return true;
    return false;
}

static uint64_t election_timeout_ns(const struct raft *r)
{
    return r->backoff_ns != 0 ? r->backoff_ns : r->options.election_timeout_ns_min;
}

/* Draws a timeout from [T, 2T), or from [2T, 3T) if any voter has a higher priority. T is timeout_ns. */
static void set_election_timer(struct raft *r, uint64_t timeout_ns)
{
    uint64_t handicap_ns = is_outranked(r) ? timeout_ns : 0;
    uint64_t jitter_ns = random_below(&r->random, timeout_ns);

    r->election_deadline_ns = r->now_ns + timeout_ns + handicap_ns + jitter_ns;
}

/* Uses the configured timeout, unless this node has backed off (R13). */
static void restart_election_timer(struct raft *r)
{
    set_election_timer(r, election_timeout_ns(r));
}

void raft_election_open(struct raft *r, uint64_t promise_ns)
{
    random_seed(&r->random, r->options.random_seed);
    restart_election_timer(r);

    /* The previous process may have promised its vote to a leader that still serves lease reads. That leader is not
     * recorded, so vote for nobody until any such promise has expired. */
    uint64_t longest_ns = r->options.lease_ns != 0 ? 2 * r->options.election_timeout_ns_min : 0;
    r->promise_ns = r->now_ns + (promise_ns > longest_ns ? promise_ns : longest_ns);
    r->election_deadline_ns += promise_ns; /* campaigning would break the promise, too */
}

/* Whether a majority has granted its vote. A grant counts as the value 1, so that the quorum function for indexes
 * also handles votes, including the two majorities of a joint configuration. */
static bool is_majority_granted(const struct raft *r)
{
    uint64_t granted[RAFT_MEMBERS_MAX];
    for (uint32_t i = 0; i < r->configuration.count; i++) granted[i] = r->members[i].vote == VOTE_GRANTED;
    return raft_quorum_reached(&r->configuration, granted) == 1;
}

bool raft_may_campaign(const struct raft *r)
{
    if (r->hard_state.term == RAFT_NUMBER_MAX) return false; /* R12: there is no higher term */
    if (r->abstains || r->declines_leadership) return false;

    /* A snapshot is about to replace both the log and the configuration (T13, T40). */
    if (r->installing != 0) return false;

    /* A leaving voter campaigns until it knows that its removal is committed: it may be the only voter with that entry
     * (thesis 4.2.2). */
    bool voter =
        raft_configuration_is_voter(&r->configuration, r->options.self) ||
        (!raft_membership_is_committed(r) && raft_configuration_is_voter(&r->configuration_before, r->options.self));
    if (!voter) return false;

    /* A leader needs a free term run for the first entry of its term. */
    return raft_log_has_space(&r->log, r->hard_state.term + 1);
}

/* The interval between the campaigns of two consecutive voters in a failover. Never 0. */
static uint64_t turn_ns(const struct raft *r)
{
    return 1 + r->options.heartbeat_ns / TURNS_PER_HEARTBEAT;
}

/* In a failover, the voters notice the leader's loss at different times, so requests are repeated in every turn. */
static void ask_again_later(struct raft *r)
{
    r->ask_again_ns = r->now_ns + (is_failover(r) ? turn_ns(r) : r->options.heartbeat_ns);
}

/* Forgets the responses to the previous campaign. raft_election_take() sends the requests. */
static void ask_all_voters(struct raft *r)
{
    for (uint32_t i = 0; i < r->configuration.count; i++) {
        bool ask =
            r->configuration.members[i].role != RAFT_LEARNER && r->configuration.members[i].id != r->options.self;
        r->members[i].vote = ask ? VOTE_ASK : VOTE_NOT_ASKED;
    }

    ask_again_later(r);
}

static void grant_own_vote(struct raft *r)
{
    /* A voter that is being removed may campaign, but has no vote in the new configuration. */
    uint32_t i = raft_configuration_find(&r->configuration, r->options.self);
    if (i < r->configuration.count) r->members[i].vote = VOTE_GRANTED;
}

/* Enters a higher term, with a vote for `vote` (0 = none yet). The change becomes durable later. */
static void set_term(struct raft *r, raft_term term, raft_member vote)
{
    lk_assert(term > r->hard_state.term);
    lk_assert(term - r->hard_state.term <= RAFT_TERM_RISE_MAX); /* terms rise in bounded steps (R12) */

    r->hard_state = (struct raft_hard_state){.term = term, .vote = vote};
    r->commit_floor = r->commit_index;

    /* These were about the previous term's leader or candidate. In particular, the next leader may overwrite entries
     * that the previous leader has validated (R2). */
    r->validated = 0;
    r->ack = (struct ack_due){0};
    r->grant_to = 0;

    r->must_take = true;
    r->hard_state_ns = r->now_ns;
}

/* Changes the role or the known leader (0 = none). The caller must then take the effects before the next event. */
static void set_role(struct raft *r, enum raft_role role, raft_member leader)
{
    if (r->role == role && r->leader == leader) return;

    /* A former leader can no longer confirm its pending reads, or complete a transfer. */
    if (r->role == RAFT_LEADER) {
        r->commit_floor = r->commit_index;
        raft_read_fail_all(r);
        raft_transfer_end(r, -1);
    }

    if (r->role != role) {
        r->role = role;
        restart_election_timer(r);
    }

    r->leader = leader;
    r->must_take = true;
}

void raft_become_follower(struct raft *r, raft_term term, raft_member leader)
{
    lk_assert(term >= r->hard_state.term);

    if (term > r->hard_state.term) {
        raft_transfer_end(r, 1); /* a higher term ends the transfer */
        set_term(r, term, 0);
    }

    set_role(r, RAFT_FOLLOWER, leader);
}

static void become_leader(struct raft *r)
{
    lk_assert(r->role == RAFT_CANDIDATE);
    lk_assert(r->persists.durable.term == r->hard_state.term && r->persists.durable.vote == r->options.self);

    set_role(r, RAFT_LEADER, r->options.self);
    r->backoff_ns = 0;

    /* Postpone the first CheckQuorum by as long as the votes took. On slow disks the first acks take just as long,
     * and the new leader would otherwise step down before they arrive (R13). */
    uint64_t votes_took_ns = r->now_ns - r->hard_state_ns;
    r->quorum_due_ns = r->now_ns + r->options.election_timeout_ns_min + votes_took_ns;
    raft_lead_start(r);
}

/* Advances the campaign if it has a majority: from the pre-vote to the election, or from the election to leadership. */
static void count_votes(struct raft *r)
{
    if (!is_majority_granted(r)) return;

    if (r->role == RAFT_PRECANDIDATE)
        raft_campaign(r, false);
    else
        become_leader(r);
}

/* Starts a real election. The node's own vote is counted later, in raft_election_persisted() (R7). */
void raft_campaign(struct raft *r, bool transfer)
{
    set_term(r, r->hard_state.term + 1, r->options.self);
    set_role(r, RAFT_CANDIDATE, 0);
    restart_election_timer(r);

    r->campaign_transfer = transfer;
    ask_all_voters(r);
}

static void pre_vote_start(struct raft *r)
{
    /* The previous campaign timed out, perhaps because disks or the network are slower than the timeout (R13). */
    if (r->role == RAFT_CANDIDATE) r->backoff_ns = raft_timeout_limit(r, 2 * election_timeout_ns(r));

    set_role(r, RAFT_PRECANDIDATE, 0); /* this node forgets its leader (T5) */
    restart_election_timer(r);
    ask_all_voters(r);

    grant_own_vote(r);
    count_votes(r); /* a single voter is its own majority */
}

/* Returns how many voters campaign before `id` in a failover. They go by priority, then in the configuration's order
 * from the lost leader on. */
static uint32_t turn_of(const struct raft *r, raft_member id)
{
    const struct raft_configuration *c = &r->configuration;
    uint32_t leader = raft_configuration_find(c, r->last_leader);
    uint8_t priority = priority_of(r, id);

    uint32_t voters_before = 0;
    bool is_after = false; /* the walk has reached `id` */
    for (uint32_t k = 1; k <= c->count; k++) {
        uint32_t i = (leader + k) % c->count;
        if (c->members[i].id == id) is_after = true;
        if (c->members[i].role == RAFT_LEARNER || i == leader) continue;

        bool wins_tie = c->members[i].priority == priority && !is_after;
        if (c->members[i].priority > priority || wins_tie) voters_before++;
    }

    return voters_before;
}

/* Brings the next pre-vote forward to this voter's turn. The first turn begins after pause_ns. */
static void await_turn(struct raft *r, uint64_t pause_ns)
{
    uint64_t due_ns = r->now_ns + pause_ns + turn_of(r, r->options.self) * turn_ns(r);
    if (due_ns < r->election_deadline_ns) r->election_deadline_ns = due_ns;
}

/* Another voter campaigns, and a second campaign would split the votes. The new timeout counts from the start of the
 * failover, or a voter that hears no answers would postpone it with each repeated request. */
static void give_up_turn(struct raft *r)
{
    if (r->role == RAFT_PRECANDIDATE) set_role(r, RAFT_FOLLOWER, 0);
    restart_election_timer(r);
    r->election_deadline_ns -= r->now_ns - r->failover_ns;
}

/* Whether so many voters have refused that this candidate cannot win without the lost leader. */
static bool is_defeated(const struct raft *r)
{
    uint64_t may_grant[RAFT_MEMBERS_MAX];
    for (uint32_t i = 0; i < r->configuration.count; i++)
        may_grant[i] = r->members[i].vote != VOTE_REFUSED && r->configuration.members[i].id != r->last_leader;
    return raft_quorum_reached(&r->configuration, may_grant) == 0;
}

/* Queues an answer with the durable term. A granted vote must be durable; a granted pre-vote promises nothing. */
static void answer_vote_request(struct raft *r, const struct raft_message *m, enum raft_message_type type, bool granted)
{
    struct raft_message out = raft_message_to(r, m->from, type);
    out.term = r->persists.durable.term;
    out.as.vote_response =
        (struct raft_request_vote_response){.campaign_term = m->as.vote.campaign_term, .granted = granted};

    raft_reply(r, &out);
}

/* Handles PreVote (thesis 9.6): tells the sender whether this node would vote for it. */
void raft_handle_pre_vote(struct raft *r, const struct raft_message *m)
{
    /* Reject while our own vote is still being written. An election is under way then, and on slow disks each new
     * campaign would abort the previous one before it can finish (R13). */
    bool is_voting = r->hard_state.vote != 0 && !raft_hard_state_is_durable(r);
    bool granted = m->as.vote.campaign_term > r->hard_state.term && is_up_to_date(r, &m->as.vote) &&
                   !has_leader_apart_from(r, m->from) && !r->abstains && !is_voting;

    answer_vote_request(r, m, RAFT_PRE_VOTE_RESPONSE, granted);
    if (!granted || !is_failover(r)) return;

    /* Leave the election to the sender, so that the votes are not split. If two precandidates grant each other's
     * requests, only one may yield: the one with the later turn. */
    if (r->role != RAFT_PRECANDIDATE || turn_of(r, m->from) < turn_of(r, r->options.self)) give_up_turn(r);
}

/* Handles RequestVote (paper 5.2, 5.4.1 and figure 2; thesis 3.4): grants one vote per term, to a candidate whose log
 * is up-to-date. A node that hears a leader ignores the request (thesis 4.2.3). */
void raft_handle_request_vote(struct raft *r, const struct raft_message *m)
{
    /* Return before adopting the term: the higher term alone would depose the leader. */
    if (!m->as.vote.transfer && has_promised_others(r, m->from)) return;
    if (m->term > r->hard_state.term) {
        if (!m->as.vote.transfer && has_leader_apart_from(r, m->from)) return;
        raft_become_follower(r, m->term, 0);
        if (is_failover(r)) give_up_turn(r); /* a majority would vote for the candidate, even if this node does not */
    }

    /* A repeated request is granted again, because the first response may have been lost (T10). */
    bool is_repeated = r->hard_state.vote == m->from;
    bool is_undecided = r->hard_state.vote == 0 && r->leader == 0;
    bool may = m->term == r->hard_state.term && (is_repeated || is_undecided);
    if (may && !r->abstains && is_up_to_date(r, &m->as.vote)) {
        if (r->hard_state.vote == 0) {
            set_role(r, RAFT_FOLLOWER, 0);
            r->hard_state.vote = m->from;
            r->hard_state_ns = r->now_ns;
        }
        restart_election_timer(r);

        if (r->persists.durable.term == r->hard_state.term && r->persists.durable.vote == m->from)
            answer_vote_request(r, m, RAFT_REQUEST_VOTE_RESPONSE, true);
        else
            r->grant_to = m->from; /* R7: raft_election_persisted() answers when the vote is durable */
    } else if (r->persists.durable.term >= m->term) {
        /* Even a rejection carries a term, which must be durable (R1). If ours is not, stay silent: the candidate
         * will ask again. */
        answer_vote_request(r, m, RAFT_REQUEST_VOTE_RESPONSE, false);
    }
}

/* The term that the current campaign is about. A precandidate asks about the next term without entering it. */
static raft_term campaign_term(const struct raft *r)
{
    return r->role == RAFT_PRECANDIDATE ? r->hard_state.term + 1 : r->hard_state.term;
}

/* Adopts a higher term without a sign of a leader or a candidate. A precandidate has already waited out its backoff,
 * and its pre-vote has failed only because its term was outdated. So it asks again after the configured timeout.
 * Otherwise each step towards a distant term (R12) would cost a whole backoff, with no election to protect. */
static void catch_up_to_term(struct raft *r, raft_term term)
{
    bool has_waited_out_backoff = r->role == RAFT_PRECANDIDATE && r->backoff_ns != 0;

    raft_become_follower(r, term, 0);
    if (has_waited_out_backoff) set_election_timer(r, r->options.election_timeout_ns_min);
}

/* Handles RequestVoteResponse and PreVoteResponse (paper 5.2; thesis 3.4, 9.6): counts the vote. */
void raft_handle_vote_response(struct raft *r, const struct raft_message *m)
{
    /* This is how a node with an outdated term catches up, although its pre-votes are rejected (T3). */
    if (m->term > r->hard_state.term) {
        catch_up_to_term(r, m->term);
        return;
    }

    bool pre = m->type == RAFT_PRE_VOTE_RESPONSE;

    if (r->role != (pre ? RAFT_PRECANDIDATE : RAFT_CANDIDATE)) return;
    if (m->as.vote_response.campaign_term != campaign_term(r)) return;  /* an answer to an older campaign (T2) */
    if (!pre && r->persists.durable.term != r->hard_state.term) return; /* this node has not asked yet */

    uint32_t i = raft_configuration_find(&r->configuration, m->from);
    if (i == r->configuration.count) return;
    r->members[i].vote = m->as.vote_response.granted ? VOTE_GRANTED : VOTE_REFUSED;

    /* The lost leader is back and votes, so is_defeated() must not count it out. */
    if (m->from == r->last_leader && m->as.vote_response.granted) r->failover_ns = 0;

    /* Either the votes are split, and the voters retry in turns; or a rival has won, and is heard during the pause. */
    if (!pre && is_failover(r) && is_defeated(r)) await_turn(r, turn_ns(r));

    count_votes(r);
}

/* Handles a message that was rejected because its term is too far above ours (R12).
 *
 * Most such messages are forged or corrupt. But if this node is new or was away for a long time, the two nodes would
 * reject each other forever. So our term rises by one step if this node hears no leader, or if it leads and the
 * sender is a member that does not answer. Raising the term promises nothing, so it is always safe. */
void raft_election_far_term(struct raft *r, raft_member from)
{
    bool is_member = raft_configuration_find(&r->configuration, from) < r->configuration.count;
    bool rises = r->role == RAFT_LEADER ? is_member && !raft_lead_hears(r, from) : !has_leader_apart_from(r, 0);

    if (rises) catch_up_to_term(r, r->hard_state.term + RAFT_TERM_RISE_MAX);
}

/* Records a sign of life from r->leader, which postpones the next election. */
void raft_election_hear_leader(struct raft *r)
{
    r->failover_ns = r->now_ns + r->options.election_timeout_ns_min;

    /* Never shorten a promise: the one made at startup may last longer. */
    uint64_t promise_ns = r->options.lease_ns != 0 ? r->now_ns + r->options.election_timeout_ns_min : 0;
    if (r->promise_ns < promise_ns) r->promise_ns = promise_ns;

    r->last_leader = r->leader;
    r->backoff_ns = 0;

    /* The term has a winner, so a pending vote for another candidate need not be sent. */
    if (r->grant_to != r->leader) r->grant_to = 0;

    r->election_deadline_ns = r->failover_ns + turn_of(r, r->options.self) * turn_ns(r);
}

/* A closed connection usually means that the leader's process has died, so the failover starts without waiting for
 * the timeout. If the leader is alive, the other voters reject our pre-vote. */
void raft_election_hangup(struct raft *r, raft_member from)
{
    if (r->role != RAFT_FOLLOWER || r->leader == 0 || r->leader != from) return;
    if (r->options.lease_ns != 0) return; /* the leader may be alive and rely on our promise for lease reads */

    r->failover_ns = r->now_ns;
    if (raft_may_campaign(r)) await_turn(r, 0);
}

/* CheckQuorum: a leader without answers from a majority steps down, because there may be a newer leader (thesis
 * 6.2). */
static void check_quorum(struct raft *r)
{
    uint64_t heard[RAFT_MEMBERS_MAX];
    for (uint32_t i = 0; i < r->configuration.count; i++)
        heard[i] = r->configuration.members[i].id == r->options.self ? r->now_ns : r->members[i].progress.heard_ns;
    uint64_t quorum_heard_ns = raft_quorum_reached(&r->configuration, heard);

    if (r->now_ns - quorum_heard_ns >= r->options.election_timeout_ns_min)
        raft_become_follower(r, r->hard_state.term, 0);
    else
        r->quorum_due_ns = quorum_heard_ns + r->options.election_timeout_ns_min;
}

/* Handles the passage of time: a leader checks its quorum, and any other node starts a campaign or repeats its
 * requests. */
void raft_election_time(struct raft *r)
{
    if (r->role == RAFT_LEADER) {
        if (r->now_ns >= r->quorum_due_ns) check_quorum(r);
        return;
    }

    if (r->now_ns >= r->election_deadline_ns) {
        /* Do not campaign while the hard state is being written. That would only queue another write behind the
         * running one (R13). */
        if (raft_may_campaign(r) && raft_hard_state_is_durable(r)) {
            pre_vote_start(r);
            return;
        }

        if (r->role == RAFT_FOLLOWER) set_role(r, RAFT_FOLLOWER, 0); /* learners forget a silent leader, too */
        restart_election_timer(r);
    }

    if (r->role != RAFT_FOLLOWER && r->now_ns >= r->ask_again_ns) {
        /* Repeat unanswered requests. A rejected vote is final for its term, but a rejected pre-vote is repeated
         * too: the voter may have lost its leader since. */
        for (uint32_t i = 0; i < r->configuration.count; i++) {
            bool may_reconsider = r->members[i].vote == VOTE_REFUSED && r->role == RAFT_PRECANDIDATE;
            if (r->members[i].vote == VOTE_ASKED || may_reconsider) r->members[i].vote = VOTE_ASK;
        }

        ask_again_later(r);
    }
}

/* Excludes this node's own disk write from the election timeout (R13). The write also predicts how long the other
 * voters will need: their disks are usually similar, and may have to finish another write first. */
static void allow_for_write(struct raft *r, uint64_t write_ns)
{
    uint64_t needed_ns = raft_timeout_limit(r, 2 * write_ns);

    if (needed_ns > election_timeout_ns(r)) {
        r->backoff_ns = needed_ns;
        restart_election_timer(r);
    } else {
        r->election_deadline_ns += raft_timeout_limit(r, write_ns);
    }
}

/* Continues the part of an election that was waiting for the hard state to become durable. */
void raft_election_persisted(struct raft *r)
{
    if (r->leader == 0) allow_for_write(r, r->now_ns - r->hard_state_ns);
    r->hard_state_ns = r->now_ns;

    /* The vote now survives a restart, so it can be sent or counted (R7). */
    if (r->grant_to != 0 && r->persists.durable.vote == r->grant_to) {
        struct raft_message m = raft_message_to(r, r->grant_to, RAFT_REQUEST_VOTE_RESPONSE);
        m.as.vote_response = (struct raft_request_vote_response){.campaign_term = r->hard_state.term, .granted = true};
        raft_reply(r, &m);
        r->grant_to = 0;
    }

    if (r->role == RAFT_CANDIDATE && r->persists.durable.vote == r->options.self) {
        grant_own_vote(r);
        count_votes(r);
    }
}

/* Sends the PreVote or RequestVote messages that are due. */
void raft_election_take(struct raft *r, struct raft_effects *fx)
{
    if (r->role != RAFT_PRECANDIDATE && r->role != RAFT_CANDIDATE) return;

    bool pre = r->role == RAFT_PRECANDIDATE;
    if (!pre && r->persists.durable.term != r->hard_state.term)
        return; /* R1: the requests wait until our term is durable */

    for (uint32_t i = 0; i < r->configuration.count; i++) {
        if (r->members[i].vote != VOTE_ASK) continue;

        struct raft_message m =
            raft_message_to(r, r->configuration.members[i].id, pre ? RAFT_PRE_VOTE : RAFT_REQUEST_VOTE);
        m.term = r->persists.durable.term;
        m.as.vote = (struct raft_request_vote){
            .campaign_term = campaign_term(r),
            .last_index = r->log.last_index,
            .last_term = raft_log_last_term(&r->log),
            .transfer = !pre && r->campaign_transfer,
        };

        raft_emit(fx, &m);
        r->members[i].vote = VOTE_ASKED;
    }
}

uint64_t raft_election_deadline(const struct raft *r)
{
    if (r->role == RAFT_LEADER) return r->quorum_due_ns;
    if (r->role == RAFT_FOLLOWER || r->election_deadline_ns < r->ask_again_ns) return r->election_deadline_ns;
    return r->ask_again_ns;
}
