/* SPDX-License-Identifier: Apache-2.0 */
/* peers.c - the nodes that this node talks to: their numbers, where they are dialled, and which of them a handshake is
 * from.
 * Thread: loop. Owns: the table of peers, and their names and addresses in replication->options.members.
 *   - Members and their addresses come from the log. The configuration file only says which nodes to contact before
 *     bootstrap, and which may be provisional peers; `status` later warns where the file differs from the log.
 *   - Peer numbers are local to this process. A number is reassigned only between iterations, when no received or
 *     queued message refers to it.
 *
 *   FREE -> LISTED       in the file; before bootstrap        -> MEMBER  when a configuration names the peer
 *   FREE -> PROVISIONAL  I4: may lead a node with an old log  -> MEMBER, or FREE when we have one that does not name it
 *   FREE -> JOINING      dialled by `member add`              -> MEMBER, or FREE when the change ends
 *   MEMBER -> FREE       neither the committed configuration nor a later one names the peer
 *   PROVISIONAL -> FREE  also when a member leads, when its connections have ended, or when no other number is left for
 *                        a MEMBER or a JOINING peer; for another PROVISIONAL only if no node answers at the address
 *                        that the old one named */
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/replication.h"

#define NODE_MEMBERS_LOOK_NS (250 * NODE_MS)
#define NODE_LOST_NS         (1000 * NODE_MS) /* the leader logs a member as lost after this much silence */
#define NODE_DIAL_TURN_NS    (1000 * NODE_MS) /* then the member's other address is tried */
#define NODE_CLAIM_NS        (5000 * NODE_MS) /* how long a rejected claim is shown; members retry every second */
#define NODE_CONFIRM_NS      (3000 * NODE_MS) /* enough for a fresh node to dial all listed nodes again */

/* I4: election timeouts without a leader, after which provisional peers are heard. An ordinary election is over by
 * then. */
enum { NODE_PROVISIONAL_TIMEOUTS = 4 };

/* I4: a peer that was rejected although it claims a newer configuration. */
struct peer_claim {
    char name[CONFIGURATION_NAME_BYTES_MAX];
    bool was_removed;
    uint64_t began_ns, ends_ns;
};

struct node_peers {
    struct node_peer table[RAFT_MEMBERS_MAX];            /* by number; this node has a row, too */
    struct node_member_options listed[RAFT_MEMBERS_MAX]; /* the members of the configuration file */
    uint64_t handshake_count;
    uint64_t led_ns; /* when a member last led this node; at first, the start */
    struct peer_claim claims[RAFT_MEMBERS_MAX];
    /* A committed configuration from outside the log: the newest that a member has sent while this node had no
     * leader, or the last one that this node stored before its host went down. Incarnation 0 = none. */
    struct storage_configuration vouched;
    raft_member voucher; /* the member that has sent it; 0 = none */
    bool update_due;     /* update the transport's peers at the end of this iteration */
    bool handshake_due;  /* likewise for this node's handshake */
    uint64_t look_ns;    /* when to look at the connections again */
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
    return RAFT_MEMBERS_MAX;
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

/* --- provisional peers (I4) -------------------------------------------------------------------------------------- */

static void vouched_forget(struct node_peers *peers)
{
    peers->voucher = 0;
    peers->vouched.index = 0;
    peers->vouched.configuration.incarnation = 0;
}

void node_peers_led(struct replication *replication)
{
    vouched_forget(replication->peers);
    replication->peers->led_ns = replication->now_ns;
}

/* A node that a member leads learns of new members from that leader, and needs no provisional peer. */
static bool peers_need_provisional(const struct replication *replication)
{
    if (replication->identity.state != IDENTITY_COMPLETE) return true;
    if (node_is_operational(replication) && raft_is_leader(replication->raft)) return false;
    return replication->now_ns >=
           replication->peers->led_ns + NODE_PROVISIONAL_TIMEOUTS * replication->options.election_timeout_ns;
}

bool node_peer_may_lead(const struct replication *replication, unsigned number)
{
    return replication->peers->table[number].kind == NODE_PEER_PROVISIONAL && peers_need_provisional(replication);
}

bool node_claims_are_open(const struct replication *replication)
{
    bool any = false;
    for (unsigned i = 0; i < RAFT_MEMBERS_MAX; i++) any |= replication->now_ns < replication->peers->claims[i].ends_ns;
    return any && peers_need_provisional(replication);
}

void node_peers_vouch(struct replication *replication, const struct transport_message *message,
                      const struct storage_configuration *committed)
{
    const struct node_peer *from = &replication->peers->table[message->peer];
    if (from->kind != NODE_PEER_MEMBER || from->id != message->member_id) return;
    if (!node_peer_is_proven(replication, message->peer)) return;
    if (!node_claims_are_open(replication)) return; /* this node has not asked */

    /* Configurations are only comparable within one history of the cluster. */
    const struct configuration *own = &node_configuration_known(replication)->configuration;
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

/* Whether this node has no cluster, and a node of its file has named this leader. */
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

/* The member of this name in this node's configuration file; NULL = none. */
static const struct node_member_options *listed_find(const struct replication *replication, const char *name)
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
    return listed_find(replication, name) != NULL || name_is_trusted(replication, name);
}

/* Records a rejected claim of membership. Returns for how long the peer has been repeating it. */
static uint64_t claim_note(struct replication *replication, const char *name, bool was_removed)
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

/* Decides whether a peer that is not in the log may become provisional. Only the name can be trusted (P1): anybody
 * with a node's key can invent an id and a configuration index. A replaced member keeps its name, and has a new id.
 * Source: Raft thesis 4.1 (a server accepts a leader that is not in its configuration). */
static int provisional_name_check(struct replication *replication, const char *name, char *reason)
{
    const struct storage_configuration *known = node_configuration_known(replication);
    const struct storage_configuration *own = node_configuration_settled(replication);
    const struct storage_configuration *vouched = &replication->peers->vouched;
    const struct configuration *settled = &(configuration_is_newer(vouched, own) ? vouched : own)->configuration;

    if (name_is_trusted(replication, name) || configuration_has_name(settled, name) ||
        name_is_of_leader(replication, name))
        return 0;
    if (known != NULL && configuration_has_name(&known->configuration, name)) return 0;

    /* The file may be outdated, so it cannot overrule a removal in the log. */
    bool was_removed = configuration_has_removed(settled, name);
    if (!was_removed && listed_find(replication, name) != NULL) return 0;

    /* A denial ends a `member add`, so the listed nodes first get the time to name their leader. */
    bool is_early = claim_note(replication, name, was_removed) < NODE_CONFIRM_NS &&
                    replication->identity.state != IDENTITY_COMPLETE;
    int code = is_early ? LOCKSTEP_EUNAVAILABLE : LOCKSTEP_EDENIED;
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

static void warn_of_claims(const struct replication *replication, struct node_status *ret)
{
    if (!node_claims_are_open(replication)) return;

    unsigned leader = node_peer_of(replication, replication->leader);
    if (leader != RAFT_MEMBERS_MAX && node_peer_may_lead(replication, leader)) return;

    char unknown[NODE_WARNING_BYTES / 4] = "", removed[sizeof unknown] = "";
    const struct storage_configuration *known = node_configuration_known(replication);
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

/* --- numbers --------------------------------------------------------------------------------------------------- */

/* RAFT_MEMBERS_MAX = all numbers are taken. */
static unsigned peers_first_free(const struct replication *replication)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && replication->peers->table[peer].kind == NODE_PEER_FREE) return peer;
    return RAFT_MEMBERS_MAX;
}

static void peers_assign(struct replication *replication, unsigned number, enum node_peer_kind kind, raft_member id,
                         const char *name, const char *client, const char *address)
{
    lk_assert(number < RAFT_MEMBERS_MAX);

    struct node_member_options *options = &replication->options.members[number];
    struct node_peer *s = &replication->peers->table[number];

    if (s->kind != kind || s->id != id) replication->changed = true;
    if (s->id != id) s->boot_seen = s->acked = s->handshake_number = s->far_term = 0;
    if (strcmp(options->peer, address) != 0) s->dials_second = false;
    if (replication->peers_used <= number) replication->peers_used = number + 1;

    s->kind = (uint8_t)kind;
    s->id = id;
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

/* Free the number of a provisional peer and end its connections. For a member or a joining node any provisional peer
 * may lose its number; for another provisional peer, only one at whose address no node answers, as at an invented
 * address. Returns the number, or RAFT_MEMBERS_MAX: no provisional peer may lose its number. */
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

    return RAFT_MEMBERS_MAX;
}

unsigned node_peer_take(struct replication *replication, enum node_peer_kind kind, const char *name, const char *client,
                        const char *address)
{
    unsigned number = peers_first_free(replication);
    if (number == RAFT_MEMBERS_MAX) number = provisional_evict(replication, kind == NODE_PEER_PROVISIONAL);
    if (number == RAFT_MEMBERS_MAX) return number;

    peers_assign(replication, number, kind, 0, name, client, address);
    if (replication->transport != NULL &&
        replication->transport->ops->peer_set(replication->transport, number, name, address) != 0) {
        peers_free(replication, number);
        return RAFT_MEMBERS_MAX;
    }
    return number;
}

void node_peer_release(struct replication *replication, unsigned peer)
{
    if (peer < RAFT_MEMBERS_MAX && replication->peers->table[peer].kind == NODE_PEER_JOINING)
        peers_free(replication, peer);
}

/* Chooses a member's peer number: the one that has its id, else one reserved for its name, else a free one. Returns
 * RAFT_MEMBERS_MAX if none is left. */
static unsigned peers_number_for(const struct replication *replication, const struct configuration_member *member)
{
    const struct node_member_options *options = replication->options.members;
    unsigned self = replication->options.self;
    if (member->id == replication->identity.member_id) return self;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != self && replication->peers->table[peer].id == member->id) return peer;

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
    const struct node_peer *s = &replication->peers->table[peer];
    switch (s->kind) {
    case NODE_PEER_MEMBER: return node_configurations_name(replication, s->id);
    case NODE_PEER_PROVISIONAL:
        /* The peer still knows more than we do, or has become a member and keeps its connection. */
        return s->provisional_index > known->index || configuration_find(&known->configuration, s->id) != NULL;
    case NODE_PEER_JOINING: return true; /* the end of its change frees the number */
    case NODE_PEER_LISTED:
        return configuration_has_name(&known->configuration, replication->options.members[peer].name);
    case NODE_PEER_FREE: break;
    }
    return true;
}

void node_peers_fill(struct replication *replication)
{
    const struct storage_configuration *known = node_configuration_known(replication);
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && !peer_stays(replication, peer, known)) peers_free(replication, peer);

    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *member = &known->configuration.members[i];
        unsigned peer = peers_number_for(replication, member);
        if (peer == RAFT_MEMBERS_MAX) peer = provisional_evict(replication, false);
        /* This can only happen if the cluster is full and this node, which also needs a number, is not a member. */
        if (peer == RAFT_MEMBERS_MAX) continue;
        peers_assign(replication, peer, NODE_PEER_MEMBER, member->id, member->name, member->client, member->peer);
    }

    /* Free the numbers that still wait for a listed node: its member has another number. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != replication->options.self && replication->peers->table[peer].kind == NODE_PEER_LISTED)
            peers_free(replication, peer);
}

/* The peer address that this node's configuration file gives for this peer; "" = none. */
static const char *listed_peer(const struct replication *replication, unsigned peer)
{
    const struct node_member_options *listed = listed_find(replication, replication->options.members[peer].name);
    return listed != NULL ? listed->peer : "";
}

void node_peer_leads(struct replication *replication, unsigned peer)
{
    replication->peers->table[peer].has_led = true;
}

static bool leads_from_elsewhere(const struct replication *replication, unsigned peer)
{
    const struct node_peer *s = &replication->peers->table[peer];
    return s->id == replication->leader && s->has_led && s->said_peer[0] != 0 &&
           strcmp(s->said_peer, replication->options.members[peer].peer) != 0;
}

/* Where this member may run, if not at the address in the configuration; "" = nowhere. The leader is believed, because
 * this node may lack the entry that has moved it. For other members only this node's file counts, so that a copy of a
 * directory at another address gets no votes. */
static const char *second_address(const struct replication *replication, unsigned peer)
{
    if (leads_from_elsewhere(replication, peer)) return replication->peers->table[peer].said_peer;
    return listed_peer(replication, peer);
}

/* Chooses which address of a member to dial. If the member does not answer at its configured address and has a
 * second one, both are tried alternately, until the member's handshake says which is right. Otherwise a cluster that
 * has moved as a whole could never elect a leader to commit the new addresses. */
static void dial_in_turns(struct replication *replication, unsigned number, const struct transport_peer_status *peer)
{
    struct node_peer *s = &replication->peers->table[number];
    const char *second = second_address(replication, number);
    bool differs = second[0] != 0 && strcmp(second, replication->options.members[number].peer) != 0;
    if (peer->connected_out) s->dial_ns = replication->now_ns;
    if (differs && peer->connected_out) return;

    bool has_said = s->said_peer[0] != 0;
    bool dials_second = false;
    if (differs && has_said && strcmp(s->said_peer, listed_peer(replication, number)) == 0) {
        dials_second = true;
    } else if (differs && (!has_said || leads_from_elsewhere(replication, number))) {
        bool turn_is_over = replication->now_ns - s->dial_ns >= NODE_DIAL_TURN_NS;
        dials_second = turn_is_over ? !s->dials_second : s->dials_second;
    }
    if (dials_second == s->dials_second) return;

    s->dials_second = dials_second;

    s->dial_ns = replication->now_ns;
    node_peers_update(replication);
}

/* A replaced node and its replacement may share an address. Whether the member `rival` is more likely to run there than
 * the peer with this number. */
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
        configuration_find(&node_configuration_known(replication)->configuration, table[number].id);
    if (own == NULL) return true;

    bool leaves = own->role == CONFIGURATION_LEAVING, rival_leaves = rival->role == CONFIGURATION_LEAVING;
    return leaves != rival_leaves ? leaves : rival > own; /* later in the array means newer */
}

/* The address at which to dial this peer; "" = do not dial, because another node is expected at that address. */
static const char *address_to_dial(const struct replication *replication, unsigned number)
{
    const struct storage_configuration *known = node_configuration_known(replication);
    const struct node_peer *table = replication->peers->table;
    const char *address = replication->options.members[number].peer;
    if (table[number].kind != NODE_PEER_MEMBER || known == NULL) return address;

    if (table[number].dials_second) address = second_address(replication, number);

    /* The address may have been taken over by this node, or by a node that is being added. */
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++) {
        bool comes_first = other == replication->options.self || table[other].kind == NODE_PEER_JOINING;
        if (comes_first && strcmp(replication->options.members[other].peer, address) == 0) return "";
    }

    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *rival = &known->configuration.members[i];
        if (rival->id == table[number].id || strcmp(rival->peer, address) != 0) continue;
        if (peer_yields_address(replication, number, rival)) return "";
    }

    return address;
}

/* I1: note what each member acknowledged. node_peer_known() needs this also after this node's leadership ended. */
static void acks_note(struct replication *replication)
{
    if (!node_is_operational(replication) || !raft_is_leader(replication->raft)) return;

    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        struct node_peer *s = &replication->peers->table[peer];
        raft_index index = s->id != 0 ? raft_acked_index(replication->raft, s->id) : 0;
        if (index <= s->acked) continue;
        s->acked = index;
        s->acked_term = raft_term_at(replication->raft, index);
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

/* The leader logs when a member is lost, and when it is back. */
static void presence_look(struct replication *replication)
{
    struct raft_status status;
    if (!node_is_operational(replication)) return;
    raft_status_read(replication->raft, &status);

    for (unsigned at = 0; at < RAFT_MEMBERS_MAX && status.role != RAFT_LEADER; at++) {
        replication->peers->table[at].silent_since_ns = 0;
        replication->peers->table[at].lost = false;
    }

    for (uint32_t i = 0; i < status.peer_count; i++) {
        unsigned at = node_peer_of(replication, status.peers[i].id);
        if (at == RAFT_MEMBERS_MAX || at == replication->options.self) continue;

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
            const struct transport_peer_status peer = node_peer_link(replication, at);
            node_log(replication, NODE_LOG_WARN, "member %s is unreachable: %s", name,
                     peer.reason[0] != 0 ? peer.reason : "it is connected, but does not answer");
            member->lost = true;
        }
    }
}

/* If a member's own addresses differ from the configuration's, write the command that corrects them. False: they
 * agree, or the member's addresses are not known. */
static bool advise_move(const struct replication *replication, unsigned peer, struct problem_text *ret)
{
    const struct node_peer *s = &replication->peers->table[peer];
    const struct storage_configuration *known = node_configuration_known(replication);
    const struct configuration_member *m = known != NULL ? configuration_find(&known->configuration, s->id) : NULL;
    if (m == NULL || s->said_peer[0] == 0) return false;

    bool same_peer = strcmp(m->peer, s->said_peer) == 0;
    if (same_peer && strcmp(m->client, s->said_client) == 0) return false;

    *ret = problem_fact("%s is at %s, the cluster knows %s", m->name, same_peer ? s->said_client : s->said_peer,
                        same_peer ? m->client : m->peer);
    problem_suggest(ret, "lockstep member move %s --client %s --peer %s", m->name, s->said_client, s->said_peer);
    return true;
}

/* Log a warning when a member runs at another address than the configuration says. The member itself and the leader
 * both log it. */
static void moves_look(struct replication *replication)
{
    struct problem_text text;
    bool leads = node_is_operational(replication) && raft_is_leader(replication->raft);
    replication->peers->moved[0] = 0;

    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_peer *s = &replication->peers->table[peer];
        bool is_self = peer == replication->options.self;
        bool advised = (is_self || leads) && advise_move(replication, peer, &text);
        if (advised && !s->move_advised) node_log(replication, NODE_LOG_WARN, "%s", text.line);
        if (advised && is_self) memcpy(replication->peers->moved, text.line, sizeof text.line);
        s->move_advised = advised;
    }
}

void node_peers_look(struct replication *replication)
{
    presence_look(replication);
    moves_look(replication);
}

int node_peer_look(struct replication *replication, unsigned number)
{
    struct node_peers *m = replication->peers;
    if (number == replication->options.self || m->table[number].kind == NODE_PEER_FREE) return 0;

    const struct transport_peer_status peer = node_peer_link(replication, number);
    if (m->table[number].kind == NODE_PEER_MEMBER) dial_in_turns(replication, number, &peer);

    bool is_needed = peers_need_provisional(replication) && (peer.connected_in || peer.connected_out);
    if (m->table[number].kind == NODE_PEER_PROVISIONAL && !is_needed) peers_free(replication, number);
    return peer.refused;
}

bool node_peers_step(struct replication *replication)
{
    struct node_peers *m = replication->peers;
    const struct storage_configuration *known = node_configuration_known(replication);

    acks_note(replication);
    if (node_is_operational(replication) && raft_is_leader(replication->raft)) node_peers_led(replication);

    if (m->update_due) {
        if (replication->identity.state == IDENTITY_COMPLETE && known != NULL) node_peers_fill(replication);
        m->update_due = false;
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

    if (m->handshake_due) {
        struct transport_handshake handshake;
        m->handshake_due = false;
        replication_transport_handshake(replication, &handshake);
        replication->transport->ops->handshake_set(replication->transport, &handshake);
    }

    if (replication->now_ns < m->look_ns) return false;
    m->look_ns = replication->now_ns + NODE_MEMBERS_LOOK_NS;
    return true;
}

/* --- handshake --------------------------------------------------------------------------------------------------- */

/* Note that this member runs at its address, even if another member was dialled there. */
static void sent_handshake(struct replication *replication, unsigned peer)
{
    struct node_peers *m = replication->peers;
    uint64_t before = m->table[peer].handshake_number;
    m->table[peer].handshake_number = ++m->handshake_count;

    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        if (other != peer && m->table[other].kind == NODE_PEER_MEMBER && m->table[other].handshake_number >= before &&
            strcmp(replication->options.members[other].peer, replication->options.members[peer].peer) == 0)
            m->update_due = true; /* two members share the address: choose again which to dial */
}

static unsigned peer_named(const struct replication *replication, enum node_peer_kind kind, const char *name)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        if (peer == replication->options.self || replication->peers->table[peer].kind != kind) continue;
        if (strcmp(replication->options.members[peer].name, name) == 0) return peer;
    }

    return RAFT_MEMBERS_MAX;
}

/* The number of the node that sent a handshake on an accepted connection. Before bootstrap no ids are known, so the
 * name counts. */
static unsigned peer_of_handshake(const struct replication *replication, const struct transport_handshake *handshake)
{
    unsigned peer = node_peer_of(replication, handshake->member_id);
    if (peer != RAFT_MEMBERS_MAX || replication->identity.state == IDENTITY_COMPLETE) return peer;
    return peer_named(replication, NODE_PEER_LISTED, handshake->name);
}

/* Rejects a fresh node that was never admitted. The error code tells that node which advice to show. */
static int refuse_fresh(struct replication *replication, const struct transport_handshake *handshake, char *reason)
{
    const char *name = handshake->name;
    if (peer_named(replication, NODE_PEER_JOINING, name) != RAFT_MEMBERS_MAX)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                     "%s is being contacted at the address that was given for it", name);
    if (peer_named(replication, NODE_PEER_MEMBER, name) != RAFT_MEMBERS_MAX)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EEXIST,
                                     "%s is a member of cluster \"%s\" with another directory", name,
                                     handshake->cluster);
    return node_handshake_refuse(
        replication, reason, LOCKSTEP_ENOTFOUND,
        "%s is not a member of cluster \"%s\"; admit it: lockstep member add %s --client HOST:PORT --peer HOST:PORT",
        name, handshake->cluster, name);
}

/* Handle a handshake from an unknown node. The node gets a number if it belongs to a cluster while this node waits to
 * be admitted, or if its configuration is newer than all that this node has: otherwise this node could never catch up.
 * In both cases I4 must allow the name. */
static int welcome_provisional(struct replication *replication, unsigned *peer,
                               const struct transport_handshake *handshake, char *reason)
{
    bool complete = replication->identity.state == IDENTITY_COMPLETE;
    if (complete && handshake->cluster_id == 0) return refuse_fresh(replication, handshake, reason);
    if (handshake->cluster_id == 0)
        return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                     "%s is not in the other node's configuration file; give all nodes the same file",
                                     handshake->name);

    /* The peer knows nothing newer than we do, so our own configurations decide. EGONE makes the peer shut down, and
     * therefore needs a committed configuration that is newer than the peer's. */
    if (complete && handshake->configuration_index <= node_configuration_known(replication)->index) {
        if (node_configurations_name(replication, handshake->member_id))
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

    int rc = provisional_name_check(replication, handshake->name, reason);
    if (rc != 0) return rc;
    if (!peers_need_provisional(replication))
        return node_handshake_refuse(replication, reason, LOCKSTEP_EUNAVAILABLE,
                                     "%s is not known to the other node yet", handshake->name);

    *peer = node_peer_take(replication, NODE_PEER_PROVISIONAL, handshake->name, "", handshake->address);
    if (*peer == RAFT_MEMBERS_MAX)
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

bool node_peer_is_proven(const struct replication *replication, unsigned peer)
{
    return replication->identity.state == IDENTITY_COMPLETE &&
           replication->peers->table[peer].said_cluster_id == replication_cluster_id(replication);
}

/* Check a member's start number against the newest known one. Only a handshake from the member's own address changes
 * the known number; otherwise any node could use the member's name to make the others reject the member. A member that
 * runs in an older copy of its directory finds that out itself, from the answers to its handshake (node_self_known). */
static int start_check(struct replication *replication, unsigned number, const struct transport_handshake *handshake,
                       bool dialled, char *reason)
{
    uint64_t seen = replication->peers->table[number].boot_seen;
    if (handshake->boot == 0 || handshake->boot == seen) return 0; /* 0: the node has no log yet and promises nothing */
    if (boot_counter(handshake->boot) <= boot_counter(seen))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s runs in an older copy of its directory: it reports start %llu, but another start %llu was seen",
            handshake->name, (unsigned long long)boot_counter(handshake->boot), (unsigned long long)boot_counter(seen));

    if (dialled) {
        replication->peers->table[number].boot_seen = handshake->boot;
        return 0;
    }

    /* An incoming connection claims a newer start while the older process is still connected. Wait for that
     * connection to close. */
    const struct transport_peer_status peer = node_peer_link(replication, number);
    if (!peer.connected_out || seen == 0) return 0;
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

    if (handshake->cluster_id == 0 && node_peer_is_proven(replication, number))
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has lost its record of the cluster: its directory is an old copy, or another node has its id",
            handshake->name);

    return 0;
}

/* Outgoing connections are trusted more than incoming ones: anybody can connect to us, but only the node at the
 * configured address can answer when we dial. */
int node_handshake_check(struct replication *replication, unsigned *peer, const struct transport_handshake *handshake,
                         char reason[TRANSPORT_REASON_BYTES_MAX])
{
    const struct node_options *o = &replication->options;
    bool dialled = *peer != RAFT_MEMBERS_MAX; /* we dialled the address that the configuration or the operator gave */
    int rc = node_handshake_compare(replication, handshake, reason);
    if (rc != 0) return rc;

    if (!dialled) *peer = peer_of_handshake(replication, handshake);
    if (*peer == RAFT_MEMBERS_MAX || *peer == o->self) {
        if (strcmp(handshake->name, o->members[o->self].name) == 0 && handshake->cluster_id == 0 &&
            replication->identity.state != IDENTITY_COMPLETE)
            return node_handshake_refuse(replication, reason, LOCKSTEP_EFOREIGN,
                                         "two nodes call themselves %s; start each with its own --node",
                                         handshake->name);
        *peer = RAFT_MEMBERS_MAX;
        return welcome_provisional(replication, peer, handshake, reason);
    }

    if (!dialled) rc = incoming_check(replication, *peer, handshake, reason);
    if (rc != 0) return rc;

    /* Record who answers at the address even if the handshake is rejected below: that decides whom to dial next. */
    struct node_peer *s = &replication->peers->table[*peer];

    if (dialled && s->kind == NODE_PEER_JOINING) replication->peers->table[*peer].id = handshake->member_id;
    raft_member known = replication->peers->table[*peer].id;
    unsigned there = node_peer_of(replication, handshake->member_id);
    if (dialled) {
        s->handshake_cluster_id = handshake->cluster_id;
        s->ring_bytes = handshake->ring_bytes;
        if (there != RAFT_MEMBERS_MAX && strcmp(o->members[there].name, handshake->name) == 0)
            sent_handshake(replication, there);
    }

    /* Ids and start numbers can only be compared once both sides belong to the cluster. */
    bool is_judged = known != 0 && handshake->cluster_id != 0 && replication->identity.state == IDENTITY_COMPLETE;
    if (is_judged && handshake->member_id != known)
        return node_handshake_refuse(
            replication, reason, LOCKSTEP_EFOREIGN,
            "%s has the directory of member %016llx, the cluster knows it as %016llx; start it with its "
            "own directory, or with an empty one and run member replace",
            handshake->name, (unsigned long long)handshake->member_id, (unsigned long long)known);

    if (is_judged) rc = start_check(replication, *peer, handshake, dialled, reason);
    if (rc == 0 && is_judged) {
        if (strcmp(s->said_peer, handshake->address) != 0) s->has_led = false; /* it may be a copy of the leader */
        memcpy(s->said_client, handshake->client, sizeof s->said_client);
        memcpy(s->said_peer, handshake->address, sizeof s->said_peer);
    }
    if (rc != 0 || dialled) return rc;

    /* Only now replace the cluster id. After a rejected handshake, an earlier connection may still be the real
     * member's. */
    s->said_cluster_id = handshake->cluster_id;
    if (there != RAFT_MEMBERS_MAX) sent_handshake(replication, there);
    return 0;
}

/* Whether to tell a fresh node the leader's name. Without a certificate, the node must know a member's name and
 * address, which would already let it contact an empty node. */
static bool peer_may_know_leader(const struct replication *replication, const struct transport_handshake *handshake)
{
    if (handshake->cluster_id != 0 || strcmp(handshake->cluster, replication->options.cluster) != 0) return false;
    if (replication->options.names_are_proven) return true;
    const struct configuration_member *member =
        configuration_member_named(&node_configuration(replication)->configuration, handshake->name);
    return member != NULL && strcmp(member->peer, handshake->address) == 0;
}

void node_peer_known(struct replication *replication, const struct transport_handshake *handshake,
                     struct transport_known *ret)
{
    unsigned peer = node_peer_of(replication, handshake->member_id);
    unsigned leader = node_peer_of(replication, replication->leader);

    /* I4: the file of a node without a cluster may lack the leader that will admit the node. I1: an outsider is told
     * nothing. */
    if (leader != RAFT_MEMBERS_MAX && replication->peers->table[leader].kind == NODE_PEER_MEMBER &&
        peer_may_know_leader(replication, handshake))
        snprintf(ret->leader, sizeof ret->leader, "%s", replication->options.members[leader].name);

    /* Tell a member of this cluster our record of it, so that it can detect an outdated directory. */
    if (peer == RAFT_MEMBERS_MAX || replication->identity.state != IDENTITY_COMPLETE ||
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
    const struct configuration *known = &node_configuration_known(replication)->configuration;
    for (uint32_t i = 0; i < known->member_count; i++) {
        const struct configuration_member *m = &known->members[i];
        unsigned peer = node_peer_of(replication, m->id);
        struct problem_text move;
        if (peer != RAFT_MEMBERS_MAX && advise_move(replication, peer, &move)) {
            node_warn_about(ret, peer == replication->options.self ? NODE_WARNING_OWN : peer, PROBLEM_ADDRESS_DIFFERS,
                            &move);
            continue;
        }

        const struct node_member_options *listed = listed_find(replication, m->name);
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
        if (!configuration_has_name(known, name))
            node_warn(ret, PROBLEM_SETTINGS_CHANGING,
                      "%.63s is in the configuration file, but is not a member of the cluster", name);
    }
}

/* Add what only the leader knows about a peer. */
static void peer_progress_status(const struct replication *replication, struct node_status *ret, unsigned number,
                                 uint32_t at)
{
    const struct fetch_progress *given = node_fetch_progress(replication, number);
    ret->members[number].match = ret->raft.peers[at].match;
    if (ret->raft.peers[at].state != RAFT_PROGRESS_SNAPSHOT || ret->members[number].note[0] != 0) return;
    snprintf(
        ret->members[number].note, sizeof ret->members[number].note,
        "is behind the log, which begins at entry %llu: it is receiving the snapshot of entry %llu, %llu of %llu bytes",
        (unsigned long long)ret->raft.base_index + 1, (unsigned long long)given->index,
        (unsigned long long)given->offset, (unsigned long long)given->bytes);
}

static void peers_status(const struct replication *replication, struct node_status *ret)
{
    const struct node_options *o = &replication->options;
    const struct storage_configuration *newest = node_configuration(replication);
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

        const struct transport_peer_status peer = node_peer_link(replication, number);
        ret->members[number].connected = peer.connected_in && peer.connected_out;
        ret->members[number].shared_memory = peer.shared_memory;
        ret->members[number].lag_bytes = peer.lag_bytes;
        ret->members[number].lapped = peer.lapped;
        ret->members[number].doorbells = peer.doorbells;
        ret->members[number].doorbells_spared = peer.doorbells_spared;

        /* Show a rejected term until our own term has reached it (R12). */
        if (replication->peers->table[number].far_term > ret->raft.term)
            snprintf(ret->members[number].note, sizeof ret->members[number].note,
                     "a message in its name was rejected: its term %llu is too far above this node's",
                     (unsigned long long)replication->peers->table[number].far_term);
        else
            snprintf(ret->members[number].note, sizeof ret->members[number].note, "%s", peer.reason);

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
    return replication->peers->look_ns;
}

/* Give a number to each member in the configuration file. */
static int peers_open(struct replication *replication)
{
    const struct node_options *o = &replication->options;
    struct node_peer *own = &replication->peers->table[o->self];
    replication->listed_count = replication->peers_used = o->member_count;
    replication->peers->led_ns = node_clock_ns(replication);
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
