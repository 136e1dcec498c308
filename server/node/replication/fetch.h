/* SPDX-License-Identifier: Apache-2.0 */
/* fetch.h - the one way to get bytes from another member, the donor: by their checksum, in chunks. Thread: loop. */
#ifndef LOCKSTEP_SERVER_NODE_FETCH_H
#define LOCKSTEP_SERVER_NODE_FETCH_H

#include "server/node/replication/layer.h"
#include "storage/snapshot_file.h"

#define FETCH_RETRY_NS_MIN (100 * NODE_MS)

/* These numbers are sent to peers. Each kind is a row of the table in fetch.c. */
enum fetch_kind {
    FETCH_ENTRY,    /* J7: by index and header_crc, in one chunk */
    FETCH_SNAPSHOT, /* the donor's newest snapshot, if it reaches entry `needed`. index and crc name the part that is
                     * held; if the donor has another snapshot, it sends the first chunk of that snapshot */
    FETCH_FILE,     /* U5: a version's file, by sha256 */
    FETCH_KINDS,
};

/* The body of MESSAGE_FETCH. Fields that the kind does not use are zero. */
struct fetch_request {
    uint32_t kind, crc;
    raft_index index, needed;
    uint64_t offset; /* the requester holds so many bytes */
    struct version_id sha256;
};

/* The body of MESSAGE_FETCH_REPLY begins with this struct, and the chunk follows. */
struct fetch_reply {
    struct fetch_request request;
    uint64_t offset, total_bytes;   /* of the chunk; of the whole file */
    struct snapshot_bytes snapshot; /* the donor's snapshot; base.index 0 = it has none to give */
};
static_assert(sizeof(struct fetch_reply) == 64 + 16 + 48, "no padding on the wire");

struct fetch_chunk {
    unsigned peer;
    struct fetch_reply head;
    const uint8_t *bytes;
    size_t count; /* 0 = the donor lacks the bytes, or the requester holds the donor's whole snapshot */
};

/* Check and copy the reply to the newest request of a kind. Returns 0; EINVAL: the reply is malformed, and is counted;
 * or another error: the chunk is not taken now. */
typedef int fetch_take(void *listener, const struct fetch_chunk *chunk);

/* Ask for a chunk. Call this in every turn while the chunk is wanted: the request is sent when it is due, and the reply
 * goes to a fetch_take. Also before the node is operational.
 * from  the member to ask; 0 = all members in turn */
void node_fetch(struct replication *replication, const struct fetch_request *request, raft_member from);
/* The same for the chunk after `held`. Chunks that were stored before a restart are not fetched again (T40). */
void node_fetch_snapshot(struct replication *replication, const struct storage_incoming *held, raft_index needed,
                         raft_member from);

/* How much of which snapshot of this node a peer held at its last request. */
struct fetch_progress {
    raft_index index;
    uint64_t offset, bytes;
    uint64_t moved_ns; /* when the peer last made progress */
    bool is_for_log;   /* the peer lagged behind this leader's log */
    bool has_failed;   /* the peer has begun this snapshot again, so the snapshot is no longer kept for the peer */
};
const struct fetch_progress *node_fetch_progress(const struct replication *replication, unsigned peer);
/* T63: whether a peer fetches or restores the newest snapshot. A newer snapshot would make the peer start over. */
bool node_fetch_holds_snapshot(const struct replication *replication);

void node_fetch_request_message(struct replication *replication, const struct transport_message *message);
void node_fetch_reply_message(struct replication *replication, const struct transport_message *message,
                              fetch_take *take);
/* Answer the requests of other members. state_differs: D2, of this replica. */
void node_fetch_step(struct replication *replication, bool state_differs);

#endif
