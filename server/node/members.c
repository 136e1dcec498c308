/* SPDX-License-Identifier: Apache-2.0 */
/* members.c - the members of the cluster: configurations in the log, slots for peers, and the check of each peer's hello.
 * Thread: loop. Owns: the list of configurations, the slots.
 * R6  The newest configuration in the log counts from the moment it is appended. The list keeps every configuration that a
 *     truncation of the log can return to: the newest committed one, and all above it (T31, T32).
 *   - Members and their addresses come from the log. The configuration file only says which nodes to contact before birth;
 *     `status` later warns where the file differs from the log.
 *   - A slot is this process's own number for a peer. A slot is given to another peer only between turns, when no message and
 *     no send of the turn refers to it.
 *
 *   slot   FREE -> LISTED   in the file; before birth             -> MEMBER  when a configuration names the peer
 *          FREE -> GUEST    has a newer configuration than ours   -> MEMBER, or FREE when we have one that does not name it
 *          FREE -> JOINING  dialled by `member add`               -> MEMBER, or FREE when the change ends
 *          MEMBER -> FREE   neither the committed configuration nor a later one names the peer
 *          GUEST -> FREE    also when its connections have ended, or when no other slot is left for a MEMBER or a JOINING peer;
 *                           for another GUEST only if no node answers at the address that the old guest named
 *
 * Any member can tell a removed node that it was removed. Ids are never used again, so an id is gone for good if a committed
 * configuration does not name it and is newer than every configuration that did.
 * A restored or recovered cluster has a new cluster id. Nodes with the same cluster id therefore share one history, and compare
 * configurations by index. Only identity.joined, which a node stored before it had a log, may come from an older history. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "base/text.h"
#include "server/node/core.h"

/* --- configurations ------------------------------------------------------------------------------------------ */

const struct storage_configuration *node_configuration(const struct node *node)
{
    const struct node_members *m = &node->members;
    return m->count > 0 ? &m->configurations[m->count - 1] : NULL;
}

const struct storage_configuration *node_configuration_known(const struct node *node)
{
    const struct storage_configuration *newest = node_configuration(node), *joined = &node->identity.joined;
    if (joined->index == 0) return newest;
    return newest == NULL || configuration_is_newer(joined, newest) ? joined : newest;
}

uint64_t node_cluster_id(const struct node *node)
{
    const struct storage_configuration *known = node_configuration_known(node);
    return node->identity.state == IDENTITY_COMPLETE && known != NULL ? known->configuration.cluster_id : 0;
}

/* R10: the newest configuration sets how many uncommitted bytes the log may have. The leader asked every member for
 * its ring size before the change, but this node may have been restarted with a smaller ring just then. Such a ring
 * could never take the next large block, so the node ends. */
static void limits_follow(struct node *node)
{
    uint64_t agreed = node_configuration(node)->configuration.uncommitted_bytes_max;
    if (node->raft == NULL) return; /* storage_open() checks the ring */
    raft_uncommitted_max_set(node->raft, agreed);
    if (node->options.ring_bytes / RING_PER_UNCOMMITTED < agreed)
        node_fail(node, LOCKSTEP_EINVAL,
                  "the members have agreed on rings of at least %s, and limits.ring is %s here; set limits.ring to the "
                  "former",
                  text_write_bytes(RING_PER_UNCOMMITTED * agreed).text,
                  text_write_bytes(node->options.ring_bytes).text);
}

int node_configuration_push(struct node *node, raft_index index, const struct configuration *configuration)
{
    struct node_members *m = &node->members;
    lk_assert(m->count == 0 || m->configurations[m->count - 1].index < index);
    if (m->count == m->room) {
        uint32_t room = m->room == 0 ? 4 : 2 * m->room;
        struct storage_configuration *more = realloc(m->configurations, room * sizeof *more);
        if (more == NULL) return LOCKSTEP_ENOMEM;
        m->configurations = more;
        m->room = room;
    }
    m->configurations[m->count].index = index;
    m->configurations[m->count++].configuration = *configuration;
    m->slots_due = true;
    node->changed = true;
    limits_follow(node);
    return 0;
}

void node_configurations_cut(struct node *node, raft_index cut)
{
    struct node_members *m = &node->members;
    while (m->count > 0 && m->configurations[m->count - 1].index >= cut) {
        m->count--;
        m->slots_due = true;
        node->changed = true;
    }
    lk_assert(m->count > 0); /* a committed configuration is never truncated */
    limits_follow(node);
}

/* This node was removed if a committed configuration does not name it and is newer than the one that admitted it. */
static void look_for_removal(struct node *node)
{
    const struct storage_configuration *committed = &node->members.configurations[0];
    if (node->members.removed || !configuration_is_newer(committed, &node->identity.joined)) return;
    if (configuration_find(&committed->configuration, node->identity.member_id) != NULL) return;
    node_members_gone(node);
}

void node_configurations_commit(struct node *node, raft_index commit)
{
    struct node_members *m = &node->members;
    uint32_t old = 0;
    while (old + 1 < m->count && m->configurations[old + 1].index <= commit) old++;
    if (old == 0) return;
    memmove(m->configurations, m->configurations + old, (m->count - old) * sizeof *m->configurations);
    m->count -= old;
    node->changed = true;
    m->hello_due = m->slots_due = true;
    look_for_removal(node);
}

void node_configuration_install(struct node *node, raft_index index, const struct configuration *configuration)
{
    node->members.count = 0;
    int rc = node_configuration_push(node, index, configuration);
    lk_assert(rc == 0); /* the list always has room for one */
    node->members.hello_due = true;
    look_for_removal(node);
}

void node_members_open(struct node *node)
{
    const struct node_options *o = &node->options;
    struct node_slot *own = &node->members.slots[o->self];
    node->listed_count = o->member_count;
    memcpy(node->listed, o->members, sizeof node->listed);
    memcpy(own->said_client, o->members[o->self].client, sizeof own->said_client);
    memcpy(own->said_peer, o->members[o->self].peer, sizeof own->said_peer);
    for (unsigned peer = 0; peer < o->member_count; peer++) node->members.slots[peer].kind = NODE_SLOT_LISTED;
    node->options.member_count = RAFT_MEMBERS_MAX;
    node->members.slots_due = true;
}

void node_configuration_core(const struct configuration *from, struct raft_configuration *ret)
{
    static_assert((int)CONFIGURATION_VOTER == (int)RAFT_VOTER && (int)CONFIGURATION_LEARNER == (int)RAFT_LEARNER &&
                      (int)CONFIGURATION_INCOMING == (int)RAFT_INCOMING &&
                      (int)CONFIGURATION_OUTGOING == (int)RAFT_OUTGOING &&
                      (int)CONFIGURATION_LEAVING == (int)RAFT_LEAVING,
                  "roles are the core's");
    *ret = (struct raft_configuration){.count = from->member_count};
    for (uint32_t i = 0; i < from->member_count; i++) {
        ret->members[i].id = from->members[i].id;
        ret->members[i].role = from->members[i].role;
        ret->members[i].priority = from->members[i].priority;
    }
}

void node_members_close(struct node *node)
{
    free(node->members.configurations);
    node->members.configurations = NULL;
}

void node_members_gone(struct node *node)
{
    struct node_members *m = &node->members;
    if (m->removed) return;
    m->removed = true;
    m->removed_ns = node->now_ns;
    node->changed = true;
    node_log(node, NODE_LOG_WARN, "removed: %s is no member of cluster %s any more: member=%016llx",
             node->options.members[node->options.self].name, node->options.cluster,
             (unsigned long long)node->identity.member_id);
}

bool node_removed(const struct node *node)
{
    /* A leader that removed itself keeps running for NODE_REMOVED_LINGER_NS, to tell the others that the removal is
     * committed (T35). */
    return node->members.removed && node->now_ns >= node->members.removed_ns + NODE_REMOVED_LINGER_NS;
}

/* --- slots --------------------------------------------------------------------------------------------------- */

static bool is_free(const struct node *node, unsigned peer)
{
    return peer != node->options.self && node->members.slots[peer].kind == NODE_SLOT_FREE;
}

static void slot_set(struct node *node, unsigned number, enum node_slot_kind kind, raft_member id, const char *name,
                     const char *client, const char *peer)
{
    struct node_member_options *options = &node->options.members[number];
    struct node_slot *s = &node->members.slots[number];
    if (s->kind != kind || node->slot_id[number] != id) node->changed = true;
    if (node->slot_id[number] != id) node->boot_seen[number] = node->acked[number] = s->hello_number = s->far_term = 0;
    s->kind = (uint8_t)kind;
    node->slot_id[number] = id;
    snprintf(options->name, sizeof options->name, "%s", name);
    snprintf(options->client, sizeof options->client, "%s", client);
    snprintf(options->peer, sizeof options->peer, "%s", peer);
}

static void slot_free(struct node *node, unsigned peer)
{
    slot_set(node, peer, NODE_SLOT_FREE, 0, "", "", "");
    node->members.slots[peer] = (struct node_slot){.kind = NODE_SLOT_FREE};
    node->members.slots_due = true; /* the transport is told at the end of the turn */
}

/* Whether a node answers at the address that this guest named. At an invented address, none does. */
static bool guest_answers(const struct node *node, unsigned number)
{
    struct transport_peer_status peer;
    node->transport->ops->peer_status(node->transport, number, &peer);
    return peer.connected_out;
}

/* Free the slot of a guest and end its connections. For a member or a joining node any guest may lose its slot; for
 * another guest, only a guest that does not answer. Returns the slot, or RAFT_MEMBERS_MAX: no guest may lose its slot. */
static unsigned guest_evict(struct node *node, bool for_guest)
{
    unsigned peer = 0;
    while (peer < RAFT_MEMBERS_MAX &&
           (node->members.slots[peer].kind != NODE_SLOT_GUEST || (for_guest && guest_answers(node, peer))))
        peer++;
    if (peer == RAFT_MEMBERS_MAX) return peer;
    slot_free(node, peer);
    int rc = node->transport->ops->peer_set(node->transport, peer, "", "");
    lk_assert(rc == 0); /* an empty address only closes connections, which cannot fail */
    return peer;
}

unsigned node_slot_take(struct node *node, enum node_slot_kind kind, const char *name, const char *client,
                        const char *peer)
{
    unsigned number = 0;
    while (number < RAFT_MEMBERS_MAX && !is_free(node, number)) number++;
    if (number == RAFT_MEMBERS_MAX) number = guest_evict(node, kind == NODE_SLOT_GUEST);
    if (number == RAFT_MEMBERS_MAX) return number;
    slot_set(node, number, kind, 0, name, client, peer);
    if (node->transport != NULL && node->transport->ops->peer_set(node->transport, number, name, peer) != 0) {
        slot_free(node, number);
        return RAFT_MEMBERS_MAX;
    }
    return number;
}

void node_slot_release(struct node *node, unsigned peer)
{
    if (peer < RAFT_MEMBERS_MAX && node->members.slots[peer].kind == NODE_SLOT_JOINING) slot_free(node, peer);
}

/* The slot for a configured member: the slot with the member's id, else a slot that waits for a node of this name,
 * else a free one. RAFT_MEMBERS_MAX: no slot is left. */
static unsigned member_slot_for(const struct node *node, const struct configuration_member *member)
{
    const struct node_member_options *options = node->options.members;
    unsigned self = node->options.self;
    if (member->id == node->identity.member_id) return self;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != self && node->slot_id[peer] == member->id) return peer;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        enum node_slot_kind kind = node->members.slots[peer].kind;
        if (peer == self || kind == NODE_SLOT_FREE || kind == NODE_SLOT_MEMBER || node->slot_id[peer] != 0) continue;
        if (strcmp(options[peer].name, member->name) == 0) return peer;
    }
    unsigned peer = 0;
    while (peer < RAFT_MEMBERS_MAX && !is_free(node, peer)) peer++;
    return peer;
}

/* Whether `known`, or any configuration of the list, names this id. A removed member counts until its removal is
 * committed, so that a leader that removes itself is heard until then (T35). */
static bool names(const struct node *node, const struct storage_configuration *known, raft_member id)
{
    const struct node_members *m = &node->members;
    if (configuration_find(&known->configuration, id) != NULL) return true;
    for (uint32_t i = 0; i < m->count; i++)
        if (configuration_find(&m->configurations[i].configuration, id) != NULL) return true;
    return false;
}

static bool slot_stays(const struct node *node, unsigned peer, const struct storage_configuration *known)
{
    const struct node_slot *s = &node->members.slots[peer];
    switch (s->kind) {
    case NODE_SLOT_MEMBER: return names(node, known, node->slot_id[peer]);
    case NODE_SLOT_GUEST: /* a guest that became a member keeps its connection and what its hello said */
        return s->guest_index > known->index || configuration_find(&known->configuration, node->slot_id[peer]) != NULL;
    case NODE_SLOT_JOINING: return true; /* the end of its change frees the slot */
    case NODE_SLOT_LISTED:
        for (uint32_t i = 0; i < known->configuration.member_count; i++)
            if (strcmp(known->configuration.members[i].name, node->options.members[peer].name) == 0) return true;
        return false;
    case NODE_SLOT_FREE: break;
    }
    return true;
}

static void slots_fill(struct node *node, const struct storage_configuration *known)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != node->options.self && !slot_stays(node, peer, known)) slot_free(node, peer);
    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *member = &known->configuration.members[i];
        unsigned peer = member_slot_for(node, member);
        if (peer == RAFT_MEMBERS_MAX) peer = guest_evict(node, false);
        /* only while this node is no member itself: the members then need one slot more than there are */
        if (peer == RAFT_MEMBERS_MAX) continue;
        slot_set(node, peer, NODE_SLOT_MEMBER, member->id, member->name, member->client, member->peer);
    }
    /* Free the slots that still wait for a listed node: its member has another slot. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++)
        if (peer != node->options.self && node->members.slots[peer].kind == NODE_SLOT_LISTED) slot_free(node, peer);
}

int node_members_wait(struct node *node, const struct storage_configuration *known)
{
    const struct configuration *birth = &node->identity.birth.configuration;
    node->members.count = 0;
    int rc = node_configuration_push(node, known->index, known->index != 0 ? &known->configuration : birth);
    if (rc == 0) slots_fill(node, node_configuration_known(node));
    return rc;
}

int node_members_recover(struct node *node, const struct storage_recovered *recovered)
{
    node->members.count = 0; /* forget the configurations used while the log could not be read */
    int rc = node_configuration_push(node, 0, &node->identity.birth.configuration);
    for (uint32_t i = 0; rc == 0 && i < recovered->configuration_count; i++)
        rc = node_configuration_push(node, recovered->configurations[i].index,
                                     &recovered->configurations[i].configuration);
    if (rc != 0) return rc;
    node_configurations_commit(node, recovered->commit);
    slots_fill(node, node_configuration_known(node));
    return 0;
}

/* The peer address that this node's configuration file gives for the slot's member; "" = none. */
static const char *listed_peer(const struct node *node, unsigned peer)
{
    uint32_t k = 0;
    while (k < node->listed_count && strcmp(node->listed[k].name, node->options.members[peer].name) != 0) k++;
    return k < node->listed_count ? node->listed[k].peer : "";
}

/* Choose which address of a member to dial. If the member does not answer at the address in the configuration and this
 * node's file has a different one, both are tried in turns until the member itself says which is right. Without this,
 * a cluster that moved as a whole, with all its files changed, could never elect a leader to commit the new addresses. */
static void dial_in_turns(struct node *node, unsigned number, const struct transport_peer_status *peer)
{
    struct node_slot *s = &node->members.slots[number];
    const char *listed = listed_peer(node, number);
    bool differs = listed[0] != 0 && strcmp(listed, node->options.members[number].peer) != 0, next = false;
    if (peer->connected_out) s->dial_ns = node->now_ns;
    if (differs && peer->connected_out) return;
    if (differs && s->said_peer[0] != 0)
        next = strcmp(s->said_peer, listed) == 0;
    else if (differs)
        next = node->now_ns - s->dial_ns < NODE_DIAL_TURN_NS ? s->dials_listed : !s->dials_listed;
    if (next == s->dials_listed) return;
    s->dials_listed = next;
    s->dial_ns = node->now_ns;
    node->members.slots_due = true;
}

/* The address to dial for this slot; "" = do not dial. Several members may share an address: a replaced node and its
 * replacement. Only the member that said hello last is dialled, because it runs there; this holds also if the old
 * directory came back before the change was over. If neither has said hello, a member that stays is dialled rather
 * than a member that leaves, and then the newest: a node whose newest configuration is the joint one must be able to
 * answer the replacement. */
static const char *address_to_dial(const struct node *node, unsigned number)
{
    const struct storage_configuration *known = node_configuration_known(node);
    const char *peer = node->options.members[number].peer;
    if (node->members.slots[number].kind != NODE_SLOT_MEMBER || known == NULL) return peer;
    if (node->members.slots[number].dials_listed) peer = listed_peer(node, number);
    if (strcmp(peer, node->options.members[node->options.self].peer) == 0) return "";
    const struct configuration_member *own = configuration_find(&known->configuration, node->slot_id[number]);
    bool leaves = own == NULL || own->role == CONFIGURATION_LEAVING;
    uint64_t own_hello = node->members.slots[number].hello_number;
    for (uint32_t i = 0; i < known->configuration.member_count; i++) {
        const struct configuration_member *other = &known->configuration.members[i];
        bool other_leaves = other->role == CONFIGURATION_LEAVING;
        if (other == own || strcmp(other->peer, peer) != 0) continue;
        unsigned other_slot = node_slot_of(node, other->id);
        uint64_t other_hello = other_slot < RAFT_MEMBERS_MAX ? node->members.slots[other_slot].hello_number : 0;
        if (other_hello > own_hello) return "";
        if (other_hello < own_hello) continue;
        if (leaves != other_leaves ? leaves : other > own) return "";
    }
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        if (node->members.slots[other].kind == NODE_SLOT_JOINING &&
            strcmp(node->options.members[other].peer, peer) == 0)
            return "";
    return peer;
}

/* I1: note what each member acknowledged. node_peer_known() needs this also after this node's leadership ended. */
static void acks_note(struct node *node)
{
    if (!atomic_load_explicit(&node->born, memory_order_relaxed) || !raft_is_leader(node->raft)) return;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        raft_index index = node->slot_id[peer] != 0 ? raft_acked_index(node->raft, node->slot_id[peer]) : 0;
        if (index <= node->acked[peer]) continue;
        node->acked[peer] = index;
        node->acked_term[peer] = raft_term_at(node->raft, index);
    }
}

/* The leader logs when a member is lost, and when it is back. */
static void presence_look(struct node *node)
{
    struct raft_status status;
    if (!atomic_load_explicit(&node->born, memory_order_relaxed)) return;
    raft_status_read(node->raft, &status);
    for (unsigned at = 0; at < RAFT_MEMBERS_MAX && status.role != RAFT_LEADER; at++) {
        node->members.slots[at].silent_since_ns = 0;
        node->members.slots[at].lost = false;
    }
    for (uint32_t i = 0; i < status.peer_count; i++) {
        unsigned at = node_slot_of(node, status.peers[i].id);
        if (at == RAFT_MEMBERS_MAX || at == node->options.self) continue;
        struct node_slot *number = &node->members.slots[at];
        const char *name = node->options.members[at].name;
        if (status.peers[i].recently_active) {
            if (number->lost)
                node_log(node, NODE_LOG_INFO, "member %s is back: after_ms=%llu", name,
                         (unsigned long long)((node->now_ns - number->silent_since_ns) / NODE_MS));
            number->silent_since_ns = 0;
            number->lost = false;
        } else if (number->silent_since_ns == 0) {
            number->silent_since_ns = node->now_ns;
        } else if (!number->lost && node->now_ns - number->silent_since_ns >= NODE_LOST_NS) {
            struct transport_peer_status peer;
            node->transport->ops->peer_status(node->transport, at, &peer);
            node_log(node, NODE_LOG_WARN, "member %s is lost: %s", name,
                     peer.reason[0] != 0 ? peer.reason : "it is connected, but does not answer");
            number->lost = true;
        }
    }
}

/* If a member's own addresses differ from the configuration's, write the command that corrects them. False: they
 * agree, or the member's addresses are not known. */
static bool advise_move(const struct node *node, unsigned peer, char *ret, size_t ret_room)
{
    const struct node_slot *s = &node->members.slots[peer];
    const struct storage_configuration *known = node_configuration_known(node);
    const struct configuration_member *m = known != NULL && node->slot_id[peer] != 0
                                               ? configuration_find(&known->configuration, node->slot_id[peer])
                                               : NULL;
    if (m == NULL || s->said_peer[0] == 0) return false;
    bool same_peer = strcmp(m->peer, s->said_peer) == 0;
    if (same_peer && strcmp(m->client, s->said_client) == 0) return false;
    snprintf(ret, ret_room, "%s is at %s, the cluster knows %s: lockstep member move %s --client %s --peer %s", m->name,
             same_peer ? s->said_client : s->said_peer, same_peer ? m->client : m->peer, m->name, s->said_client,
             s->said_peer);
    return true;
}

/* Log a warning when a member runs at another address than the configuration says. The member itself and the leader
 * both log it. */
static void moves_look(struct node *node)
{
    char text[sizeof node->members.moved];
    bool leads = atomic_load_explicit(&node->born, memory_order_relaxed) && raft_is_leader(node->raft);
    node->members.moved[0] = 0;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_slot *s = &node->members.slots[peer];
        bool is_self = peer == node->options.self;
        bool advised = (is_self || leads) && advise_move(node, peer, text, sizeof text);
        if (advised && !s->move_advised) node_log(node, NODE_LOG_WARN, "%s", text);
        if (advised && is_self) memcpy(node->members.moved, text, sizeof text);
        s->move_advised = advised;
    }
}

void node_members_turn(struct node *node)
{
    struct node_members *m = &node->members;
    const struct storage_configuration *known = node_configuration_known(node);
    acks_note(node);
    if (m->slots_due) {
        if (node->identity.state == IDENTITY_COMPLETE && known != NULL) slots_fill(node, known);
        m->slots_due = false;
        for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
            if (number == node->options.self) continue;
            int rc = node->transport->ops->peer_set(node->transport, number, node->options.members[number].name,
                                                    address_to_dial(node, number));
            if (rc != 0) /* addresses are checked before they enter the log */
                node_log(node, NODE_LOG_WARN, "member %s cannot be connected to: address=%s: %s",
                         node->options.members[number].name, node->options.members[number].peer,
                         lockstep_error_text(rc));
        }
    }
    if (m->hello_due) {
        struct transport_hello hello;
        m->hello_due = false;
        node_transport_hello(node, &hello);
        node->transport->ops->hello_set(node->transport, &hello);
    }
    if (node->now_ns < m->look_ns) return;
    m->look_ns = node->now_ns + NODE_MEMBERS_LOOK_NS;
    m->limits_due = true;
    node_restarts_look(node);
    presence_look(node);
    moves_look(node);
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        struct transport_peer_status peer;
        if (number == node->options.self || m->slots[number].kind == NODE_SLOT_FREE) continue;
        node->transport->ops->peer_status(node->transport, number, &peer);
        if (m->slots[number].kind == NODE_SLOT_MEMBER) dial_in_turns(node, number, &peer);
        if (m->slots[number].kind == NODE_SLOT_GUEST && !peer.connected_in && !peer.connected_out)
            slot_free(node, number);
        if (peer.refused == LOCKSTEP_EGONE) node_members_gone(node);
        bool refused = peer.refused == LOCKSTEP_ENOTFOUND || peer.refused == LOCKSTEP_EEXIST;
        if (refused && node->identity.state != IDENTITY_COMPLETE)
            node_birth_refused(node, peer.refused == LOCKSTEP_EEXIST);
    }
}

/* --- hello --------------------------------------------------------------------------------------------------- */

/* Refuse a hello, and log why. The peer receives the reason and may be a stranger, so the text reveals nothing about
 * this node or its cluster that the hello did not contain. A reason that was logged lately is not logged again: a node
 * that waits to be admitted repeats its hello all the time. */
__attribute__((format(printf, 4, 5))) static int refuse_hello(struct node *node, char *reason, int code,
                                                              const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(reason, TRANSPORT_REASON_BYTES_MAX, format, args);
    va_end(args);
    struct node_members *m = &node->members;
    uint32_t crc = crc32c(reason, strlen(reason));
    for (unsigned i = 0; i < NODE_REFUSALS_REMEMBERED; i++)
        if (m->refused_said[i] == crc) return code;
    m->refused_said[m->refused_next++ % NODE_REFUSALS_REMEMBERED] = crc;
    node_log(node, NODE_LOG_WARN, "hello refused: %s", reason);
    return code;
}

/* Check what must be the same on all nodes of a cluster. */
static int check_alike(struct node *node, const struct transport_hello *hello, char *reason)
{
    const struct node_options *o = &node->options;
    if (!text_is_name(hello->name) || hello->member_id == 0 || hello->ring_bytes < RING_BYTES_MIN)
        return refuse_hello(node, reason, LOCKSTEP_EINVAL, "a node without a valid name, member id or ring said hello");
    if (hello->protocol != NODE_PROTOCOL || hello->format != STORAGE_FORMAT ||
        hello->feature_level != NODE_FEATURE_LEVEL)
        return refuse_hello(
            node, reason, LOCKSTEP_EVERSION,
            "%s has peer protocol %u, storage format %u and feature level %u, the other node has not; run the "
            "same version on all nodes",
            hello->name, hello->protocol, hello->format, hello->feature_level);
    if (strcmp(hello->cluster, o->cluster) != 0)
        return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                            "%s belongs to cluster \"%s\", the other node does not; check addresses and configuration",
                            hello->name, hello->cluster);
    if (hello->member_id == node->identity.member_id)
        return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                            "%s has the member id of the other node: its directory is a copy; give each node its own",
                            hello->name);
    if (strcmp(hello->machine, o->plugin->name) != 0 || strcmp(hello->machine_version, o->plugin->version) != 0)
        return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                            "%s runs machine %s %s, the other node does not; give all nodes the same plugin",
                            hello->name, hello->machine, hello->machine_version);
    if (hello->level != (uint32_t)o->level)
        return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                            "%s has durability level %u, the other node has not; give all nodes the same", hello->name,
                            hello->level);
    /* A leader's lease relies on the promises of the other nodes, so all need the same settings. */
    uint64_t promise_ns = o->lease_reads ? o->election_timeout_ns : 0;
    if (hello->promise_ns != promise_ns && (hello->promise_ns == 0 || promise_ns == 0))
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has raft.lease_reads %s, the other node has not; give all nodes the same and restart them all",
            hello->name, hello->promise_ns != 0 ? "on" : "off");
    if (hello->promise_ns != promise_ns)
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has an election timeout of %llu ms, the other node has not; with raft.lease_reads give all "
            "nodes the same and restart them all",
            hello->name, (unsigned long long)(hello->promise_ns / NODE_MS));
    /* one side has no cluster yet: birth decides */
    if (node->identity.state != IDENTITY_COMPLETE || hello->cluster_id == 0) return 0;
    if (hello->cluster_id != node_cluster_id(node))
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s belongs to cluster %016llx, the other node does not; one of them has a foreign directory, "
            "or one from before a restore or recover: empty it, and member add",
            hello->name, (unsigned long long)hello->cluster_id);
    return 0;
}

/* Note that this slot's member runs at its address, even if another member was dialled there. */
static void said_hello(struct node *node, unsigned peer)
{
    struct node_members *m = &node->members;
    uint64_t before = m->slots[peer].hello_number;
    m->slots[peer].hello_number = ++m->hello_count;
    for (unsigned other = 0; other < RAFT_MEMBERS_MAX; other++)
        if (other != peer && m->slots[other].kind == NODE_SLOT_MEMBER && m->slots[other].hello_number >= before &&
            strcmp(node->options.members[other].peer, node->options.members[peer].peer) == 0)
            m->slots_due = true; /* two members share the address: choose again which to dial */
}

static unsigned slot_named(const struct node *node, enum node_slot_kind kind, const char *name)
{
    unsigned peer = 0;
    while (peer < RAFT_MEMBERS_MAX && (peer == node->options.self || node->members.slots[peer].kind != kind ||
                                       strcmp(node->options.members[peer].name, name) != 0))
        peer++;
    return peer;
}

/* The slot of the node that said hello on an accepted connection. Before birth no ids are known, so the name counts. */
static unsigned slot_of_hello(const struct node *node, const struct transport_hello *hello)
{
    unsigned peer = node_slot_of(node, hello->member_id);
    if (peer != RAFT_MEMBERS_MAX || node->identity.state == IDENTITY_COMPLETE) return peer;
    return slot_named(node, NODE_SLOT_LISTED, hello->name);
}

/* Refuse a node that has no cluster yet and whose id was never admitted. The reason tells its operator what to do. */
static int refuse_fresh(struct node *node, const struct transport_hello *hello, char *reason)
{
    const char *name = hello->name;
    if (slot_named(node, NODE_SLOT_JOINING, name) != RAFT_MEMBERS_MAX)
        return refuse_hello(node, reason, LOCKSTEP_EUNAVAILABLE,
                            "%s is being asked at the address that was given for it", name);
    if (slot_named(node, NODE_SLOT_MEMBER, name) != RAFT_MEMBERS_MAX)
        return refuse_hello(node, reason, LOCKSTEP_EEXIST, "%s is a member of cluster \"%s\" with another directory",
                            name, hello->cluster);
    return refuse_hello(node, reason, LOCKSTEP_ENOTFOUND,
                        "%s is no member of cluster \"%s\"; admit it: lockstep member add %s --client HOST:PORT --peer "
                        "HOST:PORT",
                        name, hello->cluster, name);
}

/* Handle a hello from an unknown node. The node gets a slot if it belongs to a cluster while this node waits to be
 * admitted, or if its configuration is newer than all that this node has: otherwise this node could never catch up. */
static int welcome_guest(struct node *node, unsigned *peer, const struct transport_hello *hello, char *reason)
{
    bool complete = node->identity.state == IDENTITY_COMPLETE;
    const struct node_members *m = &node->members;
    if (complete && hello->cluster_id == 0) return refuse_fresh(node, hello, reason);
    if (hello->cluster_id == 0)
        return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                            "%s is not in the other node's configuration file; give all nodes the same file",
                            hello->name);
    if (complete && hello->configuration_index <= node_configuration_known(node)->index) {
        if (names(node, node_configuration_known(node), hello->member_id))
            return refuse_hello(node, reason, LOCKSTEP_EUNAVAILABLE, "%s is being admitted", hello->name);
        if (hello->configuration_index < m->configurations[0].index)
            return refuse_hello(node, reason, LOCKSTEP_EGONE,
                                "%s (member %016llx) was removed from cluster \"%s\"; its directory is of no more use",
                                hello->name, (unsigned long long)hello->member_id, hello->cluster);
        return refuse_hello(node, reason, LOCKSTEP_EUNAVAILABLE, "%s is not known to the other node yet", hello->name);
    }
    *peer = node_slot_take(node, NODE_SLOT_GUEST, hello->name, "", hello->address);
    if (*peer == RAFT_MEMBERS_MAX)
        return refuse_hello(node, reason, LOCKSTEP_EFULL, "there is no room for %s: the other node knows %d others",
                            hello->name, RAFT_MEMBERS_MAX - 1);
    node->slot_id[*peer] = hello->member_id;
    node->members.slots[*peer].guest_index = hello->configuration_index;
    node->members.slots[*peer].said_cluster_id = hello->cluster_id;
    return 0;
}

bool node_slot_is_proven(const struct node *node, unsigned peer)
{
    return node->identity.state == IDENTITY_COMPLETE &&
           node->members.slots[peer].said_cluster_id == node_cluster_id(node);
}

/* Check a member's start number against the newest known one. Only a hello from the member's own address changes the
 * known number; otherwise any node could use the member's name to make the others refuse the member. A member that
 * runs in an older copy of its directory finds that out itself, from the answers to its hello (node_self_known). */
static int start_check(struct node *node, unsigned number, const struct transport_hello *hello, bool dialled,
                       char *reason)
{
    uint64_t seen = node->boot_seen[number];
    struct transport_peer_status peer;
    if (hello->boot == 0 || hello->boot == seen) return 0; /* 0: the node has no log yet and promises nothing */
    if (boot_counter(hello->boot) <= boot_counter(seen))
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s runs in an older copy of its directory: it says start %llu, and another start %llu was met",
            hello->name, (unsigned long long)boot_counter(hello->boot), (unsigned long long)boot_counter(seen));
    if (dialled) {
        node->boot_seen[number] = hello->boot;
        return 0;
    }
    node->transport->ops->peer_status(node->transport, number, &peer);
    if (!peer.connected_out || seen == 0) return 0;
    return refuse_hello(
        node, reason, LOCKSTEP_EUNAVAILABLE,
        "%s is connected with its start %llu, and says hello with start %llu: the former has just ended, or one "
        "of the two runs in a copy of the directory",
        hello->name, (unsigned long long)boot_counter(seen), (unsigned long long)boot_counter(hello->boot));
}

int node_hello_check(void *context, unsigned *peer, const struct transport_hello *hello,
                     char reason[TRANSPORT_REASON_BYTES_MAX])
{
    struct node *node = context;
    const struct node_options *o = &node->options;
    bool dialled = *peer != RAFT_MEMBERS_MAX; /* we dialled the address that the configuration or the operator gave */
    node_birth_hello(node, hello);
    int rc = check_alike(node, hello, reason);
    if (rc != 0) return rc;
    if (!dialled) *peer = slot_of_hello(node, hello);
    if (*peer == RAFT_MEMBERS_MAX || *peer == o->self) {
        if (strcmp(hello->name, o->members[o->self].name) == 0 && hello->cluster_id == 0 &&
            node->identity.state != IDENTITY_COMPLETE)
            return refuse_hello(node, reason, LOCKSTEP_EFOREIGN,
                                "two nodes call themselves %s; start each with its own --node", hello->name);
        *peer = RAFT_MEMBERS_MAX;
        return welcome_guest(node, peer, hello, reason);
    }
    struct node_slot *s = &node->members.slots[*peer];
    if (!dialled && hello->cluster_id == 0 && node_slot_is_proven(node, *peer))
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has lost its record of the cluster: its directory is an old copy, or another node has its id",
            hello->name);
    if (dialled && s->kind == NODE_SLOT_JOINING) node->slot_id[*peer] = hello->member_id;
    raft_member known = node->slot_id[*peer];
    unsigned there = node_slot_of(node, hello->member_id);
    if (dialled) {
        s->hello_cluster_id = hello->cluster_id;
        s->ring_bytes = hello->ring_bytes;
        if (there != RAFT_MEMBERS_MAX) said_hello(node, there);
    }
    bool is_judged = known != 0 && hello->cluster_id != 0 && node->identity.state == IDENTITY_COMPLETE;
    if (is_judged && hello->member_id != known)
        return refuse_hello(
            node, reason, LOCKSTEP_EFOREIGN,
            "%s has the directory of member %016llx, the cluster knows it as %016llx; start it with its "
            "own directory, or with an empty one and run member replace",
            hello->name, (unsigned long long)hello->member_id, (unsigned long long)known);
    if (is_judged) rc = start_check(node, *peer, hello, dialled, reason);
    if (rc == 0 && is_judged) {
        memcpy(s->said_client, hello->client, sizeof s->said_client);
        memcpy(s->said_peer, hello->address, sizeof s->said_peer);
    }
    if (rc != 0 || dialled) return rc;
    /* A refused hello changes nothing above: an earlier connection may still be the real member's. */
    s->said_cluster_id = hello->cluster_id;
    if (there != RAFT_MEMBERS_MAX) said_hello(node, there);
    return 0;
}

void node_peer_known(void *context, const struct transport_hello *hello, struct transport_known *ret)
{
    struct node *node = context;
    unsigned peer = node_slot_of(node, hello->member_id);
    if (peer == RAFT_MEMBERS_MAX || node->identity.state != IDENTITY_COMPLETE ||
        hello->cluster_id != node_cluster_id(node))
        return;
    *ret = (struct transport_known){.boot = node->boot_seen[peer],
                                    .index = node->acked[peer],
                                    .term = node->acked_term[peer],
                                    .from = node->identity.member_id};
}

int node_self_known(void *context, const struct transport_known *known, char reason[TRANSPORT_REASON_BYTES_MAX])
{
    struct node *node = context;
    if (!atomic_load_explicit(&node->born, memory_order_relaxed)) return 0; /* this node promises nothing yet */
    bool knows_start = known->boot == 0 || storage_knows_start(node->storage, known->boot);
    raft_term term = raft_term_at(node->raft, known->index); /* 0 on either side: compacted, so committed */
    bool has_block =
        known->index <= raft_last_index(node->raft) && (term == known->term || term == 0 || known->term == 0);
    if (knows_start && has_block) return 0;
    if (!knows_start)
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: this member was started with another one since (start %llu)",
                 (unsigned long long)boot_counter(known->boot));
    else
        snprintf(reason, TRANSPORT_REASON_BYTES_MAX,
                 "this directory is an older copy: it lacks block %llu of term %llu, which this member held",
                 (unsigned long long)known->index, (unsigned long long)known->term);
    if (node->failed == 0) node_log(node, NODE_LOG_WARN, "%s", reason);
    /* An old copy may not know a newer member. So this process ends whoever reports the newer start or block, but the
     * directory is given up for good only if a known member reports it. */
    storage_disown(node->storage, node_slot_of(node, known->from) != RAFT_MEMBERS_MAX);
    return LOCKSTEP_ECORRUPT;
}

void node_transport_hello(const struct node *node, struct transport_hello *ret)
{
    const struct node_options *o = &node->options;
    *ret = (struct transport_hello){
        .protocol = NODE_PROTOCOL,
        .format = STORAGE_FORMAT,
        .feature_level = NODE_FEATURE_LEVEL,
        .level = (uint32_t)o->level,
        .cluster_id = node_cluster_id(node),
        .member_id = node->identity.member_id,
        .boot = node->boot,
        .promise_ns = o->lease_reads ? o->election_timeout_ns : 0,
        .ring_bytes = o->ring_bytes,
    };
    const struct storage_configuration *committed = &node->identity.joined;
    if (node->members.count > 0 && !configuration_is_newer(committed, &node->members.configurations[0]))
        committed = &node->members.configurations[0];
    ret->configuration_index = committed->index;
    snprintf(ret->cluster, sizeof ret->cluster, "%s", o->cluster);
    snprintf(ret->name, sizeof ret->name, "%s", o->members[o->self].name);
    snprintf(ret->machine, sizeof ret->machine, "%s", o->plugin->name);
    snprintf(ret->machine_version, sizeof ret->machine_version, "%s", o->plugin->version);
    snprintf(ret->address, sizeof ret->address, "%s", node->members.slots[o->self].said_peer);
    snprintf(ret->client, sizeof ret->client, "%s", node->members.slots[o->self].said_client);
}

/* --- status -------------------------------------------------------------------------------------------------- */

__attribute__((format(printf, 2, 3))) static void warn(struct node_status *ret, const char *format, ...)
{
    if (ret->warning_count == sizeof ret->warnings / sizeof ret->warnings[0]) return;
    va_list args;
    va_start(args, format);
    vsnprintf(ret->warnings[ret->warning_count++], sizeof ret->warnings[0], format, args);
    va_end(args);
}

/* Warn where the configuration file, or a member itself, contradicts the log. The log counts. */
static void warn_of_differences(const struct node *node, struct node_status *ret)
{
    const struct configuration *known = &node_configuration_known(node)->configuration;
    for (uint32_t i = 0; i < known->member_count; i++) {
        const struct configuration_member *m = &known->members[i];
        unsigned peer = node_slot_of(node, m->id);
        char move[NODE_WHY_BYTES_MAX];
        uint32_t k = 0;
        if (peer != RAFT_MEMBERS_MAX && advise_move(node, peer, move, sizeof move)) {
            warn(ret, "%s", move);
            continue;
        }
        while (k < node->listed_count && strcmp(node->listed[k].name, m->name) != 0) k++;
        if (k == node->listed_count)
            warn(ret, "member %.63s is not in the configuration file", m->name);
        else if (strcmp(node->listed[k].peer, m->peer) != 0)
            warn(ret, "the file says that %.63s has peer address %.80s, the cluster says %.80s", m->name,
                 node->listed[k].peer, m->peer);
        else if (strcmp(node->listed[k].client, m->client) != 0)
            warn(ret, "the file says that %.63s has client address %.80s, the cluster says %.80s", m->name,
                 node->listed[k].client, m->client);
    }
    for (uint32_t k = 0; k < node->listed_count; k++) {
        uint32_t i = 0;
        while (i < known->member_count && strcmp(known->members[i].name, node->listed[k].name) != 0) i++;
        if (i == known->member_count)
            warn(ret, "%.63s is in the configuration file, but no member of the cluster", node->listed[k].name);
    }
}

/* M8: warn if log time is far ahead of this host's clock. Log time leaps forward to a leader's wall clock and never
 * goes back. */
static void warn_of_log_time(struct node *node, struct node_status *ret)
{
    uint64_t wall_ns = node->env.wall_ns(node->env.context), log_ns = ring_last(node->ring).time_ns;
    if (log_ns <= wall_ns + NODE_LOG_AHEAD_NS) return;
    warn(ret,
         "log time is %llu s ahead of this host's clock: this clock is behind, or a leader's was ahead; set the clocks "
         "of all hosts; log time never goes back, it runs a tenth slower until it is right",
         (unsigned long long)((log_ns - wall_ns) / (1000 * NODE_MS)));
}

/* Add what only the leader knows about a peer. */
static void peer_status(struct node_status *ret, unsigned number, uint32_t peer)
{
    ret->members[number].match = ret->raft.peers[peer].match;
    if (ret->raft.peers[peer].state != RAFT_PROGRESS_SNAPSHOT || ret->members[number].note[0] != 0) return;
    snprintf(
        ret->members[number].note, sizeof ret->members[number].note,
        "is behind the log, which begins at block %llu: it is brought the snapshot of block %llu, %llu of %llu bytes",
        (unsigned long long)ret->raft.base_index + 1, (unsigned long long)ret->raft.peers[peer].install_index,
        (unsigned long long)ret->raft.peers[peer].install_offset,
        (unsigned long long)ret->raft.peers[peer].install_bytes);
}

/* Whether this node is connected to a majority of the voters: of those after the running change if `after`, else of
 * those before. */
static bool hears_majority(const struct node *node, const struct configuration *c, bool after)
{
    unsigned voters = 0, heard = 0;
    for (uint32_t i = 0; i < c->member_count; i++) {
        struct transport_peer_status peer = {0};
        uint8_t role = c->members[i].role;
        bool votes =
            role == CONFIGURATION_VOTER ||
            (after ? role == CONFIGURATION_INCOMING : role == CONFIGURATION_OUTGOING || role == CONFIGURATION_LEAVING);
        if (!votes) continue;
        voters++;
        unsigned number = node_slot_of(node, c->members[i].id);
        bool self = c->members[i].id == node->identity.member_id;
        if (!self && number < RAFT_MEMBERS_MAX) node->transport->ops->peer_status(node->transport, number, &peer);
        heard += self || (peer.connected_in && peer.connected_out && peer.member_id == c->members[i].id);
    }
    return heard > voters / 2;
}

int node_recover_check(const struct node *node, char *why, size_t why_room)
{
    const struct node_options *o = &node->options;
    if (!atomic_load_explicit(&node->born, memory_order_relaxed) || node->members.removed || node->failed != 0) {
        snprintf(why, why_room, "%s is no member that runs: recover another one", o->members[o->self].name);
        return LOCKSTEP_EINVAL;
    }
    if (node->heal.index != 0) {
        snprintf(why, why_room, "%s; recover when that is done", node->heal.why);
        return LOCKSTEP_EINVAL;
    }
    const struct configuration *c = &node_configuration(node)->configuration;
    unsigned leader = node_leader(node);
    if (leader < RAFT_MEMBERS_MAX) {
        snprintf(why, why_room, "the cluster has a leader, %s: nothing is lost", o->members[leader].name);
        return LOCKSTEP_EINVAL;
    }
    if (hears_majority(node, c, false) && hears_majority(node, c, true)) {
        snprintf(why, why_room,
                 "%s is connected to a majority of the voters: they will choose a leader, nothing is lost",
                 o->members[o->self].name);
        return LOCKSTEP_EINVAL;
    }
    return 0;
}

void node_members_status(struct node *node, struct node_status *ret)
{
    const struct node_options *o = &node->options;
    const struct storage_configuration *newest = node_configuration(node);
    for (unsigned number = 0; number < RAFT_MEMBERS_MAX; number++) {
        struct transport_peer_status peer;
        if (o->members[number].name[0] == 0) continue;
        ret->members[number].id = node->slot_id[number];
        ret->members[number].joining = node->members.slots[number].kind == NODE_SLOT_JOINING;
        const struct configuration_member *member =
            newest != NULL && node->slot_id[number] != 0
                ? configuration_find(&newest->configuration, node->slot_id[number])
                : NULL;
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
        node->transport->ops->peer_status(node->transport, number, &peer);
        ret->members[number].connected = peer.connected_in && peer.connected_out;
        ret->members[number].shared_memory = peer.shared_memory;
        ret->members[number].lag_bytes = peer.lag_bytes;
        ret->members[number].lapped = peer.lapped;
        ret->members[number].bells = peer.bells;
        ret->members[number].bells_spared = peer.bells_spared;
        if (node->members.slots[number].far_term > ret->raft.term) /* R12 */
            snprintf(ret->members[number].note, sizeof ret->members[number].note,
                     "a message in its name was refused: its term %llu is too far above this node's",
                     (unsigned long long)node->members.slots[number].far_term);
        else
            snprintf(ret->members[number].note, sizeof ret->members[number].note, "%s", peer.reason);
        for (uint32_t i = 0; i < ret->raft.peer_count; i++)
            if (ret->raft.peers[i].id == node->slot_id[number]) peer_status(ret, number, i);
    }
    if (node->transport->ops->observers != NULL) node->transport->ops->observers(node->transport, &ret->observers);
    if (node->birth.waits[0] != 0) warn(ret, "%s", node->birth.waits);
    if (node->repair.opening) warn(ret, "%s", node->repair.why);
    if (node->disk.why[0] != 0) warn(ret, "%s", node->disk.why);
    if (node->heal.why[0] != 0) warn(ret, "%s", node->heal.why);
    if (ret->born) warn_of_log_time(node, ret);
    char why[TRANSPORT_REASON_BYTES_MAX];
    if (ret->born && node_limits_why(node, why)) warn(ret, "%s", why);
    if (newest == NULL) return;
    ret->configuration_index = newest->index;
    ret->joint = configuration_is_joint(&newest->configuration);
    snprintf(ret->change, sizeof ret->change, "%.255s", node->change.progress);
    warn_of_differences(node, ret);
}
