/* SPDX-License-Identifier: Apache-2.0 */
/* statements.c - the CPU time of a statement in the state machine `sql` with its map, and in in-memory SQLite.
 *
 *   bench_statements SQL.so SETUP ROUNDS
 *
 * Both sides parse each statement, and run it as a transaction. They take turns, and each turn prints the kind of
 * statement and the nanoseconds of both. */
#include <sqlite3.h>
#include <time.h>

#include "base/assert.h"
#include "tests/bench/sql_workload.h"
#include "tests/support/direct.h"
#include "tests/support/load.h"

enum { TURN_STATEMENTS = 1000 };

static struct direct machine;
static sqlite3 *plain;

static int ignore_row(void *context, int count, char **values, char **names)
{
    (void)context, (void)count, (void)values, (void)names;
    return 0;
}

static int run_plain(const char *sql)
{
    return sqlite3_exec(plain, sql, ignore_row, NULL, NULL);
}

static int run_machine(const char *sql)
{
    return sql[0] == 'S' ? direct_ask(&machine, sql) : direct_say(&machine, sql);
}

static double measure_ns(int (*run)(const char *sql), enum workload_statement statement, uint64_t round)
{
    static char texts[TURN_STATEMENTS][WORKLOAD_BYTES_MAX];
    for (uint64_t i = 0; i < TURN_STATEMENTS; i++) workload_write(texts[i], statement, round * TURN_STATEMENTS + i);

    const clock_t began = clock();
    for (int i = 0; i < TURN_STATEMENTS; i++) lk_assert(run(texts[i]) == 0);
    return 1e9 * (double)(clock() - began) / CLOCKS_PER_SEC / TURN_STATEMENTS;
}

int main(int argc, char **argv)
{
    struct plugin plugin;
    char why[512] = "usage: SQL.so SETUP ROUNDS";
    if (argc != 4 || load_plugin(argv[1], "sql", &plugin, why, sizeof why) != 0) {
        fprintf(stderr, "bench_statements: %s\n", why);
        return 1;
    }

    /* The runtime has no mutexes or memory statistics, so plain SQLite gets the same advantage. */
    sqlite3_config(SQLITE_CONFIG_SINGLETHREAD);
    sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0);
    lk_assert(sqlite3_open(":memory:", &plain) == SQLITE_OK);
    lk_assert(run_plain(argv[2]) == 0);

    direct_open(&machine, &plugin.machine);
    lk_assert(run_machine(argv[2]) == 0);

    for (uint64_t round = 0; round < strtoull(argv[3], NULL, 10); round++)
        for (enum workload_statement kind = 0; kind < WORKLOAD_STATEMENTS; kind++)
            printf("%d %.0f %.0f\n", (int)kind, measure_ns(run_machine, kind, round),
                   measure_ns(run_plain, kind, round));
    return 0;
}
