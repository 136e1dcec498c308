/* SPDX-License-Identifier: Apache-2.0 */
/* entity_text.c - converts between the protobuf messages of entities and the text that people type and read.
 *
 * The *notation* is the one-line form of a request, such as `order/42 place cents=1999`. The CLI translates it
 * only after a probe has shown that the cluster runs entities, because another state machine may give the same
 * text its own meaning. The second half of this file prints entities, jobs and dead letters, as text or as JSON. */
#include "cli/common/entity_text.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "clients/c/call.h"
#include "statemachine/records/key_text.h"

/* --- commands --- */

bool entity_text_probe(struct lockstep_client *client, struct lockstep_result *ret)
{
    const struct lockstep_query probe = {.kind = KIND_GET_MAP, .consistency = LOCKSTEP_LOCAL};
    return lockstep_query_wait(client, &probe, ret) == 0 && ret->code == 0;
}

bool entity_text_is_for(struct lockstep_client *client, struct slice text)
{
    struct scan scan = scan_of(text.data, text.size, NULL);
    const struct slice first = scan_word(&scan);
    struct lockstep_result result;

    /* The notation starts with ".verb" or "type/key". Check that first, to spare other commands the probe's round
     * trip. */
    if (first.size == 0 || (first.data[0] != '.' && slice_before(first, '/').size == first.size)) return false;
    return entity_text_probe(client, &result);
}

enum pb_kind entity_text_translate(const char *what, struct slice line, enum notation_use use, struct buffer *to)
{
    char why[WHY_BYTES];
    enum pb_kind kind = notation_read(line, use, to, why);
    if (kind == KIND_PLAIN) fprintf(stderr, "lockstep: %s: %s\n", what, why);
    return kind;
}

struct lockstep_result entity_text_result(uint32_t kind, const struct lockstep_result *result)
{
    static struct buffer text;
    struct lockstep_result shown = *result;
    if (pb_method_of(kind) == NULL || (result->error != 0 && result->code == 0)) return shown;

    if (text.limit_bytes == 0) buffer_open(&text, SIZE_MAX / 4);
    buffer_clear(&text);
    notation_write_reply(&text, (enum pb_kind)kind, result->code, result_reply(result));

    shown.reply = buffer_bytes(&text);
    shown.reply_bytes = buffer_count(&text);
    if (shown.code != 0 && shown.error == 0) shown.text = "refused";
    return shown;
}

bool entity_event_read(struct slice name, struct slice data, struct pb_entity *ret)
{
    /* An entity's event is named after its address. The runtime's own events have names that start with a dot. */
    bool is_entity = name.size > 0 && name.data[0] != '.' && pb_read(data, ret);
    ret->address = name;
    return is_entity;
}

/* --- printing --- */

static void word_print(FILE *to, const char *before, struct slice word)
{
    fputs(before, to);
    show_reply(to, true, (const uint8_t *)word.data, word.size);
}

static void address_print(FILE *to, const char *before, struct slice address)
{
    fputs(before, to);
    show_word(to, (const uint8_t *)address.data, address.size);
}

static const char *entity_condition(const struct pb_entity *entity)
{
    if (entity->ended) return "ended";
    return entity->stopped ? "stopped" : "running";
}

struct slice entity_text_bare_list(struct slice value)
{
    if (value.size < 2 || value.data[0] != '[' || value.data[1] == '"' || value.data[1] == '{') return value;
    return (struct slice){value.data + 1, value.size - 2};
}

/* Strip the quotes from a string that has no spaces or escapes, and the brackets from a simple list. */
static struct slice value_shortened(struct slice value)
{
    if (value.size < 2 || value.data[0] != '"') return entity_text_bare_list(value);
    if (memchr(value.data, ' ', value.size) != NULL || memchr(value.data, '\\', value.size) != NULL) return value;
    return (struct slice){value.data + 1, value.size - 2};
}

void entity_text_print_fields(FILE *to, struct slice fields)
{
    if (fields.size == 0) return; /* the text may then be NULL */
    struct scan scan = scan_of(fields.data, fields.size, (char[WHY_BYTES]){0});
    for (struct slice name, value; scan_any_field(&scan, &name, &value);) {
        word_print(to, " ", name);
        word_print(to, "=", value_shortened(value));
    }
}

struct span_text entity_text_span(uint64_t ns)
{
    uint64_t seconds = ns / 1000000000;
    if (ns % 1000000000 != 0) seconds++;
    uint64_t minutes = seconds / 60;
    uint64_t hours = minutes / 60;

    struct span_text span;
    if (hours >= 24)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "d%" PRIu64 "h", hours / 24, hours % 24);
    else if (hours > 0)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "h%" PRIu64 "m", hours, minutes % 60);
    else if (minutes > 0)
        snprintf(span.text, sizeof span.text, "%" PRIu64 "m%" PRIu64 "s", minutes, seconds % 60);
    else
        snprintf(span.text, sizeof span.text, "%" PRIu64 "s", seconds);
    return span;
}

/* Print a timer relative to now. A due time of 0 means that there is no timer, and prints nothing. */
static void timer_print(FILE *to, uint64_t due_ns, uint64_t now_ns)
{
    if (due_ns == UINT64_MAX)
        fputs("  timer off", to);
    else if (due_ns > now_ns)
        fprintf(to, "  timer in %s", entity_text_span(due_ns - now_ns).text);
    else if (due_ns != 0)
        fputs("  timer due", to);
}

void entity_print(FILE *to, const struct pb_entity *entity, uint64_t now_ns)
{
    address_print(to, "", entity->address);
    word_print(to, "  ", entity->phase);
    if (entity->stopped || entity->ended) fprintf(to, ", %s", entity_condition(entity));
    if (!slice_is(entity->record, "{}")) fputc(' ', to);
    entity_text_print_fields(to, entity->record);
    timer_print(to, entity->timer_ns, now_ns);
}

void pair_print(FILE *to, const struct pb_stored_pair *pair, uint64_t now_ns)
{
    address_print(to, "", pair->key);
    address_print(to, " ", pair->value);
    if (pair->value.size < pair->size) fprintf(to, " ... (%s in all)", show_bytes(pair->size));
    timer_print(to, pair->due_ns, now_ns);
}

bool shown_id_read(const char *text, char *to, size_t capacity, struct slice *ret)
{
    struct lockstep_key key;
    if (!key_text_read_tuple(slice_of(text), &key)) return shown_word_read(text, to, capacity, ret);
    if (key.count > capacity) return false;

    *ret = slice_of_bytes(memcpy(to, key.bytes, key.count), key.count);
    return true;
}

bool shown_row_key_read(const char *text, char *to, size_t capacity, struct slice *ret)
{
    const char *slash = strstr(text, "/" KEY_TEXT_OPENING);
    if (shown_word_read(text, to, capacity, ret)) return true;
    if (slash == NULL) return false;

    const size_t table_bytes = (size_t)(slash + 1 - text);
    if (table_bytes > capacity || !shown_id_read(slash + 1, to + table_bytes, capacity - table_bytes, ret))
        return false;

    *ret = slice_of_bytes(memcpy(to, text, table_bytes), table_bytes + ret->size);
    return true;
}

void row_id_print(FILE *to, struct slice id)
{
    struct buffer tuple;
    buffer_open(&tuple, SIZE_MAX / 4);
    if (key_text_is_tuple(id)) key_text_write(id, &tuple);

    if (buffer_count(&tuple) > 0 && !tuple.incomplete)
        word_print(to, "", slice_of_buffer(&tuple));
    else
        address_print(to, "", id);
    buffer_close(&tuple);
}

void row_print(FILE *to, const struct pb_table_row *row)
{
    row_id_print(to, row->id);
    word_print(to, "  ", row->row.size > 0 ? row->row : row->error);
}

void job_print(FILE *to, const struct pb_job *job)
{
    word_print(to, "job ", job->id);
    if (job->origin.size == 0) {
        address_print(to, ": ", job->data);
        return;
    }

    address_print(to, " of ", job->origin);
    word_print(to, ": ", job->message);
    entity_text_print_fields(to, job->fields);
}

static void dead_letter_print_managed(FILE *to, const struct pb_kept_message *kept)
{
    word_print(to, " ", kept->kind);
    if (kept->timer.size > 0) address_print(to, " ", kept->timer);
    if (kept->timer.size == 0 || kept->data.size > 0) address_print(to, " ", kept->data);
    if (kept->timer.size > 0) return;

    word_print(to, " to job ", kept->job);
    word_print(to, " of ", kept->queue);
    address_print(to, ", ", kept->request);
}

static void dead_letter_print_message(FILE *to, const struct pb_kept_message *kept)
{
    bool is_reply = slice_is(kept->kind, "reply"); /* its receiver is a client */
    if (is_reply || slice_is(kept->kind, "returned") || slice_is(kept->kind, "answer")) word_print(to, " ", kept->kind);
    word_print(to, " ", kept->message);
    if (slice_is_json_object(kept->fields)) /* an answer that could not be read has the worker's text instead */
        entity_text_print_fields(to, kept->fields);
    else if (kept->fields.size > 0)
        word_print(to, " ", kept->fields);

    if (kept->from.size != 0 && !is_reply) address_print(to, " from ", kept->from);
    address_print(to, is_reply ? " of " : " to ", kept->to);
}

void dead_letter_print(FILE *to, const struct pb_dead_letter *dead_letter)
{
    const struct pb_kept_message *kept = &dead_letter->message;
    fprintf(to, "dead letter %" PRIu64, dead_letter->id);
    if (dead_letter->copies > 1) fprintf(to, ", %s times", show_count(dead_letter->copies));
    fputc(':', to);

    bool is_managed = kept->timer.size > 0 || kept->job.size > 0;
    if (is_managed)
        dead_letter_print_managed(to, kept);
    else
        dead_letter_print_message(to, kept);
    word_print(to, ": ", dead_letter->why);
}

ProtobufCBinaryData output_slice(struct slice word)
{
    return output_bytes(word.data, word.size);
}

Output__Json *output_json(struct slice text)
{
    return OUTPUT(Json, .text = output_slice(text.size > 0 ? text : slice_of("{}")));
}

Output__Entity *output_entity(const struct pb_entity *entity)
{
    return OUTPUT(Entity, .address = output_slice(entity->address), .phase = output_slice(entity->phase),
                  .condition = output_slice(slice_of(entity_condition(entity))), .due_ns = entity->timer_ns,
                  .epoch = entity->epoch, .fields = output_json(entity->record));
}

Output__Job *output_job(const struct pb_job *job)
{
    if (job->origin.size == 0)
        return OUTPUT(Job, .job = output_slice(job->id), .attempt = job->attempt, .data = output_slice(job->data));
    return OUTPUT(Job, .job = output_slice(job->id), .attempt = job->attempt, .address = output_slice(job->origin),
                  .message = output_slice(job->message), .fields = output_json(job->fields));
}

Output__Job *output_listed_job(const struct pb_listed_job *listed)
{
    Output__Job *output = output_job(&listed->job);
    output->state = output_slice(slice_of(pb_enum_name(&pb_job_state, listed->state)));
    output->since_ns = listed->since_ns;
    output->why = output_slice(listed->why);
    return output;
}

Output__DeadLetter *output_dead_letter(const struct pb_dead_letter *dead_letter)
{
    static char id[24];
    const struct pb_kept_message *kept = &dead_letter->message;
    const bool is_read = slice_is_json_object(kept->fields);
    Output__DeadLetter *ret =
        OUTPUT(DeadLetter, .dead_letter = output_slice(slice_between(id, format_number(id, dead_letter->id))),
               .count = dead_letter->copies, .kind = output_slice(kept->kind), .code = kept->code,
               .why = output_slice(dead_letter->why));

    /* Dead letters of a managed state machine are timers or job results with raw data. Those of entities are
     * messages. */
    if (kept->timer.size > 0) ret->timer = output_slice(kept->timer);
    if (kept->job.size > 0) {
        ret->queue = output_slice(kept->queue);
        ret->job = output_slice(kept->job);
        ret->request = output_slice(kept->request);
    }
    if (kept->timer.size + kept->job.size > 0) {
        ret->data = output_slice(kept->data);
        return ret;
    }

    ret->to = output_slice(kept->to);
    ret->message = output_slice(kept->message);
    ret->fields = output_json(is_read ? kept->fields : slice_of(""));
    if (kept->from.size != 0) ret->from = output_slice(kept->from);
    if (!is_read) ret->text = output_slice(kept->fields);
    return ret;
}
