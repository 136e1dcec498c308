/* SPDX-License-Identifier: Apache-2.0 */
/* import_file.h - what `lockstep import sql` and the runtime both compute from a database file.
 * The binary and a plugin may be from different releases, so the two hashes can never change. Pure functions. */
#ifndef LOCKSTEP_EXTENSIONS_SQL_RUNTIME_IMPORT_FILE_H
#define LOCKSTEP_EXTENSIONS_SQL_RUNTIME_IMPORT_FILE_H

#include <stdbool.h>
#include <stddef.h>

#include "extensions/sql/runtime/format.h"

#define SQL_FILE_MAGIC "SQLite format 3"

/* The statements that created the user's tables, indexes, views and triggers. */
#define SQL_SCHEMA_QUERY "SELECT sql, type, name FROM sqlite_schema WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*'"

/* Further offsets in page 1. */
enum {
    SQL_HEADER_PAGE_SIZE = 16,
    SQL_HEADER_WRITE_VERSION = 18,
    SQL_HEADER_READ_VERSION = 19,
    SQL_HEADER_FREE_PAGE_COUNT = 36,
    SQL_HEADER_CACHE_SIZE = 48,
    SQL_HEADER_LARGEST_ROOT = 52, /* 0 without auto_vacuum */
    SQL_HEADER_ENCODING = 56,
    SQL_HEADER_INCREMENTAL_VACUUM = 64,
    SQL_HEADER_BYTES = 100,
};

static inline bool sql_header_has_magic(const uint8_t header[SQL_HEADER_BYTES])
{
    return memcmp(header, SQL_FILE_MAGIC, sizeof SQL_FILE_MAGIC) == 0;
}

/* The encoding is 1 for UTF-8, and 0 until the file has a schema. */
static inline bool sql_header_is_utf16(const uint8_t header[SQL_HEADER_BYTES])
{
    return sql_number_at(header, SQL_HEADER_ENCODING) > 1;
}

/* Why the runtime cannot use a file with this header; NULL = it can. */
static inline const char *sql_header_mismatch(const uint8_t header[SQL_HEADER_BYTES])
{
    enum { ROLLBACK_JOURNAL = 1 };
    const uint32_t page_bytes = sql_number_at(header, SQL_HEADER_PAGE_SIZE) >> 16;
    const bool vacuums_incrementally = sql_number_at(header, SQL_HEADER_LARGEST_ROOT) != 0 &&
                                       sql_number_at(header, SQL_HEADER_INCREMENTAL_VACUUM) != 0;

    if (!sql_header_has_magic(header)) return "the file is not an SQLite database";
    if (sql_header_is_utf16(header)) return "the file's encoding is not UTF-8";
    if (header[SQL_HEADER_WRITE_VERSION] != ROLLBACK_JOURNAL || header[SQL_HEADER_READ_VERSION] != ROLLBACK_JOURNAL)
        return "the file is in WAL mode";
    if (page_bytes != SQL_PAGE_BYTES) return "the file's page size is not 4096";
    return vacuums_incrementally ? NULL : "the file's auto_vacuum mode is not INCREMENTAL";
}

/* Extend the checksum of a file, which begins as 0, by whole pages. It detects accidents, not attacks. */
static inline uint64_t sql_checksum_extend(uint64_t checksum, const uint8_t *pages, size_t bytes)
{
    for (size_t at = 0; at < bytes; at += sizeof(uint64_t)) {
        uint64_t word;
        memcpy(&word, pages + at, sizeof word);

        checksum = (checksum ^ le64toh(word)) * UINT64_C(0x9e3779b97f4a7c15) + 1;
        checksum ^= checksum >> 32;
    }
    return checksum;
}

/* Skip whitespace, comments and semicolons. */
static inline const char *sql_skip_blanks(const char *sql)
{
    for (;;) {
        sql += strspn(sql, " \t\n\f\r;");

        if (strncmp(sql, "--", 2) == 0) {
            sql += strcspn(sql, "\n");
        } else if (strncmp(sql, "/*", 2) == 0) {
            const char *end = strstr(sql + 2, "*/");
            sql = end != NULL ? end + 2 : sql + strlen(sql);
        } else {
            return sql;
        }
    }
}

/* Hash a CREATE statement with FNV-1a. Outside string literals, layout, comments, letter case and the quotes around
 * names do not count, because they differ between a script and the result of ALTER TABLE. */
static inline uint64_t sql_statement_hash(const char *sql)
{
    uint64_t hash = UINT64_C(0xcbf29ce484222325);
    uint8_t closing_quote = 0; /* of the current string or name */

    for (;; sql++) {
        if (closing_quote == 0) sql = sql_skip_blanks(sql);
        uint8_t byte = (uint8_t)*sql;
        if (byte == 0) return hash;

        if (byte == closing_quote)
            closing_quote = 0;
        else if (closing_quote == 0 && strchr("'\"`[", byte) != NULL)
            closing_quote = byte == '[' ? ']' : byte;

        const bool is_in_string = closing_quote == '\'';
        if (!is_in_string && strchr("\"`[]", byte) != NULL) continue;
        if (!is_in_string && byte >= 'A' && byte <= 'Z') byte += 'a' - 'A';
        hash = (hash ^ byte) * UINT64_C(0x100000001b3);
    }
}

#endif
