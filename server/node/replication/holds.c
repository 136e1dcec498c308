/* SPDX-License-Identifier: Apache-2.0 */
/* holds.c - frees the bytes of the ring that no reader needs, and measures which reader holds the rest.
 * Thread: loop. */
#include "server/node/replication/replication.h"

struct node_holds {
    struct {
        ring_pos pos; /* the oldest byte in use; UINT64_MAX = none */
        uint64_t since_ns;
    } of[NODE_HOLDERS];
};

/* Frees ring space, and records since when each reader has held its oldest byte. The status shows this, so that an
 * operator can see why the ring is full. */
void node_holds_step(struct replication *replication)
{
    storage_reclaim(replication->storage);

    ring_pos lowest[NODE_HOLDERS] = {[NODE_HOLDER_JOURNAL] = ring_pinned(replication->ring, RING_PIN_JOURNAL),
                                     [NODE_HOLDER_LOG] = ring_pinned(replication->ring, RING_PIN_LOG),
                                     [NODE_HOLDER_PEERS] = UINT64_MAX};
    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        ring_pos pos = ring_pinned(replication->ring, RING_PIN_PEER + peer);
        if (pos < lowest[NODE_HOLDER_PEERS]) lowest[NODE_HOLDER_PEERS] = pos;
    }

    for (unsigned i = 0; i < NODE_HOLDERS; i++) {
        if (lowest[i] == replication->holds->of[i].pos) continue;
        replication->holds->of[i].pos = lowest[i];
        replication->holds->of[i].since_ns = replication->now_ns;
    }
}

static void holds_status(const struct replication *replication, struct node_status *ret)
{
    if (!node_is_operational(replication)) return;

    ring_status_read(replication->ring, &ret->ring);
    for (unsigned i = 0; i < NODE_HOLDERS; i++) {
        if (replication->holds->of[i].pos >= ret->ring.tail) continue; /* this reader needs no byte of the ring */
        ret->holds[i].bytes = ret->ring.tail - replication->holds->of[i].pos;
        ret->holds[i].held_ns = replication->now_ns - replication->holds->of[i].since_ns;
    }
}

const struct replication_module node_holds_module = {NODE_STATE(holds), .status = holds_status};
