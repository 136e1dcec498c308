# SPDX-License-Identifier: Apache-2.0
"""Tests of the harness: a failing load always ends and reports the cause, and the error for a deposed leader says how
long the host stalled. A fault of a machine is noticed, and so is a difference between two releases."""

import asyncio
import gc
import os
import signal
import socket
import subprocess
import threading
import types
import unittest

from harness import comparison, process, settings
from harness.case import Case, main
from harness.cluster import STEADY_SECONDS, Office
from harness.comparison import Changed, Fixed, Unserved
from harness.load import Load
from harness.waiting import Stillness, until

MANY = 1000  # commands; far more events than the socket between gRPC's poller and asyncio's loop holds


class Broken(Load):
    """A load in which one worker fails while all other workers wait for answers."""

    trouble = AssertionError("a worker's trouble")

    async def _writer(self, worker):
        while self.in_flight < MANY:
            await asyncio.sleep(0.01)
        raise self.trouble


class Cancelled(Broken):
    trouble = asyncio.CancelledError()


class LoadEnds(Case):
    def setUp(self):
        super().setUp()
        listener = socket.create_server(("127.0.0.1", 0), backlog=16)  # clients connect but get no answer
        self.addCleanup(listener.close)
        self.endpoint = "127.0.0.1:%d" % listener.getsockname()[1]

    def meets_trouble(self, kind):
        said, gone = [], threading.Event()

        def use():
            load = kind([self.endpoint], self.seed(), unary=MANY, deadline=settings.timeout(60))
            try:
                with load:
                    load.wait(lambda: False, settings.timeout(20), "never")
            except BaseException as trouble:
                said.append(trouble)
            said[0].__traceback__ = None
            del load
            gc.collect()  # releases gRPC's last channel
            gone.set()

        threading.Thread(target=use, daemon=True).start()
        self.assertTrue(gone.wait(settings.timeout(60)), f"it is given up; said until now: {said}")
        return said[0]

    def test_with_commands_in_flight_after_a_workers_failure(self):
        self.assertIs(self.meets_trouble(Broken), Broken.trouble)

    def test_with_commands_in_flight_after_a_cancellation(self):
        self.assertIsInstance(self.meets_trouble(Cancelled), asyncio.CancelledError)


class Offices(Case):
    def office(self, still):
        """Return an Office and the status of a fake leader in term 1, on a host that stalled for `still` seconds."""
        status = types.SimpleNamespace(role="leader", term=1)
        leader = types.SimpleNamespace(name="n1", status_now=lambda: status, cluster=types.SimpleNamespace(tails=str))
        office = Office(leader)
        office._stillness.end()
        office._stillness = types.SimpleNamespace(end=lambda: still)
        return office, status

    def test_a_leader_that_stays_has_kept_it(self):
        self.office(STEADY_SECONDS)[0].check_kept()

    def test_a_leader_that_was_deposed_is_an_error_that_says_how_long_the_host_was_paused(self):
        for role, term in (("follower", 1), ("leader", 2), ("follower", 2)):
            office, status = self.office(STEADY_SECONDS + 0.5)
            status.role, status.term = role, term
            with self.assertRaisesRegex(AssertionError, rf"was paused for {STEADY_SECONDS}\.5 s"):
                office.check_kept()

    def test_a_process_knows_how_long_it_was_paused(self):
        stillness = Stillness()
        subprocess.run(
            ["sh", "-c", f"kill -STOP {os.getpid()}; sleep 1; kill -CONT {os.getpid()}"], check=True, timeout=60
        )
        self.assertGreater(stillness.end(), 0.8)


class Machines(Case):
    def test_a_fault_that_the_node_survives_fails_the_test(self):
        cluster = self.cluster(nodes=1).start()
        node = cluster.leader()
        node.write(b"put k v")
        os.kill(*process.machines(node.data), signal.SIGKILL)
        until(lambda: "signal 9" in node.tail(), settings.timeout(20), node.tail)
        with self.assertRaisesRegex(AssertionError, "machine kv .* failed"):
            cluster.close()
        cluster.machine_may_fail = True


class Comparisons(unittest.TestCase):
    REJECTED = Unserved("RESOURCE_EXHAUSTED")

    def findings(self, before, now, *intended):
        return "\n".join(comparison.findings({"calls": ["same", before]}, {"calls": ["same", now]}, intended))

    def test_only_equal_answers_pass(self):
        self.assertEqual(self.findings("5", "5"), "")
        self.assertIn("was '5', and is '6'", self.findings("5", "6"))
        self.assertIn("no longer served", self.findings("5", self.REJECTED))
        self.assertIn("nothing was compared", self.findings(self.REJECTED, "5"))
        self.assertIn("neither release", self.findings(self.REJECTED, self.REJECTED))
        self.assertEqual(comparison.findings({}, {}, []), ["the use has recorded no answer"])

    def test_an_intended_difference_must_occur_and_hides_no_other(self):
        fixed, changed = Fixed("0.6.0", "a fix"), Changed("0.6.0", "EXHAUSTED", "a step")

        self.assertEqual(self.findings(self.REJECTED, "5", fixed), "")
        self.assertIn("neither release", self.findings(self.REJECTED, self.REJECTED, fixed))
        self.assertIn("listed, but not seen", self.findings("5", "5", fixed))

        self.assertEqual(self.findings("5", self.REJECTED, changed), "")
        self.assertIn("no longer served", self.findings("5", Unserved("UNAVAILABLE"), changed))
        self.assertIn("listed, but not seen", self.findings("5", "5", changed))

    def test_a_quotation_must_be_newer_than_the_old_release(self):
        changelog = "## Unreleased\n- A new\n  step.\n## 0.6.0 (2027-01-08)\n- An old step.\n"

        self.assertTrue(comparison.changelog_mentions(changelog, Fixed("0.6.0", "A new step.")))
        self.assertFalse(comparison.changelog_mentions(changelog, Fixed("0.6.0", "An old step.")))


if __name__ == "__main__":
    main()
