/* SPDX-License-Identifier: Apache-2.0 */
/* operator.c - the size of the state, its quota, and the requests with which `lockstep state` shows and sets them.
 * docs/builtin-commands.md describes the requests. Thread: the machine's.
 * Rules, worded in README.md: MS6 quota; MS8 operator's-entity; MS10 full-before-the-quota. */
#include <inttypes.h>
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/entities/records/json.h"
#include "statemachine/managed/managed_internal.h"

enum {
    PAGE_PAIRS_MAX = 10000, /* commands wait while a page is written */
    PAGE_LINE_BYTES_MAX = 2 * (LOCKSTEP_STATE_KEY_BYTES_MAX + MANAGED_LISTED_BYTES_MAX) + 32,
};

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

/* --- .pairs --- */

struct managed_page {
    struct lockstep_range range;
    uint64_t limit;
    uint8_t prefix[LOCKSTEP_STATE_KEY_BYTES_MAX], after[LOCKSTEP_STATE_KEY_BYTES_MAX];
};

static bool managed_page_read_key(struct word hex, uint8_t *to, struct lockstep_bytes *ret)
{
    *ret = (struct lockstep_bytes){to, hex.bytes / 2};
    return ret->count <= LOCKSTEP_STATE_KEY_BYTES_MAX && text_parse_hex(hex.text, hex.bytes, to);
}

static bool managed_page_read(struct scan *scan, struct managed_page *ret)
{
    bool is_valid = true;
    ret->range = (struct lockstep_range){0};
    ret->limit = PAGE_PAIRS_MAX;
    while (is_valid && !scan_is_at_end(scan)) {
        struct word value = scan_word(scan), name = word_split(&value, '=');
        if (word_is(name, "prefix"))
            is_valid = managed_page_read_key(value, ret->prefix, &ret->range.prefix);
        else if (word_is(name, "after"))
            is_valid = managed_page_read_key(value, ret->after, &ret->range.key);
        else
            is_valid = word_is(name, "limit") && (ret->limit = word_to_number(value)) != 0;
    }
    return is_valid;
}

/* A line "KEY SIZE VALUE" for each pair, and a last line that tells how many pairs are left. */
static int managed_list_pairs(struct managed_call *call, struct scan *scan)
{
    struct lockstep_state *state = &call->face;
    struct managed_page page;
    char line[PAGE_LINE_BYTES_MAX];
    if (!managed_page_read(scan, &page)) {
        managed_call_refuse(call, LOCKSTEP_MALFORMED, "write .pairs [prefix=HEX] [after=HEX] [limit=N]");
        return 0;
    }
    for (uint64_t count = 0; count < MIN(page.limit, PAGE_PAIRS_MAX); count++) {
        if (call->reply_bytes + 2 * sizeof line > sizeof call->reply || !lockstep_next(state, &page.range)) break;
        const struct lockstep_bytes key = page.range.key, value = page.range.value;
        char *end = text_write_hex(line, key.at, key.count);
        end = format_word(format_number(format_word(end, " "), value.count), " ");
        end = format_word(text_write_hex(end, value.at, MIN(value.count, MANAGED_LISTED_BYTES_MAX)), "\n");
        (void)lockstep_reply(state, (struct lockstep_bytes){line, (size_t)(end - line)});
    }
    return lockstep_printf(state, "{\"left\":%" PRIu64 "}", lockstep_count(state, &page.range));
}

int managed_operate(struct managed *managed, struct lockstep_bytes request)
{
    char why[WHY_BYTES] = "the operator's entity takes the queries .usage and .pairs, and the command .limits";
    struct scan scan = scan_of(request.count > 0 ? request.at : "", request.count, why);
    struct word verb = scan_word(&scan);
    struct managed_limits limits;
    if (word_is(verb, ".usage") && scan_is_at_end(&scan)) return managed_describe_usage(managed);
    if (word_is(verb, ".pairs") && !managed->call.may_change) return managed_list_pairs(&managed->call, &scan);
    if (word_is(verb, ".limits") && managed->call.may_change && scan_record(&scan, &managed_limits_layout, &limits)) {
        if (limits.quota != 0) managed->quota_bytes = limits.quota;
        return managed_describe_usage(managed);
    }
    managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, "%s", why);
    return 0;
}

/* MS10: a snapshot does not hold refused_bytes, so the other two margins follow from the state alone. */
void managed_report(void *machine, struct application *ret)
{
    const struct managed *managed = machine;
    uint64_t bytes = managed_usage_bytes(managed), quota_bytes = managed_quota_bytes(managed);
    uint64_t keys = tree_totals(managed->call.tree)->count, average_bytes = keys > 0 ? bytes / keys : 0;
    ret->totals = (struct application_totals){
        .bytes = bytes,
        .quota_bytes = quota_bytes,
        .timer_ns = managed->timer_ns,
        .is_managed = true,
        .keys = keys,
        .margin_bytes = MAX(managed->refused_bytes, MAX(average_bytes, quota_bytes / 100)),
    };
}
