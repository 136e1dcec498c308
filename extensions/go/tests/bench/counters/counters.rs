// SPDX-License-Identifier: Apache-2.0
//! counters.c in Rust.
use lockstep_state::{Result, State};

fn apply(state: &State, key: &[u8]) -> Result {
    let stored = state.get(key).and_then(|stored| stored.try_into().ok());
    let count = stored.map_or(0, u64::from_le_bytes);

    state.put(key, (count + 1).to_le_bytes());
    Ok(())
}

lockstep_state::machine! { name: "counters", version: "1", apply: apply }
