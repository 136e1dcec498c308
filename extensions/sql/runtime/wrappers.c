/* SPDX-License-Identifier: Apache-2.0 */
/* wrappers.c - link.sh redirects each of SQLite's calls of NAME to __wrap_NAME, unless it stays within one object file.
 *
 * SQLite's progress handler counts only instructions, and a single instruction can take minutes. Most wrappers
 * therefore charge for the work inside an instruction (SQ3). A charge depends only on the data, never on an address.
 * The other wrappers keep SQLite from the host (SQ4). */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/param.h>
#include <time.h>

#include "extensions/sql/runtime/runtime.h"

#pragma GCC diagnostic ignored "-Wmissing-prototypes"
#pragma GCC diagnostic ignored "-Wunused-parameter"

enum {
    CALL_STEPS = 2,
    PAGE_LOOKUP_STEPS = 16,
    LIST_ITEM_STEPS = 8,

    /* LIKE and GLOB may compare their whole pattern after each search or character class. */
    SEARCH_STEPS = 64,
    CHARACTER_STEPS = 16,
};

/* Internal functions of SQLite. meson.build admits only versions that have these signatures. */
int sqlite3AtoF(const char *text, double *ret, int bytes, uint8_t encoding);
int sqlite3Atoi64(const char *text, sqlite3_int64 *ret, int bytes, uint8_t encoding);
int sqlite3BtreeCloseCursor(void *cursor);
int sqlite3BtreeCursor(void *tree, uint32_t root, int flags, void *key_info, void *cursor);
int sqlite3BtreeDelete(void *cursor, uint8_t flags);
int sqlite3BtreeInsert(void *cursor, const void *payload, int flags, int seek_result);
int sqlite3ErrorToParser(sqlite3 *db, int code);
int sqlite3PagerGet(void *pager, uint32_t number, void **ret_page, int flags);
int sqlite3PagerOpenSavepoint(void *pager, int count);
int sqlite3PagerWrite(void *page);
int sqlite3StrICmp(const char *a, const char *b);
uint32_t sqlite3Utf8Read(const uint8_t **text);
int sqlite3VdbeList(sqlite3_stmt *statement);

/* Both return their argument. */
static inline size_t sql_charge_bytes(size_t bytes)
{
    sql_charge(CALL_STEPS + bytes / BYTES_PER_STEP);
    return bytes;
}

static inline int sql_charge_scan(int bytes)
{
    sql_charge(CALL_STEPS + (size_t)MAX(bytes, 0) / SCANNED_BYTES_PER_STEP);
    return bytes;
}

/* --- the C library --- */

/* The size of a comparison's result depends on the processor, so only its sign is passed on. */
static inline int sql_sign(int order)
{
    return (order > 0) - (order < 0);
}

int __wrap_memcmp(const void *a, const void *b, size_t bytes)
{
    return sql_sign(memcmp(a, b, sql_charge_bytes(bytes)));
}

int __wrap_strcmp(const char *a, const char *b)
{
    (void)sql_charge_bytes(strlen(a));
    return sql_sign(strcmp(a, b));
}

int __wrap_strncmp(const char *a, const char *b, size_t bytes)
{
    return sql_sign(strncmp(a, b, sql_charge_bytes(bytes)));
}

/* SQLite passes NULL with a size of 0. */
void *__wrap_memmove(void *to, const void *from, size_t bytes)
{
    return bytes > 0 ? memmove(to, from, sql_charge_bytes(bytes)) : to;
}

void *__wrap_memcpy(void *to, const void *from, size_t bytes)
{
    return __wrap_memmove(to, from, bytes);
}

void *__wrap_memset(void *to, int byte, size_t bytes)
{
    return bytes > 0 ? memset(to, byte, sql_charge_bytes(bytes)) : to;
}

size_t __wrap_strlen(const char *text)
{
    return sql_charge_bytes(strlen(text));
}

size_t __wrap_strcspn(const char *text, const char *stops)
{
    sql_charge(SEARCH_STEPS);
    return sql_charge_bytes(strcspn(text, stops));
}

/* --- SQLite's own loops --- */

/* An SQL function gets its arguments here, and usually reads all of each. */
const unsigned char *__wrap_sqlite3_value_text(sqlite3_value *value)
{
    const unsigned char *text = sqlite3_value_text(value);
    if (text != NULL) (void)sql_charge_scan(sqlite3_value_bytes(value));
    return text;
}

const void *__wrap_sqlite3_value_blob(sqlite3_value *value)
{
    const void *blob = sqlite3_value_blob(value);
    if (blob != NULL) (void)sql_charge_scan(sqlite3_value_bytes(value));
    return blob;
}

int __wrap_sqlite3_strnicmp(const char *a, const char *b, int bytes)
{
    return sqlite3_strnicmp(a, b, sql_charge_scan(bytes));
}

int __wrap_sqlite3StrICmp(const char *a, const char *b)
{
    (void)sql_charge_scan((int)strlen(a));
    return sqlite3StrICmp(a, b);
}

int __wrap_sqlite3AtoF(const char *text, double *ret, int bytes, uint8_t encoding)
{
    return sqlite3AtoF(text, ret, sql_charge_scan(bytes), encoding);
}

int __wrap_sqlite3Atoi64(const char *text, sqlite3_int64 *ret, int bytes, uint8_t encoding)
{
    return sqlite3Atoi64(text, ret, sql_charge_scan(bytes), encoding);
}

uint32_t __wrap_sqlite3Utf8Read(const uint8_t **text)
{
    sql_charge(CHARACTER_STEPS);
    return sqlite3Utf8Read(text);
}

int __wrap_sqlite3PagerGet(void *pager, uint32_t number, void **ret_page, int flags)
{
    sql_charge(PAGE_LOOKUP_STEPS);
    return sqlite3PagerGet(pager, number, ret_page, flags);
}

void __wrap_sqlite3_randomness(int bytes, void *to)
{
    sql_charge((uint64_t)MAX(bytes, 0));
    sqlite3_randomness(bytes, to);
}

/* printf() reports here that its result is too long. It would then still repeat a character two billion times. */
int __wrap_sqlite3ErrorToParser(sqlite3 *db, int code)
{
    if (db != NULL && code == SQLITE_TOOBIG) sql_stop(code, sqlite3_errstr(code));
    return sqlite3ErrorToParser(db, code);
}

/* --- the lists of open cursors and savepoints --- */

static uint64_t cursor_count, savepoint_count;

void sql_wrappers_begin(void)
{
    cursor_count = 0;
    savepoint_count = 0;
}

/* Each subquery has its own cursors. Opening one and closing it both search all others; this pays for both. */
int __wrap_sqlite3BtreeCursor(void *tree, uint32_t root, int flags, void *key_info, void *cursor)
{
    sql_charge(cursor_count * LIST_ITEM_STEPS);
    cursor_count++;
    return sqlite3BtreeCursor(tree, root, flags, key_info, cursor);
}

int __wrap_sqlite3BtreeCloseCursor(void *cursor)
{
    if (cursor_count > 0) cursor_count--;
    return sqlite3BtreeCloseCursor(cursor);
}

/* A change may look for other cursors on its table. */
int __wrap_sqlite3BtreeInsert(void *cursor, const void *payload, int flags, int seek_result)
{
    sql_charge(cursor_count);
    return sqlite3BtreeInsert(cursor, payload, flags, seek_result);
}

int __wrap_sqlite3BtreeDelete(void *cursor, uint8_t flags)
{
    sql_charge(cursor_count);
    return sqlite3BtreeDelete(cursor, flags);
}

/* Every statement that writes reports the number of savepoints here. */
int __wrap_sqlite3PagerOpenSavepoint(void *pager, int count)
{
    savepoint_count = (uint64_t)count;
    return sqlite3PagerOpenSavepoint(pager, count);
}

/* Before a page changes, each savepoint is asked whether it has a copy. */
int __wrap_sqlite3PagerWrite(void *page)
{
    sql_charge(savepoint_count * LIST_ITEM_STEPS);
    return sqlite3PagerWrite(page);
}

/* --- the host --- */

/* Local time is UTC. Even gmtime_r() depends on the host, because a time zone can have leap seconds. SQLite only asks
 * for times from 1970 to 2038, in which every fourth year is a leap year. */
struct tm *__wrap_localtime_r(const time_t *time_s, struct tm *ret)
{
    static const int month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    enum { DAY_S = 86400, LEAP_CYCLE_DAYS = 4 * 365 + 1, FEBRUARY = 1 };

    const int second = (int)(*time_s % DAY_S), day = (int)(*time_s / DAY_S);
    *ret = (struct tm){.tm_year = 70 + day / LEAP_CYCLE_DAYS * 4,
                       .tm_mday = 1 + day % LEAP_CYCLE_DAYS,
                       .tm_hour = second / 3600,
                       .tm_min = second / 60 % 60,
                       .tm_sec = second % 60};

    for (;;) {
        const int days = month_days[ret->tm_mon] + (ret->tm_mon == FEBRUARY && ret->tm_year % 4 == 0);
        if (ret->tm_mday <= days) return ret;

        ret->tm_mday -= days;
        ret->tm_mon = (ret->tm_mon + 1) % 12;
        if (ret->tm_mon == 0) ret->tm_year++;
    }
}

/* EXPLAIN lists the addresses of virtual tables. */
int __wrap_sqlite3VdbeList(sqlite3_stmt *statement)
{
    if (sqlite3_stmt_isexplain(statement) == 1) sql_stop(SQLITE_AUTH, "not authorized: use EXPLAIN QUERY PLAN");
    return sqlite3VdbeList(statement);
}

/* Without threads, SQLite sorts on the calling thread. */
int __wrap_pthread_create(pthread_t *thread, const pthread_attr_t *attributes, void *(*run)(void *), void *argument)
{
    return EAGAIN;
}

int __wrap_sqlite3_os_init(void)
{
    return sql_vfs_register();
}

int __wrap_sqlite3_os_end(void)
{
    return SQLITE_OK;
}

/* fts3_tokenizer() returns and accepts addresses. An authorizer cannot deny that function in a column's default value,
 * so FTS3 and FTS4 are left out. */
int __wrap_sqlite3Fts3Init(sqlite3 *db)
{
    return SQLITE_OK;
}
