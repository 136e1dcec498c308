# SPDX-License-Identifier: Apache-2.0
"""Disks that hang or fail under a real node: bad_disk.so is preloaded and controlled through files."""

import contextlib
import pathlib

import grpc

from harness import process, settings
from harness.case import Case, main
from harness.cluster import until

FAILURES = {
    "FAIL": "could not be written or flushed",
    "FAIL_WRITE": "could not be written or flushed",
    "FAIL_META": r"data\.mdb could not be written or flushed.*replace the disk",
    "FULL_META": r"the disk became full .* data\.mdb.*free some space",
}


@contextlib.contextmanager
def bad_disk(node, fault):
    switch = node.data.with_suffix(f".{fault}")
    switch.touch()
    yield
    switch.unlink()


class BadDisks(Case):
    def make(self, nodes=3):
        cluster = self.cluster(nodes=nodes)
        for node in cluster.nodes:
            node.environment["LD_PRELOAD"] = str(settings.BAD_DISK)
            node.environment.update(
                {f"BAD_DISK_{fault}": f"{node.data}.{fault}" for fault in ("SLOW", "HANG", *FAILURES)}
            )
        return cluster.start()

    def check_exit(self, node, text):
        self.assertEqual(node.wait_exit(60), 1, node.tail())
        self.assertRegex(node.tail(10), text)
        self.assertIn(str(node.data), node.tail(10))

    def test_no_command_is_acknowledged_before_a_majority_has_flushed_it(self):
        cluster = self.make()
        for includes_leader in (False, True):
            leader = cluster.ready()
            leader.write(b"put flushed yes")
            first, second = cluster.followers(leader)

            with bad_disk(first, "HANG"), bad_disk(leader if includes_leader else second, "HANG"):
                self.assertRaises(grpc.RpcError, leader.client.propose, b"put flushed no", timeout=1)

    def test_a_leader_whose_flush_hangs_is_replaced_and_comes_back(self):
        cluster = self.make()
        with self.load(cluster) as load:
            load.wait_acknowledged(100)
            old = cluster.leader()
            with bad_disk(old, "HANG"):
                code, text = until(
                    lambda: "does not complete a write" in (answer := old.readyz())[1] and answer,
                    settings.timeout(60),
                    lambda: f"{old.readyz()}",
                )
                self.assertEqual(code, 503)
                self.assertIn(str(old.data), text)
                until(
                    lambda: (
                        old.status_now().role != "leader" and old.has_problem("disk_speed", level="bad", node=old.name)
                    ),
                    settings.timeout(60),
                    old.tail,
                )
                cluster.leader(among=cluster.followers(old))
                load.wait_acknowledged(100)
            until(
                lambda: old.readyz()[0] == 200 and "the disk has recovered" in old.tail(200),
                settings.timeout(60),
                old.tail,
            )
            load.wait_acknowledged(100)
        self.judge(cluster, load)

    def test_a_leader_whose_disk_is_slow_hands_over(self):
        cluster = self.make()
        with self.load(cluster) as load:
            load.wait_acknowledged(100)
            old = cluster.leader()
            with bad_disk(old, "SLOW"):
                until(lambda: old.status_now().role != "leader", settings.timeout(60), old.tail)
                load.wait_acknowledged(100)
        self.judge(cluster, load)

    def test_disks_that_are_all_slower_than_the_election_timeout_elect_a_leader(self):
        cluster = self.make()
        with self.load(cluster) as load:
            load.wait_acknowledged(100)
            old = cluster.leader()
            first, second = cluster.followers(old)
            with bad_disk(first, "SLOW"), bad_disk(second, "SLOW"):
                old.kill()
                cluster.leader(among=[first, second])
                load.wait_acknowledged(1)
            old.start()
        self.judge(cluster, load)

    def test_a_follower_whose_flush_hangs_says_so_and_comes_back(self):
        cluster = self.make()
        with self.load(cluster) as load:
            load.wait_acknowledged(100)
            node = cluster.followers(cluster.leader())[0]
            with bad_disk(node, "HANG"):  # on a quick disk, this flush is the loop's own
                until(lambda: "does not complete a write" in node.readyz()[1], settings.timeout(60), node.tail)
                load.wait_acknowledged(100)
            until(lambda: node.readyz()[0] == 200, settings.timeout(60), node.tail)
        self.judge(cluster, load)

    def test_a_failed_flush_or_write_ends_the_node_and_nothing_acknowledged_is_lost(self):
        cluster = self.make()
        with self.load(cluster) as load:
            for fault, text in FAILURES.items():
                for leads in (False, True) if settings.FULL else (self.random.random() < 0.5,):
                    leader = cluster.settled()
                    node = leader if leads else cluster.followers(leader)[0]
                    load.wait_in_flight()
                    with bad_disk(node, fault):
                        self.check_exit(node, text)
                    load.wait_acknowledged(100)
                    node.start()
            load.wait_acknowledged(100)
        self.judge(cluster, load)

    def test_a_start_whose_meta_page_fails_is_refused_and_the_next_one_finds_everything(self):
        cluster = self.make(nodes=1)
        node = cluster.leader()
        with self.load(cluster) as load:
            for fault in ("FAIL_META", "FULL_META"):
                load.wait_acknowledged(100)
                node.kill()
                with bad_disk(node, fault):
                    node.start()
                    self.check_exit(node, r"data\.mdb cannot be written.*\n  check the disk")
                node.start()
            load.wait_acknowledged(100)
        self.judge(cluster, load)

    def lockstep_on_bad_disk(self, *words, **faults):
        """Run a command that must fail. Returns its error."""
        environment = {"LD_PRELOAD": str(settings.BAD_DISK)}
        environment.update({f"BAD_DISK_{name}": str(value) for name, value in faults.items()})
        code, out, errors = process.run([settings.PROGRAM, *words], environment=environment, directory=self.directory)
        self.assertNotEqual(code, 0, out + errors)
        return errors

    def test_a_file_that_cannot_be_examined_does_not_count_as_absent(self):
        cluster = self.make(nodes=1)
        node = cluster.ready()
        node.write(b"put key value")
        node.kill()
        node.environment["BAD_DISK_FAIL_ACCESS"] = "data.mdb"
        node.start()
        self.assertEqual(cluster.ready().read(b"get key").reply, b"value")

        node.close()
        (node.data / "hashes").unlink(missing_ok=True)
        (node.data / "hashes").mkdir()
        self.assertIn("may have diverged", self.lockstep_on_bad_disk("backup", "create", node.data, "--to", "one"))
        serve = ("serve", "--config", cluster.config, "--node", node.name)
        self.assertIn("may have diverged", self.lockstep_on_bad_disk(*serve))

        make_ca = ("cert", "ca", "--cluster", "test")
        self.assertEqual(process.run([settings.PROGRAM, *make_ca], directory=self.directory)[0], 0)
        self.assertIn("has a CA already", self.lockstep_on_bad_disk(*make_ca, FAIL_ACCESS="tls/ca."))

        # A certificate that cannot be read may have been revoked, so its key is not used again.
        keys, tls = set(), pathlib.Path(self.directory, "tls")
        for _ in range(2):
            self.assertEqual(process.run([settings.PROGRAM, "cert", "client", "me"], directory=self.directory)[0], 0)
            keys.add((tls / "me.key").read_text())
            (tls / "me.pem").write_text("unreadable")
        self.assertEqual(len(keys), 2)

    def test_a_lock_that_fails_or_comes_too_late_does_not_count_as_taken(self):
        cluster = self.make(nodes=1)
        node = cluster.ready()
        unfinished = cluster.directory / "one.new"
        create = ("backup", "create", "--from", node.client_endpoint, "--to", cluster.directory / "one")
        self.assertIn("another process", self.lockstep_on_bad_disk(*create, LOSE_NAME=unfinished))

        unfinished.write_text("of another backup")
        self.assertIn("is writing it, delete it", self.lockstep_on_bad_disk(*create, FAIL_LOCK=unfinished))
        self.assertEqual(unfinished.read_text(), "of another backup")

        watch = ("local", "--watch", settings.SOURCE / "tests/system/trades.c")
        self.assertIn("cannot be locked", self.lockstep_on_bad_disk(*watch, FAIL_LOCK=unfinished))


if __name__ == "__main__":
    main()
