/* SPDX-License-Identifier: Apache-2.0 */
/* replication.h - the layer of the Raft core, the log and the peers. It knows no state machine and no clients.
 * Thread: loop, unless a comment names another thread. */
#ifndef LOCKSTEP_SERVER_NODE_REPLICATION_REPLICATION_H
#define LOCKSTEP_SERVER_NODE_REPLICATION_REPLICATION_H

#include "server/node/common/common.h"
#include "storage/snapshot/file.h"

/* What a member has last reported about its replica. All zero if it has not reported recently. */
struct member_indexes {
    bool is_heard;
    raft_index applied;
    raft_index snapshot; /* the last one that the member has written; 0 = none */
};

enum { NODE_CHILDREN_MAX = 8 }; /* the machine, its successor, two readers of snapshots, three for a dry run, a spare */

enum {
    /* Peers' messages are handled only while the core has space for this many persists. Otherwise the messages wait in
     * the transport. */
    NODE_PERSIST_CAPACITY_TO_READ = 8,
    /* Sealing an entry needs more capacity than reading messages, so a leader with a stalled disk still reads them. */
    NODE_PERSIST_CAPACITY_TO_SEAL = 2 * NODE_PERSIST_CAPACITY_TO_READ,
};

struct replication {
    NODE_LAYER_BELOW(common);
    struct transport *transport;

    /* membership/ sets these fields before the node is operational. */
    struct identity_directory *directory;
    struct identity identity;
    uint64_t boot; /* number of this start, with a random part */
    struct storage *storage;
    struct storage_reader *control_reader;  /* used by the control thread alone */
    struct storage_reader *snapshot_reader; /* used by the thread "snapshots" alone */
    struct storage_reader *machine_reader;  /* used by the thread NODE_MACHINE alone */
    struct storage_reader *loop_reader;
    /* One each, because a reader may hold a range of entries in LMDB's map. */
    struct storage_reader *peer_readers[RAFT_MEMBERS_MAX];
    struct storage_reader *child_readers[NODE_CHILDREN_MAX];
    struct ring *ring;
    struct raft *raft;
    void *raft_memory;

    /* core.c */
    struct raft_effects effects; /* the effects that were performed last */
    raft_term ring_term;         /* the term and the role in the ring's header */
    bool ring_leads;
    raft_member leader;  /* leadership.c; 0 = no leader is known */
    unsigned peers_used; /* peers.c: all peer numbers ever assigned are below this, which shortens loops */

    /* The layers above set these fields. */
    bool declines_leadership; /* handover.c: the core was told not to lead (M5, X4, I6) */
    /* skip_promises.c: the term in which each peer counts as disconnected; 0 = none */
    raft_term silent_terms[RAFT_MEMBERS_MAX];

    /* Events for the layers above. node.c sets these functions. */
    void (*on_role_changed)(void *listener, bool leads); /* this node's leadership begins or ends */
    void (*on_leader_changed)(void *listener);           /* `leader` has changed */
    void (*on_configuration_committed)(void *listener, const struct storage_configuration *configuration);
    /* The read rounds up to ready_ticket are confirmed with this index, and those up to failed_ticket are given up. */
    void (*on_reads_confirmed)(void *listener, uint64_t ready_ticket, uint64_t failed_ticket, raft_index index);
    void (*on_snapshot_wanted)(void *listener, raft_index needed); /* a member needs a newer snapshot */
    bool (*member_is_caught_up)(void *listener, raft_member id);   /* a query rather than an event */
    struct member_indexes (*member_indexes)(void *listener, raft_member id);

    /* Each of these structs is defined in the file of its name. */
    struct node_clocks *clocks;
    struct node_configurations *configurations;
    struct node_disk *disk;
    struct node_donor *donor;
    struct node_fetch *fetch;
    struct node_handshake *handshake;
    struct node_holds *holds;
    struct node_incarnations *incarnations;
    struct node_leadership *leadership;
    struct node_loads *loads;
    struct node_messages *messages;
    struct node_peer_status *peer_status;
    struct node_peers *peers;
    struct node_promise *promise;
    struct node_retention *retention;
};

NODE_MODULE_TYPE(replication);
extern const struct replication_module node_clocks_module, node_configurations_module, node_disk_module,
    node_fetch_module, node_handshake_module, node_holds_module, node_incarnations_module, node_leadership_module,
    node_loads_module, node_messages_module, node_peer_status_module, node_peers_module, node_promise_module,
    node_donor_module, node_retention_module;

/* The work of these modules in each loop iteration; node.c has the order. */
typedef void replication_step(struct replication *replication);
replication_step node_loads_step, node_fetch_step, node_promise_step, node_holds_step, node_incarnations_step;

/* interface.c calls these for the public functions, which have node_ in place of the layer in their names. */
void replication_transport_handshake(const struct replication *replication, struct transport_handshake *ret);
int replication_transfer(struct replication *replication, const char *target, uint64_t tag);
unsigned replication_leader(const struct replication *replication);
uint64_t replication_cluster_id(const struct replication *replication);
uint32_t replication_command_bytes_max(const struct replication *replication);
bool replication_removed(const struct replication *replication);
bool replication_may_be_copy(const struct replication *replication);
void replication_listed_set(struct replication *replication, const struct node_member_options *members, uint32_t count);

/* --- core.c: the interface to the Raft core. */

/* Give an event to the core, and tell the modules if leadership began or ended or the log was truncated. An event
 * without a time happens at replication->now_ns. */
struct raft_result node_step(struct replication *replication, struct raft_event event);
/* Take the core's effects and perform them: send, persist, apply, answer. None of this can fail. */
void node_take_and_perform(struct replication *replication);
/* Publish a new term or role in the ring's header, and remove the entries from `truncate_from` on (0 = none) (S2). */
void node_ring_follow_raft(struct replication *replication, raft_index truncate_from);

/* --- clocks.c: the time of day by the wall clocks of a majority of the voters (M11). */
#define CLOCKS_APART_NS (10000 * NODE_MS) /* a clock or a log time that is further from the majority is wrong */

/* The part of a report that tells the sender's clocks. */
struct clock_report {
    uint64_t wall_ns;
    uint64_t sent_ns; /* by the sender's monotonic clock */
    uint64_t echo_ns; /* sent_ns of the receiver's newest report that the sender has; 0 = none */
    uint64_t held_ns; /* for how long the sender has had that report */
};

/* The two times are equal unless a clock that is missing would decide between them. */
struct majority_time {
    bool is_known;       /* a majority has reported recently; otherwise the times say nothing */
    uint64_t reached_ns; /* the latest time that a majority's clocks have reached; 0 if not known */
    uint64_t limit_ns;   /* the earliest time that a majority's clocks have not passed; UINT64_MAX if not known */
};

struct clock_report node_clock_report(const struct replication *replication, unsigned peer);

/* Records a peer's clock report. Returns whether the peer needs our report soon: for a fresh echo after a silence,
 * or for the next round trip of a burst. */
bool node_clock_take(struct replication *replication, const struct transport_message *message,
                     const struct clock_report *report, bool is_new_process);
/* Whether the peer has recently answered a report of this node. Then messages pass in both directions. */
bool node_clock_is_echoed(const struct replication *replication, unsigned peer);
/* How long a message to this peer and its answer take, including the queues of the link and of both loops. */
uint64_t node_round_trip_ns(const struct replication *replication, unsigned peer);
/* The round trip to the nearest voters that make a majority with this node. The node must be operational. */
uint64_t node_majority_round_trip_ns(const struct replication *replication);

/* The time now. In a joint configuration, it holds for the old voters and for the new voters. The node must be
 * operational. */
struct majority_time node_majority_time(const struct replication *replication);

/* --- configurations.c: which nodes are members, by the log (R6).
 * A returned configuration is valid until the list changes. NULL = this node has no cluster yet. */
/* The newest configuration in the log, and the newest one that this node knows at all. A joining node knows the
 * configuration that admitted it before its log contains it. */
const struct storage_configuration *node_configuration_latest(const struct replication *replication);
const struct storage_configuration *node_configuration_latest_or_joined(const struct replication *replication);
/* The newest committed configuration. The later ones, up to node_configuration_latest(), follow it in an array. */
const struct storage_configuration *node_configuration_committed(const struct replication *replication);
/* The newest configuration that is known to be committed, also if it only admitted this node. Never NULL. */
const struct storage_configuration *node_configuration_committed_or_joined(const struct replication *replication);

/* Whether the committed configuration or any newer one names this id. A removed member counts until its removal is
 * committed, so that a leader that removes itself is heard until then (T35). */
bool node_configurations_contain(const struct replication *replication, raft_member id);
/* The member with this id in the newest of those configurations that names it; NULL = none does. */
const struct configuration_member *node_configurations_find(const struct replication *replication, raft_member id);
/* Convert a configuration for the core, which knows no names or addresses. */
void node_configuration_to_raft(const struct configuration *from, struct raft_configuration *ret);

/* Take the configurations of the log that was just opened. Returns 0 or ENOMEM. */
int node_configurations_recover(struct replication *replication, const struct storage_recovered *recovered);

/* The node cannot be operational yet. Take the members that it can ask for help from `known`, or from the bootstrap
 * record if known->index is 0. Returns 0 or ENOMEM. */
int node_configurations_assume(struct replication *replication, const struct storage_configuration *known);
/* A configuration was appended as this entry. Returns 0 or ENOMEM. */
int node_configuration_push(struct replication *replication, raft_index index,
                            const struct configuration *configuration);
/* The entries from `truncate_from` on were removed from the log. */
void node_configurations_truncate(struct replication *replication, raft_index truncate_from);
void node_configurations_commit(struct replication *replication, raft_index commit);
/* A snapshot has replaced the log. Its configuration replaces all others. */
void node_configuration_install(struct replication *replication, raft_index index,
                                const struct configuration *configuration);

/* This node has learnt that it was removed from the cluster (R11). node_removed() follows a little later. */
void node_removal_note(struct replication *replication);
bool node_removal_is_known(const struct replication *replication);

/* The format level in force, by the newest committed configuration that this node knows (U9); 0 = it has no cluster. */
uint32_t node_format_level(const struct replication *replication);
/* Whether this node puts the dates of keys into its commands. If the leader does, it must reject the keys of a
 * follower that does not: a dated copy of such a key may have been evicted, and only the date would tell (E12). */
bool node_keys_are_dated(const struct replication *replication);
/* The same for the shared ids of keys. A copy without that id would miss a key that is stored under it (E11). */
enum key_sharing node_keys_sharing(const struct replication *replication);
/* The cluster has reached a level at which this build cannot run. Fail the node, and name the release to use. */
void node_format_level_refuse(struct replication *replication, uint32_t level);
/* How many bytes may be uncommitted, by the newest configuration (R10); UINT64_MAX = this node has no cluster yet. */
uint64_t node_uncommitted_bytes_max(const struct replication *replication);
/* The size of the largest entry that this node seals as a leader. */
uint32_t node_entry_bytes_max(const struct replication *replication);

/* Find a member by its name, or by its id in sixteen hexadecimal digits. While a node is being replaced, the old and
 * the new member may share a name; the voter is returned then. NULL: no such member. */
const struct configuration_member *configuration_member_named(const struct configuration *c, const char *name);
/* The id of that member in the newest configuration; 0 = there is none. */
raft_member node_member_named(const struct replication *replication, const char *name);

/* --- disk.c: the node's writes, and the trouble of its disk (J8). */
/* The snapshot that comes from a leader, and needs space. */
struct install_progress {
    uint64_t chunk_ns; /* when the newest chunk came; 0 = none has come */
    uint64_t bytes;    /* of the whole snapshot */
};

/* Tell the core which writes have become durable, and react to a disk in trouble. */
void node_disk_step(struct replication *replication, struct install_progress install);
/* Ask the journal to make the hard state and the entries of these effects durable. The core is told when they are. */
void node_disk_persist(struct replication *replication, const struct raft_effects *effects);
/* Whether commands must be rejected because the journal has no space. */
bool node_disk_refuses(const struct replication *replication);
/* Whether this node neither leads nor votes because its journal is stalled. */
bool node_disk_abstains(const struct replication *replication);
/* The present trouble as a sentence, valid until the next iteration; NULL = the disk works. */
const char *node_disk_trouble(const struct replication *replication);

/* --- fetch.c: the one way to get bytes from another member, the donor: by their checksum, as a stream. */
#define FETCH_RETRY_NS_MIN     (100 * NODE_MS)
#define FETCH_PAIRS_SILENCE_NS (10000 * NODE_MS) /* before the pairs so far are given up for those of another donor */
enum { FETCH_REQUESTS_MAX = 256 };               /* in flight to one donor */

/* These numbers are sent to peers. Each kind is a row of the table in donor.c. */
enum fetch_kind {
    /* An entry, by index and header_crc (J7). With a range, some entries before it follow in descending order, at most
     * down to `needed`. The caller gets them all at once. */
    FETCH_ENTRY,
    /* A snapshot that reaches entry `needed`. index and crc name the part that is held; if the donor does not have that
     * snapshot, it sends its newest one from the beginning. The caller gets what storage_install_chunk() takes. */
    FETCH_SNAPSHOT,
    FETCH_FILE, /* a version's file, by sha256 */
    /* The stream of pairs (storage/snapshot/transfer.h) of the pinned snapshot with this index and crc (DK10).
     * total_bytes is TRANSFER_SIZE_UNKNOWN until the donor nears the end, and 0 if it cannot continue. */
    FETCH_PAIRS,
    FETCH_KINDS,
};

/* On the wire, `kind` always has this flag, and a struct fetch_range follows the struct fetch_request or fetch_reply.
 * A reply repeats the range of its request. */
enum { FETCH_HAS_RANGE = 0x100 };
struct fetch_range {
    uint64_t sent_ns; /* by the requester's clock */
    uint32_t bytes;   /* wanted, from `offset` on; at most SNAPSHOT_CHUNK_BYTES_MAX */
    uint32_t held_us; /* in a reply: how long the donor has had the request */
};

/* The body of MESSAGE_FETCH. Fields that the kind does not use are zero. */
struct fetch_request {
    uint32_t kind, crc;
    raft_index index, needed;
    uint64_t offset; /* of the first byte that is wanted */
    struct version_id sha256;
};

/* The body of MESSAGE_FETCH_REPLY begins with this struct, and the chunk follows. */
struct fetch_reply {
    struct fetch_request request;
    uint64_t offset; /* of the chunk */
    union {
        uint64_t total_bytes; /* of the whole file, or of all entries or pairs */
        uint64_t has_pairs;   /* FETCH_SNAPSHOT without a chunk: not 0 = the snapshot's pairs must be fetched, too */
    };
    struct snapshot_bytes snapshot; /* the donor's snapshot; base.index 0 = it has none to give */
};
static_assert(sizeof(struct fetch_reply) == 64 + 16 + 48, "no padding on the wire");

struct fetch_chunk {
    unsigned peer;
    struct fetch_reply head;
    const uint8_t *bytes;
    size_t count; /* 0 = the donor lacks the bytes, or the requester holds the donor's whole snapshot */
};

/* Get the next bytes. Call this in every iteration while they are wanted, also before the node is operational. If the
 * next request does not continue after the returned bytes, the stream starts over there after a pause.
 * from  the member to ask; 0 = all members in turn
 * ret   valid until the next call or iteration; the bytes are not checked
 * Returns false if nothing new has arrived. */
bool node_fetch(struct replication *replication, const struct fetch_request *request, raft_member from,
                struct fetch_chunk *ret);

/* The same for the chunks after `held`. Chunks that were stored before a restart are not fetched again (T40). */
bool node_fetch_snapshot(struct replication *replication, const struct storage_incoming *held, raft_index needed,
                         raft_member from, struct fetch_chunk *ret);

/* The same for the next pairs of the complete snapshot `held`. No bytes: the transfer must begin again. */
bool node_fetch_pairs(struct replication *replication, const struct storage_incoming *held, raft_member from,
                      struct fetch_chunk *ret);
void node_fetch_reply_message(struct replication *replication, const struct transport_message *message);

/* --- donor.c: answers the members that fetch. */
/* Up to where a peer has requested which snapshot of this node. */
struct fetch_progress {
    uint32_t checksum; /* of the snapshot */
    raft_index index;
    uint64_t offset, bytes;
    uint64_t pairs_offset;
};
const struct fetch_progress *node_fetch_progress(const struct replication *replication, unsigned peer);

/* Copy the first `bytes` of a request or reply, and its range (all zero = none). Returns the size of both; 0 = the
 * message is malformed. */
size_t node_fetch_head_read(const struct transport_message *message, size_t bytes, struct fetch_reply *ret,
                            struct fetch_range *ret_range);
void node_donor_request_message(struct replication *replication, const struct transport_message *message);
/* Serve the members' fetch requests. state_differs says whether this replica has diverged (D2). */
void node_donor_step(struct replication *replication, bool state_differs);

/* --- handshake.c: checks of the peer handshake with which every connection between nodes begins (I1). */
/* Reject a handshake, and log the reason. Returns `code`.
 * The peer receives the reason and may be an outsider, so the text must reveal nothing that the handshake did not
 * contain. Recently logged reasons are not logged again, because a node that waits for admission retries constantly. */
int node_handshake_refuse(struct replication *replication, char *reason, int code, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

/* Check the settings that must be the same on all nodes of a cluster. Returns 0, or an error with its reason. */
int node_handshake_compare(struct replication *replication, const struct transport_handshake *handshake, char *reason);
/* self_known of struct transport_owner: stops this node if a peer shows that the directory is an older copy. */
int node_self_known(struct replication *replication, unsigned peer, const struct transport_known *known,
                    char reason[TRANSPORT_REASON_BYTES_MAX]);

/* --- incarnations.c: of two incarnations of a cluster that meet, one yields (I7, I8). */
/* Call this before the node becomes operational, when it has its configurations. ECORRUPT: the node has yielded, and
 * must not start. EIO, EINVAL. */
int node_incarnations_start(struct replication *replication, char *why, size_t why_capacity);
/* Whether this node must neither lead nor serve yet, because another incarnation may be the one that counts. */
bool node_incarnations_wait(const struct replication *replication);
/* The reason for that wait as a constant sentence; NULL = the node does not wait. */
const char *node_incarnations_wait_text(const struct replication *replication);

struct transport_lineage node_incarnations_lineage(const struct replication *replication); /* for the handshake */
/* Check an incoming handshake. Returns 0, which says nothing about its validity, or an error with its reason. */
int node_incarnations_check(struct replication *replication, const struct transport_handshake *handshake, char *reason);
/* `dialled` of struct transport_owner. */
void node_incarnations_dialled(struct replication *replication, unsigned peer, const char *address, int result);

/* --- leadership.c: which member leads, and since when. */
/* The core's effects report another role, term or leader. */
void node_leader_changed(struct replication *replication, const struct raft_effects *effects);
/* The connection of replication->leader has ended. */
void node_leader_hangup(struct replication *replication);
/* Answer the caller of node_transfer() if these effects end the transfer. */
void node_transfer_follow(struct replication *replication, const struct raft_effects *effects);

/* For how long this node has known the present leader, and how many leaders the node has seen after its first. */
uint64_t node_leader_age_ns(const struct replication *replication);
uint64_t node_leader_changes(const struct replication *replication);
/* A number that rises whenever this node may have missed a request for a skip promise (X5). */
uint64_t node_era(const struct replication *replication);
void node_era_end(struct replication *replication);
/* A connection with this peer was opened. */
void node_era_connected(struct replication *replication, unsigned peer);

/* --- loads.c: old entries for peers that lag. */
/* Begin the reads that these effects ask for. The core gets an event when each read is done. */
void node_loads_want(struct replication *replication, const struct raft_effects *effects);
/* Let `send` refer to the bytes that were read for `s`. They stay unchanged until the transport has written them. */
void node_load_lend(struct replication *replication, const struct raft_send *s, struct transport_send *send);

/* --- messages.c: the Raft core's messages from and to peers. */
/* Give a peer's message to the core, and store the entries that it accepts. Returns true for an InstallSnapshot whose
 * snapshot this node must fetch. */
bool node_raft_message(struct replication *replication, const struct transport_message *message);
/* Queue the messages of these effects in the transport. */
void node_messages_send(struct replication *replication, const struct raft_effects *effects);

/* --- peers.c: the nodes that this node talks to.
 * Each peer has a number below RAFT_MEMBERS_MAX. Other modules may read a peer; only peers.c changes it. */
enum node_peer_kind {
    NODE_PEER_FREE,
    NODE_PEER_LISTED,      /* from the configuration file, before bootstrap */
    NODE_PEER_MEMBER,      /* named by the newest configuration */
    NODE_PEER_PROVISIONAL, /* is not in the log, but claims a newer configuration and may lead this node (I4) */
    NODE_PEER_JOINING,     /* dialled because it is to be admitted as a member */
};

/* I6 holds from this format level on. An older cluster may have moved without `member move`, and must survive its
 * upgrade. */
enum { NODE_DISPLACED_LEVEL = 500 };

struct node_peer {
    uint8_t kind;       /* enum node_peer_kind */
    raft_member id;     /* 0 = not known */
    uint64_t boot_seen; /* the member's newest start, by a handshake from its own address */

    /* The last entry that the member acknowledged to this node as leader, and the term of that entry. */
    raft_index acked;
    raft_term acked_term;

    /* The cluster id in the last handshake from the member's own address; 0 = the node there has no complete bootstrap
     * record. */
    uint64_t handshake_cluster_id;
    uint64_t said_cluster_id;     /* the cluster id in the handshake of the connection that was accepted last */
    raft_index provisional_index; /* PROVISIONAL: index of the newer configuration that this peer knows */
    uint64_t ring_bytes;          /* size of the member's ring, by the last handshake from its own address */

    /* The number of the last handshake with this member's id, counted over the handshakes of all members; 0 = none
     * came. */
    uint64_t handshake_number;
    raft_term far_term; /* the highest term for which a message of this peer was rejected (R12); 0 = none */

    /* Since when this node, as the leader, has heard nothing of the member; 0 = the member is heard. */
    uint64_t silent_since_ns;
    bool was_refused; /* a log line has said that this peer sent a message that only members may send (I4) */
    bool lost;        /* a log line has said that this member is lost */

    /* The addresses in the member's own configuration file, by its last handshake; "" = not known. They may be outdated
     * unless the member is connected. A displaced leader also puts those here that the operator has given it. */
    char said_client[NODE_ADDRESS_BYTES_MAX], said_peer[NODE_ADDRESS_BYTES_MAX];
    char named_leader[CONFIGURATION_NAME_BYTES_MAX]; /* LISTED: the leader that this peer last named; "" = none (I4) */
    bool move_advised; /* a log line has said that the cluster knows other addresses of this member */
    bool has_led;      /* the member has led this node from said_peer */
    bool has_moved;    /* the member's address has changed while this node ran, and has not accepted it yet */
    bool dials_second; /* the member is dialled at its second address, not at the configuration's */
    uint64_t dial_ns;  /* when the member was last connected, or when dials_second last changed */
};

const struct node_peer *node_peer_at(const struct replication *replication, unsigned number);
/* The number of this member; RAFT_MEMBERS_MAX = the member has none. */
unsigned node_peer_of(const struct replication *replication, raft_member id);

/* Take a free number for a node that is not a member. Returns RAFT_MEMBERS_MAX if there is none, or if `address` is not
 * HOST:PORT. */
unsigned node_peer_take(struct replication *replication, enum node_peer_kind kind, const char *name, const char *client,
                        const char *address);
void node_peer_release(struct replication *replication, unsigned number); /* does nothing unless the peer is JOINING */
/* The operator has told this leader that the peer is at these addresses. A displaced node takes none from its log, so
 * it would otherwise never dial them (I6). */
void node_peer_located(struct replication *replication, unsigned number, const char *client, const char *address);
/* What the transport knows of the connections with this peer now. */
struct transport_peer_status node_peer_link(const struct replication *replication, unsigned peer);

/* Queue a message of two parts for a peer. Returns 0, or an error of the transport's `send`: the message is lost. */
int node_send(struct replication *replication, unsigned peer, enum transport_message_type type, const void *body,
              size_t body_bytes, const uint8_t *more, size_t more_bytes);
/* Whether this leader counts the peer as disconnected. The peer must get no log entries until it is heard again. */
bool node_member_is_silent(const struct replication *replication, unsigned peer);
/* Whether the last accepted connection of this peer named the cluster's id. Only members are told that id. */
bool node_peer_is_proven(const struct replication *replication, unsigned number);

/* Whether this peer is provisional, and no member has led this node for a while (I4). */
bool node_peer_may_lead(const struct replication *replication, unsigned number);
/* A member has sent a message as the leader of this node (I4). */
void node_peers_led(struct replication *replication);
/* This peer has sent entries or a heartbeat, and is the leader of this node (I1). */
void node_peer_leads(struct replication *replication, unsigned peer);

/* A peer has sent its committed configuration (I4). If the peer is a member that was asked, the names in it may be
 * provisional peers until a member leads this node, or the peer is removed. */
void node_peers_vouch(struct replication *replication, const struct transport_message *message,
                      const struct storage_configuration *committed);
/* A dialled peer has answered with the name of its leader (I4); "" = none. */
void node_peer_names_leader(struct replication *replication, unsigned number, const char *leader);
/* A peer that is no member has sent a request that only members may send (I4). */
void node_peer_request_refused(struct replication *replication, unsigned number);
/* The core has rejected this message because its term is too far ahead (R12). */
void node_peer_term_refused(struct replication *replication, const struct transport_message *message);

/* Give each member of node_configuration_latest_or_joined() a number now, and free the numbers of former members. */
void node_peers_fill(struct replication *replication);
/* The members, or this node's handshake, have changed. The transport is told at the end of the iteration. */
void node_peers_update(struct replication *replication);
void node_peers_handshake_update(struct replication *replication);

/* Update the transport's connections, even before the node is operational. Returns true four times per second, when
 * the periodic checks (the *_look functions) are due. */
bool node_peers_step(struct replication *replication);
/* Log the members that are lost, are back, or have moved. */
void node_peers_look(struct replication *replication);

/* Choose the address of a member, or free a provisional peer that is not needed. Returns the error with which the peer
 * rejects this node; 0 = none. */
int node_peer_look(struct replication *replication, unsigned number);
/* Whether the members should be asked about a peer that was rejected (I4). */
bool node_claims_are_open(const struct replication *replication);
/* Whether this node's file lists or trusts the name. */
bool node_name_is_listed(const struct replication *replication, const char *name);
/* The advice to run `member move`, if the cluster knows another address of this node; NULL = the address is right. */
const char *node_peers_move_advice(const struct replication *replication);
/* The member of this name in this node's configuration file; NULL = none. */
const struct node_member_options *node_listed_find(const struct replication *replication, const char *name);
/* If a member's own addresses differ from the configuration's, write the command that corrects them. False: they
 * agree, or the member is not connected. */
bool node_peer_advise_move(const struct replication *replication, unsigned peer, struct problem_text *ret);

/* The value of raft.confirm_move that confirms a move of this cluster to the addresses in this node's file (I6). */
struct move_token {
    char text[9];
};
struct move_token node_peers_move_token(const struct replication *replication);

/* handshake_check and peer_known of struct transport_owner. */
int node_handshake_check(struct replication *replication, unsigned *number, const struct transport_handshake *handshake,
                         char reason[TRANSPORT_REASON_BYTES_MAX]);
void node_peer_known(struct replication *replication, const struct transport_handshake *handshake,
                     struct transport_known *ret);

/* --- promise.c: a voter's promise, on which the leader's lease relies (R5). */
/* How long after hearing from a leader this node votes for nobody else; 0 = leases are off. */
uint64_t node_promise_ns(const struct replication *replication);

/* Take over the promise of the previous process, which had node_promise_ns() = previous_ns. Returns for how many ns
 * from now the core must grant no vote; 0 = the present setting covers that promise. */
uint64_t node_promise_inherit(struct replication *replication, uint64_t previous_ns);

/* --- retention.c: what this node keeps for members and backups that read from it. */
/* Tell the storage which entries the readers need. interval_bytes: the log between two snapshots. */
void node_retention_step(struct replication *replication, uint64_t interval_bytes);

/* Thread: control, for all functions below. A pin is valid until the next node_pin_newest(), a failed read, or the
 * end of the module's control_work. */
enum { PIN_READER_BACKUP = RAFT_MEMBERS_MAX }; /* any other `reader` is a peer number */
/* Pin the newest snapshot for a new reader. Errors as for storage_pin_open(). */
int node_pin_newest(struct replication *replication, unsigned reader, const struct storage_pin **ret);
/* NULL: this snapshot is not pinned. is_progress: the reader has advanced, which renews the pin. */
const struct storage_pin *node_pin_find(struct replication *replication, unsigned reader, raft_index index,
                                        uint32_t checksum, bool is_progress);
/* Whether this reader still has a pin on that snapshot. */
bool node_pin_is_held(const struct replication *replication, unsigned reader, const struct storage_snapshot *snapshot);
/* Close a pin whose files cannot be read. */
void node_pin_drop(struct replication *replication, const struct storage_pin *pin);
/* As storage_pin_read(). A corrupt snapshot loses its pin. */
int node_pin_read(struct replication *replication, const struct storage_pin *pin, uint64_t offset, void *to,
                  size_t *ret_count);
/* A backup has advanced to this entry of the log. Renew the pin that keeps the entry. */
void node_pin_renew(struct replication *replication, raft_index index);

#endif
