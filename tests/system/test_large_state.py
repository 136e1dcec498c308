# SPDX-License-Identifier: Apache-2.0
"""A state in SSTables, on real nodes under load: transfers, small disks, and a state that is larger than memory.

LargerThanMemory needs root. LOCKSTEP_MEMORY_MIB is each node's memory limit (default 768), and LOCKSTEP_MINUTES is how
long the faults continue once the state has four times that size. The disk needs about 50 times the limit."""

import base64
import concurrent.futures
import contextlib
import os
import random
import shutil
import threading
import time

import grpc

from harness import privileges, process, settings
from harness.api import Client
from harness.case import Case, full_length_only, main, say
from harness.cluster import until

MIB = 1 << 20
VALUE_BYTES = 32 << 10
NOISE = base64.b64encode(random.Random(0).randbytes(12 * MIB))
LONG_SECONDS = settings.timeout(1800 if settings.FULL else 60)


def value_of(key, number):
    at = random.Random(b"%s %d" % (key, number)).randrange(len(NOISE) - VALUE_BYTES)
    return b"%d:%s" % (number, NOISE[at : at + VALUE_BYTES])


class Writers:
    """Each thread overwrites its own keys in turn, and repeats every write until it is acknowledged."""

    THREADS = 4

    def __init__(self, cluster, state_bytes):
        self.cluster = cluster
        self.key_count = state_bytes // VALUE_BYTES
        self.acknowledged = {}  # the number of the newest write, by key
        self.unanswered = {}  # likewise, of writes that may or may not have been applied
        self.counts = [0] * self.THREADS
        self.pause_seconds = 0
        self.rejection = None
        self.stops = threading.Event()
        self.threads = [threading.Thread(target=self._write, args=(i,)) for i in range(self.THREADS)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self.stops.set()
        for thread in self.threads:
            thread.join()

        if failure is None:
            self._repeat_unanswered()

    def _repeat_unanswered(self):
        for key, number in self.unanswered.items():
            response = self.cluster.leader().write(b"put %s %s" % (key, value_of(key, number)))
            assert response.code == 0, response.reply
            self.acknowledged[key] = number

    def _write(self, worker):
        keys = [b"key%d" % i for i in range(worker, self.key_count, self.THREADS)]
        choices = random.Random(worker)
        choices.shuffle(keys)

        while not self.stops.wait(0.05):
            with Client(choices.choice(self.cluster.nodes).client_endpoint) as client:
                self._write_until_error(client, worker, keys)

    def _write_until_error(self, client, worker, keys):
        while not self.stops.wait(self.pause_seconds):
            number = self.counts[worker]
            key = keys[number % len(keys)]
            try:
                response = client.propose(b"put %s %s" % (key, value_of(key, number)))
            except grpc.RpcError:
                self.unanswered[key] = number
                return
            if response.code != 0:
                self.rejection = response.reply
                return

            self.unanswered.pop(key, None)
            self.acknowledged[key] = number
            self.counts[worker] += 1

    def is_complete(self):
        return len(self.acknowledged) == self.key_count

    def wait(self, written_bytes):
        """Wait until every thread has written its part of this many more bytes."""
        goals = [count + written_bytes // VALUE_BYTES // self.THREADS for count in self.counts]

        def is_written():
            self.cluster.check_alive()
            assert self.rejection is None, self.rejection
            return all(count >= goal for count, goal in zip(self.counts, goals))

        until(is_written, LONG_SECONDS, self.cluster.tails)


class StateCase(Case):
    def make(self, nodes, memtable_bytes, snapshot_after):
        storage = {"memtable": f"{memtable_bytes}B", "snapshot_after": snapshot_after}
        return self.cluster(nodes=nodes, ring=8 * MIB, sections={"storage": storage})

    def lockstep(self, *words):
        code, out, errors = process.run([settings.PROGRAM, *words], seconds=LONG_SECONDS)
        self.assertEqual(code, 0, out + errors)

    def wait_ready(self, node):
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, LONG_SECONDS, node.tail)

    def expect_writes(self, node, acknowledged):
        """Each key has its acknowledged value, or a later one."""
        self.wait_ready(node)
        self.assertTrue(any(node.data.glob("state/*.sst")))

        def check(key):
            response = node.read(b"get " + key)
            self.assertEqual(response.code, 0, key)

            found = int(response.reply.partition(b":")[0])
            self.assertGreaterEqual(found, acknowledged[key], key)
            self.assertTrue(response.reply == value_of(key, found), key)

        with concurrent.futures.ThreadPoolExecutor(16) as readers:
            list(readers.map(check, sorted(acknowledged)))


class Transfers(StateCase):
    def test_a_member_is_added_under_load_and_killed_while_it_receives_the_state(self):
        cluster = self.make(1, MIB, "1MiB")
        cluster.start().leader()
        late = cluster.newcomer("n2")
        late.environment.update(cluster["n1"].environment)
        self.addCleanup(late.close)
        late.start()
        late.status_now()
        add = ["add", "n2", "--client", late.client_endpoint, "--peer", late.peer_endpoint]

        with Writers(cluster, 12 * MIB) as writers:
            writers.wait(12 * MIB)
            writers.pause_seconds = 0.1

            adding = threading.Thread(target=cluster.change, args=add)
            adding.start()
            until(lambda: any(late.data.glob("state/*.sst")), LONG_SECONDS, late.tail, pause=0.001)
            late.kill()
            late.start()
            adding.join()

            cluster.nodes.append(late)
            writers.wait(MIB // 4)

        cluster.wait_equal()
        cluster.hand_over(late)
        self.expect_writes(late, writers.acknowledged)


class Corruption(StateCase):
    def test_a_leader_with_corrupt_sstables_gives_no_wrong_answer_and_is_repaired(self):  # DK30
        cluster = self.make(3, MIB // 2, "256MiB")
        cluster.machine_may_fail = True
        cluster.start().leader()
        with Writers(cluster, MIB) as writers:
            writers.wait(MIB)

        for damage in (self.overwrite, self.truncate):
            node = cluster.leader()
            until(lambda: node.metrics()["sstables"] > 0, LONG_SECONDS, node.tail)
            transfers = node.metrics()["state_transfers_total"]

            def is_noticed():
                if node.metrics()["state_transfers_total"] > transfers:
                    return True
                self.corrupt(node, damage)
                return not self.reads_all(node, writers.acknowledged)

            # A flush or a compaction that is under way can supersede the corrupt values before they are read.
            until(is_noticed, settings.timeout(60), node.tail)

            until(lambda: node.metrics()["state_transfers_total"] > transfers, LONG_SECONDS, node.tail)
            self.expect_writes(node, writers.acknowledged)
            self.assertEqual(node.metrics()["commands_skipped_total"], 0)

    def reads_all(self, node, acknowledged):
        """Returns whether the node answers for every key. Each answer must be correct."""
        with Client(node.client_endpoint) as client, contextlib.suppress(grpc.RpcError):
            for key, number in acknowledged.items():
                self.assertTrue(client.propose(b"get " + key).reply == value_of(key, number), key)
            return True
        return False

    @staticmethod
    def corrupt(node, damage):
        for path in node.data.glob("state/*.sst"):
            with contextlib.suppress(FileNotFoundError), path.open("r+b") as file:
                damage(file)

    @staticmethod
    def overwrite(file):
        """Change every value, because some of them are obsolete and never read."""
        for offset in range(0, os.fstat(file.fileno()).st_size, VALUE_BYTES // 2):
            os.pwrite(file.fileno(), b"!", offset)

    @staticmethod
    def truncate(file):
        """A read of the mapped file then raises SIGBUS, as after a media error."""
        file.truncate(0)


class SmallDisk(StateCase):
    @full_length_only
    def test_a_state_at_its_quota_can_be_overwritten_and_deleted(self):  # J11
        cluster = self.make(1, 2 * MIB, "256MiB")
        privileges.mount_tmpfs(self, cluster["n1"].data, "size=100m")
        node = cluster.start().leader()
        quota_bytes = int(until(lambda: node.metrics().get("state_quota_bytes"), LONG_SECONDS, node.tail))

        with Writers(cluster, quota_bytes - MIB // 4) as writers:
            writers.wait(settings.by_length(5, 5, 50) * quota_bytes)

        self.expect_writes(node, writers.acknowledged)
        for key in writers.acknowledged:
            self.assertEqual(node.write(b"del " + key).code, 0)

        # The deletions cause a flush and a compaction, which must not find the disk unmounted.
        cluster.stop()


class LargerThanMemory(StateCase):
    def timed(self, what, step, *arguments):
        began = time.monotonic()
        step(*arguments)
        say(f"{what}: {time.monotonic() - began:.1f} s")

    def kill_one(self, cluster, writers, absence_bytes):
        node = self.random.choice(cluster.nodes)
        node.kill()
        writers.wait(absence_bytes)
        node.start()
        self.timed(f"{node.name} restarts with {len(writers.acknowledged)} keys", self.wait_ready, node)

    def replace_one(self, cluster):
        node = self.random.choice(cluster.nodes)
        node.kill()
        shutil.rmtree(node.data)
        cluster.leader()
        node.start()
        node.status_now()

        code, out, errors = cluster.member("replace", node.name, timeout=LONG_SECONDS)
        self.assertEqual(code, 0, out + errors)

    def test_a_state_of_four_times_the_memory_survives_kills_a_replacement_and_a_restore(self):
        limit_bytes = int(os.environ.get("LOCKSTEP_MEMORY_MIB", "768")) * MIB
        wrappers = [self.enterContext(privileges.memory_limit(limit_bytes)) for _ in range(3)]
        cluster = self.make(3, min(64 * MIB, limit_bytes // 12), f"{limit_bytes // 3}B")
        for node, wrapper in zip(cluster.nodes, wrappers):
            node.wrapper = wrapper

        cluster.start().leader()
        endpoints, backup = ",".join(cluster.endpoints()), cluster.directory / "backup"
        self.lockstep("state", "quota", f"{5 * limit_bytes}B", "--to", endpoints)

        with Writers(cluster, 4 * limit_bytes) as writers:
            while not writers.is_complete():
                writers.wait(limit_bytes // 2)
                self.kill_one(cluster, writers, limit_bytes // 4)

            # A member catches up only if it is faster than the load, and here all nodes share one host.
            writers.pause_seconds = 0.02
            self.timed("a member is replaced", self.replace_one, cluster)
            backed_up = dict(writers.acknowledged)
            self.timed("a backup is taken", self.lockstep, "backup", "create", "--from", endpoints, "--to", backup)

            end = time.monotonic() + 60 * float(os.environ.get("LOCKSTEP_MINUTES", "2"))
            while time.monotonic() < end:
                self.kill_one(cluster, writers, self.random.randrange(limit_bytes // 2))

        cluster.wait_equal(LONG_SECONDS)
        for node in cluster.nodes:
            self.timed(f"{node.name} has every write", self.expect_writes, node, writers.acknowledged)

        cluster.stop()
        for node in cluster.nodes:
            shutil.rmtree(node.data)
        self.timed(
            "the backup is restored",
            self.lockstep,
            "backup",
            "restore",
            backup,
            "--config",
            cluster.config,
            "--node",
            "n1",
        )
        cluster["n1"].start(bootstrap=False)
        self.expect_writes(cluster["n1"], backed_up)


if __name__ == "__main__":
    privileges.enter()
    main()
