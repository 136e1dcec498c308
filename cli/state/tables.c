/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - see tables.h. */
#include "cli/state/tables.h"

#include <errno.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "cli/state/output_queue.h"

enum { NAME_COLUMNS = 31, ROW_ADDRESS_BYTES_MAX = 16 << 10 };

#define EXPORT_ADVICE "try again, or restore a backup into a local cluster and export from there"

/* Read the list of tables, and fail with advice if there are none. */
static int tables_read(struct entity_client *client, struct pb_list *ret)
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

/* Check that the table exists, and get its number of rows; 0 if that is unknown. */
static int tables_find(struct entity_client *client, struct slice name, uint64_t *ret_row_count)
{
    struct pb_list tables = {0};
    const int rc = tables_read(client, &tables);
    if (rc != EXIT_OK) return rc;

    for (struct pb_table_summary table; pb_next(&tables, &table);) {
        if (!slice_equals(table.name, name)) continue;

        *ret_row_count = table.rows;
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

/* An exported row goes to `export`. Returns false if the row has an error, which then goes to standard error. */
static bool tables_print_row(const struct cli *cli, const struct row_listing *listing, const struct pb_table_row *row,
                             FILE *export)
{
    if (row->row.size == 0) {
        fflush(stdout);
        fprintf(stderr, "lockstep: %s: %.*s/", cli->command->name, SLICE_WHOLE(listing->table));
        row_print(stderr, row);
        fputc('\n', stderr);
        return false;
    }

    if (listing->exports) {
        show_reply(export, cli->terminal, (const uint8_t *)row->row.data, row->row.size);
        fputc('\n', export);
    } else if (cli->json) {
        output_print_item(OUTPUT(Row, .table = output_slice(listing->table), .id = output_slice(row->id),
                                 .row = output_json(row->row)));
    } else {
        printf("%.*s/", SLICE_WHOLE(listing->table));
        row_print(stdout, row);
        putchar('\n');
    }
    return true;
}

/* A listing of rows that is in progress. */
struct row_pages {
    const struct row_listing *listing;
    struct pb_list_rows_request request;
    uint64_t index; /* of the state that a pinned export shows */
    struct output_queue queue;
    uint64_t total, count, failed;
};

/* Read the next page into client->response. The pages of an export must all show one state. */
static int tables_read_page(struct entity_client *client, struct row_pages *pages)
{
    struct pb_list_rows_request *request = &pages->request;
    const struct pb_list_rows_response *page = &client->response.list_rows_response;
    const bool is_first = pages->count == 0;

    request->count = (uint32_t)MIN(pages->listing->count_max - pages->count, UINT32_MAX);
    int rc = ENTITY_CALL(client, KIND_LIST_ROWS, NULL, request);

    /* A pin costs the node a fork, so an export begins again with one only if it has more than one page. */
    if (rc == EXIT_OK && is_first && pages->listing->exports && page->more && page->rows.count < request->count) {
        request->pin = (cli_wall_ns() ^ (uint64_t)getpid() << 40) | 1;
        pages->queue = output_queue_open();
        rc = ENTITY_CALL(client, KIND_LIST_ROWS, NULL, request);
        pages->index = client->result.index;
    }
    return rc;
}

/* Report why the page that was just read cannot be used, if there is a reason. */
static int tables_check_page(const struct entity_client *client, const struct row_pages *pages, int read_rc)
{
    const bool is_pinned = pages->request.pin != 0;
    if (read_rc != EXIT_OK) {
        const int rc = entity_fail_call(client, "list");
        if (is_pinned && client->result.error != 0)
            fputs("  an export needs a reader process on the node; " EXPORT_ADVICE "\n", stderr);
        return rc;
    }

    if (!is_pinned || client->result.index == pages->index) return EXIT_OK;
    return cli_fail(client->cli, EXIT_FAILED, "list", EXPORT_ADVICE,
                    "the export is incomplete, because the state has changed and the node has no copy of the earlier "
                    "one: the leader has changed, or the export was suspended");
}

static int tables_send_rows(const struct cli *cli, struct row_pages *pages, bool waits)
{
    if (output_queue_send(&pages->queue, waits)) return EXIT_OK;
    return cli_fail(cli, EXIT_FAILED, "list", "redirect the output to a file, or set TMPDIR to a directory with space",
                    "the rows cannot be kept in a temporary file: %s", strerror(errno));
}

/* Print the rows until the listing is complete, or nobody reads it. */
static int tables_print_pages(struct entity_client *client, struct row_pages *pages)
{
    const struct cli *cli = client->cli;
    const struct row_listing *listing = pages->listing;
    const bool shows_progress = listing->exports && !cli->terminal && isatty(STDERR_FILENO);
    struct pb_list_rows_response *page = &client->response.list_rows_response;
    uint64_t shown_ns = 0;

    do {
        int rc = tables_read_page(client, pages);
        show_progress_end(&shown_ns);
        rc = tables_check_page(client, pages, rc);
        if (rc != EXIT_OK) return rc;

        for (struct pb_table_row row; !ferror(stdout) && pb_next(&page->rows, &row); pages->count++) {
            if (!tables_print_row(cli, listing, &row, pages->queue.file)) pages->failed++;
            pages->request.after = row.id;
        }

        fflush(stdout);
        rc = tables_send_rows(cli, pages, false);
        if (rc != EXIT_OK || ferror(stdout)) return rc;

        /* The table may have grown since it was counted. */
        const uint64_t expected = pages->total > 0 ? MIN(MAX(pages->total, pages->count), listing->count_max) : 0;
        if (shows_progress) show_progress(&shown_ns, "export", pages->count, expected, show_count(pages->count));
    } while (page->more && pages->count < listing->count_max);

    show_progress_end(&shown_ns);
    return EXIT_OK;
}

/* Free the node's reader. If this fails, the node does that itself after a while. */
static void tables_unpin(struct entity_client *client, const struct row_pages *pages)
{
    const struct pb_list_rows_request request = {
        .table = pages->listing->table, .count = 1, .pin = pages->request.pin, .unpin = true};
    if (request.pin != 0 && client->result.error == 0) (void)ENTITY_CALL(client, KIND_LIST_ROWS, NULL, &request);
}

int tables_list_rows(struct entity_client *client, const struct row_listing *listing)
{
    const struct cli *cli = client->cli;
    struct row_pages pages = {
        .listing = listing, .request = {.table = listing->table, .reverse = listing->reverse}, .queue.file = stdout};
    int rc = tables_find(client, listing->table, &pages.total);
    if (rc != EXIT_OK) return rc;

    rc = tables_print_pages(client, &pages);
    bool is_read = output_is_read(false);
    tables_unpin(client, &pages);

    if (rc == EXIT_OK && is_read) {
        rc = tables_send_rows(cli, &pages, true);
        fflush(stdout);
        is_read = output_is_read(false);
    }
    output_queue_close(&pages.queue);
    if (rc != EXIT_OK || !is_read) return rc;

    const uint64_t count = pages.count, failed = pages.failed;
    if (failed > 0)
        return cli_fail(cli, EXIT_FAILED, "list", "", "the output lacks %s of %s rows", show_count(failed),
                        show_count(count));
    if (listing->exports)
        fprintf(stderr, "%s row%s exported\n", show_count(count), count == 1 ? "" : "s");
    else if (count == 0 && !cli->json)
        fputs("the table is empty\n", stderr);
    return EXIT_OK;
}

int tables_show_row(struct entity_client *client, const char *address)
{
    char bytes[ROW_ADDRESS_BYTES_MAX];
    struct pb_list_rows_request request = {0};
    struct slice id = slice_of(address);
    request.table = slice_split(&id, '/');
    if (!shown_word_read(id.data, bytes, sizeof bytes, &request.id) || request.id.size == 0)
        return cli_fail(client->cli, EXIT_USAGE, "show", "write the id as 'lockstep list TABLE' prints it",
                        "'%.60s' is not TABLE/ID", address);

    int rc = tables_find(client, request.table, &(uint64_t){0});
    if (rc == EXIT_OK) rc = ENTITY_CALL(client, KIND_LIST_ROWS, "show", &request);
    if (rc != EXIT_OK) return rc;

    struct pb_table_row row;
    const struct row_listing listing = {.table = request.table};
    const bool has_row = pb_next(&client->response.list_rows_response.rows, &row);
    return has_row && tables_print_row(client->cli, &listing, &row, stdout) ? EXIT_OK : EXIT_FAILED;
}
