# SPDX-License-Identifier: Apache-2.0
"""TLS and permissions on the client port, as grpcio, curl and openssl see them."""

import json
import pathlib
import re
import time

import grpc

from harness import process, settings
from harness.api import CALL_SECONDS, NOT_APPENDED, Client, admin_pb2, fate, pb
from harness.case import Case, main
from harness.tls import Authority
from harness.waiting import until


class Access(Case):
    def start(self, cluster):
        self.node = cluster.start().leader()

    def run_tool(self, *command, stdin=b""):
        _, output, errors = process.run(command, settings.timeout(30), stdin=stdin)
        return output + errors

    def curl(self, path, *flags, scheme="https"):
        return self.run_tool("curl", "-sS", "--noproxy", "*", *flags, f"{scheme}://{self.node.client_endpoint}{path}")

    def metrics_by_tools(self, identity):
        """The outputs of curl and of openssl."""
        own = ["--cert", identity.certificate, "--key", identity.key] if identity.name else []
        return (
            self.curl("/metrics", "--cacert", identity.ca, *own),
            self.run_tool(
                "openssl",
                "s_client",
                "-quiet",
                "-verify_return_error",
                "-CAfile",
                identity.ca,
                *own,
                "-connect",
                self.node.client_endpoint,
                stdin=b"GET /metrics HTTP/1.0\r\n\r\n",
            ),
        )

    def grpc_error(self, identity):
        with Client(self.node.client_endpoint, identity=identity) as client, self.assertRaises(grpc.RpcError) as caught:
            client.admin.Overview(admin_pb2.OverviewRequest(), timeout=CALL_SECONDS)
        return caught.exception

    def audited(self, name, pattern, count=1):
        """Wait for lines whose reason matches, and return them."""

        def found():
            file = self.node.data / name
            lines = [json.loads(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []
            lines = [line for line in lines if re.search(pattern, line.get("why", ""))]
            return lines if len(lines) >= count else None

        return until(found, settings.timeout(20), pattern)

    def logged(self, words):
        until(lambda: words in self.node.output.read_text(), settings.timeout(20), words)

    def test_each_bad_certificate_has_its_own_sentence(self):
        cluster = self.cluster(nodes=1, tls=True)
        expired = cluster.grant("late", ["monitor"], "--valid", "1s")
        forged = Authority(pathlib.Path(self.directory, "other"), cluster.name).client("admin")
        forged.ca = cluster.identity.ca
        foreign = cluster.authority.client("guest", "--cluster", "elsewhere")
        self.start(cluster)
        time.sleep(max(0, expired.expires_s() + 1 - time.time()))
        for identity, alert, sentence in (
            (forged, "unknown ca", "client admin .* signed by CA"),
            (expired, "certificate expired", r"client late .* expired on \d"),
            (foreign, "handshake failure", "client guest of cluster elsewhere"),
        ):
            for output in self.metrics_by_tools(identity):
                self.assertIn("alert " + alert, output)
            self.assertEqual(self.grpc_error(identity).code(), grpc.StatusCode.UNAVAILABLE)
            self.audited("refusals.log", sentence, count=3)
        self.assertIn("certificate problem", self.curl("/livez", "--cacert", forged.key.parent / "ca.pem"))
        self.audited("refusals.log", "the other end does not trust CA")
        cluster.stop()

    def test_a_client_without_the_permission_is_told_why(self):
        cluster = self.cluster(nodes=1, tls=True)
        self.start(cluster)
        for identity, sentence in (
            (cluster.authority.client("guest"), 'client guest lacks the permission "monitor"'),
            (cluster.authority.node("n9"), "node n9 is not a client"),
            (cluster.authority.nobody, "a client without a certificate"),
        ):
            error = self.grpc_error(identity)
            self.assertEqual((error.code(), fate(error)), (grpc.StatusCode.PERMISSION_DENIED, NOT_APPENDED))
            for output in (error.details(), *self.metrics_by_tools(identity)):
                self.assertIn(sentence, output)
            self.assertEqual([self.node.get(path, identity)[0] for path in ("/livez", "/metrics")], [200, 403])
        self.assertIn("requires TLS", self.grpc_error(None).details())
        self.assertIn("requires TLS", self.curl("/metrics", scheme="http"))
        until(lambda: self.curl("/readyz", scheme="http") == "ok\n", settings.timeout(20), "a plain probe")
        self.assertFalse(self.node.has_problem("certificate_expiring"))
        cluster.stop()

    def test_tls_to_a_plain_port_is_explained_in_the_log(self):
        self.start(self.cluster(nodes=1))
        self.assertIn("wrong version number", self.curl("/livez"))
        stranger = Authority(pathlib.Path(self.directory, "other"), "other").nobody
        self.assertEqual(self.grpc_error(stranger).code(), grpc.StatusCode.UNAVAILABLE)
        self.logged("the other end began TLS, but this node has no [tls]")

    def test_an_operator_is_served_warned_and_audited(self):
        cluster = self.cluster(nodes=1, tls=True)
        cluster.authority.node("n1", "--valid", "11m")  # less than a sixth, since the certificate began an hour ago
        self.start(cluster)
        for output in self.metrics_by_tools(cluster.identity):
            seconds = int(re.search(r"^lockstep_certificate_expiry_seconds (\d+)", output, re.M)[1])
            self.assertAlmostEqual(seconds, 660 / 2, delta=660 / 2)
            self.assertNotIn("unexpected eof", output)
        self.assertTrue(self.node.has_problem("certificate_expiring", node="n1"))
        self.logged("this node's certificate expires on")
        value = self.random.randbytes(300_000).hex().encode()
        self.node.write(b"put large " + value)
        self.assertEqual(self.node.read(b"get large").reply, value)
        target = 'n9"}\n{"name":"\\'
        self.assertRaises(grpc.RpcError, self.node.client.transfer, target)
        line = self.audited("audit.log", "no other voter")[0]
        self.assertEqual(
            [line[key] for key in ("name", "call", "arguments", "outcome")],
            ["admin", "/lockstep.v1.Admin/TransferLeader", {"target": target}, "NOT_FOUND"],
        )
        self.assertRegex(f"{line['time']} {line['address']}", r"^\d{4}-.*Z 127\.0\.0\.1:\d+$")
        cluster.stop()

    def test_an_expiring_client_loses_no_call_until_the_end_and_is_out_afterwards(self):
        cluster = self.cluster(nodes=1, tls=True)
        cluster.grant("brief", ["read", "write"])
        self.start(cluster)
        self.node.write(b"put a 0")
        brief = cluster.authority.client("brief", "--valid", "8s")  # time for the first handshake
        valid_until = brief.expires_s()
        with Client(self.node.client_endpoint, identity=brief) as client:
            watch = client.lockstep.Watch(pb.WatchRequest(), timeout=settings.timeout(60))
            next(watch)
            with self.assertRaises(grpc.RpcError) as caught:
                while time.time() < valid_until + settings.timeout(30):  # with a GOAWAY at each half of the time
                    client.propose(b"put a 1")
                    time.sleep(0.05)
            self.assertGreaterEqual(time.time(), valid_until, caught.exception)
            self.assertRaises(grpc.RpcError, list, watch)
            self.assertRegex(watch.details(), "client brief .* expired on")
        cluster.stop()


if __name__ == "__main__":
    main()
