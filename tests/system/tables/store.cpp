// SPDX-License-Identifier: Apache-2.0
// Orders and their lines, for test_export.py. Each order is written together with one line of the same amount, whose id
// is a composite key. docs/data.md shows ImportOrders().
#include <string>

#include <lockstep/table.hpp>

#include "store.pb.h"

using namespace store::v1;
using lockstep::Index, lockstep::Key, lockstep::State, lockstep::Table;

constexpr Index<Order> kByCustomer("customer", [](const Order &order) { return Key(order.customer(), order.cents()); });
constexpr Table<Order> kOrders("order", kByCustomer);
constexpr Table<Line> kLines("line", lockstep::kEmitChanges);
constexpr Table<google::protobuf::Struct> kRefunds("refund");
constexpr lockstep::Schema kSchema(kOrders, kLines, kRefunds);

static int Fill(State state, const FillRequest &request)
{
    constexpr const char *kCustomers[] = {"ada", "bob", "7"};

    for (uint32_t number = request.first(); number < request.first() + request.count(); number++) {
        Order order;
        order.set_customer(kCustomers[number % 3]);
        order.set_status(number % 2 == 0 ? Order::OPEN : Order::PAID);
        order.set_cents(number);
        order.mutable_placed()->set_nanos(static_cast<int32_t>(number % 1000 * 1'000'000));
        kOrders.put(state, "o" + std::to_string(number), order);

        Line line;
        line.set_cents(number);
        kLines.put(state, Key(order.customer(), number), line);
    }
    return state.reply(Count());
}

static int Purge(State state, const Order &request)
{
    for (const auto &[id, order] : kOrders.scan(state, kByCustomer, Key(request.customer()))) kOrders.erase(state, id);
    return state.reply(Count());
}

static int Refund(State state, const google::protobuf::Struct &request)
{
    kRefunds.put(state, "r", request);
    return state.reply(Count());
}

static int Stored(State state, const Order &request)
{
    Bytes stored;
    stored.set_bytes(lockstep::serialize(kOrders.get(state, request.id()).value_or(Order())));
    return state.reply(stored);
}

// clang-format off
static int ImportOrders(State state, const ImportRequest &request)
{
    for (const auto &row : request.rows()) {
        Order order = row.order();
        if (!order.MergeFromString(row.unknown()))
            return state.reject(LOCKSTEP_GRPC_INVALID_ARGUMENT, "an order is malformed");
        if (!kOrders.contains(state, row.id()))
            kOrders.put(state, row.id(), order);
    }
    return state.reply(ImportResponse());
}

constexpr lockstep_method kImport = {.path = "/store.v1.Store/ImportOrders",
                                     .kind = LOCKSTEP_METHOD_OPERATOR_COMMAND,
                                     .handler = lockstep::handler<ImportOrders>};
// clang-format on

constexpr lockstep_method kMethods[] = {
    lockstep::command<Fill>("/store.v1.Store/Fill"),
    lockstep::command<Purge>("/store.v1.Store/Purge"),
    lockstep::command<Refund>("/store.v1.Store/Refund"),
    lockstep::query<Stored>("/store.v1.Store/Stored"),
    kImport,
};

constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service kService = LOCKSTEP_SERVICE(kMethods, kDescriptors);

LOCKSTEP_MANAGED("store", "1", .service = &kService, .schema = &kSchema);
