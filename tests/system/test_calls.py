# SPDX-License-Identifier: Apache-2.0
"""A machine's own gRPC service, with real processes. The machine is tests/support/service_machine.c."""

import json
import pathlib
import queue
import time

import grpc
from google.protobuf import any_pb2, descriptor_pb2, message_factory

from harness import process, settings
from harness.api import CALL_SECONDS, trailers
from harness.case import Case, main
from harness.cluster import STEADY, until

SUPPORT = settings.BUILD / "tests/support"
FILES = descriptor_pb2.FileDescriptorSet.FromString((SUPPORT / "service_machine.pb").read_bytes()).file
Note = message_factory.GetMessages(FILES)["test.v1.Note"]
Status = grpc.StatusCode


def rpc_status_class():
    """google.rpc.Status, which Debian does not package for Python."""
    field = descriptor_pb2.FieldDescriptorProto
    fields = [
        field(name="code", number=1, type=field.TYPE_INT32),
        field(name="message", number=2, type=field.TYPE_STRING),
        field(name="details", number=3, label=field.LABEL_REPEATED, type_name=".google.protobuf.Any"),
    ]
    any_file = descriptor_pb2.FileDescriptorProto.FromString(any_pb2.DESCRIPTOR.serialized_pb)
    file = descriptor_pb2.FileDescriptorProto(name="status.proto", syntax="proto3", dependency=[any_file.name])
    file.message_type.add(name="Status", field=fields)
    return message_factory.GetMessages([any_file, file])["Status"]


RpcStatus = rpc_status_class()


def status_details(error):
    """The texts of the notes in a rejection's details, after the checks that Python's grpc_status makes."""
    status = RpcStatus.FromString(trailers(error)["grpc-status-details-bin"])
    assert (status.code, status.message) == (error.code().value[0], error.details()), status
    assert all(detail.type_url == "type.googleapis.com/test.v1.Note" for detail in status.details), status
    return [Note.FromString(detail.value).text for detail in status.details]


class Counter:
    """A stub for one node."""

    def __init__(self, case, node):
        self.channel = grpc.insecure_channel(node.client_endpoint, [("grpc.max_receive_message_length", -1)])
        case.addCleanup(self.channel.close)

    def method(self, shape, name):
        return getattr(self.channel, shape)(f"/test.v1.Counter/{name}", Note.SerializeToString, Note.FromString)

    def call(self, name, text="", number=0, key=None):
        return self.method("unary_unary", name)(
            Note(text=text, number=number),
            timeout=6 * CALL_SECONDS,
            wait_for_ready=True,
            metadata=[("idempotency-key", key)] if key else [],
        )

    def follow(self, number, text=""):
        return self.method("unary_stream", "Follow")(Note(text=text, number=number), timeout=12 * CALL_SECONDS)

    def talk(self, name, notes):
        return self.method("stream_stream", name)(iter(notes), timeout=6 * CALL_SECONDS)

    def upload(self, name, notes):
        return self.method("stream_unary", name)(iter(notes), timeout=6 * CALL_SECONDS)


class CallsCase(Case):
    def begin(self, nodes=3, sections=(), **options):
        self.nodes = self.cluster(
            nodes=nodes, machine=str(SUPPORT / "service_machine_1.so"), sections=STEADY | dict(sections), **options
        )
        self.leader = self.nodes.start().ready()
        self.node = self.nodes.followers(self.leader)[0] if nodes > 1 else self.leader
        self.counter = Counter(self, self.node)

    def fails(self, status, words, function, *arguments):
        with self.assertRaises(grpc.RpcError) as caught:
            function(*arguments)
        self.assertEqual(caught.exception.code(), status, caught.exception.details())
        self.assertIn(words, caught.exception.details())
        return trailers(caught.exception).get("lockstep-outcome")


class Rehearsals(CallsCase):
    """Not for ThreadSanitizer, whose own thread rules rehearsals out."""

    def test_only_the_first_crash_of_a_client_and_method_reaches_the_log(self):  # H16
        self.begin()
        call = self.counter.call
        self.fails(Status.ABORTED, "was skipped", call, "Add", "crash", 1, "a")
        self.assertEqual(self.fails(Status.INVALID_ARGUMENT, "rehearsal", call, "Add", "crash", 2), "not-appended")
        for key in (), ("c",):  # neither repetition runs, so neither counts as a fault below
            self.fails(Status.INVALID_ARGUMENT, "rehearsal", call, "Add", "crash", 2, *key)
        self.assertEqual([call("Add", "", 5, "b").number for _ in range(2)], [5, 5])
        self.fails(Status.ABORTED, "was skipped", call, "Add", "crash", 1, "a")

        self.assertEqual(call("Get").number, 5)
        self.assertEqual(self.leader.metric("commands_skipped_total"), 1)

        # The operator must still see the crashes that no longer reach the log, on any node.
        command = [settings.PROGRAM, "machine", "calls", "--to", self.leader.client_endpoint]
        reason = "signal 6 (Aborted) in a rehearsal"
        until(lambda: reason in process.run(command)[1], 60, "the leader lists the rehearsal")
        self.assertRegex(process.run(command)[1], r"/Add +command +1 +0 +0 +2 ")
        self.assertNotRegex(process.run(command)[1], "/Add +query")


class Calls(CallsCase):
    def test_a_follower_serves_every_kind_of_method(self):  # H15, SV10
        self.begin()
        counter = self.counter
        totals = counter.follow(1)
        self.assertEqual(counter.call("Add", number=2).number, 2)
        self.assertEqual([next(totals).number for _ in range(2)], [1, 2])
        self.assertEqual([note.number for note in counter.talk("AddEach", [Note(number=1)] * 3)], [3, 4, 5])
        self.assertEqual([next(totals).number for _ in range(3)], [3, 4, 5])
        self.assertEqual(Counter(self, self.leader).call("Add", number=1).number, 6)
        self.assertEqual(counter.call("Get").number, 6)
        self.assertEqual(counter.call("Node").text, self.node.name)
        self.assertEqual([note.number for note in counter.talk("Talk", [Note(), Note(), Note(text="bye")])], [1, 2, 3])
        sizes = 20_000_000, 10_000_000, 10_000_000, 10
        for size, answer in [
            (size, counter.method("unary_unary", "Get").future(Note(text="large", number=size), 6 * CALL_SECONDS))
            for size in sizes
        ]:
            self.assertTrue(answer.result().text == "0123456789" * (size // 10))
        large = counter.follow(1, "large")
        self.assertEqual(
            [(note.number, len(note.text)) for _, note in zip(range(6), large)],
            [(number, 2 << 20) for number in range(1, 7)],
        )

    def test_only_one_side_of_a_method_may_stream(self):  # SV10
        self.begin(nodes=1)
        upload = self.counter.upload
        self.assertEqual(upload("AddAll", [Note(text="x" * 100_000, number=1)] * 50).number, 50)
        self.assertEqual(upload("Count", [Note()] * 3).number, 3)
        self.assertEqual([upload(name, []) for name in ("AddAll", "Count")], [Note(), Note()])
        self.fails(
            Status.NOT_FOUND, "nö", upload, "AddAll", [Note(number=1), Note(text="refuse", number=5), Note(number=1)]
        )
        for _ in range(2):
            once = self.counter.method("unary_stream", "AddOnce")(
                Note(number=1), timeout=6 * CALL_SECONDS, metadata=[("idempotency-key", "a")]
            )
            self.assertEqual(list(once), [Note(number=52)])
        for name, answer in (
            ("AddAll", '{"number":"53"}'),
            ("Count", '{"number":"1"}'),
            ("AddOnce", '{"result":{"number":"54"}}'),
        ):
            _, out, _ = process.run(
                ["curl", "-s", f"{self.node.client_endpoint}/test.v1.Counter/{name}", "-d", '{"number":1}'],
                settings.timeout(60),
            )
            self.assertEqual(out.strip(), answer)

    def test_a_refusal_or_a_mistake_costs_only_its_own_call(self):
        self.begin(nodes=1)
        call = self.counter.call
        totals = self.counter.follow(1)
        for method in "Add", "Get":
            self.assertEqual(self.fails(Status.NOT_FOUND, "nö", call, method, "refuse", 5), "refused")
            self.fails(Status.UNKNOWN, "code 17: nö", call, method, "refuse", 17)
        self.fails(Status.UNIMPLEMENTED, "no such method", call, "Unserved")
        self.fails(Status.INTERNAL, "two responses", call, "Get", "twice")
        self.fails(Status.INTERNAL, "another step of a unary query", call, "Get", "resume")
        self.fails(Status.INTERNAL, "returned an error", call, "Get", "error")
        self.fails(Status.INTERNAL, "over 256 MiB", call, "Get", "large", 256 << 20)
        self.fails(Status.INTERNAL, "over 1 MiB", list, self.counter.follow(1, "cursor"))
        self.fails(Status.INTERNAL, "the state machine failed on this query", call, "Get", "crash")
        self.fails(Status.INTERNAL, "ended with signal 6", call, "Node", "crash")
        call("Add")  # the node's status changes, and the query is still recognised
        self.fails(Status.INTERNAL, "less than a minute ago", call, "Node", "crash")
        self.assertEqual(self.fails(Status.ABORTED, "was skipped", call, "Add", "crash"), "skipped")
        answers = self.counter.talk("AddEach", [Note(number=1), Note(text="refuse", number=9), Note(number=1)])
        self.assertEqual(next(answers).number, 1)
        self.fails(Status.FAILED_PRECONDITION, "nö", next, answers)
        refused = self.counter.follow(1, "refuse")
        self.assertEqual(next(refused).number, 1)
        self.fails(Status.NOT_FOUND, "nö", next, refused)
        self.assertEqual(call("Get").number, 1)
        self.assertEqual(next(totals).number, 1)  # the crashes have only paused this stream

    def test_a_rejection_has_its_details(self):
        self.begin()

        def rejection(function, *arguments):
            with self.assertRaises(grpc.RpcError) as caught:
                function(*arguments)
            return caught.exception

        # The longer notes come with a text that is truncated. Both details take 1,024 bytes with the second size.
        for size, expected in (3, ["", "xxx"]), (945, ["", "x" * 945]), (946, [""]), (2000, [""]):
            for name in "Add", "Get":
                self.assertEqual(status_details(rejection(self.counter.call, name, "details", size)), expected)
            self.assertEqual(status_details(rejection(list, self.counter.follow(size, "details"))), expected)

        # The repetition of a key from a fast clock has the most trailers.
        key = f"lockstep-{int(time.time() + 600) * 1000}-a"
        for _ in range(2):
            error = rejection(self.counter.call, "Add", "details", 945, key)
            self.assertEqual(status_details(error), ["", "x" * 945])
        names = {f"lockstep-{name}" for name in ("outcome", "code", "repeated", "position", "durability", "time")}
        self.assertLessEqual(names, trailers(error).keys())

        command = ["curl", "-si", f"{self.node.client_endpoint}/add", "-d", '{"text":"details"}']
        self.assertRegex(process.run(command)[1], r'(?s)^(?!.*details-bin).*"code":5,"message":"nö"}')

    def test_the_kit_shows_details_names_callers_and_warns_about_a_client_stream(self):
        def machine(verb, *flags, lines=""):
            command = [settings.PROGRAM, "machine", verb, SUPPORT / "service_machine_1.so", *flags]
            code, out, errors = process.run(command, stdin=lines.encode())
            return code, out + errors

        script = """@gw/auth0|ada Add {"text":"who"}
            = {"text":"gw/auth0|ada"}
            Get {"text":"details","number":1}
            = refused (NOT_FOUND): nö
            = detail test.v1.Note %
            = detail test.v1.Note % 0a 01 78
        """
        code, output = machine("run", lines=script)
        self.assertEqual(code, 0, output)

        for name in "gw/", "/ada", "gw/a/b":
            self.assertIn("after @, write", machine("run", lines=f"@{name} Get {{}}\n")[1])
        for name in "Add", "Get":
            code, output = machine("run", lines=f'{name} {{"text":"details","number":2000}}\n')
            self.assertEqual((code, "exceed 1024 bytes" in output), (1, True), output)

        code, output = machine("check", "-o", "json")
        warnings = {found["name"]: found["symbols"] for found in json.loads(output)["diagnostics"]}
        self.assertEqual((code, warnings["stream"]), (0, "AddAll"))

    def test_a_response_in_parts_may_exceed_a_step(self):
        self.begin(nodes=1)
        call, last = self.counter.call, {"text": "0123456789" * 100_000, "number": "1"}
        self.assertEqual(call("Get", "parts", 300), Note(text=last["text"], number=1))
        self.fails(Status.RESOURCE_EXHAUSTED, "exceed 2 GiB", call, "Get", "parts", 2148)
        for mistake in "short", "long":
            self.fails(Status.INTERNAL, "announced size", call, "Get", mistake, 3)

        def as_json(count):
            return json.loads(
                process.run(
                    [
                        "curl",
                        "-s",
                        f"{self.node.client_endpoint}/total",
                        "-d",
                        json.dumps({"text": "parts", "number": count}),
                    ],
                    settings.timeout(60),
                )[1]
            )

        self.assertEqual(as_json(3), last)
        self.assertIn("exceeds the memory", as_json(300)["message"])
        script = pathlib.Path(self.directory, "script")
        script.write_text('Get {"text":"parts","number":3}\n')
        _, out, errors = process.run(
            [settings.PROGRAM, "machine", "run", SUPPORT / "service_machine_1.so", script], settings.timeout(60)
        )
        self.assertEqual(json.loads(out.splitlines()[-1]), last, errors)

    def test_a_key_counts_at_every_node_and_after_an_upgrade_and_a_restart(self):  # E11
        self.begin(sections={"testing": {"keys": 3, "session_expiry": "30m"}})
        call = self.counter.call
        self.assertEqual(Counter(self, self.leader).call("Add", "", 5, "a").number, 5)
        self.fails(Status.NOT_FOUND, "nö", call, "Add", "refuse", 5, "b")
        self.fails(Status.ABORTED, "was skipped", call, "Add", "crash", 1, "c")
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
        self.leader.kill()
        self.leader.start()
        self.nodes.ready()
        self.assertEqual(call("Add", number=1).number, 6)
        self.assertEqual(call("Add", "", 5, "a").number, 5)
        self.fails(Status.NOT_FOUND, "nö", call, "Add", "refuse", 5, "b")
        self.assertEqual(self.fails(Status.ABORTED, "was skipped", call, "Add", "crash", 1, "c"), "skipped")
        self.fails(Status.INVALID_ARGUMENT, "used for another request", call, "Add", "", 6, "a")
        self.fails(Status.RESOURCE_EXHAUSTED, "idempotency keys", call, "Add", "", 1, "d")
        self.assertEqual(Counter(self, self.leader).call("Get").number, 6)
        self.assertIn("lockstep_idempotency_keys 3\n", self.leader.get("/metrics")[-1])

    def test_an_upgrade_and_the_loss_of_the_quorum_end_streams(self):  # SV4, H14
        self.begin()
        notes = queue.Queue()
        self.addCleanup(notes.put, None)
        totals, talk = self.counter.follow(0), self.counter.talk("Talk", iter(notes.get, None))
        notes.put(Note())
        self.assertEqual((next(totals).number, next(talk).number), (0, 1))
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
        for stream in totals, talk:
            self.fails(Status.UNAVAILABLE, "upgraded", next, stream)

        totals = self.counter.follow(0)
        next(totals)
        others = [node for node in self.nodes.nodes if node is not self.node]
        for node in others:
            node.kill()
        self.fails(Status.UNAVAILABLE, "", next, totals)
        self.assertEqual(self.counter.call("Node").text, self.node.name)
        others[0].start()
        self.nodes.ready()
        self.assertEqual(self.counter.call("Add", number=1).number, 1)

    def test_the_command_line_names_the_method_of_a_call(self):
        def lockstep(*words):
            code, out, errors = process.run(
                [settings.PROGRAM, *words], environment={"LOCKSTEP_ENDPOINTS": self.node.client_endpoint}
            )
            self.assertEqual(code, 0, errors)
            return out

        self.begin(nodes=1)
        self.counter.call("Add", "abc")
        self.assertRaises(grpc.RpcError, list, self.counter.talk("AddEach", [Note(text="crash")]))
        self.counter.method("unary_unary", "Add")(Note(), metadata=[("idempotency-key", "a")], timeout=6 * CALL_SECONDS)
        self.assertRegex(lockstep("tail", "--from", "1", "--count", "3", "--results"), r"index=\d+ key=\w{16} method=")
        self.assertIn(
            "position 2, a call of /test.v1.Counter/AddEach: apply() ended", lockstep("machine", "skip", "--list")
        )
        self.assertIn('"method": "/test.v1.Counter/AddEach"', lockstep("machine", "skip", "--list", "-o", "json"))
        shown = ' method=/test.v1.Counter/Add bytes=5  {"text":"abc"}'
        self.assertIn(shown + "\n", lockstep("tail", "--from", "1", "--count", "1"))
        self.assertIn(shown + "  -> applied: {", lockstep("tail", "--from", "1", "--count", "1", "--results"))
        self.assertIn(
            '"method": "/test.v1.Counter/Add", "client": "", "payload": "{\\"text\\":\\"abc\\"}"',
            lockstep("tail", "--from", "1", "--count", "1", "--results", "-o", "json"),
        )
        self.nodes.stop()
        shown = " method=/test.v1.Counter/Add bytes=5  \\x0a\\x03abc\n"
        self.assertIn(shown, lockstep("inspect", self.node.data, "--commands"))


if __name__ == "__main__":
    main()
