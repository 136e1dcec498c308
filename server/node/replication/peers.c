/* SPDX-License-Identifier: Apache-2.0 */
/* peers.c - the table of the nodes that this node talks to.
 * Thread: loop. Owns: the table of peers, and their names and addresses in replication->options.members.
 *
 * The Raft core knows members only by their ids, and the transport knows only numbered connections. This file joins
 * the two: it gives each peer a number, chooses the address to dial, and decides which peer has sent a handshake.
 * Labels such as I4 refer to the rules in server/node/README.md.
 *
 * A node is identified in three ways:
 *   name         Chosen by the operator. With TLS, the certificate proves the name. A replacement may reuse the name.
 *   member id    Random, and created with the data directory. A node whose directory was emptied has a new id.
 *   peer number  An index into the table, local to this process. A number is reassigned only between iterations, when
 *                no received or queued message refers to it.
 *
 * Members and their addresses come from the configurations in the log. The configuration file ("the file") may be
 * outdated, and is only a fallback. The exception is a node whose own addresses differ from the log's; see "displaced
 * nodes" below. A node is "fresh" until it belongs to a cluster: its identity is not IDENTITY_COMPLETE, and its
 * handshake has cluster id 0. A used row of the table has one of four kinds:
 *   MEMBER       Named by the committed configuration or a later one.
 *   LISTED       Named by the file. These rows exist only until this node has a configuration.
 *   JOINING      Dialled by the leader for `member add`. The row is freed if the node is not admitted.
 *   PROVISIONAL  Not in our log, but may be our leader; see "provisional peers" below.
 * A row of any other kind becomes a MEMBER when a configuration names the peer.
 *
 * Decisions here use four views of the configuration (configurations.c). A new member is sent the configuration that
 * admitted it before its log contains that entry, which is why the last two views exist:
 *   newest       The last one in the log, which may still be truncated.
 *   committed    The last committed one in the log.
 *   known        `newest`, or the admitting configuration if that is newer. Decides whom to connect to.
 *   settled      `committed`, or the admitting configuration if that is newer. Decides which names were removed. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "server/node/replication/replication.h"

#define NODE_PEERS_CHECK_NS (250 * NODE_MS)
#define NODE_LOST_NS        (1000 * NODE_MS) /* the leader logs a member as lost after this much silence */
#define NODE_DIAL_TURN_NS   (1000 * NODE_MS) /* then the member's other address is tried */
#define NODE_CLAIM_NS       (5000 * NODE_MS) /* how long a rejected claim is shown; members retry every second */
#define NODE_CONFIRM_NS     (3000 * NODE_MS) /* enough for a fresh node to dial all listed nodes again */

/* Election timeouts without a leader, after which provisional peers are heard. An ordinary election is over by then
 * (I5). */
enum { NODE_PROVISIONAL_TIMEOUTS = 4 };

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
    struct node_member_options listed[RAFT_MEMBERS_MAX]; /* the members of the configuration file */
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
    bool is_displaced;    /* this node uses no address from the log (I6) */
    bool is_confirmed;    /* raft.confirm_move has the token for this cluster and this file */
    bool was_reached;     /* a member has completed a handshake with this process */
    /* The advice to run `member move`, if the cluster knows another address of this node; "" = the address is right. */
    char moved[PROBLEM_LINE_BYTES];
};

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

/* --- provisional peers -------------------------------------------------------------------------------------------
 *
 * Suppose that n1 is down while n4 is added and becomes the leader. When n1 returns, its log does not name n4, and
 * only n4 can send the missing entries. If n1 accepted members only, it would never catch up. If it accepted everybody,
 * a removed node with a valid certificate could pose as its leader.
 *
 * So an unknown node is accepted as a provisional peer if it claims a newer configuration, no known member has led us
 * for a while, and a source that we trust vouches for its name. A provisional peer can lead this node, but cannot
 * forward commands, fetch data or obtain the cluster's secret (I4, I5). */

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

/* Whether this node has reason to listen to a leader that it does not know. A fresh node always has. A node that a
 * member leads learns of new members from that leader, and needs no provisional peer. */
static bool peers_need_provisional(const struct replication *replication)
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

const struct node_member_options *node_listed_find(const struct replication *replication, const char *name)
{
    for (uint32_t k = 0; k < replication->listed_count; k++)
        if (strcmp(replication->peers->listed[k].name, name) == 0) return &replication->peers->listed[k];
    return NULL;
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

/* Tells the operator which rejected nodes may be keeping this node from finding its leader. */
static void warn_of_claims(const struct replication *replication, struct node_status *ret)
{
    if (!node_claims_are_open(replication)) return;

    /* The rejections do no harm if a provisional peer is already leading this node. */
    unsigned leader = node_peer_of(replication, replication->leader);
    if (leader != PEER_NONE && node_peer_may_lead(replication, leader)) return;

    char unknown[NODE_WARNING_BYTES / 4] = "", removed[sizeof unknown] = "";
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) {
        const struct peer_claim *claim = &replication->peers->claims[i];
        if (replication->now_ns >= claim->ends_ns) continue;
        if (known != NULL && configuration_has_name(&known->configuration, claim->name)) continue;

        char *names = claim->was_removed ? removed : unknown;
        text_append(names, sizeof unknown, "%s%s", names[0] != 0 ? "," : "", claim->name);
    }

    if (unknown[0] != 0) {
        struct problem_text text = problem_fact("this node rejects %s, which its log and file lack", unknown);
        problem_advise(&text, "add each one that is a member to the file, and restart the node");
        problem_suggest(&text, "lockstep member list");
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_PEER_UNKNOWN, &text);
    }

    if (removed[0] != 0) {
        struct problem_text text = problem_fact("this node rejects %s, which its log shows as removed", removed);
        problem_advise(&text, "restart the node with --raft.trusted_peers and each one that is a member again");
        problem_suggest(&text, "lockstep member list");
        node_warn_about(ret, NODE_WARNING_OWN, PROBLEM_PEER_UNKNOWN, &text);
    }
}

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
static void displacement_update(struct replication *replication, const struct configuration *known)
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
static struct node_member_options member_addresses(const struct replication *replication, unsigned number,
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
    if (strcmp(options->peer, address) != 0) row->dials_second = false;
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

    /* A fresh node advertises nothing yet. A displaced leader must keep the operator's addresses to admit it. */
    struct node_peer *row = &replication->peers->table[number];
    if (kind == NODE_PEER_JOINING && replication->peers->is_displaced) {
        snprintf(row->said_client, sizeof row->said_client, "%s", client);
        snprintf(row->said_peer, sizeof row->said_peer, "%s", address);
    }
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

/* The peer address that this node's configuration file gives for this peer; "" = none. */
static const char *listed_address(const struct replication *replication, unsigned peer)
{
    const struct node_member_options *listed = node_listed_find(replication, replication->options.members[peer].name);
    return listed != NULL ? listed->peer : "";
}

/* Whether the member advertises the address that our file has for it, while the table has another. */
static bool member_is_at_listed_address(const struct replication *replication, unsigned peer)
{
    const char *said = replication->peers->table[peer].said_peer;
    return said[0] != 0 && strcmp(said, listed_address(replication, peer)) == 0 &&
           strcmp(said, replication->options.members[peer].peer) != 0;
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
        if (was_displaced)
            replication->peers->table[peer].dials_second = member_is_at_listed_address(replication, peer);
    }

    /* Free the numbers that still wait for a listed node: its member has another number. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && replication->peers->table[peer].kind == NODE_PEER_LISTED)
            peers_free(replication, peer);
}

/* --- choosing the address to dial --------------------------------------------------------------------------------
 *
 * A member has up to three peer addresses, which normally agree: the one in the log's configuration, the one in our
 * file, and the one that the member advertises in its handshake (said_peer). They differ after a node has moved, until
 * `member move` is committed and has reached this node. */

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
static void peer_choose_address(struct replication *replication, unsigned number,
                                const struct transport_peer_status *link)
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
static const char *address_to_dial(const struct replication *replication, unsigned number)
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

/* The leader logs the loss of a member, and its return. */
static void peers_log_presence(struct replication *replication)
{
    struct raft_status status;
    if (!node_is_operational(replication)) return;
    raft_status_read(replication->raft, &status);

    /* Only a leader expects answers from the members, so a former leader forgets their silence. */
    if (status.role != RAFT_LEADER) {
        for (unsigned at = 0; at < RAFT_MEMBERS_MAX; at++) {
            replication->peers->table[at].silent_since_ns = 0;
            replication->peers->table[at].lost = false;
        }
    }

    for (uint32_t i = 0; i < status.peer_count; i++) {
        unsigned at = node_peer_of(replication, status.peers[i].id);
        if (at == PEER_NONE || at == replication->options.self) continue;

        struct node_peer *member = &replication->peers->table[at];
        const char *name = replication->options.members[at].name;
        if (status.peers[i].recently_active) {
            if (member->lost)
                node_log(replication, NODE_LOG_INFO, "member %s is back: after_ms=%llu", name,
                         (unsigned long long)((replication->now_ns - member->silent_since_ns) / NODE_MS));
            member->silent_since_ns = 0;
            member->lost = false;
        } else if (member->silent_since_ns == 0) {
            member->silent_since_ns = replication->now_ns;
        } else if (!member->lost && replication->now_ns - member->silent_since_ns >= NODE_LOST_NS) {
            const struct transport_peer_status link = node_peer_link(replication, at);
            node_log(replication, NODE_LOG_WARN, "member %s is unreachable: %s", name,
                     link.reason[0] != 0 ? link.reason : "it is connected, but does not answer");
            member->lost = true;
        }
    }
}

bool node_peer_advise_move(const struct replication *replication, unsigned peer, struct problem_text *ret)
{
    const struct node_peer *row = &replication->peers->table[peer];
    const struct storage_configuration *known = node_configuration_latest_or_joined(replication);
    const struct configuration_member *m = known != NULL ? configuration_find(&known->configuration, row->id) : NULL;
    if (m == NULL || row->said_peer[0] == 0) return false;

    bool same_peer = strcmp(m->peer, row->said_peer) == 0;
    if (same_peer && strcmp(m->client, row->said_client) == 0) return false;

    *ret = problem_fact("%s is at %s, the cluster knows %s", m->name, same_peer ? row->said_client : row->said_peer,
                        same_peer ? m->client : m->peer);
    if (peer == replication->options.self && replication_may_be_copy(replication))
        problem_advise(ret,
                       "it may be a copy, so it contacts nobody. To use a copy, run `lockstep recover`. If a majority "
                       "has moved, restart with --raft.confirm_move %s. Otherwise tell the cluster",
                       node_peers_move_token(replication).text);
    problem_suggest(ret, "lockstep member move %s --client %s --peer %s", m->name, row->said_client, row->said_peer);
    return true;
}

/* Log a warning when a member runs at another address than the configuration says. The member itself and the leader
 * both log it. */
static void peers_log_moves(struct replication *replication)
{
    struct problem_text text;
    bool leads = node_is_operational(replication) && raft_is_leader(replication->raft);
    replication->peers->moved[0] = 0;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_peer *row = &replication->peers->table[peer];
        bool is_self = peer == replication->options.self;
        bool advised = (is_self || leads) && node_peer_advise_move(replication, peer, &text);
        if (advised && !row->move_advised) node_log(replication, NODE_LOG_WARN, "%s", text.line);
        if (advised && is_self) memcpy(replication->peers->moved, text.line, sizeof text.line);
        row->move_advised = advised;
    }
}

void node_peers_look(struct replication *replication)
{
    peers_log_presence(replication);
    peers_log_moves(replication);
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
    return true;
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
    const bool is_news =
        strcmp(row->said_peer, handshake->address) != 0 || strcmp(row->said_client, handshake->client) != 0;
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
    int rc = node_handshake_compare(replication, handshake, reason);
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

/* --- status -------------------------------------------------------------------------------------------------- */

/* Warn where the configuration file, or a member itself, contradicts the log. The log takes precedence. */
static void warn_of_differences(const struct replication *replication, struct node_status *ret)
{
    const struct configuration *known = &node_configuration_latest_or_joined(replication)->configuration;
    for (uint32_t i = 0; i < known->member_count; i++) {
        const struct configuration_member *m = &known->members[i];
        unsigned peer = node_peer_of(replication, m->id);
        struct problem_text move;
        if (peer != PEER_NONE && node_peer_advise_move(replication, peer, &move)) {
            const bool is_self = peer == replication->options.self;
            const bool waits = is_self && replication_may_be_copy(replication);
            node_warn_about(ret, is_self ? NODE_WARNING_OWN : peer,
                            waits ? PROBLEM_MAY_BE_COPY : PROBLEM_ADDRESS_DIFFERS, &move);
            continue;
        }

        const struct node_member_options *listed = node_listed_find(replication, m->name);
        if (listed == NULL)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING, "member %.63s is not in the configuration file", m->name);
        else if (strcmp(listed->peer, m->peer) != 0)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING,
                      "the file says that %.63s has peer address %.80s, the cluster says %.80s", m->name, listed->peer,
                      m->peer);
        else if (strcmp(listed->client, m->client) != 0)
            node_warn(ret, PROBLEM_SETTINGS_CHANGING,
                      "the file says that %.63s has client address %.80s, the cluster says %.80s", m->name,
                      listed->client, m->client);
    }

    for (uint32_t k = 0; k < replication->listed_count; k++) {
        const char *name = replication->peers->listed[k].name;
        if (configuration_has_name(known, name)) continue;

        /* After a restore, the file is right and the cluster is incomplete. After a removal, it is the reverse. */
        node_warn_advising(ret, PROBLEM_SETTINGS_CHANGING,
                           "add it with `lockstep member add`, or remove it from the file",
                           "%.63s is in the configuration file, but is not a member of the cluster", name);
    }
}

/* Adds the replication progress, which only the leader knows. `at` is the peer's index in ret->raft.peers. */
static void peer_progress_status(const struct replication *replication, struct node_status *ret, unsigned number,
                                 uint32_t at)
{
    const struct fetch_progress *given = node_fetch_progress(replication, number);
    ret->members[number].match = ret->raft.peers[at].match;
    if (ret->raft.peers[at].state != RAFT_PROGRESS_SNAPSHOT || ret->members[number].note[0] != 0) return;

    if (given->pairs_offset != 0) {
        snprintf(ret->members[number].note, sizeof ret->members[number].note,
                 "is behind the log: it is receiving the state as of entry %llu, %llu bytes so far",
                 (unsigned long long)given->index, (unsigned long long)given->pairs_offset);
        return;
    }

    snprintf(
        ret->members[number].note, sizeof ret->members[number].note,
        "is behind the log, which begins at entry %llu: it is receiving the snapshot of entry %llu, %llu of %llu bytes",
        (unsigned long long)ret->raft.base_index + 1, (unsigned long long)given->index,
        (unsigned long long)given->offset, (unsigned long long)given->bytes);
}

static void peers_status(const struct replication *replication, struct node_status *ret)
{
    const struct node_options *o = &replication->options;
    const struct storage_configuration *newest = node_configuration_latest(replication);
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        if (o->members[number].name[0] == 0) continue;
        ret->members[number].id = replication->peers->table[number].id;
        ret->members[number].joining = replication->peers->table[number].kind == NODE_PEER_JOINING;

        const struct configuration_member *member =
            newest != NULL ? configuration_find(&newest->configuration, ret->members[number].id) : NULL;
        if (member != NULL) {
            ret->members[number].role = member->role;
            ret->members[number].priority = member->priority;
            ret->members[number].voter = member->role != CONFIGURATION_LEARNER;
        }

        if (number == o->self) {
            ret->members[number].connected = true;
            ret->members[number].match = ret->raft.durable_index;
            continue;
        }

        const struct transport_peer_status link = node_peer_link(replication, number);
        ret->members[number].connected = link.connected_in && link.connected_out;
        ret->members[number].shared_memory = link.shared_memory;
        ret->members[number].lag_bytes = link.lag_bytes;
        ret->members[number].lapped = link.lapped;
        ret->members[number].doorbells = link.doorbells;
        ret->members[number].doorbells_spared = link.doorbells_spared;

        /* Show a rejected term until our own term has reached it (R12). */
        if (replication->peers->table[number].far_term > ret->raft.term)
            snprintf(ret->members[number].note, sizeof ret->members[number].note,
                     "a message in its name was rejected: its term %llu is too far above this node's",
                     (unsigned long long)replication->peers->table[number].far_term);
        else
            snprintf(ret->members[number].note, sizeof ret->members[number].note, "%s", link.reason);

        for (uint32_t i = 0; i < ret->raft.peer_count; i++)
            if (ret->raft.peers[i].id == replication->peers->table[number].id)
                peer_progress_status(replication, ret, number, i);
    }

    if (replication->transport->ops->observers != NULL)
        replication->transport->ops->observers(replication->transport, &ret->observers);
    warn_of_claims(replication, ret);
    if (newest != NULL) warn_of_differences(replication, ret);
}

const char *node_peers_move_advice(const struct replication *replication)
{
    return replication->peers->moved[0] != 0 ? replication->peers->moved : NULL;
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
    replication->listed_count = replication->peers_used = o->member_count;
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
                                                     .deadline_ns = peers_deadline_ns, .status = peers_status};
