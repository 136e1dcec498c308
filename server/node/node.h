/* SPDX-License-Identifier: Apache-2.0 */
/* node.h - the public interface of a node: open, close, propose, query, drain.
 * A node uses no sockets, no threads and no libuv. Time, wake-ups, peers, disk and database come in through four
 * interfaces (node_env.h, transport.h, disk.h, kv.h). So the same code runs in the server and, from a seed, in the
 * simulator.
 * Thread: the loop calls every function except node_work(). Callbacks are called from node_drain(), never from the
 * function that made the request.
 *
 * A node is "operational" once it belongs to a cluster and has opened its storage and Raft core. The "ring" is the
 * in-memory buffer of recent log entries. A "peer number" is a local array index, unlike a member's cluster-wide id.
 *
 * One loop iteration is one call of node_drain(). That call passes all received events to the Raft core, seals the
 * open entry if this node leads, performs the core's effects, and sends. I/O callbacks only queue work. */
#ifndef LOCKSTEP_SERVER_NODE_H
#define LOCKSTEP_SERVER_NODE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/ids.h"
#include "base/reply.h"
#include "lockstep/errors.h"
#include "raft/raft.h"
#include "server/node/node_env.h"
#include "server/node/common/problem_text.h"
#include "server/node/common/problems.h"
#include "statemachine/runner/loader/confinement.h"
#include "server/watch/topics.h"
#include "statemachine/runner/loader/plugin.h"
#include "statemachine/runner/runner.h"
#include "storage/backup/fetch.h"
#include "storage/directory/identity.h"
#include "storage/storage.h"
#include "transport/transport.h"

enum {
    NODE_ADDRESS_BYTES_MAX = 272,
    NODE_WHY_BYTES_MAX = 1024,
    NODE_WARNINGS_MAX = 16,
    NODE_WARNING_BYTES = 512,
    NODE_WARNING_OWN = RAFT_MEMBERS_MAX,
    NODE_SOURCE_BYTES_MAX = 160, /* of the text that says where a plugin comes from */
    NODE_OWNER_WARNINGS_MAX = 8,
    NODE_FORWARDS_MAX = 4096, /* commands and queries of a follower that wait for the leader's answer */
    /* The map of data.mdb has this many times the size of the entries that are kept after a snapshot, because it
     * must never become full. */
    NODE_MAP_PER_LOG = 8,
    /* The upper bound for the limit on uncommitted bytes that the members agree on (R10). No ring needs to be larger
     * than four times this number, and a larger ring can be shrunk again. */
    NODE_UNCOMMITTED_BYTES_MAX = 16 << 20,
    NODE_FORWARD_BACKLOG_BYTES_MAX = 64 << 20,
};

/* The size of each queue of waiting reads; a power of two. */
static inline uint64_t node_read_queue_bytes(uint64_t command_bytes_max)
{
    uint64_t bytes = 1 << 16;
    while (bytes < 4 * command_bytes_max + (1 << 20)) bytes *= 2;
    return bytes;
}

/* How many uncommitted bytes a ring of this size allows (R10). */
static inline uint64_t node_ring_share(uint64_t ring_bytes)
{
    uint64_t share = ring_bytes / RING_PER_UNCOMMITTED;
    return share < NODE_UNCOMMITTED_BYTES_MAX ? share : NODE_UNCOMMITTED_BYTES_MAX;
}

struct node_member_options {
    char name[IDENTITY_NAME_BYTES_MAX];
    char client[NODE_ADDRESS_BYTES_MAX]; /* HOST:PORT for clients */
    char peer[NODE_ADDRESS_BYTES_MAX];
};

/* The operator's order to bootstrap a new cluster (I2). */
enum node_init {
    NODE_INIT_NONE,
    NODE_INIT_ORDERED,
    NODE_INIT_AT_ONCE, /* do not wait to hear of an existing cluster; the first node campaigns immediately */
};

/* The binary that runs a node. */
struct node_build {
    char version[24], commit[16];
    struct format_levels levels; /* the supported format levels (U9); all zero = those of base/formats.h */
    bool needs_own_commit;       /* a development build, which rejects peers built from another commit (U13) */
};

/* The defaults and ranges of the fields that a user can set are in the table of server/config/settings.c. */
struct node_options {
    char cluster[IDENTITY_NAME_BYTES_MAX];
    uint32_t member_count;
    uint32_t self; /* this node's index in `members` */
    /* For node_open(): the member_count members of the configuration file. From node_options_of(): the present
     * peers by their numbers, which include the members that the log names. A free number has an empty name, and a
     * member that this node may not contact has empty addresses (I6). */
    struct node_member_options members[RAFT_MEMBERS_MAX];

    char data_directory[4096];
    char journal_directory[4096]; /* "" = the same as data_directory */

    uint64_t election_timeout_ns, heartbeat_ns;
    enum node_init init;      /* for tests: as if node_cluster_init() were called continuously */
    bool allows_shards;       /* otherwise a machine that says that it is a shard is halted (X1) */
    bool trusts_hash;         /* for tests: a plain state machine's hash() counts like that of a runtime (D9) */
    bool is_read_only;        /* as the leader, append no command and no tick */
    char trusted_peers[1024]; /* names, with commas, that may lead this node whatever its log and its file say (I4) */
    char confirm_move[16];    /* the operator's confirmation that the file's addresses are a move, not a copy (I6) */
    /* Linearizable reads need no round, as long as the clocks drift apart by less than 5 % (R5). */
    bool lease_reads;

    uint32_t command_bytes_max, entry_bytes_max;
    uint64_t ring_bytes, journal_bytes, map_bytes;
    uint64_t append_inflight_bytes_max;
    uint32_t proposals_max; /* most proposals that may wait for their outcome; a power of two */
    uint32_t queries_max;

    /* The limits of a cluster that this node bootstraps; an existing cluster keeps its own. */
    struct session_limits sessions;
    uint64_t first_quota_bytes; /* also only for a new cluster (H12); 0 = LOCKSTEP_QUOTA_BYTES_DEFAULT */

    /* Take the next snapshot after this many bytes of entries; 0 = take none and keep the whole log. */
    uint64_t snapshot_after_bytes;
    /* Also take the next snapshot when the last one is this old in log time; 0 = the number of bytes alone decides. */
    uint64_t snapshot_age_ns;
    uint64_t snapshot_work_ns; /* also take the next snapshot after so much time of applying; 0 = never */
    uint64_t memtable_bytes;   /* also take one when the memtable has this size, and flush it; 0 = never */
    uint32_t chunk_bytes;      /* size of a chunk of a snapshot, for tests; 0 = the largest size */
    uint64_t snapshot_look_ns; /* time between two checks of the newest snapshot, for tests; 0 = one hour */

    uint64_t replies_bytes, queries_bytes; /* sizes of the machine's queues, as in runner_setup; 0 = 16 MiB */
    uint64_t events_bytes;                 /* of the history for watchers; a power of two */
    uint64_t topics_bytes;                 /* of the copies of watched events; 0 = TOPICS_BYTES_MAX */
    uint64_t forward_backlog_bytes; /* of the replies that wait for one peer; 0 = NODE_FORWARD_BACKLOG_BYTES_MAX */

    enum durability_level level;
    struct node_build build; /* set by the server; tests simulate other builds */
    /* The configured plugin. The log decides whether this file runs (U1). Must stay valid until node_close(). */
    const struct plugin_file *plugin;
    char substitute_for[65]; /* `plugin` runs in place of the version with this SHA-256 prefix; "" = none */
    bool names_are_proven;   /* every peer has shown a certificate with its name (I4) */
    bool files_travel;       /* plugins may be sent to peers and fetched from them (U8) */
    /* Whether a file may be copied from this data directory of another node (U8); NULL = from none. Thread: control. */
    bool (*trusts_directory)(const char *path);

    enum confinement confinement; /* the sandbox of the state machine's process (X12) */
    uint64_t call_timeout_ns;     /* how long one call into the machine may take */
    uint64_t memory_bytes;        /* how much a machine may allocate; 0 = no limit */
    uint64_t stuck_after_ns;      /* a job or a waiting message of this age is a problem */
    bool stops_on_fault;          /* as the leader, leave recovery from a fault to the operator (X5) */
    uint64_t machine_delay_ns;    /* the node only votes for this long, before it starts its machine */

    const struct disk *disk;
    const struct kv *kv;
};

enum node_change_kind {
    NODE_CHANGE_ADD = 1,
    NODE_CHANGE_PROMOTE,
    NODE_CHANGE_REMOVE,
    NODE_CHANGE_REPLACE,
    NODE_CHANGE_MOVE,
    NODE_CHANGE_SET_PRIORITY,
};

struct node_change_request {
    enum node_change_kind kind;
    /* The member to change, or its id as 16 hexadecimal digits. ADD, REPLACE: the name of the new member. */
    char name[IDENTITY_NAME_BYTES_MAX];
    char old_name[IDENTITY_NAME_BYTES_MAX]; /* REPLACE: the member to remove, or its id */
    char client[NODE_ADDRESS_BYTES_MAX];    /* needed for ADD; REPLACE, MOVE: "" = keep the old address */
    char peer[NODE_ADDRESS_BYTES_MAX];
    bool learner;       /* ADD: the new member stays a learner */
    bool force;         /* REMOVE: also remove a voter that is not heard */
    bool sets_priority; /* false: the member keeps its priority, or inherits that of the replaced member */
    uint8_t priority;
    uint64_t timeout_ns; /* the change ends after this time; its completed steps remain */
};

struct node_change_result {
    /* 0                       done
     * EINVAL                  rejected, for the reason in `why`
     * ENOTFOUND               no member has that name
     * EUNAVAILABLE, ETIMEDOUT ask again: the change continues where it stopped */
    int error;
    raft_member id;   /* the member that was added or changed */
    raft_index index; /* index of the newest configuration */
    char why[NODE_WHY_BYTES_MAX];
};

struct node_owner_warning {
    enum problem_code code;
    char fact[NODE_WARNING_BYTES];
    const char *advice; /* a constant string; NULL = use the table of problems */
};

/* The callbacks of the API server, all called from node_drain(). A callback may call read-only functions, such as
 * node_leader() and node_status_read(), but must not propose or query until the iteration has ended. */
struct node_owner {
    void *context;

    /* The outcome of a proposal. As in `queried`, the body is valid only during the call. The errors:
     * 0                        applied
     * EUNKNOWN                 appended, but whether it is committed is not known
     * ESKIPPED                 X7: committed, but never applied; the body is the reason, as a text
     * ENOTLEADER, EFULL, EUNAVAILABLE, ETOOBIG, EINVAL, EQUARANTINED
     *                          definitely not applied
     * ENOTFOUND, EWINDOW, EREPLIED
     *                          the session rejected this copy of the command (sessions_judge()). An earlier copy may
     *                          have been applied; with EREPLIED one was. A forwarded command also gets EREPLIED
     *                          if the leader has had no space for its reply.
     * A command with an idempotency key may get the errors of sessions_judge_key(). */
    void (*proposed)(void *context, uint64_t tag, const struct reply *outcome);

    /* The errors: EMACHINE (the body is the reason, as a text), ENOTLEADER, EUNAVAILABLE, EFULL, ETOOBIG, EINVAL
     * (the state machine answers no queries). */
    void (*queried)(void *context, uint64_t tag, const struct reply *answer);

    /* A partial answer to a query that runs in steps (H15, statemachine/runner/queries/step.h). The chunk is valid only if
     * `queried` follows without an error. May be NULL. */
    void (*query_chunk)(void *context, uint64_t tag, const struct reply *answer);

    /* Error 0: the target leads now. If no target was named, some other member does, see node_leader().
     * ETIMEDOUT: the transfer failed. */
    void (*transferred)(void *context, uint64_t tag, int error);

    void (*member_changed)(void *context, uint64_t tag, const struct node_change_result *result);

    /* The leader or the readiness of this node has changed. */
    void (*changed)(void *context);

    /* Reports the problems that only the owner can see, and returns their count. Called whenever the status is
     * read. May be NULL. */
    size_t (*warnings)(void *context, struct node_owner_warning ret[NODE_OWNER_WARNINGS_MAX]);

    /* The answer to node_backup(), valid during the call. The errors:
     * EGONE         this node no longer has the part, or has no snapshot that is new enough
     * EFULL         a snapshot is being written; ask for the head again
     * EUNAVAILABLE  ask another member
     * EINVAL        the offset is not within the entry */
    void (*backup_answered)(void *context, uint64_t tag, int error, const struct backup_answer *answer);
};

struct node;

/* Open a node: lock the directory, read the identity and, if the node has a complete bootstrap record, recover the
 * storage. This blocks, so call it before the loop runs.
 * why  after an error, a human-readable message
 * Returns 0, EINVAL, or an error of storage_open() or identity_open(). */
int node_open(const struct node_options *options, const struct node_env *env, const struct node_owner *owner,
              struct node **ret, char *why, size_t why_capacity);

/* The options must name the cluster, machine and durability that the directory was bootstrapped with. EFOREIGN. */
int node_check_bootstrap(const struct node_options *options, const struct bootstrap_record *bootstrap, char *why,
                         size_t why_capacity);

/* The caller owns the transport. It opens the transport after node_open(), with this owner and this handshake, and
 * attaches it before the first node_drain(). It closes the transport after the last node_drain() and before
 * node_close(). */
struct transport_owner node_transport_owner(struct node *node);
void node_transport_handshake(const struct node *node, struct transport_handshake *ret);
void node_attach(struct node *node, struct transport *transport);

/* Close a node after its threads have exited. The transport stays open. Takes NULL. */
void node_close(struct node *node);

/* Run one iteration. */
void node_drain(struct node *node);

/* The time by which node_drain() must be called again. A later call counts towards the node's delay. */
uint64_t node_deadline_ns(struct node *node);

/* The work of one thread: handle everything that is queued and return without waiting. Not for NODE_LOOP.
 * Returns the time in ns until the next call is due even without a wake-up; 0 = call again immediately, UINT64_MAX =
 * only after a wake-up. */
uint64_t node_work(struct node *node, enum node_thread thread);

/* Whether the loop gains by calling node_work(NODE_JOURNAL) itself, instead of waking that thread. */
bool node_journal_is_quick(const struct node *node);

/* A number that changes when the log grows or the state machine answers a query, and never while the node is idle. */
uint64_t node_request_count(const struct node *node);

struct node_command {
    uint16_t kind; /* enum command_kind */
    uint64_t session;
    union { /* as in struct command_header */
        uint64_t seq;
        uint64_t forward_id;
        uint64_t session_limit;
    };
    uint64_t key_date_ms;     /* of a dated idempotency key, whose id lacks the date so far (key_id.h); otherwise 0 */
    struct key_id shared_key; /* the key's shared id, also without the date; zero = it has none */
    const char *client;       /* the name in the client's certificate; NULL = none */
    const uint8_t *payload;
    uint32_t payload_bytes;
    bool waits;   /* the caller repeats the command until there is space, so EFULL does not count as a rejection */
    bool rewinds; /* set log time back to the majority's time (M12). The kind must be COMMAND_TICK. Not forwarded. */
    /* If the leader is lost, wait for the next leader and look for the command in the log (M13). The outcome is then
     * rarely EUNKNOWN, but may arrive after the outcomes of later commands. Only for a state machine command without
     * a session or an idempotency key. */
    bool is_traced;
    uint64_t timeout_ns; /* how long the caller waits for a forwarded command; 0 = not known */
};

/* Propose one command. Its bytes are copied before the function returns. Like the other functions that request
 * something, it wakes NODE_LOOP, because an iteration is due.
 * may_forward  a follower may send the command to the leader, once
 * Returns 0: `proposed` will be called exactly once with this tag. After an error the command is definitely not
 * appended:
 * ENOTLEADER    node_leader() returns the leader
 * EFULL         wait, then try again
 * EUNAVAILABLE  no leader is known, this node starts or stops, or it hands leadership over (node_hands_over())
 * EQUARANTINED  X7: a command of this client with the same bytes was skipped within the last minute
 * EEXIST        the command rewinds, but log time is not ahead
 * ETOOBIG, EINVAL */
int node_propose(struct node *node, const struct node_command *command, bool may_forward, uint64_t tag);

enum node_consistency {
    NODE_LINEARIZABLE = 0, /* the leader's state, confirmed by a read round or by the lease */
    NODE_LOCAL = 1,        /* this node's present state */
    /* Linearizable, from this node's state: the leader only tells the index that this state must have reached. */
    NODE_FOLLOWER = 2,
    /* This node's state, if it shows everything that was acknowledged max_staleness_ns ago. Otherwise as
     * NODE_FOLLOWER. */
    NODE_BOUNDED_STALE = 3,
};
struct node_query {
    uint16_t kind;      /* enum command_kind */
    const char *client; /* as in struct node_command */
    uint64_t caller;    /* identifies the client, also one without a name; callers take turns */
    enum node_consistency consistency;
    raft_index min_index;      /* the state must include this entry; ETIMEDOUT if it is not committed here in time */
    uint64_t cluster_id;       /* the cluster that min_index is from; 0 = not checked */
    uint64_t max_staleness_ns; /* for NODE_BOUNDED_STALE */
    uint64_t timeout_ns;       /* from now; 0 = 10 s for min_index, and no limit on the wait for its turn */
    const uint8_t *query;
    uint32_t query_bytes;
    /* The query is a command with this session and seq, which a forked copy of the state machine applies (H16). The
     * answer is empty, or EMACHINE if the copy has crashed or hung. Where no such copy is possible, it succeeds. */
    bool is_rehearsal;
    bool is_quarantined; /* the copy applies nothing, and answers EQUARANTINED unless the command is a retry */
    uint64_t session, seq;
    struct key_id shared_key;
    uint32_t *ret_place; /* NULL, or set when the query is accepted: the place for node_query_cancel() */
};

/* What this node knows about the earlier commands of a client that had the same bytes. An upgrade erases it. */
enum node_quarantine : uint8_t {
    NODE_QUARANTINE_NONE,
    NODE_QUARANTINE_SKIPPED,   /* one was skipped within the last minute, so the leader rejects this one (X7) */
    NODE_QUARANTINE_REHEARSED, /* one has failed its rehearsal within the last minute */
    NODE_QUARANTINE_RELEASED,  /* either happened before that, or this is a retry of the skipped command itself */
};

/* The hashes are those of channel_request_hash(). Only the latest 64 skips and 64 rehearsals are remembered. */
enum node_quarantine node_quarantine_of(const struct node *node, struct command_mark command);
void node_note_failed_rehearsal(struct node *node, uint64_t hash);
/* Forget the failures of these bytes whose minute is over. */
void node_note_survived_rehearsal(struct node *node, uint64_t hash);

/* Like node_propose(), but the answer comes through `queried`. Returns ENOTFOUND if min_index is of another cluster
 * than node_cluster_id(). If the query was forwarded and the connection to the leader is lost, the answer is
 * ECLOSED. */
int node_query(struct node *node, const struct node_query *query, bool may_forward, uint64_t tag);

/* Cancel a query that was accepted and is not answered yet. O(1).
 * Returns true: the query is cancelled, and `queried` will not be called for it. False: the machine has the query
 * already, and `queried` will be called; with EUNAVAILABLE if the machine had not begun. */
bool node_query_cancel(struct node *node, uint32_t place, uint64_t tag);

struct node_watch_view {
    struct topics *topics;
    log_position last; /* for topics_next() */
    bool is_current;   /* the machine has applied all that was committed two seconds ago */
};

/* The events and commands that watchers may read, valid until the next iteration. A watcher is a struct subscriber.
 * Call this at least once a second while there are watchers: without such calls the view does not advance. */
struct node_watch_view node_watch_view(struct node *node);

/* Hand leadership to the member with this name; "" = any voter. The target must be caught up.
 * Returns ENOTLEADER, ENOTFOUND, EUNAVAILABLE (also if that member lags), or EEXIST if that member already leads. */
int node_transfer(struct node *node, const char *target, uint64_t tag);

/* Order the listed nodes to bootstrap a new cluster. The order lasts a second, so repeat the call until it returns 0.
 * Returns 0: this node belongs to a cluster; EUNAVAILABLE: not yet; EEXIST: a cluster exists without this node. */
int node_cluster_init(struct node *node, enum node_init init);

/* Change the members. Only the leader can do this, one change at a time. A second request for the same change takes
 * over the running change. A request for a change that is already in effect succeeds.
 * Returns 0: `member_changed` will be called exactly once with this tag. Otherwise ENOTLEADER, or EUNAVAILABLE:
 * there is no leader, this node starts or stops, or another change runs. */
int node_change_members(struct node *node, const struct node_change_request *request, uint64_t tag);

/* Ask for a part of a backup. Returns 0: `backup_answered` will be called exactly once with this tag. Otherwise EINVAL,
 * EFULL or EUNAVAILABLE. */
int node_backup(struct node *node, const struct backup_request *request, uint64_t tag);

/* Numbered like MachineAction in admin.proto. */
enum node_machine_action {
    NODE_MACHINE_STORE = 1,   /* any node: store a chunk of a plugin; the caller checks U8 */
    NODE_MACHINE_UPGRADE = 3, /* the leader: try a stored version on all members, then make it the active version */
    NODE_MACHINE_SKIP,        /* the leader: skip the command at which it is halted */
    NODE_MACHINE_FINALIZE_UPGRADE, /* the leader: raise the format level */
    NODE_MACHINE_CONFIGURED,       /* as UPGRADE, to the file that all members are configured with */
    NODE_MACHINE_KEY_RETENTION,    /* the leader: show or change the retention of idempotency keys */
    NODE_MACHINE_SNAPSHOT,         /* any node: take a snapshot now */
};

struct node_machine_request {
    enum node_machine_action action;
    struct version_id id;     /* STORE, UPGRADE */
    uint64_t ticket;          /* UPGRADE, CONFIGURED, SNAPSHOT: a random number, not 0, for each attempt */
    bool confirmed;           /* SKIP, UPGRADE: decide even though a member may have answered the command (X5) */
    bool is_dry_run;          /* UPGRADE, CONFIGURED: end after the dry run */
    bool is_forced;           /* UPGRADE, CONFIGURED: check neither pending work nor rows */
    uint32_t pause_ms_max;    /* UPGRADE, CONFIGURED: a longer pause needs confirmation; 0 = no limit */
    bool stops_for_risks;     /* UPGRADE, CONFIGURED: a risk to data needs confirmation */
    uint64_t accepted_risks;  /* the `risks` of earlier results; these do not stop the request again */
    bool stops_for_drawbacks; /* UPGRADE, CONFIGURED: so does any other warning that has to come beforehand */
    bool is_of_shard;         /* UPGRADE, CONFIGURED, FINALIZE_UPGRADE: the caller knows that the cluster is a shard */
    log_position position;    /* SKIP */
    uint32_t key_retention_s; /* KEY_RETENTION; 0 = change nothing */
    const char *member;       /* SNAPSHOT: the name of the node that is meant. `confirmed` also erases its log (D9) */
    char client[NODE_SOURCE_BYTES_MAX]; /* who asks, for the log */
    /* STORE: the bytes from `offset` on, of a file of total_bytes. */
    const uint8_t *chunk;
    uint64_t chunk_bytes, offset, total_bytes;
};

struct node_machine_result {
    /* 0             done, or under way
     * EINVAL        rejected or failed, for the reason in `text`
     * ENOTFOUND     UPGRADE: this node has not stored the file
     * ENOTLEADER, EUNAVAILABLE */
    int error;
    bool done;
    bool needs_confirmation;       /* with EINVAL: the same request with `confirmed` would be carried out */
    uint64_t pause_ms;             /* with needs_confirmation: the pause, if it exceeds pause_ms_max */
    uint64_t risks;                /* with has_risks: see accepted_risks */
    bool has_risks, has_drawbacks; /* with needs_confirmation: the request stops for these, and `text` has them */
    raft_index index;              /* UPGRADE, CONFIGURED, when done: of the entry that activated the version */
    uint32_t key_retention_s;      /* KEY_RETENTION, when done */
    uint64_t offset;               /* STORE: where the next chunk must begin */
    char text[6144];               /* for people: the result, or the present step */
};

/* Start or continue an action, without blocking. Repeat the same request several times per second, until the result
 * is done or has an error. A request that is already satisfied is done immediately. */
void node_machine_request(struct node *node, const struct node_machine_request *request,
                          struct node_machine_result *ret);

struct node_machine_overview {
    uint32_t format_level;
    uint64_t commands_skipped;
    struct machine_record record; /* committed */
    /* One for each of record.skipped, valid in this iteration; NULL = none, or not resolved yet. */
    const struct frames *backtraces[SKIPPED_KEPT];
    struct version_list stored; /* at this node */
    struct {
        bool is_heard;         /* the member has reported recently; otherwise the other fields are zero */
        bool has_active;       /* the member has stored the active version's file */
        uint32_t format_level; /* the highest level that the member's build reads */
        struct version_id configured;
    } members[RAFT_MEMBERS_MAX]; /* by peer number */
};

/* Returns 0, or EUNAVAILABLE: this node is not operational. */
int node_machine_overview(const struct node *node, struct node_machine_overview *ret);

/* Whether commands and queries are rejected because the state machine is halted (X4) or has diverged (D2). */
bool node_machine_refuses(const struct node *node);

/* Why commands wait whatever the load is, as a constant "problem; advice" for a client. NULL = no such cause is known,
 * so a command that cannot be applied in time has met an overload. */
const char *node_commands_obstacle(const struct node *node);

/* Whether this node rejects calls, except local queries, because no majority can agree on the state (D9). */
bool node_lacks_majority(const struct node *node);
#define NODE_NO_MAJORITY_TEXT                                                                                          \
    "the members' states differ and no majority can agree, so calls are rejected; see `lockstep explain "              \
    "states_disagree`"

/* Whether this node rejects commands and queries because it may run on a copy of a data directory (I6): its addresses
 * differ from the log's, no member has reached it, and the operator has not confirmed a move. */
bool node_may_be_copy(const struct node *node);

/* The configuration file now lists these nodes, at most RAFT_MEMBERS_MAX. The node must have a cluster id. It ignores
 * a list that gives it other addresses than it runs at, because that is the file of a later start, or of a copy. */
void node_listed_set(struct node *node, const struct node_member_options *members, uint32_t count);

/* The kind of the state machine that has started here last. */
enum node_machine_kind { NODE_MACHINE_NOT_STARTED, NODE_MACHINE_PLAIN, NODE_MACHINE_MANAGED, NODE_MACHINE_ENTITIES };
enum node_machine_kind node_machine_kind_of(const struct node *node);

/* The highest number of a shard that the running state machine knows; 0 = the cluster is no shard. */
uint32_t node_shards(const struct node *node);

/* A number that changes when the bucket leaves this shard or returns; 0 = the cluster is not a shard, or does not
 * serve the bucket. */
uint32_t node_bucket_served_epoch(const struct node *node, uint32_t bucket);

bool node_is_leading(const struct node *node);

/* The service of that machine, valid until the next iteration; NULL = the state machine has none. */
const struct service_table *node_service(const struct node *node);

/* Whether the state machine has applied all that was committed before this process started. */
bool node_machine_has_caught_up(const struct node *node);

/* The resident memory of the state machine's process; 0 = none is running. Reads a file in /proc. */
uint64_t node_machine_resident_bytes(const struct node *node);
/* The same for the memory that runner.memory limits, which leaves out the sessions. */
uint64_t node_machine_allocated_bytes(const struct node *node);

/* The metrics of the state machine that answers clients, as by metrics_read(); none while no state machine runs. */
size_t node_machine_metrics(const struct node *node, struct metric ret[METRICS_MAX]);

/* Whether this leader is handing leadership over. If no other member takes it, this node accepts commands again
 * within an election timeout. So a caller that has time may wait instead of failing. */
bool node_hands_over(const struct node *node);

/* The leader's peer number, or RAFT_MEMBERS_MAX if no leader is known. */
unsigned node_leader(const struct node *node);

/* The id of this node's cluster; 0 = none yet. A cluster gets a new id when it is recovered or restored. */
uint64_t node_cluster_id(const struct node *node);

/* The highest format level that this node knows to be committed; 0 = it has no cluster yet. */
uint32_t node_cluster_format_level(const struct node *node);

/* The size of the largest command that this node accepts as a leader, and of the largest query. */
uint32_t node_command_bytes_max(const struct node *node);

/* Whether this node's ring has space for larger entries than the cluster accepts (R10). If so, ret names the member
 * whose ring is too small. */
bool node_limits_why(const struct node *node, char ret[TRANSPORT_REASON_BYTES_MAX]);

/* How long a command of this node's clients takes without a backlog, apart from the state machine's work. */
uint64_t node_commit_estimate_ns(const struct node *node);

/* What this node's state machine has spent its time on. Each of its processes begins at zero. */
struct node_machine_time {
    uint64_t command_ns; /* the commands of all nodes */
    uint64_t pause_ns;   /* ticks and queries */
};
struct node_machine_time node_machine_time(const struct node *node);

/* What the command at this position has cost this node's state machine. Returns false if the command is not applied
 * here yet; *ret_ns is then the average of all commands. */
bool node_command_cost(const struct node *node, log_position position, uint64_t *ret_ns);

/* How long a client should wait after EFULL. */
uint32_t node_retry_after_ms(const struct node *node);

/* Tell the members that this node wants to stop. Returns true when the cluster can spare the node, or when waiting
 * would not help. Poll until then, and then call node_stop(). */
bool node_may_stop(struct node *node);

/* Stop accepting proposals, hand leadership over, and let appended entries finish. When node_drained() returns true,
 * the node may be closed. */
void node_stop(struct node *node);
bool node_drained(const struct node *node);

/* Record on disk which entries are committed. Call after the threads have exited. Takes NULL. */
void node_finish(struct node *node);

/* Whether this node was removed from its cluster and has told the other members what they needed. If so,
 * call node_stop(). */
bool node_removed(const struct node *node);

/* Returns 0, or a fatal error such as a disk failure (R8) or corruption. `why` is a human-readable message. */
int node_failed(const struct node *node, const char **why);

struct node_counters {
    uint64_t commands_appended, entries_appended, bytes_appended;
    uint64_t append_entries_sent, elections, rejected_full, frames_refused;
    uint64_t commands_applied;                     /* without replays */
    uint64_t traced_answered, traced_not_appended; /* commands whose outcome this node has found in its log (M13) */
    uint64_t terms_refused;    /* messages rejected because their term was too far above this node's (R12) */
    uint64_t observer_entries; /* entries sent to observers from the log on the disk */
    uint64_t state_differs;    /* how often an alarm began because hashes differ (D1) */
    uint64_t machine_starts;   /* processes that were started, also for dry runs and upgrades (X1) */
    uint64_t machine_faults;   /* how often the state machine's process crashed or was killed */
    uint64_t state_transfers;  /* states of other members that replaced this node's state */
    uint64_t snapshots_restored, snapshots_rejected; /* own snapshots: verifications begun, and failed (N5) */
    uint64_t write_stalls, write_stall_ns;           /* how often and how long commands waited for a flush */
    uint32_t append_entries_inflight_max;
};

/* The readers that keep entries in the ring from being overwritten. */
enum node_holder { NODE_HOLDER_JOURNAL, NODE_HOLDER_LOG, NODE_HOLDER_PEERS, NODE_HOLDERS };

struct node_status {
    bool operational;
    bool ready;            /* /readyz: the cluster serves commands, and this node works and has caught up */
    const char *not_ready; /* the reason if ready is false; owned by the node */
    bool only_queries;     /* not ready, because the whole cluster rejects commands; this node still answers queries */
    bool machine_is_slow;  /* a call into the machine has lasted 5 s, or outlasts its timeout */
    bool machine_halted;   /* the state machine has failed twice at the same place in the log (X4) */
    bool may_upgrade;      /* all members are configured with one file, which is not known to have been active (U1) */
    bool state_differs;    /* this replica is stopped, because a majority has other hashes (D2) */
    struct machine_version version; /* the version that runs; the active version if none runs */
    uint64_t commands_skipped;      /* since the cluster's bootstrap */
    uint32_t format_level;

    struct raft_status raft;
    struct storage_status storage;
    struct runner_status runner; /* all zero while no machine runs */
    uint64_t memtable_bytes;
    struct identity identity;
    struct node_counters counters;
    struct ring_status ring;
    struct node_hold {
        /* From the oldest byte that this reader needs to the newest byte; 0 = the reader needs none. */
        uint64_t bytes;
        uint64_t held_ns; /* for how long that byte has been the oldest one */
    } holds[NODE_HOLDERS];

    unsigned leader_peer;
    struct {
        raft_member id;         /* 0 = not known yet */
        uint8_t role, priority; /* role: enum configuration_role; 0 = not a member, or not yet */
        bool voter, connected;
        bool joining; /* the node is being asked whether it can be admitted */
        raft_index match;
        bool shared_memory; /* this field to doorbells_spared: see struct transport_peer_status */
        uint64_t lag_bytes, lapped, doorbells, doorbells_spared;
        char note[TRANSPORT_REASON_BYTES_MAX];
    } members[RAFT_MEMBERS_MAX]; /* by peer number */
    struct transport_observers observers;

    raft_index configuration_index; /* index of the newest configuration's entry; 0 = the bootstrap record */
    bool joint;
    /* What the running change of members does; "" = no change runs here. */
    char change[TRANSPORT_REASON_BYTES_MAX];

    /* The problems that this node's modules have found. node_overview() has those of the whole cluster. */
    char warnings[NODE_WARNINGS_MAX][NODE_WARNING_BYTES];
    struct node_warned {
        enum problem_code code;
        unsigned peer;              /* the member that has the problem; NODE_WARNING_OWN = this node */
        struct problem_parts parts; /* of the line in `warnings` */
    } warned[NODE_WARNINGS_MAX];
    uint32_t warning_count;
};

void node_status_read(struct node *node, struct node_status *ret);

/* Whether a client should keep waiting for the requests that it has sent to this node.
 * status  freshly read by node_status_read() */
bool node_is_serving(struct node *node, const struct node_status *status);

const struct node_options *node_options_of(const struct node *node);
/* The limits of the cluster, or those of the configuration file before bootstrap. */
const struct session_limits *node_sessions(const struct node *node);

/* For how long the cluster guarantees an ordinary idempotency key. */
uint64_t node_key_retention_ns(const struct node *node);
/* The time by which the client of a key with this date should date its keys, in ms since 1970. Returns 0 if that date
 * is about right, unless `always` is set. */
uint64_t node_key_time_ms(const struct node *node, uint64_t date_ms, bool always);

/* The entry at which the replica of a stopped node was found to differ from the majority (D8). 0 = no divergence in
 * the cluster with this id, or none since the last state transfer. Only reads the data directory. Thread: any. */
raft_index node_directory_diverged_at(const struct disk *disk, const char *directory, uint64_t cluster_id);

#endif
