/* SPDX-License-Identifier: Apache-2.0 */
/* operator.c - the size of the state, its quota, and the requests with which `lockstep state` shows and sets them.
 * The requests have the same form as those for entities. Thread: the machine's.
 * Rules, worded in README.md: MS6 quota; MS8 operator's-entity. */
#include <inttypes.h>

#include "statemachine/entities/json.h"
#include "statemachine/managed/managed_internal.h"

struct managed_limits {
    uint64_t quota; /* 0 = unchanged */
};
LOCKSTEP_LAYOUT(managed_limits, quota);

uint64_t managed_usage_bytes(const struct managed *managed)
{
    const struct tree_totals *totals = tree_totals(managed->call.tree);
    return totals->bytes + LOCKSTEP_STATE_OVERHEAD_BYTES * totals->count;
}

uint64_t managed_quota_bytes(const struct managed *managed)
{
    return managed->quota_bytes != 0 ? managed->quota_bytes : managed->call.face.host->first_quota_bytes;
}

static int managed_describe_usage(struct managed *managed)
{
    return lockstep_printf(&managed->call.face, "{\"bytes\":%" PRIu64 ",\"quota\":%" PRIu64 ",\"keys\":%" PRIu64 "}",
                           managed_usage_bytes(managed), managed_quota_bytes(managed),
                           tree_totals(managed->call.tree)->count);
}

int managed_operate(struct managed *managed, struct lockstep_bytes request)
{
    char why[WHY_BYTES] = "the operator's entity takes the query .usage, and the command .limits";
    struct scan scan = scan_of(request.count > 0 ? request.at : "", request.count, why);
    struct word verb = scan_word(&scan);
    struct managed_limits limits;
    if (word_is(verb, ".usage") && scan_is_at_end(&scan)) return managed_describe_usage(managed);
    if (word_is(verb, ".limits") && managed->call.may_change && scan_record(&scan, &managed_limits_layout, &limits)) {
        if (limits.quota != 0) managed->quota_bytes = limits.quota;
        return managed_describe_usage(managed);
    }
    managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, "%s", why);
    return 0;
}
