# SPDX-License-Identifier: Apache-2.0
"""Schema changes in SQL state machines: they keep their rows, and there is a way back."""

import json
import shutil

import sql_histories
from harness import saved, settings
from harness.case import main
from test_sql import AUTH, MISUSE, SqlCase

SHOP = """CREATE TABLE customer(id INTEGER PRIMARY KEY, name);
    CREATE TABLE purchase(id PRIMARY KEY, customer REFERENCES customer ON DELETE CASCADE) WITHOUT ROWID"""
ROWS = "INSERT INTO customer VALUES(1, 'ada'), (2, 'bob'); INSERT INTO purchase VALUES(7, 1), (8, 2)"
REBUILD = """CREATE TABLE new(id INTEGER PRIMARY KEY, name NOT NULL); INSERT INTO new SELECT * FROM customer;
    DROP TABLE customer; ALTER TABLE new RENAME TO customer"""


def one_line(sql):
    return " ".join(sql.split())


class Requests(SqlCase):
    def test_drop_table_changes_no_other_table(self):  # SQ6
        odd = '"a ""child"'
        self.check(
            [
                (one_line(f"{SHOP}; {ROWS}"), 0, ""),
                (one_line(REBUILD), AUTH, "would delete or change rows of purchase; to keep them"),
                (one_line(f"PRAGMA foreign_keys = OFF; BEGIN; {REBUILD}; COMMIT; PRAGMA foreign_keys = ON"), 0, ""),
                ("? SELECT count(*) FROM purchase", 0, "2"),
                ("DELETE FROM purchase; DROP TABLE customer", 0, ""),
                ("CREATE TABLE p(a, b, up REFERENCES p(a) ON DELETE CASCADE, UNIQUE(a), UNIQUE(a, b))", 0, ""),
                (f"CREATE TABLE {odd}(x, y, FOREIGN KEY(x, y) REFERENCES P(a, b) ON DELETE SET NULL)", 0, ""),
                (f"INSERT INTO p VALUES(1, 2, 1); INSERT INTO {odd} VALUES(1, 2); DROP TABLE p", AUTH, 'of a "child'),
                (f"INSERT INTO p VALUES(1, 2, 1); INSERT INTO {odd} VALUES(1, NULL); DROP TABLE p", 0, ""),
                ("CREATE TABLE tree(id PRIMARY KEY, up REFERENCES tree ON DELETE CASCADE)", 0, ""),
                (f"CREATE TRIGGER g AFTER DELETE ON Tree BEGIN DELETE FROM {odd}; END", 0, ""),
                ("INSERT INTO tree VALUES(1, NULL), (2, 1); DROP TABLE tree", AUTH, "would run the table's triggers"),
                ("CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES('a'); DROP TABLE f", 0, ""),
            ]
        )

    def test_what_would_end_with_its_request_is_rejected(self):  # SQ6
        without_effect = [
            "PRAGMA foreign_keys = OFF",
            "? PRAGMA foreign_keys = 0",
            "BEGIN; PRAGMA defer_foreign_keys = ON; COMMIT",
            "SELECT 1; PRAGMA legacy_alter_table = ON",
            "PRAGMA recursive_triggers = true; PRAGMA foreign_keys = ON",
            "PRAGMA analysis_limit = 400",
            "SAVEPOINT s",
            "CREATE TEMP TABLE copy AS SELECT * FROM t",
            "CREATE TEMP TRIGGER audit AFTER DELETE ON t BEGIN SELECT 1; END",
        ]
        self.check(
            [
                ("CREATE TABLE t(a)", 0, ""),
                *((sql, MISUSE, "would have no effect") for sql in without_effect),
                ("PRAGMA foreign_keys = ON; PRAGMA recursive_triggers = OFF", 0, ""),
                ("PRAGMA analysis_limit = 400; ANALYZE", 0, "400"),
                ("SAVEPOINT s; RELEASE s", 0, ""),
                ("PRAGMA foreign_keys = OFF; DROP TABLE IF EXISTS missing", 0, ""),
                ("CREATE TEMP TABLE copy AS SELECT 1; SELECT count(*) FROM COPY", 0, "1"),
            ]
        )


class Scripts(SqlCase):
    def test_standard_input_is_one_request_unless_lines_are_asked_for(self):
        self.nodes = self.cluster(nodes=1, machine="sql")
        self.nodes.start().settled()
        self.lockstep("propose", f"{SHOP}; {ROWS}")

        # As separate requests, some lines of these scripts would delete rows.
        script = "/* not yet:\nDROP TABLE purchase;\n*/\nDELETE·FROM purchase\nWHERE id = 9;\n"
        for content in saved.forms(script).values():
            self.lockstep("propose", "-", stdin=content)
        self.lockstep(
            "propose", "-", stdin=b"CREATE TABLE copy AS SELECT * FROM missing;\nDELETE FROM purchase;", code=5
        )
        self.assertEqual(self.lockstep("query", "-", stdin=saved.at_worst("SELECT·count(*)\nFROM purchase\n")), "2\n")

        insert = f"INSERT INTO customer(name) VALUES('{'x' * 100_000}');\n".encode()
        for count in 20, 50:  # more than a command, and more than a message
            self.assertIn("--lines", self.lockstep("propose", "-", stdin=insert * count, code=5))
        self.lockstep("propose", "--lines", "-", stdin=insert * 20)
        self.assertEqual(self.lockstep("query", "SELECT count(*) FROM customer"), "22\n")

    def test_lines_never_run_a_part_of_a_statement_or_of_a_transaction(self):
        self.nodes = self.cluster(nodes=1, machine="sql")
        self.nodes.start().settled()
        self.lockstep("propose", f"{SHOP}; {ROWS}")

        def load(script, code=0):
            content = script if isinstance(script, bytes) else script.encode()
            output = self.lockstep("propose", "--lines", "-", stdin=content, code=code)
            self.assertEqual(self.lockstep("query", "SELECT count(*) FROM purchase"), "2\n", script[:200])
            return output

        script = "-- it's first\nDELETE·FROM purchase\nWHERE id = 9; -- none\n/*\nDROP TABLE purchase;\n*/\nSELECT 1;\n"
        self.assertEqual(load(saved.clean(script)), "\nok\n\n\n\n\n1\n2 of 2 commands applied\n")
        load(saved.at_worst(script))

        delete = "DELETE FROM purchase;\n"
        self.assertIn("nothing from line 2 on was sent", load("SELECT 1;\nDELETE FROM purchase", 5))
        self.assertIn("1 of 1 commands", load(f"SELECT 1;\nBEGIN;\n{delete}".encode() + b"\xe9\nCOMMIT;\n", 2))
        self.assertIn("2 of 2 commands", load(f"BEGIN;\n{delete}DELETE FROM missing;\nCOMMIT;\nSELECT 1;\n", 5))
        load(f"CREATE TEMP TABLE kept AS SELECT * FROM purchase;\n{delete}INSERT INTO purchase SELECT * FROM kept;\n")
        self.assertRegex(load("VALUES(1),\n(2);\n\nDELETE FROM missing;\n", 5), r"\A1\n2\n\nrefused 1: .* \(line 4\)\n")
        load("PRAGMA foreign_keys = OFF;\nDELETE FROM customer;\n")

        # A dump may be too large for a command, for a line or for a message, or use what only an import supports.
        row = f"INSERT INTO customer(name) VALUES('{'x' * 100_000}');\n"
        for rest in row * 20, row * 50, row.replace("x", "x" * 30), "PRAGMA writable_schema=ON;\n":
            dump = f"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n{delete}{rest}COMMIT;\n"
            self.assertIn("import sql", load(dump, 5))
            self.assertIn("import sql", self.lockstep("propose", "-", stdin=dump.encode(), code=5))

    def test_show_takes_an_id_as_list_prints_it(self):
        self.nodes = self.cluster(nodes=1, machine="sql")
        self.nodes.start().settled()
        rows = """('a b'), ('"a b"'), ('C:\\new'), ('a' || char(10, 27)), ('é/')"""
        self.lockstep("propose", f"CREATE TABLE t(id TEXT PRIMARY KEY); INSERT INTO t VALUES {rows}")

        listed = self.lockstep("list", "t").splitlines(keepends=True)
        self.assertEqual([self.lockstep("show", line.partition("  ")[0]) for line in listed], listed)
        self.assertEqual(len(listed), 5)


class Upgrades(SqlCase):
    def version(self, text, *scripts):
        shutil.copy(settings.SOURCE / "extensions/sql/tests/system/sql_app.c", self.directory)
        literals = "".join(f"{json.dumps(script)}, " for script in scripts)
        self.file("app.h").write_text(f'#define VERSION "{text}"\n#define SCRIPTS {literals}\n')
        self.kit("machine", "build", "sql_app.c", "--out", f"{text}.so", "--flags", "-O0 -include app.h")
        return self.file(f"{text}.so")

    def start(self, plugin):
        self.nodes = self.cluster(nodes=1, machine=plugin)
        self.nodes.start().settled()

    def upgrade(self, *words, code=0):
        return self.lockstep("machine", "upgrade", *words, code=code)

    def test_the_histories_of_django_and_alembic_give_the_database_of_plain_sqlite(self):  # SQ6
        django = sql_histories.django_history(self.file("plain.db"))
        alembic = sql_histories.alembic_history(self.file("plain.db"))
        self.assertGreaterEqual(len(django), 2 * 23)

        # A new cluster runs the first scripts, and an upgrade runs the others.
        self.start(self.version(1, *django[:10]))
        self.assertNotIn("warning", self.upgrade(self.version(2, *django, *alembic), "--confirm", self.nodes.name))
        self.kit("export", "sql", "--from", self.nodes.endpoints()[0], "--to", "replicated.db")

        plain, replicated = self.plain("plain.db"), self.plain("replicated.db")
        self.assertEqual(list(replicated.iterdump()), list(plain.iterdump()))
        for (table,) in plain.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall():
            self.assertNotEqual(plain.execute(f'SELECT count(*) FROM "{table}"').fetchone(), (0,), table)

    def test_a_version_with_neither_scripts_nor_convert_needs_confirmation(self):
        self.start(self.version(2, SHOP))
        source = self.file("sql_app.c").read_text().replace("VERSION, migrations,", '"1", NULL,')
        self.file("bare.c").write_text(source)
        self.kit("machine", "build", "bare.c", "--flags", "-O0 -include app.h")

        self.assertIn("version 1 has no convert()", self.upgrade(self.file("bare.so"), code=5))
        self.upgrade(self.file("bare.so"), "--confirm", self.nodes.name)
        self.lockstep("propose", ROWS)

    def test_lost_rows_and_a_rollback_need_confirmation(self):  # SQ6
        first = self.version(1, SHOP)
        self.start(first)
        self.lockstep("propose", ROWS)
        confirm = ("--confirm", self.nodes.name)

        orphans = self.version(2, SHOP, "DELETE FROM customer WHERE id = 2")
        self.assertIn("a row of purchase refers to a missing row of customer", self.upgrade(orphans, *confirm, code=5))
        idle = self.version(2, SHOP, "PRAGMA legacy_alter_table = ON", REBUILD)
        self.assertIn("migration 2 failed: PRAGMA legacy_alter_table ends with", self.upgrade(idle, *confirm, code=5))

        second = self.version(2, SHOP, "DELETE FROM purchase WHERE id = 8; CREATE INDEX by_name ON customer(name)")
        for flags in (), ("--force",):
            self.assertRegex(
                self.upgrade(second, *flags, code=5),
                r"(?s)deletes data: purchase from 2 to 1 rows\n.*confirmation is required",
            )
        self.assertNotIn("no way back", self.upgrade(second, *confirm))

        self.assertIn("has had 1 later migration", self.upgrade(first, code=5))
        self.upgrade(first, *confirm)
        self.lockstep("propose", "INSERT INTO purchase VALUES(8, 2)")

        # The script does not run again.
        self.assertNotIn("warning", self.upgrade(second))
        self.assertEqual(self.lockstep("query", "SELECT id FROM purchase"), "7|8|\n")


if __name__ == "__main__":
    main()
