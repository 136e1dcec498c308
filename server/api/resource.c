/* SPDX-License-Identifier: Apache-2.0 */
/* resource.c - see resource.h. docs/builtin-commands.md has the machine's texts, and docs/http.md the requests. */
#include "server/api/resource.h"

#include <inttypes.h>
#include <sys/param.h>
#include <time.h>

#include "base/json.h"
#include "base/text.h"

#define RESOURCE_EXACT_MAX ((UINT64_C(1) << 53) - 1) /* RFC 7493: a client may round larger numbers */

#define REFUSE_REQUEST(status, why, ...) (why_say(why, __VA_ARGS__), status)

/* Pass this text if the word begins with it. */
static bool word_take(struct word *word, const char *text)
{
    size_t bytes = strlen(text);
    if (word->bytes < bytes || memcmp(word->text, text, bytes) != 0) return false;
    *word = (struct word){word->text + bytes, word->bytes - bytes};
    return true;
}

/* Undo the percent-encoding, and add a final 0. false = an escape is wrong, or the text has a 0 or is too long.
 * is_parameter  a '+' means a space, as in HTML's forms */
static bool resource_decode(struct word word, bool is_parameter, char *to, size_t capacity)
{
    size_t used = 0;
    for (size_t i = 0; i < word.bytes; i++) {
        uint8_t byte = is_parameter && word.text[i] == '+' ? ' ' : (uint8_t)word.text[i];
        if (byte == '%') {
            if (word.bytes - i < 3 || !text_parse_hex(word.text + i + 1, 2, &byte)) return false;
            i += 2;
        }
        if (byte == 0 || used + 1 == capacity) return false;
        to[used++] = (char)byte;
    }
    to[used] = 0;
    return true;
}

/* --- requests --- */

/* HE1: a valid name is a single word for the machine, and is no verb. */
static bool resource_read_name(struct word word, char ret[LOCKSTEP_WORD_BYTES])
{
    return resource_decode(word, false, ret, LOCKSTEP_WORD_BYTES) && name_is_valid(ret);
}

/* The machine checks the rest of what makes a key valid. */
static int resource_read_key(struct word word, bool is_parameter, struct resource *resource, char *why)
{
    char plain[ADDRESS_BYTES];
    char *key = format_word(format_word(plain, resource->type), "/");
    if (!resource_decode(word, is_parameter, key, LOCKSTEP_KEY_BYTES_MAX + 1))
        return REFUSE_REQUEST(400, why, "a key has up to %d bytes, without %%00; write a %% in a key as %%25",
                              LOCKSTEP_KEY_BYTES_MAX);
    address_set(&resource->address, word_of(plain));
    return 0;
}

/* HE1: no byte of the key can end the word. */
static void resource_write_address(const struct resource *resource, const char *verb, struct buffer *text)
{
    char encoded[ADDRESS_ENCODED_BYTES];
    buffer_print(text, "%s%.*s", verb, (int)(format_address(encoded, &resource->address) - encoded), encoded);
}

/* Split off the next NAME=VALUE. false = there is none. */
static bool resource_next_parameter(struct word *rest, struct word *ret_name, struct word *ret_value)
{
    do *ret_value = word_split(rest, '&');
    while (ret_value->bytes == 0 && rest->bytes > 0);
    bool has_one = ret_value->bytes > 0;
    *ret_name = word_split(ret_value, '=');
    return has_one;
}

/* Find the value of the parameter with this name. ret->text is NULL without that parameter.
 * is_alone  the path has no other parameters */
static int resource_find_parameter(struct word parameters, const char *wanted, bool is_alone, struct word *ret,
                                   char *why)
{
    *ret = (struct word){NULL, 0};
    for (struct word name, value; resource_next_parameter(&parameters, &name, &value);) {
        if (is_alone && !word_is(name, wanted))
            return REFUSE_REQUEST(400, why, "this path has no parameter `%.*s`; it has %s", WORD_SHOWN(name), wanted);
        if (!word_is(name, wanted)) continue;
        if (ret->text != NULL) return REFUSE_REQUEST(400, why, "`%s` is given twice", wanted);
        *ret = value;
    }
    return 0;
}

static int resource_refuse_parameters(struct word parameters, char *why)
{
    struct word name, value;
    if (!resource_next_parameter(&parameters, &name, &value)) return 0;
    return REFUSE_REQUEST(400, why, "this path has no parameter `%.*s`, nor any other", WORD_SHOWN(name));
}

/* Write the parameters as an object of strings. The machine converts the values, and refuses unknown names.
 * except  a parameter that is no field; NULL = there is none */
static int resource_write_fields(struct word parameters, const char *except, struct buffer *text, char *why)
{
    char field[LOCKSTEP_WORD_BYTES], decoded[HTTP1_HEAD_BYTES_MAX];
    const char *comma = "";
    buffer_print(text, " {");
    for (struct word name, value; resource_next_parameter(&parameters, &name, &value);) {
        if (except != NULL && word_is(name, except)) continue;
        if (!resource_read_name(name, field))
            return REFUSE_REQUEST(400, why, "there is no parameter `%.*s`", WORD_SHOWN(name));
        if (!resource_decode(value, true, decoded, sizeof decoded))
            return REFUSE_REQUEST(400, why, "`%s` has %%00 or a wrong escape; write a %% as %%25", field);
        buffer_print(text, "%s\"%s\":", comma, field);
        char *to = (char *)buffer_claim(text, 6 * value.bytes + 2); /* an escape has six bytes */
        if (to == NULL) return REFUSE_REQUEST(503, why, "there is no memory for the request now; try again");
        buffer_commit(text, (size_t)(format_string(to, decoded) - to));
        comma = ",";
    }
    buffer_print(text, "}");
    return 0;
}

static bool resource_read_bookmark(struct word word, struct resource_bookmark *ret)
{
    uint8_t id[8];
    struct word cluster = word_split(&word, '-'), position = word_split(&word, '-');
    uint64_t number = word_to_number(word);
    if (cluster.bytes != 2 * sizeof id || !text_parse_hex(cluster.text, cluster.bytes, id)) return false;
    *ret = (struct resource_bookmark){.position = word_to_number(position), .number = (uint32_t)number};
    for (size_t i = 0; i < sizeof id; i++) ret->cluster_id = ret->cluster_id << 8 | id[i];
    return ret->cluster_id != 0 && ret->position != 0 && number <= UINT32_MAX && (number != 0 || word_is(word, "0"));
}

/* When an EventSource connects again, it keeps its URL, and has the newer bookmark in the header. */
static int resource_read_start(const struct http1_request *request, struct resource *resource, char *why)
{
    struct word id;
    int status = resource_find_parameter((struct word){request->query, request->query_bytes}, "after", true, &id, why);
    if (request->last_event_id.bytes > 0) id = (struct word){request->last_event_id.at, request->last_event_id.bytes};
    if (status != 0 || id.bytes == 0 || resource_read_bookmark(id, &resource->start)) return status;
    return REFUSE_REQUEST(400, why, "`%.*s` is not the id of an event", WORD_SHOWN(id));
}

static int resource_write_list(struct resource *resource, struct word parameters, struct buffer *text, char *why)
{
    struct word prefix;
    int status = resource_find_parameter(parameters, "prefix", false, &prefix, why);
    if (status == 0) status = resource_read_key(prefix, true, resource, why);
    if (status != 0) return status;
    resource_write_address(resource, ".list ", text);
    return resource_write_fields(parameters, "prefix", text, why);
}

static int resource_write_schema(struct resource *resource, struct word parameters, struct buffer *text, char *why)
{
    struct word type;
    int status = resource_find_parameter(parameters, "type", true, &type, why);
    if (status != 0) return status;
    if (type.text != NULL && !resource_read_name(type, resource->type))
        return REFUSE_REQUEST(404, why, "there is no type %.*s", WORD_SHOWN(type));
    buffer_print(text, ".schema %s", resource->type);
    return 0;
}

/* name  of the message or the query */
static int resource_write_text(const struct http1_request *request, struct resource *resource, const char *name,
                               struct buffer *text, char *why)
{
    const struct word parameters = {request->query, request->query_bytes};
    switch (resource->kind) {
    case RESOURCE_MESSAGE:
        resource_write_address(resource, "", text);
        buffer_print(text, " %s ", name);
        resource->body_at = buffer_count(text);
        buffer_append(text, request->body, request->body_bytes);
        return resource_refuse_parameters(parameters, why);
    case RESOURCE_QUERY:
        resource_write_address(resource, "", text);
        buffer_print(text, " %s", name);
        return resource_write_fields(parameters, NULL, text, why);
    case RESOURCE_ENTITY:
        resource_write_address(resource, "", text);
        return resource_refuse_parameters(parameters, why);
    case RESOURCE_EVENTS:
        resource_write_address(resource, ".show ", text);
        if (!resource->has_key) buffer_print(text, "-"); /* any key checks the type */
        return resource_read_start(request, resource, why);
    case RESOURCE_LIST: return resource_write_list(resource, parameters, text, why);
    default: return resource_write_schema(resource, parameters, text, why);
    }
}

/* Read TYPE[/KEY[/NAME]]. The path is split before it is decoded, so %2F is a part of the key. */
static int resource_read_path(struct word path, bool is_for_events, struct resource *resource,
                              char name[LOCKSTEP_WORD_BYTES], char *why)
{
    size_t slashes = 0;
    for (size_t i = 0; i < path.bytes; i++) slashes += path.text[i] == '/';
    struct word type = word_split(&path, '/'), key = word_split(&path, '/');
    if (slashes > (is_for_events ? 1 : 2))
        return REFUSE_REQUEST(404, why, "the path has too many parts; write a / in a key as %%2F");
    if (!resource_read_name(type, resource->type))
        return REFUSE_REQUEST(404, why, "there is no type `%.*s`", WORD_SHOWN(type));
    if (slashes == 2 && !resource_read_name(path, name))
        return REFUSE_REQUEST(404, why, "there is no message or query `%.*s`", WORD_SHOWN(path));
    resource->has_key = slashes > 0;
    resource->kind = is_for_events  ? RESOURCE_EVENTS
                     : slashes == 0 ? RESOURCE_LIST
                     : slashes == 1 ? RESOURCE_ENTITY
                                    : RESOURCE_QUERY;
    return resource_read_key(key, false, resource, why);
}

bool resource_has_path(const struct http1_request *request)
{
    struct word path = {request->path, request->path_bytes};
    return word_is(path, "/v1/openapi.json") || word_take(&path, "/v1/entities/") || word_take(&path, "/v1/events/");
}

int resource_read(const struct http1_request *request, struct resource *ret, struct buffer *text, char *why)
{
    struct word path = {request->path, request->path_bytes};
    char name[LOCKSTEP_WORD_BYTES] = "";
    *ret = (struct resource){.kind = RESOURCE_SCHEMA};
    bool is_for_events = word_take(&path, "/v1/events/");
    int status = is_for_events || word_take(&path, "/v1/entities/")
                     ? resource_read_path(path, is_for_events, ret, name, why)
                     : 0;
    if (status != 0) return status;
    if (request->method == HTTP1_POST && ret->kind == RESOURCE_QUERY) {
        ret->kind = RESOURCE_MESSAGE;
    } else if (request->method == HTTP1_POST || (request->method == HTTP1_HEAD && is_for_events)) {
        ret->methods = is_for_events ? "GET" : "GET, HEAD";
        return REFUSE_REQUEST(405, why, "use GET; a message is a POST to /v1/entities/TYPE/KEY/MESSAGE");
    } else if (request->body_bytes > 0) {
        return REFUSE_REQUEST(400, why, "a GET has no body; send a message by POST, and a query's fields in the URL");
    }
    return resource_write_text(request, ret, name, text, why);
}

/* --- replies --- */

/* Whether this value of JSON is a whole number that a client may round. */
static bool resource_is_inexact(struct word value)
{
    (void)word_take(&value, "-");
    return word_to_number(value) > RESOURCE_EXACT_MAX;
}

/* Copy a record, with each such number as a string. */
static void resource_write_record(struct json *json, const char *key, struct word record)
{
    const char *copied = record.text, *end = record.text + record.bytes;
    json_verbatim(json, key, "", 0);
    for (const char *at = record.text; at < end; at++) {
        const char *value = at;
        if (*at == '"') {
            for (at++; at < end - 1 && *at != '"'; at++) at += *at == '\\';
            if (at == end) break;
        } else if (*at == '-' || (*at >= '0' && *at <= '9')) {
            while (at + 1 < end && at[1] != ',' && at[1] != ']' && at[1] != '}') at++;
            if (!resource_is_inexact(word_between(value, at + 1))) continue;
            buffer_append(json->buffer, copied, (size_t)(value - copied));
            buffer_print(json->buffer, "\"%.*s\"", (int)(at + 1 - value), value);
            copied = at + 1;
        }
    }
    buffer_append(json->buffer, copied, (size_t)(end - copied));
}

static void resource_write_word(struct json *json, const char *key, struct word word)
{
    json_bytes(json, key, (const uint8_t *)word.text, word.bytes);
}

/* RFC 3339, with all digits. */
static void resource_write_timer(struct json *json, uint64_t due_ns)
{
    char text[48];
    struct tm utc;
    if (due_ns == 0 || gmtime_r(&(time_t){(time_t)(due_ns / 1000000000)}, &utc) == NULL) {
        json_null(json, "timer");
        return;
    }
    (void)strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", &utc);
    text_append(text, sizeof text, ".%09" PRIu64 "Z", due_ns % 1000000000);
    json_text(json, "timer", text);
}

/* address  with the plain key
 * state    PHASE running|stopped|ended DUE_NS [EPOCH] {FIELDS} */
static void resource_write_entity(struct json *json, struct word address, struct word state)
{
    json_object(json, NULL);
    resource_write_word(json, "type", word_split(&address, '/'));
    resource_write_word(json, "key", address);
    resource_write_word(json, "phase", word_split(&state, ' '));
    struct word condition = word_split(&state, ' ');
    json_bool(json, "stopped", word_is(condition, "stopped"));
    if (word_is(condition, "ended")) json_bool(json, "ended", true);
    resource_write_timer(json, word_to_number(word_split(&state, ' ')));
    if (word_before(state, ' ').bytes < state.bytes && state.text[0] != '{')
        json_number(json, "epoch", word_to_number(word_split(&state, ' ')));
    resource_write_record(json, "record", state);
    json_end(json);
}

/* An entity's line has its address before its state. */
static bool resource_write_line(struct json *json, struct word line)
{
    struct address address;
    if (!address_decode(&address, word_split(&line, ' ')) || line.bytes == 0) return false;
    resource_write_entity(json, address_text(&address), line);
    return true;
}

static bool resource_write_page(struct json *json, struct word reply)
{
    struct word line = word_split(&reply, '\n');
    json_object(json, NULL);
    json_array(json, "entities");
    for (; reply.bytes > 0; line = word_split(&reply, '\n'))
        if (!resource_write_line(json, line)) return false;
    json_end(json);
    if (!word_take(&line, "{\"next\":\"")) return false;
    struct word next = word_before(line, '"');
    if (next.bytes > 0)
        resource_write_word(json, "next", next);
    else
        json_null(json, "next");
    json_end(json);
    return true;
}

bool resource_write_reply(const struct resource *resource, struct word reply, struct buffer *to)
{
    struct json json = json_to_buffer(to);
    if (resource->kind == RESOURCE_ENTITY) return resource_write_line(&json, reply);
    if (resource->kind == RESOURCE_LIST) return resource_write_page(&json, reply);
    if (resource->kind == RESOURCE_SCHEMA) return buffer_append(to, reply.text, reply.bytes) && buffer_print(to, "\n");
    json_object(&json, NULL);
    resource_write_word(&json, "phase", word_split(&reply, ' '));
    if (reply.bytes > 0) resource_write_record(&json, "answer", reply);
    json_end(&json);
    return true;
}

/* --- refusals --- */

/* The machine's "expected ':' at byte 30" counts in a command that the client has never seen. Count in the body. */
static void resource_mend_place(const struct resource *resource, char *why)
{
    static const char words[] = " at byte ";
    char *place = strncmp(why, "expected ", strlen("expected ")) == 0 ? strstr(why, words) : NULL;
    uint64_t byte = place != NULL ? word_to_number(word_of(place + strlen(words))) : 0;
    if (byte > resource->body_at)
        why_say(why, "%.*s%s%" PRIu64, (int)(place - why), why, words, byte - resource->body_at);
}

int resource_read_refusal(const struct resource *resource, int32_t code, struct word reply, const char **ret_outcome,
                          char *ret_message)
{
    why_say(ret_message, "%.*s", (int)MIN(reply.bytes, WHY_BYTES), reply.text);
    if (code == LOCKSTEP_MALFORMED) resource_mend_place(resource, ret_message);
    *ret_outcome = code == LOCKSTEP_NO_REPLY || code == LOCKSTEP_ENDED ? NULL : "refused";
    switch (code) {
    case LOCKSTEP_MALFORMED: return 400;
    case LOCKSTEP_INTERNAL: return 403;
    case LOCKSTEP_NO_SUCH_NAME:
    case LOCKSTEP_ABSENT: return 404;
    case LOCKSTEP_ENDED: return 410;
    case LOCKSTEP_KEY_REUSED: return 422;
    case LOCKSTEP_TOO_MANY: return 429;
    case LOCKSTEP_FAULTED:
    case LOCKSTEP_BAD_SIZE:
    case LOCKSTEP_READ_ONLY: return 500;
    case LOCKSTEP_MOVED:
    case LOCKSTEP_FENCED: return 503;
    case LOCKSTEP_OVER_QUOTA: return 507;
    case LOCKSTEP_NO_REPLY: return 504;
    default: return 409;
    }
}

/* --- events --- */

static void resource_write_id(struct resource_bookmark next, struct buffer *to)
{
    buffer_print(to, "id: %016" PRIx64 "-%" PRIu64 "-%" PRIu32 "\n", next.cluster_id, next.position, next.number);
}

void resource_write_state(const struct resource *resource, struct word reply, struct resource_bookmark next,
                          struct buffer *to)
{
    struct json json = json_to_buffer(to);
    struct word line = word_split(&reply, '\n');
    resource_write_id(next, to);
    buffer_print(to, "%sdata: ", reply.bytes > 0 ? "" : "event: absent\n");
    if (reply.bytes == 0 || !resource_write_line(&json, line)) {
        json_object(&json, NULL);
        json_text(&json, "type", resource->type);
        resource_write_word(&json, "key", address_key(&resource->address));
        json_end(&json);
    }
    buffer_print(to, "\n");
}

void resource_write_event(struct word name, struct word content, struct resource_bookmark next, struct buffer *to)
{
    struct json json = json_to_buffer(to);
    resource_write_id(next, to);
    buffer_print(to, "data: ");
    resource_write_entity(&json, name, content);
    buffer_print(to, "\n");
}

void resource_write_progress(const struct resource_bookmark *next, struct buffer *to)
{
    buffer_print(to, ":\n");
    if (next != NULL) resource_write_id(*next, to);
    buffer_print(to, "\n");
}
