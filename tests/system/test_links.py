# SPDX-License-Identifier: Apache-2.0
"""Network partitions under real TCP connections, made with namespaces and DROP rules.

Clients can always reach every node, so an isolated leader gets reads and commands while the other nodes have a new
leader. tests/unit/scenario and tests/model/sim try the other shapes of partitions.
"""

import time

from harness import network, settings
from harness.case import Case, main, say
from harness.cluster import until
from test_machine import start_faulty, switched_on

ROUNDS = settings.by_length(1, 1, 10)


class Links(Case):
    def test_a_wrong_replica_is_repaired_despite_a_partition_and_a_nondeterministic_reply(self):  # D2
        links = network.Network(["n1", "n2", "n3"])
        self.addCleanup(links.close)
        cluster = start_faulty(self.cluster(network=links, machine="./faulty.so"))
        leader = cluster.ready()
        wrong, other = cluster.followers(leader)
        links.partition_both(wrong.name, other.name)

        def replies_disagree():
            return leader.has_problem("replies_disagree", node=leader.name)

        leader.write(b"pid")
        until(replies_disagree, settings.timeout(30), leader.tail)
        with switched_on("differ", wrong):
            leader.write(b"differ")
            until(lambda: wrong.metric("state_transfers_total") == 1, settings.timeout(30), wrong.tail)

        if settings.FULL:
            until(lambda: not replies_disagree(), settings.timeout(60), leader.tail)
            cluster.wait_equal()
            cluster.wait_hashes()

    def test_a_partitioned_leader_is_replaced_and_follows_when_the_links_are_back(self):
        links = network.Network(["n1", "n2", "n3"])
        self.addCleanup(links.close)
        cluster = self.cluster(network=links).start()
        partitions = {
            "to and from": links.partition_both,
            "to": lambda leader, other: links.partition(other, leader),
            "from": links.partition,
        }
        with self.load(cluster) as load:
            for direction in list(partitions) * ROUNDS:
                leader = cluster.settled(60)
                others = cluster.followers(leader)
                load.wait_in_flight()
                for other in others:
                    partitions[direction](leader.name, other.name)
                seconds = load.wait_writable(time.monotonic())
                say(f"packets {direction} the leader dropped: writable again after {seconds * 1e3:.0f} ms")
                cluster.leader(among=others)
                load.wait_acknowledged(300)
                load.wait_reads(10)
                until(lambda: leader.status_now().role != "leader", settings.timeout(20), f"{leader.name} steps down")
                links.heal()
            load.wait_acknowledged(100)
        cluster.wait_equal(60)

        # As in containers, a node's local socket is visible only in its own network namespace.
        # Two followers may connect again later than they have caught up.
        def paths():
            return {path for node in cluster.nodes for path in node.paths().values()}

        until(lambda: paths() == {"tcp"}, settings.timeout(60), lambda: f"only TCP, but not {paths()}")
        self.judge(cluster, load)


if __name__ == "__main__":
    network.enter()
    main()
