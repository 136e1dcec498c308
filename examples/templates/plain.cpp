// SPDX-License-Identifier: Apache-2.0
// A replicated state machine with a total that resets to 0 ten seconds after the last addition.
//   add N   a command that replies with the new total
//   get     a query that replies with the total
//
// A plain state machine owns its memory, and provides its own hash and snapshots. Your code must
// be deterministic, so use no static variables, clocks or files. See lockstep/machine.h.
// An uncaught exception counts as a crash. Do not catch std::bad_alloc: lockstep handles it.
#include <algorithm>
#include <charconv>
#include <cinttypes>
#include <cstdio>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>

#include <lockstep/machine.h>

namespace {

constexpr uint64_t kNever = UINT64_MAX;
constexpr uint64_t kIdleNs = 10'000'000'000;

enum ErrorCode { kBadRequest = 1 }; // your own codes, from 1

struct State {
    uint64_t total = 0;
    uint64_t reset_ns = kNever;
};

State &AsState(void *machine)
{
    return *static_cast<State *>(machine);
}

std::string_view AsText(const uint8_t *bytes, size_t count)
{
    return {reinterpret_cast<const char *>(bytes), count};
}

int Open(const lockstep_host *, void **ret_machine)
{
    *ret_machine = new State;
    return 0;
}

void Close(void *machine)
{
    delete &AsState(machine);
}

void Reply(lockstep_replies *replies, std::string_view text)
{
    replies->answer(replies, LOCKSTEP_OK, 0, text.data(), text.size());
}

void Reject(lockstep_replies *replies, std::string_view why)
{
    replies->answer(replies, LOCKSTEP_REJECT, kBadRequest, why.data(), why.size());
}

std::optional<uint32_t> ParseAdd(std::string_view command)
{
    constexpr std::string_view kVerb = "add ";
    if (!command.starts_with(kVerb))
        return std::nullopt;

    const char *end = command.data() + command.size();
    uint32_t amount = 0;

    const auto result = std::from_chars(command.data() + kVerb.size(), end, amount);
    if (result.ec != std::errc() || result.ptr != end)
        return std::nullopt;
    return amount;
}

// lockstep does not roll back a rejected command, so validate before you change the state.
void OnCommand(State &state, const lockstep_command &command, lockstep_replies *replies)
{
    const auto amount = ParseAdd(AsText(command.payload, command.payload_bytes));
    if (!amount)
        return Reject(replies, "usage: add N, with an unsigned 32-bit number");

    state.total += *amount;
    state.reset_ns = command.time_ns + kIdleNs;
    Reply(replies, std::to_string(state.total));
}

// lockstep sends a tick at the time that DueNs() returns, and sometimes earlier.
void OnTick(State &state, const lockstep_command &tick, lockstep_replies *replies)
{
    if (state.reset_ns == kNever)
        return;

    // Clients cannot add during an outage, so the idle period restarts after one.
    state.reset_ns = std::max(state.reset_ns, tick.resumed_ns + kIdleNs);

    // If an operator has rewound log time, still wait for at most one idle period.
    state.reset_ns = std::min(state.reset_ns, tick.time_ns + kIdleNs);

    if (tick.time_ns < state.reset_ns)
        return;

    constexpr std::string_view kEvent = "reset"; // for `lockstep watch`
    state = State();
    replies->event(replies, kEvent.data(), kEvent.size(), "", 0);
}

int Apply(void *machine, lockstep_batch *batch, lockstep_replies *replies)
{
    while (const lockstep_command *command = batch->next(batch)) {
        if (command->kind == LOCKSTEP_FROM_CLIENT)
            OnCommand(AsState(machine), *command, replies);
        else
            OnTick(AsState(machine), *command, replies);
    }
    return 0;
}

int Query(void *machine, const uint8_t *query, size_t query_bytes, lockstep_replies *replies)
{
    if (AsText(query, query_bytes) == "get")
        Reply(replies, std::to_string(AsState(machine).total));
    else
        Reject(replies, "usage: get");
    return 0;
}

uint64_t DueNs(void *machine)
{
    return AsState(machine).reset_ns;
}

// Replicas compare this hash to detect divergence, so it must cover every field.
lockstep_hash Hash(void *machine)
{
    const State &state = AsState(machine);

    return {state.total, state.reset_ns};
}

// This runs in a fork of the process, so it must not use other threads or shared memory.
int WriteSnapshot(void *machine, void *, lockstep_writer *writer)
{
    static_assert(std::has_unique_object_representations_v<State>,
                  "State has containers or padding: serialize it field by field");

    return writer->write(writer, machine, sizeof(State));
}

// If you change State, change .version too, and migrate here based on reader->version.
int Restore(void *machine, lockstep_reader *reader)
{
    char *next = static_cast<char *>(machine);
    size_t remaining = sizeof(State);

    // A read can return fewer bytes than requested. A count of 0 means that the snapshot ended.
    while (remaining > 0) {
        size_t count = 0;
        if (reader->read(reader, next, remaining, &count) != 0 || count == 0)
            return -1;

        next += count;
        remaining -= count;
    }
    return 0;
}

// `lockstep machine test` calls this after every command and tick. Nodes never call it.
int CheckInvariant(void *machine, char *why, size_t why_capacity)
{
    const State &state = AsState(machine);
    if (state.total == 0 || state.reset_ns != kNever)
        return 0;

    std::snprintf(why, why_capacity, "the total %" PRIu64 " would never reset", state.total);
    return 1;
}

} // namespace

const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "NAME",
    .version = "1",
    .open = Open,
    .close = Close,
    .apply = Apply,
    .hash = Hash,
    .snapshot_write = WriteSnapshot,
    .restore = Restore,
    .query = Query,
    .due_ns = DueNs,
    .invariant = CheckInvariant,
    .snapshot_in_fork = 1, // commands continue during a snapshot
    .cpu_limit_ms = 2000,  // an endless loop ends after this much CPU time
};
