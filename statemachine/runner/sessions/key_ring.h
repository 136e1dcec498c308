/* SPDX-License-Identifier: Apache-2.0 */
/* key_ring.h - a queue of idempotency keys, from the oldest to the newest, with an index by id. keys.c decides which
 * keys enter and leave. Thread: the state machine thread. */
#ifndef LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_RING_H
#define LOCKSTEP_STATEMACHINE_RUNNER_SESSIONS_KEY_RING_H

#include <stdbool.h>
#include <stdint.h>

#include "base/assert.h"
#include "base/ids.h"
#include "lockstep/machine.h"
#include "statemachine/runner/sessions/key_id.h"

struct key {
    struct key_id id;
    log_position position; /* of the command that was applied */
    uint64_t added_ns;     /* on the clock of keys.c */
    uint32_t request_hash;
    int32_t code; /* of the answer; or LOCKSTEP_ESKIPPED */
};

/* A snapshot has a prefix of each slot: the key, or the key and its tag. */
struct key_slot {
    struct key key;
    uint32_t tag;   /* belongs to the caller */
    uint32_t older; /* the distance to the next older key of the bucket; 0 = there is none */
};
enum { KEY_RECORD_BYTES = 40, KEY_RECORD_BYTES_TAGGED = 44 };

/* A summary of KEY_BLOCK_KEYS consecutive keys. Replicas divide the same keys into different blocks. */
struct key_block {
    struct lockstep_hash hash;
    uint64_t seq_max;
    uint32_t tag_bits; /* those that any of the tags has */
};
enum { KEY_BLOCK_KEYS = 256 };

/* Only key_ring.c changes these members. */
struct key_ring {
    uint32_t capacity;
    uint64_t hash_key;
    uint64_t first, end; /* the numbers of the oldest key and of the next key */
    struct key_slot *slots;
    struct key_block *blocks;
    uint64_t *buckets, bucket_mask;
    struct lockstep_hash hash;        /* the sum of the hashes of the keys and their tags */
    uint64_t frozen_next, frozen_end; /* the numbers that are still to write */
    uint8_t *frozen_to;
    uint32_t frozen_record_bytes;
};

/* Zeroed memory whose pages the system provides on first use. calloc() does not promise that. NULL = out of memory. */
void *key_memory_map(size_t bytes);

/* hash_key  as for sessions_open()
 * false = out of memory. Maps up to 65 bytes for each key. Closing accepts a zeroed or half-opened ring. */
bool key_ring_open(struct key_ring *ring, uint32_t capacity, uint64_t hash_key);
void key_ring_close(struct key_ring *ring);

static inline uint32_t key_ring_count(const struct key_ring *ring)
{
    return (uint32_t)(ring->end - ring->first);
}

/* The key that has `older_count` keys before it. Like the result of key_ring_find(), valid until the ring changes. */
static inline const struct key_slot *key_ring_at(const struct key_ring *ring, uint32_t older_count)
{
    lk_assert(older_count < key_ring_count(ring));
    return &ring->slots[(ring->first + older_count) % ring->capacity];
}

/* NULL = the ring lacks this key, both with and without a date. O(1) */
const struct key *key_ring_find(const struct key_ring *ring, struct key_id id);

/* The key of the command at this position; NULL = the ring has none. O(log keys) */
const struct key *key_ring_find_position(const struct key_ring *ring, log_position position);

/* Start loading the memory with which key_ring_find() begins. */
void key_ring_prefetch(const struct key_ring *ring, struct key_id id);

/* Append a key that the ring lacks. The ring must not be full. */
void key_ring_push(struct key_ring *ring, const struct key *key, uint32_t tag);
/* Remove the oldest key. The ring must not be empty. */
void key_ring_pop(struct key_ring *ring);

/* The summary of the oldest KEY_BLOCK_KEYS keys; NULL = they are fewer, or are not one block. */
const struct key_block *key_ring_first_block(const struct key_ring *ring);
/* Remove the keys of that block. O(1) */
void key_ring_pop_block(struct key_ring *ring);

/* Begin to write the current keys to `to`, with record_bytes for each, while the ring continues to change. Then call
 * key_ring_freeze_step() until it returns true. A step writes at most *bytes, and subtracts what it has written. */
void key_ring_freeze(struct key_ring *ring, uint8_t *to, uint32_t record_bytes);
bool key_ring_freeze_step(struct key_ring *ring, uint64_t *bytes);

#endif
