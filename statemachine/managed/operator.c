/* SPDX-License-Identifier: Apache-2.0 */
/* operator.c - the size of the state, its quota, and the requests with which `lockstep state` shows and sets them.
 * Thread: the machine's.
 * Rules, worded in README.md: MS6 quota; MS8 operator's-methods; MS10 full-before-the-quota. */
#include <sys/param.h>

#include "proto/api/methods.h"
#include "statemachine/managed/managed_internal.h"

enum {
    PAGE_PAIRS_MAX = 10000, /* commands wait while a page is written */
    PAGE_ITEM_BYTES_MAX = LOCKSTEP_STATE_KEY_BYTES_MAX + MANAGED_LISTED_BYTES_MAX + 32,
};

uint64_t managed_usage_bytes(const struct managed *managed)
{
    const struct tree_totals *totals = tree_totals(managed->call.tree);
    return totals->bytes + LOCKSTEP_STATE_OVERHEAD_BYTES * totals->count;
}

uint64_t managed_quota_bytes(const struct managed *managed)
{
    return managed->quota_bytes != 0 ? managed->quota_bytes : managed->call.face.host->first_quota_bytes;
}

/* message  of at most PAGE_ITEM_BYTES_MAX */
static int managed_reply_as(struct lockstep_state *state, const struct pb_type *type, const void *message)
{
    char bytes[PAGE_ITEM_BYTES_MAX];
    return lockstep_reply(state, (struct lockstep_bytes){bytes, (size_t)(pb_write_as(type, bytes, message) - bytes)});
}

static int managed_list_keys(struct managed_call *call, const struct pb_list_keys_request *request)
{
    struct lockstep_state *state = &call->face;
    struct lockstep_range range = {.prefix = {request->prefix.text, request->prefix.bytes},
                                   .key = {request->after.text, request->after.bytes}};
    const uint32_t count_max = request->count != 0 ? MIN(request->count, PAGE_PAIRS_MAX) : PAGE_PAIRS_MAX;
    for (uint32_t count = 0; count < count_max; count++) {
        if (call->reply_bytes + 2 * PAGE_ITEM_BYTES_MAX > sizeof call->reply || !lockstep_next(state, &range)) break;
        const struct pb_stored_pair pair = {
            word_of_bytes(range.key.at, range.key.count), range.value.count,
            word_of_bytes(range.value.at, MIN(range.value.count, MANAGED_LISTED_BYTES_MAX))};
        (void)managed_reply_as(state, &pb_list_keys_response,
                               &(struct pb_list_keys_response){.pairs = PB_ITEMS(&pair, 1)});
    }
    return managed_reply_as(state, &pb_list_keys_response,
                            &(struct pb_list_keys_response){.left = lockstep_count(state, &range)});
}

static int managed_refuse_method(struct managed_call *call, int32_t code, const char *why)
{
    (void)managed_reply_as(&call->face, &pb_error, &(struct pb_error){.code = (uint32_t)code, .message = word_of(why)});
    call->failure = code;
    return 0;
}

int managed_operate(struct managed *managed, uint32_t kind, struct lockstep_bytes bytes)
{
    struct managed_call *call = &managed->call;
    union pb_any request;
    if (call->may_change ? kind != KIND_SET_LIMITS : kind != KIND_GET_USAGE && kind != KIND_LIST_KEYS)
        return managed_refuse_method(call, LOCKSTEP_NO_METHOD, RUNTIME_NO_ENTITIES);
    if (!pb_read_as(pb_method_of(kind)->request, word_of_bytes(bytes.at, bytes.count), &request) ||
        (kind == KIND_LIST_KEYS && MAX(request.list_keys_request.prefix.bytes, request.list_keys_request.after.bytes) >
                                       LOCKSTEP_STATE_KEY_BYTES_MAX))
        return managed_refuse_method(call, LOCKSTEP_MALFORMED, "the request cannot be read, or its key is too long");
    if (kind == KIND_SET_LIMITS && (request.limits.turns != 0 || request.limits.messages != 0))
        return managed_refuse_method(call, LOCKSTEP_MALFORMED, "the only limit of a managed machine is its quota");
    if (kind == KIND_SET_LIMITS && request.limits.quota != 0) managed->quota_bytes = request.limits.quota;
    const struct pb_usage usage = {.bytes = managed_usage_bytes(managed),
                                   .quota = managed_quota_bytes(managed),
                                   .managed = true,
                                   .keys = tree_totals(call->tree)->count};
    return kind == KIND_LIST_KEYS ? managed_list_keys(call, &request.list_keys_request)
                                  : managed_reply_as(&call->face, &pb_usage, &usage);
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
