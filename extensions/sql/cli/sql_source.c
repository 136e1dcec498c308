/* SPDX-License-Identifier: Apache-2.0 */
/* sql_source.c - see sql_source.h.
 *
 * Closing any descriptor of a file releases the process's locks on it. So once SQLite holds its lock, the pages are
 * read through SQLite's own descriptor. */
#include "extensions/sql/cli/sql_source.h"

#ifdef LOCKSTEP_HAS_SQL

#include <errno.h>
#include <limits.h>
#include <sqlite3.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/text.h"
#include "extensions/sql/runtime/import_file.h"

enum { LOCK_TIMEOUT_MS = 5000, ADVICE_BYTES = 2 * PATH_MAX, REASON_BYTES = 400 };

#define LOCKSTEP_SETTINGS "PRAGMA page_size=4096; PRAGMA auto_vacuum=INCREMENTAL"

/* --- errors --- */

/* Reject the file, with a command as advice: `before`, the path for a shell, and `after`. */
static int sql_source_advise(const struct sql_source *source, const char *why, const char *before, const char *after)
{
    char advice[ADVICE_BYTES];
    text_format(advice, sizeof advice, "%s %s%s", before, text_shell_word(source->path).text, after);
    return cli_fail(source->cli, EXIT_USAGE, source->path, advice, "%s", why);
}

static int sql_source_advise_vacuum(const struct sql_source *source, const char *why)
{
    return sql_source_advise(source, why, "import the result of: sqlite3",
                             " \"" LOCKSTEP_SETTINGS "; VACUUM INTO 'converted.db'\"");
}

/* Names and messages come from the file, and must not reach a terminal as they are. */
static const char *sql_source_printable(const void *text, char to[REASON_BYTES])
{
    text_printable(to, REASON_BYTES, text != NULL ? text : "", text != NULL ? strlen(text) : 0);
    return to;
}

static int sql_source_fail_corrupt(const struct sql_source *source, const void *why)
{
    return cli_fail(source->cli, EXIT_DIVERGED, source->path,
                    "use an intact copy, or see what the sqlite3 shell's .recover can save", "the file is corrupt: %s",
                    sql_source_printable(why, (char[REASON_BYTES]){0}));
}

/* Report the connection's last error. */
static int sql_source_fail(const struct sql_source *source)
{
    const int code = sqlite3_extended_errcode(source->db);
    const char *why = sql_source_printable(sqlite3_errmsg(source->db), (char[REASON_BYTES]){0});

    if (code == SQLITE_READONLY_ROLLBACK)
        return sql_source_advise(source, "the file has the journal of an interrupted transaction",
                                 "roll it back with: sqlite3", " 'PRAGMA quick_check'");

    switch (code & 0xff) {
    case SQLITE_CORRUPT:
    case SQLITE_NOTADB: return sql_source_fail_corrupt(source, why);
    case SQLITE_BUSY:
        return cli_fail(source->cli, EXIT_FAILED, source->path, "stop the program that writes to it", "%s", why);
    case SQLITE_ERROR:
        return cli_fail(source->cli, EXIT_USAGE, source->path,
                        "drop or replace the table or index that needs it; FTS5 replaces FTS3 and FTS4",
                        "lockstep cannot use the schema: %s", why);
    default: return cli_fail(source->cli, EXIT_FAILED, source->path, "", "%s", why);
    }
}

/* --- opening --- */

/* This comes before SQLite opens the file, which would create further files beside one in WAL mode. */
static int sql_source_check_header(const struct sql_source *source)
{
    const char *path = source->path;
    struct stat status;
    if (strcmp(path, "-") == 0 || (stat(path, &status) == 0 && !S_ISREG(status.st_mode)))
        return cli_fail(source->cli, EXIT_USAGE, path,
                        "turn a dump into one with: sqlite3 -cmd '" LOCKSTEP_SETTINGS "' converted.db <DUMP",
                        "an import needs a database file");

    FILE *file = fopen(path, "re");
    if (file == NULL) return cli_fail(source->cli, EXIT_USAGE, path, "", "%s", strerror(errno));

    uint8_t header[SQL_HEADER_BYTES] = {0};
    const bool is_whole = fread(header, sizeof header, 1, file) == 1;
    (void)fclose(file);

    const char *mismatch = sql_header_mismatch(header);
    if (!sql_header_has_magic(header))
        return sql_source_advise(
            source, mismatch,
            "if it is a dump, import the result of: sqlite3 -cmd '" LOCKSTEP_SETTINGS "' converted.db <", "");
    if (!is_whole) return sql_source_fail_corrupt(source, "it ends within its header");

    /* VACUUM keeps the encoding. */
    if (sql_header_is_utf16(header))
        return sql_source_advise(source, mismatch, "import the result of: sqlite3",
                                 " '.dump --preserve-rowids' | sqlite3 -cmd '" LOCKSTEP_SETTINGS "' converted.db");
    return mismatch != NULL ? sql_source_advise_vacuum(source, mismatch) : EXIT_OK;
}

static int sql_source_lock(struct sql_source *source)
{
    static const char *modules[] = {"dbstat",    "fts5",  "fts5vocab", "json_each",
                                    "json_tree", "rtree", "rtree_i32", NULL};

    /* SQLite would take a path that begins with "file:" for a URI. */
    char path[PATH_MAX];
    if (realpath(source->path, path) == NULL)
        return cli_fail(source->cli, EXIT_USAGE, source->path, "", "%s", strerror(errno));
    if (sqlite3_open_v2(path, &source->db, SQLITE_OPEN_READONLY, NULL) != SQLITE_OK) return sql_source_fail(source);

    /* SQLite reads such a file whatever the header says, so it would verify other pages than those that are sent. */
    struct stat wal;
    const char *wal_path = sqlite3_filename_wal(sqlite3_db_filename(source->db, "main"));
    const bool has_wal = stat(wal_path, &wal) == 0;
    if (!has_wal && errno != ENOENT && errno != ENAMETOOLONG)
        return cli_fail(source->cli, EXIT_FAILED, wal_path, "", "%s", strerror(errno));
    if (has_wal && wal.st_size > 0) return sql_source_advise_vacuum(source, "the file has a write-ahead log beside it");

    /* Offer only the virtual tables that the runtime has. */
    sqlite3_drop_modules(source->db, modules);
    sqlite3_db_config(source->db, SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, false, NULL);
    sqlite3_busy_timeout(source->db, LOCK_TIMEOUT_MS);

    static const char sql[] =
        "PRAGMA foreign_keys = ON; BEGIN; PRAGMA cell_size_check = ON; PRAGMA cache_size = -65536;"
        "SELECT 1 FROM sqlite_schema";
    return sqlite3_exec(source->db, sql, NULL, NULL, NULL) == SQLITE_OK ? EXIT_OK : sql_source_fail(source);
}

/* Call a function for each row of a query, until it fails. */
static int sql_source_visit(struct sql_source *source, const char *sql,
                            int (*visit)(struct sql_source *source, sqlite3_stmt *row))
{
    sqlite3_stmt *rows;
    if (sqlite3_prepare_v2(source->db, sql, -1, &rows, NULL) != SQLITE_OK) return sql_source_fail(source);

    int code = EXIT_OK;
    while (code == EXIT_OK && sqlite3_step(rows) == SQLITE_ROW) code = visit(source, rows);
    return sqlite3_finalize(rows) != SQLITE_OK && code == EXIT_OK ? sql_source_fail(source) : code;
}

static int sql_source_hash_pages(struct sql_source *source, sqlite3_stmt *page_count)
{
    int code = EXIT_OK;
    source->page_count = (uint32_t)sqlite3_column_int64(page_count, 0);

    for (uint32_t offset = 0; code == EXIT_OK && offset < source->page_count; offset++) {
        uint8_t page[SQL_PAGE_BYTES];
        code = sql_source_read(source, offset, 1, page);
        if (code == EXIT_OK) source->checksum = sql_checksum_extend(source->checksum, page, sizeof page);
    }
    return code;
}

/* --- verifying --- */

/* Whether SQLite can compile a statement. `format` has one %w or %s for the text. */
static bool sql_source_compiles(sqlite3 *db, const char *format, const unsigned char *text)
{
    char *sql = sqlite3_mprintf(format, text);
    sqlite3_stmt *statement = NULL;
    const int rc = sqlite3_prepare_v2(db, sql, -1, &statement, NULL);

    sqlite3_finalize(statement);
    sqlite3_free(sql);
    return rc == SQLITE_OK;
}

static void sql_source_warn_of_error(sqlite3 *db, const unsigned char *name)
{
    fprintf(stderr, "lockstep: warning: statements on %s can fail: %s\n",
            sql_source_printable(name, (char[REASON_BYTES]){0}),
            sql_source_printable(sqlite3_errmsg(db), (char[REASON_BYTES]){0}));
}

/* A table that cannot be read might not even be dropped. A view is only worth a warning, because a state machine can
 * register the functions that it lacks. */
static int sql_source_check_object(struct sql_source *source, sqlite3_stmt *object)
{
    const char *sql = (const char *)sqlite3_column_text(object, 0);
    const char *type = (const char *)sqlite3_column_text(object, 1);
    const unsigned char *name = sqlite3_column_text(object, 2);

    const uint64_t hash = htole64(sql_statement_hash(sql != NULL ? sql : ""));
    buffer_append(&source->schema, &hash, sizeof hash);
    if (source->schema.incomplete) return cli_fail(source->cli, EXIT_FAILED, source->path, "", "out of memory");

    const bool is_table = sqlite3_stricmp(type, "table") == 0;
    if (!is_table && sqlite3_stricmp(type, "view") != 0) return EXIT_OK;

    if (sql_source_compiles(source->db, "SELECT * FROM \"%w\"", name)) return EXIT_OK;
    if (is_table) return sql_source_fail(source);

    sql_source_warn_of_error(source->db, name);
    return EXIT_OK;
}

/* Writes also need the table's constraints, defaults and triggers. The application may never have enforced its foreign
 * keys, so even those can be invalid. */
static int sql_source_warn_of_writes(struct sql_source *source, sqlite3_stmt *table)
{
    const unsigned char *name = sqlite3_column_text(table, 0);
    const unsigned char *create = sqlite3_column_text(table, 1), *update = sqlite3_column_text(table, 2);

    /* A read-only connection discards CHECK constraints, so they are compiled for an empty database. */
    sqlite3 *empty = NULL;
    (void)sqlite3_open(":memory:", &empty);

    if (!sql_source_compiles(empty, "%s", create))
        sql_source_warn_of_error(empty, name);
    else if (!sql_source_compiles(source->db, "INSERT INTO \"%w\" DEFAULT VALUES", name) ||
             !sql_source_compiles(source->db, "DELETE FROM \"%w\"", name) ||
             !sql_source_compiles(source->db, "%s", update))
        sql_source_warn_of_error(source->db, name);

    sqlite3_close(empty);
    return EXIT_OK;
}

/* A check that cannot be compiled means an invalid foreign key, which has had its warning. */
static int sql_source_warn_of_orphans(struct sql_source *source, sqlite3_stmt *table)
{
    const unsigned char *name = sqlite3_column_text(table, 0);
    char *sql = sqlite3_mprintf("PRAGMA foreign_key_check(%Q)", name);
    sqlite3_stmt *check = NULL;

    if (sqlite3_prepare_v2(source->db, sql, -1, &check, NULL) == SQLITE_OK && sqlite3_step(check) == SQLITE_ROW)
        fprintf(stderr,
                "lockstep: warning: rows of %s refer to missing rows of %s; they are imported, but the next migration "
                "must delete or correct them\n",
                sql_source_printable(name, (char[REASON_BYTES]){0}),
                sql_source_printable(sqlite3_column_text(check, 2), (char[REASON_BYTES]){0}));

    sqlite3_finalize(check);
    sqlite3_free(sql);
    return EXIT_OK;
}

static int sql_source_check_result(struct sql_source *source, sqlite3_stmt *check)
{
    const char *result = (const char *)sqlite3_column_text(check, 0);
    if (sqlite3_stricmp(result, "ok") == 0) return EXIT_OK;

    /* The line before names the database. */
    const char *last_line = result != NULL ? strrchr(result, '\n') : NULL;
    return sql_source_fail_corrupt(source, last_line != NULL ? last_line + 1 : result);
}

static int sql_source_warn_of_large_rows(struct sql_source *source, sqlite3_stmt *table)
{
    (void)source;
    fprintf(stderr,
            "lockstep: warning: %s has rows of more than 2,000,000 bytes; they are imported, but statements cannot "
            "read their large values or update them\n",
            sql_source_printable(sqlite3_column_text(table, 0), (char[REASON_BYTES]){0}));
    return EXIT_OK;
}

int sql_source_open(struct sql_source *source, const struct cli *cli, const char *path)
{
    static const char large_rows[] = "SELECT name FROM temp.dbstat('main', 1) WHERE mx_payload > 2000000";

    /* Each ordinary table, its statement, and an UPDATE of all its columns. */
    static const char tables[] =
        "SELECT name, sql, printf('UPDATE \"%w\" SET ', name) ||"
        "  (SELECT group_concat(printf('\"%w\" = NULL', c.name)) FROM temp.pragma_table_info(t.name) AS c)"
        "  FROM sqlite_schema AS t WHERE type = 'table' AND rootpage > 0 AND name NOT GLOB 'sqlite_*'";

    *source = (struct sql_source){.cli = cli, .path = path};
    buffer_open(&source->schema, SIZE_MAX / 4);

    int code = sql_source_check_header(source);
    if (code == EXIT_OK) code = sql_source_lock(source);

    /* The checksum comes first, so that the cluster notices any change from here on. */
    if (code == EXIT_OK) code = sql_source_visit(source, "PRAGMA page_count", sql_source_hash_pages);
    if (code == EXIT_OK) code = sql_source_visit(source, "PRAGMA integrity_check(1)", sql_source_check_result);
    if (code == EXIT_OK) code = sql_source_visit(source, SQL_SCHEMA_QUERY, sql_source_check_object);
    if (code == EXIT_OK) code = sql_source_visit(source, tables, sql_source_warn_of_writes);
    if (code == EXIT_OK) code = sql_source_visit(source, tables, sql_source_warn_of_orphans);
    if (code == EXIT_OK) code = sql_source_visit(source, large_rows, sql_source_warn_of_large_rows);
    return code;
}

int sql_source_read(const struct sql_source *source, uint32_t offset, uint32_t count, uint8_t *to)
{
    sqlite3_file *file = NULL;
    int rc = sqlite3_file_control(source->db, "main", SQLITE_FCNTL_FILE_POINTER, &file);

    /* SQLite's VFS is not meant for reads of more than a page. */
    for (uint32_t i = 0; rc == SQLITE_OK && i < count; i++, to += SQL_PAGE_BYTES)
        rc = file->pMethods->xRead(file, to, SQL_PAGE_BYTES, ((sqlite3_int64)offset + i) * SQL_PAGE_BYTES);

    if (rc == SQLITE_OK) return EXIT_OK;
    if (rc == SQLITE_IOERR_SHORT_READ) return sql_source_fail_corrupt(source, "it ends too early");
    return cli_fail(source->cli, EXIT_FAILED, source->path, "", "%s", sqlite3_errstr(rc));
}

void sql_source_close(struct sql_source *source)
{
    sqlite3_close(source->db);
    buffer_close(&source->schema);
}

#else

int sql_source_open(struct sql_source *source, const struct cli *cli, const char *path)
{
    *source = (struct sql_source){.cli = cli, .path = path};
    return cli_fail(cli, EXIT_USAGE, "import sql", "use a released lockstep, or build it with -Dsql=enabled",
                    "this build has no SQLite to verify the file");
}

int sql_source_read(const struct sql_source *source, uint32_t offset, uint32_t count, uint8_t *to)
{
    (void)source, (void)offset, (void)count, (void)to;
    return EXIT_FAILED;
}

void sql_source_close(struct sql_source *source)
{
    (void)source;
}

#endif
