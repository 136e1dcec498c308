// SPDX-License-Identifier: Apache-2.0
// A service for test_exceptions.py whose mistakes only an extreme value reaches.
#include <algorithm>
#include <cstdint>
#include <stdexcept>
#include <string>

#include <lockstep/state.hpp>

#include "tasks.pb.h"

using lockstep::State;
using tasks::v1::Annotated;
using tasks::v1::Request;

static int expect(bool holds, const char *why)
{
    if (!holds) throw std::logic_error(why);
    return 0;
}

static int Date(State, const Request &request)
{
    return expect(request.task().due().seconds() < INT64_MAX / 1000000000, "overflow");
}

static int Zero(State, const Request &request)
{
    return expect(request.task().name().empty() || request.task().shares() != 0, "no shares");
}

static int Negative(State, const Request &request)
{
    std::string().reserve(static_cast<size_t>(request.task().shares() < 0 ? request.task().shares() : 0));
    return 0;
}

static int Absent(State, const Request &request)
{
    return expect(request.task().shares() == 0 || request.task().has_due(), "no date");
}

static int Long(State, const Request &request)
{
    return expect(request.task().name().size() < 256, "too long");
}

static int Repeated(State, const Request &request)
{
    return expect(request.task().tags_size() < 2, "twice");
}

static bool is_reached(const std::string &place, const Annotated &request)
{
    const auto &context = request.context().fields();
    const auto is_object = [](const auto &entry) { return entry.second.struct_value().fields_size() > 1; };
    const auto is_negative = [](const auto &entry) { return entry.second.shares() < 0; };
    tasks::v1::Task packed;

    if (place == "struct") return std::any_of(context.begin(), context.end(), is_object);
    if (place == "value") return request.value().list_value().values_size() > 1;
    if (place == "any") return request.detail().UnpackTo(&packed) && packed.headers_size() > 1;
    if (place == "map") return std::any_of(request.tasks().begin(), request.tasks().end(), is_negative);
    if (place == "doubles") return request.weights_size() > 1 && request.weights(0) != 0;
    if (place == "enum") return request.priority() == Annotated::PRIORITY_HIGH;
    if (place == "oneof") return request.has_task();
    if (place == "several") return request.has_detail() && request.has_value() && request.parent().has_context();
    return false;
}

static int Reach(State state, const Annotated &request)
{
    expect(!is_reached(request.place(), request), "reached");
    return state.reply(request);
}

static int PackFrom(State state, const Request &request)
{
    google::protobuf::Any any;
    any.PackFrom(request);
    return state.reply(any);
}

static int Pack(State state, const Request &request)
{
    google::protobuf::Any any;
    lockstep::pack(request, &any);
    expect(any.Is<Request>(), "another type");
    return state.reply(any);
}

static const unsigned char descriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_method methods[] = {
    lockstep::command<Date>("/tasks.v1.Tasks/Date"),         lockstep::command<Zero>("/tasks.v1.Tasks/Zero"),
    lockstep::command<Negative>("/tasks.v1.Tasks/Negative"), lockstep::command<Absent>("/tasks.v1.Tasks/Absent"),
    lockstep::command<Long>("/tasks.v1.Tasks/Long"),         lockstep::command<Repeated>("/tasks.v1.Tasks/Repeated"),
    lockstep::command<PackFrom>("/tasks.v1.Tasks/PackFrom"), lockstep::command<Pack>("/tasks.v1.Tasks/Pack"),
    lockstep::command<Reach>("/tasks.v1.Tasks/Reach"),
};

static const lockstep_service service = LOCKSTEP_SERVICE(methods, descriptors);
LOCKSTEP_MANAGED("tasks", "1", .service = &service);
