// SPDX-License-Identifier: Apache-2.0
// A gRPC channel that keeps working when a lockstep node fails. It suits any service.
#pragma once

#include <algorithm>
#include <atomic>
#include <chrono>
#include <cstdlib>
#include <iomanip>
#include <locale>
#include <map>
#include <memory>
#include <random>
#include <sstream>
#include <stdexcept>
#include <string>
#include <thread>
#include <utility>
#include <vector>

#include <grpcpp/client_context.h>
#include <grpcpp/create_channel.h>
#include <grpcpp/support/client_interceptor.h>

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

// A cluster remembers your own idempotency key for at least a minute, so stop well before that.
inline constexpr std::chrono::seconds kRetryWindow{30};
inline constexpr std::chrono::seconds kAttemptTimeout{10};
inline constexpr std::chrono::milliseconds kRetryPause{100};
inline constexpr std::chrono::milliseconds kBackoffMax{1000};

// Unlike the steady clock, the system clock keeps running while this host is suspended.
using Clock = std::chrono::system_clock;

// The cluster's time minus this host's.
inline std::atomic<Clock::duration> clock_offset{Clock::duration::zero()};

// Names the cluster in every call, so that the nodes of any other cluster reject it.
class RequireCluster : public grpc::experimental::ClientInterceptorFactoryInterface {
public:
    explicit RequireCluster(std::string id) : id_(std::move(id))
    {
        if (id_.size() != 16 ||
            id_.find_first_not_of("0123456789abcdefABCDEF") != std::string::npos)
            throw std::invalid_argument("LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits");
    }

    grpc::experimental::Interceptor *
    CreateClientInterceptor(grpc::experimental::ClientRpcInfo *) override
    {
        return new OfCall(id_); // gRPC deletes it
    }

private:
    struct OfCall : grpc::experimental::Interceptor {
        explicit OfCall(std::string cluster_id) : id(std::move(cluster_id)) {}

        void Intercept(grpc::experimental::InterceptorBatchMethods *batch) override
        {
            using Point = grpc::experimental::InterceptionHookPoints;
            if (batch->QueryInterceptionHookPoint(Point::PRE_SEND_INITIAL_METADATA))
                batch->GetSendInitialMetadata()->emplace("lockstep-cluster-id", id);
            batch->Proceed();
        }

        std::string id;
    };

    std::string id_;
};

// Returns a channel for your stubs. If LOCKSTEP_CLUSTER_ID is set, only that cluster serves it.
// listed: "NAME:PORT" for a name with the addresses of all nodes, or "IPV4:PORT,IPV4:PORT,...".
// credentials, authority: for TLS; the authority is a name in every node's certificate.
inline std::shared_ptr<grpc::Channel> Connect(const std::string &listed,
                                              const std::shared_ptr<grpc::ChannelCredentials>
                                                  &credentials = grpc::InsecureChannelCredentials(),
                                              const std::string &authority = "")
{
    // Commas or white space separate the endpoints. A file may begin with a byte order mark.
    std::string spaced = listed.rfind("\xEF\xBB\xBF", 0) == 0 ? listed.substr(3) : listed;
    std::replace(spaced.begin(), spaced.end(), ',', ' ');
    std::istringstream words(spaced);
    std::string endpoints;
    for (std::string word; words >> word;)
        endpoints += (endpoints.empty() ? "" : ",") + word;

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

    // gRPC also pings to size its window. On a slow link, those pings would time out behind a
    // large response. Use a fixed window instead.
    arguments.SetInt("grpc.http2.bdp_probe", 0);
    arguments.SetInt("grpc.http2.lookahead_bytes", 4194304);

    // By default, gRPC waits up to two minutes before it dials a node again.
    arguments.SetInt("grpc.max_reconnect_backoff_ms", 2000);

    const std::string target = (is_list ? "ipv4:" : "dns:///") + endpoints;
    const char *cluster_id = std::getenv("LOCKSTEP_CLUSTER_ID");
    if (cluster_id == nullptr || *cluster_id == 0)
        return grpc::CreateCustomChannel(target, credentials, arguments);

    std::vector<std::unique_ptr<grpc::experimental::ClientInterceptorFactoryInterface>>
        interceptors;
    interceptors.push_back(std::make_unique<RequireCluster>(cluster_id));
    return grpc::experimental::CreateCustomChannelWithInterceptors(target, credentials, arguments,
                                                                   std::move(interceptors));
}

// The date in a key lets the cluster reject a copy that is too old to be recognized.
inline std::string GenerateKey()
{
    const auto date = Clock::now().time_since_epoch() + clock_offset.load();
    std::random_device random;
    std::ostringstream key;

    key.imbue(std::locale::classic());
    key << "lockstep-" << std::setfill('0') << std::setw(13) << date / std::chrono::milliseconds(1)
        << '-' << std::hex;
    for (int i = 0; i < 4; i++)
        key << std::setw(8) << random();
    return key.str();
}

inline bool IsDated(const std::string &key)
{
    constexpr std::size_t kDateBegin = sizeof "lockstep-" - 1;
    constexpr std::size_t kDateEnd = kDateBegin + 13;
    return key.rfind("lockstep-", 0) == 0 &&
           key.find_first_not_of("0123456789", kDateBegin) == kDateEnd && key[kDateEnd] == '-';
}

// What became of a command.
enum class Fate {
    kApplied,
    kRefused,    // Your handler has rejected the call. The status is the handler's.
    kNotApplied, // This call was not applied. An earlier one with your own key may have been.
    kUnknown,    // The command may have been applied. Retry a transient error with the same key.
    kReplyGone,  // The command was applied, but the cluster no longer has the response.
};

struct Outcome {
    grpc::Status status;
    std::multimap<std::string, std::string> trailers;
    Fate fate = Fate::kUnknown;
    std::string key;

    // Returns "" if there is no such trailer.
    std::string Trailer(const std::string &name) const
    {
        const auto found = trailers.find(name);
        return found != trailers.end() ? found->second : "";
    }

    std::chrono::milliseconds Milliseconds(const std::string &name) const
    {
        return std::chrono::milliseconds(std::atoll(Trailer(name).c_str()));
    }

    bool WasRejected() const { return fate == Fate::kRefused; }

    // Whether another attempt may succeed.
    bool IsTransient() const
    {
        const grpc::StatusCode code = status.error_code();
        if (WasRejected() || Trailer("lockstep-outcome") == "skipped")
            return false;
        if (code == grpc::StatusCode::ABORTED) // with a code, it is the final answer of an entity
            return trailers.count("lockstep-code") == 0;
        return code == grpc::StatusCode::UNAVAILABLE ||
               code == grpc::StatusCode::DEADLINE_EXCEEDED ||
               trailers.count("lockstep-retry-after-ms") > 0;
    }
};

// Returns the fate of a single attempt. `is_final` is set if that fate holds for every attempt,
// because the cluster stores the answer with the key.
inline Fate FateOfAttempt(const Outcome &attempt, bool *is_final)
{
    const std::string outcome = attempt.Trailer("lockstep-outcome");

    // A fenced shard of entities rejects an attempt without looking at its key.
    const bool is_fenced = outcome == "refused" && attempt.IsTransient() &&
                           attempt.trailers.count("lockstep-error-bin") > 0;

    *is_final = true;
    if (attempt.status.ok())
        return Fate::kApplied;
    if (outcome == "refused" && !is_fenced)
        return Fate::kRefused;
    if (outcome == "skipped")
        return Fate::kNotApplied;
    if (outcome.empty() && attempt.status.error_code() == grpc::StatusCode::ALREADY_EXISTS)
        return Fate::kReplyGone;

    *is_final = false;
    return outcome == "not-appended" || is_fenced ? Fate::kNotApplied : Fate::kUnknown;
}

// Turns the last attempt into the outcome of a call that may have been applied.
inline Outcome AsUnknown(Outcome last, bool is_resumed)
{
    // The status and the trailers of a rejection would suggest that nothing was applied. A resumed
    // call keeps a permanent status, so that its caller knows when to stop.
    grpc::StatusCode code = last.status.error_code();
    if (last.fate == Fate::kNotApplied || last.trailers.count("lockstep-retry-after-ms") > 0) {
        if (!is_resumed || last.IsTransient())
            code = grpc::StatusCode::UNAVAILABLE;
        last.trailers.clear();
    }

    const std::string note = " (the outcome is unknown; the idempotency key is " + last.key + ")";
    last.status = grpc::Status(code, last.status.error_message() + note);
    last.fate = Fate::kUnknown;
    return last;
}

// A rejection says nothing about earlier calls with the caller's own key.
inline Outcome WithAdviceToKeepKey(Outcome last)
{
    const char *note = " (only this call was not applied; keep the idempotency key for a retry)";
    last.status = grpc::Status(last.status.error_code(), last.status.error_message() + note);
    return last;
}

// Calls a unary method of a stub, and retries until a node answers. All attempts have the same
// idempotency key, so the cluster applies a command only once.
template <typename Stub, typename Request, typename Response>
Outcome Call(Stub &stub,
             grpc::Status (Stub::*method)(grpc::ClientContext *, const Request &, Response *),
             const Request &request, Response *response, const std::string &own_key = "",
             const std::multimap<std::string, std::string> &metadata = {})
{
    const auto began = Clock::now();
    std::string key = own_key.empty() ? GenerateKey() : own_key;
    std::chrono::milliseconds backoff{0};

    // A dated key from the caller continues an earlier call, which may have been applied.
    const bool is_resumed = IsDated(own_key);
    bool may_be_applied = is_resumed;

    for (;;) {
        grpc::ClientContext context;
        context.set_deadline(Clock::now() + kAttemptTimeout);
        context.AddMetadata("idempotency-key", key);
        for (const auto &[name, value] : metadata)
            context.AddMetadata(name, value);

        Outcome outcome;
        outcome.key = key;
        outcome.status = (stub.*method)(&context, request, response);
        for (const auto &[name, value] : context.GetServerTrailingMetadata())
            outcome.trailers.emplace(std::string(name.begin(), name.end()),
                                     std::string(value.begin(), value.end()));

        // A node sends its time if the date of a key is wrong.
        if (outcome.trailers.count("lockstep-time") > 0)
            clock_offset = outcome.Milliseconds("lockstep-time") - Clock::now().time_since_epoch();

        bool is_final = false;
        outcome.fate = FateOfAttempt(outcome, &is_final);
        if (is_final)
            return outcome;

        // The key is too old because this host's clock is slow. If the cluster still has all keys
        // that it has applied since this call began, no copy was applied, and a new key is safe.
        const auto age = Clock::now() - began;
        const bool needs_new_key = own_key.empty() && !may_be_applied && age.count() >= 0 &&
                                   age < outcome.Milliseconds("lockstep-key-window-ms") / 2;
        if (needs_new_key) {
            key = GenerateKey();
            outcome.fate = Fate::kNotApplied;
        }

        // A rejection describes one attempt, and says nothing about earlier ones.
        if (outcome.fate == Fate::kUnknown)
            may_be_applied = true;

        // Under overload, wait longer each time, and spread the retries of different calls.
        const auto retry_after = outcome.Milliseconds("lockstep-retry-after-ms");
        auto pause = kRetryPause;
        if (retry_after.count() > 0) {
            backoff = std::max(retry_after, std::min(2 * backoff, kBackoffMax));
            pause = backoff + backoff * (std::random_device()() % 500) / 1000;
        }

        // Check the time again after the pause, in case this host was suspended.
        if ((outcome.IsTransient() || needs_new_key) && age + pause <= kRetryWindow) {
            std::this_thread::sleep_for(pause);
            if (Clock::now() - began <= kRetryWindow)
                continue;
        }
        if (may_be_applied)
            return AsUnknown(outcome, is_resumed);
        return own_key.empty() ? outcome : WithAdviceToKeepKey(outcome);
    }
}

} // namespace channel
