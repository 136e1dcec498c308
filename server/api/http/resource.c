/* SPDX-License-Identifier: Apache-2.0 */
/* resource.c - translates between the REST paths for entities and jobs, and the protobuf API.
 *
 * A resource is the thing that a URL names. The start of the path, called the root, selects entities, events, jobs,
 * a managed state or the schema. The remaining segments and the HTTP method select one gRPC method; for example, POST
 * /v1/entities/TYPE/KEY/MESSAGE becomes Ask. Segments, query parameters and the body then become fields of that
 * method's request. The second half of the file turns responses into JSON.
 *
 * The event stream has no enum pb_kind of its own, and is represented by KIND_PLAIN. The guide "Entity API" describes the
 * requests. */
#include "server/api/http/resource.h"

#include "base/text.h"
#include "lockstep/errors.h"
#include "statemachine/records/key_text.h"
#include "statemachine/records/pb_json.h"

#define RESOURCE_EXACT_MAX ((UINT64_C(1) << 53) - 1) /* RFC 7493: a client may round larger numbers */

#define REFUSE_REQUEST(status, why, ...) (reason_format(why, __VA_ARGS__), status)

/* Undo the percent-encoding, and add a final 0. false = an escape is wrong, or the text is too long.
 * is_parameter  a '+' means a space, as in HTML's forms */
static bool resource_decode_bytes(struct slice word, bool is_parameter, char *to, size_t capacity, size_t *ret_bytes)
{
    size_t used = 0;
    for (const char *at = word.data, *end = at + word.size; at < end; used++) {
        const bool is_space = is_parameter && *at == '+';
        if (used + 1 == capacity || !text_take_percent(&at, end, &to[used])) return false;
        if (is_space) to[used] = ' ';
    }

    to[used] = 0;
    *ret_bytes = used;
    return true;
}

/* The same for a text, which cannot contain a 0. */
static bool resource_decode(struct slice word, bool is_parameter, char *to, size_t capacity)
{
    size_t bytes;
    return resource_decode_bytes(word, is_parameter, to, capacity, &bytes) && strlen(to) == bytes;
}

/* --- requests --- */

static bool resource_read_name(struct slice word, char ret[LOCKSTEP_WORD_BYTES])
{
    return resource_decode(word, false, ret, LOCKSTEP_WORD_BYTES) && name_is_valid(ret);
}

/* Decode the next NAME=VALUE. ret_value must hold HTTP1_HEAD_BYTES_MAX. Returns 1, 0 at the end, or -1 with `why`. */
static int resource_next_parameter(struct slice *rest, char ret_name[LOCKSTEP_WORD_BYTES], char *ret_value, char *why)
{
    struct slice value = slice_split(rest, '&');
    while (value.size == 0 && rest->size > 0) value = slice_split(rest, '&');
    if (value.size == 0) return 0;

    const struct slice name = slice_split(&value, '=');
    if (!resource_read_name(name, ret_name))
        return REFUSE_REQUEST(-1, why, "there is no parameter `%.*s`", SLICE_SHOWN(name));
    if (!resource_decode(value, true, ret_value, HTTP1_HEAD_BYTES_MAX))
        return REFUSE_REQUEST(-1, why, "`%s` has %%00 or a wrong escape; write a %% as %%25", ret_name);
    return 1;
}

/* Turn query parameters into request fields. If `only` is NULL, every field is accepted under its own name.
 * Otherwise only that parameter is accepted, and is stored as `field`; "" accepts none. */
static bool resource_put_parameters(struct pb_builder *builder, struct slice parameters, const char *only,
                                    const char *field)
{
    char name[LOCKSTEP_WORD_BYTES], value[HTTP1_HEAD_BYTES_MAX];
    int rc;

    while ((rc = resource_next_parameter(&parameters, name, value, builder->why)) == 1) {
        if (only != NULL && strcmp(name, only) != 0)
            return reason_format(builder->why, "this path has no parameter `%s`%s%s", name,
                                 only[0] != 0 ? "; it has " : ", nor any other", only);
        if (!pb_builder_put(builder, slice_of(only != NULL ? field : name), slice_of(value))) return false;
    }
    return rc == 0;
}

/* The keys of an index are given as text. The parameter `equal` is such a key for the field `prefix`. */
static bool resource_put_listing_parameter(struct pb_builder *builder, struct slice name, struct slice value)
{
    const bool is_equal = slice_is(name, "equal");
    const bool is_key = is_equal || slice_is(name, "from") || slice_is(name, "below");
    if (!is_key || builder->type != &pb_list_rows_request) return pb_builder_put(builder, name, value);

    struct lockstep_key key;
    if (!key_text_read(value, &key))
        return reason_format(builder->why, "`%.*s` is not a key; %s", SLICE_WHOLE(name), KEY_TEXT_ADVICE);
    return pb_builder_put(builder, is_equal ? slice_of("prefix") : name, slice_of_bytes(key.bytes, key.count));
}

/* Turn all query parameters into request fields. Their values are keys and ids, which may have any bytes. The longest
 * key fits into a request's head only as base64, in which a '+' needs no escape. */
static bool resource_put_binary_parameters(struct pb_builder *builder, struct slice parameters)
{
    while (parameters.size > 0) {
        struct slice encoded = slice_split(&parameters, '&');
        if (encoded.size == 0) continue;

        const struct slice name = slice_split(&encoded, '=');
        const bool is_base64 = slice_is(name, "after_base64");
        char value[HTTP1_HEAD_BYTES_MAX];
        size_t bytes;
        if (!resource_decode_bytes(encoded, !is_base64, value, sizeof value, &bytes))
            return reason_format(builder->why, "`%.*s` has a wrong escape; write a %% as %%25", SLICE_SHOWN(name));
        if (is_base64 && !text_parse_base64(value, &bytes))
            return reason_format(builder->why, "`after_base64` is not valid base64");

        if (!resource_put_listing_parameter(builder, is_base64 ? slice_of("after") : name,
                                            (struct slice){value, bytes}))
            return false;
    }
    return true;
}

/* Pass a query's parameters as a JSON object of strings. The state machine converts the values, and rejects unknown
 * names. */
static bool resource_put_query_fields(struct pb_builder *builder, struct slice parameters)
{
    char name[LOCKSTEP_WORD_BYTES], value[HTTP1_HEAD_BYTES_MAX];
    char fields[7 * HTTP1_HEAD_BYTES_MAX]; /* large enough even if every byte is escaped */
    char *end = format_word(fields, "{");
    int rc;

    while ((rc = resource_next_parameter(&parameters, name, value, builder->why)) == 1) {
        if (end > fields + 1) end = format_word(end, ",");
        end = format_string(end, name);
        end = format_word(end, ":");
        end = format_string(end, value);
    }
    if (rc != 0) return false;

    end = format_word(end, "}");
    return pb_builder_put(builder, slice_of("fields"), slice_between(fields, end));
}

/* The segments after /v1/ROOT/: TYPE/KEY/MESSAGE, or QUEUE/ID/VERB. */
struct resource_path {
    unsigned count;
    char first[LOCKSTEP_WORD_BYTES], middle[LOCKSTEP_KEY_BYTES_MAX + 1], last[LOCKSTEP_WORD_BYTES];
};

/* Split the path before decoding, so that %2F stays inside a key (F16). `noun` names the first segment in errors. */
static int resource_split_path(struct slice path, const char *noun, struct resource_path *ret, char *why)
{
    *ret = (struct resource_path){.count = 1};
    for (size_t i = 0; i < path.size; i++)
        if (path.data[i] == '/') ret->count++;
    const struct slice first = slice_split(&path, '/');
    const struct slice middle = slice_split(&path, '/');

    if (ret->count > 3) return REFUSE_REQUEST(404, why, "the path has too many parts; write a / in a key as %%2F");
    if (!resource_read_name(first, ret->first))
        return REFUSE_REQUEST(404, why, "there is no %s `%.*s`", noun, SLICE_SHOWN(first));
    if (ret->count == 3 && !resource_read_name(path, ret->last))
        return REFUSE_REQUEST(404, why, "there is no message or query `%.*s`", SLICE_SHOWN(path));
    if (resource_decode(middle, false, ret->middle, sizeof ret->middle)) return 0;
    return REFUSE_REQUEST(400, why, "a key has up to %d bytes, without %%00; write a %% in a key as %%25",
                          LOCKSTEP_KEY_BYTES_MAX);
}

enum root { ROOT_ENTITIES, ROOT_EVENTS, ROOT_JOBS, ROOT_STATE, ROOT_SCHEMA, ROOT_NONE };

static enum root resource_take_root(struct slice *path)
{
    if (slice_take(path, "/v1/entities/")) return ROOT_ENTITIES;
    if (slice_take(path, "/v1/events/")) return ROOT_EVENTS;
    if (slice_take(path, "/v1/jobs/")) return ROOT_JOBS;
    if (slice_take(path, "/v1/state/")) return ROOT_STATE;
    if (slice_is(*path, "/v1/openapi.json")) return ROOT_SCHEMA;
    return ROOT_NONE;
}

bool resource_has_path(const struct http1_request *request)
{
    return resource_take_root(&(struct slice){request->path, request->path_bytes}) != ROOT_NONE;
}

bool resource_is_for_managed(const struct http1_request *request)
{
    const enum root root = resource_take_root(&(struct slice){request->path, request->path_bytes});
    return root == ROOT_JOBS || root == ROOT_STATE;
}

/* Choose the method for the rest of a path below /v1/state/. Returns 0, or an HTTP error status. */
static int resource_choose_listing(struct slice rest, struct resource *ret, char *why)
{
    if (slice_is(rest, "tables")) ret->kind = KIND_LIST_TABLES;
    if (slice_is(rest, "rows")) ret->kind = KIND_LIST_ROWS;
    if (slice_is(rest, "keys")) ret->kind = KIND_LIST_KEYS;

    if (ret->kind != KIND_PLAIN) return 0;
    return REFUSE_REQUEST(404, why, "write /v1/state/tables, /v1/state/rows?table=NAME or /v1/state/keys");
}

/* Choose the method for a path. Returns 0, or an HTTP error status. */
static int resource_choose_kind(enum root root, const struct resource_path *path, bool is_post, struct resource *ret,
                                char *why)
{
    static const char *const job_verbs[] = {"renew", "finish", "fail"};           /* in the order of enum pb_kind */
    static const enum pb_kind entity_kinds[] = {KIND_LIST, KIND_SHOW, KIND_READ}; /* by the number of segments */

    if (root == ROOT_EVENTS && path->count == 3)
        return REFUSE_REQUEST(404, why, "the path has too many parts; write a / in a key as %%2F");
    if (root == ROOT_SCHEMA) ret->kind = KIND_GET_SCHEMA;
    if (root == ROOT_ENTITIES) ret->kind = path->count == 3 && is_post ? KIND_ASK : entity_kinds[path->count - 1];
    if (root != ROOT_JOBS) return 0;

    if (path->count == 2 && strcmp(path->middle, "take") == 0) ret->kind = KIND_TAKE;
    for (unsigned i = 0; i < sizeof job_verbs / sizeof *job_verbs; i++)
        if (strcmp(path->last, job_verbs[i]) == 0) ret->kind = KIND_RENEW + i;
    if (ret->kind != KIND_PLAIN) return 0;
    return REFUSE_REQUEST(404, why, "write /v1/jobs/QUEUE/take, or /v1/jobs/QUEUE/ID/renew, finish or fail");
}

/* Encode the gRPC request from the path, the parameters and the body. Returns false with the reason in builder->why. */
static bool resource_build(const struct http1_request *request, const struct resource_path *path,
                           struct resource *resource, struct pb_builder *builder)
{
    struct slice parameters = {request->query, request->query_bytes};
    struct slice body = slice_of_bytes(request->body, request->body_bytes);
    const struct slice id = slice_of_bytes(request->last_event_id.data, request->last_event_id.size);
    const enum pb_kind kind = resource->kind;
    if (kind == KIND_GET_SCHEMA) return resource_put_parameters(builder, parameters, "type", "type");
    if (kind == KIND_LIST_TABLES || kind == KIND_LIST_ROWS || kind == KIND_LIST_KEYS)
        return resource_put_binary_parameters(builder, parameters);

    /* The first field of every other request is the queue or the address. */
    const bool is_job = kind >= KIND_TAKE;
    const struct slice subject = is_job ? slice_of(path->first) : address_text(&resource->address);
    if (!pb_builder_put(builder, slice_of(builder->type->fields->name), subject)) return false;
    if (kind == KIND_LIST) return resource_put_parameters(builder, parameters, NULL, NULL);

    /* A reconnecting EventSource keeps its URL, so the bookmark in Last-Event-ID overrides the one in `after`. */
    if (kind == KIND_PLAIN) {
        const size_t before = buffer_count(builder->to);
        if (!resource_put_parameters(builder, parameters, "after", "bookmark")) return false;
        if (id.size > 0) buffer_truncate(builder->to, before);
        pb_append(builder->to, &(struct pb_watch_entities_request){.bookmark = id});
        resource->is_resumed = buffer_count(builder->to) > before;
        return true;
    }

    if (path->count == 3) {
        const char *field = is_job ? "id" : "message";
        const char *value = is_job ? path->middle : path->last;
        if (!pb_builder_put(builder, slice_of(field), slice_of(value))) return false;
    }

    /* A query takes its fields from the URL. Any other request accepts no parameters here. */
    if (kind == KIND_READ) return resource_put_query_fields(builder, parameters);
    if (!resource_put_parameters(builder, parameters, "", NULL)) return false;

    /* The body may be a file as an editor has saved it. */
    if (text_is_utf16(body.data, body.size)) return reason_format(builder->why, TEXT_UTF16_ERROR);
    const size_t mark_bytes = text_mark_bytes(body.data, body.size);
    if (mark_bytes > 0) body = slice_between(body.data + mark_bytes, body.data + body.size);

    return kind == KIND_ASK ? pb_builder_put(builder, slice_of("fields"), body) : pb_builder_read(builder, body);
}

/* The value of the Allow header. */
static const char *resource_allowed_methods(enum root root, enum pb_kind kind, bool is_command)
{
    if (is_command) return "POST";
    if (root == ROOT_EVENTS) return "GET";
    return kind == KIND_READ ? "GET, HEAD, POST" : "GET, HEAD"; /* queries and messages share their paths */
}

int resource_read(const struct http1_request *request, struct resource *ret, struct buffer *to, char *why)
{
    struct slice rest = {request->path, request->path_bytes};
    struct resource_path path = {0};
    char address[ADDRESS_BYTES + 1] = "";
    const enum root root = resource_take_root(&rest);
    *ret = (struct resource){0};

    int status = 0;
    if (root == ROOT_STATE)
        status = resource_choose_listing(rest, ret, why);
    else if (root != ROOT_SCHEMA)
        status = resource_split_path(rest, root == ROOT_JOBS ? "queue" : "type", &path, why);
    if (status == 0) status = resource_choose_kind(root, &path, request->method == HTTP1_POST, ret, why);
    if (status != 0) return status;

    /* Commands need POST, and everything else GET or HEAD. */
    const struct pb_method *method = pb_method_of(ret->kind);
    const bool is_command = method != NULL && !method->is_query;
    if (is_command != (request->method == HTTP1_POST) || request->method == HTTP1_OTHER ||
        (request->method == HTTP1_HEAD && root == ROOT_EVENTS)) {
        ret->methods = resource_allowed_methods(root, ret->kind, is_command);
        return REFUSE_REQUEST(
            405, why, is_command ? "use POST" : "use GET; a message is a POST to /v1/entities/TYPE/KEY/MESSAGE");
    }
    if (!is_command && request->body_bytes > 0)
        return REFUSE_REQUEST(400, why, "a GET has no body; send a message by POST, and a query's fields in the URL");

    text_append(address, sizeof address, "%s%s%s", path.first, path.count > 1 ? "/" : "", path.middle);
    address_set(&ret->address, slice_of(address));
    struct pb_builder builder = {method != NULL ? method->request : &pb_watch_entities_request, to, why, 0};
    return resource_build(request, &path, ret, &builder) ? 0 : 400;
}

/* --- responses --- */

/* Whether this value of JSON is a whole number that a client may round. */
static bool resource_is_inexact(struct slice value)
{
    (void)slice_take(&value, "-");
    return slice_to_number(value) > RESOURCE_EXACT_MAX;
}

/* Copy a JSON record, quoting the integers that JavaScript would round. */
static void resource_write_record(struct json *json, const char *key, struct slice record)
{
    /* Everything before `copied` is already in the output. Unchanged text is copied in runs between the quoted
     * numbers. */
    const char *copied = record.data, *end = record.data + record.size;
    json_verbatim(json, key, "", 0); /* writes only the key */

    for (const char *at = record.data; at < end; at++) {
        const char *value = at;
        if (*at == '"') {
            /* Skip the string, so that digits inside are left alone. */
            for (at++; at < end - 1 && *at != '"'; at++)
                if (*at == '\\') at++;
            if (at == end) break;
        } else if (*at == '-' || (*at >= '0' && *at <= '9')) {
            while (at + 1 < end && at[1] != ',' && at[1] != ']' && at[1] != '}') at++;
            if (!resource_is_inexact(slice_between(value, at + 1))) continue;

            buffer_append(json->buffer, copied, (size_t)(value - copied));
            buffer_print(json->buffer, "\"%.*s\"", (int)(at + 1 - value), value);
            copied = at + 1;
        }
    }
    buffer_append(json->buffer, copied, (size_t)(end - copied));
}

static void resource_write_slice(struct json *json, const char *key, struct slice word)
{
    json_bytes(json, key, (const uint8_t *)word.data, word.size);
}

static void resource_write_timer(struct json *json, uint64_t due_ns)
{
    if (due_ns == 0)
        json_null(json, "timer");
    else
        json_text(json, "timer", text_write_time(due_ns, 9).text);
}

static void resource_write_address(struct json *json, struct slice address)
{
    resource_write_slice(json, "type", slice_split(&address, '/'));
    resource_write_slice(json, "key", address);
}

static void resource_write_entity(struct json *json, const struct pb_entity *entity)
{
    json_object(json, NULL);
    resource_write_address(json, entity->address);
    resource_write_slice(json, "phase", entity->phase);
    json_bool(json, "stopped", entity->stopped);
    if (entity->ended) json_bool(json, "ended", true);
    resource_write_timer(json, entity->timer_ns);
    if (entity->epoch != 0) json_number(json, "epoch", entity->epoch);
    resource_write_record(json, "record", entity->record);
    json_end(json);
}

/* Write a server-sent event. A bare bookmark becomes a comment with an id, which keeps the connection alive and
 * advances Last-Event-ID without notifying the application. */
static void resource_write_event(const struct resource *resource, const struct pb_watch_entities_response *event,
                                 struct buffer *to)
{
    struct json json = json_to_buffer(to);
    const bool has_data = event->absent || event->entity.address.size > 0;
    buffer_print(to, "%sid: %.*s\n%s%s", has_data ? "" : ":\n", SLICE_WHOLE(event->bookmark),
                 event->absent ? "event: absent\n" : "", has_data ? "data: " : "");

    if (event->absent) {
        json_object(&json, NULL);
        resource_write_address(&json, address_text(&resource->address));
        json_end(&json);
    } else if (has_data) {
        resource_write_entity(&json, &event->entity);
    }
    buffer_print(to, "\n");
}

static void resource_write_job(struct json *json, const struct pb_job *job)
{
    json_object(json, NULL);
    resource_write_slice(json, "id", job->id);
    json_number(json, "attempt", job->attempt);
    if (job->origin.size == 0) {
        resource_write_slice(json, "data", job->data);
    } else {
        resource_write_slice(json, "origin", job->origin);
        resource_write_slice(json, "message", job->message);
        resource_write_record(json, "fields", job->fields);
    }
    json_end(json);
}

static void resource_write_tuple(struct json *json, struct slice id)
{
    struct buffer text;
    buffer_open(&text, SIZE_MAX / 4);
    key_text_write(id, &text);

    resource_write_slice(json, "tuple", slice_of_buffer(&text));
    json->buffer->incomplete |= text.incomplete;
    buffer_close(&text);
}

static void resource_write_rows(struct json *json, struct pb_list_rows_response *page)
{
    json_object(json, NULL);
    json_array(json, "rows");
    for (struct pb_table_row row; pb_next(&page->rows, &row);) {
        json_object(json, NULL);
        resource_write_slice(json, "id", row.id);
        if (key_text_is_tuple(row.id)) resource_write_tuple(json, row.id);
        if (row.row.size > 0)
            resource_write_record(json, "row", row.row);
        else
            resource_write_slice(json, "error", row.error);
        json_end(json);
    }
    json_end(json);

    json_bool(json, "more", page->more);
    if (page->next.size > 0) resource_write_slice(json, "next", page->next);
    json_end(json);
}

/* Write the members of the JSON object for a response to Ask, Read, List or Take. */
static void resource_write_members(enum pb_kind kind, union pb_any *response, struct json *json)
{
    if (kind == KIND_ASK || kind == KIND_READ) {
        resource_write_slice(json, "phase", response->ask_response.phase);
        if (response->ask_response.answer.size > 0)
            resource_write_record(json, "answer", response->ask_response.answer);
        return;
    }

    if (kind == KIND_LIST) {
        json_array(json, "entities");
        for (struct pb_entity entity; pb_next(&response->list_response.entities, &entity);)
            resource_write_entity(json, &entity);
        json_end(json);

        if (response->list_response.next.size > 0)
            resource_write_slice(json, "next", response->list_response.next);
        else
            json_null(json, "next");
        return;
    }

    json_array(json, "jobs");
    for (struct pb_job job; kind == KIND_TAKE && pb_next(&response->take_response.jobs, &job);)
        resource_write_job(json, &job);
    json_end(json);
}

bool resource_write(const struct resource *resource, struct slice bytes, struct buffer *to)
{
    const enum pb_kind kind = resource->kind;
    const struct pb_type *type = kind != KIND_PLAIN ? pb_method_of(kind)->response : &pb_watch_entities_response;
    struct json json = json_to_buffer(to);
    union pb_any response;
    if (!pb_read_as(type, bytes, &response)) return false;

    if (kind == KIND_PLAIN) {
        resource_write_event(resource, &response.watch_entities_response, to);
    } else if (kind == KIND_GET_SCHEMA) {
        buffer_print(to, "%.*s\n", SLICE_WHOLE(response.schema.openapi));
    } else if (kind == KIND_SHOW) {
        resource_write_entity(&json, &response.show_response.entity);
    } else if (kind == KIND_LIST_ROWS) {
        resource_write_rows(&json, &response.list_rows_response);
    } else if (kind > KIND_TAKE) {
        pb_json_write(&json, NULL, type, &response);
    } else {
        json_object(&json, NULL);
        resource_write_members(kind, &response, &json);
        json_end(&json);
    }
    return true;
}

int resource_status_of(int32_t code)
{
    switch (code) {
    case LOCKSTEP_MALFORMED: return 400;
    case LOCKSTEP_INTERNAL: return 403;
    case LOCKSTEP_NO_METHOD:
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
    case LOCKSTEP_PENDING:
    case LOCKSTEP_NO_REPLY: return 504;
    default: return 409;
    }
}
