# SPDX-License-Identifier: Apache-2.0
"""Clients behind the configurations of docs/load-balancers.md, while nodes restart, die and are isolated."""

import contextlib
import pathlib
import re
import shutil
import socket
import sys
import threading
from concurrent import futures

import grpc

from harness import network, ports, process, settings
from harness.api import pb, rpc
from harness.case import Case, main
from harness.waiting import until

sys.path.append(str(settings.SOURCE / "examples/service"))
import channel

GUIDE = (settings.SOURCE / "docs/load-balancers.md").read_text()
NAME = "db.example.org"
SECONDS = settings.timeout(60)
CALLS = 12  # enough for a balancer to try every node several times
# In a user namespace, root is the only user that nginx can give its directories to.
NGINX = """daemon off; master_process off; user root; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    %s
}"""


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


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
        for node in self.nodes.nodes:
            self.nodes.authority.node(node.name, "--host", NAME, host=node.host)

        self.files = pathlib.Path(self.directory, "proxy")
        self.files.mkdir()
        proxy = self.nodes.grant("proxy", ["write"])
        server = self.nodes.authority.node("n1", "--host", NAME, host=self.nodes.nodes[0].host)
        for name, identity in (("proxy", proxy), ("db", server)):
            (self.files / f"{name}.pem").write_text(identity.certificate.read_text() + identity.key.read_text())
            shutil.copy(identity.key, self.files / f"{name}.key")
        for name in ("ca.pem", "callers.pem"):
            shutil.copy(proxy.ca, self.files / name)

        self.nodes.start().ready()

    def start_balancer(self, heading):
        """Run the configuration under this heading of the guide, and return its address."""
        program, text = re.search(rf"(?s)\n## {heading}\n.*?```(\w+)\n(.*?\n)```", GUIDE).groups()
        port = ports.free_port()
        text = text.replace("7400", str(port)).replace("10.0.0.", network.PREFIX).replace("/etc/proxy", str(self.files))

        file = self.files / f"{port}.conf"
        file.write_text(NGINX % text if program == "nginx" else text)
        arguments = ["-e", "stderr", "-p", ".", "-c"] if program == "nginx" else ["-db", "-n", "100", "-f"]
        log = file.with_suffix(".log")
        command = [shutil.which(program) or f"/usr/sbin/{program}", *arguments, file]
        self.addCleanup(process.end, process.start(command, log, directory=self.files))
        until(lambda: is_listening(port), SECONDS, log.read_text)
        return f"127.0.0.1:{port}"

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

    def test_clients_continue_when_a_node_is_isolated_or_killed(self):
        # A balancer sends the health watches of three clients to three different nodes.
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
