/* SPDX-License-Identifier: Apache-2.0 */
/* shard_map.h - the shards of an application and the owner of each bucket, as far as somebody knows; and the texts in which
 * machines tell that. A map is only a hint (SH2). Pure functions; any thread.
 *
 *     self 2 00c0ffee00c0ffee serving                             the shard that wrote the text, the group, its mode
 *     shard 1 active 1 00c0ffee00c0ffee 10.0.0.1:7401,10.0.0.2:7401     status, version, cluster id, endpoints
 *     buckets 0 511 1 0                                           the first and the last bucket, their owner and epoch
 *
 * A cluster that is no shard writes the single line "self 0 0000000000000000 serving". */
#ifndef LOCKSTEP_BASE_SHARD_MAP_H
#define LOCKSTEP_BASE_SHARD_MAP_H

#include "base/bucket.h"
#include "base/buffer.h"

enum { MOVES_AT_ONCE = 16 }; /* between two shards; of buckets whose numbers differ modulo this number */
enum { SHARDS_MAX = 1000, SHARD_ENDPOINTS_BYTES = 1024 /* with the final zero */ };

/* Each shard counts its dead letters from a number of its own, so an id names its shard. */
#define DEAD_LETTERS_OF_A_SHARD UINT64_C(1000000000000)

/* A status only rises. A leaving shard gets no further buckets. */
enum shard_status { SHARD_UNKNOWN, SHARD_ACTIVE, SHARD_LEAVING, SHARD_REMOVED, SHARD_STATUSES };
enum shard_mode { SHARD_SERVING, SHARD_PAUSED, SHARD_FENCED, SHARD_MODES };
extern const char *const shard_status_names[SHARD_STATUSES], *const shard_mode_names[SHARD_MODES];

struct shard {
    uint64_t status;  /* enum shard_status */
    uint64_t version; /* of the next two members; a higher version replaces a lower one */
    uint64_t cluster_id;
    char endpoints[SHARD_ENDPOINTS_BYTES]; /* HOST:PORT, with commas */
};

struct bucket_owner {
    uint64_t epoch;
    uint64_t shard; /* 0 = not known */
};

/* All zero = nothing is known. About 1 MiB, of which only the shards up to `last` are touched. */
struct shard_map {
    uint64_t group; /* the first cluster id of shard 1 */
    uint32_t self, last;
    enum shard_mode mode;
    struct bucket_owner owners[BUCKETS];
    struct shard shards[SHARDS_MAX + 1]; /* by number, from 1 */
};

/* Read a text into a map that is all zero. false = the text is no map; `map` then has a part of the text. */
bool shard_map_read(struct shard_map *map, const void *text, size_t bytes);
void shard_map_print(const struct shard_map *map, struct buffer *to);
/* Take over all that is newer in `news`, a map of the same group. Returns whether anything was newer. */
bool shard_map_merge(struct shard_map *map, const struct shard_map *news);
/* Whether the text may be the endpoints of a shard. */
bool shard_endpoints_are_valid(const char *text, size_t bytes);

/* The reply of a refusal LOCKSTEP_MOVED: "shard 2 at ENDPOINTS has bucket 17 in epoch 3", or other words after "has". */
#define REDIRECT_IS_MOVING ", once its move has ended"
struct redirect {
    bool is_moving; /* the refusing shard is still giving or taking the bucket */
    uint32_t shard;
    uint32_t bucket; /* BUCKET_NONE = the reply names none */
    uint64_t epoch;
    char endpoints[SHARD_ENDPOINTS_BYTES];
    const char *query; /* the reply after its first line: a query to send in place of the refused one */
    size_t query_bytes;
};
/* false = this answer is no such refusal. */
bool redirect_read(int32_t code, const void *reply, size_t bytes, struct redirect *ret);

/* The bucket that a command or a query for entities is about; BUCKET_NONE = none, or several. */
uint32_t bucket_of_request(const void *text, size_t bytes);

#endif
