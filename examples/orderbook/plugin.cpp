// SPDX-License-Identifier: Apache-2.0
// Connects the matching engine to lockstep as a plain state machine with a gRPC service.
//
// lockstep makes one call at a time, so there are no locks. It does not roll back a plain state
// machine, so each command is validated before it changes the book.
//
// Never turn std::bad_alloc into a rejection, because other replicas may have enough memory.
// Uncaught, it terminates the process, and lockstep restarts the replica from a snapshot.
#include <cstdio>
#include <string>
#include <string_view>

#include <lockstep/state.hpp>

#include "book.hpp"
#include "orderbook.pb.h"
#include "snapshot.pb.h"

namespace orderbook {
namespace {

using lockstep::reject;
using lockstep::reply;

// lockstep identifies a method by its index in kMethods.
enum Method { kPlaceOrder, kCancelOrder, kGetDepth };

constexpr lockstep_method kMethods[] = {
    {.path = "/orderbook.v1.OrderBook/PlaceOrder", .kind = LOCKSTEP_METHOD_COMMAND},
    {.path = "/orderbook.v1.OrderBook/CancelOrder", .kind = LOCKSTEP_METHOD_COMMAND},
    {.path = "/orderbook.v1.OrderBook/GetDepth", .kind = LOCKSTEP_METHOD_QUERY},
};

// The nodes use the descriptors for request validation, JSON and gRPC reflection.
constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service kService = LOCKSTEP_SERVICE(kMethods, kDescriptors);

constexpr int kDepthLevels = 10;
constexpr int kOrdersPerChunk = 1000;

// The response to an order that sweeps the whole book must fit into one reply.
constexpr size_t kMaxFillBytes = 32;
static_assert((Book::kMaxOrders + 1) * kMaxFillBytes <= LOCKSTEP_REPLY_BYTES_MAX);

Book &AsBook(void *machine)
{
    return *static_cast<Book *>(machine);
}

int Open(const lockstep_host *, void **ret_machine)
{
    *ret_machine = new Book;
    return 0;
}

void Close(void *machine)
{
    delete &AsBook(machine);
}

// --- Commands: every replica applies them in log order ---

// Watchers get one event for each trade. Like a reply, it must be the same on every replica.
void EmitTrade(lockstep_replies *replies, const Order &taker, const Fill &fill)
{
    constexpr std::string_view kName = "trade";

    const std::string text =
        "taker=" + std::to_string(taker.id) + " maker=" + std::to_string(fill.maker_id) +
        " price=" + std::to_string(fill.price) + " quantity=" + std::to_string(fill.quantity);
    replies->event(replies, kName.data(), kName.size(), text.data(), text.size());
}

void PlaceOrder(Book &book, const lockstep_command &command, lockstep_replies *replies)
{
    const auto request = lockstep::parse<v1::PlaceOrderRequest>(command);
    if (!request)
        return reject(replies, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");
    if (request->side() != v1::SIDE_BUY && request->side() != v1::SIDE_SELL)
        return reject(replies, LOCKSTEP_GRPC_INVALID_ARGUMENT, "side must be buy or sell");
    if (request->price() == 0)
        return reject(replies, LOCKSTEP_GRPC_INVALID_ARGUMENT, "price must be positive");
    if (request->quantity() == 0)
        return reject(replies, LOCKSTEP_GRPC_INVALID_ARGUMENT, "quantity must be positive");

    const Side side = request->side() == v1::SIDE_BUY ? Side::kBuy : Side::kSell;
    const auto placement = book.Place(side, request->price(), request->quantity());
    if (!placement)
        return reject(replies, LOCKSTEP_GRPC_RESOURCE_EXHAUSTED, "the book is full");

    v1::PlaceOrderResponse response;
    response.set_order_id(placement->order.id);
    response.set_resting_quantity(placement->order.quantity);
    for (const Fill &fill : placement->fills) {
        v1::Fill *entry = response.add_fills();
        entry->set_maker_id(fill.maker_id);
        entry->set_price(fill.price);
        entry->set_quantity(fill.quantity);
        EmitTrade(replies, placement->order, fill);
    }
    reply(replies, response);
}

void CancelOrder(Book &book, const lockstep_command &command, lockstep_replies *replies)
{
    const auto request = lockstep::parse<v1::CancelOrderRequest>(command);
    if (!request)
        return reject(replies, LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");

    const auto quantity = book.Cancel(request->order_id());
    if (!quantity)
        return reject(replies, LOCKSTEP_GRPC_NOT_FOUND, "the order is not in the book");

    v1::CancelOrderResponse response;
    response.set_cancelled_quantity(*quantity);
    reply(replies, response);
}

int Apply(void *machine, lockstep_batch *batch, lockstep_replies *replies)
{
    while (const lockstep_command *command = batch->next(batch)) {
        const bool is_call = command->kind == LOCKSTEP_CALL;

        if (is_call && command->method == kPlaceOrder)
            PlaceOrder(AsBook(machine), *command, replies);
        else if (is_call && command->method == kCancelOrder)
            CancelOrder(AsBook(machine), *command, replies);
        else
            reject(replies, LOCKSTEP_GRPC_UNIMPLEMENTED, "call a method of the gRPC service");
    }
    return 0;
}

// --- Queries: only the called node runs them ---

void CopyBestLevels(const Levels &levels, google::protobuf::RepeatedPtrField<v1::PriceLevel> *to)
{
    for (const auto &[price, level] : levels) {
        if (to->size() == kDepthLevels)
            break;

        v1::PriceLevel *entry = to->Add();
        entry->set_price(price);
        entry->set_quantity(level.quantity);
    }
}

// GetDepth is the only query. If you add another, dispatch on call->method.
int Serve(void *machine, lockstep_call *call)
{
    const Book &book = AsBook(machine);

    v1::GetDepthResponse response;
    CopyBestLevels(book.levels(Side::kBuy), response.mutable_bids());
    CopyBestLevels(book.levels(Side::kSell), response.mutable_asks());

    reply(call, response);
    return 0;
}

// --- Snapshots and consistency checks ---

int FlushChunk(storage::Snapshot *chunk, lockstep_writer *writer)
{
    const std::string bytes = lockstep::serialize(*chunk);

    chunk->Clear();
    return writer->write(writer, bytes.data(), bytes.size());
}

// Writes the book in chunks, so that it needs no second copy in memory. Protobuf parses
// concatenated messages as one, and appends their repeated fields.
int WriteSnapshot(void *machine, void *, lockstep_writer *writer)
{
    const Book &book = AsBook(machine);

    storage::Snapshot chunk;
    chunk.set_next_id(book.next_id());
    for (Side side : {Side::kBuy, Side::kSell}) {
        for (const auto &[price, level] : book.levels(side)) {
            for (const Order &order : level.orders) {
                storage::Snapshot::Order *entry = chunk.add_orders();
                entry->set_id(order.id);
                entry->set_is_buy(side == Side::kBuy);
                entry->set_price(price);
                entry->set_quantity(order.quantity);

                if (chunk.orders_size() < kOrdersPerChunk)
                    continue;
                if (const int error = FlushChunk(&chunk, writer))
                    return error;
            }
        }
    }

    return FlushChunk(&chunk, writer);
}

int ReadToEnd(lockstep_reader *reader, std::string *bytes)
{
    while (true) {
        char chunk[4096];
        size_t count = 0;

        const int error = reader->read(reader, chunk, sizeof chunk, &count);
        if (error != 0 || count == 0)
            return error;
        bytes->append(chunk, count);
    }
}

int Restore(void *machine, lockstep_reader *reader)
{
    std::string bytes;
    if (const int error = ReadToEnd(reader, &bytes))
        return error;

    const auto snapshot = lockstep::parse<storage::Snapshot>(bytes);
    if (!snapshot || snapshot->next_id() == 0) {
        reader->explain(reader, "the snapshot does not match snapshot.proto");
        return -1;
    }

    std::vector<Order> orders;
    for (const storage::Snapshot::Order &entry : snapshot->orders()) {
        const Side side = entry.is_buy() ? Side::kBuy : Side::kSell;
        orders.push_back({entry.id(), side, entry.price(), entry.quantity()});
    }
    AsBook(machine).Restore(snapshot->next_id(), orders);
    return 0;
}

// Replicas compare this hash to detect divergence. lockstep also uses it to verify snapshots.
lockstep_hash Hash(void *machine)
{
    const Book &book = AsBook(machine);

    return {book.orders_hash(), book.next_id()};
}

// `lockstep machine test` calls this after every command. Nodes never call it.
int CheckInvariant(void *machine, char *why, size_t why_capacity)
{
    const char *inconsistency = AsBook(machine).FindInconsistency();
    if (inconsistency == nullptr)
        return 0;

    std::snprintf(why, why_capacity, "%s", inconsistency);
    return 1;
}

} // namespace
} // namespace orderbook

// The plugin's entry point.
const struct lockstep_machine lockstep_machine = {
    .size = sizeof(struct lockstep_machine),
    .abi = LOCKSTEP_MACHINE_ABI,
    .name = "orderbook",
    .version = "1",
    .open = orderbook::Open,
    .close = orderbook::Close,
    .apply = orderbook::Apply,
    .hash = orderbook::Hash,
    .snapshot_write = orderbook::WriteSnapshot,
    .restore = orderbook::Restore,
    .service = &orderbook::kService,
    .serve = orderbook::Serve,
    .invariant = orderbook::CheckInvariant,
    .snapshot_in_fork = 1, // commands continue during a snapshot
    .cpu_limit_ms = 2000,  // an endless loop ends after this much CPU time
};
