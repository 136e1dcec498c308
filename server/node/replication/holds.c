/* SPDX-License-Identifier: Apache-2.0 */
/* holds.c - frees the bytes of the ring that no reader needs, and measures which reader holds the rest.
 * Thread: loop. */
#include "server/node/core.h"

struct node_holds {
    struct {
        ring_pos pos; /* the oldest byte in use; UINT64_MAX = none */
        uint64_t since_ns;
    } of[NODE_HOLDERS];
};

/* Note for each reader of the ring since when its oldest byte has been the same. This is checked once a turn. */
void node_holds_step(struct node *node)
{
    storage_reclaim(node->storage);
    ring_pos lowest[NODE_HOLDERS] = {[NODE_HOLDER_JOURNAL] = ring_pinned(node->ring, RING_PIN_JOURNAL),
                                     [NODE_HOLDER_LOG] = ring_pinned(node->ring, RING_PIN_LOG),
                                     [NODE_HOLDER_PEERS] = UINT64_MAX};
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        ring_pos pos = ring_pinned(node->ring, RING_PIN_PEER + peer);
        if (pos < lowest[NODE_HOLDER_PEERS]) lowest[NODE_HOLDER_PEERS] = pos;
    }
    for (unsigned i = 0; i < NODE_HOLDERS; i++) {
        if (lowest[i] == node->holds->of[i].pos) continue;
        node->holds->of[i].pos = lowest[i];
        node->holds->of[i].since_ns = node->now_ns;
    }
}

static void holds_status(const struct node *node, struct node_status *ret)
{
    if (!node_is_operational(node)) return;
    ring_status_read(node->ring, &ret->ring);
    for (unsigned i = 0; i < NODE_HOLDERS; i++) {
        if (node->holds->of[i].pos >= ret->ring.tail) continue; /* this reader needs no byte of the ring */
        ret->holds[i].bytes = ret->ring.tail - node->holds->of[i].pos;
        ret->holds[i].held_ns = node->now_ns - node->holds->of[i].since_ns;
    }
}

const struct node_part node_holds_part = {.state = NODE_STATE(holds), .status = holds_status};
