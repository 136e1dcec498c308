/* SPDX-License-Identifier: Apache-2.0 */
/* replies.c - replies that a handler has deferred.
 *
 * A handler cannot block, but its answer may depend on another entity or on a job. It then calls lockstep_defer(),
 * which returns a number, and a later turn answers under that number. Until then the reply is "pending". It is
 * "settled" exactly once, with the answer or with an error.
 *
 *   lockstep_defer() ─> the request ─ the command ends ─> the entity's system row of pending replies
 *                           │                                │
 *                           │   the reply, the entity's end, or the deadline
 *                           v                                v
 *                  the command's reply              a kept reply (kept.c), and the event .reply/NUMBER
 *
 * A handler's reply is an envelope, so it is withdrawn with a failed turn. When the turn is done, the replies for
 * which a client waits leave the queue. The dispatcher makes dead letters of the others.
 * Rule, defined in ../README.md: Y32 deferred-reply. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#include "extensions/entities/runtime/actors/actors.h"

static_assert(sizeof(struct pending) == 40, "no padding is stored");
static_assert(LOCKSTEP_PENDING_REPLIES_MAX * sizeof(struct pending) <= LINE_BYTES_MAX, "a restore takes the row");

struct replies {
    /* The reply that the current command has deferred; all zero = none. Once it is settled, its result is in
     * e->reply. */
    struct pending request;
    const struct address *request_address;
    int32_t request_code;
    /* The pending replies of one entity, by rising numbers. */
    size_t count;
    struct pending pending[LOCKSTEP_PENDING_REPLIES_MAX];
    char text[ROW_BYTES_MAX];
};

struct replies *replies_open(void)
{
    return calloc(1, sizeof(struct replies));
}

/* Hash the name of a client or an answer. The result is never 0, which in pending.answer means that no answer is
 * declared. */
static uint32_t replies_hash(const char *name)
{
    return (uint32_t)XXH3_64bits(name, strlen(name)) | 1;
}

struct slice replies_result_key(const struct address *address, uint64_t number, char ret[UINT8_MAX])
{
    static_assert(ADDRESS_BYTES + sizeof number <= UINT8_MAX, "the key of a row");
    return slice_between(ret, mempcpy(mempcpy(ret, address->text, address->bytes), &number, sizeof number));
}

/* --- the pending replies of one entity --- */

/* Copy an entity's pending replies into e->replies, replacing those of the previous entity. Changes to the copy take
 * effect with pending_store(). */
static void pending_load(struct entities *e, const struct address *address)
{
    const struct row *row =
        e->metadata.pending_replies != 0 ? system_row_find(e, SYSTEM_ROW_PENDING, address_text(address)).row : NULL;
    e->replies->count = 0;
    if (row == NULL) return;

    e->replies->count = MIN(row->record_bytes / sizeof *e->replies->pending, LOCKSTEP_PENDING_REPLIES_MAX);
    memcpy(e->replies->pending, row_record(row), e->replies->count * sizeof *e->replies->pending);
}

/* Store the replies that are not settled. The row's timer is their earliest deadline. */
static void pending_store(struct entities *e, const struct address *address)
{
    struct row head = {.due_ns = NEVER};
    struct pending *end = e->replies->pending;
    for (const struct pending *pending = e->replies->pending; pending < e->replies->pending + e->replies->count;
         pending++) {
        if (pending->deadline_ns == 0) continue;
        head.due_ns = MIN(head.due_ns, pending->deadline_ns);
        *end++ = *pending;
    }

    head.record_bytes = (uint32_t)((char *)end - (char *)e->replies->pending);
    struct slot slot = system_row_find(e, SYSTEM_ROW_PENDING, address_text(address));
    if (head.record_bytes != 0)
        rows_put(e->system_rows, &slot, head, 0, e->replies->pending);
    else
        rows_remove(e->system_rows, &slot);
}

static int pending_compare(const void *number, const void *pending)
{
    uint64_t a = *(const uint64_t *)number, b = ((const struct pending *)pending)->number;
    return (a > b) - (a < b);
}

static bool request_is_pending_at(const struct entities *e, const struct address *address)
{
    return e->replies->request.deadline_ns != 0 && strcmp(e->replies->request_address->text, address->text) == 0;
}

/* The reply with this number, of the entity whose replies are loaded. NULL = no client waits for it. */
static struct pending *pending_find(struct entities *e, const struct address *address, uint64_t number)
{
    if (e->replies->request.number == number && request_is_pending_at(e, address)) return &e->replies->request;

    struct pending *pending =
        bsearch(&number, e->replies->pending, e->replies->count, sizeof *pending, pending_compare);
    return pending != NULL && pending->deadline_ns != 0 ? pending : NULL;
}

/* Wake the calls that wait for this reply. */
static void pending_announce(struct entities *e, uint64_t number)
{
    char name[32];
    if (e->events != NULL)
        e->events->event(e->events, name, (size_t)sprintf(name, EVENT_REPLY "%" PRIu64, number), "", 0);
}

/* Settle a pending reply. Its result is stored for the client to fetch, and an event wakes the call that waits for
 * it. The caller removes the reply from the entity's row with pending_store(). */
static void pending_settle(struct entities *e, const struct address *address, struct pending *pending, int32_t code,
                           struct slice result)
{
    char key[UINT8_MAX];
    pending->deadline_ns = 0;

    /* If the deferring command is still running, the result becomes its ordinary reply, and nothing needs storing. */
    if (pending == &e->replies->request) {
        e->replies->request_code = code;
        e->reply_end = mempcpy(e->reply, result.data, result.size);
        return;
    }

    e->metadata.pending_replies--;
    e->run_queue->turns++; /* counts against the budget: one turn can settle thousands of replies */
    kept_start_key_timer(e, address, pending->key);
    kept_add_result(e, replies_result_key(address, pending->number, key), pending->client, pending->key, code, result);
    pending_announce(e, pending->number);
}

static void pending_fail(struct entities *e, const struct address *address, struct pending *pending, int32_t code,
                         const char *why)
{
    char *error = e->replies->text;
    const char *end = pb_write(error, &(struct pb_error){.code = (uint32_t)code, .message = slice_of(why)});

    pending_settle(e, address, pending, code, slice_between(error, end));
}

/* --- in a turn --- */

int32_t replies_defer(struct entities *e, const struct address *address, const struct lockstep_layout *answer,
                      uint64_t timeout_ns, struct pending *ret)
{
    lk_assert(e->replies->request.number == 0);

    pending_load(e, address);
    if (e->replies->count == LOCKSTEP_PENDING_REPLIES_MAX)
        return REFUSE(e, LOCKSTEP_TOO_MANY, "%d clients wait for its replies already; try again later",
                      LOCKSTEP_PENDING_REPLIES_MAX);

    /* Derive the number from log time and not only from a counter. After a restore from a backup, a counter would
     * repeat the numbers of lost commands, and a client that still waits could get the reply to another request. */
    uint64_t microseconds = e->time_ns / 1000 % (UINT64_C(1) << 52);
    *ret = (struct pending){.number = MAX(e->metadata.last_reply + 1, microseconds),
                            /* after a timer with the same duration, whose turn may still reply */
                            .deadline_ns = e->time_ns + timeout_ns + 1,
                            .client = replies_hash(e->client),
                            .answer = answer != NULL ? replies_hash(answer->name) : 0,
                            .key = kept_id_for_later(e)};
    return 0;
}

struct reply_check {
    const struct pending *deferred;
    int32_t code;
};

/* Fail the turn if a reply does not match the answer that the client's rule declared, provided that this version
 * still has that answer. Always returns false, so that run_queue_sift() removes nothing. */
static bool reply_check(struct entities *e, const struct envelope *reply, const void *record, void *context)
{
    struct reply_check *check = context;
    (void)record;
    if (reply->kind != ENVELOPE_REPLY || reply->code != 0) return false;

    const struct pending *pending = reply->reply_number == check->deferred->number
                                        ? check->deferred
                                        : pending_find(e, &reply->to, reply->reply_number);
    if (pending == NULL || pending->answer == 0) return false;

    const struct lockstep_layout *declared = NULL;
    for (const struct lockstep_rule *rule = e->types[reply->to.type].behaviour->rules; rule->kind != 0; rule++) {
        if (rule->answer == NULL || replies_hash(rule->answer->name) != pending->answer) continue;
        if (layout_equal(rule->answer, reply->layout)) return false;
        declared = rule->answer;
    }

    if (declared != NULL) check->code = message_refuse_answer(e, reply->layout, declared);
    return false;
}

int32_t replies_check(struct entities *e, const struct address *address, size_t count, const struct pending *deferred)
{
    struct reply_check check = {deferred, 0};
    pending_load(e, address);
    run_queue_sift(e, count, reply_check, &check);
    return check.code;
}

/* A callback of run_queue_sift(): settle the reply if a client waits for it, and return true to take it out of the
 * queue. `phase` points to the name of the entity's phase. */
static bool reply_deliver(struct entities *e, const struct envelope *reply, const void *record, void *phase)
{
    struct pending *pending = reply->kind == ENVELOPE_REPLY ? pending_find(e, &reply->to, reply->reply_number) : NULL;
    if (pending == NULL) return false;

    char *text = e->replies->text;
    if (reply->code != 0)
        pending_fail(e, &reply->to, pending, reply->code, (const char *)record + offsetof(struct refusal, why));
    else
        pending_settle(e, &reply->to, pending, 0,
                       slice_between(text, message_write_reply(e, text, *(const char **)phase, reply->layout, record)));
    return true;
}

void replies_commit(struct entities *e, const struct address *address, size_t count, const struct pending *deferred,
                    const char *phase)
{
    uint64_t pending_replies = e->metadata.pending_replies;
    if (deferred->number != 0) {
        e->replies->request = *deferred;
        e->replies->request_address = address;
        e->metadata.last_reply = deferred->number;
    }

    run_queue_sift(e, count, reply_deliver, &phase);
    if (e->metadata.pending_replies != pending_replies) pending_store(e, address);
}

bool replies_are_deferred(const struct entities *e)
{
    return e->replies->request.number != 0;
}

/* --- outside a turn --- */

static int32_t replies_say_pending(struct entities *e, const struct address *address, uint64_t number)
{
    reason_format(e->why, "it has taken the message, and has not replied yet");
    return entities_reply_error(
        e, (struct pb_error){.code = LOCKSTEP_PENDING, .pending = {address_text(address), number}});
}

int32_t replies_conclude(struct entities *e)
{
    struct replies *replies = e->replies;
    const struct pending request = replies->request;
    lk_assert(request.number != 0);

    replies->request = (struct pending){0};
    e->has_error = true;
    if (request.deadline_ns == 0) return replies->request_code;

    /* No turn of this command has replied. Store the pending reply, and tell the client how to wait for it. */
    pending_load(e, replies->request_address);
    lk_assert(replies->count < LOCKSTEP_PENDING_REPLIES_MAX); /* only a command's first turn adds a reply */
    replies->pending[replies->count++] = request;
    e->metadata.pending_replies++;
    pending_store(e, replies->request_address);
    return replies_say_pending(e, replies->request_address, request.number);
}

void replies_end(struct entities *e, const struct address *address)
{
    const char *why = "it has taken the message, but has ended or restarted before it replied";
    if (request_is_pending_at(e, address)) pending_fail(e, address, &e->replies->request, LOCKSTEP_ENDED, why);

    pending_load(e, address);
    for (size_t i = 0; i < e->replies->count; i++)
        pending_fail(e, address, &e->replies->pending[i], LOCKSTEP_ENDED, why);
    if (e->replies->count != 0) pending_store(e, address);
}

void replies_timer(struct entities *e, const struct row *row)
{
    struct address address;
    address_set(&address, (struct slice){row_key(row), row->key_bytes});
    pending_load(e, &address);

    for (struct pending *pending = e->replies->pending; pending < e->replies->pending + e->replies->count; pending++)
        if (pending->deadline_ns <= e->time_ns)
            pending_fail(e, &address, pending, LOCKSTEP_NO_REPLY,
                         "it has taken the message, but has not replied in time; the outcome is unknown");

    pending_store(e, &address);
}

uint64_t replies_rewind(const struct rewind *rewind, char *record, size_t bytes)
{
    uint64_t due_ns = NEVER;
    for (struct pending pending; bytes >= sizeof pending; record += sizeof pending, bytes -= sizeof pending) {
        memcpy(&pending, record, sizeof pending);
        const uint64_t left_ns = pending.deadline_ns > rewind->from_ns ? pending.deadline_ns - rewind->from_ns : 1;
        if (pending.number <= rewind->last_reply) pending.deadline_ns = rewind->to_ns + left_ns;

        due_ns = MIN(due_ns, pending.deadline_ns);
        memcpy(record, &pending, sizeof pending);
    }
    return due_ns;
}

void replies_account(struct entities *e, const char *record, size_t bytes, int sign)
{
    for (struct pending pending; bytes >= sizeof pending; record += sizeof pending, bytes -= sizeof pending) {
        memcpy(&pending, record, sizeof pending);
        e->metadata.pending_replies += (uint64_t)sign;
        if (sign < 0) pending_announce(e, pending.number); /* a waiting call learns where to ask now */
    }
}

/* Serve a client's query for a deferred reply: the result if there is one, or LOCKSTEP_PENDING. Reply numbers can be
 * guessed, so another client's reply is treated as if it did not exist. */
int32_t replies_query(struct entities *e, const struct pb_pending_reply *request)
{
    struct address address;
    char key[UINT8_MAX];
    int32_t code = address_read(e, request->address, &address);
    const uint64_t number = request->number;
    if (code == 0) code = address_check_served(e, &address);
    if (code != 0) return code;

    uint32_t client = replies_hash(e->client);
    struct runtime_answer result;
    if (kept_find_result(e, replies_result_key(&address, number, key), client, &result)) {
        e->reply_end = mempcpy(e->reply, result.reply.bytes, result.reply.count);
        e->has_error = true;
        return result.code;
    }

    pending_load(e, &address);
    const struct pending *pending = pending_find(e, &address, number);
    if (pending != NULL && pending->client == client) return replies_say_pending(e, &address, number);

    return REFUSE(e, LOCKSTEP_NO_REPLY,
                  "this client has no such reply, or it is no longer kept; the outcome is unknown");
}
