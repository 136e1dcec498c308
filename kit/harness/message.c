/* SPDX-License-Identifier: Apache-2.0 */
/* message.c - see message.h. */
#include "kit/harness/message.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/text.h"

enum { KIT_BUFFER_BYTES_MAX = 1 << 30 };

struct kit_message_header {
    int32_t number;
    uint32_t head_bytes, body_bytes;
};

_Noreturn void kit_out_of_memory(void)
{
    fputs("lockstep: out of memory, or more than 1 GiB of replies or state" TEXT_ADVICE_BREAK
          "use fewer or smaller commands\n",
          stderr);
    exit(EXIT_FAILURE);
}

void kit_append(struct buffer *to, struct slice bytes)
{
    if (to->limit_bytes == 0) buffer_open(to, KIT_BUFFER_BYTES_MAX);
    if (bytes.size > 0 && !buffer_append(to, bytes.data, bytes.size)) kit_out_of_memory();
}

struct slice kit_encode_as(const struct pb_type *type, struct buffer *to, const void *message)
{
    kit_append(to, NO_BYTES); /* opens a zeroed buffer */
    if (!pb_append_as(type, to, message)) kit_out_of_memory();
    return slice_of_buffer(to);
}

void kit_print(struct buffer *to, const char *format, ...)
{
    char *text;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&text, format, arguments) < 0) kit_out_of_memory();
    va_end(arguments);

    kit_append(to, slice_of(text));
    free(text);
}

void kit_message_put(struct buffer *to, int32_t number, struct slice head, struct slice body)
{
    struct kit_message_header header = {number, (uint32_t)head.size, (uint32_t)body.size};
    kit_append(to, BYTES_OF(header));
    kit_append(to, head);
    kit_append(to, body);
}

bool kit_message_take(struct slice *from, struct kit_message *ret)
{
    struct kit_message_header header;
    if (from->size < sizeof header) return false;
    memcpy(&header, from->data, sizeof header);

    size_t bytes = sizeof header + header.head_bytes + header.body_bytes;
    if (from->size < bytes) return false;

    const char *head = from->data + sizeof header;
    *ret =
        (struct kit_message){header.number, {head, header.head_bytes}, {head + header.head_bytes, header.body_bytes}};
    *from = (struct slice){from->data + bytes, from->size - bytes};
    return true;
}

struct kit_message kit_message_first(struct slice bytes)
{
    struct kit_message first = {0, NO_BYTES, NO_BYTES};
    (void)kit_message_take(&bytes, &first);
    return first;
}
