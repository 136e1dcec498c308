/* SPDX-License-Identifier: Apache-2.0 */
/* test_sql_line.c - which lines `propose -` holds back. */
#include "cli/client/sql_line.h"
#include "tests/support/unit.h"

static void lines_expect(const char *const *lines, bool discards_data, bool is_unfinished)
{
    for (; *lines != NULL; lines++) {
        const struct sql_line found = sql_line_examine(slice_of(*lines));
        ck_assert_msg(found.discards_data == discards_data && found.is_unfinished == is_unfinished, "%s", *lines);
    }
}

TEST(a_change_of_rows_without_a_semicolon_is_unfinished)
{
    static const char *const changes[] = {
        "DELETE FROM t",
        "\tdelete  from\"t\" WHERE a = ';'",
        "\xef\xbb\xbf/* cleanup; */ DELETE FROM t",
        "DELETE FROM t -- old rows only;",
        "UPDATE t\tSET a=1",
        "WITH old AS (SELECT 1) DELETE FROM t",
        NULL,
    };
    lines_expect(changes, true, true);

    static const char *const others[] = {
        "INSERT INTO t VALUES('it''s'); DELETE FROM t",
        "CREATE TABLE u(a); UPDATE t SET a = 1",
        "INSERT OR REPLACE INTO t SELECT id, 0 FROM t",
        NULL,
    };
    lines_expect(others, false, true);
}

TEST(a_finished_statement_can_still_discard_data)
{
    static const char *const lines[] = {
        "DELETE FROM t WHERE id = 1; -- first", "UPDATE t SET a = 1; \r", "drop table t", "ALTER TABLE t DROP a", NULL,
    };
    lines_expect(lines, true, false);
}

TEST(harmless_sql_and_other_languages_are_not_held_back)
{
    static const char *const lines[] = {
        "",
        "INSERT INTO t VALUES('; DELETE FROM t')",
        "INSERT INTO archive SELECT * FROM t;",
        "WITH a AS (SELECT 1) SELECT * FROM a",
        "-- DELETE FROM t",
        "put query DELETE FROM t",
        "put unfinished 'quote; /* and comment",
        "delete from:alice",
        "update settings a=1",
        "insert coin from alice",
        "drop order 7",
        NULL,
    };
    lines_expect(lines, false, false);
}
