/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - serves ListTables and ListRows, each with one read-only call of the author's tables().
 *
 * The author offers tables and rows, and this file decides when a page is full. Nothing is kept between two pages: a
 * client continues after the last id that it has received.
 *
 * Thread: the state machine thread. */
#include <stdio.h>
#include <sys/param.h>

#include "base/text.h"
#include "proto/api/methods.h"
#include "statemachine/runtime/managed/managed_internal.h"

enum {
    PAGE_ROWS_MAX = 1000,
    PAGE_BYTES_MAX = 256 << 10,
    TABLE_NAME_BYTES_MAX = 255,
    ROW_ID_BYTES_MAX = 8192,
    FRAMING_BYTES = 16, /* protobuf's tags and lengths for one item, and the response's two flags */
};

struct managed_page {
    struct lockstep_page interface; /* must be first: the author gets a pointer to this member */
    struct managed *managed;
    const struct pb_list_rows_request *request; /* empty for the list of tables */
    bool has_table;                             /* the wanted table has been declared */
    bool takes_rows;                            /* it is the one that was declared last */
    uint32_t row_count, row_count_max;
    size_t offered_bytes; /* also of the rows that cannot be shown, since they took work too */
    struct buffer json;   /* of the current row */
};

static struct managed_page *managed_page_of(struct lockstep_page *interface)
{
    return (struct managed_page *)(void *)interface;
}

static bool managed_reply_has_space(const struct managed *managed, size_t item_bytes)
{
    const size_t used_bytes = (size_t)(managed->reply_end - managed->reply);
    return used_bytes + item_bytes + FRAMING_BYTES <= sizeof managed->reply;
}

/* Reject a selection that the wanted table would ignore. */
static bool managed_page_can_select(struct managed_page *page, bool seeks_prefix)
{
    struct managed_call *call = &page->managed->call;
    const char *table = page->interface.table;
    const struct slice index = page->request->index;

    if (index.size > 0 && tables_browsed_index(page->managed, index) == NULL)
        managed_call_refuse(call, LOCKSTEP_NO_SUCH_NAME, "the table %s has no index `%.*s` that can be listed", table,
                            SLICE_SHOWN(index));
    else if (page->request->prefix.size > 0 && !seeks_prefix)
        managed_call_refuse(call, LOCKSTEP_MALFORMED, "the table %s cannot select ids by a prefix; write a query",
                            table);
    return call->failure == 0;
}

static bool managed_page_add_table(struct lockstep_page *interface, const char *name, uint64_t row_count)
{
    struct managed_page *page = managed_page_of(interface);
    struct managed *managed = page->managed;
    const bool seeks_prefix = interface->seeks_prefix;
    interface->seeks_prefix = false;

    if (interface->table != NULL) {
        page->takes_rows = !page->has_table && strcmp(name, interface->table) == 0;
        page->has_table |= page->takes_rows;
        return page->takes_rows && managed_page_can_select(page, seeks_prefix);
    }

    const bool is_uncounted = row_count == LOCKSTEP_UNCOUNTED;
    struct pb_table_summary table = {.name = slice_of(name),
                                     .rows = is_uncounted ? 0 : row_count,
                                     .uncounted = is_uncounted,
                                     .seeks_prefix = seeks_prefix};
    struct slice indexes[LOCKSTEP_INDEXES_MAX];
    tables_describe_browsed(managed, &table, indexes);

    const size_t name_bytes = table.name.size;
    if (name_bytes == 0 || name_bytes > TABLE_NAME_BYTES_MAX || !text_is_utf8((const uint8_t *)name, name_bytes))
        managed_call_refuse(&managed->call, LOCKSTEP_BAD_SIZE, "the name of a table must have 1 to %d bytes of UTF-8",
                            TABLE_NAME_BYTES_MAX);
    else if (!managed_reply_has_space(managed, pb_bytes(&table)))
        managed_call_refuse(&managed->call, LOCKSTEP_BAD_SIZE, "there are too many tables for one reply");
    else
        (void)REPLY(managed, &(struct pb_list_tables_response){.tables = PB_ITEMS(&table, 1)});
    return false;
}

/* A row that cannot be shown is listed with an error, so that it does not hide the rows after it. */
static struct pb_table_row managed_page_make_row(struct managed_page *page, struct slice id, struct slice json,
                                                 char error[WHY_BYTES])
{
    /* A page of an index ends with a token, which is no longer than an id. */
    const size_t other_bytes = id.size + (page->request->index.size > 0 ? ROW_ID_BYTES_MAX : 0);

    buffer_clear(&page->json);
    if (!managed_row_json_rewrite(json, &page->json)) {
        reason_format(error, "cannot be shown as a JSON object: %.*s", SLICE_WHOLE(json));
    } else if (page->json.incomplete ||
               !managed_reply_has_space(page->managed, other_bytes + buffer_count(&page->json))) {
        reason_format(error, "too large for a reply of 2 MiB");
    } else {
        return (struct pb_table_row){.id = id, .row = slice_of_buffer(&page->json)};
    }

    return (struct pb_table_row){.id = id, .error = slice_of(error)};
}

static bool managed_page_add_row(struct lockstep_page *interface, struct lockstep_bytes id, struct lockstep_bytes json)
{
    struct managed_page *page = managed_page_of(interface);
    struct managed *managed = page->managed;
    if (!page->takes_rows) return false;

    if (id.count == 0 || id.count > ROW_ID_BYTES_MAX) {
        managed_call_refuse(&managed->call, LOCKSTEP_BAD_SIZE, "the id of a row must have 1 to %d bytes",
                            ROW_ID_BYTES_MAX);
        return false;
    }

    const bool is_first_by_id = page->row_count == 0 && page->request->after.size + page->request->index.size == 0;
    if (is_first_by_id && !tables_check_match(managed, interface, id)) return false;

    /* The first row is always taken, so a large row gets a page of its own. The others fit into the reply even if
     * each of their bytes becomes an escape. */
    page->offered_bytes += id.count + json.count;
    if (page->row_count == page->row_count_max || (page->row_count > 0 && page->offered_bytes > PAGE_BYTES_MAX)) {
        interface->has_more = true;
        return false;
    }

    char error[WHY_BYTES];
    const struct pb_table_row row =
        managed_page_make_row(page, slice_of_bytes(id.at, id.count), slice_of_bytes(json.at, json.count), error);
    (void)REPLY(managed, &(struct pb_list_rows_response){.rows = PB_ITEMS(&row, 1)});
    page->row_count++;
    return true;
}

static int managed_enter_tables(void *argument)
{
    struct managed_page *page = argument;
    const struct lockstep_managed *definition = page->managed->definition;

    tables_browse(page->managed, &page->interface, page->request);
    return LOCKSTEP_HAS(definition, tables) ? definition->tables(&page->managed->call.interface, &page->interface) : 0;
}

/* Call the author's function. As in a query, a fault is only a rejection. */
static int32_t managed_page_fill(struct managed *managed, struct managed_page *page)
{
    struct managed_call *call = &managed->call;
    const struct lockstep_command asker = {
        .size = sizeof asker, .time_ns = managed_now_ns(managed), .client = managed->client};

    page->managed = managed;
    page->interface.size = sizeof page->interface;
    page->interface.add_table = managed_page_add_table;
    page->interface.add_row = managed_page_add_row;

    buffer_open(&page->json, sizeof managed->reply);
    (void)managed_call_begin_query(call, &asker);
    const int returned = managed_run_author(managed, managed_enter_tables, page);
    const int result = managed_call_end(call, returned, NULL);
    buffer_close(&page->json);
    if (result == 0) return 0;

    call->failure = 0;
    managed->reply_end = managed->reply;
    return REFUSE(managed, result < 0 ? LOCKSTEP_FAULTED : result, "%.*s", (int)call->reply_bytes, call->reply);
}

int32_t managed_list_tables(struct managed *managed)
{
    const int32_t code =
        managed_page_fill(managed, &(struct managed_page){.request = &(struct pb_list_rows_request){}});
    return code != 0 ? code : REPLY(managed, &(struct pb_list_tables_response){.knows_options = true});
}

int32_t managed_list_rows(struct managed *managed, const struct pb_list_rows_request *request)
{
    const bool is_lookup = request->id.size > 0;
    if (is_lookup && request->after.size > 0) return REFUSE(managed, LOCKSTEP_MALFORMED, "give either `id` or `after`");
    if (is_lookup && request->prefix.size + request->index.size > 0)
        return REFUSE(managed, LOCKSTEP_MALFORMED, "`id` cannot be combined with `prefix` or `index`");
    if (request->index.size == 0 && request->from.size + request->below.size > 0)
        return REFUSE(managed, LOCKSTEP_MALFORMED, "`from` and `below` need an index");
    if (MAX(request->id.size, request->after.size) > ROW_ID_BYTES_MAX || request->prefix.size > ROW_ID_BYTES_MAX)
        return REFUSE(managed, LOCKSTEP_MALFORMED, "an id has at most %d bytes", ROW_ID_BYTES_MAX);

    char table[TABLE_NAME_BYTES_MAX + 1];
    snprintf(table, sizeof table, "%.*s", SLICE_WHOLE(request->table));
    struct managed_page page = {
        .interface = {.table = table,
                      .id = bytes_of_slice(request->id),
                      .after = bytes_of_slice(request->after),
                      .prefix = bytes_of_slice(request->prefix),
                      .reverse = request->reverse},
        .request = request,
        .row_count_max = request->count != 0 ? MIN(request->count, PAGE_ROWS_MAX) : PAGE_ROWS_MAX,
    };

    /* A name that was truncated above must not match a shorter one. */
    const int32_t code = slice_is(request->table, table) ? managed_page_fill(managed, &page) : 0;
    if (code != 0) return code;

    if (!page.has_table)
        return REFUSE(managed, LOCKSTEP_NO_SUCH_NAME, "there is no table `%.*s`", SLICE_SHOWN(request->table));
    if (is_lookup && page.row_count == 0)
        return REFUSE(managed, LOCKSTEP_ABSENT, "%s/%.*s does not exist", table, SLICE_SHOWN(request->id));

    const bool has_more = page.interface.has_more && page.row_count > 0 && !is_lookup;

    /* Without options, the reply equals that of 0.6.0, with which `machine test --from` may compare it. */
    const bool has_options = pb_list_rows_has_options(request);
    return REPLY(managed, &(struct pb_list_rows_response){.more = has_more, .knows_options = has_options});
}

bool managed_find_row(struct managed *managed, struct slice address, struct lockstep_bytes *ret_text)
{
    struct pb_list_rows_request request = {.id = address};
    request.table = slice_split(&request.id, '/');
    if (request.id.size == 0) return false;

    const int32_t code = managed_list_rows(managed, &request);
    if (code == LOCKSTEP_NO_SUCH_NAME || code == LOCKSTEP_ABSENT) return false;

    struct pb_list rows = PB_ITEMS_IN(managed->reply, (size_t)(managed->reply_end - managed->reply));
    struct pb_table_row row;
    if (pb_next(&rows, &row))
        *ret_text = bytes_of_slice(row.error.size > 0 ? row.error : row.row);
    else
        *ret_text = lockstep_text(managed->why);
    return true;
}
