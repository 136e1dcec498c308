// SPDX-License-Identifier: Apache-2.0
//! seat.rs - a seat is held for a guest, and is released unless the guest buys it within 10 minutes.
#![no_std]

use core::time::Duration;
use lockstep::*;

const HOLD: Duration = Duration::from_secs(600);
const FREE: u32 = 0;
const HELD: u32 = 1;
const SOLD: u32 = 2;

records! {
    Seat = "seat" { cents: u64, guest: Text<24> }
    Hold = "hold" { cents: u64, guest: Text<24> }
    Buy = "buy" { instalments: u64, guest: Text<24> }
    Receipt = "receipt" { cents_each: u64 }
    Ticket = "ticket" { text: Text<64> }
}

fn hold(_: &Turn, seat: &mut Seat, hold: &Hold) -> Outcome {
    *seat = Seat {
        cents: hold.cents,
        guest: hold.guest,
    };
    Ok(())
}

fn buy(turn: &Turn, seat: &mut Seat, buy: &Buy) -> Outcome {
    if buy.guest != seat.guest {
        return turn.refuse(1, format_args!("it is held for {}", seat.guest));
    }

    let text = Text::new(format_args!("seat {} for {}", turn.this.key(), seat.guest));
    turn.job("printer", Ticket { text });

    // A deliberate bug: try 0 instalments, and see that the sandbox fails only that message.
    let cents_each = seat.cents / buy.instalments;
    turn.answer(Receipt { cents_each });
    Ok(())
}

// Nobody can buy during a cluster outage, so the hold period restarts after one.
fn release(turn: &Turn, _: &mut Seat, _: &()) -> Outcome {
    let end_ns = turn.resumed_ns + HOLD.as_nanos() as u64;
    if turn.time_ns >= end_ns {
        turn.end()
    } else {
        turn.timer_at(end_ns)
    }
    Ok(())
}

const SEAT: Behaviour = behaviour!(
    Seat,
    ["free", "held", "sold"],
    [
        on(FREE, &hold, HELD),
        on(HELD, &buy, SOLD),
        after(HOLD, HELD, &release, HELD),
    ]
);
entities!("theatre", "1", SEAT);
