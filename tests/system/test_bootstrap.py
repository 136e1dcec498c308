# SPDX-License-Identifier: Apache-2.0
"""A cluster is bootstrapped exactly once, even if processes die during the bootstrap."""

import contextlib
import select
import shutil
import socket
import time

import grpc

from harness import process, settings
from harness.api import admin_pb2, entities_pb2, jobs_pb2, pb, shards_pb2
from harness.case import Case, main, say
from harness.cluster import until

ROUNDS = settings.by_length(1, 3, 60)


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
            cluster = self.cluster(
                nodes=self.random.choice([3, 5]), directory=f"{self.directory}/{number}", ring=8 << 20
            )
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
            say(
                f"{number + 1}/{ROUNDS}: {len(cluster.nodes)} nodes, {kills} kills, one cluster after another "
                f"{(time.monotonic() - began) * 1e3:.0f} ms"
            )
            cluster.close()

    def test_a_node_that_was_emptied_before_the_bootstrap_was_complete_everywhere_takes_part(self):
        """This is safe because no node has promised anything yet."""
        cluster = self.cluster(nodes=3)
        for node in cluster.nodes[:2]:
            node.start()
        until(lambda: cluster["n1"].paths().get("n2"), settings.timeout(20), cluster.tails)
        cluster["n2"].kill()
        shutil.rmtree(cluster["n2"].data)
        cluster.start()
        self.assert_one_cluster(cluster)


class AfterBootstrap(Clusters):
    """An emptied node never bootstraps a second cluster beside the running one, regardless of its configuration
    file."""

    def assert_waits(self, node, *words):
        """The node refuses commands, and gives the operator instructions in log lines, status and /readyz."""

        def said():
            code, text = node.readyz()
            known = code == 503 and all(word in text for word in words) and text.strip()
            return (
                known
                and known in node.output.read_text()
                and all(word in str(node.warnings()) for word in words)
                and known
            )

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

    def init(self, node, *flags):
        return process.run(
            [settings.PROGRAM, "cluster", "init", "--to", node.client_endpoint, *flags], settings.timeout(90)
        )

    def test_empty_nodes_wait_for_cluster_init_also_after_all_data_was_lost(self):
        cluster = self.cluster(nodes=3, tls=True)
        for node in cluster.nodes[1:]:
            node.start(bootstrap=False)
        self.assert_waits(cluster["n3"], "empty data directory", "lockstep cluster init")
        code, _, errors = self.init(cluster["n3"], "--timeout", "1s")
        self.assertEqual(code, 3, errors)
        self.assertIn("waiting for n1", errors)
        cluster["n1"].start(bootstrap=False)
        self.assertIn("cluster system was bootstrapped", self.init(cluster["n3"])[1])
        self.assertGreater(cluster["n3"].status_now().term, 0, "the command waits for the first election")
        cluster.leader().write(b"put greeting hello")
        self.assertIn("nothing was changed", self.init(cluster["n1"])[1])
        for node in cluster.nodes:
            node.kill()
            shutil.rmtree(node.data)
        for node in cluster.nodes:
            node.start(bootstrap=False)
        self.assert_waits(cluster["n1"], "restore a backup")

    def test_a_read_only_node_without_a_cluster_survives_every_method(self):
        (node,) = self.cluster(nodes=1).nodes
        node.start(["--read-only"], bootstrap=False)
        self.assert_waits(node, "empty data directory")
        modules = (pb, admin_pb2, entities_pb2, jobs_pb2, shards_pb2)
        services = [service for module in modules for service in module.DESCRIPTOR.services_by_name.values()]
        paths = [
            f"/{service.full_name}/{method.name}"
            for service in services
            for method in service.methods
            if method.name != "InitCluster"
        ]
        for call in [node.client.channel.unary_stream(path)(b"", timeout=1) for path in paths]:
            with contextlib.suppress(grpc.RpcError):
                next(call, None)
        self.assertEqual(node.status_now().role, "starting")

    def test_cluster_init_outlasts_a_node_that_opens_its_ports_during_the_first_dial(self):
        """That dial has missed the node's own socket, and reaches the port with TLS."""
        cluster = self.cluster(nodes=1, tls=True)
        (node,) = cluster.nodes
        host, port = node.client_endpoint.split(":")
        with socket.create_server((host, int(port))) as listener:
            node.begin_init()
            init, node.init = node.init, None
            self.addCleanup(process.end, init)
            dialler = listener.accept()[0]
        node.start(bootstrap=False)
        node.status_now()
        with dialler, socket.create_connection((host, int(port))) as onward, contextlib.suppress(ConnectionError):
            while data := (source := select.select([dialler, onward], [], [])[0][0]).recv(65536):
                (onward if source is dialler else dialler).sendall(data)
        self.assertEqual(init.wait(settings.timeout(30)), 0)

    def test_the_emptied_first_node_of_a_cluster_that_grew_is_not_admitted(self):
        cluster = self.cluster(nodes=1).start()
        cluster.leader().write(b"put greeting hello")
        self.grow(cluster, "n2", "n3")
        first = cluster["n1"]
        first.kill()
        shutil.rmtree(first.data)
        cluster.leader()
        first.start()
        self.assert_waits(first, "not admitted", "lockstep member replace n1")
        self.assertEqual(self.init(first, "--at-once")[0], 5)
        self.assertIn("to that file and restart", cluster.member("replace", "n1")[2])  # I4
        first.kill()
        first.start(["--raft.trusted_peers", "n2,n3"])
        cluster.change("replace", "n1")
        self.assertEqual(cluster.member("replace", "0123456789abcdef", "n1")[0], 6, "a mistyped id replaces nothing")
        self.assert_one_cluster(cluster)
        self.assertEqual(first.read(b"get greeting").reply, b"hello")


if __name__ == "__main__":
    main()
