// SPDX-License-Identifier: Apache-2.0
// A command-line client for the order book. It uses only grpc++ and the generated stub.
#include <charconv>
#include <chrono>
#include <cstdlib>
#include <iomanip>
#include <iostream>
#include <memory>
#include <random>
#include <sstream>
#include <stdexcept>
#include <string>
#include <thread>
#include <vector>

#include <grpcpp/create_channel.h>

#include "orderbook.grpc.pb.h"

namespace {

using namespace std::chrono_literals;
namespace v1 = orderbook::v1;
using Stub = v1::OrderBook::Stub;

constexpr char kUsage[] = "usage: trade [--key KEY] buy|sell QUANTITY PRICE\n"
                          "       trade [--key KEY] cancel ORDER\n"
                          "       trade depth\n"
                          "LOCKSTEP_ENDPOINTS lists the nodes: HOST:PORT,HOST:PORT,...\n";
constexpr char kDefaultEndpoints[] = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";

// Even a very busy cluster remembers a key for a minute, so stop retrying well before that.
constexpr auto kRetryWindow = 30s;
constexpr auto kAttemptTimeout = 2s;
constexpr auto kRetryPause = 100ms;

// Every node accepts every call, so failover does not need to find the leader.
class Cluster {
public:
    explicit Cluster(const std::string &endpoints)
    {
        std::istringstream list(endpoints);
        for (std::string endpoint; std::getline(list, endpoint, ',');) {
            const auto channel = grpc::CreateChannel(endpoint, grpc::InsecureChannelCredentials());
            stubs_.push_back(v1::OrderBook::NewStub(channel));
        }

        if (stubs_.empty())
            throw std::invalid_argument("the list of endpoints is empty");
    }

    // Tries the nodes in turn until one answers, and throws if the call fails.
    //
    // An attempt that got no answer may still have been applied. All attempts therefore carry the
    // same idempotency key: the cluster applies the command once, and repeats its first response.
    // Queries need no key.
    template <typename Request, typename Response>
    Response Call(grpc::Status (Stub::*method)(grpc::ClientContext *, const Request &, Response *),
                  const Request &request, const std::string &key = "")
    {
        const auto deadline = std::chrono::steady_clock::now() + kRetryWindow;
        grpc::Status status;

        do {
            grpc::ClientContext context;
            context.set_deadline(std::chrono::system_clock::now() + kAttemptTimeout);
            if (!key.empty())
                context.AddMetadata("idempotency-key", key);

            Stub &stub = *stubs_[current_];
            Response response;
            status = (stub.*method)(&context, request, &response);
            if (status.ok())
                return response;
            if (WasRejected(context))
                throw std::runtime_error("rejected: " + status.error_message());
            if (!IsTransient(status))
                break;

            current_ = (current_ + 1) % stubs_.size();
            std::this_thread::sleep_for(kRetryPause);
        } while (std::chrono::steady_clock::now() < deadline);

        std::string message = status.error_message();
        if (!key.empty())
            message += "\nThe command may have been applied. Retry it only with --key " + key;
        throw std::runtime_error(message);
    }

private:
    // lockstep marks the state machine's own errors with a trailer. They are final.
    static bool WasRejected(const grpc::ClientContext &context)
    {
        const auto &trailers = context.GetServerTrailingMetadata();
        const auto outcome = trailers.find("lockstep-outcome");

        return outcome != trailers.end() && outcome->second == "refused";
    }

    static bool IsTransient(const grpc::Status &status)
    {
        return status.error_code() == grpc::StatusCode::UNAVAILABLE ||
               status.error_code() == grpc::StatusCode::DEADLINE_EXCEEDED;
    }

    std::vector<std::unique_ptr<Stub>> stubs_;
    size_t current_ = 0;
};

// Returns 128 random bits in hexadecimal.
std::string GenerateKey()
{
    std::random_device random;
    std::ostringstream key;

    for (int i = 0; i < 4; i++)
        key << std::hex << std::setfill('0') << std::setw(8) << random();
    return key.str();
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

void Place(Cluster &cluster, const std::vector<std::string> &args, const std::string &key)
{
    v1::PlaceOrderRequest request;
    request.set_side(args[0] == "buy" ? v1::SIDE_BUY : v1::SIDE_SELL);
    request.set_quantity(ParseNumber<uint32_t>(args[1]));
    request.set_price(ParseNumber<uint32_t>(args[2]));

    const auto response = cluster.Call(&Stub::PlaceOrder, request, key);

    std::cout << "order " << response.order_id() << ": " << response.resting_quantity()
              << " resting\n";
    for (const v1::Fill &fill : response.fills()) {
        std::cout << "  filled " << fill.quantity() << " at " << fill.price() << " against order "
                  << fill.maker_id() << '\n';
    }
}

void Cancel(Cluster &cluster, uint64_t order_id, const std::string &key)
{
    v1::CancelOrderRequest request;
    request.set_order_id(order_id);

    const auto response = cluster.Call(&Stub::CancelOrder, request, key);

    std::cout << "order " << order_id << ": " << response.cancelled_quantity() << " cancelled\n";
}

void ShowDepth(Cluster &cluster)
{
    const auto response = cluster.Call(&Stub::GetDepth, v1::GetDepthRequest());

    for (const v1::PriceLevel &level : response.bids())
        std::cout << "bid " << level.quantity() << " at " << level.price() << '\n';
    for (const v1::PriceLevel &level : response.asks())
        std::cout << "ask " << level.quantity() << " at " << level.price() << '\n';
}

void Run(std::vector<std::string> args)
{
    std::string key = GenerateKey();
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
    Cluster cluster(endpoints != nullptr ? endpoints : kDefaultEndpoints);

    if (args.size() == 3 && (args[0] == "buy" || args[0] == "sell"))
        Place(cluster, args, key);
    else if (args.size() == 2 && args[0] == "cancel")
        Cancel(cluster, ParseNumber<uint64_t>(args[1]), key);
    else if (args.size() == 1 && args[0] == "depth")
        ShowDepth(cluster);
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
