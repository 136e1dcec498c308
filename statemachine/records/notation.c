/* SPDX-License-Identifier: Apache-2.0 */
/* notation.c - translates between the runtimes' protobuf methods and a one-line text form for people.
 *
 * A request begins with an entity's address, as in `order/42 place {"cents":5}`, or with a "verb" from the table
 * below, as in `.show order/42`. The state machine itself never sees this notation. The guide "Entity API"
 * describes it for users. */
#include "statemachine/records/notation.h"

#include <inttypes.h>

#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/records/address.h"
#include "statemachine/records/pb_json.h"

/* The verbs and their methods. The word after a verb sets the request field named by `first`. If the verb also has a
 * `second`, the word is split at its first slash to set both fields. */
static const struct verb {
    const char *name;
    enum pb_kind kind;
    const char *first, *second;
} verbs[] = {
    {".take", KIND_TAKE, "queue", NULL},
    {".keep", KIND_RENEW, "queue", "id"},
    {".done", KIND_FINISH, "queue", "id"},
    {".fail", KIND_FAIL, "queue", "id"},
    {".retry", KIND_RETRY, "queue", "id"},
    {".discard", KIND_DISCARD, "queue", "id"},
    {".configure", KIND_CONFIGURE, "queue", NULL},
    {".again", KIND_RESEND_DEAD_LETTER, "id", NULL},
    {".drop", KIND_DROP_DEAD_LETTER, "id", NULL},
    {".limits", KIND_SET_LIMITS, NULL, NULL},
    {".show", KIND_SHOW, "address", NULL},
    {".reply", KIND_AWAIT_REPLY, "address", NULL},
    {".list", KIND_LIST, "type", "prefix"},
    {".types", KIND_LIST_TYPES, "type", NULL},
    {".schema", KIND_GET_SCHEMA, "type", NULL},
    {".queue", KIND_GET_QUEUE, "queue", NULL},
    {".queues", KIND_LIST_QUEUES, NULL, NULL},
    {".jobs", KIND_LIST_JOBS, "queue", NULL},
    {".dead-letters", KIND_LIST_DEAD_LETTERS, NULL, NULL},
    {".waiting", KIND_LIST_WAITING, NULL, NULL},
    {".usage", KIND_GET_USAGE, NULL, NULL},
    {".shards", KIND_GET_MAP, NULL, NULL},
    {".shard", KIND_GET_SHARD_STATE, NULL, NULL},
    {".buckets", KIND_LIST_BUCKETS, "first", NULL},
};

static const struct verb *notation_find_verb(struct slice name, bool is_query, char *why)
{
    /* Build the error with its list of valid verbs during the search. On success the error is unused. */
    reason_format(why, "there is no `%.*s` here; begin with an address", SLICE_SHOWN(name));
    for (const struct verb *verb = verbs; verb < verbs + sizeof verbs / sizeof *verbs; verb++) {
        if (pb_method_of(verb->kind)->is_query != is_query) continue;
        if (slice_is(name, verb->name)) return verb;
        text_append(why, WHY_BYTES, ", %s", verb->name);
    }
    return NULL;
}

static bool notation_read_word(struct pb_builder *builder, const struct verb *verb, struct slice word)
{
    struct address plain;
    if (!address_decode(&plain, word))
        return reason_format(builder->why, "`%.*s` has a %% without two hex digits; write a %% of the key as %%25",
                             SLICE_SHOWN(word));

    struct slice second = address_text(&plain);
    if (verb->second == NULL) return pb_builder_put(builder, slice_of(verb->first), second);

    /* A job's id may be given without its queue. An id contains a '-', and the name of a queue never does. */
    struct slice first = slice_split(&second, '/');
    bool is_only_id = verb->kind != KIND_LIST && second.size == 0 && slice_before(first, '-').size < first.size;
    return pb_builder_put(builder, slice_of(is_only_id ? verb->second : verb->first), first) &&
           (second.size == 0 || pb_builder_put(builder, slice_of(verb->second), second));
}

enum pb_kind notation_read(struct slice line, enum notation_use use, struct buffer *to, char *why)
{
    struct scan scan = scan_of(line.data, line.size, why);
    struct slice word = scan_word(&scan);

    /* A line that starts with an address instead of a verb is a message to that entity. */
    struct verb ask = {"", use == NOTATION_COMMAND ? KIND_ASK : KIND_ASK_AS_OPERATOR, "address", NULL};
    if (use == NOTATION_QUERY) ask.kind = scan_is_at_end(&scan) ? KIND_SHOW : KIND_READ;
    const struct verb *verb =
        word.size > 0 && word.data[0] == '.' ? notation_find_verb(word, use == NOTATION_QUERY, why) : &ask;
    if (verb == NULL) return KIND_PLAIN;

    struct pb_builder builder = {pb_method_of(verb->kind)->request, to, why, 0};
    if (verb != &ask) word = verb->first != NULL ? scan_word(&scan) : slice_of("");
    bool is_read = word.size == 0 || notation_read_word(&builder, verb, word);
    if (verb->kind == KIND_AWAIT_REPLY)
        is_read = is_read && pb_builder_put(&builder, slice_of("number"), scan_word(&scan));

    bool finishes_with_message = verb->kind == KIND_FINISH && !scan_is_at_end(&scan) && *scan.at != '{';
    if (builder.type == &pb_ask_request || finishes_with_message)
        is_read = is_read && pb_builder_put(&builder, slice_of("message"), scan_word(&scan)) &&
                  pb_builder_put(&builder, slice_of("fields"), scan_rest(&scan));
    else
        is_read = is_read && pb_builder_read(&builder, scan_rest(&scan));

    return is_read ? verb->kind : KIND_PLAIN;
}

/* --- replies. Each function ends its text with a blank or a newline. --- */

static void notation_write_address(struct buffer *to, struct slice plain)
{
    struct address address;
    char encoded[ADDRESS_ENCODED_BYTES];
    address_set(&address, plain);
    buffer_print(to, "%.*s ", (int)(format_address(encoded, &address) - encoded), encoded);
}

/* Remove the trailing whitespace that was written since `begin`. */
static void notation_end_line(struct buffer *to, size_t begin)
{
    size_t end = buffer_count(to);
    while (end > begin && buffer_bytes(to)[end - 1] <= ' ') end--;
    buffer_truncate(to, end);
}

/* The values of a message's fields, without their names. */
static void notation_write_values(struct buffer *to, const struct pb_type *type, const void *message)
{
    for (const struct pb_field *field = type->fields; field < type->fields + type->field_count; field++) {
        const void *member = (const char *)message + field->offset;
        struct slice word;

        if (field->kind == PB_MESSAGE) {
            notation_write_values(to, field->message, member);
        } else if (field->is_repeated) {
            for (struct pb_list list = *(const struct pb_list *)member; pb_next_as(NULL, &list, &word);)
                buffer_print(to, "%.*s ", SLICE_WHOLE(word));
        } else if (field->kind == PB_ENUM) {
            buffer_print(to, "%s ", pb_enum_name(field->values, (uint32_t)pb_number(field, message)));
        } else if (field->kind <= PB_FIXED64) {
            buffer_print(to, "%" PRIu64 " ", pb_number(field, message));
        } else {
            word = *(const struct slice *)member;
            bool is_sender = strcmp(field->name, "from") == 0;
            bool is_address = is_sender || strcmp(field->name, "to") == 0 || strcmp(field->name, "origin") == 0;

            if (word.size == 0 && is_sender) word = slice_of("-");
            if (word.size > 0 && is_address)
                notation_write_address(to, word);
            else if (word.size > 0)
                buffer_print(to, "%.*s ", SLICE_WHOLE(word));
        }
    }
}

static void notation_write_message(struct buffer *to, const struct pb_type *type, const void *message)
{
    static const struct pb_type *const brief[] = {
        &pb_ask_response, &pb_finish_response, &pb_schema,          &pb_type_summary,
        &pb_job,          &pb_listed_job,      &pb_waiting_message, &pb_dead_letter};
    const size_t begin = buffer_count(to);
    struct json json = json_to_buffer(to);

    bool is_brief = false;
    for (size_t i = 0; i < sizeof brief / sizeof *brief; i++) is_brief |= type == brief[i];

    if (type == &pb_entity) {
        const struct pb_entity *entity = message;
        const char *status = entity->stopped ? "stopped" : "running";
        if (entity->ended) status = "ended";

        if (entity->address.size > 0) notation_write_address(to, entity->address);
        buffer_print(to, "%.*s %s %" PRIu64 " ", SLICE_WHOLE(entity->phase), status, entity->timer_ns);
        if (entity->epoch != 0) buffer_print(to, "%" PRIu64 " ", entity->epoch);
        buffer_append(to, entity->record.data, entity->record.size);
    } else if (is_brief) {
        notation_write_values(to, type, message);
    } else if (type->field_count > 0) {
        pb_json_write(&json, NULL, type, message);
    }

    notation_end_line(to, begin);
    buffer_print(to, "\n");
}

void notation_write_reply(struct buffer *to, enum pb_kind kind, int32_t code, struct slice reply)
{
    const size_t begin = buffer_count(to);
    struct pb_type type = *pb_method_of(kind)->response;
    union pb_any response, item;

    if (code == LOCKSTEP_PENDING) {
        const struct pb_pending_reply pending = pb_error_of(code, reply).pending;
        buffer_print(to, ".reply ");
        notation_write_address(to, pending.address);
        buffer_print(to, "%" PRIu64, pending.number);
    } else if (code != 0) {
        const struct slice why = pb_error_of(code, reply).message;
        buffer_append(to, why.data, why.size);
    } else if (!pb_read_as(&type, reply, &response)) {
        buffer_print(to, "(no valid %s)", type.name);
    } else if (kind == KIND_SHOW && response.show_response.entity.address.size > 0) {
        notation_write_message(to, &pb_entity, &response.show_response.entity);
    } else if (type.field_count > 0 && type.fields->is_repeated) {
        /* Each item gets a line, and the other fields share the last line. */
        for (struct pb_list *list = (void *)&response; pb_next_as(type.fields->message, list, &item);)
            notation_write_message(to, type.fields->message, &item);
        type.fields++;
        type.field_count--;
        notation_write_message(to, &type, &response);
    } else {
        notation_write_message(to, pb_method_of(kind)->response, &response);
    }

    notation_end_line(to, begin);
}

void notation_write_event(struct buffer *to, struct slice name, struct slice data)
{
    const struct pb_type *type = slice_is(name, EVENT_DEAD_LETTER) ? &pb_dead_letter : &pb_entity;
    const size_t begin = buffer_count(to);
    union pb_any event;
    if (data.size > 0 && pb_read_as(type, data, &event)) notation_write_message(to, type, &event);
    notation_end_line(to, begin);
}
