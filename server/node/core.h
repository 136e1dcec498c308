/* SPDX-License-Identifier: Apache-2.0 */
/* core.h - the internal state of a node and the functions that its files node*.c share. Outside them
 * only tests include it.
 *   node.c                 opens and closes a node; runs its turn, performs the core's effects, reports the status
 *   birth.c           founds a cluster, once (I2), and brings a new node into an existing cluster
 *   members.c         keeps the configurations of the log and the slots of peers, checks the hello of a peer
 *   change.c  adds, promotes, removes, replaces and moves members
 *   limits.c          raises the number of bytes that a leader may append, when all members agree
 *   restarts.c        level memory: replaces members that lost their data
 *   peers.c           receives and sends messages, takes the leader's blocks, loads old blocks for slow peers
 *   blocks.c          gives single blocks and pieces of snapshots to members that ask for them
 *   observers.c       gives old blocks to processes of this host that follow the committed log
 *   snapshots.c        takes snapshots, sends them to peers, installs the leader's; follows the start of the log
 *   proposals.c       fills and seals blocks, reports the outcome of each proposal
 *   reads.c           holds each query until the state is fresh enough for it
 *   disk.c            reacts to a disk that is full or does not complete its writes
 *   repair.c          gets damaged blocks and snapshots back from other members before the node is alive
 *   forwards.c         sends commands and queries on to the leader
 * Thread: loop, except node_control_work() and node_snapshots_work(). */
#ifndef LOCKSTEP_SERVER_NODE_CORE_H
#define LOCKSTEP_SERVER_NODE_CORE_H

#include <assert.h>
#include <stdatomic.h>

#include "base/assert.h"
#include "server/node/node.h"
#include "storage/snapshot_file.h"

enum {
    /* A leader has at most this many sealed blocks that are neither committed nor durable here. Until one of them
     * is, the open block grows. */
    NODE_SEALED_MAX = 4,
    NODE_ENTRIES_MAX = 16384, /* blocks in one APPEND */
    NODE_FORWARDS_MAX = 4096, /* commands and queries that wait for the leader's answer */
    /* Answers of the machine handled in one turn; one answer is always handled. */
    NODE_ANSWERS_BYTES_MAX = 1 << 20,
    NODE_ANSWER_BYTES_MIN = 64, /* a shorter answer counts as this many bytes */
    NODE_MESSAGES_A_TURN_MAX = 256,
    /* Peers' messages are handled only while the core has room for this many persists. Otherwise the messages wait in
     * the transport. */
    NODE_PERSIST_ROOM_TO_READ = 8,
    /* A leader needs more room to seal a block than to read messages. So it still reads them when its disk hangs. */
    NODE_PERSIST_ROOM_TO_SEAL = 2 * NODE_PERSIST_ROOM_TO_READ,
    NODE_READY_LAG_BLOCKS = 4096, /* a ready node has applied all but the last 4096 committed blocks */
    NODE_PROTOCOL = 1,            /* version of the peer protocol; both nodes must have the same */
    NODE_FEATURE_LEVEL = 1,
    NODE_REFUSALS_REMEMBERED = 8,
    NODE_ENTRY_CONFIGURATIONS_MAX = TRANSPORT_APPEND_BYTES_MAX / (BLOCK_HEADER_BYTES + CONFIGURATION_BYTES_MIN) + 1,
    NODE_ORIGIN_HERE = 0xff, /* the request came from a client of this node, not from a peer's slot */
    /* R10: the most uncommitted bytes that the members agree on. A leader needs no more. So no ring has to be larger
     * than four times this number, and one that is can be made smaller again. */
    NODE_UNCOMMITTED_BYTES_MAX = 16 << 20,
};

static_assert(NODE_ENTRIES_MAX >= TRANSPORT_APPEND_BYTES_MAX / BLOCK_HEADER_BYTES, "an APPEND of empty blocks");

#define NODE_MS                 UINT64_C(1000000)
#define NODE_FORWARD_TIMEOUT_NS (15000 * NODE_MS) /* longer than any default deadline, so the client has given up */
#define NODE_READ_WAIT_NS       (10000 * NODE_MS) /* for min_index, unless the query has its own timeout */
#define NODE_FORWARD_SWEEP_NS   (100 * NODE_MS)
#define NODE_BIRTH_RETRY_NS     (50 * NODE_MS)
#define NODE_BIRTH_LISTEN_NS    (2000 * NODE_MS) /* a member dials each peer once a second: transport/tcp.c */
#define NODE_MEMBERS_LOOK_NS    (250 * NODE_MS)
#define NODE_LOST_NS            (1000 * NODE_MS) /* the leader logs a member as lost after this much silence */
#define NODE_DIAL_TURN_NS       (1000 * NODE_MS) /* then the member's other address is tried */
#define NODE_CHANGE_DIAL_NS     (5000 * NODE_MS)
#define NODE_CHANGE_LOOK_NS     (20 * NODE_MS)
#define NODE_RESTARTS_NS        (60000 * NODE_MS) /* for one attempt to replace a member that lost its data */
#define NODE_RESTARTS_AGAIN_NS  (1000 * NODE_MS)  /* pause before the next attempt */
#define NODE_REMOVED_LINGER_NS  (1000 * NODE_MS)
#define NODE_REPAIR_RETRY_NS    (200 * NODE_MS)
#define NODE_PIECES_NS          (2000 * NODE_MS) /* within this time a member asks for the next piece */
#define NODE_HEAL_RETRY_NS      (1000 * NODE_MS)
#define NODE_SPACE_RETRY_NS     (10000 * NODE_MS)
#define NODE_STALL_TIMEOUTS     10                /* election timeouts without a completed write: disk is stalled */
#define NODE_SPACE_NS           (2500 * NODE_MS)  /* above 1 s: the storage looks for free space once a second */
#define NODE_HAND_OVER_NS_MAX   (60000 * NODE_MS) /* longest pause between two offers of leadership */
#define NODE_STOP_NS            (3000 * NODE_MS)  /* time limit for each of the two phases of a stop */
#define NODE_LOG_LATE_NS        (1000 * NODE_MS)  /* M8: log time further behind the wall clock leaps forward */
#define NODE_LOG_AHEAD_NS       (10000 * NODE_MS) /* `status` warns when log time is further ahead of the clock */

/* A proposal in the log or in the open block. Its client waits for the outcome. */
struct node_pending {
    uint64_t tag;
    uint8_t origin; /* the slot of the peer that forwarded the proposal, or NODE_ORIGIN_HERE */
};

struct node_proposals {
    struct node_pending *table; /* a ring of proposals_max entries, indexed by position */
    log_position answered;      /* every position below this one has had its outcome */
    log_position next;          /* position of the next command; answered to next - 1 wait for their outcome */
    uint8_t *open;              /* the open block, claimed in the ring; NULL = none is open */
    uint32_t open_bytes;
    uint32_t open_count;
    log_position open_first; /* position of the first command in the open block */
    bool term_block_due;     /* this leader still has to publish the first block of its term */
    uint64_t log_ns;         /* M8: log time; kept only while this node leads */
    uint64_t log_at_ns;      /* the now_ns at which log_ns was computed */
    bool log_is_late;        /* log time is more than NODE_LOG_LATE_NS behind the wall clock */
};

enum node_query_state { NODE_QUERY_FREE, NODE_QUERY_WAITING, NODE_QUERY_CANCELLED, NODE_QUERY_RUNNING };

struct node_query_entry {
    uint64_t tag;
    uint8_t origin;
    uint8_t state;
    uint32_t next_free;
};

/* A query that waits in a queue. The bytes of the query follow this struct. */
struct node_read {
    uint64_t ticket;      /* the read round, or the request for an index, that this query joined; 0 = none yet */
    uint64_t asked_ns;    /* when that round or request began */
    uint64_t deadline_ns; /* the query fails if min_index is not committed here by then */
    uint64_t entity;
    raft_index min_index;
    uint64_t session, seq;
    uint32_t query; /* entry in the table of queries; UINT32_MAX = this record is empty, skip it */
    uint32_t bytes;
    bool index_only; /* a follower asked for the committed index alone, there is no query to run */
};

enum { NODE_READS_ROUNDS, NODE_READS_INDEXES, NODE_READS_PARKED, NODE_READ_QUEUES };

struct node_read_queue {
    uint8_t *bytes;                /* a ring of records: a struct node_read and its query. No record wraps around. */
    uint64_t head, tail, ticketed; /* positions in the ring; ticketed = the first record without a ticket */
};

struct node_reads {
    struct node_query_entry *table; /* queries_max entries */
    uint32_t free;                  /* first free entry, UINT32_MAX = none */
    struct node_read_queue queues[NODE_READ_QUEUES];
    uint64_t index_ticket; /* ticket of the newest request for the leader's index */
    /* When to repeat that request, because a message may be lost; UINT64_MAX = no request is open. */
    uint64_t index_due_ns;
    /* A state with this index applied shows all that was acknowledged before known_ns; 0 = no index is known. */
    raft_index known_index;
    uint64_t known_ns;
    raft_index parked_commit; /* the commit index when the parked queries were last checked */
    uint64_t parked_due_ns;   /* the earliest deadline of a parked query */
    /* Total size of the queries that are still parked. The queue also holds records of queries that have left it. */
    uint64_t parked_bytes;
};

/* A command or query that was sent to the leader and waits for its answer. */
struct node_forward_entry {
    uint64_t id; /* 0 = this entry is free. The leader's answer repeats the id. No id is used twice. */
    uint64_t tag;
    uint64_t sent_ns;
    uint8_t kind;
    uint8_t peer;
};

/* How far the installation of the leader's snapshot has come. */
enum node_install_step {
    /* Pieces of the snapshot may arrive. They are stored beside the log, and the node works as usual. */
    NODE_INSTALL_NONE,
    /* All pieces are stored. The thread "snapshots" reads them into a new machine state. */
    NODE_INSTALL_READING,
    NODE_INSTALL_READ, /* The reading has ended, successfully or not. */
    /* The core has agreed to the snapshot. The node takes no more blocks, and the machine stops applying. */
    NODE_INSTALL_HALTING,
    NODE_INSTALL_STORING, /* The log thread replaces the log by the snapshot. */
};

struct node_install {
    /* enum node_install_step. The loop changes it, except READING -> READ: that is a release store of the thread
     * "snapshots". */
    _Atomic int step;
    bool storing;                  /* a piece is being written to the disk; the leader gets the ack afterwards */
    struct raft_snapshot snapshot; /* the snapshot that the newest piece belongs to */
    uint64_t piece_ns;             /* when the newest piece arrived */
    struct runner_state *state;
    int error;
    char why[NODE_WHY_BYTES_MAX];
};

enum node_load_state { NODE_LOAD_IDLE, NODE_LOAD_WANTED, NODE_LOAD_READING, NODE_LOAD_DONE };

/* Old blocks, or a piece of a snapshot, that the control thread reads from the disk for one peer. */
struct node_load {
    /* enum node_load_state. The loop sets IDLE/DONE -> WANTED -> READING, control sets READING -> DONE (release). */
    _Atomic int state;
    raft_index first, last;
    uint64_t bytes_max;
    uint8_t *buffer; /* allocated at the peer's first load */
    uint64_t buffer_bytes;
    raft_index ret_last;
    uint64_t ret_bytes;
    bool is_piece; /* true: a piece of a snapshot; false: blocks */
    struct raft_piece piece;
    struct storage_snapshot ret_snapshot;
    uint64_t ret_offset;
    bool on_its_way; /* the transport still sends from the buffer, until its blocks_idle() returns true */
    /* The core asked for something else during this read. When the read is done, the core is told to ask again. */
    bool dropped;
};

/* The name of a block. It is the body of BLOCK_GET, and the first part of BLOCK. */
struct node_block_name {
    uint32_t group;
    uint32_t header_crc;
    raft_index index;
};
static_assert(sizeof(struct node_block_name) == 16, "no padding on the wire");

/* The body of PIECE_GET: the part of a snapshot that the asking member already holds. The answer is the next piece. */
struct node_piece_name {
    uint32_t group;
    uint32_t checksum; /* checksum of the snapshot that is partly held */
    raft_index index;  /* last block of that snapshot; 0 = nothing is held */
    uint64_t offset;
    raft_index needed; /* the asking member has no use for a snapshot of an earlier block */
};
struct node_piece_head {
    /* The snapshot that the piece is from; base.index 0 = no useful snapshot exists yet. */
    struct snapshot_bytes is;
    uint64_t offset;
};
static_assert(sizeof(struct node_piece_name) == 32 && sizeof(struct node_piece_head) == 56, "no padding on the wire");

/* A request of another member for a block or a piece of a snapshot. */
struct node_question {
    raft_member from;
    uint8_t type; /* MESSAGE_BLOCK_GET or MESSAGE_PIECE_GET; 0 = no request */
    struct node_block_name block;
    struct node_piece_name piece;
};

struct node_blocks {
    struct node_question asked[RAFT_MEMBERS_MAX];
    /* enum node_load_state. The loop sets IDLE/DONE -> READING, control sets READING -> DONE. */
    _Atomic int state;
    unsigned peer; /* the peer whose request is being read, or was read last */
    /* In state READING, the fields from here to ret_head belong to the control thread. */
    struct node_question reading;
    uint8_t *buffer;    /* allocated at the first request */
    uint32_t ret_bytes; /* size of the answer; 0 = the block or piece is not held here, or cannot be read */
    struct node_piece_head ret_head; /* describes the piece, if the answer is a piece */
    /* Until then a member may ask for the next piece, so the snapshot is still needed. */
    uint64_t pieces_until_ns;
};

struct node_observers {
    _Atomic int state; /* as in struct node_blocks */
    /* In state READING, this field and those below belong to the control thread. */
    struct transport_question question;
    /* When the question came, the log on the disk held the blocks base + 1 to stored. */
    raft_index base, stored;
    raft_index low, high; /* the block with the wanted position is one of low to high */
    struct local_answer answer;
    uint32_t ret_bytes;
    uint32_t ret_blocks; /* number of blocks whose last byte is in the answer */
    uint8_t packet[LOCAL_ANSWER_BYTES_MAX];
};

struct node_birth {
    uint64_t retry_ns;
    unsigned listen_rounds; /* for so many more periods of NODE_BIRTH_RETRY_NS this node only listens */
    /* A member of an existing cluster has contacted this node. identity.has_heard is the durable copy. */
    bool heard;
    /* What must happen before this node belongs to a cluster; "" = this node has a cluster. */
    char waits[NODE_WHY_BYTES_MAX];
    /* Not 0: node_restarts_begin() gave this node a new member id, and the directory still holds the old member's
     * log. This is the id of the cluster of that log. */
    uint64_t old_cluster_id;
    struct {
        bool answered; /* the peer belongs to no cluster and has heard of none */
        raft_member id;
        bool stored; /* the peer has stored our pending birth record durably */
    } peers[RAFT_MEMBERS_MAX];
};

enum node_slot_kind {
    NODE_SLOT_FREE,
    NODE_SLOT_LISTED,  /* from the configuration file, before birth */
    NODE_SLOT_MEMBER,  /* named by the newest configuration */
    NODE_SLOT_GUEST,   /* knows a newer configuration than this node does */
    NODE_SLOT_JOINING, /* dialled because it is to be admitted as a member */
};

struct node_slot {
    uint8_t kind;
    /* The cluster id in the last hello from the member's own address; 0 = the node there has no complete birth
     * record. */
    uint64_t hello_cluster_id;
    uint64_t said_cluster_id; /* the cluster id in the hello of the connection that was accepted last */
    raft_index guest_index;   /* GUEST: index of the newer configuration that this peer knows */
    uint64_t ring_bytes;      /* size of the member's ring, by the last hello from its own address */
    /* The number of the last hello with this member's id, counted over the hellos of all members; 0 = none came. */
    uint64_t hello_number;
    raft_term far_term; /* R12: the highest term for which a message of this peer was refused; 0 = none */
    /* Since when this node, as the leader, has heard nothing of the member; 0 = the member is heard. */
    uint64_t silent_since_ns;
    bool lost; /* a log line has said that this member is lost */
    /* The addresses in the member's own configuration file; "" = not known. */
    char said_client[NODE_ADDRESS_BYTES_MAX], said_peer[NODE_ADDRESS_BYTES_MAX];
    bool move_advised; /* a log line has said that the cluster knows other addresses of this member */
    /* The member is dialled at the address in this node's configuration file, not at the one in the cluster's
     * configuration. */
    bool dials_listed;
    uint64_t dial_ns; /* when the member was last connected, or when dials_listed last changed */
};

struct node_members {
    /* Ascending by index: the newest committed configuration, then every later one. Changes are rare, so the list
     * grows by realloc(). */
    struct storage_configuration *configurations;
    uint32_t count, room;
    /* The slot with the same number in options.members has the name and the addresses. */
    struct node_slot slots[RAFT_MEMBERS_MAX];
    uint64_t hello_count;
    bool slots_due, hello_due; /* update the transport's peers, or this node's hello, at the end of this turn */
    bool limits_due;           /* R10: check whether the rings of all members have become larger */
    bool removed;              /* this node was removed. That is final, because a member id is never used again. */
    uint64_t removed_ns, look_ns;
    /* The advice to run `member move`, if the cluster knows another address of this node; "" = the address is right. */
    char moved[NODE_WHY_BYTES_MAX];
    /* Checksums of the refusals that were logged last, so that the same line is not logged again and again. */
    uint32_t refused_said[NODE_REFUSALS_REMEMBERED];
    unsigned refused_next;
};

/* The change of members that this leader carries out. */
struct node_change {
    bool begins;  /* the change was requested after the last turn, and begins in the next one */
    bool is_own;  /* restarts.c requested the change, so no caller waits for the result */
    uint8_t step; /* enum change_step in change.c; 0 = no change runs */
    struct node_change_request request;
    uint64_t tag;
    /* Another call asks for the same change: the first caller gets an error, the new one the result. */
    bool superseded;
    uint64_t superseded_tag;
    raft_member id, old_id; /* the member that is added or changed, and the member that is removed; 0 = none */
    bool votes;             /* member `id` becomes a voter; decided in the step VOTE */
    unsigned peer;          /* the JOINING slot of the new node; RAFT_MEMBERS_MAX = none */
    uint64_t dial_deadline_ns, hear_deadline_ns, deadline_ns;
    uint64_t own_again_ns;  /* restarts.c may not begin another change before then */
    raft_index waits_index; /* index of the configuration that the current step appended; 0 = none yet */
    char progress[NODE_WHY_BYTES_MAX];
};

/* Which trouble the disk has, and since when. */
struct node_disk {
    uint64_t asked_seq; /* number of the newest persist that was requested */
    uint64_t done_seq;  /* number of the newest persist that was durable at the last turn */
    /* How long the journal, or the log, has made no progress although it had work. */
    uint64_t journal_ns, log_ns;
    raft_index stored; /* the last block that the log had stored at the last turn */
    uint64_t turn_ns;  /* when the last turn was */
    uint64_t since_ns; /* when the present trouble began */
    bool abstains;     /* the core was told neither to vote nor to lead */
    bool handing_over; /* the journal is stalled, and this leader has offered leadership to another member */
    int full;          /* enum trouble: the last lack of space, which was seen at full_ns; 0 = there is space again */
    uint64_t full_ns;
    bool refuses;                 /* refuse commands, because the journal has no space for them */
    uint32_t offers;              /* how often leadership was offered during this trouble */
    uint64_t offer_ns;            /* when to offer leadership again */
    char why[NODE_WHY_BYTES_MAX]; /* the trouble as a sentence for people; "" = the disk works */
};

struct node_repair {
    bool opening; /* a repair runs: the storage is damaged and not open yet */
    /* Not NULL: only the newest snapshot is damaged, and the builder stores the snapshot that another member sends.
     * NULL: blocks are missing. */
    struct builder *builder;
    raft_index needed; /* the new snapshot must contain the log up to this block at least */
    struct storage_missing missing[STORAGE_MISSING_MAX];
    uint32_t missing_count;
    struct storage_patch *patches; /* the blocks that other members gave; each is allocated by itself */
    uint32_t patch_count, patch_room;
    uint64_t repaired; /* blocks and snapshots repaired since the start */
    uint64_t due_ns;   /* when to send the next request */
    unsigned peer;     /* the member that was asked last */
    bool answered;     /* that member gave what it was asked for */
    char why[NODE_WHY_BYTES_MAX];
};

/* J7: damage on this node's disk that a new snapshot can replace, because the machine still has the state. */
struct node_heal {
    bool is_snapshot;  /* true: the snapshot is damaged; false: a block of the log */
    raft_index index;  /* the damaged block, or the last block of the damaged snapshot; 0 = no damage is left */
    uint64_t again_ns; /* no new snapshot is requested before then */
    /* For people, kept until the process ends; "" = there was no damage. */
    char why[TRANSPORT_REASON_BYTES_MAX];
};

/* The regular check that the newest snapshot can still be read. Only the thread "snapshots" uses this struct. */
struct node_look {
    uint64_t due_ns; /* when to read the next piece; 0 = not decided yet */
    uint64_t offset;
    uint8_t *piece; /* SNAPSHOT_PIECE_BYTES_MAX, allocated during a check */
};

struct node {
    /* options.members are the slots as they are now; a free slot has an empty name. */
    struct node_options options;
    uint32_t listed_count; /* number of members in the configuration file */
    struct node_member_options listed[RAFT_MEMBERS_MAX];
    struct node_env env;
    struct node_owner owner;
    struct transport *transport;
    uint64_t now_ns; /* read at the beginning of a turn, and again after each message */
    bool in_turn;    /* node_drain() runs: its callbacks may not propose or query */

    struct identity_directory *directory;
    struct identity identity;
    struct node_birth birth;
    struct node_members members;
    struct node_change change;

    /* Release store: all fields below are ready. Pairs with the acquire load in node_work(). */
    _Atomic bool born;
    struct storage *storage;
    struct ring *ring;
    struct runner *runner;
    struct raft *raft;
    void *raft_memory;
    uint64_t boot;                         /* number of this start, with a random part */
    raft_member slot_id[RAFT_MEMBERS_MAX]; /* the member in each slot; 0 = not known */
    /* The newest start of that member, by a hello from the member's own address. */
    uint64_t boot_seen[RAFT_MEMBERS_MAX];
    /* The last block that the member in each slot acknowledged to this node as leader, and the term of that block. */
    raft_index acked[RAFT_MEMBERS_MAX];
    raft_term acked_term[RAFT_MEMBERS_MAX];

    struct session_limits sessions; /* the limits that all members share */
    struct raft_effects effects;
    struct raft_entry *entries;                      /* NODE_ENTRIES_MAX entries */
    struct raft_configuration *entry_configurations; /* NODE_ENTRY_CONFIGURATIONS_MAX entries */
    struct {
        ring_pos pos; /* the oldest byte in use; UINT64_MAX = none */
        uint64_t since_ns;
    } holds[NODE_HOLDERS];
    raft_term ring_term; /* the term in the ring's header */
    bool ring_leads;
    uint64_t persisted_seq;
    uint64_t deadline_ns;
    raft_member leader;
    raft_term leader_term;
    bool leader_hung_up; /* the leader's connection ended */

    struct node_proposals proposals;
    struct node_reads reads;
    struct node_forward_entry *forwards; /* NODE_FORWARDS_MAX entries */
    struct node_forwarded {
        /* The peer's id of a forwarded query leads to the query's entry in reads.table, so that the peer can cancel
         * the query. */
        uint32_t places[NODE_FORWARDS_MAX];
    } * forwarded; /* one per slot */
    uint64_t forward_id;
    uint32_t forward_count;
    uint64_t forward_sweep_ns;
    struct node_load loads[RAFT_MEMBERS_MAX];
    struct node_blocks blocks;
    struct node_observers observers;
    struct storage_reader *load_reader;     /* used by the control thread alone */
    struct storage_reader *snapshot_reader; /* used by the thread "snapshots" alone */
    struct node_install install;
    struct node_disk disk;
    struct node_repair repair;
    struct node_heal heal;
    uint64_t space_again_ns; /* a snapshot that failed for lack of space is not tried again before then */
    struct node_look look;
    /* The start of the log that the core knows, and the newest snapshot that was logged. */
    raft_index base_told, snapshot_told;
    /* By slot: the snapshot that is being sent to this peer, as logged last. */
    raft_index install_told[RAFT_MEMBERS_MAX];

    uint64_t promise_over_ns;  /* when the previous process's lease promise expires; 0 = none is pending */
    _Atomic bool promise_over; /* the loop sets it (release), the control thread clears it */

    bool stands_back; /* M5: the core was told not to lead, because the machine is parked */

    bool transfer_waits;
    /* This node has given up leadership for the transfer, and does not know the new leader yet. */
    bool transfer_left;
    raft_member transfer_target; /* 0 = the most caught-up member */
    uint64_t transfer_tag;
    bool stopping, stop_transfer_asked;
    uint64_t stop_deadline_ns;
    /* The last block when the stop began; it must be durable here before the node is drained. */
    raft_index stop_index;
    bool changed;

    int failed;
    char failed_why[NODE_WHY_BYTES_MAX];
    struct node_counters counters;
    uint64_t frames_refused; /* by the node; the transport has a counter of its own */
};

/* node.c */
void node_log(struct node *node, enum node_log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
void node_fail(struct node *node, int error, const char *format, ...) __attribute__((format(printf, 3, 4)));
unsigned node_slot_of(const struct node *node, raft_member id); /* RAFT_MEMBERS_MAX = no slot has this member */
void node_step(struct node *node, const struct raft_event *event, struct raft_result *ret);
/* Take the core's effects and perform them: send, persist, apply, answer. None of this can fail. */
void node_take_and_perform(struct node *node);
/* S2: publish a new term or role in the ring's header, and remove the blocks from `cut` on (0 = none). */
void node_ring_follow_raft(struct node *node, raft_index cut);
/* Open storage, machine and core. The birth record must be complete.
 * Returns EUNAVAILABLE if this node needs help from other members first: repair.c, restarts.c. */
int node_come_alive(struct node *node, char *why, size_t why_room);
/* The options with which storage and machine are opened, also for a repair. */
void node_storage_options(struct node *node, struct storage_options *ret);
int node_machine_open(struct node *node, struct storage *storage, raft_index start_index,
                      struct lockstep_reader *restore, struct runner **ret);

/* birth.c */
void node_birth_open(struct node *node); /* this node has no complete birth record */
void node_birth_turn(struct node *node);
void node_birth_message(struct node *node, const struct transport_message *received);
/* Called for every hello, accepted or refused: a hello may show that the cluster exists already. */
void node_birth_hello(struct node *node, const struct transport_hello *hello);
/* The cluster exists and has not admitted this node. wiped: the cluster has a member with this node's name but
 * another id. */
void node_birth_refused(struct node *node, bool wiped);

/* members.c */
void node_members_open(struct node *node); /* give a slot to each member in the configuration file */
void node_members_close(struct node *node);
/* The node cannot be alive yet. Take the members that it can ask for help from `known`, or from the birth record if
 * known->index is 0. Returns 0 or ENOMEM. */
int node_members_wait(struct node *node, const struct storage_configuration *known);
/* Returns 0 or ENOMEM. */
int node_members_recover(struct node *node, const struct storage_recovered *recovered);
/* At the end of a turn: update the transport's peers and this node's hello. */
void node_members_turn(struct node *node);
/* The newest configuration in the log, and the newest one that this node knows at all. A joining node knows the
 * configuration that admitted it before its log contains it. */
const struct storage_configuration *node_configuration(const struct node *node);
const struct storage_configuration *node_configuration_known(const struct node *node);
int node_configuration_push(struct node *node, raft_index index,
                            const struct configuration *configuration); /* Returns 0 or ENOMEM. */
/* Convert it for the core. */
void node_configuration_core(const struct configuration *from, struct raft_configuration *ret);
void node_configurations_cut(struct node *node, raft_index cut);
void node_configurations_commit(struct node *node, raft_index commit);
/* A snapshot has replaced the log. Its configuration replaces all others. */
void node_configuration_install(struct node *node, raft_index index, const struct configuration *configuration);
/* Fills members and warnings; needs ret->raft. */
void node_members_status(struct node *node, struct node_status *ret);
void node_members_gone(struct node *node); /* this node has been removed from the cluster */
/* Take a free slot for a node that is not a member. Returns RAFT_MEMBERS_MAX if there is none, or if `peer` is not
 * HOST:PORT. */
unsigned node_slot_take(struct node *node, enum node_slot_kind kind, const char *name, const char *client,
                        const char *peer);
void node_slot_release(struct node *node, unsigned number); /* does nothing unless the slot is JOINING */
/* Whether the last accepted connection of this slot named the cluster's id. Only members are told that id. */
bool node_slot_is_proven(const struct node *node, unsigned number);
int node_hello_check(void *context, unsigned *number, const struct transport_hello *hello,
                     char reason[TRANSPORT_REASON_BYTES_MAX]);
/* I1: node_peer_known() tells a peer what this node remembers of it. node_self_known() checks what a peer remembers
 * of this node. */
void node_peer_known(void *context, const struct transport_hello *hello, struct transport_known *ret);
int node_self_known(void *context, const struct transport_known *known, char reason[TRANSPORT_REASON_BYTES_MAX]);

/* change.c */
/* Before the turn's steps: begin the change that was requested. */
void node_change_begin_turn(struct node *node);
void node_change_turn(struct node *node);
/* `name` may also be a member id; 0 = no such member */
raft_member node_member_named(const struct node *node, const char *name);
/* End a joint configuration; call it before the core's effects are taken. */
void node_members_lead_turn(struct node *node);
uint64_t node_change_deadline_ns(const struct node *node);
/* Begin a change for the node itself, with no caller to answer. Returns false if another change runs.
 * node_change_own_end() ends it while it waits for the new member to catch up. */
bool node_change_own(struct node *node, const struct node_change_request *request);
void node_change_own_end(struct node *node, const char *why);

/* limits.c */
/* Bytes that may be uncommitted if every member has a ring of this size. */
uint64_t node_ring_share(uint64_t ring_bytes);
uint32_t node_block_bytes_max(const struct node *node);
/* The leader raises the limit; call it before the core's effects are taken. */
void node_limits_turn(struct node *node);

/* restarts.c */
/* The data is lost: take a new member id and wait to be admitted. */
void node_restarts_begin(struct node *node);
void node_restarts_look(struct node *node); /* the leader replaces members that lost their data */

/* peers.c */
void node_peers_receive(struct node *node);
void node_peers_send(struct node *node, const struct raft_effects *effects);
void node_loads_turn(struct node *node);
void node_control_work(struct node *node);

/* blocks.c */
void node_question_message(struct node *node, const struct transport_message *received);
void node_blocks_turn(struct node *node);
void node_blocks_control_work(struct node *node);
void node_blocks_close(struct node *node);

/* observers.c */
void node_observers_turn(struct node *node);
void node_observers_control_work(struct node *node);

/* snapshots.c */
/* Open a snapshot's content for reading. Returns NULL if there is not enough memory. Close it with
 * node_snapshot_reader_close(). */
struct lockstep_reader *node_snapshot_reader(struct storage_reader *reader, enum storage_which which);
void node_snapshot_reader_close(struct lockstep_reader *reader); /* takes NULL */
/* Whether this state is the result of the log up to and including this block. */
bool node_state_is_of(const struct runner_state *state, const struct block_base *base);
void node_snapshots_piece(struct node *node, const struct raft_message *message, const uint8_t *bytes, size_t count);
void node_snapshots_loaded(struct node *node, unsigned number);
void node_snapshots_turn(struct node *node);
/* Read the next piece of the newest snapshot for a peer. Thread: control.
 * held  the part that the peer has; if it is of another snapshot, the first piece is read
 * Returns the number of bytes in `to`; 0 = no piece could be read, ask again later. */
size_t node_snapshot_piece(struct node *node, const struct raft_piece *held, void *to, struct storage_snapshot *ret,
                           uint64_t *ret_offset);
uint64_t node_snapshots_work(struct node *node); /* thread: snapshots; returns the same as node_work() */

/* proposals.c */
int node_proposals_open(struct node *node);
void node_proposals_close(struct node *node);
int node_propose_from(struct node *node, const struct node_command *command, uint8_t origin, uint64_t tag);
void node_proposals_turn(struct node *node); /* seal the open block, advance log time */
/* Seal the open block, so that a configuration can be planned and appended. Returns EFULL or EUNAVAILABLE if that is
 * not possible in this turn. */
int node_proposals_clear(struct node *node);
/* Append a configuration as a block of its own. No block may be open. After an error nothing has changed: EFULL,
 * ENOMEM, or EUNAVAILABLE while leadership is handed over. */
int node_propose_configuration(struct node *node, const struct configuration *configuration);
void node_proposals_lead(struct node *node); /* leadership has begun */
/* Leadership has ended: report an outcome for every waiting proposal. */
void node_proposals_lose(struct node *node);
void node_proposals_answer(struct node *node, const struct runner_answer *answer);
bool node_proposals_idle(const struct node *node);

/* reads.c */
int node_reads_open(struct node *node);
void node_reads_close(struct node *node);
int node_query_from(struct node *node, const struct node_query *query, uint8_t origin, uint64_t tag);
void node_reads_ask_round(struct node *node);
/* A follower asks for the index that this leader has committed. The answer's index is the result. */
int node_index_from(struct node *node, uint8_t origin, uint64_t tag);
/* The leader's answer to the request with this ticket, or an error. term: the leader's term when it answered. */
void node_reads_index(struct node *node, uint64_t ticket, int error, raft_index index, raft_term term);
void node_reads_turn(struct node *node);
uint64_t node_reads_deadline_ns(const struct node *node);
void node_reads_release(struct node *node, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);
/* Cancel a query that still waits. Returns false if it no longer waits, or if another query has its place by now. */
bool node_reads_cancel(struct node *node, uint32_t place, uint8_t origin, uint64_t tag);
void node_reads_answer(struct node *node, const struct runner_answer *answer);

/* repair.c */
/* Begin a repair after storage_open() returned ECORRUPT and the sentence `why`: ask other members for the missing
 * data.
 * Always returns an error:
 * EUNAVAILABLE  the repair has begun
 * ECORRUPT      there is no other member to ask
 * others        the repair cannot begin, for the reason in `why` */
int node_repair_begin(struct node *node, const struct storage_recovered *recovered, char *why, size_t why_room);
void node_repair_turn(struct node *node); /* during a repair */
void node_repair_block_message(struct node *node, const struct transport_message *received);
void node_repair_piece_message(struct node *node, const struct transport_message *received);
void node_repair_close(struct node *node);

/* disk.c */
void node_disk_turn(struct node *node);

/* forwards.c */
int node_forwards_open(struct node *node);
void node_forwards_close(struct node *node);
int node_forward_command(struct node *node, const struct node_command *command, uint64_t tag);
int node_forward_query(struct node *node, const struct node_query *query, uint64_t tag);
/* Cancel a query of this node that was forwarded. place: its entry in `forwards`. Returns false if the leader cannot
 * be told now. */
bool node_forward_cancel(struct node *node, uint32_t place);
int node_forward_index(struct node *node, uint64_t ticket);
void node_forward_message(struct node *node, const struct transport_message *received);
void node_forward_outcome(struct node *node, uint8_t origin, uint64_t id, const struct node_outcome *outcome);
void node_forward_answer(struct node *node, uint8_t origin, uint64_t id, const struct node_answer *answer);
void node_forwards_turn(struct node *node); /* ends requests that have waited too long */
void node_forwards_leader_changed(struct node *node);
/* The connection has ended, so no answer will come from this slot. */
void node_forwards_hangup(struct node *node, unsigned number);

#endif
