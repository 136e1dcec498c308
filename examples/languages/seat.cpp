/* SPDX-License-Identifier: Apache-2.0 */
/* seat.cpp - a seat is held for a guest, and is free again unless the guest buys the seat within 10 minutes. */
#include <lockstep/entity.h>

#include <cstring>
#include <string>

constexpr uint64_t HOLD_NS = LOCKSTEP_MINUTES(10);
enum { FREE, HELD, SOLD };
static const char *const phases[] = {"free", "held", "sold", nullptr};

struct seat { uint64_t cents; char guest[24]; };      LOCKSTEP_LAYOUT(seat, cents, guest);
struct hold { uint64_t cents; char guest[24]; };      LOCKSTEP_LAYOUT(hold, cents, guest);
struct buy { uint64_t instalments; char guest[24]; }; LOCKSTEP_LAYOUT(buy, instalments, guest);
struct receipt { uint64_t cents_each; };              LOCKSTEP_LAYOUT(receipt, cents_each);
struct ticket { char text[64]; };                     LOCKSTEP_LAYOUT(ticket, text);

static int seat_hold(lockstep_turn *, void *record, const void *message)
{
    auto &self = *static_cast<seat *>(record);
    auto &wish = *static_cast<const hold *>(message);
    self.cents = wish.cents;
    std::strcpy(self.guest, wish.guest);
    return 0;
}

static int seat_buy(lockstep_turn *turn, void *record, const void *message)
{
    auto &self = *static_cast<seat *>(record);
    auto &wish = *static_cast<const buy *>(message);
    std::string guest = self.guest, key = turn->self.text;
    if (guest != wish.guest) return lockstep_refuse(turn, 1, ("it is held for " + guest).c_str());
    ticket paper{};
    ("seat " + key + " for " + guest).copy(paper.text, sizeof paper.text - 1);
    lockstep_turn_job(turn, "printer", &ticket_layout, &paper);
    LOCKSTEP_ANSWER(turn, receipt, .cents_each = self.cents / wish.instalments); // a bug to try: 0 instalments
    return 0;
}

// Nobody could buy during an outage of the cluster, so the guest has the whole time again after one.
static int seat_release(lockstep_turn *turn, void *, const void *)
{
    if (turn->time_ns >= turn->resumed_ns + HOLD_NS)
        lockstep_end(turn);
    else
        lockstep_timer_at(turn, turn->resumed_ns + HOLD_NS);
    return 0;
}

static const lockstep_rule rules[] = {
    LOCKSTEP_ON(FREE, hold, seat_hold, HELD),
    LOCKSTEP_ON(HELD, buy, seat_buy, SOLD),
    LOCKSTEP_AFTER(HOLD_NS, HELD, seat_release, HELD),
    {},
};
static const lockstep_behaviour seats = {
    .size = sizeof seats, .type = "seat", .record = &seat_layout, .phases = phases, .rules = rules};
LOCKSTEP_ENTITIES("theatre", "1", &seats);
