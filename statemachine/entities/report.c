/* SPDX-License-Identifier: Apache-2.0 */
/* report.c - fills struct application, when the node asks. Nothing here is state. Rule: O8 figures-on-request. */
#include <stdlib.h>

#include "statemachine/entities/internal.h"

/* The oldest queues, which have the oldest jobs. At least half of them have jobs. */
enum { QUEUES_SEEN_MAX = 2 * QUEUES_CONFIGURED_MAX };

static void report_type(const struct entities *e, uint8_t number, struct application_type *ret)
{
    const struct type *type = &e->types[number];
    strcpy(ret->name, type->behaviour->type);
    ret->entities = rows_count(e->rows, number);
    ret->stopped = rows_count_stopped(e->rows, number);
    ret->faults = type->faults;
    ret->phase_count = type->phase_count;
    for (uint8_t phase = 0; phase < type->phase_count; phase++) {
        strcpy(ret->phases[phase].name, type->behaviour->phases[phase]);
        ret->phases[phase].entities = rows_count_in_phase(e->rows, number, phase);
    }
}

static uint64_t report_open_since_ns(const struct application_queue *queue)
{
    return queue->jobs > 0 ? queue->oldest_ns : NEVER;
}

static int report_compare_names(const void *left, const void *right)
{
    return strcmp(((const struct application_queue *)left)->name, ((const struct application_queue *)right)->name);
}

/* The most failed jobs come first, and then the oldest jobs. */
static int report_compare_urgency(const void *left, const void *right)
{
    const struct application_queue *a = left, *b = right;
    if (a->failed != b->failed) return a->failed > b->failed ? -1 : 1;
    if (report_open_since_ns(a) != report_open_since_ns(b))
        return report_open_since_ns(a) < report_open_since_ns(b) ? -1 : 1;
    return report_compare_names(a, b);
}

/* Reduce the queues to APPLICATION_QUEUES_MAX, and return their new count. The queue with the oldest job always stays. */
static size_t report_keep_urgent(struct application_queue *queues, size_t count)
{
    if (count <= APPLICATION_QUEUES_MAX) return count;
    qsort(queues, count, sizeof *queues, report_compare_urgency);
    size_t oldest = 0;
    for (size_t i = 1; i < count; i++)
        if (report_open_since_ns(&queues[i]) < report_open_since_ns(&queues[oldest])) oldest = i;
    if (oldest >= APPLICATION_QUEUES_MAX) queues[APPLICATION_QUEUES_MAX - 1] = queues[oldest];
    return APPLICATION_QUEUES_MAX;
}

static void report_queues(const struct entities *e, struct application *ret)
{
    struct application_queue queues[2 * APPLICATION_QUEUES_MAX];
    struct job_queue queue;
    size_t count = 0;
    for (uint64_t number = e->metadata.queues.first, seen = 0; number != 0 && seen < QUEUES_SEEN_MAX;
         number = queue.links.next, seen++) {
        if (count == sizeof queues / sizeof *queues) count = report_keep_urgent(queues, count);
        queue_load(e, number, &queue);
        queues[count] = (struct application_queue){.jobs = queue.open.count,
                                                   .waiting = queue.waiting.count,
                                                   .failed = queue.failed.count,
                                                   .oldest_ns = jobs_oldest_ns(e, &queue)};
        strcpy(queues[count++].name, queue.name);
    }
    count = report_keep_urgent(queues, count);
    qsort(queues, count, sizeof *queues, report_compare_names);
    memcpy(ret->queues, queues, count * sizeof *queues);
    ret->totals.queue_count = count;
    ret->totals.queues_left_out = e->metadata.queues.count - count;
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
        for (uint32_t bucket = 0; bucket < BUCKETS; bucket++) row->buckets += map->owners[bucket].shard == number;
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
        .jobs = usage.jobs,
        .failed_jobs = usage.failed_jobs,
        .dead_letters = usage.dead_letters,
        .waiting_messages = usage.waiting_messages,
        .pending_replies = usage.pending_replies,
        .oldest_message_ns = usage.waiting_messages > 0 ? waiting_since_ns(e) : 0,
        .timer_ns = tick_timer_ns(e),
        .type_count = e->type_count,
        .shard = shards_report(e),
    };
    for (uint8_t i = 0; i < e->type_count; i++) report_type(e, i, &ret->types[i]);
    report_queues(e, ret);
    if (e->shards != NULL) report_map(&e->shards->map, ret);
}
