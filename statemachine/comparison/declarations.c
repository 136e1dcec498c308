/* SPDX-License-Identifier: Apache-2.0 */
/* declarations.c - see declarations.h. */
#include "statemachine/comparison/declarations.h"

#include <sys/param.h>

#include "base/text.h"
#include "statemachine/host_map.h"
#include "statemachine/runtime.h"

/* prost drops unknown fields, and the functions of the Rust crate differ in which ones they restore. Only the file can
 * tell which function a plugin uses. */
bool declarations_file_drops_fields(const void *bytes, size_t count)
{
    static const char *const marks[] = {
        "lockstep:shallow-update",       /* from the deprecated put() */
        "two tables have the same name", /* a message that only the crate of 0.6 has */
    };

    for (size_t i = 0; i < sizeof marks / sizeof marks[0]; i++)
        if (memmem(bytes, count, marks[i], strlen(marks[i])) != nullptr) return true;
    return false;
}

static void declared_table_describe(const struct lockstep_table_spec *spec, struct declared_table *ret)
{
    struct lockstep_bytes type = lockstep_text(spec->type != nullptr ? spec->type : "");
    if (spec->find_type != nullptr) type = spec->find_type(spec);

    *ret = (struct declared_table){0};
    text_format(ret->name, sizeof ret->name, "%s", spec->name);
    if (type.count > 0) text_printable(ret->type, sizeof ret->type, type.at, type.count);

    for (; ret->index_count < LOCKSTEP_INDEXES_MAX && spec->indexes[ret->index_count] != nullptr; ret->index_count++) {
        struct declared_index *index = &ret->indexes[ret->index_count];
        text_format(index->name, sizeof index->name, "%s", spec->indexes[ret->index_count]->name);
        index->is_unique = spec->indexes[ret->index_count]->is_unique;
    }
}

void declarations_describe(const struct lockstep_managed *definition, bool drops_nested_fields,
                           struct declarations *ret)
{
    static const struct lockstep_schema no_schema;
    const struct lockstep_schema *schema = LOCKSTEP_HAS(definition, schema) ? definition->schema : &no_schema;
    ret->drops_nested_fields = drops_nested_fields;
    ret->usage_bytes = 0;

    size_t count = 0;
    for (; count < LOCKSTEP_TABLES_MAX && schema->tables[count] != nullptr; count++) {
        declared_table_describe(schema->tables[count], &ret->tables[count]);
        ret->tables[count].emits_changes = table_emits_changes(schema, schema->tables[count]);
    }
    ret->table_count = count;

    struct lockstep_bytes descriptors = schema->descriptors;
    if (descriptors.count == 0 && definition->service != nullptr) descriptors = definition->service->descriptors;

    const bool fits = descriptors.count > 0 && descriptors.count <= sizeof ret->descriptors;
    if (fits) memcpy(ret->descriptors, descriptors.at, descriptors.count);
    ret->descriptor_bytes = fits ? descriptors.count : 0;
}

void declarations_copy(struct declarations *to, const struct declarations *from)
{
    memcpy(to, from, offsetof(struct declarations, descriptors));
    const size_t table_count = MIN(to->table_count, (uint64_t)LOCKSTEP_TABLES_MAX);
    const size_t descriptor_bytes = MIN(to->descriptor_bytes, sizeof to->descriptors);
    to->table_count = table_count;
    to->descriptor_bytes = descriptor_bytes;
    memcpy(to->descriptors, from->descriptors, descriptor_bytes);

    for (struct declared_table *table = to->tables; table < to->tables + table_count; table++) {
        table->name[sizeof table->name - 1] = 0;
        table->type[sizeof table->type - 1] = 0;
        table->index_count = MIN(table->index_count, (uint64_t)LOCKSTEP_INDEXES_MAX);
        for (size_t i = 0; i < LOCKSTEP_INDEXES_MAX; i++) table->indexes[i].name[DECLARED_NAME_BYTES - 1] = 0;
    }
}

size_t declarations_bytes(const struct declarations *declarations)
{
    return offsetof(struct declarations, descriptors) + declarations->descriptor_bytes;
}

struct slice declarations_descriptors(const struct declarations *declarations)
{
    return slice_of_bytes(declarations->descriptors, declarations->descriptor_bytes);
}

const struct declared_table *declarations_find_table(const struct declarations *declarations, const char *name)
{
    for (size_t i = 0; i < declarations->table_count; i++)
        if (strcmp(declarations->tables[i].name, name) == 0) return &declarations->tables[i];
    return nullptr;
}

const struct declared_index *declared_table_find_index(const struct declared_table *table, const char *name)
{
    for (size_t i = 0; table != nullptr && i < table->index_count; i++)
        if (strcmp(table->indexes[i].name, name) == 0) return &table->indexes[i];
    return nullptr;
}

struct lockstep_range declared_table_rows(const struct declared_table *table, char prefix[DECLARED_NAME_BYTES + 1])
{
    /* A row's id is not empty, so the lowest key is the prefix with its final zero. */
    text_format(prefix, DECLARED_NAME_BYTES + 1, "%s/", table->name);
    return (struct lockstep_range){.prefix = lockstep_text(prefix), .from = {prefix, strlen(prefix) + 1}};
}

uint64_t declared_table_count_rows(const struct declared_table *table, struct lockstep_map *map)
{
    char prefix[DECLARED_NAME_BYTES + 1];
    const struct lockstep_range rows = declared_table_rows(table, prefix);
    return map->count(map, MAP_AUTHOR_KEYSPACE, &rows);
}
