# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`, for SQL: from the real last release to today's binary."""

import contextlib
import json
import re
import sqlite3

from harness import programs, settings
from harness.case import main
from test_builds import Load, counts_on
from test_formats import Stored
from test_upgrade import ROWS, Procedure, value_of

SCHEMA = (
    "CREATE TABLE customers(id INTEGER PRIMARY KEY, name TEXT UNIQUE); "
    "CREATE TABLE orders(id INTEGER PRIMARY KEY, customer REFERENCES customers ON DELETE CASCADE, "
    "token DEFAULT (random()), placed DEFAULT CURRENT_TIMESTAMP)"
)
# Replicas of both releases must agree on random() and the time, or their hashes differ.
PLACE_ORDER = "INSERT INTO orders(customer) VALUES(0) RETURNING id"
REBUILD = (
    "CREATE TABLE new(id INTEGER PRIMARY KEY, name TEXT UNIQUE, runs); "
    "INSERT INTO new SELECT id, name, 1 FROM customers; "
    "DROP TABLE customers; ALTER TABLE new RENAME TO customers"
)
FILL_ROWS = 200


def ids_count_on(answers, before):
    return counts_on([re.sub(r"\D", "", answer) for answer in answers], before)


def insert_customers():
    for first in range(0, ROWS, FILL_ROWS):
        rows = (f"({n}, '{value_of(n)}')" for n in range(first, min(first + FILL_ROWS, ROWS)))
        yield f"INSERT INTO customers VALUES{','.join(rows)}"


class Sql(Procedure):
    listing = ("list", "customers"), value_of(0)

    def goes_on(self):
        self.orders.goes_on()

    def build(self, program, version, *scripts):
        literals = "".join(f"{json.dumps(script)}, " for script in scripts)
        application = (settings.SOURCE / "extensions/sql/tests/system/sql_app.c").read_text()
        source = self.folder / f"{version}.c"
        source.write_text(f'#define VERSION "{version}"\n#define SCRIPTS {literals}\n{application}')
        return program.machine(source)

    def check_database(self, order_count):
        """Plain SQLite reads an export."""
        file = self.folder / "export.db"
        file.unlink(missing_ok=True)
        self.lockstep("export", "sql", "--from", self.reach()[1], "--to", file, program=self.new)

        with contextlib.closing(sqlite3.connect(file)) as database:
            self.assertEqual(database.execute("PRAGMA integrity_check").fetchall(), [("ok",)])
            customers = database.execute("SELECT id, name FROM customers ORDER BY id").fetchall()
            self.assertTrue(customers == [(n, value_of(n)) for n in range(ROWS)])
            orders = database.execute("SELECT count(*), ifnull(max(id), 0) FROM orders").fetchone()
            self.assertEqual(orders, (order_count, order_count))

    def upgrade_under_load(self, *plugins):
        self.ask_for_backup(self.old, self.folder / "old.backup")
        self.orders = Load(self, [self.old.path, "propose", "-", "--lines", *self.reach()], PLACE_ORDER, ids_count_on)

        self.forward_back_and_forward()
        self.finalize()
        for plugin in plugins:
            self.upgrade_machine(plugin)

        count = self.orders.finish()
        self.check_database(count)
        self.check_replicas()
        self.step(f"{ROWS} rows and {count} orders are intact")

        self.restore_with_new_binary(self.folder / "old.backup")
        self.ask("propose", PLACE_ORDER)
        self.check_database(1)

    def test_the_built_in_database_keeps_every_row(self):
        self.cluster(machine="sql").start()
        self.fill([SCHEMA, *insert_customers()])

        self.upgrade_under_load("--configured")

    def test_a_rebuilt_plugin_migrates_the_database_of_an_old_one(self):
        cluster = self.cluster(machine=self.build(self.old, "old", SCHEMA)).start()
        cluster.machine_may_fail = False
        self.fill(insert_customers())

        self.upgrade_under_load(self.build(self.new, "migrated", SCHEMA, REBUILD))


class StoredSql(Stored):
    has_map = True

    def plugin(self, program, folder):
        return program.build / "sql.so"

    def propose(self, lines):
        """Since 0.6, all input is one request by default."""
        statements = [f"{line.rstrip(';')};" for line in lines]
        super().propose(statements, *(["--lines"] if self.format >= 600 else []))

    def fill(self):
        self.propose([SCHEMA, *(f"INSERT INTO customers VALUES({n}, '{value_of(n) * 20}')" for n in range(200))])

    def change(self):
        self.propose([f"{PLACE_ORDER};", "DELETE FROM customers WHERE id = 199;"])

    def check(self):
        self.assertIn("19701", self.ask("query", "SELECT sum(id) FROM customers WHERE length(name) = 640"))
        self.assertIn("123", self.ask("query", f"SELECT id FROM customers WHERE name = '{value_of(123) * 20}'"))
        self.assertEqual(re.sub(r"\D", "", self.ask("propose", PLACE_ORDER)), "2")

    def test_a_database_opens(self):
        self.check_formats(programs.RECENT_LEVELS)


if __name__ == "__main__":
    main()
