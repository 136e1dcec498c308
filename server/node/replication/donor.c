/* SPDX-License-Identifier: Apache-2.0 */
/* donor.c - answers the requests of members that fetch entries, a snapshot, its pairs or a plugin (fetch.c).
 * Thread: loop, except the functions that read. Owns: a queue of requests for each peer, and the batch that is read.
 *
 * The loop must not wait for the disk, so a request is served in two stages. "Find" runs on the loop, and answers from
 * memory if it can. The remaining requests become "jobs" in a batch, which the control thread reads from the disk.
 * The loop then sends the replies. A reply without bytes tells the requester that this node cannot help.
 *
 *   FETCH ──> the peer's queue ──> find ──> batch: read [control] ──> FETCH_REPLY
 *
 * - Each request is self-contained, and is repeated if necessary. So a request or a reply may be dropped.
 * - The peers take turns, and a peer whose connection is congested waits. So a slow member delays no other. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "server/node/replication/replication.h"
#include "storage/snapshot/transfer.h"

enum {
    ENTRIES_BYTES_MAX = 1 << 20, /* of the entries for one stream; a single entry may be larger */
    BATCH_JOBS_MAX = 32,
    BATCH_BYTES = 1 << 20,      /* a batch ends with the job that reaches this size */
    UNSENT_BYTES_MAX = 2 << 20, /* leaves space in the transport's queue for a batch and for Raft's messages */
};
static_assert((int)SNAPSHOT_CHUNK_BYTES_MAX <= (int)ENTRY_BYTES_MAX, "the buffer holds any chunk");

struct donor_queue {
    raft_member member;
    unsigned count;
    struct donor_request {
        struct fetch_request request;
        struct fetch_range range;
        uint64_t received_ns;
    } requests[FETCH_REQUESTS_MAX]; /* the oldest first */
};

struct donor_job {
    unsigned peer;
    raft_member member;
    struct fetch_reply reply;
    struct fetch_range range;
    uint64_t received_ns;
    bool is_progress;              /* of the peer's snapshot transfer */
    struct fetch_progress offered; /* the snapshot of which the peer was sent only the start; index 0 = none */
    uint8_t *bytes;                /* this job's part of donor_memory.bytes */
    size_t capacity, count;
};

struct donor_memory {
    struct donor_queue queues[RAFT_MEMBERS_MAX];
    struct donor_job jobs[BATCH_JOBS_MAX];
    uint8_t bytes[BATCH_BYTES + ENTRY_BYTES_MAX];
    uint8_t chunk[SNAPSHOT_CHUNK_BYTES_MAX];
};

/* The pairs that a peer is fetching. Thread: control. */
struct donor_export {
    struct storage_export *stream; /* NULL = none */
    struct storage_snapshot snapshot;
};

struct node_donor {
    /* enum node_load_state. In state READING, the jobs and their bytes belong to the control thread. */
    _Atomic int state;
    struct donor_memory *memory; /* allocated at the first request */
    unsigned queued, job_count;  /* the requests in all queues; the jobs in the batch */
    unsigned peer;               /* was served last */
    struct fetch_progress progress[RAFT_MEMBERS_MAX];
    struct donor_export exports[RAFT_MEMBERS_MAX];
    bool state_differs; /* this replica has diverged, so its snapshot must not be handed out */
};

/* Copies the part of these bytes that the job wants. They are at `offset` in the stream; offsets must ascend. */
static void donor_job_copy(struct donor_job *job, uint64_t offset, const uint8_t *bytes, size_t count)
{
    uint64_t next = job->reply.offset + job->count;
    if (next < offset || next - offset >= count) return;

    lk_assert(job->count <= job->capacity);
    size_t copied = MIN(count - (next - offset), job->capacity - job->count);
    memcpy(job->bytes + job->count, bytes + (next - offset), copied);
    job->count += copied;
}

/* --- the kinds -------------------------------------------------------------------------------------------------- */

/* Add an entry to the reply. Returns whether the previous entry is wanted, too. */
static bool donor_entry_add(struct donor_job *job, raft_index index, uint32_t crc, const uint8_t *entry, size_t bytes)
{
    struct fetch_reply *reply = &job->reply;

    /* Only the first entry's checksum needs comparing: the checksum chain then identifies all earlier entries. */
    bool is_first = index == reply->request.index;
    if (is_first && crc != reply->request.crc) return false;
    if (!is_first && reply->total_bytes + bytes > ENTRIES_BYTES_MAX) return false;

    donor_job_copy(job, reply->total_bytes, entry, bytes);
    reply->total_bytes += bytes;
    return index > reply->request.needed;
}

/* Serves entries from the ring. Returns true if they must be read from the disk instead. Even an uncommitted entry
 * may be sent: the request names the header_crc, which covers the entry's body, term and predecessors. */
static bool donor_entries_find(struct replication *replication, struct donor_job *job)
{
    raft_index index = job->reply.request.index;
    struct ring_slot at;
    if (ring_find(replication->ring, index, &at) != 0)
        return index != 0 && index <= storage_stored(replication->storage);

    while (donor_entry_add(job, index, at.header_crc, ring_at(replication->ring, at.pos), at.bytes))
        if (ring_find(replication->ring, --index, &at) != 0) break;
    return false;
}

static void donor_entries_read(struct replication *replication, struct donor_job *job)
{
    const uint8_t *entry;
    struct entry_header header;
    raft_index index = job->reply.request.index;

    while (storage_read(replication->control_reader, index, &entry, &header) == 0 &&
           donor_entry_add(job, index, header.header_crc, entry, header.bytes))
        index--;
    storage_read_end(replication->control_reader);
}

/* If the newest snapshot ends before the needed entry, this node takes a new one first. A replica that
 * has diverged gives nothing, even as the leader: the follower would serve the wrong state (D2). */
static bool donor_snapshot_find(struct replication *replication, struct donor_job *job)
{
    const struct fetch_request *request = &job->reply.request;
    if (replication->donor->state_differs || request->needed == 0) return false;

    struct storage_status status;
    storage_status_read(replication->storage, &status);
    if (status.snapshot < request->needed) {
        replication->on_snapshot_wanted(replication->listener, request->needed);
        return false;
    }

    /* A peer that holds all bytes is restoring them, which is progress, too. */
    const struct fetch_progress *before = &replication->donor->progress[job->peer];
    bool restores = request->offset == before->bytes;
    job->is_progress = request->index != before->index || request->offset > before->offset || restores;
    if (before->offset == 0) job->offered = *before;
    return true;
}

/* Reads a part of a snapshot. The job gets no bytes if the snapshot is corrupt; snapshots.c then has a new one
 * taken. */
static void donor_snapshot_read(struct replication *replication, struct donor_job *job)
{
    struct fetch_reply *reply = &job->reply;
    const struct fetch_request *request = &reply->request;

    /* Prefer the snapshot that the peer has begun to fetch, which a pin keeps on the disk. Always switching to the
     * newest one could restart a long transfer forever. */
    const struct storage_pin *pin = NULL;
    if (request->index >= request->needed)
        pin = node_pin_find(replication, job->peer, request->index, request->crc, job->is_progress);

    /* The first request is repeated until its reply arrives. If a flush came in between, a newer pin would replace the
     * one that the peer is about to read. */
    if (pin == NULL && job->offered.index >= request->needed)
        pin = node_pin_find(replication, job->peer, job->offered.index, job->offered.checksum, false);
    if (pin == NULL && node_pin_newest(replication, job->peer, &pin) != 0) return;

    /* If the peer's partial copy is of another snapshot, start from the beginning. */
    bool is_same = pin->is.base.index == request->index && pin->is.checksum == request->crc;
    if (!is_same || reply->offset > pin->is.bytes) reply->offset = 0;

    uint8_t *chunk = replication->donor->memory->chunk;
    uint64_t offset = reply->offset - reply->offset % pin->chunk_bytes;
    while (job->count < job->capacity && reply->offset + job->count < pin->is.bytes) {
        size_t count;
        if (node_pin_read(replication, pin, offset, chunk, &count) != 0) {
            job->count = 0;
            return;
        }
        donor_job_copy(job, offset, chunk, count);
        offset += count;
    }
    reply->snapshot = snapshot_to_bytes(&pin->is);
    reply->has_pairs = pin->manifest.count != 0;
}

static bool donor_pairs_find(struct replication *replication, struct donor_job *job)
{
    job->is_progress = job->reply.offset != replication->donor->progress[job->peer].pairs_offset;
    return !replication->donor->state_differs && job->range.bytes <= SNAPSHOT_CHUNK_BYTES;
}

static void donor_export_close(struct donor_export *export)
{
    storage_export_close(export->stream);
    export->stream = NULL;
}

/* Reads a part of the pairs of a pinned snapshot. Flushes and compactions continue meanwhile (DK10). */
static void donor_pairs_read(struct replication *replication, struct donor_job *job)
{
    struct donor_export *export = &replication->donor->exports[job->peer];
    const struct fetch_request *request = &job->reply.request;
    const struct storage_pin *pin =
        node_pin_find(replication, job->peer, request->index, request->crc, job->is_progress);
    if (pin == NULL || pin->manifest.count == 0) return;

    bool continues = export->stream != NULL && snapshot_same(&export->snapshot, &pin->is) &&
                     storage_export_reaches(export->stream, request->offset);
    if (!continues && request->offset != 0) return;

    int rc = 0;
    if (!continues) {
        donor_export_close(export);
        export->snapshot = pin->is;
        rc = storage_export_open(replication->storage, &pin->manifest, &export->stream);
    }
    if (rc == 0) rc = storage_export_read(export->stream, request->offset, job->bytes, job->capacity, &job->count);
    if (rc == 0) {
        job->reply.total_bytes = storage_export_bytes(export->stream);
        return;
    }

    node_log(replication, NODE_LOG_WARN, "the state as of entry %" PRIu64 " cannot be read for a transfer: %s",
             request->index, lockstep_error_text(rc));
    donor_export_close(export);
    node_pin_drop(replication, pin);
}

static void donor_file_read(struct replication *replication, struct donor_job *job)
{
    const struct node_options *options = &replication->options;
    struct fetch_reply *reply = &job->reply;
    if (!options->files_travel) return; /* sending code to peers must be enabled (U8) */

    int rc = version_file_chunk(options->disk, options->data_directory, &reply->request.sha256, reply->offset,
                                job->bytes, job->capacity, &job->count, &reply->total_bytes);
    if (rc != 0) job->count = 0;
}

static const struct donor_kind {
    /* Whether the bytes must be read from the disk; NULL = always. Otherwise the job is complete. */
    bool (*find)(struct replication *replication, struct donor_job *job);
    void (*read)(struct replication *replication, struct donor_job *job); /* thread: control */
} kinds[] = {
    [FETCH_ENTRY] = {donor_entries_find, donor_entries_read},
    [FETCH_SNAPSHOT] = {donor_snapshot_find, donor_snapshot_read},
    [FETCH_FILE] = {NULL, donor_file_read},
    [FETCH_PAIRS] = {donor_pairs_find, donor_pairs_read},
};
static_assert(sizeof kinds / sizeof kinds[0] == FETCH_KINDS, "every kind needs a row");

/* --- requests --------------------------------------------------------------------------------------------------- */

size_t node_fetch_head_read(const struct transport_message *message, size_t bytes, struct fetch_reply *ret,
                            struct fetch_range *ret_range)
{
    if (message->body_bytes < bytes + sizeof *ret_range) return 0;
    memcpy(ret, message->body, bytes);
    memcpy(ret_range, message->body + bytes, sizeof *ret_range);

    bool has_range = ret->request.kind & FETCH_HAS_RANGE;
    ret->request.kind &= ~(uint32_t)FETCH_HAS_RANGE;
    if (!has_range || ret->request.kind >= FETCH_KINDS) return 0;

    bool is_valid = ret_range->bytes != 0 && ret_range->bytes <= SNAPSHOT_CHUNK_BYTES_MAX;
    return is_valid ? bytes + sizeof *ret_range : 0;
}

/* Allocates the queues and buffers on first use. Returns false if there is no memory. */
static bool donor_memory_reserve(struct replication *replication)
{
    struct node_donor *donor = replication->donor;
    if (donor->memory != NULL) return true;

    donor->memory = node_reserve(&replication->common, sizeof *donor->memory);
    if (donor->memory == NULL) return false;
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) donor->memory->queues[peer].count = 0;
    return true;
}

void node_donor_request_message(struct replication *replication, const struct transport_message *message)
{
    struct node_donor *donor = replication->donor;
    struct fetch_reply head;
    struct fetch_range range;
    if (node_fetch_head_read(message, sizeof head.request, &head, &range) == 0) {
        replication->counters.frames_refused++;
        return;
    }
    if (!donor_memory_reserve(replication)) return;

    /* A request is repeated while this node's disk is slow. One reply is enough. */
    struct donor_queue *queue = &donor->memory->queues[message->peer];
    for (const struct donor_request *at = queue->requests; at < queue->requests + queue->count; at++)
        if (memcmp(&at->request, &head.request, sizeof head.request) == 0 && at->range.bytes == range.bytes) return;
    if (queue->count == FETCH_REQUESTS_MAX) return;

    queue->member = message->member_id;
    queue->requests[queue->count++] = (struct donor_request){head.request, range, replication->now_ns};
    donor->queued++;
}

/* --- replies ---------------------------------------------------------------------------------------------------- */

static void donor_progress_note(struct replication *replication, const struct donor_job *job)
{
    struct fetch_progress *progress = &replication->donor->progress[job->peer];
    if (job->reply.request.kind == FETCH_PAIRS) progress->pairs_offset = job->reply.offset;

    const struct fetch_progress now = {.index = job->reply.snapshot.base.index,
                                       .offset = job->reply.offset,
                                       .bytes = job->reply.snapshot.bytes,
                                       .checksum = job->reply.snapshot.checksum};
    if (now.index == 0) return;

    if (now.index != progress->index)
        node_log(replication, NODE_LOG_INFO, "snapshot for %s: index=%" PRIu64 " bytes=%" PRIu64,
                 replication->options.members[job->peer].name, now.index, now.bytes);
    if (now.index != progress->index || job->is_progress) *progress = now;
}

/* If the member is not connected or the transport has no space, the reply is lost and the member asks again. */
static void donor_reply_send(struct replication *replication, const struct donor_job *job)
{
    if (node_peer_at(replication, job->peer)->id != job->member)
        return; /* the peer number was reused during the read */
    donor_progress_note(replication, job);

    struct {
        struct fetch_reply reply;
        struct fetch_range range;
    } head = {job->reply, job->range};
    head.range.held_us = (uint32_t)MIN((replication->now_ns - job->received_ns) / 1000, UINT32_MAX);
    head.reply.request.kind |= FETCH_HAS_RANGE;
    (void)node_send(replication, job->peer, MESSAGE_FETCH_REPLY, &head, sizeof head, job->bytes, job->count);
}

/* Take the oldest request of the next peer that can be sent a reply. Returns false if there is none. */
static bool donor_job_take(struct replication *replication, struct donor_job *ret)
{
    struct node_donor *donor = replication->donor;
    for (unsigned k = 1; k <= RAFT_MEMBERS_MAX; k++) {
        unsigned peer = (donor->peer + k) % RAFT_MEMBERS_MAX;
        struct donor_queue *queue = &donor->memory->queues[peer];
        if (queue->count == 0 || node_peer_link(replication, peer).unsent_bytes > UNSENT_BYTES_MAX) continue;

        const struct donor_request *oldest = &queue->requests[0];
        *ret = (struct donor_job){.peer = peer,
                                  .member = queue->member,
                                  .reply = {.request = oldest->request, .offset = oldest->request.offset},
                                  .range = oldest->range,
                                  .received_ns = oldest->received_ns};
        ret->capacity = ret->range.bytes;

        lk_assert(donor->queued >= queue->count);
        queue->count--;
        memmove(queue->requests, queue->requests + 1, queue->count * sizeof *oldest);
        donor->queued--;
        donor->peer = peer;
        return true;
    }
    return false;
}

/* Collect the next jobs for the control thread, and answer those that need no disk. */
static void donor_batch_fill(struct replication *replication)
{
    struct node_donor *donor = replication->donor;
    size_t used_bytes = 0;
    donor->job_count = 0;

    while (donor->job_count < BATCH_JOBS_MAX && used_bytes < BATCH_BYTES) {
        struct donor_job *job = &donor->memory->jobs[donor->job_count];
        if (!donor_job_take(replication, job)) return;
        job->bytes = donor->memory->bytes + used_bytes;

        const struct donor_kind *kind = &kinds[job->reply.request.kind];
        if (kind->find == NULL || kind->find(replication, job)) {
            used_bytes += job->capacity;
            donor->job_count++;
        } else {
            donor_reply_send(replication, job);
        }
    }
}

/* Sends the replies of a finished batch, and hands the next batch to the control thread. */
void node_donor_step(struct replication *replication, bool state_differs)
{
    struct node_donor *donor = replication->donor;
    /* acquire and release: pair with those in donor_control_work() */
    int state = atomic_load_explicit(&donor->state, memory_order_acquire);
    if (state == NODE_LOAD_READING || (state == NODE_LOAD_IDLE && donor->queued == 0)) return;

    for (unsigned i = 0; i < donor->job_count; i++) donor_reply_send(replication, &donor->memory->jobs[i]);

    donor->state_differs = state_differs;
    donor_batch_fill(replication);
    bool reads = donor->job_count > 0;
    atomic_store_explicit(&donor->state, reads ? NODE_LOAD_READING : NODE_LOAD_IDLE, memory_order_release);
    if (reads) node_wake(replication, NODE_CONTROL);
}

static void donor_control_work(struct replication *replication)
{
    struct node_donor *donor = replication->donor;

    /* An export keeps its files open, so it must end with its pin. */
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) {
        struct donor_export *export = &donor->exports[peer];
        if (export->stream != NULL && !node_pin_is_held(replication, peer, &export->snapshot))
            donor_export_close(export);
    }

    if (atomic_load_explicit(&donor->state, memory_order_acquire) != NODE_LOAD_READING) return;

    for (struct donor_job *job = donor->memory->jobs; job < donor->memory->jobs + donor->job_count; job++)
        kinds[job->reply.request.kind].read(replication, job);

    atomic_store_explicit(&donor->state, NODE_LOAD_DONE, memory_order_release);
    node_wake(replication, NODE_LOOP);
}

const struct fetch_progress *node_fetch_progress(const struct replication *replication, unsigned peer)
{
    return &replication->donor->progress[peer];
}

static void donor_close(struct replication *replication)
{
    for (unsigned peer = 0; peer < RAFT_MEMBERS_MAX; peer++) donor_export_close(&replication->donor->exports[peer]);
}

const struct replication_module node_donor_module = {NODE_STATE(donor), .close = donor_close,
                                                     .control_work = donor_control_work};
