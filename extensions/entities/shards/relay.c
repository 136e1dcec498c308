/* SPDX-License-Identifier: Apache-2.0 */
/* relay.c - see relay.h. Owns: the slots, with their requests.
 *
 * The *poller* asks the home shard for tasks. A task runs in a *slot*, of which each other shard has its own, so a
 * shard that does not answer delays no other shard. A task goes back and forth, and each RelayStep has the next
 * request; shards.proto shows the sequences. After a task without progress, its slot pauses.
 *
 * A state machine cannot do I/O, so a shard only stores its outgoing messages in an outbox. To deliver them, a slot
 * sends ReadOutbox to the home shard, Deliver to the remote shard, and Confirm to the home shard. The relay normally
 * forwards these requests without decoding them. If a step fails, the slot drops the task: the home shard still has
 * the work, and lists the task again. */
#include "extensions/entities/shards/relay.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/assert.h"

#define MS_NS UINT64_C(1000000)

enum {
    POLLER = 0,         /* the slot; no shard has the number 0 */
    POLLER_BUSY_MS = 5, /* no event comes while the outbox is not empty */
    PAUSE_MS_MAX = 64,
    START_STEP = 648047, /* about 0.618 of all pairs of buckets, and odd, so that the starts spread evenly */
};

enum slot_kind { SLOT_MESSAGES, SLOT_MAP, SLOT_BUCKET, SHARD_SLOTS = SLOT_BUCKET + MOVES_AT_ONCE };

struct slot {
    enum { SLOT_IDLE, SLOT_READY, SLOT_SENT } state; /* no task; a request is ready; awaiting the reply */
    bool targets_home;                               /* the request goes to the home shard, not to the remote one */
    uint32_t pause_ms;                               /* the current back-off */
    uint64_t idle_until_ns;                          /* no new task starts before this time */
    char *endpoints;                                 /* of the remote shard; from malloc */
    uint64_t cluster_id;
    enum pb_kind kind;
    struct buffer request; /* the next one, or the one that was sent */
    /* A batch that the receiver could not apply, and the messages that remain to be delivered one by one. */
    struct buffer batch;
    struct pb_batch rest;
};

struct relay {
    bool is_woken;                 /* poll immediately, without waiting for poller_ns */
    uint32_t slot_count;           /* one more than the highest slot ever used */
    uint64_t poller_ns, gossip_ns; /* when the next poll and the next exchange of maps are due */
    uint64_t turn;                 /* selects the shard for that exchange */
    uint64_t start;                /* the pair of buckets at which the outbox is read first */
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

/* --- slots --- */

/* Make the slot ready to send a request of this kind. Returns an empty buffer, which the caller fills with the
 * request. */
static struct buffer *slot_prepare(struct slot *slot, bool targets_home, enum pb_kind kind)
{
    if (slot->request.limit_bytes == 0) buffer_open(&slot->request, LOCKSTEP_MESSAGE_BYTES_MAX);
    buffer_clear(&slot->request);

    slot->kind = kind;
    slot->targets_home = targets_home;
    slot->state = SLOT_READY;
    return &slot->request;
}

/* Return a slot to idle. After progress there may be more work, so the poller runs again immediately. */
static void slot_end_task(struct relay *relay, struct slot *slot, bool has_progressed, uint64_t now_ns)
{
    slot->state = SLOT_IDLE;

    /* Back off exponentially while tasks make no progress. */
    slot->pause_ms = has_progressed ? 0 : MIN(2 * slot->pause_ms + 1, (uint32_t)PAUSE_MS_MAX);
    slot->idle_until_ns = now_ns + slot->pause_ms * MS_NS;

    buffer_close(&slot->batch);
    slot->rest = (struct pb_batch){0};
    relay->is_woken |= has_progressed;
}

/* Prepare a Deliver with only the next message of a batch that was split up. Returns false if no message remains, or
 * if no batch was split. */
static bool slot_deliver_next(struct slot *slot)
{
    struct pb_carried_message message;
    if (!pb_next(&slot->rest.messages, &message)) return false;
    pb_append(slot_prepare(slot, false, KIND_DELIVER),
              &(struct pb_batch){slot->rest.origin, PB_ITEMS(&message, 1), false});
    return true;
}

/* The receiver cannot apply the slot's command, which would block all later traffic. Prepare a smaller command
 * instead. Returns false if there is none. */
static bool slot_retry_smaller(struct slot *slot, bool is_too_big)
{
    union pb_any sent;
    if (!pb_read_as(pb_method_of(slot->kind)->request, slice_of_buffer(&slot->request), &sent)) return false;

    if (slot->kind == KIND_IMPORT && !sent.offer.broken) {
        /* Without the chunk, the receiver can still decline the bucket, which ends the move. */
        sent.offer.broken = true;
        sent.offer.chunk = slice_of("");
        pb_append(slot_prepare(slot, false, KIND_IMPORT), &sent.offer);
    } else if (slot->kind == KIND_DELIVER && buffer_count(&slot->batch) == 0) {
        /* Isolate the failing message. `rest` points into the request, so the slot keeps that buffer. */
        slot->batch = slot->request;
        slot->request = (struct buffer){0};
        slot->rest = sent.batch;
        return slot_deliver_next(slot);
    } else if (slot->kind == KIND_DELIVER && !sent.batch.broken && !is_too_big) {
        /* This single message fails. Protobuf merges concatenated messages, so appending sets the flag. */
        pb_append(&slot->request, &(struct pb_batch){.broken = true});
        slot->state = SLOT_READY;
    } else {
        return false;
    }
    return true;
}

/* Handle the result of a slot's request: retry the request, continue with the next step, or end the task. */
static void slot_answered(struct relay *relay, struct slot *slot, const struct lockstep_result *result, uint64_t now_ns)
{
    bool is_rejected = result->error == LOCKSTEP_ESKIPPED || result->error == LOCKSTEP_EQUARANTINED;
    struct pb_relay_step step;

    if (slot->kind == KIND_COMPARE && slot->cluster_id != 0 && result->error != 0) {
        /* A restored shard may be at the same endpoints with another id. Retry without the id (SH17). */
        slot->cluster_id = 0;
        slot->state = SLOT_READY;
    } else if (is_rejected || result->error == LOCKSTEP_ETOOBIG) {
        if (!slot_retry_smaller(slot, !is_rejected)) slot_end_task(relay, slot, false, now_ns);
    } else if (result->error != 0 || result->code != 0 || !pb_read(result_reply(result), &step)) {
        slot_end_task(relay, slot, false, now_ns);
    } else if (pb_method_of(step.kind) != NULL && pb_method_of(step.kind)->permission == PERMISSION_SHARD) {
        /* The reply contains the next request. The permission check keeps a shard from making the relay call
         * arbitrary methods. */
        const bool targets_home = step.stays ? slot->targets_home : !slot->targets_home;
        buffer_append(slot_prepare(slot, targets_home, step.kind), step.request.data, step.request.size);
    } else if (!slot_deliver_next(slot)) {
        slot_end_task(relay, slot, step.progressed, now_ns);
    }
}

/* --- the poller --- */

/* The slot for a task, among the slots of the task's shard. */
static uint32_t poller_slot_offset(const struct pb_relay_task *task)
{
    switch (task->kind) {
    case KIND_READ_OUTBOX: return SLOT_MESSAGES;
    case KIND_READ_CHUNK: return SLOT_BUCKET + task->chunk.bucket % MOVES_AT_ONCE;
    default: return SLOT_MAP;
    }
}

/* Start a task unless the slot is busy or backing off. A later poll lists an unfinished task again. */
static void poller_begin_task(struct relay *relay, const struct pb_relay_task *task, uint64_t now_ns)
{
    const uint32_t shard = task->shard.number;
    if (shard == 0 || shard > SHARDS_MAX) return;

    const uint32_t number = shard * SHARD_SLOTS + poller_slot_offset(task);
    struct slot *slot = &relay->slots[number];
    relay->slot_count = MAX(relay->slot_count, number + 1);
    if (slot->state != SLOT_IDLE || now_ns < slot->idle_until_ns) return;

    free(slot->endpoints);
    slot->endpoints = strndup(task->shard.endpoints.data, task->shard.endpoints.size);
    slot->cluster_id = task->shard.cluster_id;

    /* Vary where the outbox is read first. A batch has a limited size, so a fixed start would let the first pairs of
     * buckets starve the later ones. */
    relay->start = (relay->start + START_STEP) % (BUCKETS * BUCKETS);
    if (slot->endpoints == NULL) return;

    if (task->kind == KIND_READ_OUTBOX)
        pb_append(slot_prepare(slot, true, task->kind),
                  &(struct pb_read_outbox_request){shard, (uint32_t)relay->start, false});
    else if (task->kind == KIND_READ_CHUNK)
        pb_append(slot_prepare(slot, true, task->kind), &task->chunk);
    else
        (void)slot_prepare(slot, true, KIND_GOSSIP);
}

/* Start the tasks that the home shard has listed, and schedule the next poll. */
static void poller_answered(struct relay *relay, const struct lockstep_result *result, uint64_t now_ns)
{
    struct pb_list_tasks_response response;
    const bool is_read = result->error == 0 && result->code == 0 && pb_read(result_reply(result), &response);

    bool has_work = false;
    for (struct pb_relay_task task; is_read && pb_next(&response.tasks, &task);) {
        poller_begin_task(relay, &task, now_ns);
        has_work |= task.kind != KIND_GOSSIP;
    }

    relay->slots[POLLER].state = SLOT_IDLE;

    /* An idle relay polls rarely, because new work raises an event. */
    uint64_t pause_ms = RELAY_GOSSIP_MS;
    if (has_work)
        pause_ms = POLLER_BUSY_MS;
    else if (result->error != 0)
        pause_ms = PAUSE_MS_MAX;
    relay->poller_ns = now_ns + pause_ms * MS_NS;
}

static void poller_ask(struct relay *relay, uint64_t now_ns)
{
    struct buffer *request = slot_prepare(&relay->slots[POLLER], true, KIND_LIST_TASKS);

    /* Clear the flag when the poll is sent, not when it is answered, so that an event in between causes another
     * poll. */
    relay->is_woken = false;

    /* A request with a turn also asks for an exchange of maps. */
    if (now_ns < relay->gossip_ns) return;
    relay->gossip_ns = now_ns + RELAY_GOSSIP_MS * MS_NS;
    pb_append(request, &(struct pb_list_tasks_request){++relay->turn});
}

/* --- the functions of relay.h --- */

bool relay_next(struct relay *relay, uint64_t now_ns, struct relay_request *ret)
{
    if (relay_due_ns(relay) <= now_ns) poller_ask(relay, now_ns);

    for (uint32_t number = 0; number < relay->slot_count; number++) {
        struct slot *slot = &relay->slots[number];

        /* If memory ran out while the request was encoded, fail the task instead of sending a truncated request. */
        if (slot->state == SLOT_READY && slot->request.incomplete)
            relay_answered(relay, number, &(struct lockstep_result){.error = LOCKSTEP_ENOMEM}, now_ns);
        if (slot->state != SLOT_READY) continue;

        slot->state = SLOT_SENT;
        *ret = (struct relay_request){.slot = number,
                                      .shard = slot->targets_home ? 0 : number / SHARD_SLOTS,
                                      .endpoints = slot->targets_home ? NULL : slot->endpoints,
                                      .cluster_id = slot->cluster_id,
                                      .kind = slot->kind,
                                      .bytes = slice_of_buffer(&slot->request)};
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
