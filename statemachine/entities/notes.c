/* SPDX-License-Identifier: Apache-2.0 */
/* notes.c - cells for the machine's own use: queues, dead letters and counters. As cells they need no code for snapshots. */
#include "base/assert.h"
#include "statemachine/entities/entities_internal.h"

struct note_key note_key(const char *prefix, uint64_t number)
{
    struct note_key key;
    lk_assert(strlen(prefix) < LOCKSTEP_WORD_BYTES);
    *spell_number(stpcpy(stpcpy(key.text, prefix), "."), number) = 0;
    return key;
}

struct note_key note_new_id(struct entities *e)
{
    char position[LOCKSTEP_WORD_BYTES];
    *spell_number(position, e->position) = 0;
    return note_key(position, ++e->ids);
}

struct spot note_find(const struct entities *e, uint8_t type, const char *key)
{
    return cells_find(e->cells, type, key, strlen(key));
}

bool note_read(const struct entities *e, uint8_t type, const char *key, void *to, size_t bytes)
{
    const struct cell *cell = note_find(e, type, key).cell;
    memset(to, 0, bytes);
    if (cell != NULL) memcpy(to, cell_record(cell), cell->record_bytes < bytes ? cell->record_bytes : bytes);
    return cell != NULL;
}

void note_write(struct entities *e, uint8_t type, const char *key, const void *from, size_t bytes)
{
    struct spot spot = note_find(e, type, key);
    cells_put(e->cells, &spot, (struct cell){.due_ns = NEVER, .record_bytes = (uint32_t)bytes}, from);
}

void note_remove(struct entities *e, uint8_t type, const char *key)
{
    struct spot spot = note_find(e, type, key);
    cells_remove(e->cells, &spot);
}
