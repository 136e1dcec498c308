# SPDX-License-Identifier: Apache-2.0
"""The behaviours that every client package has; clients/README.md says how they are run. TLS is in test_tls_clients.py, the gaps of
watches in test_watch.py, and a command that breaks the machine in test_machine.py."""
import contextlib
import itertools
import json
import pathlib
import shutil
import signal
import socket
import tempfile
import threading
import time
from concurrent import futures

import grpc

from harness import process, settings
from harness.api import again, pb, rpc
from harness.case import Case, main
from harness.clients import SECONDS, Failure, behaviour, start_drivers
from harness.cluster import STEADY, Cluster
from harness.shards import bucket_of
from harness.waiting import until
from test_machine import build

DEAD = "127.0.0.1:1"
HIGH, LOW = 2**64 - 1, -2**63
BEYOND_A_CONNECTION = 1100  # a connection carries 1,024 calls, and a session's window has as many commands
ROUNDS = settings.by_length(1, 1, 10)
ODD_KEYS = ["a b", "{x}", "100%", "%41", "ü/ß/", "日本語", "😀", "line\nbreak", "line\u2028break", '"\\', "\x7f", "?#&+", "é" * 90]
numbers = itertools.count()


def results(pending):
    return [future.result(SECONDS) for future in pending]


class ClientsCase(Case):
    @classmethod
    def setUpClass(cls):
        cls.drivers = start_drivers(cls.addClassCleanup)

    def connect(self, endpoints):
        self.clients = [driver.open(endpoints) for driver in self.drivers]
        for client in self.clients:
            client.own = f"{client.driver.language}{next(numbers)}"  # for its keys and its queue
            client.box = f"box/{client.own}"
            self.addCleanup(client.close)

    @contextlib.contextmanager
    def fails(self, kind, text="", code=None):
        with self.assertRaisesRegex(Failure, f"^{kind}: .*{text}") as caught:
            yield
        self.assertEqual(caught.exception.code, code)

    def wait(self, condition):
        return until(condition, SECONDS, f"the condition in line {condition.__code__.co_firstlineno}")


class SharedCluster(ClientsCase):
    """The tests of a class share three nodes."""

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = pathlib.Path(tempfile.mkdtemp(prefix=f"{cls.__name__}-", dir=settings.TEMPORARY))
        cls.addClassCleanup(shutil.rmtree, directory, ignore_errors=True)
        machine = build(settings.SOURCE / "tests/system/clients/machine.c", directory / "boxes.so")
        cls.nodes = Cluster(directory, machine=machine, sections={"limits": {"command": "1KiB"}})
        cls.nodes.machine_may_fail = False
        cls.addClassCleanup(cls.nodes.close)

    def setUp(self):
        super().setUp()
        self.nodes.start().ready()
        self.connect(self.nodes.endpoints())

    def kill_leader(self):
        self.nodes.leader().kill()

    def pause(self, *nodes):
        for node in nodes:
            node.pause()
            self.addCleanup(node.resume)

    def resume(self):
        for node in self.nodes.running():
            node.resume()


class Entities(SharedCluster):
    @behaviour
    def test_a_message_gets_its_phase_and_answer_or_a_refusal_with_its_code(self, client):
        self.assertIsNone(client.show(address=client.box))
        self.assertEqual(client.ask(address=client.box, message="add"), {"phase": "open", "answer": {"count": 1}})
        self.assertEqual(client.read(address=client.box, query="times", fields={"factor": 3}), {"phase": "open", "answer": {"count": 3}})
        with self.fails("Refused", "no factor", code=7):
            client.read(address=client.box, query="times")
        with self.fails("Refused", code=1000):
            client.ask(address=client.box, message="release")
        self.assertEqual(client.ask(address=client.box, message="end"), {"phase": "open", "answer": {}})

    @behaviour
    def test_no_number_is_rounded_and_no_text_is_changed(self, client):
        watch = client.open_watch("watch", target=client.box)
        for fields in ({"high": HIGH, "low": LOW, "text": '"\\ {\n\u2028😀 9007199254740993'}, {"high": 2**53 + 1, "low": -1, "text": ""}):
            self.assertEqual(client.ask(address=client.box, message="set", fields=fields)["answer"], fields)
            for entity in (client.show(address=client.box), watch.next()):
                self.assertEqual(entity["record"], {**fields, "count": 0, "reply": 0})

    @behaviour
    def test_bools_doubles_structs_and_lists_arrive_as_they_were_sent(self, client):
        address, empty = f"pallet/{client.own}", {"serial": 0, "kg": 0, "is_fragile": False}
        full = {"__proto__": {"serial": LOW, "kg": 0.1 + 0.2, "is_fragile": True}, "numbers": [0, 2**53 - 1, 2**53 + 1, HIGH],
                "weights": [-2.5, 3.0, 5e-324, 1e-7, 1234567890123456.5, 1.7976931348623157e308],
                "labels": ["", '{"":"9007199254740993"}', "a,b\\", "no UTF-8: \udc80"], "parts": [empty, {**empty, "serial": -2**53 - 1}]}
        bare = {"__proto__": empty, "numbers": [], "weights": [], "labels": [], "parts": []}
        watch = client.open_watch("watch", target=address)
        for fields, expected in ((full, full), ({}, bare)):
            answer = client.ask(address=address, message="pallet", fields=fields)["answer"]
            for record in (answer, client.show(address=address)["record"], watch.next()["record"]):
                self.assertEqual(record, expected)
                self.assertIs(record["__proto__"]["is_fragile"], expected is full)
        with self.fails("Refused", r"parts\[0\]\.serial", code=1001):
            client.ask(address=address, message="pallet", fields={"parts": [{"serial": 0.5}]})

    @behaviour
    def test_a_key_is_any_text(self, client):
        addresses = [f"{client.box}/{key}" for key in ODD_KEYS]
        for address in addresses:
            watch = client.open_watch("watch", target=address)
            self.assertEqual(client.ask(address=address, message="add")["answer"], {"count": 1})
            self.assertEqual([client.show(address=address)["address"], watch.next()["address"]], [address] * 2)
        self.assertCountEqual([entity["address"] for entity in client.list(type=f"{client.box}/")], addresses)
        self.assertEqual([entity["address"] for entity in client.list(type=f"{client.box}/a ")], addresses[:1])

    @behaviour
    def test_no_argument_becomes_another_command(self, client):
        for address, message in ((".take", "payments"), ("box", "add"), ("box/", "add"), (client.box, "add {}"), (client.box, ""),
                                 (f"{client.box}\0", "add"), (f"{client.box}\ud800", "add"), (client.box + "x" * 200, "add")):
            with self.assertRaisesRegex(Failure, "^Invalid|^Refused") as caught:
                client.ask(address=address, message=message)
            self.assertIn(caught.exception.code, (None, 1001))
        with self.fails("Invalid", "over the limit"):
            client.ask(address=client.box, message="set", fields={"text": "x" * 2000})
        with self.fails("Invalid"):
            client.propose(command=f"{client.box}\ud800 add")
        self.assertEqual(client.list(type=client.box), [])

    @behaviour
    def test_calls_with_one_idempotency_key_are_applied_once(self, client):
        other = client.driver.open(self.nodes.endpoints())
        for caller in (client, other):
            self.assertEqual(caller.ask(address=client.box, message="add", idempotency_key=client.own)["answer"], {"count": 1})
        other.close()
        with self.fails("Refused", code=1012):
            client.ask(address=client.box, message="end", idempotency_key=client.own)

    @behaviour
    def test_a_list_goes_through_all_pages_in_the_order_of_an_index(self, client):
        def listed(**options):
            return [entity["record"]["high"] for entity in client.list(page_size=4, **options)]
        last = HIGH - 100 * self.drivers.index(client.driver)
        values = list(range(last - 25, last))
        results([client.start("ask", address=f"{kind}/{client.own}/{value}", message="set", fields={"high": value})
                 for kind in ("box", "crate") for value in values])
        self.assertCountEqual(listed(type=f"{client.box}/"), values)
        self.assertEqual(listed(type=f"crate/{client.own}/", by="key", limit=9), values[:9])
        self.assertEqual(listed(type="crate", by="high", reverse=True, **{"from": values[2], "to": values[20]}), values[19:1:-1])
        self.assertEqual(listed(type="crate", by="high", equal=values[7]), values[7:8])

    @behaviour
    def test_a_watch_of_an_entity_begins_with_its_state_and_misses_no_change(self, client):
        client.ask(address=client.box, message="add")
        adding = [client.start("ask", address=client.box, message="add") for _ in range(50)]
        watch = client.open_watch("watch", target=client.box)
        results(adding)
        client.ask(address=f"{client.box}0", message="add")
        client.ask(address=client.box, message="end")
        counts = [entity["record"]["count"] for entity in itertools.takewhile(lambda entity: not entity["ended"], iter(watch.next, None))]
        self.assertEqual(counts, list(range(counts[0], 52)))
        waiting = watch.start("next")
        watch.unwatch()
        self.assertIsNone(waiting.result(SECONDS))

    @behaviour
    def test_the_bookmark_of_a_watch_is_after_the_state_that_it_has_shown(self, client):
        client.ask(address=client.box, message="add")
        for _ in range(5):
            adding = [client.start("ask", address=client.box, message="add") for _ in range(10)]
            first = client.driver.new("watch")
            adding.append(client.start("watch", name=first.name, target=client.box))
            results(adding + [client.start("ask", address=client.box, message="add") for _ in range(10)])
            shown = first.next()["record"]["count"]
            client.ask(address=client.box, message="add")
            self.assertEqual(client.open_watch("watch", target=client.box, resume=first.name).next()["record"]["count"], shown + 1)

    @behaviour
    def test_a_watch_of_an_unknown_type_does_not_begin(self, client):
        for target in ("boxes", "boxes/1"):
            with self.assertRaisesRegex(Failure, "^(Invalid|Refused): .*there is no type boxes"):
                client.open_watch("watch", target=target)

    @behaviour
    def test_a_deferred_reply_may_be_a_refusal_or_never_come(self, client):
        for message, fields, code in (("release", {"code": 9}, 9), ("end", {}, 1011)):
            held = client.start("ask", address=client.box, message="hold")
            self.wait(lambda: client.list(type=client.box, phase="held"))
            client.ask(address=client.box, message=message, fields=fields)
            with self.fails("Refused", code=code):
                held.result(SECONDS)
        with self.fails("OutcomeUnknown"):
            client.ask(address=client.box, message="hold", fields={"timeout_ms": 1})

    @behaviour
    def test_the_index_of_a_deferred_reply_includes_the_turn_that_replied(self, client):  # C6
        held = client.start("propose", command=f"{client.box} hold")
        self.wait(lambda: client.show(address=client.box))
        released = client.propose(command=f"{client.box} release")
        self.assertGreaterEqual(held.result(SECONDS)["index"], released["index"])

    @behaviour
    def test_closing_ends_calls_and_watches(self, client):
        held, waiting = client.start("ask", address=client.box, message="hold"), client.open_watch("watch", target="crate/none").start("next")
        self.wait(lambda: client.show(address=client.box))
        client.close()
        with self.fails("OutcomeUnknown"):
            held.result(SECONDS)
        self.assertIsNone(waiting.result(SECONDS))
        with self.fails("Invalid", "closed"):
            client.ask(address=client.box, message="add")

    @behaviour
    def test_the_leader_is_found_through_a_follower(self, client):
        other = client.driver.open([DEAD, *(node.client_endpoint for node in self.nodes.followers(self.nodes.leader()))])
        self.assertEqual(other.ask(address=client.box, message="add")["answer"], {"count": 1})
        other.close()


class Faults(SharedCluster):
    @behaviour
    def test_each_command_and_each_event_comes_once_although_leaders_die_and_hang(self, client):  # M1, W1, W6
        def add():
            while not is_stopped.is_set():
                counts.append(client.ask(address=client.box, message="add")["answer"]["count"])

        def go_on():
            goal = len(counts) + 20
            self.wait(lambda: len(counts) >= goal or any(adder.done() for adder in adders))
        counts, is_stopped, pool = [], threading.Event(), futures.ThreadPoolExecutor(4)
        self.addCleanup(is_stopped.set)
        yield lambda: self.nodes.hand_over(self.nodes.nodes[0])  # a watch begins at the first node, which must die
        client.ask(address=client.box, message="set")
        watch = client.open_watch("watch", target=client.box)
        adders = [pool.submit(add) for _ in range(4)]
        for _ in range(ROUNDS):
            for fault in (self.kill_leader, lambda: self.nodes.start().ready(), lambda: self.pause(self.nodes.leader()), self.resume):
                go_on()
                yield fault
        is_stopped.set()
        results(adders)
        self.assertEqual(sorted(counts), list(range(1, len(counts) + 1)))
        self.assertEqual([watch.next()["record"]["count"] for _ in range(len(counts) + 1)], list(range(len(counts) + 1)))

    @behaviour
    def test_pending_replies_outlive_the_leader_and_hold_up_no_command(self, client):
        addresses = [f"{client.box}/{number}" for number in range(BEYOND_A_CONNECTION)]
        seconds = settings.HANG_SECONDS  # these calls last through all the waits below
        held = [client.start("ask", address=address, message="hold", timeout=seconds) for address in addresses]
        until(lambda: len(client.list(type=f"{client.box}/")) == len(addresses), SECONDS, "all are held", pause=0.3)
        self.assertEqual(client.ask(address=client.box, message="add")["answer"], {"count": 1})
        yield self.kill_leader
        self.assertFalse(any(future.done() for future in held))
        results([client.start("ask", address=address, message="release") for address in addresses])
        self.assertEqual(results(held), [{"phase": "open", "answer": {"count": 1}}] * len(addresses))

    @behaviour
    def test_a_command_is_unknown_if_it_was_sent_and_else_unavailable(self, client):
        def was_sent():  # on a slow host the time may be over before that
            with self.assertRaisesRegex(Failure, "^OutcomeUnknown|^Unavailable") as caught:
                client.ask(address=client.box, message="add", timeout=0.3)
            return caught.exception.kind == "OutcomeUnknown"
        nowhere = client.driver.open([DEAD], timeout=0.2)
        with self.fails("Unavailable"):
            nowhere.ask(address=client.box, message="add", idempotency_key="a")
        nowhere.close()
        client.ask(address=client.box, message="add")
        yield lambda: self.pause(*self.nodes.nodes)
        self.wait(was_sent)
        with self.fails("Unavailable"):
            client.query(query=client.box, timeout=0.1)
        yield self.resume
        self.assertIn(client.ask(address=client.box, message="add")["answer"]["count"], (2, 3))


class Workers(SharedCluster):
    def order(self, client, *keys):
        for key in keys:
            client.ask(address=f"{client.box}/{key}", message="order", fields={"queue": client.own})

    def work(self, client, **options):
        worker = client.open_worker(client.own, **options)
        self.addCleanup(lambda: (worker.stop(grace=0), worker.ended.result(SECONDS)))
        return worker

    def queue(self, client):
        return json.loads(client.query(query=f".queue {client.own}")["reply"])

    def jobs(self, client):
        return client.query(query=f".jobs {client.own}")["reply"]

    @behaviour
    def test_each_free_place_is_filled_while_other_jobs_still_run(self, client):
        worker = self.work(client, concurrency=2)
        self.order(client, "slow ü")
        slow = worker.next_job()  # before the others are ordered, because the threads of two handlers begin in any order
        self.order(client, *range(4))
        self.assertEqual(slow, {"id": slow["id"], "attempt": 1, "address": f"{client.box}/slow ü", "message": "times", "fields": {"factor": HIGH}})
        for waiting in (3, 2, 1, 0):
            job = worker.next_job()
            self.assertEqual(self.queue(client)["waiting"], waiting)
            worker.finish(job=job["id"])
        worker.finish(job=slow["id"], answer=["set", {"high": HIGH}])
        self.wait(lambda: self.queue(client)["jobs"] == 0)
        self.assertEqual(client.show(address=slow["address"])["record"]["high"], HIGH)

    @behaviour
    def test_a_lease_is_renewed_and_the_handler_learns_of_its_loss(self, client):
        def two_renewals():
            request = pb.WatchRequest(prefix=f".keep {client.own}/{job['id']} ".encode(), commands=True)
            call = self.nodes.leader().client.lockstep.Watch(request, timeout=SECONDS)
            self.addCleanup(call.cancel)
            return list(itertools.islice((event for response in call for event in response.events if event.command.code == 0), 2))
        self.order(client, 1)
        worker = self.work(client, concurrency=2, lease=1)
        job = worker.next_job()
        self.assertEqual(len(again(two_renewals)), 2)  # a node ends its watches if an election takes long
        client.propose(command=f".done {job['id']}")
        worker.lost(job=job["id"])
        worker.finish(job=job["id"], answer=["add", {}])

    @behaviour
    def test_a_handler_that_gives_up_after_the_loss_does_not_end_its_job(self, client):
        self.order(client, 1)
        worker = self.work(client, lease=1)
        job = worker.next_job()
        client.start("propose", command=f'.fail {job["id"]} {{"attempt":1}}').exception(SECONDS)  # unless the lease has ended by itself
        worker.lost(job=job["id"])
        worker.finish(job=job["id"])
        self.assertEqual(worker.next_job(), {**job, "attempt": 2})

    @behaviour
    def test_a_crashed_handler_is_reported_and_its_job_runs_again(self, client):
        self.order(client, 1)
        worker = self.work(client)
        first = worker.next_job()
        worker.finish(job=first["id"], crash="no\npower " + "é" * 200)
        self.assertEqual(worker.next_job(), {**first, "attempt": 2})
        self.assertRegex(self.jobs(client), "\t.*power éé")

    @behaviour
    def test_a_handler_that_returns_no_answer_but_another_value_has_failed(self, client):
        values = ["add", {"high": 1}, False]
        self.order(client, *range(len(values)))
        worker = self.work(client, concurrency=len(values))
        for job, value in [(worker.next_job(), value) for value in values]:
            worker.finish(job=job["id"], answer=value)
        self.wait(lambda: self.jobs(client).count("a handler returns ") == len(values) or self.queue(client)["jobs"] < len(values))
        self.assertEqual(self.queue(client)["jobs"], len(values))

    @behaviour
    def test_a_job_that_comes_again_while_it_runs_is_not_begun_twice(self, client):
        self.order(client, 1)
        worker = self.work(client, concurrency=2)
        job = worker.next_job()
        client.propose(command=f'.fail {job["id"]} {{"attempt":1}}')
        self.wait(lambda: " taken 2 " in self.jobs(client))
        self.order(client, 2)
        self.assertEqual(worker.next_job()["address"], f"{client.box}/2")

    @behaviour
    def test_finished_work_is_not_repeated_for_an_answer_that_cannot_be_taken(self, client):  # Y17
        answers = [["set", {"unknown": 3}], ["no name", {}], ["set", {"text": "x" * 2000}], ["set", {"text": "x" * 200000}]]
        self.order(client, *range(len(answers)))
        worker = self.work(client)
        for answer in answers:
            worker.finish(job=worker.next_job()["id"], answer=answer)
        self.wait(lambda: self.queue(client)["jobs"] == 0)
        self.assertEqual(client.query(query=".dead-letters")["reply"].count(f" {client.box}/"), len(answers))

    @behaviour
    def test_stop_and_sigterm_let_jobs_finish_and_no_more_are_taken(self, client):
        self.order(client, 1, 2)
        for waiting, stop in ((1, lambda: worker.stop()), (0, lambda: client.driver.popen.send_signal(signal.SIGTERM))):
            worker = self.work(client)
            job = worker.next_job()
            stop()
            worker.finish(job=job["id"], answer=["add", {}])
            worker.ended.result(SECONDS)
            self.assertEqual(client.show(address=job["address"])["record"]["count"], 1)
            self.assertEqual(self.jobs(client).count(" waiting 0 "), waiting)

    @behaviour
    def test_a_job_that_outlasts_the_grace_is_given_back(self, client):
        self.order(client, 1)
        worker = self.work(client)
        job = worker.next_job()
        worker.stop(grace=0.05)
        worker.lost(job=job["id"])
        worker.ended.result(SECONDS)
        self.assertRegex(self.jobs(client), f"^{job['id']} (paused|waiting) 1 ")

    @behaviour
    def test_an_answer_is_kept_through_an_outage(self, client):
        self.order(client, 1)
        hasty = client.driver.open(self.nodes.endpoints(), timeout=1)
        hasty.own = client.own
        self.addCleanup(hasty.close)
        worker = self.work(hasty, lease=5)
        job = worker.next_job()
        yield lambda: [node.kill() for node in self.nodes.nodes]
        worker.finish(job=job["id"], answer=["add", {}])
        with self.fails("Unavailable"):  # by now the worker's first call has failed, too
            client.query(query=client.box, timeout=1.2)
        yield self.nodes.start
        self.wait(lambda: client.show(address=job["address"])["record"]["count"] == 1)
        self.order(client, 2)
        self.assertEqual(worker.next_job()["address"], f"{client.box}/2")


class OtherClusters(ClientsCase):
    def test_a_follower_forwards_if_the_leader_cannot_be_reached(self):
        cluster = self.cluster(nodes=2, sections=STEADY)
        config = cluster.config.read_text()
        for number, member in enumerate(cluster.nodes, 1):
            config = config.replace(f'client = "{member.client_endpoint}"', f'client = "127.0.0.1:{number}"')
            member.environment["LOCKSTEP_LISTEN_CLIENT"] = member.client_endpoint
        cluster.config.write_text(config)
        self.connect([cluster.followers(cluster.start().settled())[0].client_endpoint])
        for count, client in enumerate(self.clients, 1):
            self.assertEqual(client.propose(command="incr visits 1")["reply"], str(count))
            self.assertEqual(client.query(query="get visits")["reply"], str(count))

    def test_a_session_that_has_expired_is_replaced(self):  # C5
        server = self.cluster(nodes=1, sections={"testing": {"session_expiry": "500ms"}}).start().settled()
        self.connect([server.client_endpoint])
        for client in self.clients:
            client.propose(command="incr visits 1")
            client.driver.popen.send_signal(signal.SIGSTOP)
            self.addCleanup(client.driver.popen.send_signal, signal.SIGCONT)
            self.wait(lambda: process.is_stopped(client.driver.popen.pid))
        self.wait(lambda: server.write(b"put time 1") and "\nlockstep_sessions 0\n" in server.get("/metrics")[1])
        for count, client in enumerate(self.clients, len(self.clients) + 1):
            client.driver.popen.send_signal(signal.SIGCONT)
            self.assertEqual(client.propose(command="incr visits 1")["reply"], str(count))

    def test_large_answers_wait_for_space_on_their_connection(self):
        self.connect([self.cluster(nodes=1).start().settled().client_endpoint])
        value = "x" * 1_000_000
        for client in self.clients[1:]:  # Python's two clients differ only in how they wait
            client.propose(command=f"put large {value}")
            for op, text in (("query", {"query": "get large"}), ("propose", {"command": "get large"})):
                self.assertEqual({result["reply"] for result in results([client.start(op, **text) for _ in range(30)])}, {value})
            with self.fails("Invalid", "limit"):
                client.propose(command=f"put large {value * 5}")

    def test_watches_hold_up_no_command(self):
        self.connect([self.cluster(nodes=1).start().settled().client_endpoint])
        for client in self.clients:
            watches = [client.driver.new("watch") for _ in range(BEYOND_A_CONNECTION)]
            opening = [client.start("watch_events", name=watch.name, prefix=f"{client.own}{number}", exact=True) for number, watch in enumerate(watches)]
            failures = [future.exception(SECONDS) for future in opening]
            self.assertLessEqual({failure.kind for failure in failures if failure}, {"Invalid"})  # a client may limit its watches
            number = failures.index(None)
            client.propose(command=f"put {client.own}{number}x 1")
            client.propose(command=f"put {client.own}{number} 2")
            self.assertEqual(watches[number].next()["data"], "put 2")
            client.close()


class FakeNode(rpc.LockstepServicer):
    """Notes the requests, and fails calls with the statuses in `script`, as no healthy cluster would."""

    def __init__(self):
        self.script, self.requests, self.sessions = [], [], itertools.count(1)
        self.is_kept, self.is_closed = threading.Event(), threading.Event()
        self.answer, self.located = pb.ProposeResponse(position=HIGH), pb.LocateResponse()
        self.reply, self.events = b"", []

    def _serve(self, request, context):
        self.requests.append(request)
        if self.script:
            status, *trailers = self.script.pop(0)
            context.set_trailing_metadata(trailers)
            context.abort(status, "not today")

    def Locate(self, request, context):
        return self.located

    def OpenSession(self, request, context):
        return pb.OpenSessionResponse(session=next(self.sessions), expiry_ms=300, window=8)

    def KeepAlive(self, request, context):
        self.is_kept.set()
        return pb.KeepAliveResponse()

    def CloseSession(self, request, context):
        self.is_closed.set()
        return pb.CloseSessionResponse()

    def Propose(self, request, context):
        self._serve(request, context)
        return self.answer

    def Query(self, request, context):
        if request.query != b".shards":
            self._serve(request, context)
        return pb.QueryResponse(reply=self.reply, index=7, cluster_id=HIGH)

    def Watch(self, request, context):
        return self._respond(request, context)

    def _respond(self, request, context):
        events = self.events  # a test may replace the list meanwhile
        yield pb.WatchResponse(events=[event for event in events if event.position >= request.start.position],
                               next=pb.Bookmark(cluster_id=HIGH, position=len(events) + 1))


class Relay:
    """Passes connections on to an endpoint. After forget(), the present connections stay open and silent, as behind a router that has lost them."""

    def __init__(self, target):
        self.listener, self.target, self.sockets, self.forgotten = socket.create_server(("127.0.0.1", 0)), target.split(":"), [], []
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                pair = [self.listener.accept()[0], socket.create_connection(self.target)]
                self.sockets += pair
                for ends in (pair, pair[::-1]):
                    threading.Thread(target=self._pass_on, args=ends, daemon=True).start()

    def _pass_on(self, source, target):
        with contextlib.suppress(OSError):
            while (data := source.recv(65536)) and source not in self.forgotten:
                target.sendall(data)

    def forget(self):
        self.forgotten = list(self.sockets)

    def close(self):
        for end in (self.listener, *self.sockets):
            with end, contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Protocol(ClientsCase):
    def start_fake(self):
        fake, server = FakeNode(), grpc.server(futures.ThreadPoolExecutor(4))
        rpc.add_LockstepServicer_to_server(fake, server)
        endpoint = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
        server.start()
        self.addCleanup(server.stop, 0)
        fake.server = server
        return fake, endpoint

    def setUp(self):
        super().setUp()
        self.clients = []
        for driver in self.drivers:
            fake, endpoint = self.start_fake()
            self.clients.append(client := driver.open([endpoint]))
            self.addCleanup(client.close)
            client.fake, client.endpoint = fake, endpoint

    @behaviour
    def test_an_idle_session_is_kept_alive_and_closed_with_its_client(self, client):  # C5
        def closes_its_session():  # close() gives up after a second, which a slow host may need
            other = client.driver.open([client.endpoint])
            other.propose(command="b")
            other.close()
            return client.fake.is_closed.is_set()
        self.assertEqual(client.propose(command="a")["position"], HIGH)
        self.assertTrue(client.fake.is_kept.wait(SECONDS))
        self.wait(closes_its_session)

    @behaviour
    def test_only_a_command_that_was_surely_not_applied_moves_to_a_new_session(self, client):
        client.fake.script = [(grpc.StatusCode.RESOURCE_EXHAUSTED, ("lockstep-outcome", "not-appended"), ("lockstep-retry-after-ms", "1")),
                              (grpc.StatusCode.NOT_FOUND,)]
        client.propose(command="a")
        client.fake.script = [(grpc.StatusCode.ABORTED,), (grpc.StatusCode.NOT_FOUND,)]
        with self.fails("OutcomeUnknown"):
            client.propose(command="b")
        self.assertEqual([(request.session, request.seq) for request in client.fake.requests], [(1, 1), (1, 1), (2, 1), (2, 2), (2, 2)])
        client.fake.script = [(grpc.StatusCode.ALREADY_EXISTS,)]
        with self.fails("ReplyGone"):
            client.propose(command="c")

    @behaviour
    def test_an_unknown_command_is_not_repeated_once_its_key_may_be_forgotten(self, client):  # C2
        def serve(request, context):
            if script := scripts[request.command]:
                status, *trailers = script.pop(0)
                context.set_trailing_metadata(trailers)
                context.abort(status, "not today")
        lost = (grpc.StatusCode.ABORTED,)
        pause = (grpc.StatusCode.RESOURCE_EXHAUSTED, ("lockstep-outcome", "not-appended"), ("lockstep-retry-after-ms", "30100"))
        scripts, client.fake._serve = {b"unknown": [lost, pause], b"unsent": [pause, lost], b"numbered": [lost, pause]}, serve
        others = [client.start("propose", command="unsent", idempotency_key="a"), client.start("propose", command="numbered")]
        with self.fails("OutcomeUnknown", "may forget its key"):
            client.propose(command="unknown", idempotency_key="b")
        results(others)

    @behaviour
    def test_a_watch_does_not_take_its_own_stall_for_the_silence_of_the_node(self, client):
        """Otherwise a client that is busy with many watches opens them all again, and stays busy for ever."""
        def respond(request, context):
            calls.append(context)
            while context.is_active():
                if not is_silent.is_set():
                    yield pb.WatchResponse(next=pb.Bookmark(cluster_id=HIGH, position=1))
                time.sleep(0.1)

        def keeps_its_call():  # on a slow host the node may indeed be silent for too long
            call = calls[-1]
            is_silent.set()
            time.sleep(0.3)
            client.driver.popen.send_signal(signal.SIGSTOP)
            time.sleep(3)
            client.driver.popen.send_signal(signal.SIGCONT)
            time.sleep(0.3)
            is_silent.clear()
            client.propose(command="a")
            return call.is_active()
        calls, is_silent, client.fake._respond = [], threading.Event(), respond
        client.open_watch("watch_events", prefix="")
        self.wait(keeps_its_call)

    def redirect_to_new_fake(self, client):
        other, endpoint = self.start_fake()
        client.fake.answer = pb.ProposeResponse(code=1015, reply=f"shard 2 at {endpoint} has bucket {bucket_of('a/b')} in epoch 1".encode())
        return other

    @behaviour
    def test_an_unknown_command_goes_to_another_shard_only_after_a_redirect(self, client):  # C9
        def proposals(fake):
            return [(request.session, request.seq) for request in fake.requests if isinstance(request, pb.ProposeRequest)]

        def vanish(request, context):
            other.server.stop(0)
            context.abort(grpc.StatusCode.ABORTED, "gone")
        other, client.fake.script = self.redirect_to_new_fake(client), [(grpc.StatusCode.ABORTED,)]
        client.propose(command="a/b c")
        self.assertEqual((proposals(client.fake), proposals(other)), ([(1, 1), (1, 1)], [(1, 1)]))
        other._serve, client.fake.answer = vanish, pb.ProposeResponse()
        with self.fails("OutcomeUnknown"):
            client.propose(command="a/b c", timeout=settings.timeout(3))
        self.assertEqual(len(proposals(client.fake)), 2)
        client.propose(command="a/b c")  # this command was never sent to the shard that is gone
        self.assertEqual(len(proposals(client.fake)), 3)

    @behaviour
    def test_a_redirect_settles_the_lost_attempts_of_a_session_but_not_those_of_a_key(self, client):  # C9
        other = self.redirect_to_new_fake(client)
        for options, failure in (({}, "Denied"), ({"idempotency_key": "a"}, "OutcomeUnknown")):
            client.fake.script, other.script = [(grpc.StatusCode.ABORTED,)], [(grpc.StatusCode.PERMISSION_DENIED, ("lockstep-outcome", "not-appended"))]
            with self.fails(failure):
                (fresh := client.driver.open([client.endpoint])).propose(command="a/b c", **options)
            fresh.close()

    @behaviour
    def test_a_fenced_shard_is_left_for_the_new_endpoints_that_another_shard_names(self, client):
        old = self.redirect_to_new_fake(client)
        client.propose(command="a/b c")
        old.answer, new = pb.ProposeResponse(code=1016, reply=b"shard 2 was restored"), self.redirect_to_new_fake(client)
        client.propose(command="a/b c")
        self.assertEqual({(request.command, request.entity) for request in new.requests}, {(b"a/b c", 2**64 - 4)})

    @behaviour
    def test_a_watch_goes_on_from_its_bookmark_when_its_call_has_ended(self, client):  # W1
        client.fake.events = [pb.Event(position=1, name=b"a")]
        watch = client.open_watch("watch_events", prefix="a", position=1)
        self.assertEqual(watch.next()["position"], 1)
        client.fake.events = [*client.fake.events, pb.Event(position=2, name=b"a")]
        self.assertEqual(watch.next()["position"], 2)

    @behaviour
    def test_no_change_of_an_entity_comes_after_a_change_of_a_later_epoch(self, client):  # SH12
        client.fake.reply = b'{"position":0,"epoch":1}'
        client.fake.events = [pb.Event(position=position, name=b"a/b", data=f"p{position} running 0 {epoch} {{}}".encode())
                              for position, epoch in enumerate((0, 2, 1, 2), 1)]
        watch = client.open_watch("watch", target="a/b")
        self.assertEqual(watch.next()["phase"], "p2")
        resumed = client.open_watch("watch", target="a/b", resume=watch.name)
        self.assertEqual([watch.next()["phase"], resumed.next()["phase"]], ["p4"] * 2)

    @behaviour
    def test_no_command_is_sent_beyond_the_window(self, client):  # C5
        def serve(request, context):
            if request.seq == 1:
                is_first_let_go.wait(SECONDS)
            seen.append(request.seq)
        seen, is_first_let_go, client.fake._serve = [], threading.Event(), serve
        pending = [client.start("propose", command="a") for _ in range(20)]
        self.wait(lambda: len(set(seen)) >= 7)
        is_first_let_go.set()
        results(pending)
        self.assertEqual(set(seen[:seen.index(1)]), set(range(2, 9)))

    @behaviour
    def test_a_connection_that_has_fallen_silent_is_replaced(self, client):
        relay = self.enterContext(contextlib.closing(Relay(client.endpoint)))
        other = client.driver.open([relay.endpoint])
        other.query(query="a")
        relay.forget()
        other.propose(command="a")
        other.close()

    @behaviour
    def test_a_silent_leader_is_left_for_the_leader_that_another_node_names(self, client):  # C8
        def hang(request, context):
            has_ended = threading.Event()
            if context.add_callback(has_ended.set):
                has_ended.wait(SECONDS)
            context.abort(grpc.StatusCode.UNAVAILABLE, "too late")
        (silent, silent_at), (follower, follower_at) = self.start_fake(), self.start_fake()
        silent._serve = follower._serve = hang  # so only Locate leads to the leader
        follower.located = pb.LocateResponse(member_id=2, role="follower", leader_client=client.endpoint)
        client.fake.located = pb.LocateResponse(member_id=3, role="leader")
        other = client.driver.open([silent_at, follower_at])
        other.propose(command="a")
        other.close()
        self.assertEqual({request.seq for request in client.fake.requests}, {1})

    @behaviour
    def test_a_deferred_reply_is_asked_for_less_and_less_often(self, client):
        def serve(request, context):
            if isinstance(request, pb.QueryRequest):
                seconds.append(context.time_remaining())
            if 1 <= len(seconds) <= 3:
                context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "no reply yet")
        seconds, client.fake._serve = [], serve
        client.fake.answer = pb.ProposeResponse(code=1009, reply=b".reply a/b 1")
        client.propose(command="a")
        self.assertGreater(max(seconds), 6, "the deadlines of the attempts do not grow")

    @behaviour
    def test_a_restore_while_a_reply_is_pending_is_named(self, client):
        def serve(request, context):
            if isinstance(request, pb.QueryRequest):
                context.abort(grpc.StatusCode.NOT_FOUND, "read without min_index")
        client.fake._serve, client.fake.answer = serve, pb.ProposeResponse(code=1009, reply=b".reply a/b 1")
        with self.assertRaisesRegex(Failure, "^OutcomeUnknown: the cluster was restored"):
            client.propose(command="a")

    @behaviour
    def test_a_query_carries_its_bounds(self, client):  # C6
        first = client.query(query="a")
        client.query(query="a", consistency="bounded-stale", max_staleness=0.75, after={name: first[name] for name in ("index", "cluster_id")})
        self.assertEqual(client.fake.requests[-1], pb.QueryRequest(query=b"a", consistency=pb.CONSISTENCY_BOUNDED_STALE, max_staleness_ms=750,
                                                                   min_index=7, cluster_id=HIGH))

    @behaviour
    def test_a_query_that_may_end_nodes_is_not_sent_to_a_third(self, client):
        client.fake.script = [(grpc.StatusCode.UNAVAILABLE,)] * 2
        with self.assertRaisesRegex(Failure, "two nodes were lost while they had this query"):
            client.query(query="a")


if __name__ == "__main__":
    main()
