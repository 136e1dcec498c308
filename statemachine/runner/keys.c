/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - see keys.h.
 *
 * A client attaches a key of its choice to a command, and sends the same key with each retry. The table remembers
 * the key, a hash of the request and the outcome. session_replies.c stores the reply itself.
 *
 * The keys are a queue in a ring, and a key never changes. Keys are numbered from 1, and a number gives the place in
 * the ring. The numbers differ between replicas, and no result depends on them.
 *   - A bucket holds the number of its newest key, and each key holds the number of the next older key in the bucket.
 *     The chain ends at a number that was forgotten, so nothing is ever removed from a chain.
 *   - A frozen state is a range of numbers. It is written from the oldest key on, and always before a key is
 *     overwritten.
 *
 * The table has a clock of its own, which leaves out outages (E4) and never falls (M12). If the keys were renewed
 * like sessions instead, a full table would reject all commands for a minute after each election. */
#include "statemachine/runner/keys.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

#include <xxhash.h>

#include "base/assert.h"
#include "lockstep/errors.h"
#include "lockstep/wire.h"
#include "proto/log/entry.h"
#include "storage/directory/version_file.h"

struct key_slot {
    struct key key;
    uint64_t older;
};

/* The state as bytes: this header, then the keys from the oldest on. */
struct keys_header {
    uint64_t count, clock_ns;
};
static_assert(sizeof(struct keys_header) == 16 && sizeof(struct key) == 40, "no padding is written");

struct keys {
    uint32_t keys_max;
    uint64_t kept_ns, kept_ns_min, hash_key;
    uint64_t clock_ns;   /* only differences matter, so the clock may wrap around */
    uint64_t first, end; /* the numbers of the oldest key and of the next key */
    struct key_slot *slots;
    uint64_t *buckets, bucket_mask;
    struct lockstep_hash hash;        /* the sum of the keys' hashes */
    uint64_t frozen_next, frozen_end; /* the numbers that are still to write */
    uint8_t *frozen_to;
};

/* Hash a protobuf message regardless of the order of its fields and map entries. The hash must survive an upgrade,
 * so descriptors cannot be used. Instead, any well-formed bytes count as a message, and a message with exactly the
 * fields 1 and 2 counts as a map entry. */
static uint64_t key_message_hash(const uint8_t *bytes, size_t count, unsigned depth_left, bool *ret_is_entry)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    uint64_t sum = 0, numbers = 0, field_count = 0, index = 0;
    int rc = LOCKSTEP_EINVAL;

    /* First pass: find out whether the bytes parse as a message. Anything else is hashed as opaque bytes. */
    while (depth_left > 0) {
        rc = lockstep_wire_next(&wire, &field);
        if (rc != 1) break;
        numbers += field.number;
        field_count++;
    }
    *ret_is_entry = rc == 0 && field_count == 2 && numbers == 1 + 2;
    if (rc != 0) return XXH3_64bits(bytes, count);

    /* Second pass: add up the fields' hashes, so that their order does not matter. */
    wire = lockstep_wire_of(bytes, count);
    for (uint32_t previous = 0; lockstep_wire_next(&wire, &field) == 1; previous = field.number) {
        bool is_entry = false;
        if (field.type == LOCKSTEP_WIRE_BYTES)
            field.value = key_message_hash(field.bytes, field.count, depth_left - 1, &is_entry);

        /* Order does matter within a repeated field, unless the elements are map entries. */
        index = field.number == previous ? index + 1 : 0;
        const uint64_t parts[] = {field.number, field.type, is_entry ? 0 : index, field.value};
        sum += XXH3_64bits(parts, sizeof parts);
    }

    return sum;
}

uint64_t key_call_hash(const uint8_t *payload, size_t bytes)
{
    enum { DEPTH_MAX = 16 };
    const size_t path_bytes = bytes > 0 ? MIN(strnlen((const char *)payload, bytes) + 1, bytes) : 0;
    return XXH3_64bits_withSeed(payload, path_bytes,
                                key_message_hash(payload + path_bytes, bytes - path_bytes, DEPTH_MAX, &(bool){false}));
}

struct key_id key_id_of(const char *client, const void *text, size_t text_bytes)
{
    lk_assert(text_bytes <= KEY_TEXT_BYTES_MAX);

    /* Hash the client's name with the key, so that two clients can choose the same key. The name is padded to a
     * fixed width; otherwise client "ab" with key "c" would collide with client "a" with key "bc". */
    uint8_t bytes[COMMAND_CLIENT_BYTES_MAX + KEY_TEXT_BYTES_MAX] = {0};
    if (client != NULL) memcpy(bytes, client, strnlen(client, COMMAND_CLIENT_BYTES_MAX));
    memcpy(bytes + COMMAND_CLIENT_BYTES_MAX, text, text_bytes);

    struct key_id id;
    const struct version_id digest = version_id_of(bytes, COMMAND_CLIENT_BYTES_MAX + text_bytes);
    memcpy(&id, digest.sha256, sizeof id);

    /* Bit 63 distinguishes a key from a session, and seq 0 is not valid in a command. */
    return (struct key_id){(id.session & ~LOCKSTEP_KEY_IS_BRIEF) | UINT64_C(1) << 63, id.seq | 1};
}

/* Zeroed memory whose pages the system provides on first use. calloc() does not promise that. NULL = out of memory. */
static void *keys_table_map(size_t bytes)
{
    void *table = mmap(NULL, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    return table != MAP_FAILED ? table : NULL;
}

struct keys *keys_open(uint32_t keys_max, uint64_t kept_ns_min, uint64_t hash_key)
{
    struct keys *keys = malloc(sizeof *keys);
    if (keys == NULL) return NULL;

    uint64_t buckets = 1;
    while (buckets < keys_max) buckets *= 2;
    *keys = (struct keys){.keys_max = keys_max,
                          .kept_ns = kept_ns_min > KEYS_KEPT_NS ? kept_ns_min : KEYS_KEPT_NS,
                          .kept_ns_min = kept_ns_min,
                          .hash_key = hash_key,
                          .first = 1,
                          .end = 1,
                          .slots = keys_table_map((keys_max + 1) * sizeof *keys->slots),
                          .buckets = keys_table_map(buckets * sizeof *keys->buckets),
                          .bucket_mask = buckets - 1};
    if (keys->slots != NULL && keys->buckets != NULL) return keys;

    keys_close(keys);
    return NULL;
}

void keys_close(struct keys *keys)
{
    if (keys == NULL) return;
    if (keys->slots != NULL) (void)munmap(keys->slots, (keys->keys_max + 1) * sizeof *keys->slots);
    if (keys->buckets != NULL) (void)munmap(keys->buckets, (keys->bucket_mask + 1) * sizeof *keys->buckets);
    free(keys);
}

static struct key_slot *key_slot_of(const struct keys *keys, uint64_t number)
{
    return &keys->slots[number % keys->keys_max];
}

static uint64_t *key_bucket_of(const struct keys *keys, struct key_id id)
{
    return &keys->buckets[XXH3_64bits_withSeed(&id, sizeof id, keys->hash_key) & keys->bucket_mask];
}

uint32_t keys_count(const struct keys *keys)
{
    return (uint32_t)(keys->end - keys->first);
}

log_position keys_first_position(const struct keys *keys)
{
    return keys_count(keys) > 0 ? key_slot_of(keys, keys->first)->key.position : UINT64_MAX;
}

struct lockstep_hash keys_hash(const struct keys *keys)
{
    return keys->hash;
}

const struct key *keys_find(const struct keys *keys, struct key_id id)
{
    for (uint64_t number = *key_bucket_of(keys, id); number >= keys->first;) {
        const struct key_slot *slot = key_slot_of(keys, number);
        if (slot->key.id.session == id.session && slot->key.id.seq == id.seq) return &slot->key;
        number = slot->older;
    }
    return NULL;
}

/* Forget the oldest key if it is at least `age_ns` old. Returns whether a key was forgotten. */
static bool keys_forget_oldest(struct keys *keys, uint64_t age_ns)
{
    if (keys_count(keys) == 0) return false;

    const struct key *key = &key_slot_of(keys, keys->first)->key;
    if (keys->clock_ns - key->added_ns < age_ns) return false;

    XXH128_hash_t hash = XXH3_128bits(key, sizeof *key);
    keys->hash.low -= hash.low64;
    keys->hash.high -= hash.high64;
    keys->first++;
    return true;
}

void keys_pass_time(struct keys *keys, uint64_t passed_ns)
{
    keys->clock_ns += passed_ns;
    while (keys_forget_oldest(keys, keys->kept_ns)) continue;
}

bool keys_make_space(struct keys *keys)
{
    return keys_count(keys) < keys->keys_max || keys_forget_oldest(keys, keys->kept_ns_min);
}

/* Copy the oldest key that the snapshot in progress still lacks into that snapshot. */
static void keys_write_next(struct keys *keys)
{
    memcpy(keys->frozen_to, &key_slot_of(keys, keys->frozen_next++)->key, sizeof(struct key));
    keys->frozen_to += sizeof(struct key);
}

/* Append a key to the ring, and add it to its bucket and to the table's hash. The caller has made space. */
static void keys_put(struct keys *keys, const struct key *key)
{
    lk_assert(keys_count(keys) < keys->keys_max);

    /* If the slot still holds a key that the snapshot in progress needs, write that key out first. */
    if (keys->frozen_next < keys->frozen_end && keys->frozen_next + keys->keys_max == keys->end) keys_write_next(keys);

    uint64_t *bucket = key_bucket_of(keys, key->id);
    *key_slot_of(keys, keys->end) = (struct key_slot){*key, *bucket};
    *bucket = keys->end++;

    XXH128_hash_t hash = XXH3_128bits(key, sizeof *key);
    keys->hash.low += hash.low64;
    keys->hash.high += hash.high64;
}

void keys_add(struct keys *keys, struct key key)
{
    key.added_ns = keys->clock_ns;
    keys_put(keys, &key);
}

/* --- the state as bytes --- */

uint64_t keys_state_bytes(uint32_t count)
{
    return sizeof(struct keys_header) + count * sizeof(struct key);
}

void keys_freeze(struct keys *keys, uint8_t *to)
{
    const struct keys_header header = {keys_count(keys), keys->clock_ns};
    memcpy(to, &header, sizeof header);

    keys->frozen_to = to + sizeof header;
    keys->frozen_next = keys->first;
    keys->frozen_end = keys->end;
}

bool keys_freeze_step(struct keys *keys, uint64_t *bytes)
{
    for (; keys->frozen_next < keys->frozen_end; *bytes -= sizeof(struct key)) {
        if (*bytes < sizeof(struct key)) return false;
        keys_write_next(keys);
    }
    return true;
}

int keys_read(struct keys *keys, const uint8_t *from, uint64_t bytes)
{
    struct keys_header header;
    lk_assert(keys_count(keys) == 0);

    if (bytes < sizeof header) return LOCKSTEP_ECORRUPT;
    memcpy(&header, from, sizeof header);
    if (header.count > keys->keys_max || bytes < keys_state_bytes((uint32_t)header.count)) return LOCKSTEP_ECORRUPT;
    keys->clock_ns = header.clock_ns;

    /* Keys are stored oldest first, so positions must increase and ages must not. */
    uint64_t age_ns_max = keys->kept_ns - 1;
    log_position previous = 0;
    for (uint32_t i = 0; i < header.count; i++) {
        struct key key;
        memcpy(&key, from + keys_state_bytes(i), sizeof key);
        uint64_t age_ns = keys->clock_ns - key.added_ns;
        if (!session_is_key(key.id.session) || keys_find(keys, key.id) != NULL || key.position <= previous ||
            age_ns > age_ns_max || (key.code < 0 && key.code != LOCKSTEP_ESKIPPED))
            return LOCKSTEP_ECORRUPT;

        keys_put(keys, &key);
        previous = key.position;
        age_ns_max = age_ns;
    }

    return 0;
}

void keys_clear(struct keys *keys)
{
    while (keys_forget_oldest(keys, 0)) continue;
    keys->clock_ns = 0;
}
