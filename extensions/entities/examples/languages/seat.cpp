/* SPDX-License-Identifier: Apache-2.0 */
/* seat.cpp - a seat is held for a guest, and is released unless the guest buys it within 10 minutes. */
#include <lockstep/entity.h>

#include <cstring>
#include <string>

constexpr uint64_t HOLD_NS = LOCKSTEP_MINUTES(10);
enum { FREE, HELD, SOLD };
static const char *const phases[] = {"free", "held", "sold", nullptr};

/* clang-format off */
struct seat { uint64_t cents; char guest[24]; };      LOCKSTEP_LAYOUT(seat, cents, guest);
struct hold { uint64_t cents; char guest[24]; };      LOCKSTEP_LAYOUT(hold, cents, guest);
struct buy { uint64_t instalments; char guest[24]; }; LOCKSTEP_LAYOUT(buy, instalments, guest);
struct receipt { uint64_t cents_each; };              LOCKSTEP_LAYOUT(receipt, cents_each);
struct ticket { char text[64]; };                     LOCKSTEP_LAYOUT(ticket, text);
/* clang-format on */

static int seat_hold(lockstep_turn *, void *record, const void *message)
{
    auto &self = *static_cast<seat *>(record);
    auto &request = *static_cast<const hold *>(message);

    self.cents = request.cents;
    std::strcpy(self.guest, request.guest);
    return 0;
}

static int seat_buy(lockstep_turn *turn, void *record, const void *message)
{
    auto &self = *static_cast<seat *>(record);
    auto &request = *static_cast<const buy *>(message);

    std::string guest = self.guest;
    if (guest != request.guest) return lockstep_refuse(turn, 1, ("it is held for " + guest).c_str());

    ticket paper{};
    std::string text = std::string("seat ") + turn->self.text + " for " + guest;
    text.copy(paper.text, sizeof paper.text - 1);
    lockstep_turn_job(turn, "printer", &ticket_layout, &paper);

    // A deliberate bug: try 0 instalments, and see that the sandbox fails only that message.
    LOCKSTEP_ANSWER(turn, receipt, .cents_each = self.cents / request.instalments);
    return 0;
}

// Nobody can buy during a cluster outage, so the hold period restarts after one.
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
