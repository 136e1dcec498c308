# SPDX-License-Identifier: Apache-2.0
"""Deferred replies, as their callers and their authors see them. The entities are those of gates.c."""

import json
import subprocess
import tempfile

import grpc

from harness import process, settings
from harness.api import entities_pb2, trailers
from harness.case import main
from harness.cluster import Cluster
from test_entities import EntityCase
from test_kit import KitCase
from test_machine import build, metric

GATES = settings.SOURCE / "extensions/entities/tests/system/gates.c"
LONG = settings.timeout(60)


def enter(node, gate, key):
    """A call from generated stubs, which know nothing of deferred replies."""
    return node.client.entities.Ask.future(
        entities_pb2.AskRequest(address=f"gate/{gate}", message="enter"),
        timeout=LONG,
        metadata=[("idempotency-key", key)],
        wait_for_ready=True,
    )


class Failover(EntityCase):
    def test_every_kind_of_caller_gets_its_reply_though_the_leader_is_killed(self):  # SV17, C7
        self.nodes = self.cluster(machine=build(GATES, f"{self.directory}/gates.so"))
        self.nodes.start_steady()
        leader = self.nodes.ready()  # the plain calls below are not repeated
        follower, other = self.nodes.followers(leader)
        at_leader, at_follower = enter(leader, 1, "one"), enter(follower, 2, "two")
        curl = self.background(
            [
                "curl",
                "-sS",
                "--noproxy",
                "*",
                "-X",
                "POST",
                "-H",
                "Idempotency-Key: three",
                f"http://{follower.client_endpoint}/v1/entities/gate/3/enter",
            ]
        )
        ask = self.background(self.command("ask", "gate/4", "enter", "--timeout", f"{LONG}s"))
        self.wait(lambda: [metric(node, "client_calls_awaiting_replies") for node in (leader, follower)] == [2, 2])
        self.wait(lambda: metric(other, "app_pending_replies") == 4)

        leader.kill()
        self.assertEqual(at_leader.exception().code(), grpc.StatusCode.UNAVAILABLE)
        for gate in 1, 2, 3, 4:
            self.lockstep("ask", "--operator", f"gate/{gate}", "unlock")
        reply = 'shut {"visitor":1}'
        self.assertEqual(self.output_of(ask), "shut visitor=1\n")
        # On a very slow host, the election takes longer than the follower waits. The follower must then tell the truth.
        if at_follower.exception() is None:
            self.assertEqual(f"{at_follower.result().phase} {at_follower.result().answer}", reply)
        else:
            self.assertEqual(trailers(at_follower.exception())["lockstep-outcome"], "pending")
        self.assertRegex(self.output_of(curl), '^{"phase":"shut","answer":{"visitor":1}}$|the command was applied')
        for gate, key in (1, "one"), (2, "two"), (3, "three"):
            self.assertEqual(self.lockstep("propose", "--idempotency-key", key, f"gate/{gate} enter"), reply + "\n")
            self.assertEqual(self.lockstep("show", f"gate/{gate}", "count"), "shut visitor=1\n")

        stopped = enter(other, 5, "five")
        self.wait(lambda: metric(other, "client_calls_awaiting_replies") == 1)
        other.terminate()
        self.assertEqual(trailers(stopped.exception())["lockstep-outcome"], "pending")


class Commands(EntityCase):
    """The tests share a node. Each has gates of its own."""

    @classmethod
    def setUpClass(cls):
        settings.TEMPORARY.mkdir(parents=True, exist_ok=True)
        directory = cls.enterClassContext(tempfile.TemporaryDirectory(dir=settings.TEMPORARY))
        cls.nodes = Cluster(directory, nodes=1, machine=build(GATES, f"{directory}/gates.so"))
        cls.addClassCleanup(cls.nodes.close)
        cls.nodes.start().leader()

    def ask_until(self, gate, message, code):
        """Ask to enter, send the gate this message, and return what the first caller has printed."""
        ask = self.background(self.command("ask", gate, "enter"), stderr=subprocess.STDOUT)
        self.wait(lambda: self.nodes["n1"].show(gate) is not None)
        self.lockstep("ask", gate, message)
        return self.output_of(ask, code)

    def test_ask_tells_a_refusal_from_an_unknown_outcome(self):
        self.assertIn("not today (code 7)", self.ask_until("gate/denied", "deny", 5))
        self.assertIn("before it replied (code 1011)", self.ask_until("gate/ended", "demolish", 6))
        self.assertIn(
            "the outcome is unknown (code 1010)", self.lockstep("ask", "gate/late", "enter", "seconds=1", code=6)
        )
        self.assertIn("--operator", self.lockstep("ask", "gate/late", "unlock", code=5))
        self.lockstep("ask", "gate/late", "unlock", "--operator")
        self.assertIn(": reply pass visitor=1 of gate/late: no client waits", self.lockstep("dead-letters"))
        self.assertEqual(self.json("show", "gate/late", "count", "plus=2")["answer"], {"visitor": 3})

    def test_a_stream_gives_the_query_for_a_reply_and_that_query_waits(self):
        out = self.lockstep("propose", "-", stdin=b"gate/lines enter\ngate/other knock\n", code=6)
        self.assertRegex(out, r"^pending: \.reply gate/lines \d+\nshut ")
        query = out.splitlines()[0].removeprefix("pending: ")
        self.assertRegex(self.lockstep("state", "quota"), r"pending replies +[1-9]")
        hasty = self.command("query", query, "--timeout", "500ms")  # a slow host may not even give the first answer
        self.wait(lambda: (ended := process.run(hasty, LONG))[0] == 6 and f"lockstep query '{query}'" in ended[2])
        self.lockstep("ask", "gate/lines", "deny")
        answer = self.json("query", query, code=5)
        self.assertEqual((answer["code"], answer["reply"]), (7, "not today"))

    def test_a_key_belongs_to_one_message(self):
        self.lockstep("ask", "gate/key", "knock", "--idempotency-key", "k")
        self.assertIn("(code 1012)", self.lockstep("ask", "gate/key", "enter", "--idempotency-key", "k", code=5))
        self.assertIn("1 to 128", self.lockstep("ask", "gate/key", "knock", "--idempotency-key", "a b", code=2))


class Kit(KitCase):
    def setUp(self):
        super().setUp()
        build(GATES, self.file("gates.so"))

    def test_run_shows_each_reply_when_it_comes(self):
        out = self.machine(
            "run gates.so",
            lines="@ada gate/1 enter\n.work guards unlock\n? gate/1 count plus=2\n"
            "gate/2 enter\ngate/2 deny\ngate/3 enter seconds=5\n+ 3h\n",
        )
        for part in [
            "enter\npending: the reply comes later\n",
            "\nreply to gate/1 enter: shut visitor=1\n",
            "plus=2\nshut visitor=3\n",
            "\nreply to gate/2 enter: refused (code 7): not today\n",
            "\nreply to gate/3 enter: unknown (code 1010): ",
        ]:
            self.assertIn(part, out)
        last = json.loads(self.machine("run gates.so -o json", lines="gate/1 enter\ngate/1 deny\n").splitlines()[-1])
        self.assertEqual((last["kind"], last["command_position"], last["code"]), ("reply", 1, 7))

    def test_generated_lines_have_queries_and_leave_internal_messages_to_workers(self):
        self.run_machine_test("gates.so --rounds 1 --length 100", 0)
        for handler, line in ("gate_count", r"^\? gate/\d+ count"), ("gate_unlock", r"^\.work guards unlock"):
            source = GATES.read_text().replace(
                f"{handler}(struct lockstep_turn *turn, void *record, const void *message)\n{{",
                f"{handler}(struct lockstep_turn *turn, void *record, const void *message)\n{{ return -1;",
            )
            self.file("faulty.c").write_text(source)
            build(self.file("faulty.c"), self.file("faulty.so"))
            self.assertRegex(self.run_machine_test("faulty.so --rounds 50", 1)["failure"]["lines"][-1], line)

    def test_the_ticket_shop_passes_all_checks(self):
        build(settings.SOURCE / "extensions/entities/examples/tickets/tickets.c", self.file("tickets.so"))
        self.run_machine_test("tickets.so --rounds 2", 0)

    def test_the_ticket_shop_takes_no_second_payment_while_the_first_may_have_been_made(self):
        build(settings.SOURCE / "extensions/entities/examples/tickets/tickets.c", self.file("tickets.so"))
        out = self.machine(
            "run tickets.so",
            lines='! .configure payments {"attempts":1}\nticket/a1 stock cents=5 hold_seconds=600\n'
            "cart/ada reserve seat=a1\ncart/ada pay card=1\n.take payments\n+ 31s\ncart/ada pay card=2\n",
        )
        self.assertRegex(out, r"card=2\nrefused \(code 1000\)")

    def test_the_ticket_shop_charges_only_for_the_cart_that_the_visitor_has_seen(self):
        build(settings.SOURCE / "extensions/entities/examples/tickets/tickets.c", self.file("tickets.so"))
        out = self.machine(
            "run tickets.so",
            lines="".join(
                f"ticket/{seat} stock cents=5 hold_seconds=600\ncart/ada reserve seat={seat}\n" for seat in "ab"
            )
            + "cart/ada pay card=1 revision=1\n",
        )
        self.assertRegex(out, r"revision=1\nrefused \(code 8\)")


if __name__ == "__main__":
    main()
