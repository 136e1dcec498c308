# SPDX-License-Identifier: Apache-2.0
"""Long queries in reader processes (H9), on real nodes. The state machine is reports.c."""

import concurrent.futures
import contextlib
import itertools
import os
import pathlib
import random
import signal
import socket
import sys
import threading

import grpc

from harness import process, settings
from harness.api import is_passing, pb
from harness.case import main, say
from test_machine import MachineCase, build, machines_of

REPORTS = settings.SOURCE / "tests/system/reports.c"
ACCOUNTS = 3000

# Runs a node that inherits orphans, as the first process of a container does. 36 is PR_SET_CHILD_SUBREAPER.
AS_SUBREAPER = (
    sys.executable,
    "-c",
    "import ctypes, os, sys; ctypes.CDLL(None).prctl(36, 1, 0, 0, 0); os.execv(sys.argv[1], sys.argv[1:])",
)


def proc(pid, name):
    return pathlib.Path(f"/proc/{pid}/{name}").read_text()


def readers_of(node):
    found = []
    for pid in process.machines(node.data):
        with contextlib.suppress(OSError):
            if proc(pid, "comm") == "ls-reader\n":
                found.append(pid)
    return found


def reader_page_faults(node):
    """The page faults of the children that the node's state machine has waited for. Each reader adds some."""
    return sum(int(proc(pid, "stat").rpartition(")")[2].split()[8]) for pid in machines_of(node))


class ReaderCase(MachineCase):
    def plugin(self, version):
        return build(REPORTS, f"{self.directory}/reports-{version}.so", "-g", f'-DVERSION="{version}"')

    def start(self, nodes, wrapper=(), **sections):
        self.nodes = self.cluster(nodes=nodes, machine=str(self.plugin(1)), sections=sections)
        for node in self.nodes.nodes:
            node.wrapper = wrapper

        self.nodes.start().ready().write(f"open {ACCOUNTS}".encode())
        return self.nodes.leader()

    def ask_later(self, node, query):
        """Send a query with the node's own retries, and return its future."""
        call = node.client.lockstep.Query.future(pb.QueryRequest(query=query), timeout=settings.timeout(120))
        self.addCleanup(call.cancel)
        return call


class Failures(ReaderCase):
    def test_a_reader_is_isolated_and_ends_with_its_client_or_its_runner(self):
        node = self.start(1, AS_SUBREAPER, runner={"call_timeout": "10m"})
        call = self.ask_later(node, b"wait")
        (reader,) = self.wait(lambda: readers_of(node))
        (runner,) = machines_of(node)

        self.assertEqual(node.write(b"move 1 2 5").reply, b"1")
        self.assertEqual(node.read(b"audit").reply, f"0 {ACCOUNTS} 1".encode())
        self.assertIn("lockstep-channel", proc(runner, "maps"))
        self.assertNotIn("lockstep-channel", proc(reader, "maps"))
        self.assertEqual(int(proc(reader, "oom_score_adj")), 1000)
        self.assertLess(int(proc(runner, "oom_score_adj")), 1000)

        say("the runner is killed, and the node repeats the query")
        node.write(b"fork")
        forked = self.wait(lambda: set(process.machines(node.data)) - {runner, *readers_of(node)})
        os.kill(runner, signal.SIGKILL)
        self.wait(lambda: not any(map(process.states, [reader, *forked])))  # not even a zombie is left
        self.wait(lambda: readers_of(node) or call.done())
        if call.done():  # the restart took longer than the node retries
            self.assertEqual(call.code(), grpc.StatusCode.UNAVAILABLE)

        say("a client leaves, or its deadline passes")
        call.cancel()
        self.wait(lambda: not readers_of(node))
        self.wait_level()
        before = reader_page_faults(node)
        while reader_page_faults(node) == before:
            with self.assertRaises(grpc.RpcError):
                node.client.query(b"wait", timeout=0.3)
            self.wait(lambda: not readers_of(node))

        say("a client of HTTP leaves")
        host, _, port = node.client_endpoint.rpartition(":")
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(
                b"POST /v1/query HTTP/1.1\r\nHost: localhost\r\nGrpc-Timeout: 9M\r\nContent-Length: 4\r\n\r\nwait"
            )
            self.wait(lambda: readers_of(node))
        self.wait(lambda: not readers_of(node))

        # Only a living node kills what its plugin has forked.
        self.assertEqual(node.terminate(), 0)

    def test_a_reader_ends_with_its_node(self):
        node = self.start(1, runner={"call_timeout": "10m"})
        self.ask_later(node, b"wait")
        self.wait(lambda: readers_of(node))

        node.kill()
        self.wait(lambda: not process.machines(node.data))

    def test_a_crash_or_a_timeout_in_a_reader_fails_only_its_query(self):
        node = self.start(1, runner={"call_timeout": "4s"})
        runners = machines_of(node)

        calls = {"signal": self.ask_later(node, b"crash"), "runner.call_timeout": self.ask_later(node, b"hang")}
        for reason, call in calls.items():
            self.assertEqual(call.code(), grpc.StatusCode.INTERNAL)
            self.assertIn(reason, call.details())

        self.assertEqual(node.write(b"move 1 2 5").reply, b"1")
        self.assertEqual(machines_of(node), runners)

        # After a fork, ThreadSanitizer never runs the handler of the alarm.
        backtraces = 1 if os.environ.get("LOCKSTEP_SANITIZER") == "thread" else len(calls)
        self.wait(lambda: self.lockstep("machine", "calls").count("bank_query at ") == backtraces)

    def test_a_query_that_needs_its_whole_loop_is_answered_after_one_restart_for_each_version(self):
        node = self.start(1, runner={"call_timeout": "10m"})
        for faults, query in enumerate((b"trusting", b"patient"), start=1):
            for _ in range(3):
                self.assertEqual(self.ask_later(node, query).result().reply, str(ACCOUNTS).encode())
            self.assertEqual(node.metric("machine_faults_total"), faults)
            self.lockstep("machine", "upgrade", str(self.plugin(faults + 1)), "--confirm", self.nodes.name)

    def test_a_query_that_crashes_in_the_backlog_is_the_only_one_to_fail(self):
        node = self.start(1)
        calls = [self.ask_later(node, query) for query in (b"block", b"block", b"trap", b"moves", b"audit")]
        codes = [call.code() for call in calls]

        self.assertEqual(codes.pop(2), grpc.StatusCode.INTERNAL)
        self.assertEqual(codes, [grpc.StatusCode.OK] * 4)
        self.assertIn("less than a minute ago", self.ask_later(node, b"trap").details())
        self.assertEqual(node.metric("machine_faults_total"), 1)


class Reports(ReaderCase):
    def check_follower_reads_avoid_the_leader(self, leader):
        follower = self.nodes.followers(leader)[0]
        for listed, expected in (
            ([leader.client_endpoint, follower.client_endpoint], follower),
            ([follower.client_endpoint, leader.client_endpoint], follower),
            ([leader.client_endpoint, "127.0.0.1:1"], leader),
        ):
            answer = self.json("query", "--consistency", "follower", "moves", to=",".join(listed))
            self.assertEqual(answer["endpoint"], expected.client_endpoint, listed)

    def test_status_names_a_query_that_never_polls_unless_it_runs_on_a_learner(self):
        self.nodes = self.cluster(nodes=2, machine=str(self.plugin(1)))
        self.nodes.start_steady()
        leader = self.nodes.ready()
        self.check_follower_reads_avoid_the_leader(leader)

        learner = self.nodes.newcomer("n3")
        self.addCleanup(learner.close)
        learner.start()
        learner.status_now()
        self.nodes.change(
            "add", "n3", "--learner", "--client", learner.client_endpoint, "--peer", learner.peer_endpoint
        )

        # The learner is blocked first, and at least as long as the leader.
        def block(node):
            node.read(b"block", consistency=pb.CONSISTENCY_LOCAL)

        with repeating(lambda: leader.write(b"move 1 2 5"), *[lambda: block(learner)] * 2):
            self.wait(lambda: learner.metrics().get('calls_total{kind="query",method="block",outcome="ok"}', 0) > 3)
            with repeating(*[lambda: block(leader)] * 2):
                self.wait_warning(leader, f"{leader.name} mostly wait for queries, above all for the method `block`")
            self.assertFalse(learner.has_problem("queries_delay_commands", node="n3"))

    def test_reports_are_consistent_and_fresh_beside_transfers_compactions_upgrades_and_kills(self):
        self.start(3, storage={"memtable": "1MiB", "snapshot_after": "1MiB"})
        choices = random.Random(self.seed())
        acknowledged, audits = [0], []
        audit_numbers = itertools.count()

        def move():
            command = f"move {choices.randrange(ACCOUNTS)} {choices.randrange(ACCOUNTS)} {choices.randrange(1, 100)}"
            requests = [pb.ProposeRequest(command=command.encode())]
            node = choices.choice(self.nodes.nodes)
            for call in [node.client.lockstep.Propose.future(request, timeout=5) for request in requests * 20]:
                acknowledged[0] = max(acknowledged[0], int(call.result().reply))

        def audit():
            moves_before = acknowledged[0]
            node = choices.choice(self.nodes.nodes)

            # Each query differs, because a node quarantines the one during which its runner was killed.
            query = f"audit {next(audit_numbers)}".encode()
            reply = node.client.query(query, timeout=5, consistency=pb.CONSISTENCY_FOLLOWER).reply
            total, accounts, moves = map(int, reply.split())
            self.assertEqual((total, accounts), (0, ACCOUNTS))
            self.assertGreaterEqual(moves, moves_before)
            audits.append(moves)

        def compactions():
            return sum(node.metric("compactions_total") for node in self.nodes.nodes)

        def rewrite_until_compacted():
            """Opening the accounts again sets all balances to zero, and fills the memtable."""
            before = compactions()
            self.wait(lambda: self.nodes.leader().write(f"open {ACCOUNTS}".encode()) and compactions() > before, 60)

        versions = itertools.count(2)

        def upgrade():
            self.lockstep("machine", "upgrade", self.plugin(next(versions)), "--confirm", self.nodes.name)

        def kill_node():
            node = choices.choice(self.nodes.nodes)
            node.kill()
            node.start()

        def kill_runner():
            for pid in machines_of(choices.choice(self.nodes.nodes)):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

        def transfer_leadership():
            self.nodes.hand_over(choices.choice(self.nodes.followers(self.nodes.leader())))

        events = [rewrite_until_compacted, upgrade, kill_node, kill_runner, transfer_leadership]
        with repeating(move, audit, audit, audit, tolerates=is_disturbed) as check:
            for _ in range(settings.by_length(1, 1, 30)):
                for event in self.random.sample(events, len(events)):
                    event()
                    self.nodes.ready()
                    moves, count = acknowledged[0], len(audits)
                    self.wait(lambda: check() or len(audits) > count + 5 and audits[-1] > moves)

            self.wait(lambda: check() or all(reader_page_faults(node) > 0 for node in self.nodes.nodes))

        say(f"{len(audits)} reports beside {acknowledged[0]} transfers")
        self.wait_level()


def is_disturbed(error):
    # A query is blamed if its runner is killed within its slice. The failure of a reader has another text.
    if error.code() == grpc.StatusCode.INTERNAL:
        return error.details().endswith("query() ended with signal 9 (Killed)")

    return is_passing(error) or error.code() in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN)


@contextlib.contextmanager
def repeating(*functions, tolerates=lambda error: False):
    """Call each function in a loop, on a thread of its own. Yields a function that raises their first exception."""
    is_over = threading.Event()

    def repeat(function):
        while not is_over.wait(0.005):
            try:
                function()
            except grpc.RpcError as error:
                if not tolerates(error):
                    raise

    with concurrent.futures.ThreadPoolExecutor(len(functions)) as pool:
        loops = [pool.submit(repeat, function) for function in functions]
        try:
            yield lambda: any(loop.done() and loop.result() for loop in loops)
        finally:
            is_over.set()

    for loop in loops:
        loop.result()


if __name__ == "__main__":
    main()
