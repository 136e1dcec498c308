/* SPDX-License-Identifier: Apache-2.0 */
/* report.c - hands the numbers of the application to the node, as metrics. Nothing here is state. */
#include "statemachine/entities/entities_internal.h"

static void entities_metric(const struct entities *e, bool all, const char *name, const char *type, uint64_t value,
                            uint64_t *reported)
{
    if (all || value != *reported) e->host->metric(e->host->context, name, type, value);
    *reported = value;
}

void entities_report(struct entities *e, bool all)
{
    if (!LOCKSTEP_HAS(e->host, metric)) return;
    struct usage usage = usage_read(e);
    entities_metric(e, all, "jobs", "", usage.jobs, &e->reported_jobs);
    entities_metric(e, all, "dead_letters", "", usage.dead_letters, &e->reported_letters);
    for (uint8_t i = 0; i < e->type_count; i++) {
        struct type *type = &e->types[i];
        entities_metric(e, all, "entities", type->behaviour->type, cells_count(e->cells, i), &type->reported_count);
        entities_metric(e, all, "faults_total", type->behaviour->type, type->faults, &type->reported_faults);
    }
}
