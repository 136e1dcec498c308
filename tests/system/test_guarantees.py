# SPDX-License-Identifier: Apache-2.0
"""The promises of docs/guarantees.md, for a state in SSTables.

The history checker needs whole logs, which a node that flushes does not keep. These tests compare the clients' replies
with the final state instead. The memtable is so small that faults meet flushes and compactions.
"""

import collections
import contextlib
import itertools
import re
import shutil
import threading
import time
from concurrent import futures

import grpc

from harness import settings
from harness.api import CALL_SECONDS, again, is_passing, jobs_pb2, pb
from harness.case import main, say
from harness.cluster import until
from test_machine import MachineCase, build
from test_power import put_image, recorded

ON_DISK = {"memtable": "16KiB", "snapshot_after": "8KiB"}
COMMANDS_PER_FAULT = settings.by_length(30, 30, 120)  # all of them must fit into the window of one session
WAIT_SECONDS = 60

# What a command or a query has seen, and when its client waited for it.
Seen = collections.namedtuple("Seen", "began ended count time_ns version")


def is_rejected(number):
    return number % 7 == 0


def may_retry(error):
    return is_passing(error) or error.code() == grpc.StatusCode.DEADLINE_EXCEEDED


class Managed(MachineCase):
    def setUp(self):
        super().setUp()
        self.responses = {}  # by the command's number
        self.commands, self.queries = [], []
        self.event_runs = [[]]  # a new run begins after each gap that the cluster has reported
        self.stops = threading.Event()
        self.pool = futures.ThreadPoolExecutor(5)

    def plugin(self, version):
        source = settings.SOURCE / "tests/system/ledger.c"
        return build(source, f"{self.directory}/ledger-{version}.so", f'-DVERSION="{version}"')

    # ---- clients ----

    def call(self, service, method, request, **options):
        """Send the request to random nodes until one answers."""

        def attempt():
            assert not self.stops.is_set()
            stub = getattr(self.random.choice(self.nodes.nodes).client, service)
            return getattr(stub, method)(request, timeout=CALL_SECONDS, **options)

        return again(attempt, WAIT_SECONDS, may_retry)

    def propose(self, number):
        """Odd commands use the session, and even ones an idempotency key."""
        request = pb.ProposeRequest(command=b"%s %d" % (b"reject" if is_rejected(number) else b"enter", number))
        if number % 2 == 0:
            return self.call("lockstep", "Propose", request, metadata=[("idempotency-key", str(number))])

        request.session, request.seq = self.session, number
        return self.call("lockstep", "Propose", request)

    def query(self):
        began = time.monotonic()
        consistency = self.random.choice((pb.CONSISTENCY_LINEARIZABLE, pb.CONSISTENCY_FOLLOWER))
        reply = self.call("lockstep", "Query", pb.QueryRequest(query=b"now", consistency=consistency)).reply
        return Seen(began, time.monotonic(), *map(int, reply.split()))

    def propose_and_query(self, number):
        began = time.monotonic()
        response = self.responses[number] = self.propose(number)
        self.assertEqual(response.code, int(is_rejected(number)), response.reply)
        if response.code == 0:
            self.commands.append(Seen(began, time.monotonic(), *map(int, response.reply.split())))
        self.queries.append(self.query())

    def watch(self):
        bookmark = pb.Bookmark(position=1)
        while not self.stops.wait(0.05):
            stub = self.random.choice(self.nodes.nodes).client.lockstep
            try:
                for response in stub.Watch(pb.WatchRequest(prefix=b"count", start=bookmark)):
                    self.event_runs[-1] += [int(event.data) for event in response.events]
                    bookmark = response.next
                    if self.stops.is_set():
                        return
            except grpc.RpcError as error:
                if error.code() == grpc.StatusCode.OUT_OF_RANGE:
                    self.event_runs.append([])
                    bookmark = None

    def take_jobs(self):
        return self.call("jobs", "Take", jobs_pb2.TakeRequest(queue="work", count=1024, lease_ms=1000)).jobs

    def finish(self, job, answer=b"first"):
        try:
            self.call("jobs", "Finish", jobs_pb2.FinishRequest(queue="work", id=job.id, data=answer))
        except grpc.RpcError as error:
            self.assertEqual(error.code(), grpc.StatusCode.NOT_FOUND, error)

    @contextlib.contextmanager
    def commands_in_flight(self):
        first = len(self.responses) + 1
        calls = [self.pool.submit(self.propose_and_query, first + i) for i in range(COMMANDS_PER_FAULT)]
        self.random.choice(calls[: len(calls) * 2 // 3]).result()
        yield
        for call in calls:
            call.result()

    # ---- faults ----

    def cut_power(self, traces):
        with self.commands_in_flight():
            self.wait(lambda: all(node.metric("sstables") > 0 for node in self.nodes.nodes), WAIT_SECONDS)

        with self.commands_in_flight():
            for node in self.nodes.nodes:
                node.pause()
            for node in self.nodes.nodes:
                node.kill()
                put_image(node, traces[node.name], time.monotonic_ns(), self.seed())
                node.environment.update(
                    LD_PRELOAD=str(settings.WRONG_CLOCK),
                    WRONG_CLOCK=str(self.tomorrow),
                    MACHINE_HOST="wrong" if node.name == "n3" else "right",
                )
            self.nodes.start()

    def lose_leader_and_upgrade(self):
        """The old leader misses the upgrade, and needs a state transfer. Then it leads again."""
        leader = self.nodes.leader()
        with self.commands_in_flight():
            leader.kill()
        missed = self.nodes.leader().status_now().last_index

        second = self.plugin(2)
        with self.commands_in_flight():
            self.lockstep("machine", "upgrade", second, "--confirm", self.nodes.name)

        def is_compacted():
            """The members keep some log for an absent peer, so fill it with commands that have no effect."""
            self.call("lockstep", "Propose", pb.ProposeRequest(command=b"reject 0".ljust(128 << 10)))
            return all(node.metric("base_index") > missed for node in self.nodes.running())

        self.wait(is_compacted, WAIT_SECONDS)
        with self.commands_in_flight():
            leader.start()
        self.nodes.ready()
        self.nodes.hand_over(leader)

    def diverge(self):
        node = self.nodes["n3"]
        self.wait_level()
        transfers = node.metric("state_transfers_total")
        self.call("lockstep", "Propose", pb.ProposeRequest(command=b"diverge"), metadata=[("idempotency-key", "d")])
        self.wait(lambda: node.metric("state_transfers_total") > transfers, WAIT_SECONDS)

    # ---- checks ----

    def check_retries(self):
        for (number, first), retry in zip(self.responses.items(), self.pool.map(self.propose, self.responses)):
            self.assertEqual((retry.code, retry.reply), (first.code, first.reply), number)

    def check_order(self):
        self.assertEqual(sorted(seen.count for seen in self.commands), list(range(1, len(self.commands) + 1)))
        self.assertEqual({seen.version for seen in self.commands}, {1, 2})

        for earlier, later in itertools.permutations(self.commands + self.queries, 2):
            if earlier.ended < later.began or earlier.count < later.count:
                assert earlier.count <= later.count, (earlier, later)
                assert earlier.time_ns <= later.time_ns, (earlier, later)
                assert earlier.version <= later.version, (earlier, later)

    def check_events(self):
        self.assertTrue(any(self.event_runs))
        for run in filter(None, self.event_runs):
            self.assertEqual(run, list(range(run[0], run[-1] + 1)))

    def check_time_after_idling(self):
        """A tick that only follows the query is too old in every attempt. A stall of the host spoils just one."""

        def is_recent():
            time.sleep(1.2)
            second_ago_ns = time.time_ns() - 10**9
            return self.query().time_ns > second_ago_ns

        self.wait(is_recent, WAIT_SECONDS)

    def check_jobs(self, abandoned):
        """Jobs that a worker took before a fault are offered again. That worker's late answers must be ignored."""

        def is_drained():
            list(self.pool.map(self.finish, self.take_jobs()))
            return self.call("jobs", "GetQueue", jobs_pb2.QueueName(queue="work")).jobs == 0

        self.wait(is_drained, WAIT_SECONDS)
        for job in abandoned[:5]:
            self.finish(job, b"second")

    def check_states(self):
        count = len(self.commands)
        expected = {f"count {count}", f"head/{count} here", "host right"}
        for number, response in self.responses.items():
            if not is_rejected(number):
                entry = f"entry/{number} {response.reply.decode()}"
                expected |= {entry, f"timer/{number} fired", f"job/{number} first"}

        def differences(node):
            lines = node.read(b"all", consistency=pb.CONSISTENCY_LOCAL).reply.decode().splitlines()
            return expected ^ {line.rstrip() for line in lines}

        self.tomorrow.touch()  # the remaining timers are now due
        for node in self.nodes.nodes:
            until(lambda: not differences(node), settings.timeout(WAIT_SECONDS), lambda: differences(node), pause=0.2)
            self.assertGreater(node.metric("sstables"), 0)

    def test_every_effect_happens_once_through_a_power_cut_a_failover_an_upgrade_and_a_repair(self):
        sections = {"storage": ON_DISK, "testing": {"session_expiry": "30m"}}
        self.nodes = self.cluster(machine=self.plugin(1), ring=8 << 20, sections=sections)
        self.nodes.machine_may_fail = False
        self.tomorrow = self.nodes.directory / "tomorrow"
        traces = {node.name: recorded(node)[0] for node in self.nodes.nodes}
        self.nodes.start().ready()

        self.addCleanup(self.pool.shutdown, cancel_futures=True)
        self.addCleanup(self.stops.set)
        self.session = self.call("lockstep", "OpenSession", pb.OpenSessionRequest()).session
        self.pool.submit(self.watch)
        self.propose_and_query(1)
        self.wait(lambda: any(self.event_runs), WAIT_SECONDS)

        self.cut_power(traces)
        abandoned = self.wait(self.take_jobs, WAIT_SECONDS)
        self.lose_leader_and_upgrade()
        self.check_retries()
        self.check_jobs(abandoned)
        self.diverge()

        self.check_order()
        self.check_events()
        self.check_time_after_idling()
        self.check_states()
        say(f"{len(self.commands)} commands; events between reported gaps: {[len(run) for run in self.event_runs]}")

    def test_replicas_that_all_differ_reject_calls_until_the_operator_has_kept_one_state(self):  # D9
        self.nodes = cluster = self.cluster(machine=self.plugin(1))
        for node in cluster.nodes:
            node.environment["MACHINE_HOST"] = node.name
        cluster.start().ready().write(b"diverge")
        kept = cluster.followers(cluster.leader())[0]

        def host_of(node):
            return re.search(rb"host (n\d)", node.read(b"all", consistency=pb.CONSISTENCY_LOCAL).reply)[1].decode()

        self.wait(lambda: all("no majority" in str(node.readyz()) for node in cluster.nodes), WAIT_SECONDS)
        with self.assertRaisesRegex(grpc.RpcError, "explain states_disagree"):
            cluster.leader().write(b"enter 1")
        self.assertEqual([host_of(node) for node in cluster.nodes], [node.name for node in cluster.nodes])
        for node in cluster.nodes:
            self.assertIn(node.name, self.lockstep("state", "list", "--local", to=node.client_endpoint))

        name = self.json("machine", "versions")["cluster"]
        self.lockstep("machine", "upgrade", self.plugin(2), "--confirm", name)
        self.assertIn("erases its log", self.lockstep("member", "snapshot", kept.name, code=5))
        self.assertIn("no log before it", self.lockstep("member", "snapshot", kept.name, "--confirm", name))
        cluster.hand_over(kept)
        for node in cluster.followers(kept):
            node.kill()
            shutil.rmtree(node.data)
            node.start()
            node.status_now()
            cluster.change("replace", node.name, leader=kept)

        self.wait_level()
        self.assertEqual([host_of(node) for node in cluster.nodes], [kept.name] * 3)
        self.assertEqual(cluster.leader().write(b"enter 1").code, 0)


if __name__ == "__main__":
    main()
