// SPDX-License-Identifier: Apache-2.0
// The state machine of test_honest_loads.py. Every release that is compared must be able to build it.
#include <cstdlib>
#include <string>
#include <string_view>
#include <unistd.h>

#include <lockstep/state.hpp>

#include "tally.pb.h"

using lockstep::State;
using tally::v1::Request, tally::v1::Total;

// The work is a sleep. It occupies the state machine, but leaves the CPUs to the nodes and the clients.
static void Work(const Request &request)
{
    if (request.work_ms() > 0) usleep(1000 * request.work_ms());
    if (request.bug() == Request::CRASH) std::abort();
    while (request.bug() == Request::HANG) sleep(1);
}

static Total Increase(State state, const std::string &name, const Request &request)
{
    Total total = state.get<Total>(name).value_or(Total());
    total.set_name(name);
    total.set_amount(total.amount() + request.amount());
    total.set_padding(request.padding());

    state.put(name, total);
    return total;
}

static int Add(State state, const Request &request)
{
    Work(request);
    if (request.amount() < 0) return state.reject(LOCKSTEP_GRPC_INVALID_ARGUMENT, "the amount is negative");

    return state.reply(Increase(state, request.name(), request));
}

static int Get(State state, const Request &request)
{
    Work(request);
    return state.reply(state.get<Total>(request.name()).value_or(Total()));
}

static int AddMany(State state, const Request &request)
{
    Total last;
    for (uint32_t i = 0; i < request.times(); i++)
        last = Increase(state, request.name() + "/" + std::to_string(i), request);

    return state.reply(last);
}

static int Sum(State state, const Request &request)
{
    Work(request);

    Total sum;
    for (const auto &[name, total] : state.scan<Total>({.prefix = request.name()}))
        sum.set_amount(sum.amount() + total.amount());
    return state.reply(sum);
}

static int Schedule(State state, const Request &request)
{
    Request once = request;
    once.set_times(1);

    for (uint32_t i = 0; i < request.times(); i++)
        state.set_timer(request.name() + "/" + std::to_string(i), state.time_ns(), once);
    return state.reply(Total());
}

static int Repeat(State state, const Request &request)
{
    state.set_timer(request.name(), state.time_ns(), request);
    return state.reply(Total());
}

static int OnTimer(State state, std::string_view timer, std::string_view data)
{
    constexpr uint64_t kPauseNs = 1'000'000;
    Request request = lockstep::parse<Request>(data).value_or(Request());

    Work(request);
    Increase(state, request.name(), request);

    if (request.times() > 1) {
        request.set_times(request.times() - 1);
        state.set_timer(timer, state.time_ns() + kPauseNs, request);
    }
    return 0;
}

constexpr lockstep_method kMethods[] = {
    lockstep::command<Add>("/tally.v1.Tally/Add"),           lockstep::query<Get>("/tally.v1.Tally/Get"),
    lockstep::command<AddMany>("/tally.v1.Tally/AddMany"),   lockstep::query<Sum>("/tally.v1.Tally/Sum"),
    lockstep::command<Schedule>("/tally.v1.Tally/Schedule"), lockstep::command<Repeat>("/tally.v1.Tally/Repeat"),
};

constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service kService = LOCKSTEP_SERVICE(kMethods, kDescriptors);

LOCKSTEP_MANAGED("tally", "1", .on_timer = lockstep::handler<OnTimer>, .service = &kService);
