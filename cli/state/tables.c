/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - see tables.h. */
#include "cli/state/tables.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "statemachine/records/key_text.h"

enum { NAME_COLUMNS = 31, ROW_ADDRESS_BYTES_MAX = 16 << 10 };

#define EXPORT_ADVICE "try again, or restore a backup into a local cluster and export from there"

int tables_read(struct entity_client *client, struct pb_list *ret)
{
    const char *what = client->cli->command->name;
    const int rc = ENTITY_CALL(client, KIND_LIST_TABLES, NULL, &(struct pb_empty){0});
    if (rc != EXIT_OK && client->result.code != LOCKSTEP_NO_METHOD) return entity_fail_call(client, what);

    *ret = client->response.list_tables_response.tables;
    if (rc == EXIT_OK && ret->count > 0) return EXIT_OK;
    return cli_fail(client->cli, EXIT_REFUSED, what,
                    "'lockstep state list' prints the keys of a managed state machine. To get tables, add .tables in "
                    "C or Rust, or rebuild TypeScript with a current lockstep-machine/",
                    "this state machine describes no tables, and has no entities");
}

int tables_find(struct entity_client *client, struct slice name, struct pb_table_summary *ret)
{
    struct pb_list tables = {0};
    const int rc = tables_read(client, &tables);
    if (rc != EXIT_OK) return rc;

    for (struct pb_table_summary table; pb_next(&tables, &table);) {
        if (!slice_equals(table.name, name)) continue;

        *ret = table;
        return EXIT_OK;
    }
    return cli_fail(client->cli, EXIT_REFUSED, client->cli->command->name, "'lockstep list' prints the tables",
                    "there is no table '%.*s'", SLICE_SHOWN(name));
}

int tables_list(struct entity_client *client)
{
    struct pb_list tables = {0};
    const int rc = tables_read(client, &tables);
    if (rc != EXIT_OK) return rc;

    if (!client->cli->json) printf("%-*s %13s\n", NAME_COLUMNS, "TABLE", "ROWS");
    for (struct pb_table_summary table; pb_next(&tables, &table);) {
        if (client->cli->json) {
            output_print(
                OUTPUT(Table, .table = output_slice(table.name), .rows = table.rows, .uncounted = table.uncounted));
            continue;
        }

        const int padding = NAME_COLUMNS - (int)MIN(table.name.size, NAME_COLUMNS);
        show_reply(stdout, true, (const uint8_t *)table.name.data, table.name.size);
        printf("%*s %13s\n", padding, "", table.uncounted ? "-" : show_count(table.rows));
    }
    return EXIT_OK;
}

/* --- rows --- */

static void tables_report_row(const struct cli *cli, struct slice table, const struct pb_table_row *row)
{
    fflush(stdout);
    fprintf(stderr, "lockstep: %s: %.*s/", cli->command->name, SLICE_WHOLE(table));
    row_print(stderr, row);
    fputc('\n', stderr);
}

static void tables_print_row(const struct cli *cli, struct slice table, const struct pb_table_row *row)
{
    if (cli->json) {
        output_print_item(
            OUTPUT(Row, .table = output_slice(table), .id = output_slice(row->id), .row = output_json(row->row)));
    } else {
        printf("%.*s/", SLICE_WHOLE(table));
        row_print(stdout, row);
        putchar('\n');
    }
}

static bool tables_row_has(const struct pb_table_row *row, const char *text)
{
    return memmem(row->row.data, row->row.size, text, strlen(text)) != NULL;
}

/* Returns false if memory has run out. */
static bool tables_export_row(const struct cli *cli, struct row_pages *pages, const struct pb_table_row *row)
{
    if (pages->lines.rows == EXPORT_MESSAGES) {
        pages->with_unknown += tables_row_has(row, "\"@unknown\":");
        pages->sparse += pages->lines.is_flat && tables_row_has(row, "\"@sparse\":");
    }

    buffer_clear(&pages->line);
    export_line_write(&pages->lines, row, &pages->line);
    if (pages->line.incomplete) return false;

    FILE *to = pages->listing->is_flat ? pages->file : pages->queue.file;
    show_reply(to, cli->terminal && !pages->listing->is_flat, buffer_bytes(&pages->line), buffer_count(&pages->line));
    fputc('\n', to);
    return true;
}

static void tables_take_row(const struct cli *cli, struct row_pages *pages, const struct pb_table_row *row)
{
    const struct row_listing *listing = pages->listing;
    if (row->row.size == 0) {
        tables_report_row(cli, listing->table, row);
        pages->failed++;
    } else if (!listing->exports) {
        tables_print_row(cli, listing->table, row);
    } else if (!tables_export_row(cli, pages, row)) {
        tables_report_row(cli, listing->table,
                          &(struct pb_table_row){.id = row->id, .error = slice_of("out of memory")});
        pages->failed++;
    }
}

/* --- pages --- */

static bool tables_selects(const struct row_listing *listing)
{
    return listing->index.size + listing->prefix.size > 0;
}

void tables_begin_pages(struct row_pages *pages, const struct row_listing *listing, enum export_rows rows,
                        uint64_t total)
{
    if (pages->listing == NULL) {
        pages->queue.file = stdout;
        buffer_open(&pages->line, SIZE_MAX / 4);
    }

    pages->listing = listing;
    pages->request =
        (struct pb_list_rows_request){.table = listing->table,
                                      .reverse = listing->reverse,
                                      .pin = pages->request.pin,
                                      .prefix = listing->prefix,
                                      .index = listing->index,
                                      .from = listing->from,
                                      .below = listing->below,
                                      .flat = listing->is_flat,
                                      .reloadable = listing->exports && !listing->is_flat && rows != EXPORT_OWN_JSON};
    pages->lines = (struct export_lines){.is_flat = listing->is_flat, .rows = rows};
    pages->total = tables_selects(listing) ? 0 : total;
    pages->count = 0;
}

void tables_close_pages(struct row_pages *pages)
{
    if (pages->listing != NULL) output_queue_close(&pages->queue);
    buffer_close(&pages->line);
}

/* Report why the page that was just read cannot be used, if there is a reason. */
static int tables_check_page(const struct entity_client *client, const struct row_pages *pages, int read_rc)
{
    const bool is_pinned = pages->request.pin != 0;
    if (cli_interrupted()) return cli_fail(client->cli, EXIT_FAILED, "list", "nothing was exported", "interrupted");
    if (read_rc != EXIT_OK) {
        const int rc = entity_fail_call(client, "list");
        if (is_pinned && client->result.error != 0)
            fputs("  an export needs a reader process on the node; " EXPORT_ADVICE "\n", stderr);
        return rc;
    }

    if (!is_pinned || client->result.index == pages->index) return EXIT_OK;
    return cli_fail(client->cli, EXIT_FAILED, "list", EXPORT_ADVICE,
                    "the export is incomplete, because the state has changed and the node has no copy of the earlier "
                    "one: the leader has changed, the state machine was upgraded or restarted, or the export was "
                    "suspended");
}

static int tables_read_pinning_page(struct entity_client *client, struct row_pages *pages)
{
    pages->request.pin = (cli_wall_ns() ^ (uint64_t)getpid() << 40) | 1;
    const int rc = ENTITY_CALL(client, KIND_LIST_ROWS, NULL, &pages->request);
    pages->index = client->result.index;
    return rc;
}

int tables_pin(struct entity_client *client, struct row_pages *pages)
{
    pages->request.count = 1;
    return tables_check_page(client, pages, tables_read_pinning_page(client, pages));
}

/* Read the next page into client->response. The pages of an export must all show one state. */
static int tables_read_page(struct entity_client *client, struct row_pages *pages)
{
    struct pb_list_rows_request *request = &pages->request;
    const struct pb_list_rows_response *page = &client->response.list_rows_response;
    const bool may_pin = pages->listing->exports && pages->count == 0 && request->pin == 0;

    request->count = (uint32_t)MIN(pages->listing->count_max - pages->count, UINT32_MAX);
    const int rc = ENTITY_CALL(client, KIND_LIST_ROWS, NULL, request);
    if (rc != EXIT_OK || !may_pin || !page->more || page->rows.count >= request->count) return rc;

    /* A pin costs the node a fork, so an export begins again with one only if it has more than one page. */
    pages->queue = output_queue_open();
    return tables_read_pinning_page(client, pages);
}

static int tables_send_rows(const struct cli *cli, struct row_pages *pages, bool waits)
{
    if (output_queue_send(&pages->queue, waits)) return EXIT_OK;
    return cli_fail(cli, EXIT_FAILED, "list", "redirect the output to a file, or set TMPDIR to a directory with space",
                    "the rows cannot be kept in a temporary file: %s", strerror(errno));
}

int tables_print_pages(struct entity_client *client, struct row_pages *pages)
{
    const struct cli *cli = client->cli;
    const struct row_listing *listing = pages->listing;
    const bool shows_progress = listing->exports && (listing->is_flat || !cli->terminal) && isatty(STDERR_FILENO);
    FILE *output = listing->is_flat ? pages->file : stdout;
    struct pb_list_rows_response *page = &client->response.list_rows_response;
    uint64_t shown_ns = 0;

    do {
        int rc = tables_read_page(client, pages);
        show_progress_end(&shown_ns);
        rc = tables_check_page(client, pages, rc);
        if (rc != EXIT_OK) return rc;

        if (page->next_position != 0) pages->next_position = page->next_position;
        for (struct pb_table_row row; !ferror(output) && pb_next(&page->rows, &row); pages->count++) {
            tables_take_row(cli, pages, &row);
            pages->request.after = listing->index.size > 0 ? page->next : row.id;
        }

        fflush(output);
        rc = tables_send_rows(cli, pages, false);
        if (rc != EXIT_OK || ferror(output)) return rc;

        /* The table may have grown since it was counted. */
        const uint64_t expected = pages->total > 0 ? MIN(MAX(pages->total, pages->count), listing->count_max) : 0;
        if (shows_progress) show_progress(&shown_ns, "export", pages->count, expected, show_count(pages->count));
    } while (page->more && pages->count < listing->count_max);

    show_progress_end(&shown_ns);
    return EXIT_OK;
}

void tables_unpin(struct entity_client *client, const struct row_pages *pages)
{
    const struct pb_list_rows_request request = {
        .table = pages->request.table, .count = 1, .pin = pages->request.pin, .unpin = true};
    if (request.pin != 0 && client->result.error == 0) (void)ENTITY_CALL(client, KIND_LIST_ROWS, NULL, &request);
}

static void tables_print_no_rows(const struct row_listing *listing)
{
    fputs(tables_selects(listing) ? "no row matches\n" : "the table is empty\n", stderr);
}

void tables_print_export_summary(const struct row_pages *pages, uint64_t count)
{
    fprintf(stderr, "%s row%s exported", show_count(count), count == 1 ? "" : "s");
    if (pages->listing != NULL && pages->listing->is_flat && pages->next_position != 0)
        fprintf(stderr, " at position %" PRIu64, pages->next_position - 1);
    fputc('\n', stderr);

    if (count == 0 && pages->listing != NULL && tables_selects(pages->listing)) tables_print_no_rows(pages->listing);
    if (pages->sparse > 0)
        fprintf(stderr, "  %s of them too large to include all default values, and marked with \"@sparse\"\n",
                show_count(pages->sparse));
    if (pages->with_unknown > 0)
        fprintf(stderr, "  %s of them with data that this version of the plugin cannot name, in \"@unknown\"\n",
                show_count(pages->with_unknown));
    if (pages->is_from_old_plugin)
        fputs(
            "  the plugin was built with lockstep 0.6.0 or older. If the rows are protobuf messages, the export lacks "
            "their ids and unknown fields; " PB_LIST_ROWS_OLD_PLUGIN_ADVICE "\n",
            stderr);
}

int tables_list_rows(struct entity_client *client, const struct row_listing *listing)
{
    const struct cli *cli = client->cli;
    struct pb_table_summary table = {0};
    int rc = tables_find(client, listing->table, &table);
    if (rc != EXIT_OK) return rc;

    struct row_pages pages = {.is_from_old_plugin = !client->response.list_tables_response.knows_options};
    tables_begin_pages(&pages, listing, export_rows_of_type(table.type), table.rows);
    rc = tables_print_pages(client, &pages);
    bool is_read = output_is_read(false);
    tables_unpin(client, &pages);

    if (rc == EXIT_OK && is_read) {
        rc = tables_send_rows(cli, &pages, true);
        fflush(stdout);
        is_read = output_is_read(false);
    }
    tables_close_pages(&pages);
    if (rc != EXIT_OK || !is_read) return rc;

    const uint64_t count = pages.count, failed = pages.failed;
    if (failed > 0)
        return cli_fail(cli, EXIT_FAILED, "list", "", "the output lacks %s of %s rows", show_count(failed),
                        show_count(count));
    if (listing->exports)
        tables_print_export_summary(&pages, count);
    else if (count == 0 && !cli->json)
        tables_print_no_rows(listing);
    return EXIT_OK;
}

/* The state machine would name the row by its bytes. An id in plain parentheses was probably meant as a tuple. */
static int tables_fail_show(const struct entity_client *client, const char *address, struct slice id)
{
    const bool is_tuple = key_text_is_tuple(id);
    const bool is_absent = client->result.error == 0 && client->result.code == LOCKSTEP_ABSENT;
    struct entity_client shown = *client;
    char why[256];

    text_format(why, sizeof why, "%.120s does not exist%s", address,
                is_tuple ? "" : "; a tuple begins with a backslash, as in 'order/\\(1,\"a\")'");
    if (is_absent && (is_tuple || id.data[0] == '(')) shown.result.text = why;
    return entity_fail_call(&shown, "show");
}

int tables_show_row(struct entity_client *client, const char *address)
{
    char bytes[ROW_ADDRESS_BYTES_MAX];
    struct pb_list_rows_request request = {0};
    struct slice id = slice_of(address);
    request.table = slice_split(&id, '/');
    if (!shown_id_read(id.data, bytes, sizeof bytes, &request.id) || request.id.size == 0)
        return cli_fail(client->cli, EXIT_USAGE, "show", "write the id as 'lockstep list TABLE' prints it",
                        "'%.60s' is not TABLE/ID", address);

    const int rc = tables_find(client, request.table, &(struct pb_table_summary){0});
    if (rc != EXIT_OK) return rc;
    if (ENTITY_CALL(client, KIND_LIST_ROWS, NULL, &request) != EXIT_OK)
        return tables_fail_show(client, address, request.id);

    struct pb_table_row row;
    if (!pb_next(&client->response.list_rows_response.rows, &row)) return EXIT_FAILED;
    if (row.row.size == 0) {
        tables_report_row(client->cli, request.table, &row);
        return EXIT_FAILED;
    }

    tables_print_row(client->cli, request.table, &row);
    return EXIT_OK;
}
