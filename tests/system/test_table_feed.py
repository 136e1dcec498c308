# SPDX-License-Identifier: Apache-2.0
"""A table's changes as events, on real nodes. test_tutorial.py follows the guide.

LOCKSTEP_FEED_ROWS   the size of the table in LargeTable (default: 50000; at full length 5000000)
"""

import base64
import json
import os
import subprocess
import time

from harness import process, settings
from harness.case import full_length_only, main, say
from test_replay import ReplayCase

SOURCE = settings.SOURCE / "tests/system/tables/orders.c"


class FeedCase(ReplayCase):
    def version(self, has_feed):
        return self.build(f"orders-{has_feed}", SOURCE, f"--flags=-DINDEX=1 -DFEED={has_feed:d}")

    def watch_words(self, count, *flags):
        return ["watch", ".row/order", "--exact", "--to", self.source, "--count", str(count), "-o", "json", *flags]

    def upgrade(self, has_feed, *flags, code=0):
        return self.lockstep("machine", "upgrade", self.version(has_feed), "--to", self.source, *flags, code=code)


class Feed(FeedCase):
    def test_a_backup_has_every_change_of_a_command_that_is_too_large_for_a_live_watcher(self):
        self.start(self.version(True), sections={"testing": {"events": "1MiB"}})
        self.follow("--every", "100ms")
        self.propose("fill 0 15000", "drop 2 15000", "put 1 77 88")
        self.assertIn("--backup", self.lockstep(*self.watch_words(1, "--from", "1"), code=5))

        words = self.watch_words(15000 + 14998 + 1, "--from", "1", "--backup", self.folder)
        code, out, errors = process.run([settings.PROGRAM, *words], settings.timeout(60))
        self.assertEqual(code, 0, errors)

        copy = {}
        for change in (json.loads(line)["change"] for line in out.splitlines()):
            if change["deleted"]:
                del copy[change["id"]]
            else:
                copy[change["id"]] = base64.b64decode(change["row_base64"]).split()[:2]
        self.assertEqual(copy, {"000000000": [b"0", b"0"], "000000001": [b"77", b"88"]})

    @full_length_only
    def test_a_replay_does_not_hold_the_events_of_many_commands_in_memory(self):
        """Together they exceed the 1 GiB that the kit's buffers take."""
        self.start(self.version(True), sections={"testing": {"events": "1MiB"}})
        end_backup = self.follow("--every", "100ms")
        for _ in range(110):
            self.node.write(b"large 1 10")
        end_backup()

        flags = ("--from", "1", "--count", "1100", "--backup", self.folder, "--to", self.node.client_endpoint)
        self.assertEqual(self.lockstep("watch", ".row/", *flags).count("put 000000001"), 1100)

    def test_the_plan_says_that_a_feed_begins_and_asks_before_a_rollback_stops_it(self):
        self.start(self.version(False))
        self.propose("fill 0 3")
        self.assertIn("a consumer of its feed must first copy its 3 rows", self.upgrade(True))

        self.propose("put 7 1 1", "drop 7 1")
        shown = self.lockstep("watch", ".row/", "--from", "1", "--count", "2", "--to", self.source)
        self.assertRegex(shown, r"\A +\d+\.0  \.row/order  put 000000007\n +\d+\.0  \.row/order  delete 000000007\n\Z")

        self.assertIn("the table order stops emitting its changes", self.upgrade(False, code=5))
        self.upgrade(False, "--confirm", self.nodes.name)


class LargeTable(FeedCase):
    """Also prints how long a consumer takes, and its memory. `./dev bench features` has the cost of a row."""

    ROWS = int(os.environ.get("LOCKSTEP_FEED_ROWS") or (5_000_000 if settings.FULL else 50_000))
    BATCH = 1000

    def fill_seconds(self, rows):
        began = time.monotonic()
        for first in range(0, rows, self.BATCH):
            self.restart_hang_timer()
            self.node.write(b"fill %d %d" % (first, min(self.BATCH, rows - first)))
        return time.monotonic() - began

    def start_consumer(self, rows, *flags):
        words = [settings.PROGRAM, *map(str, self.watch_words(rows, "--from", "1", *flags))]
        consumer = subprocess.Popen(words, stdout=subprocess.DEVNULL, env=process.clean_environment())
        self.addCleanup(consumer.kill)
        return consumer

    def await_consumer(self, consumer):
        """Returns the peak memory of the command or of its replay, in MiB."""
        _, status, usage = os.wait4(consumer.pid, 0)
        consumer.returncode = os.waitstatus_to_exitcode(status)
        self.assertEqual(consumer.returncode, 0)
        return usage.ru_maxrss >> 10

    def test_a_consumer_gets_every_row_live_and_from_the_backup(self):
        rows = self.ROWS
        self.start(self.version(has_feed=True))
        self.lockstep("state", "quota", f"{max(rows * 400, 1 << 26)}B", "--to", self.source)

        self.follow("--every", "100ms")
        began = time.monotonic()
        live = self.start_consumer(rows, "--backup", self.folder)
        feed_seconds = self.fill_seconds(rows)
        self.await_consumer(live)
        live_seconds = time.monotonic() - began

        # After a restart, the node no longer has the events before its snapshot.
        self.lockstep("member", "snapshot", "n1", "--to", self.source)
        self.node.kill()
        self.nodes.start().ready()
        self.restart_hang_timer()
        began = time.monotonic()
        mebibytes = self.await_consumer(self.start_consumer(rows, "--backup", self.folder))
        replay_seconds = time.monotonic() - began

        say(f"{rows:,} rows: written in {feed_seconds:.2f} s, and received live after {live_seconds:.2f} s")
        say(f"  from the backup in {replay_seconds:.2f} s, with at most {mebibytes} MiB of memory in one process")


if __name__ == "__main__":
    main()
