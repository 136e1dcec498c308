/* SPDX-License-Identifier: Apache-2.0 */
/* script.c - see script.h. */
#include "cli/kit/script.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#include "base/text.h"

/* The script takes the buffer's memory over. Returns the line. */
static const char *script_add(struct buffer *script, struct buffer text, uint64_t seed)
{
    kit_append(&text, (struct word){"", 1});
    struct script_line line = {(char *)text.memory, seed};
    kit_append(script, BYTES_OF(line));
    return line.text;
}

void script_close(struct buffer *script)
{
    for (size_t i = 0; i < SCRIPT_COUNT(*script); i++) free(SCRIPT_LINES(*script)[i].text);
    buffer_close(script);
}

/* --- from patterns --- */

static struct buffer pattern_fill(const char *pattern, struct random *random, size_t id)
{
    struct buffer text = {0};
    for (int bytes; *pattern != 0; pattern += bytes) {
        uint64_t first = 0, last = 0;
        bytes = 0;
        if (*pattern == '{') (void)sscanf(pattern, "{%" SCNu64 "..%" SCNu64 "}%n", &first, &last, &bytes);
        if (bytes > 0 && first <= last) {
            kit_print(&text, "%" PRIu64, random_between(random, first, last));
        } else if (strncmp(pattern, "{id}", 4) == 0) {
            kit_print(&text, "%zu", id);
            bytes = 4;
        } else {
            kit_append(&text, (struct word){pattern, 1});
            bytes = 1;
        }
    }
    return text;
}

static bool pattern_check(const struct subject *subject, const char *pattern, char *why)
{
    struct buffer sample = {0};
    struct random random;
    random_seed(&random, 0);
    bool is_right = line_check(subject, script_add(&sample, pattern_fill(pattern, &random, 1), 0), why);
    script_close(&sample);
    return is_right;
}

int script_read(struct buffer *patterns, const struct cli *cli, const struct subject *subject, const char *path)
{
    char *scratch = NULL, *line, why[WHY_BYTES];
    int rc = EXIT_OK;
    FILE *file = strcmp(path, "-") != 0 ? fopen(path, "re") : stdin;
    if (file == NULL) return cli_fail(cli, EXIT_USAGE, path, "", "cannot be read: %s", strerror(errno));
    for (unsigned number = 1; rc == EXIT_OK && (line = line_read(file, &scratch)) != NULL; number++) {
        struct buffer text = {0};
        if (line[0] == 0) continue;
        kit_append(&text, word_of(line));
        if (!pattern_check(subject, script_add(patterns, text, 0), why))
            rc = cli_fail(cli, EXIT_USAGE, path, "", "line %u: %s", number, why);
    }
    if (SCRIPT_COUNT(*patterns) == 0)
        rc = cli_fail(cli, EXIT_USAGE, path, "write a command on each line", "has no commands");
    free(scratch);
    if (file != stdin) fclose(file);
    return rc;
}

void script_follow(struct buffer *script, const struct buffer *patterns, struct random *random)
{
    for (size_t i = 0; i < SCRIPT_COUNT(*patterns); i++) {
        struct buffer text = pattern_fill(SCRIPT_LINES(*patterns)[i].text, random, i + 1);
        script_add(script, text, random_u64(random));
    }
}

void script_draw(struct buffer *script, const struct buffer *patterns, struct random *random, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        const char *pattern = SCRIPT_LINES(*patterns)[random_below(random, SCRIPT_COUNT(*patterns))].text;
        struct buffer text = pattern_fill(pattern, random, i + 1);
        size_t kept = random_between(random, 1, buffer_count(&text));
        /* A line that ends in a blank could not be read back. */
        if (random_chance(random, 1, 20) && buffer_bytes(&text)[kept - 1] > ' ') buffer_truncate(&text, kept);
        script_add(script, text, random_u64(random));
    }
}

/* --- from rules --- */

enum { QUEUES_MAX = 16, KEYS_AT_A_TIME = 3, LINES_PER_KEY = 20, INVENTED_ITEMS_MAX = 256 };

struct inventor {
    const struct subject *subject;
    struct random *random;
    struct player scout;
    struct buffer line;
    uint64_t first_key; /* a few keys meet often; the keys move on, because entities come to rest in a last phase */
    char queues[QUEUES_MAX][LOCKSTEP_WORD_BYTES];
    size_t queue_count, entries_seen;
};

bool subject_locate(const struct subject *subject, const struct entity_line *entity, uint32_t *ret_type,
                    uint32_t *ret_phase)
{
    struct word key = entity->address, name = word_split(&key, '/');
    for (uint32_t t = 0; t < subject->facts.type_count; t++) {
        const struct subject_type *type = &subject->facts.types[t];
        for (uint32_t phase = 0; word_is(name, type->name) && phase < type->phase_count; phase++) {
            if (!word_is(entity->phase, type->phases[phase])) continue;
            *ret_type = t;
            *ret_phase = phase;
            return true;
        }
    }
    return false;
}

static uint64_t invent_key(struct inventor *in)
{
    return in->first_key + random_below(in->random, KEYS_AT_A_TIME);
}

/* Many numbers are keys, because a field often names another entity. Some are the limits of their type. */
static void invent_number(struct inventor *in, const struct lockstep_field *field)
{
    bool is_signed = field->kind == LOCKSTEP_SIGNED, is_negative = is_signed && random_chance(in->random, 1, 5);
    uint64_t limit = (UINT64_MAX >> (64 - 8 * field->item_bytes + is_signed)) + is_negative;
    uint64_t choice = random_below(in->random, 20);
    uint64_t number = choice < 10   ? invent_key(in)
                      : choice < 19 ? random_between(in->random, 1, choice < 16 ? 100 : 10000)
                                    : limit;
    kit_print(&in->line, "%s%" PRIu64, is_negative ? "-" : "", number < limit ? number : limit);
}

static void invent_text(struct inventor *in, uint32_t bytes_max)
{
    char key[24];
    snprintf(key, sizeof key, "%" PRIu64, invent_key(in));
    if (bytes_max > INVENTED_ITEMS_MAX || random_chance(in->random, 9, 10))
        kit_print(&in->line, "%.*s", (int)bytes_max, key);
    else
        for (uint32_t i = 0; i < bytes_max; i++) kit_append(&in->line, word_of("x"));
}

static void invent_field(struct inventor *in, const struct lockstep_field *field)
{
    uint32_t capacity = field->bytes / field->item_bytes;
    if (random_chance(in->random, 1, 10)) return; /* the field is 0 */
    kit_print(&in->line, " %s=", field->name);
    if (field->kind == LOCKSTEP_TEXT) {
        invent_text(in, capacity - 1);
        return;
    }
    uint64_t count = random_chance(in->random, 1, 10) ? INVENTED_ITEMS_MAX : random_between(in->random, 1, 3);
    for (uint32_t i = 0; i < count && i < capacity; i++) {
        if (i > 0) kit_append(&in->line, word_of(","));
        invent_number(in, field);
    }
}

/* A message that the type takes in this phase, or in any phase for LOCKSTEP_ANY. NULL = there is none. */
static const struct lockstep_layout *invent_choose(struct inventor *in, uint32_t type, uint32_t phase)
{
    const struct lockstep_layout *chosen = NULL;
    for (size_t i = 0, fitting = 0; i < ITEM_COUNT(struct subject_rule, in->subject->rules); i++) {
        const struct subject_rule *rule = &ITEMS(struct subject_rule, in->subject->rules)[i];
        bool fits = rule->type == type && rule->kind == LOCKSTEP_MESSAGE &&
                    (rule->phase == phase || rule->phase == LOCKSTEP_ANY || phase == LOCKSTEP_ANY);
        if (fits && random_chance(in->random, 1, ++fitting)) chosen = &rule->message;
    }
    return chosen;
}

/* A line about an entity: mostly a message, sometimes a worker's answer or a query. */
static void invent_message(struct inventor *in)
{
    uint32_t type = (uint32_t)random_below(in->random, in->subject->facts.type_count), phase = 0;
    char address[2 * LOCKSTEP_WORD_BYTES];
    struct entity_line entity;
    snprintf(address, sizeof address, "%s/%" PRIu64, in->subject->facts.types[type].name, invent_key(in));
    bool exists = guest_query(&in->scout.guest, word_of(address)) &&
                  entity_line_read(parcel_first(in->scout.guest.answer).head, &entity) &&
                  subject_locate(in->subject, &entity, &type, &phase);
    const struct lockstep_layout *message =
        invent_choose(in, type, random_chance(in->random, 1, 10) ? LOCKSTEP_ANY : phase);
    if (exists && word_is(entity.condition, "stopped")) {
        kit_print(&in->line, "! %s .resume", address);
    } else if (message == NULL || random_chance(in->random, 1, 20)) {
        kit_print(&in->line, "? %s", address);
    } else {
        if (exists && in->queue_count > 0 && random_chance(in->random, 1, 5))
            snprintf(address, sizeof address, ".work %s", in->queues[random_below(in->random, in->queue_count)]);
        kit_print(&in->line, "%s %s", address, message->name);
        for (uint32_t i = 0; i < message->field_count; i++) invent_field(in, &message->fields[i]);
    }
}

/* Go half of the way to the next timer, all of the way, or far beyond. */
static void invent_pause(struct inventor *in)
{
    uint64_t left_ms = (in->scout.guest.state.due_ns - in->scout.now.time_ns - 1) / LOCKSTEP_MILLISECONDS(1) + 1;
    if (LOCKSTEP_SECONDS(left_ms / 1000) > LOCKSTEP_HOURS(24 * 400)) left_ms = 2000; /* no timer is in sight */
    uint64_t halves = (const uint64_t[]){1, 2, 2, 6}[random_below(in->random, 4)];
    kit_print(&in->line, "%s %s", halves > 2 ? "++" : "+",
              text_write_duration(LOCKSTEP_MILLISECONDS(left_ms * halves / 2)).text);
}

/* No rule names a queue, so the names come from events. */
static void invent_learn_queues(struct inventor *in)
{
    for (; in->entries_seen < ITEM_COUNT(struct entry, in->scout.history); in->entries_seen++) {
        struct word events = entry_result(&ITEMS(struct entry, in->scout.history)[in->entries_seen]).body;
        for (struct parcel event; parcel_take(&events, &event);) {
            size_t i = 0;
            if (!word_is(word_split(&event.head, '/'), ".queue")) continue;
            while (i < in->queue_count && !word_is(event.head, in->queues[i])) i++;
            if (i == in->queue_count && i < QUEUES_MAX)
                text_printable(in->queues[in->queue_count++], LOCKSTEP_WORD_BYTES, event.head.text, event.head.bytes);
        }
    }
}

void script_invent(struct buffer *script, const struct subject *subject, struct random *random, size_t count)
{
    struct inventor in = {.subject = subject, .random = random};
    bool is_alive = player_open_test(&in.scout, subject);
    for (size_t i = 0; is_alive && !in.scout.has_circle && i < count; i++) {
        in.first_key = 1 + i / LINES_PER_KEY;
        in.line = (struct buffer){0};
        (random_chance(random, 1, 10) ? invent_pause : invent_message)(&in);
        is_alive = player_play(&in.scout, script_add(script, in.line, random_u64(random)));
        invent_learn_queues(&in);
    }
    player_close(&in.scout);
}
