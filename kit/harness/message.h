/* SPDX-License-Identifier: Apache-2.0 */
/* message.h - how the kit keeps results and events in memory: a number and two strings of bytes. Any thread. */
#ifndef LOCKSTEP_KIT_HARNESS_MESSAGE_H
#define LOCKSTEP_KIT_HARNESS_MESSAGE_H

#include <stdio.h>
#include <stdlib.h>

#include "base/buffer.h"
#include "base/slice.h"
#include "proto/api/methods.h"

#define NO_BYTES         ((struct slice){"", 0})
#define BYTES_OF(object) ((struct slice){(const char *)&(object), sizeof(object)})

/* Append to a buffer, which may be zeroed instead of opened. The process exits if memory runs out. */
void kit_append(struct buffer *to, struct slice bytes);
void kit_print(struct buffer *to, const char *format, ...) __attribute__((format(printf, 2, 3)));

/* The same for a message of proto/api/pb.h. Returns all bytes of the buffer. */
struct slice kit_encode_as(const struct pb_type *type, struct buffer *to, const void *message);
#define KIT_ENCODE(to, ...) kit_encode_as(PB_TYPE_OF((__VA_ARGS__)), to, __VA_ARGS__)

_Noreturn void kit_out_of_memory(void);

/* A buffer as an array. */
#define ITEMS(type, buffer)      ((type *)(void *)(buffer).memory)
#define ITEM_COUNT(type, buffer) (buffer_count(&(buffer)) / sizeof(type))

/* In a result, these are the code, the reply, and the events. The events are again a sequence of messages, each with
 * a position, a name and the content. */
struct kit_message {
    int32_t number;
    struct slice head, body;
};

void kit_message_put(struct buffer *to, int32_t number, struct slice head, struct slice body);

/* Remove the first message from untrusted bytes. false = they do not begin with a whole message. */
bool kit_message_take(struct slice *from, struct kit_message *ret);

/* The first message of the bytes, or an empty message. */
struct kit_message kit_message_first(struct slice bytes);

#endif
