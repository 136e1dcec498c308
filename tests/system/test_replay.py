# SPDX-License-Identifier: Apache-2.0
"""`lockstep machine replay` on the logs of real nodes. test_guide.py runs its guide, with a million commands."""

import json
import os
import pathlib
import pty
import re
import shutil
import subprocess
import tempfile

from harness import process, settings
from harness.case import full_length_only, main
from test_backups import BackupCase

SOURCE = settings.SOURCE / "tests" / "system" / "debugged.c"
TIME = r"\d{4}-[\d-]+T[\d:.]+Z"


class ReplayCase(BackupCase):
    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        cls.builds = pathlib.Path(tempfile.mkdtemp(prefix="replay-", dir=settings.TEMPORARY))
        cls.addClassCleanup(shutil.rmtree, cls.builds, ignore_errors=True)

    def build(self, name, source, *flags):
        file = self.builds / f"{name}.so"
        if not file.exists():
            self.lockstep("machine", "build", source, "--out", file, *flags)
        return file

    def version(self, number):
        return self.build(f"version-{number}", SOURCE, f'--flags=-O0 -DVERSION="{number}"')

    def start(self, machine=None, **options):
        self.nodes = self.cluster(nodes=1, machine=machine or self.version(1), **options)
        self.node = self.nodes.start().ready()
        self.source = self.node.client_endpoint

    def propose(self, *lines, code=0):
        """Send the lines as a stream, so that they share log entries. Returns their positions."""
        out = self.lockstep(
            "propose", "-", "--to", self.node.client_endpoint, "-o", "json", code=code, stdin="\n".join(lines).encode()
        )
        return [json.loads(line)["position"] for line in out.splitlines() if line.startswith('{"line"')]

    def follow(self, *flags):
        """Begin a continuous backup. Returns a function that ends the backup, and makes its folder the source."""
        self.folder, output = self.nodes.directory / "past", self.nodes.directory / "follow.out"
        follow = process.start(
            [settings.PROGRAM, "backup", "follow", self.folder, "--from", self.source, *flags], output
        )
        self.addCleanup(process.end, follow)
        self.wait(self.bases, output.read_text)

        def end():
            follow.terminate()
            self.assertEqual(follow.wait(settings.timeout(30)), 0, output.read_text())
            self.source = self.folder

        return end

    def bases(self):
        return list(self.folder.glob("*/base-*[0-9]"))

    def replay(self, *flags, code=0, lines=()):
        return self.lockstep("machine", "replay", self.source, *flags, code=code, stdin="\n".join(lines).encode())

    def records(self, kind, *flags, **options):
        out = self.replay(*flags, "-o", "json", **options)
        return [record for record in map(json.loads, re.findall(r"(?m)^\{.*", out)) if record.get("kind") == kind]

    def found(self, kind, *flags):
        (record,) = self.records(kind, *flags, code=1)
        return record["command"]["position"]


class Managed(ReplayCase):
    def test_the_first_command_that_breaks_the_invariant_is_named_even_if_the_next_mends_it(self):
        self.start()
        self.propose("add a 1")
        self.assertIn("the invariant holds", self.replay())
        guilty = self.propose("add a 1", "add bad 1", "add bad -1", "add bad 1")[1]
        self.assertRegex(
            self.replay("--every-command", code=1),
            rf"broken after this command: the key bad is set\n{guilty}  {TIME}  add bad 1\n",
        )
        self.assertEqual(self.found("broken", "--every-command", "--since", guilty + 2), guilty + 2)
        self.assertIn("already broken before --since", self.replay("--since", guilty + 1, code=1))
        self.assertRegex(
            self.replay("--before", guilty - 1, lines=[".step 2"]),
            r"added\n.*add bad 1\n1\n.*\nthe invariant does not hold now: ",
        )

    @full_length_only
    def test_a_crash_of_the_invariant_is_named_and_gdb_stops_there(self):
        self.start()
        guilty = self.propose("add a 1", "add fatal 1")[1]
        out = self.replay("--gdb", code=1, lines=["continue"] * 3)
        self.assertRegex(
            out, rf"invariant\(\) ended with signal 6(.*\n)*{guilty}  (.*\n)*.*none before that command(.*\n)*.*SIGABRT"
        )

    @full_length_only
    def test_a_slow_invariant_is_checked_at_intervals_and_the_command_is_found_exactly(self):
        self.start()
        guilty = self.propose("add slow 1", *["add a 1"] * 1776, "add bad 1", *["add a 1"] * 500)[1777]
        out = self.replay(code=1)
        self.assertIn("--every-command", out)
        self.assertRegex(out, rf"\n{guilty}  {TIME}  add bad 1\n")

    def test_a_key_shows_whole_values_and_the_tick_of_a_timer(self):
        self.start()
        positions = self.propose("add k 5", "add other 1", "add k 0", "fill k 100000", "delete k 0", "later k 7")
        self.wait(lambda: self.lockstep("query", "k", "--to", self.source) == "7\n", "the timer fires")
        changes = self.records("change", "--key", "k")
        self.assertEqual(
            [(None if c["absent_before"] else c["before"], None if c["absent_after"] else c["after"]) for c in changes],
            [(None, "5"), ("5", "end".rjust(100000)), ("end".rjust(100000), None), (None, "7")],
        )
        self.assertEqual([c["command"]["position"] for c in changes[:3]], [positions[0], *positions[3:5]])
        self.assertRegex(
            self.replay("--key", r"\x6b"), rf"  {TIME}  \(tick\)\n  before  \(absent\)\n  after   7\n4 changes\n"
        )
        self.assertIn("\n1 change\n", self.replay("--key", "k", "--before", positions[3]))

    def test_a_query_finds_the_command_that_makes_its_right_answer_wrong(self):
        self.start()
        positions = self.propose("add k 1", "add k 1", "add other 1", "add k 1", "add k -1", "add k 5")
        self.assertEqual(self.found("wrong", "--query", "k", "--expect", "2"), positions[3])
        self.assertIn("never right", self.replay("--query", "k", "--expect", "9", code=1))
        self.assertIn("no command makes the right answer wrong", self.replay("--query", "? k", "--expect", "7"))
        self.assertIn("query() ended with signal 6", self.replay("--query", "crash", code=1))
        self.assertIn("  last    0\n", self.replay("--query", "pry"))

    def test_the_prompt_moves_within_an_entry_and_undoes_the_users_commands(self):
        self.start()
        first, second, third, last = self.propose("add k 1", "add k 10", "index k 0", "add k 100")
        index = self.records("command", "--before", third, lines=[".log 1"])[0]["command"]["index"]
        out = self.replay(
            "--before",
            second,
            lines=[
                "? k",
                "= 1",
                ".step 2",
                "? k",
                "= 11",
                "add k 1000",
                "= 1011",
                "+ 1h",
                "? .list",
                "= k 1011",
                ".step",
                "? k",
                "= 111",
                ".back 3",
                "? k",
                "= 1",
                "later k 3",
                "+ 1s",
                "? k",
                "= 3",
                f".goto {first}",
                "? k",
                "= 0",
                ".goto end",
                "add k 1",
                "= 112",
            ],
        )
        self.assertIn("9 of 9 expectations held", out)
        self.assertRegex(out, rf"{second}  {TIME}  add k 10\n11\n  \* k  added\n{third}  {TIME}  index k 0\n{index}\n")
        self.assertIn(f"has left the log before command {last}", out)
        out = self.replay("--before", second, code=1, lines=["add k 2", "crash k 0", "? crash", "? k", "= 3"])
        self.assertIn("1 of 1 expectations held", out)
        time = re.search(rf"{second}  ({TIME})", out)[1]
        self.assertLessEqual(self.records("position", "--before", time)[0]["position"], second)
        self.assertIn("stopped at the end", self.replay("--before", "2200-01-01T00:00:00Z"))

    def test_upgrades_and_skips_are_replayed_and_a_skipped_command_can_be_applied(self):
        self.start()
        end_backup = self.follow()
        self.propose("add k 1")
        self.propose("crash k 0", code=5)
        (before,) = self.propose("add k 1")
        self.lockstep("machine", "upgrade", self.version(2), "--to", self.source, "--confirm", self.nodes.name)
        (after,) = self.propose("add k 1")
        end_backup()
        crash = int(re.search(rf"(\d+)  {TIME}  crash k 0", self.replay("--before", 1, lines=[".log 100"]))[1])
        self.assertEqual([change["after"] for change in self.records("change", "--key", "k")], ["1", "2", "4"])
        self.assertRegex(self.replay("--before", before, lines=[".step 20"]), r"add k 1\n2\n(.*\n)*.*add k 1\n4\n")

        out = self.replay(
            "--before",
            crash,
            code=1,
            lines=[".step", ".back", ".unskip", "? k", "= 1", ".step", ".goto end", "? k", "= 4"],
        )
        self.assertRegex(
            out,
            r"which was skipped because (.*\n)*not applied(.*\n"
            r")*the state machine fails in this command: apply\(\) ended .*\n +debugged_apply at ",
        )
        self.assertIn("2 of 2 expectations held", out)
        self.assertRegex(
            self.replay("--before", crash, "--gdb", code=1, lines=["continue"]), r"debugged_apply (.*\n)*.*SIGABRT"
        )

        self.assertEqual(self.found("different", "--machine", self.version(1)), after)
        self.assertEqual(len(self.records("same", "--machine", self.version(2))), 1)
        out = self.replay("--machine", self.version(2), "--before", crash, lines=[".unskip", "? k", "= 2"])
        self.assertRegex(out, r"takes the place of version 1(.*\n)*.*add k 1\n  ran     1\n(.*\n)*  now     2\n")

    def test_a_new_build_is_compared_with_all_commands_of_a_running_cluster(self):
        self.start()
        positions = self.propose(*["add k 1", "add other 0"] * 12)[::2]
        second = ("--machine", self.version(2))

        self.assertIn("12 answered differently; --since", self.replay(*second, code=1))
        shown = [record["command"]["position"] for record in self.records("different", *second, code=1)]
        self.assertEqual(shown, positions[:10])
        (total,) = self.records("differences", *second, "--since", positions[10], code=1)
        self.assertEqual(total["count"], 2)
        self.assertEqual(self.lockstep("query", "k", "--to", self.source), "12\n")

    def test_a_crash_of_a_new_build_is_found_after_a_difference(self):
        self.start(self.version(2))
        different, crash = self.propose("add k 1", "crash k 0")

        self.assertEqual(self.found("different", "--machine", self.version(1)), different)
        self.assertEqual(self.found("fails", "--machine", self.version(1)), crash)

    @full_length_only
    def test_gdb_stops_in_the_handler_of_a_timer_with_its_arguments(self):
        self.start()
        self.propose("later bad 12")
        self.wait(lambda: self.lockstep("query", "bad", "--to", self.source) == "12\n", "the timer fires")
        out = self.replay("--gdb", code=1, lines=["print bytes.count"])
        self.assertRegex(out, r"\(tick\)\n(.*\n)*Breakpoint \d+, debugged_on_timer (.*\n)*.*\$1 = 2\n")
        self.assertRegex(self.replay("--machine", self.version(2), code=1), rf"\(tick\)\n  ran     tick at {TIME}\n")


class Sources(ReplayCase):
    @full_length_only
    def test_a_folder_reaches_back_to_its_oldest_snapshot_and_a_cluster_only_to_its_newest(self):
        self.start(sections={"storage": {"snapshot_after": "16KiB"}})
        end_backup, folder = self.follow("--every", "100ms", "--base-every", "1s"), self.nodes.directory / "past"
        guilty, count = self.propose("add bad 1")[0], 0
        while len(self.bases()) < 2:
            self.propose(*["add k 1"] * 100)
            count, index = count + 100, self.node.status_now().applied_index
            self.wait(
                lambda: any(int(log.name.split("-")[2]) >= index for log in folder.glob("*/log-*[0-9]")),
                "the log is copied",
            )
        last = self.propose("add k 1")[0]
        self.assertRegex(self.replay("--before", guilty, code=5), r"before the snapshot.*\n.*backup follow")
        self.assertIn("already broken in the snapshot", self.replay(code=1))

        end_backup()
        self.assertEqual(self.found("broken"), guilty)
        self.assertIn(
            "2 of 2", self.replay("--before", last, lines=["? k", f"= {count}", f".goto {guilty}", "? k", "= 0"])
        )
        self.assertNotIn("gap", self.replay("--key", "bad"))
        self.assertIn("has no shard 2", self.replay("--shard", 2, code=2))
        (folder / "points").mkdir()
        self.assertIn("--shard N", self.replay(code=2))
        self.assertEqual(self.found("broken", "--shard", 1), guilty)

        log = min(folder.glob("*/log-*"))
        log.write_bytes(log.read_bytes()[:-1])
        self.assertIn(log.name, self.replay("--shard", 1, code=7))
        log.unlink()
        self.assertRegex(self.replay("--shard", 1, code=1), r"beyond a gap(.*\n)*.*already broken in the snapshot")

    def test_the_commands_before_a_corrupt_file_can_be_replayed(self):
        self.start()
        end_backup, positions = self.follow("--every", "100ms"), []
        for _ in range(3):
            positions += self.propose("add k 1")
            index = self.node.status_now().applied_index
            self.wait(
                lambda: any(int(log.name.split("-")[2]) >= index for log in self.folder.glob("*/log-*[0-9]")),
                "the log is copied",
            )
            if len(positions) == 1:
                intact = set(self.folder.glob("*/log-*[0-9]"))
        end_backup()
        later = sorted(set(self.folder.glob("*/log-*[0-9]")) - intact)
        for corrupt in (lambda: later[-1].write_bytes(b"cut"), lambda: later[0].write_bytes(b"cut"), later[0].unlink):
            corrupt()
            self.assertRegex(
                self.replay("--before", positions[0] + 1, lines=["? k", "= 1"]), r"corrupt or missing(.*\n)*1 of 1"
            )
            self.assertRegex(self.replay(), r"corrupt or missing(.*\n)*.*the invariant holds")

    def test_a_cluster_needs_the_permission_and_does_not_count_the_replay_as_a_backup(self):
        self.start("kv", tls=True)
        keeper, writer = self.nodes.grant("keeper", ["backup"]), self.nodes.grant("writer", ["write", "monitor"])
        self.wait(
            lambda: process.run([settings.PROGRAM, "propose", "put k v", "--to", self.source, *writer.flags()])[0] == 0,
            "a write",
        )
        self.assertIn("LOCKSTEP_KEY", self.replay(*keeper.flags(), code=2))
        self.environment = dict(
            zip(["LOCKSTEP_CA", "LOCKSTEP_CERTIFICATE", "LOCKSTEP_KEY"], map(str, writer.flags()[1::2]))
        )
        self.assertIn('"backup"', self.replay(code=5))
        self.environment = dict(zip(self.environment, map(str, keeper.flags()[1::2])))
        self.assertRegex(self.replay("--key", "k"), rf"{TIME}  @writer put k v\n")
        self.assertIn("No backup is known.", self.lockstep("status", "--to", self.source, *writer.flags()))

    def test_a_file_is_replayed_with_progress_and_mistakes_are_explained(self):
        self.start("kv")
        self.propose("put k v")
        self.source = self.nodes.directory / "file"
        self.lockstep("backup", "create", "--from", self.node.client_endpoint, "--to", self.source)
        self.nodes.stop()
        ours, theirs = pty.openpty()
        out = subprocess.run(
            [settings.PROGRAM, "machine", "replay", self.source],
            stdout=subprocess.PIPE,
            stderr=theirs,
            text=True,
            env=process.clean_environment(),
            timeout=settings.timeout(60),
            check=True,
        ).stdout
        self.assertRegex(out, rf"commands 1 to \d+, from {TIME} to {TIME}\n.* the state machine states no invariant\n")
        self.assertRegex(os.read(ours, 65536).decode(), r"\[\.+\] +0%")
        os.close(ours)
        os.close(theirs)
        for flags, code, text in [
            (["--before", "soon"], 2, "neither a position nor a time"),
            (["--before", 1000], 5, "the last command is"),
            (["--expect", 1], 2, "give --query"),
            (["--key", "\\"], 2, "the escapes are"),
            (["--before", 1, "--gdb"], 2, "no command for the state machine"),
            (["--machine", "counter"], 2, "the log is that of kv"),
        ]:
            self.assertIn(text, self.replay(*flags, code=code))
        whole = self.source.read_bytes()
        for at in self.random.sample(range(len(whole)), 3):
            self.source.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
            self.replay(code=7)


class Services(ReplayCase):
    @full_length_only
    def test_a_method_of_a_service_is_asked_and_shown_in_json(self):
        bank = shutil.copytree(settings.SOURCE / "examples/service", self.builds / "service")
        self.assertEqual(
            process.run(["make", "-C", bank], environment={"PATH": f"{settings.BUILD}:{os.environ['PATH']}"})[0], 0
        )
        self.start(bank / "bank.so")
        for cents in 5, 7, 9:
            self.assertEqual(
                process.run(
                    [
                        "curl",
                        "-f",
                        "--noproxy",
                        "*",
                        "--json",
                        json.dumps({"name": "ann", "cents": cents}),
                        f"{self.source}/bank.v1.Bank/Deposit",
                    ]
                )[0],
                0,
            )
        query = ("--query", 'Balance {"name":"ann"}', "--expect")
        self.assertRegex(
            self.replay(*query, '{"cents": 12, ...}', code=1), r'Deposit \{"name":"ann","cents":"9"\}\n  before  .*"12"'
        )
        self.assertIn("--expect", self.replay(*query, '{"euros": 12}', code=2))
        self.assertIn("is a command", self.replay("--query", "Deposit {}", code=2))


if __name__ == "__main__":
    main()
