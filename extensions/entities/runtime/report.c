/* SPDX-License-Identifier: Apache-2.0 */
/* report.c - fills struct application, when the node asks. Nothing here is state. */
#include "extensions/entities/runtime/internal.h"

static void report_type(const struct entities *e, uint8_t number, struct application_type *ret)
{
    const struct type *type = &e->types[number];
    strcpy(ret->name, type->behaviour->type);
    ret->entities = entity_count(e, number);
    ret->stopped = type->state.counts.stopped;
    ret->faults = type->faults;

    ret->phase_count = type->phase_count;
    for (uint8_t phase = 0; phase < type->phase_count; phase++) {
        strcpy(ret->phases[phase].name, type->behaviour->phases[phase]);
        ret->phases[phase].entities = type->state.counts.in_phase[type->state.phase_ids[phase]];
    }
}

static void report_map(const struct shard_map *map, struct application *ret)
{
    struct application_totals *totals = &ret->totals;
    totals->group = map->group;
    totals->shard_status = map->shards[map->self].status;

    for (uint32_t number = 1; number <= map->last && totals->map_row_count < APPLICATION_SHARDS_MAX; number++) {
        const struct shard *shard = &map->shards[number];
        if (shard->status == SHARD_STATUS_UNKNOWN || shard->status == SHARD_STATUS_REMOVED) continue;

        struct application_map_row *row = &ret->map_rows[totals->map_row_count++];
        *row = (struct application_map_row){.number = number};
        for (uint32_t bucket = 0; bucket < BUCKETS; bucket++)
            if (map->owners[bucket].shard == number) row->buckets++;

        /* Truncate at a comma, so that only whole endpoints are shown. */
        size_t bytes = strnlen(shard->endpoints, sizeof row->endpoints - 1);
        while (bytes > 0 && shard->endpoints[bytes] != 0 && shard->endpoints[bytes] != ',') bytes--;
        memcpy(row->endpoints, shard->endpoints, bytes);
    }
}

void entities_report(void *machine, struct application *ret)
{
    struct entities *e = machine;
    e->cluster_id = e->host->cluster_id(e->host->context);

    const struct pb_usage usage = usage_read(e);
    ret->totals = (struct application_totals){
        .bytes = usage.bytes,
        .quota_bytes = usage.quota,
        .waiting_messages = usage.waiting_messages,
        .pending_replies = usage.pending_replies,
        .oldest_message_ns = usage.waiting_messages > 0 ? waiting_since_ns(e) : 0,
        .timer_ns = tick_timer_ns(e),
        .type_count = e->type_count,
        .shard = shards_report(e),
    };

    for (uint8_t i = 0; i < e->type_count; i++) report_type(e, i, &ret->types[i]);
    queues_report(&e->background, ret);
    backfill_report(e, ret);
    if (e->shards != NULL) report_map(&e->shards->map, ret);
}
