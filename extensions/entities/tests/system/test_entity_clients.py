# SPDX-License-Identifier: Apache-2.0
"""The client packages with real entities. The core's test_clients.py has what does not depend on the kind of state
machine, and the cases that need a node which misbehaves."""

import itertools

from harness import settings
from harness.case import Case, full_length_only, main
from harness.clients import SECONDS, Failure, behaviour, open_clients
from harness.waiting import until
from test_clients import BEYOND_A_CONNECTION, HIGH, WorkersCase, numbers, results
from test_machine import build
from test_tls_clients import ClientCase

BOXES = settings.SOURCE / "extensions/entities/tests/system/boxes.c"
ORDER = settings.SOURCE / "extensions/entities/examples/shop/order.c"
LOW = -(2**63)
PENDING_REPLIES = settings.by_length(40, 40, BEYOND_A_CONNECTION)
ODD_KEYS = [
    "a b",
    "{x}",
    "100%",
    "%41",
    "ü/ß/",
    "日本語",
    "😀",
    "line\nbreak",
    "line\u2028break",
    '"\\',
    "\x7f",
    "?#&+",
    "é" * 90,
]


class Entities(WorkersCase):
    source = BOXES

    def setUp(self):
        super().setUp()
        for client in self.clients:
            client.box = f"box/{client.own}"

    def order(self, client, *keys):
        for key in keys:
            client.ask(address=f"{client.box}/{key}", message="order", fields={"queue": client.own})

    @behaviour
    def test_a_message_gets_its_phase_and_answer_or_a_refusal_with_its_code(self, client):
        self.assertIsNone(client.show(address=client.box))
        self.assertEqual(client.ask(address=client.box, message="add"), {"phase": "open", "answer": {"count": 1}})
        self.assertEqual(
            client.read(address=client.box, query="times", fields={"factor": 3}),
            {"phase": "open", "answer": {"count": 3}},
        )
        with self.fails("Refused", "no factor", code=7):
            client.read(address=client.box, query="times")
        with self.fails("Refused", code=1000):
            client.ask(address=client.box, message="release")
        self.assertEqual(client.ask(address=client.box, message="end"), {"phase": "open", "answer": {}})

    def test_concurrent_messages_share_calls_and_keep_their_own_replies(self):
        def shares_calls(client):
            before = client.driver.grpc_calls()
            answers = client.ask_together(address=f"{client.box}/{next(numbers)}", messages=["add"] * 40 + ["release"])
            self.assertCountEqual(answers, [{"count": count} for count in range(1, 41)] + ["Refused"])
            return 0 < client.driver.grpc_calls() - before < 10

        for client in self.clients:
            self.wait(lambda: shares_calls(client))

    @behaviour
    def test_no_number_is_rounded_and_no_text_is_changed(self, client):
        watch = client.open_watch("watch", target=client.box)
        for fields in (
            {"high": HIGH, "low": LOW, "text": '"\\ {\n\u2028😀 9007199254740993'},
            {"high": 2**53 + 1, "low": -1, "text": ""},
        ):
            self.assertEqual(client.ask(address=client.box, message="set", fields=fields)["answer"], fields)
            for entity in (client.show(address=client.box), watch.next()):
                self.assertEqual(entity["record"], {**fields, "count": 0, "reply": 0})

    @behaviour
    def test_bools_doubles_structs_and_lists_arrive_as_they_were_sent(self, client):
        address, empty = f"pallet/{client.own}", {"serial": 0, "kg": 0, "is_fragile": False}
        full = {
            "__proto__": {"serial": LOW, "kg": 0.1 + 0.2, "is_fragile": True},
            "numbers": [0, 2**53 - 1, 2**53 + 1, HIGH],
            "weights": [-2.5, 3.0, 5e-324, 1e-7, 1234567890123456.5, 1.7976931348623157e308],
            "labels": ["", '{"":"9007199254740993"}', "a,b\\", "no UTF-8: \udc80"],
            "parts": [empty, {**empty, "serial": -(2**53) - 1}],
        }
        bare = {"__proto__": empty, "numbers": [], "weights": [], "labels": [], "parts": []}
        watch = client.open_watch("watch", target=address)
        for fields, expected in ((full, full), ({}, bare)):
            answer = client.ask(address=address, message="pallet", fields=fields)["answer"]
            for record in (answer, client.show(address=address)["record"], watch.next()["record"]):
                self.assertEqual(record, expected)
                self.assertIs(record["__proto__"]["is_fragile"], expected is full)
        with self.fails("Refused", r"parts\[0\]\.serial", code=1001):
            client.ask(address=address, message="pallet", fields={"parts": [{"serial": 0.5}]})

    @behaviour
    def test_a_key_is_any_text(self, client):
        addresses = [f"{client.box}/{key}" for key in ODD_KEYS]
        for address in addresses:
            watch = client.open_watch("watch", target=address)
            self.assertEqual(client.ask(address=address, message="add")["answer"], {"count": 1})
            self.assertEqual([client.show(address=address)["address"], watch.next()["address"]], [address] * 2)
        self.assertCountEqual([entity["address"] for entity in client.list(type=f"{client.box}/")], addresses)
        self.assertEqual([entity["address"] for entity in client.list(type=f"{client.box}/a ")], addresses[:1])

    @behaviour
    def test_no_argument_becomes_another_command(self, client):
        for address, message in (
            (".take", "payments"),
            ("box", "add"),
            ("box/", "add"),
            (client.box, "add {}"),
            (client.box, ""),
            (f"{client.box}\0", "add"),
            (f"{client.box}\ud800", "add"),
            (client.box + "x" * 200, "add"),
        ):
            with self.assertRaisesRegex(Failure, "^Invalid|^Refused") as caught:
                client.ask(address=address, message=message)
            self.assertIn(caught.exception.code, (None, 1001))
        with self.fails("Invalid", "over the limit"):
            client.ask(address=client.box, message="set", fields={"text": "x" * 2000})
        with self.fails("Invalid"):
            client.propose(command=f"{client.box}\ud800 add")
        with self.fails("Refused", "[a-z]", code=1017):
            client.propose(command=f"{client.box} add")
        self.assertEqual(client.list(type=client.box), [])

    @behaviour
    def test_calls_with_one_idempotency_key_are_applied_once(self, client):
        other = client.driver.open(self.nodes.endpoints())
        for caller in (client, other):
            self.assertEqual(
                caller.ask(address=client.box, message="add", idempotency_key=client.own)["answer"], {"count": 1}
            )
        other.close()
        with self.fails("Refused", code=1012):
            client.ask(address=client.box, message="end", idempotency_key=client.own)

    @behaviour
    def test_a_list_goes_through_all_pages_in_the_order_of_an_index(self, client):
        def listed(**options):
            return [entity["record"]["high"] for entity in client.list(page_size=4, **options)]

        last = HIGH - 100 * self.drivers.index(client.driver)
        values = list(range(last - 25, last))
        results(
            [
                client.start("ask", address=f"{kind}/{client.own}/{value}", message="set", fields={"high": value})
                for kind in ("box", "crate")
                for value in values
            ]
        )
        self.assertCountEqual(listed(type=f"{client.box}/"), values)
        self.assertEqual(listed(type=f"crate/{client.own}/", by="key", limit=9), values[:9])
        self.assertEqual(
            listed(type="crate", by="high", reverse=True, **{"from": values[2], "to": values[20]}), values[19:1:-1]
        )
        self.assertEqual(listed(type="crate", by="high", equal=values[7]), values[7:8])

    @behaviour
    def test_a_watch_of_an_entity_begins_with_its_state_and_misses_no_change(self, client):
        client.ask(address=client.box, message="add")
        adding = [client.start("ask", address=client.box, message="add") for _ in range(50)]
        watch = client.open_watch("watch", target=client.box)
        results(adding)
        client.ask(address=f"{client.box}0", message="add")
        client.ask(address=client.box, message="end")
        counts = [
            entity["record"]["count"]
            for entity in itertools.takewhile(lambda entity: not entity["ended"], iter(watch.next, None))
        ]
        self.assertEqual(counts, list(range(counts[0], 52)))
        waiting = watch.start("next")
        watch.unwatch()
        self.assertIsNone(waiting.result(SECONDS))

    @behaviour
    def test_the_bookmark_of_a_watch_is_after_the_state_that_it_has_shown(self, client):
        client.ask(address=client.box, message="add")
        for _ in range(5):
            adding = [client.start("ask", address=client.box, message="add") for _ in range(10)]
            first = client.driver.new("watch")
            adding.append(client.start("watch", name=first.name, target=client.box))
            results(adding + [client.start("ask", address=client.box, message="add") for _ in range(10)])
            shown = first.next()["record"]["count"]
            client.ask(address=client.box, message="add")
            self.assertEqual(
                client.open_watch("watch", target=client.box, resume=first.name).next()["record"]["count"], shown + 1
            )

    @behaviour
    def test_a_watch_of_an_unknown_type_does_not_begin(self, client):
        for target in ("boxes", "boxes/1"):
            with self.assertRaisesRegex(Failure, "^(Invalid|Refused): .*there is no type boxes"):
                client.open_watch("watch", target=target)

    @behaviour
    def test_a_deferred_reply_may_be_a_refusal_or_never_come(self, client):
        for message, fields, code in (("release", {"code": 9}, 9), ("end", {}, 1011)):
            held = client.start("ask", address=client.box, message="hold")
            self.wait(lambda: client.list(type=client.box, phase="held"))
            client.ask(address=client.box, message=message, fields=fields)
            with self.fails("Refused", code=code):
                held.result(SECONDS)
        with self.fails("OutcomeUnknown"):
            client.ask(address=client.box, message="hold", fields={"timeout_ms": 1})

    @behaviour
    def test_an_entity_is_shown_at_each_level_of_consistency(self, client):
        client.ask(address=client.box, message="add")
        for consistency in ("linearizable", "follower", "bounded-stale", "local"):
            self.assertEqual(
                self.wait(lambda: client.show(address=client.box, consistency=consistency))["record"]["count"], 1
            )
            with self.fails("Refused", "there is no type boxes", code=1014):
                client.show(address="boxes/1", consistency=consistency)

    @behaviour
    def test_closing_ends_calls_and_watches(self, client):
        held, waiting = (
            client.start("ask", address=client.box, message="hold"),
            client.open_watch("watch", target="crate/none").start("next"),
        )
        self.wait(lambda: client.show(address=client.box))
        client.close()
        with self.fails("OutcomeUnknown"):
            held.result(SECONDS)
        self.assertIsNone(waiting.result(SECONDS))
        with self.fails("Invalid", "closed"):
            client.ask(address=client.box, message="add")

    @behaviour
    def test_pending_replies_outlive_the_leader_and_hold_up_no_command(self, client):
        yield self.make_first_node_lead
        watch = client.open_watch("watch", target=client.box)
        addresses = [f"{client.box}/{number}" for number in range(PENDING_REPLIES)]
        seconds = settings.HANG_SECONDS  # these calls last through all the waits below
        held = [client.start("ask", address=address, message="hold", timeout=seconds) for address in addresses]
        until(lambda: len(client.list(type=f"{client.box}/")) == len(addresses), SECONDS, "all are held", pause=0.3)
        self.assertEqual(client.ask(address=client.box, message="add")["answer"], {"count": 1})
        yield self.kill_leader
        self.assertFalse(any(future.done() for future in held))
        results([client.start("ask", address=address, message="release") for address in addresses])
        self.assertEqual(results(held), [{"phase": "open", "answer": {"count": 1}}] * len(addresses))

        # The watch has moved to another node, and continues after the change that it had read.
        self.assertEqual(client.ask(address=client.box, message="add")["answer"], {"count": 2})
        self.assertEqual([watch.next()["record"]["count"] for _ in range(2)], [1, 2])

    @full_length_only
    @behaviour
    def test_each_message_and_each_change_comes_once_although_leaders_die_and_hang(self, client):  # E10, W1
        def add():
            return client.ask(address=client.box, message="add")["answer"]["count"]

        yield self.make_first_node_lead
        client.ask(address=client.box, message="set")
        watch = client.open_watch("watch", target=client.box)
        last = yield from self.add_through_faults(add)
        self.assertEqual([watch.next()["record"]["count"] for _ in range(last + 1)], list(range(last + 1)))

    @behaviour
    def test_a_job_has_its_entity_and_message_and_the_answer_is_a_message(self, client):
        self.order(client, "ü 1")
        worker = self.work(client)
        job = worker.next_job()
        self.assertEqual(
            job,
            {
                "id": job["id"],
                "attempt": 1,
                "address": f"{client.box}/ü 1",
                "message": "times",
                "fields": {"factor": HIGH},
                "data": "",
            },
        )

        worker.finish(job=job["id"], answer=["set", {"high": HIGH}])
        self.wait(lambda: self.queue(client).jobs == 0)
        self.assertEqual(client.show(address=job["address"])["record"]["high"], HIGH)

    @behaviour
    def test_a_handler_that_returns_no_message_but_another_value_has_failed(self, client):
        values = ["add", {"high": 1}, False]
        self.order(client, *range(len(values)))
        self.check_that_handlers_fail(client, values)

    @behaviour
    def test_finished_work_is_not_repeated_for_a_message_that_cannot_be_taken(self, client):  # BG2
        answers = [
            ["set", {"unknown": 3}],
            ["no name", {}],
            ["set", {"text": "x" * 2000}],
            ["set", {"text": "x" * 200000}],
        ]
        self.order(client, *range(len(answers)))
        self.answer_all_jobs(client, answers)
        own = [letter for letter in self.dead_letters() if letter.message.to.startswith(f"{client.box}/")]
        self.assertEqual(len(own), len(answers))


class WrongClock(Case):
    def test_a_message_is_handled_once_although_the_clients_clock_is_a_day_slow(self):
        cluster = self.cluster(nodes=1, machine=build(BOXES, f"{self.directory}/boxes.so"))
        cluster.nodes[0].environment.update(LD_PRELOAD=str(settings.WRONG_CLOCK), WRONG_CLOCK=self.directory)
        cluster.start().ready()

        for client in open_clients(self, cluster.endpoints()):
            box = f"box/{client.driver.language}"
            self.assertEqual([client.ask(address=box, message="add")["answer"]["count"] for _ in range(2)], [1, 2])


class Permissions(ClientCase):
    def test_read_and_write_suffice_for_the_commands_and_a_queue_for_the_workers_of_the_packages(self):
        cluster = self.cluster(nodes=1, tls=True, machine=build(ORDER, f"{self.directory}/order.so"))
        app, payer = cluster.grant("app", ["read", "write"]), cluster.grant("payer", ["work:payments"])
        server = cluster.start().settled()
        to = server.client_endpoint

        self.succeed(app, to, "ask", "order/1", "place", "customer=7", "cents=1")
        self.succeed(app, to, "propose", "-", stdin=b'order/2 place {"customer":7,"cents":2}\n')
        worked = self.succeed(app, to, "work", "payments", "--drain", "--exec", "echo charged payment=1")
        self.assertEqual(worked.count("-> charged"), 2)

        for client in open_clients(self, cluster.endpoints(), payer.environment()):
            order, worker = f"order/{client.driver.language}", client.open_worker("payments")
            server.ask(order, "place", cents=1)
            worker.finish(job=worker.next_job()["id"], answer=["charged", {}])
            worker.stop()
            worker.ended.result(settings.timeout(60))
            self.assertEqual(server.show(order).phase, "paid")


if __name__ == "__main__":
    main()
