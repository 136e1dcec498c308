/* SPDX-License-Identifier: Apache-2.0 */
/* key_ring.c - see key_ring.h.
 *
 * A key never changes. Keys are numbered from 1, and a number gives the place in the ring. The numbers differ between
 * replicas, and no result depends on them.
 *   - A bucket holds the number of its newest key, and each key leads to the next older key in the bucket. The chain
 *     ends at a number that was forgotten, so nothing is ever removed from a chain.
 *   - A frozen state is a range of numbers. It is written from the oldest key on, and always before a key is
 *     overwritten. */
#include "statemachine/runner/key_ring.h"

#include <assert.h>
#include <stddef.h>
#include <string.h>
#include <sys/mman.h>

#include <xxhash.h>

#include "base/assert.h"

static_assert(sizeof(struct key) == KEY_RECORD_BYTES, "no padding is written");
static_assert(offsetof(struct key_slot, older) == KEY_RECORD_BYTES_TAGGED, "no padding is written");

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
                              .buckets = key_memory_map(buckets * sizeof *ring->buckets),
                              .bucket_mask = buckets - 1};
    return ring->slots != NULL && ring->buckets != NULL;
}

void key_ring_close(struct key_ring *ring)
{
    if (ring->slots != NULL) (void)munmap(ring->slots, ((size_t)ring->capacity + 1) * sizeof *ring->slots);
    if (ring->buckets != NULL) (void)munmap(ring->buckets, (ring->bucket_mask + 1) * sizeof *ring->buckets);
}

static struct key_slot *key_slot_of(const struct key_ring *ring, uint64_t number)
{
    return &ring->slots[number % ring->capacity];
}

static uint64_t *key_bucket_of(const struct key_ring *ring, struct key_id id)
{
    const uint64_t words[] = {id.session, key_seq_common(id.seq)};
    return &ring->buckets[XXH3_64bits_withSeed(words, sizeof words, ring->hash_key) & ring->bucket_mask];
}

const struct key *key_ring_find(const struct key_ring *ring, struct key_id id)
{
    /* Most clusters use only one kind of key, and reading a bucket is a cache miss. */
    if (key_ring_count(ring) == 0) return NULL;

    for (uint64_t number = *key_bucket_of(ring, id); number >= ring->first;) {
        const struct key_slot *slot = key_slot_of(ring, number);
        if (slot->key.id.session == id.session && key_seq_common(slot->key.id.seq ^ id.seq) == 0) return &slot->key;
        if (slot->older == 0) break;
        number -= slot->older;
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
    memcpy(ring->frozen_to, key_slot_of(ring, ring->frozen_next++), ring->frozen_record_bytes);
    ring->frozen_to += ring->frozen_record_bytes;
}

void key_ring_push(struct key_ring *ring, const struct key *key, uint32_t tag)
{
    lk_assert(key_ring_count(ring) < ring->capacity);

    /* If the slot still holds a key that the snapshot in progress needs, write that key out first. */
    const bool is_needed = ring->frozen_next < ring->frozen_end && ring->frozen_next + ring->capacity == ring->end;
    if (is_needed) key_ring_write_next(ring);

    uint64_t *bucket = key_bucket_of(ring, key->id);
    struct key_slot *slot = key_slot_of(ring, ring->end);
    *slot = (struct key_slot){*key, tag, *bucket >= ring->first ? (uint32_t)(ring->end - *bucket) : 0};
    *bucket = ring->end++;

    const XXH128_hash_t hash = key_slot_hash(slot);
    ring->hash.low += hash.low64;
    ring->hash.high += hash.high64;
}

void key_ring_pop(struct key_ring *ring)
{
    lk_assert(key_ring_count(ring) > 0);

    const XXH128_hash_t hash = key_slot_hash(key_slot_of(ring, ring->first++));
    ring->hash.low -= hash.low64;
    ring->hash.high -= hash.high64;
}

void key_ring_freeze(struct key_ring *ring, uint8_t *to, uint32_t record_bytes)
{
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
