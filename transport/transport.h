/* SPDX-License-Identifier: Apache-2.0 */
/* transport.h - moves messages between this node and its peers. Thread: loop.
 *
 * A peer message has a header, fields and a body. Each peer has a number from 0
 * to RAFT_MEMBERS_MAX - 1. The owner of the transport, which is the node, assigns the numbers with peer_set() and
 * handshake_check(). The member id comes from the peer's handshake.
 * Each connection carries messages in a single direction. Every node dials all its peers, sends on the connections
 * that it dialled and receives on those that it accepted. If the network fails in one direction, only that direction
 * stops.
 *
 * I/O callbacks only fill buffers. The node asks for received messages in its own iteration (`next`); their magic,
 * version, header checksum and lengths are checked by then. While a peer's buffer is full, its socket is not read.
 * A message to send refers to ring positions, which stay pinned for the peer until they are written. A message that
 * does not fit into the queue is dropped and counted, and Raft repeats the important messages. A message whose first
 * bytes were written is completed, or its connection is closed. Bytes from outside are copied and checked, and only the
 * checked copy is used. */
#ifndef LOCKSTEP_TRANSPORT_TRANSPORT_H
#define LOCKSTEP_TRANSPORT_TRANSPORT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>
#include <sys/uio.h>

#include "base/crc32c.h"
#include "base/formats.h"
#include "base/ids.h"
#include "proto/peer/local_packet.h"
#include "raft/message.h"
#include "storage/log/ring.h"

enum { TRANSPORT_NAME_BYTES_MAX = 64, TRANSPORT_ADDRESS_BYTES_MAX = 272, TRANSPORT_REASON_BYTES_MAX = 256 };

/* The maximum size of the entries in one AppendEntries. A single larger entry is allowed. */
enum { TRANSPORT_APPEND_BYTES_MAX = 1 << 20 };

enum transport_message_type {
    MESSAGE_UNKNOWN = 0,         /* never sent: a type of a newer version, which the node counts and ignores */
    MESSAGE_HANDSHAKE = 1,       /* the dialler's first message on every connection */
    MESSAGE_HANDSHAKE_REPLY = 2, /* the only message from acceptor to dialler: accepted, or rejected with a reason */
    MESSAGE_RAFT = 3,            /* a raft_message; an AppendEntries has entries as its body */
    MESSAGE_BOOTSTRAP = 4,       /* bootstraps the cluster; the node defines the body */
    MESSAGE_FORWARD = 5,         /* a client's command or query, for the leader */
    MESSAGE_FORWARD_REPLY = 6,
    MESSAGE_FETCH = 7, /* asks for an entry, or for a chunk of a snapshot or of a version's file */
    MESSAGE_FETCH_REPLY = 8,
    MESSAGE_REPORT = 9,           /* the sender's state hashes and health */
    MESSAGE_FAULT = 10,           /* a query has faulted on the sender; for the operator's list */
    MESSAGE_REHEARSAL_FAULT = 11, /* likewise for a command in its rehearsal */
    MESSAGE_TYPES,                /* number of the types above, which are the types sent between nodes */
    /* Made by the transport, never sent: the peer closed the connection on which its messages came, or its process
     * died. All complete messages of that connection were handed out before. There is no MESSAGE_HANGUP if this node
     * closed the connection or if a newer connection of the peer replaced it. */
    MESSAGE_HANGUP = 255,
};

enum { TRANSPORT_LINEAGE_FORMAT_LEVEL = 800 };

/* Which incarnation of which cluster a dialler belongs to (I7, I8). All zero = not known. */
struct transport_lineage {
    uint64_t first_cluster_id; /* the same in all incarnations */
    uint64_t log_time_ns;      /* of the last entry, as of the start or the last change of leader */
    uint64_t has_leader;
    uint64_t incarnation_ns; /* as in struct configuration, like the next member */
    uint32_t incarnation;
    uint32_t dialled_crc; /* set by the transport: transport_address_crc() of the HOST:PORT that it has dialled */
};

static inline uint32_t transport_address_crc(const char *address)
{
    return crc32c(address, strlen(address));
}

/* How a node introduces itself. Nodes reject each other if their cluster or state machine differs, or if they have
 * no format level in common. The struct has the layout of the message (peer_message.h). */
struct transport_handshake {
    uint32_t format_level;              /* U9: in force at the node; 0 = the node has no cluster yet */
    struct format_levels format_levels; /* at which the node's build runs */
    uint32_t level;                     /* enum durability_level */
    uint64_t cluster_id;                /* 0 = the cluster is not bootstrapped yet */
    raft_member member_id;
    uint64_t boot;                  /* number of the node's start (base/ids.h); reveals copies of a data directory */
    raft_index configuration_index; /* newest configuration that the node knows to be committed */
    /* After hearing from a leader, the node votes for nobody else for this long. 0 = lease reads are off. */
    uint64_t promise_ns;
    uint64_t ring_bytes; /* R10: the smallest ring among the members limits what a leader appends */
    char cluster[TRANSPORT_NAME_BYTES_MAX];
    union {
        char name[TRANSPORT_NAME_BYTES_MAX];
        /* On the wire, in a rejection, which does not identify its sender. peer_message.c moves it from and to
         * transport_known.leader. */
        char leader_name[TRANSPORT_NAME_BYTES_MAX];
    };
    char machine[TRANSPORT_NAME_BYTES_MAX];
    char machine_version[TRANSPORT_NAME_BYTES_MAX];
    /* HOST:PORT of the node's peer port, to dial back, and of its client port, both from its own configuration file. */
    char address[TRANSPORT_ADDRESS_BYTES_MAX];
    char client[TRANSPORT_ADDRESS_BYTES_MAX];
    /* Set by the transport; the IPv6 or mapped IPv4 address of the peer port; zeros = all addresses */
    uint8_t listen_host[16];
    char commit[16];                  /* U13: of the node's build */
    struct transport_lineage lineage; /* only from the dialler, and from TRANSPORT_LINEAGE_FORMAT_LEVEL on */
};

/* The level whose layouts this node's messages have. */
static inline uint32_t transport_handshake_level(const struct transport_handshake *handshake)
{
    return handshake->format_level != 0 ? handshake->format_level : handshake->format_levels.min;
}

/* The facts that a running node remembers about a peer. They are sent in the answer to the peer's handshake, so that
 * the peer can tell whether its data directory still holds all acknowledged entries. */
struct transport_known {
    uint64_t boot;    /* newest start that answered at the peer's address; 0 = none */
    raft_index index; /* newest committed entry that the peer acknowledged; 0 = none */
    raft_term term;
    raft_member from;                      /* member id of the node that remembers; 0 = nothing is remembered */
    char leader[TRANSPORT_NAME_BYTES_MAX]; /* in a rejection: the current leader, or "" (I4) */
};

/* A received message. Its pointers are valid until `consume`. A large message is handed out with
 * `partial` set and without its body whenever more of it has arrived, and finally when it is complete. */
struct transport_message {
    unsigned peer;         /* number of the peer */
    raft_member member_id; /* of the peer, from its handshake */
    uint8_t type;          /* enum transport_message_type, except the handshake and its reply */
    bool partial;
    struct raft_message raft; /* for MESSAGE_RAFT */
    const uint8_t *body;      /* MESSAGE_RAFT: entries, not checked yet; other types: the checked body */
    size_t body_bytes;
};

/* A message to send. `body` and `more` are copied immediately. Entries can also be written without a copy, either from
 * the ring, starting at ring_from, or from `entries`, whose parts and bytes must stay until entries_idle() returns
 * true. */
struct transport_send {
    unsigned peer;
    uint8_t type;
    const struct raft_message *raft; /* for MESSAGE_RAFT */
    const void *body;                /* copied; for MESSAGE_RAFT, entries that are not in the ring */
    size_t body_bytes;
    const void *more; /* copied too; follows `body` */
    size_t more_bytes;
    ring_pos ring_from;
    uint64_t ring_bytes;
    /* An array of parts that add up to entries_bytes. Between calls, the owner may redirect the parts to copies. */
    const struct iovec *entries;
    size_t entries_bytes;
};

struct transport_peer_status {
    bool connected_out; /* the peer accepted our handshake */
    bool connected_in;
    raft_member member_id; /* 0 = no handshake received yet */
    uint64_t boot;         /* number of the peer's start, from its handshake; 0 = not known */
    /* Error code with which the peer rejected our handshake, and with which we rejected the peer; 0 = no rejection. */
    int refused, refuses;
    /* Why there is no connection: the error of the attempt, or the text of the rejection. */
    char reason[TRANSPORT_REASON_BYTES_MAX];
    uint64_t sent_bytes, received_bytes, messages_dropped;
    uint64_t unsent_bytes; /* copied by `send`, and not written yet */
    bool shared_memory;    /* AppendEntries, heartbeats and acks go through shared memory */
    uint64_t lag_bytes;    /* bytes of the ring that the reader has not read yet; 0 without shared memory */
    uint64_t read_to; /* the peer's position in our ring; it changes before the peer's node gets an entry from there */
    uint64_t lapped;  /* how often the reader was too slow for the ring and continued over TCP */
    /* Doorbells that were rung, and doorbells that were not needed because the peer was awake or already rung. */
    uint64_t doorbells, doorbells_spared;
};

/* Processes of this host that follow the committed log without being members. lag_bytes and lapped come from the
 * observers themselves, the doorbells are counted since this node's start. */
struct transport_observers {
    uint32_t count;
    uint64_t lag_bytes; /* bytes of the ring that the slowest observer has not read yet */
    uint64_t lapped;    /* how often an observer was too slow for the ring and asked for the log */
    uint64_t doorbells, doorbells_spared;
};

/* An observer's request for entries that are no longer in the ring. */
struct transport_question {
    uint64_t ticket; /* identifies the request in answer(); never used twice */
    struct local_ask ask;
};

struct transport;

struct transport_ops {
    /* Queue a message. 0: taken. EFULL: no space; the message is dropped and counted. EUNREACHABLE: the peer is not
     * connected. */
    int (*send)(struct transport *t, const struct transport_send *send);

    /* queued_bytes: bytes of entries that are queued for this peer and not written yet.
     * entries_idle: no message refers to memory given as `entries` any more. */
    uint64_t (*queued_bytes)(struct transport *t, unsigned peer);
    bool (*entries_idle)(struct transport *t, unsigned peer);

    /* next: the next received message; the peers take turns. False: there is none now.
     * consume: must follow each next(). Frees the message, whose pointers are invalid from then on. A partial
     * message is kept and comes again when it is complete. */
    bool (*next)(struct transport *t, struct transport_message *ret);
    void (*consume)(struct transport *t);

    /* Write the messages that were queued. Called once, at the end of each iteration. */
    void (*flush)(struct transport *t);

    /* The next flush is due at most this many ns after the last one; UINT64_MAX = no deadline. May be NULL. */
    uint64_t (*flush_within_ns)(const struct transport *t);

    /* Assign a number to a peer, or free it with an empty name. Connections and queued messages of the previous peer
     * are dropped. Nothing happens if name and address are unchanged. A peer with an empty address is not dialled.
     * Both strings are copied. Must not be called between next() and consume().
     * EINVAL: the address is not HOST:PORT. ENOMEM. Nothing has changed after an error. Allocates when a number is
     * used for the first time. */
    int (*peer_set)(struct transport *t, unsigned peer, const char *name, const char *address);

    /* Set the handshake for later connections. If cluster id, member id or start changed, existing connections are
     * closed and made again. */
    void (*handshake_set)(struct transport *t, const struct transport_handshake *handshake);

    void (*peer_status)(struct transport *t, unsigned peer, struct transport_peer_status *ret);
    /* Number of corrupt or malformed messages and of rejected connections since the start. */
    uint64_t (*frames_refused)(struct transport *t);

    /* observers, asked and answer are NULL in transports without observers. */
    void (*observers)(struct transport *t, struct transport_observers *ret);

    /* Get the next request of an observer. Observers take turns, and each has at most a single open request. False:
     * there is none now. */
    bool (*asked)(struct transport *t, struct transport_question *ret);

    /* Answer a request, exactly once, with a packet that is copied. Nothing is sent if the observer is gone or has
     * not read the previous answer. */
    void (*answer)(struct transport *t, uint64_t ticket, const void *packet, size_t bytes);

    void (*close)(struct transport *t);
};

/* First member of every transport: TCP, the filters, and the simulator's. */
struct transport {
    const struct transport_ops *ops;
};

/* Functions that the owner of a transport (the node) provides. */
struct transport_owner {
    void *context;

    /* Messages have arrived or a connection has changed: the node must run an iteration. Never calls the transport. */
    void (*wake)(void *context);

    /* The ring to which messages refer; NULL before the cluster is bootstrapped. */
    struct ring *(*ring)(void *context);

    /* Check a peer's handshake. *peer is the number of the peer that was dialled. For an accepted connection *peer is
     * RAFT_MEMBERS_MAX, and the owner sets it to the peer's number.
     * 0: accepted. Otherwise the error code and the reason are sent to the dialler, which shows them in its status. */
    int (*handshake_check)(void *context, unsigned *peer, const struct transport_handshake *handshake,
                           char reason[TRANSPORT_REASON_BYTES_MAX]);

    /* A connection with this peer has opened, in either direction, and has not carried a message yet. May be NULL. */
    void (*connected)(void *context, unsigned peer);

    /* An attempt to dial this peer at `address` has ended. `result` is 0 if the peer has accepted this node's handshake, the peer's
     * code if it has rejected it, and otherwise EUNREACHABLE. Never calls the transport. May be NULL. */
    void (*dialled)(void *context, unsigned peer, const char *address, int result);

    /* Whether waking this peer, the member `id`, can be deferred if the members in `others` are woken immediately.
     * May be NULL: no peer is deferred. */
    bool (*can_spare)(void *context, unsigned peer, raft_member id, const raft_member *others, uint32_t count);

    /* Whether the node may be a copy of a member, whose local socket name it must not take (I6). May be NULL: no. */
    bool (*may_be_copy)(void *context);

    /* P3: the cluster's secret and its size; NULL = not known yet. May be NULL. */
    const void *(*secret)(void *context, size_t *ret_bytes);

    /* Get the facts that the owner remembers about the peer with this handshake. May be NULL: nothing is remembered. */
    void (*peer_known)(void *context, const struct transport_handshake *handshake, struct transport_known *ret);

    /* Check the facts that a peer remembers about this node, before anything else is sent to the peer. 0, or an
     * error with its reason, which ends the connection. May be NULL: not checked. */
    int (*self_known)(void *context, unsigned peer, const struct transport_known *known,
                      char reason[TRANSPORT_REASON_BYTES_MAX]);
};

#endif
