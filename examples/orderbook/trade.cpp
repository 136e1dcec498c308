// SPDX-License-Identifier: Apache-2.0
// A command-line client for the order book. It uses only grpc++ and the generated stub.
#include <charconv>
#include <cstdlib>
#include <iostream>
#include <stdexcept>
#include <string>
#include <vector>

#include "channel.hpp"
#include "orderbook.grpc.pb.h"

namespace {

namespace v1 = orderbook::v1;
using Stub = v1::OrderBook::Stub;

constexpr char kUsage[] =
    "usage: trade [--key KEY] buy|sell QUANTITY PRICE\n"
    "       trade [--key KEY] cancel ORDER\n"
    "       trade depth\n"
    "LOCKSTEP_ENDPOINTS lists the nodes: IPV4:PORT,IPV4:PORT,... or NAME:PORT\n";
constexpr char kDefaultEndpoints[] = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";

// Returns the response, or throws. Without a key, channel::Call generates one.
template <typename Request, typename Response>
Response Call(Stub &stub,
              grpc::Status (Stub::*method)(grpc::ClientContext *, const Request &, Response *),
              const Request &request, const std::string &key = "")
{
    Response response;
    const channel::Outcome outcome = channel::Call(stub, method, request, &response, key);
    if (outcome.status.ok())
        return response;

    std::string message = outcome.status.error_message();
    if (outcome.WasRejected())
        message = "rejected: " + message;
    else if (outcome.fate == channel::Fate::kUnknown)
        message += "\nRetry a command only with --key " + outcome.key;
    throw std::runtime_error(message);
}

template <typename Number>
Number ParseNumber(const std::string &text)
{
    const char *end = text.data() + text.size();
    Number number = 0;

    const auto result = std::from_chars(text.data(), end, number);
    if (result.ec != std::errc() || result.ptr != end)
        throw std::invalid_argument("invalid number: " + text);
    return number;
}

void Place(Stub &stub, const std::vector<std::string> &args, const std::string &key)
{
    v1::PlaceOrderRequest request;
    request.set_side(args[0] == "buy" ? v1::SIDE_BUY : v1::SIDE_SELL);
    request.set_quantity(ParseNumber<uint32_t>(args[1]));
    request.set_price(ParseNumber<uint32_t>(args[2]));

    const auto response = Call(stub, &Stub::PlaceOrder, request, key);

    std::cout << "order " << response.order_id() << ": " << response.resting_quantity()
              << " resting\n";
    for (const v1::Fill &fill : response.fills()) {
        std::cout << "  filled " << fill.quantity() << " at " << fill.price() << " against order "
                  << fill.maker_id() << '\n';
    }
}

void Cancel(Stub &stub, uint64_t order_id, const std::string &key)
{
    v1::CancelOrderRequest request;
    request.set_order_id(order_id);

    const auto response = Call(stub, &Stub::CancelOrder, request, key);

    std::cout << "order " << order_id << ": " << response.cancelled_quantity() << " cancelled\n";
}

void ShowDepth(Stub &stub)
{
    const auto response = Call(stub, &Stub::GetDepth, v1::GetDepthRequest());

    for (const v1::PriceLevel &level : response.bids())
        std::cout << "bid " << level.quantity() << " at " << level.price() << '\n';
    for (const v1::PriceLevel &level : response.asks())
        std::cout << "ask " << level.quantity() << " at " << level.price() << '\n';
}

void Run(std::vector<std::string> args)
{
    std::string key;
    if (args.size() >= 2 && args[0] == "--key" && !args[1].empty()) {
        key = args[1];
        args.erase(args.begin(), args.begin() + 2);
    }

    // grpc++ aborts on metadata that is not printable ASCII.
    for (char character : key) {
        if (character <= ' ' || character > '~')
            throw std::invalid_argument("the key must be printable ASCII without spaces");
    }

    const char *endpoints = std::getenv("LOCKSTEP_ENDPOINTS");
    const auto stub = v1::OrderBook::NewStub(
        channel::Connect(endpoints != nullptr ? endpoints : kDefaultEndpoints));

    if (args.size() == 3 && (args[0] == "buy" || args[0] == "sell"))
        Place(*stub, args, key);
    else if (args.size() == 2 && args[0] == "cancel")
        Cancel(*stub, ParseNumber<uint64_t>(args[1]), key);
    else if (args.size() == 1 && args[0] == "depth")
        ShowDepth(*stub);
    else
        throw std::invalid_argument("invalid arguments");
}

} // namespace

int main(int argc, char **argv)
{
    try {
        Run({argv + 1, argv + argc});
        return 0;
    } catch (const std::invalid_argument &error) {
        std::cerr << "trade: " << error.what() << '\n' << kUsage;
        return 2;
    } catch (const std::runtime_error &error) {
        std::cerr << "trade: " << error.what() << '\n';
        return 1;
    }
}
