/* SPDX-License-Identifier: Apache-2.0 */
/* status_application.c - the part of `lockstep status` that shows the application: shards, quota, keys, entities and
 * queues. */
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "cli/common/prose.h"
#include "cli/cluster/backfills.h"
#include "cli/cluster/status.h"
#include "statemachine/runtime.h"

enum { ROWS_SHOWN = 10 }; /* of shards, of types, and of queues, without --wide */

static void status_print_left_out(size_t count, const char *noun, const char *where)
{
    if (count > 0) printf("   and %s more %s%s%s\n", text_write_count(count).text, noun, count == 1 ? "" : "s", where);
}

static const char *status_usage(const Lockstep__V1__Application *application)
{
    static char text[384];
    char keys[64] = "";
    if (application->managed)
        snprintf(keys, sizeof keys, "has %s key%s and ", text_write_count(application->keys).text,
                 application->keys == 1 ? "" : "s");
    snprintf(text, sizeof text, "The state %suses %s, %.0f%% of its quota of %s.", keys,
             text_about_bytes(application->bytes).text,
             100 * (double)application->bytes / (double)MAX(application->quota_bytes, 1),
             text_about_bytes(application->quota_bytes).text);

    if (application->dead_letters > 0)
        text_append(text, sizeof text, " Dead letters: %s.", text_write_count(application->dead_letters).text);
    if (application->waiting_messages > 0)
        text_append(text, sizeof text, " Waiting messages: %s.", text_write_count(application->waiting_messages).text);
    return text;
}

/* The phase list wraps onto further lines, which struct table does not support. */
static void status_print_types(const Lockstep__V1__Application *application, bool is_wide)
{
    size_t count = is_wide ? application->n_types : MIN(application->n_types, ROWS_SHOWN);
    int width = (int)strlen("TYPE");
    for (size_t i = 0; i < count; i++) width = MAX(width, (int)strnlen(application->types[i]->name, 31));
    if (count > 0) printf("\n   %-*s  %-11s  PHASES\n", width, "TYPE", "ENTITIES");

    for (size_t i = 0; i < count; i++) {
        const Lockstep__V1__EntityType *type = application->types[i];
        char label[80], phases[4096] = "";
        for (size_t k = 0; k < type->n_phases; k++)
            if (type->phases[k]->entities > 0)
                text_append(phases, sizeof phases, "%s%s %s", phases[0] != 0 ? ", " : "",
                            text_write_count(type->phases[k]->entities).text, type->phases[k]->name);
        if (type->stopped > 0)
            text_append(phases, sizeof phases, " (%s stopped)", text_write_count(type->stopped).text);

        snprintf(label, sizeof label, "   %-*.31s  %s", width, type->name, text_write_count(type->entities).text);
        prose_print_beside(label, width + 18, phases[0] != 0 ? phases : "-");
    }
    status_print_left_out(application->n_types - count, "type", ": --wide");
}

static void status_print_queues(const Lockstep__V1__OverviewResponse *overview, bool is_wide)
{
    static const char headings[] = " |QUEUE|OPEN JOBS|WAITING|OLDEST|FAILED";
    static struct table table;
    const Lockstep__V1__Application *application = overview->application;
    size_t count = is_wide ? application->n_queues : MIN(application->n_queues, ROWS_SHOWN);

    for (size_t i = 0; i < count; i++) {
        const Lockstep__V1__JobQueue *queue = application->queues[i];
        if (i % (TABLE_ROWS_MAX - 1) == 0) table_begin(&table, headings);
        table_row(&table);
        table_cell(&table, "%s", queue->stuck || queue->failed > 0 ? "!" : " ");
        table_cell(&table, "%s", queue->name);
        table_cell(&table, "%s", text_write_count(queue->jobs).text);
        table_cell(&table, "%s", text_write_count(queue->waiting).text);
        table_cell(&table, "%s", queue->jobs > 0 ? text_about_duration(overview->time_ms - queue->oldest_ms).text : "");
        table_cell(&table, "%s", text_write_count(queue->failed).text);
        if (table.rows < TABLE_ROWS_MAX && i + 1 < count) continue;
        putchar('\n');
        table_print(&table, stdout);
    }

    status_print_left_out(application->n_queues - count + application->queues_left_out, "queue", ": lockstep jobs");
}

static void status_print_shards(const Lockstep__V1__Shard *shard, bool is_wide)
{
    if (shard->n_map == 0) {
        printf("\nThis shard has new addresses and may be a copy, so it lists no other shards.\n");
        return;
    }

    char text[256] = "";
    size_t count = is_wide ? shard->n_map : MIN(shard->n_map, ROWS_SHOWN);
    text_append(text, sizeof text, "This shard is %.16s. It has %s of the 1,024 buckets.", shard->mode,
                text_write_count(shard->buckets).text);
    if (shard->moves > 0) text_append(text, sizeof text, " Moving buckets: %s.", text_write_count(shard->moves).text);
    if (shard->outbox_messages > 0)
        text_append(text, sizeof text, " Messages for other shards: %s.",
                    text_write_count(shard->outbox_messages).text);
    text_append(text, sizeof text, " For the load of all shards, run 'lockstep shard list'.");

    putchar('\n');
    prose_print_beside("", 0, text);
    printf("\n   SHARD  BUCKETS  ENDPOINTS\n");
    for (size_t i = 0; i < count; i++) {
        char endpoints[256];
        text_printable(endpoints, sizeof endpoints, shard->map[i]->endpoints, strlen(shard->map[i]->endpoints));
        printf("   %-5" PRIu32 "  %-7s  %s\n", shard->map[i]->number, text_write_count(shard->map[i]->buckets).text,
               endpoints);
    }
    status_print_left_out(shard->shards - MIN(shard->shards, count), "shard", "");
}

void status_print_application(const Lockstep__V1__OverviewResponse *overview, bool is_wide)
{
    if (overview->application == NULL) return;
    if (overview->application->shard != NULL) status_print_shards(overview->application->shard, is_wide);
    putchar('\n');
    prose_print_beside("", 0, status_usage(overview->application));
    backfills_print(overview->application);
    status_print_types(overview->application, is_wide);
    status_print_queues(overview, is_wide);
}

/* --- totals across shards, accumulated in place in the first type or queue of each name --- */

/* Add one shard's counts for a type. Types and phases are matched by name, because shards may run different versions
 * during an upgrade. */
static void status_add_type(Lockstep__V1__Application *sum, Lockstep__V1__EntityType *type)
{
    Lockstep__V1__EntityType **found = sum->types, **end = found + sum->n_types;
    while (found < end && strcmp((*found)->name, type->name) != 0) found++;
    if (found == end) {
        if (sum->n_types < LOCKSTEP_TYPES_MAX) sum->types[sum->n_types++] = type;
        return;
    }

    (*found)->entities += type->entities;
    (*found)->stopped += type->stopped;
    for (size_t i = 0; i < (*found)->n_phases; i++)
        for (size_t k = 0; k < type->n_phases; k++)
            if (strcmp((*found)->phases[i]->name, type->phases[k]->name) == 0)
                (*found)->phases[i]->entities += type->phases[k]->entities;
}

/* Add one shard's part of a queue. `oldest_ms` is meaningful only for a part that has jobs. */
static void status_add_queue(Lockstep__V1__Application *sum, Lockstep__V1__JobQueue *queue)
{
    Lockstep__V1__JobQueue **found = sum->queues, **end = found + sum->n_queues;
    while (found < end && strcmp((*found)->name, queue->name) != 0) found++;
    if (found == end) {
        if (sum->n_queues < APPLICATION_QUEUES_MAX)
            sum->queues[sum->n_queues++] = queue;
        else
            sum->queues_left_out++;
        return;
    }

    if (queue->jobs > 0 && ((*found)->jobs == 0 || queue->oldest_ms < (*found)->oldest_ms))
        (*found)->oldest_ms = queue->oldest_ms;
    (*found)->jobs += queue->jobs;
    (*found)->waiting += queue->waiting;
    (*found)->failed += queue->failed;
    (*found)->stuck |= queue->stuck;
}

static void status_add_backfill(Lockstep__V1__Application *sum, Lockstep__V1__Backfill *backfill)
{
    Lockstep__V1__Backfill **found = sum->backfills, **end = found + sum->n_backfills;
    while (found < end && strcmp((*found)->name, backfill->name) != 0) found++;
    if (found == end) {
        if (sum->n_backfills < APPLICATION_BACKFILLS_MAX) sum->backfills[sum->n_backfills++] = backfill;
        return;
    }

    (*found)->done += backfill->done;
    (*found)->total += backfill->total;
    (*found)->stopped |= backfill->stopped;
    (*found)->needs_space |= backfill->needs_space;
}

void status_print_sum(const Lockstep__V1__OverviewResponse *asked, Lockstep__V1__OverviewResponse *const *shards,
                      size_t count, bool is_wide)
{
    Lockstep__V1__EntityType *types[LOCKSTEP_TYPES_MAX];
    Lockstep__V1__JobQueue *queues[APPLICATION_QUEUES_MAX];
    Lockstep__V1__Backfill *backfills[APPLICATION_BACKFILLS_MAX];
    Lockstep__V1__Application sum = {.types = types, .queues = queues, .backfills = backfills};
    Lockstep__V1__OverviewResponse whole = {.time_ms = asked->time_ms, .application = &sum};

    for (size_t i = 0; i < count; i++) {
        if (shards[i] == NULL) continue;
        const Lockstep__V1__Application *application = shards[i]->application;
        whole.time_ms = MAX(whole.time_ms, shards[i]->time_ms);
        sum.bytes += application->bytes;
        sum.quota_bytes += application->quota_bytes;
        sum.dead_letters += application->dead_letters;
        sum.waiting_messages += application->waiting_messages;
        sum.queues_left_out += application->queues_left_out;
        for (size_t k = 0; k < application->n_types; k++) status_add_type(&sum, application->types[k]);
        for (size_t k = 0; k < application->n_queues; k++) status_add_queue(&sum, application->queues[k]);
        for (size_t k = 0; k < application->n_backfills; k++) status_add_backfill(&sum, application->backfills[k]);
    }

    status_print_application(&whole, is_wide);
}
