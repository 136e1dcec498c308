/* SPDX-License-Identifier: Apache-2.0 */
/* dead_letters.c - keeps dead letters until a person sends them again or drops them.
 *
 * A dead letter is a note: a struct letter_head, the text of envelope_spell(), a tab and the reason. If the client that caused it
 * has a name, a zero byte and the name follow. As text, a letter needs no
 * layout, and outlives every upgrade. A second note finds the letter by the hash of that text, so that equal letters are counted.
 * Rules, worded in README.md: Y8 comes-back; Y14 no-retry. */
#include <inttypes.h>
#include <stdio.h>
#include <xxhash.h>

#include "statemachine/entities/entities_internal.h"

struct letter_head {
    struct links links;
    uint64_t copies, incarnation;
};

struct letter {
    uint64_t number;
    struct letter_head head;
    struct word text;
};

static bool letter_load(struct entities *e, uint64_t number, struct letter *ret)
{
    ret->number = number;
    return note_load(e, NOTE_LETTER, number, &ret->head, sizeof ret->head, &ret->text);
}

static void letter_store(struct entities *e, const struct letter *letter)
{
    note_store(e, NOTE_LETTER, letter->number, &letter->head, sizeof letter->head, letter->text, NEVER);
}

static uint64_t letter_hash(const struct letter *letter)
{
    return XXH3_64bits_withSeed(letter->text.text, letter->text.bytes, letter->head.incarnation);
}

static char *letter_spell(struct entities *e, char *to, uint64_t number)
{
    struct letter letter;
    (void)letter_load(e, number, &letter);
    to += sprintf(to, "%" PRIu64 " %" PRIu64 " ", number, letter.head.copies);
    return mempcpy(to, letter.text.text, word_before(letter.text, 0).bytes);
}

/* Replace a new letter by the kept letter that equals it. false = there is none. */
static bool letter_find_equal(struct entities *e, struct letter *letter)
{
    struct letter kept;
    uint64_t number;
    if (!note_read(e, NOTE_LETTER_HASH, NUMBER_KEY(letter_hash(letter)), &number, sizeof number) ||
        !letter_load(e, number, &kept) || kept.head.incarnation != letter->head.incarnation ||
        kept.text.bytes != letter->text.bytes || memcmp(kept.text.text, letter->text.text, kept.text.bytes) != 0)
        return false;
    *letter = kept;
    return true;
}

void letters_add(struct entities *e, const struct envelope *envelope, int32_t code, struct word message)
{
    char *end = stpcpy(stpcpy(envelope_spell(e->line, envelope, code, message), "\t"), e->why);
    if (e->client[0] != 0) end = stpcpy(end + 1, e->client);
    struct letter letter = {.head.incarnation = envelope->incarnation, .text = word_between(e->line, end)};
    if (!letter_find_equal(e, &letter)) {
        letter.number = note_new_number(e, NOTE_LETTER);
        letter.head.links = list_append(e, &e->ledger.letters, NOTE_LETTER, 0, letter.number);
        note_write(e, NOTE_LETTER_HASH, NUMBER_KEY(letter_hash(&letter)), &letter.number, sizeof letter.number);
    }
    letter.head.copies++;
    e->ledger.letter_copies++;
    letter_store(e, &letter);
    if (e->events == NULL) return;
    end = letter_spell(e, e->line, letter.number);
    e->events->event(e->events, ".letter", strlen(".letter"), e->line, (size_t)(end - e->line));
}

/* Find the letter whose id comes next in the command, and read its envelope. */
static int32_t letter_find(struct entities *e, struct scan *command, struct letter *ret, struct envelope *ret_envelope,
                           struct word *ret_message)
{
    struct word id = scan_word(command);
    if (!letter_load(e, word_to_number(id), ret))
        return REFUSE(e, LOCKSTEP_ABSENT, "there is no letter %.*s", WORD_SHOWN(id));
    *ret_message = envelope_read(e, word_before(ret->text, '\t'), ret->head.incarnation, ret_envelope);
    return 0;
}

static void letter_settle(struct entities *e, struct letter *letter, const struct envelope *envelope, uint64_t copies)
{
    mail_settle(e, envelope, copies);
    e->ledger.letter_copies -= copies;
    letter->head.copies -= copies;
    if (letter->head.copies != 0) {
        letter_store(e, letter);
        return;
    }
    list_remove(e, &e->ledger.letters, NOTE_LETTER, 0, letter->head.links);
    note_remove(e, NOTE_LETTER, NUMBER_KEY(letter->number));
    note_remove(e, NOTE_LETTER_HASH, NUMBER_KEY(letter_hash(letter)));
}

/* Y14: the rest of the command runs under the name of the client that caused the letter. That client may have chosen the
 * text, so the text must not get the operator's name. */
static void letter_restore_client(struct entities *e, const struct letter *letter)
{
    struct word name = letter->text;
    (void)word_split(&name, 0);
    snprintf(e->letter_client, sizeof e->letter_client, "%.*s", (int)name.bytes, name.text);
    e->client = e->letter_client;
}

/* The letter stays if its message fails again. Y11: the missed periods of a timer count once. */
int32_t letters_again(struct entities *e, struct scan *scan)
{
    struct letter letter;
    struct envelope envelope;
    struct word message;
    int32_t code = letter_find(e, scan, &letter, &envelope, &message);
    if (code == 0 && !scan_is_at_end(scan)) return REFUSE(e, LOCKSTEP_MALFORMED, "name a single letter");
    if (code == 0) letter_restore_client(e, &letter);
    if (code == 0) code = message_read_kept(e, message, &envelope);
    if (code == 0) code = turn_take(e, &envelope);
    if (code != 0) return code;
    letter_settle(e, &letter, &envelope, envelope.kind == LOCKSTEP_TIMER ? letter.head.copies : 1);
    e->reply_end = stpcpy(e->reply_end, e->types[envelope.to.type].behaviour->phases[e->turn.next_phase]);
    return 0;
}

int32_t letters_drop(struct entities *e, struct scan *scan)
{
    struct letter letter;
    struct envelope envelope;
    struct word message;
    uint64_t copies;
    int32_t code = letter_find(e, scan, &letter, &envelope, &message);
    if (code == 0) code = message_read_count(scan, &copies);
    if (code == 0) letter_settle(e, &letter, &envelope, copies < letter.head.copies ? copies : letter.head.copies);
    return code;
}

int32_t letters_list(struct entities *e, struct scan *scan)
{
    return list_query(e, scan, &e->ledger.letters, NOTE_LETTER, letter_spell);
}
