# SPDX-License-Identifier: Apache-2.0
"""A cluster is bootstrapped exactly once, even if processes die during the bootstrap."""
import shutil
import time

import grpc

from harness import settings
from harness.case import Case, main, say
from harness.cluster import until

ROUNDS = settings.by_length(1, 3, 60)
LISTENING = ["--raft.bootstrap_wait", "1h"]  # a member reaches the emptied node in time, however slow the host is


class Clusters(Case):
    def assert_one_cluster(self, cluster):
        seen = cluster.wait_equal(60)
        self.assertEqual(len({s.cluster_id for s in seen.values()}), 1)
        self.assertNotEqual(seen["n1"].cluster_id, 0)
        self.assertEqual(len({s.member_id for s in seen.values()}), len(cluster.nodes))
        members = {tuple(sorted((m.name, m.id) for m in s.members)) for s in seen.values()}
        self.assertEqual(len(members), 1, "the nodes disagree on who is a member")
        self.assertEqual(cluster.leader().write(b"put bootstrapped x").code, 0)
        cluster.wait_equal()
        cluster.wait_hashes()


class DuringBootstrap(Clusters):
    def test_nodes_that_are_killed_while_the_cluster_is_bootstrapped_are_bootstrapped_once(self):
        for number in range(ROUNDS):
            cluster = self.cluster(nodes=self.random.choice([3, 5]), directory=f"{self.directory}/{number}",
                                   ring=8 << 20)
            kills = self.random.randint(2, 12)
            for _ in range(kills):
                cluster.start()
                time.sleep(self.random.expovariate(1 / 0.05))
                victim = self.random.choice(cluster.nodes)
                cluster.check_alive()
                victim.kill()
            cluster.start()
            began = time.monotonic()
            self.assert_one_cluster(cluster)
            say(f"{number + 1}/{ROUNDS}: {len(cluster.nodes)} nodes, {kills} kills, one cluster after another "
                f"{(time.monotonic() - began) * 1e3:.0f} ms")
            cluster.close()

    def test_a_node_that_was_emptied_before_the_bootstrap_was_complete_everywhere_takes_part(self):
        """This is safe because no node has promised anything yet."""
        cluster = self.cluster(nodes=3)
        for node in cluster.nodes[:2]:
            node.start()
        until(lambda: cluster["n1"].paths().get("n2"),
              settings.timeout(20), cluster.tails)
        cluster["n2"].kill()
        shutil.rmtree(cluster["n2"].data)
        cluster.start()
        self.assert_one_cluster(cluster)


class AfterBootstrap(Clusters):
    """An emptied node never bootstraps a second cluster beside the running one, regardless of its configuration file."""

    def assert_waits(self, node, *words):
        """The node refuses commands, and gives the operator instructions in log lines, status and /readyz."""
        def said():
            code, text = node.readyz()
            known = code == 503 and all(word in text for word in words) and text.strip()
            return known and known in node.output.read_text() and all(word in str(node.warnings()) for word in words) and known
        text = until(said, settings.timeout(30), lambda: f"{node.readyz()}: {words}\n{node.tail()}")
        say(f"{node.name}: {text}")
        self.assertEqual(node.status_now().role, "starting")
        with self.assertRaises(grpc.RpcError) as caught:
            node.client.propose(b"put account 100")
        self.assertEqual(caught.exception.code(), grpc.StatusCode.UNAVAILABLE)

    def grow(self, cluster, *names):
        """Add members without changing the configuration files of the existing nodes."""
        for name in names:
            node = cluster.newcomer(name)
            node.environment["LOCKSTEP_RAFT_TRUSTED_PEERS"] = ",".join(names)  # an earlier newcomer may be the leader
            node.start()
            node.status_now()
            cluster.change("add", name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)
            cluster.nodes.append(node)

    def test_a_node_that_is_listed_alone_waits_for_the_bootstrap_flag(self):
        cluster = self.cluster(nodes=1)
        node = cluster["n1"]
        node.start(bootstrap=False)
        self.assert_waits(node, "start with --bootstrap",
                          f"lockstep member replace n1 --client {node.client_endpoint} --peer {node.peer_endpoint}")
        self.assertEqual(node.terminate(), 0)
        node.start(bootstrap=True)
        cluster.leader().write(b"put greeting hello")
        self.assertEqual(node.terminate(), 0)
        node.start(bootstrap=True)  # has no effect, but the node warns about the flag
        self.assertEqual(cluster.leader().read(b"get greeting").reply, b"hello")
        self.assertIn("--bootstrap changes nothing", node.output.read_text())

    def test_the_emptied_first_node_of_a_cluster_that_grew_is_not_admitted(self):
        """This holds even with --bootstrap, which may be left in a service file."""
        cluster = self.cluster(nodes=1).start()
        cluster.leader().write(b"put greeting hello")
        self.grow(cluster, "n2", "n3")
        first = cluster["n1"]
        for word in (False, True):
            first.kill()
            shutil.rmtree(first.data)
            cluster.leader()
            first.start(LISTENING, bootstrap=word)
            self.assert_waits(first, "not admitted", "lockstep member replace n1")
            self.assertIn("to that file and restart", cluster.member("replace", "n1")[2])  # I4
            first.kill()
            first.start([*LISTENING, "--raft.trusted_peers", "n2,n3"], bootstrap=word)
            cluster.change("replace", "n1")
            self.assert_one_cluster(cluster)
            self.assertEqual(first.read(b"get greeting").reply, b"hello")


if __name__ == "__main__":
    main()
