/* SPDX-License-Identifier: Apache-2.0 */
/* json.h - writes a protobuf message as JSON, by its descriptor. Any thread.
 * Unlike protobuf's own mapping, the keys are the fields' names as written, no field is left out, and 64-bit numbers
 * are numbers: a script can compare `.cluster.may_fail` with 0. */
#ifndef LOCKSTEP_PROTO_JSON_H
#define LOCKSTEP_PROTO_JSON_H

#include <protobuf-c/protobuf-c.h>

#include "base/json.h"

enum { JSON_BRIEF_TEXT_BYTES = 640, JSON_BRIEF_HEX_BYTES = 32 };

/* Write a message as an object. A fixed64 is an id (json_id), bytes are as in json_bytes(), and an enum is its name. An
 * absent message, text or bytes is null. A message named Json stands for the JSON text in its only field. */
void json_message(struct json *json, const char *key, const ProtobufCMessage *message);

/* The same for a log line: texts are truncated after JSON_BRIEF_TEXT_BYTES, and lists are left out. Bytes are in hex,
 * or only their count is written if there are more than JSON_BRIEF_HEX_BYTES. */
void json_brief_message(struct json *json, const char *key, const ProtobufCMessage *message);
void json_brief_text(struct json *json, const char *key, const char *text);

#endif
