/* SPDX-License-Identifier: Apache-2.0 */
/* dead_letters.c - turns messages into dead letters, and back. statemachine/runtime/background/ keeps the dead
 * letters.
 *
 * The text of a dead letter is that of envelope_format(), a tab and the reason. If the client that caused the dead
 * letter has a name, a zero byte and the name follow. As text, a dead letter needs no layout, and outlives every
 * upgrade. Its owner is the envelope's incarnation. */
#include <inttypes.h>
#include <stdio.h>

#include "extensions/entities/runtime/actors/actors.h"

struct pb_dead_letter dead_letters_on_describe(struct background *b, struct slice text)
{
    struct slice why = slice_before(text, 0);
    const struct slice envelope = slice_split(&why, '\t');
    return (struct pb_dead_letter){.message = envelope_describe(envelope, entities_of(b)->scratch.described),
                                   .why = why};
}

void dead_letters_add(struct entities *e, const struct envelope *envelope, int32_t code, struct slice message)
{
    lk_assert(code != 0);

    char *line = e->scratch.dead_letters;
    char *end = envelope_format(line, envelope, code, message);
    end = stpcpy(end, "\t");
    end = stpcpy(end, e->why);
    if (e->client[0] != 0) end = stpcpy(end + 1, e->client);

    dead_letters_keep(&e->background, slice_between(line, end), envelope->incarnation);
}

/* Find the dead letter with this id, and read its envelope. */
static int32_t dead_letter_open(struct entities *e, uint64_t id, struct dead_letter *ret, struct envelope *ret_envelope,
                                struct slice *ret_message)
{
    int32_t code = shards_check_dead_letter(e, id);
    if (code == 0) code = shards_check_fence(e);
    if (code == 0) code = dead_letter_find(&e->background, id, ret);
    if (code != 0) return code;

    *ret_message = envelope_read(e, slice_before(ret->text, '\t'), ret->head.owner, ret_envelope);
    if (bucket_is_served(e, address_bucket(&ret_envelope->to))) return 0;
    return REFUSE(e, LOCKSTEP_ABSENT, "dead letter %" PRIu64 " is moving to another shard, and gets a new id", id);
}

/* Remove copies of a dead letter that were handled or dropped, and release their references to the incarnation. */
static void dead_letter_settle(struct entities *e, struct dead_letter *dead_letter, const struct envelope *envelope,
                               uint64_t copies)
{
    run_queue_settle(e, envelope, copies);
    dead_letter_remove_copies(&e->background, dead_letter, copies);
}

char *dead_letters_pack(struct entities *e, char *to, uint64_t number, uint32_t bucket)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    (void)dead_letter_find(&e->background, number, &dead_letter);
    (void)envelope_read(e, dead_letter.text, 0, &envelope);
    if (address_bucket(&envelope.to) != bucket) return NULL;

    to = mempcpy(to, &dead_letter.head, sizeof dead_letter.head);
    to = mempcpy(to, dead_letter.text.data, dead_letter.text.size);

    /* Work that leaves counts as settled here, and as caused on the receiving shard, so each shard's totals balance
     * (Y27). */
    e->metadata.settled += dead_letter.head.copies;
    dead_letter_remove_copies(&e->background, &dead_letter, dead_letter.head.copies);
    return to;
}

void dead_letters_unpack(struct entities *e, struct slice item)
{
    struct dead_letter_head head;
    if (item.size < sizeof head) return;

    memcpy(&head, item.data, sizeof head);
    (void)dead_letters_insert(&e->background, slice_between(item.data + sizeof head, item.data + item.size), head.owner,
                              head.copies);
    e->metadata.caused += head.copies;
}

/* Run the rest of the command under the name of the client that caused the dead letter. Handlers may authorize by
 * name. Under the operator's name, a message that was rejected for lack of permission could succeed when the
 * operator resends it. */
static void dead_letter_restore_client(struct entities *e, const struct dead_letter *dead_letter)
{
    struct slice name = dead_letter->text;
    (void)slice_split(&name, 0);
    snprintf(e->kept_client, sizeof e->kept_client, "%.*s", (int)name.size, name.data);
    e->client = e->kept_client;
}

/* The dead letter stays if its message fails again. A successful timer settles all of its copies, because missed
 * periods count once. */
int32_t dead_letters_resend(struct entities *e, uint64_t id)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    struct slice message;
    struct record_capacity record;

    int32_t code = dead_letter_open(e, id, &dead_letter, &envelope, &message);
    if (code == 0) dead_letter_restore_client(e, &dead_letter);
    if (code == 0) code = message_read_kept(e, message, &envelope, &record);
    if (code == 0) code = turn_take(e, &envelope, &record);
    if (code != 0) return code;

    dead_letter_settle(e, &dead_letter, &envelope, envelope.kind == LOCKSTEP_TIMER ? dead_letter.head.copies : 1);
    return REPLY(e, &(struct pb_ask_response){.phase = slice_of(turn_phase(e))});
}

int32_t dead_letters_drop(struct entities *e, const struct pb_drop_dead_letter_request *request)
{
    struct dead_letter dead_letter;
    struct envelope envelope;
    struct slice message;
    int32_t code = dead_letter_open(e, request->id, &dead_letter, &envelope, &message);
    if (code != 0) return code;

    bool is_all = request->count == 0 || request->count > dead_letter.head.copies;
    dead_letter_settle(e, &dead_letter, &envelope, is_all ? dead_letter.head.copies : request->count);
    return 0;
}
