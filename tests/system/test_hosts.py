# SPDX-License-Identifier: Apache-2.0
"""Trouble on a node's host: no descriptors left, a standard error that nobody reads, and peers of another cluster."""

import contextlib
import fcntl
import os
import subprocess
import shutil

from harness import process, settings
from harness.case import Case, main
from harness.cluster import Office, until
from harness.http2 import Connection


class Hosts(Case):
    def test_a_node_whose_standard_error_is_a_full_pipe_serves_on(self):
        cluster = self.cluster(nodes=1)
        reader, writer = os.pipe()
        self.addCleanup(os.close, reader)
        os.write(writer, bytes(fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ)))
        [node] = cluster.nodes
        command = process.dies_with_us([settings.PROGRAM, "serve", "--config", cluster.config])
        node.popen = process.start_on(command, writer, {"LOCKSTEP_DEBUG": "1"})
        os.close(writer)
        node.begin_init()
        with self.load(cluster) as load:
            load.wait_acknowledged(1000)
        self.judge(cluster, load)

    def test_a_client_that_has_had_an_answer_outlasts_refused_connections(self):
        node = self.cluster(nodes=1).start().leader()
        command = [settings.PROGRAM, "propose", "-", "--no-session", "--to", node.client_endpoint, "--timeout", "1h"]
        with subprocess.Popen(
            process.dies_with_us(command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        ) as client:
            print("incr a 1", file=client.stdin)
            self.assertEqual(client.stdout.readline(), "1\n")
            node.terminate()
            print("incr a 1", file=client.stdin)
            self.assertRaises(subprocess.TimeoutExpired, client.wait, 0.5)
            node.start()
            self.assertEqual(client.stdout.readline(), "2\n")

    def test_a_node_without_descriptors_left_keeps_its_cluster(self):
        cluster = self.cluster()
        for node in cluster.nodes:
            node.prefix = ("prlimit", "--nofile=96:96", "--")
        leader = cluster.start_steady()
        office = Office(leader)
        with self.load(cluster) as load:
            load.wait_found()
            with contextlib.ExitStack() as greedy:
                with contextlib.suppress(OSError):  # the node's backlog may be full
                    for _ in range(400):
                        greedy.callback(Connection(leader.host, leader.client_port, 1).close)
                load.wait_acknowledged(300)
            follower = cluster.followers(leader)[0]  # a restarted follower can still connect
            follower.kill()
            follower.start()
            load.wait_acknowledged(300)
        self.assertEqual([c.why for c in load.commands if "many" in c.why.lower()], [])
        office.check_kept()
        self.judge(cluster, load)

    def test_a_peer_with_another_machine_is_refused_by_name_and_the_others_go_on(self):
        cluster = self.refuse(["--machine", "counter"], "runs machine kv 1", "runs machine counter")
        cluster["n3"].kill()
        shutil.rmtree(cluster["n3"].data)
        self.assertEqual(cluster.start().leader().write(b"put k v").code, 0)

    def test_a_peer_of_another_cluster_is_refused_by_name(self):
        self.refuse(["--cluster", "elsewhere"], 'belongs to cluster "system"', 'belongs to cluster "elsewhere"')

    def refuse(self, flags, ours, theirs):
        """Start n3 with the flags.

        A peer's claims appear only in the log; a refusal tells the peer nothing about the node.
        """
        cluster = self.cluster()
        *nodes, stranger = cluster.nodes
        stranger.start(flags)
        cluster.start()
        for node in nodes:
            until(
                lambda: any(f"{ours}, the other node does not" in m.note for m in node.overview().nodes),
                settings.timeout(20),
                node.tail,
            )
            self.assertEqual(node.status_now().role, "starting")
            until(
                lambda: f"handshake rejected: n3 {theirs}" in node.output.read_text(), settings.timeout(20), node.tail
            )
        until(
            lambda: f"handshake rejected: n1 {ours.removesuffix(' 1')}" in stranger.output.read_text(),
            settings.timeout(20),
            stranger.tail,
        )
        return cluster


if __name__ == "__main__":
    main()
