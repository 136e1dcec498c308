/* SPDX-License-Identifier: Apache-2.0 */
/* sql.h - an SQLite database inside a managed state machine. C11 and C++20. extensions/sql/docs/sql.md is the guide.
 *
 * Export the state machine with LOCKSTEP_SQL, and use SQLite's own API on lockstep_sql(). Each call of lockstep/state.h
 * is one transaction: its SQL takes effect together with its pairs, timers, jobs and events, or not at all. Queries are
 * read-only. The database is stored in the map, under keys that begin with the byte 0xff and "sql"; never change those.
 *
 * All of SQLite's memory is reset after each call. You need not finalize or free anything, but you can keep nothing
 * either: no statement, no temporary table, no setting, and no function that you have registered.
 *
 * A call that exceeds a limit on steps, memory or changes is rejected, whatever it returns. SQLite's functions then
 * normally return an error. Where SQLite cannot be interrupted, lockstep leaves your function with longjmp(), which
 * runs no C++ destructors. */
#ifndef LOCKSTEP_SQL_H
#define LOCKSTEP_SQL_H

#include <sqlite3.h>

#include "lockstep/state.h"

#ifdef __cplusplus
extern "C" {
#endif

/* What LOCKSTEP_SQL defines. */
struct lockstep_sql_machine {
    const struct lockstep_managed *managed;
    const char *const *migrations;
    size_t migrations_bytes; /* of the array */
};

/* Export the state machine, like LOCKSTEP_MANAGED: LOCKSTEP_SQL("shop", "1", migrations, .apply = shop_apply);
 *
 * `its_migrations` is NULL, or an array of SQL scripts that ends with NULL. Each script runs once: before init() in a
 * new cluster, or before convert() at an upgrade. To change the schema, append a script and change the version. An
 * upgrade is rejected if a script fails, or if one that has already run was edited. A version that only lacks the last
 * scripts needs the operator's confirmation, and leaves the schema as it is.
 *
 * The scripts run with foreign keys off, and must leave no violation. Every other call enforces foreign keys. */
#define LOCKSTEP_SQL(its_name, its_version, its_migrations, ...)                                                       \
    static const struct lockstep_managed lockstep_definition = {                                                       \
        .size = sizeof(struct lockstep_managed), .name = (its_name), .version = (its_version), __VA_ARGS__};           \
    static const struct lockstep_sql_machine lockstep_sql_definition = {&lockstep_definition, (its_migrations),        \
                                                                        sizeof(its_migrations)};                       \
    LOCKSTEP_WITH_RUNTIME(lockstep_sql_load, lockstep_sql_definition)

/* Return the connection of the current call, which is inside the call's transaction. Never NULL. Do not close it, nor
 * finalize statements that you have not prepared. */
sqlite3 *lockstep_sql(struct lockstep_state *state);

/* Reject the call with the connection's last error: if (rc != SQLITE_DONE) return lockstep_sql_error(state);
 * The reply and the result are those of lockstep_sql_reject(). */
int lockstep_sql_error(struct lockstep_state *state);

/* Replace the reply by a message and one of SQLite's error codes, which may be an extended one. Returns the primary
 * code, such as SQLITE_CONSTRAINT. In a method of a service, returns the closest gRPC status together with the whole
 * code, as lockstep_status_with_code() does. */
int lockstep_sql_reject(struct lockstep_state *state, int sqlite_code, const char *message);

/* The `load` function of the SQL runtime in liblockstep-sql.a. LOCKSTEP_SQL refers to this function; do not call it
 * yourself. The symbol is hidden, so that a build without the library fails. */
__attribute__((visibility("hidden"))) int lockstep_sql_load(const void *definition, struct lockstep_machine *ret,
                                                            char *why, size_t why_capacity);

#ifdef __cplusplus
}
#endif

#endif
