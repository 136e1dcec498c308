// SPDX-License-Identifier: Apache-2.0
// The matching engine. It is ordinary single-threaded C++, independent of lockstep and protobuf.
// It must be deterministic: the same calls in the same order give the same results everywhere.
#pragma once

#include <cstddef>
#include <cstdint>
#include <list>
#include <map>
#include <optional>
#include <unordered_map>
#include <vector>

namespace orderbook {

enum class Side { kBuy, kSell };

struct Order {
    uint64_t id;
    Side side;
    uint32_t price;
    uint32_t quantity; // not yet filled
};

// A trade between an incoming order (the taker) and an order that rests in the book (the maker).
struct Fill {
    uint64_t maker_id;
    uint32_t price;
    uint32_t quantity;
};

struct Placement {
    Order order;
    std::vector<Fill> fills;
};

// All resting orders of one side at one price.
struct Level {
    uint64_t quantity = 0;
    std::list<Order> orders; // oldest first
};

struct BestPriceFirst {
    Side side;

    bool operator()(uint32_t a, uint32_t b) const { return side == Side::kBuy ? a > b : a < b; }
};

using Levels = std::map<uint32_t, Level, BestPriceFirst>;

class Book {
public:
    // Bounds the memory, the snapshot size and the number of fills of one order.
    static constexpr size_t kMaxOrders = 50'000;

    Book() = default;
    Book(const Book &) = delete; // a copy's index would point into the original
    Book &operator=(const Book &) = delete;

    // Matches a limit order, and rests the remainder. The quantity must be positive.
    // Returns nullopt, and changes nothing, if the book would exceed kMaxOrders.
    std::optional<Placement> Place(Side side, uint32_t price, uint32_t quantity);

    // Returns the cancelled quantity, or nullopt if the order is not in the book.
    std::optional<uint32_t> Cancel(uint64_t id);

    // Fills an empty book. The orders of each price level must come oldest first.
    void Restore(uint64_t next_id, const std::vector<Order> &orders);

    // Returns a description of the first inconsistency, or nullptr. Visits every order.
    const char *FindInconsistency() const;

    const Levels &levels(Side side) const { return side == Side::kBuy ? bids_ : asks_; }
    uint64_t next_id() const { return next_id_; }

    // The sum of the hashes of all resting orders. A sum can be updated in constant time, and
    // does not depend on whether the book was built from the log or from a snapshot.
    uint64_t orders_hash() const { return orders_hash_; }

private:
    using OrderIterator = std::list<Order>::iterator;

    Levels &mutable_levels(Side side) { return side == Side::kBuy ? bids_ : asks_; }
    bool Crosses(Side side, uint32_t price) const;
    void Insert(const Order &order);
    void Reduce(OrderIterator order, uint32_t quantity);

    Levels bids_{BestPriceFirst{Side::kBuy}};
    Levels asks_{BestPriceFirst{Side::kSell}};

    // Only for lookups: a hash table's iteration order can differ between replicas.
    std::unordered_map<uint64_t, OrderIterator> index_;

    uint64_t next_id_ = 1;
    uint64_t orders_hash_ = 0;
};

} // namespace orderbook
