/* SPDX-License-Identifier: Apache-2.0 */
/* accounts.c - entities that send each other money. tests/model/sim/audit/audit.c reads these fields:
 *   cents, sum, amount, tip   are money. All money adds up to 0, because accounts begin empty and may be overdrawn. The money
 *           is in entities and in messages. A job holds one cent, which its answer or its return gives back.
 *   due     is the time at which the handlers expect the entity's timer; 0 = never
 *   early   counts the timers that fired before that time
 *   overtaken  counts the deposits that came after a later deposit of the same sender, or twice
 *   strays  counts the answers and returned messages that belong to an earlier entity at the same address
 * tests/model/sim/audit/transfers.c reads these fields in the events:
 *   reply   is the number of a deferred reply: of a teller's last turn, or of the last transfer that another entity has received
 *   ticket  is the client's name for that transfer
 *   step    says what a teller's last turn has done; see accounts.h
 * Handlers change their record and send messages before they refuse or fail, so a turn that is half undone changes the sum.
 * The file is built twice. Each version can restore the state of the other, but types, phases and fields have other places, and the indexes differ.
 * The money of a deposit has another name in each version, and only version 1 can read a tip. */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lockstep/entity.h"
#include "tests/model/sim/audit/accounts.h"

enum { OVERDRAFT_CENTS = 2000, PAYEES = 12, SAVINGS_MAX = 4, ACCOUNTS = 6 };
#define FROZEN_NS LOCKSTEP_MILLISECONDS(500 * VERSION)
#define SAVING_NS LOCKSTEP_MILLISECONDS(300 * VERSION)

/* clang-format off */
typedef LOCKSTEP_LIST(uint32_t, ACCOUNTS) serials;
#if VERSION == 1
enum { OPEN, FROZEN, SAVING };
struct payee { uint32_t key; bool is_odd; };                      LOCKSTEP_LAYOUT(payee, key, is_odd);
struct account { int64_t cents; uint64_t due, reply; uint32_t early, overtaken, savings, dropped, sent; serials received; LOCKSTEP_LIST(struct payee, PAYEES) payees; };
LOCKSTEP_LAYOUT(account, cents, due, reply, early, overtaken, savings, dropped, sent, LIST(received), STRUCT_LIST(payees, payee));
struct deposit { int64_t sum, tip; uint64_t serial, born, ticket, reply; };
LOCKSTEP_LAYOUT(deposit, sum, tip, serial, born, ticket, reply);
struct teller { uint64_t turns, ticket, step, reply; };           LOCKSTEP_LAYOUT(teller, turns, ticket, step, reply);
#define NOTE dropped
#define SUM sum
#define TIP tip
#define RENAMED "amount->sum"
#else
enum { OPEN, SAVING, FROZEN };
struct payee { bool is_odd; uint32_t key; };                      LOCKSTEP_LAYOUT(payee, is_odd, key);
struct account { uint64_t reply, due; LOCKSTEP_LIST(struct payee, PAYEES) payees; int64_t cents; uint32_t savings, overtaken, early, added, sent; serials received; };
LOCKSTEP_LAYOUT(account, reply, due, STRUCT_LIST(payees, payee), cents, savings, overtaken, early, added, sent, LIST(received));
struct deposit { uint64_t reply, ticket, born, serial; int64_t amount; };
LOCKSTEP_LAYOUT(deposit, reply, ticket, born, serial, amount);
struct teller { uint64_t reply, step, ticket, turns; };           LOCKSTEP_LAYOUT(teller, reply, step, ticket, turns);
#define NOTE added
#define SUM amount
#define TIP amount
#define RENAMED "sum->amount"
#endif
enum { EMPTY, FULL };
struct escrow { int64_t cents; uint64_t due, early, owner, ticket, reply; };
LOCKSTEP_LAYOUT(escrow, cents, due, early, owner, ticket, reply);
struct courier { uint64_t born, strays, owner, ticket, reply; };  LOCKSTEP_LAYOUT(courier, born, strays, owner, ticket, reply);
struct vault { int64_t cents; };                                  LOCKSTEP_LAYOUT(vault, cents);
struct pay { int64_t cents; uint32_t to, more; char type[8]; };   LOCKSTEP_LAYOUT(pay, cents, to, more, type);
struct refund { int64_t cents; };                                 LOCKSTEP_LAYOUT(refund, cents);
struct print { uint64_t born; };                                  LOCKSTEP_LAYOUT(print, born);
struct printed { char job[48]; };                                 LOCKSTEP_LAYOUT(printed, job);
struct transfer { int64_t cents; uint64_t ticket; uint32_t to, timeout_ms; char type[8]; };
LOCKSTEP_LAYOUT(transfer, cents, ticket, to, timeout_ms, type);
struct confirm { uint64_t ticket, reply; };                       LOCKSTEP_LAYOUT(confirm, ticket, reply);
struct receipt { uint64_t ticket; };                              LOCKSTEP_LAYOUT(receipt, ticket);
LOCKSTEP_LAYOUT_EMPTY(freeze);  LOCKSTEP_LAYOUT_EMPTY(save);      LOCKSTEP_LAYOUT_EMPTY(release);
/* clang-format on */

static bool is_early(const struct lockstep_turn *turn, uint64_t due_ns)
{
    return turn->rule->kind == LOCKSTEP_TIMER && (due_ns == 0 || turn->time_ns < due_ns);
}

static int64_t deposit_cents(const struct deposit *deposit)
{
    return deposit->SUM + (VERSION == 1 ? deposit->TIP : 0);
}

static void deposit_confirm(struct lockstep_turn *turn, uint64_t teller, uint64_t ticket, uint64_t reply)
{
    if (reply != 0) LOCKSTEP_TELL(turn, "teller", teller, confirm, .ticket = ticket, .reply = reply);
}

/* --- accounts --- */

static void account_send(struct lockstep_turn *turn, struct account *account, const char *type, uint64_t to,
                         int64_t cents)
{
    struct deposit deposit = {.SUM = cents, .serial = ++account->sent};
    account->cents -= cents;
    deposit.SUM -= cents % 3 == 0;
    deposit.TIP += cents % 3 == 0;
    lockstep_tell(turn, (struct lockstep_address){type, NULL, to}, &deposit_layout, &deposit);
}

/* Deposits arrive in their order. However, an operator sends dead letters again, in any order. The audit marks those commands: see audit_mark(). */
static void account_check_order(const struct lockstep_turn *turn, struct account *account, uint64_t serial)
{
    if (serial == 0 || turn->resumed_ns % 2 == 1) return;
    uint32_t sender = (uint32_t)(turn->sender.number % ACCOUNTS), *received = &account->received.items[sender];
    if (sender >= account->received.count) account->received.count = sender + 1;
    account->overtaken += serial <= *received;
    *received = (uint32_t)serial;
}

static int account_pay(struct lockstep_turn *turn, void *record, const void *message)
{
    struct account *account = record;
    const struct pay *pay = message;
    for (uint32_t i = 0; i <= pay->more; i++) account_send(turn, account, pay->type, pay->to + i, pay->cents);
    /* The length of this list changes, so the record moves between pages. */
    account->payees.count = 1 + (uint32_t)(turn->position % PAYEES);
    for (uint32_t i = 0; i < PAYEES; i++) account->payees.items[i] = (struct payee){.key = pay->to, .is_odd = i % 2};
    account->NOTE++;
    LOCKSTEP_ANSWER(turn, refund, .cents = account->cents);
    return account->cents >= -OVERDRAFT_CENTS ? 0 : lockstep_refuse(turn, 1, "the account has too little money");
}

/* An account passes half of a deposit on, so a command causes a chain of messages. */
static int account_deposit(struct lockstep_turn *turn, void *record, const void *message)
{
    struct account *account = record;
    const struct deposit *deposit = message;
    int64_t cents = deposit_cents(deposit), half = account->payees.items[0].key != 0 ? cents / 2 : 0;
    account_check_order(turn, account, deposit->serial);
    account->cents += cents;
    account->reply = deposit->reply;
    deposit_confirm(turn, turn->sender.number, deposit->ticket, deposit->reply);
    if (half != 0) account_send(turn, account, "account", account->payees.items[0].key, half);
    return cents % 13 == 0 ? -1 : 0;
}

/* For a refund, and for a deposit that comes back. */
static int account_credit(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct account *)record)->cents +=
        turn->rule->kind == LOCKSTEP_RETURN ? deposit_cents(message) : ((const struct refund *)message)->cents;
    return 0;
}

/* For each rule that changes the phase. */
static int account_enter(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    struct account *account = record;
    account->early += is_early(turn, account->due);
    account->due = turn->rule->next == OPEN ? 0 : turn->time_ns + (turn->rule->next == FROZEN ? FROZEN_NS : SAVING_NS);
    return 0;
}

static int account_save(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    struct account *account = record;
    account->early += is_early(turn, account->due);
    account->due += ((turn->time_ns - account->due) / SAVING_NS + 1) * SAVING_NS;
    account_send(turn, account, "vault", turn->self.number, 1);
    if (++account->savings % SAVINGS_MAX == 0) LOCKSTEP_TELL(turn, "account", turn->self.number, release, 0);
    return 0;
}

static int account_print(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    LOCKSTEP_JOB(turn, "statements", print, 0);
    ((struct account *)record)->cents--;
    return turn->position % 3 != 0 ? 0 : lockstep_refuse(turn, 2, "there is no paper");
}

static int account_printed(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    (void)message;
    ((struct account *)record)->cents++;
    return 0;
}

static int account_supervise(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)record;
    (void)message;
    lockstep_decide(turn, "vault", turn->position % 2 == 0 ? LOCKSTEP_RESUME : LOCKSTEP_STOP);
    return 0;
}

static const struct lockstep_rule account_rules[] = {
    LOCKSTEP_ON(LOCKSTEP_ANY, pay, account_pay, LOCKSTEP_SAME),
    LOCKSTEP_ON(OPEN, deposit, account_deposit, LOCKSTEP_SAME),
    LOCKSTEP_ON(LOCKSTEP_ANY, refund, account_credit, LOCKSTEP_SAME),
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, deposit, account_credit, LOCKSTEP_SAME),
    LOCKSTEP_ON(OPEN, save, account_enter, SAVING),
    LOCKSTEP_ON(OPEN, freeze, account_enter, FROZEN),
    LOCKSTEP_ON(SAVING, freeze, account_enter, FROZEN),
    LOCKSTEP_ON(LOCKSTEP_ANY, release, account_enter, OPEN),
    LOCKSTEP_AFTER(FROZEN_NS, FROZEN, account_enter, OPEN),
    LOCKSTEP_AFTER(SAVING_NS, SAVING, account_save, SAVING),
    LOCKSTEP_ON(LOCKSTEP_ANY, print, account_print, LOCKSTEP_SAME),
    LOCKSTEP_ON(LOCKSTEP_ANY, printed, account_printed, LOCKSTEP_SAME),
    LOCKSTEP_ON_RETURN(OPEN, print, account_printed, LOCKSTEP_SAME), /* in other phases the job stays as a failed job */
    LOCKSTEP_ON_FAULT(OPEN, account_supervise, LOCKSTEP_SAME),       /* in other phases the notice is a dead letter */
    {0},
};

/* --- an escrow holds a single deposit for a while, and then ends --- */

static int escrow_hold(struct lockstep_turn *turn, void *record, const void *message)
{
    struct escrow *escrow = record;
    const struct deposit *deposit = message;
    escrow->cents = deposit_cents(deposit);
    escrow->ticket = deposit->ticket;
    escrow->reply = deposit->reply;
    escrow->owner = turn->sender.number;
    escrow->due = turn->time_ns + LOCKSTEP_MILLISECONDS(50 * escrow->cents);
    lockstep_timer_at(turn, escrow->due);
    return 0;
}

static int escrow_release(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    struct escrow *escrow = record;
    escrow->early += is_early(turn, escrow->due);
    if (escrow->early != 0) return 0; /* the audit must see the record */
    LOCKSTEP_TELL(turn, "account", escrow->owner, refund, .cents = escrow->cents);
    deposit_confirm(turn, escrow->owner, escrow->ticket, escrow->reply);
    lockstep_end(turn);
    return 0;
}

static const struct lockstep_rule escrow_rules[] = {
    LOCKSTEP_ON(EMPTY, deposit, escrow_hold, FULL),
    LOCKSTEP_ON(FULL, release, escrow_release, FULL),
    LOCKSTEP_AFTER(0, FULL, escrow_release, FULL),
    {0},
};

/* --- a vault fails often, and then stops until its account or a client resumes the vault --- */

static int vault_deposit(struct lockstep_turn *turn, void *record, const void *message)
{
    ((struct vault *)record)->cents += deposit_cents(message);
    return turn->position % 5 == 0 ? lockstep_fail(turn, "the door is stuck") : 0;
}

static int vault_empty(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    struct vault *vault = record;
    LOCKSTEP_TELL(turn, "account", turn->self.number, refund, .cents = vault->cents);
    vault->cents = 0;
    return turn->position % 5 == 0 ? lockstep_fail(turn, "the door is stuck") : 0;
}

static const struct lockstep_rule vault_rules[] = {
    LOCKSTEP_ON(LOCKSTEP_ANY, deposit, vault_deposit, FULL),
    LOCKSTEP_AFTER(LOCKSTEP_SECONDS(1), FULL, vault_empty, EMPTY),
    {0},
};

/* --- a courier keeps no money, and ends or restarts while its jobs and messages are under way --- */

static int courier_carry(struct lockstep_turn *turn, void *record, const void *message)
{
    struct courier *courier = record;
    const struct deposit *deposit = message;
    if (courier->born == 0) courier->born = turn->time_ns;
    if (deposit->reply != 0)
        *courier =
            (struct courier){courier->born, courier->strays, turn->sender.number, deposit->ticket, deposit->reply};
    LOCKSTEP_JOB(turn, "statements", print, .born = courier->born);
    LOCKSTEP_TELL(turn, "account", turn->self.number, deposit, .SUM = deposit_cents(deposit) - 1,
                  .born = courier->born);
    return 0;
}

static int courier_refund(struct lockstep_turn *turn, struct courier *courier, bool is_own, int64_t cents)
{
    courier->strays += !is_own;
    LOCKSTEP_TELL(turn, "account", turn->self.number, refund, .cents = cents);
    return 0;
}

static int courier_deposit_returned(struct lockstep_turn *turn, void *record, const void *message)
{
    struct courier *courier = record;
    return courier_refund(turn, courier, ((const struct deposit *)message)->born == courier->born,
                          deposit_cents(message));
}

static int courier_print_returned(struct lockstep_turn *turn, void *record, const void *message)
{
    struct courier *courier = record;
    return courier_refund(turn, courier, ((const struct print *)message)->born == courier->born, 1);
}

/* The answer names its job, whose id ends with the time at which the job was made. Each answer confirms the newest
 * transfer, so a transfer may be confirmed several times, or never. */
static int courier_printed(struct lockstep_turn *turn, void *record, const void *message)
{
    struct courier *courier = record;
    uint64_t made_ms = strtoull(strchr(((const struct printed *)message)->job, '-') + 1, NULL, 10);
    deposit_confirm(turn, courier->owner, courier->ticket, courier->reply);
    return courier_refund(turn, courier, courier->born != 0 && made_ms >= courier->born / LOCKSTEP_MILLISECONDS(1), 1);
}

/* `release` ends the courier, and `freeze` restarts the courier. */
static int courier_leave(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    if (((struct courier *)record)->strays != 0) return 0; /* the audit must see the record */
    if (turn->rule->message == &freeze_layout) return lockstep_fail(turn, "the courier is cold");
    lockstep_end(turn);
    return 0;
}

static const struct lockstep_rule courier_rules[] = {
    LOCKSTEP_ON(LOCKSTEP_ANY, deposit, courier_carry, FULL),
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, deposit, courier_deposit_returned, LOCKSTEP_SAME),
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, print, courier_print_returned, LOCKSTEP_SAME),
    LOCKSTEP_ON(LOCKSTEP_ANY, printed, courier_printed, LOCKSTEP_SAME),
    LOCKSTEP_ON(FULL, release, courier_leave, FULL),
    LOCKSTEP_ON(FULL, freeze, courier_leave, FULL),
    {0},
};

/* --- a teller sends money of the account with its key, and replies when the receiver has confirmed or the money is back --- */

static void teller_note(struct teller *teller, enum teller_step step, uint64_t ticket, uint64_t reply)
{
    *teller = (struct teller){.turns = teller->turns + 1, .step = step, .ticket = ticket, .reply = reply};
}

static int teller_transfer(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct transfer *transfer = message;
    uint64_t reply = lockstep_defer(turn, LOCKSTEP_MILLISECONDS(transfer->timeout_ms));
    teller_note(record, TELLER_DEFERRED, transfer->ticket, reply);
    LOCKSTEP_TELL(turn, "account", turn->self.number, refund, .cents = -transfer->cents);
    LOCKSTEP_TELL(turn, transfer->type, transfer->to, deposit, .SUM = transfer->cents, .ticket = transfer->ticket,
                  .reply = reply);
    return turn->position % 17 != 0 ? 0 : lockstep_refuse(turn, TELLER_CLOSED, "the counter is closed");
}

/* After its answer, the turn may be refused, or the teller may restart or end. */
static int teller_confirm(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct confirm *confirm = message;
    teller_note(record, TELLER_ANSWERED, confirm->ticket, confirm->reply);
    LOCKSTEP_ANSWER_DEFERRED(turn, confirm->reply, receipt, .ticket = confirm->ticket);
    if (turn->position % 29 == 0) lockstep_end(turn);
    if (turn->position % 31 == 0) return lockstep_fail(turn, "the drawer is stuck");
    return turn->position % 11 != 0 ? 0 : lockstep_refuse(turn, TELLER_CLOSED, "the counter is closed");
}

static int teller_returned(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct deposit *deposit = message;
    char why[64];
    teller_note(record, TELLER_REFUSED, deposit->ticket, deposit->reply);
    LOCKSTEP_TELL(turn, "account", turn->self.number, refund, .cents = deposit_cents(deposit));
    snprintf(why, sizeof why, TELLER_WHY_RETURNED, deposit->ticket);
    lockstep_refuse_deferred(turn, deposit->reply, TELLER_RETURNED, why);
    return 0;
}

static const struct lockstep_rule teller_rules[] = {
    LOCKSTEP_ON_REQUEST(LOCKSTEP_ANY, transfer, teller_transfer, FULL, receipt),
    LOCKSTEP_ON_INTERNAL(LOCKSTEP_ANY, confirm, teller_confirm, FULL),
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, deposit, teller_returned, FULL),
    {0},
};

static const char *const account_phases[4] = {[OPEN] = "open", [FROZEN] = "frozen", [SAVING] = "saving"};
static const char *const box_phases[] = {"empty", "full", NULL};
/* clang-format off */
static const struct lockstep_behaviour accounts = {
    .size = sizeof accounts, .type = "account", .record = &account_layout, .phases = account_phases, .rules = account_rules,
    .renamed = RENAMED, .dropped = VERSION == 1 ? "added" : "dropped",
    .indexes = VERSION == 1 ? "key, cents, phase+savings" : "phase, cents, phase+due"};
static const struct lockstep_behaviour escrows = {
    .size = sizeof escrows, .type = "escrow", .record = &escrow_layout, .phases = box_phases, .rules = escrow_rules,
    .renamed = RENAMED, .count_max = 70, .indexes = VERSION == 1 ? "cents, phase+owner" : "key, due"};
static const struct lockstep_behaviour vaults = {
    .size = sizeof vaults, .type = "vault", .record = &vault_layout, .phases = box_phases, .rules = vault_rules,
    .renamed = RENAMED, .on_fault = LOCKSTEP_ESCALATE, .supervisor = "account", .indexes = VERSION == 1 ? NULL : "phase"};
static const struct lockstep_behaviour couriers = {
    .size = sizeof couriers, .type = "courier", .record = &courier_layout, .phases = box_phases, .rules = courier_rules,
    .renamed = RENAMED, .on_fault = LOCKSTEP_RESTART, .indexes = "phase+born"};
static const struct lockstep_behaviour tellers = {
    .size = sizeof tellers, .type = "teller", .record = &teller_layout, .phases = box_phases, .rules = teller_rules,
    .renamed = RENAMED, .on_fault = LOCKSTEP_RESTART};
/* clang-format on */

#if VERSION == 1
LOCKSTEP_ENTITIES("sim-accounts", "1", &accounts, &escrows, &vaults, &couriers, &tellers);
#else
LOCKSTEP_ENTITIES("sim-accounts", "2", &vaults, &tellers, &couriers, &accounts, &escrows);
#endif
