# SPDX-License-Identifier: Apache-2.0
"""Programs that use the previous release's channel files, libraries and command line, with the nodes of that release
and of this build. See harness/comparison.py."""

import pathlib
import shutil
import time
import uuid

from harness import bank, network, programs, settings
from harness.case import main
from harness.cluster import STEADY
from harness.comparison import Changed, Comparison, Unserved, use


class ChannelFiles(Comparison):
    """The client of examples/service is always the old one. To rebuild it, a user replaces only the channel file."""

    def example(self, channel_file):
        """Return a copy of the example with the builder's plugin and channel file."""
        directory = self.kept / self.builder.facts["version"]
        if not directory.exists():
            example = bank.copy(directory, self.old_file("examples/service"))
            shutil.copy(self.builder.source / "examples/service" / channel_file, example)
            programs.run("make", f"LOCKSTEP={self.builder.path}", directory=example)
        return directory / "service"

    def deposit_through_a_failover(self, language, channel_file):
        def deposit(line):
            printed = client(line)
            is_answer = printed.endswith(" cents\n") or printed.lower().startswith("refused")
            self.record(line, printed if is_answer else Unserved(printed))

        example = self.example(channel_file)
        cluster = self.cluster(machine=str(example / "bank.so"), sections=STEADY)
        leader = cluster.start().ready()
        client = self.enterContext(bank.start_stub(example, language, ",".join(cluster.endpoints())))

        # A line is a name, and optionally an idempotency key. The bank rejects a name with capitals.
        for line in ("ann", "ann", "bob order-1", "bob order-1", "Cem"):
            deposit(line)

        leader.kill()
        for line in ("ann", "bob order-1", "bob order-2"):
            deposit(line)

    @use()
    def test_python(self):
        self.deposit_through_a_failover("Python", "channel.py")

    @use()
    def test_node(self):
        self.deposit_through_a_failover("Node.js", "channel.js")

    @use()
    def test_go(self):
        self.deposit_through_a_failover("Go", "channel.go")

    @use()
    def test_cpp(self):
        self.deposit_through_a_failover("C++", "channel.hpp")

    @use()
    def test_java(self):
        self.deposit_through_a_failover("Java", "Channel.java")


# Both programs make many calls together, repeat one with its key, and are rejected once.
PYTHON_PROGRAM = """
import asyncio, sys, lockstep

async def main():
    async with lockstep.AsyncClient(sys.argv[1], timeout=60) as client:
        await asyncio.gather(*(client.propose(f"incr k{i} {i}") for i in range(200)))
        print(*(result.reply for result in await asyncio.gather(*(client.query(f"get k{i}") for i in range(200)))))
        for _ in range(2):
            print((await client.propose("incr k1 1", idempotency_key="once")).reply)
        try:
            await client.propose("create k1 0")
        except lockstep.Refused as refused:
            print(refused.code, refused.reason)

asyncio.run(main())
"""
NODE_PROGRAM = """
import { Client, Refused } from 'lockstep-client';

const client = new Client(process.argv[1], { timeout: 60_000 });
const numbers = [...Array(200).keys()];

await Promise.all(numbers.map((i) => client.propose(`incr k${i} ${i}`)));
const results = await Promise.all(numbers.map((i) => client.query(`get k${i}`)));
console.log(results.map(({ reply }) => String(reply)).join(' '));
for (let i = 0; i < 2; i++) console.log(String((await client.propose('incr k1 1', { idempotencyKey: 'once' })).reply));
try {
  await client.propose('create k1 0');
} catch (error) {
  if (!(error instanceof Refused)) throw error;
  console.log(error.code, error.reason);
}
await client.close();
"""


class BehindAForwardedPort(Comparison):
    """The client can reach one follower, but none of the addresses that the cluster advertises."""

    def start(self):
        cluster = self.cluster(sections=STEADY)
        cluster.advertise_closed_ports()
        return cluster.followers(cluster.start().ready())[0].client_endpoint

    @use()
    def test_the_python_library(self):
        self.record("program", self.output_of([*self.builder.python, "-c", PYTHON_PROGRAM, self.start()]))

    @use()
    def test_the_node_library(self):
        modules = pathlib.Path(self.directory, "node_modules")
        modules.mkdir()
        (modules / "lockstep-client").symlink_to(self.builder.node_package())

        command = ["node", "--input-type=module", "--eval", NODE_PROGRAM, self.start()]
        self.record("program", self.output_of(command, directory=self.directory))

    @use()
    def test_the_command_line(self):
        flags = ["--to", self.start(), "--timeout", f"{settings.timeout(30)}s"]
        lines = "".join(f"incr count {number}\n" for number in range(2000)).encode()

        self.record("propose -", self.output_of([self.builder.path, "propose", "-", *flags], stdin=lines))
        self.record("query", self.output_of([self.builder.path, "query", "get count", *flags]))


class Callers(Comparison):
    """Two tenants pay through one gateway, and each repeats its payment."""

    def pay(self, key_of):
        directory = shutil.copytree(self.old_file("examples/service"), pathlib.Path(self.directory, "bank"))
        programs.run(self.builder.path, "machine", "build", "bank.c", "bank.proto", directory=directory)
        cluster = self.cluster(nodes=1, tls=True, machine=str(directory / "bank.so"))
        gateway = cluster.grant("gw", ["proxy", "write:/bank.v1.Bank/*"])
        url = f"https://{cluster.start().ready().client_endpoint}/bank.v1.Bank/Deposit"
        curl = ["curl", "-sS", "--noproxy", "*", "--cacert", gateway.ca, "--cert", gateway.certificate]

        for caller in ("ada", "bob"):
            headers = ["-H", f"lockstep-caller: {caller}", "-H", f"Idempotency-Key: {key_of(caller)}"]
            command = [*curl, "--key", gateway.key, *headers, url, "-d", '{"name":"shop","cents":100}']
            self.record(caller, self.output_of(command), self.output_of(command))

    @use()
    def test_they_have_generated_keys(self):
        self.pay(lambda _: f"lockstep-{time.time_ns() // 1_000_000}-{uuid.uuid4().hex}")

    @use()
    def test_they_derive_their_own_keys_from_one_event(self):
        event = uuid.uuid4()
        self.pay(lambda _: event)

    @use(Changed("0.7.0", '"outcome":"applied"', "If callers behind a proxy derive their dated keys"))
    def test_they_derive_dated_keys_from_one_event(self):
        key = f"lockstep-{time.time_ns() // 1_000_000}-{uuid.uuid4()}"
        self.pay(lambda _: key)


if __name__ == "__main__":
    network.enter()
    main()
