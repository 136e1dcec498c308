# SPDX-License-Identifier: Apache-2.0
"""Every channel file and library meets the same events, directly and behind each load balancer of the guide: a frozen
node, a lost host, and outages of the whole cluster.

Each client deposits into its own account and follows the guides' advice after an error, so a payment that is lost or
made twice shows in the next balance. Only the full length has the stubs that need a compiler, and outages that are long
enough for the default back-offs of gRPC and TCP to exceed the time in which a client must be back.
"""

import itertools
import os
import threading
import time
from concurrent import futures

from harness import balancers, bank, network, node, privileges, settings
from harness.case import Case, main, say
from harness.waiting import until

CENTS = 5  # of each deposit
DEPOSITS = 4  # enough for a round-robin channel or proxy to try every node
PAUSE_SECONDS = 0.5
CALL_SECONDS = 10  # the libraries' default timeout
BACK_SECONDS = 35
NODES = ["n1", "n2", "n3"]


class Depositor:
    def __init__(self, name, account, client):
        self.name, self.account, self.client = name, account, client
        self.answered = []  # the time of each deposit

    def deposit_until(self, is_stopped):
        key = None
        while not is_stopped.wait(PAUSE_SECONDS):
            end = self.client.deposit(self.account, key, CALL_SECONDS)
            key = end.key if end.outcome == "unknown" else None
            if end.outcome in ("unknown", "not applied"):
                continue

            assert end.cents == (len(self.answered) + 1) * CENTS, f"{self.name}: {end} after {len(self.answered)}"
            self.answered.append(time.monotonic())

    def answered_since(self, moment):
        return [answered for answered in self.answered if answered > moment]


class Outages(Case):
    def start_nodes(self, tls):
        self.folder = bank.copy(self.directory)
        bank.shell(self.folder, f"make LOCKSTEP={settings.PROGRAM}")

        # The clients of a balancer run on the host "app". It cannot reach the nodes, so no library finds the leader.
        self.network = network.Network([*NODES, "app"])
        self.addCleanup(self.network.close)
        for name in NODES:
            route = ("ip", "route", "add", "unreachable", self.network.address(name))
            privileges.run(*self.network.prefix("app"), *route, network=True)

        sections = {"transport": {"shared_memory": "off"}, "limits": {"client_quota": 100}}
        self.nodes = self.cluster(
            machine=str(self.folder / "bank.so"), network=self.network, tls=tls, sections=sections
        )
        self.nodes.machine_may_fail = False
        self.balancers = balancers.Balancers(self)
        if tls:
            self.balancers.issue_certificates(self.nodes)
        self.nodes.start().ready()
        self.depositors = []

    def add_clients(self, route, endpoints, prefix=()):
        clients = {
            "C library": bank.CLibrary(self.enterContext, endpoints, prefix),
            "lockstep call": bank.CommandLine(endpoints, prefix),
        }
        for language in ("python", "node"):
            clients[f"{language} library"] = bank.Package(self.addCleanup, endpoints, language, prefix)
        for language in bank.STUBS:
            clients[f"{language} stub"] = bank.Stub(self.enterContext, endpoints, self.folder, language, prefix)

        for name, client in clients.items():
            self.depositors.append(Depositor(f"{name} ({route})", f"account{len(self.depositors)}", client))

    def add_clients_behind(self, heading):
        # The example's clients have no options for TLS.
        port = self.balancers.start(heading, balancers.without_tls_for_clients)
        self.add_clients(heading, f"{network.CLIENT}:{port}", self.network.prefix("app"))

    def await_deposits(self, event, count, seconds):
        began = time.monotonic()

        def late_clients():
            for worker in self.workers:
                if worker.done():
                    worker.result()
            return [client.name for client in self.depositors if len(client.answered_since(began)) < count]

        until(lambda: not late_clients(), seconds, lambda: f"{event}: deposits of {late_clients()}", pause=0.25)

        def longest_wait(client):
            times = [began, *client.answered_since(began)[:count]]
            return max(later - earlier for earlier, later in itertools.pairwise(times))

        waits = ", ".join(f"{client.name} {longest_wait(client):.1f} s" for client in self.depositors)
        say(f"{event}; the longest wait: {waits}")

    def continue_through(self, event):
        self.await_deposits(event, DEPOSITS, settings.timeout(60))

    def stop_all_nodes(self, event, seconds, is_silent):
        for member in self.nodes.nodes:
            if is_silent:
                self.network.silence(member.name)
            member.kill()
        time.sleep(seconds)

        for member in self.nodes.nodes:
            member.start()
        self.network.heal()
        self.nodes.ready()
        self.await_deposits(event, 1, BACK_SECONDS)

    def meet_events(self):
        is_stopped = threading.Event()
        self.addCleanup(is_stopped.set)
        pool = futures.ThreadPoolExecutor(len(self.depositors))
        self.workers = [pool.submit(client.deposit_until, is_stopped) for client in self.depositors]
        self.continue_through("no fault")

        frozen = self.nodes.ready()
        frozen.pause()
        self.continue_through("a frozen leader")
        frozen.resume()

        self.network.silence(self.nodes.ready().name)
        self.continue_through("a lost host")
        self.network.heal()
        self.nodes.ready()

        self.stop_all_nodes("after all nodes were down", settings.by_length(5, 15, 125), is_silent=False)
        self.stop_all_nodes("after all hosts were silent", settings.by_length(5, 15, 80), is_silent=True)
        self.continue_through("no fault")

        is_stopped.set()
        for worker in self.workers:
            worker.result(settings.timeout(60))


class Connections(Outages):
    def test_clients_come_back_directly_and_behind_a_tcp_balancer(self):
        self.start_nodes(tls=False)
        self.add_clients("direct", ",".join(self.nodes.endpoints()))
        self.add_clients_behind(balancers.TCP)
        self.meet_events()


class Proxies(Outages):
    def test_clients_come_back_behind_a_grpc_proxy(self):
        self.start_nodes(tls=True)
        for heading in balancers.GRPC_PROXIES:
            self.add_clients_behind(heading)
        self.meet_events()


if __name__ == "__main__":
    os.environ["GRPC_VERBOSITY"] = "NONE"  # gRPC would log each error page of a proxy
    node.driver()  # before the network is gone, because this may download packages
    network.enter()
    main()
