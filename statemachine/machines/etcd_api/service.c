/* SPDX-License-Identifier: Apache-2.0 */
/* service.c - the machine's table and its service, from the rows of ETCD_METHODS. */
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

static const struct lockstep_service service = LOCKSTEP_SERVICE(methods, etcd_descriptors);

LOCKSTEP_MANAGED("etcd-api", "1", .on_timer = etcd_on_timer, .init = etcd_init, .report = etcd_report,
                 .service = &service);
