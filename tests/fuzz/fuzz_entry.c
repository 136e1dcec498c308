/* SPDX-License-Identifier: Apache-2.0 */
/* fuzz_entry.c - reads the input as an entry, first unchanged and then with corrected checksums, to reach the later
 * checks. An accepted entry is walked to the last byte, under the sanitizers. */
#include <stdlib.h>
#include <string.h>

#include "base/assert.h"
#include "proto/log/entry.h"

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count);

static void walk(const uint8_t *entry, const struct entry_header *header)
{
    struct entry_cursor cursor = entry_cursor(entry, header);
    struct command_view view;
    uint64_t commands = 0, sum = 0;
    while (entry_cursor_next(&cursor, &view)) {
        lk_assert(view.position == header->first_position + commands);
        lk_assert(strlen(view.client) < COMMAND_CLIENT_BYTES_MAX);
        commands++;
        for (uint32_t i = 0; i < view.header.bytes; i++) sum += view.payload[i];
    }
    if (header->type == ENTRY_COMMANDS) lk_assert(commands == header->count);
    lk_assert(sum <= (uint64_t)header->bytes * 255);
}

static void look(const uint8_t *bytes, size_t count)
{
    struct entry_header header;
    if (entry_header_read(bytes, count, &header) != 0 || header.bytes > count) return;
    struct entry_base base = entry_base_after(&header);
    (void)entry_chain_check(&base, &header);
    if (entry_body_check(bytes, &header) == 0) walk(bytes, &header);
}

/* Shortens commands that overrun the entry, so that several in a row are reached, and corrects their count. */
static void fold_commands(uint8_t *entry, struct entry_header *header)
{
    uint32_t at = ENTRY_HEADER_BYTES;
    header->type = ENTRY_COMMANDS;
    header->count = 0;
    while (header->bytes - at >= COMMAND_HEADER_BYTES) {
        struct command_header command;
        memcpy(&command, entry + at, sizeof command);
        uint32_t capacity = header->bytes - at - COMMAND_HEADER_BYTES;
        if (command.bytes > capacity) command.bytes %= capacity + 1;
        if (command.client_bytes > capacity - command.bytes) command.client_bytes = 0;
        if (command_content_bytes(&command) > capacity) command.shared_key_bytes = 0;
        memcpy(entry + at, &command, sizeof command);
        uint32_t end = at + COMMAND_HEADER_BYTES + (uint32_t)command_content_bytes(&command);
        at += (uint32_t)command_bytes(command_content_bytes(&command));
        memset(entry + end, 0, at - end);
        header->count++;
    }
    header->bytes = at;
}

int LLVMFuzzerTestOneInput(const uint8_t *bytes, size_t count)
{
    look(bytes, count);
    if (count < ENTRY_HEADER_BYTES || count > ENTRY_BYTES_MAX) return 0;
    uint8_t *sealed = malloc(count);
    if (sealed == NULL) return 0;
    struct entry_header header;
    memcpy(sealed, bytes, count);
    memcpy(&header, bytes, sizeof header);
    header.bytes = (uint32_t)count & ~7u;
    header.type &= 3;
    header.count &= 15;
    if (bytes[4] % 4 != 0) fold_commands(sealed, &header);
    entry_seal(sealed, &header);
    look(sealed, count);
    free(sealed);
    return 0;
}
