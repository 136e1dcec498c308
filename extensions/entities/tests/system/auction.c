/* SPDX-License-Identifier: Apache-2.0 */
/* auction.c - entities with an invariant, for test_entity_kit.py, in C and C++. A buyer pays a bid in advance, and gets the money back if the
 * bid loses. A lot closes after an hour. -DMISTAKE=NAME plants a mistake. */
#include <inttypes.h>

#include "lockstep/entity.h"

/* RACE: a bid counts as accepted before the lot has it. Otherwise a bid is accepted only when the lot says so. */
enum { NONE, RACE, LATE_BID_IS_LOST, SUM_IS_ALWAYS_CHECKED, WRONG_TYPE, WRONG_RECORD, NULL_POINTER };
#ifndef MISTAKE
#define MISTAKE NONE
#endif

enum { NEW, OPEN, SOLD };

/* `at` and `sold_at` are positions in the log. */
/* clang-format off */
struct lot    { uint64_t buyer, sold_at; int64_t cents; };        LOCKSTEP_LAYOUT(lot, buyer, sold_at, cents);
struct buyer  { int64_t balance, accepted; uint64_t lot, at; };   LOCKSTEP_LAYOUT(buyer, balance, accepted, lot, at);
struct bid    { uint16_t lot, cents; uint64_t at; };              LOCKSTEP_LAYOUT(bid, lot, cents, at);
struct taken  { uint16_t cents; };                                LOCKSTEP_LAYOUT(taken, cents);
struct refund { int64_t cents; };                                 LOCKSTEP_LAYOUT(refund, cents);
LOCKSTEP_LAYOUT_EMPTY(offer);
/* clang-format on */

static int buyer_bid(struct lockstep_turn *turn, void *record, const void *message)
{
    struct buyer *buyer = (struct buyer *)record;
    const struct bid *bid = (const struct bid *)message;
    buyer->balance -= bid->cents;
    if (MISTAKE == RACE) buyer->accepted = bid->cents, buyer->lot = bid->lot, buyer->at = turn->position;
    LOCKSTEP_TELL(turn, "lot", bid->lot, bid, bid->lot, bid->cents, turn->position);
    return 0;
}

static int buyer_taken(struct lockstep_turn *turn, void *record, const void *message)
{
    struct buyer *buyer = (struct buyer *)record;
    buyer->accepted = ((const struct taken *)message)->cents;
    buyer->lot = turn->sender.number;
    return 0;
}

static int buyer_refund(struct lockstep_turn *turn, void *record, const void *message)
{
    struct buyer *buyer = (struct buyer *)record;
    (void)turn;
    buyer->balance += ((const struct refund *)message)->cents;
    buyer->accepted = 0;
    return 0;
}

static int lot_bid(struct lockstep_turn *turn, void *record, const void *message)
{
    struct lot *lot = (struct lot *)record;
    const struct bid *bid = (const struct bid *)message;
    if (MISTAKE == LATE_BID_IS_LOST && bid->at != turn->position) return 0;
    if (turn->phase != OPEN || bid->cents <= lot->cents) {
        LOCKSTEP_TELL(turn, "buyer", turn->sender.number, refund, bid->cents);
        return 0;
    }
    if (lot->cents > 0) LOCKSTEP_TELL(turn, "buyer", lot->buyer, refund, lot->cents);
    lot->buyer = turn->sender.number;
    lot->cents = bid->cents;
    LOCKSTEP_TELL(turn, "buyer", lot->buyer, taken, bid->cents);
    return 0;
}

static int lot_close(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    ((struct lot *)record)->sold_at = turn->position;
    return 0;
}

/* The first part holds always, and the second part only while no money is in a message. */
static int auction_invariant(struct lockstep_view *view)
{
    struct lockstep_entity found;
    struct buyer buyer;
    struct lot lot;
    int64_t sum = 0;
    for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "buyer", &at, &buyer, sizeof buyer);) {
        if (MISTAKE == NULL_POINTER) sum += *(volatile int *)(uintptr_t)at.phase;
        sum += buyer.balance;
        if (lockstep_entity_find(view, LOCKSTEP_ADDRESS(MISTAKE == WRONG_TYPE ? "lots" : "lot", buyer.lot), &found,
                                 &lot, MISTAKE == WRONG_RECORD ? 8 : sizeof lot) &&
            found.phase == SOLD && buyer.at < lot.sold_at && lot.cents < buyer.accepted)
            return lockstep_broken(view, "lot/%s is sold below the bid of buyer/%" PRIu64, found.key, at.number);
    }
    if (!view->is_quiet && MISTAKE != SUM_IS_ALWAYS_CHECKED) return 0;
    for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "lot", &at, &lot, sizeof lot);) sum += lot.cents;
    return sum == 0 ? 0 : lockstep_broken(view, "the money adds up to %" PRId64, sum);
}

static const struct lockstep_rule lot_rules[] = {
    LOCKSTEP_ON(NEW, offer, NULL, OPEN),
    LOCKSTEP_ON_INTERNAL(LOCKSTEP_ANY, bid, lot_bid, LOCKSTEP_SAME),
    LOCKSTEP_AFTER(LOCKSTEP_HOURS(1), OPEN, lot_close, SOLD),
    {0},
};
static const struct lockstep_rule buyer_rules[] = {
    LOCKSTEP_ON(NEW, bid, buyer_bid, NEW),
    LOCKSTEP_ON_INTERNAL(NEW, taken, buyer_taken, NEW),
    LOCKSTEP_ON_INTERNAL(NEW, refund, buyer_refund, NEW),
    {0},
};
static const char *const lot_phases[] = {"new", "open", "sold", NULL}, *const buyer_phases[] = {"new", NULL};

static const struct lockstep_behaviour lots = {.size = sizeof lots,
                                               .type = "lot",
                                               .record = &lot_layout,
                                               .phases = lot_phases,
                                               .rules = lot_rules,
                                               .invariant = auction_invariant};
static const struct lockstep_behaviour buyers = {
    .size = sizeof buyers, .type = "buyer", .record = &buyer_layout, .phases = buyer_phases, .rules = buyer_rules};
LOCKSTEP_ENTITIES("auction", "1", &buyers, &lots);
