// SPDX-License-Identifier: Apache-2.0
//! The bank of accounts.proto in Rust.
#![allow(deprecated)] // 0.6.0 writes a row only with put()

use lockstep_state::status::NOT_FOUND;
use lockstep_state::{command, key, query, Index, Refusal, Result, Service, State, Table, View};

mod pb {
    include!(concat!(env!("OUT_DIR"), "/messages.rs"));
}
use pb::bank::v1::{Account, Accounts, ListRequest};

const HAS_OWNER_INDEX: bool = true; // the tests edit this

const BY_CENTS: Index<Account> = Index::new("cents", |account| key!(account.cents));
const BY_OWNER: Index<Account> = Index::<Account>::new("owner", |account| key!(account.owner, account.cents)).unique();
const INDEXES: &[Index<Account>] = if HAS_OWNER_INDEX {
    &[BY_CENTS, BY_OWNER]
} else {
    &[BY_CENTS]
};
const ACCOUNTS: Table<Account> = Table::new("account", "bank.v1.Account").indexes(INDEXES);

fn deposit(state: &State, request: Account) -> Result<Account> {
    let found = ACCOUNTS.get(state, &request.name);
    let mut account = found.ok_or(Refusal::new(NOT_FOUND, "there is no such account"))?;

    account.cents += request.cents;
    ACCOUNTS.put(state, &account.name, &account)?;
    Ok(account)
}

fn put(state: &State, request: Accounts) -> Result<Accounts> {
    for account in &request.accounts {
        ACCOUNTS.put(state, &account.name, account)?;
    }
    Ok(Accounts::default())
}

fn list(view: &View, request: ListRequest) -> Result<Accounts> {
    let accounts = match request.order.as_str() {
        "name" => ACCOUNTS.scan(view).map(|(_, row)| row).collect(),
        "cents" => ACCOUNTS.scan_index(view, &BY_CENTS).map(|(_, row)| row).collect(),
        _ => ACCOUNTS.scan_index(view, &BY_OWNER).map(|(_, row)| row).collect(),
    };
    Ok(Accounts { accounts })
}

lockstep_state::machine! {
    name: "accounts",
    version: "1",
    schema: &[&ACCOUNTS],
    service: Service {
        descriptors: include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin")),
        methods: &[
            command("/bank.v1.Bank/Deposit", deposit),
            command("/bank.v1.Bank/Put", put),
            query("/bank.v1.Bank/List", list),
        ],
    },
}
