/* SPDX-License-Identifier: Apache-2.0 */
/* tables.h - `lockstep list` and `lockstep show` for the tables of a managed state machine.
 * Thread: main. Functions return EXIT_OK, or the exit code after printing the error. */
#ifndef LOCKSTEP_CLI_STATE_TABLES_H
#define LOCKSTEP_CLI_STATE_TABLES_H

#include "cli/state/entity_client.h"

struct row_listing {
    struct slice table;
    uint64_t count_max;
    bool reverse;
    bool exports; /* print only each row's JSON, and show one state or fail */
};

/* Print the names and sizes of the tables. */
int tables_list(struct entity_client *client);

/* Print rows, one page at a time. A row that cannot be shown is reported, and the listing continues, but fails. */
int tables_list_rows(struct entity_client *client, const struct row_listing *listing);

/* Print the row TABLE/ID. The id may have the quotes and escapes of show_word(). */
int tables_show_row(struct entity_client *client, const char *address);

#endif
