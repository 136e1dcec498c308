# SPDX-License-Identifier: Apache-2.0
"""The bank of examples/service, called by programs that know nothing of lockstep: generated Python stubs, grpc-js and
curl."""

import importlib
import itertools
import json
import pathlib
import shutil
import sys
import threading
import uuid
from concurrent import futures

import grpc

from harness import node, process, settings
from harness.case import Case, main, say
from harness.waiting import until

NODE_CALLS = """
const bank = require('./client').connect(process.argv[1]);
bank.Deposit({ name: 'node', cents: -1 }, (error) => {
  console.log(error.code, error.details);
  const stream = bank.Follow({ name: 'node' }).on('error', () => {}).on('data', ({ cents = '0' }) => {
    console.log(cents);
    if (cents === '0') bank.Deposit({ name: 'node', cents: '9007199254740993' }, () => {});
    else stream.cancel();
  });
});
"""
# Prints each balance, until the file `stop` exists.
NODE_LOAD = """
const { connect, deposit } = require('./client');
for (const endpoints of process.argv.slice(1)) {
  const bank = connect(endpoints);
  for (let i = 0; i < 4; i++) (async () => {
    while (!require('fs').existsSync('stop')) console.log(await deposit(bank, 'node', 1));
  })();
}
"""


class Bank(Case):
    def setUp(self):
        super().setUp()
        self.folder = pathlib.Path(
            shutil.copytree(settings.SOURCE / "examples" / "service", f"{self.directory}/service")
        )
        (self.folder / "node_modules").symlink_to(node.package() / "node_modules")
        self.command("make", f"LOCKSTEP={settings.PROGRAM}")
        self.command(
            "protoc",
            "--python_out=.",
            "--grpc_out=.",
            f"--plugin=protoc-gen-grpc={shutil.which('grpc_python_plugin')}",
            "bank.proto",
        )
        sys.path.insert(0, str(self.folder))
        sys.modules.pop("client", None)
        self.client, self.pb = map(importlib.import_module, ("client", "bank_pb2"))
        self.nodes = self.cluster(machine=str(self.folder / "bank.so"))
        self.nodes.machine_may_fail = False

    def command(self, *words):
        code, out, errors = process.run(words, settings.timeout(60), directory=self.folder)
        self.assertEqual(code, 0, f"{words}\n{out}{errors}")
        return out

    def curl(self, endpoint, method, request, *flags):
        return json.loads(
            self.command("curl", "-sS", *flags, f"{endpoint}/bank.v1.Bank/{method}", "-d", json.dumps(request))
        )

    def test_each_client_gets_responses_refusals_and_a_stream_from_a_follower(self):
        endpoint = self.nodes.followers(self.nodes.start_steady())[0].client_endpoint
        self.assertEqual(self.command("/usr/bin/python3", "client.py", endpoint), "ann has 5 cents\n")
        self.assertEqual(self.command("node", "client.js", endpoint), "ann has 10 cents\n")
        self.assertEqual(
            self.command("node", "-e", NODE_CALLS, endpoint), "3 cents must be 1 or more\n0\n9007199254740993\n"
        )
        self.assertEqual(
            self.curl(endpoint, "Balance", {"name": "node"}), {"name": "node", "cents": "9007199254740993"}
        )
        self.assertEqual(self.curl(endpoint, "Balance", {"name": "bob"})["code"], 5)

        bank = self.client.connect(endpoint)
        stream = bank.Follow(self.pb.AccountRequest(name="ann"))
        self.assertEqual(next(stream).cents, 10)
        self.curl(endpoint, "Deposit", {"name": "ann", "cents": 1})
        self.assertEqual(next(stream).cents, 11)
        stream.cancel()
        with self.assertRaises(grpc.RpcError) as refusal:
            self.client.deposit(bank, "ann", 2**63 - 1)
        self.assertEqual(
            (refusal.exception.code(), refusal.exception.details()),
            (grpc.StatusCode.OUT_OF_RANGE, "the balance would be too large"),
        )

    def test_with_keys_and_the_clients_own_retries_each_deposit_counts_once_while_leaders_are_killed(self):
        self.nodes.start().settled()
        endpoints = self.nodes.endpoints()
        targets = [",".join(endpoints[i:] + endpoints[:i]) for i in range(len(endpoints))]  # a channel for each node
        balances, stop, printed = {"python": [], "curl": []}, threading.Event(), self.folder / "node.out"

        def by_python(bank):
            while not stop.is_set():
                balances["python"].append(self.client.deposit(bank, "python", 1))

        def by_curl():
            for endpoint in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(endpoints)):
                account = self.curl(
                    endpoint,
                    "Deposit",
                    {"name": "curl", "cents": 1},
                    "-H",
                    f"Idempotency-Key: {uuid.uuid4()}",
                    "--fail",
                    "--retry",
                    50,
                    "--retry-all-errors",
                    "--retry-delay",
                    1,
                )
                balances["curl"].append(int(account["cents"]))

        def counts():
            for worker in workers:
                assert not worker.done(), worker.result()
            assert javascript.poll() is None, printed.read_text()[-2000:]
            return len(balances["python"]), len(balances["curl"]), printed.stat().st_size

        def wait_for_deposits():
            before = counts()
            until(
                lambda: all(now > then + 2 for now, then in zip(counts(), before)),
                settings.timeout(60),
                "deposits of all clients",
            )

        javascript = process.start(["node", "-e", NODE_LOAD, *targets], printed, directory=self.folder)
        self.addCleanup(process.end, javascript)
        pool = self.enterContext(futures.ThreadPoolExecutor(16))
        self.addCleanup(stop.set)
        workers = [
            pool.submit(by_curl),
            *(pool.submit(by_python, bank) for bank in 4 * [*map(self.client.connect, targets)]),
        ]
        kills = settings.by_length(1, 2, 20)
        for _ in range(kills):
            wait_for_deposits()
            leader = self.nodes.leader()
            leader.kill()
            self.nodes.leader()
            leader.start()
            self.nodes.settled()
        wait_for_deposits()
        stop.set()
        (self.folder / "stop").touch()
        for worker in workers:
            worker.result()
        self.assertEqual(javascript.wait(settings.timeout(60)), 0, printed.read_text()[-2000:])

        balances["node"] = [*map(int, printed.read_text().split())]
        bank = self.client.connect(targets[0])
        for name, seen in balances.items():
            say(f"{name}: {len(seen)} deposits through {kills} killed leaders")
            self.assertEqual(bank.Balance(self.pb.AccountRequest(name=name)).cents, len(seen), name)
            self.assertTrue(sorted(seen) == [*range(1, len(seen) + 1)], f"{name}: each deposit gets its own balance")


if __name__ == "__main__":
    main()
