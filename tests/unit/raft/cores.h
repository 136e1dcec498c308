/* SPDX-License-Identifier: Apache-2.0 */
/* cores.h - several cores with modelled logs, disks and a network, for the tests of raft/.
 * Thread: the test's. Owns: all cores, their volatile and durable logs, and the messages in flight.
 *
 * An entry is (term, bytes, chain). The chain identifies the entry and all entries before it, so equal chains at an
 * index mean equal logs up to that index. Each entry also names the configuration in force, by its number in a table of
 * all proposed configurations. A disk is the durable log, the hard state and a FIFO of pending persists. A snapshot
 * replaces the log up to an index. A core fetches it in one step from the sender of an InstallSnapshot, whatever that
 * core's term is. cores_compact() drops the entries that the snapshot covers.
 *
 * Every step of a core checks these rules:
 * - A term has at most one leader. A voter votes once a term, even across restarts.
 * - Logs with the same (index, term) are equal up to that index.
 * - A leader holds every committed entry, and a committed entry never changes.
 * - A leader's commit is durable on a majority's disks. The commit index never falls while a core runs.
 * - An installed snapshot holds only committed entries.
 * - No message leaves before its term is on disk (R1), and no grant or ack before its promise is (R7, R2).
 * - A read's index covers all entries that were committed when the read arrived (R5).
 * - The newest configuration in the log is in force, and commits are durable on its members' disks (R6).
 * A broken rule aborts through lk_assert. The test has printed its seed before. */
#ifndef LOCKSTEP_TESTS_UNIT_RAFT_CORES_H
#define LOCKSTEP_TESTS_UNIT_RAFT_CORES_H

#include "raft/raft.h"

enum {
    CORES_MAX = 7,
    CORES_LOG_ENTRIES_MAX = 8192,
    CORES_MESSAGES_MAX = 4096,
    CORES_TERMS_MAX = 4096,
    CORES_READS_MAX = 4096,
    CORES_ENTRIES_MAX = 64, /* in one AppendEntries */
    CORES_CONFIGURATIONS_MAX = 1024,
};

struct cores_entry {
    raft_term term;
    uint32_t bytes;
    uint32_t
        configuration; /* in force at this entry: an index of cores.configurations, 0 = the bootstrap configuration */
    uint64_t chain;
};

/* A configuration that the entry at `index` carries. It replaced configuration number `before`. */
struct cores_configuration {
    struct raft_configuration configuration;
    raft_index index;
    uint32_t before;
};

struct cores_message {
    struct raft_message message;
    uint32_t entry_count;
    struct cores_entry entries[CORES_ENTRIES_MAX];
    uint64_t deliver_at_ns;
};

struct cores_persist {
    uint64_t seq;
    bool hard_state_due;
    struct raft_hard_state hard_state;
    raft_index first, last;
    struct cores_entry *entries; /* owned */
    raft_index commit;
    uint64_t done_at_ns;
};

struct cores_core {
    struct cores *cluster;
    raft_member id; /* 1.. */
    bool up;
    struct raft *raft;
    void *memory;
    struct raft_effects *effects;
    uint64_t deadline_ns;

    struct cores_entry *log; /* volatile; [1..last] */
    raft_index last, commit;
    raft_index ring_first; /* entries before this index have to be loaded */
    uint64_t space_bytes;  /* free space in the ring, passed with every message */

    struct cores_entry *disk; /* durable; [1..disk_last] */
    raft_index disk_last, disk_commit;
    struct raft_hard_state disk_hard;
    struct cores_persist pending[RAFT_PERSISTS_MAX];
    uint32_t pending_count;
    uint64_t persists; /* the total number of persists */

    raft_index base, disk_base;  /* the newest snapshot's index; the log is compacted up to here */
    raft_member donor;           /* has sent an InstallSnapshot, and its snapshot is to be fetched; 0 = none */
    raft_index needed, incoming; /* the entry of that InstallSnapshot; of a snapshot that is durable here, 0 = none */
    struct cores_entry incoming_entry;
    bool installing;
    uint64_t installs; /* the total number of installs */

    struct raft_load loads[CORES_MAX]; /* by peer; peer 0 = none asked */

    uint64_t reads_at[CORES_READS_MAX]; /* by ticket % max: the commit that the read has to see, + 1 */
    uint64_t reads_ready, reads_failed;
    bool leads;
    int last_error; /* of the last step */
    struct raft_result last_result;
};

/* The leader and the votes of one term, kept across restarts. */
struct cores_term {
    raft_term term;
    raft_member leader;           /* 0 = none */
    raft_member votes[CORES_MAX]; /* [core - 1]; 0 = none */
};

struct cores {
    uint32_t count;
    uint64_t now_ns;
    struct raft_options options; /* for every core; change before cores_start */
    struct raft_configuration
        configuration; /* of the bootstrap configuration; cores outside it start with no configuration */
    struct cores_configuration configurations[CORES_CONFIGURATIONS_MAX]; /* [1..configuration_count] */
    uint32_t configuration_count;
    struct cores_core cores[CORES_MAX]; /* [id - 1] */

    struct cores_message *messages[CORES_MESSAGES_MAX]; /* on their way, oldest first; owned */
    uint32_t message_count;
    bool partitioned[CORES_MAX][CORES_MAX]; /* [from - 1][to - 1]: messages on this link are lost */

    struct cores_entry *committed; /* [1..committed_last], each entry as it was first committed */
    raft_term *committed_in;       /* the term of the leader that committed each entry */
    raft_index committed_last;
    struct cores_term terms[CORES_TERMS_MAX]; /* a hash table by term: forged messages make large ones (R12) */
    uint64_t contents;                        /* makes proposed entries differ */
    uint64_t reads_answered, reads_refused;

    uint64_t promise_ns;  /* of cores that start from now on */
    bool propose_at_once; /* a new leader proposes its term's first entry */
    bool leave_at_once;   /* a leader leaves a joint configuration as soon as the effects ask */
    /* Called with all results and effects; may be NULL. */
    void (*watch)(struct cores_core *core, const struct raft_result *result, const struct raft_effects *effects);
};

/* The last `learners` of `count` cores are learners. Nothing runs yet; logs may be laid with cores_lay_log. */
struct cores *cores_open(uint32_t count, uint32_t learners, uint64_t seed);
void cores_close(struct cores *c); /* takes NULL */
/* Take the last `count` cores out of the bootstrap configuration: they run and wait to be added. */
void cores_leave_out(struct cores *c, uint32_t count);
/* Give a core that is down a durable log of these terms, and a hard state. */
void cores_lay_log(struct cores *c, raft_member id, const raft_term *terms, uint32_t count, raft_index commit,
                   struct raft_hard_state hard);
/* Make the core's entry at `index` carry this configuration. Cores that get the same number hold the same entry. */
void cores_lay_configuration(struct cores *c, raft_member id, raft_index index, uint32_t configuration);
/* Add a configuration, carried by the entry at `index`, to the table. Returns the configuration's number. */
uint32_t cores_configuration_add(struct cores *c, const struct raft_configuration *configuration, raft_index index,
                                 uint32_t before);
const struct raft_configuration *cores_configuration(const struct cores *c, uint32_t number);
void cores_start(struct cores *c, raft_member id); /* also after a crash: from the disk */
void cores_start_all(struct cores *c);
/* The first `persists_done` pending persists reach the disk, the rest and all volatile state are lost. */
void cores_crash(struct cores *c, raft_member id, uint32_t persists_done);

struct cores_core *cores_core(struct cores *c, raft_member id);
struct raft_status cores_status(struct cores *c, raft_member id);
raft_member cores_leader(struct cores *c); /* newest term's leader that is up, 0 = none */

/* Each of these calls steps one event and, unless `merge` is set, performs the effects. Returns result.error. */
int cores_step(struct cores_core *core, struct raft_event *event, bool merge);
void cores_take(struct cores_core *core);
int cores_time(struct cores_core *core);
int cores_propose(struct cores_core *core, uint32_t bytes, bool merge);
/* Plan the change to `target`. If the change is allowed, propose its first entry. */
enum raft_change cores_change(struct cores_core *core, const struct raft_configuration *target, bool forced);
/* Give one member this role (RAFT_LEAVING = remove the member), and keep the rest of the configuration. */
enum raft_change cores_change_role(struct cores_core *core, raft_member id, enum raft_member_role role);
/* Propose the configuration that ends the joint configuration, after the effects asked for that. */
void cores_leave_joint(struct cores_core *core);
int cores_read(struct cores_core *core, uint64_t *ret_ticket);
int cores_transfer(struct cores_core *core, raft_member target);
/* Complete the oldest pending persist. */
void cores_disk_done(struct cores_core *core, bool merge);
/* Complete a load of entries for some peer; the load fails unless `readable`. Returns false if none was pending. */
bool cores_load_done(struct cores_core *core, bool readable, bool merge);
/* Replace the entries up to `index`, which must be committed, with a snapshot. */
void cores_compact(struct cores_core *core, raft_index index);
/* Fetch the snapshot that an InstallSnapshot has asked for. Returns false if none was pending. */
bool cores_fetch_done(struct cores_core *core);
/* Advance a complete incoming snapshot by one step: INSTALL, then INSTALLED. Returns false if there is none. */
bool cores_install_step(struct cores_core *core, bool merge);
/* Deliver c->messages[at]; with `keep` a duplicate stays in flight. A target that is down gets nothing. If the
 * message's term is too far above the target's, this call checks the refusal (R12) and returns 0. */
int cores_deliver(struct cores *c, uint32_t at, bool keep, bool merge);
void cores_drop(struct cores *c, uint32_t at);

/* Messages in flight: find the newest of a type (NULL = none), count those of a type, or drop them all. */
const struct raft_message *cores_sent(const struct cores *c, raft_member from, raft_member to,
                                      enum raft_message_type type);
uint32_t cores_sent_count(const struct cores *c, raft_member from, raft_member to, enum raft_message_type type);
void cores_drop_all(struct cores *c);
/* Deliver all messages in flight to `to`, in order. */
void cores_deliver_to(struct cores *c, raft_member to);

/* Step a message that no core sent. */
int cores_inject(struct cores_core *core, const struct raft_message *message, const struct raft_entry *entries,
                 uint32_t entry_count);

/* Deliver messages in order and complete persists until nothing is pending. No time passes. */
void cores_settle(struct cores *c);
/* Let core `id` time out and win, then settle. The first entry of its term is committed afterwards. */
void cores_elect(struct cores *c, raft_member id);
/* Open a cluster of `count` voters that core 1 leads. A heartbeat has told every core the commit index. */
struct cores *cores_open_led(uint32_t count);
/* Start all cores with entry 1 of term 1 on disk. Core 1 wins term 2, but does not propose its first entry yet. */
void cores_lead_uncommitted(struct cores *c);
/* Move time by ns; cores whose deadline passed are stepped in order; settle after each if `settle`. */
void cores_pass(struct cores *c, uint64_t ns, bool settle);

#endif
