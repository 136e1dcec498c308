/* SPDX-License-Identifier: Apache-2.0 */
/* compiler.c - charges for the quadratic work of compiling a statement (SQ3). wrappers.c explains __wrap_NAME.
 *
 * SQLite keeps lists of a statement's aggregates, windows, conditions and constants, and may search one for each part
 * of the statement. Those loops call nothing that could be wrapped, so a statement pays an estimate: its size, which
 * includes the expanded views and triggers, times the length of its longest list. */
#include <sys/param.h>

#include "extensions/sql/runtime/runtime.h"

#pragma GCC diagnostic ignored "-Wmissing-prototypes"

enum {
    NODE_STEPS = 12,
    PLAN_STEPS = 16,
    CONDITION_STEPS = 3,
    CONDITION_BYTES = 128, /* in an array that has just doubled */
    PARAMETER_WORDS = 4,
    WALKS_PER_CONSTANT = 6,
    LONG_TEXT_BYTES = 16 << 10,
    WITHOUT_CONSTANT_FACTORING = 0x8, /* SQLITE_FactorOutConst in sqliteInt.h */
};

/* The beginnings of Parse and Walker in sqliteInt.h. */
struct sql_parser {
    sqlite3 *db;
};

struct sql_walker {
    struct sql_parser *parser;
    int (*visit)(struct sql_walker *walker, void *expression);
    void *unused[4];
};

/* Internal functions of SQLite. */
void *sqlite3ArrayAllocate(sqlite3 *db, void *array, int item_bytes, int *count, int *ret_index);
int sqlite3ExprCompare(const struct sql_parser *parser, void *a, void *b, int table);
int sqlite3ExprListCompare(void *a, void *b, int table);
int16_t sqlite3LogEstAdd(int16_t a, int16_t b);
int sqlite3RunParser(struct sql_parser *parser, const char *text);
const char *sqlite3VListNumToName(int *list, int number);
int sqlite3WalkExpr(struct sql_walker *walker, void *expression);
int sqlite3WalkExprList(struct sql_walker *walker, void *list);
void *sqlite3WhereMalloc(void *plan, sqlite3_uint64 bytes);
void sqlite3WindowLink(void *select, void *window);

static struct sql_compilation {
    bool is_running, lists_constants;
    uint64_t allocation_count, longest_list;
    uint64_t condition_count, walk_count, window_count;
} compilation;

void sql_compiler_begin(void)
{
    compilation = (struct sql_compilation){0};
}

static void sql_compiler_note_list(uint64_t length)
{
    if (length <= compilation.longest_list) return;

    sql_charge((length - compilation.longest_list) * compilation.allocation_count);
    compilation.longest_list = length;
}

void sql_compiler_note_allocation(void)
{
    if (!compilation.is_running) return;

    sql_charge(compilation.longest_list);
    compilation.allocation_count++;
}

int __wrap_sqlite3RunParser(struct sql_parser *parser, const char *text)
{
    const struct sql_compilation outer = compilation;
    compilation = (struct sql_compilation){.is_running = true, .lists_constants = outer.lists_constants};

    /* SQLite lists the constants to move them out of loops. A bulk INSERT has too many to afford that. */
    if (!outer.is_running) {
        compilation.lists_constants = strnlen(text, LONG_TEXT_BYTES) < LONG_TEXT_BYTES;
        const int disabled = compilation.lists_constants ? 0 : WITHOUT_CONSTANT_FACTORING;
        sqlite3_test_control(SQLITE_TESTCTRL_OPTIMIZATIONS, parser->db, disabled);
    }

    const int rc = sqlite3RunParser(parser, text);
    compilation = outer;
    return rc;
}

/* The list of aggregates, or of their columns, gets another item. */
void *__wrap_sqlite3ArrayAllocate(sqlite3 *db, void *array, int item_bytes, int *count, int *ret_index)
{
    sql_compiler_note_list((uint64_t)*count);
    return sqlite3ArrayAllocate(db, array, item_bytes, count, ret_index);
}

void __wrap_sqlite3WindowLink(void *select, void *window)
{
    compilation.window_count++;
    sql_compiler_note_list(compilation.window_count);
    sqlite3WindowLink(select, window);
}

/* No wrapper sees the list of constants grow, but SQLite first walks an expression to learn whether it is one. */
int __wrap_sqlite3WalkExpr(struct sql_walker *walker, void *expression)
{
    compilation.walk_count++;
    if (compilation.lists_constants) sql_compiler_note_list(compilation.walk_count / WALKS_PER_CONSTANT);
    return sqlite3WalkExpr(walker, expression);
}

/* The list of a WHERE clause's conditions grows. */
void *__wrap_sqlite3WhereMalloc(void *plan, sqlite3_uint64 bytes)
{
    compilation.condition_count = MAX(compilation.condition_count, bytes / CONDITION_BYTES);
    sql_compiler_note_list(compilation.condition_count);
    return sqlite3WhereMalloc(plan, bytes);
}

/* --- searches that can be counted directly --- */

/* The planner adds up costs for each index and join order that it tries, and may look at all conditions for each. */
int16_t __wrap_sqlite3LogEstAdd(int16_t a, int16_t b)
{
    sql_charge(PLAN_STEPS + compilation.condition_count * CONDITION_STEPS);
    return sqlite3LogEstAdd(a, b);
}

/* A repeated ?N is looked up among all parameters. The list's second word is the number of its words. */
const char *__wrap_sqlite3VListNumToName(int *list, int number)
{
    if (list != NULL) sql_charge((uint64_t)list[1] / PARAMETER_WORDS);
    return sqlite3VListNumToName(list, number);
}

static int sql_compiler_charge_node(struct sql_walker *walker, void *expression)
{
    (void)walker, (void)expression;
    sql_charge(NODE_STEPS);
    return 0;
}

/* The terms of ORDER BY, GROUP BY, windows and indexes are compared with other expressions, node by node. */
int __wrap_sqlite3ExprCompare(const struct sql_parser *parser, void *a, void *b, int table)
{
    sqlite3WalkExpr(&(struct sql_walker){.visit = sql_compiler_charge_node}, a);
    return sqlite3ExprCompare(parser, a, b, table);
}

int __wrap_sqlite3ExprListCompare(void *a, void *b, int table)
{
    sqlite3WalkExprList(&(struct sql_walker){.visit = sql_compiler_charge_node}, a);
    return sqlite3ExprListCompare(a, b, table);
}
