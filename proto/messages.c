/* SPDX-License-Identifier: Apache-2.0 */
/* messages.c - the frequent messages. A field is identified by its number and wire type together. */
#include "proto/messages.h"

#include <sys/param.h>

#define FIELD(number, type) ((uint32_t)(number) << 3 | (uint32_t)(type))

/* For the functions that run for each command of a stream: a field then costs no call, and stays in registers. */
#define FLAT __attribute__((flatten))

static uint32_t key(const struct lockstep_wire_field *field)
{
    return field->number << 3 | (uint32_t)field->type;
}

/* protobuf sends a negative int32 as ten bytes, with the sign extended to 64 bits. */
static uint64_t int32_out(int32_t value)
{
    return (uint64_t)(int64_t)value;
}

static int32_t int32_in(uint64_t value)
{
    return (int32_t)(uint32_t)value;
}

FLAT int propose_request_read(const uint8_t *bytes, size_t count, struct propose_request *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct propose_request){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_BYTES):
            ret->command = field.bytes;
            ret->command_bytes = field.count;
            break;
        case FIELD(2, LOCKSTEP_WIRE_FIXED64): ret->session = field.value; break;
        case FIELD(3, LOCKSTEP_WIRE_FIXED64): ret->seq = field.value; break;
        case FIELD(4, LOCKSTEP_WIRE_VARINT): ret->kind = (uint32_t)MIN(field.value, UINT32_MAX); break;
        default: break;
        }
    }
    return rc;
}

size_t propose_request_bytes(const struct propose_request *request)
{
    return lockstep_wire_bytes_bytes(request->command_bytes) + lockstep_wire_fixed64_bytes(request->session) +
           lockstep_wire_fixed64_bytes(request->seq) + lockstep_wire_uint_bytes(request->kind);
}

uint8_t *propose_request_put(uint8_t *to, const struct propose_request *request)
{
    to = lockstep_wire_put_bytes(to, 1, request->command, request->command_bytes);
    to = lockstep_wire_put_fixed64(to, 2, request->session);
    to = lockstep_wire_put_fixed64(to, 3, request->seq);
    return lockstep_wire_put_uint(to, 4, request->kind);
}

/* Get the next item of a stream message: a nested message in field 1. */
static int next_item(struct lockstep_wire *wire, struct lockstep_wire_field *field)
{
    int rc;
    while ((rc = lockstep_wire_next(wire, field)) == 1)
        if (key(field) == FIELD(1, LOCKSTEP_WIRE_BYTES)) return 1;
    return rc;
}

FLAT int propose_stream_request_next(struct lockstep_wire *wire, struct propose_request *ret)
{
    struct lockstep_wire_field field;
    int rc = next_item(wire, &field);
    if (rc != 1) return rc;
    rc = propose_request_read(field.bytes, field.count, ret);
    return rc == 0 ? 1 : rc;
}

size_t propose_stream_request_item_bytes(const struct propose_request *request)
{
    size_t bytes = propose_request_bytes(request);
    return lockstep_wire_head_bytes(bytes) + bytes;
}

uint8_t *propose_stream_request_item_put(uint8_t *to, const struct propose_request *request)
{
    return propose_request_put(lockstep_wire_put_head(to, 1, propose_request_bytes(request)), request);
}

int propose_response_read(const uint8_t *bytes, size_t count, struct propose_response *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct propose_response){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_BYTES):
            ret->reply.body = field.bytes;
            ret->reply.body_bytes = field.count;
            break;
        case FIELD(2, LOCKSTEP_WIRE_VARINT): ret->reply.code = int32_in(field.value); break;
        case FIELD(3, LOCKSTEP_WIRE_FIXED64): ret->reply.index = field.value; break;
        case FIELD(4, LOCKSTEP_WIRE_FIXED64): ret->reply.position = field.value; break;
        case FIELD(5, LOCKSTEP_WIRE_VARINT): ret->durability = (uint32_t)field.value; break;
        case FIELD(6, LOCKSTEP_WIRE_FIXED64): ret->cluster_id = field.value; break;
        case FIELD(7, LOCKSTEP_WIRE_VARINT): ret->reply.is_repeated = field.value != 0; break;
        default: break;
        }
    }
    return rc;
}

size_t propose_response_bytes(const struct propose_response *response)
{
    return lockstep_wire_bytes_bytes(response->reply.body_bytes) +
           lockstep_wire_uint_bytes(int32_out(response->reply.code)) +
           lockstep_wire_fixed64_bytes(response->reply.index) + lockstep_wire_fixed64_bytes(response->reply.position) +
           lockstep_wire_uint_bytes(response->reply.is_repeated) + lockstep_wire_uint_bytes(response->durability) +
           lockstep_wire_fixed64_bytes(response->cluster_id);
}

uint8_t *propose_response_put(uint8_t *to, const struct propose_response *response)
{
    to = lockstep_wire_put_bytes(to, 1, response->reply.body, response->reply.body_bytes);
    to = lockstep_wire_put_uint(to, 2, int32_out(response->reply.code));
    to = lockstep_wire_put_fixed64(to, 3, response->reply.index);
    to = lockstep_wire_put_fixed64(to, 4, response->reply.position);
    to = lockstep_wire_put_uint(to, 5, response->durability);
    return lockstep_wire_put_uint(lockstep_wire_put_fixed64(to, 6, response->cluster_id), 7,
                                  response->reply.is_repeated);
}

static int propose_result_read(const uint8_t *bytes, size_t count, struct propose_result *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct propose_result){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_VARINT): ret->outcome = (uint32_t)field.value; break;
        case FIELD(2, LOCKSTEP_WIRE_BYTES):
            rc = propose_response_read(field.bytes, field.count, &ret->response);
            if (rc != 0) return rc;
            break;
        case FIELD(3, LOCKSTEP_WIRE_BYTES):
            ret->error = (const char *)field.bytes;
            ret->error_bytes = field.count;
            break;
        case FIELD(4, LOCKSTEP_WIRE_VARINT): ret->status = (uint32_t)field.value; break;
        case FIELD(5, LOCKSTEP_WIRE_VARINT): ret->quarantined = field.value != 0; break;
        default: break;
        }
    }
    return rc;
}

int propose_stream_response_next(struct lockstep_wire *wire, struct propose_result *ret)
{
    struct lockstep_wire_field field;
    int rc = next_item(wire, &field);
    if (rc != 1) return rc;
    rc = propose_result_read(field.bytes, field.count, ret);
    return rc == 0 ? 1 : rc;
}

static size_t propose_result_bytes(const struct propose_result *result)
{
    size_t bytes = lockstep_wire_uint_bytes(result->outcome) + lockstep_wire_bytes_bytes(result->error_bytes) +
                   lockstep_wire_uint_bytes(result->status) + lockstep_wire_uint_bytes(result->quarantined);
    if (result->outcome != PROPOSE_APPLIED && result->outcome != PROPOSE_SKIPPED) return bytes;
    size_t response = propose_response_bytes(&result->response);
    return bytes + lockstep_wire_head_bytes(response) + response;
}

FLAT size_t propose_stream_response_item_bytes(const struct propose_result *result)
{
    size_t bytes = propose_result_bytes(result);
    return lockstep_wire_head_bytes(bytes) + bytes;
}

static uint8_t *propose_result_put(uint8_t *to, const struct propose_result *result)
{
    to = lockstep_wire_put_uint(to, 1, result->outcome);
    if (result->outcome == PROPOSE_APPLIED || result->outcome == PROPOSE_SKIPPED) {
        to = lockstep_wire_put_head(to, 2, propose_response_bytes(&result->response));
        to = propose_response_put(to, &result->response);
    }
    to = lockstep_wire_put_bytes(to, 3, result->error, result->error_bytes);
    to = lockstep_wire_put_uint(to, 4, result->status);
    return lockstep_wire_put_uint(to, 5, result->quarantined);
}

FLAT uint8_t *propose_stream_response_item_put(uint8_t *to, const struct propose_result *result)
{
    return propose_result_put(lockstep_wire_put_head(to, 1, propose_result_bytes(result)), result);
}

int session_request_read(const uint8_t *bytes, size_t count, uint64_t *ret_session)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret_session = 0;
    while ((rc = lockstep_wire_next(&wire, &field)) == 1)
        if (key(&field) == FIELD(1, LOCKSTEP_WIRE_FIXED64)) *ret_session = field.value;
    return rc;
}

uint8_t *session_request_put(uint8_t *to, uint64_t session)
{
    return lockstep_wire_put_fixed64(to, 1, session);
}

int session_response_read(const uint8_t *bytes, size_t count, struct session_response *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct session_response){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_FIXED64): ret->session = field.value; break;
        case FIELD(2, LOCKSTEP_WIRE_FIXED64): ret->expiry_ms = field.value; break;
        case FIELD(3, LOCKSTEP_WIRE_VARINT): ret->window = (uint32_t)field.value; break;
        default: break;
        }
    }
    return rc;
}

size_t session_response_bytes(const struct session_response *response)
{
    return lockstep_wire_fixed64_bytes(response->session) + lockstep_wire_fixed64_bytes(response->expiry_ms) +
           lockstep_wire_uint_bytes(response->window);
}

uint8_t *session_response_put(uint8_t *to, const struct session_response *response)
{
    to = lockstep_wire_put_fixed64(to, 1, response->session);
    to = lockstep_wire_put_fixed64(to, 2, response->expiry_ms);
    return lockstep_wire_put_uint(to, 3, response->window);
}

int query_request_read(const uint8_t *bytes, size_t count, struct query_request *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct query_request){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_BYTES):
            ret->query = field.bytes;
            ret->query_bytes = field.count;
            break;
        case FIELD(2, LOCKSTEP_WIRE_VARINT): ret->kind = (uint32_t)MIN(field.value, UINT32_MAX); break;
        case FIELD(3, LOCKSTEP_WIRE_VARINT): ret->consistency = (uint32_t)field.value; break;
        case FIELD(4, LOCKSTEP_WIRE_FIXED64): ret->min_index = field.value; break;
        case FIELD(5, LOCKSTEP_WIRE_VARINT): ret->max_staleness_ms = (uint32_t)field.value; break;
        case FIELD(6, LOCKSTEP_WIRE_FIXED64): ret->cluster_id = field.value; break;
        default: break;
        }
    }
    return rc;
}

size_t query_request_bytes(const struct query_request *request)
{
    return lockstep_wire_bytes_bytes(request->query_bytes) + lockstep_wire_uint_bytes(request->kind) +
           lockstep_wire_uint_bytes(request->consistency) + lockstep_wire_fixed64_bytes(request->min_index) +
           lockstep_wire_uint_bytes(request->max_staleness_ms) + lockstep_wire_fixed64_bytes(request->cluster_id);
}

uint8_t *query_request_put(uint8_t *to, const struct query_request *request)
{
    to = lockstep_wire_put_bytes(to, 1, request->query, request->query_bytes);
    to = lockstep_wire_put_uint(to, 2, request->kind);
    to = lockstep_wire_put_uint(to, 3, request->consistency);
    to = lockstep_wire_put_fixed64(to, 4, request->min_index);
    to = lockstep_wire_put_uint(to, 5, request->max_staleness_ms);
    return lockstep_wire_put_fixed64(to, 6, request->cluster_id);
}

int query_response_read(const uint8_t *bytes, size_t count, struct query_response *ret)
{
    struct lockstep_wire wire = lockstep_wire_of(bytes, count);
    struct lockstep_wire_field field;
    int rc;
    *ret = (struct query_response){0};
    while ((rc = lockstep_wire_next(&wire, &field)) == 1) {
        switch (key(&field)) {
        case FIELD(1, LOCKSTEP_WIRE_BYTES):
            ret->reply.body = field.bytes;
            ret->reply.body_bytes = field.count;
            break;
        case FIELD(2, LOCKSTEP_WIRE_VARINT): ret->reply.code = int32_in(field.value); break;
        case FIELD(3, LOCKSTEP_WIRE_FIXED64): ret->reply.index = field.value; break;
        case FIELD(4, LOCKSTEP_WIRE_FIXED64): ret->cluster_id = field.value; break;
        default: break;
        }
    }
    return rc;
}

size_t query_response_bytes(const struct query_response *response)
{
    return lockstep_wire_bytes_bytes(response->reply.body_bytes) +
           lockstep_wire_uint_bytes(int32_out(response->reply.code)) +
           lockstep_wire_fixed64_bytes(response->reply.index) + lockstep_wire_fixed64_bytes(response->cluster_id);
}

uint8_t *query_response_put(uint8_t *to, const struct query_response *response)
{
    to = lockstep_wire_put_bytes(to, 1, response->reply.body, response->reply.body_bytes);
    to = lockstep_wire_put_uint(to, 2, int32_out(response->reply.code));
    to = lockstep_wire_put_fixed64(to, 3, response->reply.index);
    return lockstep_wire_put_fixed64(to, 4, response->cluster_id);
}
