# SPDX-License-Identifier: Apache-2.0
"""Kills or stops nodes under load, all at once too, and starts them again."""

import signal
import time

from harness import settings
from harness.case import Case, main, say
from harness.cluster import until

ROUNDS = settings.by_length(1, 1, 10)


class Restarts(Case):
    def test_everything_acknowledged_is_there_when_all_nodes_were_killed_at_once(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader()
        with self.load(cluster) as load:
            for number in range(ROUNDS):
                load.wait_acknowledged(1000)
                load.wait_in_flight()
                for node in cluster.nodes:  # no wait in between
                    node.popen.send_signal(signal.SIGKILL)
                for node in cluster.nodes:
                    node.popen.wait(settings.timeout(15))
                    node.popen = None
                started = time.monotonic()
                cluster.start()
                seconds = load.wait_writable(started)
                say(f"round {number + 1}/{ROUNDS}: all killed, writable {seconds * 1e3:.0f} ms after the start")
            load.wait_reads(20)
        self.judge(cluster, load)

    def test_sigterm_ends_a_leader_under_load_with_0(self):
        cluster = self.cluster(nodes=3).start()
        leader = cluster.leader()
        with self.load(cluster) as load:
            load.wait_in_flight()
            began = time.monotonic()
            self.assertEqual(leader.terminate(), 0, leader.tail())
            ended = time.monotonic()
            seconds = load.wait_writable(began)
            say(f"leader stopped in {(ended - began) * 1e3:.0f} ms, writable after {seconds * 1e3:.0f} ms")
            load.wait_acknowledged(300)
            leader.start()
        unknown = [c.why for c in load.commands if c.outcome == "unknown"]
        say(f"{len(unknown)} commands of unknown outcome, e.g. {unknown[:3]}")
        self.judge(cluster, load)

    def test_all_nodes_stopped_at_once_under_load_end_with_0_and_go_on_as_the_same_cluster(self):
        cluster = self.cluster(nodes=3).start()
        cluster_id = cluster.settled().status_now().cluster_id
        with self.load(cluster) as load:
            load.wait_acknowledged(500)
            load.wait_in_flight()
            for node in cluster.nodes:
                node.popen.terminate()
            self.assertEqual([node.wait_exit() for node in cluster.nodes], [0, 0, 0], cluster.tails())
            cluster.start()
            load.wait_writable(time.monotonic())
            load.wait_reads(20)
        self.assertEqual(cluster.leader().status_now().cluster_id, cluster_id)
        self.judge(cluster, load)

    def test_a_second_signal_does_not_hurt_a_node_that_is_draining(self):
        cluster = self.cluster(nodes=3).start()
        leader = cluster.settled()
        leader.popen.send_signal(signal.SIGTERM)
        leader.popen.send_signal(signal.SIGTERM)
        self.assertEqual(leader.wait_exit(), 0, leader.tail())
        node = cluster.running()[0]
        node.popen.send_signal(signal.SIGINT)
        self.assertEqual(node.wait_exit(), 0, node.tail())

    def test_a_node_that_starts_with_a_corrupt_entry_repairs_it_without_the_operator(self):
        cluster = self.cluster(nodes=3).start()
        cluster.leader().write(b"put k a-value-to-corrupt")
        follower = cluster.followers(cluster.leader())[0]
        until(
            lambda: b"a-value-to-corrupt" in (follower.data / "data.mdb").read_bytes(),
            settings.timeout(30),
            "it is stored",
        )
        follower.kill()
        for name in ("data.mdb", "journal"):
            path = follower.data / name
            path.write_bytes(path.read_bytes().replace(b"a-value-to-corrupt", b"a-value-corrupted."))
        follower.output.write_bytes(b"")
        follower.start()
        until(lambda: "repair: done" in follower.output.read_text(), settings.timeout(30), follower.tail)
        self.assertRegex(
            follower.output.read_text(), r"is corrupt|corrupt: entry \d+ "
        )  # in data.mdb, or still in the journal
        self.assertNotIn("member replace", follower.output.read_text())


if __name__ == "__main__":
    main()
