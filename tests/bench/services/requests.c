/* SPDX-License-Identifier: Apache-2.0 */
/* requests.c - encodes the requests of requests.h. The field numbers are those of bank.proto and tpcc.proto. */
#include "tests/bench/services/requests.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/wire.h"

constexpr uint32_t BANK_ACCOUNTS = 100'000;
constexpr double BANK_ZIPF_EXPONENT = 1.5;

constexpr uint32_t TPCC_WAREHOUSES = 2;
constexpr uint32_t TPCC_DISTRICTS = 10;
constexpr uint32_t TPCC_CARRIERS = 10;
constexpr uint32_t TPCC_CUSTOMERS = 3000;
constexpr uint32_t TPCC_ITEMS = 100'000;
constexpr size_t TPCC_PART_BYTES_MAX = 64; /* of a message within a request */

static uint32_t draw_between(uint32_t low, uint32_t high)
{
    return low + (uint32_t)random() % (high - low + 1);
}

static bool draw_chance(uint32_t percent)
{
    return draw_between(1, 100) <= percent;
}

/* --- transfers --- */

static uint32_t draw_contended_account(void)
{
    /* The sum of the weights of the accounts 1 to i. */
    static double sums[BANK_ACCOUNTS + 1];
    if (sums[BANK_ACCOUNTS] == 0)
        for (uint32_t i = 1; i <= BANK_ACCOUNTS; i++) sums[i] = sums[i - 1] + pow(i, -BANK_ZIPF_EXPONENT);

    const double point = sums[BANK_ACCOUNTS] * (double)random() / RAND_MAX;
    uint32_t low = 1, high = BANK_ACCOUNTS;
    while (low < high) {
        const uint32_t middle = (low + high) / 2;
        if (sums[middle] < point)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

void bench_request_transfer(struct bench_request *ret, bool is_contended)
{
    const uint32_t from = is_contended ? draw_contended_account() : draw_between(1, BANK_ACCOUNTS);
    uint32_t to = is_contended ? draw_contended_account() : draw_between(1, BANK_ACCOUNTS);
    if (to == from) to = to % BANK_ACCOUNTS + 1;

    *ret = (struct bench_request){.path = "/bank.v1.Bank/Transfer"};
    uint8_t *end = lockstep_wire_put_uint(ret->bytes, 1, from);
    end = lockstep_wire_put_uint(end, 2, to);
    end = lockstep_wire_put_uint(end, 3, draw_between(1, 1000));
    ret->size = (size_t)(end - ret->bytes);
}

/* --- TPC-C --- */

/* TPC-C's non-uniform distribution, NURand. */
static uint32_t draw_skewed(uint32_t mask, uint32_t shift, uint32_t low, uint32_t high)
{
    const uint32_t bits = draw_between(0, mask);
    return ((bits | draw_between(low, high)) + shift) % (high - low + 1) + low;
}

static uint32_t draw_customer(void)
{
    return draw_skewed(1023, 259, 1, TPCC_CUSTOMERS);
}

static uint32_t tpcc_other_warehouse(uint32_t warehouse)
{
    return warehouse % TPCC_WAREHOUSES + 1;
}

/* The first two fields of most requests. */
static uint8_t *tpcc_district_put(uint8_t *to, uint32_t warehouse, uint32_t district)
{
    return lockstep_wire_put_uint(lockstep_wire_put_uint(to, 1, warehouse), 2, district);
}

/* The fields of a CustomerName, which has either an id or a last name. */
static uint8_t *tpcc_customer_put(uint8_t *to, uint32_t warehouse, uint32_t district)
{
    static const char *const syllables[] = {"BAR", "OUGHT", "ABLE",  "PRI",   "PRES",
                                            "ESE", "ANTI",  "CALLY", "ATION", "EING"};

    to = tpcc_district_put(to, warehouse, district);
    if (draw_chance(40)) return lockstep_wire_put_uint(to, 3, draw_customer());

    const uint32_t number = draw_skewed(255, 223, 0, 999);
    char name[3 * sizeof "OUGHT"];
    char *end = name;
    for (uint32_t unit = 100; unit > 0; unit /= 10) end = stpcpy(end, syllables[number / unit % 10]);
    return lockstep_wire_put_bytes(to, 4, name, (size_t)(end - name));
}

static uint8_t *tpcc_new_order_put(uint8_t *to, uint32_t warehouse, uint32_t district, bool rolls_back)
{
    to = tpcc_district_put(to, warehouse, district);
    to = lockstep_wire_put_uint(to, 3, draw_customer());

    for (uint32_t left = draw_between(5, 15); left > 0; left--) {
        const uint32_t item = rolls_back && left == 1 ? TPCC_ITEMS + 1 : draw_skewed(8191, 7911, 1, TPCC_ITEMS);
        const uint32_t supplier = draw_chance(1) ? tpcc_other_warehouse(warehouse) : warehouse;

        uint8_t line[TPCC_PART_BYTES_MAX];
        uint8_t *end = lockstep_wire_put_uint(line, 1, item);
        end = lockstep_wire_put_uint(end, 2, supplier);
        end = lockstep_wire_put_uint(end, 3, draw_between(1, 10));
        to = lockstep_wire_put_bytes(to, 4, line, (size_t)(end - line));
    }
    return to;
}

static uint8_t *tpcc_payment_put(uint8_t *to, uint32_t warehouse, uint32_t district)
{
    uint8_t customer[TPCC_PART_BYTES_MAX];
    const uint8_t *end =
        draw_chance(15) ? tpcc_customer_put(customer, tpcc_other_warehouse(warehouse), draw_between(1, TPCC_DISTRICTS))
                        : tpcc_customer_put(customer, warehouse, district);

    to = tpcc_district_put(to, warehouse, district);
    to = lockstep_wire_put_uint(to, 3, draw_between(100, 500'000));
    return lockstep_wire_put_bytes(to, 4, customer, (size_t)(end - customer));
}

void bench_request_tpcc(struct bench_request *ret)
{
    const uint32_t warehouse = draw_between(1, TPCC_WAREHOUSES);
    const uint32_t district = draw_between(1, TPCC_DISTRICTS);
    const uint32_t percentile = draw_between(1, 100);
    uint8_t *end = ret->bytes;

    if (percentile <= 45) {
        const bool rolls_back = draw_chance(1);
        *ret = (struct bench_request){
            .path = "/tpcc.v1.Tpcc/NewOrder", .adds_record = !rolls_back, .rolls_back = rolls_back};
        end = tpcc_new_order_put(end, warehouse, district, rolls_back);
    } else if (percentile <= 88) {
        *ret = (struct bench_request){.path = "/tpcc.v1.Tpcc/Payment", .adds_record = true};
        end = tpcc_payment_put(end, warehouse, district);
    } else if (percentile <= 92) {
        *ret = (struct bench_request){.path = "/tpcc.v1.Tpcc/OrderStatus"};
        end = tpcc_customer_put(end, warehouse, district);
    } else if (percentile <= 96) {
        *ret = (struct bench_request){.path = "/tpcc.v1.Tpcc/Delivery"};
        end = lockstep_wire_put_uint(end, 1, warehouse);
        end = lockstep_wire_put_uint(end, 2, draw_between(1, TPCC_CARRIERS));
    } else {
        *ret = (struct bench_request){.path = "/tpcc.v1.Tpcc/StockLevel"};
        end = tpcc_district_put(end, warehouse, district);
        end = lockstep_wire_put_uint(end, 3, draw_between(10, 20));
    }
    ret->size = (size_t)(end - ret->bytes);
}
