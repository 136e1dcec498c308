// SPDX-License-Identifier: Apache-2.0
//! Version 1 of bank.c in Rust. Both have the same commands, replies and map, so you can upgrade between them.
#![forbid(unsafe_code)]

use lockstep_state::{Refusal, Result, State, View};

const AMOUNT_MAX: i64 = 1_000_000_000_000;
const BALANCE_MAX: i64 = 1_000_000_000_000_000_000;
const NAME_BYTES_MAX: usize = 31;
const LINE_BYTES_MAX: usize = 127;

const BAD_REQUEST: u16 = 1;
const NO_SUCH_ACCOUNT: u16 = 2;
const ACCOUNT_EXISTS: u16 = 3;
const LACK_OF_FUNDS: u16 = 4;
const TOO_MUCH: u16 = 5;

lockstep_state::machine! { name: "bank", version: "1", apply: apply, query: query, convert: convert }

fn apply(state: &State, command: &[u8]) -> Result {
    match words(command)?[..] {
        [b"open", account] if account.len() <= NAME_BYTES_MAX => open(state, account),
        [b"deposit", account, n] => {
            add(state, account, amount(n)?)?;
            show_balance(state, account)
        }
        [b"transfer", from, to, n] => {
            // A command is a transaction. If the credit is rejected, lockstep rolls back the debit.
            add(state, from, -amount(n)?)?;
            add(state, to, amount(n)?)?;
            show_balance(state, from)
        }
        _ => query(state, command),
    }
}

fn query(view: &View, query: &[u8]) -> Result {
    match words(query)?[..] {
        [b"balance", account] => show_balance(view, account),
        _ => Err(usage()),
    }
}

/// Version 2 of bank.c has the same format, but allows overdrafts.
fn convert(state: &State, from_version: &str) -> Result {
    if from_version != "2" {
        return Err(Refusal::new(BAD_REQUEST, "its format is unknown"));
    }

    let mut accounts = state.pairs().prefix("account/");
    if accounts.any(|(_, balance)| balance.starts_with(b"-")) {
        return Err(Refusal::new(LACK_OF_FUNDS, "an account is overdrawn"));
    }
    Ok(())
}

fn open(state: &State, account: &[u8]) -> Result {
    if state.get(key(account)).is_some() {
        return Err(Refusal::new(ACCOUNT_EXISTS, "the account exists"));
    }

    state.put(key(account), "0");
    Ok(())
}

fn add(state: &State, account: &[u8], amount: i64) -> Result {
    let balance = balance(state, account)? + amount;
    if balance < 0 {
        return Err(Refusal::new(LACK_OF_FUNDS, "lack of funds"));
    }
    if balance > BALANCE_MAX {
        return Err(Refusal::new(TOO_MUCH, "more than an account can hold"));
    }

    state.put(key(account), balance.to_string());
    Ok(())
}

fn show_balance(view: &View, account: &[u8]) -> Result {
    write!(view, "{}", balance(view, account)?)
}

fn balance(view: &View, account: &[u8]) -> Result<i64> {
    let value = view
        .get(key(account))
        .ok_or(Refusal::new(NO_SUCH_ACCOUNT, "no such account"))?;
    Ok(number(value).expect("a balance is a number"))
}

fn key(account: &[u8]) -> Vec<u8> {
    [b"account/", account].concat()
}

fn words(line: &[u8]) -> Result<Vec<&[u8]>> {
    if line.len() > LINE_BYTES_MAX || line.contains(&0) {
        return Err(usage());
    }

    Ok(line
        .split(|byte| b" \t\n\x0b\x0c\r".contains(byte))
        .filter(|word| !word.is_empty())
        .collect())
}

fn amount(word: &[u8]) -> Result<i64> {
    // parse() accepts a leading plus sign, which bank.c rejects.
    number(word)
        .filter(|n| word[0] != b'+' && (1..=AMOUNT_MAX).contains(n))
        .ok_or_else(usage)
}

fn number(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn usage() -> Refusal {
    Refusal::new(
        BAD_REQUEST,
        "open ACCOUNT | deposit ACCOUNT N | transfer FROM TO N | balance ACCOUNT",
    )
}
