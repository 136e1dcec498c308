/* SPDX-License-Identifier: Apache-2.0 */
/* schema.c - the method GetSchema: describes the types and their HTTP paths (../docs/api.md) as an OpenAPI document.
 *
 * The names of components:   line             a struct in an answer or a record, which has all its fields
 *                            line.input       the same struct in a request
 *                            line.2           another struct of that name, from another source file
 *                            order.entity     also order.phase, order.page and order.reply, for each type
 *
 * An author's names have no '.', so they collide with none of these, and they need no escapes (NAME_FORM).
 * Source: OpenAPI 3.0.3, because more generators read that version than 3.1. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "extensions/entities/runtime/internal.h"

#define REFERENCE(section, name) "{'$ref':'#/components/" section "/" name "'}"
#define SCHEMA(name)             REFERENCE("schemas", name)
#define PARAMETER(name)          REFERENCE("parameters", name) ","
#define CONTENT(media)           "'content':{'" media "':{'schema':"
#define JSON_CONTENT             CONTENT("application/json")

/* A struct that the document refers to. */
struct component {
    const struct lockstep_layout *layout;
    bool is_input;
    unsigned number; /* among the different structs of this name, from 1 */
};

struct schema {
    struct buffer *text;
    struct buffer components; /* of struct component */
};

/* Append JSON. To keep the callers readable, ' stands for ", and a trailing comma before a closing bracket is
 * dropped. */
__attribute__((format(printf, 2, 3))) static void schema_put(struct schema *schema, const char *format, ...)
{
    char text[1024];
    va_list arguments;
    va_start(arguments, format);
    int bytes = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    lk_assert(bytes < (int)sizeof text);

    for (const char *at = text; *at != 0 && !schema->text->incomplete; at++) {
        size_t count = buffer_count(schema->text);
        if ((*at == '}' || *at == ']') && buffer_bytes(schema->text)[count - 1] == ',')
            buffer_truncate(schema->text, count - 1);
        buffer_append(schema->text, *at == '\'' ? "\"" : at, 1);
    }
}

/* --- structs --- */

static size_t schema_component_count(const struct schema *schema)
{
    return buffer_count(&schema->components) / sizeof(struct component);
}

static struct component schema_component_at(const struct schema *schema, size_t i)
{
    struct component component;
    memcpy(&component, buffer_bytes(&schema->components) + i * sizeof component, sizeof component);
    return component;
}

/* Find the component, or add it to those that the document must define. */
static struct component schema_component_of(struct schema *schema, const struct lockstep_layout *layout, bool is_input)
{
    struct component wanted = {layout, is_input, 1};
    for (size_t i = 0; i < schema_component_count(schema); i++) {
        struct component known = schema_component_at(schema, i);
        if (known.is_input != is_input || strcmp(known.layout->name, layout->name) != 0) continue;
        if (layout_equal(known.layout, layout)) return known;
        wanted.number++;
    }

    buffer_append(&schema->components, &wanted, sizeof wanted);
    return wanted;
}

static void schema_put_name(struct schema *schema, struct component component)
{
    schema_put(schema, "%s", component.layout->name);
    if (component.number > 1) schema_put(schema, ".%u", component.number);
    if (component.is_input) schema_put(schema, ".input");
}

static void schema_put_reference(struct schema *schema, const struct lockstep_layout *layout, bool is_input)
{
    schema_put(schema, "{'$ref':'#/components/schemas/");
    schema_put_name(schema, schema_component_of(schema, layout, is_input));
    schema_put(schema, "'}");
}

static void schema_put_integer(struct schema *schema, bool is_signed, uint32_t bits)
{
    if (bits == 64) {
        schema_put(schema, SCHEMA("lockstep.%sint64"), is_signed ? "" : "u");
        return;
    }

    const uint32_t value_bits = is_signed ? bits - 1 : bits;
    int64_t max = (INT64_C(1) << value_bits) - 1;
    schema_put(schema, "{'type':'integer','format':'int%d','minimum':%" PRId64 ",'maximum':%" PRId64 "}",
               max > INT32_MAX ? 64 : 32, is_signed ? -max - 1 : 0, max);
}

static void schema_put_value(struct schema *schema, const struct lockstep_field *field, bool is_input)
{
    if (field->items_max != 0) schema_put(schema, "{'type':'array','maxItems':%" PRIu32 ",'items':", field->items_max);
    switch (field->kind) {
    case LOCKSTEP_TEXT: schema_put(schema, "{'type':'string','maxLength':%" PRIu32 "}", field->item_bytes - 1); break;
    case LOCKSTEP_BOOL: schema_put(schema, "{'type':'boolean'}"); break;
    case LOCKSTEP_DOUBLE: schema_put(schema, "{'type':'number','format':'double'}"); break;
    case LOCKSTEP_STRUCT: schema_put_reference(schema, field->layout, is_input); break;
    default: schema_put_integer(schema, field->kind == LOCKSTEP_SIGNED, 8 * field->item_bytes);
    }
    if (field->items_max != 0) schema_put(schema, "}");
}

static bool layout_has_required(const struct lockstep_layout *layout)
{
    for (uint32_t i = 0; i < layout->field_count; i++)
        if (layout->fields[i].is_required) return true;
    return false;
}

/* Define a struct's schema. Only requests forbid additional properties: a later version may add fields to its
 * answers, and clients that were generated from this document must still accept those. */
static void schema_put_component(struct schema *schema, struct component component)
{
    const struct lockstep_layout *layout = component.layout;
    const struct lockstep_field *end = layout->fields + layout->field_count;

    schema_put(schema, "'");
    schema_put_name(schema, component);
    schema_put(schema, "':{'type':'object',%s'properties':{",
               component.is_input ? "'additionalProperties':false," : "");
    for (const struct lockstep_field *field = layout->fields; field < end; field++) {
        schema_put(schema, "'%s':", field->name);
        schema_put_value(schema, field, component.is_input);
        schema_put(schema, ",");
    }
    schema_put(schema, "},");

    /* OpenAPI forbids an empty list. */
    if (component.is_input ? layout_has_required(layout) : layout->field_count > 0) {
        schema_put(schema, "'required':[");
        for (const struct lockstep_field *field = layout->fields; field < end; field++)
            if (field->is_required || !component.is_input) schema_put(schema, "'%s',", field->name);
        schema_put(schema, "]");
    }
    schema_put(schema, "},");
}

/* --- paths --- */

/* Whether this is the first rule by which a client reaches its message or query. All those rules declare the same
 * answer. */
static bool rule_begins_path(const struct lockstep_behaviour *behaviour, const struct lockstep_rule *rule)
{
    if ((rule->kind != LOCKSTEP_MESSAGE && rule->kind != LOCKSTEP_QUERY) || rule->access != LOCKSTEP_PUBLIC)
        return false;

    for (const struct lockstep_rule *other = behaviour->rules; other < rule; other++)
        if (other->kind == rule->kind && other->access == LOCKSTEP_PUBLIC &&
            strcmp(other->message->name, rule->message->name) == 0)
            return false;
    return true;
}

/* Begin an operation, and leave its list of parameters open. `name` is the message or the query, or "" if there is
 * none. */
static void schema_begin_operation(struct schema *schema, const char *method, const char *verb, const char *type,
                                   const char *name)
{
    schema_put(schema, "'%s':{'operationId':'%s.%s%s%s','tags':['%s'],'parameters':[", method, verb, type,
               name[0] != 0 ? "." : "", name, type);
}

#define RESPONSES(description, content)                                                                                \
    "'responses':{'default':" REFERENCE("responses", "error") ",'200':{'description':'" description "'," content
#define RESPONSES_END "}}}}},"
/* Up to the schema of the answer. Takes the type. */
#define REPLY_SCHEMA(required)                                                                                         \
    "{'type':'object','required':['phase'" required "],'properties':{'phase':" SCHEMA("%s.phase") ",'answer':"

/* In a URL, a list or a struct is a text that holds its JSON. */
static void schema_put_parameter(struct schema *schema, const struct lockstep_field *field)
{
    schema_put(schema, "{'name':'%s','in':'query',%s", field->name, field->is_required ? "'required':true," : "");
    if (field->items_max != 0 || field->kind == LOCKSTEP_STRUCT) {
        schema_put(schema, "'description':'JSON','schema':{'type':'string'}},");
        return;
    }

    schema_put(schema, "'schema':");
    schema_put_value(schema, field, true);
    schema_put(schema, "},");
}

static void schema_put_rule_operation(struct schema *schema, const char *type, const struct lockstep_rule *rule)
{
    const struct lockstep_layout *message = rule->message;
    if (rule->kind == LOCKSTEP_QUERY) {
        schema_begin_operation(schema, "get", "query", type, message->name);
        schema_put(schema, PARAMETER("key"));
        for (uint32_t i = 0; i < message->field_count; i++) schema_put_parameter(schema, &message->fields[i]);
        schema_put(schema, "],");
    } else {
        schema_begin_operation(schema, "post", "ask", type, message->name);
        schema_put(schema,
                   PARAMETER("key") PARAMETER("idempotency-key") PARAMETER("key-minutes") PARAMETER("timeout") "],");
        schema_put(schema, "'requestBody':{%s" JSON_CONTENT, layout_has_required(message) ? "'required':true," : "");
        schema_put_reference(schema, message, true);
        schema_put(schema, "}}},");
    }

    schema_put(schema, RESPONSES("The reply", JSON_CONTENT));
    if (rule->answer != NULL) {
        schema_put(schema, REPLY_SCHEMA(",'answer'"), type);
        schema_put_reference(schema, rule->answer, false);
        schema_put(schema, "}}");
    } else {
        schema_put(schema, SCHEMA("%s.reply"), type);
    }
    schema_put(schema, RESPONSES_END);
}

/* A message and a query of one name share their path. */
static void schema_put_rule_paths(struct schema *schema, const struct lockstep_behaviour *behaviour)
{
    for (const struct lockstep_rule *rule = behaviour->rules; rule->kind != 0; rule++) {
        if (!rule_begins_path(behaviour, rule)) continue;

        /* Find the other rule of the same name. If that rule comes first, the path has already been written. */
        const struct lockstep_rule *twin = behaviour->rules;
        while (twin->kind != 0 &&
               (twin == rule || twin->message == NULL || strcmp(twin->message->name, rule->message->name) != 0 ||
                !rule_begins_path(behaviour, twin)))
            twin++;
        if (twin < rule) continue;

        schema_put(schema, "'/v1/entities/%s/{key}/%s':{", behaviour->type, rule->message->name);
        schema_put_rule_operation(schema, behaviour->type, rule);
        if (twin->kind != 0) schema_put_rule_operation(schema, behaviour->type, twin);
        schema_put(schema, "},");
    }
}

/* Write the path that lists a type. The parameters for sorting and bounds appear only if the type has an index. */
static void schema_put_list_path(struct schema *schema, const struct type *type)
{
    const char *name = type->behaviour->type;
    schema_put(schema, "'/v1/entities/%s':{", name);
    schema_begin_operation(schema, "get", "list", name, "");

    if (type->index_count > 0) {
        schema_put(schema, "{'name':'by','in':'query','schema':{'type':'string','enum':[");
        for (const struct index *index = type->indexes; index < type->indexes + type->index_count; index++) {
            const struct index *first = type->indexes;
            while (strcmp(first->by, index->by) != 0) first++;
            if (first == index) schema_put(schema, "'%s',", index->by);
        }
        schema_put(schema, "]}}," PARAMETER("equal") PARAMETER("from") PARAMETER("to") PARAMETER("reverse"));
    }

    schema_put(schema, "{'name':'phase','in':'query','schema':" SCHEMA("%s.phase") "},", name);
    schema_put(schema, PARAMETER("prefix") PARAMETER("stopped") PARAMETER("count") PARAMETER("page") "],");
    schema_put(schema, RESPONSES("A page", JSON_CONTENT) SCHEMA("%s.page") RESPONSES_END "},", name);
}

static void schema_put_events_path(struct schema *schema, const char *type, bool has_key)
{
    schema_put(schema, "'/v1/events/%s%s':{", type, has_key ? "/{key}" : "");
    schema_begin_operation(schema, "get", has_key ? "watch" : "watch-all", type, "");
    schema_put(schema, "%s" PARAMETER("after") PARAMETER("last-event-id") "],", has_key ? PARAMETER("key") : "");
    schema_put(schema,
               RESPONSES("Server-sent events, whose data are %s.entity",
                         CONTENT("text/event-stream")) "{'type':'string'}" RESPONSES_END "},",
               type);
}

static void schema_put_paths(struct schema *schema, const struct type *type)
{
    const char *name = type->behaviour->type;
    schema_put_list_path(schema, type);

    schema_put(schema, "'/v1/entities/%s/{key}':{", name);
    schema_begin_operation(schema, "get", "show", name, "");
    schema_put(schema,
               PARAMETER("key") "]," RESPONSES("The entity", JSON_CONTENT) SCHEMA("%s.entity") RESPONSES_END "},",
               name);

    schema_put_rule_paths(schema, type->behaviour);
    schema_put_events_path(schema, name, false);
    schema_put_events_path(schema, name, true);
}

/* --- types --- */

static void schema_put_phases(struct schema *schema, const struct lockstep_behaviour *behaviour)
{
    schema_put(schema, "[");
    for (const char *const *phase = behaviour->phases; *phase != NULL; phase++) schema_put(schema, "'%s',", *phase);
    schema_put(schema, "]");
}

/* clang-format off */
static void schema_put_type_components(struct schema *schema, const struct lockstep_behaviour *behaviour)
{
    const char *type = behaviour->type;
    schema_put(schema, "'%s.phase':{'type':'string','enum':", type);
    schema_put_phases(schema, behaviour);

    schema_put(schema, "},'%s.page':{'type':'object','required':['entities','next'],'properties':{"
                       "'entities':{'type':'array','items':" SCHEMA("%s.entity") "},"
                       "'next':{'type':'string','nullable':true,'description':'The next page; null at the end'}}},",
               type, type);

    schema_put(schema, "'%s.entity':{'type':'object','required':['type','key','phase','stopped','timer','record'],"
                       "'properties':{'type':{'type':'string','enum':['%s']},'key':{'type':'string'},"
                       "'phase':" SCHEMA("%s.phase") ",'stopped':{'type':'boolean'},"
                       "'ended':{'type':'boolean','description':'Only in the last event of an entity'},"
                       "'epoch':{'type':'integer','description':'Only in an event; "
                       "it rises when the entity moves to another shard'},"
                       "'timer':{'type':'string','format':'date-time','nullable':true},'record':",
               type, type, type);
    schema_put_reference(schema, behaviour->record, false);
    schema_put(schema, "}},");

    schema_put(schema, "'%s.reply':" REPLY_SCHEMA("") "{'type':'object','additionalProperties':true}}},", type, type);
}

#define BOUND "{'anyOf':[{'type':'string'},{'type':'number'},{'type':'boolean'}]}"

static const struct {
    const char *id, *name, *place, *schema, *description;
} schema_parameters[] = {
    {"key", "key", "path", "{'type':'string','minLength':1}", "The key of the entity"},
    {"idempotency-key", "Idempotency-Key", "header", "{'type':'string','minLength':1,'maxLength':128}",
     "A repeated request is handled once"},
    {"key-minutes", "Lockstep-Key-Minutes", "header", "{'type':'integer','enum':[1]}",
     "Keep the idempotency key for only a minute"},
    {"wait", "Lockstep-Wait", "header", "{'type':'string','enum':['no']}", "Answer at once, also without jobs"},
    {"queue", "queue", "path", "{'type':'string','minLength':1}", "The name of the queue"},
    {"id", "id", "path", "{'type':'string','minLength':1}", "The id of the job"},
    {"timeout", "Grpc-Timeout", "header", "{'type':'string'}", "The deadline, such as 30S or 500m"},
    {"equal", "equal", "query", BOUND, "Only this value of `by`"},
    {"from", "from", "query", BOUND, "No smaller value of `by`"},
    {"to", "to", "query", BOUND, "Only smaller values of `by`"},
    {"reverse", "reverse", "query", "{'type':'boolean'}", "The largest value comes first"},
    {"prefix", "prefix", "query", "{'type':'string'}", "Only keys that begin with this text"},
    {"stopped", "stopped", "query", "{'type':'boolean'}", "Only entities that were stopped after a fault"},
    {"count", "count", "query", "{'type':'integer','minimum':1}", "The most entities in a page"},
    {"page", "page", "query", "{'type':'string'}", "The `next` of the previous page"},
    {"after", "after", "query", "{'type':'string'}", "Go on after the event with this id"},
    {"last-event-id", "Last-Event-ID", "header", "{'type':'string'}", "The same as `after`, which it overrides"},
};

#define STRING(name)  "'" name "':{'type':'string'},"
#define INTEGER(name) "'" name "':{'type':'integer'},"
#define OBJECT(name)  "'" name "':{'type':'object','additionalProperties':true},"

/* The calls of a worker, as in jobs.proto. A response has all its properties. */
static const struct {
    const char *verb, *description, *request, *required, *response;
} schema_job_operations[] = {
    {"take", "The jobs that are now leased; none if the deadline is near",
     INTEGER("count") INTEGER("lease_ms"), "'jobs'",
     "'jobs':{'type':'array','items':{'type':'object','required':['id','attempt','origin','message','fields'],"
     "'properties':{"
     STRING("id") INTEGER("attempt") STRING("origin") STRING("message") OBJECT("fields") "}}}"},
    {"renew", "The lease is renewed", INTEGER("attempt") INTEGER("lease_ms"), "", ""},
    {"finish", "The job has ended; `dead_letter` tells why its answer was not handled",
     STRING("message") OBJECT("fields") STRING("dead_letter"),
     "'dead_letter'", STRING("dead_letter")},
    {"fail", "The time until the next attempt; 0 after the last attempt",
     INTEGER("attempt") STRING("why"), "'again_ms'", INTEGER("again_ms")},
};

static void schema_put_job_paths(struct schema *schema)
{
    for (size_t i = 0; i < sizeof schema_job_operations / sizeof schema_job_operations[0]; i++) {
        const char *verb = schema_job_operations[i].verb, *required = schema_job_operations[i].required;
        const bool has_id = i > 0;

        schema_put(schema, "'/v1/jobs/{queue}%s/%s':{", has_id ? "/{id}" : "", verb);
        schema_begin_operation(schema, "post", verb, "lockstep.jobs", "");
        schema_put(schema, PARAMETER("queue") "%s" PARAMETER("timeout") "],",
                   has_id ? PARAMETER("id") : PARAMETER("wait"));

        schema_put(schema, "'requestBody':{" JSON_CONTENT
                           "{'type':'object','additionalProperties':false,'properties':{%s}}}}},",
                   schema_job_operations[i].request);
        schema_put(schema, RESPONSES("%s", JSON_CONTENT) "{'type':'object',", schema_job_operations[i].description);
        if (required[0] != 0) schema_put(schema, "'required':[%s],", required);
        schema_put(schema, "'properties':{%s}}" RESPONSES_END "},", schema_job_operations[i].response);
    }
}

/* All that is the same for every state machine. The section `schemas` stays open. */
static void schema_put_common_components(struct schema *schema)
{
    schema_put(schema, "'parameters':{");
    for (size_t i = 0; i < sizeof schema_parameters / sizeof schema_parameters[0]; i++)
        schema_put(schema, "'%s':{'name':'%s','in':'%s',%s'description':'%s','schema':%s},", schema_parameters[i].id,
                   schema_parameters[i].name, schema_parameters[i].place,
                   strcmp(schema_parameters[i].place, "path") == 0 ? "'required':true," : "",
                   schema_parameters[i].description, schema_parameters[i].schema);

    schema_put(schema, "},'responses':{'error':{'description':'400 malformed; 403 not allowed; 404 unknown; "
                       "409 refused by the entity; 410 ended; 422 idempotency key reused; "
                       "429, 507 limit reached; 500 fault; "
                       "503 unavailable; 504 outcome unknown'," JSON_CONTENT SCHEMA("lockstep.error") "}}}},");

    schema_put(schema, "'schemas':{'lockstep.error':{'type':'object','required':['message','outcome'],'properties':{"
                       "'message':{'type':'string'},"
                       "'outcome':{'type':'string','enum':['not-appended','refused','skipped','pending','unknown'],"
                       "'description':'After `pending` and `unknown`, the message may have taken effect'},"
                       "'code':{'type':'integer','description':'Of a handler: 1 to 999. Of lockstep: from 1000'}}},");

    for (int is_signed = 0; is_signed < 2; is_signed++)
        schema_put(schema, "'lockstep.%sint64':{'description':'A whole number of 64 bits; "
                           "a string if JavaScript would round it',"
                           "'oneOf':[{'type':'integer','format':'int64','minimum':%s,'maximum':9007199254740991},"
                           "{'type':'string','pattern':'^%s[0-9]+$'}]},",
                   is_signed ? "" : "u", is_signed ? "-9007199254740991" : "0", is_signed ? "-?" : "");
}
/* clang-format on */

/* Write a member with the name of a phase, or with null for LOCKSTEP_ANY and LOCKSTEP_SAME. */
static void schema_put_phase(struct schema *schema, const char *member, const struct type *type, uint32_t phase)
{
    if (phase < type->phase_count)
        schema_put(schema, "'%s':'%s',", member, type->behaviour->phases[phase]);
    else
        schema_put(schema, "'%s':null,", member);
}

static void schema_put_type(struct schema *schema, const struct type *type)
{
    static const char *const kinds[] = {[LOCKSTEP_MESSAGE] = "message",
                                        [LOCKSTEP_TIMER] = "timer",
                                        [LOCKSTEP_RETURN] = "return",
                                        [LOCKSTEP_FAULT] = "fault",
                                        [LOCKSTEP_QUERY] = "query"};

    schema_put(schema, "'%s':{'phases':", type->behaviour->type);
    schema_put_phases(schema, type->behaviour);

    schema_put(schema, ",'indexes':[");
    for (const struct index *index = type->indexes; index < type->indexes + type->index_count; index++)
        if (index->has_phase && strcmp(index->by, "key") == 0)
            schema_put(schema, "'phase',");
        else
            schema_put(schema, "'%s%s',", index->has_phase ? "phase+" : "", index->by);

    schema_put(schema, "],'rules':[");
    for (const struct lockstep_rule *rule = type->behaviour->rules; rule->kind != 0; rule++) {
        schema_put(schema, "{'kind':'%s',", kinds[rule->kind]);
        schema_put_phase(schema, "phase", type, rule->phase);
        schema_put_phase(schema, "next", type, rule->next);
        if (rule->kind == LOCKSTEP_TIMER)
            schema_put(schema, "'after_ms':%" PRIu64 ",", rule->after_ns / LOCKSTEP_MILLISECONDS(1));
        else if (rule->kind != LOCKSTEP_FAULT)
            schema_put(schema, "'message':'%s',", rule->message->name);
        schema_put(schema, "%s},", rule->access != LOCKSTEP_PUBLIC ? "'internal':true" : "");
    }
    schema_put(schema, "]},");
}

/* --- the document --- */

static void schema_put_document(struct schema *schema, const struct lockstep_entities *definition,
                                const struct type *first, const struct type *end)
{
    char version[6 * 64 + 2]; /* a version has up to 63 characters, and a name needs no escapes */
    *format_string(version, definition->version) = 0;
    schema_put(schema, "{'openapi':'3.0.3','info':{'title':'%s','version':", definition->name);
    buffer_print(schema->text, "%s", version);

    schema_put(schema, "},'paths':{");
    for (const struct type *type = first; type < end; type++) schema_put_paths(schema, type);
    schema_put_job_paths(schema);

    schema_put(schema, "},'components':{");
    schema_put_common_components(schema);
    for (const struct type *type = first; type < end; type++) schema_put_type_components(schema, type->behaviour);

    /* Writing a component can add its nested structs, so the count grows during the loop. */
    for (size_t i = 0; i < schema_component_count(schema) && !schema->text->incomplete; i++)
        schema_put_component(schema, schema_component_at(schema, i));

    schema_put(schema, "}},'x-lockstep-types':{");
    for (const struct type *type = first; type < end; type++) schema_put_type(schema, type);
    schema_put(schema, "}}");
}

int32_t schema_describe(struct entities *e, struct slice name)
{
    struct buffer text;
    uint8_t number = name.size > 0 ? types_find(e, name) : 0;
    if (number == TYPE_UNKNOWN) return types_refuse_unknown(e, name);

    struct schema schema = {.text = &text};
    buffer_open(&text, sizeof e->reply - lockstep_wire_head_bytes(sizeof e->reply));
    buffer_open(&schema.components, LOCKSTEP_REPLY_BYTES_MAX);
    schema_put_document(&schema, e->host->definition, &e->types[number],
                        &e->types[name.size > 0 ? number + 1 : e->type_count]);

    bool is_complete = !schema.text->incomplete && !schema.components.incomplete;
    buffer_close(&schema.components);
    if (is_complete) (void)REPLY(e, &(struct pb_schema){slice_of_buffer(&text)});
    buffer_close(&text);
    return is_complete ? 0 : REFUSE(e, LOCKSTEP_BAD_SIZE, "the schema exceeds 2 MiB; ask for one type at a time");
}
