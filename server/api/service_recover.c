/* SPDX-License-Identifier: Apache-2.0 */
/* service_recover.c - Recover. Thread: loop. Used rarely: protobuf-c encodes and decodes the messages. This file
 * only checks the request. The server then closes the node, makes it the only member, and opens it again. */
#include <string.h>

#include "proto/lockstep.pb-c.h"
#include "server/api/internal.h"

static void recover_message(struct call *call, const uint8_t *bytes, size_t n)
{
    struct api *api = call->connection->api;
    char why[NODE_WHY_BYTES_MAX];
    const Lockstep__V1__RecoverRequest *request =
        call_request(call, &lockstep__v1__recover_request__descriptor, bytes, n);
    if (request == NULL) return;
    if (api->stopping) {
        call_fail(call, LOCKSTEP_EUNAVAILABLE, "the recovery");
        return;
    }
    const struct node_options *options = node_options_of(api->node);
    node_status_read(api->node, &api->status);
    if (strcmp(request->cluster, options->cluster) != 0 || request->cluster_id != node_cluster_id(api->node) ||
        request->member_id != api->status.identity.member_id) {
        call_finish(call, GRPC_FAILED_PRECONDITION,
                    "this plan was made for another node, or the cluster has changed since: nothing was changed; run "
                    "recover again");
        return;
    }
    if (node_recover_check(api->node, why, sizeof why) != 0) {
        call_finish(call, GRPC_FAILED_PRECONDITION, why);
        return;
    }
    Lockstep__V1__RecoverResponse response = LOCKSTEP__V1__RECOVER_RESPONSE__INIT;
    response.cluster_id = api->options.recover(api->options.recover_context);
    call_respond(call, &response.base);
}

const struct method method_recover = {.message = recover_message};
