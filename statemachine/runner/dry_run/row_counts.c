/* SPDX-License-Identifier: Apache-2.0 */
/* row_counts.c - counts the rows of a managed state in a dry run, and compares two such counts.
 *
 * The runner uses the methods of `lockstep list`, which the runtime of every release has. A table that does not know
 * its size is read page by page. Each page is a call of its own, so the call timeout does not depend on the size.
 *
 * Thread: the state machine thread counts, and the node's loop compares. */
#include "statemachine/runner/dry_run/row_counts.h"

#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "base/text.h"
#include "proto/api/pb.h"
#include "statemachine/runner/internal.h"

/* Search from *next on, and around. Returns NULL if there is no table of that name. */
static const struct table_count *row_counts_find_table(const struct row_counts *counts, const char *name,
                                                       uint64_t *next)
{
    const uint64_t count = MIN(counts->table_count, (uint64_t)ROW_COUNTS_TABLES_MAX);
    for (uint64_t tried = 0; tried < count; tried++) {
        const struct table_count *table = &counts->tables[(*next)++ % count];
        if (strncmp(table->name, name, sizeof table->name) == 0) return table;
    }
    return NULL;
}

/* --- counting --- */

/* Receives the response of a method. */
struct counting_call {
    struct lockstep_replies interface; /* must be first: the runtime gets a pointer to this member */
    struct runner *runner;
    void (*take)(struct runner *runner, struct slice response);
};

static void counting_fail(struct runner *runner, struct slice why)
{
    struct row_counts *counts = runner->channel.row_counts;
    text_format(counts->failure, sizeof counts->failure, "%.*s",
                SLICE_WHOLE(why.size > 0 ? why : slice_of("no reason")));
}

static void counting_answer(struct lockstep_replies *replies, enum lockstep_outcome outcome, int32_t code,
                            const void *bytes, size_t count)
{
    const struct counting_call *call = (struct counting_call *)(void *)replies;
    struct pb_error error = {0};
    (void)code;

    if (outcome == LOCKSTEP_OK) {
        call->take(call->runner, slice_of_bytes(bytes, count));
    } else {
        (void)pb_read(slice_of_bytes(bytes, count), &error);
        counting_fail(call->runner, error.message);
    }
}

static void counting_ask(struct runner *runner, enum pb_kind kind, struct slice request,
                         void (*take)(struct runner *runner, struct slice response))
{
    struct counting_call call = {
        {.size = sizeof call.interface, .answer = counting_answer, .client = ""}, runner, take};
    (void)runner->runtime->answer(runner->machine, kind, (const uint8_t *)request.data, request.size, &call.interface);
}

static void counting_take_tables(struct runner *runner, struct slice response)
{
    struct row_counts *counts = runner->channel.row_counts;
    struct pb_list tables = PB_ITEMS_IN(response.data, response.size);

    for (struct pb_table_summary summary; pb_next(&tables, &summary);) {
        if (counts->table_count >= ROW_COUNTS_TABLES_MAX) {
            counting_fail(runner, slice_of("there are too many tables"));
            return;
        }

        struct table_count *table = &counts->tables[counts->table_count++];
        snprintf(table->name, sizeof table->name, "%.*s", SLICE_WHOLE(summary.name));
        table->rows = summary.uncounted ? LOCKSTEP_UNCOUNTED : summary.rows;
    }
}

static void counting_take_page(struct runner *runner, struct slice response)
{
    struct runner_counting *counting = &runner->counting;
    struct pb_list_rows_response page = {0};
    struct slice last = slice_of("");
    (void)pb_read(response, &page);

    for (struct pb_table_row row; pb_next(&page.rows, &row); counting->rows++) last = row.id;

    if (!page.more) {
        runner->channel.row_counts->tables[counting->table].rows = counting->rows;
        counting->rows = counting->after_bytes = 0;
        return;
    }

    /* A tables() that ignores `after` would keep the dry run busy forever. */
    const bool is_stuck = last.size == counting->after_bytes && memcmp(last.data, counting->after, last.size) == 0;
    if (is_stuck || last.size > sizeof counting->after) {
        counting_fail(runner, slice_of("tables() does not continue after the previous page"));
        return;
    }

    memcpy(counting->after, last.data, last.size);
    counting->after_bytes = last.size;
}

/* A table that the new version no longer declares has not lost its rows, unless convert() has deleted them. The
 * comparison of the versions reports it. */
static void counting_add_abandoned_tables(struct runner *runner)
{
    struct row_counts *counts = runner->channel.row_counts;
    const struct declarations *old = runner->channel.declarations;
    struct lockstep_map *map = map_interface(runner->map);

    for (size_t i = 0; i < old->table_count && counts->table_count < ROW_COUNTS_TABLES_MAX; i++) {
        if (row_counts_find_table(counts, old->tables[i].name, &(uint64_t){0}) != NULL) continue;

        struct table_count *table = &counts->tables[counts->table_count];
        snprintf(table->name, sizeof table->name, "%s", old->tables[i].name);
        table->rows = declared_table_count_rows(&old->tables[i], map);
        if (table->rows > 0) counts->table_count++;
    }
    (void)map->commit(map);
}

static void counting_begin(struct runner *runner)
{
    struct row_counts *counts = runner->channel.row_counts;
    counts->failure[0] = 0;
    counts->table_count = 0;

    if (runner->runtime->kind != RUNTIME_MANAGED || runner->map == NULL) {
        counting_fail(runner, slice_of("the state machine is not managed"));
        return;
    }

    counts->keys = map_all_totals(runner->map).spaces[MAP_AUTHOR_KEYSPACE].count;
    counting_ask(runner, KIND_LIST_TABLES, slice_of(""), counting_take_tables);
    if (runner->board->has_predecessor) counting_add_abandoned_tables(runner);
}

static void counting_read_page(struct runner *runner, const struct table_count *table)
{
    const struct runner_counting *counting = &runner->counting;
    const struct pb_list_rows_request request = {
        .table = slice_of_bytes(table->name, strnlen(table->name, sizeof table->name)),
        .after = slice_of_bytes(counting->after, counting->after_bytes),
    };

    enum { FRAMING_BYTES = 16 };
    char bytes[sizeof table->name + sizeof counting->after + FRAMING_BYTES];
    const char *end = pb_write(bytes, &request);
    counting_ask(runner, KIND_LIST_ROWS, slice_of_bytes(bytes, (size_t)(end - bytes)), counting_take_page);
}

bool runner_count_rows(struct runner *runner)
{
    struct runner_counting *counting = &runner->counting;
    const struct row_counts *counts = runner->channel.row_counts;
    if (!counting->has_begun) counting_begin(runner);
    counting->has_begun = true;

    const uint64_t table_count = MIN(counts->table_count, (uint64_t)ROW_COUNTS_TABLES_MAX);
    while (counting->table < table_count && counts->tables[counting->table].rows != LOCKSTEP_UNCOUNTED)
        counting->table++;
    if (counting->table >= table_count || counts->failure[0] != 0) return false;

    counting_read_page(runner, &counts->tables[counting->table]);
    return true;
}

/* --- comparing --- */

void row_counts_find_losses(const struct row_counts *before, const struct row_counts *after, bool is_rollback,
                            char *ret, size_t capacity)
{
    enum { SHOWN_TABLES_MAX = 10, SHOWN_NAME_BYTES = 64 };
    const uint64_t table_count = MIN(before->table_count, (uint64_t)ROW_COUNTS_TABLES_MAX);
    uint64_t next = 0, loss_count = 0;
    ret[0] = 0;

    if (table_count == 0 && after->keys < before->keys)
        text_append(ret, capacity, "the map from %s to %s keys", text_write_count(before->keys).text,
                    text_write_count(after->keys).text);

    for (const struct table_count *old = before->tables; old < before->tables + table_count; old++) {
        const struct table_count *kept = row_counts_find_table(after, old->name, &next);
        const uint64_t rows = kept != NULL ? kept->rows : 0;
        const bool is_only_unseen = kept == NULL && is_rollback && after->keys + old->rows > before->keys;
        if (rows >= old->rows || is_only_unseen) continue;

        loss_count++;
        if (loss_count > SHOWN_TABLES_MAX) continue;

        char name[SHOWN_NAME_BYTES];
        text_printable(name, sizeof name, old->name, strnlen(old->name, sizeof old->name));
        text_append(ret, capacity, "%s%s from %s to %s rows%s", loss_count > 1 ? ", " : "", name,
                    text_write_count(old->rows).text, text_write_count(rows).text,
                    kept == NULL ? " (the table is gone or renamed)" : "");
    }

    if (loss_count > SHOWN_TABLES_MAX)
        text_append(ret, capacity, ", and %s more", text_write_count(loss_count - SHOWN_TABLES_MAX).text);
}
