/* SPDX-License-Identifier: Apache-2.0 */
/* shard_map.c - encodes, decodes and merges shard maps.
 *
 * Keys are hashed into a fixed number of buckets. A shard map lists the shards with their addresses, and gives the
 * owner of each bucket. A bucket's epoch grows whenever the bucket moves.
 *
 * There is no master copy: shards and clients each keep a map, and merge in the maps that they receive. Every merged
 * field has a rule for which value is newer, so receiving an outdated map never undoes a change. */
#include "proto/api/shard_map.h"

bool shard_endpoints_are_valid(const char *text, size_t bytes)
{
    for (size_t i = 0; i < bytes; i++)
        if (text[i] <= ' ' || text[i] > '~') return false;
    return bytes > 0 && bytes < SHARD_ENDPOINTS_BYTES;
}

bool shard_map_has(const struct shard_map *map, uint64_t number)
{
    /* The modulo maps REMOVED to UNKNOWN, so one comparison excludes both. */
    return number <= map->last && map->shards[number].status % SHARD_STATUS_REMOVED != SHARD_STATUS_UNKNOWN;
}

uint64_t shard_map_generation(const struct shard_map *map)
{
    uint64_t version = 0;
    for (uint32_t number = 1; number <= map->last; number++)
        if (map->shards[number].version > version) version = map->shards[number].version;
    return version / SHARD_VERSION_STEP;
}

bool shard_map_read(struct shard_map *map, const struct pb_shard_map *message)
{
    struct pb_list shards = message->shards, ranges = message->ranges;
    if (message->self > SHARDS_MAX || message->mode >= pb_shard_mode.count) return false;

    map->self = message->self;
    map->group = message->application;
    map->mode = message->mode;
    map->mark = message->mark;

    for (struct pb_shard_record shard; pb_next(&shards, &shard);) {
        if (shard.number == 0 || shard.number > SHARDS_MAX || shard.version == 0) return false;
        if (shard.status == SHARD_STATUS_UNKNOWN || shard.status >= pb_shard_status.count) return false;
        if (!shard_endpoints_are_valid(shard.endpoints.data, shard.endpoints.size)) return false;

        map->shards[shard.number] =
            (struct shard){shard.status, shard.returns, shard.last_position, shard.version, shard.cluster_id, ""};
        memcpy(map->shards[shard.number].endpoints, shard.endpoints.data, shard.endpoints.size);
        if (shard.number > map->last) map->last = shard.number;
    }

    for (struct pb_owned_range range; pb_next(&ranges, &range);) {
        if ((uint64_t)range.first + range.count > BUCKETS || range.shard > map->last ||
            map->shards[range.shard].status == SHARD_STATUS_UNKNOWN)
            return false;
        for (uint32_t i = 0; i < range.count; i++)
            map->owners[range.first + i] = (struct bucket_owner){range.epoch, range.shard};
    }
    return true;
}

struct pb_shard_record shard_map_record(const struct shard_map *map, uint32_t number)
{
    const struct shard *shard = &map->shards[number];
    return (struct pb_shard_record){number,
                                    (enum pb_shard_status)shard->status,
                                    shard->version,
                                    shard->cluster_id,
                                    slice_of(shard->endpoints),
                                    shard->last_position,
                                    shard->returns};
}

char *shard_map_write(char *to, const struct shard_map *map)
{
    /* Concatenated protobuf messages merge, so the lists can be written item by item. */
    to = pb_write(
        to, &(struct pb_shard_map){.self = map->self, .application = map->group, .mode = map->mode, .mark = map->mark});
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct pb_shard_record shard = shard_map_record(map, number);
        if (shard.status != SHARD_STATUS_UNKNOWN)
            to = pb_write(to, &(struct pb_shard_map){.shards = PB_ITEMS(&shard, 1)});
    }

    /* Adjacent buckets with the same owner and epoch form one range. */
    for (uint32_t first = 0, end; first < BUCKETS; first = end) {
        const struct bucket_owner *owner = &map->owners[first];
        end = first + 1;
        while (end < BUCKETS && memcmp(&map->owners[end], owner, sizeof *owner) == 0) end++;

        const struct pb_owned_range range = {first, end - first, (uint32_t)owner->shard, owner->epoch};
        if (range.shard != 0) to = pb_write(to, &(struct pb_shard_map){.ranges = PB_ITEMS(&range, 1)});
    }
    return to;
}

/* Whether the status in `one` supersedes that in `other`. A status normally only advances. Cancelling a removal
 * moves the status back and increments `returns`, so a higher count wins. A completed removal is final (SH16). */
static bool shard_status_is_later(const struct shard *one, const struct shard *other)
{
    if (one->status == SHARD_STATUS_REMOVED || other->status == SHARD_STATUS_REMOVED || one->returns == other->returns)
        return one->status > other->status;
    return one->returns > other->returns;
}

bool shard_map_merge(struct shard_map *map, const struct shard_map *news)
{
    bool is_newer = false;
    for (uint32_t number = 1; number <= news->last; number++) {
        struct shard *shard = &map->shards[number];
        const struct shard *other = &news->shards[number];

        /* The status, the last position and the address are merged independently. */
        const struct shard *later = shard_status_is_later(other, shard) ? other : shard;
        const uint64_t status = later->status, returns = later->returns;
        uint64_t last_position =
            other->last_position > shard->last_position ? other->last_position : shard->last_position;

        /* An operator and the shard may have recorded different endpoints under the same version. Break the tie by
         * the text, so that all maps converge. */
        bool replaces = other->version > shard->version ||
                        (other->version == shard->version && other->cluster_id == shard->cluster_id &&
                         strcmp(other->endpoints, shard->endpoints) > 0);
        is_newer |= later == other || last_position != shard->last_position || replaces;

        if (replaces) *shard = *other;
        shard->status = status;
        shard->returns = returns;
        shard->last_position = last_position;
    }

    if (news->mark > map->mark) map->mark = news->mark;
    if (news->last > map->last) map->last = news->last;

    /* For each bucket, the higher epoch wins. */
    for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) {
        const struct bucket_owner *other = &news->owners[bucket];
        if (other->shard == 0 || (map->owners[bucket].shard != 0 && other->epoch <= map->owners[bucket].epoch))
            continue;
        map->owners[bucket] = *other;
        is_newer = true;
    }
    return is_newer;
}
