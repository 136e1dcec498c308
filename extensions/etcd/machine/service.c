/* SPDX-License-Identifier: Apache-2.0 */
/* service.c - the state machine's table and its service, from the rows of ETCD_METHODS; the advice for calls that
 * are not served. */
#include "etcd.h"

#include "etcd_descriptors.h" /* the build makes it from etcd.proto */

static int etcd_handle(struct lockstep_state *state, struct lockstep_bytes request)
{
#define ETCD_FUNCTION(kind, path, function, http_paths) function,
    static void (*const functions[])(struct etcd *, struct lockstep_bytes) = {ETCD_METHODS(ETCD_FUNCTION)};
    return etcd_run(state, request, functions[state->command->method]);
}

#define ETCD_METHOD(kind, path, function, http_paths)                                                                  \
    {"/etcdserverpb." path, LOCKSTEP_METHOD_##kind, etcd_handle, http_paths},
static const struct lockstep_method methods[] = {ETCD_METHODS(ETCD_METHOD)};

static const struct lockstep_unserved unserved[] = {
    {"/etcdserverpb.Auth/ /v3/auth/", "etcd-api: there are no users or roles; make a certificate with `lockstep cert "
                                      "client NAME`, and give that name its "
                                      "permissions under [access]"},
    {"/etcdserverpb.Cluster/Member /v3/cluster/member/", "etcd-api: change the members with `lockstep member`"},
    {"/etcdserverpb.Maintenance/MoveLeader /v3/maintenance/transfer-leadership",
     "etcd-api: move the leader with `lockstep leader transfer`"},
    {"/etcdserverpb.Maintenance/Snapshot /v3/maintenance/snapshot",
     "etcd-api: make a backup with `lockstep backup create`, or a snapshot for etcd with `lockstep export etcd`"},
    {"/etcdserverpb.Maintenance/Hash /v3/maintenance/hash",
     "etcd-api: the replicas compare their hashes all the time; `lockstep status` shows any difference"},
    {"/etcdserverpb.Maintenance/Downgrade /v3/maintenance/downgrade",
     "etcd-api: go back with `lockstep machine upgrade` and the earlier file"},
    {"/etcdserverpb.KV/RangeStream", "etcd-api: RangeStream is not served; use Range with a limit"},
    {"/v3lockpb. /v3electionpb. /v3/lock/ /v3/election/", "etcd-api: the services Lock and Election are not served; "
                                                          "use a client that builds them from Txn and Watch, such as "
                                                          "etcdctl or Go's package concurrency"},
    {"/v2/ /v3alpha/ /v3beta/", "etcd-api: only the v3 API is served; its paths begin with /v3/"},
    {NULL, NULL},
};

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, etcd_descriptors, .unserved = unserved);

/* As in etcd, one request may delete any number of keys, so there is no budget. */
LOCKSTEP_MANAGED("etcd-api", "1", .on_timer = etcd_on_timer, .init = etcd_init, .report = etcd_report,
                 .service = &service, .queries_ignore_time = true, .budget = UINT64_MAX);
