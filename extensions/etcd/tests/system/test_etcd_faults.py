# SPDX-License-Identifier: Apache-2.0
"""Concurrent clients of the machine etcd-api, while nodes are killed, paused and partitioned."""

import collections
import concurrent.futures
import dataclasses
import random
import threading
import time

import grpc

from harness import api, etcd, settings
from harness.case import Case, main, say
from harness.etcd_history import Call, Event, Watch, judge, key_value
from harness.history import Violation
from harness.waiting import until
from test_fault import set_rules

KEYS = [b"a/1", b"a/2", b"a/3", b"b/1", b"b/2"]
ALL = {"key": b"a", "range_end": b"c"}
WATCHED = [ALL, ALL, ALL, {"key": b"a/", "range_end": b"a0"}, {"key": b"b/1"}, {"key": b"b/2"}]
GIVE_UP_SECONDS = settings.timeout(0.5)


class Clients:
    """Each node has two clients that write and read, and one that only reads, so that reads go on while writes hang."""

    def __init__(self, cluster, seeds):
        self.clients = {node: etcd.Client(node.client_endpoint) for node in cluster.nodes}
        self.calls, self.watches = [], [Watch(keys) for keys in WATCHED]
        self.revision = 1  # roughly the newest that a client has seen
        self.answered = dict.fromkeys(cluster.nodes, 0.0)  # when the node's latest answered call began
        self.resumed = []  # the text with which each stream ended
        self._stop_calls, self._stop_watches = threading.Event(), threading.Event()
        self._threads = concurrent.futures.ThreadPoolExecutor(32)
        self._callers = [
            self._threads.submit(self._call_randomly, node, writes, random.Random(seeds()))
            for node in cluster.nodes
            for writes in (True, True, False)
        ]
        self._callers.append(self._threads.submit(self._compact, random.Random(seeds())))
        self._watchers = [self._threads.submit(self._watch, watch, random.Random(seeds())) for watch in self.watches]

    def call(self, node, method, request):
        call = Call(method, request, time.monotonic())
        try:
            call.response = self.clients[node].call(method, GIVE_UP_SECONDS, **request)
            call.ended, self.answered[node] = time.monotonic(), call.began
            self.revision = max(self.revision, call.response.header.revision)
        except grpc.RpcError as error:
            call.not_appended = api.fate(error) == api.NOT_APPENDED
            expected = [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED]
            if call.not_appended:  # admission control rejects a call that cannot be served in time
                expected.append(grpc.StatusCode.RESOURCE_EXHAUSTED)
            assert error.code() in expected or ("revision" in request and "compacted" in error.details()), (call, error)
        if method != "KV/Compact":
            self.calls.append(call)
        return call.response

    def _call_randomly(self, node, writes, choose):
        while not self._stop_calls.wait(choose.uniform(0, 0.02)):
            puts = [
                {"key": key, "value": choose.randbytes(8).hex().encode(), "prev_kv": True}
                for key in choose.sample(KEYS, 2)
            ]
            key = puts[0]["key"]
            reads = [
                ("KV/Range", {"key": key}),
                ("KV/Range", {**ALL, "revision": max(1, self.revision - choose.randrange(20))}),
            ]
            changes = [
                ("KV/Put", puts[0]),
                ("KV/DeleteRange", {"key": key, "prev_kv": True}),
                (
                    "KV/Txn",
                    {
                        "compare": [{"key": key, "target": "MOD", "mod_revision": 0}],
                        "success": [{"request_put": put} for put in puts],
                        "failure": [{"request_range": ALL}],
                    },
                ),
            ]
            method, request = choose.choice(changes if writes else reads)
            if method == "KV/Txn" and (response := self.call(node, "KV/Range", ALL)):
                request["compare"][0]["mod_revision"] = sum(kv.mod_revision for kv in response.kvs if kv.key == key)
            self.call(node, method, request)

    def _compact(self, choose):
        """Compact as far as every watch can still be resumed with prev_kv."""
        while not self._stop_calls.wait(0.5):
            revision = min(watch.next_revision for watch in self.watches) - 1
            self.call(choose.choice(list(self.clients)), "KV/Compact", {"revision": revision})

    def _watch(self, watch, choose):
        """Like etcd's Go client: after UNAVAILABLE, go on at any node, after the last event or progress response."""
        while not self._stop_watches.wait(0.02):
            stream = choose.choice(list(self.clients.values())).stream("Watch/Watch")
            stream.send(create_request={**watch.keys, "start_revision": watch.next_revision, "prev_kv": True})
            try:
                while not self._stop_watches.is_set():
                    response = stream.receive(0.2)
                    if not response or choose.random() < 0.05:
                        stream.send(progress_request={})
                    assert not (response and response.canceled), response
                    if response and not response.created:
                        events = [
                            Event(key_value(e.kv), key_value(e.prev_kv) if e.HasField("prev_kv") else None)
                            for e in response.events
                        ]
                        watch.responses.append((response.header.revision, events))
                        watch.next_revision = 1 + (events[-1].kv.mod_revision if events else response.header.revision)
            except grpc.RpcError as error:
                assert error.code() == grpc.StatusCode.UNAVAILABLE, error
                self.resumed.append(error.details())
            finally:
                stream.close()

    def wait(self, condition, what):
        def holds():
            for thread in self._callers + self._watchers:
                if thread.done():
                    thread.result()
            return condition()

        return until(holds, settings.timeout(60), what)

    def wait_for_writes(self):
        goal = self.revision + 40
        self.wait(lambda: self.revision >= goal, "writes are acknowledged")

    def wait_for_every_node(self):
        now = time.monotonic()
        self.wait(lambda: min(self.answered.values()) > now, "every node answers")

    def finish(self):
        """Stop the calls, read at every node, and let the watches catch up. Returns the last revision."""
        self._stop_calls.set()
        concurrent.futures.wait(self._callers)

        def last_revision():  # a call that its client gave up can still take effect
            responses = [self.call(node, "KV/Range", ALL) for node in self.clients]
            revisions = {response and response.header.revision for response in responses}
            return revisions == {watch.next_revision - 1 for watch in self.watches} == {self.revision} and self.revision

        self.wait(last_revision, "every watch reaches the last revision")
        self._stop_watches.set()
        concurrent.futures.wait(self._watchers)
        return self.wait(lambda: min(watch.next_revision for watch in self.watches) - 1, "the watches end")

    def close(self):
        self._stop_calls.set()
        self._stop_watches.set()
        self._threads.shutdown()
        for client in self.clients.values():
            client.close()


class Faults(Case):
    rounds = settings.by_length(1, 1, 4)

    def hold(self):
        """Keep a fault until the other nodes work again, and sometimes until a node without a leader ends its
        streams."""
        self.clients.wait_for_writes()
        time.sleep(self.random.choice(settings.by_length([0], [0], [0, 0, 0, 0.3, 1, 4])))

    def kill(self, node):
        node.kill()
        self.hold()
        node.start()

    def kill_all(self, _):
        for node in self.nodes.nodes:
            node.kill()
        self.nodes.start()

    def pause(self, node):
        node.pause()
        self.hold()
        node.resume()

    def isolate(self, node, direction=""):
        set_rules([node], direction + "partition")
        self.hold()
        set_rules([node], "")

    def isolate_one_way(self, node):
        self.isolate(node, self.random.choice(["dir=in, ", "dir=out, "]))

    def test_the_history_is_linearizable_and_every_watch_is_complete(self):
        self.nodes = self.cluster(machine="etcd-api", sections={"storage": {"snapshot_after": "64KiB"}})
        for node in self.nodes.nodes:
            node.program = settings.PROGRAM_WITH_FAULTS
            node.environment.update(settings.faults(f"@{node.data.with_suffix('.faults')}"))
        set_rules(self.nodes.nodes, "")
        self.nodes.start().settled()
        self.clients = Clients(self.nodes, self.seed)
        self.addCleanup(self.clients.close)
        self.clients.wait_for_writes()

        faults = [self.kill, self.pause, self.isolate, self.isolate_one_way, self.kill_all] * self.rounds
        for fault in self.random.sample(faults, len(faults)):
            leader = self.nodes.leader()
            fault(leader if self.random.random() < 0.6 else self.random.choice(self.nodes.followers(leader)))
            self.clients.wait_for_every_node()
            self.clients.wait_for_writes()
        last_revision = self.clients.finish()
        say(f"{len(faults)} faults; " + judge(self.clients.calls, self.clients.watches, last_revision))
        say(
            "streams that were resumed: "
            f"{collections.Counter(text[:60] for text in self.clients.resumed).most_common(8)}"
        )
        self.nodes.wait_hashes()
        self.check_the_checker(self.clients.calls, self.clients.watches[0], last_revision)

    def check_the_checker(self, calls, watch, last_revision):
        """Plant faults in the real history."""
        put = next(call for call in calls if call.method == "KV/Put" and call.response)
        read = next(call for call in calls if call.request == ALL and call.response and call.response.kvs)
        # Progress responses come at random places, and would decide which check meets a planted fault first.
        whole = [(revision, events) for revision, events in watch.responses if events]
        for rule, more_calls, responses in [
            ("EV1: two writes", [dataclasses.replace(put)], whole),
            ("EV1: after revision", [dataclasses.replace(read, request={"key": b"z"})], whole),
            ("EV2", [dataclasses.replace(read, began=time.monotonic(), ended=time.monotonic())], whole),
            ("EV3: .* instead of", [], whole[1:]),
            ("EV3: .* instead of", [], whole[:1] + whole),
            ("EV3: .* is said to be", [], [(last_revision, [])] + whole),
            ("EV3: .*} lacks", [], []),
        ]:
            with self.assertRaisesRegex(Violation, "^" + rule):
                judge(calls + more_calls, [watch, Watch(ALL, responses)], last_revision)


class ManyFaults(Faults):
    rounds = 40


if __name__ == "__main__":
    main()
