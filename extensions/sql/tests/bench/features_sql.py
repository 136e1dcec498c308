# SPDX-License-Identifier: Apache-2.0
"""Rows of `./dev bench features`: exporting a table of the `sql` state machine, if this build has it."""

from workbench import Row, Scenario, Workbench

from harness import settings

STATEMENT_ROWS = 1000


def insert_rows(bench: Workbench) -> None:
    def insert(first: int) -> str:
        numbers = range(first, min(first + STATEMENT_ROWS, bench.count))
        return "INSERT INTO notes VALUES " + ", ".join(f"({number}, '{number:080}')" for number in numbers) + ";"

    bench.start("sql")
    bench.write("statements", map(insert, range(0, bench.count, STATEMENT_ROWS)))
    bench.shell("lockstep propose 'CREATE TABLE notes(id INTEGER PRIMARY KEY, text TEXT)'")
    bench.shell("lockstep propose --lines - <statements")


# The build of the last release has no SQL.
EXPORT = Row("`list TABLE --export`, SQL", "row", "lockstep list notes --export", is_new=True)
SCENARIOS = [Scenario(200_000, insert_rows, [EXPORT])] if (settings.BUILD / "sql.so").exists() else []
