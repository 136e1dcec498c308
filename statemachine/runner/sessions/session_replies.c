/* SPDX-License-Identifier: Apache-2.0 */
/* session_replies.c - keeps the replies to recent commands, so that a retry gets the original answer (E3).
 * Thread: the state machine thread. Owns: the ring of replies, and its buckets.
 *
 * Replies are stored in a ring, each contiguous. Offsets only grow; the low bits of an offset are the
 * place in the ring.
 *   - New replies overwrite the oldest, whichever session they belong to. A reply exists while its offset is within
 *     replies_bytes of the end. This depends on offsets alone, so a restored table, which lacks the replies that no
 *     client can ask for, still forgets the same replies at the same time.
 *   - A bucket holds the offset of its newest reply, and each reply holds the offset of the next older reply in the
 *     bucket. The chain ends at an offset that no longer exists, so nothing is ever removed from a chain.
 *   - Consecutive commands of one session and one entry share a record if their replies are empty and their codes
 *     equal. The seqs of such a record lie in one group of REPLY_GROUP_SEQS, and a group has one bucket.
 *   - A word with the bit FILL says how many bytes to skip: at the ring's end, and where a restored
 *     table lacks a reply. */
#include <string.h>

#include "base/assert.h"
#include "base/prefetch.h"
#include "statemachine/runner/sessions/sessions_internal.h"

/* Move the ring's end to `end`. Replies that are then too old no longer exist. */
static void reply_ring_advance(struct sessions *s, uint64_t end)
{
    /* A snapshot in progress must copy the oldest replies before they are overwritten. */
    if (s->frozen != NULL && end > s->limits.replies_bytes)
        frozen_write_replies(s, s->frozen, end - s->limits.replies_bytes);

    s->end = end;
    s->last_reply = NULL;

    while (end - s->first > s->limits.replies_bytes) {
        /* Read only the first word for now: a filler can be shorter than a header. */
        struct kept_reply reply;
        memcpy(&reply.older, reply_ring_at(s, s->first), sizeof reply.older);
        if ((reply.older & FILL) != 0) {
            s->first += reply.older & ~FILL;
            continue;
        }

        memcpy(&reply, reply_ring_at(s, s->first), sizeof reply);
        s->first += reply_capacity(reply.bytes);
    }
    lk_assert(s->first <= end);
}

void fill_to(struct sessions *s, uint64_t end)
{
    uint64_t from = s->end;
    while (from < end) { /* two parts if the gap crosses the end of the memory */
        uint64_t capacity = s->limits.replies_bytes - (from & (s->limits.replies_bytes - 1));
        uint64_t bytes = end - from < capacity ? end - from : capacity;
        uint64_t word = FILL | bytes;
        reply_ring_advance(s, from + bytes);
        memcpy(reply_ring_at(s, from), &word, sizeof word);
        from += bytes;
    }
}

uint64_t reply_place_of(const struct sessions *s, uint64_t bytes)
{
    uint64_t capacity = s->limits.replies_bytes - (s->end & (s->limits.replies_bytes - 1));
    return reply_capacity(bytes) <= capacity ? s->end : s->end + capacity;
}

void reply_put(struct sessions *s, struct kept_reply *header, const uint8_t *bytes)
{
    uint64_t offset = reply_place_of(s, header->bytes);
    uint64_t *bucket = reply_bucket_of(s, header->session, header->seq);
    fill_to(s, offset);
    reply_ring_advance(s, offset + reply_capacity(header->bytes));
    prefetch_to_write(reply_ring_at(s, offset));

    header->older = *bucket;
    *bucket = offset;
    s->last_reply = memcpy(reply_ring_at(s, offset), header, sizeof *header);
    if (header->bytes > 0) memcpy(reply_ring_at(s, offset) + sizeof *header, bytes, header->bytes);
}

bool reply_find(const struct sessions *s, uint64_t session, uint64_t seq, struct reply *ret)
{
    uint64_t offset = *reply_bucket_of(s, session, seq);
    struct kept_reply reply;
    for (; offset >= s->first; offset = reply.older) {
        memcpy(&reply, reply_ring_at(s, offset), sizeof reply);

        /* If seq precedes the record, the unsigned difference wraps around and fails this test too. */
        if (reply.session != session || seq - reply.seq > reply.more) continue;

        *ret = (struct reply){
            .error = reply.code < 0 ? reply.code : 0,
            .code = reply.code < 0 ? 0 : reply.code,
            .index = reply.index,
            .position = reply.position + (seq - reply.seq),
            .body = reply_ring_at(s, offset) + sizeof reply,
            .body_bytes = reply.bytes,
        };
        return true;
    }
    return false;
}
