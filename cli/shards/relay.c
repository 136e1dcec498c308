/* SPDX-License-Identifier: Apache-2.0 */
/* relay.c - see relay.h. Owns: the slots, with their texts.
 *
 * The *poller* asks the home shard for tasks. A task runs in a *slot*, of which each other shard has its own, so a shard that does not
 * answer delays no other shard. A task goes back and forth, and each reply is the request for the other side:
 *
 *              home        other shard   home
 *   messages   .outbox  ─> .deliver   ─> .confirm
 *   a bucket   .chunk   ─> .import    ─> .chunk again, or .settle
 *   the map    .gossip  ─> .news      ─> .learn
 *
 * The reply "done" ends a task that has made progress. After any other end the slot pauses. */
#include "cli/shards/relay.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"

#define MS_NS UINT64_C(1000000)

enum {
    POLLER = 0,         /* the slot; no shard has the number 0 */
    POLLER_BUSY_MS = 5, /* no event comes while the outbox is not empty */
    GOSSIP_MS = 2000,
    PAUSE_MS_MAX = 64,
    START_STEP = 648047, /* about 0.618 of all pairs of buckets, and odd, so that the starts spread evenly */
};

enum slot_kind { SLOT_MESSAGES, SLOT_MAP, SLOT_BUCKET, SLOT_KINDS, SHARD_SLOTS = SLOT_BUCKET + MOVES_AT_ONCE };
static const char *const slot_first_verbs[SLOT_KINDS] = {".outbox ", ".gossip", ".chunk "};

struct slot {
    enum { SLOT_IDLE, SLOT_READY, SLOT_SENT } state;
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
    uint32_t slot_count; /* that were ever used */
    uint64_t poller_ns, gossip_ns, turn, start;
    struct slot slots[RELAY_SLOTS];
};

struct relay *relay_open(void)
{
    struct relay *relay = calloc(1, sizeof *relay);
    if (relay != NULL) relay->slot_count = 1;
    return relay;
}

void relay_close(struct relay *relay)
{
    for (uint32_t i = 0; relay != NULL && i < relay->slot_count; i++) {
        buffer_close(&relay->slots[i].request);
        buffer_close(&relay->slots[i].batch);
        free(relay->slots[i].endpoints);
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

/* --- slots --- */

static bool slot_asks(const struct slot *slot, const char *start)
{
    return relay_text_begins(buffer_bytes(&slot->request), buffer_count(&slot->request), start);
}

/* The slot's next request begins with these bytes. */
static void slot_prepare(struct slot *slot, bool is_at_home, const void *text, size_t bytes)
{
    if (slot->request.limit_bytes == 0) buffer_open(&slot->request, LOCKSTEP_MESSAGE_BYTES_MAX);
    buffer_clear(&slot->request);
    buffer_append(&slot->request, text, bytes);
    slot->is_at_home = is_at_home;
    slot->state = SLOT_READY;
}

static void slot_end_task(struct relay *relay, struct slot *slot, bool has_progressed, uint64_t now_ns)
{
    slot->state = SLOT_IDLE;
    slot->pause_ms = has_progressed ? 0 : MIN(2 * slot->pause_ms + 1, (uint32_t)PAUSE_MS_MAX);
    slot->idle_until_ns = now_ns + slot->pause_ms * MS_NS;
    buffer_close(&slot->batch);
    relay->is_woken |= has_progressed;
}

/* Returns false if the batch has no further message. */
static bool slot_deliver_next(struct slot *slot)
{
    if (slot->next_at >= buffer_count(&slot->batch)) return false;
    const uint8_t *batch = buffer_bytes(&slot->batch), *line = batch + slot->next_at; /* begins with the newline */
    size_t bytes = 1 + relay_line_bytes(line + 1, buffer_count(&slot->batch) - slot->next_at - 1);
    slot_prepare(slot, false, batch, slot->head_bytes);
    lk_assert(line[0] == '\n' && slot->head_bytes <= slot->next_at);
    buffer_append(&slot->request, line, bytes);
    slot->next_at += bytes;
    return true;
}

/* Send the same command as VERB-broken, with so many of its bytes. */
static void slot_mark_broken(struct slot *slot, const char *verb, size_t bytes)
{
    struct buffer old = slot->request;
    slot->request = (struct buffer){0};
    slot_prepare(slot, false, verb, strlen(verb));
    buffer_print(&slot->request, "-broken");
    buffer_append(&slot->request, buffer_bytes(&old) + strlen(verb), bytes - strlen(verb));
    buffer_close(&old);
}

/* SH5: the other shard cannot apply the slot's command. Returns false if there is no smaller command to try. */
static bool slot_try_less(struct slot *slot, bool is_too_big)
{
    const size_t bytes = buffer_count(&slot->request),
                 head_bytes = relay_line_bytes(buffer_bytes(&slot->request), bytes);
    if (slot_asks(slot, ".import ")) {
        slot_mark_broken(slot, ".import", head_bytes);
    } else if (slot_asks(slot, ".deliver ") && buffer_count(&slot->batch) == 0) {
        slot->batch = slot->request;
        slot->request = (struct buffer){0};
        slot->head_bytes = slot->next_at = head_bytes;
        return slot_deliver_next(slot);
    } else if (slot_asks(slot, ".deliver ") && !is_too_big) {
        slot_mark_broken(slot, ".deliver", bytes);
    } else {
        return false;
    }
    return true;
}

static void slot_answered(struct relay *relay, struct slot *slot, const struct lockstep_result *result, uint64_t now_ns)
{
    bool is_refused = result->error == LOCKSTEP_ESKIPPED || result->error == LOCKSTEP_EQUARANTINED;
    if (is_refused || result->error == LOCKSTEP_ETOOBIG) {
        if (!slot_try_less(slot, !is_refused)) slot_end_task(relay, slot, false, now_ns);
    } else if (result->error != 0 || result->code != 0) {
        slot_end_task(relay, slot, false, now_ns);
    } else if (relay_text_begins(result->reply, result->reply_bytes, ".")) {
        slot_prepare(slot, !slot->is_at_home, result->reply, result->reply_bytes);
    } else if (!slot_deliver_next(slot)) {
        slot_end_task(relay, slot, result->reply_bytes > 0, now_ns);
    }
}

/* --- the poller --- */

/* line  "SHARD ENDPOINTS QUERY". Returns false if the task is gossip, or cannot be read. */
static bool poller_begin_task(struct relay *relay, const uint8_t *line, size_t bytes, uint64_t now_ns)
{
    char text[SHARD_ENDPOINTS_BYTES + 128], endpoints[SHARD_ENDPOINTS_BYTES];
    uint32_t shard, kind = 0;
    int at = 0;
    snprintf(text, sizeof text, "%.*s", (int)MIN(bytes, sizeof text), (const char *)line);
    if (sscanf(text, "%4" SCNu32 " %1023s %n", &shard, endpoints, &at) != 2 || shard == 0 || shard > SHARDS_MAX)
        return false;
    while (kind < SLOT_KINDS && !relay_text_begins(text + at, strlen(text + at), slot_first_verbs[kind])) kind++;
    if (kind == SLOT_KINDS) return false;
    uint32_t number = shard * SHARD_SLOTS + kind;
    if (kind == SLOT_BUCKET)
        number += (uint32_t)(strtoul(text + at + strlen(slot_first_verbs[kind]), NULL, 10) % MOVES_AT_ONCE);
    lk_assert(number != POLLER && number < RELAY_SLOTS);
    struct slot *slot = &relay->slots[number];
    relay->slot_count = MAX(relay->slot_count, number + 1);
    if (slot->state == SLOT_IDLE && now_ns >= slot->idle_until_ns) {
        free(slot->endpoints);
        slot->endpoints = strdup(endpoints);
        if (slot->endpoints != NULL) slot_prepare(slot, true, text + at, strlen(text + at));
        relay->start = (relay->start + START_STEP) % (BUCKETS * BUCKETS);
        if (slot->endpoints != NULL && kind == SLOT_MESSAGES) buffer_print(&slot->request, " %" PRIu64, relay->start);
    }
    return kind != SLOT_MAP;
}

static void poller_answered(struct relay *relay, const struct lockstep_result *result, uint64_t now_ns)
{
    bool has_failed = result->error != 0 || result->code != 0, has_work = false;
    for (size_t at = 0, bytes; !has_failed && at < result->reply_bytes; at += bytes + 1) {
        bytes = relay_line_bytes(result->reply + at, result->reply_bytes - at);
        has_work |= poller_begin_task(relay, result->reply + at, bytes, now_ns);
    }
    relay->slots[POLLER].state = SLOT_IDLE;
    relay->poller_ns = now_ns + (has_work ? POLLER_BUSY_MS : result->error != 0 ? PAUSE_MS_MAX : GOSSIP_MS) * MS_NS;
}

static void poller_ask(struct relay *relay, uint64_t now_ns)
{
    struct slot *poller = &relay->slots[POLLER];
    slot_prepare(poller, true, ".tasks", strlen(".tasks"));
    relay->is_woken = false;
    if (now_ns < relay->gossip_ns) return;
    relay->gossip_ns = now_ns + GOSSIP_MS * MS_NS;
    buffer_print(&poller->request, " %" PRIu64, ++relay->turn);
}

/* --- the functions of relay.h --- */

bool relay_next(struct relay *relay, uint64_t now_ns, struct relay_request *ret)
{
    static const char *const queries[] = {".tasks", ".outbox ", ".chunk ", ".gossip", ".news\n"};
    if (relay_due_ns(relay) <= now_ns) poller_ask(relay, now_ns);
    for (uint32_t number = 0; number < relay->slot_count; number++) {
        struct slot *slot = &relay->slots[number];
        if (slot->state == SLOT_READY && slot->request.incomplete)
            relay_answered(relay, number, &(struct lockstep_result){.error = LOCKSTEP_ENOMEM}, now_ns);
        if (slot->state != SLOT_READY) continue;
        slot->state = SLOT_SENT;
        *ret = (struct relay_request){.slot = number,
                                      .shard = slot->is_at_home ? 0 : number / SHARD_SLOTS,
                                      .endpoints = slot->is_at_home ? NULL : slot->endpoints,
                                      .text = buffer_bytes(&slot->request),
                                      .bytes = buffer_count(&slot->request)};
        for (size_t i = 0; i < sizeof queries / sizeof *queries; i++) ret->is_query |= slot_asks(slot, queries[i]);
        return true;
    }
    return false;
}

void relay_answered(struct relay *relay, uint32_t slot, const struct lockstep_result *result, uint64_t now_ns)
{
    lk_assert(slot < relay->slot_count && relay->slots[slot].state != SLOT_IDLE);
    if (slot == POLLER)
        poller_answered(relay, result, now_ns);
    else
        slot_answered(relay, &relay->slots[slot], result, now_ns);
}

void relay_wake(struct relay *relay)
{
    relay->is_woken = true;
}

uint64_t relay_due_ns(const struct relay *relay)
{
    if (relay->slots[POLLER].state != SLOT_IDLE) return UINT64_MAX;
    return relay->is_woken ? 0 : relay->poller_ns;
}
