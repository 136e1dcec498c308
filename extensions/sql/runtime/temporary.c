/* SPDX-License-Identifier: Apache-2.0 */
/* temporary.c - files that end with their call: those of large sorts and temporary tables, and the rollback journal.
 * They are in the call's scratch memory, so SQLite's heap does not limit the size of an index or of a transaction. */
#include <sys/param.h>

#include "extensions/sql/runtime/runtime.h"

enum { BLOCK_BYTES = SQL_PAGE_BYTES };

union sql_block {
    union sql_block *next_free;
    uint8_t bytes[BLOCK_BYTES];
};

/* Scratch memory cannot be freed, so the blocks of closed files are reused. */
static union sql_block *free_blocks;

void sql_temporary_begin(void)
{
    free_blocks = NULL;
}

/* Returns NULL if the call has failed. */
static union sql_block *sql_block_take(void)
{
    union sql_block *block = free_blocks;
    if (block != NULL)
        free_blocks = block->next_free;
    else if (sql_spend_bytes(sizeof *block) == SQLITE_OK)
        block = lockstep_scratch(sql_call.state, sizeof *block);

    return block != NULL ? memset(block, 0, sizeof *block) : NULL;
}

static bool sql_temporary_grow(struct sql_temporary *file, size_t bytes)
{
    const size_t block_count = howmany(bytes, BLOCK_BYTES);
    if (block_count <= file->block_count) return true;

    union sql_block **blocks = sqlite3_realloc64(file->blocks, block_count * sizeof *blocks);
    if (blocks == NULL) return false;
    file->blocks = blocks;

    for (; file->block_count < block_count; file->block_count++) {
        blocks[file->block_count] = sql_block_take();
        if (blocks[file->block_count] == NULL) return false;
    }
    return true;
}

int sql_temporary_write(sqlite3_file *base, const void *from, int count, sqlite3_int64 offset)
{
    struct sql_temporary *file = (struct sql_temporary *)base;
    const sqlite3_int64 end = offset + count;
    if (!sql_temporary_grow(file, (size_t)end)) return SQLITE_FULL;

    for (sqlite3_int64 at = offset, bytes; at < end; at += bytes) {
        bytes = MIN(end - at, BLOCK_BYTES - at % BLOCK_BYTES);
        memcpy(file->blocks[at / BLOCK_BYTES]->bytes + at % BLOCK_BYTES, (const char *)from + (at - offset),
               (size_t)bytes);
    }

    file->bytes = MAX(file->bytes, end);
    return sql_spend_steps((size_t)count / BYTES_PER_STEP);
}

int sql_temporary_read(sqlite3_file *base, void *to, int count, sqlite3_int64 offset)
{
    const struct sql_temporary *file = (struct sql_temporary *)base;
    const sqlite3_int64 end = MIN(offset + count, file->bytes);
    const bool is_short = end < offset + count;
    if (is_short) memset(to, 0, (size_t)count);

    for (sqlite3_int64 at = offset, bytes; at < end; at += bytes) {
        bytes = MIN(end - at, BLOCK_BYTES - at % BLOCK_BYTES);
        memcpy((char *)to + (at - offset), file->blocks[at / BLOCK_BYTES]->bytes + at % BLOCK_BYTES, (size_t)bytes);
    }
    return is_short ? SQLITE_IOERR_SHORT_READ : sql_spend_steps((size_t)count / BYTES_PER_STEP);
}

int sql_temporary_truncate(sqlite3_file *base, sqlite3_int64 bytes)
{
    struct sql_temporary *file = (struct sql_temporary *)base;
    file->bytes = MIN(file->bytes, bytes);
    return SQLITE_OK;
}

int sql_temporary_size(sqlite3_file *base, sqlite3_int64 *ret)
{
    *ret = ((struct sql_temporary *)base)->bytes;
    return SQLITE_OK;
}

int sql_temporary_close(sqlite3_file *base)
{
    struct sql_temporary *file = (struct sql_temporary *)base;
    for (size_t i = 0; i < file->block_count; i++) {
        file->blocks[i]->next_free = free_blocks;
        free_blocks = file->blocks[i];
    }

    sqlite3_free(file->blocks);
    return SQLITE_OK;
}

/* --- the rollback journal ---
 *
 * SQLite needs its journal to undo a failed statement or a savepoint within a call. The journal is a header, followed
 * by a record with the old content of each changed page. The map keeps that content until the call ends, so only
 * its address is stored here. That halves the memory of a large transaction.
 * Source: https://www.sqlite.org/fileformat2.html, 3 "The Rollback Journal". */

/* The offsets of the fields of a record, as SQLite sees it. */
enum {
    RECORD_NUMBER = 0,
    RECORD_PAGE = 4,
    RECORD_CHECKSUM = RECORD_PAGE + SQL_PAGE_BYTES,
    RECORD_BYTES = RECORD_CHECKSUM + 4
};

struct sql_record {
    uint8_t number[4], checksum[4];
    const uint8_t *page;
};

/* The record that covers an offset after the header. Returns NULL if the call has failed. */
static struct sql_record *sql_journal_record(struct sql_journal *journal, sqlite3_int64 offset)
{
    const size_t at = (size_t)(offset - SQL_SECTOR_BYTES) / RECORD_BYTES * sizeof(struct sql_record);
    if (!sql_temporary_grow(&journal->records, at + sizeof(struct sql_record))) return NULL;

    return (void *)(journal->records.blocks[at / BLOCK_BYTES]->bytes + at % BLOCK_BYTES);
}

static int sql_record_set_page(struct sql_record *record, const void *page)
{
    record->page = sql_page_get(sql_number_at(record->number, 0));
    if (memcmp(record->page, page, SQL_PAGE_BYTES) == 0) return SQLITE_OK;

    union sql_block *copy = sql_block_take();
    if (copy == NULL) return SQLITE_FULL;

    record->page = memcpy(copy->bytes, page, SQL_PAGE_BYTES);
    return SQLITE_OK;
}

/* SQLite appends one field at a time. */
static int sql_journal_append(struct sql_journal *journal, const void *from, int count)
{
    const sqlite3_int64 field = (journal->bytes - SQL_SECTOR_BYTES) % RECORD_BYTES;
    struct sql_record *record = sql_journal_record(journal, journal->bytes);
    if (record == NULL) return SQLITE_FULL;

    if (field == RECORD_PAGE && count == SQL_PAGE_BYTES) return sql_record_set_page(record, from);

    if (field == RECORD_NUMBER && count == sizeof record->number)
        memcpy(record->number, from, sizeof record->number);
    else if (field == RECORD_CHECKSUM && count == sizeof record->checksum)
        memcpy(record->checksum, from, sizeof record->checksum);
    else
        return SQLITE_IOERR_WRITE;
    return SQLITE_OK;
}

int sql_journal_write(sqlite3_file *file, const void *from, int count, sqlite3_int64 offset)
{
    struct sql_journal *journal = (struct sql_journal *)file;
    int rc = SQLITE_OK;

    if (offset + count <= SQL_SECTOR_BYTES)
        memcpy(journal->header + offset, from, (size_t)count);
    else if (offset == journal->bytes && offset >= SQL_SECTOR_BYTES)
        rc = sql_journal_append(journal, from, count);
    else
        rc = SQLITE_IOERR_WRITE;

    if (rc == SQLITE_OK) journal->bytes = MAX(journal->bytes, offset + count);
    return rc;
}

/* The bytes from an offset that has been written to the end of its field. */
static struct lockstep_bytes sql_journal_field(struct sql_journal *journal, sqlite3_int64 offset)
{
    if (offset < SQL_SECTOR_BYTES)
        return (struct lockstep_bytes){journal->header + offset, (size_t)(SQL_SECTOR_BYTES - offset)};

    const struct sql_record *record = sql_journal_record(journal, offset);
    const size_t at = (size_t)(offset - SQL_SECTOR_BYTES) % RECORD_BYTES;
    if (at < RECORD_PAGE) return (struct lockstep_bytes){record->number + at, RECORD_PAGE - at};
    if (at < RECORD_CHECKSUM) return (struct lockstep_bytes){record->page + (at - RECORD_PAGE), RECORD_CHECKSUM - at};
    return (struct lockstep_bytes){record->checksum + (at - RECORD_CHECKSUM), RECORD_BYTES - at};
}

int sql_journal_read(sqlite3_file *file, void *to, int count, sqlite3_int64 offset)
{
    struct sql_journal *journal = (struct sql_journal *)file;
    const sqlite3_int64 end = MIN(offset + count, journal->bytes);
    const bool is_short = end < offset + count;
    if (is_short) memset(to, 0, (size_t)count);

    for (sqlite3_int64 at = offset, bytes; at < end; at += bytes) {
        const struct lockstep_bytes field = sql_journal_field(journal, at);
        bytes = MIN(end - at, (sqlite3_int64)field.count);
        memcpy((char *)to + (at - offset), field.at, (size_t)bytes);
    }
    return is_short ? SQLITE_IOERR_SHORT_READ : sql_spend_steps((size_t)count / BYTES_PER_STEP);
}

int sql_journal_truncate(sqlite3_file *file, sqlite3_int64 bytes)
{
    struct sql_journal *journal = (struct sql_journal *)file;
    journal->bytes = MIN(journal->bytes, bytes);
    return SQLITE_OK;
}

int sql_journal_size(sqlite3_file *file, sqlite3_int64 *ret)
{
    *ret = ((struct sql_journal *)file)->bytes;
    return SQLITE_OK;
}
