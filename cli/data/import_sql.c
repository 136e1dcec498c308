/* SPDX-License-Identifier: Apache-2.0 */
/* import_sql.c - `lockstep import sql`: sends a dump to the state machine `sql`, one chunk at a time.
 *
 * Each response says how much of the dump the cluster has, and the next chunk begins there. After an interrupted import,
 * that is far ahead; the checksum then shows whether this is the same dump. Thread: main. */
#include <errno.h>
#include <stdio.h>
#include <sys/param.h>

#include "cli/common/cli.h"
#include "cli/common/output.h"
#include "clients/c/call.h"
#include "statemachine/machines/sql/import.h"

enum {
    CHUNK_BYTES = 1500 << 10, /* fits into the default of limits.command */
    REQUEST_BYTES_MAX = CHUNK_BYTES + 64,
    TIMEOUT_MS = 60000,
};
#define PROGRESS_NS UINT64_C(2000000000)

struct dump_sender {
    const struct cli *cli;
    struct lockstep_client *client;
    FILE *file;

    struct dump_prefix loaded;
    char chunk[CHUNK_BYTES]; /* the bytes after `loaded` */
    size_t chunk_bytes;

    /* The last response. */
    struct dump_prefix reported;
    bool is_complete;
    int exit_code;
};

/* Move the start of the chunk to the reported offset, and fill the chunk. Returns the exit code. */
static int dump_sender_advance(struct dump_sender *sender)
{
    const char *path = sender->cli->words[0];
    const uint64_t offset = MAX(sender->reported.offset, sender->loaded.offset);

    do {
        const size_t bytes = MIN(offset - sender->loaded.offset, sender->chunk_bytes);
        dump_prefix_extend(&sender->loaded, sender->chunk, bytes);
        sender->chunk_bytes -= bytes;
        memmove(sender->chunk, sender->chunk + bytes, sender->chunk_bytes);

        sender->chunk_bytes +=
            fread(sender->chunk + sender->chunk_bytes, 1, CHUNK_BYTES - sender->chunk_bytes, sender->file);
        if (ferror(sender->file)) return cli_fail(sender->cli, EXIT_FAILED, path, "", "%s", strerror(errno));
    } while (sender->loaded.offset < offset && sender->chunk_bytes > 0);

    const bool is_same =
        sender->loaded.offset == sender->reported.offset && sender->loaded.checksum == sender->reported.checksum;
    const bool is_longer = sender->is_complete && sender->chunk_bytes > 0;
    if (is_same && !is_longer) return EXIT_OK;

    return cli_fail(sender->cli, EXIT_REFUSED, "import sql", "drop its tables and views first, or use a new cluster",
                    "the database is not empty, and was loaded from a different dump");
}

static void dump_sender_on_response(void *context, const struct lockstep_result *result)
{
    struct dump_sender *sender = context;
    if (result->error == 0) {
        sender->reported.offset = dump_field(result->reply, result->reply_bytes, DUMP_OFFSET).value;
        sender->reported.checksum = dump_field(result->reply, result->reply_bytes, DUMP_CHECKSUM).value;
        sender->is_complete = dump_field(result->reply, result->reply_bytes, DUMP_PROGRESS_IS_COMPLETE).value != 0;
        return;
    }

    char advice[160] = "";
    if (result->error == LOCKSTEP_ENOTFOUND)
        snprintf(advice, sizeof advice, "the cluster must run the sql state machine");
    else if (sender->loaded.lines > 0)
        snprintf(advice, sizeof advice,
                 "the first %s lines are loaded; fix the cause, and run this command again to continue",
                 show_count(sender->loaded.lines));

    const int code = cli_exit_of(result);
    const bool is_unanswered = code == EXIT_NOT_READY || code == EXIT_UNREACHABLE || code == EXIT_UNKNOWN;
    sender->exit_code =
        cli_fail(sender->cli, is_unanswered ? code : EXIT_REFUSED, "import sql", advice, "%s", result->text);
}

/* Send the chunk, and wait for the response. Returns the exit code. */
static int dump_sender_call(struct dump_sender *sender)
{
    static uint8_t request[REQUEST_BYTES_MAX];
    uint8_t *end = dump_prefix_put(request, &sender->loaded);
    end = lockstep_wire_put_bytes(end, DUMP_CHUNK_TEXT, sender->chunk, sender->chunk_bytes);
    end = lockstep_wire_put_uint(end, DUMP_CHUNK_IS_LAST, sender->chunk_bytes < CHUNK_BYTES);

    const int rc = client_call_path(sender->client, DUMP_METHOD, request, (size_t)(end - request),
                                    dump_sender_on_response, sender);
    if (rc != 0) return cli_fail(sender->cli, EXIT_FAILED, "import sql", "", "%s", lockstep_error_text(rc));

    cli_wait(NULL, sender->client);
    return sender->exit_code;
}

static int dump_sender_run(struct dump_sender *sender)
{
    static const char database_magic[] = "SQLite format 3";
    const struct cli *cli = sender->cli;

    int code = dump_sender_advance(sender);
    if (code != EXIT_OK) return code;
    if (sender->chunk_bytes == 0 || memcmp(sender->chunk, database_magic, sizeof database_magic) == 0)
        return cli_fail(cli, EXIT_USAGE, cli->words[0], "use: sqlite3 DATABASE .dump | lockstep import sql -",
                        sender->chunk_bytes == 0 ? "the dump is empty" : "this is a database file, and not a dump");

    for (uint64_t shown_ns = cli_now_ns(); !sender->is_complete;) {
        if (cli_now_ns() > shown_ns + PROGRESS_NS) {
            fprintf(stderr, "lockstep: import sql: %s loaded\n", show_bytes(sender->loaded.offset));
            shown_ns = cli_now_ns();
        }

        code = dump_sender_call(sender);
        if (code == EXIT_OK) code = dump_sender_advance(sender);
        if (code != EXIT_OK) return code;
    }

    if (cli->json)
        output_print(OUTPUT(ImportedSql, .lines = sender->loaded.lines, .bytes = sender->loaded.offset));
    else
        printf("ok: all %s lines (%s) are loaded\n", show_count(sender->loaded.lines),
               show_bytes(sender->loaded.offset));
    return EXIT_OK;
}

static int import_sql_run(struct cli *cli)
{
    static struct dump_sender sender; /* large */
    const char *path = cli->words[0];

    sender.cli = cli;
    sender.file = strcmp(path, "-") == 0 ? stdin : fopen(path, "re");
    if (sender.file == NULL) return cli_fail(cli, EXIT_USAGE, path, "", "%s", strerror(errno));

    if (cli->timeout_ms == 0) cli->timeout_ms = TIMEOUT_MS;
    int code = cli_connect(cli, &sender.client);
    if (code == EXIT_OK) client_follow_members(sender.client);
    if (code == EXIT_OK) code = dump_sender_run(&sender);

    lockstep_client_close(sender.client);
    (void)fclose(sender.file);
    return code;
}

const struct command command_import_sql = {
    .name = "import sql",
    .words = "FILE",
    .text = "load a dump of the sqlite3 shell into an empty sql cluster",
    .details =
        "The cluster must run the sql state machine, and have no tables. You need the \"write\" and \"operate\" "
        "permissions. Pass - to read standard input:\n"
        "  sqlite3 shop.db .dump | lockstep import sql -\n"
        "A large dump is loaded in many transactions, so start your clients afterwards. If the import fails, fix "
        "the cause and run the same command again; it continues where it stopped. Foreign keys are not checked.\n"
        "Exit status: 5 if a statement fails, or the database is not empty.\n",
    .talks = true,
    .timeout = "1m for each request",
    .run = import_sql_run,
};
