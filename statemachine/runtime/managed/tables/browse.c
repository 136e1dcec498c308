/* SPDX-License-Identifier: Apache-2.0 */
/* browse.c - offers the rows of the schema's tables as JSON, for `list`, `show`, `replay --key` and the dashboard.
 * Thread: the state machine thread. */
#include "statemachine/runtime/managed/tables/internal.h"
#include "statemachine/runtime/managed/tables/message_json.h"

const struct lockstep_index_spec *tables_browsed_index(const struct managed *managed, struct slice name)
{
    const struct lockstep_table_spec *table = managed->tables.browsed;
    for (size_t i = 0; table != NULL && i < table_index_count(table); i++)
        if (slice_is(name, table->indexes[i]->name)) return table->indexes[i];
    return NULL;
}

void tables_describe_browsed(const struct managed *managed, struct pb_table_summary *summary,
                             struct slice names[LOCKSTEP_INDEXES_MAX])
{
    const struct lockstep_table_spec *table = managed->tables.browsed;
    if (table == NULL) return;

    for (size_t i = 0; i < table_index_count(table); i++) names[i] = slice_of(table->indexes[i]->name);
    summary->indexes = PB_ITEMS(names, table_index_count(table));
    summary->type = slice_of_pair_bytes(table_type(table));
}

static enum message_json_style browse_style(const struct pb_list_rows_request *request)
{
    if (request->flat) return MESSAGE_JSON_FLAT;
    return request->reloadable ? MESSAGE_JSON_RELOADABLE : MESSAGE_JSON_API;
}

/* Any text that is not a JSON object is shown as the row's error. */
static struct lockstep_bytes browse_row(struct lockstep_state *state, struct lockstep_bytes id,
                                        struct lockstep_bytes row)
{
    struct managed *managed = managed_of_state(state);
    struct table_engine *engine = &managed->tables;
    const struct slice type = slice_of_pair_bytes(table_type(engine->browsed));
    (void)id;

    buffer_clear(&engine->json);
    const char *problem = message_json_print(engine->descriptors, type, slice_of_pair_bytes(row),
                                             browse_style(engine->browse_request), &engine->json);
    if (problem != NULL) return lockstep_format(state, "%.*s: %s", SLICE_WHOLE(type), problem);

    return bytes_of_slice(slice_of_buffer(&engine->json));
}

/* A bound is a whole key. One outside the prefix was meant as the next part, and would select all rows or none. */
static bool browse_allows_bound(struct slice prefix, struct slice bound)
{
    return bound.size == 0 || prefix.size == 0 ||
           (bound.size >= prefix.size && memcmp(bound.data, prefix.data, prefix.size) == 0);
}

static void browse_by_index(struct managed *managed, struct lockstep_page *page)
{
    struct lockstep_state *state = &managed->call.interface;
    const struct pb_list_rows_request *request = managed->tables.browse_request;
    struct lockstep_scan scan = {.table = managed->tables.browsed,
                                 .index = tables_browsed_index(managed, request->index),
                                 .prefix = page->prefix,
                                 .from = bytes_of_slice(request->from),
                                 .to = bytes_of_slice(request->below),
                                 .page_token = page->after,
                                 .reverse = page->reverse};

    page->seeks_prefix = true;
    if (!lockstep_table(page, scan.table->name, 0)) return;
    if (!key_is_tuple(scan.prefix) || !key_is_tuple(scan.from) || !key_is_tuple(scan.to)) {
        managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED, "the key of an index must consist of whole parts");
        return;
    }

    if (!browse_allows_bound(request->prefix, request->from) || !browse_allows_bound(request->prefix, request->below)) {
        managed_call_refuse(&managed->call, LOCKSTEP_MALFORMED,
                            "`from` and `below` must begin with the parts of `equal`, as in [\"ada\",2000]");
        return;
    }

    /* Only the first page is checked, so that deletions cannot end a listing with an error. */
    if (page->after.count == 0 && table_scan_open(state, &scan)) selection_check_index(managed, &scan);

    /* The page is known to be full only when the scan has gone one row too far. */
    struct lockstep_scan taken = scan;
    while (table_scan_next(state, &scan) && lockstep_row(page, scan.id, browse_row(state, scan.id, scan.row)))
        taken = scan;

    if (page->has_more)
        (void)REPLY(managed,
                    &(struct pb_list_rows_response){.next = slice_of_pair_bytes(table_scan_token(state, &taken))});
}

static void browse_by_id(struct managed *managed, struct lockstep_page *page)
{
    const struct lockstep_table_spec *table = managed->tables.browsed;
    char prefix[TABLE_PREFIX_BYTES_MAX + 1];

    const bool is_wanted = page->table != NULL && strcmp(page->table, table->name) == 0;
    if (is_wanted && page->prefix.count > 0 && page->after.count == 0)
        selection_check_ids(managed, table, page->prefix);

    (void)table_rows(table, prefix);
    lockstep_prefix_table(&managed->call.interface, page, table->name, prefix, browse_row);
}

void tables_browse(struct managed *managed, struct lockstep_page *page, const struct pb_list_rows_request *request)
{
    struct table_engine *engine = &managed->tables;
    engine->browse_request = request;
    buffer_open(&engine->json, LOCKSTEP_REPLY_BYTES_MAX);

    for (size_t i = 0; i < engine->table_count; i++) {
        engine->browsed = engine->schema->tables[i];
        if (table_type(engine->browsed).count == 0) continue;

        if (request->index.size > 0)
            browse_by_index(managed, page);
        else
            browse_by_id(managed, page);
    }

    engine->browsed = NULL;
    buffer_close(&engine->json);
}
