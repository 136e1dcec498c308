// SPDX-License-Identifier: Apache-2.0
// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
#pragma once

#include <chrono>
#include <cstdlib>
#include <iomanip>
#include <map>
#include <memory>
#include <random>
#include <sstream>
#include <stdexcept>
#include <string>
#include <thread>

#include <grpcpp/client_context.h>
#include <grpcpp/create_channel.h>

namespace channel {

// Connect to all nodes, and use only those that report that they can serve.
inline constexpr char kServiceConfig[] = R"({
    "loadBalancingConfig": [{"round_robin": {}}],
    "healthCheckConfig": {"serviceName": "lockstep.v1.Lockstep"},
    "methodConfig": [{"name": [{}], "waitForReady": true}]
})";

// Between calls, some releases of gRPC read their sockets only every 5 s, and would miss the
// answers to their pings. This runs before main(), because gRPC reads the variable when it starts.
inline const int kPollingIsSet = setenv("GRPC_CLIENT_CHANNEL_BACKUP_POLL_INTERVAL_MS", "500", 0);

// Even a very busy cluster remembers an idempotency key for a minute, so stop well before that.
inline constexpr std::chrono::seconds kRetryWindow{30};
inline constexpr std::chrono::seconds kAttemptTimeout{10};
inline constexpr std::chrono::milliseconds kRetryPause{100};

// Returns a channel for your stubs.
// endpoints: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
// credentials, authority: for TLS; the authority is a name in every node's certificate.
inline std::shared_ptr<grpc::Channel> Connect(const std::string &endpoints,
                                              const std::shared_ptr<grpc::ChannelCredentials>
                                                  &credentials = grpc::InsecureChannelCredentials(),
                                              const std::string &authority = "")
{
    const bool is_list = endpoints.find(',') != std::string::npos;
    if (endpoints.empty() ||
        (is_list && endpoints.find_first_not_of("0123456789.:,") != std::string::npos))
        throw std::invalid_argument(
            "list IPv4 addresses, or give one name that resolves to all nodes");

    grpc::ChannelArguments arguments;
    arguments.SetServiceConfigJSON(kServiceConfig);
    if (!authority.empty())
        arguments.SetString("grpc.default_authority", authority);

    // A host that loses power closes no connection. Only pings reveal that it is gone.
    arguments.SetInt("grpc.keepalive_time_ms", 2000);
    arguments.SetInt("grpc.keepalive_timeout_ms", 2000);
    arguments.SetInt("grpc.http2.ping_timeout_ms", 2000);
    arguments.SetInt("grpc.http2.max_pings_without_data", 0);

    // By default, gRPC waits up to two minutes before it dials a node again.
    arguments.SetInt("grpc.max_reconnect_backoff_ms", 2000);

    const std::string target = (is_list ? "ipv4:" : "dns:///") + endpoints;
    return grpc::CreateCustomChannel(target, credentials, arguments);
}

// Returns 128 random bits in hexadecimal.
inline std::string GenerateKey()
{
    std::random_device random;
    std::ostringstream key;

    for (int i = 0; i < 4; i++)
        key << std::hex << std::setfill('0') << std::setw(8) << random();
    return key.str();
}

struct Outcome {
    grpc::Status status;
    std::multimap<std::string, std::string> trailers;

    // Whether the state machine has returned this error. That is final, whatever the status.
    bool WasRejected() const
    {
        const auto outcome = trailers.find("lockstep-outcome");
        return outcome != trailers.end() && outcome->second == "refused";
    }

    bool IsTransient() const
    {
        const grpc::StatusCode code = status.error_code();
        return !WasRejected() && (code == grpc::StatusCode::UNAVAILABLE ||
                                  code == grpc::StatusCode::DEADLINE_EXCEEDED);
    }
};

// Calls a unary method of a stub, and retries until a node answers. All attempts have the same
// idempotency key, so the cluster applies a command only once.
template <typename Stub, typename Request, typename Response>
Outcome Call(Stub &stub,
             grpc::Status (Stub::*method)(grpc::ClientContext *, const Request &, Response *),
             const Request &request, Response *response, const std::string &key = GenerateKey(),
             const std::multimap<std::string, std::string> &metadata = {})
{
    // Unlike the steady clock, the system clock keeps running while this host is suspended.
    using Clock = std::chrono::system_clock;
    const auto deadline = Clock::now() + kRetryWindow;

    for (;;) {
        grpc::ClientContext context;
        context.set_deadline(Clock::now() + kAttemptTimeout);
        context.AddMetadata("idempotency-key", key);
        for (const auto &[name, value] : metadata)
            context.AddMetadata(name, value);

        Outcome outcome;
        outcome.status = (stub.*method)(&context, request, response);
        for (const auto &[name, value] : context.GetServerTrailingMetadata())
            outcome.trailers.emplace(std::string(name.begin(), name.end()),
                                     std::string(value.begin(), value.end()));

        if (!outcome.IsTransient() || Clock::now() > deadline)
            return outcome;
        std::this_thread::sleep_for(kRetryPause);
    }
}

} // namespace channel
