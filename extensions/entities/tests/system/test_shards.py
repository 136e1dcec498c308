# SPDX-License-Identifier: Apache-2.0
"""Shards with real processes: the ticket shop under kill -9, the program's commands, HTTP, and backups.
extensions/entities/tests/model/shards has the rules. How long commands wait is measured and printed, not asserted."""

import collections
import concurrent.futures
import contextlib
import datetime
import http.client
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import types
import urllib.parse
from concurrent import futures

import grpc

from harness import clients, process, settings
from harness.api import CALL_SECONDS, UNKNOWN, Client, again, entities_pb2, fate, jobs_pb2, refusal, trailers
from harness.case import full_length_only, main, say
from harness.cluster import Cluster
from harness.shards import Shards, bucket_of, relays_of
from harness.waiting import until
from test_entities import pumps
from test_machine import MachineCase, build

SEATS, CYCLES = settings.by_length((20000, 1), (20000, 1), (400000, 10))
VISITORS = 8
BANK, ACCOUNTS, RESTORES = (
    settings.SOURCE / "extensions/entities/tests/system/accounts.c",
    6,
    settings.by_length(2, 2, 20),
)
STEADY = {
    "raft": {"election_timeout": f"{settings.timeout(5)}s"},
    "testing": {"heartbeat": "200ms"},
}  # a leader outlasts a stall of the host
BOXES, TICKETS = (
    settings.SOURCE / "extensions/entities/tests/system/boxes.c",
    settings.SOURCE / "extensions/entities/examples/tickets/tickets.c",
)
# The payment's number is the seat's price, which no other seat has.
PAY = 'echo "$JOB_ID $JOB_ENTITY $FIELD_cents" >>payments; echo charged payment=$FIELD_cents'


class ShardsCase(MachineCase):
    def start_at(self, shard, *words, **options):
        endpoints = ",".join(self.shards[shard].endpoints())
        return self.background(
            [settings.PROGRAM, *words, "--to", endpoints, "--timeout", f"{settings.timeout(120)}s"], **options
        )

    def request(self, endpoint, method, target, body=None, headers=None):
        connection = self.enterContext(
            contextlib.closing(http.client.HTTPConnection(endpoint, timeout=settings.timeout(60)))
        )
        connection.request(method, target, body, headers or {})
        return connection.getresponse()

    def answer(self, node, method, target, body=None, headers=None):
        """The JSON of a response with the status 200."""
        response = self.request(node.client_endpoint, method, target, body, headers)
        text = response.read()
        self.assertEqual(response.status, 200, text)
        return json.loads(text)

    def events(self, node, target, bookmark=None):
        """The fields of each server-sent event. Those without `data` are only bookmarks."""
        response = self.request(
            node.client_endpoint, "GET", target, headers={"Last-Event-ID": bookmark} if bookmark else {}
        )
        self.assertEqual(response.status, 200)
        while lines := list(itertools.takewhile(bytes.strip, response)):
            yield dict(line.decode().strip().split(": ", 1) for line in lines if not line.startswith(b":"))


def changes(events):
    return (json.loads(event["data"]) for event in events if "data" in event)


class TicketShop(ShardsCase):
    """Two visitors want each seat. The cart, the seat and the worker's job are usually on different shards."""

    def visit(self, client, number):
        cart = f"cart/v{number}"
        for seat in itertools.takewhile(lambda _: not self.ends.is_set(), range(1 + number // 2, SEATS, VISITORS // 2)):
            began = time.monotonic()
            try:
                bill = client.ask(address=cart, message="reserve", fields={"seat": str(seat)})["answer"]
            except clients.Failure as failure:
                self.assertIn("somebody else has this seat", str(failure))
                continue
            finally:
                self.waits.append(time.monotonic() - began)
            self.assertEqual(bill, {"tickets": 1, "cents": seat})
            self.assertEqual(
                client.ask(address=cart, message="pay", fields={"card": "4242"})["answer"], {"payment": seat}
            )
            self.bought.append((seat, cart))

    def kill_something(self):
        cluster = self.shards[self.random.choice(list(self.shards.clusters))]
        leader = (
            cluster.ready()
        )  # otherwise all three nodes may be replaying their logs, for as long as the kills go on
        victim = self.random.choice(["relay", "leader", "any"])
        self.kills[victim] += 1
        if victim == "relay":
            for pid in relays_of(leader):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return
        node = leader if victim == "leader" else self.random.choice(cluster.nodes)
        node.kill()
        node.start()

    def resize(self, *words):
        """Run the command to its end. Meanwhile nodes and relays are killed, and once the command itself."""
        self.waits.clear()
        for is_interrupted in (True, False):
            run = self.start_at(1, "shard", *words, stderr=subprocess.STDOUT)
            while run.poll() is None:
                time.sleep(self.random.uniform(0.05, 0.5))
                self.kill_something()
                if is_interrupted:
                    run.kill()
                    run.wait()
        self.assertEqual(run.returncode, 0, told := run.stdout.read())
        self.sell_some()
        say(
            f"shard {' '.join(words)}: {told.splitlines()[-1]}; "
            f"with kills, a reservation took at most {max(self.waits):.2f} s"
        )

    def sell_some(self):
        count = len(self.bought) + 10
        until(
            lambda: len(self.bought) > count or any(visit.done() for visit in self.visits),
            settings.timeout(120),
            "more sales",
        )
        for visit in filter(futures.Future.done, self.visits):
            self.fail(f"a visitor has ended: {visit.result()}")

    def check_books(self):
        def sold():
            return {
                int(ticket["address"].split("/")[1]): "cart/" + ticket["fields"]["visitor"]
                for ticket in self.shards.objects("list", "ticket", "--phase", "sold")
            }

        until(lambda: len(sold()) >= len(self.bought), settings.timeout(60), "each bought ticket is sold")
        self.assertCountEqual(sold().items(), self.bought)
        jobs = {tuple(line.split()) for line in pathlib.Path(self.directory, "payments").read_text().splitlines()}
        self.assertCountEqual([(int(cents), cart) for _, cart, cents in jobs], self.bought, "one job for each payment")
        self.assertCountEqual(
            [job["address"] for job in self.shards.objects("jobs", "printing")],
            [f"ticket/{seat}" for seat, _ in self.bought],
        )
        self.assertEqual(len(self.shards.objects("list", "ticket", "--phase", "free")), SEATS - len(self.bought))
        self.assertEqual(self.shards.objects("dead-letters"), [])

    def test_the_shop_grows_to_four_shards_and_shrinks_to_two_while_nodes_and_relays_are_killed(self):
        self.shards = Shards(
            self, machine=build(TICKETS, f"{self.directory}/tickets.so"), sections={"storage": {"snapshot_work": "2s"}}
        )  # the default; else each restart replays all cycles
        self.shards.lockstep(
            "propose",
            "-",
            stdin="".join(
                f'ticket/{seat} stock {{"cents":{seat},"hold_seconds":3600}}\n' for seat in range(1, SEATS + 1)
            ).encode(),
        )
        self.bought, self.waits, self.kills, self.ends = [], [], collections.Counter(), threading.Event()
        worker = self.start_at(1, "work", "payments", "--exec", PAY, "--lease", "2s", cwd=self.directory)
        threading.Thread(target=worker.stdout.read, daemon=True).start()
        packages = clients.open_clients(self, self.shards[1].endpoints())
        with futures.ThreadPoolExecutor(VISITORS) as pool, contextlib.ExitStack() as stack:
            stack.callback(self.ends.set)
            self.visits = [pool.submit(self.visit, packages[number % 2], number) for number in range(VISITORS)]
            self.sell_some()
            for _ in range(CYCLES):
                while len(self.shards.clusters) < 4:
                    self.shards.add()
                self.resize("rebalance")
                self.assertEqual([shard["buckets"] for shard in self.shards.objects("shard", "list")], [256] * 4)
                for number in self.random.sample(sorted(self.shards.clusters)[1:], 2):
                    self.resize("remove", str(number))
                    self.shards[number].settled()
                    self.shards.clusters.pop(number).stop()
        for visit in self.visits:
            visit.result()
        self.check_books()
        say(f"{len(self.bought)} tickets sold; killed: {dict(self.kills)}")


class Draining(ShardsCase):
    def start_dispute_and_worker(self, rounds):
        self.shards.lockstep("ask", "account/1", "dispute", "own=1", "other=2", f"rounds={rounds}")
        return self.start_at(1, "work", "disputes", "--drain", "--exec", "true", "-o", "json")

    def check_one_job_is_done(self, worker):
        self.assertEqual(worker.wait(settings.timeout(120)), 0)
        self.assertEqual([json.loads(line)["outcome"] for line in worker.stdout if line.startswith("{")], ["done"])

    def test_a_draining_worker_waits_for_the_job_of_a_message_in_transit(self):
        self.shards = Shards(self, nodes=1, machine=build(BANK, f"{self.directory}/bank.so"))

        # In one cluster, each message waits for a tick.
        self.shards.lockstep("propose", '.limits {"turns":1}')
        self.check_one_job_is_done(self.start_dispute_and_worker(200))

        self.shards.add()
        self.shards.move("account/2", 2)
        with self.shards.relay_paused(1):
            worker = self.start_dispute_and_worker(9)
            with contextlib.suppress(subprocess.TimeoutExpired):
                worker.wait(1)
        self.check_one_job_is_done(worker)


class Commands(ShardsCase):
    """Two shards of one node. Shard 2 has the partition key `b`."""

    def setUp(self):
        super().setUp()
        self.shards = Shards(self, nodes=1, machine=pumps(self.directory, 1))
        self.shards.add()
        self.shards.move("pump/b", 2)

    def test_a_draining_worker_waits_for_the_job_of_a_moving_bucket(self):
        self.shards.lockstep("ask", "pump/a", "service")
        _, epoch = self.shards.owner("pump/a")
        with self.shards.relay_paused(1):
            self.shards.give("pump/a", epoch, 2)
            worker = self.start_at(1, "work", "a", "--drain", "--exec", "echo set level=9")
            with contextlib.suppress(subprocess.TimeoutExpired):
                worker.wait(1)

        self.assertEqual(worker.wait(settings.timeout(60)), 0)
        self.assertEqual(self.shards.objects("show", "pump/a")[0]["fields"]["level"], 9)

    def test_lists_jobs_workers_watches_and_dead_letters_cover_all_shards(self):
        watch = self.start_at(1, "watch", "pump/", "--from", "1", "-o", "json")
        for key in ("a", "b"):
            self.shards.lockstep("ask", f"pump/{key}", "service", shard=1 + (key == "a"))
            self.shards.lockstep("ask", f"station/{key}/1", "set", "level=-1")
        self.assertCountEqual([json.loads(watch.stdout.readline())["name"] for _ in range(2)], ["pump/a", "pump/b"])
        self.assertCountEqual([pump["address"] for pump in self.shards.objects("list", "pump")], ["pump/a", "pump/b"])
        self.assertCountEqual([queue["queue"] for queue in self.shards.objects("jobs")], ["a", "b"])
        self.shards.lockstep("work", "b", "--drain", "--exec", "echo set level=9")
        self.assertEqual(self.shards.objects("show", "pump/b")[0]["fields"]["level"], 9)
        dead_letters = self.shards.objects("dead-letters")
        self.assertCountEqual([dead_letter["to"] for dead_letter in dead_letters], ["pump/a/1", "pump/b/1"])
        for dead_letter in dead_letters:
            self.shards.lockstep("dead-letters", "--drop", dead_letter["dead_letter"])
        self.assertEqual(self.shards.objects("dead-letters"), [])

    def test_a_stream_keeps_the_order_of_each_partition_key_while_its_bucket_moves(self):  # C10
        stream, counts, ends = self.start_at(1, "propose", "-"), itertools.count(), threading.Event()

        def write():
            with stream.stdin:
                while not ends.wait(0.002):
                    stream.stdin.write(
                        "".join(f'pump/{"abc"[n % 3]} service {{"parts":[{n}]}}\n' for n in itertools.islice(counts, 6))
                    )
                    stream.stdin.flush()

        with futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(ends.set)
            pool.submit(write), pool.submit(stream.stdout.read)
            for key, shard in [("a", 2), ("b", 1), ("a", 1), ("c", 2), ("b", 2), ("a", 2)]:
                self.shards.move(f"pump/{key}", shard)
        self.assertEqual(stream.wait(settings.timeout(120)), 0)
        count = next(counts)
        for first, key in enumerate("abc"):
            jobs = sorted(
                self.shards.objects("jobs", key), key=lambda job: int(job["job"].split("-")[0])
            )  # as they were made
            self.assertEqual([job["fields"]["parts"][0] for job in jobs], list(range(first, count, 3)))

    def test_a_stream_has_many_commands_of_a_key_in_flight_and_names_their_epoch(self):  # C10, SH8
        stream, node = self.start_at(1, "propose", "-"), self.shards[2]["n1"]
        for epoch in 1, 3:
            before = node.status_now()
            stream.stdin.write('pump/b set {"level":1}\n' * 1000)
            stream.stdin.flush()
            for _ in range(1000):
                stream.stdout.readline()
            after = node.status_now()
            self.assertLess(after.applied_index - before.applied_index, 500)
            commands = self.shards.objects(
                "tail",
                "--from",
                before.applied_position + 1,
                "--cluster-id",
                f"{after.cluster_id:016x}",
                "--count",
                after.applied_position - before.applied_position,
                shard=2,
            )
            asks = [
                json.loads(command["payload"])
                for command in commands
                if command.get("method") == "/lockstep.v1.Entities/Ask"
            ]
            self.assertIn(epoch + 1, {int(ask.get("below_epoch", 0)) for ask in asks})
            self.shards.move("pump/b", 1)
            self.shards.move("pump/b", 2)

    def test_a_stream_leaves_no_hole_in_the_commands_of_a_key_whose_shard_is_frozen(self):  # C10
        first, *others = (f'pump/b service {{"parts":[{n}]}}\n' for n in range(1500))  # more than a session's window
        stream = self.background(
            [
                settings.PROGRAM,
                "propose",
                "-",
                "--timeout",
                f"{settings.timeout(2)}s",
                "--to",
                self.shards[1].endpoints()[0],
            ],
            stderr=subprocess.DEVNULL,
        )
        stream.stdin.write(first)
        stream.stdin.flush()
        stream.stdout.readline()
        self.shards[2]["n1"].pause()
        stream.stdin.write("".join(others))
        stream.stdin.close()
        self.assertNotEqual(stream.wait(settings.timeout(60)), 0)
        self.shards[2]["n1"].resume()
        applied = [job["fields"]["parts"][0] for job in self.shards.objects("jobs", "b")]
        self.assertEqual(applied, list(range(max(len(applied), 1))))

    def test_a_key_and_a_watch_follow_their_entity(self):  # SH1, SH12
        ask = ("ask", "pump/a", "service", "--idempotency-key", "once")
        self.shards.lockstep(*ask, shard=2)  # SH8: that shard's redirect must not become the key's result
        watch = self.start_at(1, "watch", "pump/a", "--until", "done")
        self.shards.move("pump/a", 2)
        self.shards.lockstep(*ask)
        self.assertEqual(len(self.shards.objects("jobs", "a")), 1)
        self.shards.lockstep("ask", "pump/a", "run", "ms=300")
        self.shards.move("pump/a", 1)
        self.assertEqual(watch.wait(settings.timeout(60)), 0)

    def test_http_is_served_at_any_shard_and_an_event_stream_follows_its_entity(self):  # SV18, SV19
        first, second = (self.shards[number]["n1"] for number in (1, 2))
        key = "b/" + "ä" * 40
        self.answer(first, "POST", f"/v1/entities/pump/{urllib.parse.quote(key, safe='')}/set", '{"level":3}')
        self.assertEqual(self.shards.objects("show", f"pump/{key}")[0]["fields"]["level"], 3)
        self.answer(second, "POST", "/v1/entities/pump/b/set", '{"level":4}')
        streams = [changes(self.events(node, "/v1/events/pump/b")) for node in (first, second)]
        for level, shard in (4, 1), (5, 2), (6, 2):
            for stream in streams:
                self.assertEqual(
                    next(change for change in stream if change["record"]["level"] != level - 1)["record"]["level"],
                    level,
                )
            self.shards.move("pump/b", shard)
            self.shards.lockstep("ask", "pump/b", "set", f"level={level + 1}")

    def test_an_event_stream_that_has_missed_a_stay_at_another_shard_begins_with_the_state(self):  # SV19
        self.shards.lockstep("ask", "pump/b", "set", "level=1")
        bookmark = next(self.events(self.shards[2]["n1"], "/v1/events/pump/b"))["id"]
        self.shards.move("pump/b", 1)
        self.shards.lockstep("ask", "pump/b", "set", "level=2")
        self.shards.move("pump/b", 2)
        for number in 1, 2:
            self.assertIn(
                '"level":2', next(self.events(self.shards[number]["n1"], "/v1/events/pump/b", bookmark))["data"]
            )

    def test_a_new_client_reads_after_the_index_of_another_shard(self):  # C9
        written = self.shards.objects("propose", "pump/b set {}")[0]
        self.assertIn(
            "pump/b",
            self.shards.lockstep(
                "query", ".show pump/b", "--min-index", written["index"], "--cluster-id", written["cluster_id"]
            ),
        )

    def test_the_cluster_id_of_one_shard_leads_to_all_shards(self):  # SV27
        def lockstep(*words):
            command = [settings.PROGRAM, *words, "--timeout", f"{settings.timeout(60)}s"]
            code, out, errors = process.run(command, settings.timeout(120), variables, self.directory)
            self.assertEqual(code, 0, f"{words}: {out}{errors}")
            return out

        first, second = self.shards[1]["n1"], self.shards[2]["n1"]
        required = {"LOCKSTEP_CLUSTER_ID": f"{first.status_now().cluster_id:016x}"}
        variables = {"LOCKSTEP_ENDPOINTS": f"{second.client_endpoint},{first.client_endpoint}", **required}

        # A node ignores the variable when it forwards a request, and so does its relay.
        second.close()
        second.environment.update(required)
        self.shards[2].start().settled()
        self.shards.move("pump/b", 1)
        self.shards.move("pump/b", 2)
        lockstep("ask", "pump/a", "set", "level=1")
        self.assertEqual(self.answer(second, "GET", "/v1/entities/pump/a")["record"]["level"], 1)

        lockstep("ask", "pump/b", "set", "level=2")
        self.assertRegex(lockstep("list", "pump"), r"(?s)pump/a.*pump/b|pump/b.*pump/a")
        self.assertIn(f"{second.status_now().cluster_id:016x}", lockstep("status", "--wide", "--shard", "2"))
        self.assertIn(second.client_endpoint, lockstep("member", "list", "--shard", "2"))
        self.assertNotIn("not a member", lockstep("status") + lockstep("shard", "list"))
        lockstep("machine", "upgrade", pumps(self.directory, 2))
        lockstep("shard", "add", self.shards.start_cluster("s3", machine=pumps(self.directory, 2)).endpoints()[0])
        lockstep("backup", "create", "--to", "copy")

    def test_an_empty_cluster_at_the_address_of_a_shard_gets_no_command(self):  # SH2, SH14
        node = self.shards[2]["n1"]
        node.close()
        shutil.rmtree(node.data)
        self.shards[2].start().settled()
        self.wait(
            lambda: "not a member of the cluster" in self.shards.run("ask", "pump/b", "set", "--timeout", "500ms")[2]
        )
        self.assertEqual(self.shards.objects("list", "pump", shard=2), [])

    def fake_node(self, service, method, answer):
        """Serve one unary method, with raw messages. Returns the endpoint."""
        methods = {method: grpc.unary_unary_rpc_method_handler(answer)}
        handler = grpc.method_handlers_generic_handler(f"lockstep.v1.{service}", methods)
        server = grpc.server(futures.ThreadPoolExecutor(), [handler])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.addCleanup(server.stop, 0)
        return f"127.0.0.1:{port}"

    def test_a_shard_command_goes_on_when_two_nodes_are_lost_during_its_query(self):
        node, losses = self.enterContext(grpc.insecure_channel(self.shards[1].endpoints()[0])), iter(range(2))

        def query(request, context):
            if next(losses, None) is not None:
                context.abort(grpc.StatusCode.ABORTED, "the leader was lost")
            return node.unary_unary("/lockstep.v1.Lockstep/Query")(request)

        endpoint = self.fake_node("Lockstep", "Query", query)
        code, _, errors = process.run(
            [settings.PROGRAM, "shard", "list", "--buckets", "--to", endpoint], settings.timeout(60)
        )
        self.assertEqual(code, 0, errors)

    def test_status_vouches_only_for_the_shards_in_the_overview(self):
        node = self.shards[1].leader()
        self.wait(lambda: len(node.overview().application.shard.map) == 2)
        overview = node.overview()
        overview.application.shard.shards = 70

        endpoint = self.fake_node("Admin", "Overview", lambda *_: overview.SerializeToString())
        _, out, errors = process.run([settings.PROGRAM, "status", "--to", endpoint], settings.timeout(60))

        self.assertRegex(out, r"70 shards, .* among the first 2\n", errors)

    @full_length_only
    def test_a_cluster_that_does_not_fit_is_not_added(self):
        for name, options, why in [
            ("other", {"machine": pumps(self.directory, 2)}, "give both the same version"),
            ("small", {"sections": {"limits": {"command": "128KiB"}}}, "limits.command below 256KiB"),
        ]:
            code, _, errors = self.shards.run("shard", "add", self.shards.start_cluster(name, **options).endpoints()[0])
            self.assertEqual(code, 5, errors)
            self.assertIn(why, errors)
        closed = self.shards.start_cluster("closed", nodes=1).leader()
        closed.kill()
        closed.environment = {"LOCKSTEP_ALLOW_SHARDS": "false"}
        closed.start()
        closed.status_now()
        self.assertIn("set allow_shards = true", self.shards.run("shard", "add", closed.client_endpoint)[2])

        # A node that is not a member knows neither the members nor their settings.
        stranger = self.cluster(directory=f"{self.directory}/stranger", machine=closed.cluster.machine)["n1"]
        stranger.start()
        stranger.status_now()
        for endpoints, why in [
            (stranger.client_endpoint, "is a member of a cluster"),
            (f"{stranger.client_endpoint},{closed.client_endpoint}", "set allow_shards = true"),
        ]:
            self.assertIn(why, self.shards.run("shard", "add", endpoints)[2])

        self.assertEqual(len(self.shards.objects("shard", "list")), 2)


class AnyNode(ShardsCase):
    """The tests share two shards, and ask the leader and a follower of each.

    Shard 2 has the partition keys `b` and `d`.
    """

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        folder = cls.enterClassContext(tempfile.TemporaryDirectory(prefix="shards-", dir=settings.TEMPORARY))
        owner = types.SimpleNamespace(
            directory=folder, cluster=lambda **options: cls.enterClassContext(contextlib.closing(Cluster(**options)))
        )
        cls.shards = Shards(owner, nodes=2, machine=build(BOXES, f"{folder}/boxes.so"), sections=STEADY)
        cls.shards.add()
        for key in "bd":
            cls.shards.move(f"box/{key}", 2)
        cls.all = [node for cluster in cls.shards.clusters.values() for node in cluster.nodes]
        for node in cls.all:
            until(lambda: node.status_now().shards == 2, settings.timeout(30), node.tail)

    def test_a_key_makes_one_command_at_whichever_node_it_is_repeated(self):  # SV18
        for address in "box/a/once", "box/b/once":
            for node in self.all:
                response, call = node.client.entities.Ask.with_call(
                    entities_pb2.AskRequest(address=address, message="add"),
                    CALL_SECONDS,
                    [("idempotency-key", address)],
                )
                self.assertEqual(
                    (response.answer, "lockstep-repeated" in trailers(call)), ('{"count":1}', node is not self.all[0])
                )
                with self.assertRaises(grpc.RpcError) as caught:
                    node.client.entities.Read(entities_pb2.AskRequest(address=address, message="times"), CALL_SECONDS)
                self.assertEqual(refusal(caught.exception), entities_pb2.Error(code=7, message="no factor"))

    def test_ordered_lists_are_merged(self):  # SV18
        keys = [f"{key}/{number}" for number in range(3) for key in "dacb"]
        for high, key in enumerate(keys):
            self.all[high % 4].client.ask(f"crate/{key}", "set", json.dumps({"high": high}))
        for node, (by, expected) in itertools.product(self.all, {"high": keys, "key": sorted(keys)}.items()):
            request, found = entities_pb2.ListRequest(type="crate", by=by, count=5), []
            while not found or request.page:
                page = node.client.entities.List(request, CALL_SECONDS)
                found += [entity.address.removeprefix("crate/") for entity in page.entities]
                request.page = page.next
            self.assertEqual(found, expected)
            page = self.answer(node, "GET", f"/v1/entities/crate?by={by}&reverse=true&count=7")
            rest = self.answer(node, "GET", f"/v1/entities/crate?by={by}&reverse=true&page={page['next']}")
            self.assertEqual([entity["key"] for entity in page["entities"] + rest["entities"]], expected[::-1])

    def test_watches_of_a_type_are_merged_and_go_on_at_any_other_node(self):  # SV18
        def watch(node, bookmark=""):
            stream = node.client.entities.Watch(
                entities_pb2.WatchEntitiesRequest(address="pallet", bookmark=bookmark), settings.timeout(60)
            )
            self.addCleanup(stream.cancel)
            return stream

        bookmarks = [next(watch(self.all[0])).bookmark, next(self.events(self.all[3], "/v1/events/pallet"))["id"]]
        for number, node in enumerate(self.all):
            addresses = [f"pallet/{key}/{number}" for key in "abcd"]
            for address in addresses:
                node.client.ask(address, "pallet", '{"numbers":[1]}')
            responses = list(itertools.islice((r for r in watch(node, bookmarks[0]) if r.HasField("entity")), 4))
            events = list(
                itertools.islice((e for e in self.events(node, "/v1/events/pallet", bookmarks[1]) if "data" in e), 4)
            )
            self.assertCountEqual([response.entity.address for response in responses], addresses)
            self.assertCountEqual([f"pallet/{change['key']}" for change in changes(events)], addresses)
            bookmarks = [events[-1]["id"], responses[-1].bookmark]

    def test_take_finds_and_awaits_the_jobs_of_all_shards(self):  # SV18
        for number, (node, address) in enumerate(itertools.product(self.all[1:3], ("box/a/job", "box/b/job"))):
            queue = f"q{number}"
            request = jobs_pb2.TakeRequest(queue=queue, lease_ms=600_000)
            self.assertEqual(list(node.client.jobs.Take(request, CALL_SECONDS, [("lockstep-wait", "no")]).jobs), [])
            taking = node.client.jobs.Take.future(request, settings.timeout(60))
            for _ in range(2):
                self.all[0].client.ask(address, "order", json.dumps({"queue": queue}))
            (first,) = taking.result().jobs
            (second,) = self.answer(node, "POST", f"/v1/jobs/{queue}/take")["jobs"]
            self.assertEqual((first.origin, second["origin"]), (address, address))
            node.client.jobs.Renew(jobs_pb2.RenewRequest(id=first.id, attempt=first.attempt), CALL_SECONDS)
            node.client.jobs.Finish(jobs_pb2.FinishRequest(id=first.id), CALL_SECONDS)
            self.answer(node, "POST", f"/v1/jobs/{queue}/{second['id']}/finish")
            self.assertEqual(self.shards.objects("jobs", queue), [])

    def test_requests_follow_their_pending_replies(self):  # SV18
        with futures.ThreadPoolExecutor() as pool:
            answers = [
                pool.submit(self.answer, node, "POST", "/v1/entities/box/moving/hold", "{}", {"Idempotency-Key": "k"})
                for node in self.all
            ]
            self.wait(lambda: self.shards.objects("list", "box", "--phase", "held"))
            self.shards.move("box/moving", 2)
            self.shards.lockstep("ask", "box/moving", "release")
        self.assertEqual([answer.result()["answer"] for answer in answers], [{"count": 1}] * 4)

    def test_a_retry_gets_the_reply_that_was_given_before_its_bucket_moved(self):
        request = entities_pb2.AskRequest(address="box/replied", message="hold")
        key = [("idempotency-key", "replied")]
        first = self.all[0].client.entities.Ask.future(request, settings.timeout(60), key)
        self.wait(lambda: self.shards.objects("list", "box", "--phase", "held"))
        self.shards.lockstep("ask", request.address, "release")
        reply = first.result()
        self.shards.move(request.address, 2)

        def retry(node):
            attempt_seconds = 5  # a node polls after 10 s, which would hide a missed event
            attempt = node.client.entities.Ask.future(request, attempt_seconds, key)
            return attempt.code() != grpc.StatusCode.DEADLINE_EXCEEDED and attempt.result()

        for node in self.all:
            self.assertEqual(self.wait(lambda: retry(node)), reply)


class Outages(ShardsCase):
    """Shard 2 has the partition key `b`."""

    def start_shards(self, first, second):
        """With so many nodes."""
        self.shards = Shards(self, nodes=first, machine=build(BOXES, f"{self.directory}/boxes.so"), sections=STEADY)
        self.shards.add(self.shards.start_cluster("s2", nodes=second))
        self.shards.move("box/b", 2)

    def test_a_lost_follower_costs_no_request_and_a_node_without_a_leader_still_routes(self):  # SV18
        self.start_shards(3, 1)
        leader, other = self.shards[1].settled(), self.shards[2]["n1"]
        lost, survivor = self.shards[1].followers(leader)
        lost.kill()
        for count in range(1, 7):
            self.assertEqual(self.answer(other, "POST", "/v1/entities/box/a/add")["answer"], {"count": count})

        self.wait(lambda: survivor.metrics().get("shard_buckets") == 1023)
        leader.kill()
        self.answer(survivor, "POST", "/v1/entities/box/b/order", '{"queue":"q"}')
        self.assertEqual(self.shards.objects("show", "box/b")[0]["address"], "box/b")
        jobs = again(lambda: survivor.client.jobs.Take(jobs_pb2.TakeRequest(queue="q"), settings.timeout(60)).jobs)
        self.assertEqual([job.origin for job in jobs], ["box/b"])

    @full_length_only
    def test_a_watch_of_a_type_outlasts_new_shards_and_a_client_that_does_not_read(self):  # SV18
        self.shards = Shards(self, nodes=1, machine=build(BOXES, f"{self.directory}/boxes.so"))
        node = self.shards[1]["n1"]
        client = self.enterContext(
            Client(node.client_endpoint, [("grpc.http2.bdp_probe", 0)])
        )  # its window stays small
        stream = client.entities.Watch(entities_pb2.WatchEntitiesRequest(address="box"), settings.timeout(120))
        next(stream)
        entities = (response.entity for response in stream if response.HasField("entity"))
        pool = self.enterContext(concurrent.futures.ThreadPoolExecutor(1))
        for key, adds in ("a", 1), ("b", 15_000), ("c", 1):
            if key != "a":
                self.shards.move(f"box/{key}", self.shards.add())

            # A node disconnects a client that has not read for 30 s, and a busy host needs longer for these commands.
            proposing = pool.submit(self.shards.lockstep, "propose", "-", stdin=f"box/{key} add\n".encode() * adds)
            concurrent.futures.wait([proposing], timeout=15)
            self.assertEqual(
                [(entity.address, json.loads(entity.record)["count"]) for entity in itertools.islice(entities, adds)],
                [(f"box/{key}", count + 1) for count in range(adds)],
            )
            proposing.result()

    def test_a_watch_gets_the_changes_of_a_removed_shard_or_a_gap(self):  # SH15
        self.shards = Shards(self, nodes=1, machine=build(BOXES, f"{self.directory}/boxes.so"))

        def watch(bookmark=""):
            request = entities_pb2.WatchEntitiesRequest(address="box", bookmark=bookmark)
            return self.shards[1]["n1"].client.entities.Watch(request, settings.timeout(60))

        def next_count(stream):
            return next(
                json.loads(response.entity.record)["count"] for response in stream if response.HasField("entity")
            )

        before_add = next(watch()).bookmark
        self.shards.move("box/a", self.shards.add())
        before_change = next(watch()).bookmark
        self.shards.lockstep("ask", "box/a", "add")
        self.shards.lockstep("shard", "remove", 2)
        readers = [watch(before_add), watch(before_change)]
        self.assertEqual([next_count(stream) for stream in readers], [1, 1])

        self.shards[2].stop()
        for stream in watch(before_add), watch(before_change):
            with self.assertRaises(grpc.RpcError) as failure:
                next_count(stream)
            self.assertEqual(failure.exception.code(), grpc.StatusCode.OUT_OF_RANGE)

        readers.append(watch(next(watch()).bookmark))
        for _ in range(2):  # a false gap would come between these bookmarks
            next(readers[-1])
        self.shards.lockstep("ask", "box/a", "add")
        self.assertEqual([next_count(stream) for stream in readers], [2, 2, 2])

    def test_a_node_stops_in_order_while_calls_wait_at_another_shard(self):  # SV17, SV18
        self.start_shards(1, 1)
        node, seconds = self.shards[1]["n1"], settings.timeout(60)
        watches = [
            node.client.entities.Watch(entities_pb2.WatchEntitiesRequest(address=address), seconds)
            for address in ("box", "box/b")
        ]
        taking = node.client.jobs.Take.future(jobs_pb2.TakeRequest(queue="q"), seconds)
        for watch in watches:
            next(watch)
        asking = node.client.entities.Ask.future(entities_pb2.AskRequest(address="box/b", message="hold"), seconds)
        for watch in watches:
            next(response for response in watch if response.entity.phase == "held")
        self.assertEqual(node.terminate(), 0)
        self.assertEqual([call.code() for call in (*watches, taking, asking)], [grpc.StatusCode.UNAVAILABLE] * 4)
        self.assertEqual(fate(asking), UNKNOWN)

    def test_the_other_shards_learn_the_new_members_of_a_shard(self):
        self.start_shards(1, 1)
        first, cluster = self.shards[1]["n1"], self.shards[2]
        self.answer(first, "POST", "/v1/entities/box/b/add")
        old, new = cluster["n1"], cluster.newcomer("n2")
        cluster.nodes.append(new)
        new.start(bootstrap=False)
        cluster.change("add", "n2", "--client", new.client_endpoint, "--peer", new.peer_endpoint)
        cluster.hand_over(new)
        cluster.change("remove", "n1")
        cluster.nodes.remove(old)
        old.close()
        self.wait(
            lambda: (
                first.client.shards.GetMap(entities_pb2.Empty(), CALL_SECONDS).shards[1].endpoints
                == new.client_endpoint
            )
        )
        self.assertEqual(self.answer(first, "POST", "/v1/entities/box/b/add")["answer"], {"count": 2})
        self.assertEqual(self.shards.objects("show", "box/b")[0]["fields"]["count"], 2)


class Backups(ShardsCase):
    def lockstep_alone(self, *words, code=0):
        result, out, errors = process.run([settings.PROGRAM, *words], settings.timeout(120))
        self.assertEqual(result, code, out + errors)
        return out + errors

    def restore(self, folder, numbers, *flags):
        nodes = [self.shards[number]["n1"] for number in numbers]
        for node in nodes:
            node.close()
            shutil.rmtree(node.data)
        self.lockstep_alone(
            "backup",
            "restore",
            folder,
            "--config",
            ",".join(str(node.config) for node in nodes),
            "--node",
            "n1",
            *flags,
        )
        for node in nodes:
            node.start(bootstrap=False)
        for number in numbers:
            self.shards[number].settled()

    def points(self, folder):
        out = process.run([settings.PROGRAM, "backup", "verify", "--list", folder, "-o", "json"], settings.timeout(60))[
            1
        ]
        return {
            name: int(json.loads(out or "{}").get(name, 0))
            for name in ("restore_points", "first_point_ns", "last_point_ns")
        }

    def test_a_bank_has_all_its_money_at_each_restore_point(self):  # SH10, BK8
        self.shards = Shards(self, nodes=1, machine=build(BANK, f"{self.directory}/bank.so"))
        folder, chance, stops = f"{self.directory}/backup", random.Random(settings.SEED), threading.Event()
        follow = self.background(
            [settings.PROGRAM, "backup", "follow", folder, "--from", self.shards[1].endpoints()[0], "--every", "50ms"]
        )
        for _ in range(2):
            self.shards.add()
        for key in range(ACCOUNTS):
            self.shards.move(f"account/{key}", 1 + key % 3)
        self.wait(lambda: self.points(folder)["restore_points"], 60)

        def pay():
            while not stops.is_set():
                lines = (
                    f'account/{random.randrange(ACCOUNTS)} pay {{"to":{random.randrange(ACCOUNTS)},"cents":{cents}}}\n'
                    for cents in range(200)
                )
                self.shards.run("propose", "-", stdin="".join(lines).encode())

        with futures.ThreadPoolExecutor() as pool:
            payer, began_ns = pool.submit(pay), time.time_ns()
            try:
                for _ in range(RESTORES):
                    self.shards.lockstep(
                        "shard", "move", bucket_of(f"account/{chance.randrange(ACCOUNTS)}"), chance.randint(1, 3)
                    )
                    node = self.shards[chance.randint(1, 3)]["n1"]
                    node.kill()
                    node.start()
                    count = self.points(folder)["restore_points"]
                    self.wait(lambda: self.points(folder)["restore_points"] > count + 3, 60)
            finally:
                stops.set()
            payer.result()
        self.wait(
            lambda: self.points(folder) == (time.sleep(1) or self.points(folder)), 60
        )  # an idle application gets no points
        follow.terminate()
        self.assertEqual(follow.wait(settings.timeout(60)), 0)

        def balances():
            return [account["fields"]["cents"] for account in self.shards.objects("list", "account")]

        points = self.points(folder)
        for until_ns in (
            chance.randint(max(began_ns, points["first_point_ns"]), points["last_point_ns"]) for _ in range(RESTORES)
        ):
            self.restore(
                folder,
                (1, 2, 3),
                "--until",
                datetime.datetime.fromtimestamp(until_ns / 1e9 + 0.001, datetime.timezone.utc).isoformat(),
            )
            self.assertEqual(
                self.shards.lockstep("shard", "rejoin"), "the shards are consistent, and all of them serve\n"
            )
            self.wait(lambda: not any(row["outbox"] for row in self.shards.objects("shard", "list")), 60)
            say(f"{until_ns}: {balances()}")
            self.assertEqual(sum(balances()), 0)

    @full_length_only
    def test_one_restored_shard_shows_its_loss_and_a_shard_that_the_backup_lacks_fences_itself(self):  # SH9, SH17
        self.shards = Shards(self, nodes=1, machine=build(BANK, f"{self.directory}/bank.so"))
        folder = f"{self.directory}/backup"
        self.shards.add()
        self.shards.move("account/2", 2)

        def pay(total):
            self.shards.lockstep("ask", "account/1", "pay", "to=2", "cents=1")
            self.wait(
                lambda: (
                    [account["fields"]["cents"] for account in self.shards.objects("list", "account")]
                    in ([-total, total], [total, -total])
                ),
                60,
            )

        pay(1)
        self.lockstep_alone("backup", "create", "--from", self.shards[2].endpoints()[0], "--to", folder + "/")
        self.assertEqual(self.lockstep_alone("backup", "verify", "--restore", folder).count("applied "), 2)
        self.assertIn("needs these 2 shards", self.lockstep_alone("backup", "restore", folder, code=2))
        pay(2)
        self.shards.add()
        self.shards.move("account/3", 3)

        self.restore(folder, [2], "--shard", 2, "--alone")
        code, out, errors = self.shards.run("shard", "rejoin")
        self.assertEqual(code, 5, errors)
        self.assertIn("shard 2 has lost 1 message", out)
        self.shards.lockstep("ask", "account/1", "pay", "to=3", "cents=7")
        self.wait(lambda: "cents=7" in self.shards.run("show", "account/3")[1], 60)

        self.shards[3]["n1"].kill()
        self.restore(folder, (1, 2))
        self.assertEqual(self.shards.lockstep("shard", "rejoin"), "the shards are consistent, and all of them serve\n")
        pay(2)
        self.shards[3]["n1"].start()
        self.wait(lambda: "shard_fenced" in self.shards.run("status", shard=3)[1], 60)

    def test_a_restored_copy_passes_nothing_on_to_the_original_shards(self):  # SH14
        self.shards = Shards(self, nodes=1, machine=build(BOXES, f"{self.directory}/boxes.so"))
        self.shards.add()
        self.shards.move("box/b", 2)
        for address in "box/a", "box/b":
            self.shards.lockstep("ask", address, "order", "queue=q")
        self.assertEqual([job["address"] for job in self.shards.objects("jobs", "q", "--shard", 2)], ["box/b"])
        self.lockstep_alone(
            "backup", "create", "--alone", "--from", self.shards[1].endpoints()[0], "--to", f"{self.directory}/1.backup"
        )
        before = self.shards.objects("list", "box"), self.shards.objects("jobs", "q")

        # A cloned volume is not fenced, and its map names the original shards as well.
        clone = self.cluster(directory=pathlib.Path(self.directory, "clone"), name="s1", **self.shards.options)
        self.shards[1]["n1"].pause()
        shutil.copytree(self.shards[1]["n1"].data, clone["n1"].data)
        self.shards[1]["n1"].resume()
        self.shards.clusters["clone"] = clone.start()
        self.wait(lambda: "lists no other shards" in self.shards.run("status", shard="clone")[1])
        self.assertIn("cannot list the other shards", self.shards.run("jobs", "q", "--shard", 2, shard="clone")[2])

        cluster = self.cluster(directory=pathlib.Path(self.directory, "copy"), name="s1", **self.shards.options)
        self.lockstep_alone(
            "backup", "restore", f"{self.directory}/1.backup", "--config", cluster.config, "--node", "n1"
        )
        copy = cluster.start().ready()
        self.shards.clusters["copy"] = cluster
        worker = self.start_at("copy", "work", "q", "--exec", "echo add", stderr=subprocess.STDOUT)
        for words in (
            ["ask", "box/a", "add"],
            ["ask", "box/b", "add"],
            ["shard", "add", self.shards.start_cluster("s3").endpoints()[0]],
            ["shard", "list"],
        ):
            self.assertIn("shard rejoin", self.shards.run(*words, shard="copy")[2])
        for target in "entities/box/a/add", "entities/box/b/add", "jobs/q/take":
            self.wait(lambda: b"shard rejoin" in self.request(copy.client_endpoint, "POST", f"/v1/{target}").read())
        self.assertIn("shard rejoin", worker.stdout.readline())
        self.assertEqual((self.shards.objects("list", "box"), self.shards.objects("jobs", "q")), before)


class Go(ShardsCase):
    """extensions/entities/examples/go. Only the full length has the compiler."""

    def build_program(self):
        lines = (settings.SOURCE / "extensions/entities/examples/go/README.md").read_text().split("```")[1]
        cache = settings.BUILD / "tests/system/go-cache"
        subprocess.run(
            ["sh", "-ec", lines],
            cwd=settings.SOURCE,
            env={"PATH": "/usr/bin:/bin", "HOME": self.directory, "GOCACHE": cache},
            check=True,
        )
        return f"{self.directory}/buy"

    def describe_unfinished(self, seats, lines):
        """What the program still waits for, and what the shards have queued."""
        unbought = sorted(set(seats) - {seat for seat, _ in lines["bought"]})
        changes = itertools.product((f"ticket/{seat}" for seat in seats), ("free", "held", "sold"))
        report = [
            f"unbought seats: {unbought}",
            f"unseen events: {sorted(set(changes) - set(lines['changed']))}",
            f"listed tickets: {len(lines['listed'])} of {len(seats)}",
        ]

        shows = [f"show {kind}/{seat}" for seat in unbought for kind in ("cart", "ticket")]
        for command in *shows, "jobs payments", "dead-letters", "shard list":
            _, out, errors = self.shards.run(*command.split(), "--timeout", "5s")
            report.append(f"$ lockstep {command}\n{out}{errors}")
        return "\n".join(report)

    @full_length_only
    def test_generated_stubs_and_one_address_buy_each_seat_once_while_leaders_die_and_buckets_move(self):  # SV18
        self.shards = Shards(self, machine=build(TICKETS, f"{self.directory}/tickets.so"))
        self.shards.add()
        program = self.background([self.build_program(), self.shards[1].endpoints()[0]])
        seats, lines, ends = [], collections.defaultdict(list), threading.Event()

        def want_seat():
            seats.append(f"s{len(seats)}")
            print(seats[-1], file=program.stdin, flush=True)

        def buy():
            for _ in range(VISITORS):
                want_seat()
            for verb, *words in map(str.split, program.stdout):
                lines[verb].append(tuple(words))
                if verb == "bought":
                    program.stdin.close() if ends.is_set() else want_seat()

        threading.Thread(target=buy, daemon=True).start()

        def unfinished():
            return self.describe_unfinished(seats, lines)

        def has_exited():
            return program.poll() is not None

        def buy_some():
            count = len(lines["bought"]) + 2 * VISITORS
            until(lambda: len(lines["bought"]) > count or has_exited(), settings.timeout(120), unfinished)
            if has_exited():
                self.fail(f"early exit with code {program.returncode}: {unfinished()}")

        for words in ["rebalance"], ["remove", "2"]:
            buy_some()
            moves = self.start_at(1, "shard", *words)
            for number in 1, 2, 1, 2:
                leader = self.shards[number].ready()
                leader.kill()
                leader.start()
                buy_some()
            self.assertEqual(moves.wait(settings.timeout(300)), 0)
        ends.set()
        until(has_exited, settings.timeout(120), unfinished)
        self.assertEqual(program.returncode, 0, unfinished())
        self.wait(lambda: len(lines["listed"]) >= len(seats))

        tickets = sorted(f"ticket/{seat}" for seat in seats)
        self.assertEqual(lines["listed"], [(ticket, "sold") for ticket in tickets])
        self.assertCountEqual(lines["bought"], [(seat, '{"payment":1}') for seat in seats])
        self.assertCountEqual(lines["changed"], itertools.product(tickets, ("free", "held", "sold")))
        self.assertCountEqual(
            [cart for cart, _ in set(lines["charged"])],
            [f"cart/{seat}" for seat in seats],
            "one job for each payment",
        )
        self.assertCountEqual([job["address"] for job in self.shards.objects("jobs", "printing")], tickets)
        self.assertEqual(self.shards.objects("dead-letters"), [])
        say(f"{len(seats)} tickets sold")


if __name__ == "__main__":
    main()
