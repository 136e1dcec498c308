/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - see keys.h.
 *
 * A client attaches a key to a command, and sends the same key with each retry. The table remembers the key, a hash of
 * the request and the outcome. session_replies.c stores the reply itself. There is one queue for each kind of key:
 *   - Dated keys are evicted whenever space is needed. The "horizon" is the latest date of any evicted key. An absent
 *     key with a later date is new, and any other is rejected. So no clock has to be right for safety (E12).
 *   - Ordinary keys are never evicted within the retention. Instead, a client may add one only while it holds fewer
 *     than remain free. That is its "share", which leaves space for every other client.
 * Both kinds stay for up to an hour while there are few of them.
 *
 * A key from a fast clock is stored as an ordinary key, because its date must not reach the horizon early. If that is
 * still so when the key is evicted, it is "parked" in a third, small queue, where it delays no other key's eviction.
 *
 * The table has a clock of its own, which leaves out outages (E4) and never falls (M12). If the keys were renewed
 * like sessions instead, a client with a full share would be rejected for a whole retention after each election. */
#include "statemachine/runner/sessions/keys.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include <xxhash.h>

#include "base/assert.h"
#include "base/formats.h"
#include "lockstep/errors.h"
#include "proto/log/entry.h"
#include "statemachine/runtime.h"

#define KEYS_KEPT_NS LOCKSTEP_HOURS(1)

/* The tag of an ordinary key is a hash of its client's name, with this bit if the key's seq holds a date. */
#define KEY_TAG_HAS_DATE (UINT32_C(1) << 31)

enum {
    /* Each client counts in two tallies, and holds at most as many keys as the lower one says. So one client is
     * mistaken for another only if all bits of their tags are equal. */
    TALLY_BITS = 15,
    TALLIES = 2 << TALLY_BITS,
    /* Dated keys that no client still retries fill at most this fraction of their queue, which keeps snapshots small. */
    DATED_SPARE_DIVISOR = 16,
    /* Callers of proxies cannot use the last quarter of the space for ordinary keys. */
    KEYS_RESERVE_DIVISOR = 4,
};

/* The state as bytes: this header, then the ordinary keys from the oldest on. Version 600 continues the header with a
 * struct keys_marks, has a tag after each ordinary key, and ends with the dated keys. Version 700 has the number of
 * parked keys and those keys directly after the marks. */
struct keys_header {
    uint64_t count, clock_ns;
};

struct keys_marks {
    uint64_t horizon_ms;
    uint64_t evicted_ns;      /* when the last evicted dated key had been added */
    uint64_t rewound_ms;      /* the log time after the last rewind */
    uint32_t rewound_count;   /* this many dated keys were added before that rewind */
    uint32_t evictable_count; /* this many ordinary keys have outlived the retention */
    uint64_t dated_count;     /* only in a snapshot */
};
static_assert(sizeof(struct keys_header) == 16 && sizeof(struct keys_marks) == 40, "no padding is written");

struct keys {
    uint32_t keys_max;
    uint32_t format_level;
    uint64_t kept_ns_min, retention_ns;
    uint64_t clock_ns; /* only differences matter, so the clock may wrap around */
    struct keys_marks marks;
    struct key_ring ordinary, dated, parked;
    uint32_t *tallies; /* of the ordinary keys within the retention */
    struct key_id admitted_id;
    uint32_t admitted_tag;
};

/* The marks count keys at the old end of their queues. keys_read() rejects bytes for which that is not so. */
static void keys_assert_marks(const struct keys *keys)
{
    lk_assert(keys->marks.evictable_count <= key_ring_count(&keys->ordinary));
    lk_assert(keys->marks.rewound_count <= key_ring_count(&keys->dated));
}

struct keys *keys_open(uint32_t keys_max, uint64_t kept_ns_min, uint64_t hash_key)
{
    struct keys *keys = malloc(sizeof *keys);
    if (keys == NULL) return NULL;

    *keys = (struct keys){
        .keys_max = keys_max, .kept_ns_min = kept_ns_min, .tallies = key_memory_map(TALLIES * sizeof *keys->tallies)};
    if (keys->tallies != NULL && key_ring_open(&keys->ordinary, 2 * keys_max, hash_key) &&
        key_ring_open(&keys->dated, keys_max, hash_key) && key_ring_open(&keys->parked, KEYS_PARKED_MAX, hash_key))
        return keys;

    keys_close(keys);
    return NULL;
}

void keys_close(struct keys *keys)
{
    if (keys == NULL) return;

    key_ring_close(&keys->parked);
    key_ring_close(&keys->dated);
    key_ring_close(&keys->ordinary);
    if (keys->tallies != NULL) (void)munmap(keys->tallies, TALLIES * sizeof *keys->tallies);
    free(keys);
}

uint32_t keys_count(const struct keys *keys)
{
    return key_ring_count(&keys->ordinary) + key_ring_count(&keys->dated) + key_ring_count(&keys->parked);
}

log_position keys_first_position(const struct keys *keys, bool is_dated)
{
    const struct key_ring *ring = is_dated ? &keys->dated : &keys->ordinary;
    return key_ring_count(ring) > 0 ? key_ring_at(ring, 0)->key.position : UINT64_MAX;
}

struct lockstep_hash keys_hash(const struct keys *keys)
{
    const uint64_t low = keys->ordinary.hash.low + keys->dated.hash.low + keys->parked.hash.low;
    const uint64_t high = keys->ordinary.hash.high + keys->dated.hash.high + keys->parked.hash.high;
    return (struct lockstep_hash){low + keys->marks.horizon_ms, high};
}

const struct key *keys_find(const struct keys *keys, struct key_id id)
{
    const struct key *key = key_ring_find(&keys->dated, id);
    if (key == NULL) key = key_ring_find(&keys->ordinary, id);
    if (key == NULL) key = key_ring_find(&keys->parked, id);
    return key;
}

const struct key *keys_find_position(const struct keys *keys, bool is_dated, log_position position)
{
    return key_ring_find_position(is_dated ? &keys->dated : &keys->ordinary, position);
}

void keys_prefetch(const struct keys *keys, struct key_id id)
{
    key_ring_prefetch(&keys->dated, id);
    key_ring_prefetch(&keys->ordinary, id);
}

uint64_t keys_retention_ns(const struct keys *keys)
{
    return keys->retention_ns != 0 ? MAX(keys->retention_ns, keys->kept_ns_min) : 0;
}

/* A dated key may be stored as an ordinary key, so this counts on no more than the shortest retention. */
uint64_t keys_window_ns(const struct keys *keys)
{
    return MIN(keys->clock_ns - keys->marks.evicted_ns, keys->kept_ns_min);
}

/* --- shares --- */

static uint32_t *keys_tally_of(const struct keys *keys, uint32_t tag, unsigned half)
{
    return &keys->tallies[half << TALLY_BITS | (tag >> (half * TALLY_BITS)) % (1U << TALLY_BITS)];
}

static void keys_tally_add(struct keys *keys, uint32_t tag, int change)
{
    for (unsigned half = 0; half < 2; half++) {
        uint32_t *tally = keys_tally_of(keys, tag, half);
        lk_assert(change > 0 || *tally > 0);
        *tally += (uint32_t)change;
    }
}

static enum key_verdict keys_judge_share(const struct keys *keys, uint32_t tag, const char *client)
{
    const uint32_t held = MIN(*keys_tally_of(keys, tag, 0), *keys_tally_of(keys, tag, 1));
    uint32_t free_count = keys->ordinary.capacity - key_ring_count(&keys->ordinary) + keys->marks.evictable_count;
    lk_assert(held + free_count <= keys->ordinary.capacity); /* the tallies count only keys within the retention */

    /* A proxy can name any number of callers, whose shares together would leave nothing for the other clients. */
    if (command_client_is_caller(client)) free_count -= MIN(free_count, keys->ordinary.capacity / KEYS_RESERVE_DIVISOR);
    if (held >= free_count) return KEY_SHARE_USED;

    /* The share ends at (held + free_count) / 2. */
    return 3 * held >= free_count ? KEY_SHARE_NEAR : KEY_ADMITTED;
}

/* --- forgetting --- */

/* Whether the ring has a key with `older_count` keys before it that is at least `age_ns` old. */
static bool keys_have_aged(const struct keys *keys, const struct key_ring *ring, uint32_t older_count, uint64_t age_ns)
{
    return older_count < key_ring_count(ring) &&
           keys->clock_ns - key_ring_at(ring, older_count)->key.added_ns >= age_ns;
}

/* Take the ordinary keys that have outlived the retention out of their clients' shares. */
static void keys_release_ordinary(struct keys *keys)
{
    const uint64_t retention_ns = MAX(keys->retention_ns, keys->kept_ns_min);
    while (keys_have_aged(keys, &keys->ordinary, keys->marks.evictable_count, retention_ns))
        keys_tally_add(keys, key_ring_at(&keys->ordinary, keys->marks.evictable_count++)->tag, -1);
}

/* Let the horizon cover a key from a fast clock. false = its date is so recent that this would reject the keys of
 * others. */
static bool keys_cover_with_horizon(struct keys *keys, const struct key *key, uint64_t time_ns)
{
    const uint64_t date_ms = key_seq_date_ms(key->id.seq);
    if (date_ms + KEY_DATE_BEHIND_MS > time_ns / LOCKSTEP_MILLISECONDS(1)) return false;

    keys->marks.horizon_ms = MAX(keys->marks.horizon_ms, date_ms);
    return true;
}

static void keys_evict_parked(struct keys *keys, uint64_t time_ns)
{
    (void)keys_cover_with_horizon(keys, &key_ring_at(&keys->parked, 0)->key, time_ns);
    key_ring_pop(&keys->parked);
}

/* A parked key stays for as long as a dated key with the same date can. An earlier eviction would move the horizon
 * of a quiet cluster past the keys of clients with slow clocks. */
static bool keys_parked_has_expired(const struct keys *keys, uint64_t time_ns)
{
    if (key_ring_count(&keys->parked) == 0) return false;

    const uint64_t date_ms = key_seq_date_ms(key_ring_at(&keys->parked, 0)->key.id.seq);
    return LOCKSTEP_MILLISECONDS(date_ms) + KEYS_KEPT_NS <= time_ns;
}

/* A full queue loses its oldest key, so a date that never comes cannot occupy it for good. */
static void keys_park(struct keys *keys, const struct key *key, uint64_t time_ns)
{
    if (keys->format_level < KEYS_VERSION_WITH_PARKING) return;

    if (key_ring_count(&keys->parked) == keys->parked.capacity) keys_evict_parked(keys, time_ns);
    key_ring_push(&keys->parked, key, 0);
}

static void keys_evict_ordinary(struct keys *keys, uint64_t time_ns)
{
    lk_assert(keys->marks.evictable_count > 0);

    const struct key_slot *oldest = key_ring_at(&keys->ordinary, 0);
    if ((oldest->tag & KEY_TAG_HAS_DATE) != 0 && !keys_cover_with_horizon(keys, &oldest->key, time_ns))
        keys_park(keys, &oldest->key, time_ns);

    keys->marks.evictable_count--;
    key_ring_pop(&keys->ordinary);
}

static void keys_evict_dated(struct keys *keys)
{
    const struct key *oldest = &key_ring_at(&keys->dated, 0)->key;
    uint64_t date_ms = key_seq_date_ms(oldest->id.seq);

    /* A key from before a rewind must not move the horizon to the dates that clients use now. */
    if (keys->marks.rewound_count > 0) {
        keys->marks.rewound_count--;
        date_ms = MIN(date_ms, keys->marks.rewound_ms);
    }

    keys->marks.horizon_ms = MAX(keys->marks.horizon_ms, date_ms);
    keys->marks.evicted_ns = oldest->added_ns;
    key_ring_pop(&keys->dated);
}

/* Whether the key with `older_count` keys before it must be evicted after those. If so, they must be evicted too. */
static bool keys_ordinary_has_expired(const struct keys *keys, uint32_t older_count)
{
    if (older_count >= keys->marks.evictable_count) return false;

    return key_ring_count(&keys->ordinary) - older_count > keys->keys_max ||
           keys_have_aged(keys, &keys->ordinary, older_count, MAX(KEYS_KEPT_NS, keys->kept_ns_min));
}

static bool keys_dated_has_expired(const struct keys *keys, uint32_t older_count)
{
    const bool are_few = key_ring_count(&keys->dated) <= older_count + keys->keys_max / DATED_SPARE_DIVISOR;
    const uint64_t kept_ns = are_few ? MAX(KEYS_KEPT_NS, keys->kept_ns_min) : LOCKSTEP_MILLISECONDS(KEY_DATE_BEHIND_MS);
    return keys_have_aged(keys, &keys->dated, older_count, kept_ns);
}

/* After an idle period, all keys can expire at the same entry. These two functions evict a block of them in one step,
 * with the same result as evicting each. false = the oldest key must be evicted alone. */
static bool keys_evict_ordinary_block(struct keys *keys)
{
    const struct key_block *block = key_ring_first_block(&keys->ordinary);
    if (block == NULL || (block->tag_bits & KEY_TAG_HAS_DATE) != 0) return false;
    if (!keys_ordinary_has_expired(keys, KEY_BLOCK_KEYS - 1)) return false;

    lk_assert(keys->marks.evictable_count >= KEY_BLOCK_KEYS);
    keys->marks.evictable_count -= KEY_BLOCK_KEYS;
    key_ring_pop_block(&keys->ordinary);
    return true;
}

static bool keys_evict_dated_block(struct keys *keys)
{
    const struct key_block *block = key_ring_first_block(&keys->dated);
    if (block == NULL || keys->marks.rewound_count > 0) return false;
    if (!keys_dated_has_expired(keys, KEY_BLOCK_KEYS - 1)) return false;

    keys->marks.horizon_ms = MAX(keys->marks.horizon_ms, key_seq_date_ms(block->seq_max));
    keys->marks.evicted_ns = key_ring_at(&keys->dated, KEY_BLOCK_KEYS - 1)->key.added_ns;
    key_ring_pop_block(&keys->dated);
    return true;
}

void keys_pass_time(struct keys *keys, uint64_t passed_ns, uint64_t time_ns)
{
    keys->clock_ns += passed_ns;
    if (keys_count(keys) == 0) return;

    keys_release_ordinary(keys);
    while (keys_ordinary_has_expired(keys, 0))
        if (!keys_evict_ordinary_block(keys)) keys_evict_ordinary(keys, time_ns);

    while (keys_dated_has_expired(keys, 0))
        if (!keys_evict_dated_block(keys)) keys_evict_dated(keys);

    while (keys_parked_has_expired(keys, time_ns)) keys_evict_parked(keys, time_ns);
    keys_assert_marks(keys);
}

/* A horizon in the future would reject every new key. So evicted keys with a later date are no longer recognized. */
void keys_rewind(struct keys *keys, uint64_t time_ns)
{
    if (keys->retention_ns == 0) return;

    keys->marks.rewound_ms = time_ns / LOCKSTEP_MILLISECONDS(1);
    keys->marks.rewound_count = key_ring_count(&keys->dated);
    keys->marks.horizon_ms = MIN(keys->marks.horizon_ms, keys->marks.rewound_ms);
}

void keys_set_retention(struct keys *keys, uint64_t retention_ns)
{
    lk_assert(retention_ns <= KEYS_KEPT_NS);

    keys->retention_ns = retention_ns;
    keys_release_ordinary(keys);
}

void keys_set_format_level(struct keys *keys, uint32_t format_level)
{
    keys->format_level = format_level;
}

/* --- adding --- */

static enum key_verdict keys_admit_dated(struct keys *keys, uint64_t date_ms)
{
    if (date_ms <= keys->marks.horizon_ms || keys->keys_max == 0) return KEY_TOO_OLD;

    if (key_ring_count(&keys->dated) == keys->dated.capacity) keys_evict_dated(keys);
    lk_assert(key_ring_count(&keys->dated) < keys->dated.capacity);
    return KEY_ADMITTED;
}

static enum key_verdict keys_admit_ordinary(struct keys *keys, const char *client, uint64_t time_ns)
{
    /* The queue grows beyond keys_max only for keys within the retention. */
    const bool is_crowded = key_ring_count(&keys->ordinary) >= keys->keys_max;
    const bool may_evict = keys->marks.evictable_count > 0;
    enum key_verdict verdict = is_crowded && !may_evict ? KEY_SHARE_USED : KEY_ADMITTED;

    if (keys->retention_ns != 0) {
        keys->admitted_tag |= (uint32_t)XXH3_64bits(client, strlen(client)) & ~KEY_TAG_HAS_DATE;
        verdict = keys_judge_share(keys, keys->admitted_tag, client);
    }

    if (verdict != KEY_SHARE_USED && is_crowded && may_evict) keys_evict_ordinary(keys, time_ns);
    lk_assert(verdict == KEY_SHARE_USED || key_ring_count(&keys->ordinary) < keys->ordinary.capacity);
    return verdict;
}

enum key_verdict keys_admit(struct keys *keys, struct key_id id, const char *client, uint64_t time_ns)
{
    const bool has_date = key_seq_is_dated(id.seq) && keys->retention_ns != 0;
    const uint64_t date_ms = key_seq_date_ms(id.seq);
    keys->admitted_id = id;
    keys->admitted_tag = 0;
    if (has_date && date_ms <= time_ns / LOCKSTEP_MILLISECONDS(1) + KEY_DATE_AHEAD_MS)
        return keys_admit_dated(keys, date_ms);

    /* A date in the future does not count, or else one client could move the horizon beyond everybody's keys. */
    keys->admitted_id.seq = key_seq_as_ordinary(id.seq);
    if (has_date) keys->admitted_tag = KEY_TAG_HAS_DATE;
    return keys_admit_ordinary(keys, client, time_ns);
}

struct key_id keys_add(struct keys *keys, struct key key)
{
    key.id = keys->admitted_id;
    key.added_ns = keys->clock_ns;

    const bool is_dated = key_seq_is_dated(key.id.seq);
    lk_assert(!is_dated || keys->admitted_tag == 0); /* a snapshot has no tags for dated keys */
    key_ring_push(is_dated ? &keys->dated : &keys->ordinary, &key, keys->admitted_tag);
    if (!is_dated) keys_tally_add(keys, keys->admitted_tag, 1);

    keys_assert_marks(keys);
    return key.id;
}

/* --- the state as bytes --- */

uint32_t keys_state_version(const struct keys *keys)
{
    return keys->retention_ns != 0 ? FORMAT_WRITTEN(SESSIONS, keys->format_level) : FORMAT_LEVEL_FIRST;
}

/* Where the queues begin in the state's bytes. */
struct keys_offsets {
    uint64_t parked, ordinary, dated, end;
    uint32_t ordinary_record_bytes;
};

enum { KEYS_PARKED_COUNT_AT = sizeof(struct keys_header) + sizeof(struct keys_marks) };

static struct keys_offsets keys_offsets_of(uint32_t version, uint64_t parked_count, uint64_t ordinary_count,
                                           uint64_t dated_count)
{
    struct keys_offsets at = {.parked = sizeof(struct keys_header), .ordinary_record_bytes = KEY_RECORD_BYTES};
    if (version >= KEYS_VERSION_WITH_DATES) {
        at.parked += sizeof(struct keys_marks);
        at.ordinary_record_bytes = KEY_RECORD_BYTES_TAGGED;
    }
    if (version >= KEYS_VERSION_WITH_PARKING) at.parked += sizeof parked_count;

    at.ordinary = at.parked + parked_count * KEY_RECORD_BYTES;
    at.dated = at.ordinary + ordinary_count * at.ordinary_record_bytes;
    at.end = at.dated + dated_count * KEY_RECORD_BYTES;
    return at;
}

static struct keys_offsets keys_current_offsets(const struct keys *keys)
{
    return keys_offsets_of(keys_state_version(keys), key_ring_count(&keys->parked), key_ring_count(&keys->ordinary),
                           key_ring_count(&keys->dated));
}

static uint64_t keys_read_parked_count(uint32_t version, const uint8_t *from)
{
    uint64_t count = 0;
    if (version >= KEYS_VERSION_WITH_PARKING) memcpy(&count, from + KEYS_PARKED_COUNT_AT, sizeof count);
    return count;
}

uint64_t keys_state_bytes(const struct keys *keys)
{
    return keys_current_offsets(keys).end;
}

uint64_t keys_state_bytes_max(uint32_t keys_max)
{
    return keys_offsets_of(SESSIONS_VERSION, KEYS_PARKED_MAX, 2 * (uint64_t)keys_max, keys_max).end;
}

void keys_freeze(struct keys *keys, uint8_t *to)
{
    const uint32_t version = keys_state_version(keys);
    const bool has_marks = version >= KEYS_VERSION_WITH_DATES;
    const bool has_parking = version >= KEYS_VERSION_WITH_PARKING;
    const uint64_t parked_count = key_ring_count(&keys->parked);
    const struct keys_header header = {key_ring_count(&keys->ordinary), keys->clock_ns};
    struct keys_marks marks = keys->marks;
    marks.dated_count = key_ring_count(&keys->dated);
    lk_assert(has_marks || marks.dated_count == 0);
    lk_assert(has_parking || parked_count == 0);
    keys_assert_marks(keys); /* or the snapshot could not be read */

    memcpy(to, &header, sizeof header);
    if (has_marks) memcpy(to + sizeof header, &marks, sizeof marks);
    if (has_parking) memcpy(to + KEYS_PARKED_COUNT_AT, &parked_count, sizeof parked_count);

    const struct keys_offsets at = keys_current_offsets(keys);
    key_ring_freeze(&keys->parked, to + at.parked, KEY_RECORD_BYTES);
    key_ring_freeze(&keys->ordinary, to + at.ordinary, at.ordinary_record_bytes);
    key_ring_freeze(&keys->dated, to + at.dated, KEY_RECORD_BYTES);
}

bool keys_freeze_step(struct keys *keys, uint64_t *bytes)
{
    return key_ring_freeze_step(&keys->parked, bytes) && key_ring_freeze_step(&keys->ordinary, bytes) &&
           key_ring_freeze_step(&keys->dated, bytes);
}

struct key_layout keys_layout_at(uint32_t version, const uint8_t *bytes, uint64_t state_offset)
{
    struct keys_header header;
    struct keys_marks marks;
    memcpy(&header, bytes + state_offset, sizeof header);
    memcpy(&marks, bytes + state_offset + sizeof header, sizeof marks);

    const uint64_t parked_count = keys_read_parked_count(version, bytes + state_offset);
    const struct keys_offsets at = keys_offsets_of(version, parked_count, header.count, marks.dated_count);
    return (struct key_layout){state_offset + at.ordinary, header.count, marks.dated_count};
}

static bool keys_read_ring(struct keys *keys, struct key_ring *ring, const uint8_t *from, uint64_t count,
                           uint32_t record_bytes)
{
    /* Keys are stored oldest first, so positions must increase and ages must not. */
    uint64_t age_ns_max = ring == &keys->parked ? UINT64_MAX : MAX(KEYS_KEPT_NS, keys->kept_ns_min) - 1;
    log_position previous = 0;
    for (uint64_t i = 0; i < count; i++) {
        struct key_slot slot = {0};
        memcpy(&slot, from + i * record_bytes, record_bytes);

        const struct key *key = &slot.key;
        const uint64_t age_ns = keys->clock_ns - key->added_ns;
        if (!session_is_key(key->id.session) || key_seq_is_dated(key->id.seq) != (ring == &keys->dated)) return false;
        if (keys_find(keys, key->id) != NULL || key->position <= previous || age_ns > age_ns_max) return false;
        if (key->code < 0 && key->code != LOCKSTEP_ESKIPPED) return false;

        key_ring_push(ring, key, slot.tag);
        previous = key->position;
        age_ns_max = age_ns;
    }
    return true;
}

uint64_t keys_read(struct keys *keys, uint32_t version, const uint8_t *from, uint64_t bytes)
{
    const bool has_marks = version >= KEYS_VERSION_WITH_DATES;
    struct keys_header header;
    struct keys_marks marks = {0};
    lk_assert(keys_count(keys) == 0);

    /* Development builds have written version 600 at level 700. */
    const bool is_expected =
        version == keys_state_version(keys) || (version == KEYS_VERSION_WITH_DATES && keys->retention_ns != 0);
    if (!is_expected || bytes < keys_offsets_of(version, 0, 0, 0).end) return 0;
    memcpy(&header, from, sizeof header);
    if (has_marks) memcpy(&marks, from + sizeof header, sizeof marks);
    const uint64_t parked_count = keys_read_parked_count(version, from);

    if (header.count > (has_marks ? keys->ordinary.capacity : keys->keys_max)) return 0;
    if (marks.dated_count > keys->dated.capacity || marks.rewound_count > marks.dated_count) return 0;
    if (parked_count > keys->parked.capacity || marks.evictable_count > header.count) return 0;
    const struct keys_offsets at = keys_offsets_of(version, parked_count, header.count, marks.dated_count);
    if (bytes < at.end) return 0;

    keys->clock_ns = header.clock_ns;
    keys->marks = marks;
    if (!keys_read_ring(keys, &keys->parked, from + at.parked, parked_count, KEY_RECORD_BYTES) ||
        !keys_read_ring(keys, &keys->ordinary, from + at.ordinary, header.count, at.ordinary_record_bytes) ||
        !keys_read_ring(keys, &keys->dated, from + at.dated, marks.dated_count, KEY_RECORD_BYTES))
        return 0;

    for (uint32_t i = marks.evictable_count; i < header.count; i++)
        keys_tally_add(keys, key_ring_at(&keys->ordinary, i)->tag, 1);
    keys_release_ordinary(keys);
    return at.end;
}

void keys_clear(struct keys *keys)
{
    while (key_ring_count(&keys->ordinary) > 0) key_ring_pop(&keys->ordinary);
    while (key_ring_count(&keys->dated) > 0) key_ring_pop(&keys->dated);
    while (key_ring_count(&keys->parked) > 0) key_ring_pop(&keys->parked);
    memset(keys->tallies, 0, TALLIES * sizeof *keys->tallies);
    keys->marks = (struct keys_marks){0};
    keys->clock_ns = 0;
}
