/* SPDX-License-Identifier: Apache-2.0 */
/* shop_calls.c - calls a build of examples/shop without a node: bench_shop_calls FILE.so
 * Prints the CPU time of one PlaceOrder and of one Pay, in ns. The script `shop` runs this. */
#include <stdio.h>
#include <time.h>

#include "base/assert.h"
#include "base/units.h"
#include "lockstep/wire.h"
#include "tests/support/direct.h"
#include "tests/support/load.h"

enum { ORDERS = 15000, PAYMENTS = 5000, CUSTOMERS = 1000 };
enum shop_method { SHOP_RESTOCK = 0, SHOP_PLACE_ORDER = 1, SHOP_PAY = 3 }; /* the rows of kMethods */

static struct plugin plugin;
static struct direct machine;

struct shop_request {
    uint8_t bytes[64];
    size_t count;
};

static uint8_t *shop_put_name(uint8_t *to, uint32_t field, const char *prefix, unsigned number)
{
    char name[24];
    return lockstep_wire_put_bytes(to, field, name, (size_t)snprintf(name, sizeof name, "%s-%u", prefix, number));
}

static struct shop_request shop_encode(enum shop_method method, unsigned number)
{
    struct shop_request request;
    uint8_t *end = shop_put_name(request.bytes, 1, method == SHOP_RESTOCK ? "sku" : "order", number);
    if (method == SHOP_RESTOCK) end = lockstep_wire_put_uint(end, 2, ORDERS);
    if (method == SHOP_PLACE_ORDER) {
        end = shop_put_name(end, 2, "customer", number * 7919 % CUSTOMERS);
        end = shop_put_name(end, 3, "sku", 0);
        end = lockstep_wire_put_uint(end, 4, 1);
    }

    request.count = (size_t)(end - request.bytes);
    return request;
}

static double shop_cpu_ns(void)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
    return (double)now.tv_sec * (double)NS_PER_SECOND + (double)now.tv_nsec;
}

static double shop_time_calls(enum shop_method method, unsigned count)
{
    static struct shop_request requests[ORDERS];
    for (unsigned i = 0; i < count; i++) requests[i] = shop_encode(method, i);
    machine.method = method;

    const double began_ns = shop_cpu_ns();
    for (unsigned i = 0; i < count; i++) {
        direct_call(&machine, requests[i].bytes, requests[i].count);
        lk_assert(machine.outcome == LOCKSTEP_OK);
    }
    return (shop_cpu_ns() - began_ns) / count;
}

int main(int argc, char **argv)
{
    char why[1024] = "usage: bench_shop_calls FILE.so";
    if (argc != 2 || load_plugin(argv[1], "shop", &plugin, why, sizeof why) != 0) {
        fprintf(stderr, "%s\n", why);
        return 2;
    }

    direct_open(&machine, &plugin.machine);
    (void)shop_time_calls(SHOP_RESTOCK, 1);
    printf("%.0f ", shop_time_calls(SHOP_PLACE_ORDER, ORDERS));
    printf("%.0f\n", shop_time_calls(SHOP_PAY, PAYMENTS));
    direct_close(&machine);
    return 0;
}
