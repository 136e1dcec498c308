/* SPDX-License-Identifier: Apache-2.0 */
/* internal.h - the core's state, and the functions that its files share. Private to raft/.
 * Thread: the core's.
 *
 * README.md lists the files with their tasks. The functions below are grouped by file. */
#ifndef LOCKSTEP_RAFT_INTERNAL_H
#define LOCKSTEP_RAFT_INTERNAL_H

#include "base/assert.h"
#include "base/random.h"
#include "lockstep/errors.h"
#include "raft/log.h"
#include "raft/persist.h"
#include "raft/progress.h"
#include "raft/quorum.h"
#include "raft/raft.h"

enum {
    REPLIES_MAX = 2 * RAFT_MEMBERS_MAX, /* replies that wait for the next take */
    REPLIES_PER_STEP_MAX = 2,
    READ_ROUNDS_MAX = 8,
    TIMEOUT_FACTOR_MAX = 16, /* a timeout grows to at most this many times the configured one (R13) */
    LEASE_ROUNDS = 64,       /* the number of rounds with a known start time; older rounds grant no lease */
};

/* The highest valid term and index. A higher number is corruption. Sums of a few valid numbers fit into 64 bits. */
#define RAFT_NUMBER_MAX (UINT64_MAX / 4)

enum vote_answer {
    VOTE_NOT_ASKED,
    VOTE_ASK,   /* the request is sent with the next take */
    VOTE_ASKED, /* the request was sent, and not answered yet */
    VOTE_GRANTED,
    VOTE_REFUSED,
};

struct member {
    struct progress progress; /* valid while this node leads */
    uint8_t vote;             /* enum vote_answer, valid during a campaign */
};

/* The contents of the next ack to the leader. Set to zero when a new term begins. */
struct ack_due {
    bool due;
    bool rejected, full;
    raft_index rejected_index, hint_index;
    raft_term hint_term;
    uint64_t round;              /* the newest round that this leader has sent; kept after the ack */
    uint64_t receiving_since_ns; /* when the first entries since the previous ack began to arrive; 0 = none have */
};

/* Linearizable reads. A read waits for a heartbeat round that begins after the read came. Several rounds with reads run
 * at a time, so that a read waits for little more than one round trip.
 *   ready: tickets 1 to ready | in the running rounds: to joined | waiting for the next round: to newest */
struct reads {
    uint64_t newest; /* the last ticket */
    uint64_t joined; /* reads up to this ticket are answered, have failed, or are in a running round */
    uint64_t ready, failed;
    raft_index ready_index;
    struct read_round {
        uint64_t number, last_ticket;
        raft_index index;
    } running[READ_ROUNDS_MAX]; /* the oldest first */
    uint32_t running_count;
    uint64_t round_trip_ns;         /* of the round with reads that was confirmed last */
    uint64_t sent_ns[LEASE_ROUNDS]; /* when round k began, at index k % LEASE_ROUNDS */
    bool lease_over;                /* this leader has sent TimeoutNow: no more leases in this term */
};

/* How long this leader needs to commit an entry. One entry is timed at a time. */
struct commit_timing {
    raft_index index; /* the entry that is being timed; 0 = none */
    uint64_t proposed_ns;
    uint64_t latency_ns; /* of the entry that was timed last */
    uint64_t lasting_ns; /* the shorter of the last two latencies, which a single stall does not raise */
};

struct transfer {
    raft_member target; /* 0 = no transfer is running */
    uint64_t deadline_ns;
    bool asked;       /* TimeoutNow was sent, or leaves with the next take */
    bool ask_due;     /* send TimeoutNow with the next take */
    bool is_draining; /* TimeoutNow is held back */
    bool has_drained; /* TimeoutNow was held back once, and will not be again */
    int done;         /* raft_effects.transfer_done of the next take */
};

/* When the leader may next hand over to a voter with a higher priority. */
struct handover {
    uint64_t due_ns, wait_ns; /* the earliest time; and the pause after the next attempt */
};

struct raft {
    struct raft_options options;
    uint64_t now_ns; /* the newest time of any event */
    struct random random;
    bool disk_failed;
    bool abstains;                         /* RAFT_EVENT_ABSTAIN */
    bool declines_leadership;              /* RAFT_EVENT_DECLINE_LEADERSHIP */
    raft_member avoided[RAFT_MEMBERS_MAX]; /* RAFT_EVENT_AVOID */

    enum raft_role role;
    struct raft_hard_state hard_state; /* current; only persists.durable may be promised to peers */
    raft_member leader;
    raft_member last_leader;       /* the leader that was heard last, append headers included; 0 = none yet */
    uint64_t failover_ns;          /* when last_leader counts as lost, by hang-up or silence; 0 = no failover */
    uint64_t promise_ns;           /* with leases, this node votes only for last_leader until then (R5) */
    uint64_t election_deadline_ns; /* when a follower or candidate starts the next campaign */
    uint64_t ask_again_ns;         /* when a candidate repeats unanswered requests */
    uint64_t backoff_ns;           /* the grown election timeout, until a leader is known (R13); 0 = it has not grown */
    uint64_t hard_state_ns;        /* when the hard state last changed, or became durable */
    bool campaign_transfer;        /* the leader asked for this campaign */
    raft_member grant_to;          /* the candidate that gets our vote once the vote is durable; 0 = none */

    struct raft_log log;
    struct raft_persists persists;
    raft_index commit_index; /* the paper's commitIndex */
    raft_index commit_floor; /* the commit index when this term began, or when our leadership ended */

    /* while following */
    raft_index validated; /* the last entry that this term's leader has shown to match (R2); 0 = none yet */
    struct ack_due ack;
    raft_index installing;     /* the snapshot between INSTALL and INSTALLED; 0 = none */
    raft_index install_commit; /* the highest commit index that an InstallSnapshot has named */

    /* while leading */
    raft_index term_first_index; /* this term's first entry; last_index + 1 until it is proposed */
    uint64_t heartbeat_due_ns;
    uint64_t quorum_due_ns; /* when to check next whether a majority was heard */
    uint64_t round;         /* the number of the newest heartbeat round; never reused */
    uint64_t uncommitted_bytes;
    raft_index recent_index, recent_next_index; /* last_index at the last two heartbeats, older first */
    uint64_t recent_due_ns;
    struct commit_timing commit_timing;
    struct reads reads;
    struct transfer transfer;
    struct handover handover;

    struct raft_configuration configuration, configuration_before; /* in force; previously in force (R6) */
    raft_index configuration_index, configuration_before_index;
    bool configuration_changed;              /* since the previous take */
    struct member members[RAFT_MEMBERS_MAX]; /* members[i] belongs to configuration.members[i] */
    uint32_t append_entries_inflight_max;

    /* for the next take */
    bool must_take;
    uint32_t reply_count;
    struct raft_message replies[REPLIES_MAX];
    struct {
        enum raft_role role;
        raft_term term;
        raft_member leader;
    } shown; /* as reported by the previous take */
};

/* send.c */
struct raft_message raft_message_to(const struct raft *r, raft_member to, enum raft_message_type type);
/* Queues a reply for the next take. The message's term must be durable. */
void raft_reply(struct raft *r, const struct raft_message *message);
void raft_emit(struct raft_effects *fx, const struct raft_message *message);

/* election.c */
/* Steps down, or follows a new leader. Roles and terms change only in election.c.
 * term    not below our term
 * leader  0 = not known */
void raft_become_follower(struct raft *r, raft_term term, raft_member leader);
void raft_campaign(struct raft *r, bool transfer);
/* Whether this node may campaign. Only voters do (T11). */
bool raft_may_campaign(const struct raft *r);
void raft_election_open(struct raft *r, uint64_t promise_ns);
void raft_handle_pre_vote(struct raft *r, const struct raft_message *m);
void raft_handle_request_vote(struct raft *r, const struct raft_message *m);
void raft_handle_vote_response(struct raft *r, const struct raft_message *m);
/* A message was rejected because its term is too far above ours. This may raise our own term (R12). */
void raft_election_far_term(struct raft *r, raft_member from);
void raft_election_hear_leader(struct raft *r);
void raft_election_hangup(struct raft *r, raft_member from);
void raft_election_time(struct raft *r);

/* Whether the current term and vote are on disk. */
static inline bool raft_hard_state_is_durable(const struct raft *r)
{
    return r->persists.durable.term == r->hard_state.term && r->persists.durable.vote == r->hard_state.vote;
}

/* The current term and vote have just become durable. */
void raft_election_persisted(struct raft *r);

/* Limits a timeout that has grown because the cluster is slow (R13). */
static inline uint64_t raft_timeout_limit(const struct raft *r, uint64_t timeout_ns)
{
    uint64_t timeout_ns_max = TIMEOUT_FACTOR_MAX * r->options.election_timeout_ns_min;
    return timeout_ns < timeout_ns_max ? timeout_ns : timeout_ns_max;
}

void raft_election_take(struct raft *r, struct raft_effects *fx);
uint64_t raft_election_deadline(const struct raft *r);

/* follower.c */
/* Follows the sender of m. The message's term is not below ours. Returns EPROTO if this term has another leader. */
int raft_follow(struct raft *r, const struct raft_message *m);
void raft_follow_round(struct raft *r, uint64_t round);
/* More bytes of an incomplete AppendEntries have arrived. */
void raft_follow_contact(struct raft *r, raft_member from, raft_term term);

/* Whether a leader's claim that our log matches at `index` contradicts the snapshot that is being installed. The
 * installation only began because our log does not match at the snapshot's last entry (T14). */
static inline bool raft_follow_contradicts_install(const struct raft *r, raft_index index)
{
    return r->installing != 0 && index >= r->installing;
}

/* This term's leader has shown that our log matches up to `index`. */
void raft_follow_validate(struct raft *r, raft_index index);
void raft_follow_commit(struct raft *r, raft_index leader_commit);

/* Returns the last entry that this term's leader may not contradict: the last committed or validated entry, or the
 * entry of the previous configuration. A replaced configuration is always committed, even if this node does not know
 * that. */
raft_index raft_follow_settled(const struct raft *r);
int raft_handle_append_entries(struct raft *r, const struct raft_event *event, struct raft_result *ret);
int raft_handle_heartbeat(struct raft *r, const struct raft_message *m);
void raft_follow_persisted(struct raft *r, raft_index durable_before);
void raft_follow_take(struct raft *r, struct raft_effects *fx);

/* replication.c */
void raft_lead_start(struct raft *r);
int raft_lead_propose(struct raft *r, raft_index index, uint32_t bytes, const struct raft_configuration *configuration);
/* members[i] has joined with the configuration entry at `index`. */
void raft_lead_add_member(struct raft *r, uint32_t i, raft_index index);
/* Whether the peer has sent nothing for an election timeout. */
bool raft_lead_is_silent(const struct raft *r, const struct progress *p);
/* Whether this member has answered this leader within an election timeout. False if `id` is not a member. */
bool raft_lead_hears(const struct raft *r, raft_member id);
void raft_lead_contact(struct raft *r, raft_member from, raft_term term);
/* Whether members[i] has stored all entries that our log had a heartbeat ago. */
bool raft_lead_is_caught_up(const struct raft *r, uint32_t i);
int raft_handle_append_entries_response(struct raft *r, const struct raft_message *m);
/* Returns the size of entries first..last in bytes. All of them are in the ring, because they were uncommitted until
 * now. */
uint64_t raft_lead_bytes_of(const struct raft *r, raft_index first, raft_index last);
void raft_lead_loaded(struct raft *r, const struct raft_event *event);
/* Raises the commit index to the last entry that is durable on a majority (R4). */
void raft_advance_commit_index(struct raft *r);
void raft_lead_take(struct raft *r, struct raft_effects *fx);
uint64_t raft_lead_deadline(const struct raft *r);
/* Whether this node leads and an entry of its term is committed (R5). */
bool raft_lead_established(const struct raft *r);

/* snapshot.c */
/* Whether this peer needs a snapshot, because the next entry for it is compacted. */
bool raft_install_needed(const struct raft *r, const struct progress *p);
void raft_send_install_snapshot(struct raft *r, uint32_t i, struct raft_effects *fx);
int raft_handle_install_snapshot(struct raft *r, const struct raft_message *m, struct raft_result *ret);
int raft_install_begin(struct raft *r, const struct raft_event *event);
void raft_install_end(struct raft *r, const struct raft_event *event);

/* membership.c */
/* The entry at `index`, with the configuration `next`, was appended. `next` is valid and may follow. */
void raft_membership_append(struct raft *r, raft_index index, const struct raft_configuration *next);
/* The entries from `first` on were truncated. */
void raft_membership_truncate(struct raft *r, raft_index first);
/* A snapshot has replaced the log. `installed`, from the entry at `index`, is the configuration in the snapshot. */
void raft_membership_install(struct raft *r, raft_index index, const struct raft_configuration *installed);
/* Whether the configurations in these new entries may follow each other, and ours before them. */
bool raft_membership_may_accept(const struct raft *r, const struct raft_entry *entries, uint32_t count);
bool raft_membership_is_committed(const struct raft *r);
bool raft_membership_leaves_joint(const struct raft *r);
void raft_membership_check(const struct raft *r);

/* read.c */
uint64_t raft_read_ask(struct raft *r);
/* When the waiting reads need a new round; UINT64_MAX = not before another event. */
uint64_t raft_read_round_due_ns(const struct raft *r);
/* Begins a new round. From now on, all messages to peers contain the new number. */
void raft_read_round_begin(struct raft *r);
void raft_read_round_sent(struct raft *r);
void raft_read_confirm(struct raft *r);
void raft_read_fail_all(struct raft *r);

/* transfer.c */
void raft_transfer_lead_start(struct raft *r);
int raft_transfer_start(struct raft *r, raft_member target);
/* Whether this leader must stop leading, because it is no voter in the committed configuration (T35) or declines
 * leadership. */
bool raft_transfer_is_retired(const struct raft *r);
void raft_transfer_acked(struct raft *r);
void raft_transfer_drain(struct raft *r, bool is_draining);
void raft_transfer_time(struct raft *r);
void raft_transfer_end(struct raft *r, int done);
void raft_handle_timeout_now(struct raft *r, const struct raft_message *m);
void raft_transfer_take(struct raft *r, struct raft_effects *fx);

#endif
