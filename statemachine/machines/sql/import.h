/* SPDX-License-Identifier: Apache-2.0 */
/* import.h - the messages of the method Import (sql.proto), for the state machine and for `lockstep import sql`. */
#ifndef LOCKSTEP_STATEMACHINE_MACHINES_SQL_IMPORT_H
#define LOCKSTEP_STATEMACHINE_MACHINES_SQL_IMPORT_H

#include "lockstep/wire.h"

#define DUMP_METHOD "/sql.v1.Sql/Import"

enum { DUMP_OFFSET = 1, DUMP_CHECKSUM, DUMP_CHUNK_TEXT, DUMP_CHUNK_IS_LAST, DUMP_PROGRESS_IS_COMPLETE = 3 };

/* The part of a dump that has been loaded. */
struct dump_prefix {
    uint64_t offset, checksum, lines;
};

static inline void dump_prefix_extend(struct dump_prefix *prefix, const char *text, size_t bytes)
{
    prefix->offset += bytes;
    for (size_t i = 0; i < bytes; i++) {
        prefix->checksum = prefix->checksum * 0x100000001b3 ^ (uint8_t)text[i];
        prefix->lines += text[i] == '\n';
    }
}

static inline uint8_t *dump_prefix_put(uint8_t *to, const struct dump_prefix *prefix)
{
    to = lockstep_wire_put_uint(to, DUMP_OFFSET, prefix->offset);
    return lockstep_wire_put_uint(to, DUMP_CHECKSUM, prefix->checksum);
}

/* The last field with this number; all zero if there is none. */
static inline struct lockstep_wire_field dump_field(const void *message, size_t bytes, uint32_t number)
{
    struct lockstep_wire wire = lockstep_wire_of(message, bytes);
    struct lockstep_wire_field field, found = {0};
    while (lockstep_wire_next(&wire, &field) == 1)
        if (field.number == number) found = field;
    return found;
}

#endif
