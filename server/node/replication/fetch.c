/* SPDX-License-Identifier: Apache-2.0 */
/* fetch.c - the one way to get bytes from another member, the donor (donor.c).
 * Thread: loop. Owns: a stream for each kind of request, with its buffer.
 *
 * Repairs, snapshot installs and missing plugins all use this file. The caller polls: in each loop iteration it passes
 * the request for the bytes that it needs next. A "stream" reads ahead of the caller by requesting "ranges" of the
 * following bytes, so that a long round trip does not limit the throughput. If the caller asks for anything other than
 * the continuation, the stream starts over.
 *
 *   OPENING    a single request, repeated until a member replies with bytes. That member is the donor.
 *   STREAMING  a window of requests for the next ranges (raft/flow.h)
 *
 *   start ... given to the caller | taken ... in the buffer | received ... requested | requested ... total
 *
 * - Any member that holds the bytes gives them; no leader is needed. The caller checks them by their checksum.
 * - A range is requested again only when a much later request has been answered. A timeout repeats a single request.
 *   So a link that is merely slow carries few duplicates. */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "raft/flow.h"
#include "server/node/replication/replication.h"
#include "storage/snapshot/transfer.h"

enum {
    BUFFER_BYTES_MIN = 4 * SNAPSHOT_CHUNK_BYTES,
    BUFFER_BYTES_MAX = 16 << 20,  /* fills a link of 1 Gbit/s with a round trip of 100 ms */
    PAIRS_STEP_BYTES = 512 << 10, /* the log thread imports this much at a time, while entries wait */
    REQUESTS_PER_REPLY_MAX = 2,   /* no heartbeat could pass between the replies to a burst of requests */
    RETRY_TIMEOUTS_MAX = 4,       /* the longest back-off, in election timeouts */
};
#define LATENCY_NS_MAX (5000 * NODE_MS)  /* a longer wait was an outage, and says nothing about the link */
#define ABANDONED_NS   (60000 * NODE_MS) /* without a call of node_fetch(), before the buffer is freed */

enum stream_state { STREAM_CLOSED, STREAM_OPENING, STREAM_STREAMING, STREAM_FINISHED };

struct stream_range {
    uint64_t offset, sent_ns;
    uint32_t bytes;
    bool has_arrived;
};

struct fetch_stream {
    enum stream_state state;
    struct fetch_request opening;  /* the first request */
    struct fetch_request expected; /* the caller's next request, unless the caller drops some bytes */
    raft_member from;              /* the only member to ask; 0 = any member */
    unsigned peer;                 /* the donor, or the member that was asked last */
    bool has_no_bytes;             /* `head` came without bytes, and the caller does not know yet */
    struct fetch_reply head;       /* the newest reply to the first request */
    unsigned head_peer;            /* the sender of `head` */

    uint64_t opened_ns, wanted_ns;   /* when the stream was opened, and when the caller last polled it */
    uint64_t waits_since_ns;         /* the last reply or timeout */
    uint64_t latency_ns, backoff_ns; /* the last round trip; the extra wait after timeouts */

    uint64_t taken, received, requested; /* offsets in the stream; see the diagram above */
    uint8_t *buffer;                     /* circular; begins with the byte at head.offset */
    uint64_t capacity;

    struct flow flow;
    struct stream_range ranges[FETCH_REQUESTS_MAX]; /* from `received` to `requested` */
    unsigned range_count;
};

struct node_fetch {
    struct fetch_stream streams[FETCH_KINDS];
    bool has_buffers;
};

static uint32_t fetch_chunk_bytes(const struct replication *replication)
{
    return replication->options.chunk_bytes != 0 ? replication->options.chunk_bytes : SNAPSHOT_CHUNK_BYTES;
}

/* A node with a small ring has little memory. The buffer holds whole chunks, so that none of them wraps around. */
static uint64_t fetch_buffer_bytes(const struct replication *replication)
{
    uint64_t bytes = MAX(BUFFER_BYTES_MIN, MIN(replication->options.ring_bytes, BUFFER_BYTES_MAX));
    return bytes - bytes % fetch_chunk_bytes(replication);
}

static void fetch_stream_end(struct fetch_stream *stream, enum stream_state state)
{
    free(stream->buffer);
    stream->buffer = NULL;
    stream->state = state;
}

/* The request for this offset of the open stream. */
static struct fetch_request fetch_request_at(const struct fetch_stream *stream, uint64_t offset)
{
    struct fetch_request request = stream->opening;
    request.offset = offset;

    /* The donor has chosen the snapshot in its first reply. Name that snapshot from now on, because the donor may
     * take a newer one during the transfer. */
    if (request.kind == FETCH_SNAPSHOT) {
        request.index = stream->head.snapshot.base.index;
        request.crc = stream->head.snapshot.checksum;
    }
    return request;
}

static bool fetch_request_same(const struct fetch_request *a, const struct fetch_request *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* --- requests --------------------------------------------------------------------------------------------------- */

static int fetch_request_send(struct replication *replication, unsigned peer, struct fetch_request request,
                              uint32_t bytes)
{
    const struct fetch_range range = {.sent_ns = replication->now_ns, .bytes = bytes};
    request.kind |= FETCH_HAS_RANGE;
    return node_send(replication, peer, MESSAGE_FETCH, &request, sizeof request, (const uint8_t *)&range, sizeof range);
}

/* Send the first request to the first suitable member from this peer number on. Returns false if none is connected. */
static bool fetch_opening_send(struct replication *replication, struct fetch_stream *stream, unsigned first_peer)
{
    uint32_t bytes = MIN(FLOW_MESSAGE_BYTES_MIN, fetch_chunk_bytes(replication));
    stream->waits_since_ns = replication->now_ns;

    for (unsigned k = 0; k < RAFT_MEMBERS_MAX; k++) {
        unsigned peer = (first_peer + k) % RAFT_MEMBERS_MAX;
        if (peer == replication->options.self || replication->options.members[peer].name[0] == 0) continue;
        if (stream->from != 0 && node_peer_at(replication, peer)->id != stream->from) continue;
        if (fetch_request_send(replication, peer, stream->opening, bytes) != 0) continue;

        stream->peer = peer;
        return true;
    }
    return false;
}

static void fetch_range_send(struct replication *replication, struct fetch_stream *stream, struct stream_range *range)
{
    (void)fetch_request_send(replication, stream->peer, fetch_request_at(stream, range->offset), range->bytes);
}

/* The size of the next range; 0 = the window or the buffer is full, or all is requested. */
static uint64_t fetch_range_bytes(const struct replication *replication, const struct fetch_stream *stream)
{
    if (stream->requested >= stream->head.total_bytes) return 0;

    /* The donor reads whole chunks, so a range ends with its chunk. */
    uint64_t chunk_left = fetch_chunk_bytes(replication) - stream->requested % fetch_chunk_bytes(replication);
    uint64_t bytes = MIN(raft_flow_budget(&stream->flow, stream->requested - stream->received), chunk_left);
    bytes = MIN(bytes, stream->head.total_bytes - stream->requested);

    /* Request only as much as the buffer can hold, so that a slow caller never forces us to drop a reply. */
    bool fits = stream->requested + bytes - stream->taken <= stream->capacity;
    return fits && stream->range_count < FETCH_REQUESTS_MAX ? bytes : 0;
}

/* Requests further ranges, as far as the window and the buffer allow. */
static void fetch_window_fill(struct replication *replication, struct fetch_stream *stream)
{
    if (stream->range_count == 0) stream->waits_since_ns = replication->now_ns;

    for (unsigned sent = 0; sent < REQUESTS_PER_REPLY_MAX; sent++) {
        uint64_t bytes = fetch_range_bytes(replication, stream);
        if (bytes == 0) return;

        struct stream_range *range = &stream->ranges[stream->range_count++];
        *range = (struct stream_range){
            .offset = stream->requested, .sent_ns = replication->now_ns, .bytes = (uint32_t)bytes};
        fetch_range_send(replication, stream, range);

        stream->requested += bytes;
        raft_flow_sent(&stream->flow, stream->requested, bytes, stream->requested - stream->received,
                       replication->now_ns);
    }
}

/* After a timeout, repeats one request with exponential back-off, or gives up on the donor. */
static void fetch_timeout_check(struct replication *replication, struct fetch_stream *stream)
{
    uint64_t timeout_ns = FETCH_RETRY_NS_MIN + stream->backoff_ns + 2 * stream->latency_ns;
    if (replication->now_ns - stream->waits_since_ns < timeout_ns) return;

    bool is_longest = stream->backoff_ns >= RETRY_TIMEOUTS_MAX / 2 * replication->options.election_timeout_ns;
    if (stream->state == STREAM_OPENING) {
        if (!fetch_opening_send(replication, stream, stream->peer + 1)) return;
    } else if (is_longest && stream->from == 0) {
        fetch_stream_end(stream, STREAM_CLOSED); /* try another donor */
    } else {
        fetch_range_send(replication, stream, &stream->ranges[0]);
        stream->waits_since_ns = replication->now_ns;
    }

    if (!is_longest) stream->backoff_ns = 2 * stream->backoff_ns + FETCH_RETRY_NS_MIN;
}

/* After a finished stream, the next one begins immediately and at the same donor. A stream that starts over waits and
 * goes to the next member, because the donor may be at fault. */
static void fetch_stream_open(struct replication *replication, struct fetch_stream *stream,
                              const struct fetch_request *request, raft_member from)
{
    bool advances = stream->state == STREAM_FINISHED && !fetch_request_same(request, &stream->opening);
    bool is_due = replication->now_ns - stream->opened_ns >= FETCH_RETRY_NS_MIN + stream->backoff_ns;
    if (!advances && !is_due && from == stream->from) return;

    /* At first, only the leader has a new plugin. The others would not answer, which costs a timeout each. */
    unsigned peer = stream->peer, first_peer = advances ? peer : peer + 1;
    bool is_new_plugin = request->kind == FETCH_FILE && !version_same(&request->sha256, &stream->opening.sha256);
    if (is_new_plugin && replication->leader != 0) first_peer = node_peer_of(replication, replication->leader);

    free(stream->buffer);
    *stream = (struct fetch_stream){.state = STREAM_OPENING,
                                    .opening = *request,
                                    .expected = *request,
                                    .from = from,
                                    .peer = peer,
                                    .opened_ns = replication->now_ns,
                                    .wanted_ns = replication->now_ns};
    (void)fetch_opening_send(replication, stream, first_peer);
}

/* --- the caller ------------------------------------------------------------------------------------------------- */

/* Whether the open stream continues exactly where the caller's request begins. */
static bool fetch_stream_serves(const struct fetch_stream *stream, const struct fetch_request *request,
                                raft_member from)
{
    if (from != stream->from || stream->state == STREAM_CLOSED || stream->state == STREAM_FINISHED) return false;

    /* The caller needs a later entry whenever the leader compacts its log. The snapshot may still reach that entry. */
    struct fetch_request expected = stream->expected;
    if (request->kind == FETCH_SNAPSHOT && request->needed <= stream->head.snapshot.base.index)
        expected.needed = request->needed;
    return fetch_request_same(request, &expected);
}

/* Returns how many bytes the caller can take now, starting at the buffer offset `at`. A plugin and pairs are delivered
 * as they arrive, entries only all at once, and a snapshot in whole chunks. */
static uint64_t fetch_ready_bytes(const struct replication *replication, const struct fetch_stream *stream, uint64_t at)
{
    uint64_t bytes = MIN(stream->received - stream->taken, stream->capacity - at);
    if (stream->opening.kind == FETCH_FILE) return bytes;
    if (stream->opening.kind == FETCH_PAIRS) return MIN(bytes, PAIRS_STEP_BYTES);
    if (stream->opening.kind == FETCH_ENTRY) return stream->received == stream->head.total_bytes ? bytes : 0;

    uint32_t chunk_bytes = fetch_chunk_bytes(replication);
    bytes = MIN(bytes, stream->taken == 0 ? chunk_bytes : SNAPSHOT_INSTALL_BYTES_MAX);
    return stream->taken + bytes == stream->head.total_bytes ? bytes : bytes - bytes % chunk_bytes;
}

/* Hands the next received bytes to the caller, without copying them. Returns false if none are ready. */
static bool fetch_stream_take(struct replication *replication, struct fetch_stream *stream, struct fetch_chunk *ret)
{
    lk_assert(stream->taken <= stream->received);
    lk_assert(stream->received <= stream->requested);

    uint64_t at = (stream->taken - stream->head.offset) % stream->capacity;
    uint64_t bytes = fetch_ready_bytes(replication, stream, at);
    if (bytes == 0) return false;

    *ret =
        (struct fetch_chunk){.peer = stream->peer, .head = stream->head, .bytes = stream->buffer + at, .count = bytes};
    ret->head.offset = stream->taken;

    stream->taken += bytes;
    stream->expected = fetch_request_at(stream, stream->taken);
    if (stream->taken == stream->head.total_bytes) stream->state = STREAM_FINISHED;
    node_wake(replication, NODE_LOOP); /* the caller's next call may find more, without another message */
    return true;
}

bool node_fetch(struct replication *replication, const struct fetch_request *request, raft_member from,
                struct fetch_chunk *ret)
{
    struct fetch_stream *stream = &replication->fetch->streams[request->kind];
    if (!fetch_stream_serves(stream, request, from)) {
        fetch_stream_open(replication, stream, request, from);
        return false;
    }
    stream->wanted_ns = replication->now_ns;

    /* Report an empty reply once. The stream stays in OPENING, so the request is repeated after the timeout. */
    if (stream->has_no_bytes) {
        stream->has_no_bytes = false;
        *ret = (struct fetch_chunk){.peer = stream->head_peer, .head = stream->head};
        return true;
    }

    /* Normally each reply triggers the next requests. If none is outstanding, as after a full buffer, restart here. */
    if (stream->state == STREAM_STREAMING && stream->range_count == 0) fetch_window_fill(replication, stream);
    fetch_timeout_check(replication, stream);
    return stream->state == STREAM_STREAMING && fetch_stream_take(replication, stream, ret);
}

bool node_fetch_snapshot(struct replication *replication, const struct storage_incoming *held, raft_index needed,
                         raft_member from, struct fetch_chunk *ret)
{
    const struct fetch_request request = {.kind = FETCH_SNAPSHOT,
                                          .crc = held->snapshot.checksum,
                                          .index = held->snapshot.base.index,
                                          .needed = needed,
                                          .offset = held->offset};
    return node_fetch(replication, &request, from, ret);
}

bool node_fetch_pairs(struct replication *replication, const struct storage_incoming *held, raft_member from,
                      struct fetch_chunk *ret)
{
    const struct fetch_request request = {.kind = FETCH_PAIRS,
                                          .crc = held->snapshot.checksum,
                                          .index = held->snapshot.base.index,
                                          .offset = held->pairs.offset};
    return node_fetch(replication, &request, from, ret);
}

/* --- replies ---------------------------------------------------------------------------------------------------- */

/* Returns false if the message is malformed. Every kind then has head.total_bytes. */
static bool fetch_reply_read(const struct transport_message *message, struct fetch_chunk *ret,
                             struct fetch_range *ret_range)
{
    struct fetch_reply *head = &ret->head;
    size_t head_bytes = node_fetch_head_read(message, sizeof *head, head, ret_range);
    if (head_bytes == 0) return false;

    ret->peer = message->peer;
    ret->bytes = message->body + head_bytes;
    ret->count = message->body_bytes - head_bytes;
    if (ret->count == 0) return true;
    if (head->request.kind != FETCH_ENTRY && ret->count > SNAPSHOT_CHUNK_BYTES) return false;

    if (head->request.kind == FETCH_SNAPSHOT) {
        head->total_bytes = head->snapshot.bytes;
        if (head->snapshot.base.index < head->request.needed) return false;
    }
    if (head->request.kind == FETCH_ENTRY && head->total_bytes > ENTRY_BYTES_MAX) return false;
    return head->offset <= head->total_bytes && ret->count <= head->total_bytes - head->offset;
}

static void fetch_buffer_put(struct fetch_stream *stream, const struct fetch_chunk *chunk)
{
    uint64_t at = (chunk->head.offset - stream->head.offset) % stream->capacity;
    size_t before_wrap = MIN(chunk->count, stream->capacity - at);
    memcpy(stream->buffer + at, chunk->bytes, before_wrap);
    memcpy(stream->buffer, chunk->bytes + before_wrap, chunk->count - before_wrap);
}

static void fetch_reply_note(const struct replication *replication, struct fetch_stream *stream, uint64_t sent_ns)
{
    stream->latency_ns = MIN(replication->now_ns - sent_ns, LATENCY_NS_MAX);
    stream->waits_since_ns = replication->now_ns;
    stream->backoff_ns = 0;
}

/* The first member that replies with bytes becomes the donor. */
static void fetch_opening_reply(struct replication *replication, struct fetch_stream *stream,
                                const struct fetch_chunk *chunk, const struct fetch_range *echo)
{
    if (!fetch_request_same(&chunk->head.request, &stream->opening)) return;

    stream->head = chunk->head;
    stream->head_peer = chunk->peer;
    stream->has_no_bytes = chunk->count == 0;
    if (chunk->count == 0) {
        stream->latency_ns = stream->backoff_ns = 0;
        return;
    }

    /* Entries are delivered all at once, so their buffer must hold the whole stream. */
    stream->capacity = chunk->head.total_bytes - chunk->head.offset;
    if (stream->opening.kind != FETCH_ENTRY) stream->capacity = MIN(stream->capacity, fetch_buffer_bytes(replication));
    if (stream->opening.kind == FETCH_PAIRS) {
        uint64_t window_bytes = (uint64_t)TRANSFER_WINDOW_CHUNKS * fetch_chunk_bytes(replication);
        stream->capacity = MIN(stream->capacity, MAX(window_bytes, chunk->count));
    }

    stream->buffer = malloc(stream->capacity);
    if (stream->buffer == NULL) return; /* the request is repeated */
    replication->fetch->has_buffers = true;

    stream->state = STREAM_STREAMING;
    stream->peer = chunk->peer;
    stream->taken = chunk->head.offset;
    stream->received = stream->requested = chunk->head.offset + chunk->count;
    fetch_buffer_put(stream, chunk);
    fetch_reply_note(replication, stream, echo->sent_ns);
}

/* The donor answers in order. So requests that are much older than an answered one are lost, usually with their
 * connection. */
static void fetch_lost_ranges_send(struct replication *replication, struct fetch_stream *stream, uint64_t answered_ns)
{
    for (struct stream_range *range = stream->ranges; range < stream->ranges + stream->range_count; range++) {
        if (range->has_arrived || range->sent_ns + FETCH_RETRY_NS_MIN > answered_ns) continue;
        range->sent_ns = replication->now_ns;
        fetch_range_send(replication, stream, range);
    }
}

/* Slides the window past the ranges that have arrived without a gap. */
static void fetch_window_advance(const struct replication *replication, struct fetch_stream *stream, uint64_t held_ns)
{
    unsigned arrived = 0;
    while (arrived < stream->range_count && stream->ranges[arrived].has_arrived)
        stream->received += stream->ranges[arrived++].bytes;

    stream->range_count -= arrived;
    memmove(stream->ranges, stream->ranges + arrived, stream->range_count * sizeof stream->ranges[0]);

    /* The last ranges of the pairs may have come back short, so continue where the replies ended. */
    if (stream->range_count == 0) stream->requested = stream->received;

    /* A slow disk at the donor is no queue on the link, and needs a larger window rather than a smaller one. */
    const struct flow_limits limits = {
        .window_bytes_max = stream->capacity, .heartbeat_ns = replication->options.heartbeat_ns, .queue_percent = 25};
    raft_flow_arrived(&stream->flow, stream->received, limits, replication->now_ns - MIN(held_ns, replication->now_ns));
}

/* Stores the reply to an outstanding range. Duplicates and replies to an earlier stream are ignored. */
static void fetch_range_reply(struct replication *replication, struct fetch_stream *stream,
                              const struct fetch_chunk *chunk, const struct fetch_range *echo)
{
    const struct fetch_reply *head = &chunk->head;
    const struct fetch_request request = fetch_request_at(stream, head->request.offset);
    if (chunk->peer != stream->peer || !fetch_request_same(&head->request, &request)) return;

    struct stream_range *range = stream->ranges, *end = range + stream->range_count;
    while (range < end && range->offset != request.offset) range++;
    if (range == end || range->has_arrived || echo->bytes != range->bytes) return;

    /* The size of the pairs becomes known only near their end, so the last ranges may come back short or empty. */
    bool is_open_ended = request.kind == FETCH_PAIRS && head->total_bytes >= stream->received;
    if (is_open_ended) stream->head.total_bytes = MIN(stream->head.total_bytes, head->total_bytes);
    uint64_t left_bytes = stream->head.total_bytes - MIN(range->offset, stream->head.total_bytes);

    bool has_size = is_open_ended || head->total_bytes == stream->head.total_bytes;
    bool is_same = head->offset == range->offset && has_size &&
                   memcmp(&head->snapshot, &stream->head.snapshot, sizeof head->snapshot) == 0;
    size_t count_min = MIN(range->bytes, left_bytes);
    if (!is_same || chunk->count < count_min || chunk->count > range->bytes) {
        fetch_stream_end(stream, STREAM_CLOSED); /* the donor no longer has these bytes */
        return;
    }

    range->has_arrived = true;
    range->bytes = (uint32_t)chunk->count;
    fetch_buffer_put(stream, chunk);
    fetch_reply_note(replication, stream, echo->sent_ns);

    fetch_lost_ranges_send(replication, stream, echo->sent_ns);
    fetch_window_advance(replication, stream, echo->held_us * UINT64_C(1000));
    fetch_window_fill(replication, stream); /* also while the caller waits for its disk */
}

void node_fetch_reply_message(struct replication *replication, const struct transport_message *message)
{
    struct fetch_chunk chunk;
    struct fetch_range echo;
    if (!fetch_reply_read(message, &chunk, &echo)) {
        replication->counters.frames_refused++;
        return;
    }

    struct fetch_stream *stream = &replication->fetch->streams[chunk.head.request.kind];
    if (stream->from != 0 && message->member_id != stream->from) return;

    if (stream->state == STREAM_OPENING)
        fetch_opening_reply(replication, stream, &chunk, &echo);
    else if (stream->state == STREAM_STREAMING)
        fetch_range_reply(replication, stream, &chunk, &echo);
}

/* --- the module ------------------------------------------------------------------------------------------------- */

/* Frees the buffers of finished and abandoned streams. The last chunk's caller needed its buffer until now. */
void node_fetch_step(struct replication *replication)
{
    struct node_fetch *fetch = replication->fetch;
    if (!fetch->has_buffers) return;

    fetch->has_buffers = false;
    for (struct fetch_stream *stream = fetch->streams; stream < fetch->streams + FETCH_KINDS; stream++) {
        if (stream->state == STREAM_FINISHED)
            fetch_stream_end(stream, STREAM_FINISHED);
        else if (replication->now_ns - stream->wanted_ns >= ABANDONED_NS)
            fetch_stream_end(stream, STREAM_CLOSED);

        if (stream->buffer != NULL) fetch->has_buffers = true;
    }
}

static void fetch_close(struct replication *replication)
{
    for (unsigned kind = 0; kind < FETCH_KINDS; kind++) free(replication->fetch->streams[kind].buffer);
}

const struct replication_module node_fetch_module = {NODE_STATE(fetch), .close = fetch_close};
