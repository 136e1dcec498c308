/* SPDX-License-Identifier: Apache-2.0 */
/* pb_json.h - the messages of proto/api/pb.h from texts and JSON, and as JSON. Pure functions; any thread. Unlike in
 * protobuf's own mapping, a field that holds JSON is embedded as it is, ids are hexadecimal, and the names of enums
 * are short. */
#ifndef LOCKSTEP_STATEMACHINE_RECORDS_PB_JSON_H
#define LOCKSTEP_STATEMACHINE_RECORDS_PB_JSON_H

#include "base/json.h"
#include "proto/api/pb.h"
#include "statemachine/records/json.h"

/* Encodes a message field by field. Set the first three members, and zero the last. Lists and nested messages cannot
 * be given. */
struct pb_builder {
    const struct pb_type *type;
    struct buffer *to;
    char *why; /* gets the reason whenever a function returns false */
    uint32_t given;
};

/* Set a field from a text, a decimal number, "true" or "false". Returns false for an unknown name, an invalid value,
 * or a field that is already set. */
bool pb_builder_put(struct pb_builder *builder, struct slice name, struct slice value);

/* The same for the members of a JSON object. The text may also be empty. A value may be a string, and null is like
 * no value. */
bool pb_builder_read(struct pb_builder *builder, struct slice object);

/* Write an object with all fields, but without the nested messages that are absent. */
void pb_json_write(struct json *json, const char *key, const struct pb_type *type, const void *message);

#endif
