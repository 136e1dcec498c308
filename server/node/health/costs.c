/* SPDX-License-Identifier: Apache-2.0 */
/* costs.c - names the methods that come close to the limits of a call, before those limits make them fail.
 * Thread: loop. Owns: nothing. */
#include "base/text.h"
#include "proto/api/methods.h"
#include "server/node/health/health.h"
#include "server/node/health/profile.h"

/* Longer than a day, so that a nightly timer keeps its warning. */
static constexpr uint64_t COSTLY_CALL_KEPT_NS = 25 * 3600 * 1000 * NODE_MS;

static double costly_call_share(const struct health *health, const struct costly_call *call)
{
    if (call->budget == 0 || health->now_ns - call->seen_ns >= COSTLY_CALL_KEPT_NS) return 0;
    return (double)call->used / (double)call->budget;
}

bool node_budget_is_near(const struct health *health, struct problem_text *ret)
{
    const struct call_profile *profile = node_profile_view(health);
    const struct profiled_method *worst = nullptr;
    size_t count = 0;

    for (size_t i = 0; i < profile->method_count; i++) {
        const double share = costly_call_share(health, &profile->methods[i].costly);
        if (share == 0) continue;

        count++;
        if (worst == nullptr || share > costly_call_share(health, &worst->costly)) worst = &profile->methods[i];
    }
    if (worst == nullptr) return false;

    const struct costly_call *call = &worst->costly;
    char amount[64] = "exceeded";
    if (call->used <= call->budget) text_format(amount, sizeof amount, "used %s of", text_write_count(call->used).text);

    char others[80] = "";
    if (count > 1) text_format(others, sizeof others, ", and %zu methods in all have used over half", count);

    *ret = problem_fact("A call of %s has %s its budget of %s accesses%s", worst->key.name, amount,
                        text_write_count(call->budget).text, others);
    return true;
}

void node_list_long_calls(struct health *health, struct long_call_limits limits, char *text, size_t capacity)
{
    const struct call_profile *profile = node_profile_collect(health);
    for (size_t i = 0; i < profile->method_count; i++) {
        const struct profiled_method *method = &profile->methods[i];
        const uint64_t limit_ns = method->key.kind == PROFILE_QUERY ? limits.query_ns : limits.command_ns;
        const bool is_built_in = pb_method_at(slice_of(method->key.name)) != nullptr;
        if (method->longest_ns < limit_ns || is_built_in) continue;

        text_append(text, capacity, "%s%s (%.2f s)", text[0] != 0 ? ", " : "", method->key.name,
                    (double)method->longest_ns / 1e9);
    }
}
