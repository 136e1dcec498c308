/* SPDX-License-Identifier: Apache-2.0 */
/* export_sql.c - `lockstep export sql`: writes the database of a replayed state as a file for SQLite.
 * The map has the file's pages (runtime/format.h), so this needs no SQLite, and no help from the state machine. */
#include <inttypes.h>

#include "cli/data/offline.h"
#include "cli/replay/past.h"
#include "extensions/sql/runtime/format.h"

/* Read a page by watching its key. A watch reports only changes, so `page` must still have the previous page.
 * Returns the exit code. */
static int export_sql_read_page(struct past *past, uint32_t number, uint8_t page[SQL_PAGE_BYTES])
{
    struct child_process *child = past->replay.child;
    struct child_orders *orders = &child->page->orders;
    const struct sql_page_key key = sql_page_key_of(number);

    orders->watches = CHILD_WATCHES_KEY;
    orders->watched_bytes = sizeof key;
    memcpy(orders->watched, &key, sizeof key);
    if (!child_process_work(child))
        return cli_fail(past->prompt.cli, EXIT_FAILED, "export sql", "", "%s", child_process_explain(child));

    const struct slice value = kit_message_first(child->answer).head;
    if (value.size == SQL_PAGE_BYTES)
        memcpy(page, value.data, SQL_PAGE_BYTES);
    else if (child->answer.size > 0)
        memset(page, 0, SQL_PAGE_BYTES);
    return EXIT_OK;
}

/* An error of the file still yields EXIT_OK here, because backup_writer_close() reports it. */
static int export_sql_copy(struct past *past, struct backup_writer *file)
{
    const int rc = past_seek(past, past->until);
    if (rc != 0) return past_fail(past, rc);

    uint8_t page[SQL_PAGE_BYTES] = {0};
    int code = past->replay.child->machine->info.finds_keys ? export_sql_read_page(past, 1, page) : EXIT_OK;
    const uint32_t page_count = sql_number_at(page, SQL_HEADER_PAGE_COUNT);
    if (code == EXIT_OK && page_count == 0)
        return cli_fail(past->prompt.cli, EXIT_REFUSED, "export sql", "", "this state has no SQL database");
    if (code == EXIT_OK && memcmp(page, SQL_IMPORT_MAGIC, sizeof SQL_IMPORT_MAGIC) == 0)
        return cli_fail(past->prompt.cli, EXIT_REFUSED, "export sql", "export a state before or after the import",
                        "a database import is in progress in this state");

    for (uint32_t number = 1; code == EXIT_OK; number++) {
        if (backup_write_bytes(file, page, sizeof page, "", 0) != 0 || number == page_count) break;
        code = export_sql_read_page(past, number + 1, page);
    }
    return code;
}

/* Write the database as it is at past->until into a new file. */
static int export_sql_write(struct past *past, const char *path)
{
    const struct cli *cli = past->prompt.cli;
    struct backup_writer file;
    char why[BACKUP_WHY_BYTES];

    int rc = backup_writer_open(&file, &(struct backup_target){disk_posix(), path, NULL}, why, sizeof why);
    if (rc != 0) return offline_fail(cli, rc, why);

    /* After a failure, pass an error to the writer, so that the file never gets its final name. */
    const int code = export_sql_copy(past, &file);
    show_replay_progress(NULL, 0, 0);
    rc = backup_writer_close(&file, code == EXIT_OK ? 0 : LOCKSTEP_ECLOSED, why, sizeof why);
    if (code != EXIT_OK) return code;
    if (rc != 0) return offline_fail(cli, rc, why);

    if (cli->json)
        output_print(OUTPUT(ExportedSql, .file = path, .file_bytes = file.offset, .position = past->until - 1));
    else
        printf("wrote %s (%s): the database after command %" PRIu64 "\n", path, show_bytes(file.offset),
               past->until - 1);
    return EXIT_OK;
}

enum { FLAG_TO, FLAG_BEFORE };

static int export_sql_run(struct cli *cli)
{
    static struct past past;
    const char *path = cli->values[FLAG_TO];

    int code = backup_path_check(cli, path);
    if (code != EXIT_OK) return code;
    if (strcmp(path, "-") == 0)
        return cli_fail(cli, EXIT_USAGE, "export sql", "name a file", "a database cannot go to standard output");

    replay_prepare(&past, cli);
    code = replay_open_source(&past, cli, cli->values[FLAG_BEFORE]);
    if (code == EXIT_OK) code = export_sql_write(&past, path);

    script_runner_close(&past.prompt.runner);
    replay_close(&past.replay);
    backup_plan_close(&past.plan);
    return code;
}

static const struct cli_flag export_sql_flags[] = {
    [FLAG_TO] = {"to", "FILE", "the new database file; it must not exist"},
    [FLAG_BEFORE] = {"before", "POSITION|TIME", "export the state just before that command; default: the end"},
    {0},
};

const struct command command_export_sql = {
    .name = "export sql",
    .group = HELP_GROUP_SQL,
    .words = "[SOURCE]",
    .text = "export the SQL database of a backup or a cluster for sqlite3",
    .details =
        "Writes the database at one log position as an ordinary SQLite file. This works for the sql state machine, "
        "and for your own with lockstep/sql.h.\n"
        "  lockstep export sql monday.backup --to shop.db\n"
        "  sqlite3 shop.db .dump\n"
        "SOURCE is a backup file, the directory of a continuous backup, or the address of a running cluster; the "
        "default is the cluster of --from. Reading from a cluster needs the permission \"backup\", and clients may "
        "keep writing. The state is restored in $TMPDIR or /var/tmp, and the file appears only when it is complete.\n"
        "Exit status: 5 if the file exists, or the state has no database; 7 if the backup is corrupt.\n",
    .talks = true,
    .reads_from = true,
    .timeout = "10s for each request",
    .flags = export_sql_flags,
    .run = export_sql_run,
};
