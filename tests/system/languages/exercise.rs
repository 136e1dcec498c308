// SPDX-License-Identifier: Apache-2.0
//! A machine for test_languages.py that uses all of the crate `lockstep-state`, and makes the mistakes that a command
//! names.
#![forbid(unsafe_code)]

use lockstep_state::{Job, Refusal, Result, State, View, Work};
use std::time::{SystemTime, UNIX_EPOCH};

lockstep_state::machine! {
    name: "exercise",
    version: env!("VERSION"),
    init: |state| Ok(state.set_timer("never", u64::MAX - 1, "")),
    apply: apply,
    query: query,
    on_timer: on_timer,
    on_answer: job_ends,
    on_failure: |state, job, why| job_ends(state, job, format!("failed: {why}").as_bytes()),
    convert: convert,
    handles: handles,
    budget: 120_000,
    tables: |view, page| Ok(page.prefix_table(view, "sizes", "s/", |_, value| format!("{{\"size\":{}}}", value.len()))),
    invariant: |view| view.get("broken").map_or(Ok(()), |_| Err(Refusal::new(1, "a key is broken"))),
    prefetch: |add_key, command| match words(command)[..] {
        ["put", "crash-in-prefetch"] => std::process::abort(),
        [_, key, ..] => add_key(key.as_bytes()),
        _ => {}
    },
}

fn words(line: &[u8]) -> Vec<&str> {
    std::str::from_utf8(line).unwrap_or("").split(' ').collect()
}

fn show<'a>(view: &View, mut pairs: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Result {
    pairs.try_for_each(|(key, value)| view.reply([key, b"=", value, b";"].concat()))
}

fn apply(state: &State, command: &[u8]) -> Result {
    match words(command)[..] {
        ["put", key, value] => state.put(key, value),
        ["put", key] => state.put(key, ""),
        ["exceed", budget] => {
            state.allow(budget.parse().unwrap());
            loop {
                state.put("key", "");
            }
        }
        ["delete", key] => write!(state, "{}", state.delete(key))?,
        ["move", prefix, to] => {
            for (key, value) in state.pairs().prefix(prefix) {
                state.delete(key);
                state.put([to.as_bytes(), key].concat(), value);
                state.emit(key, value);
            }
        }
        ["refuse", code] => {
            state.put("refused", "");
            write!(state, "replaced")?;
            return Err(Refusal::new(code.parse().unwrap_or(1), format!("with {code}")));
        }
        ["stamp"] => write!(
            state,
            "{} {} {}",
            state.client(),
            state.time_ns(),
            state.resumed_ns() <= state.time_ns()
        )?,
        ["alarm", name, bytes] => state.set_timer(name, state.time_ns() + 1_000_000_000, bytes),
        ["someday", name] => state.set_timer(name, u64::MAX - 1, ""),
        ["cancel", name] => write!(state, "{}", state.cancel_timer(name))?,
        ["job", queue, request] => state.reply(state.job(queue, request))?,
        ["report"] => {
            state.log("a zero\0in a line");
            state.metric("position", "rust", state.position());
        }
        ["hold", mebibytes] => {
            let mut memory = Vec::<u8>::new();
            memory
                .try_reserve(mebibytes.parse::<usize>().unwrap_or(0) << 20)
                .map_err(|_| Refusal::new(2, "no memory"))?;
            state.put("held", (memory.as_ptr() as usize > 4096).to_string());
        }
        ["year"] => write!(
            state,
            "{}",
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() / (365 * 86400)
        )?,
        #[cfg(careless)]
        ["shuffle"] => {
            static CALLS: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
            state.metric(
                "calls",
                "",
                CALLS.fetch_add(1, std::sync::atomic::Ordering::Relaxed).into(),
            );
            write!(
                state,
                "{:?}",
                (0..20).zip(0..).collect::<std::collections::HashMap<u8, u8>>()
            )?
        }
        _ => query(state, command)?,
    }
    Ok(())
}

fn query(view: &View, query: &[u8]) -> Result {
    match words(query)[..] {
        ["all"] => show(view, view.pairs()),
        ["range", from, to] => show(view, view.pairs().from(from).before(to)),
        ["back", after] => show(view, view.pairs().after(after).rev()),
        ["ends"] => {
            let mut pairs = view.pairs();
            show(view, [pairs.next(), pairs.next_back()].into_iter().flatten())?;
            write!(view, "{} between;", pairs.clone().count())?;
            show(view, pairs.rev())
        }
        ["slow"] => {
            // Spinning uses up the time slice, and needs no clock. Only a reader sees all pairs.
            let spin = || (0..100_000).for_each(|_| std::hint::spin_loop());
            let count = view.pairs().rev().inspect(|_| spin()).count();
            assert!(view.should_return() || count == view.pairs().count());
            write!(view, "{count}")
        }
        ["left", name] => write!(view, "{:?}", view.timer(name).map(|time_ns| time_ns - view.time_ns())),
        ["usage"] => write!(view, "{:?}", view.usage()),
        ["panic"] => panic!("on purpose"),
        ["panic", "long"] => panic!("{}", "long ".repeat(1 << 18)),
        ["panic", "twice"] => std::panic::panic_any(PanicsWhenDropped),
        _ => Err(Refusal::new(1, "unknown")),
    }
}

struct PanicsWhenDropped;

impl Drop for PanicsWhenDropped {
    fn drop(&mut self) {
        panic!("again")
    }
}

fn on_timer(state: &State, name: &[u8], bytes: &[u8]) -> Result {
    assert!(name != b"panic", "in a timer");
    state.emit(name, bytes);
    Ok(())
}

fn job_ends(state: &State, job: &Job, result: &[u8]) -> Result {
    state.emit(
        format!("{}/{}", job.queue, job.id),
        [job.request, b" ", result].concat(),
    );
    Ok(())
}

fn handles(work: Work) -> bool {
    env!("VERSION") == "1"
        || !matches!(
            work,
            Work::Timer(b"retired") | Work::Job("faxes") | Work::Answer("mails")
        )
}

fn convert(state: &State, from_version: &str) -> Result {
    state.put("from", from_version);
    Ok(())
}
