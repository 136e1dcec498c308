/* SPDX-License-Identifier: Apache-2.0 */
/* takeover.c - see takeover.h.
 * Owns: the incoming snapshot while the leader sends none, and the child that reads it.
 *
 *   FETCH the pieces, as a repair does (J7) ──> READ: a child starts from them ──> PLACE them as the newest snapshot
 *
 * The log stays, and the node replicates and votes all the time. */
#include "server/node/takeover.h"

#include <inttypes.h>
#include <string.h>

#include "server/node/decisions.h"
#include "server/node/divergence.h"
#include "server/node/install.h"
#include "server/node/machine.h"
#include "server/node/peers.h"
#include "server/node/reports.h"
#include "server/node/snapshots.h"

#define TAKEOVER_ASK_NS       (200 * NODE_MS)
#define TAKEOVER_LEADER_NS    (2000 * NODE_MS) /* within this time a leader sends the next piece of its snapshot */
#define TAKEOVER_SILENCE_NS   (5000 * NODE_MS) /* without a piece, before the next member is asked */
#define TAKEOVER_PAUSE_NS_MAX (60000 * NODE_MS)

enum takeover_step { TAKEOVER_NONE, TAKEOVER_FETCH, TAKEOVER_READ, TAKEOVER_PLACE };

struct node_takeover {
    enum takeover_step step;
    raft_member giver;
    raft_index needed; /* the snapshot must contain this block */
    uint64_t due_ns;   /* of the next request, or of the next attempt */
    uint64_t piece_ns, pause_ns;
    uint64_t installs; /* the storage's count before PLACE */
    struct child *child;
};

bool node_takeover_reads(const struct node *node)
{
    return node->takeover->child != NULL;
}

void node_takeover_cancel(struct node *node)
{
    node_child_close(node, &node->takeover->child);
    node->takeover->step = TAKEOVER_NONE;
}

/* The block that another member's snapshot must contain; 0 = this replica needs no other state, or may take none. */
static raft_index takeover_needed(const struct node *node)
{
    raft_index needed = node_state_differs(node) ? node_divergence_index(node) : node_machine_stand(node)->at.index;
    if (needed == 0 || (node_state_differs(node) && !node_divergence_wants_state(node))) return 0;
    if (node_pledge(node)->at.index != 0 || node_decision_is_open(node) || node->options.snapshot_after_bytes == 0)
        return 0;
    if (needed > node->effects.commit) needed = node->effects.commit;
    if (needed < node_decided(node)) needed = node_decided(node);
    return needed > node_snapshot_index(node) ? needed : node_snapshot_index(node);
}

static void takeover_fail(struct node *node, const char *why)
{
    struct node_takeover *t = node->takeover;
    node_log(node, NODE_LOG_WARN, "the state of another member cannot be used: %s; it is asked for again", why);
    t->pause_ns = t->pause_ns < TAKEOVER_PAUSE_NS_MAX / 2 ? 2 * t->pause_ns + TAKEOVER_ASK_NS : TAKEOVER_PAUSE_NS_MAX;
    t->due_ns = node->now_ns + t->pause_ns;
    node_takeover_cancel(node);
    storage_install_drop(node->storage);
}

static void takeover_begin(struct node *node, raft_index needed)
{
    struct node_takeover *t = node->takeover;
    uint64_t leader_ns = node_install_piece_ns(node);
    if (node->now_ns < t->due_ns || node_install_runs(node) ||
        (leader_ns != 0 && node->now_ns - leader_ns < TAKEOVER_LEADER_NS))
        return;
    t->giver = node_member_past(node, (struct log_point){needed, 0}, false);
    if (t->giver == 0) return;
    storage_install_drop(node->storage);
    t->step = TAKEOVER_FETCH;
    t->needed = needed;
    t->piece_ns = node->now_ns;
    node_wake(node, NODE_LOOP);
}

void node_takeover_piece(struct node *node, const struct transport_message *message)
{
    struct node_takeover *t = node->takeover;
    struct node_piece_head head;
    if (t->step != TAKEOVER_FETCH || message->partial || message->member_id != t->giver ||
        message->body_bytes <= sizeof head)
        return;
    memcpy(&head, message->body, sizeof head);
    struct storage_snapshot is = snapshot_from_bytes(&head.is);
    if (is.base.index < t->needed || head.offset >= is.bytes) return;
    if (storage_install_piece(node->storage, &is, head.offset, message->body + sizeof head,
                              message->body_bytes - sizeof head) == 0)
        t->due_ns = t->piece_ns = node->now_ns;
}

static void takeover_fetch(struct node *node, const struct storage_incoming *held, const struct storage_status *status)
{
    struct node_takeover *t = node->takeover;
    const struct node_piece_name name = {.checksum = held->snapshot.checksum,
                                         .index = held->snapshot.base.index,
                                         .offset = held->offset,
                                         .needed = t->needed};
    const struct transport_send send = {
        .peer = node_peer_of(node, t->giver), .type = MESSAGE_PIECE_GET, .body = &name, .body_bytes = sizeof name};
    if (held->complete) {
        t->child = node_child_open(node, &(struct child_plan){.source = CHILD_FROM_INCOMING});
        if (t->child != NULL) t->step = TAKEOVER_READ;
    } else if (send.peer == RAFT_MEMBERS_MAX || node->now_ns - t->piece_ns > TAKEOVER_SILENCE_NS) {
        node_takeover_cancel(node);
    } else if (node->now_ns >= t->due_ns + (status->install_full ? TAKEOVER_ASK_NS : 0)) {
        t->due_ns = node->now_ns + TAKEOVER_ASK_NS;
        (void)node->transport->ops->send(node->transport, &send);
    }
}

static void takeover_read(struct node *node, const struct storage_incoming *held, const struct storage_status *status)
{
    struct node_takeover *t = node->takeover;
    if (child_has_ended(t->child)) {
        takeover_fail(node, t->child->why);
    } else if (child_runs(t->child) && !node_base_same(&t->child->base, &held->snapshot.base)) {
        takeover_fail(node, "the snapshot is not what its sender says that it is");
    } else if (child_runs(t->child) && t->child->base.index <= status->stored && !node_snapshots_busy(node) &&
               t->child->base.index >= node_snapshot_index(node)) {
        node_machine_end(node); /* a try of the standing machine must not store a snapshot meanwhile */
        t->installs = status->installs;
        t->step = TAKEOVER_PLACE;
        storage_install_beside(node->storage);
    }
}

static void takeover_placed(struct node *node, const struct storage_status *status)
{
    struct node_takeover *t = node->takeover;
    if (status->installs == t->installs) {
        takeover_fail(node, "the disk is full");
        return;
    }
    node_log(node, NODE_LOG_INFO, "the state of another member is taken over: member=%016" PRIx64 " index=%" PRIu64,
             t->giver, t->child->base.index);
    node->counters.states_taken++;
    node_machine_adopt(node, &t->child);
    *t = (struct node_takeover){.step = TAKEOVER_NONE};
}

static void takeover_turn(struct node *node)
{
    struct node_takeover *t = node->takeover;
    struct storage_incoming held;
    struct storage_status status;
    raft_index needed = takeover_needed(node);
    if ((needed == 0 && t->step == TAKEOVER_NONE) || !storage_incoming(node->storage, &held)) return;
    storage_status_read(node->storage, &status);
    if (t->step == TAKEOVER_NONE) {
        takeover_begin(node, needed);
    } else if (t->step == TAKEOVER_PLACE) {
        takeover_placed(node, &status);
    } else if (needed == 0 || needed > t->needed) {
        node_takeover_cancel(node);
        storage_install_drop(node->storage);
    } else if (t->step == TAKEOVER_FETCH) {
        takeover_fetch(node, &held, &status);
    } else {
        takeover_read(node, &held, &status);
    }
}

static int takeover_open(struct node *node)
{
    node->takeover = node_alloc(node, sizeof *node->takeover);
    return node->takeover != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_takeover_part = {.open = takeover_open, .turn = takeover_turn};
