/* SPDX-License-Identifier: Apache-2.0 */
/* leadership.c - follows which member leads, logs why that changed, and hands leadership over on request.
 * Thread: loop. Owns: replication->leader, and the transfer that a caller waits for. */
#include <stdio.h>
#include <string.h>

#include "server/node/replication/replication.h"

struct node_leadership {
    raft_term leader_term; /* the term in which replication->leader was last set */
    bool leader_hung_up;   /* the leader's connection ended */
    bool transfer_waits;   /* a caller waits for the result of a transfer */
    /* This node has given up leadership for the transfer, and does not know the new leader yet. */
    bool transfer_left;
    raft_member transfer_target; /* 0 = the most caught-up member */
    uint64_t transfer_tag;
    /* The newest term with a known leader, since when that leader is known, and the count of such terms before. */
    raft_term led_term;
    uint64_t led_since_ns, changes;
    uint64_t connections;           /* the events besides new terms that have ended an era; see node_era() */
    char ended[NODE_WHY_BYTES_MAX]; /* ": NAME REASON" of the leader that was lost last */
};

unsigned replication_leader(const struct replication *replication)
{
    return node_peer_of(replication, replication->leader);
}

/* Why the previous leader no longer leads, as far as this node can see. */
static const char *leader_end(const struct replication *replication, const struct raft_effects *effects)
{
    bool higher_term = effects->term > replication->leadership->leader_term;
    if (replication->leader == replication->identity.member_id) {
        if (effects->transfer_done > 0) return "handed leadership over";
        if (replication->failed != 0 || node_disk_abstains(replication)) return "cannot write to its disk";
        if (replication->declines_leadership) return "cannot apply what is committed";
        return higher_term ? "stepped down for a higher term"
                           : "lost contact with a majority of the voters for an election timeout";
    }

    /* Only TimeoutNow turns a follower into a candidate without a pre-vote. */
    if (effects->role == RAFT_CANDIDATE) return "handed leadership over";
    if (replication->leadership->leader_hung_up) return "ended its connection";
    return higher_term ? "stepped down for a higher term" : "was silent for an election timeout";
}

uint64_t node_leader_age_ns(const struct replication *replication)
{
    return replication->leader != 0 ? replication->now_ns - replication->leadership->led_since_ns : 0;
}

uint64_t node_leader_changes(const struct replication *replication)
{
    return replication->leadership->changes;
}

/* Logs an event for a new leader. A leader that is heard again in the same term is not new. */
static void leader_note(struct replication *replication, raft_term term)
{
    struct node_leadership *l = replication->leadership;
    unsigned peer = replication_leader(replication);
    if (peer == RAFT_MEMBERS_MAX) return;

    if (term != l->led_term) {
        const char *name = replication->options.members[peer].name;
        node_event_log_add(&replication->common, LEVEL_INFO, name, "%s leads in term %llu%s.", name,
                           (unsigned long long)term, l->ended);
        if (l->led_term != 0) l->changes++;
        l->led_term = term;
        l->led_since_ns = replication->now_ns;
    }

    l->ended[0] = 0;
}

void node_leader_changed(struct replication *replication, const struct raft_effects *effects)
{
    const struct node_options *o = &replication->options;
    if (effects->role == RAFT_CANDIDATE) replication->counters.elections++;

    bool is_new = effects->leader != replication->leader;
    if (is_new) {
        unsigned peer = node_peer_of(replication, effects->leader);
        unsigned before = replication_leader(replication);
        char why[NODE_WHY_BYTES_MAX] = "";
        if (before < RAFT_MEMBERS_MAX)
            snprintf(why, sizeof why, ": %s %s", o->members[before].name, leader_end(replication, effects));
        node_log(replication, NODE_LOG_INFO, "leader: term=%llu leader=%s%s", (unsigned long long)effects->term,
                 peer < RAFT_MEMBERS_MAX ? o->members[peer].name : "none", why);

        replication->leadership->leader_hung_up = false;
        if (why[0] != 0) memcpy(replication->leadership->ended, why, sizeof why);
    }

    replication->leader = effects->leader;
    replication->leadership->leader_term = effects->term;
    if (is_new) node_peers_handshake_update(replication); /* it says whether this node has a leader (I8) */
    if (is_new) replication->on_leader_changed(replication->listener);
    leader_note(replication, effects->term);
    replication->changed = true;
}

void node_leader_hangup(struct replication *replication)
{
    replication->leadership->leader_hung_up = true;
}

/* Returns the current "era", a number that rises whenever this node may have missed a request for a skip promise.
 *
 * A leader skips a command without the promise of a member that is not connected. When that member returns, it may
 * receive and apply the command before it receives the skip. A query that has been open since before could then
 * reveal a result that officially never existed. So a query may show entries beyond its read index only within the
 * era in which it arrived (X5).
 *
 * An era ends with a new term, a new connection to the leader, a log entry that declares this member silent, or a
 * snapshot that may contain such an entry. */
uint64_t node_era(const struct replication *replication)
{
    return raft_current_term(replication->raft) + replication->leadership->connections;
}

void node_era_end(struct replication *replication)
{
    replication->leadership->connections++;
}

void node_era_connected(struct replication *replication, unsigned peer)
{
    if (replication->leader == 0 || replication->leader == node_peer_at(replication, peer)->id)
        replication->leadership->connections++;
}

static void transfer_settle(struct replication *replication, int error)
{
    if (!replication->leadership->transfer_waits) return;

    replication->leadership->transfer_waits = false;
    replication->owner.transferred(replication->owner.context, replication->leadership->transfer_tag, error);
}

void node_transfer_follow(struct replication *replication, const struct raft_effects *fx)
{
    if (fx->transfer_done < 0) transfer_settle(replication, LOCKSTEP_ETIMEDOUT);
    if (fx->transfer_done > 0) replication->leadership->transfer_left = true;

    /* The transfer ended our leadership. The new leader's first message tells who won; answer the caller then. */
    if (replication->leadership->transfer_left && replication->leader != 0) {
        replication->leadership->transfer_left = false;
        raft_member target = replication->leadership->transfer_target;
        bool done =
            target != 0 ? replication->leader == target : replication->leader != replication->identity.member_id;
        transfer_settle(replication, done ? 0 : LOCKSTEP_ETIMEDOUT);
    }
}

/* Starts a transfer that an operator has requested; an empty `target` lets the core choose. After 0, the result
 * arrives through owner.transferred. EEXIST means that the target already leads. */
int replication_transfer(struct replication *replication, const char *target, uint64_t tag)
{
    lk_assert(!replication->in_iteration);
    node_wake(replication, NODE_LOOP);

    if (!node_is_operational(replication)) return LOCKSTEP_EUNAVAILABLE;
    if (!raft_is_leader(replication->raft))
        return replication->leader != 0 ? LOCKSTEP_ENOTLEADER : LOCKSTEP_EUNAVAILABLE;
    if (replication->leadership->transfer_waits) return LOCKSTEP_EUNAVAILABLE;

    struct raft_event event = {.type = RAFT_EVENT_TRANSFER};
    if (target[0] != 0) {
        event.as.transfer.target = node_member_named(replication, target);
        if (event.as.transfer.target == 0) return LOCKSTEP_ENOTFOUND;
        if (event.as.transfer.target == replication->identity.member_id) return LOCKSTEP_EEXIST;
        if (!replication->member_is_caught_up(replication->listener, event.as.transfer.target))
            return LOCKSTEP_EUNAVAILABLE;
    }

    int rc = node_step(replication, event).error;
    if (rc != 0) return rc;

    replication->leadership->transfer_waits = true;
    replication->leadership->transfer_target = event.as.transfer.target;
    replication->leadership->transfer_tag = tag;
    return 0;
}

const struct replication_module node_leadership_module = {NODE_STATE(leadership)};
