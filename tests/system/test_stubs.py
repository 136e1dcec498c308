# SPDX-License-Identifier: Apache-2.0
"""The bank of examples/service, called by programs that know nothing of lockstep: generated Python stubs, grpc-js and
curl."""

import importlib
import json
import os
import pathlib
import re
import shutil
import sys
import unittest.mock

import grpc

from harness import bank, node, ports, process, settings
from harness.case import Case, full_length_only, main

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
# The script runs the channel's periodic checks itself, and starts the server only after three redials.
NODE_WAITS = """
const grpc = require('@grpc/grpc-js');
const same = (bytes) => bytes;
const Echo = { path: '/t.T/Echo', requestSerialize: same, requestDeserialize: same, responseSerialize: same,
               responseDeserialize: same };

const schedule = setInterval;
let check;
globalThis.setInterval = (callback) => schedule(() => (check = callback), 1);
const stub = require('./channel').connect(grpc.makeGenericClientConstructor({ Echo }), process.argv[1]);
globalThis.setInterval = schedule;

stub.Echo(Buffer.from('hello'), new grpc.Metadata({ waitForReady: true }), (error, reply) => {
  console.log(String(error ?? reply));
  process.exit();
});

(async () => {
  for (let i = 0; i < 6; i++) {
    while (!check || stub.getChannel().getConnectivityState(true) === grpc.connectivityState.IDLE) {
      await require('timers/promises').setTimeout(1);
    }
    check();
  }
  const server = new grpc.Server();
  server.addService({ Echo }, { Echo: (call, done) => done(null, call.request) });
  server.bindAsync(process.argv[1], grpc.ServerCredentials.createInsecure(), () => {});
})();
"""
# No test can kill a node at the moment of a write, so the first attempt ends with the status that Netty then gives.
JAVA_CLOSED_CONNECTION = """
import io.grpc.*;
final class Closed {
  static int attempts = 0;
  public static void main(String[] args) throws InterruptedException {
    Status closed = Status.UNKNOWN.withCause(new java.nio.channels.ClosedChannelException());
    ManagedChannel channel = Channel.connect(args[0], InsecureChannelCredentials.create(), null);
    int last = Channel.call(bank.v1.BankGrpc.newBlockingStub(channel), stub -> {
      if (++attempts == 1) throw closed.asRuntimeException();
      return attempts;
    });
    System.exit(last == 2 ? 0 : 1);
  }
}
"""
EXAMPLES = settings.SOURCE / "examples"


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

    def command(self, *words):
        code, out, errors = process.run(words, settings.timeout(60), directory=self.folder)
        self.assertEqual(code, 0, f"{words}\n{out}{errors}")
        return out

    def curl(self, endpoint, method, request, *flags):
        return json.loads(
            self.command("curl", "-sS", *flags, f"{endpoint}/bank.v1.Bank/{method}", "-d", json.dumps(request))
        )

    def test_each_client_gets_responses_refusals_and_a_stream_from_a_follower(self):
        self.nodes = self.cluster(machine=str(self.folder / "bank.so"))
        self.nodes.machine_may_fail = False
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
        self.check_metadata(bank, endpoint)

    def check_metadata(self, bank, endpoint):  # SV27
        cluster_id = f"{self.nodes.leader().status_now().cluster_id:016x}"
        in_this_cluster = [("lockstep-cluster-id", cluster_id)]
        request = self.pb.DepositRequest(name="eve", cents=1)

        _, first = self.client.channel.call(bank.Deposit.with_call, request, "once", in_this_cluster)
        position = str(self.nodes.leader().status_now().applied_position)
        expected = {"lockstep-cluster-id": cluster_id, "lockstep-position": position, "lockstep-durability": "fsync"}
        self.assertEqual(dict(first.trailing_metadata()), expected)

        # A retry by HTTP has the position of the copy that was applied.
        flags = ["-D", "head", "-H", "Idempotency-Key: once", "-H", f"Lockstep-Cluster-Id: {cluster_id}"]
        self.assertEqual(self.curl(endpoint, "Deposit", {"name": "eve", "cents": 1}, *flags)["cents"], "1")
        headers = dict(re.findall(r"(?m)^(lockstep-.*): (.*)$", (self.folder / "head").read_text()))
        self.assertEqual(headers, {**expected, "lockstep-repeated": "yes"})

        other_id = f"{int(cluster_id, 16) ^ 1:016x}"
        with self.assertRaises(grpc.RpcError) as refusal:
            bank.Deposit(request, metadata=[("lockstep-cluster-id", other_id)])
        self.assertEqual(
            dict(refusal.exception.trailing_metadata()),
            {"lockstep-cluster-id": cluster_id, "lockstep-cause": "cluster", "lockstep-outcome": "not-appended"},
        )

        stream = bank.Follow(self.pb.AccountRequest(name="eve"), metadata=in_this_cluster)
        self.assertEqual(next(stream).cents, 1)
        self.assertEqual(dict(stream.initial_metadata()), {"lockstep-cluster-id": cluster_id})
        stream.cancel()

    def test_every_channel_uses_only_the_cluster_in_its_environment(self):  # SV27
        old, new = (
            self.cluster(nodes=1, machine=str(self.folder / "bank.so"), directory=f"{self.directory}/{name}")
            .start()
            .ready()
            for name in ("old", "new")
        )
        required = {"LOCKSTEP_CLUSTER_ID": f"{new.status_now().cluster_id:016x}"}
        both = f"{old.client_endpoint},{new.client_endpoint}"

        for number, language in enumerate(bank.STUBS):
            name = f"account{number}"
            with bank.start_stub(self.folder, language, both, variables=required) as deposit:
                for cents in range(5, 25, 5):
                    self.assertEqual(deposit(name), f"{name} has {cents} cents\n", language)
            self.assertEqual(self.curl(old.client_endpoint, "Balance", {"name": name})["code"], 5, language)

            command = ["bash", "-c", bank.build_stub(self.folder, language)]
            malformed = {"ENDPOINTS": both, "LOCKSTEP_CLUSTER_ID": "c0ffee"}
            code, _, errors = process.run(command, settings.timeout(60), malformed, self.folder)
            self.assertNotEqual(code, 0, language)
            self.assertIn("LOCKSTEP_CLUSTER_ID must have 16 hexadecimal digits", errors, language)

        # The id belongs to the channel, so it also covers calls without `call`.
        with unittest.mock.patch.dict(os.environ, required):
            stub = self.client.connect(old.client_endpoint)
        with self.assertRaisesRegex(grpc.RpcError, "not a member of the cluster"):
            next(stub.Follow(self.pb.AccountRequest(name="ann")))

    def test_a_client_that_may_call_only_one_method_passes_its_health_check_over_tls(self):
        cluster = self.cluster(nodes=1, machine=str(self.folder / "bank.so"), tls=True)
        till = cluster.grant("till", ["write:/bank.v1.Bank/Deposit"])
        endpoint = cluster.start().ready().client_endpoint

        with self.client.channel.connect(f"127.0.0.1:1,{endpoint}", till.grpc(), "localhost") as channel:
            self.assertEqual(self.client.deposit(self.client.bank_pb2_grpc.BankStub(channel), "ann", 1), 1)


class Channels(Case):
    def test_a_waiting_call_of_node_outlasts_the_redials(self):
        shutil.copy(EXAMPLES / "service/channel.js", self.directory)
        pathlib.Path(self.directory, "node_modules").symlink_to(node.package() / "node_modules")

        command = ["node", "-e", NODE_WAITS, f"127.0.0.1:{ports.free_port()}"]
        code, out, errors = process.run(command, settings.timeout(60), directory=self.directory)
        self.assertEqual((code, out), (0, "hello\n"), errors)

    @full_length_only
    def test_java_retries_a_call_whose_connection_closes_while_it_is_sent(self):
        folder = bank.copy(self.directory)
        bank.build_stub(folder, "Java")
        (folder / "Closed.java").write_text(JAVA_CLOSED_CONNECTION)

        script = 'source variables; javac -cp "${jars}classes" -d classes Closed.java; java -cp "${jars}classes" Closed'
        bank.shell(folder, f"{script} 127.0.0.1:{ports.free_port()}")

    def test_every_example_has_the_channel_configuration_that_the_failover_test_uses(self):
        # The copy keeps its example self-contained.
        self.assertEqual(
            (EXAMPLES / "orderbook/channel.hpp").read_text(), (EXAMPLES / "service/channel.hpp").read_text()
        )

        def settings_in(file):
            """The lines of the service config, and the options."""
            text = (EXAMPLES / file).read_text().replace("True", "true")
            config = re.findall(r'"(?:loadBalancing|healthCheck|method)Config": .*[]}]', text)
            return config, re.findall(r'"(grpc\.[\w.]+)"[:,] (\d+)', text)

        config, options = settings_in("service/channel.py")
        self.assertEqual((len(config), len(options)), (3, 7))
        for file in ("seats/book.py", "service/channel.hpp"):
            self.assertEqual(settings_in(file), (config, options), file)
        for file in ("service/channel.go", "service/channel.js", "service/Channel.java"):
            self.assertEqual(settings_in(file)[0], config, file)


if __name__ == "__main__":
    main()
