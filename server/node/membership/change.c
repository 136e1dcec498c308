/* SPDX-License-Identifier: Apache-2.0 */
/* change.c - the leader adds, promotes, removes, replaces and moves members, one change at a time.
 * Thread: loop. Owns: the running change.
 *
 *   add      DIAL ─> LEARN ─> CATCH_UP ─> VOTE ─> done        DIAL      connect to the new node and read its handshake; nothing
 *   promote                   CATCH_UP ─> VOTE ─> done                  is appended unless the node is fresh and alike (I2, R11)
 *   replace  DIAL ─> LEARN ─> CATCH_UP ─> VOTE ─> done        LEARN     append its id as a learner (T36)
 *   remove                                VOTE ─> done        CATCH_UP  send it the log until the core says that it caught up
 *   move                                  MOVE ─> done        VOTE      change the voters in one joint configuration
 *                                                             MOVE      keep the members, change the addresses of one
 *
 *   - Every step is a configuration in the log, and the log shows how far the change got. An operator who repeats the request,
 *     at this leader or at the next, continues the change; a request for what is already true changes nothing.
 *   - The core decides which configuration may follow which, whether a member lags, and whether a quorum would be lost.
 *     Every leader ends a joint configuration that it finds, also when an earlier leader's change began it.
 *   - A silent voter is removed only by force, and never if this leader hears too few of the remaining voters.
 *   - A member that answers at its peer address is moved only to the address in its own configuration file: a typing error
 *     would disconnect the member. A member that does not answer has no connection to lose, and may be moved again. */
#include "server/node/membership/change.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"
#include "server/node/replication/configurations.h"
#include "server/node/replication/peers.h"
#include "server/node/requests/proposals.h"

#define NODE_CHANGE_DIAL_NS    (5000 * NODE_MS)
#define NODE_CHANGE_LOOK_NS    (20 * NODE_MS)
#define NODE_RESTARTS_AGAIN_NS (1000 * NODE_MS) /* pause before the next attempt */

enum change_step { CHANGE_NONE, CHANGE_DIAL, CHANGE_LEARN, CHANGE_CATCH_UP, CHANGE_VOTE, CHANGE_MOVE };

/* The change of members that this leader carries out. */
struct node_change {
    bool begins; /* the change was requested after the last turn, and begins in the next one */
    bool is_own; /* restarts.c requested the change, so no caller waits for the result */
    enum change_step step;
    struct node_change_request request;
    uint64_t tag;
    /* Another call asks for the same change: the first caller gets an error, the new one the result. */
    bool superseded;
    uint64_t superseded_tag;
    raft_member id, old_id; /* the member that is added or changed, and the member that is removed; 0 = none */
    bool votes;             /* member `id` becomes a voter; decided in the step VOTE */
    unsigned peer;          /* the number of the JOINING peer; RAFT_MEMBERS_MAX = none */
    uint64_t dial_deadline_ns, hear_deadline_ns, deadline_ns;
    uint64_t own_again_ns;  /* restarts.c may not begin another change before then */
    raft_index waits_index; /* index of the configuration that the current step appended; 0 = none yet */
    char progress[NODE_WHY_BYTES_MAX];
};

/* --- proposing ----------------------------------------------------------------------------------------------- */

/* Build the configuration to append. Ids and roles come from the core's plan; names and addresses come from `target`,
 * and for members that leave, from `now`. */
static void change_configuration_make(const struct raft_configuration *plan, const struct configuration *target,
                                      const struct configuration *now, struct configuration *ret)
{
    *ret = *target;
    ret->member_count = plan->count;
    for (uint32_t i = 0; i < plan->count; i++) {
        const struct configuration_member *member = configuration_find(target, plan->members[i].id);
        if (member == NULL) member = configuration_find(now, plan->members[i].id);
        lk_assert(member != NULL);
        ret->members[i] = *member;
        ret->members[i].role = plan->members[i].role;
    }
    configuration_removed_update(ret, now);
}

/* End a joint configuration once it is committed, whichever leader began it. */
void node_joint_step(struct node *node)
{
    const struct storage_configuration *newest = node_configuration(node);
    struct raft_configuration joint, plan;
    struct configuration next;
    if (!node->effects.leave_joint || !raft_is_leader(node->raft)) return;
    if (newest->index > raft_commit_index(node->raft) || !configuration_is_joint(&newest->configuration)) return;
    node_configuration_core(&newest->configuration, &joint);
    raft_configuration_leave(&joint, &plan);
    change_configuration_make(&plan, &newest->configuration, &newest->configuration, &next);
    /* no space: the next turn tries again */
    if (node_proposals_clear(node) == 0) (void)node_propose_configuration(node, &next);
}

/* --- the change that runs ------------------------------------------------------------------------------------ */

__attribute__((format(printf, 3, 4))) static void change_end(struct node *node, int error, const char *format, ...)
{
    struct node_change *c = node->change;
    struct node_change_result result = {.error = error, .id = c->id, .index = node_configuration(node)->index};
    va_list args;
    va_start(args, format);
    vsnprintf(result.why, sizeof result.why, format, args);
    va_end(args);
    node_peer_release(node, c->peer);
    c->step = CHANGE_NONE;
    c->progress[0] = 0;
    node->changed = true;
    if (error != 0) node_log(node, NODE_LOG_WARN, "member change ends: name=%s: %s", c->request.name, result.why);
    if (!c->is_own)
        node->owner.member_changed(node->owner.context, c->tag, &result);
    else if (error != 0)
        c->own_again_ns = node->now_ns + NODE_RESTARTS_AGAIN_NS;
    c->is_own = false;
}

__attribute__((format(printf, 2, 3))) static void change_progress(struct node *node, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(node->change->progress, sizeof node->change->progress, format, args);
    va_end(args);
}

static void change_step_to(struct node *node, enum change_step step)
{
    node->change->step = step;
    node->change->waits_index = 0;
}

/* The member's name for messages; the name in the request if the configuration lacks the member. */
static const char *name_of(const struct node *node, raft_member id)
{
    const struct configuration_member *m = configuration_find(&node_configuration(node)->configuration, id);
    return m != NULL ? m->name : node->change->request.name;
}

/* Ask the core whether `target` may come next, and append the core's plan. True: appended; waits_index is the index of
 * its entry. */
static bool change_propose(struct node *node, const struct configuration *target)
{
    struct node_change *c = node->change;
    struct raft_configuration wanted, plan;
    raft_member about;
    const struct configuration *now = &node_configuration(node)->configuration;
    /* Seal the open entry first: no entry may come between the plan and the configuration. */
    int rc = node_proposals_clear(node);
    if (rc != 0) return false;
    node_configuration_core(target, &wanted);
    enum raft_change may = raft_change_plan(node->raft, &wanted, false, &plan, &about);
    /* the core knows no addresses, so a move looks unchanged to it */
    if (may == RAFT_CHANGE_SAME && c->step == CHANGE_MOVE) {
        plan = wanted;
        may = RAFT_CHANGE_MAY;
    }
    switch (may) {
    case RAFT_CHANGE_MAY: {
        struct configuration next;
        change_configuration_make(&plan, target, now, &next);
        if (node_propose_configuration(node, &next) != 0) return false;
        c->waits_index = node_configuration(node)->index;
        return true;
    }
    case RAFT_CHANGE_NOT_LEADER: return false; /* node_change_step() ends the change */
    case RAFT_CHANGE_NOT_YET: change_progress(node, "this leader is not ready yet"); return false;
    case RAFT_CHANGE_RUNS: change_progress(node, "another change is being finished"); return false;
    case RAFT_CHANGE_SAME: change_end(node, 0, "it is so already"); return false;
    case RAFT_CHANGE_NO_LEARNER:
    case RAFT_CHANGE_INVALID:
        change_end(node, LOCKSTEP_EINVAL, "no such configuration is possible: at least one voter, at most %d members",
                   RAFT_MEMBERS_MAX);
        return false;
    case RAFT_CHANGE_LAGS: return false; /* catch_up_turn() reports the progress */
    case RAFT_CHANGE_LOSES_QUORUM:
        change_progress(node, "%s is not heard", name_of(node, about));
        if (node->now_ns < c->hear_deadline_ns) return false; /* a new leader needs time to hear the members */
        change_end(node, LOCKSTEP_EINVAL,
                   "the quorum would be lost: %s is not heard, and without it too few voters would be left to commit "
                   "anything; "
                   "start it first",
                   name_of(node, about));
        return false;
    }
    lk_unreachable();
}

/* --- finding members ------------------------------------------------------------------------------------------- */

/* The member other than `except` that already uses the name or an address of the requested node. NULL: none. */
static const struct configuration_member *find_taken(const struct configuration *c,
                                                     const struct node_change_request *request, raft_member except)
{
    for (uint32_t i = 0; i < c->member_count; i++) {
        const struct configuration_member *m = &c->members[i];
        if (m->id == except) continue;
        if (strcmp(m->name, request->name) == 0 || strcmp(m->peer, request->peer) == 0 ||
            strcmp(m->client, request->client) == 0)
            return m;
    }
    return NULL;
}

static bool is_there(const struct configuration_member *m, const struct node_change_request *request)
{
    return (request->peer[0] == 0 || strcmp(m->peer, request->peer) == 0) &&
           (request->client[0] == 0 || strcmp(m->client, request->client) == 0);
}

static bool is_as_asked(const struct configuration_member *m, const struct node_change_request *request)
{
    return strcmp(m->name, request->name) == 0 && is_there(m, request);
}

static bool stays_learner(const struct node_change_request *request)
{
    return request->kind == NODE_CHANGE_ADD && request->learner;
}

/* --- the steps ----------------------------------------------------------------------------------------------- */

static void begin_dial(struct node *node)
{
    struct node_change *c = node->change;
    const struct node_change_request *r = &c->request;
    if (node_configuration(node)->configuration.member_count == RAFT_MEMBERS_MAX) {
        change_end(node, LOCKSTEP_EINVAL, "the cluster has %d members, which is as many as it can have",
                   RAFT_MEMBERS_MAX);
        return;
    }
    c->peer = node_peer_take(node, NODE_PEER_JOINING, r->name, r->client, r->peer);
    if (c->peer == RAFT_MEMBERS_MAX) {
        change_end(node, LOCKSTEP_EINVAL, "%s cannot be dialled at %s: not HOST:PORT, or no space for one more",
                   r->name, r->peer);
        return;
    }
    node_peers_update(node); /* stop dialling other members at this address meanwhile */
    c->dial_deadline_ns = node->now_ns + NODE_CHANGE_DIAL_NS;
    change_step_to(node, CHANGE_DIAL);
}

/* Wait until the new node is connected in both directions. Both sides have then accepted the handshake: cluster, versions,
 * machine and durability level agree. */
static void dial_turn(struct node *node)
{
    struct node_change *c = node->change;
    const struct configuration *now = &node_configuration(node)->configuration;
    struct transport_peer_status peer;
    node->transport->ops->peer_status(node->transport, c->peer, &peer);
    int refused = peer.refused != 0 ? peer.refused : peer.refuses;
    if (refused == LOCKSTEP_EFOREIGN || refused == LOCKSTEP_EVERSION || refused == LOCKSTEP_EHANDSHAKE ||
        refused == LOCKSTEP_EDENIED) {
        change_end(node, LOCKSTEP_EINVAL, "%s cannot join: %s", c->request.name, peer.reason);
        return;
    }
    raft_member id = node_peer_at(node, c->peer)->id;
    if (peer.connected_out && node_peer_at(node, c->peer)->handshake_cluster_id != 0) { /* no need to dial back */
        c->id = id;
        /* If the new node has the old node's name, the old id may already be the replacement's: the request was
         * repeated, which is no error. If the names differ, the new node runs with the old node's directory. */
        bool is_old = id == c->old_id && strcmp(c->request.old_name, c->request.name) != 0;
        if (is_old)
            change_end(node, LOCKSTEP_EINVAL,
                       "%s runs with the directory that is to go (%016" PRIx64
                       "), nothing was changed; to replace it, stop it, "
                       "give it an empty directory, start it and ask again",
                       c->request.name, id);
        else if (configuration_find(now, id) != NULL)
            change_end(node, 0, "it is a member already");
        else
            change_end(
                node, LOCKSTEP_EINVAL,
                "%s has a directory that was a member of this cluster before; give it an empty one: ids are never used "
                "again",
                c->request.name);
        return;
    }
    if (!peer.connected_out || !peer.connected_in || id == 0) {
        bool is_replaced = c->request.kind == NODE_CHANGE_REPLACE;
        change_progress(node, "dialling %s at %s%s: %s", c->request.name, c->request.peer,
                        is_replaced ? " (if it is elsewhere, give --client and --peer)" : "",
                        peer.reason[0] != 0 ? peer.reason : "waiting for it to dial back");
        if (node->now_ns < c->dial_deadline_ns) return;
        change_end(node, LOCKSTEP_EUNAVAILABLE, "%s", c->progress);
        return;
    }
    uint64_t ring_bytes = node_peer_at(node, c->peer)->ring_bytes;
    uint64_t needed = RING_PER_UNCOMMITTED * now->uncommitted_bytes_max; /* R10 */
    if (ring_bytes < needed) {
        change_end(
            node, LOCKSTEP_EINVAL,
            "%s has limits.ring = %s, and the members agreed on %s at least; set it there, start %s again, and ask "
            "again",
            c->request.name, text_write_bytes(ring_bytes).text, text_write_bytes(needed).text, c->request.name);
        return;
    }
    c->id = id;
    change_step_to(node, CHANGE_LEARN);
}

static void learn_turn(struct node *node)
{
    struct node_change *c = node->change;
    if (c->waits_index == 0) {
        struct configuration target = node_configuration(node)->configuration;
        if (configuration_is_joint(&target)) return; /* the leader ends the joint configuration first */
        struct configuration_member member = {
            .id = c->id, .role = CONFIGURATION_LEARNER, .priority = c->request.priority};
        snprintf(member.name, sizeof member.name, "%s", c->request.name);
        snprintf(member.client, sizeof member.client, "%s", c->request.client);
        snprintf(member.peer, sizeof member.peer, "%s", c->request.peer);
        lk_assert(target.member_count < RAFT_MEMBERS_MAX);
        target.members[target.member_count++] = member;
        if (!change_propose(node, &target)) return;
    }
    change_progress(node, "admitting %s as a learner", c->request.name);
    if (node_configuration_committed(node)->index < c->waits_index) return;
    change_step_to(node, CHANGE_CATCH_UP);
}

/* The configuration that this change leads to. A node that replaces a learner remains a learner. */
static void vote_target(struct node *node, struct configuration *ret)
{
    struct node_change *c = node->change;
    const struct configuration *now = &node_configuration(node)->configuration;
    const struct configuration_member *old = configuration_find(now, c->old_id);
    c->votes = c->request.kind != NODE_CHANGE_REPLACE || (old != NULL && old->role == CONFIGURATION_VOTER);
    *ret = *now;
    ret->member_count = 0;
    for (uint32_t i = 0; i < now->member_count; i++) {
        struct configuration_member m = now->members[i];
        if (m.id == c->old_id) continue;
        if (m.id == c->id && c->votes) m.role = CONFIGURATION_VOTER;
        ret->members[ret->member_count++] = m;
    }
}

static bool change_peer_of(const struct node *node, raft_member id, struct raft_status *status, uint32_t *ret)
{
    raft_status_read(node->raft, status);
    for (*ret = 0; *ret < status->peer_count; (*ret)++)
        if (status->peers[*ret].id == id) return true;
    return false;
}

static void catch_up_turn(struct node *node)
{
    struct node_change *c = node->change;
    struct raft_status status;
    uint32_t at;
    if (!change_peer_of(node, c->id, &status, &at)) {
        change_end(node, LOCKSTEP_EINVAL, "%s was removed meanwhile", c->request.name);
        return;
    }
    if (status.peers[at].recently_active)
        change_progress(node, "%s catches up: it has log entry %" PRIu64 " of %" PRIu64, c->request.name,
                        status.peers[at].match, status.last_index);
    else
        change_progress(
            node,
            "%s is not heard: start it; if its directory is gone, it cannot come back: lockstep member remove "
            "%016" PRIx64,
            c->request.name, c->id);
    if (!status.peers[at].caught_up || !status.peers[at].recently_active) return;
    if (stays_learner(&c->request))
        change_end(node, 0, "done");
    else
        change_step_to(node, CHANGE_VOTE);
}

/* Whether the requested configuration is committed. This does not depend on who leads: a leader that removes itself
 * sees the commit after its leadership ended. */
static bool is_done(const struct node *node)
{
    const struct node_change *c = node->change;
    const struct storage_configuration *committed = node_configuration_committed(node);
    const struct configuration_member *member = configuration_find(&committed->configuration, c->id);
    if (c->waits_index == 0 || committed->index < c->waits_index) return false;
    if (c->step == CHANGE_MOVE) return member != NULL && is_there(member, &c->request);
    if (c->step != CHANGE_VOTE) return false;
    if (configuration_is_joint(&committed->configuration)) return false;
    if (configuration_find(&committed->configuration, c->old_id) != NULL) return false;
    return c->id == 0 || (member != NULL && (member->role == CONFIGURATION_VOTER || !c->votes));
}

/* Whether this leader does not hear the voter to be removed. The voter may be dead or slow, or the network may be partitioned. */
static bool voter_is_silent(const struct node *node, raft_member id)
{
    struct raft_status status;
    uint32_t at;
    return node->change->request.kind == NODE_CHANGE_REMOVE && id != node->identity.member_id &&
           change_peer_of(node, id, &status, &at) && status.peers[at].role == RAFT_VOTER &&
           !status.peers[at].recently_active;
}

static void vote_turn(struct node *node)
{
    struct node_change *c = node->change;
    if (c->waits_index == 0) {
        struct configuration target;
        if (configuration_is_joint(&node_configuration(node)->configuration)) return;
        if (!c->request.force && voter_is_silent(node, c->old_id)) {
            change_progress(node, "%s is not heard", name_of(node, c->old_id));
            if (node->now_ns < c->hear_deadline_ns) return;
            change_end(
                node, LOCKSTEP_EINVAL,
                "%s is not heard: start it, or force its removal if it is gone for good (--force): it could not vote "
                "again with its directory",
                name_of(node, c->old_id));
            return;
        }
        vote_target(node, &target);
        if (!change_propose(node, &target)) {
            if (c->step == CHANGE_VOTE && c->request.kind != NODE_CHANGE_REMOVE) change_step_to(node, CHANGE_CATCH_UP);
            return;
        }
    }
    change_progress(node, c->request.kind == NODE_CHANGE_REMOVE ? "removing %s" : "%s becomes a voter",
                    c->request.name);
}

/* Whether a move would disconnect the member: it answers at its present address, and its handshake does not name the new one. */
static bool move_disconnects(const struct node *node, const struct configuration_member *m)
{
    struct raft_status status;
    uint32_t at;
    const char *peer = node->change->request.peer;
    unsigned number = node_peer_of(node, m->id);
    if (strcmp(m->peer, peer) == 0) return false;
    if (number != RAFT_MEMBERS_MAX && strcmp(node_peer_at(node, number)->said_peer, peer) == 0) return false;
    return m->id == node->identity.member_id ||
           (change_peer_of(node, m->id, &status, &at) && status.peers[at].recently_active);
}

static void move_turn(struct node *node)
{
    struct node_change *c = node->change;
    const struct node_change_request *r = &c->request;
    if (c->waits_index == 0) {
        struct configuration target = node_configuration(node)->configuration;
        if (configuration_is_joint(&target)) return; /* the leader ends the joint configuration first */
        uint32_t i = 0;
        while (i < target.member_count && target.members[i].id != c->id) i++;
        if (i == target.member_count) {
            change_end(node, LOCKSTEP_EINVAL, "%s was removed meanwhile", r->name);
            return;
        }
        struct configuration_member *m = &target.members[i];
        if (move_disconnects(node, m)) {
            change_progress(node, "%s answers at %s", m->name, m->peer);
            if (node->now_ns < c->hear_deadline_ns) return; /* the member may have stopped a moment ago */
            change_end(
                node, LOCKSTEP_EINVAL,
                "%s answers at %s, and does not say that it is at %s: start it with that address in its configuration "
                "file, then ask again",
                m->name, m->peer, r->peer);
            return;
        }
        memcpy(m->client, r->client, sizeof m->client);
        memcpy(m->peer, r->peer, sizeof m->peer);
        if (!change_propose(node, &target)) return;
    }
    change_progress(node, "moving %s to %s", r->name, r->peer);
}

static void begin_move(struct node *node)
{
    struct node_change *c = node->change;
    const struct storage_configuration *newest = node_configuration(node);
    const struct configuration_member *m = configuration_member_named(&newest->configuration, c->request.name), *taken;
    if (m == NULL) {
        change_end(node, LOCKSTEP_ENOTFOUND, "no member is called %s; `lockstep status` shows the names",
                   c->request.name);
        return;
    }
    c->id = m->id;
    if (c->request.client[0] == 0) memcpy(c->request.client, m->client, sizeof c->request.client);
    if (c->request.peer[0] == 0) memcpy(c->request.peer, m->peer, sizeof c->request.peer);
    taken = find_taken(&newest->configuration, &c->request, m->id);
    if (taken != NULL) {
        change_end(node, LOCKSTEP_EINVAL, "the member %s has this name or address already: client %s, peer %s",
                   taken->name, taken->client, taken->peer);
        return;
    }
    change_step_to(node, CHANGE_MOVE);
    if (!is_there(m, &c->request)) return;
    if (newest->index <= raft_commit_index(node->raft))
        change_end(node, 0, "it is there already");
    else
        c->waits_index = newest->index; /* the request was repeated: wait for the commit */
}

static void begin_add(struct node *node)
{
    struct node_change *c = node->change;
    const struct configuration *now = &node_configuration(node)->configuration;
    const struct configuration_member *taken = find_taken(now, &c->request, 0);
    if (taken == NULL) {
        begin_dial(node);
    } else if (!is_as_asked(taken, &c->request)) {
        change_end(node, LOCKSTEP_EINVAL, "the member %s has this name or address already: client %s, peer %s",
                   taken->name, taken->client, taken->peer);
    } else if (taken->role == CONFIGURATION_VOTER) {
        c->id = taken->id;
        change_end(node, 0, "it is a voter already");
    } else {
        c->id = taken->id;
        change_step_to(node, CHANGE_CATCH_UP);
    }
}

static void begin_replace(struct node *node)
{
    struct node_change *c = node->change;
    const struct configuration *now = &node_configuration(node)->configuration;
    const struct configuration_member *old = configuration_member_named(now, c->request.old_name), *taken;
    if (old == NULL) {
        taken = configuration_member_named(now, c->request.name);
        if (taken != NULL) c->id = taken->id;
        if (taken != NULL && is_as_asked(taken, &c->request)) /* the request was repeated */
            change_end(node, 0, "it has taken the old one's place already");
        else
            change_end(node, LOCKSTEP_ENOTFOUND, "no member is called %s; `lockstep status` shows the names",
                       c->request.old_name);
        return;
    }
    if (old->id == node->identity.member_id) {
        change_end(node, LOCKSTEP_EINVAL, "%s leads: it is not gone; move leadership first: lockstep leader transfer",
                   old->name);
        return;
    }
    c->old_id = old->id;
    if (c->request.priority == 0) c->request.priority = old->priority;
    if (c->request.client[0] == 0) memcpy(c->request.client, old->client, sizeof c->request.client);
    if (c->request.peer[0] == 0) memcpy(c->request.peer, old->peer, sizeof c->request.peer);
    taken = find_taken(now, &c->request, old->id);
    if (taken == NULL) {
        begin_dial(node);
    } else if (!is_as_asked(taken, &c->request) || taken->role != CONFIGURATION_LEARNER) {
        change_end(node, LOCKSTEP_EINVAL, "the member %s has this name or address already: client %s, peer %s",
                   taken->name, taken->client, taken->peer);
    } else {
        c->id = taken->id;
        change_step_to(node, CHANGE_CATCH_UP);
    }
}

static void begin_with_member(struct node *node)
{
    struct node_change *c = node->change;
    const struct configuration *now = &node_configuration(node)->configuration;
    const struct configuration_member *m = configuration_member_named(now, c->request.name);
    if (m == NULL) {
        change_end(node, LOCKSTEP_ENOTFOUND, "no member is called %s; `lockstep status` shows the names",
                   c->request.name);
    } else if (c->request.kind == NODE_CHANGE_PROMOTE && m->role == CONFIGURATION_VOTER) {
        c->id = m->id;
        change_end(node, 0, "it is a voter already");
    } else if (c->request.kind == NODE_CHANGE_PROMOTE) {
        c->id = m->id;
        change_step_to(node, CHANGE_CATCH_UP);
    } else {
        c->old_id = m->id;
        change_step_to(node, CHANGE_VOTE);
    }
}

void node_change_step(struct node *node)
{
    struct node_change *c = node->change;
    if (c->step == CHANGE_NONE) return;
    /* A leader that removed itself steps down in the event that commits its removal, before the effects report the
     * commit. So read the commit index from the core. */
    node_configurations_commit(node, raft_commit_index(node->raft));
    if (is_done(node)) {
        change_end(node, 0, "done");
        return;
    }
    if (!raft_is_leader(node->raft)) {
        change_end(node, LOCKSTEP_EUNAVAILABLE, "leadership was lost; ask again: it goes on where it stopped");
        return;
    }
    if (node->now_ns >= c->deadline_ns) {
        if (c->step == CHANGE_DIAL) /* nothing was appended */
            change_end(node, LOCKSTEP_EUNAVAILABLE, "%s", c->progress);
        else
            change_end(node, LOCKSTEP_ETIMEDOUT, "%s; ask again: it goes on where it stopped",
                       c->progress[0] != 0 ? c->progress : "not done in time");
        return;
    }
    if (c->step == CHANGE_DIAL) dial_turn(node);
    if (c->step == CHANGE_LEARN) learn_turn(node);
    if (c->step == CHANGE_CATCH_UP) catch_up_turn(node);
    if (c->step == CHANGE_VOTE) vote_turn(node);
    if (c->step == CHANGE_MOVE) move_turn(node);
}

void node_change_begin_step(struct node *node)
{
    struct node_change *c = node->change;
    if (c->superseded) { /* a second call asked for the same change: it gets the result, and the first call ends here */
        const struct node_change_result result = {.error = LOCKSTEP_EUNAVAILABLE,
                                                  .why = "the same change was asked for by another call"};
        c->superseded = false;
        node->owner.member_changed(node->owner.context, c->superseded_tag, &result);
    }
    if (!c->begins) return;
    c->begins = false;
    c->id = c->old_id = 0;
    c->peer = RAFT_MEMBERS_MAX;
    c->progress[0] = 0;
    c->hear_deadline_ns = node->now_ns + 2 * node->options.election_timeout_ns;
    change_step_to(node, CHANGE_VOTE); /* change_end() needs a running change; begin_*() below sets the real step */
    if (!raft_is_leader(node->raft)) return; /* node_change_step() reports the lost leadership */
    switch (c->request.kind) {
    case NODE_CHANGE_ADD: begin_add(node); break;
    case NODE_CHANGE_REPLACE: begin_replace(node); break;
    case NODE_CHANGE_MOVE: begin_move(node); break;
    case NODE_CHANGE_PROMOTE:
    case NODE_CHANGE_REMOVE: begin_with_member(node); break;
    }
}

static uint64_t change_deadline_ns(const struct node *node)
{
    if (node->change->begins) return node->now_ns;
    return node->change->step != CHANGE_NONE ? node->now_ns + NODE_CHANGE_LOOK_NS : UINT64_MAX;
}

/* Whether `b` repeats the request `a`. Each may name the old member by name or by id, and `b` may leave out addresses. */
static bool is_same(const struct node *node, const struct node_change_request *a, const struct node_change_request *b)
{
    if (a->kind != b->kind || strcmp(a->name, b->name) != 0) return false;
    if (b->client[0] != 0 && strcmp(a->client, b->client) != 0) return false;
    if (b->peer[0] != 0 && strcmp(a->peer, b->peer) != 0) return false;
    raft_member old = node_member_named(node, a->old_name);
    return strcmp(a->old_name, b->old_name) == 0 || (old != 0 && old == node_member_named(node, b->old_name));
}

bool node_change_own(struct node *node, const struct node_change_request *request)
{
    struct node_change *c = node->change;
    if (c->begins || c->superseded || c->step != CHANGE_NONE || node->stopping || node->now_ns < c->own_again_ns)
        return false;
    c->request = *request;
    c->deadline_ns = node->now_ns + request->timeout_ns;
    c->is_own = c->begins = true;
    return true;
}

void node_change_own_end(struct node *node, const char *why)
{
    struct node_change *c = node->change;
    if (c->is_own && c->step == CHANGE_CATCH_UP) change_end(node, LOCKSTEP_EUNAVAILABLE, "%s", why);
    c->own_again_ns = 0;
}

int node_change_members(struct node *node, const struct node_change_request *request, uint64_t tag)
{
    struct node_change *c = node->change;
    lk_assert(!node->in_turn);
    node_wake(node, NODE_LOOP);
    if (!node_is_operational(node) || node->stopping) return LOCKSTEP_EUNAVAILABLE;
    if (!raft_is_leader(node->raft)) return node->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
    if (c->begins || c->superseded || (c->step != CHANGE_NONE && !is_same(node, &c->request, request)))
        return LOCKSTEP_EUNAVAILABLE;
    if (c->step != CHANGE_NONE) {
        c->superseded = !c->is_own; /* no caller waits for the result of the node's own change */
        c->is_own = false;
        c->superseded_tag = c->tag;
        c->tag = tag;
        c->deadline_ns = node_clock_ns(node) + request->timeout_ns;
        return 0;
    }
    c->request = *request;
    c->deadline_ns = node_clock_ns(node) + request->timeout_ns;
    c->tag = tag;
    c->begins = true;
    return 0;
}

bool node_change_runs(const struct node *node)
{
    return node->change->begins || node->change->step != CHANGE_NONE;
}

raft_member node_change_member(const struct node *node)
{
    return node->change->id;
}

static void change_status(const struct node *node, struct node_status *ret)
{
    snprintf(ret->change, sizeof ret->change, "%.255s", node->change->progress);
}

const struct node_part node_change_part = {
    .state = NODE_STATE(change), .deadline_ns = change_deadline_ns, .status = change_status};
