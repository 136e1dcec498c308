# SPDX-License-Identifier: Apache-2.0
"""How the client packages find the leader, and send it batches. clients/README.md says how the tests are run."""

import contextlib
import threading

import grpc
from harness.api import entities_pb2, pb
from harness.case import main
from harness.clients import SECONDS, Failure, behaviour, start_drivers
from harness.cluster import STEADY
from test_clients import COUNTERS, DEAD, LOST, NOT_APPENDED, PENDING, ClientsCase, FakeNode, Relay, WithFakes
from test_machine import build

DENIED = (grpc.StatusCode.PERMISSION_DENIED, NOT_APPENDED)
RESULTS = {
    b"refused": {"outcome": pb.OUTCOME_APPLIED, "response": {"code": 7}},
    b"skipped": {"outcome": pb.OUTCOME_SKIPPED, "status": grpc.StatusCode.ABORTED.value[0]},
    b"quarantined": {"outcome": pb.OUTCOME_NOT_APPENDED, "quarantined": True},
    b"rejected": {"outcome": pb.OUTCOME_NOT_APPENDED},
    b"unknown": {"outcome": pb.OUTCOME_UNKNOWN},
    b"no-session": {"outcome": pb.OUTCOME_UNKNOWN, "status": grpc.StatusCode.NOT_FOUND.value[0]},
    b"long-reply": {"outcome": pb.OUTCOME_APPLIED, "status": grpc.StatusCode.RESOURCE_EXHAUSTED.value[0]},
}
EXHAUSTED = grpc.StatusCode.RESOURCE_EXHAUSTED.value[0]
CALL_RESULTS = {
    b"refused": {"response": pb.QueryResponse(code=7).SerializeToString()},
    b"fault": {
        "status": grpc.StatusCode.INTERNAL.value[0],
        "trailers": [{"name": "lockstep-cause", "value": "machine"}],
    },
    b"busy": {"status": EXHAUSTED, "trailers": [{"name": "lockstep-retry-after-ms", "value": "1"}]},
    b"ok": {"response": b"deposited"},
    b"no": {"status": EXHAUSTED, "trailers": [{"name": "lockstep-outcome", "value": "refused"}]},
    b"too-large": {"status": EXHAUSTED},
    b"unsupported": {
        "status": grpc.StatusCode.INVALID_ARGUMENT.value[0],
        "trailers": [{"name": "lockstep-outcome", "value": "not-appended"}],
    },
}
ANSWERS = {"rejected": "reject", "oversized": "x" * 20_000}  # by the name of the job
ASK_RESPONSES = {
    "add": {"reply": entities_pb2.AskResponse(answer='{"in_session":true}').SerializeToString()},
    "moved": {"code": 1015},
    "hold": {"code": PENDING.code, "reply": PENDING.SerializeToString()},
}


def together(client, *commands):
    """Return the outcomes of concurrent calls. They follow a call that is sent alone, because it is the first."""
    return client.propose_together(calls=[{"command": command} for command in ("first", *commands)])[1:]


class FakeLeader(FakeNode):
    """A reply tells how its command has come. In a batch, the commands of RESULTS get those results instead."""

    def __init__(self):
        super().__init__()
        self.located = pb.LocateResponse(role="leader", cluster_id=1)
        self.locates = 0
        self.batched = []
        self.before_batch = lambda context: None

    def Locate(self, request, context):
        self.locates += 1
        return self.located

    def Propose(self, request, context):
        if request.kind == pb.KIND_ASK:
            return pb.ProposeResponse(**self._result(request)["response"])
        if request.command != b"first":
            self._serve(request, context)
        return pb.ProposeResponse(reply=b"alone")

    def ProposeStream(self, requests, context):
        commands = next(requests).commands
        self.batched += commands
        self.before_batch(context)
        for command in commands:
            if command.command == b"disconnect":
                context.abort(grpc.StatusCode.UNAVAILABLE, "the remaining results are lost")
            yield pb.ProposeStreamResponse(results=[self._result(command)])

    def _result(self, request):
        response = {"reply": b"batched"}
        if request.kind == pb.KIND_ASK:
            response = ASK_RESPONSES[entities_pb2.AskRequest.FromString(request.command).message]
        return RESULTS.get(request.command, {"outcome": pb.OUTCOME_APPLIED, "response": response})


class WithFakeLeaders(WithFakes):
    Node = FakeLeader

    def wait_for_batches(self, client):
        self.wait(lambda: together(client, "a", "b") == ["batched"] * 2)
        client.fake.requests.clear()
        client.fake.batched.clear()


class Batches(WithFakeLeaders):
    def setUp(self):
        super().setUp()
        for client in self.clients:
            self.wait_for_batches(client)

    @behaviour
    def test_each_command_has_its_own_outcome_and_is_retried_with_its_seq(self, client):  # C13
        self.assertEqual(
            together(client, "a", "refused", "skipped", "quarantined", "long-reply", "unknown", "rejected"),
            ["batched", "Refused", "Skipped", "Invalid", "alone", "alone", "alone"],
        )
        self.assertCountEqual(client.fake.requests, client.fake.batched[4:])

    @behaviour
    def test_a_failed_retry_is_unknown_only_if_the_batch_may_have_applied_the_command(self, client):  # C13
        client.fake.script = [DENIED] * 4
        self.assertEqual(
            together(client, "unknown", "long-reply", "no-session", "rejected"),
            ["OutcomeUnknown", "OutcomeUnknown", "Denied", "Denied"],
        )

    @behaviour
    def test_a_failed_batch_is_unknown_unless_the_node_says_otherwise(self, client):  # C1
        def fail(context, status, *trailers):
            context.set_trailing_metadata(trailers)
            context.abort(status, "not today")

        for failure, outcome in ((LOST, "OutcomeUnknown"), (DENIED, "Denied")):
            client.fake.before_batch = lambda context: None
            self.wait_for_batches(client)

            client.fake.before_batch = lambda context: fail(context, *failure)
            client.fake.script = [DENIED] * 2
            self.assertEqual(together(client, "a", "b"), [outcome] * 2)

    @behaviour
    def test_a_failed_batch_keeps_the_replies_that_have_arrived(self, client):
        client.fake.script = [DENIED]
        self.assertEqual(together(client, "a", "b", "disconnect"), ["batched", "batched", "OutcomeUnknown"])

    @behaviour
    def test_a_short_deadline_does_not_end_the_other_commands_of_the_batch(self, client):
        def outlasts_the_deadline():  # on a slow host the time may be over before the batch is sent
            calls = [{"command": "first"}, {"command": "a", "timeout": 0.05}, {"command": "b"}]
            return client.propose_together(calls=calls)[1:] == ["OutcomeUnknown", "batched"]

        client.fake.before_batch = lambda context: threading.Event().wait(0.2)
        self.wait(outlasts_the_deadline)

    @behaviour
    def test_a_lone_or_large_command_is_sent_alone(self, client):
        self.assertEqual(client.propose(command="a")["reply"], "alone")
        self.assertEqual(together(client, "x" * 300_000, "a", "b"), ["alone", "batched", "batched"])

    @behaviour
    def test_a_bulk_load_retries_in_order_and_continues_after_a_refusal(self, client):  # C14
        outcomes = client.propose_many(commands=["refused", *["unknown"] * 7, "a", "b", "rejected"])
        self.assertEqual(outcomes, ["Refused", *["alone"] * 7, "batched", "batched", "alone"])
        self.assertEqual(client.fake.requests[:7], client.fake.batched[1:8])

    @behaviour
    def test_a_bulk_load_sends_nothing_after_an_unknown_outcome(self, client):  # C14
        client.fake.script = [DENIED]
        outcomes = client.propose_many(commands=["a", "unknown", "unknown", *["rejected"] * 20])
        self.assertEqual(outcomes, ["batched", "OutcomeUnknown", "OutcomeUnknown"])
        self.assertEqual(len(client.fake.requests), 1)

    @behaviour
    def test_a_batched_message_awaits_its_reply_and_gets_a_key_once_there_are_shards(self, client):  # C7, C9
        answers = client.ask_together(address="a/b", messages=["add", "add", "hold", "moved"])
        self.assertEqual(answers, [{}, {"in_session": True}, {}, {}])
        self.assertIn(PENDING.pending, client.fake.requests)
        self.assertIn(entities_pb2.AskRequest(address="a/b", message="moved", fields="{}"), client.fake.requests)

        client.fake.located.shards = 2
        self.wait(lambda: client.ask_together(address="a/b", messages=["add"] * 3) == [{}] * 3)


def queries_together(client, *queries):
    """Like together(), for queries. The first is sent alone unless its predecessor was batched."""
    return client.query_together(calls=[{"query": query} for query in ("first", *queries)])[1:]


def keyed_together(client, *commands):
    calls = [{"command": command, "idempotency_key": command} for command in ("first", *commands)]
    return client.propose_together(calls=calls)[1:]


class FakeCarrier(FakeLeader):
    """Serves Batch, and answers the calls in reverse order. The calls of CALL_RESULTS get those results."""

    def __init__(self):
        super().__init__()
        self.release_slow_call = threading.Event()

    def Query(self, request, context):
        if request.query != b"first":
            self._serve(request, context)
        if request.query == b"slow":
            self.release_slow_call.wait(SECONDS)
        return pb.QueryResponse(reply=b"alone")

    def Batch(self, request, context):
        self.batched += request.calls
        self.before_batch(context)
        for number, call in reversed(list(enumerate(request.calls))):
            text = pb.QueryRequest.FromString(call.request).query  # a command is in the same field
            if text == b"slow":
                self.release_slow_call.wait(SECONDS)
            result = CALL_RESULTS.get(text, {"response": pb.QueryResponse(reply=b"batched").SerializeToString()})
            yield pb.BatchResponse(results=[{"number": number, **result}])


class CallBatches(WithFakes):
    Node = FakeCarrier

    def setUp(self):
        super().setUp()
        for client in self.clients:
            self.addCleanup(client.fake.release_slow_call.set)
            self.wait(lambda: queries_together(client, "a", "b") == ["batched"] * 2)
            client.fake.batched.clear()

    @behaviour
    def test_each_query_has_its_own_outcome_and_a_lone_one_is_sent_alone(self, client):
        self.assertEqual(
            queries_together(client, "a", "refused", "fault", "busy", "too-large"),
            ["batched", "Refused", "Invalid", "alone", "alone"],
        )
        self.assertEqual(client.query(query="a")["reply"], "alone")

    @behaviour
    def test_each_call_of_a_service_has_its_own_key_and_outcome(self, client):
        requests = [pb.QueryRequest(query=text).SerializeToString().hex() for text in (b"first", b"ok", b"no", b"ok")]
        outcomes = client.call_together(method="bank.v1.Bank/Deposit", requests=requests)
        self.assertEqual(outcomes[1:], ["deposited", "Refused", "deposited"])
        self.assertEqual(len({call.idempotency_key for call in client.fake.batched[-3:]}), 3)

    @behaviour
    def test_a_slow_query_has_its_own_deadline_and_delays_no_other(self, client):
        def is_left_behind():  # on a slow host the time may be over before the batch is sent
            calls = [{"query": "first"}, {"query": "slow", "timeout": 0.1}, {"query": "a"}]
            return client.query_together(calls=calls)[1:] == ["Unavailable", "batched"]

        self.wait(is_left_behind)
        slow, quick = client.fake.batched[-2:]
        self.assertTrue(slow.timeout_ms <= 100 < quick.timeout_ms)

    @behaviour
    def test_a_call_that_a_batch_cannot_carry_ends_as_it_does_alone(self, client):
        self.assertEqual(queries_together(client, "unsupported", "a"), ["alone", "batched"])

        client.fake.script = [DENIED]
        self.assertEqual(keyed_together(client, "unsupported", "a"), ["Denied", "batched"])

    @behaviour
    def test_a_call_that_is_sent_alone_after_all_does_not_blame_a_batch(self, client):
        queries_together(client, "a", "b")  # so the next query waits for company
        with self.fails("Unavailable", "(?<=Unavailable: )(?!.*batch)"):
            client.query(query="slow", timeout=0.1)

    def test_a_query_that_ends_in_the_queue_is_not_sent_and_the_others_still_share_a_batch(self):
        """Node.js accepts no timeout of 0, so its offline.js tests the queue itself."""
        for client in self.clients:
            if client.driver.language != "node":
                calls = [{"query": "first"}, {"query": "a", "timeout": 0}, {"query": "b"}, {"query": "c"}]
                self.assertEqual(client.query_together(calls=calls)[1:], ["Unavailable", "batched", "batched"])
                self.assertEqual(len(client.fake.batched), 2)

    @behaviour
    def test_a_node_that_knows_no_batches_gets_each_call_alone(self, client):
        client.fake.before_batch = lambda context: context.abort(grpc.StatusCode.UNIMPLEMENTED, "no such method")
        client.fake.script = [DENIED] * 2
        self.assertEqual(keyed_together(client, "a", "b"), ["Denied"] * 2)
        self.assertEqual(queries_together(client, "a", "b"), ["alone"] * 2)
        self.assertEqual({call.method for call in client.fake.batched}, {"/lockstep.v1.Lockstep/Propose"})

    @behaviour
    def test_the_commands_of_a_failed_batch_are_unknown_and_keep_their_keys(self, client):  # C1, C2
        client.fake.before_batch = lambda context: context.abort(grpc.StatusCode.PERMISSION_DENIED, "not today")
        client.fake.script = [DENIED] * 2
        self.assertEqual(keyed_together(client, "a", "b"), ["OutcomeUnknown"] * 2)
        self.assertEqual([call.idempotency_key for call in client.fake.batched[-2:]], ["a", "b"])
        self.assertCountEqual([metadata["idempotency-key"] for metadata in client.fake.metadata[-2:]], ["a", "b"])


class Search(WithFakeLeaders):
    def advertise(self, client, address):
        client.fake.located = pb.LocateResponse(role="follower", cluster_id=1, leader_client=address)

    @behaviour
    def test_another_cluster_at_the_advertised_address_gets_no_command(self, client):
        stranger, address = self.start_fake()
        stranger.located.cluster_id = 2
        self.advertise(client, address)

        self.wait(lambda: client.propose(command="a") and (stranger.locates > 1 or stranger.requests))
        self.assertEqual(stranger.requests, [])

    @behaviour
    def test_a_follower_serves_concurrent_and_bulk_commands_if_the_leader_is_unreachable(self, client):
        self.advertise(client, DEAD)
        self.wait(lambda: client.propose(command="a") and client.fake.locates > 2)
        self.assertEqual(together(client, "a", "b") + client.propose_many(commands=["c", "d"]), ["alone"] * 4)

    @behaviour
    def test_the_leader_is_found_behind_a_load_balancer(self, client):
        leader, address = self.start_fake()
        self.advertise(client, DEAD)
        balancer = self.enterContext(contextlib.closing(Relay(client.endpoint)))
        other = client.driver.open([balancer.endpoint])
        other.propose(command="a")

        balancer.target = address.split(":")
        self.wait(lambda: other.propose(command="a") and leader.requests)
        other.close()

    @behaviour
    def test_only_linearizable_reads_move_to_the_leader(self, client):
        leader, address = self.start_fake()
        self.advertise(client, address)
        self.wait(lambda: client.query(query="a") and leader.requests)

        for consistency in ("local", "follower", "bounded-stale"):
            client.query(query=consistency, consistency=consistency)
            self.assertEqual(client.fake.requests[-1].query, consistency.encode())

    @behaviour
    def test_messages_follow_the_leader_although_the_former_one_forwards_them(self, client):
        self.wait_for_batches(client)
        leader, address = self.start_fake()
        self.advertise(client, address)
        self.wait(lambda: client.ask(address="a/b", message="c") and leader.requests)

    @behaviour
    def test_commands_with_short_deadlines_leave_a_frozen_leader(self, client):
        self.outlast_a_frozen_leader(client, lambda: client.propose(command="a", timeout=0.3))

    @behaviour
    def test_queries_with_short_deadlines_leave_a_frozen_leader(self, client):
        """Unlike commands, queries have no session, whose own requests wait long enough to notice the silence."""
        self.outlast_a_frozen_leader(client, lambda: client.query(query="a", timeout=0.3))

    def outlast_a_frozen_leader(self, client, request):
        def is_answered():
            with contextlib.suppress(Failure):
                return request()

        leader, address = self.start_fake()
        relay = self.enterContext(contextlib.closing(Relay(address)))
        self.advertise(client, relay.endpoint)
        self.wait(lambda: client.query(query="a") and leader.requests)

        relay.forget()
        self.wait(is_answered)


class RealNodes(ClientsCase):
    def test_clients_follow_the_leader_over_tls_and_send_it_batches(self):
        def sends_batches(client):
            received, sent = leader.metric("client_calls_total"), client.driver.grpc_calls()
            together(client, *["put a 1"] * 40)
            return leader.metric("client_calls_total") > received and client.driver.grpc_calls() - sent < 10

        cluster = self.cluster(nodes=3, sections=STEADY)
        cluster.identity = cluster.secure()
        cluster.write_config()
        first = cluster.start_steady()
        listed, second = cluster.followers(first)
        self.drivers = start_drivers(self.addCleanup, cluster.identity.environment(), ("python", "node"))
        self.connect([listed.client_endpoint])

        for leader in (first, second):
            cluster.hand_over(leader)
            for client in self.clients:
                self.wait(lambda: sends_batches(client))

    def test_batched_commands_are_applied_once_and_bulk_loads_in_order_although_the_leader_dies(self):
        cluster = self.cluster(nodes=3)
        leader = cluster.start().settled()
        self.connect(cluster.endpoints())
        for client in self.clients:
            client.propose_many(commands=["put warm 1"] * 200)

        # Without its followers, the leader can append the batches but cannot answer them.
        for follower in cluster.followers(leader):
            follower.pause()
        loads = []
        for client in self.clients:
            bulk = client.start("propose_many", commands=[f"incr {client.own}-bulk 1"] * 100)
            calls = client.start("propose_together", calls=[{"command": f"incr {client.own} 1"}] * 100)
            keyed = [
                {"command": f"incr {client.own}-keyed 1", "idempotency_key": f"{client.own}-{n}"} for n in range(100)
            ]
            loads.append((bulk, calls, client.start("propose_together", calls=keyed)))
            client.driver.open([DEAD]).close()  # the driver has read the earlier requests

        leader.kill()
        for follower in cluster.running():
            follower.resume()

        counts = [str(count) for count in range(1, 101)]
        for bulk, calls, keyed in loads:
            self.assertEqual(bulk.result(SECONDS), counts)
            self.assertCountEqual(calls.result(SECONDS), counts)
            self.assertCountEqual(keyed.result(SECONDS), counts)

    def test_queries_and_the_answers_of_a_worker_share_calls_and_a_bad_answer_fails_alone(self):
        def count_calls(driver, action):
            before = driver.grpc_calls()
            action()
            return driver.grpc_calls() - before

        def answer(worker, jobs):
            worker.finish_together(answers={job["id"]: ANSWERS.get(job["data"], "done") for job in jobs})
            self.wait(lambda: server.metric("jobs") == 0)

        def shares_calls(worker):  # the threads of the handlers may happen to end one by one
            rounds.append(None)
            owner.propose_many(commands=[f"order chores {name}" for name in (*ANSWERS, *["good"] * 30)])
            jobs = [worker.next_job() for _ in range(32)]
            return count_calls(worker.driver, lambda: answer(worker, jobs)) < 24

        machine = build(COUNTERS, f"{self.directory}/counters.so")
        cluster = self.cluster(nodes=1, tls=True, machine=machine, sections={"limits": {"command": "16KiB"}})
        helper = cluster.grant("helper", ["work:chores"])
        server = cluster.start().settled()
        self.drivers = start_drivers(self.addCleanup, cluster.identity.environment(), ("python", "node"))
        self.connect(cluster.endpoints())
        owner = self.clients[0]
        rounds = []

        for driver in start_drivers(self.addCleanup, helper.environment(), ("python", "node")):
            worker = driver.open(cluster.endpoints()).open_worker("chores", concurrency=32)
            self.wait(lambda: shares_calls(worker))
            worker.stop()
            worker.ended.result(SECONDS)

        def query(client):
            counts = queries_together(client, *["count good", "count rejected", "count oversized"] * 20)
            self.assertEqual(counts, [str(30 * len(rounds)), "0", "0"] * 20)

        for client in self.clients:
            self.wait(lambda: count_calls(client.driver, lambda: query(client)) < 10)

    def test_an_oversized_command_or_reply_does_not_affect_the_others(self):
        def batch_needs_no_retry(client):
            calls_before = client.driver.grpc_calls()
            before = client.propose(command="put a 1")["position"]
            self.assertEqual(set(together(client, *["get large"] * 40)), {value})
            after = client.propose(command="put a 1")["position"]

            is_batched = client.driver.grpc_calls() - calls_before < 10
            return is_batched and after - before == 42  # including the first command of together(), and the last `put`

        server = self.cluster(nodes=1, sections={"limits": {"command": "128KiB"}}).start().settled()
        value = "x" * 120_000
        server.write(f"put large {value}".encode())
        self.connect([server.client_endpoint])

        for client in self.clients[1:]:  # Python's two clients differ only in how they wait
            add = f"incr {client.own} 1"
            self.assertCountEqual(together(client, add, "x" * 140_000, add), ["1", "Invalid", "2"])
            self.assertEqual(client.propose_many(commands=[add, "x" * 140_000, add]), ["3", "Invalid"])

            # These replies exceed one response. None may need a retry, which could find it evicted from the cache.
            # A stall of the host also causes retries, and a keep-alive takes a position, but neither does so each time.
            self.wait(lambda: batch_needs_no_retry(client))


if __name__ == "__main__":
    main()
