# SPDX-License-Identifier: Apache-2.0
"""The behaviours that every client package has; clients/README.md says how they are run.

TLS is in test_tls_clients.py, the gaps of watches in test_watch.py, and a command that breaks the machine in
test_machine.py. The protocol of entities is tested here with fake nodes, and in extensions/entities with real ones.
"""

import contextlib
import itertools
import pathlib
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from concurrent import futures

import grpc
from harness import privileges, process, python_client, settings
from harness.api import again, entities_pb2, entities_pb2_grpc, jobs_pb2, pb, rpc
from harness.case import Case, full_length_only, main
from harness.clients import SECONDS, Failure, behaviour, start_drivers
from harness.cluster import STEADY, Cluster
from harness.waiting import until
from test_machine import build

COUNTERS = settings.SOURCE / "tests/system/counters.c"
DEAD = "127.0.0.1:1"
HIGH = 2**64 - 1
BEYOND_A_CONNECTION = 1100  # a connection carries 1,024 calls, and a session's window has as many commands
ROUNDS = settings.by_length(1, 1, 10)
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

    source = COUNTERS

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = pathlib.Path(tempfile.mkdtemp(prefix=f"{cls.__name__}-", dir=settings.TEMPORARY))
        cls.addClassCleanup(shutil.rmtree, directory, ignore_errors=True)
        machine = build(cls.source, directory / "machine.so")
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

    def add_through_faults(self, add):
        """For `yield from` in a behaviour: four threads call add() while leaders die and hang.

        add() returns the new count, which must take each value once. Returns the last count.
        """

        def keep_adding():
            while not is_stopped.is_set():
                counts.append(add())

        def go_on():
            goal = len(counts) + 20
            self.wait(lambda: len(counts) >= goal or any(adder.done() for adder in adders))

        counts, is_stopped, pool = [], threading.Event(), futures.ThreadPoolExecutor(4)
        self.addCleanup(is_stopped.set)
        adders = [pool.submit(keep_adding) for _ in range(4)]
        for _ in range(ROUNDS):
            for fault in (
                self.kill_leader,
                lambda: self.nodes.start().ready(),
                lambda: self.pause(self.nodes.leader()),
                self.resume,
            ):
                go_on()
                yield fault

        is_stopped.set()
        results(adders)
        self.assertEqual(sorted(counts), list(range(1, len(counts) + 1)))
        return len(counts)

    def make_first_node_lead(self):
        """A watch begins at the first node, so it has to move when that leader dies."""
        self.nodes.hand_over(self.nodes.nodes[0])


class Faults(SharedCluster):
    def add(self, client, name, **options):
        return int(client.propose(command=f"add {name}", **options)["reply"])

    @behaviour
    def test_the_next_endpoint_serves_although_it_is_a_follower(self, client):
        other = client.driver.open(
            [DEAD, *(node.client_endpoint for node in self.nodes.followers(self.nodes.leader()))]
        )
        self.assertEqual(self.add(other, client.own), 1)
        other.close()

    @behaviour
    def test_commands_with_one_idempotency_key_are_applied_once(self, client):
        other = client.driver.open(self.nodes.endpoints())
        for caller in (client, other):
            self.assertEqual(self.add(caller, client.own, idempotency_key=client.own), 1)
        other.close()

        with self.fails("Invalid", "used for another request"):
            self.add(client, "another", idempotency_key=client.own)

    @behaviour
    def test_each_command_and_each_event_comes_once_although_leaders_die_and_hang(self, client):  # E10, W1
        yield self.make_first_node_lead
        watch = client.open_watch("watch_events", prefix=client.own, exact=True)
        last = yield from self.add_through_faults(lambda: self.add(client, client.own))
        self.assertEqual([int(watch.next()["data"]) for _ in range(last)], list(range(1, last + 1)))

    @behaviour
    def test_a_command_is_unknown_if_it_was_sent_and_else_unavailable(self, client):
        def was_sent():  # on a slow host the time may be over before that
            with self.assertRaisesRegex(Failure, "^OutcomeUnknown|^Unavailable") as caught:
                self.add(client, client.own, timeout=0.3)
            return caught.exception.kind == "OutcomeUnknown"

        nowhere = client.driver.open([DEAD], timeout=0.2)
        with self.fails("Unavailable"):
            self.add(nowhere, client.own, idempotency_key="a")
        nowhere.close()
        self.add(client, client.own)
        yield lambda: self.pause(*self.nodes.nodes)
        self.wait(was_sent)
        with self.fails("Unavailable"):
            client.query(query=f"count {client.own}", timeout=0.1)
        yield self.resume
        self.assertIn(self.add(client, client.own), (2, 3))


class WorkersCase(SharedCluster):
    def work(self, client, **options):
        worker = client.open_worker(client.own, **options)
        self.addCleanup(lambda: (worker.stop(grace=0), worker.ended.result(SECONDS)))
        return worker

    def call(self, service, method, request):
        return again(lambda: getattr(getattr(self.nodes.leader().client, service), method)(request, timeout=SECONDS))

    def queue(self, client):
        return self.call("jobs", "GetQueue", jobs_pb2.QueueName(queue=client.own))

    def jobs(self, client):
        return self.call("jobs", "ListJobs", jobs_pb2.ListJobsRequest(queue=client.own)).jobs

    def dead_letters(self):
        return self.call("state", "ListDeadLetters", entities_pb2.PageRequest()).dead_letters

    def check_that_handlers_fail(self, client, values):
        """The client's queue has a job for each of these values, which its handler returns."""
        worker = self.work(client, concurrency=len(values))
        for job, value in [(worker.next_job(), value) for value in values]:
            worker.finish(job=job["id"], answer=value)
        self.wait(
            lambda: (
                sum("a handler returns " in job.why for job in self.jobs(client)) == len(values)
                or self.queue(client).jobs < len(values)
            )
        )
        self.assertEqual(self.queue(client).jobs, len(values))

    def answer_all_jobs(self, client, answers):
        worker = self.work(client)
        for answer in answers:
            worker.finish(job=worker.next_job()["id"], answer=answer)
        self.wait(lambda: self.queue(client).jobs == 0)


class Workers(WorkersCase):
    def order(self, client, *keys):
        for key in keys:
            client.propose(command=f"order {client.own} {client.own}/{key}")

    def count(self, client, job, **options):
        """The number of the job's answers that the state machine has taken."""
        return int(client.query(query=f"count {job['data']}", **options)["reply"])

    def take_away(self, method, request):
        """End a lease in the worker's name.

        A repetition is refused, and so is the call if the lease has ended by itself.
        """
        try:
            self.call("jobs", method, request)
        except grpc.RpcError as error:
            self.assertIn(("lockstep-outcome", "refused"), [tuple(pair) for pair in error.trailing_metadata()])

    @behaviour
    def test_each_free_place_is_filled_while_other_jobs_still_run(self, client):
        worker = self.work(client, concurrency=2)
        self.order(client, "slow ü")
        slow = (
            worker.next_job()
        )  # before the others are ordered, because the threads of two handlers begin in any order
        self.order(client, *range(4))
        self.assertEqual(
            slow,
            {
                "id": slow["id"],
                "attempt": 1,
                "address": "",
                "message": "",
                "fields": {},
                "data": f"{client.own}/slow ü",
            },
        )
        for waiting in (3, 2, 1, 0):
            job = worker.next_job()
            self.assertEqual(self.queue(client).waiting, waiting)
            worker.finish(job=job["id"])
        worker.finish(job=slow["id"], answer="done ü")
        self.wait(lambda: self.queue(client).jobs == 0)
        self.assertEqual(client.query(query=f"answer {slow['data']}")["reply"], "done ü")

    @behaviour
    def test_a_lease_is_renewed_and_the_handler_learns_of_its_loss(self, client):
        def two_renewals():
            request = pb.WatchRequest(
                prefix=jobs_pb2.RenewRequest(queue=client.own, id=job["id"]).SerializeToString(), commands=True
            )
            call = self.nodes.leader().client.lockstep.Watch(request, timeout=SECONDS)
            self.addCleanup(call.cancel)
            return list(
                itertools.islice(
                    (
                        event
                        for response in call
                        for event in response.events
                        if (event.command.kind, event.command.code) == (pb.KIND_RENEW, 0)
                    ),
                    2,
                )
            )

        self.order(client, 1)
        worker = self.work(client, concurrency=2, lease=1)
        job = worker.next_job()
        self.assertEqual(len(again(two_renewals)), 2)  # a node ends its watches if an election takes long
        self.take_away("Finish", jobs_pb2.FinishRequest(id=job["id"]))
        worker.lost(job=job["id"])
        worker.finish(job=job["id"], answer="done")

    @behaviour
    def test_a_handler_that_gives_up_after_the_loss_does_not_end_its_job(self, client):
        self.order(client, 1)
        worker = self.work(client, lease=1)
        job = worker.next_job()
        self.take_away("Fail", jobs_pb2.FailRequest(id=job["id"], attempt=1))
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
        self.assertIn("power éé", self.jobs(client)[0].why)

    @behaviour
    def test_a_handler_that_returns_no_answer_but_another_value_has_failed(self, client):
        values = [["add", {}], {"high": 1}, False]
        self.order(client, *range(len(values)))
        self.check_that_handlers_fail(client, values)

    @behaviour
    def test_a_job_that_comes_again_while_it_runs_is_not_begun_twice(self, client):
        self.order(client, 1)
        worker = self.work(client, concurrency=2)
        job = worker.next_job()
        self.take_away("Fail", jobs_pb2.FailRequest(id=job["id"], attempt=1))
        self.wait(
            lambda: (
                [(listed.state, listed.job.attempt) for listed in self.jobs(client)] == [(jobs_pb2.JOB_STATE_TAKEN, 2)]
            )
        )
        self.order(client, 2)
        self.assertEqual(worker.next_job()["data"], f"{client.own}/2")

    @behaviour
    def test_finished_work_is_not_repeated_for_an_answer_that_cannot_be_taken(self, client):  # BG2
        answers = ["reject", "no Unicode: \ud800", "x" * 2000, "x" * 200000]
        self.order(client, *range(len(answers)))
        self.answer_all_jobs(client, answers)
        self.assertEqual(sum(letter.message.queue == client.own for letter in self.dead_letters()), len(answers))

    @behaviour
    def test_stop_and_sigterm_let_jobs_finish_and_no_more_are_taken(self, client):
        self.order(client, 1, 2)
        for waiting, stop in ((1, lambda: worker.stop()), (0, lambda: client.driver.popen.send_signal(signal.SIGTERM))):
            worker = self.work(client)
            job = worker.next_job()
            stop()
            worker.finish(job=job["id"], answer="done")
            worker.ended.result(SECONDS)
            self.assertEqual(self.count(client, job), 1)
            self.assertEqual(
                [(listed.state, listed.job.attempt) for listed in self.jobs(client)],
                [(jobs_pb2.JOB_STATE_WAITING, 0)] * waiting,
            )

    @behaviour
    def test_a_job_that_outlasts_the_grace_is_given_back(self, client):
        self.order(client, 1)
        worker = self.work(client)
        job = worker.next_job()
        worker.stop(grace=0.05)
        worker.lost(job=job["id"])
        worker.ended.result(SECONDS)
        (listed,) = self.jobs(client)
        self.assertEqual((listed.job.id, listed.job.attempt), (job["id"], 1))
        self.assertIn(listed.state, (jobs_pb2.JOB_STATE_PAUSED, jobs_pb2.JOB_STATE_WAITING))

    @behaviour
    def test_an_answer_is_kept_through_an_outage(self, client):
        self.order(client, 1)
        hasty = client.driver.open(self.nodes.endpoints(), timeout=1)
        hasty.own = client.own
        self.addCleanup(hasty.close)
        worker = self.work(hasty, lease=5)
        job = worker.next_job()
        yield lambda: [node.kill() for node in self.nodes.nodes]
        worker.finish(job=job["id"], answer="done")
        with self.fails("Unavailable"):  # by now the worker's first call has failed, too
            self.count(client, job, timeout=1.2)
        yield self.nodes.start
        self.wait(lambda: self.count(client, job) == 1)
        self.order(client, 2)
        self.assertEqual(worker.next_job()["data"], f"{client.own}/2")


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

    def test_clients_outlive_the_only_node_that_they_were_given(self):
        cluster = self.cluster(nodes=1).start()
        first, late = cluster.settled(), cluster.newcomer("n2")
        self.addCleanup(late.close)

        # Each watch has its own client, so that it cannot rely on what the commands have learnt.
        self.connect([first.client_endpoint])
        watches = [client.open_watch("watch_events", prefix="last") for client in self.clients]
        self.connect([first.client_endpoint])
        outputs = [cluster.directory / name for name in ("watch.txt", "propose.txt")]
        self.addCleanup(
            process.end, process.start([settings.PROGRAM, "watch", "--to", first.client_endpoint], outputs[0])
        )
        with outputs[1].open("wb") as output:
            command = process.dies_with_us([settings.PROGRAM, "propose", "-", "--to", first.client_endpoint])
            propose = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, bufsize=0, env=process.clean_environment()
            )
        self.addCleanup(propose.stdin.close)
        self.addCleanup(process.end, propose)

        def work_for(seconds):
            for _ in range(10):
                propose.stdin.write(b"put a 1\n")
                for client in self.clients:
                    client.propose(command="put a 1")
                time.sleep(seconds / 10)

        work_for(0)
        self.wait(lambda: "put 1" in outputs[0].read_text())
        late.start(bootstrap=False)
        late.status_now()
        cluster.change("add", "n2", "--learner", "--client", late.client_endpoint, "--peer", late.peer_endpoint)
        work_for(4)  # clients ask for the members once per second, and show nobody that they have
        cluster.change("promote", "n2")
        cluster.nodes.append(late)
        cluster.hand_over(late)
        cluster.change("remove", first.name)
        cluster.nodes.remove(first)
        self.assertEqual(first.wait_exit(30), 0)

        propose.stdin.write(b"put last 2\n")
        propose.stdin.close()
        self.assertEqual(propose.wait(SECONDS), 0)
        self.wait(lambda: "put 2" in outputs[0].read_text())
        for client, watch in zip(self.clients, watches):
            self.assertEqual(client.query(query="get last")["reply"], "2")
            self.assertEqual(watch.next()["data"], "put 2")

    def test_a_name_is_resolved_again_when_its_nodes_have_moved(self):
        def move(address):
            hosts.write_text(f"127.0.0.9 nodes.test\n{address} nodes.test\n")  # nothing listens at the first address
            server.environment["LOCKSTEP_LISTEN_CLIENT"] = f"{address}:{server.client_port}"
            server.start()

        hosts, server = pathlib.Path(self.directory, "hosts"), self.cluster(nodes=1).start().settled()
        hosts.write_text("127.0.0.1 nodes.test\n")
        self.drivers = start_drivers(
            self.addCleanup, prefix=privileges.with_mounts(f"mount --bind '{hosts}' /etc/hosts")
        )
        self.connect([f"nodes.test:{server.client_port}"])
        watches = [client.open_watch("watch_events", prefix=client.own) for client in self.clients]
        for client in self.clients:
            client.propose(command="put a 1")
        server.kill()
        move("127.0.0.2")
        for client, watch in zip(self.clients, watches):
            client.propose(command=f"put {client.own} 2")
            self.assertEqual(watch.next()["data"], "put 2")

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

    @full_length_only
    def test_large_answers_wait_for_space_on_their_connection(self):
        self.connect([self.cluster(nodes=1).start().settled().client_endpoint])
        value = "x" * 1_000_000
        for client in self.clients[1:]:  # Python's two clients differ only in how they wait
            client.propose(command=f"put large {value}")
            for op, text in (("query", {"query": "get large"}), ("propose", {"command": "get large"})):
                self.assertEqual(
                    {result["reply"] for result in results([client.start(op, **text) for _ in range(30)])}, {value}
                )
            with self.fails("Invalid", "limit"):
                client.propose(command=f"put large {value * 5}")

    @full_length_only
    def test_watches_hold_up_no_command(self):
        self.connect([self.cluster(nodes=1).start().settled().client_endpoint])
        for client in self.clients:
            watches = [client.driver.new("watch") for _ in range(BEYOND_A_CONNECTION)]
            opening = [
                client.start("watch_events", name=watch.name, prefix=f"{client.own}{number}", exact=True)
                for number, watch in enumerate(watches)
            ]
            failures = [future.exception(SECONDS) for future in opening]
            self.assertLessEqual(
                {failure.kind for failure in failures if failure}, {"Invalid"}
            )  # a client may limit its watches
            number = failures.index(None)
            client.propose(command=f"put {client.own}{number}x 1")
            client.propose(command=f"put {client.own}{number} 2")
            self.assertEqual(watches[number].next()["data"], "put 2")
            client.close()


PENDING = entities_pb2.Error(code=1009, pending=entities_pb2.PendingReply(address="a/b", number=HIGH))
LOST, NOT_APPENDED = (grpc.StatusCode.ABORTED,), ("lockstep-outcome", "not-appended")
STILL_PENDING = (
    ("lockstep-outcome", "pending"),
    ("lockstep-code", "1009"),
    ("lockstep-error-bin", PENDING.SerializeToString()),
)


class FakeEntities(entities_pb2_grpc.EntitiesServicer):
    def __init__(self, node):
        self.node = node

    def Ask(self, request, context):
        self.node._serve(request, context)
        return entities_pb2.AskResponse(phase="open")

    AwaitReply = Ask

    def Watch(self, request, context):
        yield from self.node.changes[int(request.bookmark or 0) :]


class FakeNode(rpc.LockstepServicer):
    """Notes the requests, and fails calls with the statuses in `script`, as no healthy cluster would."""

    def __init__(self):
        self.script, self.requests, self.sessions = [], [], itertools.count(1)
        self.is_kept, self.is_closed = threading.Event(), threading.Event()
        self.metadata, self.events, self.changes = [], [], []
        self.located = pb.LocateResponse()
        self.keep_alives_to_hold = 0
        self.serves_pings = False

    def _serve(self, request, context):
        self.requests.append(request)
        self.metadata.append(dict(context.invocation_metadata()))
        if self.script:
            status, *trailers = self.script.pop(0)
            context.set_trailing_metadata(trailers)
            context.abort(status, "not today")

    def OpenSession(self, request, context):
        return pb.OpenSessionResponse(session=next(self.sessions), expiry_ms=300, window=8)

    def Ping(self, request, context):
        if self.serves_pings:
            return pb.PingResponse()
        context.abort(grpc.StatusCode.UNIMPLEMENTED, "any answer shows that the node is alive")

    def Locate(self, request, context):
        return self.located

    def KeepAlive(self, request, context):
        if self.keep_alives_to_hold:
            self.keep_alives_to_hold -= 1
            self.is_kept.wait(2 * SECONDS)
        self.is_kept.set()
        return pb.KeepAliveResponse()

    def CloseSession(self, request, context):
        self.is_closed.set()
        return pb.CloseSessionResponse()

    def Propose(self, request, context):
        self._serve(request, context)
        return pb.ProposeResponse(position=HIGH)

    def Query(self, request, context):
        self._serve(request, context)
        return pb.QueryResponse(index=7, cluster_id=HIGH)

    def Watch(self, request, context):
        return self._respond(request, context)

    def _respond(self, request, context):
        events = self.events  # a test may replace the list meanwhile
        yield pb.WatchResponse(
            events=[event for event in events if event.position >= request.start.position],
            next=pb.Bookmark(cluster_id=HIGH, position=len(events) + 1),
        )


class Relay:
    """Passes connections on to an endpoint.

    After forget(), the present connections stay open and silent, as behind a router that has lost them.
    """

    def __init__(self, target):
        self.listener, self.target, self.sockets, self.forgotten = (
            socket.create_server(("127.0.0.1", 0)),
            target.split(":"),
            [],
            [],
        )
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


class Proxy:
    """Speaks just enough HTTP/2 to answer each call with this HTTP status; or, with None, to allow no call at all."""

    def __init__(self, status, goes_away=False):
        self.goes_away = goes_away
        self.listener, self.status, self.connections = socket.create_server(("127.0.0.1", 0)), status, 0
        self.endpoint = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self.listener.accept()[0]], daemon=True).start()
                self.connections += 1

    def _serve(self, connection):
        def send(kind, flags, stream, payload):
            connection.sendall(len(payload).to_bytes(3) + bytes([kind, flags]) + stream + payload)

        with contextlib.suppress(OSError), connection, connection.makefile("rb") as frames:
            frames.read(24)
            send(4, 0, bytes(4), b"" if self.status else b"\0\3\0\0\0\0")  # SETTINGS, with MAX_CONCURRENT_STREAMS
            while len(head := frames.read(9)) == 9:
                frames.read(int.from_bytes(head[:3]))
                if head[3] == 1 and self.goes_away:
                    send(7, 0, bytes(4), head[5:] + bytes(4))  # GOAWAY, with this call as the last to be answered
                if head[3] == 1:  # HEADERS; without a status, RST_STREAM with REFUSED_STREAM
                    send(
                        *(
                            (1, 5, head[5:], b"\x08\3%d" % self.status)
                            if self.status
                            else (3, 0, head[5:], (7).to_bytes(4))
                        )
                    )

    def close(self):
        with self.listener:
            self.listener.shutdown(socket.SHUT_RDWR)


class WithFakes(ClientsCase):
    """Each client has its own fake node."""

    Node = FakeNode

    def start_fake(self):
        fake, server = self.Node(), grpc.server(futures.ThreadPoolExecutor(4))
        rpc.add_LockstepServicer_to_server(fake, server)
        entities_pb2_grpc.add_EntitiesServicer_to_server(FakeEntities(fake), server)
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


class Protocol(WithFakes):
    def behind(self, driver, proxy):
        self.addCleanup(proxy.close)
        self.addCleanup((client := driver.open([proxy.endpoint])).close)
        return client

    @behaviour
    def test_a_request_that_a_proxy_refuses_for_good_is_not_repeated(self, client):
        with self.fails("Invalid", "HTTP status 413"):
            self.behind(client.driver, Proxy(413)).query(query="a")

    @behaviour
    def test_a_response_that_follows_goaway_is_still_read(self, client):
        with self.fails("Invalid", "HTTP status 413"):
            self.behind(client.driver, Proxy(413, goes_away=True)).query(query="a")

    @behaviour
    def test_a_proxy_that_allows_no_call_is_not_flooded_with_connections(self, client):
        began, proxy = time.monotonic(), Proxy(None)
        with self.fails("Unavailable"):
            self.behind(client.driver, proxy).query(query="a", timeout=0.5)
        self.assertLess(proxy.connections, 5 + 20 * (time.monotonic() - began))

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
    def test_a_keep_alive_without_an_answer_is_repeated_although_pings_succeed(self, client):  # C5
        """Behind a gRPC proxy, other nodes answer the pings for a frozen one."""
        client.fake.serves_pings = True
        client.fake.keep_alives_to_hold = 1
        self.addCleanup(client.fake.is_kept.set)
        client.propose(command="a")
        self.assertTrue(client.fake.is_kept.wait(SECONDS))

    @behaviour
    def test_closing_ends_commands_and_watches(self, client):
        def hang(request, context):
            has_arrived.set()
            is_let_go.wait(SECONDS)

        has_arrived, is_let_go, client.fake._serve = threading.Event(), threading.Event(), hang
        self.addCleanup(is_let_go.set)
        waiting = client.open_watch("watch_events", prefix="a").start("next")
        sent = client.start("propose", command="a")
        self.assertTrue(has_arrived.wait(SECONDS))

        client.close()
        with self.fails("OutcomeUnknown"):
            sent.result(SECONDS)
        self.assertIsNone(waiting.result(SECONDS))
        with self.fails("Invalid", "closed"):
            client.propose(command="a")

    @behaviour
    def test_only_a_command_that_was_surely_not_applied_moves_to_a_new_session(self, client):
        client.fake.script = [
            (
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                ("lockstep-outcome", "not-appended"),
                ("lockstep-retry-after-ms", "1"),
            ),
            (grpc.StatusCode.NOT_FOUND,),
        ]
        client.propose(command="a")
        client.fake.script = [(grpc.StatusCode.ABORTED,), (grpc.StatusCode.NOT_FOUND,)]
        with self.fails("OutcomeUnknown"):
            client.propose(command="b")
        self.assertEqual(
            [(request.session, request.seq) for request in client.fake.requests],
            [(1, 1), (1, 1), (2, 1), (2, 2), (2, 2)],
        )
        client.fake.script = [(grpc.StatusCode.ALREADY_EXISTS,)]
        with self.fails("ReplyGone"):
            client.propose(command="c")

    @behaviour
    def test_an_unknown_command_is_not_repeated_once_its_key_may_be_forgotten(self, client):  # C2
        def serve(request, context):
            if script := scripts[request.command if isinstance(request, pb.ProposeRequest) else request.address]:
                status, *trailers = script.pop(0)
                context.set_trailing_metadata(trailers)
                context.abort(status, "not today")

        pause = (grpc.StatusCode.RESOURCE_EXHAUSTED, NOT_APPENDED, ("lockstep-retry-after-ms", "30100"))
        scripts, client.fake._serve = (
            {
                b"unknown": [LOST, pause],
                b"unsent": [pause, LOST],
                b"numbered": [LOST, pause],
                "a/unknown": [LOST, pause],
                "a/b": [LOST, (grpc.StatusCode.DEADLINE_EXCEEDED, *STILL_PENDING), pause],
            },
            serve,
        )
        others = [
            client.start("propose", command="unsent", idempotency_key="a"),
            client.start("propose", command="numbered"),
            client.start("ask", address="a/b", message="c"),
        ]
        for unknown in (
            client.start("propose", command="unknown", idempotency_key="b"),
            client.start("ask", address="a/unknown", message="c"),
        ):
            with self.fails("OutcomeUnknown", "may forget its key"):
                unknown.result(SECONDS)
        results(others)

    def test_a_key_ages_while_the_host_of_a_python_client_is_suspended(self):  # C2
        program = """
import time
from lockstep._cluster import Attempts

attempts = Attempts(key="a")
attempts.note_command()
resumed = time.time() + 60
time.time = lambda: resumed
attempts.note_command()
"""
        _, _, errors = process.run([*python_client.command(), "-c", program], SECONDS)
        self.assertIn("may forget its key", errors)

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

    @behaviour
    def test_each_ask_invents_a_brief_key_for_all_its_attempts(self, client):  # C2
        client.fake.script = [LOST]
        for message, options in (("first", {}), ("second", {}), ("own", {"idempotency_key": "a"})):
            client.ask(address="a/b", message=message, **options)
        sent = {
            (request.message, metadata["idempotency-key"], metadata.get("lockstep-key-minutes"))
            for request, metadata in zip(client.fake.requests, client.fake.metadata)
        }
        self.assertEqual(
            [(message, minutes) for message, _, minutes in sorted(sent)],
            [("first", "1"), ("own", None), ("second", "1")],
        )
        self.assertEqual(len({key for _, key, _ in sent}), 3)

    @behaviour
    def test_a_fenced_shard_is_left_but_does_not_settle_a_lost_attempt(self, client):  # C9
        fenced = (grpc.StatusCode.UNAVAILABLE, ("lockstep-outcome", "refused"), ("lockstep-code", "1016"))
        for earlier, failure in (([], "Denied"), ([LOST], "OutcomeUnknown")):
            client.fake.script = [*earlier, fenced, (grpc.StatusCode.PERMISSION_DENIED, NOT_APPENDED)]
            with self.fails(failure):
                client.ask(address="a/b", message="c")

    @behaviour
    def test_a_watch_goes_on_from_its_bookmark_when_its_call_has_ended(self, client):  # W1
        client.fake.events = [pb.Event(position=1, name=b"a")]
        watch = client.open_watch("watch_events", prefix="a", position=1)
        self.assertEqual(watch.next()["position"], 1)
        client.fake.events = [*client.fake.events, pb.Event(position=2, name=b"a")]
        self.assertEqual(watch.next()["position"], 2)

    @behaviour
    def test_an_entity_that_is_absent_after_a_move_has_ended(self, client):  # SV19
        states = [
            {"absent": True},
            {"entity": {"address": "a/b", "phase": "first"}},
            {"absent": True},
            {"absent": True},
            {"entity": {"address": "a/b", "phase": "again"}},
        ]
        client.fake.changes = [
            entities_pb2.WatchEntitiesResponse(bookmark=str(number), **state) for number, state in enumerate(states, 1)
        ]
        watch = client.open_watch("watch", target="a/b")
        self.assertEqual(
            [(entity["phase"], entity["ended"]) for entity in (watch.next() for _ in range(3))],
            [("first", False), ("first", True), ("again", False)],
        )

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
        self.assertEqual(set(seen[: seen.index(1)]), set(range(2, 9)))

    @behaviour
    def test_a_connection_that_has_fallen_silent_is_replaced(self, client):
        relay = self.enterContext(contextlib.closing(Relay(client.endpoint)))
        other = client.driver.open([relay.endpoint])
        other.query(query="a")
        relay.forget()
        other.propose(command="a")
        other.close()

    @behaviour
    def test_a_silent_node_is_left_for_the_next_endpoint(self, client):
        def hang(request, context):
            has_ended = threading.Event()
            if context.add_callback(has_ended.set):
                has_ended.wait(SECONDS)
            context.abort(grpc.StatusCode.UNAVAILABLE, "too late")

        silent, silent_at = self.start_fake()
        silent._serve = hang
        other = client.driver.open([silent_at, client.endpoint])
        other.propose(command="a")
        other.close()
        self.assertEqual({request.seq for request in client.fake.requests}, {1})

    @behaviour
    def test_a_deferred_reply_is_asked_for_less_and_less_often(self, client):
        def serve(request, context):
            if request == PENDING.pending:
                seconds.append(context.time_remaining())
            if len(seconds) <= 3:
                context.set_trailing_metadata(STILL_PENDING)
                context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "no reply yet")

        seconds, client.fake._serve = [], serve
        client.ask(address="a/b", message="c")
        self.assertGreater(max(seconds), 6, "the deadlines of the attempts do not grow")

    @behaviour
    def test_no_failure_of_the_wait_for_a_reply_says_that_the_command_was_not_applied(self, client):  # SV17
        for status in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.PERMISSION_DENIED):
            client.fake.script = [(grpc.StatusCode.DEADLINE_EXCEEDED, *STILL_PENDING), (status, NOT_APPENDED)]
            with self.fails("OutcomeUnknown"):
                client.ask(address="a/b", message="c")

    @behaviour
    def test_a_query_carries_its_bounds(self, client):  # C6
        first = client.query(query="a")
        client.query(
            query="a",
            consistency="bounded-stale",
            max_staleness=0.75,
            after={name: first[name] for name in ("index", "cluster_id")},
        )
        self.assertEqual(
            client.fake.requests[-1],
            pb.QueryRequest(
                query=b"a", consistency=pb.CONSISTENCY_BOUNDED_STALE, max_staleness_ms=750, min_index=7, cluster_id=HIGH
            ),
        )

    @behaviour
    def test_a_query_that_may_end_nodes_is_not_sent_to_a_third(self, client):
        client.fake.script = [(grpc.StatusCode.UNAVAILABLE,)] * 2
        with self.assertRaisesRegex(Failure, "two nodes were lost while running this query"):
            client.query(query="a")


if __name__ == "__main__":
    main()
