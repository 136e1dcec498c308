/* SPDX-License-Identifier: Apache-2.0 */
/* feed_plan.c - see feed_plan.h. */
#include "statemachine/comparison/feed_plan.h"

static bool version_has_feed(const struct declarations *version, const char *table_name)
{
    const struct declared_table *table = declarations_find_table(version, table_name);
    return table != nullptr && table->emits_changes != 0;
}

void feed_plan_report_stops(const struct declarations *old, const struct declarations *new, enum finding_level level,
                            struct findings *findings)
{
    for (const struct declared_table *table = old->tables; table < old->tables + old->table_count; table++)
        if (table->emits_changes != 0 && !version_has_feed(new, table->name))
            findings_add(findings, level,
                         "the table %s stops emitting its changes, so the consumers of its feed miss all later ones "
                         "without an error",
                         table->name);
}

void feed_plan_report_starts(const struct declarations *old, const struct declarations *new, struct lockstep_map *map,
                             struct findings *findings)
{
    for (const struct declared_table *table = new->tables; table < new->tables + new->table_count; table++) {
        if (table->emits_changes == 0 || version_has_feed(old, table->name)) continue;

        const uint64_t row_count = declared_table_count_rows(table, map);
        if (row_count > 0)
            findings_add(findings, FINDING_NOTE,
                         "the table %s begins to emit its changes; a consumer of its feed must first copy its %s",
                         table->name, finding_count(row_count, "row").text);
    }
}
