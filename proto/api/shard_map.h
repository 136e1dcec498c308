/* SPDX-License-Identifier: Apache-2.0 */
/* shard_map.h - the decoded ShardMap message: an application's shards, and the owner of each bucket.
 * A map may be stale, and is only a hint (SH2). Pure functions; any thread. */
#ifndef LOCKSTEP_PROTO_API_SHARD_MAP_H
#define LOCKSTEP_PROTO_API_SHARD_MAP_H

#include "base/bucket.h"
#include "proto/api/pb.h"

enum { MOVES_AT_ONCE = 16 }; /* between two shards; of buckets whose numbers differ modulo this number */
enum { SHARDS_MAX = 1000, SHARD_ENDPOINTS_BYTES = 1024 /* with the final zero */ };
enum { SHARD_MAP_BYTES_MAX = SHARDS_MAX * (SHARD_ENDPOINTS_BYTES + 72) + BUCKETS * 32 }; /* encoded */

/* Each shard counts its dead letters from a number of its own, so an id names its shard. */
#define DEAD_LETTERS_OF_A_SHARD UINT64_C(1000000000000)

struct shard {
    uint64_t status;        /* enum pb_shard_status */
    uint64_t returns;       /* how often a removal was cancelled (SH16) */
    uint64_t last_position; /* of a removed shard: no later command has an event of an entity. 0 = unknown */
    uint64_t version;       /* of the next two members; a higher version replaces a lower one */
    uint64_t cluster_id;
    char endpoints[SHARD_ENDPOINTS_BYTES]; /* HOST:PORT, with commas */
};

/* What is stored in place of a shard's cluster id to fence the shard. It matches none of that shard's requests. */
static inline uint64_t shard_fenced_cluster_id(uint64_t cluster_id)
{
    return ~cluster_id;
}

struct bucket_owner {
    uint64_t epoch;
    uint64_t shard; /* 0 = not known */
};

/* All zero = nothing is known. About 1 MiB, of which only the shards up to `last` are touched. */
struct shard_map {
    uint64_t group; /* the application's id: the first cluster id of shard 1 */
    uint64_t mark;  /* the highest known backup mark (SH10) */
    uint32_t self, last;
    enum pb_shard_mode mode;
    struct bucket_owner owners[BUCKETS];
    struct shard shards[SHARDS_MAX + 1]; /* by number, from 1 */
};

/* Read a message into a map that is all zero. false = the message is no valid map; `map` then has a part of the
 * message. */
bool shard_map_read(struct shard_map *map, const struct pb_shard_map *message);

/* Encode a ShardMap, of at most SHARD_MAP_BYTES_MAX. Returns its end. */
char *shard_map_write(char *to, const struct shard_map *map);

/* The record of a shard, which points into the map. */
struct pb_shard_record shard_map_record(const struct shard_map *map, uint32_t number);

/* Merge newer information from `news`, a map of the same application. Returns whether anything but the mark was
 * newer. */
bool shard_map_merge(struct shard_map *map, const struct shard_map *news);

/* A rejoin gives each new cluster id a version that is a multiple of this step, and higher than in all earlier
 * rejoins (SH17). The map's *generation* is its highest version, divided by the step. */
#define SHARD_VERSION_STEP (UINT64_C(1) << 20)
uint64_t shard_map_generation(const struct shard_map *map);

/* Whether the map knows a shard with this number that is not removed. */
bool shard_map_has(const struct shard_map *map, uint64_t number);

/* Whether the text may be the endpoints of a shard. */
bool shard_endpoints_are_valid(const char *text, size_t bytes);

#endif
