/* SPDX-License-Identifier: Apache-2.0 */
/* costs.c - names the methods that come close to the limits of a call, before those limits make them fail.
 * Thread: loop. Owns: nothing. */
#include <inttypes.h>

#include "base/text.h"
#include "base/units.h"
#include "proto/api/methods.h"
#include "server/node/health/health.h"
#include "server/node/health/profile.h"

/* Longer than a day, so that a nightly timer keeps its warning. */
static constexpr uint64_t NEAR_BUDGET_KEPT_NS = 25 * NS_PER_HOUR;

/* A call beyond its budget has told its client, or left a dead letter. It may be just one oversized request. */
static constexpr uint64_t OVER_BUDGET_KEPT_NS = 10 * NS_PER_MINUTE;

/* A scan can use up the default budget this quickly, but only in a state of some size. */
static constexpr uint64_t QUICKEST_FULL_BUDGET_NS = 4 * NS_PER_MS;

static double costly_call_share(const struct health *health, const struct costly_call *call)
{
    const uint64_t kept_ns = call->used > call->budget ? OVER_BUDGET_KEPT_NS : NEAR_BUDGET_KEPT_NS;
    if (call->budget == 0 || health->now_ns - call->seen_ns >= kept_ns) return 0;

    return (double)call->used / (double)call->budget;
}

static const struct costly_call *method_costliest_call(const struct health *health,
                                                       const struct profiled_method *method)
{
    return costly_call_share(health, &method->over_budget) > 0 ? &method->over_budget : &method->near_budget;
}

bool node_budget_is_near(const struct health *health, struct problem_text *ret)
{
    const struct call_profile *profile = node_profile_view(health);
    const struct profiled_method *worst = nullptr;
    size_t count = 0;

    for (size_t i = 0; i < profile->method_count; i++) {
        const double share = costly_call_share(health, method_costliest_call(health, &profile->methods[i]));
        if (share == 0) continue;

        count++;
        if (worst == nullptr || share > costly_call_share(health, method_costliest_call(health, worst)))
            worst = &profile->methods[i];
    }
    if (worst == nullptr) return false;

    const struct costly_call *call = method_costliest_call(health, worst);
    char amount[64] = "exceeded";
    if (call->used <= call->budget) text_format(amount, sizeof amount, "used %s of", text_write_count(call->used).text);

    char others[80] = "";
    if (count > 1) text_format(others, sizeof others, ", and %zu methods in all have used over half", count);

    *ret = problem_fact("A call of %s has %s its budget of %s accesses%s", worst->key.name, amount,
                        text_write_count(call->budget).text, others);
    return true;
}

/* From which time on a command may not fit the limits. The active version counts no accesses, so this is a guess. */
static uint64_t long_command_ns(const struct health *health, struct call_limits limits)
{
    if (!limits.has_budget) return limits.cpu_ms * NS_PER_MS / 2;

    const uint64_t default_budgets = limits.cpu_ms / LOCKSTEP_CPU_LIMIT_MS_DEFAULT;
    const struct application_totals *state = node_application_totals(health);
    const uint64_t scan_cost = state->keys + state->bytes / 1024;

    const bool is_large = scan_cost >= default_budgets * LOCKSTEP_BUDGET_DEFAULT / 4;
    return default_budgets * (is_large ? QUICKEST_FULL_BUDGET_NS : PROFILE_SLOW_NS);
}

void node_list_long_calls(struct health *health, struct call_limits limits, char *text, size_t capacity)
{
    const struct call_profile *profile = node_profile_collect(health);
    const uint64_t command_ns = long_command_ns(health, limits);
    const uint64_t query_ns = limits.cpu_ms * NS_PER_MS / 2;

    for (size_t i = 0; i < profile->method_count; i++) {
        const struct profiled_method *method = &profile->methods[i];
        const bool is_built_in = pb_method_at(slice_of(method->key.name)) != nullptr;
        if (is_built_in || method->longest_ns <= (method->key.kind == PROFILE_QUERY ? query_ns : command_ns)) continue;

        text_append(text, capacity, "%s%s (%" PRIu64 " ms)", text[0] != 0 ? ", " : "", method->key.name,
                    method->longest_ns / NS_PER_MS);
    }
}
