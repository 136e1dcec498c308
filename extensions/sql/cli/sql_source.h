/* SPDX-License-Identifier: Apache-2.0 */
/* sql_source.h - the database file that `import sql` reads. Thread: main.
 * Functions return EXIT_OK, or the exit code after printing the error. */
#ifndef LOCKSTEP_EXTENSIONS_SQL_CLI_SQL_SOURCE_H
#define LOCKSTEP_EXTENSIONS_SQL_CLI_SQL_SOURCE_H

#include "cli/common/cli.h"

struct sql_source {
    const struct cli *cli;
    const char *path;
    struct sqlite3 *db;

    /* As in ImportSqlRequest. */
    uint32_t page_count;
    uint64_t checksum;
    struct buffer schema;
};

/* Open the file read-only, and keep SQLite's other connections from changing it until sql_source_close(), which is
 * also needed after an error. Checks that lockstep can use the file, and warns of what it cannot run. O(file). */
int sql_source_open(struct sql_source *source, const struct cli *cli, const char *path);

/* Read `count` pages, which follow the first `offset` ones. */
int sql_source_read(const struct sql_source *source, uint32_t offset, uint32_t count, uint8_t *to);

/* Takes a zeroed struct, too. */
void sql_source_close(struct sql_source *source);

#endif
