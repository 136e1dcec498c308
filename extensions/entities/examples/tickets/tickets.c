/* SPDX-License-Identifier: Apache-2.0 */
/* tickets.c - a ticket shop. A visitor's cart holds tickets for a while, and buys them if the payment succeeds.
 *
 *     client ─ reserve ─> cart/ada ─ hold ─> ticket/a1        client ─ pay ─> cart/ada ─ charge ─> a worker
 *            <─ reply ──           <─ held ─                         <─ reply           <─ charged ─
 */
#include <lockstep/entity.h>
#include <string.h>

enum { CART_SEATS_MAX = 4, WAITERS_MAX = 100, PRICE_CENTS_MAX = 1000000 };
enum { TAKEN = 1, NO_SUCH_SEAT, CART_IS_FULL, DECLINED, NOT_THE_HOLDER, TOO_MANY_WAITERS, INVALID, CART_HAS_CHANGED };

/* clang-format off */
/* The records of the entities. `reply` is the number of a deferred reply. A cart's `revision` grows whenever its items
 * change. Its `outcome` is paid, declined, cancelled or expired, and lasts until the visitor's next step. */
struct ticket { uint32_t cents, hold_seconds; uint64_t token; char visitor[40]; };
struct item   { char seat[8]; uint32_t cents; };
struct cart   { uint64_t reply, payment; uint32_t revision; char outcome[12], why[80];
                LOCKSTEP_LIST(struct item, CART_SEATS_MAX) items; };
struct waiter { uint64_t reply, until_ns; };
struct lock   { uint64_t token; LOCKSTEP_LIST(struct waiter, WAITERS_MAX) waiters; };
LOCKSTEP_LAYOUT(ticket, cents, hold_seconds, token, visitor);
LOCKSTEP_LAYOUT(item, seat, cents);
LOCKSTEP_LAYOUT(cart, reply, payment, revision, outcome, why, STRUCT_LIST(items, item));
LOCKSTEP_LAYOUT(waiter, reply, until_ns);
LOCKSTEP_LAYOUT(lock, token, STRUCT_LIST(waiters, waiter));

/* Messages from clients, and their answers. */
struct stock   { uint32_t cents, hold_seconds; };      LOCKSTEP_LAYOUT(stock, REQUIRED(cents), REQUIRED(hold_seconds));
struct reserve { char seat[8]; };                      LOCKSTEP_LAYOUT(reserve, REQUIRED(seat));
struct pay     { char card[24]; uint32_t revision; };  LOCKSTEP_LAYOUT(pay, REQUIRED(card), revision);
struct release { uint64_t token; };                    LOCKSTEP_LAYOUT(release, REQUIRED(token));
struct bill    { uint32_t tickets, cents; };           LOCKSTEP_LAYOUT(bill, tickets, cents);
struct receipt { uint64_t payment; };                  LOCKSTEP_LAYOUT(receipt, payment);
struct grant   { uint64_t token; };                    LOCKSTEP_LAYOUT(grant, token);
LOCKSTEP_LAYOUT_EMPTY(cancel);
LOCKSTEP_LAYOUT_EMPTY(total);
LOCKSTEP_LAYOUT_EMPTY(acquire);

/* Messages between a cart and a ticket. */
struct hold { uint64_t reply; };                                LOCKSTEP_LAYOUT(hold, reply);
struct held { uint64_t reply; uint32_t cents, hold_seconds; };  LOCKSTEP_LAYOUT(held, reply, cents, hold_seconds);
LOCKSTEP_LAYOUT_EMPTY(unhold);
LOCKSTEP_LAYOUT_EMPTY(sell);

/* Jobs for the workers, and their answers. */
struct charge   { uint32_t cents; char card[24]; };  LOCKSTEP_LAYOUT(charge, cents, card);
struct charged  { uint64_t payment; };               LOCKSTEP_LAYOUT(charged, payment);
struct declined { char why[80]; };                   LOCKSTEP_LAYOUT(declined, why);
struct printed  { uint64_t token; };                 LOCKSTEP_LAYOUT(printed, token);
LOCKSTEP_LAYOUT_EMPTY(print);
/* clang-format on */

/* --- ticket/SEAT --- */

enum { UNLISTED, FREE, HELD, SOLD };
static const char *const ticket_phases[] = {"unlisted", "free", "held", "sold", NULL};

static int ticket_stock(struct lockstep_turn *turn, void *record, const void *message)
{
    struct ticket *ticket = record;
    const struct stock *stock = message;
    if (stock->cents > PRICE_CENTS_MAX) return lockstep_refuse(turn, INVALID, "a ticket costs 10,000.00 at most");

    *ticket = (struct ticket){.cents = stock->cents, .hold_seconds = stock->hold_seconds};
    return 0;
}

/* If this handler rejects the message, lockstep returns it to the cart with the code: see cart_not_held(). */
static int ticket_hold(struct lockstep_turn *turn, void *record, const void *message)
{
    struct ticket *ticket = record;
    const struct hold *hold = message;

    if (turn->phase == UNLISTED) return NO_SUCH_SEAT;
    if (turn->phase != FREE) return TAKEN;
    if (strlen(turn->sender.text) >= sizeof ticket->visitor) return INVALID;

    strcpy(ticket->visitor, turn->sender.text);
    LOCKSTEP_TELL(turn, "cart", turn->sender.text, held, .reply = hold->reply, .cents = ticket->cents,
                  .hold_seconds = ticket->hold_seconds);
    return 0;
}

static int ticket_free(struct lockstep_turn *turn, void *record, const void *message)
{
    struct ticket *ticket = record;
    (void)turn, (void)message;

    ticket->visitor[0] = '\0';
    return 0;
}

static int ticket_sell(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record, (void)message;

    LOCKSTEP_JOB(turn, "printing", print, 0);
    return 0;
}

static int ticket_done(struct lockstep_turn *turn, void *record, const void *message)
{
    struct ticket *ticket = record;
    const struct printed *printed = message;
    (void)turn;

    ticket->token = printed->token;
    return 0;
}

/* clang-format off */
static const struct lockstep_rule ticket_rules[] = {
    /*                   in phase      on message  call          next phase */
    LOCKSTEP_ON(         UNLISTED,     stock,      ticket_stock, FREE),
    LOCKSTEP_ON(         FREE,         stock,      ticket_stock, FREE),
    LOCKSTEP_ON_INTERNAL(LOCKSTEP_ANY, hold,       ticket_hold,  HELD),
    LOCKSTEP_ON_INTERNAL(HELD,         unhold,     ticket_free,  FREE),
    LOCKSTEP_ON_INTERNAL(HELD,         sell,       ticket_sell,  SOLD),
    LOCKSTEP_ON_WORKER(  SOLD,         printed,    ticket_done,  SOLD),
    {0},
};
/* clang-format on */

static const struct lockstep_behaviour ticket = {.size = sizeof ticket,
                                                 .type = "ticket",
                                                 .record = &ticket_layout,
                                                 .phases = ticket_phases,
                                                 .rules = ticket_rules,
                                                 .indexes = "key, phase+cents"};

/* --- cart/VISITOR --- */

enum { EMPTY, HOLDING, PAYING };
static const char *const cart_phases[] = {"empty", "holding", "paying", NULL};

static struct bill cart_bill(const struct cart *cart)
{
    struct bill bill = {.tickets = cart->items.count};
    for (uint32_t i = 0; i < cart->items.count; i++) bill.cents += cart->items.items[i].cents;
    return bill;
}

static int cart_total(struct lockstep_turn *turn, void *record, const void *message)
{
    struct bill bill = cart_bill(record);
    (void)message;
    lockstep_answer(turn, &bill_layout, &bill);
    return 0;
}

/* A visitor can miss a reply or a change, so the record itself says how the last step has ended. */
static void cart_set_outcome(struct cart *cart, const char *outcome, const char *why)
{
    strcpy(cart->outcome, outcome);
    strcpy(cart->why, why);
}

/* Only the ticket knows whether it is free. So the cart defers its reply, and sends the reply's number to the
 * ticket, which passes it back. */
static int cart_reserve(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct cart *cart = record;
    const struct reserve *reserve = message;
    if (reserve->seat[0] == 0) return lockstep_refuse(turn, NO_SUCH_SEAT, "there is no such seat");

    /* A visitor who asks twice has the seat already, and gets the same answer. */
    for (uint32_t i = 0; i < cart->items.count; i++)
        if (strcmp(cart->items.items[i].seat, reserve->seat) == 0) return cart_total(turn, record, NULL);

    LOCKSTEP_TELL(turn, "ticket", reserve->seat, hold, .reply = lockstep_defer(turn, LOCKSTEP_SECONDS(30)));
    return 0;
}

static int cart_not_held(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct hold *hold = message;
    (void)record;

    lockstep_refuse_deferred(turn, hold->reply, turn->code == TAKEN ? TAKEN : NO_SUCH_SEAT,
                             turn->code == TAKEN ? "somebody else has this seat" : "there is no such seat");
    return 0;
}

/* A ticket confirms that it is now held for this cart. */
static int cart_held(struct lockstep_turn *turn, void *record, const void *message)
{
    struct cart *cart = record;
    const struct held *held = message;

    /* The cart may be full, or may have started to pay while the message was in flight. Then it releases the ticket. */
    if (turn->phase == PAYING || cart->items.count == CART_SEATS_MAX) {
        LOCKSTEP_TELL(turn, "ticket", turn->sender.text, unhold, 0);
        lockstep_refuse_deferred(turn, held->reply, CART_IS_FULL, "the cart takes no more tickets");
        return 0;
    }

    struct item *item = &cart->items.items[cart->items.count++];
    strcpy(item->seat, turn->sender.text);
    item->cents = held->cents;
    cart->revision++;
    cart_set_outcome(cart, "", "");

    /* Only the first ticket starts the timer, so adding tickets does not extend a reservation. */
    lockstep_become(turn, HOLDING);
    if (turn->phase == EMPTY) lockstep_timer_at(turn, turn->time_ns + LOCKSTEP_SECONDS(held->hold_seconds));

    struct bill bill = cart_bill(cart);
    lockstep_answer_deferred(turn, held->reply, &bill_layout, &bill);
    return 0;
}

/* Send each ticket this message, and empty the cart. It keeps the number of its latest payment. */
static int cart_empty(struct lockstep_turn *turn, struct cart *cart, const struct lockstep_layout *message,
                      const char *outcome)
{
    for (uint32_t i = 0; i < cart->items.count; i++)
        lockstep_tell(turn, lockstep_address_text("ticket", cart->items.items[i].seat), message, NULL);

    *cart = (struct cart){.payment = cart->payment, .revision = cart->revision + 1};
    cart_set_outcome(cart, outcome, "");
    return 0;
}

static int cart_cancel(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    return cart_empty(turn, record, &unhold_layout, "cancelled");
}

static int cart_expire(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    return cart_empty(turn, record, &unhold_layout, "expired");
}

/* The client waits for the worker. The reservation cannot expire meanwhile, because `paying` has no timer. */
static int cart_pay(struct lockstep_turn *turn, void *record, const void *message)
{
    struct cart *cart = record;
    const struct pay *pay = message;

    /* A page may be out of date, so it names the revision that the visitor has seen, like If-Match in HTTP. */
    if (pay->revision != 0 && pay->revision != cart->revision)
        return lockstep_refuse(turn, CART_HAS_CHANGED, "your cart has changed, so check it and pay again");

    struct charge charge = {.cents = cart_bill(cart).cents};
    strcpy(charge.card, pay->card);
    lockstep_turn_job(turn, "payments", &charge_layout, &charge);

    cart_set_outcome(cart, "", "");
    cart->reply = lockstep_defer(turn, LOCKSTEP_HOURS(2));
    return 0;
}

static int cart_charged(struct lockstep_turn *turn, void *record, const void *message)
{
    struct cart *cart = record;
    const struct charged *charged = message;

    LOCKSTEP_ANSWER_DEFERRED(turn, cart->reply, receipt, .payment = charged->payment);
    cart->payment = charged->payment;
    return cart_empty(turn, cart, &sell_layout, "paid");
}

/* The visitor gets a minute to try another card. A job that has exhausted its attempts is different, because one of
 * them may have charged the card. So no rule handles that failure, and the cart waits for `lockstep jobs --retry`. */
static int cart_declined(struct lockstep_turn *turn, void *record, const void *message)
{
    struct cart *cart = record;
    const struct declined *declined = message;

    lockstep_refuse_deferred(turn, cart->reply, DECLINED, declined->why);
    cart->reply = 0;
    cart_set_outcome(cart, "declined", declined->why);
    return 0;
}

/* clang-format off */
static const struct lockstep_rule cart_rules[] = {
    /*                   in phase      on message  call              next phase     answer */
    LOCKSTEP_ON_REQUEST( EMPTY,        reserve,    cart_reserve,     EMPTY,         bill),
    LOCKSTEP_ON_REQUEST( HOLDING,      reserve,    cart_reserve,     HOLDING,       bill),
    LOCKSTEP_ON_INTERNAL(LOCKSTEP_ANY, held,       cart_held,        LOCKSTEP_SAME),
    LOCKSTEP_ON_RETURN(  LOCKSTEP_ANY, hold,       cart_not_held,    LOCKSTEP_SAME),
    LOCKSTEP_ON(         HOLDING,      cancel,     cart_cancel,      EMPTY),
    LOCKSTEP_AFTER(LOCKSTEP_MINUTES(1), HOLDING,   cart_expire,      EMPTY),
    LOCKSTEP_ON_REQUEST( HOLDING,      pay,        cart_pay,         PAYING,        receipt),
    LOCKSTEP_ON_WORKER(  PAYING,       charged,    cart_charged,     EMPTY),
    LOCKSTEP_ON_WORKER(  PAYING,       declined,   cart_declined,    HOLDING),
    LOCKSTEP_ON_QUERY(   LOCKSTEP_ANY, total,      cart_total,                      bill),
    {0},
};
/* clang-format on */

/* For `lockstep machine test`: each seat in a cart is held for that cart, so no seat is in two carts. Once all
 * messages have been delivered, no other seat is held. */
static int cart_invariant(struct lockstep_view *view)
{
    struct cart cart;
    int in_carts = 0;

    for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "cart", &at, &cart, sizeof cart);) {
        for (uint32_t i = 0; i < cart.items.count; i++) {
            const char *key = cart.items.items[i].seat;
            struct lockstep_entity seat;
            struct ticket record;

            in_carts++;
            if (!lockstep_entity_find(view, LOCKSTEP_ADDRESS("ticket", key), &seat, &record, sizeof record)) continue;
            if (seat.phase != HELD || strcmp(record.visitor, at.key) != 0)
                return lockstep_broken(view, "ticket/%s is in cart/%s, but is not held for that cart", key, at.key);
        }
    }

    /* While messages are in flight, a ticket may be held without being in a cart. */
    if (!view->is_quiet) return 0;

    int held = 0;
    for (struct lockstep_entity at = {0}; lockstep_entity_next(view, "ticket", &at, NULL, 0);) {
        if (at.phase == HELD) held++;
    }
    if (held != in_carts) return lockstep_broken(view, "%d held tickets are in no cart", held - in_carts);
    return 0;
}

static const struct lockstep_behaviour cart = {.size = sizeof cart,
                                               .type = "cart",
                                               .record = &cart_layout,
                                               .phases = cart_phases,
                                               .rules = cart_rules,
                                               .invariant = cart_invariant};

/* --- lock/NAME --- */

/* The lock is a lease with a fencing token. Each grant has a higher token, so the guarded device can reject a holder
 * after its lease has expired. Source: Kleppmann, "How to do distributed locking" (2016). */

#define LEASE_NS LOCKSTEP_SECONDS(10)
#define WAIT_NS  LOCKSTEP_MINUTES(1)

enum { OPEN, LOCKED };
static const char *const lock_phases[] = {"open", "locked", NULL};

/* Grant the lock to the first client that has not timed out. */
static int lock_pass_on(struct lockstep_turn *turn, struct lock *lock)
{
    while (lock->waiters.count > 0) {
        struct waiter first = lock->waiters.items[0];
        lock->waiters.count--;
        memmove(lock->waiters.items, lock->waiters.items + 1, lock->waiters.count * sizeof first);
        if (first.until_ns < turn->time_ns) continue;

        lock->token++;
        LOCKSTEP_ANSWER_DEFERRED(turn, first.reply, grant, .token = lock->token);
        lockstep_become(turn, LOCKED);
        lockstep_timer_at(turn, turn->time_ns + LEASE_NS);
        break;
    }
    return 0;
}

static int lock_acquire(struct lockstep_turn *turn, void *record, const void *message)
{
    struct lock *lock = record;
    (void)message;

    if (lock->waiters.count == WAITERS_MAX) return lockstep_refuse(turn, TOO_MANY_WAITERS, "too many clients wait");

    /* Every client joins the queue, even if the lock is open, so that only one function grants the lock. */
    struct waiter waiter = {.reply = lockstep_defer(turn, WAIT_NS), .until_ns = turn->time_ns + WAIT_NS};
    lock->waiters.items[lock->waiters.count++] = waiter;

    if (turn->phase == OPEN) return lock_pass_on(turn, lock);
    return 0;
}

static int lock_release(struct lockstep_turn *turn, void *record, const void *message)
{
    struct lock *lock = record;
    const struct release *release = message;

    if (release->token != lock->token)
        return lockstep_refuse(turn, NOT_THE_HOLDER, "the lease of this token has ended");
    return lock_pass_on(turn, lock);
}

/* The holder cannot release the lock during a cluster outage, so the lease restarts after one. */
static int lock_expire(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;

    uint64_t earliest_expiry_ns = turn->resumed_ns + LEASE_NS;
    if (earliest_expiry_ns <= turn->time_ns) return lock_pass_on(turn, record);

    lockstep_become(turn, LOCKED);
    lockstep_timer_at(turn, earliest_expiry_ns);
    return 0;
}

/* clang-format off */
static const struct lockstep_rule lock_rules[] = {
    LOCKSTEP_ON_REQUEST(LOCKSTEP_ANY, acquire, lock_acquire, LOCKSTEP_SAME, grant),
    LOCKSTEP_ON(        LOCKED,       release, lock_release, OPEN),
    LOCKSTEP_AFTER(0,   LOCKED,                lock_expire,  OPEN),
    {0},
};
/* clang-format on */

static const struct lockstep_behaviour lock = {
    .size = sizeof lock, .type = "lock", .record = &lock_layout, .phases = lock_phases, .rules = lock_rules};

LOCKSTEP_ENTITIES("tickets", "1", &ticket, &cart, &lock);
