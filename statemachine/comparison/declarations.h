/* SPDX-License-Identifier: Apache-2.0 */
/* declarations.h - what a version of a managed state machine says about its rows: the tables, their indexes, and the
 * descriptors of their messages. This has no pointers, so that it can be copied to the process of another version.
 * Thread: any, except for declarations_describe(). */
#ifndef LOCKSTEP_STATEMACHINE_COMPARISON_DECLARATIONS_H
#define LOCKSTEP_STATEMACHINE_COMPARISON_DECLARATIONS_H

#include "base/slice.h"
#include "lockstep/table.h"

constexpr size_t DECLARED_NAME_BYTES = 32;
constexpr size_t DECLARED_TYPE_BYTES = 512;

struct declared_index {
    char name[DECLARED_NAME_BYTES];
    uint64_t is_unique;
};

struct declared_table {
    char name[DECLARED_NAME_BYTES];
    char type[DECLARED_TYPE_BYTES]; /* "" = the rows are plain bytes */
    uint64_t emits_changes;
    uint64_t index_count;
    struct declared_index indexes[LOCKSTEP_INDEXES_MAX];
};

/* Only the first declarations_bytes() are used, and need to exist. */
struct declarations {
    uint64_t drops_nested_fields; /* an update erases the unknown fields of nested messages */
    uint64_t usage_bytes;         /* of the state; only the active version's runner sets it */
    uint64_t table_count;
    struct declared_table tables[LOCKSTEP_TABLES_MAX];
    uint64_t descriptor_bytes; /* 0 if there are none, or too many */
    char descriptors[4 * LOCKSTEP_DESCRIPTORS_BYTES_MAX];
};

/* Whether the plugin with these bytes has an update that erases the unknown fields of nested messages. */
bool declarations_file_drops_fields(const void *bytes, size_t count);

/* Fill *ret from the author's definition, which the runtime has checked. Calls find_type(), so this needs the state
 * machine thread. */
void declarations_describe(const struct lockstep_managed *definition, bool drops_nested_fields,
                           struct declarations *ret);

/* Copy untrusted declarations (X1). In the copy, all counts are in range, and all names are terminated. */
void declarations_copy(struct declarations *to, const struct declarations *from);

size_t declarations_bytes(const struct declarations *declarations);
struct slice declarations_descriptors(const struct declarations *declarations);

/* Both return NULL if there is none of that name. The table may be NULL. */
const struct declared_table *declarations_find_table(const struct declarations *declarations, const char *name);
const struct declared_index *declared_table_find_index(const struct declared_table *table, const char *name);

/* The keys of a table's rows, in the author's keyspace. They lie in `prefix`. */
struct lockstep_range declared_table_rows(const struct declared_table *table, char prefix[DECLARED_NAME_BYTES + 1]);

struct lockstep_map;
uint64_t declared_table_count_rows(const struct declared_table *table, struct lockstep_map *map);

#endif
