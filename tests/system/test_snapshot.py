# SPDX-License-Identifier: Apache-2.0
"""A node that needs compacted entries catches up by an install, even if that node or the leader is killed repeatedly
during the install."""

import contextlib
import random
import shutil
import time

from harness import process, settings
from harness.case import Case, main, say
from harness.cluster import until

KEYS = settings.by_length(2000, 2000, 40000)
VALUE = b"v" * 1000
ROUNDS = settings.by_length(2, 2, 40)


class Snapshots(Case):
    def make(self):
        cluster = self.cluster(nodes=3, sections={"storage": {"snapshot_after": "512KiB"}})
        cluster.start().settled()
        return cluster

    def put(self, cluster, first, count, seconds=120):
        """Stream `put keyN ...` until all are applied, exactly once (a session)."""
        lines = b"".join(b"put key%d %d %s\n" % (n, n, VALUE) for n in range(first, first + count))
        code, _, errors = process.run(
            [settings.PROGRAM, "propose", "--to", ",".join(cluster.endpoints()), "--timeout", "60s", "-"],
            seconds=settings.timeout(seconds),
            stdin=lines,
        )
        self.assertEqual(code, 0, errors)

    def check_keys(self, cluster, count):
        for node in cluster.nodes:
            for n in random.Random(settings.SEED).sample(range(count), 20):
                self.assertEqual(node.read(b"get key%d" % n).reply, b"%d %s" % (n, VALUE))

    def check_equal(self, cluster):
        cluster.wait_equal()
        cluster.wait_hashes()

    def kill_and_compact(self, cluster, away):
        """Kill the node, and write until the other nodes have dropped log entries that the node lacks."""
        away.kill()
        last = max(node.status_now().last_index for node in cluster.running())
        until(
            lambda: self.put(cluster, 0, 1000) or all(node.metric("base_index") > last for node in cluster.running()),
            settings.timeout(60),
            lambda: f"logs that begin after index {last}\n{cluster.tails()}",
        )

    def corrupt_snapshot(self, node):
        """Flip one bit in the middle of the node's newest snapshot."""
        path = max(node.data.glob("snapshot-*"), key=lambda file: int(file.name.split("-")[1]))
        with open(path, "r+b") as file:
            middle = path.stat().st_size // 2
            file.seek(middle)
            byte = file.read(1)[0]
            file.seek(middle)
            file.write(bytes([byte ^ 16]))

    def test_corrupt_snapshots_end_neither_a_leader_nor_a_start(self):
        cluster = self.make()
        self.put(cluster, 0, KEYS)
        until(
            lambda: all(n.metric("base_index") > 0 for n in cluster.nodes) or self.put(cluster, 0, 1000),
            settings.timeout(60),
            lambda: f"logs without their beginnings\n{cluster.tails()}",
        )
        cluster.wait_equal()
        cluster.stop()  # from now on no regular snapshot may replace a corrupt snapshot before that is read
        for node in cluster.nodes:
            node.environment["LOCKSTEP_STORAGE_SNAPSHOT_AFTER"] = "1GiB"
        leader = cluster.start().leader()
        cluster.wait_equal()
        lost, other = cluster.followers(leader)
        lost.kill()
        shutil.rmtree(lost.data)
        for node in (leader, other):  # either node may lead and have to send a snapshot to the new member
            self.corrupt_snapshot(node)
        lost.start()
        lost.status_now()
        cluster.change("replace", lost.name)
        until(
            lambda: any("a snapshot has taken its place" in str(node.warnings()) for node in (leader, other)),
            settings.timeout(30),
            cluster.tails,
        )
        self.check_equal(cluster)
        lost.kill()
        self.corrupt_snapshot(lost)
        lost.start()
        until(
            lambda: b"repair: done" in lost.output.read_bytes(),
            settings.timeout(60),
            lambda: f"a snapshot from another node\n{cluster.tails()}",
        )
        self.check_equal(cluster)
        self.check_keys(cluster, KEYS)

    def test_a_log_of_few_bytes_is_compacted_when_it_is_old(self):
        cluster = self.cluster(nodes=1, sections={"storage": {"snapshot_age": "1s"}}).start()
        node = cluster.leader()
        first = node.write(b"put old kept").index
        values = until(
            lambda: node.write(b"put new 1") and (found := node.metrics())["base_index"] >= first and found,
            settings.timeout(60),
            lambda: f"a log that begins after index {first}\n{node.tail()}",
        )
        self.assertGreaterEqual(values["snapshot_index"], values["base_index"])
        cluster.stop()
        self.assertEqual(cluster.start().leader().read(b"get old").reply, b"kept")

    def files_with(self, node, value):
        """The names of the node's snapshots and SSTables that contain the value."""
        names = []
        for path in [*node.data.glob("snapshot*"), *node.data.glob("state/*")]:
            with contextlib.suppress(FileNotFoundError):  # replaced since the listing
                if value in path.read_bytes():
                    names.append(path.name)
        return names

    def check_idle_erasure(self, cluster, key):
        """Store a value, delete it with the cluster's last command, and wait until no member has it."""
        secret = bytes(self.random.choices(range(33, 256), k=200))  # incompressible
        cluster.leader().write(b"put %s %s" % (key, secret))
        until(lambda: all(self.files_with(node, secret) for node in cluster.nodes), settings.timeout(60), "the value")

        deletion = cluster.leader().write(b"del %s" % key).index
        for node in cluster.nodes:
            until(
                lambda: node.metric("base_index") >= deletion and not self.files_with(node, secret),
                settings.timeout(60),
                lambda: f"the erasure, but {self.files_with(node, secret)} remain\n{node.tail()}",
            )

    def test_an_idle_cluster_erases_deleted_data(self):
        cluster = self.cluster(nodes=3, sections={"storage": {"snapshot_age": "1s", "memtable": "64KiB"}})
        cluster.start().settled()
        self.check_idle_erasure(cluster, b"in-memory")
        self.assertEqual(cluster.leader().metric("sstables"), 0)

        self.put(cluster, 0, 100)
        self.check_idle_erasure(cluster, b"on-disk")
        self.assertGreater(cluster.leader().metric("sstables"), 0)

        cluster.stop()
        cluster.start().settled()
        self.check_keys(cluster, 100)

    def test_kills_in_the_middle_of_installs(self):
        cluster = self.make()
        self.put(cluster, 0, KEYS)
        away = cluster.followers(cluster.settled())[0]
        for number in range(ROUNDS):
            self.kill_and_compact(cluster, away)
            begun = away.output.read_bytes().count(b"install: index=")
            away.start()
            until(
                lambda: away.output.read_bytes().count(b"install: index=") > begun,
                settings.timeout(60),
                lambda: f"an install begins\n{cluster.tails()}",
                pause=0.005,
            )
            time.sleep(self.random.uniform(0, KEYS / 100000))
            if number % 2 == 1:  # kill the snapshot's sender; the other two nodes elect a leader
                leader = cluster.leader()
                if leader is not away:
                    leader.kill()
                    time.sleep(self.random.uniform(0, 0.2))
                    leader.start()
                    cluster.leader()
        self.check_equal(cluster)
        self.check_keys(cluster, KEYS)
        text = away.output.read_bytes()
        say(
            f"{ROUNDS} rounds: {text.count(b'installed: index=')} installs done, {text.count(b'install: index=')} begun"
        )
        self.put(cluster, KEYS, 100)
        self.check_equal(cluster)
        self.assertIn(b"installed: index=", text)
        cluster.stop()  # the node can restart from the installed snapshot
        cluster.start().leader()
        self.check_equal(cluster)
        self.check_keys(cluster, KEYS + 100)
        self.assertGreater(away.metric("base_index"), 0)


if __name__ == "__main__":
    main()
