# SPDX-License-Identifier: Apache-2.0
"""Shards with real processes: the ticket shop under kill -9, the program's commands, HTTP, and backups. tests/model/shards has the rules.
How long commands wait is measured and printed, not asserted."""
import collections
import contextlib
import http.client
import itertools
import json
import os
import pathlib
import shutil
import signal
import subprocess
import threading
import time
import urllib.parse
from concurrent import futures

import grpc

from harness import clients, process, settings
from harness.case import main, say
from harness.shards import Shards, relays_of
from harness.waiting import until
from test_entities import pumps
from test_machine import MachineCase, build

SEATS, CYCLES = settings.by_length((20000, 1), (20000, 1), (400000, 10))
VISITORS = 8
# The payment's number is the seat's price, which no other seat has.
PAY = 'echo "$JOB_ID $JOB_ENTITY $FIELD_cents" >>payments; echo charged payment=$FIELD_cents'


class ShardsCase(MachineCase):
    def start_at(self, shard, *words, **options):
        endpoints = ",".join(self.shards[shard].endpoints())
        return self.background([settings.PROGRAM, *words, "--to", endpoints, "--timeout", f"{settings.timeout(120)}s"], **options)

    def request(self, endpoint, method, target, body=None, headers=None):
        connection = self.enterContext(contextlib.closing(http.client.HTTPConnection(endpoint, timeout=settings.timeout(60))))
        connection.request(method, target, body, headers or {})
        return connection.getresponse()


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
            self.assertEqual(client.ask(address=cart, message="pay", fields={"card": "4242"})["answer"], {"payment": seat})
            self.bought.append((seat, cart))

    def kill_something(self):
        cluster = self.shards[self.random.choice(list(self.shards.clusters))]
        leader = cluster.ready()  # otherwise all three nodes may be replaying their logs, for as long as the kills go on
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
        say(f"shard {' '.join(words)}: {told.splitlines()[-1]}; with kills, a reservation took at most {max(self.waits):.2f} s")

    def sell_some(self):
        count = len(self.bought) + 10
        until(lambda: len(self.bought) > count or any(visit.done() for visit in self.visits), settings.timeout(120), "more sales")
        for visit in filter(futures.Future.done, self.visits):
            self.fail(f"a visitor has ended: {visit.result()}")

    def check_books(self):
        def sold():
            return {int(ticket["address"].split("/")[1]): "cart/" + ticket["fields"]["visitor"]
                    for ticket in self.shards.objects("list", "ticket", "--phase", "sold")}
        until(lambda: len(sold()) >= len(self.bought), settings.timeout(60), "each bought ticket is sold")
        self.assertCountEqual(sold().items(), self.bought)
        jobs = {tuple(line.split()) for line in pathlib.Path(self.directory, "payments").read_text().splitlines()}
        self.assertCountEqual([(int(cents), cart) for _, cart, cents in jobs], self.bought, "one job for each payment")
        self.assertCountEqual([job["address"] for job in self.shards.objects("jobs", "printing")], [f"ticket/{seat}" for seat, _ in self.bought])
        self.assertEqual(len(self.shards.objects("list", "ticket", "--phase", "free")), SEATS - len(self.bought))
        self.assertEqual(self.shards.objects("dead-letters"), [])

    def test_the_shop_grows_to_four_shards_and_shrinks_to_two_while_nodes_and_relays_are_killed(self):
        self.shards = Shards(self, machine=build(settings.SOURCE / "examples/tickets/tickets.c", f"{self.directory}/tickets.so"),
                             sections={"storage": {"snapshot_work": "5s"}})  # the default; else each restart replays all cycles
        self.shards.lockstep("propose", "-", stdin="".join(f'ticket/{seat} stock {{"cents":{seat},"hold_seconds":3600}}\n'
                                                           for seat in range(1, SEATS + 1)).encode())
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


class Commands(ShardsCase):
    """Two shards of one node. Shard 2 has the partition key `b`."""

    def setUp(self):
        super().setUp()
        self.shards = Shards(self, nodes=1, machine=pumps(self.directory, 1))
        self.shards.add()
        self.shards.move("pump/b", 2)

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
        self.assertEqual(len(dead_letters), 2)
        for dead_letter in dead_letters:
            self.shards.lockstep("dead-letters", "--drop", dead_letter["dead_letter"])
        self.assertEqual(self.shards.objects("dead-letters"), [])

    def test_a_stream_keeps_the_order_of_each_partition_key_while_its_bucket_moves(self):  # C10
        stream, counts, ends = self.start_at(1, "propose", "-"), itertools.count(), threading.Event()

        def write():
            with stream.stdin:
                while not ends.wait(0.002):
                    stream.stdin.write("".join(f'pump/{"abc"[n % 3]} service {{"parts":[{n}]}}\n' for n in itertools.islice(counts, 6)))
                    stream.stdin.flush()
        with futures.ThreadPoolExecutor() as pool, contextlib.ExitStack() as stack:
            stack.callback(ends.set)
            pool.submit(write), pool.submit(stream.stdout.read)
            for key, shard in [("a", 2), ("b", 1), ("a", 1), ("c", 2), ("b", 2), ("a", 2)]:
                self.shards.move(f"pump/{key}", shard)
        self.assertEqual(stream.wait(settings.timeout(120)), 0)
        count = next(counts)
        for first, key in enumerate("abc"):
            jobs = sorted(self.shards.objects("jobs", key), key=lambda job: int(job["job"].split("-")[0]))  # as they were made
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
            commands = self.shards.objects("tail", "--from", before.applied_position + 1, "--cluster-id", f"{after.cluster_id:016x}",
                                           "--count", after.applied_position - before.applied_position, shard=2)
            self.assertIn(2**64 - 2**33 + epoch, {int(command.get("entity", 0)) for command in commands})  # relays write there, too
            self.shards.move("pump/b", 1)
            self.shards.move("pump/b", 2)

    def test_a_stream_leaves_no_hole_in_the_commands_of_a_key_whose_shard_is_frozen(self):  # C10
        first, *others = (f'pump/b service {{"parts":[{n}]}}\n' for n in range(1500))  # more than a session's window
        stream = self.background([settings.PROGRAM, "propose", "-", "--timeout", f"{settings.timeout(2)}s", "--to", self.shards[1].endpoints()[0]],
                                 stderr=subprocess.DEVNULL)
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

    def test_http_clients_are_redirected_and_an_event_stream_ends_when_its_entity_leaves(self):  # HE4
        first, second = (self.shards[number].endpoints()[0] for number in (1, 2))
        target = "/v1/entities/pump/b%2F" + urllib.parse.quote("ä" * 40) + "/set"
        answer = self.request(first, "POST", target, '{"level":3}')
        self.assertEqual((answer.status, answer.getheader("Location")), (307, f"http://{second}{target}"))
        self.assertEqual(self.request(second, "POST", target, '{"level":3}').status, 200)
        self.assertEqual(self.request(second, "POST", "/v1/entities/pump/b/set", '{"level":4}').status, 200)
        events = self.request(second, "GET", "/v1/events/pump/b")
        self.shards.move("pump/b", 1)
        self.assertIn(b'"level":4', events.read())
        self.assertEqual(self.request(second, "GET", "/v1/events/pump/b").getheader("Location"), f"http://{first}/v1/events/pump/b")

    def test_an_event_stream_that_has_missed_a_stay_at_another_shard_begins_with_the_state(self):  # HE4
        def first_event(**headers):
            events = self.request(self.shards[2].endpoints()[0], "GET", "/v1/events/pump/b", headers=headers)
            return dict(line.decode().strip().split(": ", 1) for line in itertools.takewhile(bytes.strip, events))
        self.shards.lockstep("ask", "pump/b", "set", "level=1")
        bookmark = first_event()["id"]
        self.shards.move("pump/b", 1)
        self.shards.lockstep("ask", "pump/b", "set", "level=2")
        self.shards.move("pump/b", 2)
        self.assertIn('"level":2', first_event(**{"Last-Event-ID": bookmark})["data"])

    def test_a_new_client_reads_after_the_index_of_another_shard(self):  # C9
        written = self.shards.objects("propose", "pump/b set {}")[0]
        self.assertIn("pump/b", self.shards.lockstep("query", ".show pump/b", "--min-index", written["index"], "--cluster-id", written["cluster_id"]))

    def test_an_empty_cluster_at_the_address_of_a_shard_gets_no_command(self):  # SH2
        node = self.shards[2]["n1"]
        node.close()
        shutil.rmtree(node.data)
        self.shards[2].start().settled()
        self.assertIn("this cluster is no shard", self.shards.run("ask", "pump/b", "set")[2])
        self.assertEqual(self.shards.objects("list", "pump", shard=2), [])

    def test_a_shard_command_goes_on_when_two_nodes_are_lost_during_its_query(self):
        node, losses = self.enterContext(grpc.insecure_channel(self.shards[1].endpoints()[0])), iter(range(2))

        def query(request, context):
            if next(losses, None) is not None:
                context.abort(grpc.StatusCode.ABORTED, "the leader was lost")
            return node.unary_unary("/lockstep.v1.Lockstep/Query")(request)
        server = grpc.server(futures.ThreadPoolExecutor(), [grpc.method_handlers_generic_handler(
            "lockstep.v1.Lockstep", {"Query": grpc.unary_unary_rpc_method_handler(query)})])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.addCleanup(server.stop, 0)
        code, _, errors = process.run([settings.PROGRAM, "shard", "pause", "--to", f"127.0.0.1:{port}"], settings.timeout(60))
        self.assertEqual(code, 0, errors)

    def test_a_cluster_that_does_not_fit_is_not_added(self):
        for name, options, why in [("other", {"machine": pumps(self.directory, 2)}, "start it with the same machine"),
                                   ("small", {"sections": {"limits": {"command": "128KiB"}}}, "limits.command below 256KiB")]:
            code, _, errors = self.shards.run("shard", "add", self.shards.start_cluster(name, **options).endpoints()[0])
            self.assertEqual(code, 5, errors)
            self.assertIn(why, errors)
        closed = self.shards.start_cluster("closed", nodes=1).leader()
        closed.kill()
        closed.environment = {"LOCKSTEP_ALLOW_SHARDS": "false"}
        closed.start()
        closed.status_now()
        self.assertIn("write allow_shards = true", self.shards.run("shard", "add", closed.client_endpoint)[2])
        self.assertEqual(len(self.shards.objects("shard", "list")), 2)


class Replies(ShardsCase):
    def test_a_request_with_a_key_follows_its_pending_reply(self):  # HE4
        self.shards = Shards(self, nodes=1, machine=build(settings.SOURCE / "tests/system/clients/machine.c", f"{self.directory}/boxes.so"))
        self.shards.add()

        def ask(endpoint):
            while (answer := self.request(endpoint, "POST", "/v1/entities/box/a/hold", "{}", {"Idempotency-Key": "k"})).status == 307:
                endpoint = urllib.parse.urlsplit(answer.getheader("Location")).netloc
            return answer.status
        with futures.ThreadPoolExecutor() as pool:
            status = pool.submit(ask, self.shards[1].endpoints()[0])
            self.wait(lambda: self.shards.objects("list", "box", "--phase", "held"))
            self.shards.move("box/a", 2)
            self.shards.lockstep("ask", "box/a", "release")
        self.assertEqual(status.result(), 200)


class Backups(ShardsCase):
    def back_up(self, number):
        self.lockstep_alone("backup", "create", "--from", self.shards[number].endpoints()[0], "--to", f"{self.directory}/{number}.backup")

    def restore(self, number):
        node = self.shards[number]["n1"]
        node.close()
        shutil.rmtree(node.data)
        self.lockstep_alone("backup", "restore", f"{self.directory}/{number}.backup", "--config", node.config, "--node", "n1")
        node.start(bootstrap=False)
        self.shards[number].settled()

    def lockstep_alone(self, *words):
        code, out, errors = process.run([settings.PROGRAM, *words], settings.timeout(120))
        self.assertEqual(code, 0, out + errors)

    def test_backups_of_one_pause_fit_together_and_a_single_restored_shard_shows_what_it_has_lost(self):  # SH9, SH10
        self.shards = Shards(self, nodes=1, machine=build(settings.SOURCE / "tests/bench/meters.c", f"{self.directory}/meters.so"))
        self.shards.add()
        self.shards.move("meter/2", 2)

        def send():
            self.shards.lockstep("ask", "meter/1", "pass", "to=2")

        def await_sum(total):
            self.wait(lambda: [meter["fields"]["sum"] for meter in self.shards.objects("list", "meter")] == [total] * 2, 60)

        send()
        await_sum(1)
        self.shards.lockstep("shard", "pause")
        self.back_up(2)
        send()
        self.back_up(1)
        self.shards.lockstep("shard", "resume")
        send()
        await_sum(3)

        self.restore(2)
        self.assertIn("shard rejoin", self.shards.run("show", "meter/2")[2])
        code, out, errors = self.shards.run("shard", "rejoin")
        self.assertEqual(code, 5, errors)
        self.assertIn("shard 2 has lost 2 messages", out)

        self.restore(1)
        self.assertEqual(self.shards.lockstep("shard", "rejoin"), "the shards fit together, and all of them serve\n")
        await_sum(2)


if __name__ == "__main__":
    main()
