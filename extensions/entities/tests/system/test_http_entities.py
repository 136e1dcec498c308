# SPDX-License-Identifier: Apache-2.0
"""Entities by HTTP, with the machine openapi/board.c: a generated client, the statuses, and events across the loss of a
node."""

import http.client
import json
import pathlib
import re
import shutil

from harness import node as javascript
from harness import process, settings
from harness.case import Case, main
from harness.cluster import STEADY
from harness.waiting import until
from test_machine import build

SOURCE = settings.SOURCE / "extensions/entities/tests/system/openapi"
SECONDS = settings.timeout(60)


class Http(Case):
    def begin(self, nodes=1, **options):
        self.machine = str(build(SOURCE / "board.c", f"{self.directory}/board.so"))
        self.nodes = self.cluster(nodes=nodes, machine=self.machine, **options)

    def send(self, method, path, body=None, node=None, identity=None, **headers):
        endpoint = (node or self.node).client_endpoint
        connection = (
            http.client.HTTPSConnection(endpoint, timeout=SECONDS, context=identity.ssl())
            if identity
            else http.client.HTTPConnection(endpoint, timeout=SECONDS)
        )
        self.addCleanup(connection.close)
        connection.request(
            method,
            "/v1/" + path,
            json.dumps(body, separators=",:") if isinstance(body, dict) else body,
            {"Grpc-Timeout": f"{SECONDS}S", **{name.replace("_", "-"): value for name, value in headers.items()}},
        )
        return connection

    def call(self, *arguments, **options):
        return self.answer(self.send(*arguments, **options))

    def answer(self, connection):
        response = connection.getresponse()
        return response.status, json.loads(response.read())

    def fails(self, status, code, words, *arguments, **options):
        found, error = self.call(*arguments, **options)
        self.assertEqual((found, error.get("code")), (status, code), error)
        self.assertIn(words, error["message"])
        return error["outcome"]

    def next_event(self, stream):
        """Return the id and the data of the next event that has data."""
        fields = {}
        while (line := stream.readline().decode()) != "\n" or "data" not in fields:
            self.assertTrue(line, "the stream has ended")
            name, _, fields[name] = line.strip().partition(": ")
        return fields.get("id"), json.loads(fields["data"])

    def output(self, *command, directory=None):
        code, output, errors = process.run(command, seconds=settings.timeout(120), directory=directory)
        self.assertEqual(code, 0, output + errors)
        return output

    def await_vote(self, key, **options):
        """Send a request whose reply is deferred, and wait until the note has it."""
        waiting = self.send("POST", f"entities/note/{key}/await", {"ms": 3_600_000}, **options)
        until(
            lambda: self.call("GET", f"entities/note/{key}")[1].get("record", {}).get("waiter"),
            SECONDS,
            "the reply is pending",
        )
        return waiting


class Generated(Http):
    def test_a_client_from_openapi_typescript_passes_the_type_checker_and_works(self):
        modules = javascript.installed("extensions/entities/tests/system/openapi") / "node_modules"
        self.begin(sections=STEADY)
        self.node = self.nodes.start().ready()
        document = self.output(settings.PROGRAM, "machine", "schema", self.machine)
        self.assertEqual(self.call("GET", "openapi.json"), (200, json.loads(document)))

        folder = pathlib.Path(self.directory, "client")
        shutil.copytree(SOURCE, folder, ignore=shutil.ignore_patterns("node_modules"))
        (folder / "node_modules").symlink_to(modules)
        (folder / "board.json").write_text(document)
        self.output(
            "node", modules / "openapi-typescript/bin/cli.js", "board.json", "-o", "board.d.ts", directory=folder
        )
        self.output(
            "node",
            modules / "typescript/bin/tsc",
            "--strict",
            "--skipDefaultLibCheck",
            "--module",
            "nodenext",
            "--target",
            "es2022",
            "client.ts",
            directory=folder,
        )
        self.assertEqual(
            self.output("node", "client.js", "http://" + self.node.client_endpoint, directory=folder), "ok\n"
        )


class Paths(Http):
    def test_each_refusal_of_the_machine_has_its_status(self):  # SV28
        self.begin(sections=STEADY)
        self.node = self.nodes.start().ready()
        self.assertEqual(self.call("POST", "entities/note/../note", {"owner": 1}), (200, {"phase": "open"}))
        self.assertEqual(self.fails(400, 1001, "at byte 10", "POST", "entities/note/../vote", '{"points"7}'), "refused")
        self.fails(400, 1001, "points", "POST", "entities/note/../vote")
        self.fails(400, 1001, "UTF-8", "GET", "entities/note/%FF")
        self.fails(400, 1001, "colour", "GET", "entities/note/../scale?colour=red")
        self.fails(400, None, "colour", "GET", "entities/note?colour=red")
        self.fails(400, 1001, "no phase", "GET", "entities/note?phase=closed")
        self.fails(403, 1013, "", "POST", "entities/note/../audit")
        for path in (
            "entities/nope",
            "entities/nope/1",
            "entities/nope/1/scale",
            "events/nope",
            "openapi.json?type=nope",
        ):
            self.fails(404, 1014, "the types are note, jar", "GET", path)
        self.fails(404, 1014, "no message", "POST", "entities/note/../nope")
        self.fails(404, 1014, "no query", "GET", "entities/note/../vote")
        self.fails(404, 1004, "does not exist", "GET", "entities/note/.")
        self.fails(409, 7, "a vote needs points", "POST", "entities/note/../vote", {"points": 0})
        self.fails(409, 1000, "it is open", "POST", "entities/note/../note", {"owner": 1})
        self.fails(500, 1002, "a planted fault", "POST", "entities/note/../vote", {"points": -1})
        self.assertEqual(self.call("POST", "entities/note/../vote", {"points": 1}, Idempotency_Key="k")[0], 200)
        self.fails(422, 1012, "", "POST", "entities/note/../vote", {"points": 2}, Idempotency_Key="k")
        self.assertEqual(self.fails(504, 1010, "", "POST", "entities/note/../await", {"ms": 1}), "unknown")

        self.call("POST", "entities/note/2/note", {"owner": 1})
        waiting = self.await_vote(2)
        self.call("POST", "entities/note/2/erase")
        status, error = self.answer(waiting)
        self.assertEqual((status, error["code"], error["outcome"]), (410, 1011, "unknown"))

        largest = {"bytes": [255] * 15996}
        self.assertEqual(self.call("POST", "entities/jar/1/fill", largest)[0], 200)
        self.assertEqual(self.call("GET", "entities/jar/1")[1]["record"], largest)
        self.fails(429, 1005, "limit", "POST", "entities/jar/2/fill")
        self.assertEqual(
            self.send("POST", "entities/jar/1/fill", json.dumps(largest, indent=9)).getresponse().status, 200
        )
        self.assertEqual(self.send("POST", "entities/jar/1/fill", " " * (5 << 20)).getresponse().status, 413)
        self.assertEqual(self.fails(400, 1001, "", "POST", "entities/jar/1/fill", {"bytes": [0] * 500_000}), "refused")
        self.output(settings.PROGRAM, "state", "quota", "1KiB", "--to", self.node.client_endpoint)
        self.fails(507, 1007, "quota", "POST", "entities/note/3/note", {"owner": 1})

    def test_a_worker_takes_jobs_and_can_send_back_what_it_has_read(self):  # F16
        self.begin(sections=STEADY)
        self.node = self.nodes.start().ready()
        self.assertEqual(self.call("POST", "jobs/reviews/take", Lockstep_Wait="no"), (200, {"jobs": []}))
        waiting, text = self.send("POST", "jobs/reviews/take", {"lease_ms": 3_600_000}), "wait\u0085\x7f"
        self.call("POST", "entities/note/1/note", {"owner": 1, "text": text})
        self.call("POST", "entities/note/1/review")
        [job] = self.answer(waiting)[1]["jobs"]
        self.assertEqual(
            job, {"id": job["id"], "attempt": 1, "origin": "note/1", "message": "edit", "fields": {"text": text}}
        )
        self.fails(400, None, "colour", "POST", f"jobs/reviews/{job['id']}/finish", {"colour": "red"})
        self.fails(404, None, "renew, finish or fail", "POST", f"jobs/reviews/{job['id']}/drop")
        answer = {"message": "edit", "fields": {"text": job["fields"]["text"] + "!"}}
        self.assertEqual(self.call("POST", f"jobs/reviews/{job['id']}/finish", answer), (200, {"dead_letter": ""}))
        self.assertEqual(self.call("GET", "entities/note/1")[1]["record"]["text"], text + "!")
        self.fails(404, 1004, "there is no job", "POST", f"jobs/reviews/{job['id']}/renew", {"attempt": 1})

    def test_a_key_may_be_brief_and_its_repetition_is_marked(self):
        self.begin(sections=STEADY)
        self.node = self.nodes.start().ready()
        self.call("POST", "entities/note/1/note", {"owner": 1}, Idempotency_Key="hour")
        for fields, mark in ({"owner": 1, "score": 2}, None), ({"score": 2, "owner": 1}, "yes"):
            response = self.send(
                "POST", "entities/note/2/note", fields, Idempotency_Key="minute", Lockstep_Key_Minutes="1"
            ).getresponse()
            self.assertEqual((response.status, response.getheader("lockstep-repeated")), (200, mark))
        log = self.output(settings.PROGRAM, "tail", "--from", "1", "--count", "2", "--to", self.node.client_endpoint)
        self.assertEqual(
            [int(key, 16) >> 62 & 1 for key in re.findall(r" key=(\w+)", log)], [0, 1]
        )  # LOCKSTEP_KEY_IS_BRIEF

    def test_a_client_reaches_only_its_types(self):  # F10
        self.begin(tls=True)
        ann = self.nodes.grant("ann", ["read:note", "write:jar"])
        self.node = self.nodes.start().ready()
        self.assertEqual(self.call("POST", "entities/jar/1/fill", identity=ann)[0], 200)
        for path in "entities/note", "openapi.json?type=note", "events/note", "events/note/1":
            self.assertEqual(self.send("GET", path, identity=ann).getresponse().status, 200, path)
        for path in (
            "entities/jar",
            "entities/jar/1",
            "openapi.json",
            "openapi.json?type=jar",
            "events/jar",
            "events/jar/1",
        ):
            self.fails(403, None, 'lacks the permission "read', "GET", path, identity=ann)
        self.assertEqual(
            self.fails(403, None, '"write:note"', "POST", "entities/note/1/erase", identity=ann), "not-appended"
        )

    def test_events_and_a_deferred_reply_outlive_the_leader(self):  # SV4
        self.begin(nodes=3, sections=STEADY)
        leader = self.nodes.start().ready()
        self.node, other = self.nodes.followers(leader)

        def repeated(path, body, key):
            """As a caller does whose node is slow to find a leader."""
            return until(
                lambda: (result := self.call("POST", path, body, Idempotency_Key=key))[0] not in (503, 504) and result,
                SECONDS,
                "a leader answers",
            )

        repeated("entities/note/1/note", {"owner": 1}, "first")
        stream = until(
            lambda: (
                (response := self.send("GET", "events/note/1", node=leader).getresponse()).status != 503 and response
            ),
            SECONDS,
            "the stream begins",
        )
        bookmark, state = self.next_event(stream)
        self.assertEqual((stream.getheader("Content-Type"), state["record"]["score"]), ("text/event-stream", 0))
        waiting = self.await_vote(1, Idempotency_Key="wait")
        leader.kill()
        for score in 1, 2:
            self.assertEqual(
                repeated("entities/note/1/vote", {"points": 1}, f"vote {score}")[1]["answer"], {"score": score}
            )
        result = self.answer(waiting)
        if result[0] == 504:  # the election took so long that the node gave up
            result = repeated("entities/note/1/await", {"ms": 3_600_000}, "wait")
        self.assertEqual(result, (200, {"phase": "open", "answer": {"score": 1}}))

        for node, score in (other, 0), (self.node, 1), (other, 2):  # each event from another node

            def resumed():
                found, data = self.next_event(
                    self.send("GET", "events/note/1", node=node, Last_Event_ID=bookmark).getresponse()
                )
                return data.get("status") != 503 and (found, data["record"]["score"])

            bookmark, found = until(resumed, SECONDS, "the stream goes on")
            self.assertEqual(found, score)


if __name__ == "__main__":
    main()
