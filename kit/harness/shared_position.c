/* SPDX-License-Identifier: Apache-2.0 */
/* shared_position.c - see shared_position.h. */
#include "kit/harness/shared_position.h"

#include <ctype.h>
#include <endian.h>
#include <string.h>

#include "base/crc32c.h"

/* Not a round number, below the Unix time of any script, and small enough for an int. */
enum { SHARED_POSITION_SHIFT = 738260000 };

/* Whether the bytes contain the position as a whole decimal number, or in big-endian order like a part of a key. */
static bool shared_position_is_in(const struct shared_position *shared, struct lockstep_bytes bytes)
{
    const uint64_t encoded = htobe64(shared->command.position);
    if (bytes.count > 0 && memmem(bytes.at, bytes.count, &encoded, sizeof encoded) != NULL) return true;

    const uint8_t *text = bytes.at;
    uint64_t number = 0;
    for (size_t i = 0; i < bytes.count; i++) {
        number = isdigit(text[i]) ? 10 * number + (uint64_t)(text[i] - '0') : 0;

        const bool is_whole = i + 1 == bytes.count || !isdigit(text[i + 1]);
        if (is_whole && number == shared->command.position) return true;
    }
    return false;
}

const struct lockstep_command *shared_position_begin_call(struct shared_position *shared,
                                                          const struct lockstep_command *tick)
{
    const uint64_t position = tick->position + SHARED_POSITION_SHIFT;
    if (position != shared->command.position) shared->count = 0;
    shared->earlier_count = shared->count;
    shared->is_watching = true;

    shared->command = *tick;
    shared->command.position = position;
    return &shared->command;
}

void shared_position_end_call(struct shared_position *shared)
{
    shared->is_watching = false;
}

/* A handler that reads such a key may collect the results of a whole tick there on purpose. */
void shared_position_note_read(struct shared_position *shared, struct lockstep_bytes key)
{
    if (shared->is_watching && shared_position_is_in(shared, key)) shared->is_watching = false;
}

bool shared_position_note_write(struct shared_position *shared, const char *table, struct lockstep_bytes key)
{
    if (!shared->is_watching || !shared_position_is_in(shared, key)) return false;

    const uint64_t hash = (uint64_t)crc32c(table, strlen(table)) << 32 | crc32c(key.at, key.count);
    for (size_t i = 0; i < shared->earlier_count; i++)
        if (shared->hashes[i] == hash) return true;

    if (shared->count < SHARED_POSITION_KEYS_MAX) shared->hashes[shared->count++] = hash;
    return false;
}
