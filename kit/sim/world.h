/* SPDX-License-Identifier: Apache-2.0 */
/* world.h - a cluster of simulated hosts (host/sim_host.h), with the faults and clients of one seed. All files of
 * the simulator share this header; README.md lists the files and the checks. Thread: one.
 *
 * A seed must give the same run on every host and compiler. So never let floating point, an address or the order of
 * a hash table decide anything, and never draw two random numbers in one expression, where C leaves the order open.
 *
 * The *world* is the whole state of one run, and the *plan* is the set of sizes and fault rates that the seed chose.
 * A *member* is a host with its disk; the member outlives the crashes of its node, and need not be in the Raft
 * configuration. The *truth* is the checks' own record of everything that any node has committed or applied. The
 * *witness* wraps the state machine under test, and reports each call to the checks.
 *
 * A member is *given up* if it stays broken on purpose while the majority must make progress. An *incarnation* is
 * the life of the cluster between two recoveries from quorum loss. Labels such as A8 and L3 name the checks in
 * README.md. */
#ifndef LOCKSTEP_KIT_SIM_WORLD_H
#define LOCKSTEP_KIT_SIM_WORLD_H

#include <stdbool.h>
#include <stdint.h>

#include "base/buffer.h"
#include "lockstep/service.h"
#include "server/node/node.h"
#include "kit/sim/copies.h"
#include "kit/sim/hooks.h"
#include "kit/sim/plan.h"
#include "kit/sim/trace.h"
#include "kit/sim/host/sim_host.h"
#include "kit/sim/host/sim_link.h"

enum { SIM_CLIENTS_MAX = 32, SIM_CALLS_WAITING_MAX = 256, SIM_DEFECTS_MAX = 16 };
enum { SIM_COPIES = 8 * SIM_NODES_MAX }; /* a node has up to eight processes */

/* The versions of the state machine, counted from 0. Their texts and the trace count from 1. */
enum {
    SIM_VERSIONS_SOUND = 3,
    SIM_VERSION_PASSES_DRY_RUNS = SIM_VERSIONS_SOUND, /* starts only in a dry run */
    SIM_VERSION_BROKEN,                               /* never starts */
    SIM_VERSIONS,
};

struct world;
struct truth;
struct observers;
struct witness;
struct workload;
struct workload_operation;

/* The state that the checks have seen of a node's current process; zeroed at each start. */
struct seen {
    log_position next_position;
    raft_term term, role_term; /* role_term: of the newest leadership noted */
    enum raft_role role;
    raft_index last, commit;
    uint32_t last_crc;
    uint64_t state_transfers, flushes, compactions, write_stalls;
    bool operational; /* the node's log is open */
};

/* A node's ports, as offsets from those at which the cluster was bootstrapped. */
struct sim_ports {
    unsigned client, peer;
};

/* What decides whether a node may serve at its addresses, and whether it has done so (A42). */
struct sim_place {
    raft_member id;
    uint64_t cluster_id;
    struct sim_ports ports;
    char logged_peer[NODE_ADDRESS_BYTES_MAX];

    uint64_t start; /* member.starts */
    raft_index configuration_index;
    uint64_t serves_since_ns;
    bool has_served; /* for long enough that a restart must not stop it */
};

struct member {
    struct sim_host host; /* first, so that sim_host_working leads to the member */
    struct world *world;
    unsigned i;                /* the index in world.members; the node is called n<i + 1> */
    unsigned configured;       /* the version in the node's configuration file */
    bool had_table_corruption; /* an SSTable of this node was corrupted at some time */
    log_position applied_last; /* the furthest command that a state machine has applied on this host */

    /* Time. */
    uint64_t restart_ns;         /* when the node starts again, while it is down */
    int64_t log_late_ns;         /* how far the node's newest entry as leader was behind the majority's clocks */
    int64_t wall_offset_ns_max;  /* the furthest that the wall clock has ever been ahead */
    uint64_t iteration_stops_ns; /* the next iteration pauses this long after its first look at the clock */

    /* Faults that are under way. */
    bool flush_fails;         /* a flush failure is armed, so the node may exit */
    uint64_t flush_failed_ns; /* when a flush failed; the node must exit soon after. 0 = none failed */
    uint64_t full_until_ns;   /* the disk is full until then; 0 = not full */
    uint64_t away_until_ns;   /* the node is isolated from shared memory until then; 0 = not isolated */
    uint64_t slow_until_ns;   /* until then, the state machine pauses for SIM_SLOW_NS after each batch */
    bool stopping;            /* the node was told to stop */
    bool given_up;            /* the node need not make progress in the liveness phase */

    /* Clients' calls on their way to this node; first in, first out. */
    struct {
        uint32_t call;
        uint64_t due_ns;
    } calls[SIM_CALLS_WAITING_MAX];
    uint32_t calls_head, calls_tail;

    struct seen seen;
    /* The node's state when it last died. The next start must still have this state. */
    raft_term died_term;
    raft_index died_durable;                      /* the last durable index */
    raft_index died_promised;                     /* the last index reported durable to the leader of died_term */
    struct raft_configuration died_configuration; /* the newest in its log, committed or not */
    bool died_alone_on_disk; /* it was the only member, and the entry that adds another was not durable yet */

    /* The first diverged replay: where its node must notice, and the counts by which the same process is recognised. */
    struct diverged_replay {
        raft_index goal, change_index, base;
        uint64_t starts, machine_starts;
    } replay;

    /* How this member first answered world->changed_reply; position 0 = it has not applied that command yet. */
    struct {
        log_position position;
        bool is_changed;
    } first_reply;
    bool has_lacked_hash;   /* a state machine has run without hash() on this host */
    bool lost_skip_promise; /* a process of this node has died while it held a skip promise */
    uint64_t starts;        /* counts the node's starts, and so identifies the current process */

    raft_member id;         /* the id that the directory has had since it was first opened */
    uint64_t trust_look_ns; /* when the operator next looks for the problem peer_unknown */
    bool was_member;        /* the node has been a member with this directory */

    struct sim_ports ports;       /* in the configuration file */
    struct sim_ports wrong_ports; /* that the operator gives to `member move` by mistake, until wrong_until_ns */
    uint64_t wrong_until_ns;
    bool stays_unlogged;    /* the operator runs no `member move` for these ports */
    bool file_has_changed;  /* since the running node has read it */
    struct sim_place place; /* after the node's last iteration */
};

/* A client: one operation at a time. */
struct client {
    uint8_t state; /* CLIENT_* of clients.c */
    unsigned node; /* the node that was asked last */
    uint64_t due_ns;
    uint32_t call; /* the call under way */
    uint32_t operation;
    uint64_t give_up_ns; /* when the client gives up the operation */
    bool has_sessions;   /* the client uses sessions, and repeats a command whose outcome is unknown */
    uint64_t session, seq;
    unsigned session_incarnation; /* world.incarnations when the session was opened */

    /* The newest entry that this client was told of. */
    raft_index told_index;
    uint64_t told_cluster_id; /* 0 = the client was told of no entry */
    unsigned told_incarnation;
};

/* A client that does nothing but keep its session alive. */
enum { SIM_STUB_COMMANDS = 256, SIM_STUB_NAMES = 3 };

struct stubs {
    struct random random;
    uint64_t due_ns;
    uint64_t retention_ns_min; /* the shortest retention that the cluster may have had */
    uint64_t count;            /* of all commands. The newest are in `commands`, by their number */
    struct stub_command {
        uint64_t began_ns, date_ms;
        bool is_long;         /* the key's random part is as long as a generated one */
        bool is_surely_dated; /* the date counts for every copy */
        bool is_remembered;   /* it has a date, and every copy is at a level that shares its senders' keys */
        bool has_many_names;
        uint32_t attempts, denied_attempts; /* the latter were covered by a "not applied" */
        uint32_t possible;                  /* copies that were neither rejected nor denied */
        struct stub_call {
            bool is_open, is_waiting, is_resumed, may_be_applied;
            unsigned name;
        } call; /* the latest */
        /* As a node has answered. By name, or only the first if the key counts for all clients. */
        struct stub_application {
            log_position position; /* 0 = none is known */
            raft_index index;
            unsigned name; /* who got the reply */
        } applications[SIM_STUB_NAMES];
    } commands[SIM_STUB_COMMANDS];
};

struct keeper {
    uint64_t due_ns;
    uint64_t session; /* 0 = none is open */
    uint64_t number;  /* counts the keeper's sessions; answers about an earlier session are ignored */
};

/* The events of a command, in order: a hash for each prefix that watchers use. The first prefix is empty. */
enum { SIM_WATCHERS_MAX = 3, SIM_PREFIXES = 2 };
struct event_hashes {
    uint64_t of[SIM_PREFIXES];
};

struct watcher {
    struct subscriber subscriber;
    unsigned prefix, node, incarnation;
    uint64_t starts;          /* member.starts of the node when the watcher subscribed */
    log_position checked;     /* the last command whose events are complete */
    struct event_hashes seen; /* of the next command */
    unsigned seen_count;
};

/* What a step of the stream Follow sees of the witness's state. */
struct sight {
    uint64_t position, lineage, version;
};

enum { SIM_STREAMS = 2 };
struct stream {
    unsigned node;
    uint64_t starts;    /* member.starts of the node at the last step; 0 = no step was asked for */
    bool waits;         /* the node has a step */
    bool kills_machine; /* a chunk has come, and the state machine is to die before the next one */
    struct buffer responses;
    struct sight seen; /* by the previous step; this is also the cursor */
    uint64_t origin;   /* 0 = no step was answered */
    raft_index index;  /* the next step must see this entry */
};

/* Leases (A13). lease_rounds records when a leader's newest rounds began. lease_promise records the leader to which a
 * voter has promised to elect no other node, and until when. */
enum { SIM_LEASE_ROUNDS = 64, SIM_TRANSFER_TERMS = 16 };
struct lease_rounds {
    raft_member leader;
    raft_term term;
    uint64_t newest, sent_ns[SIM_LEASE_ROUNDS];
};
struct lease_promise {
    raft_member leader;
    uint64_t until_ns;
};

enum {
    CORRUPTION_JOURNAL = 1,
    CORRUPTION_ENTRY,
    CORRUPTION_STATE,
    CORRUPTION_SMALL_FILE,
    CORRUPTION_SNAPSHOT,
    CORRUPTION_TABLE
};

/* Corruption of a member's files whose outcome is not known yet. */
struct corruption {
    bool on;
    bool runs;                 /* the member was running when its files were corrupted, and keeps running */
    uint64_t starts;           /* member.starts at the time of the corruption */
    unsigned i;                /* the affected member */
    unsigned where;            /* CORRUPTION_* */
    uint64_t number, offset;   /* which value or file, and where in it */
    uint32_t count;            /* 0: the file was truncated at the offset */
    struct sim_disk *whole;    /* a copy of the files before the newest truncation; NULL = there was none */
    uint8_t was[512], is[512]; /* the original bytes, and the corrupt ones */
    uint64_t undo_ns;          /* when the bytes come back from a copy, if no peer could repair them */
};

/* A member's data directory as it was earlier. */
struct stale_copy {
    struct sim_disk *disk; /* NULL: none is kept */
    struct sim_kv *kv;
    unsigned i;
    raft_member id;
    unsigned incarnations;
    uint64_t start;  /* the node's start counter when the copy was made */
    raft_index last; /* the log ended here, or before */
};

/* The node that keeps its directory when all others lose theirs. The node stays down until it has begun a new
 * incarnation of the cluster. */
struct survivor {
    struct member *m; /* NULL: there is none */
    bool is_alone;    /* the other nodes have lost their directories */
    uint64_t due_ns;  /* the time of that loss, then of the next attempt to recover */
};

/* Counts of the traffic through shared memory. */
struct memory_counts {
    uint64_t entries, beats, acks;
    uint64_t lapped, falls;                    /* falls: a reader of a ring in this term fell back to TCP */
    uint64_t observed;                         /* commands handed to observers */
    uint64_t observers_lapped, observers_told; /* told: answers out of the log */
};

/* How a call of the state machine fails. Outside apply(), the failures from FAILURE_ERROR on all return an error. */
enum failure {
    FAILURE_NONE,
    FAILURE_CRASH,
    FAILURE_HANG,
    FAILURE_SLOW, /* the call works, and then the state machine's thread stalls */
    FAILURE_ERROR,
    FAILURE_FATAL,
    FAILURE_POISON,
    FAILURE_TWO_ANSWERS,
    FAILURE_LONG_REPLY,
    FAILURE_EARLY_RETURN,
    FAILURE_CRASH_AFTER_ANSWER,
    FAILURES,
};

/* A reason for which calls of the state machine fail. */
struct defect {
    uint64_t until_ns; /* the defect ends at this time, and its slot is then free */
    enum machine_call call;
    enum failure failure;
    unsigned nodes, versions; /* a bit for each */
    log_position position;    /* 0 = any */
    unsigned every;           /* not 0: a bad release, which fails from `position` on at every so many commands */
    bool awaits_command;      /* `position` will be the next command that no state machine was given before */
    bool awaits_tick;         /* that command must be a tick */
    bool at_replay;           /* only for commands that the host has applied before */
    bool once, spares_dry_runs;
};

/* The operator who looks after the state machine. */
struct admin {
    uint64_t due_ns, give_up_ns;
    bool is_busy; /* `request` is under way */
    struct node_machine_request request;
    unsigned configured; /* the version with which all members are to be restarted */
    bool has_new_build;  /* each node that starts reads the next format level */
    bool is_raised;      /* the newest committed configuration has that level */
};

/* What a run has exercised, for the author of the state machine. */
struct coverage {
    bool has_fault[FAULTS];
    bool has_succeeded[LOCKSTEP_METHODS_MAX]; /* for each method of the state machine's own service */
    uint64_t answers, rejections;             /* of commands and queries */
};

/* The events in the state machine's lifecycle that the summary counts. */
enum count {
    COUNT_FAILURES,
    COUNT_INTERRUPTED,
    COUNT_FORMAT_RAISES,
    COUNT_UPGRADES,
    COUNT_REPAIRS,
    COUNT_VERSION_ROLLBACKS,
    COUNT_ROLLBACKS,
    COUNT_SKIPS,
    COUNT_DIVERGENCES,
    COUNT_DIVERGED_REPLAYS,
    COUNT_WRONG_SNAPSHOTS,
    COUNT_STATE_TRANSFERS,
    COUNT_FLUSHES,
    COUNT_COMPACTIONS,
    COUNT_COMPACTING_SEEDS,
    COUNT_WRITE_STALLS,
    COUNT_TABLE_FAULTS,
    COUNT_CONVERSIONS,
    COUNT_TICKS,
    COUNT_TICKS_AFTER_SKIP,
    COUNT_WATCHED,
    COUNT_CALLS,
    COUNT_KEYS,
    COUNT_REPEATED_KEYS,
    COUNT_STUB_REPEATS,
    COUNT_STUB_LATE_COPIES,
    COUNT_STUB_OTHER_NAMES,
    COUNT_STUB_DENIALS,
    COUNT_TRACED_ANSWERED,
    COUNT_TRACED_NOT_APPENDED,
    COUNT_STEPS,
    COUNT_REPEATED_STEPS,
    COUNT_LARGE_STEPS,
    COUNT_PROMISES,
    COUNT_MOVES,
    COUNT_CLONES,
    COUNT_CLONE_LEADERS,
    COUNT_OLD_NODES_YIELDED,
    COUNT_COPIES_YIELDED,
    COUNT_LAGS,
    COUNT_SLOW_ELECTIONS,
    COUNT_SLOW_RETURNS,
    COUNT_SLOW_HANDOVERS,
    COUNT_SLOW_BACKLOGS,
    COUNT_OVER_QUOTA,
    COUNT_RECALLED_KEYS,
    COUNT_AFTER_NOT_YET,
    COUNTS,
};
enum { COUNTS_WITH_HOOKS = COUNTS + SIM_HOOK_COUNTS_MAX };

struct world {
    struct sim_plan plan;
    struct random random; /* for all choices except the nodes' own */
    uint64_t now_ns;
    struct trace trace;
    struct copies *copies;
    struct sim_net *net;
    struct sim_site site;
    struct sim_links *links;
    struct memory_counts memory;
    struct member members[SIM_NODES_MAX];
    struct observers *observers;
    struct truth *truth;
    struct lease_rounds lease_rounds[SIM_NODES_MAX];
    struct lease_promise lease_promises[SIM_NODES_MAX];
    /* The recent terms in which a candidate campaigned at its leader's request, each at term % SIM_TRANSFER_TERMS. */
    raft_term transfer_terms[SIM_TRANSFER_TERMS];
    struct workload *workload;
    const struct sim_hooks *hooks; /* NULL = none */
    struct audit_run *audit;       /* the hooks' state */
    struct {
        bool has_failure;            /* the witness has failed a tick */
        log_position may_crash_last; /* timers crash in no later tick: the last position of the faults */
        log_position crashed;        /* the latest tick of this incarnation in which a timer has crashed */
    } ticks;

    struct keeper keeper;
    struct stubs stubs;

    /* During the overload phase, which lies above the clients. */
    struct overload *overload;
    void (*overload_answered)(struct world *world, uint64_t tag, const struct reply *outcome);
    struct watcher watchers[SIM_WATCHERS_MAX];
    unsigned watcher_count;
    uint64_t watchers_due_ns;
    struct stream streams[SIM_STREAMS];
    uint64_t streams_due_ns;
    struct client clients[SIM_CLIENTS_MAX];
    bool clients_rest;              /* no new operations */
    int64_t clock_steps_ns;         /* the sum of all errors and steps of wall clocks (A31) */
    uint64_t slow_way_ns;           /* how much longer a message can take on slow hardware (A31) */
    int64_t majority_offset_ns_max; /* how far the clocks of a majority have ever been ahead (A25) */
    uint64_t timers_end_ns; /* while clients rest: timers after this log time get no tick, so that the log has an end */
    struct operation *operations;
    uint32_t operation_count, operation_capacity;
    struct call *calls;
    uint32_t call_count, call_capacity;
    log_position floor_position; /* the highest position that any client was told */
    raft_index floor_index;      /* the same as an entry index; a later linearizable read must see this entry */
    struct floor *floors;        /* every past floor_index, with the time when it was reached */
    uint32_t floor_count, floor_capacity;
    uint64_t applied_operations;
    uint64_t newest_known_call_ns; /* the start time of the last operation that ended with a known outcome */

    struct plugin_file files[SIM_VERSIONS];
    struct lockstep_machine tables[SIM_VERSIONS]; /* the witness, as each version */
    const struct witness *witness_last;           /* that was called last; NULL = it is closed */
    bool copy_is_used[SIM_COPIES];
    struct defect defects[SIM_DEFECTS_MAX];
    log_position given_last;   /* the furthest command that any state machine was given */
    struct member *to_diverge; /* the next command makes this member's state diverge; NULL = none */
    bool diverges_replays;     /* a state machine diverges when it applies a command that its node has hashes of */
    bool has_diverged_replay;
    bool changes_next_reply;
    log_position changed_reply; /* each follower has its own reply to this command; 0 = there is none */
    bool divergence_has_spread; /* a snapshot has carried the divergence to a replica that counts for a majority */
    bool has_lost_vote;         /* a diverged replica has counted for no state (D9) */
    unsigned diverged;          /* a bit for each node that has ever had a diverged state */
    struct admin admin;
    struct known_change *machine_changes;
    unsigned machine_change_count;
    struct log_point shown; /* the furthest entry that a read has shown, and the furthest command that was answered */
    struct log_point shown_before_recovery;
    raft_index recovered_last; /* the last entry that the survivor had, committed or not */
    uint64_t counts[COUNTS_WITH_HOOKS];
    struct coverage coverage;

    bool faults_on;
    struct corruption corruption;
    struct survivor survivor;
    struct stale_copy stale_copy;
    uint64_t clones_due_ns;
    struct {
        uint64_t due_ns; /* when the operator next looks at the addresses */
        uint64_t led_ns; /* when the operator last saw a leader */
    } moves;
    unsigned incarnations;    /* new incarnations of the cluster that have begun */
    uint64_t repaired;        /* entries and snapshots that peers supplied */
    uint64_t healed;          /* entries and snapshots that a running node replaced by itself */
    uint64_t put_back;        /* earlier directories and files that were rejected */
    bool all_hosts_went_down; /* at durability "os": a start is rejected from now on */
    raft_member lost;         /* the voter whose directory was taken away; 0 = none */
    unsigned lost_i;          /* that voter's index in `members` */
    unsigned changes;         /* changes of members that were requested and have not ended */
    uint64_t changes_until_ns;
    uint64_t fault_due_ns[FAULTS], faults_next_ns;
    struct {
        uint64_t until_ns;
    } partitions[SIM_NODES_MAX][SIM_NODES_MAX];

    const char *phase;
    uint64_t steps;
    uint64_t undecided; /* histories that were too hard to judge */
};

/* Report a failed check, and abort. The signal handler in program.c then prints the trace and the replay command. */
_Noreturn void world_violated(struct world *world, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* scheduler.c */
void world_open(struct world *world, const struct sim_plan *plan, struct copies *copies, struct workload *workload,
                bool print);
void world_close(struct world *world);
/* Advance the time to the next step and run it. If no step is due by `end_ns`, advance to end_ns and return false. */
bool world_step(struct world *world, uint64_t end_ns);
/* Run all steps that are due up to `end_ns`. */
void world_run_until(struct world *world, uint64_t end_ns);

/* nodes.c */
/* Give the member a new, empty disk. */
void world_open_disk(struct member *m);
/* Whether the member has been removed from the cluster, which explains an exit. */
bool world_was_removed(const struct member *m);
/* The options with which the member's node would start now. */
void world_node_options(const struct member *m, struct node_options *options);
void world_start(struct world *world, unsigned i);
/* Start a stopped node on its directory as it is, let the node greet all peers, and end it. Nothing else runs, and
 * nothing is checked. Returns the error that the node ended with, or 0. */
int world_try(struct world *world, unsigned i, char why[NODE_WHY_BYTES_MAX]);
/* End the process of node i. With `power` the seed decides which unflushed writes survive; otherwise all do. */
void world_crash(struct world *world, unsigned i, bool power, uint64_t restart_ns);
/* Cut the power of node i's host, whether the node runs or not. */
void world_host_down(struct world *world, unsigned i, uint64_t restart_ns);
/* Give node i an empty directory. The node must not run. */
void world_wipe(struct world *world, unsigned i);

/* world.c */
/* The section of node i in a configuration file that gives it these ports. */
void world_describe(unsigned i, struct sim_ports ports, struct node_member_options *ret);
/* Cancel the faults that were planned for the member's disk. */
void world_disarm(struct member *m);
/* Pause all threads of node i for `ns`. */
void world_pause(struct world *world, unsigned i, uint64_t ns);
/* The name of all clients, shared so that any client may finish a job; "" = none. */
const char *world_client_name(const struct world *world);
/* The index in world->files of the version with this id. */
unsigned world_version_number(const struct world *world, const struct version_id *id);
/* The node that this member takes for the leader; SIM_NODES_MAX = none. */
unsigned world_leader(const struct member *m);

/* The factor on the plan's ring, journal and entry sizes for a node that starts now. */
static inline unsigned world_growth(const struct world *world)
{
    return world->plan.grow_ns != 0 && world->now_ns >= world->plan.grow_ns ? 2 : 1;
}

static inline bool world_paused(const struct member *m)
{
    return m->host.blocked_ns[NODE_LOOP] > m->world->now_ns;
}

/* faults.c */
void faults_begin(struct world *world);
/* Stop injecting faults, and repair everything except the nodes that are given up. */
void faults_end(struct world *world);
void faults_work(struct world *world);

/* corruption.c */
/* Usually the node dies first, and restarts at until_ns. */
void corruption_inject(struct world *world, struct member *m, uint64_t until_ns);
bool corruption_explains_error(const struct member *m, int error); /* of an exit or a failed start */
bool corruption_is_unrepaired(struct world *world);                /* whether the corrupt bytes are still in place */
void corruption_undo(struct world *world);
void corruption_work(struct world *world);
void corruption_end(struct world *world);
/* The current bytes of the file or value that world->corruption names; NULL = gone. */
uint8_t *corruption_target_bytes(struct world *world, size_t *ret_bytes);
void corruption_target_restore(struct world *world);
/* Find the newest frame of a journal, and return its offset. */
struct frame_header;
size_t corruption_newest_frame(const uint8_t *journal, size_t bytes, struct frame_header *ret);

/* truncation.c */
/* Truncate files of this stopped member. Returns true if world->corruption now describes damage to repair. */
bool truncation_inject(struct world *world, struct member *m);

/* stale_copy.c */
void stale_copy_inject(struct world *world, struct member *m);
void stale_copy_forget(struct world *world);

/* staging.c */
/* Clone the disks of some members, run the clones at other addresses for a while, and delete them. */
void staging_happen(struct world *world);

/* failover.c */
/* Clone all disks, recover one clone, run it beside the others for a while, and delete them. */
void failover_happen(struct world *world);

/* incarnation.c */
void majority_lost(struct world *world, struct member *survivor);
void incarnation_work(struct world *world);
/* Run the equivalent of `lockstep recover` on a stopped member. Only a power cut or a full disk may make that fail. */
int incarnation_recover(struct member *m);
/* Run `recover` with the member's settings on this host's disk, which may be a clone. Checks nothing. */
int incarnation_recover_host(const struct member *m, struct sim_host *host, struct random *random,
                             char why[NODE_WHY_BYTES_MAX]);
void incarnation_end(struct world *world); /* if a survivor is waiting, begin the new incarnation now */

/* members.c */
/* Follow the advice of a node that rejects a member (I4). */
void members_trust(struct member *m);
void members_operate(struct world *world);
/* Request a change for the member with this name, at the leader that a random node knows. */
void members_request_change(struct world *world, enum node_change_kind kind, const struct node_member_options *member);
bool members_change_runs(struct world *world); /* whether a requested change is not yet known to have ended */
void members_changed(struct member *m, const struct node_change_result *result);

/* moves.c */
#define MOVES_LOOK_NS    (500 * SIM_MS) /* how often the operator looks at the addresses */
#define MOVES_MISTAKE_NS (6 * SIM_S)    /* for how long the operator may ask for wrong ones */
/* Give each running node a file with all nodes at their present addresses. */
void moves_update_files(struct world *world);
void moves_begin(struct world *world, struct member *m);
void moves_work(struct world *world);
void moves_check(struct member *m); /* after each iteration */

/* memory.c */
/* Put the shared-memory filter over the transport `beneath`. Closing the filter closes `beneath` too. */
struct transport *sim_memory_open(struct member *m, struct transport *beneath, const struct transport_owner *owner,
                                  const struct transport_handshake *handshake);

/* observers.c */
void observers_open(struct world *world);
void observers_close(struct world *world); /* before the links */
uint64_t observers_next_ns(const struct world *world);
void observers_work(struct world *world);
/* Whether every observer of a node that must catch up has received all committed commands. */
bool observers_are_caught_up(const struct world *world);

/* watchers.c */
void watchers_open(struct world *world);
void watchers_work(struct world *world);
bool watchers_are_caught_up(const struct world *world); /* whether every watcher has passed all applied commands */
void watchers_hash_event(const struct world *world, struct event_hashes *hashes, struct lockstep_payload name,
                         struct lockstep_payload content);

/* service.c */
#define SIM_APPLY_PATH "/sim.S/Apply"
#define SIM_STREAM     (UINT64_C(1) << 61) /* this bit of a tag: a stream asked */
const struct lockstep_service *service_of_version(unsigned version);
/* Run a step of Follow in this member's machine. */
void service_follow(const struct member *m, struct sight now, struct lockstep_call *call);
void streams_open(struct world *world);
void streams_close(struct world *world);
void streams_work(struct world *world);
void streams_answered(struct world *world, uint64_t tag, const struct reply *answer); /* also for a chunk */
bool streams_idle(const struct world *world); /* whether no step waits, except at a node that is given up */

/* clients.c */
void clients_open(struct world *world);
void clients_close(struct world *world);
uint64_t clients_next_ns(const struct world *world);
void clients_work(struct world *world);
/* Deliver the oldest call that is on its way to this node. */
void clients_arrive(struct world *world, struct member *m);
void clients_node_died(struct world *world, struct member *m);
/* The cluster has begun a new incarnation, and the clients keep running. Their earlier answers count only for commands
 * that are still committed. */
void clients_new_incarnation(struct world *world);
/* Replace one half (0 or 1) of the clients that have sessions with new processes, which know nothing. All other clients
 * pause for a while. */
void clients_start_anew(struct world *world, unsigned half);
struct node_owner clients_owner(struct member *m);
/* Judge all histories. */
void clients_judge(struct world *world);
/* Whether no client has an operation or a step under way. */
bool clients_idle(const struct world *world);

/* clocks.c */
void clocks_move(struct member *m, int64_t by_ns); /* step the wall clock */
void clocks_check_leader(struct member *m, bool has_appended);

/* leases.c */
void leases_said(struct world *world, unsigned from, const struct raft_message *message);

/* stubs.c */
#define SIM_STUB (UINT64_C(1) << 60) /* this bit of a command's tag: a stub asked */
void stubs_open(struct world *world);
void stubs_work(struct world *world);
bool stubs_sent(struct lockstep_payload payload); /* whether a call with this payload is one of theirs */
void stubs_answered(struct world *world, uint64_t tag, const struct reply *answer);
void stubs_new_incarnation(struct world *world);

/* keeper.c */
#define SIM_KEEPER (UINT64_C(1) << 63) /* this bit of a tag: the keeper asked */
#define SIM_THIEF  (SIM_KEEPER >> 1)   /* the tag of all requests in a session of another client */
#define SIM_PROBE  (SIM_THIEF - 1)     /* the tag of a query that the hooks have sent */
void keeper_open(struct world *world);
uint64_t keeper_next_ns(const struct world *world);
void keeper_work(struct world *world);
void keeper_forget(struct world *world); /* the keeper abandons its session and opens a new session */
void keeper_answered(struct world *world, uint64_t tag, const struct reply *outcome);

/* witness.c */
void witness_open(struct world *world); /* makes the versions */
/* If a state machine with its own service is in a call, print what its process has done last. For a failure report. */
void witness_print_recent(const struct world *world, int fd);

/* The lineage of a state after this version has applied one more command. */
static inline uint64_t witness_lineage(uint64_t before, log_position position, unsigned version)
{
    const uint64_t step[2] = {position, version};
    return trace_hash(before, step, sizeof step);
}

/* defects.c */
void defects_break_call(struct member *m, uint64_t until_ns);
void defects_break_command(struct member *m, uint64_t until_ns);
/* Make the active version fail at a share of all new commands, on every node. */
void defects_break_release(struct world *world, uint64_t until_ns);
void defects_break_file(struct member *m);
bool defects_file_is_intact(const struct member *m, unsigned version);
/* How this call fails. The command is NULL outside apply(). */
enum failure defects_failure(const struct member *m, unsigned version, bool is_dry_run, enum machine_call call,
                             const struct lockstep_command *command);
/* Whether no replica has applied this command, and none will without a machine change. */
bool defects_stop_everybody(const struct world *world, log_position position);
/* End all defects but those that the cluster must get past. */
void defects_end(struct world *world);

/* admin.c */
void admin_happen(struct world *world);
/* Let a bad release fail under load, and go back from it within the bound (L9). Nothing else may be broken. */
void admin_roll_back(struct world *world, uint64_t bound_ns);
void admin_work(struct world *world);

/* machine_changes.c */
/* Record the newest machine change of this committed record. */
void machine_changes_commit(struct member *m, const struct machine_record *record);
void machine_changes_new_incarnation(struct world *world, raft_index kept, raft_index survivor_last);
void machine_changes_check_level(struct world *world, const struct configuration *committed);
bool machine_changes_skip_position(const struct world *world, log_position position);
unsigned machine_changes_version(const struct world *world, log_position position);
/* Whether the state machine that is working may not know of a machine change about this position or an earlier one. */
bool machine_changes_outdate(const struct member *m, log_position position);
void machine_changes_check_given(const struct member *m, unsigned version, const struct lockstep_command *command);
void machine_changes_check_answer(struct world *world, uint64_t session, uint64_t seq, const struct reply *answer);
void machine_changes_check_alarm(struct member *m);    /* the node has reported that replicas differ */
void machine_changes_check_replay(struct member *m);   /* after each loop iteration (A24) */
void machine_changes_check_majority(struct member *m); /* after each loop iteration (A36) */

/* checks.c */
#define SIM_KEPT_NS (60 * SIM_S) /* entities keep results and idempotency keys at least so long */
struct truth *truth_open(void);
void truth_close(struct truth *truth);
void checks_started(struct member *m);
void checks_dies(struct member *m);
void checks_after_iteration(struct member *m);
void checks_sent(struct world *world, unsigned from, unsigned to, const struct transport_send *send);
void checks_wiped(struct member *m);
/* The cluster continues with this node's log. Entries that are committed and durable there stay; others may be lost. */
void checks_new_incarnation(struct member *m);
/* checks_said() records a message that a node sends to a peer by any transport. checks_shared() checks that a message
 * from shared memory was really sent. */
void checks_said(struct member *m, const struct raft_message *message);
void checks_shared(struct member *m, const struct transport_message *received);
/* The role of node i in the newest committed configuration: enum raft_member_role, 0 = no member. */
uint8_t checks_role(const struct world *world, unsigned i);
unsigned checks_voters(const struct world *world); /* old and new voters alike */
bool checks_joint(const struct world *world);
/* Whether this id is in a configuration in use: one that is committed, or that a node uses or used when it died. */
bool checks_in_use(const struct world *world, raft_member id);
/* Whether the nodes that are neither given up nor lost are a majority in every configuration in use. */
bool checks_majority_left(const struct world *world);
/* The time that a query sees after this entry: that of the newest command or tick up to it. */
uint64_t checks_time_at_ns(const struct world *world, raft_index index);
raft_index checks_committed(const struct world *world);
/* A committed entry that this member still holds. */
const uint8_t *checks_entry(const struct member *m, raft_index index, struct entry_header *ret);
/* Whether a command with this checks_command_hash() was applied at an earlier position. */
bool checks_was_applied(const struct world *world, uint64_t payload_hash, log_position before);
/* The hash that identifies a command in the checks. Includes (session, seq) if there is a session. */
uint64_t checks_command_hash(uint32_t kind, uint64_t session, uint64_t seq, const void *payload, size_t payload_bytes);
struct lockstep_tail_record;
/* An observer received a command from an entry with this checksum. m is the node that the observer follows, or NULL if
 * that node's process has ended. */
void checks_observed(const struct member *m, struct world *world, const struct lockstep_tail_record *record,
                     uint32_t crc);
/* An observer was told that position `wanted` is compacted, and that the log begins at `oldest`. */
void checks_observer_gone(const struct member *m, struct world *world, log_position wanted, log_position oldest);
/* Check at the end that every command that an observer received is committed. */
void checks_observed_all(struct world *world);
log_position checks_applied_last(const struct world *world);
uint64_t checks_applied_time_ns(const struct world *world); /* of that command; 0 = not known */
/* Forget the commands from this position on; machines will apply them again, perhaps with other results. */
void checks_forget_from(struct world *world, log_position position);
/* A state machine is given position `next` after `last`. */
void checks_skipped(struct member *m, log_position last, log_position next);
/* A state machine applied a command. Every state machine must apply the same command at that position, with the same
 * reply. */
void checks_applied(struct member *m, const struct lockstep_command *command, int outcome, int32_t code,
                    const void *reply, size_t reply_bytes);
/* The state machine has finished that command. Every state machine must have added the same events. */
void checks_events(struct member *m, log_position position, struct event_hashes events);
/* The events of a command; NULL = no state machine has applied this position, or a machine change has taken the result
 * back. */
const struct event_hashes *checks_events_of(const struct world *world, log_position position);
void checks_state(struct member *m, log_position position, struct lockstep_hash hash);
void checks_snapshot(struct member *m, log_position position, int error);
/* After the same position, every state machine must give the same result for the same question (A8). `does` words the
 * question. */
void checks_same(struct member *m, log_position position, uint64_t question_hash, uint64_t result_hash,
                 const char *does);
/* Change how often a command may be in the log: once more when submitted, once less when surely not appended. */
void checks_attempt(struct world *world, uint64_t payload_hash, int change);
/* Check the answer that a client got for a command. */
void checks_told(struct world *world, log_position position, raft_index index, uint64_t payload_hash, int32_t code,
                 const void *reply, size_t reply_bytes);
/* The entities have rejected this idempotency key while their kept replies were large beside the quota. */
void checks_key_lacked_space(struct world *world, uint64_t session, uint64_t seq);
/* Whether a client may be told that its share of keys is used up (L2). */
bool checks_key_may_lack_space(struct world *world, uint64_t session, uint64_t seq);

/* Whether the node is an operational member that can take a request now. */
static inline bool world_serves(const struct member *m)
{
    return m->host.node != NULL && m->seen.operational && !m->given_up && !world_paused(m) &&
           checks_role(m->world, m->i) != 0;
}

/* health.c */
#define SIM_SLOW_NS (2 * SIM_S)
/* Slow a follower down while clients work (A23). Check that the nodes say so, and that the follower does not lead. */
void health_slow_follower(struct world *world);
/* Run until the cluster health at each node fits the world, in which the cluster `works` or not. Returns the highest
 * may_fail. */
unsigned health_settle(struct world *world, bool works, uint64_t bound_ns);
/* Kill or stop so many voters, until faults_end(). */
void health_take_voters(struct world *world, unsigned count);
/* Check that no new entry is committed, and that every node says so. */
void health_expect_refusal(struct world *world, uint64_t bound_ns);

/* slow.c */
/* Run the slow phase (L12 to L15, A34). The clients must be working, and nothing else may be broken. */
void slow_run(struct world *world);

/* overload.c */
#define SIM_OVERLOAD (UINT64_C(1) << 59) /* this bit of a command's tag: a client of the overload phase asked */

/* Run the overload phase (L18 to L20, and L22). All members must be running, and the other clients must rest. */
void overload_run(struct world *world);

/* sustained.c */
/* Run the sustained phase (L16). All members must be running, and the clients must be working. */
void sustained_run(struct world *world);

/* run.c */
struct run_result {
    uint64_t hash, steps, events, simulated_ns, operations, undecided, recovery_ns, starts, repaired, healed, put_back,
        incarnations;
    struct memory_counts memory;
    raft_index committed;
    uint64_t counts[COUNTS_WITH_HOOKS];
    struct coverage coverage;
};
/* For the phases of the hooks. `number` identifies the phase in the trace. */
void run_enter_phase(struct world *world, const char *name, uint64_t number);
/* Run until a new command is applied and the members that are not given up have caught up. */
void run_until_progress(struct world *world, const char *whose);
/* The running world, for the code that reports a failure. */
const struct world *run_world(void);
void run_seed(const struct sim_plan *plan, struct copies *copies, struct workload *workload, bool print,
              struct run_result *ret);

/* divergence.c */

/* Give a follower of the healthy cluster a wrong state, and run until it rejects requests (A35). */
void divergence_expect_outvoted(struct world *world);
/* Whether this member's reply to the command is to differ from all others. Call it before checks_applied(). */
bool divergence_changes_reply(struct member *m, const struct lockstep_command *command);

#endif
