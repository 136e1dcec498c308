/* SPDX-License-Identifier: Apache-2.0 */
/* peer_addresses.c - chooses the address at which to dial each member, and keeps a copy from its original (I6).
 * Thread: loop. Part of the module peers.c. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "server/node/replication/peers.h"

#define NODE_DIAL_TURN_NS (1000 * NODE_MS) /* then the member's other address is tried */

/* --- displaced nodes ---------------------------------------------------------------------------------------------
 *
 * A node is "displaced" if its file gives it other addresses than its log does. Either the node has moved, or it runs
 * on a copy of a directory whose original is still in use. The node cannot tell: a copy has the same ids, and may have
 * the same certificates. If a copy dialled the addresses in its log, it would forward commands to the original cluster,
 * and could become its leader.
 *
 * So the table of a displaced node has no address from the log (I6). Everything that dials a member or names one to a
 * client reads that table. A member's addresses are empty until that member dials this node, and no member dials a
 * copy. If a majority has moved, nobody is left to dial. The operator then confirms the move, and the nodes use the
 * addresses in their files.
 *
 * Addresses are compared as text. A host name may resolve to another IP address after every restart. */

/* The token covers the addresses in the file, so a confirmation that is copied to other addresses has no effect. */
struct move_token node_peers_move_token(const struct replication *replication)
{
    const uint64_t cluster_id = replication_cluster_id(replication);
    uint32_t crc = crc32c(&cluster_id, sizeof cluster_id);
    for (uint32_t k = 0; k < replication->listed_count; k++) {
        const struct node_member_options *listed = &replication->peers->listed[k];
        crc = crc32c_extend(crc, listed->client, strlen(listed->client) + 1);
        crc = crc32c_extend(crc, listed->peer, strlen(listed->peer) + 1);
    }

    struct move_token ret;
    snprintf(ret.text, sizeof ret.text, "%08" PRIx32, crc);
    return ret;
}

static bool member_is_at(const struct configuration_member *member, const char *client, const char *peer)
{
    return strcmp(member->client, client) == 0 && strcmp(member->peer, peer) == 0;
}

/* Whether the log has another address than the file for this node. After a confirmation the other members count too,
 * so that this node keeps away from their old addresses until the whole move is in the log. */
static bool peers_differ_from_file(const struct replication *replication, const struct configuration *known)
{
    /* A removed node has no addresses to compare, and no reason to contact anybody. */
    const struct node_peer *own = &replication->peers->table[replication->options.self];
    const struct configuration_member *logged = node_configurations_find(replication, replication->identity.member_id);
    if (logged == NULL || !member_is_at(logged, own->said_client, own->said_peer)) return true;

    for (uint32_t i = 0; replication->peers->is_confirmed && i < known->member_count; i++) {
        const struct node_member_options *listed = node_listed_find(replication, known->members[i].name);
        if (listed != NULL && !member_is_at(&known->members[i], listed->client, listed->peer)) return true;
    }

    return false;
}

/* Decides whether this node is displaced. A process that has run at its logged addresses is no copy, even if a later
 * entry changes them. Before the node is operational, `known` may be older than the log, and proves nothing. */
void displacement_update(struct replication *replication, const struct configuration *known)
{
    struct node_peers *peers = replication->peers;
    if (node_is_operational(replication) && !peers->is_displaced) return;

    /* During a repair the storage is closed, and the entry that has raised the level may be a corrupt one. */
    const bool has_level = known->format_level >= NODE_DISPLACED_LEVEL || replication->storage == NULL;

    peers->is_confirmed = strcmp(replication->options.confirm_move, node_peers_move_token(replication).text) == 0;
    peers->is_displaced = has_level && peers_differ_from_file(replication, known);
}

bool replication_may_be_copy(const struct replication *replication)
{
    const struct node_peers *peers = replication->peers;
    return peers->is_displaced && !peers->is_confirmed && !peers->was_reached;
}

/* The addresses that the table gets for the member with this peer number; "" = none may be used. */
struct node_member_options member_addresses(const struct replication *replication, unsigned number,
                                            const struct configuration_member *member)
{
    const struct node_peer *row = &replication->peers->table[number];
    const struct node_member_options *listed = node_listed_find(replication, member->name);
    struct node_member_options ret = {.client = "", .peer = ""};

    if (!replication->peers->is_displaced) {
        memcpy(ret.client, member->client, sizeof ret.client);
        memcpy(ret.peer, member->peer, sizeof ret.peer);
    } else if (row->said_peer[0] != 0) {
        memcpy(ret.client, row->said_client, sizeof ret.client);
        memcpy(ret.peer, row->said_peer, sizeof ret.peer);
    } else if (replication->peers->is_confirmed && listed != NULL) {
        ret = *listed;
    }

    return ret;
}

/* --- choosing the address to dial --------------------------------------------------------------------------------
 *
 * A member has up to three peer addresses, which normally agree: the one in the log's configuration, the one in our
 * file, and the one that the member advertises in its handshake (said_peer). They differ after a node has moved, until
 * `member move` is committed and has reached this node. */

/* The peer address that this node's configuration file gives for this peer; "" = none. */
static const char *listed_address(const struct replication *replication, unsigned peer)
{
    const struct node_member_options *listed = node_listed_find(replication, replication->options.members[peer].name);
    return listed != NULL ? listed->peer : "";
}

/* Whether the member advertises the address that our file has for it, while the table has another. */
bool member_is_at_listed_address(const struct replication *replication, unsigned peer)
{
    const char *said = replication->peers->table[peer].said_peer;
    return said[0] != 0 && strcmp(said, listed_address(replication, peer)) == 0 &&
           strcmp(said, replication->options.members[peer].peer) != 0;
}

/* Records that the peer has acted as our leader from its advertised address, so that we may dial that address. */
void node_peer_leads(struct replication *replication, unsigned peer)
{
    replication->peers->table[peer].has_led = true;
}

/* Whether the peer is our leader, and advertises another address than our configuration has. */
static bool leads_from_elsewhere(const struct replication *replication, unsigned peer)
{
    const struct node_peer *row = &replication->peers->table[peer];
    return row->id == replication->leader && row->has_led && row->said_peer[0] != 0 &&
           strcmp(row->said_peer, replication->options.members[peer].peer) != 0;
}

/* Where this member may run, if not at the address in the configuration; "" = nowhere. The leader is believed, because
 * this node may lack the entry that has moved it. For other members only this node's file counts, so that a copy of a
 * directory at another address gets no votes. */
static const char *second_address(const struct replication *replication, unsigned peer)
{
    if (replication->peers->is_displaced) return ""; /* I6: the table has the only address that may be used */

    if (leads_from_elsewhere(replication, peer)) return replication->peers->table[peer].said_peer;
    return listed_address(replication, peer);
}

/* Chooses which address of a member to dial. If the member does not answer at its configured address and has a
 * second one, both are tried alternately, until the member's handshake says which is right. Otherwise a node that
 * has missed a move could not vote for the moved member. */
void peer_choose_address(struct replication *replication, unsigned number, const struct transport_peer_status *link)
{
    struct node_peer *row = &replication->peers->table[number];
    const char *second = second_address(replication, number);
    bool differs = second[0] != 0 && strcmp(second, replication->options.members[number].peer) != 0;

    /* Stay with the address that works. */
    if (link->connected_out) row->dial_ns = replication->now_ns;
    if (differs && link->connected_out) return;

    bool has_advertised = row->said_peer[0] != 0;
    bool dials_second = false;
    if (differs && has_advertised && strcmp(row->said_peer, listed_address(replication, number)) == 0) {
        /* The member and our file agree on the new address, so there is no need to alternate. */
        dials_second = true;
    } else if (differs && (!has_advertised || leads_from_elsewhere(replication, number))) {
        /* Either address may be the right one, so each gets NODE_DIAL_TURN_NS in turn. */
        bool turn_is_over = replication->now_ns - row->dial_ns >= NODE_DIAL_TURN_NS;
        dials_second = turn_is_over ? !row->dials_second : row->dials_second;
    }
    if (dials_second == row->dials_second) return;

    row->dials_second = dials_second;
    row->dial_ns = replication->now_ns;
    node_peers_update(replication);
}

/* Whether the member `rival` is more likely to be running at a shared address than the peer with this number. During
 * `member replace`, the old and the new member may have the same address, and only one of them is dialled. */
static bool peer_yields_address(const struct replication *replication, unsigned number,
                                const struct configuration_member *rival)
{
    const struct node_peer *table = replication->peers->table;
    unsigned other = node_peer_of(replication, rival->id);

    /* The member that sent a handshake last runs there, also if the old directory came back before the change was
     * over. */
    uint64_t rival_handshake = other < RAFT_MEMBERS_MAX ? table[other].handshake_number : 0;
    if (rival_handshake != table[number].handshake_number) return rival_handshake > table[number].handshake_number;

    /* Neither has sent a handshake. A node that knows only the joint configuration must be able to answer the
     * replacement. So prefer the member that stays, and then the newer member. */
    const struct configuration_member *own =
        configuration_find(&node_configuration_latest_or_joined(replication)->configuration, table[number].id);
    if (own == NULL) return true;

    bool leaves = own->role == CONFIGURATION_LEAVING, rival_leaves = rival->role == CONFIGURATION_LEAVING;
    return leaves != rival_leaves ? leaves : rival > own; /* later in the array means newer */
}

/* The address at which to dial this peer; "" = do not dial, because another node is expected at that address. */
const char *address_to_dial(const struct replication *replication, unsigned number)
{
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    const struct node_peer *table = replication->peers->table;
    const char *address = replication->options.members[number].peer;
    if (table[number].kind != NODE_PEER_MEMBER || known == NULL) return address;

    if (table[number].dials_second) address = second_address(replication, number);
    if (address[0] == 0) return address;

    /* The address may have been taken over by this node, or by a node that is being added. */
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++) {
        bool comes_first = other == replication->options.self || table[other].kind == NODE_PEER_JOINING;
        if (comes_first && strcmp(replication->options.members[other].peer, address) == 0) return "";
    }

    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *rival = &known->configuration.members[i];
        const unsigned other = node_peer_of(replication, rival->id);
        const char *rival_address = other != PEER_NONE ? replication->options.members[other].peer : rival->peer;
        if (other == number || strcmp(rival_address, address) != 0) continue;
        if (peer_yields_address(replication, number, rival)) return "";
    }

    return address;
}
