/* SPDX-License-Identifier: Apache-2.0 */
/* format.h - how a database is stored in the map. Users' clusters contain this format, and `export sql` reads it.
 *
 * Each page of SQLite's file is one pair. A page that was never written is absent, and reads as zeros.
 * Source: https://www.sqlite.org/fileformat2.html, 1.3 "The Database Header". */
#ifndef LOCKSTEP_EXTENSIONS_SQL_RUNTIME_FORMAT_H
#define LOCKSTEP_EXTENSIONS_SQL_RUNTIME_FORMAT_H

#include <endian.h>
#include <stdint.h>
#include <string.h>

/* The value has a 64-bit hash for each migration that has run. */
#define SQL_MIGRATIONS_KEY "\xffsql/migrations"

/* The progress of an import, and the pages that it cannot store under their own keys yet (import.c). Meanwhile, page 1
 * begins with another magic text than SQLite's. */
#define SQL_IMPORT_KEY    "\xffsql/import"
#define SQL_STAGED_PREFIX "\xffsql/import/"
#define SQL_IMPORT_MAGIC  "lockstep import"

enum { SQL_PAGE_BYTES = 4096 };

/* Offsets of numbers in page 1. */
enum {
    SQL_HEADER_CHANGE_COUNTER = 24,
    SQL_HEADER_PAGE_COUNT = 28,
    SQL_HEADER_SCHEMA_COOKIE = 40,
    SQL_HEADER_VALID_FOR = 92, /* the page count is valid if this equals the change counter */
};

struct sql_page_key {
    uint8_t prefix[4];
    uint32_t number; /* big-endian; the first page is 1 */
};

static inline struct sql_page_key sql_page_key_of(uint32_t number)
{
    return (struct sql_page_key){{0xff, 's', 'q', 'l'}, htobe32(number)};
}

/* Read one of SQLite's big-endian numbers. */
static inline uint32_t sql_number_at(const void *bytes, size_t offset)
{
    uint32_t number;
    memcpy(&number, (const uint8_t *)bytes + offset, sizeof number);
    return be32toh(number);
}

#endif
