/* SPDX-License-Identifier: Apache-2.0 */
/* An inventory with reservations. Each command combines SQL with a timer or a job, and lockstep
 * commits all of that as one transaction. No sweeper process or outbox table is needed. */
#include <stdio.h>

#include <lockstep/sql.h>

#define RESERVATION_NS (15 * UINT64_C(60000000000))

enum { BAD_REQUEST = 200, NO_SUCH_ROW = 201 };

static const char *const migrations[] = {
    "CREATE TABLE stock("
    "  item TEXT, warehouse TEXT, units INTEGER NOT NULL CHECK(units >= 0),"
    "  PRIMARY KEY(item, warehouse));"
    "CREATE TABLE reservations("
    "  id INTEGER PRIMARY KEY AUTOINCREMENT, item TEXT, warehouse TEXT,"
    "  units INTEGER NOT NULL CHECK(units > 0), is_paid INTEGER NOT NULL DEFAULT false,"
    "  FOREIGN KEY(item, warehouse) REFERENCES stock);"
    "CREATE INDEX reserved_stock ON reservations(item, warehouse);"
    "CREATE VIEW available AS"
    "  SELECT item, warehouse, stock.units - ifnull(sum(reservations.units), 0) AS units"
    "  FROM stock LEFT JOIN reservations USING(item, warehouse) GROUP BY item, warehouse;",
    NULL,
};

/* Run a statement that should yield a row, or reject the call. lockstep frees both the text and
 * the statement after the call. */
static int first_row(struct lockstep_state *state, const char *sql, const char *if_none,
                     sqlite3_stmt **ret)
{
    if (sqlite3_prepare_v2(lockstep_sql(state), sql, -1, ret, NULL) != SQLITE_OK)
        return lockstep_sql_error(state);

    switch (sqlite3_step(*ret)) {
    case SQLITE_ROW:
        return 0;
    case SQLITE_DONE:
        return lockstep_reject(state, NO_SUCH_ROW, if_none);
    default:
        return lockstep_sql_error(state);
    }
}

static int execute(struct lockstep_state *state, const char *sql)
{
    int rc = sqlite3_exec(lockstep_sql(state), sql, NULL, NULL, NULL);
    return rc == SQLITE_OK ? 0 : lockstep_sql_error(state);
}

static struct lockstep_bytes column(sqlite3_stmt *row, int index)
{
    return lockstep_text((const char *)sqlite3_column_text(row, index));
}

/* --- commands. In sqlite3_mprintf(), %Q quotes a text safely. --- */

static int receive(struct lockstep_state *state, int units, const char *item, const char *warehouse)
{
    const char *sql = sqlite3_mprintf("INSERT INTO stock VALUES(%Q, %Q, %d) "
                                      "ON CONFLICT DO UPDATE SET units = units + excluded.units",
                                      item, warehouse, units);
    return execute(state, sql);
}

/* Reserve in the warehouse that has the most, and start the timer that ends the reservation. */
static int reserve(struct lockstep_state *state, int units, const char *item)
{
    const char *sql = sqlite3_mprintf("INSERT INTO reservations(item, warehouse, units) "
                                      "SELECT item, warehouse, %d FROM available "
                                      "WHERE item = %Q AND units >= %d ORDER BY units DESC LIMIT 1 "
                                      "RETURNING id, 'reservation ' || id || ' in ' || warehouse",
                                      units, item, units);
    sqlite3_stmt *row;
    int code = first_row(state, sql, "no warehouse has that many", &row);
    if (code != 0)
        return code;

    uint64_t due_ns = state->command->time_ns + RESERVATION_NS;
    lockstep_timer_set(state, column(row, 0), due_ns, lockstep_text(""));
    return lockstep_reply(state, column(row, 1));
}

/* A paid reservation no longer expires, and a worker ships it. */
static int pay(struct lockstep_state *state, int id)
{
    const char *sql = sqlite3_mprintf(
        "UPDATE reservations SET is_paid = true WHERE id = %d AND NOT is_paid "
        "RETURNING id, json_object('id', id, 'item', item, 'units', units, 'from', warehouse)",
        id);
    sqlite3_stmt *row;
    int code = first_row(state, sql, "there is no such unpaid reservation", &row);
    if (code != 0)
        return code;

    lockstep_timer_cancel(state, column(row, 0));
    lockstep_job(state, "shipping", column(row, 1));
    return 0;
}

static int inventory_apply(struct lockstep_state *state, struct lockstep_bytes command)
{
    const char *text = lockstep_string(state, command);
    char item[32], warehouse[32], extra;
    int number;

    if (sscanf(text, "receive %9d %31s in %31s %c", &number, item, warehouse, &extra) == 3)
        return receive(state, number, item, warehouse);
    if (sscanf(text, "reserve %9d %31s %c", &number, item, &extra) == 2)
        return reserve(state, number, item);
    if (sscanf(text, "pay %9d %c", &number, &extra) == 1)
        return pay(state, number);

    return lockstep_reject(state, BAD_REQUEST,
                           "usage: receive N ITEM in WAREHOUSE, reserve N ITEM, or pay ID");
}

/* --- timers, jobs and queries --- */

static int inventory_on_timer(struct lockstep_state *state, struct lockstep_bytes id,
                              struct lockstep_bytes bytes)
{
    (void)bytes;

    lockstep_emit(state, lockstep_text("expired"), id);
    return execute(state, sqlite3_mprintf("DELETE FROM reservations WHERE id = %Q",
                                          lockstep_string(state, id)));
}

/* The goods have left the warehouse. */
static int inventory_on_answer(struct lockstep_state *state, const struct lockstep_job *job,
                               struct lockstep_bytes answer)
{
    (void)answer;

    const char *request = lockstep_string(state, job->request);
    const char *sql = sqlite3_mprintf(
        "UPDATE stock SET units = stock.units - r.units FROM reservations AS r "
        "WHERE r.id = %Q ->> 'id' AND r.item = stock.item AND r.warehouse = stock.warehouse;"
        "DELETE FROM reservations WHERE id = %Q ->> 'id'",
        request, request);
    return execute(state, sql);
}

/* The query is an item, and the reply has its available units by warehouse. */
static int inventory_query(struct lockstep_state *state, struct lockstep_bytes item)
{
    const char *sql = sqlite3_mprintf(
        "SELECT json_group_object(warehouse, units) FROM available WHERE item = %Q GROUP BY item",
        lockstep_string(state, item));
    sqlite3_stmt *row;
    int code = first_row(state, sql, "there is no such item", &row);
    return code != 0 ? code : lockstep_reply(state, column(row, 0));
}

/* `lockstep machine test` checks this after every command. */
static int inventory_invariant(struct lockstep_state *state)
{
    sqlite3_stmt *row;
    return first_row(state, "SELECT 1 WHERE NOT EXISTS(SELECT 1 FROM available WHERE units < 0)",
                     "an item is oversold", &row);
}

LOCKSTEP_SQL("inventory", "1", migrations, .apply = inventory_apply, .query = inventory_query,
             .on_timer = inventory_on_timer, .on_answer = inventory_on_answer,
             .invariant = inventory_invariant);
