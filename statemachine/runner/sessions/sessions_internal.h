/* SPDX-License-Identifier: Apache-2.0 */
/* sessions_internal.h - the table of sessions, which sessions.c, session_replies.c and session_state.c share. The
 * functions that every command needs are inline.
 * Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSIONS_INTERNAL_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_SESSIONS_INTERNAL_H

#include <assert.h>
#include <stddef.h>

#include "proto/log/entry.h"
#include "statemachine/runner/sessions/sessions.h"

#define NONE UINT32_MAX
#define FILL (UINT64_C(1) << 63) /* bit 63, which no offset has */

enum {
    SEEN_WORDS = SESSIONS_WINDOW_MAX / 64,
    REPLY_BUCKET_BYTES = 512, /* one bucket for this many bytes of the ring; only a retry walks a chain */
    REPLY_GROUP_SEQS = 64,
    FIRST_OFFSET = 8, /* because 0 means "no offset" */
};

/* The owner of a session, padded with zeros. It is either the client's name or, for an anonymous client, a zero byte
 * followed by the client's address.
 *
 * Access checks compare this field as a string, so an anonymous client can still use its session from another
 * address (E8). Quotas compare all bytes, so anonymous clients are counted per address (E9). */
struct session_owner {
    char name[COMMAND_CLIENT_BYTES_MAX];
};

/* The number of an owner's sessions. Tallies are derived from the sessions, and are not part of a snapshot. */
struct tally {
    struct session_owner owner;
    uint32_t count;
    uint32_t next; /* the next tally in the bucket, or in the list of free tallies; 0 = none */
};

struct session {
    uint64_t id;     /* 0 = the slot is free */
    uint64_t weight; /* a hash of the id and the owner; see session_hash_add() */
    struct session_owner owner;
    uint64_t touched_ns; /* log time of the last use */
    uint64_t highest;    /* highest seq seen; 0 = none yet */
    uint64_t seen_sum;   /* the sum of scramble(seq) over all set bits, for the hash */
    uint64_t seen[SEEN_WORDS], skipped[SEEN_WORDS];
    uint32_t older, newer; /* neighbours in the list by last touch */
    uint32_t next;         /* the next slot in the bucket, or in the list of free slots */
    uint32_t unused;
};

/* The header of a reply. Its bytes follow, padded to a multiple of 8. */
struct kept_reply {
    /* In the ring: the offset of the next older reply in the bucket; or FILL | bytes, without the other members.
     * In a snapshot: the offset of this reply. */
    uint64_t older;
    uint64_t session, seq; /* or a key's id; see sessions_shared_reply_session() */
    raft_index index;
    log_position position;
    uint32_t bytes : 24;
    uint32_t more : 8; /* this many further seqs, at the next positions, have the same empty reply */
    int32_t code;      /* or LOCKSTEP_ESKIPPED */
};
static_assert(sizeof(struct kept_reply) == 48, "no padding is written");

/* A copy-on-write view of an array as it was when the state was frozen. */
struct frozen_array {
    const uint8_t *now; /* the live array */
    uint8_t *then;      /* copies of the changed items, at the same places */
    bool *copied;       /* whether each group of COPIED_ITEMS items was copied */
    size_t item_bytes;
    uint32_t count;
};

/* The frozen state, while it is converted to bytes. */
struct frozen_table {
    struct frozen_array slots, buckets;
    uint32_t slot;      /* the next session to write; NONE = all are written */
    uint64_t next, end; /* offsets of the replies that are still to write */
    uint8_t last_more;  /* `more` of the last reply, which later commands may raise */
    uint64_t reply_count;
    uint64_t needless_end;                  /* the offset of the first needed reply, or `end` */
    log_position ordinary_from, dated_from; /* replies to such keys before this position are no longer needed */
    uint8_t *bytes, *session_to, *reply_to; /* the output, and the write positions of its two parts */
};

struct sessions {
    struct session_limits limits;
    uint64_t hash_key;
    uint64_t now_ns;   /* log time of the current entry */
    uint64_t floor_ns; /* every session counts as touched at this log time or later */
    uint64_t skipped_count;
    struct session *slots;
    uint32_t used; /* how many slots were ever used */
    uint32_t free; /* the first free slot below `used` */
    uint32_t count;
    uint32_t oldest, newest;
    uint32_t *buckets; /* slot + 1; 0 = the bucket is empty */
    uint32_t bucket_mask;
    uint8_t *replies;
    uint64_t first, end;           /* offsets of the oldest reply and of the ring's end */
    struct kept_reply *last_reply; /* the reply at the ring's end; NULL = there is none */
    uint64_t *reply_buckets;
    uint64_t reply_bucket_mask;
    struct lockstep_hash hash;   /* of all sessions except the one in the slot `unhashed` */
    uint32_t unhashed;           /* the slot that changed last, or NONE; see slot_leave_hash() */
    struct frozen_table *frozen; /* NULL = the state is not frozen */
    struct tally *tallies;       /* numbered from 1; tally 0 stays empty */
    uint32_t *tally_buckets;
    uint32_t tallies_used, tally_free;
    struct keys *keys;
    /* About the command that sessions_judge_key() saw last: */
    uint32_t request_hash;
    uint64_t reply_session; /* under which its reply is stored */
    enum key_verdict key_verdict;
    uint64_t key_window_ns;
};

/* The last step of splitmix64. */
static inline uint64_t scramble(uint64_t x)
{
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

static inline uint64_t session_id_hash(const struct sessions *s, uint64_t id)
{
    return scramble(id ^ s->hash_key);
}

static inline uint32_t *session_bucket_of(const struct sessions *s, uint64_t id)
{
    return &s->buckets[session_id_hash(s, id) & s->bucket_mask];
}

/* Return the slot of the session with this id, or NONE. */
static inline uint32_t session_slot_of(const struct sessions *s, uint64_t id)
{
    if (s->newest != NONE && s->slots[s->newest].id == id) return s->newest; /* a batch is mostly of one session */

    uint32_t slot = *session_bucket_of(s, id) - 1; /* an empty bucket, 0, becomes NONE */
    while (slot != NONE && s->slots[slot].id != id) slot = s->slots[slot].next;
    return slot;
}

/* A session's part of the hash of all sessions. The parts are added up, so the order of the sessions does not
 * matter. Multiplications keep the cost per command low. An attacker could construct equal hashes, but a bug or
 * defective memory will not. sign: 1 or -1. */
static inline void session_hash_add(struct lockstep_hash *sum, const struct session *session, int sign)
{
    uint64_t inner = session->touched_ns + session->highest * UINT64_C(0x9e3779b97f4a7c15) +
                     session->seen_sum * UINT64_C(0xc2b2ae3d27d4eb4f) + 1;

    sum->low += (uint64_t)sign * session->weight * inner;
    sum->high += (uint64_t)sign * (session->weight ^ UINT64_C(0x165667b19e3779f9)) * (inner ^ inner >> 32);
}

/* Whether seq is too old for the bitmap to say if it was applied. Such a command must be rejected, because applying
 * it could be the second time (E2). */
static inline bool is_below_window(const struct sessions *s, const struct session *session, uint64_t seq)
{
    return session->highest >= s->limits.window && seq <= session->highest - s->limits.window;
}

static inline bool has_seq(const uint64_t bits[SEEN_WORDS], uint64_t seq)
{
    return (bits[seq % SESSIONS_WINDOW_MAX / 64] >> (seq % 64) & 1) != 0;
}

static inline bool is_seen(const struct session *session, uint64_t seq)
{
    return has_seq(session->seen, seq);
}

static inline uint64_t *reply_bucket_of(const struct sessions *s, uint64_t session, uint64_t seq)
{
    return &s->reply_buckets[scramble(session_id_hash(s, session) + seq / REPLY_GROUP_SEQS) & s->reply_bucket_mask];
}

static inline uint8_t *reply_ring_at(const struct sessions *s, uint64_t offset)
{
    return s->replies + (offset & (s->limits.replies_bytes - 1));
}

/* The space that a reply takes in the ring, including its header and padding. */
static inline uint64_t reply_capacity(uint64_t bytes)
{
    return sizeof(struct kept_reply) + ((bytes + 7) & ~UINT64_C(7));
}

/* Whether a reply is small enough to store. A retry of a command with a larger reply is still recognized, but gets
 * LOCKSTEP_EREPLIED instead of the reply. */
static inline bool reply_fits_ring(const struct sessions *s, uint64_t bytes)
{
    return reply_capacity(bytes) <= s->limits.replies_bytes / 2;
}

/* Try to store an empty reply by incrementing the count in the newest record. A batch of writes from one client then
 * takes one header per group of seqs instead of one per command. Returns false if the answer needs its own record. */
static inline bool reply_extend(struct kept_reply *last, uint64_t session, uint64_t seq, const struct reply *answer)
{
    if (last == NULL || last->session != session || last->bytes != 0 || answer->body_bytes != 0) return false;

    const uint64_t count = last->more + 1u;

    /* Lookups hash the group of a seq, so a record must not extend into the next group. */
    if (seq != last->seq + count || seq % REPLY_GROUP_SEQS == 0 || answer->position != last->position + count ||
        answer->index != last->index || answer->code != last->code)
        return false;

    last->more++;
    return true;
}

/* --- sessions.c --- */

/* Take a free slot for the session and add it to the bucket and, as the newest, to the list. touched_ns and the seqs
 * are still 0. NONE = all slots are in use. */
uint32_t slot_take(struct sessions *s, uint64_t id, const struct session_owner *owner);

/* --- session_replies.c --- */

/* Advance the ring's end to `end` without storing a reply. The gap is marked with filler words, so that code that
 * walks the ring can step over it. */
void fill_to(struct sessions *s, uint64_t end);

/* Return the offset at which a reply with a body of `bytes` would be stored. A reply is never split, so one that
 * does not fit before the end of the memory goes to the beginning. */
uint64_t reply_place_of(const struct sessions *s, uint64_t bytes);

/* Store a reply. This function sets header->older. */
void reply_put(struct sessions *s, struct kept_reply *header, const uint8_t *bytes);

/* Find the stored reply to a command. Returns false if the reply was overwritten or never stored. ret->body points
 * into the ring. */
bool reply_find(const struct sessions *s, uint64_t session, uint64_t seq, struct reply *ret);

/* --- session_state.c --- */

/* Save the group that contains `item`, unless already saved. Items beyond the frozen count, including NONE, need no
 * copy. */
void frozen_array_preserve(struct frozen_array *array, uint32_t item);

/* Copy the replies before offset `to` into the snapshot, continuing where the previous call stopped. Replies that no
 * client can request any more, because the session has ended or the window has moved on, are left out. */
void frozen_write_replies(const struct sessions *s, struct frozen_table *frozen, uint64_t to);

void sessions_frozen_free(struct frozen_table *frozen);

/* Find the keys in a result of sessions_thaw(). Its replies follow them. false = it has the layout of version 0.5. */
bool sessions_key_layout(const uint8_t *state, uint32_t *ret_version, struct key_layout *ret);

#endif
