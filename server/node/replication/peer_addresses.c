/* SPDX-License-Identifier: Apache-2.0 */
/* peer_addresses.c - chooses the address at which to dial each member, and keeps a copy from its original (I6).
 * Thread: loop. Part of the module peers.c. Owns: the file `addresses`. */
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
 * client reads that table. It is empty until a member dials this node, and no member dials a copy. If a majority has
 * moved, nobody is left to dial, and the operator confirms the move instead. The node then uses the addresses that the
 * members advertise, and otherwise those in its file.
 *
 * All members may become displaced one after the other, and then none would dial after a power cut. So a node that
 * serves at other addresses than its log's stores them, with its table, and continues from there after a restart.
 *
 * Addresses are compared as text. A host name may resolve to another IP address after every restart. */

/* The token covers the addresses in the file, so a confirmation that is copied to other addresses has no effect. */
struct move_token node_peers_move_token(const struct replication *replication)
{
    const uint64_t cluster_id = replication_cluster_id(replication);
    uint32_t crc = crc32c(&cluster_id, sizeof cluster_id);
    for (uint32_t k = 0; k < replication->peers->listed_count; k++) {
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

static void address_member_fill(struct address_file_member *ret, raft_member id, const char *client, const char *peer)
{
    ret->id = id;
    snprintf(ret->client, sizeof ret->client, "%s", client);
    snprintf(ret->peer, sizeof ret->peer, "%s", peer);
}

/* The circumstances in which this node runs now. The log's client address is not among them: it says nothing about
 * where the directory is, and a node without peers must survive its change. */
static struct address_file_place addresses_present_place(const struct replication *replication)
{
    const struct node_peer *own = &replication->peers->table[replication->options.self];
    struct address_file_place ret = {.cluster_id = replication_cluster_id(replication)};
    address_member_fill(&ret.self, replication->identity.member_id, own->said_client, own->said_peer);
    snprintf(ret.logged_peer, sizeof ret.logged_peer, "%s", replication->peers->logged_peer);
    return ret;
}

static bool addresses_stored_are_valid(const struct replication *replication)
{
    const struct address_file_place place = addresses_present_place(replication);
    return memcmp(&place, &replication->peers->stored.place, sizeof place) == 0;
}

static void addresses_fail(struct replication *replication, int error)
{
    node_fail(replication, error,
              "%s: the file 'addresses' cannot be read or written; check the disk, then start again",
              replication->options.data_directory);
}

/* Without a readable record, this node only has to be dialled again. */
static void addresses_read_once(struct replication *replication)
{
    struct node_peers *peers = replication->peers;
    if (peers->has_read_stored) return;
    peers->has_read_stored = true;

    int rc = address_file_read(replication->options.disk, replication->options.data_directory, &peers->stored);
    if (rc == LOCKSTEP_EIO) addresses_fail(replication, rc);
}

/* Whether this node would be displaced after a restart without a confirmation. */
static bool addresses_must_be_stored(const struct replication *replication)
{
    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    const struct node_peer *own = &replication->peers->table[replication->options.self];
    const struct configuration_member *logged = node_configurations_find(replication, replication->identity.member_id);
    return known->format_level >= NODE_DISPLACED_LEVEL && logged != NULL &&
           !member_is_at(logged, own->said_client, own->said_peer);
}

static int addresses_write(struct replication *replication)
{
    struct node_peers *peers = replication->peers;
    const struct node_options *o = &replication->options;

    struct address_record record = {.place = addresses_present_place(replication)};
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == o->self || peers->table[peer].kind != NODE_PEER_MEMBER) continue;
        address_member_fill(&record.others[peer], peers->table[peer].id, o->members[peer].client,
                            o->members[peer].peer);
    }
    if (memcmp(&record, &peers->stored, sizeof record) == 0) return 0;

    int rc = address_file_write(o->disk, o->data_directory, &record);
    if (rc == 0) peers->stored = record;
    return rc;
}

/* The record must not outlive its reason, or a later move could make it valid again. */
static int addresses_remove(struct replication *replication)
{
    if (replication->peers->stored.place.cluster_id == 0) return 0;

    /* A truncation or a crash could still take away the entry that has made the record unnecessary. */
    const raft_index index = node_configuration_latest(replication)->index;
    if (index > raft_commit_index(replication->raft) || index > raft_durable_index(replication->raft)) return 0;

    int rc = address_file_remove(replication->options.disk, replication->options.data_directory);
    if (rc == 0) replication->peers->stored = (struct address_record){0};
    return rc;
}

void peer_addresses_store(struct replication *replication)
{
    /* A node that waits keeps the record, because its operator may only have started it with the wrong file. */
    if (!node_is_operational(replication) || replication->failed != 0 || replication_may_be_copy(replication)) return;

    int rc = addresses_must_be_stored(replication) ? addresses_write(replication) : addresses_remove(replication);
    if (rc != 0 && rc != LOCKSTEP_ENOSPC) addresses_fail(replication, rc);
}

/* Follows this node's peer address in the log. Returns whether the log has just moved it away from this process. */
static bool displacement_follow_log(struct replication *replication)
{
    struct node_peers *peers = replication->peers;
    const struct configuration_member *logged = node_configurations_find(replication, replication->identity.member_id);
    if (logged == NULL || strcmp(logged->peer, peers->logged_peer) == 0) return false;

    memcpy(peers->logged_peer, logged->peer, sizeof peers->logged_peer);
    return strcmp(logged->peer, peers->table[replication->options.self].said_peer) != 0;
}

/* Decides whether this node is displaced. A process that has run at its logged addresses is no copy, until the log
 * moves the member to another peer address. Its directory is then the leftover of a move, and must be dialled anew.
 * Before the node is operational, `known` may be older than the log, and proves nothing. */
void displacement_update(struct replication *replication, const struct configuration *known)
{
    struct node_peers *peers = replication->peers;
    addresses_read_once(replication);

    const bool has_moved_away = displacement_follow_log(replication);
    if (node_is_operational(replication) && !peers->is_displaced && !has_moved_away) return;

    /* During a repair the storage is closed, and the entry that has raised the level may be a corrupt one. */
    const bool has_level = known->format_level >= NODE_DISPLACED_LEVEL || replication->storage == NULL;

    /* A confirmation lasts for the whole process, although a reloaded file has another token. */
    peers->is_confirmed |= strcmp(replication->options.confirm_move, node_peers_move_token(replication).text) == 0;
    peers->is_displaced = has_level && peers_differ_from_file(replication, known);
    if (has_moved_away) peers->was_reached = false;
    if (addresses_stored_are_valid(replication)) peers->was_reached = true;
}

bool replication_may_be_copy(const struct replication *replication)
{
    const struct node_peers *peers = replication->peers;
    return peers->is_displaced && !peers->is_confirmed && !peers->was_reached;
}

void node_peer_located(struct replication *replication, unsigned number, const char *client, const char *address)
{
    if (!replication->peers->is_displaced || number == PEER_NONE || number == replication->options.self) return;

    struct node_peer *row = &replication->peers->table[number];
    snprintf(row->said_client, sizeof row->said_client, "%s", client);
    snprintf(row->said_peer, sizeof row->said_peer, "%s", address);
    node_peers_update(replication);
}

/* Where this node knew the member to be before its restart; NULL = nowhere. */
static const struct address_file_member *addresses_stored_find(const struct replication *replication, raft_member id)
{
    if (!addresses_stored_are_valid(replication)) return NULL;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct address_file_member *member = &replication->peers->stored.others[i];
        if (member->id == id && member->peer[0] != 0) return member;
    }
    return NULL;
}

static struct node_member_options addresses_pair(const char *client, const char *peer)
{
    struct node_member_options ret = {.name = ""};
    snprintf(ret.client, sizeof ret.client, "%s", client);
    snprintf(ret.peer, sizeof ret.peer, "%s", peer);
    return ret;
}

/* The addresses that the table gets for the member with this peer number; "" = none may be used. */
struct node_member_options member_addresses(const struct replication *replication, unsigned number,
                                            const struct configuration_member *member)
{
    const struct node_peer *row = &replication->peers->table[number];
    if (!replication->peers->is_displaced) return addresses_pair(member->client, member->peer);
    if (replication_may_be_copy(replication) && number != replication->options.self) return addresses_pair("", "");
    if (row->said_peer[0] != 0) return addresses_pair(row->said_client, row->said_peer);

    const struct address_file_member *stored = addresses_stored_find(replication, member->id);
    if (stored != NULL) return addresses_pair(stored->client, stored->peer);

    const struct node_member_options *listed = node_listed_find(replication, member->name);
    return listed != NULL ? *listed : addresses_pair("", "");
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
    if (replication_may_be_copy(replication)) return ""; /* I6: its file may list the original's members */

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

    /* Only a live connection says where the member is. It may have moved again since an earlier handshake. */
    bool has_advertised = link->connected_in && row->said_peer[0] != 0;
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
