# SPDX-License-Identifier: Apache-2.0
"""The extended suite `upgrade`: the last release is upgraded while a caller retries payments through two gateways.

The test sends what a gateway sends, with the certificates gw1 and gw2, so that it can choose the node for each copy.
Each payment goes to an account of its own, whose balance therefore tells how often it was applied."""

import dataclasses
import http.client
import itertools
import json
import shutil
import threading
import time
import uuid
from concurrent import futures

from harness import process, programs
from harness.case import main
from harness.cluster import until
from test_upgrade import LONG_SECONDS, Procedure

GATEWAYS = ("gw1", "gw2")
CENTS = 100
SHARED_LEVEL = 800  # from which a caller's generated key counts for all clients
PAUSE_SECONDS = 0.02


def generated_key():
    return f"lockstep-{time.time_ns() // 1_000_000}-{uuid.uuid4().hex}"


@dataclasses.dataclass
class Payment:
    key: str
    answers: dict  # by gateway: the balance in its reply, or None if it gets only the outcome
    account: str = dataclasses.field(default_factory=lambda: uuid.uuid4().hex)


class Gateways(Procedure):
    def post(self, gateway, node, method, request, key=None):
        """Return the status and the body of a final answer, or None if the call must be repeated."""
        connection = http.client.HTTPSConnection(node.client_endpoint, context=self.contexts[gateway], timeout=10)
        headers = {"lockstep-caller": "ada", **({"Idempotency-Key": key} if key else {})}
        try:
            connection.request("POST", f"/bank.v1.Bank/{method}", json.dumps(request), headers)
            response = connection.getresponse()
            return (response.status, json.load(response)) if response.status not in (503, 504) else None
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def call(self, *arguments):
        return until(lambda: self.post(*arguments), LONG_SECONDS, arguments[1].tail)

    def send(self, payment, gateway, node):
        request = {"name": payment.account, "cents": CENTS}
        status, body = self.call(gateway, node, "Deposit", request, payment.key)

        if payment.answers[gateway] is None:
            self.assertEqual((status, body.get("outcome")), (409, "applied"), f"{payment}, {gateway}: {body}")
            self.assertNotIn("cents", json.dumps(body))
        else:
            self.assertEqual((status, body.get("cents")), (200, str(payment.answers[gateway])), f"{payment}: {body}")

    def check_balance(self, payment):
        _, body = self.call("gw1", self.nodes()[0], "Balance", {"name": payment.account})
        self.assertEqual(int(body["cents"]), max(filter(None, payment.answers.values())), payment)

    def pay_through_each_node(self):
        """Every node gets the first copy of two payments, and both gateways then repeat them at all nodes."""
        nodes = self.nodes()
        is_shared = self.clusters[0].leader().overview().cluster.format_level >= SHARED_LEVEL

        for node in nodes:
            first, second = self.random.sample(GATEWAYS, 2)
            generated = Payment(generated_key(), {first: CENTS, second: None if is_shared else 2 * CENTS})
            own = Payment(str(uuid.uuid4()), {first: CENTS, second: 2 * CENTS})

            for payment in (generated, own):
                self.send(payment, first, node)
                for other, gateway in itertools.product(nodes, GATEWAYS):
                    self.send(payment, gateway, other)
                self.payments.append(payment)

    def pay_under(self, leader):
        """Record which builds have received and appended the payments. Returns False if the leader has changed."""
        process.run([self.old.path, "leader", "transfer", leader.name, *self.reach()], LONG_SECONDS)
        before = leader.overview().cluster
        self.pay_through_each_node()

        views = [node.overview().cluster for node in self.nodes()]
        if any((view.leader, view.term) != (leader.name, before.term) for view in views):
            return False

        self.served |= {(view.version, before.version) for view in views}
        return True

    def goes_on(self):
        """Repeat the payments of all earlier steps, and make new ones under a leader of each build."""
        if self.load.done():
            self.load.result()

        for payment, gateway in itertools.product(self.payments, GATEWAYS):
            self.send(payment, gateway, self.random.choice(self.nodes()))

        for leader in {node.program: node for node in self.nodes()}.values():
            until(lambda leader=leader: self.pay_under(leader), LONG_SECONDS, f"{leader.name} stays the leader")

    def keep_paying(self):
        """Two instances of a gateway with one name repeat each payment, also during restarts and the finalization."""
        payments = []
        for nodes in itertools.cycle(itertools.permutations(self.nodes(), 2)):
            if self.stopping.wait(PAUSE_SECONDS):
                return payments

            payments.append(Payment(generated_key(), {"gw1": CENTS}))
            for node in nodes:
                self.send(payments[-1], "gw1", node)

    def start(self):
        folder = shutil.copytree(self.old.source / "examples/service", self.folder / "bank")
        programs.run(self.old.path, "machine", "build", "bank.c", "bank.proto", directory=folder)

        cluster = self.cluster(machine=str(folder / "bank.so"))
        cluster.secure(clients="accept")
        permissions = ["proxy", "read:/bank.v1.Bank/*", "write:/bank.v1.Bank/*"]
        self.contexts = {name: cluster.grant(name, permissions).ssl() for name in GATEWAYS}
        cluster.start().ready()

        self.payments, self.served, self.stopping = [], set(), threading.Event()
        self.load = self.enterContext(futures.ThreadPoolExecutor(1)).submit(self.keep_paying)
        self.addCleanup(self.stopping.set)

    def test_a_key_counts_once_for_each_gateway_and_after_finalizing_once_for_both(self):
        self.start()
        self.goes_on()

        for program in (self.new, self.old, self.new):
            self.roll_with_kills(program)
        old, new = (program.facts["version"] for program in (self.old, self.new))
        self.assertEqual(self.served, {(old, old), (old, new), (new, old), (new, new)}, "by receiver and leader")
        self.assertEqual(len(self.served), 4)

        self.finalize()
        self.goes_on()
        self.crash(*self.nodes())
        self.wait_until_healthy()
        self.assertTrue(any(None in payment.answers.values() for payment in self.payments))

        self.stopping.set()
        payments = self.payments + self.load.result(LONG_SECONDS)
        for payment in payments:
            self.check_balance(payment)
        self.check_replicas()
        self.step(f"{len(payments)} payments have the expected balance")


if __name__ == "__main__":
    main()
