/* SPDX-License-Identifier: Apache-2.0 */
/* tables.h - `lockstep list` and `lockstep show` for the tables of a managed state machine.
 * Thread: main. Functions return EXIT_OK, or the exit code after printing the error. */
#ifndef LOCKSTEP_CLI_STATE_TABLES_H
#define LOCKSTEP_CLI_STATE_TABLES_H

#include "cli/state/entity_client.h"
#include "cli/state/export_line.h"
#include "cli/state/output_queue.h"

struct row_listing {
    struct slice table;
    struct slice index, prefix, from, below; /* as in ListRowsRequest */
    uint64_t count_max;
    bool reverse;
    bool exports; /* print only each row's JSON, and show one state or fail */
    bool is_flat; /* the export goes to a directory */
};

/* Print the names and sizes of the tables. */
int tables_list(struct entity_client *client);

/* Print rows, one page at a time. A row that cannot be shown is reported, and the listing continues, but fails. */
int tables_list_rows(struct entity_client *client, const struct row_listing *listing);

/* Print the row TABLE/ID. The id may have the quotes and escapes of show_word(), or be a tuple. */
int tables_show_row(struct entity_client *client, const char *address);

/* --- for an export of several tables --- */

/* Read the list of tables, and fail with advice if there are none. It is valid until the next call, like a summary. */
int tables_read(struct entity_client *client, struct pb_list *ret);
int tables_find(struct entity_client *client, struct slice name, struct pb_table_summary *ret);

/* A listing of rows that is in progress. Begin with zeros. */
struct row_pages {
    /* Of the current table. */
    const struct row_listing *listing;
    struct pb_list_rows_request request;
    struct export_lines lines;
    uint64_t total, count;
    FILE *file; /* gets the rows of a flat export */

    /* Of all tables. */
    uint64_t index;         /* of the state that a pinned export shows */
    uint64_t next_position; /* of the first command after that state; 0 = unknown */
    uint64_t failed, with_unknown, sparse;
    bool is_from_old_plugin;
    struct output_queue queue;
    struct buffer line;
};

/* Go to the start of a table, and keep the pin. total: its number of rows; 0 = unknown. */
void tables_begin_pages(struct row_pages *pages, const struct row_listing *listing, enum export_rows rows,
                        uint64_t total);
void tables_close_pages(struct row_pages *pages);

/* Let the node copy its state, from which all further pages come. */
int tables_pin(struct entity_client *client, struct row_pages *pages);
/* Free the node's copy. If this fails, the node does that itself after a while. */
void tables_unpin(struct entity_client *client, const struct row_pages *pages);

/* Print the table's rows. This also returns EXIT_OK after a failed write or a blocked signal, so check for those. */
int tables_print_pages(struct entity_client *client, struct row_pages *pages);

/* count: the rows of all tables. */
void tables_print_export_summary(const struct row_pages *pages, uint64_t count);

#endif
