/* SPDX-License-Identifier: Apache-2.0 */
/* export_directory.h - `lockstep list --export --out DIRECTORY`: one flat file for each table, all at one log position.
 * Thread: main. */
#ifndef LOCKSTEP_CLI_STATE_EXPORT_DIRECTORY_H
#define LOCKSTEP_CLI_STATE_EXPORT_DIRECTORY_H

#include "cli/state/tables.h"

/* Export listing->table, or all tables if that is empty. The directory appears only when it is complete and durable.
 * Call cli_signals_open() first, so that an interrupted export can remove its files.
 * Returns EXIT_OK, or the exit code after printing the error. */
int export_directory_write(struct entity_client *client, const struct row_listing *listing, const char *directory);

#endif
