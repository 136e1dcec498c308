/* SPDX-License-Identifier: Apache-2.0 */
/* keys.c - tells a client why its idempotency key was rejected, and what to do. Thread: loop. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "base/text.h"
#include "base/units.h"
#include "server/api/calls/calls.h"

const char *key_error_text(const struct api *api, int error, char scratch[API_ERROR_TEXT_BYTES_MAX])
{
    if (error == LOCKSTEP_EWINDOW)
        return "the date of this idempotency-key is too old to tell whether an earlier copy was applied; query the "
               "state, and check this client's clock";

    snprintf(scratch, API_ERROR_TEXT_BYTES_MAX,
             "this client has used its share of idempotency keys, which are kept for %s; send fewer, or dated keys "
             "(lockstep-MILLISECONDS-RANDOM; a RANDOM of 32 bytes counts for all clients), or have an operator check "
             "`lockstep status`",
             text_write_duration(node_key_retention_ns(api->node)).text);
    return scratch;
}

/* A call that is younger than the window cannot have been applied, so its client may take a new key (E12). */
void call_fail_for_key_date(struct call *call, uint64_t window_ms)
{
    char scratch[API_ERROR_TEXT_BYTES_MAX], window[24];
    snprintf(window, sizeof window, "%" PRIu64, window_ms);

    const struct grpc_pair pair = {slice_of("lockstep-key-window-ms"), slice_of(window)};
    call_finish_with(call, GRPC_OUT_OF_RANGE, key_error_text(call_api(call), LOCKSTEP_EWINDOW, scratch), &pair, 1);
}

void call_fail_for_key(struct call *call, const struct reply *reply)
{
    /* Each attempt goes through the log, so ask for a long pause. */
    if (reply->error == LOCKSTEP_EFULL) {
        char scratch[API_ERROR_TEXT_BYTES_MAX];
        call_fail_full(call, key_error_text(call_api(call), reply->error, scratch));
        return;
    }

    uint64_t window_ns = 0;
    if (reply->body_bytes == sizeof window_ns) memcpy(&window_ns, reply->body, sizeof window_ns);
    call_fail_for_key_date(call, window_ns / NS_PER_MS);
}
