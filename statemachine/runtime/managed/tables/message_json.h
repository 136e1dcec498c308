/* SPDX-License-Identifier: Apache-2.0 */
/* message_json.h - prints a protobuf message in protobuf's JSON mapping, as the HTTP API does: fields have their names
 * from the .proto file, and default values are left out. A plugin cannot use the server's transcoder, which needs
 * libprotobuf.
 *
 * Unlike that mapping, it drops nothing. The fields of a message that the descriptors lack, or that have no JSON form,
 * are printed in their wire format, as base64 in the member "@unknown". So is the content of an Any of a foreign type.
 *
 * Pure function; any thread. Source: the protobuf project's "ProtoJSON Format". */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_JSON_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_JSON_H

#include "base/buffer.h"
#include "base/slice.h"

enum message_json_style {
    MESSAGE_JSON_API,
    /* A reader can merge the outermost "@unknown" into a message, but not a nested one. So a message that has one also
     * gets all of its bytes, in the member "@bytes", if they fit. */
    MESSAGE_JSON_RELOADABLE,
    /* For SQL engines, which infer a column's type from its values. Every field is printed, as null if it has no value.
     * Numbers and durations are JSON numbers, enums are always strings, and timestamps sort as text, like SQL's.
     * A row that would not fit lacks default values, and has the member "@sparse". */
    MESSAGE_JSON_FLAT,
};

/* Write the JSON to the empty buffer `to`. Returns NULL, or a constant text that says why the message cannot be printed.
 * descriptors  as protoc --include_imports --descriptor_set_out writes them
 * message      untrusted */
const char *message_json_print(struct slice descriptors, struct slice type, struct slice message,
                               enum message_json_style style, struct buffer *to);

#endif
