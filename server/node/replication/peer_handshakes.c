/* SPDX-License-Identifier: Apache-2.0 */
/* peer_handshakes.c - decides which peer has sent a handshake, and whether to accept it (I1, I4, I5).
 * Thread: loop. Part of the module peers.c, which explains the kinds of peers. */
#include <stdio.h>
#include <string.h>

#include "server/node/replication/peers.h"

#define NODE_CLAIM_NS   (5000 * NODE_MS) /* how long a rejected claim is shown; members retry every second */
#define NODE_CONFIRM_NS (3000 * NODE_MS) /* enough for a fresh node to dial all listed nodes again */

/* Election timeouts without a leader, after which provisional peers are heard. An ordinary election is over by then
 * (I5). */
enum { NODE_PROVISIONAL_TIMEOUTS = 4 };

/* --- provisional peers -------------------------------------------------------------------------------------------
 *
 * Suppose that n1 is down while n4 is added and becomes the leader. When n1 returns, its log does not name n4, and
 * only n4 can send the missing entries. If n1 accepted members only, it would never catch up. If it accepted everybody,
 * a removed node with a valid certificate could pose as its leader.
 *
 * So an unknown node is accepted as a provisional peer if it claims a newer configuration, no known member has led us
 * for a while, and a source that we trust vouches for its name. A provisional peer can lead this node, but cannot
 * forward commands, fetch data or obtain the cluster's secret (I4, I5). */

/* Whether this node has reason to listen to a leader that it does not know. A fresh node always has. A node that a
 * member leads learns of new members from that leader, and needs no provisional peer. */
bool peers_need_provisional(const struct replication *replication)
{
    if (replication->identity.state != IDENTITY_COMPLETE) return true;
    if (node_is_operational(replication) && raft_is_leader(replication->raft)) return false;
    return replication->now_ns >=
           replication->peers->led_at_ns + NODE_PROVISIONAL_TIMEOUTS * replication->options.election_timeout_ns;
}

bool node_peer_may_lead(const struct replication *replication, unsigned number)
{
    return replication->peers->table[number].kind == NODE_PEER_PROVISIONAL && peers_need_provisional(replication);
}

/* Whether this node has no known leader and has recently rejected a node that might be the leader. While that is so,
 * bootstrap.c asks the members for their committed configuration, and passes the answers to node_peers_vouch(). */
bool node_claims_are_open(const struct replication *replication)
{
    bool any = false;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) any |= replication->now_ns < replication->peers->claims[i].ends_ns;
    return any && peers_need_provisional(replication);
}

void node_peers_vouch(struct replication *replication, const struct transport_message *message,
                      const struct storage_configuration *committed)
{
    /* Only a member that has shown the cluster's id may vouch. Otherwise an outsider could vouch for itself. */
    const struct node_peer *from = &replication->peers->table[message->peer];
    if (from->kind != NODE_PEER_MEMBER || from->id != message->member_id) return;
    if (!node_peer_is_proven(replication, message->peer)) return;
    if (!node_claims_are_open(replication)) return; /* this node has not asked */

    /* Configurations are only comparable within one history of the cluster. */
    const struct configuration *own = &node_configuration_latest_or_joined(replication)->configuration;
    const struct configuration *sent = &committed->configuration;
    if (sent->incarnation != own->incarnation || sent->cluster_id != own->cluster_id) return;
    if (!configuration_is_newer(committed, &replication->peers->vouched)) return;

    replication->peers->vouched = *committed;
    replication->peers->voucher = from->id;
}

void node_peer_names_leader(struct replication *replication, unsigned number, const char *leader)
{
    struct node_peer *peer = &replication->peers->table[number];
    snprintf(peer->named_leader, sizeof peer->named_leader, "%s", leader);
}

/* Whether this node is fresh, and a node in its file has reported a leader with this name. The leader must be able
 * to connect in order to admit this node, even if the file does not list the leader. */
static bool name_is_of_leader(const struct replication *replication, const char *name)
{
    if (replication->identity.state == IDENTITY_COMPLETE) return false;

    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct node_peer *peer = &replication->peers->table[i];
        if (peer->kind == NODE_PEER_LISTED && strcmp(peer->named_leader, name) == 0) return true;
    }
    return false;
}

void node_peer_request_refused(struct replication *replication, unsigned number)
{
    if (!replication->peers->table[number].was_refused)
        node_log(replication, NODE_LOG_WARN, "a request was rejected because %s is not a member",
                 replication->options.members[number].name);
    replication->peers->table[number].was_refused = true;
}

/* Whether the name is in raft.trusted_peers, a list separated by commas or spaces. */
static bool name_is_trusted(const struct replication *replication, const char *name)
{
    const char *at = replication->options.trusted_peers;
    for (;;) {
        at += strspn(at, ", ");
        if (*at == 0) return false;

        size_t length = strcspn(at, ", ");
        if (length == strlen(name) && strncmp(at, name, length) == 0) return true;
        at += length;
    }
}

bool node_name_is_listed(const struct replication *replication, const char *name)
{
    return node_listed_find(replication, name) != NULL || name_is_trusted(replication, name);
}

/* Records a rejected claim of membership. Returns for how long the peer has repeated the claim. */
static uint64_t claim_record(struct replication *replication, const char *name, bool was_removed)
{
    /* Use the slot with this name, or else the one that expires first. */
    struct peer_claim *claims = replication->peers->claims, *claim = claims;
    for (unsigned i = 1; i < RAFT_MEMBERS_MAX && strcmp(claim->name, name) != 0; i++)
        if (strcmp(claims[i].name, name) == 0 || claims[i].ends_ns < claim->ends_ns) claim = &claims[i];

    if (strcmp(claim->name, name) != 0 || claim->ends_ns <= replication->now_ns) claim->began_ns = replication->now_ns;
    claim->ends_ns = replication->now_ns + NODE_CLAIM_NS;
    claim->was_removed = was_removed;
    snprintf(claim->name, sizeof claim->name, "%s", name);
    return replication->now_ns - claim->began_ns;
}

/* Checks that a trusted source vouches for the name of a peer that is not in the log. Returns 0, or records a claim
 * and rejects the handshake.
 *
 * The check uses only the name, because the certificate proves nothing else: anybody with a node's key can invent an
 * id and a configuration index (P1). A name in our configuration passes even with an unknown id, because a
 * replacement may keep the old member's name.
 * Source: Raft thesis 4.1 (a server accepts a leader that is not in its configuration). */
static int provisional_name_check(struct replication *replication, const char *name, char *reason)
{
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    const struct storage_configuration *own = node_configuration_committed_or_joined(replication);
    const struct storage_configuration *vouched = &replication->peers->vouched;
    const struct configuration *settled = &(configuration_is_newer(vouched, own) ? vouched : own)->configuration;

    if (name_is_trusted(replication, name) || configuration_has_name(settled, name) ||
        name_is_of_leader(replication, name))
        return 0;
    if (known != NULL && configuration_has_name(&known->configuration, name)) return 0;

    /* The file may be outdated, and so cannot overrule a removal in the log. */
    bool was_removed = configuration_has_removed(settled, name);
    if (!was_removed && node_listed_find(replication, name) != NULL) return 0;

    /* A fresh node rejects with a temporary error at first. The peer may be a leader that is running `member add`,
     * and EDENIED would make that command fail just before the listed nodes have told us the leader's name. */
    bool is_early = claim_record(replication, name, was_removed) < NODE_CONFIRM_NS &&
                    replication->identity.state != IDENTITY_COMPLETE;
    int code = is_early ? LOCKSTEP_EUNAVAILABLE : LOCKSTEP_EDENIED;

    /* The rejected peer displays the reason. So in all rejections in this file, "the other node" is this node. */
    if (was_removed)
        return node_handshake_refuse(
            replication, reason, code,
            "%s was removed, by the other node's log; if it is a member again, restart the other "
            "node with --raft.trusted_peers %s",
            name, name);
    return node_handshake_refuse(
        replication, reason, code,
        "%s is neither in the other node's log nor in its file; if it is a member, add [node.%s] "
        "to that file and restart the other node",
        name, name);
}

/* --- handshakes ---------------------------------------------------------------------------------------------------
 *
 * Two nodes have two connections, one dialled by each. Anybody can connect to us, but only the node at a member's
 * address can answer when we dial. So a handshake on a dialled connection is trusted more than an incoming one.
 *
 * Besides identifying the peer, the checks detect a node that runs on a copy of a data directory, such as a restored
 * disk image. Such a node has forgotten votes and acknowledgements, so it could vote twice in a term or lose committed
 * entries. Each start of a node has a start number, `boot`, which consists of a counter and a random part. Two copies
 * of a directory can reach the same counter, but then differ in the random part (I1). */

/* Records that this member has sent the most recent handshake; see peer_yields_address(). */
static void peer_record_handshake(struct replication *replication, unsigned peer)
{
    struct node_peers *peers = replication->peers;
    uint64_t before = peers->table[peer].handshake_number;
    peers->table[peer].handshake_number = ++peers->handshake_count;

    /* If another member has the same address and was seen no earlier than this one, that member may be the one that
     * we are dialling. The order has just changed, so choose again. */
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        if (other != peer && peers->table[other].kind == NODE_PEER_MEMBER &&
            peers->table[other].handshake_number >= before &&
            strcmp(replication->options.members[other].peer, replication->options.members[peer].peer) == 0)
            peers->update_due = true;
}

static unsigned peer_named(const struct replication *replication, enum node_peer_kind kind, const char *name)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == replication->options.self || replication->peers->table[peer].kind != kind) continue;
        if (strcmp(replication->options.members[peer].name, name) == 0) return peer;
    }

    return PEER_NONE;
}

/* The number of the node that sent a handshake on an accepted connection. Before bootstrap no ids are known, so the
 * name counts. */
static unsigned peer_of_handshake(const struct replication *replication, const struct transport_handshake *handshake)
{
    unsigned peer = node_peer_of(replication, handshake->member_id);
    if (peer != PEER_NONE || replication->identity.state == IDENTITY_COMPLETE) return peer;
    return peer_named(replication, NODE_PEER_LISTED, handshake->name);
}

/* Rejects a fresh node that was never admitted. The error code tells that node which advice to show. */
static int refuse_fresh(struct replication *replication, const struct transport_handshake *handshake, char *reason)
{
    const char *name = handshake->name;
    if (peer_named(replication, NODE_PEER_JOINING, name) != PEER_NONE)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                     "%s is being contacted at the address that was given for it", name);
    if (peer_named(replication, NODE_PEER_MEMBER, name) != PEER_NONE)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EEXIST,
                                     "%s is a member of cluster \"%s\" with another directory", name,
                                     handshake->cluster);
    return node_handshake_refuse(
        replication, reason, LOCKSTEP_ENOTFOUND,
        "%s is not a member of cluster \"%s\"; admit it: lockstep member add %s --client HOST:PORT --peer HOST:PORT",
        name, handshake->cluster, name);
}

/* Handles a handshake from a node that is not in the table. Either gives the node a provisional row, stores its
 * number in *peer and returns 0, or rejects the handshake with an error that tells the node what to do. */
static int provisional_accept(struct replication *replication, unsigned *peer,
                              const struct transport_handshake *handshake, char *reason)
{
    bool complete = replication->identity.state == IDENTITY_COMPLETE;

    /* A fresh node cannot be a leader, so there is no reason to accept it provisionally. */
    if (complete && handshake->cluster_id == 0) return refuse_fresh(replication, handshake, reason);
    if (handshake->cluster_id == 0)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s is not in the other node's configuration file; give all nodes the same file",
                                     handshake->name);

    /* The peer's configuration is no newer than ours, so we know its status. EGONE makes the peer shut down, and
     * therefore needs proof: a committed configuration that is newer than the peer's and lacks its id. The other
     * errors let the peer retry. */
    if (complete && handshake->configuration_index <= node_configuration_latest_or_joined(replication)->index) {
        if (node_configurations_contain(replication, handshake->member_id))
            return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE, "%s is being admitted",
                                         handshake->name);
        if (handshake->configuration_index < node_configuration_committed(replication)->index)
            return node_handshake_refuse(
                replication, reason, LOCKSTEP_EGONE,
                "%s (member %016llx) was removed from cluster \"%s\"; its data directory can no longer be used",
                handshake->name, (unsigned long long)handshake->member_id, handshake->cluster);
        return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                     "%s is not known to the other node yet", handshake->name);
    }

    /* The peer may be a member that we have not heard of. Check its name even if we need no provisional peer yet, so
     * that a failed claim is already recorded when we do. */
    int rc = provisional_name_check(replication, handshake->name, reason);
    if (rc != 0) return rc;
    if (!peers_need_provisional(replication))
        return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                     "%s is not known to the other node yet", handshake->name);

    *peer = node_peer_take(replication, NODE_PEER_PROVISIONAL, handshake->name, "", handshake->address);
    if (*peer == PEER_NONE)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFULL,
                                     "there is no space for %s: the other node knows %d others", handshake->name,
                                     RAFT_MEMBERS_MAX - 1);

    replication->peers->table[*peer].id = handshake->member_id;
    replication->peers->table[*peer].provisional_index = handshake->configuration_index;
    replication->peers->table[*peer].said_cluster_id = handshake->cluster_id;

    node_log(replication, NODE_LOG_INFO, "%s may lead this node, whose log does not know it yet: member=%016llx",
             handshake->name, (unsigned long long)handshake->member_id);
    return 0;
}

/* Whether the peer has shown that it knows the cluster's id. This is unrelated to options.names_are_proven, which is
 * about certificates. */
bool node_peer_is_proven(const struct replication *replication, unsigned peer)
{
    return replication->identity.state == IDENTITY_COMPLETE &&
           replication->peers->table[peer].said_cluster_id == replication_cluster_id(replication);
}

/* Rejects a member if its start number shows that it runs on an older copy of its directory. That member finds out
 * for itself from the answer to its handshake, and exits; see node_self_known(). */
static int peer_check_start_number(struct replication *replication, unsigned number,
                                   const struct transport_handshake *handshake, bool dialled, char *reason)
{
    uint64_t seen = replication->peers->table[number].boot_seen;
    if (handshake->boot == 0 || handshake->boot == seen) return 0; /* 0: the node has no log yet and promises nothing */

    /* This is another process than the one that we saw, so a genuine restart must have raised the counter. */
    if (boot_counter(handshake->boot) <= boot_counter(seen))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s runs in an older copy of its directory: it reports start %llu, but another start %llu was seen",
            handshake->name, (unsigned long long)boot_counter(handshake->boot), (unsigned long long)boot_counter(seen));

    /* Only a dialled connection may raise the recorded number. Otherwise an impostor could claim a huge number, and
     * we would reject the real member from then on. */
    if (dialled) {
        replication->peers->table[number].boot_seen = handshake->boot;
        return 0;
    }

    /* An incoming connection claims a newer start while the older process is still connected. Wait for that
     * connection to close. */
    const struct transport_peer_status link = node_peer_link(replication, number);
    if (!link.connected_out || seen == 0) return 0;
    return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                 "%s is connected with its start %llu, and sends a handshake with start %llu: the "
                                 "former has just exited, or one of the two runs in a copy of the directory",
                                 handshake->name, (unsigned long long)boot_counter(seen),
                                 (unsigned long long)boot_counter(handshake->boot));
}

/* Checks that an incoming connection may speak for the known peer with this number. */
static int incoming_check(struct replication *replication, unsigned number, const struct transport_handshake *handshake,
                          char *reason)
{
    /* A certificate proves the name, so the member id must belong to that name (P1). */
    if (strcmp(handshake->name, replication->options.members[number].name) != 0)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has the member id of a node with another name; give each node its own directory", handshake->name);

    /* The file may still list a node although we stored its removal before our host went down (I4). */
    if (replication->peers->table[number].kind == NODE_PEER_LISTED) {
        int rc = provisional_name_check(replication, handshake->name, reason);
        if (rc != 0) return rc;
    }

    /* A member never becomes fresh again under the same id. */
    if (handshake->cluster_id == 0 && node_peer_is_proven(replication, number))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has lost its record of the cluster: its directory is an old copy, or another node has its id",
            handshake->name);

    return 0;
}

/* Records which node has answered at the address that we dialled for this peer number. */
static void dialled_record_answer(struct replication *replication, unsigned number,
                                  const struct transport_handshake *handshake)
{
    struct node_peer *row = &replication->peers->table[number];

    /* The operator gives `member add` only a name and addresses, so the id comes from the node that answers. */
    if (row->kind == NODE_PEER_JOINING) row->id = handshake->member_id;
    row->has_moved = false;
    row->handshake_cluster_id = handshake->cluster_id;
    row->ring_bytes = handshake->ring_bytes;

    /* The sender is not the peer that we dialled if a replacement has taken over the address. The handshake is then
     * rejected, but this record makes us dial the right member next time. */
    unsigned sender = node_peer_of(replication, handshake->member_id);
    if (sender != PEER_NONE && strcmp(replication->options.members[sender].name, handshake->name) == 0)
        peer_record_handshake(replication, sender);
}

/* Checks that the handshake comes from the current data directory of this peer. If so, records the addresses that the
 * peer advertises. */
static int peer_verify_directory(struct replication *replication, unsigned number,
                                 const struct transport_handshake *handshake, bool dialled, char *reason)
{
    struct node_peer *row = &replication->peers->table[number];

    /* Ids and start numbers can only be compared once both sides belong to the cluster. */
    if (row->id == 0 || handshake->cluster_id == 0 || replication->identity.state != IDENTITY_COMPLETE) return 0;

    if (handshake->member_id != row->id)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has the directory of member %016llx, the cluster knows it as %016llx; start it with its "
            "own directory, or with an empty one and run member replace",
            handshake->name, (unsigned long long)handshake->member_id, (unsigned long long)row->id);

    int rc = peer_check_start_number(replication, number, handshake, dialled, reason);
    if (rc != 0) return rc;

    /* A new address is not dialled until the peer has led us from there, since it may be a copy of the leader. */
    if (strcmp(row->said_peer, handshake->address) != 0) row->has_led = false;

    /* I6: a displaced node answers a member at the addresses that the member advertises. */
    const bool is_news = !replication->peers->was_reached || strcmp(row->said_peer, handshake->address) != 0 ||
                         strcmp(row->said_client, handshake->client) != 0;
    if (is_news && replication->peers->is_displaced) node_peers_update(replication);
    replication->peers->was_reached = true;

    memcpy(row->said_client, handshake->client, sizeof row->said_client);
    memcpy(row->said_peer, handshake->address, sizeof row->said_peer);
    return 0;
}

/* Accepts or rejects an incoming connection that claims to be from the peer with this number. */
static int incoming_accept(struct replication *replication, unsigned number,
                           const struct transport_handshake *handshake, char *reason)
{
    const bool dialled = false;
    int rc = incoming_check(replication, number, handshake, reason);
    if (rc == 0) rc = peer_verify_directory(replication, number, handshake, dialled, reason);
    if (rc != 0) return rc;

    /* Replace the cluster id only after all checks. The real member may still be connected, and a rejected impostor
     * must not change what node_peer_is_proven() says about that member. */
    replication->peers->table[number].said_cluster_id = handshake->cluster_id;

    unsigned sender = node_peer_of(replication, handshake->member_id);
    if (sender != PEER_NONE) peer_record_handshake(replication, sender);
    return 0;
}

/* Decides whether to accept a connection. Returns 0, or an error with a reason that is sent to the peer.
 * On a dialled connection, *peer is the number that we dialled. On an incoming connection, the transport passes
 * PEER_NONE, and receives the sender's number. */
int node_handshake_check(struct replication *replication, unsigned *peer, const struct transport_handshake *handshake,
                         char reason[TRANSPORT_REASON_BYTES_MAX])
{
    const struct node_options *o = &replication->options;
    bool dialled = *peer != PEER_NONE;

    /* Incarnations come first, because a restored cluster may have another name, build or settings than the old one. */
    int rc = dialled ? 0 : node_incarnations_check(replication, handshake, reason);
    if (rc == 0) rc = node_handshake_compare(replication, handshake, reason);
    if (rc != 0) return rc;

    if (!dialled) *peer = peer_of_handshake(replication, handshake);
    if (*peer == PEER_NONE || *peer == o->self) {
        /* Sharing our name is an error only before bootstrap. Later, the sender may be our replacement. */
        if (strcmp(handshake->name, o->members[o->self].name) == 0 && handshake->cluster_id == 0 &&
            replication->identity.state != IDENTITY_COMPLETE)
            return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                         "two nodes call themselves %s; start each with its own --node",
                                         handshake->name);
        *peer = PEER_NONE;
        return provisional_accept(replication, peer, handshake, reason);
    }

    if (!dialled) return incoming_accept(replication, *peer, handshake, reason);

    dialled_record_answer(replication, *peer, handshake);
    return peer_verify_directory(replication, *peer, handshake, dialled, reason);
}

/* Whether the sender is a fresh node that may be told the leader's name. */
static bool peer_may_know_leader(const struct replication *replication, const struct transport_handshake *handshake)
{
    if (handshake->cluster_id != 0 || strcmp(handshake->cluster, replication->options.cluster) != 0) return false;
    if (replication->options.names_are_proven) return true;

    /* Without certificates, the name would help an outsider to pose as the leader towards a fresh node. So tell only
     * a sender that already knows a member's name and address, and therefore gains nothing. */
    const struct configuration_member *member =
        configuration_member_named(&node_configuration_latest(replication)->configuration, handshake->name);
    return member != NULL && strcmp(member->peer, handshake->address) == 0;
}

/* Fills in our answer to a handshake. The cases exclude each other: a fresh node gets the leader's name, a node of
 * this cluster gets our record of that node, and an outsider gets nothing. */
void node_peer_known(struct replication *replication, const struct transport_handshake *handshake,
                     struct transport_known *ret)
{
    unsigned peer = node_peer_of(replication, handshake->member_id);
    unsigned leader = node_peer_of(replication, replication->leader);

    /* The file of a fresh node may lack the leader that will admit the node; see name_is_of_leader(). */
    if (leader != PEER_NONE && replication->peers->table[leader].kind == NODE_PEER_MEMBER &&
        peer_may_know_leader(replication, handshake))
        snprintf(ret->leader, sizeof ret->leader, "%s", replication->options.members[leader].name);

    /* Tell a member of this cluster our record of it, so that it can detect an outdated directory. */
    if (peer == PEER_NONE || replication->identity.state != IDENTITY_COMPLETE ||
        handshake->cluster_id != replication_cluster_id(replication) ||
        strcmp(handshake->name, replication->options.members[peer].name) != 0)
        return;
    *ret = (struct transport_known){.boot = replication->peers->table[peer].boot_seen,
                                    .index = replication->peers->table[peer].acked,
                                    .term = replication->peers->table[peer].acked_term,
                                    .from = replication->identity.member_id};
}
