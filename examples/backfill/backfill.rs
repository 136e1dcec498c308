// SPDX-License-Identifier: Apache-2.0
// Converts prices from euros to cents in the background. docs/migrations.md is the guide.
use lockstep_state::{Check, Refusal, Result, State, View};

const PRICES: &str = "price/";
const BACKFILL: &str = "backfill";

fn read_cents(key: &[u8], value: &[u8]) -> Result<u64> {
    let text = String::from_utf8_lossy(value);
    let cents = match text.strip_prefix('c') {
        Some(cents) => cents.parse(),
        None => text.parse().map(|euros: u32| 100 * u64::from(euros)),
    };
    cents.map_err(|_| Refusal::new(1, String::from_utf8_lossy(key).into_owned()))
}

fn continue_after(state: &State, cursor: &[u8]) -> Result {
    state.put(BACKFILL, cursor);
    state.set_timer(BACKFILL, 0, "");
    Ok(())
}

fn convert(state: &State, from_version: &str) -> Result {
    match from_version {
        "1" => continue_after(state, b""),
        _ => Err(Refusal::new(1, "that version is unknown")),
    }
}

fn backfill(state: &State, _name: &[u8], _bytes: &[u8]) -> Result {
    let mut last = None;
    if let Some(cursor) = state.get(BACKFILL) {
        for (key, value) in state.pairs().prefix(PRICES).after(cursor).take(1000) {
            let value = format!("c{}", read_cents(key, value)?);
            state.put(key, &value);
            state.emit(key, &value);
            last = Some(key);
        }
    }

    state.delete(BACKFILL);
    last.map_or(Ok(()), |key| continue_after(state, key))
}

fn report(view: &View) {
    if let Some(cursor) = view.get(BACKFILL) {
        let total = view.pairs().prefix(PRICES).count() as u64;
        let left = view.pairs().prefix(PRICES).after(cursor).count() as u64;
        view.report_backfill("prices", total - left, total, view.timer(BACKFILL).is_some());
    }
}

fn check<'call>(view: &'call View, pass: &mut Check<'call>) -> Result {
    let cursor = std::mem::take(&mut pass.cursor);
    pass.total = view.pairs().prefix(PRICES).count() as u64;

    for (key, value) in view.pairs().prefix(PRICES).after(cursor).take(1000) {
        read_cents(key, value)?;
        pass.cursor = key;
        pass.done += 1;
    }
    Ok(())
}

fn apply(state: &State, key: &[u8]) -> Result {
    state.put(key, "c0");
    Ok(())
}

lockstep_state::machine! {
    name: "prices", version: "2", apply: apply, on_timer: backfill, convert: convert, report: report, check: check
}
