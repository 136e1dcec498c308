# SPDX-License-Identifier: Apache-2.0
"""Light loads in awkward places, with the previous release and with this build. See harness/comparison.py."""

import json
import random

from harness import balancers, network, ports, privileges, settings
from harness.case import main
from harness.comparison import use
from harness.tally import TallyComparison, burst, doomed, one_by_one, steady
from harness.waiting import until


class Bursts(TallyComparison):
    @use()
    def test_an_idle_cluster_gets_a_burst(self):
        client = self.connect(*self.start())

        self.idle()
        self.send(commands=burst(client.Add, 500, deadline=2), queries=burst(client.Get, 500, deadline=2))

    @use()
    def test_idle_nodes_that_are_far_apart_get_a_burst(self):
        nodes = self.start(round_trip_ms=150)
        everywhere, at_follower = self.connect(*nodes), self.connect(nodes[1])

        # A commit takes one round trip, or two from a follower.
        self.idle()
        self.send(
            everywhere=burst(everywhere.Add, 100, deadline=1), at_follower=burst(at_follower.Add, 100, deadline=1)
        )

    @use()
    def test_a_burst_is_two_seconds_of_work(self):
        client = self.connect(*self.start())

        self.send(commands=burst(client.Add, 50, work_ms=40, deadline=10))

    @use()
    def test_many_clients_begin_together(self):
        nodes = self.start()
        clients = [self.connect(nodes[number % 3]) for number in range(30)]

        self.send(**{f"client{number}-": burst(client.Add, 10, deadline=2) for number, client in enumerate(clients)})


class SlowSurroundings(TallyComparison):
    @use()
    def test_the_nodes_are_far_apart(self):
        client = self.connect(*self.start(round_trip_ms=150))

        self.send(commands=steady(client.Add, 200, seconds=2), queries=steady(client.Get, 100, seconds=2))

    @use()
    def test_the_client_is_far_away(self):
        nodes = self.start()
        client = self.connect_to(",".join(self.delayed(node.client_port, round_trip_ms=300) for node in nodes))

        self.send(commands=steady(client.Add, 100, seconds=2, deadline=2), burst=burst(client.Add, 200, deadline=2))

    @use()
    def test_the_disks_are_slow(self):
        client = self.connect(*self.start(flush_ms=100))

        self.send(commands=steady(client.Add, 100, seconds=2), queries=steady(client.Get, 50, seconds=2))
        self.idle()
        self.send(burst=burst(client.Add, 200))

    @use()
    def test_commands_and_timers_continue_while_a_follower_is_frozen(self):
        leader, follower, frozen = self.start()
        client = self.connect(leader, follower)
        frozen.pause()

        self.send(timer=burst(client.Repeat, 1, name="fired", times=200))
        self.send(commands=steady(client.Add, 100, seconds=2, deadline=2))
        self.wait_for_total(client, "fired", 200)

    @use()
    def test_the_deadlines_are_short(self):
        client = self.connect(*self.start())

        self.send(
            commands=steady(client.Add, 50, seconds=2, deadline=0.3),
            queries=steady(client.Get, 50, seconds=2, deadline=0.3),
        )


class SlowNeighbours(TallyComparison):
    @use()
    def test_cheap_commands_run_beside_slow_queries(self):
        leader, *_ = self.start()
        client, reporter = self.connect(leader), self.connect(leader)

        self.send(
            reports=one_by_one(reporter.Get, 13, work_ms=200),
            more_reports=one_by_one(reporter.Get, 13, work_ms=200),
            commands=steady(client.Add, 150, seconds=5, deadline=2),
        )

    @use()
    def test_cheap_commands_run_beside_a_slow_timer(self):
        client = self.connect(*self.start())

        self.send(timer=burst(client.Repeat, 1, name="fired", times=25, work_ms=200))
        self.send(commands=steady(client.Add, 150, seconds=5, deadline=2))
        self.wait_for_total(client, "fired", 25)

    @use()
    def test_commands_run_beside_many_timers_that_are_due_together(self):
        client = self.connect(*self.start())

        self.send(timers=burst(client.Schedule, 1, name="fired", times=100, work_ms=10))
        self.send(commands=steady(client.Add, 50, seconds=2), queries=steady(client.Get, 20, seconds=2))
        self.wait_for_total(client, "fired", 100)

    @use()
    def test_commands_run_beside_a_query_that_takes_seconds(self):
        client = self.connect(self.start()[0])

        self.send(
            report=burst(client.Get, 1, work_ms=2500, deadline=10),
            commands=steady(client.Add, 50, seconds=3, deadline=10),
        )

    @use()
    def test_commands_run_beside_a_query_that_reads_a_large_table(self):
        leader, *_ = self.start(nodes=1)
        client, reporter = self.connect(leader), self.connect(leader)
        self.send(rows=one_by_one(client.AddMany, 15, times=10_000))

        self.send(reports=one_by_one(reporter.Sum, 10, name="rows"), commands=steady(client.Add, 100, seconds=2))

    @use()
    def test_cheap_and_slow_commands_share_a_method_and_a_connection(self):
        client = self.connect(self.start()[0])

        self.send(slow=steady(client.Add, 2, seconds=3, work_ms=200), cheap=steady(client.Add, 150, seconds=3))


class LargeCommands(TallyComparison):
    @use()
    def test_large_commands_and_replies_travel_beside_small_ones(self):
        client = self.connect(*self.start())
        padding = random.Random(1).randbytes(1_000_000)

        self.send(large=burst(client.Add, 20, padding=padding), small=steady(client.Add, 100, seconds=1))
        self.send(large_replies=burst(client.Get, 20, name="large0/0"))

    @use()
    def test_one_command_writes_very_many_rows(self):
        client = self.connect(*self.start(nodes=1))

        # Each row takes two of the 100,000 accesses in a call's budget.
        self.send(rows=burst(client.AddMany, 1, times=45_000, deadline=20))


class BadRequests(TallyComparison):
    """An application repeats one bad request, and makes good calls of the same method on the same connection."""

    def repeat_after_its_skip(self, bug):
        (node,) = self.start(nodes=1, sections={"runner": {"call_timeout": "4s"}})
        client = self.connect(node)
        bad = {"name": "bad", "bug": bug, "deadline": 1}

        self.send(first=doomed(burst(client.Add, 1, **bad)))
        until(lambda: "skipped" in node.tail() and node.readyz()[0] == 200, settings.timeout(30), node.tail)

        self.send(
            bad=doomed(steady(client.Add, 1, seconds=5, **bad)),
            good=steady(client.Add, 20, seconds=5, deadline=2),
        )

    @use()
    def test_the_request_hangs(self):
        self.repeat_after_its_skip("HANG")

    @use()
    def test_the_request_crashes(self):
        self.repeat_after_its_skip("CRASH")

    @use()
    def test_the_state_machine_rejects_the_request(self):
        client = self.connect(*self.start())

        self.send(bad=steady(client.Add, 200, seconds=1, name="bad", amount=-1), good=steady(client.Add, 50, seconds=1))


class Proxies(TallyComparison):
    def call_through(self, heading):
        """The configuration is that of the old release's guide."""
        proxies = balancers.Balancers(self, self.old_file("docs/load-balancers.md").read_text())
        hosts = network.Network(["n1", "n2", "n3"])
        self.addCleanup(hosts.close)
        cluster = self.cluster(network=hosts, tls=True)
        proxies.issue_certificates(cluster)
        cluster.start().ready()

        client = self.connect_to(f"127.0.0.1:{proxies.start(heading)}", cluster.identity.grpc(), balancers.NAME)

        # The bursts are small, because nginx makes a TLS connection for each call in flight.
        self.send(commands=one_by_one(client.Add, 30), queries=one_by_one(client.Get, 30))
        self.send(burst=burst(client.Add, 10), large=burst(client.Add, 1, padding=bytes(500_000)))

    @use()
    def test_haproxy_relays_tcp(self):
        self.call_through("HAProxy for TCP")

    @use()
    def test_haproxy_relays_grpc(self):
        self.call_through("HAProxy for gRPC")

    @use()
    def test_nginx_relays_grpc(self):
        self.call_through("nginx for gRPC")

    @use()
    def test_the_firewall_redirects_a_port(self):
        (node,) = self.start(nodes=1)
        port = ports.free_port()
        rule = f"OUTPUT -p tcp --dport {port} -j REDIRECT --to-ports {node.client_port}"
        privileges.run("iptables", "-w", "-t", "nat", "-A", *rule.split(), network=True)

        curl = ["curl", "-sS", "--fail-with-body", f"127.0.0.1:{port}/tally.v1.Tally/Add"]
        self.record("HTTP", self.output_of([*curl, "-d", json.dumps({"name": "ann", "amount": 1})]))
        self.send(gRPC=burst(self.connect_to(f"127.0.0.1:{port}").Add, 10))


if __name__ == "__main__":
    network.enter()
    main()
