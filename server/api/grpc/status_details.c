/* SPDX-License-Identifier: Apache-2.0 */
/* status_details.c - see status_details.h. */
#include "server/api/grpc/status_details.h"

#include "base/assert.h"
#include "base/encoding.h"

static_assert(STATUS_DETAILS_BYTES_MAX + GRPC_PAIRS_BYTES_MAX <= GRPC_TRAILERS_BYTES_MAX, "the other trailers fit too");

struct grpc_pair status_details_write(enum grpc_status status, const char *message, struct lockstep_bytes details,
                                      char to[STATUS_DETAILS_BYTES_MAX])
{
    lk_assert(details.count <= LOCKSTEP_DETAILS_BYTES_MAX);

    /* Python's grpc_status rejects a Status whose message differs from grpc-message, so truncate it in the same way. */
    char sent[GRPC_STATUS_MESSAGE_BYTES_MAX];
    const size_t encoded_bytes = grpc_percent_encode(slice_of(message), sent, sizeof sent);
    const size_t sent_bytes = grpc_percent_decode((struct slice){sent, encoded_bytes}, sent, sizeof sent);

    /* No client could decode a Status whose message is not UTF-8. */
    const bool is_text = text_is_utf8((const uint8_t *)sent, sent_bytes);

    uint8_t bytes[STATUS_BYTES_MAX];
    uint8_t *end = lockstep_wire_put_uint(bytes, 1, status);
    end = lockstep_wire_put_bytes(end, 2, sent, is_text ? sent_bytes : 0);
    end = mempcpy(end, details.at, details.count);

    const char *value_end = text_write_base64(to, bytes, (size_t)(end - bytes));
    return (struct grpc_pair){slice_of(GRPC_STATUS_DETAILS), slice_between(to, value_end)};
}
