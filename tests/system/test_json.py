# SPDX-License-Identifier: Apache-2.0
"""Calls by HTTP/1.1, as curl and Python's http.client see them.

The service is that of tests/support/service_machine.c.
"""

import functools
import http.client
import json
import pathlib

from harness import process, settings
from harness.case import Case, main
from harness.cluster import STEADY

SUPPORT = settings.BUILD / "tests/support"
COUNTER = "/test.v1.Counter/"


class Json(Case):
    def begin(self, nodes=1, machine=SUPPORT / "service_machine_1.so"):
        self.nodes = self.cluster(nodes=nodes, machine=str(machine), sections=STEADY).start()
        self.leader = self.nodes.ready()
        self.node = self.nodes.followers(self.leader)[0] if nodes > 1 else self.leader
        self.connection = self.connect()

    def connect(self, identity=None):
        kind = (
            functools.partial(http.client.HTTPSConnection, context=identity.ssl())
            if identity
            else http.client.HTTPConnection
        )
        connection = kind(self.node.client_endpoint, timeout=settings.timeout(30))
        self.addCleanup(connection.close)
        return connection

    def ask(self, path, body=None, method="POST", connection=None, **headers):
        connection = connection or self.connection
        connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
        return connection.getresponse()

    def call(self, *arguments, **options):
        response = self.ask(*arguments, **options)
        return response.status, json.loads(response.read())

    def follow(self, **request):
        return self.ask(COUNTER + "Follow", request, connection=self.connect())

    def fails(self, status, code, words, *arguments, **options):
        response = self.ask(*arguments, **options)
        error = json.loads(response.read())
        self.assertEqual((response.status, error["code"], error["error"]), (status, code, error["message"]), error)
        self.assertIn(words, error["error"])
        return response.getheader("lockstep-outcome")

    def curl(self, path, *flags):
        _, output, errors = process.run(
            ["curl", "-sS", "--noproxy", "*", *flags, self.node.client_endpoint + path], settings.timeout(30)
        )
        return output + errors

    def test_a_follower_serves_every_kind_of_method_until_an_upgrade_and_a_stop(self):
        self.begin(nodes=3)
        totals = self.follow(number=1)
        self.assertEqual(self.curl(COUNTER + "Add", "-d", '{"number":1}'), '{"number":"1"}\n')
        self.assertEqual(self.call("/v2/add", {"number": "1"}), (200, {"number": "2"}))
        self.assertEqual(self.call(COUNTER + "AddEach", {"number": 1}), (200, {"result": {"number": "3"}}))
        self.assertEqual([totals.read1() for _ in range(3)], [b'{"result":{"number":"%d"}}\n' % n for n in (1, 2, 3)])
        self.assertEqual(self.ask("/total", method="HEAD").read(), b"")
        self.assertEqual(self.call("/total", method="GET"), (200, {"number": "3"}))
        self.assertEqual(self.curl(COUNTER + "Node", "-X", "POST"), '{"text":"%s"}\n' % self.node.name)
        self.assertEqual(self.curl(COUNTER + "Talk", "-0", "-d", '{"text":"bye"}'), '{"result":{"number":"1"}}\n')
        self.assertIn("< HTTP/1.1 100 Continue", self.curl("/total", "-v", "-H", "Expect: 100-continue", "-d", "{}"))
        large = self.follow(number=1, text="large")
        self.assertEqual([len(json.loads(large.readline())["result"]["text"]) for _ in range(3)], [2 << 20] * 3)

        code, _, errors = process.run(
            [
                settings.PROGRAM,
                "machine",
                "upgrade",
                SUPPORT / "service_machine_2.so",
                "--to",
                self.leader.client_endpoint,
            ],
            seconds=settings.timeout(60),
        )
        self.assertEqual(code, 0, errors)
        error = json.loads(totals.read())["error"]
        self.assertEqual((error["grpc_code"], error["http_code"]), (14, 503))
        self.assertIn("upgraded", error["message"])
        totals = self.follow(number=3)
        totals.readline()
        self.node.terminate()
        self.assertIn("stopping", json.loads(totals.read())["error"]["message"])

    def test_a_mistake_costs_one_clear_error(self):  # SV14
        self.begin()
        maps = pathlib.Path(f"/proc/{self.node.pid}/maps")
        self.assertEqual(self.fails(400, 3, "number", "/add", {"number": "many"}), "not-appended")
        self.assertNotIn("libprotobuf.so", maps.read_text())
        self.fails(400, 3, "not a valid test.v1.Note", "/add", b"\xff\x00")
        self.fails(400, 3, "not a valid test.v1.Note", "/add", '{"text":' + "[" * 60_000)
        self.assertEqual(self.fails(404, 5, "nö", "/add", {"text": "refuse", "number": 5}), "refused")
        self.fails(409, 6, "nö", COUNTER + "AddEach", {"text": "refuse", "number": 6})
        self.fails(404, 12, "no method", COUNTER + "Unserved")
        self.fails(405, 12, "use POST", "/add", method="GET")
        self.fails(403, 7, "web page", "/add", {"number": 1}, Origin="null")
        self.fails(403, 7, "allow_hosts", "/add", {"number": 1}, Host="evil.example")
        self.fails(405, 12, "use POST", "/total", method="DELETE")
        self.assertEqual(self.fails(400, 3, "nubmer", "/add", {"nubmer": 1}), "not-appended")
        self.assertEqual(self.fails(400, 3, "no parameters", "/add?number=1"), "not-appended")
        self.assertEqual(
            self.fails(503, 14, "not a member", "/add", **{"Lockstep-Cluster-Id": "0" * 16}), "not-appended"
        )
        lines = [json.loads(line) for line in self.follow(text="refuse")]
        self.assertEqual(
            lines,
            [
                {"result": {}},
                {"error": {"grpc_code": 5, "http_code": 404, "message": "nö", "http_status": "Not Found"}},
            ],
        )
        huge = self.ask("/add", b" " * (20 << 20), connection=self.connect())
        self.assertEqual((huge.status, huge.read()), (413, b"the body is too long\nthe limit is 4.0 MiB\n"))
        self.assertEqual(self.call("/total"), (200, {}))
        self.nodes.stop()

    def test_json_has_the_limits_of_grpc(self):  # SV14
        self.begin()
        self.assertEqual(self.call("/add", {"number": 1, "text": "a" * (1500 << 10)}), (200, {"number": "1"}))
        for size in 4 << 20, 40 << 20:
            self.assertEqual(len(self.call("/total", {"text": "large", "number": size})[1]["text"]), size)
        self.assertEqual(self.call("/total"), (200, {"number": "1"}))
        self.nodes.stop()

    def test_a_key_compares_messages_and_not_their_spelling(self):  # E11
        self.begin()
        key = {"Idempotency-Key": "7f3a"}
        for body in '{"number":5,"text":"a"}', '{ "text": "\\u0061", "number": "5" }':
            self.assertEqual(self.call("/add", body, **key), (200, {"number": "5"}))
        self.fails(400, 3, "another request", "/add", {"number": 6, "text": "a"}, **key)

    def test_a_call_needs_its_permission_for_as_long_as_it_runs(self):  # F3, F5, F10
        nodes = self.cluster(nodes=1, tls=True, machine=str(SUPPORT / "service_machine_1.so"))
        ann, till = nodes.grant("ann", ["read"]), nodes.grant("till", [f"write:{COUNTER}Add"])
        self.node = nodes.start().ready()
        self.fails(401, 16, "requires TLS", "/total", connection=self.connect())
        self.connection = self.connect(till)
        self.assertEqual(self.ask("/v2/add").read().strip(), b"{}")
        self.fails(403, 7, f'"write:{COUNTER}AddEach"', COUNTER + "AddEach")
        self.fails(403, 7, 'permission "write"', "/v1/propose")
        self.connection = self.connect(ann)
        for path in "/add", "/v1/propose":
            self.fails(403, 7, 'client ann lacks the permission "write"', path)
        totals = self.ask(COUNTER + "Follow")
        self.assertEqual(totals.readline(), b'{"result":{}}\n')
        nodes.grant("ann", ["monitor"])
        self.assertIn('lacks the permission "read"', json.loads(totals.read())["error"]["message"])

    def test_curl_reaches_a_machine_without_a_service(self):
        self.begin(machine="kv")
        self.assertEqual(
            self.ask("/v1/propose", "put greeting hello").read(), self.node.write(b"put greeting hello").reply
        )
        self.assertEqual(self.curl("/v1/query", "-d", "get greeting"), "hello")
        for value in "once", "twice":
            self.curl("/v1/propose", "-H", "Idempotency-Key: 7f3a", "-d", f"put key {value}")
            self.assertEqual(self.curl("/v1/query", "-d", "get key"), "once")
        refused, expected = self.ask("/v1/propose", "nonsense"), self.node.write(b"nonsense")
        self.assertEqual(
            (refused.status, int(refused.getheader("lockstep-code")), refused.read()),
            (409, expected.code, expected.reply),
        )
        self.fails(400, 3, "no parameters", "/v1/query?kind=6", "get greeting")
        self.fails(405, 12, "use POST", "/v1/query", method="GET")
        self.nodes.stop()


if __name__ == "__main__":
    main()
