/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - reads the addresses and the messages of requests, and writes and reads the text in which a message is
 * kept.
 *
 * Within a command, a message is an "envelope" (kind, sender and receiver) and a "record" (a C struct with the
 * fields). A message that outlives its command is "kept" as text, with its fields in JSON. The plugin may be
 * upgraded before the delivery, and text can still be matched by field names after the struct has changed (Y24). */
#include "base/text.h"
#include "extensions/entities/runtime/actors/message.h"

#define PLAIN_FIELD(s, f) LOCKSTEP_FIELD(s, f, PLAIN, none, false)

struct timer_message {
    char phase[LOCKSTEP_WORD_BYTES];
};
const struct lockstep_layout layout_of_timer = {
    ".timer", sizeof(struct timer_message), 1, {PLAIN_FIELD(timer_message, phase)}};
const struct lockstep_layout layout_of_fault = {
    ".fault",
    sizeof(struct lockstep_fault),
    2,
    {PLAIN_FIELD(lockstep_fault, message), PLAIN_FIELD(lockstep_fault, why)}};
const struct lockstep_layout layout_of_resume = {.name = ".resume"};
const struct lockstep_layout layout_of_restart = {.name = ".restart"};
const struct lockstep_layout layout_of_end = {.name = ".end"};

/* Check the syntax of a type and a key. An unknown type passes if it fits into an address, so that a later check can
 * reject it with a list of the types that exist. */
static int32_t address_check_parts(struct entities *e, uint8_t number, struct slice type, struct slice key)
{
    const char *flaw = key_flaw(key);
    if (number == TYPE_UNKNOWN && (type.size >= LOCKSTEP_WORD_BYTES || key_flaw(type) != NULL))
        flaw = "a type has " NAME_FORM;
    if (flaw == NULL) return 0;

    return REFUSE(e, LOCKSTEP_MALFORMED, "`%.*s%s%.*s` is not TYPE/KEY: %s", SLICE_SHOWN(type), key.size > 0 ? "/" : "",
                  SLICE_SHOWN(key), flaw);
}

int32_t address_make(struct entities *e, struct slice type, struct slice key, struct address *ret)
{
    uint8_t number = types_find(e, type);
    int32_t code = address_check_parts(e, number, type, key);
    if (code == 0) address_join(number, type, key, ret);
    return code;
}

int32_t address_read(struct entities *e, struct slice text, struct address *ret)
{
    const struct slice type = slice_split(&text, '/');
    return address_make(e, type, text, ret);
}

void address_read_kept(struct entities *e, struct slice text, struct address *ret)
{
    if (!slice_is(text, "-") && address_decode(ret, text)) {
        ret->type = types_find(e, address_type(ret));
        if (address_check_parts(e, ret->type, address_type(ret), address_key(ret)) == 0) return;
    }

    address_join(TYPE_UNKNOWN, slice_of(""), slice_of(""), ret);
    ret->bytes = 0;
}

int32_t address_check_type(struct entities *e, const struct address *address)
{
    return address->type != TYPE_UNKNOWN ? 0 : types_refuse_unknown(e, address_type(address));
}

void address_of_row(const struct entities *e, const struct row *row, struct address *ret)
{
    address_join(row->type, slice_of(e->types[row->type].behaviour->type), (struct slice){row_key(row), row->key_bytes},
                 ret);
}

/* Find the layout of the message with this name, in any phase of the type. Returns NULL if no rule takes it. */
static const struct lockstep_layout *message_layout(const struct type *type, uint32_t kind, struct slice name)
{
    static const struct lockstep_layout *const controls[] = {&layout_of_resume, &layout_of_restart, &layout_of_end};
    if (kind == LOCKSTEP_TIMER) return &layout_of_timer;
    if (kind == LOCKSTEP_FAULT) return &layout_of_fault;

    for (size_t i = 0; kind == ENVELOPE_CONTROL && i < sizeof controls / sizeof controls[0]; i++)
        if (slice_is(name, controls[i]->name)) return controls[i];
    for (const struct lockstep_rule *rule = type->behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == kind && slice_is(name, rule->message->name)) return rule->message;
    return NULL;
}

/* Whether the envelope's sender could use this rule in this phase. An error message suggests only such rules, and so
 * does not advertise internal messages to clients. */
static bool rule_is_offered(const struct entities *e, const struct lockstep_rule *rule, const struct envelope *envelope,
                            uint32_t phase)
{
    return rule->kind == envelope_rule_kind(envelope) && rule->access <= envelope_access(e, envelope) &&
           (phase == LOCKSTEP_ANY || rule->phase == LOCKSTEP_ANY || rule->phase == phase);
}

void message_name_choices(struct entities *e, const struct envelope *envelope, uint32_t phase)
{
    const struct lockstep_rule *rules = e->types[envelope->to.type].behaviour->rules;
    unsigned count = 0;
    for (const struct lockstep_rule *rule = rules; rule->kind != 0; rule++) {
        if (rule->message == NULL || !rule_is_offered(e, rule, envelope, phase)) continue;

        /* A message can have a rule in several phases. List its name only at the first. */
        const struct lockstep_rule *first = rules;
        while (!rule_is_offered(e, first, envelope, phase) || strcmp(first->message->name, rule->message->name) != 0)
            first++;
        if (first != rule) continue;

        text_append(e->why, WHY_BYTES, "%s %s", count > 0 ? "," : "", rule->message->name);
        count++;
    }

    if (count == 0) text_append(e->why, WHY_BYTES, envelope->kind == LOCKSTEP_QUERY ? " no query" : " no message");
}

int32_t message_read(struct entities *e, struct slice name, struct slice fields, bool is_kept,
                     struct envelope *envelope, struct record_capacity *ret)
{
    if (address_check_type(e, &envelope->to) != 0) return LOCKSTEP_NO_SUCH_NAME;
    if (envelope->kind == ENVELOPE_REPLY) return REFUSE(e, LOCKSTEP_NO_RULE, "no client waits for this reply; drop it");

    const struct type *type = &e->types[envelope->to.type];
    struct scan scan = scan_of(fields.data, fields.size, e->why);
    scan.is_kept = is_kept;

    /* A stored message may predate a field that is now required. A worker's answer gets no such allowance. */
    scan.ignores_required = is_kept && envelope->kind != ENVELOPE_ANSWER;
    scan.renamed = is_kept ? type->behaviour->renamed : NULL;

    envelope->layout = message_layout(type, envelope_rule_kind(envelope), name);
    if (envelope->layout != NULL) return scan_record(&scan, envelope->layout, ret) ? 0 : LOCKSTEP_MALFORMED;

    /* The receiver has no such message. */
    if (envelope->kind == ENVELOPE_CONTROL)
        return REFUSE(e, LOCKSTEP_MALFORMED, "there is no `%.*s`; write .resume, .restart or .end", SLICE_SHOWN(name));
    if (envelope->kind == LOCKSTEP_RETURN)
        return REFUSE(e, LOCKSTEP_NO_RULE, "%s has no rule for a returned `%.*s`", type->behaviour->type,
                      SLICE_SHOWN(name));
    reason_format(e->why, "%s has no %s `%.*s`; it takes", type->behaviour->type,
                  envelope->kind == LOCKSTEP_QUERY ? "query" : "message", SLICE_SHOWN(name));
    message_name_choices(e, envelope, LOCKSTEP_ANY);
    if (is_kept) return LOCKSTEP_NO_RULE;
    return name.size > 0 ? LOCKSTEP_NO_SUCH_NAME : LOCKSTEP_MALFORMED;
}

int32_t message_read_kept(struct entities *e, struct slice message, struct envelope *envelope,
                          struct record_capacity *ret)
{
    struct scan scan = scan_of(message.data, message.size, e->why);
    const struct slice name = scan_word(&scan);
    return message_read(e, name, scan_rest(&scan), true, envelope, ret);
}

struct slice message_format(char *to, const struct lockstep_layout *layout, const void *record)
{
    char *end = format_word(to, layout->name);
    end = format_word(end, " ");
    end = format_record(end, layout, record);

    const struct slice text = slice_between(to, end);
    lk_assert(text.size <= LINE_BYTES_MAX);
    return text;
}

char *message_write_reply(struct entities *e, char *to, const char *phase, const struct lockstep_layout *layout,
                          const void *answer)
{
    char *text = e->scratch.message;
    const char *end = layout != NULL ? format_record(text, layout, answer) : text;

    return pb_write(to, &(struct pb_ask_response){slice_of(phase), slice_between(text, end)});
}

int32_t message_refuse_answer(struct entities *e, const struct lockstep_layout *given,
                              const struct lockstep_layout *declared)
{
    if (strcmp(given->name, declared->name) == 0)
        return REFUSE(e, LOCKSTEP_FAULTED, "the answer has other fields than the `%s` of the client's rule",
                      given->name);
    return REFUSE(e, LOCKSTEP_FAULTED, "the answer is a `%s`, but the client's rule declares `%s`", given->name,
                  declared->name);
}

static const char *const envelope_kinds[] = {
    [LOCKSTEP_MESSAGE] = "message", [LOCKSTEP_TIMER] = "timer",     [LOCKSTEP_RETURN] = "returned",
    [LOCKSTEP_FAULT] = "fault",     [ENVELOPE_CONTROL] = "control", [ENVELOPE_ANSWER] = "answer",
    [LOCKSTEP_QUERY] = "query",     [ENVELOPE_REPLY] = "reply",
};

char *envelope_format(char *to, const struct envelope *envelope, int32_t code, struct slice message)
{
    lk_assert(envelope->kind >= LOCKSTEP_MESSAGE && envelope->kind < ENVELOPE_JOB);

    to = format_word(format_word(to, envelope_kinds[envelope->kind]), " ");
    to = envelope->from.bytes != 0 ? format_address(to, &envelope->from) : format_word(to, "-");
    to = format_address(format_word(to, " "), &envelope->to);
    to = format_number(format_word(to, " "), (uint32_t)(envelope->kind == LOCKSTEP_RETURN ? envelope->code : code));
    to = format_word(to, " ");

    return mempcpy(to, message.data, message.size);
}

struct slice envelope_read(struct entities *e, struct slice text, uint64_t incarnation, struct envelope *ret)
{
    struct scan scan = scan_of(text.data, text.size, e->why);
    struct slice kind = scan_word(&scan);
    envelope_begin(ret, LOCKSTEP_MESSAGE, NULL);
    ret->incarnation = incarnation;
    while (ret->kind < ENVELOPE_ANSWER && !slice_is(kind, envelope_kinds[ret->kind])) ret->kind++;

    address_read_kept(e, scan_word(&scan), &ret->from);
    address_read_kept(e, scan_word(&scan), &ret->to);
    uint16_t code = (uint16_t)slice_to_number(scan_word(&scan));
    if (ret->kind == LOCKSTEP_RETURN) ret->code = code;
    return scan_rest(&scan);
}

struct pb_kept_message envelope_describe(struct slice text, struct address addresses[2])
{
    struct scan scan = scan_of(text.data, text.size, NULL);
    struct pb_kept_message message = {.kind = scan_word(&scan)};

    (void)address_decode(&addresses[0], scan_word(&scan));
    (void)address_decode(&addresses[1], scan_word(&scan));
    if (strcmp(addresses[0].text, "-") != 0) message.from = address_text(&addresses[0]);
    message.to = address_text(&addresses[1]);

    message.code = (uint32_t)slice_to_number(scan_word(&scan));
    message.message = scan_word(&scan);
    message.fields = scan_rest(&scan);
    return message;
}
