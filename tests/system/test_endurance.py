# SPDX-License-Identifier: Apache-2.0
"""One cluster under load for an hour, with a fault every few seconds.

The load is a stream of increments, so the reply to the n-th increment must be n. Between the increments, writes keep a
state of some megabytes changing.
"""

import collections
import concurrent.futures
import itertools
import os
import shutil
import subprocess
import threading
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until
from test_fault import set_rules

MINUTES = int(os.environ.get("LOCKSTEP_MINUTES") or settings.by_length(1, 1, 60))
KEYS = 20000
BATCH = 50  # pairs of a write and an increment; a batch is sent every 20 ms


class Stream:
    """`lockstep propose -`, whose session repeats the commands that a fault has left without an answer."""

    def __init__(self, cluster):
        self.counted = 0
        self._stop = threading.Event()
        self._client = subprocess.Popen(
            [settings.PROGRAM, "propose", "-", "--timeout", "120s", "--to", ",".join(cluster.endpoints())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=process.clean_environment(),
        )
        threads = concurrent.futures.ThreadPoolExecutor(2)
        self._sent, self._checked = threads.submit(self._send), threads.submit(self._check)

    def _send(self):
        with self._client.stdin as commands:
            for first in itertools.count(0, BATCH):
                if self._stop.wait(0.02):
                    return first
                commands.write(
                    b"".join(b"put key%d %0500d\nincr count 1\n" % (n % KEYS, n) for n in range(first, first + BATCH))
                )
                commands.flush()

    def _check(self):
        for reply in itertools.islice(self._client.stdout, 1, None, 2):
            assert int(reply) == self.counted + 1, f"increment {self.counted + 1} is answered with {reply}"
            self.counted += 1

    def wait_for_replies(self):
        goal = self.counted + 20 * BATCH
        until(lambda: self.counted >= goal or self._checked.done(), settings.timeout(60), f"{goal} increments")
        assert not self._checked.done(), self._checked.exception() or "the stream has ended"

    def finish(self):
        self._stop.set()
        self._checked.result(settings.timeout(120))
        assert (self._client.wait(), self._sent.result()) == (0, self.counted)

    def close(self):
        process.end(self._client)
        self._client.stdout.close()


class Endurance(Case):
    def hold(self):
        """Keep a fault until the other nodes work again, and sometimes until they have compacted their logs."""
        self.stream.wait_for_replies()
        time.sleep(self.random.choice([0, 0, 0.3, 1, 4, 15]))

    def kill(self, node):
        node.kill()
        self.hold()
        node.start()

    def kill_all(self, _):
        for node in self.nodes.nodes:
            node.kill()
        self.nodes.start()

    def restart(self, node):
        self.assertEqual(node.terminate(), 0)
        node.start()

    def pause(self, node):
        node.pause()
        self.hold()
        node.resume()

    def isolate(self, node):
        set_rules([node], self.random.choice(["", "dir=in, ", "dir=out, "]) + "partition")
        self.hold()
        set_rules([node], "")

    def lose_disk(self, node):
        node.kill()
        shutil.rmtree(node.data)
        self.hold()
        node.start()
        node.status_now()
        self.nodes.change("replace", node.name)

    def test_each_command_counts_once_and_no_replica_differs(self):
        self.nodes = self.cluster(sections={"storage": {"snapshot_after": "8MiB"}})
        for node in self.nodes.nodes:
            node.program = settings.PROGRAM_WITH_FAULTS
            node.environment.update(settings.faults(f"@{node.data.with_suffix('.faults')}"))
        set_rules(self.nodes.nodes, "")
        self.nodes.start().settled()
        self.stream = Stream(self.nodes)
        self.addCleanup(self.stream.close)

        faults, end = collections.Counter(), time.monotonic() + 60 * MINUTES
        while time.monotonic() < end:
            fault = self.random.choice(
                [self.kill, self.kill_all, self.restart, self.pause, self.isolate, self.lose_disk]
            )
            leader = self.nodes.ready()
            fault(leader if self.random.random() < 0.6 else self.random.choice(self.nodes.followers(leader)))
            faults[fault.__name__] += 1
            self.stream.wait_for_replies()
        self.stream.finish()
        self.nodes.wait_equal()
        self.nodes.wait_hashes()
        for node in self.nodes.nodes:
            self.assertEqual(node.read(b"get count").reply, b"%d" % self.stream.counted)
            self.assertNotIn(
                b"state differs", node.output.read_bytes()
            )  # the cluster would have repaired the replica by now
        say(f"{2 * self.stream.counted} commands in {MINUTES} minutes; {faults.total()} faults: {dict(faults)}")


if __name__ == "__main__":
    main()
