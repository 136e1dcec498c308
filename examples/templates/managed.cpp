// SPDX-License-Identifier: Apache-2.0
// A replicated state machine that holds a seat for a buyer, and frees it after ten seconds.
//
// lockstep stores the state: an ordered map, here from seat/SEAT to the buyer, and the timers.
// Your code must be deterministic, so use no static variables, clocks, random numbers or files.
// An uncaught exception counts as a crash. Do not catch std::bad_alloc: lockstep handles it.
#include <sstream>
#include <string>
#include <string_view>

#include <lockstep/state.h>

namespace {

constexpr uint64_t kHoldNs = 10'000'000'000;
constexpr size_t kMaxCommandBytes = 100;
constexpr int kMaxListedSeats = 100;

enum ErrorCode { kBadRequest = 1, kSeatTaken = 2 }; // your own codes, from 1 to 999

lockstep_bytes Bytes(std::string_view text)
{
    return {text.data(), text.size()};
}

std::string String(lockstep_bytes bytes)
{
    return {static_cast<const char *>(bytes.at), bytes.count};
}

// A command is a transaction. If you reject it, lockstep rolls back all of its effects.
int Apply(lockstep_state *state, lockstep_bytes command)
{
    if (command.count > kMaxCommandBytes)
        return lockstep_reject(state, kBadRequest, "the command is too long");

    std::istringstream words(String(command));
    words.exceptions(std::ios::badbit); // by default, a stream swallows std::bad_alloc

    std::string verb, seat, preposition, buyer, extra;
    words >> verb >> seat >> preposition >> buyer >> extra;
    if (verb != "hold" || preposition != "for" || buyer.empty() || !extra.empty())
        return lockstep_reject(state, kBadRequest, "usage: hold SEAT for BUYER");

    const std::string key = "seat/" + seat;
    if (lockstep_get(state, Bytes(key), nullptr))
        return lockstep_reject(state, kSeatTaken, "the seat is taken");

    lockstep_put(state, Bytes(key), Bytes(buyer));
    lockstep_timer_set(state, Bytes(key), state->command->time_ns + kHoldNs, Bytes(""));
    lockstep_emit(state, Bytes(key), Bytes("held"));
    return lockstep_reply(state, Bytes(buyer + " has seat " + seat + " for ten seconds"));
}

// A query is read-only, and does not go through the log.
int Query(lockstep_state *state, lockstep_bytes query)
{
    if (String(query) != "list")
        return lockstep_reject(state, kBadRequest, "usage: list");

    lockstep_range seats = {.prefix = Bytes("seat/")};
    std::string reply = std::to_string(lockstep_count(state, &seats)) + " held";

    for (int i = 0; i < kMaxListedSeats && lockstep_next(state, &seats); i++)
        reply += '\n' + String(seats.key) + ' ' + String(seats.value);
    return lockstep_reply(state, Bytes(reply));
}

// Called when a timer fires. Each timer is named after the key of its seat.
int OnTimer(lockstep_state *state, lockstep_bytes name, lockstep_bytes)
{
    lockstep_delete(state, name);
    lockstep_emit(state, name, Bytes("free"));
    return 0;
}

// Called once when an upgrade changes the version. Migrate your keys and values here.
int Convert(lockstep_state *state, const char *from_version)
{
    if (std::string_view(from_version) != "1")
        return lockstep_reject(state, kBadRequest, "that version is unknown");

    return 0; // nothing to migrate yet
}

} // namespace

LOCKSTEP_MANAGED("NAME", "1", .apply = Apply, .query = Query, .on_timer = OnTimer,
                 .convert = Convert);
