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

#endif
