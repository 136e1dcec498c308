/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - reads addresses and messages from text, and writes the text in which a message is kept. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/entities_internal.h"

const struct lockstep_layout layout_of_timer = {
    ".timer", LOCKSTEP_WORD_BYTES, 1, {{"phase", LOCKSTEP_TEXT, 0, LOCKSTEP_WORD_BYTES, 1}}};
const struct lockstep_layout layout_of_fault = {
    ".fault", sizeof(struct lockstep_fault), 2, {LOCKSTEP_F2(lockstep_fault, message, why)}};
const struct lockstep_layout layout_of_resume = {.name = ".resume"};
const struct lockstep_layout layout_of_restart = {.name = ".restart"};
const struct lockstep_layout layout_of_end = {.name = ".end"};

bool key_is_valid(struct word key)
{
    for (size_t i = 0; i < key.bytes; i++) {
        char c = key.text[i];
        if (!(c >= '0' && c <= '9') && !(c >= 'a' && c <= 'z') && !(c >= 'A' && c <= 'Z') &&
            (c == 0 || strchr("-_.:@+/", c) == NULL))
            return false;
    }
    return key.bytes >= 1 && key.bytes <= LOCKSTEP_KEY_BYTES_MAX;
}

void address_split(struct word text, struct word *ret_type, struct word *ret_key)
{
    size_t slash = 0;
    while (slash < text.bytes && text.text[slash] != '/') slash++;
    size_t key_at = slash < text.bytes ? slash + 1 : slash;
    *ret_type = (struct word){text.text, slash};
    *ret_key = (struct word){text.text + key_at, text.bytes - key_at};
}

static void address_join(uint8_t number, struct word type, struct word key, struct address *ret)
{
    char *to = ret->text;
    for (size_t i = 0; i < type.bytes; i++) *to++ = type.text[i];
    *to++ = '/';
    for (size_t i = 0; i < key.bytes; i++) *to++ = key.text[i];
    *to = 0;
    ret->type = number;
    ret->key_at = (uint8_t)(type.bytes + 1);
    ret->bytes = (uint8_t)(to - ret->text);
}

int32_t address_make(struct entities *e, struct word type, struct word key, struct address *ret)
{
    uint8_t number = types_find(e, type);
    if (!key_is_valid(key) || (number == TYPE_UNKNOWN && (type.bytes >= LOCKSTEP_WORD_BYTES || !key_is_valid(type))))
        return REFUSE(e, LOCKSTEP_MALFORMED,
                      "`%.*s%s%.*s` is no address; write TYPE/KEY, with a key of 1 to 100 of a-z A-Z 0-9 - _ . : @ + /",
                      WORD_SHOWN(type), key.bytes > 0 ? "/" : "", WORD_SHOWN(key));
    address_join(number, type, key, ret);
    return 0;
}

int32_t address_read(struct entities *e, struct word text, struct address *ret)
{
    struct word type, key;
    address_split(text, &type, &key);
    return address_make(e, type, key, ret);
}

void address_read_kept(struct entities *e, struct word text, struct address *ret)
{
    if (!word_is(text, "-") && address_read(e, text, ret) == 0) return;
    address_join(TYPE_UNKNOWN, word_of(""), word_of(""), ret);
    ret->bytes = 0;
}

int32_t address_check_type(struct entities *e, const struct address *address)
{
    return address->type != TYPE_UNKNOWN ? 0
                                         : types_refuse_unknown(e, (struct word){address->text, address->key_at - 1u});
}

void address_of_cell(const struct entities *e, const struct cell *cell, struct address *ret)
{
    address_join(cell->type, word_of(e->types[cell->type].behaviour->type),
                 (struct word){cell_key(cell), cell->key_bytes}, ret);
}

static const struct lockstep_layout *message_layout(const struct type *type, uint32_t kind, struct word name)
{
    static const struct lockstep_layout *const controls[] = {&layout_of_resume, &layout_of_restart, &layout_of_end};
    if (kind == LOCKSTEP_TIMER) return &layout_of_timer;
    if (kind == LOCKSTEP_FAULT) return &layout_of_fault;
    for (size_t i = 0; kind == ENVELOPE_CONTROL && i < sizeof controls / sizeof controls[0]; i++)
        if (word_is(name, controls[i]->name)) return controls[i];
    for (const struct lockstep_rule *rule = type->behaviour->rules; rule->kind != 0; rule++)
        if (rule->kind == kind && word_is(name, rule->message->name)) return rule->message;
    return NULL;
}

int32_t message_read(struct entities *e, struct scan *scan, struct envelope *envelope)
{
    if (address_check_type(e, &envelope->to) != 0) return LOCKSTEP_MALFORMED;
    const struct type *type = &e->types[envelope->to.type];
    struct word name = scan_word(scan);
    envelope->layout = message_layout(type, envelope_rule_kind(envelope), name);
    if (envelope->layout != NULL) return scan_record(scan, envelope->layout, &e->message) ? 0 : LOCKSTEP_MALFORMED;
    if (envelope->kind == ENVELOPE_CONTROL)
        return REFUSE(e, LOCKSTEP_MALFORMED, "there is no `%.*s`; write .resume, .restart or .end", WORD_SHOWN(name));
    if (envelope->kind == LOCKSTEP_RETURN)
        return REFUSE(e, LOCKSTEP_NO_RULE, "%s has no rule for a returned `%.*s`", type->behaviour->type,
                      WORD_SHOWN(name));
    why_say(e->why, "%s has no message `%.*s`; it takes", type->behaviour->type, WORD_SHOWN(name));
    type_name_messages(type, LOCKSTEP_ANY, e->why);
    return scan->is_kept ? LOCKSTEP_NO_RULE : LOCKSTEP_MALFORMED;
}

int32_t message_read_kept(struct entities *e, struct word message, struct envelope *envelope)
{
    struct scan scan = scan_of(message.text, message.bytes, e->why);
    scan.is_kept = true;
    if (envelope->to.type != TYPE_UNKNOWN) scan.renamed = e->types[envelope->to.type].behaviour->renamed;
    return message_read(e, &scan, envelope);
}

struct amount {
    uint64_t count;
};
LOCKSTEP_LAYOUT(amount, count);

int32_t message_read_count(struct scan *scan, uint64_t *ret)
{
    struct amount amount;
    if (!scan_record(scan, &amount_layout, &amount)) return LOCKSTEP_MALFORMED;
    *ret = amount.count != 0 ? amount.count : UINT64_MAX;
    return 0;
}

struct word message_format(struct entities *e, const struct lockstep_layout *layout)
{
    return word_between(e->text, format_message(e->text, layout, &e->message));
}

static const char *const envelope_kinds[] = {
    [LOCKSTEP_MESSAGE] = "message", [LOCKSTEP_TIMER] = "timer",     [LOCKSTEP_RETURN] = "returned",
    [LOCKSTEP_FAULT] = "fault",     [ENVELOPE_CONTROL] = "control", [ENVELOPE_ANSWER] = "answer",
};

char *envelope_format(char *to, const struct envelope *envelope, int32_t code, struct word message)
{
    to += sprintf(to, "%s %s %s %" PRId32 " ", envelope_kinds[envelope->kind],
                  envelope->from.bytes != 0 ? envelope->from.text : "-", envelope->to.text,
                  envelope->kind == LOCKSTEP_RETURN ? envelope->code : code);
    return mempcpy(to, message.text, message.bytes);
}

struct word envelope_read(struct entities *e, struct word text, uint64_t incarnation, struct envelope *ret)
{
    struct scan scan = scan_of(text.text, text.bytes, e->why);
    struct word kind = scan_word(&scan);
    *ret = (struct envelope){.kind = LOCKSTEP_MESSAGE, .incarnation = incarnation};
    while (ret->kind < ENVELOPE_ANSWER && !word_is(kind, envelope_kinds[ret->kind])) ret->kind++;
    address_read_kept(e, scan_word(&scan), &ret->from);
    address_read_kept(e, scan_word(&scan), &ret->to);
    uint16_t code = (uint16_t)word_to_number(scan_word(&scan));
    if (ret->kind == LOCKSTEP_RETURN) ret->code = code;
    return scan_rest(&scan);
}
