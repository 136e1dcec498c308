# SPDX-License-Identifier: Apache-2.0
"""Snapshots of a plain state machine in a fork, on a real node and in the kit. The state machine is records.c."""

import contextlib
import mmap
import os
import signal
import subprocess

from harness import process, settings
from harness.case import main
from test_kit import KitCase
from test_machine import MachineCase, build, metric
from test_readers import proc

RECORDS = settings.SOURCE / "tests/system/records.c"


class Forks(MachineCase):
    def plugin(self, version, *flags):
        return build(RECORDS, f"{self.directory}/records-{version}.so", f'-DVERSION_TEXT="{version}"', *flags)

    def start(self, *flags, **runner):
        self.nodes = self.cluster(nodes=1, machine=str(self.plugin(1, *flags)), sections={"runner": runner})
        self.node = self.nodes.start().settled()

    def last_writer(self):
        """Where the state machine has logged that it writes a snapshot."""
        return self.node.tail(1000).rpartition("writing in ")[2].split("\n")[0]

    def snapshot_after(self, command):
        self.node.write(command)
        self.lockstep("member", "snapshot", "n1")
        return self.last_writer()

    def begin_snapshot_after(self, command):
        self.node.write(command)
        return self.background(self.command("member", "snapshot", "n1"), stderr=subprocess.STDOUT)

    def find_fork(self):
        for pid in process.machines(self.node.data):
            with contextlib.suppress(OSError):
                if proc(pid, "comm") == "ls-snapshot\n":
                    return pid
        return None

    def check_costs_one_snapshot(self, request, why, blames_machine=True):
        """The request asks again, and gets a blocking snapshot."""
        out = request.communicate(timeout=settings.timeout(60))[0]
        self.assertEqual((request.returncode, self.last_writer()), (0, "place"), out)
        self.wait_warning(self.node, f"so one snapshot blocks commands: {why}")
        self.assertEqual("machine test" in str(self.node.warnings()), blames_machine)

        self.assertEqual(self.snapshot_after(b"behave"), "a fork")
        self.wait(lambda: not self.node.warnings())
        self.assertEqual(metric(self.node, "machine_faults_total"), 0)

    def test_a_forked_snapshot_survives_a_restart_and_an_upgrade(self):
        self.start()
        self.assertEqual(self.snapshot_after(b"x"), "a fork")
        self.assertIsNone(self.find_fork())

        self.node.kill()
        self.assertEqual(self.nodes.start().settled().write(b"x").reply, b"2")
        self.lockstep("machine", "upgrade", self.plugin(2))
        self.assertEqual(self.node.write(b"x").reply, b"3")

    def test_commands_continue_beside_a_fork_that_the_oom_killer_takes_first(self):
        self.start()
        request = self.begin_snapshot_after(b"hang")
        fork = self.wait(self.find_fork)

        self.assertEqual(self.node.write(b"x").reply, b"2")
        self.assertEqual(proc(fork, "oom_score_adj"), "1000\n")
        os.kill(fork, signal.SIGKILL)
        self.check_costs_one_snapshot(request, "it was killed from outside, with signal 9", blames_machine=False)

    def test_commands_wait_for_the_snapshot_of_a_state_in_shared_memory(self):
        self.start("-DSHARED")
        mapping = f"MAP_SHARED memory: {mmap.PAGESIZE >> 10} KiB of anonymous memory"
        self.wait_warning(self.node, f"every snapshot blocks commands, because the state machine has {mapping}")

        self.assertEqual(self.snapshot_after(b"x"), "place")
        self.assertIn(f"a fork does not freeze {mapping}", self.node.tail(1000))

        self.lockstep("machine", "upgrade", self.plugin(2))
        self.wait(lambda: not self.node.warnings())

    def test_a_crash_costs_one_snapshot(self):
        self.start()
        self.check_costs_one_snapshot(self.begin_snapshot_after(b"crash"), "a snapshot call ended with signal")

    def test_an_error_costs_one_snapshot(self):
        self.start()
        self.check_costs_one_snapshot(self.begin_snapshot_after(b"fail"), "snapshot_write() returned an error")

    def test_a_dry_run_stops_at_a_failed_fork_instead_of_pausing_commands(self):
        self.start()
        self.node.write(b"crash")

        out = self.lockstep("machine", "upgrade", self.plugin(2), code=5)
        self.assertIn("the fork for a snapshot has failed", out)
        self.assertEqual(self.last_writer(), "a fork")
        self.lockstep("machine", "upgrade", self.plugin(2))

    def test_a_silent_fork_ends_itself(self):
        self.start(call_timeout="2s")
        self.check_costs_one_snapshot(self.begin_snapshot_after(b"hang"), "a snapshot call did not return")


class Kit(KitCase):
    def find(self, lines):
        build(RECORDS, self.file("records.so"))
        return self.run_machine_test("records.so - --rounds 2", 1, lines=lines)["failure"]

    def test_a_correct_state_machine_passes(self):
        build(RECORDS, self.file("records.so"))
        self.run_machine_test("records.so - --rounds 2", 0, lines="x\n")

    def test_a_state_in_shared_memory_passes(self):
        build(RECORDS, self.file("records.so"), "-DSHARED")
        self.run_machine_test("records.so - --rounds 2", 0, lines="x\n")

    def test_a_failure_that_happens_only_in_the_fork_is_found(self):
        self.assertIn("the fork for a snapshot has failed", self.find("crash\n")["text"])


if __name__ == "__main__":
    main()
