/* SPDX-License-Identifier: Apache-2.0 */
/* schema.c - checks the author's declarations, and finds tables and indexes by name. Pure functions; any thread. */
#include <sys/param.h>

#include "base/text.h"
#include "statemachine/runtime/managed/tables/internal.h"

#define TABLE_WORD_FORM "1 to 31 of a-z A-Z 0-9 _ -"

const struct lockstep_schema *schema_of(const struct lockstep_managed *definition)
{
    static const struct lockstep_schema empty;
    return LOCKSTEP_HAS(definition, schema) ? definition->schema : &empty;
}

size_t schema_table_count(const struct lockstep_schema *schema)
{
    size_t count = 0;
    while (count < LOCKSTEP_TABLES_MAX && schema->tables[count] != NULL) count++;
    return count;
}

size_t table_index_count(const struct lockstep_table_spec *table)
{
    size_t count = 0;
    while (count < LOCKSTEP_INDEXES_MAX && table->indexes[count] != NULL) count++;
    return count;
}

bool schema_has_feed(const struct lockstep_schema *schema)
{
    for (size_t i = 0; i < schema_table_count(schema); i++)
        if (table_emits_changes(schema, schema->tables[i])) return true;
    return false;
}

/* --- finding --- */

const struct lockstep_table_spec *schema_find_table(const struct lockstep_schema *schema,
                                                    const struct lockstep_table_spec *table)
{
    for (size_t i = 0; i < LOCKSTEP_TABLES_MAX && schema->tables[i] != NULL; i++)
        if (schema->tables[i] == table) return table;

    /* A constant in a header has another address in each source file. */
    for (size_t i = 0; i < LOCKSTEP_TABLES_MAX && schema->tables[i] != NULL; i++)
        if (strcmp(schema->tables[i]->name, table->name) == 0) return schema->tables[i];
    return NULL;
}

const struct lockstep_index_spec *table_find_index(const struct lockstep_table_spec *table,
                                                   const struct lockstep_index_spec *spec)
{
    const size_t count = table_index_count(table);
    for (size_t i = 0; i < count; i++)
        if (strcmp(table->indexes[i]->name, spec->name) == 0) return table->indexes[i];
    return NULL;
}

struct index index_of(const struct lockstep_table_spec *table, const struct lockstep_index_spec *spec)
{
    struct index index = {.table = table, .spec = spec, .prefix = {(char)MANAGED_ROW_ENTRY}};
    char *end = stpcpy(index.prefix + 1, table->name);
    *end++ = '.';
    end = stpcpy(end, spec->name);

    index.prefix_bytes = (size_t)(end + 1 - index.prefix);
    return index;
}

struct index index_named(const struct lockstep_schema *schema, struct slice name)
{
    const struct slice table_name = slice_before(name, '.');
    const size_t table_count = schema_table_count(schema);

    for (size_t i = 0; i < table_count; i++) {
        const struct lockstep_table_spec *table = schema->tables[i];
        if (!slice_is(table_name, table->name)) continue;

        for (size_t k = 0; k < table_index_count(table); k++) {
            const struct index index = index_of(table, table->indexes[k]);
            if (slice_is(name, index_name(&index))) return index;
        }
    }

    const size_t name_bytes = MIN(name.size, INDEX_NAME_BYTES - 1);
    struct index undeclared = {.prefix_bytes = name_bytes + 2, .prefix = {(char)MANAGED_ROW_ENTRY}};
    memcpy(undeclared.prefix + 1, name.data, name_bytes);
    return undeclared;
}

uint64_t schema_table_bit(const struct lockstep_schema *schema, const struct lockstep_table_spec *table)
{
    static_assert(LOCKSTEP_TABLES_MAX <= 64, "each table has a bit");

    size_t number = 0;
    while (number < LOCKSTEP_TABLES_MAX && schema->tables[number] != table) number++;

    lk_assert(number < LOCKSTEP_TABLES_MAX); /* the table is the schema's own, and no copy */
    return UINT64_C(1) << number;
}

struct lockstep_bytes table_key(const struct lockstep_table_spec *table, struct lockstep_bytes id,
                                char buffer[LOCKSTEP_STATE_KEY_BYTES_MAX])
{
    char *end = stpcpy(buffer, table->name);
    *end++ = '/';

    const size_t prefix_bytes = (size_t)(end - buffer);
    if (id.count == 0 || id.count > LOCKSTEP_STATE_KEY_BYTES_MAX - prefix_bytes) return lockstep_text("");

    memcpy(end, id.at, id.count);
    return (struct lockstep_bytes){buffer, prefix_bytes + id.count};
}

struct lockstep_range table_rows(const struct lockstep_table_spec *table, char buffer[TABLE_PREFIX_BYTES_MAX + 1])
{
    const size_t prefix_bytes = (size_t)(stpcpy(stpcpy(buffer, table->name), "/") - buffer);

    /* The prefix itself is no row. The lowest key with an id is the prefix followed by a zero byte. */
    return (struct lockstep_range){.prefix = {buffer, prefix_bytes}, .from = {buffer, prefix_bytes + 1}};
}

struct lockstep_bytes table_type(const struct lockstep_table_spec *table)
{
    if (table->find_type != NULL) return table->find_type(table);
    return lockstep_text(table->type != NULL ? table->type : "");
}

/* --- checking --- */

static bool table_word_is_valid(const char *name)
{
    static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-";
    const size_t bytes = name != NULL ? strspn(name, allowed) : 0;
    return bytes > 0 && bytes <= TABLE_WORD_BYTES_MAX && name[bytes] == 0;
}

static int schema_check_indexes(const struct lockstep_table_spec *table, char *why, size_t why_capacity)
{
    for (size_t i = 0; i < table_index_count(table); i++) {
        const struct lockstep_index_spec *spec = table->indexes[i];
        if (!table_word_is_valid(spec->name) || spec->keys == NULL)
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity,
                             "each index of its table %s needs a function, and a name with " TABLE_WORD_FORM,
                             table->name);

        for (size_t k = 0; k < i; k++)
            if (strcmp(table->indexes[k]->name, spec->name) == 0)
                return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "its table %s has two indexes named %s",
                                 table->name, spec->name);
    }
    return 0;
}

int schema_check(const struct lockstep_schema *schema, char *why, size_t why_capacity)
{
    for (size_t i = 0; i < schema_table_count(schema); i++) {
        const struct lockstep_table_spec *table = schema->tables[i];
        if (!table_word_is_valid(table->name))
            return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "the name of a table must have " TABLE_WORD_FORM);

        for (size_t k = 0; k < i; k++)
            if (strcmp(schema->tables[k]->name, table->name) == 0)
                return text_fail(LOCKSTEP_EINVAL, why, why_capacity, "it has two tables named %s", table->name);

        const int rc = schema_check_indexes(table, why, why_capacity);
        if (rc != 0) return rc;
    }
    return 0;
}
