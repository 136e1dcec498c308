/* SPDX-License-Identifier: Apache-2.0 */
/* memory.c - nodes of one host share memory. The real filter (transport/shm/local.c) runs over the simulated network
 * and local links. A watch between the filter and the node passes the messages to the checks.
 *
 *   node <-- watch, here <-- transport/shm/local.c <-- sim_net
 *                                    ^-- sim_link, and the rings of the other nodes
 *
 * A dead process's ring stays unchanged. The readers keep the ring mapped until they learn of the hang-up. */
#include <stdlib.h>

#include "base/assert.h"
#include "server/node/layers.h"
#include "kit/sim/world.h"
#include "transport/shm/local.h"

struct watch {
    struct transport base; /* first, so that the ops can cast to the watch */
    struct transport *inner;
    struct member *m;
    /* By peer: the term in which this node read the peer's ring, until a fall to TCP; and the laps counted so far. */
    raft_term pulled_in[RAFT_MEMBERS_MAX];
    uint64_t lapped[RAFT_MEMBERS_MAX];
};

static struct watch *watch_of(struct transport *t)
{
    return (struct watch *)t;
}

static int watch_send(struct transport *t, const struct transport_send *send)
{
    struct watch *watch = watch_of(t);
    if (send->type == MESSAGE_RAFT) checks_said(watch->m, send->raft);
    return watch->inner->ops->send(watch->inner, send);
}

static uint64_t watch_queued_bytes(struct transport *t, unsigned peer)
{
    return watch_of(t)->inner->ops->queued_bytes(watch_of(t)->inner, peer);
}

static bool watch_entries_idle(struct transport *t, unsigned peer)
{
    return watch_of(t)->inner->ops->entries_idle(watch_of(t)->inner, peer);
}

/* Check and count a message that the filter has built from shared memory. */
static void watch_check_shared(struct watch *watch, const struct transport_message *received)
{
    struct world *world = watch->m->world;
    const struct raft_message *message = &received->raft;
    if (received->type != MESSAGE_RAFT) world_violated(world, "a frame of type %u comes from memory", received->type);
    checks_shared(watch->m, received);

    switch (message->type) {
    case RAFT_APPEND_ENTRIES:
        world->memory.entries += message->as.append.last_index - message->as.append.prev_log_index;
        watch->pulled_in[received->peer] = message->term;
        break;
    case RAFT_HEARTBEAT: world->memory.beats++; break;
    default: world->memory.acks++;
    }
}

/* Entries that came from a peer's ring earlier in this term now come over TCP. */
static void watch_count_fallback(struct watch *watch, unsigned peer)
{
    struct memory_counts *counts = &watch->m->world->memory;
    struct transport_peer_status status;
    watch->inner->ops->peer_status(watch->inner, peer, &status);

    if (status.lapped > watch->lapped[peer]) counts->lapped++;
    counts->falls++;
    watch->lapped[peer] = status.lapped;
    watch->pulled_in[peer] = 0;
}

static bool watch_next(struct transport *t, struct transport_message *ret)
{
    struct watch *watch = watch_of(t);
    if (!watch->inner->ops->next(watch->inner, ret)) return false;

    /* A message that the simulated network has not delivered must have come from shared memory. */
    if (!sim_net_hands(watch->m->world->net, watch->m->i)) {
        watch_check_shared(watch, ret);
    } else if (ret->type == MESSAGE_RAFT && ret->raft.type == RAFT_APPEND_ENTRIES && ret->body_bytes > 0 &&
               ret->raft.term == watch->pulled_in[ret->peer]) {
        watch_count_fallback(watch, ret->peer);
    }
    return true;
}

static void watch_consume(struct transport *t)
{
    watch_of(t)->inner->ops->consume(watch_of(t)->inner);
}

static void watch_flush(struct transport *t)
{
    watch_of(t)->inner->ops->flush(watch_of(t)->inner);
}

static uint64_t watch_flush_within_ns(const struct transport *t)
{
    const struct transport *inner = ((const struct watch *)t)->inner;
    return inner->ops->flush_within_ns(inner);
}

static int watch_peer_set(struct transport *t, unsigned peer, const char *name, const char *address)
{
    return watch_of(t)->inner->ops->peer_set(watch_of(t)->inner, peer, name, address);
}

static void watch_handshake_set(struct transport *t, const struct transport_handshake *handshake)
{
    watch_of(t)->inner->ops->handshake_set(watch_of(t)->inner, handshake);
}

static void watch_peer_status(struct transport *t, unsigned peer, struct transport_peer_status *ret)
{
    watch_of(t)->inner->ops->peer_status(watch_of(t)->inner, peer, ret);
}

static uint64_t watch_frames_refused(struct transport *t)
{
    return watch_of(t)->inner->ops->frames_refused(watch_of(t)->inner);
}

static void watch_observers(struct transport *t, struct transport_observers *ret)
{
    watch_of(t)->inner->ops->observers(watch_of(t)->inner, ret);
}

static bool watch_asked(struct transport *t, struct transport_question *ret)
{
    return watch_of(t)->inner->ops->asked(watch_of(t)->inner, ret);
}

static void memory_watch_answer(struct transport *t, uint64_t ticket, const void *packet, size_t bytes)
{
    watch_of(t)->inner->ops->answer(watch_of(t)->inner, ticket, packet, bytes);
}

static void watch_close(struct transport *t)
{
    struct watch *watch = watch_of(t);
    watch->inner->ops->close(watch->inner);
    free(watch);
}

static const struct transport_ops watch_ops = {
    .send = watch_send,
    .queued_bytes = watch_queued_bytes,
    .entries_idle = watch_entries_idle,
    .next = watch_next,
    .consume = watch_consume,
    .flush = watch_flush,
    .flush_within_ns = watch_flush_within_ns,
    .peer_set = watch_peer_set,
    .handshake_set = watch_handshake_set,
    .peer_status = watch_peer_status,
    .frames_refused = watch_frames_refused,
    .observers = watch_observers,
    .asked = watch_asked,
    .answer = memory_watch_answer,
    .close = watch_close,
};

static uint64_t link_clock(const void *context)
{
    return sim_host_clock_ns(context);
}

static void report(void *context, const char *text)
{
    struct member *m = context;
    sim_host_log(&m->host, "transport", text);
}

struct transport *sim_memory_open(struct member *m, struct transport *beneath, const struct transport_owner *owner,
                                  const struct transport_handshake *handshake)
{
    struct world *world = m->world;
    struct watch *watch = calloc(1, sizeof *watch);
    lk_assert(watch != NULL);

    const struct local_options options = {
        .owner = *owner,
        .inner = beneath,
        .link = sim_link_open(world->links, m->i, world->plan.host[m->i], link_clock, m),
        .handshake = *handshake,
        .self = node_options_of(m->host.node)->self,
        .report_context = m,
        .report = report,
    };
    int rc = local_open(&options, &watch->inner);
    lk_assert(rc == 0);

    watch->base.ops = &watch_ops;
    watch->m = m;
    return &watch->base;
}
