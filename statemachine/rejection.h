/* SPDX-License-Identifier: Apache-2.0 */
/* rejection.h - decodes the number and the bytes with which a method of a service rejects a call.
 * The status and the author's code share one number, so both are kept for a repeated idempotency key. */
#ifndef LOCKSTEP_STATEMACHINE_REJECTION_H
#define LOCKSTEP_STATEMACHINE_REJECTION_H

#include "base/encoding.h"
#include "lockstep/service.h"

struct rejection {
    int32_t status;
    bool has_code;
    uint16_t code;
};

/* Undo lockstep_status_with_code(). Any other number becomes the status, even if gRPC has no such status. */
static inline struct rejection rejection_of(int32_t number)
{
    const uint8_t status = (uint8_t)number;
    const uint16_t code = (uint16_t)(number >> 8);
    const bool is_status = status > 0 && status <= LOCKSTEP_GRPC_UNAUTHENTICATED;

    if (is_status && number == lockstep_status_with_code((enum lockstep_grpc_status)status, code))
        return (struct rejection){.status = status, .has_code = true, .code = code};
    return (struct rejection){.status = number};
}

struct rejection_body {
    struct lockstep_bytes text;    /* up to the first zero byte */
    struct lockstep_bytes details; /* whole fields of a google.rpc.Status, up to LOCKSTEP_DETAILS_BYTES_MAX */
    bool lacks_details;            /* further ones do not fit, or are malformed */
};

/* The fields of a google.protobuf.Any. */
struct rejection_detail {
    struct lockstep_bytes type_url, message;
};

/* Read the next detail. Returns false at the end, or if the detail is malformed. */
static inline bool rejection_next_detail(struct lockstep_wire *details, struct rejection_detail *ret)
{
    struct lockstep_wire_field field;
    if (lockstep_wire_next(details, &field) != 1 || field.number != 3 || field.type != LOCKSTEP_WIRE_BYTES)
        return false;

    struct lockstep_wire any = lockstep_wire_of(field.bytes, field.count);
    int rc;
    *ret = (struct rejection_detail){lockstep_text(""), lockstep_text("")};
    while ((rc = lockstep_wire_next(&any, &field)) == 1) {
        if (field.number > 2 || field.type != LOCKSTEP_WIRE_BYTES) return false;
        *(field.number == 1 ? &ret->type_url : &ret->message) = (struct lockstep_bytes){field.bytes, field.count};
    }
    return rc == 0 && ret->type_url.count > 0 && text_is_utf8(ret->type_url.at, ret->type_url.count);
}

/* Undo lockstep_rejection_write(). The bytes come from a plugin, and may be anything. */
static inline struct rejection_body rejection_body_of(struct lockstep_bytes bytes)
{
    constexpr size_t mark_bytes = sizeof LOCKSTEP_DETAILS_MARK - 1;
    const char *begin = bytes.count > 0 ? bytes.at : "";
    const size_t text_bytes = strnlen(begin, bytes.count);
    const size_t rest_bytes = bytes.count - text_bytes;

    struct rejection_body body = {.text = {begin, text_bytes}, .details = {begin, 0}};
    if (rest_bytes < mark_bytes || memcmp(begin + text_bytes, LOCKSTEP_DETAILS_MARK, mark_bytes) != 0) return body;

    const uint8_t *details = (const uint8_t *)begin + text_bytes + mark_bytes;
    struct lockstep_wire wire = lockstep_wire_of(details, rest_bytes - mark_bytes);
    for (struct rejection_detail detail; rejection_next_detail(&wire, &detail);) {
        if (wire.at - details > LOCKSTEP_DETAILS_BYTES_MAX) break;
        body.details = (struct lockstep_bytes){details, (size_t)(wire.at - details)};
    }

    body.lacks_details = body.details.count < rest_bytes - mark_bytes;
    return body;
}

#endif
