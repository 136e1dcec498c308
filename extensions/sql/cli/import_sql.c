/* SPDX-License-Identifier: Apache-2.0 */
/* import_sql.c - `lockstep import sql`: verifies a database file, and sends its pages to the SQL runtime.
 *
 * Each response says how many pages the cluster has, and the next request begins there. So the same loop resumes an
 * import, and cooperates with another client that sends the same file. runtime/import.c is the other side.
 * Thread: main. */
#include <stdio.h>
#include <sys/param.h>
#include <unistd.h>

#include "base/text.h"
#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "extensions/sql/cli/sql_source.h"
#include "clients/c/call.h"
#include "extensions/sql/runtime/import_file.h"

enum {
    CHUNK_PAGES_MAX = 256, /* fits into the default of limits.command */
    TIMEOUT_MS = 60000,
    BUSY_TIMEOUT_MS = 3600000, /* while a node is still working on the request, such as the final check */
};

/* SQLite's codes: the import has been abandoned, another one is in progress, or the pages are corrupt. */
enum { CODE_ABORT = 4, CODE_BUSY = 5, CODE_CORRUPT = 11 };

#define PROGRESS_NS UINT64_C(2000000000)

enum { ABANDON };
static const struct cli_flag flags[] = {
    [ABANDON] = {"abandon", NULL, "discard an unfinished import, so that the database accepts SQL again"},
    {0},
};

struct sql_importer {
    const struct cli *cli;
    struct lockstep_client *client;
    struct sql_source source;
    uint64_t shown_ns, logged_ns; /* of the last progress bar, and of the last line without a terminal */

    /* The end of the last call. */
    struct lockstep_result result;
    struct pb_import_sql_response progress;
};

/* Send a step, and wait for the response. Returns whether it has succeeded. */
static bool sql_importer_call(struct sql_importer *importer, struct pb_import_sql_request request)
{
    struct lockstep_result *result = &importer->result;
    request.checksum = importer->source.checksum;
    request.page_count = importer->source.page_count;

    struct buffer bytes;
    buffer_open(&bytes, SIZE_MAX / 4);
    *result = (struct lockstep_result){.error = LOCKSTEP_ENOMEM, .text = "out of memory"};
    if (pb_append_as(&pb_import_sql_request, &bytes, &request)) {
        const struct method_request call = {
            .kind = KIND_IMPORT_SQL, .bytes = slice_of_buffer(&bytes), .deadline_ms_max = BUSY_TIMEOUT_MS};
        (void)client_request_wait(importer->client, &call, result);
    }
    buffer_close(&bytes);

    if (result->error != 0 || result->code != 0) return false;
    if (pb_read(result_reply(result), &importer->progress)) return true;

    *result = (struct lockstep_result){.error = LOCKSTEP_EPROTO, .text = "the reply is not a valid message"};
    return false;
}

/* Whether the node may have rejected the last request as too large. That has the gRPC status of an invalid one. */
static bool sql_importer_is_invalid(const struct sql_importer *importer)
{
    return importer->result.error == LOCKSTEP_EINVAL || importer->result.error == LOCKSTEP_ETOOBIG;
}

/* Report the failure of the last call. Returns the exit code. */
static int sql_importer_fail(struct sql_importer *importer)
{
    const struct cli *cli = importer->cli;
    const struct lockstep_result *result = &importer->result;
    show_progress_end(&importer->shown_ns);

    if (sql_importer_is_invalid(importer))
        return cli_fail(cli, EXIT_REFUSED, "import sql", "an import needs at least 8KiB for limits.command", "%s",
                        result->text);
    if (result->error != 0) return cli_fail_result(cli, "import sql", result);

    if (result->code == LOCKSTEP_NO_METHOD)
        return cli_fail(cli, EXIT_REFUSED, "import sql",
                        "rebuild it with this lockstep and run 'lockstep machine upgrade FILE.so'; for the built-in "
                        "one, run 'lockstep machine upgrade --configured'",
                        "the state machine has no SQL database, or was built with lockstep 0.4");

    const struct slice why = pb_error_of(result->code, result_reply(result)).message;
    char text[512];
    text_printable(text, sizeof text, why.data, why.size);
    return cli_fail(cli, EXIT_REFUSED, "import sql", "", "%s", text);
}

static void sql_importer_show_progress(struct sql_importer *importer)
{
    const uint64_t bytes = (uint64_t)importer->progress.loaded_pages * SQL_PAGE_BYTES;
    const uint64_t total_bytes = (uint64_t)importer->source.page_count * SQL_PAGE_BYTES;

    if (isatty(STDERR_FILENO)) {
        show_progress(&importer->shown_ns, "import", bytes, total_bytes, show_bytes(bytes));
    } else if (cli_now_ns() > importer->logged_ns + PROGRESS_NS) {
        fprintf(stderr, "lockstep: import sql: %s of %s loaded\n", show_bytes(bytes), show_bytes(total_bytes));
        importer->logged_ns = cli_now_ns();
    }
}

static int sql_importer_abandon(struct sql_importer *importer)
{
    do {
        if (!sql_importer_call(importer, (struct pb_import_sql_request){.step = IMPORT_STEP_ABANDON}))
            return sql_importer_fail(importer);
    } while (importer->progress.phase != IMPORT_PHASE_NONE);
    return EXIT_OK;
}

static int sql_importer_begin(struct sql_importer *importer)
{
    const struct pb_import_sql_request request = {.step = IMPORT_STEP_BEGIN,
                                                  .schema = slice_of_buffer(&importer->source.schema)};
    do {
        if (!sql_importer_call(importer, request)) return sql_importer_fail(importer);
    } while (importer->progress.phase == IMPORT_PHASE_NONE);

    const uint64_t loaded_bytes = (uint64_t)importer->progress.loaded_pages * SQL_PAGE_BYTES;
    if (loaded_bytes > 0) fprintf(stderr, "lockstep: import sql: resuming after %s\n", show_bytes(loaded_bytes));
    importer->logged_ns = cli_now_ns();
    return EXIT_OK;
}

static int sql_importer_load(struct sql_importer *importer)
{
    static uint8_t chunk[CHUNK_PAGES_MAX * SQL_PAGE_BYTES];
    uint32_t count_max = CHUNK_PAGES_MAX;

    while (importer->progress.loaded_pages < importer->source.page_count) {
        const uint32_t offset = importer->progress.loaded_pages;
        const uint32_t count = MIN(count_max, importer->source.page_count - offset);
        const int code = sql_source_read(&importer->source, offset, count, chunk);
        if (code != EXIT_OK) return code;

        const struct pb_import_sql_request request = {
            .step = IMPORT_STEP_LOAD, .offset = offset, .pages = slice_of_bytes(chunk, (size_t)count * SQL_PAGE_BYTES)};
        if (sql_importer_call(importer, request))
            sql_importer_show_progress(importer);
        else if (sql_importer_is_invalid(importer) && count > 1)
            count_max = count / 2; /* the cluster may have a lower limits.command */
        else
            return sql_importer_fail(importer);
    }

    show_progress_end(&importer->shown_ns);
    return EXIT_OK;
}

static int sql_importer_finish(struct sql_importer *importer)
{
    if (isatty(STDERR_FILENO)) fputs("the cluster is verifying the database\n", stderr);
    if (!sql_importer_call(importer, (struct pb_import_sql_request){.step = IMPORT_STEP_FINISH}))
        return sql_importer_fail(importer);

    if (importer->progress.phase == IMPORT_PHASE_COMPLETE) return EXIT_OK;
    return cli_fail(importer->cli, EXIT_REFUSED, "import sql", "", "another client has restarted the import");
}

static void sql_importer_print_result(const struct sql_importer *importer)
{
    const uint64_t bytes = (uint64_t)importer->source.page_count * SQL_PAGE_BYTES;
    const uint32_t migrations = importer->progress.migrations;

    if (importer->cli->json) {
        output_print(OUTPUT(ImportedSql, .bytes = bytes, .migrations = migrations));
        return;
    }

    printf("ok: imported %s (%s)\n", importer->source.path, show_bytes(bytes));
    if (migrations == 0) puts("no migrations count as applied, because the state machine has run none");
    if (migrations == 1) puts("migration 1 counts as applied; an upgrade runs only later ones");
    if (migrations > 1) printf("migrations 1 to %u count as applied; an upgrade runs only later ones\n", migrations);
}

static int sql_importer_run(struct sql_importer *importer)
{
    int code = sql_importer_begin(importer);
    if (code != EXIT_OK) return code;

    code = sql_importer_load(importer);
    if (code == EXIT_OK) code = sql_importer_finish(importer);
    if (code == EXIT_OK) {
        sql_importer_print_result(importer);
        return EXIT_OK;
    }

    /* No later attempt could complete these pages, so they must not keep the database from its clients. */
    const struct lockstep_result *result = &importer->result;
    if (result->error == 0 && result->code == CODE_CORRUPT) {
        if (sql_importer_abandon(importer) == EXIT_OK)
            fputs("the import is abandoned, and nothing has changed\n", stderr);
    } else if (result->error != 0 || (result->code != CODE_ABORT && result->code != CODE_BUSY)) {
        fputs("run this command again to resume the import, or 'lockstep import sql --abandon'\n", stderr);
    }
    return code;
}

static int sql_importer_run_abandon(struct sql_importer *importer)
{
    const int code = sql_importer_abandon(importer);
    if (code != EXIT_OK) return code;

    if (importer->cli->json)
        output_print(OUTPUT(ImportedSql, .abandoned = true));
    else
        puts("ok: the import is abandoned, and the database is as it was before");
    return EXIT_OK;
}

static int import_sql_run(struct cli *cli)
{
    struct sql_importer importer = {.cli = cli};
    const bool abandons = cli->values[ABANDON] != NULL;
    if (abandons == (cli->word_count > 0))
        return cli_fail(cli, EXIT_USAGE, "import sql", "", "give either a FILE or --abandon");

    if (!abandons && isatty(STDERR_FILENO)) fprintf(stderr, "verifying %s\n", cli->words[0]);
    int code = abandons ? EXIT_OK : sql_source_open(&importer.source, cli, cli->words[0]);

    if (cli->timeout_ms == 0) cli->timeout_ms = TIMEOUT_MS;
    if (code == EXIT_OK) code = cli_connect(cli, &importer.client);
    if (code == EXIT_OK) code = abandons ? sql_importer_run_abandon(&importer) : sql_importer_run(&importer);

    lockstep_client_close(importer.client);
    sql_source_close(&importer.source);
    return code;
}

const struct command command_import_sql = {
    .name = "import sql",
    .group = HELP_GROUP_SQL,
    .words = "[FILE]",
    .text = "load an SQLite file into a state machine with SQL",
    .details =
        "The file replaces the database, which must have no rows. It must have the schema of the migrations that have "
        "run, and these count as applied to it. You need the \"write\" and \"operate\" permissions.\n"
        "The file is verified first. It needs pages of 4096 bytes and auto_vacuum=INCREMENTAL, without WAL; otherwise "
        "this prints the sqlite3 command that converts it. Programs cannot write to the file meanwhile.\n"
        "The cluster rejects all other SQL until the import is complete. If the import is interrupted, run the same "
        "command again to resume it, or use --abandon.\n"
        "Exit status: 2 if the file must be converted, 5 if the cluster rejects it, 7 if it is corrupt.\n",
    .talks = true,
    .timeout = "1m for each request",
    .flags = flags,
    .run = import_sql_run,
};
