# SPDX-License-Identifier: Apache-2.0
"""Requests are retried when they must be, and only then: nodes hide planned leader changes (SV4), and clients tell a
slow node from a failed node. With LOCKSTEP_FULL=1, the leader is transferred 100 times and restarted 100
times."""

import collections
import contextlib
import http.client
import os
import pathlib
import signal
import threading
import time
from concurrent import futures

import grpc

from harness import process, settings
from harness.api import CALL_SECONDS, pb, rpc
from harness.case import Case, main, say
from harness.clients import SECONDS, open_clients
from harness.waiting import until
from test_machine import start_faulty

ROUNDS = settings.by_length(3, 3, 100)
SLOW_SECONDS = settings.by_length(
    3, 3, 20
)  # longer than any client accepts silence; in full, also than a node stays ready


class Caller(threading.Thread):
    """Repeats a call, without any retry logic, and counts the results."""

    def __init__(self, call):
        super().__init__(daemon=True)
        self.call = call
        self.answered = 0
        self.errors = collections.Counter()
        self._is_done = threading.Event()
        self.start()

    def run(self):
        while not self._is_done.wait(0.001):
            try:
                self.call()
                self.answered += 1
            except grpc.RpcError as error:
                self.errors[f"{error.code().name}: {error.details()}"] += 1
            except http.client.HTTPException as error:
                self.errors[str(error)] += 1

    def wait_for_answer(self):
        before = self.answered
        until(lambda: self.answered > before, SECONDS, lambda: f"an answer after {self.errors}")

    def close(self):
        self._is_done.set()
        self.join()


class LeaderChanges(Case):
    def caller(self, call):
        return self.enterContext(contextlib.closing(Caller(call)))

    def http_caller(self, node, path, body):
        connection = self.enterContext(
            contextlib.closing(http.client.HTTPConnection(node.client_endpoint, timeout=SECONDS))
        )

        def post():
            connection.request("POST", path, body)
            response = connection.getresponse()
            text = response.read()
            if response.status != 200:
                raise http.client.HTTPException(f"{response.status}: {text}")

        return self.caller(post)

    def test_plain_clients_see_no_error_and_each_command_is_applied_once(self):
        cluster = self.cluster(nodes=3)
        cluster.start_steady()
        cluster.ready()
        *restarted, called = cluster.nodes
        stub = rpc.LockstepStub(
            self.enterContext(grpc.insecure_channel(called.client_endpoint, [("grpc.enable_http_proxy", 0)]))
        )

        writers = [
            self.caller(lambda: stub.Propose(pb.ProposeRequest(command=b"incr n 1"), timeout=CALL_SECONDS))
            for _ in range(3)
        ]
        writers.append(self.http_caller(called, "/v1/propose", b"incr n 1"))
        writers[0].wait_for_answer()
        callers = [
            *writers,
            self.caller(lambda: stub.Query(pb.QueryRequest(query=b"get n"), timeout=CALL_SECONDS)),
            self.http_caller(called, "/v1/query", b"get n"),
        ]

        for _ in range(ROUNDS):  # the called node becomes the leader, hands over, and stays a follower, in turn
            cluster.hand_over(cluster.nodes[cluster.nodes.index(cluster.leader()) - 1])
            for caller in callers:
                caller.wait_for_answer()

        for number in range(ROUNDS):
            leader = restarted[number % 2]
            cluster.hand_over(leader)
            writers[0].wait_for_answer()
            self.assertEqual(leader.terminate(), 0)
            cluster.start().ready()

        for caller in callers:
            caller.close()
        errors = sum((caller.errors for caller in callers), collections.Counter())
        say(
            f"{ROUNDS} transfers and {ROUNDS} restarts: "
            f"{sum(caller.answered for caller in callers)} answers, {errors.total()} errors"
        )
        self.assertEqual(errors, {})
        self.assertEqual(
            int(stub.Query(pb.QueryRequest(query=b"get n"), timeout=CALL_SECONDS).reply),
            sum(writer.answered for writer in writers),
        )


class SlowNodes(Case):
    def setUp(self):
        super().setUp()
        self.nodes = start_faulty(self.cluster(machine="./faulty.so"))
        self.follower = self.nodes.followers(self.nodes.ready())[0]

    def query_with_each_client(self, query, consistency):
        """Return the futures of the answers. Each client asks the follower first."""

        def by_command_line():
            code, _, errors = process.run(
                [
                    settings.PROGRAM,
                    "query",
                    "--to",
                    ",".join(endpoints),
                    "--timeout",
                    f"{SECONDS}s",
                    "--consistency",
                    consistency,
                    query,
                ],
                SECONDS,
            )
            self.assertEqual(code, 0, errors)

        endpoints = sorted(self.nodes.endpoints(), key=lambda endpoint: endpoint != self.follower.client_endpoint)
        answers = [
            client.start("query", query=query, consistency=consistency) for client in open_clients(self, endpoints)
        ]
        return [*answers, self.enterContext(futures.ThreadPoolExecutor()).submit(by_command_line)]

    def test_a_slow_query_is_sent_once(self):
        def runs_at(node):
            return node.output.read_text().count("a query waits")

        switches = [pathlib.Path(f"{node.data}.wait") for node in self.nodes.nodes]
        for switch in switches:
            switch.touch()

        # Local queries, so that a repetition would begin immediately at the next node.
        answers = self.query_with_each_client("wait", "local")
        local_count = len(answers)
        if settings.FULL:  # these are forwarded, and an election would rightly repeat them
            answers += self.query_with_each_client("wait", "linearizable")
        until(lambda: runs_at(self.follower), SECONDS, "a query has begun")
        time.sleep(SLOW_SECONDS)
        for switch in switches:
            switch.unlink()
        for answer in answers:
            answer.result(SECONDS)

        self.nodes.stop()
        self.assertEqual(runs_at(self.follower), local_count)
        self.assertEqual(sum(map(runs_at, self.nodes.nodes)), len(answers))

    def test_a_node_that_responds_but_cannot_serve_is_left(self):
        frozen = process.machines(self.follower.data)
        for pid in frozen:
            os.kill(pid, signal.SIGSTOP)
            self.addCleanup(os.kill, pid, signal.SIGCONT)

        for answer in self.query_with_each_client("count", "local"):
            answer.result(SECONDS)

        self.assertTrue(
            all(map(process.is_stopped, frozen)), "the clients waited until the node replaced its state machine"
        )


if __name__ == "__main__":
    main()
