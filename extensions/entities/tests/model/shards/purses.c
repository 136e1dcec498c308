/* SPDX-License-Identifier: Apache-2.0 */
/* purses.c - entities that send each other money in every way that an entity can wait, and count what arrives out of order. */
#include "extensions/entities/tests/model/shards/purses.h"

#include <stdio.h>
#include <stdlib.h>

/* clang-format off */
struct purse  { int64_t cents; uint32_t pays, mistakes, poisons; uint64_t seen_ns;
                LOCKSTEP_LIST(uint32_t, PURSES) sent; LOCKSTEP_LIST(uint32_t, PURSES) received; };
struct pay    { uint32_t to, cents, way, id; };
struct credit { uint32_t cents, way, id, seq; uint64_t reply; };
struct thanks { uint64_t reply; uint32_t id; };
struct booked { uint32_t cents; };
struct pad    { uint32_t count, n; };
struct big_pad { uint32_t added, n; uint64_t more; };
struct fill   { uint32_t count; };
LOCKSTEP_LAYOUT(purse, cents, pays, mistakes, poisons, seen_ns, LIST(sent), LIST(received));
LOCKSTEP_LAYOUT(pay, to, cents, way, id);
LOCKSTEP_LAYOUT(credit, cents, way, id, seq, reply);
LOCKSTEP_LAYOUT(thanks, reply, id);
LOCKSTEP_LAYOUT(booked, cents);
LOCKSTEP_LAYOUT(pad, count, n);
LOCKSTEP_LAYOUT(big_pad, added, n, more);
LOCKSTEP_LAYOUT(fill, count);
LOCKSTEP_LAYOUT_EMPTY(poison);
LOCKSTEP_LAYOUT_EMPTY(unknown);
LOCKSTEP_LAYOUT_EMPTY(ball);
LOCKSTEP_LAYOUT_EMPTY(rumour);
/* clang-format on */

static struct purse *purse_open(struct lockstep_turn *turn, void *record)
{
    struct purse *purse = record;
    purse->sent.count = purse->received.count = PURSES;
    purse->mistakes += turn->time_ns < purse->seen_ns;
    purse->seen_ns = turn->time_ns;
    return purse;
}

static int purse_pay(struct lockstep_turn *turn, void *record, const void *message)
{
    struct purse *purse = purse_open(turn, record);
    const struct pay *pay = message;
    const struct lockstep_address to = lockstep_address_number("purse", pay->to);
    struct credit credit = {.cents = pay->cents, .way = pay->way, .id = pay->id};
    purse->pays++;
    if (pay->way == WAY_DEFERRED) credit.reply = lockstep_defer(turn, LOCKSTEP_HOURS(24));
    if (pay->way == WAY_POISON) lockstep_tell(turn, to, &poison_layout, NULL);
    if (pay->way == WAY_DEAD_LETTER) lockstep_tell(turn, to, &unknown_layout, NULL);
    for (int i = 0; i < (pay->way == WAY_BURST ? 10 : 1); i++) {
        purse->cents -= pay->cents;
        credit.seq = pay->way != WAY_RETURN ? ++purse->sent.items[pay->to % PURSES] : 0;
        lockstep_tell(turn, to, &credit_layout, &credit);
    }
    return 0;
}

static int purse_credit(struct lockstep_turn *turn, void *record, const void *message)
{
    struct purse *purse = purse_open(turn, record);
    const struct credit *credit = message;
    char key[32];
    if (credit->way == WAY_RETURN) return 7;
    uint32_t *received = &purse->received.items[turn->sender.number % PURSES];
    purse->mistakes += credit->seq != *received + 1;
    *received = credit->seq;
    snprintf(key, sizeof key, "%s/%u", turn->self.text, credit->id);
    if (credit->way == WAY_JOB)
        LOCKSTEP_JOB(turn, "books", booked, credit->cents);
    else if (credit->way == WAY_TIMER)
        LOCKSTEP_TELL(turn, "escrow", key, booked, credit->cents);
    else
        purse->cents += credit->cents;
    if (credit->reply != 0) LOCKSTEP_TELL(turn, "purse", turn->sender.number, thanks, credit->reply, credit->id);
    return 0;
}

static int purse_refund(struct lockstep_turn *turn, void *record, const void *message)
{
    struct purse *purse = purse_open(turn, record);
    purse->mistakes += turn->code != 7;
    purse->cents += ((const struct credit *)message)->cents;
    return 0;
}

static int purse_book(struct lockstep_turn *turn, void *record, const void *message)
{
    purse_open(turn, record)->cents += ((const struct booked *)message)->cents;
    return 0;
}

static int purse_thanks(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct thanks *thanks = message;
    (void)purse_open(turn, record);
    LOCKSTEP_ANSWER_DEFERRED(turn, thanks->reply, thanks, .id = thanks->id);
    return 0;
}

static int purse_poison(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    purse_open(turn, record)->poisons++;
    return 0;
}

/* Begin so many pads in the purse's bucket. */
static int purse_fill(struct lockstep_turn *turn, void *record, const void *message)
{
    char key[32];
    (void)purse_open(turn, record);
    for (uint32_t i = 0; i < ((const struct fill *)message)->count; i++) {
        snprintf(key, sizeof key, "%s/%u", turn->self.text, i);
        LOCKSTEP_TELL(turn, "pad", key, pad, .n = i * 7919 % 1000);
    }
    return 0;
}

/* A cycle without an end, between two purses. */
static int purse_ball(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    LOCKSTEP_TELL(turn, "purse", turn->self.number ^ 1, ball, 0);
    return 0;
}

/* A cycle that doubles at each hop. */
static int purse_rumour(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    for (int i = 0; i < 2; i++) LOCKSTEP_TELL(turn, "purse", turn->self.number ^ 1, rumour, 0);
    return 0;
}

static int escrow_hold(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    ((struct booked *)record)->cents += ((const struct booked *)message)->cents;
    return 0;
}

static int escrow_release(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    LOCKSTEP_TELL(turn, "purse", strtoull(turn->self.text, NULL, 10), booked, ((struct booked *)record)->cents);
    lockstep_end(turn);
    return 0;
}

static int pad_set(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    *(struct pad *)record = *(const struct pad *)message;
    return 0;
}

static int pad_set_timer(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;
    lockstep_timer_at(turn, turn->time_ns + LOCKSTEP_MILLISECONDS(40));
    return 0;
}

/* The invariant never holds, and tells what it sees. */
static int purse_invariant(struct lockstep_view *view)
{
    return lockstep_broken(view, "is_quiet=%d is_partial=%d", view->is_quiet, view->is_partial);
}

/* clang-format off */
static const char *const phases[] = {"open", NULL};
#define TYPE(name, layout, ...) {.size = sizeof(struct lockstep_behaviour), .type = name, .record = &layout, .phases = phases, __VA_ARGS__}
#define RULES(...) .rules = (const struct lockstep_rule[]){__VA_ARGS__, {0}}
static const struct lockstep_behaviour
    purse = TYPE("purse", purse_layout, .invariant = purse_invariant,
                 RULES(LOCKSTEP_ON(0, pay, purse_pay, 0), LOCKSTEP_ON(0, credit, purse_credit, 0),
                       LOCKSTEP_ON_RETURN(0, credit, purse_refund, 0), LOCKSTEP_ON(0, booked, purse_book, 0),
                       LOCKSTEP_ON(0, thanks, purse_thanks, 0), LOCKSTEP_ON(0, poison, purse_poison, 0),
                       LOCKSTEP_ON(0, fill, purse_fill, 0), LOCKSTEP_ON(0, ball, purse_ball, 0),
                       LOCKSTEP_ON(0, rumour, purse_rumour, 0))),
    escrow = TYPE("escrow", booked_layout,
                  RULES(LOCKSTEP_ON(0, booked, escrow_hold, 0), LOCKSTEP_AFTER(LOCKSTEP_MILLISECONDS(40), 0, escrow_release, 0))),
    pad = TYPE("pad", pad_layout, .indexes = "key, n", RULES(LOCKSTEP_ON(0, pad, pad_set, 0))),
    big_pad = TYPE("pad", big_pad_layout, .indexes = "phase+n, key, n", .dropped = "count", RULES(LOCKSTEP_ON(0, pad, pad_set, 0))),
    timed_pad = TYPE("pad", pad_layout, RULES(LOCKSTEP_ON(0, pad, pad_set_timer, 0), LOCKSTEP_AFTER(0, 0, NULL, 0))),
    bare_pad = TYPE("pad", pad_layout, RULES(LOCKSTEP_ON(0, pad, pad_set, 0)));

#define VERSION(text, ...) {sizeof(struct lockstep_entities), "purses", text, \
                            (const struct lockstep_behaviour *const[]){__VA_ARGS__, NULL}}
const struct lockstep_entities purses_versions[PURSES_VERSIONS] = {
    VERSION("0", &purse, &escrow, &pad),
    VERSION("1", &purse, &escrow, &pad),
    VERSION("2", &bare_pad, &escrow, &purse),
    VERSION("3", &big_pad, &purse, &escrow),
    VERSION("4", &purse, &escrow, &timed_pad),
};
/* clang-format on */
