# SPDX-License-Identifier: Apache-2.0
"""Watch with real processes: the three clients, `lockstep watch`, and `lockstep tail` over the client port."""

import itertools
import json
import pathlib
import sys
from concurrent import futures

import grpc

from harness import network, process, settings
from harness.api import pb, trailers
from harness.case import Case, main
from harness.clients import Failure, open_clients, start_drivers
from harness.cluster import until
from lockstep.v1 import lockstep_pb2_grpc as rpc
from test_machine import FAULTY, build


class WatchCase(Case):
    def begin(self, source=None, events="4MiB", **options):
        machine = build(source, f"{self.directory}/machine.so", "-I", settings.SOURCE) if source else "kv"
        self.nodes = self.cluster(machine=machine, sections={"testing": {"events": events}}, **options).start()
        self.leader = self.nodes.settled()
        self.cluster_id = self.leader.status_now().cluster_id

    def command(self, *words):
        return [settings.PROGRAM, *words, "--to", self.leader.client_endpoint]

    def lockstep(self, *words, code=0):
        ended, out, errors = process.run(self.command(*words), seconds=settings.timeout(30))
        self.assertEqual(ended, code, errors)
        return out if code == 0 else errors

    def records(self, *words):
        return [json.loads(line) for line in self.lockstep(*words, "-o", "json").splitlines()]

    def have_first_watcher(self):
        call = self.leader.client.lockstep.Watch(pb.WatchRequest(prefix=b"unused"), timeout=settings.timeout(30))
        next(call)
        call.cancel()

    def spawn(self, name, command):
        output = pathlib.Path(self.directory) / name
        popen = process.start(command, output)
        self.addCleanup(process.end, popen)
        return popen, output

    def wait_for(self, words, output):
        until(
            lambda: words in output.read_text(),
            settings.timeout(30),
            lambda: f"{output.name}: {output.read_text()[-500:]}",
        )


class Clients(WatchCase):
    def in_c(self, prefix):
        """All watches here begin at position 1. The C client learns the other members by itself."""
        return [settings.PROGRAM, "watch", prefix, "--from", "1", "--to", self.nodes.nodes[0].client_endpoint]

    def first_data(self, client, prefix):
        return client.open_watch("watch_events", prefix=prefix, position=1).next()["data"]

    def check_first(self, clients):
        self.wait_for("put first", self.spawn("c", self.in_c("key"))[1])
        for client in clients:
            self.assertEqual(self.first_data(client, "key"), "put first")

    def test_each_event_comes_once_although_members_die_and_hang(self):  # W1; the packages are in test_clients.py
        self.begin()
        first, second, third = self.nodes.nodes
        _, output = self.spawn("c", self.in_c("count"))

        def count_on():
            for _ in range(10):
                third.write(b"put other 1")
                count = int(third.write(b"incr count 1").reply)
            return count

        for trouble in (lambda: None, first.kill, lambda: (first.start(), self.nodes.hand_over(third), second.pause())):
            count_on()
            trouble()
            count = count_on()
            self.wait_for(f"put {count}\n", output)
        seen = [int(line.split()[-1]) for line in output.read_text().splitlines() if " put " in line]
        self.assertEqual(seen, list(range(1, count + 1)))

    def test_position_is_gone_only_when_no_member_keeps_it(self):  # W1
        self.nodes = self.cluster(nodes=2, sections={"testing": {"events": "1MiB"}})
        self.nodes["n1"].environment["LOCKSTEP_LIMITS_EVENTS"] = "64KiB"
        leader, clients = self.nodes.start().settled(), open_clients(self, self.nodes.endpoints())
        for command in (b"put key first", b"put large " + b"x" * 100000):
            leader.write(command)
        self.check_first(clients)
        gone = f"the oldest position is {leader.write(b'put large ' + b'x' * (1 << 20)).position + 1}"
        self.nodes.wait_equal()
        # A member may keep the event for the prefix above, if a client came before the event.
        code, out, errors = process.run(self.in_c("ke"), seconds=settings.timeout(30))
        self.assertEqual((code, out), (5, ""), errors)
        self.assertIn(gone, errors)
        for client in clients:
            with self.assertRaisesRegex(Failure, f"^Gap: .*{gone}"):
                self.first_data(client, "ke")

    def test_bookmark_of_a_quiet_key_outlives_the_history(self):
        self.begin(events="64KiB", nodes=1)
        self.have_first_watcher()
        for command in (b"put large " + b"x" * 100000, b"put key first"):
            self.leader.write(command)
        self.check_first(open_clients(self, self.nodes.endpoints()))

    def test_client_waits_for_the_member_that_keeps_its_position(self):  # W1
        class Member(rpc.LockstepServicer):
            def __init__(self, *refusals):
                self.refusals = list(refusals)

            def Watch(self, request, context):
                if self.refusals:
                    context.set_trailing_metadata([("lockstep-position", "9")])
                    context.abort(self.refusals.pop(), "refused")
                yield pb.WatchResponse(events=[pb.Event(position=1, data=b"kept")], next=pb.Bookmark(position=2))

        def first_data(driver):
            endpoints = []
            for member in (Member(*[grpc.StatusCode.OUT_OF_RANGE] * 1000), Member(grpc.StatusCode.UNAVAILABLE)):
                server = grpc.server(futures.ThreadPoolExecutor(2))
                rpc.add_LockstepServicer_to_server(member, server)
                endpoints.append(f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
                server.start()
                self.addCleanup(server.stop, None)
            try:
                return self.first_data(driver.open(endpoints), "key")
            except Failure as failure:  # a client waits for 3 s, and a slow host may stall for longer
                return self.assertEqual(failure.kind, "Gap")

        for driver in start_drivers(self.addCleanup):
            self.assertEqual(
                until(lambda: first_data(driver), settings.timeout(30), f"{driver.language} finds no gap"), "kept"
            )


class LargeAndSkipped(WatchCase):
    def numbers(self, count, **start):
        request = pb.WatchRequest(start=pb.Bookmark(cluster_id=self.cluster_id, **start))
        call = self.leader.client.lockstep.Watch(request, timeout=settings.timeout(30))
        self.addCleanup(call.cancel)
        return list(itertools.islice((event.number for response in call for event in response.events), count))

    def test_command_may_have_more_events_than_the_mailbox_or_the_history_holds(self):
        self.begin(FAULTY, events="32MiB", nodes=1)
        self.have_first_watcher()
        position = self.leader.write(b"burst 20").position
        self.assertEqual(self.numbers(20, position=position), list(range(20)))
        self.assertEqual(self.numbers(2, position=position, number=18), [18, 19])
        position = self.leader.write(b"burst 33").position
        with self.assertRaises(grpc.RpcError) as caught:
            self.numbers(1, position=position)
        self.assertEqual(caught.exception.code(), grpc.StatusCode.OUT_OF_RANGE)
        self.assertEqual(trailers(caught.exception)["lockstep-position"], str(position + 1))

    def test_tail_marks_a_skipped_command(self):
        self.begin(FAULTY, nodes=1)
        self.nodes.machine_may_fail = True
        self.leader.write(b"first")
        self.assertRaises(grpc.RpcError, self.leader.client.propose, b"return", timeout=settings.timeout(30))
        self.leader.write(b"last")
        self.assertRegex(
            self.lockstep("tail", "--results", "--from", "1", "--count", "3"),
            r"first  -> applied\n.*return  -> skipped: apply\(\) returned -1\n.*last  -> applied\n",
        )


class Commands(WatchCase):
    def test_kv_has_an_event_for_each_change(self):
        self.begin(nodes=1)
        for command in (
            b"put a 1",
            b"get a",
            b"cas a 0 9",
            b"cas a 1 2",
            b"put ab 0",
            b"incr a 3",
            b"append a \xff",
            b"del a",
        ):
            self.leader.write(command)
        self.assertEqual(
            self.lockstep("watch", "a", "--exact", "--from", "1", "--count", "5").split(),
            r"1.0 a put 1  4.0 a put 2  6.0 a put 5  7.0 a append \xff  8.0 a del".split(),
        )
        cluster_id = f"{self.cluster_id:016x}"
        self.assertEqual(
            self.records("watch", "--from", "4.1", "--cluster-id", cluster_id, "--count", "1"),
            [
                {
                    "position": 5,
                    "number": 0,
                    "cluster_id": cluster_id,
                    "name": "ab",
                    "data": "put 0",
                    "entity": None,
                    "change": None,
                }
            ],
        )
        self.assertIn(
            f"this is cluster {cluster_id}", self.lockstep("watch", "--from", "2", "--cluster-id", "1" * 16, code=5)
        )
        self.assertIn("only entities have phases", self.lockstep("watch", "a", "--until", "paid", code=5))


class OtherHost(WatchCase):
    def test_tail_follows_a_node_on_another_host(self):
        links = network.Network(["n1"])
        self.addCleanup(links.close)
        self.begin(nodes=1, network=links)
        self.leader.write(b"get a")
        (record,) = self.records("tail", "--from", "1", "--count", "1")
        self.assertEqual(
            [record[key] for key in ("payload", "effect", "code", "reply")], ["get a", "applied", 1, "no such key"]
        )


if __name__ == "__main__":
    if len(sys.argv) == 1 or "OtherHost" in " ".join(sys.argv):
        network.enter()
    main()
