# SPDX-License-Identifier: Apache-2.0
"""What an upgrade says before it switches: misread rows, the size of new indexes, duplicates, and deleted indexes."""

import itertools
import json
import os
import pty
import re
import shlex
import subprocess
import time
from pathlib import Path

from harness import conda, process, settings
from harness.case import main, say
from schema_changes import CHANGES, HARMFUL, HARMLESS
from test_machine import MachineCase, build

IMPORTS = {"Any": "any", "Timestamp": "timestamp", "Duration": "duration"}
DESCRIPTOR_BYTES = 16384
SHALLOW_UPDATE_MARK = b"lockstep:shallow-update"  # in a Rust plugin that calls Table::put()


def proto_file(text, syntax="proto3", package="t"):
    body, _, rest = text.partition("|")
    imports = [
        f'import "google/protobuf/{file}.proto";' for name, file in IMPORTS.items() if f"protobuf.{name}" in text
    ]
    return "\n".join([f'syntax = "{syntax}";', f"package {package};", *imports, f"message Row {{ {body} }}", rest])


def overwrite(file, placeholder, content):
    start = file.index(placeholder)
    content = content.ljust(len(placeholder), b"\0")
    return file[:start] + content + file[start + len(content) :]


class Version:
    """A copy of a build of rows.c, with the message Row of this text."""

    numbers = itertools.count()

    def __init__(self, built, text, syntax="proto3", package="t"):
        number = next(self.numbers)
        self.type = f"{package}.Row"
        self.directory = Path(built).parent / f"version-{number}"
        self.directory.mkdir()
        (self.directory / "row.proto").write_text(proto_file(text, syntax, package))
        descriptors = self.protoc("--include_imports", "--descriptor_set_out=/dev/stdout")

        # An unknown field fills the placeholder, and gives each version a hash of its own.
        rest = DESCRIPTOR_BYTES - len(descriptors) - 3
        descriptors += bytes([15 << 3 | 2, rest & 127 | 128, rest >> 7]) + bytes(rest)
        file = overwrite(Path(built).read_bytes(), b"the descriptors' placeholder", descriptors)
        file = overwrite(file, b"the type's placeholder", f"{self.type}\0{number}".encode())

        self.path = str(self.directory / "rows.so")
        Path(self.path).write_bytes(file)

    def protoc(self, *arguments, stdin=b""):
        words = ["protoc", *arguments, "row.proto"]
        return subprocess.run(words, cwd=self.directory, input=stdin, stdout=subprocess.PIPE, check=True).stdout

    def encode(self, row):
        return row if isinstance(row, bytes) else self.protoc(f"--encode={self.type}", stdin=row.encode())


class PlanCase(MachineCase):
    def setUp(self):
        super().setUp()
        self.builds = {}

    def built(self, *flags):
        if flags not in self.builds:
            source = settings.SOURCE / "tests/system/tables/rows.c"
            self.builds[flags] = build(source, f"{self.directory}/build-{len(self.builds)}.so", *flags)
        return self.builds[flags]

    def version(self, *flags, text="string name = 1;"):
        return Version(self.built(*flags), text)

    def start(self, version, **options):
        self.nodes = self.cluster(nodes=1, machine=version.path, **options)
        self.nodes.start_steady()

    def put(self, version, row, name="a"):
        self.lockstep("propose", f"put {name} {version.encode(row).hex()}")

    def upgrade(self, version, *flags, code=0):
        return self.lockstep("machine", "upgrade", version.path, *flags, code=code)


class Changes(PlanCase):
    def switch(self, version, warning):
        if warning is None:
            self.assertNotRegex(self.upgrade(version), "warning|not compared")
            return

        plan = self.upgrade(version, code=5)
        self.assertRegex(plan, rf"warning: the new version would misread 1 row \(row/a\): .*{re.escape(warning)}")
        self.assertIn(warning, self.upgrade(version, "--confirm", "system"))

    def run_changes(self, changes):
        self.start(self.version())
        for change in changes:
            with self.subTest(change.name):
                old = Version(self.built(), change.old, change.syntax)
                new = Version(self.built(), change.new, change.syntax, change.new_package)
                self.lockstep("propose", "clear")
                self.upgrade(old)
                self.put(old, change.row)

                self.switch(new, change.forward)
                if change.later_row is not None:
                    self.put(new, change.later_row)
                self.switch(old, change.back)

    def test_no_harmless_change_asks(self):
        self.run_changes(HARMLESS)

    def test_no_harmful_change_passes_silently(self):
        self.run_changes(HARMFUL)


class AgainstBuf(PlanCase):
    def test_each_difference_from_the_wire_rules_has_a_reason(self):
        rules = '{"version": "v2", "breaking": {"use": ["WIRE"]}}'
        for change in CHANGES:
            with self.subTest(change.name):
                old = Version(self.built(), change.old, change.syntax)
                new = Version(self.built(), change.new, change.syntax, change.new_package)
                words = [conda.program("buf"), "breaking", new.directory, "--against", old.directory, "--config", rules]
                found = subprocess.run(words, capture_output=True, text=True, check=False)

                self.assertIn(found.returncode, (0, 100), found.stderr)
                disagrees = (found.returncode != 0) != (change.forward is not None)
                self.assertEqual(disagrees, change.unlike_buf is not None, found.stdout)


class Rows(PlanCase):
    def test_the_error_has_the_command_that_confirms(self):
        old, new = self.version(), self.version(text="int64 name = 1;")
        self.start(old)
        self.lockstep("propose", "fill 0 9000 9000")

        plan = self.upgrade(new, "--force", code=5)
        self.assertIn("would misread 9,000 rows (such as row/0000000): t.Row.name changes from string to int64", plan)
        words = shlex.split(plan.splitlines()[-1])
        self.assertEqual(words[1:5] + words[-2:], ["machine", "upgrade", new.path, "--force", "--confirm", "system"])

    def test_a_row_needs_no_confirmation_if_convert_has_changed_the_affected_value(self):
        old = self.version()
        copying = self.version('-DCONVERTED="a"', text="int64 name = 1;")
        converting = self.version('-DCONVERTED="a"', r'-DNEW_ROW="\10\5"', text="int64 name = 1;")
        self.start(old)
        self.put(old, 'name: "ada"', "a")
        self.put(old, 'name: "bob"', "b")
        self.assertIn("would misread 1 row (row/b)", self.upgrade(converting, code=5))

        self.put(old, "", "b")
        self.assertIn("would misread 1 row (row/a)", self.upgrade(copying, code=5))
        self.assertIn("make sure that convert() has handled this in 1 row (row/a)", self.upgrade(converting))

    def test_a_table_may_disappear_only_in_a_rollback(self):
        old, renamed = self.version('-DINDEX_NAME="name"'), self.version('-DTABLE="other"', '-DINDEX_NAME="name"')
        self.start(old)
        self.put(old, 'name: "ada"')
        plan = self.upgrade(renamed, code=5)
        self.assertIn("warning: the table row is gone or renamed, so the new version does not see its 1 row", plan)
        self.assertNotIn("deletes data", plan)

        self.upgrade(renamed, "--confirm", "system")
        self.put(renamed, 'name: "bob"')
        self.assertIn("note: the table other is gone or renamed", self.upgrade(old))
        self.assertIn("warning: the table row is gone", self.upgrade(renamed, code=5))

    def test_a_rollback_asks_if_its_updates_would_erase_a_nested_field(self):
        old = self.version(text="Row inner = 1;")
        new = self.version(text="Row inner = 1; string note = 2;")
        with open(old.path, "ab") as file:
            file.write(SHALLOW_UPDATE_MARK)

        self.start(old)
        self.upgrade(new)
        self.put(new, 'note: "kept"', "a")
        self.put(new, 'inner { note: "lost" }', "b")
        self.assertIn("would lose data of 1 row (row/b): t.Row.note is unknown", self.upgrade(old, code=5))

    def test_rows_that_a_rolled_back_version_has_left_are_mentioned(self):
        old = Version(self.built('-DTABLE="other"'), "", package="other")
        first, second = self.version(), self.version(text="bytes name = 1;")
        self.start(old)
        self.upgrade(first)
        self.put(first, 'name: "ada"')
        self.upgrade(old)
        self.assertIn("the table row has 1 row already, whose meaning was not compared", self.upgrade(second))

    def test_a_person_must_confirm_a_new_field_that_inherits_the_values_of_a_deleted_one(self):
        first, without = self.version(text="string password = 1;"), self.version(text="")
        reusing, again = self.version(text="string nickname = 1;"), self.version(text="string password = 1;")
        self.start(first)
        self.put(first, 'password: "secret"')
        self.upgrade(without)

        terminal, other_end = pty.openpty()
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.close, other_end)
        os.write(terminal, b"no\n")
        words = self.command("machine", "upgrade", reusing.path)
        asked = subprocess.run(words, stdin=other_end, stdout=other_end, stderr=subprocess.PIPE, text=True, check=False)
        self.assertEqual(asked.returncode, 5, asked.stderr)
        self.assertIn("warning: the new field t.Row.nickname already has values, as in row/a", asked.stderr)

        # In a rollback, nothing is in doubt. Otherwise the field may return after a revert, so a script continues.
        self.assertNotIn("warning", self.upgrade(first))
        self.upgrade(without)
        self.assertIn("t.Row.password already has values", self.upgrade(again))

        # Neither an earlier rollback nor a convert() that copies the row hides the reuse.
        self.upgrade(without)
        copying = self.version('-DCONVERTED="a"', text="string nickname = 1;")
        self.assertIn("t.Row.nickname already has values", self.upgrade(copying))

    def test_a_field_that_returns_to_its_values_does_not_hide_a_reused_number(self):
        first = self.version(text="string color = 1; string password = 2;")
        self.start(first)
        self.put(first, 'color: "red" password: "secret"')
        self.upgrade(self.version(text=""))

        plan = self.upgrade(self.version(text="string color = 1; string nickname = 2;"))
        self.assertEqual(re.findall(r"the new field (\S+) already has values", plan), ["t.Row.color", "t.Row.nickname"])

    def test_the_rollback_of_a_halted_release_sees_the_rows_that_no_snapshot_has(self):
        old, bad = self.version(text="int64 a = 1;"), Version(self.built(), "sint64 a = 1;", package="bad")
        self.start(old, sections={"runner": {"on_fault": "stop"}})
        self.upgrade(bad)
        self.put(bad, "a: 25")
        process.run(self.command("propose", "crash", "--timeout", "1s"))
        self.wait(lambda: "is halted at command" in self.nodes["n1"].output.read_text())

        for flags in ([], ["--force"]):
            self.assertIn("would misread 1 row (row/a): bad.Row.a", self.upgrade(old, *flags, code=5))

    def test_a_confirmation_covers_only_the_risks_that_were_shown(self):
        old, new = self.version(text="int64 a = 1; int64 b = 2;"), self.version(text="sint64 a = 1; sint64 b = 2;")
        self.start(old)
        self.put(old, "a: 1")

        terminal, other_end = pty.openpty()
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.close, other_end)
        words = self.command("machine", "upgrade", new.path)
        upgrade = self.enterContext(subprocess.Popen(words, stdin=other_end, stdout=subprocess.PIPE, text=True))
        self.addCleanup(upgrade.kill)
        self.assertIn("t.Row.a changes", upgrade.stdout.readline())

        # The known risk gets more rows, and a new one appears.
        self.put(old, "a: 1", "0")
        self.put(old, "b: 1", "b")
        os.write(terminal, b"system\nsystem\n")
        shown = upgrade.stdout.read()

        self.assertEqual(upgrade.wait(), 0)
        self.assertRegex(shown, "(?s)^to continue.*t.Row.b changes[^\n]*\nto continue[^\n]*active from")

    def test_the_plan_says_what_was_not_compared(self):
        text = "google.protobuf.Any a = 1; string %s = 2; | message Reminder { %s cents = 1; }"
        old, new = self.version(text=text % ("mail", "int64")), self.version(text=text % ("phone", "double"))
        self.start(old)
        self.put(old, 'a { type_url: "example.com/other.Thing" }')
        self.lockstep("propose", "timer")

        shown = self.upgrade(new)
        self.assertIn("note: stored values stay under their new names: mail to phone in t.Row", shown)
        self.assertIn("note: other.Thing, as in row/a, was not compared", shown)
        self.assertRegex(shown, "note: the payloads of timers and jobs were not compared.* t.Reminder.cents changes")

    def test_the_kit_lists_the_suspects_and_fails_if_a_row_is_affected(self):
        old = self.version(text="int64 a = 1; int64 b = 2;")
        new = self.version(text="sint64 a = 1; int32 b = 2; string c = 3;")
        lines = Path(self.directory) / "lines"

        def run_kit(row, code):
            lines.write_text(f"put a {old.encode(row).hex()}\n")
            words = [settings.PROGRAM, "machine", "test", new.path, lines, "--from", old.path, "--rounds", "1"]
            done = subprocess.run(words, capture_output=True, text=True, check=False)
            self.assertEqual(done.returncode, code, done.stdout + done.stderr)
            return done.stdout

        listed = "warning: t.Row.a changes from int64 to sint64\nwarning: t.Row.b changes from int64 to int32\n`machine"
        self.assertIn(listed, run_kit("b: 1", code=0))
        self.assertRegex(
            run_kit("a: 25", code=1), r"(?s)FAILED  answers.*would misread 1 row \(row/a\): t.Row.a changes"
        )


class Indexes(PlanCase):
    def usage(self):
        return int(json.loads(self.lockstep("state", "quota", "-o", "json"))["bytes"])

    def test_an_index_that_exceeds_the_quota_needs_confirmation(self):
        plain, indexed = self.version(), self.version('-DINDEX_NAME="name"')
        self.start(plain)
        self.lockstep("state", "quota", "1MiB")
        self.lockstep("propose", "fill 0 8000 8000")
        before = self.usage()

        plan = self.upgrade(indexed, code=5)
        self.assertIn("exceeds its quota of 1.0 MiB, so all commands that add data will be rejected", plan)
        self.assertRegex(self.upgrade(indexed, "--force", code=5), "(?s)exceeds its quota.*row.name takes roughly")
        self.lockstep("propose", "put a")
        self.upgrade(indexed, "--confirm", "system")

        size = re.search(r"note: the new index row.name takes ([\d.]+) KiB, and must be built from 8,000 rows", plan)
        self.assertAlmostEqual(float(size[1]), (self.usage() - before) / 1024, delta=2)

        # Going forward again is no rollback, even after a restart.
        self.assertIn("note: the index row.name is deleted", self.upgrade(plain))
        self.lockstep("member", "snapshot", "n1")
        self.nodes.stop()
        self.nodes.start().settled()
        self.upgrade(indexed, code=5)
        self.lockstep("state", "quota", "2MiB")
        self.assertNotIn("warning", self.upgrade(indexed))

    def test_duplicates_are_counted_before_the_switch(self):
        self.start(self.version())
        self.lockstep("propose", "fill 0 8000 7958")
        self.assertIn(
            "row/0000000 and row/0007958 have the same key in the unique index row.name, and the table has 41 more",
            self.upgrade(self.version('-DINDEX_NAME="name"', "-DUNIQUE=true"), code=5),
        )

    def test_the_plan_names_the_indexes_that_go_and_come_and_a_rollback_does_not_ask(self):
        old, renamed = (self.version(f'-DINDEX_NAME="{name}"', "-DUNIQUE=true") for name in ("name", "name2"))
        self.start(old)
        self.lockstep("propose", "fill 0 8000 8000")

        shown = self.upgrade(renamed)
        self.assertRegex(shown, "warning: the new unique index row.name2 takes .* or add a key to it wait or fail")
        self.assertIn("warning: the unique index row.name is deleted; to roll back, it must be built again", shown)

        self.lockstep("state", "quota", "1500KiB")
        self.assertRegex(self.upgrade(old), "(?s)exceeds its quota.*the new unique index row.name takes")


class LargeTable(PlanCase):
    """Prints how long an upgrade takes with and without a suspect, and with a search for duplicates."""

    ROWS = int(os.environ.get("LOCKSTEP_TABLE_ROWS") or 300_000)
    BATCH = 50_000

    def seconds(self, version, *flags, code=0):
        began = time.monotonic()
        shown = self.upgrade(version, *flags, code=code)
        return time.monotonic() - began, shown

    def test_the_last_row_of_a_large_table_is_found(self):
        self.start(self.version())
        self.lockstep("state", "quota", f"{self.ROWS * 400}B")
        for first in range(0, self.ROWS, self.BATCH):
            self.lockstep("propose", f"fill {first} {min(first + self.BATCH, self.ROWS)} {self.ROWS - 1}")
        self.lockstep("propose", "put z 1005")
        self.lockstep("member", "snapshot", "n1")

        without, _ = self.seconds(self.version(), "--force")
        one, _ = self.seconds(self.version(text="string name = 1; int32 added = 3;"), "--force")
        checked, _ = self.seconds(self.version(text="string name = 1; int32 added = 3;"))
        _, plan = self.seconds(self.version(text="string name = 1; string reused = 2;"), code=5)
        self.assertIn("would misread 1 row (row/z)", plan)

        unique = self.version('-DINDEX_NAME="name"', "-DUNIQUE=true")
        searched, plan = self.seconds(unique, code=5)
        self.assertIn(f"row/0000000 and row/{self.ROWS - 1:07} have the same key", plan)

        say(f"{self.ROWS:,} rows, with --force: {without:.2f} s without a suspect, {one:.2f} s with one")
        say(f"with the check of the rows and no suspect: {checked:.2f} s; to find a duplicate: {searched:.2f} s")


if __name__ == "__main__":
    main()
