/* SPDX-License-Identifier: Apache-2.0 */
/* loads.c - reads old entries from the disk, for peers that lag behind the ring.
 * Thread: loop, except loads_control_work(). Owns: a range of entries for each such peer.
 *
 * The transport sends the entries directly from LMDB's map. The control thread verifies them first, which also
 * pages them in, so the loop does not wait for the disk. Only a peer that is too slow is served from a copy.
 *
 *   IDLE -> WANTED     the core asks for entries
 *   WANTED -> READING  the transport has sent the previous load
 *   READING -> DONE    the control thread has read the entries
 *   DONE -> IDLE       the core is told */
#include <string.h>
#include <sys/param.h>

#include "server/node/replication/replication.h"

struct load_memory {
    struct storage_range range;
    uint8_t copy[ENTRY_BYTES_MAX];
};

/* Old entries that the control thread reads from the disk for one peer. */
struct node_load {
    /* enum node_load_state. The loop sets IDLE/DONE -> WANTED -> READING, control sets READING -> DONE (release). */
    _Atomic int state;
    struct raft_load wanted;
    struct load_memory *memory; /* allocated at the peer's first load */
    uint64_t copy_due_ns;       /* 0 = the reader holds no entries */
    bool on_its_way;            /* the transport still sends from the range, until its entries_idle() returns true */
    /* The core asked for something else during this read. When the read is done, the core is told to ask again. */
    bool dropped;
};

struct node_loads {
    struct node_load of[RAFT_MEMBERS_MAX]; /* by peer number */
};

void node_loads_want(struct replication *replication, const struct raft_effects *effects)
{
    for (uint32_t i = 0; i < effects->load_count; i++) {
        unsigned peer = node_peer_of(replication, effects->loads[i].peer);
        if (peer == RAFT_MEMBERS_MAX) continue;

        struct node_load *load = &replication->loads->of[peer];
        /* acquire: pairs with the release store in loads_control_work() */
        if (atomic_load_explicit(&load->state, memory_order_acquire) == NODE_LOAD_READING) {
            /* That read is for an earlier leadership, or for the previous peer with this number. */
            load->dropped = true;
            continue;
        }

        load->wanted = effects->loads[i];
        atomic_store_explicit(&load->state, NODE_LOAD_WANTED, memory_order_relaxed);
    }

    /* node_loads_step() begins to read in the next iteration. Without this wake, that iteration might only come with
     * the next heartbeat. */
    if (effects->load_count > 0) node_wake(replication, NODE_LOOP);
}

void node_load_lend(struct replication *replication, const struct raft_send *s, struct transport_send *send)
{
    struct node_load *load = &replication->loads->of[send->peer];
    lk_assert(s->first == load->wanted.first && s->last - s->first < load->memory->range.count);

    send->entries = load->memory->range.entries;
    send->entries_bytes = load->memory->range.bytes;
    load->on_its_way = true;
}

/* End the read transaction when the entries are sent, or have waited too long. */
static void load_release(struct replication *replication, unsigned peer)
{
    struct node_load *load = &replication->loads->of[peer];
    bool is_sent = load->on_its_way && replication->transport->ops->entries_idle(replication->transport, peer);
    if (!is_sent) {
        if (replication->now_ns < load->copy_due_ns) return;

        /* An open read transaction keeps LMDB from reusing pages. Move the entries to a copy, in place, so that the
         * transport continues from there. */
        struct storage_range *range = &load->memory->range;
        uint8_t *to = load->memory->copy;
        for (struct iovec *entry = range->entries; entry < range->entries + range->count; entry++) {
            memcpy(to, entry->iov_base, entry->iov_len);
            entry->iov_base = to;
            to += entry->iov_len;
        }
    }

    storage_read_end(replication->peer_readers[peer]);
    load->copy_due_ns = 0;
}

static void load_begin(struct replication *replication, unsigned peer)
{
    struct node_load *load = &replication->loads->of[peer];

    /* The read overwrites the range, so the transport must be done with the previous load. */
    if (load->on_its_way && !replication->transport->ops->entries_idle(replication->transport, peer)) return;
    load->on_its_way = false;

    if (load->memory == NULL) load->memory = node_reserve(&replication->common, sizeof *load->memory);
    if (load->memory == NULL) return; /* every iteration tries again */

    load->copy_due_ns = replication->now_ns + STORAGE_RANGE_NS;
    /* release: pairs with the acquire load in loads_control_work; the request must be visible before the state. */
    atomic_store_explicit(&load->state, NODE_LOAD_READING, memory_order_release);
    node_wake(replication, NODE_CONTROL);
}

/* Tell the core which entries are ready for this peer. If there are none, the core asks again. */
static void load_entries_ready(struct replication *replication, unsigned peer, raft_index first, raft_index last,
                               uint64_t bytes)
{
    raft_member id = node_peer_at(replication, peer)->id;
    node_step(replication, (struct raft_event){.type = RAFT_EVENT_LOADED, .as.loaded = {id, first, last, bytes}});
}

void node_loads_step(struct replication *replication)
{
    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        struct node_load *load = &replication->loads->of[peer];
        int state = atomic_load_explicit(&load->state, memory_order_acquire); /* pairs with control's release */
        if (load->copy_due_ns != 0 && state != NODE_LOAD_READING) load_release(replication, peer);
        if (state == NODE_LOAD_WANTED) load_begin(replication, peer);
        if (state != NODE_LOAD_DONE) continue;

        atomic_store_explicit(&load->state, NODE_LOAD_IDLE, memory_order_relaxed);
        const struct storage_range *range = &load->memory->range;
        load_entries_ready(replication, peer, load->wanted.first, load->wanted.first + range->count - 1, range->bytes);

        /* Answer the request that arrived during the read with an empty range, so that the core repeats it. */
        if (load->dropped) load_entries_ready(replication, peer, 1, 0, 0);
        load->dropped = false;
    }
}

static void loads_control_work(struct replication *replication)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_load *load = &replication->loads->of[peer];
        /* acquire: pairs with load_begin()'s release */
        if (atomic_load_explicit(&load->state, memory_order_acquire) != NODE_LOAD_READING) continue;

        /* A failed read is temporary, and the core asks again: the entry is not stored yet, or memory was short. A
         * corrupt entry will be removed, and the peer then needs a snapshot (J7). */
        (void)storage_read_range(replication->peer_readers[peer], load->wanted.first, load->wanted.last,
                                 MIN(load->wanted.bytes_max, sizeof load->memory->copy), &load->memory->range);

        /* release: pairs with the acquire loads on the loop; the entries must be visible before the state. */
        atomic_store_explicit(&load->state, NODE_LOAD_DONE, memory_order_release);
        node_wake(replication, NODE_LOOP);
    }
}

const struct replication_module node_loads_module = {NODE_STATE(loads), .control_work = loads_control_work};
