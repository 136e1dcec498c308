/* SPDX-License-Identifier: Apache-2.0 */
/* local_rig.h - several nodes' ends of the filter for peers on one host. Rings and shared memory are real. The inner
 * transport only records messages, and the test controls the link between the nodes.
 * Thread: the test's main thread. */
#ifndef LOCKSTEP_TESTS_UNIT_TRANSPORT_LOCAL_RIG_H
#define LOCKSTEP_TESTS_UNIT_TRANSPORT_LOCAL_RIG_H

#include "storage/shared_ring/ring_reader.h"
#include "transport/shm/local.h"

enum { RIG_NODES = 3, RIG_FRAMES_MAX = 512, RIG_CLUSTER = 7, RIG_ENTRY_BYTES_MAX = 128 << 10 };

struct rig_message {
    unsigned peer; /* the sender or the receiver */
    uint8_t type;
    struct raft_message message;
    uint8_t *body; /* received entries */
    size_t body_bytes;
    uint64_t ring_bytes, entries_bytes; /* of a sent message */
};

struct rig_connection {
    bool used, granted;
    unsigned node, connection;        /* the other end */
    struct local_handshake handshake; /* awaits a decision while !granted */
    unsigned doorbells;               /* doorbells received at this end */
};

struct rig_node {
    struct transport inner;
    struct local_link link;
    unsigned peer;
    struct transport *transport; /* NULL: closed */
    struct ring *ring;
    struct ring *ring_shown; /* the ring that the owner reports; NULL before bootstrap */
    raft_index last_index;
    uint32_t last_crc;
    log_position next_position;

    struct transport_peer_status status[RIG_NODES]; /* of the inner transport */
    struct rig_message sent[RIG_FRAMES_MAX];        /* through the inner transport */
    unsigned sent_count;
    struct transport_message come[16]; /* waiting in the inner transport */
    unsigned come_count, inner_consumed, inner_flushes;

    struct rig_message got[RIG_FRAMES_MAX]; /* handed to the node */
    unsigned got_count;

    struct local_link_owner link_owner;
    struct rig_connection connections[LOCAL_CONNECTIONS_MAX];
    bool listening, listen_refused;
    bool send_refused;      /* packets find no space */
    bool doorbells_refused; /* doorbells fail for lack of system memory */
    bool spares_followers;  /* a single follower makes a majority with this node */
    unsigned packets;
    bool may_be_copy;
    unsigned listens, dials, ends, wakes, reports;
    char report[512];
};

extern struct rig_node rig[RIG_NODES];
extern uint64_t rig_now_ns;
extern bool rig_has_tls; /* the same */

/* Open all nodes, connected through the inner transport. No node leads. */
void rig_open(void);
void rig_close(void);
raft_member rig_member(unsigned node);
void rig_node_close(unsigned node); /* hangs up */

/* Take all waiting messages of this node, then end the iteration. */
void rig_step(unsigned node);
/* Grant or refuse the dialled connections. */
void rig_link_step(void);
/* Run enough iterations of all nodes and the link for the connections to settle. */
void rig_settle(void);
void rig_hang_up(unsigned node, unsigned connection);
/* The connection that `node` dialled to `to`; LOCAL_CONNECTIONS_MAX: none. */
unsigned rig_dialled(unsigned node, unsigned to);

/* Make the node leader or follower of this term. */
void rig_role(unsigned node, raft_term term, bool leads);
/* Append one entry to the node's ring. `term` should be the ring's term. */
void rig_publish(unsigned node, raft_term term, uint32_t payload_bytes);
/* Send messages as the node's core would. */
void rig_ack(unsigned node, unsigned to, raft_term term, raft_index validated, raft_index durable, uint64_t round);
int rig_send(unsigned node, unsigned to, const struct raft_message *message, uint64_t ring_bytes,
             uint64_t entries_bytes);
int rig_append(unsigned node, unsigned to, raft_term term, raft_index first);
int rig_heartbeat(unsigned node, unsigned to, raft_term term, uint64_t round);

struct transport_peer_status rig_status(unsigned node, unsigned peer);
void rig_forget(void); /* forget all messages and doorbells so far */
unsigned rig_count(const struct rig_message *messages, unsigned count, uint8_t raft_type);
const struct rig_message *rig_last(const struct rig_message *messages, unsigned count, uint8_t raft_type); /* or NULL */

/* Make node 0 lead term 1 with `entries` entries. Nodes 1 and 2 pull from node 0 and have read all entries. */
void rig_follow(unsigned entries);

#endif
