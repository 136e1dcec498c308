/* SPDX-License-Identifier: Apache-2.0 */
/* json.h - writes a protobuf message as JSON, by its descriptor. Any thread.
 * Unlike protobuf's own mapping, the keys are the fields' names as written, no field is left out, and 64-bit numbers
 * are numbers: a script can compare `.cluster.may_fail` with 0. */
#ifndef LOCKSTEP_PROTO_JSON_H
#define LOCKSTEP_PROTO_JSON_H

#include <protobuf-c/protobuf-c.h>

#include "base/buffer.h"

/* Append the message as one line. Its fields must be strings, bools, uint32, uint64 or such messages, single or
 * repeated. An absent message is null. Returns false if the buffer is full. */
bool json_write_message(struct buffer *to, const ProtobufCMessage *message);

enum { JSON_CHARACTER_BYTES_MAX = 8 };
/* Write the character at *at as it must be written in a JSON string, and move *at after it. A byte that is not UTF-8
 * becomes U+FFFD. Returns the number of bytes written. */
size_t json_escape(const uint8_t **at, const uint8_t *end, char to[JSON_CHARACTER_BYTES_MAX]);

#endif
