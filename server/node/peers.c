/* SPDX-License-Identifier: Apache-2.0 */
/* peers.c - handle messages from peers, and send the core's messages.
 * Thread: loop, except node_control_work, which reads old blocks for lagging peers.
 *   - The blocks of an APPEND are checked one by one (header, body, chain) in the receive buffer. The core then decides, and only
 *     accepted blocks are copied into the ring. So no claim in the ring ever waits for a socket.
 *   - A send refers to blocks by their ring position. Blocks that have left the ring are read from the log by the control thread,
 *     into the peer's load buffer: a page fault there delays no heartbeat.
 *   - A node with a full ring continues to read messages: without room the core drops the blocks and tells the leader so (R10). */
#include <stdlib.h>
#include <string.h>

#include "server/node/core.h"

static_assert((int)TRANSPORT_APPEND_BYTES_MAX <= (int)BLOCK_BYTES_MAX, "a load buffer holds one append or one block");

/* --- receiving ----------------------------------------------------------------------------------------------- */

static void safety_lost(struct node *node, const struct transport_message *received)
{
    const struct raft_message *message = &received->raft;
    node_fail(node, LOCKSTEP_ECORRUPT,
              "a message from %s (type %u, term %llu) proves that the group's safety is lost: two leaders in a term "
              "or a committed block contradicted; keep all data directories as they are and find the damaged one",
              node->options.members[received->peer].name, message->type, (unsigned long long)message->term);
}

/* Check an APPEND's blocks and list them in node->entries. Returns their count, or -1: a block is invalid, or this
 * node has failed. */
static int entries_read(struct node *node, const struct transport_message *message)
{
    const struct raft_append *append = &message->raft.as.append;
    const uint8_t *at = message->body;
    size_t left = message->body_bytes;
    int count = 0;
    struct block_base previous;
    struct ring_slot slot;
    struct block_header header;
    struct configuration configuration;
    uint32_t configurations = 0;
    bool chained = false;
    if (append->last_index < append->previous_index) return -1;
    /* If this node holds the block before the first one, the first one must chain to it. */
    struct block_base last = ring_last(node->ring);
    if (last.index == append->previous_index && last.term == append->previous_term) {
        previous = last;
        chained = true;
    } else if (ring_find(node->ring, append->previous_index, &slot) == 0 && slot.term == append->previous_term &&
               block_header_read(ring_at(node->ring, slot.pos), slot.bytes, &header) == 0) {
        previous = block_base_after(&header);
        chained = true;
    }
    while (left > 0) {
        if (count == NODE_ENTRIES_MAX || block_header_read(at, left, &header) != 0 || header.bytes > left) return -1;
        if (header.index != append->previous_index + 1 + (uint64_t)count) return -1;
        if (chained && block_chain_check(&previous, &header) != 0) return -1;
        if (header.term > message->raft.term || block_body_check(at, &header) != 0) return -1;
        /* The core identifies a block by index and term, because only one leader can have made it. Two different
         * blocks with the same index and term prove that safety is lost. */
        if (ring_find(node->ring, header.index, &slot) == 0 && slot.term == header.term &&
            slot.header_crc != header.header_crc) {
            safety_lost(node, message);
            return -1;
        }
        const struct raft_configuration *carried = NULL;
        if (header.type == BLOCK_CONFIGURATION) {
            if (configuration_read(at + BLOCK_HEADER_BYTES, header.bytes - BLOCK_HEADER_BYTES, &configuration) != 0)
                return -1;
            if (configurations == NODE_ENTRY_CONFIGURATIONS_MAX) return -1;
            node_configuration_core(&configuration, &node->entry_configurations[configurations]);
            carried = &node->entry_configurations[configurations++];
        }
        node->entries[count++] = (struct raft_entry){
            .index = header.index, .term = header.term, .bytes = header.bytes, .configuration = carried};
        previous = block_base_after(&header);
        chained = true;
        at += header.bytes;
        left -= header.bytes;
    }
    return append->last_index == append->previous_index + (uint64_t)count ? count : -1;
}

/* R6: the configuration counts from now on, committed or not. entries_read() has checked it. */
static void configuration_appended(struct node *node, const uint8_t *block, const struct block_header *header)
{
    struct configuration configuration;
    int rc = configuration_read(block + BLOCK_HEADER_BYTES, header->bytes - BLOCK_HEADER_BYTES, &configuration);
    lk_assert(rc == 0);
    if (node_configuration_push(node, header->index, &configuration) != 0)
        node_fail(node, LOCKSTEP_ENOMEM, "not enough memory for the configuration of block %llu",
                  (unsigned long long)header->index);
}

/* Copy the accepted blocks first..last of the message into the ring. The core has checked that the ring has room for
 * them. */
static void entries_copy(struct node *node, const struct transport_message *message, raft_index first, raft_index last)
{
    const uint8_t *at = message->body;
    for (raft_index index = message->raft.as.append.previous_index + 1; index <= last; index++) {
        struct block_header header;
        memcpy(&header, at, sizeof header);
        if (index >= first) {
            uint8_t *to;
            int rc = ring_claim(node->ring, header.bytes, &to);
            lk_assert(rc == 0);
            memcpy(to, at, header.bytes);
            ring_publish(node->ring, &header);
            if (header.type == BLOCK_CONFIGURATION) configuration_appended(node, at, &header);
        }
        at += header.bytes;
    }
}

/* Room for new blocks, in bytes. If a follower's ring is full only because of dead bytes, its live blocks are
 * published again behind them, which frees the dead bytes (R10). */
static uint64_t room_for(struct node *node, uint64_t bytes)
{
    if (bytes == 0) return 0;
    if (!storage_persist_fits(node->storage, bytes)) return 0;
    uint64_t room = ring_room(node->ring, bytes);
    if (room >= bytes || raft_is_leader(node->raft)) return room;
    struct ring_status status;
    ring_status_read(node->ring, &status);
    if (status.dead_bytes > 0) {
        ring_epoch_begin(node->ring);
        (void)ring_republish(node->ring, raft_commit_index(node->raft) + 1);
        ring_epoch_end(node->ring, node->ring_term, node->ring_leads);
        room = ring_room(node->ring, bytes);
    }
    return room;
}

/* Room for an APPEND, in bytes. Blocks that may replace others need more room: the replaced blocks stay in the ring as
 * dead bytes, and there must still be room to publish every block again that is not stored yet. Without that much room
 * nothing is accepted, and the leader sends again. */
static uint64_t room_for_append(struct node *node, const struct raft_append *append, uint64_t bytes)
{
    uint64_t room = room_for(node, bytes);
    if (append->previous_index >= raft_last_index(node->raft)) return room;
    if (room < bytes) return 0; /* a part of the blocks may replace others, too */
    struct ring_status status;
    ring_status_read(node->ring, &status);
    uint64_t need =
        2 * bytes + status.live_bytes; /* blocks that are published again keep their places in the index map */
    return ring_room_bytes(node->ring, need) >= need ? room : 0;
}

/* R12: count a refused term. The log reports it once per peer, and again only after this node has reached the refused
 * term: a flood of forged messages gives one line. */
static void far_term_refused(struct node *node, const struct transport_message *message)
{
    struct node_slot *peer = &node->members.slots[message->peer];
    raft_term term = message->raft.term, ours = raft_current_term(node->raft);
    node->counters.terms_refused++;
    if (peer->far_term <= ours)
        node_log(
            node, NODE_LOG_WARN,
            "a message was refused because its term is too far ahead: from=%s term=%llu our_term=%llu; it is forged or "
            "damaged, unless one of the two nodes was away for very long",
            node->options.members[message->peer].name, (unsigned long long)term, (unsigned long long)ours);
    if (peer->far_term < term) peer->far_term = term;
}

static void raft_message(struct node *node, const struct transport_message *received)
{
    const struct raft_message *message = &received->raft;
    if (message->from != received->member_id || message->to != node->identity.member_id) {
        node->frames_refused++;
        return;
    }
    struct raft_event event = {.type = RAFT_EVENT_MESSAGE, .now_ns = node->now_ns};
    struct raft_result result;
    if (received->partial) {
        event.type = RAFT_EVENT_CONTACT;
        event.as.contact.from = message->from;
        event.as.contact.term = message->term;
        node_step(node, &event, &result);
        return;
    }
    int count = 0;
    if (message->type == RAFT_APPEND) {
        count = entries_read(node, received);
        if (node->failed != 0) return;
        if (count < 0) {
            node->frames_refused++;
            node_log(node, NODE_LOG_WARN, "append refused: damaged or out of chain: from=%s first=%llu",
                     node->options.members[received->peer].name,
                     (unsigned long long)message->as.append.previous_index + 1);
            return;
        }
    }
    event.as.message.message = message;
    event.as.message.entries = node->entries;
    event.as.message.entry_count = (uint32_t)count;
    if (count > 0) event.as.message.room_bytes = room_for_append(node, &message->as.append, received->body_bytes);
    node_step(node, &event, &result);
    if (result.error == LOCKSTEP_EINVAL) node->frames_refused++;
    if (result.far_term) far_term_refused(node, received);
    if (result.error == LOCKSTEP_EPROTO) safety_lost(node, received);
    if (result.accept_first != 0) entries_copy(node, received, result.accept_first, result.accept_last);
    if (result.install) node_snapshots_piece(node, message, received->body, received->body_bytes);
}

/* A peer's connection has ended. If the peer was the leader, the core soon asks the other members about an election.
 * Raft repeats any other message that was lost. */
static void hangup(struct node *node, const struct transport_message *message)
{
    struct raft_event event = {.type = RAFT_EVENT_HANGUP, .now_ns = node->now_ns};
    struct raft_result result;
    event.as.hangup.from = message->member_id;
    if (message->member_id == node->leader) node->leader_hung_up = true;
    node_step(node, &event, &result);
    node_forwards_hangup(node, message->peer);
}

static void peers_dispatch(struct node *node, const struct transport_message *message, bool alive)
{
    switch (message->type) {
    case MESSAGE_BIRTH:
        if (!node->repair.opening) node_birth_message(node, message);
        break;
    case MESSAGE_BLOCK: node_repair_block_message(node, message); break;
    case MESSAGE_PIECE: node_repair_piece_message(node, message); break;
    case MESSAGE_RAFT:
        if (alive) raft_message(node, message);
        break;
    case MESSAGE_FORWARD:
    case MESSAGE_FORWARD_REPLY:
        if (alive && !message->partial) node_forward_message(node, message);
        break;
    case MESSAGE_BLOCK_GET:
    case MESSAGE_PIECE_GET:
        if (alive) node_question_message(node, message);
        break;
    case MESSAGE_HANGUP:
        if (alive) hangup(node, message);
        break;
    default: node->frames_refused++;
    }
}

void node_peers_receive(struct node *node)
{
    struct transport_message message;
    const struct transport_ops *ops = node->transport->ops;
    for (int i = 0; i < NODE_MESSAGES_A_TURN_MAX; i++) {
        bool alive = atomic_load_explicit(&node->born, memory_order_relaxed);
        /* A step may need a persist. Without room for one, messages wait in the transport. */
        if (alive && raft_persist_room(node->raft) < NODE_PERSIST_ROOM_TO_READ) return;
        if (!ops->next(node->transport, &message)) return;
        /* R5: promises made because of a message count from now. Shared memory may deliver messages that arrived after the
         * turn began. */
        node->now_ns = node->env.now_ns(node->env.context);
        /* A node that has not yet proven that it belongs to the cluster may only exchange birth messages. */
        bool is_free = message.type == MESSAGE_BIRTH || message.type == MESSAGE_HANGUP;
        if (!is_free && !node_slot_is_proven(node, message.peer))
            node->frames_refused++;
        else
            peers_dispatch(node, &message, alive);
        ops->consume(node->transport);
        if (node->failed != 0) return;
    }
    node->env.wake(node->env.context, NODE_LOOP); /* more messages are waiting for the next turn */
}

/* --- sending ------------------------------------------------------------------------------------------------- */

void node_peers_send(struct node *node, const struct raft_effects *effects)
{
    for (uint32_t i = 0; i < effects->send_count; i++) {
        const struct raft_send *s = &effects->sends[i];
        struct transport_send send = {.type = MESSAGE_RAFT, .raft = &s->message};
        send.peer = node_slot_of(node, s->message.to);
        if (send.peer == RAFT_MEMBERS_MAX) continue; /* the peer is in no configuration of ours */
        if (s->first != 0) node->counters.appends_sent++;
        if (s->loaded) {
            struct node_load *load = &node->loads[send.peer];
            if (load->is_piece)
                lk_assert(s->message.type == RAFT_INSTALL && s->message.as.install.offset == load->ret_offset);
            else
                lk_assert(s->first == load->first && s->last <= load->ret_last);
            send.blocks = load->buffer;
            send.blocks_bytes = load->ret_bytes;
            load->on_its_way = true;
        } else if (s->first != 0) {
            struct ring_slot slot;
            raft_index last;
            int rc = ring_find(node->ring, s->first, &slot);
            lk_assert(rc == 0); /* the core packed it in this turn, so the ring has it */
            send.ring_from = slot.pos;
            send.ring_bytes = ring_pack(node->ring, s->first, s->last, UINT64_MAX, &last);
            lk_assert(last == s->last);
        }
        /* If the peer is not connected or the transport has no room, the message is lost. Raft repeats what matters. */
        (void)node->transport->ops->send(node->transport, &send);
    }
    for (uint32_t i = 0; i < effects->load_count; i++) {
        const struct raft_load *l = &effects->loads[i];
        unsigned slot = node_slot_of(node, l->peer);
        if (slot == RAFT_MEMBERS_MAX) continue;
        struct node_load *load = &node->loads[slot];
        int state = atomic_load_explicit(&load->state, memory_order_acquire); /* pairs with control's release */
        /* the load under way is for an earlier leadership, or for the slot's previous peer */
        if (state == NODE_LOAD_READING) {
            load->dropped = true;
            continue;
        }
        load->first = l->first;
        load->last = l->last;
        load->bytes_max = l->bytes_max;
        load->is_piece = false;
        atomic_store_explicit(&load->state, NODE_LOAD_WANTED, memory_order_relaxed);
    }
    for (uint32_t i = 0; i < effects->piece_count; i++) {
        unsigned slot = node_slot_of(node, effects->pieces[i].peer);
        if (slot == RAFT_MEMBERS_MAX) continue;
        struct node_load *load = &node->loads[slot];
        if (atomic_load_explicit(&load->state, memory_order_acquire) == NODE_LOAD_READING) {
            load->dropped = true;
            continue;
        }
        load->is_piece = true;
        load->piece = effects->pieces[i];
        atomic_store_explicit(&load->state, NODE_LOAD_WANTED, memory_order_relaxed);
    }
    /* node_loads_turn() begins to read in the next turn. Without this wake, that turn might only come with the next
     * heartbeat. */
    if (effects->load_count + effects->piece_count > 0) node->env.wake(node->env.context, NODE_LOOP);
}

/* --- old blocks ---------------------------------------------------------------------------------------------- */

static void load_begin(struct node *node, unsigned peer)
{
    struct node_load *load = &node->loads[peer];
    if (load->on_its_way && !node->transport->ops->blocks_idle(node->transport, peer)) return;
    load->on_its_way = false;
    if (load->buffer == NULL) {
        load->buffer_bytes = BLOCK_BYTES_MAX;
        load->buffer = malloc(load->buffer_bytes);
        if (load->buffer == NULL) return; /* every turn tries again */
    }
    /* release: pairs with the acquire load in node_control_work; the request must be visible before the state. */
    atomic_store_explicit(&load->state, NODE_LOAD_READING, memory_order_release);
    node->env.wake(node->env.context, NODE_CONTROL);
}

/* Tell the core which blocks are ready for this slot's peer. If there are none, the core asks again. */
static void loaded(struct node *node, unsigned peer, raft_index first, raft_index last, uint64_t bytes)
{
    struct raft_event event = {.type = RAFT_EVENT_LOADED, .now_ns = node->now_ns};
    struct raft_result result;
    event.as.loaded.peer = node->slot_id[peer];
    event.as.loaded.first = first;
    event.as.loaded.last = last;
    event.as.loaded.bytes = bytes;
    node_step(node, &event, &result);
}

/* A request came while an earlier load was being read. Tell the core that neither a piece nor blocks are being loaded,
 * so that it asks again. */
static void ask_again(struct node *node, unsigned peer)
{
    struct raft_event event = {.type = RAFT_EVENT_PIECE, .now_ns = node->now_ns};
    struct raft_result result;
    node->loads[peer].dropped = false;
    event.as.piece.peer = node->slot_id[peer];
    node_step(node, &event, &result);
    loaded(node, peer, 1, 0, 0);
}

void node_loads_turn(struct node *node)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_load *load = &node->loads[peer];
        int state = atomic_load_explicit(&load->state, memory_order_acquire); /* pairs with control's release */
        if (state == NODE_LOAD_WANTED) load_begin(node, peer);
        if (state != NODE_LOAD_DONE) continue;
        atomic_store_explicit(&load->state, NODE_LOAD_IDLE, memory_order_relaxed);
        if (load->is_piece)
            node_snapshots_loaded(node, peer);
        else
            loaded(node, peer, load->first, load->ret_last, load->ret_bytes);
        if (load->dropped) ask_again(node, peer);
    }
}

/* Thread: control. */
static void load_read(struct node *node, struct node_load *load)
{
    load->ret_bytes = 0;
    load->ret_last = load->first - 1;
    for (raft_index index = load->first; index <= load->last; index++) {
        const uint8_t *block;
        struct block_header header;
        /* A failed read is temporary, and the core asks again: the block is not stored yet, or memory was short. A
         * damaged block will be removed, and the peer then needs a snapshot (J7). */
        if (storage_read(node->load_reader, index, &block, &header) != 0) break;
        if (load->ret_bytes > 0 && load->ret_bytes + header.bytes > load->bytes_max) break;
        if (load->ret_bytes + header.bytes > load->buffer_bytes) break;
        memcpy(load->buffer + load->ret_bytes, block, header.bytes);
        load->ret_bytes += header.bytes;
        load->ret_last = index;
    }
    storage_read_end(node->load_reader);
}

void node_control_work(struct node *node)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct node_load *load = &node->loads[peer];
        /* acquire: pairs with load_begin()'s release */
        if (atomic_load_explicit(&load->state, memory_order_acquire) != NODE_LOAD_READING) continue;
        if (load->is_piece)
            load->ret_bytes =
                node_snapshot_piece(node, &load->piece, load->buffer, &load->ret_snapshot, &load->ret_offset);
        else
            load_read(node, load);
        /* release: pairs with the acquire loads on the loop; the blocks must be visible before the state. */
        atomic_store_explicit(&load->state, NODE_LOAD_DONE, memory_order_release);
        node->env.wake(node->env.context, NODE_LOOP);
    }
    node_blocks_control_work(node);
    node_observers_control_work(node);
    /* acquire: pairs with promise_turn()'s release */
    if (atomic_exchange_explicit(&node->promise_over, false, memory_order_acquire))
        (void)storage_promise_over(node->storage);
}
