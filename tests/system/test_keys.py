# SPDX-License-Identifier: Apache-2.0
"""Idempotency keys with real processes: a bulk load of dated keys, and the share of a client's own keys (E11, E12).

LOCKSTEP_COMMANDS sets the size of the bulk load.
"""

import concurrent.futures
import contextlib
import http.client
import importlib.util
import json
import os
import threading
import time
import types

import grpc

from harness import process, settings
from harness.api import pb, rpc, trailers
from harness.case import Case, main, say
from harness.cluster import until
from test_tables import NO_INDEX, UNIQUE, OrdersCase

COMMANDS = int(os.environ.get("LOCKSTEP_COMMANDS") or settings.by_length(40_000, 40_000, 400_000))
KEYS_MAX = min(COMMANDS // 4, 1 << 20)  # a small load must also overflow the table
KILLS = min(max(2, COMMANDS // 500_000), 20)


def channel_file(clock_error=0):
    """A private copy of the Python channel file, whose wall clock is wrong by this many seconds."""
    spec = importlib.util.spec_from_file_location("channel", settings.SOURCE / "examples/service/channel.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    module.time = types.SimpleNamespace(**{**vars(time), "time": lambda: time.time() + clock_error})
    return module


class Keys(Case):
    def stub(self, cluster, identity, clock_error=0):
        """Returns a function that proposes a command through the channel file, and returns the response."""
        file = channel_file(clock_error)
        channel = file.connect(",".join(cluster.endpoints()), identity.grpc(), "localhost")
        self.addCleanup(channel.close)
        propose = rpc.LockstepStub(channel).Propose
        return lambda command, key=None: file.call(propose, pb.ProposeRequest(command=command), key)

    def run_as(self, cluster, identity, *words, seconds=60):
        code, out, errors = process.run(words, seconds=settings.timeout(seconds), environment=identity.environment())
        self.assertEqual(code, 0, errors)
        return out

    def test_a_bulk_load_with_killed_leaders_rejects_no_key_and_applies_none_twice(self):
        sections = {"testing": {"keys": KEYS_MAX}, "storage": {"snapshot_after": "64MiB"}}
        cluster = self.cluster(tls=True, sections=sections)
        bulk, shop, fast, slow = (cluster.grant(name, ["read", "write"]) for name in ("bulk", "shop", "fast", "slow"))
        cluster.start().ready()
        order = self.stub(cluster, shop)
        stop = threading.Event()
        self.addCleanup(stop.set)

        def count_with_generated_keys(identity, clock_error):
            call, count = self.stub(cluster, identity, clock_error), 0
            while not stop.wait(0.01):
                count += 1
                self.assertEqual(int(call(f"incr {identity.name} 1".encode()).reply), count)
            return count

        def order_with_own_keys():
            """Repeats the first order and a recent one. Their replies may be gone, but the total must not change."""
            count = 0
            while not stop.wait(0.05):
                count += 1
                self.assertEqual(int(order(b"incr orders 1", f"order-{count}").reply), count)
                for old in (max(1, count - 5000), max(1, count - 3)):
                    try:
                        self.assertEqual(int(order(b"incr orders 1", f"order-{old}").reply), old)
                    except grpc.RpcError as error:
                        self.assertEqual(error.code(), grpc.StatusCode.ALREADY_EXISTS)
            return count

        def loaded():
            return int(order(b"incr bulk 0").reply)

        began = time.monotonic()
        threads = concurrent.futures.ThreadPoolExecutor()
        words = (settings.KEYED_LOAD, ",".join(cluster.endpoints()), str(COMMANDS), "incr bulk 1")
        load = threads.submit(self.run_as, cluster, bulk, *words, seconds=60 + COMMANDS // 2000)
        others = [
            threads.submit(order_with_own_keys),
            threads.submit(count_with_generated_keys, fast, 60),
            threads.submit(count_with_generated_keys, slow, -60),
        ]

        for kill in range(1, KILLS + 1):
            goal = COMMANDS * kill // (KILLS + 1)
            until(lambda goal=goal: load.done() or loaded() >= goal, settings.timeout(600), f"{goal} commands")
            leader = cluster.leader()
            leader.kill()
            leader.start()
            cluster.ready()

        load.result()
        seconds = time.monotonic() - began
        stop.set()
        counts = [other.result() for other in others]
        self.assertEqual(loaded(), COMMANDS)
        self.assertEqual(int(order(b"incr orders 0").reply), counts[0])
        cluster.wait_hashes(60)
        say(f"{COMMANDS} commands in {seconds:.0f} s, {KILLS} leaders killed; orders, fast and slow calls: {counts}")

    def test_an_operator_who_repeats_a_generated_key_gets_the_outcome_without_the_reply(self):
        cluster = self.cluster(nodes=2, tls=True)
        shop, operator = (cluster.grant(name, ["read", "write"]) for name in ("shop", "operator"))
        cluster.start().ready()
        as_shop, as_operator = self.stub(cluster, shop), self.stub(cluster, operator)
        paid, refused = (channel_file().generate_key() for _ in range(2))

        self.assertEqual(as_shop(b"incr n 100", paid).reply, b"100")
        rejection = as_shop(b"no such command", refused)
        self.assertTrue(rejection.code and rejection.reply)

        for command, status in ((b"incr n 100", "ALREADY_EXISTS"), (b"incr n 1", "INVALID_ARGUMENT")):
            with self.assertRaises(grpc.RpcError) as caught:
                as_operator(command, paid)
            self.assertEqual(caught.exception.code().name, status)

        repeated = as_operator(b"no such command", refused)
        self.assertEqual((repeated.code, repeated.reply, repeated.is_repeated), (rejection.code, b"", True))

        # Over HTTP both have the same status, so the body tells them apart.
        node = cluster.nodes[0]
        for command, key, outcome in ((b"incr n 100", paid, "applied"), (b"no such command", refused, "refused")):
            with contextlib.closing(http.client.HTTPSConnection(node.client_endpoint, context=operator.ssl())) as web:
                web.request("POST", "/v1/propose", command, {"Idempotency-Key": key})
                response = web.getresponse()
                self.assertEqual((response.status, json.load(response)["outcome"]), (409, outcome))
        self.assertEqual(response.headers["lockstep-code"], str(rejection.code))

        self.assertEqual(as_shop(b"incr n 100", paid).reply, b"100")
        self.assertEqual(as_shop(b"incr n 0").reply, b"100")

    def test_a_client_beyond_its_share_is_named_until_the_retention_is_lowered(self):
        cluster = self.cluster(nodes=1, tls=True, sections={"testing": {"keys": 8, "session_expiry": "1s"}})
        bulk, shop = (cluster.grant(name, ["write"]) for name in ("bulk", "shop"))
        node = cluster.start().ready()

        def lockstep(identity, *words):
            return self.run_as(cluster, identity, settings.PROGRAM, *words, "--to", node.client_endpoint)

        def propose(identity, key):
            with grpc.secure_channel(node.client_endpoint, identity.grpc()) as channel:
                request = pb.ProposeRequest(command=b"incr n 1")
                return rpc.LockstepStub(channel).Propose(request, metadata=[("idempotency-key", key)], timeout=30)

        self.assertIn("at least 10m", lockstep(cluster.identity, "cluster", "key-retention"))
        for number in range(8):
            propose(bulk, f"load-{number}")
        until(lambda: node.has_problem("key_share_near"), settings.timeout(20), "the early warning")

        with self.assertRaises(grpc.RpcError) as caught:
            propose(bulk, "load-8")
        self.assertEqual(caught.exception.code(), grpc.StatusCode.RESOURCE_EXHAUSTED)
        self.assertEqual(trailers(caught.exception)["lockstep-outcome"], "not-appended")
        self.assertIn("its share of idempotency keys, which are kept for 10m", caught.exception.details())
        until(lambda: node.has_problem("keys_rejected"), settings.timeout(20), "the alert")
        self.assertEqual(propose(shop, "order-1").reply, b"9")

        time.sleep(1.2)  # the keys must be older than the new retention
        self.assertIn("at least 1s", lockstep(cluster.identity, "cluster", "key-retention", "1s"))
        self.assertEqual(propose(bulk, "load-8").reply, b"10")
        until(lambda: not node.has_problem("keys_rejected"), settings.timeout(20), "the end of the alert")


class IncompleteIndex(OrdersCase):
    def test_a_call_that_has_met_an_incomplete_index_succeeds_later_with_its_key_and_only_once(self):
        self.nodes = self.cluster(nodes=2, machine=self.version(NO_INDEX))
        self.nodes.start_steady()
        follower = next(node for node in self.nodes.nodes if node is not self.nodes.leader())

        file = channel_file()
        channel = file.connect(follower.client_endpoint)
        self.addCleanup(channel.close)
        propose = rpc.LockstepStub(channel).Propose
        sign_up = pb.ProposeRequest(command=b"put 999999 5 777777")

        # The build waits for space, so the index stays incomplete for as long as the test needs.
        self.lockstep("propose", "fill 0 5000")
        self.lockstep("state", "quota", "64KiB")
        self.lockstep("machine", "upgrade", self.version(UNIQUE), "--detach", "--force", "--confirm", "system")

        with self.assertRaises(grpc.RpcError) as caught:
            propose(sign_up, metadata=[("idempotency-key", "sign-up")], timeout=settings.timeout(30))
        self.assertEqual(caught.exception.code(), grpc.StatusCode.UNAVAILABLE, caught.exception.details())
        self.assertEqual(trailers(caught.exception)["lockstep-outcome"], "not-appended")

        self.lockstep("state", "quota", "64MiB")
        first = file.call(propose, sign_up, "sign-up")
        self.assertEqual((first.code, first.is_repeated), (0, False))

        # A second application would bring the invoice back.
        self.lockstep("propose", "put 999999 5 888888")
        again = file.call(propose, sign_up, "sign-up")
        self.assertEqual((again.position, again.is_repeated), (first.position, True))
        self.assertEqual(follower.client.query(b"777777").reply, b"0")


if __name__ == "__main__":
    main()
