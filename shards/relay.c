/* SPDX-License-Identifier: Apache-2.0 */
/* relay.c - see relay.h. Owns: the lanes, with their texts.
 *
 * The *scout* asks the home shard for tasks. A task runs in a *lane*, of which each other shard has its own, so a shard that does not
 * answer delays no other shard. A task goes back and forth, and each reply is the request for the other side:
 *
 *              home        other shard   home
 *   messages   .outbox  ─> .deliver   ─> .confirm
 *   a bucket   .chunk   ─> .import    ─> .chunk again, or .settle
 *   the map    .gossip  ─> .news      ─> .learn
 *
 * The reply "done" ends a task that has made progress. After any other end the lane pauses. */
#include "shards/relay.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define MS_NS UINT64_C(1000000)

enum {
    SCOUT = 0,         /* the lane; no shard has the number 0 */
    SCOUT_BUSY_MS = 5, /* no event comes while the outbox is not empty */
    GOSSIP_MS = 2000,
    PAUSE_MS_MAX = 64,
    START_STEP = 648047, /* about 0.618 of all pairs of buckets, and odd, so that the starts spread evenly */
};

enum lane_kind { LANE_MESSAGES, LANE_MAP, LANE_BUCKET, LANE_KINDS, SHARD_LANES = LANE_BUCKET + MOVES_AT_ONCE };
static const char *const lane_first_verbs[LANE_KINDS] = {".outbox ", ".gossip", ".chunk "};

struct lane {
    enum { LANE_IDLE, LANE_READY, LANE_SENT } state;
    bool is_at_home;
    uint32_t pause_ms;
    uint64_t idle_until_ns;
    char *endpoints;       /* from malloc */
    struct buffer request; /* the next one, or the one that was sent */
    /* A batch that broke the machine: its first line, and the messages that are still to be delivered one by one. */
    struct buffer batch;
    size_t head_bytes, next_at;
};

struct relay {
    bool is_woken;
    uint32_t lane_count; /* that were ever used */
    uint64_t scout_ns, gossip_ns, turn, start;
    struct lane lanes[RELAY_LANES];
};

struct relay *relay_open(void)
{
    struct relay *relay = calloc(1, sizeof *relay);
    if (relay != NULL) relay->lane_count = 1;
    return relay;
}

void relay_close(struct relay *relay)
{
    for (uint32_t i = 0; relay != NULL && i < relay->lane_count; i++) {
        buffer_close(&relay->lanes[i].request);
        buffer_close(&relay->lanes[i].batch);
        free(relay->lanes[i].endpoints);
    }
    free(relay);
}

static bool relay_text_begins(const void *text, size_t bytes, const char *start)
{
    return bytes >= strlen(start) && memcmp(text, start, strlen(start)) == 0;
}

/* The bytes before the first newline, or all bytes. */
static size_t relay_line_bytes(const uint8_t *text, size_t bytes)
{
    const uint8_t *end = bytes > 0 ? memchr(text, '\n', bytes) : NULL;
    return end != NULL ? (size_t)(end - text) : bytes;
}

/* --- lanes --- */

static bool lane_asks(const struct lane *lane, const char *start)
{
    return relay_text_begins(buffer_bytes(&lane->request), buffer_count(&lane->request), start);
}

/* The lane's next request begins with these bytes. */
static void lane_prepare(struct lane *lane, bool is_at_home, const void *text, size_t bytes)
{
    if (lane->request.limit_bytes == 0) buffer_open(&lane->request, LOCKSTEP_MESSAGE_BYTES_MAX);
    buffer_clear(&lane->request);
    buffer_append(&lane->request, text, bytes);
    lane->is_at_home = is_at_home;
    lane->state = LANE_READY;
}

static void lane_end_task(struct relay *relay, struct lane *lane, bool has_progressed, uint64_t now_ns)
{
    lane->state = LANE_IDLE;
    lane->pause_ms = has_progressed ? 0 : MIN(2 * lane->pause_ms + 1, (uint32_t)PAUSE_MS_MAX);
    lane->idle_until_ns = now_ns + lane->pause_ms * MS_NS;
    buffer_close(&lane->batch);
    relay->is_woken |= has_progressed;
}

/* Returns false if the batch has no further message. */
static bool lane_deliver_next(struct lane *lane)
{
    if (lane->next_at >= buffer_count(&lane->batch)) return false;
    const uint8_t *batch = buffer_bytes(&lane->batch), *line = batch + lane->next_at; /* begins with the newline */
    size_t bytes = 1 + relay_line_bytes(line + 1, buffer_count(&lane->batch) - lane->next_at - 1);
    lane_prepare(lane, false, batch, lane->head_bytes);
    buffer_append(&lane->request, line, bytes);
    lane->next_at += bytes;
    return true;
}

/* Send the same command as VERB-broken, with so many of its bytes. */
static void lane_mark_broken(struct lane *lane, const char *verb, size_t bytes)
{
    struct buffer old = lane->request;
    lane->request = (struct buffer){0};
    lane_prepare(lane, false, verb, strlen(verb));
    buffer_print(&lane->request, "-broken");
    buffer_append(&lane->request, buffer_bytes(&old) + strlen(verb), bytes - strlen(verb));
    buffer_close(&old);
}

/* SH5: the other shard cannot apply the lane's command. Returns false if there is no smaller command to try. */
static bool lane_try_less(struct lane *lane, bool is_too_big)
{
    const size_t bytes = buffer_count(&lane->request),
                 head_bytes = relay_line_bytes(buffer_bytes(&lane->request), bytes);
    if (lane_asks(lane, ".import ")) {
        lane_mark_broken(lane, ".import", head_bytes);
    } else if (lane_asks(lane, ".deliver ") && buffer_count(&lane->batch) == 0) {
        lane->batch = lane->request;
        lane->request = (struct buffer){0};
        lane->head_bytes = lane->next_at = head_bytes;
        return lane_deliver_next(lane);
    } else if (lane_asks(lane, ".deliver ") && !is_too_big) {
        lane_mark_broken(lane, ".deliver", bytes);
    } else {
        return false;
    }
    return true;
}

static void lane_answered(struct relay *relay, struct lane *lane, const struct lockstep_result *result, uint64_t now_ns)
{
    bool is_refused = result->error == LOCKSTEP_ESKIPPED || result->error == LOCKSTEP_EQUARANTINED;
    if (is_refused || result->error == LOCKSTEP_ETOOBIG) {
        if (!lane_try_less(lane, !is_refused)) lane_end_task(relay, lane, false, now_ns);
    } else if (result->error != 0 || result->code != 0) {
        lane_end_task(relay, lane, false, now_ns);
    } else if (relay_text_begins(result->reply, result->reply_bytes, ".")) {
        lane_prepare(lane, !lane->is_at_home, result->reply, result->reply_bytes);
    } else if (!lane_deliver_next(lane)) {
        lane_end_task(relay, lane, result->reply_bytes > 0, now_ns);
    }
}

/* --- the scout --- */

/* line  "SHARD ENDPOINTS QUERY". Returns false if the task is gossip, or cannot be read. */
static bool scout_begin_task(struct relay *relay, const uint8_t *line, size_t bytes, uint64_t now_ns)
{
    char text[SHARD_ENDPOINTS_BYTES + 128], endpoints[SHARD_ENDPOINTS_BYTES];
    uint32_t shard, kind = 0;
    int at = 0;
    snprintf(text, sizeof text, "%.*s", (int)MIN(bytes, sizeof text), (const char *)line);
    if (sscanf(text, "%4" SCNu32 " %1023s %n", &shard, endpoints, &at) != 2 || shard == 0 || shard > SHARDS_MAX)
        return false;
    while (kind < LANE_KINDS && !relay_text_begins(text + at, strlen(text + at), lane_first_verbs[kind])) kind++;
    if (kind == LANE_KINDS) return false;
    uint32_t number = shard * SHARD_LANES + kind;
    if (kind == LANE_BUCKET)
        number += (uint32_t)(strtoul(text + at + strlen(lane_first_verbs[kind]), NULL, 10) % MOVES_AT_ONCE);
    struct lane *lane = &relay->lanes[number];
    relay->lane_count = MAX(relay->lane_count, number + 1);
    if (lane->state == LANE_IDLE && now_ns >= lane->idle_until_ns) {
        free(lane->endpoints);
        lane->endpoints = strdup(endpoints);
        if (lane->endpoints != NULL) lane_prepare(lane, true, text + at, strlen(text + at));
        relay->start = (relay->start + START_STEP) % (BUCKETS * BUCKETS);
        if (lane->endpoints != NULL && kind == LANE_MESSAGES) buffer_print(&lane->request, " %" PRIu64, relay->start);
    }
    return kind != LANE_MAP;
}

static void scout_answered(struct relay *relay, const struct lockstep_result *result, uint64_t now_ns)
{
    bool has_failed = result->error != 0 || result->code != 0, has_work = false;
    for (size_t at = 0, bytes; !has_failed && at < result->reply_bytes; at += bytes + 1) {
        bytes = relay_line_bytes(result->reply + at, result->reply_bytes - at);
        has_work |= scout_begin_task(relay, result->reply + at, bytes, now_ns);
    }
    relay->lanes[SCOUT].state = LANE_IDLE;
    relay->scout_ns = now_ns + (has_work ? SCOUT_BUSY_MS : result->error != 0 ? PAUSE_MS_MAX : GOSSIP_MS) * MS_NS;
}

static void scout_ask(struct relay *relay, uint64_t now_ns)
{
    struct lane *scout = &relay->lanes[SCOUT];
    lane_prepare(scout, true, ".tasks", strlen(".tasks"));
    relay->is_woken = false;
    if (now_ns < relay->gossip_ns) return;
    relay->gossip_ns = now_ns + GOSSIP_MS * MS_NS;
    buffer_print(&scout->request, " %" PRIu64, ++relay->turn);
}

/* --- the functions of relay.h --- */

bool relay_next(struct relay *relay, uint64_t now_ns, struct relay_request *ret)
{
    static const char *const queries[] = {".tasks", ".outbox ", ".chunk ", ".gossip", ".news\n"};
    if (relay_due_ns(relay) <= now_ns) scout_ask(relay, now_ns);
    for (uint32_t number = 0; number < relay->lane_count; number++) {
        struct lane *lane = &relay->lanes[number];
        if (lane->state == LANE_READY && lane->request.incomplete)
            relay_answered(relay, number, &(struct lockstep_result){.error = LOCKSTEP_ENOMEM}, now_ns);
        if (lane->state != LANE_READY) continue;
        lane->state = LANE_SENT;
        *ret = (struct relay_request){.lane = number,
                                      .shard = lane->is_at_home ? 0 : number / SHARD_LANES,
                                      .endpoints = lane->is_at_home ? NULL : lane->endpoints,
                                      .text = buffer_bytes(&lane->request),
                                      .bytes = buffer_count(&lane->request)};
        for (size_t i = 0; i < sizeof queries / sizeof *queries; i++) ret->is_query |= lane_asks(lane, queries[i]);
        return true;
    }
    return false;
}

void relay_answered(struct relay *relay, uint32_t lane, const struct lockstep_result *result, uint64_t now_ns)
{
    if (lane == SCOUT)
        scout_answered(relay, result, now_ns);
    else
        lane_answered(relay, &relay->lanes[lane], result, now_ns);
}

void relay_wake(struct relay *relay)
{
    relay->is_woken = true;
}

uint64_t relay_due_ns(const struct relay *relay)
{
    if (relay->lanes[SCOUT].state != LANE_IDLE) return UINT64_MAX;
    return relay->is_woken ? 0 : relay->scout_ns;
}
