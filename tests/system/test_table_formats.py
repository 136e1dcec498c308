# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`: tables, a half-built index and idempotency keys of level 600 open with today's binary.

The release's own plugin runs first. It then finishes the index, or a rebuilt plugin does. Extensions add their
languages as subclasses of StoredTables."""

import copy
import json
import os

from harness import accounts, programs, rust
from harness.case import main, say
from test_formats import Stored

EXIT_REFUSED, EXIT_BACKFILL_STOPPED = 5, 6


class StoredTables:
    """For a subclass of Stored, which adds build()."""

    has_map = True
    ROWS = 13_000  # more than an upgrade indexes by itself
    DUPLICATES = (11_200, 12_600)  # the snapshot's build has stopped at the first, and the log's at the second
    PUT_ROWS = 500

    def plugin(self, program, folder):
        return self.build(program, folder, has_owner_index=False)

    def call(self, method, request, *flags, code=0):
        return self.ask("call", method, json.dumps(request), *flags, code=code)

    def put(self, rows, code=0):
        return self.call("Put", {"accounts": rows}, code=code)

    def deposit(self, name, key, code=0):
        return self.call("Deposit", {"name": name, "cents": 5}, "--idempotency-key", key, code=code)

    def listed(self, order):
        return accounts.parsed(json.loads(self.call("List", {"order": order}))["accounts"])

    def backfills(self):
        return self.nodes.nodes[0].overview().application.backfills

    def wait_until_stopped_at(self, number):
        """The step that meets the duplicate is undone, and a step has at most 1,000 rows."""
        last_step = range(number - 1000, number + 1)
        self.wait_for(lambda: any(backfill.stopped and backfill.done in last_step for backfill in self.backfills()))
        self.wait_for(lambda: accounts.name_of(number) in self.ask("dead-letters"))

    def repair(self, number):
        self.put([accounts.repair(self.rows[accounts.name_of(number)])])

    # ---- storing ----

    def use_keys(self):
        """The accounts lie on both sides of the build's cursor. One key remembers a rejection."""
        for key in accounts.new_keys():
            for name in (accounts.name_of(len(self.replies)), accounts.name_of(self.ROWS - 1 - len(self.replies))):
                self.rows[name]["cents"] += 5
                self.replies[name, key + name] = self.deposit(name, key + name)

        name, key = f"late{len(self.replies)}", accounts.new_keys()[2]
        self.assertIn("no such account", self.deposit(name, key, code=EXIT_REFUSED))
        self.rejections.append((name, key))
        self.rows[name] = {"name": name, "cents": 1, "owner": name}
        self.put([self.rows[name]])

    def fill(self):
        self.rows, self.replies, self.rejections = accounts.rows_with_duplicates(self.ROWS, self.DUPLICATES), {}, []
        rows = list(self.rows.values())
        for first in range(0, self.ROWS, self.PUT_ROWS):
            self.put(rows[first : first + self.PUT_ROWS])

        indexed = self.build(self.old, self.folder / "indexed", has_owner_index=True)
        self.ask("machine", "upgrade", indexed, "--confirm", self.nodes.name, code=EXIT_BACKFILL_STOPPED)
        self.wait_until_stopped_at(self.DUPLICATES[0])
        self.use_keys()

        node = self.nodes.nodes[0]
        index = node.status_now().last_index
        unchanged = rows[self.PUT_ROWS : 2 * self.PUT_ROWS]
        self.wait_for(lambda: self.put(unchanged) and node.metric("snapshot_index") > index)

    def change(self):
        self.repair(self.DUPLICATES[0])
        self.ask("dead-letters", "--again", "all")
        self.wait_until_stopped_at(self.DUPLICATES[1])
        self.use_keys()

    # ---- opening ----

    def finish_with_old_plugin(self):
        self.ask("dead-letters", "--again", "all")

    def finish_with_rebuilt_plugin(self):
        self.ask("machine", "upgrade", self.rebuilt)

    def check_keys(self):
        for (name, key), reply in self.replies.items():
            self.assertEqual(self.deposit(name, key), reply, key)
        for name, key in self.rejections:
            self.assertIn("no such account", self.deposit(name, key, code=EXIT_REFUSED))

    def check_rows(self, *orders):
        for order in orders:
            self.assertTrue(self.listed(order) == accounts.in_order(self.rows, order), f"the rows by {order}")

    def check(self):
        self.rows = copy.deepcopy(self.stored_rows)
        self.wait_until_stopped_at(self.DUPLICATES[1])
        self.check_keys()
        self.check_rows("name", "cents")
        self.assertIn("being built", self.call("List", {"order": "owner"}, code=EXIT_REFUSED))

        self.repair(self.DUPLICATES[1])
        self.finish_index()
        self.wait_for(lambda: not self.backfills())

        for row in (self.rows[accounts.name_of(0)], self.rows[accounts.name_of(self.ROWS - 1)]):
            self.assertIn("another row", self.put([{**row, "name": "twin"}], code=EXIT_REFUSED))
        self.check_keys()
        self.check_rows("name", "cents", "owner")
        self.assertEqual(self.nodes.nodes[0].overview().application.dead_letters, 0)
        self.assertNotIn("differs from its rows", self.nodes.nodes[0].output.read_text())

    def test_tables_open_with_an_unfinished_index_and_with_their_keys(self):
        self.new_cluster(600)
        self.rebuilt = self.build(programs.TODAY, self.folder / "rebuilt", has_owner_index=True)
        kinds = self.store_in_every_way()
        self.stored_rows = self.rows

        for stored in kinds:
            for finish in (self.finish_with_old_plugin, self.finish_with_rebuilt_plugin):
                say(f"{stored.name}: {finish.__name__}")
                self.finish_index = finish
                self.open(stored, self.old_plugin)


class C(StoredTables, Stored):
    def build(self, program, folder, has_owner_index):
        return accounts.build(program, folder, "accounts.c", has_owner_index)


class Cpp(StoredTables, Stored):
    def build(self, program, folder, has_owner_index):
        return accounts.build(program, folder, "accounts.cpp", has_owner_index)


class Rust(StoredTables, Stored):
    def build(self, program, folder, has_owner_index):
        """The project has the crate of the release that builds it."""
        folder.mkdir(parents=True)
        programs.run(program.path, "machine", "new", "accounts", "--rust", directory=folder)
        accounts.copy_source(accounts.SOURCES / "accounts.rs", folder, HAS_OWNER_INDEX=has_owner_index)

        with rust.with_prost() as environment:
            options = {"directory": folder, "env": {**os.environ, **environment}}
            programs.run(program.path, "machine", "build", "Cargo.toml", **options)
            programs.run(*rust.CLIPPY.split(), **options)
        return folder / "accounts.so"


if __name__ == "__main__":
    main()
