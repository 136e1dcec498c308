/* SPDX-License-Identifier: Apache-2.0 */
/* blocks.c - answer members that ask for a single block, or for a piece of a snapshot. Any member that holds
 * the data can answer; no leader is needed (J7).
 * Thread: loop, except blocks_control_work, which reads the log and the snapshot. Owns: the members' open questions.
 *
 *   BLOCK_GET  {group u32, header_crc u32, index u64}
 *   BLOCK      the same 16 bytes, then the block; no block = this node does not hold a block with that index and checksum
 *   PIECE_GET  {group u32, checksum u32, index u64, offset u64, needed u64}: the asker holds `offset` bytes of that snapshot
 *   PIECE      {the snapshot, 48 bytes (snapshot_file.h); offset u64}, then the piece; no piece = ask again later
 *
 *   IDLE -> READING [blocks_turn] -> DONE [blocks_control_work] -> IDLE [blocks_turn]
 *
 * - index and header_crc identify a block's bytes: the header's checksum covers body, term and chain. The asker knows header_crc
 *   from the following block and checks the answer with it. So even an uncommitted block may be sent.
 * - A snapshot that ends before the needed block is useless to the asker: this node then takes a new one first.
 * - Each member has at most one open question; a newer one replaces it. One answer is read at a time, into one buffer of a
 *   block's size. So members that ask often delay only each other. */
#include "server/node/blocks.h"

#include <stdlib.h>
#include <string.h>

#include "server/node/divergence.h"
#include "server/node/machine.h"
#include "server/node/peers.h"
#include "server/node/snapshots.h"

#define NODE_PIECES_NS (2000 * NODE_MS) /* within this time a member asks for the next piece */

/* A request of another member for a block or a piece of a snapshot. */
struct node_question {
    raft_member from;
    uint8_t type; /* MESSAGE_BLOCK_GET or MESSAGE_PIECE_GET; 0 = no request */
    struct node_block_name block;
    struct node_piece_name piece;
};

struct node_blocks {
    struct node_question asked[RAFT_MEMBERS_MAX];
    /* enum node_load_state. The loop sets IDLE/DONE -> READING, control sets READING -> DONE. */
    _Atomic int state;
    unsigned peer; /* the peer whose request is being read, or was read last */
    /* In state READING, the fields from here to ret_head belong to the control thread. */
    struct node_question reading;
    uint8_t *buffer;    /* allocated at the first request */
    uint32_t ret_bytes; /* size of the answer; 0 = the block or piece is not held here, or cannot be read */
    struct node_piece_head ret_head; /* describes the piece, if the answer is a piece */
    /* Until then a member may ask for the next piece, so the snapshot is still needed. */
    uint64_t pieces_until_ns;
};

void node_question_message(struct node *node, const struct transport_message *message)
{
    struct node_question q = {.from = message->member_id, .type = message->type};
    bool is_block = message->type == MESSAGE_BLOCK_GET;
    if (node_peer_at(node, message->peer)->kind != NODE_PEER_MEMBER) goto refuse;
    if (message->body_bytes != (is_block ? sizeof q.block : sizeof q.piece)) goto refuse;
    memcpy(is_block ? (void *)&q.block : (void *)&q.piece, message->body, message->body_bytes);
    if (q.block.group != 0 || q.piece.group != 0 || (is_block ? q.block.index : q.piece.needed) == 0) goto refuse;
    node->blocks->asked[message->peer] = q;
    return;
refuse:
    node->counters.frames_refused++;
}

/* Send an answer; no bytes = not held. If the member is not connected or the transport has no room, the answer is lost
 * and the member asks again. */
static void blocks_answer(struct node *node, unsigned peer, const struct node_question *q, const uint8_t *bytes,
                          size_t count)
{
    bool is_block = q->type == MESSAGE_BLOCK_GET;
    const struct node_piece_head none = {.offset = 0}, *head = count > 0 ? &node->blocks->ret_head : &none;
    const struct transport_send send = {.peer = peer,
                                        .type = is_block ? MESSAGE_BLOCK : MESSAGE_PIECE,
                                        .body = is_block ? (const void *)&q->block : (const void *)head,
                                        .body_bytes = is_block ? sizeof q->block : sizeof *head,
                                        .more = bytes,
                                        .more_bytes = count};
    if (node_peer_at(node, peer)->id == q->from) (void)node->transport->ops->send(node->transport, &send);
}

/* Whether the control thread must read the answer from disk. False: the question has been answered. */
static bool needs_disk(struct node *node, unsigned peer, const struct node_question *q)
{
    struct ring_slot at;
    struct storage_status status;
    if (q->type == MESSAGE_BLOCK_GET) {
        if (ring_find(node->ring, q->block.index, &at) == 0) {
            bool same = at.header_crc == q->block.header_crc;
            blocks_answer(node, peer, q, same ? ring_at(node->ring, at.pos) : NULL, same ? at.bytes : 0);
            return false;
        }
        if (q->block.index <= storage_stored(node->storage)) return true;
    } else if (!node_state_differs(node)) {
        storage_status_read(node->storage, &status);
        node->blocks->pieces_until_ns = node->now_ns + NODE_PIECES_NS;
        if (status.snapshot >= q->piece.needed) return true;
        if (node_machine_status(node)->applied_index >= q->piece.needed) (void)node_snapshot_want(node);
    }
    blocks_answer(node, peer, q, NULL, 0);
    return false;
}

/* Begin to read for the next peer that has a question. The peers take turns. */
static void blocks_read_begin(struct node *node)
{
    struct node_blocks *b = node->blocks;
    for (unsigned k = 1; k <= RAFT_MEMBERS_MAX; k++) {
        unsigned peer = (b->peer + k) % RAFT_MEMBERS_MAX;
        struct node_question q = b->asked[peer];
        if (q.type == 0) continue;
        b->asked[peer].type = 0;
        if (b->buffer == NULL) b->buffer = malloc(BLOCK_BYTES_MAX);
        if (b->buffer == NULL || !needs_disk(node, peer, &q)) continue;
        b->peer = peer;
        b->reading = q;
        /* release: pairs with the acquire load in blocks_control_work; the question must be visible before the
         * state. */
        atomic_store_explicit(&b->state, NODE_LOAD_READING, memory_order_release);
        node_wake(node, NODE_CONTROL);
        return;
    }
}

bool node_blocks_gives_snapshot(const struct node *node)
{
    return node->now_ns < node->blocks->pieces_until_ns;
}

static void blocks_turn(struct node *node)
{
    struct node_blocks *b = node->blocks;
    int state = atomic_load_explicit(&b->state, memory_order_acquire); /* pairs with control's release */
    if (state == NODE_LOAD_DONE) {
        atomic_store_explicit(&b->state, NODE_LOAD_IDLE, memory_order_relaxed);
        blocks_answer(node, b->peer, &b->reading, b->buffer, b->ret_bytes);
    }
    if (state != NODE_LOAD_READING) blocks_read_begin(node);
}

/* --- control's thread ------------------------------------------------------------------------------------------- */

static uint32_t blocks_read(struct node *node, const struct node_block_name *name)
{
    const uint8_t *block;
    struct block_header header;
    int rc = storage_read(node->control_reader, name->index, &block, &header);
    bool same = rc == 0 && header.header_crc == name->header_crc;
    if (same) memcpy(node->blocks->buffer, block, header.bytes);
    storage_read_end(node->control_reader);
    return same ? header.bytes : 0;
}

static uint32_t read_piece(struct node *node, const struct node_piece_name *name)
{
    const struct raft_piece held = {.index = name->index, .checksum = name->checksum, .offset = name->offset};
    struct storage_snapshot is;
    uint64_t offset;
    size_t count = node_snapshot_piece(node, &held, node->blocks->buffer, &is, &offset);
    node->blocks->ret_head = (struct node_piece_head){.is = snapshot_to_bytes(&is), .offset = offset};
    return (uint32_t)count;
}

static void blocks_control_work(struct node *node)
{
    struct node_blocks *b = node->blocks;
    /* acquire: pairs with blocks_read_begin()'s release */
    if (atomic_load_explicit(&b->state, memory_order_acquire) != NODE_LOAD_READING) return;
    bool is_block = b->reading.type == MESSAGE_BLOCK_GET;
    b->ret_bytes = is_block ? blocks_read(node, &b->reading.block) : read_piece(node, &b->reading.piece);
    /* release: pairs with the acquire load in blocks_turn; the answer must be visible before the state. */
    atomic_store_explicit(&b->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(node, NODE_LOOP);
}

static void blocks_close(struct node *node)
{
    free(node->blocks->buffer);
}

static int blocks_open(struct node *node)
{
    node->blocks = node_alloc(node, sizeof *node->blocks);
    return node->blocks != NULL ? 0 : LOCKSTEP_ENOMEM;
}

const struct node_part node_blocks_part = {
    .open = blocks_open,
    .close = blocks_close,
    .turn = blocks_turn,
    .control_work = blocks_control_work,
};
