/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_pb.c - reads the input as the request and as the response of each method, and as an event. A message that was read must
 * survive a round trip unchanged, and everything that shows messages must take any bytes. */
#include "base/assert.h"
#include "base/bucket.h"
#include "lockstep/errors.h"
#include "statemachine/records/notation.h"
#include "statemachine/records/pb_json.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static struct buffer written, shown[2];

static void message_show(struct buffer *to, const struct pb_type *type, const void *message)
{
    buffer_clear(to);
    struct json json = json_to_buffer(to);
    pb_json_write(&json, NULL, type, message);
}

static void message_check(const struct pb_type *type, struct slice bytes)
{
    union pb_any message, again;
    if (!pb_read_as(type, bytes, &message)) return;
    buffer_clear(&written);
    lk_assert(pb_append_as(type, &written, &message));
    lk_assert(buffer_count(&written) == pb_bytes_as(type, &message));
    lk_assert(pb_read_as(type, slice_of_buffer(&written), &again));
    message_show(&shown[0], type, &message);
    message_show(&shown[1], type, &again);
    lk_assert(slice_equals(slice_of_buffer(&shown[0]), slice_of_buffer(&shown[1])));
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    const struct slice input = slice_of_bytes(bytes, count);
    struct buffer lines;
    buffer_open(&lines, INT32_MAX);
    buffer_open(&written, INT32_MAX);
    for (int i = 0; i < 2; i++) buffer_open(&shown[i], INT32_MAX);
    const struct pb_type *const of_c_client[] = {
        &pb_propose_stream_request, &pb_propose_stream_response, &pb_propose_request, &pb_propose_response,
        &pb_query_request,          &pb_query_response,          &pb_watch_response,  &pb_locate_response};
    for (size_t i = 0; i < sizeof of_c_client / sizeof *of_c_client; i++) message_check(of_c_client[i], input);
    for (uint32_t kind = 0; kind <= UINT8_MAX; kind++) {
        const struct pb_method *method = pb_method_of(kind);
        if (method == NULL) continue;
        message_check(method->request, input);
        message_check(method->response, input);
        const struct target target = target_of_request(kind, input);
        lk_assert(target.bucket < BUCKETS || target.bucket == BUCKET_NONE);
        notation_write_reply(&lines, (enum pb_kind)kind, 0, input);
    }
    message_check(&pb_error, input);
    message_check(&pb_watch_entities_response, input);
    notation_write_reply(&lines, KIND_ASK, LOCKSTEP_PENDING, input);
    notation_write_reply(&lines, KIND_ASK, LOCKSTEP_MOVED, input);
    notation_write_event(&lines, slice_of("order/1"), input);
    notation_write_event(&lines, slice_of(EVENT_DEAD_LETTER), input);
    buffer_close(&lines);
    buffer_close(&written);
    for (int i = 0; i < 2; i++) buffer_close(&shown[i]);
    return 0;
}
