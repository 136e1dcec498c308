# SPDX-License-Identifier: Apache-2.0
"""Checks the answer, status and trailers of each call with grpcio. Also covers health, reflection and HTTP/1.1."""

import http.client
import threading
import time

import grpc
from google.protobuf import descriptor_pb2

from harness import api, process, settings
from harness.api import Client, pb
from harness.case import Case, SharedCase, main
from harness.cluster import until
from health.v1 import health_pb2, health_pb2_grpc
from reflection.v1 import reflection_pb2 as reflection_v1
from reflection.v1 import reflection_pb2_grpc as reflection_v1_grpc
from reflection.v1alpha import reflection_pb2 as reflection_v1alpha
from reflection.v1alpha import reflection_pb2_grpc as reflection_v1alpha_grpc

SERVING = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
SERVICE_UNKNOWN = health_pb2.HealthCheckResponse.SERVICE_UNKNOWN


class Conformance(SharedCase):
    """All tests share one cluster. A test that moves leadership must leave the cluster with a leader."""

    def assert_fails(self, code, call, *arguments, **named):
        with self.assertRaises(grpc.RpcError) as caught:
            call(*arguments, **named)
        error = caught.exception
        self.assertEqual(error.code(), code, f"{error.code()}: {error.details()}")
        self.assertTrue(error.details(), "an error without words")
        return error

    def assert_not_appended(self, error):
        self.assertEqual(api.trailers(error).get("lockstep-outcome"), "not-appended", error.details())

    def channel(self, node=None):
        client = Client((node or self.leader).client_endpoint)
        self.addCleanup(client.close)
        return client

    # ---- Propose ----

    def test_a_command_is_answered_with_index_position_reply_and_durability(self):
        first = self.leader.client.propose(b"put grpc.a one")
        second = self.leader.client.propose(b"append grpc.a two")
        self.assertEqual((first.code, first.reply), (0, b""))
        self.assertEqual((second.code, second.reply), (0, b"6"))
        self.assertGreater(first.index, 0)
        self.assertEqual(second.position, first.position + 1)
        self.assertGreater(second.index, first.index)
        self.assertEqual(first.durability, pb.DURABILITY_FSYNC)
        self.assertEqual(self.leader.client.query(b"get grpc.a").reply, b"onetwo")

    def test_a_command_that_the_machine_refuses_is_ok_with_the_machines_code(self):
        answer = self.leader.client.propose(b"del grpc.absent")
        self.assertNotEqual(answer.code, 0)
        self.assertEqual(answer.reply, b"no such key")
        self.assertGreater(answer.position, 0)

    def test_any_bytes_are_a_command(self):
        value = bytes(range(256)).replace(b"\n", b"")
        self.assertEqual(self.leader.client.propose(b"put grpc.bytes =" + value).code, 0)
        self.assertEqual(self.leader.client.query(b"get grpc.bytes").reply, b"=" + value)
        self.assertNotEqual(self.leader.client.propose(b"").code, 0)

    def test_session_seq_and_entity_are_carried(self):
        session = self.leader.client.lockstep.OpenSession(pb.OpenSessionRequest(), timeout=api.CALL_SECONDS).session
        first = self.leader.client.propose(b"append grpc.s x", session=session, seq=1)
        again = self.leader.client.propose(b"append grpc.s x", session=session, seq=1)
        self.assertEqual((again.code, again.position), (0, first.position))
        self.assertEqual(self.leader.client.query(b"get grpc.s").reply, b"x")
        error = self.assert_fails(
            grpc.StatusCode.NOT_FOUND, self.leader.client.propose, b"put grpc.s y", session=1 << 62, seq=2**64 - 1
        )
        self.assertIn("session", error.details())

    def test_a_command_of_the_largest_size_passes_and_one_byte_more_does_not(self):
        head = b'put grpc.large "x"'
        full = head + b" " * ((1600 << 10) - len(head))
        self.assertEqual(self.leader.client.propose(full, timeout=api.CALL_SECONDS).code, 0)
        for node in (self.leader, self.follower):
            error = self.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, node.client.propose, full + b"x")
            self.assert_not_appended(error)
        self.assertEqual(self.follower.client.propose(full, timeout=api.CALL_SECONDS).code, 0)

    def test_a_message_over_the_limit_is_resource_exhausted_and_surely_not_appended(self):
        client = self.channel()
        error = self.assert_fails(grpc.StatusCode.RESOURCE_EXHAUSTED, client.propose, b"x" * (5 << 20))
        self.assert_not_appended(error)
        self.assertEqual(client.propose(b"put grpc.after x").code, 0, "the connection goes on")

    # ---- followers, forwarding ----

    def test_a_follower_forwards_a_command_and_a_query_once(self):
        answer = self.follower.client.propose(b"put grpc.forward x")
        self.assertEqual(answer.code, 0)
        self.assertGreater(answer.position, 0)
        self.assertEqual(self.follower.client.query(b"get grpc.forward").reply, b"x")
        self.assertEqual(self.follower.client.propose(b"del grpc.absent").reply, b"no such key")

    def test_a_follower_that_shall_not_forward_names_the_leader(self):
        for call in (self.follower.client.propose, self.follower.client.query):
            error = self.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, call, b"get grpc.a", forward=False)
            self.assertEqual(api.trailers(error).get("lockstep-leader"), self.leader.client_endpoint)
        error = self.assert_fails(
            grpc.StatusCode.FAILED_PRECONDITION, self.follower.client.propose, b"put a b", forward=False
        )
        self.assert_not_appended(error)

    def test_a_stream_at_a_follower_names_the_leader(self):
        call = self.follower.client.lockstep.ProposeStream(
            iter([self.message(b"put grpc.stream x")]), timeout=api.CALL_SECONDS
        )
        error = self.assert_fails(grpc.StatusCode.FAILED_PRECONDITION, lambda: list(call))
        self.assertEqual(api.trailers(error).get("lockstep-leader"), self.leader.client_endpoint)
        self.assert_not_appended(error)

    # ---- ProposeStream ----

    @staticmethod
    def message(*commands):
        return pb.ProposeStreamRequest(commands=[pb.ProposeRequest(command=c) for c in commands])

    def test_a_stream_answers_every_message_in_the_order_sent(self):
        messages = [[b"incr grpc.count 1"] * count for count in (1, 64, 0, 3, 500, 2)]
        answers = list(
            self.leader.client.lockstep.ProposeStream(
                iter([self.message(*m) for m in messages]), timeout=api.CALL_SECONDS
            )
        )
        self.assertEqual([len(a.results) for a in answers], [len(m) for m in messages])
        results = [r for a in answers for r in a.results]
        self.assertEqual({r.outcome for r in results}, {pb.OUTCOME_APPLIED})
        values = [int(r.response.reply) for r in results]
        self.assertEqual(values, list(range(values[0], values[0] + len(values))))
        positions = [r.response.position for r in results]
        self.assertEqual(positions, sorted(set(positions)))
        self.assertEqual({r.response.durability for r in results}, {pb.DURABILITY_FSYNC})

    def test_a_stream_ends_at_the_first_command_that_is_not_appended(self):
        """A refusal by the machine is a normal answer and does not end the stream."""
        large = b"put grpc.x " + b"x" * (1600 << 10)
        call = self.leader.client.lockstep.ProposeStream(
            iter(
                [
                    self.message(b"put grpc.one x", b"del grpc.absent", large, b"put grpc.two x"),
                    self.message(b"put grpc.three x"),
                ]
            ),
            timeout=api.CALL_SECONDS,
        )
        answer = next(call)
        self.assertEqual(
            [r.outcome for r in answer.results],
            [pb.OUTCOME_APPLIED, pb.OUTCOME_APPLIED, pb.OUTCOME_NOT_APPENDED, pb.OUTCOME_NOT_APPENDED],
        )
        self.assertNotEqual(answer.results[1].response.code, 0)
        self.assertTrue(answer.results[2].error)
        error = self.assert_fails(
            grpc.StatusCode.INVALID_ARGUMENT,
            lambda: [self.assertEqual({r.outcome for r in a.results}, {pb.OUTCOME_NOT_APPENDED}) for a in call],
        )
        self.assert_not_appended(error)
        for key in (b"two", b"three"):
            self.assertEqual(self.leader.client.query(b"get grpc." + key).reply, b"no such key")

    def test_a_stream_that_is_cancelled_leaves_the_node_alone(self):
        for _ in range(20):
            call = self.leader.client.lockstep.ProposeStream(
                iter([self.message(*[b"incr grpc.cancelled 1"] * 200)] * 4), timeout=api.CALL_SECONDS
            )
            time.sleep(self.random.uniform(0, 0.01))
            call.cancel()
        self.assertEqual(self.leader.client.propose(b"put grpc.after x").code, 0)

    def test_a_unary_call_that_is_cancelled_is_applied_once_or_never(self):
        for number in range(50):
            call = self.leader.client.lockstep.Propose.future(
                pb.ProposeRequest(command=b"append grpc.once%d x" % number), timeout=api.CALL_SECONDS
            )
            time.sleep(self.random.uniform(0, 0.002))
            call.cancel()
        self.leader.client.propose(b"put grpc.after x")
        for number in range(50):
            self.assertIn(self.leader.client.query(b"get grpc.once%d" % number).reply, (b"x", b"no such key"))

    # ---- Query ----

    def test_a_linearizable_query_sees_what_was_acknowledged_before_wherever_it_is_asked(self):
        for number in range(50):
            index = self.leader.client.propose(b"put grpc.seen %d" % number).index
            for node in self.nodes.nodes:
                answer = node.client.query(b"get grpc.seen")
                self.assertEqual(answer.reply, b"%d" % number)
                self.assertGreaterEqual(answer.index, index)

    def test_a_local_query_is_answered_by_the_node_itself_never_below_min_index(self):
        """A follower waits until it has reached the index."""
        for number in range(20):
            index = self.leader.client.propose(b"put grpc.local %d" % number).index
            answer = self.follower.client.query(
                b"get grpc.local", consistency=pb.CONSISTENCY_LOCAL, min_index=index, forward=False
            )
            self.assertEqual(answer.reply, b"%d" % number)
            self.assertGreaterEqual(answer.index, index)

    def test_a_query_for_an_index_that_does_not_exist_yet_ends_at_its_deadline(self):
        index = self.leader.status_now().last_index + 1000000
        with self.assertRaises(grpc.RpcError) as caught:
            self.leader.client.query(b"get grpc.a", consistency=pb.CONSISTENCY_LOCAL, min_index=index, timeout=0.5)
        self.assertIn(caught.exception.code(), (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE))
        self.assertEqual(self.leader.client.propose(b"put grpc.after x").code, 0)

    def test_a_query_that_the_machine_refuses_is_ok_with_its_code(self):
        self.assertNotEqual(self.leader.client.query(b"put grpc.a x").code, 0)
        self.assertEqual(self.leader.client.query(b"get grpc.absent").reply, b"no such key")

    def test_an_unknown_consistency_is_an_invalid_argument(self):
        self.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, self.leader.client.query, b"get grpc.a", consistency=7)

    # ---- Status, TransferLeader ----

    def test_locate_is_answered_by_every_node_and_names_all_members(self):
        seen = self.nodes.wait_equal()
        self.nodes.wait_hashes()
        self.assertEqual(len({s.cluster_id for s in seen.values()}), 1)
        self.assertEqual(len({s.member_id for s in seen.values()}), 3)
        for name, s in seen.items():
            self.assertEqual((s.cluster, s.name, s.machine, s.durability), ("system", name, "kv", pb.DURABILITY_FSYNC))
            self.assertEqual((s.leader, s.leader_client), (self.leader.name, self.leader.client_endpoint))
            self.assertEqual(
                {m.name: (m.client, m.voter) for m in s.members},
                {n.name: (n.client_endpoint, True) for n in self.nodes.nodes},
            )
            self.assertTrue(s.machine_version)

    def test_leadership_goes_to_the_member_that_is_named(self):
        answer = self.leader.client.transfer(self.follower.name)
        self.assertEqual(answer.leader, self.follower.name)
        self.assertGreater(answer.term, 0)
        self.assertIs(self.nodes.settled(), self.follower)
        self.assertEqual(self.leader.client.propose(b"put grpc.after x").code, 0)

    def test_leadership_goes_to_somebody_when_nobody_is_named(self):
        answer = self.leader.client.transfer()
        self.assertIn(answer.leader, {n.name for n in self.nodes.nodes} - {self.leader.name})
        self.assertEqual(self.nodes.settled().name, answer.leader)

    def test_a_transfer_to_a_stranger_at_a_follower_or_to_itself_says_so(self):
        self.assert_fails(grpc.StatusCode.NOT_FOUND, self.leader.client.transfer, "nobody")
        error = self.assert_fails(
            grpc.StatusCode.FAILED_PRECONDITION, self.follower.client.transfer, self.follower.name
        )
        self.assertEqual(api.trailers(error).get("lockstep-leader"), self.leader.client_endpoint)
        self.assert_fails(grpc.StatusCode.ALREADY_EXISTS, self.leader.client.transfer, self.leader.name)

    # ---- the gRPC protocol ----

    def test_an_unknown_method_or_service_is_unimplemented(self):
        channel = self.channel().channel
        for path in ("/lockstep.v1.Lockstep/Nothing", "/nothing.v1.Nothing/Propose", "/", "/x"):
            self.assert_fails(grpc.StatusCode.UNIMPLEMENTED, channel.unary_unary(path), b"", timeout=api.CALL_SECONDS)

    def test_a_compressed_message_is_unimplemented_and_identity_is_offered(self):
        client = self.channel()
        error = self.assert_fails(
            grpc.StatusCode.UNIMPLEMENTED,
            client.lockstep.Propose,
            pb.ProposeRequest(command=b"put grpc.gzip " + b"x" * 1000),
            timeout=api.CALL_SECONDS,
            compression=grpc.Compression.Gzip,
        )
        self.assert_not_appended(error)
        self.assertEqual(client.propose(b"put grpc.after x").code, 0)

    def test_bytes_that_are_no_message_are_an_invalid_argument(self):
        channel = self.channel().channel
        for data in (b"\xff", b"\x0a\xff\xff\xff\xff\x0f", b"\x0a\x05ab", b"\x0b" * 100):
            for method in ("Propose", "Query"):
                self.assert_fails(
                    grpc.StatusCode.INVALID_ARGUMENT,
                    channel.unary_unary(f"/lockstep.v1.Lockstep/{method}"),
                    data,
                    timeout=api.CALL_SECONDS,
                )

    def test_fields_that_are_not_known_yet_are_ignored(self):
        raw = pb.ProposeRequest(command=b"put grpc.future x").SerializeToString() + b"\xfa\x01\x03abc\xf8\x01\x05"
        answer = self.channel().channel.unary_unary("/lockstep.v1.Lockstep/Propose")(raw, timeout=api.CALL_SECONDS)
        self.assertEqual(pb.ProposeResponse.FromString(answer).code, 0)

    def test_many_calls_at_once_on_one_connection(self):
        calls = [
            self.leader.client.lockstep.Propose.future(
                pb.ProposeRequest(command=b"put grpc.many%d x" % n), timeout=api.CALL_SECONDS
            )
            for n in range(1000)
        ]
        positions = [call.result().position for call in calls]
        self.assertEqual(len(set(positions)), 1000)

    # ---- health ----

    def health(self, node):
        return health_pb2_grpc.HealthStub(node.client.channel)

    def check(self, node, service):
        return self.health(node).Check(health_pb2.HealthCheckRequest(service=service), timeout=api.CALL_SECONDS).status

    def test_health_checks_know_the_node_the_service_and_the_leader(self):
        for node in self.nodes.nodes:
            self.assertEqual(self.check(node, ""), SERVING)
            self.assertEqual(self.check(node, "lockstep.v1.Lockstep"), SERVING)
            self.assertEqual(self.check(node, "lockstep.leader"), SERVING if node is self.leader else NOT_SERVING)
        self.assert_fails(grpc.StatusCode.NOT_FOUND, self.check, self.leader, "nothing")

    def test_health_watches_are_told_of_a_change_of_leader(self):
        seen = {n.name: [] for n in self.nodes.nodes}
        calls = []
        for node in self.nodes.nodes:
            call = self.health(node).Watch(health_pb2.HealthCheckRequest(service="lockstep.leader"))
            calls.append(call)

            def follow(name=node.name, call=call):
                try:
                    for answer in call:
                        seen[name].append(answer.status)
                except grpc.RpcError:
                    pass

            threading.Thread(target=follow, daemon=True).start()
        until(lambda: all(seen.values()), settings.timeout(20), lambda: f"each watch begins with an answer: {seen}")
        self.assertEqual(
            {name: s[0] for name, s in seen.items()},
            {n.name: SERVING if n is self.leader else NOT_SERVING for n in self.nodes.nodes},
        )
        self.leader.client.transfer(self.follower.name)
        until(
            lambda: seen[self.follower.name][-1] == SERVING and seen[self.leader.name][-1] == NOT_SERVING,
            settings.timeout(20),
            lambda: f"the watches saw the transfer: {seen}",
        )
        for call in calls:
            call.cancel()

    def test_a_health_watch_of_an_unknown_service_says_so_and_stays(self):
        call = self.health(self.leader).Watch(
            health_pb2.HealthCheckRequest(service="nothing"), timeout=settings.timeout(60)
        )
        self.assertEqual(next(call).status, SERVICE_UNKNOWN)
        self.check(
            self.leader, ""
        )  # on the same connection, so an end of the watch would have arrived before this answer
        self.assertTrue(call.cancel(), "the watch has ended")

    # ---- reflection ----

    def reflection(self, messages, stub):
        """A function that sends requests in one stream and returns the answers."""

        def ask(*requests):
            return list(
                stub.ServerReflectionInfo(
                    iter([messages.ServerReflectionRequest(**r) for r in requests]), timeout=api.CALL_SECONDS
                )
            )

        return ask

    @staticmethod
    def plain(data):
        """A file's descriptor without the names for JSON, which Python's stubs leave out."""
        file = descriptor_pb2.FileDescriptorProto.FromString(data)
        for message in file.message_type:
            for field in message.field:
                field.ClearField("json_name")
        return file

    def test_reflection_lists_services_and_gives_files_by_symbol_and_by_name(self):
        channel = self.leader.client.channel
        for messages, stub in (
            (reflection_v1, reflection_v1_grpc.ServerReflectionStub(channel)),
            (reflection_v1alpha, reflection_v1alpha_grpc.ServerReflectionStub(channel)),
        ):
            ask = self.reflection(messages, stub)
            answers = ask(
                {"list_services": ""},
                {"file_containing_symbol": "lockstep.v1.Lockstep"},
                {"file_by_filename": "lockstep/v1/lockstep.proto"},
                {"file_containing_symbol": "no.Such"},
                {"file_containing_symbol": "lockstep.v1.ProposeRequest"},
                {"file_containing_symbol": "grpc.health.v1.Health"},
            )
            self.assertEqual(len(answers), 6)
            listed = {s.name for s in answers[0].list_services_response.service}
            self.assertLessEqual({"lockstep.v1.Lockstep", "lockstep.v1.Admin", "grpc.health.v1.Health"}, listed)
            self.assertTrue(
                {"grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"} & listed
            )
            own = self.plain(pb.DESCRIPTOR.serialized_pb)
            for answer in (answers[1], answers[2], answers[4]):
                self.assertIn(own, map(self.plain, answer.file_descriptor_response.file_descriptor_proto))
            self.assertEqual(answers[3].error_response.error_code, grpc.StatusCode.NOT_FOUND.value[0])
            [health] = answers[5].file_descriptor_response.file_descriptor_proto
            self.assertEqual(descriptor_pb2.FileDescriptorProto.FromString(health).package, "grpc.health.v1")

    def test_reflection_gives_admin_in_its_own_file_with_its_import(self):
        ask = self.reflection(reflection_v1, reflection_v1_grpc.ServerReflectionStub(self.leader.client.channel))

        [answer] = ask({"file_containing_symbol": "lockstep.v1.Admin"})

        files = answer.file_descriptor_response.file_descriptor_proto
        self.assertEqual(
            [descriptor_pb2.FileDescriptorProto.FromString(file).name for file in files],
            ["lockstep/v1/admin.proto", "lockstep/v1/lockstep.proto"],
        )

    # ---- HTTP/1.1 ----

    def curl(self, node, path, *arguments):
        code, out, err = process.run(
            [
                "curl",
                "--silent",
                "--show-error",
                "--noproxy",
                "*",
                "--write-out",
                "\n%{http_code} %{content_type}",
                *arguments,
                f"http://{node.client_endpoint}{path}",
            ],
            seconds=settings.timeout(30),
        )
        self.assertEqual(code, 0, err)
        body, _, line = out.rpartition("\n")
        status, _, kind = line.partition(" ")
        return int(status), kind, body

    def test_livez_readyz_and_metrics_answer_curl(self):
        for node in self.nodes.nodes:
            self.assertEqual(self.curl(node, "/livez")[0], 200)
            self.assertEqual(self.curl(node, "/readyz")[0], 200)
            status, kind, text = self.curl(node, "/metrics")
            self.assertEqual(status, 200)
            self.assertTrue(kind.startswith("text/plain"), kind)
            self.assertIn("# TYPE lockstep_", text)
        self.assertEqual(self.curl(self.leader, "/nothing")[0], 404)
        self.assertEqual(self.curl(self.leader, "/livez", "--data", "x")[0], 405)
        self.assertIn(self.curl(self.leader, "/livez", "--request", "DELETE")[0], (405, 501))
        self.assertEqual(self.curl(self.leader, "/livez", "--head")[0], 200)

    def test_one_http_connection_serves_many_requests(self):
        connection = http.client.HTTPConnection(self.leader.host, self.leader.client_port, timeout=api.CALL_SECONDS)
        self.addCleanup(connection.close)
        for _ in range(20):
            connection.request("GET", "/livez")
            answer = connection.getresponse()
            self.assertEqual(answer.status, 200)
            answer.read()
        local = connection.sock.getsockname()
        connection.request("HEAD", "/metrics")
        answer = connection.getresponse()
        self.assertEqual((answer.status, answer.read()), (200, b""))
        self.assertEqual(connection.sock.getsockname(), local, "it was one connection")


class WithoutQuorum(Case):
    def test_commands_in_flight_are_unknown_and_later_ones_are_refused_when_the_quorum_is_gone(self):
        """With the followers paused, the leader appends commands until its ring is full, and then steps down."""
        cluster = self.cluster(ring=8 << 20, sections={"testing": {"window": 64}})  # or the commands would wait
        leader = cluster.start_steady()
        leader.write(b"put k v")
        for node in cluster.followers(leader):
            node.pause()
        request = pb.ProposeRequest(command=b"put k " + b"x" * (500 << 10))
        calls = [
            leader.client.lockstep.Propose.future(request, timeout=settings.timeout(60), metadata=api.NO_RETRY)
            for _ in range(30)
        ]
        errors = [call.exception() for call in calls]
        self.assertEqual(
            {(error.code().name, api.fate(error)) for error in errors},
            {("ABORTED", api.UNKNOWN), ("RESOURCE_EXHAUSTED", api.NOT_APPENDED)},
        )
        for error in errors:
            if error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED:
                self.assertRegex(api.trailers(error)["lockstep-retry-after-ms"], r"^[1-9][0-9]*$")

        for call in (leader.client.query, leader.client.propose):
            with self.assertRaises(grpc.RpcError) as caught:
                call(b"get k")
            self.assertEqual(caught.exception.code(), grpc.StatusCode.UNAVAILABLE, caught.exception.details())
        self.assertEqual(api.fate(caught.exception), api.NOT_APPENDED)

        # Requests that need no quorum still work.
        self.assertEqual(leader.client.query(b"get k", consistency=pb.CONSISTENCY_LOCAL).reply, b"v")
        self.assertEqual([leader.get(path)[0] for path in ("/livez", "/readyz", "/metrics")], [200, 503, 200])
        health = health_pb2_grpc.HealthStub(leader.client.channel)
        answers = {
            name: health.Check(health_pb2.HealthCheckRequest(service=name), timeout=api.CALL_SECONDS).status
            for name in ("", "lockstep.v1.Lockstep", "lockstep.leader")
        }
        self.assertEqual(answers, {"": SERVING, "lockstep.v1.Lockstep": NOT_SERVING, "lockstep.leader": NOT_SERVING})


if __name__ == "__main__":
    main()
