# SPDX-License-Identifier: Apache-2.0
"""The client packages with several shards, of one node each. The core's test_clients.py has the cases that need a node
which misbehaves."""

import itertools
import pathlib
import shutil
import tempfile
import threading
import types
from concurrent import futures

from harness import settings
from harness.api import again, jobs_pb2
from harness.case import full_length_only, main
from harness.clients import SECONDS, Failure, behaviour
from harness.cluster import Cluster
from harness.shards import Shards, bucket_of
from test_clients import ClientsCase, results
from test_machine import build

keys = iter(
    {bucket_of(f"box/k{number}"): f"k{number}" for number in range(1000)}.values()
)  # each has a bucket of its own


class ShardsCase(ClientsCase):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        cls.folder = pathlib.Path(tempfile.mkdtemp(prefix=f"{cls.__name__}-", dir=settings.TEMPORARY))
        cls.addClassCleanup(shutil.rmtree, cls.folder, ignore_errors=True)
        cls.options = {
            "nodes": 1,
            "machine": build(settings.SOURCE / "extensions/entities/tests/system/boxes.c", cls.folder / "boxes.so"),
        }

    def place(self, shard, kind="box"):
        """A new address at this shard."""
        address = f"{kind}/{next(keys)}"
        if shard != 1:
            self.shards.move(address, shard)
        return address

    def another(self, client, *shards):
        """A client of the same package that knows only these shards."""
        other = client.driver.open(endpoint for shard in shards for endpoint in self.shards[shard].endpoints())
        self.addCleanup(other.close)
        return other

    def add(self, client, address, **options):
        return client.ask(address=address, message="add", **options)["answer"]["count"]

    def changes(self, watch, addresses, count):
        """The next changes of these entities. Those of other clients are left out."""
        own = (entity for entity in iter(watch.next, None) if entity["address"] in addresses)
        return [(entity["address"], entity["record"]["count"]) for entity in itertools.islice(own, count)]

    def next_after(self, watch, field, known):
        """The next phase or count in a watch of one entity, other than the known one, which comes again after a move
        (SV19)."""
        return next(
            value for entity in iter(watch.next, None) if (value := {**entity, **entity["record"]}[field]) != known
        )

    def work(self, client, queue, **options):
        worker = client.open_worker(queue, **options)
        self.addCleanup(lambda: (worker.stop(grace=0), worker.ended.result(SECONDS)))
        return worker


class ThreeShards(ShardsCase):
    """The tests share the shards. Each test begins with clients that know only shard 1."""

    @classmethod
    def setUpClass(cls):
        def cluster(**options):
            cls.addClassCleanup((made := Cluster(**options)).close)
            return made

        super().setUpClass()
        cls.shards = Shards(types.SimpleNamespace(directory=cls.folder, cluster=cluster), **cls.options)
        cls.shards.add()
        cls.shards.add()

    def setUp(self):
        super().setUp()
        for cluster in self.shards.clusters.values():
            cluster.start().ready()
        self.connect(self.shards[1].endpoints())

    @behaviour
    def test_each_shard_leads_to_each_entity(self, client):
        addresses = [f"{self.place(shard)}/ü 1" for shard in (1, 2, 3)]
        for count in (1, 2, 3):
            asking, reading, showing = (self.another(client, count) for _ in range(3))
            for address in addresses:
                self.assertEqual(self.add(asking, address), count)
                self.assertEqual(
                    reading.read(address=address, query="times", fields={"factor": 2})["answer"], {"count": 2 * count}
                )
                self.assertEqual(showing.show(address=address)["record"]["count"], count)

    @behaviour
    def test_no_command_is_lost_or_doubled_while_its_entity_moves(self, client):  # C9
        def add(has_key):
            while not is_stopped.is_set():
                options = {"idempotency_key": f"{address} {next(numbers)}"} if has_key else {}
                counts.append(count := self.add(client, address, **options))
                self.assertGreaterEqual(
                    client.read(address=address, query="times", fields={"factor": 1})["answer"]["count"], count
                )

        address, counts, numbers, is_stopped = self.place(1), [], itertools.count(), threading.Event()
        self.addCleanup(is_stopped.set)
        pool = futures.ThreadPoolExecutor(4)
        adders = [pool.submit(add, has_key) for has_key in (False, False, False, True)]
        for shard in (1, 2, 3, 1, 3):
            self.shards.move(address, shard)
            goal = len(counts) + 8
            self.wait(lambda: len(counts) >= goal or any(adder.done() for adder in adders))
        is_stopped.set()
        results(adders)
        self.assertEqual(sorted(counts), list(range(1, len(counts) + 1)))
        self.assertEqual(client.show(address=address)["record"]["count"], len(counts))

    @behaviour
    def test_a_command_waits_for_a_move_and_is_not_applied_if_its_time_ends_first(self, client):
        address = self.place(1)
        self.add(client, address)
        yield self.shards[2].nodes[0].kill
        self.shards.give(address, 0, 2)
        waiting = client.start("ask", address=address, message="add")
        with self.assertRaisesRegex(
            Failure, "^(Unavailable|OutcomeUnknown): "
        ) as caught:  # unknown only on a very slow host
            self.add(client, address, timeout=0.5)
        self.assertFalse(waiting.done())
        yield self.shards[2].start
        waiting.result(SECONDS)
        self.assertIn(self.add(client, address), (3,) if caught.exception.kind == "Unavailable" else (3, 4))

    @full_length_only
    @behaviour
    def test_a_pending_reply_follows_its_entity(self, client):
        for options in ({}, {"idempotency_key": client.own}):
            address = self.place(1)
            held = client.start("ask", address=address, message="hold", **options)
            self.wait(lambda: client.show(address=address))
            self.shards.move(address, 2)
            self.shards.move(address, 3)
            self.assertFalse(held.done())
            client.ask(address=address, message="release")
            self.assertEqual(held.result(SECONDS), {"phase": "open", "answer": {"count": 1}})

    @behaviour
    def test_an_idempotency_key_moves_with_its_entity(self, client):
        address = self.place(1)
        for shard in (1, 2, 1):
            self.shards.move(address, shard)
            for caller in (client, self.another(client, 3)):
                self.assertEqual(self.add(caller, address, idempotency_key=client.own), 1)
        self.assertEqual(self.add(client, address), 2)

    @behaviour
    def test_a_local_read_finds_an_entity_of_another_shard(self, client):
        self.add(client, address := self.place(2))
        for shard in (1, 2):
            self.assertEqual(
                self.another(client, shard).show(address=address, consistency="local")["record"]["count"], 1
            )

    @behaviour
    def test_a_watch_of_events_is_refused_because_it_would_cover_one_shard(self, client):
        with self.fails("Invalid", "has shards"):
            client.open_watch("watch_events", prefix="box/")

    @behaviour
    def test_a_worker_takes_the_jobs_of_all_shards_and_answers_where_each_job_is_now(self, client):  # BG2
        addresses = [self.place(shard) for shard in (1, 2, 3)]
        for address in addresses:
            client.ask(address=address, message="order", fields={"queue": client.own})
        worker = self.work(self.another(client, 2), client.own, concurrency=4)
        jobs = {job["address"]: job for job in (worker.next_job() for _ in addresses)}
        for address, shard in zip(addresses, (2, 3, 1)):
            self.shards.move(address, shard)
            worker.finish(job=jobs[address]["id"], answer=["add", {}])
            self.wait(lambda: client.show(address=address)["record"]["count"] == 1)
        for shard in (1, 2, 3):
            jobs = self.shards[shard].nodes[0].client.jobs
            self.assertEqual(
                again(lambda: jobs.GetQueue(jobs_pb2.QueueName(queue=client.own), timeout=SECONDS)).jobs, 0
            )

    @behaviour
    def test_a_list_has_the_entities_of_all_shards(self, client):
        def listed(**options):
            found = self.another(client, 2).list(page_size=4, **options)
            return [entity["record"]["high"] for entity in found if entity["record"]["high"] in values]

        first = 1000 * (1 + self.drivers.index(client.driver))
        values, homes = list(range(first, first + 18)), [self.place(shard).partition("/")[2] for shard in (3, 1, 2)]
        results(
            [
                client.start("ask", address=f"{kind}/{homes[value % 3]}/{value}", message="set", fields={"high": value})
                for kind in ("box", "crate")
                for value in values
            ]
        )
        self.assertCountEqual(listed(type="box"), values)
        self.assertCountEqual(listed(type=f"box/{homes[0]}/"), [value for value in values if value % 3 == 0])
        self.assertEqual(
            listed(type="crate", by="key"), sorted(values, key=lambda value: f"{homes[value % 3]}/{value}")
        )
        self.assertEqual(
            listed(type="crate", by="high", reverse=True, **{"from": values[2], "to": values[15]}), values[14:1:-1]
        )
        self.assertEqual(listed(type="crate", by="high", equal=values[7]), values[7:8])

    @behaviour
    def test_a_watch_follows_its_entity_and_so_does_its_bookmark(self, client):
        address = self.place(2)
        self.add(client, address)
        watch = client.open_watch("watch", target=address)
        self.assertEqual(watch.next()["record"]["count"], 1)
        for shard in (2, 3, 1, 2):
            self.shards.move(address, shard)
            count = self.add(client, address)
            resumed = self.another(client, 3).open_watch("watch", target=address, resume=watch.name)
            self.assertEqual([self.next_after(each, "count", count - 1) for each in (watch, resumed)], [count] * 2)

    @full_length_only
    @behaviour
    def test_a_watch_that_is_resumed_after_moves_gives_the_present_state_and_then_the_changes(self, client):  # SV19
        address = self.place(3)
        left = client.open_watch("watch", target=address)
        left.unwatch()
        for shard in (3, 3, 1, 1, 2, 2, 3):
            self.shards.move(address, shard)
            self.add(client, address)
        resumed = client.open_watch("watch", target=address, resume=left.name)
        for _ in range(2):
            self.add(client, address)
        self.assertEqual(self.changes(resumed, [address], 3), [(address, count) for count in (7, 8, 9)])

    @behaviour
    def test_a_watch_of_a_type_gives_each_change_at_each_shard_once(self, client):
        addresses = [self.place(shard) for shard in (1, 2, 3)]
        for address in addresses:
            self.add(client, address)  # before the watch
        watch = self.another(client, 2).open_watch("watch", target="box")
        for address in addresses * 3:
            self.add(client, address)
        seen = self.changes(watch, addresses, 4)
        watch.unwatch()
        self.shards.move(addresses[0], 3)
        self.add(client, addresses[0])
        seen += self.changes(self.another(client, 3).open_watch("watch", target="box", resume=watch.name), addresses, 6)
        self.assertCountEqual(seen, [*itertools.product(addresses, (2, 3, 4)), (addresses[0], 5)])

    @full_length_only
    @behaviour
    def test_the_epochs_in_a_watch_of_a_type_give_the_order_of_an_entitys_changes(self, client):  # SH12
        address, watch = self.place(1), client.open_watch("watch", target="box")
        for shard in (1, 2, 3, 1):
            self.shards.move(address, shard)
            results([client.start("ask", address=address, message="add") for _ in range(5)])
        seen = itertools.islice((entity for entity in iter(watch.next, None) if entity["address"] == address), 20)
        self.assertEqual(
            [entity["record"]["count"] for entity in sorted(seen, key=lambda entity: entity["epoch"])],
            list(range(1, 21)),
        )

    @behaviour
    def test_a_client_goes_on_while_the_shard_of_its_first_endpoint_hangs_or_is_down(self, client):
        home, away, queue = self.shards[3].nodes[0], self.place(2), client.own
        client = self.another(client, 3, 1)
        watch = client.open_watch("watch", target=away)
        worker = self.work(client, queue)
        self.addCleanup(lambda: home.running() and home.resume())
        yield home.pause
        self.assertEqual(self.add(client, away), 1)
        yield home.kill
        self.assertEqual([self.add(client, away), client.show(address=away)["record"]["count"]], [2, 2])
        self.assertEqual(self.changes(watch, [away], 2), [(away, 1), (away, 2)])
        self.add(client, f"{away}/part")
        self.assertEqual([entity["address"] for entity in client.list(type=f"{away}/")], [f"{away}/part"])
        client.ask(address=away, message="order", fields={"queue": queue})
        worker.finish(job=worker.next_job()["id"], answer=["add", {}])
        self.wait(lambda: client.show(address=away)["record"]["count"] == 3)


class ChangingShards(ShardsCase):
    """Each test begins with a cluster that is no shard."""

    def setUp(self):
        super().setUp()
        self.shards = Shards(self, **self.options)
        self.connect(self.shards[1].endpoints())

    @behaviour
    def test_watches_and_workers_take_in_shards_that_are_added(self, client):
        address, late = self.place(1), self.another(client, 1)
        watches = [client.open_watch("watch", target=target) for target in (address, "box")]
        worker, early = self.work(self.another(client, 1), client.own), client.open_watch("watch", target="box")
        early.unwatch()
        for count, shard in enumerate((2, 3), 1):
            yield self.shards.add
            self.shards.move(address, shard)
            client.ask(address=address, message="order", fields={"queue": client.own})
            worker.finish(job=worker.next_job()["id"], answer=["add", {}])
            for watch in watches:
                self.wait(lambda: self.changes(watch, [address], 1) == [(address, count)])
            late.open_watch("watch", target=address, resume=watches[0].name).unwatch()
            self.add(client, other := f"{address}/{shard}")
            self.assertEqual(
                self.changes(
                    self.another(client, shard).open_watch("watch", target="box", resume=early.name), [other], 1
                ),
                [(other, 1)],
            )

    @full_length_only
    @behaviour
    def test_a_client_goes_on_when_the_shard_of_its_first_endpoint_is_removed(self, client):
        def remove():
            self.shards.lockstep("shard", "remove", 2)
            self.shards[2].stop()

        yield self.shards.add
        address, queue = self.place(2), client.own
        client, idle, watching = (self.another(client, 2, 1) for _ in range(3))
        watch = watching.open_watch("watch", target=address)
        idle.open_watch("watch", target=address).unwatch()
        worker = self.work(watching, queue)
        held = client.start("ask", address=address, message="hold")
        self.assertEqual(watch.next()["phase"], "held")
        yield remove
        client.ask(address=address, message="release")
        self.assertEqual(held.result(SECONDS)["answer"], {"count": 1})
        resumed = idle.open_watch("watch", target=address, resume=watch.name)
        self.assertEqual([self.next_after(each, "phase", "held") for each in (watch, resumed)], ["open"] * 2)
        self.assertIn(address, [entity["address"] for entity in idle.list(type="box")])
        changes = idle.open_watch("watch", target="box")
        client.ask(address=address, message="order", fields={"queue": queue})
        worker.finish(job=worker.next_job()["id"], answer=["add", {}])
        self.wait(lambda: self.changes(changes, [address], 1) == [(address, 2)])


if __name__ == "__main__":
    main()
