/* SPDX-License-Identifier: Apache-2.0 */
/* loads.c - reads old entries from the disk, for peers that lag behind the ring.
 * Thread: loop, except loads_control_work(): a page fault there delays no heartbeat. Owns: a buffer for each such peer.
 *
 *   IDLE -> WANTED [the core asks] -> READING [the transport has sent the buffer] -> DONE [control] -> IDLE [the core is told] */
#include <string.h>

#include "server/node/replication/replication.h"

static_assert((int)TRANSPORT_APPEND_BYTES_MAX <= (int)ENTRY_BYTES_MAX,
              "a load buffer holds one AppendEntries or one entry");

/* Old entries that the control thread reads from the disk for one peer. */
struct node_load {
    /* enum node_load_state. The loop sets IDLE/DONE -> WANTED -> READING, control sets READING -> DONE (release). */
    _Atomic int state;
    struct raft_load wanted;
    uint8_t *buffer; /* allocated at the peer's first load */
    raft_index ret_last;
    uint64_t ret_bytes;
    bool on_its_way; /* the transport still sends from the buffer, until its entries_idle() returns true */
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
    lk_assert(s->first == load->wanted.first && s->last <= load->ret_last);
    send->entries = load->buffer;
    send->entries_bytes = load->ret_bytes;
    load->on_its_way = true;
}

static void load_begin(struct replication *replication, unsigned peer)
{
    struct node_load *load = &replication->loads->of[peer];
    if (load->on_its_way && !replication->transport->ops->entries_idle(replication->transport, peer)) return;
    load->on_its_way = false;
    if (load->buffer == NULL) load->buffer = node_reserve(&replication->common, ENTRY_BYTES_MAX);
    if (load->buffer == NULL) return; /* every iteration tries again */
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
        if (state == NODE_LOAD_WANTED) load_begin(replication, peer);
        if (state != NODE_LOAD_DONE) continue;
        atomic_store_explicit(&load->state, NODE_LOAD_IDLE, memory_order_relaxed);
        load_entries_ready(replication, peer, load->wanted.first, load->ret_last, load->ret_bytes);
        if (load->dropped) load_entries_ready(replication, peer, 1, 0, 0);
        load->dropped = false;
    }
}

/* Thread: control. */
static void load_read(struct replication *replication, struct node_load *load)
{
    load->ret_bytes = 0;
    load->ret_last = load->wanted.first - 1;
    for (raft_index index = load->wanted.first; index <= load->wanted.last; index++) {
        const uint8_t *entry;
        struct entry_header header;
        /* A failed read is temporary, and the core asks again: the entry is not stored yet, or memory was short. A
         * corrupt entry will be removed, and the peer then needs a snapshot (J7). */
        if (storage_read(replication->control_reader, index, &entry, &header) != 0) break;
        if (load->ret_bytes > 0 && load->ret_bytes + header.bytes > load->wanted.bytes_max) break;
        if (load->ret_bytes + header.bytes > ENTRY_BYTES_MAX) break;
        memcpy(load->buffer + load->ret_bytes, entry, header.bytes);
        load->ret_bytes += header.bytes;
        load->ret_last = index;
    }
    storage_read_end(replication->control_reader);
}

static void loads_control_work(struct replication *replication)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_load *load = &replication->loads->of[peer];
        /* acquire: pairs with load_begin()'s release */
        if (atomic_load_explicit(&load->state, memory_order_acquire) != NODE_LOAD_READING) continue;
        load_read(replication, load);
        /* release: pairs with the acquire loads on the loop; the entries must be visible before the state. */
        atomic_store_explicit(&load->state, NODE_LOAD_DONE, memory_order_release);
        node_wake(replication, NODE_LOOP);
    }
}

const struct replication_module node_loads_module = {NODE_STATE(loads), .control_work = loads_control_work};
