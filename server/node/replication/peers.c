/* SPDX-License-Identifier: Apache-2.0 */
/* peers.c - the table of the nodes that this node talks to.
 * Thread: loop. Owns: the table of peers, and their names and addresses in replication->options.members.
 *
 * The Raft core knows members only by their ids, and the transport knows only numbered connections. This file joins
 * the two: it gives each peer a number. peer_addresses.c chooses the address to dial, peer_handshakes.c decides which
 * peer has sent a handshake, and peer_status.c reports on the peers.
 * Labels such as I4 refer to the rules in server/node/README.md.
 *
 * A node is identified in three ways:
 *   name         Chosen by the operator. With TLS, the certificate proves the name. A replacement may reuse the name.
 *   member id    Random, and created with the data directory. A node whose directory was emptied has a new id.
 *   peer number  An index into the table, local to this process. A number is reassigned only between iterations, when
 *                no received or queued message refers to it.
 *
 * Members and their addresses come from the configurations in the log. The configuration file ("the file") may be
 * outdated, and is only a fallback. The exception is a node whose own addresses differ from the log's; see
 * peer_addresses.c. A node is "fresh" until it belongs to a cluster: its identity is not IDENTITY_COMPLETE, and its
 * handshake has cluster id 0. A used row of the table has one of four kinds:
 *   MEMBER       Named by the committed configuration or a later one.
 *   LISTED       Named by the file. These rows exist only until this node has a configuration.
 *   JOINING      Dialled by the leader for `member add`. The row is freed if the node is not admitted.
 *   PROVISIONAL  Not in our log, but may be our leader; see peer_handshakes.c.
 * A row of any other kind becomes a MEMBER when a configuration names the peer.
 *
 * Decisions here use four views of the configuration (configurations.c). A new member is sent the configuration that
 * admitted it before its log contains that entry, which is why the last two views exist:
 *   newest       The last one in the log, which may still be truncated.
 *   committed    The last committed one in the log.
 *   known        `newest`, or the admitting configuration if that is newer. Decides whom to connect to.
 *   settled      `committed`, or the admitting configuration if that is newer. Decides which names were removed. */
#include "server/node/replication/peers.h"

#include <stdio.h>
#include <string.h>

#define NODE_PEERS_CHECK_NS (250 * NODE_MS)

const struct node_peer *node_peer_at(const struct replication *replication, unsigned number)
{
    return &replication->peers->table[number];
}

unsigned node_peer_of(const struct replication *replication, raft_member id)
{
    for (unsigned peer = 0; id != 0 && peer < RAFT_MEMBERS_MAX; peer++)
        if (replication->peers->table[peer].id == id) return peer;
    return PEER_NONE;
}

struct transport_peer_status node_peer_link(const struct replication *replication, unsigned peer)
{
    struct transport_peer_status ret;
    replication->transport->ops->peer_status(replication->transport, peer, &ret);
    return ret;
}

int node_send(struct replication *replication, unsigned peer, enum transport_message_type type, const void *body,
              size_t body_bytes, const uint8_t *more, size_t more_bytes)
{
    const struct transport_send send = {.peer = peer,
                                        .type = (uint8_t)type,
                                        .body = body,
                                        .body_bytes = body_bytes,
                                        .more = more,
                                        .more_bytes = more_bytes};
    return replication->transport->ops->send(replication->transport, &send);
}

/* A leader declares an unresponsive member silent (skip_promises.c). The declaration is stored as a term, so that it
 * expires together with that leadership. */
bool node_member_is_silent(const struct replication *replication, unsigned peer)
{
    return replication->silent_terms[peer] == raft_current_term(replication->raft);
}

void node_peers_update(struct replication *replication)
{
    replication->peers->update_due = true;
}

void node_peers_handshake_update(struct replication *replication)
{
    replication->peers->handshake_due = true;
}

static void vouched_forget(struct node_peers *peers)
{
    peers->voucher = 0;
    peers->vouched.index = 0;
    peers->vouched.configuration.incarnation = 0;
}

/* Records that a known member leads this node. That restarts the wait before provisional peers are heard. The
 * vouched configuration is dropped, because the leader will now bring our log up to date. */
void node_peers_led(struct replication *replication)
{
    vouched_forget(replication->peers);
    replication->peers->led_at_ns = replication->now_ns;
}

const struct node_member_options *node_listed_find(const struct replication *replication, const char *name)
{
    for (uint32_t k = 0; k < replication->peers->listed_count; k++)
        if (strcmp(replication->peers->listed[k].name, name) == 0) return &replication->peers->listed[k];
    return NULL;
}

void replication_listed_set(struct replication *replication, const struct node_member_options *members, uint32_t count)
{
    lk_assert(replication->identity.state == IDENTITY_COMPLETE);
    lk_assert(count <= RAFT_MEMBERS_MAX);

    struct node_peers *peers = replication->peers;
    const struct node_peer *own = &peers->table[replication->options.self];
    const char *own_name = replication->options.members[replication->options.self].name;
    for (uint32_t k = 0; k < count; k++) {
        if (strcmp(members[k].name, own_name) != 0) continue;
        if (strcmp(members[k].client, own->said_client) != 0 || strcmp(members[k].peer, own->said_peer) != 0) return;

        memcpy(peers->listed, members, count * sizeof *members);
        peers->listed_count = count;
        replication->changed = true;
        node_peers_update(replication);
    }
}

/* --- numbers --------------------------------------------------------------------------------------------------- */

/* Returns the lowest free peer number, or PEER_NONE if all are taken. */
static unsigned peers_first_free(const struct replication *replication)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && replication->peers->table[peer].kind == NODE_PEER_FREE) return peer;
    return PEER_NONE;
}

/* Fills or updates a row of the table. The transport is not told. */
static void peers_assign(struct replication *replication, unsigned number, enum node_peer_kind kind, raft_member id,
                         const char *name, const char *client, const char *address)
{
    lk_assert(number < RAFT_MEMBERS_MAX);

    struct node_member_options *options = &replication->options.members[number];
    struct node_peer *row = &replication->peers->table[number];

    if (row->kind != kind || row->id != id) replication->changed = true;

    /* Forget the history of the previous id. A replacement that inherited the old member's start number and
     * acknowledged index would be taken for an outdated copy of that member. */
    if (row->id != id) row->boot_seen = row->acked = row->handshake_number = row->far_term = 0;
    if (strcmp(options->peer, address) != 0) {
        row->dials_second = false;
        row->has_moved = row->kind == NODE_PEER_MEMBER;
    }
    if (replication->peers_used <= number) replication->peers_used = number + 1;

    row->kind = (uint8_t)kind;
    row->id = id;
    snprintf(options->name, sizeof options->name, "%s", name);
    snprintf(options->client, sizeof options->client, "%s", client);
    snprintf(options->peer, sizeof options->peer, "%s", address);
}

static void peers_free(struct replication *replication, unsigned peer)
{
    lk_assert(peer != replication->options.self);

    /* A removed member no longer vouches for anybody. */
    if (replication->peers->voucher != 0 && replication->peers->voucher == replication->peers->table[peer].id)
        vouched_forget(replication->peers);

    peers_assign(replication, peer, NODE_PEER_FREE, 0, "", "", "");
    replication->peers->table[peer] = (struct node_peer){.kind = NODE_PEER_FREE};
    node_peers_update(replication); /* the transport is told at the end of the iteration */
}

/* Makes space in a full table by disconnecting a provisional peer. Returns the freed number, or PEER_NONE.
 *
 * A member or a joining node may displace any provisional peer. Another provisional peer (for_provisional) may only
 * displace one that does not answer at its address, so that a series of invented peers cannot push out the real
 * leader. */
static unsigned provisional_evict(struct replication *replication, bool for_provisional)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (replication->peers->table[peer].kind != NODE_PEER_PROVISIONAL) continue;
        if (for_provisional && node_peer_link(replication, peer).connected_out) continue;

        peers_free(replication, peer);
        int rc = replication->transport->ops->peer_set(replication->transport, peer, "", "");
        lk_assert(rc == 0); /* an empty address only closes connections, which cannot fail */
        return peer;
    }

    return PEER_NONE;
}

unsigned node_peer_take(struct replication *replication, enum node_peer_kind kind, const char *name, const char *client,
                        const char *address)
{
    unsigned number = peers_first_free(replication);
    if (number == PEER_NONE) number = provisional_evict(replication, kind == NODE_PEER_PROVISIONAL);
    if (number == PEER_NONE) return number;

    peers_assign(replication, number, kind, 0, name, client, address);
    if (replication->transport != NULL &&
        replication->transport->ops->peer_set(replication->transport, number, name, address) != 0) {
        peers_free(replication, number);
        return PEER_NONE;
    }

    if (kind == NODE_PEER_JOINING) node_peer_located(replication, number, client, address);
    return number;
}

void node_peer_release(struct replication *replication, unsigned peer)
{
    if (peer < RAFT_MEMBERS_MAX && replication->peers->table[peer].kind == NODE_PEER_JOINING)
        peers_free(replication, peer);
}

/* Chooses a member's peer number, or returns PEER_NONE if none is left. A peer that is already in the table keeps
 * its number, and therefore its connections. */
static unsigned peers_number_for(const struct replication *replication, const struct configuration_member *member)
{
    const struct node_member_options *options = replication->options.members;
    unsigned self = replication->options.self;
    if (member->id == replication->identity.member_id) return self;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != self && replication->peers->table[peer].id == member->id) return peer;

    /* A row that was made from the file has a name, but no id yet. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum node_peer_kind kind = replication->peers->table[peer].kind;
        if (peer == self || kind == NODE_PEER_FREE || kind == NODE_PEER_MEMBER) continue;
        if (replication->peers->table[peer].id != 0) continue;
        if (strcmp(options[peer].name, member->name) == 0) return peer;
    }

    return peers_first_free(replication);
}

/* Whether the peer keeps its number under the configuration `known`. */
static bool peer_stays(const struct replication *replication, unsigned peer, const struct storage_configuration *known)
{
    const struct node_peer *row = &replication->peers->table[peer];
    switch (row->kind) {
    case NODE_PEER_MEMBER: return node_configurations_contain(replication, row->id);
    case NODE_PEER_PROVISIONAL:
        /* The peer still knows more than we do, or has become a member and keeps its connection. */
        return row->provisional_index > known->index || configuration_find(&known->configuration, row->id) != NULL;
    case NODE_PEER_JOINING: return true; /* the end of its change frees the number */
    case NODE_PEER_LISTED:
        return configuration_has_name(&known->configuration, replication->options.members[peer].name);
    case NODE_PEER_FREE: break;
    }
    return true;
}

/* Brings the table in line with the known configuration. */
void node_peers_fill(struct replication *replication)
{
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    const bool was_displaced = replication->peers->is_displaced;
    displacement_update(replication, &known->configuration);

    /* Free the obsolete rows first, because the new members may need their numbers. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && !peer_stays(replication, peer, known)) peers_free(replication, peer);

    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *member = &known->configuration.members[i];
        unsigned peer = peers_number_for(replication, member);
        if (peer == PEER_NONE) peer = provisional_evict(replication, false);
        /* This can only happen if the cluster is full and this node, which also needs a number, is not a member. */
        if (peer == PEER_NONE) continue;

        const struct node_member_options at = member_addresses(replication, peer, member);
        peers_assign(replication, peer, NODE_PEER_MEMBER, member->id, member->name, at.client, at.peer);

        /* When this node's own move enters the log, stay connected to the members that have yet to be moved. */
        if (was_displaced && !replication->peers->is_displaced)
            replication->peers->table[peer].dials_second = member_is_at_listed_address(replication, peer);
    }

    /* Free the numbers that still wait for a listed node: its member has another number. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && replication->peers->table[peer].kind == NODE_PEER_LISTED)
            peers_free(replication, peer);
}

/* --- periodic checks --------------------------------------------------------------------------------------------- */

/* Copies each member's acknowledged index from the core, which forgets it when leadership ends. If the member later
 * restarts from an old copy of its directory, this record shows that it has lost entries; see node_peer_known(). */
static void peers_record_acks(struct replication *replication)
{
    if (!node_is_operational(replication) || !raft_is_leader(replication->raft)) return;

    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        struct node_peer *row = &replication->peers->table[peer];
        raft_index index = row->id != 0 ? raft_acked_index(replication->raft, row->id) : 0;
        if (index <= row->acked) continue;
        row->acked = index;
        row->acked_term = raft_term_at(replication->raft, index);
    }
}

/* Counts a message that was rejected for its term (R12). Logs once per peer, and again only after this node has
 * reached that term, so that a flood of forged messages produces one line. */
void node_peer_term_refused(struct replication *replication, const struct transport_message *message)
{
    struct node_peer *peer = &replication->peers->table[message->peer];
    raft_term term = message->raft.term, ours = raft_current_term(replication->raft);
    replication->counters.terms_refused++;

    if (peer->far_term <= ours)
        node_log(replication, NODE_LOG_WARN,
                 "a message was rejected because its term is too far ahead: from=%s term=%llu our_term=%llu; it is "
                 "forged or corrupt, unless one of the two nodes was away for very long",
                 replication->options.members[message->peer].name, (unsigned long long)term, (unsigned long long)ours);
    if (peer->far_term < term) peer->far_term = term;
}

/* Does the periodic upkeep of one peer. The result is not a failure of this function: it is the error with which the
 * peer has rejected our handshake, or 0. That is how a node learns of its removal, for example. */
int node_peer_look(struct replication *replication, unsigned number)
{
    struct node_peers *peers = replication->peers;
    if (number == replication->options.self || peers->table[number].kind == NODE_PEER_FREE) return 0;

    const struct transport_peer_status link = node_peer_link(replication, number);
    if (peers->table[number].kind == NODE_PEER_MEMBER) peer_choose_address(replication, number, &link);

    /* Drop a provisional peer as soon as a member leads us, or its connections are gone. */
    bool is_needed = peers_need_provisional(replication) && (link.connected_in || link.connected_out);
    if (peers->table[number].kind == NODE_PEER_PROVISIONAL && !is_needed) peers_free(replication, number);
    return link.refused;
}

/* Passes this iteration's changes on to the transport. Returns true if the caller should now run the periodic
 * checks. */
bool node_peers_step(struct replication *replication)
{
    struct node_peers *peers = replication->peers;
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);

    peers_record_acks(replication);
    if (node_is_operational(replication) && raft_is_leader(replication->raft)) node_peers_led(replication);

    if (peers->update_due) {
        if (replication->identity.state == IDENTITY_COMPLETE && known != NULL) node_peers_fill(replication);
        peer_addresses_store(replication);

        /* Clear the flag only now, because freeing a row above sets it again. */
        peers->update_due = false;
        for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
            if (number == replication->options.self) continue;
            int rc = replication->transport->ops->peer_set(replication->transport, number,
                                                           replication->options.members[number].name,
                                                           address_to_dial(replication, number));
            if (rc != 0) /* addresses are checked before they enter the log */
                node_log(replication, NODE_LOG_WARN, "member %s cannot be connected to: address=%s: %s",
                         replication->options.members[number].name, replication->options.members[number].peer,
                         lockstep_error_text(rc));
        }
    }

    if (peers->handshake_due) {
        struct transport_handshake handshake;
        peers->handshake_due = false;
        replication_transport_handshake(replication, &handshake);
        replication->transport->ops->handshake_set(replication->transport, &handshake);
    }

    if (replication->now_ns < peers->check_at_ns) return false;
    peers->check_at_ns = replication->now_ns + NODE_PEERS_CHECK_NS;
    peer_addresses_store(replication);
    return true;
}

static uint64_t peers_deadline_ns(const struct replication *replication)
{
    return replication->peers->check_at_ns;
}

/* Give a number to each member in the configuration file. */
static int peers_open(struct replication *replication)
{
    const struct node_options *o = &replication->options;
    struct node_peer *own = &replication->peers->table[o->self];
    replication->listed_count = replication->peers->listed_count = replication->peers_used = o->member_count;
    replication->peers->led_at_ns = node_clock_ns(replication);

    /* Keep a copy of the file's contents, because the log's names and addresses will overwrite options.members. */
    memcpy(replication->peers->listed, o->members, sizeof replication->peers->listed);
    memcpy(own->said_client, o->members[o->self].client, sizeof own->said_client);
    memcpy(own->said_peer, o->members[o->self].peer, sizeof own->said_peer);

    for (unsigned peer = 0; peer < o->member_count; peer++) replication->peers->table[peer].kind = NODE_PEER_LISTED;

    /* From now on, options.members is indexed by peer number, and may have gaps. */
    replication->options.member_count = RAFT_MEMBERS_MAX;
    node_peers_update(replication);
    return 0;
}

const struct replication_module node_peers_module = {NODE_STATE(peers), .open = peers_open,
                                                     .deadline_ns = peers_deadline_ns};
