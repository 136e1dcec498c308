/* SPDX-License-Identifier: Apache-2.0 */
/* callers.c - the callers that a proxy names in the metadata lockstep-caller. Thread: loop.
 *
 * The proxy authenticates its callers, and lockstep believes it. A caller has a name and a share of the proxy's quota,
 * but no permissions of its own: those stay with the connection (F19 in ../README.md). */
#include <string.h>

#include "base/text.h"
#include "server/api/calls/calls.h"

/* About what the codec and the handler keep for an open call, apart from its messages. */
constexpr size_t CALLER_CALL_BYTES = 4096;
/* An older build ignores the header. After a downgrade, all callers would be one client and get each other's replies. */
constexpr uint32_t CALLER_FORMAT_LEVEL = 700;

static bool caller_deny(const struct call *first, enum grpc_status status, const char *why,
                        struct admission_denial *ret)
{
    *ret = (struct admission_denial){.status = status};
    text_append(ret->text, sizeof ret->text, "%s", why);

    call_api(first)->counters.denied++;
    audit_refusal_of(first->connection, call_quota(first), first->path, status, why);
    return false;
}

/* Write PROXY/CALLER. Returns false if that is not a valid name. */
static bool caller_write_name(const char *proxy, struct slice caller, char ret[COMMAND_CLIENT_BYTES_MAX])
{
    const size_t bytes = strlen(proxy) + 1 + caller.size;
    if (bytes >= COMMAND_CLIENT_BYTES_MAX) return false;

    char *end = stpcpy(ret, proxy);
    *end++ = '/';
    end = mempcpy(end, caller.data, caller.size);
    *end = 0;
    return command_client_is_valid(ret, bytes + 1) && command_client_is_caller(ret);
}

static bool caller_check_format_level(const struct node *node, struct admission_denial *ret)
{
    if (node_cluster_format_level(node) >= CALLER_FORMAT_LEVEL) return true;

    /* A node that is starting may not know yet that the upgrade was finalized. */
    if (node_machine_has_caught_up(node))
        *ret = (struct admission_denial){
            GRPC_FAILED_PRECONDITION,
            "the cluster's format level has no callers; run `lockstep cluster finalize-upgrade` first"};
    else
        *ret = (struct admission_denial){GRPC_UNAVAILABLE, "this node is starting; ask another node"};
    return false;
}

bool caller_identify(struct call *first, const struct grpc_request *request, enum caller_rule rule,
                     struct admission_denial *ret)
{
    struct slice caller = slice_of("");
    size_t count = 0;
    for (size_t i = 0; i < request->pair_count; i++) {
        if (!slice_equals(request->pairs[i].name, slice_of(RPC_CALLER))) continue;
        caller = request->pairs[i].value;
        count++;
    }

    /* A proxy has no unlimited permission, so most calls need no lookup in [access]. */
    const struct connection *connection = first->connection;
    const bool is_proxy = first->unlimited_permissions == 0 && admission_row(connection)->is_proxy;
    if (count == 0 && (!is_proxy || rule != CALLER_REQUIRED)) return true;
    if (!is_proxy)
        return caller_deny(
            first, GRPC_PERMISSION_DENIED,
            "only a client whose certificate has the permission \"" ACCESS_PROXY "\" may send " RPC_CALLER, ret);
    if (!caller_check_format_level(connection->api->node, ret)) return false;

    char name[COMMAND_CLIENT_BYTES_MAX];
    if (count != 1 || !caller_write_name(connection->quota->client, caller, name))
        return caller_deny(first, GRPC_UNAUTHENTICATED,
                           "a proxy must send one " RPC_CALLER " of printable ASCII, without a space or a slash; "
                           "PROXY/CALLER may have 63 bytes",
                           ret);

    first->caller = quota_of_caller(connection, name);
    if (first->caller == nullptr) {
        *ret = (struct admission_denial){GRPC_RESOURCE_EXHAUSTED, "out of memory for calls; try again"};
        return false;
    }

    return rule != CALLER_FORBIDDEN ||
           caller_deny(first, GRPC_PERMISSION_DENIED,
                       "the caller of a proxy may call only the state machine's services", ret);
}

enum quota_kind caller_count_call(const struct call *call)
{
    const uint64_t *limits = call_api(call)->quotas.caller_limits;
    struct quota *caller = call->caller;
    const bool had_memory = caller->held_bytes < limits[QUOTA_MEMORY];

    caller->held_bytes += CALLER_CALL_BYTES;
    if (!call->unary) caller->used[QUOTA_STREAMS]++;

    if (!call->unary && caller->used[QUOTA_STREAMS] > limits[QUOTA_STREAMS]) return QUOTA_STREAMS;
    return had_memory ? QUOTA_NONE : QUOTA_MEMORY;
}

void caller_end_call(const struct call *call)
{
    call->caller->held_bytes -= CALLER_CALL_BYTES;
    if (!call->unary) call->caller->used[QUOTA_STREAMS]--;
    quota_release(call_api(call), call->caller);
}

bool caller_hold(const struct call *call, size_t bytes)
{
    if (call->caller == nullptr) return true;

    /* The request that crosses the limit is admitted, so that a small quota cannot block a large request forever. */
    if (call->caller->held_bytes >= call_api(call)->quotas.caller_limits[QUOTA_MEMORY]) return false;
    call->caller->held_bytes += bytes;
    return true;
}

void caller_drop(const struct call *call, size_t bytes)
{
    if (call->caller != nullptr) call->caller->held_bytes -= bytes;
}
