// SPDX-License-Identifier: Apache-2.0
// A service that resembles TPC-C: its nine tables, its five transactions, and its consistency conditions 1 to 4.
//
// Benchmarks build this file with the previous release too, so it uses only what the headers of 0.6.0 have.
#include <algorithm>
#include <array>
#include <optional>
#include <random>
#include <ranges>
#include <string>
#include <vector>

#include <lockstep/table.hpp>

#include "tpcc.pb.h"

using namespace tpcc::v1;
using lockstep::Index, lockstep::Key, lockstep::State, lockstep::Table;

constexpr uint32_t kDistrictsPerWarehouse = 10;
constexpr uint32_t kCustomersPerDistrict = 3000;
constexpr uint32_t kItemCount = 100'000;
constexpr int64_t kRateUnit = 10'000;

constexpr Index<Customer> kByName("name", [](const Customer &customer) {
    return Key(customer.w(), customer.d(), customer.last(), customer.first());
});
constexpr Index<Order> kByCustomer("customer", [](const Order &order) { return Key(order.w(), order.d(), order.c()); });

// Each comment shows the parts of the table's ids.
constexpr Table<Warehouse> kWarehouses("warehouse");       // (w)
constexpr Table<District> kDistricts("district");          // (w, d)
constexpr Table<Customer> kCustomers("customer", kByName); // (w, d, c)
constexpr Table<History> kHistory("history");              // (w, d, c, the customer's count of payments)
constexpr Table<Order> kOrders("order", kByCustomer);      // (w, d, o)
constexpr Table<Undelivered> kUndelivered("new_order");    // (w, d, o)
constexpr Table<Line> kLines("line");                      // (w, d, o, the line's number)
constexpr Table<Item> kItems("item");                      // (i)
constexpr Table<Stock> kStock("stock");                    // (w, i)
constexpr lockstep::Schema kSchema(kWarehouses, kDistricts, kCustomers, kHistory, kOrders, kUndelivered, kLines, kItems,
                                   kStock);

// std::format() takes long to compile, and the cost test builds this file on every run.
static std::string join(std::initializer_list<uint32_t> numbers)
{
    std::string text;
    for (const uint32_t number : numbers) text.append(text.empty() ? "" : " ").append(std::to_string(number));
    return text;
}

// --- lookups ---

template <class Row>
static Row require_row(const Table<Row> &table, State state, const Key &id)
{
    std::optional<Row> row = table.get(state, id);
    if (!row) throw lockstep::Error(LOCKSTEP_GRPC_NOT_FOUND, std::string("there is no such ") + table.name);
    return std::move(*row);
}

template <class Row>
static std::optional<Row> first_row(const Table<Row> &table, State state, const lockstep::IdRange &ids)
{
    for (auto [id, row] : table.scan(state, ids)) return std::move(row);
    return std::nullopt;
}

// Of the customers with a last name, TPC-C takes the middle one in the order of their first names.
static Customer find_customer(State state, const CustomerName &name)
{
    if (name.c() != 0) return require_row(kCustomers, state, Key(name.w(), name.d(), name.c()));

    const Key key(name.w(), name.d(), name.last());
    const auto count = static_cast<std::ptrdiff_t>(kCustomers.count(state, kByName, key));
    const std::ptrdiff_t middle = count > 0 ? (count - 1) / 2 : 0;

    for (auto [id, customer] : kCustomers.scan(state, kByName, key) | std::views::drop(middle))
        return std::move(customer);
    throw lockstep::Error(LOCKSTEP_GRPC_NOT_FOUND, "there is no such customer");
}

// --- the five transactions ---

// Take a line's quantity from the stock, which is refilled when it runs low.
static Stock take_stock(State state, uint32_t home_w, const Line &line)
{
    const Key id(line.supply_w(), line.i());
    Stock stock = require_row(kStock, state, id);
    const uint32_t refill = stock.quantity() >= line.quantity() + 10 ? 0 : 91;

    stock.set_quantity(stock.quantity() + refill - line.quantity());
    stock.set_ytd(stock.ytd() + line.quantity());
    stock.set_orders(stock.orders() + 1);
    stock.set_remote(stock.remote() + (line.supply_w() != home_w ? 1 : 0));

    kStock.put(state, id, stock);
    return stock;
}

static void put_undelivered(State state, uint32_t w, uint32_t d, uint32_t o)
{
    Undelivered undelivered;
    undelivered.set_o(o);
    kUndelivered.put(state, Key(w, d, o), undelivered);
}

static int NewOrder(State state, const NewOrderRequest &request)
{
    const uint32_t w = request.w(), d = request.d();
    const Warehouse warehouse = require_row(kWarehouses, state, Key(w));
    const Customer customer = require_row(kCustomers, state, Key(w, d, request.c()));

    District district = require_row(kDistricts, state, Key(w, d));
    const uint32_t o = district.next_o();
    district.set_next_o(o + 1);
    kDistricts.put(state, Key(w, d), district);

    Order order;
    order.set_w(w);
    order.set_d(d);
    order.set_o(o);
    order.set_c(request.c());
    order.set_entered(state.time_ns());
    order.set_lines(request.lines_size());
    order.set_all_local(std::ranges::all_of(request.lines(), [&](const Line &line) { return line.supply_w() == w; }));
    kOrders.put(state, Key(w, d, o), order);
    put_undelivered(state, w, d, o);

    NewOrderReply reply;
    int64_t sum = 0;
    for (int number = 0; Line line : request.lines()) {
        // One order in 100 names an unknown item, and is rolled back here.
        const Item item = require_row(kItems, state, Key(line.i()));
        const Stock stock = take_stock(state, w, line);

        line.set_amount(line.quantity() * item.price());
        line.set_dist_info(stock.dist(static_cast<int>(d - 1)));
        kLines.put(state, Key(w, d, o, ++number), line);
        sum += line.amount();

        NewOrderReply::Entry &entry = *reply.add_entries();
        entry.set_name(item.name());
        entry.set_in_stock(stock.quantity());
        entry.set_is_brand(item.data().contains("ORIGINAL") && stock.data().contains("ORIGINAL"));
        entry.set_price(item.price());
        entry.set_amount(line.amount());
    }

    const int64_t after_discount = kRateUnit - customer.discount();
    const int64_t with_taxes = kRateUnit + warehouse.tax() + district.tax();
    reply.set_o(o);
    reply.set_last(customer.last());
    reply.set_credit(customer.credit());
    reply.set_total(sum * after_discount * with_taxes / (kRateUnit * kRateUnit));
    return state.reply(reply);
}

static void add_history(State state, const Customer &customer, uint32_t w, uint32_t d, int64_t amount, std::string data)
{
    History history;
    history.set_c_w(customer.w());
    history.set_c_d(customer.d());
    history.set_c(customer.c());
    history.set_w(w);
    history.set_d(d);
    history.set_date(state.time_ns());
    history.set_amount(amount);
    history.set_data(std::move(data));
    kHistory.put(state, Key(customer.w(), customer.d(), customer.c(), customer.payments()), history);
}

static int Payment(State state, const PaymentRequest &request)
{
    const uint32_t w = request.w(), d = request.d(), amount = request.amount();
    Warehouse warehouse = require_row(kWarehouses, state, Key(w));
    warehouse.set_ytd(warehouse.ytd() + amount);
    kWarehouses.put(state, Key(w), warehouse);

    District district = require_row(kDistricts, state, Key(w, d));
    district.set_ytd(district.ytd() + amount);
    kDistricts.put(state, Key(w, d), district);

    Customer customer = find_customer(state, request.customer());
    customer.set_balance(customer.balance() - amount);
    customer.set_ytd_payment(customer.ytd_payment() + amount);
    customer.set_payments(customer.payments() + 1);

    const bool has_bad_credit = customer.credit() == "BC";
    if (has_bad_credit) {
        const std::string data = join({customer.c(), customer.d(), customer.w(), d, w, amount}) + "|" + customer.data();
        customer.set_data(data.substr(0, 500));
    }
    kCustomers.put(state, Key(customer.w(), customer.d(), customer.c()), customer);
    add_history(state, customer, w, d, amount, warehouse.name() + "    " + district.name());

    PaymentReply reply;
    customer.mutable_data()->resize(has_bad_credit ? 200 : 0);
    *reply.mutable_warehouse() = warehouse.address();
    *reply.mutable_district() = district.address();
    *reply.mutable_customer() = std::move(customer);
    return state.reply(reply);
}

static int OrderStatus(State state, const CustomerName &request)
{
    const Customer customer = find_customer(state, request);

    OrderStatusReply reply;
    reply.set_first(customer.first());
    reply.set_middle(customer.middle());
    reply.set_last(customer.last());
    reply.set_balance(customer.balance());

    const lockstep::KeyRange newest_first = {.prefix = Key(customer.w(), customer.d(), customer.c()), .reverse = true};
    for (auto [id, order] : kOrders.scan(state, kByCustomer, newest_first)) {
        *reply.mutable_order() = std::move(order);
        for (auto [line_id, line] : kLines.scan(state, {.prefix = id})) *reply.add_lines() = std::move(line);
        break;
    }
    return state.reply(reply);
}

static void deliver_order(State state, uint32_t w, uint32_t d, uint32_t o, uint32_t carrier)
{
    const Key id(w, d, o);
    kUndelivered.erase(state, id);

    Order order = require_row(kOrders, state, id);
    order.set_carrier(carrier);
    kOrders.put(state, id, order);

    const Key customer_id(w, d, order.c());
    Customer customer = require_row(kCustomers, state, customer_id);
    for (auto [line_id, line] : kLines.scan(state, {.prefix = id})) {
        line.set_delivered(state.time_ns());
        kLines.put(state, line_id, line);
        customer.set_balance(customer.balance() + line.amount());
    }

    customer.set_deliveries(customer.deliveries() + 1);
    kCustomers.put(state, customer_id, customer);
}

static int Delivery(State state, const DeliveryRequest &request)
{
    DeliveryReply reply;
    for (uint32_t d = 1; d <= kDistrictsPerWarehouse; d++) {
        const std::optional<Undelivered> oldest = first_row(kUndelivered, state, {.prefix = Key(request.w(), d)});
        if (!oldest) continue;

        deliver_order(state, request.w(), d, oldest->o(), request.carrier());
        reply.add_orders(oldest->o());
    }
    return state.reply(reply);
}

// Count the items of the district's last 20 orders whose stock is low.
static int StockLevel(State state, const StockLevelRequest &request)
{
    const uint32_t w = request.w(), d = request.d();
    const uint32_t next_o = require_row(kDistricts, state, Key(w, d)).next_o();

    std::vector<uint32_t> items;
    for (const auto &[id, line] : kLines.scan(state, {.from = Key(w, d, next_o - 20), .to = Key(w, d, next_o)}))
        items.push_back(line.i());
    std::ranges::sort(items);
    items.erase(std::ranges::unique(items).begin(), items.end());

    const auto is_low = [&](uint32_t i) {
        return require_row(kStock, state, Key(w, i)).quantity() < request.threshold();
    };
    StockLevelReply reply;
    reply.set_low(static_cast<uint32_t>(std::ranges::count_if(items, is_low)));
    return state.reply(reply);
}

// --- the consistency conditions ---

static void check_district(State state, std::string_view id, const District &district, Totals &totals)
{
    const auto expect = [&](int condition, bool holds) {
        if (!holds) totals.add_broken(std::to_string(condition) + " in " + join({district.w(), district.d()}));
    };

    uint64_t last_o = 0, line_count = 0;
    for (const auto &[order_id, order] : kOrders.scan(state, {.prefix = id})) {
        last_o = order.o();
        line_count += order.lines();
    }

    const std::optional<Undelivered> oldest = first_row(kUndelivered, state, {.prefix = id});
    const std::optional<Undelivered> newest = first_row(kUndelivered, state, {.prefix = id, .reverse = true});
    const uint64_t undelivered_span = oldest && newest ? newest->o() - oldest->o() + 1 : 0;

    expect(2, last_o == district.next_o() - 1 && (!newest || newest->o() == last_o));
    expect(3, undelivered_span == kUndelivered.count(state, {.prefix = id}));
    expect(4, line_count == kLines.count(state, {.prefix = id}));
}

static int Check(State state, const Nothing &)
{
    Totals totals;
    for (const auto &[warehouse_id, warehouse] : kWarehouses.scan(state)) {
        int64_t ytd = 0;
        for (const auto &[id, district] : kDistricts.scan(state, {.prefix = warehouse_id})) {
            check_district(state, id, district, totals);
            ytd += district.ytd();
        }
        if (ytd != warehouse.ytd()) totals.add_broken("1 in " + std::to_string(warehouse.w()));
    }

    totals.set_holds(totals.broken().empty());
    totals.set_orders(static_cast<uint32_t>(kOrders.count(state)));
    totals.set_payments(static_cast<uint32_t>(kHistory.count(state)));
    return state.reply(totals);
}

// --- the initial rows ---

// Creates the rows of one LoadRequest. The seed comes from the request, so all replicas create the same rows.
class Loader
{
public:
    Loader(State state, const LoadRequest &request)
        : state_(state), w_(request.w()), d_(request.d()), generator_((w_ * 11 + d_) * 200'000 + request.first())
    {
    }

    void put_item(uint32_t i)
    {
        Item item;
        item.set_image(pick(1, 10'000));
        item.set_name(text(14, 24));
        item.set_price(pick(100, 10'000));
        item.set_data(description());
        kItems.put(state_, Key(i), item);
    }

    void put_warehouse()
    {
        Warehouse warehouse;
        warehouse.set_w(w_);
        warehouse.set_name(text(6, 10));
        *warehouse.mutable_address() = address();
        warehouse.set_tax(pick(0, 2000));
        warehouse.set_ytd(30'000'000);
        kWarehouses.put(state_, Key(w_), warehouse);
    }

    void put_stock(uint32_t i)
    {
        Stock stock;
        stock.set_quantity(pick(10, 100));
        stock.set_data(description());
        for (uint32_t d = 1; d <= kDistrictsPerWarehouse; d++) stock.add_dist(text(24, 24));
        kStock.put(state_, Key(w_, i), stock);
    }

    void put_district()
    {
        District district;
        district.set_w(w_);
        district.set_d(d_);
        district.set_name(text(6, 10));
        *district.mutable_address() = address();
        district.set_tax(pick(0, 2000));
        district.set_ytd(3'000'000);
        district.set_next_o(kCustomersPerDistrict + 1);
        kDistricts.put(state_, Key(w_, d_), district);
    }

    void put_customer(uint32_t c)
    {
        Customer customer;
        customer.set_w(w_);
        customer.set_d(d_);
        customer.set_c(c);
        customer.set_last(last_name(c));
        customer.set_first(text(8, 16));
        customer.set_middle("OE");
        *customer.mutable_address() = address();
        customer.set_phone(text(16, 16));
        customer.set_since(state_.time_ns());

        customer.set_credit(pick(1, 10) == 1 ? "BC" : "GC");
        customer.set_credit_limit(5'000'000);
        customer.set_discount(pick(0, 5000));
        customer.set_balance(-1000);
        customer.set_ytd_payment(1000);
        customer.set_payments(1);
        customer.set_data(text(300, 500));

        kCustomers.put(state_, Key(w_, d_, c), customer);
        add_history(state_, customer, w_, d_, 1000, text(12, 24));
    }

    void put_order(uint32_t o)
    {
        const bool is_delivered = o <= 2100;

        Order order;
        order.set_w(w_);
        order.set_d(d_);
        order.set_o(o);
        order.set_c(o * 1237 % kCustomersPerDistrict + 1); // a permutation, so that each customer has one order
        order.set_entered(state_.time_ns());
        order.set_carrier(is_delivered ? pick(1, 10) : 0);
        order.set_lines(pick(5, 15));
        order.set_all_local(true);
        kOrders.put(state_, Key(w_, d_, o), order);

        for (uint32_t number = 1; number <= order.lines(); number++) {
            Line line;
            line.set_i(pick(1, kItemCount));
            line.set_supply_w(w_);
            line.set_quantity(5);
            line.set_dist_info(text(24, 24));
            line.set_amount(is_delivered ? 0 : pick(1, 999'999));
            line.set_delivered(is_delivered ? state_.time_ns() : 0);
            kLines.put(state_, Key(w_, d_, o, number), line);
        }

        if (!is_delivered) put_undelivered(state_, w_, d_, o);
    }

private:
    // The distributions of <random> differ between standard libraries, so this does not use them.
    uint32_t pick(uint32_t low, uint32_t high) { return static_cast<uint32_t>(low + generator_() % (high - low + 1)); }

    std::string text(uint32_t size_min, uint32_t size_max)
    {
        std::string letters(pick(size_min, size_max), '\0');
        for (char &letter : letters) letter = "0123456789abcdef"[generator_() % 16];
        return letters;
    }

    std::string description() { return pick(1, 10) == 1 ? text(18, 42) + "ORIGINAL" : text(26, 50); }

    Address address()
    {
        Address result;
        result.set_street_1(text(10, 20));
        result.set_street_2(text(10, 20));
        result.set_city(text(10, 20));
        result.set_state(text(2, 2));
        result.set_zip(text(9, 9));
        return result;
    }

    // The first 1,000 customers of a district have one name each, so that every name exists.
    std::string last_name(uint32_t c)
    {
        static constexpr std::array kSyllables = {"BAR", "OUGHT", "ABLE",  "PRI",   "PRES",
                                                  "ESE", "ANTI",  "CALLY", "ATION", "EING"};
        const uint32_t skew = pick(0, 255);
        const uint32_t number = c <= 1000 ? c - 1 : ((skew | pick(0, 999)) + 157) % 1000;
        return std::string(kSyllables.at(number / 100)) + kSyllables[number / 10 % 10] + kSyllables[number % 10];
    }

    State state_;
    uint32_t w_, d_;
    std::mt19937 generator_;
};

static int Load(State state, const LoadRequest &request)
{
    Loader loader(state, request);
    const auto numbers = std::views::iota(request.first()) | std::views::take(1000);

    if (request.w() == 0) {
        for (const uint32_t i : numbers) loader.put_item(i);
    } else if (request.d() == 0) {
        if (request.first() == 1) loader.put_warehouse();
        for (const uint32_t i : numbers) loader.put_stock(i);
    } else {
        if (request.first() == 1) loader.put_district();
        for (const uint32_t number : numbers) {
            loader.put_customer(number);
            loader.put_order(number);
        }
    }
    return 0;
}

constexpr lockstep_method kMethods[] = {
    lockstep::command<Load>("/tpcc.v1.Tpcc/Load"),         lockstep::command<NewOrder>("/tpcc.v1.Tpcc/NewOrder"),
    lockstep::command<Payment>("/tpcc.v1.Tpcc/Payment"),   lockstep::query<OrderStatus>("/tpcc.v1.Tpcc/OrderStatus"),
    lockstep::command<Delivery>("/tpcc.v1.Tpcc/Delivery"), lockstep::query<StockLevel>("/tpcc.v1.Tpcc/StockLevel"),
    lockstep::query<Check>("/tpcc.v1.Tpcc/Check"),
};

constexpr unsigned char kDescriptors[] = {
#include "descriptors.inc"
};

constexpr lockstep_service kService = LOCKSTEP_SERVICE(kMethods, kDescriptors);

LOCKSTEP_MANAGED("tpcc", "1", .service = &kService, .schema = &kSchema);
