/* SPDX-License-Identifier: Apache-2.0 */
/* dead_letters.c - keeps dead letters until a person sends them again or drops them.
 *
 * A dead letter is a system row: a struct dead_letter_head, the text of envelope_format(), a tab and the reason. If
 * the client that caused it has a name, a zero byte and the name follow. As text, a dead letter needs no
 * layout, and outlives every upgrade. A second system row finds the dead letter by the hash of that text, so that
 * equal ones are counted.
 * Rules, worded in README.md: Y8 comes-back; Y14 no-retry. */
#include <inttypes.h>
#include <stdio.h>
#include <xxhash.h>

#include "statemachine/entities/actors/actors.h"

struct dead_letter_head {
    struct links links;
    uint64_t copies, incarnation;
};

struct dead_letter {
    uint64_t number;
    struct dead_letter_head head;
    struct word text;
};

static bool dead_letter_load(struct entities *e, uint64_t number, struct dead_letter *ret)
{
    ret->number = number;
    return system_row_load(e, SYSTEM_ROW_DEAD_LETTER, number, &ret->head, sizeof ret->head,
                           e->scratch.dead_letters.loaded, &ret->text);
}

static void dead_letter_store(struct entities *e, const struct dead_letter *dead_letter)
{
    system_row_store(e, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(dead_letter->number), &dead_letter->head,
                     sizeof dead_letter->head, dead_letter->text, NEVER);
}

static uint64_t dead_letter_hash(const struct dead_letter *dead_letter)
{
    return XXH3_64bits_withSeed(dead_letter->text.text, dead_letter->text.bytes, dead_letter->head.incarnation);
}

/* The result points into `addresses`, and is valid until the next dead letter is loaded. */
static struct pb_dead_letter dead_letter_describe(struct entities *e, uint64_t number, struct address addresses[2])
{
    struct dead_letter dead_letter;
    (void)dead_letter_load(e, number, &dead_letter);
    struct word why = word_before(dead_letter.text, 0);
    const struct word envelope = word_split(&why, '\t');
    return (struct pb_dead_letter){number, dead_letter.head.copies, envelope_describe(envelope, addresses), why};
}

/* Replace a new dead letter by the kept one that equals it. false = there is none. */
static bool dead_letter_find_equal(struct entities *e, struct dead_letter *dead_letter)
{
    struct dead_letter kept;
    uint64_t number;
    if (!system_row_read(e, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(dead_letter_hash(dead_letter)), &number,
                         sizeof number) ||
        !dead_letter_load(e, number, &kept) || kept.head.incarnation != dead_letter->head.incarnation ||
        !word_equals(kept.text, dead_letter->text))
        return false;
    *dead_letter = kept;
    return true;
}

/* Keep so many copies of a text. Returns their id. */
static uint64_t dead_letter_insert(struct entities *e, struct word text, uint64_t incarnation, uint64_t copies)
{
    struct dead_letter dead_letter = {.head.incarnation = incarnation, .text = text};
    if (!dead_letter_find_equal(e, &dead_letter)) {
        dead_letter.number = system_row_new_number(e, SYSTEM_ROW_DEAD_LETTER);
        dead_letter.head.links =
            list_append(e, &e->metadata.dead_letters, SYSTEM_ROW_DEAD_LETTER, 0, dead_letter.number);
        system_row_write(e, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(dead_letter_hash(&dead_letter)),
                         &dead_letter.number, sizeof dead_letter.number);
    }
    dead_letter.head.copies += copies;
    e->metadata.dead_letter_copies += copies;
    dead_letter_store(e, &dead_letter);
    return dead_letter.number;
}

void dead_letters_add(struct entities *e, const struct envelope *envelope, int32_t code, struct word message)
{
    lk_assert(code != 0);
    char *line = e->scratch.dead_letters.added;
    char *end = stpcpy(stpcpy(envelope_format(line, envelope, code, message), "\t"), e->why);
    if (e->client[0] != 0) end = stpcpy(end + 1, e->client);
    uint64_t number = dead_letter_insert(e, word_between(line, end), envelope->incarnation, 1);
    if (e->events == NULL) return;
    struct address addresses[2];
    const struct pb_dead_letter event = dead_letter_describe(e, number, addresses);
    e->events->event(e->events, EVENT_DEAD_LETTER, strlen(EVENT_DEAD_LETTER), line,
                     (size_t)(pb_write(line, &event) - line));
}

/* Find the dead letter with this id, and read its envelope. */
static int32_t dead_letter_find(struct entities *e, uint64_t id, struct dead_letter *ret, struct envelope *ret_envelope,
                                struct word *ret_message)
{
    int32_t code = shards_check_dead_letter(e, id);
    if (code == 0) code = shards_check_fence(e);
    if (code != 0) return code;
    if (!dead_letter_load(e, id, ret)) return REFUSE(e, LOCKSTEP_ABSENT, "there is no dead letter %" PRIu64, id);
    *ret_message = envelope_read(e, word_before(ret->text, '\t'), ret->head.incarnation, ret_envelope);
    if (bucket_is_served(e, address_bucket(&ret_envelope->to))) return 0;
    return REFUSE(e, LOCKSTEP_ABSENT, "dead letter %" PRIu64 " is moving to another shard, and gets a new id", id);
}

static void dead_letter_remove_copies(struct entities *e, struct dead_letter *dead_letter, uint64_t copies)
{
    e->metadata.dead_letter_copies -= copies;
    dead_letter->head.copies -= copies;
    if (dead_letter->head.copies != 0) {
        dead_letter_store(e, dead_letter);
        return;
    }
    list_remove(e, &e->metadata.dead_letters, SYSTEM_ROW_DEAD_LETTER, 0, dead_letter->head.links);
    system_row_remove(e, SYSTEM_ROW_DEAD_LETTER, NUMBER_KEY(dead_letter->number));
    system_row_remove(e, SYSTEM_ROW_DEAD_LETTER_HASH, NUMBER_KEY(dead_letter_hash(dead_letter)));
}

static void dead_letter_settle(struct entities *e, struct dead_letter *dead_letter, const struct envelope *envelope,
                               uint64_t copies)
{
    run_queue_settle(e, envelope, copies);
    dead_letter_remove_copies(e, dead_letter, copies);
}

char *dead_letters_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    (void)dead_letter_load(e, number, &dead_letter);
    (void)envelope_read(e, dead_letter.text, 0, &envelope);
    if (address_bucket(&envelope.to) != bucket) return NULL;
    to =
        mempcpy(mempcpy(to, &dead_letter.head, sizeof dead_letter.head), dead_letter.text.text, dead_letter.text.bytes);
    e->metadata.settled += dead_letter.head.copies;
    dead_letter_remove_copies(e, &dead_letter, dead_letter.head.copies);
    return to;
}

void dead_letters_unpack(struct entities *e, struct word item)
{
    struct dead_letter_head head;
    if (item.bytes < sizeof head) return;
    memcpy(&head, item.text, sizeof head);
    (void)dead_letter_insert(e, word_between(item.text + sizeof head, item.text + item.bytes), head.incarnation,
                             head.copies);
    e->metadata.caused += head.copies;
}

/* Y14: the rest of the command runs under the name of the client that caused the dead letter. That client may have
 * chosen the text, so the text must not get the operator's name. */
static void dead_letter_restore_client(struct entities *e, const struct dead_letter *dead_letter)
{
    struct word name = dead_letter->text;
    (void)word_split(&name, 0);
    snprintf(e->kept_client, sizeof e->kept_client, "%.*s", (int)name.bytes, name.text);
    e->client = e->kept_client;
}

/* The dead letter stays if its message fails again. Y11: the missed periods of a timer count once. */
int32_t dead_letters_resend(struct entities *e, uint64_t id)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    struct word message;
    struct record_capacity record;
    int32_t code = dead_letter_find(e, id, &dead_letter, &envelope, &message);
    if (code == 0) dead_letter_restore_client(e, &dead_letter);
    if (code == 0) code = message_read_kept(e, message, &envelope, &record);
    if (code == 0) code = turn_take(e, &envelope, &record);
    if (code != 0) return code;
    dead_letter_settle(e, &dead_letter, &envelope, envelope.kind == LOCKSTEP_TIMER ? dead_letter.head.copies : 1);
    return REPLY(e, &(struct pb_ask_response){.phase = word_of(turn_phase(e))});
}

int32_t dead_letters_drop(struct entities *e, const struct pb_drop_dead_letter_request *request)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    struct word message;
    int32_t code = dead_letter_find(e, request->id, &dead_letter, &envelope, &message);
    if (code != 0) return code;
    bool is_all = request->count == 0 || request->count > dead_letter.head.copies;
    dead_letter_settle(e, &dead_letter, &envelope, is_all ? dead_letter.head.copies : request->count);
    return 0;
}

static void dead_letter_reply(struct entities *e, uint64_t number)
{
    struct address addresses[2];
    const struct pb_dead_letter item = dead_letter_describe(e, number, addresses);
    (void)REPLY(e, &(struct pb_list_dead_letters_response){.dead_letters = PB_ITEMS(&item, 1)});
}

int32_t dead_letters_list(struct entities *e, uint64_t page)
{
    const uint64_t next = list_reply(e, &e->metadata.dead_letters, SYSTEM_ROW_DEAD_LETTER, page, dead_letter_reply);
    return REPLY(e, &(struct pb_list_dead_letters_response){.next = next});
}
