/* SPDX-License-Identifier: Apache-2.0 */
/* ledger.c - accounts that transfer cents, and may be in debt. It has a deliberate bug for docs/finding-a-bug.md.
 * The map's keys are account names, and its values are balances as decimal text. */
#include <stdio.h>
#include <stdlib.h>

#include <lockstep/state.h>

static long ledger_balance(struct lockstep_state *state, const char *name)
{
    struct lockstep_bytes value;
    return lockstep_get(state, lockstep_text(name), &value) ? strtol(lockstep_string(state, value), NULL, 10) : 0;
}

static int ledger_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char from[32], to[32], digits[8], extra;
    if (sscanf(lockstep_string(state, command), "move %7[0-9] from %31s to %31s %c", digits, from, to, &extra) != 3)
        return lockstep_reject(state, 1, "the command is: move CENTS from NAME to NAME");

    long cents = strtol(digits, NULL, 10);
    long payer = ledger_balance(state, from), payee = ledger_balance(state, to);
    lockstep_put(state, lockstep_text(from), lockstep_format(state, "%ld", payer - cents));
    lockstep_put(state, lockstep_text(to), lockstep_format(state, "%ld", payee + cents));
    return 0;
}

/* The query is the name of an account. */
static int ledger_query(struct lockstep_state *state, struct lockstep_bytes name)
{
    return lockstep_printf(state, "%ld", ledger_balance(state, lockstep_string(state, name)));
}

/* A transfer neither creates nor destroys money, so all balances must add up to zero. */
static int ledger_invariant(struct lockstep_state *state)
{
    long sum = 0;
    for (struct lockstep_range all = {0}; lockstep_next(state, &all);)
        sum += strtol(lockstep_string(state, all.value), NULL, 10);
    if (sum == 0) return 0;

    struct lockstep_bytes why = lockstep_format(state, "the balances add up to %ld", sum);
    return lockstep_reject(state, 1, lockstep_string(state, why));
}

LOCKSTEP_MANAGED("ledger", "1", .apply = ledger_apply, .query = ledger_query, .invariant = ledger_invariant);
