// SPDX-License-Identifier: Apache-2.0
// accounts.cpp - the bank of accounts.proto in C++.
#include <lockstep/table.hpp>

#include "accounts.pb.h"

using bank::v1::Account, bank::v1::Accounts, bank::v1::ListRequest;
using lockstep::Index, lockstep::Key, lockstep::State, lockstep::Table;

constexpr bool HAS_OWNER_INDEX = true; // the tests edit this

constexpr auto kOwnerOf = [](const Account &account) { return Key(account.owner(), account.cents()); };
constexpr Index<Account> kByOwner("owner", kOwnerOf, lockstep::kUnique);
constexpr Index<Account> kByCents("cents", [](const Account &account) { return Key(account.cents()); });
constexpr Table<Account> kAccounts =
    HAS_OWNER_INDEX ? Table<Account>("account", kByCents, kByOwner) : Table<Account>("account", kByCents);
constexpr lockstep::Schema kSchema(kAccounts);

static int Deposit(State state, const Account &request)
{
    auto account = kAccounts.get(state, request.name());
    if (!account) return state.reject(LOCKSTEP_GRPC_NOT_FOUND, "there is no such account");

    account->set_cents(account->cents() + request.cents());
    kAccounts.put(state, account->name(), *account);
    return state.reply(*account);
}

static int Put(State state, const Accounts &request)
{
    for (const Account &account : request.accounts()) kAccounts.put(state, account.name(), account);
    return state.reply(Accounts());
}

static int List(State state, const ListRequest &request)
{
    Accounts list;
    if (request.order() == "name") {
        for (const auto &[id, account] : kAccounts.scan(state, {})) *list.add_accounts() = account;
    } else {
        const auto &index = request.order() == "cents" ? kByCents : kByOwner;
        for (const auto &[id, account] : kAccounts.scan(state, index, {})) *list.add_accounts() = account;
    }
    return state.reply(list);
}

constexpr lockstep_method kMethods[] = {
    lockstep::command<Deposit>("/bank.v1.Bank/Deposit"),
    lockstep::command<Put>("/bank.v1.Bank/Put"),
    lockstep::query<List>("/bank.v1.Bank/List"),
};

constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service kService = LOCKSTEP_SERVICE(kMethods, kDescriptors);

LOCKSTEP_MANAGED("accounts", "1", .service = &kService, .schema = &kSchema);
