/* SPDX-License-Identifier: Apache-2.0 */
/* service_overview.c - the RPC Overview. Thread: loop. */
#include "proto/lockstep.pb-c.h"
#include "server/front/front_internal.h"

static void overview_message(struct call *call, const uint8_t *bytes, size_t n)
{
    if (call_request(call, &lockstep__v1__overview_request__descriptor, bytes, n) == NULL) return;
    Lockstep__V1__OverviewResponse response = LOCKSTEP__V1__OVERVIEW_RESPONSE__INIT;
    response.format = 1;
    call_respond(call, &response.base);
}

const struct method method_overview = {.message = overview_message};
