/* SPDX-License-Identifier: Apache-2.0 */
/* engine.c - connects the tables to a managed state machine. Thread: the state machine thread. */
#include "statemachine/runtime/managed/tables/internal.h"
#include "statemachine/runtime/managed/tables/message_check.h"

enum { STEP_COST_DEFAULT = 1000 };

static const struct lockstep_table_calls table_calls = {
    .size = sizeof table_calls,
    .get = table_get,
    .put = table_put,
    .remove = table_remove,
    .is_ready = table_index_is_ready,
    .open = table_scan_open,
    .next = table_scan_next,
    .count = table_scan_count,
    .token = table_scan_token,
    .next_in_page = table_scan_next_in_page,
};

static void entry_list_open(struct entry_list *list)
{
    buffer_open(&list->bytes, SIZE_MAX / 4);
    buffer_open(&list->items, SIZE_MAX / 4);
}

static void entry_list_close(struct entry_list *list)
{
    buffer_close(&list->items);
    buffer_close(&list->bytes);
}

void table_engine_open(struct managed *managed)
{
    struct table_engine *engine = &managed->tables;
    engine->schema = schema_of(managed->definition);
    engine->table_count = schema_table_count(engine->schema);
    for (size_t i = 0; i < engine->table_count; i++)
        engine->has_indexes |= table_index_count(engine->schema->tables[i]) > 0;

    const struct lockstep_service *service = managed->definition->service;
    const struct lockstep_bytes own = engine->schema->descriptors;
    engine->descriptors = slice_of_pair_bytes(own.count == 0 && service != NULL ? service->descriptors : own);

    engine->step_cost = engine->schema->step_cost != 0 ? engine->schema->step_cost : STEP_COST_DEFAULT;
    engine->due_ns = NEVER;
    entry_list_open(&engine->before);
    entry_list_open(&engine->after);
    entry_list_open(&engine->probe);

    /* A state machine without tables keeps the direct writes. */
    lk_assert(managed->call.interface.calls != &engine->calls);
    engine->map_calls = managed->call.interface.calls;
    engine->calls = *engine->map_calls;
    engine->calls.tables = &table_calls;
    if (engine->table_count > 0) {
        engine->calls.put = table_put_pair;
        engine->calls.remove = table_remove_pair;
    }
    if (schema_has_feed(engine->schema)) engine->calls.emit = feed_emit_authors_event;
    managed->call.interface.calls = &engine->calls;

    /* Such a state machine may still have to remove the indexes of another version. */
    engine->hooks = managed_hooks;
    engine->hooks.find_work = indexes_find_work;
    engine->hooks.do_work = indexes_do_work;
    engine->hooks.describe_dead_letter = indexes_describe_dead_letter;
    managed->hooks = &engine->hooks;
}

void table_engine_close(struct managed *managed)
{
    for (size_t i = 0; i < managed->tables.table_count; i++) message_check_close(managed->tables.message_checks[i]);
    duplicates_end_table(&managed->tables.duplicates);
    entry_list_close(&managed->tables.probe);
    entry_list_close(&managed->tables.after);
    entry_list_close(&managed->tables.before);
}
