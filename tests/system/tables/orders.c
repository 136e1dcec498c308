/* SPDX-License-Identifier: Apache-2.0 */
/* orders.c - a table of text rows "CUSTOMER INVOICE ...", for test_tables.py. All builds have the same version text.
 * -DINDEX=1 indexes the customers, 2 changes that function for large invoices, and 3 makes the invoices unique.
 * -DFEED=1 emits the changes.
 *
 *   fill FIRST COUNT    adds rows            put ID CUSTOMER INVOICE    writes one
 *   drop FIRST COUNT    deletes rows         large ID COUNT            writes a row of 1 MiB so many times
 *   the query CUSTOMER  counts that customer's rows by visiting them */
#include <stdlib.h>

#include "lockstep/table.h"

#ifndef FEED
#define FEED 0
#endif

enum { CUSTOMERS = 1000, LARGE_INVOICE = 1000000000 };

struct order {
    uint64_t customer, invoice;
};

static struct lockstep_bytes order_key(uint8_t to[LOCKSTEP_KEY_NUMBER_BYTES], uint64_t number)
{
    (void)lockstep_key_encode_number(to, false, number);
    return (struct lockstep_bytes){to, LOCKSTEP_KEY_NUMBER_BYTES};
}

/* A row ends with a zero byte. */
static bool order_keys(struct lockstep_index_keys *keys, const void *row)
{
    char *rest;
    struct order order = {.customer = strtoull(((const struct lockstep_bytes *)row)->at, &rest, 10)};
    order.invoice = strtoull(rest, NULL, 10);
    if (INDEX == 2 && order.invoice >= LARGE_INVOICE) order.customer = CUSTOMERS;

    uint8_t key[LOCKSTEP_KEY_NUMBER_BYTES];
    lockstep_index_add(keys, order_key(key, INDEX == 3 ? order.invoice : order.customer));
    return true;
}

static const struct lockstep_index_spec order_index = {
    .name = INDEX == 3 ? "invoice" : "customer", .keys = order_keys, .is_unique = INDEX == 3};
static const struct lockstep_table_spec orders = {
    .name = "order", .indexes = {INDEX != 0 ? &order_index : NULL}, .emits_changes = FEED};
static const struct lockstep_schema schema = {.size = sizeof schema, .tables = {&orders}};

static void order_put(struct lockstep_state *state, unsigned long id, unsigned long customer, unsigned long invoice)
{
    struct lockstep_bytes row = lockstep_format(state, "%lu %lu %60s", customer, invoice, "the rest of the order");
    row.count++;
    (void)lockstep_table_put(state, &orders, lockstep_format(state, "%09lu", id), row, NULL);
}

static void order_put_large(struct lockstep_state *state, unsigned long id)
{
    static char row[1 << 20];
    (void)lockstep_table_put(state, &orders, lockstep_format(state, "%09lu", id),
                             (struct lockstep_bytes){row, sizeof row}, NULL);
}

static int orders_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    char *rest;
    const unsigned long first = strtoul(text + strcspn(text, " "), &rest, 10);
    const unsigned long second = strtoul(rest, &rest, 10);

    if (text[0] == 'p') order_put(state, first, second, strtoul(rest, NULL, 10));
    for (unsigned long id = first; text[0] == 'f' && id < first + second; id++)
        order_put(state, id, id * 7919 % CUSTOMERS, id);
    for (unsigned long id = first; text[0] == 'd' && id < first + second; id++)
        (void)lockstep_table_delete(state, &orders, lockstep_format(state, "%09lu", id));
    for (unsigned long i = 0; text[0] == 'l' && i < second; i++) order_put_large(state, first);
    return 0;
}

static int orders_query(struct lockstep_state *state, struct lockstep_bytes query)
{
    uint8_t key[LOCKSTEP_KEY_NUMBER_BYTES];
    const uint64_t customer = strtoull(lockstep_string(state, query), NULL, 10);
    struct lockstep_scan scan = {.table = &orders, .index = &order_index, .prefix = order_key(key, customer)};

    unsigned long count = 0;
    while (lockstep_scan_next(state, &scan)) count++;
    return lockstep_printf(state, "%lu", count);
}

LOCKSTEP_MANAGED("orders", "1", .apply = orders_apply, .query = orders_query, .schema = &schema);
