// SPDX-License-Identifier: Apache-2.0
#include "book.hpp"

#include <algorithm>

#define XXH_INLINE_ALL // compile xxHash into the plugin, instead of using the host's library
#include <xxhash.h>

namespace orderbook {
namespace {

Side Opposite(Side side)
{
    return side == Side::kBuy ? Side::kSell : Side::kBuy;
}

uint64_t HashOrder(const Order &order)
{
    // Hash the fields rather than the struct, whose padding bytes are unspecified.
    const uint64_t fields[] = {order.id, order.side == Side::kBuy, order.price, order.quantity};

    return XXH3_64bits(fields, sizeof fields);
}

} // namespace

std::optional<Placement> Book::Place(Side side, uint32_t price, uint32_t quantity)
{
    // A crossing order always fits: it can rest only after it has removed another order.
    if (index_.size() >= kMaxOrders && !Crosses(side, price))
        return std::nullopt;

    Order taker = {.id = next_id_++, .side = side, .price = price, .quantity = quantity};
    std::vector<Fill> fills;

    // Match the best price first, and the oldest order at that price. The maker sets the price.
    while (taker.quantity > 0 && Crosses(side, price)) {
        Level &best = mutable_levels(Opposite(side)).begin()->second;
        const OrderIterator maker = best.orders.begin();
        const uint32_t traded = std::min(taker.quantity, maker->quantity);

        fills.push_back({.maker_id = maker->id, .price = maker->price, .quantity = traded});
        taker.quantity -= traded;
        Reduce(maker, traded);
    }

    if (taker.quantity > 0)
        Insert(taker);
    return Placement{taker, std::move(fills)};
}

std::optional<uint32_t> Book::Cancel(uint64_t id)
{
    const auto found = index_.find(id);
    if (found == index_.end())
        return std::nullopt;

    const OrderIterator order = found->second;
    const uint32_t quantity = order->quantity;

    Reduce(order, quantity);
    return quantity;
}

void Book::Restore(uint64_t next_id, const std::vector<Order> &orders)
{
    next_id_ = next_id;
    for (const Order &order : orders)
        Insert(order);
}

const char *Book::FindInconsistency() const
{
    if (!bids_.empty() && Crosses(Side::kBuy, bids_.begin()->first))
        return "the best bid is not below the best ask";

    size_t order_count = 0;
    for (Side side : {Side::kBuy, Side::kSell}) {
        for (const auto &[price, level] : levels(side)) {
            uint64_t quantity = 0;
            for (const Order &order : level.orders)
                quantity += order.quantity;

            if (quantity == 0 || quantity != level.quantity)
                return "a price level is empty or has the wrong quantity";
            if (!std::ranges::is_sorted(level.orders, {}, &Order::id))
                return "a price level is not in time order";
            order_count += level.orders.size();
        }
    }

    return order_count == index_.size() ? nullptr : "the index does not match the price levels";
}

// Whether an order with this limit price would trade immediately.
bool Book::Crosses(Side side, uint32_t price) const
{
    const Levels &opposite = levels(Opposite(side));
    if (opposite.empty())
        return false;

    const uint32_t best_price = opposite.begin()->first;
    return side == Side::kBuy ? price >= best_price : price <= best_price;
}

// Only Insert() and Reduce() change resting orders, so they maintain the index and the hash.
void Book::Insert(const Order &order)
{
    Level &level = mutable_levels(order.side)[order.price];

    index_[order.id] = level.orders.insert(level.orders.end(), order);
    level.quantity += order.quantity;
    orders_hash_ += HashOrder(order);
}

void Book::Reduce(OrderIterator order, uint32_t quantity)
{
    const uint32_t price = order->price;
    Levels &side_levels = mutable_levels(order->side);
    Level &level = side_levels.at(price);

    orders_hash_ -= HashOrder(*order);
    order->quantity -= quantity;
    level.quantity -= quantity;

    // A partially filled order keeps its place in the queue.
    if (order->quantity > 0) {
        orders_hash_ += HashOrder(*order);
        return;
    }

    index_.erase(order->id);
    level.orders.erase(order);
    if (level.orders.empty())
        side_levels.erase(price);
}

} // namespace orderbook
