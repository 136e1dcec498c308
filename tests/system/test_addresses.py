# SPDX-License-Identifier: Apache-2.0
"""I6: an operator changes addresses in the one configuration file that all nodes share, as docs/cluster.md describes.
After each change the cluster survives a power cut, and its clones stay apart from it."""

import shutil
import time

from harness import network, process, settings
from harness.case import Case, main
from harness.cluster import Cluster, Node, until


class Changes(Case):
    def stop_and_edit(self, cluster, node, client=None, peer=None):
        node.kill()
        node.close()
        node.client_endpoint = client or node.client_endpoint
        node.peer_endpoint = peer or node.peer_endpoint
        cluster.write_config()

    def wait_ready(self, node):
        until(lambda: node.cluster.check_alive() or node.readyz()[0] == 200, settings.timeout(60), node.cluster.tails)

    def restart_at(self, cluster, node, **addresses):
        self.stop_and_edit(cluster, node, **addresses)
        node.start()
        self.wait_ready(node)

    def check_power_cut(self, cluster):
        """Two nodes elect a leader without the third, whichever that is."""
        for node in cluster.nodes:
            node.kill()

        *majority, last = self.random.sample(cluster.nodes, 3)
        for node in majority:
            node.start()
        self.assertIn(cluster.leader(), majority)

        last.start()
        cluster.ready()

    def check_clone_waits(self, original):
        clone = Cluster(original.directory / "clone", ring=original.ring)
        self.addCleanup(clone.close)
        for node in original.nodes:
            node.pause()
            shutil.copytree(node.data, clone[node.name].data)
            node.resume()
        clone.start()

        for node in clone.nodes:
            until(lambda node=node: "it may be a copy" in node.readyz()[1], settings.timeout(30), node.tail)
            self.assertEqual({member.client for member in node.status_now().members}, {node.client_endpoint, ""})

        code, _, errors = process.run(
            [settings.PROGRAM, "propose", "--timeout", "300ms", "--to", ",".join(clone.endpoints()), "put owner clone"]
        )
        self.assertNotEqual(code, 0, errors)
        self.assertNotIn(b"clone", original.ready().read(b"get owner").reply)

        clone.close()
        shutil.rmtree(clone.directory)


class Names(Changes):
    def test_a_rolling_change_to_host_names_survives_a_power_cut(self):
        cluster = self.cluster().start()
        cluster.ready()

        for node in cluster.nodes:
            self.restart_at(cluster, node, client=f"localhost:{node.client_port}", peer=f"localhost:{node.peer_port}")

        self.check_power_cut(cluster)
        self.check_clone_waits(cluster)

    def test_running_nodes_know_that_the_file_has_a_new_member(self):
        cluster = self.cluster(nodes=1).start()
        old, new = cluster.ready(), Node(cluster, "n2")
        cluster.nodes.append(new)
        cluster.write_config()
        until(lambda: old.has_problem("settings_differ"), settings.timeout(30), old.warnings)

        new.start()
        new.status_now()
        cluster.change("add", "n2", "--client", new.client_endpoint, "--peer", new.peer_endpoint, "--learner")

        until(lambda: not old.has_problem("settings_differ"), settings.timeout(30), old.warnings)


class Ports(Changes):
    def setUp(self):
        super().setUp()
        self.links = network.Network(["n1", "n2", "n3"])
        self.addCleanup(self.links.close)
        self.nodes = self.cluster(network=self.links).start()
        self.nodes.ready()

    def move(self, node):
        self.nodes.change("move", node.name, "--client", node.client_endpoint, "--peer", node.peer_endpoint)

    def check_restart(self, load):
        load.wait_writable(time.monotonic())
        load.wait_acknowledged(200)
        self.check_power_cut(self.nodes)
        self.check_clone_waits(self.nodes)
        load.wait_writable(time.monotonic())

    def test_all_nodes_get_new_peer_ports_and_are_moved_only_later(self):
        with self.load(self.nodes) as load:
            for node in self.nodes.nodes:
                self.restart_at(self.nodes, node, peer=f"{node.host}:7502")
                self.check_restart(load)

            for node in self.nodes.nodes:
                self.move(node)
                self.check_restart(load)

        until(lambda: not any(self.nodes.directory.glob("n?/addresses")), settings.timeout(30), self.nodes.tails)
        self.judge(self.nodes, load)

    def test_a_moved_node_rejoins_when_its_firewall_opens(self):
        with self.load(self.nodes) as load:
            node = self.nodes.followers(self.nodes.leader())[0]
            self.stop_and_edit(self.nodes, node, client=f"{node.host}:7402", peer=f"{node.host}:7502")
            self.links.isolate(node.name)
            node.start()
            self.move(node)

            leader = self.nodes.leader()
            until(lambda: leader.has_problem("member_unreachable"), settings.timeout(30), leader.warnings)
            self.assertFalse(leader.has_problem("address_differs"), leader.warnings())

            self.links.heal()
            self.wait_ready(node)
            self.check_restart(load)
        self.judge(self.nodes, load)

    def test_all_nodes_move_at_once_and_restart_without_their_confirmation(self):
        with self.load(self.nodes) as load:
            for node in self.nodes.nodes:
                self.stop_and_edit(self.nodes, node, peer=f"{node.host}:7502")
            self.nodes.start()

            first = self.nodes["n1"]
            advice = until(
                lambda: first.readyz()[1].partition("--raft.confirm_move ")[2], settings.timeout(30), first.tail
            )
            for node in self.nodes.nodes:
                node.kill()
                node.start(["--raft.confirm_move", advice[:8]])
            self.nodes.ready()

            self.check_restart(load)
        self.judge(self.nodes, load)


if __name__ == "__main__":
    network.enter()
    main()
