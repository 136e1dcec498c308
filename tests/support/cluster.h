/* SPDX-License-Identifier: Apache-2.0 */
/* cluster.h - the steps of a directed test on simulated hosts (sim_host.h): start, crash, propose, let time pass.
 * The seed decides the order in which threads work. With LOCKSTEP_SIM_LOG set, the log lines are printed.
 * The machine remembers every command that it applied, so that replicas can be compared command by command. */
#ifndef LOCKSTEP_TESTS_SUPPORT_CLUSTER_H
#define LOCKSTEP_TESTS_SUPPORT_CLUSTER_H

#include <stdbool.h>
#include <stdint.h>

#include "server/node/node.h"
#include "kit/sim/host/sim_net.h"

enum { CLUSTER_NODES_MAX = 8 };
enum { CLUSTER_PAIRS = 200 }; /* a machine on the map keeps a pair for each of this many last positions */
#define CLUSTER_MS          UINT64_C(1000000)
#define CLUSTER_WAKE_NS_MAX UINT64_C(2000) /* from a wake-up until the thread works */

/* The versions of the machine. The first three follow rules of their own, and each hashes the state in its own way. */
enum cluster_version {
    CLUSTER_V1 = 1,
    CLUSTER_V2,
    CLUSTER_V3,
    CLUSTER_V1_MENDED, /* another file with the rules and the text of CLUSTER_V1 */
    CLUSTER_VERSIONS,
};

/* What a command means to the machine; 0 = nothing special. The payload begins with two uint32_t: the number, and this meaning. */
enum {
    CLUSTER_OVERDRAFT = 1000, /* the rules of CLUSTER_V1 refuse this command with code 4; later rules allow it */
    CLUSTER_FAULTY,           /* only this command, CLUSTER_FAULTY_QUERY and a tick meet a cluster_fault */
    CLUSTER_CLOCK,            /* the result of this command depends on cluster_clock_set() */
    CLUSTER_RANDOM,           /* by the rules of CLUSTER_V1, each run leaves another state; see cluster_revoke() */
};

/* Members of a struct node_query. The reply to the second query has the greatest size. */
#define CLUSTER_FAULTY_QUERY  .query = (const uint8_t *)"f", .query_bytes = 1
#define CLUSTER_LONGEST_QUERY .query = (const uint8_t *)"l", .query_bytes = 1

struct cluster_options {
    unsigned nodes;
    unsigned listed; /* nodes in every configuration file, 0 = all; a further node is only in its own file */
    uint64_t seed;
    uint64_t ring_bytes;             /* 0 = 1 MiB */
    const uint64_t *rings;           /* bytes by node, read at each start; NULL = all have ring_bytes */
    uint64_t events_bytes;           /* 0 = 64 KiB */
    uint32_t event_padding_bytes;    /* each command has two events: "rules" with a byte, and "padding" */
    uint64_t snapshot_after_bytes;   /* 0 = the log is kept */
    uint64_t snapshot_work_ns;       /* 0 = the time of applying causes no snapshot */
    uint64_t memtable_bytes;         /* not 0: the machine also keeps pairs in the map, and checks them */
    uint32_t snapshot_padding_bytes; /* incompressible bytes in each snapshot */
    uint32_t chunk_bytes;            /* of snapshots; 0 = 256 */
    uint32_t cpu_limit_ms[2];        /* of the machine: for CLUSTER_V1, and for the other versions */
    bool takes_ticks;                /* the machine has due_ns(), for cluster_timer(). Queries then cause ticks too */
    uint64_t command_ns;             /* how long the machine needs for a command */
    uint64_t convert_ns;             /* how long the machine needs to restore the state of another version */
    uint64_t rows, bad_row;         /* with memtable_bytes: a dry run checks 10 rows per second, and rejects this one */
    uint64_t writer_delay_ns;       /* between snapshot_begin() and snapshot_write() */
    uint64_t snapshot_look_ns;      /* time between checks of the newest snapshot; 0 = the default */
    enum durability_level level;    /* 0 = fsync */
    unsigned lease_reads;           /* bit i: at node i */
    unsigned longer_timeouts;       /* bit i: node i has an election timeout of 500 ms, and not 300 */
    uint32_t payload_bytes;         /* of a proposal; at least 8, to hold the proposal's number */
    struct session_limits sessions; /* 0 = cluster_session_limits() */
    enum cluster_version version;   /* the configured file; 0 = CLUSTER_V1 */
    uint32_t format_level;          /* the highest level of all builds; 0 = that of this build */
    bool bootstraps_at_once;        /* NODE_INIT_AT_ONCE */
    bool is_not_frozen;             /* snapshot_write() reads the live state */
    enum cluster_version spools_from; /* this version and later ones have no snapshot_begin(); 0 = all have it */
    uint64_t spool_ns;                /* how long snapshot_write() of those versions takes */
    bool trusts_hash;                 /* the machine counts as managed in a dispute (D9) */
    bool stops_on_fault;              /* X5 */
    bool trusts_file_only; /* I4: else raft.trusted_peers names all nodes, in place of files that are kept current */
    bool files_stay;       /* U8: versions' files do not travel */

    /* Not NULL: the table of each enum cluster_version, in place of the usual machine. It must reply to a command with
     * the proposal's number, and to a query with any number, each as a uint64_t. cluster_applied() knows nothing. */
    const struct lockstep_machine *machines;
};

enum cluster_proposal_state {
    PROPOSAL_WAITING = 1,
    PROPOSAL_APPLIED,
    PROPOSAL_UNKNOWN,
    PROPOSAL_NOT_APPENDED,
    PROPOSAL_SKIPPED
};

struct cluster_proposal {
    uint32_t meaning;
    uint8_t state;
    uint8_t node; /* the node that was asked */
    int error;
    int32_t code;          /* with APPLIED */
    log_position position; /* with APPLIED */
    bool has_cost;         /* as in struct reply, like the next member */
    uint16_t cost_ms;
    struct node_command command; /* with APPLIED and COMMAND_SESSION_OPEN, .session is the new session */
    uint32_t number;             /* the number of the first proposal that carried this command */
};

struct cluster;

struct cluster *cluster_open(const struct cluster_options *options);
void cluster_close(struct cluster *cluster);

/* Start node i on its disk as it is. Returns false if the node refused to start; cluster_why() gives the reason. */
bool cluster_start(struct cluster *cluster, unsigned i);
const char *cluster_why(const struct cluster *cluster);
/* Give node i this peer port in place of 2, from its next start on. The node's own configuration file names the port.
 * With `listed`, the other nodes' files name it too, from their next start on. */
void cluster_port(struct cluster *cluster, unsigned i, unsigned port, bool listed);
/* Give node i this client port in its own file, from its next start on. */
void cluster_client_port(struct cluster *cluster, unsigned i, unsigned port);
/* Set raft.confirm_move of node i to the token that the running node shows, from its next start on. */
void cluster_confirm_move(struct cluster *cluster, unsigned i);
void cluster_forget_confirmation(struct cluster *cluster, unsigned i);
/* Let the running node i read the file that its next start would have. */
void cluster_reload(struct cluster *cluster, unsigned i);
/* From its next start on, the file of each node lists the first `listed` nodes, and the node itself. */
void cluster_list(struct cluster *cluster, unsigned listed);
/* Set raft.trusted_peers of node i, from its next start on. The text must stay valid. */
void cluster_trust(struct cluster *cluster, unsigned i, const char *names);
/* Set whether nodes start with the order to bootstrap from now on. By default they do until there is a leader. */
void cluster_bootstrap(struct cluster *cluster, bool given);
/* Set read_only for all later starts. */
void cluster_read_only(struct cluster *cluster, bool is_read_only);
/* Cut the power of node i's host now. The seed decides which unflushed writes survive. */
void cluster_crash(struct cluster *cluster, unsigned i);
/* Kill the process of node i. All its writes survive, flushed or not. */
void cluster_kill(struct cluster *cluster, unsigned i);
/* The identity in the data directory of node i. The node must not run. */
struct identity cluster_identity(struct cluster *cluster, unsigned i);
/* Empty the data directory of node i. The node must not run. */
void cluster_wipe(struct cluster *cluster, unsigned i);
/* Run `recover` on node i, which must not run. Node i becomes the only member in a new incarnation of the cluster, so
 * acknowledged commands may be lost. Returns the error of `recover`. */
int cluster_recover(struct cluster *cluster, unsigned i);
/* Likewise `backup restore`, into the empty directory of node i. */
struct backup_plan;
int cluster_restore(struct cluster *cluster, unsigned i, struct backup_plan *backup);
/* Before a restore: take over the proposals of the cluster whose backup it is. */
void cluster_inherit(struct cluster *cluster, const struct cluster *from);
/* Ask node i for a part of a backup, and run until the answer. Its bytes are valid until the next request. */
int cluster_backup(struct cluster *cluster, unsigned i, const struct backup_request *request,
                   struct backup_answer *ret);
/* cluster_copy() copies the data directory of node i, which may be running. cluster_put_back() replaces the directory
 * with the newest copy; the node must not run then. */
void cluster_copy(struct cluster *cluster, unsigned i);
void cluster_put_back(struct cluster *cluster, unsigned i);
bool cluster_runs(const struct cluster *cluster, unsigned i);
/* Pause or resume node i. Time goes on for the other nodes. */
void cluster_pause(struct cluster *cluster, unsigned i, bool paused);

struct node *cluster_node(struct cluster *cluster, unsigned i);
struct sim_net *cluster_net(struct cluster *cluster);
struct random *cluster_random(struct cluster *cluster);
/* Flip a bit in node i's stored copy of entry `index`. The node notices only when it reads the entry. */
void cluster_corrupt(struct cluster *cluster, unsigned i, raft_index index);
/* The bytes of a file in the data directory of node i; valid until the file changes. */
uint8_t *cluster_file(struct cluster *cluster, unsigned i, const char *name, uint64_t *ret_bytes);
/* Let node i open `count` more readers of its log. Further readers find no memory. */
void cluster_readers_left(struct cluster *cluster, unsigned i, uint32_t count);
/* How many read transactions keep pages of node i's log from being reused. */
uint32_t cluster_log_readers(const struct cluster *cluster, unsigned i);
/* From their next start on, the machines of node i cannot map the log, as under a limit on their address space. */
void cluster_machine_without_mapping(struct cluster *cluster, unsigned i);
/* From now on the clock of node i gains `ppm` millionths of the time that passes; negative = loses. */
void cluster_clock_drift(struct cluster *cluster, unsigned i, int64_t ppm);
/* From now on, stop node i for `ns` in each iteration, right after its first look at the clock. The iteration may then
 * find events that are newer than the time it read. */
void cluster_iterations_late(struct cluster *cluster, unsigned i, uint64_t ns);
/* Read the true wall clock; set how far the wall clock of node i is ahead of the true time. */
uint64_t cluster_wall_ns(const struct cluster *cluster);
void cluster_wall_clock(struct cluster *cluster, unsigned i, int64_t offset_ns);
/* Set whether the log of node i is out of space. */
void cluster_log_full(struct cluster *cluster, unsigned i, bool full);
/* Set whether the files of node i are out of space. */
void cluster_files_full(struct cluster *cluster, unsigned i, bool full);
/* Set the election timeout of node i, from its next start on. */
void cluster_election_timeout(struct cluster *cluster, unsigned i, uint64_t ns);
/* Set the machine_delay_ns of node i, from its next start on. */
void cluster_machine_delay(struct cluster *cluster, unsigned i, uint64_t ns);
/* Let the owner of node i report this warning; NULL = none. The warning must stay valid. */
void cluster_owner_warns(struct cluster *cluster, unsigned i, const struct node_owner_warning *warning);
/* How many warnings node i has written to its log. */
uint64_t cluster_warning_count(const struct cluster *cluster, unsigned i);
/* Set how long the flushes of node i take. */
void cluster_disk_delay(struct cluster *cluster, unsigned i, uint64_t ns);
/* From now on, every flush of node i fails with EIO. */
void cluster_disk_break(struct cluster *cluster, unsigned i);
/* Let each flush of any file of node i take this long (struct sim_slowness). */
void cluster_flush_time(struct cluster *cluster, unsigned i, uint64_t ns);
/* From now on, this thread of every node works only `ns` after it is woken. */
void cluster_thread_late(struct cluster *cluster, enum node_thread thread, uint64_t ns);

/* Make the snapshot writer of node i work for `ns` between two looks at the clock. With `ends`, each rest tells the
 * writer that the process is ending. */
void cluster_writer_works(struct cluster *cluster, unsigned i, uint64_t ns, bool ends);
/* How long the snapshot writer of node i has rested. */
uint64_t cluster_writer_rested_ns(const struct cluster *cluster, unsigned i);

/* Make the machine of node i hang inside apply at the next command. hangs = false, a crash or cluster_close() releases
 * the machine, which must happen before the call timeout passes. */
void cluster_machine_hang(struct cluster *cluster, unsigned i, bool hangs);
/* After each batch of commands, the present and future machines of node i pause for so long. */
void cluster_machine_slow(struct cluster *cluster, unsigned i, uint64_t ns);
/* From now on, the machines of all nodes add this number to their replies, or else to their state's hash, at a command for
 * CLUSTER_CLOCK. */
void cluster_clock_set(struct cluster *cluster, uint32_t number, bool in_replies);
/* The running machine of node i adds this number to the hash of its state, until its process ends. */
void cluster_machine_skew(struct cluster *cluster, unsigned i, uint64_t skew);
/* The same for its replies to commands for CLUSTER_CLOCK. */
void cluster_reply_skew(struct cluster *cluster, unsigned i, uint32_t skew);

/* The timer that all machines share. A node sees a change after the next command. */
struct cluster_timer {
    uint64_t due_ns;    /* 0 = never */
    uint64_t period_ns; /* from a tick to the next due time; 0 = the timer fires once */
    bool is_stuck;      /* a tick does not change due_ns */
    unsigned ticks;     /* that any replica has applied */
    struct lockstep_command last_tick;
    uint64_t tick_ns[CLUSTER_NODES_MAX]; /* how long each node's machine needs for a tick */
};
struct cluster_timer *cluster_timer(struct cluster *cluster);

struct cluster_fault {
    enum machine_call call; /* CALL_NONE = the machine has no fault */
    enum {
        CLUSTER_CRASHES,
        CLUSTER_LOOPS,
        CLUSTER_FAILS,     /* the call returns -1 */
        CLUSTER_NO_MEMORY, /* the call returns LOCKSTEP_ENOMEM */
        CLUSTER_DEVOURS,   /* the same, although memory was plentiful before the call */
        CLUSTER_IS_KILLED, /* by the memory killer */
        CLUSTER_DEVOURS_UNTIL_KILLED,
        CLUSTER_FORGETS,   /* snapshot_write() leaves out the last command */
        CLUSTER_SCRIBBLES, /* the machine overwrites the 8 bytes at `offset` of its channel, and goes on */
        CLUSTER_LIES, /* the machine writes `word` there, unless `offset` is 0; then the machine says that it has failed by `claim`, if that has a cause */
        /* snapshot_begin() changes what the runner writes about the log */
        CLUSTER_FORGES_MEMBERS,
        CLUSTER_FORGES_TERM,
        CLUSTER_FORGES_EARLIER_INDEX,
        CLUSTER_FORGES_LATER_INDEX,
    } how;
    size_t offset;
    uint32_t word;
    struct machine_fault claim;
    enum cluster_version version; /* 0 = every version has the fault */
    unsigned times;               /* 0 = always */
    bool in_writer;               /* CALL_SNAPSHOT: in snapshot_write(), and not in snapshot_begin() */
    bool spares_dry_runs;
    bool spares_conversions; /* not in a process that starts from the snapshot of another version */
};
/* Set the fault of all present and future machines of node i. */
void cluster_machine_fault(struct cluster *cluster, unsigned i, struct cluster_fault fault);
/* Kill the machine's processes at node i, as the memory killer would. */
void cluster_machine_kill(struct cluster *cluster, unsigned i);
/* Let node i run this build, from its next start on. */
void cluster_build_install(struct cluster *cluster, unsigned i, struct node_build build);
/* Set the configured file of node i from its next start on, and whether that file substitutes for CLUSTER_V1. */
void cluster_machine_configure(struct cluster *cluster, unsigned i, enum cluster_version version, bool substitutes);
const struct version_file *cluster_version_file(const struct cluster *cluster, enum cluster_version version);
/* The text of the newest answer with ESKIPPED or EMACHINE. */
const char *cluster_reason(const struct cluster *cluster);
/* X6: a replica may have applied this command although the command is skipped. cluster_check() leaves it out. */
void cluster_revoke(struct cluster *cluster, log_position position);

/* Ask node i to hand leadership to the member `target` ("" = the best member), one transfer at a time. Returns 0, or
 * the error of a refusal. cluster_transfer_result() is 1 until the transfer ends, then its result. */
int cluster_transfer(struct cluster *cluster, unsigned i, const char *target);
int cluster_transfer_result(const struct cluster *cluster);

/* Ask node i to change the members. Returns the change's number, or a negative error if the node refused at once. */
int cluster_change(struct cluster *cluster, unsigned i, const struct node_change_request *request);
/* Like cluster_change(), with the name and addresses of node `member` and a time limit of `ns`. */
int cluster_change_kind(struct cluster *cluster, unsigned i, enum node_change_kind kind, unsigned member, uint64_t ns);
struct cluster_change {
    bool done;
    unsigned node; /* the node that was asked */
    struct node_change_result result;
};
const struct cluster_change *cluster_change_result(const struct cluster *cluster, int number);
/* Run until the change ends. Returns its error, or ETIMEDOUT after `ns`. A negative `number` is returned as it is. */
int cluster_change_wait(struct cluster *cluster, int number, uint64_t ns);

/* Let simulated time pass. */
void cluster_run(struct cluster *cluster, uint64_t ns);
/* Run until a leader takes proposals. Returns the leader's number, or -1 after `ns`. */
int cluster_run_until_writable(struct cluster *cluster, uint64_t ns);
/* Run until there is a leader and all running members have applied its whole log. */
bool cluster_run_until_level(struct cluster *cluster, uint64_t ns);

/* Propose a new command at node i and track its state. Returns the proposal's number, counted from 0. */
uint32_t cluster_propose(struct cluster *cluster, unsigned i, bool may_forward);
/* Variants of cluster_propose(): _in proposes command `seq` of a session; _kind opens, keeps alive or closes a session;
 * _again repeats the command of proposal `number`; _to gives the command a meaning, and takes session 0. */
uint32_t cluster_propose_to(struct cluster *cluster, unsigned i, uint32_t meaning, uint64_t session, uint64_t seq);
uint32_t cluster_propose_in(struct cluster *cluster, unsigned i, bool may_forward, uint64_t session, uint64_t seq);
uint32_t cluster_propose_kind(struct cluster *cluster, unsigned i, enum command_kind kind, uint64_t session);
uint32_t cluster_propose_again(struct cluster *cluster, uint32_t number, unsigned i, bool may_forward);
/* The same, but another client sends the command. */
uint32_t cluster_propose_again_as(struct cluster *cluster, uint32_t number, unsigned i, const char *client);
/* Propose a command with this meaning as this client. */
uint32_t cluster_propose_by(struct cluster *cluster, unsigned i, uint32_t meaning, const char *client);
/* Propose this command with the default payload, unless it has one. A follower forwards it. */
uint32_t cluster_propose_as(struct cluster *cluster, unsigned i, struct node_command command);
uint32_t cluster_proposal_count(const struct cluster *cluster);
const struct cluster_proposal *cluster_proposal(const struct cluster *cluster, uint32_t number);

/* Query node i. The answer is the number of commands that the machine has applied. */
uint32_t cluster_query(struct cluster *cluster, unsigned i, enum node_consistency consistency, bool may_forward);
uint32_t cluster_query_with(struct cluster *cluster, unsigned i, const struct node_query *query, bool may_forward);
struct cluster_query {
    bool done;
    int error;
    uint64_t applied_count;
    raft_index index;   /* the applied index when the query ran */
    uint32_t iteration; /* the node's iteration in which the query was answered */
};
const struct cluster_query *cluster_query_result(const struct cluster *cluster, uint32_t query);

/* The proposal number that replica i applied at each position, from 1. CLUSTER_NOTHING = the machine saw no command at
 * that position. */
#define CLUSTER_NOTHING UINT32_MAX
uint64_t cluster_applied_count(const struct cluster *cluster, unsigned i);
uint32_t cluster_applied(const struct cluster *cluster, unsigned i, log_position position);
/* The version by whose rules replica i applied that command. */
enum cluster_version cluster_applied_by(const struct cluster *cluster, unsigned i, log_position position);
/* The client's name that the machine of node i saw with the newest command or query. */
const char *cluster_client(const struct cluster *cluster, unsigned i);
/* The log time that the machine of node i saw with the newest command. */
uint64_t cluster_log_time_ns(const struct cluster *cluster, unsigned i);

/* Check the invariants, and abort with the seed if one is broken. Replicas agree on every position that both have
 * applied, and on its rules. Every acknowledged proposal is at its position. No proposal appears twice, and no skipped
 * proposal appears. A term has at most one leader. */
void cluster_check(struct cluster *cluster);

static inline struct session_limits cluster_session_limits(void)
{
    return (struct session_limits){.window = SESSIONS_WINDOW_MAX,
                                   .sessions_max = 65536,
                                   .replies_bytes = 64 << 20,
                                   .expiry_ns = 60000 * CLUSTER_MS,
                                   .keys_max = 1024};
}

#endif
