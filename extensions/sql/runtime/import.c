/* SPDX-License-Identifier: Apache-2.0 */
/* import.c - the method ImportSql, which replaces a database without rows by the pages of a file.
 *
 * The old database stays intact until the last step, which verifies the new one and switches to it in one call. Until
 * then, a page that would overwrite an old one waits under another key. So an import can always be abandoned, and no
 * statement ever runs on pages that SQLite has not checked.
 *
 * Meanwhile the old page 1 has a wrong magic text. A plugin of 0.4.0, which knows nothing of an import, then finds no
 * database, and cannot write over the pages that have arrived. */
#include <inttypes.h>
#include <limits.h>
#include <sys/param.h>

#include "lockstep/wire.h"
#include "extensions/sql/runtime/import_file.h"
#include "extensions/sql/runtime/runtime.h"

/* The numbers of proto/lockstep/v1/entities.proto. */
enum { REQUEST_STEP = 1, REQUEST_CHECKSUM, REQUEST_PAGE_COUNT, REQUEST_SCHEMA, REQUEST_OFFSET, REQUEST_PAGES };
enum { RESPONSE_PHASE = 1, RESPONSE_LOADED_PAGES, RESPONSE_MIGRATIONS, RESPONSE_FIELDS = RESPONSE_MIGRATIONS };
enum { STEP_BEGIN = 1, STEP_LOAD, STEP_FINISH, STEP_ABANDON };
enum { PHASE_NONE, PHASE_LOADING, PHASE_ABANDONING, PHASE_COMPLETE };

enum {
    ABANDONED_PAGES_MAX = 8192, /* in one call */
    PAGE_USAGE_BYTES = SQL_PAGE_BYTES + sizeof(struct sql_page_key) + LOCKSTEP_STATE_OVERHEAD_BYTES,
    STAGED_KEY_EXTRA_BYTES = sizeof SQL_STAGED_PREFIX,
};

struct import_request {
    uint64_t step, checksum, page_count, offset;
    struct lockstep_bytes schema, pages;
};

/* The value of SQL_IMPORT_KEY. It stays after the import, so that a repeated one can be told from a new one. */
struct import_record {
    uint64_t checksum, loaded_checksum;
    uint32_t page_count, loaded_count;
    uint32_t old_count; /* the pages of the old database */
    uint32_t phase;
};

/* --- what is stored --- */

static struct import_record sql_import_record(struct lockstep_state *state)
{
    struct import_record record = {.phase = PHASE_NONE};
    struct lockstep_bytes value = {0};

    (void)lockstep_get(state, lockstep_text(SQL_IMPORT_KEY), &value);
    if (value.count == sizeof record) memcpy(&record, value.at, sizeof record);
    return record;
}

static bool sql_import_record_is_open(const struct import_record *record)
{
    return record->phase == PHASE_LOADING || record->phase == PHASE_ABANDONING;
}

static bool sql_import_record_matches(const struct import_record *record, const struct import_request *request)
{
    return record->checksum == request->checksum && record->page_count == request->page_count;
}

static struct lockstep_bytes sql_import_final_key(struct lockstep_state *state, uint32_t number)
{
    const struct sql_page_key key = sql_page_key_of(number);
    return (struct lockstep_bytes){lockstep_string(state, (struct lockstep_bytes){&key, sizeof key}), sizeof key};
}

/* Where a page of the file is until the last step. */
static struct lockstep_bytes sql_import_page_key(struct lockstep_state *state, const struct import_record *record,
                                                 uint32_t number)
{
    if (number > record->old_count) return sql_import_final_key(state, number);
    return lockstep_format(state, SQL_STAGED_PREFIX "%" PRIu32, number);
}

/* Give page 1 of the old database a magic text of the same length. */
static void sql_import_set_magic(struct lockstep_state *state, const char magic[sizeof SQL_FILE_MAGIC])
{
    uint8_t page[SQL_PAGE_BYTES];
    sql_pages_begin(false);
    memcpy(page, sql_page_get(1), sizeof page);

    memcpy(page, magic, sizeof SQL_FILE_MAGIC);
    lockstep_put(state, sql_import_final_key(state, 1), (struct lockstep_bytes){page, sizeof page});
}

/* --- the first step --- */

static int sql_import_probe_table(sqlite3 *db, const char *name, const char *suffix)
{
    sqlite3_stmt *select;
    int rc = sqlite3_prepare_v2(db, sqlite3_mprintf("SELECT 1 FROM \"%w%s\"", name, suffix), -1, &select, NULL);
    if (rc == SQLITE_OK) rc = sqlite3_step(select);

    sqlite3_finalize(select);
    return rc;
}

static int sql_import_check_no_rows(struct lockstep_state *state)
{
    /* The tables behind a virtual table have rows even while it is empty. */
    static const char sql[] = "SELECT name FROM temp.pragma_table_list WHERE type IN ('table', 'virtual') "
                              "AND name NOT GLOB 'sqlite_*' ORDER BY 1";
    sqlite3 *db = lockstep_sql(state);
    sqlite3_stmt *tables;
    if (sqlite3_prepare_v2(db, sql, -1, &tables, NULL) != SQLITE_OK) return lockstep_sql_error(state);

    while (sqlite3_step(tables) == SQLITE_ROW) {
        const char *name = (const char *)sqlite3_column_text(tables, 0);
        if (name == NULL) break;
        int rc = sql_import_probe_table(db, name, "");

        /* A full-text table without content cannot always be scanned, but its index can. */
        if (rc == SQLITE_ERROR) rc = sql_import_probe_table(db, name, "_idx");
        if (rc == SQLITE_DONE) continue;

        const struct lockstep_bytes why = lockstep_format(
            state, "the table %.80s has rows; delete them, or import into a new cluster whose migrations insert none",
            name);
        return lockstep_reject(state, SQLITE_CONSTRAINT, why.at);
    }
    return sqlite3_finalize(tables) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

/* The scripts that have run will never run again, so the file must have all that they created. */
static int sql_import_check_schema(struct lockstep_state *state, struct lockstep_bytes hashes)
{
    /* The statements of the tables behind a virtual table vary with SQLite's version, and after a rename. */
    static const char query[] =
        SQL_SCHEMA_QUERY " AND name NOT IN (SELECT name FROM temp.pragma_table_list WHERE type = 'shadow')";
    sqlite3_stmt *objects;
    if (sqlite3_prepare_v2(lockstep_sql(state), query, -1, &objects, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    while (sqlite3_step(objects) == SQLITE_ROW && sql_spend_steps(hashes.count / BYTES_PER_STEP) == SQLITE_OK) {
        const char *sql = (const char *)sqlite3_column_text(objects, 0);
        const uint64_t hash = htole64(sql_statement_hash(sql != NULL ? sql : ""));
        if (hashes.count > 0 && memmem(hashes.at, hashes.count, &hash, sizeof hash) != NULL) continue;

        const struct lockstep_bytes why = lockstep_format(
            state,
            "the file lacks the state machine's %.8s %.60s, or defines it differently; apply the missing migrations "
            "to the file, or import into a version whose migrations give the file's schema",
            sqlite3_column_text(objects, 1), sqlite3_column_text(objects, 2));
        return lockstep_reject(state, SQLITE_SCHEMA, why.at);
    }
    return sqlite3_finalize(objects) == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

/* Free pages would count against the quota twice, and the last step would have to move as many of the file's. */
static int sql_import_drop_free_pages(struct lockstep_state *state)
{
    if (sqlite3_exec(lockstep_sql(state), "PRAGMA incremental_vacuum(2000)", NULL, NULL, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);
    return sql_connection_commit();
}

static int sql_import_check_quota(struct lockstep_state *state, const struct import_record *record)
{
    const struct lockstep_usage usage = lockstep_usage(state);
    const uint64_t page_count = (uint64_t)record->page_count + 2; /* with the old page 1, and the record */
    const uint64_t bytes =
        usage.bytes + page_count * PAGE_USAGE_BYTES + (uint64_t)record->old_count * STAGED_KEY_EXTRA_BYTES;
    if (bytes <= usage.quota_bytes) return 0;

    const struct lockstep_bytes why = lockstep_format(
        state, "the file does not fit into the quota; run `lockstep state quota SIZE` with more than %" PRIu64 "MiB",
        howmany(bytes, 1 << 20));
    return lockstep_reject(state, SQLITE_FULL, why.at);
}

static int sql_import_begin(struct lockstep_state *state, const struct import_request *request,
                            struct import_record *record, bool owns_schema)
{
    if (request->page_count == 0 || request->page_count > INT32_MAX || request->schema.count % sizeof(uint64_t) != 0)
        return lockstep_reject(state, LOCKSTEP_MALFORMED, "`page_count` or `schema` is invalid");

    int result = sql_connection_begin();
    if (result != 0) return result;

    result = sql_import_check_no_rows(state);
    if (result != 0 && record->phase == PHASE_COMPLETE && sql_import_record_matches(record, request))
        return lockstep_reject(state, result, "this file has already been imported, and the database has rows");
    if (result == 0 && owns_schema) result = sql_import_check_schema(state, request->schema);
    if (result != 0) return result;

    const uint8_t *header = sql_page_get(1);
    *record = (struct import_record){.checksum = request->checksum,
                                     .page_count = (uint32_t)request->page_count,
                                     .old_count = sql_number_at(header, SQL_HEADER_PAGE_COUNT),
                                     .phase = PHASE_NONE};
    if (sql_number_at(header, SQL_HEADER_FREE_PAGE_COUNT) > 0) return sql_import_drop_free_pages(state);

    result = sql_import_check_quota(state, record);
    if (result != 0) return result;

    sql_import_set_magic(state, SQL_IMPORT_MAGIC);
    record->phase = PHASE_LOADING;
    return 0;
}

/* --- the pages --- */

/* pages.c takes the file's size from the header, and keeps both counters at 0. A suggested cache size could exceed the
 * heap. */
static void sql_import_adapt_header(uint8_t *header, uint32_t page_count)
{
    const uint32_t stored_count = htobe32(page_count);
    memcpy(header + SQL_HEADER_PAGE_COUNT, &stored_count, sizeof stored_count);

    memset(header + SQL_HEADER_CHANGE_COUNTER, 0, sizeof(uint32_t));
    memset(header + SQL_HEADER_VALID_FOR, 0, sizeof(uint32_t));
    memset(header + SQL_HEADER_CACHE_SIZE, 0, sizeof(uint32_t));
}

static int sql_import_load(struct lockstep_state *state, const struct import_request *request,
                           struct import_record *record)
{
    /* Another client is importing the same file. The response tells this one where to continue. */
    if (request->offset != record->loaded_count) return 0;

    const size_t count = request->pages.count / SQL_PAGE_BYTES;
    if (request->pages.count % SQL_PAGE_BYTES != 0 || count > record->page_count - record->loaded_count)
        return lockstep_reject(state, LOCKSTEP_MALFORMED, "`pages` must have whole pages, within `page_count`");

    const char *mismatch = request->offset == 0 && count > 0 ? sql_header_mismatch(request->pages.at) : NULL;
    if (mismatch != NULL) return lockstep_reject(state, SQLITE_CORRUPT, mismatch);

    for (size_t i = 0; i < count; i++) {
        uint8_t page[SQL_PAGE_BYTES];
        memcpy(page, (const uint8_t *)request->pages.at + i * sizeof page, sizeof page);
        record->loaded_checksum = sql_checksum_extend(record->loaded_checksum, page, sizeof page);

        const uint32_t number = ++record->loaded_count;
        if (number == 1) sql_import_adapt_header(page, record->page_count);
        lockstep_put(state, sql_import_page_key(state, record, number), (struct lockstep_bytes){page, sizeof page});
    }
    return 0;
}

/* --- the last step --- */

/* Anyone with the permission can send pages, so the client's check proves nothing. */
static bool sql_import_is_intact(struct lockstep_state *state)
{
    /* Constraints do not matter to SQLite's safety. The larger cache is for the lookups in indexes. */
    static const char setup[] =
        "PRAGMA cell_size_check = ON; PRAGMA ignore_check_constraints = ON; PRAGMA cache_size = 6000";
    if (sql_connection_check_schema() != 0) return false;

    sqlite3 *db = lockstep_sql(state);
    sqlite3_set_authorizer(db, NULL, NULL);
    sqlite3_limit(db, SQLITE_LIMIT_LENGTH, INT_MAX);
    if (sqlite3_exec(db, setup, NULL, NULL, NULL) != SQLITE_OK) return false;

    sqlite3_stmt *check;
    if (sqlite3_prepare_v2(db, "PRAGMA integrity_check(1)", -1, &check, NULL) != SQLITE_OK) return false;
    return sqlite3_step(check) == SQLITE_ROW && sqlite3_stricmp((const char *)sqlite3_column_text(check, 0), "ok") == 0;
}

/* Always the same reply: what SQLite says about corrupt pages, and which limit they reach, may depend on the memory
 * next to them, and so differ between replicas. */
static int sql_import_reject_file(struct lockstep_state *state)
{
    return lockstep_reject(state, SQLITE_CORRUPT,
                           "the state machine's SQLite " SQLITE_VERSION " finds the file corrupt, or cannot load its "
                           "schema; a schema may need 8 MiB of memory, and no syntax of a later SQLite");
}

static int sql_import_finish(struct lockstep_state *state, struct import_record *record)
{
    if (record->loaded_count < record->page_count) return 0;
    if (record->loaded_checksum != record->checksum)
        return lockstep_reject(state, SQLITE_CORRUPT,
                               "the file has changed during the import; import a copy that nothing writes to");

    for (uint32_t number = 1; number <= record->old_count; number++) {
        const struct lockstep_bytes staged_key = sql_import_page_key(state, record, number);
        struct lockstep_bytes page;

        if (lockstep_get(state, staged_key, &page))
            lockstep_put(state, sql_import_final_key(state, number), page);
        else
            lockstep_delete(state, sql_import_final_key(state, number));
        lockstep_delete(state, staged_key);
    }

    record->phase = PHASE_COMPLETE;
    return sql_import_is_intact(state) ? 0 : sql_import_reject_file(state);
}

/* This needs neither the file, nor SQLite, nor free quota. */
static void sql_import_abandon(struct lockstep_state *state, struct import_record *record)
{
    for (int i = 0; i < ABANDONED_PAGES_MAX && record->loaded_count > 0; i++, record->loaded_count--)
        lockstep_delete(state, sql_import_page_key(state, record, record->loaded_count));

    record->phase = record->loaded_count > 0 ? PHASE_ABANDONING : PHASE_NONE;
    if (record->phase == PHASE_NONE) sql_import_set_magic(state, SQL_FILE_MAGIC);
}

/* --- requests --- */

static struct import_request sql_import_decode(struct lockstep_bytes bytes)
{
    struct import_request request = {0};
    struct lockstep_wire wire = lockstep_wire_of(bytes.at, bytes.count);

    for (struct lockstep_wire_field field; lockstep_wire_next(&wire, &field) == 1;) {
        const bool has_bytes = field.type == LOCKSTEP_WIRE_BYTES;
        const struct lockstep_bytes content = {has_bytes ? field.bytes : NULL, has_bytes ? field.count : 0};

        if (field.number == REQUEST_STEP) request.step = field.value;
        if (field.number == REQUEST_CHECKSUM) request.checksum = field.value;
        if (field.number == REQUEST_PAGE_COUNT) request.page_count = field.value;
        if (field.number == REQUEST_SCHEMA) request.schema = content;
        if (field.number == REQUEST_OFFSET) request.offset = field.value;
        if (field.number == REQUEST_PAGES) request.pages = content;
    }
    return request;
}

static int sql_import_dispatch(struct lockstep_state *state, const struct import_request *request,
                               struct import_record *record, bool owns_schema)
{
    const bool is_open = sql_import_record_is_open(record);
    if (request->step < STEP_BEGIN || request->step > STEP_ABANDON)
        return lockstep_reject(state, LOCKSTEP_MALFORMED, "`step` is missing or unknown");

    if (request->step == STEP_ABANDON) {
        if (!is_open) return lockstep_reject(state, SQLITE_ABORT, "no import is in progress");
        sql_import_abandon(state, record);
        return 0;
    }
    if (request->step == STEP_BEGIN && !is_open) return sql_import_begin(state, request, record, owns_schema);

    const bool is_same_file = sql_import_record_matches(record, request);
    if (record->phase == PHASE_COMPLETE && is_same_file) return 0;
    if (!is_open) return lockstep_reject(state, SQLITE_ABORT, "this import has been abandoned");
    if (record->phase == PHASE_ABANDONING)
        return lockstep_reject(state, SQLITE_BUSY,
                               "an import is being abandoned; run `lockstep import sql --abandon` to finish that");
    if (!is_same_file)
        return lockstep_reject(state, SQLITE_BUSY,
                               "a different file is being imported, or this one has changed; continue with the same "
                               "file as before, or first run `lockstep import sql --abandon`");

    if (request->step == STEP_LOAD) return sql_import_load(state, request, record);
    return request->step == STEP_FINISH ? sql_import_finish(state, record) : 0;
}

static int sql_import_step(struct lockstep_state *state, const struct import_request *request, bool has_init)
{
    struct lockstep_bytes migrations = {0};
    (void)lockstep_get(state, lockstep_text(SQL_MIGRATIONS_KEY), &migrations);

    struct import_record record = sql_import_record(state);
    const int result = sql_import_dispatch(state, request, &record, has_init || migrations.count > 0);
    if (result != 0) return result;

    if (record.phase == PHASE_NONE)
        lockstep_delete(state, lockstep_text(SQL_IMPORT_KEY));
    else
        lockstep_put(state, lockstep_text(SQL_IMPORT_KEY), (struct lockstep_bytes){&record, sizeof record});

    uint8_t response[RESPONSE_FIELDS * (1 + LOCKSTEP_WIRE_VARINT_BYTES_MAX)];
    uint8_t *end = lockstep_wire_put_uint(response, RESPONSE_PHASE, record.phase);
    end = lockstep_wire_put_uint(end, RESPONSE_LOADED_PAGES, record.loaded_count);
    end = lockstep_wire_put_uint(end, RESPONSE_MIGRATIONS, migrations.count / sizeof(uint64_t));
    return lockstep_reply(state, (struct lockstep_bytes){response, (size_t)(end - response)});
}

/* Catch the jump from sql_stop(). */
static int sql_import_try_step(struct lockstep_state *state, const struct import_request *request, bool has_init)
{
    static jmp_buf stop;
    sql_call.stop = &stop;
    if (setjmp(stop) != 0) return 0;

    return sql_import_step(state, request, has_init);
}

int sql_import_serve(struct lockstep_state *state, struct lockstep_bytes bytes, bool has_init)
{
    const struct import_request request = sql_import_decode(bytes);

    sql_call = (struct sql_call){.state = state, .may_write = true, .visits_all = true};
    const int result = sql_import_try_step(state, &request, has_init);
    sql_call.state = NULL;

    /* SQ2: pages have changed without SQLite, or will when this call is undone. */
    sql_connection_forget();

    if (sql_call.failure_code == SQLITE_OK) return result;
    if (request.step == STEP_FINISH) return sql_import_reject_file(state);
    return lockstep_sql_reject(state, sql_call.failure_code, sql_call.failure);
}

/* --- other calls --- */

bool sql_import_is_running(struct lockstep_state *state)
{
    /* Each step discards the saved connection, so an ordinary call needs no lookup. */
    if (sql_connection_is_saved(state)) return false;

    const struct import_record record = sql_import_record(state);
    return sql_import_record_is_open(&record);
}

int sql_import_reject_call(struct lockstep_state *state)
{
    return lockstep_sql_reject(
        state, SQLITE_BUSY,
        "a database import is in progress; let `lockstep import sql` complete, or run it with --abandon");
}

void sql_import_report(struct lockstep_state *state)
{
    const struct import_record record = sql_import_record(state);
    lockstep_report_backfill(state, LOCKSTEP_IMPORT_BACKFILL, record.loaded_count, record.page_count, true);
}
