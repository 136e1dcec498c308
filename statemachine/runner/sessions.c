/* SPDX-License-Identifier: Apache-2.0 */
/* sessions.c - see sessions.h.
 *
 * A client that loses its connection cannot know whether its command was committed, so it sends the command again,
 * and the log may then contain both copies. To tell copies apart from new commands, the client opens a session and
 * gives each command a sequence number, its "seq". The table remembers which of a session's last W seqs (the
 * "window") were applied, and keeps recent replies so that a copy gets the original answer. To "touch" a session is
 * to record a use, which postpones its expiry.
 *
 * Sessions are stored in slots. Hash buckets find a slot by session id. A list links the slots from the session that
 * was touched longest ago to the newest, so the next session to expire is always first. Seq s has bit s % 1024 of
 * its session; only seqs in (highest - W, highest] can have their bit set. A second bit says that the command was
 * skipped.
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
 *     table lacks a reply.
 *
 * While the state is frozen, it is written out in steps, and commands continue to change it. Slots and buckets are
 * copied before their first change, COPIED_ITEMS at a time. New replies overwrite only the oldest, so the oldest are
 * written out first, and always before they are overwritten. So each step costs no more than requested, and a change
 * costs little more than usual. */
#include "statemachine/runner/sessions.h"

#include <assert.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include <xxhash.h>

#include "base/assert.h"
#include "base/formats.h"
#include "base/prefetch.h"
#include "lockstep/errors.h"
#include "proto/log/entry.h"

#define NONE UINT32_MAX
#define FILL (UINT64_C(1) << 63) /* bit 63, which no offset has */

enum {
    SEEN_WORDS = SESSIONS_WINDOW_MAX / 64,
    REPLY_BUCKET_BYTES = 512, /* one bucket for this many bytes of the ring; only a retry walks a chain */
    REPLY_GROUP_SEQS = 64,
    COPIED_ITEMS = 64,
    STATE_MAGIC = 0x53534b4c,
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
    uint64_t session, seq; /* or a key's id */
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
    log_position keys_from;                 /* replies to keys before this position are no longer needed */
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
    uint32_t request_hash; /* of the command that sessions_judge_key() saw last */
};

/* The last step of splitmix64. */
static uint64_t scramble(uint64_t x)
{
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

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

/* Save the group that contains `item`, unless already saved. Items beyond the frozen count, including NONE, need no
 * copy. */
static void frozen_array_preserve(struct frozen_array *array, uint32_t item)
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

static void sessions_frozen_free(struct frozen_table *frozen)
{
    if (frozen == NULL) return;
    frozen_array_close(&frozen->slots);
    frozen_array_close(&frozen->buckets);
    free(frozen->bytes);
    free(frozen);
}

/* Call these two functions before modifying a slot or a bucket. If a snapshot is in progress, they save the old
 * value, so that the snapshot does not contain the effects of later commands. */
static void slot_preserve(const struct sessions *s, uint32_t slot)
{
    if (s->frozen != NULL) frozen_array_preserve(&s->frozen->slots, slot);
}

static void bucket_preserve(const struct sessions *s, const uint32_t *bucket)
{
    if (s->frozen != NULL) frozen_array_preserve(&s->frozen->buckets, (uint32_t)(bucket - s->buckets));
}

static bool session_limits_are_valid(const struct session_limits *limits)
{
    if (limits->window == 0 || limits->window > SESSIONS_WINDOW_MAX) return false;
    if (limits->sessions_max == 0 || limits->sessions_max > SESSIONS_MAX) return false;
    if (limits->expiry_ns == 0 || limits->expiry_ns > UINT64_MAX / 4) return false;
    if (limits->keys_max > KEYS_MAX) return false;

    bool is_power_of_two = (limits->replies_bytes & (limits->replies_bytes - 1)) == 0;
    return is_power_of_two && limits->replies_bytes >= SESSIONS_REPLIES_BYTES_MIN;
}

/* Return a zeroed array, or NULL. The large arrays stay mostly unused, and calloc() would touch all their pages if it
 * reuses memory or runs under a sanitizer. The array ends at an inaccessible page, so that an overrun crashes. */
static void *sessions_map_array(size_t bytes)
{
    const size_t page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    const size_t usable_bytes = roundup(bytes, page_bytes);
    uint8_t *memory = mmap(NULL, usable_bytes + page_bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) return NULL;

    uint8_t *end = memory + usable_bytes;
    (void)mprotect(end, page_bytes, PROT_NONE);
    return end - bytes;
}

static void sessions_unmap_array(void *array, size_t bytes)
{
    if (array == NULL) return;

    const size_t page_bytes = (size_t)sysconf(_SC_PAGESIZE);
    const size_t usable_bytes = roundup(bytes, page_bytes);
    uint8_t *end = (uint8_t *)array + bytes;
    (void)munmap(end - usable_bytes, usable_bytes + page_bytes);
}

int sessions_open(const struct session_limits *limits, uint64_t hash_key, struct sessions **ret)
{
    if (!session_limits_are_valid(limits)) return LOCKSTEP_EINVAL;

    struct sessions *s = calloc(1, sizeof *s);
    if (s == NULL) return LOCKSTEP_ENOMEM;

    uint64_t buckets = 1;
    while (buckets < limits->sessions_max) buckets *= 2;
    uint64_t reply_buckets = limits->replies_bytes / REPLY_BUCKET_BYTES;

    s->limits = *limits;
    s->hash_key = hash_key;
    s->free = s->oldest = s->newest = s->unhashed = NONE;
    s->bucket_mask = (uint32_t)(buckets - 1);
    s->reply_bucket_mask = reply_buckets - 1;
    s->first = s->end = FIRST_OFFSET;

    s->slots = sessions_map_array(limits->sessions_max * sizeof *s->slots);
    s->buckets = calloc(buckets, sizeof *s->buckets);
    s->replies = sessions_map_array(limits->replies_bytes);
    s->reply_buckets = calloc(reply_buckets, sizeof *s->reply_buckets);
    s->tallies = calloc(limits->sessions_max + 1, sizeof *s->tallies);
    s->tally_buckets = calloc(buckets, sizeof *s->tally_buckets);
    s->keys = keys_open(limits->keys_max, limits->expiry_ns, hash_key);
    if (s->slots == NULL || s->buckets == NULL || s->replies == NULL || s->reply_buckets == NULL ||
        s->tallies == NULL || s->tally_buckets == NULL || s->keys == NULL) {
        sessions_close(s);
        return LOCKSTEP_ENOMEM;
    }

    *ret = s;
    return 0;
}

void sessions_close(struct sessions *sessions)
{
    if (sessions == NULL) return;

    sessions_frozen_free(sessions->frozen);
    sessions_unmap_array(sessions->slots, sessions->limits.sessions_max * sizeof *sessions->slots);
    free(sessions->buckets);
    sessions_unmap_array(sessions->replies, sessions->limits.replies_bytes);
    free(sessions->reply_buckets);
    free(sessions->tallies);
    free(sessions->tally_buckets);
    keys_close(sessions->keys);
    free(sessions);
}

/* --- owners --- */

static struct session_owner session_owner_of(const char *client, const char *address)
{
    struct session_owner owner = {""};
    if (client[0] != 0)
        memcpy(owner.name, client, strnlen(client, sizeof owner.name - 1));
    else
        memcpy(owner.name + 1, address, strnlen(address, sizeof owner.name - 2));
    return owner;
}

/* The link that leads to the owner's tally. The link is 0 if the owner has no session. */
static uint32_t *tally_link_of(const struct sessions *s, const struct session_owner *owner)
{
    uint32_t *link = &s->tally_buckets[XXH3_64bits_withSeed(owner, sizeof *owner, s->hash_key) & s->bucket_mask];
    while (*link != 0 && memcmp(&s->tallies[*link].owner, owner, sizeof *owner) != 0) link = &s->tallies[*link].next;
    return link;
}

/* Count one more session for this owner. There are never more owners than sessions, so a tally is always available. */
static void tally_increment(struct sessions *s, const struct session_owner *owner)
{
    uint32_t *link = tally_link_of(s, owner);
    if (*link == 0) {
        /* Reuse a free tally if there is one. Tally 0 stays zeroed, so popping an empty free list leaves the list
         * empty. */
        *link = s->tally_free != 0 ? s->tally_free : ++s->tallies_used;
        lk_assert(*link <= s->limits.sessions_max);
        s->tally_free = s->tallies[s->tally_free].next;
        s->tallies[*link] = (struct tally){.owner = *owner};
    }

    s->tallies[*link].count++;
}

/* Count one session less for this owner, and free the tally when it reaches zero. */
static void tally_decrement(struct sessions *s, const struct session_owner *owner)
{
    uint32_t *link = tally_link_of(s, owner);
    uint32_t number = *link;
    lk_assert(number != 0);
    if (--s->tallies[number].count != 0) return;

    *link = s->tallies[number].next;
    s->tallies[number].next = s->tally_free;
    s->tally_free = number;
}

uint32_t sessions_count_owned(const struct sessions *sessions, const char *client, const char *address)
{
    const struct session_owner owner = session_owner_of(client, address);
    return sessions->tallies[*tally_link_of(sessions, &owner)].count;
}

/* --- sessions --- */

static uint64_t session_id_hash(const struct sessions *s, uint64_t id)
{
    return scramble(id ^ s->hash_key);
}

static uint32_t *session_bucket_of(const struct sessions *s, uint64_t id)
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

/* Like session_slot_of(), but also returns NONE if the session belongs to another client. Session ids are
 * predictable, so without this check a client could read another client's stored replies (E8). */
static uint32_t session_slot_for(const struct sessions *s, uint64_t id, const char *client)
{
    uint32_t slot = session_slot_of(s, id);
    return slot != NONE && strcmp(s->slots[slot].owner.name, client) == 0 ? slot : NONE;
}

/* A session's part of the hash of all sessions. The parts are added up, so the order of the sessions does not
 * matter. Multiplications keep the cost per command low. An attacker could construct equal hashes, but a bug or
 * defective memory will not. sign: 1 or -1. */
static void session_hash_add(struct lockstep_hash *sum, const struct session *session, int sign)
{
    uint64_t inner = session->touched_ns + session->highest * UINT64_C(0x9e3779b97f4a7c15) +
                     session->seen_sum * UINT64_C(0xc2b2ae3d27d4eb4f) + 1;

    sum->low += (uint64_t)sign * session->weight * inner;
    sum->high += (uint64_t)sign * (session->weight ^ UINT64_C(0x165667b19e3779f9)) * (inner ^ inner >> 32);
}

/* Call this before the time or the seqs of a session change. The session is subtracted from the running hash, and
 * only added back when another session changes. Consecutive commands of one session therefore need no hashing. */
static inline void slot_leave_hash(struct sessions *s, uint32_t slot)
{
    if (slot == s->unhashed) return;

    if (s->unhashed != NONE) session_hash_add(&s->hash, &s->slots[s->unhashed], 1);
    session_hash_add(&s->hash, &s->slots[slot], -1);
    s->unhashed = slot;
}

/* Append a session to the expiry list, as the most recently used. */
static void session_list_add(struct sessions *s, uint32_t slot)
{
    slot_preserve(s, slot);
    slot_preserve(s, s->newest);

    s->slots[slot].older = s->newest;
    s->slots[slot].newer = NONE;
    if (s->newest != NONE)
        s->slots[s->newest].newer = slot;
    else
        s->oldest = slot;
    s->newest = slot;
}

/* Unlink a session from the expiry list. */
static void session_list_unlink(struct sessions *s, uint32_t slot)
{
    const struct session *session = &s->slots[slot];
    /* Only the older neighbour is saved for a snapshot in progress. The snapshot follows the `newer` links, so it
     * does not notice that the other neighbour's `older` link changes. */
    slot_preserve(s, session->older);
    if (session->older != NONE)
        s->slots[session->older].newer = session->newer;
    else
        s->oldest = session->newer;

    if (session->newer != NONE)
        s->slots[session->newer].older = session->older;
    else
        s->newest = session->older;
}

/* Take a free slot for the session and add it to the bucket and, as the newest, to the list. touched_ns and the seqs
 * are still 0. NONE = all slots are in use. */
static uint32_t slot_take(struct sessions *s, uint64_t id, const struct session_owner *owner)
{
    uint32_t slot = s->free;
    if (slot != NONE)
        s->free = s->slots[slot].next;
    else if (s->used < s->limits.sessions_max)
        slot = s->used++;
    else
        return NONE;

    uint32_t *bucket = session_bucket_of(s, id);
    slot_preserve(s, slot);
    bucket_preserve(s, bucket);
    s->slots[slot] = (struct session){
        .id = id, .weight = XXH3_64bits_withSeed(owner, sizeof *owner, id) | 1, .owner = *owner, .next = *bucket - 1};
    *bucket = slot + 1;

    session_list_add(s, slot);
    s->count++;
    tally_increment(s, owner);
    return slot;
}

/* End a session. Its replies stay in the ring until they are overwritten. */
static void session_remove(struct sessions *s, uint32_t slot)
{
    struct session *session = &s->slots[slot];

    /* Subtract the session from the hash, and make sure that it is never added back. */
    slot_leave_hash(s, slot);
    s->unhashed = NONE;
    session_list_unlink(s, slot);

    uint32_t *bucket = session_bucket_of(s, session->id);
    slot_preserve(s, slot);
    bucket_preserve(s, bucket);
    if (*bucket == slot + 1) {
        *bucket = session->next + 1;
    } else {
        uint32_t before = *bucket - 1;
        while (s->slots[before].next != slot) before = s->slots[before].next;
        slot_preserve(s, before);
        s->slots[before].next = session->next;
    }

    tally_decrement(s, &session->owner);
    session->id = 0;
    session->next = s->free;
    s->free = slot;
    s->count--;
}

/* Renew the session and move it to the end of the expiry list. Afterwards the caller may change the session's seqs. */
static inline void session_touch(struct sessions *s, uint32_t slot)
{
    slot_leave_hash(s, slot);
    slot_preserve(s, slot);
    s->slots[slot].touched_ns = s->now_ns;
    if (s->newest == slot) return;

    session_list_unlink(s, slot);
    session_list_add(s, slot);
}

uint64_t sessions_due_ns(const struct sessions *sessions)
{
    if (sessions->count == 0) return UINT64_MAX;

    uint64_t touched_ns = sessions->slots[sessions->oldest].touched_ns;
    if (touched_ns < sessions->floor_ns) touched_ns = sessions->floor_ns;
    return touched_ns + sessions->limits.expiry_ns;
}

uint32_t sessions_count(const struct sessions *sessions)
{
    return sessions->count;
}

uint32_t sessions_key_count(const struct sessions *sessions)
{
    return keys_count(sessions->keys);
}

uint64_t sessions_skipped_count(const struct sessions *sessions)
{
    return sessions->skipped_count;
}

struct lockstep_hash sessions_hash(const struct sessions *sessions)
{
    struct lockstep_hash keys = keys_hash(sessions->keys);
    struct lockstep_hash hash = {sessions->hash.low + keys.low, sessions->hash.high + keys.high};
    if (sessions->unhashed != NONE) session_hash_add(&hash, &sessions->slots[sessions->unhashed], 1);
    return hash;
}

uint64_t sessions_resumed_ns(const struct sessions *sessions)
{
    return sessions->floor_ns;
}

/* Log time has moved backwards (M12). Clamp all later timestamps, which preserves the order of the expiry list. */
static void sessions_rewind(struct sessions *s, uint64_t time_ns)
{
    for (uint32_t slot = s->newest; slot != NONE && s->slots[slot].touched_ns > time_ns; slot = s->slots[slot].older) {
        slot_preserve(s, slot);
        slot_leave_hash(s, slot);
        s->slots[slot].touched_ns = time_ns;
    }
    s->floor_ns = time_ns;
}

void sessions_entry(struct sessions *sessions, bool touches_all, uint64_t time_ns)
{
    /* Keys do not age during an outage, because no client could retry then. */
    if (time_ns > sessions->now_ns && !touches_all) keys_pass_time(sessions->keys, time_ns - sessions->now_ns);
    if (time_ns < sessions->now_ns) sessions_rewind(sessions, time_ns);
    sessions->now_ns = time_ns;

    /* Raising the floor renews every session in constant time. */
    if (touches_all) sessions->floor_ns = time_ns;
    while (sessions_due_ns(sessions) <= time_ns) session_remove(sessions, sessions->oldest);
}

int sessions_begin(struct sessions *sessions, uint64_t id, const char *client, const char *address)
{
    if (id == 0 || session_is_key(id) || session_slot_of(sessions, id) != NONE) return LOCKSTEP_EINVAL;

    const struct session_owner owner = session_owner_of(client, address);
    uint32_t slot = slot_take(sessions, id, &owner);
    if (slot == NONE) return LOCKSTEP_EFULL;

    sessions->slots[slot].touched_ns = sessions->now_ns;
    session_hash_add(&sessions->hash, &sessions->slots[slot], 1);
    return 0;
}

int sessions_keep(struct sessions *sessions, uint64_t id, const char *client)
{
    uint32_t slot = session_slot_for(sessions, id, client);
    if (slot == NONE) return LOCKSTEP_ENOTFOUND;
    session_touch(sessions, slot);
    return 0;
}

int sessions_end(struct sessions *sessions, uint64_t id, const char *client)
{
    uint32_t slot = session_slot_for(sessions, id, client);
    if (slot == NONE) return LOCKSTEP_ENOTFOUND;
    session_remove(sessions, slot);
    return 0;
}

void sessions_end_all(struct sessions *sessions)
{
    while (sessions->count > 0) session_remove(sessions, sessions->oldest);
}

/* --- seqs --- */

/* Whether seq is too old for the bitmap to say if it was applied. Such a command must be rejected, because applying
 * it could be the second time (E2). */
static bool is_below_window(const struct sessions *s, const struct session *session, uint64_t seq)
{
    return session->highest >= s->limits.window && seq <= session->highest - s->limits.window;
}

static bool has_seq(const uint64_t bits[SEEN_WORDS], uint64_t seq)
{
    return (bits[seq % SESSIONS_WINDOW_MAX / 64] >> (seq % 64) & 1) != 0;
}

static bool is_seen(const struct session *session, uint64_t seq)
{
    return has_seq(session->seen, seq);
}

static void see_seq(struct session *session, uint64_t seq)
{
    session->seen[seq % SESSIONS_WINDOW_MAX / 64] |= UINT64_C(1) << (seq % 64);
    session->seen_sum += scramble(seq);
}

static void forget_seq(struct session *session, uint64_t seq)
{
    if (!is_seen(session, seq)) return;
    session->seen[seq % SESSIONS_WINDOW_MAX / 64] &= ~(UINT64_C(1) << (seq % 64));
    session->skipped[seq % SESSIONS_WINDOW_MAX / 64] &= ~(UINT64_C(1) << (seq % 64));
    session->seen_sum -= scramble(seq);
}

/* Slide the window forward so that it ends at seq. The bitmap is circular, so the bits of the seqs that leave the
 * window must be cleared. Otherwise seq 1025 would be mistaken for a retry, because it shares its bit with seq 1
 * (E2). */
static void session_raise_highest(const struct sessions *s, struct session *session, uint64_t seq)
{
    uint64_t window = s->limits.window;
    uint64_t before = session->highest;
    session->highest = seq;

    /* The new window does not overlap the old one. */
    if (seq - before >= window) {
        memset(session->seen, 0, sizeof session->seen);
        memset(session->skipped, 0, sizeof session->skipped);
        session->seen_sum = 0;
        return;
    }

    if (seq <= window) return;
    uint64_t oldest = before > window ? before - window + 1 : 1;
    for (uint64_t gone = oldest; gone <= seq - window; gone++) forget_seq(session, gone);
}

/* --- replies --- */

static uint64_t *reply_bucket_of(const struct sessions *s, uint64_t session, uint64_t seq)
{
    return &s->reply_buckets[scramble(session_id_hash(s, session) + seq / REPLY_GROUP_SEQS) & s->reply_bucket_mask];
}

static uint8_t *reply_ring_at(const struct sessions *s, uint64_t offset)
{
    return s->replies + (offset & (s->limits.replies_bytes - 1));
}

/* The space that a reply takes in the ring, including its header and padding. */
static uint64_t reply_capacity(uint64_t bytes)
{
    return sizeof(struct kept_reply) + ((bytes + 7) & ~UINT64_C(7));
}

/* Whether a reply is small enough to store. A retry of a command with a larger reply is still recognized, but gets
 * LOCKSTEP_EREPLIED instead of the reply. */
static bool reply_fits_ring(const struct sessions *s, uint64_t bytes)
{
    return reply_capacity(bytes) <= s->limits.replies_bytes / 2;
}

static void frozen_write_replies(const struct sessions *s, struct frozen_table *frozen, uint64_t to);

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

/* Advance the ring's end to `end` without storing a reply. The gap is marked with filler words, so that code that
 * walks the ring can step over it. */
static void fill_to(struct sessions *s, uint64_t end)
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

/* Return the offset at which a reply with a body of `bytes` would be stored. A reply is never split, so one that
 * does not fit before the end of the memory goes to the beginning. */
static uint64_t reply_place_of(const struct sessions *s, uint64_t bytes)
{
    uint64_t capacity = s->limits.replies_bytes - (s->end & (s->limits.replies_bytes - 1));
    return reply_capacity(bytes) <= capacity ? s->end : s->end + capacity;
}

/* Store a reply. This function sets header->older. */
static void reply_put(struct sessions *s, struct kept_reply *header, const uint8_t *bytes)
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

/* Try to store an empty reply by incrementing the count in the newest record. A batch of writes from one client then
 * takes one header per group of seqs instead of one per command. Returns false if the answer needs its own record. */
static bool reply_extend(struct kept_reply *last, uint64_t session, uint64_t seq, const struct reply *answer)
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

/* Find the stored reply to a command. Returns false if the reply was overwritten or never stored. ret->body points
 * into the ring. */
static bool reply_find(const struct sessions *s, uint64_t session, uint64_t seq, struct reply *ret)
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

/* --- commands --- */

/* Returns true if the command was already seen or can no longer be applied. *ret is then the answer. */
static bool find_seq(const struct sessions *s, const struct session *session, uint64_t seq, struct reply *ret)
{
    *ret = (struct reply){0};
    if (seq == 0)
        ret->error = LOCKSTEP_EINVAL;
    else if (is_below_window(s, session, seq))
        ret->error = LOCKSTEP_EWINDOW;
    else if (seq > session->highest || !is_seen(session, seq))
        return false;
    else if (!reply_find(s, session->id, seq, ret))
        ret->error = has_seq(session->skipped, seq) ? LOCKSTEP_ESKIPPED : LOCKSTEP_EREPLIED;
    return true;
}

bool sessions_judge(struct sessions *sessions, uint64_t session, const char *client, uint64_t seq, struct reply *ret)
{
    uint32_t slot = session_slot_for(sessions, session, client);
    if (slot == NONE) {
        *ret = (struct reply){.error = LOCKSTEP_ENOTFOUND};
        return false;
    }

    struct session *known = &sessions->slots[slot];
    bool is_new = !find_seq(sessions, known, seq, ret);
    session_touch(sessions, slot);
    if (is_new) {
        if (seq > known->highest) session_raise_highest(sessions, known, seq);
        see_seq(known, seq);
    }
    return is_new;
}

bool sessions_judge_key(struct sessions *sessions, struct key_id id, const void *request, size_t request_bytes,
                        struct reply *ret)
{
    const struct key *key = keys_find(sessions->keys, id);
    sessions->request_hash = (uint32_t)XXH3_64bits(request, request_bytes);
    if (key == NULL && keys_make_space(sessions->keys)) return true;

    /* Reject the command if the table is full, because a retry could not be recognized. Also reject a key that is
     * reused for a different request, which would otherwise get the answer to the first request. */
    if (key == NULL || key->request_hash != sessions->request_hash) {
        *ret = (struct reply){.error = key == NULL ? LOCKSTEP_EFULL : LOCKSTEP_EINVAL, .code = SESSIONS_CODE_KEY};
    } else if (!reply_find(sessions, id.session, id.seq, ret) || ret->position != key->position) {
        /* A reply with another position is from an earlier use of the key, which was forgotten. */
        *ret = key->code < 0 ? (struct reply){.error = LOCKSTEP_ESKIPPED}
                             : (struct reply){.error = LOCKSTEP_EREPLIED, .code = key->code, .position = key->position};
    }
    return false;
}

bool sessions_have_key(const struct sessions *sessions, struct key_id id)
{
    return keys_find(sessions->keys, id) != NULL;
}

void sessions_answered(struct sessions *sessions, uint64_t session, uint64_t seq, const struct reply *answer)
{
    lk_assert(answer->error == 0 || answer->error == LOCKSTEP_ESKIPPED);

    if (answer->error != 0) sessions->skipped_count++;
    if (session == 0) return;

    int32_t code = answer->error != 0 ? answer->error : answer->code;
    if (session_is_key(session)) {
        keys_add(sessions->keys, (struct key){.id = {session, seq},
                                              .position = answer->position,
                                              .request_hash = sessions->request_hash,
                                              .code = code});
    } else if (answer->error != 0) { /* sessions_judge() has called slot_preserve() */
        struct session *known = &sessions->slots[session_slot_of(sessions, session)];
        known->skipped[seq % SESSIONS_WINDOW_MAX / 64] |= UINT64_C(1) << (seq % 64);
    } else if (reply_extend(sessions->last_reply, session, seq, answer)) {
        return;
    }

    lk_assert(answer->body_bytes <= LOCKSTEP_REPLY_BYTES_MAX);
    struct kept_reply header = {
        .session = session,
        .seq = seq,
        .index = answer->index,
        .position = answer->position,
        .bytes = answer->body_bytes & 0xffffff,
        .code = code,
    };
    if (reply_fits_ring(sessions, header.bytes)) reply_put(sessions, &header, answer->body);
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
           keys_state_bytes(keys_count(sessions->keys)) + SPARE_BYTES;
}

uint64_t sessions_state_bytes_max(const struct session_limits *limits)
{
    return sizeof(struct state_header) + limits->sessions_max * sizeof(struct state_session) +
           keys_state_bytes(limits->keys_max) + limits->replies_bytes;
}

int sessions_freeze(struct sessions *sessions)
{
    lk_assert(sessions->frozen == NULL);
    struct frozen_table *frozen = calloc(1, sizeof *frozen);
    if (frozen == NULL) return LOCKSTEP_ENOMEM;

    struct state_header header = {
        .magic = STATE_MAGIC,
        .version = FORMAT_WRITTEN(SESSIONS, FORMAT_LEVEL_MIN),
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
    uint64_t keys_bytes = keys_state_bytes(keys_count(sessions->keys));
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
    frozen->keys_from = keys_first_position(sessions->keys);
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
    if (session_is_key(reply->session)) return reply->position >= frozen->keys_from;
    const struct session *session = frozen_find(s, frozen, reply->session);
    return session != NULL && !is_below_window(s, session, reply->seq + reply->more);
}

/* Copy the replies before offset `to` into the snapshot, continuing where the previous call stopped. Replies that no
 * client can request any more, because the session has ended or the window has moved on, are left out. */
static void frozen_write_replies(const struct sessions *s, struct frozen_table *frozen, uint64_t to)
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
    return frozen->next == frozen->end;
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
        const struct key *key = keys_find(s->keys, (struct key_id){reply->session, reply->seq});
        return key != NULL && key->position == reply->position && key->code == reply->code && reply->more == 0;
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

    if (keys_read(sessions->keys, from, bytes) != 0) goto corrupt;
    from += keys_state_bytes(keys_count(sessions->keys));
    bytes -= keys_state_bytes(keys_count(sessions->keys));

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
