/* SPDX-License-Identifier: Apache-2.0 */
/* pages.c - the database file, whose pages are pairs of the map (format.h).
 *
 * SQLite writes pages at the commit, or earlier if too many are dirty. The map undoes both if the call is rejected.
 * This file also notices when the saved connection is out of date (SQ2). */
#include <sys/param.h>

#include "extensions/sql/runtime/runtime.h"

enum { PAGE_STEPS = SQL_PAGE_BYTES / BYTES_PER_STEP, FILTER_BITS = 1 << 19 };

/* Page 1 of an empty database, after the magic text. */
static const struct {
    char magic[16];
    uint8_t rest[SQL_PAGE_BYTES - 16];
} empty_database = {
    "SQLite format 3",
    {
        /* clang-format off */
        SQL_PAGE_BYTES >> 8, 0, 1, 1, 0, 64, 32, 32, /* the page size, a rollback journal, and constants */
        [31 - 16] = 1,                               /* one page */
        [47 - 16] = 4,                               /* the schema format */
        [55 - 16] = 1, [67 - 16] = 1,                /* auto_vacuum = INCREMENTAL */
        [59 - 16] = 1,                               /* UTF-8 */
        [100 - 16] = 13, [105 - 16] = SQL_PAGE_BYTES >> 8, /* sqlite_schema is a leaf without cells */
        /* clang-format on */
    },
};

static struct {
    const uint8_t *first; /* page 1, which a call needs several times */
    uint32_t count;
} pages;

/* The pages from which the schema and its statistics were loaded. A false positive only causes another load. */
static struct {
    bool is_loading, has_changed;
    uint8_t filter[FILTER_BITS / NBBY];
} schema;

static const uint8_t *sql_page_find(uint32_t number, const void *if_absent)
{
    const struct sql_page_key key = sql_page_key_of(number);
    struct lockstep_bytes value = {0};

    (void)lockstep_get(sql_call.state, (struct lockstep_bytes){&key, sizeof key}, &value);
    return value.count == SQL_PAGE_BYTES ? value.at : if_absent;
}

const uint8_t *sql_page_get(uint32_t number)
{
    static const uint8_t zeros[SQL_PAGE_BYTES];
    return number == 1 ? pages.first : sql_page_find(number, zeros);
}

void sql_pages_begin(bool loads_schema)
{
    if (loads_schema) memset(&schema, 0, sizeof schema);
    schema.is_loading = loads_schema;

    pages.first = sql_page_find(1, &empty_database);
    pages.count = sql_number_at(pages.first, SQL_HEADER_PAGE_COUNT);
}

bool sql_pages_changed_schema(void)
{
    return schema.has_changed;
}

static void sql_header_fill_counter(uint8_t *page, int byte)
{
    memset(page + SQL_HEADER_CHANGE_COUNTER, byte, sizeof(uint32_t));
    memset(page + SQL_HEADER_VALID_FOR, byte, sizeof(uint32_t));
}

int sql_pages_read(sqlite3_file *file, void *to, int count, sqlite3_int64 offset)
{
    (void)file;
    const uint32_t number = (uint32_t)(offset / SQL_PAGE_BYTES) + 1;
    if (offset % SQL_PAGE_BYTES + count > SQL_PAGE_BYTES) return SQLITE_IOERR_READ;

    memcpy(to, sql_page_get(number) + offset % SQL_PAGE_BYTES, (size_t)count);

    /* The saved connection remembers the header, which depends on when this replica loaded the schema. With a counter
     * that is never stored, every call on every replica finds that the file has changed. */
    if (schema.is_loading && number == 1 && count == SQL_PAGE_BYTES) sql_header_fill_counter(to, 0xff);
    if (schema.is_loading) setbit(schema.filter, number % FILTER_BITS);

    return sql_spend_steps(PAGE_STEPS);
}

static int sql_page_put(uint32_t number, const void *page)
{
    const struct sql_page_key key = sql_page_key_of(number);
    const int rc = sql_spend_bytes(SQL_PAGE_BYTES);
    if (rc != SQLITE_OK) return rc;

    lockstep_put(sql_call.state, (struct lockstep_bytes){&key, sizeof key},
                 (struct lockstep_bytes){page, SQL_PAGE_BYTES});
    pages.count = MAX(pages.count, number);
    return SQLITE_OK;
}

/* Every commit increments the change counter in page 1, for the sake of other connections. There are none, so the
 * stored counter stays 0, and most commits need not write this page. */
static int sql_page_put_first(const void *from)
{
    enum { SIZES_END = SQL_HEADER_SCHEMA_COOKIE }; /* the sizes of the file and of its free list come before */

    uint8_t page[SQL_PAGE_BYTES];
    memcpy(page, from, sizeof page);
    sql_header_fill_counter(page, 0);

    if (memcmp(page + SIZES_END, pages.first + SIZES_END, sizeof page - SIZES_END) != 0)
        schema.has_changed = true;
    else if (memcmp(page, pages.first, SIZES_END) == 0)
        return SQLITE_OK;

    const int rc = sql_page_put(1, page);
    pages.first = sql_page_find(1, &empty_database);
    return rc;
}

int sql_pages_write(sqlite3_file *file, const void *from, int count, sqlite3_int64 offset)
{
    (void)file;
    if (count != SQL_PAGE_BYTES || offset % SQL_PAGE_BYTES != 0) return SQLITE_IOERR_WRITE;

    const uint32_t number = (uint32_t)(offset / SQL_PAGE_BYTES) + 1;
    if (number == 1) return sql_page_put_first(from);

    if (isset(schema.filter, number % FILTER_BITS)) schema.has_changed = true;
    return sql_page_put(number, from);
}

int sql_pages_truncate(sqlite3_file *file, sqlite3_int64 bytes)
{
    (void)file;
    int rc = SQLITE_OK;

    for (; rc == SQLITE_OK && pages.count > bytes / SQL_PAGE_BYTES; pages.count--) {
        const struct sql_page_key key = sql_page_key_of(pages.count);
        lockstep_delete(sql_call.state, (struct lockstep_bytes){&key, sizeof key});
        rc = sql_spend_steps(PAGE_STEPS);
    }
    return rc;
}

int sql_pages_size(sqlite3_file *file, sqlite3_int64 *ret)
{
    (void)file;
    *ret = (sqlite3_int64)pages.count * SQL_PAGE_BYTES;
    return SQLITE_OK;
}
