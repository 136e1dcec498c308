/* SPDX-License-Identifier: Apache-2.0 */
/* fetch.c - the one way to get bytes from another member, the donor: by their checksum, in chunks.
 * Thread: loop, except the functions that read. Owns: this node's open requests, and those of the other members.
 *
 *   requester  node_fetch() ── FETCH ──> donor  queue ──> find ──> read [control] ── FETCH_REPLY ──> requester  take
 *
 * - Any member that holds the bytes gives them; no leader is needed. The requester checks them by their checksum.
 * - The requester has one open request of each kind, and repeats it. The donor needs no memory of earlier requests.
 * - The donor reads one chunk at a time, and a member's newer request replaces its older request of that kind. So
 *   members that ask often delay only each other. */
#include <inttypes.h>
#include <string.h>

#include "server/node/replication/replication.h"

enum {
    FILE_CHUNK_BYTES = 32 << 10,
    RETRY_TIMEOUTS_MAX = 4, /* the longest wait for a reply, in election timeouts */
    HOLD_TIMEOUTS = 32, /* a leader keeps its snapshot for so many election timeouts without a follower's progress */
};
#define HOLD_NS (2000 * NODE_MS) /* the same time if the peer has another reason than its log */
static_assert((int)SNAPSHOT_CHUNK_BYTES_MAX <= (int)ENTRY_BYTES_MAX, "the buffer holds any chunk");

/* This node's newest request of one kind. */
struct fetch_asking {
    struct fetch_request request;
    raft_member from;
    unsigned peer; /* was asked last */
    bool is_open;  /* no bytes have come for the request */
    uint64_t sent_ns, wait_ns;
};

/* A request of another member, and its reply. */
struct fetch_job {
    unsigned peer;
    raft_member member;
    struct fetch_reply reply;
    size_t count; /* of the bytes in the buffer */
};

struct node_fetch {
    struct fetch_asking asking[FETCH_KINDS];
    struct fetch_job queue[RAFT_MEMBERS_MAX * FETCH_KINDS]; /* the oldest first */
    unsigned queued;
    _Atomic int state; /* enum node_load_state. In state READING, job and buffer belong to the control thread. */
    struct fetch_job job;
    uint8_t *buffer; /* ENTRY_BYTES_MAX, allocated at the first request */
    struct fetch_progress progress[RAFT_MEMBERS_MAX];
    bool state_differs;
};

/* --- the kinds -------------------------------------------------------------------------------------------------- */

/* header_crc covers an entry's body, term and chain, so even an uncommitted entry may be given. */
static bool fetch_entry_find(struct replication *replication, struct fetch_job *job)
{
    const struct fetch_request *request = &job->reply.request;
    struct ring_slot at;
    if (ring_find(replication->ring, request->index, &at) != 0)
        return request->index != 0 && request->index <= storage_stored(replication->storage);
    if (at.header_crc == request->crc)
        memcpy(replication->fetch->buffer, ring_at(replication->ring, at.pos), job->count = at.bytes);
    return false;
}

static size_t fetch_entry_read(struct replication *replication, struct fetch_reply *reply, uint8_t *to)
{
    const uint8_t *entry;
    struct entry_header header;
    int rc = storage_read(replication->control_reader, reply->request.index, &entry, &header);
    bool same = rc == 0 && header.header_crc == reply->request.crc;
    if (same) memcpy(to, entry, header.bytes);
    storage_read_end(replication->control_reader);
    return same ? header.bytes : 0;
}

/* If the newest snapshot ends before the needed entry, this node takes a new one first. A replica that
 * differs gives nothing, except as the leader to a follower that could store no commands otherwise. */
static bool fetch_snapshot_find(struct replication *replication, struct fetch_job *job)
{
    const struct fetch_request *request = &job->reply.request;
    struct fetch_progress *before = &replication->fetch->progress[job->peer];
    struct storage_status status;
    storage_status_read(replication->storage, &status);
    bool is_for_log = raft_peer_needs_snapshot(replication->raft, job->member);
    if ((replication->fetch->state_differs && !is_for_log) || request->needed == 0) return false;
    if (status.snapshot < request->needed) {
        replication->on_snapshot_wanted(replication->listener, request->needed);
        return false;
    }
    struct fetch_progress now = {status.snapshot,
                                 request->index == status.snapshot ? request->offset : 0,
                                 status.snapshot_bytes,
                                 replication->now_ns,
                                 is_for_log,
                                 false};
    now.has_failed = now.index == before->index && (before->has_failed || (now.offset == 0 && before->offset != 0));
    if (now.index != before->index)
        node_log(replication, NODE_LOG_INFO, "snapshot for %s: index=%" PRIu64 " bytes=%" PRIu64,
                 replication->options.members[job->peer].name, now.index, now.bytes);
    /* A peer that holds all bytes is restoring them, which is progress, too. */
    if (now.index == before->index && now.offset == before->offset && now.offset != now.bytes)
        now.moved_ns = before->moved_ns;
    *before = now;
    return true;
}

static size_t fetch_snapshot_read(struct replication *replication, struct fetch_reply *reply, uint8_t *to)
{
    struct storage_snapshot is = {0};
    size_t count = 0;
    int rc = storage_chunk_read(replication->control_reader, STORAGE_SNAPSHOT_NEWEST, reply->offset, &is, to, &count);
    bool same = is.base.index == reply->request.index && is.checksum == reply->request.crc;
    bool is_held = same && reply->offset == is.bytes;
    if (reply->offset != 0 && !is_held && (rc == 0 ? !same : rc == LOCKSTEP_ENOTFOUND))
        rc = storage_chunk_read(replication->control_reader, STORAGE_SNAPSHOT_NEWEST, reply->offset = 0, &is, to,
                                &count);
    if (rc == 0 || is_held) reply->snapshot = snapshot_to_bytes(&is);
    return rc == 0 ? count : 0; /* 0 also if the snapshot is corrupt: snapshots.c then has a new one taken */
}

static size_t fetch_file_read(struct replication *replication, struct fetch_reply *reply, uint8_t *to)
{
    size_t count = 0;
    if (!replication->options.files_travel) return 0; /* U8 */
    int rc = version_file_chunk(replication->options.disk, replication->options.data_directory, &reply->request.sha256,
                                reply->offset, to, FILE_CHUNK_BYTES, &count, &reply->total_bytes);
    return rc == 0 ? count : 0;
}

static const struct fetch_row {
    /* Whether the chunk must be read from the disk; NULL = always. Otherwise the job is complete. */
    bool (*find)(struct replication *replication, struct fetch_job *job);
    /* Returns the size of the chunk; 0 = none. Thread: control. */
    size_t (*read)(struct replication *replication, struct fetch_reply *reply, uint8_t *to);
} kinds[] = {
    [FETCH_ENTRY] = {fetch_entry_find, fetch_entry_read},
    [FETCH_SNAPSHOT] = {fetch_snapshot_find, fetch_snapshot_read},
    [FETCH_FILE] = {NULL, fetch_file_read},
};
static_assert(sizeof kinds / sizeof kinds[0] == FETCH_KINDS, "every kind needs a row");

/* --- asking ----------------------------------------------------------------------------------------------------- */

/* A request for the next chunk goes at once to the member that gave the last chunk. A request that is repeated, or that
 * starts over, waits and goes to the next member. The wait doubles while the same member is asked, because the copies
 * of a large chunk would fill a slow link. */
void node_fetch(struct replication *replication, const struct fetch_request *request, raft_member from)
{
    struct fetch_asking *a = &replication->fetch->asking[request->kind];
    struct transport_send send = {.type = MESSAGE_FETCH, .body = request, .body_bytes = sizeof *request};
    bool repeats = memcmp(request, &a->request, sizeof *request) == 0;
    bool advances = !repeats && !a->is_open && request->offset >= a->request.offset;
    if (!advances && from == a->from && replication->now_ns - a->sent_ns < FETCH_RETRY_NS_MIN + a->wait_ns) return;
    *a = (struct fetch_asking){*request, from, a->peer, true, replication->now_ns, from == a->from ? a->wait_ns : 0};
    for (unsigned k = 0; k < RAFT_MEMBERS_MAX; k++) {
        send.peer = (a->peer + !advances + k) % RAFT_MEMBERS_MAX;
        if (send.peer == replication->options.self || replication->options.members[send.peer].name[0] == 0) continue;
        if (from != 0 && node_peer_at(replication, send.peer)->id != from) continue;
        if (replication->transport->ops->send(replication->transport, &send) != 0) continue;
        if (repeats && send.peer == a->peer &&
            a->wait_ns < RETRY_TIMEOUTS_MAX / 2 * replication->options.election_timeout_ns)
            a->wait_ns = 2 * a->wait_ns + FETCH_RETRY_NS_MIN;
        a->peer = send.peer;
        return;
    }
}

void node_fetch_snapshot(struct replication *replication, const struct storage_incoming *held, raft_index needed,
                         raft_member from)
{
    const struct fetch_request request = {.kind = FETCH_SNAPSHOT,
                                          .crc = held->snapshot.checksum,
                                          .index = held->snapshot.base.index,
                                          .needed = needed,
                                          .offset = held->offset};
    node_fetch(replication, &request, from);
}

/* Copy the first `bytes` of a message, which begin with a request. False: the message is incomplete or malformed. */
static bool fetch_head_read(struct replication *replication, const struct transport_message *message,
                            struct fetch_reply *ret, size_t bytes)
{
    if (message->partial) return false;
    if (message->body_bytes >= bytes) memcpy(ret, message->body, bytes);
    if (message->body_bytes >= bytes && ret->request.kind < FETCH_KINDS) return true;
    replication->counters.frames_refused++;
    return false;
}

static bool fetch_snapshot_chunk_is_malformed(const struct fetch_chunk *chunk)
{
    const struct fetch_reply *head = &chunk->head;
    return chunk->count > 0 &&
           (head->snapshot.base.index < head->request.needed || head->offset > head->snapshot.bytes ||
            chunk->count > head->snapshot.bytes - head->offset);
}

void node_fetch_reply_message(struct replication *replication, const struct transport_message *message,
                              fetch_take *take)
{
    struct fetch_chunk chunk = {.peer = message->peer};
    if (!fetch_head_read(replication, message, &chunk.head, sizeof chunk.head)) return;
    struct fetch_asking *a = &replication->fetch->asking[chunk.head.request.kind];
    if (!a->is_open || memcmp(&chunk.head.request, &a->request, sizeof a->request) != 0) return;
    if (a->from != 0 && message->member_id != a->from) return;
    chunk.bytes = message->body + sizeof chunk.head;
    chunk.count = message->body_bytes - sizeof chunk.head;
    bool is_malformed = a->request.kind == FETCH_SNAPSHOT && fetch_snapshot_chunk_is_malformed(&chunk);
    int rc = is_malformed ? LOCKSTEP_EINVAL : take(replication->listener, &chunk);
    if (rc == LOCKSTEP_EINVAL) replication->counters.frames_refused++;
    a->wait_ns = chunk.count > 0 ? a->wait_ns / 4 * 3 : 0;
    if (rc != 0 || chunk.count == 0) return;
    a->is_open = false;
    a->peer = message->peer;
}

/* --- giving ----------------------------------------------------------------------------------------------------- */

void node_fetch_request_message(struct replication *replication, const struct transport_message *message)
{
    struct node_fetch *f = replication->fetch;
    struct fetch_job job = {.peer = message->peer, .member = message->member_id}, *at = f->queue;
    if (!fetch_head_read(replication, message, &job.reply, sizeof job.reply.request)) return;
    job.reply.offset = job.reply.request.offset;
    while (at < f->queue + f->queued && (at->peer != job.peer || at->reply.request.kind != job.reply.request.kind))
        at++;
    if (at == f->queue + f->queued) f->queued++;
    *at = job;
}

/* If the member is not connected or the transport has no space, the reply is lost and the member asks again. */
static void fetch_reply_send(struct replication *replication, const struct fetch_job *job)
{
    if (node_peer_at(replication, job->peer)->id != job->member) return;
    (void)node_send(replication, job->peer, MESSAGE_FETCH_REPLY, &job->reply, sizeof job->reply,
                    replication->fetch->buffer, job->count);
}

void node_fetch_step(struct replication *replication, bool state_differs)
{
    struct node_fetch *f = replication->fetch;
    f->state_differs = state_differs;
    /* acquire and release: pair with those in fetch_control_work() */
    int state = atomic_load_explicit(&f->state, memory_order_acquire);
    if (state == NODE_LOAD_READING) return;
    if (state == NODE_LOAD_DONE) fetch_reply_send(replication, &f->job);
    if (f->queued > 0 && f->buffer == NULL) f->buffer = node_reserve(&replication->common, ENTRY_BYTES_MAX);
    bool reads = false;
    while (!reads && f->queued > 0 && f->buffer != NULL) {
        f->job = f->queue[0];
        memmove(f->queue, f->queue + 1, --f->queued * sizeof f->job);
        const struct fetch_row *kind = &kinds[f->job.reply.request.kind];
        reads = kind->find == NULL || kind->find(replication, &f->job);
        if (!reads) fetch_reply_send(replication, &f->job);
    }
    atomic_store_explicit(&f->state, reads ? NODE_LOAD_READING : NODE_LOAD_IDLE, memory_order_release);
    if (reads) node_wake(replication, NODE_CONTROL);
}

static void fetch_control_work(struct replication *replication)
{
    struct node_fetch *f = replication->fetch;
    if (atomic_load_explicit(&f->state, memory_order_acquire) != NODE_LOAD_READING) return;
    f->job.count = kinds[f->job.reply.request.kind].read(replication, &f->job.reply, f->buffer);
    atomic_store_explicit(&f->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(replication, NODE_LOOP);
}

const struct fetch_progress *node_fetch_progress(const struct replication *replication, unsigned peer)
{
    return &replication->fetch->progress[peer];
}

bool node_fetch_holds_snapshot(const struct replication *replication)
{
    for (unsigned peer = 0; peer < replication->peers_used; peer++) {
        const struct fetch_progress *p = &replication->fetch->progress[peer];
        uint64_t hold_ns = p->is_for_log ? HOLD_TIMEOUTS * replication->options.election_timeout_ns : HOLD_NS;
        if (p->index == 0 || p->has_failed || replication->now_ns - p->moved_ns >= hold_ns) continue;
        if (!p->is_for_log || raft_peer_needs_snapshot(replication->raft, node_peer_at(replication, peer)->id))
            return true;
    }
    return false;
}

const struct replication_module node_fetch_module = {NODE_STATE(fetch), .control_work = fetch_control_work};
