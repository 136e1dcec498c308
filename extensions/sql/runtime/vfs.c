/* SPDX-License-Identifier: Apache-2.0 */
/* vfs.c - SQLite's operating system: three kinds of files, log time, and random numbers from the secret (SQ4).
 * The Raft log makes changes durable, and there is only one connection, so nothing is synced or locked. */
#include <sys/param.h>

#include "extensions/sql/runtime/runtime.h"

#pragma GCC diagnostic ignored "-Wunused-parameter"

#define UNIX_EPOCH_JULIAN_MS INT64_C(210866760000000)

/* --- files --- */

static int sql_file_do_nothing(sqlite3_file *file, int flags)
{
    return SQLITE_OK;
}

/* SQLite asks for a higher lock before it changes anything, so this makes queries read-only. */
static int sql_file_lock_database(sqlite3_file *file, int level)
{
    return level > SQLITE_LOCK_SHARED && !sql_call.may_write ? SQLITE_READONLY : SQLITE_OK;
}

static int sql_file_is_reserved(sqlite3_file *file, int *ret)
{
    *ret = false;
    return SQLITE_OK;
}

static int sql_file_control(sqlite3_file *file, int operation, void *argument)
{
    return SQLITE_NOTFOUND;
}

static int sql_file_sector_bytes(sqlite3_file *file)
{
    return SQL_SECTOR_BYTES;
}

/* With safe appends, a journal has only one header. */
static int sql_file_characteristics(sqlite3_file *file)
{
    return SQLITE_IOCAP_SAFE_APPEND | SQLITE_IOCAP_SEQUENTIAL | SQLITE_IOCAP_POWERSAFE_OVERWRITE;
}

/* clang-format off */
#define SQL_FILE_METHODS(read, write, truncate, size, lock)                                                            \
    {.iVersion = 1, .xRead = (read), .xWrite = (write), .xTruncate = (truncate), .xFileSize = (size), .xLock = (lock), \
     .xClose = sql_temporary_close, .xSync = sql_file_do_nothing, .xUnlock = sql_file_do_nothing,                      \
     .xCheckReservedLock = sql_file_is_reserved, .xFileControl = sql_file_control,                                     \
     .xSectorSize = sql_file_sector_bytes, .xDeviceCharacteristics = sql_file_characteristics}
/* clang-format on */

static int sql_vfs_open(sqlite3_vfs *vfs, const char *name, sqlite3_file *file, int flags, int *ret_flags)
{
    static const sqlite3_io_methods database =
        SQL_FILE_METHODS(sql_pages_read, sql_pages_write, sql_pages_truncate, sql_pages_size, sql_file_lock_database);
    static const sqlite3_io_methods journal = SQL_FILE_METHODS(
        sql_journal_read, sql_journal_write, sql_journal_truncate, sql_journal_size, sql_file_do_nothing);
    static const sqlite3_io_methods temporary = SQL_FILE_METHODS(
        sql_temporary_read, sql_temporary_write, sql_temporary_truncate, sql_temporary_size, sql_file_do_nothing);

    memset(file, 0, (size_t)vfs->szOsFile);
    if (ret_flags != NULL) *ret_flags = flags;

    /* An author's own sqlite3_open() must not become a second connection to the same pages. */
    if ((flags & SQLITE_OPEN_DELETEONCLOSE) != 0)
        file->pMethods = &temporary;
    else if ((flags & SQLITE_OPEN_MAIN_JOURNAL) != 0)
        file->pMethods = &journal;
    else if (name != NULL && strcmp(name, SQL_FILE_NAME) == 0)
        file->pMethods = &database;
    return file->pMethods != NULL ? SQLITE_OK : SQLITE_CANTOPEN;
}

static int sql_vfs_delete(sqlite3_vfs *vfs, const char *name, int syncs)
{
    return SQLITE_OK;
}

/* SQLite looks for a journal that a crash has left behind. */
static int sql_vfs_exists(sqlite3_vfs *vfs, const char *name, int flags, int *ret)
{
    *ret = false;
    return SQLITE_OK;
}

static int sql_vfs_full_path(sqlite3_vfs *vfs, const char *name, int capacity, char *ret)
{
    sqlite3_snprintf(capacity, ret, "%s", name);
    return SQLITE_OK;
}

/* --- time and random numbers --- */

static int sql_vfs_sleep(sqlite3_vfs *vfs, int duration_us)
{
    return 0;
}

static int sql_vfs_time(sqlite3_vfs *vfs, sqlite3_int64 *ret_julian_ms)
{
    *ret_julian_ms = UNIX_EPOCH_JULIAN_MS + (sqlite3_int64)(sql_call.state->command->time_ns / 1000000);
    return SQLITE_OK;
}

/* SQLite's generator is ChaCha20, and asks for a key and a 12-byte nonce. No query gets the nonce of a call that writes,
 * so a client can neither predict nor reproduce stored numbers. */
static int sql_vfs_seed(sqlite3_vfs *vfs, int count, char *ret)
{
    const struct lockstep_command *command = sql_call.state->command;
    struct {
        uint64_t key[LOCKSTEP_SECRET_BYTES / sizeof(uint64_t)];
        uint64_t position, may_write;
    } seed = {.position = command->position, .may_write = sql_call.may_write};

    /* Timers share the position of their tick, and a restored cluster reuses positions at a later time. */
    memcpy(seed.key, sql_call.state->host->secret, sizeof seed.key);
    seed.key[0] ^= sql_hash(sql_call.subject);
    seed.key[1] ^= command->time_ns;

    /* Equal queries can share all of that. */
    const struct lockstep_host *host = sql_call.state->host;
    if (LOCKSTEP_HAS(host, query_nonce)) seed.key[2] ^= host->query_nonce(host->context);

    memset(ret, 0, (size_t)count);
    memcpy(ret, &seed, MIN((size_t)count, sizeof seed));
    return count;
}

int sql_vfs_register(void)
{
    static sqlite3_vfs vfs = {
        .iVersion = 2,
        .szOsFile = sizeof(struct sql_journal),
        .mxPathname = 64,
        .zName = "lockstep",
        .xOpen = sql_vfs_open,
        .xDelete = sql_vfs_delete,
        .xAccess = sql_vfs_exists,
        .xFullPathname = sql_vfs_full_path,
        .xRandomness = sql_vfs_seed,
        .xSleep = sql_vfs_sleep,
        .xCurrentTimeInt64 = sql_vfs_time,
    };
    return sqlite3_vfs_register(&vfs, true);
}
