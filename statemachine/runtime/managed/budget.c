/* SPDX-License-Identifier: Apache-2.0 */
/* budget.c - bounds what one call may cost the others.
 *
 * There are two limits. The budget counts accesses to the state, so all replicas reject the same call (MS18). The CPU
 * limit ends a loop that the budget cannot see. It is not deterministic, so the node enforces it, as it does a timeout.
 *
 * Thread: the state machine thread. */
#include <inttypes.h>
#include <sys/param.h>

#include "statemachine/runtime/managed/managed_internal.h"

/* A rejected call may spend this much more before its lookups fail. Its scans have ended, so most calls return before
 * that, and never miss a key that they know to exist. */
static constexpr int64_t BUDGET_GRACE = 10000;

static constexpr uint8_t ABANDONED_OVERDUE = 2; /* see `abandoned` in struct lockstep_host */

static constexpr uint64_t PROGRESS_CHANGES_PER_PAIR = 8;

static int64_t budget_of_definition(const struct lockstep_managed *definition)
{
    const uint64_t budget = runtime_declared_budget(definition);
    return budget != 0 ? (int64_t)MIN(budget, INT64_MAX) : LOCKSTEP_BUDGET_DEFAULT;
}

uint32_t managed_cpu_limit_ms(const struct lockstep_managed *definition)
{
    constexpr int64_t accesses_per_ms = LOCKSTEP_BUDGET_DEFAULT / LOCKSTEP_CPU_LIMIT_MS_DEFAULT;
    const int64_t ms = MAX(budget_of_definition(definition), LOCKSTEP_BUDGET_DEFAULT) / accesses_per_ms;
    return ms <= INT32_MAX ? (uint32_t)ms : 0;
}

void managed_budget_open(struct managed_call *call, const struct lockstep_managed *definition)
{
    const struct lockstep_host *host = call->interface.host;
    const bool is_waived = LOCKSTEP_HAS(host, waives_budget) && host->waives_budget(host->context) != 0;

    call->default_budget = is_waived ? BUDGET_UNLIMITED : budget_of_definition(definition);
    call->cpu_limit_ms = is_waived ? 0 : managed_cpu_limit_ms(definition);
    managed_budget_set(call, BUDGET_UNLIMITED);
}

void managed_limit_cpu(const struct managed_call *call, uint32_t ms)
{
    const struct lockstep_host *host = call->interface.host;
    if (LOCKSTEP_HAS(host, limit_cpu)) host->limit_cpu(host->context, ms);
}

void managed_budget_allow_progress(struct managed_call *call)
{
    const uint64_t pairs = call->totals[MANAGED_PAIRS]->count + call->totals[MANAGED_ROWS]->count;
    call->progress_left = PROGRESS_CHANGES_PER_PAIR * pairs;
}

void managed_allow(struct lockstep_state *state, uint64_t budget)
{
    struct managed_call *call = &managed_of_state(state)->call;
    if (call->failure != 0 || state->must_return) return;

    managed_limit_cpu(call, 0);

    const int64_t total = call->budget == BUDGET_OF_QUERY ? BUDGET_UNLIMITED : (int64_t)MIN(budget, INT64_MAX);
    if (total <= call->budget) return;

    /* Only the first raise earns progress, or a loop that keeps raising its budget would never time out. */
    if (call->budget == call->default_budget) managed_budget_allow_progress(call);
    call->budget_left += total - call->budget;
    call->budget = total;
}

void managed_budget_begin_query(struct managed_call *call)
{
    const struct lockstep_host *host = call->interface.host;
    if (call->cpu_limit_ms == 0) {
        managed_budget_set(call, BUDGET_UNLIMITED);
        return;
    }

    managed_budget_set(call, BUDGET_OF_QUERY);
    call->abandoned = LOCKSTEP_HAS(host, abandoned) ? host->abandoned(host->context) : nullptr;
}

static void managed_budget_report(const struct managed_call *call)
{
    const struct lockstep_host *host = call->interface.host;
    if (LOCKSTEP_HAS(host, report_budget))
        host->report_budget(host->context, managed_budget_used(call), (uint64_t)call->budget);
}

/* A query that reads the state may just be long, so the CPU limit never ends its process. One that looks endless, and that
 * nobody waits for, is asked to return. Its lookups stay true, because code in C may rely on them. */
static void budget_note_query_access(struct managed_call *call)
{
    managed_limit_cpu(call, call->cpu_limit_ms);

    const bool is_overdue = call->abandoned != nullptr && *call->abandoned >= ABANDONED_OVERDUE;
    if (is_overdue && managed_budget_used(call) > (uint64_t)call->default_budget) call->interface.must_return = true;
}

bool managed_budget_overrun(struct managed_call *call)
{
    /* A query has nothing to spend, so each of its accesses comes here. */
    if (call->budget == BUDGET_OF_QUERY) {
        budget_note_query_access(call);
        return true;
    }

    /* The call may never return now. So restore a lifted CPU limit, and let `status` show the real cause. */
    if (call->failure == 0) {
        managed_limit_cpu(call, call->cpu_limit_ms);
        managed_budget_report(call);
        call->progress_left = 0;
    }

    managed_call_refuse(call, LOCKSTEP_BAD_SIZE,
                        "this call needs more than its budget of %" PRId64 " accesses to the state, where each KiB of "
                        "a value counts as one more; do less in one call, or let the handler raise its budget with "
                        "lockstep_allow(), allow() or Allow()",
                        call->budget);
    if (call->budget_left >= -BUDGET_GRACE) return true;

    call->may_change = false;
    call->interface.must_return = true;
    return false;
}

void managed_budget_end_costly(struct managed_call *call)
{
    call->interface.must_return = false;
    if (call->budget != BUDGET_OF_QUERY) managed_budget_report(call);
}
