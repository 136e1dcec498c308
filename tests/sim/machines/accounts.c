/* SPDX-License-Identifier: Apache-2.0 */
/* accounts.c - entities that send each other money. tests/sim/audit.c reads these fields:
 *   cents   of all entities add up to 0, because accounts begin empty and may be overdrawn
 *   jobs    of all accounts add up to the jobs in the queue
 *   due     is the time at which the handlers expect the entity's timer; 0 = never
 *   early   counts the timers that went off before that time
 * Handlers change their record and send messages before they refuse or fail, so a turn that is half undone changes the sum.
 * The file is built twice. Each version can restore the state of the other, but types, phases and fields have other places. */
#include <stdbool.h>

#include "lockstep/entity.h"

enum { OVERDRAFT_CENTS = 2000, PAYEES = 12, SAVINGS_MAX = 4 };
#define FROZEN_NS LOCKSTEP_MILLISECONDS(500 * VERSION)
#define SAVING_NS LOCKSTEP_MILLISECONDS(300 * VERSION)

/* clang-format off */
#if VERSION == 1
enum { OPEN, FROZEN, SAVING };
struct account { int64_t cents; uint64_t due; uint32_t early, jobs, savings, dropped, payees[PAYEES]; };
LOCKSTEP_LAYOUT(account, cents, due, early, jobs, savings, dropped, payees);
#define NOTE dropped
#else
enum { OPEN, SAVING, FROZEN };
struct account { uint64_t due; uint32_t payees[PAYEES]; int64_t cents; uint32_t savings, jobs, early, added[3]; };
LOCKSTEP_LAYOUT(account, due, payees, cents, savings, jobs, early, added);
#define NOTE added[1]
#endif
enum { EMPTY, FULL };
struct escrow { int64_t cents; uint64_t due, early, owner; };     LOCKSTEP_LAYOUT(escrow, cents, due, early, owner);
struct vault { int64_t cents; };                                  LOCKSTEP_LAYOUT(vault, cents);
struct pay { int64_t cents; uint32_t to, more; char type[8]; };   LOCKSTEP_LAYOUT(pay, cents, to, more, type);
struct deposit { int64_t cents; };                                LOCKSTEP_LAYOUT(deposit, cents);
struct refund { int64_t cents; };                                 LOCKSTEP_LAYOUT(refund, cents);
LOCKSTEP_LAYOUT_EMPTY(freeze);  LOCKSTEP_LAYOUT_EMPTY(save);      LOCKSTEP_LAYOUT_EMPTY(release);
LOCKSTEP_LAYOUT_EMPTY(print);   LOCKSTEP_LAYOUT_EMPTY(printed);
/* clang-format on */

static bool is_early(const struct lockstep_turn *turn, uint64_t due_ns)
{
    return turn->rule->kind == LOCKSTEP_TIMER && (due_ns == 0 || turn->time_ns < due_ns);
}

/* --- accounts --- */

static int account_pay(struct lockstep_turn *turn, void *record, const void *message)
{
    struct account *account = record;
    const struct pay *pay = message;
    for (uint32_t i = 0; i <= pay->more; i++) {
        account->cents -= pay->cents;
        LOCKSTEP_TELL(turn, pay->type, pay->to + i, deposit, .cents = pay->cents);
    }
    /* The length of this list changes, so the record moves between pages. */
    for (uint32_t i = 0; i < PAYEES; i++) account->payees[i] = i <= turn->position % PAYEES ? pay->to : 0;
    account->NOTE++;
    LOCKSTEP_ANSWER(turn, deposit, .cents = account->cents);
    return account->cents >= -OVERDRAFT_CENTS ? 0 : lockstep_refuse(turn, 1, "the account has too little money");
}

/* An account passes half of a deposit on, so a command causes a chain of messages. */
static int account_deposit(struct lockstep_turn *turn, void *record, const void *message)
{
    struct account *account = record;
    int64_t cents = ((const struct deposit *)message)->cents, half = account->payees[0] != 0 ? cents / 2 : 0;
    account->cents += cents - half;
    if (half != 0) LOCKSTEP_TELL(turn, "account", account->payees[0], deposit, .cents = half);
    return cents % 13 == 0 ? -1 : 0;
}

/* For a refund, and for a deposit that comes back. */
static int account_credit(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    ((struct account *)record)->cents += *(const int64_t *)message;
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
    account->cents--;
    LOCKSTEP_TELL(turn, "vault", turn->self.number, deposit, .cents = 1);
    if (++account->savings % SAVINGS_MAX == 0) LOCKSTEP_TELL(turn, "account", turn->self.number, release, 0);
    return 0;
}

static int account_print(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)message;
    LOCKSTEP_JOB(turn, "statements", print, 0);
    return ++((struct account *)record)->jobs <= 2 ? 0 : lockstep_refuse(turn, 2, "two statements are on their way");
}

static int account_printed(struct lockstep_turn *turn, void *record, const void *message)
{
    (void)turn;
    (void)message;
    ((struct account *)record)->jobs--;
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
    LOCKSTEP_ON_RETURN(LOCKSTEP_ANY, print, account_printed, LOCKSTEP_SAME),
    LOCKSTEP_ON_FAULT(OPEN, account_supervise, LOCKSTEP_SAME), /* in other phases the notice is a dead letter */
    {0},
};

/* --- an escrow holds a single deposit for a while, and then ends --- */

static int escrow_hold(struct lockstep_turn *turn, void *record, const void *message)
{
    struct escrow *escrow = record;
    escrow->cents = ((const struct deposit *)message)->cents;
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
    ((struct vault *)record)->cents += ((const struct deposit *)message)->cents;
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

static const char *const account_phases[4] = {[OPEN] = "open", [FROZEN] = "frozen", [SAVING] = "saving"};
static const char *const box_phases[] = {"empty", "full", NULL};
/* clang-format off */
static const struct lockstep_behaviour accounts = {
    .size = sizeof accounts, .type = "account", .record = &account_layout, .phases = account_phases, .rules = account_rules,
    .dropped = VERSION == 1 ? "added" : "dropped"};
static const struct lockstep_behaviour escrows = {
    .size = sizeof escrows, .type = "escrow", .record = &escrow_layout, .phases = box_phases, .rules = escrow_rules,
    .count_max = 70};
static const struct lockstep_behaviour vaults = {
    .size = sizeof vaults, .type = "vault", .record = &vault_layout, .phases = box_phases, .rules = vault_rules,
    .on_fault = LOCKSTEP_ESCALATE, .supervisor = "account"};
/* clang-format on */

#if VERSION == 1
LOCKSTEP_ENTITIES("sim-accounts", "1", &accounts, &escrows, &vaults);
#else
LOCKSTEP_ENTITIES("sim-accounts", "2", &vaults, &accounts, &escrows);
#endif
