/* SPDX-License-Identifier: Apache-2.0 */
/* table.hpp - table.h for C++20: tables of protobuf messages, with indexes. docs/tables.md is the guide.
 *
 *     constexpr Index<Order> kByCustomer("customer", [](const Order &order) { return Key(order.customer()); });
 *     constexpr Table<Order> kOrders("order", kByCustomer);
 *     constexpr Schema kSchema(kOrders);
 *
 *     kOrders.put(state, order.id(), order);
 *     auto page = kOrders.page(state, kByCustomer, Key(request.customer()), request.page_token(), 100);
 *
 *     LOCKSTEP_MANAGED("shop", "1", .service = &kService, .schema = &kSchema);
 *
 * If a write or a scan fails, it throws, and the call is rejected as table.h describes, even if you catch the exception. */
#ifndef LOCKSTEP_TABLE_HPP
#define LOCKSTEP_TABLE_HPP

#include <memory>
#include <tuple>
#include <vector>

#include "lockstep/state.hpp"
#include "lockstep/table.h"

namespace lockstep
{

/* --- keys --- */

/* A part of a key. */
template <class T>
concept KeyPart = std::convertible_to<const T &, std::string_view> || std::integral<T> || std::is_enum_v<T>;

/* A tuple of strings, integers and enums, ordered by its parts: Key(order.customer(), order.time()). A string may
 * contain any bytes. A Key also serves as a composite id. */
class Key
{
public:
    Key() = default;

    template <KeyPart... Parts>
    explicit Key(const Parts &...parts) : encoded_((size_t{0} + ... + count_bytes(parts)), '\0')
    {
        [[maybe_unused]] auto *to = reinterpret_cast<uint8_t *>(encoded_.data());
        ((to = encode(to, parts)), ...);
    }

    operator std::string_view() const { return encoded_; }
    bool operator==(const Key &) const = default;

    /* Return the parts of a key or a composite id, each as a std::string, an integer or an enum. A last part of the type
     * Key takes the rest. If the parts do not match these types, this throws an Error with LOCKSTEP_FAULTED.
     *     const auto [order, number] = Key::decode<std::string, int>(id); */
    template <class... Parts>
    static std::tuple<Parts...> decode(std::string_view encoded)
    {
        std::tuple<Parts...> parts{take<Parts>(encoded)...};
        expect_match(encoded.empty());
        return parts;
    }

private:
    static void expect_match(bool matches)
    {
        if (!matches)
            throw Error(LOCKSTEP_FAULTED, "the parts of a key do not match the types that it is decoded into");
    }

    template <class Part>
    static Part take(std::string_view &rest)
    {
        if constexpr (std::is_same_v<Part, Key>) {
            Key tail;
            tail.encoded_ = std::exchange(rest, {});
            return tail;
        } else if constexpr (std::is_enum_v<Part>) {
            return static_cast<Part>(take_number<std::underlying_type_t<Part>>(rest));
        } else if constexpr (std::integral<Part>) {
            return take_number<Part>(rest);
        } else {
            static_assert(std::is_same_v<Part, std::string>, "a part is a std::string, an integer, an enum or a Key");
            return take_text(rest);
        }
    }

    /* The reverse of lockstep_key_encode_text(). */
    static std::string take_text(std::string_view &rest)
    {
        const size_t end = rest.find('\0');
        expect_match(rest.starts_with('s') && end != std::string_view::npos);

        std::string text;
        for (size_t i = 1; i < end; i++) {
            const bool is_escaped = rest[i] == 1;
            if (is_escaped) i++;
            expect_match(!is_escaped || rest[i] == 1 || rest[i] == 2);
            text += is_escaped ? static_cast<char>(rest[i] - 1) : rest[i];
        }

        rest.remove_prefix(end + 1);
        return text;
    }

    template <std::integral Number>
    static Number take_number(std::string_view &rest)
    {
        const std::string_view part = rest.substr(0, LOCKSTEP_KEY_NUMBER_BYTES);
        expect_match(part.size() == LOCKSTEP_KEY_NUMBER_BYTES);

        uint64_t bits = 0;
        for (const char byte : part.substr(1)) bits = bits << 8 | static_cast<uint8_t>(byte);

        /* A string, or a number that does not fit the type, has another encoding than the result. */
        const auto number = static_cast<Number>(bits);
        expect_match(Key(number).encoded_ == part);

        rest.remove_prefix(part.size());
        return number;
    }

    template <KeyPart Part>
    static size_t count_bytes(const Part &part)
    {
        if constexpr (std::is_same_v<Part, Key>) {
            return part.encoded_.size();
        } else if constexpr (std::is_enum_v<Part> || std::integral<Part>) {
            return LOCKSTEP_KEY_NUMBER_BYTES;
        } else {
            const std::string_view text = part;
            size_t escapes = 0;
            for (const char byte : text) escapes += byte == 0 || byte == 1 ? 1 : 0;
            return text.size() + escapes + 2;
        }
    }

    /* Write count_bytes() bytes, and return their end. */
    template <KeyPart Part>
    static uint8_t *encode(uint8_t *to, const Part &part)
    {
        if constexpr (std::is_same_v<Part, Key>) {
            return to + part.encoded_.copy(reinterpret_cast<char *>(to), part.encoded_.size());
        } else if constexpr (std::is_enum_v<Part>) {
            return encode(to, static_cast<std::underlying_type_t<Part>>(part));
        } else if constexpr (std::integral<Part>) {
            /* NOLINTNEXTLINE(bugprone-signed-char-misuse): an int8_t is a number, and must keep its sign */
            const auto bits = static_cast<uint64_t>(part);
            return lockstep_key_encode_number(to, std::is_signed_v<Part> && static_cast<int64_t>(bits) < 0, bits);
        } else {
            return lockstep_key_encode_text(to, bytes(part));
        }
    }

    std::string encoded_;
};

/* The rows whose key begins with `prefix` and lies in from <= key < to. An empty member sets no limit. */
template <class K>
struct Range {
    K prefix = {}, from = {}, to = {};
    bool reverse = false; /* go from the last key to the first */
};

template <>
struct Range<std::string_view> {
    Bound prefix = {}, from = {}, to = {};
    bool reverse = false;
};

using KeyRange = Range<Key>;             /* of an index */
using IdRange = Range<std::string_view>; /* of a table's ids */

namespace detail
{

template <>
inline constexpr bool kOwnsBytes<Key> = true;

/* The engine has already recorded why the call fails, which overrides this code. */
inline void require(bool has_succeeded)
{
    if (!has_succeeded) throw Error(LOCKSTEP_GRPC_ABORTED, "a table operation has failed");
}

template <class T, class First, class Second>
concept OneOf = std::same_as<T, First> || std::same_as<T, Second>;

/* An int if any of the forwarded arguments is a temporary of a class that is derived from Spec. */
template <class Spec, class... Arguments>
using IfAnyTemporary = std::enable_if_t<(std::is_base_of_v<Spec, Arguments> || ...), int>;

inline void add_keys(lockstep_index_keys *keys, const Key &key)
{
    lockstep_index_add(keys, bytes(key));
}

inline void add_keys(lockstep_index_keys *keys, const std::optional<Key> &key)
{
    if (key) add_keys(keys, *key);
}

inline void add_keys(lockstep_index_keys *keys, const std::vector<Key> &list)
{
    for (const Key &key : list) add_keys(keys, key);
}

} // namespace detail

/* --- declaring indexes --- */

/* The last argument of an Index in which no two rows may have the same key. */
enum Uniqueness { kNotUnique, kUnique };

/* An index is a lambda without captures that takes a row. It returns a Key, a std::optional<Key> to leave rows out, or
 * a std::vector<Key>. The result must depend only on the row. Use a new name whenever the function changes. */
template <Message Row>
struct Index : lockstep_index_spec {
    template <std::invocable<const Row &> Function>
    constexpr Index(const char *its_name, Function, Uniqueness uniqueness = kNotUnique)
        : lockstep_index_spec{its_name, run<Function>, uniqueness == kUnique}
    {
    }

private:
    /* A row on which the function throws must remain deletable, so the engine decides what a failure means. */
    template <class Function>
    static bool run(lockstep_index_keys *result, const void *row)
    {
        static_assert(std::is_empty_v<Function>, "an index needs a lambda without captures");
        try {
            detail::add_keys(result, Function()(*static_cast<const Row *>(row)));
            return true;
        } catch (const std::bad_alloc &) {
            throw;
        } catch (const std::exception &error) {
            const std::string line = std::string("the index ") + result->index->name + " throws: " + error.what();
            result->host->log(result->host->context, line.c_str());
            return false;
        }
    }
};

/* --- results --- */

/* The result of Table::scan(), for a `for` loop or std::views. The loop may write. It finds no row that the call has
 * created since scan(), and no row again because the call has moved it. In a query that lockstep interrupts, it ends
 * early; see lockstep_should_return(). */
template <Message Row>
class Rows
{
public:
    struct Pair {
        std::string_view id;
        Row row;
    };

    class Iterator
    {
    public:
        using value_type = Pair;
        using difference_type = std::ptrdiff_t;

        Iterator(lockstep_state *state, const lockstep_scan &scan) : state_(state), scan_(scan) { ++*this; }

        Pair operator*() const { return {view(scan_.id), detail::load<Row>(scan_.row, "the row ", view(scan_.id))}; }

        Iterator &operator++()
        {
            has_row_ = lockstep_scan_next(state_, &scan_);
            return *this;
        }

        void operator++(int) { ++*this; }
        bool operator==(std::default_sentinel_t) const { return !has_row_; }

    private:
        lockstep_state *state_;
        lockstep_scan scan_;
        bool has_row_ = false;
    };

    Rows(lockstep_state *state, const lockstep_scan &scan) : state_(state), scan_(scan) {}

    Iterator begin() const { return {state_, scan_}; }
    std::default_sentinel_t end() const { return {}; }

private:
    lockstep_state *state_;
    lockstep_scan scan_;
};

/* The result of Table::page(). */
template <class Item>
struct Page {
    std::vector<Item> rows;
    std::string next_page_token; /* empty on the last page */
};

/* With page<kWithIds>(), each of the rows is a pair of `id` and `row`, as in a scan. */
enum PageItems { kRowsOnly, kWithIds };

/* --- tables --- */

/* An argument of a Table that emits each put and deletion as an event; see emits_changes in table.h. */
enum Feed { kEmitChanges };

/* A table of messages, which are stored under the keys NAME/ID. */
template <Message Row>
class Table : public lockstep_table_spec
{
public:
    using Pair = typename Rows<Row>::Pair;

    template <PageItems items>
    using PageOf = Page<std::conditional_t<items == kWithIds, Pair, Row>>;

    /* The name is followed by the indexes, and perhaps by kEmitChanges. */
    template <detail::OneOf<Index<Row>, Feed>... Parts>
    constexpr explicit Table(const char *its_name, const Parts &...parts)
        : lockstep_table_spec{its_name, nullptr, decode_row, release_row, {}, find_row_type}
    {
        static_assert((0 + ... + std::same_as<Parts, Index<Row>>) <= LOCKSTEP_INDEXES_MAX, "too many indexes");

        [[maybe_unused]] size_t index_count = 0;
        (declare(parts, index_count), ...);
    }

    /* A table refers to its indexes, so declare each as a constant of its own. */
    template <class... Indexes, detail::IfAnyTemporary<lockstep_index_spec, Indexes...> = 0>
    explicit Table(const char *its_name, Indexes &&...temporary_indexes) = delete;

    /* Look up a row. A value that is not a valid Row is an error, as in State::get(). */
    std::optional<Row> get(State state, std::string_view id) const
    {
        lockstep_bytes row;
        if (!detail::within_budget(state, lockstep_table_get(state, this, bytes(id), &row))) return std::nullopt;
        return detail::load_optional<Row>(row, "the row ", id);
    }

    /* Look up a row, and reject the call with NOT_FOUND if it does not exist. */
    Row require(State state, std::string_view id) const
    {
        lockstep_bytes row;
        if (!detail::within_budget(state, lockstep_table_get(state, this, bytes(id), &row)))
            throw Error(LOCKSTEP_GRPC_NOT_FOUND, std::string("the table ") + name + " has no row with this id");
        return detail::load<Row>(row, "the row ", id);
    }

    bool contains(State state, std::string_view id) const
    {
        return detail::within_budget(state, lockstep_table_get(state, this, bytes(id), nullptr));
    }

    /* Insert or replace a row, and update its indexes. A row that could not be read again fails the call; see
     * serialize(). */
    void put(State state, std::string_view id, const Row &row) const
    {
        detail::require(lockstep_table_put(state, this, bytes(id), bytes(serialize_row(state, row)), &row));
    }

    /* Read a row as require() does, change it, store it, and return the result:
     *     kOrders.update(state, id, [](Order &order) { order.set_status(Order::PAID); }); */
    template <std::invocable<Row &> Change>
    Row update(State state, std::string_view id, Change change) const
    {
        static_assert(!std::invocable<Change, Row>, "the function must take a reference to the row, and no copy");
        static_assert(std::is_void_v<std::invoke_result_t<Change, Row &>>,
                      "the function must return nothing; to reject the call, throw lockstep::Error");

        Row row = require(state, id);
        change(row);
        put(state, id, row);
        return row;
    }

    /* Delete a row, and return whether it existed. */
    bool erase(State state, std::string_view id) const
    {
        return detail::within_budget(state, lockstep_table_delete(state, this, bytes(id)));
    }

    /* Whether an index is built, and so can be read. */
    bool is_ready(State state, const Index<Row> &index) const { return lockstep_index_is_ready(state, this, &index); }

    /* Return the first row whose key begins with these parts, such as the only one in a unique index. A key without
     * parts finds nothing. */
    std::optional<Row> find(State state, const Index<Row> &index, const Key &key) const
    {
        if (key == Key()) return std::nullopt;

        std::optional<Pair> found = first(state, index, key);
        if (!found) return std::nullopt;
        return std::move(found->row);
    }

    /* Visit rows in the order of their ids, or of an index:
     *     for (const auto &[id, order] : kOrders.scan(state, kByCustomer, Key("ada"))) ... */
    Rows<Row> scan(State state, const IdRange &ids = {}) const { return {state, open(state, nullptr, ids)}; }

    Rows<Row> scan(State state, const Index<Row> &index, const KeyRange &keys = {}) const
    {
        return {state, open(state, &index, keys)};
    }

    /* A Key alone is a prefix. The parameter is a template, so that {} means the whole range. */
    template <std::same_as<Key> K>
    Rows<Row> scan(State state, const Index<Row> &index, const K &prefix) const
    {
        return scan(state, index, KeyRange{prefix});
    }

    template <std::same_as<Key> K>
    Rows<Row> scan(State state, const K &prefix) const
    {
        return scan(state, IdRange{prefix});
    }

    /* Return the first id and row of a scan. With .reverse, that is the last one of the range. */
    std::optional<Pair> first(State state, const IdRange &ids = {}) const { return first_of(scan(state, ids)); }

    std::optional<Pair> first(State state, const Index<Row> &index, const KeyRange &keys = {}) const
    {
        return first_of(scan(state, index, keys));
    }

    template <std::same_as<Key> K>
    std::optional<Pair> first(State state, const Index<Row> &index, const K &prefix) const
    {
        return first_of(scan(state, index, prefix));
    }

    template <std::same_as<Key> K>
    std::optional<Pair> first(State state, const K &prefix) const
    {
        return first_of(scan(state, prefix));
    }

    /* Count the rows of a scan without visiting them. */
    uint64_t count(State state, const IdRange &ids = {}) const { return count_rows(state, open(state, nullptr, ids)); }

    uint64_t count(State state, const Index<Row> &index, const KeyRange &keys = {}) const
    {
        return count_rows(state, open(state, &index, keys));
    }

    template <std::same_as<Key> K>
    uint64_t count(State state, const Index<Row> &index, const K &prefix) const
    {
        return count(state, index, KeyRange{prefix});
    }

    template <std::same_as<Key> K>
    uint64_t count(State state, const K &prefix) const
    {
        return count(state, IdRange{prefix});
    }

    /* Return up to `size` rows of a scan. The token is empty, or comes from the previous page. A query's page ends early
     * if it is too large for a reply, so only an empty token marks the end; see lockstep_scan_next_in_page(). */
    template <PageItems items = kRowsOnly>
    PageOf<items> page(State state, const IdRange &ids, std::string_view token, size_t size) const
    {
        return read_page<items>(state, open(state, nullptr, ids, token), size);
    }

    template <PageItems items = kRowsOnly>
    PageOf<items> page(State state, const Index<Row> &index, const KeyRange &keys, std::string_view token,
                       size_t size) const
    {
        return read_page<items>(state, open(state, &index, keys, token), size);
    }

    template <PageItems items = kRowsOnly, std::same_as<Key> K>
    PageOf<items> page(State state, const Index<Row> &index, const K &prefix, std::string_view token, size_t size) const
    {
        return page<items>(state, index, KeyRange{prefix}, token, size);
    }

    template <PageItems items = kRowsOnly, std::same_as<Key> K>
    PageOf<items> page(State state, const K &prefix, std::string_view token, size_t size) const
    {
        return page<items>(state, IdRange{prefix}, token, size);
    }

private:
    constexpr void declare(const Index<Row> &index, size_t &index_count) { indexes[index_count++] = &index; }
    constexpr void declare(Feed, size_t &) { emits_changes = true; }

    template <class K>
    lockstep_scan open(State state, const Index<Row> *index, const Range<K> &range, std::string_view token = {}) const
    {
        lockstep_scan opened = {this,         index,        bytes(range.prefix), bytes(range.from), bytes(range.to),
                                bytes(token), range.reverse};
        detail::require(lockstep_scan_open(state, &opened));
        return opened;
    }

    static detail::EncodedForStorage serialize_row(State state, const Row &row)
    {
        try {
            return detail::EncodedForStorage(row);
        } catch (const Error &error) {
            /* The fault overrides this code. Another LOCKSTEP_FAULTED would be logged and counted a second time. */
            (void)lockstep_fault(state, lockstep_text(error.what()));
            throw Error(LOCKSTEP_GRPC_ABORTED, error.what());
        }
    }

    static uint64_t count_rows(State state, lockstep_scan opened)
    {
        return detail::within_budget(state, lockstep_scan_count(state, &opened));
    }

    static std::optional<Pair> first_of(const Rows<Row> &rows)
    {
        const auto found = rows.begin();
        if (found == rows.end()) return std::nullopt;
        return *found;
    }

    template <PageItems items>
    static PageOf<items> read_page(State state, lockstep_scan opened, size_t size)
    {
        if (size == 0) throw Error(LOCKSTEP_GRPC_INVALID_ARGUMENT, "the page size must be at least 1");

        PageOf<items> result;
        size_t page_bytes = 0;
        while (result.rows.size() < size && lockstep_scan_next_in_page(state, &opened, &page_bytes)) {
            Row row = detail::load<Row>(opened.row, "the row ", view(opened.id));
            if constexpr (items == kWithIds)
                result.rows.push_back({view(opened.id), std::move(row)});
            else
                result.rows.push_back(std::move(row));
        }

        result.next_page_token = view(lockstep_scan_token(state, &opened));
        return result;
    }

    static void *decode_row(const lockstep_table_spec *, lockstep_bytes stored)
    {
        std::unique_ptr<Row> row = detail::Spare<Row>::take(stored.count);
        const bool is_parsed = detail::parse_into(*row, view(stored));
        return is_parsed && detail::find_mistyped_field(*row).empty() ? row.release() : nullptr;
    }

    static void release_row(const lockstep_table_spec *, void *row)
    {
        detail::Spare<Row>::give_back(std::unique_ptr<Row>(static_cast<Row *>(row)));
    }

    static lockstep_bytes find_row_type(const lockstep_table_spec *) { return bytes(Row::descriptor()->full_name()); }
};

/* The tables of a state machine, for `.schema` of LOCKSTEP_MANAGED. */
struct Schema : lockstep_schema {
    template <class... Rows>
    constexpr explicit Schema(const Table<Rows> &...its_tables)
        : lockstep_schema{sizeof(lockstep_schema), {&its_tables...}}
    {
    }

    /* A state machine without a service passes the contents of descriptors.inc, so that the tools can show its rows. */
    template <size_t count, class... Rows>
    constexpr explicit Schema(const unsigned char (&its_descriptors)[count], const Table<Rows> &...its_tables)
        : lockstep_schema{sizeof(lockstep_schema), {&its_tables...}, {its_descriptors, count}}
    {
    }

    /* A schema refers to its tables, so declare each as a constant of its own. */
    template <class... Arguments, detail::IfAnyTemporary<lockstep_table_spec, Arguments...> = 0>
    explicit Schema(Arguments &&...temporary_tables) = delete;
};

} // namespace lockstep

#endif
