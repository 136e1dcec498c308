/* SPDX-License-Identifier: Apache-2.0 */
/* waiting.c - messages beyond the budget of their command wait in the state, oldest first, until a tick delivers
 * them.
 *
 * A waiting message is a system row: a struct waiting_head and the text of envelope_format(). While messages of a
 * command or a timer wait, a second system row holds their struct cause, so that a cycle ends although it is spread
 * over many ticks.
 * Rule, defined in ../README.md: Y7 order-of-a-pair. Ticks are bounded (BG1). */
#include <stdio.h>

#include "extensions/entities/runtime/actors/actors.h"

struct waiting_head {
    struct links links;
    uint64_t since_ns, cause, incarnation;
};

/* Estimate the usage of a waiting message with this text. The estimate ignores rounding and a row's overhead. */
static uint64_t waiting_size(struct slice text)
{
    return sizeof(struct row) + sizeof(uint64_t) + sizeof(struct waiting_head) + text.size;
}

/* A waiting message belongs to its sender's bucket, which also holds the sender's count of waiting messages. */
static uint32_t waiting_bucket(const struct envelope *envelope)
{
    return address_bucket(envelope->from.bytes != 0 ? &envelope->from : &envelope->to);
}

void waiting_add(struct entities *e, const struct envelope *envelope, struct slice message)
{
    struct cause *cause = e->cause;

    /* The cause now outlives its command, and needs a row. cause_leave() writes that row. */
    if (cause->number == 0) {
        *cause = (struct cause){.number = system_row_new_number(e, SYSTEM_ROW_CAUSE),
                                .messages = cause->messages,
                                .fan_out = cause->fan_out,
                                .arrived = cause->arrived,
                                .cascade = cause->cascade};
        snprintf(cause->client, sizeof cause->client, "%s", e->client);
    }
    cause->waiting++;

    uint64_t number = system_row_new_number_in(e, SYSTEM_ROW_WAITING, waiting_bucket(envelope));
    struct waiting_head head = {list_append(&e->background, &e->metadata.waiting, SYSTEM_ROW_WAITING, 0, number),
                                e->time_ns, cause->number, envelope->incarnation};
    char *to = e->scratch.waiting.added;
    const struct slice text = slice_between(to, envelope_format(to, envelope, 0, message));
    system_row_store(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(number), &head, sizeof head, text, NEVER);

    cause->waiting_bytes += waiting_size(text);
    sender_count_waiting(e, &envelope->from, 1);
}

void waiting_rewind(const struct entities *e, char *record, size_t bytes)
{
    struct waiting_head head;
    if (bytes < sizeof head) return;

    memcpy(&head, record, sizeof head);
    if (head.since_ns > e->time_ns) head.since_ns = e->time_ns;
    memcpy(record, &head, sizeof head);
}

uint64_t waiting_since_ns(const struct entities *e)
{
    struct waiting_head head;
    uint64_t first = e->metadata.waiting.first;
    if (first == 0) return NEVER;
    if (!system_row_read(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(first), &head, sizeof head)) return NEVER;

    return head.since_ns;
}

bool waiting_first_is_answer(struct entities *e)
{
    struct waiting_head head;
    struct envelope envelope;
    struct slice text;
    (void)system_row_load(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(e->metadata.waiting.first), &head, sizeof head,
                          e->scratch.waiting.loaded, &text);

    (void)envelope_read(e, text, head.incarnation, &envelope);
    return envelope.kind == ENVELOPE_ANSWER;
}

bool waiting_ends_first_cause(struct entities *e)
{
    struct waiting_head head;
    struct cause cause;
    (void)system_row_read(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(e->metadata.waiting.first), &head,
                          sizeof head);
    (void)system_row_read(&e->background, SYSTEM_ROW_CAUSE, NUMBER_KEY(head.cause), &cause, sizeof cause);

    cause_match_cascade(e, &cause);
    if (cause.messages > e->metadata.limits.messages || cause.messages >= CAUSE_FILLED_STATE) return true;
    if (!usage_is_too_much_for_one(e, cause.waiting_bytes, cause.fan_out)) return false;

    /* This one cause accounts for too much of the full state. Mark it, so that its messages become dead letters.
     * Otherwise they would stay at the head of the list and block everybody else's. */
    cause.messages = CAUSE_FILLED_STATE;
    system_row_write(&e->background, SYSTEM_ROW_CAUSE, NUMBER_KEY(head.cause), &cause, sizeof cause);
    return true;
}

struct slice waiting_take(struct entities *e, uint64_t number, struct envelope *ret)
{
    struct cause *cause = e->cause;
    struct waiting_head head;
    struct slice text;

    (void)system_row_load(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(number), &head, sizeof head,
                          e->scratch.waiting.loaded, &text);
    list_remove(&e->background, &e->metadata.waiting, SYSTEM_ROW_WAITING, 0, head.links);
    system_row_remove(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(number));

    /* Resume the original cause, so that the message limit spans ticks, and the handler sees the original
     * client. */
    (void)system_row_read(&e->background, SYSTEM_ROW_CAUSE, NUMBER_KEY(head.cause), cause, sizeof *cause);
    cause->client[sizeof cause->client - 1] = 0;
    e->client = cause->client;
    cause_match_cascade(e, cause);

    struct slice message = envelope_read(e, text, head.incarnation, ret);
    cause->waiting--;
    cause->waiting_bytes -= waiting_size(text);
    sender_count_waiting(e, &ret->from, -1);
    return message;
}

char *waiting_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket)
{
    struct envelope envelope;
    if (number % BUCKETS != bucket) return NULL;

    struct slice message = waiting_take(e, number, &envelope);
    to = message_format_carried(e, to, &envelope, e->cause->messages, message);

    cause_leave(e);
    e->client = "";
    e->metadata.settled++;
    return to;
}

void waiting_unpack(struct entities *e, struct slice item, uint32_t bucket)
{
    struct envelope envelope;
    struct slice message;
    if (message_read_carried(e, item, &envelope, &message) && waiting_bucket(&envelope) == bucket) {
        waiting_add(e, &envelope, message);
        e->metadata.caused++;
    }

    cause_leave(e);
    e->client = "";
}

static void waiting_reply(struct background *b, uint64_t number)
{
    struct entities *e = entities_of(b);
    struct waiting_head head;
    struct slice text;
    struct address addresses[2];
    (void)system_row_load(&e->background, SYSTEM_ROW_WAITING, NUMBER_KEY(number), &head, sizeof head,
                          e->scratch.waiting.loaded, &text);

    const struct pb_waiting_message item = {head.since_ns, envelope_describe(text, addresses)};
    (void)REPLY(e, &(struct pb_list_waiting_response){.messages = PB_ITEMS(&item, 1)});
}

int32_t waiting_list(struct entities *e, uint64_t page)
{
    const uint64_t next = list_reply(&e->background, &e->metadata.waiting, SYSTEM_ROW_WAITING, page, waiting_reply);
    return REPLY(e, &(struct pb_list_waiting_response){.next = next});
}
