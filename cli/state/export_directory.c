/* SPDX-License-Identifier: Apache-2.0 */
/* export_directory.c - see export_directory.h.
 *
 * The files are written into DIRECTORY.partial-XXXXXX, which is renamed at the end. A node keeps one reader for a pin,
 * whatever table a page asks for, so one pin gives all tables at one position. The node drops a reader that is idle for
 * 10 s, so nothing is flushed or printed before the last page has been read. */
#include "cli/state/export_directory.h"

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

/* The rest of a file name has space for a table's number and the extension. */
enum { FILE_STEM_BYTES_MAX = 200 };

#define OUT_ADVICE "name a directory that does not exist yet"

struct exported_table {
    char *name;
    enum export_rows form;
    uint64_t expected_rows, rows;
    char file[NAME_MAX + 1]; /* "" = it has not been created */
};

struct directory_export {
    struct entity_client *client;
    struct row_listing listing; /* of the current table */
    struct row_pages pages;
    struct exported_table *tables;
    size_t table_count;
    char path[PATH_MAX], partial_path[PATH_MAX + sizeof ".partial-XXXXXX"];
    int partial_fd; /* -1 = that directory does not exist */
};

static int export_fail_io(const struct directory_export *export, const char *verb)
{
    return cli_fail(export->client->cli, EXIT_FAILED, "--out", "nothing was exported", "cannot %s %s: %s", verb,
                    export->path, strerror(errno));
}

/* --- the tables --- */

static bool export_wants(const struct row_listing *listing, const struct pb_table_summary *table)
{
    return listing->table.size == 0 || slice_equals(listing->table, table->name);
}

static int export_read_tables(struct directory_export *export, const struct row_listing *wanted)
{
    struct pb_list summaries = {};
    int rc =
        wanted->table.size > 0 ? tables_find(export->client, wanted->table, &(struct pb_table_summary){}) : EXIT_OK;
    if (rc == EXIT_OK) rc = tables_read(export->client, &summaries);
    if (rc != EXIT_OK) return rc;

    export->tables = calloc(summaries.count, sizeof *export->tables);
    if (export->tables == nullptr) return export_fail_io(export, "write");

    for (struct pb_table_summary summary; pb_next(&summaries, &summary);) {
        if (!export_wants(wanted, &summary)) continue;

        char *name = strndup(summary.name.data, summary.name.size);
        if (name == nullptr) return export_fail_io(export, "write");
        export->tables[export->table_count++] = (struct exported_table){
            .name = name, .form = export_rows_of_type(summary.type), .expected_rows = summary.rows};
    }
    return EXIT_OK;
}

/* The list of tables is not pinned. It is that of the pinned state if it is the same before and after the pin. */
static int export_check_tables(const struct directory_export *export, const struct row_listing *wanted)
{
    struct pb_list summaries = {};
    const int rc = tables_read(export->client, &summaries);
    if (rc != EXIT_OK) return rc;

    size_t count = 0;
    bool is_same = true;
    for (struct pb_table_summary summary; is_same && pb_next(&summaries, &summary);)
        if (export_wants(wanted, &summary))
            is_same = count < export->table_count && slice_is(summary.name, export->tables[count++].name);

    if (is_same && count == export->table_count) return EXIT_OK;
    return cli_fail(export->client->cli, EXIT_FAILED, "list", "try again",
                    "a table was added or removed while the export began");
}

/* --- the files --- */

/* A table's name is any UTF-8. Whatever a path, a shell or a glob would interpret is escaped as in a URL. Returns
 * whether the whole name has fitted. */
static bool export_name_stem(const char *table, char to[FILE_STEM_BYTES_MAX + 1])
{
    char *end = to;
    const char *at = table;

    for (; *at != 0 && end + TEXT_PERCENT_BYTES <= to + FILE_STEM_BYTES_MAX; at++) {
        const uint8_t byte = (uint8_t)*at;
        if (byte > INT8_MAX || isalnum(byte) || strchr(at == table ? "_%" : "_%-.", byte) != nullptr)
            *end++ = *at;
        else
            end = text_write_percent(end, byte);
    }

    to[text_utf8_whole_bytes(to, (size_t)(end - to))] = 0;
    return *at == 0;
}

/* A name that is truncated or taken gets the table's number. A file system may also ignore the case of letters.
 * Returns a descriptor, or -1 with errno. */
static int export_create_file(const struct directory_export *export, struct exported_table *table)
{
    constexpr int flags = O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC;
    char stem[FILE_STEM_BYTES_MAX + 1];

    if (export_name_stem(table->name, stem)) {
        (void)snprintf(table->file, sizeof table->file, "%s.jsonl", stem);
        const int fd = openat(export->partial_fd, table->file, flags, DEFFILEMODE);
        if (fd >= 0 || errno != EEXIST) return fd;
    }

    (void)snprintf(table->file, sizeof table->file, "%s~%td.jsonl", stem, table - export->tables + 1);
    return openat(export->partial_fd, table->file, flags, DEFFILEMODE);
}

static void export_select_table(struct directory_export *export, const struct exported_table *table)
{
    export->listing.table = slice_of(table->name);
    tables_begin_pages(&export->pages, &export->listing, table->form, table->expected_rows);
}

static int export_write_table(struct directory_export *export, struct exported_table *table)
{
    const int fd = export_create_file(export, table);
    FILE *file = fd >= 0 ? fdopen(fd, "w") : nullptr;
    if (file == nullptr) return export_fail_io(export, "create a file in");

    export_select_table(export, table);
    export->pages.file = file;
    int rc = tables_print_pages(export->client, &export->pages);
    table->rows = export->pages.count;

    if (rc == EXIT_OK && (ferror(file) || fflush(file) != 0)) rc = export_fail_io(export, "write");
    if (fclose(file) != 0 && rc == EXIT_OK) rc = export_fail_io(export, "write");
    return rc;
}

static int export_write_tables(struct directory_export *export, const struct row_listing *wanted)
{
    int rc = EXIT_OK;
    if (export->table_count > 0) {
        export_select_table(export, &export->tables[0]);
        rc = tables_pin(export->client, &export->pages);
    }
    if (rc == EXIT_OK) rc = export_check_tables(export, wanted);

    for (size_t i = 0; i < export->table_count && rc == EXIT_OK && !cli_interrupted(); i++)
        rc = export_write_table(export, &export->tables[i]);

    tables_unpin(export->client, &export->pages);
    if (rc != EXIT_OK || export->pages.failed == 0) return rc;
    return cli_fail(export->client->cli, EXIT_FAILED, "list", "repair or delete those rows, or name another table",
                    "nothing was exported, because %s of the rows cannot be shown", show_count(export->pages.failed));
}

/* --- the directory --- */

static bool export_directory_is_empty(const char *path)
{
    DIR *directory = opendir(path);
    if (directory == nullptr) return false;

    bool is_empty = true;
    for (const struct dirent *entry = readdir(directory); is_empty && entry != nullptr; entry = readdir(directory))
        is_empty = strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0;
    (void)closedir(directory);
    return is_empty;
}

/* Give the directory the mode that mkdir() would, instead of the private one of mkdtemp(). */
static int export_follow_umask(const struct directory_export *export, mode_t created)
{
    const mode_t mask = umask(0);
    (void)umask(mask);

    const mode_t mode = (ACCESSPERMS & ~mask) | (created & S_ISGID);
    return fchmod(export->partial_fd, mode) == 0 ? EXIT_OK : export_fail_io(export, "create");
}

/* Find out before the work whether the rename will succeed. It can replace an empty directory, but no mount point. */
static int export_check_target(const struct directory_export *export)
{
    struct stat target;
    struct stat partial;
    struct stat current;
    if (fstat(export->partial_fd, &partial) != 0) return export_fail_io(export, "create");
    if (lstat(export->path, &target) != 0)
        return errno == ENOENT ? export_follow_umask(export, partial.st_mode) : export_fail_io(export, "create");

    const bool is_current =
        stat(".", &current) == 0 && current.st_dev == target.st_dev && current.st_ino == target.st_ino;
    if (!S_ISDIR(target.st_mode) || is_current || target.st_dev != partial.st_dev ||
        !export_directory_is_empty(export->path))
        return cli_fail(export->client->cli, EXIT_REFUSED, "--out", OUT_ADVICE, "%s exists already", export->path);

    return fchmod(export->partial_fd, target.st_mode & ALLPERMS) == 0 ? EXIT_OK : export_fail_io(export, "create");
}

static int export_open_directory(struct directory_export *export, const char *directory)
{
    size_t bytes = strlen(directory);
    while (bytes > 1 && directory[bytes - 1] == '/') bytes--;
    if (bytes == 0 || bytes >= sizeof export->path)
        return cli_fail(export->client->cli, EXIT_USAGE, "--out", OUT_ADVICE, "the path is empty or too long");

    memcpy(export->path, directory, bytes);
    (void)snprintf(export->partial_path, sizeof export->partial_path, "%s.partial-XXXXXX", export->path);
    if (mkdtemp(export->partial_path) == nullptr) return export_fail_io(export, "create");

    export->partial_fd = open(export->partial_path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return export->partial_fd >= 0 ? export_check_target(export) : export_fail_io(export, "create");
}

static bool export_flush(const struct directory_export *export, const char *name)
{
    const int fd = openat(export->partial_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0) return false;

    const bool is_flushed = fsync(fd) == 0;
    return close(fd) == 0 && is_flushed;
}

static int export_publish(const struct directory_export *export)
{
    for (size_t i = 0; i < export->table_count && !cli_interrupted(); i++)
        if (!export_flush(export, export->tables[i].file)) return export_fail_io(export, "write");
    if (cli_interrupted())
        return cli_fail(export->client->cli, EXIT_FAILED, "list", "nothing was exported", "interrupted");

    if (!export_flush(export, ".") || rename(export->partial_path, export->path) != 0)
        return export_fail_io(export, "create");

    /* The parent need not be readable. Without this flush, a power loss can only undo the rename. */
    (void)export_flush(export, "..");
    return EXIT_OK;
}

static void export_remove_partial(const struct directory_export *export)
{
    if (export->partial_fd < 0) return;

    for (size_t i = 0; i < export->table_count; i++) (void)unlinkat(export->partial_fd, export->tables[i].file, 0);
    (void)rmdir(export->partial_path);
}

static void export_print_summary(const struct directory_export *export)
{
    const struct cli *cli = export->client->cli;
    uint64_t rows = 0;

    const bool has_position = export->pages.next_position != 0;
    char position[sizeof "18446744073709551615"] = "null";
    if (has_position) (void)snprintf(position, sizeof position, "%" PRIu64, export->pages.next_position - 1);

    if (!cli->json) printf("%13s  %s\n", "ROWS", "FILE");
    for (size_t i = 0; i < export->table_count; i++) {
        const struct exported_table *table = &export->tables[i];
        rows += table->rows;

        if (cli->json) {
            output_print(OUTPUT(ExportedTable, .table = output_slice(slice_of(table->name)), .rows = table->rows,
                                .file = output_slice(slice_of(table->file)),
                                .position = output_json(slice_of(position))));
        } else {
            printf("%13s  %s/", show_count(table->rows), export->path);
            show_reply(stdout, true, (const uint8_t *)table->file, strlen(table->file));
            putchar('\n');
        }
    }

    (void)fflush(stdout);
    tables_print_export_summary(&export->pages, rows);
}

int export_directory_write(struct entity_client *client, const struct row_listing *listing, const char *directory)
{
    struct directory_export export = {.client = client, .listing = *listing, .partial_fd = -1};
    (void)signal(SIGXFSZ, SIG_IGN); /* a limit on the size of files then fails a write, like a full disk */

    int rc = export_read_tables(&export, listing);
    if (rc == EXIT_OK) rc = export_open_directory(&export, directory);
    if (rc == EXIT_OK) rc = export_write_tables(&export, listing);
    if (rc == EXIT_OK) rc = export_publish(&export);

    if (rc == EXIT_OK)
        export_print_summary(&export);
    else
        export_remove_partial(&export);

    if (export.partial_fd >= 0) (void)close(export.partial_fd);
    for (size_t i = 0; i < export.table_count; i++) free(export.tables[i].name);
    free(export.tables);
    tables_close_pages(&export.pages);
    return rc;
}
