# SPDX-License-Identifier: Apache-2.0
"""Checks exactly-once on the wire and with the command line. Increments are resent while leaders are killed, paused and
restarted, and each acknowledged increment must count once (E10; T59, T60). Each worker has a separate counter, so the
reply to the n-th increment must be n. A lost or repeated increment shows at once.
"""

import os
import subprocess
import threading
import time

import grpc

from harness import process, settings
from harness.api import CALL_SECONDS, again, pb, trailers
from harness.case import Case, main, say
from harness.clients import Failure, open_clients
from harness.cluster import until

ROUNDS = settings.by_length(1, 2, 20)


def call(method, request):
    return again(lambda: method(request, timeout=CALL_SECONDS))


class Wire(Case):
    def test_what_a_client_of_its_own_sees(self):
        """Makes the session calls of lockstep.proto directly, and checks each answer and refusal."""
        cluster = self.cluster(sections={"testing": {"session_expiry": "10m"}})
        leader = cluster.start_steady()
        stub, other = leader.client.lockstep, cluster.followers(leader)[0].client.lockstep  # `other` forwards
        opened = call(other.OpenSession, pb.OpenSessionRequest())
        session = opened.session
        self.assertEqual((opened.expiry_ms, opened.window), (600000, 1024))
        first, second = (
            call(s.Propose, pb.ProposeRequest(command=b"incr n 5", session=session, seq=1)) for s in (stub, other)
        )
        self.assertEqual(
            (first.reply, second.reply, second.index, second.position), (b"5", b"5", first.index, first.position)
        )
        refused = pb.ProposeRequest(command=b"incr x y", session=session, seq=2)
        self.assertEqual(call(stub.Propose, refused).code, call(stub.Propose, refused).code)
        call(stub.Propose, pb.ProposeRequest(command=b"incr n 1", session=session, seq=2000))
        self.refused(
            grpc.StatusCode.OUT_OF_RANGE, stub.Propose, pb.ProposeRequest(command=b"incr n 1", session=session, seq=900)
        )
        self.refused(
            grpc.StatusCode.INVALID_ARGUMENT,
            stub.Propose,
            pb.ProposeRequest(command=b"incr n 1", session=session),
            "not-appended",
        )
        self.refused(
            grpc.StatusCode.INVALID_ARGUMENT,
            stub.Propose,
            pb.ProposeRequest(command=b"incr n 1", seq=3),
            "not-appended",
        )
        call(other.KeepAlive, pb.KeepAliveRequest(session=session))
        call(stub.CloseSession, pb.CloseSessionRequest(session=session))
        for method, request in (
            (stub.Propose, pb.ProposeRequest(command=b"incr n 1", session=session, seq=2001)),
            (stub.KeepAlive, pb.KeepAliveRequest(session=session)),
            (stub.CloseSession, pb.CloseSessionRequest(session=session)),
        ):
            self.refused(grpc.StatusCode.NOT_FOUND, method, request)
        self.assertEqual(leader.read(b"get n").reply, b"6")
        cluster.wait_equal()
        cluster.wait_hashes()

    def refused(self, status, method, request, outcome=None):
        with self.assertRaises(grpc.RpcError) as caught:
            call(method, request)
        self.assertEqual(caught.exception.code(), status, caught.exception.details())
        self.assertEqual(trailers(caught.exception).get("lockstep-outcome"), outcome)


class Installed(Case):
    SESSIONS = 6

    def apply(self, session, seq, number):
        """Resend an increment to random nodes until one answers."""
        request = pb.ProposeRequest(command=b"incr n%d 1" % number, session=session, seq=seq)
        end = time.monotonic() + settings.timeout(30)
        while True:
            try:
                return self.random.choice(self.nodes.running()).client.lockstep.Propose(request, timeout=3)
            except grpc.RpcError as error:
                if time.monotonic() > end or error.code() in (grpc.StatusCode.NOT_FOUND, grpc.StatusCode.OUT_OF_RANGE):
                    raise
                time.sleep(0.02)

    def test_answers_outlive_an_install(self):
        """A node that installed a snapshot becomes leader, and gives repeated commands their first answers (T59)."""
        self.nodes = self.cluster(sections={"storage": {"snapshot_after": "8KiB"}}).start()
        stub = self.nodes.settled().client.lockstep
        sessions = [call(stub.OpenSession, pb.OpenSessionRequest()).session for _ in range(self.SESSIONS)]
        answers = {}
        seqs = [0] * self.SESSIONS
        for number in range(ROUNDS):
            leader = self.nodes.leader()
            victim = self.random.choice(self.nodes.followers(leader))
            victim.kill()
            after = max(node.status_now().last_index for node in self.nodes.running())
            end = len(answers) + 20000  # with full windows, 12,400 commands are four times the snapshot's size
            while any(node.metric("base_index") <= after for node in self.nodes.running()):  # until compacted
                self.assertLess(len(answers), end, "no snapshot is taken")
                i = self.random.randrange(self.SESSIONS)
                seqs[i] += 1
                answers[i, seqs[i]] = self.apply(sessions[i], seqs[i], i)
                self.assertEqual(answers[i, seqs[i]].reply, b"%d" % seqs[i])
            victim.output.write_bytes(b"")
            victim.start()
            until(lambda: b"installed: index=" in victim.output.read_bytes(), settings.timeout(30), victim.tail)
            self.nodes.wait_equal()
            self.nodes.hand_over(victim)
            within = [(i, seq) for i, seq in sorted(answers) if seq > seqs[i] - 1000]  # inside the session's window
            repeated = self.random.sample(within, min(60, len(within)))
            for i, seq in repeated:
                answers[i, seq].is_repeated = True
                self.assertEqual(self.apply(sessions[i], seq, i), answers[i, seq])
            say(
                f"{number + 1}/{ROUNDS}: {victim.name} was brought a snapshot, "
                f"and answers {len(repeated)} commands as before"
            )
        for i, seq in enumerate(seqs):
            self.assertEqual(self.nodes.leader().read(b"get n%d" % i).reply, b"%d" % seq)
        self.nodes.wait_equal()
        self.nodes.wait_hashes()


class Sessions(Case):
    def setUp(self):
        super().setUp()
        self.nodes = self.cluster().start()
        self.nodes.leader()

    def kill_leaders(self, progress):
        """progress: () -> increments so far. Every round a leader dies or hangs under load, and comes back."""
        for number in range(ROUNDS):
            self.await_more(progress, 20)
            leader = self.nodes.leader()
            time.sleep(self.random.uniform(0, 0.1))
            if number % 2 == 1:
                leader.pause()  # a hung leader keeps the connections open
                self.await_more(progress, 20)
                leader.resume()
            else:
                leader.kill()
                self.await_more(progress, 20)
                leader.start()
            say(
                f"round {number + 1}/{ROUNDS}: {leader.name} {'hung' if number % 2 == 1 else 'killed'}, "
                f"{progress()} increments so far"
            )
        self.await_more(progress, 20)

    def await_more(self, progress, count):
        goal = progress() + count
        until(lambda: progress() >= goal, settings.timeout(60), lambda: f"{goal} increments: {progress()}")

    def judge_counters(self, counted):
        """counted: name -> replies, in the order answered to one worker."""
        self.nodes.wait_equal()
        self.nodes.wait_hashes()
        leader = self.nodes.leader()
        for name, replies in counted.items():
            self.assertEqual(replies, list(range(1, len(replies) + 1)), f"{name}: an increment was lost or came twice")
            self.assertEqual(leader.read(f"get {name}".encode()).reply, str(len(replies)).encode(), name)
        repeated = leader.metric("commands_repeated_total")
        say(f"{sum(map(len, counted.values()))} increments, {repeated} copies were dropped")

    def test_a_stream_of_the_program(self):
        """`lockstep propose -`: the C client's stream keeps the order while leaders fail."""
        output = os.path.join(self.directory, "propose.out")
        with (
            open(output, "wb") as out,
            subprocess.Popen(
                [settings.PROGRAM, "propose", "-", "--timeout", "60s", "--to", ",".join(self.nodes.endpoints())],
                stdin=subprocess.PIPE,
                stdout=out,
                env=process.clean_environment(),
            ) as client,
        ):
            self.addCleanup(process.end, client)
            stopped = threading.Event()

            def feed():
                while not stopped.is_set():
                    client.stdin.write(b"incr stream 1\n" * 32)
                    client.stdin.flush()
                    time.sleep(0.01)
                client.stdin.close()

            feeder = threading.Thread(target=feed, daemon=True)
            feeder.start()
            try:
                self.kill_leaders(lambda: os.path.getsize(output) // 8)
            finally:
                stopped.set()
            feeder.join(settings.timeout(30))
            self.assertEqual(client.wait(settings.timeout(90)), 0)
        with open(output, encoding="utf-8") as file:
            self.judge_counters({"stream": [int(line) for line in file.read().split()]})


class Incarnations(Case):
    """A cluster begins a new incarnation while old clients still run.

    New sessions open at the old sessions' positions.
    """

    OTHERS = 8

    def lockstep(self, *words):
        code, _, errors = process.run([settings.PROGRAM, *words], seconds=settings.timeout(60))
        self.assertEqual(code, 0, errors)

    def live_on(self, cluster, begin_again):
        clients = open_clients(self, cluster.endpoints())
        for client in clients:
            client.propose(command="put before 0")
        stub = cluster.settled().client.lockstep
        old = call(stub.OpenSession, pb.OpenSessionRequest()).session
        before = [
            call(stub.Propose, pb.ProposeRequest(command=b"put before %d" % seq, session=old, seq=seq))
            for seq in (1, 2, 3)
        ][-1]
        output, errors = (os.path.join(self.directory, f"stream.{name}") for name in ("out", "err"))
        with open(output, "wb") as out, open(errors, "wb") as err:
            stream = subprocess.Popen(
                [settings.PROGRAM, "propose", "-", "--timeout", "60s", "--to", ",".join(cluster.endpoints())],
                stdin=subprocess.PIPE,
                stdout=out,
                stderr=err,
                env=process.clean_environment(),
            )
        self.addCleanup(process.end, stream)
        stream.stdin.write(b"put before 3\n")
        stream.stdin.flush()
        until(lambda: os.path.getsize(output) > 0, settings.timeout(60), "the stream is answered")

        begin_again()
        leader = cluster.settled()
        self.assertNotEqual(leader.status_now().cluster_id, before.cluster_id)
        stub = leader.client.lockstep
        for _ in range(self.OTHERS):
            other = call(stub.OpenSession, pb.OpenSessionRequest()).session
            for seq in range(1, 9):
                call(stub.Propose, pb.ProposeRequest(command=b"incr visits 1", session=other, seq=seq))

        for method, request in (
            (stub.Propose, pb.ProposeRequest(command=b"incr visits 1", session=old, seq=4)),
            (stub.KeepAlive, pb.KeepAliveRequest(session=old)),
            (stub.CloseSession, pb.CloseSessionRequest(session=old)),
            (
                stub.Query,
                pb.QueryRequest(
                    query=b"get before",
                    consistency=pb.CONSISTENCY_LOCAL,
                    min_index=before.index,
                    cluster_id=before.cluster_id,
                ),
            ),
        ):
            with self.assertRaises(grpc.RpcError) as caught:
                call(method, request)
            self.assertEqual(caught.exception.code(), grpc.StatusCode.NOT_FOUND, caught.exception.details())
        self.assertEqual(leader.read(b"get visits").reply, b"%d" % (8 * self.OTHERS))

        for client in clients:
            try:
                client.propose(command=f"put payment {client.driver.language}")
                self.assertEqual(leader.read(b"get payment").reply.decode(), client.driver.language)
            except Failure as failure:
                self.assertEqual(failure.kind, "OutcomeUnknown")  # an attempt was lost with the old cluster
        stream.communicate(b"put payment 200\n", settings.timeout(90))  # may have exited during the outage
        with open(errors, encoding="utf-8") as file:
            self.assertEqual(stream.returncode == 0, leader.read(b"get payment").reply == b"200", file.read())

    def test_a_cluster_is_restored_from_a_backup(self):
        cluster = self.cluster(nodes=1).start()
        one = cluster.leader()
        backup = cluster.directory / "a.backup"

        def begin_again():  # the sessions end even though the backup contains them
            self.assertEqual(one.terminate(), 0)
            self.lockstep("backup", "create", one.data, "--to", backup)
            one.start()
            cluster.leader().write(b"put lost 1")
            one.kill()
            one.data.rename(one.data.with_name("lost"))
            self.lockstep("backup", "restore", backup, "--config", cluster.config, "--node", one.name)
            one.start()

        self.live_on(cluster, begin_again)

    def test_a_survivor_that_has_less_goes_on_alone(self):
        cluster = self.cluster().start()
        cluster.wait_equal()
        survivor, *lost = cluster.nodes
        self.assertEqual(survivor.terminate(), 0)
        cluster.leader()

        def begin_again():
            for one in lost:
                one.kill()
            self.lockstep("recover", "--config", cluster.config, "--node", survivor.name, "--confirm", cluster.name)
            survivor.start()

        self.live_on(cluster, begin_again)


if __name__ == "__main__":
    main()
