/* SPDX-License-Identifier: Apache-2.0 */
/* accounts.c - entities that pay each other, so that the sum of all cents is 0 when no message is on its way. */
#include "lockstep/entity.h"

struct account {
    int64_t cents;
    uint32_t history; /* a hash of the credits, which depends on their order */
};
LOCKSTEP_LAYOUT(account, cents, history);

struct pay {
    uint64_t to;
    int64_t cents;
};
LOCKSTEP_LAYOUT(pay, to, cents);

struct credit {
    int64_t cents;
};
LOCKSTEP_LAYOUT(credit, cents);

/* Goes back and forth between two accounts, and then becomes a job. */
struct dispute {
    uint64_t own, other, rounds;
};
LOCKSTEP_LAYOUT(dispute, own, other, rounds);

static int account_dispute(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct dispute *open = message;
    (void)record;

    if (open->rounds == 0)
        lockstep_turn_job(turn, "disputes", &dispute_layout, open);
    else
        LOCKSTEP_TELL(turn, "account", open->other, dispute, open->other, open->own, open->rounds - 1);
    return 0;
}

static int account_pay(struct lockstep_turn *turn, void *record, const void *message)
{
    const struct pay *pay = message;
    ((struct account *)record)->cents -= pay->cents;
    LOCKSTEP_TELL(turn, "account", pay->to, credit, pay->cents);
    return 0;
}

static int account_credit(struct lockstep_turn *turn, void *record, const void *message)
{
    struct account *receiver = record;
    const struct credit *credit = message;
    (void)turn;

    receiver->cents += credit->cents;
    receiver->history = receiver->history * 31 + (uint32_t)credit->cents;
    return 0;
}

static const char *const phases[] = {"open", NULL};
static const struct lockstep_rule rules[] = {LOCKSTEP_ON(0, pay, account_pay, 0),
                                             LOCKSTEP_ON(0, credit, account_credit, 0),
                                             LOCKSTEP_ON(0, dispute, account_dispute, 0),
                                             {0}};
static const struct lockstep_behaviour account = {
    .size = sizeof account, .type = "account", .record = &account_layout, .phases = phases, .rules = rules};

LOCKSTEP_ENTITIES("bank", "1", &account);
