/* SPDX-License-Identifier: Apache-2.0 */
/* restarts.c - durability "memory": a node that lost its data takes its own place again as a new member, without an
 * operator.
 * A node has lost its data when its host went down without a clean stop of the node, because this level flushes
 * nothing. The same is true when its data directory is gone, for example because the directory was in memory (tmpfs)
 * and the host was restarted.
 * Thread: loop. Owns nothing. The next step follows from the configuration and from the nodes that are connected, so
 * a new leader continues where the previous one stopped.
 *
 *   the node    deletes nothing. It draws a new member id, which it keeps in memory only, and asks the other members
 *               with this id. When a committed configuration names the id, the node stores it and then removes the old
 *               files (become_complete() in bootstrap.c, storage/directory/forget.h). Until then every start begins here again.
 *   the leader  acts when a member is not heard:
 *               - A node without a record of the cluster asks under the member's name. Then the leader replaces the
 *                 member: it adds the node as a learner first, and one joint configuration makes the learner a voter
 *                 and removes the old member (change.c).
 *               - The same happens, but a learner with this name exists and is not heard either, because the node has
 *                 drawn a third id since. Then the leader removes that learner first.
 *               - A learner with the member's name is heard, because another leader began the replacement. Then this
 *                 leader continues it.
 *
 * Why this is safe: the old id never sends a message again, so it counts as a voter that is gone. The new id gets a
 * vote only by a configuration that a majority of the old voters committed. Without that majority nothing happens,
 * and every directory stays as it is. So `lockstep recover` can still begin with the best one. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "server/node/membership/membership.h"

#define NODE_RESTARTS_NS (60000 * NODE_MS) /* for one attempt to replace a member that lost its data */

/* The id of a node that is connected under this member's name, but has another id and no record of the cluster. 0 =
 * there is no such node. */
static raft_member restart_newcomer(const struct membership *membership, unsigned number)
{
    struct transport_peer_status peer;
    const struct node_peer *s = node_peer_at(&membership->replication, number);
    /* A peer that is being admitted has the id of its last handshake. The change knows the learner's id. */
    raft_member known = s->kind == NODE_PEER_JOINING ? node_change_member(membership)
                                                     : node_peer_at(&membership->replication, number)->id;
    if (number == membership->options.self || s->handshake_cluster_id != 0) return 0;
    if (s->kind != NODE_PEER_MEMBER && s->kind != NODE_PEER_JOINING) return 0;
    membership->transport->ops->peer_status(membership->transport, number, &peer);
    bool other = peer.member_id != 0 && peer.member_id != known;
    return other && (peer.connected_in || peer.connected_out) ? peer.member_id : 0;
}

void node_restarts_begin(struct membership *membership, const struct storage_configuration *stored)
{
    struct identity next = {.member_id = membership->env.random(membership->env.context), .state = IDENTITY_FRESH};
    memcpy(next.name, membership->identity.name, sizeof next.name);
    node_log(
        membership, NODE_LOG_WARN,
        "the host went down without a clean stop of this node, so the last of its log may be missing in %s: nothing is "
        "deleted there before the cluster has admitted this node as a new member: member=%016" PRIx64
        " before=%016" PRIx64,
        membership->options.data_directory, next.member_id, membership->identity.member_id);
    node_peers_remember(&membership->replication,
                        &(struct storage_configuration){.configuration = membership->identity.bootstrap.configuration});
    node_peers_remember(&membership->replication, &membership->identity.joined);
    node_peers_remember(&membership->replication, stored);
    node_bootstrap_again(membership, &next);
}

static bool restart_is_heard(const struct raft_status *status, raft_member id)
{
    for (uint32_t i = 0; i < status->peer_count; i++)
        if (status->peers[i].id == id) return status->peers[i].recently_active;
    return true; /* this node itself */
}

/* Whether a node without a record of the cluster asks under this name. */
static bool restart_is_asked(const struct membership *membership, const char *name)
{
    unsigned peer = 0;
    while (peer < RAFT_MEMBERS_MAX &&
           (strcmp(membership->options.members[peer].name, name) != 0 || restart_newcomer(membership, peer) == 0))
        peer++;
    return peer < RAFT_MEMBERS_MAX;
}

/* The other member with the same name; NULL = there is none. */
static const struct configuration_member *restart_namesake(const struct configuration *c,
                                                           const struct configuration_member *m)
{
    for (uint32_t i = 0; i < c->member_count; i++)
        if (&c->members[i] != m && strcmp(c->members[i].name, m->name) == 0) return &c->members[i];
    return NULL;
}

static void restart_replace(struct membership *membership, const struct configuration_member *old)
{
    struct node_change_request request = {.kind = NODE_CHANGE_REPLACE, .timeout_ns = NODE_RESTARTS_NS};
    snprintf(request.name, sizeof request.name, "%s", old->name);
    snprintf(request.old_name, sizeof request.old_name, "%016" PRIx64, old->id);
    if (node_change_own(membership, &request))
        node_log(membership, NODE_LOG_INFO,
                 "%s lost what it held: it takes its own place as a new member: before=%016" PRIx64, old->name,
                 old->id);
}

static void restart_drop(struct membership *membership, const struct configuration_member *learner)
{
    struct node_change_request request = {.kind = NODE_CHANGE_REMOVE, .timeout_ns = NODE_RESTARTS_NS};
    snprintf(request.name, sizeof request.name, "%016" PRIx64, learner->id);
    (void)node_change_own(membership, &request);
}

void node_restarts_look(struct membership *membership)
{
    struct raft_status status;
    bool operational = node_is_operational(membership);
    if (!operational || membership->options.level != DURABILITY_LEVEL_MEMORY || !raft_is_leader(membership->raft))
        return;
    const struct storage_configuration *newest = node_configuration(&membership->replication);
    const struct configuration *c = &newest->configuration;
    raft_status_read(membership->raft, &status);
    if (newest->index > status.commit || configuration_is_joint(c)) return;
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i], *other = restart_namesake(c, m);
        if (restart_is_heard(&status, m->id)) continue;
        bool other_heard = other != NULL && restart_is_heard(&status, other->id);
        if (!other_heard && !restart_is_asked(membership, m->name)) continue;
        if (other == NULL || (other_heard && other->role == CONFIGURATION_LEARNER)) {
            restart_replace(membership, m);
        } else {
            const struct configuration_member *gone = m->role == CONFIGURATION_LEARNER ? m : other;
            if (node_change_member(membership) == m->id || node_change_member(membership) == other->id)
                node_change_own_end(membership, "it lost what it held once more");
            restart_drop(membership, gone);
        }
        return; /* one change at a time */
    }
}
