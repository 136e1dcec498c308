/* SPDX-License-Identifier: Apache-2.0 */
/* migrations.c - runs each of the author's schema scripts once.
 * The map has a hash of every script that has run, so no version meets an unexpected schema without a confirmation. */
#include <stdio.h>
#include <sys/param.h>

#include "extensions/sql/runtime/runtime.h"

size_t sql_later_migration_count;

/* Check the foreign keys that the scripts have not enforced. Returns like sql_migrations_run(). */
static int sql_migrations_check_keys(sqlite3 *db, char *why, size_t why_capacity)
{
    sqlite3_stmt *check = NULL;
    int rc = sqlite3_prepare_v2(db, "PRAGMA foreign_key_check", -1, &check, NULL);
    if (rc == SQLITE_OK) rc = sqlite3_step(check);

    if (rc == SQLITE_ROW) {
        const unsigned char *rowid = sqlite3_column_text(check, 1);
        snprintf(why, why_capacity,
                 "after the migrations, %s%s of %.40s refers to a missing row of %.40s; delete or correct such rows in "
                 "a migration",
                 rowid != NULL ? "rowid " : "a row", rowid != NULL ? (const char *)rowid : "",
                 sqlite3_column_text(check, 0), sqlite3_column_text(check, 2));
        rc = SQLITE_CONSTRAINT;
    } else if (rc != SQLITE_DONE) {
        snprintf(why, why_capacity, "after the migrations, the foreign keys cannot be checked: %s", sqlite3_errmsg(db));
    }

    sqlite3_finalize(check);
    return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

/* Run the scripts from this index on. Returns a code of SQLite, and writes `why` after an error. */
static int sql_migrations_run(const char *const *scripts, size_t first, char *why, size_t why_capacity)
{
    sqlite3 *db = lockstep_sql(sql_call.state);

    for (size_t i = first; scripts[i] != NULL; i++) {
        /* Otherwise rebuilding a table would delete the rows that refer to it (SQ6).
         * Source: https://www.sqlite.org/lang_altertable.html, "Making Other Kinds Of Table Schema Changes". */
        sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, false, NULL);

        const int rc = sqlite3_exec(db, scripts[i], NULL, NULL, NULL);
        if (rc != SQLITE_OK) {
            snprintf(why, why_capacity, "migration %zu failed: %s", i + 1, sql_connection_message());
            return rc;
        }

        /* A script must have the same effect, whether or not it runs in the same upgrade as the previous one. */
        const char *unused_setting = sql_safeguards_end_script(db);

        /* Only an upgrade objects. An empty database also gets the scripts that have run, which nobody can edit. */
        if (unused_setting != NULL && sql_call.visits_all) {
            snprintf(why, why_capacity,
                     "migration %zu failed: PRAGMA %s ends with its script, and would have no effect; put it before "
                     "the statements that need it",
                     i + 1, unused_setting);
            return SQLITE_MISUSE;
        }
    }
    return sql_migrations_check_keys(db, why, why_capacity);
}

int sql_migrate(const char *const *scripts)
{
    struct lockstep_state *state = sql_call.state;
    if (scripts == NULL) return 0;

    size_t count = 0;
    while (scripts[count] != NULL) count++;

    uint64_t *hashes = lockstep_scratch(state, count * sizeof *hashes);
    if (hashes == NULL) return LOCKSTEP_ENOMEM;
    for (size_t i = 0; i < count; i++) hashes[i] = sql_hash(lockstep_text(scripts[i]));

    struct lockstep_bytes stored = {0};
    (void)lockstep_get(state, lockstep_text(SQL_MIGRATIONS_KEY), &stored);
    const size_t done_count = stored.count / sizeof *hashes;

    size_t same_count = 0;
    for (const char *at = stored.at; same_count < MIN(count, done_count); at += sizeof *hashes, same_count++)
        if (memcmp(at, &hashes[same_count], sizeof *hashes) != 0) break;

    /* After a rollback the stored list keeps its later scripts, so that none runs twice. */
    if (same_count == count) {
        sql_later_migration_count = done_count - count;
        return 0;
    }

    /* This comes before any rejection, so that a dry run also notices a wrong list under the old version text. */
    lockstep_put(state, lockstep_text(SQL_MIGRATIONS_KEY), (struct lockstep_bytes){hashes, count * sizeof *hashes});

    char why[256];
    if (same_count < done_count) {
        snprintf(why, sizeof why,
                 "migration %zu has run, but is different in this version; restore it, and append a new one "
                 "for your change",
                 same_count + 1);
        return lockstep_reject(state, SQLITE_SCHEMA, why);
    }

    const int rc = sql_migrations_run(scripts, done_count, why, sizeof why);
    return rc == SQLITE_OK ? 0 : lockstep_reject(state, rc, why);
}

/* --- the check when a plugin is loaded, so that `machine build` already reports a mistake in a script --- */

static bool sql_empty_state_get(struct lockstep_state *state, struct lockstep_bytes key, struct lockstep_bytes *ret)
{
    (void)state, (void)key, (void)ret;
    return false;
}

static void *sql_empty_state_scratch(struct lockstep_state *state, size_t bytes)
{
    (void)state;
    return sqlite3_malloc64(bytes);
}

bool sql_migrations_check(const struct lockstep_sql_machine *machine, char *why, size_t why_capacity)
{
    static const uint8_t secret[LOCKSTEP_SECRET_BYTES];
    static const struct lockstep_host host = {.secret = secret};
    static const struct lockstep_command command;
    static const struct lockstep_state_calls calls = {.get = sql_empty_state_get, .scratch = sql_empty_state_scratch};
    static struct lockstep_state state = {.calls = &calls, .command = &command, .host = &host};
    static jmp_buf stop;
    const char *const *scripts = machine->migrations;
    if (scripts == NULL) return true;

    const size_t element_count = machine->migrations_bytes / sizeof *scripts;
    size_t count = 0;
    while (count < element_count && scripts[count] != NULL) count++;
    if (count + 1 != element_count) {
        snprintf(why, why_capacity, "the array of migrations must have one NULL, after its last script");
        return false;
    }

    volatile int rc = SQLITE_OK; /* volatile, because it is read after longjmp() */
    sql_call = (struct sql_call){.state = &state, .stop = &stop};
    if (setjmp(stop) == 0) {
        (void)sql_connection_open(":memory:");
        rc = sql_migrations_run(scripts, 0, why, why_capacity);
    }
    sql_call.state = NULL;

    /* This database is entirely in the heap, so an exceeded limit proves nothing. */
    return rc == SQLITE_OK || sql_call.failure_code != SQLITE_OK;
}
