# SPDX-License-Identifier: Apache-2.0
"""The libraries and `lockstep call` call the bank of examples/service on real nodes."""

import json
import subprocess
import threading
import time
from concurrent import futures

from harness import bank, process, settings
from harness.case import Case, main
from harness.clients import SECONDS
from harness.waiting import until

KILLS = settings.by_length(1, 2, 10)


class BankCase(Case):
    def build_bank(self):
        self.folder = bank.copy(self.directory)
        bank.shell(self.folder, f"make LOCKSTEP={settings.PROGRAM}")
        return str(self.folder / "bank.so")

    def start_bank(self, environment=(), **options):
        self.nodes = self.cluster(machine=self.build_bank(), **options)
        self.nodes.machine_may_fail = False
        for node in self.nodes.nodes:
            node.environment.update(environment)
        self.nodes.start().ready()
        self.endpoints = ",".join(self.nodes.endpoints())

    def start_clients(self):
        return {
            "python": bank.Package(self.addCleanup, self.endpoints, "python"),
            "node": bank.Package(self.addCleanup, self.endpoints, "node"),
            "c": bank.CLibrary(self.enterContext, self.endpoints),
            "shell": bank.CommandLine(self.endpoints),
        }

    def call(self, *words, stdin=""):
        return process.run([settings.PROGRAM, "call", *words, "--to", self.endpoints], SECONDS, stdin=stdin.encode())


class KilledLeaders(BankCase):
    def test_each_call_is_applied_once(self):
        self.start_bank()
        clients = self.start_clients()
        counts = dict.fromkeys(clients, 0)
        is_stopped = threading.Event()
        self.addCleanup(is_stopped.set)

        def keep_depositing(name):
            """A lost or repeated deposit shows in the next balance."""
            while not is_stopped.wait(0.01):
                end = clients[name].deposit(name)
                self.assertEqual((name, end.outcome, end.cents), (name, "applied", 5 * (counts[name] + 1)))
                counts[name] += 1

        def await_deposits():
            goals = {name: count + 3 for name, count in counts.items()}

            def have_come():
                has_failed = any(worker.done() and worker.exception() for worker in workers)
                return has_failed or all(counts[name] >= goal for name, goal in goals.items())

            until(have_come, SECONDS, lambda: f"deposits beyond {counts}")

        pool = futures.ThreadPoolExecutor(len(clients))
        workers = [pool.submit(keep_depositing, name) for name in clients]
        for _ in range(KILLS):
            await_deposits()
            leader = self.nodes.leader()
            leader.kill()
            await_deposits()
            leader.start()
            self.nodes.ready()

        is_stopped.set()
        for worker in workers:
            worker.result(SECONDS)

        # All clients share the application's own keys.
        self.assertEqual({client.deposit("shared", "order-1").cents for client in clients.values()}, {5})


class Batches(BankCase):
    """The C library, with a certificate that allows only deposits."""

    def check_balances(self, ends, count):
        """A lost or repeated deposit shows in the balances."""
        self.assertEqual({end.outcome for end in ends}, {"applied"})
        self.assertEqual(sorted(end.cents for end in ends), list(range(5, 5 * count + 1, 5)))

    def test_each_call_of_a_batch_is_applied_once_although_the_leader_is_killed(self):
        nodes = self.cluster(machine=self.build_bank(), tls=True)
        nodes.machine_may_fail = False
        till = nodes.grant("till", [f"write:{bank.DEPOSIT}"])
        nodes.start_steady()
        leader = nodes.ready()
        followers = nodes.followers(leader)
        endpoints = ",".join(node.client_endpoint for node in (leader, *followers))
        client = bank.CLibrary(self.enterContext, endpoints, variables=till.environment())

        before = leader.metric("client_calls_total")
        self.check_balances(client.deposit_together("ann", 1500), 1500)
        self.assertLess(client.grpc_calls(), 750)
        self.assertGreaterEqual(leader.metric("client_calls_total") - before, 1500)

        # The leader dies with commands that it has sent to the followers, and cannot have answered.
        appended = leader.metric("commands_appended_total")
        for follower in followers:
            follower.pause()
        depositing = futures.ThreadPoolExecutor(1).submit(client.deposit_together, "bob", 1500)
        until(lambda: leader.metric("commands_appended_total") > appended, SECONDS, "appended deposits")

        leader.kill()
        for follower in followers:
            follower.resume()
        self.check_balances(depositing.result(SECONDS), 1500)
        self.assertEqual(client.deposit("bob").cents, 5 * 1501)


class WrongClocks(BankCase):
    def test_the_first_call_succeeds_although_the_clients_clock_is_a_day_slow(self):
        a_day_ahead = {"LD_PRELOAD": str(settings.WRONG_CLOCK), "WRONG_CLOCK": self.directory}
        self.start_bank(a_day_ahead, nodes=1, sections={"testing": {"keys": 64}})
        clients = self.start_clients()
        clients["stub"] = bank.Stub(self.enterContext, self.endpoints, self.folder, "Python")

        # Once the cluster has dropped a key of its own time, it rejects the dates of this host's clock.
        for _ in range(70):
            clients["python"].deposit("filler")
        self.assertEqual(clients["c"].deposit("c", f"lockstep-{int(time.time() * 1000)}-a").outcome, "unknown")
        for name, client in clients.items():
            self.assertEqual([client.deposit(name).cents for _ in range(2)], [5, 10], name)


class CommandLine(BankCase):
    def test_methods_are_listed_called_and_followed(self):
        self.start_bank(nodes=1)
        self.assertEqual(
            self.call()[:2],
            (
                0,
                "bank.v1.Bank/Deposit  bank.v1.DepositRequest -> bank.v1.AccountBalance\n"
                "bank.v1.Bank/Balance  bank.v1.AccountRequest -> bank.v1.AccountBalance\n"
                "bank.v1.Bank/Follow   bank.v1.AccountRequest -> stream bank.v1.AccountBalance\n",
            ),
        )
        listed = [json.loads(line) for line in self.call("-o", "json")[1].splitlines()]
        self.assertEqual([method["streams_responses"] for method in listed], [False, False, True])

        for cents, name in enumerate(("Deposit", "Bank/Deposit", "/bank.v1.Bank/Deposit", "bank.v1.Bank.Deposit"), 1):
            self.assertEqual(
                self.call(name, '{"name":"ann","cents":1}')[:2], (0, f'{{"name":"ann","cents":"{cents}"}}\n')
            )

        self.check_errors()
        self.check_lines()
        self.check_stream()

    def check_errors(self):
        for words, expected_code, text in (
            (["Balance", '{"name":"bob"}'], 5, "rejected the request with NOT_FOUND: "),
            (["posit"], 2, "there is no method 'posit'"),
            (["Deposit", '{"nmae":"ann"}'], 2, "not a valid bank.v1.DepositRequest"),
            (["Deposit", "-", "--idempotency-key", "a"], 2, "a key belongs to one call"),
            (["Follow", "--idempotency-key", "a"], 2, "a stream is never retried"),
        ):
            code, out, errors = self.call(*words)
            self.assertEqual((code, out), (expected_code, ""), errors)
            self.assertIn(text, errors)

    def check_lines(self):
        good, refused = '{"name":"eve","cents":1}', '{"name":"eve","cents":-1}'
        code, out, errors = self.call("Deposit", "-", stdin=f"\ufeff{good}\r\n\n{refused}\n{good}\n{{\n{good}\n")
        self.assertEqual(
            (code, out.splitlines()),
            (
                5,
                [
                    '{"name":"eve","cents":"1"}',
                    "refused INVALID_ARGUMENT: cents must be 1 or more",
                    '{"name":"eve","cents":"2"}',
                ],
            ),
        )
        self.assertIn("line 5: ", errors)

    def check_stream(self):
        command = process.dies_with_us([settings.PROGRAM, "call", "Follow", '{"name":"ann"}', "--to", self.endpoints])
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        follower = self.enterContext(subprocess.Popen(command, env=process.clean_environment(), **pipes))
        self.addCleanup(process.end, follower)

        self.assertEqual(json.loads(follower.stdout.readline())["cents"], "4")
        self.call("Deposit", '{"name":"ann","cents":1}')
        self.assertEqual(json.loads(follower.stdout.readline())["cents"], "5")

        self.nodes.nodes[0].kill()
        out, errors = follower.communicate(timeout=SECONDS)
        self.assertEqual((follower.returncode, out), (6, ""))
        self.assertIn("the stream was interrupted", errors)

    def test_a_node_that_is_starting_does_not_hide_the_methods(self):
        self.start_bank()
        first, *others = self.nodes.nodes
        for node in self.nodes.nodes:
            node.kill()
        first.start()
        first.status_now()

        code, _, errors = self.call("--timeout", "500ms")
        self.assertIn(code, (3, 4), errors)

        calling = futures.ThreadPoolExecutor(1).submit(
            self.call, "Deposit", '{"name":"a","cents":1}', "--timeout", "2m"
        )
        for node in others:
            node.start()
        self.assertEqual(calling.result(SECONDS)[0], 0)

    def test_a_state_machine_without_a_service_is_named(self):
        self.endpoints = self.cluster(nodes=1).start().ready().client_endpoint
        code, _, errors = self.call("Put")
        self.assertEqual(code, 5)
        self.assertIn("no gRPC service of its own", errors)


if __name__ == "__main__":
    main()
