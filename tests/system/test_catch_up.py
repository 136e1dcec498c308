# SPDX-License-Identifier: Apache-2.0
"""`lockstep watch --backup`, and commands with more events than a node keeps.

LOCKSTEP_MISSED_COMMANDS sets how many commands the stopped watcher misses. The default at full length is a million.
"""

import json
import os
import re
import signal
import subprocess

from harness import process, settings
from harness.case import full_length_only, main
from test_replay import ReplayCase

SOURCE = settings.SOURCE / "tests" / "system" / "trades.c"
MISSED_COMMANDS = int(os.environ.get("LOCKSTEP_MISSED_COMMANDS", 1_000_000 if settings.FULL else 5000))
OUTAGE_SECONDS = 12
SWEEP = 50_000  # events; more than the history of these tests and a topic's copies hold


class CatchUp(ReplayCase):
    def version(self, number):
        return self.build(f"trades-{number}", SOURCE, f'--flags=-DVERSION_TEXT="{number}"')

    def begin(self):
        """The watcher gets a copy of the backup, so that the test decides when that grows."""
        self.start(sections={"testing": {"events": "1MiB"}})
        self.follow("--every", "100ms", "--base-every", "1s")
        self.copy, self.trades = self.nodes.directory / "copy", 0
        self.publish()

    def trade(self, count, commands=1):
        self.lockstep("propose", "-", "--to", self.source, stdin=f"{count}\n".encode() * commands)
        self.trades += count * commands

    def upgrade(self, number):
        self.lockstep("machine", "upgrade", self.version(number), "--to", self.source, "--confirm", self.nodes.name)

    def logs(self):
        """The log files that are complete, with their last entries."""
        files = [log for log in self.folder.glob("*/log-*") if not log.suffix]
        return {log: int(log.name.split("-")[2]) for log in sorted(files)}

    def bases(self):
        return [base for base in self.folder.glob("*/base-*") if not base.suffix]

    def await_log(self):
        index = self.node.status_now().applied_index
        self.wait(lambda: max(self.logs().values(), default=0) >= index, "the log is copied")

    def backup_files(self):
        self.await_log()
        return [*self.folder.glob("*/plugins/*.so"), *self.logs(), *self.bases()]

    def publish(self, files=None):
        for file in files or self.backup_files():
            copy = self.copy / file.relative_to(self.folder)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if not copy.exists():
                os.link(file, copy)

    def take_base(self):
        self.await_log()
        index = self.node.status_now().applied_index
        self.lockstep("member", "snapshot", "n1", "--to", self.source)
        self.wait(lambda: any(int(base.name.split("-")[1]) >= index for base in self.bases()), "a new base")

    def start_watcher(self, *flags):
        self.output = self.nodes.directory / "watch.out"
        words = ["watch", "trade", "--exact", "--to", self.source, "--backup", self.copy, *flags]
        script = 'exec "$@" 2>"$0"'  # the notes would interrupt the lines of the events
        self.notes = self.nodes.directory / "watch.err"
        self.watcher = process.start(["sh", "-c", script, self.notes, settings.PROGRAM, *words], self.output)
        self.addCleanup(process.end, self.watcher)

    def await_trade(self, number):
        def has_arrived():
            self.assertIsNone(self.watcher.poll(), self.notes.exists() and self.notes.read_text())
            with self.output.open("rb") as file:
                file.seek(max(self.output.stat().st_size - 100, 0))
                return file.read().endswith(b"%064d\n" % number)

        self.wait(has_arrived, f"trade {number}")

    def await_live(self, count):
        self.wait(lambda: self.notes.read_text().count("caught up") == count, self.notes.read_text)

    def watch(self, *flags, code=0):
        return self.lockstep("watch", "trade", "--to", self.source, *flags, code=code)

    def test_a_stopped_watcher_catches_up_and_continues_live_with_each_event_once(self):  # W1
        self.begin()
        self.trade(1)
        self.start_watcher("--from", 1)
        self.await_trade(1)

        # The watcher misses an upgrade, a skipped command and a new base, too.
        self.watcher.send_signal(signal.SIGSTOP)
        self.trade(SWEEP)
        self.trade(1, commands=MISSED_COMMANDS // 2)
        self.upgrade(2)
        self.trade(1, commands=MISSED_COMMANDS // 2)
        self.propose("crash", code=5)
        self.take_base()
        self.trade(1)

        # Each sweep keeps the watcher behind, while the backup gains plain commands, an upgrade, and a base.
        for change in (lambda: None, lambda: self.upgrade(1), self.take_base, lambda: None):
            files, published = self.backup_files(), self.trades
            change()
            self.trade(SWEEP)
            self.publish(files)
            self.watcher.send_signal(signal.SIGCONT)
            self.await_trade(published)

        self.publish()
        self.await_live(1)
        self.trade(2, commands=10)
        self.await_trade(self.trades)

        # A running watcher gets a command that is too large in the same way.
        self.trade(SWEEP)
        self.publish()
        self.await_live(2)
        self.trade(1)
        self.await_trade(self.trades)

        self.watcher.terminate()
        self.assertEqual(self.watcher.wait(settings.timeout(30)), 0)
        with self.output.open() as lines:
            wrong = [line for number, line in enumerate(lines, 1) if int(line.split()[2]) != number]
        self.assertEqual(wrong[:3], [])

    def test_a_watcher_that_is_catching_up_waits_through_an_outage(self):
        self.begin()
        self.trade(1)
        early = self.backup_files()
        self.trade(SWEEP)
        late = self.backup_files()
        self.publish(early)
        self.start_watcher("--from", 1)
        self.await_trade(1)

        # The outage is longer than the time for which a new watch tries to reach a member.
        self.node.kill()
        with self.assertRaises(subprocess.TimeoutExpired, msg=self.notes.read_text()):
            self.watcher.wait(OUTAGE_SECONDS)

        self.publish(late)
        self.nodes.start().ready()
        self.trade(1)
        self.publish()
        self.await_trade(self.trades)

    def test_a_replay_prints_what_the_live_watch_has_printed_from_any_event_on(self):
        self.begin()
        self.trade(3, commands=2)
        flags = ("-o", "json", "--count", 8)
        live = self.watch("--from", 1, *flags).splitlines()
        self.trade(SWEEP)
        self.publish()

        third = json.loads(live[2])
        bookmark = ("--from", f"{third['position']}.{third['number']}", "--cluster-id", third["cluster_id"])
        self.assertRegex(self.watch(*bookmark, code=5), r"watch --backup DIR.*change-feed\.md")
        replayed = self.watch(*bookmark, "-o", "json", "--count", 6, "--backup", self.copy).splitlines()
        self.assertEqual(replayed[:6], live[2:])
        self.assertIn("catching up from", replayed[6])
        self.wait(lambda: self.node.has_problem("events_too_large"), "the status names the large command")

    def test_a_watcher_without_events_gets_bookmarks_that_outlast_its_last_event(self):
        self.begin()
        self.trade(1)
        self.start_watcher("--from", 1, "--bookmarks", "-o", "json")
        self.propose("0", "0")
        self.take_base()
        position = self.node.status_now().applied_position

        def lines():
            return [json.loads(line) for line in self.output.read_text().splitlines(True) if line.endswith("\n")]

        self.wait(lambda: any(line["position"] > position for line in lines()), self.output.read_text)
        process.end(self.watcher)
        last = lines()[-1]
        self.assertEqual([line["name"] for line in lines() if "bookmark" not in line], ["trade"])
        self.assertEqual(last.keys(), {"position", "number", "cluster_id", "bookmark"})

        # The backup expires up to the new base, and the node forgets its events.
        self.trade(SWEEP)
        self.publish()
        min(self.copy.glob("*/base-*")).unlink()
        flags = ("--exact", "--cluster-id", last["cluster_id"], "--backup", self.copy, "-o", "json", "--count", 1)
        self.assertIn("is before the backup", self.watch("--from", "1.1", *flags, code=5))

        # No bookmark may pass the events that --count leaves out, and none appears without the flag.
        self.assertEqual(last["number"], -1)
        for more, number in ((("--bookmarks",), -1), ((), 0)):
            start = ("--from", f"{last['position']}.{number}")
            printed = re.findall(r"(?m)^\{.*", self.watch(*start, *flags, *more))
            event = json.loads(printed[-1])
            self.assertEqual((event["name"], int(event["data"])), ("trade", 2))
        self.assertEqual(len(printed), 1)
        self.assertIn("add -o json", self.watch("--bookmarks", code=2))

    def test_events_that_the_backup_cannot_reproduce_are_an_error(self):
        self.begin()
        flags = ("--from", 1, "--backup", self.copy)
        self.trade(1)
        self.await_log()
        self.propose("diverge")
        self.await_log()
        lost = max(self.logs())
        self.trade(SWEEP)
        self.take_base()
        self.publish()

        out = self.watch(*flags, code=7)
        self.assertRegex(out, r"cannot be reproduced(.*\n)*.*use --from \d+")
        self.assertNotIn("trade", out)

        (self.copy / lost.relative_to(self.folder)).unlink()
        self.assertRegex(self.watch(*flags, code=5), r"trade  0+1\n(.*\n)*.*has a gap after position")

        min(self.copy.glob("*/base-*")).unlink()
        self.assertIn("is before the backup", self.watch(*flags, code=5))

        (incarnation,) = self.copy.iterdir()
        incarnation.rename(self.copy / ("1" * 16))
        self.assertIn("is the backup of cluster 1111", self.watch(*flags, code=5))
        self.assertIn("not a readable continuous backup", self.watch("--backup", self.nodes.directory, code=2))

    def test_the_kit_warns_of_a_command_with_more_events_than_a_node_keeps(self):
        script = self.builds / "sweep.txt"
        for count, is_too_large in ((SWEEP, False), (350_000, True)):
            script.write_text(f"{count}\n")
            out = self.lockstep("machine", "run", self.version(1), script)
            self.assertEqual("half of limits.ring" in out, is_too_large)

    @full_length_only
    def test_a_randomized_test_warns_of_such_a_command_too(self):
        script = self.builds / "sweep.txt"
        script.write_text("350000\n")
        out = self.lockstep("machine", "test", self.version(1), script, "--rounds", 1, "--length", 1)
        self.assertIn("warning: the events of one command", out)


if __name__ == "__main__":
    main()
