/* SPDX-License-Identifier: Apache-2.0 */
/* order.c - an order is placed, paid and shipped. It is cancelled if nobody pays for it within 15 minutes. */
#include <lockstep/entity.h>

/* clang-format off */
/* The records of the entities. */
struct order { uint64_t customer, cents, payment; }; LOCKSTEP_LAYOUT(order, customer, cents, payment);
struct customer { uint64_t orders, cents; };         LOCKSTEP_LAYOUT(customer, orders, cents);

/* Messages from clients. */
struct place { uint64_t customer, cents; };          LOCKSTEP_LAYOUT(place, customer, cents);
LOCKSTEP_LAYOUT_EMPTY(ship);
LOCKSTEP_LAYOUT_EMPTY(cancel);

/* Jobs for the workers, and their answers. */
struct charge { uint64_t cents; };                   LOCKSTEP_LAYOUT(charge, cents);
struct refund { uint64_t payment; };                 LOCKSTEP_LAYOUT(refund, payment);
struct charged { uint64_t payment; };                LOCKSTEP_LAYOUT(charged, payment);
LOCKSTEP_LAYOUT_EMPTY(declined);

/* A message from an order to its customer. */
struct bought { uint64_t cents; };                   LOCKSTEP_LAYOUT(bought, cents);
/* clang-format on */

/* --- order --- */

enum { NEW, PLACED, PAID, SHIPPED, CANCELLED };
static const char *const order_phases[] = {"new", "placed", "paid", "shipped", "cancelled", NULL};

static int order_place(struct lockstep_turn *turn, void *record, const void *message)
{
    struct order *order = record;
    const struct place *place = message;
    if (place->cents == 0) return lockstep_refuse(turn, 1, "an order needs a price");

    order->customer = place->customer;
    order->cents = place->cents;

    /* A handler cannot do I/O. A worker takes this job, and answers with `charged` or `declined`. */
    LOCKSTEP_JOB(turn, "payments", charge, .cents = order->cents);
    return 0;
}

static int order_refund(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct order *order = record;
    (void)message;

    LOCKSTEP_JOB(turn, "payments", refund, .payment = order->payment);
    return 0;
}

/* The order may have been cancelled while the worker was charging. Such a late payment is refunded. */
static int order_charged(struct lockstep_turn *turn, void *record, const void *message)
{
    struct order *order = record;
    const struct charged *charged = message;

    order->payment = charged->payment;
    if (turn->phase == CANCELLED) return order_refund(turn, order, NULL);
    return 0;
}

static int order_ship(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct order *order = record;
    (void)message;

    LOCKSTEP_TELL(turn, "customer", order->customer, bought, .cents = order->cents);
    return 0;
}

/* clang-format off */
static const struct lockstep_rule order_rules[] = {
    /*                   in phase   on message  call           next phase */
    LOCKSTEP_ON(         NEW,       place,      order_place,   PLACED),
    LOCKSTEP_ON_WORKER(  PLACED,    charged,    order_charged, PAID),
    LOCKSTEP_ON_WORKER(  PLACED,    declined,   NULL,          CANCELLED),
    LOCKSTEP_ON(         PLACED,    cancel,     NULL,          CANCELLED),
    LOCKSTEP_ON(         PAID,      ship,       order_ship,    SHIPPED),
    LOCKSTEP_ON(         PAID,      cancel,     order_refund,  CANCELLED),
    LOCKSTEP_ON_WORKER(  CANCELLED, charged,    order_charged, CANCELLED),
    LOCKSTEP_ON_WORKER(  CANCELLED, declined,   NULL,          CANCELLED),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(15), PLACED, NULL, CANCELLED),
    {0},
};
/* clang-format on */

static const struct lockstep_behaviour order = {
    .size = sizeof order, .type = "order", .record = &order_layout, .phases = order_phases, .rules = order_rules};

/* --- customer --- */

enum { ACTIVE };
static const char *const customer_phases[] = {"active", NULL};

static int customer_bought(struct lockstep_turn *turn, void *record, const void *message)
{
    struct customer *customer = record;
    const struct bought *bought = message;
    if (bought->cents > UINT64_MAX - customer->cents) return lockstep_fail(turn, "the sum is too large");

    customer->orders++;
    customer->cents += bought->cents;
    return 0;
}

static const struct lockstep_rule customer_rules[] = {LOCKSTEP_ON(ACTIVE, bought, customer_bought, ACTIVE), {0}};

static const struct lockstep_behaviour customer = {
    .size = sizeof customer,
    .type = "customer",
    .record = &customer_layout,
    .phases = customer_phases,
    .rules = customer_rules,
    .on_fault = LOCKSTEP_STOP, /* a total that misses an order is wrong, so stop until an operator intervenes */
};

LOCKSTEP_ENTITIES("shop", "1", &order, &customer);
