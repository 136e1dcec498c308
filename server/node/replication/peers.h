/* SPDX-License-Identifier: Apache-2.0 */
/* peers.h - what the files of the module peers.c share. Other modules use its section of replication.h.
 * Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_REPLICATION_PEERS_H
#define LOCKSTEP_SERVER_NODE_REPLICATION_PEERS_H

#include "server/node/replication/replication.h"
#include "storage/directory/address_file.h"

/* The peer number that stands for "no peer". Other files write RAFT_MEMBERS_MAX. */
#define PEER_NONE RAFT_MEMBERS_MAX

/* A node that claims to be a member, and was rejected because nothing vouches for its name. Claims are recorded in
 * order to ask the known members about the name, and to warn the operator. */
struct peer_claim {
    char name[CONFIGURATION_NAME_BYTES_MAX];
    bool was_removed;           /* a committed configuration lists the name as removed */
    uint64_t began_ns, ends_ns; /* the time of the first attempt, and when the claim expires unless repeated */
};

struct node_peers {
    struct node_peer table[RAFT_MEMBERS_MAX];            /* by number; this node has a row, too */
    struct node_member_options listed[RAFT_MEMBERS_MAX]; /* the members of the configuration file, as last read */
    uint32_t listed_count;
    uint64_t handshake_count; /* the source of node_peer.handshake_number, which orders the handshakes */
    uint64_t led_at_ns;       /* when a member last led this node; at first, the start */
    struct peer_claim claims[RAFT_MEMBERS_MAX];
    /* The newest committed configuration that a member has sent while this node had no leader. Its names may become
     * provisional peers. A real configuration has an incarnation of at least 1, so incarnation 0 means that there is
     * none. */
    struct storage_configuration vouched;
    raft_member voucher;  /* the member that has sent it; 0 = none */
    bool update_due;      /* update the transport's peers at the end of this iteration */
    bool handshake_due;   /* likewise for this node's handshake */
    uint64_t check_at_ns; /* when to look at the connections again */

    /* peer_addresses.c */
    bool is_displaced; /* this node uses no address from the log (I6) */
    bool is_confirmed; /* raft.confirm_move has the token for this cluster and this file */
    bool was_reached;  /* a member has reached this node at its addresses, since the log has last moved it elsewhere */
    char logged_peer[NODE_ADDRESS_BYTES_MAX]; /* this node's peer address in the log, at the last update */
    struct address_record stored;             /* the content of the file `addresses`; all zero = there is none */
    bool has_read_stored;
};

/* --- peer_handshakes.c */
/* Whether this node has reason to listen to a leader that it does not know (I5). */
bool peers_need_provisional(const struct replication *replication);

/* --- peer_addresses.c */
/* Decide whether this node may use the addresses in `known`, its newest configuration (I6). */
void displacement_update(struct replication *replication, const struct configuration *known);
/* Bring the file `addresses` in line with the table, and wait for the disk if that changes the file. On a full disk
 * the node continues, so call this periodically, too. */
void peer_addresses_store(struct replication *replication);
/* The addresses that the table gets for the member with this peer number; "" = none may be used. */
struct node_member_options member_addresses(const struct replication *replication, unsigned number,
                                            const struct configuration_member *member);
/* Whether the member advertises the address that our file has for it, while the table has another. */
bool member_is_at_listed_address(const struct replication *replication, unsigned peer);
/* Choose between a member's two possible addresses. Call it periodically. */
void peer_choose_address(struct replication *replication, unsigned number, const struct transport_peer_status *link);
/* The address at which to dial this peer; "" = do not dial. */
const char *address_to_dial(const struct replication *replication, unsigned number);

#endif
