/* SPDX-License-Identifier: Apache-2.0 */
/* blocks.h - the questions with which a member in repair asks for a block or a snapshot (J7). Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_BLOCKS_H
#define LOCKSTEP_SERVER_NODE_BLOCKS_H

#include "server/node/core.h"
#include "storage/snapshot_file.h"

/* The name of a block. It is the body of BLOCK_GET, and the first part of BLOCK. */
struct node_block_name {
    uint32_t group;
    uint32_t header_crc;
    raft_index index;
};
static_assert(sizeof(struct node_block_name) == 16, "no padding on the wire");

/* The body of PIECE_GET: the part of a snapshot that the asking member already holds. The answer is the next piece. */
struct node_piece_name {
    uint32_t group;
    uint32_t checksum; /* checksum of the snapshot that is partly held */
    raft_index index;  /* last block of that snapshot; 0 = nothing is held */
    uint64_t offset;
    raft_index needed; /* the asking member has no use for a snapshot of an earlier block */
};

struct node_piece_head {
    /* The snapshot that the piece is from; base.index 0 = no useful snapshot exists yet. */
    struct snapshot_bytes is;
    uint64_t offset;
};
static_assert(sizeof(struct node_piece_name) == 32 && sizeof(struct node_piece_head) == 56, "no padding on the wire");

/* Note a BLOCK_GET or PIECE_GET. A later turn sends the answer. */
void node_question_message(struct node *node, const struct transport_message *message);
/* Whether a member in repair is fetching the newest snapshot. */
bool node_blocks_gives_snapshot(const struct node *node);

#endif
