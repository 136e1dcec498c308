# SPDX-License-Identifier: Apache-2.0
"""Clients behind the configurations of docs/load-balancers.md, while nodes restart, die and are isolated."""

import contextlib
import sys
import threading
from concurrent import futures

import grpc

from harness import balancers, network, process, settings
from harness.api import pb, rpc
from harness.balancers import GRPC_PROXIES, NAME
from harness.case import Case, main
from harness.waiting import until

sys.path.append(str(settings.SOURCE / "examples/service"))
import channel

SECONDS = settings.timeout(60)
CALLS = 12  # enough for a balancer to try every node several times


class Client:
    """Counts up a key of its own, so a lost or repeated command shows in the next reply."""

    def __init__(self, name, send):
        self.name, self.send, self.count = name, send, 0

    def count_until(self, is_stopped):
        while not is_stopped.wait(0.03):
            reply = self.send(pb.ProposeRequest(command=f"incr {self.name} 1".encode())).reply
            assert int(reply) == self.count + 1, f"{self.name} got {reply} after {self.count}"
            self.count += 1


class LoadBalancers(Case):
    def setUp(self):
        super().setUp()
        self.network = network.Network(["n1", "n2", "n3"])
        self.addCleanup(self.network.close)
        self.nodes = self.cluster(network=self.network, tls=True, sections={"transport": {"shared_memory": "off"}})
        self.balancers = balancers.Balancers(self)
        self.balancers.issue_certificates(self.nodes)
        self.nodes.start().ready()

    def start_balancer(self, heading):
        return f"127.0.0.1:{self.balancers.start(heading)}"

    def client_with_call(self, name, address):
        # Without the last option, the channels of this process would share one connection and one health watch.
        options = {**channel.OPTIONS, "grpc.default_authority": NAME, "grpc.use_local_subchannel_pool": 1}
        connection = grpc.secure_channel(address, self.nodes.identity.grpc(), list(options.items()))
        propose = rpc.LockstepStub(self.enterContext(connection)).Propose
        return Client(name, lambda request: channel.call(propose, request))

    def client_without_retries(self, name, address):
        options = [("grpc.default_authority", NAME), ("grpc.enable_retries", 0)]
        connection = grpc.secure_channel(address, self.nodes.identity.grpc(), options)
        propose = rpc.LockstepStub(self.enterContext(connection)).Propose
        return Client(name, lambda request: propose(request, timeout=SECONDS))

    @contextlib.contextmanager
    def counting(self, clients):
        """Run the clients, and yield a function that waits until each has completed further calls."""

        def wait_for_calls(count=CALLS):
            goals = [client.count + count for client in clients]

            def late_clients():
                for worker in workers:
                    if worker.done():
                        worker.result()
                return [client.name for client, goal in zip(clients, goals) if client.count < goal]

            until(lambda: not late_clients(), SECONDS, lambda: f"calls of {late_clients()}")

        is_stopped = threading.Event()
        pool = futures.ThreadPoolExecutor(len(clients))
        workers = [pool.submit(client.count_until, is_stopped) for client in clients]
        try:
            wait_for_calls()
            yield wait_for_calls
        finally:
            is_stopped.set()
        for worker in workers:
            worker.result(SECONDS)

    def test_a_rolling_restart_fails_no_call(self):
        clients = [
            self.client_with_call("tcp", self.start_balancer("HAProxy for TCP")),
            self.client_without_retries("haproxy", self.start_balancer("HAProxy for gRPC")),
            self.client_without_retries("nginx", self.start_balancer("nginx for gRPC")),
        ]
        with self.counting(clients) as wait_for_calls:
            leader = self.nodes.ready()
            for node in [self.nodes.followers(leader)[0], leader] * (5 if settings.FULL else 1):
                node.popen.terminate()
                self.assertEqual(node.wait_exit(), 0)
                node.start()
                self.nodes.ready()
                wait_for_calls(3 * CALLS)

    def test_a_grpc_proxy_forwards_no_health_watch_and_keeps_a_busy_connection(self):
        def connections_to(address):
            _, listing, _ = process.run(["ss", "-Htn", "state", "established", "dst", address])
            return [line.split()[2] for line in listing.splitlines()]

        for heading in GRPC_PROXIES:
            address = self.start_balancer(heading)
            options = [("grpc.default_authority", NAME), ("grpc.enable_retries", 0)]
            connection = self.enterContext(grpc.secure_channel(address, self.nodes.identity.grpc(), options))

            # At a frozen node, the watch would hold all calls of its channel.
            with self.assertRaises(grpc.RpcError, msg=heading) as ended:
                next(connection.unary_stream("/grpc.health.v1.Health/Watch")(b"", timeout=SECONDS))
            self.assertEqual(ended.exception.code(), grpc.StatusCode.UNIMPLEMENTED, heading)

            # By default, nginx closes a connection after 1,000 calls.
            (before,) = connections_to(address)
            for _ in range(1100):
                connection.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=SECONDS)
            self.assertEqual(connections_to(address), [before], heading)

    def test_a_balancer_that_requires_a_cluster_passes_no_call_to_another(self):  # SV27
        cluster_id = self.nodes.leader().status_now().cluster_id
        own, other = f"{cluster_id:016x}", f"{cluster_id ^ 1:016x}"
        request = pb.ProposeRequest(command=b"incr strays 1")

        def propose_once(port, *metadata):
            options = [("grpc.default_authority", NAME)]
            with grpc.secure_channel(f"127.0.0.1:{port}", self.nodes.identity.grpc(), options) as connection:
                rpc.LockstepStub(connection).Propose(request, timeout=SECONDS, metadata=metadata)

        for heading in (balancers.TCP, *GRPC_PROXIES):
            right = self.balancers.start(heading, cluster_id=own)

            # The call arrives before HAProxy has checked all nodes.
            wrong = self.balancers.start(heading, cluster_id=other)
            for _ in range(3):
                self.assertRaises(grpc.RpcError, propose_once, wrong)

            # The balancer's id does not replace the client's.
            with self.assertRaisesRegex(grpc.RpcError, "not a member of the cluster", msg=heading):
                propose_once(right, ("lockstep-cluster-id", other))

            client = self.client_with_call("own", f"127.0.0.1:{right}")
            self.assertEqual(client.send(pb.ProposeRequest(command=b"incr strays 0")).reply, b"0", heading)

    def test_clients_continue_when_a_node_is_isolated_or_killed(self):
        # The TCP balancer sends three clients to three different nodes.
        clients = []
        for heading in ("HAProxy for TCP", "HAProxy for gRPC", "nginx for gRPC"):
            address = self.start_balancer(heading)
            for number in range(3):
                client = self.client_with_call(f"{heading.replace(' ', '-')}-{number}", address)
                for _ in range(3):
                    client.send(pb.ProposeRequest(command=b"incr other 1"))
                clients.append(client)

        with self.counting(clients) as wait_for_calls:
            leader = self.nodes.ready()
            follower = self.nodes.followers(leader)[0]
            self.network.isolate(follower.name)
            until(lambda: follower.readyz()[0] == 503, SECONDS, "the isolated node is not ready")
            wait_for_calls(4)

            self.network.heal()
            self.nodes.ready().kill()
            wait_for_calls()


if __name__ == "__main__":
    network.enter()
    main()
