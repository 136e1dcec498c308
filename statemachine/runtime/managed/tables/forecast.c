/* SPDX-License-Identifier: Apache-2.0 */
/* forecast.c - predicts how large the state gets while its unfinished indexes are built or deleted.
 * Thread: the state machine thread. */
#include <sys/param.h>

#include "statemachine/runtime/managed/tables/internal.h"

constexpr uint64_t FORECAST_SAMPLE_ENTRIES = 1000;

static uint64_t entry_usage_bytes(struct lockstep_bytes entry)
{
    return entry.count + sizeof(uint16_t) + LOCKSTEP_STATE_OVERHEAD_BYTES; /* as entry_put() stores it */
}

void forecast_add_entries(struct index_size *size, const struct entry_list *list)
{
    for (size_t i = 0; i < list->count; i++) size->bytes += entry_usage_bytes(list->entries[i]);
}

/* What the stored entries of an index take, judging by the first ones. */
static uint64_t forecast_stored_bytes(const struct managed *managed, const struct index *index)
{
    struct lockstep_map *map = managed->call.map;
    struct lockstep_range entries = index_entries(index);
    const uint64_t count = map->count(map, MANAGED_ROWS, &entries);

    uint64_t sampled = 0;
    uint64_t bytes = 0;
    for (; sampled < FORECAST_SAMPLE_ENTRIES && map->next(map, MANAGED_ROWS, &entries); sampled++)
        bytes += entry_usage_bytes(entries.key);

    return sampled == count || sampled == 0 ? bytes : bytes / sampled * count;
}

static struct index_size *forecast_size_of(struct table_engine *engine, const struct index *index)
{
    size_t table = 0;
    size_t number = 0;
    while (engine->schema->tables[table] != index->table) table++;
    while (index->table->indexes[number] != index->spec) number++;

    return &engine->forecast.indexes[table][number];
}

/* The indexes are worked on one by one, in the order of the catalog. So a deleted one may still take its space while
 * another is built. */
const struct index_forecast *tables_forecast(void *machine)
{
    struct managed *managed = machine;
    struct index_forecast *forecast = &managed->tables.forecast;
    uint64_t usage_bytes = managed_usage_bytes(managed);
    forecast->peak_bytes = usage_bytes;

    for (struct index index = {0}; catalog_next(managed, &index);) {
        const struct index_state state = catalog_load(managed, &index).state;
        if (index_is_readable(&state)) continue;

        usage_bytes -= MIN(usage_bytes, forecast_stored_bytes(managed, &index));
        if (index.spec == nullptr) continue;

        struct index_size *size = forecast_size_of(&managed->tables, &index);
        size->is_unfinished = true;
        usage_bytes += size->bytes;
        forecast->peak_bytes = MAX(forecast->peak_bytes, usage_bytes);
    }
    return forecast;
}
