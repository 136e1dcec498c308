/* SPDX-License-Identifier: Apache-2.0 */
/* tables.c - see tables.h. */
#include "cli/state/tables.h"

#include <sys/param.h>
#include <unistd.h>

enum { NAME_COLUMNS = 31, ROW_ADDRESS_BYTES_MAX = 16 << 10 };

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

/* Returns false if the row has an error, which then goes to standard error. */
static bool tables_print_row(const struct cli *cli, const struct row_listing *listing, const struct pb_table_row *row)
{
    if (row->row.size == 0) {
        fprintf(stderr, "lockstep: %s: %.*s/", cli->command->name, SLICE_WHOLE(listing->table));
        row_print(stderr, row);
        fputc('\n', stderr);
        return false;
    }

    if (listing->exports) {
        show_reply(stdout, cli->terminal, (const uint8_t *)row->row.data, row->row.size);
        putchar('\n');
    } else if (cli->json) {
        output_print(OUTPUT(Row, .table = output_slice(listing->table), .id = output_slice(row->id),
                            .row = output_json(row->row)));
    } else {
        printf("%.*s/", SLICE_WHOLE(listing->table));
        row_print(stdout, row);
        putchar('\n');
    }
    return true;
}

int tables_list_rows(struct entity_client *client, const struct row_listing *listing)
{
    const struct cli *cli = client->cli;
    uint64_t total = 0;
    int rc = tables_find(client, listing->table, &total);
    if (rc != EXIT_OK) return rc;

    const bool shows_progress = listing->exports && !cli->terminal && isatty(STDERR_FILENO);
    struct pb_list_rows_request request = {.table = listing->table, .reverse = listing->reverse};
    struct pb_list_rows_response *page = &client->response.list_rows_response;
    uint64_t count = 0, failed = 0, shown_ns = 0;

    do {
        request.count = (uint32_t)MIN(listing->count_max - count, UINT32_MAX);
        rc = ENTITY_CALL(client, KIND_LIST_ROWS, NULL, &request);
        show_progress_end(&shown_ns);
        if (rc != EXIT_OK) return entity_fail_call(client, "list");

        for (struct pb_table_row row; pb_next(&page->rows, &row); count++) {
            if (!tables_print_row(cli, listing, &row)) failed++;
            if (!output_is_read(false)) return EXIT_OK;
            request.after = row.id;
        }

        /* The table may have grown since it was counted. */
        const uint64_t expected = total > 0 ? MIN(MAX(total, count), listing->count_max) : 0;
        if (shows_progress) show_progress(&shown_ns, "export", count, expected, show_count(count));
    } while (page->more && count < listing->count_max);

    show_progress_end(&shown_ns);
    fflush(stdout);
    if (!output_is_read(false)) return EXIT_OK;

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
    const bool is_read = shown_word_read(address, bytes, sizeof bytes, &request.id);
    if (is_read) request.table = slice_split(&request.id, '/');
    if (!is_read || request.id.size == 0)
        return cli_fail(client->cli, EXIT_USAGE, "show", "write the id as 'lockstep list TABLE' prints it",
                        "'%.60s' is not TABLE/ID", address);

    int rc = tables_find(client, request.table, &(uint64_t){0});
    if (rc == EXIT_OK) rc = ENTITY_CALL(client, KIND_LIST_ROWS, "show", &request);
    if (rc != EXIT_OK) return rc;

    struct pb_table_row row;
    const struct row_listing listing = {.table = request.table};
    const bool has_row = pb_next(&client->response.list_rows_response.rows, &row);
    return has_row && tables_print_row(client->cli, &listing, &row) ? EXIT_OK : EXIT_FAILED;
}
