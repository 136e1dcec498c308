/* SPDX-License-Identifier: Apache-2.0 */
/* key_ring.c - see key_ring.h.
 *
 * A key never changes. Keys are numbered from 1, and a number gives the place in the ring. The numbers differ between
 * replicas, and no result depends on them.
 *   - A bucket holds the number of its newest key, and each key leads to the next older key in the bucket. The chain
 *     ends at a number that was forgotten, so nothing is ever removed from a chain.
 *   - A bucket also has a Bloom filter of its chain. Nearly every search is for a new key, and then reads no slot.
 *   - A frozen state is a range of numbers. It is written from the oldest key on, and always before a key is
 *     overwritten. */
#include "statemachine/runner/sessions/key_ring.h"

#include <assert.h>
#include <stddef.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include <xxhash.h>

#include "base/assert.h"
#include "base/prefetch.h"

static_assert(sizeof(struct key) == KEY_RECORD_BYTES, "no padding is written");
static_assert(offsetof(struct key_slot, older) == KEY_RECORD_BYTES_TAGGED, "no padding is written");

/* The filter is in the lowest bits of a bucket. The rest can number a million keys per second for over a century. */
enum { KEY_FILTER_BITS = 12 };

struct key_place {
    uint64_t *bucket;
    uint64_t filter_bit;
};

/* The oldest block and the newest can both be incomplete. */
static size_t key_block_count(uint32_t capacity)
{
    return capacity / KEY_BLOCK_KEYS + 2;
}

void *key_memory_map(size_t bytes)
{
    void *memory = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return memory != MAP_FAILED ? memory : NULL;
}

bool key_ring_open(struct key_ring *ring, uint32_t capacity, uint64_t hash_key)
{
    uint64_t buckets = 1;
    while (buckets < capacity) buckets *= 2;

    *ring = (struct key_ring){.capacity = capacity,
                              .hash_key = hash_key,
                              .first = 1,
                              .end = 1,
                              .slots = key_memory_map(((size_t)capacity + 1) * sizeof *ring->slots),
                              .blocks = key_memory_map(key_block_count(capacity) * sizeof *ring->blocks),
                              .buckets = key_memory_map(buckets * sizeof *ring->buckets),
                              .bucket_mask = buckets - 1};
    return ring->slots != NULL && ring->blocks != NULL && ring->buckets != NULL;
}

void key_ring_close(struct key_ring *ring)
{
    if (ring->slots != NULL) (void)munmap(ring->slots, ((size_t)ring->capacity + 1) * sizeof *ring->slots);
    if (ring->blocks != NULL) (void)munmap(ring->blocks, key_block_count(ring->capacity) * sizeof *ring->blocks);
    if (ring->buckets != NULL) (void)munmap(ring->buckets, (ring->bucket_mask + 1) * sizeof *ring->buckets);
}

static struct key_slot *key_slot_of(const struct key_ring *ring, uint64_t number)
{
    return &ring->slots[number % ring->capacity];
}

static struct key_block *key_block_of(const struct key_ring *ring, uint64_t number)
{
    return &ring->blocks[number / KEY_BLOCK_KEYS % key_block_count(ring->capacity)];
}

static struct key_place key_place_of(const struct key_ring *ring, struct key_id id)
{
    const uint64_t words[] = {id.session, key_seq_common(id.seq)};
    const uint64_t hash = XXH3_64bits_withSeed(words, sizeof words, ring->hash_key);
    return (struct key_place){&ring->buckets[hash & ring->bucket_mask], UINT64_C(1) << (hash >> 32) % KEY_FILTER_BITS};
}

void key_ring_prefetch(const struct key_ring *ring, struct key_id id)
{
    if (key_ring_count(ring) > 0) __builtin_prefetch(key_place_of(ring, id).bucket, 1);
}

const struct key *key_ring_find(const struct key_ring *ring, struct key_id id)
{
    /* Most clusters use only one kind of key, and reading a bucket is a cache miss. */
    if (key_ring_count(ring) == 0) return NULL;

    const struct key_place place = key_place_of(ring, id);
    if ((*place.bucket & place.filter_bit) == 0) return NULL;

    for (uint64_t number = *place.bucket >> KEY_FILTER_BITS; number >= ring->first;) {
        const struct key_slot *slot = key_slot_of(ring, number);
        if (slot->key.id.session == id.session && key_seq_common(slot->key.id.seq ^ id.seq) == 0) return &slot->key;
        if (slot->older == 0) break;
        number -= slot->older;
    }
    return NULL;
}

const struct key *key_ring_find_position(const struct key_ring *ring, log_position position)
{
    for (uint64_t low = ring->first, end = ring->end; low < end;) {
        const uint64_t middle = low + (end - low) / 2;
        const struct key *key = &key_slot_of(ring, middle)->key;
        if (key->position == position) return key;

        if (key->position < position)
            low = middle + 1;
        else
            end = middle;
    }
    return NULL;
}

/* With the tag 0 this is the hash without a seed, which version 0.5 computes. */
static XXH128_hash_t key_slot_hash(const struct key_slot *slot)
{
    return XXH3_128bits_withSeed(&slot->key, sizeof slot->key, slot->tag);
}

/* Copy the oldest key that the snapshot in progress still lacks into that snapshot. */
static void key_ring_write_next(struct key_ring *ring)
{
    lk_assert(ring->frozen_next < ring->frozen_end);
    lk_assert(ring->end - ring->frozen_next <= ring->capacity); /* its slot has not been reused */

    memcpy(ring->frozen_to, key_slot_of(ring, ring->frozen_next++), ring->frozen_record_bytes);
    ring->frozen_to += ring->frozen_record_bytes;
}

void key_ring_push(struct key_ring *ring, const struct key *key, uint32_t tag)
{
    lk_assert(key_ring_count(ring) < ring->capacity);

    /* If the slot still holds a key that the snapshot in progress needs, write that key out first. */
    const bool is_needed = ring->frozen_next < ring->frozen_end && ring->frozen_next + ring->capacity == ring->end;
    if (is_needed) key_ring_write_next(ring);

    /* The filter starts afresh once all keys of the chain are forgotten. */
    const struct key_place place = key_place_of(ring, key->id);
    const uint64_t previous = *place.bucket >> KEY_FILTER_BITS;
    const bool has_chain = previous >= ring->first;
    const uint64_t filter = has_chain ? *place.bucket % (1U << KEY_FILTER_BITS) : 0;
    *place.bucket = ring->end << KEY_FILTER_BITS | filter | place.filter_bit;

    struct key_slot *slot = key_slot_of(ring, ring->end);
    *slot = (struct key_slot){*key, tag, has_chain ? (uint32_t)(ring->end - previous) : 0};
    prefetch_to_write(slot);

    const XXH128_hash_t hash = key_slot_hash(slot);
    ring->hash.low += hash.low64;
    ring->hash.high += hash.high64;

    struct key_block *block = key_block_of(ring, ring->end);
    if (ring->end % KEY_BLOCK_KEYS == 0) *block = (struct key_block){0};
    block->hash.low += hash.low64;
    block->hash.high += hash.high64;
    block->seq_max = MAX(block->seq_max, key->id.seq);
    block->tag_bits |= tag;

    ring->end++;
}

/* The hash is a running sum, so an error in it would otherwise stay, and make this replica seem to diverge. */
static void key_ring_assert_hash(const struct key_ring *ring)
{
    if (key_ring_count(ring) > 0) return;

    lk_assert(ring->hash.low == 0);
    lk_assert(ring->hash.high == 0);
}

void key_ring_pop(struct key_ring *ring)
{
    lk_assert(key_ring_count(ring) > 0);

    const XXH128_hash_t hash = key_slot_hash(key_slot_of(ring, ring->first++));
    ring->hash.low -= hash.low64;
    ring->hash.high -= hash.high64;
    key_ring_assert_hash(ring);
}

const struct key_block *key_ring_first_block(const struct key_ring *ring)
{
    const bool is_whole = ring->first % KEY_BLOCK_KEYS == 0 && key_ring_count(ring) >= KEY_BLOCK_KEYS;
    return is_whole ? key_block_of(ring, ring->first) : NULL;
}

void key_ring_pop_block(struct key_ring *ring)
{
    const struct key_block *block = key_ring_first_block(ring);
    lk_assert(block != NULL);

    ring->hash.low -= block->hash.low;
    ring->hash.high -= block->hash.high;
    ring->first += KEY_BLOCK_KEYS;
    key_ring_assert_hash(ring);
}

void key_ring_freeze(struct key_ring *ring, uint8_t *to, uint32_t record_bytes)
{
    lk_assert(record_bytes == KEY_RECORD_BYTES || record_bytes == KEY_RECORD_BYTES_TAGGED);

    ring->frozen_to = to;
    ring->frozen_record_bytes = record_bytes;
    ring->frozen_next = ring->first;
    ring->frozen_end = ring->end;
}

bool key_ring_freeze_step(struct key_ring *ring, uint64_t *bytes)
{
    for (; ring->frozen_next < ring->frozen_end; *bytes -= ring->frozen_record_bytes) {
        if (*bytes < ring->frozen_record_bytes) return false;
        key_ring_write_next(ring);
    }
    return true;
}
