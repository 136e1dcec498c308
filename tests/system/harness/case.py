# SPDX-License-Identifier: Apache-2.0
"""The base of the system tests: cleans up directories and processes, prints the seed, and shows logs on failure."""

import faulthandler
import os
import random
import shutil
import signal
import sys
import tempfile
import unittest

from harness import settings
from harness.cluster import Cluster
from harness.history import judge
from harness.load import Load


def say(text):
    print(text, flush=True)


def full_length_only(test):
    """Decorate an expensive test method that only `./dev test long soak` runs. At other lengths, unittest does not see
    the method, so it is not reported as skipped."""
    return test if settings.FULL else None


class Case(unittest.TestCase):
    @staticmethod
    def restart_hang_timer():
        """If the test hangs from now on, print the stack of every thread and exit."""
        if not settings.FULL:
            faulthandler.dump_traceback_later(settings.HANG_SECONDS, exit=True)

    def run(self, result=None):
        self.restart_hang_timer()
        self._result = result if result is not None else self.defaultTestResult()
        self._troubles = len(self._result.failures) + len(self._result.errors)
        try:
            return super().run(self._result)
        finally:
            faulthandler.cancel_dump_traceback_later()

    def failed(self):
        return len(self._result.failures) + len(self._result.errors) > self._troubles

    def setUp(self):
        say(f"seed {settings.SEED}: LOCKSTEP_SEED={settings.SEED} replays the choices of {self.id()}")
        self.random = random.Random(f"{settings.SEED} {self.id()}")
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        self.directory = tempfile.mkdtemp(prefix=f"{self._testMethodName[:40]}-", dir=settings.TEMPORARY)
        self.addCleanup(shutil.rmtree, self.directory, ignore_errors=True)

    def cluster(self, **options):
        """Return a cluster that is not yet started. The processes end with this test."""
        cluster = Cluster(options.pop("directory", self.directory), **options)
        self.addCleanup(self._close, cluster)
        return cluster

    def _close(self, cluster):
        if self.failed():
            say(cluster.tails())
        cluster.close()

    def load(self, cluster, **options):
        options.setdefault("identity", cluster.identity)
        return Load(cluster.endpoints(), self.seed(), **options)

    def seed(self):
        return self.random.getrandbits(32)

    def judge(self, cluster, load):
        """After the load has stopped: let the nodes become equal, stop them, and check their logs against the load."""
        statuses = cluster.wait_equal()
        cluster.wait_hashes()
        cluster.stop()
        logs = {node.name: node.dump() for node in cluster.nodes}
        applied = min(s.applied_index for s in statuses.values())
        say("history: " + judge(load.commands, load.reads, logs, applied))


class SharedCase(Case):
    """All tests of the class share a cluster of three with a steady leader.

    Every node is ready and knows the leader when a test starts. No test may leave a node down.
    """

    shared = None

    def setUp(self):
        super().setUp()
        kind = type(self)
        if kind.shared is None:
            directory = tempfile.mkdtemp(prefix=f"{kind.__name__}-", dir=settings.TEMPORARY)
            kind.addClassCleanup(shutil.rmtree, directory, ignore_errors=True)
            kind.shared = Cluster(directory)
            kind.addClassCleanup(kind.shared.close)
            kind.shared.start_steady()
        self.nodes = kind.shared
        self.leader = self.nodes.ready()
        self.follower = self.nodes.followers(self.leader)[0]
        self.addCleanup(lambda: say(self.nodes.tails()) if self.failed() else None)


def main():
    """Run the tests and exit without waiting for library threads. On meson's SIGTERM, print the stacks. If a test was
    skipped and none has failed, the exit code is 77, which meson reports as a skip."""
    faulthandler.register(signal.SIGTERM, all_threads=True, chain=True)
    result = unittest.main(verbosity=2, exit=False).result
    for test, reason in result.skipped:
        say(f"skipped: {test.id().removeprefix('__main__.')}: {reason}")
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(1 if not result.wasSuccessful() else 77 if result.skipped else 0)
