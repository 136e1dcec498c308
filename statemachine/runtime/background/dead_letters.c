/* SPDX-License-Identifier: Apache-2.0 */
/* dead_letters.c - stores the messages, timers and answers that could not be handled, until an operator resends or
 * drops them. They are not retried automatically, because a deterministic handler would usually fail again.
 *
 * A dead letter is a system row with a struct dead_letter_head and a text that only the runtime interprets. A second
 * row finds it by the hash of that text, so that equal dead letters become "copies" of one. A timer that fails every
 * second thus increments a counter instead of filling the state. */
#include <inttypes.h>
#include <xxhash.h>

#include "statemachine/runtime/background/background.h"

static bool dead_letter_load(struct background *b, uint64_t number, struct dead_letter *ret)
{
    ret->number = number;
    return system_row_load(b, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(number), &ret->head, sizeof ret->head,
                           b->loaded_dead_letter, &ret->text);
}

static void dead_letter_store(struct background *b, const struct dead_letter *dead_letter)
{
    system_row_store(b, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(dead_letter->number), &dead_letter->head,
                     sizeof dead_letter->head, dead_letter->text, NEVER);
}

static uint64_t dead_letter_hash(const struct dead_letter *dead_letter)
{
    return XXH3_64bits_withSeed(dead_letter->text.data, dead_letter->text.size, dead_letter->head.owner);
}

/* Describe a dead letter for a client. The result is valid until the next dead letter is loaded. */
static struct pb_dead_letter dead_letter_describe(struct background *b, uint64_t number)
{
    struct dead_letter dead_letter;
    (void)dead_letter_load(b, number, &dead_letter);

    struct pb_dead_letter description = b->hooks->describe_dead_letter(b, dead_letter.text);
    description.id = number;
    description.copies = dead_letter.head.copies;
    return description;
}

/* Look for a stored dead letter with the same owner and text. If there is one, load it into *dead_letter and return
 * true. */
static bool dead_letter_find_equal(struct background *b, struct dead_letter *dead_letter)
{
    struct dead_letter kept;
    uint64_t number;
    const uint64_t hash = dead_letter_hash(dead_letter);
    if (!system_row_read(b, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(hash), &number, sizeof number)) return false;
    if (!dead_letter_load(b, number, &kept)) return false;

    /* Equal hashes may be a collision. */
    if (kept.head.owner != dead_letter->head.owner || !slice_equals(kept.text, dead_letter->text)) return false;

    *dead_letter = kept;
    return true;
}

uint64_t dead_letters_insert(struct background *b, struct slice text, uint64_t owner, uint64_t copies)
{
    struct dead_letter dead_letter = {.head.owner = owner, .text = text};
    if (!dead_letter_find_equal(b, &dead_letter)) {
        dead_letter.number = ++b->state->last_dead_letter;
        dead_letter.head.links = list_append(b, &b->state->dead_letters, SYSTEM_ROW_DEAD_LETTER, 0, dead_letter.number);
        system_row_write(b, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(dead_letter_hash(&dead_letter)),
                         &dead_letter.number, sizeof dead_letter.number);
    }

    dead_letter.head.copies += copies;
    b->state->dead_letter_copies += copies;
    dead_letter_store(b, &dead_letter);
    return dead_letter.number;
}

void dead_letters_keep(struct background *b, struct slice text, uint64_t owner)
{
    const uint64_t number = dead_letters_insert(b, text, owner, 1);
    if (b->events == NULL) return;

    const struct pb_dead_letter event = dead_letter_describe(b, number);
    b->events->event(b->events, EVENT_DEAD_LETTER, strlen(EVENT_DEAD_LETTER), b->linked_row,
                     (size_t)(pb_write(b->linked_row, &event) - b->linked_row));
}

int32_t dead_letter_find(struct background *b, uint64_t id, struct dead_letter *ret)
{
    return dead_letter_load(b, id, ret) ? 0 : REFUSE(b, LOCKSTEP_ABSENT, "there is no dead letter %" PRIu64, id);
}

void dead_letter_remove_copies(struct background *b, struct dead_letter *dead_letter, uint64_t copies)
{
    b->state->dead_letter_copies -= copies;
    dead_letter->head.copies -= copies;
    if (dead_letter->head.copies != 0) {
        dead_letter_store(b, dead_letter);
        return;
    }

    list_remove(b, &b->state->dead_letters, SYSTEM_ROW_DEAD_LETTER, 0, dead_letter->head.links);
    system_row_remove(b, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(dead_letter->number));
    system_row_remove(b, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(dead_letter_hash(dead_letter)));
}

static void dead_letter_reply(struct background *b, uint64_t number)
{
    const struct pb_dead_letter item = dead_letter_describe(b, number);
    (void)REPLY(b, &(struct pb_list_dead_letters_response){.dead_letters = PB_ITEMS(&item, 1)});
}

int32_t dead_letters_list(struct background *b, uint64_t page)
{
    const uint64_t next = list_reply(b, &b->state->dead_letters, SYSTEM_ROW_DEAD_LETTER, page, dead_letter_reply);
    return REPLY(b, &(struct pb_list_dead_letters_response){.next = next});
}
