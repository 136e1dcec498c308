/* SPDX-License-Identifier: Apache-2.0 */
/* board.c - notes on a board, with every kind of field and rule that the HTTP API shows. */
#include <string.h>

#include "lockstep/entity.h"

/* clang-format off */
struct place { int16_t x, y; };
LOCKSTEP_LAYOUT(place, REQUIRED(x), y);
struct note {
    uint64_t owner, waiter; int64_t score; double weight; bool is_pinned; char text[40];
    struct place place; LOCKSTEP_LIST(struct place, 3) trail; LOCKSTEP_TEXT_LIST(8, 2) tags;
};
LOCKSTEP_LAYOUT(note, REQUIRED(owner), waiter, score, weight, is_pinned, text, STRUCT(place, place), STRUCT_LIST(trail, place), LIST(tags));
struct total { int64_t score; };  LOCKSTEP_LAYOUT(total, score);
struct vote { int32_t points; };  LOCKSTEP_LAYOUT(vote, REQUIRED(points));
struct scale { double by; bool negates; char text[20]; struct place place; LOCKSTEP_LIST(uint8_t, 3) digits; };
LOCKSTEP_LAYOUT(scale, by, negates, text, STRUCT(place, place), LIST(digits));
struct await { uint32_t ms; };    LOCKSTEP_LAYOUT(await, ms);
struct fill { LOCKSTEP_LIST(uint8_t, 15996) bytes; }; LOCKSTEP_LAYOUT(fill, LIST(bytes));
struct edit { char text[40]; };   LOCKSTEP_LAYOUT(edit, text);
LOCKSTEP_LAYOUT_EMPTY(review);
LOCKSTEP_LAYOUT_EMPTY(erase);
LOCKSTEP_LAYOUT_EMPTY(audit);
/* clang-format on */

enum { NEW, OPEN };

static int on_note(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(struct note *)record = *(const struct note *)message;
    return 0;
}

static int on_vote(struct lockstep_turn *turn, void *record, const void *message)
{
    struct note *self = record;
    const struct vote *vote = message;
    if (vote->points == 0) return lockstep_refuse(turn, 7, "a vote needs points");
    if (vote->points == -1) return lockstep_fail(turn, "a planted fault");
    self->score += vote->points;
    LOCKSTEP_ANSWER(turn, total, .score = self->score);
    LOCKSTEP_ANSWER_DEFERRED(turn, self->waiter, total, .score = self->score);
    self->waiter = 0;
    return 0;
}

/* The reply comes with the next vote. */
static int on_await(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct note *)record)->waiter = lockstep_defer(turn, LOCKSTEP_MILLISECONDS(((const struct await *)message)->ms));
    return 0;
}

static int on_scale(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record;
    lockstep_answer(turn, &scale_layout, message);
    return 0;
}

/* A worker gets the text, and may answer with an edit. */
static int on_review(struct lockstep_turn *turn, void *record, const void *message)
{
    struct edit edit;
    (void)message;
    memcpy(edit.text, ((struct note *)record)->text, sizeof edit.text);
    lockstep_turn_job(turn, "reviews", &edit_layout, &edit);
    return 0;
}

static int on_edit(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    memcpy(((struct note *)record)->text, message, sizeof(struct edit));
    return 0;
}

static int on_erase(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    lockstep_end(turn);
    return 0;
}

static int on_fill(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(struct fill *)record = *(const struct fill *)message;
    return 0;
}

static const struct lockstep_behaviour note = {
    .size = sizeof note,
    .type = "note",
    .record = &note_layout,
    .phases = (const char *const[]){"new", "open", NULL},
    .rules = (const struct lockstep_rule[]){LOCKSTEP_ON(NEW, note, on_note, OPEN),
                                            LOCKSTEP_ON_REQUEST(OPEN, vote, on_vote, OPEN, total),
                                            LOCKSTEP_ON_REQUEST(OPEN, await, on_await, OPEN, total),
                                            LOCKSTEP_ON(OPEN, scale, NULL, OPEN),
                                            LOCKSTEP_ON_QUERY(LOCKSTEP_ANY, scale, on_scale, scale),
                                            LOCKSTEP_ON_INTERNAL(OPEN, audit, NULL, LOCKSTEP_SAME),
                                            LOCKSTEP_ON(OPEN, review, on_review, OPEN),
                                            LOCKSTEP_ON(OPEN, edit, on_edit, OPEN),
                                            LOCKSTEP_ON(OPEN, erase, on_erase, OPEN),
                                            LOCKSTEP_AFTER(LOCKSTEP_HOURS(1), OPEN, on_erase, OPEN),
                                            {0}},
    .indexes = "key, owner, phase+owner",
};

static const struct lockstep_behaviour jar = {
    .size = sizeof jar,
    .type = "jar",
    .record = &fill_layout,
    .phases = (const char *const[]){"full", NULL},
    .rules = (const struct lockstep_rule[]){LOCKSTEP_ON(0, fill, on_fill, 0), {0}},
    .count_max = 1,
};

LOCKSTEP_ENTITIES("board", "1", &note, &jar);
