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

void kit_append(struct buffer *to, struct word bytes)
{
    if (to->limit_bytes == 0) buffer_open(to, KIT_BUFFER_BYTES_MAX);
    if (bytes.bytes > 0 && !buffer_append(to, bytes.text, bytes.bytes)) kit_out_of_memory();
}

struct word kit_encode_as(const struct pb_type *type, struct buffer *to, const void *message)
{
    kit_append(to, NO_BYTES); /* opens a zeroed buffer */
    if (!pb_append_as(type, to, message)) kit_out_of_memory();
    return word_of_buffer(to);
}

void kit_print(struct buffer *to, const char *format, ...)
{
    char *text;
    va_list arguments;
    va_start(arguments, format);
    if (vasprintf(&text, format, arguments) < 0) kit_out_of_memory();
    va_end(arguments);

    kit_append(to, word_of(text));
    free(text);
}

void kit_message_put(struct buffer *to, int32_t number, struct word head, struct word body)
{
    struct kit_message_header header = {number, (uint32_t)head.bytes, (uint32_t)body.bytes};
    kit_append(to, BYTES_OF(header));
    kit_append(to, head);
    kit_append(to, body);
}

bool kit_message_take(struct word *from, struct kit_message *ret)
{
    struct kit_message_header header;
    if (from->bytes < sizeof header) return false;
    memcpy(&header, from->text, sizeof header);

    size_t bytes = sizeof header + header.head_bytes + header.body_bytes;
    if (from->bytes < bytes) return false;

    const char *head = from->text + sizeof header;
    *ret =
        (struct kit_message){header.number, {head, header.head_bytes}, {head + header.head_bytes, header.body_bytes}};
    *from = (struct word){from->text + bytes, from->bytes - bytes};
    return true;
}

struct kit_message kit_message_first(struct word bytes)
{
    struct kit_message first = {0, NO_BYTES, NO_BYTES};
    (void)kit_message_take(&bytes, &first);
    return first;
}
