/* SPDX-License-Identifier: Apache-2.0 */
/* test_sql_script.c - where `propose --lines` ends the commands of an SQL script. */
#include "cli/client/sql_script.h"

#include <inttypes.h>
#include <unistd.h>

#include "base/text.h"
#include "tests/support/unit.h"

/* Each command as "LINE[TEXT]", followed by the error. The input arrives a byte at a time. */
static const char *commands_of(const char *text)
{
    static char found[1024];
    found[0] = 0;

    int ends[2];
    struct text_reader reader;
    struct sql_script script;
    ck_assert_int_eq(pipe(ends), 0);
    text_reader_open(&reader, ends[0], false);
    ck_assert(sql_script_open(&script));

    for (size_t i = 0; i <= strlen(text); i++) {
        if (text[i] != 0)
            ck_assert_int_eq(write(ends[1], &text[i], 1), 1);
        else
            close(ends[1]);
        text_reader_fill(&reader);

        for (struct slice command; sql_script_take(&script, &reader, &command);)
            text_append(found, sizeof found, "%" PRIu64 "[%.*s]", script.first_line, SLICE_WHOLE(command));
    }
    text_append(found, sizeof found, "%s", script.why);

    sql_script_close(&script);
    text_reader_close(&reader);
    close(ends[0]);
    return found;
}

static const char *const indivisible[] = {
    "DELETE FROM t\nWHERE id = 7;",
    "DELETE FROM t -- all?;\nWHERE id = 7; -- no",
    "SELECT 1; DELETE FROM t\nWHERE id = 7; /* and\nDROP TABLE t;\n*/",
    "INSERT INTO t VALUES('a;\n\nBEGIN;\n-- b');",
    "INSERT INTO t VALUES('; BEGIN;'); SELECT \"begin\", [commit] FROM t;",
    "CREATE TRIGGER r AFTER UPDATE ON t\nBEGIN\n  DELETE FROM u;\n  SELECT CASE 1 WHEN 1 THEN 2\nEND;\nEND;",
    "CREATE TABLE t(begin, a CHECK(a > 0), b DEFAULT 'transaction');",
    "SELECT begin_time, no_such_function(1);",
    "SELECT\nbegin\nFROM t ORDER BY begin;",
    "ALTER TABLE t\nADD COLUMN a TEXT NOT NULL DEFAULT ';' CHECK(a <> b) REFERENCES u; SELECT 1;",
    "CREATE TRIGGER r INSTEAD OF INSERT ON v WHEN new.a BEGIN\nINSERT INTO u VALUES(last_insert_rowid());\nEND;",
    "INSERT INTO changes(a) VALUES('changes()'); -- last_insert_rowid()",
    "INSERT INTO t VALUES(1); INSERT INTO u VALUES(last_insert_rowid());",
    "BEGIN;\nUPDATE t SET a = 1;\nINSERT INTO t SELECT 1 WHERE changes() = 0;\nCOMMIT;",
    "CREATE TABLE temp AS SELECT temp.a FROM t AS temp;",
    "PRAGMA user_version = 3;",
    "PRAGMA legacy_alter_table = 1; PRAGMA foreign_keys = 0;\nPRAGMA foreign_keys = 1;\nPRAGMA legacy_alter_table = 0;",
    "BEGIN;\nPRAGMA defer_foreign_keys = ON;\nDELETE FROM t;\nCOMMIT;",
    "PRAGMA foreign_keys = OFF; DELETE FROM t; PRAGMA foreign_keys = ON;",
    "BEGIN;\nDELETE FROM t;\nCOMMIT;",
    "begin immediate\ntransaction;\nDELETE FROM t;\nend;",
    "DELETE FROM u; /* now */ BEGIN;\nDELETE FROM t;\nROLLBACK;",
    "BEGIN;\nCREATE TRIGGER r AFTER UPDATE ON t BEGIN\nSELECT 1;\nEND;\nINSERT INTO t VALUES('\nCOMMIT;\n');\nCOMMIT;",
    "BEGIN;\nSAVEPOINT a;\nROLLBACK TO a;\nRELEASE a;\nSAVEPOINT b;\nCOMMIT;",
    "BEGIN;\nBEGIN;\nCOMMIT;\nDELETE FROM t;\nCOMMIT;",
    "BEGIN;\nDELETE FROM t;\nCOMMIT; BEGIN;\nCOMMIT;",
    "SAVEPOINT a;\nSAVEPOINT b;\nRELEASE b;\nSAVEPOINT a;\nRELEASE a;\nROLLBACK TO a;\nRELEASE \"A\";",
    "PRAGMA foreign_keys = OFF;\nBEGIN;\nCOMMIT;\nDELETE FROM t;\nPRAGMA foreign_keys = ON;",
    "PRAGMA foreign_keys;",
    "COMMIT;",
};

TEST_LOOP(statements_and_transactions_stay_whole, 0, sizeof indivisible / sizeof *indivisible)
{
    char text[512], expected[512];
    text_format(text, sizeof text, "SELECT 1;\n%s\nSELECT 2;", indivisible[_i]);
    text_format(expected, sizeof expected, "1[SELECT 1;]2[%s]", indivisible[_i]);

    const char *found = commands_of(text);
    ck_assert_msg(strncmp(found, expected, strlen(expected)) == 0, "%s", found);
    ck_assert_str_eq(strrchr(found, '['), "[SELECT 2;]");
}

TEST(comments_and_blank_lines_between_statements_are_no_commands)
{
    ck_assert_str_eq(commands_of("-- it's a\n\n/* b;\n\n*/\nSELECT 1;\n \t\n-- c"), "6[SELECT 1;]");
}

static const char *const lasting[] = {
    "PRAGMA foreign_keys=0;",
    "PRAGMA recursive_triggers = ON; -- from here on",
    "PRAGMA foreign_keys = OFF; BEGIN;\nCOMMIT;",
    "CREATE TEMP TABLE t AS SELECT * FROM main.t; DELETE FROM u;",
    "CREATE TABLE IF NOT EXISTS \"temp\".t(a);",
    "CREATE TEMPORARY TRIGGER r DELETE ON t BEGIN SELECT 1; END;",
};

TEST_LOOP(a_setting_or_a_temporary_object_may_last_until_the_end, 0, sizeof lasting / sizeof *lasting)
{
    char text[512], expected[512];
    text_format(text, sizeof text, "SELECT 1;\n%s\nDELETE FROM t;\n", lasting[_i]);
    text_format(expected, sizeof expected, "1[SELECT 1;]2[%s\nDELETE FROM t;]", lasting[_i]);
    ck_assert_str_eq(commands_of(text), expected);
}

TEST(a_setting_that_is_used_in_its_line_must_be_repeated_or_reset)
{
#define LINE "PRAGMA foreign_keys=0; DELETE FROM t;"
    ck_assert_str_eq(commands_of(LINE "\n" LINE "\nPRAGMA foreign_keys=1;\nSELECT 1;"),
                     "1[" LINE "]2[" LINE "]3[PRAGMA foreign_keys=1;]4[SELECT 1;]");
    ck_assert_ptr_nonnull(strstr(commands_of(LINE "\nDELETE FROM u;"), "]nothing from line 2 on was sent: PRAGMA"));
#undef LINE
}

TEST(an_insert_of_an_earlier_command_does_not_count)
{
    const char *found = commands_of("INSERT INTO t VALUES(1);\nINSERT INTO u VALUES(last_insert_rowid());");
    ck_assert_ptr_nonnull(strstr(found, "]nothing from line 2 on was sent: last_insert_rowid()"));
}

static const char *const unsafe[][2] = {
    {"DELETE FROM t", "statement is unfinished"},
    {"SELECT 2; DELETE FROM t\n", "statement is unfinished"},
    {"SELECT 'a;\nDELETE FROM t;\n", "statement is unfinished"},
    {"/* a\nDELETE FROM t;\n", "statement is unfinished"},
    {"BEGIN;\nDELETE FROM t;\nCOMMIT", "statement is unfinished"},
    {"BEGIN;\nDELETE FROM t;\n", "transaction is unfinished"},
    {"SAVEPOINT a;\nDELETE FROM t;\n", "transaction is unfinished"},
    {"BEGIN;\nDELETE FROM t;\n\xff\nCOMMIT;\n", "the input has failed"},
    {"PRAGMA foreign_keys = OFF;\nDELETE FROM t;\n\xff\n", "the input has failed"},
    {"START TRANSACTION;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {".bail on\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"# a comment\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "unrecognized token"},
    {"INSERT INTO t VALUES(1)\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"DELETE FROM u\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"CREATE TABLE u(a)\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "semicolon is missing"},
    {"SELECT * FROM u\n  begin ;\nDELETE FROM t;\nCOMMIT;\n", "semicolon is missing"},
    {"ALTER TABLE u ADD a TEXT\nBEGIN IMMEDIATE;\nDELETE FROM t;\nCOMMIT;\n", "semicolon is missing"},
    {"ALTER TABLE u ADD a TEXT\nSAVEPOINT a;\nDELETE FROM t;\nRELEASE a;\n", "semicolon is missing"},
    {"ALTER TABLE u ADD a TEXT\nBEGIN TRANSACTION;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"ALTER TABLE u ADD a\nCREATE TRIGGER r DELETE ON u BEGIN\nSELECT 1;\nDELETE FROM t;\nEND;\n", "syntax error"},
    {"CREATE TRIGGER r DELETE ON u BEGIN\nSELEC;\nEND;\nDELETE FROM u;\n", "syntax error"},
    {"CREATE FUNCTION f() AS $$\nSELECT 1;\nDELETE FROM t;\n$$;\n", "syntax error"},
    {"BEGN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"BEGIN;\nDELETE FROM t WHERE;\nCOMMIT;\n", "syntax error, in the statement that ends in line 3"},
    {"BEGIN\nDELETE FROM u;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {".bail on\nCREATE TABLE u AS SELECT * FROM t;\nDELETE FROM t;\n", "syntax error"},
    {"INSERT INTO t SELECT 1 WHERE CHANGES /**/ ( ) = 0;\n", "an earlier command"},
    {"BEGIN;\nDELETE FROM u;\nDELETE FROM t WHERE id <> last_insert_rowid();\nCOMMIT;\n", "an earlier command"},
    {"DELETE FROM t; SELECT total_changes();\n", "total_changes()"},
    {"PRAGMA case_sensitive_like = ON;\nDELETE FROM t WHERE a LIKE 'a';\n", "cannot be set"},
    {"ATTACH 'copy.db' AS copy;\nDELETE FROM t;\n", "ATTACH"},
    {"PRAGMA foreign_keys = ON\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
    {"BEGIN;\nCOMMIT\nBEGIN;\nDELETE FROM t;\nCOMMIT;\n", "syntax error"},
};

TEST_LOOP(no_part_of_an_unfinished_or_doubtful_rest_is_taken, 0, sizeof unsafe / sizeof *unsafe)
{
    static const char expected[] = "1[SELECT 1;]nothing from line 2 on was sent: ";
    char text[512];
    text_format(text, sizeof text, "SELECT 1;\n%s", unsafe[_i][0]);

    const char *found = commands_of(text);
    ck_assert_msg(strncmp(found, expected, strlen(expected)) == 0 && strstr(found, unsafe[_i][1]) != NULL, "%s", found);
}
