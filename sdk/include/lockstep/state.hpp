/* SPDX-License-Identifier: Apache-2.0 */
/* state.hpp - state.h and service.h for C++20: strings instead of struct lockstep_bytes, ranges, and protobuf messages.
 *
 *     int Deposit(lockstep::State state, const DepositRequest &request)
 *     {
 *         Account account = state.get<Account>(request.name()).value_or(Account());
 *         account.set_cents(account.cents() + request.cents());
 *         state.put(request.name(), account);
 *         return state.reply(account);
 *     }
 *
 * A value is a std::string_view, a std::string, or a protobuf message. This header neither includes nor links
 * protobuf. To use messages, include the NAME.pb.h that protoc has generated without the option LITE_RUNTIME.
 *
 * A message that could not be read again is never stored; see serialize(). A reply or an event fails only for invalid
 * UTF-8, because its other limits are those of the client.
 *
 * Every function copies its arguments, so you can pass temporaries. A std::string_view from lockstep, whether an
 * argument of your handler or a result, is valid until the handler returns, even if you overwrite or delete its key.
 * Never keep a view or a State for a later call; `lockstep machine test` detects the use of such a view. A std::string
 * or a message is your own copy.
 *
 * The limits and the rules for determinism are those of state.h. */
#ifndef LOCKSTEP_STATE_HPP
#define LOCKSTEP_STATE_HPP

#include <climits>
#include <concepts>
#include <exception>
#include <initializer_list>
#include <iterator>
#include <memory>
#include <optional>
#include <span>
#include <stdexcept>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>
#include <vector>
#include <version>

#ifdef __cpp_lib_format
#include <format>
#endif

#include "lockstep/readable.hpp"
#include "lockstep/service.h"

namespace google::protobuf
{
class Message;
class MessageLite;

namespace io
{
class ArrayOutputStream;
class CodedOutputStream;
} // namespace io
} // namespace google::protobuf

namespace lockstep
{

/* --- values --- */

/* A class that protoc has generated. */
template <class T>
concept Message = std::is_base_of_v<google::protobuf::MessageLite, T>;

/* Convert between the bytes of the C interface and a view. Neither function copies. */
inline std::string_view view(lockstep_bytes bytes)
{
    return {static_cast<const char *>(bytes.at), bytes.count};
}

inline lockstep_bytes bytes(std::string_view text)
{
    return {text.data(), text.size()};
}

namespace detail
{

template <Message M>
bool parse_into(M &message, std::string_view encoded)
{
    return encoded.size() <= INT_MAX && message.ParseFromArray(encoded.data(), static_cast<int>(encoded.size()));
}

/* Keeps a message between two uses, so that parsing reuses the memory of its strings and lists. Parsing also clears the
 * message, so no result depends on an earlier use. Hidden variables are never shared with another plugin. */
template <Message M>
class __attribute__((visibility("hidden"))) Spare
{
public:
    /* Return a message into which the caller will parse so many bytes. */
    static std::unique_ptr<M> take(size_t encoded_bytes)
    {
        parsed_bytes_ += encoded_bytes;
        if (!message_) return std::make_unique<M>();
        return std::move(message_);
    }

    static void give_back(std::unique_ptr<M> message)
    {
        if (kChecksIndexes && parsed_bytes_ <= kParsedBytesMax)
            message_ = std::move(message);
        else
            parsed_bytes_ = 0;
    }

private:
    /* A cleared list keeps its elements in memory. Without protobuf's check, a handler that indexes an empty list would
     * read what another client has sent. */
#ifdef NDEBUG
    static constexpr bool kChecksIndexes = false;
#else
    static constexpr bool kChecksIndexes = true;
#endif

    /* A message can grow with each use, and never shrinks. So it is freed once it has seen this much. */
    static constexpr size_t kParsedBytesMax = 16 << 10;

    static inline std::unique_ptr<M> message_;
    static inline size_t parsed_bytes_ = 0;
};

/* A generated class, which is final, looks its reflection up on each call. That costs as much as parsing a field. */
template <Message M>
__attribute__((visibility("hidden"))) auto *reflection_of(const M &message)
{
    if constexpr (std::is_final_v<M>) {
        static const auto *const reflection = message.GetReflection();
        return reflection;
    } else {
        return message.GetReflection();
    }
}

/* Return the full name of a field that has the wrong wire type, or "". protobuf treats such a field as unknown, so the
 * bytes of another message type often parse without an error. Truly unknown fields and enum values are fine: a later
 * version may have written them. */
template <Message M>
std::string_view find_mistyped_field(const M &message)
{
    const auto &unknown = reflection_of(message)->GetUnknownFields(message);

    for (int i = 0; i < unknown.field_count(); i++) {
        const auto *field = message.GetDescriptor()->FindFieldByNumber(unknown.field(i).number());
        if (field != nullptr && field->enum_type() == nullptr) return field->full_name();
    }
    return {};
}

/* A serialized message with its map fields in key order, whether or not it can be read. A small one needs no heap. */
class Encoded
{
public:
    template <Message M, class Sink = google::protobuf::io::ArrayOutputStream,
              class Encoder = google::protobuf::io::CodedOutputStream>
    explicit Encoded(const M &message)
    {
        const size_t size = message.ByteSizeLong();
        if (size > INT_MAX - kMarginBytes || !message.IsInitialized())
            throw Error(LOCKSTEP_FAULTED,
                        std::string(message.GetTypeName()) + " lacks a required field, or is too large");

        const size_t capacity = size + kMarginBytes;
        if (capacity > sizeof small_) large_.reset(new char[capacity]);
        char *const to = large_ ? large_.get() : small_;
        view_ = {to, size};

        Sink sink(to, static_cast<int>(capacity));
        Encoder encoder(&sink);
        encoder.SetSerializationDeterministic(true);
        message.SerializeWithCachedSizes(&encoder);
    }

    Encoded(const Encoded &) = delete;

    operator std::string_view() const { return view_; }

private:
    /* protobuf writes the last 16 bytes of a buffer through a copy. */
    static constexpr size_t kMarginBytes = 17;

    std::string_view view_;
    std::unique_ptr<char[]> large_;
    char small_[512];
};

template <Message M>
[[noreturn]] void throw_unreadable(const M &message, std::string_view field, std::string_view cause)
{
    const std::string subject = field.empty() ? "it " : "the field " + std::string(field) + " ";
    throw Error(LOCKSTEP_FAULTED,
                "cannot encode a " + std::string(message.GetTypeName()) + ": " + subject + std::string(cause));
}

/* Let the parser decide a suspicion, and throw if it rejects the encoding. */
template <Message M>
void require_parsable(const M &message, std::string_view encoded, const Suspicion &suspicion)
{
    const std::unique_ptr<M> copy(static_cast<M *>(message.New()));
    if (parse_into(*copy, encoded)) return;

    if (suspicion.cause == Suspicion::kInvalidText) throw_unreadable(message, suspicion.field, "has invalid UTF-8");
    if (suspicion.cause == Suspicion::kTooDeep)
        throw_unreadable(message, suspicion.field, "is nested more than 100 levels deep");
    throw_unreadable(message, "", "has invalid UTF-8, or is nested more than 100 levels deep");
}

/* A message of the option LITE_RUNTIME has no descriptor. */
template <class M>
concept Reflective = std::is_base_of_v<google::protobuf::Message, M>;

/* Whether a view of a T refers to bytes that are destroyed with it. table.hpp adds Key. */
template <class T>
inline constexpr bool kOwnsBytes = std::is_base_of_v<std::string, T>;

/* Whether a forwarded argument is a temporary that owns its bytes. Copy it instead of moving from it: it may be a
 * variable in std::move(), of which another argument is a view. */
template <class Text>
concept OwningTemporary = kOwnsBytes<std::remove_const_t<Text>>;

/* An encoding that can be read again; see serialize(). */
class EncodedForStorage : public Encoded
{
public:
    template <Message M>
    explicit EncodedForStorage(const M &message) : Encoded(message)
    {
        Suspicion suspicion = {Suspicion::kUnchecked};

        if constexpr (Reflective<M>) {
            const std::string_view mistyped = find_mistyped_field(message);
            if (!mistyped.empty()) throw_unreadable(message, mistyped, "has a value of another type");
            if (is_harmless(*this, 0)) return;

            suspicion = inspect(message.GetDescriptor(), *this);
        }

        if (suspicion.cause != Suspicion::kNone) require_parsable(message, *this, suspicion);
    }
};

/* The encoding of a reply or an event. */
class EncodedForClient : public Encoded
{
public:
    template <Message M>
    explicit EncodedForClient(const M &message) : Encoded(message)
    {
        if constexpr (Reflective<M>) {
            if (is_ascii(*this)) return;

            const Suspicion suspicion = inspect(message.GetDescriptor(), *this);
            if (suspicion.cause == Suspicion::kInvalidText) require_parsable(message, *this, suspicion);
        }
    }
};

struct EncodedDetail {
    std::string type, message;
};

/* This does not check the message, because an exception would crash a plain state machine. */
template <Message M>
EncodedDetail encode_detail(const M &message)
{
    return {std::string(message.GetTypeName()), std::string(Encoded(message))};
}

inline std::string encode_rejection(std::string_view why, std::initializer_list<EncodedDetail> encoded)
{
    const std::string text(why);
    std::vector<lockstep_detail> details;
    for (const EncodedDetail &detail : encoded)
        details.push_back({detail.type.c_str(), {detail.message.data(), detail.message.size()}});

    std::string rejection(lockstep_rejection_write(nullptr, text.c_str(), details.data(), details.size()), '\0');
    lockstep_rejection_write(rejection.data(), text.c_str(), details.data(), details.size());
    return rejection;
}

} // namespace detail

/* Parse a message. Returns nullopt if the bytes are malformed. */
template <Message M>
std::optional<M> parse(std::string_view encoded)
{
    std::optional<M> message(std::in_place);
    if (!detail::parse_into(*message, encoded)) message.reset();
    return message;
}

/* An Error with details, which are messages such as google::rpc::ErrorInfo. struct lockstep_detail describes them.
 *     throw lockstep::rejection(LOCKSTEP_GRPC_NOT_FOUND, "no such order", info); */
template <Message... Details>
Error rejection(int code, std::string_view why, const Details &...details)
{
    Error error(code, std::string(why));
    error.with_details = detail::encode_rejection(
        why,
        {detail::EncodedDetail{std::string(details.GetTypeName()), std::string(detail::EncodedForClient(details))}...});
    return error;
}

/* Serialize a message with its map fields in key order, which SerializeAsString() does not do. Equal messages then
 * have equal bytes on all replicas, as long as those have the same release of protobuf.
 *
 * If the result could not be read again, this throws an Error with LOCKSTEP_FAULTED that names the field. That is the
 * case if a string has invalid UTF-8, messages are nested more than 100 levels deep, a required field is missing, or
 * the message was parsed from bytes in which one of its fields had another type. */
template <Message M>
std::string serialize(const M &message)
{
    return std::string(detail::EncodedForStorage(message));
}

/* Use this instead of Any::PackFrom(), which writes the entries of a map in a different order on each replica:
 *     lockstep::pack(task, operation.mutable_response()); */
template <Message M, Message Any>
void pack(const M &message, Any *any)
{
    any->set_type_url("type.googleapis.com/" + std::string(message.GetTypeName()));
    any->set_value(serialize(message));
}

/* An argument that takes any value. It refers to the caller's string, or holds a copy of a temporary string or
 * the serialized message. */
class Value
{
public:
    template <std::convertible_to<std::string_view> Text>
    Value(const Text &text) : view_(text)
    {
    }

    template <detail::OwningTemporary Text>
    Value(Text &&text) : encoded_(std::string_view(text)), view_(encoded_)
    {
    }

    template <Message M>
    Value(const M &message) : encoded_(serialize(message)), view_(encoded_)
    {
    }

    Value(const Value &) = delete;

    lockstep_bytes bytes() const { return lockstep::bytes(view_); }

private:
    std::string encoded_;
    std::string_view view_;
};

namespace detail
{

/* Parse bytes that the state machine itself has written. `what` and `key` name them in the error. */
template <Message M>
void load_into(M &message, lockstep_bytes stored, const char *what, std::string_view key)
{
    if (parse_into(message, view(stored)) && find_mistyped_field(message).empty()) return;

    std::string why = what;
    for (const char letter : key) why += letter >= ' ' && letter <= '~' ? letter : '?';
    throw Error(LOCKSTEP_FAULTED, why + " is not a valid " + std::string(message.GetTypeName()));
}

/* These convert such bytes to any value. A message is parsed in the caller's variable, because moving it is slow. */
template <class T>
T load(lockstep_bytes stored, const char *, std::string_view)
{
    return T(view(stored));
}

template <Message M>
M load(lockstep_bytes stored, const char *what, std::string_view key)
{
    M message;
    load_into(message, stored, what, key);
    return message;
}

template <class T>
std::optional<T> load_optional(lockstep_bytes stored, const char *, std::string_view)
{
    return T(view(stored));
}

template <Message M>
std::optional<M> load_optional(lockstep_bytes stored, const char *what, std::string_view key)
{
    std::optional<M> message(std::in_place);
    load_into(*message, stored, what, key);
    return message;
}

} // namespace detail

/* --- ranges --- */

/* A member of a range: a std::string_view that is also safe to make of a temporary std::string or Key. It then views a
 * copy, which it shares with the Bounds that are copied from it. Anything else is viewed in place. */
class Bound : public std::string_view
{
public:
    using std::string_view::string_view;

    constexpr Bound() = default;
    constexpr Bound(const Bound &) = default;

    template <std::convertible_to<std::string_view> Text>
    constexpr Bound(const Text &text) : std::string_view(text)
    {
    }

    template <detail::OwningTemporary Text>
    Bound(Text &&text) : copies_{std::make_shared<const std::string>(std::string_view(text))}
    {
        std::string_view::operator=(*copies_.back());
    }

    constexpr Bound &operator=(const Bound &other)
    {
        std::string_view::operator=(other);

        /* A plain view may be a part of the latest copy, as in bound = bound.substr(1). */
        if (other.copies_.empty()) return *this;

        if (copies_.size() < 2)
            copies_.push_back(other.copies_.back());
        else
            copies_.back() = other.copies_.back();
        return *this;
    }

private:
    /* The first copy and the latest one. The first is never replaced, so a view of it is valid for at least as long as
     * the temporary, even after an assignment. Unlike a shared_ptr, an empty vector is allowed in a constant. */
    std::vector<std::shared_ptr<const std::string>> copies_;
};

/* The keys that begin with `prefix` and lie in from <= key < to. An empty member sets no limit. */
struct Keys {
    Bound prefix = {}, from = {}, to = {};
    Bound after = {};     /* continue after this key, such as the last key of the previous page */
    bool reverse = false; /* go from the last key to the first */
};

namespace detail
{

/* A copy of Keys. Temporaries in the head of a `for` loop are destroyed before its body runs. */
struct OwnedKeys {
    std::string prefix, from, to, after;
    bool reverse;
};

} // namespace detail

/* The result of State::scan(), for a `for` loop or std::views. The loop may put and delete. In a query that lockstep
 * interrupts, the loop ends early; see lockstep_should_return(). An iterator may outlive its Scan. */
template <class T>
class Scan
{
public:
    struct Pair {
        std::string_view key;
        T value;
    };

    class Iterator
    {
    public:
        using value_type = Pair;
        using difference_type = std::ptrdiff_t;

        Iterator(lockstep_state *state, const detail::OwnedKeys &keys) : state_(state), keys_(keys)
        {
            range_.key = bytes(keys_.after);
            ++*this;
        }

        Pair operator*() const
        {
            const std::string_view key = view(range_.key);
            return {key, detail::load<T>(range_.value, "the value of ", key)};
        }

        Iterator &operator++()
        {
            /* The strings move with the iterator, so their addresses cannot be kept. */
            range_ = {bytes(keys_.prefix), bytes(keys_.from), bytes(keys_.to), keys_.reverse, range_.key, range_.value};
            has_pair_ = lockstep_next(state_, &range_);
            return *this;
        }

        void operator++(int) { ++*this; }
        bool operator==(std::default_sentinel_t) const { return !has_pair_; }

    private:
        lockstep_state *state_;
        detail::OwnedKeys keys_;
        lockstep_range range_ = {};
        bool has_pair_ = false;
    };

    Scan(lockstep_state *state, const Keys &keys)
        : state_(state), keys_{std::string(keys.prefix), std::string(keys.from), std::string(keys.to),
                               std::string(keys.after), keys.reverse}
    {
    }

    Iterator begin() const { return {state_, keys_}; }
    std::default_sentinel_t end() const { return {}; }

private:
    lockstep_state *state_;
    detail::OwnedKeys keys_;
};

/* --- managed state machines --- */

namespace detail
{

/* End a call beyond its budget, whose recorded reason overrides this one, or a query that nobody waits for. */
inline void unwind_if_over_budget(const lockstep_state *state)
{
    if (state->must_return && std::uncaught_exceptions() == 0)
        throw Error(LOCKSTEP_GRPC_ABORTED, "the call has exceeded its budget");
}

/* Return the result of an access, unless it may be false because of the budget. */
template <class Result>
Result within_budget(const lockstep_state *state, Result result)
{
    unwind_if_over_budget(state);
    return result;
}

} // namespace detail

/* The first argument of a handler. Pass it by value. It converts to the pointer that the functions of state.h take. */
class State
{
public:
    State(lockstep_state *state) : state_(state) {}
    operator lockstep_state *() const { return state_; }

    /* The log time, in ns since 1970, and the name in the client's certificate. */
    uint64_t time_ns() const { return state_->command->time_ns; }
    std::string_view client() const { return state_->command->client; }

    /* Return an id that no other call gets, and that is greater than all earlier ones; see lockstep_new_id(). Use it to
     * name a row or a timer: std::to_string(state.new_id()). Not allowed in a query. */
    uint64_t new_id() const { return lockstep_new_id(state_); }

    /* Raise this call's budget of accesses to the state, and lift its CPU limit; see lockstep_allow(). */
    void allow(uint64_t budget) const { lockstep_allow(state_, budget); }

    /* Look up a key. If T is a message and the value is not one, this throws an Error that names the key and the type.
     * The call is then rolled back, and rejected with LOCKSTEP_FAULTED. */
    template <class T = std::string_view>
    std::optional<T> get(std::string_view key) const
    {
        lockstep_bytes value;
        if (!detail::within_budget(state_, lockstep_get(state_, bytes(key), &value))) return std::nullopt;
        return detail::load_optional<T>(value, "the value of ", key);
    }

    bool contains(std::string_view key) const
    {
        return detail::within_budget(state_, lockstep_get(state_, bytes(key), nullptr));
    }

    void put(std::string_view key, const Value &value) const
    {
        lockstep_put(state_, bytes(key), value.bytes());
        detail::unwind_if_over_budget(state_);
    }

    /* Delete a key, and return whether it existed. */
    bool erase(std::string_view key) const
    {
        return detail::within_budget(state_, lockstep_delete(state_, bytes(key)));
    }

    /* Name the keys that you will probably use next, as with lockstep_prefetch_keys(). This only affects speed. */
    void prefetch(std::span<const std::string_view> keys) const
    {
        lockstep_bytes names[LOCKSTEP_PREFETCH_KEYS_MAX] = {};
        size_t count = 0;
        for (; count < keys.size() && count < std::size(names); count++) names[count] = bytes(keys[count]);
        lockstep_prefetch_keys(state_, names, count);
    }

    void prefetch(std::initializer_list<std::string_view> keys) const { prefetch(std::span(keys)); }

    /* Visit pairs in the order of their keys. The values are converted as by get():
     *     for (const auto &[key, bid] : state.scan<Bid>({.prefix = "bid/", .reverse = true})) ... */
    template <class T = std::string_view>
    Scan<T> scan(const Keys &keys = {}) const
    {
        return {state_, keys};
    }

    /* Count keys without visiting them. */
    uint64_t count(const Keys &keys = {}) const
    {
        const lockstep_range range = {bytes(keys.prefix), bytes(keys.from), bytes(keys.to), keys.reverse,
                                      bytes(keys.after)};
        return detail::within_budget(state_, lockstep_count(state_, &range));
    }

    /* Append to the reply, and return 0: return state.reply(response); */
    int reply(const Value &value) const { return lockstep_reply(state_, value.bytes()); }

    template <Message M>
    int reply(const M &message) const
    {
        return reply(std::string_view(detail::EncodedForClient(message)));
    }

    /* Replace the reply by a reason, and return the code. In a method of a service, the code is a gRPC status. */
    int reject(int code, std::string_view why) const
    {
        state_->calls->reject(state_, bytes(why));
        return code;
    }

    /* The same with details, as in lockstep::rejection(). Outside a method, they are left out. */
    template <Message First, Message... Others>
    int reject(int code, std::string_view why, const First &first, const Others &...others) const
    {
        if (state_->command->kind != LOCKSTEP_CALL) return reject(code, why);
        return reject(code, rejection(code, why, first, others...).with_details);
    }

    /* Emit an event for watchers and streams. */
    void emit(std::string_view name, const Value &data = "") const { lockstep_emit(state_, bytes(name), data.bytes()); }

    template <Message M>
    void emit(std::string_view name, const M &message) const
    {
        emit(name, std::string_view(detail::EncodedForClient(message)));
    }

    /* Set or replace a timer. on_timer() gets the name and the data at this log time or later. */
    void set_timer(std::string_view name, uint64_t due_ns, const Value &data = "") const
    {
        lockstep_timer_set(state_, bytes(name), due_ns, data.bytes());
        detail::unwind_if_over_budget(state_);
    }

    /* Cancel a timer, and return whether it existed. */
    bool cancel_timer(std::string_view name) const { return lockstep_timer_cancel(state_, bytes(name)); }

    /* Queue a job for a worker, and return its id. */
    std::string_view add_job(const char *queue, const Value &request) const
    {
        return lockstep_job(state_, queue, request.bytes());
    }

    /* In a stream: whether this step has a new message of the client. Otherwise the request is empty. */
    bool has_request() const { return state_->call->has_request; }

    /* In a stream: the cursor that the previous step has left. A step with a request, such as the first, gets nullopt
     * instead of an empty cursor. */
    template <class T = std::string_view>
    std::optional<T> cursor() const
    {
        if (has_request() && state_->call->cursor.count == 0) return std::nullopt;
        return detail::load<T>(state_->call->cursor, "the cursor", "");
    }

    /* In a stream: send one response. */
    void send(const Value &response) const
    {
        reply(response);
        lockstep_send(state_);
    }

    template <Message M>
    void send(const M &response) const
    {
        send(std::string_view(detail::EncodedForClient(response)));
    }

    /* In a stream: ask for another step after an event whose name begins with the prefix. Returns 0. */
    int wait(const Value &next_cursor, std::string_view prefix) const
    {
        return lockstep_wait(state_, next_cursor.bytes(), bytes(prefix));
    }

    /* In a stream: ask for another step immediately, as lockstep_continue() does. Returns 0. */
    int resume(const Value &next_cursor) const { return lockstep_continue(state_, next_cursor.bytes()); }

private:
    lockstep_state *state_;
};

namespace detail
{

/* Convert an argument of the C interface for a parameter of the type T. */
template <class T, class Argument>
T convert(lockstep_state *state, Argument argument)
{
    if constexpr (Message<T>) {
        /* A resumed stream has no request, and no bytes are not a valid message if its type has required fields. */
        if (state->call != nullptr && !state->call->has_request) return T();
        if (std::optional<T> message = parse<T>(view(argument))) return std::move(*message);

        if (state->command->kind == LOCKSTEP_CALL)
            throw Error(LOCKSTEP_GRPC_INVALID_ARGUMENT, "the request is malformed");
        throw Error(LOCKSTEP_MALFORMED, "the argument is not a valid " + std::string(T().GetTypeName()));
    } else if constexpr (std::is_same_v<Argument, lockstep_bytes>) {
        return T(view(argument));
    } else {
        return argument;
    }
}

template <class... Parameters, class... Arguments>
int call(int (*function)(State, Parameters...), lockstep_state *state, Arguments... arguments)
{
    static_assert(sizeof...(Parameters) == sizeof...(Arguments),
                  "a handler needs the same number of parameters as its member of lockstep_managed or lockstep_method");
    return function(state, convert<std::remove_cvref_t<Parameters>>(state, arguments)...);
}

/* The usual method only reads its request, so that can be reused. convert() deals with a missing or malformed one. */
template <Message M>
int call(int (*function)(State, const M &), lockstep_state *state, lockstep_bytes argument)
{
    std::unique_ptr<M> request = Spare<M>::take(argument.count);
    const bool has_request = state->call == nullptr || state->call->has_request;
    if (!has_request || !parse_into(*request, view(argument))) return function(state, convert<M>(state, argument));

    const int result = function(state, *request);
    Spare<M>::give_back(std::move(request));
    return result;
}

} // namespace detail

/* Adapt a function for LOCKSTEP_MANAGED or a table of methods: .on_timer = lockstep::handler<OnTimer>
 * The function returns int, and takes a State. Where the C interface has bytes, it takes any value. A malformed message
 * is rejected before the function runs. To reject the call from a nested function, throw lockstep::Error(code, why). */
template <auto function, class... Arguments>
int handler(lockstep_state *state, Arguments... arguments)
{
    return detail::call(function, state, arguments...);
}

/* The rows of a service's methods: lockstep::command<Deposit>("/bank.v1.Bank/Deposit") */
template <auto function>
constexpr lockstep_method command(const char *path)
{
    return {.path = path, .kind = LOCKSTEP_METHOD_COMMAND, .handler = handler<function>};
}

template <auto function>
constexpr lockstep_method query(const char *path)
{
    return {.path = path, .kind = LOCKSTEP_METHOD_QUERY, .handler = handler<function>};
}

/* --- plain state machines --- */

/* Parse the request of a command, or of a query's step. Returns nullopt if it is malformed. */
template <Message M>
std::optional<M> parse(const lockstep_command &from)
{
    return parse<M>(view({from.payload, from.payload_bytes}));
}

template <Message M>
std::optional<M> parse(const lockstep_call &from)
{
    return parse<M>(view(from.request));
}

/* Answer a command in apply(), or a query in serve(). */
inline void reply(lockstep_replies *replies, const Value &response)
{
    replies->answer(replies, LOCKSTEP_OK, 0, response.bytes().at, response.bytes().count);
}

inline void reply(lockstep_call *call, const Value &response)
{
    call->write(call, response.bytes().at, response.bytes().count);
}

/* These do not check the message, because an exception would crash a plain state machine. */
template <Message M>
void reply(lockstep_replies *replies, const M &response)
{
    reply(replies, std::string_view(detail::Encoded(response)));
}

template <Message M>
void reply(lockstep_call *call, const M &response)
{
    reply(call, std::string_view(detail::Encoded(response)));
}

/* Reject a command in apply(). lockstep does not roll back a plain state machine. */
inline void reject(lockstep_replies *replies, int code, std::string_view why)
{
    replies->answer(replies, LOCKSTEP_REJECT, code, why.data(), why.size());
}

/* Reject a method's command in apply(), or a query in serve(), with details as in lockstep::rejection(). */
template <Message First, Message... Others>
void reject(lockstep_replies *replies, int code, std::string_view why, const First &first, const Others &...others)
{
    reject(replies, code,
           detail::encode_rejection(why, {detail::encode_detail(first), detail::encode_detail(others)...}));
}

template <Message... Details>
void reject(lockstep_call *call, int code, std::string_view why, const Details &...details)
{
    const std::string encoded = detail::encode_rejection(why, {detail::encode_detail(details)...});
    if (LOCKSTEP_HAS(call, reject))
        call->reject(call, code, bytes(encoded));
    else
        call->fail(call, code, encoded.c_str());
}

} // namespace lockstep

/* A Bound is formatted and hashed as the view that it is. */
#ifdef __cpp_lib_format
template <>
struct std::formatter<lockstep::Bound> : std::formatter<std::string_view> {
};
#endif

template <>
struct std::hash<lockstep::Bound> : std::hash<std::string_view> {
};

#endif
