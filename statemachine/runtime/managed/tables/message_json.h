/* SPDX-License-Identifier: Apache-2.0 */
/* message_json.h - prints a protobuf message in protobuf's JSON mapping, as the HTTP API does: fields have their names
 * from the .proto file, and default values and unknown fields are left out. A plugin cannot use the server's
 * transcoder, which needs libprotobuf. Pure function; any thread. Source: the protobuf project's "ProtoJSON Format". */
#ifndef LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_JSON_H
#define LOCKSTEP_STATEMACHINE_RUNTIME_MANAGED_TABLES_MESSAGE_JSON_H

#include "base/buffer.h"
#include "base/slice.h"

/* Append the JSON to `to`. Returns NULL, or a constant text that says why the message cannot be printed.
 * descriptors  as protoc --include_imports --descriptor_set_out writes them
 * message      untrusted */
const char *message_json_print(struct slice descriptors, struct slice type, struct slice message, struct buffer *to);

#endif
