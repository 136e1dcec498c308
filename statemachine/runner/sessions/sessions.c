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
 * session_replies.c stores the replies, and session_state.c converts the table to bytes and back. */
#include "statemachine/runner/sessions/sessions.h"

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>
#include <unistd.h>

#include <xxhash.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "statemachine/runner/sessions/sessions_internal.h"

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

/* Like session_slot_of(), but also returns NONE if the session belongs to another client. Session ids are
 * predictable, so without this check a client could read another client's stored replies (E8). */
static uint32_t session_slot_for(const struct sessions *s, uint64_t id, const char *client)
{
    uint32_t slot = session_slot_of(s, id);
    return slot != NONE && strcmp(s->slots[slot].owner.name, client) == 0 ? slot : NONE;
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

uint32_t slot_take(struct sessions *s, uint64_t id, const struct session_owner *owner)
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
    keys_rewind(s->keys, time_ns);
}

void sessions_entry(struct sessions *sessions, bool touches_all, uint64_t time_ns)
{
    /* Keys do not age during an outage, because no client could retry then. */
    if (time_ns > sessions->now_ns && !touches_all) keys_pass_time(sessions->keys, time_ns - sessions->now_ns, time_ns);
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

struct reply sessions_key_rejection(enum key_verdict verdict, const uint64_t *window_ns)
{
    if (verdict == KEY_SHARE_USED) return (struct reply){.error = LOCKSTEP_EFULL, .code = SESSIONS_CODE_KEY};

    return (struct reply){.error = LOCKSTEP_EWINDOW,
                          .code = SESSIONS_CODE_KEY,
                          .body = (const uint8_t *)window_ns,
                          .body_bytes = sizeof *window_ns};
}

/* The reply to a shared key is stored under a session that also depends on the client's name. So every client finds the
 * key, but only one finds the reply (E11). */
static uint64_t sessions_shared_reply_session(struct key_ids ids, const char *client)
{
    /* A caller may be free to choose its name, so it needs a cryptographic hash of that name. Its own id is one. */
    if (command_client_is_caller(client)) return ids.own.session;

    /* A sum lets session_packing.c predict the session. */
    return ids.shared.session + (XXH3_64bits(client, strlen(client)) >> 2 | 1);
}

static bool sessions_find_key_reply(const struct sessions *s, const struct key *key, struct reply *ret)
{
    /* A snapshot has no replies for parked keys, so other replicas may lack this one. */
    if (key->position < keys_first_position(s->keys, key_seq_is_dated(key->id.seq))) return false;

    /* A reply with another position is from an earlier use of the key, which was forgotten. */
    return reply_find(s, s->reply_session, key->id.seq, ret) && ret->position == key->position;
}

bool sessions_judge_key(struct sessions *sessions, struct key_ids ids, const char *client, const void *request,
                        size_t request_bytes, struct reply *ret)
{
    struct key_id id = ids.own;
    const struct key *key = keys_find(sessions->keys, id);
    sessions->reply_session = id.session;
    if (key == NULL && ids.shared.session != 0) {
        id = ids.shared;
        key = keys_find(sessions->keys, id);
        sessions->reply_session = sessions_shared_reply_session(ids, client);
    }

    sessions->request_hash = (uint32_t)XXH3_64bits(request, request_bytes);
    sessions->key_verdict = key == NULL ? keys_admit(sessions->keys, id, client, sessions->now_ns) : KEY_ADMITTED;

    if (key == NULL) {
        if (sessions->key_verdict == KEY_ADMITTED || sessions->key_verdict == KEY_SHARE_NEAR) return true;

        sessions->key_window_ns = keys_window_ns(sessions->keys);
        *ret = sessions_key_rejection(sessions->key_verdict, &sessions->key_window_ns);
    } else if (key->request_hash != sessions->request_hash) {
        /* The key is reused for a different request, which must not get the answer to the first request. */
        *ret = (struct reply){.error = LOCKSTEP_EINVAL, .code = SESSIONS_CODE_KEY};
    } else if (!sessions_find_key_reply(sessions, key, ret)) {
        *ret = key->code < 0 ? (struct reply){.error = LOCKSTEP_ESKIPPED}
                             : (struct reply){.error = LOCKSTEP_EREPLIED, .code = key->code, .position = key->position};
    }
    return false;
}

void sessions_prefetch_key(const struct sessions *sessions, struct key_ids ids, const char *client)
{
    struct key_id reply = ids.own;
    keys_prefetch(sessions->keys, ids.own);
    if (ids.shared.session != 0) {
        reply = (struct key_id){sessions_shared_reply_session(ids, client), ids.shared.seq};
        keys_prefetch(sessions->keys, ids.shared);
    }

    __builtin_prefetch(reply_bucket_of(sessions, reply.session, reply.seq), 1);
}

enum key_verdict sessions_key_verdict(const struct sessions *sessions)
{
    return sessions->key_verdict;
}

void sessions_set_format_level(struct sessions *sessions, uint32_t format_level)
{
    keys_set_format_level(sessions->keys, format_level);
}

void sessions_set_key_retention(struct sessions *sessions, uint64_t retention_ns)
{
    keys_set_retention(sessions->keys, retention_ns);
}

uint64_t sessions_key_retention_ns(const struct sessions *sessions)
{
    return keys_retention_ns(sessions->keys);
}

bool sessions_have_key(const struct sessions *sessions, struct key_ids ids)
{
    if (keys_find(sessions->keys, ids.own) != NULL) return true;
    return ids.shared.session != 0 && keys_find(sessions->keys, ids.shared) != NULL;
}

void sessions_answered(struct sessions *sessions, uint64_t session, uint64_t seq, const struct reply *answer)
{
    lk_assert(answer->error == 0 || answer->error == LOCKSTEP_ESKIPPED);

    if (answer->error != 0) sessions->skipped_count++;
    if (session == 0) return;

    int32_t code = answer->error != 0 ? answer->error : answer->code;
    if (session_is_key(session)) {
        const struct key key = {.position = answer->position, .request_hash = sessions->request_hash, .code = code};
        session = sessions->reply_session;
        seq = keys_add(sessions->keys, key).seq;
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
