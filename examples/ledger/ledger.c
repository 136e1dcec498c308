/* SPDX-License-Identifier: Apache-2.0 */
/* ledger.c - accounts that move cents to each other, and may be in debt. The machine has a bug, which docs/finding-a-bug.md finds.
 * The key of an account is its name, and the value is its balance in decimal digits. */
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

static int ledger_invariant(struct lockstep_state *state)
{
    long sum = 0;
    for (struct lockstep_range all = {0}; lockstep_next(state, &all);)
        sum += strtol(lockstep_string(state, all.value), NULL, 10);
    if (sum == 0) return 0;
    return lockstep_reject(state, 1, lockstep_string(state, lockstep_format(state, "the balances add up to %ld", sum)));
}

LOCKSTEP_MANAGED("ledger", "1", .apply = ledger_apply, .query = ledger_query, .invariant = ledger_invariant);
