/* SPDX-License-Identifier: Apache-2.0 */
/* shard_map.c - see shard_map.h. */
#include "base/shard_map.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "lockstep/errors.h"

enum { MAP_LINE_BYTES = SHARD_ENDPOINTS_BYTES + 128, REQUEST_KEY_BYTES = 256 };

const char *const shard_status_names[SHARD_STATUSES] = {"unknown", "active", "leaving", "removed"};
const char *const shard_mode_names[SHARD_MODES] = {"serving", "paused", "fenced"};

bool shard_endpoints_are_valid(const char *text, size_t bytes)
{
    for (size_t i = 0; i < bytes; i++)
        if (text[i] <= ' ' || text[i] > '~') return false;
    return bytes > 0 && bytes < SHARD_ENDPOINTS_BYTES;
}

/* Copy the first line, and return the bytes that it takes in the text. A line that is too long becomes empty. */
static size_t map_line_take(const char *text, size_t bytes, char ret[MAP_LINE_BYTES])
{
    const char *end = bytes > 0 ? memchr(text, '\n', bytes) : NULL;
    size_t count = end != NULL ? (size_t)(end - text) : bytes;
    snprintf(ret, MAP_LINE_BYTES, "%.*s", count < MAP_LINE_BYTES ? (int)count : 0, bytes > 0 ? text : "");
    return count + (end != NULL);
}

static unsigned map_name_find(const char *const *names, unsigned count, const char *name)
{
    unsigned i = 0;
    while (i < count && strcmp(names[i], name) != 0) i++;
    return i;
}

static bool map_read_self(struct shard_map *map, const char *line)
{
    char mode[16];
    if (sscanf(line, "self %4" SCNu32 " %16" SCNx64 " %15s", &map->self, &map->group, mode) != 3) return false;
    map->mode = map_name_find(shard_mode_names, SHARD_MODES, mode);
    return map->self <= SHARDS_MAX && map->mode < SHARD_MODES;
}

static bool map_read_shard(struct shard_map *map, const char *line)
{
    struct shard shard = {0};
    char status[16];
    uint32_t number;
    int at = 0;
    if (sscanf(line, "shard %4" SCNu32 " %15s %18" SCNu64 " %16" SCNx64 " %n", &number, status, &shard.version,
               &shard.cluster_id, &at) != 4)
        return false;
    shard.status = map_name_find(shard_status_names, SHARD_STATUSES, status);
    if (number == 0 || number > SHARDS_MAX || shard.status % SHARD_STATUSES == SHARD_UNKNOWN || shard.version == 0 ||
        !shard_endpoints_are_valid(line + at, strlen(line + at)))
        return false;
    strcpy(shard.endpoints, line + at);
    map->shards[number] = shard;
    if (number > map->last) map->last = number;
    return true;
}

static bool map_read_buckets(struct shard_map *map, const char *line)
{
    uint32_t first, last;
    struct bucket_owner owner;
    if (sscanf(line, "buckets %4" SCNu32 " %4" SCNu32 " %4" SCNu64 " %18" SCNu64, &first, &last, &owner.shard,
               &owner.epoch) != 4 ||
        last >= BUCKETS || owner.shard > map->last || map->shards[owner.shard].status == SHARD_UNKNOWN)
        return false;
    for (uint32_t bucket = first; bucket <= last; bucket++) map->owners[bucket] = owner;
    return true;
}

bool shard_map_read(struct shard_map *map, const void *text, size_t bytes)
{
    char line[MAP_LINE_BYTES];
    size_t at = map_line_take(text, bytes, line);
    bool is_sound = map_read_self(map, line);
    while (is_sound && at < bytes) {
        at += map_line_take((const char *)text + at, bytes - at, line);
        is_sound = map_read_shard(map, line) || map_read_buckets(map, line);
    }
    return is_sound;
}

void shard_map_print(const struct shard_map *map, struct buffer *to)
{
    buffer_print(to, "self %" PRIu32 " %016" PRIx64 " %s", map->self, map->group, shard_mode_names[map->mode]);
    for (uint32_t number = 1; number <= map->last; number++) {
        const struct shard *shard = &map->shards[number];
        if (shard->status != SHARD_UNKNOWN)
            buffer_print(to, "\nshard %" PRIu32 " %s %" PRIu64 " %016" PRIx64 " %s", number,
                         shard_status_names[shard->status], shard->version, shard->cluster_id, shard->endpoints);
    }
    for (uint32_t first = 0, end; first < BUCKETS; first = end) {
        const struct bucket_owner *owner = &map->owners[first];
        for (end = first + 1; end < BUCKETS && memcmp(&map->owners[end], owner, sizeof *owner) == 0;) end++;
        if (owner->shard != 0)
            buffer_print(to, "\nbuckets %" PRIu32 " %" PRIu32 " %" PRIu64 " %" PRIu64, first, end - 1, owner->shard,
                         owner->epoch);
    }
}

bool shard_map_merge(struct shard_map *map, const struct shard_map *news)
{
    bool is_newer = false;
    for (uint32_t number = 1; number <= news->last; number++) {
        struct shard *shard = &map->shards[number];
        const struct shard *other = &news->shards[number];
        uint64_t status = other->status > shard->status ? other->status : shard->status;
        is_newer |= status != shard->status || other->version > shard->version;
        if (other->version > shard->version) *shard = *other;
        shard->status = status;
    }
    if (news->last > map->last) map->last = news->last;
    for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) {
        const struct bucket_owner *other = &news->owners[bucket];
        if (other->shard == 0 || (map->owners[bucket].shard != 0 && other->epoch <= map->owners[bucket].epoch))
            continue;
        map->owners[bucket] = *other;
        is_newer = true;
    }
    return is_newer;
}

bool redirect_read(int32_t code, const void *reply, size_t bytes, struct redirect *ret)
{
    char line[MAP_LINE_BYTES];
    int at = 0;
    if (code != LOCKSTEP_MOVED) return false;
    size_t line_bytes = map_line_take(reply, bytes, line);
    if (sscanf(line, "shard %4" SCNu32 " at %1023s has %n", &ret->shard, ret->endpoints, &at) != 2 || at == 0)
        return false;
    if (sscanf(line + at, "bucket %4" SCNu32 " in epoch %18" SCNu64, &ret->bucket, &ret->epoch) != 2)
        ret->bucket = BUCKET_NONE;
    ret->is_moving = strstr(line + at, REDIRECT_IS_MOVING) != NULL;
    ret->query = (const char *)reply + line_bytes;
    ret->query_bytes = bytes - line_bytes;
    return ret->shard > 0 && ret->shard <= SHARDS_MAX && ret->bucket <= BUCKET_NONE;
}

/* --- requests. A wrong bucket costs only a redirect, so nothing is checked here. --- */

/* Find the word that begins at *at or after blanks, and return its end. */
static const char *request_word(const char **at, const char *end)
{
    while (*at < end && (unsigned char)**at <= ' ') ++*at;
    const char *after = *at;
    while (after < end && (unsigned char)*after > ' ' && *after != '{') after++;
    return after;
}

static uint32_t bucket_of_encoded_address(const char *at, const char *end)
{
    char plain[REQUEST_KEY_BYTES];
    size_t bytes = 0;
    for (uint8_t byte; at < end && bytes < sizeof plain; at++) {
        bool is_escape = *at == '%' && end - at > 2 && text_parse_hex(at + 1, 2, &byte);
        plain[bytes++] = is_escape ? (char)byte : *at;
        at += is_escape ? 2 : 0;
    }
    const char *slash = bytes > 0 ? memchr(plain, '/', bytes) : NULL;
    return slash != NULL ? bucket_of_key(slash + 1, (size_t)(plain + bytes - slash - 1)) : BUCKET_NONE;
}

/* A job's id ends with a '-' and the bucket. */
static uint32_t bucket_of_job_id(const char *at, const char *end)
{
    const char *dash = memrchr(at, '-', (size_t)(end - at));
    uint32_t bucket = 0;
    if (dash == NULL) return BUCKET_NONE;
    for (at = dash + 1; at < end && bucket < BUCKETS; at++) bucket = bucket * 10 + (uint8_t)(*at - '0');
    return bucket < BUCKETS ? bucket : BUCKET_NONE;
}

uint32_t bucket_of_request(const void *text, size_t bytes)
{
    static const struct {
        const char *name;
        uint32_t (*bucket_of)(const char *at, const char *end);
    } verbs[] = {{".show", bucket_of_encoded_address}, {".reply", bucket_of_encoded_address},
                 {".keep", bucket_of_job_id},          {".done", bucket_of_job_id},
                 {".fail", bucket_of_job_id},          {".retry", bucket_of_job_id},
                 {".discard", bucket_of_job_id}};
    if (bytes == 0) return BUCKET_NONE;
    const char *first = text, *end = first + bytes, *second = request_word(&first, end);
    size_t first_bytes = (size_t)(second - first);
    if (first_bytes == 0 || *first != '.') return bucket_of_encoded_address(first, second);
    end = request_word(&second, end);
    for (size_t i = 0; i < sizeof verbs / sizeof *verbs; i++)
        if (strlen(verbs[i].name) == first_bytes && memcmp(verbs[i].name, first, first_bytes) == 0)
            return verbs[i].bucket_of(second, end);
    return BUCKET_NONE;
}
