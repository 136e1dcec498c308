/* SPDX-License-Identifier: Apache-2.0 */
/* billing.c - meters each customer's usage, and has a worker send the invoices. See docs/timers-and-jobs.md.
 *
 *   used/CUSTOMER        the units since the last invoice; a timer of the same name ends the billing period
 *   invoice/JOB          the worker's receipt, or the reason why the invoice could not be sent */
#include <stdio.h>
#include <stdlib.h>

#include <lockstep/state.h>

#define PERIOD_NS UINT64_C(2000000000) /* a real service would wait a month */

static long units_at(struct lockstep_state *state, struct lockstep_bytes key)
{
    struct lockstep_bytes units = lockstep_text("0");
    lockstep_get(state, key, &units);
    return atol(lockstep_string(state, units));
}

static int billing_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    char customer[32], extra;
    unsigned short units;
    if (sscanf(lockstep_string(state, command), "use %31s %4hu %c", customer, &units, &extra) != 2)
        return lockstep_reject(state, 1, "the command is: use CUSTOMER UNITS");

    /* A customer's first usage starts the billing period. */
    struct lockstep_bytes key = lockstep_format(state, "used/%s", customer);
    if (!lockstep_timer_get(state, key, NULL))
        lockstep_timer_set(state, key, state->command->time_ns + PERIOD_NS, lockstep_text(customer));
    lockstep_put(state, key, lockstep_format(state, "%ld", units_at(state, key) + units));
    return 0;
}

static int billing_on_timer(struct lockstep_state *state, struct lockstep_bytes name, struct lockstep_bytes customer)
{
    lockstep_job(state, "invoices",
                 lockstep_format(state, "%s %ld", lockstep_string(state, customer), units_at(state, name)));
    lockstep_delete(state, name);
    return 0;
}

static int billing_on_answer(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes answer)
{
    if (answer.count == 0) return lockstep_reject(state, 2, "the receipt is missing");
    lockstep_put(state, lockstep_format(state, "invoice/%s", job->id), answer);
    return 0;
}

/* Called when the job's last attempt has failed. */
static int billing_on_failure(struct lockstep_state *state, const struct lockstep_job *job, struct lockstep_bytes why)
{
    const char *request = lockstep_string(state, job->request);
    struct lockstep_bytes note = lockstep_format(state, "%s not sent: %s", request, lockstep_string(state, why));

    lockstep_put(state, lockstep_format(state, "invoice/%s", job->id), note);
    return 0;
}

LOCKSTEP_MANAGED("billing", "1", .apply = billing_apply, .on_timer = billing_on_timer, .on_answer = billing_on_answer,
                 .on_failure = billing_on_failure);
