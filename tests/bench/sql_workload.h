/* SPDX-License-Identifier: Apache-2.0 */
/* sql_workload.h - the statements of `./dev bench sql`, which all compared systems get as the same text. */
#ifndef LOCKSTEP_TESTS_BENCH_SQL_WORKLOAD_H
#define LOCKSTEP_TESTS_BENCH_SQL_WORKLOAD_H

#include <stdint.h>
#include <stdio.h>

enum workload_statement { WORKLOAD_INSERT, WORKLOAD_SELECT, WORKLOAD_UPDATE, WORKLOAD_STATEMENTS };
enum { WORKLOAD_ROWS = 1000 /* that the script `sql` creates first */, WORKLOAD_BYTES_MAX = 144 };

/* Write the statement with this number, and return its length. */
static inline size_t workload_write(char to[WORKLOAD_BYTES_MAX], enum workload_statement statement, uint64_t number)
{
    const unsigned key = (unsigned)(number * 7919 % 100003), id = 1 + key % WORKLOAD_ROWS;

    if (statement == WORKLOAD_INSERT) return (size_t)sprintf(to, "INSERT INTO b(k, v) VALUES(%u, '%064u')", key, key);
    if (statement == WORKLOAD_UPDATE) return (size_t)sprintf(to, "UPDATE b SET v = '%064u' WHERE id = %u", key, id);
    return (size_t)sprintf(to, "SELECT * FROM b WHERE id = %u", id);
}

#endif
