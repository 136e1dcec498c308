/* SPDX-License-Identifier: Apache-2.0 */
/* request_fields.h - describes the fields of a protobuf message type, and edits them in an encoded message.
 * `descriptors` is a FileDescriptorSet, into which all descriptions point. Thread: any. */
#ifndef LOCKSTEP_KIT_TESTING_REQUEST_FIELDS_H
#define LOCKSTEP_KIT_TESTING_REQUEST_FIELDS_H

#include "base/buffer.h"
#include "proto/descriptors.h"

#define ANY_TYPE_NAME "google.protobuf.Any"
enum { ANY_TYPE_URL = 1, ANY_VALUE = 2 }; /* its fields */

struct request_field {
    uint32_t number, type;
    uint32_t oneof; /* 1 + the index of its oneof; 0 = it is in none */
    bool is_repeated, is_map;
    bool is_required;                   /* without it, or another member of its oneof, the message has no JSON */
    struct slice type_name, descriptor; /* of a message or an enum */
};

/* A field that stands for a whole message of the type with this full name. Its descriptor is empty if there is none. */
struct request_field request_field_of_type(struct slice descriptors, struct slice type_name);

/* Append the fields of the owner's type to a buffer of struct request_field. */
void request_fields_list(struct slice descriptors, const struct request_field *owner, struct buffer *to);
#define REQUEST_FIELDS(buffer)      ((struct request_field *)(void *)(buffer).memory)
#define REQUEST_FIELD_COUNT(buffer) ((buffer).end / sizeof(struct request_field))

/* Whether protoc has made up this message type for the entries of a map. */
bool request_descriptor_is_map_entry(struct slice descriptor);

bool request_field_is_text(const struct request_field *field);

/* Whether two different fields are members of the same oneof. */
bool request_fields_are_rivals(const struct request_field *a, const struct request_field *b);

/* Append a field that is a string, bytes or a message. */
void request_put_bytes(struct buffer *to, uint32_t number, struct slice bytes);

/* Append a field of any other type. `bits` is the value in the field's own encoding. */
void request_put_number(struct buffer *to, const struct request_field *field, uint64_t bits);

/* Append the occurrences of the field with this number to ret_taken, and the other fields to ret_rest. Returns the
 * content of the last occurrence. */
struct slice request_take_field(struct slice message, uint32_t number, struct buffer *ret_rest,
                                struct buffer *ret_taken);

#endif
