# SPDX-License-Identifier: Apache-2.0
"""Quotas, clients' names in the log, and folders that others may write: see server/api/README.md."""

import contextlib
import json
import shutil

import grpc

from harness import http2, process, settings
from harness.api import CALL_SECONDS, Client, pb
from harness.case import Case, main
from harness.cluster import until

LOCKSTEP = b"/lockstep.v1.Lockstep/"
NEVER = pb.QueryRequest(query=b"get x", consistency=pb.CONSISTENCY_LOCAL, min_index=1 << 60).SerializeToString()
CALLS = [(b"ProposeStream", None), (b"Query", http2.message(NEVER)), (b"OpenSession", http2.message(b""))] * 100
COMMANDS = pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"put greedy x")] * 500).SerializeToString()


def refusal(call):
    try:
        call()
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"
    return ""


class Quotas(Case):
    def connect(self, node, identity):
        client = Client(node.client_endpoint, identity=identity)
        self.addCleanup(client.close)
        return client

    def lockstep(self, *words, code=0):
        ended, out, errors = process.run([settings.PROGRAM, *words], settings.timeout(30))
        self.assertEqual(ended, code, out + errors)
        return out if code == 0 else errors

    def open_stream(self, node, context):
        """Return a connection with a stream of commands, number 1. None = the node has refused the connection."""
        connection = http2.Connection(node.host, node.client_port)
        self.addCleanup(connection.close)
        with contextlib.suppress(OSError):
            connection.socket = context.wrap_socket(connection.socket, server_hostname=node.host)
            connection.greet(http2.setting(4, 0x7FFFFFFF))
            connection.send(http2.window(0) + http2.call(1, LOCKSTEP + b"ProposeStream", None))
            return connection if connection.is_read() else None
        return None

    def test_a_greedy_client_gets_its_quota_and_an_honest_client_is_served(self):
        quota = 50
        cluster = self.cluster(
            nodes=1,
            tls=True,
            ring=64 << 20,
            sections={"limits": {"connections": 4 * quota}, "testing": {"sessions": 1600}},
        )
        greedy, honest = (cluster.grant(name, ["read", "write"]) for name in ("greedy", "honest"))
        node = cluster.start().settled()
        probe = self.connect(node, greedy)
        keeps_busy = probe.lockstep.Watch(pb.WatchRequest(prefix=b"nothing"))
        next(keeps_busy)

        context = greedy.ssl(["h2"])
        kept = [connection for _ in range(quota + 20) if (connection := self.open_stream(node, context))]
        self.assertEqual(len(kept), quota - 1)
        until(
            lambda: f"client greedy has reached its quota of {quota} connections" in node.output.read_text(),
            settings.timeout(20),
            node.tail,
        )

        calls = b"".join(
            http2.call(2 * number + 3, LOCKSTEP + method, data, (b"grpc-timeout", b"600S"))
            for number, (method, data) in enumerate(CALLS)
        )
        for connection in kept:
            connection.send(calls)
            self.assertTrue(connection.is_read())
        for limit, call in {
            "4096 waiting queries": lambda: probe.query(b"get a"),
            "4096 streams and watchers": lambda: list(probe.lockstep.ProposeStream(iter([]), timeout=CALL_SECONDS)),
            "100 sessions": lambda: probe.lockstep.OpenSession(pb.OpenSessionRequest(), timeout=CALL_SECONDS),
        }.items():
            expected = f"RESOURCE_EXHAUSTED: client greedy has reached its quota of {limit};"
            until(
                lambda: expected in refusal(call), settings.timeout(20), lambda: f"{expected} and not {refusal(call)}"
            )

        client = self.connect(node, honest)  # no call is repeated, so a single refusal fails the test
        session = client.lockstep.OpenSession(pb.OpenSessionRequest(), timeout=CALL_SECONDS).session
        for seq in range(1, settings.by_length(6, 6, 100)):
            for connection in kept:  # together far more than the node admits at a time
                connection.send(http2.frame(http2.DATA, 0, 1, http2.message(COMMANDS)))
            client.propose(b"put a b", session=session, seq=seq)
            client.query(b"get a")

    def test_streams_on_one_connection_are_limited_by_the_quota_and_hold_up_no_call(self):
        quota = 1311  # more than a new connection has space for
        cluster = self.cluster(nodes=1, sections={"limits": {"client_quota": 8}})
        client = self.connect(cluster.start().settled(), None)

        def watch():
            return client.lockstep.Watch(pb.WatchRequest(prefix=b"nothing"), timeout=settings.timeout(60))

        watches = [watch() for _ in range(quota)]
        for stream in watches:
            self.addCleanup(stream.cancel)
            next(stream)

        self.assertIn(f"has reached its quota of {quota} streams and watchers", refusal(lambda: next(watch())))
        client.propose(b"put a b")

    def test_the_log_names_the_client_of_each_command(self):
        cluster = self.cluster(nodes=2, tls=True)
        billing = cluster.grant("billing", ["write"])
        leader = cluster.start_steady()
        self.connect(cluster.followers(leader)[0], billing).propose(b"put forwarded 1")
        message = pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=b"put streamed 1")])
        list(leader.client.lockstep.ProposeStream(iter([message])))

        tail = [
            "tail",
            "--to",
            leader.client_endpoint,
            *cluster.identity.flags(),
            "--from",
            "1",
            "--count",
            "2",
            "-o",
            "json",
            "--timeout",
            "2m",
        ]
        for words in (tail, [*tail, "--results"]):
            self.assertEqual(
                [json.loads(line)["client"] for line in self.lockstep(*words).splitlines()], ["billing", "admin"]
            )
        cluster.stop()
        self.assertIn("client=billing bytes=15  put forwarded 1\n", self.lockstep("inspect", leader.data, "--commands"))

    def test_a_folder_that_others_may_write_is_refused(self):
        cluster = self.cluster(nodes=1, machine="machines/kv.so")
        data, machines = cluster["n1"].data, cluster.directory / "machines"
        (data / "plugins").mkdir(parents=True)
        machines.mkdir()
        shutil.copy(settings.BUILD / "kv.so", machines)
        for path in (data, data / "plugins", machines, machines / "kv.so"):
            path.chmod(0o757)
            self.assertIn(f"chmod go-w {path}\n", self.lockstep("serve", "--config", cluster.config, code=2))
            path.chmod(0o755)
        cluster.start().leader()


if __name__ == "__main__":
    main()
