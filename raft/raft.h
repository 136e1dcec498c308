/* SPDX-License-Identifier: Apache-2.0 */
/* raft.h - the Raft algorithm as a pure computation: events go in, effects come out.
 * The core does no I/O, reads no clock and allocates no memory. It knows the index and the term of each log entry, but
 * does not hold the entries themselves.
 * Thread: the thread that owns the struct (the loop). Every event carries the time in nanoseconds, from a clock that
 * keeps counting while the host is suspended (CLOCK_BOOTTIME).
 *
 * In each loop iteration:
 *     for each event:  raft_step(r, &event, &result), and act on the result
 *                      if raft_must_take(r): raft_take(), and perform the effects before the next step
 *     at the end:      raft_take(r, now, &effects), and perform the effects
 *
 * A step only changes the state. A "take" collects the messages, disk writes, commits and reads of all steps since the
 * previous take, like Ready in etcd raft. After a change of role or term, or a truncation of the log, the effects must
 * be performed before the next event, and raft_must_take() says so. Performing effects cannot fail, because the caller
 * has reserved the space in advance.
 *
 * Every message in the effects may be sent immediately: the core holds back messages that must wait for the disk.
 *
 * The "ring" is the caller's in-memory buffer of recent entries. To "seal" an entry is to finish its batch of commands.
 * A follower's entry is "validated" once the current leader has shown that it matches the leader's log. A "round" is a
 * numbered heartbeat: when a majority has answered it, the leader knows that it still led when the round began.
 * README.md defines the terms and the rules R1 to R13. */
#ifndef LOCKSTEP_RAFT_RAFT_H
#define LOCKSTEP_RAFT_RAFT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "raft/message.h"

enum raft_role { RAFT_FOLLOWER = 1, RAFT_PRECANDIDATE, RAFT_CANDIDATE, RAFT_LEADER };

/* The hard state: the paper's currentTerm and votedFor. Both are durable before a message relies on them. */
struct raft_hard_state {
    raft_term term;
    raft_member vote; /* 0 = none in this term */
};

/* These numbers are stored in configuration entries, so they never change. A configuration with an INCOMING, OUTGOING
 * or LEAVING member is joint (joint consensus): until the next configuration replaces it, every decision needs a
 * majority of the old voters and a majority of the new voters. */
enum raft_member_role {
    RAFT_VOTER = 1, /* an old and a new voter */
    RAFT_LEARNER,   /* stores entries, but never campaigns and is not counted in majorities */
    RAFT_INCOMING,  /* only a new voter */
    RAFT_OUTGOING,  /* only an old voter; becomes a learner */
    RAFT_LEAVING,   /* only an old voter; leaves the cluster */
};

struct raft_configuration {
    uint32_t count;
    struct {
        raft_member id;
        uint8_t role;
        uint8_t priority; /* a voter with a higher priority campaigns earlier and is preferred as leader; usually 0 */
    } members[RAFT_MEMBERS_MAX];
};

/* Whether the configuration is valid: at most RAFT_MEMBERS_MAX members, unique ids other than 0, known roles, at least
 * one old voter and one new voter. Callers check configurations from peers and disks with this function before the core
 * sees them. */
bool raft_configuration_is_valid(const struct raft_configuration *configuration);
bool raft_configuration_is_joint(const struct raft_configuration *configuration);

/* Whether both have the same members with the same roles and priorities, in any order. */
bool raft_configuration_is_same(const struct raft_configuration *one, const struct raft_configuration *other);

/* Computes the configuration that must follow a joint one, the paper's C_new. If `joint` is not joint, returns a
 * copy. */
void raft_configuration_leave(const struct raft_configuration *joint, struct raft_configuration *ret);

/* Whether `next` may replace `before`: each majority of `before` must share a member with each majority of `next`.
 * True if the voters stay the same (learners and priorities may change), if `next` is joint and its old voters are the
 * voters of `before`, or if `before` is joint and `next` is the configuration that has to follow. */
bool raft_configuration_may_follow(const struct raft_configuration *before, const struct raft_configuration *next);

/* Consecutive entries of the same term. The run ends where the next run begins. */
struct raft_term_run {
    raft_index first_index;
    raft_term term;
};

struct raft_options {
    raft_member self;
    uint64_t election_timeout_ns_min; /* how long a leader may be silent; random timeouts are in [min, 2 * min) */
    uint64_t heartbeat_ns;
    uint64_t append_bytes_max;          /* per AppendEntries; a larger entry is sent on its own */
    uint64_t append_inflight_bytes_max; /* sent to one peer and not acknowledged yet */
    uint64_t uncommitted_bytes_max;     /* beyond this, the leader rejects proposals (R10) */
    /* The duration of a read lease, which must be the same on all members; 0 disables lease reads. Clocks must drift
     * apart by less than election_timeout_ns_min - lease_ns in that time (R5, T17). */
    uint64_t lease_ns;
    uint64_t random_seed;

    /* Looks up in the ring how many entries from `first` on fit into budget_bytes: at least one, and none after `last`.
     * ret_last  the last entry that fits
     * Returns the size of these entries in bytes, or 0 if entry `first` has left the ring and must be loaded from the
     * log. Changes nothing. */
    uint64_t (*entries_batch)(void *context, raft_index first, raft_index last, uint64_t budget_bytes,
                              raft_index *ret_last);
    void *entries_context;
};

/* The state that recovery found on the disk, for raft_open(). */
struct raft_start {
    struct raft_hard_state hard_state; /* durable */
    raft_index base_index;             /* the last compacted entry; 0 = none */
    raft_term base_term;
    raft_index last_index; /* entries base_index + 1 to last_index are durable */
    raft_index commit;     /* durable and known to be committed */

    /* For this time the node neither votes nor campaigns, because its previous process may have promised so with a
     * longer election timeout (R5). 0 = no such promise. */
    uint64_t promise_ns;
    bool campaigns_at_once; /* skip the first election timeout; only in term 0, when no leader can have a promise */

    const struct raft_term_run *runs; /* the terms of entries base_index + 1 to last_index, ascending; copied */
    uint32_t run_count;

    /* The newest configuration up to last_index, from an entry, the base record or the bootstrap record; and the
     * configuration before, which returns if the newest is truncated (R6). configuration_before may be empty (count 0)
     * if the newest is committed. A joining node starts with both empty. The caller has checked that they are valid. */
    struct raft_configuration configuration, configuration_before;
    raft_index configuration_index, configuration_before_index; /* their entries; 0 = the bootstrap record */
};

/* An entry of an AppendEntries. The caller has checked the entry. */
struct raft_entry {
    raft_index index;
    raft_term term;
    uint32_t bytes;
    const struct raft_configuration *configuration; /* in this entry: valid, copied if accepted; NULL = none */
};

enum raft_event_type {
    RAFT_EVENT_TIME = 1,  /* time has passed */
    RAFT_EVENT_MESSAGE,   /* a message from a peer; the caller has checked each entry of an AppendEntries */
    RAFT_EVENT_PROPOSE,   /* leader only: entry last_index + 1 was sealed in the current term */
    RAFT_EVENT_PERSISTED, /* the disk write with this seq, and all earlier ones, are durable */
    RAFT_EVENT_LOADED,  /* answers a load effect: the entries are in the peer's load buffer. The next raft_take() sends
                         * or drops them */
    RAFT_EVENT_CONTACT, /* more of a large message between leader and follower has arrived, but not all of it */
    RAFT_EVENT_COMMITTED, /* the leader of this term has answered this follower's request for the commit index */
    RAFT_EVENT_HANGUP,    /* the connection that brings a member's messages has ended; step all of its messages first */
    RAFT_EVENT_READ,      /* a client wants a linearizable read; sets result.read_ticket */
    RAFT_EVENT_TRANSFER,  /* hand leadership to `target`, or to the most caught-up voter if 0; sets result.error */
    RAFT_EVENT_DRAIN,     /* during a transfer: whether the caller still owes answers, for which TimeoutNow waits */
    RAFT_EVENT_COMPACTED, /* the log now begins after this committed entry; earlier entries exist only in snapshots */
    RAFT_EVENT_INSTALL,   /* the incoming snapshot is complete, checked and restorable; result.error: still needed? */
    RAFT_EVENT_INSTALLED, /* the snapshot is durable as the beginning of the log, and no entries follow */
    RAFT_EVENT_ABSTAIN,   /* J7, J8: whether this node may lead, campaign and grant votes; it always follows and acks */
    RAFT_EVENT_DECLINE_LEADERSHIP, /* whether this node may lead and campaign; it always votes (M5) */
    RAFT_EVENT_AVOID, /* the members that a leader does not choose for a transfer; the caller may still name them */
    RAFT_EVENT_DISK_FAILED, /* until the process exits, this node neither leads nor grants votes nor sends acks (R8) */
};

struct raft_event {
    uint8_t type;
    uint64_t now_ns; /* the clock, read after the event happened (R9) */
    union {
        struct {
            const struct raft_message *message;
            const struct raft_entry *entries; /* of an AppendEntries: consecutive, from prev_log_index + 1 */
            uint32_t entry_count;
            uint64_t space_bytes; /* free space in the ring */
        } message;
        struct {
            raft_index index;
            uint32_t bytes;
            const struct raft_configuration *configuration; /* the configuration in this entry, made by
                                                             * raft_change_plan() or for effects.leave_joint; copied.
                                                             * NULL = none */
        } propose;
        struct {
            uint64_t seq;
        } persisted;
        struct {
            raft_member peer;
            raft_index first, last; /* first > last: the entries cannot be read now */
            uint64_t bytes;
        } loaded;
        struct {
            raft_member from;
            raft_term term;
        } contact;
        struct {
            raft_index index;
            raft_term term; /* the leader's term; the event is ignored in any other term */
        } committed;
        struct {
            raft_member from;
        } hangup;
        struct {
            raft_member target;
        } transfer;
        struct {
            bool is_draining;
        } drain;
        struct {
            raft_index index; /* at most the commit index */
        } compacted;
        struct {
            bool abstains;
        } abstain;
        struct {
            bool declines_leadership;
        } decline_leadership;
        struct {
            const raft_member *members; /* RAFT_MEMBERS_MAX of them, copied; 0 = unused */
        } avoid;
        struct {
            raft_index index;
            raft_term term;
            /* INSTALLED only: the snapshot's configuration (valid, copied) and its entry, at most `index` (R6). */
            const struct raft_configuration *configuration;
            raft_index configuration_index;
        } install; /* INSTALL, INSTALLED */
    } as;
};

/* The answer to a step. The caller acts on it before the next step. */
struct raft_result {
    /* PROPOSE, READ, TRANSFER:
     *   ENOTLEADER    this node does not lead
     *   EFULL         R10: too many uncommitted bytes
     *   EUNAVAILABLE  a transfer is running, no entry of this term is committed yet, or the target is silent
     *   ENOTFOUND     the target is no voter or is this node, or there are no other voters
     *   EIO           the disk has failed
     * INSTALL:
     *   0             until INSTALLED, this node accepts no entries and does not campaign
     *   EEXIST        the snapshot is not needed any more: delete it
     *   EUNAVAILABLE  ask again after the next disk write or InstallSnapshot message
     * MESSAGE:
     *   EINVAL        the message is malformed or makes no sense here. Dropped; count this error
     *   EPROTO        the message proves that safety was lost somewhere: there are two leaders in a term, a leader
     *                 contradicts a committed entry, or an entry that we acknowledged is gone. Nothing was changed. Log
     *                 the error and exit, because continuing would hide the corruption (T14) */
    int error;

    /* If not 0, the log was truncated: drop all entries from this index on. raft_must_take() is then true. */
    raft_index truncated_from;
    raft_index accept_first, accept_last; /* copy these entries of the message into the ring; 0, 0 = none */
    uint64_t read_ticket;
    bool install;  /* MESSAGE, an InstallSnapshot: fetch a snapshot of its entry or a later one from the sender */
    bool far_term; /* MESSAGE, with EINVAL: the term is too far above ours; tell the operator (R12) */
};

/* A message to send. An AppendEntries carries entries first..last; their bytes are in the ring, or in the peer's load
 * buffer. */
struct raft_send {
    struct raft_message message;
    raft_index first, last; /* 0, 0 = no entries */
    bool loaded;            /* the entries are in the load buffer */
};

/* A request to load old entries for a peer into its load buffer. Answer with RAFT_EVENT_LOADED. */
struct raft_load {
    raft_member peer;
    raft_index first, last;
    uint64_t bytes_max;
};

enum {
    RAFT_APPENDS_PER_PEER_MAX = 16, /* in one raft_take */
    RAFT_SENDS_MAX = RAFT_MEMBERS_MAX * (RAFT_APPENDS_PER_PEER_MAX + 3),
    RAFT_PERSISTS_MAX = 1024, /* unfinished disk writes. Check raft_persist_capacity() before a message or a proposal */
    RAFT_TERM_RUNS_MAX = 65536,
    RAFT_TERM_RISE_MAX = 1 << 20, /* a message raises our term by at most this (R12) */
};

struct raft_effects {
    /* One disk write: the hard state, entries persist_first..persist_last, or both. The entries replace all entries on
     * the disk from persist_first on. */
    uint64_t persist_seq; /* 0 = nothing to write */
    bool persist_hard_state;
    struct raft_hard_state hard_state;
    raft_index persist_first, persist_last; /* 0, 0 = no entries */

    struct raft_send sends[RAFT_SENDS_MAX];
    uint32_t send_count;
    struct raft_load loads[RAFT_MEMBERS_MAX];
    uint32_t load_count;

    raft_index commit; /* the commit index now */

    /* Reads with a ticket <= reads_ready may run as soon as entry reads_index is applied. All other reads with a ticket
     * <= reads_failed have failed, because this node lost its leadership. */
    uint64_t reads_ready, reads_failed;
    raft_index reads_index;

    /* The configuration in force has changed since the previous take; see raft_configuration_read() (R6). */
    bool configuration_changed;
    /* Leader only: the joint configuration is committed. Seal and propose an entry with the next configuration
     * (raft_configuration_leave). Stays true at every take until that is done. */
    bool leave_joint;

    bool role_changed; /* role, term or leader changed since the previous take */
    enum raft_role role;
    raft_term term;
    raft_member leader; /* 0 = not known */

    /* 1: a transfer ended because a higher term began; the next leader's first message shows whether the target won.
     * -1: a transfer timed out, or this node lost its leadership within the term. 0: no transfer has ended. */
    int transfer_done;
    uint64_t deadline_ns; /* step RAFT_EVENT_TIME at this time at the latest */
};

enum raft_progress_state {
    RAFT_PROGRESS_PROBE = 1, /* send one entry at a time, until the peer's answer shows where the logs match */
    RAFT_PROGRESS_REPLICATE, /* send AppendEntries without waiting for acks, within append_inflight_bytes_max */
    RAFT_PROGRESS_SNAPSHOT,  /* the peer needs compacted entries: tell it to fetch a snapshot */
};

/* A copy of the state for operators and tests. */
struct raft_status {
    enum raft_role role;
    raft_term term;
    raft_member vote, leader;
    raft_index base_index, last_index, commit, durable_index, validated_index;
    bool writable; /* this node leads, an entry of its term is committed, and no transfer is running */
    bool transferring;
    bool abstains;
    raft_index configuration_index; /* the entry of the configuration in force */
    bool joint;
    uint32_t peer_count;
    struct {
        raft_member id;
        uint8_t role, priority;
        bool caught_up; /* has stored all entries that our log had a heartbeat ago */
        raft_index match, next;
        uint32_t inflight_appends;
        uint64_t inflight_bytes;
        bool recently_active; /* not silent for an election timeout; a new leader assumes that of every member */
        bool heard;           /* recently active, and has answered this leader */
        uint8_t state;        /* enum raft_progress_state */
    } peers[RAFT_MEMBERS_MAX];
    bool installing; /* this node is between INSTALL and INSTALLED */
    uint32_t append_entries_inflight_max;
};

/* Whether the leader may change the configuration now; otherwise the reason. `member` is *ret_member of
 * raft_change_plan(). */
enum raft_change {
    RAFT_CHANGE_MAY = 0,
    RAFT_CHANGE_NOT_LEADER,
    RAFT_CHANGE_NOT_YET,    /* no entry of this term is committed yet, or a transfer is running: ask again */
    RAFT_CHANGE_RUNS,       /* the previous change is not finished: ask again */
    RAFT_CHANGE_SAME,       /* the target is already in force */
    RAFT_CHANGE_INVALID,    /* the target is invalid or joint, or has too many members together with those that leave */
    RAFT_CHANGE_NO_LEARNER, /* `member` would become a voter, but is no member yet: add a learner first (T36) */
    RAFT_CHANGE_LAGS, /* `member` would become a voter, but is silent or lacks entries that we had a heartbeat ago */
    RAFT_CHANGE_LOSES_QUORUM /* nothing could be committed: too few old or new voters were heard within an election
                              * timeout. `member` is a silent voter */
};

struct raft;

/* The size of a core in bytes. The memory has to be aligned to 16 bytes. */
size_t raft_bytes(void);
/* Initializes a core in `memory`: a follower without a leader. Copies the options. Never fails. */
struct raft *raft_open(void *memory, const struct raft_options *options, const struct raft_start *start,
                       uint64_t now_ns);

/* Processes one event. Act on *ret, and check raft_must_take(), before the next step. */
void raft_step(struct raft *r, const struct raft_event *event, struct raft_result *ret);
bool raft_must_take(const struct raft *r);

/* Collects the effects of all steps since the previous take.
 * ret  about 60 KiB: reuse the same struct */
void raft_take(struct raft *r, uint64_t now_ns, struct raft_effects *ret);

/* How many more disk writes may start now. */
uint32_t raft_persist_capacity(const struct raft *r);

/* Whether a commit can do without member `id`, because the leader and the `count` members in `others` form a
 * majority. The caller may then delay that member's entries a little. Safety does not depend on the answer.
 * The leader does not count while its own disk lags. Nor does a member with a lower priority than `id`, because its
 * longer log would win an election. Always false during a leadership transfer. */
bool raft_has_quorum_without(const struct raft *r, raft_member id, const raft_member *others, uint32_t count);

/* Cheap reads, for use in every iteration. */
bool raft_is_leader(const struct raft *r);
bool raft_is_transferring(const struct raft *r);             /* this leader is handing over and accepts no proposals */
bool raft_may_propose(const struct raft *r, uint32_t bytes); /* leads, is not transferring, and has space */

/* Sets how many bytes may be uncommitted (R10). The members agree on that in their configurations. */
void raft_uncommitted_max_set(struct raft *r, uint64_t bytes);

raft_term raft_current_term(const struct raft *r);
raft_index raft_last_index(const struct raft *r);
raft_index raft_commit_index(const struct raft *r);
raft_term raft_term_at(const struct raft *r, raft_index index); /* 0 = not known; for tests */
raft_index raft_durable_index(const struct raft *r);

/* Leader only: the newest committed entry that this member has acknowledged; 0 = none. */
raft_index raft_acked_index(const struct raft *r, raft_member id);
/* Leader only: how long commits take in this term, apart from single stalls; 0 = not known yet. */
uint64_t raft_commit_latency_ns(const struct raft *r);

/* Copies the configuration in force, or with committed = true the newest that is known to be committed. For tests and
 * the simulator; the server reads configurations from its entries. */
void raft_configuration_read(const struct raft *r, bool committed, struct raft_configuration *ret);

/* Tells a leader which configuration to propose next in order to reach `target`: a joint configuration if voters
 * change, otherwise the target. Changes nothing. After RAFT_CHANGE_MAY, seal an entry with *ret and propose the entry
 * before the next event.
 * target      not joint
 * forced      the operator overrules LAGS and LOSES_QUORUM. The other reasons protect safety and always count
 * ret         unchanged unless the answer is RAFT_CHANGE_MAY
 * ret_member  the member that the answer is about; 0 = none */
enum raft_change raft_change_plan(const struct raft *r, const struct raft_configuration *target, bool forced,
                                  struct raft_configuration *ret, raft_member *ret_member);

void raft_status_read(const struct raft *r, struct raft_status *ret);

/* Checks all invariants and aborts if one is broken. O(n); for tests and the simulator. */
void raft_check(const struct raft *r);

#endif
