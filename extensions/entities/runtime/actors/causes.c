/* SPDX-License-Identifier: Apache-2.0 */
/* causes.c - counts the messages that stem from one command or timer, also across ticks and shards. Owns: e->cause.
 *
 * Two entities that answer each other's messages would keep the cluster busy forever. To stop such a cycle, each
 * message is charged to its "cause": the command or timer that started the chain. Once a cause exceeds its limit,
 * its remaining messages become dead letters.
 *
 * A cause whose messages cross shards is a "cascade". A message in "carried" form is a text that includes the
 * cascade's id and counters, so that the receiving shard continues the count. */
#include <sys/param.h>

#include "extensions/entities/runtime/actors/message.h"

void cause_match_cascade(struct entities *e, struct cause *cause)
{
    if (cause->cascade == 0) return;

    /* Each message from another shard starts a separate struct cause. A small table of ended cascades therefore
     * passes the decision on: once one message has filled the state, later ones of the same cascade are stopped too. */
    uint64_t *ended = &e->metadata.shard.ended[cause->cascade % CASCADES_ENDED];
    if (cause->messages >= CAUSE_FILLED_STATE) *ended = cause->cascade;
    if (cause->cascade == *ended) cause->messages = CAUSE_FILLED_STATE;
}

void cause_leave(struct entities *e)
{
    struct cause *cause = e->cause;
    if (cause->number != 0 && cause->waiting != 0)
        system_row_write(&e->background, SYSTEM_ROW_CAUSE, NUMBER_KEY(cause->number), cause,
                         offsetof(struct cause, client) + strlen(cause->client));
    else if (cause->number != 0)
        system_row_remove(&e->background, SYSTEM_ROW_CAUSE, NUMBER_KEY(cause->number));

    cause_end(cause);
}

char *message_format_carried(struct entities *e, char *to, const struct envelope *envelope, uint64_t caused,
                             struct slice message)
{
    to = format_word(format_number(to, envelope->incarnation), " ");
    to = format_word(format_number(to, caused), " ");

    /* No shard sees the whole cascade, so estimate its size as the product of the branching factors along this path.
     * Source: Knuth, "Estimating the efficiency of backtrack programs" (1975). */
    struct cause *cause = e->cause;
    const uint64_t branches = MIN(MAX(cause->messages - cause->arrived, 1), UINT32_MAX);
    to = format_word(format_number(to, MIN(MAX(cause->fan_out, 1) * branches, UINT32_MAX)), " ");

    /* Including the shard's number makes the id unique across shards. */
    if (cause->cascade == 0) cause->cascade = e->metadata.caused * (SHARDS_MAX + 1) + e->metadata.shard.number;
    to = format_word(format_number(to, cause->cascade), " ");

    to = envelope_format(to, envelope, 0, message);
    to = format_word(to, "\t");
    return format_word(to, e->client);
}

struct carried {
    uint64_t incarnation, caused, fan_out, cascade;
    struct slice envelope, client;
};

/* The only reader of the text that message_format_carried() writes. */
static struct carried carried_split(struct slice text)
{
    struct carried parts;
    parts.incarnation = slice_to_number(slice_split(&text, ' '));
    parts.caused = slice_to_number(slice_split(&text, ' '));
    parts.fan_out = slice_to_number(slice_split(&text, ' '));
    parts.cascade = slice_to_number(slice_split(&text, ' '));
    parts.envelope = slice_split(&text, '\t');
    parts.client = text;
    return parts;
}

struct pb_kept_message message_describe_carried(struct slice text, struct address addresses[2])
{
    return envelope_describe(carried_split(text).envelope, addresses);
}

bool message_read_carried(struct entities *e, struct slice text, struct envelope *ret, struct slice *ret_message)
{
    const struct carried parts = carried_split(text);
    *ret_message = envelope_read(e, parts.envelope, parts.incarnation, ret);

    const bool is_too_long = ret_message->size > LOCKSTEP_WORD_BYTES + RECORD_TEXT_BYTES_MAX;
    if (ret->to.bytes == 0 || is_too_long || parts.client.size >= sizeof e->kept_client) return false;
    if (slice_before(*ret_message, 0).size != ret_message->size) return false;

    memcpy(e->kept_client, parts.client.data, parts.client.size);
    e->kept_client[parts.client.size] = 0;
    e->client = e->kept_client;

    e->cause->messages = e->cause->arrived = MIN(parts.caused, CAUSE_FILLED_STATE);
    e->cause->fan_out = MIN(parts.fan_out, UINT32_MAX);
    e->cause->cascade = parts.cascade;
    cause_match_cascade(e, e->cause);
    return true;
}
