# SPDX-License-Identifier: Apache-2.0
"""Five nodes with mTLS under load for an hour, with a fault every few seconds.

The load is a stream of increments, so the reply to the n-th increment must be n. Between the increments, writes keep a
state of some megabytes changing. The memtable is small, so most of that state is in SSTables.
"""

import collections
import concurrent.futures
import contextlib
import itertools
import os
import shutil
import subprocess
import threading
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until
from test_bad_disk import bad_disk
from test_fault import set_rules

MINUTES = int(os.environ.get("LOCKSTEP_MINUTES") or settings.by_length(1, 1, 60))
KEYS = 20000
PAGE_KEYS = 1000
BATCH = 50  # pairs of a write and an increment; a batch is sent every 20 ms
SECTIONS = {
    "storage": {"snapshot_after": "8MiB", "memtable": "1MiB"},
    "transport": {"shared_memory": "off"},  # so that the log crosses TLS
}


class Stream:
    """`lockstep propose -`, whose session repeats the commands that a fault has left without an answer."""

    def __init__(self, cluster):
        self.counted = 0
        self._stop = threading.Event()
        self._client = subprocess.Popen(
            [settings.PROGRAM, "propose", "-", "--timeout", "120s", "--to", ",".join(cluster.endpoints())],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=process.clean_environment(cluster.identity.environment()),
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

    def with_others(self, node):
        """Return this node alone, or with enough others to make a minority, a majority or the whole cluster."""
        others = [other for other in self.nodes.nodes if other is not node]
        return [node, *self.random.sample(others, self.random.choice([0, 0, 1, 2, 4]))]

    def slow_disks(self, node):
        with contextlib.ExitStack() as disks:
            for slow in self.with_others(node):
                disks.enter_context(bad_disk(slow, "SLOW"))
            self.hold()

    def slow_links(self, node):
        nodes = self.with_others(node)
        set_rules(nodes, f"delay={self.random.choice([10, 50, 200])}ms")
        self.hold()
        set_rules(nodes, "")

    def lose_disk(self, node):
        node.kill()
        shutil.rmtree(node.data)
        self.hold()
        node.start()
        node.status_now()
        self.nodes.change("replace", node.name)

    def shuffled_faults(self):
        """Each round has every fault once, so that a short run meets them all."""
        faults = [self.kill, self.kill_all, self.restart, self.pause, self.isolate, self.lose_disk]
        faults += [self.slow_disks, self.slow_links]
        while True:
            yield from self.random.sample(faults, len(faults))

    def check_values(self, node):
        """Each key has the value of its last write."""
        numbers = range(self.stream.counted)[-KEYS:]
        expected = sorted(b"key%d %0500d" % (number % KEYS, number) for number in numbers)

        after = b"key"
        for first in range(0, len(expected), PAGE_KEYS):
            page = node.read(b"list key after %s limit %d values" % (after, PAGE_KEYS)).reply.splitlines()[:PAGE_KEYS]
            self.assertTrue(page == expected[first : first + PAGE_KEYS], f"the page after {after}")
            after = page[-1].split()[0]

    def test_each_command_counts_once_and_no_replica_differs(self):
        self.nodes = self.cluster(nodes=5, tls=True, sections=SECTIONS)
        for node in self.nodes.nodes:
            node.program = settings.PROGRAM_WITH_FAULTS
            node.environment.update(settings.faults(f"@{node.data.with_suffix('.faults')}"))
            node.environment.update(LD_PRELOAD=str(settings.BAD_DISK), BAD_DISK_SLOW=f"{node.data}.SLOW")
        set_rules(self.nodes.nodes, "")
        self.nodes.start().settled()
        self.stream = Stream(self.nodes)
        self.addCleanup(self.stream.close)

        faults, end = collections.Counter(), time.monotonic() + 60 * MINUTES
        for fault in itertools.takewhile(lambda _: time.monotonic() < end, self.shuffled_faults()):
            leader = self.nodes.ready()
            fault(leader if self.random.random() < 0.6 else self.random.choice(self.nodes.followers(leader)))
            faults[fault.__name__] += 1
            self.stream.wait_for_replies()
        self.stream.finish()

        self.nodes.wait_equal()
        self.nodes.wait_hashes()
        for node in self.nodes.nodes:
            self.assertEqual(node.read(b"get count").reply, b"%d" % self.stream.counted)
            self.assertTrue(any(node.data.glob("state/*.sst")), f"{node.name} has no SSTables")

            # The cluster would have repaired a diverged replica by now.
            self.assertNotIn(b"state differs", node.output.read_bytes())

        self.check_values(self.nodes.leader())
        say(f"{2 * self.stream.counted} commands in {MINUTES} minutes; {faults.total()} faults: {dict(faults)}")


if __name__ == "__main__":
    main()
