/* SPDX-License-Identifier: Apache-2.0 */
/* buckets.h - a shard's view of the buckets and of the other shards, and the checks that redirect or reject
 * requests.
 * Unless noted otherwise, these functions require a sharded cluster (e->shards != NULL). */
#ifndef LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_BUCKETS_H
#define LOCKSTEP_EXTENSIONS_ENTITIES_RUNTIME_STORE_BUCKETS_H

#include "proto/api/shard_map.h"
#include "extensions/entities/runtime/store/store.h"

/* A shard's record of a bucket, which is a system row (SH2). */
struct bucket {
    uint64_t epoch;                  /* the last that this shard has given, taken, declined or begun to receive */
    struct bucket_owner hint;        /* the best known owner, for redirects */
    uint64_t time_ns;                /* of the last change of `state` */
    uint64_t cursor;                 /* while packing: the next row of a list */
    uint64_t bytes, sum, layouts;    /* of the chunks: their size, their hash, and types_hash() of their writer */
    uint32_t chunk_first, chunk_end; /* the chunks that exist */
    uint16_t peer;                   /* the other shard of the last move; 0 = none */
    uint16_t is_pinned;              /* a rebalance leaves the bucket here */
    /* enum pb_bucket_state, in which a bucket that is deleted is PACKING without a peer. Ticks delete the chunks of
     * a bucket that is AWAY. */
    uint8_t state;
    uint8_t stage, decline;
    uint8_t is_held; /* SH9: an operator has assigned the bucket, and has not yet released the shard */
};

enum { LOAD_KEYS = 64 };

/* A copy of the system rows of buckets and shards. */
struct shards {
    struct bucket buckets[BUCKETS];
    bool is_published;   /* by entities_publish_shards(), since the last change */
    bool delays_all;     /* for an author's tests */
    uint32_t busy_count; /* of the buckets with work for moves_step() */

    /* A sample of the turns, which is not part of the state. Source: Misra and Gries, "Finding repeated elements"
     * (1982). */
    struct load {
        uint64_t random, halved_ns, samples;
        struct busy_key {
            uint64_t samples; /* at least; 0 = the slot is free */
            struct address address;
        } keys[LOAD_KEYS];
    } load;

    struct shard_map map;
};

/* Sample one in 16 turns, to find the busiest partition keys. */
void load_sample(struct entities *e, const struct address *address);

/* Add the busiest partition keys to a reply that is a ShardState. */
void load_describe(struct entities *e);

/* The system row for the newest request that has come from another shard (SH9). */
struct seen {
    uint64_t cluster_id, position, time_ns;
};

/* Whether this shard was restored or left out of the group, and must not serve until it rejoins (SH9). False in an
 * unsharded cluster. */
static inline bool shards_are_fenced(const struct entities *e)
{
    return e->shards != NULL && e->cluster_id != e->metadata.shard.cluster_id;
}

/* Whether the entities of this bucket may take turns here. Always true in an unsharded cluster. */
static inline bool bucket_is_served(const struct entities *e, uint32_t number)
{
    if (e->shards == NULL) return true;
    const struct bucket *bucket = &e->shards->buckets[number];
    return bucket->state == BUCKET_STATE_SERVED && !bucket->is_held && !shards_are_fenced(e);
}

/* Write the rejection for a bucket that is not served: LOCKSTEP_MOVED with the hint, or LOCKSTEP_FENCED. */
int32_t shards_refuse_bucket(struct entities *e, uint32_t number);

/* Reject the request unless this shard serves the bucket (SH2). Also works in an unsharded cluster. */
int32_t bucket_check_served(struct entities *e, uint32_t number);

static inline int32_t address_check_served(struct entities *e, const struct address *address)
{
    return e->shards != NULL ? bucket_check_served(e, address_bucket(address)) : 0;
}

/* The end of the bucket's last outage (M8). A move counts as an outage, because nobody could renew a lease
 * meanwhile. Also works in an unsharded cluster. */
static inline uint64_t bucket_resumed_ns(const struct entities *e, uint32_t number)
{
    uint64_t arrived_ns = e->shards != NULL ? e->shards->buckets[number].time_ns : 0;
    return arrived_ns > e->resumed_ns && arrived_ns <= e->time_ns ? arrived_ns : e->resumed_ns;
}

/* bucket_remember() updates only the cached record; bucket_store() also writes the system row. */
void bucket_remember(struct shards *shards, uint32_t number, const struct bucket *bucket);
void bucket_store(struct entities *e, uint32_t number, const struct bucket *bucket);
uint32_t shards_first_busy(const struct entities *e);

/* Take this hint if its epoch is higher, and its shard is known. */
void shards_hint(struct entities *e, uint32_t number, struct bucket_owner owner);
const struct shard *shards_find(const struct entities *e, uint64_t number); /* NULL = not known */
void shards_wake_relay(struct entities *e);

/* Wrap the reply so far into a RelayStep, as the request that the relay carries to the other shard. */
int32_t shards_reply_step(struct entities *e, enum pb_kind kind);

/* Call this before a command changes anything for a request with this mark (SH10). */
void shards_raise_mark(struct entities *e, uint64_t mark);

/* The origin of the requests that this shard writes; and the check of another shard's command, which also records
 * its origin. */
struct pb_origin shards_origin(const struct entities *e);
int32_t shards_check_origin(struct entities *e, struct pb_origin origin);

/* These checks also work in an unsharded cluster. Each comment says when the check rejects the request. */
int32_t shards_check_fence(struct entities *e);                        /* the shard is fenced */
int32_t shards_check_dead_letter(struct entities *e, uint64_t number); /* another shard has the dead letter */
int32_t shards_check_member(struct entities *e);                       /* the cluster is not a shard */
int32_t shards_check_running(struct entities *e);                      /* not a shard, fenced, or rejoining */
int32_t shards_refuse_fenced(struct entities *e);

#endif
