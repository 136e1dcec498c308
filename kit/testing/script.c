/* SPDX-License-Identifier: Apache-2.0 */
/* script.c - see script.h.
 *
 * The kit cannot guess the commands of a plain or managed state machine, so the user supplies *patterns*: lines with
 * placeholders for numbers. Entities declare their messages in rules, so their scripts can be generated. Purely
 * random messages would mostly be rejected. The generator therefore runs each line as it goes, and asks for an
 * entity's phase before choosing the next message. */
#include "kit/testing/script.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/text.h"

/* Append a line, taking ownership of the buffer's memory. Returns the line's text. */
static const char *script_add(struct buffer *script, struct buffer text, uint64_t seed)
{
    kit_append(&text, (struct slice){"", 1});
    struct script_line line = {.text = (char *)text.memory, .seed = seed};
    kit_append(script, BYTES_OF(line));
    return line.text;
}

static void script_line_free(struct script_line *line)
{
    free(line->text);
    free(line->ordinary_text);
}

void script_truncate(struct buffer *script, size_t count)
{
    for (size_t i = count; i < SCRIPT_COUNT(*script); i++) script_line_free(&SCRIPT_LINES(*script)[i]);
    buffer_truncate(script, count * sizeof(struct script_line));
}

void script_close(struct buffer *script)
{
    for (size_t i = 0; i < SCRIPT_COUNT(*script); i++) script_line_free(&SCRIPT_LINES(*script)[i]);
    buffer_close(script);
}

/* --- from patterns --- */

/* The number that a range has produced most recently. Ranges with equal bounds share it. */
struct recent_number {
    uint64_t first, last, number;
    size_t line;
};

/* Choose a number of a range for the line with this number. Every second line repeats the range's previous number,
 * because most bugs need several calls on one key in close succession, and independent numbers rarely give that.
 * A line never repeats its own number, or half of all transfers would go from an account to itself.
 * recent  of struct recent_number; NULL = all numbers are independent */
static uint64_t pattern_choose(struct buffer *recent, struct random *random, uint64_t first, uint64_t last, size_t line)
{
    const struct recent_number drawn = {first, last, random_between(random, first, last), line};
    if (recent == NULL) return drawn.number;

    for (size_t i = 0; i < ITEM_COUNT(struct recent_number, *recent); i++) {
        struct recent_number *previous = &ITEMS(struct recent_number, *recent)[i];
        if (previous->first != first || previous->last != last) continue;

        const bool repeats = line % 2 == 0 && previous->line != line;
        if (!repeats) previous->number = drawn.number;
        previous->line = line;
        return previous->number;
    }

    kit_append(recent, BYTES_OF(drawn));
    return drawn.number;
}

/* {FIRST..LAST}. The bounds of a signed range are shifted by RANGE_SHIFT, so that they compare as unsigned numbers. */
struct pattern_range {
    uint64_t first, last;
    bool is_signed;
    bool is_valid;
};
#define RANGE_SHIFT (UINT64_C(1) << 63)

static bool pattern_read_bound(const char *text, bool is_signed, uint64_t *ret)
{
    char *end;
    errno = 0;
    *ret = is_signed ? (uint64_t)strtoll(text, &end, 10) + RANGE_SHIFT : strtoull(text, &end, 10);
    return errno == 0 && *end == 0;
}

/* Returns the size of the range that begins the text, or 0 if there is none. */
static int pattern_read_range(const char *text, struct pattern_range *ret)
{
    char first[64], last[64];
    int bytes = 0;
    if (*text == '{') (void)sscanf(text, "{ %63[-+0-9] .. %63[-+0-9] }%n", first, last, &bytes);
    if (bytes == 0) return 0;

    ret->is_signed = first[0] == '-' || last[0] == '-';
    ret->is_valid = pattern_read_bound(first, ret->is_signed, &ret->first) &&
                    pattern_read_bound(last, ret->is_signed, &ret->last) && ret->first <= ret->last;
    return bytes;
}

/* Replace {FIRST..LAST} with a number of that range, and {id} with the line's number. */
static struct buffer pattern_fill(const char *pattern, struct buffer *recent, struct random *random, size_t line)
{
    struct buffer text = {0};
    for (int bytes; *pattern != 0; pattern += bytes) {
        struct pattern_range range;
        bytes = pattern_read_range(pattern, &range);

        if (bytes > 0) {
            const uint64_t number = pattern_choose(recent, random, range.first, range.last, line);
            if (range.is_signed)
                kit_print(&text, "%" PRId64, (int64_t)(number - RANGE_SHIFT));
            else
                kit_print(&text, "%" PRIu64, number);
        } else if (strncmp(pattern, "{id}", 4) == 0) {
            kit_print(&text, "%zu", line);
            bytes = 4;
        } else {
            kit_append(&text, (struct slice){pattern, 1});
            bytes = 1;
        }
    }
    return text;
}

/* Check a pattern by parsing one sample. A private generator keeps the check from consuming the test's random
 * numbers. */
static bool pattern_check(const struct machine_under_test *machine, const char *pattern, char *why)
{
    for (const char *at = strchr(pattern, '{'); at != NULL; at = strchr(at + 1, '{')) {
        struct pattern_range range;
        const int bytes = pattern_read_range(at, &range);
        if (bytes > 0 && !range.is_valid)
            return reason_format(why, "%.*s is not a range; write two 64-bit integers, the smaller one first", bytes,
                                 at);
    }

    struct buffer sample = {0};
    struct random random;
    random_seed(&random, 0);
    bool is_valid = line_check(machine, script_add(&sample, pattern_fill(pattern, NULL, &random, 1), 0), why);
    script_close(&sample);
    return is_valid;
}

bool script_read(struct buffer *patterns, const struct machine_under_test *machine, struct text_reader *reader,
                 char why[WHY_BYTES])
{
    for (const char *line; (line = line_read(reader)) != NULL;) {
        if (line[0] == 0 || line_is_expectation(line)) continue;

        struct buffer text = {0};
        kit_append(&text, slice_of(line));
        if (!pattern_check(machine, script_add(patterns, text, 0), why)) return false;
    }
    return true;
}

void script_follow(struct buffer *script, const struct buffer *patterns, struct random *random)
{
    for (size_t i = 0; i < SCRIPT_COUNT(*patterns); i++) {
        struct buffer text = pattern_fill(SCRIPT_LINES(*patterns)[i].text, NULL, random, i + 1);
        script_add(script, text, random_u64(random));
    }
}

void script_draw(struct buffer *script, const struct machine_under_test *machine, const struct buffer *patterns,
                 struct random *random, size_t count)
{
    struct buffer recent = {0};
    for (size_t i = 0; i < count; i++) {
        const char *pattern = SCRIPT_LINES(*patterns)[random_below(random, SCRIPT_COUNT(*patterns))].text;
        struct buffer text = pattern_fill(pattern, &recent, random, i + 1);
        size_t kept = random_between(random, 1, buffer_count(&text));

        /* Occasionally truncate the line, but only where line_read() would read it back: not after a space, and not
         * inside a character. */
        if (random_chance(random, 1, 20)) {
            const bool is_call = line_truncate_call(machine, &text, kept);
            if (!is_call) kept = text_utf8_whole_bytes(buffer_bytes(&text), kept);
            if (!is_call && kept > 0 && buffer_bytes(&text)[kept - 1] > ' ') buffer_truncate(&text, kept);
        }

        script_add(script, text, random_u64(random));
    }
    buffer_close(&recent);
}

enum { WAITS_PER_JUMP = 2 };

void script_add_jumps(struct buffer *script)
{
    for (size_t i = 0; i < SCRIPT_COUNT(*script); i++) {
        struct script_line *line = &SCRIPT_LINES(*script)[i];
        const bool is_wait = line->text[0] == '+' && line->text[1] != '+';
        if (!is_wait || line->seed % WAITS_PER_JUMP != 0) continue;

        struct buffer jump = {0};
        kit_print(&jump, "+%s", line->text);
        kit_append(&jump, (struct slice){"", 1});

        free(line->text);
        line->text = (char *)jump.memory;
        line->was_wait = true;
    }
}

/* --- from rules --- */

enum { QUEUES_MAX = 16, KEYS_AT_A_TIME = 3, LINES_PER_KEY = 20, GENERATED_ITEMS_MAX = 256 };

struct generator {
    const struct machine_under_test *machine;
    struct random *random;
    struct script_runner runner;
    struct buffer line;

    /* Only a few keys are in use at a time, so that entities interact. The window advances, because entities
     * eventually settle in a final phase. */
    uint64_t first_key;
    char queues[QUEUES_MAX][LOCKSTEP_WORD_BYTES];
    size_t queue_count, interactions_seen;
};

bool machine_under_test_locate(const struct machine_under_test *machine, const struct pb_entity *entity,
                               uint32_t *ret_type, uint32_t *ret_phase)
{
    struct slice name = slice_before(entity->address, '/');
    for (uint32_t t = 0; t < machine->info.type_count; t++) {
        const struct type_info *type = &machine->info.types[t];
        for (uint32_t phase = 0; slice_is(name, type->name) && phase < type->phase_count; phase++) {
            if (!slice_is(entity->phase, type->phases[phase])) continue;
            *ret_type = t;
            *ret_phase = phase;
            return true;
        }
    }
    return false;
}

static uint64_t generate_key(struct generator *g)
{
    return g->first_key + random_below(g->random, KEYS_AT_A_TIME);
}

/* Many numbers are keys, because a field often names another entity. Some are the limits of their type. */
static void generate_number(struct generator *g, const struct lockstep_field *field)
{
    const bool is_signed = field->kind == LOCKSTEP_SIGNED;
    const bool is_negative = is_signed && random_chance(g->random, 1, 5);

    /* The largest magnitude that the field can hold. */
    uint64_t limit = UINT64_MAX >> (64 - 8 * field->item_bytes);
    if (is_signed) limit >>= 1;
    if (is_negative) limit++;

    const uint64_t choice = random_below(g->random, 20);
    uint64_t number = limit;
    if (choice < 10)
        number = generate_key(g);
    else if (choice < 16)
        number = random_between(g->random, 1, 100);
    else if (choice < 19)
        number = random_between(g->random, 1, 10000);

    kit_print(&g->line, "%s%" PRIu64, is_negative ? "-" : "", number < limit ? number : limit);
}

/* Usually a key, and sometimes a string of the maximum length. */
static void generate_text(struct generator *g, uint32_t bytes_max)
{
    char key[24];
    snprintf(key, sizeof key, "%" PRIu64, generate_key(g));

    if (bytes_max > GENERATED_ITEMS_MAX || random_chance(g->random, 9, 10))
        kit_print(&g->line, "%.*s", (int)bytes_max, key);
    else
        for (uint32_t i = 0; i < bytes_max; i++) kit_append(&g->line, slice_of("x"));
}

static void generate_fields(struct generator *g, const struct lockstep_layout *layout, bool is_json);

static void generate_item(struct generator *g, const struct lockstep_field *field, bool is_json)
{
    switch (field->kind) {
    case LOCKSTEP_TEXT:
        kit_print(&g->line, "%s", is_json ? "\"" : "");
        generate_text(g, field->item_bytes - 1);
        kit_print(&g->line, "%s", is_json ? "\"" : "");
        break;
    case LOCKSTEP_BOOL: kit_print(&g->line, "%s", random_chance(g->random, 1, 2) ? "true" : "false"); break;
    case LOCKSTEP_DOUBLE:
        kit_print(&g->line, "%s", random_chance(g->random, 1, 5) ? "-" : "");
        generate_number(g, field);
        kit_print(&g->line, ".%" PRIu64, random_below(g->random, 100));
        break;
    case LOCKSTEP_STRUCT:
        kit_print(&g->line, "{");
        generate_fields(g, field->layout, true);
        kit_print(&g->line, "}");
        break;
    default: generate_number(g, field);
    }
}

/* Generate a list that usually has one to three items, and occasionally is long enough to test the limit. */
static void generate_list(struct generator *g, const struct lockstep_field *field, bool is_json)
{
    uint64_t count = random_chance(g->random, 1, 10) ? GENERATED_ITEMS_MAX : random_between(g->random, 1, 3);

    if (is_json) kit_print(&g->line, "[");
    for (uint32_t i = 0; i < count && i < field->items_max; i++) {
        if (i > 0) kit_print(&g->line, ",");
        generate_item(g, field, is_json);
    }
    if (is_json) kit_print(&g->line, "]");
}

/* The fields of a message are NAME=VALUE, and those of a nested struct are JSON. */
static void generate_fields(struct generator *g, const struct lockstep_layout *layout, bool is_json)
{
    for (uint32_t i = 0, written = 0; i < layout->field_count; i++) {
        const struct lockstep_field *field = &layout->fields[i];
        if (random_chance(g->random, 1, 10) && !field->is_required) continue; /* the field is 0 */

        if (is_json)
            kit_print(&g->line, "%s\"%s\":", written++ > 0 ? "," : "", field->name);
        else
            kit_print(&g->line, " %s=", field->name);

        const bool has_json_value = is_json || field->kind == LOCKSTEP_STRUCT;
        if (field->items_max != 0)
            generate_list(g, field, has_json_value);
        else
            generate_item(g, field, has_json_value);
    }
}

/* A rule of this kind that the type has in this phase, or in any phase for LOCKSTEP_ANY. NULL = there is none. */
static const struct rule_info *generate_choose_rule(struct generator *g, uint32_t type, uint32_t kind, uint32_t phase)
{
    const struct rule_info *chosen = NULL;
    for (size_t i = 0, fitting = 0; i < ITEM_COUNT(struct rule_info, g->machine->rules); i++) {
        const struct rule_info *rule = &ITEMS(struct rule_info, g->machine->rules)[i];
        bool fits = rule->type == type && rule->kind == kind &&
                    (rule->phase == phase || rule->phase == LOCKSTEP_ANY || phase == LOCKSTEP_ANY);
        if (fits && random_chance(g->random, 1, ++fitting)) chosen = rule; /* reservoir sampling */
    }
    return chosen;
}

/* Generate a line about an entity: usually a message, sometimes a worker's answer or a query. A message that is not
 * public can come only from a worker. */
static void generate_message(struct generator *g)
{
    uint32_t type = (uint32_t)random_below(g->random, g->machine->info.type_count), phase = 0;
    char address[2 * LOCKSTEP_WORD_BYTES];
    struct pb_show_response shown;

    snprintf(address, sizeof address, "%s/%" PRIu64, g->machine->info.types[type].name, generate_key(g));
    bool exists = child_process_call(&g->runner.child, KIND_SHOW,
                                     &(struct pb_show_request){.address = slice_of(address)}, &shown) &&
                  machine_under_test_locate(g->machine, &shown.entity, &type, &phase);

    /* Prefer a message that the entity accepts in its current phase. */
    const struct rule_info *rule =
        generate_choose_rule(g, type, LOCKSTEP_MESSAGE, random_chance(g->random, 1, 10) ? LOCKSTEP_ANY : phase);
    bool may_work = exists && g->queue_count > 0;

    if (exists && shown.entity.stopped) {
        kit_print(&g->line, "! %s .resume", address);
        return;
    }

    const uint32_t access_max = may_work ? LOCKSTEP_WORKERS : LOCKSTEP_PUBLIC;
    if (rule == NULL || rule->access > access_max || random_chance(g->random, 1, 20)) {
        kit_print(&g->line, "? %s", address);
        rule = generate_choose_rule(g, type, LOCKSTEP_QUERY, phase);
    } else if (may_work && (rule->access == LOCKSTEP_WORKERS || random_chance(g->random, 1, 5))) {
        kit_print(&g->line, ".work %s", g->queues[random_below(g->random, g->queue_count)]);
    } else {
        kit_print(&g->line, "%s", address);
    }

    if (rule == NULL) return;
    kit_print(&g->line, " %s", rule->message.name);
    generate_fields(g, &rule->message, false);
}

/* Generate a line that lets time pass: half of the way to the next timer, all of the way, or three times as far. The
 * last is a jump, so the timer fires late, as after an outage. */
static void generate_pause(struct generator *g)
{
    uint64_t left_ms = (g->runner.child.state.due_ns - g->runner.now.time_ns - 1) / LOCKSTEP_MILLISECONDS(1) + 1;
    if (LOCKSTEP_SECONDS(left_ms / 1000) > LOCKSTEP_HOURS(24 * 400)) left_ms = 2000; /* no timer is in sight */

    static const uint64_t choices[] = {1, 2, 2, 6};
    const uint64_t halves = choices[random_below(g->random, 4)];
    kit_print(&g->line, "%s %s", halves > 2 ? "++" : "+",
              text_write_duration(LOCKSTEP_MILLISECONDS(left_ms * halves / 2)).text);
}

/* No rule names a queue, so the names come from events. */
static void generator_learn_queues(struct generator *g)
{
    for (; g->interactions_seen < HISTORY_COUNT(g->runner); g->interactions_seen++) {
        struct slice events = interaction_result(&HISTORY(g->runner)[g->interactions_seen]).body;
        for (struct kit_message event; kit_message_take(&events, &event);) {
            size_t i = 0;
            if (!slice_take(&event.head, EVENT_QUEUE)) continue;
            while (i < g->queue_count && !slice_is(event.head, g->queues[i])) i++;
            if (i == g->queue_count && i < QUEUES_MAX)
                text_printable(g->queues[g->queue_count++], LOCKSTEP_WORD_BYTES, event.head.data, event.head.size);
        }
    }
}

void script_generate(struct buffer *script, const struct machine_under_test *machine, struct random *random,
                     size_t count)
{
    struct generator g = {.machine = machine, .random = random};
    bool is_alive = script_runner_open_test(&g.runner, machine, false);

    for (size_t i = 0; is_alive && !g.runner.has_cycle && i < count; i++) {
        g.first_key = 1 + i / LINES_PER_KEY;
        g.line = (struct buffer){0};
        if (random_chance(random, 1, 10))
            generate_pause(&g);
        else
            generate_message(&g);

        is_alive = script_runner_run_line(&g.runner, script_add(script, g.line, random_u64(random)));
        generator_learn_queues(&g);
    }

    script_runner_close(&g.runner);
}
