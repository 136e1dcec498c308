/* SPDX-License-Identifier: Apache-2.0 */
/* session_state.c - converts the sessions, their keys and their replies to the bytes of a snapshot, and back (E6).
 * Thread: the state machine thread. Owns: the frozen state.
 *
 * While the state is frozen, it is written out in steps, and commands continue to change it. Slots and buckets are
 * copied before their first change, COPIED_ITEMS at a time. New replies overwrite only the oldest, so the oldest are
 * written out first, and always before they are overwritten. So each step costs no more than requested, and a change
 * costs little more than usual. */
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/prefetch.h"
#include "lockstep/errors.h"
#include "statemachine/runner/sessions/sessions_internal.h"

enum {
    COPIED_ITEMS = 64,
    FORGOTTEN_STEP_BYTES = 1 << 20,
    STATE_MAGIC = 0x53534b4c,
};

/* --- the frozen state --- */

static bool frozen_array_open(struct frozen_array *array, const void *now, size_t item_bytes, uint32_t count)
{
    *array = (struct frozen_array){.now = now, .item_bytes = item_bytes, .count = count};
    array->then = malloc(count * item_bytes + 1); /* the system provides each page on first use */
    array->copied = calloc(count / COPIED_ITEMS + 1, sizeof *array->copied);
    return array->then != NULL && array->copied != NULL;
}

static void frozen_array_close(struct frozen_array *array)
{
    free(array->then);
    free(array->copied);
}

void frozen_array_preserve(struct frozen_array *array, uint32_t item)
{
    if (item >= array->count || array->copied[item / COPIED_ITEMS]) return;

    uint32_t first = item - item % COPIED_ITEMS;
    uint32_t left = array->count - first;
    size_t at = first * array->item_bytes;
    memcpy(array->then + at, array->now + at, (left < COPIED_ITEMS ? left : COPIED_ITEMS) * array->item_bytes);
    array->copied[item / COPIED_ITEMS] = true;
}

/* Return an item as it was at the freeze: from the saved copy if its group has changed, and otherwise from the live
 * array. */
static const void *frozen_array_item(const struct frozen_array *array, uint32_t item)
{
    const uint8_t *from = array->copied[item / COPIED_ITEMS] ? array->then : array->now;
    return from + item * array->item_bytes;
}

void sessions_frozen_free(struct frozen_table *frozen)
{
    if (frozen == NULL) return;
    frozen_array_close(&frozen->slots);
    frozen_array_close(&frozen->buckets);
    free(frozen->bytes);
    free(frozen);
}

/* --- the state as bytes: header, sessions from the oldest touch, keys, replies from the oldest --- */

struct state_header {
    uint32_t magic, version;
    uint32_t window, sessions_max;
    uint64_t replies_bytes, expiry_ns;
    uint64_t now_ns, floor_ns;
    uint64_t end; /* of the reply ring */
    uint64_t reply_count;
    uint32_t count; /* of the sessions */
    uint32_t keys_max;
    uint64_t skipped_count;
};
static_assert(sizeof(struct state_header) == 80, "no padding is written");

struct state_session {
    uint64_t id, touched_ns, highest;
    uint64_t seen[SEEN_WORDS], skipped[SEEN_WORDS];
    struct session_owner owner;
};
static_assert(sizeof(struct state_session) == 88 + SESSIONS_WINDOW_MAX / 4, "no padding is written");
static_assert(sizeof(struct state_session) <= SESSIONS_STEP_BYTES_MIN, "every step of a freeze makes progress");

uint64_t sessions_freeze_bytes(const struct sessions *sessions)
{
    enum { SPARE_BYTES = 64 << 10 }; /* for the small allocations */
    return sessions->used * (sizeof(struct session) + sizeof(struct state_session)) +
           (sessions->bucket_mask + UINT64_C(1)) * sizeof *sessions->buckets + (sessions->end - sessions->first) +
           keys_state_bytes(sessions->keys) + SPARE_BYTES;
}

uint64_t sessions_state_bytes_max(const struct session_limits *limits)
{
    return sizeof(struct state_header) + limits->sessions_max * sizeof(struct state_session) +
           keys_state_bytes_max(limits->keys_max) + limits->replies_bytes;
}

int sessions_freeze(struct sessions *sessions)
{
    lk_assert(sessions->frozen == NULL);
    struct frozen_table *frozen = calloc(1, sizeof *frozen);
    if (frozen == NULL) return LOCKSTEP_ENOMEM;

    struct state_header header = {
        .magic = STATE_MAGIC,
        .version = keys_state_version(sessions->keys),
        .window = sessions->limits.window,
        .sessions_max = sessions->limits.sessions_max,
        .replies_bytes = sessions->limits.replies_bytes,
        .expiry_ns = sessions->limits.expiry_ns,
        .now_ns = sessions->now_ns,
        .floor_ns = sessions->floor_ns,
        .end = sessions->end,
        .count = sessions->count,
        .keys_max = sessions->limits.keys_max,
        .skipped_count = sessions->skipped_count,
    };

    uint64_t sessions_bytes = sizeof header + header.count * sizeof(struct state_session);
    uint64_t keys_bytes = keys_state_bytes(sessions->keys);
    /* Allocate as if every reply in the ring were needed. Pages that are never written take no physical memory. */
    frozen->bytes = malloc(sessions_bytes + keys_bytes + (sessions->end - sessions->first));
    if (!frozen_array_open(&frozen->slots, sessions->slots, sizeof *sessions->slots, sessions->used) ||
        !frozen_array_open(&frozen->buckets, sessions->buckets, sizeof *sessions->buckets, sessions->bucket_mask + 1) ||
        frozen->bytes == NULL) {
        sessions_frozen_free(frozen);
        return LOCKSTEP_ENOMEM;
    }

    memcpy(frozen->bytes, &header, sizeof header);
    frozen->session_to = frozen->bytes + sizeof header;
    keys_freeze(sessions->keys, frozen->bytes + sessions_bytes);
    frozen->ordinary_from = keys_first_position(sessions->keys, false);
    frozen->dated_from = keys_first_position(sessions->keys, true);
    frozen->reply_to = frozen->bytes + sessions_bytes + keys_bytes;
    frozen->slot = sessions->oldest;
    frozen->next = sessions->first;
    frozen->end = frozen->needless_end = sessions->end;
    if (sessions->last_reply != NULL) frozen->last_more = sessions->last_reply->more;
    sessions->frozen = frozen;
    return 0;
}

static const struct session *frozen_session(const struct frozen_table *frozen, uint32_t slot)
{
    return frozen_array_item(&frozen->slots, slot);
}

/* Find a session in the frozen state. NULL = it had ended. */
static const struct session *frozen_find(const struct sessions *s, const struct frozen_table *frozen, uint64_t id)
{
    const uint32_t *bucket = frozen_array_item(&frozen->buckets, (uint32_t)(session_id_hash(s, id) & s->bucket_mask));
    uint32_t slot = *bucket - 1;
    while (slot != NONE && frozen_session(frozen, slot)->id != id) slot = frozen_session(frozen, slot)->next;
    return slot != NONE ? frozen_session(frozen, slot) : NULL;
}

/* Whether a client could ask for this reply in the frozen state. */
static bool frozen_needs(const struct sessions *s, const struct frozen_table *frozen, const struct kept_reply *reply)
{
    if (session_is_key(reply->session))
        return reply->position >= (key_seq_is_dated(reply->seq) ? frozen->dated_from : frozen->ordinary_from);

    const struct session *session = frozen_find(s, frozen, reply->session);
    return session != NULL && !is_below_window(s, session, reply->seq + reply->more);
}

void frozen_write_replies(const struct sessions *s, struct frozen_table *frozen, uint64_t to)
{
    while (frozen->next < to && frozen->next < frozen->end) {
        struct kept_reply reply;
        uint64_t offset = frozen->next;
        prefetch_to_read(reply_ring_at(s, offset));
        memcpy(&reply.older, reply_ring_at(s, offset), sizeof reply.older);
        if ((reply.older & FILL) != 0) {
            frozen->next += reply.older & ~FILL;
            continue;
        }

        memcpy(&reply, reply_ring_at(s, offset), sizeof reply);
        uint64_t bytes = reply.bytes, capacity = reply_capacity(bytes);
        frozen->next += capacity;

        /* Commands applied since the freeze may have extended the last record in place. */
        if (frozen->next == frozen->end) reply.more = frozen->last_more;
        if (!frozen_needs(s, frozen, &reply)) continue;

        /* The hash chains are rebuilt on restore, so the snapshot uses the link field for the reply's own offset. */
        reply.older = offset;
        memcpy(frozen->reply_to, &reply, sizeof reply);
        memset(frozen->reply_to + capacity - 8, 0, bytes > 0 ? 8 : 0); /* the padding after the reply must be zero */
        memcpy(frozen->reply_to + sizeof reply, reply_ring_at(s, offset) + sizeof reply, bytes);
        frozen->reply_to += capacity;
        if (frozen->reply_count == 0) frozen->needless_end = offset;
        frozen->reply_count++;
    }
}

/* No client can ask for a reply before the offset `end`, so those pages go back to the system. */
static void replies_forget(struct sessions *s, uint64_t end)
{
    const uintptr_t page_mask = (uintptr_t)getpagesize() - 1;

    /* The range takes two iterations if it wraps around the end of the ring. */
    while (s->first < end) {
        uint8_t *from = reply_ring_at(s, s->first);
        const uint64_t bytes = MIN(end - s->first, (uint64_t)(s->replies + s->limits.replies_bytes - from));

        /* Release whole pages only, because the pages at either edge may hold live replies. */
        const uint64_t skipped = -(uintptr_t)from & page_mask;
        if (bytes > skipped) (void)madvise(from + skipped, (bytes - skipped) & ~page_mask, MADV_DONTNEED);
        s->first += bytes;
    }
}

bool sessions_freeze_step(struct sessions *sessions, uint64_t bytes)
{
    struct frozen_table *frozen = sessions->frozen;
    for (; frozen->slot != NONE; bytes -= sizeof(struct state_session)) {
        if (bytes < sizeof(struct state_session)) return false;

        const struct session *session = frozen_session(frozen, frozen->slot);
        struct state_session state = {
            .id = session->id, .touched_ns = session->touched_ns, .highest = session->highest, .owner = session->owner};
        memcpy(state.seen, session->seen, sizeof state.seen);
        memcpy(state.skipped, session->skipped, sizeof state.skipped);
        memcpy(frozen->session_to, &state, sizeof state);
        frozen->session_to += sizeof state;
        frozen->slot = session->newer;
    }

    if (!keys_freeze_step(sessions->keys, &bytes)) return false;
    frozen_write_replies(sessions, frozen, frozen->next + bytes);

    /* Releasing the whole ring at the end would delay commands for milliseconds. */
    if (frozen->reply_count == 0 && frozen->next >= sessions->first + FORGOTTEN_STEP_BYTES)
        replies_forget(sessions, frozen->next);
    return frozen->next == frozen->end;
}

uint8_t *sessions_thaw(struct sessions *sessions, uint64_t *ret_bytes)
{
    struct frozen_table *frozen = sessions->frozen;
    lk_assert(frozen->slot == NONE && frozen->next == frozen->end);

    uint8_t *bytes = frozen->bytes;

    /* The header was written at the freeze, before the number of needed replies was known. */
    memcpy(bytes + offsetof(struct state_header, reply_count), &frozen->reply_count, sizeof frozen->reply_count);
    *ret_bytes = (uint64_t)(frozen->reply_to - bytes);
    replies_forget(sessions, frozen->needless_end);

    frozen->bytes = NULL;
    sessions_frozen_free(frozen);
    sessions->frozen = NULL;
    return bytes;
}

bool sessions_key_layout(const uint8_t *state, uint32_t *ret_version, struct key_layout *ret)
{
    struct state_header header;
    memcpy(&header, state, sizeof header);
    if (header.version < KEYS_VERSION_WITH_DATES) return false;

    *ret_version = header.version;
    *ret = keys_layout_at(header.version, state, sizeof header + header.count * sizeof(struct state_session));
    return true;
}

/* Validate and insert one session from a snapshot. Sessions must arrive in the order of their last touch. */
static int session_read(struct sessions *s, const uint8_t *from)
{
    struct state_session state;
    memcpy(&state, from, sizeof state);

    uint64_t newest_ns = s->newest != NONE ? s->slots[s->newest].touched_ns : 0;
    if (state.id == 0 || session_is_key(state.id) || session_slot_of(s, state.id) != NONE) return LOCKSTEP_ECORRUPT;
    if (state.touched_ns < newest_ns || state.touched_ns > s->now_ns) return LOCKSTEP_ECORRUPT;
    for (unsigned i = 0; i < SEEN_WORDS; i++)
        if ((state.skipped[i] & ~state.seen[i]) != 0) return LOCKSTEP_ECORRUPT;
    if (state.owner.name[sizeof state.owner.name - 1] != 0) return LOCKSTEP_ECORRUPT;

    uint32_t slot = slot_take(s, state.id, &state.owner);
    if (slot == NONE) return LOCKSTEP_ECORRUPT;
    struct session *session = &s->slots[slot];
    session->touched_ns = state.touched_ns;
    session->highest = state.highest;

    /* Rebuild seen_sum from the window. If the window holds fewer bits than the whole bitmap, a stray bit is set. */
    uint64_t seen = 0, found = 0;
    for (unsigned i = 0; i < SEEN_WORDS; i++) seen += (uint64_t)__builtin_popcountll(state.seen[i]);
    memcpy(session->seen, state.seen, sizeof state.seen);
    memcpy(session->skipped, state.skipped, sizeof state.skipped);
    for (uint64_t seq = state.highest; seq > 0 && !is_below_window(s, session, seq); seq--) {
        if (!is_seen(session, seq)) continue;
        session->seen_sum += scramble(seq);
        found++;
    }

    session_hash_add(&s->hash, session, 1);
    return seen == found && (state.highest == 0 || is_seen(session, state.highest)) ? 0 : LOCKSTEP_ECORRUPT;
}

/* Whether a reply from a snapshot belongs to a command that its session or its key knows. */
static bool reply_is_known(const struct sessions *s, const struct kept_reply *reply)
{
    if (session_is_key(reply->session)) {
        /* The reply to a shared key has another session than the key, so only the position leads there. */
        const struct key *key = keys_find_position(s->keys, key_seq_is_dated(reply->seq), reply->position);
        return key != NULL && key->id.seq == reply->seq && key->code == reply->code && reply->more == 0;
    }

    uint32_t slot = session_slot_of(s, reply->session);
    if (slot == NONE) return false;
    const struct session *session = &s->slots[slot];
    const uint64_t last = reply->seq + reply->more;
    return reply->seq != 0 && last / REPLY_GROUP_SEQS == reply->seq / REPLY_GROUP_SEQS && last <= session->highest &&
           !is_below_window(s, session, last) && is_seen(session, last);
}

/* Restore a reply at its original offset, so that all replicas overwrite it at the same point. Returns the number of
 * bytes read, or 0 if the reply is corrupt. */
static uint64_t reply_read(struct sessions *s, const uint8_t *from, uint64_t bytes, uint64_t end)
{
    struct kept_reply reply;
    if (bytes < sizeof reply) return 0;
    memcpy(&reply, from, sizeof reply);

    uint64_t offset = reply.older;
    uint64_t capacity = reply_capacity(reply.bytes);
    if (!reply_is_known(s, &reply) || capacity > bytes || !reply_fits_ring(s, reply.bytes)) return 0;
    if (offset < s->end || offset % 8 != 0 || offset >= end || end - offset < capacity ||
        end - offset > s->limits.replies_bytes)
        return 0;

    if (s->first == s->end) s->first = s->end = offset; /* the first reply: the ring begins here */
    fill_to(s, offset);
    if (reply_place_of(s, reply.bytes) != offset) return 0;
    reply_put(s, &reply, from + sizeof reply);
    return capacity;
}

/* Empty the table after a restore has failed halfway. */
static void sessions_reset(struct sessions *s)
{
    sessions_end_all(s);
    keys_clear(s->keys);
    memset(s->reply_buckets, 0, (s->reply_bucket_mask + 1) * sizeof *s->reply_buckets);
    s->first = s->end = FIRST_OFFSET;
    s->last_reply = NULL;
    s->now_ns = s->floor_ns = s->skipped_count = 0;
}

int sessions_read(struct sessions *sessions, const uint8_t *from, uint64_t bytes)
{
    const struct session_limits *limits = &sessions->limits;
    struct state_header header;
    lk_assert(sessions->count == 0 && sessions->end == FIRST_OFFSET);

    if (bytes < sizeof header) return LOCKSTEP_ECORRUPT;
    memcpy(&header, from, sizeof header);
    if (header.magic != STATE_MAGIC) return LOCKSTEP_ECORRUPT;
    if (!FORMAT_IS_READ(SESSIONS, header.version)) return LOCKSTEP_EVERSION;

    /* The limits decide which commands are rejected. Continuing from this state with other limits would make this
     * replica diverge. */
    if (header.window != limits->window || header.sessions_max != limits->sessions_max ||
        header.replies_bytes != limits->replies_bytes || header.expiry_ns != limits->expiry_ns ||
        header.keys_max != limits->keys_max)
        return LOCKSTEP_EFOREIGN;
    if (header.count > limits->sessions_max || header.floor_ns > header.now_ns || header.now_ns > UINT64_MAX / 4 ||
        header.end < FIRST_OFFSET || header.end > FILL / 2 || header.end % 8 != 0)
        return LOCKSTEP_ECORRUPT;

    from += sizeof header;
    bytes -= sizeof header;
    if (bytes / sizeof(struct state_session) < header.count) return LOCKSTEP_ECORRUPT;
    sessions->now_ns = header.now_ns;
    sessions->floor_ns = header.floor_ns;
    sessions->skipped_count = header.skipped_count;

    for (uint32_t i = 0; i < header.count; i++) {
        if (session_read(sessions, from) != 0) goto corrupt;
        from += sizeof(struct state_session);
        bytes -= sizeof(struct state_session);
    }

    const uint64_t keys_bytes = keys_read(sessions->keys, header.version, from, bytes);
    if (keys_bytes == 0) goto corrupt;
    from += keys_bytes;
    bytes -= keys_bytes;

    for (uint64_t i = 0; i < header.reply_count; i++) {
        uint64_t took = reply_read(sessions, from, bytes, header.end);
        if (took == 0) goto corrupt;
        from += took;
        bytes -= took;
    }
    if (bytes != 0) goto corrupt;

    /* The snapshot omits replies that nobody can request. The ring must still end at the same offset as on other
     * replicas. */
    if (sessions->first == sessions->end)
        sessions->first = sessions->end = header.end;
    else
        fill_to(sessions, header.end);
    return 0;

corrupt:
    sessions_reset(sessions);
    return LOCKSTEP_ECORRUPT;
}
