/* SPDX-License-Identifier: Apache-2.0 */
/* letters.c - keeps the newest dead letters. Letters are numbered without gaps, and each is a note with a line of text:
 *     ID KIND FROM TO CODE NAME {FIELDS}<tab>WHY
 * As text, a letter needs no layout, and outlives every upgrade.
 * Rules, worded in README.md: Y8 comes-back; Y14 no-retry. */
#include <inttypes.h>
#include <stdio.h>

#include "statemachine/entities/entities_internal.h"

enum { LETTERS_KEPT = 4096 };

static const char *const letter_kinds[] = {[LOCKSTEP_MESSAGE] = "message",
                                           [LOCKSTEP_TIMER] = "timer",
                                           [LOCKSTEP_RETURN] = "returned",
                                           [LOCKSTEP_FAULT] = "fault",
                                           [MAIL_CONTROL] = "control"};

/* The note "letters". */
struct letter_counts {
    uint64_t next; /* the number of the next letter */
    uint64_t lost; /* letters that had to make room */
};

static struct letter_counts letters_counts(const struct entities *e)
{
    struct letter_counts counts;
    (void)note_read(e, TYPE_COUNTERS, "letters", &counts, sizeof counts);
    return counts;
}

static uint64_t letters_first(struct letter_counts counts)
{
    return counts.next > LETTERS_KEPT ? counts.next - LETTERS_KEPT : 0;
}

/* Write the words in front of the message to e->line. A returned message keeps the code with which it came back. */
static char *letter_begin(struct entities *e, const struct envelope *envelope, int32_t code)
{
    return e->line + sprintf(e->line, "%s %s %s %s %" PRId32 " ", note_new_id(e).text, letter_kinds[envelope->kind],
                             envelope->from.bytes != 0 ? envelope->from.text : "-", envelope->to.text,
                             envelope->kind == LOCKSTEP_RETURN ? envelope->code : code);
}

static void letter_finish(struct entities *e, char *end)
{
    struct letter_counts counts = letters_counts(e);
    struct note_key key = note_key("", counts.next++ % LETTERS_KEPT);
    size_t bytes = (size_t)(stpcpy(stpcpy(end, "\t"), e->why) - e->line);
    counts.lost += note_find(e, TYPE_LETTER, key.text).cell != NULL;
    note_write(e, TYPE_LETTER, key.text, e->line, bytes);
    note_write(e, TYPE_COUNTERS, "letters", &counts, sizeof counts);
    if (e->events != NULL) e->events->event(e->events, ".letter", strlen(".letter"), e->line, bytes);
}

void letters_add(struct entities *e, const struct envelope *envelope, int32_t code)
{
    letter_finish(e, spell_message(letter_begin(e, envelope, code), envelope->layout, &e->message));
}

void letters_add_text(struct entities *e, const struct envelope *envelope, int32_t code, struct word message)
{
    letter_finish(e, mempcpy(letter_begin(e, envelope, code), message.text, message.bytes));
}

/* Find the letter whose id comes next in the command. ret_rest: the letter from behind its id to the end of its message. */
static int32_t letter_find(struct entities *e, struct scan *command, struct note_key *ret_key, struct scan *ret_rest)
{
    struct word id = scan_word(command);
    if (!scan_is_at_end(command)) return REFUSE(e, LOCKSTEP_MALFORMED, "name a single letter");
    struct letter_counts counts = letters_counts(e);
    for (uint64_t number = letters_first(counts); number < counts.next; number++) {
        *ret_key = note_key("", number % LETTERS_KEPT);
        const struct cell *cell = note_find(e, TYPE_LETTER, ret_key->text).cell;
        if (cell == NULL) continue;
        *ret_rest = scan_of(cell_record(cell), cell->record_bytes, e->why);
        struct word found = scan_word(ret_rest);
        if (found.bytes != id.bytes || memcmp(found.text, id.text, id.bytes) != 0) continue;
        const char *tab = memchr(ret_rest->at, '\t', (size_t)(ret_rest->end - ret_rest->at));
        if (tab != NULL) ret_rest->end = tab;
        return 0;
    }
    return REFUSE(e, LOCKSTEP_ABSENT, "there is no letter %.*s", WORD_SHOWN(id));
}

/* Read a letter by the layouts of the active version. */
static int32_t letter_read(struct entities *e, struct scan *letter, struct envelope *ret)
{
    struct word kind = scan_word(letter), from = scan_word(letter), to = scan_word(letter), code = scan_word(letter);
    *ret = (struct envelope){.kind = LOCKSTEP_MESSAGE};
    while (ret->kind < MAIL_CONTROL && !word_is(kind, letter_kinds[ret->kind])) ret->kind++;
    for (size_t i = 0; ret->kind == LOCKSTEP_RETURN && i < code.bytes && i < 4; i++)
        ret->code = 10 * ret->code + code.text[i] - '0';
    if ((!word_is(from, "-") && address_read(e, from, &ret->from) != 0) || address_read(e, to, &ret->to) != 0)
        return LOCKSTEP_MALFORMED;
    letter->is_lenient = true;
    return message_read(e, letter, ret);
}

/* The letter stays if its message fails again. */
int32_t letters_again(struct entities *e, struct scan *scan)
{
    struct note_key key;
    struct scan letter;
    struct envelope envelope;
    int32_t code = letter_find(e, scan, &key, &letter);
    if (code == 0) code = letter_read(e, &letter, &envelope);
    if (code == 0) code = turn_take(e, &envelope);
    if (code != 0) return code;
    note_remove(e, TYPE_LETTER, key.text);
    e->reply_end = stpcpy(e->reply_end, e->types[envelope.to.type].behaviour->phases[e->turn.next_phase]);
    return 0;
}

int32_t letters_drop(struct entities *e, struct scan *scan)
{
    struct note_key key;
    struct scan letter;
    int32_t code = letter_find(e, scan, &key, &letter);
    if (code == 0) note_remove(e, TYPE_LETTER, key.text);
    return code;
}

struct letters {
    uint64_t from;
};
LOCKSTEP_LAYOUT(letters, from);

int32_t letters_list(struct entities *e, struct scan *scan)
{
    struct letters wanted;
    if (!scan_record(scan, &letters_layout, &wanted)) return LOCKSTEP_MALFORMED;
    struct letter_counts counts = letters_counts(e);
    uint64_t number = wanted.from > letters_first(counts) ? wanted.from : letters_first(counts);
    for (; number < counts.next && e->reply_end - e->reply < REPLY_BYTES_FULL; number++) {
        const struct cell *cell = note_find(e, TYPE_LETTER, note_key("", number % LETTERS_KEPT).text).cell;
        if (cell != NULL) e->reply_end = stpcpy(mempcpy(e->reply_end, cell_record(cell), cell->record_bytes), "\n");
    }
    e->reply_end += sprintf(e->reply_end, "{\"next\":%" PRIu64 ",\"lost\":%" PRIu64 "}",
                            number < counts.next ? number : 0, counts.lost);
    return 0;
}
