/* SPDX-License-Identifier: Apache-2.0 */
/* peers.h - the nodes that this node talks to. Thread: loop.
 * Each peer has a number below RAFT_MEMBERS_MAX. Other parts may read a peer; only peers.c changes it. */
#ifndef LOCKSTEP_SERVER_NODE_PEERS_H
#define LOCKSTEP_SERVER_NODE_PEERS_H

#include "server/node/replication/layer.h"

enum node_peer_kind {
    NODE_PEER_FREE,
    NODE_PEER_LISTED,      /* from the configuration file, before bootstrap */
    NODE_PEER_MEMBER,      /* named by the newest configuration */
    NODE_PEER_PROVISIONAL, /* I4: is not in the log, but claims a newer configuration and may lead this node */
    NODE_PEER_JOINING,     /* dialled because it is to be admitted as a member */
};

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
    /* The number of the last handshake with this member's id, counted over the handshakes of all members; 0 = none came. */
    uint64_t handshake_number;
    raft_term far_term; /* R12: the highest term for which a message of this peer was refused; 0 = none */
    /* Since when this node, as the leader, has heard nothing of the member; 0 = the member is heard. */
    uint64_t silent_since_ns;
    bool was_refused; /* I4: a log line has said that this peer sent a message that only members may send */
    bool lost;        /* a log line has said that this member is lost */
    /* The addresses in the member's own configuration file; "" = not known. */
    char said_client[NODE_ADDRESS_BYTES_MAX], said_peer[NODE_ADDRESS_BYTES_MAX];
    char named_leader[CONFIGURATION_NAME_BYTES_MAX]; /* I4, LISTED: the leader by this peer's last answer; "" = none */
    bool move_advised; /* a log line has said that the cluster knows other addresses of this member */
    /* The member is dialled at the address in this node's configuration file, not at the one in the cluster's
     * configuration. */
    bool dials_listed;
    uint64_t dial_ns; /* when the member was last connected, or when dials_listed last changed */
};

const struct node_peer *node_peer_at(const struct replication *replication, unsigned number);
/* The number of this member; RAFT_MEMBERS_MAX = the member has none. */
unsigned node_peer_of(const struct replication *replication, raft_member id);
/* Take a free number for a node that is not a member. Returns RAFT_MEMBERS_MAX if there is none, or if `address` is not
 * HOST:PORT. */
unsigned node_peer_take(struct replication *replication, enum node_peer_kind kind, const char *name, const char *client,
                        const char *address);
void node_peer_release(struct replication *replication, unsigned number); /* does nothing unless the peer is JOINING */
/* Queue a message of two parts for a peer. Returns 0, or an error of the transport's `send`: the message is lost. */
int node_send(struct replication *replication, unsigned peer, enum transport_message_type type, const void *body,
              size_t body_bytes, const uint8_t *more, size_t more_bytes);
/* Whether this leader counts the peer as disconnected. The peer must get no log entries until it is heard again. */
bool node_member_is_silent(const struct replication *replication, unsigned peer);
/* Whether the last accepted connection of this peer named the cluster's id. Only members are told that id. */
bool node_peer_is_proven(const struct replication *replication, unsigned number);
/* I4: whether this peer is provisional, and no member has led this node for a while. */
bool node_peer_may_lead(const struct replication *replication, unsigned number);
/* I4: a member has sent a message as the leader of this node. */
void node_peers_led(struct replication *replication);
/* I4: a peer has sent its committed configuration. If the peer is a member that was asked, the names in it may be
 * provisional peers until a member leads this node, or the peer is removed. */
void node_peers_vouch(struct replication *replication, const struct transport_message *message,
                      const struct storage_configuration *committed);
/* I4: this node gives up its log. Until it is admitted again, it judges names by the newest of these configurations. */
void node_peers_remember(struct replication *replication, const struct storage_configuration *committed);
/* I4: a dialled peer has answered with the name of its leader; "" = none. */
void node_peer_names_leader(struct replication *replication, unsigned number, const char *leader);
/* I4: a peer that is no member has sent a request that only members may send. */
void node_peer_request_refused(struct replication *replication, unsigned number);
/* R12: the core has refused this message because its term is too far ahead. */
void node_peer_term_refused(struct replication *replication, const struct transport_message *message);

/* Give each member of node_configuration_known() a number now, and free the numbers of former members. */
void node_peers_fill(struct replication *replication);
/* The members, or this node's handshake, have changed. The transport is told at the end of the turn. */
void node_peers_update(struct replication *replication);
void node_peers_handshake_update(struct replication *replication);
/* Update the transport's connections, also before the node is operational. Returns true four times a second: the regular
 * look at the peers is due. */
bool node_peers_step(struct replication *replication);
/* Log the members that are lost, are back, or have moved. */
void node_peers_look(struct replication *replication);
/* Choose the address of a member, or free a provisional peer that is not needed. Returns the error with which the peer
 * refuses this node; 0 = none. */
int node_peer_look(struct replication *replication, unsigned number);
/* I4: whether the members should be asked about a peer that was refused. */
bool node_claims_are_open(const struct replication *replication);
/* Whether this node's file lists or trusts the name. */
bool node_name_is_listed(const struct replication *replication, const char *name);
/* The advice to run `member move`, if the cluster knows another address of this node; NULL = the address is right. */
const char *node_peers_move_advice(const struct replication *replication);

/* handshake_check and peer_known of struct transport_owner. */
int node_handshake_check(struct replication *replication, unsigned *number, const struct transport_handshake *handshake,
                         char reason[TRANSPORT_REASON_BYTES_MAX]);
void node_peer_known(struct replication *replication, const struct transport_handshake *handshake,
                     struct transport_known *ret);

#endif
