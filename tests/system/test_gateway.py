# SPDX-License-Identifier: Apache-2.0
"""Callers with tokens, behind the gateway of docs/load-balancers.md. The machine is tests/support/service_machine.c."""

import base64
import http.client
import json
import re
import ssl
import subprocess
import time
import tomllib
import uuid
from concurrent import futures

import grpc

from harness import balancers, process, settings
from harness.case import Case, full_length_only, main, say
from harness.cluster import STEADY
from harness.waiting import until
from test_calls import SUPPORT, Note, Status, status_details

HEADING = "HAProxy for tokens"
SECONDS = settings.timeout(60)
LONGEST_NAME = "g" * int(re.search(r"leaves\s+(\d+)\s+for\s+the\s+name", balancers.GUIDE)[1])
NO_ANSWER = 0  # curl's status


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def method(channel, name, shape="unary_unary"):
    return getattr(channel, shape)(f"/test.v1.Counter/{name}", Note.SerializeToString, Note.FromString)


class Issuer:
    """Signs JSON Web Tokens with RS256."""

    def __init__(self, key):
        self.key = key
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)

    def public_key(self):
        return subprocess.check_output(["openssl", "pkey", "-in", self.key, "-pubout"])

    def token(self, subject, **changes):
        """A claim that is None is left out."""
        claims = {"sub": subject, "aud": "lockstep", "exp": int(time.time()) + 3600} | changes
        parts = {"alg": "RS256", "typ": "JWT"}, {name: value for name, value in claims.items() if value is not None}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in parts)
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed.encode())
        return f"{signed}.{encoded(signature)}"


class Gateway(Case):
    def setUp(self):
        super().setUp()
        access = re.search(rf"(?s)## {HEADING}\n.*?```toml\n(.*?)```", balancers.GUIDE)[1]
        self.permissions = tomllib.loads(access.replace("shop.v1.Shop", "test.v1.Counter"))["access"]["gw"]

        self.nodes = self.cluster(nodes=1, tls=True, machine=str(SUPPORT / "service_machine_1.so"), sections=STEADY)
        self.balancers = balancers.Balancers(self)
        self.proxy = self.balancers.issue_certificates(self.nodes, "gw", self.permissions)
        self.client = self.nodes.grant("direct", self.permissions[1:])
        self.longest = self.nodes.grant(LONGEST_NAME, self.permissions)
        self.node = self.nodes.start().ready()

        self.issuer = Issuer(self.balancers.files / "issuer.key")
        (self.balancers.files / "jwt.pem").write_bytes(self.issuer.public_key())
        self.connect(str)

    def connect(self, edit, cluster_id=""):
        def for_one_node(text):
            return edit(
                re.sub(r"10\.0\.0\.\d:7401", self.node.client_endpoint, text).replace(":7400", "127.0.0.1:7400")
            )

        self.port = self.balancers.start(HEADING, for_one_node, cluster_id)
        trust = grpc.ssl_channel_credentials(self.proxy.ca.read_bytes())
        options = [("grpc.default_authority", balancers.NAME)]
        self.channel = self.enterContext(grpc.secure_channel(f"127.0.0.1:{self.port}", trust, options))

    def call(self, token, name, note, *metadata):
        credentials = grpc.access_token_call_credentials(token) if token else None
        return method(self.channel, name)(note, SECONDS, metadata, credentials)

    def rejection(self, *arguments):
        with self.assertRaises(grpc.RpcError) as caught:
            self.call(*arguments)
        return caught.exception

    def curl(self, token, path, *flags):
        """Return the status and the body."""
        host = f"{balancers.NAME}:{self.port}"
        command = ["curl", "-s", "--noproxy", "*", "--cacert", self.proxy.ca, "--resolve", f"{host}:127.0.0.1"]
        command += ["-H", f"Authorization: Bearer {token}"] if token else []
        _, out, _ = process.run([*command, "-w", "%{http_code}", *flags, f"https://{host}{path}"])
        return int(out[-3:]), out[:-3].strip()

    def test_a_gateway_that_requires_a_cluster_passes_no_call_to_another(self):  # SV27
        token, cluster_id = self.issuer.token("ada"), self.node.status_now().cluster_id
        as_json = "/test.v1.Counter/Add", "-d", '{"number":1}'

        self.connect(str, f"{cluster_id ^ 1:016x}")
        self.assertEqual(self.rejection(token, "Add", Note(number=1)).code(), Status.UNAVAILABLE)
        self.assertEqual(self.curl(token, *as_json)[0], 503)

        self.connect(str, f"{cluster_id:016x}")
        self.assertEqual(self.call(token, "Add", Note(number=1)).number, 1)
        self.assertEqual(self.curl(token, *as_json)[0], 200)

    def test_only_a_valid_token_names_the_caller(self):  # F19
        ada, bob, who = self.issuer.token("ada"), self.issuer.token("bob"), Note(text="who")
        as_json = "/test.v1.Counter/Add", "-d", '{"text":"who"}'

        self.assertEqual(self.call(ada, "Add", who).text, "gw/ada")
        self.assertEqual(self.call(bob, "Get", who).text, "gw/bob")
        self.assertEqual(self.call(bob, "Add", who, *[("lockstep-caller", "ada")] * 2).text, "gw/bob")
        for version in "--http1.1", "--http2":
            self.assertEqual(self.curl(ada, *as_json, version), (200, '{"text":"gw/ada"}'))
            self.assertEqual(
                self.curl(bob, *as_json, version, "-H", "Lockstep-Caller: ada"), (200, '{"text":"gw/bob"}')
            )

        now = int(time.time())
        invalid = {
            "no token": None,
            "expired": self.issuer.token("ada", exp=now - 1),
            "no expiry": self.issuer.token("ada", exp=None),
            "not valid yet": self.issuer.token("ada", nbf=now + 3600),
            "another audience": self.issuer.token("ada", aud="other"),
            "no audience": self.issuer.token("ada", aud=None),
            "no subject": self.issuer.token(None),
            "a line break": self.issuer.token("ada\r\nx: y"),
            "a slash": self.issuer.token("ada/x"),
            "a long subject": self.issuer.token("a" * 61),
        }
        for why, token in invalid.items():
            forged = "lockstep-caller", "ada"
            self.assertEqual(self.rejection(token, "Add", who, forged).code(), Status.UNAUTHENTICATED, why)
            self.assertEqual(self.curl(token, *as_json, "-H", ": ".join(forged))[0], 401, why)

        for path in "/metrics", "/status.json":
            self.assertEqual(self.curl(ada, path)[0], 403, path)
        self.assertEqual(self.curl(ada, "/v1/propose", "-d", "x")[0], 403)

    def test_a_hashed_subject_fits_behind_the_longest_name_that_the_guide_allows(self):
        (self.balancers.files / "gw.pem").write_text(
            self.longest.certificate.read_text() + self.longest.key.read_text()
        )
        hashed = re.search(r"send\s+`(%.*?)`", balancers.GUIDE)[1]
        self.connect(lambda text: text.replace("%[var(txn.sub)]", hashed))

        subjects = "ada/x", "a" * 200, "a" * 201
        names = {self.call(self.issuer.token(subject), "Add", Note(text="who")).text for subject in subjects}
        self.assertEqual([len(name) for name in names], [63] * len(subjects))

    def follow_as_json(self, token):
        """Open a stream, and return its connection once it has been answered."""
        trust = ssl.create_default_context(cafile=self.proxy.ca)
        trust.check_hostname = False
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=trust, timeout=SECONDS)
        self.addCleanup(connection.close)

        headers = {"Authorization": f"Bearer {token}", "Host": balancers.NAME}
        connection.request("POST", "/test.v1.Counter/Follow", "{}", headers)
        self.assertEqual(connection.getresponse().status, 200)
        return connection

    def connect_with_limits(self, **limits):
        """Replace the numbers of these ACLs. The rate is counted per hour, so that the test's speed does not matter."""

        def edit(text):
            for acl, limit in limits.items():
                text = re.sub(rf"(acl {acl} \w+ gt) \d+", rf"\1 {limit}", text)
            return text.replace("http_req_rate(1s)", "http_req_rate(1h)")

        self.connect(edit)

    def test_a_flood_of_json_calls_is_rejected_but_not_a_bulk_load(self):
        ada, bob = self.issuer.token("ada"), self.issuer.token("bob")
        as_json = "/test.v1.Counter/Add", "-d", "{}"
        self.connect_with_limits(many=5, fast=2)

        connections = [self.follow_as_json(ada) for _ in range(5)]
        for version in ["--http1.1", "--http2"] * 2:
            self.assertEqual(self.curl(ada, *as_json, version)[0], 429)
            self.assertEqual(self.curl(bob, *as_json, version)[0], 200)
        self.call(ada, "Add", Note())

        def is_admitted():
            self.call(bob, "Add", Note(number=1))  # HAProxy notices the closed connection when it writes to it
            return self.curl(ada, *as_json)[0] == 200

        connections[0].close()
        until(is_admitted, SECONDS, "a call in place of the closed stream")

    def test_a_caller_opens_streams_up_to_its_limit_and_then_gets_a_retryable_status(self):
        ada, bob = self.issuer.token("ada"), self.issuer.token("bob")
        self.connect_with_limits(many=1, full=4)

        for _ in range(4):
            self.follow_as_json(ada)
        self.assertEqual(self.curl(ada, "/test.v1.Counter/Add", "-d", '{"number":1}')[0], 429)

        follow = method(self.channel, "Follow", "unary_stream")
        streams = [follow(Note(), SECONDS, credentials=grpc.access_token_call_credentials(ada)) for _ in range(4)]
        for stream in streams:
            next(stream)
        self.assertEqual(self.rejection(ada, "Add", Note(number=1)).code(), Status.UNAVAILABLE)
        self.assertEqual(self.call(bob, "Add", Note(number=2)).number, 2)

    def test_the_limits_admit_a_bulk_load_beside_many_streams_over_grpc(self):
        ada = grpc.access_token_call_credentials(self.issuer.token("ada"))
        follow, add = method(self.channel, "Follow", "unary_stream"), method(self.channel, "Add")

        streams = []
        for _ in range(200):
            streams.append(follow(Note(), SECONDS, credentials=ada))
            next(streams[-1])
        for call in [add.future(Note(), SECONDS, credentials=ada) for _ in range(200)]:
            call.result()

    def test_a_token_with_a_wrong_signature_reaches_no_node(self):
        header, claims, _ = self.issuer.token("ada").split(".")
        forged = [
            Issuer(self.balancers.files / "other.key").token("ada"),
            f"{header}.{claims}.{self.issuer.token('bob').split('.')[2]}",
            encoded(b'{"alg":"none"}') + f".{claims}.",
        ]

        # Debian 12's HAProxy may close the connection instead of answering.
        for token in forged:
            self.assertIn(self.curl(token, "/add", "-d", '{"number":1}')[0], (401, NO_ANSWER))
        with grpc.secure_channel(self.node.client_endpoint, self.client.grpc()) as direct:
            self.assertEqual(method(direct, "Get")(Note(), SECONDS).number, 0)

    def test_only_the_first_sender_of_a_generated_key_gets_the_reply(self):  # E11
        ada, bob = self.issuer.token("ada"), self.issuer.token("bob")
        key = "idempotency-key", f"lockstep-{time.time_ns() // 1000000}-{uuid.uuid4().hex}"
        payment = Note(number=100)
        self.assertEqual(self.call(ada, "Add", payment, key).number, 100)
        self.assertEqual(self.rejection(bob, "Add", payment, key).code(), Status.ALREADY_EXISTS)

        # Another gateway for the same caller, and a client that is no proxy.
        for identity, metadata in (self.longest, [key, ("lockstep-caller", "ada")]), (self.client, [key]):
            channel = self.enterContext(grpc.secure_channel(self.node.client_endpoint, identity.grpc()))
            with self.assertRaises(grpc.RpcError) as caught:
                method(channel, "Add")(payment, SECONDS, metadata)
            self.assertEqual(caught.exception.code(), Status.ALREADY_EXISTS)

        self.assertEqual(self.call(ada, "Add", payment, key).number, 100)
        self.assertEqual(self.call(ada, "Get", Note()).number, 100)

    def test_an_own_key_tells_a_caller_nothing_about_another_and_streams_pass(self):  # F19
        ada, bob = self.issuer.token("ada"), self.issuer.token("bob")
        follow = method(self.channel, "Follow", "unary_stream")
        totals = follow(Note(number=1), SECONDS, credentials=grpc.access_token_call_credentials(ada))

        key = "idempotency-key", "order-1"
        for _ in range(2):
            rejection = self.rejection(ada, "Add", Note(text="details", number=3), key)
            self.assertEqual(status_details(rejection), ["", "xxx"])
            self.assertEqual(self.call(bob, "Add", Note(text="who"), key).text, "gw/bob")

        self.call(bob, "Add", Note(number=1))
        self.assertEqual(next(totals).number, 1)
        totals.cancel()

    @full_length_only
    def test_a_caller_overtakes_the_expensive_commands_of_another(self):
        ada = grpc.access_token_call_credentials(self.issuer.token("ada"))
        bob = self.issuer.token("bob")
        add = method(self.channel, "Add")

        for _ in range(3):
            flood = [add.future(Note(text="slow", number=1), 10 * SECONDS, credentials=ada) for _ in range(150)]
            before = flood[10].result().number
            waited = self.call(bob, "Add", Note()).number - before
            say(f"behind 150 expensive commands of another caller, a caller waited for {waited}")
            self.assertEqual(len({call.result().number for call in flood}), 150)

    def call_as(self, channel, callers):
        add = method(channel, "Add")
        with futures.ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda name: add(Note(number=1), SECONDS, [("lockstep-caller", name)]), callers))

    @full_length_only
    def test_many_callers_add_no_metrics(self):
        proxy = self.enterContext(grpc.secure_channel(self.node.client_endpoint, self.proxy.grpc()))
        self.call_as(proxy, ["ada"] * 1000)
        lines = len(self.node.get("/metrics")[1].splitlines())

        for first in range(0, 100_000, 5000):
            self.call_as(proxy, [f"caller-{number}" for number in range(first, first + 5000)])
            self.restart_hang_timer()

        self.assertEqual(len(self.node.get("/metrics")[1].splitlines()), lines)


if __name__ == "__main__":
    main()
