/* SPDX-License-Identifier: Apache-2.0 */
/* inspection.c - see inspection.h. */
#include "kit/sim/inspection.h"

#include <string.h>

#include "base/assert.h"
#include "statemachine/runtime.h"

enum { INSPECTION_REQUEST_BYTES = 512 };

static struct {
    char data[LOCKSTEP_REPLY_BYTES_MAX];
    size_t size;
    int32_t code;
} inspection_reply;

static void inspection_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                              const void *bytes, size_t count)
{
    (void)replies;
    (void)outcome;
    inspection_reply.code = code;
    inspection_reply.size = count;
    memcpy(inspection_reply.data, bytes, count);
}

struct slice inspection_send(const struct inspection *process, enum pb_kind kind, struct slice request,
                             int32_t *ret_code)
{
    struct lockstep_replies replies = {
        .size = sizeof replies, .answer = inspection_answer, .client = world_client_name(process->m->world)};
    const int rc =
        process->table->runtime->answer(process->machine, kind, (const uint8_t *)request.data, request.size, &replies);
    lk_assert(rc == 0);

    *ret_code = inspection_reply.code;
    return slice_of_bytes(inspection_reply.data, inspection_reply.size);
}

void inspection_call(const struct inspection *process, enum pb_kind kind, const void *request, void *ret)
{
    const struct pb_method *method = pb_method_of(kind);
    char bytes[INSPECTION_REQUEST_BYTES];
    lk_assert(pb_bytes_as(method->request, request) <= sizeof bytes);

    int32_t code = 0;
    const struct slice response =
        inspection_send(process, kind, slice_between(bytes, pb_write_as(method->request, bytes, request)), &code);
    if (code != 0 || !pb_read_as(method->response, response, ret))
        world_violated(process->m->world, "n%u's state machine gives no response to %s, with the code %d",
                       process->m->i + 1, method->path, code);
}
