# SPDX-License-Identifier: Apache-2.0
"""A state in SSTables on a host that is too small or too slow for a command. Cgroups needs root."""

import os

import grpc
from harness import privileges, settings
from harness.api import pb
from harness.case import main
from test_machine import MachineCase, build, metric

MIB = 1 << 20
BAD_SIZE = 1006


class HungryCase(MachineCase):
    def start(self, keys, wrapper=(), window=1024, **runner):
        """Start one node, and give each key a value of 1 MiB. A small window splits a request into several entries."""
        sections = {"runner": runner, "storage": {"memtable": "2MiB", "snapshot_work": "1h"}}
        sections["testing"] = {"window": window}
        self.nodes = self.cluster(nodes=1, machine="./hungry.so", ring=8 * MIB, sections=sections)
        self.nodes.machine_may_fail = True
        self.nodes["n1"].wrapper = wrapper
        build(settings.SOURCE / "tests/system/hungry.c", self.nodes.directory / self.nodes.machine)

        node = self.nodes.start().settled()
        self.lockstep("state", "quota", "1GiB")
        for key in range(keys):
            self.assertEqual(node.write(b"%d" % key).code, 0)
        return node

    def check_runaway_is_skipped(self, node, command="devour"):  # X11
        result = self.json("propose", command, "--timeout", "100s", code=5)
        self.assertEqual(result["outcome"], "skipped")
        self.assertNotIn("call_timeout", result["text"])
        self.assertEqual(node.write(b"0").code, 0)

    def check_large_entry_is_applied(self, node, keys, rounds=1, faults_min=1):
        """One request puts all these keys, so they share a log entry if the window allows it."""
        commands = [pb.ProposeRequest(command=b"%d" % key) for key in range(keys)] * rounds
        request = pb.ProposeStreamRequest(commands=commands)
        (response,) = node.client.lockstep.ProposeStream(iter([request]), timeout=settings.timeout(200))
        self.assertEqual([result.outcome for result in response.results], [pb.OUTCOME_APPLIED] * len(commands))
        self.assertGreaterEqual(metric(node, "machine_faults_total"), faults_min)
        self.assertEqual(metric(node, "commands_skipped_total"), 0)

        applied = node.status_now().last_index
        self.assertEqual(node.write(b"0").code, 0)
        self.assertEqual(node.write(b"1").code, 0)
        self.wait(lambda: metric(node, "snapshot_index") >= applied, 60)
        self.wait(lambda: len(list(node.data.glob("state/*.sst"))) == metric(node, "sstables"), 60)

        node.kill()
        self.assertEqual(int(self.nodes.start().settled().write(b"scan").reply), keys)


class Memory(HungryCase):
    def test_a_large_entry_is_applied_and_a_runaway_command_is_skipped(self):
        node = self.start(2, memory="24MiB")  # even with its reserve, this is below the smallest write limit
        rounds = 6 if settings.FULL else 1  # six need more spills than a manifest has places
        self.check_large_entry_is_applied(node, 56, rounds)
        self.check_runaway_is_skipped(node, "rewrite")

    def test_growing_entries_are_applied_while_flushes_run(self):
        """The split depends on timing. In some runs, memory runs out while the previous entry is being flushed."""
        node = self.start(2, window=1, memory="24MiB")
        self.check_large_entry_is_applied(node, 56, faults_min=0)

    def test_a_command_that_changes_more_than_memory_holds_is_rejected(self):  # MS17
        node = self.start(100, memory="64MiB")

        result = node.write(b"rewrite")
        self.assertEqual(result.code, BAD_SIZE)
        self.assertIn(b"one call may write 32 MiB", result.reply)
        self.assertEqual(node.write(b"0").reply, b"100")
        self.assertEqual(metric(node, "machine_faults_total"), 0)

    def test_malloc_has_a_larger_cache_unless_the_operator_sets_its_size(self):
        node = self.start(0)
        for tunables, blocks in (("", 128), ("glibc.malloc.arena_max=2", 128), ("glibc.malloc.tcache_count=20", 20)):
            if tunables:
                node.terminate()
                node.environment["GLIBC_TUNABLES"] = tunables
                self.nodes.start().settled()

            # A few blocks are larger than requested, and so have another cache.
            self.assertAlmostEqual(int(node.write(b"cache").reply), blocks, delta=blocks // 2)


class Cgroups(HungryCase):
    def test_a_large_entry_and_a_runaway_command_meet_the_oom_killer(self):
        limit = self.enterClassContext(privileges.memory_limit(256 * MIB))
        node = self.start(0, limit)
        self.check_large_entry_is_applied(node, 400)
        self.check_runaway_is_skipped(node)

    def test_the_node_kills_a_runaway_command_where_the_kernel_would_kill_the_node_too(self):
        """The cgroup consists of ordinary files, so only the node enforces its limit."""
        files = f"touch cgroup.procs; echo {256 * MIB} >memory.max; echo 1 >memory.oom.group"
        node = self.start(
            0, privileges.with_mounts(f"mount -t tmpfs none /sys/fs/cgroup && (cd /sys/fs/cgroup; {files})")
        )
        self.check_runaway_is_skipped(node)
        self.assertIn("this node has killed the state machine", node.tail(1000))

    def test_a_cold_scan_outlasts_the_call_timeout(self):
        node = self.start(32, call_timeout="1s")
        self.wait(lambda: metric(node, "memtable_bytes") < 2 * MIB)
        self.assertEqual(node.write(b"scan").reply, b"32")
        node.kill()

        # The replay of the scan now competes with the node's read-ahead.
        self.drop_cache(node)
        node.wrapper = self.enterClassContext(privileges.read_limit(node.data, 2 * MIB))
        node.start()
        self.wait_warning(node, "has spent more than runner.call_timeout in apply()")
        self.wait_warning(node, "mostly waits for the disk")
        self.wait(lambda: node.readyz()[0] == 200, 120)
        self.assertEqual(metric(node, "machine_faults_total"), 0)

    def test_a_cold_query_ends_at_the_call_timeout(self):
        node = self.start(32, call_timeout="1s")
        self.wait(lambda: metric(node, "memtable_bytes") < 2 * MIB)
        node.kill()
        self.drop_cache(node)
        node.wrapper = self.enterClassContext(privileges.read_limit(node.data, 2 * MIB))
        node.start()
        self.wait(lambda: node.readyz()[0] == 200, 120)

        with self.assertRaisesRegex(grpc.RpcError, "did not return within runner.call_timeout"):
            node.client.query(b"scan")
        self.assertEqual(node.write(b"0").reply, b"32")

    @staticmethod
    def drop_cache(node):
        for path in node.data.glob("state/*.sst"):
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


if __name__ == "__main__":
    main()
