/* SPDX-License-Identifier: Apache-2.0 */
/* pb.h - the messages of entities.proto, jobs.proto and shards.proto, and those of lockstep.proto that the C client
 * needs, as plain structs: AskRequest is struct pb_ask_request. Pure functions; any thread.
 *
 * State machine runtimes use these messages too. So unlike protobuf-c, this needs no library, and copies and allocates
 * nothing: a struct that was read points into its bytes. generate.py writes the structs and their tables.
 *
 *     struct pb_take_response response;
 *     if (pb_read(bytes, &response))
 *         for (struct pb_job job; pb_next(&response.jobs, &job);) ...
 *     end = pb_write(to, &(struct pb_take_response){.jobs = PB_ITEMS(&job, 1)});
 *
 * Encoded messages that follow each other are one message, so a list can be written item by item. */
#ifndef LOCKSTEP_PROTO_API_PB_H
#define LOCKSTEP_PROTO_API_PB_H

#include "base/buffer.h"
#include "base/slice.h"
#include "lockstep/wire.h"

struct pb_enum {
    uint32_t count;
    const char *const *names; /* by value, in lower case and without the prefix; NULL = no value has this number */
};

struct pb_field {
    const char *name;
    enum pb_field_kind {
        PB_INT32,
        PB_UINT32,
        PB_UINT64,
        PB_BOOL,
        PB_ENUM,
        PB_FIXED64,
        PB_STRING,
        PB_JSON,
        PB_BYTES,
        PB_MESSAGE
    } kind;
    uint16_t number, offset;
    bool is_repeated; /* only of strings and messages */
    bool is_optional; /* a string that is absent if its text is NULL, and otherwise present, also if empty */
    const struct pb_type *message;
    const struct pb_enum *values;
};

/* A nested message is a member of the struct, and is absent if it is all zero. */
struct pb_type {
    const char *name;
    uint32_t bytes, field_count;
    const struct pb_field *fields;
    const void *empty; /* the result of decoding zero bytes; strings are "" */
    bool (*read)(const struct pb_type *type, struct slice bytes, void *ret);
    size_t (*count)(const struct pb_type *type, const void *message);
    uint8_t *(*put)(const struct pb_type *type, uint8_t *to, const void *message);
};

/* A repeated field: an array that is to be written, or the part of a message in which pb_next() finds the items. */
struct pb_list {
    size_t count;
    const void *items;
    struct lockstep_wire rest;
    uint32_t number;
};
#define PB_ITEMS(first, how_many) ((struct pb_list){.count = (how_many), .items = (first)})
/* The items in field 1 of a message that was not read. pb_next() ends at the first item that is malformed. */
#define PB_ITEMS_IN(bytes, how_many) ((struct pb_list){.rest = lockstep_wire_of(bytes, how_many), .number = 1})

#include "proto/api/pb_messages.h"

/* Decode a message, skipping unknown fields. Returns false if the bytes are malformed, a number overflows its field,
 * or a singular field occurs twice. This strictness ensures that no two decoders disagree about a request. */
bool pb_read_as(const struct pb_type *type, struct slice bytes, void *ret);
#define pb_read(bytes, ret) pb_read_as(PB_TYPE_OF(ret), bytes, ret)

/* Decode the next item of a list. Returns false at the end. If `type` is NULL, the item is a string, and *ret a
 * struct slice. */
bool pb_next_as(const struct pb_type *type, struct pb_list *list, void *ret);
#define pb_next(list, ret) pb_next_as(PB_TYPE_OF(ret), list, ret)

size_t pb_bytes_as(const struct pb_type *type, const void *message);
#define pb_bytes(...) pb_bytes_as(PB_TYPE_OF((__VA_ARGS__)), __VA_ARGS__)

/* `to` has space for pb_bytes(). Returns the end of the message. */
char *pb_write_as(const struct pb_type *type, void *to, const void *message);
#define pb_write(to, ...) pb_write_as(PB_TYPE_OF((__VA_ARGS__)), to, __VA_ARGS__)

/* Fails as buffer_append() does. */
bool pb_append_as(const struct pb_type *type, struct buffer *to, const void *message);
#define pb_append(to, ...) pb_append_as(PB_TYPE_OF((__VA_ARGS__)), to, __VA_ARGS__)

/* The value of a field that is a number, a bool or an enum. The second function returns false if the value is too
 * large. */
uint64_t pb_number(const struct pb_field *field, const void *message);
bool pb_set_number(const struct pb_field *field, void *message, uint64_t value);

/* "unknown" for a value that this build does not have. */
const char *pb_enum_name(const struct pb_enum *values, uint32_t value);

#endif
