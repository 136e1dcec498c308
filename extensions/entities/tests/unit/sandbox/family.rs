// SPDX-License-Identifier: Apache-2.0
//! family.rs - uses the parts of lockstep.rs that the example leaves out.
#![no_std]
use lockstep::*;

records! {
    Parent = "parent" { code: i32, heard: Text<12> }
    Child = "child" { is_poked: bool, list: List<i16, 2>, toys: List<Toy, 2> }
    Poke = "poke" { #[required] at: u8 }
    Wake = "wake" {}
    Toy = "toy" { name: Text<5>, weight: f64 }
}

fn pass(turn: &Turn, _: &mut Parent, poke: &Poke) -> Outcome {
    Ok(turn.tell("child", turn.this.number, *poke))
}

fn returned(turn: &Turn, parent: &mut Parent, _: &Poke) -> Outcome {
    Ok(parent.code = turn.code)
}

fn supervise(turn: &Turn, parent: &mut Parent, fault: &Fault) -> Outcome {
    parent.heard = Text::new(format_args!("{} {}é", turn.sender.type_name(), fault.message));
    Ok(turn.decide("child", Strategy::Resume))
}

fn poke(turn: &Turn, child: &mut Child, poke: &Poke) -> Outcome {
    child.list = List::new(&[0, 0]);
    child.list[poke.at as usize] -= 1;
    child.toys = List::new(&[
        Toy::ZERO,
        Toy {
            name: Text::new("ball"),
            weight: 0.25,
        },
    ]);
    child.is_poked = child.toys.remove(0).weight == 0.0;
    turn.become_phase(1);
    Ok(turn.timer_at(turn.time_ns + 5))
}

fn greet(turn: &Turn, parent: &mut Parent, _: &Wake) -> Outcome {
    Ok(parent.heard = Text::new(turn.client()))
}

records! { Baptize = "baptize" { cats: u8, last: u8 } }

fn baptize(turn: &Turn, _: &mut Parent, name: &Baptize) -> Outcome {
    Ok(turn.tell(
        "child",
        format_args!("{:猫<1$}{2}", "", name.cats as usize, name.last as char),
        Poke { at: 0 },
    ))
}

// The invariant never holds, and tells what it sees.
fn census(view: &View) -> Outcome {
    let poked = view.all::<Child>().filter(|(_, child)| child.is_poked).count();
    let (head, _) = view.all::<Parent>().next().ok_or(1)?;
    let phase = view.find::<Child>(head.key).map(|(child, _)| child.phase);
    view.broken(format_args!(
        "{poked} poked, {phase:?}, {}, {}",
        view.find::<Child>("none").is_some(),
        view.is_quiet
    ))
}

const PARENT: Behaviour = behaviour!(
    Parent,
    ["calm"],
    [
        on(0, &pass, 0),
        on(0, &greet, 0),
        on(0, &baptize, 0),
        on_return(0, &returned, 0),
        on_fault(0, &supervise, 0),
    ]
)
.count_max(1)
.invariant(census);
const CHILD: Behaviour = behaviour!(
    Child,
    ["awake", "asleep"],
    [
        on(ANY, &poke, SAME),
        on(1, &nothing::<_, Wake>, 0),
        after(core::time::Duration::ZERO, 1, &nothing, 0),
    ]
);
entities!("family", "1", PARENT, CHILD.supervisor::<Parent>());
