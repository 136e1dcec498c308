/* SPDX-License-Identifier: Apache-2.0 */
/* runtime.h - declarations that the files of the SQL runtime share, lowest layer first. Thread: the state machine's.
 * A process has one runtime per plugin, which serves any number of instances, one call at a time. */
#ifndef LOCKSTEP_EXTENSIONS_SQL_RUNTIME_RUNTIME_H
#define LOCKSTEP_EXTENSIONS_SQL_RUNTIME_RUNTIME_H

#include <setjmp.h>

#include "lockstep/sql.h"
#include "extensions/sql/runtime/format.h"
#include "extensions/common/shared.h"

/* FNV-1a. The results are stored in the state, so this function can never change. */
static inline uint64_t sql_hash(struct lockstep_bytes bytes)
{
    uint64_t hash = 0xcbf29ce484222325;
    for (size_t i = 0; i < bytes.count; i++) hash = (hash ^ ((const uint8_t *)bytes.at)[i]) * 0x100000001b3;
    return hash;
}

enum { SCANNED_BYTES_PER_STEP = 2 }; /* in a loop that looks at one byte at a time */

/* --- compiler.c --- */

/* Prepare for a call. The previous one may have been stopped in the middle of a statement. */
void sql_compiler_begin(void);

/* Charge for the growth of the statement that is being compiled, if there is one. */
void sql_compiler_note_allocation(void);

/* --- limits.c --- */

/* The current call. */
extern struct sql_call {
    struct lockstep_state *state; /* NULL between calls */
    bool may_write;
    bool visits_all;               /* a migration or an invariant, whose limits grow with the state */
    struct lockstep_bytes subject; /* distinguishes the random numbers of calls at the same log position */

    /* The first limit that the call has exceeded; the code is SQLITE_OK if there is none. */
    int failure_code;
    const char *failure;
    jmp_buf *stop; /* sql_stop() jumps here */
} sql_call;

/* Give SQLite its allocator. Call this once, before sqlite3_initialize(). */
void sql_limits_install(void);

/* Refill all budgets, and measure the stack from here. */
void sql_limits_begin(void);

/* Let a schema statement use the steps that a migration has in addition, and let the call write as much as fits in
 * memory. All such statements of a call share those steps. Returns false, and changes nothing, if the call is read-only, has failed, or has such limits already. */
bool sql_limits_widen(void);

/* After that statement, take back the further steps that it has not used. */
void sql_limits_narrow(void);

/* Let the host interrupt the current call if it is a query. Call this only after the schema is loaded: SQLite ignores
 * errors while it loads statistics, and a replica that saved an incomplete load would diverge (SQ2). */
void sql_limits_allow_interrupt(void);

/* The slow path of sql_charge(). */
void sql_poll(void);

/* Count work anywhere in SQLite, also where no progress handler runs. Does not return if that exceeds the limit. */
static inline void sql_charge(uint64_t steps)
{
    engine_steps -= (int64_t)steps;
    if (__builtin_expect(engine_steps < engine_poll_steps, 0)) sql_poll();
}

/* Discard all of SQLite's memory. */
void sql_memory_reset(void);

/* Let the call fail, and leave SQLite immediately. */
_Noreturn void sql_stop(int code, const char *message);

/* Count work at a point where SQLite can handle an error. Returns SQLITE_OK, or the code of the call's failure. */
int sql_spend_steps(uint64_t steps);

/* The same for memory outside the heap, which stays allocated until the call ends. */
int sql_spend_bytes(size_t bytes);

/* --- pages.c: the database file. The last four functions are members of sqlite3_io_methods. --- */

/* Prepare for a call. While the schema is being loaded, every page that SQLite reads is noted (SQ2). */
void sql_pages_begin(bool loads_schema);

/* Whether a noted page may have changed since then. */
bool sql_pages_changed_schema(void);

/* The stored bytes of a page, valid until the call ends. Never NULL. */
const uint8_t *sql_page_get(uint32_t number);

int sql_pages_read(sqlite3_file *file, void *to, int count, sqlite3_int64 offset);
int sql_pages_write(sqlite3_file *file, const void *from, int count, sqlite3_int64 offset);
int sql_pages_truncate(sqlite3_file *file, sqlite3_int64 bytes);
int sql_pages_size(sqlite3_file *file, sqlite3_int64 *ret);

/* --- temporary.c: files that end with their call. All but the first function are members of sqlite3_io_methods. --- */

enum { SQL_SECTOR_BYTES = 512 };

/* A zeroed struct is an empty file. */
struct sql_temporary {
    sqlite3_file base;
    sqlite3_int64 bytes;
    union sql_block **blocks;
    size_t block_count;
};

struct sql_journal {
    struct sql_temporary records;
    sqlite3_int64 bytes;
    uint8_t header[SQL_SECTOR_BYTES];
};

void sql_temporary_begin(void);

int sql_temporary_read(sqlite3_file *file, void *to, int count, sqlite3_int64 offset);
int sql_temporary_write(sqlite3_file *file, const void *from, int count, sqlite3_int64 offset);
int sql_temporary_truncate(sqlite3_file *file, sqlite3_int64 bytes);
int sql_temporary_size(sqlite3_file *file, sqlite3_int64 *ret);
int sql_temporary_close(sqlite3_file *file); /* for every kind of file */

int sql_journal_read(sqlite3_file *file, void *to, int count, sqlite3_int64 offset);
int sql_journal_write(sqlite3_file *file, const void *from, int count, sqlite3_int64 offset);
int sql_journal_truncate(sqlite3_file *file, sqlite3_int64 bytes);
int sql_journal_size(sqlite3_file *file, sqlite3_int64 *ret);

/* --- vfs.c --- */

#define SQL_FILE_NAME "lockstep-state"

/* Make the map SQLite's only file system. Returns a code of SQLite. */
int sql_vfs_register(void);

/* --- wrappers.c --- */

/* Forget the cursors and savepoints of the previous call. */
void sql_wrappers_begin(void);

/* --- fulltext.c --- */

/* Replace bm25(), highlight() and snippet() by versions that count their steps. */
void sql_fulltext_register(sqlite3 *db);

/* --- safeguards.c (SQ6) --- */

void sql_safeguards_begin(void);

/* Look at an action of SQLite's authorizer. Returns why it is denied, valid until the call ends, or NULL. */
const char *sql_safeguards_inspect(sqlite3 *db, int action, const char *first, const char *second);

/* Restore the settings after a migration. Returns the name of one that no statement has followed, or NULL. */
const char *sql_safeguards_end_script(sqlite3 *db);

/* If a command or a query has only prepared something for later requests, returns why it is rejected. Otherwise NULL. */
const char *sql_safeguards_end_request(sqlite3 *db);

/* --- dry_run.c --- */

/* In place of `tables` in struct lockstep_managed: declare every table with its size. Reads the whole database. */
int sql_dry_run_count_tables(struct lockstep_state *state, struct lockstep_page *page);

/* If so many migrations of the restored database are missing in this version, ask the operator to confirm that. */
void sql_dry_run_confirm_schema(struct lockstep_reader *reader, size_t later_count);

/* --- connection.c and migrations.c. An int is the result for the current call: 0, a rejection, or a fault. --- */

/* Replace the heap by one with a new connection, which has loaded the schema and begun a transaction. */
int sql_connection_open(const char *file_name);

/* Provide the connection of the current call, with an open transaction and full budgets. */
int sql_connection_begin(void);

/* Write the call's changes to the map. To roll back, reject the call instead. */
int sql_connection_commit(void);

/* The message of the connection's last error, with the reason of a denial. */
const char *sql_connection_message(void);

/* Open a new connection, and reject the call if its schema needs too much memory (SQ5). */
int sql_connection_check_schema(void);

/* Whether the saved heap has a connection of this instance. */
bool sql_connection_is_saved(const struct lockstep_state *state);

/* Load the schema again for the next call, because the map is about to be replaced. */
void sql_connection_forget(void);

/* Run the scripts that this database has not seen yet. `scripts` may be NULL. */
int sql_migrate(const char *const *scripts);

/* sql_migrate() sets this if the database has had further scripts after all of this version's. */
extern size_t sql_later_migration_count;

/* Outside a call: check the list, and try its scripts on an empty database. Returns false after writing `why`. */
bool sql_migrations_check(const struct lockstep_sql_machine *machine, char *why, size_t why_capacity);

/* --- import.c --- */

/* Serve an ImportSqlRequest, as `import_database` of struct lockstep_managed.
 * has_init  the author's init() may have created a schema */
int sql_import_serve(struct lockstep_state *state, struct lockstep_bytes request, bool has_init);

/* While an import is running, no other call may open the database. Reject it, or report the progress instead. */
bool sql_import_is_running(struct lockstep_state *state);
int sql_import_reject_call(struct lockstep_state *state);
void sql_import_report(struct lockstep_state *state);

/* --- keys.c. All memory is the call's. --- */

enum { SQL_NUMBER_BYTES = 32, SQL_LONG_ID_MARK = '#' /* no key's text begins with this */ };

struct sql_key_column {
    const char *name, *collation;
    bool is_descending, has_text_affinity;
    bool is_tiebreaker; /* the rowid after a primary key, which is not unique if it has a NULL */
};

/* The primary key, or else the rowid. */
struct sql_key {
    int count;
    struct sql_key_column *columns;
};

struct sql_key_value {
    int type; /* such as SQLITE_INTEGER */
    int64_t integer;
    double real;
    struct lockstep_bytes bytes;
};

/* The content of a text or a blob, valid until the next step. */
static inline struct lockstep_bytes sql_column_bytes(sqlite3_stmt *row, int column)
{
    const void *bytes = sqlite3_column_blob(row, column);
    return (struct lockstep_bytes){bytes, bytes != NULL ? (size_t)sqlite3_column_bytes(row, column) : 0};
}

/* Write a number that JSON and SQL both read as exactly this real. */
void sql_real_format(double real, char to[SQL_NUMBER_BYTES]);

/* Find a table's key. Returns the result for the current call. */
int sql_key_read(const char *table, struct sql_key *ret);

/* Append the id of a row whose columns are those of the key. */
void sql_key_append(sqlite3_str *id, const struct sql_key *key, sqlite3_stmt *row);

/* Read an id that is not empty into up to key->count values. Returns their number, or 0 if the id is invalid. */
int sql_key_parse(const struct sql_key *key, struct lockstep_bytes id, struct sql_key_value *ret);
void sql_key_bind(sqlite3_stmt *statement, int index, const struct sql_key_value *value);

/* --- tables.c --- */

/* The default for `tables` in struct lockstep_managed. */
int sql_tables_describe(struct lockstep_state *state, struct lockstep_page *page);

#endif
