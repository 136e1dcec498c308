/* SPDX-License-Identifier: Apache-2.0 */
/* change.c - the leader adds, promotes, removes, replaces and moves members, one change at a time.
 * Thread: loop. Owns: the running change.
 *
 * A new node first becomes a "learner", which receives the log but does not vote. A voter with an empty log would
 * enlarge the quorum without being able to help with commits. Once the learner has caught up, the voters change through
 * a "joint" configuration, which needs a majority of both the old and the new voters (Raft paper, section 6).
 *
 * Each step is polled in every loop iteration. It either waits, moves on to the next step, or ends the change.
 *
 *   add, replace   DIAL ─> LEARN ─> CATCH_UP ─> VOTE
 *   promote                         CATCH_UP ─> VOTE
 *   remove                                      VOTE
 *   move           MOVE
 *   set priority   PRIORITY
 *
 * - Progress is recorded only in the log's configurations, so requests are idempotent. Repeating a request, on this
 *   leader or the next, continues the change.
 * - The core decides which configuration may follow which, whether a member lags, and whether quorum would be lost.
 *   Every leader finishes a joint configuration that it finds, even if an earlier leader began it. That leader
 *   may itself be the member that joins or leaves, and the core does not list a leader among its peers.
 * - A voter is not removed while the remaining voters are too far behind to serve without it.
 * - A silent voter is removed only by force, and never if this leader hears too few of the remaining voters.
 * - A member that answers at its peer address is moved only to the address in its own configuration file, because a
 *   typo would disconnect the member. A member that does not answer has no connection to lose. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "server/node/apply/progress.h"
#include "server/node/apply/reports.h"
#include "server/node/apply/versions.h"
#include "server/node/membership/membership.h"

#define NODE_CHANGE_DIAL_NS   (5000 * NODE_MS)
#define NODE_CHANGE_REDIAL_NS (2000 * NODE_MS)
#define NODE_CHANGE_LOOK_NS   (20 * NODE_MS)

enum change_step {
    CHANGE_NONE,
    CHANGE_DIAL,     /* connect to the new node, and check that it is fresh and compatible (I2, R11) */
    CHANGE_CONFIRM,  /* the configuration is as requested; wait until the member itself answers */
    CHANGE_LEARN,    /* add the node as a learner (T36) */
    CHANGE_CATCH_UP, /* wait until the learner has caught up */
    CHANGE_VOTE,     /* change the voters, in one joint configuration */
    CHANGE_MOVE,     /* change a member's addresses */
    CHANGE_PRIORITY, /* set a member's priority; also the last step of any other change that requests a priority */
};

/* The change of members that this leader carries out. */
struct node_change {
    bool begins; /* the change was requested after the last iteration, and begins in the next one */
    enum change_step step;
    struct node_change_request request;
    uint64_t tag;
    /* Another call asks for the same change: the first caller gets an error, the new one the result. */
    bool superseded;
    uint64_t superseded_tag;
    raft_member id, old_id; /* the member that is added or changed, and the member that is removed; 0 = none */
    bool votes;             /* member `id` becomes a voter; decided in the step VOTE */
    unsigned peer;          /* the number of the JOINING peer; RAFT_MEMBERS_MAX = none */
    uint64_t begun_ns, deadline_ns;
    uint64_t dial_deadline_ns; /* the new node must have connected by then */
    uint64_t hear_deadline_ns; /* only from then on is a member's silence, or its answer, reason to fail the change */
    raft_index waits_index;    /* index of the configuration that the current step appended; 0 = none yet */
    const char *unchanged;     /* in the step CONFIRM: why nothing has to be changed */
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
void node_joint_step(struct membership *membership)
{
    const struct storage_configuration *newest = node_configuration_latest(&membership->replication);
    struct raft_configuration joint, plan;
    struct configuration next;
    if (!membership->effects.leave_joint || !raft_is_leader(membership->raft)) return;

    /* The effects are from the previous take, so check that they still apply. */
    if (newest->index > raft_commit_index(membership->raft) || !configuration_is_joint(&newest->configuration)) return;

    node_configuration_to_raft(&newest->configuration, &joint);
    raft_configuration_leave(&joint, &plan);
    change_configuration_make(&plan, &newest->configuration, &newest->configuration, &next);

    /* If there is no space, the next iteration tries again. */
    if (node_proposals_clear(&membership->requests) == 0)
        (void)node_propose_configuration(&membership->requests, &next);
}

/* --- the change that runs ------------------------------------------------------------------------------------ */

/* Ends the change, and answers its caller. */
__attribute__((format(printf, 3, 4))) static void change_end(struct membership *membership, int error,
                                                             const char *format, ...)
{
    struct node_change *c = membership->change;
    lk_assert(c->step != CHANGE_NONE); /* the caller gets exactly one answer */

    struct node_change_result result = {
        .error = error, .id = c->id, .index = node_configuration_latest(&membership->replication)->index};

    va_list args;
    va_start(args, format);
    vsnprintf(result.why, sizeof result.why, format, args);
    va_end(args);

    node_peer_release(&membership->replication, c->peer);
    c->step = CHANGE_NONE;
    c->progress[0] = 0;
    membership->changed = true;

    if (error != 0)
        node_log(membership, NODE_LOG_WARN, "member change failed: name=%s: %s", c->request.name, result.why);
    membership->owner.member_changed(membership->owner.context, c->tag, &result);
}

/* Records what the change is waiting for. The text appears in the status, and in the error after a timeout. */
__attribute__((format(printf, 2, 3))) static void change_progress(struct membership *membership, const char *format,
                                                                  ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(membership->change->progress, sizeof membership->change->progress, format, args);
    va_end(args);
}

static void change_step_to(struct membership *membership, enum change_step step)
{
    membership->change->step = step;
    membership->change->waits_index = 0;
}

/* Whether the member of this change has the requested priority in the configuration. */
static bool change_priority_is_in(const struct node_change *c, const struct storage_configuration *stored)
{
    const struct configuration_member *member = configuration_find(&stored->configuration, c->id);
    return member != NULL && member->priority == c->request.priority;
}

/* The member has the requested role and addresses. Report success, unless its priority still has to be set.
 * why  the reason why nothing had to be changed, or "" */
static void change_conclude(struct membership *membership, const char *why)
{
    const struct node_change *c = membership->change;
    const bool has_priority = change_priority_is_in(c, node_configuration_latest(&membership->replication)) &&
                              change_priority_is_in(c, node_configuration_committed(&membership->replication));

    if (c->request.sets_priority && !has_priority)
        change_step_to(membership, CHANGE_PRIORITY);
    else
        change_end(membership, 0, "%s", why);
}

/* The member's name for messages; the name in the request if the configuration lacks the member. */
static const char *name_of(const struct membership *membership, raft_member id)
{
    const struct configuration_member *m =
        configuration_find(&node_configuration_latest(&membership->replication)->configuration, id);
    return m != NULL ? m->name : membership->change->request.name;
}

/* Say why a member is not caught up, and what the operator can do. */
static void change_explain_lag(struct membership *membership, raft_member id)
{
    const struct report *report = node_report_of(&membership->apply, id);
    const char *name = name_of(membership, id);
    const struct member_progress progress = node_member_progress(&membership->apply, id);
    const bool knows_version = report != NULL && report->change_index == node_machine_change_index(&membership->apply);

    if (report == NULL)
        change_progress(membership, "waiting for a report from %s", name);
    else if (knows_version && !progress.runs && (report->flags & REPORT_HAS_ACTIVE) == 0)
        change_progress(membership,
                        "%s lacks the plugin: run `lockstep machine store FILE` with version %.12s on its host", name,
                        version_hex(&node_record(&membership->apply)->active.id).text);
    else if (!progress.has_log)
        change_progress(membership, "%s is catching up: it has log entry %" PRIu64 " of %" PRIu64, name,
                        raft_acked_index(membership->raft, id), raft_last_index(membership->raft));
    else if (!progress.runs && id == membership->change->id) /* normal for a member that has just joined */
        change_progress(membership, "waiting for the replica of %s to become ready", name);
    else if (!progress.runs)
        change_progress(membership, "the replica of %s is not running: `lockstep status` says why", name);
    else
        change_progress(membership, "%s is catching up: it has applied log entry %" PRIu64 " of %" PRIu64, name,
                        report->applied_index, raft_commit_index(membership->raft));
}

/* Whether the member has answered since the request. One that stopped just before still looks active to the core. */
static bool change_has_heard(const struct membership *membership, raft_member id)
{
    if (id == membership->identity.member_id) return true;

    unsigned peer = node_peer_of(&membership->replication, id);
    return peer != RAFT_MEMBERS_MAX && membership->traffic_ns[peer] > membership->change->begun_ns;
}

/* Returns a voter of `target` that must catch up before the old member may leave, or 0 if there is none. To serve
 * commands, a cluster needs a majority that has the log, and one caught-up replica. */
static raft_member change_awaited_voter(const struct membership *membership, const struct configuration *target)
{
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct configuration_member *old = configuration_find(now, membership->change->old_id);
    if (membership->change->step != CHANGE_VOTE || old == NULL || old->role == CONFIGURATION_LEARNER) return 0;

    unsigned voters = 0, with_log = 0, caught_up = 0;
    raft_member without_log = 0, behind = 0;
    for (const struct configuration_member *m = target->members; m < target->members + target->member_count; m++) {
        if (m->role == CONFIGURATION_LEARNER) continue;

        struct member_progress progress = node_member_progress(&membership->apply, m->id);
        if (!change_has_heard(membership, m->id)) progress.has_log = progress.is_caught_up = false;

        voters++;
        if (progress.has_log) with_log++;
        if (progress.is_caught_up) caught_up++;
        if (!progress.has_log) without_log = m->id;
        if (!progress.is_caught_up) behind = m->id;
    }

    /* Wait only if the leaving member has what the others lack. Otherwise its removal makes nothing worse. */
    const struct member_progress leaving = node_member_progress(&membership->apply, old->id);
    if (leaving.has_log && with_log <= voters / 2) return without_log;
    return leaving.is_caught_up && caught_up == 0 ? behind : 0;
}

/* Asks the core whether `target` may come next, and appends the core's plan. Returns true if an entry was appended;
 * waits_index is then its index. After false, the change has either ended or must try again later, so the caller
 * must not assume that c->step is unchanged. */
static bool change_propose(struct membership *membership, const struct configuration *target)
{
    struct node_change *c = membership->change;
    struct raft_configuration wanted, plan;
    raft_member about;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;

    /* Seal the open entry first: no entry may come between the plan and the configuration. */
    if (node_proposals_clear(&membership->requests) != 0) return false;

    node_configuration_to_raft(target, &wanted);
    enum raft_change may = raft_change_plan(membership->raft, &wanted, false, &plan, &about);

    /* The core knows no addresses, so a move looks like no change. */
    if (may == RAFT_CHANGE_SAME && c->step == CHANGE_MOVE) {
        plan = wanted;
        may = RAFT_CHANGE_MAY;
    }

    switch (may) {
    case RAFT_CHANGE_MAY: {
        raft_member awaited = change_awaited_voter(membership, target);
        if (awaited != 0) {
            if (change_has_heard(membership, awaited)) change_explain_lag(membership, awaited);
            return false;
        }

        struct configuration next;
        change_configuration_make(&plan, target, now, &next);
        if (node_propose_configuration(&membership->requests, &next) != 0) return false;
        c->waits_index = node_configuration_latest(&membership->replication)->index;
        return true;
    }
    case RAFT_CHANGE_NOT_LEADER: return false; /* node_change_step() ends the change */
    case RAFT_CHANGE_NOT_YET: change_progress(membership, "this leader is not ready yet"); return false;
    case RAFT_CHANGE_RUNS: change_progress(membership, "another change is being finished"); return false;
    case RAFT_CHANGE_SAME: change_conclude(membership, "the change is already in effect"); return false;
    case RAFT_CHANGE_NO_LEARNER:
    case RAFT_CHANGE_INVALID:
        change_end(membership, LOCKSTEP_EINVAL,
                   "no such configuration is possible: at least one voter, at most %d members", RAFT_MEMBERS_MAX);
        return false;
    case RAFT_CHANGE_LAGS: return false; /* catch_up_step() reports the progress */
    case RAFT_CHANGE_LOSES_QUORUM:
        change_progress(membership, "%s is unreachable", name_of(membership, about));
        if (membership->now_ns < c->hear_deadline_ns) return false; /* a new leader needs time to hear the members */
        change_end(membership, LOCKSTEP_EINVAL,
                   "the quorum would be lost: %s is unreachable, and without it too few voters would be left to commit "
                   "anything; "
                   "start it first",
                   name_of(membership, about));
        return false;
    }
    lk_unreachable();
}

/* --- finding members ------------------------------------------------------------------------------------------- */

/* The member other than `except` that already uses the name or an address of the requested node. NULL: none. */
static const struct configuration_member *
change_find_conflict(const struct configuration *c, const struct node_change_request *request, raft_member except)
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

/* Whether the member has the requested addresses. An address that the request omits always matches. */
static bool member_has_addresses(const struct configuration_member *m, const struct node_change_request *request)
{
    return (request->peer[0] == 0 || strcmp(m->peer, request->peer) == 0) &&
           (request->client[0] == 0 || strcmp(m->client, request->client) == 0);
}

static bool member_matches_request(const struct configuration_member *m, const struct node_change_request *request)
{
    return strcmp(m->name, request->name) == 0 && member_has_addresses(m, request);
}

static bool stays_learner(const struct node_change_request *request)
{
    return request->kind == NODE_CHANGE_ADD && request->learner;
}

/* --- the steps ----------------------------------------------------------------------------------------------- */

/* Gives the new node a peer number, so that the transport dials it. Nothing enters the log until the node has
 * answered, so a mistyped address leaves no trace. */
static void begin_dial(struct membership *membership)
{
    struct node_change *c = membership->change;
    const struct node_change_request *r = &c->request;
    if (node_configuration_latest(&membership->replication)->configuration.member_count == RAFT_MEMBERS_MAX) {
        change_end(membership, LOCKSTEP_EINVAL, "the cluster has %d members, which is the maximum", RAFT_MEMBERS_MAX);
        return;
    }

    c->peer = node_peer_take(&membership->replication, NODE_PEER_JOINING, r->name, r->client, r->peer);
    if (c->peer == RAFT_MEMBERS_MAX) {
        change_end(membership, LOCKSTEP_EINVAL, "%s cannot be dialled at %s: not HOST:PORT, or no space for one more",
                   r->name, r->peer);
        return;
    }

    node_peers_update(&membership->replication); /* stop dialling other members at this address meanwhile */
    c->dial_deadline_ns = membership->now_ns + NODE_CHANGE_DIAL_NS;
    change_step_to(membership, CHANGE_DIAL);
}

/* Rejects the replacement of a member by itself. Nothing tells a node that was never emptied from a healthy
 * replacement, so this is neither a success nor a reason to delete data. */
static void change_reject_running_member(struct membership *membership, const char *name, raft_member id)
{
    change_end(membership, LOCKSTEP_EINVAL,
               "%s is a running member (id %016" PRIx64
               "), so nothing was changed; if you have replaced it before, that "
               "has completed. Only a node that has lost its data needs a replacement",
               name, id);
}

/* The node that was to be added already belongs to this cluster, or once did. Ends the change accordingly. */
static void dial_found_member(struct membership *membership, raft_member id)
{
    struct node_change *c = membership->change;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    c->id = id;

    /* If the new node has the old node's name, the old id may already be the replacement's, because the request was
     * repeated. If the names differ, the new node runs with the old node's directory. */
    const bool is_old = id == c->old_id;
    if (is_old && strcmp(c->request.old_name, c->request.name) == 0)
        change_conclude(membership, "it is already a member");
    else if (is_old && strcmp(name_of(membership, id), c->request.name) == 0)
        change_reject_running_member(membership, c->request.name, id);
    else if (is_old)
        change_end(membership, LOCKSTEP_EINVAL,
                   "%s still runs with its old data (member id %016" PRIx64
                   "), nothing was changed; to replace it, stop it, give it an empty directory, start it and retry",
                   c->request.name, id);
    else if (configuration_find(now, id) != NULL)
        change_end(membership, LOCKSTEP_EINVAL, "the node at %s is already the member %s", c->request.peer,
                   name_of(membership, id));
    else
        change_end(
            membership, LOCKSTEP_EINVAL,
            "%s has a directory that was a member of this cluster before; give it an empty one: ids are never reused",
            c->request.name);
}

/* Wait until the new node is connected in both directions. Both sides have then accepted the handshake: cluster,
 * versions, machine and durability level agree. */
static void dial_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    lk_assert(c->peer < RAFT_MEMBERS_MAX);

    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct transport_peer_status peer = node_peer_link(&membership->replication, c->peer);

    /* These rejections, by either side, will not go away with another attempt. */
    int refused = peer.refused != 0 ? peer.refused : peer.refuses;
    if (refused == LOCKSTEP_EFOREIGN || refused == LOCKSTEP_EVERSION || refused == LOCKSTEP_EHANDSHAKE ||
        refused == LOCKSTEP_EDENIED) {
        change_end(membership, LOCKSTEP_EINVAL, "%s cannot join: %s", c->request.name, peer.reason);
        return;
    }

    /* Only a fresh node may join (R11). Our outgoing handshake already shows whether the node has a cluster. */
    raft_member id = node_peer_at(&membership->replication, c->peer)->id;
    if (peer.connected_out && node_peer_at(&membership->replication, c->peer)->handshake_cluster_id != 0) {
        dial_found_member(membership, id);
        return;
    }

    if (!peer.connected_out || !peer.connected_in || id == 0) {
        bool is_replaced = c->request.kind == NODE_CHANGE_REPLACE;
        change_progress(membership, "dialling %s at %s%s: %s", c->request.name, c->request.peer,
                        is_replaced ? " (if it is elsewhere, give --client and --peer)" : "",
                        peer.reason[0] != 0 ? peer.reason : "waiting for it to dial back");
        if (membership->now_ns < c->dial_deadline_ns) return;
        change_end(membership, LOCKSTEP_EUNAVAILABLE, "%s; check that %s is running", c->progress, c->request.name);
        return;
    }

    /* A smaller ring could not hold the largest entries in the log (R10). */
    uint64_t ring_bytes = node_peer_at(&membership->replication, c->peer)->ring_bytes;
    uint64_t needed = RING_PER_UNCOMMITTED * now->uncommitted_bytes_max;
    if (ring_bytes < needed) {
        change_end(
            membership, LOCKSTEP_EINVAL,
            "%s has limits.ring = %s, and the members agreed on %s at least; set it there, restart %s, and retry",
            c->request.name, text_write_bytes(ring_bytes).text, text_write_bytes(needed).text, c->request.name);
        return;
    }

    c->id = id;
    change_step_to(membership, CHANGE_LEARN);
}

/* Appends a configuration with the new node as a learner, and waits for its commit. */
static void learn_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    if (c->waits_index == 0) {
        struct configuration target = node_configuration_latest(&membership->replication)->configuration;
        if (configuration_is_joint(&target)) return; /* the leader ends the joint configuration first */

        struct configuration_member member = {
            .id = c->id, .role = CONFIGURATION_LEARNER, .priority = c->request.priority};
        snprintf(member.name, sizeof member.name, "%s", c->request.name);
        snprintf(member.client, sizeof member.client, "%s", c->request.client);
        snprintf(member.peer, sizeof member.peer, "%s", c->request.peer);

        lk_assert(target.member_count < RAFT_MEMBERS_MAX);
        target.members[target.member_count++] = member;
        if (!change_propose(membership, &target)) return;
    }

    change_progress(membership, "admitting %s as a learner", c->request.name);
    if (node_configuration_committed(&membership->replication)->index < c->waits_index) return;

    c->dial_deadline_ns = membership->now_ns + NODE_CHANGE_REDIAL_NS;
    change_step_to(membership, CHANGE_CATCH_UP);
}

/* The configuration that this change leads to. A node that replaces a learner remains a learner. */
static void vote_target(struct membership *membership, struct configuration *ret)
{
    struct node_change *c = membership->change;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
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

/* Reads the core's status, and finds the member's index in status->peers. False if the member is not a peer. */
static bool change_peer_of(const struct membership *membership, raft_member id, struct raft_status *status,
                           uint32_t *ret)
{
    raft_status_read(membership->raft, status);
    for (uint32_t i = 0; i < status->peer_count; i++) {
        if (status->peers[i].id != id) continue;
        *ret = i;
        return true;
    }

    return false;
}

/* A newly admitted node reconnects with the cluster's id, so it counts as connected during a grace period. */
static bool change_member_is_connected(const struct membership *membership)
{
    const struct node_change *c = membership->change;
    const unsigned number = node_peer_of(&membership->replication, c->id);
    struct transport_peer_status peer = {.connected_in = false};
    if (number != RAFT_MEMBERS_MAX) peer = node_peer_link(&membership->replication, number);
    return (peer.connected_in && peer.member_id == c->id) || membership->now_ns < c->dial_deadline_ns;
}

/* Ends the change if a node with another data directory answers at the member's address, and returns whether it does.
 * That node has forgotten the member's votes and log, so it cannot take part under the old id (R11). */
static bool change_rejects_emptied(struct membership *membership)
{
    const struct node_change *c = membership->change;
    const unsigned number = node_peer_of(&membership->replication, c->id);
    if (number == RAFT_MEMBERS_MAX || c->id == membership->identity.member_id) return false;

    const struct transport_peer_status peer = node_peer_link(&membership->replication, number);
    if (!peer.connected_out || peer.member_id == 0 || peer.member_id == c->id) return false;

    change_end(membership, LOCKSTEP_EINVAL,
               "%s runs with another data directory than the member of that name, and stays out of the cluster; to "
               "admit it, run: lockstep member replace %s",
               c->request.name, c->request.name);
    return true;
}

/* The configuration names a member id, and does not prove that a node with that id still exists. */
static void confirm_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    if (change_has_heard(membership, c->id)) {
        change_conclude(membership, c->unchanged);
        return;
    }
    if (change_rejects_emptied(membership)) return;

    change_progress(membership, "%s is a member, but does not answer", c->request.name);
    if (membership->now_ns < c->begun_ns + NODE_CHANGE_DIAL_NS) return;
    change_end(membership, LOCKSTEP_EUNAVAILABLE,
               "%s; start it, and if its data directory is lost, run: lockstep member replace %s", c->progress,
               c->request.name);
}

/* Waits until the learner has the log and a working replica. */
static void catch_up_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    struct raft_status status;
    uint32_t at;
    if (!change_peer_of(membership, c->id, &status, &at)) {
        change_end(membership, LOCKSTEP_EINVAL, "%s was removed meanwhile", c->request.name);
        return;
    }

    /* An unfinished replacement shares its name with the old member, and so needs the advice below. */
    if (c->old_id == 0 && change_rejects_emptied(membership)) return;

    if (status.peers[at].recently_active)
        change_progress(membership, "%s is catching up: it has log entry %" PRIu64 " of %" PRIu64, c->request.name,
                        status.peers[at].match, status.last_index);
    else if (change_member_is_connected(membership))
        change_progress(membership, "waiting for the first answer of %s", c->request.name);
    else
        change_progress(
            membership,
            "%s is unreachable: start it; if its directory is gone, it cannot come back: lockstep member remove "
            "%016" PRIx64,
            c->request.name, c->id);

    if (!status.peers[at].caught_up || !status.peers[at].recently_active) return;
    if (!change_has_heard(membership, c->id)) return;

    /* Having the log does not prove that the replica works. The replica must have applied its own admission, and so
     * every upgrade before that. */
    const struct report *report = node_report_of(&membership->apply, c->id);
    if (!node_member_progress(&membership->apply, c->id).is_caught_up ||
        report->applied_index < node_configuration_committed(&membership->replication)->index) {
        change_explain_lag(membership, c->id);
        return;
    }

    if (stays_learner(&c->request))
        change_conclude(membership, "");
    else
        change_step_to(membership, CHANGE_VOTE);
}

/* Whether the requested configuration is committed. This does not depend on who leads: a leader that removes itself
 * sees the commit after its leadership ended. */
static bool change_is_committed(const struct membership *membership)
{
    const struct node_change *c = membership->change;
    const struct storage_configuration *committed = node_configuration_committed(&membership->replication);
    const struct configuration_member *member = configuration_find(&committed->configuration, c->id);
    if (c->waits_index == 0 || committed->index < c->waits_index) return false;

    if (c->step == CHANGE_MOVE) return member != NULL && member_has_addresses(member, &c->request);
    if (c->step == CHANGE_PRIORITY) return true; /* change_conclude() checks the result */
    if (c->step != CHANGE_VOTE) return false;

    /* A change of voters takes two entries, and waits_index is only the joint one. */
    if (configuration_is_joint(&committed->configuration)) return false;
    if (configuration_find(&committed->configuration, c->old_id) != NULL) return false;
    return c->id == 0 || (member != NULL && (member->role == CONFIGURATION_VOTER || !c->votes));
}

/* Whether this leader does not hear the voter to be removed. The voter may be dead or slow, or the network may be
 * partitioned. */
static bool voter_is_silent(const struct membership *membership, raft_member id)
{
    if (membership->change->request.kind != NODE_CHANGE_REMOVE || id == membership->identity.member_id) return false;

    struct raft_status status;
    uint32_t at;
    if (!change_peer_of(membership, id, &status, &at)) return false;
    return status.peers[at].role == RAFT_VOTER && !status.peers[at].heard;
}

/* Appends the joint configuration. node_joint_step() appends the final one. */
static void vote_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    if (c->waits_index == 0) {
        struct configuration target;
        if (configuration_is_joint(&node_configuration_latest(&membership->replication)->configuration)) return;

        if (!c->request.force && voter_is_silent(membership, c->old_id)) {
            change_progress(membership, "%s is unreachable", name_of(membership, c->old_id));
            if (membership->now_ns < c->hear_deadline_ns) return;
            change_end(membership, LOCKSTEP_EINVAL,
                       "%s is unreachable: start it, or use --force if it is permanently lost; its data directory then "
                       "cannot be used again",
                       name_of(membership, c->old_id));
            return;
        }

        vote_target(membership, &target);
        if (!change_propose(membership, &target)) {
            /* Unless the change has ended, check again that the learner is still caught up before the next attempt. */
            if (c->step == CHANGE_VOTE && c->request.kind != NODE_CHANGE_REMOVE)
                change_step_to(membership, CHANGE_CATCH_UP);
            return;
        }
    }

    change_progress(membership, c->request.kind == NODE_CHANGE_REMOVE ? "removing %s" : "%s becomes a voter",
                    c->request.name);
}

/* Whether a move would disconnect the member: it answers at its present address, and its handshake does not name the
 * new one. */
static bool move_disconnects(const struct membership *membership, const struct configuration_member *m)
{
    struct raft_status status;
    uint32_t at;
    const char *peer = membership->change->request.peer;
    unsigned number = node_peer_of(&membership->replication, m->id);

    if (strcmp(m->peer, peer) == 0) return false;
    if (number != RAFT_MEMBERS_MAX && strcmp(node_peer_at(&membership->replication, number)->said_peer, peer) == 0)
        return false;
    return m->id == membership->identity.member_id ||
           (change_peer_of(membership, m->id, &status, &at) && status.peers[at].recently_active);
}

/* Appends a configuration with the member's new addresses. node_change_step() notices the commit. */
static void move_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    const struct node_change_request *r = &c->request;
    if (c->waits_index == 0) {
        struct configuration target = node_configuration_latest(&membership->replication)->configuration;
        if (configuration_is_joint(&target)) return; /* the leader ends the joint configuration first */

        uint32_t i = 0;
        while (i < target.member_count && target.members[i].id != c->id) i++;
        if (i == target.member_count) {
            change_end(membership, LOCKSTEP_EINVAL, "%s was removed meanwhile", r->name);
            return;
        }

        struct configuration_member *m = &target.members[i];
        if (move_disconnects(membership, m)) {
            change_progress(membership, "%s answers at %s", m->name, m->peer);
            if (membership->now_ns < c->hear_deadline_ns) return; /* the member may have stopped a moment ago */
            change_end(membership, LOCKSTEP_EINVAL,
                       "%s answers at %s, and does not say that it is at %s: start it with that address in its "
                       "configuration file, then retry",
                       m->name, m->peer, r->peer);
            return;
        }

        memcpy(m->client, r->client, sizeof m->client);
        memcpy(m->peer, r->peer, sizeof m->peer);
        if (!change_propose(membership, &target)) return;
        node_peer_located(&membership->replication, node_peer_of(&membership->replication, c->id), r->client, r->peer);
    }

    change_progress(membership, "moving %s to %s", r->name, r->peer);
}

static void priority_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    struct configuration target = node_configuration_latest(&membership->replication)->configuration;

    change_progress(membership, "setting the priority of %s", c->request.name);
    if (c->waits_index != 0 || configuration_is_joint(&target)) return;

    const struct configuration_member *member = configuration_find(&target, c->id);
    if (member == NULL) {
        change_end(membership, LOCKSTEP_EINVAL, "%s was removed meanwhile", c->request.name);
        return;
    }

    target.members[member - target.members].priority = c->request.priority;
    (void)change_propose(membership, &target);
}

static void begin_move(struct membership *membership, const struct configuration_member *m)
{
    struct node_change *c = membership->change;
    const struct storage_configuration *newest = node_configuration_latest(&membership->replication);
    c->id = m->id;
    if (c->request.client[0] == 0) memcpy(c->request.client, m->client, sizeof c->request.client);
    if (c->request.peer[0] == 0) memcpy(c->request.peer, m->peer, sizeof c->request.peer);

    const struct configuration_member *taken = change_find_conflict(&newest->configuration, &c->request, m->id);
    if (taken != NULL) {
        change_end(membership, LOCKSTEP_EINVAL, "the member %s has this name or address already: client %s, peer %s",
                   taken->name, taken->client, taken->peer);
        return;
    }

    change_step_to(membership, CHANGE_MOVE);
    if (!member_has_addresses(m, &c->request)) return;

    node_peer_located(&membership->replication, node_peer_of(&membership->replication, m->id), m->client, m->peer);
    if (newest->index <= raft_commit_index(membership->raft))
        change_end(membership, 0, "it already has these addresses");
    else
        c->waits_index = newest->index; /* the request was repeated: wait for the commit */
}

static void begin_confirm(struct membership *membership, const char *unchanged)
{
    membership->change->unchanged = unchanged;
    change_step_to(membership, CHANGE_CONFIRM);
}

/* An earlier leader has appended the joint configuration of this change, so only the commit of its end is missing. */
static void begin_in_joint(struct membership *membership)
{
    struct node_change *c = membership->change;
    change_step_to(membership, CHANGE_VOTE);
    c->votes = true;
    c->waits_index = node_configuration_latest(&membership->replication)->index;
}

/* Only a learner has to catch up. A member with any other role has a vote, and may be this leader. */
static void begin_promote(struct membership *membership, const struct configuration_member *m)
{
    membership->change->id = m->id;
    if (m->role != CONFIGURATION_LEARNER && stays_learner(&membership->change->request))
        change_end(
            membership, LOCKSTEP_EINVAL,
            "%s is a voter, and cannot become a learner; remove it, and add it again with an empty data directory",
            m->name);
    else if (m->role == CONFIGURATION_VOTER)
        begin_confirm(membership, "it is already a voter");
    else if (m->role == CONFIGURATION_INCOMING)
        begin_in_joint(membership);
    else if (m->role == CONFIGURATION_LEARNER)
        change_step_to(membership, CHANGE_CATCH_UP);
    else
        change_end(membership, LOCKSTEP_EINVAL, "%s is being removed", m->name);
}

/* Whether the member `m` is a learner, or is already taking the place of the old member. */
static bool member_may_replace(const struct configuration *now, const struct configuration_member *m,
                               raft_member old_id)
{
    return m->role == CONFIGURATION_LEARNER ||
           (m->role == CONFIGURATION_INCOMING && configuration_find(now, old_id)->role == CONFIGURATION_LEAVING);
}

/* Admit the requested node, or continue with the learner of an earlier request. A replacement may share its name and
 * addresses with the member c->old_id. */
static void begin_add(struct membership *membership)
{
    struct node_change *c = membership->change;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct configuration_member *taken = change_find_conflict(now, &c->request, c->old_id);
    if (taken == NULL)
        begin_dial(membership);
    else if (!member_matches_request(taken, &c->request) ||
             (c->old_id != 0 && !member_may_replace(now, taken, c->old_id)))
        change_end(membership, LOCKSTEP_EINVAL, "the member %s has this name or address already: client %s, peer %s",
                   taken->name, taken->client, taken->peer);
    else
        begin_promote(membership, taken);
}

/* Begins `member add`. Addresses that the request omits come from this node's configuration file, unless the node is
 * already a member. */
static void begin_add_with_defaults(struct membership *membership)
{
    struct node_change_request *r = &membership->change->request;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct node_member_options *listed = node_listed_find(&membership->replication, r->name);
    const bool lacks_address = !configuration_has_name(now, r->name) && (r->client[0] == 0 || r->peer[0] == 0);

    if (lacks_address && listed == NULL) {
        change_end(membership, LOCKSTEP_EINVAL,
                   "%s was not in the leader's configuration file when the leader started; give its addresses: "
                   "lockstep member add %s --client HOST:PORT --peer HOST:PORT",
                   r->name, r->name);
        return;
    }

    if (lacks_address && r->client[0] == 0) snprintf(r->client, sizeof r->client, "%s", listed->client);
    if (lacks_address && r->peer[0] == 0) snprintf(r->peer, sizeof r->peer, "%s", listed->peer);
    begin_add(membership);
}

/* Distinguishes a repeated request from a mistyped name. The configuration records only the names of removed
 * members, so any id is accepted. */
static bool change_names_former_member(const struct configuration *now, const char *name)
{
    uint8_t id[sizeof(raft_member)];
    const bool is_id = strlen(name) == 2 * sizeof id && text_parse_hex(name, 2 * sizeof id, id);

    return is_id || configuration_has_removed(now, name);
}

static void begin_replace(struct membership *membership)
{
    struct node_change *c = membership->change;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct configuration_member *old = configuration_member_named(now, c->request.old_name);
    if (old == NULL) {
        /* The old member is gone. That is a success if an earlier request has completed this very replacement. */
        const struct configuration_member *taken = configuration_member_named(now, c->request.name);
        if (taken != NULL) c->id = taken->id;
        if (taken != NULL && member_matches_request(taken, &c->request) &&
            change_names_former_member(now, c->request.old_name))
            begin_confirm(membership, "it has already replaced the old member");
        else
            change_end(membership, LOCKSTEP_ENOTFOUND, "no member is named %s; `lockstep status` shows the names",
                       c->request.old_name);
        return;
    }

    const bool is_leader = old->id == membership->identity.member_id && old->role != CONFIGURATION_LEAVING;
    const bool keeps_address = c->request.peer[0] == 0 || strcmp(c->request.peer, old->peer) == 0;
    if (is_leader && keeps_address && strcmp(old->name, c->request.name) == 0) {
        change_reject_running_member(membership, old->name, old->id);
        return;
    }

    if (is_leader) {
        change_end(membership, LOCKSTEP_EINVAL,
                   "%s is the current leader; transfer leadership first: lockstep leader transfer", old->name);
        return;
    }

    if (node_dispute_would_be_replayed(&membership->apply)) {
        change_end(membership, LOCKSTEP_EINVAL,
                   "the states differ, and %s would replay the log of %s into yet another state; first run `lockstep "
                   "member snapshot` and `lockstep leader transfer` for the member whose state you keep",
                   c->request.name, membership->identity.name);
        return;
    }

    c->old_id = old->id;
    if (!c->request.sets_priority) c->request.priority = old->priority;
    if (c->request.client[0] == 0) memcpy(c->request.client, old->client, sizeof c->request.client);
    if (c->request.peer[0] == 0) memcpy(c->request.peer, old->peer, sizeof c->request.peer);
    begin_add(membership);
}

/* Begins a change that concerns an existing member: a move, a promotion, a new priority or a removal. */
static void begin_with_member(struct membership *membership)
{
    struct node_change *c = membership->change;
    const struct configuration *now = &node_configuration_latest(&membership->replication)->configuration;
    const struct configuration_member *m = configuration_member_named(now, c->request.name);
    if (m == NULL) {
        change_end(membership, LOCKSTEP_ENOTFOUND, "no member is named %s; `lockstep status` shows the names",
                   c->request.name);
    } else if (c->request.kind == NODE_CHANGE_MOVE) {
        begin_move(membership, m);
    } else if (c->request.kind == NODE_CHANGE_PROMOTE) {
        begin_promote(membership, m);
    } else if (c->request.kind == NODE_CHANGE_SET_PRIORITY) {
        c->id = m->id;
        change_conclude(membership, "it already has this priority");
    } else {
        c->old_id = m->id;
        change_step_to(membership, CHANGE_VOTE);
    }
}

void node_change_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    if (c->step == CHANGE_NONE) return;

    /* A leader that removed itself steps down in the event that commits its removal, before the effects report the
     * commit. So read the commit index from the core. */
    node_configurations_commit(&membership->replication, raft_commit_index(membership->raft));
    if (change_is_committed(membership)) {
        change_conclude(membership, "");
        return;
    }

    if (!raft_is_leader(membership->raft)) {
        change_end(membership, LOCKSTEP_EUNAVAILABLE, "leadership was lost; repeat the command to resume the change");
        return;
    }

    if (membership->now_ns >= c->deadline_ns) {
        if (c->step == CHANGE_DIAL || c->step == CHANGE_CONFIRM) /* nothing was appended */
            change_end(membership, LOCKSTEP_EUNAVAILABLE, "%s", c->progress);
        else
            change_end(membership, LOCKSTEP_ETIMEDOUT, "%s; repeat the command to resume the change",
                       c->progress[0] != 0 ? c->progress : "timed out");
        return;
    }

    /* Not a switch: when a step completes, the next one runs in the same iteration. */
    if (c->step == CHANGE_DIAL) dial_step(membership);
    if (c->step == CHANGE_CONFIRM) confirm_step(membership);
    if (c->step == CHANGE_LEARN) learn_step(membership);
    if (c->step == CHANGE_CATCH_UP) catch_up_step(membership);
    if (c->step == CHANGE_VOTE) vote_step(membership);
    if (c->step == CHANGE_MOVE) move_step(membership);
    if (c->step == CHANGE_PRIORITY) priority_step(membership);
}

/* Starts a requested change. This is deferred to the iteration, because a change may end immediately, and callbacks
 * must only be called from node_drain(). */
void node_change_begin_step(struct membership *membership)
{
    struct node_change *c = membership->change;
    if (c->superseded) { /* a second call asked for the same change: it gets the result, and the first call ends here */
        const struct node_change_result result = {.error = LOCKSTEP_EUNAVAILABLE,
                                                  .why = "the same change was requested by another call"};
        c->superseded = false;
        membership->owner.member_changed(membership->owner.context, c->superseded_tag, &result);
    }

    if (!c->begins) return;
    lk_assert(c->step == CHANGE_NONE);

    c->begins = false;
    c->id = c->old_id = 0;
    c->peer = RAFT_MEMBERS_MAX;
    c->progress[0] = 0;
    c->begun_ns = membership->now_ns;
    c->hear_deadline_ns = membership->now_ns + 2 * membership->options.election_timeout_ns;

    /* change_end() needs a running change; begin_*() below sets the real step. */
    change_step_to(membership, CHANGE_VOTE);
    if (!raft_is_leader(membership->raft)) return; /* node_change_step() reports the lost leadership */

    switch (c->request.kind) {
    case NODE_CHANGE_ADD: begin_add_with_defaults(membership); break;
    case NODE_CHANGE_REPLACE: begin_replace(membership); break;
    case NODE_CHANGE_MOVE:
    case NODE_CHANGE_SET_PRIORITY:
    case NODE_CHANGE_PROMOTE:
    case NODE_CHANGE_REMOVE: begin_with_member(membership); break;
    }
}

static uint64_t change_deadline_ns(const struct membership *membership)
{
    if (membership->change->begins) return membership->now_ns;
    return membership->change->step != CHANGE_NONE ? membership->now_ns + NODE_CHANGE_LOOK_NS : UINT64_MAX;
}

/* Whether `b` repeats the request `a`. Either may identify the old member by name or by id, and `b` may omit
 * addresses. */
static bool change_is_repeated(const struct membership *membership, const struct node_change_request *a,
                               const struct node_change_request *b)
{
    if (a->kind != b->kind || a->learner != b->learner || strcmp(a->name, b->name) != 0) return false;
    if (b->client[0] != 0 && strcmp(a->client, b->client) != 0) return false;
    if (b->peer[0] != 0 && strcmp(a->peer, b->peer) != 0) return false;

    raft_member old = node_member_named(&membership->replication, a->old_name);
    return strcmp(a->old_name, b->old_name) == 0 ||
           (old != 0 && old == node_member_named(&membership->replication, b->old_name));
}

int membership_change_members(struct membership *membership, const struct node_change_request *request, uint64_t tag)
{
    struct node_change *c = membership->change;
    lk_assert(!membership->in_iteration);
    node_wake(membership, NODE_LOOP);

    if (!node_is_operational(membership) || membership->stopping) return LOCKSTEP_EUNAVAILABLE;
    if (!raft_is_leader(membership->raft)) return membership->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;

    /* One change at a time. A repeated request takes over, since its first caller has probably disconnected. */
    if (c->begins || c->superseded) return LOCKSTEP_EUNAVAILABLE;
    if (c->step != CHANGE_NONE && !change_is_repeated(membership, &c->request, request)) return LOCKSTEP_EUNAVAILABLE;

    if (c->step != CHANGE_NONE) {
        c->superseded = true;
        c->superseded_tag = c->tag;

        /* The new caller gets the result, so its options apply. */
        c->request.force = request->force;
        if (request->sets_priority) {
            c->request.sets_priority = true;
            c->request.priority = request->priority;
        }
    } else {
        c->request = *request;
        c->begins = true;
    }

    c->tag = tag;
    c->deadline_ns = node_clock_ns(membership) + request->timeout_ns;
    return 0;
}

bool node_change_runs(const struct membership *membership)
{
    return membership->change->begins || membership->change->step != CHANGE_NONE;
}

static void change_status(const struct membership *membership, struct node_status *ret)
{
    snprintf(ret->change, sizeof ret->change, "%.255s", membership->change->progress);
}

const struct membership_module node_change_module = {NODE_STATE(change), .deadline_ns = change_deadline_ns,
                                                     .status = change_status};
