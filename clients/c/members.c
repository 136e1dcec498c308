/* SPDX-License-Identifier: Apache-2.0 */
/* members.c - follows changes of membership.
 *
 * A client can outlive all nodes that its application has listed. While it gets answers, it therefore asks for the
 * current members once per second.
 *
 * Thread: the owner's. Owns: client->members_ns, and each endpoint's lists_members. */
#include "clients/c/internal.h"

void client_follow_members(struct lockstep_client *client)
{
    if (client->members_ns == 0) client->members_ns = client_now_ns() + CLIENT_MEMBERS_MS * CLIENT_MS_NS;
}

void client_members_learn(struct lockstep_client *client, const struct lockstep_status *status)
{
    for (uint32_t i = 0; i < status->member_count; i++)
        (void)endpoint_learn(client, status->members[i].client, status->cluster_id);
}

static void members_locate_answer(void *owner, struct endpoint *endpoint, const uint8_t *bytes, size_t n)
{
    (void)owner;
    struct lockstep_status status;

    /* A node without a cluster has only the addresses in its configuration file, and no id to protect them (C15). */
    if (status_read(slice_of_bytes(bytes, n), &status) && status.cluster_id != 0)
        client_members_learn(endpoint->client, &status);
}

static void members_locate_end(void *owner, struct endpoint *endpoint, const struct grpc_client_result *result)
{
    (void)owner;
    endpoint->lists_members = false;

    /* Do not fill the node's log with denials. */
    if (result->status == GRPC_PERMISSION_DENIED) endpoint->client->members_ns = UINT64_MAX;
}

static struct call_owner members_owner = {members_locate_answer, members_locate_end};

/* Ask a node that has just answered. This needs no timer, so an idle client stays silent. */
void client_members_step(struct lockstep_client *client, uint64_t now_ns)
{
    if (client->members_ns == 0 || now_ns < client->members_ns) return;

    for (struct endpoint *e = client->endpoints; e < client->endpoints + client->endpoint_count; e++) {
        if (e->state != ENDPOINT_READY || e->draining || e->lists_members) continue;
        if (e->answered_ns < client->members_ns) continue;

        int rc = endpoint_start_unary(e, rpc_path(RPC_LOCATE), 0, NULL, 0, slice_of(""), &members_owner,
                                      &(struct grpc_client_call *){0});
        e->lists_members = rc == 0;
        client->members_ns = now_ns + CLIENT_MEMBERS_MS * CLIENT_MS_NS;
        return;
    }
}
