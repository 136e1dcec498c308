// SPDX-License-Identifier: Apache-2.0
// A replicated state machine that holds a seat for a buyer, and frees it after ten seconds.
//
// lockstep stores the state: an ordered map, here from seat/SEAT to the buyer, and the timers.
// Your code must be deterministic, so use no static variables, clocks, random numbers or files.
// An uncaught exception undoes and fails only its call. Do not catch std::bad_alloc: lockstep handles it.
#include <sstream>
#include <string>
#include <string_view>

#include <lockstep/state.hpp>

namespace {

constexpr uint64_t kHoldNs = 10'000'000'000;
constexpr size_t kMaxCommandBytes = 100;
constexpr int kMaxListedSeats = 100;

enum ErrorCode { kBadRequest = 1, kSeatTaken = 2 }; // your own codes, from 1 to 999

// A command is a transaction. If you reject it, lockstep rolls back all of its effects.
// Views from lockstep, such as `command`, are valid until the function returns.
int Apply(lockstep::State state, std::string_view command)
{
    if (command.size() > kMaxCommandBytes)
        return state.reject(kBadRequest, "the command is too long");

    std::istringstream words{std::string(command)};
    words.exceptions(std::ios::badbit); // by default, a stream swallows std::bad_alloc

    std::string verb, seat, preposition, buyer, extra;
    words >> verb >> seat >> preposition >> buyer >> extra;
    if (verb != "hold" || preposition != "for" || buyer.empty() || !extra.empty())
        return state.reject(kBadRequest, "usage: hold SEAT for BUYER");

    const std::string key = "seat/" + seat;
    if (state.contains(key))
        return state.reject(kSeatTaken, "the seat is taken");

    state.put(key, buyer);
    state.set_timer(key, state.time_ns() + kHoldNs);
    state.emit(key, "held");
    return state.reply(buyer + " has seat " + seat + " for ten seconds");
}

// A query is read-only, and does not go through the log.
int Query(lockstep::State state, std::string_view query)
{
    if (query != "list")
        return state.reject(kBadRequest, "usage: list");

    std::string reply = std::to_string(state.count({.prefix = "seat/"})) + " held";
    int listed = 0;

    for (const auto &[key, buyer] : state.scan({.prefix = "seat/"})) {
        if (listed++ == kMaxListedSeats)
            break;
        reply.append("\n").append(key).append(" ").append(buyer);
    }
    return state.reply(reply);
}

// Called when a timer fires. Each timer is named after the key of its seat.
int OnTimer(lockstep::State state, std::string_view name, std::string_view)
{
    state.erase(name);
    state.emit(name, "free");
    return 0;
}

// Called once when an upgrade changes the version. Migrate your keys and values here.
int Convert(lockstep::State state, std::string_view from_version)
{
    if (from_version != "1")
        return state.reject(kBadRequest, "that version is unknown");

    return 0; // nothing to migrate yet
}

} // namespace

LOCKSTEP_MANAGED("NAME", "1", .apply = lockstep::handler<Apply>, .query = lockstep::handler<Query>,
                 .on_timer = lockstep::handler<OnTimer>, .convert = lockstep::handler<Convert>);
