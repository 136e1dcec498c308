/* SPDX-License-Identifier: Apache-2.0 */
/* browse.c - offers the rows of the schema's tables as JSON, for `list`, `show`, `replay --key` and the dashboard.
 * Thread: the state machine thread. */
#include "statemachine/runtime/managed/tables/internal.h"
#include "statemachine/runtime/managed/tables/message_json.h"

/* Any text that is not a JSON object is shown as the row's error. */
static struct lockstep_bytes browse_row(struct lockstep_state *state, struct lockstep_bytes id,
                                        struct lockstep_bytes row)
{
    struct managed *managed = managed_of_state(state);
    struct table_engine *engine = &managed->tables;
    const struct slice type = slice_of_pair_bytes(table_type(engine->browsed));
    (void)id;

    buffer_clear(&engine->json);
    const char *problem = message_json_print(engine->descriptors, type, slice_of_pair_bytes(row), &engine->json);
    if (problem != NULL) return lockstep_format(state, "%.*s: %s", SLICE_WHOLE(type), problem);

    return bytes_of_slice(slice_of_buffer(&engine->json));
}

void tables_browse(struct managed *managed, struct lockstep_page *page)
{
    struct table_engine *engine = &managed->tables;
    buffer_open(&engine->json, LOCKSTEP_REPLY_BYTES_MAX);

    for (size_t i = 0; i < engine->table_count; i++) {
        engine->browsed = engine->schema->tables[i];
        if (table_type(engine->browsed).count == 0) continue;

        char prefix[TABLE_PREFIX_BYTES_MAX + 1];
        (void)table_rows(engine->browsed, prefix);
        lockstep_prefix_table(&managed->call.interface, page, engine->browsed->name, prefix, browse_row);
    }

    buffer_close(&engine->json);
}
