// SPDX-License-Identifier: Apache-2.0
// Version 1 of bank.c in C++20. Both have the same commands, replies and map, so you can upgrade from one to the other.
#include <charconv>
#include <lockstep/state.hpp>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

namespace
{

constexpr long long amount_max = 1'000'000'000'000;
constexpr long long balance_max = 1'000'000'000'000'000'000; // adding amount_max cannot overflow
constexpr size_t name_bytes_max = 31;
constexpr size_t line_bytes_max = 127;

enum { bad_request = 1, no_such_account, account_exists, lack_of_funds, too_much };

std::string key(std::string_view account)
{
    return std::string("account/").append(account);
}

std::optional<long long> number(std::string_view word)
{
    long long n = 0;
    auto [end, error] = std::from_chars(word.data(), word.data() + word.size(), n);
    if (error != std::errc() || end != word.data() + word.size()) return std::nullopt;
    return n;
}

// Returns no words if the line is too long or contains NUL.
std::vector<std::string_view> split(std::string_view line)
{
    constexpr std::string_view blanks = " \t\n\v\f\r";
    std::vector<std::string_view> words;
    if (line.size() > line_bytes_max || line.find('\0') != line.npos) return words;

    size_t start = line.find_first_not_of(blanks);
    while (start != line.npos) {
        size_t end = line.find_first_of(blanks, start);
        words.push_back(line.substr(start, end - start));
        start = line.find_first_not_of(blanks, end);
    }
    return words;
}

int open_account(lockstep::State state, std::string_view account)
{
    if (state.contains(key(account))) return state.reject(account_exists, "the account exists");

    state.put(key(account), "0");
    return 0;
}

int show_balance(lockstep::State state, std::string_view account)
{
    auto balance = state.get(key(account)); // a view, which is valid until the handler returns
    if (!balance) return state.reject(no_such_account, "no such account");

    return state.reply(*balance);
}

int add(lockstep::State state, std::string_view account, long long amount)
{
    auto before = state.get(key(account));
    if (!before) return state.reject(no_such_account, "no such account");

    long long balance = number(*before).value() + amount;
    if (balance < 0) return state.reject(lack_of_funds, "lack of funds");
    if (balance > balance_max) return state.reject(too_much, "more than an account can hold");

    state.put(key(account), std::to_string(balance));
    return 0;
}

// One handler can serve both commands and queries, because lockstep rejects a query that writes to the map.
int run(lockstep::State state, std::string_view request)
{
    const auto words = split(request);
    const auto is = [&](std::string_view verb, size_t count) { return words.size() == count && words[0] == verb; };
    const long long amount = words.empty() ? 0 : number(words.back()).value_or(0);
    const bool has_amount = amount >= 1 && amount <= amount_max;

    if (is("open", 2) && words[1].size() <= name_bytes_max) return open_account(state, words[1]);
    if (is("deposit", 3) && has_amount) {
        if (int code = add(state, words[1], amount)) return code;
    } else if (is("transfer", 4) && has_amount) {
        // A command is a transaction. If the credit is rejected, lockstep rolls back the debit.
        if (int code = add(state, words[1], -amount)) return code;
        if (int code = add(state, words[2], amount)) return code;
    } else if (!is("balance", 2)) {
        return state.reject(bad_request, "open ACCOUNT | deposit ACCOUNT N | transfer FROM TO N | balance ACCOUNT");
    }

    return show_balance(state, words[1]);
}

// Version 2 of bank.c has the same format, but allows overdrafts.
int convert(lockstep::State state, std::string_view from_version)
{
    if (from_version != "2") return state.reject(bad_request, "its format is unknown");

    for (const auto &account : state.scan({.prefix = "account/"}))
        if (account.value.starts_with('-')) return state.reject(lack_of_funds, "an account is overdrawn");
    return 0;
}

} // namespace

LOCKSTEP_MANAGED("bank", "1", .apply = lockstep::handler<run>, .query = lockstep::handler<run>,
                 .convert = lockstep::handler<convert>);
