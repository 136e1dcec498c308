/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/support/entries.h"

#include <string.h>

#include "base/assert.h"

enum { PAYLOAD_BYTES_MAX = 2 << 20 };

uint32_t entries_bytes(uint32_t commands, uint32_t payload_bytes)
{
    return (uint32_t)(ENTRY_HEADER_BYTES + commands * command_bytes(payload_bytes));
}

uint32_t entries_make(uint8_t *to, struct entry_base *base, raft_term term, uint32_t commands, uint32_t payload_bytes,
                      uint64_t fill, struct entry_header *ret_header)
{
    static uint8_t payload[PAYLOAD_BYTES_MAX];
    lk_assert(payload_bytes <= PAYLOAD_BYTES_MAX);
    uint8_t *at = to + ENTRY_HEADER_BYTES;
    for (uint32_t i = 0; i < commands; i++) {
        uint64_t word = fill * 0x9e3779b97f4a7c15 + i;
        for (uint32_t j = 0; j < payload_bytes; j++) payload[j] = (uint8_t)(word >> (j % 8 * 8)) ^ (uint8_t)j;
        const struct command_header command = {.bytes = payload_bytes, .kind = 1, .seq = fill};
        at += command_write(at, &command, payload, "");
    }
    struct entry_header header = {.bytes = (uint32_t)(at - to),
                                  .type = ENTRY_COMMANDS,
                                  .count = commands,
                                  .index = base->index + 1,
                                  .term = term,
                                  .time_ns = base->time_ns + 1,
                                  .first_position = base->next_position,
                                  .previous_crc = base->crc};
    entry_seal(to, &header);
    *base = entry_base_after(&header);
    if (ret_header != NULL) *ret_header = header;
    return header.bytes;
}
